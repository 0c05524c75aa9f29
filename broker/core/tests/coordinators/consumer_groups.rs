//! Scripted tests of consumer groups (KIP-848). The scripts (`tests/scripts/consumer_groups/*.txt`) list commands, each followed
//! by its expected output. `UPDATE_EXPECT=1` rewrites the output.
//!
//! | output | |
//! | --- | --- |
//! | `= …` | a reply; a delayed one starts with the number of its command |
//! | `+ …` | an appended record, as a new leader would read it |
//! | `# …` | a log line for the operator |
//!
//! Lines with `//` are comments. Records are committed at once, except between `hold` and `release`. After every command the test
//! checks that no partition has two owners, and that a new leader would load the same state of all groups.
//!
//! `share` and `streams` add the commands of those kinds of groups.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use odradek_broker_core::coordinator::memory_log::MemoryLog;
use odradek_broker_core::coordinator::{Completion, InTransaction, Runtime, RuntimeConfig, Shard as _, Ticket};
use odradek_broker_core::group::{
    Assigned, Assignor, ConsumerConfig, ConsumerGroup, ConsumerRecord, GroupClient, GroupConfig, GroupQuery,
    GroupRecord, GroupRequest, GroupResponse, GroupShard, MemberState, MigrationPolicy, RebalanceHistory,
    ShareStateWork, TopicFilter,
};
use odradek_common::config::GroupLimits;
use odradek_common::rng::SplitMix64;
use odradek_common::time::{Instant, Now, Timestamp};
use odradek_common::{BrokerId, ErrorCode, Offset, ProducerEpoch, ProducerId, TopicId, Uuid};
use odradek_metadata::Image;
use odradek_metadata::proto::{self, record::Kind};
use odradek_records::{Batches, Compression, RecordBatchBuilder};
use odradek_wire::consumer_group_describe_response::{Assignment, DescribedGroup};
use odradek_wire::consumer_group_heartbeat_request::TopicPartitions;
use odradek_wire::join_group_request::JoinGroupRequestProtocol;
use odradek_wire::leave_group_request::MemberIdentity;
use odradek_wire::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use odradek_wire::offset_delete_request::{OffsetDeleteRequestPartition, OffsetDeleteRequestTopic};
use odradek_wire::offset_fetch_request::OffsetFetchRequestGroup;
use odradek_wire::{
    ConsumerGroupHeartbeatRequest, ConsumerProtocolAssignment, ConsumerProtocolSubscription, HeartbeatRequest,
    JoinGroupRequest, LeaveGroupRequest, OffsetCommitRequest, OffsetDeleteRequest, Str, SyncGroupRequest,
    decode_versioned_up_to, encode_versioned,
};

mod migration;
mod offsets;
mod output;
mod random;
mod share;
mod streams;

const RECORDS_BYTES_MAX: usize = 1 << 20;
const START_MS: i64 = 1_000_000;

fn limits(assignment_interval_ms: i32) -> GroupLimits {
    GroupLimits::with(&[("group.consumer.assignment.interval.ms", &assignment_interval_ms.to_string())])
}

fn config() -> GroupConfig {
    GroupConfig {
        broker_id: BrokerId(1),
        initial_rebalance_delay_ms: 0,
        session_timeout_min_ms: 1_000,
        session_timeout_max_ms: 60_000,
        size_max: 4,
        metadata_max: 100,
        retention_ms: 1_000_000,
        journal_entries_max: 32,
        journal_bytes_max: 16_384,
        journal_shard_bytes_max: 1 << 20,
        retention_check_interval: Duration::from_secs(600),
        share_size_max: 4,
        streams_size_max: 4,
        limits: limits(0),
        consumer: ConsumerConfig {
            assignors: Assignor::ALL.to_vec(),
            size_max: 4,
            migration: MigrationPolicy::Bidirectional,
            regex_refresh_interval_ms: 600_000,
        },
    }
}

