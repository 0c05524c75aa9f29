//! The vocabulary of tiered storage (KIP-405): the [`RemoteStore`] trait, its settings, and the [`RemoteHead`] of a partition.
//!
//! `odradek-stores` implements the trait for real stores, and the simulation for one with faults. Keys are relative to the prefix
//! of `odradek.remote.url`, so no caller can name an object outside of it. No key is ever written twice with different bytes.

pub mod keys;

use std::fmt::{self, Debug};
use std::future::Future;
use std::ops::Range;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use bytes::Bytes;

use crate::time::Timestamp;
use crate::{LeaderEpoch, Offset, Uuid};

/// The size of each part of an upload but the last. Some stores require equal parts, and S3 at least 5 MiB.
pub const PART_BYTES: usize = 8 << 20;

/// The result of a request to a store. Any executor may poll it. Dropping it gives the request up, but a write may still land.
pub type StoreFuture<T> = Pin<Box<dyn Future<Output = Result<T, StoreError>> + Send>>;

/// A write on its way. Its progress tells a slow link from a stalled one.
pub struct StoreWrite {
    pub result: StoreFuture<()>,
    pub progress: WriteProgress,
}

impl Future for StoreWrite {
    type Output = Result<(), StoreError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.result.as_mut().poll(context)
    }
}

/// The bytes of a write that have left the process.
#[derive(Clone, Debug, Default)]
pub struct WriteProgress(Arc<AtomicU64>);

impl WriteProgress {
    pub fn add(&self, bytes: usize) {
        self.0.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub fn bytes(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// An object store. Callers set the timeouts and repeat failed requests.
pub trait RemoteStore: Send + Sync + Debug {
    /// Writes a whole object. It is durable and readable when this succeeds.
    fn put(&self, key: &str, body: Bytes) -> StoreWrite;
    /// Starts an object that is written in parts.
    fn begin_upload(&self, key: &str) -> StoreFuture<Box<dyn StoreUpload>>;
    /// Reads an object, or a range of it that is not empty. A range that ends behind the object yields fewer bytes.
    fn get(&self, key: &str, range: Option<Range<u64>>) -> StoreFuture<Box<dyn StoreDownload>>;
    /// The objects below the directory `prefix`, which ends with `/`, at any depth and in no particular order.
    fn list(&self, prefix: &str) -> Box<dyn StoreListing>;
    /// Removes objects. A missing one is no error.
    fn delete(&self, keys: Vec<String>) -> StoreFuture<()>;
}

/// An object that is being written. Dropping it before `complete` has succeeded discards the parts, if the store can be reached.
pub trait StoreUpload: Send {
    /// Adds the next part. Several parts may be on their way at once.
    fn put_part(&mut self, part: Bytes) -> StoreWrite;
    /// Makes the object appear, after all parts have succeeded.
    fn complete(self: Box<Self>) -> StoreFuture<()>;
}

/// The body of an object as it arrives. Little is buffered ahead of the caller.
pub trait StoreDownload: Send {
    /// `None`: the end.
    fn next(&mut self) -> Pin<Box<dyn Future<Output = Result<Option<Bytes>, StoreError>> + Send + '_>>;
}

/// A listing as it arrives.
pub trait StoreListing: Send {
    /// Up to 1,000 further objects. Empty: the end.
    fn next(&mut self) -> Pin<Box<dyn Future<Output = Result<Vec<StoredObject>, StoreError>> + Send + '_>>;
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredObject {
    pub key: String,
    pub bytes: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StoreErrorKind {
    /// The object or the bucket does not exist.
    NotFound,
    /// The credentials are missing, wrong or expired, or lack the permission.
    Denied,
    /// A lifecycle rule has moved the object to a class that cannot be read.
    Archived,
    /// The store asks for fewer requests.
    Throttled,
    /// The store cannot be reached, has failed, or has not answered in time.
    Unavailable,
    /// The settings cannot be used.
    Misconfigured,
}

/// A failed request to a store. The message holds no secret.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{message}")]
pub struct StoreError {
    pub kind: StoreErrorKind,
    pub message: String,
}

impl StoreError {
    pub fn new(kind: StoreErrorKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into() }
    }
}

/// The configs `odradek.remote.*` that say how to reach the store.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoreSettings {
    pub location: StoreLocation,
    /// A URL that replaces the cloud's own.
    pub endpoint: Option<String>,
    pub region: Option<String>,
    /// S3: the bucket is the first part of the path, and not of the host's name.
    pub is_path_style: bool,
    /// A PEM file with the authorities that replace the system's.
    pub authority_file: Option<PathBuf>,
    pub encryption: StoreEncryption,
    /// `None` only for a directory.
    pub credentials: Option<StoreCredentials>,
}

/// `odradek.remote.url`. A prefix is empty or has no `/` at either end.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StoreLocation {
    Directory(PathBuf),
    S3 { bucket: String, prefix: String },
    Google { bucket: String, prefix: String },
    Azure { account: String, container: String, prefix: String },
}

impl fmt::Display for StoreLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => write!(f, "file://{}", path.display()),
            Self::S3 { bucket, prefix } => write!(f, "s3://{bucket}/{prefix}"),
            Self::Google { bucket, prefix } => write!(f, "gs://{bucket}/{prefix}"),
            Self::Azure { container, prefix, .. } => write!(f, "az://{container}/{prefix}"),
        }
    }
}

