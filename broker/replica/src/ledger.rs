//! The broker's side of the data loss ledger (`docs/decisions/0036-losses.md`).
//!
//! The ledger is part of the metadata, and only the controller writes it. The controller records a possible loss
//! together with the election that causes it, but it cannot see logs. So once a second, each broker reports what only
//! it can know:
//!
//! 1. **Where a loss begins.** The leader reports where its log ended before an election whose entry has no offsets
//!    yet.
//! 2. **Where the lost records still are.** A replica that truncates possibly committed records keeps them on disk as a
//!    *tail*, and reports its offsets and path. A whole log that was set aside is reported too if it may hold records
//!    that the object store has lost.
//! 3. **That nothing was lost.** An entry lists the replicas that had every committed record. If one of them rejoins
//!    the ISR without setting any of those records aside, the new leader had them all, and the controller resolves the
//!    entry.
//! 4. **Losses that other modules have found** and queued in `pending_losses`, such as offsets that no replica has
//!    intact, missing objects in tiered storage, and records that were deleted before a group read them.
//!
//! ```text
//! offset     7    8    9    10
//! broker 1   e1   e1   e1   e1    the only complete replica, down during the election
//! broker 2   e1   e1              elected uncleanly in epoch 2: reports that the loss begins at 9
//! broker 1   e1   e1              returns and truncates: keeps 9 and 10 as a tail, and reports it
//! ```
//!
//! The first three are derived from the metadata and the disks, so they survive a crash. The others are only in memory
//! until they are reported, though the next reader or periodic check finds most of them again. Reports may be repeated,
//! because the controller ignores duplicates.
//!
//! The same task also looks after replicas that copy their logs again (`replaced`).

mod replaced;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use odradek_broker_core::reconcile::loss_of_tail;
use odradek_broker_storage::{LogDirs, StrayLog};
use odradek_common::{LeaderEpoch, Offset, TopicIdPartition};
use odradek_metadata::Image;
use odradek_metadata::losses::{Loss, LossCause, LossCopy};
use odradek_node::World;
use odradek_node::world::DiskWork;

use crate::controller::ControllerChannel;
use crate::partition_map::PartitionMap;

const INTERVAL: Duration = Duration::from_secs(1);
/// The most entries in one request, which keeps each of the controller's decisions small.
const REPORTS_PER_REQUEST_MAX: usize = 1_000;

/// Returns `path` as an absolute path, for display to operators.
pub fn absolute(path: &Path) -> String {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned()).display().to_string()
}

/// Returns the first offset that `election` may have lost, or `None` unless this broker leads the partition.
pub fn first_lost(partition_map: &PartitionMap, election: &Loss) -> Option<Offset> {
    let (last_epoch, end) = partition_map.get(election.partition)?.end_as_leader_before(election.leader_epoch)?;
    Some(partition_map.image().losses().first_lost_offset(election.partition, last_epoch, end))
}

/// The task that sends this broker's reports to the data loss ledger.
pub struct LedgerReporter {
    pub world: World,
    pub dirs: Arc<LogDirs>,
    pub partition_map: Arc<PartitionMap>,
    pub controller: Arc<dyn ControllerChannel>,
}

impl LedgerReporter {
    /// Reports to the controller once per `INTERVAL`, until the broker shuts down.
    pub async fn run(self: Arc<Self>) {
        let mut reported = BTreeSet::<PathBuf>::new();
        let mut may_have_tails = true;
        let mut may_have_replaced = true;
        let mut lost_objects = 0;
        loop {
            self.world.sleep_aligned(INTERVAL).await;
            if self.dirs.online().filter(|dir| dir.findings.take_new_tail()).count() > 0 {
                let dirs = self.dirs.clone();
                self.world.spawn_blocking_on(DiskWork::Maintenance, move || dirs.find_strays()).await;
                may_have_tails = true;
                may_have_replaced = true;
            }

            self.report_incomplete_followers().await;
            self.update_copy_reservations();
            if may_have_replaced {
                may_have_replaced = self.delete_replaced_logs();
            }

            let image = self.partition_map.image();
            // The controller ignores a tail of uploaded records until their objects are known to be lost, so all tails
            // are reported again whenever the lost objects change.
            let mut open = Vec::from_iter(image.losses().all().filter(|loss| loss.cause == LossCause::LostObject));
            let count: u64 = open.iter().map(|loss| u64::from(loss.count)).sum();
            if std::mem::replace(&mut lost_objects, count) != count {
                reported.clear();
                may_have_tails = true;
            }

            // Find the strays that have not been reported yet.
            open.retain(|loss| !loss.is_acknowledged);
            let mut tails = if may_have_tails || !open.is_empty() { self.dirs.strays() } else { Vec::new() };
            tails.retain(|stray| !reported.contains(&stray.place.path));
            may_have_tails = tails.iter().any(|stray| stray.tail.is_some());
            let of_strays = tails.iter().filter_map(|stray| {
                Some((
                    stray.place.path.clone(),
                    self.tail_report(stray).or_else(|| self.whole_log_report(stray, &open))?,
                ))
            });
            let (paths, of_tails): (Vec<_>, Vec<_>) = of_strays.unzip();

            // After a failure, the queued findings are put back. The other reports are derived again in the next round.
            let witnessed = self.no_loss_reports(&image).await;
            let found = self.partition_map.losses.take();
            if self.send(&[self.election_reports(&image), of_tails, witnessed, found.clone()].concat()).await {
                reported.extend(paths);
            } else {
                found.into_iter().for_each(|loss| self.partition_map.losses.add(loss));
            }
        }
    }

