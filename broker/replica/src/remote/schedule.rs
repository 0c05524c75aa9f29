//! Schedules the tiered storage work of the partitions that this broker leads, in bounded rounds called *turns*. A
//! partition has one turn at a time, and at most `remote.log.manager.copier.thread.pool.size` turns run concurrently.
//!
//! Every `remote.log.manager.task.interval.ms`, or every half backup interval if that is shorter, all partitions are
//! compared with their remote heads, without any request to the store. With many partitions, that interval may grow. In
//! between, a partition gets a turn when it has more work, when a deletion, a sweep or a roll is due, and when the
//! backoff after a failure expires.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use odradek_broker_core::tiering;
use odradek_common::remote::RemoteObjectId;
use odradek_common::time::Instant;
use odradek_common::{LeaderEpoch, Offset, TopicIdPartition};
use odradek_node::world::Backoff;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::bucket::{DeletionLag, RETRY_PAUSE_MAX, report};
use super::garbage::PartitionGarbage;
use super::leader::{LeaderTierState, LeaderTurn, ScanFacts};
use super::waits::{PartitionWaits, WaitSurvey};
use super::{RemoteError, RemoteTier};
use crate::partition::Partition;

/// The average spacing between new leaders' first listings of their objects, so that a startup or failover does not
/// list the whole store at once.
const SWEEP_DISTANCE: Duration = Duration::from_millis(100);
const TAKE_OVER_CHECK_MIN: Duration = Duration::from_secs(1);
const RETRY: Backoff = Backoff::new(Duration::from_millis(100), RETRY_PAUSE_MAX);

/// The requests that other tasks queue for the scheduler: start offsets from DeleteRecords, and partitions in which a
/// read has found an object missing.
#[derive(Debug, Default)]
pub(super) struct TierSchedule {
    starts: Mutex<BTreeMap<TopicIdPartition, (Arc<Partition>, Offset)>>,
    suspects: Mutex<BTreeMap<TopicIdPartition, BTreeSet<RemoteObjectId>>>,
    notify: Notify,
}

impl TierSchedule {
    /// Schedules a check of the partition's objects, if this broker leads it. `damaged` lists segments whose footers
    /// cannot be read.
    pub fn check_objects(&self, partition: TopicIdPartition, damaged: impl IntoIterator<Item = RemoteObjectId>) {
        self.suspects.lock().entry(partition).or_default().extend(damaged);
        self.notify.notify_one();
    }

    pub fn delete_records(&self, partition: Arc<Partition>, start: Offset) {
        let mut starts = self.starts.lock();
        let (_, known) = starts.entry(partition.id).or_insert((partition, start));
        *known = start.max(*known);
        self.notify.notify_one();
    }
}

/// The scheduling state of one tiered partition that this broker leads.
struct ScheduledPartition {
    partition: Arc<Partition>,
    /// The leader's state, or `None` while a running turn has it.
    memory: Option<LeaderTierState>,
    is_queued: bool,
    /// After a failure, the partition gets no turn before this time.
    paused_until: Instant,
    /// The time of the partition's entry in `TurnQueue::timers`.
    timer: Option<Instant>,
    /// When to list and check the partition's objects, after DeleteRecords has left unreferenced ones or a read has
    /// found one missing.
    sweep_at: Option<Instant>,
    damaged: BTreeSet<RemoteObjectId>,
    /// The partition's number of replicas at the last scan between its turns.
    replica_count: usize,
    waits: PartitionWaits,
    /// The expired segments that were not deleted yet, as of the partition's last turn.
    deletion_lag: DeletionLag,
}

#[derive(Default)]
struct TurnQueue {
    partitions: BTreeMap<TopicIdPartition, ScheduledPartition>,
    ready: VecDeque<TopicIdPartition>,
    timers: BTreeSet<(Instant, TopicIdPartition)>,
    /// The number of clusters that this one has taken over. Each leaves objects for the sweeps to find.
    inherited: usize,
}

