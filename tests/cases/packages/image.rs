//! The container image, and its entry point with the variables of Kafka's image.
//!
//! Packing takes most of the time, so each case packs once and runs several stories.

mod engine;
mod podman;
mod tool_comparison;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use odradek_tests::cluster::{Permit, program};
use odradek_tests::install::tool;
use odradek_tests::process::run_ok;
use odradek_tests::{skip, wait_for};
use serde_json::Value;

use self::engine::{Container, ContainerSpec, Engine, EngineTools, LIMIT};
use super::archives::{package, portable_package};
use crate::administration::guide::GuidePage;

const IMAGE_BYTES_MAX: u64 = 50 << 20;
const PASSWORD: &str = "never-in-a-log";

#[test]
fn the_image_runs_one_node_and_the_guides_cluster() -> anyhow::Result<()> {
    let Some(tools) = EngineTools::find().filter(|_| has_base()) else { return Ok(()) };
    let _permit = Permit::take();
    let out = tempfile::tempdir()?;
    let engine = Engine::load(tools, &package("image", out.path()))?;
    one_node(&engine)?;
    data_beside_the_volume(&engine)?;
    guides_cluster(&engine)
}

#[test]
#[ignore = "long: builds packages"]
fn the_portable_image_is_small_reproducible_and_secure() -> anyhow::Result<()> {
    if !has_base() {
        return Ok(());
    }
    let out = tempfile::tempdir()?;
    let archive = portable_package("image", &out.path().join("first"));
    let bytes = fs::metadata(&archive)?.len();
    ensure!(bytes <= IMAGE_BYTES_MAX, "the image has {bytes} bytes");
    let again = portable_package("image", &out.path().join("second"));
    ensure!(fs::read(&archive)? == fs::read(again)?, "two builds differ");
    all_stories(&archive)
}

#[test]
#[ignore = "long: builds packages"]
fn the_image_is_valid_and_runs_secured_nodes() -> anyhow::Result<()> {
    if !has_base() {
        return Ok(());
    }
    let out = tempfile::tempdir()?;
    let archive = package("image", out.path());
    skopeo_reads_both_formats(&archive)?;
    let (Some(tools), _permit) = (EngineTools::find(), Permit::take()) else { return Ok(()) };
    let engine = Engine::load(tools, &archive)?;
    secured_roles(&engine)?;
    other_commands(&engine)
}

fn all_stories(archive: &Path) -> anyhow::Result<()> {
    skopeo_reads_both_formats(archive)?;
    let (Some(tools), _permit) = (EngineTools::find(), Permit::take()) else { return Ok(()) };
    let engine = Engine::load(tools, archive)?;
    [one_node, guides_cluster, secured_roles, other_commands].iter().try_for_each(|story| story(&engine))
}

fn has_base() -> bool {
    let has_base = Path::new("/usr/bin/apt-get").exists() || std::env::var_os("ODRADEK_IMAGE_DEBS").is_some();
    if !has_base {
        skip("the image needs apt-get or ODRADEK_IMAGE_DEBS");
    }
    has_base
}

fn skopeo_reads_both_formats(archive: &Path) -> anyhow::Result<()> {
    let Some(skopeo) = tool("skopeo") else { return Ok(()) };
    for transport in ["oci-archive", "docker-archive"] {
        let copy = tempfile::tempdir()?;
        let mut command = Command::new(&skopeo);
        command.args(["--insecure-policy", "copy", &format!("{transport}:{}", archive.display())]);
        command.arg(format!("dir:{}", copy.path().display()));
        run_ok(command, LIMIT)?;
        let manifest: Value = serde_json::from_slice(&fs::read(copy.path().join("manifest.json"))?)?;
        ensure!(manifest["layers"].as_array().map(Vec::len) == Some(2), "{manifest}");
    }
    Ok(())
}

fn ensure_has(text: &str, parts: &[&str]) -> anyhow::Result<()> {
    parts
        .iter()
        .try_for_each(|part| text.contains(part).then_some(()).with_context(|| format!("no {part:?} in:\n{text}")))
}

