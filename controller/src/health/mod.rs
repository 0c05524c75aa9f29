//! Reports the cluster's problems in a controller's log output.
//!
//! Once a second, every controller derives the ongoing conditions from Raft's metrics (`quorum`, `progress`) and, while it is part
//! of a majority, from the metadata that it has applied (`brokers`, `configs`, `partitions`). The log of any controller
//! therefore covers an outage across leader changes. The active controller also logs its decisions (`decisions`).
//!
//! This module only reads and logs.

mod brokers;
mod configs;
mod decisions;
mod partition_list;
mod partitions;
mod progress;
mod quorum;

use odradek_controller_core::Settings;
use odradek_node::World;
use odradek_node::log::LogWatch;

use self::brokers::BrokerHealth;
pub use self::decisions::log_decision;
use self::partitions::PartitionHealth;
use self::progress::QuorumProgress;
use crate::raft::RaftNode;

/// A condition of the quorum, of a broker or of partitions is logged only once it has lasted this long, because
/// elections and startups pass through bad states briefly.
const GRACE_MS: u64 = 2_000;

/// The consequences of a planned broker shutdown or fencing are logged only once they have lasted this long.
const PLANNED_GRACE_MS: u64 = 30_000;

/// Checks and logs the cluster's conditions periodically, until the returned `LogWatch` is dropped.
pub fn watch(world: World, node: RaftNode, settings: Settings) -> LogWatch {
    let mut brokers = BrokerHealth::default();
    let mut checked_offset = -1;
    let mut voters = Vec::new();
    let mut progress = QuorumProgress::default();
    world.clone().watch(move || {
        let has_majority = node.hears_majority(world.instant());
        quorum::check(&node, has_majority, &mut voters);
        progress.check(&world, &node, has_majority);
        let image = node.view.image();
        // Without a majority, the metadata may be out of date.
        if has_majority && image.offset() != checked_offset {
            checked_offset = image.offset();
            configs::check(&world, &image, settings.controller_id.0);
            let partitions = PartitionHealth::of(&image, &settings);
            brokers.check(&image, &partitions.missing_replicas);
            partitions.log(&brokers.planned);
        }
    })
}

fn grace_ms(is_planned: bool) -> u64 {
    if is_planned { PLANNED_GRACE_MS } else { GRACE_MS }
}

/// Joins the items with commas, as in `1,2,3`.
fn joined(items: impl IntoIterator<Item = impl ToString>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(",")
}
