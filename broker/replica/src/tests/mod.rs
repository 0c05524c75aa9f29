//! Replicas as their callers see them: one broker alone, and clusters of three that replicate, fail over and heal.

mod beside;
mod cleaning;
pub(crate) mod cluster;
mod configs;
mod controller;
mod disks;
mod flushes;
mod follower_server;
mod found;
mod gate;
mod long_polls;
mod moves;
mod nearest;
mod recreation;
mod reopening;
mod replication;
mod sessions;
mod single;
mod splitting;
mod strays;
mod summaries;
mod unread;