/// Server-side encryption of S3.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum StoreEncryption {
    #[default]
    BucketDefault,
    /// SSE-S3.
    Managed,
    /// SSE-KMS, with this key or the account's default.
    Kms(Option<String>),
}

/// The one source of credentials. No other is ever tried.
#[derive(Clone, PartialEq, Eq)]
pub enum StoreCredentials {
    /// S3: an access key's id and secret. Azure: the account's key as `secret`. Google: a service account's JSON key as `secret`.
    Keys { id: Option<String>, secret: String, session_token: Option<String> },
    /// Keys from the cloud's usual environment variables.
    Environment,
    /// A token file that is exchanged for a role. The cloud's usual environment variables name both.
    WebIdentity { token_endpoint: Option<String> },
    /// The role of the machine or container. `None`: the cloud's own metadata address.
    InstanceRole { metadata_endpoint: Option<String> },
}

impl Debug for StoreCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Keys { .. } => "Keys",
            Self::Environment => "Environment",
            Self::WebIdentity { .. } => "WebIdentity",
            Self::InstanceRole { .. } => "InstanceRole",
        })
    }
}

/// Names one object of a partition, and the attempt that wrote it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct RemoteObjectId {
    /// The cluster's claim on the store.
    pub incarnation: Uuid,
    /// The generation of the head that was to name the object first.
    pub generation: u32,
    pub leader_epoch: LeaderEpoch,
    pub random: u64,
}

/// The purpose of the records that a head reaches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RemoteHeadKind {
    /// They are the first part of the partition's log.
    Tier,
    /// They are a backup of a compacted log. It follows the log, and binds no replica.
    Backup,
    /// They are a restored backup. A leader copies them into its log before it serves.
    Refill,
}

/// What the metadata knows of a partition's records in the store. All else is in the manifest.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RemoteHead {
    pub kind: RemoteHeadKind,
    /// 1 for a partition's first head. Each commit raises it by one.
    pub generation: u32,
    /// No record below is readable, in the store or on a disk. Invariant: that of a tier never falls.
    pub start: Offset,
    /// The first offset that is not in the store. Invariant: `start <= end`.
    pub end: Offset,
    /// The leader epoch of the offset before `end`; `NONE` without a manifest.
    pub last_epoch: LeaderEpoch,
    /// The bytes of the segments' records.
    pub bytes: u64,
    pub segments: u32,
    /// The time from which retention counts for the first segment. For a backup: the start of its last full upload.
    pub oldest_timestamp: Timestamp,
    /// Invariant: `None` exactly if `start == end`.
    pub manifest: Option<RemoteObjectId>,
}

impl RemoteHead {
    /// A head without records, for a log that starts at `start`.
    pub fn empty(generation: u32, start: Offset) -> Self {
        Self {
            kind: RemoteHeadKind::Tier,
            generation,
            start,
            end: start,
            last_epoch: LeaderEpoch::NONE,
            bytes: 0,
            segments: 0,
            oldest_timestamp: Timestamp(-1),
            manifest: None,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.manifest.is_none()
    }
}
