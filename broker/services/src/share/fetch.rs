//! Executes one ShareFetch: acquires records from the session's partitions in turn, or waits until one of them has
//! some.
//!
//! The session's next request ends the wait. Responses are sent in request order, so the response to an acknowledgement
//! would otherwise be held up by the fetch.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::FutureExt;
use odradek_broker_core::share::{AcquireLimits, AcquiredRange, ShareMemberKey, SharePolicy};
use odradek_broker_core::share_state::ShareKey;
use odradek_common::time::Instant;
use odradek_common::{ErrorCode, Offset, TopicIdPartition};
use odradek_node::world::Backoff;
use tokio::sync::Notify;

use super::partition::{FetchPlan, LedSharePartition, isolation};
use super::reading::{LogStretch, PlacedBatch, ShareRecords, copy_acquired, has_acquired};
use super::{SessionRequest, ShareManager, ShareParts};
use odradek_broker_replica::FileRange;

/// The size limit of one read, which also bounds the search for its aborted transactions. A fetch stops reading a
/// partition once it has this many bytes of it.
const PARTITION_BYTES_MAX: usize = 8 * 1024 * 1024;
/// How long a fetch that has already acquired records keeps looking for more. It is short because their locks are
/// already ticking, and a disk or object store may be slow.
const GATHER_TIMEOUT: Duration = Duration::from_millis(10);
/// The time that a fetch may spend waiting for a share partition's state to load, or skipping offsets without records,
/// even if its own maximum wait is shorter.
const PREPARE_TIMEOUT: Duration = Duration::from_millis(500);
/// Records that were held back are copied, instead of sent as whole batches, if those batches span at least this many
/// times as many offsets as were acquired.
const SPARSE_FACTOR: i64 = 4;

/// Wakes the waiting fetch of a session.
#[derive(Default)]
pub struct FetchSignal {
    notify: Notify,
    requests: AtomicU64,
    is_closed: AtomicBool,
}

impl FetchSignal {
    pub fn wake(&self) {
        self.notify.notify_waiters();
    }

    /// Registers a new request of the session, which ends its waiting fetch. Returns the request's sequence number.
    pub fn begin_request(&self) -> u64 {
        let number = self.requests.fetch_add(1, Ordering::SeqCst) + 1;
        self.wake();
        number
    }

    pub fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        self.begin_request();
    }
}

#[derive(Clone, Copy, Debug)]
pub struct ShareFetchParams {
    pub wait_max: Duration,
    pub bytes_min: usize,
    /// The response's size limit. The first batch is sent even if it is larger (KAFKA-18936).
    pub bytes_max: usize,
    pub limits: AcquireLimits,
    /// The ACL change counter from before the partitions were authorized. If it has changed when a waiting fetch wakes,
    /// the fetch ends without records.
    pub acl_changes: u64,
}

/// The records that a fetch has acquired in one partition.
pub struct FetchedShare {
    pub records: ShareRecords,
    pub acquired: Vec<AcquiredRange>,
}

type PartitionResult = (TopicIdPartition, Result<FetchedShare, ErrorCode>);

pub struct ShareFetch {
    parts: Arc<ShareParts>,
    key: ShareMemberKey,
    signal: Arc<FetchSignal>,
    number: u64,
    /// The request's parameters. Its byte and record limits are reduced by each acquisition.
    params: ShareFetchParams,
    partitions: Vec<Arc<LedSharePartition>>,
    began: Instant,
    /// The deadline for acquiring further records, which is set when the first ones are acquired.
    gather_until: Option<Instant>,
    awaits_state: bool,
    /// True if a read returned nothing and no event will signal its records, so the fetch must retry on a timer.
    must_retry: bool,
}

/// The records that a fetch has acquired in one partition so far.
#[derive(Default)]
struct PartitionHaul {
    acquired: Vec<AcquiredRange>,
    pieces: Vec<FileRange>,
    /// The offset after the last batch in `pieces`.
    next: Offset,
    bytes: usize,
    is_sparse: bool,
}

impl ShareFetch {
    pub fn new(manager: &ShareManager, request: &SessionRequest, params: ShareFetchParams) -> Self {
        Self {
            parts: manager.parts.clone(),
            key: request.key.clone(),
            signal: request.signal.clone(),
            number: request.number,
            params,
            partitions: Vec::new(),
            began: manager.parts.world.instant(),
            gather_until: None,
            awaits_state: false,
            must_retry: false,
        }
    }