/// One line per entry, followed by its causes and moves.
fn history_text(history: &RebalanceHistory) -> String {
    let name = |id: &Option<Arc<str>>| id.as_deref().unwrap_or("nobody").to_owned();
    let mut lines = vec![format!("since {} without {}", history.since_ms, history.dropped)];
    for entry in &history.entries {
        lines.push(format!(
            "{}: {} -> {} {} after {}ms, {} moved",
            entry.at_ms,
            entry.from_epoch,
            entry.to_epoch,
            entry.outcome.name(),
            entry.took_ms,
            entry.moved
        ));
        for cause in &entry.causes {
            let mut text = format!("  {}", cause.kind.name());
            if cause.member.is_some() {
                let _ = write!(text, " {} of {}", name(&cause.member), cause.client_id);
            }
            if let Some(instance_id) = &cause.instance_id {
                let _ = write!(text, " instance={instance_id}");
            }
            if !cause.detail.is_empty() {
                let _ = write!(text, ": {}", cause.detail);
            }
            lines.push(text);
        }
        if entry.causes_left_out > 0 {
            lines.push(format!("  and {} more", entry.causes_left_out));
        }
        for one in &entry.moves {
            let partitions: Vec<String> = one.partitions.iter().map(i32::to_string).collect();
            let from = name(&one.from);
            let to = name(&one.to);
            lines.push(format!("  {}:{} from {from} to {to}", one.topic, partitions.join(",")));
        }
    }
    lines.join("\n= ")
}

/// `[t:0,1 u:2]`
fn partitions_text(topics: impl Iterator<Item = (impl ToString, impl IntoIterator<Item: ToString>)>) -> String {
    let topics = topics.map(|(topic, indexes)| {
        let indexes: Vec<String> = indexes.into_iter().map(|index| index.to_string()).collect();
        format!("{}:{}", topic.to_string(), indexes.join(","))
    });
    format!("[{}]", topics.collect::<Vec<_>>().join(" "))
}

/// All that the records of a group say about its members.
fn members_text<K: Ord + Clone + std::fmt::Debug>(group: &ConsumerGroup<K>) -> String {
    let members: Vec<_> = group.members().map(|member| (member, group.target(&member.id))).collect();
    format!("{} {} {members:?}", group.epoch(), group.target_epoch())
}

struct Bench {
    config: GroupConfig,
    runtime: Runtime<GroupShard>,
    log: MemoryLog,
    rng: SplitMix64,
    now: Now,
    image: Image,
    next_topic: u8,
    next_ticket: u64,
    is_held: bool,
    shown: usize,
    /// Member ids that the coordinator has generated for classic members: `$1`, `$2`, ... in commands.
    learned: Vec<String>,
    /// The last answer.
    last: Option<GroupResponse>,
    /// The work for share coordinators that the last `share work` has begun.
    work: ShareStateWork,
    out: String,
}

/// The words of a command; those with an equals sign are options.
struct Words<'a> {
    plain: Vec<&'a str>,
    named: BTreeMap<&'a str, &'a str>,
}

impl<'a> Words<'a> {
    fn of(line: &'a str) -> Self {
        let mut plain = Vec::new();
        let mut named = BTreeMap::new();
        for word in line.split_whitespace() {
            match word.split_once('=') {
                Some((name, value)) => {
                    named.insert(name, value);
                }
                None => plain.push(word),
            }
        }
        Self { plain, named }
    }

    fn word(&self, n: usize) -> &'a str {
        self.plain.get(n).copied().unwrap_or_else(|| panic!("word {n} is missing in {:?}", self.plain))
    }

    fn number<T: std::str::FromStr>(&self, n: usize) -> T {
        self.word(n).parse().unwrap_or_else(|_| panic!("{} is no number", self.word(n)))
    }

    fn named_number<T: std::str::FromStr>(&self, name: &str, default: T) -> T {
        self.named.get(name).map_or(default, |value| value.parse().unwrap_or_else(|_| panic!("{name}={value}")))
    }

    fn text(&self, name: &str) -> Option<Str> {
        self.named.get(name).map(|value| Str::from(if *value == "-" { "" } else { value }))
    }

    fn group(&self) -> Str {
        self.text("group").unwrap_or_else(|| "g".into())
    }

    fn client(&self) -> GroupClient {
        GroupClient {
            client_id: self.named.get("client").copied().unwrap_or("app").to_owned(),
            host: "/127.0.0.1".to_owned(),
            api_version: self.named_number("version", 1),
            topics: self.named.get("hidden").map_or_else(TopicFilter::default, |hidden| {
                let hidden = hidden.to_string();
                TopicFilter::new(move |topic| topic != hidden)
            }),
        }
    }
}

