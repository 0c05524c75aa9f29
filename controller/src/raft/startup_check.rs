//! Checks the files of a controller's directory before any of them is changed (rule 11).
//!
//! Both startup and `odradek quorum recover` access the log through [`CheckedDirectory`]. If the check fails, no file
//! but the lock file has been touched, because the directory may hold the only copy of the metadata.

use std::io;
use std::path::Path;

use anyhow::{Context, anyhow, bail, ensure};
use odradek_common::fs::{Fs, is_full, read_file};
use odradek_common::meta_properties::{self, MetaProperties};
use odradek_common::quorum_properties::{self, QuorumProperties};
use odradek_node::World;
use openraft::storage::RaftStateMachine;

use super::directory::exclude_others;
use super::durable_end::{self, TrackedStore};
use super::log_store::Recovered;
use super::sled_store::COMPLETE;
use super::starts_file::StartsFile;
use super::state_machine::StateMachine;
use super::store_choice::{self, LogSummary};
use super::types::Entry;
use super::{LogStoreKind, RaftOptions, snapshot, with_path};

/// A directory whose files are intact, and whose log is complete.
pub(super) struct CheckedDirectory {
    world: World,
    options: RaftOptions,
    pub properties: QuorumProperties,
    starts: StartsFile,
    store: LogStoreKind,
    pub log: LogSummary,
    /// The state machine, with the newest snapshot loaded.
    pub machine: StateMachine,
}

impl CheckedDirectory {
    pub async fn check(world: &World, options: &RaftOptions) -> anyhow::Result<Self> {
        let refuse = |error| refusal(&options.dir, &error);
        let fs = world.fs.clone();
        let dir = options.dir.clone();
        let (properties, starts) = world.spawn_blocking(move || read_small_files(&*fs, &dir)).await?;

        let fs = world.fs.clone();
        let at = options.clone();
        let has_log = properties.has_log;
        let finding = world.spawn_blocking(move || {
            let (store, log) = store_choice::find(&fs, &at)?;
            if has_log && !log.recovered.is_empty() {
                check_durable_end_exists(&*fs, &at.dir, store)?;
            }
            io::Result::Ok((store, log))
        });
        let (store, log) = finding.await.map_err(refuse)?;

        let snapshots = options.dir.join("snapshots");
        let mut machine = StateMachine::open(world.clone(), snapshots.clone()).await.map_err(refuse)?;
        let covered = machine.applied_state().await?.0.map(|last| last.index);
        if let Some(purged) = log.recovered.purged.filter(|purged| Some(purged.index) > covered) {
            let cause =
                format!("{} lacks the snapshot of the entries up to offset {}", snapshots.display(), purged.index);
            return Err(with_remedy(&options.dir, cause));
        }

        // `meta.properties` has Kafka's format, without a checksum, so its IDs are compared with those in the log.
        let image = machine.view().image();
        let cluster_id = log.cluster_id.as_deref().unwrap_or(image.cluster_id());
        ensure!(
            cluster_id.is_empty() || cluster_id == &*options.cluster_id,
            "{} has cluster.id={}, but the Raft log belongs to cluster {cluster_id}. If the file is corrupt or was edited, \
             correct that line",
            options.dir.join(meta_properties::FILE_NAME).display(),
            options.cluster_id
        );
        Ok(Self { world: world.clone(), options: options.clone(), properties, starts, store, log, machine })
    }

    /// Fails if this controller could never lead or rejoin its quorum. `odradek quorum recover` skips this check.
    pub async fn check_identity(&mut self) -> anyhow::Result<()> {
        // Fail before the directory is given a new ID, so that the missing log can still be restored.
        if self.log.recovered.is_empty() {
            ensure!(
                !self.properties.has_log || self.knows_other_controllers(),
                "the Raft log in {} is gone, and this controller knows no other that has it. Put its directory (raft-log or \
                 raft-segments) back. If it is lost, run `odradek quorum recover`",
                self.options.dir.display()
            );
            return Ok(());
        }

        // Other voters would accept a directory with a new ID as a new disk. But a sole voter has no others, and would
        // wait forever.
        let (_, of_snapshot) = self.machine.applied_state().await?;
        let membership = self.log.membership.as_ref().unwrap_or(of_snapshot.membership());
        let id = self.options.node_id;
        if self.properties.has_log
            && !self.starts.is_copy
            && membership.voter_ids().eq([id])
            && let Some(expected) = membership.get_node(&id).and_then(|member| member.directory)
        {
            let fs = self.world.fs.clone();
            let dir = self.options.dir.clone();
            let meta = self.world.spawn_blocking(move || MetaProperties::read(&*fs, &dir)).await?;
            ensure!(
                meta.and_then(|meta| meta.directory_id) == Some(expected),
                "{} lacks the ID by which the Raft log knows its only voter. If the file is corrupt or was edited, set \
                 directory.id={expected} in it",
                self.options.dir.join(meta_properties::FILE_NAME).display()
            );
        }
        Ok(())
    }

