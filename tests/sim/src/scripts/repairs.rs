//! Replicas with damaged segments, and the ways in which their repair could destroy data.
//!
//! A story that needs a replica to stay damaged for a while holds back all repairs, as an operator can.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use odradek_common::fs::Fs as _;
use odradek_common::rng::Rng;
use odradek_records::slices;
use odradek_test_disks::Crash;

use super::keys::{
    COMPACTED, TOPIC, begin, check_values, contains, fill, fill_until, happens, has, keyed, lead, put, put_lasting,
    reassign, until,
};
use super::plain::{create_assigned, found, insist, send, send_each};
use super::{LONG, PartitionWatcher, Script, broker};
use crate::client::{BatchOptions, Client, RequestFailure};
use crate::cluster::Cluster;
use crate::faults::flip_bit;
use crate::oracle::conservation::ledger;
use crate::oracle::replicas::check_intact;

const SETTINGS: &[&str] = &[
    "log.cleaner.backoff.ms=200",
    "log.retention.check.interval.ms=200",
    "odradek.scrub.interval.ms=1000",
    "odradek.disk.free.hard.bytes=0",
    "odradek.disk.free.soft.bytes=0",
    "odradek.disk.free.hard.percent=0",
    "odradek.disk.free.soft.percent=0",
];

