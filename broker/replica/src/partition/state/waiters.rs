//! Requests that span several partitions and wait for some of them, like the delayed operations in Kafka's purgatory.
//!
//! A waiter is registered and removed under the partition's lock, and completed by [`Wake::fire`] after the lock is
//! released. The waiting request holds a guard, which removes its waiters when the request times out or its connection
//! closes.

use std::sync::Arc;
use std::time::Duration;

use odradek_broker_core::purgatory::{RequestParts, WaiterId};
use odradek_common::ErrorCode;
use odradek_node::World;
use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::sync::{Notify, oneshot};

use crate::requests::{AppendResult, DeletedRecords, Outcome};

/// The maximum number of produce requests that may wait for a partition's high watermark, and separately for its flush.
/// This is a last resort behind the limits on connections and in-flight requests.
pub const PRODUCES_WAITING_MAX: usize = 100_000;
/// The maximum number of DeleteRecords requests that may wait on one partition.
pub const DELETIONS_WAITING_MAX: usize = 1_000;

/// Collects the per-partition results of one request, and completes the request when all have arrived.
#[derive(Debug)]
pub struct Join<T> {
    state: Mutex<JoinState<T>>,
}

/// Collects the results of a produce request that waits for replication or for a flush.
pub type ProduceJoin = Join<AppendResult>;

#[derive(Debug)]
struct JoinState<T> {
    parts: RequestParts<T>,
    sender: Option<oneshot::Sender<Vec<T>>>,
}

impl<T: Clone> Join<T> {
    /// Creates a join of `parts` results. A part that is not completed in time gets the result `unsettled`.
    pub fn new(parts: usize, unsettled: T) -> (Arc<Self>, oneshot::Receiver<Vec<T>>) {
        let (sender, receiver) = oneshot::channel();
        let parts = RequestParts::new(vec![unsettled; parts]);
        (Arc::new(Self { state: Mutex::new(JoinState { parts, sender: Some(sender) }) }), receiver)
    }

    /// Sets the result that `part` gets if it is not completed in time.
    pub fn preset(&self, part: usize, unsettled: T) {
        self.state.lock().parts.preset(part, unsettled);
    }

    /// Completes one partition's part of the request.
    pub fn settle(&self, part: usize, result: T) {
        self.settle_with(part, |slot| *slot = result);
    }

    fn settle_with(&self, part: usize, change: impl FnOnce(&mut T)) {
        let mut state = self.state.lock();
        let whole = state.parts.settle(part, change);
        if let Some(whole) = whole
            && let Some(sender) = state.sender.take()
        {
            let _ = sender.send(whole);
        }
    }

    /// Ends the wait after a timeout, and returns the results so far. Returns `None` if all parts were already
    /// completed.
    fn expire(&self) -> Option<Vec<T>> {
        self.state.lock().parts.settle_rest(|_| ())
    }
}

impl<T: Clone + Send + 'static> Join<T> {
    /// Waits until every part is completed or `timeout` expires, and yields all results. `guard` is dropped when the
    /// wait ends.
    pub fn outcome<R: From<Vec<T>> + Send + 'static>(
        self: Arc<Self>,
        mut receiver: oneshot::Receiver<Vec<T>>,
        guard: impl Send + 'static,
        world: &World,
        timeout: Duration,
    ) -> Outcome<R> {
        if let Ok(results) = receiver.try_recv() {
            return Outcome::Done(R::from(results));
        }

        let timer = world.clock.sleep_until(world.instant() + timeout);
        Outcome::Waiting(Box::pin(async move {
            let _guard = guard;
            let expired = tokio::select! {
                biased;
                Ok(results) = &mut receiver => return R::from(results),
                () = timer => self.expire(),
            };
            let results = match expired {
                Some(results) => results,
                // The last part was completed just as the timer fired.
                None => receiver.await.unwrap_or_default(),
            };
            R::from(results)
        }))
    }
}

/// A [`ProduceJoin`] that is allocated only when the first partition has to wait. With a single replica, most produce
/// requests never wait.
#[derive(Debug)]
pub struct LazyJoin {
    parts: usize,
    made: Option<(Arc<ProduceJoin>, oneshot::Receiver<Vec<AppendResult>>)>,
}

impl LazyJoin {
    pub fn new(parts: usize) -> Self {
        Self { parts, made: None }
    }

    pub fn get(&mut self) -> Arc<ProduceJoin> {
        let unsettled = || AppendResult::failed(ErrorCode::RequestTimedOut);
        self.made.get_or_insert_with(|| ProduceJoin::new(self.parts, unsettled())).0.clone()
    }

    pub fn into_made(self) -> Option<(Arc<ProduceJoin>, oneshot::Receiver<Vec<AppendResult>>)> {
        self.made
    }
}

/// One partition's part of a [`ProduceJoin`]. Its result is already filled in with the batch's offset, so completing it
/// sets only the error code.
#[derive(Debug)]
pub struct ProduceWaiter {
    pub join: Arc<ProduceJoin>,
    pub part: usize,
}

impl ProduceWaiter {
    fn settle(self, error: ErrorCode) {
        self.join.settle_with(self.part, |result| result.error = error);
    }
}

/// One partition's part of a waiting DeleteRecords request.
#[derive(Debug)]
pub struct DeleteWaiter {
    pub join: Arc<Join<DeletedRecords>>,
    pub part: usize,
}

impl DeleteWaiter {
    pub fn settle(self, result: DeletedRecords) {
        self.join.settle(self.part, result);
    }
}

/// Identifies a waiting produce request within a partition. The variant says what it waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProduceWaiterId {
    /// Waits for the high watermark (`acks=all`, or `acks=1` during a leader handover).
    Commit(WaiterId),
    /// Waits for the leader's flush (`acks=1` in a durable topic).
    Flush(WaiterId),
}

/// Fetches to wake. The inline capacity covers a partition's usual two followers without an allocation.
pub type WokenFetches = SmallVec<Arc<Notify>, 2>;

/// Requests to complete or wake once the partition's lock is released.
#[derive(Debug, Default)]
#[must_use = "requests that wait are completed only by `fire`"]
pub struct Wake {
    pub produces: SmallVec<(ProduceWaiter, ErrorCode), 1>,
    pub fetches: WokenFetches,
    pub deletions: Vec<(DeleteWaiter, DeletedRecords)>,
}

impl Wake {
    pub fn fire(self) {
        for (waiter, error) in self.produces {
            waiter.settle(error);
        }
        for fetch in self.fetches {
            fetch.notify_one();
        }
        for (waiter, result) in self.deletions {
            waiter.settle(result);
        }
    }
}
