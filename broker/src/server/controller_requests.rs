//! The broker's requests to the active controller: ISR changes, log directory assignments, reports of logs and data
//! loss, commits of log starts and tiered storage state, and producer ID allocation.

use std::ops::Range;
use std::time::Duration;

use odradek_broker_core::partition::IsrCommitted;
use odradek_common::{BrokerId, ErrorCode, LeaderEpoch, PartitionEpoch, PartitionIndex, TopicIdPartition, Uuid};
use odradek_metadata::CommittedStart;
use odradek_metadata::losses::Loss;
use odradek_node::world::BoxFuture;
use odradek_proto::broker as proto;

use odradek_broker_replica::{ControllerChannel, HeadChange, IsrChange, IsrChangeResult, LogReport, RemoteCommit};
use odradek_broker_services::coordinators::{AllocationError, ProducerIdBlocks};
use odradek_broker_services::lifecycle::CurrentBrokerEpoch;
use odradek_broker_services::metadata::{ControllerClient, ControllerError};

/// The timeout of each request other than a producer ID allocation.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Sends each request with this broker's id and epoch.
pub struct ControllerRequests {
    client: ControllerClient,
    broker_id: BrokerId,
    broker_epoch: CurrentBrokerEpoch,
}

impl ControllerRequests {
    pub fn new(client: ControllerClient, broker_id: BrokerId, broker_epoch: CurrentBrokerEpoch) -> Self {
        Self { client, broker_id, broker_epoch }
    }
}

impl ControllerChannel for ControllerRequests {
    fn alter_partition(&self, changes: Vec<IsrChange>) -> BoxFuture<Result<Vec<IsrChangeResult>, ErrorCode>> {
        let request = proto::AlterPartitionRequest {
            broker_id: self.broker_id.0,
            broker_epoch: self.broker_epoch.get().0,
            partitions: changes.iter().map(change).collect(),
        };
        let client = self.client.clone();
        Box::pin(async move {
            let response = client.alter_partition(request, TIMEOUT).await.map_err(|error| {
                tracing::warn!(
                    event = "isr.change_failed", recurring = "unreachable", %error,
                    "an ISR change did not reach the controller"
                );
                failure_code(error)
            })?;
            match error_code(response.error_code) {
                ErrorCode::None => Ok(response.partitions.into_iter().filter_map(result).collect()),
                error => Err(error),
            }
        })
    }

    fn assign_directories(
        &self,
        replicas: Vec<(TopicIdPartition, Uuid)>,
    ) -> BoxFuture<Result<Vec<ErrorCode>, ErrorCode>> {
        let request = proto::AssignDirectoriesRequest {
            broker_id: self.broker_id.0,
            broker_epoch: self.broker_epoch.get().0,
            replicas: replicas
                .iter()
                .map(|(partition, directory)| proto::ReplicaDirectory {
                    topic_id: partition.topic_id.0.to_vec(),
                    partition: partition.partition.0,
                    directory_id: directory.0.to_vec(),
                })
                .collect(),
        };
        let client = self.client.clone();
        Box::pin(async move {
            let response = client.assign_directories(request, TIMEOUT).await.map_err(failure_code)?;
            match error_code(response.error_code) {
                ErrorCode::None => Ok(response.error_codes.into_iter().map(error_code).collect()),
                error => Err(error),
            }
        })
    }

    fn report_logs(
        &self,
        logs: Vec<LogReport>,
    ) -> BoxFuture<Result<Vec<Result<PartitionEpoch, ErrorCode>>, ErrorCode>> {
        let request = proto::ReportLogsRequest {
            broker_id: self.broker_id.0,
            broker_epoch: self.broker_epoch.get().0,
            logs: logs.iter().map(log_report).collect(),
        };
        let client = self.client.clone();
        Box::pin(async move {
            let response = client.report_logs(request, TIMEOUT).await.map_err(failure_code)?;
            let result = |result: proto::LogReportResult| match error_code(result.error_code) {
                ErrorCode::None => Ok(PartitionEpoch(result.partition_epoch)),
                error => Err(error),
            };
            match error_code(response.error_code) {
                ErrorCode::None => Ok(response.results.into_iter().map(result).collect()),
                error => Err(error),
            }
        })
    }

    fn leave_isr_for_repair(&self, report: LogReport, epoch: LeaderEpoch) -> BoxFuture<Result<(), ErrorCode>> {
        let request = proto::ReportLogsRequest {
            broker_id: self.broker_id.0,
            broker_epoch: self.broker_epoch.get().0,
            logs: vec![proto::LogReport { leaves_for_repair_at: Some(epoch.0), ..log_report(&report) }],
        };
        let client = self.client.clone();
        Box::pin(async move {
            let response = client.report_logs(request, TIMEOUT).await.map_err(failure_code)?;
            let result = response.results.first();
            match error_code(result.map_or(response.error_code, |result| result.error_code)) {
                ErrorCode::None if result.is_some_and(|result| result.has_left) => Ok(()),
                ErrorCode::None => Err(ErrorCode::UnknownServerError),
                error => Err(error),
            }
        })
    }

