//! Random tests of groups whose consumers restart with the other protocol, while coordinators fail and records are refused,
//! committed late or lost. No partition ever has two owners, and after the faults end every partition is read again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use odradek_broker_core::coordinator::{Completion, Ticket};
use odradek_broker_core::group::{GroupClient, GroupRequest, GroupResponse, GroupShard, MigrationPolicy};
use odradek_common::rng::{Rng as _, SplitMix64};
use odradek_common::{ErrorCode, Offset, TopicId};
use odradek_wire::consumer_protocol_assignment::TopicPartition;
use odradek_wire::join_group_request::JoinGroupRequestProtocol;
use odradek_wire::leave_group_request::MemberIdentity;
use odradek_wire::sync_group_request::SyncGroupRequestAssignment;
use odradek_wire::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, HeartbeatRequest, JoinGroupRequest, JoinGroupResponse,
    LeaveGroupRequest, Str, SyncGroupRequest, decode_versioned_up_to, encode_versioned,
};

use super::Bench;
use super::random::Consumer;

/// The reply that a classic consumer waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    Out,
    Joining(Ticket),
    Syncing(Ticket),
    Live,
}

/// A consumer with its partitions. A restart may change its `group.protocol`.
#[derive(Debug)]
struct Client {
    consumer: Consumer,
    is_classic: bool,
    phase: Phase,
    /// The partitions that the leader of a classic group assigned last. It rejoins when the topics' partitions change.
    leads: Option<BTreeMap<&'static str, i32>>,
}

struct World {
    bench: Bench,
    /// The high watermark; records below it survive every failure.
    committed: i64,
    /// Whether all consumers speak the classic protocol; absent if restarts change their protocols.
    all_are_classic: Option<bool>,
    clients: Vec<Client>,
    answers: BTreeMap<Ticket, Result<GroupResponse, ErrorCode>>,
}

const TOPICS: [&str; 2] = ["t", "u"];

impl World {
    fn new(rng: &mut SplitMix64) -> Self {
        let mut bench = Bench::new();
        (bench.config.size_max, bench.config.consumer.size_max) = (10, 10);
        bench.config.limits = super::limits([0, 1_000][rng.below(2) as usize]);
        bench.config.consumer.migration =
            [MigrationPolicy::Bidirectional, MigrationPolicy::Upgrade][rng.below(2) as usize];
        bench.load();
        TOPICS.iter().for_each(|topic| bench.run(&format!("topic {topic} 3")));
        let all_are_classic = [None, None, Some(true), Some(false)][rng.below(4) as usize];
        let is_classic = |n: usize| all_are_classic.unwrap_or(n.is_multiple_of(2));
        let client = |n: usize| Client {
            consumer: Consumer {
                id: if is_classic(n) { String::new() } else { format!("c{n}") },
                instance: (n < 2).then(|| format!("i{n}")),
                topics: if n == 3 { vec!["u"] } else { TOPICS.to_vec() },
                ..Consumer::default()
            },
            is_classic: is_classic(n),
            phase: Phase::Out,
            leads: None,
        };
        let clients = (0..4).map(client).collect();
        Self { bench, committed: 0, all_are_classic, clients, answers: BTreeMap::new() }
    }

    fn take(&mut self, done: Vec<Completion<GroupShard>>) {
        self.answers.extend(done);
        let mut committed = -1;
        while committed < self.bench.log.end {
            committed = self.bench.log.end;
            let done = self.bench.commit();
            self.answers.extend(done);
        }
        if !self.bench.is_held {
            self.committed = committed;
        }
        self.bench.runtime.take_notes();
    }

    fn send(&mut self, request: GroupRequest) -> Ticket {
        let bench = &mut self.bench;
        let ticket = Ticket(bench.next_ticket);
        bench.next_ticket += 1;
        let done = bench.runtime.request(ticket, request, bench.now, &mut bench.rng, &mut bench.log);
        self.take(done);
        ticket
    }

    fn pass(&mut self, ms: u64) {
        let end = self.bench.now.instant + Duration::from_millis(ms);
        while let Some(deadline) = self.bench.runtime.next_deadline().filter(|deadline| *deadline <= end) {
            let bench = &mut self.bench;
            bench.set_time(deadline.max(bench.now.instant));
            let done = bench.runtime.on_time(bench.now, &mut bench.rng, &mut bench.log);
            self.take(done);
        }
        self.bench.set_time(end);
    }

