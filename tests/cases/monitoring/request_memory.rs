//! The memory that large requests take on a controller and in the console.

use anyhow::{Context, ensure};
use odradek_common::ErrorCode;
use odradek_tests::client::{Connection, NewTopic};
use odradek_tests::console::{Console, url};
use odradek_tests::{Cluster, Spec, ensure_eq};

const RECORD_BYTES: usize = 3 << 20;
const PREVIEWS: usize = 60;
/// The resource type of a topic in IncrementalAlterConfigs.
const TOPIC: i8 = 2;

/// Returns the highest resident memory that a process has had, in MiB.
fn peak_mib(pid: Option<u32>) -> anyhow::Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", pid.context("a running process")?))?;
    let kibibytes = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next());
    Ok(kibibytes.context("VmHWM")?.parse::<u64>()? >> 10)
}

#[test]
fn large_requests_are_refused_or_take_turns() {
    Spec::new(1, 1).run(|cluster| {
        a_request_that_is_too_large_to_forward_is_refused(cluster)?;
        previews_of_large_records_take_turns(cluster)
    });
}

fn a_request_that_is_too_large_to_forward_is_refused(cluster: &Cluster) -> anyhow::Result<()> {
    let value = "v".repeat(30_000);
    let topic = (0..600).fold(NewTopic::new("huge", 1, 1), |topic, number| topic.config(&format!("c{number}"), &value));
    let mut connection = Connection::open(&cluster.broker(1).address)?;
    let (code, message) = connection.create_topic(&topic)?;
    ensure!(code == ErrorCode::PolicyViolation.code() && message.contains("split it"), "{code}: {message}");
    ensure_eq!(connection.create_topic(&NewTopic::new("small", 1, 1))?.0, 0);
    Ok(())
}

fn previews_of_large_records_take_turns(cluster: &Cluster) -> anyhow::Result<()> {
    let mut client = cluster.client();
    client.create_topic(&NewTopic::new("large", 1, 1).config("max.message.bytes", 2 * RECORD_BYTES))?;
    let value = "v".repeat(RECORD_BYTES);
    client.produce("large", 0, &[value.clone().into_bytes()])?;

    let again = url("/messages/again", &[("topic", "large"), ("partition", "0"), ("offset", "0")]);
    let produce = url("/messages/produce", &[("topic", "large")]);
    for (path, field) in [(again, ("to", "large")), (produce, ("value", value.as_str()))] {
        let console = Console::start(cluster, &[])?;
        let form = console.wait_for(&path, "Preview")?;
        let before = peak_mib(console.pid())?;
        let shown = std::thread::scope(|scope| -> anyhow::Result<usize> {
            let previews = [(); PREVIEWS].map(|()| scope.spawn(|| console.submit(&form, "Preview", &[field])));
            let mut shown = 0;
            for preview in previews {
                let page = preview.join().expect("a request does not panic")?;
                // On a slow machine, the turn of some requests comes too late.
                ensure!(page.status == 200 || page.status == 503, "{page}");
                shown += usize::from(page.expect("Nothing has changed yet").is_ok());
            }
            Ok(shown)
        })?;
        let growth = peak_mib(console.pid())? - before;
        ensure!(shown > 0 && growth < 256, "{shown} previews of {path} took {growth} MiB");
    }
    Ok(())
}

#[test]
#[ignore = "long: writes the 20,000 entries after which a controller purges its log"]
fn a_purge_of_the_raft_log_takes_little_memory() {
    Spec::new(1, 1).set("odradek.quorum.log.store", "sled").run(|cluster| {
        cluster.client().create_topic(&NewTopic::new("orders", 1, 1))?;
        let controller = cluster.controllers().next().context("a controller")?;
        let mut connection = Connection::open(&cluster.broker(1).address)?;
        let mut peak_after = |changes: std::ops::Range<u64>| {
            for change in changes {
                let value = (1_000_000_000 + change).to_string();
                ensure_eq!(connection.alter_config((TOPIC, "orders"), ("retention.ms", &value), false)?.0, 0);
            }
            peak_mib(controller.pid())
        };
        let before = peak_after(0..19_000)?;
        let after = peak_after(19_000..22_000)?;
        ensure!(after < before + 25, "the purge took the controller from {before} to {after} MiB");
        Ok(())
    });
}
