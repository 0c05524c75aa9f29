//! Placeholders in files and in dynamic configs, and the login file.

use std::fs;

use super::*;
use crate::config::{BrokerConfig, DynamicConfigs, Overrides, SaslLogin, SaslVerifier, check_dynamic};
use crate::fs::RealFs;

const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";
const JAAS: &str = "listener.name.sasl_plaintext.plain.sasl.jaas.config";

/// A directory with `allowed/secrets.properties`, `allowed/key` and `other/key`.
struct Secrets {
    dir: tempfile::TempDir,
    options: String,
}

impl Secrets {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        for (name, text) in [
            ("allowed/secrets.properties", "\u{feff}a=s3cret\r\nnested=${env:KAFKA_A}\r\n"),
            ("allowed/key", "s3cret\n"),
            ("other/key", "s3cret"),
        ] {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().expect("a parent")).and_then(|()| fs::write(path, text)).expect("written");
        }
        std::os::unix::fs::symlink("../other/key", dir.path().join("allowed/link")).expect("a link");
        Self { dir, options: String::new() }
    }

    /// `DIR` stands for the directory.
    fn text(&self, text: &str) -> String {
        text.replace("DIR", &self.dir.path().display().to_string())
    }

    fn with_sources<T>(&self, read: impl FnOnce(&ConfigSources<'_>) -> T) -> T {
        let variable = |name: &str| match name {
            "KAFKA_OPTS" => Some(self.text(&self.options)),
            "HOME" => Some("/home/a".to_owned()),
            "KAFKA_A" | "OTHER_KAFKA_A" => Some("s3cret".to_owned()),
            _ => None,
        };
        read(&ConfigSources { fs: &RealFs, variable: &variable })
    }

    fn properties(&self, more: &str) -> Result<Properties, String> {
        let text = self.text(&format!(
            "node.id=1\ncontroller.quorum.voters=9@c:1\nconfig.providers=file,dir,env\n\
             config.providers.file.class={PACKAGE}FileConfigProvider\n\
             config.providers.dir.class={PACKAGE}DirectoryConfigProvider\n\
             config.providers.env.class={PACKAGE}EnvVarConfigProvider\n\
             config.providers.dir.param.allowed.paths=DIR/allowed\n\
             config.providers.env.param.allowlist.pattern=KAFKA_.*|UNSET\n{more}"
        ));
        let properties = Properties::parse(&text, "f").expect("parsed");
        self.with_sources(|sources| properties.resolve(sources)).map_err(|errors| errors.to_string())
    }

    fn broker(&self, more: &str) -> Result<BrokerConfig, String> {
        let loaded = BrokerConfig::from_properties(&self.properties(more)?);
        loaded.map(|(config, _)| config).map_err(|errors| errors.to_string())
    }

    fn sasl_broker(&self, more: &str) -> Result<BrokerConfig, String> {
        self.broker(&format!("listeners=PLAINTEXT://:1,SASL_PLAINTEXT://:2\nsasl.enabled.mechanisms=PLAIN\n{more}"))
    }
}

fn plain_users(config: &BrokerConfig) -> Vec<String> {
    let sasl = config.security.listeners[1].sasl.as_ref().expect("SASL");
    let SaslVerifier::Plain { users } = &sasl.mechanisms[0].verifier else { panic!("{sasl:?}") };
    users.iter().map(|(user, password)| format!("{user}:{}", password.expose())).collect()
}

#[test]
fn providers_fill_placeholders_once() {
    let secrets = Secrets::new();
    for (value, expected) in [
        ("${file:DIR/allowed/secrets.properties:a}", "s3cret"),
        ("${dir:DIR/other/../allowed:key}", "s3cret"),
        ("<${env:KAFKA_A}|${env::KAFKA_A}>", "<s3cret|s3cret>"),
        ("${file:DIR/allowed/secrets.properties:nested}", "${env:KAFKA_A}"),
    ] {
        let config = secrets.broker(&format!("delegation.token.secret.key={value}")).expect(value);
        assert_eq!(config.security.tokens.secret_key, Some(Secret::new(expected)), "{value}");
        assert_eq!(config.with_dynamic(&Overrides::new(), &Overrides::new()), (config.clone(), Vec::new()));
    }
    let shown = secrets.properties("broker.rack=${env:KAFKA_A}").expect("valid").public_changes();
    assert_eq!(shown["broker.rack"], "${env:KAFKA_A}");
    secrets.broker("ssl.key.password=${env:UNSET}").expect("an unused value may stay unfilled");
}

