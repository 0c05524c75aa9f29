//! The stores against a directory, a real S3 server, Azure's emulator, and mocks. No store here can reach another address than loopback.

mod azure;
mod contract;
mod credentials;
mod directory;
mod mock;
#[allow(dead_code)]
#[path = "../../../../tests/src/ports.rs"]
mod ports;
mod requests;
mod s3;
#[path = "../../../../tests/src/seaweed.rs"]
mod seaweed;
#[path = "../../../../tests/src/skips.rs"]
mod skips;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use odradek_common::remote::{RemoteStore, StoreCredentials, StoreError, StoreLocation, StoreSettings};
use odradek_stores::{StoreSurroundings, open_in};

/// Returns the repository. `None`, reported as skipped, on a machine that cannot install the server.
fn install(project: &str) -> Option<PathBuf> {
    if !skips::may_use("further programs") {
        return None;
    }
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let installed = Command::new(repository.join("tests/interop/install")).arg(project).output().unwrap();
    if installed.status.code() == Some(3) {
        skips::skip(String::from_utf8_lossy(&installed.stdout).lines().last().unwrap_or_default());
        return None;
    }
    assert!(installed.status.success(), "{installed:?}");
    Some(repository)
}

fn settings(location: StoreLocation, endpoint: Option<&str>, credentials: Option<StoreCredentials>) -> StoreSettings {
    StoreSettings {
        location,
        endpoint: endpoint.map(str::to_owned),
        region: None,
        is_path_style: true,
        authority_file: None,
        encryption: Default::default(),
        credentials,
    }
}

fn keys((id, secret): (&str, &str)) -> StoreCredentials {
    StoreCredentials::Keys { id: Some(id.to_owned()), secret: secret.to_owned(), session_token: None }
}

fn s3_at(bucket: &str, prefix: &str) -> StoreLocation {
    StoreLocation::S3 { bucket: bucket.to_owned(), prefix: prefix.to_owned() }
}

fn open(settings: &StoreSettings) -> Arc<dyn RemoteStore> {
    open_in(settings, StoreSurroundings::LOOPBACK).unwrap()
}

async fn read(store: &dyn RemoteStore, key: &str, range: Option<Range<u64>>) -> Result<Vec<u8>, StoreError> {
    let mut download = store.get(key, range).await?;
    let mut content = Vec::new();
    while let Some(piece) = download.next().await? {
        content.extend_from_slice(&piece);
    }
    Ok(content)
}

/// Keys and sizes, sorted.
async fn list(store: &dyn RemoteStore, prefix: &str) -> Result<Vec<(String, u64)>, StoreError> {
    let mut listing = store.list(prefix);
    let mut all = Vec::new();
    loop {
        let page = listing.next().await?;
        assert!(page.len() <= 1000, "a page of {}", page.len());
        if page.is_empty() {
            all.sort();
            return Ok(all);
        }
        all.extend(page.into_iter().map(|object| (object.key, object.bytes)));
    }
}

#[track_caller]
fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < Duration::from_secs(30), "not in time: {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}