fn runtime(config: &GroupConfig, image: &Image) -> Runtime<GroupShard> {
    let runtime = RuntimeConfig {
        write_timeout: Duration::from_secs(5),
        batch_bytes_max: 1 << 20,
        compression: Compression::default(),
    };
    Runtime::new(GroupShard::new(Arc::new(config.clone()), START_MS, Arc::new(image.clone())), runtime)
}

impl Bench {
    fn new() -> Self {
        let image = Image::new();
        let config = config();
        let mut bench = Self {
            runtime: runtime(&config, &image),
            config,
            log: MemoryLog::default(),
            rng: SplitMix64::new(1),
            now: Now { instant: Instant::default(), wall: Timestamp(START_MS) },
            image,
            next_topic: 1,
            next_ticket: 0,
            is_held: false,
            shown: 0,
            learned: Vec::new(),
            last: None,
            work: ShareStateWork::default(),
            out: String::new(),
        };
        bench.load();
        bench.out.clear();
        bench
    }

    fn load(&mut self) {
        self.runtime = self.loaded();
        let end = Offset(self.log.end);
        let done = self.runtime.loaded(end, end, self.now, &mut self.rng, &mut self.log);
        self.show(done, None);
    }

    fn loaded(&self) -> Runtime<GroupShard> {
        let mut runtime = runtime(&self.config, &self.image);
        for batch in self.log.batches.clone() {
            runtime.load(batch, RECORDS_BYTES_MAX).expect("a good log");
        }
        assert_eq!(runtime.skipped().count(), 0, "records that cannot be read");
        runtime
    }

    fn request(&mut self, request: GroupRequest) {
        let ticket = Ticket(self.next_ticket);
        self.next_ticket += 1;
        let refusal = request.refusal(&self.config).map(|refusal| (ticket, Ok(refusal)));
        let mut done = match refusal {
            Some(refusal) => vec![refusal],
            None => self.runtime.request(ticket, request, self.now, &mut self.rng, &mut self.log),
        };
        done.extend(self.commit());
        // Timers without a delay, which the driver's task would fire next.
        let due = self.runtime.on_time(self.now, &mut self.rng, &mut self.log);
        done.extend(due);
        done.extend(self.commit());
        self.show(done, Some(ticket));
    }

    fn commit(&mut self) -> Vec<Completion<GroupShard>> {
        if self.is_held {
            return Vec::new();
        }
        let end = Offset(self.log.end);
        self.runtime.on_high_watermark(end, self.now, &mut self.rng, &mut self.log)
    }

    fn topic(&self, name: &str) -> TopicId {
        self.image.topic_id(name).unwrap_or_else(|| panic!("there is no topic {name}"))
    }

    /// Changes the image and notifies the shard.
    fn change(&mut self, records: Vec<Kind>, name: &str, has_new: bool) {
        let records: Vec<_> = records.into_iter().map(|kind| proto::Record { kind: Some(kind) }).collect();
        let offset = self.image.offset() + 1;
        self.image.apply_records(&records, offset).expect("good records");
        let names = Arc::new(BTreeSet::<Arc<str>>::from([name.into()]));
        let image = Arc::new(self.image.clone());
        let request = GroupRequest::TopicsChanged { image, names, has_new };
        let ticket = Ticket(self.next_ticket);
        self.next_ticket += 1;
        let done = self.runtime.request(ticket, request, self.now, &mut self.rng, &mut self.log);
        assert_eq!(done, vec![(ticket, Ok(GroupResponse::Done))]);
    }

    fn partition_records(&self, id: TopicId, range: std::ops::Range<i32>) -> Vec<Kind> {
        let record = |partition| {
            Kind::Partition(proto::PartitionRecord {
                topic_id: id.0.to_vec(),
                partition,
                replicas: vec![1],
                isr: vec![1],
                leader: 1,
                ..Default::default()
            })
        };
        range.map(record).collect()
    }

    /// `t:0,1/u:2`; `-` for none.
    fn owned(&self, text: &str) -> Vec<TopicPartitions> {
        let topics = text.split('/').filter(|topic| *topic != "-");
        let topics = topics.map(|topic| {
            let (name, partitions) = topic.split_once(':').expect("a topic with partitions");
            TopicPartitions {
                topic_id: self.topic(name),
                partitions: partitions.split(',').map(|partition| partition.parse().expect("a partition")).collect(),
                ..Default::default()
            }
        });
        topics.collect()
    }

