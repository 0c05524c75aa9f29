//! Every client library meets the deliberate differences from Kafka in quotas, schema validation, tiered storage and mirrors.
//!
//! Each producer in `interop/` takes `BOOTSTRAP TOPIC FILE`, sends the file's lines one at a time, and prints `ACKED` or `FAILED ERROR`
//! for each. It is idempotent if its library can continue after a rejected batch then.
//! The consumers are those of `rereading`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_tests::client::NewTopic;
use odradek_tests::process::Process;
use odradek_tests::scripts::{node, python};
use odradek_tests::{Cluster, Spec, ensure_eq, go, java, wait_for};

const LIMIT: Duration = Duration::from_secs(180);
const TOPIC: &str = "orders";
const CLIENTS: [&str; 9] =
    ["aiokafka", "kafka-python", "librdkafka", "kafkajs", "franz-go", "sarama", "kafka-go", "java-2.1", "java-4.4"];

/// The name of a program, and its class in Java.
type Program = (&'static str, &'static str);
const SEND: Program = ("send", "interop.Send");
const REREAD: Program = ("reread", "interop.Reread");

/// `None`, reported as skipped, on a machine that lacks the client's language.
fn command(client: &str, (name, class): Program) -> Option<Command> {
    let class_path = match client {
        "aiokafka" | "kafka-python" | "librdkafka" => return python(&format!("{name}.py"), &[client]),
        "kafkajs" => return node(&format!("{name}.js"), &[]),
        "java-2.1" => java::class_path("java-old/2.1")?,
        // The first jars in the class path are used.
        "java-4.4" => format!("{}:{}", java::class_path("java")?, java::class_path("java-old/3.9")?),
        _ => {
            let mut command = Command::new(go::program()?);
            command.args([client, name]);
            return Some(command);
        }
    };
    Some(java::java(&class_path, class, &[]))
}

/// Installs the programs first, because a cluster would wait for that.
fn run(spec: Spec, body: impl FnOnce(&Cluster) -> anyhow::Result<()>) {
    if CLIENTS.iter().all(|client| command(client, SEND).is_some()) {
        spec.run(body);
    }
}

fn one_broker() -> Spec {
    Spec::new(1, 1).small_internal_topics().set("group.initial.rebalance.delay.ms", 0)
}

/// Runs a program of one client, and returns the lines that begin with one of `words`.
fn lines_of(
    cluster: &Cluster,
    client: &str,
    program: Program,
    arguments: &[&str],
    words: &[&str],
) -> anyhow::Result<Vec<String>> {
    let mut command = command(client, program).context("it was there before")?;
    command.arg(cluster.bootstrap()).args(arguments);
    let log = tempfile::NamedTempFile::new()?;
    let status = Process::start(command, log.path())?.wait(LIMIT);
    let output = fs::read_to_string(log.path())?;
    ensure!(status.is_ok_and(|status| status.success()), "{client}:\n{output:.5000}");
    Ok(output.lines().filter(|line| words.iter().any(|word| line.starts_with(word))).map(str::to_owned).collect())
}

/// Checks that the client reports the expected outcome of each value, and that the topic gains exactly the accepted ones.
fn check_producer(cluster: &Cluster, client: &str, values: &[(&str, bool)]) -> anyhow::Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    fs::write(&file, Vec::from_iter(values.iter().map(|(value, _)| *value)).join("\n"))?;
    let start = cluster.client().end_offset(TOPIC, 0)?;
    let lines = lines_of(cluster, client, SEND, &[TOPIC, &file.path().to_string_lossy()], &["ACKED", "FAILED"])?;
    let outcomes = Vec::from_iter(lines.iter().map(|line| line == "ACKED"));
    ensure_eq!(outcomes, Vec::from_iter(values.iter().map(|(_, is_accepted)| *is_accepted)), "{client}: {lines:?}");

    let stored = Vec::from_iter(cluster.client().read_all(TOPIC, 0, start)?.into_iter().map(|record| record.value));
    let accepted = values.iter().filter(|(_, is_accepted)| *is_accepted).map(|(value, _)| value.as_bytes());
    ensure_eq!(stored, Vec::from_iter(accepted), "{client}");
    Ok(())
}

/// Checks that the client reads `values`, which end with `last`, before and after a seek.
fn check_consumer(cluster: &Cluster, client: &str, values: &[String]) -> anyhow::Result<()> {
    // The directory `.` exists, so the consumer seeks at once.
    let lines = lines_of(cluster, client, REREAD, &[TOPIC, client, "."], &["READ "])?;
    let expected = Vec::from_iter(values.iter().chain(values).map(|value| format!("READ {value}")));
    ensure_eq!(lines, expected, "{client}");
    Ok(())
}

/// Reports all the clients that fail.
fn for_each_client(check: impl Fn(&str) -> anyhow::Result<()>) -> anyhow::Result<()> {
    let errors = Vec::from_iter(CLIENTS.into_iter().filter_map(|client| check(client).err()));
    ensure!(errors.is_empty(), "{}", Vec::from_iter(errors.iter().map(|error| format!("{error:#}"))).join("\n"));
    Ok(())
}

fn write(cluster: &Cluster, values: &[String]) -> anyhow::Result<()> {
    values.iter().try_for_each(|value| cluster.client().produce(TOPIC, 0, &[value.clone().into_bytes()]).map(drop))
}

fn segment_objects(directory: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(segment_objects(&path)?);
        } else if path.extension().is_some_and(|extension| extension == "segment") {
            found.push(path);
        }
    }
    Ok(found)
}

