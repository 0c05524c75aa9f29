//! Online migration of a group between protocols (KIP-848). If the migration policy allows, a classic group becomes a
//! consumer group when the first member joins with the consumer protocol (`upgrade`), and reverts when only classic
//! members remain (`downgrade`). In between, `classic_members` lets classic members take part in the consumer group.
//!
//! Both conversions depend on the group's state, not on the last event. A group that could not be downgraded when its
//! last consumer-protocol member left (because of its size or the policy) is downgraded on a later heartbeat, as soon
//! as that is allowed.

mod classic_members;
mod downgrade;
mod upgrade;

use std::sync::Arc;

use bytes::Bytes;
use odradek_common::TopicId;
use odradek_wire::consumer_protocol_assignment::TopicPartition;
use odradek_wire::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, DecodeError, Message, Str, decode_versioned_up_to,
    encode_versioned,
};

pub(super) use self::classic_members::{ClassicHeartbeat, ClassicJoin, heartbeat, join, named_member, sync};
pub(super) use self::downgrade::{downgrade, may_downgrade};
pub(super) use self::upgrade::{UNKNOWN_METADATA_HASH, dismiss_members, upgrade};
use super::records::{MemberInfo, Partitions};
use super::topics::GroupTopics;

/// Decodes a classic consumer's protocol metadata into its version and its subscription.
fn subscription(metadata: &Bytes) -> Result<(i16, ConsumerProtocolSubscription), DecodeError> {
    decode_versioned_up_to(metadata.clone())
}

/// Returns a [`MemberInfo`] with the rack and topics of a classic subscription. All other fields have their defaults.
fn subscribed_by_name(subscription: &ConsumerProtocolSubscription) -> MemberInfo {
    MemberInfo {
        rack_id: subscription.rack_id.as_deref().filter(|rack| !rack.is_empty()).map(Into::into),
        topics: Arc::new(subscription.topics.iter().map(|topic| topic.as_str().into()).collect()),
        ..MemberInfo::default()
    }
}

/// Returns the partitions that a classic consumer reports as owned. Only cooperative ones own any while they join.
fn owned_partitions(subscription: &ConsumerProtocolSubscription, topics: &GroupTopics) -> Partitions {
    topics.by_id(subscription.owned_partitions.iter().map(|topic| (&*topic.topic, &*topic.partitions)))
}

/// Encodes an assignment for a classic consumer, in the supported version that is nearest to `version`. Unknown topics
/// are omitted.
fn classic_assignment(
    partitions: impl IntoIterator<Item = (TopicId, Vec<i32>)>,
    version: i16,
    topics: &GroupTopics,
) -> Bytes {
    let assigned_partitions = partitions.into_iter().filter_map(|(topic, partitions)| {
        let topic = Str::from(&*topics.topic(topic)?.name);
        Some(TopicPartition { topic, partitions })
    });
    let assignment = ConsumerProtocolAssignment { assigned_partitions: assigned_partitions.collect(), user_data: None };
    let version = version.clamp(0, ConsumerProtocolAssignment::MAX_VERSION);
    encode_versioned(&assignment, version).unwrap_or_default()
}
