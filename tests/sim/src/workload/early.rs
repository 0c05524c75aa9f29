//! Idempotent producers that pipeline batches into partitions while these are created, with a topic or by its growth. As
//! librdkafka does, they take the acknowledgement of a batch as that of all earlier ones. Each partition must have exactly the
//! records that count as delivered, once and in order (rules 1 and 6).

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use futures::future::{join, join_all};
use odradek_common::ErrorCode;
use parking_lot::Mutex;

use super::produce::{parse, value};
use super::steady::insist;
use super::{END_TIMEOUT, Job, JobContext, Workload};
use crate::client::{BatchOptions, Client, FetchPosition, FetchedRecord, LATEST, RecordToSend, RequestFailure};

/// Creates topics one after the other, and deletes the oldest.
pub struct Early {
    pace: Duration,
    /// The topics whose partitions have all their records, oldest first.
    filled: Mutex<VecDeque<String>>,
}

const NAME: &str = "the producers of new partitions";
const TOPICS_MAX: usize = 3;
const PARTITIONS: i32 = 2;
/// The second producer of a partition may find it written already.
const PRODUCERS: usize = 2;
/// Each producer sends this number of batches to each partition, with one record each.
const BATCHES: u64 = 8;
/// The most batches in flight.
const WINDOW: usize = 5;
/// So many attempts follow each other without a pause, to be there when the partition appears.
const EAGER_ATTEMPTS: usize = 12;

impl Early {
    pub fn new(pace: Duration) -> Rc<Self> {
        Rc::new(Self { pace, filled: Mutex::default() })
    }

    async fn run(self: Rc<Self>, context: JobContext) {
        context.history.expects(NAME);
        for number in 0.. {
            let name = format!("early-{number}");
            if !fill(&context, &name).await {
                return;
            }
            context.history.progressed(NAME);
            let oldest = {
                let mut filled = self.filled.lock();
                filled.push_back(name);
                if filled.len() > TOPICS_MAX { filled.pop_front() } else { None }
            };
            if let Some(oldest) = oldest {
                // A fault may outlast the check.
                while !check(&context, &oldest).await && !context.history.stops() {}
                let mut client = context.client();
                insist(&context, async || client.delete(&oldest).await).await;
            }
            context.world.sleep(self.pace).await;
        }
    }
}

/// Creates a topic and grows it, each time beside the producers of the new partition. `false`: the run ended first.
pub async fn fill(context: &JobContext, name: &str) -> bool {
    let mut admin = context.client();
    for partition in 0..PARTITIONS {
        let mut producers = Vec::new();
        for _ in 0..PRODUCERS {
            let mut client = context.client();
            let Some(identity) = context.producer(&mut client).await else { return false };
            // Finds the brokers.
            let _ = client.refresh(name).await;
            producers.push((client, identity));
        }
        let create = insist(context, async || match partition {
            0 => admin.create(name, 1, 3, &[("min.insync.replicas", "2")]).await.map(drop),
            _ => match admin.grow(name, partition + 1).await {
                // An earlier attempt has taken effect.
                Err(RequestFailure::Kafka(ErrorCode::InvalidPartitions)) => Ok(()),
                grown => grown,
            },
        });
        let guess = 1 + context.below(context.bootstrap.len() as u64) as i32;
        let writes = producers.into_iter().enumerate().map(|(producer, (client, identity))| {
            let batches = (0..BATCHES).map(|number| BatchOptions {
                acks: -1,
                producer: Some((identity, number as i32)),
                records: vec![RecordToSend::of_value(value(producer, number))],
                ..Default::default()
            });
            deliver(context, client, guess, (name, partition), batches.collect())
        });
        let ((), delivered) = join(create, join_all(writes)).await;
        if delivered.contains(&false) {
            return false;
        }
        context.history.count_work("partition filled while it was created");
    }
    true
}

/// Sends the batches until all count as delivered, at first to a broker that may become the leader. `false`: the run ended first.
async fn deliver(
    context: &JobContext,
    mut client: Client,
    mut broker: i32,
    (name, partition): (&str, i32),
    batches: Vec<BatchOptions>,
) -> bool {
    let mut waiting = batches.as_slice();
    for attempt in 0.. {
        if waiting.is_empty() || context.history.stops() {
            break;
        }
        let window = &waiting[..waiting.len().min(WINDOW)];
        let pause = Duration::from_millis(1 + context.below(5));
        let results = client.pipeline(broker, (name, partition), window, pause).await.unwrap_or_default();
        let is_refused_as = |result: &Result<i64, RequestFailure>, code| matches!(result, Err(RequestFailure::Kafka(refused)) if *refused == code);
        if results.first().is_some_and(|first| is_refused_as(first, ErrorCode::OutOfOrderSequenceNumber)) {
            context.history.broken(format!("rule 6: {name}-{partition} refuses a producer's oldest batch as a gap"));
            return false;
        }
        if let Some(last) = results.iter().rposition(Result::is_ok) {
            waiting = &waiting[last + 1..];
        } else if attempt >= EAGER_ATTEMPTS {
            context.pause().await;
            let _ = client.refresh(name).await;
            broker = client.leaders.get(&partition).map_or(broker, |leader| leader.broker);
        }
    }
    waiting.is_empty()
}

/// Compares a filled topic with what was delivered. `false`: it cannot be read now.
pub async fn check(context: &JobContext, name: &str) -> bool {
    let mut client = context.client();
    let expected = Vec::from_iter(0..BATCHES);
    for partition in 0..PARTITIONS {
        let Some(records) = read_all(context, &mut client, name, partition).await else { return false };
        for producer in 0..PRODUCERS {
            let all = records.iter().filter_map(|record| parse(record.value.as_deref()?));
            let found = Vec::from_iter(all.filter(|(of, _)| *of == producer).map(|(_, number)| number));
            context.history.count_checked(BATCHES);
            if found != expected {
                context.history.broken(format!(
                    "rule 1: {name}-{partition}: producer {producer} has delivered {expected:?}, and the log has {found:?}"
                ));
            }
        }
    }
    true
}

/// Reads up to the latest offset. A new leader withholds that until its high watermark covers all acknowledged records.
async fn read_all(context: &JobContext, client: &mut Client, name: &str, partition: i32) -> Option<Vec<FetchedRecord>> {
    let limit = context.world.instant() + END_TIMEOUT;
    while context.world.instant() < limit {
        let _ = client.refresh(name).await;
        if let Ok(end) = client.offset_of(name, partition, LATEST).await
            && let Ok(read) = client.read(name, partition, FetchPosition::offset(0)).await
            && read.next_offset >= end
        {
            return Some(read.records);
        }
        context.pause().await;
    }
    None
}

impl Workload for Early {
    fn jobs(self: Rc<Self>, context: &JobContext) -> Vec<Job> {
        vec![Box::pin(self.run(context.clone()))]
    }

    fn verdict(self: Rc<Self>, context: JobContext) -> Job {
        Box::pin(async move {
            let filled = self.filled.lock().clone();
            for name in filled {
                if !check(&context, &name).await {
                    context.history.broken(format!("liveness: {name} cannot be read in the end"));
                }
            }
        })
    }
}
