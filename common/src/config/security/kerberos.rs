//! The settings of GSSAPI: a JAAS entry of `Krb5LoginModule`, `sasl.kerberos.*`, and Java's properties of Kerberos.
//!
//! A tool without a JAAS entry may use librdkafka's names. All of these are checked only where GSSAPI is used.

use std::path::PathBuf;
use std::time::Duration;

use super::jaas::JaasEntry;
use super::oauth::file_path;
use super::sasl::{self, ENABLED_MECHANISMS, JAAS_CONFIG, SaslMechanism};
use super::scope::ConfigScope;
use super::{KAFKA_SECURITY, oauth_login};
use crate::config::ConfigSources;
use crate::config::jvm_options::{JvmOptions, JvmProperty};
use crate::security::KerberosRules;

const SERVICE_NAME: &str = "sasl.kerberos.service.name";
const RULES: &str = "sasl.kerberos.principal.to.local.rules";
const CONFIG_FILE: &str = "java.security.krb5.conf";
const PROPERTY_PREFIXES: [&str; 4] =
    ["java.security.krb5.", "sun.security.krb5.", "sun.security.jgss.", "javax.security.auth.useSubjectCredsOnly"];

/// The options of the login module that are read.
const OPTIONS: [&str; 7] =
    ["useKeyTab", "keyTab", "principal", "useTicketCache", "ticketCache", "serviceName", "isInitiator"];
/// Options whose effect is always there, or that concern prompts for a password, which Kafka does not have either.
const OPTIONS_WITHOUT_CHOICE: [&str; 8] = [
    "storeKey",
    "renewTGT",
    "refreshKrb5Config",
    "doNotPrompt",
    "tryFirstPass",
    "useFirstPass",
    "storePass",
    "clearPass",
];
const TRACE: &str = "the variable KRB5_TRACE=FILE makes the Kerberos library write a trace";

/// The use of the system's Kerberos library.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct KerberosSystem {
    /// `java.security.krb5.conf`. `None`: the library's default, which is `KRB5_CONFIG` or `/etc/krb5.conf`.
    pub config_file: Option<PathBuf>,
    /// `sun.security.jgss.lib`. `None`: MIT's library, wherever the system keeps it.
    pub library: Option<String>,
}

/// A principal, and the file with its keys.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KerberosKeytab {
    pub path: PathBuf,
    pub principal: String,
}

/// GSSAPI on a listener.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KerberosService {
    pub system: KerberosSystem,
    pub keytab: KerberosKeytab,
    /// Valid rules of `sasl.kerberos.principal.to.local.rules`.
    pub rules: Vec<String>,
    /// `sun.security.krb5.rcache=dfl`: the replay cache is a file, and outlasts the process.
    pub has_replay_file: bool,
}

/// A client's source of tickets. It has a cache, a keytab, or both; the cache is tried first.
#[derive(Clone, PartialEq, Debug)]
pub struct KerberosLogin {
    pub system: KerberosSystem,
    /// The first component of the servers' principals.
    pub service: String,
    pub cache: Option<KerberosCache>,
    pub keytab: Option<KerberosKeytab>,
    /// The part of its lifetime after which a ticket is replaced, and the largest random addition to it.
    pub renew_factor: f64,
    pub renew_jitter: f64,
    /// `sasl.kerberos.min.time.before.relogin`.
    pub renew_interval_min: Duration,
    /// An unusable login fails when it is used, and not at the start. Kafka's controllers dial no broker, so their machines may
    /// lack the keytab for that.
    pub is_optional: bool,
}

/// A cache that `kinit` has filled.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KerberosCache {
    /// A path, or a name such as `KEYRING:persistent:1000`. `None`: the user's default.
    pub name: Option<String>,
    /// `None`: the principal of the cache.
    pub principal: Option<String>,
}

/// The file that `-Djava.security.krb5.conf` names.
pub fn kerberos_config_file(sources: &ConfigSources<'_>) -> Option<PathBuf> {
    JvmOptions::read(sources).text(CONFIG_FILE).map(PathBuf::from)
}

