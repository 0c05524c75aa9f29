//! The admin API's broker calls: listing, fencing, unregistration and decommissioning. These requests have no field
//! that a decision could find invalid, so an error that would be INVALID_ARGUMENT is reported as FAILED_PRECONDITION.

use std::collections::BTreeMap;

use odradek_client::relay::status::status_of_state;
use odradek_common::security::{Operation, Resource};
use odradek_common::{BrokerId, ErrorCode};
use odradek_controller_core::decommission::{self, DecommissionProgress};
use odradek_controller_core::{ApiError, guards, queries};
use odradek_operations::cluster::balance::disk_listing;
use odradek_proto::admin as proto;
use tonic::Status;
use tonic::codegen::BoxStream;

use super::lists::{self, PROGRESS_ITEMS_MAX, ids};
use super::{AdminApi, Call};
use crate::history::ChangeFilter;

pub async fn list(call: Call, _: proto::ListBrokersRequest) -> Result<proto::ListBrokersResponse, Status> {
    // Per broker, count the leaders and replicas in topics that the caller may not describe, to leave them out of the
    // totals.
    let mut hidden = BTreeMap::<BrokerId, (i32, i32)>::new();
    let topics =
        call.image.topics_by_name().filter(|topic| !call.allows(Operation::Describe, Resource::Topic(&topic.name)));
    for (_, partition) in topics.flat_map(|topic| topic.partitions()) {
        hidden.entry(partition.leader).or_default().0 += 1;
        partition.replicas.iter().for_each(|replica| hidden.entry(*replica).or_default().1 += 1);
    }

    let now = call.api.world.timestamp();
    let brokers = queries::brokers(&call.image).into_iter().map(|summary| {
        let broker = summary.broker;
        let (hidden_leaders, hidden_replicas) = hidden.get(&broker.id).copied().unwrap_or_default();
        let endpoints = broker.endpoints.iter().map(ToString::to_string);
        let protocols = broker.endpoints.iter().map(|endpoint| endpoint.security_protocol.name().to_owned());
        proto::BrokerDescription {
            broker_id: broker.id.0,
            broker_epoch: broker.epoch.0,
            incarnation_id: broker.incarnation.to_string(),
            endpoints: endpoints.collect(),
            endpoint_protocols: protocols.collect(),
            rack: broker.rack.clone(),
            fenced: broker.fenced,
            in_controlled_shutdown: broker.in_controlled_shutdown,
            leaders: summary.leaders - hidden_leaders,
            replicas: summary.replicas - hidden_replicas,
            decommissioning: broker.decommissioning,
            fenced_by_operator: broker.fenced_by_operator,
            maintenance_until_timestamp_ms: call.image.maintenance_end(broker.id, now).map(|until| until.0),
            emptied: call.image.is_emptied(broker.id),
        }
    });
    Ok(proto::ListBrokersResponse { brokers: brokers.collect(), ..Default::default() })
}

fn empty<T: Default>(result: Result<(), ApiError>) -> Result<T, Status> {
    result.map(|()| T::default()).map_err(|error| status_of_state(&error))
}

pub async fn unregister(
    call: Call,
    request: proto::UnregisterBrokerRequest,
) -> Result<proto::UnregisterBrokerResponse, Status> {
    let decided = call.decide(request, move |decider, context, request| {
        let id = BrokerId(request.broker_id());
        match guards::check_unregistration(decider.image(), id) {
            _ if request.force => decider.force_unregistration(context, id).map(empty),
            Ok(()) => decider.unregister_broker(context, id).map(empty),
            refusal => decider.answer(empty(refusal)),
        }
    });
    decided.await
}

pub async fn fence(call: Call, request: proto::FenceBrokerRequest) -> Result<proto::FenceBrokerResponse, Status> {
    let decided = call.decide(request, move |decider, context, request| {
        decider.fence_broker(context, BrokerId(request.broker_id()), request.force).map(empty)
    });
    decided.await
}

pub async fn unfence(call: Call, request: proto::UnfenceBrokerRequest) -> Result<proto::UnfenceBrokerResponse, Status> {
    let decided = call.decide(request, move |decider, context, request| {
        decider.unfence_broker(context, BrokerId(request.broker_id())).map(empty)
    });
    decided.await
}

