//! The checks of `odradek doctor`: it gathers facts about a machine and its node configs, and derives findings from
//! them.
//!
//! [`gather`] reads the machine's state into the plain values of `facts`. It cleans up after its probes, takes none of
//! a node's locks, and times out on a data directory, resolver or object store that hangs. [`judge`] turns facts into a
//! [`Diagnosis`] without probing the machine, so findings can be unit-tested. [`client`] does the same for the steps
//! that a client takes, which the CLI performs.

#![cfg_attr(not(test), deny(clippy::unwrap_used, clippy::indexing_slicing))]

pub mod client;
mod diagnosis;
mod facts;
mod gather;
mod judge;
mod node;

pub use diagnosis::{Diagnosis, Finding, PassedCheck, Severity, Wording};
pub use facts::{ExpectedLoad, Facts, Lookup, LookupFailure, MetadataFacts, QuorumFacts, SourceFacts, UsedController};
pub use gather::{gather, look_up};
pub use judge::judge;
pub use node::NodeFile;
