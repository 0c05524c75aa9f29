//! The metadata of a cluster. Controllers decide on it, and brokers serve from it.
//!
//! An [`Image`] is the state that results from replaying the metadata log. It consists of immutable maps, so a clone costs a few
//! pointers, and readers keep theirs while the next one is built. Only [`Image::replay`] changes an image. [`DeltaTracker`] also
//! records what a replay changed, for publishers of the differences. [`snapshot`] writes an image as the shortest list of records that
//! rebuilds it, and [`batch`] encodes one entry of the Raft log.
//!
//! A [`Lineage`] names the history that an image belongs to, and [`broker_copy`] is the file in which a broker keeps both.
//! [`bootstrap`] is the file that a taken-over cluster starts from. [`features`] lists the supported feature levels.
//! An image also holds deleted topics that can be restored, ACLs, credentials and quotas; [`acls`] decides on permissions.
//! [`remote`] has the heads of tiered partitions, and [`mirrors`] what is copied from other clusters. [`losses`] is the
//! ledger of lost records. [`plan`] plans moves of replicas, and [`balance`] has what is stored of the balancer.
//! [`registry`] has what concerns the schema registry.
//!
//! This crate takes no decisions and reads no clock. Records that do not fit the image (from a damaged disk or a wrong peer) are an
//! error and leave the image unchanged.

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
pub mod registry;
pub mod remote;
mod removed;
mod replay;
mod security;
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
    BrokerPast, BrokerRegistration, ConfigResource, ControllerRegistration, DirectoryId, Endpoint, FeatureRange,
    LeaderRecoveryState, PartitionRegistration, Replicas, ResourceType, Topic, directory, is_under_replicated,
};
