//! The repair job of a replica that is suspected or marked as damaged. Each attempt checks the affected segments,
//! queries the other replicas about each mark, and carries out the step that the core decides. Attempts are repeated
//! until no mark is left. The jobs of one log directory run one attempt at a time.
//!
//! Giving records up is irreversible, so it has three more guards besides the core's rules: the page cache is searched
//! for an intact copy, all replicas must have lacked the offsets for `DENIAL_TIMEOUT`, and the data loss ledger must
//! list them first. The last two do not apply while the ledger is full.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use odradek_broker_core::reconcile::StartEvidence;
use odradek_broker_core::repair::{self, DamageCause, DamageFacts, PeerReply, RecentRepairs, RepairState, RepairStep};
use odradek_broker_storage::{CheckScope, DamageKind, DamageMark};
use odradek_common::time::Instant;
use odradek_common::{LeaderEpoch, Offset, TopicIdPartition};
use odradek_metadata::losses::{Loss, LossCause};
use odradek_node::Backoff;
use odradek_node::world::DiskWork;

use super::query::{PeerLinks, RepairQuery};
use super::{DirRepairs, Repairs};
use crate::controller::ControllerChannel;
use crate::opening::UnreadableLogs;
use crate::partition::{Partition, ReplicaView};

const ATTEMPT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(3));
/// How often a waiting replica reads its damaged segments again, in case an operator has restored a file or the disk
/// has recovered.
const RECHECK_BACKOFF: Backoff = Backoff::new(Duration::from_secs(4), Duration::from_secs(300));
/// How long all replicas must have lacked the offsets before they are reported to the data loss ledger. The segment is
/// read once more in the meantime.
const DENIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a wait for a leader or a peer is still shown as `Repairing`. An ordinary repair waits briefly for an
/// election, and only a longer wait needs an operator.
const ELECTION_GRACE: Duration = Duration::from_secs(3);

struct RepairJob {
    due: Instant,
    backoff: Backoff,
    /// The offsets whose segments must be checked.
    suspects: BTreeSet<Offset>,
    /// The damage marks after the last check, and the log's change counter at that time.
    checked: Option<(Vec<DamageMark>, u64)>,
    recheck_at: Instant,
    recheck_backoff: Backoff,
    /// Since when every attempt has found offsets that no replica has, and that the data loss ledger does not list yet.
    denied_since: Option<Instant>,
    /// Offsets inside marks at which a segment rewrite had to stop. The next attempt queries them first, so that it
    /// does not rewrite the segment in vain.
    obstacles: BTreeSet<Offset>,
    /// True if the page cache may still hold an intact copy of what the last check found damaged on disk. If false, it
    /// is searched only before offsets are given up, because each read may block on a failing disk.
    may_be_cached: bool,
    /// True once the replica has begun to copy its whole log again.
    is_copying: bool,
    /// When the current run of attempts that have waited for a leader or a peer began.
    awaits_others_since: Option<Instant>,
}

/// One attempt to repair a replica, with a snapshot of its state and its connections to the other replicas.
pub(super) struct RepairAttempt<'a> {
    pub repairs: &'a Arc<Repairs>,
    pub dir: &'a DirRepairs,
    pub controller: &'a Arc<dyn ControllerChannel>,
    pub partition: &'a Arc<Partition>,
    pub replica: ReplicaView,
    pub links: PeerLinks,
    pub obstacles: BTreeSet<Offset>,
    /// The offsets that no replica has, and that the data loss ledger does not list yet.
    unreported_losses: Vec<Range<Offset>>,
    may_be_cached: bool,
}

/// How a repair attempt has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AttemptOutcome {
    /// The log or its damage marks have changed, so the next attempt follows at once.
    Progress,
    /// The replica has begun to copy its whole log again.
    Copying,
    Wait(RepairState),
}

impl RepairJob {
    fn new(now: Instant) -> Self {
        Self {
            due: now,
            backoff: ATTEMPT_BACKOFF,
            suspects: BTreeSet::new(),
            checked: None,
            recheck_at: now,
            recheck_backoff: RECHECK_BACKOFF,
            denied_since: None,
            obstacles: BTreeSet::new(),
            may_be_cached: true,
            is_copying: false,
            awaits_others_since: None,
        }
    }

