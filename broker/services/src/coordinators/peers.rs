//! Sends Kafka requests to other brokers, over one connection per broker. Requests are pipelined: one is sent without
//! waiting for earlier responses.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use odradek_common::BrokerId;
use odradek_metadata::Endpoint;
use odradek_node::connection::{RequestSender, ResponseReceiver, decode_response};
use odradek_node::{Connection, World};
use odradek_wire::Request;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use crate::metadata::MetadataCache;

/// Connections to the inter-broker listeners of the cluster's brokers. Each is opened when it is first needed.
pub struct Peers {
    world: World,
    cache: MetadataCache,
    listener: String,
    client_id: String,
    peers: Mutex<BTreeMap<BrokerId, Arc<Peer>>>,
}

#[derive(Default)]
struct Peer {
    /// Locked while a connection is opened or a request is sent.
    link: tokio::sync::Mutex<Option<Link>>,
}

/// An open connection.
struct Link {
    endpoint: Endpoint,
    requests: RequestSender,
    /// The channels on which callers wait for their responses, in request order.
    waiting: mpsc::UnboundedSender<oneshot::Sender<io::Result<Bytes>>>,
    has_ended: Arc<AtomicBool>,
}

impl Peers {
    pub fn new(world: World, cache: MetadataCache, listener: String, local: BrokerId) -> Self {
        let client_id = format!("broker-{local}-coordinators");
        Self { world, cache, listener, client_id, peers: Mutex::default() }
    }

    /// Sends a request and waits for its response, for at most `timeout` in total.
    pub async fn call<R: Request>(
        &self,
        broker: BrokerId,
        version: i16,
        request: &R,
        timeout: Duration,
    ) -> io::Result<R::Response> {
        let peer = {
            let mut peers = self.peers.lock();
            peers.entry(broker).or_default().clone()
        };

        let mut ended = None;
        let call = async {
            let (correlation_id, answer) = {
                let mut slot = peer.link.lock().await;
                // Take the link out while it is in use, so that a cancelled call cannot leave behind a connection with
                // half a request.
                let mut link = self.link(slot.take(), broker, timeout).await?;
                ended = Some(link.has_ended.clone());
                let (sender, receiver) = oneshot::channel();
                let correlation_id = link.requests.send(version, request).await?;
                if link.waiting.send(sender).is_err() {
                    return Err(io::ErrorKind::ConnectionAborted.into());
                }
                *slot = Some(link);
                (correlation_id, receiver)
            };
            let frame = answer.await.unwrap_or_else(|_| Err(io::ErrorKind::ConnectionAborted.into()))?;
            decode_response::<R>(frame, version, correlation_id)
        };

        let answered = self.world.timeout(timeout, call).await;
        answered.unwrap_or_else(|_| {
            // Make the next call open a new connection, instead of waiting for this overdue response.
            if let Some(ended) = ended {
                ended.store(true, Ordering::Relaxed);
            }
            Err(io::ErrorKind::TimedOut.into())
        })
    }

    /// Returns a connection to the broker's current address: `link` if it is still usable, and otherwise a new one.
    async fn link(&self, link: Option<Link>, broker: BrokerId, timeout: Duration) -> io::Result<Link> {
        let image = self.cache.image();
        let unknown = || io::Error::new(io::ErrorKind::NotFound, format!("broker {broker} is not alive"));
        let endpoint = image.endpoint(broker, &self.listener).cloned().ok_or_else(unknown)?;
        let is_usable = |link: &Link| !link.has_ended.load(Ordering::Relaxed) && link.endpoint == endpoint;
        if let Some(link) = link.filter(is_usable) {
            return Ok(link);
        }

        let connection =
            Connection::open_to_broker(&self.world, image.cluster_id(), broker, &endpoint, &self.client_id, timeout)
                .await?;
        let (requests, responses) = connection.split();
        let (waiting, receivers) = mpsc::unbounded_channel();
        let has_ended = Arc::new(AtomicBool::new(false));
        self.world.spawn_serving("answers of a broker", receive(responses, receivers, has_ended.clone()));
        Ok(Link { endpoint, requests, waiting, has_ended })
    }
}

/// Delivers responses until the connection ends, or the link is dropped and no response is outstanding.
async fn receive(
    mut responses: ResponseReceiver,
    mut waiting: mpsc::UnboundedReceiver<oneshot::Sender<io::Result<Bytes>>>,
    has_ended: Arc<AtomicBool>,
) {
    while let Some(next) = waiting.recv().await {
        let response = responses.receive_frame().await;
        let is_over = response.is_err();
        // The receiver is gone if the call was dropped.
        let _ = next.send(response);
        if is_over {
            break;
        }
    }
    has_ended.store(true, Ordering::Relaxed);
}