impl RemoteTier {
    /// Runs the scheduler until the broker shuts down.
    pub(super) async fn run_schedule(self: Arc<Self>) {
        let world = &self.context.world;
        let queue = Mutex::new(TurnQueue::default());
        let changed = Notify::new();

        let scans = async {
            loop {
                let config = &self.bucket.config().remote;
                let interval =
                    config.backup_interval().map_or(config.task_interval, |it| config.task_interval.min(it / 2));
                world.sleep(interval.max(self.context.partition_map.pass_interval())).await;
                self.scan(&queue).await;
                changed.notify_one();
            }
        };

        let turns = async {
            let mut turns = FuturesUnordered::new();
            let mut deletions = FuturesUnordered::new();
            loop {
                let starts = std::mem::take(&mut *self.schedule.starts.lock());
                deletions.extend(starts.into_values().map(|(partition, start)| self.move_start(partition, start)));
                let suspects = std::mem::take(&mut *self.schedule.suspects.lock());
                let next_timer = {
                    let mut queue = queue.lock();
                    for (id, damaged) in suspects {
                        if let Some(partition) = self.context.partition_map.get(id) {
                            self.sweep_soon(&mut queue, &partition, damaged);
                        }
                    }
                    queue.fire_timers(world.instant());
                    while turns.len() < self.bucket.config().remote.uploads_max
                        && let Some((partition, memory)) = queue.begin_turn()
                    {
                        turns.push(self.turn(partition, memory));
                    }
                    queue.timers.first().map(|(at, _)| world.clock.sleep_until(*at))
                };

                tokio::select! {
                    biased;
                    () = self.schedule.notify.notified() => {}
                    Some(partition) = deletions.next() => self.sweep_soon(&mut queue.lock(), &partition, BTreeSet::new()),
                    Some((id, memory, result)) = turns.next() => self.end_turn(&mut queue.lock(), id, memory, result),
                    () = changed.notified() => {}
                    Some(()) = futures::future::OptionFuture::from(next_timer) => {}
                }
            }
        };

        let take_overs = async {
            loop {
                world.sleep(self.bucket.config().remote.task_interval.max(TAKE_OVER_CHECK_MIN)).await;
                if self.context.partition_map.image().remote_ancestor().is_some()
                    && let Ok(owned) = self.owned_incarnations().await
                {
                    queue.lock().inherited = owned.len() - 1;
                }
            }
        };

        futures::join!(scans, turns, take_overs);
    }

    async fn scan(&self, queue: &Mutex<TurnQueue>) {
        let partition_map = &self.context.partition_map;
        let image = partition_map.image();
        let scan = ScanFacts {
            now: self.context.world.instant(),
            wall: partition_map.deletion_time(),
            incarnation: image.remote_incarnation(),
            released_offset: self.released_offset(),
            backup_interval: self.bucket.config().remote.backup_interval(),
        };
        let count = partition_map.all().len();
        let inherited = queue.lock().inherited;
        let wait_max = self.bucket.config().remote.upload_wait_max();
        let survey = Mutex::new(WaitSurvey::default());

        let visit = |partition: &Arc<Partition>| {
            let mut queue = queue.lock();
            let Some(tiers) = partition.led_tiers() else { return queue.remove(partition.id) };
            if let Some(start) = tiers.source_start {
                self.schedule.delete_records(partition.clone(), start);
            }
            let known = self.scheduled_entry(&mut queue, partition, tiers.epoch, count);
            survey.lock().add(&partition.name, &mut known.waits, &tiers, scan.now, wait_max);
            let Some(memory) = &mut known.memory else { return };
            if std::mem::replace(&mut memory.inherited, inherited) != inherited {
                memory.sweep_at = memory.sweep_at.min(scan.now + self.sweep_delay(count));
            }
            // A removed replica may have set its log aside because an object is missing, and only the leader reports
            // that loss.
            if std::mem::replace(&mut known.replica_count, tiers.replica_count) > tiers.replica_count {
                memory.sweep_at = memory.sweep_at.min(scan.now);
            }
            memory.watch_active_segment(&partition.name.topic, &tiers, &scan);
            if known.paused_until <= scan.now && memory.has_work(&tiers, &scan) {
                queue.push(partition.id);
            }
        };

        partition_map.visit_all(visit).await;
        let survey = survey.into_inner();
        survey.report(&self.context.world);
        *self.counters().upload_wait.lock() = survey.longest;

        let mut queue = queue.lock();
        let gone: Vec<_> = queue.partitions.keys().copied().filter(|id| partition_map.get(*id).is_none()).collect();
        gone.into_iter().for_each(|id| queue.remove(id));
        *self.counters().deletion_lag.lock() = queue.partitions.values().map(|known| known.deletion_lag).sum();
    }

    /// Returns a random delay that spreads the sweeps of `count` partitions over time.
    fn sweep_delay(&self, count: usize) -> Duration {
        SWEEP_DISTANCE * (self.context.world.entropy.next_u64() % count.max(1) as u64) as u32
    }

