//! Fetches by clients and followers. Partitions are read in order until the response is full, and a fetch that finds
//! too little waits for more.

mod remote;

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use odradek_broker_core::PartitionList;
use odradek_broker_core::fetch_session::{SessionSlot, SlotList};
use odradek_broker_core::partition::Reader;
use odradek_broker_storage::{ColdRange, OpenFiles};
use odradek_common::{ErrorCode, TopicIdPartition, bulk};
use odradek_node::World;
use odradek_node::world::{DiskWork, Lane};
use thread_local::ThreadLocal;

use super::fetch_set::{FetchSet, FetchedPartition};
use crate::following::Fetchers;
use crate::logs::LogFlusher;
use crate::partition::{FetchResult, Partition, PartitionContext, PartitionRead, Subscription};
use crate::partition_map::{PartitionMap, not_a_replica_result};
use crate::remote::RemoteReader;
use crate::requests::{FetchEntry, FetchParams, Outcome, ResponseBudget};
use crate::standing_timer::ReusableTimer;
use crate::throttle::{Quotas, ReplicationSide};

/// How often a read is retried after loading missing pages: an index, the batches that it points to, and the same again
/// for the end of the range. A partition that still misses pages returns no records, because under memory pressure the
/// fetch could otherwise retry forever. See [`Fetch::run`] for what a client gets then.
pub const COLD_ROUNDS_MAX: usize = 8;

/// The minimum pause before a throttled fetch reads its partitions again unless it is notified, however soon its quota
/// would allow another byte.
const THROTTLE_WAIT_MIN: Duration = Duration::from_millis(5);

/// The fetch result of one partition in a session.
pub type SessionResult = (SessionSlot, TopicIdPartition, FetchResult);

/// The bytes of each partition in one request that have already been charged to the leader's throttles. A waiting fetch
/// reads its partitions again. Charging it for the same records each time would use up the quota without sending
/// anything.
pub type ChargedBytes = BTreeMap<TopicIdPartition, usize>;

/// Returns how many more bytes these results need to reach the fetch's `bytes_min`.
fn missing_bytes<'a>(results: impl Iterator<Item = &'a FetchResult>, params: &FetchParams) -> u64 {
    let bytes: usize = results.map(|result| result.len() + result.left_out_bytes).sum();
    params.bytes_min.saturating_sub(bytes as u64)
}

/// Returns true if a fetch can respond with these results now, instead of waiting for more.
fn is_enough<'a>(results: impl Iterator<Item = &'a FetchResult> + Clone, params: &FetchParams) -> bool {
    missing_bytes(results.clone(), params) == 0 || results.clone().any(FetchResult::is_urgent)
}

/// Reads records for clients, followers and coordinators.
#[derive(Clone)]
#[repr(align(128))]
pub struct Reads {
    pub world: World,
    pub partition_map: Arc<PartitionMap>,
    pub flusher: Arc<LogFlusher>,
    pub quotas: Arc<Quotas>,
    pub fetchers: Arc<Fetchers>,
    pub open_files: Option<Arc<OpenFiles>>,
    /// The reader for tiered storage, or `None` on a broker without an object store.
    pub remote: Option<Arc<RemoteReader>>,
}

/// One copy of [`Reads`] per thread. Every fetch clones the `Arc`, and all threads would otherwise contend for a single
/// reference count.
pub struct ReadsByThread {
    original: Reads,
    copies: ThreadLocal<Arc<Reads>>,
}

impl ReadsByThread {
    pub fn new(original: Reads) -> Self {
        Self { original, copies: ThreadLocal::new() }
    }
}

impl Deref for ReadsByThread {
    type Target = Arc<Reads>;

    fn deref(&self) -> &Arc<Reads> {
        self.copies.get_or(|| Arc::new(self.original.clone()))
    }
}

impl Reads {
    /// Returns the number of partitions from which one response may take records, because it holds a file for each.
    pub fn files_per_response(&self) -> usize {
        self.open_files.as_ref().map_or(usize::MAX, |files| files.count_per_reader())
    }

