//! Reads, sets and deletes the start offsets of share groups (KIP-932), and queries the partition leaders for their
//! delivery state.
//!
//! A share group's start offset takes the place of other groups' committed offset, so lag, resets and backups treat
//! both alike.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use odradek_common::{ApiError, ErrorCode, TopicPartition};
use odradek_proto::admin::{self as proto, DescribeGroupResponse, GroupOffset, QueueStanding};
use odradek_wire::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use odradek_wire::delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic;
use odradek_wire::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use odradek_wire::describe_share_group_offsets_response::{
    DescribeShareGroupOffsetsResponseGroup, DescribeShareGroupOffsetsResponseTopic,
};
use odradek_wire::{
    AlterShareGroupOffsetsRequest, DeleteShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequest, RawTaggedField,
    Str, own,
};

use super::survey::FieldQuery;
use super::{CommittedOffset, CommittedOffsets, SHARE, group_error};
use crate::relay::client::{Peer, Relay, SilentBroker};
use crate::relay::configs::describe_configs;
use crate::relay::coordinators::{CoordinatorKey, first_code, is_passing};
use crate::relay::leaders::by_topic;
use crate::relay::status::omitted;

/// The API versions used for the requests to brokers.
const DESCRIBE_OFFSETS: i16 = 1;
const ALTER_OFFSETS: i16 = 0;
const DELETE_OFFSETS: i16 = 0;

/// The topics of one share group, with only those partitions that have a start offset.
type StartedTopics = Result<Vec<DescribeShareGroupOffsetsResponseTopic>, ApiError>;

pub(super) async fn start_offsets(relay: &Relay, group: &str) -> Result<CommittedOffsets, ApiError> {
    started_topics(relay, group, false).await.map(by_partition)
}

/// Returns a share group's start offsets. With `with_settled`, a partition that has finished or held ranges lists them
/// in the tagged fields [`own::SHARE_FINISHED`] and [`own::SHARE_HELD`], which Apache Kafka does not return.
pub async fn started_topics(relay: &Relay, group: &str, with_settled: bool) -> StartedTopics {
    let request = offsets_request(&[group], with_settled);
    let answer = relay.ask_coordinator(CoordinatorKey::Group(group), DESCRIBE_OFFSETS, &request, |response| {
        response.groups.first().map_or(ErrorCode::None, failure)
    });
    started(answer.await?.response.groups.pop().ok_or_else(|| omitted(group))?)
}

/// Reads the start offsets of several share groups from one coordinator, without retrying.
pub(super) async fn ask_offsets(
    relay: &Relay,
    peer: &Peer,
    groups: &[&str],
    with_settled: bool,
) -> Result<BTreeMap<String, StartedTopics>, SilentBroker> {
    if groups.is_empty() {
        return Ok(BTreeMap::new());
    }
    let response = relay.ask(peer, DESCRIBE_OFFSETS, &offsets_request(groups, with_settled)).await?;
    Ok(response.groups.into_iter().map(|group| (group.group_id.to_string(), started(group))).collect())
}

