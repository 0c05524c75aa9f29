//! The state of the quorum for operators.

use std::time::Duration;

use odradek_common::remote::keys::hex;
use odradek_common::security::{Operation, Resource};
use odradek_operations::cluster::losses;
use odradek_proto::admin as proto;
use tonic::{Code, Status};

use super::{AdminApi, Call};
use crate::quorum;

/// How long the quorum status waits for the decider, which blocks while the quorum is lost. The status must still
/// report that loss, and then omits the brokers.
const DECIDER_TIMEOUT: Duration = Duration::from_millis(400);

/// Combines the views of all controllers that respond, or returns only this controller's if `local` is set.
pub async fn describe(call: Call, request: proto::QuorumStatusRequest) -> Result<proto::QuorumStatusResponse, Status> {
    // The other controllers make this call too, and may have only CLUSTER_ACTION.
    if ![Operation::Describe, Operation::ClusterAction]
        .iter()
        .any(|operation| call.allows(*operation, Resource::Cluster))
    {
        if request.local {
            // The cluster ID is no secret: Kafka's Metadata response gives it to every client.
            let cluster_id = call.api.cluster_id.to_string();
            return Ok(proto::QuorumStatusResponse { cluster_id, leader_id: -1, ..Default::default() });
        }
        call.authorize(Operation::Describe, Resource::Cluster)?;
    }
    if request.local {
        return Ok(own_view(&call).await);
    }

    let mut others = call.api.peers.views().await;
    let own = own_view(&call).await;
    // The caller then asks the next controller, instead of concluding that the quorum is lost.
    if own.controllers.is_empty() {
        let reason = call.api.peers.reason_not_joined();
        return Err(Status::unavailable(reason.as_deref().unwrap_or("this controller is joining its quorum")));
    }

    // A failed call refutes the leader's heartbeats only at its registered address. This controller's file may be wrong.
    let roster = &call.api.node.roster;
    let is_misaddressed = |id| roster.member(id).map(|member| member.address) != roster.address_of(id);
    if u64::try_from(own.leader_id).is_ok_and(is_misaddressed) {
        others.retain(|id, view| *id != own.leader_id || view.is_ok());
    }

    // Start from the active controller's view, because only it knows the others' replication progress.
    let of_leader = others.get(&own.leader_id).and_then(|view| view.as_ref().ok());
    let mut status = of_leader.unwrap_or(&own).clone();
    for controller in &mut status.controllers {
        let id = controller.controller_id;
        let reports = others.values().flatten().chain([&own]).flat_map(|view| &view.controllers);
        let heard = reports.filter(|report| report.controller_id == id).map(|report| report.last_fetch_timestamp_ms);
        controller.last_fetch_timestamp_ms = heard.max().unwrap_or(-1);
        // A controller that knows no members has an empty directory, so the voter with its ID is still the lost disk.
        let is_member = |view: &proto::QuorumStatusResponse| !controller.voter || !view.controllers.is_empty();
        controller.reachable = Some(others.get(&id).is_none_or(|view| view.as_ref().is_ok_and(is_member)));
    }

    // Raft notices a dead controller only after a timeout. A failed call, such as a refused connection, counts as proof
    // immediately, except for a timeout, which may be due to load.
    let is_dead = |id| matches!(others.get(&id), Some(Err(failure)) if failure.code() != Code::DeadlineExceeded);
    let (dead, alive): (Vec<_>, Vec<_>) =
        status.controllers.iter().filter(|one| one.voter).partition(|one| is_dead(one.controller_id));
    if is_dead(status.leader_id) || alive.len() <= dead.len() {
        status.leader_id = -1;
    }
    Ok(status)
}

async fn own_view(call: &Call) -> proto::QuorumStatusResponse {
    let api = &call.api;
    let AdminApi { world, node, decider, peers, .. } = api;
    let brokers = world.timeout(DECIDER_TIMEOUT, decider.decide(|decider, _| decider.broker_progress())).await;
    let brokers = brokers.ok().and_then(Result::ok).unwrap_or_default();
    let known = quorum::describe(world, node, brokers);

    let controllers = known.controllers.iter().map(|controller| proto::ControllerStatus {
        last_fetch_timestamp_ms: controller.progress.last_fetch.max(peers.last_heard_ms(controller.id.0)),
        ..quorum::controller_status(&known, controller)
    });
    let observers = known.observers.iter().map(|broker| proto::ObserverStatus {
        broker_id: broker.id.0,
        metadata_offset: broker.progress.offset,
        lag: quorum::lag(&known, &broker.progress),
        last_fetch_timestamp_ms: broker.progress.last_fetch,
        last_caught_up_timestamp_ms: broker.progress.last_caught_up,
    });

    let mut node_conditions = quorum::node_conditions(world, node, &call.grant.security);
    node_conditions.extend(peers.not_joined_condition(node.identity.id));
    let groups_claims = node.view.activity().groups_claims.own.lock().clone();
    proto::QuorumStatusResponse {
        cluster_id: api.cluster_id.to_string(),
        leader_id: known.leader.map_or(-1, |id| id.0),
        leader_epoch: i64::try_from(known.term).unwrap_or(i64::MAX),
        high_watermark: known.committed,
        controllers: controllers.collect(),
        observers: observers.collect(),
        diverged_brokers: known.diverged_brokers.iter().map(|id| id.0).collect(),
        refused: api.quorum_manager.refusals.recent(world.instant()),
        node_conditions,
        groups_claims,
        remote_incarnation: node.view.image().remote_incarnation().map(hex).unwrap_or_default(),
        remote_ancestor: node.view.image().remote_ancestor().map(hex).unwrap_or_default(),
        remote_backup_timestamp_ms: node.view.image().last_backup_at().map_or(0, |time| time.0),
        remote_backup_sequence: node.view.image().backup_horizon().sequence,
        open_losses: losses::open(&node.view.image()),
        balance: node.view.activity().balance.lock().clone(),
        metadata_offset: known.committed,
    }
}
