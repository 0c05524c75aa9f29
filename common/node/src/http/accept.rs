//! The accept loop of HTTP servers that any client may connect to. At the connection limit, a new connection evicts the
//! least recently active one, so idle clients cannot lock others out.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use odradek_common::time::Instant;

use crate::world::{Listener, Socket, TaskHandle, World};

/// The time of a connection's last activity. The connection counts as open until this is dropped.
pub struct LastActivity(Arc<AtomicU64>);

impl LastActivity {
    pub fn get(&self) -> Instant {
        Instant(self.0.load(Ordering::Relaxed))
    }

    pub fn note(&self, now: Instant) {
        self.0.store(now.0, Ordering::Relaxed);
    }
}

/// The open connections, oldest first, each with its last activity and its task. Dropping this aborts the tasks.
struct OpenConnections(Vec<(Weak<AtomicU64>, TaskHandle)>);

impl Drop for OpenConnections {
    fn drop(&mut self) {
        self.0.iter().for_each(|(_, task)| task.abort());
    }
}

/// Runs `converse` in a task for each connection. Dropping the future closes the listener and the connections.
pub async fn serve<F: Future<Output = ()> + Send + 'static>(
    world: World,
    listener: Box<dyn Listener>,
    name: &'static str,
    connections_max: usize,
    converse: impl Fn(Socket, LastActivity) -> F,
) {
    let mut open = OpenConnections(Vec::new());
    loop {
        let socket = world.accept(&*listener, name).await;
        open.0.retain(|(activity, _)| activity.strong_count() > 0);
        if open.0.len() >= connections_max {
            let times = open.0.iter().map(|(activity, _)| activity.upgrade().map(|at| at.load(Ordering::Relaxed)));
            if let Some((_, place)) = times.zip(0..).min() {
                open.0.remove(place).1.abort();
            }
        }

        let activity = Arc::new(AtomicU64::new(world.instant().0));
        open.0.push((Arc::downgrade(&activity), world.spawn(name, converse(socket, LastActivity(activity)))));
    }
}
