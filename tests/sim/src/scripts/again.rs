//! Topics that are deleted and recreated under the same name. Nothing of the old topic may affect the new one. A topic that is
//! restored instead has all its records.

use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use odradek_common::ErrorCode;
use odradek_common::rng::Rng;
use odradek_test_disks::Crash;

use super::plain::{check_kept, create_assigned, elect, found, insist, recreate, send};
use super::{LONG, PartitionWatcher, Script, ask, broker, replicas_agree};
use crate::client::{Client, RequestFailure};
use crate::cluster::Cluster;
use crate::workload::RETRY_PAUSE;

pub(super) const SCRIPTS: &[Script] = &[
    Script {
        name: "old-checkpoints",
        about: "a topic whose records were deleted is made again, and its leader dies before the next checkpoint",
        controllers: 3,
        brokers: 3,
        settings: &[
            "log.flush.start.offset.checkpoint.interval.ms=5000",
            "log.flush.offset.checkpoint.interval.ms=5000",
        ],
        play: old_checkpoints,
    },
    Script {
        name: "commits-to-a-new-topic",
        about: "a topic is made again while a coordinator sleeps, which then takes commits to the new one",
        controllers: 3,
        brokers: 3,
        settings: &["offsets.topic.num.partitions=1"],
        play: commits_to_a_new_topic,
    },
    Script {
        name: "long-names",
        about: "a topic with a name as long as it may be is made again while a broker is down",
        controllers: 3,
        brokers: 3,
        settings: &[],
        play: long_names,
    },
    Script {
        name: "undelete",
        about: "a topic is deleted and restored again and again, while brokers crash, stop and sleep around both",
        controllers: 3,
        brokers: 3,
        settings: &[],
        play: undelete,
    },
];

const TOPIC: &str = "story";
const DURABLE: &[(&str, &str)] = &[("min.insync.replicas", "2")];

/// A broker's checkpoints contain names of partitions, not ids of topics. An entry of the old topic must not truncate the
/// log of the new one. (Rule 1.)
fn old_checkpoints(cluster: &mut Cluster<'_>) {
    create_assigned(cluster, TOPIC, &[1, 2, 3], DURABLE);
    PartitionWatcher::start(cluster, TOPIC).until_in_sync(cluster, 3);
    send(cluster, TOPIC, -1, 30);
    insist(cluster, "records are deleted", TOPIC, async |client| client.delete_records(TOPIC, 0, 20).await);
    let is_written = |cluster: &Cluster<'_>, id| {
        let written = cluster.disk(&broker(id)).content(Path::new("/data/log-start-offset-checkpoint"));
        written.is_ok_and(|written| String::from_utf8_lossy(&written).contains("story 0 20"))
    };
    cluster.run_until_so("the log start is written down", |cluster| (1..=3).all(|id| is_written(cluster, id)));
    let has_old_end = |cluster: &Cluster<'_>| {
        let written = cluster.disk(&broker(1)).content(Path::new("/data/replication-offset-checkpoint"));
        written.is_ok_and(|written| String::from_utf8_lossy(&written).contains("story 0 30"))
    };
    cluster.run_until_so("the high watermark is written down", has_old_end);
    let hosts = cluster.bootstrap();
    recreate(cluster, hosts, TOPIC, &[1, 2, 3], DURABLE);
    let acknowledged = send(cluster, TOPIC, -1, 25);
    assert!(!has_old_end(cluster), "a new log has the stored high watermark of a deleted one");
    cluster.kill(&broker(1), Crash::Process);
    let watcher = PartitionWatcher::start(cluster, TOPIC);
    watcher.until_led_by_another(cluster, &[1]);
    cluster.restart(&broker(1));
    watcher.until_in_sync(cluster, 3);
    elect(cluster, TOPIC, false);
    watcher.until_led_by(cluster, 1);
    watcher.until_in_sync(cluster, 3);
    check_kept(cluster, TOPIC, &acknowledged);
    cluster.history.stop.store(true, std::sync::atomic::Ordering::Relaxed);
}

const GROUPS: usize = 8;

/// Committed offsets are deleted with their topic, but those of the next topic with its name must stay. Each commit has the
/// id of the new topic.
fn commits_to_a_new_topic(cluster: &mut Cluster<'_>) {
    create_assigned(cluster, TOPIC, &[1, 2, 3], DURABLE);
    let coordinator = insist(cluster, "a coordinator is found", TOPIC, async |client| {
        let id = client.topic_id;
        for group in 0..GROUPS {
            client.commit_to(&format!("group-{group}"), id, 0, 1).await?;
        }
        client.coordinator("group-0").await
    });
    for round in 2..8 {
        let mut others = cluster.bootstrap();
        others.retain(|(host, _)| *host != broker(coordinator));
        cluster.pause(&broker(coordinator));
        let id = recreate(cluster, others, TOPIC, &[1, 2, 3], DURABLE);
        let pause = Duration::from_millis(cluster.rng.below(30));
        cluster.run_for(pause);
        cluster.resume(&broker(coordinator));
        let hosts = cluster.bootstrap();
        ask(cluster, "all groups have committed", move |world| async move {
            let commit = |group: usize| {
                let mut client = Client::new(world.clone(), hosts.clone());
                let world = world.clone();
                async move {
                    world.sleep(Duration::from_millis(group as u64)).await;
                    while client.commit_to(&format!("group-{group}"), id, 0, round).await.is_err() {
                        world.sleep(Duration::from_millis(1)).await;
                    }
                }
            };
            join_all((0..GROUPS).map(commit)).await;
        });
        cluster.run_for(Duration::from_secs(1));
        check_committed(cluster, TOPIC, GROUPS, round);
    }
    cluster.history.stop.store(true, std::sync::atomic::Ordering::Relaxed);
}

