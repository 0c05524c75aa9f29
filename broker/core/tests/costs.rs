//! Counts the allocations of the group coordinator, to check that a request costs what it touches, however much else
//! exists. A program of its own, because it replaces the allocator.

// A global allocator cannot be written without.
#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use odradek_broker_core::coordinator::memory_log::MemoryLog;
use odradek_broker_core::coordinator::{Runtime, RuntimeConfig, Ticket};
use odradek_broker_core::group::{
    Assignor, ConsumerConfig, GroupClient, GroupConfig, GroupQuery, GroupRequest, GroupResponse, GroupShard,
    MigrationPolicy, ShareRequest, StreamsRequest, TopicCommits,
};
use odradek_broker_core::lag::LagTally;
use odradek_broker_core::missed_records::{GroupSample, MissedRecords};
use odradek_common::config::GroupLimits;
use odradek_common::rng::SplitMix64;
use odradek_common::time::{Instant, Now, Timestamp};
use odradek_common::{BrokerId, Offset, Uuid};
use odradek_metadata::Image;
use odradek_metadata::proto::{self, record::Kind};
use odradek_wire::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use odradek_wire::streams_group_heartbeat_request::{Subtopology, Topology};
use odradek_wire::{
    ConsumerGroupHeartbeatRequest, OffsetCommitRequest, ShareGroupHeartbeatRequest, Str, StreamsGroupHeartbeatRequest,
};

/// What the current thread has allocated.
#[derive(Clone, Copy)]
struct HeapUse {
    total: usize,
    live: isize,
    peak: isize,
}

thread_local! {
    static HEAP: Cell<HeapUse> = const { Cell::new(HeapUse { total: 0, live: 0, peak: 0 }) };
}

struct Counting;

// SAFETY: everything is the system allocator's; only bytes are counted.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let HeapUse { total, live, peak } = HEAP.get();
        let live = live + layout.size() as isize;
        HEAP.set(HeapUse { total: total + layout.size(), live, peak: peak.max(live) });
        // SAFETY: the caller keeps `alloc`'s contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        HEAP.set(HeapUse { live: HEAP.get().live - layout.size() as isize, ..HEAP.get() });
        // SAFETY: the caller keeps `dealloc`'s contract.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// Returns the bytes that `work` allocates in all, leaves allocated, and has allocated at its peak.
