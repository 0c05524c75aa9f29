//! Models of what several parts of the cluster do together. `ODRADEK_LONG` has larger scopes.

mod quorum;
mod reconciliation;
mod replication;
mod share_partitions;
mod tiering;
mod transactions;
mod truncation;
