//! Appends of records over many partitions, and where they are made: in place, or on the disk pool.

use std::sync::Arc;
use std::time::Duration;

use odradek_broker_storage::AppendOrigin;
use odradek_common::{ErrorCode, LeaderEpoch};
use odradek_node::World;
use odradek_node::world::{DiskWork, Lane};

use super::catch_up::RecentAppends;
use super::flushes::LogFlusher;
use super::large_appends::{LargeAppends, largest_bytes};
use super::partition::{Append, AppendOutcome, Partition, ProducePart};
use super::registry::{PartitionRegistry, absent};
use super::types::{AppendEntry, AppendResult, Outcome};
use super::waiting::{LazyJoin, ProduceWaiterId};

pub(super) struct Appends {
    world: World,
    registry: Arc<PartitionRegistry>,
    flusher: Arc<LogFlusher>,
    load: Arc<RecentAppends>,
    large: Arc<LargeAppends>,
}

/// Takes the waiters of a produce back when it is dropped.
#[derive(Default)]
struct ProduceGuard {
    waiters: Vec<(Arc<Partition>, ProduceWaiterId)>,
}

impl Drop for ProduceGuard {
    fn drop(&mut self) {
        for (partition, id) in &self.waiters {
            partition.forget_produce(*id);
        }
    }
}

impl Appends {
    pub fn new(
        world: World,
        registry: Arc<PartitionRegistry>,
        flusher: Arc<LogFlusher>,
        load: Arc<RecentAppends>,
        large: Arc<LargeAppends>,
    ) -> Self {
        Self { world, registry, flusher, load, large }
    }

    /// Appends each entry as its partition's leader. With acks=-1 the answer comes when all of it is committed, or after
    /// `timeout`; else at once. Results are in the order of the entries.
    pub fn append(
        &self,
        origin: AppendOrigin,
        entries: Vec<AppendEntry>,
        acks: i16,
        timeout: Duration,
    ) -> Outcome<Vec<AppendResult>> {
        if !(-1..=1).contains(&acks) {
            let refused = AppendResult::failed(ErrorCode::InvalidRequiredAcks);
            return Outcome::Done(vec![refused; entries.len()]);
        }
        let image = self.registry.image();
        let mut context = self.registry.context(&image);
        let began = context.now.instant;
        self.load.note(began);
        let in_place_max = self.large.in_place_max(began);
        let largest_bytes = largest_bytes(&entries);
        let _large = self.large.begin(largest_bytes, in_place_max);
        let mut join = LazyJoin::new(entries.len());
        let mut guard = ProduceGuard::default();
        let mut results = Vec::with_capacity(entries.len());
        for (part, entry) in entries.into_iter().enumerate() {
            let Some(partition) = self.registry.get(entry.partition) else {
                results.push(Some(absent(entry.partition, &image).into()));
                continue;
            };
            let origin = match (origin, entry.guard) {
                (AppendOrigin::Client, Some(guard)) => AppendOrigin::Verified(guard),
                (origin, _) => origin,
            };
            let append = Append { records: &entry.records, origin, leader_epoch: LeaderEpoch::NONE, acks };
            if part > 0 {
                context.now = self.world.now();
            }
            let part = ProducePart { part, join: &mut join };
            let (outcome, effects) = partition.append(&append, part, in_place_max, context);
            self.flusher.carry_out(&partition, effects);
            match outcome {
                AppendOutcome::Done(result) => results.push(Some(result)),
                AppendOutcome::Waiting(waiter) => {
                    guard.waiters.push((partition, waiter));
                    results.push(None);
                }
            }
        }
        self.large.note(Some(largest_bytes), began, self.world.instant());
        let Some((join, receiver)) = join.into_made() else {
            return Outcome::Done(results.into_iter().flatten().collect());
        };
        for (part, result) in results.into_iter().enumerate() {
            if let Some(result) = result {
                join.settle(part, result);
            }
        }
        join.outcome(receiver, guard, &self.world, timeout)
    }

    /// Where on the disk pool these appends are to be made, as one is large, or has to wait until another large one is written.
    /// `None`: in place.
    pub fn lane(&self, entries: &[AppendEntry]) -> Option<Lane> {
        let has_to_wait = |entry: &AppendEntry| self.registry.get(entry.partition).is_some_and(|at| at.is_writing());
        let waits = self.large.is_large(largest_bytes(entries), || self.world.instant())
            || (self.large.are_under_way() && entries.iter().any(has_to_wait));
        let dir = |entry: &AppendEntry| Some(self.registry.get(entry.partition)?.saved_dir()?.id);
        waits.then(|| Lane { work: DiskWork::Request, disk: entries.iter().find_map(dir) })
    }
}
