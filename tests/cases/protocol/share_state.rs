//! The stored state of share groups through the life of their topic, and the lag that metrics derive from it.

use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_common::config::DELIVER_AFTER_HEADER;
use odradek_common::time::Timestamp;
use odradek_records::RecordBatchBuilder;
use odradek_tests::client::NewTopic;
use odradek_tests::share::{ACCEPT, ShareMember, configure_group};
use odradek_tests::wire::now_ms;
use odradek_tests::{Spec, ensure_eq, wait_for};

use crate::monitoring::metrics::{scraped, wait_value};

const LIMIT: Duration = Duration::from_secs(30);
const HOUR_MS: i64 = 3_600_000;

#[test]
fn share_state_has_lag_metrics_survives_an_undelete_and_ends_with_a_purge() {
    let spec = Spec::new(1, 2).set("odradek.metrics.listener", "127.0.0.1:0").set("odradek.group.lag.interval.ms", 100);
    spec.run(|cluster| {
        let bootstrap = cluster.bootstrap();
        let mut client = cluster.client();
        // Every call to the share coordinator crosses the network.
        for (topic, broker) in [("jobs", 1), ("__consumer_offsets", 1), ("__share_group_state", 2)] {
            client.create_topic(&NewTopic::assigned(topic, &[&[broker]]))?;
        }
        let groups = cluster.broker(1);
        let states = cluster.broker(2);
        // Three hours old. The first record is due in an hour, and the others have been due for one.
        let mut batch = RecordBatchBuilder::new();
        for hours in [4, 2, 2, 2, 2] {
            let delay = (hours * HOUR_MS).to_string();
            let header = (DELIVER_AFTER_HEADER.as_bytes(), Some(delay.as_bytes()));
            batch.append_with_headers(Timestamp(now_ms() - 3 * HOUR_MS), None, Some(b"job"), &[header]);
        }
        client.produce_batch("jobs", 0, &batch.build()?)?;
        for (group, has_delays, due, hours) in [("plain", "false", 5, 3), ("delayed", "true", 4, 1)] {
            configure_group(
                bootstrap,
                group,
                &[("share.auto.offset.reset", "earliest"), ("odradek.share.delay.enable", has_delays)],
            )?;
            let mut member = ShareMember::join(bootstrap, group, "first", "jobs")?;
            member.take(due)?;
            member.acknowledge(2, 3, ACCEPT)?;
            wait_value(groups, &format!("odradek_group_lag_records{{group={group}}}"), 3.0)?;
            wait_for("the lag in seconds", LIMIT, || {
                let text = scraped(groups)?;
                let series = format!("odradek_group_lag_max_seconds{{group=\"{group}\"}} ");
                let seconds: f64 = text.lines().find_map(|line| line.strip_prefix(&series)).context(series)?.parse()?;
                ensure_eq!(seconds as i64 / 3_600, hours, "{group}");
                Ok(Some(()))
            })?;
            member.leave()?;
        }

        states.kill()?;
        wait_value(groups, "odradek_group_lag_unknown_partitions", 2.0)?;
        ensure!(!scraped(groups)?.contains("odradek_group_lag_records{"), "an unknown lag has no series");
        states.start()?;
        cluster.wait_served()?;
        cluster.cli().ok("topic delete jobs")?;
        cluster.cli().ok("topic undelete jobs")?;
        let taken = ShareMember::join(bootstrap, "plain", "second", "jobs")?.take(3)?;
        ensure_eq!(Vec::from_iter(taken.iter().map(|one| one.offset)), [0, 1, 4]);
        wait_value(states, "odradek_share_state_partitions", 2.0)?;
        cluster.cli().ok("topic delete jobs --purge")?;
        wait_value(states, "odradek_share_state_partitions", 0.0)
    });
}
