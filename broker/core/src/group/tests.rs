//! Tests of groups on a log in memory: sequences of requests and delays, and the state that a new leader would load.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use odradek_common::config::GroupLimits;
use odradek_common::rng::{Rng, SplitMix64};
use odradek_common::time::{Instant, Now, Timestamp};
use odradek_common::{BrokerId, ErrorCode, LeaderEpoch, Offset, ProducerEpoch, ProducerId, TopicId, Uuid};
use odradek_records::{Compression, EndTxnMarker, RecordBatchBuilder};
use odradek_wire::join_group_request::JoinGroupRequestProtocol;
use odradek_wire::leave_group_request::MemberIdentity;
use odradek_wire::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use odradek_wire::offset_delete_request::{OffsetDeleteRequestPartition, OffsetDeleteRequestTopic};
use odradek_wire::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use odradek_wire::sync_group_request::SyncGroupRequestAssignment;
use odradek_wire::{
    ConsumerProtocolSubscription, HeartbeatRequest, JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest,
    OffsetCommitRequest, OffsetDeleteRequest, Str, SyncGroupRequest, encode_versioned,
};

use super::*;
use crate::coordinator::memory_log::MemoryLog;
use crate::coordinator::{InTransaction, Runtime, RuntimeConfig, Ticket, TransactionEnd};

mod admin;
mod commits;
mod consumer;
mod deleted_topics;
mod expiry;
mod failures;
mod malformed;
mod mirrored;
mod random;
mod rebalances;
mod static_members;
mod transactions;

type Answer = Result<GroupResponse, ErrorCode>;

/// A coordinator on one replica. Records are committed at once, unless `holds`.
struct Bench {
    runtime: Runtime<GroupShard>,
    log: MemoryLog,
    rng: SplitMix64,
    now: Now,
    next: u64,
    answers: BTreeMap<u64, Answer>,
    holds: bool,
    config: Arc<GroupConfig>,
}

fn config() -> GroupConfig {
    GroupConfig {
        broker_id: BrokerId(1),
        initial_rebalance_delay_ms: 3_000,
        session_timeout_min_ms: 1_000,
        session_timeout_max_ms: 60_000,
        size_max: 100,
        metadata_max: 10,
        retention_ms: 1_000_000,
        journal_entries_max: 32,
        journal_bytes_max: 16_384,
        journal_shard_bytes_max: 1 << 20,
        retention_check_interval: Duration::from_secs(600),
        share_size_max: 4,
        streams_size_max: 4,
        limits: GroupLimits::with(&[("group.consumer.assignment.interval.ms", "0")]),
        consumer: consumer::config(),
    }
}

impl Bench {
    fn new(config: GroupConfig) -> Self {
        Self::over(config, Vec::new(), Now { instant: Instant::default(), wall: Timestamp(1_000_000) })
    }

    /// A new leader of this log.
    fn over(config: GroupConfig, batches: Vec<Bytes>, now: Now) -> Self {
        Self::over_lagging(config, batches, now, 0)
    }

    /// A new leader whose high watermark stays this many records behind the end of its log.
    fn over_lagging(config: GroupConfig, batches: Vec<Bytes>, now: Now, lag: i64) -> Self {
        let config = Arc::new(config);
        let runtime_config = RuntimeConfig {
            write_timeout: Duration::from_secs(5),
            batch_bytes_max: 1 << 20,
            compression: Compression::default(),
        };
        let mut runtime = Runtime::new(GroupShard::new(config.clone(), now.wall.0, Arc::default()), runtime_config);
        for batch in &batches {
            runtime.load(batch.clone(), 1 << 24).expect("a good log");
        }
        let end = runtime.written();
        let mut bench = Self {
            runtime,
            log: MemoryLog { batches, end: end.0, ..MemoryLog::default() },
            rng: SplitMix64::new(7),
            now,
            next: 0,
            answers: BTreeMap::new(),
            holds: lag > 0,
            config,
        };
        let done = bench.runtime.loaded(end, end.plus(-lag), bench.now, &mut bench.rng, &mut bench.log);
        bench.take(done);
        bench
    }

    fn failover(&self) -> Self {
        Self::over((*self.config).clone(), self.log.batches.clone(), self.now)
    }

    fn take(&mut self, done: Vec<(Ticket, Answer)>) {
        for (ticket, answer) in done {
            assert!(self.answers.insert(ticket.0, answer).is_none(), "{ticket:?} is answered twice");
        }
        if !self.holds && self.log.end > 0 {
            let end = Offset(self.log.end);
            let done = self.runtime.on_high_watermark(end, self.now, &mut self.rng, &mut self.log);
            if !done.is_empty() {
                self.take(done);
            }
        }
    }

