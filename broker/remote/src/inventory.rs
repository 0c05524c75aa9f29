//! Finds out what the store has of one partition. Nothing here is cached, so each result is fresh evidence.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use futures::{StreamExt, TryStreamExt};
use odradek_common::remote::{RemoteObjectId, StoreError};
use odradek_common::{Offset, TopicIdPartition, Uuid};

use crate::client::{ReadFailure, StoreClient, if_sound};
use crate::{
    FRAME_BYTES, Manifest, ManifestPage, ObjectKey, ObjectKind, SegmentEntry, SegmentFooter, framed_bytes,
    partition_prefix,
};

/// A store that refuses deletions has a manifest for each upload.
const MANIFESTS_MAX: usize = 8;
const FOOTERS_AT_ONCE: usize = 8;
/// Enough for the footer of a segment of 1 GiB without many aborts.
const TAIL_BYTES: u64 = 16 << 10;

/// A listing of a partition's objects.
pub struct PartitionObjects {
    pub partition: TopicIdPartition,
    pub sizes: BTreeMap<ObjectKey, u64>,
}

/// Whether this is the page on which a restored cluster has noted the segments that it inherited. No manifest names it, and no
/// upload replaces it, so it tells them from those that an ancestor has gone on with, also when all manifests are lost.
pub fn is_heritage(key: &ObjectKey) -> bool {
    key.kind == ObjectKind::Page && key.id.generation == HERITAGE_GENERATION
}

/// No head has it.
pub const HERITAGE_GENERATION: u32 = 0;

impl PartitionObjects {
    /// Whether the object exists, and is not cut short.
    pub fn has(&self, segment: &SegmentEntry) -> bool {
        self.sizes.get(&ObjectKind::Segment.key(self.partition, segment.id)) == Some(&segment.footer_range().end)
    }

    /// The newest first.
    pub(crate) fn newest(&self, kind: ObjectKind) -> Vec<ObjectKey> {
        let mut keys = Vec::from_iter(self.sizes.keys().copied().filter(|key| key.kind == kind));
        keys.sort_by_key(|key| std::cmp::Reverse((key.id.generation, key.id.leader_epoch)));
        keys.truncate(if kind == ObjectKind::Manifest { MANIFESTS_MAX } else { usize::MAX });
        keys
    }
}

/// What a manifest lists, itself and through its pages.
#[derive(Default)]
pub struct SegmentList {
    pub pages: Vec<ObjectKey>,
    /// Ascending, and without those that have expired.
    pub segments: Vec<SegmentEntry>,
}

impl SegmentList {
    pub fn incarnations(&self) -> impl Iterator<Item = Uuid> {
        self.segments.iter().map(|segment| segment.id.incarnation)
    }
}

impl StoreClient {
    pub async fn partition_objects(
        &self,
        partition: TopicIdPartition,
        incarnations: BTreeSet<Uuid>,
    ) -> Result<PartitionObjects, StoreError> {
        let mut sizes = BTreeMap::new();
        for incarnation in incarnations {
            sizes.extend(self.objects(&partition_prefix(incarnation, partition), ObjectKey::parse).await?);
        }
        Ok(PartitionObjects { partition, sizes })
    }

    /// The segments that `heir` has inherited. Adds the objects of their clusters to `objects`. `None`: its page is lost too.
    pub async fn heritage(
        &self,
        heir: Uuid,
        objects: &mut PartitionObjects,
    ) -> Result<Option<BTreeSet<RemoteObjectId>>, StoreError> {
        let mut inherited = BTreeSet::new();
        for key in objects.sizes.keys().filter(|key| is_heritage(key) && key.id.incarnation == heir) {
            let page = if_sound(self.decoded(*key, None, ManifestPage::decode).await)?.unwrap_or_default();
            inherited.extend(page.segments.iter().map(|segment| segment.id));
        }
        let incarnations = inherited.iter().map(|id| id.incarnation).collect();
        objects.sizes.extend(self.partition_objects(objects.partition, incarnations).await?.sizes);
        Ok((!inherited.is_empty()).then_some(inherited))
    }

    /// All that the manifest `root` lists. `None`: it is missing or damaged, or one of its pages is.
    pub async fn listed_segments(&self, root: ObjectKey) -> Result<Option<SegmentList>, StoreError> {
        if_sound(self.read_list(root, Offset::ZERO..Offset(i64::MAX)).await)
    }

