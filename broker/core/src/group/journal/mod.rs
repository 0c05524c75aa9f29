//! The journal of rebalances: for each group the causes of its last rebalances, their duration, and the partitions that
//! moved.
//!
//! The coordinator's decisions report the causes ([`Cause`]). The moves are derived from the changes themselves: for
//! consumer groups from the records as they are replayed, and for classic groups from the assignments before and after
//! ([`ClassicEvent`]). An entry lasts from the first cause until the group is stable or empty again, however many
//! epochs that takes, unless a further cause arrives after five minutes. Share groups and streams groups count as
//! consumer groups here.
//!
//! The journal is kept only in the coordinator's memory, because Kafka's format of `__consumer_offsets` has no place
//! for it. It starts empty whenever the coordinator loads, and reports that time. Groups without activity since then
//! have no journal.
//!
//! **Invariant:** the size of the closed entries is bounded. Configs limit a group's entries and bytes, the memory
//! budget limits a shard's total bytes, and constants limit an entry's causes, moves and texts. No decision depends on
//! the journal.

mod entry;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use odradek_common::TopicId;
use odradek_common::time::Now;
use odradek_wire::{ConsumerProtocolAssignment, decode_versioned_up_to};

use self::entry::MovedPartition;
pub use self::entry::{Cause, CauseKind, PartitionMove, RebalanceEntry, RebalanceHistory, RebalanceOutcome};
use super::topics::GroupTopics;

/// The `detail` text of most [`CauseKind::Topics`] causes.
pub const TOPICS_CHANGED: &str = "subscribed topics were created, changed or deleted";

/// The maximum number of causes that a rebalance entry lists. Further ones are only counted.
const CAUSES_MAX: usize = 16;
/// The maximum number of moves that a rebalance entry lists. A move covers one topic and one pair of members.
const MOVES_MAX: usize = 32;
/// The maximum number of partitions across all moves that a rebalance entry lists.
const PARTITIONS_MAX: usize = 256;
/// The maximum length of an ID or a reason, in characters. Clients choose these texts, and may send kilobytes.
const TEXT_MAX: usize = 128;
/// The age after which a further cause closes a rebalance entry and starts a new one, even though the group has not
/// stabilised.
const ENTRY_MS_MAX: i64 = 5 * 60 * 1_000;
/// The estimated memory of an entry, cause or move, excluding its strings but including allocator overhead.
const OVERHEAD_BYTES: usize = 128;

/// A rebalance event that a classic group reports to its journal.
#[derive(Clone, Debug)]
pub enum ClassicEvent {
    /// A cause of a rebalance, with the generation in which it occurred.
    Cause(i32, Cause),
    /// The group has become stable or empty. `before` holds the assignments when the rebalance began, and `after` the
    /// current ones.
    Settled { generation: i32, is_empty: bool, before: ClassicAssignments, after: ClassicAssignments },
}

/// The members of a classic group, each with the assignment that the leader gave it.
pub type ClassicAssignments = Vec<(Arc<str>, Bytes)>;

type Owners = BTreeMap<(Arc<str>, i32), Arc<str>>;

/// A rebalance that is running.
#[derive(Clone, Debug)]
struct OpenRebalance {
    entry: RebalanceEntry,
    since: Now,
    /// For a consumer group, the previous holders of each partition that has changed owner during this rebalance.
    former_owners: BTreeMap<(TopicId, i32), Vec<Arc<str>>>,
    /// Maps the old member IDs of static members that have rejoined to their new ones.
    renamed: BTreeMap<Arc<str>, Arc<str>>,
}

#[derive(Clone, Debug)]
struct Journal {
    /// True if the journal was started when the group was created, or converted from a classic group.
    is_whole: bool,
    entries: VecDeque<RebalanceEntry>,
    bytes: usize,
    dropped: u64,
    open: Option<Box<OpenRebalance>>,
    touched_ms: i64,
}

