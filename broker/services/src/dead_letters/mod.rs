//! Writes a dead letter for each record that a share group has given up on (KIP-1191).
//!
//! The leader of the record's partition calls [`DeadLetters::write`], and keeps the record in the Archiving state until
//! that returns. Kafka drops the record if its dead letter cannot be written. Odradek keeps retrying, and `holds`
//! reports the cause to operators.
//!
//! A dead letter that is read from a dead-letter topic is not dead-lettered again, because a group that reads its own
//! dead letters would fill the disks.
//!
//! `pending` builds the dead letters. They have no producer ID, so a lost response or a leader change may duplicate
//! one.

mod holds;
mod pending;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use odradek_broker_core::share_state::ShareKey;
use odradek_common::config::{ShareGroupSettings, TopicConfig};
pub use odradek_common::dead_letters::DeadLetterCause;
use odradek_common::dead_letters::TOPIC_ENABLE_CONFIG;
use odradek_common::{BrokerId, ErrorCode, Offset, PartitionIndex, TopicIdPartition};
use odradek_metadata::features::SHARE_VERSION;
use odradek_metadata::{ConfigResource, Image};
use odradek_node::log::LogWatch;
use odradek_node::metrics::{Counter, Metric};
use odradek_node::world::DiskWork;
use odradek_node::{Backoff, World};
use odradek_wire::Records;
use odradek_wire::create_topics_request::CreatableTopic;
use odradek_wire::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};

use self::holds::{DeadLetterError, LetterHolds};
pub use self::pending::DeadLetterRange;
use self::pending::{LetterFormat, OriginalRecords, PendingLetters};
use crate::coordinators::Peers;
use crate::metadata::{LiveConfig, MetadataCache, TopicCreator, topic_config};
use odradek_broker_replica::{AppendEntry, Isolation, ReplicaManager};

/// The first level of `share.version` that supports dead letters.
const FEATURE_LEVEL: i16 = 2;
/// The first Produce version with topic IDs.
const PRODUCE_VERSION: i16 = 13;
const PRODUCE_TIMEOUT: Duration = Duration::from_secs(30);
const READ_BYTES_MAX: usize = 256 << 10;

pub struct DeadLetterParts {
    pub world: World,
    pub live: LiveConfig,
    pub cache: MetadataCache,
    pub replicas: Arc<ReplicaManager>,
    pub peers: Arc<Peers>,
    pub topics: Arc<TopicCreator>,
}

pub struct DeadLetters {
    parts: DeadLetterParts,
    local: BrokerId,
    holds: Arc<LetterHolds>,
    written: Counter,
    _alarm: LogWatch,
}

/// The dead-letter topic partition to which one share partition's dead letters are written.
struct LetterDestination {
    partition: TopicIdPartition,
    leader: BrokerId,
    batch_bytes_max: usize,
}

impl DeadLetters {
    pub fn new(parts: DeadLetterParts) -> Arc<Self> {
        let holds = Arc::new(LetterHolds::default());
        let watched = holds.clone();
        let world = parts.world.clone();
        let _alarm = parts.world.watch(move || watched.report(&world));
        Arc::new(Self { local: parts.live.file().node_id, parts, holds, written: Counter::default(), _alarm })
    }

    pub fn is_enabled(&self, group: &str) -> bool {
        self.settings(&self.parts.cache.image(), group).dead_letter_topic.is_some()
    }

    /// Writes a dead letter for each offset in `ranges`, retrying until all are committed or the group disables dead
    /// letters. Drop the future when the leadership ends. `count` is called with the number of records that got a dead
    /// letter, and the number that were skipped.
    pub async fn write(&self, key: &ShareKey, ranges: Vec<DeadLetterRange>, count: impl Fn(u64, u64)) {
        let world = &self.parts.world;
        let mut pending = PendingLetters::new(ranges);
        let mut backoff = Backoff::PEER;
        let hold = self.holds.handle();
        while let Some(next) = pending.next_offset() {
            let image = self.parts.cache.image();
            let settings = self.settings(&image, &key.group);
            let Some(topic) = settings.dead_letter_topic else { return count(0, pending.count()) };
            // A deleted topic may be restored, so its records must not count as done. The caller will soon drop this
            // future, because its leadership ends.
            let Some(source) = image.topic(key.partition.topic_id) else {
                world.back_off(&mut backoff).await;
                continue;
            };

            let format = LetterFormat {
                key,
                source: &source.name,
                source_has_letters: self.topic_config(&image, &source.name).dead_letters_enable,
                copies: settings.dead_letter_copies_record,
            };

            match self.write_batch(&topic, &format, next, &mut pending).await {
                Ok((letters, passed)) => {
                    count(letters, passed);
                    hold.end();
                    backoff.reset();
                }
                Err(error) => {
                    // Free the cached records, because the failure may last for days.
                    pending.originals = OriginalRecords::default();
                    hold.note(&format, topic, error, world.instant());
                    world.back_off(&mut backoff).await;
                }
            }
        }
    }

