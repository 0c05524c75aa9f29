//! Limits the memory that the requests and responses of all connections hold. A request acquires its memory before its
//! bytes are read, and releases it when its handler no longer needs them. A small request that arrives at once is not
//! counted.
//!
//! The configured budget is split into three, so that slow clients delay neither fast clients nor each other
//! (`network::frame_body`). Small requests without records (Fetch, Metadata, admin requests) have a separate budget, so
//! that a flood of records delays neither replication nor the requests that would stop the flood. Heartbeats and
//! metadata from the controllers use other connections.
//!
//! Released memory is *parked*: cached by the thread that acquired it, for that thread's next frames. A frame that
//! finds too little in a budget reclaims all of its parked memory, and nothing is parked while a frame waits for that
//! budget. Parking therefore never makes a frame wait, and does not let one overtake another.
//!
//! Unsent responses are limited too (`ResponseMemory`). Records that are sent from their files need no memory, but the
//! response to a client that requests all metadata and never reads it stays in memory.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering, fence};

use crossbeam_utils::CachePadded;
use odradek_node::world::BoxFuture;
use thread_local::ThreadLocal;
use tokio::sync::{Semaphore, watch};

/// The size limit for the `Control` budget. A larger request uses the budgets for records, even if it has none.
const CONTROL_FRAME_BYTES_MAX: usize = 1024 * 1024;

/// The bytes that one semaphore permit stands for, so that a whole budget fits into a 32-bit permit count.
const UNIT_BYTES: usize = 64;

/// The limit of a thread's cache of released memory. A thread that exceeds it returns its whole cache to the budget.
const PARKED_UNITS_MAX: usize = 4 * 1024 * 1024 / UNIT_BYTES;

/// One of the budgets into which request memory is divided.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MemoryClass {
    /// A quarter of the configured memory, for produce and other large frames that arrive quickly. They take their full
    /// size up front.
    Prompt,
    /// Half of the configured memory, for buffers that grow as bytes arrive: those of frames that are slow or found
    /// their first budget full, and those of schema registry requests.
    Growing,
    /// A quarter of the configured memory, for the full size of frames whose buffer could not grow. Frames with records
    /// wait only for this budget, and its holders never wait for more, so there is no deadlock.
    Reserved,
    /// A separate budget for small frames without records, which use it instead of `Prompt` and `Reserved`.
    Control,
}

impl MemoryClass {
    /// Returns the budget that a frame tries first.
    pub fn of(carries_records: bool, frame_bytes: usize) -> Self {
        if carries_records || frame_bytes > CONTROL_FRAME_BYTES_MAX { Self::Prompt } else { Self::Control }
    }
}

/// The request memory budgets, in the order of `MemoryClass`. Cheap to clone.
#[derive(Clone, Debug)]
pub struct RequestMemory(Arc<[Arc<MemoryBudget>; 4]>);

#[derive(Debug)]
struct MemoryBudget {
    units: u32,
    pool: Arc<MemoryPool>,
    shards: ThreadLocal<Arc<CachePadded<MemoryShard>>>,
}

/// The free memory of a budget, which no request holds and no thread has cached.
#[derive(Debug)]
struct MemoryPool {
    permits: CachePadded<Semaphore>,
    /// The number of frames that wait for their memory.
    waiting: AtomicU64,
}

/// One thread's cache of released ("parked") memory, which that thread reuses without touching the shared semaphore.
#[derive(Debug)]
struct MemoryShard {
    parked_units: AtomicUsize,
    pool: Arc<MemoryPool>,
}

/// A guard that counts a frame as waiting for memory until it is dropped.
struct WaitingFrame(Arc<MemoryPool>);

