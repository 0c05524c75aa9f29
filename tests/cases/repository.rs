//! The repository itself: its borders, its map and its scripts. No case starts a cluster.

mod environment;
mod installers;
mod map;
mod runner;
mod tidy;
mod tree;
mod watch;
