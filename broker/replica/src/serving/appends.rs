//! Appends records to many partitions for one request, and decides whether that runs inline or on the blocking pool.

use std::sync::Arc;
use std::time::Duration;

use odradek_broker_core::PartitionList;
use odradek_broker_storage::{AppendOrigin, FirstSequence};
use odradek_common::time::Instant;
use odradek_common::{ErrorCode, LeaderEpoch, Offset};
use odradek_metadata::{Delta, Image};
use odradek_node::World;
use odradek_node::world::{DiskWork, Lane};
use smallvec::SmallVec;

use super::deleted_names::DeletedNames;
use super::retries::{self, RetryCheck};
use crate::large_appends::{LargeAppends, RecentAppends, largest_bytes};
use crate::logs::LogFlusher;
use crate::partition::{Append, AppendOutcome, LazyJoin, Partition, ProducePart, ProduceWaiterId};
use crate::partition_map::{PartitionMap, not_a_replica_error};
use crate::requests::{AppendEntry, AppendResult, Outcome};
use odradek_node::thread_copies::ThreadCopies;

pub struct Appends {
    world: World,
    partition_map: Arc<PartitionMap>,
    flusher: Arc<LogFlusher>,
    load: Arc<RecentAppends>,
    large: Arc<LargeAppends>,
    deleted_names: ThreadCopies<Arc<DeletedNames>>,
}

/// Cancels a produce request's waiters in its partitions when it is dropped.
#[derive(Default)]
struct ProduceGuard {
    waiters: SmallVec<(Arc<Partition>, ProduceWaiterId), 1>,
}

impl Drop for ProduceGuard {
    fn drop(&mut self) {
        for (partition, id) in &self.waiters {
            partition.cancel_produce_waiter(*id);
        }
    }
}

impl Appends {
    pub fn new(
        world: World,
        partition_map: Arc<PartitionMap>,
        flusher: Arc<LogFlusher>,
        load: Arc<RecentAppends>,
        large: Arc<LargeAppends>,
    ) -> Self {
        Self { world, partition_map, flusher, load, large, deleted_names: ThreadCopies::default() }
    }

    /// Records the names of the topics that `delta` deletes. Must be called before the delta's new partitions are
    /// opened.
    pub fn record_deleted_topics(&self, delta: &Delta) {
        if !delta.kept_topics.is_empty() || !delta.removed_topics.is_empty() {
            self.deleted_names.change(|names| Arc::make_mut(names).record(delta));
        }
    }

    fn first_sequence(&self, entry: &AppendEntry, image: &Image) -> FirstSequence {
        let had_namesake = || {
            let topic = || image.topic(entry.partition.topic_id);
            self.deleted_names.read(|names| !names.is_empty() && topic().is_some_and(|it| names.contains(&it.name)))
        };
        if entry.follows_refusal {
            FirstSequence::Zero
        } else if entry.follows_failure || (entry.is_by_name && had_namesake()) {
            FirstSequence::Any
        } else {
            FirstSequence::ZeroInNewLog
        }
    }

    /// Appends each entry as its partition's leader. With `acks=-1` the result is ready when all entries are committed
    /// or `timeout` expires. With `acks=1` it may wait for the flush of a durable topic, or for the commit during a
    /// handover. The results are in the order of the entries.
    ///
    /// Before this returns, `on_refused` is called with the index of each entry that is refused at once, unless `acks`
    /// is invalid. An apparent duplicate is compared with its original afterwards, and may be refused without a call.
    pub fn append(
        &self,
        origin: AppendOrigin,
        entries: PartitionList<AppendEntry>,
        acks: i16,
        timeout: Duration,
        mut on_refused: impl FnMut(usize, &AppendEntry, ErrorCode),
    ) -> Outcome<PartitionList<AppendResult>> {
        if !(-1..=1).contains(&acks) {
            let refused = AppendResult::failed(ErrorCode::InvalidRequiredAcks);
            return Outcome::Done(smallvec::from_elem(refused, entries.len()));
        }

        let image = self.partition_map.image();
        let mut context = self.partition_map.context(&image);
        let began = context.now.instant;
        self.load.note(began);
        let in_place_max = self.large.in_place_max(began);
        let largest_bytes = largest_bytes(&entries);
        let _large = self.large.begin(largest_bytes, in_place_max);

        let mut join = LazyJoin::new(entries.len());
        let mut guard = ProduceGuard::default();
        // The results of the entries that are complete, and the indexes of those that wait for a commit or a flush.
        let mut results = PartitionList::with_capacity(entries.len());
        let mut waiting = SmallVec::<usize, 4>::new();
        let mut checks = Vec::new();
        let count = entries.len();

        for (part, entry) in entries.into_iter().enumerate() {
            let Some(partition) = self.partition_map.get(entry.partition) else {
                let refused = AppendResult::from(not_a_replica_error(entry.partition, &image));
                on_refused(part, &entry, refused.error);
                results.push(refused);
                continue;
            };

            let origin = match origin {
                AppendOrigin::Client => {
                    AppendOrigin::ClientWith { guard: entry.guard, first_sequence: self.first_sequence(&entry, &image) }
                }
                origin => origin,
            };
            let append = Append { records: &entry.records, origin, leader_epoch: LeaderEpoch::NONE, acks };
            if part > 0 {
                context.now = self.world.now();
            }

            let mut unconfirmed = None;
            let of_request = ProducePart { part, join: &mut join, unconfirmed: &mut unconfirmed };
            let (outcome, effects) = partition.append(&append, of_request, in_place_max, context);
            self.flusher.carry_out(&partition, effects);
            if let Some(retry) = unconfirmed {
                let disk = partition.saved_dir().map(|dir| dir.id);
                checks.push(RetryCheck { part, records: entry.records.clone(), retry, disk });
            }

            match outcome {
                AppendOutcome::Done(result) => {
                    if result.next_offset == Offset::NONE {
                        on_refused(part, &entry, result.error);
                    }
                    results.push(result);
                }
                AppendOutcome::Waiting(waiter) => {
                    guard.waiters.push((partition, waiter));
                    waiting.push(part);
                }
            }
        }

        let appended = self.world.instant();
        self.large.record(Some(largest_bytes), began, appended);
        self.load.add_work(appended.saturating_since(began));

        let Some((join, receiver)) = join.into_made() else {
            return retries::confirm(&self.world, checks, Outcome::Done(results));
        };
        for (part, result) in (0..count).filter(|part| waiting.binary_search(part).is_err()).zip(results) {
            join.settle(part, result);
        }
        retries::confirm(&self.world, checks, join.outcome(receiver, guard, &self.world, timeout))
    }

    pub fn are_recent(&self, now: Instant) -> bool {
        self.load.is_busy(now)
    }

    /// Returns the lane of the blocking pool for these appends, if one of them is large or must wait for another large
    /// one. Returns `None` if they can run inline.
    pub fn lane(&self, entries: &[AppendEntry]) -> Option<Lane> {
        let has_to_wait =
            |entry: &AppendEntry| self.partition_map.get(entry.partition).is_some_and(|at| at.is_writing());
        let waits = self.large.is_large(largest_bytes(entries), || self.world.instant())
            || (self.large.are_under_way() && entries.iter().any(has_to_wait));
        let dir = |entry: &AppendEntry| Some(self.partition_map.get(entry.partition)?.saved_dir()?.id);
        waits.then(|| Lane { work: DiskWork::Request, disk: entries.iter().find_map(dir) })
    }
}
