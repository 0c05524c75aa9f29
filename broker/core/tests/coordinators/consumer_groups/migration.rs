//! Random tests of groups whose consumers restart with the other protocol, in both directions. Consumers are eager or
//! cooperative, static or dynamic. They revoke slowly and lose responses, while coordinators fail and records are refused,
//! committed late or lost.
//!
//! No partition ever has two owners, no consumer gets a fatal error, and after the faults end every partition is read again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use odradek_broker_core::coordinator::{Completion, Ticket};
use odradek_broker_core::group::{GroupClient, GroupRequest, GroupResponse, GroupShard, MigrationPolicy};
use odradek_common::rng::{Rng as _, SplitMix64};
use odradek_common::{ErrorCode, Offset, TopicId};
use odradek_wire::join_group_request::JoinGroupRequestProtocol;
use odradek_wire::leave_group_request::MemberIdentity;
use odradek_wire::sync_group_request::SyncGroupRequestAssignment;
use odradek_wire::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, HeartbeatRequest, JoinGroupRequest, JoinGroupResponse,
    LeaveGroupRequest, Str, SyncGroupRequest, consumer_protocol_assignment, consumer_protocol_subscription,
    decode_versioned_up_to, encode_versioned,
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

/// How a consumer's turn goes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Luck {
    Good,
    /// The consumer does not finish revoking.
    Slow,
    /// The response that the consumer waits for is lost.
    Lost,
}

/// A consumer with its partitions. A restart may change its `group.protocol`.
#[derive(Debug)]
struct Client {
    consumer: Consumer,
    is_classic: bool,
    /// With the classic protocol, the consumer keeps its partitions while it rejoins (KIP-429).
    is_cooperative: bool,
    /// The classic protocols in the order of preference.
    protocols: [&'static str; 2],
    phase: Phase,
    /// The partitions that the leader of a classic group assigned last. It rejoins when the topics' partitions change.
    leads: Option<BTreeMap<&'static str, i32>>,
    /// The coordinator has failed since the consumer's last assignment. A classic group stores a static member's new ID only
    /// with that assignment, so the next coordinator may know the old ID and fence the new one, as in Kafka.
    may_have_unstored_id: bool,
}

struct World {
    seed: u64,
    bench: Bench,
    /// The high watermark; records below it survive every failure.
    committed: i64,
    /// The percentage of restarts after which a consumer speaks the classic protocol.
    classic_percent: u64,
    /// Only the leader of a classic group learns what its members own, and the coordinator does not.
    hides_ownership: bool,
    clients: Vec<Client>,
    answers: BTreeMap<Ticket, Result<GroupResponse, ErrorCode>>,
}

const TOPICS: [&str; 2] = ["t", "u"];
const FIRST_PARTITION_COUNT: i32 = 3;

type Owned = BTreeSet<(TopicId, i32)>;

impl World {
    fn new(seed: u64, rng: &mut SplitMix64) -> Self {
        let mut bench = Bench::new();
        (bench.config.size_max, bench.config.consumer.size_max) = (100, 100);
        bench.config.limits = super::limits([0, 1_000][rng.below(2) as usize]);
        bench.config.initial_rebalance_delay_ms = [0, 3_000][rng.below(2) as usize];
        bench.config.consumer.migration =
            if rng.below(4) == 0 { MigrationPolicy::Upgrade } else { MigrationPolicy::Bidirectional };
        bench.load();
        TOPICS.iter().for_each(|topic| bench.run(&format!("topic {topic} {FIRST_PARTITION_COUNT}")));
        let mut world = Self {
            seed,
            bench,
            committed: 0,
            classic_percent: [0, 50, 70, 70, 85, 85, 85, 100][rng.below(8) as usize],
            hides_ownership: false,
            clients: Vec::new(),
            answers: BTreeMap::new(),
        };
        world.clients = (0..4).map(|n| world.start(n, rng)).collect();
        world
    }

