//! The claims that this broker has written to the store, and that may have lost to the claim of another broker.
//!
//! Only its author can delete a claim that has lost, because other brokers cannot tell it from the claim of a cluster that was just
//! restored. A broker therefore notes each claim in its log directories before it writes it, and so remembers it after a crash.

use std::collections::BTreeSet;
use std::path::PathBuf;

use odradek_common::Uuid;
use odradek_common::fs::{read_file, write_file_atomically};
use odradek_common::remote::StoreError;
use odradek_common::time::Instant;
use odradek_remote::{incarnation_prefix, owner_incarnation, owner_key};

use super::RemoteContext;
use super::bucket::{Bucket, StoreAccess};

/// It has the key of one claim on each line, and exists only until those that have lost are deleted.
const FILE: &str = "remote-claim-proposals";
const FILE_BYTES_MAX: u64 = 1 << 20;

pub(super) struct ClaimProposals<'a> {
    context: &'a RemoteContext,
    incarnations: BTreeSet<Uuid>,
    /// No write of a claim has begun after this time.
    written_at: Instant,
}

impl<'a> ClaimProposals<'a> {
    /// Reads the proposals of earlier processes.
    pub async fn load(context: &'a RemoteContext) -> Self {
        let fs = context.world.fs.clone();
        let paths = paths(context);
        let read = move || Vec::from_iter(paths.iter().filter_map(|path| read_file(&*fs, path, FILE_BYTES_MAX).ok()));
        let files = context.world.on_disk(read).await.concat();
        let incarnations = String::from_utf8_lossy(&files).lines().filter_map(owner_incarnation).collect();
        Self { context, incarnations, written_at: context.world.instant() }
    }

    pub fn is_empty(&self) -> bool {
        self.incarnations.is_empty()
    }

    /// Call before each attempt to write the claim.
    pub async fn note(&mut self, incarnation: Uuid) {
        if self.incarnations.insert(incarnation) {
            self.store().await;
        }
        self.written_at = self.context.world.instant();
    }

    /// Deletes the claims that have lost to `committed`. A write may land after its deletion, so each call repeats the deletion until
    /// that has become impossible.
    pub async fn withdraw(&mut self, bucket: &Bucket, committed: Uuid) -> Result<(), StoreError> {
        if self.is_empty() {
            return Ok(());
        }
        let has_landed = self.context.world.instant().saturating_since(self.written_at) > bucket.landing_time();
        self.incarnations.remove(&committed);
        for incarnation in &self.incarnations {
            // The log directory may be a copy from a cluster in which this claim has won.
            let mut objects = bucket.store.list(&incarnation_prefix(*incarnation));
            if bucket.ask(StoreAccess::List, objects.next()).await?.is_empty() {
                bucket.ask(StoreAccess::Delete, bucket.store.delete(vec![owner_key(*incarnation)])).await?;
            }
        }
        if has_landed || self.is_empty() {
            self.incarnations.clear();
            self.store().await;
        }
        Ok(())
    }

    /// Errors are ignored, because a full disk needs its uploads to begin. At worst, a crash then leaves an unused claim in the store.
    async fn store(&self) {
        let fs = self.context.world.fs.clone();
        let paths = paths(self.context);
        let text = String::from_iter(self.incarnations.iter().map(|incarnation| owner_key(*incarnation) + "\n"));
        let write = move || {
            for path in &paths {
                let _ = if text.is_empty() {
                    fs.remove_file(path)
                } else {
                    write_file_atomically(&*fs, path, text.as_bytes())
                };
            }
        };
        self.context.world.on_disk(write).await;
    }
}

fn paths(context: &RemoteContext) -> Vec<PathBuf> {
    context.dirs.online().map(|dir| dir.path.join(FILE)).collect()
}
