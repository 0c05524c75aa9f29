//! One round of the balancer for 100,000 partitions with three replicas of skewed sizes, on 100 brokers in five racks.
//!
//! `cargo bench -p odradek-metadata`. The goal is a second for each.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use odradek_common::rng::{Rng, SplitMix64};
use odradek_common::{BrokerId, TopicIdPartition};
use odradek_metadata::Image;
use odradek_metadata::balance::Goal;
use odradek_metadata::plan::{BrokerUsage, DiskUsage, PlanFacts, ReplicaUsage, RoundRequest, plan_round};
use odradek_metadata::proto::{self, record::Kind};

const BROKERS: i32 = 100;
const TOPICS: i32 = 1_000;
const PARTITIONS: i32 = 100;
const DISK_BYTES: u64 = 16 << 40;

/// The replicas are on the first `filled` brokers.
fn image(filled: i32, dead: Option<i32>) -> Image {
    let mut kinds = Vec::new();
    for broker_id in 0..BROKERS {
        kinds.push(Kind::RegisterBroker(proto::RegisterBrokerRecord {
            broker_id,
            incarnation_id: vec![1; 16],
            rack: Some(format!("rack-{}", broker_id % 5)),
            fenced: Some(broker_id) == dead,
            ..Default::default()
        }));
    }
    for topic in 0..TOPICS {
        let topic_id = (1_000 + topic as u128).to_be_bytes().to_vec();
        kinds.push(Kind::Topic(proto::TopicRecord { name: format!("topic-{topic}"), topic_id: topic_id.clone() }));
        for partition in 0..PARTITIONS {
            let first = topic * PARTITIONS + partition;
            let replicas = Vec::from_iter((first..first + 3).map(|place| place % filled));
            let isr = Vec::from_iter(replicas.iter().copied().filter(|id| Some(*id) != dead));
            kinds.push(Kind::Partition(proto::PartitionRecord {
                topic_id: topic_id.clone(),
                partition,
                leader: isr[0],
                replicas,
                isr,
                ..Default::default()
            }));
        }
    }
    let records = Vec::from_iter(kinds.into_iter().map(|kind| proto::Record { kind: Some(kind) }));
    let mut image = Image::new();
    image.apply_records(&records, 1).expect("records that fit");
    image
}

fn facts(image: &Image, dead: Option<i32>) -> PlanFacts {
    let mut rng = SplitMix64::new(1);
    let mut replicas = vec![BTreeMap::new(); BROKERS as usize];
    for topic in image.topics() {
        let bytes = (4 << 20) << rng.below(11);
        for (partition, found) in topic.partitions() {
            let at = TopicIdPartition { topic_id: topic.id, partition };
            let bytes = bytes + rng.below(bytes / 4);
            for id in &found.replicas {
                replicas[id.0 as usize].insert(at, ReplicaUsage { disk: 0, bytes });
            }
        }
    }
    let of_broker = |(id, replicas): (i32, BTreeMap<_, ReplicaUsage>)| {
        let free_bytes = DISK_BYTES - replicas.values().map(|replica| replica.bytes).sum::<u64>();
        let disks = vec![DiskUsage { total_bytes: DISK_BYTES, free_bytes, ..Default::default() }];
        (BrokerId(id), Arc::new(BrokerUsage { disks, replicas, is_complete: true }))
    };
    let usage = Arc::new((0..).zip(replicas).map(of_broker).collect());
    PlanFacts { usage, lost: dead.into_iter().map(BrokerId).collect(), ..Default::default() }
}

fn main() {
    let request = RoundRequest {
        goals: &Goal::ALL,
        repairs_max: 200,
        copies_max: 200,
        reorders_max: 1_000,
        held: &BTreeMap::new(),
        min_in_sync: &|_| 2,
    };
    for (name, filled, dead) in
        [("balanced", BROKERS, None), ("a lost broker", BROKERS, Some(7)), ("ten new brokers", 90, None)]
    {
        let image = image(filled, dead);
        let facts = facts(&image, dead);
        let began = Instant::now();
        let plan = plan_round(&image, &facts, &request);
        println!("{name:16} {:>6} ms  {:>6} moves", began.elapsed().as_millis(), plan.moves.len());
    }
}
