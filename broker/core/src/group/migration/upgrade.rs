//! From the classic to the consumer protocol.

use std::collections::BTreeSet;
use std::sync::Arc;

use odradek_common::{ErrorCode, TopicId};
use odradek_wire::{ConsumerProtocolAssignment, DecodeError, decode_versioned_up_to};

use super::{owned_partitions, subscribed_by_name, subscription};
use crate::group::classic::{ClassicGroup, ClassicMember};
use crate::group::consumer::{ConsumerConfig, ConsumerGroup};
use crate::group::messages::{GroupKind, GroupRefusal, join_refused, sync_refused};
use crate::group::records::{
    ClassicInfo, ConsumerRecord, CurrentAssignment, GroupEpoch, GroupRecord, MemberInfo, MemberState, Partitions,
    TargetEpoch, assigned_in,
};
use crate::group::topics::GroupTopics;
use crate::group::turn::{GroupPending, GroupTimer, GroupTurn};

/// The hash that an upgraded group starts with. Its topics have another, so the heartbeat that causes the upgrade bumps
/// the group epoch: the leader's last assignment may be incomplete or outdated (KAFKA-21582).
pub(in crate::group) const UNKNOWN_METADATA_HASH: i64 = -1;

/// The standard cooperative assignor. If librdkafka leads the group, it copies the user data of each subscription into
/// the assignment, but no client needs it there.
const COOPERATIVE_STICKY: &str = "cooperative-sticky";

/// The reason why a classic group cannot become a consumer group.
enum UpgradeError {
    /// A member's metadata or assignment cannot be decoded.
    Malformed,
    /// The client-side assignor attaches user data to assignments, which the coordinator could not reproduce.
    OwnAssignor,
}

impl UpgradeError {
    fn refusal(&self, id: &str) -> GroupRefusal {
        let message = match self {
            Self::Malformed => format!(
                "Cannot upgrade the classic group {id} to consumer group because the embedded consumer protocol is \
                 malformed."
            ),
            Self::OwnAssignor => format!(
                "Group {id} stays a classic group: its assignor sends data of its own along with the partitions \
                 (Kafka Streams and custom assignors do), and group.protocol=consumer has no place for that. Use another \
                 group.id, or give the group's members an assignor without such data first."
            ),
        };
        GroupRefusal::new(ErrorCode::GroupIdNotFound, message)
    }
}

impl From<DecodeError> for UpgradeError {
    fn from(_: DecodeError) -> Self {
        Self::Malformed
    }
}

/// Converts a classic group into a consumer group, and adds the records for that to `records`. The generation becomes
/// the group epoch.
pub(in crate::group) fn upgrade(
    classic: &ClassicGroup,
    config: &ConsumerConfig,
    topics: &GroupTopics,
    records: &mut Vec<GroupRecord>,
) -> Result<ConsumerGroup, GroupRefusal> {
    let id = &classic.id;
    let may = config.migration.upgrades() && classic.is_consumer_group() && classic.member_count() <= config.size_max;
    if !may {
        return Err(GroupKind::Consumer.mismatch(id));
    }

    let mut group = ConsumerGroup::new(id.clone());
    records.push(GroupRecord::Group(id.clone(), None));
    for record in upgrade_records(classic, topics).map_err(|error| error.refusal(id))? {
        records.push(GroupRecord::Consumer(id.clone(), record.clone()));
        group.replay(record);
    }
    Ok(group)
}

/// Fails the waiting requests of a classic group that is being upgraded with REBALANCE_IN_PROGRESS, so that their
/// members rejoin, and cancels its rebalance timers.
pub(in crate::group) fn dismiss_members(classic: &mut ClassicGroup, turn: &mut GroupTurn<'_>) {
    let members: Vec<Arc<str>> = classic.members().map(|member| member.id.clone()).collect();
    if !members.is_empty() {
        turn.note(format!(
            "group {}: of the consumer protocol from now on, with {} members",
            classic.id,
            members.len()
        ));
    }
    for member in members {
        if let Some(join) = classic.take_join(&member) {
            turn.reply_now(join, join_refused(&member, ErrorCode::RebalanceInProgress));
        }
        if let Some(sync) = classic.take_sync(&member) {
            turn.reply_now(sync, sync_refused(ErrorCode::RebalanceInProgress));
        }
        classic.start_session(&member, turn);
    }
    turn.cancel(GroupTimer::Join(classic.id.clone()));
    turn.cancel(GroupTimer::Sync(classic.id.clone()));
    turn.then(GroupPending::Upgraded(classic.id.clone()));
}

