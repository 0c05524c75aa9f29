//! Leaders that change so quickly that a broker receives several changes at once.

use std::time::Duration;

use odradek_test_disks::Crash;

use super::plain::{check_kept, create_assigned, elect, insist, send};
use super::{PartitionWatcher, Script, ask, broker, replicas_agree};
use crate::client::{BatchOptions, Client, RecordToSend};
use crate::cluster::Cluster;

pub(super) const SCRIPTS: &[Script] = &[
    Script {
        name: "missed-leader",
        about: "a leader sleeps while another one leads, and leads again when it wakes",
        controllers: 3,
        brokers: 3,
        // Broker 3 must stay in the ISR while it is paused.
        settings: &["odradek.fence.witnessed.ms=3000"],
        play: missed_leader,
    },
    Script {
        name: "interrupted-deletion",
        about: "leaders are lost after and before they have committed a DeleteRecords",
        controllers: 1,
        brokers: 3,
        settings: &[],
        play: interrupted_deletion,
    },
];

/// Broker 1 leads and is paused when 3 has its latest records and 2 lacks them. Meanwhile 2 leads, 3 truncates these
/// records, and 1 is elected again. When 1 resumes, it receives both changes at once. The offset that 3 had reached in the
/// older epoch is no longer valid. (Rules 1 and 3.)
fn missed_leader(cluster: &mut Cluster<'_>) {
    const TOPIC: &str = "story";
    let one = broker(1);
    let two = broker(2);
    let three = broker(3);
    create_assigned(cluster, TOPIC, &[1, 3, 2], &[("min.insync.replicas", "2")]);
    let watcher = PartitionWatcher::start(cluster, TOPIC);
    watcher.until_in_sync(cluster, 3);
    elect(cluster, TOPIC, false);
    watcher.until_led_by(cluster, 1);
    let mut acknowledged = send(cluster, TOPIC, -1, 5);
    cluster.block_sending(&one, &two);
    let hosts = cluster.bootstrap();
    let answer = std::sync::Arc::new(parking_lot::Mutex::new(None));
    let slot = answer.clone();
    cluster.client(move |world| async move {
        let mut client = Client::new(world, hosts);
        client.refresh(TOPIC).await.expect("the brokers live");
        let records = (0..30).map(|n| RecordToSend::of_value(format!("tail {n}"))).collect();
        let sent = client.send(TOPIC, 0, &BatchOptions { acks: -1, records, ..Default::default() }).await;
        *slot.lock() = Some(sent);
    });
    let log = |cluster: &Cluster<'_>, broker: &str| cluster.log_bytes(broker, TOPIC, 0);
    cluster.run_until_so("1 has a tail that 2 lacks", |cluster| log(cluster, &one).len() > log(cluster, &two).len());
    cluster.run_until_so("3 has it too", |cluster| log(cluster, &one) == log(cluster, &three));
    cluster.run_for(Duration::from_millis(30));
    cluster.pause(&one);
    prefer(cluster, TOPIC, &[2, 1, 3]);
    watcher.until_led_by(cluster, 2);
    cluster.run_until_so("3 has given the tail up", |cluster| log(cluster, &two) == log(cluster, &three));
    cluster.pause(&three);
    prefer(cluster, TOPIC, &[1, 3, 2]);
    watcher.until_led_by(cluster, 1);
    cluster.resume(&one);
    cluster.unblock_sending(&one, &two);
    cluster.run_for(Duration::from_millis(1_500));
    let told = answer.lock().take();
    cluster.note(format_args!("the tail: {told:?}"));
    if let Some(Ok(first)) = told {
        acknowledged.extend(first..first + 30);
    }
    cluster.kill(&one, Crash::Process);
    cluster.resume(&three);
    watcher.until_led_by_another(cluster, &[1]);
    cluster.restart(&one);
    watcher.until_in_sync(cluster, 3);
    check_kept(cluster, TOPIC, &acknowledged);
    replicas_agree(cluster, TOPIC, 0);
    cluster.history.stop.store(true, std::sync::atomic::Ordering::Relaxed);
}

/// Broker 1 deletes records, and 2 is elected before it has fetched the new start. All replicas get that start. Then broker 2 dies
/// before it can commit the next deletion, and all replicas keep those records. (Rule 2.)
fn interrupted_deletion(cluster: &mut Cluster<'_>) {
    const TOPIC: &str = "story";
    const START: i64 = 7;
    create_assigned(cluster, TOPIC, &[1, 2, 3], &[]);
    let watcher = PartitionWatcher::start(cluster, TOPIC);
    watcher.until_in_sync(cluster, 3);
    elect(cluster, TOPIC, false);
    watcher.until_led_by(cluster, 1);
    send(cluster, TOPIC, -1, 10);

    [2, 3].into_iter().for_each(|id| cluster.block_sending(&broker(1), &broker(id)));
    let deleted = ask(cluster, "the deletion is answered", |world| async {
        let mut client = Client::new(world, vec![(broker(1), 9092)]);
        client.refresh(TOPIC).await?;
        client.delete_records(TOPIC, 0, START).await
    });
    assert!(deleted.is_err(), "the followers have not confirmed the deletion: {deleted:?}");
    prefer(cluster, TOPIC, &[2, 1, 3]);
    watcher.until_led_by(cluster, 2);
    cluster.run_for(Duration::from_secs(2));
    assert_eq!(log_starts(cluster, TOPIC), [START; 3], "rule 2: the starts after a committed deletion");
    [2, 3].into_iter().for_each(|id| cluster.unblock_sending(&broker(1), &broker(id)));
    watcher.until_in_sync(cluster, 3);

    let controller = cluster.node_names("controller").remove(0);
    cluster.block_sending(&broker(2), &controller);
    let deleted = ask(cluster, "the second deletion is answered", |world| async {
        let mut client = Client::new(world, vec![(broker(2), 9092)]);
        client.refresh(TOPIC).await?;
        client.delete_records(TOPIC, 0, START + 2).await
    });
    assert!(deleted.is_err(), "the controller has not received the deletion: {deleted:?}");
    cluster.kill(&broker(2), Crash::Process);
    watcher.until_led_by_another(cluster, &[2]);
    cluster.unblock_sending(&broker(2), &controller);
    cluster.restart(&broker(2));
    watcher.until_in_sync(cluster, 3);
    assert_eq!(log_starts(cluster, TOPIC), [START; 3], "rule 2: the starts after a deletion that was not committed");
    cluster.history.stop.store(true, std::sync::atomic::Ordering::Relaxed);
}

fn log_starts(cluster: &mut Cluster<'_>, topic: &'static str) -> [i64; 3] {
    [1, 2, 3].map(|id| {
        let read = async move |client: &mut Client| client.read_replica(id, (topic, 0), false).await;
        insist(cluster, "a replica is read", topic, read).log_start
    })
}

/// Changes the order of the replicas, and elects the first one. The requests go to broker 2, because the others may be
/// paused.
fn prefer(cluster: &mut Cluster<'_>, topic: &'static str, order: &'static [i32]) {
    let hosts = vec![(broker(2), 9092)];
    ask(cluster, "the replicas are put into another order", move |world| async move {
        let mut client = Client::new(world, hosts);
        client.reassign(topic, 0, Some(order.to_vec())).await.expect("the controllers live");
        client.elect(topic, 0, false).await.expect("it is in sync");
    });
}