    /// Returns the state to show to operators after an attempt has ended with `end`.
    fn reported_state(&mut self, end: AttemptOutcome, now: Instant) -> RepairState {
        let since = self.awaits_others_since.take();
        match end {
            AttemptOutcome::Wait(state @ (RepairState::AwaitsLeader | RepairState::AwaitsPeer)) => {
                let since = *self.awaits_others_since.insert(since.unwrap_or(now));
                if now.saturating_since(since) < ELECTION_GRACE { RepairState::Repairing } else { state }
            }
            AttemptOutcome::Wait(state) => state,
            AttemptOutcome::Progress => RepairState::Repairing,
            AttemptOutcome::Copying => RepairState::CopyingAnew,
        }
    }
}

impl Repairs {
    /// Runs the repair jobs of one log directory, until the broker shuts down.
    pub(super) async fn run_jobs(self: Arc<Self>, dir: Arc<DirRepairs>, controller: Arc<dyn ControllerChannel>) {
        let world = &self.context.world;
        let mut jobs = BTreeMap::<TopicIdPartition, RepairJob>::new();
        loop {
            let now = world.instant();
            let requests = std::mem::take(&mut *dir.requests.lock());
            for (id, suspects) in requests {
                jobs.entry(id).or_insert_with(|| RepairJob::new(now)).suspects.extend(suspects);
            }
            let next = jobs.iter_mut().min_by_key(|(_, job)| job.due);
            match next {
                Some((id, job)) if job.due <= now => {
                    let id = *id;
                    if self.run_job(&dir, &controller, id, job).await {
                        jobs.remove(&id);
                    }
                }
                Some((_, job)) => _ = world.timeout(job.due.saturating_since(now), dir.has_requests.notified()).await,
                None => dir.has_requests.notified().await,
            }
        }
    }

    /// Makes one attempt, and schedules the next. Returns true if the job is finished.
    async fn run_job(
        self: &Arc<Self>,
        dir: &DirRepairs,
        controller: &Arc<dyn ControllerChannel>,
        id: TopicIdPartition,
        job: &mut RepairJob,
    ) -> bool {
        let world = &self.context.world;
        let partition_map = &self.context.partition_map;

        // Drop the job if the disk has failed or the replica has been reassigned.
        let partition = partition_map.get(id);
        let image = partition_map.image();
        let is_assigned =
            image.partition(id.topic_id, id.partition).is_some_and(|it| it.replicas.contains(&partition_map.local()));
        if dir.dir.failure().is_some() || (!is_assigned && image.broker(partition_map.local()).is_some()) {
            self.whole_checks.lock().remove(&id);
            self.unmark(id);
            return true;
        }

        let checked = match &partition {
            Some(partition) => self.check_for_job(partition, job).await,
            None => None,
        };
        let (Some(partition), Some(replica)) = (&partition, checked) else {
            job.due = world.instant() + job.backoff.next_pause();
            return false;
        };

        if replica.marks.is_empty() {
            // Store the empty list of marks, because a truncation may have removed them only in memory.
            let _ =
                world.spawn_blocking_on(partition.lane(DiskWork::Maintenance), move || replica.log.store_marks()).await;
            if job.is_copying && !partition.is_in_sync(partition_map.local()) {
                job.due = world.instant() + job.backoff.next_pause();
                return false;
            }
            self.unmark(id);
            return true;
        }

        let mut attempt = RepairAttempt {
            repairs: self,
            dir,
            controller,
            partition,
            replica,
            links: PeerLinks::default(),
            obstacles: std::mem::take(&mut job.obstacles),
            unreported_losses: Vec::new(),
            may_be_cached: job.may_be_cached,
        };
        let end = attempt.run().await;
        self.publish_marks_of(partition);
        job.obstacles = attempt.obstacles;
        job.may_be_cached &= matches!(end, AttemptOutcome::Progress | AttemptOutcome::Wait(RepairState::Repairing));
        self.report_lost_offsets(id, attempt.unreported_losses, job);

        // Schedule the next attempt.
        job.due = world.instant();
        let state = job.reported_state(end, job.due);
        match end {
            AttemptOutcome::Progress => {
                job.backoff.reset();
                // The repair's own change to the log is no reason to check the other marks again.
                if let (Some((_, changes)), Ok(replica)) = (&mut job.checked, partition.replica_view(LeaderEpoch::NONE))
                {
                    *changes = replica.log.changes();
                }
                self.set_state(id, state);
            }
            AttemptOutcome::Copying => job.is_copying = true,
            AttemptOutcome::Wait(_) => {
                job.due = job.due + job.backoff.next_pause();
                if self.set_state(id, state) && state != RepairState::Repairing {
                    tracing::warn!(
                        event = "repair.waiting", recurring = state.name(), partition = %partition.name,
                        remedy = state.remedy(), "a corrupt replica cannot be repaired yet"
                    );
                }
            }
        }
        false
    }