#[test]
fn errors_name_the_placeholder_and_never_its_text() {
    let secrets = Secrets::new();
    for (line, expected) in [
        ("broker.rack=${env:UNSET}", "${env:UNSET} cannot be filled: the variable is not set"),
        ("broker.rack=${env:OTHER_KAFKA_A}", "does not match allowlist.pattern"),
        ("broker.rack=${dir:DIR/allowed/../other:key}", "outside allowed.paths"),
        ("broker.rack=${dir:DIR/allowed-not:key}", "outside allowed.paths"),
        ("broker.rack=${dir:DIR/allowed:link}", "outside allowed.paths"),
        ("broker.rack=${dir:DIR/allowed:../other/key}", "not the name of a file"),
        ("broker.rack=${file:DIR/allowed/secrets.properties:b}", "lacks the key"),
        ("broker.rack=${file:DIR/missing:b}", "cannot read"),
        ("broker.rack=${file:a}", "write ${file:PATH:KEY}"),
        ("broker.rack=${vault:a:b}", "config.providers does not name its provider"),
        ("num.partitions=${env:KAFKA_A}", "Invalid value ${env:KAFKA_A} for configuration num.partitions"),
        ("config.providers=vault", "config.providers.vault.class: is missing"),
        ("config.providers.env.class=io.example.Vault", "io.example.Vault is not supported"),
        ("config.providers.file.param.allowed.path=/a", "has only config.providers.file.param.allowed.paths"),
        ("config.providers.file.param.allowed.paths=a", "takes absolute paths"),
        ("config.providers.env.param.allowlist.pattern=a)|(b", "not a regular expression"),
    ] {
        let error = secrets.broker(line).expect_err(line);
        assert!(error.contains(expected) && !error.contains("s3cret"), "{line}: {error}");
    }
}

#[test]
fn a_tool_for_storage_needs_no_secrets() {
    let more = "listeners=PLAINTEXT://:1,SASL_PLAINTEXT://:2\ndelegation.token.secret.key=${env:UNSET}\nsasl.enabled.mechanisms=";
    let load = |mechanism: &str, excuse: fn(Properties) -> Properties| {
        let properties = Secrets::new().properties(&format!("{more}{mechanism}")).expect("resolved");
        BrokerConfig::from_properties(&excuse(properties)).err().map_or(0, |errors| errors.0.len())
    };
    assert_eq!(load("PLAIN", |properties| properties), 2);
    assert_eq!(load("PLAIN", Properties::without_need_of_secrets), 0);
    assert_eq!(load("GSSAPI", Properties::without_need_of_secrets), 0);
    assert_eq!(load("NTLM", Properties::without_need_of_secrets), 1);
}

#[test]
fn the_login_file_serves_listeners_without_a_line() {
    let mut secrets = Secrets::new();
    secrets.options = "-Xmx1g -Djava.security.auth.login.config=DIR/jaas.conf -Dpw=p".to_owned();
    secrets.broker("").expect("an open broker needs no login file");
    assert!(secrets.sasl_broker("").unwrap_err().contains("the JAAS file that KAFKA_OPTS names is unusable"));
    let write = |text: String| fs::write(secrets.text("DIR/jaas.conf"), text).expect("written");
    let general = format!(
        "KafkaServer {{\n com.sun.security.auth.module.Krb5LoginModule required;\n {PLAIN} user_a=\"${{pw}}\";\n}};\n\
         KafkaClient {{ {PLAIN} username=c password=d; }};\nClient {{ org.example.ZooModule required a=\"${{x}}\"; }};\n"
    );
    write(general.clone());
    assert_eq!(plain_users(&secrets.sasl_broker("").expect("valid")), ["a:p"]);
    write(format!("KafkaServer {{ {PLAIN} user_a=\"${{user.home}}${{/}}k\"; }};"));
    assert_eq!(plain_users(&secrets.sasl_broker("").expect("valid")), ["a:/home/a/k"]);
    write(format!("{general}sasl_plaintext.KafkaServer {{ {PLAIN} user_b=q; }};"));
    let config = secrets.sasl_broker("").expect("valid");
    assert_eq!(plain_users(&config.with_dynamic(&Overrides::new(), &Overrides::new()).0), ["b:q"]);
    assert_eq!(plain_users(&secrets.sasl_broker(&format!("{JAAS}={PLAIN} user_c=r;")).expect("valid")), ["c:r"]);
    let properties = secrets.properties("security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN").expect("valid");
    let (client, _) = crate::config::ClientConfig::from_properties(&properties).expect("valid");
    assert_eq!(client.security.sasl.as_ref().and_then(SaslLogin::user), Some("c"));
}

