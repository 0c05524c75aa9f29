//! Disaster recovery: builds the metadata of a new quorum, after a majority of the controllers was lost for good or
//! restored from old snapshots.
//!
//! [`SurvivingMetadata`] collects what is left: a controller's log, the brokers' copies of the metadata, and the
//! partition logs of stopped brokers. If the copies have forked into several *histories*, the one that the most brokers
//! can follow is continued.
//!
//! Even the newest surviving metadata may lack the old quorum's last decisions, which brokers may have acted on. That
//! has three dangers:
//!
//! - **Reused numbers.** Metadata offsets, epochs and producer IDs may have been handed out already, so every counter
//!   continues far above its last known value.
//! - **A stale ISR.** Electing from it could truncate committed records. A partition keeps its leader and ISR only if a
//!   majority of its replicas, or its whole ISR, are running and have supplied their metadata. Any other partition
//!   elects the longest log once all replicas have reported ([`crate::unclean_recovery`]).
//! - **A lost mirror promotion.** Mirrors are stopped until an operator resumes them or fails over.

mod found_logs;

use std::collections::{BTreeMap, BTreeSet};

use odradek_common::{BrokerId, PartitionIndex, TopicId, Uuid};
use odradek_metadata::proto::{self, Record, record::Kind};
use odradek_metadata::{
    ControllerRegistration, Image, Kinship, LogPosition, MetadataCopy, RECOVERY_EPOCH_GAP, ReplayError, features,
};

use self::found_logs::{DiskEvidence, add_found_logs};
pub use self::found_logs::{DiskFindings, FoundLog};
use crate::schema_registry::generation_after_recovery;

/// How far a quorum recovery advances the metadata offset. It exceeds the number of entries that the surviving metadata
/// can have missed, as does the gap for producer IDs below.
pub(crate) const OFFSET_GAP: i64 = 1_000_000_000;
const PRODUCER_ID_GAP: i64 = 1_000_000_000;

/// Where a surviving copy of the metadata was found.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MetadataSource {
    /// The log of the controller on which the recovery runs.
    Log,
    RunningBroker(BrokerId),
    StoppedBroker(BrokerId),
    /// A broker's metadata file that was copied from another machine, identified by its index among such files.
    File(usize),
}

/// The copies of the metadata and the partition logs from which a lost quorum is recovered. Only the newest image of
/// each history is kept in memory, however many brokers supply one.
#[derive(Default)]
pub struct SurvivingMetadata {
    /// The newest copy of each history. Invariant: none is an earlier state of another.
    histories: Vec<(MetadataSource, MetadataCopy)>,
    positions: Vec<(MetadataSource, LogPosition)>,
    /// The partition logs of each stopped broker, each with whether that broker's own metadata assigns the log to it.
    disks: BTreeMap<BrokerId, Vec<(FoundLog, bool)>>,
}

/// The initial metadata of a recovered quorum, and the details to show the operator.
#[derive(Clone, Debug)]
pub struct RecoveryPlan {
    /// The recovered metadata. Its image is at the new quorum's first offset, and its lineage is that of `source`.
    pub recovered: MetadataCopy,
    /// The copy of the metadata that is continued, or `None` if only the brokers' partition logs are left.
    pub source: Option<MetadataSource>,
    /// The controllers that were registered in the continued metadata.
    pub former_controllers: Vec<ControllerRegistration>,
    /// True if the controller's own log belongs to a different history than the continued metadata.
    pub is_log_foreign: bool,
    pub has_metadata_of_brokers: bool,
    /// The running brokers whose metadata belongs to the continued history.
    pub running: BTreeSet<BrokerId>,
    /// The stopped brokers whose log directories were read.
    pub stopped: BTreeSet<BrokerId>,
    /// The topics that exist only in a discarded history.
    pub left_out: BTreeSet<String>,
    pub from_disks: DiskFindings,
    /// The number of partitions that stay offline until all their replicas have reported their log ends.
    pub waiting_partitions: usize,
    /// The highest term of any copy.
    pub term: u64,
}

impl SurvivingMetadata {
    /// Adds a copy of the metadata. Empty copies are ignored.
    pub fn add_copy(&mut self, source: MetadataSource, copy: MetadataCopy) {
        if copy.image.cluster_id().is_empty() {
            return;
        }
        self.positions.push((source, copy.lineage.position()));
        if self.histories.iter().any(|(_, known)| contains(known, copy.lineage.position())) {
            return;
        }
        self.histories.retain(|(_, known)| !contains(&copy, known.lineage.position()));
        self.histories.push((source, copy));
    }