    fn beat(&mut self, words: &Words<'_>, member: &str, epoch: i32) {
        let joins = epoch == 0 && !words.named.contains_key("partial");
        let names = words.named.get("topics").or_else(|| words.plain.get(2).filter(|_| joins));
        let list = |names: &&str| names.split(',').filter(|name| *name != "-").map(Str::from).collect();
        let request = ConsumerGroupHeartbeatRequest {
            group_id: words.group(),
            member_id: if member == "-" { "".into() } else { member.into() },
            member_epoch: epoch,
            instance_id: words.text("instance"),
            rack_id: words.text("rack"),
            rebalance_timeout_ms: words.named_number("rebalance", if joins { 30_000 } else { -1 }),
            subscribed_topic_names: names.map(list),
            subscribed_topic_regex: words.text("regex"),
            server_assignor: words.text("assignor"),
            topic_partitions: match words.named.get("owned") {
                Some(owned) => Some(self.owned(owned)),
                None => joins.then(Vec::new),
            },
            ..Default::default()
        };
        let image = Arc::new(self.image.clone());
        self.request(GroupRequest::ConsumerHeartbeat(words.client(), image, request));
    }

    /// `txn=6` commits by TxnOffsetCommit of that version.
    fn commit_offsets(&mut self, words: &Words<'_>) {
        let (topic, partition) = words.word(3).rsplit_once('-').expect("topic-partition");
        let topic_id = self.image.topic_id(topic).unwrap_or_default();
        let partition = OffsetCommitRequestPartition {
            partition_index: partition.parse().expect("a partition"),
            committed_offset: words.named_number("offset", 7),
            committed_metadata: words.text("metadata"),
            ..Default::default()
        };
        let request = OffsetCommitRequest {
            group_id: words.group(),
            generation_id_or_member_epoch: words.number(2),
            member_id: if words.word(1) == "-" { "".into() } else { words.word(1).into() },
            group_instance_id: words.text("instance"),
            retention_time_ms: -1,
            topics: vec![OffsetCommitRequestTopic {
                name: topic.into(),
                topic_id,
                partitions: vec![partition],
                ..Default::default()
            }],
            ..Default::default()
        };
        if words.named.contains_key("txn") {
            let transaction = InTransaction { producer: ProducerId(9), epoch: ProducerEpoch(0), guard: None };
            let api_version = words.named_number("txn", 0);
            return self.request(GroupRequest::CommitInTransaction { transaction, request, api_version });
        }
        let client = GroupClient { api_version: words.named_number("version", 10), ..words.client() };
        self.request(GroupRequest::Commit(client, request));
    }

    // ---- the classic protocol ----

    /// `classic-join a range:t,u`, with `owned=t:0/u:1` in generation `owned-in=3`.
    fn classic_join(&mut self, words: &Words<'_>) {
        let offers = words.plain.get(2).copied().unwrap_or("range:t");
        let protocols = offers.split('/').map(|offer| {
            let (name, topics) = offer.split_once(':').expect("protocol:topics");
            let owned = words.named.get("owned").map(|owned| self.owned(owned)).unwrap_or_default();
            let subscription = ConsumerProtocolSubscription {
                topics: topics.split(',').map(Str::from).collect(),
                owned_partitions: (owned.iter())
                    .map(|topic| odradek_wire::consumer_protocol_subscription::TopicPartition {
                        topic: self.name(topic.topic_id).into(),
                        partitions: topic.partitions.clone(),
                    })
                    .collect(),
                generation_id: words.named_number("owned-in", -1),
                ..Default::default()
            };
            // An offer without topics, such as `range:`, has no metadata at all.
            let metadata =
                if topics.is_empty() { Bytes::new() } else { encode_versioned(&subscription, 3).expect("encoded") };
            JoinGroupRequestProtocol { name: name.into(), metadata, ..Default::default() }
        });
        let request = JoinGroupRequest {
            group_id: words.group(),
            session_timeout_ms: 10_000,
            rebalance_timeout_ms: 20_000,
            member_id: if words.word(1) == "-" { "".into() } else { words.word(1).into() },
            group_instance_id: words.text("instance"),
            protocol_type: words.text("type").unwrap_or_else(|| "consumer".into()),
            protocols: protocols.collect(),
            ..Default::default()
        };
        let client = GroupClient { api_version: words.named_number("version", 9), ..words.client() };
        self.request(GroupRequest::Join(client, request));
    }

