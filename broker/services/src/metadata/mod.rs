//! The broker's view of the cluster metadata. `follower` replays a stream from any controller into an image, which the
//! other components receive through [`Publish`] and read from the cache. Queries and changes go to the active
//! controller (`controller_client`).
//!
//! `history` detects controllers with a diverged metadata log, and `image_files` keeps a copy of the metadata on disk.
//! `topic_creator` asks the controller to create the topics that clients and coordinators need.
//!
//! This module does not depend on any of the components that use it.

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
pub use image_files::{ImageFiles, ImageWriters, may_have_seen_schemas, stored_controllers, stored_position};
pub use live_config::{LiveConfig, UnusableTls, overrides};
pub use stream_lag::ActiveControllerState;
pub use topic_creator::{TopicCreator, internal_factor, internal_min_isr, topic_config};
