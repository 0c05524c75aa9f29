//! Metrics of partitions, replication, log directories and the cleaner, mostly under Kafka's names (`ReplicaManager`,
//! `LogManager`, `LogCleanerManager`). `topics` has the per-topic series, and `partitions` the per-replica series.
//!
//! Collecting them locks each partition briefly, and does no disk I/O.

mod partitions;
mod remote;
mod topics;

use std::collections::BTreeMap;
use std::sync::Arc;

use odradek_broker_storage::{LogDir, Room};
use odradek_common::Uuid;
use odradek_node::metrics::{Counter, Distribution, Metric};

use crate::ReplicaManager;
use crate::partition::{LeaderSample, Partition, ReplicaSample};

/// The topic label of the series that sums up all topics or replicas without their own series. It is not a legal topic
/// name.
const OTHER: &str = "(other)";

type SampledReplica = (Arc<Partition>, ReplicaSample);

/// Totals over the logs in one log directory.
#[derive(Clone, Copy, Default)]
struct DirectoryLogs {
    bytes: u64,
    uncleanable_partitions: usize,
    uncleanable_bytes: u64,
}

fn counter(name: &'static str, help: &'static str, counter: &Counter) -> Metric {
    Metric::counter(name, help).of(counter.get() as f64)
}

impl ReplicaManager {
    /// Collects all metrics of this broker's replicas and logs.
    pub fn metrics(&self) -> Vec<Metric> {
        let local = self.partition_map.local();
        let now = self.world.timestamp();
        let late_after_ms = self.configs.transaction_late_after_ms();
        let sampled = |partition: Arc<Partition>| {
            let sample = partition.sample(local, now, late_after_ms);
            (partition, sample)
        };
        let replicas: Vec<SampledReplica> = self.partition_map.all().iter().cloned().map(sampled).collect();

        let config = self.configs.live();
        let mut metrics = replica_counts(&replicas);
        metrics.extend(self.replication_metrics());
        metrics.extend(self.directory_metrics(&replicas));
        metrics.extend(self.maintenance_metrics());
        metrics.extend(self.remote_metrics());
        metrics.extend(self.mirror_metrics());
        metrics.extend(self.topic_traffic_metrics(config.metrics.topics_max));
        metrics.push(topics::sizes(&replicas, config.metrics.topics_max));
        metrics.extend(self.partition_metrics(&replicas, config.metrics.partitions_max));
        metrics
    }

    fn replication_metrics(&self) -> [Metric; 3] {
        let counters = &self.partition_map.counters;
        [
            counter(
                "kafka_server_replicamanager_isrshrinks_total",
                "Changes that removed a replica from the ISR of a partition led here.",
                &counters.isr_shrinks,
            ),
            counter(
                "kafka_server_replicamanager_isrexpands_total",
                "Changes that added a replica to the ISR of a partition led here.",
                &counters.isr_expands,
            ),
            counter(
                "kafka_server_replicamanager_failedisrupdates_total",
                "Proposed changes of an ISR that the controller refused or did not receive.",
                &counters.failed_isr_updates,
            ),
        ]
    }

    fn directory_metrics(&self, replicas: &[SampledReplica]) -> Vec<Metric> {
        let logs = self.logs_by_directory(replicas);
        let of = |dir: &LogDir| logs.get(&dir.id).copied().unwrap_or_default();
        let by_dir = |name: &'static str, help: &'static str, value: &dyn Fn(&LogDir) -> Option<u64>| {
            let mut metric = Metric::gauge(name, help);
            for (dir, value) in self.dirs.dirs().filter_map(|dir| Some((dir, value(dir)?))) {
                metric.push(vec![("logDirectory", dir.path.display().to_string())], value as f64);
            }
            metric
        };

        let offline = self.dirs.dirs().filter(|dir| dir.failure().is_some()).count();
        vec![
            Metric::gauge("kafka_log_logmanager_offlinelogdirectorycount", "Log directories that have failed.")
                .of(offline as f64),
            by_dir("kafka_log_logmanager_logdirectoryoffline", "Whether a log directory has failed.", &|dir| {
                Some(dir.failure().is_some().into())
            }),
            by_dir(
                "kafka_log_logcleanermanager_uncleanable_partitions_count",
                "Compacted partitions that could not be cleaned when it was last tried; the log says why.",
                &|dir| Some(of(dir).uncleanable_partitions as u64),
            ),
            by_dir(
                "kafka_log_logcleanermanager_uncleanable_bytes",
                "Dirty bytes of partitions that could not be cleaned when it was last tried.",
                &|dir| Some(of(dir).uncleanable_bytes),
            ),
            by_dir("odradek_log_directory_total_bytes", "The size of a log directory's file system.", &|dir| {
                Some(dir.last_space()?.capacity())
            }),
            by_dir("odradek_log_directory_usable_bytes", "The free space of a log directory's file system.", &|dir| {
                Some(dir.last_space()?.available)
            }),
            by_dir("odradek_log_directory_logs_bytes", "The size of the segments in a log directory.", &|dir| {
                Some(of(dir).bytes)
            }),
            by_dir(
                "odradek_log_directory_kept_bytes",
                "The size of the logs of deleted topics that can be restored.",
                &|dir| Some(self.opener.store.kept.bytes_in(dir.id)),
            ),
            by_dir("odradek_log_directory_stray_bytes", "The size of the logs that were set aside.", &|dir| {
                Some(self.dirs.stray_bytes(dir))
            }),
            by_dir(
                "odradek_log_directory_full",
                "Whether a log directory refuses clients' records for lack of space (odradek.disk.free.*).",
                &|dir| Some((dir.room() != Room::Enough).into()),
            ),
        ]
    }

