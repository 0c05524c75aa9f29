//! Reads the metadata of a KRaft cluster from the directory of one of Kafka's nodes, by replaying the newest snapshot
//! and the log after it into an [`Image`].
//!
//! This corresponds to Kafka's `BatchFileReader`, `MetadataDelta` and the replay methods of its control managers.
//! Configs of resource types that Odradek does not support are counted, but not migrated.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use odradek_broker_storage::KAFKAS_METADATA_DIR;
use odradek_broker_storage::files::{self, BatchFile, FileKind};
use odradek_client::error::ClientError;
use odradek_common::Offset;
use odradek_common::config::SecurityProtocol;
use odradek_common::fs::Fs;
use odradek_metadata::proto::{self, Record, record::Kind};
use odradek_metadata::{ConfigResource, Image, ReplayError, ResourceType, partition_record};
use odradek_records::{ControlType, DECOMPRESSED_BYTES_MAX, control};
use odradek_wire as wire;
use odradek_wire::{MetadataFrame, TypedRecord};

use super::security::{EntityParts, KafkaSecurity};

/// The result of replaying one Kafka node's copy of the metadata log.
#[derive(Debug)]
pub struct MetadataCopy {
    pub dir: PathBuf,
    /// The Raft epoch of the last batch. The copy with the highest `(epoch, end)` is the most up-to-date.
    pub epoch: i32,
    /// The offset after the last batch.
    pub end: Offset,
    pub metadata: KafkaMetadata,
}

/// The state of a Kafka cluster's metadata, as replayed from its metadata log.
#[derive(Debug, Default)]
pub struct KafkaMetadata {
    pub image: Image,
    /// The node IDs of the registered controllers.
    pub controllers: Vec<i32>,
    pub security: KafkaSecurity,
    /// The numbers of records that are not migrated, by kind.
    pub left_behind: BTreeMap<&'static str, i64>,
    /// The buffered records of the open metadata transaction (KIP-868), if there is one.
    transaction: Option<Vec<MetadataRecord>>,
}

#[derive(Debug)]
struct MetadataRecord {
    offset: i64,
    frame: MetadataFrame,
}

