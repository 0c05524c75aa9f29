//! Describes thousands of groups with a few requests to each broker.
//!
//! Coordinators are queried for their groups in batches, and each partition leader gets one request for the log end
//! offsets of all groups. Record timestamps and rebalance histories cost more, so the caller requests them separately
//! for the groups that need them.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use odradek_common::ApiError;
use odradek_common::unread::HarmlessDeletions;
use odradek_common::{BrokerId, ErrorCode, TopicPartition};
use odradek_proto::admin::{DescribeGroupResponse, GroupListing};
use odradek_wire::offset_fetch_request::OffsetFetchRequestGroup;
use odradek_wire::{
    DescribeGroupsRequest, ListOffsetsRequest, ListOffsetsResponse, OffsetFetchRequest, OffsetFetchResponse,
    RawTaggedField, Str, own,
};

use super::{
    CoordinatedGroup, DESCRIBE_GROUPS, GroupDescription, OFFSET_FETCH, SHARE, classic_description, fetched_offsets,
    history, newer, share, silent_coordinator,
};
use crate::kafka::coordinators::CoordinatorLookup;
use crate::kafka::{Isolation, offsets};
use crate::relay::client::{Peer, Relay, SilentBroker};
use crate::relay::coordinators::{CoordinatorKey, is_passing};
use crate::relay::leaders::LeaderQuery;
use crate::relay::records::OffsetQuery;
use crate::relay::status::omitted;

/// The number of groups per request. Each group's rebalance history takes up to 16 KiB by default.
const GROUPS_AT_ONCE: usize = 250;

type GroupOutcomes = BTreeMap<String, Result<CoordinatedGroup, ApiError>>;

/// Describes groups, without rebalance histories. Only share groups may get time lags. A listing may have just a name
/// and the coordinator -1, in which case the rest is looked up.
pub async fn describe_all(
    relay: &Relay,
    mut left: Vec<GroupListing>,
) -> BTreeMap<String, Result<DescribeGroupResponse, ApiError>> {
    let mut outcomes = GroupOutcomes::new();
    loop {
        let coordinators = by_coordinator(relay, &left, &mut outcomes).await;
        let asking: Vec<_> = coordinators.values().map(|(peer, groups)| ask_in_batches(relay, peer, groups)).collect();
        outcomes.extend(join_all(asking).await.into_iter().flatten());
        left.retain(|one| matches!(outcomes.get(&one.group), Some(Err(error)) if is_passing(error.code)));
        if left.is_empty() || !relay.has_time() {
            break;
        }
        left.iter_mut().for_each(|one| one.coordinator = -1);
        relay.pause().await;
    }

    let partitions = outcomes.values().flatten().flat_map(|group| group.partitions().into_keys());
    let asked = partitions.map(|at| (at, OffsetQuery::LATEST)).collect();
    let ends = relay.ask_leaders(asked).await;
    let now_ms = relay.now_ms();
    let mut described: BTreeMap<_, _> = outcomes
        .into_iter()
        .map(|(name, outcome)| (name, outcome.map(|group| group.with_ends(&ends, now_ms))))
        .collect();
    let groups = described.values_mut().flatten().collect();
    share::ask_leaders(relay, groups).await;
    described
}

/// Groups the listings by coordinator, looking up those that are unknown. A failed lookup is recorded in `outcomes`.
async fn by_coordinator(
    relay: &Relay,
    groups: &[GroupListing],
    outcomes: &mut GroupOutcomes,
) -> BTreeMap<BrokerId, (Peer, Vec<GroupListing>)> {
    let mut sorted = BTreeMap::<_, (Peer, Vec<_>)>::new();
    let mut unplaced = Vec::new();
    let mut place =
        |peer: Peer, one: &GroupListing| sorted.entry(peer.id).or_insert((peer, Vec::new())).1.push(one.clone());
    let brokers = relay.brokers();
    for one in groups {
        match brokers.iter().find(|peer| peer.id.0 == one.coordinator) {
            Some(peer) => place(peer.clone(), one),
            None => unplaced.push(one),
        }
    }

    for batch in unplaced.chunks(GROUPS_AT_ONCE) {
        let lookup = CoordinatorLookup::of(&Vec::from_iter(batch.iter().map(|one| CoordinatorKey::Group(&one.group))));
        let response = relay.ask_any(lookup.version, &lookup.request).await;
        for one in batch {
            let key = CoordinatorKey::Group(&one.group);
            let found = response.as_ref().map_err(Clone::clone).and_then(|response| lookup.found(response, key));
            match found {
                Ok(peer) => place(peer, one),
                Err(error) => drop(outcomes.insert(one.group.clone(), Err(error))),
            }
        }
    }
    sorted
}

