//! Sends requests to partition leaders, one request per leader, and retries for the partitions whose leader changes.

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
                    // Do not retry: access is denied, or the partition is unknown or leaderless, which may last long.
                    Err(error) => drop(partitions.insert(at, Err(error))),
                }
            }

            let timeout = if Q::IS_IDEMPOTENT { self.client.timeout } else { self.last_attempt_timeout() };
            let answers = self.client.call_leaders(timeout, asked).await;
            let is_in_doubt = !Q::IS_IDEMPOTENT && !answers.silent.is_empty();
            partitions.extend(answers.partitions);
            left.retain(|at, _| matches!(partitions.get(at), Some(Err(error)) if is_leadership(error.code)));
            if left.is_empty() || is_in_doubt || !self.has_time() {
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

/// Returns the `named` partitions of a topic, or all if the list is empty. A topic that is unknown, or hidden from the
/// operator, yields the single partition -1.
pub(crate) fn partitions(relay: &Relay, topic: &str, named: &[i32]) -> Vec<TopicPartition> {
    let at = |index| TopicPartition::new(topic, index);
    let is_visible = relay.authorize(Operation::Describe, Resource::Topic(topic)).is_ok();
    match relay.image().topic_by_name(topic) {
        Some(found) if is_visible && named.is_empty() => (0..found.partition_count()).map(at).collect(),
        Some(_) if is_visible => named.iter().copied().map(at).collect(),
        _ => vec![at(-1)],
    }
}

/// Expands `topics` with [`partitions`], and maps each partition to `query`.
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

/// Returns true if the error suggests that the partition's leader is changing.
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
