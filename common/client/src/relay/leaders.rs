//! Requests to the leaders of partitions: one for each leader, repeated for the partitions whose leader moves.

use std::collections::{BTreeMap, BTreeSet};

use odradek_common::security::{Operation, Resource};
use odradek_common::{ApiError, ErrorCode, TopicPartition};
use odradek_metadata::Image;
use odradek_proto::admin::TopicPartitions;

pub use crate::kafka::leaders::{LeaderAnswers, LeaderQuery, by_topic};
use crate::relay::client::{Peer, Relay};

impl Relay {
    pub async fn ask_leaders<Q: LeaderQuery>(&self, mut left: BTreeMap<TopicPartition, Q>) -> LeaderAnswers<Q::Answer> {
        let mut partitions = BTreeMap::new();
        loop {
            let image = self.image();
            let mut asked = Vec::new();
            for (at, query) in std::mem::take(&mut left) {
                match self.leader(&image, &at) {
                    Ok(peer) => {
                        asked.push((peer, at.clone(), query.clone()));
                        left.insert(at, query);
                    }
                    // Not retried: the partition has no leader until a replica comes back.
                    Err(error) => drop(partitions.insert(at, Err(error))),
                }
            }
            let answers = self.client.call_leaders(self.client.timeout, asked).await;
            partitions.extend(answers.partitions);
            left.retain(|at, _| matches!(partitions.get(at), Some(Err(error)) if is_leadership(error.code)));
            if left.is_empty() || !self.has_time() {
                return LeaderAnswers { partitions, silent: answers.silent };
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
}

/// The named partitions of a topic, or all of them. A topic that is unknown, or hidden from the operator, has the partition -1.
pub(crate) fn partitions(relay: &Relay, topic: &str, named: &[i32]) -> Vec<TopicPartition> {
    let at = |index| TopicPartition::new(topic, index);
    let is_visible = relay.authorize(Operation::Describe, Resource::Topic(topic)).is_ok();
    match relay.image().topic_by_name(topic) {
        Some(found) if is_visible && named.is_empty() => (0..found.partition_count()).map(at).collect(),
        Some(_) if is_visible => named.iter().copied().map(at).collect(),
        _ => vec![at(-1)],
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
