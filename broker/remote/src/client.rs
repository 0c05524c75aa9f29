//! The store as a tool uses it. A failure of the store ends the command. Only an answer proves that an object is missing or damaged.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use odradek_broker_storage::{ActiveProducer, snapshot_producers};
use odradek_client::backup::contents::ClusterContents;
use odradek_client::backup::file;
use odradek_client::error::ClientError;
use odradek_common::Uuid;
use odradek_common::remote::{RemoteStore, StoreError, StoreErrorKind, StoreLocation};
use odradek_node::World;

use crate::{
    BackupKey, FormatError, OWNERS, ObjectKey, SegmentEntry, backups_prefix, inherited_incarnation, inherited_prefix,
    owner_incarnation, owner_key,
};

/// No manifest, footer, chunk or backup is larger.
const LOADED_BYTES_MAX: usize = 1 << 31;
/// The most keys in one request, as S3 limits them.
const DELETED_AT_ONCE: usize = 1_000;

pub struct StoreClient {
    pub world: World,
    pub store: Arc<dyn RemoteStore>,
    pub location: StoreLocation,
    /// For each request, and each piece of a download.
    pub timeout: Duration,
}

/// A cluster that has claimed the store.
pub struct StoreClaim {
    pub incarnation: Uuid,
    /// Those that can be read, the newest first.
    pub backups: Vec<ClusterContents>,
    /// A sentence for each backup that cannot be read.
    pub problems: Vec<String>,
}

pub(crate) enum ReadFailure {
    Store(StoreError),
    Damaged(String),
}

impl ReadFailure {
    /// The state of the object. An error says nothing about it.
    pub fn problem(self) -> Result<String, StoreError> {
        match self {
            Self::Store(error) if error.kind == StoreErrorKind::NotFound => Ok("missing".to_owned()),
            Self::Store(error) => Err(error),
            Self::Damaged(reason) => Ok(format!("damaged: {reason}")),
        }
    }
}

/// `None`: the object is missing or damaged.
pub(crate) fn if_sound<T>(result: Result<T, ReadFailure>) -> Result<Option<T>, StoreError> {
    result.map(Some).or_else(|failure| failure.problem().map(|_| None))
}

