//! Replicas that return, or begin, while their leader compacts or deletes. In the end each gives a consumer what its leader gives,
//! which `oracle::readings` checks after every run.

use std::path::Path;
use std::time::Duration;

use odradek_records::{Batches, EndTxnMarker};
use odradek_test_disks::Crash;

use super::keys::{
    COMPACTED, SMALL_SEGMENTS, TOPIC, begin, check_values, fill, fill_until, has, has_anywhere, keyed, lead, put,
    put_lasting, reassign, throttle,
};
use super::plain::{check_kept, elect, found, insist, send, send_each};
use super::{LONG, PartitionWatcher, Script, broker};
use crate::client::{BatchOptions, Transactional};
use crate::cluster::Cluster;
use crate::oracle::conservation::ledger;

const SETTINGS: &[&str] = &["log.cleaner.backoff.ms=200", "transaction.state.log.num.partitions=1"];

const fn story(name: &'static str, about: &'static str, brokers: usize, play: fn(&mut Cluster<'_>)) -> Script {
    Script { name, about, controllers: 1, brokers, settings: SETTINGS, play }
}

pub(super) const SCRIPTS: &[Script] = &[
    story("forgotten-deletions-ignored", "a broker is away until a tombstone is gone", 3, missed_tombstone),
    story("missed-abort", "a broker is away until the marker of an aborted transaction is gone", 3, missed_abort),
    story("compaction-hides-epochs", "a former leader returns to a copy of a compacted log", 4, uncommitted_value),
    story("cleaner-overtakes-copy", "a key is deleted while a slow new replica has only its value", 2, slow_copy),
    story(
        "compacted-log-cut-in-place",
        "an unclean election takes back a value that has replaced another",
        2,
        older_value,
    ),
    story("first-file-is-start", "a crashed broker loses its oldest segment, and leads again", 3, removed_start),
    story(
        "lost-records-erased",
        "the only copy of lost records returns after the log's start has passed it",
        2,
        passed_copy,
    ),
    story("remount", "the file systems of all brokers fail, and are mounted again without a reboot", 3, remount),
];

/// Odd seeds kill the broker.
fn stop(cluster: &mut Cluster<'_>, id: i32) {
    if cluster.seed() & 1 == 1 {
        cluster.kill(&broker(id), Crash::Process);
    } else {
        cluster.shut_down(&broker(id), LONG);
    }
}

fn missed_tombstone(cluster: &mut Cluster<'_>) {
    let watcher = begin(cluster, &[1, 2, 3], COMPACTED);
    put(cluster, "deleted", Some("is back"));
    put(cluster, "kept", Some("stays"));
    stop(cluster, 3);
    put(cluster, "deleted", None);
    fill_until(cluster, "the tombstone is gone", |cluster| ![1, 2].iter().any(|id| has(cluster, *id, "deleted")));
    if cluster.seed() & 2 == 2 {
        // The next leader has only its disk to tell what was forgotten.
        [1, 2].into_iter().for_each(|id| stop(cluster, id));
        [1, 2].into_iter().for_each(|id| cluster.restart(&broker(id)));
    }
    cluster.restart(&broker(3));
    lead(cluster, &watcher, &[3, 1, 2]);
    check_values(cluster, &[("deleted", None), ("kept", Some("stays"))]);
}

/// The producer's next marker commits, and would end the first transaction as well.
fn missed_abort(cluster: &mut Cluster<'_>) {
    let watcher = begin(cluster, &[1, 2, 3], COMPACTED);
    // The first batch of a leader epoch stays, and so would the marker of its transaction.
    put(cluster, "first", Some("value"));
    let producer = insist(cluster, "a producer begins", TOPIC, async |client| client.init_transactional("one").await);
    let who = Transactional { id: "one".to_owned(), producer, is_second_version: false };
    write_in_transaction(cluster, &who, 0, "aborted");
    stop(cluster, 3);
    end_transaction(cluster, &who, false);
    write_in_transaction(cluster, &who, 1, "committed");
    end_transaction(cluster, &who, true);
    let has_abort = |cluster: &Cluster<'_>, id| {
        let mut batches = Batches::new(cluster.log_bytes(&broker(id), TOPIC, 0).into()).flatten();
        batches.any(|batch| matches!(EndTxnMarker::of_batch(&batch), Ok(Some((marker, _))) if !marker.is_commit))
    };
    fill_until(cluster, "the marker is gone", |cluster| !has_abort(cluster, 1) && !has_abort(cluster, 2));
    cluster.restart(&broker(3));
    lead(cluster, &watcher, &[3, 1, 2]);
    check_values(cluster, &[("aborted", None), ("committed", Some("value"))]);
}