/// Returns true if configs that only share groups use are set under this group name. A relay that acts for an operator
/// looks in the controller's metadata. Any other relay asks a broker, and returns false if it may not read them.
pub(super) async fn has_configs(relay: &Relay, group: &str) -> bool {
    let is_of_shares = |name: &str| {
        ["share.", "odradek.share.", "errors.deadletterqueue."].iter().any(|prefix| name.starts_with(prefix))
    };
    if relay.acts_for_operator() {
        let image = relay.image();
        let own = image.resource_configs(&odradek_metadata::ConfigResource::group(group));
        return own.is_some_and(|own| own.iter().any(|(name, _)| is_of_shares(name)));
    }
    let resource =
        proto::ConfigResource { r#type: proto::ConfigResourceType::Group.into(), name: Some(group.to_owned()) };
    let described = describe_configs(relay, vec![resource], &Default::default()).await;
    let mut configs = described.iter().flat_map(|described| &described.configs);
    configs.any(|config| config.source() == proto::ConfigSource::DynamicGroupConfig && is_of_shares(&config.name))
}

fn offsets_request(groups: &[&str], with_settled: bool) -> DescribeShareGroupOffsetsRequest {
    let all_topics = |group: &&str| DescribeShareGroupOffsetsRequestGroup {
        group_id: Str::from(*group),
        topics: None,
        unknown_tagged_fields: Vec::from_iter(with_settled.then(|| own::numbers_field(own::SHARE_FINISHED, []))),
    };
    DescribeShareGroupOffsetsRequest { groups: groups.iter().map(all_topics).collect(), ..Default::default() }
}

/// Returns the first error of the group or its partitions, ignoring those that only mean absence or a topic that the
/// caller may not see. Any other unreadable partition must fail the whole group, which would otherwise seem to have no
/// offset there.
fn failure(group: &DescribeShareGroupOffsetsResponseGroup) -> ErrorCode {
    use ErrorCode::{GroupIdNotFound, TopicAuthorizationFailed, UnknownTopicId, UnknownTopicOrPartition};
    let absences =
        [GroupIdNotFound, TopicAuthorizationFailed, UnknownTopicId, UnknownTopicOrPartition].map(|it| it.code());
    let of_partitions = group.topics.iter().flat_map(|topic| &topic.partitions).map(|one| one.error_code);
    first_code([group.error_code].into_iter().chain(of_partitions).filter(|code| !absences.contains(code)))
}

fn started(mut group: DescribeShareGroupOffsetsResponseGroup) -> StartedTopics {
    check(&group.group_id, failure(&group).code(), None)?;
    for topic in &mut group.topics {
        topic.partitions.retain(|one| one.error_code == 0 && one.start_offset >= 0);
    }
    Ok(group.topics)
}

pub(super) fn by_partition(topics: Vec<DescribeShareGroupOffsetsResponseTopic>) -> CommittedOffsets {
    let offsets = topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|one| {
            let lag = Some(one.lag).filter(|lag| *lag >= 0);
            let start = CommittedOffset { offset: one.start_offset, lag, ..Default::default() };
            (TopicPartition::new(&*topic.topic_name, one.partition_index), start)
        })
    });
    offsets.collect()
}

fn check(group: &str, code: i16, said: Option<&Str>) -> Result<(), ApiError> {
    let code = ErrorCode::from_code(code);
    let message = match (code, said) {
        (ErrorCode::None, _) => return Ok(()),
        (ErrorCode::UnsupportedVersion, _) => {
            format!("share group {group} needs the feature share.version; `odradek quorum features upgrade` raises it")
        }
        // The broker's message says whether the group is missing or of another type.
        (ErrorCode::GroupIdNotFound, Some(said)) => said.to_string(),
        _ if is_passing(code) => format!(
            "the start offsets of group {group} are not available; `odradek topic describe __share_group_state` shows partitions \
             without a leader"
        ),
        _ => return Err(group_error(group, code)),
    };
    Err(ApiError::new(code, message))
}

/// A partition, its start offset, and the finished ranges after that offset.
pub(super) type ShareStart<'a> = (TopicPartition, i64, &'a [Range<i64>]);

