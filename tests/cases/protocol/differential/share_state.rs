//! The share coordinator's five APIs, FindCoordinator for share partitions, and the offsets of share groups.
//!
//! A request to the share coordinator names one topic, because Apache Kafka returns topics in the order of a hash table.

use std::time::Duration;

use odradek_common::ErrorCode;
use odradek_common::rng::{Rng, SplitMix64};
use odradek_tests::differential::Pair;
use odradek_tests::wire::Batch;
use odradek_tests::{ensure_eq, is_long, wait_for};
use odradek_wire::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use odradek_wire::delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic;
use odradek_wire::describe_share_group_offsets_request::{
    DescribeShareGroupOffsetsRequestGroup, DescribeShareGroupOffsetsRequestTopic,
};
use odradek_wire::write_share_group_state_request::StateBatch;
use odradek_wire::{
    AlterShareGroupOffsetsRequest, ConsumerGroupHeartbeatRequest, DeleteShareGroupOffsetsRequest,
    DeleteShareGroupStateRequest, DescribeShareGroupOffsetsRequest, FindCoordinatorRequest,
    InitializeShareGroupStateRequest, ReadShareGroupStateRequest, ReadShareGroupStateSummaryRequest, Request,
    ShareGroupHeartbeatRequest, Uuid, WriteShareGroupStateRequest,
};

use super::{prepare, produce_to, topic};

const TOPIC: &str = "share-state";
const UNREAD: &str = "share-state-unread";
const GROUP: &str = "share:state";
const LIMIT: Duration = Duration::from_secs(60);

/// A function from a topic's id to a request for one of its partitions.
macro_rules! request {
    ($request:ident, $group:expr, $($field:ident: $value:expr),*) => {
        move |id: Uuid| {
            let mut request = $request { group_id: $group.into(), topics: vec![Default::default()], ..Default::default() };
            request.topics[0].topic_id = id;
            request.topics[0].partitions.push(Default::default());
            $(request.topics[0].partitions[0].$field = $value;)*
            request
        }
    };
}

/// The two clusters, with each one's id of a topic.
struct StatePair<'a> {
    pair: &'a mut Pair,
    ids: (Uuid, Uuid),
    group: &'static str,
    partition: i32,
}

impl StatePair<'_> {
    fn same<R: Request>(&mut self, case: &str, request: impl Fn(Uuid) -> R) -> anyhow::Result<()> {
        for version in self.pair.asked_versions::<R>()? {
            self.pair.same_at(case, version, &request(self.ids.0), &request(self.ids.1), |_| {})?;
        }
        Ok(())
    }

    fn initialize(&mut self, case: &str, epoch: i32, start: i64) -> anyhow::Result<()> {
        let Self { group, partition, .. } = *self;
        let request = request!(InitializeShareGroupStateRequest, group, partition: partition, state_epoch: epoch, start_offset: start);
        self.same(case, request)
    }

    /// Compares the summary, and then the state.
    fn read(&mut self, case: &str, leader_epoch: i32) -> anyhow::Result<()> {
        let Self { group, partition, .. } = *self;
        self.same(case, request!(ReadShareGroupStateSummaryRequest, group, partition: partition))?;
        self.same(case, request!(ReadShareGroupStateRequest, group, partition: partition, leader_epoch: leader_epoch))
    }

    /// The epochs are those of the state and of the leader. The position is the start offset and the count of finished records.
    fn write(
        &mut self,
        case: &str,
        epochs: (i32, i32),
        position: (i64, i32),
        batches: &[StateBatch],
    ) -> anyhow::Result<()> {
        let Self { group, partition, .. } = *self;
        let request = request!(
            WriteShareGroupStateRequest, group, partition: partition, state_epoch: epochs.0, leader_epoch: epochs.1,
            start_offset: position.0, delivery_complete_count: position.1, state_batches: batches.to_vec()
        );
        self.same(case, request)
    }

    fn delete(&mut self, case: &str) -> anyhow::Result<()> {
        let Self { group, partition, .. } = *self;
        self.same(case, request!(DeleteShareGroupStateRequest, group, partition: partition))
    }
}

pub fn compare(pair: &mut Pair) -> anyhow::Result<()> {
    prepare(pair, vec![topic(TOPIC, 2, 1), topic(UNREAD, 1, 1)])?;
    pair.topic_ids(UNREAD)?;
    let ids = pair.topic_ids(TOPIC)?;
    pair.both(9, &produce_to(TOPIC, 0, Batch::of(&vec![b"job".to_vec(); 40]).encode(), -1))?;
    find_coordinators(pair, ids)?;
    let mut state = StatePair { pair, ids, group: GROUP, partition: 0 };
    epochs(&mut state)?;
    merges(&mut state)?;
    let unknown = (Uuid([7; 16]), Uuid([7; 16]));
    for (case, group, ids, partition) in [
        ("an unknown topic", GROUP, unknown, 0),
        ("an unknown partition", GROUP, ids, 2),
        ("a negative partition", GROUP, ids, -1),
        ("no group", "", ids, 0),
    ] {
        let mut state = StatePair { pair, ids, group, partition };
        state.initialize(case, 1, 0)?;
        state.read(case, 0)?;
        state.write(case, (1, 0), (0, 0), &[])?;
        state.delete(case)?;
    }
    offsets(pair)
}

