//! Requests of group members to their coordinator, in the classic and the newer protocol, and committed offsets.

use std::collections::BTreeMap;
use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use odradek_common::Uuid;
use odradek_wire::consumer_group_heartbeat_request::TopicPartitions;
use odradek_wire::join_group_request::JoinGroupRequestProtocol;
use odradek_wire::leave_group_request::MemberIdentity;
use odradek_wire::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use odradek_wire::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use odradek_wire::sync_group_request::SyncGroupRequestAssignment;
use odradek_wire::{
    ConsumerGroupHeartbeatRequest, FindCoordinatorRequest, HeartbeatRequest, JoinGroupRequest, JoinGroupResponse,
    LeaveGroupRequest, OffsetCommitRequest, OffsetFetchRequest, Request, Str, SyncGroupRequest,
};

use super::{Client, RequestFailure};

/// The kinds of coordinators, with FindCoordinator's key types.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum CoordinatorType {
    Group = 0,
    Transaction = 1,
}

/// The identity of a member in its group.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Membership {
    pub group: String,
    pub member_id: String,
    /// Generation of a classic group, or member epoch in a consumer group.
    pub generation: i32,
    /// The member uses the newer protocol (KIP-848).
    pub is_consumer: bool,
}

/// The response to a heartbeat of a consumer group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HeartbeatSummary {
    pub epoch: i32,
    /// The assigned partitions; absent if they have not changed.
    pub assigned: Option<Vec<i32>>,
}

/// The committed offset of a group for a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CommittedOffset {
    /// -1 if nothing is committed.
    pub offset: i64,
    /// Leader epoch of the record before the offset; -1 if unknown.
    pub leader_epoch: i32,
}

/// The member epoch with which a member leaves a consumer group.
const LEAVES: i32 = -1;

const SESSION_TIMEOUT_MS: i32 = 6_000;
const REBALANCE_TIMEOUT_MS: i32 = 10_000;

/// Kafka's ConsumerProtocolSubscription of version 0, of one topic.
fn subscription(topic: &str) -> Bytes {
    let mut bytes = BytesMut::new();
    bytes.put_i16(0);
    bytes.put_i32(1);
    bytes.put_i16(topic.len() as i16);
    bytes.put_slice(topic.as_bytes());
    bytes.put_i32(-1);
    bytes.freeze()
}

/// Kafka's ConsumerProtocolAssignment of version 0, of partitions of one topic.
pub fn assignment(topic: &str, partitions: &[i32]) -> Bytes {
    let mut bytes = BytesMut::new();
    bytes.put_i16(0);
    bytes.put_i32(1);
    bytes.put_i16(topic.len() as i16);
    bytes.put_slice(topic.as_bytes());
    bytes.put_i32(partitions.len() as i32);
    partitions.iter().for_each(|partition| bytes.put_i32(*partition));
    bytes.put_i32(-1);
    bytes.freeze()
}

/// The partitions of such an assignment; none if it is empty.
pub fn assigned(mut bytes: Bytes, topic: &str) -> Vec<i32> {
    let head = 2 + 4 + 2 + topic.len();
    if bytes.len() < head + 4 {
        return Vec::new();
    }
    bytes.advance(head);
    let count = bytes.get_i32().max(0) as usize;
    (0..count.min(bytes.len() / 4)).map(|_| bytes.get_i32()).collect()
}

impl Client {
    /// Sends a request to the coordinator of `key`, and looks the coordinator up first if it is unknown. A failure
    /// forgets it.
    pub(super) async fn ask_coordinator<R: Request>(
        &mut self,
        kind: CoordinatorType,
        key: &str,
        version: i16,
        request: &R,
    ) -> Result<R::Response, RequestFailure> {
        let at = (kind, key.to_owned());
        let broker = match self.coordinators.remove(&at) {
            Some(broker) => broker,
            None => {
                let (broker, address) = self.find_coordinator(kind, key).await?;
                self.brokers.insert(broker, address);
                broker
            }
        };
        let response = self.ask(broker, version, request).await?;
        self.coordinators.insert(at, broker);
        Ok(response)
    }

    /// The coordinator of a group according to the next bootstrap broker.
    pub async fn coordinator(&mut self, group: &str) -> Result<i32, RequestFailure> {
        self.find_coordinator(CoordinatorType::Group, group).await.map(|(broker, _)| broker)
    }

    /// The coordinator's id and address according to the next bootstrap broker.
    async fn find_coordinator(
        &mut self,
        kind: CoordinatorType,
        key: &str,
    ) -> Result<(i32, (String, u16)), RequestFailure> {
        let request = FindCoordinatorRequest {
            key_type: kind as i8,
            coordinator_keys: vec![Str::from(key)],
            ..Default::default()
        };
        let response = self.ask_any(4, &request).await?;
        let found = response.coordinators.first().ok_or(io::Error::from(io::ErrorKind::InvalidData))?;
        RequestFailure::check(found.error_code)?;
        Ok((found.node_id, (found.host.to_string(), found.port as u16)))
    }

