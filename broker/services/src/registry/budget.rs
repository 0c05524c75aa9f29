//! The memory for the schemas that this broker parses at one time.
//!
//! A job first runs with a small grant, which is not counted, so that ordinary schemas never wait for large ones. If that is too little,
//! it waits for its turn at the budget and runs again. No job waits for memory while it holds some, and a job that needs more than the
//! whole budget runs alone. A submitted schema that may take more than half of the process's memory is refused.

use std::sync::Arc;

use odradek_common::control_groups::memory_of_process;
use odradek_registry::ParsingMemory;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The budget is this fraction of the broker's memory for requests.
const BUDGET_FRACTION: u64 = 4;
/// At most four jobs have it at one time: two for requests, the leader's change, and the indexing.
const SMALL_GRANT_BYTES: usize = 4 << 20;
/// Bytes for one permit, so that the budget fits the 32 bits of a permit count.
const UNIT_BYTES: usize = 1 << 10;

pub(super) struct ParsingBudget {
    units: u32,
    permits: Arc<Semaphore>,
}

pub(super) struct ParsingGrant {
    bytes: usize,
    permit: Option<OwnedSemaphorePermit>,
}

/// A job has to run again, with a grant of these bytes.
pub(super) struct MemoryShortage(usize);

impl ParsingBudget {
    pub fn new(request_bytes: u64) -> Self {
        let units = u32::try_from(request_bytes / BUDGET_FRACTION / UNIT_BYTES as u64).unwrap_or(u32::MAX).max(1);
        Self { units, permits: Arc::new(Semaphore::new(units as usize)) }
    }

    /// Waits in the order of the calls.
    pub async fn grant(&self, MemoryShortage(bytes): MemoryShortage) -> ParsingGrant {
        let units = u32::try_from(bytes.div_ceil(UNIT_BYTES)).unwrap_or(u32::MAX).min(self.units);
        // The semaphore is never closed.
        let permit = self.permits.clone().acquire_many_owned(units).await.ok();
        ParsingGrant { bytes: if units == self.units { usize::MAX } else { bytes }, permit }
    }
}

impl ParsingGrant {
    pub fn small() -> Self {
        Self { bytes: SMALL_GRANT_BYTES, permit: None }
    }

    pub fn is_small(&self) -> bool {
        self.permit.is_none()
    }

    /// `job` must have no effect but its result. This may block.
    pub fn run<T>(self, job: impl FnOnce(&ParsingMemory) -> T) -> Result<T, MemoryShortage> {
        let mut memory = ParsingMemory::new(self.bytes);
        if !self.is_small() {
            memory.submitted_bytes_max = usize::try_from(memory_of_process() / 2).unwrap_or(usize::MAX);
        }
        let result = job(&memory);
        memory.shortage().map(MemoryShortage).map_or(Ok(result), Err)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn grants_do_not_add_up_beyond_the_budget_and_a_larger_one_is_alone() {
        let budget = ParsingBudget::new(400 << 20);
        let at_once = |mebibytes: usize| budget.grant(MemoryShortage(mebibytes << 20)).now_or_never();
        let [first, second] = [60, 40].map(at_once);
        assert!(first.is_some() && second.is_some() && at_once(1).is_none());
        drop(first);
        assert!(at_once(60).is_some() && at_once(61).is_none() && at_once(500).is_none());
        drop(second);
        let whole = at_once(500);
        assert!(whole.is_some() && at_once(1).is_none());
    }
}
