//! Replicas as their callers see them: one broker alone, and clusters of three that replicate, fail over and heal.

#[cfg(test)]
mod beside;
#[cfg(test)]
mod cleaning;
pub mod cluster;
#[cfg(test)]
mod configs;
mod controller;
#[cfg(test)]
mod disks;
#[cfg(test)]
mod flushes;
mod follower_server;
#[cfg(test)]
mod found;
#[cfg(test)]
mod gate;
#[cfg(test)]
mod long_polls;
#[cfg(test)]
mod moves;
#[cfg(test)]
mod nearest;
#[cfg(test)]
mod recreation;
#[cfg(test)]
mod reopening;
#[cfg(test)]
mod replication;
#[cfg(test)]
mod sessions;
#[cfg(test)]
mod single;
#[cfg(test)]
mod splitting;
#[cfg(test)]
mod strays;
#[cfg(test)]
mod summaries;
#[cfg(test)]
mod unread;
