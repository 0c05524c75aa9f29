//! The metadata of a new quorum, after the majority of the old one was lost for good.
//!
//! The newest metadata that is left may lack the old quorum's last decisions. Brokers may have acted on those, so every counter
//! continues far above its last known value. A partition keeps its leader and its ISR only if most of its replicas, or all that
//! are in sync, run and have shown their metadata. Any other partition is led by the replica with the longest log, once all have
//! reported ([`crate::losses`]).

use std::collections::{BTreeMap, BTreeSet};

use odradek_common::{BrokerId, TopicId, TopicPartition, Uuid};
use odradek_metadata::proto::{self, Record, record::Kind};
use odradek_metadata::{ConfigResource, ControllerRegistration, Image, ReplayError};

use crate::configs::config_record;

/// More than the entries, elections of one partition, and producer ids that a surviving controller can have missed.
const OFFSET_GAP: i64 = 1_000_000_000;
const EPOCH_GAP: i32 = 100_000;
const PRODUCER_ID_GAP: i64 = 1_000_000_000;
const FOUND_PARTITIONS_MAX: i32 = 100_000;

/// The start of a new quorum.
#[derive(Clone, Debug)]
pub struct RecoveredMetadata {
    pub image: Image,
    /// The partitions that wait for the reports of all their replicas.
    pub waiting_partitions: usize,
}

/// A partition's directory on a stopped broker.
#[derive(Clone, Debug)]
pub struct FoundLog {
    pub broker: BrokerId,
    pub topic_id: TopicId,
    pub partition: TopicPartition,
}

/// Adds the topics and partitions that only the brokers' disks know, and returns the names of the changed topics. The configs of a
/// missing topic are unknown, so it gets one that deletes nothing. Of two topics with one name, the one in the metadata stays.
///
/// # Errors
/// When a record does not fit the image.
pub fn add_found_logs(image: &mut Image, logs: &[FoundLog]) -> Result<Vec<String>, ReplayError> {
    let mut topics: BTreeMap<(&str, TopicId), BTreeMap<i32, BTreeSet<i32>>> = BTreeMap::new();
    for FoundLog { broker, topic_id, partition } in logs {
        topics
            .entry((&partition.topic, *topic_id))
            .or_default()
            .entry(partition.partition.0)
            .or_default()
            .insert(broker.0);
    }
    let (offset, mut changed) = (image.offset(), Vec::new());
    for ((name, id), holders) in topics {
        let (mut kinds, topic_id) = (Vec::new(), id.0.to_vec());
        let known = match image.topic(id) {
            Some(topic) => topic.partitions().count() as i32,
            None if image.kept_topic(id).is_some() || image.topic_id(name).is_some() => continue,
            None => {
                let (config, value) =
                    if name.starts_with("__") { ("cleanup.policy", "compact") } else { ("retention.ms", "-1") };
                kinds.push(Kind::Topic(proto::TopicRecord { name: name.to_owned(), topic_id: topic_id.clone() }));
                kinds.push(config_record(&ConfigResource::topic(name), config, Some(value)));
                0
            }
        };
        let Some((last, of_last)) = holders.last_key_value() else { continue };
        // The limit keeps a directory with an absurd number from creating that many partitions.
        for partition in known..=(*last).min(known.saturating_add(FOUND_PARTITIONS_MAX)) {
            let replicas = holders.get(&partition).unwrap_or(of_last).iter().copied().collect();
            let (topic_id, leader) = (topic_id.clone(), BrokerId::NONE.0);
            kinds.push(Kind::Partition(proto::PartitionRecord {
                topic_id,
                partition,
                replicas,
                leader,
                ..Default::default()
            }));
        }
        changed.extend((!kinds.is_empty()).then(|| name.to_owned()));
        kinds.into_iter().try_for_each(|kind| image.replay(&Record { kind: Some(kind) }, offset))?;
    }
    Ok(changed)
}

/// `newest` is the metadata with the highest offset among the survivor and the brokers in `running`.
///
/// # Errors
/// When the records of `newest` do not rebuild an image.
pub fn recover(
    newest: &Image,
    survivor: &ControllerRegistration,
    running: &BTreeSet<BrokerId>,
) -> Result<RecoveredMetadata, ReplayError> {
    let offset = newest.offset() + OFFSET_GAP;
    let (mut image, mut waiting_partitions) = (Image::new(), 0);
    for mut kind in newest.to_records().filter_map(|record| record.kind) {
        match &mut kind {
            Kind::RegisterController(_) | Kind::ProducerIds(_) => continue,
            // A process that has not shown its metadata may know topics that are missing here, and would delete their logs. The new
            // epoch ends that process. Its next start sets such logs aside.
            Kind::RegisterBroker(broker) if !running.contains(&BrokerId(broker.broker_id)) => {
                broker.broker_epoch = offset
            }
            Kind::Partition(partition) => {
                partition.leader_epoch = partition.leader_epoch.saturating_add(EPOCH_GAP);
                partition.partition_epoch = partition.partition_epoch.saturating_add(EPOCH_GAP);
                // The replicas of a deleted topic report nothing.
                let is_live = partition.topic_id[..].try_into().is_ok_and(|id| newest.topic(Uuid(id)).is_some());
                let count = |ids: &[i32]| ids.iter().filter(|id| running.contains(&BrokerId(**id))).count();
                let has_whole_isr = !partition.isr.is_empty() && count(&partition.isr) == partition.isr.len();
                // A minority may have been cut off while the others went on without it.
                if is_live && !has_whole_isr && count(&partition.replicas) * 2 <= partition.replicas.len() {
                    partition.leader = BrokerId::NONE.0;
                    (partition.isr, partition.elr, partition.last_known_elr) = Default::default();
                    waiting_partitions += 1;
                }
            }
            _ => {}
        }
        image.replay(&Record { kind: Some(kind) }, offset)?;
    }
    let next_producer_id = newest.next_producer_id().saturating_add(PRODUCER_ID_GAP);
    let producer_ids = proto::ProducerIdsRecord { broker_id: -1, broker_epoch: -1, next_producer_id };
    for kind in [Kind::ProducerIds(producer_ids), survivor.record()] {
        image.replay(&Record { kind: Some(kind) }, offset)?;
    }
    image.set_offset(offset);
    Ok(RecoveredMetadata { image, waiting_partitions })
}
