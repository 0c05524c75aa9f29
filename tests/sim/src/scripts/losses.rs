//! Known data losses and mix-ups of other systems, each replayed with Odradek.

use std::path::PathBuf;
use std::time::Duration;

use odradek_common::ErrorCode;
use odradek_common::rng::Rng;
use odradek_common::time::Timestamp;
use odradek_node::World;
use odradek_node::world::send_vectored;
use odradek_records::RecordBatchBuilder;
use odradek_test_disks::Crash;
use odradek_wire::fetch_request::{FetchPartition, FetchTopic};
use odradek_wire::fetch_response::PartitionData;
use odradek_wire::frame::encode_request;
use odradek_wire::offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic};
use odradek_wire::produce_request::{PartitionProduceData, TopicProduceData};
use odradek_wire::{FetchRequest, MessagePart, OffsetForLeaderEpochRequest, ProduceRequest, Records, Str};

use super::plain::{WRITE_CACHING, create_assigned, elect, send};
use super::{PartitionLoad, PartitionWatcher, Script, ask, broker, others, read_all, replicas_agree};
use crate::client::Client;
use crate::cluster::Cluster;
use crate::faults::flip_bit;
use crate::workload::{JobContext, Topic, early};

pub(super) const SCRIPTS: &[Script] = &[
    Script {
        name: "divergent-tails",
        about: "KIP-279: two replicas lead in turn, and each has a tail that the other one never saw",
        controllers: 3,
        brokers: 3,
        settings: &[],
        play: divergent_tails,
    },
    Script {
        name: "stale-readers",
        about: "KIP-320: a reader and a follower whose log was truncated, and a leader that is none any more",
        controllers: 3,
        brokers: 3,
        settings: &[],
        play: stale_readers,
    },
    Script {
        name: "last-replica",
        about: "KIP-966: the last replica in sync loses power, and those that were in sync before it are back",
        controllers: 3,
        brokers: 3,
        settings: &[],
        play: last_replica,
    },
    Script {
        name: "idle-elections",
        about: "KAFKA-10706: leaders come and go, and write nothing",
        controllers: 3,
        brokers: 3,
        settings: &[],
        play: idle_elections,
    },
    Script {
        name: "broken-off",
        about: "KAFKA-19012: produce requests that break off, beside those of another topic",
        controllers: 1,
        brokers: 3,
        settings: &[],
        play: broken_off,
    },
    Script {
        name: "early-batches",
        about: "KAFKA-15591: a producer's first batch arrives before its partition, and the second one after it",
        controllers: 1,
        brokers: 3,
        settings: &[],
        play: early_batches,
    },
    Script {
        name: "flipped-bit",
        about: "NATS 2.12.1: one bit of one replica's log flips while its broker is down",
        controllers: 3,
        brokers: 3,
        settings: &[],
        play: flipped_bit,
    },
];

const TOPIC: &str = "story";
const UNCLEAN: &[(&str, &str)] = &[("unclean.leader.election.enable", "true")];

/// Sends one to five records with acks=1, which only the leader has.
fn send_some(cluster: &mut Cluster<'_>) {
    let count = 1 + cluster.rng.below(5) as usize;
    send(cluster, TOPIC, 1, count);
}

/// Elects a running broker by an unclean election, whichever records it has.
fn elect_unclean(cluster: &mut Cluster<'_>, watcher: &PartitionWatcher, id: i32) {
    for _ in 0..60 {
        if watcher.view().is_some_and(|view| view.leader == id) {
            return;
        }
        elect(cluster, TOPIC, true);
        cluster.run_for(Duration::from_millis(500));
    }
    panic!("liveness: broker {id} is not elected, though an unclean election is allowed");
}