async fn ask_in_batches(relay: &Relay, peer: &Peer, groups: &[GroupListing]) -> GroupOutcomes {
    let mut outcomes = GroupOutcomes::new();
    let mut silence = None;
    for batch in groups.chunks(GROUPS_AT_ONCE) {
        let answer = match silence.take() {
            Some(silent) => Err(silent),
            None => ask_batch(relay, peer, batch).await,
        };
        match answer {
            Ok(answered) => outcomes.extend(answered),
            Err(silent) => {
                for GroupListing { group, .. } in batch {
                    outcomes.insert(group.clone(), Err(silent_coordinator(group, &silent)));
                }
                silence = Some(silent);
            }
        }
    }
    outcomes
}

async fn ask_batch(relay: &Relay, peer: &Peer, batch: &[GroupListing]) -> Result<GroupOutcomes, SilentBroker> {
    let mut descriptions = ask_descriptions(relay, peer, batch).await?;
    let is_share = |group: &&str| descriptions.get(*group).is_some_and(|described| described.kind == SHARE);
    let (shared, others): (Vec<_>, Vec<_>) = batch.iter().map(|one| one.group.as_str()).partition(is_share);
    let mut starts = share::ask_offsets(relay, peer, &shared, false).await?;
    let response = ask_committed(relay, peer, OFFSET_FETCH, &others).await?;
    let fetched: BTreeMap<&str, _> = response.groups.iter().map(|group| (group.group_id.as_str(), group)).collect();
    let mut outcome = |group: &str| {
        let described = descriptions.remove(group).ok_or_else(|| omitted(group))?.existing(group)?;
        let committed = match starts.remove(group) {
            Some(topics) => share::by_partition(topics?),
            None => fetched_offsets(group, fetched.get(group).ok_or_else(|| omitted(group))?)?,
        };
        Ok(CoordinatedGroup { group: group.to_owned(), coordinator: peer.clone(), described, committed })
    };
    Ok(batch.iter().map(|one| (one.group.clone(), outcome(&one.group))).collect())
}

/// Fetches all committed offsets of several groups from one coordinator, without retrying.
pub(super) async fn ask_committed(
    relay: &Relay,
    peer: &Peer,
    version: i16,
    groups: &[&str],
) -> Result<OffsetFetchResponse, SilentBroker> {
    if groups.is_empty() {
        return Ok(OffsetFetchResponse::default());
    }
    let all_topics =
        |group: &&str| OffsetFetchRequestGroup { group_id: Str::from(*group), topics: None, ..Default::default() };
    let request = OffsetFetchRequest { groups: groups.iter().map(all_topics).collect(), ..Default::default() };
    relay.ask(peer, version, &request).await
}

/// Describes each group with the API for the type in its listing. An empty group is described from its listing alone,
/// and so has no protocol or topology.
async fn ask_descriptions(
    relay: &Relay,
    peer: &Peer,
    batch: &[GroupListing],
) -> Result<BTreeMap<String, GroupDescription>, SilentBroker> {
    let mut descriptions = BTreeMap::new();
    let mut groups = Vec::new();
    let mut others = Vec::new();
    for one in batch {
        if one.state == "Empty" {
            descriptions.insert(one.group.clone(), empty_description(one));
        } else if let Some(api) = newer::api_of(&one.r#type) {
            others.push((Str::from(&one.group), Some(api)));
        } else {
            groups.push(Str::from(&one.group));
        }
    }

    if !groups.is_empty() {
        let request = DescribeGroupsRequest { groups, ..Default::default() };
        for group in relay.ask(peer, DESCRIBE_GROUPS, &request).await?.groups {
            match ErrorCode::from_code(group.error_code) {
                ErrorCode::GroupIdNotFound => others.push((group.group_id, None)),
                _ => drop(descriptions.insert(group.group_id.to_string(), classic_description(&group))),
            }
        }
    }

    descriptions.extend(newer::ask(relay, peer, &others, false).await?);
    Ok(descriptions)
}

