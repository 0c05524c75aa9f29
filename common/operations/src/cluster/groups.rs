//! Group operations, sent through the same relay code that the controllers use.
//!
//! For the time lag, Odradek's partition leaders report the age of the oldest unread record. On Apache Kafka, that
//! record is fetched instead.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::{StreamExt, stream};
use odradek_client::error::ClientError;
use odradek_client::kafka::offsets::OffsetQuery;
use odradek_client::kafka::relaying::refusal;
use odradek_client::relay::{Relay, groups};
use odradek_common::{ErrorCode, PartitionIndex, TopicPartition};
use odradek_proto::admin as proto;
use odradek_records::{Batches, DECOMPRESSED_BYTES_MAX};
use odradek_wire::fetch_request::{FetchPartition, FetchTopic};
use odradek_wire::{FetchRequest, own};
use serde::Serialize;

use super::record_loss::PREVIEW_TIMEOUT;
use super::{BrokerClient, ClusterAdmin, ClusterCall, NAMES_AT_ONCE};
use crate::Client;
use crate::cluster::identity::at_controllers;
use crate::insight::lag::{total_delayed, total_records};

const FETCHES_AT_ONCE: usize = 4;
/// The fetch size when looking for the oldest unread record. It fits a few transaction markers, and a broker returns a
/// larger first batch in full.
const FETCH_BYTES: i32 = 4096;
/// If this many fetches return only transaction markers, the age of the oldest unread record stays unknown.
const FETCHES_MAX: usize = 4;
/// How long to look for a controller before an offset reset. A reset that bypasses the controllers cannot be undone.
const RECORDER_SEARCH_MAX: Duration = Duration::from_secs(3);

impl ClusterCall for proto::ListGroupsRequest {
    async fn through_brokers(self, brokers: &mut BrokerClient) -> Result<Self::Response, ClientError> {
        brokers.relayed_read("groups", async |relay| groups::list_groups(relay, self).await).await
    }
}

impl ClusterCall for proto::DescribeGroupRequest {
    async fn through_brokers(self, brokers: &mut BrokerClient) -> Result<Self::Response, ClientError> {
        brokers.relayed(async |relay| describe(relay, self).await).await?
    }
}

impl ClusterCall for proto::DeleteGroupsRequest {
    async fn through_brokers(self, brokers: &mut BrokerClient) -> Result<Self::Response, ClientError> {
        brokers.relayed_change("group", &self).await
    }
}

impl ClusterCall for proto::RemoveGroupMembersRequest {
    async fn through_brokers(self, brokers: &mut BrokerClient) -> Result<Self::Response, ClientError> {
        brokers.relayed_change("group", &self).await
    }
}

impl ClusterCall for proto::ResetOffsetsRequest {
    /// Prefers a controller, because only controllers record the previous offsets for an undo.
    async fn through_brokers(self, brokers: &mut BrokerClient) -> Result<Self::Response, ClientError> {
        if !self.validate_only {
            let limit = RECORDER_SEARCH_MAX.min(brokers.timeout);
            match at_controllers(brokers, &format!("group {}", self.group()), &self, limit).await {
                Ok(Some(response)) => return Ok(response),
                // An error on `request_id` means that the reset is too large for the metadata log. Nothing has changed,
                // so it falls back to the brokers.
                Err(error) if error.wrong_field.as_deref() != Some("request_id") => return Err(error),
                Ok(None) | Err(_) => {}
            }
        }
        brokers.relayed_change("group", &self).await
    }
}

impl ClusterCall for proto::DeleteOffsetsRequest {
    async fn through_brokers(self, brokers: &mut BrokerClient) -> Result<Self::Response, ClientError> {
        brokers.relayed_change("group", &self).await
    }
}

pub async fn describe(
    relay: &Relay,
    request: proto::DescribeGroupRequest,
) -> Result<proto::DescribeGroupResponse, ClientError> {
    let mut group = groups::describe_group(relay, request).await.map_err(|error| refusal("group", &error))?;
    fetch_time_lags(relay, std::slice::from_mut(&mut group)).await;
    Ok(group)
}