/// KIP-279: after fast failovers the histories of two replicas diverge at an epoch that only one of them knows. A follower
/// that receives only the start offset of the leader's next epoch truncates too little, and its log stays different for
/// good. It has to truncate to the largest epoch that both share. (Rules 2 and 4. An unclean election may lose records, as
/// configured.)
fn divergent_tails(cluster: &mut Cluster<'_>) {
    create_assigned(cluster, TOPIC, &[1, 2], UNCLEAN);
    let watcher = PartitionWatcher::start(cluster, TOPIC);
    for _ in 0..2 {
        let first = watcher.until_in_sync(cluster, 2).leader;
        let second = others([1, 2], &[first])[0];
        send(cluster, TOPIC, -1, 3);
        for _ in 0..2 {
            cluster.part(&broker(first), &broker(second));
            send_some(cluster);
            cluster.kill(&broker(first), Crash::Process);
            elect_unclean(cluster, &watcher, second);
            cluster.heal(&broker(first), &broker(second));
            send_some(cluster);
            cluster.kill(&broker(second), Crash::Process);
            cluster.restart(&broker(first));
            elect_unclean(cluster, &watcher, first);
            send_some(cluster);
            if cluster.rng.below(2) == 0 {
                cluster.restart(&broker(second));
                watcher.until_in_sync(cluster, 2);
            } else {
                // The broker leads again before it has followed.
                cluster.kill(&broker(first), Crash::Process);
                cluster.restart(&broker(second));
                elect_unclean(cluster, &watcher, second);
                send_some(cluster);
                cluster.restart(&broker(first));
                watcher.until_in_sync(cluster, 2);
                cluster.kill(&broker(second), Crash::Process);
                watcher.until_led_by(cluster, first);
                cluster.restart(&broker(second));
                watcher.until_in_sync(cluster, 2);
            }
        }
        send(cluster, TOPIC, -1, 3);
    }
    await_equal_logs(cluster);
    stop(cluster);
}

fn await_equal_logs(cluster: &mut Cluster<'_>) {
    let holds = |cluster: &Cluster<'_>, id| cluster.log_bytes(&broker(id), TOPIC, 0);
    cluster.run_until_so("rule 2: both replicas hold the same", |cluster| holds(cluster, 1) == holds(cluster, 2));
}

fn stop(cluster: &mut Cluster<'_>) {
    cluster.history.stop.store(true, std::sync::atomic::Ordering::Relaxed);
}

/// The response to a fetch by a reader that has read up to `offset` in `last_epoch`.
async fn fetch(client: &mut Client, from: i32, epoch: i32, offset: i64, last_epoch: i32) -> PartitionData {
    let asked = FetchPartition {
        partition: 0,
        current_leader_epoch: epoch,
        fetch_offset: offset,
        last_fetched_epoch: last_epoch,
        partition_max_bytes: 1 << 20,
        ..Default::default()
    };
    let topic = FetchTopic { topic: Str::from(TOPIC), partitions: vec![asked], ..Default::default() };
    let request = FetchRequest {
        max_wait_ms: 10,
        min_bytes: 1,
        max_bytes: 8 << 20,
        topics: vec![topic],
        session_id: 0,
        session_epoch: -1,
        ..Default::default()
    };
    let answer = client.ask(from, 12, &request).await.expect("the broker answers");
    assert_eq!(answer.error_code, 0);
    answer.responses.into_iter().next().and_then(|topic| topic.partitions.into_iter().next()).expect("its partition")
}

