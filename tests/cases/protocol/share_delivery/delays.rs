//! Delayed records and backoffs across the death of their leader, and the alarms about retention.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use odradek_common::config::{DELIVER_AFTER_HEADER, DELIVER_AT_HEADER};
use odradek_common::time::Timestamp;
use odradek_records::{Codec, RecordBatchBuilder};
use odradek_tests::client::NewTopic;
use odradek_tests::share::{ACCEPT, RELEASE, ShareMember, configure_group};
use odradek_tests::wire::now_ms;
use odradek_tests::{Cluster, ensure_eq, wait_for};

use super::{TIMEOUT, queue, spec, take};
use crate::monitoring::metrics::wait_value;

const TOPIC: &str = "reminders";
const YEAR_MS: i64 = 365 * 24 * 3_600_000;
const BACKOFF_MS: i64 = 300;

/// One batch, whose records have this header with each of the values.
fn produce(
    cluster: &Cluster,
    codec: Codec,
    header: &str,
    values: impl IntoIterator<Item = impl ToString>,
) -> anyhow::Result<i64> {
    let mut builder = RecordBatchBuilder::new().compression(codec);
    for value in values.into_iter().map(|value| value.to_string()) {
        let value = Some(value.as_bytes());
        builder.append_with_headers(Timestamp(now_ms()), None, value, &[(header.as_bytes(), value)]);
    }
    cluster.client().produce_batch(TOPIC, 0, &builder.build()?)
}

fn wait_logged(cluster: &Cluster, event: &str) -> anyhow::Result<()> {
    wait_for(event, TIMEOUT, || Ok(cluster.brokers().any(|broker| broker.log_text().contains(event)).then_some(())))
}

#[test]
fn delayed_records_block_no_others_and_are_not_early_at_a_new_leader() {
    let spec =
        spec(2).set("offsets.topic.replication.factor", 2).set("share.coordinator.state.topic.replication.factor", 2);
    spec.run(|cluster| {
        let backoff = BACKOFF_MS.to_string();
        let configs = [
            ("odradek.share.delay.enable", "true"),
            ("odradek.share.retry.backoff.ms", &backoff),
            ("share.partition.max.record.locks", "100"),
        ];
        let mut member = queue(cluster, &NewTopic::assigned(TOPIC, &[&[1, 2]]), &configs)?;
        produce(cluster, Codec::None, DELIVER_AFTER_HEADER, [YEAR_MS; 300])?;
        produce(cluster, Codec::None, DELIVER_AFTER_HEADER, ["0", "soon"])?;
        ensure_eq!(take(&mut member, 2)?, [(300, 1), (301, 1)]);
        let released = now_ms();
        ensure_eq!(member.try_acknowledge(&[(300, 301, &[ACCEPT, RELEASE])])?.code(), 0);
        ensure_eq!(take(&mut member, 1)?, [(301, 2)]);
        ensure!(now_ms() >= released + BACKOFF_MS, "the record returned before the end of its backoff");
        member.acknowledge(301, 301, ACCEPT)?;
        wait_logged(cluster, "queue.delay_malformed")?;
        wait_logged(cluster, "queue.delay_exceeds_retention")?;

        configure_group(cluster.bootstrap(), "plain", &[("share.auto.offset.reset", "earliest")])?;
        ensure_eq!(take(&mut ShareMember::join(cluster.bootstrap(), "plain", "first", TOPIC)?, 1)?, [(0, 1)]);

        let began = now_ms();
        let mut due_times = BTreeMap::new();
        for codec in [Codec::None, Codec::Lz4, Codec::None] {
            let times = (0..100).map(|index| began + index * 37 % 100 * 30);
            due_times.extend((produce(cluster, codec, DELIVER_AT_HEADER, times.clone())?..).zip(times));
        }
        accept_due(&mut member, &mut due_times, 30)?;
        cluster.broker(1).kill()?;
        accept_due(&mut member, &mut due_times, 270)?;
        ensure_eq!(member.fetch(10)?.len(), 0);
        wait_value(cluster.broker(2), "odradek_share_records{state=waiting}", 300.0)?;

        cluster.cli().ok(&format!("records delete {TOPIC} --before 100 --yes"))?;
        ensure_eq!(member.fetch(10)?.len(), 0);
        wait_logged(cluster, "queue.deleted_before_due")?;
        wait_value(cluster.broker(2), "odradek_share_records_given_up_total{cause=deleted_before_due}", 100.0)
    });
}

/// Accepts `count` records, ten at a time, and removes their due times.
fn accept_due(member: &mut ShareMember, due_times: &mut BTreeMap<i64, i64>, count: usize) -> anyhow::Result<()> {
    for _ in 0..count / 10 {
        let taken = member.take(10)?;
        let now = now_ms();
        for delivered in taken {
            let offset = delivered.offset;
            let due = due_times.remove(&offset).with_context(|| format!("{offset} was accepted, or is not due"))?;
            ensure!(due <= now, "{offset} came {} ms early", due - now);
            ensure_eq!(delivered.record.and_then(|record| record.value), Some(due.to_string().into()));
            member.acknowledge(offset, offset, ACCEPT)?;
        }
    }
    Ok(())
}
