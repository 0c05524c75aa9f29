//! The checks of `odradek doctor`: facts of a machine and its configs, and the findings that follow from them.
//!
//! [`gather`] reads the machine into the plain values of `facts`. It leaves nothing behind, takes no lock of a node, and gives up
//! on a disk, a resolver or a store that hangs. [`judge`] turns facts into a [`Diagnosis`] without I/O, so every finding has a
//! unit test. [`client`] judges the steps of a client in the same way; the command line takes those steps.

#![cfg_attr(not(test), deny(clippy::unwrap_used, clippy::indexing_slicing))]

pub mod client;
mod diagnosis;
mod facts;
mod gather;
mod judge;
mod node;

pub use diagnosis::{Diagnosis, Finding, PassedCheck, Severity, Wording};
pub use facts::{ExpectedLoad, Facts, Lookup, LookupFailure};
pub use gather::{gather, look_up};
pub use judge::judge;
pub use node::NodeFile;
