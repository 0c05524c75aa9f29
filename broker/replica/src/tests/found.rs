//! Starts on log directories that the last run has left, or that people have changed since.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use odradek_common::fs::{Fs, OpenMode, read_file, write_file_atomically};
use odradek_common::{ErrorCode, Offset, TopicIdPartition};
use odradek_test_disks::MemFs;

use super::cluster::{Cluster, LIMIT, batch, tp};

/// The partition's directory.
fn place(cluster: &Cluster, broker: i32, partition: TopicIdPartition) -> PathBuf {
    let found = cluster.manager(broker).describe_partition(partition).expect("open");
    found.log_dir.join(format!("{}-{}", found.topic, found.index))
}

fn copy(fs: &dyn Fs, from: &Path, to: &Path) {
    fs.create_dir_all(to).expect("made");
    for entry in fs.read_dir(from).expect("listed") {
        let bytes = read_file(fs, &from.join(&entry.name), 1 << 30).expect("read");
        write_file_atomically(fs, &to.join(&entry.name), &bytes).expect("written");
    }
}

/// Log start, high watermark and log end.
fn bounds(cluster: &Cluster, broker: i32, partition: TopicIdPartition) -> [i64; 3] {
    let found = cluster.manager(broker).describe_partition(partition).expect("open");
    [found.log_start, found.high_watermark, found.log_end].map(|offset| offset.0)
}

async fn produce(cluster: &Cluster, partition: TopicIdPartition, values: &[&str]) {
    assert_eq!(cluster.produced(1, partition, batch(values), -1).await.error, ErrorCode::None);
}

