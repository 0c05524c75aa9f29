//! A coordinator or the schema registry loads a corrupt log. The damage is in the page cache, so only the loader can find it.

use std::fs;

use anyhow::{Context, ensure};
use odradek_common::ErrorCode;
use odradek_tests::client::NewTopic;
use odradek_tests::commits::commit;
use odradek_tests::share::{ACCEPT, ShareMember, call, configure_group};
use odradek_tests::wire::batches;
use odradek_tests::{Cluster, ensure_eq, wait_for};
use odradek_wire::offset_fetch_request::OffsetFetchRequestTopic;
use odradek_wire::{InitProducerIdRequest, OffsetFetchRequest};

use super::damage::{Damage, overwrite, segments};
use super::{LIMIT, check_no_loss, offer_leadership, without_scrub};
use crate::values;

const OFFSETS: &str = "__consumer_offsets";
const TRANSACTIONS: &str = "__transaction_state";
const SHARE_STATE: &str = "__share_group_state";
const SCHEMAS: &str = "_schemas";

/// The cleaner never runs, so the cases know where each record is.
fn create(cluster: &Cluster, topic: &str, policy: &str) -> anyhow::Result<()> {
    let new = NewTopic::assigned(topic, &[&[1, 2, 3]])
        .config("cleanup.policy", policy)
        .config("min.compaction.lag.ms", 3_600_000)
        .config("internal.segment.bytes", 1_024);
    cluster.client().create_topic(&new)?;
    cluster.client().wait_isr(topic, 0, &[1, 2, 3]).map(drop)
}

/// Waits for the repair, and lets broker 1 lead again.
fn settle(cluster: &Cluster, topic: &str) -> anyhow::Result<()> {
    wait_for(&format!("{topic} is repaired"), LIMIT, || cluster.cli().ok(&format!("topic verify {topic}")).map(Some))?;
    cluster.client().wait_isr(topic, 0, &[1, 2, 3])?;
    offer_leadership(cluster, topic, "1,2,3")
}

/// Returns when broker 2 has met its damage: it has led, and was then replaced, or was repaired before the controller heard of it.
fn let_damaged_replica_lead(cluster: &Cluster, topic: &str) -> anyhow::Result<()> {
    let reactions = || {
        let log = cluster.broker(2).log_text();
        let repairs = log.lines().filter(|line| line.contains("repair.completed") && line.contains(topic)).count();
        repairs + cluster.controllers_logged("election.corrupt_replica")
    };
    let before = reactions();
    offer_leadership(cluster, topic, "2,1,3")?;
    wait_for(&format!("the corrupt leader of {topic} gives way"), LIMIT, || Ok((reactions() > before).then_some(())))
}

fn committed(cluster: &Cluster, group: &str) -> anyhow::Result<i64> {
    let topic = OffsetFetchRequestTopic { name: "orders".into(), partition_indexes: vec![0], ..Default::default() };
    let request = OffsetFetchRequest { group_id: group.into(), topics: Some(vec![topic]), ..Default::default() };
    let (code, offset) = cluster.client().at_leader(OFFSETS, 0, |connection| {
        let response = call(connection, 5, &request)?;
        let offset = response.topics.first().and_then(|topic| Some(topic.partitions.first()?.committed_offset));
        Ok((response.error_code, offset))
    })?;
    ensure_eq!(ErrorCode::from_code(code), ErrorCode::None);
    offset.context("an offset")
}

#[test]
fn a_group_gets_the_offset_that_it_has_committed() {
    const GROUPS: i64 = 60;
    without_scrub(3).run(|cluster| {
        create(cluster, OFFSETS, "compact")?;
        let mut client = cluster.client();
        client.create_topic(&NewTopic::assigned("orders", &[&[1, 2, 3]]))?;
        client.wait_isr("orders", 0, &[1, 2, 3])?;
        client.produce("orders", 0, &values("order", 1_300, 10))?;
        for number in 0..GROUPS {
            let request = commit(&format!("group-{number}"), "orders", [0], 1234 + number);
            let answer = client.at_leader(OFFSETS, 0, |connection| {
                Ok((call(connection, 5, &request)?.topics[0].partitions[0].error_code, ()))
            })?;
            ensure_eq!(answer, (0, ()));
        }
        let check_all = || {
            let found = (0..GROUPS).map(|number| committed(cluster, &format!("group-{number}")));
            ensure_eq!(found.collect::<anyhow::Result<Vec<_>>>()?, Vec::from_iter(1234..1234 + GROUPS));
            Ok(())
        };
        // 1234 becomes 3282.
        let first = segments(cluster, 2, OFFSETS, 0)?.swap_remove(0);
        let position = fs::read(&first)?.windows(8).position(|bytes| bytes == 1234_i64.to_be_bytes());
        overwrite(&first, position.context("the committed offset")?, &3282_i64.to_be_bytes())?;
        offer_leadership(cluster, OFFSETS, "2,1,3")?;
        check_all()?;
        settle(cluster, OFFSETS)?;
        for damage in [Damage::ZeroedBlock, Damage::BaseOffset] {
            damage.apply(&segments(cluster, 2, OFFSETS, 0)?[1])?;
            let_damaged_replica_lead(cluster, OFFSETS)?;
            check_all()?;
            settle(cluster, OFFSETS)?;
        }
        // The last batch of a segment claims to be in the next one.
        let second = segments(cluster, 2, OFFSETS, 0)?.swap_remove(1);
        let bytes = fs::read(&second)?;
        let last = *batches(&bytes)?.last().context("a batch")?;
        overwrite(&second, bytes.len() - last.bytes.len(), &(last.base_offset + 4).to_be_bytes())?;
        let_damaged_replica_lead(cluster, OFFSETS)?;
        check_all()?;
        settle(cluster, OFFSETS)?;
        cluster.broker(2).stop()?;
        Damage::MissingSegment.apply(&segments(cluster, 2, OFFSETS, 0)?[1])?;
        cluster.broker(2).start()?;
        client.wait_isr(OFFSETS, 0, &[1, 2, 3])?;
        offer_leadership(cluster, OFFSETS, "2,1,3")?;
        check_all()?;
        settle(cluster, OFFSETS)?;
        check_no_loss(cluster)
    });
}

