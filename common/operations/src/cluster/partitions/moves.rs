//! Starts, cancels and lists partition reassignments, and measures their progress in bytes and time.

use odradek_client::admin::PAGE;
use odradek_client::error::ClientError;
use odradek_client::kafka::log_dirs::ReplicaSizes;
use odradek_common::time::Instant;
use odradek_proto::admin::{
    AlterReassignmentsRequest, AlterReassignmentsResponse, ListReassignmentsRequest, ListReassignmentsResponse,
    OngoingReassignment, PartitionName, PartitionOutcome, PlanReassignmentRequest, PlannedMove, Reassignment,
};
use odradek_wire::{DescribeClusterRequest, own};
use prost::Message;

use super::throttle::{PartitionCopy, ThrottlePlan, ThrottleReach};
use crate::Client;
use crate::cluster::{BrokerClient, ClusterAdmin};

/// Plans the reassignments that give each partition of a topic `factor` replicas.
pub async fn plan_factor(admin: &mut ClusterAdmin, topic: &str, factor: i32) -> Result<Vec<PlannedMove>, ClientError> {
    plan_factors(admin, &[topic.to_owned()], factor).await
}

/// Like [`plan_factor`], for at least one topic.
pub async fn plan_factors(
    admin: &mut ClusterAdmin,
    topics: &[String],
    factor: i32,
) -> Result<Vec<PlannedMove>, ClientError> {
    let request = PlanReassignmentRequest {
        topics: topics.to_vec(),
        replication_factor: factor,
        needs_sizes: true,
        ..Default::default()
    };
    let mut moves = admin.call(&topics.join(","), request).await?.moves;
    // A plan also balances the brokers, which was not requested, so drop the moves that leave the replica count
    // unchanged.
    moves.retain(|one| one.target.len() != one.current.len());
    Ok(moves)
}

/// Converts a planned move into a reassignment request.
pub fn start_of(planned: &PlannedMove) -> Reassignment {
    let topic = planned.topic.clone();
    let replicas = planned.target.clone();
    Reassignment { topic, partition: Some(planned.partition), replicas, cancel: false }
}

/// Options for starting reassignments.
#[derive(Clone, Copy, Debug, Default)]
pub struct MoveOptions<'a> {
    /// The throttle in bytes per second.
    pub rate: Option<u64>,
    pub keep_replication_factor: bool,
    /// The brokers that the reassignments drain, and that the controller avoids for new replicas afterwards.
    pub emptied: &'a [i32],
}

impl MoveOptions<'_> {
    fn request(self, moves: &[Reassignment]) -> AlterReassignmentsRequest {
        AlterReassignmentsRequest {
            reassignments: moves.to_vec(),
            keep_replication_factor: self.keep_replication_factor,
            emptied_brokers: self.emptied.to_vec(),
            ..Default::default()
        }
    }
}

/// Returns the outcome that [`start`] would have, and the resulting disk usage. This requires Odradek's controllers.
pub async fn preview(
    client: &Client,
    moves: &[Reassignment],
    options: MoveOptions<'_>,
) -> Result<AlterReassignmentsResponse, ClientError> {
    if moves.is_empty() {
        return Ok(AlterReassignmentsResponse::default());
    }
    if let Some(rate) = options.rate {
        ThrottlePlan::read(client, moves, rate).await?.check()?;
    }
    let request = AlterReassignmentsRequest { validate_only: true, ..options.request(moves) };
    client.controllers("reassign run --dry-run").await?.call("reassignments", request).await
}

/// Sets the throttle, if there is one, and then starts the reassignments. Returns the outcome of each partition.
/// Fails if the throttle would change the rate of a running move.
pub async fn start(
    client: &Client,
    moves: &[Reassignment],
    options: MoveOptions<'_>,
) -> Result<Vec<PartitionOutcome>, ClientError> {
    let mut admin = client.admin()?;
    if let Some(rate) = options.rate {
        ThrottlePlan::read(client, moves, rate).await?.apply(&mut admin, &mut client.brokers().await?).await?;
    }
    alter(&mut admin, moves, options).await
}

/// Returns the throttle that is in force for `moves`, if they are started without one of their own.
pub async fn inherited_throttle(client: &Client, moves: &[Reassignment]) -> Option<ThrottleReach> {
    let copies = moves.iter().map(|one| PartitionCopy {
        topic: &one.topic,
        partition: one.partition(),
        targets: Some(&one.replicas),
    });
    ThrottleReach::inherited(client, &Vec::from_iter(copies)).await
}

/// Cancels the moves of these topics and partitions. Returns the outcome of each.
pub async fn cancel(
    admin: &mut ClusterAdmin,
    partitions: impl IntoIterator<Item = (String, i32)>,
) -> Result<Vec<PartitionOutcome>, ClientError> {
    let request = |(topic, index)| Reassignment { topic, partition: Some(index), replicas: Vec::new(), cancel: true };
    alter(admin, &Vec::from_iter(partitions.into_iter().map(request)), MoveOptions::default()).await
}

async fn alter(
    admin: &mut ClusterAdmin,
    reassignments: &[Reassignment],
    options: MoveOptions<'_>,
) -> Result<Vec<PartitionOutcome>, ClientError> {
    let mut done = Vec::with_capacity(reassignments.len());
    for piece in reassignments.chunks(PAGE) {
        let answer = admin.call("reassignments", options.request(piece)).await;
        let mut outcomes = answer.map_err(|error| with_progress(error, done.len(), reassignments.len()))?.partitions;
        if admin.in_doubt() && piece.iter().all(|one| one.cancel) {
            // An earlier attempt, whose response was lost, may have cancelled the move.
            let undone = outcomes.iter_mut().filter(|one| one.error == "NO_REASSIGNMENT_IN_PROGRESS");
            for one in undone {
                one.error.clear();
                one.message.clear();
            }
        }
        done.extend(outcomes);
    }
    Ok(done)
}