const fn story(name: &'static str, about: &'static str, play: fn(&mut Cluster<'_>)) -> Script {
    Script { name, about, controllers: 1, brokers: 4, settings: SETTINGS, play }
}

pub(super) const SCRIPTS: &[Script] = &[
    story("unchecked-bytes-served", "a consumer is the first to meet a flipped bit", met_by_a_reader),
    story("marked-leader-stays", "the leader finds damage that it may not repair yet", damaged_leader),
    story("stale-replica-repairs", "a peer outside the ISR has other records at the damaged offsets", stale_peer),
    story("damaged-source-copied", "two replicas have the same damaged batch", same_batch),
    story("marked-peer-denies", "each replica is damaged in another place", all_damaged),
    story("silence-is-denial", "the only replica with an intact batch is down", absent_copy),
    story("skipped-before-ledger", "no replica has a batch, and the controller is down", lost_batch),
    story("copy-from-unchecked-leader", "both replicas of a compacted log are damaged", compacted_pair),
    story("repair-leaves-small-isr", "producers need the damaged replica of a compacted log", needed_replica),
    story("compacted-log-spliced", "a tombstone is damaged, and the peers have forgotten it", damaged_tombstone),
    story("repair-undoes-deletion", "damaged records are deleted before their repair", deleted_damage),
    story("repair-of-changed-log", "records are deleted during their repair", deleted_meanwhile),
    story("move-ends-despite-damage", "a move would leave only a damaged replica", move_to_damage),
    story("move-to-unknown-damage", "a move would leave only a replica whose damage nobody has met", move_to_unknown),
    story("cut-compacted-segment", "a closed segment of a compacted log loses its end, and its indexes", cut_segment),
    story("repair-not-synced", "the power fails right after a repair", power_failure),
    story("repairs-unlimited", "more partitions are damaged than a day allows", daily_limit),
    story("repair-without-room", "a damaged replica's disk is nearly full", no_room),
];

/// Three records fill a segment.
const PLAIN: &[(&str, &str)] = &[("internal.segment.bytes", "2000"), ("flush.messages", "1")];
const RECORDS: usize = 20;
/// The key of the record at offset 4, in the middle of the second segment.
const VICTIM: &str = "lasting-004";
/// Several rounds of the scrub, and longer than a replica waits before it gives offsets up.
const A_WHILE: Duration = Duration::from_secs(15);

fn begin_filled(
    cluster: &mut Cluster<'_>,
    replicas: &'static [i32],
    configs: &'static [(&'static str, &'static str)],
) -> PartitionWatcher {
    let watcher = begin(cluster, replicas, configs);
    put_lasting(cluster, RECORDS);
    // The followers learn the high watermark.
    cluster.run_for(Duration::from_secs(1));
    watcher
}

fn set(cluster: &mut Cluster<'_>, name: &'static str, value: &'static str) {
    insist(cluster, "a config is set", TOPIC, async move |client| client.set_broker_config("", name, value).await);
    cluster.run_for(Duration::from_millis(200));
}

fn set_of_topic(cluster: &mut Cluster<'_>, name: &'static str, value: &'static str) {
    insist(cluster, "a config is set", TOPIC, async move |client| client.set_config(TOPIC, name, value).await);
}

fn hold_repairs(cluster: &mut Cluster<'_>) {
    set(cluster, "odradek.repair.partitions.per.day", "0");
}

fn allow_repairs(cluster: &mut Cluster<'_>) {
    set(cluster, "odradek.repair.partitions.per.day", "100");
}

/// Flips a bit in the last occurrence of a text in a broker's segments.
fn damage(cluster: &mut Cluster<'_>, id: i32, text: &str) -> PathBuf {
    let disk = cluster.disk(&broker(id));
    let found = cluster.segments(&broker(id)).into_values().flatten().rev().find_map(|path| {
        let at = disk.content(&path).ok()?.windows(text.len()).rposition(|window| window == text.as_bytes())?;
        Some((path, at))
    });
    let (path, at) = found.unwrap_or_else(|| panic!("the story needs `{text}` at broker {id}"));
    flip_bit(cluster, &broker(id), &path, at as u64 * 8);
    path
}

/// As [`damage`], and waits until the scrub has found it. The repair must be unable to end before.
fn mark(cluster: &mut Cluster<'_>, id: i32, text: &str) {
    let marks = damage(cluster, id, text).with_file_name("damaged-offsets");
    until(cluster, "the damage is found", |cluster| cluster.disk(&broker(id)).content(&marks).is_ok());
    // The controller learns of it.
    cluster.run_for(Duration::from_millis(500));
}

/// Damages the log of a stopped broker, and reads it there until it is served or refused.
fn damage_and_read(cluster: &mut Cluster<'_>, watcher: &PartitionWatcher, id: i32) {
    let replicas = watcher.view().expect("it was seen").replicas.len();
    cluster.shut_down(&broker(id), LONG);
    watcher.until(cluster, "the broker is out of sync", |view| !view.isr.contains(&id));
    damage(cluster, id, VICTIM);
    cluster.restart(&broker(id));
    watcher.until_in_sync(cluster, replicas);
    let read = insist(cluster, "the replica is read", TOPIC, async move |client| {
        Ok(client.read_replica(id, (TOPIC, 0), false).await)
    });
    // The client's own check of the checksum fails in this way.
    if let Err(RequestFailure::Io(error)) = read
        && error.kind() == ErrorKind::Other
    {
        panic!("rule 12: a consumer has received damaged records: {error}");
    }
}

/// All replicas become whole, with every record, and the ledger stays empty.
fn check_whole(cluster: &mut Cluster<'_>) {
    check_intact(cluster);
    let keys = Vec::from_iter(found(cluster, TOPIC).into_values().filter_map(|record| record.key));
    let missing = (0..RECORDS).map(|n| format!("lasting-{n:03}")).find(|key| !keys.iter().any(|found| found == key));
    assert_eq!(missing, None, "rule 1: an acknowledged record is gone");
    check_no_loss(cluster);
}

fn check_no_loss(cluster: &mut Cluster<'_>) {
    let entries = Vec::from_iter(ledger(cluster).into_iter().map(|loss| loss.summary));
    assert!(entries.is_empty(), "rule 18: nothing is lost, and the ledger has {entries:?}");
}

fn met_by_a_reader(cluster: &mut Cluster<'_>) {
    let watcher = begin_filled(cluster, &[1, 2, 3], PLAIN);
    set(cluster, "odradek.scrub.interval.ms", "0");
    damage_and_read(cluster, &watcher, 1);
    check_whole(cluster);
}

fn damaged_leader(cluster: &mut Cluster<'_>) {
    let watcher = begin_filled(cluster, &[1, 2, 3], PLAIN);
    hold_repairs(cluster);
    mark(cluster, 1, VICTIM);
    let has_yielded = cluster.wait_for(Duration::from_secs(1), |_| watcher.view().is_some_and(|view| view.leader > 1));
    assert!(has_yielded, "liveness: a damaged replica leads beside whole ones");
    allow_repairs(cluster);
    check_whole(cluster);
}

fn stale_peer(cluster: &mut Cluster<'_>) {
    let watcher = begin(cluster, &[1, 2, 3], PLAIN);
    put(cluster, "common", Some("value"));
    [2, 3].into_iter().for_each(|id| cluster.part(&broker(1), &broker(id)));
    let stale = BatchOptions { acks: 1, ..keyed("discarded", Some(&"x".repeat(500))) };
    send_each(cluster, TOPIC, vec![stale; 10]);
    cluster.kill(&broker(1), Crash::Process);
    let leader = watcher.until_led_by_another(cluster, &[1]).leader;
    let follower = 5 - leader;
    put_lasting(cluster, RECORDS);
    // Broker 1 cannot learn that its log has diverged.
    cluster.heal(&broker(1), &broker(follower));
    cluster.restart(&broker(1));
    hold_repairs(cluster);
    cluster.run_for(Duration::from_secs(2));
    mark(cluster, follower, VICTIM);
    assert!(has(cluster, 1, "discarded"), "the story needs a replica with another history");
    allow_repairs(cluster);
    cluster.run_for(A_WHILE);
    assert!(!has(cluster, follower, "discarded"), "rule 2: a repair has copied records that were never committed");
    assert!(
        has(cluster, follower, VICTIM),
        "liveness: a replica outside the ISR keeps a repair from the leader's records"
    );
    cluster.heal(&broker(leader), &broker(1));
    check_whole(cluster);
}

fn same_batch(cluster: &mut Cluster<'_>) {
    begin_filled(cluster, &[1, 2, 3], PLAIN);
    hold_repairs(cluster);
    mark(cluster, 1, VICTIM);
    mark(cluster, 2, "ting-004");
    // What the flipped bits have made of the key.
    let damaged_keys = |cluster: &Cluster<'_>, id| ["masting", "lasuing"].map(|text| has(cluster, id, text));
    assert_eq!([1, 2].map(|id| damaged_keys(cluster, id)), [[true, false], [false, true]]);
    allow_repairs(cluster);
    let has_spread = happens(cluster, A_WHILE, |cluster| damaged_keys(cluster, 1)[1] || damaged_keys(cluster, 2)[0]);
    assert!(!has_spread, "rule 2: a repair has copied a damaged batch");
    check_whole(cluster);
}

fn all_damaged(cluster: &mut Cluster<'_>) {
    begin_filled(cluster, &[1, 2, 3], PLAIN);
    hold_repairs(cluster);
    // Odd seeds damage one segment in three places.
    let step = if cluster.seed() & 1 == 1 { 1 } else { 4 };
    (1..=3).for_each(|id| mark(cluster, id, &format!("lasting-{:03}", 3 + step * (id - 1))));
    allow_repairs(cluster);
    check_whole(cluster);
}

fn absent_copy(cluster: &mut Cluster<'_>) {
    begin_filled(cluster, &[1, 2, 3], PLAIN);
    cluster.kill(&broker(3), Crash::Process);
    hold_repairs(cluster);
    [1, 2].into_iter().for_each(|id| mark(cluster, id, VICTIM));
    allow_repairs(cluster);
    cluster.run_for(2 * A_WHILE);
    cluster.restart(&broker(3));
    check_whole(cluster);
}

/// The record at the offset of [`VICTIM`] is the only one that is lost, and the ledger names it.
fn check_victim_lost(cluster: &mut Cluster<'_>) {
    check_intact(cluster);
    let found = found(cluster, TOPIC);
    let lost = Vec::from_iter((0..RECORDS as i64).filter(|offset| !found.contains_key(offset)));
    assert_eq!(lost, [4], "rule 1: the offsets that are gone");
    let entries = Vec::from_iter(ledger(cluster).into_iter().map(|loss| (loss.from_offset, loss.to_offset)));
    assert_eq!(entries, [(Some(4), Some(5))], "rule 18: the offsets in the ledger");
}

fn lost_batch(cluster: &mut Cluster<'_>) {
    begin_filled(cluster, &[1, 2, 3], PLAIN);
    hold_repairs(cluster);
    (1..=3).for_each(|id| mark(cluster, id, VICTIM));
    allow_repairs(cluster);
    cluster.kill("controller-1", Crash::Process);
    cluster.run_for(A_WHILE);
    for id in 1..=3 {
        let read = insist(cluster, "a replica is read", TOPIC, async move |client| {
            Ok(client.read_replica(id, (TOPIC, 0), false).await.is_ok())
        });
        assert!(!read, "rule 18: consumers skip a record before the ledger has it");
    }
    cluster.restart("controller-1");
    check_victim_lost(cluster);
}

/// Nobody has met the leader's damage. Each replica has a record that the other lacks, so an operator has to choose.
fn compacted_pair(cluster: &mut Cluster<'_>) {
    let watcher = begin_filled(cluster, &[1, 2], COMPACTED);
    set(cluster, "odradek.scrub.interval.ms", "0");
    cluster.run_for(Duration::from_secs(2));
    damage(cluster, 1, "lasting-010");
    damage_and_read(cluster, &watcher, 2);
    cluster.run_for(A_WHILE);
    assert!(has(cluster, 2, "lasting-010"), "rule 1: the only replica with a record has given up its log");
    reassign(cluster, &[2]);
    until(cluster, "broker 2 is alone", |cluster| !has(cluster, 1, "lasting-000"));
    check_intact(cluster);
    reassign(cluster, &[2, 1]);
    check_victim_lost(cluster);
}

fn needed_replica(cluster: &mut Cluster<'_>) {
    let watcher = begin_filled(cluster, &[1, 2], COMPACTED);
    set_of_topic(cluster, "min.insync.replicas", "2");
    damage(cluster, 2, VICTIM);
    let has_left = cluster.wait_for(A_WHILE, |_| watcher.view().is_some_and(|view| view.isr.len() < 2));
    assert!(!has_left && !has(cluster, 2, VICTIM), "liveness: a repair has taken the ISR below min.insync.replicas");
    put(cluster, "key", Some("producers go on"));
    set_of_topic(cluster, "min.insync.replicas", "1");
    check_whole(cluster);
}

fn damaged_tombstone(cluster: &mut Cluster<'_>) {
    let watcher = begin(cluster, &[1, 2, 3], COMPACTED);
    set_of_topic(cluster, "min.compaction.lag.ms", "3600000");
    put(cluster, "deleted", Some("is back"));
    put_lasting(cluster, RECORDS);
    put(cluster, "deleted", None);
    (0..2).for_each(|_| fill(cluster));
    hold_repairs(cluster);
    mark(cluster, 3, "deleted");
    set_of_topic(cluster, "min.compaction.lag.ms", "0");
    fill_until(cluster, "the tombstone is gone", |cluster| ![1, 2].iter().any(|id| has(cluster, *id, "deleted")));
    allow_repairs(cluster);
    check_whole(cluster);
    lead(cluster, &watcher, &[3, 1, 2]);
    check_values(cluster, &[("deleted", None)]);
}

/// Deletes the first three segments, without waiting for all replicas.
fn delete_start(cluster: &mut Cluster<'_>) {
    insist(cluster, "records are deleted", TOPIC, async |client| match client.delete_records(TOPIC, 0, 9).await {
        Err(RequestFailure::Kafka(odradek_common::ErrorCode::RequestTimedOut)) => Ok(()),
        deleted => deleted.map(drop),
    });
}

/// Brokers 3 and 4 cannot learn of the deletion from their leader, and stay in the ISR because the controller stops.
fn deleted_damage(cluster: &mut Cluster<'_>) {
    begin_filled(cluster, &[1, 2, 3, 4], PLAIN);
    [3, 4].into_iter().for_each(|id| cluster.part(&broker(1), &broker(id)));
    cluster.client(|world| async move {
        let mut client = Client::new(world, vec![(broker(1), 9092)]);
        client.refresh(TOPIC).await.expect("the leader runs");
        client.delete_records(TOPIC, 0, 9).await.expect_err("two followers cannot confirm the deletion");
    });
    // That is enough to commit the start, and too short to shrink the ISR.
    cluster.run_for(Duration::from_millis(300));
    cluster.kill("controller-1", Crash::Process);
    cluster.run_for(Duration::from_secs(3));
    damage(cluster, 3, VICTIM);
    let is_back = happens(cluster, A_WHILE, |cluster| has(cluster, 3, VICTIM));
    assert!(!is_back, "rule 2: a repair has brought back a deleted record");
    [3, 4].into_iter().for_each(|id| cluster.heal(&broker(1), &broker(id)));
    cluster.restart("controller-1");
    cluster.await_full_isr(LONG);
    check_no_loss(cluster);
}

fn deleted_meanwhile(cluster: &mut Cluster<'_>) {
    begin_filled(cluster, &[1, 2, 3], PLAIN);
    hold_repairs(cluster);
    mark(cluster, 3, VICTIM);
    cluster.slow_disk(&broker(3), Duration::from_millis(500));
    allow_repairs(cluster);
    until(cluster, "the repair has fetched the record", |cluster| is_rewritten(cluster, 3, VICTIM));
    delete_start(cluster);
    until(cluster, "the segment is deleted", |cluster| !has(cluster, 3, "lasting-003"));
    let is_back = happens(cluster, A_WHILE, |cluster| has(cluster, 3, "lasting-003"));
    assert!(!is_back, "rule 2: a repair has brought back a deleted segment");
    cluster.slow_disk(&broker(3), Duration::ZERO);
    check_no_loss(cluster);
}

/// Whether an unfinished new segment has this text.
fn is_rewritten(cluster: &Cluster<'_>, id: i32, text: &str) -> bool {
    let disk = cluster.disk(&broker(id));
    let is_new = |path: &&PathBuf| path.extension().is_some_and(|end| end == "cleaned");
    disk.files().iter().filter(is_new).any(|path| contains(&disk.content(path).expect("listed"), text))
}

fn move_to_damage(cluster: &mut Cluster<'_>) {
    begin_filled(cluster, &[1, 2], PLAIN);
    hold_repairs(cluster);
    mark(cluster, 2, VICTIM);
    reassign(cluster, &[2]);
    cluster.run_for(A_WHILE);
    assert!(has(cluster, 1, VICTIM), "rule 18: a move has removed the only replica with a record");
    allow_repairs(cluster);
    until(cluster, "the move ends", |cluster| !has(cluster, 1, VICTIM));
    check_whole(cluster);
}

/// Odd seeds remove a middle segment, and even ones flip a bit in it.
fn move_to_unknown(cluster: &mut Cluster<'_>) {
    let watcher = begin_filled(cluster, &[1, 2], PLAIN);
    set(cluster, "odradek.scrub.interval.ms", "0");
    cluster.shut_down(&broker(2), LONG);
    watcher.until(cluster, "the broker is out of sync", |view| !view.isr.contains(&2));
    let segment = damage(cluster, 2, VICTIM);
    if cluster.seed() & 1 == 1 {
        remove_siblings(cluster, 2, &segment, |_| true);
    }
    cluster.restart(&broker(2));
    watcher.until_in_sync(cluster, 2);
    reassign(cluster, &[2]);
    watcher.until(cluster, "the move ends", |view| view.replicas.len() == 1);
    assert!(has(cluster, 2, VICTIM), "rule 18: a move has removed the only replica with a record");
    check_whole(cluster);
}

/// Removes those files of a segment whose names are `wanted`.
fn remove_siblings(cluster: &mut Cluster<'_>, id: i32, segment: &Path, wanted: fn(&str) -> bool) {
    let base = segment.file_stem().and_then(|stem| stem.to_str()).expect("a segment's name");
    let dir = segment.parent().expect("a partition's directory");
    cluster.remove_files(&broker(id), dir, |name| name.starts_with(base) && wanted(name));
}

/// Without the indexes, only the other replicas can tell the cut from a cleaner's hole. The scrub is the first to meet it.
fn cut_segment(cluster: &mut Cluster<'_>) {
    let watcher = begin(cluster, &[1, 2, 3], COMPACTED);
    set_of_topic(cluster, "min.compaction.lag.ms", "3600000");
    put_lasting(cluster, RECORDS);
    cluster.shut_down(&broker(3), LONG);
    watcher.until(cluster, "the broker is out of sync", |view| !view.isr.contains(&3));
    let segment = damage(cluster, 3, VICTIM);
    let cut = |bytes: &mut Vec<u8>| {
        let before = slices(bytes).map_while(Result::ok).take_while(|batch| batch.header.base_offset.0 < 4);
        let kept = before.map(|batch| batch.bytes.len()).sum();
        bytes.truncate(kept);
    };
    cluster.disk(&broker(3)).corrupt(&segment, cut).expect("the file is there");
    remove_siblings(cluster, 3, &segment, |name| name.ends_with("index"));
    cluster.restart(&broker(3));
    let is_back = happens(cluster, 2 * A_WHILE, |cluster| has(cluster, 3, VICTIM));
    assert!(is_back, "liveness: a cut segment of a compacted log is not repaired");
    watcher.until_in_sync(cluster, 3);
    lead(cluster, &watcher, &[3, 1, 2]);
    check_whole(cluster);
}

fn power_failure(cluster: &mut Cluster<'_>) {
    begin_filled(cluster, &[1, 2, 3], PLAIN);
    damage(cluster, 3, VICTIM);
    cluster.run_until_so("the segment is repaired", |cluster| has(cluster, 3, VICTIM));
    let pause = Duration::from_millis(cluster.rng.below(20));
    cluster.run_for(pause);
    cluster.kill(&broker(3), Crash::PowerLosesAll);
    let disk = cluster.disk(&broker(3));
    let is_copy = |path: &&PathBuf| path.extension().is_some_and(|end| end == "log" || end == "swap");
    let is_kept =
        disk.files().iter().filter(is_copy).any(|path| contains(&disk.content(path).expect("listed"), "lasting-003"));
    assert!(is_kept, "rule 1: a repair and a power failure have cost a replica a record that it had flushed");
    cluster.restart(&broker(3));
    check_whole(cluster);
}

fn daily_limit(cluster: &mut Cluster<'_>) {
    const OTHER: &str = "other";
    create_assigned(cluster, OTHER, &[1, 2, 3], PLAIN);
    send_each(cluster, OTHER, vec![keyed("of-the-other", Some("value"))]);
    send(cluster, OTHER, -1, 40);
    begin_filled(cluster, &[1, 2, 3], PLAIN);
    set(cluster, "odradek.repair.partitions.per.day", "1");
    damage(cluster, 3, "of-the-other");
    check_intact(cluster);
    damage(cluster, 3, VICTIM);
    cluster.run_for(A_WHILE);
    assert!(!has(cluster, 3, VICTIM), "rule 14: a broker has repaired more partitions than a day allows");
    allow_repairs(cluster);
    check_whole(cluster);
}

/// The damaged replica keeps the room that it needs to follow its leader.
fn no_room(cluster: &mut Cluster<'_>) {
    const LARGE_SEGMENTS: &[(&str, &str)] = &[("internal.segment.bytes", "100000")];
    let watcher = begin(cluster, &[1, 2, 3], LARGE_SEGMENTS);
    put_lasting(cluster, 200);
    let disk = cluster.disk(&broker(3));
    let space = disk.space(Path::new("/data")).expect("the disk works");
    disk.set_capacity(Some(space.total - space.available + 60_000));
    cluster.run_for(Duration::from_secs(3));
    damage(cluster, 3, VICTIM);
    let has_begun = cluster.wait_for(A_WHILE / 3, |cluster| is_rewritten(cluster, 3, "lasting-000"));
    assert!(!has_begun, "liveness: a repair fills the disk of a replica");
    put(cluster, "key", Some("producers go on"));
    watcher.until_in_sync(cluster, 3);
    disk.set_capacity(None);
    check_whole(cluster);
}
