//! Commits the leaders' log start offsets to the metadata, one request at a time. Each request carries the starts that
//! have accumulated since the last, so a DeleteRecords for many partitions costs few entries of the metadata log.

use std::sync::Arc;

use odradek_common::ErrorCode;
use odradek_metadata::CommittedStart;
use odradek_node::{Backoff, World};

use crate::controller::{ControllerChannel, RemoteCommit};
use crate::following::Fetchers;
use crate::partition::Partition;
use crate::partition_map::PartitionMap;

/// The most starts in one request, which keeps each of the controller's decisions small.
const STARTS_MAX: usize = 2_000;

/// The task that serves the `start_commits` of the [`PartitionMap`].
pub struct LogStartSender {
    pub world: World,
    pub partition_map: Arc<PartitionMap>,
    pub fetchers: Arc<Fetchers>,
    pub controller: Arc<dyn ControllerChannel>,
}

impl LogStartSender {
    /// Sends starts until the broker shuts down.
    pub async fn run(self) {
        let mut backoff = Backoff::PEER;
        loop {
            let ids = self.partition_map.start_commits.take().await;
            let partitions = ids.into_iter().filter_map(|id| self.partition_map.get(id));
            let starts = Vec::from_iter(partitions.filter_map(|one| one.start_to_commit().map(|start| (one, start))));

            let mut must_retry = false;
            for some in starts.chunks(STARTS_MAX) {
                must_retry |= self.send(some).await;
            }
            if must_retry {
                self.world.back_off(&mut backoff).await;
            } else {
                backoff.reset();
            }
        }
    }

    /// Sends one request. Returns true if it has queued any partition again, as it does after each error until the
    /// metadata shows that another broker leads.
    async fn send(&self, starts: &[(Arc<Partition>, CommittedStart)]) -> bool {
        let log_starts = starts.iter().map(|(partition, start)| (partition.id, *start)).collect();
        let codes = self.controller.commit_remote(RemoteCommit { log_starts, ..RemoteCommit::default() }).await;
        let codes = codes.unwrap_or_else(|error| vec![error; starts.len()]);

        let image = self.partition_map.image();
        let mut must_retry = false;
        for (index, (partition, _)) in starts.iter().enumerate() {
            match codes.get(index) {
                Some(ErrorCode::None) => {}
                Some(_) => {
                    self.partition_map.start_commits.push(partition.id);
                    must_retry = true;
                }
                // The active controller runs release 0.6.0, as while combined nodes are upgraded.
                None => {
                    let effects = partition.apply_requested_start(self.partition_map.context(&image));
                    self.fetchers.on_role_changed(partition, effects);
                }
            }
        }
        must_retry
    }
}
