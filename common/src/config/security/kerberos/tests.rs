//! Files with Kerberos, from their text to their settings.

use super::*;
use crate::config::security::jaas::parse_sections;
use crate::config::{BrokerConfig, ClientConfig, ControllerConfig, Properties, SaslLogin, SaslVerifier};

const MODULE: &str = "com.sun.security.auth.module.Krb5LoginModule required";
const KEYTAB: &str = "useKeyTab=true storeKey=true keyTab=\"/k\" principal=\"kafka/h@R\"";
const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required username=a password=b user_a=b;";
const BROKER: &str = "node.id=1\ncontroller.quorum.voters=9@c:1\nlisteners=SASL_PLAINTEXT://:1\n\
                      security.inter.broker.protocol=SASL_PLAINTEXT\n\
                      listener.security.protocol.map=CONTROLLER:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT\n";

fn properties(text: &str, login_file: &str, options: &str) -> Properties {
    let mut properties = Properties::parse(text, "f").expect("parsed");
    properties.login_file = Some(Ok(parse_sections(login_file).expect("parsed")));
    let variable = |name: &str| (name == "JAVA_TOOL_OPTIONS").then(|| options.to_owned());
    properties.jvm_options = JvmOptions::read(&ConfigSources { fs: &crate::fs::RealFs, variable: &variable });
    properties
}

/// The errors or else the warnings of a broker with these options in its entry.
fn remarks(entry: &str, more: &str, options: &str) -> String {
    let text = format!("{BROKER}sasl.kerberos.service.name=kafka\n{more}");
    match BrokerConfig::from_properties(&properties(&text, &format!("KafkaServer {{ {MODULE} {entry}; }};"), options)) {
        Ok((_, warnings)) => warnings.iter().map(|warning| format!("warning {warning}\n")).collect(),
        Err(errors) => format!("error {errors}"),
    }
}

fn keytab(path: &str, principal: &str) -> KerberosKeytab {
    KerberosKeytab { path: path.into(), principal: principal.to_owned() }
}

#[test]
fn a_broker_needs_only_the_login_file_as_gssapi_is_the_default() {
    let file = format!(
        "KafkaServer {{ {MODULE} {KEYTAB} serviceName=kafka doNotPrompt=TRUE debug=false useTicketCache=false \
         refreshKrb5Config=true; {PLAIN} }};"
    );
    let rules = "sasl.kerberos.principal.to.local.rules=RULE:[1:$1]s/(?<a>.)/${a}/L, DEFAULT";
    let given = properties(&format!("{BROKER}{rules}"), &file, "-Xmx1g -Djava.security.krb5.conf=/c");
    let (config, warnings) = BrokerConfig::from_properties(&given).expect("valid");
    assert_eq!(warnings, []);
    let security = config.with_dynamic(&Default::default(), &Default::default()).0.security;
    let service = KerberosService {
        system: KerberosSystem { config_file: Some("/c".into()), library: None },
        keytab: keytab("/k", "kafka/h@R"),
        rules: vec!["RULE:[1:$1]s/(?<a>.)/${a}/L".into(), "DEFAULT".into()],
        has_replay_file: false,
    };
    let mechanisms = &security.listeners[0].sasl.as_ref().expect("SASL").mechanisms;
    assert_eq!(mechanisms[0].verifier, SaslVerifier::Kerberos(Box::new(service.clone())));
    let Some(SaslLogin::Kerberos(login)) = security.to_brokers.sasl else { panic!("{security:?}") };
    assert_eq!((login.service.as_str(), login.cache, login.keytab), ("kafka", None, Some(service.keytab)));
    assert_eq!((login.renew_factor, login.renew_interval_min.as_secs(), login.is_optional), (0.8, 60, false));
}

