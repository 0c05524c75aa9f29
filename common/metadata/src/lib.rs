//! The cluster metadata, which controllers change and brokers serve from.
//!
//! An [`Image`] is the state that results from replaying the metadata log. It consists of immutable maps, so a clone
//! costs a few pointers, and readers can keep theirs while the next one is built. [`Image::replay`] applies a record to
//! an image. [`DeltaTracker`] also records what a replay has changed. [`snapshot`] writes an image as a list of records
//! that rebuilds it, and [`batch`] encodes one entry of the Raft log.
//!
//! - [`Lineage`] identifies the history of the log that an image belongs to, and [`broker_copy`] is the file in which a
//!   broker stores both.
//! - [`bootstrap`] is the file with the metadata of a cluster taken over from Kafka, or a new cluster's initial users.
//! - [`features`] lists the supported feature levels.
//! - [`acls`] authorizes requests. An image also holds credentials, quotas and restorable deleted topics.
//! - [`remote`] holds the state of tiered storage, and [`mirrors`] that of replication from other clusters.
//! - [`losses`] is the data loss ledger.
//! - [`plan`] plans replica moves, and [`balance`] holds the balancer's persistent state.
//! - [`schema_registry`] has the queries that concern the schema registry.
//! - [`shared_configs`] collects the brokers' values of the configs that belong to the whole cluster.
//!
//! This crate makes no controller decisions and reads no clock. A record that does not fit the image, for example from
//! a corrupt disk or the wrong peer, is an error and leaves the image unchanged.

pub mod acls;
pub mod balance;
pub mod batch;
pub mod bootstrap;
pub mod broker_copy;
mod deleted;
pub mod delta;
pub mod features;
mod image;
mod lineage;
pub mod losses;
pub mod mirrors;
pub mod plan;
mod records;
pub mod remote;
mod removed;
mod replay;
pub mod replication;
pub mod schema_registry;
mod security;
pub mod shared_configs;
pub mod snapshot;
mod types;

pub use odradek_common::config::SecurityProtocol;
pub use odradek_proto::metadata as proto;

pub use deleted::KeptTopic;
pub use delta::{Delta, DeltaTracker, TopicDelta};
pub use image::{Configs, Image};
pub use lineage::{Kinship, Lineage, LogPosition, MetadataCopy, OTHER_HISTORY_REMEDY, RECOVERY_EPOCH_GAP};
pub use records::{partition_record, register_broker_record};
pub use replay::{ReplayError, registered_epoch};
pub use security::{AclFilter, AclId, QuotaValues, acl_record, quota_entity, quota_record, scram_record, token_record};
pub use types::{
    BrokerPast, BrokerRegistration, CommittedStart, ConfigResource, ControllerRegistration, DirectoryId, Endpoint,
    FeatureRange, FlushChange, LeaderRecoveryState, PartitionRegistration, Replicas, ResourceType, Topic, directory,
    is_under_replicated,
};

/// Two wall clocks that differ by no more than this agree, and a clock that moves by no more has not jumped.
pub const CLOCK_SKEW_MS_MAX: u64 = 60_000;
