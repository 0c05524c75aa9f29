//! DescribeGroups: returns the state, protocol and members of classic groups. An Odradek-specific tagged field requests
//! a group's rebalance history.

use std::sync::Arc;

use odradek_broker_core::group::{Cause, GroupQuery, GroupRequest, GroupResponse, PartitionMove, RebalanceHistory};
use odradek_common::ErrorCode;
use odradek_proto::admin as proto;
use odradek_wire::describe_groups_response::DescribedGroup;
use odradek_wire::{ApiKey, DescribeGroupsRequest, DescribeGroupsResponse, RawTaggedField, Str, own};
use prost::Message as _;

use super::dispatch::ClientRequest;
use super::repeats::RepeatLimit;
use super::{Api, HandlerOutcome, Operation, RequestContext, Resource};

impl Api {
    pub(super) fn describe_groups(
        self: &Arc<Self>,
        client_request: ClientRequest<DescribeGroupsRequest>,
    ) -> HandlerOutcome<DescribeGroupsResponse> {
        let ClientRequest { context, version, body: request, .. } = client_request;
        let tells_operations = request.include_authorized_operations;
        let tells_history = own::field(&request.unknown_tagged_fields, own::HISTORY).is_some();
        let mut repeats = RepeatLimit::new();
        let groups = request.groups.into_iter().filter(|id| repeats.admits(id.clone())).map(|id| {
            let mut group = self.describe_group(&context, version, id, tells_operations);
            if tells_history && group.error_code != ErrorCode::GroupAuthorizationFailed.code() {
                group.unknown_tagged_fields.extend(self.history(&context, &group.group_id));
            }
            group
        });
        let groups = groups.collect();
        HandlerOutcome::Done(DescribeGroupsResponse { groups, ..DescribeGroupsResponse::default() })
    }

    /// Returns the rebalance history of a group of any type as a tagged field, omitting topics that the client may not
    /// describe. The history is in the coordinator's memory, so this never waits.
    fn history(&self, context: &RequestContext, id: &Str) -> Option<RawTaggedField> {
        match self.groups.request(id, GroupRequest::History(id.detached())).into() {
            HandlerOutcome::Done(Ok(GroupResponse::History(Some(mut history)))) => {
                for entry in &mut history.entries {
                    entry
                        .moves
                        .retain(|moved| self.allows(context, Operation::Describe, Resource::Topic(&moved.topic)));
                }
                history
                    .first_due
                    .retain(|due| self.allows(context, Operation::Describe, Resource::Topic(&due.of.topic)));
                let history = proto::GroupHistory { open_losses: self.open_losses(id), ..to_proto(*history) };
                Some(RawTaggedField { tag: own::HISTORY, data: history.encode_to_vec().into() })
            }
            _ => None,
        }
    }

    /// Counts the unacknowledged entries in the data loss ledger for records that `group` had not read. Returns `None`
    /// if such losses are not being recorded, or the ledger has overflowed.
    fn open_losses(&self, group: &str) -> Option<i32> {
        let image = self.cache.image();
        let ledger = image.losses();
        if self.config.groups.lag_interval.is_zero() || ledger.overflow().is_some() {
            return None;
        }
        let open = ledger.all().rev().filter(|loss| !loss.is_acknowledged).take(ledger.open_count());
        Some(open.filter(|loss| loss.is_unread_by(group)).count() as i32)
    }

    fn describe_group(
        &self,
        context: &RequestContext,
        version: i16,
        id: Str,
        tells_operations: bool,
    ) -> DescribedGroup {
        if !self.authorize(context, ApiKey::DescribeGroups, Operation::Describe, Resource::Group(&id)) {
            return failed(id, ErrorCode::GroupAuthorizationFailed);
        }
        let query = GroupQuery::Describe { groups: vec![id.clone()], api_version: version };
        let described = match self.groups.query(&id, query) {
            Ok(GroupResponse::Describe(groups)) => groups.into_iter().next(),
            Ok(_) => None,
            Err(error) => return failed(id, error),
        };
        let Some(mut group) = described else { return failed(id, ErrorCode::UnknownServerError) };
        if tells_operations && group.error_code == 0 {
            group.authorized_operations = self.authorizer.operations(context, Resource::Group(&id));
        }
        group
    }
}

fn to_proto(history: RebalanceHistory) -> proto::GroupHistory {
    let text = |text: Option<Arc<str>>| text.as_deref().unwrap_or_default().to_owned();
    let count = |count: usize| i32::try_from(count).unwrap_or(i32::MAX);
    let cause = |cause: Cause| proto::RebalanceCause {
        why: cause.kind.name().to_owned(),
        member_id: text(cause.member),
        instance_id: cause.instance_id.map(|instance_id| instance_id.to_string()),
        client_id: cause.client_id.to_string(),
        detail: cause.detail.to_string(),
    };
    let one_move = |moved: PartitionMove| proto::PartitionMove {
        topic: moved.topic.to_string(),
        partitions: moved.partitions,
        from_member_id: text(moved.from),
        to_member_id: text(moved.to),
    };
    let rebalances = history.entries.into_iter().map(|entry| proto::Rebalance {
        at_ms: entry.at_ms,
        from_epoch: entry.from_epoch,
        to_epoch: entry.to_epoch,
        outcome: entry.outcome.name().to_owned(),
        took_ms: entry.took_ms,
        causes: entry.causes.into_iter().map(cause).collect(),
        causes_left_out: count(entry.causes_left_out),
        moves: entry.moves.into_iter().map(one_move).collect(),
        moved: count(entry.moved),
    });
    let first_due = history.first_due.into_iter().map(|due| proto::FirstDueOffset {
        topic: due.of.topic.to_string(),
        partition: due.of.partition,
        committed: due.committed,
        first_due: due.first_due,
    });
    proto::GroupHistory {
        since_ms: history.since_ms,
        dropped: history.dropped,
        rebalances: rebalances.collect(),
        committed_ms: history.committed_ms,
        emptied_ms: history.emptied_ms,
        first_due: first_due.collect(),
        open_losses: None,
    }
}

fn failed(group_id: Str, error: ErrorCode) -> DescribedGroup {
    DescribedGroup { group_id, error_code: error.code(), error_message: None, ..DescribedGroup::default() }
}
