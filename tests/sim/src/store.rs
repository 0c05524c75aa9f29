//! An object store in memory, shared by all brokers of a run. The seed decides the time of each request, and which requests a fault
//! hits. It checks that no key is written twice with different bytes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use odradek_common::remote::{
    RemoteStore, StoreDownload, StoreError, StoreErrorKind, StoreFuture, StoreListing, StoreUpload, StoreWrite,
    StoredObject, WriteProgress,
};
use odradek_common::rng::{Rng, SplitMix64};
use parking_lot::Mutex;
use tokio::time::sleep;

/// Configs of nodes that use the store.
pub const SETTINGS: &[&str] = &[
    "remote.log.storage.system.enable=true",
    "odradek.remote.url=file:///bucket",
    "odradek.remote.request.timeout.ms=2000",
    "odradek.remote.delete.delay.ms=500",
    "odradek.remote.max.loss.ms=6000",
    "odradek.topic.undelete.ms=8000",
    "remote.log.manager.task.interval.ms=200",
    "log.retention.check.interval.ms=500",
    "log.segment.delete.delay.ms=500",
    "transaction.state.log.num.partitions=2",
    "offsets.topic.num.partitions=2",
    "log.cleaner.backoff.ms=1000",
];

/// `odradek.remote.max.loss.ms` in [`SETTINGS`].
pub const LOSS_MAX: Duration = Duration::from_secs(6);
/// `odradek.remote.request.timeout.ms` in [`SETTINGS`].
const TIMEOUT_MS: u64 = 2_000;
/// Small, so that most listings have several pages, and most bodies several pieces.
const PAGE_OBJECTS: usize = 10;
const PIECE_BYTES: usize = 1_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StoreFault {
    /// Every request fails.
    Outage,
    /// No request is answered.
    Silence,
    /// Requests take long, and some time out.
    Slowness,
    /// Each request takes longer than a fetch waits, and none times out.
    Distance,
    /// Half of the requests are refused.
    Throttling,
    /// Half of the writes and deletions take effect, and fail.
    LostAnswers,
    /// Half of the writes take effect after their timeout.
    LatePuts,
    /// Half of the bodies break off.
    ShortReads,
    /// Every request is denied.
    ExpiredKeys,
}

impl StoreFault {
    pub const ALL: [Self; 9] = [
        Self::Outage,
        Self::Silence,
        Self::Slowness,
        Self::Distance,
        Self::Throttling,
        Self::LostAnswers,
        Self::LatePuts,
        Self::ShortReads,
        Self::ExpiredKeys,
    ];
}

struct StoreState {
    objects: BTreeMap<String, Bytes>,
    /// The store's own objects, while `objects` is the empty mount point.
    unmounted: Option<BTreeMap<String, Bytes>>,
    rng: SplitMix64,
    now: Duration,
    fault: Option<StoreFault>,
    /// Writes that land at these times, even if their broker has died.
    late: Vec<(Duration, String, Bytes)>,
    /// Writes of keys with these suffixes wait.
    held_suffixes: &'static [&'static str],
    has_held: bool,
    /// The key of each read so far.
    reads: Vec<String>,
    /// Until then, writes may be those of a broker that has overslept its successor's sweeps.
    overdue_until: Duration,
    overdue: BTreeSet<String>,
    broken: Option<String>,
}

impl StoreState {
    fn write(&mut self, key: String, body: Bytes) {
        if self.objects.get(&key).is_some_and(|old| *old != body) {
            self.broken.get_or_insert(format!("store: {key} is written twice with different bytes"));
        }
        if self.now < self.overdue_until {
            self.overdue.insert(key.clone());
        }
        self.objects.insert(key, body);
    }

    /// Whether this fault is on, and hits the request at hand.
    fn hits(&mut self, fault: StoreFault) -> bool {
        self.fault == Some(fault) && self.rng.below(2) == 0
    }

    fn answer(&mut self) -> Result<(), StoreError> {
        if self.hits(StoreFault::LostAnswers) { Err(unavailable("the answer is lost")) } else { Ok(()) }
    }
}

fn unavailable(message: &str) -> StoreError {
    StoreError::new(StoreErrorKind::Unavailable, message)
}

/// A handle of the store. Its own methods are those of a person, whom no fault hinders.
#[derive(Clone)]
pub struct SimStore(Arc<Mutex<StoreState>>);

impl fmt::Debug for SimStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SimStore")
    }
}

