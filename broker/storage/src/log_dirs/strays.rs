//! Stray logs, which were set aside in directories named `<topic>-<partition>.<unique>-stray`.
//!
//! A stray may have been copied or edited by hand, so all its records are verified when a partition adopts it. It may
//! contain these files:
//! - `kept.checkpoint` has the log start offset.
//! - `superseded` shows that this broker has since created a new log for the partition.
//! - `moved` shows that the log was a replica until a reassignment removed it.
//!
//! The broker deletes some strays automatically. The others stay until they are adopted or an operator removes them.
//!
//! **Invariant:** a thread claims a stray before it renames or removes it, so that only one does.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use odradek_common::fs::write_temporary;
use odradek_common::{LeaderEpoch, Offset, TopicId, TopicIdPartition, TopicPartition};

use super::kept::{MOVED, OFFSETS, SUPERSEDED, encode_offsets, file_sizes};
use super::{KeptLog, LogDirs};
use crate::error::StorageError;
use crate::log::{LoadRequest, departure};
use crate::log_dir::LogDir;
use crate::names::{KEPT_SUFFIX, STRAY_SUFFIX, parse_partition};
use crate::recovery::Recovery;
use crate::segment::LOG_SUFFIX;
use crate::tail::{ReplacedLogInfo, TailInfo};
use crate::{checkpoints, files};

pub(super) type StrayMap = BTreeMap<(TopicIdPartition, PathBuf), StrayLog>;

/// A log that was set aside, as its files describe it.
#[derive(Clone, Debug)]
pub struct StrayLog {
    /// The stray's directory. Its topic ID is zero if the log has no readable one.
    pub place: KeptLog,
    /// The topic name from the directory's name, in which a very long one is shortened.
    pub topic: String,
    /// The total size of the stray's files.
    pub bytes: u64,
    /// The latest epoch in the stray's `leader-epoch-checkpoint`, or `LeaderEpoch::NONE` if it has no readable one.
    pub last_epoch: LeaderEpoch,
    pub is_superseded: bool,
    /// True if the log was this broker's replica until a reassignment removed it.
    pub has_moved: bool,
    /// True if the stray may have a file with records that were given up, which no replica has.
    pub may_have_lost_files: bool,
    /// Set if the stray is not a whole log, but the records that a truncation has removed from one.
    pub tail: Option<TailInfo>,
    /// Set if the stray is the old log of a replica that has begun to copy the partition again.
    pub replaced: Option<ReplacedLogInfo>,
    /// The file name and written size of the last segment, which decide between strays that end in the same leader
    /// epoch.
    last_segment: Option<(String, u64)>,
    is_claimed: bool,
}

impl StrayLog {
    fn key(&self) -> (TopicIdPartition, PathBuf) {
        (self.place.id, self.place.path.clone())
    }
}

/// Parses the partition from a directory name of the form `<topic>-<partition>.<unique><suffix>`.
fn partition_of(name: &str, suffix: &str) -> Option<TopicPartition> {
    parse_partition(name.strip_suffix(suffix)?.rsplit_once('.')?.0)
}

impl LogDirs {
    // ---- setting aside ----

    /// Returns true if a log of this partition may have a file with records that were given up.
    pub fn may_have_lost_files(&self, partition: &TopicPartition) -> bool {
        self.online().any(|dir| departure::may_have_lost_files(&*self.fs, &dir.path.join(partition.to_string())))
    }

    /// Durably renames a log to `-stray`. The log must not be open.
    pub fn set_aside(&self, dir: &LogDir, partition: &TopicPartition, topic_id: TopicId) -> Result<(), StorageError> {
        self.rename_to_stray(dir, dir.path.join(partition.to_string()), partition, topic_id).map(drop)
    }

