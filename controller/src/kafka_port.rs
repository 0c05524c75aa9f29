//! Kafka's protocol on the controller's gRPC port, for `--bootstrap-controller` (KIP-919) and for diagnostics.
//!
//! The first byte of a connection selects the protocol. A Kafka frame begins with its length, whose first byte is zero for every
//! request that is served here. HTTP/2 begins with `PRI`. The requests concern this process only, so they need no majority.

mod requests;

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use odradek_common::config::ControllerConfig;
use odradek_node::World;
use odradek_node::connection::{receive_frame, send_parts};
use odradek_node::world::{BoxFuture, Listener, Socket};
use tokio::io::AsyncReadExt;
use tokio::sync::{Mutex, Semaphore};

use self::requests::KafkaRequests;
use crate::raft::RaftNode;

/// Only operators' tools connect.
const CONNECTIONS_MAX: usize = 64;
const REQUEST_BYTES_MAX: usize = 64 * 1024;
/// Clients of both protocols send first.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(30);
/// The time for one request, with the wait before it. Kafka's `connections.max.idle.ms` has the same default.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(600);
/// The interval of the check whether the client of a long request has left.
const DISCONNECT_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Returns a listener that accepts the gRPC connections, and serves the Kafka connections while its owner waits in `accept`.
pub fn share(
    listener: Box<dyn Listener>,
    world: &World,
    config: &ControllerConfig,
    cluster_id: &str,
    node: &RaftNode,
) -> Box<dyn Listener> {
    let requests = KafkaRequests {
        world: world.clone(),
        node: node.clone(),
        node_id: config.node_id.0,
        voters: config.voters.clone(),
        cluster_id: cluster_id.into(),
    };
    let server = Arc::new(KafkaServer { world: world.clone(), requests, permits: Semaphore::new(CONNECTIONS_MAX) });
    Box::new(SharedListener { listener, server, connections: Mutex::default() })
}

struct SharedListener {
    listener: Box<dyn Listener>,
    server: Arc<KafkaServer>,
    /// These are not tasks: a new Raft connection must not wait for a worker, and all of them end with the listener.
    connections: Mutex<FuturesUnordered<BoxFuture<Option<Socket>>>>,
}

impl Listener for SharedListener {
    fn accept(&self) -> Pin<Box<dyn Future<Output = io::Result<Socket>> + Send + '_>> {
        Box::pin(async move {
            let mut connections = self.connections.lock().await;
            loop {
                tokio::select! {
                    biased;
                    Some(routed) = connections.next() => if let Some(socket) = routed {
                        return Ok(socket);
                    },
                    accepted = self.listener.accept() => connections.push(Box::pin(self.server.clone().route(accepted?))),
                }
            }
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

struct KafkaServer {
    world: World,
    requests: KafkaRequests,
    permits: Semaphore,
}

impl KafkaServer {
    /// Serves a Kafka connection to its end, and returns any other.
    async fn route(self: Arc<Self>, mut socket: Socket) -> Option<Socket> {
        let first = self.world.timeout(FIRST_BYTE_TIMEOUT, socket.read_u8()).await.ok()?.ok()?;
        socket.reader = Box::new(io::Cursor::new([first]).chain(socket.reader));
        if first != 0 {
            return Some(socket);
        }
        let _permit = self.permits.try_acquire().ok()?;
        loop {
            if let Err(error) = self.world.timeout(EXCHANGE_TIMEOUT, self.exchange(&mut socket)).await.ok()? {
                tracing::debug!(peer = %socket.peer, %error, "closed a Kafka connection");
                return None;
            }
        }
    }

    async fn exchange(&self, socket: &mut Socket) -> anyhow::Result<()> {
        let frame = receive_frame(&mut *socket.reader, REQUEST_BYTES_MAX).await?;
        let disconnected = async {
            while !socket.writer.is_closed_by_peer() {
                self.world.sleep(DISCONNECT_CHECK_INTERVAL).await;
            }
        };
        let response = tokio::select! {
            biased;
            response = self.requests.handle(frame) => response,
            () = disconnected => anyhow::bail!("the client left before the response"),
        };
        if let Err(error) = &response {
            tracing::warn!(
                event = "listener.wrong_protocol", recurring = "Kafka", peer = %socket.peer, %error,
                remedy = "give this client the address of a broker",
                "a Kafka client sends requests that a controller does not serve"
            );
        }
        Ok(send_parts(&mut *socket.writer, &response?).await?)
    }
}
