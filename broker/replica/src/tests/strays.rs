//! Metadata that lacks a log's partition without a decision, and that has it again later.

use std::sync::Arc;

use odradek_broker_storage::KeptLog;
use odradek_common::fs::{Fs, write_file_atomically};
use odradek_common::{ErrorCode, Offset, TopicIdPartition};
use odradek_metadata::proto::{Record, record::Kind};
use odradek_metadata::{Delta, Image};
use odradek_test_disks::MemFs;

use super::cluster::{Cluster, batch, tp};
use super::gate::GateFs;

/// Broker 1 leads both partitions of `t`, and the second has three records.
async fn filled(fs: &(impl Fs + Clone + 'static), brokers: i32) -> (Cluster, TopicIdPartition) {
    let mut cluster = Cluster::start_on(Arc::new(fs.clone()), brokers, "log.segment.delete.delay.ms=0").await;
    let partition = tp(cluster.create_topic("t", &[&[1], &[1]], &[]), 1);
    cluster.until_leads(1, partition).await;
    assert_eq!(cluster.produced(1, partition, batch(&["a", "b", "c"]), -1).await.error, ErrorCode::None);
    (cluster, partition)
}

/// The image with only those records that `edit` keeps.
fn edited(image: &Image, edit: impl Fn(Kind) -> Option<Kind>) -> Image {
    let kinds = image.to_records().filter_map(|record| edit(record.kind?));
    let mut edited = Image::new();
    edited.apply_records(&Vec::from_iter(kinds.map(|kind| Record { kind: Some(kind) })), image.offset()).expect("fit");
    edited
}

fn send_snapshot(cluster: &Cluster, before: &Image, after: &Image) {
    let delta = Delta::between(before, after);
    assert!(!delta.is_empty());
    cluster.manager(1).publish(&Arc::new(after.clone()), &delta);
}

/// The suffixes of the directories of `t-1` on broker 1. That of a log in its place is `1`.
fn suffixes(fs: &MemFs) -> Vec<String> {
    let files = fs.files().into_iter().filter(|file| file.starts_with("/1") && file.ends_with("partition.metadata"));
    let dirs = files.filter_map(|file| Some(file.parent()?.file_name()?.to_str()?.to_owned()));
    let mut suffixes =
        Vec::from_iter(dirs.filter_map(|dir| Some(dir.strip_prefix("t-1").and(dir.rsplit('-').next())?.to_owned())));
    suffixes.sort();
    suffixes
}

fn without_replica(mut kind: Kind) -> Option<Kind> {
    if let Kind::Partition(partition) = &mut kind {
        partition.replicas = vec![2];
        partition.isr = vec![2];
        partition.leader = 2;
    }
    Some(kind)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_erases_no_log_and_a_later_one_brings_it_back() {
    let edits: [fn(Kind) -> Option<Kind>; 3] = [
        |kind| (!matches!(kind, Kind::Topic(_) | Kind::Partition(_))).then_some(kind),
        |kind| (!matches!(&kind, Kind::Partition(partition) if partition.partition == 1)).then_some(kind),
        without_replica,
    ];
    for edit in edits {
        let fs = MemFs::new();
        let (cluster, partition) = filled(&fs, 1).await;
        let deleted = cluster.manager(1).delete_records(vec![(partition, Offset(1))], super::cluster::LIMIT);
        assert_eq!(deleted.wait().await[0].low_watermark, Offset(1));
        let whole = cluster.controller.image();
        let lacking = edited(&whole, edit);
        send_snapshot(&cluster, &whole, &lacking);
        cluster.until("the log is set aside", || suffixes(&fs) == ["stray"]).await;

        send_snapshot(&cluster, &lacking, &whole);
        cluster.until_leads(1, partition).await;
        let log = cluster.manager(1).describe_partition(partition).expect("open");
        assert_eq!([log.log_start, log.log_end], [Offset(1), Offset(3)]);
        assert_eq!(suffixes(&fs), ["1"]);
        let reports = cluster.controller.reports.lock().clone();
        let reported = reports.iter().find(|(_, report)| report.partition == partition);
        assert_eq!(reported.map(|(_, report)| report.log_end), Some(Offset(3)), "it has vouched for its records");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partition_that_returns_while_its_log_is_set_aside_gets_that_log() {
    // The log waits before its rename, or after it and before it is listed. A deleted topic's log is set aside as a kept one.
    for (held, is_kept) in [("/t-1", false), ("-stray/", false), ("-stray/", true)] {
        let fs = MemFs::new();
        let gate = GateFs::new(&fs);
        let (cluster, partition) = filled(&gate, 1).await;
        let whole = cluster.controller.image();
        let lacking = edited(&whole, |kind| match &kind {
            Kind::Partition(partition) if partition.partition == 1 => None,
            _ => Some(kind),
        });
        if is_kept {
            let store = cluster.manager(1).opener.store.clone();
            send_snapshot(&cluster, &whole, &lacking);
            cluster.until("the log is set aside", || !store.deletion.has_departures()).await;
            let stray = store.dirs.longest_stray(partition).expect("a stray").place;
            let path = stray.dir.path.join(format!("t-1.{}-kept", partition.topic_id));
            fs.rename(&stray.path, &path).expect("renamed");
            store.dirs.forget_missing_strays();
            gate.hold(held);
            store.kept.add([KeptLog { path, ..stray }]);
            store.kept.notify();
        } else {
            gate.hold(held);
            send_snapshot(&cluster, &whole, &lacking);
        }
        cluster.until("the log is on its way", || gate.holding() > 0).await;
        send_snapshot(&cluster, &lacking, &whole);
        gate.go_on();
        cluster.until_leads(1, partition).await;
        let log = cluster.manager(1).describe_partition(partition).expect("open");
        assert_eq!(log.log_end, Offset(3), "held at {held}, kept: {is_kept}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deletion_erases_the_log_although_a_snapshot_brings_it() {
    let fs = MemFs::new();
    let (cluster, partition) = filled(&fs, 1).await;
    let before = cluster.controller.image();
    cluster.controller.deafen(1);
    cluster.delete_topic(partition.topic_id);
    send_snapshot(&cluster, &before, &edited(&cluster.controller.image(), Some));
    cluster.until("the log is erased", || suffixes(&fs).is_empty()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_moves_back_copies_its_leader_and_leaves_its_stray_alone() {
    let fs = MemFs::new();
    let (cluster, partition) = filled(&fs, 2).await;
    cluster.assign(partition, &[1, 2], &[1]);
    cluster.until_equal(&[1, 2], partition, 3).await;
    cluster.controller.deafen(1);
    cluster.move_to(partition, Some(2), &[2], &[2]);
    cluster.controller.hear(1);
    cluster.until("the log is set aside", || suffixes(&fs) == ["stray"]).await;
    cluster.until_leads(2, partition).await;
    assert_eq!(cluster.produced(2, partition, batch(&["d"]), -1).await.error, ErrorCode::None);

    cluster.assign(partition, &[2, 1], &[2]);
    cluster.until_equal(&[1, 2], partition, 4).await;
    assert_eq!(suffixes(&fs), ["1", "stray"]);
    // This time the broker replays the move.
    cluster.assign(partition, &[2], &[2]);
    cluster.until("only the replica is erased", || suffixes(&fs) == ["stray"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reassignment_keeps_the_file_with_records_that_were_given_up() {
    const LOST: &str = "truncated-00000000000000000000-1.segment";
    let fs = MemFs::new();
    let (cluster, partition) = filled(&fs, 2).await;
    let log = fs.files().into_iter().find(|file| file.ends_with("t-1/partition.metadata")).expect("a log");
    write_file_atomically(&fs, &log.with_file_name(LOST), b"records").expect("written");
    cluster.assign(partition, &[1, 2], &[1]);
    cluster.until_equal(&[1, 2], partition, 3).await;
    cluster.move_to(partition, Some(2), &[2], &[2]);

    let dirs = cluster.manager(1).opener.store.dirs.clone();
    cluster.until("the log is set aside", || dirs.longest_stray(partition).is_some()).await;
    let stray = dirs.longest_stray(partition).expect("a stray");
    assert!(stray.may_have_lost_files, "it would expire");
    assert_eq!(fs.content(&stray.place.path.join(LOST)).expect("kept"), b"records");
}