    /// Whether some broker names another coordinator of the group than the one that was asked last. A former coordinator
    /// may not know yet that it was replaced, and then responds from its old state.
    pub async fn asked_a_former_coordinator(&mut self, group: &str) -> bool {
        let Some(last) = self.coordinators.get(&(CoordinatorType::Group, group.to_owned())).copied() else {
            return false;
        };
        let at = self.brokers.get(&last).cloned();
        for _ in 0..self.bootstrap.len() {
            if let Ok((broker, address)) = self.find_coordinator(CoordinatorType::Group, group).await
                && (broker != last || at.as_ref() != Some(&address))
            {
                return true;
            }
        }
        false
    }

    /// Makes the next request look up its coordinator again.
    pub fn forget_coordinators(&mut self) {
        self.coordinators.clear();
    }

    /// Joins or rejoins a classic group. The time limit is longer than usual, because the coordinator waits for the other
    /// members.
    pub async fn join(&mut self, member: &Membership, topic: &str) -> Result<JoinGroupResponse, RequestFailure> {
        let protocol =
            JoinGroupRequestProtocol { name: "range".into(), metadata: subscription(topic), ..Default::default() };
        let request = JoinGroupRequest {
            group_id: Str::from(&member.group),
            session_timeout_ms: SESSION_TIMEOUT_MS,
            rebalance_timeout_ms: REBALANCE_TIMEOUT_MS,
            member_id: Str::from(&member.member_id),
            protocol_type: "consumer".into(),
            protocols: vec![protocol],
            ..Default::default()
        };
        self.timeout = std::time::Duration::from_millis(2 * REBALANCE_TIMEOUT_MS as u64);
        let response = self.ask_coordinator(CoordinatorType::Group, &member.group, 9, &request).await;
        self.timeout = super::TIMEOUT;
        response
    }

    /// Returns the partitions of this member. Only the group's leader passes assignments.
    pub async fn sync(
        &mut self,
        member: &Membership,
        topic: &str,
        assignments: &BTreeMap<String, Vec<i32>>,
    ) -> Result<Vec<i32>, RequestFailure> {
        let assignments = assignments.iter().map(|(member, partitions)| SyncGroupRequestAssignment {
            member_id: Str::from(member),
            assignment: assignment(topic, partitions),
            ..Default::default()
        });
        let request = SyncGroupRequest {
            group_id: Str::from(&member.group),
            generation_id: member.generation,
            member_id: Str::from(&member.member_id),
            protocol_type: Some("consumer".into()),
            protocol_name: Some("range".into()),
            assignments: assignments.collect(),
            ..Default::default()
        };
        self.timeout = std::time::Duration::from_millis(2 * REBALANCE_TIMEOUT_MS as u64);
        let response = self.ask_coordinator(CoordinatorType::Group, &member.group, 5, &request).await;
        self.timeout = super::TIMEOUT;
        let response = response?;
        RequestFailure::check(response.error_code)?;
        Ok(assigned(response.assignment, topic))
    }

    pub async fn heartbeat(&mut self, member: &Membership) -> Result<(), RequestFailure> {
        let request = HeartbeatRequest {
            group_id: Str::from(&member.group),
            generation_id: member.generation,
            member_id: Str::from(&member.member_id),
            ..Default::default()
        };
        RequestFailure::check(
            self.ask_coordinator(CoordinatorType::Group, &member.group, 4, &request).await?.error_code,
        )
    }

    /// Sends the heartbeat of a consumer group's member, with the partitions that it owns. A member joins with epoch 0.
    /// `is_full`: the request contains all fields, and the response therefore contains the assignment.
    pub async fn consumer_heartbeat(
        &mut self,
        member: &Membership,
        topic: &str,
        owned: &[i32],
        is_full: bool,
    ) -> Result<HeartbeatSummary, RequestFailure> {
        let topics = TopicPartitions { topic_id: self.topic_id, partitions: owned.to_vec(), ..Default::default() };
        let request = ConsumerGroupHeartbeatRequest {
            group_id: Str::from(&member.group),
            member_id: Str::from(&member.member_id),
            member_epoch: member.generation,
            rebalance_timeout_ms: if is_full { REBALANCE_TIMEOUT_MS } else { -1 },
            subscribed_topic_names: is_full.then(|| vec![Str::from(topic)]),
            topic_partitions: Some(if owned.is_empty() { Vec::new() } else { vec![topics] }),
            ..Default::default()
        };
        let response = self.ask_coordinator(CoordinatorType::Group, &member.group, 1, &request).await?;
        RequestFailure::check(response.error_code)?;
        let assigned = response.assignment.map(|assignment| {
            assignment.topic_partitions.into_iter().flat_map(|topic| topic.partitions).collect::<Vec<i32>>()
        });
        Ok(HeartbeatSummary { epoch: response.member_epoch, assigned })
    }

