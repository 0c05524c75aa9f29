//! The job of a suspected or marked replica: it checks the segments in question, asks the other replicas about each mark, and carries
//! out what the core decides. It is tried again until no mark is left. The jobs of a log directory take turns.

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
/// A waiting replica reads its damaged segments again: an operator may have restored a file.
const RECHECK_BACKOFF: Backoff = Backoff::new(Duration::from_secs(4), Duration::from_secs(300));
/// All replicas must have lacked the offsets for this long before they enter the ledger. Meanwhile the segment is read once more.
const DENIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// An ordinary repair waits briefly for a leader election and for the peers to learn of it. Only a longer wait needs an operator.
const ELECTION_GRACE: Duration = Duration::from_secs(3);

struct RepairJob {
    due: Instant,
    backoff: Backoff,
    /// Offsets whose segments have to be checked.
    suspects: BTreeSet<Offset>,
    /// The marks after the last check, and the count of the log's changes then.
    checked: Option<(Vec<DamageMark>, u64)>,
    recheck_at: Instant,
    recheck_backoff: Backoff,
    denied_since: Option<Instant>,
    /// Offsets inside marks at which a rewrite had to stop. They are asked about before a segment is copied again.
    obstacles: BTreeSet<Offset>,
    /// The page cache may have what the last check has found damaged on the disk. Each look may wait for a failing disk.
    may_be_cached: bool,
    /// The log is being copied again.
    is_copying: bool,
    /// The start of the present series of attempts that have waited for a leader or a peer.
    awaits_others_since: Option<Instant>,
}

/// One attempt of a job.
pub(super) struct RepairAttempt<'a> {
    pub repairs: &'a Arc<Repairs>,
    pub dir: &'a DirRepairs,
    pub controller: &'a Arc<dyn ControllerChannel>,
    pub partition: &'a Arc<Partition>,
    pub replica: ReplicaView,
    pub links: PeerLinks,
    pub obstacles: BTreeSet<Offset>,
    /// Offsets that all replicas lack, and the ledger too.
    denied: Vec<Range<Offset>>,
    may_be_cached: bool,
}

/// How an attempt has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AttemptEnd {
    /// The log or its marks have changed. The next attempt follows at once.
    Progress,
    /// A new copy of the log has begun.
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

    /// The state that operators see while an attempt has ended in `end`.
    fn reported_state(&mut self, end: AttemptEnd, now: Instant) -> RepairState {
        let since = self.awaits_others_since.take();
        match end {
            AttemptEnd::Wait(state @ (RepairState::AwaitsLeader | RepairState::AwaitsPeer)) => {
                let since = *self.awaits_others_since.insert(since.unwrap_or(now));
                if now.saturating_since(since) < ELECTION_GRACE { RepairState::Repairing } else { state }
            }
            AttemptEnd::Wait(state) => state,
            AttemptEnd::Progress => RepairState::Repairing,
            AttemptEnd::Copying => RepairState::CopyingAnew,
        }
    }
}

impl Repairs {
    /// Runs for as long as the broker.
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

