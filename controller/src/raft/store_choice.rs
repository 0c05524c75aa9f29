//! Finds the store that holds a directory's Raft log.
//!
//! `odradek.quorum.log.store` chooses only the store of a new log. A controller that looked nowhere else would take its log for
//! lost after a change of that config, and would give up its identity. The calls block and run on the disk pool.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::ensure;
use odradek_common::fs::Fs;
use odradek_common::quorum_properties::QuorumProperties;

use super::log_store::{LogStore, Recovered};
use super::segment_store::SegmentStore;
use super::sled_store::{COMPLETE, SledStore};
use super::starts_file::StartsFile;
use super::{LogStoreKind, RaftOptions};

type OpenedStore = (Arc<dyn LogStore>, Recovered);

impl LogStoreKind {
    fn dir(self, options: &RaftOptions) -> PathBuf {
        options.dir.join(match self {
            Self::Sled => "raft-log",
            Self::Segments => "raft-segments",
        })
    }

    fn other(self) -> Self {
        match self {
            Self::Sled => Self::Segments,
            Self::Segments => Self::Sled,
        }
    }

    /// Creates the store if it does not exist.
    fn open(self, fs: &Arc<dyn Fs>, options: &RaftOptions) -> io::Result<OpenedStore> {
        let dir = self.dir(options);
        Ok(match self {
            Self::Sled => {
                let (store, recovered) = SledStore::open(fs.clone(), &dir, options.cache_bytes)?;
                (Arc::new(store), recovered)
            }
            Self::Segments => {
                let (store, recovered) = SegmentStore::open(fs.clone(), &dir)?;
                (Arc::new(store), recovered)
            }
        })
    }

    fn open_existing(self, fs: &Arc<dyn Fs>, options: &RaftOptions) -> io::Result<Option<OpenedStore>> {
        if fs.exists(&self.dir(options))? { self.open(fs, options).map(Some) } else { Ok(None) }
    }
}

/// Opens the directory's log, or a new one in the configured store.
pub(super) fn open(fs: &Arc<dyn Fs>, options: &RaftOptions) -> anyhow::Result<OpenedStore> {
    Ok(find(fs, options)?.map_or_else(|| options.store.open(fs, options), Ok)?)
}

/// As [`open`], but refuses a controller that has lost its log and has no quorum from which to get it again. Its identity then
/// stays as it is, so that the log can be put back.
pub(super) fn open_to_run(fs: &Arc<dyn Fs>, options: &RaftOptions) -> anyhow::Result<OpenedStore> {
    let found = find(fs, options)?;
    if found.as_ref().is_none_or(|(_, recovered)| recovered.is_empty()) {
        ensure!(
            !QuorumProperties::read(&**fs, &options.dir)?.has_log || knows_others(&**fs, options)?,
            "the log is gone, and this controller knows no other that has it. Put its directory (raft-log or raft-segments) \
             back. If it is lost, run `odradek quorum recover`"
        );
    }
    Ok(found.map_or_else(|| options.store.open(fs, options), Ok)?)
}

fn knows_others(fs: &dyn Fs, options: &RaftOptions) -> io::Result<bool> {
    Ok(options.voters.keys().any(|id| *id != options.node_id)
        || options.bootstrap_servers.iter().any(|server| ![&options.address, &options.listener].contains(&server))
        || !StartsFile::read(fs, &options.dir)?.known.is_empty())
}

/// Releases up to 0.4.0 began a second log when the config changed. The one that has come further counts.
fn find(fs: &Arc<dyn Fs>, options: &RaftOptions) -> anyhow::Result<Option<OpenedStore>> {
    refuse_unfinished_sled(&**fs, options)?;
    let configured = options.store.open_existing(fs, options)?;
    let progress = configured.as_ref().map(|(_, recovered)| recovered.promise());
    match options.store.other().open_existing(fs, options)? {
        Some((store, recovered)) if !recovered.is_empty() && Some(recovered.promise()) > progress => {
            tracing::warn!(
                event = "quorum.store_differs",
                remedy = "restore the former value, or give this controller a new disk if the quorum has a majority without it",
                "odradek.quorum.log.store applies only to a new log; the controller continues with the one in {}",
                options.store.other().dir(options).display()
            );
            Ok(Some((store, recovered)))
        }
        _ => Ok(configured),
    }
}

/// [`SledStore::open`] erases a database whose creation did not finish. One that has held a log has only lost the file that says so.
fn refuse_unfinished_sled(fs: &dyn Fs, options: &RaftOptions) -> anyhow::Result<()> {
    let dir = LogStoreKind::Sled.dir(options);
    ensure!(
        !fs.exists(&dir.join("db"))?
            || fs.exists(&dir.join(COMPLETE))?
            || !QuorumProperties::read(fs, &options.dir)?.has_log,
        "{} lacks the empty file `{COMPLETE}`. Create that file if the others are intact, or else move the directory away",
        dir.display()
    );
    Ok(())
}
