//! Prepares a backup from the store for its restore, and finds out what it lacks. It reads manifests and producer snapshots, and no
//! records.
//!
//! **Invariant:** each partition of the restored cluster has exactly the offsets of its [`PartitionLoss`], and in a tiered one then a marker
//! for each transaction that was open there.

use std::collections::BTreeMap;

use futures::{StreamExt, TryStreamExt};
use odradek_broker_storage::ActiveProducer;
use odradek_client::cluster::backup::contents::{ClusterContents, TopicEntry};
use odradek_client::cluster::backup::logs::{HeadEntry, LogEntry, ProducerEntry};
use odradek_client::cluster::topics::tiers;
use odradek_client::error::ClientError;
use odradek_client::text::{counted, some_of};
use odradek_common::Uuid;
use odradek_common::remote::StoreError;
use serde::Serialize;

use crate::client::{ReadFailure, StoreClaim, StoreClient};
use crate::{Manifest, ObjectKey, ObjectKind, SegmentEntry, SegmentFooter, hex};

const PARTITIONS_AT_ONCE: usize = 64;

pub struct RestoreSurvey {
    pub incarnation: Uuid,
    /// With the heads that can be restored. No committed offset lies behind its head.
    pub contents: ClusterContents,
    /// All of them, by topic and index.
    pub partitions: Vec<PartitionLoss>,
    pub producers: Vec<InterruptedProducer>,
    pub notes: Vec<String>,
}

#[derive(Serialize, Clone, Debug)]
pub struct PartitionLoss {
    pub topic: String,
    pub partition: i32,
    /// The offsets that come back. The end is exclusive.
    pub start_offset: i64,
    pub end_offset: i64,
    /// The offsets that the partition had at the time of the backup, and that do not come back. `None`: it had no leader then.
    pub lost_offsets: Option<i64>,
    /// The largest timestamp in the last segment that comes back.
    pub last_timestamp_ms: Option<i64>,
    /// An object that is missing or damaged.
    pub problem: Option<String>,
}

/// A producer whose last transactions lack records in some partitions. Their other records and their offsets may come back.
#[derive(Serialize, Clone, Debug)]
pub struct InterruptedProducer {
    pub producer_id: i64,
    pub transactional_id: Option<String>,
    /// As `TOPIC-PARTITION`.
    pub partitions: Vec<String>,
}

struct PartitionSurvey {
    loss: PartitionLoss,
    head: Option<HeadEntry>,
    interrupted: Vec<ProducerEntry>,
}

impl StoreClient {
    /// Surveys the newest backup of `wanted`, or of the only cluster with backups besides `own`, the one that is restored.
    pub async fn survey(&self, wanted: Option<Uuid>, own: Option<Uuid>) -> Result<RestoreSurvey, ClientError> {
        let (StoreClaim { incarnation, problems: mut notes, .. }, mut contents) = self.choose(wanted, own).await?;
        let logs = contents.topics.iter().flat_map(|topic| (0..).zip(&topic.logs).map(move |log| (topic, log)));
        let surveys = futures::stream::iter(logs).map(|(topic, (index, log))| self.partition(topic, index, log));
        let surveys: Result<Vec<_>, _> = surveys.buffered(PARTITIONS_AT_ONCE).try_collect().await;
        let surveys = surveys.map_err(|error| self.failed(&error))?;
        let mut producers = BTreeMap::new();
        let mut partitions = Vec::new();
        for (log, survey) in contents.topics.iter_mut().flat_map(|topic| &mut topic.logs).zip(surveys) {
            log.head = survey.head;
            for ProducerEntry { id: producer_id, transactional_id, .. } in survey.interrupted {
                let first = InterruptedProducer { producer_id, transactional_id, partitions: Vec::new() };
                let name = format!("{}-{}", survey.loss.topic, survey.loss.partition);
                producers.entry(producer_id).or_insert(first).partitions.push(name);
            }
            partitions.push(survey.loss);
        }
        notes.extend(clamp_offsets(&mut contents, &partitions));
        notes.extend(loss_notes(&contents, &partitions));
        Ok(RestoreSurvey { incarnation, contents, partitions, producers: producers.into_values().collect(), notes })
    }