fn write_in_transaction(cluster: &mut Cluster<'_>, who: &Transactional, sequence: i32, key: &str) {
    let who = who.clone();
    let batch = BatchOptions {
        producer: Some((who.producer, sequence)),
        transactional_id: Some(who.id.clone()),
        ..keyed(key, Some("value"))
    };
    insist(cluster, "a record of a transaction is acknowledged", TOPIC, async move |client| {
        client.add_partitions(&who, TOPIC, &[0]).await?;
        client.send(TOPIC, 0, &batch).await
    });
}

fn end_transaction(cluster: &mut Cluster<'_>, who: &Transactional, commits: bool) {
    let who = who.clone();
    insist(cluster, "a transaction ends", TOPIC, async move |client| client.end_transaction(&who, commits).await);
}

/// Compaction removes the first records of the next leader epoch, which tell where the former leader's epoch ends.
fn uncommitted_value(cluster: &mut Cluster<'_>) {
    let watcher = begin(cluster, &[1, 2, 3], COMPACTED);
    put(cluster, "key", Some("committed"));
    [2, 3].into_iter().for_each(|id| cluster.part(&broker(1), &broker(id)));
    send_each(cluster, TOPIC, vec![BatchOptions { acks: 1, ..keyed("key", Some("stale")) }]);
    cluster.kill(&broker(1), Crash::Process);
    assert!(has(cluster, 1, "stale") && !has(cluster, 2, "stale"), "the story needs a record that only broker 1 has");
    [2, 3].into_iter().for_each(|id| cluster.heal(&broker(1), &broker(id)));
    watcher.until_led_by_another(cluster, &[1]);
    put(cluster, "filler", Some("first of its epoch"));
    fill_until(cluster, "the epoch's first record is gone", |cluster| {
        ![2, 3].iter().any(|id| has(cluster, *id, "first of its epoch"))
    });
    lead(cluster, &watcher, &[4, 1, 2, 3]);
    cluster.restart(&broker(1));
    lead(cluster, &watcher, &[1, 2, 3, 4]);
    check_values(cluster, &[("key", Some("committed"))]);
}

fn slow_copy(cluster: &mut Cluster<'_>) {
    let watcher = begin(cluster, &[1], COMPACTED);
    put(cluster, "deleted", Some("is back"));
    put_lasting(cluster, 100);
    throttle(cluster, "1000");
    reassign(cluster, &[1, 2]);
    cluster.run_until_so("the new replica has the value", |cluster| has(cluster, 2, "is back"));
    put(cluster, "deleted", None);
    (0..10).for_each(|_| fill(cluster));
    assert!(!has(cluster, 2, "lasting-099"), "the story needs a copy that has not reached the tombstone");
    throttle(cluster, "100000000");
    lead(cluster, &watcher, &[2, 1]);
    check_values(cluster, &[("deleted", None)]);
    fill_until(cluster, "the tombstone is gone in the end", |cluster| !has(cluster, 1, "deleted"));
}

/// Broker 2 leads with what it had before broker 1 was alone.
fn lose_broker_1(cluster: &mut Cluster<'_>, watcher: &PartitionWatcher) {
    cluster.kill(&broker(1), Crash::Process);
    cluster.restart(&broker(2));
    while watcher.view().is_none_or(|view| view.leader != 2) {
        assert!(cluster.elapsed() < 2 * LONG, "liveness: an unclean election finds no leader");
        cluster.run_for(Duration::from_millis(500));
        elect(cluster, TOPIC, true);
    }
}