    /// Like [`LogDirs::set_aside`], for a closed log that counts towards its directory and whose offsets are known.
    /// `has_moved` means that a reassignment has removed this replica. Returns the log's new path, or `None` for an
    /// empty directory, which a failed creation leaves, and which is removed instead.
    pub fn set_aside_closed(&self, request: &LoadRequest, has_moved: bool) -> Result<Option<PathBuf>, StorageError> {
        let location = &request.location;
        let is_empty = self.fs.read_dir(&location.dir()).is_ok_and(|entries| entries.is_empty());
        if is_empty && self.fs.remove_dir_all(&location.dir()).is_ok() {
            self.count(&location.log_dir, -1);
            return Ok(None);
        }

        let topic_id = request.topic_id.unwrap_or_default();
        let path = self.rename_to_stray(&location.log_dir, location.dir(), &location.partition, topic_id)?;
        self.count(&location.log_dir, -1);
        // If the `moved` marker cannot be written, the stray is merely kept rather than deleted automatically.
        if has_moved && write_temporary(&*self.fs, &path.join(MOVED), &[], true).is_ok() {
            let key = (TopicIdPartition { topic_id, partition: location.partition.partition }, path.clone());
            self.strays.lock().entry(key).and_modify(|stray| stray.has_moved = true);
        }
        if request.recovery.log_start > Offset::ZERO {
            // A failed write is ignored, because a full disk must not block setting the log aside. If it is adopted, it
            // then starts at its first segment.
            let offsets = encode_offsets(&request.checkpoint());
            let _ = write_temporary(&*self.fs, &path.join(OFFSETS), offsets.as_bytes(), true);
        }
        Ok(Some(path))
    }

    /// Like [`LogDirs::set_aside`], for the kept log of a deleted topic.
    pub fn set_aside_kept(&self, log: &KeptLog) -> Result<(), StorageError> {
        let named = log.path.file_name().and_then(|name| partition_of(name.to_str()?, KEPT_SUFFIX));
        let partition = named.unwrap_or_else(|| TopicPartition::new("unnamed", log.id.partition.0));
        self.rename_to_stray(&log.dir, log.path.clone(), &partition, log.id.topic_id).map(drop)
    }

    fn rename_to_stray(
        &self,
        dir: &LogDir,
        from: PathBuf,
        partition: &TopicPartition,
        topic_id: TopicId,
    ) -> Result<PathBuf, StorageError> {
        dir.check()?;
        // A log that an older release adopted from a stray may still have an outdated `moved` marker.
        let _ = self.fs.remove_file(&from.join(MOVED));
        let path = departure::set_aside(&*self.fs, dir, from, partition, topic_id)?;
        if let Some(dir) = self.online_dir(dir.id) {
            self.register_stray(dir.clone(), path.clone(), partition.clone());
        }
        Ok(path)
    }

    // ---- the list ----

    /// Rescans all directories for strays, because operators may have added, changed or removed some.
    pub fn find_strays(&self) {
        for (dir, path, name) in self.other_dirs(|name| partition_of(name, STRAY_SUFFIX)) {
            self.register_stray(dir, path, name);
        }
        self.forget_missing_strays();
    }

    /// Drops strays that were deleted by hand from the in-memory list.
    pub fn forget_missing_strays(&self) {
        for stray in self.strays() {
            if !self.fs.exists(&stray.place.path).unwrap_or(true) {
                self.strays.lock().remove(&stray.key());
            }
        }
    }

    fn register_stray(&self, dir: Arc<LogDir>, path: PathBuf, name: TopicPartition) {
        let topic_id = checkpoints::read_topic_id(&*self.fs, &path).ok().flatten().unwrap_or_default();
        let last_epoch = files::last_leader_epoch(&*self.fs, &path);
        let files = file_sizes(&*self.fs, &path);
        let last_segment = files.iter().filter(|(name, _)| name.ends_with(LOG_SUFFIX)).max();
        let last_segment = last_segment
            .map(|(name, bytes)| (name.clone(), files::written_len(&*self.fs, &path.join(name)).unwrap_or(*bytes)));

        let stray = StrayLog {
            tail: TailInfo::read(&*self.fs, &path),
            replaced: ReplacedLogInfo::read(&*self.fs, &path),
            may_have_lost_files: departure::may_have_lost_files(&*self.fs, &path),
            place: KeptLog { id: TopicIdPartition { topic_id, partition: name.partition }, dir, path },
            topic: name.topic,
            bytes: files.iter().map(|(_, bytes)| bytes).sum(),
            last_epoch,
            is_superseded: files.iter().any(|(name, _)| name == SUPERSEDED),
            has_moved: files.iter().any(|(name, _)| name == MOVED),
            last_segment,
            is_claimed: false,
        };

        if let Some(replaced) = stray.replaced {
            let id = TopicIdPartition { topic_id: replaced.topic_id, partition: name.partition };
            stray.place.dir.resume_copy(id, stray.bytes);
        }

        let mut strays = self.strays.lock();
        let is_claimed = strays.get(&stray.key()).is_some_and(|known| known.is_claimed);
        strays.insert(stray.key(), StrayLog { is_claimed, ..stray });
    }

