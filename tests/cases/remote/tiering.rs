//! Tiered storage with real processes: one topic's life in a directory, a restore, and a large segment in a real S3 server.

mod damaged_cache;
pub mod disasters;
mod evidence;
mod outages;
mod restore;
mod restore_truth;
mod s3;
mod slow_downloads;
mod tools;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_tests::client::{FetchOptions, NewTopic};
use odradek_tests::cluster::{Node, format_storage, repository};
use odradek_tests::wire::{Reader, error};
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};
use rdkafka::producer::Producer;

use crate::monitoring::metrics::{scraped, wait_value};
use crate::protocol::transactions::{producer, read, send};

const TOPIC: &str = "archive";
const LIMIT: Duration = Duration::from_secs(30);
const SEGMENT_BYTES: usize = 1 << 20;
const VALUE_BYTES: usize = 10_000;
const KAFKA_STORAGE_ERROR: i16 = 56;

// The special timestamps of ListOffsets.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;
const EARLIEST_PENDING_UPLOAD: i64 = -6;

fn tiered(brokers: u16, url: &str) -> Spec {
    with_store(Spec::new(1, brokers), url)
}

fn with_store(spec: Spec, url: &str) -> Spec {
    spec.set("remote.log.storage.system.enable", true)
        .set("odradek.remote.url", url)
        .set("remote.log.manager.task.interval.ms", 100)
        .set("log.retention.check.interval.ms", 100)
        .set("odradek.remote.delete.delay.ms", 100)
        // Backups would close segments, and delay deletions.
        .set("odradek.remote.max.loss.ms", -1)
        .set("odradek.metrics.listener", "127.0.0.1:0")
}

/// The timestamp and the offset by ListOffsets v11, the first version with all special timestamps.
fn listed(cluster: &Cluster, timestamp: i64) -> anyhow::Result<(i64, i64)> {
    let (code, found) = cluster.client().at_leader(TOPIC, 0, |connection| {
        let mut request = connection.request(2, 11);
        request.i8(0).i32(-1).i8(0).i8(2).i8(TOPIC.len() as i8 + 1).raw(TOPIC.as_bytes());
        request.i8(2).i32(0).i32(-1).i64(timestamp).i8(0).i8(0).i32(10_000).i8(0);
        let body = connection.call(request)?;
        let mut answer = Reader(&body);
        // The header's tags, the throttle time, one topic with its name, and one partition with its index.
        answer.take(1 + 4 + 2 + TOPIC.len() + 1 + 4)?;
        Ok((answer.i16()?, (answer.i64()?, answer.i64()?)))
    })?;
    ensure_eq!(code, error::NONE, "ListOffsets for {timestamp}");
    Ok(found)
}

fn offset(cluster: &Cluster, timestamp: i64) -> anyhow::Result<i64> {
    Ok(listed(cluster, timestamp)?.1)
}

fn configure(cluster: &Cluster, configs: &str) -> anyhow::Result<()> {
    cluster.cli().ok(&format!("config set topic/{TOPIC} {configs}")).map(drop)
}

/// Waits until the leader's disk has no record.
fn wait_all_remote(cluster: &Cluster) -> anyhow::Result<()> {
    wait_for("all records are remote", LIMIT, || {
        ensure_eq!(offset(cluster, EARLIEST_LOCAL)?, offset(cluster, LATEST)?);
        Ok(Some(()))
    })
}

/// The files with this extension at any depth, by name.
pub fn files(dir: &Path, extension: &str) -> anyhow::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(files(&path, extension)?);
        } else if path.extension().is_some_and(|it| it == extension) {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}

/// The base offsets of a broker's segments.
fn local_segments(cluster: &Cluster, broker: i32) -> anyhow::Result<Vec<i64>> {
    let base = |path: &PathBuf| path.file_stem()?.to_str()?.parse().ok();
    Ok(files(&cluster.broker(broker).partition_dir(&format!("{TOPIC}-0")), "log")?.iter().filter_map(base).collect())
}

/// The names and types of the metrics of tiered storage are those of their table in `docs/METRICS.md`.
fn check_metrics(broker: &Node) -> anyhow::Result<()> {
    let page = fs::read_to_string(repository().join("docs/METRICS.md"))?;
    let section = page.split("\n## ").find(|section| section.starts_with("Tiered storage")).context("a section")?;
    let rows = section
        .lines()
        .take_while(|line| !line.starts_with("| `odradek_"))
        .filter_map(|line| line.strip_prefix("| `")?.split_once("` | "))
        .skip(1);
    let documented: BTreeSet<_> =
        rows.filter_map(|(name, rest)| Some((name.trim_end_matches("_total"), rest.split_once(' ')?.0))).collect();
    let scrape = scraped(broker)?;
    let types = scrape.lines().filter_map(|line| line.strip_prefix("# TYPE kafka_server_brokertopicmetrics_"));
    let families = types.filter(|line| line.contains("remote")).filter_map(|line| line.split_once(' '));
    ensure_eq!(BTreeSet::from_iter(families), documented);
    Ok(())
}