    /// Another coordinator takes over. It loads the log and knows no open request. Uncommitted records may be lost.
    fn fail_over(&mut self, loses_uncommitted: bool) {
        let bench = &mut self.bench;
        if loses_uncommitted {
            let first = |batch: &Bytes| i64::from_be_bytes(batch[..8].try_into().expect("a batch"));
            bench.log.batches.retain(|batch| first(batch) < self.committed);
            bench.log.end = self.committed;
        }
        bench.is_held = false;
        bench.runtime = bench.loaded();
        let end = Offset(bench.log.end);
        let done = bench.runtime.loaded(end, end, bench.now, &mut bench.rng, &mut bench.log);
        self.take(done);
        for client in &self.clients {
            if let Phase::Joining(ticket) | Phase::Syncing(ticket) = client.phase {
                self.answers.entry(ticket).or_insert(Err(ErrorCode::NotCoordinator));
            }
        }
    }

    fn partition_count(&self, topic: &str) -> i32 {
        self.bench.image.topic_by_name(topic).map_or(0, |topic| topic.partition_count())
    }

    // ---- consumers ----

    fn live(&mut self, n: usize) {
        if self.clients[n].is_classic { self.live_as_classic(n) } else { self.live_as_consumer(n) }
    }

    fn live_as_consumer(&mut self, n: usize) {
        let consumer = &mut self.clients[n].consumer;
        if let Some(told) = consumer.told.take() {
            consumer.owned = told;
        }
        let request = consumer.request(true, false);
        let client = GroupClient { api_version: 1, ..GroupClient::default() };
        let image = Arc::new(self.bench.image.clone());
        let ticket = self.send(GroupRequest::ConsumerHeartbeat(client, image, request));
        let consumer = &mut self.clients[n].consumer;
        let response = match self.answers.remove(&ticket) {
            Some(Ok(GroupResponse::ConsumerHeartbeat(response))) => response,
            // The consumer gave up waiting for this reply.
            None | Some(Err(_)) => return consumer.has_missed = true,
            other => panic!("{other:?}"),
        };
        consumer.has_missed = false;
        match ErrorCode::from_code(response.error_code) {
            ErrorCode::None => consumer.accept(response),
            ErrorCode::FencedMemberEpoch | ErrorCode::UnknownMemberId | ErrorCode::GroupIdNotFound => consumer.forget(),
            // To the group, the consumer's former incarnation is still a member.
            ErrorCode::UnreleasedInstanceId => {}
            other => panic!("{other} {:?}", response.error_message),
        }
    }

    fn live_as_classic(&mut self, n: usize) {
        match self.clients[n].phase {
            Phase::Out => {
                let ticket = self.send_join(n);
                self.clients[n].phase = Phase::Joining(ticket);
            }
            Phase::Joining(ticket) => match self.answers.remove(&ticket) {
                None => {}
                Some(Ok(GroupResponse::Join(response))) if response.error_code == 0 => {
                    let ticket = self.joined(n, &response);
                    self.clients[n].phase = Phase::Syncing(ticket);
                }
                Some(Ok(GroupResponse::Join(response))) => {
                    let error = ErrorCode::from_code(response.error_code);
                    if error == ErrorCode::MemberIdRequired {
                        self.clients[n].consumer.id = response.member_id.to_string();
                        self.clients[n].phase = Phase::Out;
                    } else {
                        self.clients[n].on_error(error);
                    }
                }
                Some(Err(error)) => self.clients[n].on_error(error),
                other => panic!("{other:?}"),
            },
            Phase::Syncing(ticket) => match self.answers.remove(&ticket) {
                None => {}
                Some(Ok(GroupResponse::Sync(response))) if response.error_code == 0 => {
                    let (_, assigned): (_, ConsumerProtocolAssignment) =
                        decode_versioned_up_to(response.assignment).expect("an assignment");
                    let topics = assigned.assigned_partitions.iter();
                    let ids = topics.map(|topic| (self.bench.topic(&topic.topic), &topic.partitions));
                    let owned = ids.flat_map(|(id, partitions)| partitions.iter().map(move |p| (id, *p))).collect();
                    self.clients[n].consumer.owned = owned;
                    self.clients[n].phase = Phase::Live;
                }
                Some(Ok(GroupResponse::Sync(response))) => {
                    self.clients[n].on_error(ErrorCode::from_code(response.error_code));
                }
                Some(Err(error)) => self.clients[n].on_error(error),
                other => panic!("{other:?}"),
            },
            Phase::Live => {
                let leads = self.clients[n].leads.as_ref();
                if leads.is_some_and(|leads| leads.iter().any(|(topic, n)| self.partition_count(topic) != *n)) {
                    return self.clients[n].on_error(ErrorCode::RebalanceInProgress);
                }
                let consumer = &self.clients[n].consumer;
                let request = HeartbeatRequest {
                    group_id: "g".into(),
                    generation_id: consumer.epoch,
                    member_id: consumer.id.as_str().into(),
                    group_instance_id: consumer.instance.as_deref().map(Str::from),
                    ..Default::default()
                };
                let ticket = self.send(GroupRequest::Heartbeat(request));
                match self.answers.remove(&ticket) {
                    Some(Ok(GroupResponse::Heartbeat(response))) if response.error_code != 0 => {
                        self.clients[n].on_error(ErrorCode::from_code(response.error_code));
                    }
                    // The consumer retries.
                    _ => {}
                }
            }
        }
    }