    fn start(&self, n: usize, rng: &mut SplitMix64) -> Client {
        let is_classic = rng.below(100) < self.classic_percent;
        Client {
            consumer: Consumer {
                id: if is_classic { String::new() } else { format!("c{n}-{}", rng.below(1 << 30)) },
                instance: (n < 2).then(|| format!("i{n}")),
                topics: if n == 3 { vec!["u"] } else { TOPICS.to_vec() },
                ..Consumer::default()
            },
            is_classic,
            is_cooperative: rng.below(4) > 0,
            protocols: if rng.below(2) == 0 { ["range", "sticky"] } else { ["sticky", "range"] },
            phase: Phase::Out,
            leads: None,
            may_have_unstored_id: false,
        }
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
        self.notice_removals();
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
        for client in &mut self.clients {
            client.may_have_unstored_id = true;
            if let Phase::Joining(ticket) | Phase::Syncing(ticket) = client.phase {
                self.answers.entry(ticket).or_insert(Err(ErrorCode::NotCoordinator));
            }
        }
    }

    fn partition_count(&self, topic: &str) -> i32 {
        self.bench.image.topic_by_name(topic).map_or(0, |topic| topic.partition_count())
    }

    fn encode_assignment(&self, owned: &Owned) -> Bytes {
        let partitions = owned.iter().map(|(topic, partition)| consumer_protocol_assignment::TopicPartition {
            topic: self.bench.name(*topic).into(),
            partitions: vec![*partition],
        });
        let assignment = ConsumerProtocolAssignment { assigned_partitions: partitions.collect(), user_data: None };
        encode_versioned(&assignment, 3).expect("encoded")
    }

    fn decode_assignment(&self, bytes: Bytes) -> Owned {
        let (_, assignment) = decode_versioned_up_to::<ConsumerProtocolAssignment>(bytes).expect("an assignment");
        let topics = assignment.assigned_partitions.iter().map(|one| (self.bench.topic(&one.topic), &one.partitions));
        topics.flat_map(|(id, partitions)| partitions.iter().map(move |partition| (id, *partition))).collect()
    }

    // ---- consumers ----

    fn live(&mut self, n: usize, luck: Luck) {
        let client = &mut self.clients[n];
        if luck != Luck::Slow
            && let Some(told) = client.consumer.told.take()
        {
            client.consumer.owned = told;
            client.phase = Phase::Out;
            // Others may act before the consumer has reported this.
            return;
        }
        if client.is_classic { self.live_as_classic(n, luck) } else { self.live_as_consumer(n, luck) }
    }

    fn live_as_consumer(&mut self, n: usize, luck: Luck) {
        let consumer = &self.clients[n].consumer;
        let request = consumer.request(true, false);
        let is_instance_taken = self.bench.runtime.shard().consumer_group("g").is_some_and(|group| {
            let mut others = group.members().filter(|member| *member.id != *consumer.id);
            others.any(|member| member.info.instance_id.as_deref() == consumer.instance.as_deref())
        });
        let client = GroupClient { api_version: 1, ..GroupClient::default() };
        let image = Arc::new(self.bench.image.clone());
        let ticket = self.send(GroupRequest::ConsumerHeartbeat(client, image, request));

        let client = &mut self.clients[n];
        let response = match self.answers.remove(&ticket) {
            Some(Ok(GroupResponse::ConsumerHeartbeat(response))) if luck != Luck::Lost => response,
            _ => return client.consumer.has_missed = true,
        };
        client.consumer.has_missed = false;
        match ErrorCode::from_code(response.error_code) {
            ErrorCode::None => {
                client.consumer.accept(response);
                client.adopt();
            }
            ErrorCode::FencedMemberEpoch | ErrorCode::UnknownMemberId => client.consumer.forget(),
            // The consumer's former process did not leave, and is a member until its session expires.
            ErrorCode::UnreleasedInstanceId if is_instance_taken => {}
            other => panic!("seed {}: {other} is fatal: {:?} {client:?}", self.seed, response.error_message),
        }
    }

