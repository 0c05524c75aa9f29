//! Accepts the connections of one listener, within the limits, and starts a task for each. It never waits for a client.

use std::net::SocketAddr;
use std::sync::Arc;

use odradek_node::world::Socket;

use super::address_rates::AddressRates;
use super::authenticator::AdmittedClient;
use super::connection::{Connection, ConnectionEnd};
use super::frame_reader::ReadError;
use super::limits::{ConnectionSlot, Connections};
use super::{BoundListener, health};
use crate::api::counters::{CountedConnection, ListenerCounters};
use crate::api::{Api, Client};
use crate::memory::{RequestMemory, ResponseMemory};

pub(super) struct Acceptor {
    pub api: Arc<Api>,
    pub memory: (RequestMemory, ResponseMemory),
    pub connections: Arc<Connections>,
    pub rates: Arc<AddressRates>,
    pub bound: BoundListener,
}

impl Acceptor {
    pub async fn run(self) {
        let counters = self.api.counters.listener(&self.bound.name);
        loop {
            self.connections.wait_for_room(&self.bound.name).await;
            self.admit(self.api.world.accept(&*self.bound.listener, &self.bound.name).await, &counters);
        }
    }

    fn admit(&self, socket: Socket, counters: &Arc<ListenerCounters>) {
        let peer = socket.peer;
        if let Err(throttle_time) = self.rates.admit(peer) {
            counters.throttled.increment();
            tracing::warn!(
                event = "connections.over_quota", recurring = "", %peer,
                remedy = "find the client that reconnects in a loop, or raise the quota",
                "connections are closed: their address exceeds its connection_creation_rate"
            );
            return self.rates.close_later(socket, throttle_time);
        }

        let Some(slot) = self.connections.open(peer.ip(), &self.bound.name) else {
            counters.refused.increment();
            tracing::warn!(
                event = "connections.refused", recurring = "", %peer,
                remedy = "find the client that leaks connections, or raise the limit",
                "connections are closed: their address has reached max.connections.per.ip"
            );
            return;
        };
        self.serve(socket, slot, counters.open());
    }

    fn serve(&self, socket: Socket, slot: ConnectionSlot, counted: CountedConnection) {
        let id = slot.id;
        let peer = socket.peer;
        let listener = self.bound.name.clone();
        let api = self.api.clone();
        let memory = self.memory.clone();
        let world = &self.api.world;
        // A plaintext connection gets its own kind of task, so that its future needs no space for the TLS and SASL
        // handshakes.
        let task = match self.bound.authenticator.clone() {
            None => {
                let admitted =
                    AdmittedClient { socket, client: Client::new(listener.clone(), peer), session: None, lease: None };
                let mut connection = Connection::new(api, memory, slot.activity.clone(), admitted);
                world.spawn_serving("connection", async move {
                    let _held = (slot, counted);
                    let ended = connection.run().await;
                    drop(connection);
                    log_end(&listener, peer, ended);
                })
            }
            Some(authenticator) => world.spawn_serving("connection", async move {
                let _counted = counted;
                let Some(mut admitted) = Box::pin(authenticator.admit(&api, socket)).await else { return };
                // Revoking the credentials' lease aborts this task, so that it need not check the lease between
                // requests.
                let lease = admitted.lease.take().inspect(|lease| {
                    let end = slot.ender();
                    lease.on_revoked(move |_| end());
                });
                // A SASL session holds its current lease itself, and the first lease must not outlive a
                // re-authentication.
                let _lease = lease.filter(|_| admitted.session.is_none());
                let ended = Connection::new(api, memory, slot.activity.clone(), admitted).run().await;
                drop(slot);
                log_end(&listener, peer, ended);
            }),
        };
        self.connections.set_task(id, task);
    }
}

fn log_end(listener: &str, peer: SocketAddr, ended: ConnectionEnd) {
    match ended {
        ConnectionEnd::Read(ReadError::Frame(error)) => health::log_bad_frame(listener, peer, &error),
        ConnectionEnd::Read(ReadError::Stalled { .. }) => health::log_stalled(listener, peer, &ended),
        ConnectionEnd::Write(ref error) if error.kind() == std::io::ErrorKind::TimedOut => {
            health::log_stalled(listener, peer, &ended);
        }
        ended => tracing::debug!(%peer, %ended, "a connection ended"),
    }
}
