//! The logs that were set aside, in directories named `<topic>-<partition>.<unique>-stray`.
//!
//! A stray may have been copied or changed by hand, so all its records are checked when a partition takes it back. Optional files in it
//! say more: `kept.checkpoint` has the log's start, `superseded` shows that the partition has had a new log on this broker since, and
//! `moved` that the log was a replica until a reassignment removed it. A stray that is neither dispensable nor replaced by a new copy
//! stays until an operator removes it.
//!
//! **Invariant:** whoever renames or removes a stray claims it first, so only one does.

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
use crate::tail::{ReplacedFacts, TailFacts};
use crate::{checkpoints, files};

pub(super) type StrayMap = BTreeMap<(TopicIdPartition, PathBuf), StrayLog>;

/// A log that was set aside, as its files describe it.
#[derive(Clone, Debug)]
pub struct StrayLog {
    /// Its topic id is zero if the log has none that can be read.
    pub place: KeptLog,
    /// From the directory's name, in which a very long one is shortened.
    pub topic: String,
    /// Of all its files.
    pub bytes: u64,
    /// The leader epoch of the last record.
    pub last_epoch: LeaderEpoch,
    pub is_superseded: bool,
    /// It was this broker's replica until a reassignment removed that.
    pub has_moved: bool,
    /// Set if it is no whole log, but what a cut has taken out of one.
    pub tail: Option<TailFacts>,
    /// Set if its replica has begun to copy the log again.
    pub replaced: Option<ReplacedFacts>,
    /// The name of the last segment and the size of its batches, which order the logs of one leader epoch.
    last_segment: Option<(String, u64)>,
    is_claimed: bool,
}

impl StrayLog {
    fn key(&self) -> (TopicIdPartition, PathBuf) {
        (self.place.id, self.place.path.clone())
    }
}

/// The partition in the name of a directory with this suffix.
fn partition_of(name: &str, suffix: &str) -> Option<TopicPartition> {
    parse_partition(name.strip_suffix(suffix)?.rsplit_once('.')?.0)
}

impl LogDirs {
    // ---- setting aside ----

    /// Renames a log without a topic on this broker to a stray. It must not be open.
    pub fn set_aside(&self, dir: &LogDir, partition: &TopicPartition, topic_id: TopicId) -> Result<(), StorageError> {
        self.rename_to_stray(dir, dir.path.join(partition.to_string()), partition, topic_id).map(drop)
    }

    /// As [`LogDirs::set_aside`], for a log that is counted in its directory and whose offsets are known.
    pub fn set_aside_closed(&self, request: &LoadRequest, has_moved: bool) -> Result<(), StorageError> {
        let location = &request.location;
        let topic_id = request.topic_id.unwrap_or_default();
        let path = self.rename_to_stray(&location.log_dir, location.dir(), &location.partition, topic_id)?;
        self.count(&location.log_dir, -1);
        // Without the file the stray stays.
        if has_moved && write_temporary(&*self.fs, &path.join(MOVED), &[], true).is_ok() {
            let key = (TopicIdPartition { topic_id, partition: location.partition.partition }, path.clone());
            self.strays.lock().entry(key).and_modify(|stray| stray.has_moved = true);
        }
        if request.recovery.log_start > Offset::ZERO {
            // Without the file the log starts with its first segment. A full disk must not keep it in its place.
            let offsets = encode_offsets(&request.checkpoint());
            let _ = write_temporary(&*self.fs, &path.join(OFFSETS), offsets.as_bytes(), true);
        }
        Ok(())
    }

