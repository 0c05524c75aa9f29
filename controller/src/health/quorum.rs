//! Conditions of the controllers' quorum: a lost majority, and single controllers that the leader does not hear.

use odradek_node::telemetry;

use super::{GRACE_MS, joined};
use crate::raft::RaftNode;
use crate::raft::types::{RaftInstant as _, WatchReceiver};

pub(super) fn check(node: &RaftNode, has_majority: bool) {
    let metrics = node.raft.metrics().borrow_watched().clone();
    let membership = metrics.membership_config.membership();
    let nodes = || membership.nodes().map(|(id, peer)| (id, node.formation.address_of(*id).unwrap_or(peer)));
    let others = || nodes().filter(|(id, _)| **id != metrics.id);
    if has_majority {
        telemetry::ended("quorum.lost", "", "this controller is part of a majority again");
    } else {
        tracing::error!(
            event = "quorum.lost",
            ongoing = "",
            grace_ms = GRACE_MS,
            needed = membership.voter_ids().count() / 2 + 1,
            others = joined(others().map(|(id, peer)| format!("{id}@{peer}"))),
            remedy = "start the other controllers or repair the network to them; do not format a controller",
            "this controller reaches no majority of the controllers: without one, no leader is elected and no \
             metadata changes"
        );
    }
    for (id, peer) in others() {
        // Only the leader exchanges messages with every controller.
        let Some(acknowledged) = &metrics.heartbeat else {
            telemetry::ended("controller.down", id, format_args!("the next leader watches controller {id}"));
            continue;
        };
        if acknowledged.get(id).copied().flatten().is_some_and(|at| at.elapsed() <= node.silence_max) {
            telemetry::ended("controller.down", id, format_args!("controller {id} answers again"));
        } else {
            tracing::warn!(
                event = "controller.down", ongoing = id, grace_ms = GRACE_MS, address = %peer,
                voters = membership.voter_ids().count(),
                remedy = "read its log and start it before another controller fails",
                "controller {id} does not answer"
            );
        }
    }
}