/// The reason why a record of Kafka's metadata log cannot be migrated.
#[derive(Debug, thiserror::Error)]
pub enum KafkaRecordError {
    #[error(transparent)]
    Damaged(#[from] wire::DecodeError),
    #[error(transparent)]
    Contradictory(#[from] ReplayError),
    #[error("of the unknown type {0}; a newer Kafka wrote it")]
    UnknownType(i16),
    #[error("a listener has the unknown security protocol {0}")]
    UnknownProtocol(i16),
    #[error("the quota {key:?} of {entity:?} is of an unknown kind")]
    UnknownQuota { key: wire::Str, entity: EntityParts },
}

/// Returns the path of Kafka's `__cluster_metadata-0` directory, which may be `dir` itself or a subdirectory of it.
pub fn locate(fs: &dyn Fs, dir: &Path) -> Option<PathBuf> {
    let inner = dir.join(KAFKAS_METADATA_DIR);
    if fs.exists(&inner).unwrap_or(false) {
        return Some(inner);
    }
    dir.ends_with(KAFKAS_METADATA_DIR).then(|| dir.to_owned())
}

/// Replays the newest snapshot and the log segments in `dir`, a metadata directory that [`locate`] found.
///
/// # Errors
///
/// Fails if a file is corrupt, if the offsets have a gap, or if there are records that this version does not know.
pub fn read(fs: &dyn Fs, dir: &Path) -> Result<MetadataCopy, ClientError> {
    let files = files::list(fs, dir).map_err(|error| ClientError::of_path(dir, error))?;
    let mut copy = MetadataCopy { dir: dir.to_owned(), epoch: -1, end: Offset(0), metadata: KafkaMetadata::default() };

    let snapshots = files.iter().filter_map(|(path, kind)| match kind {
        FileKind::MetadataSnapshot { end } => Some((*end, path)),
        _ => None,
    });
    if let Some((end, path)) = snapshots.max_by_key(|(end, _)| *end) {
        if !copy.read_file(fs, path, None)? {
            return Err(damaged(path, "it ends before its footer"));
        }
        copy.end = end;
    }

    let logs: Vec<(i64, &PathBuf)> = files
        .iter()
        .filter_map(|(path, kind)| match kind {
            FileKind::Log { base } => Some((base.0, path)),
            _ => None,
        })
        .collect();
    for (index, (_, path)) in logs.iter().enumerate() {
        // Skip a segment that the snapshot covers completely, that is, if the next segment starts at or before the
        // snapshot's end.
        if logs.get(index + 1).is_none_or(|(next, _)| *next > copy.end.0) {
            copy.read_file(fs, path, Some(copy.end))?;
        }
    }

    if copy.metadata.transaction.take().is_some() {
        // The records of a metadata transaction only take effect at its end record, so an unfinished one is discarded.
        eprintln!("odradek: {}: a metadata transaction that had not ended is left out", dir.display());
    }
    Ok(copy)
}

fn damaged(path: &Path, what: impl std::fmt::Display) -> ClientError {
    ClientError::failed(format!(
        "{} cannot be used: {what}; name the directory of another controller with --metadata",
        path.display()
    ))
}

impl MetadataCopy {
    /// Replays a snapshot file (if `from` is `None`), or a log segment from the offset `from` onwards. Returns true if
    /// the file contains a snapshot footer.
    fn read_file(&mut self, fs: &dyn Fs, path: &Path, from: Option<Offset>) -> Result<bool, ClientError> {
        let file = BatchFile::open(fs, path).map_err(|error| damaged(path, error))?;
        let mut has_footer = false;
        for entry in file.batches(0) {
            let entry = entry.map_err(|error| damaged(path, error))?;
            entry.crc.map_err(|error| damaged(path, format!("at byte {}: {error}", entry.position)))?;
            let header = &entry.header;
            self.epoch = self.epoch.max(header.leader_epoch.0);

            if from.is_some() {
                if header.last_offset() < self.end {
                    continue;
                }
                if header.base_offset > self.end {
                    let gap = format!("records from offset {} to {} are missing", self.end, header.base_offset);
                    return Err(damaged(path, gap));
                }
            }

            let batch = file.read(&entry).map_err(|error| damaged(path, error))?;
            let records = batch.records(DECOMPRESSED_BYTES_MAX).map_err(|error| damaged(path, error))?;
            for record in records {
                let record = record.map_err(|error| damaged(path, error))?;
                if from.is_some_and(|_| record.offset < self.end) {
                    continue;
                }
                if header.attributes.is_control() {
                    // 4 is Kafka's control record type `SNAPSHOT_FOOTER`.
                    has_footer |= control::control_type(&record).is_ok_and(|kind| kind == ControlType::Other(4));
                    continue;
                }

                let offset = record.offset.0;
                let value = record.value.unwrap_or_default();
                let wrong =
                    |what: &dyn std::fmt::Display| damaged(path, format!("the record at offset {offset}: {what}"));
                let frame = MetadataFrame::open(value).map_err(|error| wrong(&error))?;
                self.metadata.add(MetadataRecord { offset, frame }).map_err(|what| wrong(&what))?;
            }

            if from.is_some() {
                self.end = header.next_offset();
            }
        }
        Ok(has_footer)
    }
}

impl KafkaMetadata {
    /// Replays a record, or buffers it if a metadata transaction is open.
    fn add(&mut self, record: MetadataRecord) -> Result<(), KafkaRecordError> {
        match record.frame.kind {
            wire::BeginTransactionRecord::RECORD_TYPE => self.transaction = Some(Vec::new()),
            wire::AbortTransactionRecord::RECORD_TYPE => self.transaction = None,
            wire::EndTransactionRecord::RECORD_TYPE => {
                for record in self.transaction.take().unwrap_or_default() {
                    self.replay(record)?;
                }
            }
            _ => match &mut self.transaction {
                Some(transaction) => transaction.push(record),
                None => self.replay(record)?,
            },
        }
        Ok(())
    }

    fn replay(&mut self, record: MetadataRecord) -> Result<(), KafkaRecordError> {
        let MetadataRecord { offset, frame } = record;
        let kind = match frame.kind {
            wire::TopicRecord::RECORD_TYPE => {
                let record: wire::TopicRecord = frame.decode()?;
                Kind::Topic(proto::TopicRecord { name: record.name.to_string(), topic_id: record.topic_id.0.to_vec() })
            }
            wire::RemoveTopicRecord::RECORD_TYPE => {
                let record: wire::RemoveTopicRecord = frame.decode()?;
                Kind::RemoveTopic(proto::RemoveTopicRecord { topic_id: record.topic_id.0.to_vec() })
            }
            wire::PartitionRecord::RECORD_TYPE => Kind::Partition(partition(frame.decode()?)),
            wire::PartitionChangeRecord::RECORD_TYPE => Kind::PartitionChange(partition_change(frame.decode()?)),
            wire::ConfigRecord::RECORD_TYPE => match config(frame.decode()?) {
                Some(record) => Kind::Config(record),
                None => {
                    *self.left_behind.entry("configs of an unknown kind").or_default() += 1;
                    return Ok(());
                }
            },
            wire::FeatureLevelRecord::RECORD_TYPE => {
                let record: wire::FeatureLevelRecord = frame.decode()?;
                Kind::FeatureLevel(proto::FeatureLevelRecord {
                    name: record.name.to_string(),
                    level: i32::from(record.feature_level),
                })
            }
            wire::ProducerIdsRecord::RECORD_TYPE => {
                let record: wire::ProducerIdsRecord = frame.decode()?;
                Kind::ProducerIds(proto::ProducerIdsRecord {
                    broker_id: record.broker_id,
                    broker_epoch: record.broker_epoch,
                    next_producer_id: record.next_producer_id,
                })
            }
            wire::RegisterBrokerRecord::RECORD_TYPE => Kind::RegisterBroker(broker(frame.decode()?)?),
            wire::UnregisterBrokerRecord::RECORD_TYPE => {
                let record: wire::UnregisterBrokerRecord = frame.decode()?;
                Kind::UnregisterBroker(proto::UnregisterBrokerRecord {
                    broker_id: record.broker_id,
                    broker_epoch: record.broker_epoch,
                })
            }
            wire::BrokerRegistrationChangeRecord::RECORD_TYPE => {
                let record: wire::BrokerRegistrationChangeRecord = frame.decode()?;
                // Kafka's `BrokerRegistrationFencingChange`: 1 fences, -1 unfences.
                let fenced = match record.fenced {
                    0 => None,
                    change => Some(change > 0),
                };
                let ids: Vec<Vec<u8>> = record.log_dirs.iter().map(|id| id.0.to_vec()).collect();
                Kind::BrokerRegistrationChange(proto::BrokerRegistrationChangeRecord {
                    broker_id: record.broker_id,
                    broker_epoch: record.broker_epoch,
                    fenced,
                    in_controlled_shutdown: (record.in_controlled_shutdown > 0).then_some(true),
                    log_dirs: (!ids.is_empty()).then_some(proto::Directories { ids }),
                    ..Default::default()
                })
            }
            wire::ClearElrRecord::RECORD_TYPE => {
                return self.clear_elr(&frame.decode::<wire::ClearElrRecord>()?, offset);
            }
            wire::RegisterControllerRecord::RECORD_TYPE => {
                self.controllers.push(frame.decode::<wire::RegisterControllerRecord>()?.controller_id);
                return Ok(());
            }
            wire::UnregisterControllerRecord::RECORD_TYPE => {
                let gone = frame.decode::<wire::UnregisterControllerRecord>()?.controller_id;
                self.controllers.retain(|id| *id != gone);
                return Ok(());
            }
            wire::FenceBrokerRecord::RECORD_TYPE => {
                let record: wire::FenceBrokerRecord = frame.decode()?;
                Kind::BrokerRegistrationChange(fencing(record.id, record.epoch, true))
            }
            wire::UnfenceBrokerRecord::RECORD_TYPE => {
                let record: wire::UnfenceBrokerRecord = frame.decode()?;
                Kind::BrokerRegistrationChange(fencing(record.id, record.epoch, false))
            }
            wire::NoOpRecord::RECORD_TYPE | wire::ZkMigrationStateRecord::RECORD_TYPE => return Ok(()),
            _ => return self.security.replay(frame),
        };
        self.apply(kind, offset)
    }

    fn apply(&mut self, kind: Kind, offset: i64) -> Result<(), KafkaRecordError> {
        Ok(self.image.replay(&Record { kind: Some(kind) }, offset)?)
    }

    /// Clears the eligible leader replicas (ELR) of the topic that the record names, or of all topics if the name is
    /// empty.
    fn clear_elr(&mut self, record: &wire::ClearElrRecord, offset: i64) -> Result<(), KafkaRecordError> {
        let is_meant = |name: &str| record.topic_name.is_empty() || *record.topic_name == *name;
        let partitions = self.image.partitions().filter(|(topic, ..)| is_meant(&topic.name));
        let cleared: Vec<_> = partitions
            .map(|(topic, index, registration)| {
                let mut record = partition_record(topic.id, index, registration);
                record.elr.clear();
                record.last_known_elr.clear();
                record
            })
            .collect();
        cleared.into_iter().try_for_each(|record| self.apply(Kind::Partition(record), offset))
    }

    /// Returns the metadata image from which the new controller quorum starts: Kafka's final state, without the ACLs,
    /// credentials, tokens and quotas in `self.security`. Brokers that were unfenced in Kafka stay unfenced until they
    /// register again or their sessions time out, as after a restart of a whole cluster.
    ///
    /// # Errors
    ///
    /// Fails if the records contradict each other.
    pub fn to_bootstrap(&self, cluster_id: &str) -> Result<Image, ReplayError> {
        let mut image = self.image.clone();
        let offset = image.offset();
        let kind = Kind::Cluster(proto::ClusterRecord { cluster_id: cluster_id.to_owned() });
        image.replay(&Record { kind: Some(kind) }, offset)?;
        Ok(image)
    }

    /// Lists the resources of the type `kind` that have configs, each with its number of configs.
    pub fn configs(&self, kind: ResourceType) -> impl Iterator<Item = (&ConfigResource, usize)> {
        self.image
            .configs()
            .filter(move |(resource, _)| resource.kind == kind)
            .map(|(resource, set)| (resource, set.len()))
    }
}

fn directories(ids: &[wire::Uuid]) -> Vec<Vec<u8>> {
    ids.iter().map(|id| id.0.to_vec()).collect()
}

fn partition(record: wire::PartitionRecord) -> proto::PartitionRecord {
    proto::PartitionRecord {
        topic_id: record.topic_id.0.to_vec(),
        partition: record.partition_id,
        directories: directories(&record.directories),
        replicas: record.replicas,
        isr: record.isr,
        removing_replicas: record.removing_replicas,
        adding_replicas: record.adding_replicas,
        leader: record.leader,
        leader_recovery_state: i32::from(record.leader_recovery_state),
        leader_epoch: record.leader_epoch,
        partition_epoch: record.partition_epoch,
        elr: record.eligible_leader_replicas.unwrap_or_default(),
        last_known_elr: record.last_known_elr.unwrap_or_default(),
        former_replicas: Vec::new(),
        balance_goal: 0,
        is_factor_default: None,
        log_start: None,
    }
}

fn partition_change(record: wire::PartitionChangeRecord) -> proto::PartitionChangeRecord {
    /// Kafka's `PartitionRegistration.NO_LEADER_CHANGE`. It differs from -1, which means that the partition has no
    /// leader.
    const NO_LEADER_CHANGE: i32 = -2;
    let ids = |ids: Option<Vec<i32>>| ids.map(|ids| proto::Ids { ids });
    proto::PartitionChangeRecord {
        topic_id: record.topic_id.0.to_vec(),
        partition: record.partition_id,
        isr: ids(record.isr),
        leader: Some(record.leader).filter(|leader| *leader != NO_LEADER_CHANGE),
        replicas: ids(record.replicas),
        removing_replicas: ids(record.removing_replicas),
        adding_replicas: ids(record.adding_replicas),
        leader_recovery_state: Some(i32::from(record.leader_recovery_state)).filter(|state| *state >= 0),
        directories: record.directories.map(|ids| proto::Directories { ids: directories(&ids) }),
        elr: ids(record.eligible_leader_replicas),
        last_known_elr: ids(record.last_known_elr),
        balance_goal: None,
        is_factor_default: None,
        log_start: None,
    }
}

/// Converts one of Kafka's config records. Returns `None` for a resource type that Odradek does not support.
fn config(record: wire::ConfigRecord) -> Option<proto::ConfigRecord> {
    let kind = ResourceType::from_code(i32::from(record.resource_type))?;
    Some(proto::ConfigRecord {
        resource_type: i32::from(kind.code()),
        resource_name: record.resource_name.to_string(),
        name: record.name.to_string(),
        value: record.value.map(|value| value.to_string()),
    })
}

fn fencing(broker_id: i32, broker_epoch: i64, fenced: bool) -> proto::BrokerRegistrationChangeRecord {
    proto::BrokerRegistrationChangeRecord { broker_id, broker_epoch, fenced: Some(fenced), ..Default::default() }
}

fn broker(record: wire::RegisterBrokerRecord) -> Result<proto::RegisterBrokerRecord, KafkaRecordError> {
    let mut endpoints = Vec::with_capacity(record.end_points.len());
    for endpoint in &record.end_points {
        // The numbers are the IDs of Kafka's `SecurityProtocol`.
        let protocol = match endpoint.security_protocol {
            0 => SecurityProtocol::Plaintext,
            1 => SecurityProtocol::Ssl,
            2 => SecurityProtocol::SaslPlaintext,
            3 => SecurityProtocol::SaslSsl,
            other => return Err(KafkaRecordError::UnknownProtocol(other)),
        };
        endpoints.push(proto::Endpoint {
            listener: endpoint.name.to_string(),
            host: endpoint.host.to_string(),
            port: u32::from(endpoint.port),
            security_protocol: protocol.name().to_owned(),
        });
    }

    let features = record.features.iter().map(|feature| proto::FeatureRange {
        name: feature.name.to_string(),
        min_level: i32::from(feature.min_supported_version),
        max_level: i32::from(feature.max_supported_version),
    });
    Ok(proto::RegisterBrokerRecord {
        broker_id: record.broker_id,
        incarnation_id: record.incarnation_id.0.to_vec(),
        broker_epoch: record.broker_epoch,
        endpoints,
        features: features.collect(),
        rack: record.rack.map(|rack| rack.to_string()),
        fenced: record.fenced,
        in_controlled_shutdown: record.in_controlled_shutdown,
        log_dirs: directories(&record.log_dirs),
        ..Default::default()
    })
}

#[cfg(test)]
pub(super) mod tests {
    use bytes::Bytes;
    use odradek_common::{BrokerId, LeaderEpoch, PartitionIndex, Uuid};
    use odradek_records::RecordBatchBuilder;
    use odradek_wire::{Encoder, Message};

    use super::*;

    const TOPIC: Uuid = Uuid([7; 16]);

    /// Encodes a record in Kafka's frame.
    pub fn framed<M: TypedRecord>(message: &M, version: i16) -> Bytes {
        let mut out = Encoder::new();
        for byte in [1, M::RECORD_TYPE as i8, version as i8] {
            out.i8(byte);
        }
        Message::encode(message, &mut out, version).expect("encoded");
        out.into_bytes().expect("no records in it")
    }

    fn replayed(records: &[Bytes]) -> Result<KafkaMetadata, KafkaRecordError> {
        let mut metadata = KafkaMetadata::default();
        for (offset, record) in (0..).zip(records) {
            let frame = MetadataFrame::open(record.clone())?;
            metadata.add(MetadataRecord { offset, frame })?;
        }
        Ok(metadata)
    }

    fn topic() -> [Bytes; 2] {
        let topic = wire::TopicRecord { name: "orders".into(), topic_id: TOPIC, ..Default::default() };
        let partition = wire::PartitionRecord {
            partition_id: 0,
            topic_id: TOPIC,
            replicas: vec![1, 2],
            isr: vec![1, 2],
            leader: 1,
            leader_epoch: 4,
            partition_epoch: 9,
            directories: vec![Uuid([1; 16]), Uuid([2; 16])],
            eligible_leader_replicas: Some(vec![3]),
            ..Default::default()
        };
        [framed(&topic, 0), framed(&partition, 2)]
    }

    fn partition(metadata: &KafkaMetadata) -> odradek_metadata::PartitionRegistration {
        metadata.image.partition(TOPIC, PartitionIndex(0)).expect("a partition").as_ref().clone()
    }

    #[test]
    fn partition_changes_are_replayed_as_in_kafka() {
        let isr = wire::PartitionChangeRecord {
            partition_id: 0,
            topic_id: TOPIC,
            isr: Some(vec![2]),
            leader: 2,
            ..Default::default()
        };
        let config = wire::ConfigRecord {
            resource_type: 2,
            resource_name: "orders".into(),
            name: "retention.ms".into(),
            value: Some("7".into()),
            ..Default::default()
        };
        let acl = wire::AccessControlEntryRecord::default();
        let [first, second] = topic();
        let records = [first, second, framed(&isr, 2), framed(&config, 0), framed(&acl, 0)];
        let metadata = replayed(&records).expect("understood");
        let found = partition(&metadata);
        assert_eq!((found.leader, found.leader_epoch, found.partition_epoch.0), (BrokerId(2), LeaderEpoch(5), 10));
        assert_eq!(found.directories.as_slice(), [Uuid([1; 16]), Uuid([2; 16])]);
        assert_eq!(metadata.image.topic_config("orders", "retention.ms"), Some("7"));
        assert_eq!(metadata.security.counts().get("ACLs"), Some(&1));

        let bootstrap = metadata.to_bootstrap("MkU3OEVBNTcwNTJENDM2Qg").expect("it fits");
        let found = bootstrap.partition(TOPIC, PartitionIndex(0)).expect("a partition");
        assert_eq!((found.leader, found.isr.as_slice()), (BrokerId(2), &[BrokerId(2)][..]));
        assert_eq!(bootstrap.cluster_id(), "MkU3OEVBNTcwNTJENDM2Qg");
    }

    #[test]
    fn a_transaction_takes_effect_when_it_ends() {
        let begin = framed(&wire::BeginTransactionRecord::default(), 0);
        let end = framed(&wire::EndTransactionRecord::default(), 0);
        let abort = framed(&wire::AbortTransactionRecord::default(), 0);
        let [first, second] = topic();
        for (last, topics) in [(Some(&end), 1), (Some(&abort), 0), (None, 0)] {
            let mut records = vec![begin.clone(), first.clone(), second.clone()];
            records.extend(last.cloned());
            assert_eq!(replayed(&records).expect("understood").image.topic_count(), topics);
        }
    }

    #[test]
    fn eligible_replicas_are_cleared_and_topics_removed() {
        let [first, second] = topic();
        let clear = framed(&wire::ClearElrRecord::default(), 0);
        let metadata = replayed(&[first.clone(), second.clone(), clear]).expect("understood");
        assert!(partition(&metadata).elr.is_empty());
        let remove = framed(&wire::RemoveTopicRecord { topic_id: TOPIC, ..Default::default() }, 0);
        assert_eq!(replayed(&[first, second, remove]).expect("understood").image.topic_count(), 0);
    }

    #[test]
    fn unknown_and_damaged_records_are_errors() {
        let [first, second] = topic();
        assert!(replayed(std::slice::from_ref(&second)).is_err(), "a partition of no topic");
        assert!(replayed(&[Bytes::from_static(&[1, 99, 0])]).unwrap_err().to_string().contains("unknown type 99"));
        assert!(replayed(&[Bytes::from_static(&[2, 2, 0])]).is_err(), "a frame of another version");
        for length in 0..first.len() {
            assert!(replayed(&[first.slice(..length)]).is_err(), "{length} bytes");
        }
    }

    /// The log of a controller of Kafka 4.4.0 at metadata.version 33, whose quorum had controller 103 unregistered.
    #[test]
    fn the_metadata_of_kafka_4_4_is_read() {
        let home = tempfile::tempdir().expect("a temporary directory");
        let log = include_bytes!("testdata/kafka-4.4.0.log");
        std::fs::write(home.path().join("00000000000000000000.log"), log).expect("written");
        let copy = read(&odradek_common::fs::RealFs, home.path()).expect("readable");
        let image = &copy.metadata.image;
        assert_eq!(image.feature_level("metadata.version"), 33);
        assert_eq!(copy.metadata.controllers, [102, 101]);
        let names: Vec<&str> = image.topics_by_name().map(|topic| &*topic.name).collect();
        assert_eq!(names, ["__consumer_offsets", "a.b", "a_b", "orders"]);
        assert_eq!(image.topic_config("orders", "retention.ms"), Some("987654321"));
    }

    #[test]
    fn a_directory_is_read_and_a_gap_is_refused() {
        let home = tempfile::tempdir().expect("a temporary directory");
        let fs = odradek_common::fs::RealFs;
        let write = |name: &str, batches: &[(i64, &Bytes)]| {
            let mut bytes = Vec::new();
            for (offset, value) in batches {
                let mut builder = RecordBatchBuilder::new().base_offset(Offset(*offset)).leader_epoch(LeaderEpoch(3));
                builder.append(odradek_common::time::Timestamp(1), None, Some(value));
                bytes.extend_from_slice(&builder.build().expect("a batch"));
            }
            std::fs::write(home.path().join(name), bytes).expect("written");
        };
        let [first, second] = topic();
        write("00000000000000000000.log", &[(0, &first), (1, &second)]);
        let copy = read(&fs, home.path()).expect("readable");
        assert_eq!((copy.epoch, copy.end, copy.metadata.image.topic_count()), (3, Offset(2), 1));
        write("00000000000000000000.log", &[(0, &first), (2, &second)]);
        let error = read(&fs, home.path()).expect_err("a gap").to_string();
        assert!(error.contains("from offset 1 to 2 are missing") && error.contains("--metadata"), "{error}");
        // A snapshot without a footer is incomplete.
        write("00000000000000000002-0000000003.checkpoint", &[(0, &first), (1, &second)]);
        assert!(read(&fs, home.path()).expect_err("cut off").to_string().contains("before its footer"));
    }
}
