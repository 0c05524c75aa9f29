//! Rules that hold in every run, beyond each workload's checks of its own records.
//!
//! - `visible`: every later reader sees what one reader has seen.
//! - `metadata`: each leader epoch has one leader, a snapshot and the changes after it equal the whole log, and all
//!   brokers have the same metadata.
//! - `quorum`: each term has one leader, and the controllers' disks never replace a committed entry.
//! - `committed`: committed offsets do not go back, and no record is skipped.
//! - `deliveries`: a share group loses no record, and repeats none that was accepted.
//! - `linear`: some order of the administrators' calls explains all responses.
//! - `replicas`: the replicas on the brokers' disks agree.
//! - `readings`: a consumer gets the same from each replica.
//! - `mirrored`: a mirror has its source's batches.
//! - `erasures`: no log is erased unless a client has asked for that.
//! - `healthy`: without damage, no replica is marked as corrupt, and no log is copied again without need.
//! - `conservation`: a record that an operator's mistake destroys is in the ledger, and no other one is lost.
//! - `power`: a power failure of all brokers adds no entry to the ledger.
//! - `store`: the object store has what the manifests reach, and nothing else.
//! - `restore`: a cluster that has lost all disks comes back from the store as the preview says.
//! - `balance`: the balancer's moves leave no fewer replicas in sync, and end.
//! - `liveness`: full service within a bound after the last fault.

pub(crate) mod balance;
pub mod committed;
pub(crate) mod conservation;
pub mod deliveries;
pub(crate) mod erasures;
pub(crate) mod healthy;
pub mod linear;
pub mod liveness;
pub mod metadata;
pub mod mirrored;
pub mod power;
pub mod quorum;
pub mod readings;
pub mod replicas;
pub mod restore;
pub mod store;
pub mod visible;
