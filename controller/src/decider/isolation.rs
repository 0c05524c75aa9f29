//! Makes the active controller step down if it is cut off, although Raft's outgoing connections keep it the leader.

use std::io;
use std::time::Duration;

use futures::future::join_all;
use odradek_common::time::Instant;
use odradek_controller_core::Decider;
use odradek_metadata::Endpoint;
use odradek_node::World;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::raft::RaftNode;

/// The pause between the attempts of an unreachable controller to transfer its leadership.
const STEP_DOWN_INTERVAL: Duration = Duration::from_secs(4);
/// The pause between two probes of silent brokers. If they reach no controller at all, the leadership returns to one that
/// has just probed, which then fences them.
const PROBE_INTERVAL: Duration = Duration::from_secs(60);
/// It is shorter than the time for which the decider postpones the fencing.
const PROBE_TIMEOUT: Duration = Duration::from_millis(700);
const PROBED_BROKERS_MAX: usize = 3;

/// Paces this controller's attempts to step down. It outlives each leadership.
#[derive(Default)]
pub(super) struct IsolationWatcher {
    next_step_down: Instant,
    next_probe: Instant,
}

impl IsolationWatcher {
    /// Call this after each tick of the decider.
    pub fn check(&mut self, world: &World, node: &RaftNode, decider: &Decider, now: Instant) {
        if now >= self.next_step_down && decider.is_unreachable(now) {
            self.next_step_down = now + STEP_DOWN_INTERVAL;
            let node = node.clone();
            world.spawn("step down", async move { node.step_down().await });
        }

        let missed = decider.missed_brokers(now);
        if now >= self.next_probe && !missed.is_empty() {
            self.next_probe = now + PROBE_INTERVAL;
            let endpoints = missed.iter().take(PROBED_BROKERS_MAX).flat_map(|broker| broker.endpoints.iter().cloned());
            world.spawn("broker probe", step_down_if_running(world.clone(), node.clone(), endpoints.collect()));
        }
    }
}

async fn step_down_if_running(world: World, node: RaftNode, endpoints: Vec<Endpoint>) {
    let probes = endpoints.iter().map(|endpoint| world.timeout(PROBE_TIMEOUT, hang_up(&world, endpoint)));
    if join_all(probes).await.iter().any(|probe| matches!(probe, Ok(Ok(())))) {
        node.step_down().await;
    }
}

/// Closes its side of a new connection, and waits until the broker does the same. The operating system would accept the
/// connection for a frozen process too.
async fn hang_up(world: &World, endpoint: &Endpoint) -> io::Result<()> {
    let mut socket = world.net.connect(&endpoint.host, endpoint.port).await?;
    socket.writer.shutdown().await?;
    socket.reader.read(&mut [0]).await.map(drop)
}
