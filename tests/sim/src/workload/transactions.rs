//! Transactional producers, in both versions of the protocol. Some transactions are committed, some are aborted, and some
//! are left open by a producer that another one replaces.
//!
//! Readers of committed records find each committed transaction whole, once and in order, and nothing of an aborted one.
//! A transaction whose end had no response is found whole or not at all. No transaction stays open for ever.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use odradek_common::ErrorCode;
use parking_lot::Mutex;

use super::{Job, JobContext, Topic, Workload};
use crate::client::{BatchOptions, Client, FetchPosition, RecordToSend, RequestFailure, Transactional};
use crate::oracle::visible::Visible;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum TransactionEnd {
    Committed,
    Aborted,
    /// The commit had no response, or one that does not show its result.
    Unknown,
}

#[derive(Clone, Debug)]
struct Transaction {
    /// The partitions of its records, each with the offset if the record was acknowledged.
    partitions: Vec<(i32, Option<i64>)>,
    end: TransactionEnd,
}

/// Producers of one topic, each with a transactional id.
pub struct Transactions {
    pub topic: Topic,
    producers: usize,
    /// Transactions with lower numbers belong to earlier producers with the same ids.
    first_number: u64,
    visible: Visible,
    /// Ended transactions, by producer and number.
    ended: Mutex<BTreeMap<(usize, u64), Transaction>>,
}

/// Pause between two transactions.
const PACE: Duration = Duration::from_millis(150);

/// Whether the response ends this incarnation of the producer, or its transaction.
pub(super) fn is_fatal(failure: &RequestFailure) -> bool {
    matches!(failure, RequestFailure::Kafka(code) if !code.is_retriable())
}

impl Transactions {
    pub fn new(topic: Topic, producers: usize) -> Rc<Self> {
        Self::from_number(topic, producers, 0)
    }

    pub fn from_number(topic: Topic, producers: usize, first_number: u64) -> Rc<Self> {
        let visible = Visible::new(topic.name, true);
        Rc::new(Self { topic, producers, first_number, visible, ended: Mutex::default() })
    }

    async fn live(self: Rc<Self>, context: JobContext, producer: usize) {
        let mut client = context.client();
        let mut number = self.first_number;
        while !context.history.stops() {
            let id = format!("transactional-{producer}");
            context.history.expects(&id);
            let Some(mut who) = begin(&context, &mut client, &id, context.below(2) == 0).await else { return };
            let mut sequences = BTreeMap::new();
            while !context.history.stops() {
                let mut transaction = Transaction { partitions: Vec::new(), end: TransactionEnd::Aborted };
                let before = who.producer;
                let outcome =
                    self.one(&context, &mut client, &mut who, number, producer, &mut sequences, &mut transaction).await;
                context.history.note(format_args!("{id} transaction {number}: {:?}", transaction.end));
                context.history.count_work(&format!("transaction {:?}", transaction.end).to_lowercase());
                self.ended.lock().insert((producer, number), transaction);
                number += 1;
                if (who.producer.id, who.producer.epoch) != (before.id, before.epoch) {
                    sequences.clear();
                }
                if outcome.is_ok() {
                    context.history.progressed(&id);
                }
                if let Err(failure) = outcome {
                    tracing::debug!(?failure, "this producer begins anew");
                    context.history.count_work("transactional producer begins anew");
                    break;
                }
                context.world.sleep(PACE).await;
            }
        }
    }

