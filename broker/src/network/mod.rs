//! The network layer: listeners with their TLS and SASL, connections and frames. `schema_registry` is the HTTP server
//! of the schema registry.
//!
//! Apart from authentication, this module looks into a Kafka request only to measure it, and to decide when and whether
//! to start it. It passes the frame to `api::Api::handle` and sends the response. Received bytes are untrusted, and an
//! invalid frame closes only its own connection.

mod acceptor;
mod address_rates;
mod authenticator;
mod connection;
mod departure;
mod frame_body;
mod frame_reader;
mod health;
mod limits;
mod meter;
mod probe;
mod reauthentication;
mod schema_registry;
mod sending;
#[cfg(test)]
mod stepped_clock;
mod write_timeout;

use std::io;
use std::sync::Arc;

use odradek_common::config::HostPort;
use odradek_node::World;
use odradek_node::log::LogWatch;
use odradek_node::world::{Listener, TaskHandle};

use self::acceptor::Acceptor;
use self::address_rates::AddressRates;
pub use self::authenticator::ListenerAuthenticator;
use self::limits::Connections;

use crate::api::{Api, quota_windows};
use crate::memory::{RequestMemory, ResponseMemory};

/// A listener whose socket is bound. Clients wait in the kernel's backlog until `Network::serve` accepts them.
pub struct BoundListener {
    /// The listener's name, such as `PLAINTEXT`.
    pub name: Arc<str>,
    pub port: u16,
    listener: Box<dyn Listener>,
    /// The listener's TLS and SASL, or `None` for PLAINTEXT.
    authenticator: Option<Arc<ListenerAuthenticator>>,
}

/// Binds a port, so that clients wait rather than fail while the broker starts.
pub async fn bind(
    world: &World,
    name: &str,
    address: &HostPort,
    backlog: u32,
    authenticator: Option<Arc<ListenerAuthenticator>>,
) -> io::Result<BoundListener> {
    let listener = world.net.bind_with_backlog(&address.host, address.port, backlog).await?;
    let port = listener.local_addr()?.port();
    Ok(BoundListener { name: name.into(), port, listener, authenticator })
}

/// The open listeners and connections.
pub struct Network {
    tasks: Vec<TaskHandle>,
    connections: Arc<Connections>,
    _health: LogWatch,
}

impl Network {
    /// Starts to accept connections and to serve them.
    pub fn serve(world: &World, api: &Arc<Api>, listeners: Vec<BoundListener>) -> Self {
        let config = &api.config.network;
        let names: Vec<Arc<str>> = listeners.iter().map(|listener| listener.name.clone()).collect();
        let own = Arc::downgrade(api);
        let log_files = move || own.upgrade().map_or(0, |api| api.replicas.files_wanted());
        let connections = Connections::new(world.clone(), api.live.clone(), &names, log_files);
        let limits = world.spawn("connection limits", connections.clone().follow());

        let request_bytes = config.queued_request_bytes_max.unwrap_or(config.request_memory());
        let requests = RequestMemory::new(request_bytes, api.config.memory.control_request_bytes);
        api.counters.memory.get_or_init(|| requests.clone());
        let memory = (requests, ResponseMemory::new(config.request_memory()));

        let rates = Arc::new(AddressRates::new(world.clone(), api.cache.clone(), quota_windows(&api.config)));
        let acceptors = listeners.into_iter().map(|bound| {
            let acceptor = Acceptor {
                api: api.clone(),
                memory: memory.clone(),
                connections: connections.clone(),
                rates: rates.clone(),
                bound,
            };
            world.spawn("acceptor", acceptor.run())
        });
        let tasks = acceptors.chain([limits]).collect();
        Self { tasks, _health: health::watch(world, connections.clone(), names, memory), connections }
    }

    /// Starts the schema registry's HTTP server on `listener`.
    pub fn serve_schema_registry(&mut self, api: &Arc<Api>, listener: BoundListener) {
        self.tasks.push(api.world.spawn("registry acceptor", schema_registry::serve(api.clone(), listener)));
    }

    /// Returns true if a Kafka client that has sent a request is still connected. Other brokers do not count.
    pub fn has_clients(&self) -> bool {
        self.connections.has_clients()
    }

    /// Closes every listener and connection. Unsent responses are lost.
    pub fn stop(&self) {
        self.tasks.iter().for_each(TaskHandle::abort);
        self.connections.stop();
    }
}
