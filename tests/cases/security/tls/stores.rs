//! The stores that keytool and openssl wrote, with the settings of each listener, and with Java and OpenSSL as clients.

use std::fs;
use std::io::{Read, Write};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use odradek_common::config::{STANDARD_AUTHORIZER, TlsSettings, TlsVersion};
use odradek_tests::cluster::{free_port, repository};
use odradek_tests::install::has;
use odradek_tests::kafka::KafkaTools;
use odradek_tests::wire::Writer;
use odradek_tests::{Cluster, Spec, wait_for};

use super::{LIMIT, client, outcome};

fn fixture(name: &str) -> PathBuf {
    repository().join("common/tls/fixtures").join(name)
}

/// The settings of each listener. `@` stands for the directory of the fixtures.
const LISTENERS: [(&str, &str); 4] = [
    (
        "jks",
        "ssl.keystore.location=@/classic.jks
         ssl.keystore.password=store-secret
         ssl.key.password=key-secret
         ssl.truststore.location=@/trust.jks
         ssl.client.auth=required",
    ),
    (
        // Declared as JKS by default.
        "pkcs12",
        "ssl.keystore.location=@/openssl-legacy.p12
         ssl.keystore.password=store-secret
         ssl.truststore.type=PKCS12
         ssl.truststore.location=@/trust.p12
         ssl.truststore.password=store-secret
         ssl.client.auth=requested
         ssl.principal.mapping.rules=RULE:^CN=(ed.*)$/$1/U",
    ),
    (
        "pem",
        "ssl.keystore.type=PEM
         ssl.keystore.location=@/bags.pem
         ssl.enabled.protocols=TLSv1.2
         ssl.cipher.suites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    ),
    ("inline", "ssl.keystore.type=PEM\nssl.key.password=key-secret\nssl.enabled.protocols=TLSv1.3"),
];

fn add_listeners(cluster: &Cluster, ports: [u16; 4]) -> anyhow::Result<()> {
    let broker = cluster.broker(1);
    let mut listeners = format!("PLAINTEXT://{}", broker.address);
    let mut protocols = String::new();
    let mut lines = fs::read_to_string(broker.config())?;
    for ((name, settings), port) in LISTENERS.into_iter().zip(ports) {
        listeners += &format!(",{}://127.0.0.1:{port}", name.to_uppercase());
        protocols += &format!(",{}:SSL", name.to_uppercase());
        let settings = settings.replace("@/", &fixture("").to_string_lossy());
        lines.extend(settings.lines().map(|line| format!("listener.name.{name}.{}\n", line.trim())));
    }
    for (name, file) in [("key", "pkcs8-3des.key"), ("certificate.chain", "ec-chain.pem")] {
        let continued = fs::read_to_string(fixture(file))?.trim().replace('\n', " \\\n  ");
        lines += &format!("listener.name.inline.ssl.keystore.{name}={continued}\n");
    }
    let advertised = listeners.replace("JKS://127.0.0.1", "JKS://localhost");
    lines += &format!("listeners={listeners}\nadvertised.listeners={advertised}\n");
    lines += &format!("listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT{protocols}\n");
    fs::write(broker.config(), lines)?;
    cluster.format()
}

fn with_super_users() -> Spec {
    let super_users = r"User:ANONYMOUS;User:ED25519;User:CN=localhost,OU=Platform,O=Example\\, Inc.,C=US";
    Spec::new(1, 1).set("authorizer.class.name", STANDARD_AUTHORIZER).set("super.users", super_users)
}