fn find_coordinators(pair: &mut Pair, ids: (Uuid, Uuid)) -> anyhow::Result<()> {
    let find =
        |key: &str| FindCoordinatorRequest { key_type: 2, coordinator_keys: vec![key.into()], ..Default::default() };
    let id = Uuid([7; 16]);
    let valid = format!("{GROUP}:{id}:0");
    pair.both(6, &find(&valid))?;
    // So many keys reach every partition of the topic.
    let summaries = |id| {
        let mut request = request!(ReadShareGroupStateSummaryRequest, GROUP, partition: 0)(id);
        request.topics[0].partitions.resize_with(500, Default::default);
        request.topics[0].partitions.iter_mut().zip(0..).for_each(|(asked, index)| asked.partition = index);
        request
    };
    wait_for("the share coordinators are loaded", LIMIT, || {
        let (theirs, ours) = pair.both_of(1, &summaries(ids.0), &summaries(ids.1))?;
        let mut all = theirs.results.iter().chain(&ours.results).flat_map(|topic| &topic.partitions);
        Ok(all.all(|partition| matches!(partition.error_code, 0 | 3)).then_some(()))
    })?;
    for key in [valid, format!(" :{id}:0"), format!("g:{id}:x"), "g:no-id:0".to_owned(), "g".to_owned()] {
        for version in [5, 6] {
            // Apache Kafka's message is empty.
            pair.same_at(&key, version, &find(&key), &find(&key), |found| found.coordinators[0].error_message = None)?;
        }
    }
    Ok(())
}

fn epochs(state: &mut StatePair<'_>) -> anyhow::Result<()> {
    state.read("no state", 0)?;
    state.write("no state", (0, 0), (0, 0), &[])?;
    state.delete("no state")?;
    state.initialize("a negative epoch", -1, 0)?;
    state.initialize("no start offset", 2, -1)?;
    for leader_epoch in [-1, 0, 3, 3, 2] {
        state.read(&format!("leader epoch {leader_epoch}"), leader_epoch)?;
    }
    for epochs in [(-1, 3), (2, -1), (1, 3), (2, 2), (1, 2), (2, 3), (2, 4)] {
        state.write(&format!("epochs {epochs:?}"), epochs, (5, 0), &[batch(7, 8, 2, 1)])?;
    }
    state.read("a write raises no leader epoch", 3)?;
    for epoch in [1, 2, 3] {
        state.initialize(&format!("again in epoch {epoch}"), epoch, 4)?;
    }
    state.read("a former leader after a reset", 2)?;
    state.read("a new leader after a reset", 4)?;
    later_fixes(state)?;
    state.delete("a state")?;
    state.read("deleted", 4)
}

/// What Apache Kafka has fixed since 4.4.0. The state has the epoch 3, and its leader the epoch 4.
fn later_fixes(state: &mut StatePair<'_>) -> anyhow::Result<()> {
    let StatePair { group, ids, .. } = *state;
    state.write("progress", (3, 4), (9, 0), &[])?;
    state.initialize("a late copy of the reset", 3, 4)?;
    let summary = request!(ReadShareGroupStateSummaryRequest, group, partition: 0);
    let (kafka, ours) = state.pair.both_of(1, &summary(ids.0), &summary(ids.1))?;
    ensure_eq!([kafka, ours].map(|answer| answer.results[0].partitions[0].start_offset), [4, 9], "KAFKA-21516");

    let write = request!(
        WriteShareGroupStateRequest, group, state_epoch: 3, leader_epoch: 4, start_offset: 9,
        state_batches: vec![batch(10, 11, 0, -1)]
    );
    let (kafka, ours) = state.pair.both_of(1, &write(ids.0), &write(ids.1))?;
    let codes = [kafka, ours].map(|answer| ErrorCode::from_code(answer.results[0].partitions[0].error_code));
    ensure_eq!(codes, [ErrorCode::None, ErrorCode::InvalidRequest], "a negative delivery count, commit 62dca4d");
    Ok(())
}

/// Random overlapping writes, with start offsets that also fall.
fn merges(state: &mut StatePair<'_>) -> anyhow::Result<()> {
    let mut rng = SplitMix64::new(1);
    state.initialize("after a deletion", 0, 0)?;
    for round in 0..20 {
        let batches = [(); 3].map(|()| {
            let first = rng.below(34) as i64;
            batch(first, first + rng.below(6) as i64, [0, 2, 3, 4][rng.below(4) as usize], rng.below(3) as i16)
        });
        let position = (round / 2 + rng.below(3) as i64 - 1, rng.below(9) as i32);
        state.write("overlapping batches", (0, 0), position, &batches)?;
        state.read(&format!("after {position:?} {batches:?}"), 0)?;
    }
    state.pair.same("lag without finished records", |_| describe(GROUP, Some(&[(TOPIC, 2)])), |_| {})
}

