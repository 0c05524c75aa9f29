//! Finds out whether a log directory still works after one of its files has failed: a small file is written, synced and read.

use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use odradek_common::Offset;
use odradek_common::fs::{Fs, OpenMode, is_full, read_file};

use super::LogDir;
use crate::error::StorageError;

/// File that a probe writes, reads and removes. The leading dot distinguishes it from partitions.
const PROBE: &str = ".probe";
const PROBE_CONTENT: &[u8] = b"version: 0\n";

/// Probes of a log directory after failures of its files.
#[derive(Debug, Default)]
pub(crate) struct DirProbes {
    is_wanted: AtomicBool,
}

impl DirProbes {
    /// Requests a probe after a failure.
    pub fn want(&self) {
        self.is_wanted.store(true, Ordering::Release);
    }
}

impl LogDir {
    /// Requests a probe if the failure of one file may be due to the disk, and a check if that file is a segment.
    pub(crate) fn suspect(&self, failure: &StorageError) {
        if !failure.is_of_path() {
            self.probes.want();
        }
        self.suspect_file(&failure.path);
    }

    /// Requests a check if the file is a segment or one of its indexes. The check rebuilds an index that cannot be read.
    pub(crate) fn suspect_file(&self, path: &Path) {
        let parts = path.file_name().and_then(|name| name.to_str()?.split_once('.'));
        let parts = parts.filter(|(_, suffix)| ["log", "index", "timeindex", "txnindex"].contains(suffix));
        let base = parts.and_then(|(base, _)| base.parse().ok());
        if let (Some(dir), Some(base)) = (path.parent(), base) {
            self.findings.suspect(dir, Offset(base));
        }
    }

    /// If a file has failed, checks that the directory can still be written and read. Otherwise takes it offline.
    ///
    /// Only the periodic check of the directory calls this, because concurrent probes would remove each other's file.
    pub fn probe(&self, fs: &dyn Fs) -> Result<(), StorageError> {
        if !self.probes.is_wanted.swap(false, Ordering::AcqRel) {
            return Ok(());
        }
        let path = self.path.join(PROBE);
        let probe = || {
            // A crash may have left one, on a block that cannot be read.
            let _ = fs.remove_file(&path);
            let file = fs.open(&path, OpenMode::Create)?;
            file.write_all_at(&[IoSlice::new(PROBE_CONTENT)], 0)?;
            file.sync_data()?;
            drop(file);
            let read = read_file(fs, &path, PROBE_CONTENT.len() as u64)?;
            fs.remove_file(&path)?;
            if read == PROBE_CONTENT {
                Ok(())
            } else {
                Err(io::Error::other("the bytes read differ from those written"))
            }
        };
        match probe() {
            // A full disk works as well.
            Err(error) if is_full(&error) => drop(fs.remove_file(&path)),
            result => self.guard("looking at", || path.clone(), result)?,
        }

        Ok(())
    }
}