fn older_value(cluster: &mut Cluster<'_>) {
    let watcher = begin(cluster, &[1, 2], COMPACTED);
    put(cluster, "key", Some("older"));
    put(cluster, "other", Some("stays"));
    stop(cluster, 2);
    put(cluster, "key", Some("newer"));
    fill_until(cluster, "the older value is gone", |cluster| !has(cluster, 1, "older"));
    lose_broker_1(cluster, &watcher);
    put(cluster, "later", Some("stays"));
    cluster.restart(&broker(1));
    lead(cluster, &watcher, &[1, 2]);
    check_values(cluster, &[("key", Some("older")), ("other", Some("stays")), ("later", Some("stays"))]);
}

fn removed_start(cluster: &mut Cluster<'_>) {
    let watcher = begin(cluster, &[1, 2, 3], SMALL_SEGMENTS);
    let mut offsets = send(cluster, TOPIC, -1, 60);
    // With all brokers down, the one with the missing segment is the last known leader.
    let stopped = if cluster.seed() & 1 == 1 { &[1][..] } else { &[3, 2, 1] };
    stopped.iter().for_each(|id| cluster.kill(&broker(*id), Crash::Process));
    let is_oldest = |name: &str| name.starts_with(&format!("{:020}.", 0));
    assert!(cluster.remove_files(&broker(1), Path::new("/data/story-0"), is_oldest) > 0);
    stopped.iter().for_each(|id| cluster.restart(&broker(*id)));
    offsets.extend(send(cluster, TOPIC, -1, 5));
    lead(cluster, &watcher, &[1, 2, 3]);
    offsets.extend(send(cluster, TOPIC, -1, 5));
    check_kept(cluster, TOPIC, &offsets);
}

fn passed_copy(cluster: &mut Cluster<'_>) {
    let watcher = begin(cluster, &[1, 2], SMALL_SEGMENTS);
    send(cluster, TOPIC, -1, 5);
    stop(cluster, 2);
    put(cluster, "key", Some("the only copy"));
    lose_broker_1(cluster, &watcher);
    let last = *send(cluster, TOPIC, -1, 40).last().expect("there are some");
    insist(cluster, "records are deleted", TOPIC, async move |client| client.delete_records(TOPIC, 0, last).await);
    cluster.restart(&broker(1));
    lead(cluster, &watcher, &[1, 2]);
    cluster.run_for(Duration::from_secs(70));
    assert!(has_anywhere(cluster, 1, "the only copy"), "rule 18: the last copy of a record in the ledger is erased");
}

fn remount(cluster: &mut Cluster<'_>) {
    // Odd seeds cache the writes, and lose them.
    let is_cached = cluster.seed() & 1 == 1;
    begin(
        cluster,
        &[1, 2, 3],
        if is_cached { &[("odradek.write.caching", "true")] } else { &[("odradek.write.caching", "false")] },
    );
    let offsets = send(cluster, TOPIC, -1, 50);
    let mut crash_all = |crash| {
        (1..=3).for_each(|id| cluster.kill(&broker(id), crash));
        (1..=3).for_each(|id| cluster.restart(&broker(id)));
        cluster.await_full_isr(LONG);
        let found = found(cluster, TOPIC);
        cluster.run_for(Duration::from_secs(3));
        let lost = offsets.iter().copied().find(|offset| !found.contains_key(offset));
        (lost, Vec::from_iter(ledger(cluster).into_iter().map(|loss| loss.from_offset)))
    };
    assert_eq!(crash_all(Crash::Process), (None, Vec::new()), "rule 18: killed processes lose nothing");
    let (lost, entries) = crash_all(Crash::Remount);
    assert_eq!(lost.is_some(), is_cached, "rule 1: records are lost exactly if they were not synced");
    assert_eq!(entries, Vec::from_iter(lost.map(Some)), "rule 18: the first offsets of the ledger's entries");
}