    async fn read_list(&self, root: ObjectKey, offsets: Range<Offset>) -> Result<SegmentList, ReadFailure> {
        let manifest = self.decoded(root, None, Manifest::decode).await?;
        let from = offsets.start.max(manifest.start);
        let mut list = SegmentList::default();
        for page in manifest.pages.iter().filter(|page| page.end > from) {
            if list.segments.last().is_some_and(|last| last.end >= offsets.end) {
                break;
            }
            let key = ObjectKind::Page.key(root.partition, page.id);
            list.segments.extend(self.decoded(key, None, ManifestPage::decode).await?.segments);
            list.pages.push(key);
        }
        list.segments.extend(manifest.segments);
        list.segments.retain(|segment| segment.end > from && segment.start < offsets.end);
        Ok(list)
    }

    /// The segments with these offsets that `root` lists, each with whether its footer can be read. Empty without the manifest.
    pub async fn probe_segments(
        &self,
        root: ObjectKey,
        offsets: Range<Offset>,
    ) -> Result<Vec<(SegmentEntry, bool)>, StoreError> {
        let list = if_sound(self.read_list(root, offsets).await)?.unwrap_or_default();
        let probes = futures::stream::iter(list.segments).map(|segment| async move {
            let key = ObjectKind::Segment.key(root.partition, segment.id);
            let footer = if_sound(self.decoded(key, Some(segment.footer_range()), SegmentFooter::decode).await)?;
            Ok((segment, footer.is_some()))
        });
        probes.buffered(FOOTERS_AT_ONCE).try_collect().await
    }

    /// Describes the whole segments among `objects` that are not `known`: by the manifests and pages among them, or else by their
    /// footers.
    pub async fn other_segments(
        &self,
        objects: &PartitionObjects,
        known: &[SegmentEntry],
    ) -> Result<Vec<SegmentEntry>, StoreError> {
        let mut unknown = BTreeSet::from_iter(objects.newest(ObjectKind::Segment).iter().map(|key| key.id));
        for segment in known {
            unknown.remove(&segment.id);
        }
        let mut found = Vec::new();
        for key in [objects.newest(ObjectKind::Manifest), objects.newest(ObjectKind::Page)].concat() {
            if unknown.is_empty() {
                break;
            }
            let segments = match key.kind {
                ObjectKind::Manifest => self.decoded(key, None, Manifest::decode).await.map(|one| one.segments),
                _ => self.decoded(key, None, ManifestPage::decode).await.map(|one| one.segments),
            };
            let segments = if_sound(segments)?.into_iter().flatten();
            found.extend(segments.filter(|segment| objects.has(segment) && unknown.remove(&segment.id)));
        }
        let reads = futures::stream::iter(unknown).map(|id| async move { if_sound(self.by_footer(objects, id).await) });
        let described: Vec<_> = reads.buffered(FOOTERS_AT_ONCE).try_collect().await?;
        found.extend(described.into_iter().flatten());
        Ok(found)
    }

    /// The entry has the offsets of the batches. Compaction may have left fewer than the upload stood for.
    async fn by_footer(&self, objects: &PartitionObjects, id: RemoteObjectId) -> Result<SegmentEntry, ReadFailure> {
        let key = ObjectKind::Segment.key(objects.partition, id);
        let size = objects.sizes.get(&key).copied().unwrap_or_default();
        let damaged = || ReadFailure::Damaged("it has no records".to_owned());
        if size < FRAME_BYTES as u64 {
            return Err(damaged());
        }
        let name = key.to_string();
        let mut tail = self.load(&name, Some(size.saturating_sub(TAIL_BYTES)..size)).await?;
        let footer_bytes = framed_bytes(tail.last_chunk::<FRAME_BYTES>().ok_or_else(damaged)?);
        // The end of an object that is cut short states any size.
        if footer_bytes > tail.len() as u64 && tail.ends_with(&crate::footer::MAGIC) {
            tail = self.load(&name, Some(size.saturating_sub(footer_bytes)..size)).await?;
        }
        let chunks = SegmentFooter::decode(&tail)?.chunks;
        let (first, last) = chunks.first().zip(chunks.last()).ok_or_else(damaged)?;
        let record_bytes = last.position.saturating_add(last.bytes.into());
        let snapshot_bytes = size.checked_sub(record_bytes.saturating_add(footer_bytes)).ok_or_else(damaged)?;
        let max_timestamp = chunks.iter().map(|chunk| chunk.max_timestamp).fold(first.max_timestamp, Ord::max);
        Ok(SegmentEntry {
            id,
            start: first.start,
            end: last.end,
            max_timestamp,
            retention_timestamp: if max_timestamp.0 >= 0 { max_timestamp } else { self.world.timestamp() },
            record_bytes,
            snapshot_bytes: snapshot_bytes.try_into().map_err(|_| damaged())?,
            footer_bytes: footer_bytes.try_into().map_err(|_| damaged())?,
        })
    }
}
