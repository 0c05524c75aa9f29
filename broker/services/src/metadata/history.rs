//! Detects controllers whose metadata log has diverged from this broker's, such as after a restore from an old snapshot
//! (`docs/decisions/0027-one-history.md`).
//!
//! Calls to a controller carry the broker's position in the metadata log, if it has one. A controller with a different
//! history rejects them, except for a forwarded DescribeQuorum. The broker then continues with the metadata that it
//! has, and keeps retrying. Recovering the quorum from that metadata ends the rejections.

use std::sync::Arc;

use odradek_common::config::HostPort;
use odradek_metadata::{LogPosition, MetadataCopy, proto};
use odradek_node::grpc::{self, Addressee};
use odradek_node::{World, log};
use odradek_proto::call::{OTHER_HISTORY_TRAILER, POSITION_HEADER};
use parking_lot::Mutex;
use prost::Message;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Request, Status};

/// This broker's position in the metadata log, which controllers check for divergence, and its published metadata.
/// Cheap to clone.
#[derive(Clone, Default)]
pub struct BrokerHistory(Arc<Mutex<HistoryState>>);

#[derive(Default)]
struct HistoryState {
    /// The cluster that this broker belongs to, once its log directories are open.
    cluster_id: Option<String>,
    /// The latest metadata log position that this broker has acted on, from its last run, its registration or the
    /// metadata stream.
    position: Option<LogPosition>,
    published: MetadataCopy,
}

impl BrokerHistory {
    pub fn set_cluster_id(&self, cluster_id: &str) {
        self.0.lock().cluster_id = Some(cluster_id.to_owned());
    }

    /// Returns a new channel to a controller, which controllers of other clusters refuse.
    pub fn channel(&self, world: &World, controller: &HostPort) -> Channel {
        let HostPort { host, port } = controller;
        let cluster_id = self.0.lock().cluster_id.clone();
        match cluster_id.as_deref() {
            Some(cluster_id) => Addressee { cluster_id, controller: None }.channel(world, host, *port),
            None => grpc::channel(world, host, *port),
        }
    }

    pub fn position(&self) -> Option<LogPosition> {
        self.0.lock().position
    }

    /// Resets the position to the one stored in the log directories or returned by the registration.
    pub fn start_at(&self, position: Option<LogPosition>) {
        self.0.lock().position = position;
    }

    /// The metadata that the broker serves.
    pub fn published(&self) -> MetadataCopy {
        self.0.lock().published.clone()
    }

    pub(super) fn on_published(&self, copy: MetadataCopy) {
        let mut state = self.0.lock();
        let reached = copy.lineage.position();
        if state.position.is_none_or(|position| position.offset <= reached.offset) {
            state.position = Some(reached);
        }
        state.published = copy;
    }

    /// Wraps `message` in a gRPC request whose header carries this broker's metadata log position, if it has one.
    pub fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(position) = self.position() {
            let encoded = proto::LogPosition::from(position).encode_to_vec();
            request.metadata_mut().insert_bin(POSITION_HEADER, MetadataValue::from_bytes(&encoded));
        }
        request
    }
}

/// Returns true if a controller rejected the call because its metadata log has diverged from this broker's.
pub(super) fn is_other_history(status: &Status) -> bool {
    status.metadata().contains_key(OTHER_HISTORY_TRAILER)
}

/// Logs an error and returns true if `status` says that the controller's metadata log has diverged from this broker's.
pub fn log_if_other_history(controller: &HostPort, status: &Status) -> bool {
    if !is_other_history(status) {
        return false;
    }
    super::log_reached(controller);
    // The grace period is needed because a controller that has just lost its leadership may also reject the broker
    // briefly.
    tracing::error!(
        event = "metadata.other_history", ongoing = "", grace_ms = 1_000, %controller, refusal = status.message(),
        remedy = odradek_metadata::OTHER_HISTORY_REMEDY,
        "the controllers' metadata log has diverged from this broker's, so the broker does not follow them: its \
         leaders and topics cannot change"
    );
    true
}

/// Logs that the divergence has ended, if [`log_if_other_history`] has reported one.
pub fn log_same_history() {
    log::ended("metadata.other_history", "", "the controllers' metadata log matches this broker's again");
}