    fn live_as_classic(&mut self, n: usize, luck: Luck) {
        let ticket = match self.clients[n].phase {
            Phase::Out => {
                let ticket = self.send_join(n);
                return self.clients[n].phase = Phase::Joining(ticket);
            }
            Phase::Live => return self.heartbeat_as_classic(n, luck),
            Phase::Joining(ticket) | Phase::Syncing(ticket) => ticket,
        };

        let error = match self.answers.remove(&ticket) {
            _ if luck == Luck::Lost => ErrorCode::CoordinatorNotAvailable,
            None => return,
            Some(Ok(GroupResponse::Join(response))) => match ErrorCode::from_code(response.error_code) {
                ErrorCode::None => {
                    let ticket = self.send_sync(n, &response);
                    return self.clients[n].phase = Phase::Syncing(ticket);
                }
                ErrorCode::MemberIdRequired => {
                    self.clients[n].consumer.id = response.member_id.to_string();
                    return self.clients[n].phase = Phase::Out;
                }
                error => error,
            },
            Some(Ok(GroupResponse::Sync(response))) if response.error_code == 0 => {
                let assigned = self.decode_assignment(response.assignment);
                let client = &mut self.clients[n];
                client.consumer.told = Some(assigned);
                client.adopt();
                return client.phase = Phase::Live;
            }
            Some(Ok(GroupResponse::Sync(response))) => ErrorCode::from_code(response.error_code),
            Some(Err(error)) => error,
            Some(Ok(other)) => panic!("{other:?}"),
        };
        self.clients[n].rejoin(error, self.seed);
    }

    fn heartbeat_as_classic(&mut self, n: usize, luck: Luck) {
        let consumer = &self.clients[n].consumer;
        let request = HeartbeatRequest {
            group_id: "g".into(),
            generation_id: consumer.epoch,
            member_id: consumer.id.as_str().into(),
            group_instance_id: consumer.instance.as_deref().map(Str::from),
            ..Default::default()
        };
        let ticket = self.send(GroupRequest::Heartbeat(request));
        if let Some(Ok(GroupResponse::Heartbeat(response))) = self.answers.remove(&ticket)
            && luck != Luck::Lost
        {
            match ErrorCode::from_code(response.error_code) {
                ErrorCode::None => self.clients[n].may_have_unstored_id = false,
                error => return self.clients[n].rejoin(error, self.seed),
            }
        }

        let leads = self.clients[n].leads.as_ref();
        if leads.is_some_and(|leads| leads.iter().any(|(topic, count)| self.partition_count(topic) != *count)) {
            self.clients[n].rejoin(ErrorCode::RebalanceInProgress, self.seed);
        }
    }

    fn send_join(&mut self, n: usize) -> Ticket {
        let Client { consumer, protocols, .. } = &self.clients[n];
        let owned = consumer.owned.iter().map(|(topic, partition)| consumer_protocol_subscription::TopicPartition {
            topic: self.bench.name(*topic).into(),
            partitions: vec![*partition],
        });
        let is_hidden = self.hides_ownership && self.bench.runtime.shard().group("g").is_some();
        let subscription = ConsumerProtocolSubscription {
            topics: consumer.topics.iter().map(|topic| Str::from(*topic)).collect(),
            owned_partitions: if is_hidden { Vec::new() } else { owned.collect() },
            user_data: Some(self.encode_assignment(&consumer.owned)),
            ..Default::default()
        };
        let metadata = encode_versioned(&subscription, 3).expect("encoded");
        let protocols = protocols.iter().map(|name| JoinGroupRequestProtocol {
            name: Str::from(*name),
            metadata: metadata.clone(),
            ..Default::default()
        });
        let request = JoinGroupRequest {
            group_id: "g".into(),
            session_timeout_ms: 10_000,
            // Java's default. A group that waits for it does not come to rest in time.
            rebalance_timeout_ms: 300_000,
            member_id: consumer.id.as_str().into(),
            group_instance_id: consumer.instance.as_deref().map(Str::from),
            protocol_type: "consumer".into(),
            protocols: protocols.collect(),
            ..Default::default()
        };
        self.send(GroupRequest::Join(GroupClient { api_version: 9, ..GroupClient::default() }, request))
    }