    /// Checks the segments that are suspected, newly marked, or due for another read. Returns the replica's state
    /// afterwards, or `None` if it is not in service or a check has failed.
    async fn check_for_job(self: &Arc<Self>, partition: &Arc<Partition>, job: &mut RepairJob) -> Option<ReplicaView> {
        let world = &self.context.world;
        let replica = partition.replica_view(LeaderEpoch::NONE).ok()?;
        self.run_full_check_if_wanted(partition, &replica).await;

        let is_due = world.instant() >= job.recheck_at;
        let known = job.checked.as_ref().filter(|(_, changes)| !is_due && *changes == replica.log.changes());
        let unchecked = replica.marks.iter().filter(|mark| known.is_none_or(|(marks, _)| !marks.contains(mark)));
        job.suspects.extend(unchecked.map(|mark| mark.offsets.start));
        if is_due {
            job.recheck_at = world.instant() + job.recheck_backoff.next_pause();
        }

        let began = world.instant();
        job.may_be_cached |= !job.suspects.is_empty();
        while let Some(offset) = job.suspects.first().copied() {
            let checked =
                self.check(partition, offset, CheckScope::Disk, DiskWork::Scan, |_| Duration::ZERO).await.ok()?;
            job.suspects.retain(|later| *later > offset && checked.next.is_some_and(|next| *later >= next));
        }

        let replica = partition.replica_view(LeaderEpoch::NONE).ok()?;
        job.checked = Some((replica.marks.clone(), replica.log.changes()));
        if replica.marks.is_empty() {
            // Pause for as long as the check took, because a read error that it does not explain may trigger it again
            // and again.
            world.sleep(world.instant().saturating_since(began)).await;
        }
        Some(replica)
    }

    /// Reports to the data loss ledger the offsets that no replica has, once that has been the case for
    /// `DENIAL_TIMEOUT`.
    fn report_lost_offsets(&self, id: TopicIdPartition, denied: Vec<Range<Offset>>, job: &mut RepairJob) {
        let now = self.context.world.instant();
        match job.denied_since {
            _ if denied.is_empty() => job.denied_since = None,
            None => {
                job.denied_since = Some(now);
                job.recheck_at = now + DENIAL_TIMEOUT / 2;
            }
            Some(since) if now.saturating_since(since) >= DENIAL_TIMEOUT => {
                for offsets in denied {
                    self.context.partition_map.losses.add(Loss::of_range(LossCause::DamagedSegment, id, offsets));
                }
            }
            Some(_) => {}
        }
    }
}

