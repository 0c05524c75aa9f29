//! Replaces openraft's timers: triggers a leader's heartbeats, and starts an election when the [`CampaignTimer`] says
//! that one is due.
//!
//! openraft derives the leader's lease, the timeout for a silent leader and the pause between two elections from one
//! range of timeouts. But the lease must be long for distant controllers, and the pause short for a quick failover.
//!
//! Raft runs on its own thread, and would keep leading in a process whose other threads are blocked on a disk. Unless
//! it is the sole voter, a stalled leader therefore transfers its leadership and sends no heartbeats, and a stalled
//! follower does not stand for election.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use odradek_common::time::Instant;
use odradek_controller_core::campaign::CampaignTimer;
use odradek_node::diagnostics::standstill::{STANDSTILL, WorkProgress, WorkWatcher, WorkerProbe};
use odradek_node::problems::ProblemKind;
use odradek_node::{World, report_problem};
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::Raft;
use super::identity::QuorumIdentity;
use super::majority::successor;
use super::roster::QuorumRoster;
use super::types::{ServerMetrics, TypeConfig};

/// One decision that takes this long counts as a stall. It is more than `STANDSTILL`, because a decision that is merely
/// large would take as long on the next leader, and so never be committed.
const DECISION_TIME_MAX: Duration = Duration::from_secs(10);

/// The time of the leader's last AppendEntries message, which includes heartbeats. Written by the gRPC service, read by
/// [`TickControl`].
#[derive(Debug, Default)]
pub struct LeaderContact {
    at: AtomicU64,
    /// Wakes [`TickControl`] on each message, while the thread is awake anyway, to postpone the election timer before
    /// it expires.
    renewed: Notify,
}

impl LeaderContact {
    /// Records that a message from the leader, received at `at`, was accepted. Raft renewed the lease at that time or
    /// later.
    pub fn heard(&self, at: Instant) {
        self.at.fetch_max(at.0, Ordering::AcqRel);
        self.renewed.notify_one();
    }

    /// Returns the time of the leader's last message, or `None` before the first one.
    pub fn last(&self) -> Option<Instant> {
        let at = self.at.load(Ordering::Acquire);
        (at > 0).then_some(Instant(at))
    }
}

/// Detects a stalled process: the decider's worker threads do not run, one decision does not end, or the Raft log's writer
/// is blocked on its disk.
pub(super) struct StandstillWatcher {
    world: World,
    workers: WorkerProbe,
    writes: WorkProgress,
    writer: WorkWatcher,
    decisions: WorkProgress,
    decider: WorkWatcher,
    stands_still: bool,
    /// The directory of the log.
    dir: PathBuf,
}

impl StandstillWatcher {
    pub fn new(world: &World, writes: WorkProgress, decisions: WorkProgress, dir: PathBuf) -> Self {
        Self {
            world: world.clone(),
            workers: WorkerProbe::new(world),
            writes,
            writer: WorkWatcher::default(),
            decisions,
            decider: WorkWatcher::default(),
            stands_still: false,
            dir,
        }
    }

    /// Returns whether this process is stalled, and whether that has changed since the last check.
    fn check(&mut self, now: Instant) -> (bool, bool) {
        let writer = self.writer.stands_still(now, self.writes.under_way());
        let workers = self.workers.stand_still();
        let decider = self.decider.duration(now, self.decisions.under_way()) >= DECISION_TIME_MAX;
        let before = std::mem::replace(&mut self.stands_still, writer || workers || decider);
        if self.stands_still && !before {
            let part = if writer { "the writer of the Raft log" } else { "the decider's workers" };
            let limit = if writer || workers { STANDSTILL } else { DECISION_TIME_MAX };
            report_problem!(
                self.world, ERROR, ProblemKind::ControllerStalled, ongoing = "", [dir = %self.dir.display()],
                remedy = "check the disk of this directory, and the load of the machine",
                "{part} of this controller stalled for {limit:?}: it neither leads nor stands for election"
            );
        } else if before && !self.stands_still {
            self.world.problems.end(ProblemKind::ControllerStalled, "", "this controller is no longer stalled");
        }
        (self.stands_still, self.stands_still != before)
    }
}

