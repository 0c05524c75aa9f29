//! Rewrites a damaged segment from its own intact batches and those that other replicas supply. Only one response is in
//! memory at a time.

use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use odradek_broker_core::repair::{self, PeerReply, RepairState, RepairStep, SpliceSite};
use odradek_broker_storage::{
    CleanError, DamageKind, DamageMark, MissingBatches, RewriteProgress, Room, SegmentRewrite,
};
use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::{BrokerId, Offset};
use odradek_metadata::losses::{Loss, LossCause, LossCopy};
use odradek_node::world::DiskWork;

use super::answering::BATCHES_BYTES_MAX;
use super::job::{AttemptOutcome, RepairAttempt};
use crate::ledger::absolute;
use crate::partition::Partition;

/// After each step, a rewrite pauses for as long as the step took, up to this limit, to leave the disk to other work.
const STEP_PAUSE_MAX: Duration = Duration::from_millis(50);

/// Why a segment rewrite has stopped before completion.
enum RewriteStop {
    Wait(RepairState),
    Failed(CleanError),
}

impl From<CleanError> for RewriteStop {
    fn from(error: CleanError) -> Self {
        Self::Failed(error)
    }
}

#[derive(Default)]
struct RewriteTally {
    fetched_bytes: u64,
    lost: Vec<Range<Offset>>,
    /// The path under which the damaged file is kept.
    kept: Option<PathBuf>,
}

