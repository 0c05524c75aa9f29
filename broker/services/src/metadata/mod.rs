//! The broker's view of the cluster: a stream from any controller (`follower`) is replayed into an image, which the other
//! parts of the broker receive through [`Publish`] and read from the cache. Queries and changes go to the active controller
//! (`controller_client`). Controllers of another `history` are not followed, and `image_files` keeps a copy on the disks.
//! `topic_creator` has the controller create the topics that clients and coordinators need.
//!
//! This module knows none of the parts that use it.

mod cache;
mod controller_client;
mod follower;
mod history;
mod image_files;
mod live_config;
mod stream_lag;
mod topic_creator;

pub use cache::MetadataCache;
pub use controller_client::{
    ActiveController, ControllerClient, ControllerError, ELECTION_BACKOFF, jittered, log_if_refused, log_reached,
    log_unreachable,
};
pub use follower::{Follower, Publish};
pub use history::{BrokerHistory, log_if_other_history, log_same_history};
pub use image_files::{ImageFiles, ImageWriters, may_have_seen_schemas, stored_position};
pub use live_config::{LiveConfig, UnusableTls, overrides};
pub use stream_lag::ActiveControllerState;
pub use topic_creator::{TopicCreator, topic_config};
