//! Finds records in the object store, by following a partition's head to its manifest, to a segment's footer, and to a
//! *chunk*, the unit of downloading.
//!
//! A chunk is downloaded into an unlinked file in a log directory, so it is sent like a local segment, and a crash
//! leaves no records behind. Finding a chunk completes at once if the caches have what it needs. Reading it runs on the
//! blocking pool. Both are safe to cancel.

mod download;
mod lookups;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use odradek_broker_storage::{AbortedTxn, CHUNK_BYTES, ChunkEntry, ChunkError, ChunkFile, LogDirs, Room};
use odradek_common::remote::{RemoteHead, RemoteObjectId};
use odradek_common::time::Instant;
use odradek_common::{Offset, TopicIdPartition};
use odradek_metadata::losses::{Loss, LossCause};
use odradek_node::world::{DiskWork, Lane};
use odradek_remote::{Manifest, ManifestPage, ObjectKey, ObjectKind, PageEntry, SegmentEntry, SegmentFooter};
use parking_lot::Mutex;

use self::download::ChunkDownloads;
use super::RemoteError;
use super::bucket::Bucket;
use super::cache::{CacheLimits, CacheRequest, DownloadCache, Downloads};
use super::schedule::TierSchedule;
use crate::pending_losses::PendingLosses;
use crate::requests::{FileRange, ResponseBudget};

/// The limits on entries and on concurrent downloads for each of the manifest, page and footer caches.
const INDEXES_MAX: usize = 2_048;
const INDEX_DOWNLOADS_MAX: usize = 32;
/// The memory for one segment entry, and the most entries in one manifest or page. Both serve to estimate cache usage.
const ENTRY_BYTES: u64 = size_of::<SegmentEntry>() as u64;
const ENTRIES_MAX: u64 = 1_024;
/// The most cached chunks. Each one holds a file descriptor, so a broker with few of those caches fewer.
const CHUNKS_MAX: usize = 512;
const CHUNKS_MIN: usize = 64;
/// The size of the chunk cache while a log directory is low on space.
const LOW_SPACE_CACHE_BYTES: u64 = 16 << 20;
/// The number of chunks that are prefetched for a sequential reader. At 100 ms per download, that sustains 500 MiB/s.
const CHUNKS_AHEAD: usize = 10;
/// A cached value is evicted after being unused for this long, and a chunk sooner while a disk is low on space.
const IDLE: Duration = Duration::from_secs(60);
const TIDY_INTERVAL: Duration = Duration::from_secs(5);
/// A remote segment that stays missing or corrupt for this long is reported to the data loss ledger.
const LOST_AFTER: Duration = Duration::from_secs(3);

/// A chunk of a remote segment that has been downloaded into a local file.
pub(super) struct CachedChunk {
    chunk: ChunkFile,
    lane: Lane,
}

/// The downloaded chunk that holds a reader's next records, with its place in the remote segment.
pub(crate) struct LocatedChunk {
    cached: Arc<CachedChunk>,
    footer: Arc<SegmentFooter>,
    entry: ChunkEntry,
    key: ObjectKey,
}

pub(crate) struct RemoteReader {
    bucket: Arc<Bucket>,
    downloads: Downloads,
    chunk_downloads: Arc<ChunkDownloads>,
    manifests: Arc<DownloadCache<ObjectKey, Manifest>>,
    pages: Arc<DownloadCache<ObjectKey, ManifestPage>>,
    footers: Arc<DownloadCache<ObjectKey, SegmentFooter>>,
    /// The chunks, keyed by their segment's object and their byte position in it.
    chunks: Arc<DownloadCache<(ObjectKey, u64), CachedChunk>>,
    /// When each missing or corrupt segment first failed, keyed by partition and start offset. A manifest uses
    /// `Offset::NONE`.
    failing: Mutex<BTreeMap<(TopicIdPartition, Offset), Instant>>,
    schedule: Arc<TierSchedule>,
    losses: Arc<PendingLosses>,
}

