//! Lists the logs on brokers that are not replicas, such as strays and the kept logs of deleted topics, and removes
//! strays.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use odradek_client::error::ClientError;
use odradek_client::kafka::BrokerClient;
use odradek_common::ErrorCode;
use odradek_node::unserved::{StrayDescription, StrayRemoval, UnservedLogs};
use odradek_wire::{AlterReplicaLogDirsRequest, DescribeLogDirsRequest, RawTaggedField, own};
use serde::Serialize;

/// A stray log and its broker.
#[derive(Clone, Debug, Serialize)]
pub struct BrokerStray {
    pub broker_id: i32,
    #[serde(flatten)]
    pub log: StrayDescription,
}

#[derive(Debug, Default)]
pub struct UnservedSurvey {
    pub strays: Vec<BrokerStray>,
    /// The total size of the logs that are kept for each deleted topic, by topic ID.
    pub kept: BTreeMap<String, u64>,
    /// The size of the segment files that repairs have replaced, by broker and log directory.
    pub replaced: BTreeMap<(i32, String), u64>,
    /// The reasons why some brokers or log directories could not be read.
    pub gaps: Vec<String>,
    /// The brokers that cannot list such logs, because they run Apache Kafka.
    pub unaware: BTreeSet<i32>,
}

impl UnservedSurvey {
    pub async fn read(brokers: &mut BrokerClient, within: Duration) -> Result<Self, ClientError> {
        Self::read_from(brokers, within, brokers.broker_ids()).await
    }

    /// Like [`Self::read`], but queries only the brokers `ids`.
    pub async fn read_from(
        brokers: &BrokerClient,
        within: Duration,
        ids: impl IntoIterator<Item = i32>,
    ) -> Result<Self, ClientError> {
        let unknown_tagged_fields = vec![RawTaggedField { tag: own::UNSERVED_LOGS, data: Default::default() }];
        let request = DescribeLogDirsRequest { topics: Some(Vec::new()), unknown_tagged_fields };
        let ids = BTreeSet::from_iter(ids);
        let mut responses = brokers.call_each(within, (2, 4), ids.iter().map(|id| (*id, request.clone()))).await;

        let mut survey = Self::default();
        for broker_id in ids {
            let Some(response) = responses.remove(&broker_id) else {
                survey.gaps.push(format!("broker {broker_id} does not respond"));
                continue;
            };
            if response.error_code != 0 {
                return Err(refusal(broker_id, ErrorCode::from_code(response.error_code)));
            }
            for dir in response.results {
                let field = own::field(&dir.unknown_tagged_fields, own::UNSERVED_LOGS);
                match field.and_then(|json| serde_json::from_slice(json).ok()) {
                    Some(logs) => survey.add(broker_id, &dir.log_dir, logs),
                    None if dir.error_code == 0 => drop(survey.unaware.insert(broker_id)),
                    None => survey.gaps.push(format!("{} of broker {broker_id} is offline", dir.log_dir)),
                }
            }
        }
        Ok(survey)
    }

    fn add(&mut self, broker_id: i32, directory: &str, logs: UnservedLogs) {
        self.replaced.insert((broker_id, directory.to_owned()), logs.replaced_bytes);
        self.strays.extend(logs.strays.into_iter().map(|log| BrokerStray { broker_id, log }));
        for (topic_id, bytes) in logs.kept {
            *self.kept.entry(topic_id).or_default() += bytes;
        }
    }

    /// Returns the reasons why this survey may be missing logs of the brokers that it queried.
    pub fn doubts(&self) -> Vec<String> {
        let unaware = self.unaware.iter().map(|id| format!("broker {id} has a version that does not list such logs"));
        self.gaps.iter().cloned().chain(unaware).collect()
    }
}

fn refusal(broker_id: i32, code: ErrorCode) -> ClientError {
    ClientError::refused(code, format!("broker {broker_id}: {}", code.name()))
}

/// The stray logs that share one topic ID, and the brokers that hold them.
#[derive(Clone, Debug, Default)]
pub struct StrayHolders {
    /// The IDs of the brokers that hold a log, by partition index.
    pub partitions: BTreeMap<usize, BTreeSet<i32>>,
    pub last_epoch: i32,
    pub bytes: u64,
}

impl StrayHolders {
    /// Groups stray logs by topic ID. Logs without a topic ID are skipped.
    pub fn of<'a>(strays: impl Iterator<Item = &'a BrokerStray>) -> BTreeMap<String, Self> {
        let mut topics = BTreeMap::<String, Self>::new();
        for BrokerStray { broker_id, log } in strays {
            let (Some(id), Ok(partition)) = (&log.topic_id, usize::try_from(log.partition)) else { continue };
            let topic = topics.entry(id.clone()).or_default();
            topic.partitions.entry(partition).or_default().insert(*broker_id);
            topic.last_epoch = topic.last_epoch.max(log.last_epoch);
            topic.bytes += log.bytes;
        }
        topics
    }

    /// Returns a replica assignment for a partition: every broker that holds its log, filled up from `wanted` to the
    /// length of `wanted`. If that gives none, it returns the holders of the first partition that has a log.
    pub fn replicas(&self, partition: usize, wanted: &[i32]) -> Vec<i32> {
        let any = if wanted.is_empty() { self.partitions.values().next() } else { None };
        let mut holders = Vec::from_iter(self.partitions.get(&partition).or(any).into_iter().flatten().copied());
        // Rotate the list to spread the preferred leaders over the brokers.
        let first = partition % holders.len().max(1);
        holders.rotate_left(first);
        let others = wanted.iter().filter(|id| !holders.contains(id)).take(wanted.len().saturating_sub(holders.len()));
        let mut replicas = Vec::from_iter(holders.iter().chain(others).copied());
        replicas.sort_by_key(|id| wanted.iter().position(|other| other == id).unwrap_or(usize::MAX));
        replicas
    }
}

/// Deletes stray logs on one broker. Returns the reason for each path that could not be deleted.
pub async fn remove_strays(
    brokers: &mut BrokerClient,
    within: Duration,
    broker_id: i32,
    paths: &[&String],
) -> Result<BTreeMap<String, String>, ClientError> {
    let field = RawTaggedField { tag: own::REMOVE_STRAYS, data: serde_json::to_vec(paths).unwrap_or_default().into() };
    let request = AlterReplicaLogDirsRequest { dirs: Vec::new(), unknown_tagged_fields: vec![field] };
    let response = brokers.call_broker(broker_id, within, (2, 2), &request).await;
    let response = response.map_err(|failure| brokers.error_for("strays", failure))?;
    let field = own::field(&response.unknown_tagged_fields, own::REMOVE_STRAYS);
    match field.and_then(|json| serde_json::from_slice(json).ok()) {
        Some(StrayRemoval { is_denied: true, .. }) => Err(refusal(broker_id, ErrorCode::ClusterAuthorizationFailed)),
        Some(StrayRemoval { failures, .. }) => Ok(failures),
        None => Err(refusal(broker_id, ErrorCode::UnsupportedVersion)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_holder_becomes_a_replica() {
        let holders = StrayHolders { partitions: [(1, [2, 4].into())].into(), ..Default::default() };
        for (partition, wanted, expected) in [
            (1, &[][..], &[4, 2][..]),
            (1, &[1, 2, 3], &[1, 2, 4]),
            (1, &[1], &[4, 2]),
            (0, &[3, 1], &[3, 1]),
            (0, &[], &[2, 4]),
        ] {
            assert_eq!(holders.replicas(partition, wanted), expected, "{partition} {wanted:?}");
        }
    }
}
