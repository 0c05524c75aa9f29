//! The settings with which a listener validates OAUTHBEARER tokens (KIP-255, KIP-768).

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use super::KAFKA_OAUTH;
use super::jaas::JaasEntry;
use super::jvm::TlsUser;
use super::sasl::{ENABLED_MECHANISMS, JAAS_CONFIG, SaslMechanism, SaslVerifier, refuse_entry};
use super::scope::ConfigScope;
use super::strimzi;
use super::tls::TlsSettings;
use crate::config::properties::Properties;
use crate::config::reader::ConfigReader;

const HANDLER: &str = "sasl.server.callback.handler.class";
/// The JAAS option in which Confluent's callback handler takes the public key for verifying tokens.
const CONFLUENT_KEY: &str = "publicKeyPath";
const GROUPS_CLAIM: &str = "sasl.oauthbearer.groups.claim.name";
const JWKS_URL: &str = "sasl.oauthbearer.jwks.endpoint.url";

/// The location of a JWKS key set or of a token source: a local file or an HTTP endpoint.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum OAuthUrl {
    File(PathBuf),
    /// An `http://` or `https://` URL without user info. Its query may contain a secret.
    Http(String),
}

/// The settings for HTTP requests to an identity provider.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OAuthHttp {
    /// The TLS settings from the JAAS entry's `ssl.*` options and the JVM options. If `None`, the system's CA
    /// certificates are trusted.
    pub tls: Option<TlsSettings>,
    /// `sasl.login.connect.timeout.ms`.
    pub connect_timeout: Option<Duration>,
    /// `sasl.login.read.timeout.ms`.
    pub read_timeout: Option<Duration>,
    /// The initial backoff after a failed request.
    pub retry_backoff: Duration,
    pub retry_backoff_max: Duration,
}

/// The settings for validating signed JWTs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JwtSettings {
    pub jwks: OAuthUrl,
    pub http: OAuthHttp,
    /// `sasl.oauthbearer.jwks.endpoint.refresh.ms`.
    pub refresh: Duration,
    /// The issuer that tokens must have, or `None` to accept any issuer.
    pub issuer: Option<String>,
    /// A token must have one of these audiences. If the list is empty, the audience is not checked.
    pub audiences: Vec<String>,
    pub clock_skew: Duration,
    pub subject_claim: String,
    pub scope_claim: String,
    /// The claim that lists the user's groups. If `None`, users have no groups.
    pub groups_claim: Option<String>,
}

/// The settings for validating unsigned tokens, from the JAAS options `unsecuredValidator*`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UnsecuredJwtSettings {
    pub principal_claim: String,
    pub scope_claim: String,
    pub groups_claim: Option<String>,
    pub required_scope: Vec<String>,
    pub clock_skew: Duration,
}