    pub fn metrics(&self) -> Vec<Metric> {
        let held = "Share partitions that hold records, because their dead letters cannot be written.";
        vec![
            Metric::counter("odradek_dead_letters_written_total", "Dead letters that this broker has written.")
                .of(self.written.get() as f64),
            Metric::gauge("odradek_dead_letters_held_partitions", held).of(self.holds.count() as f64),
        ]
    }

    fn settings(&self, image: &Image, group: &str) -> ShareGroupSettings {
        let mut settings = self.parts.live.current().group_limits.share(image.group_configs(self.local, group));
        settings.dead_letter_topic.take_if(|_| image.feature_level(SHARE_VERSION) < FEATURE_LEVEL);
        settings
    }

    fn topic_config(&self, image: &Image, name: &str) -> TopicConfig {
        let own = image.resource_configs(&ConfigResource::topic(name)).into_iter().flat_map(|own| own.iter());
        self.parts.live.current().topics.effective_config(own.map(|(name, value)| (&**name, &**value))).config
    }

    /// Writes one batch of dead letters from offset `next`. Returns the number written, and the number of records
    /// skipped because they are, or may be, dead letters themselves.
    async fn write_batch(
        &self,
        topic: &str,
        format: &LetterFormat<'_>,
        next: Offset,
        pending: &mut PendingLetters,
    ) -> Result<(u64, u64), DeadLetterError> {
        let source = format.key.partition;
        self.provide_topic(topic).await?;
        let destination = self.destination(topic, source.partition)?;

        if pending.originals.end <= next {
            pending.originals = match self.read(source, next, pending).await {
                Ok(originals) => originals,
                Err(code) if format.copies => return Err(DeadLetterError::Unreadable(code)),
                // Without copies, the original is not worth blocking for. The dead letter then lacks the record's
                // timestamp and transaction outcome, or is skipped if the source is a dead-letter topic.
                Err(_) => OriginalRecords::none_before(next.plus(1)),
            };
        }

        let batch = pending.batch(format, self.parts.world.timestamp(), destination.batch_bytes_max);
        let count = batch.letters.count() as u64;
        if count > 0 {
            let records = batch.letters.build().map_err(|_| DeadLetterError::Refused(ErrorCode::MessageTooLarge))?;
            match self.produce(&destination, records).await {
                ErrorCode::None => {}
                code => return Err(DeadLetterError::Refused(code)),
            }
        }

        if batch.passed > 0 {
            tracing::warn!(
                event = "share.letter_given_up", recurring = "", group = %format.key.group, topic = format.source,
                remedy = "check that the group is meant to read this topic; the letters stay there",
                "a share group has failed to process dead letters, which are not dead-lettered again"
            );
        }
        if batch.without_copy > 0 {
            tracing::warn!(
                event = "share.letter_without_copy", group = %format.key.group, topic, letters = batch.without_copy,
                remedy = "for large records, raise max.message.bytes of the topic, and replay them before retention deletes them",
                "dead letters have no copy, because their records are too large, deleted or corrupt"
            );
        }

        self.written.add(count);
        pending.advance_to(batch.end);
        Ok((count, batch.passed))
    }

    /// Checks the topic's name, and creates the topic if it is missing and the cluster allows that.
    async fn provide_topic(&self, topic: &str) -> Result<(), DeadLetterError> {
        let config = self.parts.live.current();
        let prefix = &config.share.dead_letter_topic_prefix;
        if topic.starts_with("__") {
            return Err(DeadLetterError::InternalName);
        }
        if !topic.starts_with(prefix) {
            return Err(DeadLetterError::WrongPrefix(prefix.clone()));
        }

        if self.parts.cache.image().topic_id(topic).is_some() {
            return Ok(());
        }
        if !config.share.dead_letter_topics_create {
            return Err(DeadLetterError::NoTopic);
        }

        let configs = [(TOPIC_ENABLE_CONFIG, "true"), ("message.timestamp.type", "CreateTime")]
            .map(|(name, value)| topic_config(name, value.to_owned()));
        let topic = CreatableTopic {
            name: topic.into(),
            num_partitions: -1,
            replication_factor: -1,
            configs: configs.into(),
            ..Default::default()
        };
        self.parts
            .topics
            .create(None, vec![topic])
            .await
            .into_iter()
            .try_for_each(|one| one.map_err(DeadLetterError::NotCreated))
    }

