//! The requests that replicas send to the active controller, and the queue of pending ISR changes.

use std::collections::BTreeMap;

use odradek_broker_core::partition::{IsrCommitted, IsrProposal};
use odradek_common::remote::RemoteHead;
use odradek_common::{ErrorCode, LeaderEpoch, Offset, PartitionEpoch, TopicId, TopicIdPartition, Uuid};
use odradek_metadata::CommittedStart;
use odradek_metadata::losses::Loss;
use odradek_node::world::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The most ISR changes in one request, which keeps each of the controller's decisions small.
const CHANGES_MAX: usize = 2_000;

/// One partition of an AlterPartition request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IsrChange {
    pub partition: TopicIdPartition,
    pub proposal: IsrProposal,
}

/// The controller's response to the ISR change of one partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IsrChangeResult {
    pub partition: TopicIdPartition,
    pub result: Result<IsrCommitted, ErrorCode>,
}

/// A replica's report to the controller of where its log ends, and whether it has lost records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogReport {
    pub partition: TopicIdPartition,
    pub has_lost: bool,
    /// The leader epoch of the last record, or [`LeaderEpoch::NONE`] if the log is empty or the epoch is unknown.
    pub last_epoch: LeaderEpoch,
    /// The log end offset, or [`Offset::NONE`] if it is unknown because the log is missing or cannot be opened.
    pub log_end: Offset,
}

/// A new remote head, the metadata entry for a partition's uploaded records, as proposed by the partition's leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeadChange {
    pub partition: TopicIdPartition,
    pub leader_epoch: LeaderEpoch,
    pub head: RemoteHead,
}

/// Log starts and tiered storage changes for the controller to commit to the metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RemoteCommit {
    /// The ID (*incarnation*) under which this broker has claimed the object store for the cluster.
    pub claim: Option<Uuid>,
    pub heads: Vec<HeadChange>,
    pub log_starts: Vec<(TopicIdPartition, CommittedStart)>,
    /// Deleted topics whose objects have all been removed from the store.
    pub purged: Vec<TopicId>,
    /// The metadata offset of the oldest backup in the store, or 0 to leave it unchanged.
    pub oldest_backup_offset: i64,
    /// The sequence number to reserve for the next metadata backup, and the time of the last completed one. 0 leaves
    /// either unchanged.
    pub backup_sequence: u32,
    pub backup_timestamp_ms: i64,
}

/// The requests that replicas send to the active controller.
///
/// An outer error, such as NETWORK_EXCEPTION or STALE_BROKER_EPOCH, concerns the whole request or its transport. The
/// request may or may not have been carried out.
pub trait ControllerChannel: Send + Sync {
    /// Sends ISR changes with this broker's ID and epoch, and returns the result for each partition.
    fn alter_partition(&self, changes: Vec<IsrChange>) -> BoxFuture<Result<Vec<IsrChangeResult>, ErrorCode>>;

    /// Reports the log directory of each replica, and returns one error code for each.
    fn assign_directories(
        &self,
        replicas: Vec<(TopicIdPartition, Uuid)>,
    ) -> BoxFuture<Result<Vec<ErrorCode>, ErrorCode>>;

    /// Reports where logs end, and returns each partition's epoch after the report.
    fn report_logs(&self, logs: Vec<LogReport>)
    -> BoxFuture<Result<Vec<Result<PartitionEpoch, ErrorCode>>, ErrorCode>>;

    /// Removes this broker's replica from the ISR and the ELR, so that it can copy its log from the leader of the given
    /// epoch. Fails if the partition cannot spare the replica.
    fn leave_isr_for_repair(&self, _: LogReport, _: LeaderEpoch) -> BoxFuture<Result<(), ErrorCode>> {
        Box::pin(std::future::ready(Err(ErrorCode::UnsupportedVersion)))
    }

    /// Adds entries to the data loss ledger.
    fn report_losses(&self, losses: Vec<Loss>) -> BoxFuture<Result<(), ErrorCode>>;

    /// Commits the changes, and returns one error code for each of `commit.heads`, and then one for each log start.
    fn commit_remote(&self, commit: RemoteCommit) -> BoxFuture<Result<Vec<ErrorCode>, ErrorCode>>;
}

/// ISR proposals that wait for the next AlterPartition request. The queue holds at most one for each partition.
#[derive(Debug, Default)]
pub(super) struct IsrQueue {
    waiting: Mutex<BTreeMap<TopicIdPartition, IsrProposal>>,
    notify: Notify,
}

impl IsrQueue {
    pub fn push(&self, partition: TopicIdPartition, proposal: IsrProposal) {
        self.waiting.lock().insert(partition, proposal);
        self.notify.notify_one();
    }

    /// Queues a proposal again for a retry, unless the partition has queued a newer one in the meantime.
    pub fn requeue(&self, partition: TopicIdPartition, proposal: IsrProposal) {
        let mut waiting = self.waiting.lock();
        waiting.entry(partition).or_insert(proposal);
        self.notify.notify_one();
    }

    pub fn take(&self) -> Vec<IsrChange> {
        let mut waiting = self.waiting.lock();
        let mut changes = Vec::with_capacity(waiting.len().min(CHANGES_MAX));
        while changes.len() < CHANGES_MAX
            && let Some((partition, proposal)) = waiting.pop_first()
        {
            changes.push(IsrChange { partition, proposal });
        }
        if !waiting.is_empty() {
            self.notify.notify_one();
        }
        changes
    }

    /// Waits for the next proposal.
    pub async fn wait_for_proposal(&self) {
        self.notify.notified().await;
    }
}
