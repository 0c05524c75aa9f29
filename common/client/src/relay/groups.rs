//! The admin API calls on groups. Brokers coordinate the groups, so this module relays each request to them over the
//! Kafka protocol and combines their responses. It keeps no state.

pub mod backup;
mod newer;
mod offsets;
mod removal;
mod reset;
pub mod share;
pub mod survey;

use std::collections::{BTreeMap, BTreeSet};

use odradek_common::ApiError;
use odradek_common::{ErrorCode, TopicPartition};
use odradek_proto::admin as proto;
use odradek_wire::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use odradek_wire::offset_fetch_request::OffsetFetchRequestGroup;
use odradek_wire::offset_fetch_response::OffsetFetchResponseGroup;
use odradek_wire::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, DescribeGroupsRequest, ListGroupsRequest,
    OffsetFetchRequest, Str, decode_versioned_up_to, own,
};
use prost::Message as _;

use crate::relay::client::{Peer, Relay, SilentBroker};
use crate::relay::coordinators::{CoordinatorKey, CoordinatorResponse, first_code, is_passing};
use crate::relay::leaders::LeaderAnswers;
use crate::relay::records::{OffsetQuery, PartitionOffset};
use crate::relay::status::{omitted, outcome};

/// The API versions used for the requests to brokers.
const LIST_GROUPS: i16 = 5;
const DESCRIBE_GROUPS: i16 = 6;
const OFFSET_FETCH: i16 = 9;

/// The group types. All but `CLASSIC` are also the protocol types of their members.
const CLASSIC: &str = "classic";
pub const CONSUMERS: &str = "consumer";
pub const SHARE: &str = "share";
pub const STREAMS: &str = "streams";
/// The internal topic that stores groups and their committed offsets.
const OFFSETS_TOPIC: &str = "__consumer_offsets";

/// Lists the groups of all live brokers.
pub async fn list_groups(
    relay: &Relay,
    request: proto::ListGroupsRequest,
) -> Result<proto::ListGroupsResponse, ApiError> {
    let texts = |texts: Vec<String>| texts.into_iter().map(Str::from).collect();
    let request = ListGroupsRequest {
        states_filter: texts(request.states),
        types_filter: texts(request.types),
        ..ListGroupsRequest::default()
    };
    let (responses, failures) =
        relay.ask_coordinators(OFFSETS_TOPIC, LIST_GROUPS, &request, |response| response.error_code).await?;

    let mut groups = BTreeMap::new();
    for (broker, response) in responses {
        for group in response.groups {
            let listing = proto::GroupListing {
                group: group.group_id.to_string(),
                r#type: group.group_type.to_string(),
                state: group.group_state.to_string(),
                protocol_type: group.protocol_type.to_string(),
                coordinator: broker.0,
            };
            groups.insert(group.group_id, listing);
        }
    }
    Ok(proto::ListGroupsResponse { groups: groups.into_values().collect(), failures, ..Default::default() })
}

// ---------------------------------------------------------------- describe

/// Describes several groups as [`describe_group`] does, with a few requests to each broker.
pub async fn describe_groups(relay: &Relay, groups: Vec<String>) -> proto::DescribeGroupsResponse {
    let listing = |group: &String| proto::GroupListing { group: group.clone(), coordinator: -1, ..Default::default() };
    let listings = BTreeSet::from_iter(&groups).into_iter().map(listing).collect();
    let results = survey::describe_all(relay, listings).await;

    let mut response = proto::DescribeGroupsResponse::default();
    for group in groups {
        let result = results.get(&group).cloned().unwrap_or_else(|| Err(omitted(&group)));
        let (error, message) = outcome(&result);
        match result {
            Ok(described) => response.groups.push(described),
            Err(_) => response.failed.push(proto::GroupOutcome { group, error, message }),
        }
    }
    survey::add_time_lags(relay, &mut response.groups).await;
    survey::add_uncommitted(relay, &mut response.groups).await;
    response
}

