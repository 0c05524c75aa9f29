//! Turns openraft's tick on and off.
//!
//! The tick wakes every node five times in a heartbeat interval, but matters only at two moments: when a leader's next heartbeat
//! is due, and when a leader has been silent. It is off while neither can be near. A leader's heartbeats are triggered here. A
//! follower's tick is turned on after half an election timeout without a message of the leader. The leader's lease alone is longer
//! (`election_timeout_max` after the last message, and then a random time), so elections are not delayed.
//!
//! **Invariant:** the tick is off only while this node leads, follows a leader that was heard less than [`quiet`] ago, or stands
//! still. In all cases a sleep is under way after which the state is checked again.
//!
//! Raft runs on a thread of its own and would keep leading in a process whose other threads wait for a disk. A leader that stands
//! still therefore hands over and sends no heartbeats, and a follower does not stand for election.
//!
//! [`quiet`]: TickControl::quiet

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use odradek_common::time::Instant;
use odradek_node::diagnostics::standstill::{STANDSTILL, WorkProgress, WorkWatcher, WorkerProbe};
use odradek_node::{World, log};
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use tokio::sync::Notify;

use super::Raft;
use super::majority::successor;
use super::roster::QuorumRoster;
use super::seat::QuorumSeat;

/// The time of the leader's last message. Written by the gRPC service, read by [`TickControl`].
#[derive(Debug, Default)]
pub struct LeaderContact {
    at: AtomicU64,
    /// Moves the follower's timer while its thread is awake anyway, so that the timer does not expire while the leader is heard.
    renewed: Notify,
}

impl LeaderContact {
    /// Notes that a message of the leader, received at `at`, was accepted. Raft renewed the lease at that time or later.
    pub fn heard(&self, at: Instant) {
        self.at.fetch_max(at.0, Ordering::AcqRel);
        self.renewed.notify_one();
    }

    /// `None` before the first message.
    pub fn last(&self) -> Option<Instant> {
        let at = self.at.load(Ordering::Acquire);
        (at > 0).then_some(Instant(at))
    }
}

/// Detects that the decider's workers do not run, or that the log's writer waits for its disk.
pub(super) struct StandstillWatcher {
    workers: WorkerProbe,
    writes: WorkProgress,
    writer: WorkWatcher,
    stands_still: bool,
    /// The directory of the log.
    dir: PathBuf,
}

impl StandstillWatcher {
    pub fn new(world: &World, writes: WorkProgress, dir: PathBuf) -> Self {
        Self { workers: WorkerProbe::new(world), writes, writer: WorkWatcher::default(), stands_still: false, dir }
    }

    /// Whether this process stands still, and whether that has changed since the last check.
    fn check(&mut self, now: Instant) -> (bool, bool) {
        let writer = self.writer.stands_still(now, self.writes.under_way());
        let workers = self.workers.stand_still();
        let before = std::mem::replace(&mut self.stands_still, writer || workers);
        if self.stands_still && !before {
            let part = if writer { "the writer of the Raft log" } else { "the decider's workers" };
            tracing::error!(
                event = "controller.stalled", ongoing = "", dir = %self.dir.display(),
                remedy = "check the disk of this directory, and the load of the machine",
                "{part} of this controller stood still for {STANDSTILL:?}: it neither leads nor stands for election"
            );
        } else if before && !self.stands_still {
            log::ended("controller.stalled", "", "this controller goes on");
        }
        (self.stands_still, self.stands_still != before)
    }
}

/// See the module. The task ends with Raft.
pub(super) struct TickControl {
    pub world: World,
    pub raft: Raft,
    pub seat: Arc<QuorumSeat>,
    pub roster: Arc<QuorumRoster>,
    pub leader_contact: Arc<LeaderContact>,
    pub standstill: StandstillWatcher,
    pub heartbeat_interval: Duration,
    /// Half of the election timeout.
    pub quiet: Duration,
}

impl TickControl {
    pub async fn run(mut self) {
        let mut state = self.raft.server_metrics();
        let mut heartbeat_due = self.world.instant();
        loop {
            let now = self.world.instant();
            let current = state.borrow_watched().state;
            let is_alone = self.roster.is_alone();
            self.raft.runtime_config().elect(self.seat.may_campaign(&self.roster.membership()));
            let (stands_still, has_changed) = self.standstill.check(now);
            // A single controller has no successor.
            let stands_still = stands_still && !is_alone;
            let wake = match current {
                ServerState::Leader => {
                    self.raft.runtime_config().tick(false);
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
                // A voter whose removal is not committed counts as a learner, and may still have to lead.
                ServerState::Follower | ServerState::Learner => {
                    heartbeat_due = now;
                    let quiet_until = self.leader_contact.last().map_or(now, |heard| heard + self.quiet);
                    self.raft.runtime_config().tick(quiet_until <= now && !stands_still);
                    if quiet_until > now { quiet_until } else { now + self.quiet }
                }
                // A candidate needs the tick.
                _ => {
                    heartbeat_due = now;
                    self.raft.runtime_config().tick(!stands_still);
                    now + self.quiet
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
}
