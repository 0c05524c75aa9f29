//! The requests of a verification. Partitions that are verified together share each request to a broker, so that the
//! number of round trips does not grow with the number of partitions.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use futures::{StreamExt as _, stream};
use odradek_client::kafka::AttemptFailure;
use odradek_client::kafka::leaders::LeaderQuery as _;
use odradek_client::kafka::offsets::OffsetQuery;
use odradek_client::kafka::replica_check::SegmentCheck;
use odradek_common::ErrorCode;
use odradek_records::Batches;
use odradek_wire::fetch_request::{FetchPartition, FetchTopic};
use odradek_wire::fetch_response::PartitionData;
use odradek_wire::{FetchRequest, Records};
use tokio::sync::{Mutex, oneshot};

use super::VerifiedReplica;
use crate::cluster::BrokerClient;

/// The Fetch versions that allow fetching from a follower and still identify topics by name.
const FETCH: (i16, i16) = (11, 12);
const LIST_OFFSETS: (i16, i16) = (8, 8);
/// The size limit of a fetch that only asks for a log's bounds.
pub const PROBE_BYTES: i32 = 1;
/// The most queries that are repeated at a time because a shared response lacks their answers.
const REPEATS_AT_ONCE: usize = 16;

type Outcome<T> = Result<T, AttemptFailure>;
type Responder<A> = oneshot::Sender<Outcome<A>>;
/// The answers of one response, by topic and partition.
type Answers<A> = BTreeMap<(String, i32), Result<A, ErrorCode>>;

#[derive(Clone)]
struct ReplicaQuery<Q> {
    topic: String,
    partition: i32,
    query: Q,
}

/// The queries of one kind for one broker. Those that arrive while a request is in flight make up the next one.
struct QueryQueue<Q, A> {
    waiting: RefCell<Vec<(ReplicaQuery<Q>, Responder<A>)>>,
    turn: Mutex<()>,
}

struct BrokerQueues<Q, A>(RefCell<BTreeMap<i32, Rc<QueryQueue<Q, A>>>>);

impl<Q: Clone, A> BrokerQueues<Q, A> {
    fn new() -> Self {
        Self(RefCell::default())
    }

    /// Returns the answer to `query`. `send` gets queries sorted by topic.
    /// If it leaves out an answer, that query is sent again on its own.
    async fn ask(
        &self,
        replica: &VerifiedReplica,
        query: Q,
        send: impl AsyncFn(&[ReplicaQuery<Q>]) -> Outcome<Answers<A>>,
    ) -> Outcome<A> {
        let new = || Rc::new(QueryQueue { waiting: RefCell::default(), turn: Mutex::new(()) });
        let queue = self.0.borrow_mut().entry(replica.broker).or_insert_with(new).clone();
        let (sender, mut answer) = oneshot::channel();
        let query = ReplicaQuery { topic: replica.topic.clone(), partition: replica.partition, query };
        queue.waiting.borrow_mut().push((query, sender));

        let _turn = tokio::select! {
            biased;
            Ok(outcome) = &mut answer => return outcome,
            turn = queue.turn.lock() => turn,
        };
        // The previous holder of the turn may have answered this query just now.
        if let Ok(outcome) = answer.try_recv() {
            return outcome;
        }
        // Let the other partitions add their queries.
        tokio::task::yield_now().await;

        let mut waiting = queue.waiting.take();
        waiting.sort_by(|(a, _), (b, _)| a.topic.cmp(&b.topic));
        let (queries, senders): (Vec<_>, Vec<_>) = waiting.into_iter().unzip();
        let mut answers = send(&queries).await;
        let is_shared = queries.len() > 1;
        let each = queries.iter().zip(senders).map(|(query, sender)| (query, sender, take(&mut answers, query)));
        let finish = async |(query, sender, mut found): (&ReplicaQuery<Q>, Responder<A>, Option<Outcome<A>>)| {
            if found.is_none() && is_shared {
                found = take(&mut send(std::slice::from_ref(query)).await, query);
            }
            let _ = sender.send(found.unwrap_or(Err(AttemptFailure::Refused(ErrorCode::UnknownServerError))));
        };
        stream::iter(each).for_each_concurrent(REPEATS_AT_ONCE, finish).await;
        answer.await.expect("the request has included this query")
    }
}

fn take<Q, A>(answers: &mut Outcome<Answers<A>>, query: &ReplicaQuery<Q>) -> Option<Outcome<A>> {
    match answers {
        Ok(answers) => Some(answers.remove(&(query.topic.clone(), query.partition))?.map_err(AttemptFailure::Refused)),
        Err(failure) => Some(Err(failure.clone())),
    }
}

