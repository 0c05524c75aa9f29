//! The part of a fetch that reads from tiered storage.
//!
//! The remote partitions of a fetch download concurrently, unless the response is full. The fetch completes as soon as
//! it has enough from any partition, local or remote, and the downloads continue for the next fetch. Without any
//! records, it waits for them for up to `remote.fetch.max.wait.ms`, even if its own wait is shorter. A failure yields
//! KAFKA_STORAGE_ERROR, which clients retry. It does not end the wait early, so that they do not spin.

use std::pin::Pin;
use std::sync::Arc;

use futures::FutureExt;
use odradek_broker_core::partition::{Isolation, Reader};
use odradek_common::remote::RemoteHead;
use odradek_common::{ErrorCode, LeaderEpoch, Offset, TopicIdPartition};

use super::{COLD_ROUNDS_MAX, Fetch, Reads, fail, warm};
use crate::partition::{FetchResult, Partition, PartitionRead};
use crate::remote::{LocatedChunk, RemoteError, RemoteReader};
use crate::requests::{FetchEntry, FetchParams, RemoteRead, ResponseBudget};
use crate::traffic::Recipient;

type PlaceSearch<'a> = Pin<Box<dyn Future<Output = Result<Option<LocatedChunk>, RemoteError>> + Send + 'a>>;

/// The state of a fetch's remote partitions after one attempt to read them.
#[derive(Default)]
struct RemoteRound<'a> {
    waiting: Vec<PlaceSearch<'a>>,
    /// The indexes of the results that have failed. `served` has those that received records.
    failed: Vec<usize>,
    served: Vec<usize>,
}

/// The outcome of one attempt to read a partition from tiered storage.
enum RemoteProgress<'a> {
    Served,
    Waiting(PlaceSearch<'a>),
    /// The store has no records from the fetch offset on, for example after compaction.
    Local,
}

impl Fetch {
    pub(super) fn has_remote(&self) -> bool {
        self.results.iter().any(|(_, _, result)| result.remote.is_some())
    }

    /// Like [`Fetch::wait`], for a fetch with partitions that read from tiered storage.
    pub(super) async fn run_remote(&mut self) {
        let reads = self.reads.clone();
        let Some(reader) = &reads.remote else {
            // This should not happen, because the controller does not register a broker without a store while tiered
            // records exist.
            self.results.iter_mut().filter(|(_, _, result)| result.remote.is_some()).for_each(fail);
            return;
        };

        let world = &reads.world;
        let began = world.instant();
        let round = loop {
            let mut round = self.read_remote(reader).await;
            let is_waiting = !round.waiting.is_empty() && self.results.iter().all(|(_, _, result)| result.is_empty());
            let wait =
                if is_waiting { self.params.wait_max.max(reader.fetch_wait_max()) } else { self.params.wait_max };
            let notifications = self.set.notifications().clone();
            let is_over =
                world.instant() >= began + wait || self.is_unsubscribed || notifications.is_ended(self.request);
            // A read never spans chunks, so waiting longer would not add to a partition that has been served.
            if is_over || self.is_enough() || !round.served.is_empty() {
                break round;
            }

            if let Some(notify) = notifications.wait(self.request, self.missing_bytes()) {
                let downloaded = async {
                    if round.waiting.is_empty() {
                        std::future::pending::<()>().await;
                    }
                    drop(futures::future::select_all(std::mem::take(&mut round.waiting)).await);
                };
                tokio::select! {
                    biased;
                    () = notify.notified() => {}
                    () = downloaded => {}
                    () = world.clock.sleep_until(began + wait) => {}
                }
            }

            if !self.read(false) || !self.read_cold().await {
                return;
            }
        };

        round.failed.iter().for_each(|place| fail(&mut self.results[*place]));
        self.set.table().queue.move_back(round.served.iter().map(|place| self.results[*place].0).collect());
    }

    /// Fills the results whose chunks are already downloaded, and starts the other downloads.
    async fn read_remote<'a>(&mut self, reader: &'a RemoteReader) -> RemoteRound<'a> {
        let mut round = RemoteRound::default();
        let mut room = self.room();
        let is_committed = self.params.reader == Reader::Client(Isolation::ReadCommitted);
        for (place, (_, id, result)) in self.results.iter_mut().enumerate() {
            let Some(RemoteRead { head, entry }) = result.remote.as_deref().cloned() else { continue };
            let room_here = ResponseBudget { bytes: room.bytes.min(entry.bytes_max), ..room };
            if room.files == 0 || room_here.bytes == 0 && !room.min_one {
                continue;
            }

            match fill(reader, *id, head, entry.fetch_offset, room_here, self.params.wants_empty_batches, result).await
            {
                Ok(RemoteProgress::Served) => {
                    result.aborted.take_if(|_| !is_committed);
                    result.counted_in =
                        self.reads.partition_map.get(*id).map(|partition| (partition, Recipient::Consumer));
                }
                Ok(RemoteProgress::Waiting(search)) => round.waiting.push(search),
                Ok(RemoteProgress::Local) => {
                    let Some(partition) = self.reads.partition_map.get(*id) else { continue };
                    *result = read_after_gap(&self.reads, partition, head, entry, &self.params, room_here).await;
                }
                Err(_) => round.failed.push(place),
            }

            if !result.is_empty() {
                room.take(result.len(), true);
                round.served.push(place);
            }
        }
        round
    }
}

/// Puts the remote records from offset `from` on into `result`, if their chunk is already downloaded.
async fn fill<'a>(
    reader: &'a RemoteReader,
    id: TopicIdPartition,
    head: RemoteHead,
    mut from: Offset,
    room: ResponseBudget,
    with_empty: bool,
    result: &mut FetchResult,
) -> Result<RemoteProgress<'a>, RemoteError> {
    loop {
        let mut search: PlaceSearch<'a> = Box::pin(reader.find(id, head, from));
        let Some(found) = (&mut search).now_or_never() else { return Ok(RemoteProgress::Waiting(search)) };
        let Some(place) = found? else { return Ok(RemoteProgress::Local) };
        match reader.read(place, from, room, with_empty).await? {
            Ok((records, aborted)) => {
                result.records = Some(records).filter(|records| records.len > 0);
                result.aborted = Some(aborted);
                return Ok(RemoteProgress::Served);
            }
            Err(next) => from = next,
        }
    }
}

/// Reads from the start of the local log, for a fetch offset that lies in a gap between the tiers. Only a leader whose
/// `head` is still current can be sure of the gap.
async fn read_after_gap(
    reads: &Reads,
    partition: Arc<Partition>,
    head: RemoteHead,
    entry: FetchEntry,
    params: &FetchParams,
    room: ResponseBudget,
) -> FetchResult {
    let Some(tiers) = partition.led_tiers().filter(|tiers| tiers.head == Some(head)) else {
        return FetchResult::failed(ErrorCode::NotLeaderOrFollower);
    };
    let entry = FetchEntry { fetch_offset: tiers.local_start, last_fetched_epoch: LeaderEpoch::NONE, ..entry };
    let read = || {
        let image = reads.partition_map.image();
        let read = PartitionRead { entry: &entry, params, room, counts: false, subscription: None };
        partition.read(read, reads.partition_map.context(&image)).0
    };

    for _ in 0..COLD_ROUNDS_MAX {
        let mut result = read();
        match result.cold.take() {
            Some(range) => warm(&reads.world, vec![range]).await,
            None => return result,
        }
    }
    read()
}
