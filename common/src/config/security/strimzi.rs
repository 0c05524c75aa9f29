//! The JAAS options `oauth.*` of Strimzi's OAuth library, which only its Java classes read.
//!
//! They never have an effect here. Where nothing else does their work, as on a listener that would take unsigned tokens
//! instead, they are refused. Beside complete settings of Kafka's they cause a warning.

use super::jaas::JaasEntry;
use super::sasl::{ENABLED_MECHANISMS, JAAS_CONFIG};
use super::scope::ConfigScope;

const PREFIX: &str = "oauth.";

const COUNTERPARTS: &[(&str, &str)] = &[
    ("client.id", "sasl.oauthbearer.client.credentials.client.id"),
    ("client.secret", "sasl.oauthbearer.client.credentials.client.secret"),
    ("check.audience", "sasl.oauthbearer.expected.audience"),
    ("check.issuer", "sasl.oauthbearer.allow.unverified.issuer"),
    ("connect.timeout.seconds", "sasl.login.connect.timeout.ms"),
    ("groups.claim", "sasl.oauthbearer.groups.claim.name"),
    ("introspection.endpoint.uri", "sasl.oauthbearer.jwks.endpoint.url, as there is no introspection"),
    ("jwks.endpoint.uri", "sasl.oauthbearer.jwks.endpoint.url"),
    ("jwks.refresh.seconds", "sasl.oauthbearer.jwks.endpoint.refresh.ms"),
    ("read.timeout.seconds", "sasl.login.read.timeout.ms"),
    ("scope", "sasl.oauthbearer.scope"),
    ("ssl.truststore.certificates", "the option ssl.truststore.certificates"),
    ("ssl.truststore.location", "the option ssl.truststore.location"),
    ("ssl.truststore.password", "the option ssl.truststore.password"),
    ("ssl.truststore.type", "the option ssl.truststore.type"),
    ("token.endpoint.uri", "sasl.oauthbearer.token.endpoint.url"),
    ("username.claim", "sasl.oauthbearer.sub.claim.name"),
    ("valid.issuer.uri", "sasl.oauthbearer.expected.issuer"),
];

/// Returns whether the entries have such options.
pub(super) fn refuse_options(scope: &mut ConfigScope<'_, '_>, entries: &[JaasEntry]) -> bool {
    let Some(advice) = advice(entries) else { return false };
    scope.refuse(JAAS_CONFIG, format!("Strimzi's options are not supported: {advice}"));
    true
}

/// An ignored option may have been a check of tokens.
pub(super) fn warn_of_options(scope: &mut ConfigScope<'_, '_>, entries: &[JaasEntry]) {
    if let Some(advice) = advice(entries) {
        // A warning needs a line of the properties, which an entry of the login file does not have.
        let line = if scope.has_own(JAAS_CONFIG) { JAAS_CONFIG } else { ENABLED_MECHANISMS };
        scope.warn_unsafe(line, format!("Strimzi's JAAS options have no effect: {advice}"));
    }
}

fn advice(entries: &[JaasEntry]) -> Option<String> {
    let options = entries.iter().flat_map(|entry| entry.prefixed(PREFIX));
    let steps = options.map(|(name, _)| match COUNTERPARTS.iter().find(|(known, _)| *known == name) {
        Some((_, counterpart)) => format!("replace {PREFIX}{name} with {counterpart}"),
        None => format!("remove {PREFIX}{name}, which has no counterpart"),
    });
    steps.reduce(|first, second| format!("{first}; {second}"))
}