/// Describes groups with a few requests in all. Returns the outcome of each name, in order. The controllers' batch call
/// has no rebalance histories, so through them `with_history` costs a call for each group.
///
/// # Errors
///
/// Fails as a whole if the cluster cannot be reached.
pub async fn describe_each(
    admin: &mut ClusterAdmin,
    names: &[String],
    with_history: bool,
) -> Result<Vec<Result<proto::DescribeGroupResponse, ClientError>>, ClientError> {
    let mut found = BTreeMap::<String, Result<proto::DescribeGroupResponse, ClientError>>::new();
    for batch in names.chunks(NAMES_AT_ONCE) {
        let parts = match admin {
            ClusterAdmin::Controllers(controllers) => {
                let request = proto::DescribeGroupsRequest { groups: batch.to_vec(), ..Default::default() };
                controllers.call_stream("groups", request).await?
            }
            ClusterAdmin::Brokers(brokers) => {
                vec![brokers.relayed(async |relay| describe_batch(relay, batch.to_vec(), with_history).await).await?]
            }
        };
        for part in parts {
            found.extend(part.groups.into_iter().map(|group| (group.group.clone(), Ok(group))));
            for proto::GroupOutcome { group, error, message } in part.failed {
                let error = ClientError::named(&error, format!("{message} ({error})")).about_group(&group);
                found.insert(group, Err(error));
            }
        }
    }

    for (name, outcome) in &mut found {
        if with_history && outcome.as_ref().is_ok_and(|group| group.history.is_none()) {
            let request =
                proto::DescribeGroupRequest { group: Some(name.clone()), history: true, ..Default::default() };
            *outcome = admin.call(&format!("group {name}"), request).await.map_err(|error| error.about_group(name));
        }
    }

    let omitted = |name| Err(ClientError::failed(format!("the cluster's response lacks group {name}")));
    Ok(names.iter().map(|name| found.get(name).cloned().unwrap_or_else(|| omitted(name))).collect())
}

async fn describe_batch(relay: &Relay, names: Vec<String>, with_history: bool) -> proto::DescribeGroupsResponse {
    let mut described = groups::describe_groups(relay, names).await;
    if with_history {
        groups::survey::add_histories(relay, described.groups.iter_mut().collect()).await;
    }
    fetch_time_lags(relay, &mut described.groups).await;
    described
}

/// Sets the time lags that the partition leaders have not reported, by fetching the oldest unread records.
async fn fetch_time_lags(relay: &Relay, groups: &mut [proto::DescribeGroupResponse]) {
    let offsets = groups.iter_mut().flat_map(|group| &mut group.offsets);
    let untimed = offsets.filter(|offset| offset.lag.is_some() && offset.lag_ms.is_none());
    // Skip partitions with delayed records, because a record's timestamp does not say when it became due.
    let untimed = untimed.filter(|offset| offset.delayed.is_none());
    let add_age = async |offset: &mut proto::GroupOffset| {
        offset.lag_ms = oldest_unread(relay, offset).await.and_then(|timestamp| own::age_ms(timestamp, relay.now_ms()));
    };
    stream::iter(untimed.collect::<Vec<_>>()).for_each_concurrent(FETCHES_AT_ONCE, add_age).await;
}

/// Returns the timestamp of the first record at or after the committed offset, [`own::ALL_READ`] if there is none, or
/// `None` if it cannot be determined.
pub(crate) async fn oldest_unread(relay: &Relay, at: &proto::GroupOffset) -> Option<i64> {
    let leader = relay.image().partition_by_name(&at.topic, PartitionIndex(at.partition))?.leader;
    let leader = relay.brokers().into_iter().find(|peer| peer.id == leader)?;
    let mut fetch_offset = at.committed?;

    for _ in 0..FETCHES_MAX {
        if fetch_offset >= at.log_end? {
            return Some(own::ALL_READ);
        }

        let partition = FetchPartition {
            partition: at.partition,
            fetch_offset,
            partition_max_bytes: FETCH_BYTES,
            ..Default::default()
        };
        let topic = FetchTopic { topic: at.topic.as_str().into(), partitions: vec![partition], ..Default::default() };
        let request = FetchRequest { replica_id: -1, session_epoch: -1, topics: vec![topic], ..Default::default() };
        let data = relay.ask(&leader, 12, &request).await.ok()?.responses.pop()?.partitions.pop()?;
        if ErrorCode::from_code(data.error_code) == ErrorCode::OffsetOutOfRange {
            return oldest_retained(relay, at).await;
        }

        for batch in Batches::new(data.records?.into_bytes()?).map_while(Result::ok) {
            if fetch_offset >= at.log_end? {
                return Some(own::ALL_READ);
            }
            let mut records = batch.records(DECOMPRESSED_BYTES_MAX).ok()?.map_while(Result::ok);
            if !batch.header.attributes.is_control()
                && let Some(record) = records.find(|record| record.offset.0 >= fetch_offset)
            {
                return Some(record.timestamp.0);
            }
            fetch_offset = fetch_offset.max(batch.header.next_offset().0);
        }
    }
    None
}

