//! Reports a quorum that exchanges heartbeats, but makes no progress: its leader commits nothing, or a voter's log stays
//! behind. Only the leader can see either.

use std::collections::BTreeMap;

use odradek_node::problems::ProblemKind;
use odradek_node::{World, report_problem};

use crate::raft::RaftNode;
use crate::raft::types::{NodeId, RaftInstant as _, WatchReceiver};

/// How long an entry may wait for its commit. Checks are counted instead of time, because this process may be paused.
const UNCOMMITTED_SECONDS_MAX: u32 = 10;
/// How long a voter may lack an entry. It may have to receive a snapshot first.
const BEHIND_SECONDS_MAX: u32 = 30;

/// The backlogs of the leader's log, as of the previous check.
#[derive(Default)]
pub(super) struct QuorumProgress {
    uncommitted: Backlog,
    voters: BTreeMap<NodeId, Backlog>,
}

impl QuorumProgress {
    /// Call this once a second.
    pub fn check(&mut self, world: &World, node: &RaftNode, has_majority: bool) {
        let metrics = node.raft.metrics().borrow_watched().clone();
        let as_leader = metrics.replication.as_ref().zip(metrics.heartbeat.as_ref());
        let (Some((matched, heartbeats)), true) = (as_leader, has_majority) else {
            *self = Self::default();
            return;
        };

        let end = metrics.last_log_index;
        let committed = metrics.local_committed.map(|id| id.index);
        if self.uncommitted.age(committed, end) > UNCOMMITTED_SECONDS_MAX {
            report_problem!(
                world,
                ERROR,
                ProblemKind::QuorumNotCommitting,
                recurring = "",
                remedy = "check the controllers' disks and logs; restart the active controller if they show no cause",
                "the controllers respond, but a metadata change has waited over {UNCOMMITTED_SECONDS_MAX} s for its commit"
            );
        }

        // A voter that does not respond is reported as down instead.
        let mut earlier = std::mem::take(&mut self.voters);
        let responds =
            |id: &NodeId| heartbeats.get(id).copied().flatten().is_some_and(|at| at.elapsed() <= node.silence_max);
        for id in metrics.membership_config.voter_ids().filter(|id| *id != metrics.id && responds(id)) {
            let mut backlog = earlier.remove(&id).unwrap_or_default();
            let reached = matched.get(&id).copied().flatten().map(|id| id.index);
            if backlog.age(reached, end) > BEHIND_SECONDS_MAX {
                report_problem!(
                    world,
                    WARN,
                    ProblemKind::QuorumVoterBehind,
                    recurring = id,
                    remedy = "check that controller's disk and log, and the network to it",
                    "controller {id} responds, but its log has been over {BEHIND_SECONDS_MAX} s behind the leader's"
                );
            }
            self.voters.insert(id, backlog);
        }
    }
}

/// Measures how long a position takes to reach what was once the end of the log.
#[derive(Default)]
struct Backlog {
    goal: Option<u64>,
    checks: u32,
}

impl Backlog {
    /// Returns the number of checks for which `reached` has stayed below an earlier `end`.
    fn age(&mut self, reached: Option<u64>, end: Option<u64>) -> u32 {
        if reached >= self.goal {
            *self = Self { goal: end, checks: 0 };
        } else {
            self.checks += 1;
        }
        self.checks
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_position_that_misses_an_earlier_end_ages() {
        for (what, positions, expected) in [
            ("idle", [(5, 5), (5, 5), (5, 5), (5, 5)], [0, 0, 0, 0]),
            ("busy", [(4, 5), (8, 9), (12, 13), (16, 17)], [0, 0, 0, 0]),
            ("stuck", [(4, 5), (4, 5), (4, 9), (9, 9)], [0, 1, 2, 0]),
            ("slow", [(1, 9), (2, 19), (3, 29), (4, 39)], [0, 1, 2, 3]),
        ] {
            let mut backlog = Backlog::default();
            assert_eq!(positions.map(|(reached, end)| backlog.age(Some(reached), Some(end))), expected, "{what}");
        }
    }
}
