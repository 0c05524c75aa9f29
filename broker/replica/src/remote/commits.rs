//! Sends new heads to the controller, those of many partitions in one request.
//!
//! Only the metadata says whether a head counts. The controller's answer only ends the repetitions.

use std::sync::Arc;
use std::time::Duration;

use odradek_common::remote::RemoteHead;
use odradek_common::{ErrorCode, LeaderEpoch};
use odradek_node::world::Backoff;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::{RemoteError, RemoteTier};
use crate::controller::{ControllerChannel, HeadChange, RemoteCommit};
use crate::partition::Partition;

/// Heads in one request: a decision of the controller stays small.
const HEADS_MAX: usize = 2_000;
/// How long an answered head may be missing in the metadata before it is sent again.
const METADATA_TIMEOUT: Duration = Duration::from_secs(1);

/// Heads that wait for the next request. A partition has two at most: that of its upkeep, and that of DeleteRecords.
#[derive(Debug, Default)]
pub(super) struct HeadCommits {
    waiting: Mutex<Vec<(HeadChange, oneshot::Sender<ErrorCode>)>>,
    notify: Notify,
}

impl RemoteTier {
    /// Replaces the head before `head`, and waits until the partition has it. `Superseded` leaves open whether it was committed.
    pub(super) async fn commit(
        &self,
        partition: &Partition,
        epoch: LeaderEpoch,
        head: RemoteHead,
    ) -> Result<(), RemoteError> {
        let world = &self.context.world;
        let outcome = || match partition.led_tiers().filter(|tiers| tiers.epoch == epoch).map(|tiers| tiers.head) {
            Some(Some(current)) if current == head => Some(Ok(())),
            Some(current) if current.is_none_or(|current| current.generation < head.generation) => None,
            _ => Some(Err(RemoteError::Superseded)),
        };
        let mut applied = self.context.applied.clone();
        let mut backoff = Backoff::PEER;
        loop {
            let (sender, answer) = oneshot::channel();
            self.commits
                .waiting
                .lock()
                .push((HeadChange { partition: partition.id, leader_epoch: epoch, head }, sender));
            self.commits.notify.notify_one();
            if answer.await == Ok(ErrorCode::InvalidRequest) {
                // The topic's configs have changed, and this broker's metadata will show it.
                return Err(RemoteError::Superseded);
            }
            let decided = async { while outcome().is_none() && applied.changed().await.is_ok() {} };
            let _ = world.timeout(METADATA_TIMEOUT, decided).await;
            if let Some(outcome) = outcome() {
                return outcome;
            }
            world.back_off(&mut backoff).await;
        }
    }

    /// Runs for as long as the broker.
    pub(super) async fn send_commits(self: Arc<Self>, controller: Arc<dyn ControllerChannel>) {
        loop {
            let (heads, senders): (Vec<_>, Vec<_>) = {
                let mut waiting = self.commits.waiting.lock();
                let count = waiting.len().min(HEADS_MAX);
                waiting.drain(..count).unzip()
            };
            if heads.is_empty() {
                self.commits.notify.notified().await;
                continue;
            }
            // A sender that is dropped means that the outcome is unknown.
            let codes = controller.commit_remote(RemoteCommit { heads, ..RemoteCommit::default() }).await;
            for (sender, code) in senders.into_iter().zip(codes.unwrap_or_default()) {
                let _ = sender.send(code);
            }
        }
    }
}