    async fn choose(
        &self,
        wanted: Option<Uuid>,
        own: Option<Uuid>,
    ) -> Result<(StoreClaim, ClusterContents), ClientError> {
        let mut claims = Vec::new();
        for incarnation in self.incarnations(own).await?.into_iter().filter(|one| Some(*one) != own) {
            claims.push(self.claim(incarnation).await?);
        }
        let all = Vec::from_iter(claims.iter().map(StoreClaim::to_string)).join(", ");
        let damage = String::from_iter(claims.iter().flat_map(|claim| &claim.problems).map(|text| format!(" {text}")));
        claims.retain(|claim| !claim.backups.is_empty() && wanted.is_none_or(|wanted| wanted == claim.incarnation));
        let location = &self.location;
        Err(ClientError::failed(match (claims.pop(), claims.is_empty(), wanted) {
            (Some(mut claim), true, _) => {
                let newest = claim.backups.swap_remove(0);
                return Ok((claim, newest));
            }
            (Some(_), false, _) => format!("{location} has several clusters; choose one with --incarnation: {all}"),
            _ if all.is_empty() => {
                format!(
                    "{location} has no other cluster than this one; give the odradek.remote.url of the lost cluster, with its prefix"
                )
            }
            (None, _, Some(wanted)) => format!("{location} has no backup of {}. It has {all}.{damage}", hex(wanted)),
            (None, _, None) => {
                format!(
                    "{location} has no backup that can be read; brokers write none while odradek.remote.max.loss.ms is -1.{damage}"
                )
            }
        }))
    }

    async fn partition(&self, topic: &TopicEntry, index: i32, log: &LogEntry) -> Result<PartitionSurvey, StoreError> {
        let mut loss = PartitionLoss {
            topic: topic.name.clone(),
            partition: index,
            start_offset: 0,
            end_offset: 0,
            lost_offsets: None,
            last_timestamp_ms: None,
            problem: None,
        };
        let mut head = log.head.clone();
        let mut restored = Vec::new();
        if let Some(head) = &mut head {
            // The records of a topic whose tiering has ended were about to be deleted.
            let key = ObjectKey::parse(&head.manifest).filter(|_| head.is_backup || tiers::is_enabled(&topic.configs));
            match key {
                Some(key) => restored = self.read_end(key, log, head, &mut loss).await?,
                None => *head = head.emptied(),
            }
            loss.start_offset = head.start;
            loss.end_offset = head.end;
        }
        let lost = |(start, end): (i64, i64)| {
            (end - start).max(0) - (end.min(loss.end_offset) - start.max(loss.start_offset)).max(0)
        };
        loss.lost_offsets = log.offsets.map(lost);
        if let Some(head) = head.as_mut().filter(|head| head.is_backup) {
            // The leader writes these markers while it copies the backup.
            head.end += restored.iter().filter(|producer| producer.txn_start_offset.is_some()).count() as i64;
            loss.end_offset = head.end;
        }
        let is_whole = |then: &ProducerEntry| {
            let state = (then.id, then.epoch, then.last_sequence, None);
            let same = |now: &ActiveProducer| {
                (now.producer_id.0, now.epoch.0.into(), now.last_sequence, now.txn_start_offset) == state
            };
            loss.lost_offsets == Some(0) || restored.iter().any(same)
        };
        let interrupted = log.producers.iter().filter(|producer| !is_whole(producer)).cloned().collect();
        Ok(PartitionSurvey { loss, head, interrupted })
    }