/// Adds to an error how many partitions earlier requests have already covered.
pub(super) fn with_progress(error: ClientError, done: usize, all: usize) -> ClientError {
    if done == 0 {
        return error;
    }
    error.reworded(|error| {
        format!("{error}; only the first {done} of {all} partitions were requested; run the command again")
    })
}

/// Returns the running reassignments of `topics`, or of all topics if it is empty.
pub async fn ongoing(admin: &mut ClusterAdmin, topics: &[String]) -> Result<Vec<OngoingReassignment>, ClientError> {
    let mut found = Vec::<OngoingReassignment>::new();
    let mut more = true;
    while more {
        let after =
            found.last().map(|last| PartitionName { topic: last.topic.clone(), partition: Some(last.partition) });
        let ask = ListReassignmentsRequest { topics: topics.to_vec(), limit: PAGE as i32, after, ..Default::default() };
        let page = admin.call("reassignments", ask).await?;
        more = page.more;
        found.extend(page.reassignments);
    }
    Ok(found)
}

/// Returns the running reassignments of the topics that the caller may describe, which needs no permission on the
/// cluster. Returns `None` for Apache Kafka.
pub(super) async fn visible(brokers: &mut BrokerClient) -> Option<Vec<OngoingReassignment>> {
    let unknown_tagged_fields = vec![own::numbers_field(own::VISIBLE_REASSIGNMENTS, [])];
    let request = DescribeClusterRequest { unknown_tagged_fields, ..Default::default() };
    let fields = brokers.call((0, 2), &request).await.ok()?.unknown_tagged_fields;
    let field = own::field(&fields, own::VISIBLE_REASSIGNMENTS)?;
    Some(ListReassignmentsResponse::decode(&field[..]).ok()?.reassignments)
}

/// Fetches the sizes of all replicas, for display only. The result is empty if `moving` is empty or no broker responds.
pub async fn sizes<Move>(client: &Client, moving: &[Move]) -> ReplicaSizes {
    if !moving.is_empty()
        && let Ok(mut cluster) = client.each_broker().await
    {
        return ReplicaSizes::fetch(&mut cluster).await;
    }
    ReplicaSizes::default()
}

/// Returns the bytes that the new replicas of a planned move must fetch, or `None` if no current replica reports its
/// size.
pub fn bytes_to_copy(planned: &PlannedMove, sizes: &ReplicaSizes) -> Option<u64> {
    let adding = planned.target.iter().filter(|id| !planned.current.contains(id)).count();
    Some(sizes.largest(&planned.current, &planned.topic, planned.partition)?.saturating_mul(adding as u64))
}

/// The progress of reassignments: the bytes that the new replicas have copied, and the total that they need.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct CopiedBytes {
    /// Invariant: at most `total`.
    pub done: u64,
    pub total: u64,
}

/// Returns the progress of a reassignment, or `None` if the leader does not report its size.
pub fn copied(one: &OngoingReassignment, sizes: &ReplicaSizes) -> Option<CopiedBytes> {
    let size = |id: i32| sizes.replica(id, &one.topic, one.partition);
    let total = size(one.leader)?;
    let done = one.adding.iter().map(|id| size(*id).unwrap_or(0).min(total)).sum();
    Some(CopiedBytes { done, total: total * one.adding.len() as u64 })
}

/// Returns the combined progress of the reassignments, or `None` if that of any one is unknown.
pub fn all_copied(ongoing: &[OngoingReassignment], sizes: &ReplicaSizes) -> Option<CopiedBytes> {
    ongoing.iter().try_fold(CopiedBytes::default(), |sum, one| {
        copied(one, sizes).map(|one| CopiedBytes { done: sum.done + one.done, total: sum.total + one.total })
    })
}

/// Estimates the remaining time of a reassignment from its progress since the first observation.
#[derive(Clone, Copy, Debug)]
pub struct MovePace {
    begin: Instant,
    /// The bytes left to copy at `begin`, if known.
    first: Option<u64>,
}

impl MovePace {
    pub fn new(begin: Instant, first: Option<u64>) -> Self {
        Self { begin, first }
    }

    /// Estimates the seconds needed to copy the `left` bytes. Returns `None` if a size is unknown or nothing has been
    /// copied yet.
    pub fn seconds_left(&self, left: Option<u64>, now: Instant) -> Option<u64> {
        let left = left?;
        let elapsed = now.saturating_since(self.begin).as_secs_f64();
        let done = self.first?.checked_sub(left).filter(|done| *done > 0)?;
        Some((left as f64 * elapsed / done as f64).ceil() as u64)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_estimate_follows_the_pace_so_far() {
        let after = |secs| Instant(0) + Duration::from_secs(secs);
        let pace = |first| MovePace::new(Instant(0), first);
        assert_eq!(pace(Some(100)).seconds_left(Some(75), after(10)), Some(30));
        assert_eq!(pace(Some(100)).seconds_left(Some(100), after(10)), None);
        assert_eq!(pace(None).seconds_left(Some(1), after(10)), None);
    }
}
