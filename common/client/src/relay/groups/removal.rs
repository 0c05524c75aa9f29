//! Deletes groups, and removes members from them.

use std::collections::{BTreeMap, BTreeSet};

use odradek_common::ApiError;
use odradek_common::ErrorCode;
use odradek_common::security::{Operation, Resource};
use odradek_proto::admin as proto;
use odradek_wire::leave_group_request::MemberIdentity;
use odradek_wire::{
    DeleteGroupsRequest, DeleteGroupsResponse, LeaveGroupRequest, ShareGroupHeartbeatRequest, Str,
    StreamsGroupHeartbeatRequest, own,
};

use super::{GroupDetails, SHARE, STREAMS, ask_description, ask_existing, group_error};
use crate::relay::client::each;
use crate::relay::coordinators::{CoordinatorKey, first_code};
use crate::relay::status::{checked, outcome, settled};
use crate::relay::{Relay, RelayedChange};

const DELETE_GROUPS: i16 = 2;
const LEAVE_GROUP: i16 = 5;
const SHARE_HEARTBEAT: i16 = 1;
const STREAMS_HEARTBEAT: i16 = 0;
/// The member epoch in a heartbeat that leaves the group.
const LEAVE_EPOCH: i32 = -1;

impl RelayedChange for proto::DeleteGroupsRequest {
    async fn plan(&self, relay: &Relay) -> Result<proto::DeleteGroupsResponse, ApiError> {
        let names = BTreeSet::from_iter(self.groups.iter().cloned());
        let groups = each(names.into_iter().collect(), |group: String| async move {
            let (error, message) = outcome(&check_deletable(relay, &group).await);
            proto::GroupOutcome { group, error, message }
        });
        Ok(proto::DeleteGroupsResponse { groups: groups.await, ..Default::default() })
    }

    async fn execute(&self, relay: &Relay, plan: &mut proto::DeleteGroupsResponse) -> Result<(), ApiError> {
        let rows = plan.groups.iter_mut().filter(|row| row.error.is_empty()).collect();
        each(rows, |row| delete_group(relay, row)).await.into_iter().collect()
    }

    fn summary(&self) -> String {
        format!("delete the groups {}", self.groups.join(", "))
    }
}

async fn check_deletable(relay: &Relay, group: &str) -> Result<(), ApiError> {
    relay.authorize(Operation::Delete, Resource::Group(group))?;
    if ask_existing(relay, group).await?.members.is_empty() {
        Ok(())
    } else {
        Err(group_error(group, ErrorCode::NonEmptyGroup))
    }
}

async fn delete_group(relay: &Relay, row: &mut proto::GroupOutcome) -> Result<(), ApiError> {
    let request = DeleteGroupsRequest { groups_names: vec![Str::from(&row.group)], ..Default::default() };
    let code = |response: &DeleteGroupsResponse| first_code(response.results.iter().map(|result| result.error_code));
    let answer = relay.ask_coordinator(CoordinatorKey::Group(&row.group), DELETE_GROUPS, &request, code).await?;
    (row.error, row.message) = settled(&match code(&answer.response) {
        // The group existed during planning. If it is gone now, an earlier attempt may have deleted it.
        ErrorCode::None | ErrorCode::GroupIdNotFound => Ok(()),
        code => Err(group_error(&row.group, code)),
    })?;
    Ok(())
}

impl RelayedChange for proto::RemoveGroupMembersRequest {
    async fn plan(&self, relay: &Relay) -> Result<proto::RemoveGroupMembersResponse, ApiError> {
        relay.authorize(Operation::Read, Resource::Group(self.group()))?;
        let present = ask_existing(relay, self.group()).await?.members;
        let mut ids = BTreeSet::from_iter(&self.member_ids);
        let mut instances = BTreeSet::from_iter(&self.instance_ids);
        let mut members = Vec::new();
        for proto::GroupMember { member_id, instance_id, .. } in present {
            let by_id = ids.remove(&member_id);
            let by_instance = instance_id.as_ref().is_some_and(|id| instances.remove(id));
            if self.all || by_id || by_instance {
                members.push(proto::MemberOutcome { member_id, instance_id, ..Default::default() });
            }
        }

        let unknown = proto::MemberOutcome {
            error: ErrorCode::UnknownMemberId.name().to_owned(),
            message: "the group has no such member; DescribeGroup lists all".to_owned(),
            ..Default::default()
        };
        members.extend(ids.into_iter().map(|id| proto::MemberOutcome { member_id: id.clone(), ..unknown.clone() }));
        members.extend(
            instances.into_iter().map(|id| proto::MemberOutcome { instance_id: Some(id.clone()), ..unknown.clone() }),
        );
        Ok(proto::RemoveGroupMembersResponse { members, ..Default::default() })
    }

