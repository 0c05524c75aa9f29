//! Tracks which replicas of a deleted but restorable topic still have its records.
//!
//! The replicas that count as complete are those in the ISR, ELR or last known ELR at the deletion. These sets do not
//! change afterwards. A replica stops counting when its broker reports that the log is gone, is unregistered, or loses
//! the log's directory. A broker that has shut down uncleanly counts only if no other does, as for a live topic
//! (KIP-966).

use std::collections::BTreeMap;

use odradek_common::{BrokerId, PartitionIndex, TopicId, TopicIdPartition};
use odradek_metadata::proto::{KeptReplicasRecord, record::Kind};
use odradek_metadata::{Image, KeptTopic, PartitionRegistration, Replicas};

use crate::decider::Draft;

/// Returns the partitions of a deleted topic that have no complete replica left, not even one that has shut down
/// uncleanly.
pub fn lost_partitions(kept: &KeptTopic, image: &Image) -> Vec<PartitionIndex> {
    let partitions = kept.topic.partitions();
    partitions.filter(|(index, _)| complete_replicas(kept, *index, image).is_empty()).map(|(index, _)| index).collect()
}

/// Returns the replicas that were complete when the topic was deleted and still have their logs, with the last leader
/// first.
pub(super) fn complete_replicas(kept: &KeptTopic, index: PartitionIndex, image: &Image) -> Replicas {
    let Some(partition) = kept.topic.partition(index) else { return Replicas::new() };
    let is_complete = |id: &BrokerId| was_complete(partition, *id) && has_log(kept, index, *id, image);
    let mut complete: Replicas = partition.replicas.iter().copied().filter(is_complete).collect();
    complete.sort_by_key(|id| *id != partition.leader && !partition.last_known_elr.contains(id));
    complete
}

fn was_complete(partition: &PartitionRegistration, id: BrokerId) -> bool {
    [&partition.isr, &partition.elr, &partition.last_known_elr].iter().any(|ids| ids.contains(&id))
}

/// Whether the broker is a replica, and its log can be reached as far as the controller knows.
pub(super) fn has_log(kept: &KeptTopic, index: PartitionIndex, id: BrokerId, image: &Image) -> bool {
    let directory = kept.topic.partition(index).and_then(|partition| partition.directory(id));
    let is_online = directory.zip(image.broker(id)).is_some_and(|(dir, broker)| broker.has_online_directory(dir));
    is_online && !kept.is_lost(id, index)
}

impl Draft {
    /// Records in deleted but restorable topics that the broker has shut down uncleanly, and so may have lost its last
    /// records.
    pub(crate) fn note_unclean_kept_replicas(&mut self, broker: BrokerId, has_its_files: bool) {
        let image = self.image.clone();
        for kept in image.kept_topics() {
            let first = TopicIdPartition { topic_id: kept.topic.id, partition: PartitionIndex(0) };
            let is_doubtful = !has_its_files && !self.has_survived_power_failure(first, broker);
            let is_news = !kept.is_unclean(broker) || is_doubtful && !kept.is_doubtful(broker);
            if is_news && kept.topic.partitions().any(|(_, partition)| was_complete(partition, broker)) {
                self.push(Kind::KeptReplicas(KeptReplicasRecord {
                    topic_id: kept.topic.id.0.to_vec(),
                    broker_id: broker.0,
                    is_unclean: true,
                    is_doubtful,
                    lost_partitions: Vec::new(),
                }));
            }
        }
    }

    /// Records that the broker no longer has these logs of deleted topics. Partitions of other topics are ignored.
    pub(crate) fn note_lost_kept_replicas(&mut self, broker: BrokerId, lost: impl Iterator<Item = TopicIdPartition>) {
        let mut by_topic = BTreeMap::<TopicId, Vec<i32>>::new();
        for at in lost {
            let Some(kept) = self.image.kept_topic(at.topic_id) else { continue };
            let is_replica = kept.topic.partition(at.partition).is_some_and(|found| found.replicas.contains(&broker));
            if is_replica && !kept.is_lost(broker, at.partition) {
                by_topic.entry(at.topic_id).or_default().push(at.partition.0);
            }
        }
        for (id, lost_partitions) in by_topic {
            let topic_id = id.0.to_vec();
            let broker_id = broker.0;
            self.push(Kind::KeptReplicas(KeptReplicasRecord {
                topic_id,
                broker_id,
                is_unclean: false,
                is_doubtful: false,
                lost_partitions,
            }));
        }
    }
}