/// The journals of a shard's groups.
#[derive(Clone, Debug)]
pub(super) struct Journals {
    entries_max: usize,
    bytes_max: usize,
    shard_bytes_max: usize,
    by_group: BTreeMap<Arc<str>, Journal>,
    bytes: usize,
    /// When the coordinator finished loading. Nothing is recorded until then.
    loaded_ms: Option<i64>,
    /// The latest update time of any journal that was evicted to stay within `shard_bytes_max`.
    forgotten_ms: Option<i64>,
    // ---- state of the current turn (one request or timer) ----
    now: Now,
    /// Pending rebalance causes for a consumer group. They are discarded if the turn writes no records.
    causes: Vec<Cause>,
    /// The old and the new member ID of a static member that rejoins in this turn.
    renamed: Option<(Arc<str>, Arc<str>)>,
    /// The rebalancing consumer groups whose records were replayed in the last turn.
    touched: BTreeSet<Arc<str>>,
    /// Groups that have been removed. Their journals are dropped in the next turn, unless the group exists again.
    gone: BTreeSet<Arc<str>>,
    /// The members of a classic group that is being converted to a consumer group. Their new assignment records move no
    /// partitions.
    carried: BTreeSet<Arc<str>>,
    /// That group's generation, at which the rebalance starts.
    carried_generation: i32,
}

/// A group's epoch and rebalance status, as the journal needs them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct GroupStanding {
    pub epoch: i32,
    /// `Stable` or `Empty`, or `None` while the group is rebalancing.
    pub outcome: Option<RebalanceOutcome>,
}

impl Journals {
    pub fn new(entries_max: usize, bytes_max: usize, shard_bytes_max: usize) -> Self {
        Self {
            entries_max,
            bytes_max,
            shard_bytes_max,
            by_group: BTreeMap::new(),
            bytes: 0,
            loaded_ms: None,
            forgotten_ms: None,
            now: Now::default(),
            causes: Vec::new(),
            renamed: None,
            touched: BTreeSet::new(),
            gone: BTreeSet::new(),
            carried: BTreeSet::new(),
            carried_generation: 0,
        }
    }

    /// Starts recording, once the coordinator has loaded its log.
    pub fn on_loaded(&mut self, now: Now) {
        self.now = now;
        self.loaded_ms = Some(now.wall.0);
    }

    fn is_on(&self) -> bool {
        self.entries_max > 0 && self.loaded_ms.is_some()
    }

    /// Resets the per-turn state before the next request or timer, and drops the journals of deleted groups. `exists`
    /// returns whether a group currently exists.
    pub fn begin(&mut self, now: Now, exists: impl Fn(&str) -> bool) {
        self.causes.clear();
        self.renamed = None;
        self.carried.clear();
        for id in std::mem::take(&mut self.gone) {
            if !exists(&id)
                && let Some(journal) = self.by_group.remove(&id)
            {
                self.bytes -= journal.bytes;
            }
        }
        self.now = now;
    }

    /// Returns the consumer groups whose records were replayed since the last call, and whose rebalance may therefore
    /// have ended.
    pub fn take_touched(&mut self) -> BTreeSet<Arc<str>> {
        std::mem::take(&mut self.touched)
    }

    /// Notes a cause of a consumer group's rebalance. It is recorded only if this turn's records are written.
    pub fn because(&mut self, cause: Cause) {
        if self.is_on() {
            self.causes.push(cause);
        }
    }

    /// Notes that a static member has rejoined under a new ID, so that its partitions are not reported as moved.
    pub fn rename(&mut self, old: &Arc<str>, new: &Arc<str>) {
        self.renamed = Some((old.clone(), new.clone()));
    }

    /// Starts the journal of a newly created group, which may not have rebalanced yet.
    pub fn on_created(&mut self, id: &Arc<str>) {
        if self.is_on() {
            self.journal(id, true);
        }
    }

    /// Notes that a group was removed. Its journal is kept if a group of another type takes its place in the same turn.
    pub fn on_gone(&mut self, id: &Arc<str>) {
        if self.by_group.contains_key(id) {
            self.gone.insert(id.clone());
        }
    }

