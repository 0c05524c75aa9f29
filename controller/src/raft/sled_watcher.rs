//! Ends the waits for a write of sled that has failed.
//!
//! sled writes on threads of its own. One of its paths stores an error and wakes nobody, so a flush would wait for ever. A further wait
//! finds that error, and wakes all others.

use std::io;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);

/// Watches a database until it is dropped.
pub(super) struct SledWatcher {
    stop: mpsc::Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl SledWatcher {
    pub fn start(db: &sled::Db) -> io::Result<Self> {
        let context = db.context.clone();
        let (stop, stopped) = mpsc::channel();
        let thread = thread::Builder::new().name("sled-watcher".to_owned()).spawn(move || {
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                if context.global_error().is_err() {
                    // A flush would first wait for the lock of a batch in progress.
                    let _ = context.pagecache.log.make_stable(i64::MAX);
                }
            }
        })?;
        Ok(Self { stop, thread: Some(thread) })
    }
}

impl Drop for SledWatcher {
    /// Waits for the thread, because it keeps the database open.
    fn drop(&mut self) {
        let _ = self.stop.send(());
        drop(self.thread.take().map(JoinHandle::join));
    }
}