/// Reads how a listener validates OAUTHBEARER tokens.
///
/// Kafka verifies signatures only if the validating callback handler is configured. Here the JWKS URL is enough,
/// because an operator who sets it expects signatures to be verified. Unsigned tokens are accepted only if the
/// unsecured handler is named, which overrides the URL.
pub(super) fn verifier(scope: &mut ConfigScope<'_, '_>, entries: &[JaasEntry]) -> SaslVerifier {
    const UNSECURED: &str = "OAuthBearerUnsecuredValidatorCallbackHandler";
    let known = [
        "OAuthBearerValidatorCallbackHandler",
        "secured.OAuthBearerValidatorCallbackHandler",
        "internals.unsecured.OAuthBearerUnsecuredValidatorCallbackHandler",
    ];
    let instead = format!("use {KAFKA_OAUTH}OAuthBearerValidatorCallbackHandler with {JWKS_URL}");
    let is_named = scope.text(HANDLER).is_some();
    let handler = scope.class(HANDLER, KAFKA_OAUTH, &known, &instead);

    let entry = entries.first();
    let has_keys = scope.text(JWKS_URL).is_some();
    if has_keys || handler == Some(UNSECURED) {
        strimzi::warn_of_options(scope, entries);
    } else if !strimzi::refuse_options(scope, entries) && entry.is_some_and(|it| it.option(CONFLUENT_KEY).is_some()) {
        let problem = format!("Confluent's option {CONFLUENT_KEY} is not supported: replace it with {JWKS_URL}");
        scope.refuse_beside_secrets(JAAS_CONFIG, problem);
    }

    if !is_named && !has_keys {
        let problem = format!(
            "is missing, so anybody could authenticate as any user with an unsigned token: name the keys that sign \
             tokens, as https://HOST/PATH or file:/PATH. To accept unsigned tokens, write \
             {}={KAFKA_OAUTH}internals.unsecured.{UNSECURED}",
            scope.own_name(HANDLER)
        );
        scope.refuse_omission(JWKS_URL, problem);
    }
    if handler == Some(UNSECURED) || (!is_named && !has_keys) {
        return SaslVerifier::UnsecuredJwt(unsecured(scope, entry));
    }

    let validator = "sasl.oauthbearer.jwt.validator.class";
    scope.class(validator, KAFKA_OAUTH, &["DefaultJwtValidator", "BrokerJwtValidator"], "remove this line");
    let jwks = url(scope, JWKS_URL).unwrap_or_else(|| {
        scope.refuse(JWKS_URL, "is missing: name the keys that sign tokens, as https://HOST/PATH or file:/PATH");
        OAuthUrl::File(PathBuf::new())
    });
    if matches!(&jwks, OAuthUrl::Http(url) if url.starts_with("http://")) {
        scope.warn_unsafe(JWKS_URL, "has no TLS, so anyone who can alter this traffic can authenticate as any user");
    }

    let backoffs =
        ["sasl.oauthbearer.jwks.endpoint.retry.backoff.ms", "sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms"];
    let settings = JwtSettings {
        http: OAuthHttp::read(
            scope,
            entry,
            matches!(&jwks, OAuthUrl::Http(url) if url.starts_with("https://")),
            backoffs,
        ),
        jwks,
        refresh: scope.value("sasl.oauthbearer.jwks.endpoint.refresh.ms"),
        issuer: scope.string("sasl.oauthbearer.expected.issuer"),
        audiences: scope.value("sasl.oauthbearer.expected.audience"),
        clock_skew: scope.value("sasl.oauthbearer.clock.skew.seconds"),
        subject_claim: claim_name(scope, "sasl.oauthbearer.sub.claim.name"),
        scope_claim: claim_name(scope, "sasl.oauthbearer.scope.claim.name"),
        groups_claim: groups_claim(scope),
    };
    if settings.refresh.is_zero() {
        scope.refuse("sasl.oauthbearer.jwks.endpoint.refresh.ms", "must be at least 1");
    }

    // The issuer and the audience must each be checked, unless the operator has explicitly opted out.
    for (is_checked, expected, waiver) in [
        (settings.issuer.is_some(), "sasl.oauthbearer.expected.issuer", "sasl.oauthbearer.allow.unverified.issuer"),
        (
            !settings.audiences.is_empty(),
            "sasl.oauthbearer.expected.audience",
            "sasl.oauthbearer.allow.unverified.audience",
        ),
    ] {
        if !scope.value::<bool>(waiver) && !is_checked {
            let problem =
                format!("is missing, so tokens for other services would be accepted; set it, or {waiver}=true");
            scope.refuse(expected, problem);
        }
    }

    strimzi::refuse_lost_checks(scope, entries, &settings);
    SaslVerifier::Jwt(Box::new(settings))
}

fn claim_name(scope: &mut ConfigScope<'_, '_>, base: &'static str) -> String {
    let name: String = scope.value(base);
    if name.is_empty() {
        scope.refuse(base, "must not be empty");
    }
    name
}

/// Reads the name of the groups claim. A JSONPath, as used by Strimzi, is rejected: it would match no claim, and so
/// silently disable every DENY ACL for a group.
fn groups_claim(scope: &mut ConfigScope<'_, '_>) -> Option<String> {
    let name = scope.text(GROUPS_CLAIM)?;
    if name.starts_with("$.") || name.starts_with("$[") {
        let is_plain = |path: &&str| !path.contains(['[', '*', '/', '~']) && !path.split('.').any(str::is_empty);
        let pointer = match name.strip_prefix("$.").filter(is_plain) {
            Some(path) => format!("/{}", path.replace('.', "/")),
            None => "the claim's name, or a JSON pointer such as /realm_access/roles".to_owned(),
        };
        scope.refuse(GROUPS_CLAIM, format!("{name} is a JSONPath, which is not supported; write {pointer}"));
    }
    Some(name.to_owned())
}