fn one_node(engine: &Engine) -> anyhow::Result<()> {
    let spec = engine.spec("single")?;
    let mut node = engine.start(&spec)?;
    node.wait_healthy()?;
    ensure_has(&node.process_file("status")?, &["Uid:\t1000\t", "CapEff:\t0000000000000000", "\t1\nNSpgid"])?;
    node.exec("odradek topic create orders -b localhost:9092")?;
    node.exec_with_input("odradek produce orders -b localhost:9092", "book\nlamp\n")?;
    ensure_has(&node.stop()?, &["container.formatted", "received SIGTERM", "broker.stopped"])?;

    let ignored = [("KAFKA_PORT", "tcp://kafka:9092"), ("KAFKA_SERVICE_HOST", "kafka"), ("KAFKA_NUM_PARTITONS", "3")];
    let mut node = engine.start(&spec.clone().with(&ignored))?;
    node.wait_healthy()?;
    let records = node.exec("odradek consume orders --exit-at-end -b localhost:9092")?;
    ensure!(records == "book\nlamp\n", "{records}");
    let log = node.stop()?;
    ensure_has(&log, &["did you mean KAFKA_NUM_PARTITIONS?"])?;
    ensure!(log.matches("container.variable_ignored").count() == 3 && !log.contains("container.formatted"), "{log}");

    let (code, log) = engine.run(&spec.with(&[("CLUSTER_ID", "another")]))?;
    ensure!(code == Some(1), "{log}");
    ensure_has(&log, &["belongs to cluster 5L6g3nShT-eMCtK--X86sw, not to another"])
}

/// The variables of each service in the guide's compose file. Those before the first service are common to all.
fn compose_services() -> anyhow::Result<Vec<(String, BTreeMap<String, String>)>> {
    let file = GuidePage::read("containers.md")?.blocks_of("yaml").into_iter().next().context("a compose file")?;
    let mut common = BTreeMap::new();
    let mut services = Vec::<(String, BTreeMap<String, String>)>::new();
    for (name, value) in file.lines().filter_map(|line| line.trim().split_once(": ")) {
        if name == "hostname" {
            services.push((value.to_owned(), common.clone()));
        } else if name.starts_with(char::is_uppercase) {
            let variables = services.last_mut().map_or(&mut common, |(_, own)| own);
            variables.insert(name.to_owned(), value.to_owned());
        }
    }
    Ok(services)
}

/// The variables of the guide's node that joins a running quorum.
fn joining_variables() -> anyhow::Result<BTreeMap<String, String>> {
    let block = GuidePage::read("containers.md")?.blocks_of("yaml").into_iter().nth(1).context("a further node")?;
    let lines = block.lines().filter_map(|line| line.trim().split_once(": "));
    Ok(lines.map(|(name, value)| (name.to_owned(), value.trim_matches('"').to_owned())).collect())
}

/// Three combined nodes under another user id, and a fourth that joins them. They find each other by DNS, and themselves in
/// /etc/hosts.
fn guides_cluster(engine: &Engine) -> anyhow::Result<()> {
    let mut nodes = Vec::new();
    for (hostname, variables) in compose_services()? {
        let mut spec = ContainerSpec { user: "54321:54321".to_owned(), ..engine.spec(&hostname)? };
        spec.variables.extend(variables);
        nodes.push(engine.start(&spec)?);
    }
    ensure!(nodes.len() == 3);
    nodes.iter_mut().try_for_each(Container::wait_healthy)?;
    let first = nodes.remove(0);
    let second = &nodes[0];
    wait_for("three brokers", LIMIT, || {
        first.exec("odradek topic create orders --partitions 3 --replication-factor 3 -b kafka-2:19092").map(Some)
    })?;
    let produce = |node: &Container<'_>, partition: u32| {
        node.exec_with_input(&format!("odradek produce orders --partition {partition} -b kafka-2:19092"), "pen\n")
    };
    (0..3).try_for_each(|partition| produce(&first, partition).map(drop))?;

    let mut spec = engine.spec("kafka-4")?;
    spec.variables.extend(joining_variables()?);
    let mut fourth = engine.start(&spec)?;
    fourth.wait_healthy()?;
    wait_for("the vote of the fourth node", LIMIT, || {
        let rows = fourth.exec("odradek quorum status --output tsv --admin kafka-4:9093")?;
        Ok(rows.lines().any(|row| row.starts_with("4\tfollower\tkafka-4:9093")).then_some(()))
    })?;

    let log = first.stop()?;
    ensure_has(&log, &["broker.stopping", "broker.stopped"])?;
    ensure!(!log.contains("broker.stop_timed_out") && !log.contains("container.variable_ignored"), "{log}");
    (0..3).try_for_each(|partition| produce(second, partition).map(drop))?;
    let records = second.exec("odradek consume orders --exit-at-end -b kafka-3:19092")?;
    ensure!(records == "pen\n".repeat(6), "{records}");
    Ok(())
}