fn heap_use(work: impl FnOnce()) -> HeapUse {
    HEAP.set(HeapUse { total: 0, live: 0, peak: 0 });
    work();
    HEAP.get()
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Protocol {
    Named,
    Regex,
    Share,
    Streams,
}

const NOW: Now = Now { instant: Instant(0), wall: Timestamp(1_000_000) };

struct Coordinator {
    runtime: Runtime<GroupShard>,
    log: MemoryLog,
    rng: SplitMix64,
    image: Arc<Image>,
    next_ticket: u64,
    /// True while streams members report that they hold no tasks, which completes their revocations.
    is_rebalancing: bool,
}

impl Coordinator {
    fn new(topics: u8, partitions: i32, assignment_interval_ms: &str) -> Self {
        let mut records = Vec::new();
        for topic in 1..=topics {
            let topic_id = vec![topic; 16];
            let name = format!("t{topic}");
            records.push(Kind::Topic(proto::TopicRecord { name, topic_id: topic_id.clone() }));
            records.extend((0..partitions).map(|partition| {
                let topic_id = topic_id.clone();
                let replicas = vec![1];
                Kind::Partition(proto::PartitionRecord {
                    topic_id,
                    partition,
                    replicas,
                    isr: vec![1],
                    leader: 1,
                    ..Default::default()
                })
            }));
        }
        let mut image = Image::new();
        let records = Vec::from_iter(records.into_iter().map(|kind| proto::Record { kind: Some(kind) }));
        image.apply_records(&records, 0).expect("good records");
        let image = Arc::new(image);

        let config = GroupConfig {
            broker_id: BrokerId(1),
            initial_rebalance_delay_ms: 0,
            session_timeout_min_ms: 1_000,
            session_timeout_max_ms: 60_000,
            size_max: 1_000,
            metadata_max: 10,
            retention_ms: 1_000_000,
            journal_entries_max: 32,
            journal_bytes_max: 16_384,
            journal_shard_bytes_max: 1 << 20,
            retention_check_interval: Duration::from_secs(600),
            share_size_max: 1_000,
            streams_size_max: 1_000,
            limits: GroupLimits::with(&[
                ("group.consumer.assignment.interval.ms", assignment_interval_ms),
                ("group.share.assignment.interval.ms", assignment_interval_ms),
                ("group.streams.assignment.interval.ms", assignment_interval_ms),
                ("group.streams.initial.rebalance.delay.ms", "0"),
            ]),
            consumer: ConsumerConfig {
                assignors: vec![Assignor::Uniform],
                size_max: 1_000,
                migration: MigrationPolicy::Bidirectional,
                regex_refresh_interval_ms: 600_000,
            },
        };
        let appends = RuntimeConfig {
            write_timeout: Duration::from_secs(5),
            batch_bytes_max: 1 << 20,
            compression: Default::default(),
        };
        let mut runtime = Runtime::new(GroupShard::new(Arc::new(config), NOW.wall.0, image.clone()), appends);
        let mut log = MemoryLog::default();
        let mut rng = SplitMix64::new(1);
        runtime.loaded(Offset::ZERO, Offset::ZERO, NOW, &mut rng, &mut log);
        Self { runtime, log, rng, image, next_ticket: 0, is_rebalancing: true }
    }

    fn ask(&mut self, request: GroupRequest) -> GroupResponse {
        let Self { runtime, log, rng, .. } = self;
        self.next_ticket += 1;
        let mut done = runtime.request(Ticket(self.next_ticket), request, NOW, rng, log);
        done.extend(runtime.on_time(NOW, rng, log));
        done.extend(runtime.on_high_watermark(Offset(log.end), NOW, rng, log));
        log.batches.clear();
        runtime.take_notes();
        done.pop().expect("a reply").1.expect("no error")
    }

    /// Sends a heartbeat, which joins if `epoch` is 0 and leaves if it is -1. Returns the member's new epoch.
    fn heartbeat(&mut self, protocol: Protocol, member: usize, epoch: i32) -> i32 {
        let joins = epoch == 0;
        let names = joins.then(|| Vec::from_iter(self.image.topics().map(|topic| Str::from(&*topic.name))));
        let group_id = Str::from("g");
        let member_id = Str::from(format!("m{member:04}"));
        let client = GroupClient { api_version: 1, ..GroupClient::default() };
        let image = self.image.clone();

        let request = match protocol {
            Protocol::Named | Protocol::Regex => {
                let request = ConsumerGroupHeartbeatRequest {
                    group_id,
                    member_id,
                    member_epoch: epoch,
                    rebalance_timeout_ms: if joins { 60_000 } else { -1 },
                    subscribed_topic_names: names.filter(|_| protocol == Protocol::Named),
                    subscribed_topic_regex: (joins && protocol == Protocol::Regex).then(|| "t.*".into()),
                    topic_partitions: Some(Vec::new()),
                    ..Default::default()
                };
                GroupRequest::ConsumerHeartbeat(client, image, request)
            }
            Protocol::Share => {
                let request = ShareGroupHeartbeatRequest {
                    group_id,
                    member_id,
                    member_epoch: epoch,
                    subscribed_topic_names: names,
                    ..Default::default()
                };
                GroupRequest::Share("g".into(), image, ShareRequest::Heartbeat(client, request))
            }
            Protocol::Streams => {
                let reader = |name: Str| Subtopology {
                    subtopology_id: name.clone(),
                    source_topics: vec![name],
                    ..Default::default()
                };
                let topology = |names: Vec<Str>| Topology {
                    subtopologies: names.into_iter().map(reader).collect(),
                    ..Default::default()
                };
                let request = StreamsGroupHeartbeatRequest {
                    group_id,
                    process_id: joins.then(|| member_id.clone()),
                    member_id,
                    member_epoch: epoch,
                    rebalance_timeout_ms: if joins { 60_000 } else { -1 },
                    topology: names.map(topology),
                    active_tasks: self.is_rebalancing.then(Vec::new),
                    standby_tasks: self.is_rebalancing.then(Vec::new),
                    warmup_tasks: self.is_rebalancing.then(Vec::new),
                    ..Default::default()
                };
                GroupRequest::Streams("g".into(), image, StreamsRequest::Heartbeat(client, Box::new(request)))
            }
        };
        match self.ask(request) {
            GroupResponse::ConsumerHeartbeat(response) if response.error_code == 0 => response.member_epoch,
            GroupResponse::ShareHeartbeat(response) => response.member_epoch,
            GroupResponse::StreamsHeartbeat(response, _) => response.member_epoch,
            other => panic!("{other:?}"),
        }
    }

    fn create_share_state(&mut self) {
        let image = self.image.clone();
        if let GroupResponse::ShareWork(work) =
            self.ask(GroupRequest::Share("g".into(), image.clone(), ShareRequest::Work))
        {
            self.ask(GroupRequest::Share("g".into(), image, ShareRequest::Completed(work)));
        }
    }

    /// Commits offset 5 in all partitions of the first topic.
    fn commit(&mut self, group: usize) {
        let topic_id = Uuid([1; 16]);
        let partition = |partition_index| OffsetCommitRequestPartition {
            partition_index,
            committed_offset: 5,
            ..Default::default()
        };
        let partitions = (0..self.image.topic(topic_id).expect("it exists").partition_count()).map(partition).collect();
        let request = OffsetCommitRequest {
            group_id: format!("group-{group}").into(),
            generation_id_or_member_epoch: -1,
            topics: vec![OffsetCommitRequestTopic { name: "t1".into(), topic_id, partitions, ..Default::default() }],
            ..Default::default()
        };
        self.ask(GroupRequest::Commit(GroupClient { api_version: 9, ..GroupClient::default() }, request));
    }

    fn visit_commits(&self, mut visit: impl FnMut(&TopicCommits)) {
        let mut next = Some(None);
        while let Some(after) = next {
            let query = GroupQuery::Committed { image: self.image.clone(), after };
            let GroupResponse::Committed(page) = self.runtime.query(query, NOW) else { panic!("no page") };
            page.topics.iter().for_each(&mut visit);
            next = page.continues_after.map(Some);
        }
    }
}

/// Returns the bytes that an unchanged member's heartbeat allocates.
fn heartbeat_bytes(protocol: Protocol, members: usize, topics: u8, partitions: i32) -> usize {
    let mut coordinator = Coordinator::new(topics, partitions, "0");
    let mut epochs = Vec::from_iter((0..members).map(|member| coordinator.heartbeat(protocol, member, 0)));
    coordinator.create_share_state();
    for _ in 0..4 {
        for (member, epoch) in epochs.iter_mut().enumerate() {
            *epoch = coordinator.heartbeat(protocol, member, *epoch);
        }
    }
    coordinator.is_rebalancing = false;
    heap_use(|| assert_eq!(coordinator.heartbeat(protocol, 0, epochs[0]), epochs[0])).total
}

#[test]
fn a_heartbeat_costs_the_same_with_more_members_topics_or_partitions() {
    for protocol in [Protocol::Named, Protocol::Regex, Protocol::Share, Protocol::Streams] {
        let small = heartbeat_bytes(protocol, 1, 2, 5);
        let mut sizes = vec![(100, 2, 5), (1, 100, 5), (1, 2, 500)];
        // A share group's optional assertion repeats the work that its heartbeats skip.
        if protocol == Protocol::Share && odradek_common::assertions::are_all_enabled() {
            sizes.truncate(1);
        }
        for (members, topics, partitions) in sizes {
            let large = heartbeat_bytes(protocol, members, topics, partitions);
            // A node of the timers' tree may split.
            assert!(large <= small + 2_048, "{protocol:?} with {members}, {topics}, {partitions}: {large} and {small}");
        }
    }
}

#[test]
fn joining_and_leaving_cost_the_same_with_ten_times_the_members() {
    for protocol in [Protocol::Named, Protocol::Regex, Protocol::Share, Protocol::Streams] {
        let [few, many] = [20, 200].map(|members| {
            // No time passes, so the target assignment is not computed again.
            let mut coordinator = Coordinator::new(50, 2, "1000");
            for member in 0..members {
                coordinator.heartbeat(protocol, member, 0);
            }
            let used = heap_use(|| {
                for member in 10..20 {
                    coordinator.heartbeat(protocol, member, -1);
                    coordinator.heartbeat(protocol, member, 0);
                }
            });
            used.total
        });
        assert!(many * 10 <= few * 13, "{protocol:?}: {many} and {few}");
    }
}

#[test]
fn a_thousand_joins_cost_a_share_group_no_more_than_a_consumer_group() {
    // No time passes, so all joins are within one assignment interval, unless that is 0.
    let cost = |protocol, assignment_interval_ms| {
        let mut coordinator = Coordinator::new(1, 100, assignment_interval_ms);
        let epoch = coordinator.heartbeat(protocol, 0, 0);
        coordinator.create_share_state();
        coordinator.heartbeat(protocol, 0, epoch);
        let joins = heap_use(|| {
            for member in 1..1_000 {
                coordinator.heartbeat(protocol, member, 0);
            }
        });
        joins.total
    };
    let consumers = cost(Protocol::Named, "1000");
    let batched = cost(Protocol::Share, "1000");
    let unbatched = cost(Protocol::Share, "0");
    eprintln!("bytes allocated: consumer group {consumers}, share group {batched}, without batching {unbatched}");
    assert!(batched * 10 <= consumers * 13, "{batched} and {consumers}");
    assert!(batched * 3 <= unbatched, "{batched} and {unbatched}");
}

#[test]
fn an_offset_takes_little_memory_and_measuring_lag_keeps_no_copy() {
    const GROUPS: usize = 1_000;
    const OFFSETS: isize = GROUPS as isize * 100;
    let mut coordinator = Coordinator::new(1, 100, "0");
    let stored = heap_use(|| (0..GROUPS).for_each(|group| coordinator.commit(group)));
    assert!(stored.live <= 68 * OFFSETS, "{} bytes for each offset", stored.live / OFFSETS);

    // The log start offset has passed every commit, as it does once groups have left.
    let sample = GroupSample {
        committed: 5,
        first_due: 5,
        log_start: 100,
        harmless: Default::default(),
        is_assigned: false,
        has_members: false,
        is_mirrored: false,
        is_standalone: true,
        position_max: None,
    };
    let mut missed = MissedRecords::default();
    let mut measure = || {
        let mut round = std::mem::take(&mut missed).begin_round();
        let mut tally = LagTally::new(1_000);
        coordinator.visit_commits(|TopicCommits { group, topic_id, partitions, .. }| {
            round.sample(group, *topic_id, partitions.iter().map(|commit| (commit.partition, Some(sample))));
            tally.add(group, &"t1".into(), partitions.iter().map(|commit| (commit.partition.0, commit.offset, 1)));
        });
        missed = round.finish().0;
        assert_eq!(tally.select().beyond_records, OFFSETS as i64 - 1_000, "each offset is visited once");
    };

    let first = heap_use(&mut measure);
    assert!(first.live <= 60 * OFFSETS, "{} bytes for each offset", first.live / OFFSETS);
    let next = heap_use(&mut measure);
    assert!(next.peak <= 8 * OFFSETS, "{} bytes for each offset", next.peak / OFFSETS);
}