    fn send(&mut self, request: GroupRequest) -> u64 {
        let ticket = self.next;
        self.next += 1;
        let done = self.runtime.request(Ticket(ticket), request, self.now, &mut self.rng, &mut self.log);
        self.take(done);
        ticket
    }

    fn ask(&mut self, request: GroupRequest) -> Answer {
        let ticket = self.send(request);
        self.answer(ticket).expect("an answer at once")
    }

    fn answer(&mut self, ticket: u64) -> Option<Answer> {
        self.answers.remove(&ticket)
    }

    /// Advances the clock and fires due timers on the way.
    fn pass(&mut self, ms: u64) {
        let end = self.now.instant + Duration::from_millis(ms);
        while let Some(deadline) = self.runtime.next_deadline().filter(|deadline| *deadline <= end) {
            self.set_time(deadline.max(self.now.instant));
            let done = self.runtime.on_time(self.now, &mut self.rng, &mut self.log);
            self.take(done);
        }
        self.set_time(end);
    }

    /// Advances the clock only until a reply arrives, because sessions start then.
    fn pass_until(&mut self, ticket: u64) {
        let limit = self.now.instant + Duration::from_secs(30);
        while !self.answers.contains_key(&ticket) {
            assert!(self.now.instant < limit, "no answer");
            self.pass(500);
        }
    }

    fn set_time(&mut self, to: Instant) {
        let passed = to.saturating_since(self.now.instant).as_millis() as i64;
        self.now = Now { instant: to, wall: Timestamp(self.now.wall.0 + passed) };
    }

    // ---- members ----

    fn join(&mut self, member: &str, instance: Option<&str>) -> u64 {
        self.join_with(member, instance, &[("range", &["t"])], 9)
    }

    fn join_with(&mut self, member: &str, instance: Option<&str>, offers: &[(&str, &[&str])], version: i16) -> u64 {
        let protocols = offers.iter().map(|(name, topics)| JoinGroupRequestProtocol {
            name: Str::from(*name),
            metadata: subscription(topics),
            ..Default::default()
        });
        let request = JoinGroupRequest {
            group_id: "g".into(),
            session_timeout_ms: 10_000,
            rebalance_timeout_ms: 20_000,
            member_id: member.into(),
            group_instance_id: instance.map(Str::from),
            protocol_type: "consumer".into(),
            protocols: protocols.collect(),
            ..Default::default()
        };
        let client = GroupClient {
            client_id: "app".into(),
            host: "/127.0.0.1".into(),
            api_version: version,
            ..GroupClient::default()
        };
        self.send(GroupRequest::Join(client, request))
    }

    /// Requests a member id and joins with it.
    fn join_new(&mut self) -> (String, u64) {
        let ticket = self.join("", None);
        let (error, response) = joined(self.answer(ticket));
        assert_eq!(error, ErrorCode::MemberIdRequired);
        let id = response.member_id.to_string();
        let ticket = self.join(&id, None);
        (id, ticket)
    }

    fn sync(&mut self, member: &str, generation: i32, assignments: &[(&str, &str)]) -> u64 {
        let assignments = assignments.iter().map(|(member, assignment)| SyncGroupRequestAssignment {
            member_id: Str::from(*member),
            assignment: Bytes::copy_from_slice(assignment.as_bytes()),
            ..Default::default()
        });
        let request = SyncGroupRequest {
            group_id: "g".into(),
            generation_id: generation,
            member_id: member.into(),
            protocol_type: Some("consumer".into()),
            protocol_name: Some("range".into()),
            assignments: assignments.collect(),
            ..Default::default()
        };
        self.send(GroupRequest::Sync(request))
    }

    fn beat(&mut self, member: &str, generation: i32) -> ErrorCode {
        self.beat_as(member, None, generation)
    }

    fn beat_as(&mut self, member: &str, instance: Option<&str>, generation: i32) -> ErrorCode {
        let request = HeartbeatRequest {
            group_id: "g".into(),
            generation_id: generation,
            member_id: member.into(),
            group_instance_id: instance.map(Str::from),
            ..Default::default()
        };
        match self.ask(GroupRequest::Heartbeat(request)) {
            Ok(GroupResponse::Heartbeat(response)) => ErrorCode::from_code(response.error_code),
            other => panic!("{other:?}"),
        }
    }

    fn leave(&mut self, members: &[(&str, Option<&str>)]) -> Vec<ErrorCode> {
        let members = members.iter().map(|(member, instance)| MemberIdentity {
            member_id: Str::from(*member),
            group_instance_id: instance.map(Str::from),
            ..Default::default()
        });
        let request = LeaveGroupRequest { group_id: "g".into(), members: members.collect(), ..Default::default() };
        match self.ask(GroupRequest::Leave(request)) {
            Ok(GroupResponse::Leave(response)) => {
                response.members.iter().map(|member| ErrorCode::from_code(member.error_code)).collect()
            }
            other => panic!("{other:?}"),
        }
    }