/// Writes a key store with its password file, a JAAS file, and the settings of a client.
fn write_secrets(dir: &Path) -> anyhow::Result<()> {
    let in_dir = |mut command: Command, arguments: &str| {
        command.args(arguments.split(' ')).current_dir(dir);
        run_ok(command, LIMIT)
    };
    in_dir(program("odradek"), "cert init --dir .")?;
    in_dir(program("odradek"), "cert issue broker:2 --host kafka-2 --dir .")?;
    in_dir(
        Command::new("openssl"),
        &format!("pkcs12 -export -in broker-2.pem -out node.p12 -passout pass:{PASSWORD}"),
    )?;
    let login = format!(
        "org.apache.kafka.common.security.plain.PlainLoginModule required username=\"admin\" password=\"{PASSWORD}\""
    );
    fs::write(dir.join("store password"), format!("{PASSWORD}\r\n"))?;
    fs::write(dir.join("jaas.conf"), format!("KafkaServer {{ {login} user_admin=\"{PASSWORD}\"; }};"))?;
    let trust = "ssl.truststore.type=PEM\nssl.truststore.location=/etc/kafka/secrets/ca.pem";
    let client = format!("security.protocol=SASL_SSL\nsasl.mechanism=PLAIN\nsasl.jaas.config={login};\n{trust}\n");
    fs::write(dir.join("client.properties"), client)?;
    for file in fs::read_dir(dir)? {
        fs::set_permissions(file?.path(), fs::Permissions::from_mode(0o644))?;
    }
    Ok(fs::set_permissions(dir, fs::Permissions::from_mode(0o755))?)
}

