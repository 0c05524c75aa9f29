//! The progress of each controller and each broker in the metadata log.
//!
//! The active controller knows the other controllers' progress from the responses to its appends, and the brokers'
//! progress from their liveness streams. A lagging node counts as last caught up at the time when the first entry that
//! it lacks was written, or at its last fetch if that was earlier. The time is unknown if that entry is no longer
//! retained in memory.

use odradek_common::ControllerId;
use odradek_common::security::{NodeKind, NodeName};
use odradek_common::time::Instant;
use odradek_controller_core::queries::BrokerProgress;
use odradek_controller_core::quorum::{Controller, FollowerProgress, Observer, Quorum};
use odradek_node::World;
use odradek_node::problems::ProblemKind;
use odradek_proto::admin::{ControllerStatus, NodeCondition};

use crate::raft::RaftNode;
use crate::raft::types::{NodeId, RaftInstant as _, WatchReceiver};
use crate::raft::view::LogTail;
use crate::security::ControllerSecurity;

/// How many bytes of the log are read to find the timestamp of the first entry that a node lacks.
const SEARCH_BYTES_MAX: usize = 64 * 1024;

/// Returns the quorum's state as this controller sees it. `brokers` comes from the active controller's decider, and is
/// empty on a standby.
pub fn describe(world: &World, node: &RaftNode, brokers: Vec<BrokerProgress>) -> Quorum {
    let metrics = node.raft.metrics().borrow_watched().clone();
    let membership = metrics.membership_config.membership();
    let voters: std::collections::BTreeSet<_> = membership.voter_ids().collect();
    let last = metrics.last_log_index.map_or(-1, |index| i64::try_from(index).unwrap_or(i64::MAX));
    let now = world.timestamp().0;

    let controllers = membership.nodes().map(|(id, member)| {
        let address = node.roster.published_address(*id).unwrap_or_else(|| member.address.clone());
        let matched = metrics.replication.as_ref().and_then(|progress| progress.get(id));
        let progress = if *id == metrics.id {
            FollowerProgress { offset: last, last_fetch: now, last_caught_up: now }
        } else if let Some(matched) = matched {
            let offset = matched.as_ref().map_or(-1, |log_id| i64::try_from(log_id.index).unwrap_or(i64::MAX));
            let acked = metrics.heartbeat.as_ref().and_then(|acks| *acks.get(id)?);
            let last_fetch = acked.map_or(-1, |acked| now - millis(acked.elapsed()));
            follower_progress(node, offset, last_fetch)
        } else {
            FollowerProgress::UNKNOWN
        };
        Controller {
            id: number(*id),
            host: address.host,
            port: address.port,
            directory: member.directory,
            is_voter: voters.contains(id),
            progress,
        }
    });

    let at: Instant = world.instant();
    let observers = brokers.into_iter().map(|broker| {
        let last_fetch = now - millis(at.saturating_since(broker.last_heard));
        let progress = follower_progress(node, broker.metadata_offset, last_fetch);
        Observer { id: broker.broker, directory: broker.directory, progress }
    });

    Quorum {
        // A controller that has lost contact with the majority reports no leader, even if it was the leader itself.
        leader: metrics.current_leader.filter(|_| node.hears_majority(at)).map(number),
        term: metrics.current_term,
        committed: node.view.progress().offset,
        controllers: controllers.collect(),
        observers: observers.collect(),
        diverged_brokers: node.view.activity().diverged_brokers(at).keys().copied().collect(),
    }
}

/// Describes a controller of `quorum` for the admin API.
pub fn controller_status(quorum: &Quorum, controller: &Controller) -> ControllerStatus {
    ControllerStatus {
        controller_id: controller.id.0,
        host: controller.host.clone(),
        port: u32::from(controller.port),
        voter: controller.is_voter,
        log_end_offset: controller.progress.offset,
        lag: lag(quorum, &controller.progress),
        last_fetch_timestamp_ms: controller.progress.last_fetch,
        reachable: None,
        directory_id: controller.directory.map(|directory| directory.to_string()).unwrap_or_default(),
        last_caught_up_timestamp_ms: controller.progress.last_caught_up,
    }
}

/// Returns the number of committed offsets that a node lacks, or -1 if that is unknown.
pub fn lag(quorum: &Quorum, progress: &FollowerProgress) -> i64 {
    if progress.offset < 0 { -1 } else { (quorum.committed - progress.offset).max(0) }
}

/// Returns the problems that nodes have reported to this controller, such as security settings that they cannot apply,
/// and any mismatch in their groups claims or shared configs.
pub fn node_conditions(world: &World, node: &RaftNode, security: &ControllerSecurity) -> Vec<NodeCondition> {
    let own_id = node.raft.server_metrics().borrow_watched().id;
    let own_id = number(own_id).0;
    let activity = node.view.activity();
    let mut conditions = activity.node_conditions.all(own_id, &world.problems, world.instant());
    conditions.extend(activity.groups_claims.conditions(own_id, world.instant(), world.timestamp()));
    conditions.extend(activity.shared_configs.check(&node.view.image(), world.timestamp()));
    conditions.extend(security.check_operators().err().map(|refusal| NodeCondition {
        node: NodeName { kind: NodeKind::Controller, id: own_id }.to_string(),
        event: ProblemKind::SecurityConfigDiffers.event().to_owned(),
        subject: String::new(),
        message: refusal.message,
        remedy: "restart the controller with those configs".to_owned(),
        since_ms: world.timestamp().0,
    }));

    // The quorum lacks a voter for as long as a disk is being replaced, even if the new one does not respond.
    let membership = node.roster.membership();
    conditions.extend(membership.observers().filter(|id| membership.members[id].is_joining).map(|id| NodeCondition {
        node: NodeName { kind: NodeKind::Controller, id: number(id).0 }.to_string(),
        event: ProblemKind::QuorumNotJoined.event().to_owned(),
        subject: String::new(),
        message: "this controller has a new disk, and votes only when it has caught up".to_owned(),
        remedy: "keep it running, and stop no other controller until it votes".to_owned(),
        since_ms: world.timestamp().0,
    }));
    conditions
}

fn number(id: NodeId) -> ControllerId {
    ControllerId(i32::try_from(id).unwrap_or(-1))
}

fn millis(duration: std::time::Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

/// Returns the progress of a node that had reached `offset` when it was last heard, at `last_fetch`.
fn follower_progress(node: &RaftNode, offset: i64, last_fetch: i64) -> FollowerProgress {
    if offset < 0 {
        return FollowerProgress { last_fetch, ..FollowerProgress::UNKNOWN };
    }
    let last_caught_up = match node.view.next(offset + 1, SEARCH_BYTES_MAX) {
        LogTail::Entries(entries) => {
            let written = entries.iter().find_map(|entry| entry.timestamp_ms);
            // The node was still caught up at its last fetch if the missing batch was written after that.
            written.map_or(last_fetch, |written| written.min(last_fetch))
        }
        LogTail::Snapshot(_) => -1,
    };
    FollowerProgress { offset, last_fetch, last_caught_up }
}
