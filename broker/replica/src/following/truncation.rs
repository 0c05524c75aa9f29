//! Cuts followers' logs on the disk pool, several at a time: a leader's death may have it done to thousands.

use std::sync::Arc;

use odradek_broker_storage::LogDir;
use odradek_node::world::DiskWork;

use super::FetcherContext;
use crate::partition::{Cut, FetchPosition, FollowError, Following, MovedBack, Partition};

/// Logs that one fetcher cuts at a time.
const AT_ONCE: usize = 8;

/// A partition whose log was cut, and its position after that.
pub type CutResult = (Arc<Partition>, Following, Result<FetchPosition, FollowError>);

/// Returns the results in any order.
pub async fn cut_logs(context: &FetcherContext, mut cuts: Vec<(Arc<Partition>, Following, Cut)>) -> Vec<CutResult> {
    let FetcherContext { world, checkpoints, registry, .. } = context;
    let mut done = Vec::with_capacity(cuts.len());
    while !cuts.is_empty() {
        let some = cuts.split_off(cuts.len().saturating_sub(AT_ONCE));
        let jobs = some.into_iter().map(|(partition, following, cut)| {
            let checkpoints = checkpoints.clone();
            let image = registry.image();
            let now = world.timestamp();
            world.on_lane(partition.lane(DiskWork::Open), move || {
                let checkpoint = |dir: &LogDir, moved: MovedBack| checkpoints.write_truncated(dir, &partition, moved);
                let result = partition.cut(following, cut, checkpoint, &image, now);
                (partition, following, result)
            })
        });
        done.extend(futures::future::join_all(jobs).await);
    }
    done
}