/// A controller from a mounted file, and a broker with TLS and a login.
fn secured_roles(engine: &Engine) -> anyhow::Result<()> {
    let secrets = engine.new_dir()?;
    let config = engine.new_dir()?;
    write_secrets(&secrets)?;
    fs::write(
        config.join("server.properties"),
        "process.roles=controller\r\nnode.id=7\r\nlisteners=CONTROLLER://:9093\r\n",
    )?;
    let voters = ("KAFKA_CONTROLLER_QUORUM_VOTERS", "1@kafka-1:9093");
    let open = ("ODRADEK_CONTROLLER_PLAINTEXT_ENABLE", "true");
    let mut controller =
        engine.spec("kafka-1")?.with(&[voters, open, ("KAFKA_NODE_ID", "1"), ("ODRADEK_METRICS_LISTENER", "")]);
    controller.mounts.push((config, "/mnt/shared/config".to_owned(), false));
    let mut broker = engine.spec("kafka-2")?.with(&[
        voters,
        open,
        ("KAFKA_NODE_ID", "2"),
        ("KAFKA_PROCESS_ROLES", "broker"),
        ("KAFKA_ADVERTISED_LISTENERS", "SASL_SSL://kafka-2:9092"),
        ("KAFKA_INTER_BROKER_LISTENER_NAME", "SASL_SSL"),
        ("KAFKA_SASL_ENABLED_MECHANISMS", "PLAIN"),
        ("KAFKA_SASL_MECHANISM_INTER_BROKER_PROTOCOL", "PLAIN"),
        ("KAFKA_OPTS", "-Djava.security.auth.login.config=/etc/kafka/secrets/jaas.conf"),
        ("KAFKA_SSL_KEYSTORE_FILENAME", "node.p12"),
        ("KAFKA_SSL_KEYSTORE_CREDENTIALS", "store password"),
        ("KAFKA_SSL_KEY_CREDENTIALS", "store password"),
        ("KAFKA_SSL_TRUSTSTORE_FILENAME", "ca.pem"),
        ("KAFKA_LOG4J_LOGGERS", "kafka.server=DEBUG"),
        ("ODRADEK_METRICS_PASSWORD", PASSWORD),
        ("ODRADEK_LOGGING_FORMAT", "json"),
    ]);
    broker.mounts.push((secrets, "/etc/kafka/secrets".to_owned(), false));

    let mut broker = engine.start(&broker)?;
    wait_for("a live broker", LIMIT, || broker.exec("odradek container health --live").map(Some))?;
    let unready = broker.try_exec("odradek container health")?;
    ensure!(unready.status.code() == Some(1) && unready.output.starts_with("not ready"), "{unready:?}");
    let mut controller = engine.start(&controller)?;
    controller.wait_healthy()?;
    broker.wait_healthy()?;

    let client = "-b kafka-2:9092 --command-config /etc/kafka/secrets/client.properties";
    broker.exec(&format!("odradek topic create orders {client}"))?;
    broker.exec_with_input(&format!("odradek produce orders {client}"), "book\n")?;
    ensure!(broker.exec(&format!("odradek consume orders --exit-at-end {client}"))? == "book\n");
    let shown = broker.exec("odradek container config")?;
    ensure_has(&shown, &["listeners=SASL_SSL://:9092", "ssl.keystore.password=[hidden]"])?;
    let process = broker.process_file("cmdline")? + &broker.process_file("environ")?;
    ensure_has(&process, &["/usr/bin/odradek container node --broker", "RUST_LOG=odradek_broker=debug"])?;
    let log = broker.stop()?;
    ensure!(log.lines().all(|line| serde_json::from_str::<Value>(line).is_ok()), "{log}");
    for text in [shown, process, log, controller.stop()?] {
        ensure!(!text.contains(PASSWORD), "{text}");
    }
    Ok(())
}

fn data_beside_the_volume(engine: &Engine) -> anyhow::Result<()> {
    let beside = engine.spec("single")?.with(&[("KAFKA_LOG_DIRS", "/tmp/kraft-combined-logs")]);
    let (code, output) = engine.run(&beside)?;
    ensure!(code == Some(1) && output.contains("is not on the volume at /var/lib/kafka/data"), "{code:?}\n{output}");
    Ok(())
}

fn other_commands(engine: &Engine) -> anyhow::Result<()> {
    let without_volume = ContainerSpec { mounts: Vec::new(), ..engine.spec("client")? };
    let run = |command: &str| {
        let command = command.split(' ').map(str::to_owned).collect();
        engine.run(&ContainerSpec { command, ..without_volume.clone() })
    };
    for (command, expected_code, expected) in [
        ("odradek dev -- odradek topic create orders", 0, "topic orders is created"),
        ("odradek console --version", 0, "odradek-console"),
        ("odradek container health", 1, "not ready"),
        ("odradek container", 1, "mount a volume that user 1000 can write"),
    ] {
        let (code, output) = run(command)?;
        ensure!(code == Some(expected_code) && output.contains(expected), "{command}: {code:?}\n{output}");
    }
    for (path, part) in [
        ("etc/ssl/certs/ca-certificates.crt", "BEGIN CERTIFICATE"),
        ("etc/os-release", "ID="),
        ("usr/share/zoneinfo/Europe/Berlin", "TZif"),
        ("usr/lib/x86_64-linux-gnu/libgssapi_krb5.so.2", "gss_acquire_cred_from"),
        ("usr/share/doc/libgcc-s1/copyright", "GCC"),
        ("var/lib/dpkg/status.d/libc6", "Version: "),
    ] {
        ensure_has(&String::from_utf8_lossy(&fs::read(engine.root.join(path)).context(path)?), &[part])?;
    }
    Ok(())
}
