//! The logs that were found in the log directories and that no partition has claimed yet: open ones that wait for the
//! metadata, and ones that could not be opened. The module also tracks which logs are suspected to be missing or
//! incomplete.
//!
//! Logs are looked up by directory name and then checked by topic ID, because a copied directory has the same topic ID
//! as its original.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use odradek_broker_core::log_source::{ClosedLog, Suspicion};
use odradek_broker_storage::{LoadRequest, Log, LogDir, LogLocation, PartitionCheckpoint};
use odradek_common::{LeaderEpoch, Offset, TopicId, TopicIdPartition, TopicPartition, Uuid};
use parking_lot::Mutex;

use crate::partition::{Partition, reach};

#[derive(Default)]
pub struct FoundLogs {
    /// The open logs that no partition has claimed yet. Most were opened at startup.
    unclaimed: Mutex<HashMap<TopicPartition, Log>>,
    /// The logs that are not open because the disk was full, they are unreadable or have no topic ID, or several
    /// directories contain the partition, or because they have failed or were restored and wait to be opened again.
    /// They must later be opened with their records, not recreated empty. Logs that are leaving service to be kept or
    /// set aside are listed here too, until they are renamed.
    unopened: Mutex<BTreeMap<TopicPartition, Vec<LoadRequest>>>,
    /// The partitions whose logs may be missing or incomplete. This lock is taken after the others.
    suspicions: Mutex<HashMap<TopicIdPartition, Suspicion>>,
    /// Strays that have been moved back into place to compete in a leader election, and are not open yet.
    adopted: Mutex<BTreeSet<TopicIdPartition>>,
    /// Counts the changes of [`FoundLogs::checkpoints`] after which the checkpoint files must be rebuilt from all logs.
    line_changes: AtomicU64,
    /// After a power failure, the partitions that have had committed records and have left no directory. Other logs may be
    /// missing because their creation had not reached the disk.
    pub used_before_power_failure: OnceLock<BTreeSet<TopicPartition>>,
}

fn is_of(request: &LoadRequest, topic_id: TopicId) -> bool {
    request.topic_id.is_none_or(|id| id == topic_id)
}

impl FoundLogs {
    /// Returns true if a log with this partition's name, and with its topic ID or none, was found, open or not.
    pub fn has(&self, partition: &Partition) -> bool {
        self.is_open(partition) || !self.closed(partition).is_empty()
    }

    /// Returns the log directory that holds the partition's log, or held it when it was found.
    pub fn dir_of(&self, partition: &Partition) -> Option<Uuid> {
        let open = || self.unclaimed.lock().get(&partition.name).map(|log| log.log_dir().id);
        let closed = || Some(self.closed(partition).first()?.location.log_dir.id);
        partition.saved_dir().map(|dir| dir.id).or_else(open).or_else(closed)
    }

    // ---- open logs ----

    pub fn add_open(&self, log: Log) {
        self.unclaimed.lock().insert(log.partition().clone(), log);
    }

    /// Returns true if the partition's log is open and waiting to be claimed.
    pub fn is_open(&self, partition: &Partition) -> bool {
        self.unclaimed.lock().get(&partition.name).is_some_and(|log| log.topic_id() == partition.id.topic_id)
    }

    /// Removes and returns the partition's open log.
    pub fn claim(&self, partition: &Partition) -> Option<Log> {
        self.take_open(&partition.name, partition.id.topic_id)
    }

    pub fn take_open(&self, name: &TopicPartition, topic_id: TopicId) -> Option<Log> {
        let mut unclaimed = self.unclaimed.lock();
        // Check the topic ID, because the directory may belong to another topic of the same name.
        unclaimed.get(name).filter(|log| log.topic_id() == topic_id)?;
        let claimed = unclaimed.remove(name);
        if unclaimed.is_empty() {
            // Free the table, which was sized for all of the broker's logs.
            unclaimed.shrink_to_fit();
        }
        claimed
    }

