//! The history of the metadata that this broker belongs to (`docs/decisions/0027-one-history.md`).
//!
//! Every call names the broker's position, and a controller of another history refuses it. The broker then goes on with the metadata
//! that it has, and keeps asking: a recovery of the quorum from that metadata ends the refusals.

use std::sync::Arc;

use odradek_common::config::HostPort;
use odradek_metadata::{LogPosition, MetadataCopy, proto};
use odradek_node::log;
use odradek_proto::call::{OTHER_HISTORY_TRAILER, POSITION_HEADER};
use parking_lot::Mutex;
use prost::Message;
use tonic::metadata::MetadataValue;
use tonic::{Request, Status};

/// See the module. Cheap to clone.
#[derive(Clone, Default)]
pub struct BrokerHistory(Arc<Mutex<HistoryState>>);

#[derive(Default)]
struct HistoryState {
    /// The furthest position that this broker has acted on: in its last run, by its registration, or by the metadata stream.
    position: Option<LogPosition>,
    published: MetadataCopy,
}

impl BrokerHistory {
    pub fn position(&self) -> Option<LogPosition> {
        self.0.lock().position
    }

    /// Starts over at the position of the log directories, or of the registration.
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

    /// A call that names this broker's position.
    pub fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(position) = self.position() {
            let encoded = proto::LogPosition::from(position).encode_to_vec();
            request.metadata_mut().insert_bin(POSITION_HEADER, MetadataValue::from_bytes(&encoded));
        }
        request
    }
}

/// Whether a controller has refused this broker's position.
pub(super) fn is_other_history(status: &Status) -> bool {
    status.metadata().contains_key(OTHER_HISTORY_TRAILER)
}

/// Logs the active controller's refusal of this broker's position. Returns whether it was such a refusal.
pub fn log_if_other_history(controller: &HostPort, status: &Status) -> bool {
    if !is_other_history(status) {
        return false;
    }
    super::log_reached(controller);
    // A controller that has just lost its leadership refuses too, until the broker has found the next one.
    tracing::error!(
        event = "metadata.other_history", ongoing = "", grace_ms = 1_000, %controller, refusal = status.message(),
        remedy = odradek_metadata::OTHER_HISTORY_REMEDY,
        "the controllers' metadata log has diverged from this broker's, so the broker does not follow them: its \
         leaders and topics cannot change"
    );
    true
}

/// Ends the condition of [`log_if_other_history`].
pub fn log_same_history() {
    log::ended("metadata.other_history", "", "the controllers' metadata log matches this broker's again");
}