    fn send_join(&mut self, n: usize) -> Ticket {
        let consumer = &self.clients[n].consumer;
        let topics = consumer.topics.iter().map(|topic| Str::from(*topic)).collect();
        let subscription = ConsumerProtocolSubscription { topics, ..Default::default() };
        let request = JoinGroupRequest {
            group_id: "g".into(),
            session_timeout_ms: 10_000,
            rebalance_timeout_ms: 20_000,
            member_id: consumer.id.as_str().into(),
            group_instance_id: consumer.instance.as_deref().map(Str::from),
            protocol_type: "consumer".into(),
            protocols: vec![JoinGroupRequestProtocol {
                name: "range".into(),
                metadata: encode_versioned(&subscription, 3).expect("encoded"),
                ..Default::default()
            }],
            ..Default::default()
        };
        self.send(GroupRequest::Join(GroupClient { api_version: 9, ..GroupClient::default() }, request))
    }

    /// The consumer has joined a generation. The leader assigns each partition to one member that subscribes to its topic.
    fn joined(&mut self, n: usize, response: &JoinGroupResponse) -> Ticket {
        let is_leader = !response.leader.is_empty() && response.leader == response.member_id;
        let members = response.members.iter().filter(|_| is_leader && !response.skip_assignment);
        let mut assignments: BTreeMap<Str, Vec<TopicPartition>> =
            members.map(|member| (member.member_id.clone(), Vec::new())).collect();
        for topic in TOPICS.iter().filter(|_| is_leader && !response.skip_assignment) {
            let reads = |metadata| {
                let (_, said): (_, ConsumerProtocolSubscription) = decode_versioned_up_to(metadata).expect("good");
                said.topics.iter().any(|read| read == topic)
            };
            let readers = response.members.iter().filter(|member| reads(member.metadata.clone()));
            let readers: Vec<Str> = readers.map(|member| member.member_id.clone()).collect();
            for partition in (0..self.partition_count(topic)).filter(|_| !readers.is_empty()) {
                let reader = readers[partition as usize % readers.len()].clone();
                let partition = TopicPartition { topic: (*topic).into(), partitions: vec![partition] };
                assignments.entry(reader).or_default().push(partition);
            }
        }
        let assignments = assignments.into_iter().map(|(member_id, assigned_partitions)| SyncGroupRequestAssignment {
            member_id,
            assignment: encode_versioned(&ConsumerProtocolAssignment { assigned_partitions, user_data: None }, 3)
                .expect("encoded"),
            ..Default::default()
        });
        let request = SyncGroupRequest {
            group_id: "g".into(),
            generation_id: response.generation_id,
            member_id: response.member_id.clone(),
            group_instance_id: self.clients[n].consumer.instance.as_deref().map(Str::from),
            protocol_type: Some("consumer".into()),
            protocol_name: Some("range".into()),
            assignments: assignments.collect(),
            ..Default::default()
        };
        let seen = TOPICS.iter().map(|topic| (*topic, self.partition_count(topic))).collect();
        let client = &mut self.clients[n];
        client.leads = is_leader.then_some(seen);
        client.consumer.id = response.member_id.to_string();
        client.consumer.epoch = response.generation_id;
        self.send(GroupRequest::Sync(request))
    }

