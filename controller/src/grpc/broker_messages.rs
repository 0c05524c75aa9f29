//! Converts the gRPC messages between brokers and controllers to and from the inputs and outcomes of decisions.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::time::Duration;

use odradek_common::config::LogManagerConfig;
use odradek_common::time::Timestamp;
use odradek_common::{
    BrokerEpoch, BrokerId, LeaderEpoch, Offset, PartitionEpoch, PartitionIndex, TopicIdPartition, Uuid,
};
use odradek_controller_core::ApiError;
use odradek_controller_core::alter_partition::{IsrChange, IsrResult};
use odradek_controller_core::balance::UsageReport;
use odradek_controller_core::brokers::RegisterBroker;
use odradek_controller_core::damage::DamageReport;
use odradek_controller_core::handover::{HANDOVER_PAUSE_MAX, Handover};
use odradek_controller_core::heartbeat::{Heartbeat, HeartbeatReply};
use odradek_controller_core::remote::{CommitRemote, RemoteHeadChange};
use odradek_controller_core::request_outcomes::Attempt;
use odradek_controller_core::unclean_recovery::{LogEnd, LogReport};
use odradek_metadata::plan::{DiskUsage, ReplicaUsage};
use odradek_metadata::{CommittedStart, Endpoint, FeatureRange, LeaderRecoveryState, SecurityProtocol};
use odradek_proto::broker as proto;
use odradek_proto::metadata as metadata_proto;
use tonic::Status;

pub(super) fn uuid(bytes: &[u8], field: &str) -> Result<Uuid, Status> {
    let bytes = bytes.try_into().map_err(|_| Status::invalid_argument(format!("{field} must have 16 bytes")))?;
    Ok(Uuid(bytes))
}

fn uuids(all: &[Vec<u8>], field: &str) -> Result<Vec<Uuid>, Status> {
    all.iter().map(|bytes| uuid(bytes, field)).collect()
}

fn endpoint(endpoint: metadata_proto::Endpoint) -> Result<Endpoint, Status> {
    let port =
        u16::try_from(endpoint.port).map_err(|_| Status::invalid_argument("an endpoint's port is above 65535"))?;
    let security_protocol = endpoint
        .security_protocol
        .parse::<SecurityProtocol>()
        .map_err(|_| Status::invalid_argument(format!("unknown protocol {}", endpoint.security_protocol)))?;
    Ok(Endpoint { listener: endpoint.listener, host: endpoint.host, port, security_protocol })
}

fn feature(range: metadata_proto::FeatureRange) -> Result<FeatureRange, Status> {
    let level = |level| i16::try_from(level).map_err(|_| Status::invalid_argument("a feature's level is out of range"));
    Ok(FeatureRange { min_level: level(range.min_level)?, max_level: level(range.max_level)?, name: range.name })
}

pub(super) fn registration(request: proto::RegisterBrokerRequest) -> Result<RegisterBroker, Status> {
    let previous = match request.previous_broker_epoch_but_for_losses {
        1.. => request.previous_broker_epoch_but_for_losses,
        _ => request.previous_broker_epoch,
    };
    Ok(RegisterBroker {
        cluster_id: request.cluster_id,
        broker_id: BrokerId(request.broker_id),
        incarnation: uuid(&request.incarnation_id, "incarnation_id")?,
        endpoints: request.endpoints.into_iter().map(endpoint).collect::<Result<_, _>>()?,
        features: request.features.into_iter().map(feature).collect::<Result<_, _>>()?,
        rack: request.rack,
        log_dirs: uuids(&request.log_dirs, "log_dirs")?,
        previous_broker_epoch: BrokerEpoch(previous),
        has_remote_storage: request.has_remote_storage,
        files_id: request.files_id,
        refused_files_id: Some(request.refused_files_id).filter(|id| *id != 0),
        may_lack_writes: request.has_copied_files,
        has_synced_writes: request.has_synced_writes,
        had_durable_default: request.had_durable_default,
        was_leaving: request.was_leaving,
        stored_offset: request.stored_offset,
        is_old_address_served: false,
    })
}

fn sole_copy(copy: &proto::SoleCopy) -> Result<TopicIdPartition, Status> {
    Ok(TopicIdPartition { topic_id: uuid(&copy.topic_id, "topic_id")?, partition: PartitionIndex(copy.partition) })
}

