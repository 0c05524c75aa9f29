//! Nodes and clients whose environment has options for a JVM.

use std::path::PathBuf;

use super::*;
use crate::config::{
    BrokerConfig, ClientConfig, ConfigSources, ControllerConfig, JVM_VARIABLES, Overrides, Properties, SaslLogin,
    TokenSource,
};
use crate::fs::RealFs;

const OPEN: &str = "node.id=1\ncontroller.quorum.voters=9@c:1\n";
const MUTUAL: &str = "node.id=1\ncontroller.quorum.voters=9@c:1\nlisteners=SSL://:1\ninter.broker.listener.name=SSL\n\
                      ssl.keystore.location=/k\nssl.client.auth=required\n";
const REVOCATION: &str = "-Dcom.sun.net.ssl.checkRevocation=true";

fn resolved(text: &str, variables: &[(&str, &str)]) -> Properties {
    let variable =
        |name: &str| variables.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned());
    let properties = Properties::parse(text, "f").expect("parsed");
    properties.resolve(&ConfigSources { fs: &RealFs, variable: &variable }).expect("no providers")
}

/// The errors of a broker, except for the trust store that `MUTUAL` leaves to the options. Empty if there are none.
fn errors(text: &str, variables: &[(&str, &str)]) -> String {
    let Err(mut errors) = BrokerConfig::from_properties(&resolved(text, variables)) else { return String::new() };
    errors.0.retain(|error| !error.name.ends_with("ssl.truststore.location"));
    errors.to_string()
}

fn broker(text: &str, variables: &[(&str, &str)]) -> BrokerConfig {
    BrokerConfig::from_properties(&resolved(text, variables)).expect("valid").0
}

fn listener(config: &BrokerConfig) -> TlsSettings {
    config.security.listeners.first().and_then(|listener| listener.tls.clone()).expect("TLS")
}

fn trusted_file(settings: &TlsSettings) -> Option<(PathBuf, Option<&str>)> {
    let TrustStoreSettings::File { path, password, .. } = &settings.trust_store else { return None };
    Some((path.clone(), password.as_ref().map(Secret::expose)))
}

#[test]
fn a_property_is_honoured_or_prevents_the_start() {
    for (option, with_tls, without_tls) in [
        (REVOCATION, "name them in ssl.crl.location", ""),
        ("-Dcom.sun.net.ssl.checkRevocation=false -Docsp.enable=false", "", ""),
        ("-Dcom.sun.security.enableCRLDP=true", "no list is fetched", ""),
        ("-Docsp.responderURL=http://s3cret", "no OCSP responder", ""),
        ("-Djdk.tls.disabledAlgorithms=s3cret", "ssl.cipher.suites", ""),
        ("-Djdk.tls.namedGroups=secp384r1", "-Djdk.tls.namedGroups cannot be honoured", ""),
        ("-Djdk.certpath.future", "-Djdk.certpath.future cannot be honoured", ""),
        ("-Djdk.tls.server.protocols=TLSv1.1", "has no version of ssl.enabled.protocols", ""),
        ("-Djavax.net.ssl.trustStore=NONE", "a store is a file", ""),
        ("-Djavax.net.ssl.trustStoreType=PKCS11", "a store is a file", ""),
        ("-Djavax.net.ssl.trustStoreProvider=BCFIPS", "cannot be honoured", ""),
        ("-Djdk.sasl.disabledMechanisms=PLAIN", "sasl.enabled.mechanisms", "sasl.enabled.mechanisms"),
        ("-Djava.security.manager", "cannot be honoured", "cannot be honoured"),
        ("-Djava.security.properties=/no/such", "cannot read /no/such", "cannot read /no/such"),
        ("@/no/such", "cannot read /no/such", "cannot read /no/such"),
        ("-Dorg.apache.kafka.disallowed.login.modules=com.sun.security.auth.module.JndiLoginModule", "", ""),
        (
            "-Djava.security.krb5.conf=/k -Dsun.security.krb5.debug=true -Djavax.security.auth.useSubjectCredsOnly=false",
            "",
            "",
        ),
        ("-Xmx1g -javaagent:a.jar -Djava.security.egd=file:/dev/urandom -Djdk.tls.ephemeralDHKeySize=2048", "", ""),
    ] {
        for variable in JVM_VARIABLES {
            for (text, expected) in [(MUTUAL, with_tls), (OPEN, without_tls)] {
                let errors = errors(text, &[(variable, option)]);
                let is_named = errors.starts_with(variable) && errors.lines().count() == 1 && errors.contains(expected);
                assert!(
                    if expected.is_empty() { errors.is_empty() } else { is_named },
                    "{variable}={option}: {errors}"
                );
                assert!(!errors.contains("s3cret"), "{errors}");
            }
        }
    }
}

