//! Whole-cluster tests. Each module is one area; only `repository` starts no cluster.
//!
//! `Permit` bounds how many clusters run at a time, whatever the number of test threads.

mod administration;
mod backups;
mod clients;
mod commands;
mod console;
mod faults;
mod migration;
mod monitoring;
mod packages;
mod placement;
mod protocol;
mod remote;
mod repository;
mod security;

/// `count` values of `bytes` bytes, each different, starting with `prefix`.
fn values(prefix: &str, count: usize, bytes: usize) -> Vec<Vec<u8>> {
    let each = (0..count).map(|index| {
        let mut value = format!("{prefix}-{index}").into_bytes();
        value.resize(value.len().max(bytes), b'.');
        value
    });
    each.collect()
}
