//! Logs that were found in the log directories and belong to no partition yet: those that are open and wait for metadata, those
//! that could not be opened, and the suspicions about each.
//!
//! A copy of a directory has the topic id of the original, so that logs are found by the names of their directories and
//! compared by topic id.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};

use odradek_broker_core::log_source::{ClosedLog, Suspicion};
use odradek_broker_storage::{LoadRequest, Log, LogDir, LogLocation, PartitionCheckpoint};
use odradek_common::{LeaderEpoch, Offset, TopicId, TopicIdPartition, TopicPartition, Uuid};
use parking_lot::Mutex;

use crate::partition::{Partition, reach};

#[derive(Default)]
pub struct FoundLogs {
    /// Logs that were opened at the start and that metadata has not claimed yet.
    unclaimed: Mutex<HashMap<TopicPartition, Log>>,
    /// Logs that are not open: there was no room, they cannot be read, or several directories have the partition. Each is
    /// opened later with its records, and not made anew.
    unopened: Mutex<BTreeMap<TopicPartition, Vec<LoadRequest>>>,
    /// Taken after the others.
    suspicions: Mutex<HashMap<TopicIdPartition, Suspicion>>,
    /// Strays that are back in place to compete for the leadership, and not open yet.
    adopted: Mutex<BTreeSet<TopicIdPartition>>,
    /// Rises after a change of [`FoundLogs::checkpoints`] that no partition's own line makes up for.
    line_changes: AtomicU64,
}

fn is_of(request: &LoadRequest, topic_id: TopicId) -> bool {
    request.topic_id.is_none_or(|id| id == topic_id)
}

impl FoundLogs {
    /// Whether the directories had a log of this partition: of this name and this topic.
    pub fn has(&self, partition: &Partition) -> bool {
        self.is_open(partition) || !self.closed(partition).is_empty()
    }

    /// The log directory that holds the partition's log, or did when it was found.
    pub fn dir_of(&self, partition: &Partition) -> Option<Uuid> {
        let open = || self.unclaimed.lock().get(&partition.name).map(|log| log.log_dir().id);
        let closed = || Some(self.closed(partition).first()?.location.log_dir.id);
        partition.saved_dir().map(|dir| dir.id).or_else(open).or_else(closed)
    }

    // ---- open logs ----

    pub fn add_open(&self, log: Log) {
        self.unclaimed.lock().insert(log.partition().clone(), log);
    }

    /// Whether the partition's log is open and waits for it.
    pub fn is_open(&self, partition: &Partition) -> bool {
        self.unclaimed.lock().get(&partition.name).is_some_and(|log| log.topic_id() == partition.id.topic_id)
    }

    /// Hands the partition its open log.
    pub fn claim(&self, partition: &Partition) -> Option<Log> {
        self.take_open(&partition.name, partition.id.topic_id)
    }

    pub fn take_open(&self, name: &TopicPartition, topic_id: TopicId) -> Option<Log> {
        let mut unclaimed = self.unclaimed.lock();
        // The directory's name alone would do for another topic of that name.
        unclaimed.get(name).filter(|log| log.topic_id() == topic_id)?;
        let claimed = unclaimed.remove(name);
        if unclaimed.is_empty() {
            // Its table has had room for every log.
            unclaimed.shrink_to_fit();
        }
        claimed
    }

    /// The last leader epoch and the end of the open log that waits for the partition.
    pub fn reach(&self, partition: &Partition) -> Option<(LeaderEpoch, Offset)> {
        self.unclaimed.lock().get(&partition.name).map(reach)
    }

    /// The log directories of open logs whose files are not checked yet.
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

    /// The partition's logs that are not open. A log of another topic of this name is none of them.
    pub fn closed(&self, partition: &Partition) -> Vec<LoadRequest> {
        self.closed_of(&partition.name, partition.id.topic_id)
    }

    pub fn closed_of(&self, name: &TopicPartition, topic_id: TopicId) -> Vec<LoadRequest> {
        let mut found = self.unopened.lock().get(name).cloned().unwrap_or_default();
        found.retain(|request| is_of(request, topic_id));
        found
    }

