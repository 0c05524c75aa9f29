//! The client of a connection, and the context that its requests carry.

mod refused_writes;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use odradek_common::security::Identity;
use odradek_wire::Str;

/// The client of a request. Forwarded requests carry it along.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RequestContext {
    /// Unique within the process.
    pub connection: u64,
    pub identity: Identity,
    /// The client has logged in, or has shown a certificate.
    pub is_authenticated: bool,
    /// The name of the listener that received the request.
    pub listener: Arc<str>,
    pub peer: SocketAddr,
    /// Empty if the client sends none.
    pub client_id: Str,
    /// From ApiVersions (KIP-511), once the client has sent it.
    pub software_name: Option<Str>,
    pub software_version: Option<Str>,
}

/// The client of one connection, as far as its requests describe it.
pub struct Client {
    pub(crate) context: Arc<RequestContext>,
}

impl Client {
    pub fn new(listener: Arc<str>, peer: SocketAddr) -> Self {
        static CONNECTIONS: AtomicU64 = AtomicU64::new(0);
        let context = RequestContext {
            connection: CONNECTIONS.fetch_add(1, Ordering::Relaxed),
            identity: Identity::anonymous(),
            is_authenticated: false,
            listener,
            peer,
            client_id: Str::default(),
            software_name: None,
            software_version: None,
        };
        Self { context: Arc::new(context) }
    }

    /// The context of a request with this client id. Requests share it until the id changes.
    pub(super) fn context(&mut self, client_id: Option<&Str>) -> Arc<RequestContext> {
        let client_id = client_id.map_or("", |id| id.as_str());
        if self.context.client_id != *client_id {
            Arc::make_mut(&mut self.context).client_id = Str::from(client_id);
        }
        self.context.clone()
    }
}
