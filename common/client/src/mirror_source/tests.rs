//! Packing and opening of a source's settings. The cluster cases log in with them.

use odradek_common::fs::RealFs;

use super::*;

const PLAIN: &str = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\n";
const OAUTH: &str = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\n";
const KERBEROS: &str = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=GSSAPI\n";

/// `~` stands for a directory with some files. It is gone when this returns.
fn pack(text: &str) -> Result<SourceSettingsFile, ClientError> {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let placed = |text: &str| text.replace('~', &format!("{}/", dir.path().display()));
    let login = r#"KafkaClient { org.apache.kafka.common.security.plain.PlainLoginModule required username="a" password="b"; };"#;
    let large = "x".repeat(400 << 10);
    for (name, content) in [("source", text), ("a b=c", "one"), ("b", "two"), ("jaas", login), ("large", &large)] {
        std::fs::write(dir.path().join(name), placed(content)).expect("written");
    }
    let variable = |name: &str| match name {
        "SECRET" => Some("h\\unter=é2".to_owned()),
        "KAFKA_OPTS" => Some(placed("-Djava.security.auth.login.config=~jaas")),
        _ => None,
    };
    SourceSettingsFile::read(&RealFs, &dir.path().join("source"), &variable)
}

#[test]
fn a_pack_has_provided_secrets_and_names_what_it_leaves_out() {
    let text = format!(
        "\u{feff}{PLAIN}bootstrap.servers=a:1, b:2\nsasl.username=copier\nsasl.password=${{env:SECRET}}\nconfig.providers=env\n\
         config.providers.env.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider\ngroup.id=shop\nMIIEvQ\n"
    );
    let file = pack(&text.replace('\n', "\r\n")).expect("valid");
    assert_eq!(file.bootstrap.as_deref(), Some("a:1,b:2"));
    assert!(file.notes[0].ends_with("ignores group.id, line 9"), "{:?}", file.notes);
    let settings = SourceSettings::decode(&file.packed).expect("valid");
    let password = odradek_common::security::Secret::new("h\\unter=é2");
    assert_eq!(settings.security.sasl, Some(SaslLogin::Plain { user: "copier".into(), password }));
    assert_eq!(format!("{settings:?}"), "SourceSettings(SASL_PLAINTEXT PLAIN)");
}

#[test]
fn a_pack_has_every_file_that_it_names() {
    let endpoint = format!("{OAUTH}sasl.oauthbearer.token.endpoint.url");
    let assertion = "sasl.oauthbearer.assertion";
    for (text, expected) in [
        ("security.protocol=SSL\nssl.ca.location=~a b=c\nssl.crl.location=~b".to_owned(), "onetwo"),
        ("security.protocol=SSL\nssl.key.location=~b\nssl.certificate.location=~b".to_owned(), "two"),
        (format!("{KERBEROS}sasl.kerberos.principal=a\nsasl.kerberos.keytab=~b"), "two"),
        (format!("{endpoint}=file:~b"), "two"),
        (format!("{endpoint}=http://idp\n{assertion}.file=~b"), "two"),
        (format!("{endpoint}=http://idp\n{assertion}.private.key.file=~a b=c\n{assertion}.template.file=~b"), "onetwo"),
    ] {
        let settings = SourceSettings::decode(&pack(&text).expect(&text).packed).expect("valid");
        assert_eq!(settings.files.into_values().flatten().collect::<Vec<u8>>(), expected.as_bytes(), "{text}");
    }
}

#[test]
fn unusable_settings_are_refused_with_a_remedy() {
    for (text, expected) in [
        (PLAIN, "KAFKA_OPTS does not apply to the source"),
        (KERBEROS, "name a keytab"),
        ("security.protocol=SSL\nssl.ca.location=~missing", "missing, which cannot be read"),
        ("security.protocol=SSL\nssl.ca.location=~large", "exceed 512 KiB"),
        ("security.protocol=TLS", "source:1: security.protocol"),
    ] {
        let message = pack(text).err().expect(text).message;
        assert!(message.contains(expected), "{message}");
    }
}

#[tokio::test]
async fn a_node_lends_neither_its_files_nor_its_credentials() {
    let own = tempfile::NamedTempFile::new().expect("a temporary file");
    let text = format!("{OAUTH}sasl.oauthbearer.token.endpoint.url=file:{}", own.path().display());
    let message = SourceSettings::decode(text.as_bytes()).expect_err("incomplete").message;
    assert!(message.contains("a file without its content"), "{message}");

    let login = Dialer::default().for_user("node", odradek_common::security::Secret::new("own"));
    let node = World::real().dialing(login.clone(), login);
    let source = SourceSettings::decode(b"").expect("valid").open(&node, "m").await.expect("opened");
    assert!(source.dialers.brokers.is_plaintext() && source.dialers.controllers.is_plaintext());
    assert!(read_file(&*source.fs, own.path(), 1).is_err());
}

#[test]
fn a_persons_login_is_refused() {
    let text = format!("{OAUTH}odradek.login.issuer.url=https://idp\nodradek.login.client.id=cli");
    for error in [pack(&text).err(), SourceSettings::decode(text.as_bytes()).err()] {
        let message = error.expect("refused").message;
        assert!(message.contains("remove odradek.login.*"), "{message}");
    }
}