/// The topic, and the values that it must have.
struct TieredTopic<'a> {
    cluster: &'a Cluster,
    store: &'a Path,
    written: Vec<String>,
    committed: Vec<String>,
}

impl TieredTopic<'_> {
    /// Writes transactions, each given by its number of records and whether it commits.
    fn write(&mut self, transactions: &[(usize, bool)]) -> anyhow::Result<()> {
        let producer = producer(self.cluster, "writer")?;
        for &(count, commits) in transactions {
            producer.begin_transaction()?;
            for _ in 0..count {
                let value = format!("{:.<VALUE_BYTES$}", self.written.len());
                send(&producer, TOPIC, 0, &value)?;
                self.committed.extend(commits.then(|| value.clone()));
                self.written.push(value);
            }
            // An abort discards the records that have not been sent.
            producer.flush(LIMIT)?;
            if commits { producer.commit_transaction(LIMIT)? } else { producer.abort_transaction(LIMIT)? }
        }
        // The last marker follows the answer.
        wait_for("the last marker", LIMIT, || {
            let end = offset(self.cluster, LATEST)?;
            let (_, stable) = self.cluster.client().at_leader(TOPIC, 0, |connection| {
                let (code, _, stable, _) = connection.list_offset_for(1, TOPIC, 0, LATEST)?;
                Ok((code, stable))
            })?;
            Ok((stable == end).then_some(()))
        })
    }

    fn check_records(&self) -> anyhow::Result<()> {
        for (isolation, expected) in [("read_uncommitted", &self.written), ("read_committed", &self.committed)] {
            let found = read(self.cluster, TOPIC, 0, isolation)?;
            ensure_eq!(found.len(), expected.len(), "the number of values with {isolation}");
            ensure!(found == *expected, "the values differ with {isolation}");
        }
        Ok(())
    }

    fn leader(&self) -> anyhow::Result<i32> {
        Ok(self.cluster.client().leader(TOPIC, 0)?.0)
    }

    /// Waits until the store has all closed segments. Returns the first offset that it lacks.
    fn wait_uploaded(&self) -> anyhow::Result<i64> {
        wait_for("the closed segments are uploaded", LIMIT, || {
            let active = *local_segments(self.cluster, self.leader()?)?.last().context("a segment")?;
            ensure_eq!(offset(self.cluster, EARLIEST_PENDING_UPLOAD)?, active);
            ensure_eq!(offset(self.cluster, LATEST_TIERED)?, active - 1);
            Ok(Some(active))
        })
    }

    fn switch_on(&self) -> anyhow::Result<()> {
        ensure_eq!([offset(self.cluster, EARLIEST_LOCAL)?, offset(self.cluster, LATEST_TIERED)?], [0, -1]);
        configure(self.cluster, &format!("remote.storage.enable=true local.retention.bytes={SEGMENT_BYTES}"))?;
        self.wait_uploaded()?;
        wait_for("all replicas have removed segments", LIMIT, || {
            for broker in self.cluster.brokers() {
                let segments = local_segments(self.cluster, broker.id)?;
                ensure!(segments.first().is_some_and(|first| *first > 300), "{} has {segments:?}", broker.name);
            }
            let first = local_segments(self.cluster, self.leader()?)?.first().copied();
            ensure_eq!(Some(offset(self.cluster, EARLIEST_LOCAL)?), first);
            Ok(Some(()))
        })?;
        ensure_eq!(offset(self.cluster, EARLIEST)?, 0);
        check_metrics(self.cluster.broker(self.leader()?))
    }

    /// Comes before any read, which would leave the object in the cache.
    fn lose_an_object(&self) -> anyhow::Result<()> {
        let object = files(self.store, "segment")?.into_iter().next().context("an object")?;
        let bytes = fs::read(&object)?;
        fs::remove_file(&object)?;
        let leader = self.cluster.broker(self.leader()?);
        let mut client = self.cluster.client();
        let connection = client.connection(&leader.address)?;
        // The broker keeps a failure for 500 ms. A fetch that waits as long may end during the next download, without an error.
        wait_for("the alarm", LIMIT, || {
            let fetched = connection.fetch(TOPIC, 0, 0, FetchOptions { wait_ms: 100, ..FetchOptions::default() })?;
            ensure_eq!(fetched.error, KAFKA_STORAGE_ERROR);
            Ok(leader.log_text().contains("remote.object_lost").then_some(()))
        })?;
        let name = object.file_name().context("a name")?.to_string_lossy();
        ensure!(leader.log_text().contains(&*name), "the alarm does not name {name}");
        Ok(fs::write(&object, bytes)?)
    }

    /// The new leader has segments in both tiers, and the replaced broker copies none of them.
    fn replace_the_leader(&mut self) -> anyhow::Result<()> {
        let former = self.cluster.broker(self.leader()?);
        configure(self.cluster, "local.retention.bytes=-2")?;
        former.kill()?;
        self.check_records().context("at the new leader")?;
        self.write(&[(150, false), (150, true)])?;
        let uploaded_end = self.wait_uploaded()?;
        ensure!(offset(self.cluster, EARLIEST_LOCAL)? < uploaded_end, "the leader has no uploaded segment");
        fs::remove_dir_all(former.data())?;
        format_storage(&self.cluster.cluster_id, &former.config())?;
        former.start()?;
        self.cluster.client().wait_isr(TOPIC, 0, &[1, 2, 3])?;
        wait_for("the new disk has only what the store lacks", LIMIT, || {
            ensure_eq!(local_segments(self.cluster, former.id)?, [uploaded_end]);
            Ok(Some(()))
        })?;
        self.cluster.broker(self.leader()?).kill()?;
        wait_for("the replaced broker leads", LIMIT, || Ok((self.leader()? == former.id).then_some(())))?;
        self.check_records().context("at the replaced broker")
    }

    fn delete(&self) -> anyhow::Result<()> {
        let objects = files(self.store, "segment")?;
        let start = offset(self.cluster, LATEST)? - 10;
        self.cluster.cli().ok(&format!("records delete {TOPIC} --before {start}"))?;
        ensure_eq!(offset(self.cluster, EARLIEST)?, start);
        let (code, ()) = self.cluster.client().at_leader(TOPIC, 0, |connection| {
            Ok((connection.fetch(TOPIC, 0, start - 1, FetchOptions::default())?.error, ()))
        })?;
        ensure_eq!(code, error::OFFSET_OUT_OF_RANGE);
        wait_for("the objects below the start are deleted", LIMIT, || {
            let left = files(self.store, "segment")?;
            ensure!(!left.is_empty() && left.len() <= 2 && objects.ends_with(&left), "{left:?} of {objects:?}");
            Ok(Some(()))
        })?;
        // The last offset is a marker.
        let rest = read(self.cluster, TOPIC, 0, "read_committed")?;
        ensure!(rest.len() == 9 && self.committed.ends_with(&rest), "{} other values are left", rest.len());
        self.cluster.cli().ok(&format!("topic delete {TOPIC} --purge"))?;
        wait_for("the objects of the topic are deleted", LIMIT, || {
            let left = [files(self.store, "segment")?, files(self.store, "manifest")?].concat();
            ensure!(left.is_empty(), "{left:?}");
            Ok(Some(()))
        })
    }
}