    /// Adds the content of a stopped broker's log directories.
    pub fn add_disks(&mut self, broker: BrokerId, copy: Option<MetadataCopy>, logs: Vec<FoundLog>) {
        let is_named = |log: &FoundLog| copy.as_ref().is_some_and(|copy| log.is_assigned_in(&copy.image, broker));
        let named: Vec<bool> = logs.iter().map(is_named).collect();
        self.disks.insert(broker, logs.into_iter().zip(named).collect());
        if let Some(copy) = copy {
            self.add_copy(MetadataSource::StoppedBroker(broker), copy);
        }
    }

    pub fn has(&self, source: MetadataSource) -> bool {
        self.positions.iter().any(|(known, _)| *known == source)
    }

    pub fn is_empty(&self) -> bool {
        self.histories.is_empty() && self.disks.values().all(Vec::is_empty)
    }

    /// Returns the history to continue: the one that the most brokers can follow. Ties go to the history with the later
    /// quorum recovery, then with more partitions, then with the higher offset.
    fn choose_history(&self) -> Option<&(MetadataSource, MetadataCopy)> {
        self.histories.iter().max_by_key(|(_, copy)| {
            let brokers = self.positions.iter().filter(|(source, position)| match source {
                MetadataSource::Log => false,
                MetadataSource::RunningBroker(id) | MetadataSource::StoppedBroker(id) => copy.admits(*id, *position),
                MetadataSource::File(_) => contains(copy, *position),
            });
            (brokers.count(), copy.lineage.recovered_offset(), copy.image.partition_count(), copy.image.offset())
        })
    }

    /// Builds the metadata of the new quorum, whose only controller is `survivor`.
    ///
    /// # Errors
    /// Fails if the resulting records cannot be replayed into an image.
    pub fn plan(&self, cluster_id: &str, survivor: &ControllerRegistration) -> Result<RecoveryPlan, ReplayError> {
        let newest = self.choose_history();
        let mut base = newest.map_or_else(|| new_cluster(cluster_id), |(_, copy)| Ok(copy.clone()))?;

        let is_in_base = |source: MetadataSource| {
            self.positions.iter().any(|(known, position)| *known == source && contains(&base, *position))
        };
        let running = self.positions.iter().filter_map(|(source, _)| match source {
            MetadataSource::RunningBroker(id) if is_in_base(*source) => Some(*id),
            _ => None,
        });
        let running: BTreeSet<BrokerId> = running.collect();
        let is_log_foreign = self.has(MetadataSource::Log) && !is_in_base(MetadataSource::Log);

        let mut evidence = DiskEvidence { running: &running, inspected: BTreeSet::new(), logs: Vec::new() };
        for (broker, logs) in &self.disks {
            evidence.inspected.insert(*broker);
            // If the broker's own metadata accounts for a log and is part of the continued history, that history also
            // knows what became of the log later. Only other logs may correct it, or a deleted topic could come back.
            let is_known = is_in_base(MetadataSource::StoppedBroker(*broker));
            evidence.logs.extend(logs.iter().map(|(log, is_named)| (*broker, log, !(is_known && *is_named))));
        }
        let from_disks = add_found_logs(&mut base.image, &evidence)?;

        let topics = self.histories.iter().flat_map(|(_, copy)| copy.image.topics());
        let left_out = topics.filter(|topic| base.image.existing_or_kept_topic(topic.id).is_none());
        let left_out = left_out.map(|topic| topic.name.to_string());
        let (image, waiting_partitions) = self.build_recovered_image(&base.image, survivor, &running)?;
        Ok(RecoveryPlan {
            source: newest.map(|(source, _)| *source),
            former_controllers: base.image.controllers().cloned().collect(),
            is_log_foreign,
            stopped: self.disks.keys().copied().collect(),
            has_metadata_of_brokers: self.positions.iter().any(|(of, _)| *of != MetadataSource::Log),
            left_out: left_out.filter(|name| !from_disks.created_again.contains(name)).collect(),
            from_disks,
            waiting_partitions,
            term: self.positions.iter().map(|(_, position)| position.term).max().unwrap_or(0),
            recovered: MetadataCopy { image, lineage: base.lineage },
            running,
        })
    }