/// One broker that leads a partition with the records 0 to 4, of which the first two were deleted.
async fn one_broker(fs: &MemFs) -> (Cluster, TopicIdPartition) {
    let mut cluster = Cluster::start_in_memory(fs, 1, "").await;
    let partition = tp(cluster.create_topic("t", &[&[1]], &[]), 0);
    cluster.until_leads(1, partition).await;
    produce(&cluster, partition, &["0", "1", "2", "3", "4"]).await;
    let deleted = cluster.manager(1).delete_records(vec![(partition, Offset(2))], LIMIT).wait().await;
    assert_eq!(deleted[0].error, ErrorCode::None);
    (cluster, partition)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_that_found_no_room_is_opened_later_with_its_records() {
    for stops_again in [false, true] {
        let fs = MemFs::new();
        let (mut cluster, partition) = one_broker(&fs).await;
        let dir = place(&cluster, 1, partition);
        // The journal would restore the last batch.
        cluster.set_topic_config("t", "odradek.write.caching", Some("true"));
        cluster.stop_broker(1, true).await;
        cluster.start_broker(1).await;
        cluster.until_leads(1, partition).await;
        produce(&cluster, partition, &["5"]).await;
        cluster.stop_broker(1, false).await;
        // As a crash may leave the last batch.
        let segment = dir.join(format!("{:020}.log", 0));
        fs.corrupt(&segment, |bytes| *bytes.last_mut().expect("records") ^= 1).expect("there");
        let topic_id = dir.join("partition.metadata");
        let full = dir.clone();
        fs.set_fault(Some(Box::new(move |_, path| {
            (path.starts_with(&full) && path != topic_id).then(|| ErrorKind::StorageFull.into())
        })));
        cluster.start_broker(1).await;
        cluster.until("its log was tried", || !cluster.manager(1).is_opening()).await;
        if stops_again {
            cluster.stop_broker(1, true).await;
            fs.set_fault(None);
            cluster.start_broker(1).await;
        }
        fs.set_fault(None);
        cluster.until_leads(1, partition).await;
        assert_eq!(bounds(&cluster, 1, partition), [2, 5, 5], "stopped once more: {stops_again}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_of_a_log_under_another_name_is_set_aside() {
    let fs = MemFs::new();
    let (mut cluster, partition) = one_broker(&fs).await;
    let dir = place(&cluster, 1, partition);
    for name in ["a-copy-0", "z-copy-0"] {
        copy(&fs, &dir, &dir.with_file_name(name));
    }
    produce(&cluster, partition, &["5", "6"]).await;
    cluster.stop_broker(1, true).await;
    cluster.start_broker(1).await;
    cluster.until_leads(1, partition).await;
    assert_eq!(bounds(&cluster, 1, partition), [2, 7, 7]);
    let log_dir = dir.parent().expect("a log directory");
    let is_aside = |name: &str| name.contains("-copy-0.") && name.ends_with("-stray");
    let count = || fs.read_dir(log_dir).expect("listed").iter().filter(|entry| is_aside(&entry.name)).count();
    cluster.until("the copies are set aside", || count() == 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_two_directories_the_one_that_metadata_names_is_served() {
    for is_first in [true, false] {
        let fs = MemFs::new();
        let (mut cluster, partition) = one_broker(&fs).await;
        let dir = place(&cluster, 1, partition);
        let other = if dir.starts_with("/1/a") { Path::new("/1/b/t-0") } else { Path::new("/1/a/t-0") };
        copy(&fs, &dir, other);
        produce(&cluster, partition, &["5", "6"]).await;
        cluster.set_directory(partition, cluster.log_dir_id(1, partition));
        cluster.stop_broker(1, true).await;
        if !is_first {
            // The same the other way round: whichever directory is listed first has the copy.
            for (from, to) in [("/1/a", "/1/kept"), ("/1/b", "/1/a"), ("/1/kept", "/1/b")] {
                fs.rename(from.as_ref(), to.as_ref()).expect("renamed");
            }
        }
        cluster.start_broker(1).await;
        cluster.until_leads(1, partition).await;
        assert_eq!(bounds(&cluster, 1, partition)[1..], [7, 7], "{is_first}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_has_lost_its_log_does_not_lead_one_that_has_it() {
    let fs = MemFs::new();
    let mut cluster = Cluster::start_in_memory(&fs, 2, "").await;
    let topic = cluster.create_topic("t", &[&[1, 2], &[1]], &[]);
    let shared = tp(topic, 0);
    let alone = tp(topic, 1);
    for partition in [shared, alone] {
        cluster.until_leads(1, partition).await;
        produce(&cluster, partition, &["0", "1", "2"]).await;
    }
    cluster.until_equal(&[1, 2], shared, 3).await;
    let dirs = [shared, alone].map(|partition| place(&cluster, 1, partition));
    cluster.stop_broker(1, true).await;
    dirs.iter().for_each(|dir| fs.remove_dir_all(dir).expect("removed"));
    // It still counts as the leader, as the broker that stopped last does.
    cluster.start_broker(1).await;
    cluster.until_leads(2, shared).await;
    cluster.until_leads(1, alone).await;
    cluster.until_equal(&[1, 2], shared, 3).await;
    let reports = cluster.controller.reports.lock().clone();
    let mut reported: Vec<_> =
        reports.iter().map(|(broker, report)| (*broker, report.partition, report.log_end.0)).collect();
    // Logs are opened at the same time.
    reported.sort_unstable();
    assert_eq!(reported, [(1, shared, 0), (1, alone, 0)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_has_lost_records_does_not_lead_one_that_has_them() {
    let fs = MemFs::new();
    let mut cluster = Cluster::start_in_memory(&fs, 2, "").await;
    let shared = tp(cluster.create_topic("t", &[&[1, 2]], &[]), 0);
    cluster.until_leads(1, shared).await;
    produce(&cluster, shared, &["0", "1", "2"]).await;
    cluster.until_equal(&[1, 2], shared, 3).await;
    let dir = place(&cluster, 1, shared);
    let backup = Path::new("/backup");
    copy(&fs, &dir, backup);
    produce(&cluster, shared, &["3", "4"]).await;
    cluster.until_equal(&[1, 2], shared, 5).await;
    cluster.stop_broker(1, true).await;
    fs.remove_dir_all(&dir).expect("removed");
    copy(&fs, backup, &dir);
    // If it stopped before the controller knows of the loss, the next start would report it.
    cluster.start_broker(1).await;
    cluster.until_leads(2, shared).await;
    cluster.until_equal(&[1, 2], shared, 5).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partition_behind_a_symbolic_link_is_served() {
    let far = tempfile::tempdir().expect("a directory");
    let mut cluster = Cluster::start(1, "file.delete.delay.ms=0").await;
    let topic = cluster.create_topic("t", &[&[1]], &[("file.delete.delay.ms", "0")]);
    let partition = tp(topic, 0);
    cluster.until_leads(1, partition).await;
    produce(&cluster, partition, &["0", "1", "2"]).await;
    let deleted = cluster.manager(1).delete_records(vec![(partition, Offset(2))], LIMIT).wait().await;
    assert_eq!(deleted[0].error, ErrorCode::None);
    let near = place(&cluster, 1, partition);
    let far = far.path().join("t-0");
    cluster.stop_broker(1, true).await;
    let fs = cluster.world.fs.clone();
    copy(&*fs, &near, &far);
    fs.remove_dir_all(&near).expect("removed");
    std::os::unix::fs::symlink(&far, &near).expect("linked");
    for clean in [true, false] {
        cluster.start_broker(1).await;
        cluster.until_leads(1, partition).await;
        assert_eq!(bounds(&cluster, 1, partition), [2, 3, 3]);
        cluster.stop_broker(1, clean).await;
    }
    cluster.start_broker(1).await;
    cluster.until_leads(1, partition).await;
    cluster.delete_topic(topic);
    let is_gone = |path: &Path| !fs.exists(path).expect("looked at");
    cluster.until("the files are gone, too", || is_gone(&near) && is_gone(&far)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_without_a_topic_id_belongs_to_the_topic_of_its_name() {
    let fs = MemFs::new();
    let (mut cluster, partition) = one_broker(&fs).await;
    let file = place(&cluster, 1, partition).join("partition.metadata");
    cluster.stop_broker(1, true).await;
    fs.open(&file, OpenMode::ReadWrite).expect("there").set_len(12).expect("cut");
    cluster.start_broker(1).await;
    cluster.until_leads(1, partition).await;
    assert_eq!(bounds(&cluster, 1, partition), [2, 5, 5]);
}