fn batch(first_offset: i64, last_offset: i64, delivery_state: i8, delivery_count: i16) -> StateBatch {
    StateBatch { first_offset, last_offset, delivery_state, delivery_count, ..Default::default() }
}

fn offsets(pair: &mut Pair) -> anyhow::Result<()> {
    let group = "share-offsets";
    let topics = ["share-state-missing", UNREAD, TOPIC];
    pair.same("an unknown group", |_| describe(group, None), |_| {})?;
    pair.same("an unknown group", |_| delete(group, &[TOPIC]), |_| {})?;
    pair.same("creates the group", |_| alter(group, &[TOPIC, topics[0]], 15), |_| {})?;
    pair.same_soon("all topics", |_| describe(group, None), |_| {})?;
    pair.same("named topics", |_| describe(group, Some(&[(topics[0], 2), (TOPIC, 2)])), |_| {})?;
    pair.same("a topic without state", |_| describe(group, Some(&[(UNREAD, 1)])), |_| {})?;
    // Apache Kafka retries for half a minute before it answers.
    if is_long() {
        pair.same("a partition that does not exist", |_| describe(group, Some(&[(TOPIC, 3)])), |_| {})?;
    }
    pair.same("no topics", |_| describe(group, Some(&[])), |_| {})?;
    pair.same("no topics", |_| alter(group, &[], 0), |_| {})?;
    pair.same("no topics", |_| delete(group, &[]), |_| {})?;
    for start in [3, -1] {
        pair.same("back", |_| alter(group, &[TOPIC], start), |_| {})?;
        pair.same(&format!("back at {start}"), |_| describe(group, None), |_| {})?;
    }
    for case in ["with state", "again"] {
        pair.same(case, |_| delete(group, &topics), |_| {})?;
        pair.same("deleted", |_| describe(group, None), |_| {})?;
    }
    let subscribed_topic_names = Some(vec![UNREAD.into()]);
    let consumer = ConsumerGroupHeartbeatRequest {
        group_id: "share-offsets-consumers".into(),
        member_id: "m".into(),
        rebalance_timeout_ms: 60_000,
        subscribed_topic_names: subscribed_topic_names.clone(),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };
    pair.both(1, &consumer)?;
    pair.same("a consumer group", |_| describe(&consumer.group_id, None), |_| {})?;
    let member = ShareGroupHeartbeatRequest {
        group_id: group.into(),
        member_id: "m".into(),
        subscribed_topic_names,
        ..Default::default()
    };
    pair.both(1, &member)?;
    for (case, group) in [("members", group), ("a consumer group", &consumer.group_id), ("no group", "")] {
        pair.same(case, |_| alter(group, &[TOPIC], 0), |_| {})?;
        pair.same(case, |_| delete(group, &[TOPIC]), |_| {})?;
    }
    Ok(())
}

/// Each topic comes with the number of partitions to ask for.
fn describe(group: &str, topics: Option<&[(&str, i32)]>) -> DescribeShareGroupOffsetsRequest {
    let topic = |&(name, count): &(&str, i32)| DescribeShareGroupOffsetsRequestTopic {
        topic_name: name.into(),
        partitions: (0..count).collect(),
        ..Default::default()
    };
    let topics = topics.map(|names| names.iter().map(topic).collect());
    let group = DescribeShareGroupOffsetsRequestGroup { group_id: group.into(), topics, ..Default::default() };
    DescribeShareGroupOffsetsRequest { groups: vec![group], ..Default::default() }
}

/// Names partition 0, and one that does not exist.
fn alter(group: &str, topics: &[&str], start_offset: i64) -> AlterShareGroupOffsetsRequest {
    let partition = |partition_index| AlterShareGroupOffsetsRequestPartition {
        partition_index,
        start_offset,
        ..Default::default()
    };
    let topic = |name: &&str| AlterShareGroupOffsetsRequestTopic {
        topic_name: (*name).into(),
        partitions: vec![partition(0), partition(2)],
        ..Default::default()
    };
    AlterShareGroupOffsetsRequest {
        group_id: group.into(),
        topics: topics.iter().map(topic).collect(),
        ..Default::default()
    }
}

fn delete(group: &str, topics: &[&str]) -> DeleteShareGroupOffsetsRequest {
    let topic = |name: &&str| DeleteShareGroupOffsetsRequestTopic { topic_name: (*name).into(), ..Default::default() };
    DeleteShareGroupOffsetsRequest {
        group_id: group.into(),
        topics: topics.iter().map(topic).collect(),
        ..Default::default()
    }
}