#[test]
fn a_tiered_topic_keeps_its_records_through_failures_and_leaves_no_objects() -> anyhow::Result<()> {
    let store = tempfile::tempdir()?;
    let spec = tiered(3, &format!("file://{}", store.path().display()))
        .set("transaction.state.log.num.partitions", 1)
        .set("transaction.state.log.min.isr", 1)
        .set("follower.fetch.last.tiered.offset.enable", true);
    spec.run(|cluster| {
        let new = NewTopic::assigned(TOPIC, &[&[1, 2, 3]]).config("segment.bytes", SEGMENT_BYTES);
        cluster.client().create_topic(&new)?;
        let mut topic = TieredTopic { cluster, store: store.path(), written: Vec::new(), committed: Vec::new() };
        // The marker of the long abort is two segments behind its first record.
        topic.write(&[(40, true), (250, false), (60, true), (5, false), (250, true)])?;
        let records = cluster.client().read_all(TOPIC, 0, 0)?;
        let times: Vec<_> = records.iter().step_by(40).map(|record| record.timestamp_ms).chain([0]).collect();
        let by_time = || times.iter().map(|time| listed(cluster, *time)).collect::<anyhow::Result<Vec<_>>>();
        let found_locally = by_time()?;

        topic.switch_on().context("switch on")?;
        tools::check(cluster, store.path(), &topic.written).context("the tools for objects")?;
        topic.lose_an_object().context("a lost object")?;
        topic.check_records().context("with the object back")?;
        ensure_eq!(by_time()?, found_locally);
        topic.replace_the_leader().context("a replaced leader")?;

        let newest = listed(cluster, MAX_TIMESTAMP)?;
        configure(cluster, "local.retention.ms=1")?;
        wait_all_remote(cluster)?;
        ensure_eq!(topic.wait_uploaded()?, offset(cluster, LATEST)?);
        ensure_eq!(listed(cluster, MAX_TIMESTAMP)?, newest);
        ensure_eq!(by_time()?, found_locally);
        let leader = cluster.broker(topic.leader()?);
        let count = files(store.path(), "segment")?.len();
        wait_value(leader, "kafka_server_brokertopicmetrics_remotelogmetadatacount", count as f64)?;
        topic.delete().context("deletions")
    });
    Ok(())
}