/// KIP-320:
/// - A former leader that does not know of its successor serves only committed records.
/// - A request with an old epoch is fenced, and a leader refuses a newer epoch that it does not know.
/// - The position of a reader may lie in records that an unclean election has discarded. The reader then receives the
///   offset at which its history diverges from the leader's, and no records, even if the new leader has other records at
///   these offsets.
///
/// (Rules 3 and 4.)
fn stale_readers(cluster: &mut Cluster<'_>) {
    let one = broker(1);
    let two = broker(2);
    create_assigned(cluster, TOPIC, &[1, 2], UNCLEAN);
    let watcher = PartitionWatcher::start(cluster, TOPIC);
    watcher.until_in_sync(cluster, 2);
    elect(cluster, TOPIC, false);
    let old = watcher.until_led_by(cluster, 1);
    let committed = *send(cluster, TOPIC, -1, 5).last().expect("five") + 1;
    cluster.part(&one, &two);
    for controller in cluster.node_names("controller-") {
        cluster.part(&one, &controller);
    }
    let tail = *send(cluster, TOPIC, 1, 4).last().expect("four") + 1;
    let hosts = vec![(one.clone(), 9092)];
    let epoch = old.epoch;
    let (shown, newer) = ask(cluster, "the old leader answers", move |world: World| async move {
        let mut client = Client::new(world, hosts);
        client.views(TOPIC).await.expect("it knows");
        let shown = fetch(&mut client, 1, epoch, committed, epoch).await;
        (shown, fetch(&mut client, 1, epoch + 1, committed, epoch).await)
    });
    assert_eq!(shown.error_code, 0);
    assert_eq!(shown.high_watermark, committed, "rule 3: what one replica of two has is not committed");
    assert!(
        shown.records.and_then(Records::into_bytes).is_none_or(|records| records.is_empty()),
        "rule 3: a tail is shown"
    );
    assert_eq!(ErrorCode::from_code(newer.error_code), ErrorCode::UnknownLeaderEpoch, "rule 4");
    cluster.kill(&one, Crash::Process);
    elect_unclean(cluster, &watcher, 2);
    for controller in cluster.node_names("controller-") {
        cluster.heal(&one, &controller);
    }
    cluster.heal(&one, &two);
    let new = watcher.view().expect("it is led");
    send(cluster, TOPIC, 1, (tail - committed + 3) as usize);
    let hosts = vec![(two.clone(), 9092)];
    let (fenced, diverging, ends) = ask(cluster, "the new leader answers", move |world: World| async move {
        let mut client = Client::new(world, hosts);
        client.views(TOPIC).await.expect("it knows");
        let fenced = fetch(&mut client, 2, epoch, tail, epoch).await;
        let diverging = fetch(&mut client, 2, new.epoch, tail, epoch).await;
        let asked = OffsetForLeaderPartition {
            partition: 0,
            current_leader_epoch: new.epoch,
            leader_epoch: epoch,
            ..Default::default()
        };
        let topic = OffsetForLeaderTopic { topic: Str::from(TOPIC), partitions: vec![asked], ..Default::default() };
        let request = OffsetForLeaderEpochRequest { replica_id: -1, topics: vec![topic], ..Default::default() };
        let ends = client.ask(2, 4, &request).await.expect("the broker answers");
        let ends = ends.topics.into_iter().next().and_then(|topic| topic.partitions.into_iter().next());
        (fenced, diverging, ends.expect("its partition"))
    });
    assert_eq!(ErrorCode::from_code(fenced.error_code), ErrorCode::FencedLeaderEpoch, "rule 4");
    assert_eq!(diverging.error_code, 0);
    assert!(
        diverging.records.and_then(Records::into_bytes).is_none_or(|records| records.is_empty()),
        "rule 4: a reader goes on in another history"
    );
    let told = (diverging.diverging_epoch.epoch, diverging.diverging_epoch.end_offset);
    assert_eq!(told, (epoch, committed), "rule 4: where the histories part");
    assert_eq!((ends.error_code, ends.leader_epoch, ends.end_offset), (0, epoch, committed), "rule 4: where they part");
    // The former leader follows, and truncates its uncommitted records.
    cluster.restart(&one);
    watcher.until_in_sync(cluster, 2);
    send(cluster, TOPIC, -1, 2);
    await_equal_logs(cluster);
    stop(cluster);
}

/// KIP-966: the last replica in sync cannot acknowledge records alone, and is not the only one that may lead. If it loses
/// its unsynced records, a replica that left the ISR before it leads instead, because that one has all acknowledged
/// records. (Rules 1, 3 and 5.)
fn last_replica(cluster: &mut Cluster<'_>) {
    let topic = Topic { name: TOPIC, partitions: 1, replicas: 3, acks: -1, configs: &[("min.insync.replicas", "2")] };
    let load = PartitionLoad::start(cluster, topic, 3);
    let watcher = PartitionWatcher::start(cluster, TOPIC);
    let last = watcher.until_in_sync(cluster, 3).leader;
    let rest = others(1..=3, &[last]);
    load.until_acknowledged(cluster, 60);
    let mut cut = Vec::new();
    for id in &rest {
        cut.extend(cluster.node_names("controller-").into_iter().map(|controller| (broker(*id), controller)));
        cut.push((broker(*id), broker(last)));
    }
    cut.iter().for_each(|(a, b)| cluster.part(a, b));
    watcher.until(cluster, "one replica is in sync", |view| view.isr == [last]);
    cluster.run_for(Duration::from_secs(1));
    let before = load.history.acknowledged_count();
    let pause = Duration::from_millis(1_000 + cluster.rng.below(4_000));
    cluster.run_for(pause);
    let after = load.history.acknowledged_count();
    assert_eq!(before, after, "rule 3: acknowledged by one replica, where min.insync.replicas asks for two");
    cluster.kill(&broker(last), Crash::PowerLosesAll);
    cut.iter().for_each(|(a, b)| cluster.heal(a, b));
    watcher.until_led_by_another(cluster, &[last]);
    load.until_acknowledged(cluster, 20);
    cluster.restart(&broker(last));
    watcher.until_in_sync(cluster, 3);
    load.until_acknowledged(cluster, 20);
    load.finish(cluster);
}

