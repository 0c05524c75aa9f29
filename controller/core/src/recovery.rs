//! The metadata of a new quorum, after the majority of the old one was lost for good.
//!
//! The newest metadata that is left may lack the old quorum's last decisions. Brokers may have acted on those, so every counter
//! continues far above its last known value. A partition keeps its leader and its ISR only if a running broker that holds it has
//! shown its metadata. Any other partition is led by the replica with the longest log, once all have reported ([`crate::losses`]).

use std::collections::BTreeSet;

use odradek_common::BrokerId;
use odradek_metadata::proto::{self, Record, record::Kind};
use odradek_metadata::{ControllerRegistration, Image, ReplayError};

/// More than the entries, elections of one partition, and producer ids that a surviving controller can have missed.
const OFFSET_GAP: i64 = 1_000_000_000;
const EPOCH_GAP: i32 = 100_000;
const PRODUCER_ID_GAP: i64 = 1_000_000_000;

/// The start of a new quorum.
#[derive(Clone, Debug)]
pub struct RecoveredMetadata {
    pub image: Image,
    /// The partitions that wait for the reports of all their replicas.
    pub waiting_partitions: usize,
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
                if !partition.replicas.iter().any(|id| running.contains(&BrokerId(*id))) {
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
