//! Refuses calls that are meant for another controller or cluster, and closes their connections.
//!
//! When pods or containers restart with each other's addresses, a name can lead to the wrong node for a few seconds. The
//! caller's channel would keep that connection for ever. Once it is closed, the channel resolves the name again.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use odradek_common::seeded_bugs::{Bug, active};
use odradek_node::grpc::Addressee;
use odradek_node::world::{BoxFuture, SocketReader};
use odradek_node::{Shutdown, World};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, ReadBuf};
use tonic::Status;
use tonic::codegen::http::Request;

use crate::raft::RaftNode;
use crate::raft::types::NodeId;
use crate::security::ListenerConnection;

/// How long a misdirected connection stays open, so that the refusal is sent. It also paces the caller's reconnections.
const CLOSE_DELAY: Duration = Duration::from_millis(200);

/// Compares the [`Addressee`] of each call with this controller. Cheap to clone.
#[derive(Clone)]
pub struct AddresseeCheck {
    world: World,
    cluster_id: Arc<str>,
    id: NodeId,
    called_at: Arc<AtomicU64>,
}

impl AddresseeCheck {
    pub fn new(world: &World, node: &RaftNode, cluster_id: Arc<str>) -> Self {
        Self { world: world.clone(), cluster_id, id: node.identity.id, called_at: node.called_at.clone() }
    }

    /// Accepts a call that names this controller, its cluster, or nobody. It runs before authentication, which would
    /// refuse a node of another cluster without closing its connection.
    pub(super) fn check<B>(&self, request: &Request<B>, connection: &ListenerConnection) -> Result<(), Status> {
        let Some(Addressee { cluster_id, controller }) = Addressee::of(request.headers()) else { return Ok(()) };
        let refusal = match controller {
            _ if cluster_id != &*self.cluster_id => Status::failed_precondition(format!(
                "the controller at this address does not belong to cluster {cluster_id}: check `controller.quorum.voters`"
            )),
            Some(id) if id != self.id && !active(Bug::RemovedMemberVotes) => {
                Status::not_found(format!("controller {} answers at the address of controller {id}", self.id))
            }
            Some(_) => {
                self.called_at.fetch_max(self.world.instant().0, Ordering::Relaxed);
                return Ok(());
            }
            None => return Ok(()),
        };

        tracing::warn!(
            event = "listener.wrong_node", recurring = "", grace_ms = 5_000, peer = %connection.peer,
            reason = refusal.message(), remedy = "check controller.quorum.voters on that node, and the DNS records",
            "a node that wants another controller has reached this one"
        );
        connection.misdirected.cancel();
        // A registration names its cluster too, and is refused with the error that stops a misconfigured broker.
        if request.uri().path().ends_with("/RegisterBroker") { Ok(()) } else { Err(refusal) }
    }
}

/// Wraps the read half of a gRPC connection, and aborts it shortly after a misdirected call.
pub struct MisdirectionReader {
    reader: Box<dyn SocketReader>,
    /// Completes when the connection has to end, and is `None` afterwards. The mutex only makes the reader `Sync`.
    end: Mutex<Option<BoxFuture<()>>>,
}

impl MisdirectionReader {
    pub fn new(world: &World, reader: Box<dyn SocketReader>, misdirected: Shutdown) -> Self {
        let world = world.clone();
        let end = async move {
            misdirected.cancelled().await;
            world.sleep(CLOSE_DELAY).await;
        };
        Self { reader, end: Mutex::new(Some(Box::pin(end))) }
    }
}

impl AsyncRead for MisdirectionReader {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let end = self.end.get_mut();
        if end.as_mut().is_none_or(|end| end.as_mut().poll(cx).is_ready()) {
            *end = None;
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        Pin::new(&mut *self.reader).poll_read(cx, buffer)
    }
}
