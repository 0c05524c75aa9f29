//! Wraps the object store: every request has a timeout, and a failure of the store raises an alert with a remedy.
//!
//! A timeout limits the time without progress, so a large transfer over a slow link still completes.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use odradek_common::config::BrokerConfig;
use odradek_common::remote::{RemoteStore, StoreDownload, StoreError, StoreErrorKind, StoreLocation, StoreWrite};
use odradek_common::time::Instant;
use odradek_node::metrics::Counter;
use odradek_node::problems::ProblemKind;
use odradek_node::{World, report_problem};
use odradek_remote::{FormatError, ObjectKey, StoreClient};
use parking_lot::Mutex;

use super::claim::StoreClaim;
use crate::config::ReplicaConfigs;

/// The most keys in one delete request, which is S3's limit.
const DELETED_AT_ONCE: usize = 1_000;
/// How many times a write's progress is checked within one timeout.
const PROGRESS_CHECKS: u32 = 8;
const ARCHIVE_REMEDY: &str = "restore the archived objects, and remove the lifecycle rule from the bucket";

/// The longest backoff before failed tiered storage work is retried.
pub(super) const RETRY_PAUSE_MAX: Duration = Duration::from_secs(30);

/// Why a tiered storage operation has failed. The operation is retried later.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum RemoteError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("the object {key} is missing or corrupt: {reason}")]
    Object { key: Box<ObjectKey>, reason: String },
    /// The cluster's claim on the store is not confirmed. A failed check of the claim raises its own alert.
    #[error("the store is not known to be this cluster's")]
    Unclaimed,
    /// A failure on this broker, for example of a local disk or of the local log.
    #[error("{0}")]
    Local(String),
    /// The operation was overtaken, for example by a change of the leader epoch, the remote head, the topic's configs
    /// or the local log.
    #[error("the partition has changed")]
    Superseded,
}

impl RemoteError {
    pub(super) fn damaged(key: ObjectKey, reason: impl ToString) -> Self {
        Self::Object { key: Box::new(key), reason: reason.to_string() }
    }

    fn of_object(key: ObjectKey, error: StoreError) -> Self {
        if error.kind == StoreErrorKind::NotFound { Self::damaged(key, error) } else { error.into() }
    }

    pub(super) fn local(error: impl ToString) -> Self {
        Self::Local(error.to_string())
    }
}

/// Counts the requests, failures and bytes of one kind of tiered storage operation.
#[derive(Debug, Default)]
pub(crate) struct WorkCounters {
    pub requests: Counter,
    pub errors: Counter,
    pub bytes: Counter,
}

impl WorkCounters {
    pub(super) fn count<T>(&self, result: &Result<T, RemoteError>) {
        self.requests.increment();
        if result.as_ref().is_err_and(|error| !matches!(error, RemoteError::Superseded)) {
            self.errors.increment();
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct RemoteCounters {
    pub copies: WorkCounters,
    pub fetches: WorkCounters,
    pub deletions: WorkCounters,
    pub restarts: WorkCounters,
    /// The expired segments that have not been deleted yet, as of the last scan of the partitions.
    pub deletion_lag: Mutex<DeletionLag>,
    pub upload_wait: Mutex<Duration>,
}

/// The number and size of segments that have expired, but are still in the object store.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DeletionLag {
    pub segments: u64,
    pub bytes: u64,
}

impl std::iter::Sum for DeletionLag {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        parts.fold(Self::default(), |sum, part| Self {
            segments: sum.segments + part.segments,
            bytes: sum.bytes + part.bytes,
        })
    }
}

/// The kinds of request that an object store may permit or deny separately. Each has its own alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum StoreAccess {
    Read,
    /// Reading the object that marks the store as this cluster's. It is tracked separately, because it may succeed
    /// while segment reads fail.
    Claim,
    Write,
    List,
    Delete,
}

impl StoreAccess {
    fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Claim => "read the claim",
            Self::Write => "write",
            Self::List => "list",
            Self::Delete => "delete",
        }
    }

    fn effect(self) -> &'static str {
        match self {
            Self::Read => "reads of remote records are blocked",
            Self::Claim | Self::Write => "segments stay on the local disks, which fill up",
            Self::List | Self::Delete => "expired objects stay in the store",
        }
    }
}

pub(super) struct Bucket {
    pub world: World,
    pub store: Arc<dyn RemoteStore>,
    pub counters: RemoteCounters,
    pub claim: StoreClaim,
    configs: Arc<ReplicaConfigs>,
    /// When each currently failing kind of request last failed.
    failures: Mutex<BTreeMap<StoreAccess, Instant>>,
}

