//! Lets a coordinator find out whether the client has closed the connection of a request that may be late. Only the
//! connection's task can see the socket, and it also polls the waiting request.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use odradek_broker_core::coordinator::RequestSource;
use odradek_node::World;

/// The connection on which a client's request arrived.
#[derive(Clone, Debug)]
pub struct ClientConnection {
    pub source: RequestSource,
    pub close: Arc<CloseWatch>,
}

/// Whether the client has closed a connection. It is kept up to date only while a request asks for it.
#[derive(Debug, Default)]
pub struct CloseWatch {
    is_wanted: AtomicBool,
    is_closed: AtomicBool,
}

impl CloseWatch {
    /// The connection's task calls this before it polls its requests.
    pub fn update(&self, is_closed: impl FnOnce() -> bool) {
        if self.is_wanted.load(Ordering::Relaxed) {
            self.is_closed.store(is_closed(), Ordering::Relaxed);
        }
    }

    pub(super) async fn is_closed_after(&self, world: &World, wait: Duration) -> bool {
        self.is_wanted.store(true, Ordering::Relaxed);
        if !wait.is_zero() {
            world.sleep(wait).await;
        }
        // The task calls `update` before it polls this future again.
        tokio::task::yield_now().await;
        self.is_wanted.store(false, Ordering::Relaxed);
        self.is_closed.load(Ordering::Relaxed)
    }
}
