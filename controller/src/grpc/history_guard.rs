//! Rejects brokers whose metadata has diverged from this controller's log, as after the controllers were restored from
//! an old snapshot (`docs/decisions/0027-one-history.md`).
//!
//! A decision for such a broker would be based on epochs that mean something else here. The log only grows, so any
//! controller can accept a position. This check reports a divergence only on the active controller, after it has
//! applied all committed entries.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::sync::Arc;

use odradek_common::BrokerId;
use odradek_metadata::{Kinship, LogPosition, proto};
use odradek_node::World;
use odradek_proto::call::{OTHER_HISTORY_TRAILER, POSITION_HEADER};
use prost::Message;
use tonic::Status;
use tonic::metadata::{MetadataMap, MetadataValue};

use crate::decider::DeciderHandle;
use crate::raft::view::MetadataView;

/// Checks that a broker's metadata position is part of this controller's log. Cheap to clone.
#[derive(Clone)]
pub(super) struct HistoryGuard {
    world: World,
    view: Arc<MetadataView>,
    decider: DeciderHandle,
}

impl HistoryGuard {
    pub fn new(world: World, view: Arc<MetadataView>, decider: DeciderHandle) -> Self {
        Self { world, view, decider }
    }

    /// Accepts a broker whose position is in this log, or that sends no position.
    pub async fn check_follower(&self, broker: BrokerId, position: Option<LogPosition>) -> Result<(), Status> {
        self.check(broker, position, |position| self.contains(position)).await
    }

    /// Like `check_follower`, but also accepts a broker whose metadata a quorum recovery has discarded. That broker
    /// stops after its next heartbeat, and registers again when it restarts.
    pub async fn check_candidate(&self, broker: BrokerId, position: Option<LogPosition>) -> Result<(), Status> {
        // Try the cheap check first, so that ordinary heartbeats do not copy the view.
        let accepts = |position| self.contains(position) || self.view.copy().admits(broker, position);
        self.check(broker, position, accepts).await
    }

    fn contains(&self, position: LogPosition) -> bool {
        self.view.kinship(position) == Kinship::Contained
    }

    async fn check(
        &self,
        broker: BrokerId,
        position: Option<LogPosition>,
        accepts: impl Fn(LogPosition) -> bool,
    ) -> Result<(), Status> {
        let Some(position) = position.filter(|position| !accepts(*position)) else { return Ok(()) };
        let ((), applied) = self.decider.decide_at(|decider, _| decider.answer(())).await?;
        if accepts(position) {
            return Ok(());
        }

        let now = self.world.instant();
        self.view.activity().diverged_brokers(now).insert(broker, now);
        tracing::error!(
            event = "broker.other_history", recurring = %broker, grace_ms = 2_000, offset = position.offset, applied,
            remedy = odradek_metadata::OTHER_HISTORY_REMEDY,
            "broker {broker} has metadata that this log lacks: the controllers' directories were restored from an old \
             snapshot or reformatted"
        );
        Err(other_history(position, applied))
    }
}

/// Returns the broker's metadata position from a call's headers, or `None` if the broker has no metadata.
pub(super) fn named_position(headers: &MetadataMap) -> Result<Option<LogPosition>, Status> {
    let Some(value) = headers.get_bin(POSITION_HEADER) else { return Ok(None) };
    let position = value.to_bytes().ok().and_then(|bytes| proto::LogPosition::decode(bytes).ok());
    let position = position.ok_or_else(|| Status::invalid_argument(format!("{POSITION_HEADER} is no LogPosition")))?;
    Ok(Some(position.into()))
}

/// Returns the error for a broker whose metadata at `position` has diverged from this controller's log, which is
/// applied up to `applied`.
pub(super) fn other_history(position: LogPosition, applied: i64) -> Status {
    let mut status = Status::failed_precondition(format!(
        "the controller's log (up to offset {applied}) has diverged from the broker's metadata (up to offset {}); stop \
         all controllers, and run `odradek quorum recover`",
        position.offset
    ));
    status.metadata_mut().insert(OTHER_HISTORY_TRAILER, MetadataValue::from_static("true"));
    status
}