    /// Runs one transaction to its end. Fails when this incarnation of the producer is over.
    #[allow(clippy::too_many_arguments)]
    async fn one(
        &self,
        context: &JobContext,
        client: &mut Client,
        who: &mut Transactional,
        number: u64,
        producer: usize,
        sequences: &mut BTreeMap<i32, i32>,
        transaction: &mut Transaction,
    ) -> Result<(), RequestFailure> {
        let topic = self.topic.name;
        let first = context.below(self.topic.partitions as u64) as i32;
        let count = 1 + context.below(self.topic.partitions as u64) as i32;
        let partitions: Vec<i32> = (0..count).map(|n| (first + n) % self.topic.partitions).collect();
        transaction.partitions = partitions.iter().map(|partition| (*partition, None)).collect();
        let who_now = who.clone();
        persist(context, client, topic, async |client| client.add_partitions(&who_now, topic, &partitions).await)
            .await?;
        for (partition, acknowledged) in &mut transaction.partitions {
            let sequence = sequences.entry(*partition).or_insert(0);
            let value = format!("{producer} {number}").into_bytes();
            let sending = BatchOptions {
                acks: -1,
                producer: Some((who.producer, *sequence)),
                transactional_id: Some(who.id.clone()),
                joins: who.is_second_version,
                timestamp: Some(context.world.timestamp()),
                // No key is written twice, so compaction removes only aborted records and markers.
                records: vec![RecordToSend { key: Some(value.clone()), value: Some(value) }],
                ..Default::default()
            };
            *sequence += 1;
            let partition = *partition;
            let sent = persist(context, client, topic, async |client| client.send(topic, partition, &sending).await);
            *acknowledged = Some(sent.await?);
        }
        if context.below(12) == 0 {
            return self.be_replaced(context, client, who).await;
        }
        let commits = context.below(4) != 0;
        transaction.end = if commits { TransactionEnd::Unknown } else { TransactionEnd::Aborted };
        let who_now = who.clone();
        let ended =
            persist(context, client, topic, async |client| client.end_transaction(&who_now, commits).await).await;
        // INVALID_TXN_STATE is wrong here: the producer has an open transaction, and a timeout or a successor would fence
        // it instead.
        if let Err(RequestFailure::Kafka(ErrorCode::InvalidTxnState)) = ended {
            context.history.broken(format!("rule 7: {} cannot end its open transaction: INVALID_TXN_STATE", who.id));
        }
        who.producer = ended?;
        if commits {
            transaction.end = TransactionEnd::Committed;
        }
        Ok(())
    }

    /// Another producer takes over this one's id while its transaction is open. This producer must not be able to end the
    /// transaction.
    async fn be_replaced(
        &self,
        context: &JobContext,
        client: &mut Client,
        who: &Transactional,
    ) -> Result<(), RequestFailure> {
        let mut other = context.client();
        begin(context, &mut other, &who.id, true).await;
        context.history.count_work("transactional id taken by another");
        if client.end_transaction(who, true).await.is_ok() {
            context.history.broken(format!("rule 7: {} committed after another producer had taken its id", who.id));
        }
        Err(RequestFailure::Kafka(ErrorCode::ProducerFenced))
    }

    async fn check(self: Rc<Self>, context: JobContext) {
        let mut client = context.client();
        let topic = self.topic.name;
        let history = &context.history;
        // The offset of each record, by producer, transaction number and partition.
        let mut found: BTreeMap<(usize, u64), BTreeMap<i32, i64>> = BTreeMap::new();
        for partition in 0..self.topic.partitions {
            if !settled(&context, &mut client, topic, partition).await {
                return history.broken(format!("liveness: {topic}-{partition} has a transaction that nobody ends"));
            }
            let read = context.read_in_the_end(&mut client, topic, partition, FetchPosition::committed(0)).await;
            let Some(records) = read else { return };
            self.visible.compare(partition, &records, history);
            let mut last: BTreeMap<usize, u64> = BTreeMap::new();
            for record in records {
                let Some((producer, number)) = parse(record.value.as_deref()) else {
                    history.broken(format!("rule 1: {topic}-{partition}/{}: nobody sent this", record.offset));
                    continue;
                };
                if last.insert(producer, number).is_some_and(|last| last >= number) {
                    history.broken(format!(
                        "rule 1: {topic}-{partition}/{}: transaction {number} of {producer} is twice or late",
                        record.offset
                    ));
                }
                found.entry((producer, number)).or_default().insert(partition, record.offset);
            }
        }
        let ended = self.ended.lock();
        for ((producer, number), transaction) in ended.iter() {
            let seen = found.remove(&(*producer, *number)).unwrap_or_default();
            let all: BTreeSet<i32> = transaction.partitions.iter().map(|(partition, _)| *partition).collect();
            let is_whole = seen.keys().copied().collect::<BTreeSet<i32>>() == all;
            let is_right = match transaction.end {
                TransactionEnd::Committed => is_whole,
                TransactionEnd::Aborted => seen.is_empty(),
                TransactionEnd::Unknown => is_whole || seen.is_empty(),
            };
            let in_place = (transaction.partitions.iter()).all(|(partition, acknowledged)| {
                seen.get(partition).is_none_or(|seen| acknowledged.is_none_or(|acknowledged| acknowledged == *seen))
            });
            history.count_checked(all.len() as u64);
            if !is_right || !in_place {
                history.broken(format!(
                    "rule 7: {topic}: transaction {number} of {producer}: {transaction:?} is {seen:?}"
                ));
            }
        }
        for unknown in found.keys().filter(|(_, number)| *number >= self.first_number) {
            history.broken(format!("rule 7: {topic}: {unknown:?} is no transaction of this run"));
        }
    }
}