pub async fn describe_group(
    relay: &Relay,
    request: proto::DescribeGroupRequest,
) -> Result<proto::DescribeGroupResponse, ApiError> {
    let group = request.group().to_owned();
    let details = GroupDetails { history: request.history, topology_nodes: request.topology_nodes };
    let CoordinatorResponse { coordinator, response } = ask_description(relay, &group, details).await?;
    let described = response.existing(&group)?;
    let committed = committed(relay, &group, described.kind == SHARE).await?;
    let coordinated = CoordinatedGroup { group, coordinator, described, committed };

    let unread_from = |at: &TopicPartition| coordinated.committed.get(at).map(|one| one.offset);
    let asked = coordinated.partitions().into_keys();
    let asked =
        asked.map(|at| (at.clone(), OffsetQuery { unread_from: unread_from(&at), ..OffsetQuery::LATEST })).collect();
    let ends = relay.ask_leaders(asked).await;
    let mut response = coordinated.with_ends(&ends, relay.now_ms());

    share::ask_leaders(relay, vec![&mut response]).await;
    survey::add_uncommitted(relay, std::slice::from_mut(&mut response)).await;
    Ok(response)
}

/// A committed offset, or the start offset of a share group.
#[derive(Clone, Default)]
struct CommittedOffset {
    offset: i64,
    metadata: String,
    /// The lag that the coordinator of a share group reports. It cannot be computed from `offset`, because the group
    /// may have finished later records.
    lag: Option<i64>,
}

type CommittedOffsets = BTreeMap<TopicPartition, CommittedOffset>;

/// The part of a group's description that comes from its coordinator.
struct CoordinatedGroup {
    group: String,
    coordinator: Peer,
    described: GroupDescription,
    committed: CommittedOffsets,
}

impl CoordinatedGroup {
    /// Returns each partition that has a committed offset or is assigned, with the IDs of the members that it is
    /// assigned to.
    fn partitions(&self) -> BTreeMap<TopicPartition, Vec<&str>> {
        let mut holders: BTreeMap<_, _> = self.committed.keys().map(|at| (at.clone(), Vec::new())).collect();
        for member in &self.described.members {
            for topic in &member.assigned {
                for index in &topic.partitions {
                    holders.entry(TopicPartition::new(&topic.topic, *index)).or_default().push(&*member.member_id);
                }
            }
        }
        holders
    }

    fn with_ends(self, ends: &LeaderAnswers<PartitionOffset>, now_ms: i64) -> proto::DescribeGroupResponse {
        let offsets = self.partitions().into_iter().map(|(at, members)| {
            let committed = self.committed.get(&at);
            let end = ends.of(&at);
            let found = end.as_ref().ok();
            let log_end = found.map(|found| found.offset);
            // Trust a share group's lag of 0. Apache Kafka stores a start offset only with the next acknowledgement, so
            // the record there may already be finished.
            let is_finished = committed.is_some_and(|one| one.lag == Some(0));
            let oldest = found.and_then(|found| if is_finished { Some(own::ALL_READ) } else { found.oldest_unread });
            proto::GroupOffset {
                topic: at.topic,
                partition: at.partition.0,
                committed: committed.map(|one| one.offset),
                metadata: committed.map(|one| one.metadata.clone()).unwrap_or_default(),
                log_end,
                lag: log_end.zip(committed).map(|(end, one)| one.lag.unwrap_or(end.saturating_sub(one.offset))),
                lag_ms: committed.and(oldest).and_then(|oldest| own::age_ms(oldest, now_ms)),
                member_id: members.first().copied().unwrap_or_default().to_owned(),
                members: members.len() as i32,
                delayed: None,
                queue: None,
                uncommitted: None,
                error: outcome(&end).0,
            }
        });
        let offsets: Vec<_> = offsets.collect();
        let silent = if offsets.iter().all(|one| one.error.is_empty()) { &[] } else { ends.silent.as_slice() };

        let GroupDescription { kind, state, protocol_type, protocol, members, history, topology, .. } = self.described;
        proto::DescribeGroupResponse {
            group: self.group,
            state,
            protocol_type,
            protocol,
            coordinator: self.coordinator.id.0,
            coordinator_address: self.coordinator.address(),
            members,
            offsets,
            failures: silent.iter().cloned().map(Into::into).collect(),
            history,
            r#type: kind,
            topology,
            ..Default::default()
        }
    }
}