    /// Returns the new quorum's image, with all counters advanced far beyond any known value, and the number of
    /// partitions that were made leaderless.
    fn build_recovered_image(
        &self,
        base: &Image,
        survivor: &ControllerRegistration,
        running: &BTreeSet<BrokerId>,
    ) -> Result<(Image, usize), ReplayError> {
        let images = || self.histories.iter().map(|(_, copy)| &copy.image).chain([base]);
        let offset = images().map(Image::offset).max().unwrap_or(0).saturating_add(OFFSET_GAP);
        let mut written_epochs = BTreeMap::<(TopicId, PartitionIndex), i32>::new();
        for (log, _) in self.disks.values().flatten() {
            let epoch = written_epochs.entry((log.topic_id, log.partition.partition)).or_default();
            *epoch = log.last_epoch.0.max(*epoch);
        }

        let mut image = Image::new();
        let mut waiting_partitions = 0;
        for mut kind in base.to_records().filter_map(|record| record.kind) {
            match &mut kind {
                Kind::RegisterController(_) | Kind::ProducerIds(_) => continue,
                // A broker that has not supplied metadata of this history may be acting on decisions that were lost. A
                // new broker epoch makes its process stop. When it restarts, it sets aside the logs of unknown topics.
                Kind::RegisterBroker(broker) if !running.contains(&BrokerId(broker.broker_id)) => {
                    broker.broker_epoch = offset
                }
                Kind::Partition(partition) => {
                    let id = Uuid(partition.topic_id[..].try_into().unwrap_or_default());
                    let index = PartitionIndex(partition.partition);
                    let written = written_epochs.get(&(id, index)).copied().unwrap_or(0);
                    let known = || images().filter_map(|image| image.existing_or_kept_topic(id)?.partition(index));
                    let leader_epoch = known().map(|known| known.leader_epoch.0).fold(written, i32::max);
                    let partition_epoch = known().map(|known| known.partition_epoch.0).fold(written, i32::max);
                    partition.leader_epoch = leader_epoch.saturating_add(RECOVERY_EPOCH_GAP);
                    partition.partition_epoch = partition_epoch.saturating_add(RECOVERY_EPOCH_GAP);

                    // Deleted topics keep their ISR, because their replicas would never report their log ends.
                    if base.topic(id).is_some() && !can_trust_isr(partition, running) {
                        partition.leader = BrokerId::NONE.0;
                        (partition.isr, partition.elr, partition.last_known_elr) = Default::default();
                        waiting_partitions += 1;
                    }
                }
                Kind::Mirror(mirror) if !mirror.is_promoted => mirror.stop = Some(stop_after_recovery()),
                Kind::MirroredTopic(topic) => topic.partitions.iter_mut().for_each(|partition| partition.cut = None),
                _ => {}
            }
            image.replay(&Record { kind: Some(kind) }, offset)?;
        }

        let next_producer_id = images().map(Image::next_producer_id).max().unwrap_or(0).saturating_add(PRODUCER_ID_GAP);
        let producer_ids = proto::ProducerIdsRecord { broker_id: -1, broker_epoch: -1, next_producer_id };
        for kind in
            [Kind::ProducerIds(producer_ids), survivor.record()].into_iter().chain(generation_after_recovery(&image))
        {
            image.replay(&Record { kind: Some(kind) }, offset)?;
        }
        Ok((image, waiting_partitions))
    }
}

/// Returns the reason with which a quorum recovery stops every unpromoted mirror. The lost decisions may include a
/// promotion, and a mirror that kept running would then overwrite configs, ACLs and offsets that are in use.
fn stop_after_recovery() -> proto::MirrorStop {
    let detail = "the quorum was recovered, and a promotion may be lost; fail over if there was one, or else resume";
    proto::MirrorStop { kind: proto::MirrorStopKind::Restored.into(), detail: detail.to_owned(), ..Default::default() }
}

fn contains(copy: &MetadataCopy, position: LogPosition) -> bool {
    copy.lineage.kinship(position) == Kinship::Contained
}

/// Returns true if the partition's ISR can be trusted after a quorum recovery, because the whole ISR or a majority of
/// the replicas is running. A minority may have been isolated, and have missed an ISR change and the records after it.
fn can_trust_isr(partition: &proto::PartitionRecord, running: &BTreeSet<BrokerId>) -> bool {
    let count = |ids: &[i32]| ids.iter().filter(|id| running.contains(&BrokerId(**id))).count();
    let has_whole_isr = !partition.isr.is_empty() && count(&partition.isr) == partition.isr.len();
    has_whole_isr || count(&partition.replicas) * 2 > partition.replicas.len()
}

/// Returns the initial metadata for a cluster of which only partition logs are left, as with brokers of release 0.2.0,
/// which store no metadata.
fn new_cluster(cluster_id: &str) -> Result<MetadataCopy, ReplayError> {
    let cluster = Kind::Cluster(proto::ClusterRecord { cluster_id: cluster_id.to_owned() });
    let levels = features::SUPPORTED.iter().map(|feature| {
        Kind::FeatureLevel(proto::FeatureLevelRecord { name: feature.name.to_owned(), level: feature.max_level.into() })
    });
    let mut copy = MetadataCopy::default();
    std::iter::once(cluster).chain(levels).try_for_each(|kind| copy.image.replay(&Record { kind: Some(kind) }, -1))?;
    Ok(copy)
}
