//! Requests to the leaders of partitions: one for each leader, repeated for the partitions whose leader moves.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use odradek_common::ApiError;
use odradek_common::security::{Operation, Resource};
use odradek_common::{BrokerId, ErrorCode, TopicPartition};
use odradek_metadata::Image;
use odradek_proto::admin::TopicPartitions;
use odradek_wire::{Request, Str};

use crate::relay::client::{Peer, Relay, SilentBroker};
use crate::relay::status::{checked, omitted};

/// One partition's part of a request.
pub trait LeaderQuery: Clone {
    type Request: Request;
    type Answer;
    const VERSION: i16;

    fn request(topics: impl Iterator<Item = (Str, Vec<(i32, Self)>)>) -> Self::Request;

    /// Reports the topic, index, error code and answer of each partition.
    fn answers(response: <Self::Request as Request>::Response, report: impl FnMut(&str, i32, i16, Self::Answer));
}

/// The outcome of each partition, and the leaders that did not respond.
pub struct LeaderAnswers<T> {
    pub partitions: BTreeMap<TopicPartition, Result<T, ApiError>>,
    pub silent: Vec<SilentBroker>,
}

impl<T: Clone> LeaderAnswers<T> {
    pub fn of(&self, at: &TopicPartition) -> Result<T, ApiError> {
        self.partitions.get(at).cloned().unwrap_or_else(|| Err(omitted(at)))
    }
}

impl Relay {
    pub async fn ask_leaders<Q: LeaderQuery>(&self, mut left: BTreeMap<TopicPartition, Q>) -> LeaderAnswers<Q::Answer> {
        let mut partitions = BTreeMap::new();
        loop {
            let image = self.image();
            let mut by_leader = BTreeMap::<BrokerId, (Peer, BTreeMap<TopicPartition, Q>)>::new();
            for (at, query) in std::mem::take(&mut left) {
                match self.leader(&image, &at) {
                    Ok(peer) => drop(by_leader.entry(peer.id).or_insert((peer, BTreeMap::new())).1.insert(at, query)),
                    // Not retried: the partition has no leader until a replica comes back.
                    Err(error) => drop(partitions.insert(at, Err(error))),
                }
            }
            let asking: Vec<_> = by_leader.values().map(|(peer, asked)| self.ask_leader(peer, asked)).collect();
            let mut silent = Vec::new();
            for answers in join_all(asking).await {
                partitions.extend(answers.partitions);
                silent.extend(answers.silent);
            }
            left.extend(by_leader.into_values().flat_map(|(_, asked)| asked));
            left.retain(|at, _| matches!(partitions.get(at), Some(Err(error)) if is_leadership(error.code)));
            if left.is_empty() || !self.has_time() {
                return LeaderAnswers { partitions, silent };
            }
            self.pause().await;
        }
    }

    fn leader(&self, image: &Image, at: &TopicPartition) -> Result<Peer, ApiError> {
        self.permits(image, Operation::Describe, Resource::Topic(&at.topic))?;
        check_exists(image, at)?;
        let partition = image.partition_by_name(&at.topic, at.partition);
        let leader = partition.and_then(|partition| self.peer(image.broker(partition.leader)?));
        leader.ok_or_else(|| ApiError::new(ErrorCode::LeaderNotAvailable, format!("{at} has no leader")))
    }

    async fn ask_leader<Q: LeaderQuery>(
        &self,
        leader: &Peer,
        asked: &BTreeMap<TopicPartition, Q>,
    ) -> LeaderAnswers<Q::Answer> {
        let request =
            Q::request(by_topic(asked.iter().map(|(at, query)| (at.topic.as_str(), (at.partition.0, query.clone())))));
        let mut answers = LeaderAnswers { partitions: BTreeMap::new(), silent: Vec::new() };
        match self.ask(leader, Q::VERSION, &request).await {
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

/// The named partitions of a topic, or all of them. A topic that is unknown, or hidden from the operator, has the partition -1.
pub(crate) fn partitions(relay: &Relay, topic: &str, named: &[i32]) -> Vec<TopicPartition> {
    let at = |index| TopicPartition::new(topic, index);
    let is_visible = relay.authorize(Operation::Describe, Resource::Topic(topic)).is_ok();
    match relay.image().topic_by_name(topic).filter(|_| is_visible) {
        None => vec![at(-1)],
        Some(found) if named.is_empty() => (0..found.partition_count()).map(at).collect(),
        Some(_) => named.iter().copied().map(at).collect(),
    }
}

/// The [`partitions`] of several topics, each with this query.
pub(crate) fn selected<Q: Copy>(relay: &Relay, topics: &[TopicPartitions], query: Q) -> BTreeMap<TopicPartition, Q> {
    let distinct: BTreeSet<_> = topics.iter().map(|topic| (&topic.topic, &topic.partitions)).collect();
    distinct.into_iter().flat_map(|(topic, named)| partitions(relay, topic, named)).map(|at| (at, query)).collect()
}

pub(crate) fn check_exists(image: &Image, at: &TopicPartition) -> Result<(), ApiError> {
    let TopicPartition { topic, partition } = at;
    let message = match image.topic_by_name(topic) {
        Some(found) if found.partition(*partition).is_some() => return Ok(()),
        Some(found) => {
            format!(
                "topic {topic} has {}, and no partition {partition}",
                crate::text::counted(found.partition_count() as usize, "partition")
            )
        }
        None => format!("there is no topic {topic}; `odradek topic list` shows all"),
    };
    Err(ApiError::new(ErrorCode::UnknownTopicOrPartition, message))
}

/// Whether the leader is moving.
fn is_leadership(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::NotLeaderOrFollower
            | ErrorCode::LeaderNotAvailable
            | ErrorCode::UnknownTopicOrPartition
            | ErrorCode::OffsetNotAvailable
            | ErrorCode::FencedLeaderEpoch
            | ErrorCode::UnknownLeaderEpoch
    )
}