/// The description of a group of any type.
struct GroupDescription {
    code: ErrorCode,
    kind: String,
    state: String,
    protocol_type: String,
    protocol: String,
    members: Vec<proto::GroupMember>,
    /// The topics that members subscribe to by name. Empty for a share group.
    subscribed: BTreeSet<Str>,
    history: Option<proto::GroupHistory>,
    topology: Option<proto::StreamsTopology>,
}

impl GroupDescription {
    /// Creates the description of a group without members, whose protocol type is the same as its group type.
    fn new(code: ErrorCode, kind: &str, state: &str) -> Self {
        Self {
            code,
            kind: kind.to_lowercase(),
            state: state.to_owned(),
            protocol_type: kind.to_owned(),
            protocol: String::new(),
            members: Vec::new(),
            subscribed: BTreeSet::new(),
            history: None,
            topology: None,
        }
    }

    fn existing(self, group: &str) -> Result<Self, ApiError> {
        if self.code.is_error() { Err(group_error(group, self.code)) } else { Ok(self) }
    }
}

/// The optional parts to include in a group's description.
#[derive(Clone, Copy, Default)]
struct GroupDetails {
    history: bool,
    topology_nodes: bool,
}

/// Describes a group through its coordinator, and fails if it does not exist.
async fn ask_existing(relay: &Relay, group: &str) -> Result<GroupDescription, ApiError> {
    ask_description(relay, group, GroupDetails::default()).await?.response.existing(group)
}

/// Describes a group of any type through its coordinator. GROUP_ID_NOT_FOUND is returned in the description's `code`,
/// not as an error.
async fn ask_description(
    relay: &Relay,
    group: &str,
    details: GroupDetails,
) -> Result<CoordinatorResponse<GroupDescription>, ApiError> {
    loop {
        let CoordinatorResponse { coordinator, response } =
            ask_classic_description(relay, group, details.history).await?;
        let described = if response.error_code == ErrorCode::GroupIdNotFound.code() {
            let found = newer::ask(relay, &coordinator, &[(group.into(), None)], details.topology_nodes).await;
            let found = found.map_err(|silent| silent_coordinator(group, &silent));
            found.and_then(|mut found| found.remove(group).ok_or_else(|| omitted(group)))
        } else {
            Ok(classic_description(&response))
        };
        let code = described.as_ref().map_or_else(|error| error.code, |described| described.code);
        if !(is_passing(code) && relay.has_time()) {
            let response = GroupDescription { history: history(&response), ..described? };
            return Ok(CoordinatorResponse { coordinator, response });
        }
        relay.pause().await;
    }
}

fn silent_coordinator(group: &str, silent: &SilentBroker) -> ApiError {
    ApiError::new(ErrorCode::CoordinatorNotAvailable, format!("the coordinator of group {group}: {}", silent.message))
}

fn history(group: &DescribedGroup) -> Option<proto::GroupHistory> {
    proto::GroupHistory::decode(own::field(&group.unknown_tagged_fields, own::HISTORY)?.clone()).ok()
}

fn classic_description(group: &DescribedGroup) -> GroupDescription {
    let code = ErrorCode::from_code(group.error_code);
    // Before Kafka 4.0, an unknown group is reported with the state Dead.
    let code = if group.group_state == "Dead" && !code.is_error() { ErrorCode::GroupIdNotFound } else { code };
    GroupDescription {
        subscribed: group.members.iter().flat_map(subscription).collect(),
        protocol_type: group.protocol_type.to_string(),
        protocol: group.protocol_data.to_string(),
        members: group.members.iter().map(|one| member(group, one)).collect(),
        ..GroupDescription::new(code, CLASSIC, &group.group_state)
    }
}

/// Converts an assignment to admin API messages, sorted by topic and partition.
fn in_order(topics: impl Iterator<Item = (String, Vec<i32>)>) -> Vec<proto::TopicPartitions> {
    let mut assigned: Vec<proto::TopicPartitions> = topics
        .map(|(topic, mut partitions)| {
            partitions.sort_unstable();
            proto::TopicPartitions { topic, partitions }
        })
        .collect();
    assigned.sort_by(|a, b| a.topic.cmp(&b.topic));
    assigned
}

