//! Requests of replicas to the active controller, and the ISR changes that wait for the next one.

use std::collections::BTreeMap;

use odradek_broker_core::partition::{IsrCommitted, IsrProposal};
use odradek_common::remote::RemoteHead;
use odradek_common::{ErrorCode, LeaderEpoch, Offset, PartitionEpoch, TopicId, TopicIdPartition, Uuid};
use odradek_metadata::losses::Loss;
use odradek_node::world::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Partitions in one request: a decision of the controller stays small.
const CHANGES_MAX: usize = 2_000;

/// One partition of an AlterPartition request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IsrChange {
    pub partition: TopicIdPartition,
    pub proposal: IsrProposal,
}

/// The controller's answer for one partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IsrChangeResult {
    pub partition: TopicIdPartition,
    pub result: Result<IsrCommitted, ErrorCode>,
}

/// How far a log reaches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogReport {
    pub partition: TopicIdPartition,
    pub has_lost: bool,
    /// Of the last record; [`LeaderEpoch::NONE`] in an empty log.
    pub last_epoch: LeaderEpoch,
    /// [`Offset::NONE`]: the log cannot be opened, and its end is unknown.
    pub log_end: Offset,
}

/// The next head of a partition that this broker leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeadChange {
    pub partition: TopicIdPartition,
    pub leader_epoch: LeaderEpoch,
    pub head: RemoteHead,
}

/// Changes of tiered storage.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RemoteCommit {
    /// The incarnation that this broker has claimed in the store.
    pub claim: Option<Uuid>,
    pub heads: Vec<HeadChange>,
    /// Deleted topics whose objects are gone.
    pub purged: Vec<TopicId>,
    /// The metadata offset of the oldest backup in the store; 0: no news.
    pub oldest_backup_offset: i64,
    /// The sequence of a backup that is about to be written, and the time of one that was; 0: no news.
    pub backup_sequence: u32,
    pub backup_timestamp_ms: i64,
}

/// The requests that replicas send to the active controller.
pub trait ControllerChannel: Send + Sync {
    /// Sends the changes with this broker's id and epoch. An error concerns the whole request, or its way to the controller
    /// (NETWORK_EXCEPTION, NOT_CONTROLLER, STALE_BROKER_EPOCH): the request may or may not have been carried out.
    fn alter_partition(&self, changes: Vec<IsrChange>) -> BoxFuture<Result<Vec<IsrChangeResult>, ErrorCode>>;

    /// Reports the directory of each replica; one code for each. Errors as above.
    fn assign_directories(
        &self,
        replicas: Vec<(TopicIdPartition, Uuid)>,
    ) -> BoxFuture<Result<Vec<ErrorCode>, ErrorCode>>;

    /// Reports how far logs reach; returns each partition's epoch after that. Errors as above, and UNSUPPORTED_VERSION from an
    /// older controller.
    fn report_logs(&self, logs: Vec<LogReport>)
    -> BoxFuture<Result<Vec<Result<PartitionEpoch, ErrorCode>>, ErrorCode>>;

    /// Takes this broker's replica out of the ISR and the ELR, so that it can copy its log from the leader of this epoch. Fails
    /// if the partition cannot do without it, and with UNSUPPORTED_VERSION if the controller does not know the request.
    fn leave_isr_for_repair(&self, _: LogReport, _: LeaderEpoch) -> BoxFuture<Result<(), ErrorCode>> {
        Box::pin(std::future::ready(Err(ErrorCode::UnsupportedVersion)))
    }

    /// Adds to the ledger of losses. Errors as above.
    fn report_losses(&self, losses: Vec<Loss>) -> BoxFuture<Result<(), ErrorCode>>;

    /// Returns one code for each head. Errors as above.
    fn commit_remote(&self, commit: RemoteCommit) -> BoxFuture<Result<Vec<ErrorCode>, ErrorCode>>;
}

/// Proposals that wait for the next request. Bounded by the number of partitions: a leader has one at a time.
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

    /// A proposal of a former state must not replace a newer one.
    pub fn push_back(&self, partition: TopicIdPartition, proposal: IsrProposal) {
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
    pub async fn filled(&self) {
        self.notify.notified().await;
    }
}