    /// Sends the reports, and returns true if the controller has received all of them.
    async fn send(&self, losses: &[Loss]) -> bool {
        for some in losses.chunks(REPORTS_PER_REQUEST_MAX) {
            if let Err(error) = self.controller.report_losses(some.to_vec()).await {
                tracing::warn!(
                    event = "replica.report_failed", recurring = "ledger", %error,
                    "a loss of records was not reported; trying again"
                );
                return false;
            }
        }
        true
    }

    /// Returns a report with the first lost offset for each election entry that lacks one, where this broker leads the
    /// partition.
    fn election_reports(&self, image: &Image) -> Vec<Loss> {
        let waiting = image.losses().all().filter(|loss| loss.is_caused_by_election() && loss.from.is_none());
        let located = waiting.filter_map(|loss| {
            let from = first_lost(&self.partition_map, loss)?;
            Some(Loss { from: Some(from), leader_epoch: loss.leader_epoch, ..Loss::new(loss.cause, loss.partition) })
        });
        located.collect()
    }

    /// Returns a report for each election that this replica proves harmless: it had every committed record,
    /// and is back in the ISR without having truncated any of them.
    async fn no_loss_reports(&self, image: &Image) -> Vec<Loss> {
        let local = self.partition_map.local();
        let doubts =
            image.losses().all().filter(|loss| !loss.is_acknowledged && loss.complete_replicas.contains(&local));
        let mut doubts = Vec::from_iter(doubts.filter(|loss| loss.to.is_none() && self.has_rejoined(loss, image)));
        self.retain_untruncated(&mut doubts);
        if !doubts.is_empty() {
            // The cached list of strays may be stale. A replica sets its records aside before it joins the ISR, so a
            // new scan finds them.
            let dirs = self.dirs.clone();
            self.world.spawn_blocking_on(DiskWork::Maintenance, move || dirs.find_strays()).await;
            self.retain_untruncated(&mut doubts);
        }
        let report =
            |loss: &Loss| Loss { id: loss.id, complete_replicas: vec![local], ..Loss::new(loss.cause, loss.partition) };
        doubts.into_iter().map(report).collect()
    }

    /// Returns true if this replica is back in the ISR, and its log still covers the first offset in doubt. A log that
    /// starts later may have been replaced as a whole, and proves nothing.
    fn has_rejoined(&self, election: &Loss, image: &Image) -> bool {
        let at = election.partition;
        let isr = image.partition(at.topic_id, at.partition).map(|partition| &partition.isr);
        let log = self.partition_map.get(at).and_then(|partition| partition.describe());
        isr.is_some_and(|isr| isr.contains(&self.partition_map.local()))
            && log.is_some_and(|log| Some(log.log_start) <= election.from)
    }

    /// Removes the entries for which this broker has a stray that may hold records from the first offset in doubt on.
    fn retain_untruncated(&self, elections: &mut Vec<&Loss>) {
        if elections.is_empty() {
            return;
        }
        for stray in self.dirs.strays() {
            let (topic_id, end) = match &stray.tail {
                Some(tail) => (tail.topic_id, tail.offsets.end),
                None => (stray.place.id.topic_id, Offset(i64::MAX)),
            };
            let at = TopicIdPartition { topic_id, partition: stray.place.id.partition };
            elections.retain(|election| election.partition != at || Some(end) <= election.from);
        }
    }

    /// Returns the report for a stray that is a tail of truncated records. Returns `None` for other strays, and until
    /// the partition's log is open, because the controller must first learn that this log has lost records.
    fn tail_report(&self, stray: &StrayLog) -> Option<Loss> {
        let tail = stray.tail.as_ref()?;
        let at = TopicIdPartition { topic_id: tail.topic_id, partition: stray.place.id.partition };
        if self.partition_map.get(at).is_some_and(|partition| partition.reach().is_none()) {
            return None;
        }
        // A corrupt tail is a loss only if no other replica was complete, and in that case the ledger already has a
        // `LostReplicas` entry.
        let cause = if tail.is_damaged { LossCause::LostReplicas } else { LossCause::Cut };
        Some(Loss {
            cause,
            copies: vec![LossCopy { broker_id: self.partition_map.local().0, path: absolute(&stray.place.path) }],
            ..loss_of_tail(at, tail.offsets.clone(), tail.last_epoch)
        })
    }

    /// Returns a report for a whole log that was set aside, if it may hold the records of one of `lost_objects`. It is
    /// reported as a tail with their offsets.
    fn whole_log_report(&self, stray: &StrayLog, lost_objects: &[&Loss]) -> Option<Loss> {
        let lost = lost_objects.iter().find(|loss| stray.tail.is_none() && loss.partition == stray.place.id)?;
        Some(Loss {
            leader_epoch: LeaderEpoch(i32::MAX),
            copies: vec![LossCopy { broker_id: self.partition_map.local().0, path: absolute(&stray.place.path) }],
            ..Loss::of_range(LossCause::Cut, lost.partition, lost.from?..lost.to?)
        })
    }
}