    fn report_losses(&self, losses: Vec<Loss>) -> BoxFuture<Result<(), ErrorCode>> {
        let request = proto::ReportLossesRequest {
            broker_id: self.broker_id.0,
            broker_epoch: self.broker_epoch.get().0,
            losses: losses.iter().map(Into::into).collect(),
        };
        let client = self.client.clone();
        Box::pin(async move {
            match error_code(client.report_losses(request, TIMEOUT).await.map_err(failure_code)?.error_code) {
                ErrorCode::None => Ok(()),
                error => Err(error),
            }
        })
    }

    fn commit_remote(&self, commit: RemoteCommit) -> BoxFuture<Result<Vec<ErrorCode>, ErrorCode>> {
        let request = proto::CommitRemoteRequest {
            broker_id: self.broker_id.0,
            broker_epoch: self.broker_epoch.get().0,
            claimed_incarnation: commit.claim.map(|id| id.0.to_vec()).unwrap_or_default(),
            heads: commit.heads.iter().map(head_change).collect(),
            purged_topics: commit.purged.iter().map(|id| id.0.to_vec()).collect(),
            oldest_backup_offset: commit.oldest_backup_offset,
            backup_sequence: commit.backup_sequence,
            backup_timestamp_ms: commit.backup_timestamp_ms,
            log_starts: commit.log_starts.iter().map(log_start_change).collect(),
        };
        let client = self.client.clone();
        Box::pin(async move {
            let response = client.commit_remote(request, TIMEOUT).await.map_err(failure_code)?;
            match error_code(response.error_code) {
                ErrorCode::None => Ok(response.head_errors.into_iter().map(error_code).collect()),
                error => Err(error),
            }
        })
    }
}

impl ProducerIdBlocks for ControllerRequests {
    fn allocate(&self, timeout: Duration) -> BoxFuture<Result<Range<i64>, AllocationError>> {
        let request =
            proto::AllocateProducerIdsRequest { broker_id: self.broker_id.0, broker_epoch: self.broker_epoch.get().0 };
        let client = self.client.clone();
        Box::pin(async move {
            let response = client.allocate_producer_ids(request, timeout).await?;
            let code = error_code(response.error_code);
            if code.is_error() || response.count <= 0 || response.first_producer_id < 0 {
                return Err(AllocationError::Refused(code));
            }
            Ok(response.first_producer_id..response.first_producer_id.saturating_add(response.count.into()))
        })
    }
}

/// Maps the failure of a whole controller request to a Kafka error code.
fn failure_code(error: ControllerError) -> ErrorCode {
    match error {
        ControllerError::TimedOut { .. } | ControllerError::OtherHistory(_) | ControllerError::OutcomeUnknown => {
            ErrorCode::NetworkException
        }
        ControllerError::Refused(_) | ControllerError::TooLarge => ErrorCode::UnknownServerError,
    }
}

fn error_code(code: i32) -> ErrorCode {
    i16::try_from(code).map_or(ErrorCode::UnknownServerError, ErrorCode::from_code)
}

fn log_start_change((partition, start): &(TopicIdPartition, CommittedStart)) -> proto::LogStartChange {
    proto::LogStartChange {
        topic_id: partition.topic_id.0.to_vec(),
        partition: partition.partition.0,
        start: Some((*start).into()),
    }
}

fn head_change(change: &HeadChange) -> proto::RemoteHeadChange {
    proto::RemoteHeadChange {
        topic_id: change.partition.topic_id.0.to_vec(),
        partition: change.partition.partition.0,
        leader_epoch: change.leader_epoch.0,
        head: Some(odradek_metadata::remote::head_to_proto(&change.head)),
    }
}

fn log_report(report: &LogReport) -> proto::LogReport {
    proto::LogReport {
        topic_id: report.partition.topic_id.0.to_vec(),
        partition: report.partition.partition.0,
        has_lost: report.has_lost,
        last_epoch: report.last_epoch.0,
        log_end: report.log_end.0,
        leaves_for_repair_at: None,
    }
}

fn change(change: &IsrChange) -> proto::PartitionIsrChange {
    let IsrChange { partition, proposal } = change;
    let members =
        proposal.isr.iter().map(|member| proto::IsrMember { broker_id: member.broker.0, broker_epoch: member.epoch.0 });
    proto::PartitionIsrChange {
        topic_id: partition.topic_id.0.to_vec(),
        partition: partition.partition.0,
        leader_epoch: proposal.leader_epoch.0,
        new_isr: members.collect(),
        leader_recovery_state: 0,
        partition_epoch: proposal.partition_epoch.0,
    }
}

/// Converts the controller's result for one ISR change. Returns `None` if the topic ID is malformed, in which case the
/// change is proposed again.
fn result(result: proto::PartitionIsrResult) -> Option<IsrChangeResult> {
    let topic_id = Uuid(<[u8; 16]>::try_from(&result.topic_id[..]).ok()?);
    let partition = TopicIdPartition { topic_id, partition: PartitionIndex(result.partition) };
    let result = match error_code(result.error_code) {
        ErrorCode::None => Ok(IsrCommitted {
            leader_epoch: LeaderEpoch(result.leader_epoch),
            partition_epoch: PartitionEpoch(result.partition_epoch),
            isr: result.isr.into_iter().map(BrokerId).collect(),
        }),
        error => Err(error),
    };
    Some(IsrChangeResult { partition, result })
}
