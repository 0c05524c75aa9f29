//! Reads the objects that one head reaches, and compares each with the entry that names it.
//!
//! A failure of the store ends the command. Only an answer proves that an object is missing or damaged.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use odradek_broker_storage::is_producer_snapshot;
use odradek_client::error::ClientError;
use odradek_common::Uuid;
use odradek_common::remote::{RemoteStore, StoreError, StoreErrorKind, StoreLocation};
use odradek_node::World;
use odradek_remote::{
    FormatError, Manifest, ManifestPage, OWNERS, ObjectKey, ObjectKind, SegmentEntry, SegmentFooter, owner_incarnation,
    owner_text,
};
use serde::Serialize;

/// Segments that are read at once, each with one chunk in memory.
const SEGMENTS_AT_ONCE: usize = 8;
/// No manifest, footer or chunk is larger.
const LOADED_BYTES_MAX: usize = 1 << 31;

/// A missing or damaged object, with the offsets that it makes unreadable.
#[derive(Serialize)]
pub struct ObjectFault {
    pub key: String,
    pub start_offset: i64,
    /// Exclusive.
    pub end_offset: i64,
    pub problem: String,
}

pub struct PartitionCheck {
    pub reached: Vec<ObjectKey>,
    /// Whether `reached` has all objects. A lost manifest or page hides some.
    pub is_complete: bool,
    pub faults: Vec<ObjectFault>,
    pub segments: usize,
    /// Of the segments' records.
    pub bytes: u64,
}

impl Default for PartitionCheck {
    fn default() -> Self {
        Self { reached: Vec::new(), is_complete: true, faults: Vec::new(), segments: 0, bytes: 0 }
    }
}

impl PartitionCheck {
    /// Notes the result of reading an object that these offsets need. `None`: it is missing or damaged.
    fn note<T>(
        &mut self,
        key: ObjectKey,
        offsets: Range<i64>,
        result: Result<T, ReadFailure>,
    ) -> Result<Option<T>, StoreError> {
        self.reached.push(key);
        let problem = match result {
            Ok(value) => return Ok(Some(value)),
            Err(ReadFailure::Store(error)) if error.kind == StoreErrorKind::NotFound => "missing".to_owned(),
            Err(ReadFailure::Store(error)) => return Err(error),
            Err(ReadFailure::Damaged(reason)) => format!("damaged: {reason}"),
        };
        self.is_complete &= key.kind == ObjectKind::Segment;
        // Records below the start have been given up, so a fault among them harms nobody.
        if !offsets.is_empty() {
            let Range { start: start_offset, end: end_offset } = offsets;
            self.faults.push(ObjectFault { key: key.to_string(), start_offset, end_offset, problem });
        }
        Ok(None)
    }
}

enum ReadFailure {
    Store(StoreError),
    Damaged(String),
}

impl From<StoreError> for ReadFailure {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

impl From<FormatError> for ReadFailure {
    fn from(error: FormatError) -> Self {
        Self::Damaged(error.to_string())
    }
}

pub struct StoreReader<'a> {
    pub world: &'a World,
    pub store: Arc<dyn RemoteStore>,
    pub location: StoreLocation,
    /// For each request, and each piece of a download.
    pub timeout: Duration,
    pub reads_records: bool,
}