async fn ask_classic_description(
    relay: &Relay,
    group: &str,
    with_history: bool,
) -> Result<CoordinatorResponse<DescribedGroup>, ApiError> {
    let history = with_history.then(|| own::numbers_field(own::HISTORY, []));
    let request = DescribeGroupsRequest {
        groups: vec![Str::from(group)],
        unknown_tagged_fields: history.into_iter().collect(),
        ..DescribeGroupsRequest::default()
    };
    let answer = relay.ask_coordinator(CoordinatorKey::Group(group), DESCRIBE_GROUPS, &request, |response| {
        first_code(response.groups.iter().map(|group| group.error_code))
    });
    let CoordinatorResponse { coordinator, response } = answer.await?;
    match response.groups.into_iter().next() {
        Some(response) => Ok(CoordinatorResponse { coordinator, response }),
        None => Err(omitted(group)),
    }
}

fn subscription(member: &DescribedGroupMember) -> Vec<Str> {
    let decoded = decode_versioned_up_to::<ConsumerProtocolSubscription>(member.member_metadata.clone());
    decoded.map(|(_, subscription)| subscription.topics).unwrap_or_default()
}

fn member(group: &DescribedGroup, member: &DescribedGroupMember) -> proto::GroupMember {
    // Only the consumer protocol's assignments have a known format.
    let assigned = if group.protocol_type == CONSUMERS && !member.member_assignment.is_empty() {
        decode_versioned_up_to::<ConsumerProtocolAssignment>(member.member_assignment.clone())
    } else {
        Ok(Default::default())
    };
    let assigned = assigned.map(|(_, assignment)| assignment.assigned_partitions).unwrap_or_default();
    let topics = assigned.into_iter().map(|topic| (topic.topic.to_string(), topic.partitions));
    proto::GroupMember {
        member_id: member.member_id.to_string(),
        instance_id: member.group_instance_id.as_ref().map(String::from),
        client_id: member.client_id.to_string(),
        host: member.client_host.to_string(),
        assigned: in_order(topics),
        ..Default::default()
    }
}

/// Returns a group's committed offsets with their metadata, or a share group's start offsets. Returns none if the group
/// does not exist.
async fn committed(relay: &Relay, group: &str, is_share: bool) -> Result<CommittedOffsets, ApiError> {
    if is_share {
        return share::start_offsets(relay, group).await;
    }
    let asked = OffsetFetchRequestGroup { group_id: Str::from(group), topics: None, ..Default::default() };
    let request = OffsetFetchRequest { groups: vec![asked], ..OffsetFetchRequest::default() };
    let answer = relay.ask_coordinator(CoordinatorKey::Group(group), OFFSET_FETCH, &request, |response| {
        first_code(response.groups.iter().map(|group| group.error_code))
    });
    fetched_offsets(group, &answer.await?.response.groups.pop().ok_or_else(|| omitted(group))?)
}

fn fetched_offsets(group: &str, fetched: &OffsetFetchResponseGroup) -> Result<CommittedOffsets, ApiError> {
    let code = ErrorCode::from_code(fetched.error_code);
    if code.is_error() && code != ErrorCode::GroupIdNotFound {
        return Err(group_error(group, code));
    }
    let offsets = fetched.topics.iter().flat_map(|topic| {
        let known = topic.partitions.iter().filter(|one| one.error_code == 0 && one.committed_offset >= 0);
        known.map(|one| {
            let metadata = one.metadata.as_ref().map(String::from).unwrap_or_default();
            let committed = CommittedOffset { offset: one.committed_offset, metadata, lag: None };
            (TopicPartition::new(&*topic.name, one.partition_index), committed)
        })
    });
    Ok(offsets.collect())
}

/// Converts a coordinator's error code into an error with a message for the operator.
fn group_error(group: &str, code: ErrorCode) -> ApiError {
    let message = match code {
        ErrorCode::GroupIdNotFound => format!("there is no group {group}; `odradek group list` shows all"),
        ErrorCode::NonEmptyGroup => format!(
            "group {group} has active members: stop its consumers, or wait until their sessions expire, then try again"
        ),
        ErrorCode::InvalidGroupId => format!("`{group}` is not a valid group id"),
        ErrorCode::GroupAuthorizationFailed => format!("this client is not authorized for group {group}"),
        code => format!("the coordinator of group {group} returned {code}"),
    };
    ApiError::new(code, message)
}