    /// Restarts the consumer, perhaps with the other protocol. Its LeaveGroup may be lost.
    fn restart(&mut self, n: usize, rng: &mut SplitMix64) {
        let is_heard = rng.below(4) > 0;
        let life = rng.below(1 << 30);
        let client = &self.clients[n];
        let consumer = &client.consumer;
        let is_static = client.consumer.instance.is_some();
        if is_heard && !client.is_classic && consumer.epoch > 0 {
            let mut request = consumer.request(false, true);
            request.member_epoch = if is_static { -2 } else { -1 };
            let client = GroupClient { api_version: 1, ..GroupClient::default() };
            let image = Arc::new(self.bench.image.clone());
            self.send(GroupRequest::ConsumerHeartbeat(client, image, request));
        } else if is_heard && client.is_classic && !is_static {
            let member = MemberIdentity { member_id: consumer.id.as_str().into(), ..Default::default() };
            let request = LeaveGroupRequest { group_id: "g".into(), members: vec![member], ..Default::default() };
            self.send(GroupRequest::Leave(request));
        }
        let client = &mut self.clients[n];
        client.is_classic = self.all_are_classic.unwrap_or(rng.below(2) == 0);
        client.phase = Phase::Out;
        client.leads = None;
        client.consumer.forget();
        client.consumer.has_missed = false;
        client.consumer.id = if client.is_classic { String::new() } else { format!("c{n}-{life}") };
    }

    // ---- invariants ----

    fn is_known(&self, id: &str) -> bool {
        let shard = self.bench.runtime.shard();
        shard.consumer_group("g").is_some_and(|group| group.member(id).is_some())
            || shard.group("g").is_some_and(|group| group.member(id).is_some())
    }

    fn owners(&self, what: &str) -> BTreeMap<(TopicId, i32), usize> {
        let mut owners = BTreeMap::new();
        for (n, client) in self.clients.iter().enumerate().filter(|(_, client)| self.is_known(&client.consumer.id)) {
            for partition in &client.consumer.owned {
                if let Some(other) = owners.insert(*partition, n) {
                    panic!("{what}: {partition:?} is with {other} and {n}: {:#?}", self.clients);
                }
            }
        }
        owners
    }

    fn is_all_read(&self, what: &str) -> bool {
        let owners: BTreeSet<_> = self.owners(what).into_keys().collect();
        let all = TOPICS.iter().map(|topic| self.partition_count(topic) as usize).sum::<usize>();
        owners.len() == all
    }
}

impl Client {
    /// As Java's consumer: gives up all partitions and rejoins, with a new id if the group does not know the old one.
    fn on_error(&mut self, error: ErrorCode) {
        match error {
            ErrorCode::RebalanceInProgress | ErrorCode::NotCoordinator | ErrorCode::CoordinatorNotAvailable => {}
            ErrorCode::UnknownMemberId | ErrorCode::IllegalGeneration | ErrorCode::FencedInstanceId => {
                self.consumer.id.clear();
            }
            other => panic!("{other}: {self:?}"),
        }
        self.consumer.owned.clear();
        self.phase = Phase::Out;
    }
}

/// Sessions expire after 45 s; then members have up to 30 s to give up partitions.
const QUIET_AFTER_S: u64 = 120;

fn play(seed: u64) {
    let mut rng = SplitMix64::new(seed);
    let mut world = World::new(&mut rng);
    for step in 0..150 {
        let n = rng.below(world.clients.len() as u64) as usize;
        let what = rng.below(40);
        match what {
            0..3 => world.restart(n, &mut rng),
            3 => {
                let count = world.partition_count("t") + 1;
                world.bench.run(&format!("grow t {count}"));
            }
            4 => world.fail_over(rng.below(2) == 0),
            5 => world.pass(15_000),
            6 => world.bench.log.refuse = Some(ErrorCode::NotEnoughReplicas),
            7 => world.bench.is_held = true,
            8..11 => (world.bench.log.refuse, world.bench.is_held) = (None, false),
            _ => world.live(n),
        }
        world.pass(rng.below(1_000));
        world.owners(&format!("seed {seed}, step {step}, {what}"));
    }
    (world.bench.log.refuse, world.bench.is_held) = (None, false);
    let mut seconds = 0;
    let what = format!("seed {seed}, at rest");
    while seconds < QUIET_AFTER_S || !world.is_all_read(&what) {
        assert!(seconds <= QUIET_AFTER_S, "{what}: some partitions are not read: {:#?}", world.clients);
        world.pass(1_000);
        (0..world.clients.len()).for_each(|n| world.live(n));
        seconds += 1;
    }
    // New partitions are assigned as well.
    world.bench.run("grow u 5");
    (0..60).for_each(|_| {
        world.pass(1_000);
        (0..world.clients.len()).for_each(|n| world.live(n));
    });
    assert!(world.is_all_read(&what), "{what}: new partitions are not read: {:#?}", world.clients);
}

#[test]
fn every_partition_is_read_again_after_changes_of_protocol() {
    (0..200).for_each(play);
}