fn empty_description(listing: &GroupListing) -> GroupDescription {
    GroupDescription {
        protocol_type: listing.protocol_type.clone(),
        ..GroupDescription::new(ErrorCode::None, &listing.r#type, &listing.state)
    }
}

/// Adds the rebalance history to each group, unless its coordinator keeps none or does not respond.
pub async fn add_histories(relay: &Relay, groups: Vec<&mut DescribeGroupResponse>) {
    let mut sorted = BTreeMap::<i32, Vec<_>>::new();
    groups.into_iter().for_each(|group| sorted.entry(group.coordinator).or_default().push(group));
    let asking: Vec<_> = sorted.into_iter().map(|(id, groups)| ask_histories(relay, id, groups)).collect();
    join_all(asking).await;
}

async fn ask_histories(relay: &Relay, coordinator: i32, mut groups: Vec<&mut DescribeGroupResponse>) {
    let Ok(peer) = relay.broker(coordinator) else { return };
    for batch in groups.chunks_mut(GROUPS_AT_ONCE) {
        let request = DescribeGroupsRequest {
            groups: batch.iter().map(|group| Str::from(&group.group)).collect(),
            unknown_tagged_fields: vec![own::numbers_field(own::HISTORY, [])],
            ..Default::default()
        };
        let Ok(response) = relay.ask(&peer, DESCRIBE_GROUPS, &request).await else { return };
        let found: BTreeMap<&str, _> = response.groups.iter().map(|group| (group.group_id.as_str(), group)).collect();
        for group in batch {
            group.history = found.get(group.group.as_str()).and_then(|found| history(found));
        }
    }
}

/// A partition's log start offset, as reported by its leader.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogStart {
    pub offset: i64,
    /// The deleted offsets that do not count as data loss. `None` for Apache Kafka.
    pub harmless: Option<HarmlessDeletions>,
}

#[derive(Clone)]
struct StartQuery;

impl LeaderQuery for StartQuery {
    type Request = ListOffsetsRequest;
    type Answer = LogStart;
    const VERSION: i16 = OffsetQuery::VERSION;

    fn request(topics: impl Iterator<Item = (Str, Vec<(i32, Self)>)>) -> ListOffsetsRequest {
        offsets::request(topics, |Self| (OffsetQuery::EARLIEST, Some(own::numbers_field(own::HARMLESS_DELETIONS, []))))
    }

    fn answers(response: ListOffsetsResponse, mut report: impl FnMut(&str, i32, i16, LogStart)) {
        for topic in response.topics {
            for one in topic.partitions {
                let field = own::field(&one.unknown_tagged_fields, own::HARMLESS_DELETIONS);
                let harmless = HarmlessDeletions::of_numbers(&Vec::from_iter(field.into_iter().flat_map(own::numbers)));
                report(&topic.name, one.partition_index, one.error_code, LogStart { offset: one.offset, harmless });
            }
        }
    }
}

/// Returns the log start offsets of the partitions whose leaders respond without an error.
pub async fn log_starts(relay: &Relay, partitions: BTreeSet<TopicPartition>) -> BTreeMap<TopicPartition, LogStart> {
    let asked = partitions.into_iter().map(|at| (at, StartQuery)).collect();
    let found = relay.ask_leaders(asked).await.partitions.into_iter();
    found.filter_map(|(at, found)| Some((at, found.ok()?))).collect()
}