impl StoreReader<'_> {
    /// The claims of the clusters with this id.
    pub async fn incarnations(&self, cluster_id: &str) -> Result<Vec<Uuid>, ClientError> {
        let mut own = Vec::new();
        for ((key, incarnation), _) in self.list(OWNERS, |key| Some((key.to_owned(), owner_incarnation(key)?))).await? {
            let text = self.load(&key, None).await.map_err(|error| self.failed(&error))?;
            own.extend((text == owner_text(cluster_id).as_bytes()).then_some(incarnation));
        }
        Ok(own)
    }

    /// The wanted objects of brokers below a directory, with their sizes.
    pub async fn objects(
        &self,
        prefix: &str,
        is_wanted: impl Fn(&ObjectKey) -> bool,
    ) -> Result<Vec<(ObjectKey, u64)>, ClientError> {
        self.list(prefix, |key| ObjectKey::parse(key).filter(&is_wanted)).await
    }

    /// Checks all that the manifest `root` reaches. `offsets` are those of its head.
    pub async fn check(&self, root: ObjectKey, offsets: Range<i64>) -> Result<PartitionCheck, ClientError> {
        self.walk(root, offsets).await.map_err(|error| self.failed(&error))
    }

    async fn walk(&self, root: ObjectKey, offsets: Range<i64>) -> Result<PartitionCheck, StoreError> {
        let mut check = PartitionCheck::default();
        let manifest = self.decoded(root, None, Manifest::decode).await;
        let Some(manifest) = check.note(root, offsets.clone(), manifest)? else { return Ok(check) };
        let mut segments = Vec::new();
        let mut start = offsets.start;
        for entry in &manifest.pages {
            let key = ObjectKind::Page.key(root.partition, entry.id);
            let page = self.decoded(key, None, ManifestPage::decode).await;
            segments.extend(check.note(key, start..entry.end.0, page)?.unwrap_or_default().segments);
            start = start.max(entry.end.0);
        }
        segments.extend(manifest.segments);
        segments.retain(|segment| segment.end > manifest.start);
        let reads = futures::stream::iter(segments).map(|segment| async move {
            let key = ObjectKind::Segment.key(root.partition, segment.id);
            (key, segment, self.segment(key, &segment).await)
        });
        let mut reads = reads.buffered(SEGMENTS_AT_ONCE);
        while let Some((key, segment, result)) = reads.next().await {
            check.note(key, segment.start.0.max(offsets.start)..segment.end.0, result)?;
            check.segments += 1;
            check.bytes += segment.record_bytes;
        }
        Ok(check)
    }

    async fn segment(&self, key: ObjectKey, segment: &SegmentEntry) -> Result<(), ReadFailure> {
        let footer = self.decoded(key, Some(segment.footer_range()), SegmentFooter::decode).await?;
        if !self.reads_records {
            return Ok(());
        }
        let name = key.to_string();
        for chunk in &footer.chunks {
            let range = chunk.position..chunk.position.saturating_add(chunk.bytes.into());
            if crc32c::crc32c(&self.load(&name, Some(range)).await?) != chunk.crc {
                let Range { start, end } = chunk.start..chunk.end;
                return Err(ReadFailure::Damaged(format!("the offsets from {start} up to {end} fail their checksum")));
            }
        }
        if is_producer_snapshot(&self.load(&name, Some(segment.snapshot_range())).await?) {
            Ok(())
        } else {
            Err(ReadFailure::Damaged("its producer snapshot fails its checksum".to_owned()))
        }
    }

    async fn decoded<T>(
        &self,
        key: ObjectKey,
        range: Option<Range<u64>>,
        decode: fn(&[u8]) -> Result<T, FormatError>,
    ) -> Result<T, ReadFailure> {
        Ok(decode(&self.load(&key.to_string(), range).await?)?)
    }

    async fn load(&self, key: &str, range: Option<Range<u64>>) -> Result<Vec<u8>, StoreError> {
        let mut download = self.timed(self.store.get(key, range)).await?;
        let mut bytes = Vec::new();
        while bytes.len() <= LOADED_BYTES_MAX
            && let Some(piece) = self.timed(download.next()).await?
        {
            bytes.extend_from_slice(&piece);
        }
        Ok(bytes)
    }

    async fn list<T>(&self, prefix: &str, select: impl Fn(&str) -> Option<T>) -> Result<Vec<(T, u64)>, ClientError> {
        let mut listing = self.store.list(prefix);
        let mut selected = Vec::new();
        loop {
            let objects = self.timed(listing.next()).await.map_err(|error| self.failed(&error))?;
            if objects.is_empty() {
                return Ok(selected);
            }
            selected.extend(objects.iter().filter_map(|object| Some((select(&object.key)?, object.bytes))));
        }
    }

    async fn timed<T>(&self, request: impl Future<Output = Result<T, StoreError>>) -> Result<T, StoreError> {
        let answered = self.world.timeout(self.timeout, request).await;
        answered.unwrap_or_else(|elapsed| Err(StoreError::new(StoreErrorKind::Unavailable, elapsed.to_string())))
    }

    fn failed(&self, error: &StoreError) -> ClientError {
        ClientError::failed(format!("{}: {error}; `odradek doctor --config FILE` tries the store", self.location))
    }
}