    /// Returns the last leader epoch and the end offset of the partition's unclaimed open log.
    pub fn reach(&self, partition: &Partition) -> Option<(LeaderEpoch, Offset)> {
        self.unclaimed.lock().get(&partition.name).map(reach)
    }

    /// Returns the directories that contain open logs whose files have not been checked yet.
    pub fn unchecked_dirs(&self) -> BTreeSet<Uuid> {
        self.unclaimed.lock().values().filter(|log| log.is_unchecked()).map(|log| log.log_dir().id).collect()
    }

    /// Runs `work` on each open log.
    pub fn for_each_open(&self, work: impl FnMut(&mut Log)) {
        self.unclaimed.lock().values_mut().for_each(work);
    }

    // ---- logs that are not open ----

    pub fn add_closed(&self, request: LoadRequest) {
        self.unopened.lock().entry(request.location.partition.clone()).or_default().push(request);
        self.note_line_change();
    }

    /// Returns the partition's logs that are not open, excluding those of other topics with the same name.
    pub fn closed(&self, partition: &Partition) -> Vec<LoadRequest> {
        self.closed_of(&partition.name, partition.id.topic_id)
    }

    pub fn closed_of(&self, name: &TopicPartition, topic_id: TopicId) -> Vec<LoadRequest> {
        let mut found = self.unopened.lock().get(name).cloned().unwrap_or_default();
        found.retain(|request| is_of(request, topic_id));
        found
    }

    /// Like [`FoundLogs::closed`], but returns only the facts that `log_source::decide` needs.
    pub fn closed_facts(&self, partition: &Partition) -> Vec<ClosedLog> {
        let closed = self.closed(partition).into_iter();
        let fact = |LoadRequest { location: LogLocation { log_dir, .. }, .. }| ClosedLog {
            log_dir: log_dir.id,
            is_online: log_dir.failure().is_none(),
        };
        closed.map(fact).collect()
    }

    /// Removes all closed logs with this name, after they have been opened or set aside.
    pub fn remove_closed(&self, name: &TopicPartition) {
        self.unopened.lock().remove(name);
        self.note_line_change();
    }

    /// Removes the closed logs with this name, and with this topic ID or none.
    pub fn remove_closed_of(&self, name: &TopicPartition, topic_id: TopicId) {
        let mut unopened = self.unopened.lock();
        let Some(requests) = unopened.get_mut(name) else { return };
        requests.retain(|request| !is_of(request, topic_id));
        if requests.is_empty() {
            unopened.remove(name);
        }
        self.note_line_change();
    }

    /// Inspects the partition's closed logs on disk again if one was unreadable or there are several, because an
    /// operator may have repaired it or removed a duplicate.
    pub fn refresh_closed(&self, partition: &Partition) {
        let mut found = self.closed(partition);
        if found.len() < 2 && found.iter().all(|request| request.fault.is_none()) {
            return;
        }
        found.iter_mut().for_each(LoadRequest::retry_read);
        // If all have disappeared, keep their entries. Without any, the log would be treated as lost.
        if found.iter().any(LoadRequest::may_exist) {
            found.retain(LoadRequest::may_exist);
        }
        let mut unopened = self.unopened.lock();
        let Some(known) = unopened.get_mut(&partition.name) else { return };
        known.retain(|request| !is_of(request, partition.id.topic_id));
        known.extend(found);
    }

    /// Returns the directories with logs that have not been recovered since a crash. They must not get a clean shutdown
    /// marker, which would let those logs skip recovery.
    pub fn unrecovered_dirs(&self) -> BTreeSet<Uuid> {
        let unopened = self.unopened.lock();
        let unproven = unopened.values().flatten().filter(|request| !request.recovery.clean);
        unproven.map(|request| request.location.log_dir.id).collect()
    }

    // ---- suspicions ----

    pub fn suspect(&self, id: TopicIdPartition, suspicion: Suspicion) {
        self.suspicions.lock().insert(id, suspicion);
    }

    /// Marks the log as missing, unless it is already known to be incomplete.
    pub fn suspect_missing(&self, id: TopicIdPartition) {
        let mut suspicions = self.suspicions.lock();
        if !matches!(suspicions.get(&id), Some(Suspicion::Short { .. })) {
            suspicions.insert(id, Suspicion::Missing);
        }
    }