/// Sets a share group's start offsets, and returns the outcome of each partition. The offset -1 makes
/// `share.auto.offset.reset` apply again.
pub(super) async fn alter(
    relay: &Relay,
    group: &str,
    offsets: &[ShareStart<'_>],
) -> Result<BTreeMap<TopicPartition, ErrorCode>, ApiError> {
    let named = offsets.iter().map(|(at, offset, finished)| {
        let partition = AlterShareGroupOffsetsRequestPartition {
            partition_index: at.partition.0,
            start_offset: *offset,
            unknown_tagged_fields: Vec::from_iter(own::ranges_field(own::SHARE_FINISHED, finished.iter().cloned())),
        };
        (at.topic.as_str(), partition)
    });
    let topics = by_topic(named).map(|(topic_name, partitions)| AlterShareGroupOffsetsRequestTopic {
        topic_name,
        partitions,
        ..Default::default()
    });
    let request =
        AlterShareGroupOffsetsRequest { group_id: group.into(), topics: topics.collect(), ..Default::default() };

    let answer = relay.ask_coordinator(CoordinatorKey::Group(group), ALTER_OFFSETS, &request, |response| {
        let of_partitions = response.responses.iter().flat_map(|topic| &topic.partitions).map(|one| one.error_code);
        first_code([response.error_code].into_iter().chain(of_partitions))
    });
    let response = answer.await?.response;
    check(group, response.error_code, response.error_message.as_ref())?;

    let outcomes = response.responses.iter().flat_map(|topic| {
        let at = |index| TopicPartition::new(&*topic.topic_name, index);
        topic.partitions.iter().map(move |one| (at(one.partition_index), ErrorCode::from_code(one.error_code)))
    });
    Ok(outcomes.collect())
}

/// Deletes a share group's state for whole topics, and returns the error code of each topic.
pub(super) async fn delete(
    relay: &Relay,
    group: &str,
    topics: BTreeSet<Str>,
) -> Result<BTreeMap<String, i16>, ApiError> {
    let topics =
        topics.into_iter().map(|topic_name| DeleteShareGroupOffsetsRequestTopic { topic_name, ..Default::default() });
    let request =
        DeleteShareGroupOffsetsRequest { group_id: group.into(), topics: topics.collect(), ..Default::default() };
    let answer = relay.ask_coordinator(CoordinatorKey::Group(group), DELETE_OFFSETS, &request, |response| {
        first_code([response.error_code].into_iter().chain(response.responses.iter().map(|topic| topic.error_code)))
    });
    let response = answer.await?.response;
    check(group, response.error_code, response.error_message.as_ref())?;
    // Treat this error as success: the group has no state for the topic, as after an earlier attempt.
    let code = |code| if code == ErrorCode::UnknownTopicOrPartition.code() { 0 } else { code };
    Ok(response.responses.iter().map(|topic| (topic.topic_name.to_string(), code(topic.error_code))).collect())
}

/// Adds the leaders' delivery counters to the share groups among `groups`, and subtracts delayed records that are not
/// yet due from their lag. Apache Kafka reports neither.
pub(super) async fn ask_leaders(relay: &Relay, groups: Vec<&mut DescribeGroupResponse>) {
    let mut started = Vec::new();
    for DescribeGroupResponse { group, offsets, .. } in groups.into_iter().filter(|group| group.r#type == SHARE) {
        let group = group.as_str();
        started.extend(offsets.iter_mut().filter(|one| one.lag.is_some()).map(|one| (group, one)));
    }

    let add_standing = |one: &mut GroupOffset, numbers: [i64; own::SHARE_STANDING_NUMBERS]| {
        let [locked, retrying, held, retried, expired, letters, dropped, lost] = numbers;
        one.queue =
            (locked >= 0).then_some(QueueStanding { locked, retrying, held, retried, expired, letters, dropped, lost });
    };
    ask_field(relay, own::SHARE_STANDING, &mut started, add_standing).await;

    started.retain(|(_, one)| one.lag > Some(0));
    let add_delays = |one: &mut GroupOffset, [delayed, due_ms]: [i64; 2]| {
        if delayed >= 0 {
            one.delayed = Some(delayed);
            one.lag = one.lag.map(|lag| (lag - delayed).max(0));
            one.lag_ms = own::age_ms(due_ms, relay.now_ms());
        }
    };
    ask_field(relay, own::SHARE_DELAYS, &mut started, add_delays).await;
}

/// Queries the partition leaders for the tagged field `tag`, and calls `add` with the numbers for each offset whose
/// leader returns them.
async fn ask_field<const N: usize>(
    relay: &Relay,
    tag: u32,
    offsets: &mut [(&str, &mut GroupOffset)],
    add: impl Fn(&mut GroupOffset, [i64; N]),
) {
    for batch in offsets.chunks_mut(own::OLDEST_UNREAD_OFFSETS_MAX) {
        let mut readers = BTreeMap::<TopicPartition, Vec<(&str, &mut GroupOffset)>>::new();
        for (group, one) in batch {
            readers.entry(TopicPartition::new(&one.topic, one.partition)).or_default().push((*group, &mut **one));
        }

        let mut queries = BTreeMap::new();
        for (at, readers) in &readers {
            let starts = readers.iter().map(|(group, one)| (*group, one.committed()));
            queries.insert(at.clone(), FieldQuery::new(RawTaggedField { tag, ..own::share_delays_field(starts) }));
        }

        let answers = relay.ask_leaders(queries).await;
        for (at, readers) in readers {
            let numbers = answers.of(&at).unwrap_or_default();
            for ((_, one), numbers) in readers.into_iter().zip(numbers.as_chunks::<N>().0) {
                add(one, *numbers);
            }
        }
    }
}
