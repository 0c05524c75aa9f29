//! Ordinary operations in which no file is damaged, and which must therefore raise no alarm, copy no log without need, and fill no
//! disk. `oracle::healthy` checks the first two in every run.

use std::path::Path;
use std::time::Duration;

use odradek_common::fs::{Fs as _, write_file_atomically};
use odradek_common::rng::Rng;
use odradek_test_disks::Crash;

use super::keys::{
    COMPACTED, TOPIC, begin, check_values, contains, fill, fill_until, happens, has, keyed, lead, put, put_lasting,
    reassign, throttle, until,
};
use super::plain::{WRITE_CACHING, check_kept, create_assigned, send, send_each, send_padded};
use super::{LONG, Script, broker};
use crate::cluster::Cluster;

const SETTINGS: &[&str] = &["log.cleaner.backoff.ms=200", "log.segment.delete.delay.ms=100"];

const fn story(name: &'static str, about: &'static str, play: fn(&mut Cluster<'_>)) -> Script {
    Script { name, about, controllers: 1, brokers: 3, settings: SETTINGS, play }
}

pub(super) const SCRIPTS: &[Script] = &[
    story("move-during-roll", "a compacted log without tombstones is moved during a rolling restart", move_during_roll),
    story(
        "superseded-copy",
        "a new replica is away in the middle of its copy until a tombstone is gone",
        superseded_copy,
    ),
    story(
        "tight-disk",
        "all compacted logs of a broker have to be copied again, and its disk has room for one",
        tight_disk,
    ),
    story(
        "refetched-tail",
        "crash recovery truncates committed records, which the replica fetches again",
        refetched_tail,
    ),
    Script {
        settings: crate::store::SETTINGS,
        ..story(
            "evicted-before-kill",
            "a broker is killed after local retention, and uploads pass its log's end",
            evicted,
        )
    },
];

fn has_stray(cluster: &Cluster<'_>, id: i32, kind: &str) -> bool {
    cluster.disk(&broker(id)).files().iter().any(|path| path.to_string_lossy().contains(&format!("-{kind}-")))
}

/// Writes keys that stay between keys that compaction removes, so that the log has gaps all over.
fn put_with_gaps(cluster: &mut Cluster<'_>) {
    let value = "x".repeat(500);
    let pair = |n| [keyed(&format!("lasting-{n:03}"), Some(&value)), keyed("replaced", Some(&format!("value-{n:03}")))];
    send_each(cluster, TOPIC, (0..60).flat_map(pair).collect());
}

/// Broker 2 has copied the log with its gaps, so it must know from its leader that they hide no deletion.
fn move_during_roll(cluster: &mut Cluster<'_>) {
    let watcher = begin(cluster, &[1], COMPACTED);
    put_with_gaps(cluster);
    fill_until(cluster, "the log has gaps", |cluster| !has(cluster, 1, "value-058"));
    lead(cluster, &watcher, &[1, 2]);
    watcher.until_in_sync(cluster, 2);

    throttle(cluster, "1000");
    reassign(cluster, &[1, 2, 3]);
    until(cluster, "the copy has begun", |cluster| has(cluster, 3, "lasting-000"));
    for id in [1, 2, 3] {
        cluster.shut_down(&broker(id), LONG);
        cluster.restart(&broker(id));
        cluster.run_for(Duration::from_secs(3));
    }
    assert!(!has(cluster, 3, "lasting-059"), "the story needs a copy that outlasts the rolling restart");

    throttle(cluster, "100000000");
    lead(cluster, &watcher, &[3, 1, 2]);
    check_values(cluster, &[("replaced", Some("value-059"))]);
}

fn superseded_copy(cluster: &mut Cluster<'_>) {
    let watcher = begin(cluster, &[1], COMPACTED);
    put(cluster, "deleted", Some("is back"));
    put_with_gaps(cluster);
    throttle(cluster, "1000");
    reassign(cluster, &[1, 2]);
    until(cluster, "the new replica has the value", |cluster| has(cluster, 2, "is back"));
    cluster.kill(&broker(2), Crash::Process);
    put(cluster, "deleted", None);
    fill_until(cluster, "the tombstone is gone", |cluster| !has(cluster, 1, "deleted"));

    cluster.restart(&broker(2));
    until(cluster, "the copy begins again", |cluster| !has(cluster, 2, "is back"));
    assert!(!has_stray(cluster, 2, "replaced"), "rule 25: a partial copy is kept beside the one that supersedes it");
    throttle(cluster, "100000000");
    lead(cluster, &watcher, &[2, 1]);
    check_values(cluster, &[("deleted", None)]);
}

/// Checks rule 25. The seed draws the sizes of the logs, and a broker that is killed during the copies.
fn tight_disk(cluster: &mut Cluster<'_>) {
    const TOPICS: [&str; 4] = [TOPIC, "second", "third", "fourth"];
    const UNRELATED: &str = "unrelated";
    let watcher = begin(cluster, &[1, 2, 3], COMPACTED);
    TOPICS[1..].iter().for_each(|topic| create_assigned(cluster, topic, &[1, 2, 3], COMPACTED));
    create_assigned(cluster, UNRELATED, &[1, 2, 3], &[]);
    let value = "x".repeat(1500);
    for topic in TOPICS {
        let lasting = (0..40 + cluster.rng.below(20)).map(|n| keyed(&format!("lasting-{n:03}"), Some(&value)));
        send_each(cluster, topic, [keyed("deleted", Some("is back"))].into_iter().chain(lasting).collect());
    }
    cluster.await_full_isr(LONG);

    // Each of the broker's logs misses a tombstone.
    cluster.shut_down(&broker(3), LONG);
    let has_key = |cluster: &Cluster<'_>, id, topic| contains(&cluster.log_bytes(&broker(id), topic, 0), "deleted");
    TOPICS.into_iter().for_each(|topic| _ = send_each(cluster, topic, vec![keyed("deleted", None)]));
    while TOPICS.iter().any(|topic| has_key(cluster, 1, topic) || has_key(cluster, 2, topic)) {
        assert!(cluster.elapsed() < LONG, "liveness: compaction does not remove the tombstones");
        TOPICS[1..].iter().for_each(|topic| _ = send_each(cluster, topic, vec![keyed("filler", Some(&value)); 2]));
        fill(cluster);
    }

    // The disk has room for the broker's data and its largest log, above the 5 % at which it refuses clients' records.
    let disk = cluster.disk(&broker(3)).clone();
    let space = || disk.space(Path::new("/data")).expect("the disk works");
    let growth = |topic: &&str| {
        cluster.log_bytes("broker-1", topic, 0).len().abs_diff(cluster.log_bytes("broker-3", topic, 0).len())
    };
    let largest = TOPICS.iter().map(|topic| cluster.log_bytes("broker-3", topic, 0).len()).max().unwrap_or(0);
    let needed = space().total - space().available + (TOPICS.iter().map(growth).sum::<usize>() + largest) as u64;
    disk.set_capacity(Some(needed * 100 / 90));
    cluster.restart(&broker(3));

    let mut victim = Some(broker(1 + cluster.rng.below(3) as i32));
    let mut acknowledged = Vec::new();
    let limit = cluster.elapsed() + LONG;
    while TOPICS.iter().any(|topic| has_key(cluster, 3, topic)) || has_stray(cluster, 3, "replaced") {
        assert!(cluster.elapsed() < limit, "rule 25: the copies do not end on a disk with room for the largest log");
        if let Some(victim) = victim.take_if(|_| has_stray(cluster, 3, "replaced")) {
            cluster.kill(&victim, Crash::Process);
            cluster.restart(&victim);
        }
        acknowledged.extend(send(cluster, UNRELATED, -1, 1));
        let is_full = happens(cluster, Duration::from_millis(300), |_| space().available < space().total / 20);
        assert!(!is_full, "rule 25: the copies have filled the disk");
    }
    cluster.await_full_isr(LONG);
    disk.set_capacity(None);
    check_kept(cluster, UNRELATED, &acknowledged);
    lead(cluster, &watcher, &[3, 1, 2]);
    check_values(cluster, &[("deleted", None)]);
}

fn refetched_tail(cluster: &mut Cluster<'_>) {
    // Without write caching, the journal's replay would overwrite the damage.
    let watcher = begin(cluster, &[1, 2, 3], WRITE_CACHING);
    put_lasting(cluster, 20);
    cluster.kill(&broker(3), Crash::Process);
    let segment = Path::new("/data/story-0/00000000000000000000.log");
    // This byte belongs to the value of the second record.
    cluster.disk(&broker(3)).corrupt(segment, |bytes| bytes[900] ^= 1).expect("the segment exists");

    cluster.restart(&broker(3));
    until(cluster, "recovery sets the records after the damage aside", |cluster| has_stray(cluster, 3, "tail"));
    watcher.until_in_sync(cluster, 3);
    until(cluster, "the truncated records are erased", |cluster| !has_stray(cluster, 3, "tail"));
    assert!(has(cluster, 3, "lasting-019"), "rule 2: the replica is not complete");
}

/// Odd seeds leave the stored start as release 0.5.0 did, which removed uploaded segments before it stored their end.
fn evicted(cluster: &mut Cluster<'_>) {
    const TIERED: &[(&str, &str)] =
        &[("remote.storage.enable", "true"), ("local.retention.ms", "500"), ("internal.segment.bytes", "2000")];
    let watcher = begin(cluster, &[1, 2, 3], TIERED);
    let starts = Path::new("/data/log-start-offset-checkpoint");
    let disk = cluster.disk(&broker(3)).clone();
    let stored = || String::from_utf8(disk.content(starts).unwrap_or_default()).expect("it is text");
    until(cluster, "the start is stored", |_| stored().contains("story 0 0"));
    let outdated = stored();

    let first_segment = Path::new("/data/story-0/00000000000000000000.log");
    let mut acknowledged = send_padded(cluster, TOPIC, -1, 30, 200);
    cluster
        .run_until_so("local retention removes a segment", |_| disk.exists(first_segment).is_ok_and(|exists| !exists));
    cluster.kill(&broker(3), Crash::Process);
    assert!(!stored().contains("story 0 0"), "rule 4: a segment is removed before the log's new start is stored");
    if cluster.seed() & 1 == 1 {
        write_file_atomically(&disk, starts, outdated.as_bytes()).expect("the disk works");
    }

    acknowledged.extend(send_padded(cluster, TOPIC, -1, 30, 200));
    cluster.run_for(Duration::from_secs(5));
    // Without a leader to fetch from, the log keeps its first segments for as long as the check takes.
    cluster.part(&broker(3), &broker(1));
    cluster.restart(&broker(3));
    cluster.run_for(Duration::from_secs(3));
    cluster.heal(&broker(3), &broker(1));
    watcher.until_in_sync(cluster, 3);
    check_kept(cluster, TOPIC, &acknowledged);
}