/// A store that does not answer within the timeout is unavailable.
pub async fn within<T>(
    world: &World,
    timeout: Duration,
    request: impl Future<Output = Result<T, StoreError>>,
) -> Result<T, StoreError> {
    let answered = world.timeout(timeout, request).await;
    answered.unwrap_or_else(|elapsed| Err(StoreError::new(StoreErrorKind::Unavailable, elapsed.to_string())))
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

impl StoreClient {
    /// The incarnations that have a claim. Fails unless `own`, that of the cluster at hand, is among them.
    pub async fn incarnations(&self, own: Option<Uuid>) -> Result<Vec<Uuid>, ClientError> {
        let mut all = self.keys(OWNERS, owner_incarnation).await?;
        all.sort();
        match own.filter(|own| !all.contains(own)) {
            Some(own) => Err(ClientError::failed(format!(
                "{} is not the store of this cluster: it lacks the object {}; name the store of its brokers",
                self.location,
                owner_key(own)
            ))),
            None => Ok(all),
        }
    }

    /// The incarnations whose objects `heir` has taken over.
    pub async fn inherited(&self, heir: Uuid) -> Result<Vec<Uuid>, ClientError> {
        self.keys(&inherited_prefix(heir), |key| inherited_incarnation(heir, key)).await
    }

    /// The oldest first.
    pub async fn backup_keys(&self, incarnation: Uuid) -> Result<Vec<BackupKey>, ClientError> {
        let mut keys = self.keys(&backups_prefix(incarnation), BackupKey::parse).await?;
        keys.sort();
        Ok(keys)
    }

    /// Reads the backups of a cluster.
    pub async fn claim(&self, incarnation: Uuid) -> Result<StoreClaim, ClientError> {
        let mut keys = self.backup_keys(incarnation).await?;
        let mut claim = StoreClaim { incarnation, backups: Vec::new(), problems: Vec::new() };
        // A store that refuses deletions has many.
        while claim.backups.len() < 2
            && let Some(key) = keys.pop()
        {
            match self.load(&key.to_string(), None).await {
                Ok(bytes) => match file::decode(&String::from_utf8_lossy(&bytes), false) {
                    Ok(contents) => claim.backups.push(contents),
                    Err(file::BackupFileError::OtherVersion(_)) => {
                        return Err(ClientError::failed(format!(
                            "the backup {key} is of a newer release; restore it with that release"
                        )));
                    }
                    Err(_) => claim.problems.push(format!("The backup {key} is corrupt.")),
                },
                // Its cluster has replaced it.
                Err(error) if error.kind == StoreErrorKind::NotFound => {}
                Err(error) => return Err(self.failed(&error)),
            }
        }
        Ok(claim)
    }

    /// The objects below a directory that `select` accepts, with their sizes.
    pub async fn list<T>(
        &self,
        prefix: &str,
        select: impl Fn(&str) -> Option<T>,
    ) -> Result<Vec<(T, u64)>, ClientError> {
        self.objects(prefix, select).await.map_err(|error| self.failed(&error))
    }

    pub async fn objects<T>(
        &self,
        prefix: &str,
        select: impl Fn(&str) -> Option<T>,
    ) -> Result<Vec<(T, u64)>, StoreError> {
        let mut listing = self.store.list(prefix);
        let mut selected = Vec::new();
        loop {
            let objects = self.timed(listing.next()).await?;
            if objects.is_empty() {
                return Ok(selected);
            }
            selected.extend(objects.iter().filter_map(|object| Some((select(&object.key)?, object.bytes))));
        }
    }

    async fn keys<T>(&self, prefix: &str, select: impl Fn(&str) -> Option<T>) -> Result<Vec<T>, ClientError> {
        Ok(self.list(prefix, select).await?.into_iter().map(|(key, _)| key).collect())
    }

    pub(crate) async fn put(&self, key: &str, body: Vec<u8>) -> Result<(), ClientError> {
        self.timed(self.store.put(key, body.into())).await.map_err(|error| self.failed(&error))
    }

    pub async fn delete(&self, keys: &[String]) -> Result<(), ClientError> {
        for some in keys.chunks(DELETED_AT_ONCE) {
            self.timed(self.store.delete(some.to_vec())).await.map_err(|error| self.failed(&error))?;
        }
        Ok(())
    }

    /// The producers at the end of a segment.
    pub(crate) async fn producers(
        &self,
        key: ObjectKey,
        segment: &SegmentEntry,
    ) -> Result<Vec<ActiveProducer>, ReadFailure> {
        let snapshot = self.load(&key.to_string(), Some(segment.snapshot_range())).await?;
        snapshot_producers(&snapshot)
            .ok_or_else(|| ReadFailure::Damaged("its producer snapshot fails its checksum".to_owned()))
    }

    pub(crate) async fn decoded<T>(
        &self,
        key: ObjectKey,
        range: Option<Range<u64>>,
        decode: fn(&[u8]) -> Result<T, FormatError>,
    ) -> Result<T, ReadFailure> {
        Ok(decode(&self.load(&key.to_string(), range).await?)?)
    }

    pub async fn load(&self, key: &str, range: Option<Range<u64>>) -> Result<Vec<u8>, StoreError> {
        let mut download = self.timed(self.store.get(key, range)).await?;
        let mut bytes = Vec::new();
        while bytes.len() <= LOADED_BYTES_MAX
            && let Some(piece) = self.timed(download.next()).await?
        {
            bytes.extend_from_slice(&piece);
        }
        Ok(bytes)
    }

    async fn timed<T>(&self, request: impl Future<Output = Result<T, StoreError>>) -> Result<T, StoreError> {
        within(&self.world, self.timeout, request).await
    }

    pub(crate) fn failed(&self, error: &StoreError) -> ClientError {
        ClientError::failed(format!(
            "{}: {error}; `odradek doctor --config FILE` tests the object store",
            self.location
        ))
    }
}

impl std::fmt::Display for StoreClaim {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let incarnation = crate::hex(self.incarnation);
        match self.backups.first().map(|backup| &backup.header) {
            Some(header) => {
                write!(f, "{incarnation} (cluster {}, last backup at {})", header.cluster_id, header.created)
            }
            None => write!(f, "{incarnation} (no backup)"),
        }
    }
}