    fn logs_by_directory(&self, replicas: &[SampledReplica]) -> BTreeMap<Uuid, DirectoryLogs> {
        let mut by_dir = BTreeMap::<_, DirectoryLogs>::new();
        for (_, sample) in replicas {
            if let Some(dir) = sample.dir {
                by_dir.entry(dir).or_default().bytes += sample.size_bytes;
            }
        }
        for partition in self.cleaner.uncleanable().into_iter().filter_map(|(id, _)| self.partition_map.get(id)) {
            if let Ok(dir) = partition.current_dir() {
                let logs = by_dir.entry(dir.id).or_default();
                logs.uncleanable_partitions += 1;
                logs.uncleanable_bytes += partition.dirty_bytes();
            }
        }
        by_dir
    }

    fn maintenance_metrics(&self) -> Vec<Metric> {
        let now = self.world.instant();
        let (looked_at, dirtiest) = self.cleaner.last_scan();
        let mut metrics = Distribution::of_times(
            "kafka_log_logflushstats_logflushrateandtimems",
            "The time to sync one log to disk.",
        )
        .with(Vec::new(), &self.partition_map.counters.flush_times, now)
        .into_metrics();
        metrics.extend([
            Metric::gauge(
                "kafka_log_logcleanermanager_max_dirty_percent",
                "The dirty part of the dirtiest compacted partition, when the cleaner last looked.",
            )
            .of((dirtiest * 100.0).floor()),
            Metric::gauge(
                "kafka_log_logcleanermanager_time_since_last_run_ms",
                "The time since the cleaner last looked for something to clean.",
            )
            .of(now.saturating_since(looked_at).as_millis() as f64),
        ]);
        metrics
    }
}

fn replica_counts(replicas: &[SampledReplica]) -> Vec<Metric> {
    let samples = || replicas.iter().map(|(_, sample)| sample);
    let led = |name: &'static str, help: &'static str, counts: fn(&LeaderSample) -> bool| {
        Metric::gauge(name, help).of(samples().filter_map(|sample| sample.led).filter(counts).count() as f64)
    };
    let lag_max = samples().filter_map(|sample| Some(sample.followed?.1)).max().unwrap_or(0);

    vec![
        led("kafka_server_replicamanager_leadercount", "Partitions that this broker leads.", |_| true),
        led(
            "kafka_server_replicamanager_underreplicatedpartitions",
            "Partitions led here whose ISR is not all of their replicas.",
            |led| led.is_under_replicated,
        ),
        led(
            "kafka_server_replicamanager_underminisrpartitioncount",
            "Partitions led here whose ISR is smaller than min.insync.replicas: writes with acks=all are refused.",
            |led| led.is_under_min_isr,
        ),
        led(
            "kafka_server_replicamanager_atminisrpartitioncount",
            "Partitions led here whose ISR is just min.insync.replicas.",
            |led| led.is_at_min_isr,
        ),
        led("kafka_server_replicamanager_reassigningpartitions", "Partitions led here that are being moved.", |led| {
            led.is_reassigning
        }),
        led(
            "kafka_server_replicamanager_partitionswithlatetransactionscount",
            "Partitions led here with a transaction that is open five minutes longer than transaction.max.timeout.ms.",
            |led| led.has_late_transaction,
        ),
        Metric::gauge("kafka_server_replicamanager_partitioncount", "Partitions that this broker has a replica of.")
            .of(replicas.len() as f64),
        Metric::gauge("kafka_server_replicamanager_offlinereplicacount", "Replicas here whose log cannot be used.")
            .of(samples().filter(|sample| sample.is_offline).count() as f64),
        Metric::gauge(
            "kafka_server_replicamanager_produceridcount",
            "Producers whose sequences the logs here remember.",
        )
        .of(samples().map(|sample| sample.producers).sum::<usize>() as f64),
        Metric::gauge(
            "kafka_server_replicafetchermanager_maxlag",
            "The most records that a follower here lacks of its leader's high watermark.",
        )
        .with(vec![("clientId", "Replica".to_owned())], lag_max as f64),
    ]
}
