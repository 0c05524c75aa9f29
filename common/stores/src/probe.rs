//! Tests each kind of request that a broker sends to an object store, except aborting an upload, and names the
//! permission that each needs. The test objects are under `probes/RANDOM/`.

use bytes::Bytes;
use odradek_common::remote::{RemoteStore, StoreError, StoreErrorKind, StoreLocation};

use crate::failure::unavailable;

const CONTENT: &[u8] = b"Written by `odradek doctor`. It may be deleted.\n";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProbeStep {
    Put,
    Get,
    List,
    Multipart,
    Delete,
}

impl ProbeStep {
    pub const ALL: [Self; 5] = [Self::Put, Self::Get, Self::List, Self::Multipart, Self::Delete];

    /// Returns the permission that this step needs, as the store's cloud names it.
    pub fn permission(self, location: &StoreLocation) -> &'static str {
        let (s3, google, azure, directory) = match self {
            Self::Put => ("s3:PutObject", "storage.objects.create", AZURE_WRITE, "write access"),
            Self::Get => ("s3:GetObject", "storage.objects.get", AZURE_READ, "read access"),
            Self::List => ("s3:ListBucket", "storage.objects.list", AZURE_READ, "read access"),
            Self::Multipart => ("s3:PutObject", "storage.multipartUploads.create", AZURE_WRITE, "write access"),
            Self::Delete => ("s3:DeleteObject", "storage.objects.delete", AZURE_DELETE, "write access"),
        };
        match location {
            StoreLocation::S3 { .. } => s3,
            StoreLocation::Google { .. } => google,
            StoreLocation::Azure { .. } => azure,
            StoreLocation::Directory(_) => directory,
        }
    }
}

const AZURE_READ: &str = "Microsoft.Storage/storageAccounts/blobServices/containers/blobs/read";
const AZURE_WRITE: &str = "Microsoft.Storage/storageAccounts/blobServices/containers/blobs/write";
/// Objects are deleted with Blob Batch, whose outer request needs a permission of its own.
const AZURE_DELETE: &str = "Microsoft.Storage/storageAccounts/blobServices/containers/blobs/delete and \
                            Microsoft.Storage/storageAccounts/blobServices/containers/write";

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProbeFailure {
    pub step: ProbeStep,
    pub error: StoreError,
}

/// Tests the store, and returns the steps that failed. If the first put is denied, the other steps are still tried, but
/// any other failure of it ends the probe. The caller must apply a timeout.
pub async fn probe(store: &dyn RemoteStore) -> Vec<ProbeFailure> {
    let directory = format!("probes/{:016x}/", rand::random::<u64>());
    let whole = format!("{directory}whole");
    let parts = format!("{directory}parts");
    let put = store.put(&whole, Bytes::from_static(CONTENT)).await;
    let is_written = put.is_ok();
    let is_usable = put.as_ref().err().is_none_or(|error| error.kind == StoreErrorKind::Denied);
    let mut results = vec![(ProbeStep::Put, put)];
    if is_usable {
        results.push((ProbeStep::Get, get(store, &whole, is_written).await));
        results.push((ProbeStep::List, list(store, &directory, is_written.then_some(&whole)).await));
        results.push((ProbeStep::Multipart, upload(store, &parts).await));
        results.push((ProbeStep::Delete, store.delete(vec![whole, parts]).await));
    }
    results.into_iter().filter_map(|(step, result)| Some(ProbeFailure { step, error: result.err()? })).collect()
}

async fn get(store: &dyn RemoteStore, key: &str, is_written: bool) -> Result<(), StoreError> {
    let mut download = match store.get(key, Some(0..CONTENT.len() as u64)).await {
        Err(error) if error.kind == StoreErrorKind::NotFound && !is_written => return Ok(()),
        other => other?,
    };
    let mut content = Vec::new();
    while let Some(piece) = download.next().await? {
        content.extend_from_slice(&piece);
    }
    if content == CONTENT { Ok(()) } else { Err(unavailable(format!("{key} has other bytes than were written"))) }
}

async fn list(store: &dyn RemoteStore, directory: &str, expected: Option<&String>) -> Result<(), StoreError> {
    let objects = store.list(directory).next().await?;
    match expected {
        Some(key) if !objects.iter().any(|object| object.key == *key) => {
            Err(unavailable(format!("the listing lacks {key}, which has just been written")))
        }
        _ => Ok(()),
    }
}

async fn upload(store: &dyn RemoteStore, key: &str) -> Result<(), StoreError> {
    let mut upload = store.begin_upload(key).await?;
    upload.put_part(Bytes::from_static(CONTENT)).await?;
    upload.complete().await
}