impl KerberosSystem {
    /// Refuses the properties that cannot be honoured.
    fn read(scope: &mut ConfigScope<'_, '_>) -> Self {
        let properties = scope.reader.jvm_options();
        let is_of_kerberos = |name: &str| PROPERTY_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
        for (name, JvmProperty { variable, value }) in
            properties.properties.iter().filter(|(name, _)| is_of_kerberos(name))
        {
            let problem = match (name.as_str(), value.expose().to_ascii_lowercase().as_str()) {
                (CONFIG_FILE | "sun.security.krb5.principal" | "sun.security.jgss.lib", _)
                // The library is native, and Kafka takes its credentials from the JAAS entry with either value.
                | ("sun.security.jgss.native" | "javax.security.auth.useSubjectCredsOnly", _)
                | ("sun.security.krb5.rcache", "dfl")
                | ("sun.security.krb5.debug" | "sun.security.jgss.debug" | "sun.security.krb5.disableReferrals", "false") => {
                    continue;
                }
                ("sun.security.krb5.debug" | "sun.security.jgss.debug", _) => {
                    warn(scope, format!("-D{name} in {variable} has no effect: {TRACE}"));
                    continue;
                }
                ("sun.security.krb5.rcache", "none") => {
                    warn(scope, format!("-D{name} in {variable} has no effect: a replayed authentication request is always refused"));
                    continue;
                }
                ("java.security.krb5.realm" | "java.security.krb5.kdc", _) => {
                    format!("write default_realm and the realm's kdc into a krb5.conf, and name it by -D{CONFIG_FILE}=FILE")
                }
                _ => "remove it; krb5.conf configures the system's Kerberos library".to_owned(),
            };
            scope.reader.refuse(variable, format!("-D{name} cannot be honoured: {problem}"));
        }
        let is_native = is_true(properties.text("sun.security.jgss.native"));
        let library = properties.text("sun.security.jgss.lib").filter(|_| is_native);
        Self { config_file: properties.text(CONFIG_FILE).map(PathBuf::from), library: library.map(str::to_owned) }
    }
}

impl KerberosService {
    /// Returns `None` after a refusal.
    pub(super) fn read(scope: &mut ConfigScope<'_, '_>, listener: &str) -> Option<Self> {
        const HANDLER: &str = "sasl.server.callback.handler.class";
        if scope.has_own(HANDLER) {
            let instead = format!("remove this line; {RULES} maps principals to users");
            scope.class(HANDLER, KAFKA_SECURITY, &["authenticator.SaslServerCallbackHandler"], &instead);
        }
        // Kafka demands it of every listener, although only a client uses it.
        scope.text(SERVICE_NAME);
        let rules: Vec<String> = scope.value(RULES);
        match KerberosRules::parse(&rules) {
            Ok(_) if rules.is_empty() => scope.refuse(RULES, "is empty, so nobody could authenticate; write DEFAULT"),
            Ok(_) => {}
            Err(error) => scope.refuse(RULES, error),
        }
        let Some(entry) = entry(scope, Some(listener)) else {
            refuse_missing_entry(scope, "SERVICE/HOST@REALM", ENABLED_MECHANISMS);
            return None;
        };
        let (_, keytab) = sources(scope, &entry)?;
        if keytab.is_none() {
            refuse_entry(scope, "a listener needs useKeyTab=true, keyTab and principal, as a ticket cache has no keys");
        }
        let replay_cache = scope.reader.jvm_options().text("sun.security.krb5.rcache");
        let has_replay_file = replay_cache.is_some_and(|kind| kind.eq_ignore_ascii_case("dfl"));
        Some(Self { system: KerberosSystem::read(scope), keytab: keytab?, rules, has_replay_file })
    }
}

impl KerberosLogin {
    /// Reads the login at a listener of other nodes. The config `selector` has selected GSSAPI. Returns `None` after a refusal.
    pub(super) fn of_node(scope: &mut ConfigScope<'_, '_>, listener: &str, selector: &str) -> Option<Self> {
        let Some(entry) = entry(scope, Some(listener)) else {
            refuse_missing_entry(scope, "SERVICE/HOST@REALM", selector);
            return None;
        };
        Self::of_entry(scope, &entry)
    }

