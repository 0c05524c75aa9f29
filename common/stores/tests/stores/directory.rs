//! `file://`.

use std::fs::{self, File};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use odradek_common::remote::{RemoteStore, StoreErrorKind, StoreLocation};

use crate::{contract, open, read, settings, wait_until};

fn store_in(root: &Path) -> Arc<dyn RemoteStore> {
    open(&settings(StoreLocation::Directory(root.to_owned()), None, None))
}

fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap();
    let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[tokio::test]
async fn a_directory_keeps_the_contract_and_ends_empty() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("new/store");
    contract::check(&*store_in(&root)).await;
    wait_until("the root is empty", || names(&root).is_empty());
    assert_eq!(names(&dir.path().join("new")), ["store"]);
}

#[tokio::test]
async fn requests_outlive_their_store() {
    let dir = tempfile::tempdir().unwrap();
    let put = store_in(dir.path()).put("a", Bytes::from_static(b"1"));
    put.await.unwrap();
    let begun = store_in(dir.path()).begin_upload("b");
    drop(begun.await.unwrap());
    wait_until("the staging file is gone", || names(dir.path()) == ["a"]);
}

#[tokio::test]
async fn only_old_staging_files_are_swept() {
    let dir = tempfile::tempdir().unwrap();
    File::create(dir.path().join(".staging-new")).unwrap();
    for name in [".staging-old", "old"] {
        let file = File::create(dir.path().join(name)).unwrap();
        file.set_modified(SystemTime::now() - Duration::from_secs(7200)).unwrap();
    }
    store_in(dir.path()).put("a", Bytes::new()).await.unwrap();
    assert_eq!(names(dir.path()), [".staging-new", "a", "old"]);
}

#[tokio::test]
async fn a_root_that_has_vanished_is_an_outage() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("store");
    let store = store_in(&root);
    store.put("a", Bytes::new()).await.unwrap();
    fs::remove_dir_all(&root).unwrap();
    assert_eq!(store.put("b", Bytes::new()).await.unwrap_err().kind, StoreErrorKind::Unavailable);
    assert!(!root.exists());
}

#[tokio::test]
async fn deletions_take_no_directory_from_a_writer() {
    let dir = tempfile::tempdir().unwrap();
    let store = store_in(dir.path());
    let churn = async |key: &str| {
        for _ in 0..50 {
            store.put(key, Bytes::from_static(b"x")).await.unwrap();
            assert_eq!(read(&*store, key, None).await.unwrap(), b"x");
            store.delete(vec![key.to_owned()]).await.unwrap();
        }
    };
    futures::future::join_all(["a/b/c/1", "a/b/c/2", "a/b/3"].map(churn)).await;
    assert_eq!(names(dir.path()), [""; 0]);
}

#[tokio::test]
async fn only_its_owner_reads_a_backup() {
    use std::os::unix::fs::PermissionsExt;
    let dir = tempfile::tempdir().unwrap();
    let key = format!("{:032x}/backups/0000000001-7-{:016x}.backup", 1, 2);
    store_in(dir.path()).put(&key, Bytes::from_static(b"keys")).await.unwrap();
    assert_eq!(fs::metadata(dir.path().join(key)).unwrap().permissions().mode() & 0o777, 0o600);
}