/// The producer id that a transactional id has, and its next epoch.
fn init_producer(cluster: &Cluster, number: usize) -> anyhow::Result<(i64, i16)> {
    let transactional_id = Some(format!("payments-{number}").into());
    let request = InitProducerIdRequest { transactional_id, transaction_timeout_ms: 60_000, ..Default::default() };
    let (code, producer) = cluster.client().at_leader(TRANSACTIONS, 0, |connection| {
        let response = call(connection, 1, &request)?;
        Ok((response.error_code, (response.producer_id, response.producer_epoch)))
    })?;
    ensure_eq!(ErrorCode::from_code(code), ErrorCode::None);
    Ok(producer)
}

#[test]
fn transactions_share_groups_and_schemas_keep_their_state() {
    without_scrub(3).with_registry().set("offsets.topic.num.partitions", 1).run(|cluster| {
        create(cluster, TRANSACTIONS, "compact")?;
        let producers = || (0..12).map(|number| init_producer(cluster, number)).collect::<anyhow::Result<Vec<_>>>();
        let before = producers()?;
        Damage::FlippedBit.apply(&segments(cluster, 2, TRANSACTIONS, 0)?[0])?;
        let_damaged_replica_lead(cluster, TRANSACTIONS)?;
        for (before, after) in before.into_iter().zip(producers()?) {
            ensure!(after.0 == before.0 && after.1 > before.1, "{before:?} became {after:?}");
        }
        settle(cluster, TRANSACTIONS)?;

        create(cluster, SHARE_STATE, "delete")?;
        cluster.client().create_topic(&NewTopic::assigned("jobs", &[&[1, 2, 3]]))?;
        cluster.client().produce("jobs", 0, &values("job", 20, 10))?;
        configure_group(cluster.bootstrap(), "workers", &[("share.auto.offset.reset", "earliest")])?;
        let mut member = ShareMember::join(cluster.bootstrap(), "workers", "first", "jobs")?;
        member.take(20)?;
        (0..15).try_for_each(|offset| member.acknowledge(offset, offset, ACCEPT))?;
        member.leave()?;
        Damage::FlippedBit.apply(&segments(cluster, 2, SHARE_STATE, 0)?[0])?;
        let_damaged_replica_lead(cluster, SHARE_STATE)?;
        // A new leader of the topic reads the group's state again.
        offer_leadership(cluster, "jobs", "3,1,2")?;
        let taken = ShareMember::join(cluster.bootstrap(), "workers", "second", "jobs")?.take(5)?;
        ensure_eq!(Vec::from_iter(taken.iter().map(|record| record.offset)), [15, 16, 17, 18, 19]);
        settle(cluster, SHARE_STATE)?;

        create(cluster, SCHEMAS, "compact")?;
        let schema = |number| format!(r#"{{"type":"fixed","name":"f","size":{number}}}"#);
        let ids = (1..=8).map(|number| cluster.registry(1).register(&format!("subject-{number}"), &schema(number)));
        let ids = ids.collect::<anyhow::Result<Vec<_>>>()?;
        Damage::FlippedBit.apply(&segments(cluster, 2, SCHEMAS, 0)?[0])?;
        // A broker that starts reads the whole topic from its leader.
        cluster.broker(3).stop()?;
        offer_leadership(cluster, SCHEMAS, "2,1,3")?;
        cluster.broker(3).start()?;
        for (number, id) in (1..).zip(ids) {
            let path = format!("/subjects/subject-{number}/versions/1");
            let (status, found) = wait_for("the registry answers", LIMIT, || {
                cluster.registry(3).call("GET", &path, serde_json::Value::Null).map(|it| (it.0 < 500).then_some(it))
            })?;
            ensure_eq!((status, found["id"].as_u64()), (200, Some(id.into())), "{found}");
        }
        settle(cluster, SCHEMAS)?;
        check_no_loss(cluster)
    });
}