/// KAFKA-10706: leaders without writes leave epochs without records, which contradict those of later leaders. A follower
/// that keeps such epochs asks its leader for the same truncation forever, and never catches up. (Rule 4.)
fn idle_elections(cluster: &mut Cluster<'_>) {
    create_assigned(cluster, TOPIC, &[1, 2, 3], &[]);
    let watcher = PartitionWatcher::start(cluster, TOPIC);
    watcher.until_in_sync(cluster, 3);
    send(cluster, TOPIC, -1, 5);
    for round in 0..8 {
        let leader = watcher.until(cluster, "somebody leads", |view| view.leader >= 0).leader;
        cluster.kill(&broker(leader), Crash::Process);
        watcher.until_led_by_another(cluster, &[leader]);
        cluster.restart(&broker(leader));
        if round % 2 == 1 {
            watcher.until_in_sync(cluster, 3);
        } else {
            watcher.until(cluster, "two are in sync", |view| view.isr.len() >= 2);
        }
        let pause = Duration::from_millis(cluster.rng.below(300));
        cluster.run_for(pause);
    }
    send(cluster, TOPIC, -1, 3);
    watcher.until_in_sync(cluster, 3);
    replicas_agree(cluster, TOPIC, 0);
    stop(cluster);
}

/// KAFKA-19012: Java's producer reused a buffer while it was being sent, so that records of one topic reached another. Here
/// no topic may have a record that was sent to another one, whatever happens to the connections, and an incomplete request
/// stores nothing.
fn broken_off(cluster: &mut Cluster<'_>) {
    const OTHER: &str = "other";
    let topic = |name| Topic { name, partitions: 1, replicas: 3, acks: -1, configs: &[] };
    let load = PartitionLoad::start_as(cluster, topic(TOPIC), 0..3);
    let other = PartitionLoad::start_as(cluster, topic(OTHER), 10..13);
    let watcher = PartitionWatcher::start(cluster, TOPIC);
    watcher.until_in_sync(cluster, 3);
    let other_watcher = PartitionWatcher::start(cluster, OTHER);
    other_watcher.until_in_sync(cluster, 3);
    for _ in 0..4 {
        let history = cluster.history.clone();
        cluster.client(move |world| async move {
            while !history.stops() {
                let _ = break_off(&world).await;
                world.sleep(Duration::from_millis(3)).await;
            }
        });
    }
    for _ in 0..3 {
        load.until_acknowledged(cluster, 50);
        other.until_acknowledged(cluster, 50);
        let leader = watcher.view().expect("it is led").leader;
        cluster.kill(&broker(leader), Crash::Process);
        watcher.until_led_by_another(cluster, &[leader]);
        cluster.restart(&broker(leader));
        watcher.until_in_sync(cluster, 3);
        other_watcher.until_in_sync(cluster, 3);
    }
    for (name, senders) in [(TOPIC, 0..3), (OTHER, 10..13)] {
        for (offset, value) in read_all(cluster, name) {
            let text = String::from_utf8_lossy(&value).into_owned();
            let sender = text.split(' ').nth(1).and_then(|number| number.parse::<i32>().ok());
            let is_ours = sender.is_some_and(|sender| senders.contains(&sender));
            assert!(is_ours, "rule 1: {name} has at {offset} what was sent elsewhere: {text}");
        }
    }
    other.finish(cluster);
    cluster.history.stop.store(false, std::sync::atomic::Ordering::Relaxed);
    load.finish(cluster);
}

