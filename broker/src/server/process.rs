//! The parts of a broker that belong to its process: its description, its loggers, and its share of threads, memory and descriptors.

use odradek_common::config::{BrokerConfig, ConfigErrors, Properties};
use odradek_common::control_groups::memory_of_process;
use odradek_common::security::NodeKind;
use odradek_node::program::NodeProgram;
use odradek_node::runtime::descriptors_for_logs;
use odradek_node::world::DiskThreads;

/// The broker's modules, for `log::declare_loggers`.
pub const LOGGERS: &str = include_str!(concat!(env!("OUT_DIR"), "/loggers.txt"));

/// Reads a broker's config, and describes the broker for its log and for reports.
pub fn load(properties: &Properties) -> Result<(NodeProgram, BrokerConfig), ConfigErrors> {
    let (config, warnings) = BrokerConfig::from_properties(properties)?;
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

/// Divides the process's descriptors and memory among its brokers, and returns the disk threads that these need together.
pub fn share_process(brokers: &mut [BrokerConfig]) -> DiskThreads {
    let files_max = (descriptors_for_logs() / brokers.len().max(1)).max(1);
    for config in brokers.iter_mut().filter(|config| config.log.open_files_max == 0) {
        config.log.open_files_max = files_max;
    }
    let memory_bytes = memory_of_process() / brokers.len().max(1) as u64;
    brokers.iter_mut().for_each(|config| config.network.follow_memory(memory_bytes));
    DiskThreads::of_brokers(brokers)
}
