//! Runs the producer and the consumer of each client library, and checks what they report.
//!
//! Each producer in `interop/` takes `BOOTSTRAP TOPIC FILE`. It sends the words of a line without waiting, and prints `ACKED` or
//! `FAILED ERROR` for each before it begins the next line. It is idempotent if its library can continue after a rejected batch then.
//! The consumers are those of `rereading`.

use std::process::Command;
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context, ensure};
use odradek_tests::process::Process;
use odradek_tests::scripts::{node, python};
use odradek_tests::{Cluster, Spec, ensure_eq, go, java, wait_for};

pub const LIMIT: Duration = Duration::from_secs(180);
pub const TOPIC: &str = "orders";
pub const CLIENTS: [&str; 9] =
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
pub fn run(spec: Spec, body: impl FnOnce(&Cluster) -> anyhow::Result<()>) {
    if CLIENTS.iter().all(|client| command(client, SEND).is_some()) {
        spec.run(body);
    }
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
    let excerpt = String::from_iter(output.lines().take(60).map(|line| format!("\n{line:.300}")));
    ensure!(status.as_ref().is_ok_and(|status| status.success()), "{} has ended with {status:?}:{excerpt}", program.0);
    Ok(output.lines().filter(|line| words.iter().any(|word| line.starts_with(word))).map(str::to_owned).collect())
}

/// Checks that the client reports the expected outcome for the words of each line, and that the topic gains exactly the accepted ones.
pub fn check_producer(cluster: &Cluster, client: &str, topic: &str, lines: &[(&str, bool)]) -> anyhow::Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    fs::write(&file, Vec::from_iter(lines.iter().map(|(line, _)| *line)).join("\n"))?;
    let values = lines.iter().flat_map(|(line, is_accepted)| line.split(' ').map(|value| (value, *is_accepted)));
    let values = Vec::from_iter(values);
    let start = cluster.client().end_offset(topic, 0)?;
    let reports = lines_of(cluster, client, SEND, &[topic, &file.path().to_string_lossy()], &["ACKED", "FAILED"])?;
    let outcomes = Vec::from_iter(reports.iter().map(|report| report == "ACKED"));
    ensure_eq!(outcomes, Vec::from_iter(values.iter().map(|(_, is_accepted)| *is_accepted)), "{reports:?}");

    let accepted =
        Vec::from_iter(values.iter().filter(|(_, is_accepted)| *is_accepted).map(|(value, _)| value.as_bytes()));
    // With `acks=1`, records become visible only after their acknowledgement.
    wait_for("the acknowledged records", Duration::from_secs(20), || {
        Ok((cluster.client().end_offset(topic, 0)? - start >= accepted.len() as i64).then_some(()))
    })?;
    let stored = Vec::from_iter(cluster.client().read_all(topic, 0, start)?.into_iter().map(|record| record.value));
    let beginnings = Vec::from_iter(stored.iter().map(|value| format!("{:.8}", String::from_utf8_lossy(value))));
    ensure!(stored == accepted, "the stored values begin with {beginnings:?}");
    Ok(())
}

/// Checks that the client reads `values`, which end with `last`, from [`TOPIC`] before and after a seek.
pub fn check_consumer(cluster: &Cluster, client: &str, values: &[String]) -> anyhow::Result<()> {
    // The directory `.` exists, so the consumer seeks at once.
    let lines = lines_of(cluster, client, REREAD, &[TOPIC, client, "."], &["READ "])?;
    let expected = Vec::from_iter(values.iter().chain(values).map(|value| format!("READ {value}")));
    let beginnings = Vec::from_iter(lines.iter().map(|line| format!("{line:.13}")));
    ensure!(lines == expected, "its lines begin with {beginnings:?}");
    Ok(())
}

/// Runs the `check` of a client, which must bring about `event`. `step` runs beside it once that has happened, or it has ended.
pub fn check_with_step(
    check: impl FnOnce() -> anyhow::Result<()> + Send,
    event: &str,
    has_happened: impl Fn() -> anyhow::Result<bool>,
    step: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    thread::scope(|scope| {
        let checking = scope.spawn(check);
        let waited = wait_for(event, LIMIT, || Ok((checking.is_finished() || has_happened()?).then_some(())));
        let stepped = step();
        checking.join().expect("the check does not panic").and(waited).and(stepped)
    })?;
    ensure!(has_happened()?, "it has succeeded without {event}");
    Ok(())
}

/// Checks one client after the other, and reports all that fail.
pub fn for_each_client(check: impl Fn(&str) -> anyhow::Result<()>) -> anyhow::Result<()> {
    report(CLIENTS.map(check))
}

/// Like [`for_each_client`], for checks that mostly wait and do not disturb each other.
pub fn for_all_clients_at_once(check: impl Fn(&str) -> anyhow::Result<()> + Sync) -> anyhow::Result<()> {
    let check = &check;
    report(thread::scope(|scope| {
        let threads = CLIENTS.map(|client| scope.spawn(move || check(client)));
        threads.map(|checking| checking.join().expect("the check does not panic"))
    }))
}

fn report(outcomes: [anyhow::Result<()>; CLIENTS.len()]) -> anyhow::Result<()> {
    let errors =
        CLIENTS.iter().zip(outcomes).filter_map(|(client, outcome)| Some(format!("{client}: {:#}", outcome.err()?)));
    let errors = Vec::from_iter(errors);
    ensure!(errors.is_empty(), "{}", errors.join("\n"));
    Ok(())
}