impl SimStore {
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(StoreState {
            objects: BTreeMap::new(),
            unmounted: None,
            rng: SplitMix64::new(seed ^ 0x6275_636b_6574),
            now: Duration::ZERO,
            fault: None,
            late: Vec::new(),
            held_suffixes: &[],
            has_held: false,
            reads: Vec::new(),
            overdue_until: Duration::ZERO,
            overdue: BTreeSet::new(),
            broken: None,
        })))
    }

    /// Lands the writes that are due.
    pub(crate) fn advance(&self, now: Duration) {
        let mut state = self.0.lock();
        state.now = now;
        while let Some(index) = state.late.iter().position(|(at, ..)| *at <= now) {
            let (_, key, body) = state.late.remove(index);
            state.write(key, body);
        }
    }

    pub(crate) fn broken(&self) -> Option<String> {
        self.0.lock().broken.clone()
    }

    pub fn set_fault(&self, fault: Option<StoreFault>) {
        self.0.lock().fault = fault;
    }

    /// Requests go to an empty mount point, whose objects vanish when the store is back.
    pub fn set_mounted(&self, is_mounted: bool) {
        let state = &mut *self.0.lock();
        let own = state.unmounted.take().unwrap_or_else(|| std::mem::take(&mut state.objects));
        if is_mounted {
            state.objects = own;
        } else {
            state.unmounted = Some(own);
        }
    }

    pub fn is_mounted(&self) -> bool {
        self.0.lock().unmounted.is_none()
    }

    /// Those of the store itself, mounted or not.
    pub fn own_objects(&self) -> BTreeMap<String, Bytes> {
        let state = self.0.lock();
        state.unmounted.as_ref().unwrap_or(&state.objects).clone()
    }

    /// Makes writes of keys with these suffixes wait, and lets all others go on.
    pub fn hold(&self, suffixes: &'static [&'static str]) {
        let mut state = self.0.lock();
        state.held_suffixes = suffixes;
        state.has_held = false;
    }

    /// Whether a write waits because of [`Self::hold`].
    pub fn has_held(&self) -> bool {
        self.0.lock().has_held
    }

    /// The keys of the reads since the last call.
    pub fn take_reads(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock().reads)
    }

    /// A broker goes on after a pause. A new leader sweeps once more after two timeouts, so a longer pause can outlast that.
    pub(crate) fn on_resume(&self, pause: Duration) {
        let timeout = Duration::from_millis(TIMEOUT_MS);
        if pause > timeout {
            let mut state = self.0.lock();
            state.overdue_until = state.now + timeout;
        }
    }

    /// Whether the key was written just after a long pause. Only the daily sweep is sure to find such an orphan.
    pub fn is_overdue(&self, key: &str) -> bool {
        self.0.lock().overdue.contains(key)
    }

    pub fn has_late_writes(&self) -> bool {
        !self.0.lock().late.is_empty()
    }

    /// Ascending.
    pub fn keys(&self) -> Vec<String> {
        self.0.lock().objects.keys().cloned().collect()
    }

    pub fn object(&self, key: &str) -> Option<Bytes> {
        self.0.lock().objects.get(key).cloned()
    }

    /// Replaces an object, or deletes it.
    pub fn set_object(&self, key: &str, body: Option<Bytes>) {
        let objects = &mut self.0.lock().objects;
        match body {
            Some(body) => objects.insert(key.to_owned(), body),
            None => objects.remove(key),
        };
    }

    /// The way of a request to the store.
    async fn arrive(&self) -> Result<(), StoreError> {
        let (took_ms, fault, is_throttled) = {
            let mut state = self.0.lock();
            let most_ms = if state.fault == Some(StoreFault::Slowness) { TIMEOUT_MS * 5 / 4 } else { 20 };
            let least_ms = if state.fault == Some(StoreFault::Distance) { TIMEOUT_MS * 3 / 4 } else { 1 };
            (least_ms + state.rng.below(most_ms), state.fault, state.hits(StoreFault::Throttling))
        };
        sleep(Duration::from_millis(took_ms)).await;
        match fault {
            Some(StoreFault::Outage) => Err(unavailable("the store is down")),
            Some(StoreFault::Silence) => std::future::pending().await,
            Some(StoreFault::ExpiredKeys) => Err(StoreError::new(StoreErrorKind::Denied, "the keys have expired")),
            _ if is_throttled => Err(StoreError::new(StoreErrorKind::Throttled, "too many requests")),
            _ => Ok(()),
        }
    }

    fn holds(&self, key: &str) -> bool {
        let mut state = self.0.lock();
        let is_held = state.held_suffixes.iter().any(|suffix| key.ends_with(suffix));
        state.has_held |= is_held;
        is_held
    }

    async fn write(self, key: String, body: Bytes) -> Result<(), StoreError> {
        self.arrive().await?;
        while self.holds(&key) {
            sleep(Duration::from_millis(5)).await;
        }
        {
            let mut state = self.0.lock();
            if !state.hits(StoreFault::LatePuts) {
                state.write(key, body);
                return state.answer();
            }
            let at = state.now + Duration::from_millis(TIMEOUT_MS + state.rng.below(TIMEOUT_MS * 3 / 4));
            state.late.push((at, key, body));
        }
        std::future::pending().await
    }
}

