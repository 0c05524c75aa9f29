//! The admin API's calls for leader elections and reassignments. They reach the same decisions as the Kafka protocol
//! does.

use std::collections::BTreeSet;
use std::time::Duration;

use odradek_client::relay::status::{self, status};
use odradek_common::{BrokerId, ErrorCode, TopicPartition};
use odradek_controller_core::ApiError;
use odradek_controller_core::balance::closed_brokers;
use odradek_controller_core::elect_leaders::ElectionType;
use odradek_controller_core::reassignment::{Reassignment, ongoing};
use odradek_metadata::Image;
use odradek_metadata::plan::{PlanFacts, PlanRequest, plan};
use odradek_operations::cluster::balance::{disk_listing, plan_response};
use odradek_operations::cluster::losses::listing;
use odradek_proto::admin as proto;
use tonic::Status;
use tonic::codegen::BoxStream;

use super::call::not_active;
use super::lists::{self, PROGRESS_ITEMS_MAX, ids, page};
use super::{AdminApi, Call};

/// How long a reassignment plan that does not need partition sizes waits for the decider, which blocks while the quorum
/// is lost.
const FACTS_TIMEOUT: Duration = Duration::from_secs(1);

fn outcome(partition: TopicPartition, result: Result<(), ApiError>) -> proto::PartitionOutcome {
    let (error, message) = status::outcome(&result);
    proto::PartitionOutcome { topic: partition.topic, partition: partition.partition.0, error, message }
}

pub async fn elect_leaders(
    call: Call,
    request: proto::ElectLeadersRequest,
) -> Result<proto::ElectLeadersResponse, Status> {
    let election = match request.election_type() {
        proto::ElectionType::Preferred => ElectionType::Preferred,
        proto::ElectionType::Unclean if request.confirms_loss => ElectionType::ConfirmedUnclean,
        proto::ElectionType::Unclean => ElectionType::Unclean,
    };
    if !matches!(election, ElectionType::Preferred) {
        call.grant.security.check_operators().map_err(|refusal| status(&refusal))?;
    }
    let named = request.partitions.iter().map(|one| TopicPartition::new(one.topic.as_str(), one.partition()));
    let partitions: Option<Vec<TopicPartition>> = (!request.all).then(|| named.collect());

    let decided = call.decide(request, move |decider, context, _| {
        let before = decider.image().clone();
        let decision = decider.elect_leaders(context, election, partitions.as_deref());
        let entered = decider.image().losses().all().filter(|loss| before.losses().get(loss.id) != Some(loss));
        let losses = entered.map(listing).collect();
        decision.map(|outcomes| {
            let partitions = outcomes.into_iter().map(|one| outcome(one.partition, one.result)).collect();
            Ok(proto::ElectLeadersResponse { partitions, losses, ..Default::default() })
        })
    });
    decided.await
}

pub async fn plan_reassignment(
    call: Call,
    request: proto::PlanReassignmentRequest,
) -> Result<proto::PlanReassignmentResponse, Status> {
    let replication_factor = usize::try_from(request.replication_factor)
        .map_err(|_| Status::invalid_argument("a replication factor is positive"))?;
    let wanted = PlanRequest {
        topics: request.topics,
        brokers: request.brokers.into_iter().map(BrokerId).collect(),
        replication_factor: (replication_factor > 0).then_some(replication_factor),
    };

    let AdminApi { world, decider, .. } = &call.api;
    let asked = || decider.decide(|decider, context| decider.answer(decider.plan_facts(context.now)));
    let facts = if request.needs_sizes {
        decider.await_reports().await;
        Some(asked().await.map_err(not_active)?)
    } else {
        world.timeout(FACTS_TIMEOUT, asked()).await.ok().and_then(Result::ok)
    };

    let image = call.image.clone();
    let now = world.timestamp();
    // A large plan takes a while, and must not block Raft's thread, which serves this call.
    let planned = world.spawn_blocking(move || {
        let of_metadata = || PlanFacts {
            awaits_unregistered: false,
            ..PlanFacts::new(&image, Default::default(), Default::default(), now)
        };
        let facts = facts.unwrap_or_else(of_metadata);
        let plan = plan(&image, &facts, &wanted).map_err(|error| with_closed_brokers(error, &image, &facts))?;
        Ok(plan_response(&plan))
    });
    planned.await.map_err(|error: ApiError| status(&error))
}