/// Sends an incomplete produce request to a random broker, and closes the connection.
async fn break_off(world: &World) -> std::io::Result<()> {
    let mut rng = world.rng();
    let mut batch = RecordBatchBuilder::new();
    for number in 0..20 {
        batch.append(Timestamp(0), None, Some(format!("producer 99 record {number} broken off").as_bytes()));
    }
    let records = batch.build().map_err(|error| std::io::Error::other(error.to_string()))?;
    let data = PartitionProduceData { index: 0, records: Some(Records::Bytes(records)), ..Default::default() };
    let topic = TopicProduceData { name: Str::from(TOPIC), partition_data: vec![data], ..Default::default() };
    let request = ProduceRequest { acks: -1, timeout_ms: 3_000, topic_data: vec![topic], ..Default::default() };
    let parts = encode_request(9, 1, Some(Str::from("sim")), &request)
        .map_err(|error| std::io::Error::other(error.to_string()))?;
    let bytes: Vec<u8> = parts
        .iter()
        .flat_map(|part| match part {
            MessagePart::Bytes(bytes) => bytes.to_vec(),
            MessagePart::Outside(_) => Vec::new(),
        })
        .collect();
    let host = broker(1 + rng.below(3) as i32);
    let mut socket = world.timeout(Duration::from_secs(1), world.net.connect(&host, 9092)).await??;
    let sent = 1 + rng.below(bytes.len() as u64 - 1) as usize;
    send_vectored(&mut *socket.writer, &[bytes.get(..sent).unwrap_or_default()]).await?;
    world.sleep(Duration::from_millis(rng.below(10))).await;
    Ok(())
}

/// Jepsen on NATS 2.12.1: one flipped bit in the files of one replica removed records that all had acknowledged. Odradek's
/// replica finds the damage when it starts, and truncates its log there. It joins the ISR only after it has copied all
/// records from the others, and can then lead with all of them. (Rules 1, 2 and 12.)
fn flipped_bit(cluster: &mut Cluster<'_>) {
    // Without write caching, the journal's replay would overwrite the damage.
    let topic = Topic { name: TOPIC, partitions: 1, replicas: 3, acks: -1, configs: WRITE_CACHING };
    let load = PartitionLoad::start(cluster, topic, 3);
    let watcher = PartitionWatcher::start(cluster, TOPIC);
    // The bytes of a batch's base offset and leader epoch, which no checksum covers, and then any byte of the log.
    for field in [Some(0..8), Some(12..16), None] {
        watcher.until_in_sync(cluster, 3);
        load.until_acknowledged(cluster, 60);
        let victim = 1 + cluster.rng.below(3) as i32;
        cluster.kill(&broker(victim), Crash::Process);
        let path = PathBuf::from(format!("/data/{TOPIC}-0/{:020}.log", 0));
        let disk = cluster.disk(&broker(victim));
        let log = disk.content(&path).expect("the log is there");
        let sizes = Vec::from_iter(odradek_records::slices(&log).flatten().map(|batch| batch.bytes.len()));
        let middle: usize = sizes[..sizes.len() / 2].iter().sum();
        let bytes = field.map_or(0..log.len(), |field| middle + field.start..middle + field.end);
        let bit = bytes.start as u64 * 8 + cluster.rng.below(bytes.len() as u64 * 8);
        flip_bit(cluster, &broker(victim), &path, bit);
        cluster.restart(&broker(victim));
        load.until_acknowledged(cluster, 20);
        watcher.until_in_sync(cluster, 3);
        // The damaged replica is the only one left.
        let rest = others(1..=3, &[victim]);
        rest.iter().for_each(|id| cluster.kill(&broker(*id), Crash::Process));
        watcher.until(cluster, "the replica that was damaged leads", |view| view.leader == victim);
        load.until_acknowledged(cluster, 20);
        rest.iter().for_each(|id| cluster.restart(&broker(*id)));
    }
    watcher.until_in_sync(cluster, 3);
    load.finish(cluster);
}

/// Producers keep five batches in flight to a broker while it learns of their partition. The batches before that moment are
/// refused. If a later one were stored, its producer would take the earlier ones for stored as well.
fn early_batches(cluster: &mut Cluster<'_>) {
    const TOPICS: usize = 16;
    let bootstrap = cluster.bootstrap();
    let history = cluster.history.clone();
    ask(cluster, "new partitions are filled and read", move |world| async move {
        let context = JobContext { world, bootstrap, history };
        for number in 0..TOPICS {
            let name = format!("early-{number}");
            assert!(early::fill(&context, &name).await, "liveness: {name} is not filled");
            assert!(early::check(&context, &name).await, "liveness: {name} cannot be read");
        }
    });
    cluster.run_for(Duration::from_millis(10));
}
