//! Closes open connections whose peer certificate has been revoked, and reports problems with certificate revocation
//! lists (CRLs).
//!
//! Connections are tracked only if CRLs are configured. The watcher task verifies their chains again after each change
//! of the stores, so this adds no work to the request path.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use odradek_common::time::Timestamp;
use odradek_tls::{ClientTls, Handshake, HandshakeError, PathVerifier, ServerTls};
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;

use crate::problems::ProblemKind;
use crate::report_problem;
use crate::world::{DiskWork, Socket, SocketCutter, World};

type PeerChain = Arc<[CertificateDer<'static>]>;

/// A TLS server or client that may check certificate revocation lists.
pub trait RevocationSide {
    /// Returns the certificate verifier if it has revocation lists, and `None` otherwise.
    fn revoking(&self) -> Option<Arc<PathVerifier>>;
}

impl RevocationSide for ServerTls {
    fn revoking(&self) -> Option<Arc<PathVerifier>> {
        self.paths.clone().filter(|paths| paths.has_lists())
    }
}

impl RevocationSide for ClientTls {
    fn revoking(&self) -> Option<Arc<PathVerifier>> {
        Some(self.paths.clone()).filter(|paths| paths.has_lists())
    }
}

/// The open connections of one listener or dialer whose peers presented certificates, tracked so that they can be
/// closed on revocation.
#[derive(Default)]
pub(super) struct CertifiedPeers(Mutex<Vec<CertifiedPeer>>);

struct CertifiedPeer {
    address: SocketAddr,
    chain: PeerChain,
    accepted_at: Timestamp,
    /// The latest verifier that accepted the chain. It is recorded per connection because a handshake may finish after
    /// its verifier has been replaced.
    accepted_by: Weak<PathVerifier>,
    cutter: SocketCutter,
}

impl CertifiedPeers {
    /// Tracks a connection after a completed handshake. Does nothing without a `verifier` or a peer certificate, or if
    /// the socket has no `SocketCutter`.
    pub fn add(&self, world: &World, verifier: Option<Arc<PathVerifier>>, handshake: &Handshake, socket: &mut Socket) {
        let chain = handshake.peer_chain();
        let Some(verifier) = verifier.filter(|_| !chain.is_empty()) else { return };
        let Some(cutter) = socket.writer.cutter() else { return };
        let peer = CertifiedPeer {
            address: socket.peer,
            chain: chain.into(),
            accepted_at: world.timestamp(),
            accepted_by: Arc::downgrade(&verifier),
            cutter,
        };
        self.0.lock().push(peer);
    }

    /// Logs problems with the revocation lists, and closes the connections that a new `verifier` no longer accepts.
    /// Called periodically.
    pub async fn review(&self, world: &World, listener: &str, verifier: Option<Arc<PathVerifier>>) {
        report_lists(world, listener, verifier.as_deref());
        let mut peers = std::mem::take(&mut *self.0.lock());
        peers.retain(|peer| peer.cutter.is_open());
        if let Some(verifier) = verifier
            && peers.iter().any(|peer| peer.is_due(&verifier))
        {
            let listener = listener.to_owned();
            peers = world
                .spawn_blocking_on(DiskWork::Maintenance, move || without_revoked(peers, &verifier, &listener))
                .await;
        }
        self.0.lock().append(&mut peers);
    }
}

impl CertifiedPeer {
    fn is_due(&self, verifier: &Arc<PathVerifier>) -> bool {
        !std::ptr::eq(self.accepted_by.as_ptr(), Arc::as_ptr(verifier))
    }
}

/// Closes the connections whose certificates `verifier` no longer accepts, and returns the others. Blocks while it
/// verifies the signatures of each distinct chain.
fn without_revoked(mut peers: Vec<CertifiedPeer>, verifier: &Arc<PathVerifier>, listener: &str) -> Vec<CertifiedPeer> {
    let mut verdicts: BTreeMap<Vec<Vec<u8>>, Option<HandshakeError>> = BTreeMap::new();
    peers.retain_mut(|peer| {
        if !peer.is_due(verifier) {
            return true;
        }
        peer.accepted_by = Arc::downgrade(verifier);
        let verdict = verdicts.entry(peer.chain.iter().map(|der| der.to_vec()).collect());
        let Some(reason) = verdict.or_insert_with(|| verifier.withdrawal(&peer.chain, peer.accepted_at)) else {
            return true;
        };
        peer.cutter.cut();
        tracing::info!(
            event = "tls.connection_revoked", listener, peer = %peer.address, %reason,
            "closed a connection whose certificate is no longer accepted"
        );
        false
    });
    peers
}

fn report_lists(world: &World, listener: &str, verifier: Option<&PathVerifier>) {
    const REMEDY: &str = "put a current revocation list (CRL) of each trusted CA into a file of ssl.crl.location, for \
                          example with `odradek cert revoke --refresh`; no restart is needed";
    let problems = verifier.map(|verifier| verifier.list_problems(world.timestamp())).unwrap_or_default();
    let Some(first) = problems.first() else {
        return world.problems.end(ProblemKind::TlsRevocationList, listener, "each CA has a current revocation list");
    };
    let more = problems.len() - 1;
    if first.is_refusing {
        report_problem!(
            world,
            ERROR,
            ProblemKind::TlsRevocationList,
            ongoing = listener,
            [listener, more],
            remedy = REMEDY,
            "revocation cannot be checked: {}",
            first.text
        );
    } else {
        report_problem!(
            world,
            WARN,
            ProblemKind::TlsRevocationList,
            ongoing = listener,
            [listener, more],
            remedy = REMEDY,
            "a revocation list needs attention: {}",
            first.text
        );
    }
}