    pub fn suspicion(&self, id: TopicIdPartition) -> Option<Suspicion> {
        self.suspicions.lock().get(&id).copied()
    }

    /// Clears the suspicion after a partition's log has been opened. If `is_current` is false, the suspicion may
    /// concern a newer instance of the partition, and is kept.
    pub fn clear_suspicion(&self, id: TopicIdPartition, is_current: impl FnOnce() -> bool) {
        let mut suspicions = self.suspicions.lock();
        if suspicions.contains_key(&id) && is_current() {
            suspicions.remove(&id);
        }
    }

    pub fn note_adopted(&self, id: TopicIdPartition) {
        self.adopted.lock().insert(id);
    }

    pub fn take_adopted(&self, id: TopicIdPartition) -> bool {
        self.adopted.lock().remove(&id)
    }

    // ---- open and closed logs ----

    /// Returns the checkpoint lines of the unclaimed logs in `dir`.
    pub fn checkpoints(&self, dir: &LogDir) -> Vec<PartitionCheckpoint> {
        let unclaimed = self.unclaimed.lock();
        let of_dir = unclaimed.values().filter(|log| log.log_dir().id == dir.id);
        let mut lines: Vec<PartitionCheckpoint> = of_dir.map(|log| self.checkpoint(log)).collect();
        drop(unclaimed);
        let unopened = self.unopened.lock();
        let of_dir = unopened.values().flatten().filter(|request| request.location.log_dir.id == dir.id);
        lines.extend(of_dir.map(LoadRequest::checkpoint));
        lines
    }

    pub fn line_changes(&self) -> u64 {
        self.line_changes.load(Ordering::Acquire)
    }

    fn note_line_change(&self) {
        self.line_changes.fetch_add(1, Ordering::Release);
    }

    fn checkpoint(&self, log: &Log) -> PartitionCheckpoint {
        let mut line = log.checkpoint();
        let id = TopicIdPartition { topic_id: log.topic_id(), partition: log.partition().partition };
        if let Some(Suspicion::Short { high_watermark }) = self.suspicion(id) {
            // Keep the old high watermark until the controller has been notified, so that a restart detects the loss
            // again.
            line.high_watermark = high_watermark;
        }
        line
    }

    /// Lists a log that is leaving service among the closed ones until its directory is renamed. The checkpoints then
    /// keep its offsets, including any evidence of lost records, and no clean shutdown marker covers it.
    pub fn add_departing(&self, log: &Log) {
        self.add_closed(LoadRequest { high_watermark: self.checkpoint(log).high_watermark, ..log.reopen_request() });
    }

    /// Returns the name and topic ID of every found log that has a topic ID.
    pub fn identities(&self) -> BTreeSet<(TopicPartition, TopicId)> {
        let mut all: BTreeSet<_> =
            self.unclaimed.lock().iter().map(|(name, log)| (name.clone(), log.topic_id())).collect();
        let unopened = self.unopened.lock();
        all.extend(unopened.values().flatten().filter_map(|it| Some((it.location.partition.clone(), it.topic_id?))));
        all
    }

    /// Removes and returns the logs that `is_ours` rejects, given their directory name and topic ID.
    pub fn take_strays(&self, is_ours: impl Fn(&TopicPartition, Option<TopicId>) -> bool) -> Vec<LoadRequest> {
        let mut unclaimed = self.unclaimed.lock();
        let mut strays: Vec<_> = unclaimed
            .extract_if(|name, log| !is_ours(name, Some(log.topic_id())))
            .map(|(_, log)| log.reopen_request())
            .collect();
        drop(unclaimed);
        let mut unopened = self.unopened.lock();
        for (name, requests) in unopened.iter_mut() {
            strays.extend(requests.extract_if(.., |request| !is_ours(name, request.topic_id)));
        }
        unopened.retain(|_, requests| !requests.is_empty());
        self.note_line_change();
        strays
    }
}
