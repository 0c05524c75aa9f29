//! Tiered storage, beside Apache Kafka with its `LocalTieredStorage`. Both sides have the same segments: two batches fill one. Only in
//! a long run, because it needs another start of Apache Kafka.

use std::time::Duration;

use odradek_tests::differential::Pair;
use odradek_tests::kafka::{KafkaNode, KafkaTools};
use odradek_tests::wire::{Batch, now_ms};
use odradek_tests::{Spec, wait_for};
use odradek_wire::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use odradek_wire::fetch_request::{FetchPartition, FetchTopic};
use odradek_wire::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use odradek_wire::{
    CreateTopicsResponse, DeleteRecordsRequest, FetchRequest, FetchResponse, IncrementalAlterConfigsResponse,
    ListOffsetsRequest, ListOffsetsResponse,
};

use super::alter_configs::{Operation, SET, change, resource};
use super::configs::TOPIC;
use super::{create, finish, prepare, produce_to, topic, with_configs};

const NAME: &str = "tiered";
const ENABLE: (&str, &str) = ("remote.storage.enable", "true");
/// Each has two records.
const BATCHES: i64 = 7;
/// The first offset of the active segment.
const LOCAL_START: i64 = 12;
const EARLIEST: i64 = -2;
const EARLIEST_LOCAL: i64 = -4;
const LIMIT: Duration = Duration::from_secs(90);

#[test]
#[ignore = "long: Apache Kafka"]
fn tiered_topics_are_kafkas() -> anyhow::Result<()> {
    let Some(tools) = KafkaTools::new() else { return Ok(()) };
    let stores = [tempfile::tempdir()?, tempfile::tempdir()?];
    let both = [
        ("remote.log.storage.system.enable", "true"),
        ("remote.log.manager.task.interval.ms", "200"),
        ("log.retention.check.interval.ms", "200"),
        ("log.initial.task.delay.ms", "0"),
    ];
    let spec = Spec::new(1, 1).set("odradek.remote.url", format!("file://{}", stores[0].path().display()));
    both.iter().fold(spec, |spec, (name, value)| spec.set(name, value)).run(|cluster| {
        let store = stores[1].path().to_string_lossy();
        let own = [
            ("remote.log.storage.manager.class.name", "org.apache.kafka.server.log.remote.storage.LocalTieredStorage"),
            ("remote.log.metadata.manager.listener.name", "PLAINTEXT"),
            ("rsm.config.dir", &*store),
            ("rlmm.config.remote.log.metadata.topic.replication.factor", "1"),
            ("rlmm.config.remote.log.metadata.topic.min.isr", "1"),
            ("rlmm.config.remote.log.metadata.topic.num.partitions", "1"),
        ];
        let kafka = KafkaNode::start(&tools, &[&both[..], &own].concat())?;
        let mut pair = Pair::open(&kafka, cluster)?;
        if let Err(error) = refusals(&mut pair).and_then(|()| life(&mut pair)) {
            pair.fail("tiered storage", &error);
        }
        finish(pair, &kafka)
    });
    Ok(())
}

fn refusals(pair: &mut Pair) -> anyhow::Result<()> {
    let cases: [&[(&str, &str)]; 11] = [
        &[("cleanup.policy", "compact")],
        &[("cleanup.policy", "compact,delete")],
        &[("retention.ms", "1000"), ("local.retention.ms", "2000")],
        &[("retention.ms", "1000"), ("local.retention.ms", "-1")],
        &[("retention.ms", "-1"), ("local.retention.ms", "-1")],
        &[("retention.bytes", "1000"), ("local.retention.bytes", "2000")],
        &[("retention.bytes", "1000"), ("local.retention.bytes", "-1")],
        &[("local.retention.ms", "1000"), ("remote.copy.lag.ms", "2000")],
        &[("local.retention.bytes", "1000"), ("remote.copy.lag.bytes", "2000")],
        &[("local.retention.ms", "1000"), ("remote.log.copy.disable", "true")],
        &[("remote.log.copy.disable", "true")],
    ];
    for configs in cases {
        let request = create(vec![with_configs(topic("tried", 1, 1), &[&[ENABLE], configs].concat())], true);
        pair.same_at(&format!("{configs:?}"), 4, &request, &request, |answer: &mut CreateTopicsResponse| {
            answer.topics.iter_mut().for_each(|topic| topic.error_message = None);
        })?;
    }
    Ok(())
}