    /// Notes the members of a classic group that is being converted to a consumer group, so that their partitions are
    /// not reported as moved.
    pub fn carry<'a>(&mut self, generation: i32, members: impl Iterator<Item = &'a Arc<str>>) {
        if !self.causes.is_empty() {
            self.carried = members.cloned().collect();
            self.carried_generation = generation;
        }
    }

    fn journal(&mut self, id: &Arc<str>, is_whole: bool) -> &mut Journal {
        let touched_ms = self.now.wall.0;
        let make = || Journal { is_whole, entries: VecDeque::new(), bytes: 0, dropped: 0, open: None, touched_ms };
        let journal = self.by_group.entry(id.clone()).or_insert_with(make);
        journal.touched_ms = touched_ms;
        journal
    }

    // ---- consumer groups ----

    /// Whether changes of this consumer group have to be reported by [`Journals::before_change`] and
    /// [`Journals::on_changed`].
    pub fn watches(&self, id: &str) -> bool {
        self.is_on() && (!self.causes.is_empty() || self.by_group.get(id).is_some_and(|journal| journal.open.is_some()))
    }

    /// Adds the pending causes to a consumer group's open rebalance, just before one of its records is replayed.
    /// `epoch` is the current group epoch, and `is_new` is true if the record creates the group.
    pub fn before_change(&mut self, id: &Arc<str>, epoch: i32, is_new: bool) {
        self.touched.insert(id.clone());
        // A converted group gets its epoch only from a later record.
        let epoch = if self.carried.is_empty() { epoch } else { self.carried_generation };
        for cause in std::mem::take(&mut self.causes) {
            self.cause(id, is_new, epoch, cause);
        }
        let renamed = self.renamed.take();
        if let Some(open) = self.by_group.get_mut(id).and_then(|journal| journal.open.as_mut())
            && let Some((old, new)) = renamed
        {
            open.rename(&old, &new);
        }
    }

    /// Returns true if the member's assignment is merely being carried over in a protocol conversion. It returns true
    /// at most once per member.
    pub fn take_carried(&mut self, member: &str) -> bool {
        self.carried.remove(member)
    }

    /// Updates a consumer group's open rebalance with the effect of a record: a new group `epoch`, or partitions that
    /// change owner, which `former` lists with their previous holders.
    pub fn on_changed<'a>(
        &mut self,
        id: &str,
        epoch: Option<i32>,
        former: impl IntoIterator<Item = ((TopicId, i32), impl Iterator<Item = &'a Arc<str>>)>,
    ) {
        let Some(open) = self.by_group.get_mut(id).and_then(|journal| journal.open.as_mut()) else { return };
        if let Some(epoch) = epoch {
            open.entry.to_epoch = epoch;
        }
        for (partition, holders) in former {
            open.former_owners.entry(partition).or_insert_with(|| holders.cloned().collect());
        }
    }

    /// Closes the group's open rebalance if the group is stable or empty. `holders` returns the current holders of a
    /// partition, or `None` to omit it from the moves, as when the group has since been converted to a classic group.
    pub fn settle(
        &mut self,
        id: &Arc<str>,
        standing: GroupStanding,
        holders: impl Fn(TopicId, i32) -> Option<BTreeSet<Arc<str>>>,
        topics: &GroupTopics,
    ) {
        let Some(outcome) = standing.outcome else { return };
        let Some(journal) = self.by_group.get_mut(id) else { return };
        let Some(open) = journal.open.take() else { return };
        let OpenRebalance { mut entry, since, former_owners, renamed } = *open;
        entry.to_epoch = standing.epoch;

        let mut moved = Vec::new();
        for ((topic, partition), had) in former_owners {
            let Some(has) = holders(topic, partition) else { continue };
            let name = topics.topic(topic).map_or_else(|| topic.to_string().into(), |topic| topic.name.clone());
            let had: BTreeSet<_> = had.into_iter().map(|had| renamed.get(&had).cloned().unwrap_or(had)).collect();
            let mut givers = had.difference(&has).cloned();
            for taker in has.difference(&had) {
                moved.push(((name.clone(), partition), givers.next(), Some(taker.clone())));
            }
            moved.extend(givers.map(|giver| ((name.clone(), partition), Some(giver), None)));
        }

        entry.set_moves(moved);
        self.close(id, entry, outcome, since);
    }

    // ---- classic groups ----

    /// Records the events of a classic group. `is_new`: the group was created in this turn.
    pub fn on_events(&mut self, id: &Arc<str>, events: Vec<ClassicEvent>, is_new: bool) {
        if !self.is_on() {
            return;
        }
        for event in events {
            match event {
                ClassicEvent::Cause(generation, cause) => self.cause(id, is_new, generation, cause),
                ClassicEvent::Settled { generation, is_empty, before, after } => {
                    let open = self.by_group.get_mut(id).and_then(|journal| journal.open.take());
                    let Some(open) = open else { continue };
                    let OpenRebalance { mut entry, since, .. } = *open;
                    entry.to_epoch = generation;
                    entry.set_moves(difference(&before, &after));
                    let outcome = if is_empty { RebalanceOutcome::Empty } else { RebalanceOutcome::Stable };
                    self.close(id, entry, outcome, since);
                }
            }
        }
    }

    // ---- bounds ----

    /// Adds a cause to the open rebalance of a group, or opens one.
    fn cause(&mut self, id: &Arc<str>, is_new: bool, epoch: i32, cause: Cause) {
        let now = self.now;
        let journal = self.journal(id, is_new);
        let is_another = |open: &mut Box<OpenRebalance>| took_ms(open.since, now) > ENTRY_MS_MAX;
        let overtaken = journal.open.take_if(is_another);
        let open = journal.open.get_or_insert_with(|| Box::new(OpenRebalance::new(now, epoch)));
        let entry = &mut open.entry;
        entry.to_epoch = entry.to_epoch.max(epoch);
        if entry.causes.len() < CAUSES_MAX {
            entry.causes.push(cause);
        } else {
            entry.causes_left_out += 1;
        }

        if let Some(before) = overtaken {
            let OpenRebalance { mut entry, since, former_owners, renamed } = *before;
            // Carry the moves over, so that the entry in which the group stabilises lists them all.
            open.former_owners = former_owners;
            open.renamed = renamed;
            entry.to_epoch = epoch;
            self.close(id, entry, RebalanceOutcome::Overtaken, since);
        }
    }

    fn close(&mut self, id: &Arc<str>, mut entry: RebalanceEntry, outcome: RebalanceOutcome, since: Now) {
        entry.outcome = outcome;
        entry.took_ms = took_ms(since, self.now);
        let entries_max = self.entries_max;
        let bytes_max = self.bytes_max;
        let Some(journal) = self.by_group.get_mut(id) else { return };
        let before = journal.bytes;
        journal.push(entry, entries_max, bytes_max);
        self.bytes = self.bytes - before + journal.bytes;
        while self.bytes > self.shard_bytes_max && self.by_group.len() > 1 {
            self.forget_oldest(id);
        }
    }

    /// Evicts the least recently updated eighth of the journals, but never that of the group `but`.
    fn forget_oldest(&mut self, but: &Arc<str>) {
        let others = self.by_group.iter().filter(|(id, _)| *id != but);
        let mut by_age: Vec<(i64, Arc<str>)> = others.map(|(id, journal)| (journal.touched_ms, id.clone())).collect();
        by_age.sort();
        let count = by_age.len().div_ceil(8);
        for (touched_ms, id) in by_age.into_iter().take(count) {
            if let Some(journal) = self.by_group.remove(&id) {
                self.bytes -= journal.bytes;
                self.forgotten_ms = self.forgotten_ms.max(Some(touched_ms));
            }
        }
    }

    // ---- the response ----

    /// Returns the rebalance history of an existing group.
    pub fn history(&self, id: &str, standing: GroupStanding) -> RebalanceHistory {
        let loaded_ms = self.loaded_ms.unwrap_or_default();
        let journal = self.by_group.get(id);
        let since_ms = match (journal, self.forgotten_ms) {
            (None, Some(forgotten_ms)) => loaded_ms.max(forgotten_ms),
            (Some(journal), Some(forgotten_ms)) if !journal.is_whole => loaded_ms.max(forgotten_ms),
            _ => loaded_ms,
        };

        let mut history = RebalanceHistory { since_ms, ..Default::default() };
        if !self.is_on() {
            return history;
        }
        if let Some(journal) = journal {
            history.dropped = journal.dropped;
            history.entries.extend(journal.entries.iter().cloned());
            history.entries.extend(journal.open.as_ref().map(|open| open.so_far(standing, self.now)));
        }

        let is_whole = journal.is_some_and(|journal| journal.is_whole || journal.dropped > 0);
        let first = history.entries.first().map_or(standing.epoch, |entry| entry.from_epoch);
        if !is_whole && since_ms == loaded_ms && first > 0 {
            history.entries.insert(
                0,
                RebalanceEntry {
                    outcome: RebalanceOutcome::Loaded,
                    causes: vec![Cause::of_group(CauseKind::Loaded, "")],
                    ..RebalanceEntry::new(loaded_ms, first)
                },
            );
        }
        history
    }

    pub fn len(&self) -> usize {
        self.by_group.len()
    }
}

