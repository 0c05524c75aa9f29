//! Where replicas are: reassignments, the balancer, log directories and stray logs.

mod balance;
mod default_replication;
pub mod disk_moves;
mod moves;
pub mod reassignment;
pub mod strays;