fn parse(value: Option<&[u8]>) -> Option<(usize, u64)> {
    let (producer, number) = std::str::from_utf8(value?).ok()?.split_once(' ')?;
    Some((producer.parse().ok()?, number.parse().ok()?))
}

/// Requests a new incarnation of a producer until it gets one. `None`: the run ended first.
pub(super) async fn begin(
    context: &JobContext,
    client: &mut Client,
    id: &str,
    is_second_version: bool,
) -> Option<Transactional> {
    loop {
        match client.init_transactional(id).await {
            Ok(producer) => return Some(Transactional { id: id.to_owned(), producer, is_second_version }),
            Err(failure) if is_fatal(&failure) && !is_fenced(&failure) => {
                context.history.broken(format!("{id} cannot begin: {failure:?}"));
                return None;
            }
            Err(_) if context.history.stops() => return None,
            Err(_) => {
                client.forget_coordinators();
                context.pause().await;
            }
        }
    }
}

/// Another producer with the same id started at the same time.
fn is_fenced(failure: &RequestFailure) -> bool {
    matches!(failure, RequestFailure::Kafka(ErrorCode::ProducerFenced | ErrorCode::InvalidProducerEpoch))
}

/// Repeats a request until it succeeds, fails for good, or a minute is over.
pub(crate) async fn persist<T>(
    context: &JobContext,
    client: &mut Client,
    topic: &str,
    mut ask: impl AsyncFnMut(&mut Client) -> Result<T, RequestFailure>,
) -> Result<T, RequestFailure> {
    let limit = context.world.instant() + Duration::from_secs(60);
    loop {
        match ask(client).await {
            Ok(response) => return Ok(response),
            Err(failure) if is_fatal(&failure) || context.world.instant() > limit => return Err(failure),
            Err(_) => {
                client.forget_coordinators();
                context.pause().await;
                let _ = client.refresh(topic).await;
            }
        }
    }
}

/// Waits until the partition has no open transaction, for longer than the coordinator lets one be open.
pub(crate) async fn settled(context: &JobContext, client: &mut Client, topic: &str, partition: i32) -> bool {
    let limit = context.world.instant() + Duration::from_secs(60);
    while context.world.instant() < limit {
        let end = client.offset_of(topic, partition, crate::client::LATEST).await;
        if let Ok(end) = end
            && let Ok(reading) = client.read(topic, partition, FetchPosition::committed(end)).await
            && reading.last_stable == reading.high_watermark
        {
            return true;
        }
        context.world.sleep(Duration::from_millis(200)).await;
        let _ = client.refresh(topic).await;
    }
    false
}

impl Workload for Transactions {
    fn jobs(self: Rc<Self>, context: &JobContext) -> Vec<Job> {
        let mut jobs: Vec<Job> = Vec::new();
        for producer in 0..self.producers {
            jobs.push(Box::pin(self.clone().live(context.clone(), producer)));
        }
        for partition in 0..self.topic.partitions {
            let this = self.clone();
            let context = context.clone();
            jobs.push(Box::pin(async move { this.visible.follow(context, partition).await }));
        }
        jobs
    }

    fn verdict(self: Rc<Self>, context: JobContext) -> Job {
        Box::pin(self.check(context))
    }
}
