//! Sends requests to partition leaders, one request per leader. The caller of [`BrokerClient::call_leaders`] supplies
//! the leaders, and retries if they change. The offset lookups of [`TopicClient`] do both themselves.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use odradek_common::{ApiError, BrokerId, ErrorCode, TopicPartition};
use odradek_wire::{Request, Str};

use super::offsets::OffsetQuery;
use super::{AttemptFailure, BrokerClient, Isolation, Peer, SilentBroker, TopicClient};
use crate::error::ClientError;
use crate::relay::status::{checked, omitted};

/// The special ListOffsets timestamp for the log end. `EARLIEST` selects the log start.
pub const LATEST: i64 = -1;
pub const EARLIEST: i64 = -2;

/// The per-partition part of a request to partition leaders, such as ListOffsets.
pub trait LeaderQuery: Clone {
    type Request: Request;
    type Answer;
    const VERSION: i16;
    /// False if a second copy does harm, so that the request must not be repeated while its outcome is unknown.
    const IS_IDEMPOTENT: bool = true;

    fn request(topics: impl Iterator<Item = (Str, Vec<(i32, Self)>)>) -> Self::Request;

    /// Calls `report` with the topic, index, error code and result of each partition in the response.
    fn answers(response: <Self::Request as Request>::Response, report: impl FnMut(&str, i32, i16, Self::Answer));
}

/// The outcome of each partition, and the leaders whose call failed as a whole.
pub struct LeaderAnswers<T> {
    pub partitions: BTreeMap<TopicPartition, Result<T, ApiError>>,
    pub silent: Vec<SilentBroker>,
}

impl<T: Clone> LeaderAnswers<T> {
    pub fn of(&self, at: &TopicPartition) -> Result<T, ApiError> {
        self.partitions.get(at).cloned().unwrap_or_else(|| Err(omitted(at)))
    }
}

impl BrokerClient {
    /// Sends the queries to their leaders concurrently, without retries.
    pub async fn call_leaders<Q: LeaderQuery>(
        &self,
        within: Duration,
        queries: Vec<(Peer, TopicPartition, Q)>,
    ) -> LeaderAnswers<Q::Answer> {
        let mut by_leader = BTreeMap::<BrokerId, (Peer, BTreeMap<TopicPartition, Q>)>::new();
        for (peer, at, query) in queries {
            by_leader.entry(peer.id).or_insert((peer, BTreeMap::new())).1.insert(at, query);
        }
        let calls: Vec<_> = by_leader.values().map(|(peer, asked)| self.call_leader(peer, within, asked)).collect();
        let mut all = LeaderAnswers { partitions: BTreeMap::new(), silent: Vec::new() };
        for answers in join_all(calls).await {
            all.partitions.extend(answers.partitions);
            all.silent.extend(answers.silent);
        }
        all
    }

    async fn call_leader<Q: LeaderQuery>(
        &self,
        leader: &Peer,
        within: Duration,
        asked: &BTreeMap<TopicPartition, Q>,
    ) -> LeaderAnswers<Q::Answer> {
        let request =
            Q::request(by_topic(asked.iter().map(|(at, query)| (at.topic.as_str(), (at.partition.0, query.clone())))));
        let mut answers = LeaderAnswers { partitions: BTreeMap::new(), silent: Vec::new() };
        match self.call_peer(leader, within, (0, Q::VERSION), &request).await {
            Ok(response) => Q::answers(response, |topic, index, code, answer| {
                let at = TopicPartition::new(topic, index);
                let result = checked(code, &at).map(|()| answer);
                answers.partitions.insert(at, result);
            }),
            Err(silent) => {
                let error = |at| ApiError::new(ErrorCode::LeaderNotAvailable, format!("{at}: {}", silent.message));
                answers.partitions.extend(asked.keys().map(|at| (at.clone(), Err(error(at)))));
                answers.silent.push(silent);
            }
        }
        answers
    }
}

/// Groups items by their topic, as Kafka's requests do.
pub fn by_topic<'a, T>(items: impl Iterator<Item = (&'a str, T)>) -> impl Iterator<Item = (Str, Vec<T>)> {
    let mut topics = BTreeMap::<&str, Vec<T>>::new();
    items.for_each(|(topic, item)| topics.entry(topic).or_default().push(item));
    topics.into_iter().map(|(topic, items)| (Str::from(topic), items))
}

