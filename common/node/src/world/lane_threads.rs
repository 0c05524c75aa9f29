//! The threads of the real disk pool. Each belongs to one lane, and ends when that lane has not needed it for a while.
//!
//! The runtime's blocking pool is not used: all its threads take one lock for each job.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::{Backoff, ReadyJob};

/// The parsers of schemas recurse, and need this much. Only the pages that a job touches take memory.
pub const DISK_STACK_BYTES: usize = 2 << 20;

/// A thread without work ends after this time, and its stack and allocator's cache are freed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Starts a thread for the job and for later ones of its lane. If the system refuses, the job waits until it allows one.
pub(super) fn start(runtime: &Handle, job: ReadyJob) {
    let job = Arc::new(Mutex::new(Some(job)));
    let Err(error) = spawn(runtime, &job) else { return };
    tracing::warn!(
        event = "disk.thread_refused", %error, remedy = "raise the limit of threads; `odradek doctor` names it",
        "no thread could be started for disk work: trying again"
    );
    runtime.spawn(async move {
        let mut backoff = Backoff::REQUEST;
        while spawn(&Handle::current(), &job).is_err() {
            tokio::time::sleep(backoff.next_pause()).await;
        }
    });
}

/// The job stays in its place if no thread starts.
fn spawn(runtime: &Handle, job: &Arc<Mutex<Option<ReadyJob>>>) -> io::Result<()> {
    let runtime = runtime.clone();
    let job = job.clone();
    let serve = move || {
        let _entered = runtime.enter();
        let first = job.lock().take();
        if let Some(first) = first {
            first.serve_lane(IDLE_TIMEOUT);
        }
    };
    std::thread::Builder::new().name("disk".to_owned()).stack_size(DISK_STACK_BYTES).spawn(serve).map(drop)
}