#[test]
fn each_listener_has_its_own_stores_rules_versions_and_suites() {
    let ports = [(); 4].map(|()| free_port());
    let [jks, pkcs12, pem, inline] = ports.map(|port| format!("localhost:{port}"));
    let with = |key_store: &str| client(&fixture("ca.pem"), Some(fixture(key_store)));
    let without = client(&fixture("ca.pem"), None);
    let only = |version| TlsSettings { versions: vec![version], ..without.clone() };
    let other_suite = vec!["TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384".to_owned()];
    with_super_users().run_prepared(
        |cluster| add_listeners(cluster, ports),
        |cluster| {
            // The certificate is only requested by `pkcs12`, and not even that by `pem`.
            for (address, settings, expected) in [
                (&jks, with("ed25519.pem"), "user"),
                (&jks, with("v1.pem"), "user"),
                (&pkcs12, with("ed25519.pem"), "super user"),
                (&pkcs12, without.clone(), "super user"),
                (&pem, with("v1.pem"), "super user"),
                (&inline, without.clone(), "super user"),
            ] {
                let found = outcome(address, &settings);
                ensure!(found == expected, "{address} {settings:?}: {found}");
            }
            for (address, settings, expected) in [
                (&jks, without.clone(), "requires a client certificate"),
                (&pkcs12, with("self-signed.pem"), "refuses this side's certificate"),
                (&pem, only(TlsVersion::Tls13), "TLS versions"),
                (&pem, TlsSettings { cipher_suites: other_suite, ..without.clone() }, "cipher suites"),
                (&inline, only(TlsVersion::Tls12), "TLS versions"),
            ] {
                let found = outcome(address, &settings);
                ensure!(found.contains(expected), "{address} {settings:?}: {found}");
            }
            ensure!(!outcome(&pkcs12, &with("v1.pem")).ends_with("user"), "a subject without a rule is refused");
            super::wait_logged(cluster.broker(1), &[" tls.handshake_failed: ", "PKCS12", "CN=localhost"])?;
            ensure!(!cluster.broker(1).log_text().contains("-secret"), "a password is in the log");
            Ok(())
        },
    );
}

#[test]
fn openssl_and_java_use_the_listeners() {
    let Some(tools) = KafkaTools::new().filter(|_| has("openssl")) else { return };
    let ports = [(); 4].map(|()| free_port());
    let [jks, _, _, inline] = ports.map(|port| format!("localhost:{port}"));
    with_super_users().run_prepared(
        |cluster| add_listeners(cluster, ports),
        |cluster| {
            openssl_updates_its_keys(cluster, &inline)?;
            java_uses_the_classic_stores(&tools, cluster, &jks)?;
            ensure!(!cluster.broker(1).log_text().contains("-secret"), "a password is in the log");
            Ok(())
        },
    );
}

/// `s_client` requests a key update for the line `K`, and sends all other input.
fn openssl_updates_its_keys(cluster: &Cluster, address: &str) -> anyhow::Result<()> {
    let output = cluster.scratch("openssl")?.join("output");
    let file = fs::File::create(&output)?;
    let mut command = Command::new("openssl");
    command.args(["s_client", "-brief", "-connect", address, "-CAfile"]).arg(fixture("ca.pem"));
    let mut child = command.stdin(Stdio::piped()).stdout(file.try_clone()?).stderr(file).spawn()?;
    let mut input = child.stdin.take().context("a pipe")?;
    let mut send_until = |sent: &[u8], expected: &str| {
        input.write_all(sent)?;
        wait_for(expected, LIMIT, || {
            let mut bytes = Vec::new();
            fs::File::open(&output)?.read_to_end(&mut bytes)?;
            ensure!(String::from_utf8_lossy(&bytes).contains(expected), "{}", String::from_utf8_lossy(&bytes));
            Ok(Some(()))
        })
    };
    // The response begins with its correlation id.
    let request = |id: &[u8; 4]| Writer::request(18, 0, i32::from_be_bytes(*id)).frame();
    let result = send_until(&request(b"#one"), "#one")
        .and_then(|()| send_until(b"K\n", "KEYUPDATE"))
        .and_then(|()| send_until(&request(b"#two"), "#two"));
    child.kill()?;
    child.wait()?;
    result
}

/// Only a super user may describe the quorum, so the tool succeeds only if the broker prints the subject as Java does.
fn java_uses_the_classic_stores(tools: &KafkaTools, cluster: &Cluster, address: &str) -> anyhow::Result<()> {
    let file = cluster.scratch("java")?.join("client.properties");
    let stores = LISTENERS[0].1.replace("@/", &fixture("").to_string_lossy());
    fs::write(&file, format!("security.protocol=SSL\n{stores}\n"))?;
    let arguments =
        ["--bootstrap-server", address, "--command-config", &file.to_string_lossy(), "describe", "--status"];
    let status = tools.ok("org.apache.kafka.tools.MetadataQuorumCommand", &arguments)?;
    ensure!(status.contains("LeaderId"), "{status}");
    Ok(())
}