impl RepairAttempt<'_> {
    /// Rewrites the segment whose first damage mark is at `offset`.
    pub async fn splice(&mut self, offset: Offset, marks: &[DamageMark]) -> AttemptOutcome {
        let context = &self.repairs.context;
        if !self.is_within_daily_limit() {
            return AttemptOutcome::Wait(RepairState::DailyLimit);
        }
        if !self.has_room(self.replica.log.rewrite_bytes(offset)) {
            return AttemptOutcome::Wait(RepairState::AwaitsRoom);
        }
        if self.replica.log.is_in_active_segment(offset) {
            let is_closed = self.roll_active_segment(offset).await;
            return if is_closed { AttemptOutcome::Progress } else { AttemptOutcome::Wait(RepairState::Repairing) };
        }

        // Keep the cleaner away from the log during the rewrite.
        let Some(_claim) = context.cleaner.claim(self.partition) else {
            return AttemptOutcome::Wait(RepairState::Repairing);
        };
        self.repairs.set_state(self.partition.id, RepairState::Repairing);

        // Flush first, so that the segment is below the recovery point. Crash recovery would otherwise truncate the log
        // at a gap that is only partly filled.
        let _ = context.flusher.flush(self.partition).await;
        let mut tally = RewriteTally::default();
        let stop = match self.rewrite(offset, marks, &mut tally).await {
            Ok(()) => {
                self.count_repair().await;
                self.report_kept_file(&tally);
                self.log_repair(offset, &tally);
                return AttemptOutcome::Progress;
            }
            Err(stop) => stop,
        };

        let view = self.replica.log.clone();
        // Temporary files that cannot be removed now are removed by the next attempt or startup.
        let _ = self.spawn_blocking(move |_| view.remove_leftovers()).await;
        AttemptOutcome::Wait(match stop {
            RewriteStop::Wait(state) => state,
            RewriteStop::Failed(CleanError::Log(error)) if error.is_full() => RepairState::AwaitsRoom,
            RewriteStop::Failed(CleanError::Log(error)) if self.partition.is_unchanged_since(&self.replica.log) => {
                self.spawn_blocking(move |partition| partition.with_log(|_| Err::<(), _>(error))).await;
                RepairState::Repairing
            }
            RewriteStop::Failed(_) => RepairState::Repairing,
        })
    }

    /// Rolls the active segment. Returns true if `offset` is in a closed segment afterwards.
    pub async fn roll_active_segment(&self, offset: Offset) -> bool {
        let context = &self.repairs.context;
        let now = context.world.timestamp();
        let roll =
            move |partition: &Partition| partition.with_log(|log| Ok(log.roll(None, now).map(|()| log.view())?));
        let view = self.spawn_blocking(roll).await;
        context.flusher.flush_later(self.partition);
        view.is_some_and(|view| !view.is_in_active_segment(offset))
    }

    /// Returns true if the disk can take `bytes` more without rejecting producers. A repair never deletes anything to
    /// make room.
    fn has_room(&self, bytes: u64) -> bool {
        self.replica.dir.has_room_for(bytes) || active(Bug::RepairWithoutRoom)
    }

    async fn rewrite(
        &mut self,
        offset: Offset,
        marks: &[DamageMark],
        tally: &mut RewriteTally,
    ) -> Result<(), RewriteStop> {
        let world = &self.repairs.context.world;
        let view = self.replica.log.clone();
        let now = world.timestamp();
        let mut rewrite = self.spawn_blocking(move |_| view.begin_rewrite(offset, now).map(Box::new)).await?;

        loop {
            if self.replica.dir.room() != Room::Enough && !active(Bug::RepairWithoutRoom) {
                return Err(RewriteStop::Wait(RepairState::AwaitsRoom));
            }
            let began = world.instant();
            let progress;
            (progress, rewrite) =
                self.spawn_blocking(move |_| rewrite.step().map(|progress| (progress, rewrite))).await?;
            match progress {
                RewriteProgress::Copied(0) => {}
                RewriteProgress::Copied(_) => {
                    world.sleep(world.instant().saturating_since(began).min(STEP_PAUSE_MAX)).await
                }
                RewriteProgress::Needs(missing) => {
                    rewrite = self.resolve_missing(rewrite, missing, marks, tally).await?
                }
                RewriteProgress::Done => break,
            }
        }

        let partition = self.partition.clone();
        let view = self.replica.log.clone();
        let finish = move || {
            let repaired = rewrite.finish()?;
            let kept = repaired.kept_path();
            partition.put_repaired(repaired)?.run().and_then(|()| view.store_marks())?;
            Ok::<_, CleanError>(kept)
        };
        // Use the cleaner's lane, because syncing and verifying a whole segment takes longer than other maintenance may
        // wait.
        tally.kept = world.spawn_blocking_on(DiskWork::Cleaning, finish).await?;
        Ok(())
    }

    /// Resolves the `missing` batches at which a rewrite has paused: fetches them, skips them as a gap, or gives them
    /// up.
    async fn resolve_missing(
        &mut self,
        mut rewrite: Box<SegmentRewrite>,
        missing: MissingBatches,
        marks: &[DamageMark],
        tally: &mut RewriteTally,
    ) -> Result<Box<SegmentRewrite>, RewriteStop> {
        let from = missing.offsets.start;
        let Some(mark) = marks.iter().find(|mark| mark.overlaps(&missing.offsets)) else {
            // The rewrite has found damage that is not marked yet, so have it checked first.
            self.partition.suspect(from);
            return Err(RewriteStop::Wait(RepairState::Repairing));
        };

        let kind = if missing.is_unreadable { DamageKind::Inaccessible } else { mark.kind };
        let state = match self.decide(missing.offsets.clone(), kind).await {
            RepairStep::Fetch(peer) => return self.fetch(rewrite, missing, peer, tally).await,
            // A peer that has already given these offsets up looks as if it had a gap. Offsets in the ledger are
            // therefore treated as lost.
            RepairStep::SkipGap(to) if !self.is_in_ledger(&(from..to)) => {
                return Ok(self.spawn_blocking(move |_| rewrite.skip_gap(to).map(|()| rewrite)).await?);
            }
            RepairStep::GiveUp(to) | RepairStep::SkipGap(to) if self.may_give_up(from..to) => {
                rewrite.give_up(to);
                tally.lost.push(from..to);
                return Ok(rewrite);
            }
            RepairStep::GiveUp(_) => RepairState::AwaitsLedger,
            RepairStep::Wait(state) => state,
            _ => RepairState::Repairing,
        };
        self.obstacles.insert(from);
        Err(RewriteStop::Wait(state))
    }

    /// Fetches the missing batches from `peer`, validates them, and adds them to the rewrite. A peer that fails is
    /// excluded from this attempt, so that the next decision picks another.
    async fn fetch(
        &mut self,
        mut rewrite: Box<SegmentRewrite>,
        missing: MissingBatches,
        peer: BrokerId,
        tally: &mut RewriteTally,
    ) -> Result<Box<SegmentRewrite>, RewriteStop> {
        let MissingBatches { offsets, earliest, damaged, .. } = missing;
        let upper = if active(Bug::StaleReplicaRepairs) { offsets.end } else { self.replica.high_watermark };
        let offsets = offsets.start..offsets.end.min(upper);
        let query = self.query(offsets.clone(), BATCHES_BYTES_MAX);
        let response = self.links.query(&self.repairs.context, peer, &query).await;
        let Some(response) = response.ok().filter(|response| !response.batches.is_empty()) else {
            self.links.exclude(peer, PeerReply::NoResponse);
            return Ok(rewrite);
        };
        tally.fetched_bytes += response.batches.len() as u64;
        self.dir.fetched_bytes.add(response.batches.len() as u64);

        let view = self.replica.log.clone();
        let supply = move |_: &Partition| {
            let site = SpliceSite { neighbours: view.neighbours(&offsets)?, offsets, earliest, damaged };
            let fits =
                repair::can_splice(&site, |offset| view.epoch_at(offset), &response.batches, &response.neighbours);
            if fits {
                rewrite.supply(&response.batches)?;
            }
            Ok::<_, CleanError>((rewrite, fits))
        };
        let (rewrite, fits) = self.spawn_blocking(supply).await?;
        if !fits {
            self.links.exclude(peer, PeerReply::Disagrees);
        }
        Ok(rewrite)
    }

    /// Adds the path of the kept, damaged file to the data loss ledger's entries for the lost offsets.
    fn report_kept_file(&self, tally: &RewriteTally) {
        let partition_map = &self.repairs.context.partition_map;
        let Some(path) = tally.kept.as_deref().map(absolute) else { return };
        for offsets in &tally.lost {
            let copies = vec![LossCopy { broker_id: partition_map.local().0, path: path.clone() }];
            let loss = Loss::of_range(LossCause::DamagedSegment, self.partition.id, offsets.clone());
            partition_map.losses.add(Loss { copies, ..loss });
        }
    }

    fn log_repair(&self, offset: Offset, tally: &RewriteTally) {
        let partition = &self.partition.name;
        for Range { start, end } in &tally.lost {
            tracing::error!(
                event = "log.records_skipped", %partition, from = %start, to = %end,
                remedy = "`odradek loss list` shows them, and `odradek loss show ID` names the damaged file, which is kept",
                "no replica has these records, and consumers skip them"
            );
        }
        tracing::info!(
            event = "repair.completed", %partition, %offset, fetched_bytes = tally.fetched_bytes,
            "a corrupt or missing segment was written again"
        );
    }
}