    /// Returns the entry of a partition that this broker leads in `epoch`, creating or resetting it if needed. `count`
    /// is the number of partitions whose first sweeps are spread out.
    fn scheduled_entry<'a>(
        &self,
        queue: &'a mut TurnQueue,
        partition: &Arc<Partition>,
        epoch: LeaderEpoch,
        count: usize,
    ) -> &'a mut ScheduledPartition {
        let world = &self.context.world;
        let new_memory = || {
            let landed_at = world.instant() + self.bucket.landing_time();
            let sweep_at = landed_at + self.sweep_delay(count);
            LeaderTierState {
                epoch,
                garbage: PartitionGarbage::default(),
                scheduled_roll: None,
                sweep_at,
                landed_at,
                oldest_bytes: 0,
                inherited: 0,
                damaged: BTreeSet::new(),
                is_backup_broken: false,
                upload_failure: None,
                awaits_replicas: false,
                backoff: RETRY,
            }
        };

        let known = queue.partitions.entry(partition.id).or_insert_with(|| ScheduledPartition {
            partition: partition.clone(),
            memory: Some(new_memory()),
            is_queued: false,
            paused_until: Instant::default(),
            timer: None,
            sweep_at: None,
            damaged: BTreeSet::new(),
            replica_count: 0,
            waits: PartitionWaits::default(),
            deletion_lag: DeletionLag::default(),
        });
        known.partition = partition.clone();
        if let Some(memory) = known.memory.as_mut().filter(|memory| memory.epoch != epoch) {
            memory.garbage = std::mem::replace(memory, new_memory()).garbage;
        }
        known
    }

    async fn turn(
        &self,
        partition: Arc<Partition>,
        mut memory: LeaderTierState,
    ) -> (TopicIdPartition, LeaderTierState, Result<bool, RemoteError>) {
        let incarnation = self.bucket.claim.incarnation().await;
        let result = LeaderTurn { tier: self, partition: &partition, memory: &mut memory, incarnation }.run().await;
        (partition.id, memory, result)
    }

    fn end_turn(
        &self,
        queue: &mut TurnQueue,
        id: TopicIdPartition,
        mut memory: LeaderTierState,
        result: Result<bool, RemoteError>,
    ) {
        let now = self.context.world.instant();
        let Some(known) = queue.partitions.get_mut(&id) else { return };
        let is_led = known.partition.led_tiers().is_some_and(|tiers| tiers.epoch == memory.epoch);

        let next = match &result {
            Ok(has_more) => {
                memory.backoff.reset();
                if *has_more { now } else { memory.due_at(self.released_offset()) }
            }
            Err(error) => {
                if is_led {
                    report(&self.context.world, error);
                }
                known.paused_until = now + memory.backoff.next_pause();
                known.paused_until
            }
        };

        known.deletion_lag = memory.garbage.deletion_lag();
        known.waits.upload_failure.clone_from(&memory.upload_failure);
        known.waits.awaits_replicas = memory.awaits_replicas;
        known.memory = Some(memory);

        let next = known.sweep_at.map_or(next, |at| next.min(at)).max(known.paused_until);
        // If the leader epoch has changed, the next scan picks up the new one or drops the partition.
        if is_led {
            queue.set_timer(id, next);
        }
    }

    /// Commits the log start offset that DeleteRecords has requested, or that a mirror's source has. This does not use
    /// a turn, because a turn may be waiting for the object store.
    async fn move_start(&self, partition: Arc<Partition>, start: Offset) -> Arc<Partition> {
        let mut backoff = Backoff::PEER;
        while let Some(tiers) = partition.led_tiers()
            && let Some(head) = tiers.head.filter(|head| head.start < start)
        {
            if self.commit(&partition, tiers.epoch, tiering::with_start(&head, start)).await.is_err() {
                self.context.world.back_off(&mut backoff).await;
            }
        }
        partition
    }

    fn sweep_soon(&self, queue: &mut TurnQueue, partition: &Arc<Partition>, damaged: BTreeSet<RemoteObjectId>) {
        let Some(tiers) = partition.led_tiers() else { return };
        let now = self.context.world.instant();
        let known = self.scheduled_entry(queue, partition, tiers.epoch, 1);
        known.sweep_at = Some(now);
        known.damaged.extend(damaged);
        let at = now.max(known.paused_until);
        queue.set_timer(partition.id, at);
    }
}

impl TurnQueue {
    fn push(&mut self, id: TopicIdPartition) {
        if let Some(known) = self.partitions.get_mut(&id).filter(|known| known.memory.is_some() && !known.is_queued) {
            known.is_queued = true;
            self.ready.push_back(id);
        }
    }

    fn begin_turn(&mut self) -> Option<(Arc<Partition>, LeaderTierState)> {
        while let Some(id) = self.ready.pop_front() {
            let Some(known) = self.partitions.get_mut(&id) else { continue };
            known.is_queued = false;
            let Some(mut memory) = known.memory.take() else { continue };
            memory.sweep_at = known.sweep_at.take().map_or(memory.sweep_at, |at| at.min(memory.sweep_at));
            memory.damaged.append(&mut known.damaged);
            return Some((known.partition.clone(), memory));
        }
        None
    }

    fn set_timer(&mut self, id: TopicIdPartition, at: Instant) {
        let Some(known) = self.partitions.get_mut(&id) else { return };
        if let Some(former) = known.timer.replace(at) {
            self.timers.remove(&(former, id));
        }
        self.timers.insert((at, id));
    }

    fn fire_timers(&mut self, now: Instant) {
        while let Some((_, id)) = self.timers.first().copied().filter(|(at, _)| *at <= now) {
            self.timers.pop_first();
            self.push(id);
        }
    }

    /// Removes a partition from the schedule, unless its turn is running. Otherwise it could be added again, and have
    /// two turns at once.
    fn remove(&mut self, id: TopicIdPartition) {
        if self.partitions.get(&id).is_some_and(|known| known.memory.is_some())
            && let Some(at) = self.partitions.remove(&id).and_then(|known| known.timer)
        {
            self.timers.remove(&(at, id));
        }
    }
}