impl Drop for WaitingFrame {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Memory that a request holds until this is dropped.
#[derive(Debug, Default)]
pub struct MemoryPermit {
    shard: Option<Arc<CachePadded<MemoryShard>>>,
    units: usize,
}

impl MemoryPermit {
    /// Releases all of the permit's memory except `bytes`.
    pub fn shrink(&mut self, bytes: usize) {
        let units = self.units.saturating_sub(bytes.div_ceil(UNIT_BYTES));
        self.units -= units;
        drop(Self { shard: self.shard.clone(), units });
    }
}

impl Drop for MemoryPermit {
    fn drop(&mut self) {
        let Some(shard) = &self.shard else { return };
        // Park the memory first, then check for waiting frames. `take` increments `waiting` first, then reclaims parked
        // memory. One side therefore always sees the other, and no wake-up is lost.
        let parked = shard.parked_units.fetch_add(self.units, Ordering::SeqCst) + self.units;
        if parked > PARKED_UNITS_MAX || shard.pool.waiting.load(Ordering::SeqCst) > 0 {
            shard.unpark();
        }
    }
}

impl MemoryShard {
    fn unpark(&self) {
        self.pool.permits.add_permits(self.parked_units.swap(0, Ordering::SeqCst));
    }
}

impl RequestMemory {
    /// Creates the budgets. `bytes` is `queued.max.request.bytes` if that is set, and otherwise
    /// `odradek.memory.request.bytes`. `control_bytes` is the additional budget for small requests without records.
    pub fn new(bytes: u64, control_bytes: u64) -> Self {
        let quarter = usize::try_from(bytes / 4).unwrap_or(usize::MAX / 2);
        let control = usize::try_from(control_bytes).unwrap_or(usize::MAX);
        Self(Arc::new([quarter, 2 * quarter, quarter, control].map(MemoryBudget::new)))
    }

    /// Takes memory if it is free.
    pub fn try_take(&self, class: MemoryClass, bytes: usize) -> Option<MemoryPermit> {
        let budget = self.budget(class);
        let units = u32::try_from(bytes.div_ceil(UNIT_BYTES)).ok()?;
        let shard = budget.shard();
        let unparked = |parked: usize| parked.checked_sub(units as usize);

        if shard.parked_units.try_update(Ordering::SeqCst, Ordering::SeqCst, unparked).is_err() {
            let permits = &budget.pool.permits;
            let taken = permits.try_acquire_many(units).or_else(|_| {
                budget.shards.iter().for_each(|shard| shard.unpark());
                permits.try_acquire_many(units)
            });
            taken.ok()?.forget();
        }
        Some(MemoryPermit { shard: Some(shard.clone()), units: units as usize })
    }

    /// Waits until the budget has memory for a frame, in FIFO order. A frame larger than the budget takes all of it.
    pub fn take(&self, class: MemoryClass, bytes: usize) -> BoxFuture<MemoryPermit> {
        let budget = self.budget(class).clone();
        budget.pool.waiting.fetch_add(1, Ordering::SeqCst);
        let waiting = WaitingFrame(budget.pool.clone());
        fence(Ordering::SeqCst);
        budget.shards.iter().for_each(|shard| shard.unpark());

        Box::pin(async move {
            let _waiting = waiting;
            let units = budget.units_of(bytes);
            // The semaphore is never closed, so this cannot fail.
            let Ok(permit) = budget.pool.permits.acquire_many(units).await else { return MemoryPermit::default() };
            permit.forget();
            MemoryPermit { shard: Some(budget.shard().clone()), units: units as usize }
        })
    }

    /// The number of frames that wait for memory.
    pub fn waiting_frames(&self) -> u64 {
        self.0.iter().map(|budget| budget.pool.waiting.load(Ordering::Relaxed)).sum()
    }

    fn budget(&self, class: MemoryClass) -> &Arc<MemoryBudget> {
        let [prompt, growing, reserved, control] = &*self.0;
        match class {
            MemoryClass::Prompt => prompt,
            MemoryClass::Growing => growing,
            MemoryClass::Reserved => reserved,
            MemoryClass::Control => control,
        }
    }
}

impl MemoryBudget {
    fn new(bytes: usize) -> Arc<Self> {
        let units = u32::try_from(bytes / UNIT_BYTES).unwrap_or(u32::MAX).max(1);
        let pool = MemoryPool { permits: Semaphore::new(units as usize).into(), waiting: AtomicU64::new(0) };
        Arc::new(Self { units, pool: Arc::new(pool), shards: ThreadLocal::new() })
    }

    fn shard(&self) -> &Arc<CachePadded<MemoryShard>> {
        let new = || MemoryShard { parked_units: AtomicUsize::new(0), pool: self.pool.clone() };
        self.shards.get_or(|| Arc::new(new().into()))
    }

