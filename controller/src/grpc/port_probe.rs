//! Tells a dead broker process from a broken connection.
//!
//! When a liveness stream ends, a broker whose connection broke gets time to come back. A process that dies takes its listening
//! socket with it, and its system then refuses connections to that port, which shows within a millisecond. A refusal counts only
//! if the same port accepted a connection while the stream was open, because controllers may be unable to reach the address that
//! a broker advertises.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use odradek_common::BrokerId;
use odradek_controller_core::StreamId;
use odradek_metadata::{BrokerRegistration, Endpoint, Image};
use odradek_node::world::Socket;
use odradek_node::{Backoff, World};
use tokio::io::AsyncReadExt;

use crate::decider::DeciderHandle;
use crate::raft::view::MetadataView;

/// The limit of one connection attempt. A machine that is gone does not answer.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// The attempts after the end of a stream. A process closes its sockets one after another, and accepts connections until it closes
/// the listening one. The broker's usual grace has passed after the last attempt.
const ATTEMPTS: usize = 8;
/// Shorter than any preset, because a failover waits for it.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(256));

/// Probes one broker's port during and after one liveness stream.
pub(super) struct PortProbe {
    world: World,
    view: Arc<MetadataView>,
    is_checked: bool,
    was_reachable: Arc<AtomicBool>,
}

impl PortProbe {
    pub fn new(world: World, view: Arc<MetadataView>) -> Self {
        Self { world, view, is_checked: false, was_reachable: Arc::default() }
    }

    /// Finds out whether this controller can reach the broker's port at all. Only the first call for a registered broker counts.
    pub fn check_reachable(&mut self, broker: BrokerId) {
        if self.is_checked {
            return;
        }
        let Some((host, port)) = self.address(broker) else { return };
        self.is_checked = true;
        let world = self.world.clone();
        let was_reachable = self.was_reachable.clone();
        self.world.spawn("port probe", async move {
            if connect(&world, &host, port).await.is_ok() {
                was_reachable.store(true, Ordering::Relaxed);
            }
        });
    }

    /// Called when the stream has ended. Notifies the decider once the port refuses connections.
    pub fn watch(&self, decider: DeciderHandle, broker: BrokerId, stream: StreamId) {
        // All streams end with a leadership, and their ends then decide nothing.
        if !self.was_reachable.load(Ordering::Relaxed) || !decider.is_leader() {
            return;
        }
        let Some((host, port)) = self.address(broker) else { return };
        let world = self.world.clone();
        self.world.spawn("port watch", async move {
            if becomes_refused(&world, &host, port).await {
                decider.process_gone(broker, stream);
            }
        });
    }

    fn address(&self, broker: BrokerId) -> Option<(String, u16)> {
        let image = self.view.image();
        let endpoint = image.broker(broker)?.endpoints.first()?;
        Some((endpoint.host.clone(), endpoint.port))
    }
}

/// Whether a process accepts connections at a broker's address, which no other broker has registered.
pub(super) async fn is_served(world: &World, image: &Image, broker: &BrokerRegistration) -> bool {
    let Some(Endpoint { host, port, .. }) = broker.endpoints.first() else { return false };
    let mut others = image.brokers().filter(|other| other.id != broker.id).flat_map(|other| &other.endpoints);
    !others.any(|other| other.host == *host && other.port == *port) && connect(world, host, *port).await.is_ok()
}

/// Returns true as soon as the port refuses a connection, and false if it does not in any attempt.
async fn becomes_refused(world: &World, host: &str, port: u16) -> bool {
    let mut backoff = BACKOFF;
    for _ in 0..ATTEMPTS {
        let pause = backoff.next_pause();
        match connect(world, host, port).await {
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => return true,
            Err(_) => world.sleep(pause).await,
            // The system resets the connection when it closes the listening socket, which ends the pause early.
            Ok(mut socket) => drop(world.timeout(pause, socket.reader.read_u8()).await),
        }
    }
    false
}

async fn connect(world: &World, host: &str, port: u16) -> io::Result<Socket> {
    world.timeout(CONNECT_TIMEOUT, world.net.connect(host, port)).await?
}

#[cfg(test)]
mod tests {
    use odradek_common::time::{Instant, Now};
    use odradek_node::world::{BoxFuture, Clock};

    use super::*;

    /// No pause ever ends.
    struct StoppedClock;

    impl Clock for StoppedClock {
        fn now(&self) -> Now {
            Now::default()
        }

        fn sleep_until(&self, _: Instant) -> BoxFuture<()> {
            Box::pin(std::future::pending())
        }
    }

    #[tokio::test]
    async fn the_end_of_a_process_is_noticed_without_a_pause() {
        let real = World::real();
        let listener = real.net.bind("127.0.0.1", 0).await.expect("bound");
        let port = listener.local_addr().expect("an address").port();
        let dies = async move {
            let accepted = listener.accept().await.expect("the probe connects");
            drop((listener, accepted));
        };
        let world = World { clock: Arc::new(StoppedClock), ..real.clone() };
        let both = futures::future::join(becomes_refused(&world, "127.0.0.1", port), dies);
        assert_eq!(real.timeout(Duration::from_secs(60), both).await, Ok((true, ())));
    }
}