impl RemoteReader {
    pub(super) fn new(
        bucket: Arc<Bucket>,
        dirs: Arc<LogDirs>,
        schedule: Arc<TierSchedule>,
        losses: Arc<PendingLosses>,
    ) -> Self {
        let world = &bucket.world;
        Self {
            downloads: Downloads::default(),
            manifests: DownloadCache::new(world.clone()),
            pages: DownloadCache::new(world.clone()),
            footers: DownloadCache::new(world.clone()),
            chunks: DownloadCache::new(world.clone()),
            chunk_downloads: Arc::new(ChunkDownloads::new(bucket.clone(), dirs)),
            failing: Mutex::default(),
            schedule,
            losses,
            bucket,
        }
    }

    /// Drives the downloads and evicts idle cache entries, until the broker shuts down.
    pub(super) async fn run(self: Arc<Self>) {
        let tidy = async {
            loop {
                self.bucket.world.sleep(TIDY_INTERVAL).await;
                self.bucket.end_stale_alarms();
                self.manifests.evict_idle(IDLE);
                self.pages.evict_idle(IDLE);
                self.footers.evict_idle(IDLE);
                self.chunks.evict_idle(if self.is_low_on_space() { TIDY_INTERVAL } else { IDLE });
            }
        };
        futures::join!(self.downloads.run(), tidy);
    }

    /// `remote.fetch.max.wait.ms`.
    pub fn fetch_wait_max(&self) -> Duration {
        self.bucket.config().remote.fetch_wait_max
    }

    /// Finds and downloads the first chunk with offsets from `from` on. Returns `None` if the store has none, for
    /// example after compaction.
    pub async fn find(
        &self,
        partition: TopicIdPartition,
        head: RemoteHead,
        mut from: Offset,
    ) -> Result<Option<LocatedChunk>, RemoteError> {
        while from < head.end {
            let note = |error: &RemoteError| self.on_object_failure(partition, None, error);
            let segments = self.segments_from(partition, &head, from).await.inspect_err(note)?;
            let Some(segment) = segments.first() else { break };
            let note = |error: &RemoteError| self.on_object_failure(partition, Some(segment), error);
            let footer = self.footer(partition, segment).await.inspect_err(note)?;
            if let Some(entry) = footer.chunks_from(from).first().copied() {
                let place = self.load_chunk(partition, segment, footer, entry).await.inspect_err(note)?;
                // A first read may want only a single record. A reader that reaches a prefetched chunk is probably
                // sequential.
                let count = if self.chunks.was_prefetched((place.key, entry.position)) { CHUNKS_AHEAD } else { 1 };
                self.read_ahead(partition, &head, entry.end, count);
                return Ok(Some(place));
            }
            from = segment.end;
        }
        Ok(None)
    }

    /// Handles a missing or corrupt object: schedules a check by the leader, and reports data loss if a segment keeps
    /// failing.
    ///
    /// One failure is not enough, because a segment may expire while it is read. Nothing is reported while the claim is
    /// unconfirmed, because an unmounted store has lost nothing.
    fn on_object_failure(&self, partition: TopicIdPartition, segment: Option<&SegmentEntry>, error: &RemoteError) {
        if !matches!(error, RemoteError::Object { .. }) {
            return;
        }

        let now = self.bucket.world.instant();
        let mut failing = self.failing.lock();
        failing.retain(|_, since| now.saturating_since(*since) < IDLE);
        let since =
            *failing.entry((partition, segment.map_or(Offset::NONE, |segment| segment.start))).or_insert_with(|| {
                self.bucket.claim.check_soon();
                self.schedule.check_objects(partition, []);
                now
            });

        if !self.bucket.claim.is_confirmed() {
            // Restart the timers, so that they count from when the store is back.
            failing.values_mut().for_each(|since| *since = now);
        } else if let Some(segment) = segment
            && now.saturating_since(since) >= LOST_AFTER
        {
            self.losses.add(Loss::of_range(LossCause::LostObject, partition, segment.offsets()));
        }
    }

