//! Writes the full pieces of a log directory's files to its disk, as they arise ([`LogDir::write_back`]).

use std::sync::Arc;

use odradek_broker_storage::LogDir;
use odradek_node::World;
use odradek_node::world::DiskWork;
use tokio::sync::Notify;

/// Pieces in one job of the disk pool. A slow disk writes them in less than a second.
const PIECES_AT_ONCE: usize = 8;

/// Runs until the broker stops or the directory fails.
pub(crate) async fn run(world: World, dir: Arc<LogDir>) {
    let due = Arc::new(Notify::new());
    let notify = due.clone();
    dir.write_backs.on_due(move || notify.notify_one());
    loop {
        let fs = world.fs.clone();
        let own = dir.clone();
        due.notified().await;
        match world.on_lane(DiskWork::Upkeep.on(dir.id), move || own.write_back(&*fs, PIECES_AT_ONCE)).await {
            Ok(PIECES_AT_ONCE) => due.notify_one(),
            Ok(_) => {}
            // The directory has logged its failure.
            Err(_) if dir.failure().is_some() => return,
            Err(_) => due.notify_one(),
        }
    }
}
