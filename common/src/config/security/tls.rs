//! The `ssl.*` settings of a listener or a client. `odradek-tls` loads the stores, and checks the names of cipher
//! suites and the mapping rules.

use std::path::{Path, PathBuf};

use super::duty::{CertificateDemand, TlsDuty};
use super::jvm;
use super::jvm::TlsUser;
use super::scope::ConfigScope;
use crate::security::Secret;

/// The declared format of a key store or trust store. Like Java, Odradek tells JKS and PKCS12 apart by the file's
/// content, whichever is declared.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StoreFormat {
    Jks,
    Pkcs12,
    Pem,
}

/// The source of a private key and its certificates.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum KeyStoreSettings {
    /// `ssl.keystore.location`. A PEM file has both the key and the chain.
    File { path: PathBuf, format: StoreFormat, password: Option<Secret>, key_password: Option<Secret> },
    /// PEM text in `ssl.keystore.certificate.chain` and `ssl.keystore.key`. Its line breaks may be missing or replaced
    /// by spaces.
    Inline { chain: Secret, key: Secret, key_password: Option<Secret> },
    /// librdkafka's `ssl.certificate.location` and `ssl.key.location`.
    PemFiles { chain: PathBuf, key: PathBuf, key_password: Option<Secret> },
}

/// The source of the trusted certificates.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub enum TrustStoreSettings {
    /// The CA certificates of the operating system.
    #[default]
    System,
    /// `ssl.truststore.location`.
    File { path: PathBuf, format: StoreFormat, password: Option<Secret> },
    /// PEM text in `ssl.truststore.certificates`.
    Inline(Secret),
}

/// `ssl.client.auth`.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub enum ClientAuth {
    #[default]
    None,
    Requested,
    Required,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum TlsVersion {
    Tls12,
    Tls13,
}

/// The TLS settings of a listener or a client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TlsSettings {
    pub duty: TlsDuty,
    /// The private key and certificate chain. Always set for a listener, and optional for a client.
    pub key_store: Option<KeyStoreSettings>,
    pub trust_store: TrustStoreSettings,
    /// The certificate revocation list files from `ssl.crl.location`. If empty, revocation is not checked.
    pub revocation_lists: Vec<PathBuf>,
    pub client_auth: ClientAuth,
    /// `ssl.enabled.protocols`. Never empty.
    pub versions: Vec<TlsVersion>,
    /// The Java names of the cipher suites in `ssl.cipher.suites`. If empty, all supported suites are allowed.
    pub cipher_suites: Vec<String>,
    /// `ssl.principal.mapping.rules`.
    pub principal_mapping_rules: String,
    /// True if a client verifies the server's host name against its certificate
    /// (`ssl.endpoint.identification.algorithm`).
    pub verifies_host: bool,
    /// `ssl.allow.dn.changes`.
    pub allows_dn_changes: bool,
    /// `ssl.allow.san.changes`.
    pub allows_san_changes: bool,
}

impl Default for TlsSettings {
    fn default() -> Self {
        Self {
            duty: TlsDuty::None,
            key_store: None,
            trust_store: TrustStoreSettings::System,
            revocation_lists: Vec::new(),
            client_auth: ClientAuth::None,
            versions: vec![TlsVersion::Tls12, TlsVersion::Tls13],
            cipher_suites: Vec::new(),
            principal_mapping_rules: "DEFAULT".to_owned(),
            verifies_host: true,
            allows_dn_changes: false,
            allows_san_changes: false,
        }
    }
}

impl TlsSettings {
    /// Returns the paths of the key store, the trust store and the revocation lists.
    pub fn files(&self) -> Vec<&Path> {
        let mut files: Vec<&Path> = match &self.key_store {
            Some(KeyStoreSettings::File { path, .. }) => vec![path],
            Some(KeyStoreSettings::PemFiles { chain, key, .. }) => vec![chain, key],
            Some(KeyStoreSettings::Inline { .. }) | None => Vec::new(),
        };
        if let TrustStoreSettings::File { path, .. } = &self.trust_store {
            files.push(path);
        }
        files.extend(self.revocation_lists.iter().map(PathBuf::as_path));
        files
    }

    pub(super) fn of_client(scope: &mut ConfigScope<'_, '_>) -> Self {
        Self::read(scope, TlsUser::Client, true)
    }