    /// The leader assigns each partition to one member that subscribes to its topic, or to none while another owns it.
    fn assign(&self, response: &JoinGroupResponse) -> Vec<SyncGroupRequestAssignment> {
        let mut subscriptions = Vec::new();
        let mut owned = Vec::new();
        for member in &response.members {
            let (_, subscription) =
                decode_versioned_up_to::<ConsumerProtocolSubscription>(member.metadata.clone()).expect("decoded");
            owned.push(self.decode_assignment(subscription.user_data.expect("the owned partitions")));
            subscriptions.push(subscription.topics);
        }

        let mut assigned = vec![Owned::new(); owned.len()];
        for topic in TOPICS {
            let readers = Vec::from_iter((0..owned.len()).filter(|m| subscriptions[*m].contains(&topic.into())));
            for (index, reader) in (0..self.partition_count(topic)).zip(readers.iter().cycle()) {
                let partition = (self.bench.topic(topic), index);
                if (0..owned.len()).all(|m| m == *reader || !owned[m].contains(&partition)) {
                    assigned[*reader].insert(partition);
                }
            }
        }

        let assignments = response.members.iter().zip(assigned).map(|(member, assigned)| SyncGroupRequestAssignment {
            member_id: member.member_id.clone(),
            assignment: self.encode_assignment(&assigned),
            ..Default::default()
        });
        assignments.collect()
    }

    fn send_sync(&mut self, n: usize, response: &JoinGroupResponse) -> Ticket {
        let is_leader = response.leader == response.member_id;
        let assigns = is_leader && !response.skip_assignment;
        let request = SyncGroupRequest {
            group_id: "g".into(),
            generation_id: response.generation_id,
            member_id: response.member_id.clone(),
            group_instance_id: self.clients[n].consumer.instance.as_deref().map(Str::from),
            protocol_type: response.protocol_type.clone(),
            protocol_name: response.protocol_name.clone(),
            assignments: if assigns { self.assign(response) } else { Vec::new() },
            ..Default::default()
        };
        // A restarted leader does not know which partitions its former process has seen.
        let count = |topic| if assigns { self.partition_count(topic) } else { FIRST_PARTITION_COUNT };
        let seen = TOPICS.into_iter().map(|topic| (topic, count(topic))).collect();
        let client = &mut self.clients[n];
        client.leads = is_leader.then_some(seen);
        client.consumer.id = response.member_id.to_string();
        client.consumer.epoch = response.generation_id;
        self.send(GroupRequest::Sync(request))
    }

    /// Restarts the consumer, perhaps with the other protocol. Its LeaveGroup may be lost.
    fn restart(&mut self, n: usize, rng: &mut SplitMix64) {
        let is_heard = rng.below(4) > 0;
        let started = self.start(n, rng);
        let Client { consumer, is_classic, .. } = std::mem::replace(&mut self.clients[n], started);
        let is_static = consumer.instance.is_some();
        if is_heard && !is_classic && consumer.epoch > 0 {
            let mut request = consumer.request(false, true);
            request.member_epoch = if is_static { -2 } else { -1 };
            let client = GroupClient { api_version: 1, ..GroupClient::default() };
            let image = Arc::new(self.bench.image.clone());
            self.send(GroupRequest::ConsumerHeartbeat(client, image, request));
        } else if is_heard && is_classic && !is_static {
            let member = MemberIdentity { member_id: consumer.id.as_str().into(), ..Default::default() };
            let request = LeaveGroupRequest { group_id: "g".into(), members: vec![member], ..Default::default() };
            self.send(GroupRequest::Leave(request));
        }
    }

    /// A consumer that the group has removed has exceeded a timeout, and stops consuming.
    fn notice_removals(&mut self) {
        let shard = self.bench.runtime.shard();
        for client in &mut self.clients {
            let consumer = &mut client.consumer;
            let is_member = shard.consumer_group("g").is_some_and(|group| group.member(&consumer.id).is_some())
                || shard.group("g").is_some_and(|group| group.member(&consumer.id).is_some());
            if !is_member && !consumer.owned.is_empty() {
                consumer.owned.clear();
                consumer.told = None;
                consumer.has_missed = true;
                client.phase = Phase::Out;
            }
        }
    }

    // ---- invariants ----

    /// Returns how many partitions are read, and checks that none is read twice.
    fn count_owned(&mut self) -> usize {
        self.notice_removals();
        let mut owners = BTreeMap::new();
        for (n, client) in self.clients.iter().enumerate() {
            for partition in &client.consumer.owned {
                if let Some(other) = owners.insert(*partition, n) {
                    panic!("seed {}: {partition:?} has two owners, {other} and {n}: {:#?}", self.seed, self.clients);
                }
            }
        }
        owners.len()
    }

