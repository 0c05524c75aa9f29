//! The task that takes every decision of the active controller.
//!
//! 1. Raft makes this node the leader of a term. The task waits until the first entry of that term is applied locally,
//!    which implies that all entries of former leaders are applied too.
//! 2. It builds a [`Decider`](odradek_controller_core::Decider) on that image and writes the first records: the
//!    cluster's ID and features, and the controllers' addresses.
//! 3. It takes decisions one at a time, each on the overlay: the metadata including all earlier decisions, committed or
//!    not. The records are proposed immediately, for this term only, and the caller gets the response when they are
//!    applied. So proposals are pipelined, and no response depends on a decision that may still be lost. Only a planned
//!    change of partition leaders is held back before it is proposed, together with the decisions after it
//!    (`handover`).
//! 4. When this node loses leadership, or has not heard from a majority for too long, it drops the overlay, and every
//!    waiting caller gets [`NotActive`]. The brokers' liveness is soft state, and is dropped with the overlay.
//!
//! The offset of each proposal is known in advance, because only this task proposes in this term. The entry carries
//! that offset, and has no effect if it is applied at a different one. This happens when Raft rejects a proposal,
//! because it has not heard from a majority for a while, and accepts the next one in the same term. After a rejection
//! the overlay is therefore dropped. Decisions resume, possibly in the same term, once the outcome of every earlier
//! proposal is known.

mod forward;
mod handle;
mod handover;
mod isolation;
mod leadership;
mod membership;
mod task;

use std::sync::Arc;
use std::time::Duration;

use odradek_controller_core::Settings;
use odradek_metadata::Image;
use odradek_node::World;
use tokio::sync::mpsc;

use crate::raft::RaftNode;

pub use self::handle::{BatchNotes, DeciderHandle, NotActive};
pub use self::handover::{HandoverCall, HandoverRoute, HandoverRoutes};
pub use self::task::{DeciderTask, FatalError};

/// The capacity of the decider's request queue. Further callers block until there is room.
const REQUESTS_MAX: usize = 1024;

/// The decider's configuration on this node.
#[derive(Clone, Debug)]
pub struct DeciderOptions {
    pub settings: Settings,
    pub cluster_id: Arc<str>,
    /// The metadata that a new cluster starts from.
    pub bootstrap: Option<Image>,
    /// A leader that has not heard from a majority for this long takes no more decisions.
    pub quorum_silence_max: Duration,
}

/// Creates the decider of `node`. Returns the handle for its callers, and the task to run.
pub fn decider(world: World, node: RaftNode, options: DeciderOptions) -> (DeciderHandle, DeciderTask) {
    let (requests, queue) = mpsc::channel(REQUESTS_MAX);
    let (signals, received) = mpsc::unbounded_channel();
    let (changes, changes_queue) = mpsc::channel(1);
    let handle = DeciderHandle::new(world.clone(), requests, signals, changes, node.clone());
    let task = DeciderTask::new(world, node, options, queue, received, changes_queue, handle.handovers.clone());
    (handle, task)
}