    /// Reads all entries. If there are fewer than `bytes_min` bytes and no result is urgent, as an error is, it waits
    /// up to `wait_max` for more. The results are in the order of the entries.
    pub fn fetch(self: &Arc<Self>, params: FetchParams, entries: Vec<FetchEntry>) -> Outcome<Vec<FetchResult>> {
        let image = self.partition_map.image();
        let context = self.partition_map.context(&image);
        let mut room = ResponseBudget::new(&params, self.files_per_response(), []);
        let mut results: Vec<FetchResult> = Vec::with_capacity(entries.len());
        let partitions = self.partition_map.get_each(entries.iter().map(|entry| entry.partition));
        let mut paid = ChargedBytes::new();
        for (entry, partition) in entries.iter().zip(partitions) {
            results.push(self.read_entry(
                partition.as_ref(),
                entry,
                &params,
                &mut room,
                &mut paid,
                true,
                None,
                context,
            ));
        }

        let is_cold = results.iter().any(|result| result.cold.is_some() || result.remote.is_some());
        let is_complete = entries.is_empty() || params.wait_max.is_zero() || is_enough(results.iter(), &params);
        if is_complete && !is_cold {
            return Outcome::Done(results);
        }

        // Continue as a session that lasts for one request. A follower's fetch offset has already been recorded by the
        // first read.
        let mut fetch = Fetch::begin(self, params, FetchSet::default(), (0..).map(SessionSlot).zip(entries), &[]);
        fetch.charged = paid;
        Outcome::Waiting(Box::pin(async move {
            fetch.read(false);
            let mut results = fetch.run().await;
            results.sort_by_key(|(slot, ..)| *slot);
            results.into_iter().map(|(_, _, result)| result).collect()
        }))
    }

    /// Like [`Reads::fetch`], for a fetch session. Reads the partitions that the request lists and those with new data,
    /// and returns their results.
    pub fn fetch_session(
        self: &Arc<Self>,
        params: FetchParams,
        set: FetchSet,
        named: impl IntoIterator<Item = (SessionSlot, FetchEntry)>,
        forgotten: &[SessionSlot],
    ) -> Outcome<PartitionList<SessionResult>> {
        let mut fetch = Fetch::begin(self, params, set, named, forgotten);
        fetch.read(true);
        if fetch.cold.is_empty() && fetch.is_complete() && !fetch.has_remote() {
            return Outcome::Done(fetch.results);
        }
        Outcome::Waiting(Box::pin(fetch.run()))
    }

    /// Reads one partition of a fetch. While a throttle holds back a follower outside the ISR, the result is limited to
    /// the bytes that `paid` shows as already charged. If `counts` is true, the read updates the follower's position
    /// and the fetch metrics.
    #[allow(clippy::too_many_arguments)]
    pub fn read_entry(
        &self,
        partition: Option<&Arc<Partition>>,
        entry: &FetchEntry,
        params: &FetchParams,
        room: &mut ResponseBudget,
        paid: &mut ChargedBytes,
        counts: bool,
        subscription: Option<Subscription<'_>>,
        context: PartitionContext<'_>,
    ) -> FetchResult {
        let Some(partition) = partition else { return not_a_replica_result(entry.partition, context.image) };

        // Determine whether a replication throttle limits this read.
        let now = context.now.instant;
        let throttle = params.replica.and_then(|(replica, _)| partition.leader_throttle(replica));
        let is_held = throttle
            .is_some_and(|throttle| !throttle.is_in_sync && self.quotas.lock(ReplicationSide::Leader).is_exceeded(now));
        let credit = params.replica.and_then(|(replica, _)| partition.move_credit(replica));
        // Require credit for a full fetch. Otherwise a trickle of new records would let whole fetches bypass the
        // throttle.
        let lacks_credit = credit.is_some_and(|credit| credit < (entry.bytes_max as u64).max(1));
        let is_held = is_held || lacks_credit && self.quotas.balancer_sent.lock().is_exceeded(now);
        let paid_before = paid.get(&partition.id).copied().unwrap_or(0);
        let mut room_here = ResponseBudget { bytes: room.bytes.min(entry.bytes_max), ..*room };
        if is_held {
            room_here.bytes = room_here.bytes.min(paid_before);
            room_here.min_one &= paid_before > 0;
        }

        let read = PartitionRead { entry, params, room: room_here, counts, subscription };
        let (mut result, effects) = partition.read(read, context);
        result.is_throttled = is_held && entry.fetch_offset < result.bound;
        if effects.is_newly_awaited {
            self.fetchers.on_high_watermark_awaited(partition.id);
        }
        self.flusher.carry_out(partition, effects);

        // Remember out-of-range fetches by clients, as evidence that a consumer group has missed deleted records.
        if result.error == ErrorCode::OffsetOutOfRange
            && matches!(params.reader, Reader::Client(_))
            && partition.starts_after(entry.fetch_offset)
        {
            self.partition_map.refused_reads.lock().entry(partition.id).or_default().record(entry.fetch_offset.0);
        }
        if counts {
            partition.traffic.count_fetch(result.error);
        }

        // Charge the throttles.
        let unpaid = result.len().saturating_sub(paid_before) as u64;
        if throttle.is_some() && unpaid > 0 {
            paid.insert(partition.id, result.len());
            self.quotas.lock(ReplicationSide::Leader).record(unpaid, now);
        }
        if credit.is_some() && unpaid > 0 {
            paid.insert(partition.id, result.len());
            let charged = partition.charge_sent(unpaid);
            self.quotas.balancer_sent.lock().record(charged, now);
        }

        // Batches that still await verification count against the response size, or one request could trigger the
        // verification of many responses' worth.
        let holds_file = !result.is_empty() || result.cold.is_some();
        room.take(result.len() + result.cold.as_ref().map_or(0, ColdRange::unchecked_bytes), holds_file);
        result
    }
}