impl RemoteStore for SimStore {
    fn put(&self, key: &str, body: Bytes) -> StoreWrite {
        StoreWrite { result: Box::pin(self.clone().write(key.to_owned(), body)), progress: WriteProgress::default() }
    }

    fn begin_upload(&self, key: &str) -> StoreFuture<Box<dyn StoreUpload>> {
        let upload = SimUpload { store: self.clone(), key: key.to_owned(), body: Vec::new() };
        Box::pin(async move {
            upload.store.arrive().await?;
            Ok(Box::new(upload) as Box<dyn StoreUpload>)
        })
    }

    fn get(&self, key: &str, range: Option<Range<u64>>) -> StoreFuture<Box<dyn StoreDownload>> {
        let store = self.clone();
        let key = key.to_owned();
        Box::pin(async move {
            store.0.lock().reads.push(key.clone());
            store.arrive().await?;
            let mut rest =
                store.object(&key).ok_or_else(|| StoreError::new(StoreErrorKind::NotFound, "no such key"))?;
            if let Some(range) = range {
                rest.truncate(range.end as usize);
                rest = rest.slice(rest.len().min(range.start as usize)..);
            }
            let breaks_off = store.0.lock().hits(StoreFault::ShortReads);
            if breaks_off {
                rest.truncate(rest.len() / 2);
            }
            Ok(Box::new(SimDownload { rest, breaks_off }) as Box<dyn StoreDownload>)
        })
    }

    fn list(&self, prefix: &str) -> Box<dyn StoreListing> {
        Box::new(SimListing { store: self.clone(), prefix: prefix.to_owned(), last: String::new() })
    }

    fn delete(&self, keys: Vec<String>) -> StoreFuture<()> {
        let store = self.clone();
        Box::pin(async move {
            store.arrive().await?;
            let mut state = store.0.lock();
            for key in &keys {
                state.objects.remove(key);
            }
            state.answer()
        })
    }
}

struct SimUpload {
    store: SimStore,
    key: String,
    body: Vec<u8>,
}

impl StoreUpload for SimUpload {
    fn put_part(&mut self, part: Bytes) -> StoreWrite {
        self.body.extend_from_slice(&part);
        let store = self.store.clone();
        StoreWrite { result: Box::pin(async move { store.arrive().await }), progress: WriteProgress::default() }
    }

    fn complete(self: Box<Self>) -> StoreFuture<()> {
        let Self { store, key, body } = *self;
        Box::pin(store.write(key, body.into()))
    }
}

struct SimDownload {
    rest: Bytes,
    breaks_off: bool,
}

impl StoreDownload for SimDownload {
    fn next(&mut self) -> Pin<Box<dyn Future<Output = Result<Option<Bytes>, StoreError>> + Send + '_>> {
        Box::pin(async move {
            if self.rest.is_empty() {
                return if self.breaks_off { Err(unavailable("the body has broken off")) } else { Ok(None) };
            }
            let length = self.rest.len().min(PIECE_BYTES);
            Ok(Some(self.rest.split_to(length)))
        })
    }
}

struct SimListing {
    store: SimStore,
    prefix: String,
    /// The last key of the previous page.
    last: String,
}

impl StoreListing for SimListing {
    fn next(&mut self) -> Pin<Box<dyn Future<Output = Result<Vec<StoredObject>, StoreError>> + Send + '_>> {
        Box::pin(async move {
            self.store.arrive().await?;
            let page: Vec<StoredObject> = (self.store.0.lock().objects.iter())
                .filter(|(key, _)| key.starts_with(&self.prefix) && **key > self.last)
                .take(PAGE_OBJECTS)
                .map(|(key, body)| StoredObject { key: key.clone(), bytes: body.len() as u64 })
                .collect();
            if let Some(object) = page.last() {
                self.last.clone_from(&object.key);
            }
            Ok(page)
        })
    }
}
