//! Requests to the group coordinator, and its answers.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

pub use odradek_common::ApiError as GroupRefusal;
use odradek_common::{ErrorCode, Offset, TopicId, TopicIdPartition};
use odradek_metadata::Image;
use odradek_metadata::mirrors::MirrorId;
use odradek_wire::create_topics_request::CreatableTopic;
use odradek_wire::delete_groups_response::DeletableGroupResult;
use odradek_wire::describe_groups_response::DescribedGroup;
use odradek_wire::list_groups_response::ListedGroup;
use odradek_wire::offset_fetch_request::OffsetFetchRequestGroup;
use odradek_wire::offset_fetch_response::OffsetFetchResponseGroup;
use odradek_wire::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, HeartbeatRequest, HeartbeatResponse,
    JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest, LeaveGroupResponse, OffsetCommitRequest,
    OffsetCommitResponse, OffsetDeleteRequest, OffsetDeleteResponse, ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse, Str, StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse,
    StreamsGroupTopologyDescriptionUpdateRequest, SyncGroupRequest, SyncGroupResponse,
    consumer_group_describe_response, share_group_describe_response, streams_group_describe_response,
};

use super::journal::RebalanceHistory;
use super::records::{MemberInfo, OffsetKey};
use crate::coordinator::InTransaction;

/// The protocol of a group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GroupKind {
    Classic,
    Consumer,
    Share,
    Streams,
}

impl GroupKind {
    /// The group type in ListGroups.
    pub fn name(self) -> &'static str {
        match self {
            Self::Classic => "classic",
            Self::Consumer => "consumer",
            Self::Share => "share",
            Self::Streams => "streams",
        }
    }

    /// Refuses a request for this kind of group, because one of another kind has the name.
    pub(super) fn mismatch(self, id: &str) -> GroupRefusal {
        GroupRefusal::new(ErrorCode::GroupIdNotFound, format!("Group {id} is not a {} group.", self.name()))
    }
}

/// The client that sent a request, as groups store it.
#[derive(Clone, Debug, Default)]
pub struct GroupClient {
    pub client_id: String,
    /// As Java prints an address: `/10.0.0.1`.
    pub host: String,
    pub api_version: i16,
    /// Not stored. Only ConsumerGroupHeartbeat and StreamsGroupHeartbeat need it.
    pub topics: TopicFilter,
}

impl GroupClient {
    /// Updates the facts that members of all kinds have. A heartbeat leaves out what has not changed.
    pub(super) fn update(
        &self,
        info: &mut MemberInfo,
        instance_id: Option<&Str>,
        rack_id: Option<&Str>,
        rebalance_timeout_ms: i32,
    ) {
        info.instance_id = instance_id.map(|id| id.as_str().into()).or(info.instance_id.take());
        info.rack_id = rack_id.map(|id| id.as_str().into()).or(info.rack_id.take());
        if rebalance_timeout_ms != -1 {
            info.rebalance_timeout_ms = rebalance_timeout_ms;
        }
        info.client_id.clone_from(&self.client_id);
        info.client_host.clone_from(&self.host);
    }
}

/// The topics that a client may describe. The default accepts all.
#[derive(Clone, Default)]
pub struct TopicFilter(Option<Arc<NamePredicate>>);

type NamePredicate = dyn Fn(&str) -> bool + Send + Sync;

impl TopicFilter {
    pub fn new(accepts: impl Fn(&str) -> bool + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(accepts)))
    }

    pub(super) fn accepts(&self, topic: &str) -> bool {
        self.0.as_ref().is_none_or(|accepts| accepts(topic))
    }
}

impl fmt::Debug for TopicFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_some() { "some topics" } else { "all topics" })
    }
}