impl Bucket {
    pub fn new(world: World, store: Arc<dyn RemoteStore>, configs: Arc<ReplicaConfigs>) -> Self {
        Self {
            world,
            store,
            counters: RemoteCounters::default(),
            claim: StoreClaim::default(),
            configs,
            failures: Mutex::default(),
        }
    }

    pub fn config(&self) -> Arc<BrokerConfig> {
        self.configs.live()
    }

    /// Returns the time within which an abandoned write is expected to have taken effect in the store, if it ever does.
    pub fn landing_time(&self) -> Duration {
        self.config().remote.request_timeout * 2
    }

    /// Awaits one request with a timeout, and raises or clears the alert for its kind.
    pub async fn request<T>(
        &self,
        access: StoreAccess,
        request: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        self.track_result(access, self.timed(request).await)
    }

    /// Awaits a write, which fails if it makes no progress for a timeout. A slow write gets up to one more timeout,
    /// because network buffers accept its last bytes long before they arrive.
    pub async fn write(&self, mut write: StoreWrite) -> Result<(), StoreError> {
        let timeout = self.config().remote.request_timeout;
        let began = self.world.instant();
        let mut moved_at = began;
        let mut bytes = 0;
        let result = loop {
            if let Ok(result) = self.world.timeout(timeout / PROGRESS_CHECKS, &mut write).await {
                break result;
            }
            let now = self.world.instant();
            if write.progress.bytes() > bytes {
                bytes = write.progress.bytes();
                moved_at = now;
            } else if now.saturating_since(moved_at) >= timeout + moved_at.saturating_since(began).min(timeout) {
                let message =
                    format!("a write has made no progress for {} ms", now.saturating_since(moved_at).as_millis());
                break Err(StoreError::new(StoreErrorKind::Unavailable, message));
            }
        };
        self.track_result(StoreAccess::Write, result)
    }

    /// Returns a client for reads that bypass the caches. Pass its results through [`Bucket::track_result`].
    pub fn client(&self) -> StoreClient {
        let config = self.config();
        let location = config.remote_store().map_or(StoreLocation::Directory("".into()), |store| store.location);
        StoreClient {
            world: self.world.clone(),
            store: self.store.clone(),
            location,
            timeout: config.remote.request_timeout,
        }
    }

    /// Returns true if a request of this kind has recently failed, and none has succeeded since. Reads of missing or
    /// archived objects do not count.
    pub fn is_failing(&self, access: StoreAccess) -> bool {
        self.failures.lock().contains_key(&access)
    }

    /// Raises or clears the alert for this kind of request according to `result`, and returns `result`.
    pub fn track_result<T>(&self, access: StoreAccess, result: Result<T, StoreError>) -> Result<T, StoreError> {
        let name = access.name();
        match &result {
            // Only the caller knows whether the missing object should exist.
            Err(StoreError { kind: StoreErrorKind::NotFound, .. })
                if matches!(access, StoreAccess::Read | StoreAccess::Claim) => {}
            // An archived object is not an outage, because reads of other objects still succeed.
            Err(error @ StoreError { kind: StoreErrorKind::Archived, .. }) => report_problem!(
                self.world, ERROR, ProblemKind::RemoteObjectArchived, recurring = "", because error = error,
                remedy = ARCHIVE_REMEDY,
                "an object in the object store is archived: reads of it are blocked"
            ),
            Err(error) => self.fail(access, error),
            Ok(_) => {
                self.failures.lock().remove(&access);
                self.world.problems.end(
                    ProblemKind::RemoteUnavailable,
                    name,
                    format_args!("the store answers requests to {name} again"),
                );
            }
        }
        result
    }

    fn fail(&self, access: StoreAccess, error: &StoreError) {
        self.failures.lock().insert(access, self.world.instant());
        alarm(&self.world, access, error);
    }

    /// Clears the alerts of failed requests that are no longer retried, because their reader has left or their
    /// partition has moved.
    pub fn end_stale_alarms(&self) {
        let now = self.world.instant();
        let quiet = self.landing_time() + RETRY_PAUSE_MAX;
        for (access, _) in self.failures.lock().extract_if(.., |_, at| now.saturating_since(*at) > quiet) {
            let name = access.name();
            self.world.problems.end(
                ProblemKind::RemoteUnavailable,
                name,
                format_args!("no request to {name} waits for the store any more"),
            );
        }
    }

    async fn timed<T>(&self, request: impl Future<Output = Result<T, StoreError>>) -> Result<T, StoreError> {
        odradek_remote::within(&self.world, self.config().remote.request_timeout, request).await
    }

    pub async fn put(&self, key: &str, body: Vec<u8>) -> Result<(), StoreError> {
        self.write(self.store.put(key, body.into())).await
    }