    /// Returns the file range of a chunk to send for a fetch, and the aborted transactions in it. If the chunk has only
    /// batches that compaction has emptied, the inner error is the offset at which to continue. Waits only for the
    /// local disk.
    pub async fn read(
        &self,
        place: LocatedChunk,
        from: Offset,
        room: ResponseBudget,
        with_empty: bool,
    ) -> Result<Result<(FileRange, Vec<AbortedTxn>), Offset>, RemoteError> {
        let found =
            self.in_chunk(&place, move |chunk| chunk.locate(from, room.bytes, room.min_one, with_empty)).await?;
        let Some(range) = found else { return Ok(Err(place.entry.end)) };
        let file = place.cached.chunk.file.clone();
        let records = FileRange { file, position: range.start, len: (range.end - range.start) as usize, stream: None };
        Ok(Ok((records, place.footer.aborted_in(from..place.entry.end))))
    }

    /// Reads a chunk's batches from offset `from` on into memory.
    pub(super) async fn batches(&self, place: &LocatedChunk, from: Offset) -> Result<Vec<u8>, RemoteError> {
        self.in_chunk(place, move |chunk| chunk.batches_from(from)).await
    }

    /// Prefetches up to `count` chunks from offset `from` on, as far as the cache limits allow.
    fn read_ahead(&self, partition: TopicIdPartition, head: &RemoteHead, from: Offset, mut count: usize) {
        let Some(Ok(segments)) = self.segments_from(partition, head, from).now_or_never() else { return };
        for segment in &segments {
            let Some(Ok(footer)) = self.footer(partition, segment).now_or_never() else {
                count = count.saturating_sub(segment.record_bytes.div_ceil(CHUNK_BYTES).max(1) as usize);
                if count == 0 { return } else { continue }
            };
            let key = ObjectKind::Segment.key(partition, segment.id);
            for entry in footer.chunks_from(from).iter().take(count) {
                let load = || self.chunk_downloads.clone().download(key, *entry, false);
                self.chunks.begin(self.chunk_request(key, entry, true), &self.downloads, load);
                count -= 1;
            }
            if count == 0 {
                return;
            }
        }
    }

    /// Returns the next few remote segments that end after `from`, or none if there are no more.
    pub(super) async fn segments_from(
        &self,
        partition: TopicIdPartition,
        head: &RemoteHead,
        from: Offset,
    ) -> Result<Vec<SegmentEntry>, RemoteError> {
        let following = |segments: &[SegmentEntry]| {
            let first = segments.partition_point(|segment| segment.end <= from);
            segments.iter().skip(first).take(CHUNKS_AHEAD).copied().collect()
        };
        let manifest = self.manifest(partition, head).await?;
        match manifest.pages.iter().find(|page| page.end > from) {
            Some(page) => Ok(following(&self.page(partition, page).await?.segments)),
            None => Ok(following(&manifest.segments)),
        }
    }

    /// Returns the manifest of `head`, which has no segments if the head is empty.
    pub(super) async fn manifest(
        &self,
        partition: TopicIdPartition,
        head: &RemoteHead,
    ) -> Result<Arc<Manifest>, RemoteError> {
        let Some(id) = head.manifest else {
            return Ok(Arc::new(Manifest { start: head.start, ..Manifest::default() }));
        };
        let key = ObjectKind::Manifest.key(partition, id);
        let load = || {
            let bucket = self.bucket.clone();
            async move { bucket.load_decoded(key, None, Manifest::decode).await }
        };
        self.manifests
            .get(self.index_request(key, ENTRY_BYTES * ENTRIES_MAX.min(head.segments.into())), &self.downloads, load)
            .await
    }

    /// Caches a manifest that this broker has just written.
    pub(super) fn cache_manifest(&self, partition: TopicIdPartition, id: RemoteObjectId, manifest: Manifest) {
        let wanted =
            self.index_request(ObjectKind::Manifest.key(partition, id), ENTRY_BYTES * manifest.segments.len() as u64);
        self.manifests.begin(wanted, &self.downloads, || std::future::ready(Ok(manifest)));
    }