/// A request that may change a group. The broker names topics in every request, and converts versions without `members` or a
/// rebalance timeout to the newer form.
#[derive(Clone, Debug)]
pub enum GroupRequest {
    Join(GroupClient, JoinGroupRequest),
    Sync(SyncGroupRequest),
    Heartbeat(HeartbeatRequest),
    Leave(LeaveGroupRequest),
    Commit(GroupClient, OffsetCommitRequest),
    /// OffsetCommit of a mirror, with the present metadata.
    CommitMirrored(MirrorId, Arc<Image>, OffsetCommitRequest),
    /// TxnOffsetCommit: the offsets count when the transaction is committed. `api_version` is that of TxnOffsetCommit.
    CommitInTransaction {
        transaction: InTransaction,
        request: OffsetCommitRequest,
        api_version: i16,
    },
    /// OffsetFetch with `require_stable`: answered when all records so far are committed.
    FetchStable(OffsetFetchRequestGroup),
    /// With the metadata in which the names were looked up.
    DeleteOffsets(Arc<Image>, OffsetDeleteRequest),
    /// A share group with state only begins to delete it. Its result is COORDINATOR_LOAD_IN_PROGRESS until that work is done.
    Delete(Vec<Str>),
    /// These topics were deleted. New topics may have their names already.
    TopicsDeleted(Arc<[(TopicId, Arc<str>)]>),
    /// This image has deleted topics that can be restored.
    TopicsKept(Arc<Image>),
    ConsumerHeartbeat(GroupClient, Arc<Image>, ConsumerGroupHeartbeatRequest),
    /// Answered when the described state is committed.
    ConsumerDescribe(Vec<Str>),
    /// With the group's id and the present metadata.
    Share(Arc<str>, Arc<Image>, ShareRequest),
    Streams(Arc<str>, Arc<Image>, StreamsRequest),
    /// The last rebalances of a group.
    History(Str),
    /// Stores the fact beside the commit, unless the group has committed another offset since.
    NoteFirstDue(super::records::FirstDue),
    /// The metadata has a new image, in which these topics were created, changed or deleted.
    TopicsChanged {
        image: Arc<Image>,
        names: Arc<BTreeSet<Arc<str>>>,
        has_new: bool,
    },
}

/// A request to a share group.
#[derive(Clone, Debug)]
pub enum ShareRequest {
    Heartbeat(GroupClient, ShareGroupHeartbeatRequest),
    Describe,
    /// The caller is about to replace the state of these partitions.
    AlterOffsets(Vec<TopicIdPartition>),
    /// The same, for a mirror that copies start offsets.
    AlterMirrored(MirrorId, Vec<TopicIdPartition>),
    /// Adds the deletion of these topics' state to the group's work.
    DeleteOffsets(Vec<TopicId>),
    /// Asks for the group's work.
    Work,
    /// This part of the work is done.
    Completed(ShareStateWork),
}

/// What share coordinators have to do for a group.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ShareStateWork {
    /// The epoch of new state.
    pub epoch: i32,
    /// The state to create unless it exists, with its start offset. Absent: `share.auto.offset.reset` decides.
    pub create: Vec<(TopicIdPartition, Option<Offset>)>,
    /// The topics whose state to delete, with their numbers of partitions.
    pub delete: Vec<(TopicId, i32)>,
    /// `create` includes all partitions that should have state already.
    pub verifies: bool,
}

impl ShareStateWork {
    pub fn is_empty(&self) -> bool {
        self.create.is_empty() && self.delete.is_empty() && !self.verifies
    }
}

/// The effect that calls for [`ShareRequest::Work`]. It recurs until the work is done.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShareStateDue {
    pub group: Arc<str>,
}

/// A request to a streams group.
#[derive(Clone, Debug)]
pub enum StreamsRequest {
    Heartbeat(GroupClient, Box<StreamsGroupHeartbeatRequest>),
    Describe { with_description: bool },
    UpdateDescription(StreamsGroupTopologyDescriptionUpdateRequest),
}

/// A question that changes nothing, answered from committed state.
#[derive(Clone, Debug)]
pub enum GroupQuery {
    /// All committed offsets.
    Committed,
    /// The partitions that members hold.
    Assigned,
    /// The groups that no member has ever joined.
    Standalone,
    Fetch(OffsetFetchRequestGroup),
    /// Groups by state and type; an empty list stands for all.
    List {
        states: Vec<Str>,
        types: Vec<Str>,
    },
    Describe {
        groups: Vec<Str>,
        api_version: i16,
    },
}