    /// As [`FoundLogs::closed`], as far as it decides where the partition's log comes from.
    pub fn closed_facts(&self, partition: &Partition) -> Vec<ClosedLog> {
        let closed = self.closed(partition).into_iter();
        let fact = |LoadRequest { location: LogLocation { log_dir, .. }, .. }| ClosedLog {
            log_dir: log_dir.id,
            is_online: log_dir.failure().is_none(),
        };
        closed.map(fact).collect()
    }

    /// The name's logs are open or set aside.
    pub fn remove_closed(&self, name: &TopicPartition) {
        self.unopened.lock().remove(name);
        self.note_line_change();
    }

    /// Forgets the closed logs of a partition that is gone.
    pub fn forget_closed(&self, name: &TopicPartition, topic_id: TopicId) {
        let mut unopened = self.unopened.lock();
        let Some(requests) = unopened.get_mut(name) else { return };
        requests.retain(|request| !is_of(request, topic_id));
        if requests.is_empty() {
            unopened.remove(name);
        }
        self.note_line_change();
    }

    /// Looks at the partition's closed logs again: people may have mended a damaged one, or taken a copy away.
    pub fn refresh_closed(&self, partition: &Partition) {
        let mut found = self.closed(partition);
        if found.len() < 2 && found.iter().all(|request| request.fault.is_none()) {
            return;
        }
        found.iter_mut().for_each(LoadRequest::look_again);
        // The last one stays even if it is gone: a log that is missing without a trace is lost.
        if found.iter().any(LoadRequest::is_there) {
            found.retain(LoadRequest::is_there);
        }
        let mut unopened = self.unopened.lock();
        let Some(known) = unopened.get_mut(&partition.name) else { return };
        known.retain(|request| !is_of(request, partition.id.topic_id));
        known.extend(found);
    }

    /// The directories with logs that were not recovered since a crash. A mark of a clean stop would vouch for them.
    pub fn unproven_dirs(&self) -> BTreeSet<Uuid> {
        let unopened = self.unopened.lock();
        let unproven = unopened.values().flatten().filter(|request| !request.recovery.clean);
        unproven.map(|request| request.location.log_dir.id).collect()
    }

    // ---- suspicions ----

    pub fn suspect(&self, id: TopicIdPartition, suspicion: Suspicion) {
        self.suspicions.lock().insert(id, suspicion);
    }

    /// Suspects that the log is missing, unless it is known to be short.
    pub fn suspect_missing(&self, id: TopicIdPartition) {
        let mut suspicions = self.suspicions.lock();
        if !matches!(suspicions.get(&id), Some(Suspicion::Short { .. })) {
            suspicions.insert(id, Suspicion::Missing);
        }
    }

    pub fn suspicion(&self, id: TopicIdPartition) -> Option<Suspicion> {
        self.suspicions.lock().get(&id).copied()
    }

    /// The partition's log is open. Unless the partition `is_current`, the suspicion may be that of its successor, and stays.
    pub fn trust(&self, id: TopicIdPartition, is_current: impl FnOnce() -> bool) {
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

    // ---- all of them ----

    /// The lines that a directory's checkpoints keep for logs that no partition has yet.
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
            // Until the controller knows of the loss, the next start is to find it, too.
            line.high_watermark = high_watermark;
        }
        line
    }

    /// Counts a departing log among the closed ones until it is renamed. The checkpoints then have its offsets, with a suspicion of
    /// lost records, and no mark of a clean stop vouches for it.
    pub fn add_departing(&self, log: &Log) {
        self.add_closed(LoadRequest { high_watermark: self.checkpoint(log).high_watermark, ..log.request() });
    }

    /// The names and ids of all logs.
    pub fn identities(&self) -> BTreeSet<(TopicPartition, TopicId)> {
        let mut all: BTreeSet<_> =
            self.unclaimed.lock().iter().map(|(name, log)| (name.clone(), log.topic_id())).collect();
        let unopened = self.unopened.lock();
        all.extend(unopened.values().flatten().filter_map(|it| Some((it.location.partition.clone(), it.topic_id?))));
        all
    }

    /// Takes out the logs that are not this broker's, by the names of their directories and the topic ids in them.
    pub fn take_strays(&self, is_ours: impl Fn(&TopicPartition, Option<TopicId>) -> bool) -> Vec<LoadRequest> {
        let mut unclaimed = self.unclaimed.lock();
        let mut strays: Vec<_> = unclaimed
            .extract_if(|name, log| !is_ours(name, Some(log.topic_id())))
            .map(|(_, log)| log.request())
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