    /// Reads the TLS settings that listeners and clients share. `verifies_peers` is false for a listener that does not
    /// request client certificates.
    pub(super) fn read(scope: &mut ConfigScope<'_, '_>, user: TlsUser, verifies_peers: bool) -> Self {
        check_implementation(scope);
        let lists: Vec<String> = if verifies_peers { scope.value("ssl.crl.location") } else { Vec::new() };
        let mut settings = Self {
            key_store: key_store(scope, &KEY_STORE),
            trust_store: trust_store(scope),
            revocation_lists: lists.into_iter().map(PathBuf::from).collect(),
            versions: versions(scope),
            cipher_suites: scope.value("ssl.cipher.suites"),
            verifies_host: verifies_host(scope),
            ..Self::default()
        };
        jvm::apply(scope, &mut settings, user, verifies_peers);
        settings
    }

    /// Reads the TLS settings for connections to other nodes. If `ssl.client.keystore.*` is set, it replaces the
    /// listener's key store entirely (KIP-1354).
    pub(super) fn of_dialer(scope: &mut ConfigScope<'_, '_>) -> Self {
        let own = key_store(scope, &DIALING_KEY_STORE);
        for name in [DIALING_KEY_STORE.password, DIALING_KEY_STORE.key_password] {
            if scope.text(name).is_some() && scope.written(DIALING_KEY_STORE.location).is_none() && own.is_none() {
                scope.warn(name, "is not used without ssl.client.keystore.location");
            }
        }

        let shared = Self::of_client(scope);
        Self {
            duty: TlsDuty::Dialing { demand: CertificateDemand::Unknown, node: None, has_own_key_store: own.is_some() },
            key_store: own.or(shared.key_store),
            allows_dn_changes: scope.value("ssl.allow.dn.changes"),
            // A client certificate is never checked against a host name, so its SANs may change.
            allows_san_changes: true,
            ..shared
        }
    }

    /// Reads a listener's TLS settings. If `inherits_client_auth` is false, `ssl.client.auth` applies only when set
    /// with the scope's prefix.
    pub(super) fn of_server(scope: &mut ConfigScope<'_, '_>, inherits_client_auth: bool) -> Self {
        let has_client_auth = inherits_client_auth || scope.has_own("ssl.client.auth");
        let client_auth = match has_client_auth.then(|| scope.value::<String>("ssl.client.auth")).as_deref() {
            Some("required") => ClientAuth::Required,
            Some("requested") => ClientAuth::Requested,
            _ => ClientAuth::None,
        };

        let settings = Self {
            client_auth,
            principal_mapping_rules: scope.value("ssl.principal.mapping.rules"),
            allows_dn_changes: scope.value("ssl.allow.dn.changes"),
            allows_san_changes: scope.value("ssl.allow.san.changes"),
            ..Self::read(scope, TlsUser::Listener, client_auth != ClientAuth::None)
        };

        if settings.key_store.is_none() {
            let problem = "is missing, and TLS needs a key: set it or ssl.keystore.location, or set ssl.keystore.key and \
                           ssl.keystore.certificate.chain";
            scope.refuse("ssl.keystore.location", problem);
        }
        if client_auth != ClientAuth::None && settings.trust_store == TrustStoreSettings::System {
            let problem = "is missing, so a certificate of any public CA would authenticate a client: set it or \
                           ssl.truststore.location to your CA's certificate. To trust the public CAs, name the system's \
                           PEM file of them";
            scope.refuse_omission("ssl.truststore.location", problem);
        }
        settings
    }
}

/// Rejects configs that select a TLS implementation other than Java's default, such as a certified provider.
fn check_implementation(scope: &mut ConfigScope<'_, '_>) {
    for (name, known) in [
        ("ssl.keymanager.algorithm", &["SunX509", "NewSunX509", "PKIX"][..]),
        ("ssl.trustmanager.algorithm", &["PKIX", "SunPKIX", "SunX509", "X509", "X.509"]),
        ("ssl.provider", &["SunJSSE"]),
    ] {
        if let Some(text) = scope.text(name).filter(|text| !known.iter().any(|known| known.eq_ignore_ascii_case(text)))
        {
            scope.refuse(name, format!("{text} is not supported, as TLS is built in; remove this line"));
        }
    }
    check_engine(scope);
}

pub(super) fn check_engine(scope: &mut ConfigScope<'_, '_>) {
    let instead = "remove this line: changed key stores and trust stores are reloaded without it";
    scope.class("ssl.engine.factory.class", super::KAFKA_SECURITY, &["ssl.DefaultSslEngineFactory"], instead);
}

fn format(scope: &mut ConfigScope<'_, '_>, name: &'static str) -> StoreFormat {
    let text = scope.text(name).unwrap_or("JKS");
    match text.to_ascii_uppercase().as_str() {
        "JKS" => StoreFormat::Jks,
        "PKCS12" => StoreFormat::Pkcs12,
        "PEM" => StoreFormat::Pem,
        _ => {
            let problem = format!("{text} is not one of JKS, PKCS12, PEM; `keytool -importkeystore` converts a store");
            scope.refuse(name, problem);
            StoreFormat::Jks
        }
    }
}

