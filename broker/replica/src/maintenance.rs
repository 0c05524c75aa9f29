//! Periodic maintenance of partitions: removes lagging followers from the ISR, logs hanging transactions, expires idle
//! producers, and releases the files and memory of idle logs.
//!
//! - `retention` deletes old segments, and `cleaner` compacts logs.
//! - `moves` moves logs between log directories, and `disks` handles directories that fail or fill up.
//! - `kept_review` compares the logs of deleted topics with the metadata.
//! - `write_back` makes the kernel write appended records to disk at a steady pace.

pub(super) mod cleaner;
pub(super) mod disks;
pub(super) mod kept_review;
pub(super) mod moves;
pub(super) mod retention;
pub(super) mod write_back;

use std::sync::Arc;
use std::time::Duration;

use odradek_broker_core::partition::JOINING_WAIT_MAX;
use odradek_broker_storage::{Log, LogDirs};
use odradek_common::Uuid;
use odradek_common::time::{Now, Timestamp};
use odradek_node::World;
use odradek_node::world::DiskWork;

use super::config::ReplicaConfigs;
use super::logs::LogFlusher;
use super::partition::{Partition, PartitionPass};
use super::partition_map::PartitionMap;

/// How often idle files are closed and idle memory is released.
const TIDY_INTERVAL: Duration = Duration::from_secs(60);

/// The number of partitions that one maintenance job on the blocking pool handles.
const TIDIED_AT_ONCE: usize = 64;

pub(super) struct Maintenance {
    pub world: World,
    pub partition_map: Arc<PartitionMap>,
    pub configs: Arc<ReplicaConfigs>,
    pub flusher: Arc<LogFlusher>,
}

impl Maintenance {
    /// Makes leaders propose the removal of lagging followers from the ISR, and stop waiting for joining followers that
    /// have gone. Runs until the broker shuts down.
    pub async fn watch_lag(self: Arc<Self>, lag_max: Duration) {
        loop {
            self.world.sleep((lag_max / 2).min(JOINING_WAIT_MAX / 2)).await;
            let image = self.partition_map.image();
            let tick = |id| {
                let Some(partition) = self.partition_map.if_needing(PartitionPass::Lag, id, Partition::needs_ticks)
                else {
                    return;
                };
                let effects = partition.tick(self.partition_map.context(&image));
                if let Some(proposal) = &effects.proposal {
                    let isr: Vec<_> = proposal.isr.iter().map(|member| member.broker.0).collect();
                    tracing::info!(
                        event = "isr.shrinking", partition = %partition.name, ?isr,
                        "shrinking the ISR: its other members are lagging"
                    );
                }
                self.flusher.carry_out(&partition, effects);
            };
            self.partition_map.visit_listed(PartitionPass::Lag, tick).await;
        }
    }

    /// Periodically closes files that are not in use, until the broker shuts down.
    pub async fn close_idle_files(self: Arc<Self>, dirs: Arc<LogDirs>) {
        let Some(files) = dirs.open_files().cloned() else { return };
        drop(dirs);
        loop {
            self.world.sleep(TIDY_INTERVAL).await;
            let files = files.clone();
            self.world.spawn_blocking_on(DiskWork::Maintenance, move || files.close_idle()).await;
        }
    }

    /// Periodically logs hanging transactions and releases idle memory for the partitions of a log directory, until the
    /// broker shuts down.
    pub async fn tidy(self: Arc<Self>, dir: Uuid) {
        let mut tidied: Option<Timestamp> = None;
        loop {
            self.world.sleep(TIDY_INTERVAL).await;
            let now = Now { wall: self.partition_map.deletion_time(), ..self.world.now() };
            let before = tidied.replace(now.wall);
            let partition_map = self.partition_map.clone();
            let select = move || partition_map.needing_in(PartitionPass::Tidying, dir, Partition::needs_tidying);
            let partitions = self.world.spawn_blocking_on(DiskWork::Maintenance.on(dir), select).await;

            for batch in partitions.chunks(TIDIED_AT_ONCE) {
                let own = self.clone();
                let batch = batch.to_vec();
                let work = move || {
                    for partition in batch {
                        own.log_late_transactions(&partition, before, now.wall);
                        partition.tidy_log(Log::release_idle_memory);
                        partition.expire_cold_readers(now.instant);
                    }
                };
                self.world.spawn_blocking_on(DiskWork::Maintenance.on(dir), work).await;
            }
        }
    }

    /// Periodically removes the state of idle producers from the logs of a log directory, until the broker shuts down.
    pub async fn expire_producers(self: Arc<Self>, dir: Uuid, interval: Duration) {
        loop {
            self.world.sleep(interval).await;
            let now = self.partition_map.deletion_time();
            // The config is dynamic, and may have changed since the logs were opened.
            let expiration_ms = self.configs.producer_state().producer_id_expiration_ms;
            for batch in self.partition_map.in_dir(dir).chunks(TIDIED_AT_ONCE) {
                let batch = batch.to_vec();
                let work = move || {
                    for partition in batch {
                        partition.tidy_log(|log| {
                            log.set_producer_expiration(expiration_ms);
                            log.expire_producers(now);
                            Ok(())
                        });
                    }
                };
                self.world.spawn_blocking_on(DiskWork::Maintenance.on(dir), work).await;
            }
        }
    }

    /// Logs each hanging transaction once, by skipping those that were already hanging at `before`, the time of the
    /// previous check.
    fn log_late_transactions(&self, partition: &Partition, before: Option<Timestamp>, now: Timestamp) {
        let limit_ms = self.configs.transaction_late_after_ms();
        for late in partition.late_transactions(now, limit_ms) {
            if before.is_some_and(|before| before.0.saturating_sub(late.last_timestamp.0) > limit_ms) {
                continue;
            }
            tracing::warn!(
                event = "transaction.hanging", partition = %partition.name, producer_id = %late.producer_id,
                epoch = late.epoch.0, first_offset = late.txn_start_offset.map(|offset| offset.0),
                silent_ms = now.0.saturating_sub(late.last_timestamp.0),
                "a transaction is hanging: nothing after its first offset is readable with read_committed; when its \
                 coordinator does not know it (`odradek txn find-hanging`), abort it with `odradek txn abort`"
            );
        }
    }
}
