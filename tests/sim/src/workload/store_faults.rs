//! Makes the object store fail in one way after the other, beside the faults of the nodes, until the last of those is over.

use std::rc::Rc;
use std::time::Duration;

use super::{Job, JobContext, Workload};
use crate::store::{SimStore, StoreFault};

const FAULT_MS_MAX: u64 = 4_000;
const PAUSE_MS_MAX: u64 = 3_000;

pub struct StoreFaults(pub SimStore);

impl StoreFaults {
    async fn inject(self: Rc<Self>, context: JobContext) {
        let JobContext { world, history, .. } = &context;
        while !history.is_calm() {
            world.sleep(Duration::from_millis(context.below(PAUSE_MS_MAX))).await;
            let fault = StoreFault::ALL[context.below(StoreFault::ALL.len() as u64) as usize];
            history.note(format_args!("the store has a fault: {fault:?}"));
            history.count_work("fault of the store");
            self.0.set_fault(Some(fault));
            let end = world.instant() + Duration::from_millis(context.below(FAULT_MS_MAX));
            while world.instant() < end && !history.is_calm() {
                context.pause().await;
            }
            self.0.set_fault(None);
            history.note("the store works again");
        }
    }
}

impl Workload for StoreFaults {
    fn jobs(self: Rc<Self>, context: &JobContext) -> Vec<Job> {
        vec![Box::pin(self.inject(context.clone()))]
    }

    /// The other workloads read their records from the store, and `oracle::store` looks for orphans.
    fn verdict(self: Rc<Self>, _: JobContext) -> Job {
        Box::pin(async {})
    }
}