/// One fetch request in progress over the partitions of a [`FetchSet`].
struct Fetch {
    reads: Arc<Reads>,
    params: FetchParams,
    set: FetchSet,
    request: u64,
    results: PartitionList<SessionResult>,
    /// The file ranges that must be loaded into the page cache before the queued partitions can be read.
    cold: Vec<ColdRange>,
    charged: ChargedBytes,
    /// True if a partition had no room for another subscriber, and so will not wake this fetch.
    is_unsubscribed: bool,
}

impl Fetch {
    fn begin(
        reads: &Arc<Reads>,
        params: FetchParams,
        set: FetchSet,
        named: impl IntoIterator<Item = (SessionSlot, FetchEntry)>,
        forgotten: &[SessionSlot],
    ) -> Self {
        let request = set.update(&reads.partition_map, named, forgotten);
        Self {
            reads: reads.clone(),
            params,
            set,
            request,
            results: PartitionList::new(),
            cold: Vec::new(),
            charged: ChargedBytes::new(),
            is_unsubscribed: false,
        }
    }

    /// Reads all partitions that are queued or notified. If `counts` is true, a follower's fetch offsets are recorded.
    /// Returns false if the session has received a newer request.
    fn read(&mut self, counts: bool) -> bool {
        let Some((mut table, due)) = self.set.begin_round(self.request) else { return false };
        if due.is_empty() {
            return true;
        }

        let place_of = |slot| table.partitions.get(slot)?.result_index_in(self.request);
        for place in due.iter().filter_map(place_of) {
            // A partition that is read again gives up its earlier result's share of the response.
            if let Some((_, _, result)) = self.results.get_mut(place) {
                *result = FetchResult::failed(ErrorCode::None);
            }
        }

        let image = self.reads.partition_map.image();
        let context = self.reads.partition_map.context(&image);
        let mut room = self.room();
        let mut without_records = SlotList::new();
        let mut with_records = SlotList::new();

        for slot in due {
            let Some(fetched) = table.partitions.get_mut(&slot) else { continue };
            let place = fetched.result_index_in(self.request).unwrap_or(self.results.len());
            fetched.result_index = Some((self.request, place));
            let FetchedPartition { entry, partition, subscriber, .. } = fetched;
            let subscription = Subscription { notifications: self.set.notifications(), slot, subscriber };
            let Self { reads, params, charged: paid, .. } = self;
            let result = reads.read_entry(
                partition.as_ref(),
                entry,
                params,
                &mut room,
                paid,
                counts,
                Some(subscription),
                context,
            );

            self.is_unsubscribed |= !result.error.is_error() && subscriber.is_none();
            self.cold.extend(result.cold.clone());
            if !result.error.is_error() && !result.is_idle {
                if result.is_empty() { without_records.push(slot) } else { with_records.push(slot) }
            }
            match self.results.get_mut(place) {
                Some(known) => *known = (slot, entry.partition, result),
                None => self.results.push((slot, entry.partition, result)),
            }
        }

        table.queue.put_back(&without_records, &with_records);
        true
    }

    fn room(&self) -> ResponseBudget {
        let taken = self.results.iter().map(|(_, _, result)| result.len());
        ResponseBudget::new(&self.params, self.reads.files_per_response(), taken)
    }

    fn missing_bytes(&self) -> u64 {
        missing_bytes(self.results.iter().map(|(_, _, result)| result), &self.params)
    }