    /// Returns the strays of the online directories, ordered by partition, without disk access.
    pub fn strays(&self) -> Vec<StrayLog> {
        self.strays.lock().values().filter(|stray| stray.place.dir.failure().is_none()).cloned().collect()
    }

    /// Returns true if an online directory has a log of this partition name, either in use or as a known stray. A stray
    /// whose topic name was shortened is not found.
    pub fn has_log_or_stray(&self, partition: &TopicPartition) -> bool {
        let is_it =
            |stray: &StrayLog| stray.topic == partition.topic && stray.place.id.partition == partition.partition;
        self.online().any(|dir| self.fs.exists(&dir.path.join(partition.to_string())).unwrap_or(false))
            || self.strays().iter().any(is_it)
    }

    /// Returns the total size of a directory's strays, without disk access.
    pub fn stray_bytes(&self, dir: &LogDir) -> u64 {
        self.strays.lock().values().filter(|stray| stray.place.dir.id == dir.id).map(|stray| stray.bytes).sum()
    }

    fn strays_of(&self, id: TopicIdPartition) -> Vec<StrayLog> {
        let strays = self.strays.lock();
        let of_partition = strays.range((id, PathBuf::new())..).take_while(|((of, _), _)| *of == id);
        of_partition.map(|(_, stray)| stray).filter(|stray| stray.place.dir.failure().is_none()).cloned().collect()
    }

    /// Returns the partition's stray with the latest records, by leader epoch and then by last segment, without disk
    /// access.
    pub fn longest_stray(&self, id: TopicIdPartition) -> Option<StrayLog> {
        self.strays_of(id).into_iter().max_by_key(|stray| (stray.last_epoch, stray.last_segment.clone()))
    }

    /// Marks a partition's strays as superseded because it gets a new log, which may reuse their leader epochs for
    /// other records.
    pub(super) fn supersede_strays(&self, id: TopicIdPartition) {
        for stray in self.strays_of(id).into_iter().filter(|stray| !stray.is_superseded) {
            let _ = write_temporary(&*self.fs, &stray.place.path.join(SUPERSEDED), &[], true);
            self.strays.lock().entry(stray.key()).and_modify(|stray| stray.is_superseded = true);
        }
    }

    // ---- adopting and removing ----

    /// Claims a stray for renaming or removal. Returns `false` if another thread has claimed it or it no longer exists.
    /// Otherwise call [`LogDirs::release_stray`] afterwards.
    pub fn claim_stray(&self, stray: &StrayLog) -> bool {
        self.strays.lock().get_mut(&stray.key()).is_some_and(|known| !std::mem::replace(&mut known.is_claimed, true))
    }

    /// Releases the claim on a stray, and drops it from the list if its directory no longer exists.
    pub fn release_stray(&self, place: &KeptLog) {
        let key = (place.id, place.path.clone());
        if self.fs.exists(&place.path).unwrap_or(true) {
            self.strays.lock().entry(key).and_modify(|stray| stray.is_claimed = false);
        } else {
            self.strays.lock().remove(&key);
        }
    }

    /// Like [`LogDirs::request_of_kept`], for a stray, of which all records are scanned. [`LogDirs::restore_kept`] then
    /// renames it.
    pub fn request_of_stray(&self, place: &KeptLog, partition: TopicPartition) -> Result<LoadRequest, StorageError> {
        let request = self.request_of_kept(place, partition)?;
        let recovery = Recovery { log_start: request.recovery.log_start, ..Recovery::default() };
        Ok(LoadRequest { recovery, high_watermark: Offset::ZERO, ..request })
    }

    /// Permanently deletes a claimed stray and its records. This works on a full disk.
    pub fn remove_stray(&self, place: &KeptLog) -> Result<(), StorageError> {
        place.dir.check()?;
        place.dir.guard("removing", || place.path.clone(), self.fs.remove_dir_all(&place.path))
    }
}