    /// A stable group of `count` members: their ids, the leader first.
    fn stable(&mut self, count: usize) -> Vec<String> {
        let joins: Vec<_> = (0..count).map(|_| self.join_new()).collect();
        self.pass_until(joins[0].1);
        let leader = joined(self.answer(joins[0].1)).1.leader.to_string();
        let mut ids: Vec<_> = joins.into_iter().map(|(id, _)| id).collect();
        ids.sort_by_key(|id| *id != leader);
        let generation = self.group().generation;
        self.assign(&ids, generation);
        ids
    }

    fn assign(&mut self, ids: &[String], generation: i32) {
        let parts: Vec<_> = ids.iter().map(|id| (id.as_str(), id.as_str())).collect();
        let syncs: Vec<_> = (ids.iter().enumerate())
            .rev()
            .map(|(n, id)| (id.clone(), self.sync(id, generation, if n == 0 { &parts } else { &[] })))
            .collect();
        for (id, ticket) in syncs {
            let (error, assignment) = synced(self.answer(ticket));
            assert_eq!((error, assignment), (ErrorCode::None, id));
        }
        assert_eq!(self.group().state(), ClassicState::Stable);
    }

    fn group(&self) -> &ClassicGroup {
        self.runtime.shard().group("g").expect("the group is there")
    }

    // ---- offsets ----

    fn commit(&mut self, member: &str, generation: i32, offset: i64) -> Result<ErrorCode, ErrorCode> {
        let ticket = self.send(commit_request("g", member, generation, &[("t", 0, offset)]));
        match self.answer(ticket).expect("an answer at once") {
            Ok(GroupResponse::Commit(response)) => {
                Ok(ErrorCode::from_code(response.topics[0].partitions[0].error_code))
            }
            Err(error) => Err(error),
            other => panic!("{other:?}"),
        }
    }

    fn committed(&self) -> i64 {
        let GroupResponse::Fetch(fetched) = self.runtime.query(GroupQuery::Fetch(fetch_request("g")), self.now) else {
            panic!("another answer");
        };
        fetched.topics[0].partitions[0].committed_offset
    }

    fn end_transaction(&mut self, producer: ProducerId, is_commit: bool) {
        let marker = EndTxnMarker { is_commit, coordinator_epoch: 1 };
        let ticket = Ticket(u64::MAX);
        let end = TransactionEnd { producer, epoch: ProducerEpoch(0), marker, bumped: false, decision: None };
        let done = self.runtime.end_transaction(ticket, end, GroupResponse::Done, self.now, &mut self.log);
        self.take(done);
        self.answers.remove(&u64::MAX);
    }
}

fn commit_request(group: &str, member: &str, generation: i32, offsets: &[(&str, i32, i64)]) -> GroupRequest {
    let topics = offsets.iter().map(|(topic, partition, offset)| OffsetCommitRequestTopic {
        name: Str::from(*topic),
        partitions: vec![OffsetCommitRequestPartition {
            partition_index: *partition,
            committed_offset: *offset,
            committed_metadata: Some("note".into()),
            ..Default::default()
        }],
        ..Default::default()
    });
    let request = OffsetCommitRequest {
        group_id: group.into(),
        member_id: member.into(),
        generation_id_or_member_epoch: generation,
        topics: topics.collect(),
        ..Default::default()
    };
    GroupRequest::Commit(GroupClient { api_version: 9, ..GroupClient::default() }, request)
}

fn fetch_request(group: &str) -> OffsetFetchRequestGroup {
    OffsetFetchRequestGroup {
        group_id: group.into(),
        topics: Some(vec![OffsetFetchRequestTopics {
            name: "t".into(),
            partition_indexes: vec![0],
            ..Default::default()
        }]),
        ..Default::default()
    }
}

fn subscription(topics: &[&str]) -> Bytes {
    let topics = topics.iter().map(|topic| Str::from(*topic)).collect();
    encode_versioned(&ConsumerProtocolSubscription { topics, ..Default::default() }, 1).expect("encoded")
}

fn joined(answer: Option<Answer>) -> (ErrorCode, JoinGroupResponse) {
    match answer {
        Some(Ok(GroupResponse::Join(response))) => (ErrorCode::from_code(response.error_code), response),
        Some(Err(error)) => (error, JoinGroupResponse::default()),
        other => panic!("{other:?}"),
    }
}

fn synced(answer: Option<Answer>) -> (ErrorCode, String) {
    match answer {
        Some(Ok(GroupResponse::Sync(response))) => {
            (ErrorCode::from_code(response.error_code), String::from_utf8_lossy(&response.assignment).into_owned())
        }
        Some(Err(error)) => (error, String::new()),
        other => panic!("{other:?}"),
    }
}
