//! A topic with retention. Its start offset rises, but never beyond a record that is younger than `retention.ms`. Its end
//! offset never falls according to the same leader or a newer one. The records that are not deleted are as they were
//! acknowledged.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use odradek_common::time::Timestamp;
use parking_lot::Mutex;

use super::{Job, JobContext, Topic, Workload, leading_number};
use crate::client::{BatchOptions, EARLIEST, FetchPosition, LATEST, RecordToSend};

/// One acknowledged record: its number, and a time at which it was certainly not sent yet.
#[derive(Clone, Copy, Debug)]
struct AgingRecord {
    number: u64,
    sent_ms: i64,
}

/// An idempotent producer for each partition of a topic with retention.
pub struct Aging {
    pub topic: Topic,
    retention_ms: i64,
    pace: Duration,
    acknowledged: Mutex<BTreeMap<(i32, i64), AgingRecord>>,
}

impl Aging {
    pub fn new(topic: Topic, retention_ms: i64, pace: Duration) -> Rc<Self> {
        Rc::new(Self { topic, retention_ms, pace, acknowledged: Mutex::default() })
    }

    async fn produce(self: Rc<Self>, context: JobContext, partition: i32) {
        let mut client = context.client();
        let name = self.topic.name;
        let Some(producer) = context.producer(&mut client).await else { return };
        let mut number = 0u64;
        // The time of the first attempt: the acknowledgement may be for that one.
        let mut sent_ms = context.world.timestamp().0;
        while !context.history.stops() {
            let sending = BatchOptions {
                acks: -1,
                producer: Some((producer, number as i32)),
                timestamp: Some(Timestamp(sent_ms)),
                records: vec![RecordToSend::of_value(format!("{number} {}", "x".repeat(80)))],
                ..Default::default()
            };
            match client.send(name, partition, &sending).await {
                Ok(offset) => {
                    context.history.count_work("record that grows old");
                    self.acknowledged.lock().insert((partition, offset), AgingRecord { number, sent_ms });
                    number += 1;
                    sent_ms = context.world.timestamp().0;
                }
                Err(crate::client::RequestFailure::Kafka(code)) if !code.is_retriable() => {
                    return context.history.broken(format!("{name}-{partition}, record {number}: {code} is final"));
                }
                Err(_) => {
                    context.pause().await;
                    let _ = client.refresh(name).await;
                }
            }
            context.world.sleep(self.pace).await;
        }
    }

    async fn watch(self: Rc<Self>, context: JobContext) {
        let mut client = context.client();
        let name = self.topic.name;
        let mut starts: BTreeMap<i32, i64> = BTreeMap::new();
        // The end of each partition that a leader of each epoch has reported last.
        let mut ends: BTreeMap<(i32, i32), i64> = BTreeMap::new();
        while !context.history.stops() {
            for partition in 0..self.topic.partitions {
                let Some(epoch) = client.leaders.get(&partition).map(|leader| leader.epoch) else {
                    let _ = client.refresh(name).await;
                    continue;
                };
                let start = client.offset_of(name, partition, EARLIEST).await;
                let end = client.offset_of(name, partition, LATEST).await;
                let (Ok(start), Ok(end)) = (start, end) else {
                    let _ = client.refresh(name).await;
                    continue;
                };
                // A leader that was cut off returns, as Kafka's does, the end that it knows, and accepts only requests
                // with the epoch that it knows. So ends only grow from epoch to epoch.
                let older = ends.range((partition, 0)..=(partition, epoch)).map(|(_, end)| *end).max();
                if let Some(before) = older.filter(|before| end < *before) {
                    context.history.broken(format!("rule 1: {name}-{partition} ends at {end}, after {before}"));
                }
                ends.insert((partition, epoch), end);
                let known = starts.entry(partition).or_default();
                if start > *known {
                    context.history.count_work_by("record deleted for its age", (start - *known) as u64);
                    *known = start;
                    self.check_start(&context, partition, start);
                }
            }
            context.world.sleep(Duration::from_millis(600)).await;
        }
    }

    fn check_start(&self, context: &JobContext, partition: i32, start: i64) {
        let now_ms = context.world.timestamp().0;
        let gone = self.acknowledged.lock();
        for ((_, offset), record) in gone.range((partition, 0)..(partition, start)) {
            context.history.count_checked(1);
            if now_ms - record.sent_ms < self.retention_ms {
                context.history.broken(format!(
                    "retention: {}-{partition}/{offset}, {} ms old, is gone",
                    self.topic.name,
                    now_ms - record.sent_ms
                ));
            }
        }
    }

    async fn check(self: Rc<Self>, context: JobContext) {
        let mut client = context.client();
        let name = self.topic.name;
        let history = &context.history;
        for partition in 0..self.topic.partitions {
            let read = context.read_in_the_end(&mut client, name, partition, FetchPosition::offset(0)).await;
            let Some(records) = read else { return };
            let found: BTreeMap<i64, u64> = (records.iter())
                .filter_map(|record| Some((record.offset, leading_number(record.value.as_deref())?)))
                .collect();
            let now_ms = context.world.timestamp().0;
            for ((_, offset), record) in self.acknowledged.lock().range((partition, 0)..=(partition, i64::MAX)) {
                history.count_checked(1);
                let is_young = now_ms - record.sent_ms < self.retention_ms;
                match found.get(offset) {
                    Some(number) if *number == record.number => {}
                    None if !is_young => {}
                    other => history.broken(format!(
                        "rule 1: {name}-{partition}/{offset}: {record:?} was acknowledged, and there is {other:?}"
                    )),
                }
            }
        }
    }
}

impl Workload for Aging {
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