    /// As [`LogDirs::set_aside`], for a kept log.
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
        // A log that an older release has taken back still has the mark of that time.
        let _ = self.fs.remove_file(&from.join(MOVED));
        let path = departure::set_aside(&*self.fs, dir, from, partition, topic_id)?;
        if let Some(dir) = self.online_dir(dir.id) {
            self.note_stray(dir.clone(), path.clone(), partition.clone());
        }
        Ok(path)
    }

    // ---- the list ----

    /// Reads the strays of all directories anew. Operators may have added, changed or removed some.
    pub fn find_strays(&self) {
        for (dir, path, name) in self.other_dirs(|name| partition_of(name, STRAY_SUFFIX)) {
            self.note_stray(dir, path, name);
        }
        self.forget_missing_strays();
    }

    /// Forgets the strays that were removed by hand.
    pub fn forget_missing_strays(&self) {
        for stray in self.strays() {
            if !self.fs.exists(&stray.place.path).unwrap_or(true) {
                self.strays.lock().remove(&stray.key());
            }
        }
    }

    fn note_stray(&self, dir: Arc<LogDir>, path: PathBuf, name: TopicPartition) {
        let topic_id = checkpoints::read_topic_id(&*self.fs, &path).ok().flatten().unwrap_or_default();
        let last_epoch = files::last_leader_epoch(&*self.fs, &path);
        let files = file_sizes(&*self.fs, &path);
        let last_segment = files.iter().filter(|(name, _)| name.ends_with(LOG_SUFFIX)).max();
        let last_segment = last_segment
            .map(|(name, bytes)| (name.clone(), files::written_len(&*self.fs, &path.join(name)).unwrap_or(*bytes)));
        let stray = StrayLog {
            tail: TailFacts::read(&*self.fs, &path),
            replaced: ReplacedFacts::read(&*self.fs, &path),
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

    /// The strays of the usable directories, ordered by partition. Reads nothing from a disk.
    pub fn strays(&self) -> Vec<StrayLog> {
        self.strays.lock().values().filter(|stray| stray.place.dir.failure().is_none()).cloned().collect()
    }

    /// Whether a directory has a log of this name, in use or among the strays that were found.
    pub fn has_log_or_stray(&self, partition: &TopicPartition) -> bool {
        let is_it =
            |stray: &StrayLog| stray.topic == partition.topic && stray.place.id.partition == partition.partition;
        self.online().any(|dir| self.fs.exists(&dir.path.join(partition.to_string())).unwrap_or(false))
            || self.strays().iter().any(is_it)
    }

    /// The size of a directory's strays. Reads nothing from a disk.
    pub fn stray_bytes(&self, dir: &LogDir) -> u64 {
        self.strays.lock().values().filter(|stray| stray.place.dir.id == dir.id).map(|stray| stray.bytes).sum()
    }

    fn strays_of(&self, id: TopicIdPartition) -> Vec<StrayLog> {
        let strays = self.strays.lock();
        let of_partition = strays.range((id, PathBuf::new())..).take_while(|((of, _), _)| *of == id);
        of_partition.map(|(_, stray)| stray).filter(|stray| stray.place.dir.failure().is_none()).cloned().collect()
    }

    /// The partition's stray that reaches furthest. Reads nothing from a disk.
    pub fn longest_stray(&self, id: TopicIdPartition) -> Option<StrayLog> {
        self.strays_of(id).into_iter().max_by_key(|stray| (stray.last_epoch, stray.last_segment.clone()))
    }

    /// Marks the strays of a partition that gets a new log. That log may repeat their leader epochs with other records.
    pub(super) fn supersede_strays(&self, id: TopicIdPartition) {
        for stray in self.strays_of(id).into_iter().filter(|stray| !stray.is_superseded) {
            let _ = write_temporary(&*self.fs, &stray.place.path.join(SUPERSEDED), &[], true);
            self.strays.lock().entry(stray.key()).and_modify(|stray| stray.is_superseded = true);
        }
    }

    // ---- taking back and removing ----

    /// `false`: another thread has claimed it, or it is gone. Otherwise call [`LogDirs::release_stray`] afterwards.
    pub fn claim_stray(&self, stray: &StrayLog) -> bool {
        self.strays.lock().get_mut(&stray.key()).is_some_and(|known| !std::mem::replace(&mut known.is_claimed, true))
    }

    /// Ends a claim, and forgets the stray if it has left its place.
    pub fn release_stray(&self, place: &KeptLog) {
        let key = (place.id, place.path.clone());
        if self.fs.exists(&place.path).unwrap_or(true) {
            self.strays.lock().entry(key).and_modify(|stray| stray.is_claimed = false);
        } else {
            self.strays.lock().remove(&key);
        }
    }

    /// As [`LogDirs::request_of_kept`], for a stray. [`LogDirs::restore_kept`] then renames it.
    pub fn request_of_stray(&self, place: &KeptLog, partition: TopicPartition) -> Result<LoadRequest, StorageError> {
        let request = self.request_of_kept(place, partition)?;
        let recovery = Recovery { log_start: request.recovery.log_start, ..Recovery::default() };
        Ok(LoadRequest { recovery, high_watermark: Offset::ZERO, ..request })
    }

    /// Removes a claimed stray with its records. It needs no free space.
    pub fn remove_stray(&self, place: &KeptLog) -> Result<(), StorageError> {
        place.dir.check()?;
        place.dir.guard("removing", || place.path.clone(), self.fs.remove_dir_all(&place.path))
    }
}