/// Asks brokers about their replicas. Each replica has at most one query at a time.
pub struct ReplicaCalls<'a> {
    brokers: &'a BrokerClient,
    checks: BrokerQueues<i64, Option<SegmentCheck>>,
    offsets: BrokerQueues<i64, i64>,
    /// One for each isolation level.
    fetches: [BrokerQueues<FetchPartition, PartitionData>; 2],
}

impl<'a> ReplicaCalls<'a> {
    pub fn new(brokers: &'a BrokerClient) -> Self {
        let fetches = [BrokerQueues::new(), BrokerQueues::new()];
        Self { brokers, checks: BrokerQueues::new(), offsets: BrokerQueues::new(), fetches }
    }

    /// See [`BrokerClient::check_segment`].
    pub async fn check_segment(&self, replica: &VerifiedReplica, offset: i64) -> Outcome<Option<SegmentCheck>> {
        let send = async |queries: &[ReplicaQuery<i64>]| {
            let segments = Vec::from_iter(queries.iter().map(|one| (one.topic.as_str(), one.partition, one.query)));
            let checks = self.brokers.check_segments(replica.broker, &segments).await?;
            Ok(queries.iter().map(|one| (one.topic.clone(), one.partition)).zip(checks).collect())
        };
        self.checks.ask(replica, offset, send).await
    }

    pub async fn list_offset(&self, replica: &VerifiedReplica, timestamp: i64) -> Outcome<i64> {
        let send = async |queries: &[ReplicaQuery<i64>]| {
            let query = |timestamp| OffsetQuery { of_any_replica: true, ..OffsetQuery::at(timestamp) };
            let request = OffsetQuery::request(queries.chunk_by(|a, b| a.topic == b.topic).map(|of_topic| {
                let partitions = of_topic.iter().map(|one| (one.partition, query(one.query)));
                (of_topic[0].topic.as_str().into(), partitions.collect())
            }));
            let response =
                self.brokers.call_broker(replica.broker, self.brokers.timeout, LIST_OFFSETS, &request).await?;

            let mut answers = Answers::new();
            for topic in response.topics {
                for one in topic.partitions {
                    answers.insert((topic.name.to_string(), one.partition_index), answered(one.error_code, one.offset));
                }
            }
            Ok(answers)
        };
        self.offsets.ask(replica, timestamp, send).await
    }

    pub async fn fetch(
        &self,
        replica: &VerifiedReplica,
        fetch_offset: i64,
        partition_max_bytes: i32,
        reads_committed: bool,
    ) -> Outcome<PartitionData> {
        let send = async |queries: &[ReplicaQuery<FetchPartition>]| {
            let topics = queries.chunk_by(|a, b| a.topic == b.topic).map(|of_topic| FetchTopic {
                topic: of_topic[0].topic.as_str().into(),
                partitions: of_topic.iter().map(|one| one.query.clone()).collect(),
                ..Default::default()
            });
            let request = FetchRequest {
                replica_id: -1,
                isolation_level: reads_committed.into(),
                topics: topics.collect(),
                ..Default::default()
            };
            let response = self.brokers.call_broker(replica.broker, self.brokers.timeout, FETCH, &request).await?;

            let mut answers = Answers::new();
            for topic in response.responses {
                for one in topic.partitions {
                    answers.insert((topic.topic.to_string(), one.partition_index), answered(one.error_code, one));
                }
            }
            // The size limit of a shared response can leave a partition without a whole batch, which would look like
            // the end of its log.
            for one in queries.iter().filter(|one| queries.len() > 1 && one.query.partition_max_bytes > PROBE_BYTES) {
                let key = (one.topic.clone(), one.partition);
                if matches!(answers.get(&key), Some(Ok(data)) if !has_batch(data)) {
                    answers.remove(&key);
                }
            }
            Ok(answers)
        };

        // Retry, because a follower briefly rejects fetches during a leader change, which a finding of corruption can
        // trigger.
        let query =
            FetchPartition { partition: replica.partition, fetch_offset, partition_max_bytes, ..Default::default() };
        let retries = self.brokers.retries();
        loop {
            match self.fetches[usize::from(reads_committed)].ask(replica, query.clone(), &send).await {
                Err(AttemptFailure::Refused(code)) if code.is_retriable() && !retries.is_over() => {
                    retries.pause().await
                }
                outcome => return outcome,
            }
        }
    }
}

fn has_batch(data: &PartitionData) -> bool {
    let bytes = data.records.clone().and_then(Records::into_bytes).unwrap_or_default();
    matches!(Batches::new(bytes).next(), Some(Ok(_)))
}

fn answered<T>(code: i16, answer: T) -> Result<T, ErrorCode> {
    if code == 0 { Ok(answer) } else { Err(ErrorCode::from_code(code)) }
}
