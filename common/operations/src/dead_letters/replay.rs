//! Replays dead letters by producing their original records again. A preview runs the same code without a producer.
//!
//! One run writes each original record (a *job*) once, even if a failover has duplicated its dead letter, or it has
//! failed again after an earlier replay. Records whose transaction is known to be aborted or still open are not
//! written. No state is stored between runs, so the report says where the next run should continue.

use std::collections::{BTreeMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use bytes::Bytes;
use odradek_client::error::ClientError;
use odradek_client::kafka::placement::{KeyPlacement, PlacementEvidence};
use odradek_client::kafka::producer::{IDEMPOTENT_IN_FLIGHT_MAX, Producer, ProducerRecord, ProducerSettings};
use odradek_client::text::{time, units};
use odradek_common::dead_letters::{REPLAY_HEADER, TransactionOutcome};
use odradek_common::time::Timestamp;
use odradek_records::{Codec, Record, RecordBatchBuilder};
use serde::Serialize;

use super::{DeadLetter, LetterOrigin, LetterOriginal, find_topic};
use crate::Client;

/// The most records to produce before waiting for acknowledgements. This bounds the duplicates that a rerun can cause
/// after a failure.
const UNCONFIRMED_MAX: usize = 1000;
const BATCH_BYTES_MAX: usize = 512 << 10;
/// Kafka's default for `max.message.bytes`, assumed if the client may not read the topic's configs.
const MESSAGE_BYTES_MAX_DEFAULT: usize = 1_048_588;
/// The codecs to try for a large record, with the most widely supported first.
const CODECS: [Codec; 4] = [Codec::None, Codec::Gzip, Codec::Lz4, Codec::Zstd];

#[derive(Clone, Default)]
pub struct ReplayOptions {
    pub execute: bool,
    /// The topic to write to, instead of each record's original topic.
    pub to_topic: Option<String>,
    pub new_timestamps: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct ReplayReport {
    pub dry_run: bool,
    /// The replayed volume, by destination topic.
    pub topics: BTreeMap<String, ReplayVolume>,
    /// The number of dead letters skipped because an earlier one in this run had the same original record.
    pub repeated: usize,
    /// The number of dead letters that have no copy and whose original record has been deleted.
    pub deleted: usize,
    /// The number of records that were replayed with only their key and value, because the rest is lost.
    pub without_headers: usize,
    /// The number of dead letters skipped because their record belongs to an aborted transaction.
    pub aborted: usize,
    /// The dead letters skipped because their record's transaction was still open when it was last seen.
    pub undecided: Vec<String>,
    /// The dead letters whose record exceeds the topic's `max.message.bytes` with every codec.
    pub too_large: Vec<String>,
    /// For each partition of the dead-letter topic, the offset after the last dead letter that this report covers.
    #[serde(skip)]
    pub positions: BTreeMap<i32, i64>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct ReplayVolume {
    pub records: usize,
    pub bytes: u64,
}

impl ReplayReport {
    pub fn records(&self) -> usize {
        self.topics.values().map(|volume| volume.records).sum()
    }

    /// Returns true if records were skipped that may still need to be processed.
    pub fn is_incomplete(&self) -> bool {
        self.deleted > 0 || !self.undecided.is_empty() || !self.too_large.is_empty()
    }
}

pub struct LetterReplay {
    client: Client,
    options: ReplayOptions,
    targets: BTreeMap<String, ReplayTarget>,
    /// The records replayed so far, by the position of their first original and a hash of their contents. The position
    /// alone is not enough, because an application may copy the replay header to new records.
    seen: HashSet<(Bytes, u64)>,
    report: ReplayReport,
    /// The report as of the last time that the brokers had acknowledged all of its records.
    pub confirmed: ReplayReport,
    /// The names of the dead letters whose records were produced after `confirmed` was last updated.
    unconfirmed: Vec<String>,
    /// True once a flush has failed, after which nothing more can be confirmed.
    has_failed: bool,
    pub warnings: Vec<String>,
}

struct ReplayTarget {
    partition_count: usize,
    placement: KeyPlacement,
    has_noted_placement: bool,
    message_bytes_max: usize,
    /// The topic's retention time, for a warning about old records. `None` if no limit by producer timestamp is known,
    /// or the warning has been given.
    retention: Option<Duration>,
    /// The producer for this topic, or `None` in a preview.
    producer: Option<Producer>,
}

impl LetterReplay {
    pub async fn new(client: &Client, options: ReplayOptions) -> Result<Self, ClientError> {
        let report = ReplayReport { dry_run: !options.execute, ..Default::default() };
        let mut replay = Self {
            client: client.clone(),
            options,
            targets: BTreeMap::new(),
            seen: HashSet::new(),
            confirmed: report.clone(),
            report,
            unconfirmed: Vec::new(),
            has_failed: false,
            warnings: Vec::new(),
        };
        if let Some(name) = replay.options.to_topic.clone() {
            replay.target(&name).await?;
        }
        Ok(replay)
    }

    /// Produces a dead letter's original record, or records why it is skipped. Call [`Self::confirm`] at the end, even
    /// after an error.
    pub async fn add(&mut self, letter: &DeadLetter, original: &LetterOriginal) -> Result<(), ClientError> {
        if let LetterOriginal::Unreadable(error) = original {
            return Err(error.clone());
        }
        let mut is_large = false;
        match (letter.transaction, original.record()) {
            (Some(TransactionOutcome::Aborted), _) => self.report.aborted += 1,
            (_, None) => self.report.deleted += 1,
            (Some(TransactionOutcome::Open), _) => self.report.undecided.push(letter.name()),
            (_, Some(record)) => {
                is_large = self.append(letter, record, matches!(original, LetterOriginal::Whole(_))).await?
            }
        }
        self.report.positions.insert(letter.partition, letter.record.offset.0 + 1);
        let is_full = self.targets.values().flat_map(|target| &target.producer).any(|producer| !producer.has_room());
        if is_large || is_full || self.unconfirmed.len() >= UNCONFIRMED_MAX {
            self.confirm().await?;
        }
        Ok(())
    }

    /// Appends a record to its producer, unless it is repeated or too large. Returns true if it has appended a large
    /// record, which is sent on its own, so that a rejection can name its dead letter.
    async fn append(&mut self, letter: &DeadLetter, original: &Record, is_whole: bool) -> Result<bool, ClientError> {
        let (mut record, job) = replayed(&letter.origin, original, is_whole);
        record.timestamp.take_if(|_| self.options.new_timestamps);
        let mut content = DefaultHasher::new();
        (&record.key, &record.value).hash(&mut content);
        record.headers.iter().filter(|(name, _)| name != REPLAY_HEADER).for_each(|header| header.hash(&mut content));
        if !self.seen.insert((job, content.finish())) {
            self.report.repeated += 1;
            return Ok(false);
        }

        let name = self.options.to_topic.clone().unwrap_or_else(|| letter.origin.topic.clone());
        let bytes_max = self.target(&name).await?.message_bytes_max;
        let is_large = record.size() > bytes_max / 4;
        let Some(codec) = CODECS.into_iter().find(|codec| !is_large || fits(&record, *codec, bytes_max)) else {
            self.report.too_large.push(letter.name());
            return Ok(false);
        };
        if is_large {
            self.confirm().await?;
        }

        let now = self.client.world.timestamp();
        let client = self.client.clone();
        let target = self.target(&name).await?;
        let own = letter.origin.partition as usize;
        let mut note = None;
        let partition = match &record.key {
            Some(key) if name != letter.origin.topic || own >= target.partition_count => {
                if target.placement.evidence == PlacementEvidence::NoKeys {
                    target.placement = match find_topic(&client, &letter.origin.topic).await.ok().flatten() {
                        Some(origin) => KeyPlacement::inherited_from(&origin).await,
                        None => KeyPlacement::UNKNOWN,
                    };
                }
                if !target.has_noted_placement {
                    note = target.placement.warning(&name);
                    target.has_noted_placement = note.is_some();
                }
                target.placement.partitioner.partition_of(key, target.partition_count)
            }
            _ => (own % target.partition_count) as i32,
        };

        let warning = target.expiry_warning(&name, record.timestamp, now);
        if let Some(producer) = &mut target.producer {
            producer.compress_with(codec);
            producer.append(partition, &record)?;
        }
        self.warnings.extend(note.into_iter().chain(warning));

        self.unconfirmed.push(letter.name());
        let volume = self.report.topics.entry(name).or_default();
        volume.records += 1;
        volume.bytes += size_of_job(&record) as u64;
        self.report.without_headers += usize::from(!is_whole);
        Ok(is_large)
    }

    /// Waits until the brokers have acknowledged all records produced so far. After one failure, further calls do
    /// nothing.
    pub async fn confirm(&mut self) -> Result<(), ClientError> {
        if self.has_failed {
            return Ok(());
        }
        for producer in self.targets.values_mut().flat_map(|target| &mut target.producer) {
            if let Err(error) = producer.flush().await {
                self.has_failed = true;
                let doubt = match self.unconfirmed.as_slice() {
                    [first, .., last] => {
                        format!("some records of the letters {first} to {last} may be written, and are not counted")
                    }
                    one => format!("the record of letter {} is not known to be written", one.concat()),
                };
                return Err(if error.lacks_permission() { error } else { error.with_remedy(&doubt) });
            }
            producer.take_written();
        }
        self.unconfirmed.clear();
        self.confirmed = self.report.clone();
        Ok(())
    }

    async fn target(&mut self, name: &str) -> Result<&mut ReplayTarget, ClientError> {
        let target = match self.targets.remove(name) {
            Some(target) => target,
            None => self.open(name).await?,
        };
        Ok(self.targets.entry(name.to_owned()).or_insert(target))
    }

    async fn open(&mut self, name: &str) -> Result<ReplayTarget, ClientError> {
        let topic = find_topic(&self.client, name).await?;
        let mut topic = topic.ok_or_else(|| ClientError::no_topic(name).with_remedy("--to-topic names another"))?;
        if topic.topic_config("cleanup.policy").await.is_some_and(|policy| policy.contains("compact")) {
            self.warnings.push(format!("{name} is compacted, so a replayed record replaces newer values of its key"));
        }

        let limit = topic.topic_config("max.message.bytes").await.and_then(|limit| limit.parse().ok());
        let message_bytes_max = limit.unwrap_or(MESSAGE_BYTES_MAX_DEFAULT);
        let retention = topic.retention().await;
        let partition_count = topic.partitions.len();
        let placement = KeyPlacement::detect(&topic).await;

        let settings = ProducerSettings {
            acks: -1,
            codec: Codec::None,
            batch_bytes: BATCH_BYTES_MAX.min(message_bytes_max / 2),
            linger: Duration::ZERO,
            in_flight: IDEMPOTENT_IN_FLIGHT_MAX,
            timeout: self.client.options.timeout,
        };
        let producer = if self.options.execute { Some(Producer::new(topic, settings).await?) } else { None };

        Ok(ReplayTarget {
            partition_count,
            placement,
            has_noted_placement: false,
            message_bytes_max,
            retention,
            producer,
        })
    }
}

impl ReplayTarget {
    fn expiry_warning(&mut self, topic: &str, timestamp: Option<Timestamp>, now: Timestamp) -> Option<String> {
        let written = timestamp.filter(|timestamp| timestamp.0 >= 0)?;
        let age = Duration::from_millis(u64::try_from(now.0 - written.0).ok()?);
        let retention = self.retention.take_if(|retention| age > *retention)?;
        Some(format!(
            "a record of {} is older than the {} that {topic} keeps (retention.ms), and may be deleted within minutes; \
             --new-timestamps prevents that",
            time::both(written.0),
            units::exact_span(retention)
        ))
    }
}

/// Returns the record to produce, and the value of its [`REPLAY_HEADER`], which identifies the first original. The
/// value includes the timestamp if `is_whole`, because a restore or failover may reuse an offset.
fn replayed(origin: &LetterOrigin, original: &Record, is_whole: bool) -> (ProducerRecord, Bytes) {
    let mut headers = Vec::from_iter(original.headers.iter().map(|header| (header.key.clone(), header.value.clone())));
    let earlier = headers.iter().find(|(name, _)| name == REPLAY_HEADER).and_then(|(_, value)| value.clone());
    let job = earlier.unwrap_or_else(|| {
        let LetterOrigin { topic, partition, offset, .. } = origin;
        let timestamp = if is_whole { original.timestamp } else { Timestamp::NONE };
        let job = Bytes::from(format!("{topic}-{partition}@{offset}/{}", timestamp.0));
        headers.push((REPLAY_HEADER.into(), Some(job.clone())));
        job
    });
    (
        ProducerRecord {
            key: original.key.clone(),
            value: original.value.clone(),
            headers,
            timestamp: Some(original.timestamp),
        },
        job,
    )
}

fn size_of_job(record: &ProducerRecord) -> usize {
    let own = record.headers.iter().filter(|(name, _)| name == REPLAY_HEADER);
    record.size() - own.map(|(name, value)| name.len() + value.as_ref().map_or(0, Bytes::len)).sum::<usize>()
}

fn fits(record: &ProducerRecord, codec: Codec, bytes_max: usize) -> bool {
    let headers = Vec::from_iter(record.headers.iter().map(|(name, value)| (name.as_ref(), value.as_deref())));
    let mut batch = RecordBatchBuilder::new().compression(codec);
    batch.append_with_headers(Timestamp(0), record.key.as_deref(), record.value.as_deref(), &headers);
    batch.build().is_ok_and(|bytes| bytes.len() <= bytes_max)
}