/// Checks that each group `group-N` has committed this offset of partition 0.
pub(super) fn check_committed(cluster: &mut Cluster<'_>, topic: &'static str, groups: usize, expected: i64) {
    let hosts = cluster.bootstrap();
    let wrong = ask(cluster, "what is committed is told", move |world| async move {
        let mut client = Client::new(world.clone(), hosts);
        let mut wrong = Vec::new();
        for group in (0..groups).map(|group| format!("group-{group}")) {
            let found = loop {
                match client.committed(&group, topic, &[0], false).await {
                    Ok(found) => break found.get(&0).map_or(-1, |committed| committed.offset),
                    Err(_) => {
                        client.forget_coordinators();
                        world.sleep(RETRY_PAUSE).await;
                    }
                }
            };
            if found != expected {
                wrong.push((group, found));
            }
        }
        wrong
    });
    cluster.history.count_checked(groups as u64);
    assert!(wrong.is_empty(), "committed offsets: {expected} was acknowledged, and now there is {wrong:?}");
}

/// The name of a topic has at most 249 characters, and that of a directory at most 255 bytes. A directory that a broker
/// sets aside has a longer name than the partition's own, and must not block the next topic.
fn long_names(cluster: &mut Cluster<'_>) {
    const LONG_NAME: &str = match str::from_utf8(&[b'n'; 249]) {
        Ok(name) => name,
        Err(_) => "",
    };
    create_assigned(cluster, LONG_NAME, &[1, 2, 3], DURABLE);
    PartitionWatcher::start(cluster, LONG_NAME).until_in_sync(cluster, 3);
    send(cluster, LONG_NAME, -1, 5);
    cluster.kill(&broker(3), Crash::Process);
    let hosts = cluster.bootstrap()[..2].to_vec();
    recreate(cluster, hosts, LONG_NAME, &[1, 2, 3], DURABLE);
    let acknowledged = send(cluster, LONG_NAME, -1, 10);
    cluster.restart(&broker(3));
    let watcher = PartitionWatcher::start(cluster, LONG_NAME);
    watcher.until_in_sync(cluster, 3);
    // Broker 3 leads with the records of the new topic.
    cluster.kill(&broker(1), Crash::Process);
    cluster.kill(&broker(2), Crash::Process);
    watcher.until_led_by(cluster, 3);
    cluster.restart(&broker(1));
    cluster.restart(&broker(2));
    watcher.until_in_sync(cluster, 3);
    check_kept(cluster, LONG_NAME, &acknowledged);
    cluster.history.stop.store(true, std::sync::atomic::Ordering::Relaxed);
}

/// One broker at a time is absent during the deletion, the restoration or both, or crashes a moment after either. It then leads,
/// and must have every acknowledged record, and none that was deleted. (Rule 1.)
fn undelete(cluster: &mut Cluster<'_>) {
    const NAMES: [&str; 2] = [TOPIC, "sequel"];
    let mut name = TOPIC;
    create_assigned(cluster, name, &[1, 2, 3], DURABLE);
    let mut acknowledged = send(cluster, name, -1, 10);
    insist(cluster, "records are deleted", name, async |client| client.delete_records(TOPIC, 0, 5).await);
    acknowledged.retain(|offset| *offset >= 5);
    for round in 0..8 {
        cluster.await_full_isr(LONG);
        let new_name = NAMES[cluster.rng.below(2) as usize];
        let victim = broker(1 + cluster.rng.below(3) as i32);
        let leaves_at = cluster.rng.below(3);
        let fault = cluster.rng.below(4);
        let returns_at = leaves_at + cluster.rng.below(3 - leaves_at);
        for step in 0..3 {
            match fault {
                _ if step != leaves_at => {}
                0 => cluster.kill(&victim, Crash::Process),
                1 => cluster.kill(&victim, Crash::PowerTears),
                2 => cluster.shut_down(&victim, LONG),
                _ => cluster.pause(&victim),
            }
            match fault {
                _ if step != returns_at => {}
                0..3 => cluster.restart(&victim),
                _ => cluster.resume(&victim),
            }
            delete_or_restore(cluster, step, (name, new_name), round);
        }
        name = new_name;
        acknowledged.extend(send(cluster, name, -1, 3));
        cluster.await_full_isr(LONG);
        elect(cluster, name, false);
        check_kept(cluster, name, &acknowledged);
        assert_eq!(found(cluster, name).keys().next(), Some(&5), "deleted records have returned");
        replicas_agree(cluster, name, 5);
    }
    cluster.history.stop.store(true, std::sync::atomic::Ordering::Relaxed);
}

/// Step 0 deletes the topic, and step 1 restores it. A short or a long pause follows.
fn delete_or_restore(cluster: &mut Cluster<'_>, step: u64, names: (&'static str, &'static str), round: usize) {
    let hosts = cluster.bootstrap();
    cluster.note(format_args!("step {step} of round {round}: {names:?}"));
    ask(cluster, "the topic is deleted or restored", move |world| async move {
        let mut client = Client::new(world.clone(), hosts);
        let is_gone =
            |deleted| matches!(deleted, Ok(()) | Err(RequestFailure::Kafka(ErrorCode::UnknownTopicOrPartition)));
        while step == 0 && !is_gone(client.delete(names.0).await)
            || step == 1 && client.undelete(3, names, &format!("round-{round}")).await.is_err()
        {
            world.sleep(RETRY_PAUSE).await;
        }
    });
    let limit_ms = [1, 20, 3_000][cluster.rng.below(3) as usize];
    let pause = Duration::from_millis(cluster.rng.below(limit_ms));
    cluster.run_for(pause);
}