#[test]
fn nothing_that_is_written_is_dropped_silently() {
    let with = |option: &str| format!("{KEYTAB} {option}");
    let rules = "sasl.kerberos.principal.to.local.rules";
    for (entry, more, options, kind, expected) in [
        (String::new(), "", "", "error", "needs useKeyTab=true with keyTab and principal"),
        ("keyTab=k principal=p".into(), "", "", "error", "keyTab needs useKeyTab=true"),
        ("useKeyTab=true principal=p".into(), "", "", "error", "needs keyTab="),
        ("useKeyTab=true keyTab=k".into(), "", "", "error", "needs principal="),
        ("useTicketCache=true".into(), "", "", "error", "a ticket cache has no keys"),
        (with("ticketCache=c"), "", "", "error", "needs useTicketCache=true"),
        (with("principal=\"*\""), "", "", "error", "name one principal"),
        (with("isInitiator=false"), "", "", "error", "also is used to authenticate to other nodes"),
        (with("serviceName=other"), "", "", "error", "differs from serviceName=\"other\""),
        (with(&format!("; {MODULE} {KEYTAB}")), "", "", "error", "several entries"),
        (with("keytab=k"), "", "", "warning", "has no option keytab"),
        (with("debug=true"), "", "", "warning", "KRB5_TRACE"),
        (with(""), "sasl.kerberos.service.name=", "", "error", "service.name: is missing"),
        (with(""), "sasl.kerberos.service.name=kafka/h@R", "", "error", "only the first part"),
        (with(""), &format!("{rules}=DEFAULT,RULE:[1:$1](a{{1,2}})"), "", "error", "rule 2 is neither"),
        (with(""), &format!("{rules}="), "", "error", "nobody could authenticate"),
        (with(""), "sasl.kerberos.kinit.cmd=/bin/k", "", "warning", "no command is run"),
        (with(""), "listener.name.sasl_plaintext.gssapi.sasl.login.class=a.B", "", "error", "a.B is not supported"),
        (with(""), "", "-Djava.security.krb5.kdc=h", "error", "into a krb5.conf"),
        (with(""), "", "-Dsun.security.krb5.disableReferrals=true", "error", "cannot be honoured"),
        (with(""), "", "-Dsun.security.krb5.debug=true", "warning", "KRB5_TRACE"),
        (with(""), "", "-Dsun.security.krb5.rcache=none", "warning", "always refused"),
    ] {
        let remarks = remarks(&entry, more, options);
        assert!(remarks.starts_with(kind) && remarks.contains(expected), "{entry} {more} {options}: {remarks}");
    }
    assert_eq!(
        remarks(KEYTAB, "", "-Djavax.security.auth.useSubjectCredsOnly=false -Dsun.security.jgss.native=true"),
        ""
    );
}

#[test]
fn a_tool_has_a_jaas_entry_or_the_names_of_librdkafka() {
    let sources = |text: &str, file: &str| {
        let given = properties(&format!("security.protocol=SASL_PLAINTEXT\n{text}"), file, "");
        match ClientConfig::from_properties(&given).expect(text).0.security.sasl {
            Some(SaslLogin::Kerberos(login)) => (login.service, login.cache, login.keytab),
            other => panic!("{other:?}"),
        }
    };
    let cache = |name: Option<&str>| Some(KerberosCache { name: name.map(str::to_owned), principal: None });
    assert_eq!(sources("sasl.mechanisms=GSSAPI", ""), ("kafka".into(), cache(None), None));
    let text = "sasl.kerberos.keytab=FILE:/a\nsasl.kerberos.principal=a@R\nsasl.kerberos.service.name=s";
    assert_eq!(sources(text, ""), ("s".into(), None, Some(keytab("/a", "a@R"))));
    let file =
        format!("KafkaClient {{ {MODULE} useTicketCache=true renewTGT=true ticketCache=\"/c\" serviceName=s; }};");
    assert_eq!(sources("", &file), ("s".into(), cache(Some("/c")), None));
}

/// These files started before GSSAPI was served.
#[test]
fn a_leftover_entry_of_kerberos_changes_no_controller() {
    let text = "node.id=8\ncontroller.quorum.voters=8@b:1\nlistener.security.protocol.map=CONTROLLER:SASL_PLAINTEXT\n\
                sasl.enabled.mechanisms=PLAIN\nsasl.kerberos.service.name=kafka\n\
                security.inter.broker.protocol=SASL_PLAINTEXT\n";
    let file = format!("KafkaServer {{ {MODULE} {KEYTAB}; {PLAIN} }};");
    let mechanisms = |more: &str| {
        let given = properties(&format!("{text}{more}"), &file, "");
        let security = ControllerConfig::from_properties(&given).expect(more).0.security;
        assert!(!matches!(&security.to_brokers.sasl, Some(SaslLogin::Kerberos(login)) if !login.is_optional));
        [security.to_controllers, security.to_brokers].map(|client| client.sasl.map(|login| login.mechanism().name()))
    };
    assert_eq!(mechanisms(""), [None, Some("GSSAPI")]);
    assert_eq!(mechanisms("sasl.mechanism.controller.protocol=PLAIN"), [Some("PLAIN"), Some("PLAIN")]);
    let both = "sasl.mechanism.controller.protocol=PLAIN\nsasl.mechanism.inter.broker.protocol=GSSAPI";
    assert_eq!(mechanisms(both), [Some("PLAIN"), Some("GSSAPI")]);
}