    pub(super) async fn page(
        &self,
        partition: TopicIdPartition,
        page: &PageEntry,
    ) -> Result<Arc<ManifestPage>, RemoteError> {
        let key = ObjectKind::Page.key(partition, page.id);
        let load = || {
            let bucket = self.bucket.clone();
            async move { bucket.load_decoded(key, None, ManifestPage::decode).await }
        };
        self.pages.get(self.index_request(key, ENTRY_BYTES * ENTRIES_MAX), &self.downloads, load).await
    }

    pub(super) async fn footer(
        &self,
        partition: TopicIdPartition,
        segment: &SegmentEntry,
    ) -> Result<Arc<SegmentFooter>, RemoteError> {
        let key = ObjectKind::Segment.key(partition, segment.id);
        let load = || {
            let bucket = self.bucket.clone();
            let range = segment.footer_range();
            async move { bucket.load_decoded(key, Some(range), SegmentFooter::decode).await }
        };
        self.footers.get(self.index_request(key, segment.footer_bytes.into()), &self.downloads, load).await
    }

    async fn load_chunk(
        &self,
        partition: TopicIdPartition,
        segment: &SegmentEntry,
        footer: Arc<SegmentFooter>,
        entry: ChunkEntry,
    ) -> Result<LocatedChunk, RemoteError> {
        let key = ObjectKind::Segment.key(partition, segment.id);
        let load = || self.chunk_downloads.clone().download(key, entry, true);
        let cached = self.chunks.get(self.chunk_request(key, &entry, false), &self.downloads, load).await?;
        Ok(LocatedChunk { cached, footer, entry, key })
    }

    /// Runs `read` on a downloaded chunk's file, on the blocking pool.
    async fn in_chunk<T: Send + 'static>(
        &self,
        place: &LocatedChunk,
        read: impl FnOnce(&ChunkFile) -> Result<T, ChunkError> + Send + 'static,
    ) -> Result<T, RemoteError> {
        let cached = place.cached.clone();
        let lane = Lane { work: DiskWork::Request, ..cached.lane };
        let read = self.bucket.world.spawn_blocking_on(lane, move || read(&cached.chunk)).await;
        if read.is_err() {
            // The chunk was intact when it arrived, so the local disk may have damaged it. The next read downloads it
            // again.
            self.chunks.evict((place.key, place.entry.position));
        }
        read.map_err(|error| download::chunk_error(place.key, error))
            .inspect_err(|error| super::bucket::report(&self.bucket.world, error))
    }

    fn chunk_request(&self, key: ObjectKey, entry: &ChunkEntry, is_ahead: bool) -> CacheRequest<(ObjectKey, u64)> {
        let bytes =
            if self.is_low_on_space() { LOW_SPACE_CACHE_BYTES } else { self.bucket.config().remote.cache_bytes };
        let downloads = self.bucket.config().memory.remote_download_bytes as usize / download::WRITE_BYTES;
        let log_files = self.chunk_downloads.dirs.open_files().map_or(usize::MAX, |files| files.count_max());
        let limits = CacheLimits { bytes, entries: (log_files / 4).clamp(CHUNKS_MIN, CHUNKS_MAX), downloads };
        CacheRequest { key: (key, entry.position), bytes: entry.bytes.into(), is_ahead, limits }
    }

    fn is_low_on_space(&self) -> bool {
        self.chunk_downloads.dirs.online().any(|dir| dir.room() != Room::Enough)
    }

    fn index_request(&self, key: ObjectKey, bytes: u64) -> CacheRequest<ObjectKey> {
        let bytes_max = self.bucket.config().memory.remote_index_bytes;
        let limits = CacheLimits { bytes: bytes_max, entries: INDEXES_MAX, downloads: INDEX_DOWNLOADS_MAX };
        CacheRequest { key, bytes, is_ahead: false, limits }
    }
}