    fn units_of(&self, bytes: usize) -> u32 {
        u32::try_from(bytes.div_ceil(UNIT_BYTES)).unwrap_or(u32::MAX).min(self.units)
    }
}

/// Smaller responses are not counted against the response budget, because even one per allowed connection takes little
/// memory.
const RESPONSE_BYTES_MIN: usize = 2 * 1024;

/// Tracks the memory of responses that are waiting for their clients to read them, across all connections.
///
/// While they exceed the budget, the broker is under memory pressure: only requests of a few APIs, such as
/// Produce and Fetch, are started, and clients that stop reading a counted response are disconnected. Those requests,
/// and responses that are already being built, can still exceed the budget.
#[derive(Clone, Debug)]
pub struct ResponseMemory {
    shared: Arc<HeldBytes>,
}

#[derive(Debug)]
struct HeldBytes {
    budget: u64,
    held: AtomicU64,
    pressure: watch::Sender<bool>,
}

/// A guard that counts an unsent response against the budget until it is dropped.
#[derive(Debug)]
pub struct HeldResponse {
    shared: Arc<HeldBytes>,
    bytes: u64,
}

impl ResponseMemory {
    pub fn new(budget: u64) -> Self {
        let pressure = watch::Sender::new(false);
        Self { shared: Arc::new(HeldBytes { budget, held: AtomicU64::new(0), pressure }) }
    }

    /// Counts an unsent response against the budget until the returned guard is dropped. Returns `None` if it is too
    /// small to count.
    pub fn hold(&self, bytes: usize) -> Option<HeldResponse> {
        if bytes < RESPONSE_BYTES_MIN {
            return None;
        }
        let held = HeldResponse { shared: self.shared.clone(), bytes: bytes as u64 };
        self.shared.held.fetch_add(held.bytes, Ordering::Relaxed);
        self.shared.update_pressure();
        Some(held)
    }

    pub fn is_pressed(&self) -> bool {
        *self.shared.pressure.borrow()
    }

    /// Returns a receiver whose value is true while unsent responses exceed the budget.
    pub fn pressure(&self) -> watch::Receiver<bool> {
        self.shared.pressure.subscribe()
    }
}

impl HeldBytes {
    fn update_pressure(&self) {
        self.pressure.send_if_modified(|pressed| {
            // Read under the channel's lock, so that the last value sent is the current one.
            let now = self.held.load(Ordering::Relaxed) > self.budget;
            std::mem::replace(pressed, now) != now
        });
    }
}

impl Drop for HeldResponse {
    fn drop(&mut self) {
        self.shared.held.fetch_sub(self.bytes, Ordering::Relaxed);
        self.shared.update_pressure();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_are_under_pressure_while_they_hold_more_than_the_budget() {
        let memory = ResponseMemory::new(10_000);
        let first = memory.hold(8_000);
        assert!(first.is_some() && memory.hold(100).is_none() && !memory.is_pressed());
        let second = memory.hold(4_000);
        assert!(memory.is_pressed());
        drop(first);
        assert!(!memory.is_pressed());
        drop(second);
    }

    #[test]
    fn threads_keep_to_the_budget_and_none_waits_for_parked_memory() {
        const BUDGET: usize = 64 * 1024;
        let memory = RequestMemory::new(4 * BUDGET as u64, 8 << 20);
        let held = AtomicUsize::new(0);
        let work = async || {
            for bytes in [1024, BUDGET / 2, 4096, BUDGET].into_iter().cycle().take(2_000) {
                let permit = match memory.try_take(MemoryClass::Reserved, bytes) {
                    Some(permit) => permit,
                    None => memory.take(MemoryClass::Reserved, bytes).await,
                };
                assert!(held.fetch_add(bytes, Ordering::SeqCst) + bytes <= BUDGET);
                held.fetch_sub(bytes, Ordering::SeqCst);
                drop(permit);
            }
        };
        // This thread stays idle with the whole budget parked.
        drop(memory.try_take(MemoryClass::Reserved, BUDGET).expect("free"));
        assert_eq!(memory.budget(MemoryClass::Reserved).pool.permits.available_permits(), 0);
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| tokio::runtime::Builder::new_current_thread().build().expect("built").block_on(work()));
            }
        });
        memory.budget(MemoryClass::Reserved).shards.iter().for_each(|shard| shard.unpark());
        assert_eq!(memory.budget(MemoryClass::Reserved).pool.permits.available_permits(), BUDGET / UNIT_BYTES);
    }

    #[tokio::test]
    async fn a_full_budget_makes_the_next_frame_wait_and_others_pass() {
        let memory = RequestMemory::new(4 * 1024, 8 << 20);
        let first = memory.try_take(MemoryClass::Reserved, 1000).expect("free");
        assert!(memory.try_take(MemoryClass::Reserved, 100).is_none());
        assert!(memory.try_take(MemoryClass::Control, 100_000).is_some());
        let mut waiting = memory.take(MemoryClass::Reserved, 1 << 30);
        assert!(futures::poll!(&mut waiting).is_pending());
        assert_eq!(memory.waiting_frames(), 1);
        drop(first);
        assert!(futures::poll!(&mut waiting).is_ready());
        assert_eq!(memory.waiting_frames(), 0);
    }
}