impl RepairAttempt<'_> {
    /// Tries to repair the marked segments in order, and stops after the first change to the log.
    async fn run(&mut self) -> AttemptOutcome {
        let marks = self.replica.marks.clone();
        self.obstacles.retain(|offset| marks.iter().any(|mark| mark.offsets.contains(offset)));
        let log = self.replica.log.clone();
        let segment_of = |mark: &DamageMark| log.segment_offsets(mark.offsets.start).start;
        let mut waits = None;
        let by_segment = Vec::from_iter(marks.chunk_by(|one, next| segment_of(one) == segment_of(next)));
        for marks in by_segment {
            match self.repair_segment(marks).await {
                AttemptOutcome::Wait(state) => waits = waits.or(Some(state)),
                end => return end,
            }
        }
        AttemptOutcome::Wait(waits.unwrap_or(RepairState::Repairing))
    }

    /// Repairs the `marks` of one segment. The segment is rewritten only if every damaged offset can be fetched,
    /// read from the page cache, skipped or given up.
    async fn repair_segment(&mut self, marks: &[DamageMark]) -> AttemptOutcome {
        // Roll an unreadable active segment first. Startup must read the active segment, so the log could otherwise not
        // be reopened while the repair waits.
        let unreadable = marks.iter().find(|mark| mark.kind == DamageKind::Inaccessible).map(|mark| mark.offsets.start);
        if let Some(offset) = unreadable.filter(|offset| self.replica.log.is_in_active_segment(*offset))
            && self.roll_active_segment(offset).await
        {
            return AttemptOutcome::Progress;
        }

        // Get a decision for every damaged range before anything is rewritten.
        let mut waits = None;
        for mark in marks {
            let end = mark.offsets.end;
            let mut starts = BTreeSet::from_iter(self.obstacles.range(mark.offsets.clone()).copied());
            starts.insert(mark.offsets.start);
            while let Some(start) = starts.pop_first() {
                let offsets = start.max(self.replica.offsets.start)..end;
                if offsets.is_empty() {
                    continue;
                }
                let step = self.decide(offsets.clone(), mark.kind).await;

                // A block that is damaged on disk may still be intact in the page cache, and then needs no other
                // source.
                let lacks_source = matches!(step, RepairStep::GiveUp(_))
                    || (self.may_be_cached && matches!(step, RepairStep::Wait(_)));
                if lacks_source && self.is_cached(offsets.clone()).await {
                    continue;
                }

                match step {
                    RepairStep::Fetch(_) => {}
                    RepairStep::SkipGap(to) => _ = starts.insert(to),
                    RepairStep::GiveUp(to) => {
                        starts.insert(to);
                        if !self.may_give_up(offsets.start..to) {
                            waits = waits.or(Some(RepairState::AwaitsLedger));
                        }
                    }
                    RepairStep::Wait(state) => waits = waits.or(Some(state)),
                    RepairStep::AdvanceLogStart(start) => {
                        return self.advance_log_start(StartEvidence::Deleted(start)).await;
                    }
                    RepairStep::Evict => return self.evict(offsets.start).await,
                    RepairStep::FullResync => return self.start_full_resync().await,
                }
            }
        }

        match (waits, marks.first()) {
            (None, Some(first)) => self.splice(first.offsets.start, marks).await,
            (waits, _) => AttemptOutcome::Wait(waits.unwrap_or(RepairState::Repairing)),
        }
    }

    /// Returns true if the page cache holds an intact copy of the first batch of `offsets`. A segment rewrite reads
    /// through the cache.
    async fn is_cached(&self, offsets: Range<Offset>) -> bool {
        let (view, start) = (self.replica.log.clone(), offsets.start);
        let found = self.spawn_blocking(move |_| view.intact_batches(offsets, start, 0)).await;
        found.is_ok_and(|found| found.missing_to == start)
    }

    pub fn query(&self, offsets: Range<Offset>, bytes_max: usize) -> RepairQuery {
        RepairQuery {
            from_broker: self.repairs.context.partition_map.local(),
            partition: self.partition.id,
            leader_epoch: self.replica.leader_epoch,
            offsets,
            bytes_max,
            wants_full_check: false,
            is_refusal: false,
        }
    }

    /// Queries every other replica on a registered broker about `offsets`, and returns the core's decision. For a
    /// compacted log that the daily repair limit does not allow to be repaired, it returns a wait instead.
    pub async fn decide(&mut self, offsets: Range<Offset>, kind: DamageKind) -> RepairStep {
        let context = &self.repairs.context;
        let local = context.partition_map.local();
        let peers = repair::peers(&context.partition_map.image(), &self.replica.registration, local);
        let mut query = self.query(offsets.clone(), 0);
        let mut replies = Vec::new();
        let mut was_compacted = self.replica.was_compacted;

        // Query the leader last, because an earlier reply may show that the log is compacted, and that the leader must
        // verify all of it.
        let leader = self.replica.registration.leader;
        let (leaders, others): (Vec<_>, Vec<_>) = peers.into_iter().partition(|peer| *peer == leader);
        for peer in others.into_iter().chain(leaders) {
            query.wants_full_check = was_compacted && self.is_within_daily_limit();
            let mut response = self.links.query(context, peer, &query).await;
            if peer == leader && !was_compacted && response.as_ref().is_ok_and(|it| it.answer.was_compacted) {
                query.wants_full_check = self.is_within_daily_limit();
                response = self.links.query(context, peer, &query).await;
            }
            was_compacted |= response.as_ref().is_ok_and(|response| response.answer.was_compacted);
            replies.push((peer, response.map_or_else(|reply| reply, |response| PeerReply::Answer(response.answer))));
        }

        if was_compacted && !self.is_within_daily_limit() {
            return RepairStep::Wait(RepairState::DailyLimit);
        }
        let replica = &self.replica;
        let inherited_gaps = replica.log.inherited_gaps(&offsets);
        repair::decide(&DamageFacts {
            inherited_gaps: &inherited_gaps,
            local,
            partition: &replica.registration,
            min_insync_replicas: replica.min_insync_replicas,
            is_loss_permitted: self.repairs.is_loss_permitted(self.partition.id, &offsets),
            offsets,
            cause: match kind {
                DamageKind::Corrupt => DamageCause::Corrupt,
                DamageKind::Inaccessible => DamageCause::Inaccessible,
            },
            was_compacted: replica.was_compacted,
            high_watermark: replica.high_watermark,
            uploaded_end: replica.head.map(|head| head.end),
            replies: &replies,
        })
    }

    pub fn is_in_ledger(&self, offsets: &Range<Offset>) -> bool {
        repair::is_in_ledger(&self.repairs.context.partition_map.image(), self.partition.id, offsets)
    }

    /// For offsets that no replica has: returns true if the data loss ledger already lists them, is full, or is not
    /// enabled. Otherwise queues them to be reported.
    pub fn may_give_up(&mut self, offsets: Range<Offset>) -> bool {
        let is_known = self.is_in_ledger(&offsets);
        if !is_known {
            self.unreported_losses.push(offsets);
        }
        is_known
    }

    pub fn is_within_daily_limit(&self) -> bool {
        let context = &self.repairs.context;
        let partitions_max = context.configs.live().log.repaired_partitions_per_day;
        let checkpoint = self.dir.checkpoint.lock();
        RecentRepairs { repaired: &checkpoint.repaired, now: context.world.timestamp() }
            .allows(self.partition.id, partitions_max)
    }

    pub async fn count_repair(&self) {
        self.dir.repaired.increment();
        self.dir.checkpoint.lock().repaired.insert(self.partition.id, self.repairs.context.world.timestamp());
        self.repairs.store_checkpoint(self.dir).await;
    }

    /// Runs `work` on the partition, on the blocking pool.
    pub async fn spawn_blocking<T: Send + 'static>(&self, work: impl FnOnce(&Partition) -> T + Send + 'static) -> T {
        let partition = self.partition.clone();
        self.repairs.context.world.spawn_blocking_on(partition.lane(DiskWork::Scan), move || work(&partition)).await
    }

    /// Advances the local log start offset past the damage, unless the log has changed. Retention then deletes the
    /// files.
    async fn advance_log_start(&self, evidence: StartEvidence) -> AttemptOutcome {
        let view = self.replica.log.clone();
        let Some(start) = self.spawn_blocking(move |partition| partition.move_start_of(&view, evidence)).await else {
            return AttemptOutcome::Wait(RepairState::Repairing);
        };
        let checkpoints = self.repairs.context.checkpoints.clone();
        let dir = self.replica.dir.clone();
        // A failure is harmless, because the next periodic checkpoint includes the start too.
        let _ = self.spawn_blocking(move |_| checkpoints.store_starts(&dir)).await;
        tracing::info!(
            event = "repair.completed", partition = %self.partition.name, %start,
            "corrupt records are no longer needed on this disk: the local log starts after them"
        );
        AttemptOutcome::Progress
    }

    /// Deletes the local records up to the end of the segment that contains `offset`, as far as the object store is
    /// verified to have them.
    async fn evict(&self, offset: Offset) -> AttemptOutcome {
        let replica = &self.replica;
        let waits = AttemptOutcome::Wait(RepairState::AwaitsPeer);
        let (Some(remote), Some(head)) = (&self.repairs.context.remote, &replica.head) else { return waits };
        let end = replica.log.segment_offsets(offset).end.min(head.end).min(replica.high_watermark);
        let wanted = replica.offsets.start.max(head.start)..end;
        if wanted.is_empty() {
            return waits;
        }
        match remote.stored_end(self.partition.id, head, wanted).await {
            Ok(stored_end) if stored_end > offset => {
                self.advance_log_start(StartEvidence::Uploaded { head_end: head.end, stored_end }).await
            }
            Ok(_) | Err(_) => waits,
        }
    }
}
