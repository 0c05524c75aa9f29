//! Members of classic groups.

use std::sync::Arc;

use bytes::Bytes;
use odradek_common::rng::Rng;
use odradek_wire::join_group_request::JoinGroupRequestProtocol;

use crate::coordinator::Ticket;
use crate::group::records::Protocols;

/// A member of a classic group.
#[derive(Clone, Debug)]
pub struct ClassicMember {
    pub id: Arc<str>,
    /// The `group.instance.id` of a static member (KIP-345).
    pub instance_id: Option<Arc<str>>,
    pub client_id: String,
    pub client_host: String,
    pub rebalance_timeout_ms: i32,
    pub session_timeout_ms: i32,
    pub protocols: Protocols,
    pub assignment: Bytes,
    /// The JoinGroup that waits for its response.
    pub awaiting_join: Option<Ticket>,
    /// The SyncGroup that waits for its response.
    pub awaiting_sync: Option<Ticket>,
    /// True until the member's first join phase completes or, for a static member, its ID is replaced.
    pub is_new: bool,
}

impl ClassicMember {
    pub fn matches(&self, requested: &[JoinGroupRequestProtocol]) -> bool {
        self.protocols.len() == requested.len()
            && (self.protocols.iter().zip(requested))
                .all(|((name, metadata), other)| other.name == **name && *metadata == other.metadata)
    }

    /// Returns the member's metadata for `protocol`, or empty bytes if the member does not support it.
    pub fn metadata(&self, protocol: &str) -> Bytes {
        let offered = self.protocols.iter().find(|(name, _)| &**name == protocol);
        offered.map(|(_, metadata)| metadata.clone()).unwrap_or_default()
    }

    /// Returns true if the member is exempt from the session timeout, because it cannot send heartbeats while it waits
    /// for a response. A new member is not exempt, or it could stay in the group forever.
    pub fn is_excused(&self) -> bool {
        !self.is_new && (self.awaiting_join.is_some() || self.awaiting_sync.is_some())
    }
}

/// Copies the protocols out of a request, so that the group does not keep the request's buffer alive.
pub fn protocols(requested: &[JoinGroupRequestProtocol]) -> Protocols {
    let copied = |protocol: &JoinGroupRequestProtocol| {
        (Arc::from(protocol.name.as_str()), Bytes::copy_from_slice(&protocol.metadata))
    };
    requested.iter().map(copied).collect()
}

/// Generates a member ID of the form `prefix-UUID`, as Kafka does.
pub fn new_member_id(prefix: &str, rng: &mut dyn Rng) -> Arc<str> {
    format!("{prefix}-{}", uuid::Builder::from_random_bytes(rng.bytes16()).into_uuid()).into()
}