    /// `classic-sync a 1 a=t:0 b=t:1`, with `data=…` of the assignor's own, and a `protocol=…` other than `range`
    fn classic_sync(&mut self, words: &Words<'_>) {
        let others = ["group", "instance", "data", "protocol"];
        let assignments = words.named.iter().filter(|(name, _)| !others.contains(name));
        let assignments = assignments.map(|(member, owned)| {
            let topics = self.owned(owned);
            let assignment = ConsumerProtocolAssignment {
                assigned_partitions: (topics.iter())
                    .map(|topic| odradek_wire::consumer_protocol_assignment::TopicPartition {
                        topic: self.name(topic.topic_id).into(),
                        partitions: topic.partitions.clone(),
                    })
                    .collect(),
                user_data: words.named.get("data").map(|data| Bytes::copy_from_slice(data.as_bytes())),
            };
            odradek_wire::sync_group_request::SyncGroupRequestAssignment {
                member_id: Str::from(*member),
                assignment: encode_versioned(&assignment, 3).expect("encoded"),
                ..Default::default()
            }
        });
        let request = SyncGroupRequest {
            group_id: words.group(),
            generation_id: words.number(2),
            member_id: words.word(1).into(),
            group_instance_id: words.text("instance"),
            protocol_type: Some("consumer".into()),
            protocol_name: words.text("protocol").or_else(|| Some("range".into())),
            assignments: assignments.collect(),
            ..Default::default()
        };
        self.request(GroupRequest::Sync(request));
    }

    // ---- one command ----