/// Returns the timestamp of the partition's first record, for a group whose next record has been deleted.
async fn oldest_retained(relay: &Relay, at: &proto::GroupOffset) -> Option<i64> {
    let at = TopicPartition::new(&at.topic, at.partition);
    let first = relay.ask_leaders([(at.clone(), OffsetQuery::at(0))].into()).await.of(&at).ok()?;
    Some(if first.offset < 0 { own::ALL_READ } else { first.timestamp })
}

/// What a group loses if its committed offsets are deleted.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct OffsetLoss {
    /// The number of partitions in which the group loses its committed offset.
    pub partitions: usize,
    /// The number of records that the group skips if it then starts at the log end, or `None` if unknown.
    pub unread: Option<i64>,
}

impl OffsetLoss {
    pub fn of(offsets: &[proto::GroupOffset]) -> Self {
        Self {
            partitions: offsets.iter().filter(|offset| offset.committed.is_some()).count(),
            unread: total_records(offsets).map(|records| records + total_delayed(offsets).unwrap_or(0)),
        }
    }

    /// Returns, for each named group, the loss from deleting the offsets that `is_lost` selects. A group that cannot be
    /// read is omitted.
    pub async fn read(
        client: &Client,
        names: &[String],
        is_lost: impl Fn(&proto::GroupOffset) -> bool,
    ) -> BTreeMap<String, Self> {
        let Ok(mut brokers) = client.within(PREVIEW_TIMEOUT).brokers().await else { return BTreeMap::new() };
        let listing =
            |name: &String| proto::GroupListing { group: name.clone(), coordinator: -1, ..Default::default() };
        let listings = names.iter().map(listing).collect();
        let described = brokers.relayed(async |relay| groups::survey::describe_all(relay, listings).await).await;
        let mut losses = BTreeMap::new();
        for mut group in described.unwrap_or_default().into_values().flatten() {
            group.offsets.retain(&is_lost);
            losses.insert(group.group, Self::of(&group.offsets));
        }
        losses
    }
}

/// Deletes groups, and returns the outcome of each.
pub async fn delete(
    admin: &mut ClusterAdmin,
    groups: Vec<String>,
    validate_only: bool,
) -> Result<Vec<proto::GroupOutcome>, ClientError> {
    let request = proto::DeleteGroupsRequest { groups, validate_only, ..Default::default() };
    let mut outcomes = admin.call("groups", request).await?.groups;
    if admin.in_doubt() && !validate_only {
        // An earlier attempt, whose response was lost, may have deleted the group.
        for one in outcomes.iter_mut().filter(|one| one.error == ErrorCode::GroupIdNotFound.name()) {
            one.error.clear();
            one.message.clear();
        }
    }
    Ok(outcomes)
}

/// Returns a member's tasks with the given role, named as Kafka Streams names them, such as `0_3`.
pub fn task_names(member: &proto::GroupMember, role: &str) -> Vec<String> {
    let tasks = member.tasks.iter().filter(|tasks| tasks.role == role);
    tasks.flat_map(|tasks| tasks.partitions.iter().map(|index| format!("{}_{index}", tasks.subtopology))).collect()
}

/// Fails if a result is incomplete because some brokers reported `failures`.
pub fn check_complete(what: &str, failures: &[proto::BrokerFailure]) -> Result<(), ClientError> {
    if failures.is_empty() {
        return Ok(());
    }
    let messages: Vec<&str> = failures.iter().map(|failure| failure.message.as_str()).collect();
    Err(ClientError::failed(format!("{what}: {}", messages.join("; "))))
}