    fn knows_other_controllers(&self) -> bool {
        let options = &self.options;
        options.voters.keys().any(|id| *id != options.node_id)
            || options.bootstrap_servers.iter().any(|server| ![&options.address, &options.listener].contains(&server))
            || !self.starts.known.is_empty()
    }

    /// Reads the log's entries from the index `first` on, without modifying any file.
    pub async fn entries_from(&self, first: u64) -> anyhow::Result<Vec<Entry>> {
        let fs = self.world.fs.clone();
        let store = self.store;
        let dir = store.dir(&self.options.dir);
        let cache_bytes = self.options.cache_bytes;
        let reading = self.world.spawn_blocking(move || {
            let mut entries = Vec::new();
            let mut keep = |entry: Entry| entries.extend((entry.log_id.index >= first).then_some(entry));
            store.inspect(&fs, &dir, cache_bytes, &mut keep).map(|_| entries)
        });
        reading.await.map_err(|error| refusal(&self.options.dir, &error))
    }

    /// Removes what a crash has left behind, and opens the log for writing.
    pub async fn open(self) -> anyhow::Result<(TrackedStore, Recovered, StateMachine)> {
        let Self { world, options, store, machine, .. } = self;
        let fs = world.fs.clone();
        let dir = options.dir.clone();
        let opening = world.spawn_blocking(move || {
            exclude_others(&*fs, &dir);
            snapshot::remove_unfinished(&*fs, &dir.join("snapshots"))?;
            let opened = store.open(&fs, &store.dir(&dir), options.cache_bytes)?;
            // This must come last, because the checksum in `quorum.properties` implies that `durable-end` exists.
            QuorumProperties::add_checksum(&*fs, &dir).map(|()| opened)
        });
        let (store, recovered) =
            opening.await.with_context(|| format!("the Raft log cannot be opened in {}", options.dir.display()))?;
        Ok((store, recovered, machine))
    }
}

/// Fails if the `durable-end` file has been lost, for example in an interrupted copy, because the end of the log may be
/// lost too.
///
/// Only an earlier release leaves a log without that file. Such a release is recognised by the missing checksum in
/// `quorum.properties`.
fn check_durable_end_exists(fs: &dyn Fs, dir: &Path, store: LogStoreKind) -> io::Result<()> {
    let path = store.dir(dir).join(durable_end::FILE_NAME);
    if fs.exists(&path).map_err(|error| with_path(&path, &error))? {
        return Ok(());
    }
    let properties = dir.join(quorum_properties::FILE_NAME);
    let text = read_file(fs, &properties, u64::MAX).map_err(|error| with_path(&properties, &error))?;
    if text.starts_with(b"checksum=") {
        return Err(io::Error::other(format!("{} is missing, so the Raft log may be incomplete", path.display())));
    }
    Ok(())
}

fn read_small_files(fs: &dyn Fs, dir: &Path) -> anyhow::Result<(QuorumProperties, StartsFile)> {
    let refuse = |error| refusal(dir, &error);
    let properties = QuorumProperties::read(fs, dir).map_err(refuse)?;
    let starts = StartsFile::read(fs, dir).map_err(refuse)?;

    // Without its `complete` marker, a sled database would be erased as half-created. If it has held a log, only the
    // marker was lost, so fail instead.
    let sled = LogStoreKind::Sled.dir(dir);
    let exists = |name| fs.exists(&sled.join(name)).map_err(|error| refuse(with_path(&sled, &error)));
    if properties.has_log && exists("db")? && !exists(COMPLETE)? {
        bail!(
            "{} lacks the empty file `{COMPLETE}`. Create that file if the others are intact, or else move the directory away",
            sled.display()
        );
    }
    Ok((properties, starts))
}

/// Adds the remedy for a corrupt directory to an error about a file in `dir`. A denied access, a read-only file system
/// and a full disk get none, because they leave the file intact.
pub(super) fn refusal(dir: &Path, error: &io::Error) -> anyhow::Error {
    let is_access_denied = matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem);
    if is_access_denied || is_full(error) { anyhow!("{error}") } else { with_remedy(dir, error) }
}

pub(super) fn with_remedy(dir: &Path, cause: impl std::fmt::Display) -> anyhow::Error {
    anyhow!(
        "{cause}. No file was changed. If the fault remains, move {} away and keep it. If the other controllers have a majority, \
         then run `odradek storage format --no-initial-controllers` with the cluster's ID and this config file, and start this \
         controller, which rejoins them. Otherwise run `odradek quorum recover` on a controller that is intact. If there is none, \
         run it here with `-b BROKER`, or with `--broker-config FILE` if the brokers are stopped",
        dir.display()
    )
}
