//! Whether this controller is still in contact with its quorum, and which voter could replace it as the leader.
//!
//! A controller that is partitioned from the others would keep serving brokers with metadata that no longer changes. A
//! leader detects this by the missing responses to its heartbeats, and a follower by the missing heartbeats.

use std::time::Duration;

use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::time::Instant;
use odradek_node::World;
use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;

use super::types::NodeId;
use super::{Raft, RaftNode};

/// The quorum counts as lost after `SILENT_CHECKS` consecutive checks without contact, at this interval. Checks are
/// counted instead of elapsed time, because a process that was suspended has had no chance to hear from the others.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const SILENT_CHECKS: u32 = 3;
/// How long a leader waits for its successor to take over in a leadership transfer.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the other voter with the most complete log. In a tie, the one that responded most recently wins.
pub fn successor(raft: &Raft) -> Option<NodeId> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let (progress, heartbeats) = metrics.replication.as_ref().zip(metrics.heartbeat.as_ref())?;
    let others = metrics.membership_config.voter_ids().filter(|id| *id != metrics.id);
    let answered = |id| heartbeats.get(&id).copied().flatten().map(|at| *at);
    others.filter_map(|id| Some((progress.get(&id)?.as_ref()?.index, answered(id), id))).max().map(|(.., id)| id)
}

impl RaftNode {
    /// Transfers leadership to the voter with the most complete log, so that the others need not wait for a timeout to
    /// detect this controller's absence.
    pub async fn hand_over(&self, world: &World) {
        let Some(successor) = successor(&self.raft) else { return };
        if self.raft.trigger().transfer_leader(successor).await.is_err() {
            return;
        }

        let mut leadership = self.raft.server_metrics();
        let handed_over = async {
            while leadership.borrow_watched().current_leader.is_none_or(|leader| leader == self.identity.id) {
                if leadership.changed().await.is_err() {
                    return;
                }
            }
        };

        match world.timeout(HANDOVER_TIMEOUT, handed_over).await {
            Ok(()) => tracing::info!(event = "controller.handed_over", successor, "transferred leadership"),
            Err(_) => {
                tracing::warn!(
                    event = "controller.handover_failed",
                    successor,
                    "no controller took over leadership in time; the others will elect a leader"
                )
            }
        }
    }

    /// Starts a leadership transfer because no other node reaches this controller. Unlike [`Self::hand_over`], it does
    /// not wait, because this controller will not hear from its successor.
    pub async fn step_down(&self) {
        let Some(successor) = successor(&self.raft) else { return };
        tracing::warn!(
            event = "controller.unreachable",
            recurring = "",
            successor,
            remedy = "check the firewall in front of this controller's port, and its DNS record",
            "most brokers do not reach this controller, so it transfers its leadership"
        );
        // An error means that Raft has stopped, which the decider reports.
        let _ = self.raft.trigger().transfer_leader(successor).await;
    }

    /// Completes when this controller has been without a majority for a while.
    pub async fn is_cut_off(&self, world: &World) {
        let mut silent = 0;
        while silent < SILENT_CHECKS {
            world.sleep_aligned(CHECK_INTERVAL).await;
            silent = if self.hears_majority(world.instant()) { 0 } else { silent + 1 };
        }
    }

    /// Completes when this controller's Raft role or its leader changes.
    pub async fn leader_changed(&self) {
        let mut changes = self.server_state.clone();
        let metrics = self.raft.server_metrics();
        let mut before = None;
        loop {
            let current = {
                let metrics = metrics.borrow_watched();
                (metrics.state, metrics.current_leader)
            };
            if *before.get_or_insert(current) != current {
                return;
            }
            if changes.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Returns true if this controller knows of no other voter, is a leader that a majority has recently acknowledged,
    /// or is a follower that has recently heard from the leader.
    pub fn hears_majority(&self, now: Instant) -> bool {
        if self.roster.is_alone() || active(Bug::LonelyControllerFollowed) {
            return true;
        }
        let silence = match self.raft.as_leader() {
            Ok(leader) => leader.last_quorum_acked().map(|acked| acked.elapsed()),
            Err(_) => self.leader_contact.last().map(|heard| now.saturating_since(heard)),
        };
        silence.is_some_and(|silence| silence <= self.silence_max)
    }
}