/// The response to each kind of request and query.
#[derive(Clone, PartialEq, Debug)]
pub enum GroupResponse {
    Join(JoinGroupResponse),
    Sync(SyncGroupResponse),
    Heartbeat(HeartbeatResponse),
    Leave(LeaveGroupResponse),
    Commit(OffsetCommitResponse),
    Fetch(OffsetFetchResponseGroup),
    DeleteOffsets(OffsetDeleteResponse),
    Delete(Vec<DeletableGroupResult>),
    List(Vec<ListedGroup>),
    Describe(Vec<DescribedGroup>),
    ConsumerHeartbeat(ConsumerGroupHeartbeatResponse),
    ConsumerDescribe(Vec<consumer_group_describe_response::DescribedGroup>),
    ShareHeartbeat(ShareGroupHeartbeatResponse),
    ShareDescribe(share_group_describe_response::DescribedGroup),
    ShareWork(ShareStateWork),
    /// The state may be replaced. The group is in this epoch.
    ShareAltering {
        epoch: i32,
    },
    /// Whether each topic has state to delete.
    ShareDeleting(Vec<bool>),
    /// With the internal topics that the broker has to create.
    StreamsHeartbeat(Box<StreamsGroupHeartbeatResponse>, Vec<CreatableTopic>),
    StreamsDescribe(Box<streams_group_describe_response::DescribedGroup>),
    /// To any request of share groups and streams groups.
    Refused(GroupRefusal),
    /// `None`: the group does not exist.
    History(Option<Box<RebalanceHistory>>),
    Committed(Vec<(OffsetKey, super::records::CommittedOffset)>),
    Assigned(Vec<OffsetKey>),
    Standalone(Vec<Arc<str>>),
    Done,
}

pub(super) fn join_refused(member_id: &str, error: ErrorCode) -> GroupResponse {
    GroupResponse::Join(JoinGroupResponse {
        error_code: error.code(),
        member_id: Str::from(member_id),
        protocol_name: None,
        ..JoinGroupResponse::default()
    })
}

pub(super) fn sync_refused(error: ErrorCode) -> GroupResponse {
    GroupResponse::Sync(SyncGroupResponse { error_code: error.code(), ..SyncGroupResponse::default() })
}

pub(super) fn heartbeat_response(error: ErrorCode) -> GroupResponse {
    GroupResponse::Heartbeat(HeartbeatResponse { error_code: error.code(), ..HeartbeatResponse::default() })
}

impl GroupResponse {
    /// The error of the response as a whole, if it has one. For a commit the error of the first partition stands for all: an
    /// error of the member is the same for all that it commits.
    fn error(&self) -> ErrorCode {
        let code = match self {
            Self::Join(response) => response.error_code,
            Self::Sync(response) => response.error_code,
            Self::Heartbeat(response) => response.error_code,
            Self::ConsumerHeartbeat(response) => response.error_code,
            Self::Refused(refusal) => return refusal.code,
            Self::Fetch(response) => response.error_code,
            Self::Commit(response) => {
                let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
                partitions.next().map_or(0, |partition| partition.error_code)
            }
            _ => 0,
        };
        ErrorCode::from_code(code)
    }

    /// Whether the response reports a partition without a committed offset: the consumer then goes to its beginning or end.
    fn lacks_offset(&self) -> bool {
        let Self::Fetch(response) = self else { return false };
        let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        partitions.any(|partition| partition.committed_offset < 0 && partition.error_code == 0)
    }
}

/// Whether the client cannot undo its reaction to this response: a member gives up its membership, and with it its partitions
/// or the offsets that it was about to commit; a consumer gives up its position; the state of a share group is
/// replaced or deleted.
pub(super) fn is_final(response: &Result<GroupResponse, ErrorCode>) -> bool {
    let error = match response {
        Ok(GroupResponse::ShareWork(work)) => return !work.delete.is_empty(),
        Ok(GroupResponse::ShareAltering { .. }) => return true,
        Ok(response) if response.lacks_offset() => return true,
        Ok(response) => response.error(),
        Err(error) => *error,
    };
    matches!(
        error,
        ErrorCode::UnknownMemberId
            | ErrorCode::IllegalGeneration
            | ErrorCode::FencedInstanceId
            | ErrorCode::FencedMemberEpoch
            | ErrorCode::StaleMemberEpoch
            | ErrorCode::GroupIdNotFound
            | ErrorCode::InvalidProducerEpoch
            | ErrorCode::InvalidTxnState
    )
}
