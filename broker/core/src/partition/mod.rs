//! The replication decisions for one partition. [`leader`] maintains the ISR and the high watermark, [`follower`]
//! handles fetch responses and truncation, and [`isr`] has the changes that a leader proposes to the controller.
//!
//! The log itself belongs to the shell, which passes in its offsets and carries out the effects.

pub mod follower;
pub mod isr;
pub mod leader;
pub mod mirrored;
mod reader;

pub use follower::{Divergence, EpochEnd, FetchStep, OutOfRange};
pub use isr::{IsrCommitted, IsrMember, IsrProposal};
pub use leader::{
    Effects, FollowerFetch, FollowerFetchError, IsrOutcome, JOINING_WAIT_MAX, LeaderState, LogEnds, NotEnoughReplicas,
    NotEnoughReplicasAfterAppend,
};
pub use reader::{EpochCheckError, Isolation, Reader, check_leader_epoch};