    pub fn add(&mut self, manager: &Arc<ShareManager>, id: TopicIdPartition, is_new: bool) -> Result<(), ErrorCode> {
        self.partitions.push(manager.load(ShareKey { group: self.key.group.clone(), partition: id }, is_new)?);
        Ok(())
    }

    /// Acquires records, waiting up to the request's maximum for some, or up to `PREPARE_TIMEOUT` where that applies.
    /// Returns the partitions that have records or an error.
    pub async fn run(mut self) -> Vec<PartitionResult> {
        let partitions = std::mem::take(&mut self.partitions);
        let signal = self.signal.clone();
        let mut backoff = Backoff::REQUEST;
        while !partitions.is_empty() {
            // Created before the partitions are checked, so that no wake-up is missed.
            let woken = signal.notify.notified();
            let now = self.parts.world.instant();
            let is_late = now >= self.began + self.params.wait_max;
            self.awaits_state = false;
            self.must_retry = false;
            if is_late || self.params.bytes_min <= 1 || Box::pin(self.has_bytes_min(&partitions)).await {
                let results = self.take_all(&partitions).await;
                if !results.is_empty() {
                    return results;
                }
            }

            let wait_min = if self.awaits_state { PREPARE_TIMEOUT } else { Duration::ZERO };
            let deadline = self.began + self.params.wait_max.max(wait_min);
            if now >= deadline || self.is_overtaken() {
                break;
            }
            let wake_at = if self.must_retry { deadline.min(now + backoff.next_pause()) } else { deadline };
            tokio::select! {
                biased;
                () = woken => {}
                () = self.parts.world.clock.sleep_until(wake_at) => {}
            }
            if self.is_overtaken() {
                break;
            }
        }
        Vec::new()
    }

    fn is_overtaken(&self) -> bool {
        self.signal.requests.load(Ordering::SeqCst) != self.number
            || self.parts.cache.acl_changes() != self.params.acl_changes
    }

    /// Returns true if the partitions have `bytes_min` available, or if waiting would not help. As in Kafka, all bytes
    /// from a partition's first available record on count.
    async fn has_bytes_min(&self, partitions: &[Arc<LedSharePartition>]) -> bool {
        let mut missing = self.params.bytes_min;
        for partition in partitions {
            partition.subscribe(&self.signal);
            let Ok(plan) = partition.plan(&self.signal, Offset::ZERO, 1) else { return true };
            let FetchPlan::Read(wanted, policy) = plan else { continue };
            let id = partition.key.partition;
            let found = self.parts.replicas.read_as_consumer(id, isolation(&policy), *wanted.start(), missing).await;
            if found.len() >= missing || !found.may_grow() {
                return true;
            }
            missing -= found.len();
        }
        false
    }

    async fn take_all(&mut self, partitions: &[Arc<LedSharePartition>]) -> Vec<PartitionResult> {
        let mut results = Vec::new();
        let mut files = self.parts.replicas.files_per_response();
        for partition in partitions {
            let id = partition.key.partition;
            let mut haul = PartitionHaul::default();
            let ended = self.take(partition, &mut haul).await;
            if !haul.acquired.is_empty() {
                results.push((id, self.finish(id, haul).await));
                files -= 1;
                if files == 0 {
                    break;
                }
            } else if let Err(error) = ended {
                results.push((id, Err(error)));
            }
        }
        results
    }