fn unsecured(scope: &mut ConfigScope<'_, '_>, entry: Option<&JaasEntry>) -> UnsecuredJwtSettings {
    match entry {
        None => {
            let problem = "is missing: name the keys that sign tokens, as https://HOST/PATH or file:/PATH";
            scope.refuse(JWKS_URL, problem);
            refuse_entry(scope, SaslMechanism::OAuthBearer, "");
        }
        Some(_) => {
            let problem = format!(
                "OAUTHBEARER accepts tokens without a signature, so anybody can authenticate as any user; set {}",
                scope.own_name(JWKS_URL)
            );
            scope.warn_unsafe(ENABLED_MECHANISMS, problem);
        }
    }

    let option = |name: &str| entry?.option(name).map(str::trim).filter(|value| !value.is_empty());
    let skew = "unsecuredValidatorAllowableClockSkewMs";
    let skew_ms = option(skew).map_or(Ok(0), str::parse).unwrap_or_else(|_| {
        scope.refuse(JAAS_CONFIG, format!("the option {skew} is not a number of milliseconds"));
        0
    });
    let required_scope = option("unsecuredValidatorRequiredScope").unwrap_or_default().split_whitespace();

    UnsecuredJwtSettings {
        principal_claim: option("unsecuredValidatorPrincipalClaimName").unwrap_or("sub").to_owned(),
        scope_claim: option("unsecuredValidatorScopeClaimName").unwrap_or("scope").to_owned(),
        groups_claim: groups_claim(scope),
        required_scope: required_scope.map(str::to_owned).collect(),
        clock_skew: Duration::from_millis(skew_ms),
    }
}

/// Reads the URL in the config `base`. Error messages do not quote the URL, because it may contain credentials.
pub(super) fn url(scope: &mut ConfigScope<'_, '_>, base: &str) -> Option<OAuthUrl> {
    let (scheme, rest) = scope.text(base)?.split_once(':').unwrap_or_default();
    let scheme = scheme.to_ascii_lowercase();
    let authority = rest.strip_prefix("//").and_then(|rest| rest.split(['/', '?']).next());
    let problem = match (scheme.as_str(), authority) {
        ("file", _) => return Some(OAuthUrl::File(file_path(rest))),
        ("http" | "https", Some(authority)) if authority.contains('@') => "must have no user before its host",
        ("http" | "https", Some(authority)) if !authority.is_empty() => {
            return Some(OAuthUrl::Http(format!("{scheme}:{rest}")));
        }
        _ => "is not a URL such as https://HOST/PATH or file:/PATH",
    };
    scope.refuse(base, problem);
    None
}

/// Converts the part of a URL after `file:` to a path. As in Kafka, percent escapes are not decoded.
pub(in crate::config) fn file_path(rest: &str) -> PathBuf {
    let local = rest.strip_prefix("//localhost/").or_else(|| rest.strip_prefix("///"));
    local.map_or_else(|| rest.into(), |path| format!("/{path}").into())
}

impl OAuthHttp {
    pub(super) fn read(
        scope: &mut ConfigScope<'_, '_>,
        entry: Option<&JaasEntry>,
        is_https: bool,
        [backoff, backoff_max]: [&'static str; 2],
    ) -> Self {
        Self {
            tls: tls_of_options(scope, entry, is_https),
            connect_timeout: scope.value("sasl.login.connect.timeout.ms"),
            read_timeout: scope.value("sasl.login.read.timeout.ms"),
            retry_backoff: scope.value(backoff),
            retry_backoff_max: scope.value(backoff_max),
        }
    }
}

fn tls_of_options(scope: &mut ConfigScope<'_, '_>, entry: Option<&JaasEntry>, is_https: bool) -> Option<TlsSettings> {
    let options = entry.into_iter().flat_map(|entry| entry.prefixed("ssl."));
    let options: BTreeMap<String, String> =
        options.map(|(name, value)| (format!("ssl.{name}"), value.expose().to_owned())).collect();
    let mut properties = Properties::from_pairs(&options, "JAAS");
    if is_https {
        properties.jvm_options.clone_from(scope.reader.jvm_options());
    }
    let mut reader = ConfigReader::new(&properties);
    let mut settings = TlsSettings::read(&mut ConfigScope::unprefixed(&mut reader), TlsUser::Https, true);
    if options.is_empty() {
        // Without `ssl.*` options, Kafka uses the JVM's default SSL context, including its key store.
        settings.key_store = properties.jvm_options.key_store();
    }
    scope.reader.jvm_errors.append(&mut reader.jvm_errors);
    if let Some(error) = reader.errors.first() {
        scope.refuse(JAAS_CONFIG, format!("the option {}: {}", error.name, error.problem));
    }
    Some(settings).filter(|settings| !options.is_empty() || *settings != TlsSettings::default())
}