    fn run(&mut self, line: &str) {
        let words = Words::of(line);
        match words.word(0) {
            "topic" => {
                let id = Uuid([self.next_topic; 16]);
                self.next_topic += 1;
                let name = words.word(1);
                let head = Kind::Topic(proto::TopicRecord { name: name.to_owned(), topic_id: id.0.to_vec() });
                let partitions = self.partition_records(id, 0..words.number(2));
                self.change([vec![head], partitions].concat(), name, true);
            }
            "grow" => {
                let id = self.topic(words.word(1));
                let from = self.image.topic(id).map_or(0, |topic| topic.partition_count());
                let records = self.partition_records(id, from..words.number(2));
                self.change(records, words.word(1), false);
            }
            "drop" => {
                let topic_id = self.topic(words.word(1)).0.to_vec();
                let record = Kind::RemoveTopic(proto::RemoveTopicRecord { topic_id });
                self.change(vec![record], words.word(1), false);
            }
            "config" | "broker-config" => {
                let (resource_type, resource_name) = if words.word(0) == "config" { (32, "g") } else { (4, "1") };
                let record = Kind::Config(proto::ConfigRecord {
                    resource_type,
                    resource_name: resource_name.to_owned(),
                    name: words.word(1).to_owned(),
                    value: Some(words.word(2).to_owned()),
                });
                self.change(vec![record], "", false);
            }
            "policy" => {
                self.config.consumer.migration = match words.word(1) {
                    "bidirectional" => MigrationPolicy::Bidirectional,
                    "upgrade" => MigrationPolicy::Upgrade,
                    "downgrade" => MigrationPolicy::Downgrade,
                    _ => MigrationPolicy::Disabled,
                };
                self.load();
            }
            "assignors" => {
                self.config.consumer.assignors = words.word(1).split(',').filter_map(Assignor::by_name).collect();
                self.load();
            }
            "delay" => {
                self.config.initial_rebalance_delay_ms = words.number(1);
                self.load();
            }
            "interval" => {
                self.config.limits = limits(words.number(1));
                self.load();
            }
            "join" => self.beat(&words, words.word(1), 0),
            "beat" => self.beat(&words, words.word(1), words.number(2)),
            "leave" => self.beat(&words, words.word(1), -1),
            "away" => self.beat(&words, words.word(1), -2),
            "commit" => self.commit_offsets(&words),
            "fetch" => {
                let request = OffsetFetchRequestGroup {
                    group_id: words.group(),
                    member_id: (words.word(1) != "-").then(|| words.word(1).into()),
                    member_epoch: words.number(2),
                    topics: None,
                    ..Default::default()
                };
                let answer = self.runtime.query(GroupQuery::Fetch(request), self.now);
                let text = self.answer_text(answer);
                let _ = writeln!(self.out, "= {text}");
            }
            "describe" => {
                let ids = match words.plain.len() {
                    1 => vec!["g".into()],
                    _ => words.plain[1..].iter().map(|id| Str::from(*id)).collect(),
                };
                self.request(GroupRequest::ConsumerDescribe(ids));
            }
            "history" => {
                let group = words.plain.get(1).map_or("g".into(), |id| Str::from(*id));
                self.request(GroupRequest::History(group));
            }
            "journal" => {
                self.config.journal_entries_max = words.named_number("entries", 32);
                self.config.journal_bytes_max = words.named_number("bytes", 16_384);
                self.load();
            }
            "journals" => {
                let _ = writeln!(self.out, "= {} groups have one", self.runtime.shard().journal_count());
            }
            "all-committed" | "all-assigned" => {
                let committed = GroupQuery::Committed { image: Arc::new(self.image.clone()), after: None };
                let query = if words.word(0) == "all-assigned" { GroupQuery::Assigned } else { committed };
                let answer = self.runtime.query(query, self.now);
                let text = self.answer_text(answer);
                let _ = writeln!(self.out, "= {text}");
            }
            "list" | "classic-describe" => {
                let list = |name: &str| words.named.get(name).map_or_else(Vec::new, |value| vec![Str::from(*value)]);
                let query = match words.word(0) {
                    "list" => GroupQuery::List { states: list("state"), types: list("type") },
                    _ => GroupQuery::Describe {
                        groups: vec![words.group()],
                        api_version: words.named_number("version", 6),
                    },
                };
                let answer = self.runtime.query(query, self.now);
                let text = self.answer_text(answer);
                let _ = writeln!(self.out, "= {text}");
            }
            "delete" => self.request(GroupRequest::Delete(vec![words.word(1).into()])),
            "delete-offset" => {
                let (topic, partition) = words.word(1).rsplit_once('-').expect("topic-partition");
                let request = OffsetDeleteRequest {
                    group_id: words.group(),
                    topics: vec![OffsetDeleteRequestTopic {
                        name: topic.into(),
                        partitions: vec![OffsetDeleteRequestPartition {
                            partition_index: partition.parse().expect("a partition"),
                        }],
                    }],
                };
                self.request(GroupRequest::DeleteOffsets(Arc::default(), request));
            }
            "classic-join" => self.classic_join(&words),
            "classic-sync" => self.classic_sync(&words),
            "classic-beat" => {
                let request = HeartbeatRequest {
                    group_id: words.group(),
                    generation_id: words.number(2),
                    member_id: words.word(1).into(),
                    group_instance_id: words.text("instance"),
                    ..Default::default()
                };
                self.request(GroupRequest::Heartbeat(request));
            }
            "classic-leave" => {
                let members = vec![MemberIdentity {
                    member_id: if words.word(1) == "-" { "".into() } else { words.word(1).into() },
                    group_instance_id: words.text("instance"),
                    reason: words.text("reason"),
                    ..Default::default()
                }];
                self.request(GroupRequest::Leave(LeaveGroupRequest {
                    group_id: words.group(),
                    members,
                    ..Default::default()
                }));
            }
            "wait" => {
                let end = self.now.instant + Duration::from_millis(words.number(1));
                while let Some(deadline) = self.runtime.next_deadline().filter(|deadline| *deadline <= end) {
                    self.set_time(deadline.max(self.now.instant));
                    let mut done = self.runtime.on_time(self.now, &mut self.rng, &mut self.log);
                    done.extend(self.commit());
                    self.show(done, None);
                }
                self.set_time(end);
            }
            "set-back" => self.now.wall.0 -= words.number::<i64>(1),
            "share" => self.run_share(&words),
            "streams" => self.run_streams(&words),
            "keep" | "restore" | "purge" => self.change_deleted_topic(&words),
            "compact" => self.compact(words.named.contains_key("racing")),
            "reload" => self.load(),
            "hold" => self.is_held = true,
            "release" => {
                self.is_held = false;
                let done = self.commit();
                self.show(done, None);
            }
            "refuse" => {
                let all = (0..200).map(ErrorCode::from_code);
                self.log.refuse = all.into_iter().find(|code| code.to_string() == words.word(1));
                assert!(self.log.refuse.is_some(), "{} is no error", words.word(1));
            }
            "accept" => self.log.refuse = None,
            other => panic!("{other} is no command"),
        }
        self.check();
    }