    /// Reads a tool's login. Without a JAAS entry, librdkafka's names and defaults apply. Returns `None` after a refusal.
    pub(super) fn of_tool(scope: &mut ConfigScope<'_, '_>, selector: &str) -> Option<Self> {
        if let Some(entry) = entry(scope, None) {
            return Self::of_entry(scope, &entry);
        }
        let path = scope.text("sasl.kerberos.keytab");
        let principal = scope.string("sasl.kerberos.principal");
        let service = scope.text(SERVICE_NAME);
        let is_meant = scope.text(selector).or(path).or(service).is_some() || principal.is_some();
        if !is_meant || scope.text(JAAS_CONFIG).or(scope.text("sasl.username")).is_some() {
            refuse_missing_entry(scope, "USER@REALM", selector);
            return None;
        }
        let (cache, keytab) = match (path, principal) {
            (None, principal) => (Some(KerberosCache { name: None, principal }), None),
            (Some(path), Some(principal)) => (None, Some(KerberosKeytab { path: keytab_path(path), principal })),
            (Some(_), None) => {
                scope.refuse("sasl.kerberos.principal", "is missing: name the principal of sasl.kerberos.keytab");
                return None;
            }
        };
        Some(Self::new(scope, service.unwrap_or("kafka"), cache, keytab))
    }

    fn of_entry(scope: &mut ConfigScope<'_, '_>, entry: &JaasEntry) -> Option<Self> {
        check_login_classes(scope);
        let (cache, keytab) = sources(scope, entry)?;
        if entry.option("isInitiator").is_some_and(|value| !is_true(Some(value))) {
            refuse_entry(
                scope,
                "has isInitiator=false, but this entry also is used to authenticate to other nodes: remove that option",
            );
        }
        let service = match (entry.option("serviceName"), scope.text(SERVICE_NAME)) {
            (Some(of_entry), Some(of_config)) if of_entry != of_config => {
                scope.refuse(SERVICE_NAME, format!("differs from serviceName=\"{of_entry}\" in the JAAS entry"));
                return None;
            }
            (Some(service), _) | (_, Some(service)) => service,
            (None, None) => {
                scope.refuse(SERVICE_NAME, "is missing: set it to the first part of the servers' principals, as kafka");
                return None;
            }
        };
        Some(Self::new(scope, service, cache, keytab))
    }

    fn new(
        scope: &mut ConfigScope<'_, '_>,
        service: &str,
        cache: Option<KerberosCache>,
        keytab: Option<KerberosKeytab>,
    ) -> Self {
        if service.is_empty() || service.contains(['/', '@']) {
            scope.refuse(SERVICE_NAME, "takes only the first part of the servers' principals, as kafka");
        }
        let interval_ms_min: Option<u64> = scope.value("sasl.kerberos.min.time.before.relogin");
        Self {
            system: KerberosSystem::read(scope),
            service: service.to_owned(),
            cache,
            keytab,
            renew_factor: scope.value("sasl.kerberos.ticket.renew.window.factor"),
            renew_jitter: scope.value("sasl.kerberos.ticket.renew.jitter"),
            renew_interval_min: Duration::from_millis(interval_ms_min.unwrap_or_default()),
            is_optional: false,
        }
    }
}

fn check_login_classes(scope: &mut ConfigScope<'_, '_>) {
    let instead = "remove this line, and name a keytab or a ticket cache in the JAAS entry";
    for (config, class) in [
        ("sasl.login.class", "kerberos.KerberosLogin"),
        (oauth_login::HANDLER, "authenticator.AbstractLogin$DefaultLoginCallbackHandler"),
    ] {
        if scope.has_own(config) {
            scope.class(config, KAFKA_SECURITY, &[class], instead);
        }
    }
    let handler = "kerberos.KerberosClientCallbackHandler";
    scope.class("sasl.client.callback.handler.class", KAFKA_SECURITY, &[handler], instead);
}

