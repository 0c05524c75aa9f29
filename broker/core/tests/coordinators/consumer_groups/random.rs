//! Random tests of consumers that lose replies, state and coordinators. No partition ever has two owners, and after the last event
//! the group becomes stable.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use odradek_broker_core::coordinator::Ticket;
use odradek_broker_core::group::{GroupClient, GroupRequest, GroupResponse};
use odradek_common::rng::{Rng as _, SplitMix64};
use odradek_common::{ErrorCode, TopicId};
use odradek_wire::consumer_group_heartbeat_request::TopicPartitions;
use odradek_wire::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, Str};

use super::Bench;

/// A client of the protocol. It keeps its partitions until it gives them up, and reports them.
#[derive(Clone, Debug, Default)]
pub struct Consumer {
    pub id: String,
    /// 0 before the consumer has joined.
    pub epoch: i32,
    pub instance: Option<String>,
    pub topics: Vec<&'static str>,
    pub owned: BTreeSet<(TopicId, i32)>,
    /// The assignment that the consumer has received and not yet adopted.
    pub told: Option<BTreeSet<(TopicId, i32)>>,
    /// After a lost reply the consumer repeats its full state, and the coordinator repeats the full assignment.
    pub has_missed: bool,
}

impl Consumer {
    /// Applies a successful reply.
    pub fn accept(&mut self, response: ConsumerGroupHeartbeatResponse) {
        self.epoch = response.member_epoch;
        if let Some(assignment) = response.assignment {
            let topics = assignment.topic_partitions.iter();
            self.told = Some(topics.flat_map(|t| t.partitions.iter().map(|p| (t.topic_id, *p))).collect());
        }
    }

    pub fn request(&self, tells_owned: bool, leaves: bool) -> ConsumerGroupHeartbeatRequest {
        let joins = self.epoch == 0;
        let tells_all = joins || self.has_missed;
        let mut owned: BTreeMap<TopicId, Vec<i32>> = BTreeMap::new();
        self.owned.iter().for_each(|(topic, partition)| owned.entry(*topic).or_default().push(*partition));
        let owned = owned.into_iter();
        let owned = owned.map(|(topic_id, partitions)| TopicPartitions { topic_id, partitions, ..Default::default() });
        ConsumerGroupHeartbeatRequest {
            group_id: "g".into(),
            member_id: self.id.as_str().into(),
            member_epoch: if leaves { -1 } else { self.epoch },
            instance_id: self.instance.as_deref().map(Str::from),
            rebalance_timeout_ms: if tells_all { 30_000 } else { -1 },
            subscribed_topic_names: tells_all.then(|| self.topics.iter().map(|topic| Str::from(*topic)).collect()),
            // Before an assignment is adopted, the reported partitions are still the old ones.
            topic_partitions: (tells_owned && self.told.is_none() || tells_all).then(|| owned.collect()),
            ..Default::default()
        }
    }

    pub fn forget(&mut self) {
        self.epoch = 0;
        self.owned.clear();
        self.told = None;
    }
}

impl Bench {
    fn heartbeat(&mut self, request: ConsumerGroupHeartbeatRequest) -> ConsumerGroupHeartbeatResponse {
        let ticket = Ticket(self.next_ticket);
        self.next_ticket += 1;
        let client = GroupClient {
            client_id: "app".into(),
            host: "/127.0.0.1".into(),
            api_version: 1,
            ..GroupClient::default()
        };
        let request = GroupRequest::ConsumerHeartbeat(client, Arc::new(self.image.clone()), request);
        let mut done = self.runtime.request(ticket, request, self.now, &mut self.rng, &mut self.log);
        done.extend(self.commit());
        match done.into_iter().find(|(of, _)| *of == ticket) {
            Some((_, Ok(GroupResponse::ConsumerHeartbeat(response)))) => response,
            other => panic!("{other:?}"),
        }
    }

    fn pass(&mut self, ms: u64) {
        let end = self.now.instant + Duration::from_millis(ms);
        while let Some(deadline) = self.runtime.next_deadline().filter(|deadline| *deadline <= end) {
            self.set_time(deadline.max(self.now.instant));
            self.runtime.on_time(self.now, &mut self.rng, &mut self.log);
            self.commit();
        }
        self.set_time(end);
    }