    /// Returns whether the job has ended.
    async fn run_job(
        self: &Arc<Self>,
        dir: &DirRepairs,
        controller: &Arc<dyn ControllerChannel>,
        id: TopicIdPartition,
        job: &mut RepairJob,
    ) -> bool {
        let world = &self.context.world;
        let registry = &self.context.registry;
        let partition = registry.get(id);
        let image = registry.image();
        let is_assigned =
            image.partition(id.topic_id, id.partition).is_some_and(|it| it.replicas.contains(&registry.local()));
        if dir.dir.failure().is_some() || (!is_assigned && image.broker(registry.local()).is_some()) {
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
            // A truncation may have removed them.
            let _ = world.on_lane(partition.lane(DiskWork::Upkeep), move || replica.log.store_marks()).await;
            if job.is_copying && !partition.is_in_sync(registry.local()) {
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
            denied: Vec::new(),
            may_be_cached: job.may_be_cached,
        };
        let end = attempt.run().await;
        self.publish_marks_of(partition);
        job.obstacles = attempt.obstacles;
        job.may_be_cached &= matches!(end, AttemptEnd::Progress | AttemptEnd::Wait(RepairState::Repairing));
        self.report_denied(id, attempt.denied, job);
        job.due = world.instant();
        let state = job.reported_state(end, job.due);
        match end {
            AttemptEnd::Progress => {
                job.backoff.reset();
                // Its own change is no reason to check the other marks again.
                if let (Some((_, changes)), Ok(replica)) = (&mut job.checked, partition.replica_view(LeaderEpoch::NONE))
                {
                    *changes = replica.log.changes();
                }
                self.set_state(id, state);
            }
            AttemptEnd::Copying => job.is_copying = true,
            AttemptEnd::Wait(_) => {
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

    /// Checks what is suspected, newly marked, or due. Returns the replica afterwards, if it serves.
    async fn check_for_job(self: &Arc<Self>, partition: &Arc<Partition>, job: &mut RepairJob) -> Option<ReplicaView> {
        let world = &self.context.world;
        let replica = partition.replica_view(LeaderEpoch::NONE).ok()?;
        self.check_whole_if_wanted(partition, &replica).await;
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
            // A fault that no check explains may be met again and again.
            world.sleep(world.instant().saturating_since(began)).await;
        }
        Some(replica)
    }

    fn report_denied(&self, id: TopicIdPartition, denied: Vec<Range<Offset>>, job: &mut RepairJob) {
        let now = self.context.world.instant();
        match job.denied_since {
            _ if denied.is_empty() => job.denied_since = None,
            None => {
                job.denied_since = Some(now);
                job.recheck_at = now + DENIAL_TIMEOUT / 2;
            }
            Some(since) if now.saturating_since(since) >= DENIAL_TIMEOUT => {
                for offsets in denied {
                    self.context.registry.losses.add(Loss::of_range(LossCause::DamagedSegment, id, offsets));
                }
            }
            Some(_) => {}
        }
    }
}

impl RepairAttempt<'_> {
    /// Takes the marked segments in turn, until one has changed.
    async fn run(&mut self) -> AttemptEnd {
        let marks = self.replica.marks.clone();
        self.obstacles.retain(|offset| marks.iter().any(|mark| mark.offsets.contains(offset)));
        let log = self.replica.log.clone();
        let segment_of = |mark: &DamageMark| log.segment_offsets(mark.offsets.start).start;
        let mut waits = None;
        let by_segment = Vec::from_iter(marks.chunk_by(|one, next| segment_of(one) == segment_of(next)));
        for marks in by_segment {
            match self.repair_segment(marks).await {
                AttemptEnd::Wait(state) => waits = waits.or(Some(state)),
                end => return end,
            }
        }
        AttemptEnd::Wait(waits.unwrap_or(RepairState::Repairing))
    }

    /// A segment is written again only if all its marks have a remedy.
    async fn repair_segment(&mut self, marks: &[DamageMark]) -> AttemptEnd {
        // A start has to read the active segment, so the log could not be opened again while the repair waits.
        let unreadable = marks.iter().find(|mark| mark.kind == DamageKind::Inaccessible).map(|mark| mark.offsets.start);
        if let Some(offset) = unreadable.filter(|offset| self.replica.log.is_in_active_segment(*offset))
            && self.close_active_segment(offset).await
        {
            return AttemptEnd::Progress;
        }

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
                    RepairStep::StartAt(start) => return self.start_at(StartEvidence::Deleted(start)).await,
                    RepairStep::Evict => return self.evict(offsets.start).await,
                    RepairStep::CopyAnew => return self.copy_anew().await,
                }
            }
        }
        match (waits, marks.first()) {
            (None, Some(first)) => self.splice(first.offsets.start, marks).await,
            (waits, _) => AttemptEnd::Wait(waits.unwrap_or(RepairState::Repairing)),
        }
    }

    /// Whether the page cache has the first of these batches intact. A rewrite reads from there.
    async fn is_cached(&self, offsets: Range<Offset>) -> bool {
        let (view, start) = (self.replica.log.clone(), offsets.start);
        let found = self.on_disk(move |_| view.intact_batches(offsets, start, 0)).await;
        found.is_ok_and(|found| found.lacks_to == start)
    }

    pub fn query(&self, offsets: Range<Offset>, bytes_max: usize) -> RepairQuery {
        RepairQuery {
            from_broker: self.repairs.context.registry.local(),
            partition: self.partition.id,
            leader_epoch: self.replica.leader_epoch,
            offsets,
            bytes_max,
            wants_whole_check: false,
            is_refusal: false,
        }
    }

    /// Asks every other replica about these offsets.
    pub async fn decide(&mut self, offsets: Range<Offset>, kind: DamageKind) -> RepairStep {
        let context = &self.repairs.context;
        let local = context.registry.local();
        let peers = repair::peers(&context.registry.image(), &self.replica.registration, local);
        let mut query = self.query(offsets.clone(), 0);
        let mut replies = Vec::new();
        let mut was_compacted = self.replica.was_compacted;
        // The leader comes last, as an earlier answer may show that its whole log is needed.
        let leader = self.replica.registration.leader;
        let (leaders, others): (Vec<_>, Vec<_>) = peers.into_iter().partition(|peer| *peer == leader);
        for peer in others.into_iter().chain(leaders) {
            query.wants_whole_check = was_compacted && self.is_within_limit();
            let mut response = self.links.ask(context, peer, &query).await;
            if peer == leader && !was_compacted && response.as_ref().is_ok_and(|it| it.answer.was_compacted) {
                query.wants_whole_check = self.is_within_limit();
                response = self.links.ask(context, peer, &query).await;
            }
            was_compacted |= response.as_ref().is_ok_and(|response| response.answer.was_compacted);
            replies.push((peer, response.map_or_else(|reply| reply, |response| PeerReply::Answer(response.answer))));
        }
        if was_compacted && !self.is_within_limit() {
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
        repair::is_in_ledger(&self.repairs.context.registry.image(), self.partition.id, offsets)
    }

    /// For offsets that all replicas lack. They are reported unless the ledger has them.
    pub fn may_give_up(&mut self, offsets: Range<Offset>) -> bool {
        let is_known = self.is_in_ledger(&offsets);
        if !is_known {
            self.denied.push(offsets);
        }
        is_known
    }

    pub fn is_within_limit(&self) -> bool {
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

    /// Runs work on the partition on the disk pool.
    pub async fn on_disk<T: Send + 'static>(&self, work: impl FnOnce(&Partition) -> T + Send + 'static) -> T {
        let partition = self.partition.clone();
        self.repairs.context.world.on_lane(partition.lane(DiskWork::Scan), move || work(&partition)).await
    }

    /// Moves the local log's start, unless the log has changed. Retention then removes the files.
    async fn start_at(&self, evidence: StartEvidence) -> AttemptEnd {
        let view = self.replica.log.clone();
        let Some(start) = self.on_disk(move |partition| partition.move_start_of(&view, evidence)).await else {
            return AttemptEnd::Wait(RepairState::Repairing);
        };
        let checkpoints = self.repairs.context.checkpoints.clone();
        let dir = self.replica.dir.clone();
        // The next checkpoint has the start too.
        let _ = self.on_disk(move |_| checkpoints.store_starts(&dir)).await;
        tracing::info!(
            event = "repair.completed", partition = %self.partition.name, %start,
            "corrupt records are no longer needed on this disk: the local log starts after them"
        );
        AttemptEnd::Progress
    }

    /// Gives up the local records through the segment with `offset`, as far as the object store shows them.
    async fn evict(&self, offset: Offset) -> AttemptEnd {
        let replica = &self.replica;
        let waits = AttemptEnd::Wait(RepairState::AwaitsPeer);
        let (Some(remote), Some(head)) = (&self.repairs.context.remote, &replica.head) else { return waits };
        let end = replica.log.segment_offsets(offset).end.min(head.end).min(replica.high_watermark);
        let wanted = replica.offsets.start.max(head.start)..end;
        if wanted.is_empty() {
            return waits;
        }
        match remote.stored_end(self.partition.id, head, wanted).await {
            Ok(stored_end) if stored_end > offset => {
                self.start_at(StartEvidence::Uploaded { head_end: head.end, stored_end }).await
            }
            Ok(_) | Err(_) => waits,
        }
    }
}