    /// Corrects the end of `head` to that of its records. Returns the producers there, unless they do not matter.
    async fn read_end(
        &self,
        key: ObjectKey,
        log: &LogEntry,
        head: &mut HeadEntry,
        loss: &mut PartitionLoss,
    ) -> Result<Vec<ActiveProducer>, StoreError> {
        let manifest = self.decoded(key, None, Manifest::decode).await;
        let segments = loss.note(key, manifest)?.unwrap_or_default().segments;
        let key_of = |segment: &SegmentEntry| ObjectKind::Segment.key(key.partition, segment.id);
        let newest = segments.iter().rfind(|segment| segment.record_bytes > 0 || !head.is_backup);
        let end = match newest {
            // A log that is filled from a backup ends with the last batch that compaction has left.
            Some(newest) if head.is_backup => {
                let footer = self.decoded(key_of(newest), Some(newest.footer_range()), SegmentFooter::decode).await;
                loss.note(key_of(newest), footer)?.and_then(|footer| footer.chunks.last().map(|chunk| chunk.end.0))
            }
            _ => Some(head.end),
        };
        let (Some(newest), Some(last), Some(end)) = (newest, segments.last(), end.filter(|end| *end > head.start))
        else {
            *head = head.emptied();
            return Ok(Vec::new());
        };
        head.end = end;
        loss.last_timestamp_ms = Some(newest.max_timestamp.0).filter(|time| *time >= 0);
        if !head.is_backup && (log.producers.is_empty() || log.offsets.is_some_and(|(_, then)| then <= end)) {
            return Ok(Vec::new());
        }
        Ok(loss.note(key_of(last), self.producers(key_of(last), last).await)?.unwrap_or_default())
    }
}

impl PartitionLoss {
    /// `None`: the object is missing or damaged.
    fn note<T>(&mut self, key: ObjectKey, result: Result<T, ReadFailure>) -> Result<Option<T>, StoreError> {
        match result {
            Ok(value) => return Ok(Some(value)),
            Err(failure) => self.problem = Some(format!("{key} is {}", failure.problem()?)),
        }
        Ok(None)
    }
}

/// A group behind the end would skip the records that are written next.
fn clamp_offsets(contents: &mut ClusterContents, partitions: &[PartitionLoss]) -> Option<String> {
    let ends = BTreeMap::from_iter(partitions.iter().map(|one| ((one.topic.as_str(), one.partition), one.end_offset)));
    let mut groups = Vec::new();
    for entry in &mut contents.offsets {
        for committed in &mut entry.partitions {
            let end = ends.get(&(entry.topic.as_str(), committed.partition)).copied().unwrap_or(0);
            groups.extend((committed.offset > end).then_some(&entry.group));
            committed.offset = committed.offset.min(end);
        }
    }
    groups.dedup();
    let count = counted(groups.len(), "group");
    (!groups.is_empty())
        .then(|| format!("Offsets of {count} are lowered to the ends of their partitions: {}.", some_of(groups)))
}

fn loss_notes(contents: &ClusterContents, partitions: &[PartitionLoss]) -> impl Iterator<Item = String> + use<> {
    let unsaved = contents.topics.iter().filter(|topic| {
        topic.logs.iter().all(|log| log.head.is_none())
            && topic.logs.iter().any(|log| log.offsets.is_none_or(|(_, end)| end > 0))
    });
    let unsaved = Vec::from_iter(unsaved.map(|topic| &topic.name));
    let unsaved = (!unsaved.is_empty()).then(|| {
        format!(
            "The store has no records of {}, so all transactions lack their parts there: {}.",
            counted(unsaved.len(), "topic"),
            some_of(unsaved)
        )
    });
    let unknown = partitions.iter().filter(|one| one.lost_offsets.is_none());
    let unknown = Vec::from_iter(unknown.map(|one| format!("{}-{}", one.topic, one.partition)));
    let unknown = (!unknown.is_empty()).then(|| {
        format!(
            "The backup found no leader of {}, so any producer may have lost records there: {}.",
            counted(unknown.len(), "partition"),
            some_of(unknown)
        )
    });
    unsaved.into_iter().chain(unknown)
}