pub(super) fn heartbeat(request: &proto::LivenessRequest) -> Result<Heartbeat, Status> {
    let peers = request.silent_peers.iter();
    Ok(Heartbeat {
        broker_id: BrokerId(request.broker_id),
        broker_epoch: BrokerEpoch(request.broker_epoch),
        incarnation: uuid(&request.incarnation_id, "incarnation_id")?,
        metadata_offset: request.metadata_offset,
        want_fence: request.want_fence,
        want_shutdown: request.want_shutdown,
        is_resigning: request.is_resigning,
        sole_copies: request.sole_copies.iter().map(sole_copy).collect::<Result<_, _>>()?,
        offline_log_dirs: uuids(&request.offline_log_dirs, "offline_log_dirs")?,
        full_log_dirs: uuids(&request.full_log_dirs, "full_log_dirs")?,
        marks: DamageReport {
            replicas: request.marked_replicas.iter().map(marked_replica).collect::<Result<_, _>>()?,
            directories: uuids(&request.marked_log_dirs, "marked_log_dirs")?.into_iter().collect(),
            checks_last_replicas: request.checks_last_replicas,
            whole_last_replicas: request.whole_last_replicas.iter().map(marked_replica).collect::<Result<_, _>>()?,
        },
        clock: request.clock_ms.map(Timestamp),
        reconnect_time: Duration::from_millis(request.reconnect_ms.into()),
        next_heartbeat: (request.next_heartbeat_ms > 0)
            .then(|| Duration::from_millis(request.next_heartbeat_ms.into())),
        silent_peers: peers.map(|peer| (BrokerId(peer.broker_id), BrokerEpoch(peer.broker_epoch))).collect(),
    })
}

fn marked_replica(replica: &proto::MarkedReplica) -> Result<TopicIdPartition, Status> {
    Ok(TopicIdPartition {
        topic_id: uuid(&replica.topic_id, "topic_id")?,
        partition: PartitionIndex(replica.partition),
    })
}

pub(super) fn liveness_response(reply: Result<HeartbeatReply, ApiError>, applied: i64) -> proto::LivenessResponse {
    match reply {
        Ok(reply) => proto::LivenessResponse {
            error_code: 0,
            error_message: String::new(),
            is_caught_up: reply.is_caught_up,
            is_fenced: reply.is_fenced,
            should_shut_down: reply.should_shut_down,
            metadata_offset: applied,
            handover: None,
            cluster_time_ms: reply.cluster_time.map(|time| time.0),
        },
        Err(error) => proto::LivenessResponse {
            error_code: i32::from(error.code.code()),
            error_message: error.message,
            is_fenced: true,
            ..proto::LivenessResponse::default()
        },
    }
}

pub(super) fn handover_request(id: u64, handover: &Handover) -> proto::LivenessResponse {
    let partitions = handover.partitions.iter().map(|(partition, succession)| proto::PartitionHandover {
        topic_id: partition.topic_id.0.to_vec(),
        partition: partition.partition.0,
        leader_epoch: succession.leader_epoch.0,
        successor: succession.successor.0,
    });
    let pause_max_ms = u32::try_from(HANDOVER_PAUSE_MAX.as_millis()).unwrap_or(u32::MAX);
    let handover = proto::Handover { id, pause_max_ms, partitions: partitions.collect() };
    proto::LivenessResponse { handover: Some(handover), ..proto::LivenessResponse::default() }
}

pub(super) fn isr_change(change: proto::PartitionIsrChange) -> Result<IsrChange, Status> {
    let state = LeaderRecoveryState::from_code(change.leader_recovery_state)
        .ok_or_else(|| Status::invalid_argument("unknown leader_recovery_state"))?;
    let members = change.new_isr.iter();
    Ok(IsrChange {
        topic_id: uuid(&change.topic_id, "topic_id")?,
        partition: PartitionIndex(change.partition),
        leader_epoch: LeaderEpoch(change.leader_epoch),
        new_isr: members.map(|member| (BrokerId(member.broker_id), BrokerEpoch(member.broker_epoch))).collect(),
        leader_recovery_state: state,
        partition_epoch: PartitionEpoch(change.partition_epoch),
    })
}

pub(super) fn isr_result(result: IsrResult) -> proto::PartitionIsrResult {
    let named = proto::PartitionIsrResult {
        topic_id: result.topic_id.0.to_vec(),
        partition: result.partition.0,
        ..proto::PartitionIsrResult::default()
    };
    match result.result {
        Ok(state) => proto::PartitionIsrResult {
            leader: state.leader.0,
            leader_epoch: state.leader_epoch.0,
            isr: state.isr.iter().map(|id| id.0).collect(),
            leader_recovery_state: metadata_proto::LeaderRecoveryState::from(state.leader_recovery_state).into(),
            partition_epoch: state.partition_epoch.0,
            ..named
        },
        Err(error) => proto::PartitionIsrResult { error_code: i32::from(error.code()), leader: -1, ..named },
    }
}