#[test]
fn dynamic_passwords_are_provided_and_stay_hidden() {
    let secrets = Secrets::new();
    let file = secrets.sasl_broker(&format!("{JAAS}={PLAIN} user_a=file;")).expect("valid");
    let own =
        |password: &str| Overrides::from([(JAAS.to_owned(), secrets.text(&format!("{PLAIN} user_b=\"{password}\";")))]);
    let provide = |config: &BrokerConfig, own: &Overrides| secrets.with_sources(|sources| config.provide(own, sources));
    let change = own("${dir:DIR/allowed:key}");
    let (provided, problems) = provide(&file, &change);
    let (config, ignored_configs) = provided.with_dynamic(&Overrides::new(), &change);
    assert_eq!(
        (plain_users(&config), ignored_configs, problems),
        (vec!["b:s3cret".to_owned()], Vec::new(), Vec::new())
    );
    assert!(!format!("{config:?}").contains("s3cret") && !config.effective[JAAS].contains("s3cret"));
    // The text outlives its file.
    fs::remove_file(secrets.text("DIR/allowed/key")).expect("removed");
    let (again, problems) = provide(&provided, &change);
    assert_eq!((again.with_dynamic(&Overrides::new(), &change).0, problems.len()), (config, 1));
    // A client cannot distinguish a missing file from a forbidden one or from a missing key.
    let refusals = ["${dir:DIR/allowed:none}", "${dir:DIR/other:key}", "${file:DIR/other/key:a}"].map(|placeholder| {
        let change = own(placeholder);
        provide(&file, &change)
            .0
            .check_change(&change, &DynamicConfigs::default(), false, &file)
            .expect_err(placeholder)
    });
    assert!(
        refusals.iter().all(|refusal| *refusal == refusals[0] && refusal.to_string().contains("log")),
        "{refusals:?}"
    );
}

#[test]
fn dynamic_configs_reach_no_file_and_no_privilege() {
    for (name, value, expected) in [
        ("config.providers", "file".to_owned(), "only the broker's file"),
        ("config.providers.dir.param.allowed.paths", "/".to_owned(), "only the broker's file"),
        ("super.users", "User:a".to_owned(), "Cannot update"),
        ("allow.everyone.if.no.acl.found", "true".to_owned(), "Cannot update"),
        ("odradek.metrics.ssl.client.auth", "none".to_owned(), "Cannot update"),
        ("listener.name.a.ssl.allow.dn.changes", "true".to_owned(), "Cannot update"),
        ("listener.name.a.oauthbearer.sasl.oauthbearer.token.endpoint.url", "file:/a".to_owned(), "Cannot update"),
        ("listener.name.a.ssl.keystore.location", "${env:KAFKA_A}".to_owned(), "only if it is a password"),
        ("log.retention.ms", "${env:KAFKA_A}".to_owned(), "only if it is a password"),
        (JAAS, format!("{PLAIN} username=\"${{env:KAFKA_A}}\";"), "for a whole password"),
        (JAAS, format!("{PLAIN} \"user_${{env:KAFKA_A}}\"=a;"), "for a whole password"),
        (JAAS, format!("{PLAIN} username=\"${{env:A}}\" password=\"\\${{env:A\\}}\";"), "for a whole password"),
        (JAAS, format!("{PLAIN} username=\"${{env:A}}\" password=\"$\\{{env:A}}\";"), "for a whole password"),
    ] {
        let problem = check_dynamic([(name, value.as_str())], false).expect_err(&value).to_string();
        assert!(problem.contains(expected), "{name}: {problem}");
    }
    assert_eq!(check_dynamic([(JAAS, "${env:A}"), ("listener.name.a.ssl.key.password", "${env:A}")], false), Ok(()));
    assert!(check_dynamic([(JAAS, "a")], true).unwrap_err().to_string().contains("broker id must be specified"));
}
