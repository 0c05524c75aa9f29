//! The controller's decisions, each checked for its response, its records and the invariants of the metadata.

#[path = "main/access.rs"]
mod access;
#[path = "main/alter_partition.rs"]
mod alter_partition;
#[path = "main/api.rs"]
mod api;
#[path = "main/balance.rs"]
mod balance;
#[path = "main/campaign.rs"]
mod campaign;
#[path = "main/clocks.rs"]
mod clocks;
#[path = "main/cluster.rs"]
mod cluster;
#[path = "main/configs.rs"]
mod configs;
#[path = "main/damage.rs"]
mod damage;
#[path = "main/decommission.rs"]
mod decommission;
#[path = "main/default_replication.rs"]
mod default_replication;
#[path = "main/failover.rs"]
mod failover;
#[path = "main/features.rs"]
mod features;
#[path = "main/fencing.rs"]
mod fencing;
#[path = "main/formation.rs"]
mod formation;
#[path = "main/handover.rs"]
mod handover;
#[path = "main/histories.rs"]
mod histories;
#[path = "main/large.rs"]
mod large;
#[path = "main/last_leader.rs"]
mod last_leader;
#[path = "main/ledger.rs"]
mod ledger;
#[path = "main/liveness.rs"]
mod liveness;
#[path = "main/losses.rs"]
mod losses;
#[path = "main/membership.rs"]
mod membership;
#[path = "main/mirror_readiness.rs"]
mod mirror_readiness;
#[path = "main/mirrored_access.rs"]
mod mirrored_access;
#[path = "main/mirrors.rs"]
mod mirrors;
#[path = "main/partition_change.rs"]
mod partition_change;
#[path = "main/placement.rs"]
mod placement;
#[path = "main/power_failures.rs"]
mod power_failures;
#[path = "main/quorum.rs"]
mod quorum;
#[path = "main/reassignment.rs"]
mod reassignment;
#[path = "main/recovery.rs"]
mod recovery;
#[path = "main/registration.rs"]
mod registration;
#[path = "main/remote.rs"]
mod remote;
// A private module that needs nothing else of the crate, with its tests.
#[allow(dead_code)]
#[path = "../src/replica_index.rs"]
mod replica_index;
#[path = "main/room.rs"]
mod room;
#[path = "main/security.rs"]
mod security;
#[path = "main/shared_configs.rs"]
mod shared_configs;
#[path = "main/starts.rs"]
mod starts;
#[path = "main/tokens.rs"]
mod tokens;
#[path = "main/topics.rs"]
mod topics;
#[path = "main/undelete.rs"]
mod undelete;
#[path = "main/witnesses.rs"]
mod witnesses;