#[test]
fn no_quote_and_no_file_hides_a_property() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = |name: &str, text: &str| {
        std::fs::write(dir.path().join(name), text).expect("written");
        dir.path().join(name).display().to_string()
    };
    let arguments = file("arguments", &format!("# it's a comment\r\n-Xmx1g \"{REVOCATION}\"\r\n"));
    for (variable, options) in [
        ("KAFKA_OPTS", format!("\"-Xmx1g {REVOCATION}\"")),
        ("KAFKA_OPTS", format!("-Da=it's\n\t{REVOCATION} -Db=it's")),
        ("JAVA_TOOL_OPTIONS", format!("-Da='b c' '{REVOCATION}'")),
        ("JAVA_TOOL_OPTIONS", format!("-Da=it's {REVOCATION}")),
        ("JDK_JAVA_OPTIONS", format!("@{arguments}")),
        ("KAFKA_OPTS", format!("-XX:VMOptionsFile={arguments}")),
    ] {
        assert!(errors(MUTUAL, &[(variable, &options)]).contains("checkRevocation needs"), "{options}");
    }
    for (line, with_tls, without_tls) in [
        ("networkaddress.cache.ttl=30", false, false),
        ("ocsp.enable=true", true, false),
        ("security.provider.1=BCFIPS", true, true),
    ] {
        let option = format!("-Djava.security.properties=={}", file("security", line));
        let is_refused = |text| errors(text, &[("KAFKA_OPTS", &option)]).contains("names a file with");
        assert_eq!((is_refused(MUTUAL), is_refused(OPEN)), (with_tls, without_tls), "{line}");
    }
}

#[test]
fn the_trust_store_versions_and_suites_apply_and_survive_dynamic_changes() {
    let options = format!(
        "{REVOCATION} -Djavax.net.ssl.trustStore=/t -Djavax.net.ssl.trustStorePassword=s3cret \
         -Djdk.tls.server.protocols=TLSv1.3 -Djdk.tls.client.cipherSuites=TLS_A,TLS_B"
    );
    let variables = [("JAVA_TOOL_OPTIONS", "-Djavax.net.ssl.trustStore=/overridden"), ("KAFKA_OPTS", options.as_str())];
    let text = format!("{MUTUAL}ssl.crl.location=/a, /b\n");
    let file = broker(&text, &variables);
    assert!(!format!("{file:?}").contains("s3cret"));
    let changed = Overrides::from([("listener.name.ssl.ssl.keystore.location".to_owned(), "/k2".to_owned())]);
    for config in [file.with_dynamic(&Overrides::new(), &changed).0, file] {
        let own = listener(&config);
        let to_brokers = config.security.to_brokers.tls.expect("TLS");
        for settings in [&own, &to_brokers] {
            assert_eq!(trusted_file(settings), Some(("/t".into(), Some("s3cret"))));
            assert_eq!(settings.revocation_lists, ["/a", "/b"].map(PathBuf::from));
        }
        assert_eq!((own.versions, own.cipher_suites.len()), (vec![TlsVersion::Tls13], 0));
        assert_eq!((to_brokers.versions.len(), to_brokers.cipher_suites.join(" ")), (2, "TLS_A TLS_B".to_owned()));
    }
    let own = listener(&broker(&format!("{text}ssl.truststore.location=/own"), &variables));
    assert_eq!(trusted_file(&own), Some(("/own".into(), None)));
}

#[test]
fn clients_controllers_and_requests_for_tokens_obey_them_too() {
    let trust = "-Djavax.net.ssl.trustStore=/t";
    let client = |text: &str, options: &str| {
        let loaded = ClientConfig::from_properties(&resolved(text, &[("KAFKA_OPTS", options)]));
        loaded.map(|(config, _)| config.security).map_err(|errors| errors.to_string())
    };
    for (more, expected) in [("", "/t"), ("ssl.ca.location=/ca", "/ca")] {
        let tls = client(&format!("security.protocol=SSL\n{more}"), trust).expect("valid").tls.expect("TLS");
        assert_eq!(trusted_file(&tls), Some((expected.into(), None)));
    }
    assert!(client("security.protocol=SSL", REVOCATION).expect_err("no lists").contains("ssl.crl.location"));
    client("security.protocol=SSL\nssl.crl.location=/l", REVOCATION).expect("valid");

    let oauth = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\nsasl.oauthbearer.token.endpoint.url=https://idp\n\
                 sasl.oauthbearer.client.credentials.client.id=a\nsasl.oauthbearer.client.credentials.client.secret=b";
    let Some(SaslLogin::OAuthBearer(login)) = client(oauth, trust).expect("valid").sasl else { panic!("no login") };
    let TokenSource::Endpoint { http, .. } = login.source else { panic!("no endpoint") };
    assert_eq!(http.tls.as_ref().and_then(trusted_file), Some(("/t".into(), None)));
    assert!(client(oauth, REVOCATION).expect_err("no lists").contains("for the identity provider"));
    client(&oauth.replace("https", "http"), REVOCATION).expect("no TLS");

    // Only the connections to brokers have TLS, and their other errors are mere warnings.
    let controller = "node.id=9\ncontroller.quorum.voters=9@c:1\ninter.broker.listener.name=SSL\n\
                      listener.security.protocol.map=CONTROLLER:PLAINTEXT,SSL:SSL";
    let errors = ControllerConfig::from_properties(&resolved(controller, &[("KAFKA_OPTS", REVOCATION)]));
    assert!(errors.expect_err("no lists").to_string().contains("checkRevocation needs"));
}
