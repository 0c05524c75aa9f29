//! Requests over several partitions that wait for some of them.
//!
//! A waiter is registered and removed under the partition's lock, and completed after the lock is released, by
//! [`Wake::fire`]. The waiting request holds a guard, which removes its waiters when the request times out or its
//! connection closes.

use std::sync::Arc;
use std::time::Duration;

use odradek_broker_core::purgatory::{RequestParts, WaiterId};
use odradek_common::ErrorCode;
use odradek_node::World;
use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::sync::{Notify, oneshot};

use crate::requests::{AppendResult, DeletedRecords, Outcome};

/// Produces that may wait on one partition. The limits on connections and their requests in flight are reached long
/// before; this is the last resort.
pub const PRODUCES_WAITING_MAX: usize = 100_000;
/// Deletions that may wait on one partition.
pub const DELETIONS_WAITING_MAX: usize = 1_000;

/// A request over several partitions, some of which it waits for.
#[derive(Debug)]
pub struct Join<T> {
    state: Mutex<JoinState<T>>,
}

/// A produce with acks=all.
pub type ProduceJoin = Join<AppendResult>;

#[derive(Debug)]
struct JoinState<T> {
    parts: RequestParts<T>,
    sender: Option<oneshot::Sender<Vec<T>>>,
}

impl<T: Clone> Join<T> {
    /// `unsettled` is the result of a part that is not settled in time.
    pub fn new(parts: usize, unsettled: T) -> (Arc<Self>, oneshot::Receiver<Vec<T>>) {
        let (sender, receiver) = oneshot::channel();
        let parts = RequestParts::new(vec![unsettled; parts]);
        (Arc::new(Self { state: Mutex::new(JoinState { parts, sender: Some(sender) }) }), receiver)
    }

    /// Sets the result that one part has if it is not settled in time.
    pub fn preset(&self, part: usize, unsettled: T) {
        self.state.lock().parts.preset(part, unsettled);
    }

    /// Settles one partition's part.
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

    /// The time is up. `None`: all parts have been settled.
    fn expire(&self) -> Option<Vec<T>> {
        self.state.lock().parts.settle_rest(|_| ())
    }
}

impl<T: Clone + Send + 'static> Join<T> {
    /// All results once every part is settled, or after `timeout`. `guard` is dropped when the wait ends.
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
                // The last part was settled in this very moment.
                None => receiver.await.unwrap_or_default(),
            };
            R::from(results)
        }))
    }
}

/// The join of a produce, created when its first partition has to wait. With one replica most produces never wait.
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

/// One partition's part of a [`ProduceJoin`]. The part's result has been preset, with the offset of the batch.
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

/// One partition's part of a DeleteRecords that waits.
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

/// Names the waiter of a produce in one partition, by what it waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProduceWaiterId {
    /// With acks=all: the high watermark.
    Commit(WaiterId),
    /// With acks=1 in a durable topic: the leader's disk.
    Flush(WaiterId),
}

/// Fetches to wake. The followers of a partition need no allocation.
pub type WokenFetches = SmallVec<[Arc<Notify>; 2]>;

/// Requests to complete or wake once the partition's lock is released.
#[derive(Debug, Default)]
#[must_use = "requests that wait are completed only by `fire`"]
pub struct Wake {
    pub produces: SmallVec<[(ProduceWaiter, ErrorCode); 1]>,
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
