//! Reports where the records of a tiered topic are: on the brokers' disks, in the object store, or still waiting for
//! upload.
//!
//! Only Odradek's controllers report what is in the object store. Those figures stay unknown if the topic was described
//! by a broker.

use std::collections::BTreeMap;
use std::time::Duration;

use odradek_client::backup::contents::enables_tiering;
use odradek_client::kafka::log_dirs::ReplicaSizes;
use odradek_proto::admin::{DescribeTopicResponse, OffsetPosition, PartitionDescription};
use serde::Serialize;

use super::logs;
use crate::Client;

/// The timeout for the partition leaders. If one exceeds it, only the figures of its partitions stay unknown.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

/// The local and remote storage figures of one partition of a tiered topic. `None` means unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct PartitionTiers {
    /// The local size of the largest replica.
    pub local_bytes: Option<u64>,
    pub remote_bytes: Option<i64>,
    pub remote_segments: Option<i64>,
    /// The first offset in the object store. `None` if it is unknown or the store has no records.
    pub remote_start_offset: Option<i64>,
    pub remote_end_offset: Option<i64>,
    /// The number of offsets below the high watermark that have not been uploaded.
    pub upload_lag_records: Option<i64>,
}

/// The figures that the brokers report for one partition.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReportedLog {
    pub log_start: Option<i64>,
    pub high_watermark: Option<i64>,
    pub local_bytes: Option<u64>,
}

impl PartitionTiers {
    pub fn new(partition: &PartitionDescription, log: ReportedLog) -> Self {
        let local = Self { local_bytes: log.local_bytes, ..Self::default() };
        // Only controllers report the partition epoch, so without it the description came from a broker and has no
        // remote figures.
        if partition.partition_epoch < 0 {
            return local;
        }
        let remote = partition.remote.clone().unwrap_or_default();
        let has_records = remote.start_offset < remote.end_offset;
        // Records below the log start will never be uploaded.
        let next_upload = partition.remote.as_ref().map(|remote| remote.end_offset).max(log.log_start);
        Self {
            remote_bytes: Some(remote.bytes),
            remote_segments: Some(remote.segments),
            remote_start_offset: has_records.then_some(remote.start_offset),
            remote_end_offset: has_records.then_some(remote.end_offset),
            upload_lag_records: log.high_watermark.zip(next_upload).map(|(end, next)| end.saturating_sub(next).max(0)),
            ..local
        }
    }
}

/// Returns true if `remote.storage.enable` is on, or the object store still has tiered records. If the configs are
/// hidden, any tiered storage metadata counts, even without records.
pub fn is_tiered(topic: &DescribeTopicResponse) -> bool {
    let mut heads =
        topic.partitions.iter().filter_map(|partition| partition.remote.as_ref()).filter(|head| !head.is_backup);
    enables_tiering(&topic.configs) || heads.any(|head| topic.configs_hidden || head.start_offset < head.end_offset)
}

/// The brokers' figures for tiered topics.
#[derive(Default)]
pub struct TierSurvey {
    starts: logs::TopicOffsets,
    ends: logs::TopicOffsets,
    sizes: Option<ReplicaSizes>,
}

impl TierSurvey {
    /// Reads the figures of the tiered topics among `topics`. Contacts no broker if there is none.
    pub async fn read(client: &Client, topics: impl Iterator<Item = &DescribeTopicResponse>) -> Self {
        let names = Vec::from_iter(topics.filter(|topic| is_tiered(topic)).map(|topic| topic.name.clone()));
        if names.is_empty() {
            return Self::default();
        }
        let Ok(mut brokers) = client.within(LEADER_TIMEOUT).each_broker().await else { return Self::default() };
        Self {
            starts: logs::offsets(&mut brokers, &names, OffsetPosition::LogStart, None).await.unwrap_or_default(),
            ends: logs::offsets(&mut brokers, &names, OffsetPosition::LogEnd, None).await.unwrap_or_default(),
            sizes: Some(ReplicaSizes::fetch(&mut brokers).await),
        }
    }

    /// Returns a topic's storage figures by partition, which are none if it is not tiered.
    pub fn of(&self, topic: &DescribeTopicResponse) -> BTreeMap<i32, PartitionTiers> {
        if !is_tiered(topic) {
            return BTreeMap::new();
        }

        let figures = topic.partitions.iter().map(|one| {
            let at = (topic.name.clone(), one.partition);
            let log = ReportedLog {
                log_start: self.starts.get(&at).copied().flatten(),
                high_watermark: self.ends.get(&at).copied().flatten(),
                local_bytes: self
                    .sizes
                    .as_ref()
                    .and_then(|sizes| sizes.largest(&one.replicas, &topic.name, one.partition)),
            };
            (one.partition, PartitionTiers::new(one, log))
        });
        figures.collect()
    }
}

#[cfg(test)]
mod tests {
    use odradek_proto::admin::RemoteRecords;

    use super::*;

    fn partition(head: Option<(i64, i64)>) -> PartitionDescription {
        let remote = head.map(|(start_offset, end_offset)| RemoteRecords {
            start_offset,
            end_offset,
            bytes: (end_offset - start_offset) * 10,
            segments: (end_offset - start_offset) / 20,
            ..Default::default()
        });
        PartitionDescription { remote, ..Default::default() }
    }

    #[test]
    fn the_lag_counts_the_readable_offsets_behind_the_store() {
        for (head, log_start, high_watermark, lag) in [
            (Some((0, 60)), Some(0), Some(100), Some(40)),
            (Some((0, 60)), None, Some(100), Some(40)),
            (Some((0, 60)), Some(90), Some(100), Some(10)),
            (Some((0, 60)), Some(0), Some(50), Some(0)),
            (Some((0, 60)), Some(0), None, None),
            (None, Some(30), Some(100), Some(70)),
            (None, None, Some(100), None),
        ] {
            let tiers =
                PartitionTiers::new(&partition(head), ReportedLog { log_start, high_watermark, local_bytes: None });
            assert_eq!(tiers.upload_lag_records, lag, "{head:?} {log_start:?} {high_watermark:?}");
        }
    }

    #[test]
    fn a_description_from_brokers_leaves_the_store_unknown() {
        let log = ReportedLog { log_start: Some(0), high_watermark: Some(100), local_bytes: Some(7) };
        let from_brokers = PartitionDescription { partition_epoch: -1, ..partition(None) };
        assert_eq!(
            PartitionTiers::new(&from_brokers, log),
            PartitionTiers { local_bytes: Some(7), ..Default::default() }
        );
        assert_eq!(PartitionTiers::new(&partition(None), log).remote_bytes, Some(0));
    }

    #[test]
    fn a_topic_is_tiered_by_its_config_or_by_its_records_in_the_store() {
        for (enable, configs_hidden, head, expected) in [
            (None, false, None, false),
            (Some(" True"), false, None, true),
            (Some("false"), false, Some((0, 60)), true),
            (Some("false"), false, Some((60, 60)), false),
            (None, true, Some((60, 60)), true),
        ] {
            let configs = enable.map(|value| ("remote.storage.enable".to_owned(), value.to_owned()));
            let topic = DescribeTopicResponse {
                configs: configs.into_iter().collect(),
                configs_hidden,
                partitions: vec![partition(head)],
                ..Default::default()
            };
            assert_eq!(is_tiered(&topic), expected, "{topic:?}");
        }
    }
}
