//! Writes and removes the files of a directory store. All file operations here block.
//!
//! An object is written under a random name in the root, fsynced, and renamed. Then each directory on its path is
//! fsynced.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use odradek_common::bulk::{self, STEP_BYTES};
use odradek_common::fs::RealFs;
use odradek_common::remote::WriteProgress;
use odradek_common::remote::keys::BackupKey;
use tempfile::NamedTempFile;

use super::is_absence;
use crate::keys::STAGING_PREFIX;

/// A staging file that has not been written for this long is assumed to be left over from a crash, and is deleted
/// before a store's first write. If its writer is still alive, its rename fails.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);
/// How often publishing an object is attempted, because a concurrent deletion may remove its new, still empty directory
/// before the rename.
const RENAME_ATTEMPTS: usize = 16;

pub struct StoreRoot {
    pub path: PathBuf,
    is_prepared: AtomicBool,
}

impl StoreRoot {
    pub fn new(path: PathBuf) -> Self {
        Self { path, is_prepared: AtomicBool::new(false) }
    }

    /// Creates the root and deletes abandoned staging files, before the first write. A root that disappears later, for
    /// example when it is unmounted, is not created again.
    fn prepare(&self) -> io::Result<()> {
        if self.is_prepared.load(Ordering::Acquire) {
            return Ok(());
        }

        fs::create_dir_all(&self.path)?;
        for parent in self.path.ancestors().skip(1) {
            // Errors are ignored: directories that we created can be synced, but others may be inaccessible or
            // read-only.
            let _ = sync_directory(parent);
        }

        for entry in fs::read_dir(&self.path)?.flatten() {
            let age = || entry.metadata().ok()?.modified().ok()?.elapsed().ok();
            if entry.file_name().to_string_lossy().starts_with(STAGING_PREFIX) && age() > Some(ABANDONED_AFTER) {
                let _ = fs::remove_file(entry.path());
            }
        }
        self.is_prepared.store(true, Ordering::Release);
        Ok(())
    }

    /// Deletes an object, and the directories that become empty as a result.
    pub fn remove(&self, key: &str) -> io::Result<()> {
        let path = self.path.join(key);
        if let Err(error) = fs::remove_file(&path)
            && !is_absence(&error)
        {
            return Err(error);
        }
        for directory in self.directories_of(&path).filter(|directory| *directory != self.path) {
            if fs::remove_dir(directory).is_err() {
                break;
            }
        }
        Ok(())
    }

    /// Returns the ancestors of `file`, from its own directory up to the store's root.
    fn directories_of<'a>(&'a self, file: &'a Path) -> impl Iterator<Item = &'a Path> {
        file.ancestors().skip(1).take_while(|directory| directory.starts_with(&self.path))
    }
}

/// An object that is being written under a temporary name, and is not yet visible. Dropping it deletes that file.
pub struct StagedFile {
    root: Arc<StoreRoot>,
    file: NamedTempFile,
    pub target: PathBuf,
}

impl StagedFile {
    pub fn create(root: &Arc<StoreRoot>, key: &str) -> io::Result<Self> {
        root.prepare()?;
        // A metadata backup contains users' credentials, so only the owner may read it.
        let mode = Permissions::from_mode(if BackupKey::parse(key).is_some() { 0o600 } else { 0o660 });
        let file =
            tempfile::Builder::new().prefix(STAGING_PREFIX).rand_bytes(32).permissions(mode).tempfile_in(&root.path)?;
        Ok(Self { file, root: root.clone(), target: root.path.join(key) })
    }

    pub fn write_at(&self, bytes: &[u8], position: u64, progress: &WriteProgress) -> io::Result<()> {
        for (piece, position) in bytes.chunks(STEP_BYTES).zip((position..).step_by(STEP_BYTES)) {
            self.file.as_file().write_all_at(piece, position)?;
            progress.add(piece.len());
            bulk::give_way();
        }
        Ok(())
    }

    pub fn publish(&self) -> io::Result<()> {
        self.file.as_file().sync_all()?;
        let mut result = self.rename();
        for _ in 1..RENAME_ATTEMPTS {
            match &result {
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::AlreadyExists) => {
                    result = self.rename();
                }
                _ => break,
            }
        }
        result?;

        // The root may hold other things than this store, so only the directory below it is closed.
        if let Some(top) = self.root.directories_of(&self.target).filter(|dir| *dir != self.root.path).last() {
            RealFs::close_to_others(top);
        }

        // Sync every directory on the path, because another writer may have created one and not yet synced it.
        self.root.directories_of(&self.target).try_for_each(sync_directory)
    }

    fn rename(&self) -> io::Result<()> {
        // Check the staging file first: if it is gone, the root may be too, and must not be recreated.
        fs::metadata(&self.file)?;
        self.target.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::rename(&self.file, &self.target)
    }
}

fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}