    async fn execute(&self, relay: &Relay, plan: &mut proto::RemoveGroupMembersResponse) -> Result<(), ApiError> {
        let rows: Vec<_> = plan.members.iter_mut().filter(|row| row.error.is_empty()).collect();
        let described = ask_description(relay, self.group(), GroupDetails::default()).await?.response;
        if described.code == ErrorCode::GroupIdNotFound {
            return Ok(());
        }
        let kind = described.existing(self.group())?.kind;
        if kind == SHARE || kind == STREAMS {
            return each(rows, |row| leave_by_heartbeat(relay, self.group(), &kind, row)).await.into_iter().collect();
        }

        let reason = Str::from(if self.reason.is_empty() { "removed by an operator" } else { &self.reason });
        let members = rows.iter().map(|row| MemberIdentity {
            member_id: Str::from(&row.member_id),
            group_instance_id: row.instance_id.as_ref().map(Str::from),
            reason: Some(reason.clone()),
            unknown_tagged_fields: vec![own::numbers_field(own::MEMBER_REMOVAL, [])],
        });
        let request =
            LeaveGroupRequest { group_id: self.group().into(), members: members.collect(), ..Default::default() };
        let key = CoordinatorKey::Group(self.group());
        let answer =
            relay.ask_coordinator(key, LEAVE_GROUP, &request, |response| ErrorCode::from_code(response.error_code));
        let response = answer.await?.response;

        let codes: BTreeMap<&str, i16> =
            response.members.iter().map(|one| (one.member_id.as_str(), one.error_code)).collect();
        for row in rows {
            let code = codes.get(row.member_id.as_str()).copied().unwrap_or(response.error_code);
            enter_departure(row, code, key)?;
        }
        Ok(())
    }

    fn summary(&self) -> String {
        format!("remove members from group {}", self.group())
    }
}

/// Removes a member of a share or streams group by sending its final heartbeat, because LeaveGroup does not apply to
/// those groups.
async fn leave_by_heartbeat(
    relay: &Relay,
    group: &str,
    kind: &str,
    row: &mut proto::MemberOutcome,
) -> Result<(), ApiError> {
    let key = CoordinatorKey::Group(group);
    let group_id = Str::from(group);
    let member_id = Str::from(&row.member_id);
    let member_epoch = LEAVE_EPOCH;
    let unknown_tagged_fields = vec![own::numbers_field(own::MEMBER_REMOVAL, [])];
    let code = if kind == SHARE {
        let request = ShareGroupHeartbeatRequest {
            group_id,
            member_id,
            member_epoch,
            unknown_tagged_fields,
            ..Default::default()
        };
        let answer = relay.ask_coordinator(key, SHARE_HEARTBEAT, &request, |it| ErrorCode::from_code(it.error_code));
        answer.await?.response.error_code
    } else {
        let instance_id = row.instance_id.as_ref().map(Str::from);
        let request = StreamsGroupHeartbeatRequest {
            group_id,
            member_id,
            member_epoch,
            instance_id,
            unknown_tagged_fields,
            ..Default::default()
        };
        let answer = relay.ask_coordinator(key, STREAMS_HEARTBEAT, &request, |it| ErrorCode::from_code(it.error_code));
        answer.await?.response.error_code
    };
    enter_departure(row, code, key)
}

fn enter_departure(row: &mut proto::MemberOutcome, code: i16, key: CoordinatorKey<'_>) -> Result<(), ApiError> {
    // These errors mean that the member has already left. Any member that has replaced it is not removed.
    if !matches!(ErrorCode::from_code(code), ErrorCode::UnknownMemberId | ErrorCode::FencedInstanceId) {
        (row.error, row.message) = settled(&checked(code, key))?;
    }
    Ok(())
}