fn entry(scope: &mut ConfigScope<'_, '_>, listener: Option<&str>) -> Option<JaasEntry> {
    let entries = sasl::entries_of(scope, listener, SaslMechanism::Gssapi);
    let mut own = entries.into_iter().filter(|entry| entry.module == SaslMechanism::Gssapi.login_module());
    let first = own.next();
    if own.next().is_some() {
        refuse_entry(scope, "the JAAS file has several entries of Krb5LoginModule in one section; keep one");
    }
    first
}

/// The cache and the keytab of an entry, with the checks of Java's module. Returns `None` after a refusal.
fn sources(
    scope: &mut ConfigScope<'_, '_>,
    entry: &JaasEntry,
) -> Option<(Option<KerberosCache>, Option<KerberosKeytab>)> {
    for name in entry.options.keys().map(String::as_str) {
        match name {
            "debug" if !is_true(entry.option(name)) => {}
            "debug" => warn(scope, format!("the JAAS option debug has no effect: {TRACE}")),
            _ if OPTIONS.contains(&name) || OPTIONS_WITHOUT_CHOICE.contains(&name) => {}
            _ => warn(scope, format!("Krb5LoginModule has no option {name}; Java ignores it too")),
        }
    }
    let of_property = scope.reader.jvm_options().text("sun.security.krb5.principal");
    let principal = of_property.or(entry.option("principal")).filter(|name| !name.is_empty()).map(str::to_owned);
    let uses_keytab = is_true(entry.option("useKeyTab"));
    let uses_cache = is_true(entry.option("useTicketCache"));
    let path = entry.option("keyTab").map(keytab_path);
    let name = entry.option("ticketCache").map(str::to_owned);
    let problem = match principal.as_deref() {
        _ if path.is_some() && !uses_keytab => "keyTab needs useKeyTab=true",
        _ if name.is_some() && !uses_cache => "ticketCache needs useTicketCache=true",
        _ if !uses_keytab && !uses_cache => {
            "Krb5LoginModule needs useKeyTab=true with keyTab and principal, or useTicketCache=true"
        }
        _ if path.is_none() && !uses_cache => "useKeyTab=true needs keyTab=\"FILE\"",
        None if !uses_cache => "useKeyTab=true needs principal=\"NAME@REALM\"; `klist -k FILE` lists the principals",
        Some("*") => "principal=\"*\" is not supported, as in Kafka: name one principal of the keytab",
        _ => {
            let keytab = path.zip(principal.clone()).map(|(path, principal)| KerberosKeytab { path, principal });
            return Some((uses_cache.then_some(KerberosCache { name, principal }), keytab));
        }
    };
    refuse_entry(scope, problem);
    None
}

/// Java and the library accept a type before the path.
fn keytab_path(text: &str) -> PathBuf {
    let typed = ["FILE:", "WRFILE:", "file:"].iter().find_map(|kind| text.strip_prefix(kind));
    typed.map_or_else(|| text.into(), file_path)
}

fn is_true(value: Option<&str>) -> bool {
    value.is_some_and(|value| value.eq_ignore_ascii_case("true"))
}

/// An entry of the login file has no line of its own, so its warnings stand at `listeners`.
fn warn(scope: &mut ConfigScope<'_, '_>, problem: String) {
    scope.warn(if scope.has_own(JAAS_CONFIG) { JAAS_CONFIG } else { "listeners" }, problem);
}

fn refuse_missing_entry(scope: &mut ConfigScope<'_, '_>, principal: &str, selector: &str) {
    let problem = format!(
        "GSSAPI (Kerberos) needs the value `{} required useKeyTab=true keyTab=\"FILE\" principal=\"{principal}\";`, or \
         that entry in the file of KAFKA_OPTS=-Djava.security.auth.login.config=FILE. GSSAPI is the default of {selector}; \
         for another mechanism, set that to {}",
        SaslMechanism::Gssapi.login_module(),
        sasl::ALTERNATIVES
    );
    refuse_entry(scope, &problem);
}

/// Reports the first problem of an entry.
fn refuse_entry(scope: &mut ConfigScope<'_, '_>, problem: &str) {
    let name = scope.own_name(JAAS_CONFIG);
    if !scope.reader.errors.iter().any(|error| error.name.eq_ignore_ascii_case(&name)) {
        scope.reader.refuse(&name, problem);
    }
}

#[cfg(test)]
mod tests;