impl Journal {
    fn push(&mut self, mut entry: RebalanceEntry, entries_max: usize, bytes_max: usize) {
        entry.causes.shrink_to_fit();
        if entry.bytes() > bytes_max {
            entry.moves = Vec::new();
        }
        self.bytes += entry.bytes();
        self.entries.push_back(entry);
        while self.entries.len() > 1 && (self.entries.len() > entries_max || self.bytes > bytes_max) {
            if let Some(oldest) = self.entries.pop_front() {
                self.bytes -= oldest.bytes();
                self.dropped += 1;
            }
        }
    }
}

impl OpenRebalance {
    fn new(now: Now, epoch: i32) -> Self {
        let entry = RebalanceEntry::new(now.wall.0, epoch);
        Self { entry, since: now, former_owners: BTreeMap::new(), renamed: BTreeMap::new() }
    }

    fn rename(&mut self, old: &Arc<str>, new: &Arc<str>) {
        for name in self.renamed.values_mut().filter(|name| *name == old) {
            *name = new.clone();
        }
        self.renamed.insert(old.clone(), new.clone());
    }

    fn so_far(&self, standing: GroupStanding, now: Now) -> RebalanceEntry {
        RebalanceEntry { to_epoch: standing.epoch, took_ms: took_ms(self.since, now), ..self.entry.clone() }
    }
}