/// Six values of 10 kB, and `last`.
fn large_values() -> Vec<String> {
    (0..6).map(|digit| digit.to_string().repeat(10_000)).chain(["last".to_owned()]).collect()
}

#[test]
#[ignore = "long: further clients and frameworks"]
fn throttled_clients_write_and_read_each_record_once() {
    run(one_broker().set("quota.window.num", 2), |cluster| {
        cluster.client().create_topic(&NewTopic::new(TOPIC, 1, 1))?;
        let values = large_values();
        write(cluster, &values)?;
        // The default also covers kafka-go, whose producer has an empty client ID.
        let set_quota = |quota: &str| cluster.cli().ok(&format!("quota set --default-client-id {quota}"));

        set_quota("consumer_byte_rate=20000")?;
        for_each_client(|client| check_consumer(cluster, client, &values))?;

        set_quota("consumer_byte_rate=1GiB/s producer_byte_rate=10000")?;
        let accepted = Vec::from_iter(values.iter().map(|value| (value.as_str(), true)));
        for_each_client(|client| {
            let began = std::time::Instant::now();
            check_producer(cluster, client, &accepted)?;
            ensure!(began.elapsed() > Duration::from_secs(3), "{client} was not throttled");
            Ok(())
        })
    });
}

#[test]
#[ignore = "long: further clients and frameworks"]
fn producers_report_a_record_without_a_schema_and_continue() {
    run(one_broker().with_registry(), |cluster| {
        ensure_eq!(cluster.registry(1).register("orders-value", r#""string""#)?, 1);
        cluster.client().create_topic(&NewTopic::new(TOPIC, 1, 1).config("confluent.value.schema.validation", true))?;
        let values = [("plain", false), ("\0\0\0\0\x01a", true), ("\0\0\0\0\x02b", false), ("\0\0\0\0\x01c", true)];
        for_each_client(|client| check_producer(cluster, client, &values))
    });
}

/// Downloads outlast a fetch, so clients get empty responses, or NOT_LEADER_OR_FOLLOWER up to Fetch version 10.
#[test]
#[ignore = "long: further clients and frameworks"]
fn consumers_skip_nothing_while_the_object_store_is_slow_or_lacks_an_object() {
    let store = tempfile::tempdir().expect("a directory");
    let spec = one_broker()
        .set("remote.log.storage.system.enable", true)
        .set("odradek.remote.url", format!("file://{}", store.path().display()))
        .set("remote.log.manager.task.interval.ms", 100)
        .set("log.retention.check.interval.ms", 100)
        .set("odradek.remote.max.loss.ms", -1)
        .set("remote.fetch.max.wait.ms", 1)
        .set("remote.log.manager.fetch.max.bytes.per.second", 20_000);
    run(spec, |cluster| {
        let topic = NewTopic::new(TOPIC, 1, 1).config("remote.storage.enable", true).config("segment.ms", 1);
        cluster.client().create_topic(&topic.config("local.retention.ms", 1))?;
        let values = large_values();
        write(cluster, &values)?;
        let first_segment = cluster.broker(1).partition_dir(&format!("{TOPIC}-0")).join(format!("{:020}.log", 0));
        wait_for("the first records are only remote", LIMIT, || Ok((!first_segment.exists()).then_some(())))?;
        let object = segment_objects(store.path())?.into_iter().min().context("an object")?;
        let hidden = cluster.scratch("hidden")?.join("object");
        fs::copy(&object, &hidden)?;
        let losses = || cluster.broker(1).log_text().matches("remote.object_lost").count();

        for_each_client(|client| {
            // This empties the cache.
            cluster.broker(1).stop()?;
            cluster.broker(1).start()?;
            cluster.wait_served()?;
            let before = losses();
            fs::remove_file(&object)?;
            let outcome = std::thread::scope(|scope| {
                let consumer = scope.spawn(|| check_consumer(cluster, client, &values));
                let noticed = wait_for("a read of the object", LIMIT, || Ok((losses() > before).then_some(())));
                fs::copy(&hidden, &object)?;
                noticed.and(consumer.join().expect("the check does not panic"))
            });
            // These two pass the error to the application, and the program ends at it.
            let is_reported = |error: &anyhow::Error| error.to_string().contains("trying to access log file");
            if ["sarama", "kafka-go"].contains(&client) && outcome.as_ref().is_err_and(is_reported) {
                return check_consumer(cluster, client, &values);
            }
            outcome
        })
    });
}

#[test]
#[ignore = "long: further clients and frameworks"]
fn clients_read_a_mirrored_topic_and_write_to_it_only_after_its_promotion() {
    run(one_broker(), |source| {
        source.client().create_topic(&NewTopic::new(TOPIC, 1, 1))?;
        let values = ["first", "last"].map(str::to_owned);
        write(source, &values)?;
        one_broker().run_beside(source, |copy| {
            copy.cli().ok(&format!("mirror create m --source {} --topics {TOPIC}", source.bootstrap()))?;
            wait_for("the copy", LIMIT, || Ok((copy.client().end_offset(TOPIC, 0)? == 2).then_some(())))?;
            for_each_client(|client| check_consumer(copy, client, &values))?;
            for_each_client(|client| check_producer(copy, client, &[("early", false)]))?;
            copy.cli().ok("mirror promote m --quiet-for 100ms --execute")?;
            for_each_client(|client| check_producer(copy, client, &[("promoted", true)]))
        })
    });
}