/// Returns the ID that identifies a forwarded request across retries, or `None` if the broker sends no request IDs.
pub(super) fn attempt(request: &proto::ForwardRequest) -> Result<Option<Attempt>, Status> {
    if request.request_id.is_empty() {
        return Ok(None);
    }
    let request_id = uuid(&request.request_id, "request_id")?;
    Ok(Some(Attempt { request_id, first_sent_after: request.first_sent_after }))
}

pub(super) fn log_report(report: &proto::LogReport) -> Result<LogReport, Status> {
    let topic_id = uuid(&report.topic_id, "topic_id")?;
    let partition = PartitionIndex(report.partition);
    Ok(LogReport {
        partition: TopicIdPartition { topic_id, partition },
        has_lost_records: report.has_lost,
        end: LogEnd { last_epoch: LeaderEpoch(report.last_epoch), log_end: Offset(report.log_end) },
    })
}

pub(super) fn usage_report(request: proto::ReportUsageRequest) -> Result<UsageReport, Status> {
    let disks = request.disks.iter().map(|disk| DiskUsage {
        total_bytes: disk.total_bytes,
        free_bytes: disk.free_bytes,
        free_bytes_min: disk.free_bytes_min.unwrap_or_else(|| LogManagerConfig::default().soft_mark(disk.total_bytes)),
        leaving_bytes: disk.leaving_bytes,
        growth_bytes_per_second: disk.growth_bytes_per_second,
        is_cordoned: disk.is_cordoned,
    });

    let replica = |replica: &proto::ReplicaReport| {
        let topic_id = uuid(&replica.topic_id, "topic_id")?;
        let usage = replica.bytes.map(|bytes| ReplicaUsage { disk: replica.disk as usize, bytes });
        Ok((TopicIdPartition { topic_id, partition: PartitionIndex(replica.partition) }, usage))
    };
    let high_watermark = |report: &proto::HighWatermarkReport| {
        let topic_id = uuid(&report.topic_id, "topic_id")?;
        Ok((TopicIdPartition { topic_id, partition: PartitionIndex(report.partition) }, Offset(report.offset)))
    };

    Ok(UsageReport {
        broker_id: BrokerId(request.broker_id),
        broker_epoch: BrokerEpoch(request.broker_epoch),
        sequence: request.sequence,
        disks: disks.collect(),
        replicas: request.replicas.iter().map(replica).collect::<Result<_, Status>>()?,
        has_more: request.has_more,
        high_watermarks: request.high_watermarks.iter().map(high_watermark).collect::<Result<_, Status>>()?,
    })
}

pub(super) fn remote_commit(request: proto::CommitRemoteRequest) -> Result<CommitRemote, Status> {
    let claim = Some(&request.claimed_incarnation).filter(|bytes| !bytes.is_empty());
    Ok(CommitRemote {
        broker_id: BrokerId(request.broker_id),
        broker_epoch: BrokerEpoch(request.broker_epoch),
        claimed_incarnation: claim.map(|bytes| uuid(bytes, "claimed_incarnation")).transpose()?,
        purged_topics: uuids(&request.purged_topics, "purged_topics")?,
        oldest_backup_offset: request.oldest_backup_offset,
        backup_sequence: request.backup_sequence,
        backup_timestamp_ms: request.backup_timestamp_ms,
        heads: request.heads.into_iter().map(head_change).collect::<Result<_, _>>()?,
        log_starts: request.log_starts.iter().map(log_start_change).collect::<Result<_, _>>()?,
    })
}

fn log_start_change(change: &proto::LogStartChange) -> Result<(TopicIdPartition, CommittedStart), Status> {
    let topic_id = uuid(&change.topic_id, "topic_id")?;
    let start = change.start.ok_or_else(|| Status::invalid_argument("start is missing"))?;
    Ok((TopicIdPartition { topic_id, partition: PartitionIndex(change.partition) }, start.into()))
}

fn head_change(change: proto::RemoteHeadChange) -> Result<RemoteHeadChange, Status> {
    let topic_id = uuid(&change.topic_id, "topic_id")?;
    Ok(RemoteHeadChange {
        partition: TopicIdPartition { topic_id, partition: PartitionIndex(change.partition) },
        leader_epoch: LeaderEpoch(change.leader_epoch),
        // A missing head defaults to generation 0, which the decision rejects.
        head: change.head.unwrap_or_default(),
    })
}