    /// A consumer sends a heartbeat. The reply may be lost.
    fn live(&mut self, consumer: &mut Consumer, tells_owned: bool, is_lost: bool) {
        let response = self.heartbeat(consumer.request(tells_owned, false));
        consumer.has_missed = is_lost;
        if is_lost {
            // Earlier assignments may be outdated.
            consumer.told = None;
            return;
        }
        match ErrorCode::from_code(response.error_code) {
            ErrorCode::None => consumer.accept(response),
            // The consumer was removed from the group and starts without partitions.
            ErrorCode::FencedMemberEpoch | ErrorCode::UnknownMemberId | ErrorCode::GroupIdNotFound => consumer.forget(),
            ErrorCode::GroupMaxSizeReached => {}
            other => panic!("{other} {:?}", response.error_message),
        }
    }
}

/// Checks that no two members own the same partition, from the consumers' view rather than the group's.
fn no_two_have_one(bench: &Bench, consumers: &[Consumer], what: &str) {
    let Some(group) = bench.runtime.shard().consumer_group("g") else { return };
    let mut owners = BTreeMap::new();
    for consumer in consumers.iter().filter(|consumer| group.member(&consumer.id).is_some()) {
        for partition in &consumer.owned {
            if let Some(other) = owners.insert(*partition, &consumer.id) {
                panic!("{what}: {partition:?} is with {other} and {}", consumer.id);
            }
        }
    }
}

#[test]
fn a_partition_never_has_two_owners_and_groups_become_stable() {
    for seed in 0..150 {
        let mut rng = SplitMix64::new(seed);
        let mut bench = Bench::new();
        bench.config.size_max = 6;
        bench.config.consumer.size_max = 6;
        bench.config.limits = super::limits([0, 1_000][rng.below(2) as usize]);
        bench.load();
        for (topic, partitions) in [("t", 4), ("u", 3)] {
            bench.run(&format!("topic {topic} {partitions}"));
        }
        let subscriptions: [&[&str]; 3] = [&["t"], &["u"], &["t", "u"]];
        let mut consumers: Vec<Consumer> = (0..4)
            .map(|n| Consumer {
                id: format!("c{n}"),
                epoch: 0,
                instance: (n == 3).then(|| "i".to_owned()),
                topics: subscriptions[rng.below(3) as usize].to_vec(),
                owned: BTreeSet::new(),
                told: None,
                has_missed: false,
            })
            .collect();
        let mut partitions = 4;
        for step in 0..200 {
            let n = rng.below(consumers.len() as u64) as usize;
            let what = rng.below(40);
            match what {
                0 => {
                    bench.heartbeat(consumers[n].request(false, true));
                    consumers[n].forget();
                }
                1 => {
                    partitions += 1;
                    bench.run(&format!("grow t {partitions}"));
                }
                2 => bench.load(),
                3 => bench.pass(20_000),
                4 => consumers[n].topics = subscriptions[rng.below(3) as usize].to_vec(),
                5 => {
                    // The consumer restarts without state. Nobody reads its former partitions until its session expires.
                    consumers[n].forget();
                    consumers[n].id = format!("{}x", consumers[n].id);
                    consumers[n].instance = None;
                }
                6..15 => {
                    if let Some(told) = consumers[n].told.take() {
                        consumers[n].owned = told;
                    }
                }
                15..20 => bench.live(&mut consumers[n], true, true),
                20..25 => bench.live(&mut consumers[n], false, false),
                _ => bench.live(&mut consumers[n], true, false),
            }
            bench.pass(10);
            no_two_have_one(&bench, &consumers, &format!("seed {seed}, step {step}, {what}"));
            if step % 40 == 0 {
                bench.check();
            }
        }
        // After the last event, every partition is assigned and every member owns its assignment.
        for _ in 0..30 {
            bench.pass(2_000);
            for consumer in &mut consumers {
                bench.live(consumer, true, false);
                if let Some(told) = consumer.told.take() {
                    consumer.owned = told;
                }
            }
            no_two_have_one(&bench, &consumers, &format!("seed {seed}, at rest"));
        }
        bench.check();
        let group = bench.runtime.shard().consumer_group("g").expect("the group");
        let members = consumers.iter().filter(|consumer| group.member(&consumer.id).is_some());
        // The group's view of subscriptions: consumers report a changed one when they join.
        let read: BTreeSet<&str> = group.members().flat_map(|member| member.info.topics.iter().map(|t| &**t)).collect();
        let owned: usize = members.clone().map(|consumer| consumer.owned.len()).sum();
        let all = read.iter().map(|topic| if *topic == "t" { partitions as usize } else { 3 }).sum::<usize>();
        // Members without a running consumer may hold partitions until their sessions expire.
        if members.count() == group.member_count() {
            assert_eq!(group.state().name(), "Stable", "seed {seed}");
            assert_eq!(owned, all, "seed {seed}: every partition has an owner");
        }
    }
}
