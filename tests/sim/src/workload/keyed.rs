//! A compacted topic. Each key has one producer, so its last value is known. Whatever compaction removes, the last
//! acknowledged value of each key survives, or a later one that was sent without a response. Offsets only grow.
//!
//! A key that is written again hides a value that has returned. Some keys are therefore written once, and half of those are deleted
//! once, at any later time.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use odradek_common::ErrorCode;
use parking_lot::Mutex;

use super::{Job, JobContext, Topic, Workload, leading_number};
use crate::client::{BatchOptions, FetchPosition, RecordToSend};

/// The numbers of the last acknowledged record and the last sent record of a key.
#[derive(Clone, Copy, Default, Debug)]
struct KeyProgress {
    acknowledged: u64,
    sent: u64,
}

/// An idempotent producer for each partition of a compacted topic.
pub struct Keyed {
    pub topic: Topic,
    keys: u64,
    pace: Duration,
    known: Mutex<BTreeMap<(i32, u64), KeyProgress>>,
}

/// A record whose number is a multiple of this has no value: a tombstone.
const TOMBSTONE_EVERY: u64 = 7;
/// A key that is written once is the number of its record plus this.
const SINGLE_KEYS_FROM: u64 = 1_000_000;

impl Keyed {
    pub fn new(topic: Topic, keys: u64, pace: Duration) -> Rc<Self> {
        Rc::new(Self { topic, keys, pace, known: Mutex::default() })
    }

    async fn produce(self: Rc<Self>, context: JobContext, partition: i32) {
        let mut client = context.client();
        let name = self.topic.name;
        let Some(producer) = context.producer(&mut client).await else { return };
        let mut number = 0u64;
        let mut sequence = 0;
        let mut single_keys = Vec::new();
        while !context.history.stops() {
            number += 1;
            let key = if number % TOMBSTONE_EVERY == 1 {
                single_keys.push(SINGLE_KEYS_FROM + number);
                SINGLE_KEYS_FROM + number
            } else if number.is_multiple_of(2 * TOMBSTONE_EVERY) {
                single_keys.swap_remove(context.below(single_keys.len() as u64) as usize)
            } else {
                context.below(self.keys)
            };
            self.known.lock().entry((partition, key)).or_default().sent = number;
            let value = format!("{number} {}", "x".repeat(60)).into_bytes();
            let sending = BatchOptions {
                acks: -1,
                producer: Some((producer, sequence)),
                timestamp: Some(context.world.timestamp()),
                records: vec![RecordToSend {
                    key: Some(key.to_string().into_bytes()),
                    value: (!number.is_multiple_of(TOMBSTONE_EVERY)).then_some(value),
                }],
                ..Default::default()
            };
            sequence += 1;
            // The next record waits for the acknowledgement, so this one stays the last of its key until then.
            loop {
                match client.send(name, partition, &sending).await {
                    Ok(_) => {
                        self.known.lock().entry((partition, key)).or_default().acknowledged = number;
                        context.history.count_work("record of a key");
                        break;
                    }
                    Err(crate::client::RequestFailure::Kafka(code)) if !code.is_retriable() => {
                        return context.history.broken(format!("{name}-{partition}, record {number}: {code} is final"));
                    }
                    Err(_) if context.history.stops() => break,
                    Err(_) => {
                        context.pause().await;
                        let _ = client.refresh(name).await;
                    }
                }
            }
            context.world.sleep(self.pace).await;
        }
    }

    async fn check(self: Rc<Self>, context: JobContext) {
        let mut client = context.client();
        let name = self.topic.name;
        let history = &context.history;
        for partition in 0..self.topic.partitions {
            let read = context.read_in_the_end(&mut client, name, partition, FetchPosition::offset(0)).await;
            let Some(records) = read else { return };
            let mut last = BTreeMap::new();
            let mut previous = -1;
            for record in &records {
                if record.offset <= previous {
                    history.broken(format!("rule 1: {name}-{partition}: {} follows {previous}", record.offset));
                }
                previous = record.offset;
                let key = leading_number(record.key.as_deref()).unwrap_or(u64::MAX);
                last.insert(key, leading_number(record.value.as_deref()));
            }
            let cleaned = (previous + 1 - records.len() as i64).max(0);
            history.count_work_by("record cleaned away", cleaned as u64);
            for ((_, key), known) in self.known.lock().range((partition, 0)..=(partition, u64::MAX)) {
                history.count_checked(1);
                let is_right = match last.get(key) {
                    Some(Some(number)) => (known.acknowledged..=known.sent).contains(number),
                    // The last record is a tombstone, which compaction may have removed. It must be one that was sent.
                    _ => known.acknowledged == 0 || (known.acknowledged..=known.sent).any(|n| n % TOMBSTONE_EVERY == 0),
                };
                if !is_right {
                    history.broken(format!(
                        "rule 10: {name}-{partition}, key {key}: {known:?}, and the log has {:?}",
                        last.get(key)
                    ));
                }
            }
        }
    }

    /// Checks all the time that compaction leaves the start of the log at 0.
    async fn watch(self: Rc<Self>, context: JobContext) {
        let mut client = context.client();
        let name = self.topic.name;
        while !context.history.stops() {
            for partition in 0..self.topic.partitions {
                match client.offset_of(name, partition, crate::client::EARLIEST).await {
                    Ok(0) => {}
                    Ok(start) => context.history.broken(format!("rule 10: {name}-{partition} begins at {start}")),
                    Err(crate::client::RequestFailure::Kafka(ErrorCode::OffsetNotAvailable)) => {}
                    Err(_) => drop(client.refresh(name).await),
                }
            }
            context.world.sleep(Duration::from_secs(2)).await;
        }
    }
}

impl Workload for Keyed {
    fn jobs(self: Rc<Self>, context: &JobContext) -> Vec<Job> {
        let mut jobs: Vec<Job> = vec![Box::pin(self.clone().watch(context.clone()))];
        for partition in 0..self.topic.partitions {
            jobs.push(Box::pin(self.clone().produce(context.clone(), partition)));
        }
        jobs
    }

    fn verdict(self: Rc<Self>, context: JobContext) -> Job {
        Box::pin(self.check(context))
    }
}