    /// Leaves a consumer group.
    pub async fn consumer_leave(&mut self, member: &Membership) -> Result<(), RequestFailure> {
        let request = ConsumerGroupHeartbeatRequest {
            group_id: Str::from(&member.group),
            member_id: Str::from(&member.member_id),
            member_epoch: LEAVES,
            ..Default::default()
        };
        RequestFailure::check(
            self.ask_coordinator(CoordinatorType::Group, &member.group, 1, &request).await?.error_code,
        )
    }

    pub async fn leave(&mut self, member: &Membership) -> Result<(), RequestFailure> {
        let identity = MemberIdentity { member_id: Str::from(&member.member_id), ..Default::default() };
        let request =
            LeaveGroupRequest { group_id: Str::from(&member.group), members: vec![identity], ..Default::default() };
        RequestFailure::check(
            self.ask_coordinator(CoordinatorType::Group, &member.group, 5, &request).await?.error_code,
        )
    }

    pub async fn commit(
        &mut self,
        member: &Membership,
        topic: &str,
        positions: &BTreeMap<i32, i64>,
    ) -> Result<(), RequestFailure> {
        let partitions = positions.iter().map(|(partition, offset)| OffsetCommitRequestPartition {
            partition_index: *partition,
            committed_offset: *offset,
            committed_leader_epoch: self.read_epochs.get(partition).copied().unwrap_or(-1),
            ..Default::default()
        });
        let topic =
            OffsetCommitRequestTopic { name: Str::from(topic), partitions: partitions.collect(), ..Default::default() };
        let request = OffsetCommitRequest {
            group_id: Str::from(&member.group),
            generation_id_or_member_epoch: member.generation,
            member_id: Str::from(&member.member_id),
            topics: vec![topic],
            ..Default::default()
        };
        // Version 9 is the first one with member epochs.
        let version = if member.is_consumer { 9 } else { 8 };
        let response = self.ask_coordinator(CoordinatorType::Group, &member.group, version, &request).await?;
        let results = response.topics.iter().flat_map(|topic| &topic.partitions);
        results.map(|result| result.error_code).try_for_each(RequestFailure::check)
    }

    /// Commits an offset for a group without members, to the topic of this id only.
    pub async fn commit_to(
        &mut self,
        group: &str,
        topic: Uuid,
        partition: i32,
        offset: i64,
    ) -> Result<(), RequestFailure> {
        let committed =
            OffsetCommitRequestPartition { partition_index: partition, committed_offset: offset, ..Default::default() };
        let topic = OffsetCommitRequestTopic { topic_id: topic, partitions: vec![committed], ..Default::default() };
        let request = OffsetCommitRequest {
            group_id: Str::from(group),
            generation_id_or_member_epoch: -1,
            topics: vec![topic],
            ..Default::default()
        };
        let response = self.ask_coordinator(CoordinatorType::Group, group, 10, &request).await?;
        let results = response.topics.iter().flat_map(|topic| &topic.partitions);
        results.map(|result| result.error_code).try_for_each(RequestFailure::check)
    }

    /// The committed offsets of a group for these partitions. `stable`: fails while an open transaction may change them.
    pub async fn committed(
        &mut self,
        group: &str,
        topic: &str,
        partitions: &[i32],
        stable: bool,
    ) -> Result<BTreeMap<i32, CommittedOffset>, RequestFailure> {
        let topics = OffsetFetchRequestTopics {
            name: Str::from(topic),
            partition_indexes: partitions.to_vec(),
            ..Default::default()
        };
        let requested = OffsetFetchRequestGroup {
            group_id: Str::from(group),
            member_id: None,
            member_epoch: -1,
            topics: Some(vec![topics]),
            ..Default::default()
        };
        let request = OffsetFetchRequest { groups: vec![requested], require_stable: stable, ..Default::default() };
        let response = self.ask_coordinator(CoordinatorType::Group, group, 8, &request).await?;
        let found = response.groups.first().ok_or(io::Error::from(io::ErrorKind::InvalidData))?;
        RequestFailure::check(found.error_code)?;
        let results = found.topics.iter().flat_map(|topic| &topic.partitions);
        results
            .map(|result| {
                RequestFailure::check(result.error_code)?;
                let offset = result.committed_offset;
                let leader_epoch = result.committed_leader_epoch;
                Ok((result.partition_index, CommittedOffset { offset, leader_epoch }))
            })
            .collect()
    }
}
