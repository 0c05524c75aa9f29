//! Whole-cluster tests. Each module is one area; only `tidy` and `map` start no process.
//!
//! `ODRADEK_TEST_CLUSTERS` clusters run at a time (see `Permit`), whatever the number of test threads.

mod admin_api;
mod adopt;
mod backup;
mod bad_input;
mod cli;
mod cli_cluster;
mod cli_records;
mod compaction;
mod compat;
mod configs;
mod console;
mod consumer_groups;
mod copies;
mod deploy;
mod differential;
mod directories;
mod disasters;
mod disks;
mod edges;
mod failover;
mod flush;
mod frameworks;
mod go;
mod group_cli;
mod group_insight;
mod groups;
mod guide;
mod idempotence;
mod installed;
mod installers;
mod java;
mod kafka_quorum;
mod kafka_tool_set;
mod kafka_tools;
mod leniency;
mod librdkafka;
mod log_files;
mod logs;
mod loss;
mod many;
mod map;
mod metrics;
mod metrics_export;
mod node;
mod outages;
mod produce_fetch;
mod python;
mod quorum;
mod reassignment;
mod refusals;
mod remade_topics;
mod report;
mod restart;
mod roll;
mod security;
mod strays;
mod tidy;
mod transactions;
mod undelete;
mod undo;
mod upgrades;
mod watch;

/// `count` values of `bytes` bytes, each different, starting with `prefix`.
fn values(prefix: &str, count: usize, bytes: usize) -> Vec<Vec<u8>> {
    let each = (0..count).map(|index| {
        let mut value = format!("{prefix}-{index}").into_bytes();
        value.resize(value.len().max(bytes), b'.');
        value
    });
    each.collect()
}
