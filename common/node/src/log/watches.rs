//! Periodic checks that detect and log ongoing problems. They run once a second on the logging timer thread.
//!
//! That thread keeps running while all workers wait for a disk, and it does not exist in tests. A check must therefore
//! only read state and report. It must not wait for a disk, or for a lock that is held during disk I/O.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::SERVER_LOG;

type Check = Mutex<dyn FnMut() + Send>;

static CHECKS: Mutex<Vec<Weak<Check>>> = Mutex::new(Vec::new());

/// A handle that keeps a periodic check running until the handle is dropped.
#[derive(Default)]
#[must_use = "the check ends when this is dropped"]
pub struct LogWatch {
    _check: Option<Arc<Check>>,
}

/// Runs `check` once a second until the result is dropped. Does nothing unless server logging has been started.
pub(crate) fn watch(check: impl FnMut() + Send + 'static) -> LogWatch {
    let check = SERVER_LOG.get().map(|_| Arc::new(Mutex::new(check)) as Arc<Check>);
    CHECKS.lock().extend(check.as_ref().map(Arc::downgrade));
    LogWatch { _check: check }
}

pub(super) fn run() {
    let checks = {
        let mut checks = CHECKS.lock();
        checks.retain(|check| check.strong_count() > 0);
        checks.clone()
    };
    for check in checks.iter().filter_map(Weak::upgrade) {
        check.lock()();
    }
}