    /// `keep 1` deletes the first topic of the script so that `restore 1 NAME` brings it back, until `purge 1`.
    fn change_deleted_topic(&mut self, words: &Words<'_>) {
        let id = Uuid([words.number(1); 16]);
        let topic_id = id.0.to_vec();
        let record = match words.word(0) {
            "keep" => Kind::KeepTopic(proto::KeepTopicRecord { topic_id, ..Default::default() }),
            "purge" => Kind::PurgeTopic(proto::PurgeTopicRecord { topic_id }),
            _ => {
                Kind::RestoreTopic(proto::RestoreTopicRecord { topic_id, name: words.word(2).into(), leader_epoch: 1 })
            }
        };
        self.change(vec![record], "", false);
        if words.word(0) == "purge" {
            self.request(GroupRequest::TopicsDeleted([(id, "".into())].into()));
        }
    }

    /// Loads the log after a compaction that has removed all tombstones. If it `is_racing` with the load, that has read the older
    /// values already.
    fn compact(&mut self, is_racing: bool) {
        let batches = std::mem::take(&mut self.log).batches.into_iter().flat_map(Batches::new);
        let mut kept = Vec::new();
        for batch in batches {
            for record in batch.expect("a batch").records(RECORDS_BYTES_MAX).expect("records") {
                let record = record.expect("a record");
                kept.retain(|(_, key, _)| is_racing || *key != record.key);
                kept.extend(record.value.map(|value| (record.timestamp, record.key, value)));
            }
        }
        let mut builder = RecordBatchBuilder::new();
        for (timestamp, key, value) in &kept {
            builder.append(*timestamp, key.as_deref(), Some(value));
        }
        self.log.batches.push(builder.build().expect("a batch"));
        self.log.end = kept.len() as i64;
        self.shown = 1;
        self.load();
    }

    fn set_time(&mut self, to: Instant) {
        let passed = to.saturating_since(self.now.instant).as_millis() as i64;
        self.now = Now { instant: to, wall: Timestamp(self.now.wall.0 + passed) };
    }

    /// Checks the invariants.
    fn check(&self) {
        let fresh = self.loaded();
        share::check(self.runtime.shard(), fresh.shard());
        streams::check(self.runtime.shard(), fresh.shard());
        for id in ["g", "h"] {
            let own = self.runtime.shard().consumer_group(id);
            let new = fresh.shard().consumer_group(id);
            assert_eq!(own.map(members_text), new.map(members_text), "a new leader would load another state of {id}");
            let Some(group) = own else { continue };
            assert!(self.runtime.shard().group(id).is_none(), "{id} is a group of both kinds");
            let mut owners = BTreeMap::new();
            for member in group.members() {
                for partition in member.current.held() {
                    let other = owners.insert(partition, member.id.clone());
                    assert!(other.is_none(), "{partition:?} is held by {} and {other:?}", member.id);
                    assert_eq!(group.owner(partition.0, partition.1), Some(&member.id));
                }
            }
        }
    }
}

#[test]
fn scripts() {
    crate::check_scripts("consumer_groups", run_script);
}

fn run_script(text: &str) -> String {
    let mut bench = Bench::new();
    let mut found = String::new();
    for line in text.lines() {
        if ["= ", "+ ", "# "].iter().any(|mark| line.starts_with(mark)) {
            continue;
        }
        let _ = writeln!(found, "{line}");
        if line == "new" {
            bench = Bench::new();
        } else if !line.trim().is_empty() && !line.starts_with("//") {
            let named = (1..=bench.learned.len())
                .rev()
                .fold(line.to_owned(), |line, n| line.replace(&format!("${n}"), &bench.learned[n - 1]));
            bench.run(&named);
            found.push_str(&std::mem::take(&mut bench.out));
        }
    }
    found
}