/// The task that triggers Raft's heartbeats and elections. It ends when Raft stops.
pub(super) struct TickControl {
    pub world: World,
    pub raft: Raft,
    pub identity: Arc<QuorumIdentity>,
    pub roster: Arc<QuorumRoster>,
    pub leader_contact: Arc<LeaderContact>,
    /// The sender of [`super::RaftNode::server_state`].
    pub server_state: watch::Sender<ServerMetrics>,
    pub standstill: StandstillWatcher,
    pub heartbeat_interval: Duration,
    pub campaigns: Arc<Mutex<CampaignTimer>>,
    /// True once a sole voter has started its election, which only waits for the disk. Triggering another would restart
    /// it.
    pub is_elected_alone: bool,
}

impl TickControl {
    pub async fn run(mut self) {
        let mut state = self.raft.server_metrics();
        let mut heartbeat_due = self.world.instant();
        let mut last_vote = state.borrow_watched().vote;
        let mut last_heard = None;
        loop {
            let now = self.world.instant();
            let metrics = ServerMetrics { last_leader_contact: None, ..state.borrow_watched().clone() };
            let current = metrics.state;
            let vote = metrics.vote;
            if *self.server_state.borrow() != metrics {
                self.server_state.send_replace(metrics);
            }

            if std::mem::replace(&mut last_vote, vote) != vote {
                let mut campaigns = self.campaigns.lock();
                if vote.is_committed() { campaigns.on_leader(now) } else { campaigns.on_vote(now) }
            }
            if let Some(heard) = self.leader_contact.last()
                && last_heard.replace(heard) != Some(heard)
            {
                self.campaigns.lock().on_leader(heard);
            }

            let may_campaign = self.identity.may_campaign(&self.roster.membership());
            let (stands_still, has_changed) = self.standstill.check(now);
            // A sole voter keeps leading even if it is stalled, because it has no successor.
            let stands_still = stands_still && !self.roster.is_alone();

            let wake = match current {
                ServerState::Leader => {
                    self.campaigns.lock().on_leader(now);
                    self.is_elected_alone = false;
                    if stands_still {
                        if has_changed
                            && let Some(successor) = successor(&self.raft)
                            && self.raft.trigger().transfer_leader(successor).await.is_err()
                        {
                            return;
                        }
                        heartbeat_due = now + self.heartbeat_interval;
                    } else if heartbeat_due <= now {
                        if self.raft.trigger().heartbeat().await.is_err() {
                            return;
                        }
                        heartbeat_due = self.world.next_aligned(self.heartbeat_interval);
                    }
                    heartbeat_due
                }
                // This includes learners: a voter whose removal is not yet committed counts as one, and may still have
                // to lead.
                _ => {
                    heartbeat_due = now;
                    match self.campaign_if_due(may_campaign && !stands_still, now).await {
                        Ok(next) => next,
                        Err(_) => return,
                    }
                }
            };

            tokio::select! {
                biased;
                changed = state.changed() => if changed.is_err() { return },
                () = self.leader_contact.renewed.notified() => {}
                () = self.world.clock.sleep_until(wake) => {}
            }
        }
    }

    /// Starts an election if one is due and allowed, and returns the time of the next attempt. Raft ignores the trigger
    /// on a non-voter, or while the leader's lease is still valid.
    async fn campaign_if_due(&mut self, may_campaign: bool, now: Instant) -> Result<Instant, Fatal<TypeConfig>> {
        let is_alone = self.roster.is_alone() && self.roster.is_voter(self.identity.id);
        let is_made = may_campaign && !(is_alone && self.is_elected_alone);
        let is_due = self.campaigns.lock().due() <= now;
        if is_due {
            self.campaigns.lock().on_attempt(is_made, now);
        }
        if is_made && (is_due || is_alone) {
            self.is_elected_alone = is_alone;
            self.raft.trigger().elect(!is_alone).await?;
        }
        Ok(self.campaigns.lock().due())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_endless_decision_is_a_stall() {
        let decisions = WorkProgress::default();
        let mut watcher =
            StandstillWatcher::new(&World::real(), WorkProgress::default(), decisions.clone(), PathBuf::new());
        let at = |step| Instant(1) + Duration::from_millis(500) * step;
        decisions.begin();
        assert_eq!((0..30).find(|step| watcher.check(at(*step)).0), Some(20));
        let reported = |watcher: &StandstillWatcher| watcher.world.problems.list(watcher.world.instant()).len();
        assert_eq!(reported(&watcher), 1);
        decisions.end();
        assert_eq!(watcher.check(at(21)), (false, true));
        assert_eq!(reported(&watcher), 0);
    }
}