/// The config names that describe one key store.
struct KeyStoreNames {
    location: &'static str,
    format: &'static str,
    password: &'static str,
    key_password: &'static str,
    chain: &'static str,
    key: &'static str,
}

const KEY_STORE: KeyStoreNames = KeyStoreNames {
    location: "ssl.keystore.location",
    format: "ssl.keystore.type",
    password: "ssl.keystore.password",
    key_password: "ssl.key.password",
    chain: "ssl.keystore.certificate.chain",
    key: "ssl.keystore.key",
};

const DIALING_KEY_STORE: KeyStoreNames = KeyStoreNames {
    location: "ssl.client.keystore.location",
    format: "ssl.client.keystore.type",
    password: "ssl.client.keystore.password",
    key_password: "ssl.client.key.password",
    chain: "ssl.client.keystore.certificate.chain",
    key: "ssl.client.keystore.key",
};

fn key_store(scope: &mut ConfigScope<'_, '_>, names: &KeyStoreNames) -> Option<KeyStoreSettings> {
    let format = format(scope, names.format);
    let password = scope.secret(names.password);
    let key_password = scope.secret(names.key_password);
    let chain = scope.secret(names.chain);
    let key = scope.secret(names.key);
    let (name, problem) = match (scope.text(names.location), chain, key) {
        (None, None, None) => return None,
        (Some(path), None, None) => {
            return Some(KeyStoreSettings::File { path: path.into(), format, password, key_password });
        }
        (None, Some(chain), Some(key)) => return Some(KeyStoreSettings::Inline { chain, key, key_password }),
        (_, None, Some(_)) => (names.key, format!("needs {}", names.chain)),
        (_, Some(_), None) => (names.chain, format!("needs {}", names.key)),
        (Some(_), Some(_), Some(_)) => {
            (names.key, format!("is set together with {}; remove one of them, or set it empty", names.location))
        }
    };
    scope.refuse(name, problem);
    None
}

fn trust_store(scope: &mut ConfigScope<'_, '_>) -> TrustStoreSettings {
    let format = format(scope, "ssl.truststore.type");
    let password = scope.secret("ssl.truststore.password");
    match (scope.text("ssl.truststore.location"), scope.secret("ssl.truststore.certificates")) {
        (None, None) => scope.reader.jvm_options().trust_store(),
        (Some(path), None) => TrustStoreSettings::File { path: path.into(), format, password },
        (path, Some(certificates)) => {
            if path.is_some() {
                let problem = "is set together with ssl.truststore.location; remove one of them, or set it empty";
                scope.refuse("ssl.truststore.certificates", problem);
            }
            TrustStoreSettings::Inline(certificates)
        }
    }
}

fn versions(scope: &mut ConfigScope<'_, '_>) -> Vec<TlsVersion> {
    const NAME: &str = "ssl.enabled.protocols";
    let names: Vec<String> = scope.value(NAME);
    let mut versions = Vec::new();
    let mut outdated = Vec::new();
    for name in &names {
        match name.as_str() {
            "TLSv1.2" => versions.push(TlsVersion::Tls12),
            "TLSv1.3" => versions.push(TlsVersion::Tls13),
            "TLSv1.1" | "TLSv1" | "SSLv3" | "SSLv2Hello" => outdated.push(name.as_str()),
            _ => scope.refuse(NAME, format!("{name} is not one of TLSv1.2, TLSv1.3")),
        }
    }

    match (outdated.join(", ").as_str(), versions.is_empty()) {
        ("", _) => {}
        (outdated, true) => {
            scope.refuse(NAME, format!("has only outdated versions ({outdated}); add TLSv1.2 or TLSv1.3"))
        }
        (outdated, false) => scope.warn(NAME, format!("has outdated versions, which are not supported: {outdated}")),
    }
    if versions.is_empty() { TlsSettings::default().versions } else { versions }
}

fn verifies_host(scope: &mut ConfigScope<'_, '_>) -> bool {
    const NAME: &str = "ssl.endpoint.identification.algorithm";
    match scope.written(NAME).map(str::to_ascii_lowercase).as_deref() {
        None | Some("https" | "ldaps") => true,
        // `none` is librdkafka's value for disabling the check.
        Some("" | "none") => false,
        Some(other) => {
            scope.refuse(NAME, format!("{other} is not https; an empty value disables the check of host names"));
            true
        }
    }
}
