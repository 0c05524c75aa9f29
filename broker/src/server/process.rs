//! The process-level setup of a broker: its description, its loggers, and its share of threads, memory and file
//! descriptors.

use odradek_common::config::{BrokerConfig, ConfigErrors, Omissions, Properties};
use odradek_common::control_groups::memory_of_process;
use odradek_common::fs::RealFs;
use odradek_common::security::NodeKind;
use odradek_node::log;
use odradek_node::program::NodeProgram;
use odradek_node::runtime::descriptors_for_logs;
use odradek_node::world::DiskThreads;

/// The broker's modules, for `log::declare_loggers`.
pub const LOGGERS: &str = include_str!(concat!(env!("OUT_DIR"), "/loggers.txt"));

/// Parses a broker's config, and builds the description of the node that logs and reports use.
pub fn load(properties: &Properties) -> Result<(NodeProgram, BrokerConfig), ConfigErrors> {
    let (config, warnings) = BrokerConfig::from_properties(properties)?;
    Omissions::read(NodeKind::Broker, properties).check_start(&RealFs, &config.log_dirs)?;
    let program = NodeProgram {
        role: NodeKind::Broker,
        node_id: config.node_id.0,
        settings: properties.public_changes(),
        warnings,
        logging: config.logging.clone(),
        data_dirs: config.log_dirs.clone(),
    };
    Ok((program, config))
}

/// Divides the process's file descriptors and memory among its brokers. Returns the number of disk threads that they
/// need together.
pub fn share_process(brokers: &mut [BrokerConfig]) -> DiskThreads {
    let files_max = (descriptors_for_logs() / brokers.len().max(1)).max(1);
    for config in brokers.iter_mut().filter(|config| config.log.open_files_max == 0) {
        config.log.open_files_max = files_max;
    }
    let memory_bytes = memory_of_process() / brokers.len().max(1) as u64;
    for config in brokers.iter_mut() {
        config.follow_memory(memory_bytes);
        report_memory(config);
    }
    DiskThreads::of_brokers(brokers)
}

/// Logs a warning while the configured memory budgets exceed the broker's memory.
pub(super) fn report_memory(config: &BrokerConfig) {
    match config.memory_excess() {
        Some(cause) => tracing::warn!(
            event = "memory.overcommitted", ongoing = %config.node_id, cause,
            remedy = "raise the memory limit, or remove the configs that set the sizes of buffers",
            "the kernel may kill this node under load"
        ),
        None => log::ended("memory.overcommitted", config.node_id, "the memory budgets fit"),
    }
}
