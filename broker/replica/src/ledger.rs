//! Tells the ledger of losses what only this broker can see: where a new leader's log ended, the tails that cuts have kept, the
//! offsets that no replica has, the objects that readers cannot get, and the records that groups have missed. It also tells it of
//! unclean elections and reboots that this broker's logs prove harmless.
//!
//! Elections and tails are compared with the metadata and the disks, so a crash forgets nothing of them. The others are found again by
//! the next reader or the next round. The controller ignores what it knows.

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
use crate::registry::PartitionRegistry;

const INTERVAL: Duration = Duration::from_secs(1);
/// Losses in one request: a decision of the controller stays small.
const REPORTED_AT_ONCE: usize = 1_000;

/// A path as operators see it.
pub fn absolute(path: &Path) -> String {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned()).display().to_string()
}

/// The first offset that an election has lost. `None` unless this broker leads the partition.
pub fn first_lost(registry: &PartitionRegistry, election: &Loss) -> Option<Offset> {
    let (last_epoch, end) = registry.get(election.partition)?.end_as_leader_before(election.leader_epoch)?;
    Some(registry.image().losses().first_lost(election.partition, last_epoch, end))
}

pub struct LedgerReporter {
    pub world: World,
    pub dirs: Arc<LogDirs>,
    pub registry: Arc<PartitionRegistry>,
    pub controller: Arc<dyn ControllerChannel>,
}

impl LedgerReporter {
    /// Runs for as long as the broker.
    pub async fn run(self: Arc<Self>) {
        let mut reported = BTreeSet::<PathBuf>::new();
        let mut may_have_tails = true;
        let mut may_have_replaced = true;
        let mut lost_objects = 0;
        loop {
            self.world.sleep_aligned(INTERVAL).await;
            if self.dirs.online().filter(|dir| dir.findings.take_new_tail()).count() > 0 {
                let dirs = self.dirs.clone();
                self.world.on_lane(DiskWork::Upkeep, move || dirs.find_strays()).await;
                may_have_tails = true;
                may_have_replaced = true;
            }
            self.report_short().await;
            self.update_copies();
            if may_have_replaced {
                may_have_replaced = self.erase_replaced();
            }
            let image = self.registry.image();
            if !image.records_losses() {
                continue;
            }
            // The controller ignores a tail of uploaded records until their objects are known to be lost.
            let mut open = Vec::from_iter(image.losses().all().filter(|loss| loss.cause == LossCause::LostObject));
            let count: u64 = open.iter().map(|loss| u64::from(loss.count)).sum();
            if std::mem::replace(&mut lost_objects, count) != count {
                reported.clear();
                may_have_tails = true;
            }
            open.retain(|loss| !loss.is_acknowledged);
            let mut tails = if may_have_tails || !open.is_empty() { self.dirs.strays() } else { Vec::new() };
            tails.retain(|stray| !reported.contains(&stray.place.path));
            may_have_tails = tails.iter().any(|stray| stray.tail.is_some());
            let of_strays = tails.iter().filter_map(|stray| {
                Some((stray.place.path.clone(), self.of_tail(stray).or_else(|| self.of_whole_log(stray, &open))?))
            });
            let (paths, of_tails): (Vec<_>, Vec<_>) = of_strays.unzip();
            let witnessed = self.of_witnessed(&image).await;
            let found = self.registry.losses.take();
            if self.send(&[self.of_elections(&image), of_tails, witnessed, found.clone()].concat()).await {
                reported.extend(paths);
            } else {
                found.into_iter().for_each(|loss| self.registry.losses.add(loss));
            }
        }
    }

    /// Returns whether the controller has them all.
    async fn send(&self, losses: &[Loss]) -> bool {
        for some in losses.chunks(REPORTED_AT_ONCE) {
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

    /// The first lost offsets of the partitions that this broker leads, where the ledger lacks them.
    fn of_elections(&self, image: &Image) -> Vec<Loss> {
        let waiting = image.losses().all().filter(|loss| loss.is_of_election() && loss.from.is_none());
        let located = waiting.filter_map(|loss| {
            let from = first_lost(&self.registry, loss)?;
            Some(Loss { from: Some(from), leader_epoch: loss.leader_epoch, ..Loss::new(loss.cause, loss.partition) })
        });
        located.collect()
    }

    /// The elections and reboots that have lost nothing: this replica had every committed record, and is in sync again without a cut.
    async fn of_witnessed(&self, image: &Image) -> Vec<Loss> {
        let local = self.registry.local();
        let doubts = image.losses().all().filter(|loss| !loss.is_acknowledged && loss.witnesses.contains(&local));
        let mut doubts = Vec::from_iter(doubts.filter(|loss| loss.to.is_none() && self.has_rejoined(loss, image)));
        self.retain_uncut(&mut doubts);
        if !doubts.is_empty() {
            // A replica sets its records aside before it joins the ISR, so this search finds them.
            let dirs = self.dirs.clone();
            self.world.on_lane(DiskWork::Upkeep, move || dirs.find_strays()).await;
            self.retain_uncut(&mut doubts);
        }
        let report =
            |loss: &Loss| Loss { id: loss.id, witnesses: vec![local], ..Loss::new(loss.cause, loss.partition) };
        doubts.into_iter().map(report).collect()
    }

    /// A log that starts after the first doubtful offset may have been replaced as a whole.
    fn has_rejoined(&self, election: &Loss, image: &Image) -> bool {
        let at = election.partition;
        let isr = image.partition(at.topic_id, at.partition).map(|partition| &partition.isr);
        let log = self.registry.get(at).and_then(|partition| partition.describe());
        isr.is_some_and(|isr| isr.contains(&self.registry.local()))
            && log.is_some_and(|log| Some(log.log_start) <= election.from)
    }

    fn retain_uncut(&self, elections: &mut Vec<&Loss>) {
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

    /// `None` until the partition's log is open: the controller is to know of its loss first.
    fn of_tail(&self, stray: &StrayLog) -> Option<Loss> {
        let tail = stray.tail.as_ref()?;
        let at = TopicIdPartition { topic_id: tail.topic_id, partition: stray.place.id.partition };
        if self.registry.get(at).is_some_and(|partition| partition.reach().is_none()) {
            return None;
        }
        // Damage is a loss only if no other replica was complete, and then the ledger has an entry.
        let cause = if tail.is_damaged { LossCause::LostReplicas } else { LossCause::Cut };
        Some(Loss {
            cause,
            copies: vec![LossCopy { broker_id: self.registry.local().0, path: absolute(&stray.place.path) }],
            ..loss_of_tail(at, tail.offsets.clone(), tail.last_epoch)
        })
    }

    /// A log that a move has set aside may have the records of lost objects. It is reported as a tail with their offsets.
    fn of_whole_log(&self, stray: &StrayLog, lost_objects: &[&Loss]) -> Option<Loss> {
        let lost = lost_objects.iter().find(|loss| stray.tail.is_none() && loss.partition == stray.place.id)?;
        Some(Loss {
            leader_epoch: LeaderEpoch(i32::MAX),
            copies: vec![LossCopy { broker_id: self.registry.local().0, path: absolute(&stray.place.path) }],
            ..Loss::of_range(LossCause::Cut, lost.partition, lost.from?..lost.to?)
        })
    }
}