impl TopicClient {
    /// Returns each partition's offset at `timestamp`, which is in Unix milliseconds, or `LATEST` or `EARLIEST`. The
    /// offset is -1 if there is no record at or after that time.
    pub async fn offsets(&mut self, partitions: &[i32], timestamp: i64) -> Result<BTreeMap<i32, i64>, ClientError> {
        self.visible_offsets(Isolation::ReadUncommitted, partitions, timestamp).await
    }

    /// Like `offsets`, but with an isolation level. With `ReadCommitted`, a partition ends at its last stable offset.
    pub async fn visible_offsets(
        &mut self,
        isolation: Isolation,
        partitions: &[i32],
        timestamp: i64,
    ) -> Result<BTreeMap<i32, i64>, ClientError> {
        let query =
            OffsetQuery { reads_committed: isolation == Isolation::ReadCommitted, ..OffsetQuery::at(timestamp) };
        let retries = self.brokers.retries();
        let mut found = BTreeMap::new();
        while let Err(failure) = self.add_offsets(partitions, query, &mut found).await {
            self.brokers.pause_or_fail(&retries, &self.topic, failure).await?;
            let _ = self.refresh(false).await;
        }
        Ok(found)
    }

    /// Returns each partition's first offset at or after `time_ms`, or its entry in `ends` if there is no such offset
    /// before that.
    pub async fn offsets_at(
        &mut self,
        time_ms: i64,
        ends: &BTreeMap<i32, i64>,
    ) -> Result<BTreeMap<i32, i64>, ClientError> {
        let found = self.offsets(&ends.keys().copied().collect::<Vec<_>>(), time_ms).await?;
        let offset = |partition, end| found.get(&partition).copied().filter(|at| (0..end).contains(at)).unwrap_or(end);
        Ok(ends.iter().map(|(partition, end)| (*partition, offset(*partition, *end))).collect())
    }

    /// Fetches the offsets that `found` lacks, without retries. Of several failures, it prefers to return a
    /// non-retriable one.
    async fn add_offsets(
        &self,
        partitions: &[i32],
        query: OffsetQuery,
        found: &mut BTreeMap<i32, i64>,
    ) -> Result<(), AttemptFailure> {
        let missing = partitions.iter().filter(|index| !found.contains_key(*index));
        let queries = Vec::from_iter(missing.map(|index| (*index, query)));
        let mut failures = Vec::new();
        for (partition, result) in self.ask_leaders(queries).await {
            match result {
                Ok(answer) => drop(found.insert(partition, answer.offset)),
                Err(failure) => failures.push(failure),
            }
        }
        failures.into_iter().max_by_key(AttemptFailure::is_final).map_or(Ok(()), Err)
    }

    /// Sends each query to its partition's leader, without retries, and returns a result for each of the partitions.
    pub(super) async fn ask_leaders<Q: LeaderQuery<Answer: Clone>>(
        &self,
        queries: impl IntoIterator<Item = (i32, Q)>,
    ) -> BTreeMap<i32, Result<Q::Answer, AttemptFailure>> {
        let mut results = BTreeMap::new();
        let mut asked = Vec::new();
        for (index, query) in queries {
            match self.brokers.peer(self.leader(index)) {
                Ok(peer) => asked.push((peer, TopicPartition::new(&self.topic, index), query)),
                Err(failure) => drop(results.insert(index, Err(failure))),
            }
        }

        let routes = Vec::from_iter(asked.iter().map(|(peer, at, _)| (peer.id, at.clone())));
        let answers = self.brokers.call_leaders(self.brokers.timeout, asked).await;
        for (leader, at) in routes {
            let result = match answers.silent.iter().find(|silent| silent.broker == leader) {
                Some(silent) => Err((*silent.cause).clone()),
                None => answers.of(&at).map_err(|error| AttemptFailure::Refused(error.code)),
            };
            results.insert(at.partition.0, result);
        }
        results
    }

    /// Returns `partitions` sorted and without duplicates, or all partitions if the list is empty.
    ///
    /// # Errors
    ///
    /// Fails if the topic lacks one of the partitions.
    pub fn select_partitions(&self, partitions: &[i32]) -> Result<Vec<i32>, ClientError> {
        if let Some(missing) = partitions.iter().find(|partition| !self.partitions.contains_key(partition)) {
            return Err(super::no_partition(&self.topic, self.partitions.len(), *missing));
        }
        let mut chosen: Vec<i32> = match partitions {
            [] => self.partitions.keys().copied().collect(),
            some => some.to_vec(),
        };
        chosen.sort_unstable();
        chosen.dedup();
        Ok(chosen)
    }
}