    fn destination(&self, name: &str, source: PartitionIndex) -> Result<LetterDestination, DeadLetterError> {
        let image = self.parts.cache.image();
        let topic = image.topic_by_name(name).ok_or(DeadLetterError::Refused(ErrorCode::UnknownTopicOrPartition))?;
        if topic.mirrored().is_some() {
            return Err(DeadLetterError::Mirrored);
        }
        let config = self.topic_config(&image, name);
        if !config.dead_letters_enable {
            return Err(DeadLetterError::NotEnabled);
        }

        let partition = PartitionIndex(source.0 % topic.partition_count().max(1));
        let leader = topic.partition(partition).map(|partition| partition.leader).filter(|id| image.is_alive(*id));
        Ok(LetterDestination {
            partition: TopicIdPartition { topic_id: topic.id, partition },
            leader: leader.ok_or(DeadLetterError::Refused(ErrorCode::LeaderNotAvailable))?,
            batch_bytes_max: usize::try_from(config.max_message_bytes.min(config.segment_bytes())).unwrap_or(0),
        })
    }

    /// Reads the original records for pending dead letters, from the log or from tiered storage. The result's end
    /// offset is always after `from`.
    async fn read(
        &self,
        partition: TopicIdPartition,
        from: Offset,
        pending: &PendingLetters,
    ) -> Result<OriginalRecords, ErrorCode> {
        let replicas = &self.parts.replicas;
        let stable = replicas.leader_bounds(partition, Isolation::ReadCommitted).map_err(|error| error.code)?;
        let is_stable = from < stable.end;
        let isolation = if is_stable { Isolation::ReadCommitted } else { Isolation::ReadUncommitted };
        let found = replicas.read_as_consumer(partition, isolation, from, READ_BYTES_MAX).await;
        let aborted = is_stable.then(|| found.aborted.unwrap_or_default());
        let range = match found.error {
            ErrorCode::None => found.records.ok_or(ErrorCode::OffsetNotAvailable)?,
            ErrorCode::OffsetOutOfRange => {
                let start = replicas.describe_partition(partition).map_or(from, |replica| replica.log_start);
                return Ok(OriginalRecords::none_before(start.max(from.plus(1))));
            }
            code => return Err(code),
        };

        let wanted = pending.ranges();
        let read = move || {
            let mut bytes = vec![0; range.len];
            range.file.read_exact_at(&mut bytes, range.position).map_err(|_| ErrorCode::KafkaStorageError)?;
            Some(OriginalRecords::among(bytes.into(), &wanted, aborted.as_deref()))
                .filter(|found| found.end > from)
                .ok_or(ErrorCode::CorruptMessage)
        };
        self.parts.world.spawn_blocking_on(DiskWork::Request, read).await
    }

    async fn produce(&self, destination: &LetterDestination, records: Bytes) -> ErrorCode {
        let LetterDestination { partition, leader, .. } = *destination;
        if leader == self.local {
            let replicas = self.parts.replicas.clone();
            let entries = vec![AppendEntry::new(partition, records)];
            let lane = replicas.append_lane(&entries);
            let append = move || replicas.append(entries, -1, PRODUCE_TIMEOUT);
            let outcome = match lane {
                Some(lane) => self.parts.world.spawn_blocking_on(lane, append).await,
                None => append(),
            };
            return outcome.wait().await.pop().map_or(ErrorCode::UnknownServerError, |result| result.error);
        }

        let data = PartitionProduceData {
            index: partition.partition.0,
            records: Some(Records::from(records)),
            ..Default::default()
        };
        let topic = TopicProduceData { topic_id: partition.topic_id, partition_data: vec![data], ..Default::default() };
        let request = ProduceRequest {
            transactional_id: None,
            acks: -1,
            timeout_ms: PRODUCE_TIMEOUT.as_millis() as i32,
            topic_data: vec![topic],
            ..Default::default()
        };

        let Ok(response) = self.parts.peers.call(leader, PRODUCE_VERSION, &request, PRODUCE_TIMEOUT).await else {
            return ErrorCode::NetworkException;
        };
        let result = response.responses.iter().flat_map(|topic| &topic.partition_responses).next();
        result.map_or(ErrorCode::UnknownServerError, |result| ErrorCode::from_code(result.error_code))
    }
}