    /// Starts downloading an object that the metadata refers to, so a missing object is an error.
    pub async fn open(&self, key: ObjectKey, range: Option<Range<u64>>) -> Result<Box<dyn StoreDownload>, RemoteError> {
        let opened = self.request(StoreAccess::Read, self.store.get(&key.to_string(), range)).await;
        opened.map_err(|error| RemoteError::of_object(key, error))
    }

    /// Receives the next piece of a download, or `None` at its end.
    pub async fn receive(&self, download: &mut dyn StoreDownload) -> Result<Option<Bytes>, StoreError> {
        self.timed(download.next()).await.inspect_err(|error| self.fail(StoreAccess::Read, error))
    }

    /// Reads an object that the metadata refers to, or a range of it, into memory.
    pub async fn load(&self, key: ObjectKey, range: Option<Range<u64>>) -> Result<Vec<u8>, RemoteError> {
        let loaded = self.track_result(StoreAccess::Read, self.client().load(&key.to_string(), range).await);
        loaded.map_err(|error| RemoteError::of_object(key, error))
    }

    /// Reads and decodes a manifest, a manifest page or a segment footer.
    pub async fn load_decoded<T>(
        &self,
        key: ObjectKey,
        range: Option<Range<u64>>,
        decode: fn(&[u8]) -> Result<T, FormatError>,
    ) -> Result<T, RemoteError> {
        let bytes = self.load(key, range).await;
        let decoded = bytes.and_then(|bytes| decode(&bytes).map_err(|error| RemoteError::damaged(key, error)));
        decoded.inspect_err(|_| self.counters.fetches.errors.increment())
    }

    /// Lists the keys with this prefix, and returns the values that `select` extracts from them.
    pub async fn list<T>(&self, prefix: &str, select: impl Fn(&str) -> Option<T>) -> Result<Vec<T>, StoreError> {
        let objects = self.track_result(StoreAccess::List, self.client().objects(prefix, select).await)?;
        Ok(objects.into_iter().map(|(selected, _)| selected).collect())
    }

    /// Deletes objects. Before each request, it verifies again that the store still belongs to this cluster.
    pub async fn delete(&self, keys: &[impl ToString]) -> Result<(), RemoteError> {
        for some in keys.chunks(DELETED_AT_ONCE) {
            self.renew_claim().await?;
            let request = self.store.delete(some.iter().map(ToString::to_string).collect());
            let result = self.request(StoreAccess::Delete, request).await.map_err(RemoteError::from);
            self.counters.deletions.count(&result);
            result?;
        }
        Ok(())
    }
}

fn alarm(world: &World, access: StoreAccess, error: &StoreError) {
    let remedy = match error.kind {
        StoreErrorKind::Denied => {
            "renew the credentials, or grant the permission that `odradek doctor --config FILE` names"
        }
        StoreErrorKind::Archived => ARCHIVE_REMEDY,
        StoreErrorKind::Throttled => "raise the store's limits, or set remote.log.manager.*.max.bytes.per.second",
        StoreErrorKind::NotFound | StoreErrorKind::Misconfigured => {
            "correct odradek.remote.*; `odradek doctor --config FILE` tests them"
        }
        StoreErrorKind::Unavailable => {
            "check the object store and the network to it; `odradek doctor --config FILE` tests them"
        }
    };
    report_problem!(
        world, ERROR, ProblemKind::RemoteUnavailable, ongoing = access.name(), grace_ms = 5_000, because error = error,
        remedy = remedy,
        "requests to {} fail at the object store: {}", access.name(), access.effect()
    );
}

/// Logs the failures that the store's alerts do not cover: missing or corrupt objects, and local disk errors.
pub(super) fn report(world: &World, error: &RemoteError) {
    match error {
        // The grace period hides an object that expired during a read, which is missing only once. A lost one stays
        // missing.
        RemoteError::Object { key, reason } => report_problem!(
            world, ERROR, ProblemKind::RemoteObjectLost, recurring = "", grace_ms = 3_000, [%key],
            because reason = reason,
            remedy = "restore the object from bucket versioning or a backup; `odradek remote verify` names its topic and offsets",
            "an object in the object store is missing or corrupt: reads of it are blocked"
        ),
        RemoteError::Local(reason) => report_problem!(
            world, ERROR, ProblemKind::RemoteLocalFailure, recurring = "", grace_ms = 3_000, because reason = reason,
            remedy = "check the disks; a cached download is fetched again, but if the log itself is corrupt, move its leadership to another replica",
            "an upload or a remote read fails on this broker's disk"
        ),
        RemoteError::Store(_) | RemoteError::Unclaimed | RemoteError::Superseded => {}
    }
}