    async fn take(&mut self, partition: &LedSharePartition, haul: &mut PartitionHaul) -> Result<(), ErrorCode> {
        self.params.limits.has_records = false;
        while self.has_room(haul) {
            let (wanted, policy) = match partition.plan(&self.signal, haul.next, self.params.limits.records_max)? {
                FetchPlan::Read(wanted, policy) => (wanted, policy),
                plan => {
                    self.awaits_state |= matches!(plan, FetchPlan::AwaitState);
                    break;
                }
            };

            let read = self.read(partition, &wanted, &policy).await;
            // If other records are already acquired, the read had only a short timeout, so its failure does not show
            // that the log is unreadable.
            if !matches!(read, Ok(Some(_))) && self.gather_until.is_none() && policy.holds_records_back() {
                Box::pin(partition.on_unreadable(*wanted.start())).await;
            }
            let Some((stretch, batches)) = read? else {
                self.must_retry = true;
                break;
            };

            let outlines = stretch.runs(&self.parts.world, &batches).await?;
            let acquired = partition.change(|core, now| {
                // Checked under the partition's lock, because a closing session releases its records only once.
                let is_open = !self.signal.is_closed.load(Ordering::SeqCst);
                is_open.then(|| {
                    core.acquire(&self.key.member, *wanted.start(), outlines, &mut self.params.limits, now.instant)
                })
            });

            if let Some(bytes) = haul.add(stretch, &batches, acquired.flatten().unwrap_or_default(), &policy) {
                self.params.bytes_max = self.params.bytes_max.saturating_sub(bytes);
                self.gather_until.get_or_insert_with(|| self.parts.world.instant() + GATHER_TIMEOUT);
                if !policy.holds_records_back() {
                    break;
                }
            } else if !haul.acquired.is_empty()
                || self.is_overtaken()
                || self.parts.world.instant() >= self.began + self.params.wait_max.max(PREPARE_TIMEOUT)
            {
                break;
            } else {
                // Another member acquired the records first, or the batches had nothing to deliver.
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    fn has_room(&self, haul: &PartitionHaul) -> bool {
        self.params.limits.records_max > 0
            && self.params.bytes_max > 0
            && haul.bytes < PARTITION_BYTES_MAX
            && self.gather_until.is_none_or(|until| self.parts.world.instant() < until)
    }

    /// Reads the batches for the `wanted` offsets. Returns `None` if they are not available in time, or do not fit into
    /// the response after the records already acquired.
    async fn read(
        &self,
        partition: &LedSharePartition,
        wanted: &RangeInclusive<Offset>,
        policy: &SharePolicy,
    ) -> Result<Option<(LogStretch, Vec<PlacedBatch>)>, ErrorCode> {
        let ShareParts { world, replicas, .. } = &*self.parts;
        let bytes_max = self.params.bytes_max.min(PARTITION_BYTES_MAX);
        let read = async {
            let found =
                replicas.read_as_consumer(partition.key.partition, isolation(policy), *wanted.start(), bytes_max).await;
            let fits = self.gather_until.is_none() || found.len() <= bytes_max;
            let Some(stretch) = LogStretch::of(found)?.filter(|_| fits) else { return Ok(None) };
            let batches = stretch.batches(world, *wanted.end()).await?;
            Ok(Some((stretch, batches)))
        };
        let Some(until) = self.gather_until else { return read.await };
        tokio::select! {
            biased;
            result = read => result,
            // The timer is created lazily, because most reads complete without waiting.
            () = futures::future::lazy(|_| world.clock.sleep_until(until)).flatten() => Ok(None),
        }
    }

    /// Prepares a partition's acquired records for the response. If that fails, they remain acquired.
    async fn finish(&self, id: TopicIdPartition, haul: PartitionHaul) -> Result<FetchedShare, ErrorCode> {
        let PartitionHaul { acquired, mut pieces, is_sparse, .. } = haul;
        let records = if pieces.len() == 1 && !is_sparse {
            ShareRecords::File(pieces.remove(0))
        } else {
            ShareRecords::Copied(copy_acquired(&self.parts.world, pieces, acquired.clone()).await?)
        };
        self.parts.replicas.count_consumed(id, records.bytes());
        Ok(FetchedShare { records, acquired })
    }
}

impl PartitionHaul {
    /// Adds the batches from the first acquired record to the last, and returns their size in bytes. Returns `None` if
    /// nothing was acquired.
    fn add(
        &mut self,
        stretch: LogStretch,
        batches: &[PlacedBatch],
        acquired: Vec<AcquiredRange>,
        policy: &SharePolicy,
    ) -> Option<usize> {
        let is_used = |batch: &&PlacedBatch| has_acquired(&acquired, batch.outline.first, batch.outline.last);
        let first = batches.iter().find(is_used)?;
        let last = batches.iter().rfind(is_used)?;
        let len = (last.position - first.position) as usize + last.size;
        let count: i64 = acquired.iter().map(AcquiredRange::offsets).sum();
        self.next = last.outline.last.plus(1);
        self.is_sparse |= policy.holds_records_back() && count * SPARSE_FACTOR <= self.next.0 - first.outline.first.0;
        self.pieces.push(FileRange { position: first.position, len, ..stretch.range });
        self.bytes += len;
        self.acquired.extend(acquired);
        Some(len)
    }
}
