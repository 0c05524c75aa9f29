//! Which partitions each periodic pass has to look at, so that idle partitions cost no time.
//!
//! Any mutable access to a partition's state lists the partition for all passes, so no change can be forgotten. A pass removes it
//! from its own list before it looks, and keeps those that time alone may change. A pass that only reads lists nothing.
//!
//! **No change is missed.** A writer lists the partition under its lock, and a pass takes that lock after it has unlisted the
//! partition. So the pass sees the change, or the writer finds the partition unlisted.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};

use odradek_common::TopicIdPartition;
use odradek_common::bulk::UrgentSection;
use parking_lot::{Condvar, Mutex, MutexGuard};

use super::{Partition, PartitionState};

/// The periodic passes over partitions.
#[derive(Clone, Copy, Debug)]
pub(crate) enum PartitionPass {
    Usage,
    Health,
    Reopening,
    Lag,
    EndedLogs,
    HighWatermarks,
    LogOffsets,
    Cleaning,
    Tidying,
    /// It runs on request, and may not wait for a partition's lock. So only a new saved start lists a partition for it.
    LogStarts,
}

/// A set of passes, with one bit for each.
type PassSet = u16;

/// The passes for which a change lists a partition.
const AFTER_CHANGE: PassSet = !PartitionPass::LogStarts.bit();

impl PartitionPass {
    const fn bit(self) -> PassSet {
        1 << self as u16
    }
}

/// The lists of all passes of a broker.
#[derive(Default)]
pub(crate) struct PassLists {
    /// Locked last, also under a partition's lock.
    entries: Mutex<PassEntries>,
    /// How often a log has left the checkpoints of a directory.
    pub departures: AtomicU64,
}

#[derive(Default)]
struct PassEntries {
    /// A partition that was removed stays until its passes have seen that.
    listed: BTreeMap<TopicIdPartition, PassSet>,
    /// The passes that have run. Nothing is listed for the others, because nobody would unlist it.
    begun: PassSet,
}

impl PassEntries {
    fn add(&mut self, id: TopicIdPartition, passes: PassSet) {
        if passes & self.begun != 0 {
            *self.listed.entry(id).or_default() |= passes & self.begun;
        }
    }
}

impl PassLists {
    /// Lists a partition that has just been registered.
    pub fn add_new(&self, id: TopicIdPartition) {
        self.entries.lock().add(id, AFTER_CHANGE);
    }

    /// The list of a pass, in order. Its first one has `all` partitions.
    pub fn of(&self, pass: PartitionPass, all: impl FnOnce() -> Arc<[Arc<Partition>]>) -> Vec<TopicIdPartition> {
        let mut entries = self.entries.lock();
        if entries.begun & pass.bit() == 0 {
            entries.begun |= pass.bit();
            all().iter().for_each(|partition| entries.add(partition.id, pass.bit()));
        }
        entries.listed.iter().filter(|(_, passes)| *passes & pass.bit() != 0).map(|(id, _)| *id).collect()
    }

    /// Removes a partition from the list of a pass. `find` looks it up under the lists' lock, because another partition may be
    /// taking its id.
    pub fn unlist(
        &self,
        pass: PartitionPass,
        id: TopicIdPartition,
        find: impl FnOnce() -> Option<Arc<Partition>>,
    ) -> Option<Arc<Partition>> {
        let mut entries = self.entries.lock();
        if let Some(passes) = entries.listed.get_mut(&id) {
            *passes &= !pass.bit();
            if *passes == 0 {
                entries.listed.remove(&id);
            }
        }
        let partition = find()?;
        partition.inner.listed.fetch_and(!pass.bit(), Ordering::Relaxed);
        Some(partition)
    }
}

/// The lock of a partition's state.
pub(super) struct StateLock {
    state: Mutex<PartitionState>,
    /// The passes for which a change need not list the partition: it is listed, or they have not begun.
    listed: AtomicU16,
    id: TopicIdPartition,
    pub lists: Arc<PassLists>,
}

impl StateLock {
    pub fn new(state: PartitionState, id: TopicIdPartition, lists: Arc<PassLists>) -> Self {
        Self { state: Mutex::new(state), listed: AtomicU16::new(AFTER_CHANGE), id, lists }
    }

    pub fn lock(&self) -> StateGuard<'_> {
        StateGuard { state: self.state.lock(), lock: self, _urgent: UrgentSection::enter() }
    }

    pub fn try_lock(&self) -> Option<StateGuard<'_>> {
        Some(StateGuard { state: self.state.try_lock()?, lock: self, _urgent: UrgentSection::enter() })
    }

    #[cold]
    fn list(&self, passes: PassSet) {
        let mut entries = self.lists.entries.lock();
        self.listed.fetch_or(passes, Ordering::Relaxed);
        entries.add(self.id, passes);
    }
}

/// Access to a partition's state. Mutable access lists the partition for all passes.
pub(super) struct StateGuard<'a> {
    state: MutexGuard<'a, PartitionState>,
    lock: &'a StateLock,
    /// A bulk thread does not give way with this lock.
    _urgent: UrgentSection,
}

impl StateGuard<'_> {
    /// For a change that concerns no pass.
    pub fn unlisted(&mut self) -> &mut PartitionState {
        &mut self.state
    }

    /// Releases the lock for as long as `must_wait` holds.
    pub fn wait_while(&mut self, changed: &Condvar, must_wait: impl Fn(&PartitionState) -> bool) {
        changed.wait_while(&mut self.state, |state| must_wait(state));
    }
}

impl Deref for StateGuard<'_> {
    type Target = PartitionState;

    fn deref(&self) -> &PartitionState {
        &self.state
    }
}

impl DerefMut for StateGuard<'_> {
    fn deref_mut(&mut self) -> &mut PartitionState {
        if self.lock.listed.load(Ordering::Relaxed) & AFTER_CHANGE != AFTER_CHANGE {
            self.lock.list(AFTER_CHANGE);
        }
        &mut self.state
    }
}

impl Partition {
    /// Has the next round of a pass look at this partition, whether it changes or not.
    pub fn list_for(&self, pass: PartitionPass) {
        self.inner.list(pass.bit());
    }
}
