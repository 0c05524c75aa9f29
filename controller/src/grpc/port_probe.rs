//! Distinguishes a dead broker process from a broken connection.
//!
//! When a liveness stream ends, the broker gets a grace period to reconnect. But when a process dies its listening
//! socket closes, and the operating system refuses connections to that port within a millisecond. A refused connection
//! counts only if the same port accepted one while the stream was open, because controllers may be unable to reach the
//! address that a broker advertises.
//!
//! A broker whose port drops all packets still sends heartbeats. All its listeners are therefore probed while another
//! broker reports it as unresponsive. A listener's silence counts only if most other brokers answer on the same listener.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use odradek_common::{BrokerEpoch, BrokerId};
use odradek_controller_core::StreamId;
use odradek_metadata::{BrokerRegistration, Endpoint, Image};
use odradek_node::world::Socket;
use odradek_node::{Backoff, World};
use tokio::io::AsyncReadExt;

use crate::decider::DeciderHandle;
use crate::raft::view::MetadataView;

/// The timeout of one connection attempt. A host that is down does not even refuse the connection.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// The number of connection attempts after a liveness stream ends. A dying process closes its sockets one by one, and
/// accepts connections until it closes the listening socket. The pauses add up to about the broker's default grace
/// period.
const ATTEMPTS: usize = 8;
/// Starts shorter than any of `Backoff`'s presets, because it delays a failover.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(256));

/// A port is silent if this many connection attempts in a row time out.
const SILENT_ATTEMPTS: usize = 4;
/// The most other brokers with which a silent one is compared.
const COMPARED_MAX: usize = 3;

/// Probes one broker's port during and after one liveness stream.
#[derive(Clone)]
pub(super) struct PortProbe {
    world: World,
    view: Arc<MetadataView>,
    is_checked: bool,
    was_reachable: Arc<AtomicBool>,
    is_checking_silence: Arc<AtomicBool>,
}

impl PortProbe {
    pub fn new(world: World, view: Arc<MetadataView>) -> Self {
        Self { world, view, is_checked: false, was_reachable: Arc::default(), is_checking_silence: Arc::default() }
    }

    /// Checks in the background whether this controller can reach the broker's port at all. Does nothing after the
    /// first call that finds the broker registered.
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