    fn is_enough(&self) -> bool {
        is_enough(self.results.iter().map(|(_, _, result)| result), &self.params)
            || self.set.table().partitions.is_empty()
    }

    fn is_complete(&self) -> bool {
        self.params.wait_max.is_zero() || self.is_enough()
    }

    /// Loads the file ranges that the last read found uncached, and reads again. Returns false if the session has
    /// received a newer request.
    async fn read_cold(&mut self) -> bool {
        for _ in 0..COLD_ROUNDS_MAX {
            if self.cold.is_empty() {
                break;
            }
            // The future is boxed, so that it does not enlarge every waiting fetch. The ranges keep their files open
            // until they have been read again, because an open file remembers which of its bytes are verified.
            let ranges = std::mem::take(&mut self.cold);
            Box::pin(warm(&self.reads.world, ranges.clone())).await;
            if !self.read(false) {
                return false;
            }
        }
        self.cold.clear();
        true
    }

    /// Continues after the first read until there are enough records or the wait expires.
    ///
    /// Some clients, such as brod, treat an empty response below the high watermark as a compaction gap, and skip the
    /// offset. So if a client's response has no records at all, the partitions that could not be read get a retriable
    /// error. A download that outlasts one fetch is routine, so only the Fetch versions that brod uses get an error for
    /// that.
    async fn run(mut self) -> PartitionList<SessionResult> {
        let is_current = self.read_cold().await;
        if is_current && self.has_remote() {
            Box::pin(self.run_remote()).await;
        } else if is_current && !self.is_complete() {
            let mut timer = std::mem::take(&mut self.set.table().timer);
            self.wait(&mut timer).await;
            self.set.table().timer = timer;
        }

        let is_client = matches!(self.params.reader, Reader::Client(_));
        if is_client && self.results.iter().all(|(_, _, result)| result.is_empty()) {
            self.results.iter_mut().filter(|(_, _, result)| result.cold.is_some()).for_each(fail);
            if self.params.is_before_version_11() {
                for (_, _, result) in self.results.iter_mut().filter(|(_, _, result)| result.remote.is_some()) {
                    // brod before 4.5.6 stops its consumer on KAFKA_STORAGE_ERROR.
                    *result = FetchResult::failed(ErrorCode::NotLeaderOrFollower);
                }
            }
        }
        self.results
    }

    /// Returns how long to wait before reading throttled partitions again, or `None` if none is throttled.
    fn throttle_wait(&self) -> Option<Duration> {
        let is_throttled = self.results.iter().any(|(_, _, result)| result.is_throttled);
        let wait = is_throttled.then(|| self.reads.quotas.leader_wait(self.reads.world.instant()))?;
        Some(wait.min(self.params.wait_max).max(THROTTLE_WAIT_MIN))
    }

    async fn wait(&mut self, timer: &mut ReusableTimer) {
        let began = self.reads.world.instant();
        loop {
            let throttled = self.throttle_wait();
            let is_over = match self.set.notifications().wait(self.request, self.missing_bytes()) {
                _ if self.is_unsubscribed => true,
                Some(notify) => tokio::select! {
                    biased;
                    () = notify.notified() => false,
                    () = timer.sleep(&self.reads.world, began, self.params.wait_max) => true,
                    () = self.reads.world.sleep(throttled.unwrap_or_default()), if throttled.is_some() => false,
                },
                None => false,
            };
            let is_over = is_over || self.set.notifications().is_ended(self.request);
            if !self.read(false) || !self.read_cold().await || is_over || self.is_enough() {
                return;
            }
        }
    }
}

fn fail((_, _, result): &mut SessionResult) {
    *result = FetchResult::failed(ErrorCode::KafkaStorageError);
}

/// Loads file ranges into the page cache, from all disks in parallel.
async fn warm(world: &World, ranges: Vec<ColdRange>) {
    let mut by_disk: BTreeMap<_, Vec<ColdRange>> = BTreeMap::new();
    for range in ranges {
        by_disk.entry(range.disk()).or_default().push(range);
    }
    let disks = by_disk.into_iter().map(|(disk, ranges)| {
        let is_bulk = ranges.iter().map(ColdRange::unchecked_bytes).sum::<usize>() > bulk::STEP_BYTES;
        let lane = Lane { work: if is_bulk { DiskWork::Backlog } else { DiskWork::Request }, disk };
        world.spawn_blocking_on(lane, move || ranges.iter().for_each(ColdRange::warm))
    });
    futures::future::join_all(disks).await;
}