/// Extends an INVALID_REPLICATION_FACTOR error with the running brokers that accept no new replicas, and why.
fn with_closed_brokers(error: ApiError, image: &Image, facts: &PlanFacts) -> ApiError {
    let closed = closed_brokers(image, facts);
    if error.code != ErrorCode::InvalidReplicationFactor || closed.is_empty() {
        return error;
    }
    let closed = Vec::from_iter(closed.iter().map(BrokerId::to_string)).join(", ");
    ApiError::new(
        error.code,
        format!("{} Broker(s) {closed} are in maintenance, cordoned or emptied, and receive none.", error.message),
    )
}

pub async fn alter_reassignments(
    call: Call,
    request: proto::AlterReassignmentsRequest,
) -> Result<proto::AlterReassignmentsResponse, Status> {
    call.api.decider.await_reports().await;
    let decided = call.decide(request, move |decider, context, request| {
        let may_change = !request.keep_replication_factor;
        let wanted = request.reassignments.into_iter().map(|one| Reassignment {
            partition: TopicPartition::new(&one.topic, one.partition()),
            replicas: (!one.cancel).then(|| one.replicas.into_iter().map(BrokerId).collect()),
        });
        let wanted: Vec<Reassignment> = wanted.collect();
        let disks = if request.validate_only { decider.preview_reassignments(context, &wanted) } else { Vec::new() };
        let disks = disks.iter().map(disk_listing).collect();
        let emptied = Vec::from_iter(request.emptied_brokers.into_iter().map(BrokerId));
        decider.reassign_and_empty(context, &wanted, may_change, &emptied).map(|outcomes| {
            let partitions = outcomes.into_iter().map(|one| outcome(one.partition, one.result)).collect();
            Ok(proto::AlterReassignmentsResponse { partitions, disks, ..Default::default() })
        })
    });
    decided.await
}

pub async fn list_reassignments(
    call: Call,
    request: proto::ListReassignmentsRequest,
) -> Result<proto::ListReassignmentsResponse, Status> {
    let after = request.after.unwrap_or_default();
    let topics = BTreeSet::from_iter(request.topics);
    let rest =
        running(&call.image, &topics).filter(|one| (&one.topic, one.partition) > (&after.topic, after.partition()));
    let (reassignments, more) = page(rest, request.limit);
    Ok(proto::ListReassignmentsResponse { reassignments, more, ..Default::default() })
}

pub async fn watch_reassignments(
    call: Call,
    request: proto::WatchReassignmentsRequest,
) -> Result<BoxStream<proto::ReassignmentProgress>, Status> {
    let topics = BTreeSet::from_iter(request.topics);
    Ok(lists::progress::<proto::WatchReassignmentsRequest>(call.api, move |image| {
        let mut running = running(image, &topics);
        let reassignments: Vec<_> = running.by_ref().take(PROGRESS_ITEMS_MAX).collect();
        let partitions_left = i32::try_from(reassignments.len() + running.count()).unwrap_or(i32::MAX);
        (proto::ReassignmentProgress { partitions_left, reassignments, ..Default::default() }, partitions_left == 0)
    }))
}

/// Returns the ongoing reassignments of the topics in `wanted`, or of all topics if it is empty.
fn running(image: &Image, wanted: &BTreeSet<String>) -> impl Iterator<Item = proto::OngoingReassignment> {
    let topics =
        ongoing(image, None).into_iter().filter(|(topic, _)| wanted.is_empty() || wanted.contains(&*topic.name));
    topics.flat_map(|(topic, partitions)| {
        partitions.into_iter().map(|(index, partition)| proto::OngoingReassignment {
            topic: topic.name.to_string(),
            partition: index.0,
            replicas: ids(&partition.replicas),
            adding: ids(&partition.adding),
            removing: ids(&partition.removing),
            isr: ids(&partition.isr),
            leader: partition.leader.0,
        })
    })
}