/// Sets `uncommitted` to the number of retained offsets for each assigned partition without a committed offset. Share
/// groups, and partitions that have never had a record, are skipped.
pub(super) async fn add_uncommitted(relay: &Relay, groups: &mut [DescribeGroupResponse]) {
    let offsets = groups.iter_mut().filter(|group| group.r#type != SHARE).flat_map(|group| &mut group.offsets);
    let open = offsets.filter(|one| one.committed.is_none() && one.log_end > Some(0));
    let open: Vec<_> = open.map(|one| (TopicPartition::new(&one.topic, one.partition), one)).collect();
    if open.is_empty() {
        return;
    }
    let partitions = open.iter().map(|(at, _)| at.clone()).collect();
    let starts = log_starts(relay, partitions).await;
    for (at, one) in open {
        one.uncommitted = one.log_end.zip(starts.get(&at)).map(|(end, start)| (end - start.offset).max(0));
    }
}

/// Sets the time lags that [`describe_all`] leaves out, where the leaders report them.
pub(super) async fn add_time_lags(relay: &Relay, groups: &mut [DescribeGroupResponse]) {
    let mut unread = Vec::new();
    for one in groups.iter_mut().flat_map(|group| &mut group.offsets) {
        // The timestamp of a delayed record does not say when it became due.
        if one.lag_ms.is_some() || one.delayed.is_some() {
            continue;
        }
        match one.lag.zip(one.committed) {
            Some((0, _)) => one.lag_ms = Some(0),
            Some((_, offset)) => unread.push(((TopicPartition::new(&one.topic, one.partition), offset), one)),
            None => {}
        }
    }

    let asked: BTreeSet<_> = unread.iter().map(|(position, _)| position.clone()).collect();
    let found = oldest_unread(relay, asked.into_iter().collect(), Isolation::ReadUncommitted).await;
    for (position, one) in unread {
        one.lag_ms = found.get(&position).and_then(|timestamp| own::age_ms(*timestamp, relay.now_ms()));
    }
}

/// Returns the timestamp of the first record at or after each given offset, encoded as in [`own::OLDEST_UNREAD`].
/// Apache Kafka returns none.
pub async fn oldest_unread(
    relay: &Relay,
    asked: Vec<(TopicPartition, i64)>,
    isolation: Isolation,
) -> BTreeMap<(TopicPartition, i64), i64> {
    let mut found = BTreeMap::new();
    for batch in asked.chunks(own::OLDEST_UNREAD_OFFSETS_MAX) {
        let mut offsets = BTreeMap::<TopicPartition, Vec<i64>>::new();
        batch.iter().for_each(|(at, offset)| offsets.entry(at.clone()).or_default().push(*offset));
        let queries =
            offsets.iter().map(|(at, offsets)| (at.clone(), FieldQuery::oldest_unread(offsets, isolation))).collect();
        let answers = relay.ask_leaders(queries).await;
        for (at, offsets) in offsets {
            let timestamps = offsets.into_iter().zip(answers.of(&at).unwrap_or_default());
            let known = timestamps.filter(|(_, timestamp)| *timestamp != own::NOT_KNOWN);
            found.extend(known.map(|(offset, timestamp)| ((at.clone(), offset), timestamp)));
        }
    }
    found
}

/// A ListOffsets query that carries an Odradek-specific tagged field, to which the leader responds with a list of
/// numbers.
#[derive(Clone)]
pub(super) struct FieldQuery {
    field: RawTaggedField,
    reads_committed: bool,
}

impl FieldQuery {
    pub fn new(field: RawTaggedField) -> Self {
        Self { field, reads_committed: false }
    }

    fn oldest_unread(offsets: &[i64], isolation: Isolation) -> Self {
        let field = own::numbers_field(own::OLDEST_UNREAD, offsets.iter().copied());
        Self { field, reads_committed: matches!(isolation, Isolation::ReadCommitted) }
    }
}

impl LeaderQuery for FieldQuery {
    type Request = ListOffsetsRequest;
    type Answer = Vec<i64>;
    const VERSION: i16 = OffsetQuery::VERSION;

    fn request(topics: impl Iterator<Item = (Str, Vec<(i32, Self)>)>) -> ListOffsetsRequest {
        offsets::request(topics, |Self { field, reads_committed }| {
            (OffsetQuery { reads_committed, ..OffsetQuery::LATEST }, Some(field))
        })
    }

    fn answers(response: ListOffsetsResponse, mut report: impl FnMut(&str, i32, i16, Vec<i64>)) {
        for topic in response.topics {
            for one in topic.partitions {
                let field = |tag| own::field(&one.unknown_tagged_fields, tag);
                let found = [own::OLDEST_UNREAD, own::SHARE_DELAYS, own::SHARE_STANDING].into_iter().find_map(field);
                let numbers = found.into_iter().flat_map(own::numbers);
                report(&topic.name, one.partition_index, one.error_code, numbers.collect());
            }
        }
    }
}