fn took_ms(since: Now, now: Now) -> i64 {
    i64::try_from(now.instant.saturating_since(since.instant).as_millis()).unwrap_or(i64::MAX)
}

/// Returns the owner of each partition according to the members' assignments. Assignments that cannot be decoded as
/// consumer assignments are ignored.
fn owners(assignments: &ClassicAssignments) -> Owners {
    let mut owners = Owners::new();
    for (member, assignment) in assignments.iter().filter(|(_, assignment)| !assignment.is_empty()) {
        let Ok((_, read)) = decode_versioned_up_to::<ConsumerProtocolAssignment>(assignment.clone()) else { continue };
        for topic in read.assigned_partitions {
            let name: Arc<str> = topic.topic.as_str().into();
            owners.extend(topic.partitions.into_iter().map(|index| ((name.clone(), index), member.clone())));
        }
    }
    owners
}

fn difference(before: &ClassicAssignments, after: &ClassicAssignments) -> Vec<MovedPartition> {
    let before = owners(before);
    let mut after = owners(after);
    let mut moved: Vec<MovedPartition> = Vec::new();
    for (partition, had) in before {
        let has = after.remove(&partition);
        if has.as_ref() != Some(&had) {
            moved.push((partition, Some(had), has));
        }
    }
    moved.extend(after.into_iter().map(|(partition, has)| (partition, None, Some(has))));
    moved
}