pub async fn decommission(
    call: Call,
    request: proto::DecommissionBrokerRequest,
) -> Result<proto::DecommissionStatus, Status> {
    call.api.decider.await_reports().await;
    let decided = call.decide(request, move |decider, context, request| {
        let id = BrokerId(request.broker_id());
        decider
            .decommission_broker(context, id, request.validate_only)
            .map(|progress| decommission_status(id, progress))
    });
    decided.await
}

pub async fn recommission(
    call: Call,
    request: proto::RecommissionBrokerRequest,
) -> Result<proto::RecommissionBrokerResponse, Status> {
    let decided = call.decide(request, move |decider, context, request| {
        decider.recommission_broker(context, BrokerId(request.broker_id())).map(|outcome| {
            let outcome = outcome.map_err(|error| status_of_state(&error))?;
            Ok(proto::RecommissionBrokerResponse {
                undone: i32::try_from(outcome.undone).unwrap_or(i32::MAX),
                was_emptied: outcome.was_emptied,
                ..Default::default()
            })
        })
    });
    decided.await
}

pub async fn describe_decommission(
    call: Call,
    request: proto::DescribeDecommissionRequest,
) -> Result<proto::DecommissionStatus, Status> {
    let id = BrokerId(request.broker_id());
    decommission_status(id, decommission::progress(&call.image, id))
}

pub async fn watch_decommission(
    call: Call,
    request: proto::WatchDecommissionRequest,
) -> Result<BoxStream<proto::DecommissionProgress>, Status> {
    let id = BrokerId(request.broker_id());
    match decommission::progress(&call.image, id) {
        Ok(progress) if progress.is_decommissioning => {}
        Ok(_) => {
            let message = format!("broker {} is not being decommissioned; DecommissionBroker begins that", id.0);
            return Err(status_of_state(&ApiError::new(ErrorCode::InvalidRequest, message)));
        }
        // A decommission can be complete before its watch begins. Only the history tells that from a mistyped ID.
        Err(unknown) => {
            let api = call.api.clone();
            if !call.api.world.spawn_blocking(move || was_unregistered(&api, id)).await {
                return Err(status_of_state(&unknown));
            }
        }
    }
    Ok(lists::progress::<proto::WatchDecommissionRequest>(call.api, move |image| {
        let Ok(status) = decommission_status(id, decommission::progress(image, id)) else {
            return (proto::DecommissionProgress { unregistered: true, ..Default::default() }, true);
        };
        let progress = proto::DecommissionProgress {
            decommissioning: status.decommissioning,
            partitions_left: i32::try_from(status.partitions.len()).unwrap_or(i32::MAX),
            moving: status.partitions.into_iter().filter(|left| left.moving).take(PROGRESS_ITEMS_MAX).collect(),
            ..Default::default()
        };
        (progress, !status.decommissioning)
    }))
}

fn was_unregistered(api: &AdminApi, id: BrokerId) -> bool {
    let resource = format!("broker/{}", id.0);
    let mut filter = ChangeFilter::default();
    loop {
        let page = api.node.view.changes(filter);
        let is_found =
            page.changes().any(|it| it.kind() == proto::ChangeKind::BrokerUnregistered && it.resource == resource);
        if is_found || !page.more {
            return is_found;
        }
        filter.after_offset = page.last_offset;
    }
}

fn decommission_status(
    id: BrokerId,
    progress: Result<DecommissionProgress, ApiError>,
) -> Result<proto::DecommissionStatus, Status> {
    let progress = progress.map_err(|error| status_of_state(&error))?;
    let left = progress.left.into_iter().map(|left| proto::PartitionLeft {
        topic: left.partition.topic,
        partition: left.partition.partition.0,
        moving: left.is_moving,
        waits_for: ids(&left.waits_for),
        offline: left.is_offline,
        shrinks: left.shrinks,
    });
    Ok(proto::DecommissionStatus {
        broker_id: id.0,
        decommissioning: progress.is_decommissioning,
        partitions: left.collect(),
        disks: progress.disks.iter().map(disk_listing).collect(),
        ..Default::default()
    })
}