    /// Probes the broker's port after its liveness stream has ended, and notifies the decider if the port refuses a
    /// connection.
    pub fn watch(&self, decider: DeciderHandle, broker: BrokerId, stream: StreamId) {
        // All streams end when this controller loses leadership, which says nothing about the brokers.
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

    /// Probes the ports of a broker that another one reports, and notifies the decider if one of them is silent.
    pub fn check_silence(self, decider: DeciderHandle, broker: BrokerId, epoch: BrokerEpoch) {
        let image = self.view.image();
        let Some(own) = image.broker(broker).map(|broker| broker.endpoints.clone()) else { return };
        if self.is_checking_silence.swap(true, Ordering::Relaxed) {
            return;
        }
        let others = image.alive_brokers().filter(|other| other.id != broker).take(COMPARED_MAX);
        let others = Vec::from_iter(others.flat_map(|other| other.endpoints.iter().cloned()));
        self.world.clone().spawn("port silence", async move {
            if has_silent_listener(&self.world, &own, &others).await {
                // If this controller is no longer active, its successor decides.
                let _ = decider.decide(move |decider, context| decider.port_silent(context, broker, epoch)).await;
            }
            self.world.sleep(CONNECT_TIMEOUT).await;
            self.is_checking_silence.store(false, Ordering::Relaxed);
        });
    }

    fn address(&self, broker: BrokerId) -> Option<(String, u16)> {
        let image = self.view.image();
        let endpoint = image.broker(broker)?.endpoints.first()?;
        Some((endpoint.host.clone(), endpoint.port))
    }
}

/// Returns true if a process accepts connections at the broker's first endpoint, and no other broker has registered
/// that address.
pub(super) async fn is_served(world: &World, image: &Image, broker: &BrokerRegistration) -> bool {
    let Some(Endpoint { host, port, .. }) = broker.endpoints.first() else { return false };
    let mut others = image.brokers().filter(|other| other.id != broker.id).flat_map(|other| &other.endpoints);
    !others.any(|other| other.host == *host && other.port == *port) && connect(world, host, *port).await.is_ok()
}

/// Returns true as soon as the port refuses a connection, or false after `ATTEMPTS` attempts without a refusal.
async fn becomes_refused(world: &World, host: &str, port: u16) -> bool {
    let mut backoff = BACKOFF;
    for _ in 0..ATTEMPTS {
        let pause = backoff.next_pause();
        match connect(world, host, port).await {
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => return true,
            Err(_) => world.sleep(pause).await,
            // The peer resets the connection when its listening socket closes, which ends the pause early.
            Ok(mut socket) => drop(world.timeout(pause, socket.reader.read_u8()).await),
        }
    }
    false
}

async fn has_silent_listener(world: &World, own: &[Endpoint], others: &[Endpoint]) -> bool {
    join_all(own.iter().map(|endpoint| is_silent(world, endpoint, others))).await.contains(&true)
}

/// Returns true if `endpoint` keeps timing out, although most of the `others` with the same listener name answer.
async fn is_silent(world: &World, endpoint: &Endpoint, others: &[Endpoint]) -> bool {
    for _ in 0..SILENT_ATTEMPTS {
        if failure_of(world, endpoint).await != Some(io::ErrorKind::TimedOut) {
            return false;
        }
    }
    let alike = others.iter().filter(|other| other.listener == endpoint.listener);
    let failures = join_all(alike.map(|other| failure_of(world, other))).await;
    let answers = failures.iter().filter(|failure| matches!(failure, None | Some(io::ErrorKind::ConnectionRefused)));
    2 * answers.count() > failures.len()
}

async fn failure_of(world: &World, endpoint: &Endpoint) -> Option<io::ErrorKind> {
    connect(world, &endpoint.host, endpoint.port).await.err().map(|error| error.kind())
}

async fn connect(world: &World, host: &str, port: u16) -> io::Result<Socket> {
    world.timeout(CONNECT_TIMEOUT, world.net.connect(host, port)).await?
}

#[cfg(test)]
mod tests {
    use odradek_common::config::SecurityProtocol;
    use odradek_common::time::{Instant, Now};
    use odradek_node::world::{BoxFuture, Clock, Listener, Net};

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

    /// Drops the packets to these addresses. All others answer, with a refusal.
    struct Firewall(&'static [(&'static str, u16)]);

    impl Net for Firewall {
        fn bind(&self, _: &str, _: u16) -> BoxFuture<io::Result<Box<dyn Listener>>> {
            unreachable!("a probe only connects")
        }

        fn connect(&self, host: &str, port: u16) -> BoxFuture<io::Result<Socket>> {
            let is_dropped = self.0.iter().any(|dropped| dropped.0 == host && dropped.1 == port);
            let kind = if is_dropped { io::ErrorKind::TimedOut } else { io::ErrorKind::ConnectionRefused };
            Box::pin(async move { Err(kind.into()) })
        }
    }

    #[tokio::test]
    async fn a_silent_listener_counts_if_the_other_brokers_answer_on_it() {
        let endpoints = |host: &str| {
            [("CLIENTS", 9092), ("INTERNAL", 9094)].map(|(listener, port)| Endpoint {
                listener: listener.to_owned(),
                host: host.to_owned(),
                port,
                security_protocol: SecurityProtocol::Plaintext,
            })
        };
        let others = [endpoints("b"), endpoints("c")].concat();
        for (firewall, expected) in [
            (Firewall(&[]), false),
            (Firewall(&[("a", 9094)]), true),
            (Firewall(&[("a", 9092), ("b", 9092), ("c", 9092)]), false),
            (Firewall(&[("a", 9092), ("b", 9092), ("c", 9092), ("a", 9094)]), true),
            (Firewall(&[("a", 9094), ("b", 9094)]), false),
        ] {
            let dropped = firewall.0;
            let world = World { net: Arc::new(firewall), ..World::real() };
            assert_eq!(has_silent_listener(&world, &endpoints("a"), &others).await, expected, "{dropped:?}");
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