fn life(pair: &mut Pair) -> anyhow::Result<()> {
    let configs = [ENABLE, ("segment.bytes", "1048576"), ("local.retention.bytes", "1")];
    prepare(pair, vec![with_configs(topic(NAME, 2, 1), &configs)])?;
    offsets(pair, "empty", &[])?;
    let start = now_ms() - 100_000;
    for (partition, number) in
        [0, 1].into_iter().flat_map(|partition| (0..BATCHES).map(move |number| (partition, number)))
    {
        let values = [vec![b'a' + number as u8; 400_000], b"second".to_vec()];
        let batch = Batch { timestamp_ms: start + number * 1_000, ..Batch::of(&values) };
        pair.both(9, &produce_to(NAME, partition, batch.encode(), -1))?;
    }
    until_listed(pair, EARLIEST_LOCAL, LOCAL_START)?;
    let times = [0, start, start + 1, start + 2_500, start + 6_000, start + 60_000];
    offsets(pair, "uploaded", &times)?;
    for offset in [0, 3, LOCAL_START - 1, LOCAL_START, 2 * BATCHES + 1] {
        fetch(pair, &format!("from {offset}"), &[offset], |_| ())?;
    }
    fetch(pair, "committed", &[0], |request| request.isolation_level = 1)?;
    fetch(pair, "KAFKA-14915: two remote partitions", &[0, 4], |_| ())?;
    fetch(pair, "KAFKA-19462: the limit of the response", &[0, 4], |request| request.max_bytes = 450_000)?;
    fetch(pair, "a limit below the first batch", &[0], |request| request.max_bytes = 10)?;

    let cut = DeleteRecordsPartition { partition_index: 0, offset: 5, ..Default::default() };
    let topics = vec![DeleteRecordsTopic { name: NAME.into(), partitions: vec![cut], ..Default::default() }];
    pair.same(
        "DeleteRecords",
        |_| DeleteRecordsRequest { topics: topics.clone(), timeout_ms: 10_000, ..Default::default() },
        |_| (),
    )?;
    offsets(pair, "cut", &times)?;
    for offset in [4, 5] {
        fetch(pair, &format!("cut, from {offset}"), &[offset], |_| ())?;
    }

    alter(pair, "off without deletion", &[(SET, ENABLE.0, Some("false"))])?;
    alter(pair, "compacted", &[(SET, "cleanup.policy", Some("compact"))])?;
    let paused = (SET, "remote.log.copy.disable", Some("true"));
    alter(pair, "paused, with a local retention", &[paused])?;
    alter(pair, "paused", &[paused, (SET, "local.retention.bytes", Some("-2"))])?;
    fetch(pair, "paused", &[6], |_| ())?;
    alter(pair, "off", &[(SET, ENABLE.0, Some("false")), (SET, "remote.log.delete.on.disable", Some("true"))])?;
    until_listed(pair, EARLIEST, LOCAL_START)?;
    offsets(pair, "off", &times)?;
    fetch(pair, "off", &[6], |_| ())
}

fn listing(timestamp: i64) -> ListOffsetsRequest {
    let partitions =
        [0, 1].map(|partition_index| ListOffsetsPartition { partition_index, timestamp, ..Default::default() });
    let topic = ListOffsetsTopic { name: NAME.into(), partitions: partitions.into(), ..Default::default() };
    ListOffsetsRequest { replica_id: -1, topics: vec![topic], timeout_ms: 10_000, ..Default::default() }
}

fn until_listed(pair: &mut Pair, timestamp: i64, offset: i64) -> anyhow::Result<()> {
    wait_for(&format!("both list {offset} for {timestamp}"), LIMIT, || {
        let (theirs, ours) = pair.both(11, &listing(timestamp))?;
        let mut all = theirs.topics.iter().chain(&ours.topics).flat_map(|topic| &topic.partitions);
        Ok(all.all(|partition| partition.offset == offset).then_some(()))
    })
}

/// A broker of ours does not know the epochs of all remote records.
fn offsets(pair: &mut Pair, case: &str, times: &[i64]) -> anyhow::Result<()> {
    // Apache Kafka has no pending upload (-6) in an empty log.
    let first = if times.is_empty() { -5 } else { -6 };
    for timestamp in (first..0).chain(times.iter().copied()) {
        pair.same_soon(
            &format!("{case}: timestamp {timestamp}"),
            |_| listing(timestamp),
            |answer: &mut ListOffsetsResponse| {
                for topic in &mut answer.topics {
                    topic.partitions.sort_by_key(|partition| partition.partition_index);
                    topic.partitions.iter_mut().for_each(|partition| partition.leader_epoch = -1);
                }
            },
        )?;
    }
    Ok(())
}

/// Reads one batch of each partition from its offset. It is repeated until both have their downloads.
fn fetch(pair: &mut Pair, case: &str, offsets: &[i64], change: impl Fn(&mut FetchRequest)) -> anyhow::Result<()> {
    let partitions = (0..).zip(offsets).map(|(partition, offset)| FetchPartition {
        partition,
        fetch_offset: *offset,
        partition_max_bytes: 450_000,
        ..Default::default()
    });
    let topics = vec![FetchTopic { topic: NAME.into(), partitions: partitions.collect(), ..Default::default() }];
    let mut request = FetchRequest {
        replica_id: -1,
        max_bytes: 4 << 20,
        min_bytes: 1,
        session_epoch: -1,
        topics,
        ..Default::default()
    };
    change(&mut request);
    let _ = wait_for("the downloads", LIMIT / 9, || {
        let (theirs, ours) = pair.both(12, &request)?;
        Ok((leveled(theirs) == leveled(ours)).then_some(()))
    });
    pair.same_at(case, 12, &request, &request, |answer| *answer = leveled(answer.clone()))
}

/// Keeps the header of each whole batch. Apache Kafka also sends the beginning of a batch that exceeds the limit.
fn leveled(mut answer: FetchResponse) -> FetchResponse {
    for partition in answer.responses.iter_mut().flat_map(|topic| &mut topic.partitions) {
        let records = partition.records.take().and_then(odradek_wire::Records::into_bytes).unwrap_or_default();
        let headers =
            odradek_records::slices(&records).map_while(Result::ok).map(|batch| format!("{:?}", batch.header));
        partition.records = Some(odradek_wire::Records::Bytes(String::from_iter(headers).into()));
    }
    answer
}

fn alter(pair: &mut Pair, case: &str, operations: &[Operation]) -> anyhow::Result<()> {
    let request = change(vec![resource(TOPIC, NAME, operations)], false);
    pair.same_at(case, 1, &request, &request, |answer: &mut IncrementalAlterConfigsResponse| {
        answer.responses.iter_mut().for_each(|one| one.error_message = None);
    })
}