/// Decodes the partitions that the leader has assigned to a classic member.
fn assigned(classic: &ClassicGroup, member: &ClassicMember, topics: &GroupTopics) -> Result<Partitions, UpgradeError> {
    if member.assignment.is_empty() {
        return Ok(Partitions::new());
    }
    let (_, assignment) = decode_versioned_up_to::<ConsumerProtocolAssignment>(member.assignment.clone())?;
    let has_user_data = assignment.user_data.is_some_and(|data| !data.is_empty());
    if has_user_data && classic.protocol_name.as_deref() != Some(COOPERATIVE_STICKY) {
        return Err(UpgradeError::OwnAssignor);
    }
    Ok(topics.by_id(assignment.assigned_partitions.iter().map(|topic| (&*topic.topic, &*topic.partitions))))
}

/// Returns those of `partitions` that exist and are not yet `taken`, and adds them to it. A client-side assignor may
/// have assigned a partition twice (KAFKA-21684), or one that a recreated topic lacks (KAFKA-21649).
fn take_free(mut partitions: Partitions, taken: &mut BTreeSet<(TopicId, i32)>, topics: &GroupTopics) -> Partitions {
    partitions.retain(|topic, indexes| {
        let existing = 0..topics.partition_count(*topic);
        indexes.retain(|index| existing.contains(index) && taken.insert((*topic, *index)));
        !indexes.is_empty()
    });
    partitions
}

/// Returns the records of the consumer group that continues `classic`.
///
/// A member holds its last assignment, and must revoke the unassigned partitions that its last JoinGroup reported. A
/// cooperative rebalance leaves a partition unassigned while its owner still consumes it (KAFKA-21647):
///
/// ```text
/// generation   a reports   a gets   b gets
/// 2            0, 1        0        -        a consumes 1 until it has revoked it and rejoined
/// 3            0           0        1
/// ```
fn upgrade_records(classic: &ClassicGroup, topics: &GroupTopics) -> Result<Vec<ConsumerRecord>, UpgradeError> {
    // Epoch 0 means that a member is joining (KAFKA-21581).
    let epoch = classic.generation.max(1);

    let mut taken = BTreeSet::new();
    let mut assignments = Vec::new();
    for member in classic.members() {
        assignments.push(take_free(assigned(classic, member, topics)?, &mut taken, topics));
    }

    let mut infos = Vec::new();
    let mut targets = Vec::new();
    let mut currents = Vec::new();
    for (member, target) in classic.members().zip(assignments) {
        // Read the subscription that the leader has seen. The group may have no selected protocol yet, or one that a
        // member which joined during a rebalance does not support (KAFKA-21467).
        let selected = member.protocols.iter().find(|(name, _)| classic.protocol_name.as_ref() == Some(name));
        let (_, metadata) = selected.or(member.protocols.first()).ok_or(UpgradeError::Malformed)?;
        let (_, subscription) = subscription(metadata)?;
        let revoking = take_free(owned_partitions(&subscription, topics), &mut taken, topics);

        let info = MemberInfo {
            instance_id: member.instance_id.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            rebalance_timeout_ms: member.rebalance_timeout_ms,
            classic: Some(ClassicInfo {
                session_timeout_ms: member.session_timeout_ms,
                protocols: member.protocols.clone(),
            }),
            ..subscribed_by_name(&subscription)
        };
        let current = CurrentAssignment {
            epoch,
            previous_epoch: epoch,
            state: if revoking.is_empty() { MemberState::Stable } else { MemberState::Unrevoked },
            assigned: assigned_in(epoch, &target),
            revoking: assigned_in(epoch, &revoking),
        };

        infos.push(ConsumerRecord::Member(member.id.clone(), Some(info)));
        targets.push(ConsumerRecord::TargetMember(member.id.clone(), Some(target)));
        currents.push(ConsumerRecord::Current(member.id.clone(), Some(current)));
    }

    let mut records = infos;
    records.push(ConsumerRecord::Group(Some(GroupEpoch { epoch, metadata_hash: UNKNOWN_METADATA_HASH })));
    records.append(&mut targets);
    records.push(ConsumerRecord::Target(Some(TargetEpoch { epoch, timestamp: 0 })));
    records.append(&mut currents);
    Ok(records)
}