    /// Lets all consumers work without faults, and checks that they then read every partition.
    fn rest(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.pass(1_000);
            for n in 0..self.clients.len() {
                self.live(n, Luck::Good);
                self.count_owned();
            }
        }
        let all = TOPICS.iter().map(|topic| self.partition_count(topic) as usize).sum::<usize>();
        assert_eq!(self.count_owned(), all, "seed {}: partitions are not read: {:#?}", self.seed, self.clients);
    }
}

impl Client {
    /// Starts to read the new partitions of the assignment at once. It stays `told` until the others are revoked.
    fn adopt(&mut self) {
        let Consumer { owned, told, .. } = &mut self.consumer;
        owned.extend(told.iter().flatten());
        told.take_if(|told| *told == *owned);
    }

    /// Reacts to an error of the classic protocol as Java's consumer does.
    fn rejoin(&mut self, error: ErrorCode, seed: u64) {
        match error {
            ErrorCode::RebalanceInProgress | ErrorCode::NotCoordinator | ErrorCode::CoordinatorNotAvailable => {}
            ErrorCode::IllegalGeneration => self.consumer.forget(),
            ErrorCode::FencedInstanceId if !self.may_have_unstored_id => panic!("seed {seed}: fenced: {self:?}"),
            ErrorCode::UnknownMemberId | ErrorCode::FencedInstanceId => {
                self.consumer.forget();
                self.consumer.id.clear();
            }
            other => panic!("seed {seed}: {other} is fatal: {self:?}"),
        }
        if !self.is_cooperative && !self.consumer.owned.is_empty() {
            self.consumer.told = Some(Owned::new());
        }
        // The consumer sends heartbeats until it has revoked its partitions.
        self.phase = if self.consumer.told.is_some() { Phase::Live } else { Phase::Out };
    }
}

/// Runs the faults of one seed, and returns the group after them.
fn disturb(seed: u64, hides_ownership: bool) -> World {
    let mut rng = SplitMix64::new(seed);
    let mut world = World { hides_ownership, ..World::new(seed, &mut rng) };
    for _ in 0..400 {
        let n = rng.below(world.clients.len() as u64) as usize;
        match rng.below(200) {
            0..8 => world.restart(n, &mut rng),
            8 => {
                let count = world.partition_count("t") + 1;
                world.bench.run(&format!("grow t {count}"));
            }
            9..11 => world.fail_over(rng.below(2) == 0),
            11 => world.pass([15_000, 50_000][rng.below(2) as usize]),
            12..14 => world.bench.log.refuse = Some(ErrorCode::NotEnoughReplicas),
            14..16 => world.bench.is_held = true,
            16..36 => {
                (world.bench.log.refuse, world.bench.is_held) = (None, false);
                world.take(Vec::new());
            }
            36..48 => world.live(n, Luck::Lost),
            48..140 => world.live(n, Luck::Slow),
            _ => world.live(n, Luck::Good),
        }
        world.count_owned();
        world.pass(rng.below(600));
    }
    (world.bench.log.refuse, world.bench.is_held) = (None, false);
    world.take(Vec::new());
    world
}

/// `MIGRATION_SEEDS=100000` searches for longer.
fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("MIGRATION_SEEDS").map_or(250, |count| count.parse().expect("a number of seeds"))
}

#[test]
fn every_partition_has_one_owner_through_changes_of_protocol() {
    for seed in seeds() {
        let mut world = disturb(seed, false);
        // Sessions expire after 45 s; then members have up to 30 s to give up partitions.
        world.rest(120);
        // New partitions are assigned as well.
        world.bench.run("grow u 5");
        world.rest(40);
    }
}

/// An upgrade that cannot see what cooperative members report behaves as Kafka did before KAFKA-21647.
#[test]
#[should_panic(expected = "has two owners")]
fn the_model_finds_an_upgrade_that_misses_partitions_under_revocation() {
    for seed in seeds() {
        disturb(seed, true);
    }
}
