//! Stories after which a part of the cluster waited for an event that never came. Each story only sets the scene, with
//! group members, transactions or producers at work; `oracle::liveness`, which ends every story, checks the outcome.

use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use odradek_common::ErrorCode;
use odradek_common::fs::Fs as _;
use odradek_common::rng::Rng;
use odradek_common::time::Timestamp;
use odradek_node::World;
use odradek_test_disks::{Crash, Operation};
use parking_lot::Mutex;

use super::members::{Member, reader};
use super::plain::{check_kept, create_assigned, elect, insist, repeat, send, send_padded};
use super::{LONG, PartitionWatcher, Script, ask, broker, others};
use crate::client::{BatchOptions, Client, RecordToSend, RequestFailure, Transactional};
use crate::cluster::Cluster;
use crate::mixes;
use crate::oracle::liveness;
use crate::workload::epochs::Epochs;
use crate::workload::transactions::Transactions;
use crate::workload::{RETRY_PAUSE, Topic, Workload, create_topic};

/// One partition per internal topic, and short sessions.
const SETTINGS: &[&str] = &[
    "min.insync.replicas=2",
    "offsets.topic.num.partitions=1",
    "transaction.state.log.num.partitions=1",
    "transaction.abort.timed.out.transaction.cleanup.interval.ms=1000",
    "group.initial.rebalance.delay.ms=200",
    "group.consumer.min.session.timeout.ms=6000",
    "group.consumer.session.timeout.ms=6000",
    "group.consumer.min.heartbeat.interval.ms=1000",
    "group.consumer.heartbeat.interval.ms=1000",
    "group.consumer.migration.policy=bidirectional",
    "replica.socket.timeout.ms=10000",
    "replica.lag.time.max.ms=10000",
    "odradek.balance.absence.ms=30000",
];

/// No other broker can take over the transactions, which would complete them.
const ONE_COORDINATOR: &[&str] = &[
    "min.insync.replicas=1",
    "transaction.state.log.num.partitions=1",
    "transaction.state.log.replication.factor=1",
    "transaction.state.log.min.isr=1",
    "transaction.abort.timed.out.transaction.cleanup.interval.ms=1000",
];

const fn script(name: &'static str, about: &'static str, brokers: usize, play: fn(&mut Cluster<'_>)) -> Script {
    Script { name, about, controllers: 3, brokers, settings: SETTINGS, play }
}

pub(super) const SCRIPTS: &[Script] = &[
    script("raised-epochs", "leader epochs of coordinators rise during transactions", 3, raised_epochs),
    script("silent-member", "members leave while their coordinator cannot write", 3, silent_member),
    script("downgraded-group", "a group returns to the classic protocol, and its topic grows", 3, downgraded_group),
    script("woken-coordinator", "a coordinator pauses for longer than its members' sessions", 3, woken_coordinator),
    script("paused-coordinator", "a replaced coordinator gets the end of a transaction", 3, paused_coordinator),
    Script {
        settings: ONE_COORDINATOR,
        ..script(
            "refused-completion",
            "the disk of the only transaction coordinator is full for moments",
            3,
            refused_completion,
        )
    },
    script("old-batches", "a new leader gets a batch of the old one again, after many others", 3, old_batches),
    script("locked-log", "the files of a partition are locked for a while", 1, locked_log),
    script("lonely-controller", "a controller loses its quorum but not its brokers", 3, lonely_controller),
    script("full-leader", "a leader's disk is full, those of its followers are not", 3, full_leader),
    script("stalled-disk", "a broker's disk stalls for up to 40 s", 3, stalled_disk),
    script("raised-throttle", "a replication throttle rises from almost nothing", 3, raised_throttle),
    script("dead-target", "a decommission loses a broker that receives replicas", 5, dead_target),
];

const TOPIC: &str = "story";
const TRANSACTIONS: &str = "__transaction_state";
const STORY: Topic =
    Topic { name: TOPIC, partitions: 3, replicas: 3, acks: -1, configs: &[("min.insync.replicas", "2")] };

fn create(cluster: &mut Cluster<'_>, topic: Topic) {
    let hosts = cluster.bootstrap();
    let history = cluster.history.clone();
    ask(cluster, "a topic is created", move |world| create_topic(world, hosts, topic, history));
}

fn expect_readers(cluster: &Cluster<'_>, group: &str, partitions: i32) {
    (0..partitions).for_each(|partition| cluster.history.expects(reader(TOPIC, partition, group)));
}

fn coordinator(cluster: &mut Cluster<'_>, group: &'static str) -> i32 {
    insist(cluster, "the coordinator is known", TOPIC, async move |client| client.coordinator(group).await)
}

/// Starts two groups of two members, one group per protocol, and waits until each member has partitions.
fn two_groups(cluster: &mut Cluster<'_>) -> [Member; 4] {
    let members = [
        Member::start(cluster, TOPIC, "classic", "classic-a", false),
        Member::start(cluster, TOPIC, "classic", "classic-b", false),
        Member::start(cluster, TOPIC, "newer", "newer-a", true),
        Member::start(cluster, TOPIC, "newer", "newer-b", true),
    ];
    expect_readers(cluster, "classic", STORY.partitions);
    expect_readers(cluster, "newer", STORY.partitions);
    cluster.run_until_so("both groups read all partitions", |_| {
        members.chunks(2).all(|group| group.iter().map(|member| member.has().len()).sum::<usize>() == 3)
            && members.iter().all(|member| !member.has().is_empty())
    });
    members
}

/// The removal of a replica raises the leader epoch, and the leader stays. Transactions, commits and members continue.
fn raised_epochs(cluster: &mut Cluster<'_>) {
    create(cluster, STORY);
    two_groups(cluster);
    let transactions = Transactions::new(STORY, 3);
    let epochs = Rc::new(Epochs { brokers: 3, pace: Duration::from_millis(600) });
    mixes::ask(cluster, move |place| [transactions.jobs(&place), epochs.jobs(&place)].into_iter().flatten().collect());
    cluster.run_for(Duration::from_secs(20));
}

/// Members end while the ISR is below `min.insync.replicas`. The coordinator records that as soon as it can write again.
fn silent_member(cluster: &mut Cluster<'_>) {
    create(cluster, STORY);
    let members = two_groups(cluster);
    let alone = coordinator(cluster, "classic");
    let followers = others(1..=3, &[alone]);
    followers.iter().for_each(|id| cluster.kill(&broker(*id), Crash::Process));
    if cluster.rng.below(2) == 0 {
        [&members[0], &members[2]].into_iter().for_each(Member::vanish);
    } else {
        // The coordinator refuses the LeaveGroup, and the member ignores that.
        [&members[0], &members[2]].into_iter().for_each(Member::leave);
    }
    let outage = Duration::from_millis(12_000 + cluster.rng.below(10_000));
    cluster.run_for(outage);
    followers.iter().for_each(|id| cluster.restart(&broker(*id)));
}

/// A classic member remains alone in a group of the newer protocol. It gets the partitions of the others, and new ones.
fn downgraded_group(cluster: &mut Cluster<'_>) {
    create(cluster, STORY);
    let newer = Member::start(cluster, TOPIC, "changing", "newer", true);
    cluster.run_until_so("the first member reads all", |_| newer.has().len() == 3);
    let classic = Member::start(cluster, TOPIC, "changing", "classic", false);
    cluster.run_until_so("both members read", |_| {
        !classic.has().is_empty() && newer.has().len() + classic.has().len() == 3
    });
    newer.leave();
    if cluster.rng.below(2) == 0 {
        // The next coordinator knows from the log that the group has yet to rebalance.
        let pause = Duration::from_millis(500 + cluster.rng.below(600));
        cluster.run_for(pause);
        let first = broker(coordinator(cluster, "changing"));
        cluster.kill(&first, Crash::Process);
        cluster.run_for(Duration::from_secs(1));
        cluster.restart(&first);
    }
    insist(cluster, "the topic grows", TOPIC, async |client| client.grow(TOPIC, 6).await);
    expect_readers(cluster, "changing", 6);
}

/// After a pause a coordinator has heard of no member for a whole session, although all members are alive.
fn woken_coordinator(cluster: &mut Cluster<'_>) {
    create(cluster, STORY);
    two_groups(cluster);
    for _ in 0..3 {
        let paused = broker(coordinator(cluster, "newer"));
        cluster.pause(&paused);
        let pause = Duration::from_millis(1_000 + cluster.rng.below(14_000));
        cluster.run_for(pause);
        cluster.resume(&paused);
        let pause = Duration::from_millis(cluster.rng.below(3_000));
        cluster.run_for(pause);
    }
}

/// A coordinator resumes after it was replaced, with outdated state. The producer has started its second transaction with
/// the new coordinator, and sends the end to the old one. The old one must not refuse it for good. (Rule 7.)
fn paused_coordinator(cluster: &mut Cluster<'_>) {
    create(cluster, STORY);
    let watcher = PartitionWatcher::start(cluster, TRANSACTIONS);
    let step = Arc::new(AtomicUsize::new(0));
    let answer = Arc::new(Mutex::new(None));
    let reached = step.clone();
    let slot = answer.clone();
    let hosts = cluster.bootstrap();
    cluster.client(move |world| async move {
        let mut client = Client::new(world.clone(), hosts.clone());
        let mut other = Client::new(world.clone(), hosts);
        let producer = loop {
            let _ = client.refresh(TOPIC).await;
            match client.init_transactional("story").await {
                Ok(producer) => break producer,
                Err(_) => world.sleep(RETRY_PAUSE).await,
            }
        };
        let mut who = Transactional { id: "story".to_owned(), producer, is_second_version: true };
        send_in_transaction(&world, &mut client, &who).await;
        who.producer = client.end_transaction(&who, true).await.expect("no fault so far");
        reached.store(1, Ordering::Relaxed);
        while reached.load(Ordering::Relaxed) < 2 {
            world.sleep(Duration::from_millis(1)).await;
        }
        // `client` keeps its connection to the old coordinator.
        send_in_transaction(&world, &mut other, &who).await;
        reached.store(3, Ordering::Relaxed);
        let ended = client.end_transaction(&who, true).await;
        *slot.lock() = Some(ended);
    });
    cluster.run_until("the first transaction is committed", LONG, |_| step.load(Ordering::Relaxed) == 1);
    // The old coordinator has to know that the first transaction is complete.
    cluster.run_for(Duration::from_millis(500));
    let old = watcher.until_in_sync(cluster, 3).leader;
    cluster.pause(&broker(old));
    watcher.until_led_by_another(cluster, &[old]);
    step.store(2, Ordering::Relaxed);
    cluster.run_until("the second transaction is open", LONG, |_| step.load(Ordering::Relaxed) == 3);
    let pause = Duration::from_millis(5 + cluster.rng.below(100));
    cluster.run_for(pause);
    cluster.resume(&broker(old));
    cluster.run_until("EndTxn is answered", LONG, |_| answer.lock().is_some());
    let answer = answer.lock().take();
    cluster.note(format_args!("the end of the second transaction: {answer:?}"));
    if let Some(Err(RequestFailure::Kafka(code))) = answer {
        assert!(code.is_retriable(), "rule 7: the end of an open transaction is refused for good: {code}");
    }
}

/// Retries until the first record of a transaction is acknowledged.
async fn send_in_transaction(world: &World, client: &mut Client, who: &Transactional) {
    let sending = BatchOptions {
        acks: -1,
        producer: Some((who.producer, 0)),
        transactional_id: Some(who.id.clone()),
        joins: true,
        records: vec![RecordToSend::of_value("of a transaction")],
        ..Default::default()
    };
    while client.send(TOPIC, 0, &sending).await.is_err() {
        world.sleep(RETRY_PAUSE).await;
        let _ = client.refresh(TOPIC).await;
    }
}

/// A coordinator has no space for the completion of a transaction, and writes it later.
fn refused_completion(cluster: &mut Cluster<'_>) {
    create(cluster, STORY);
    let transactions = Transactions::new(STORY, 4);
    mixes::ask(cluster, move |place| transactions.jobs(&place));
    cluster.run_for(Duration::from_secs(2));
    for _ in 0..8 {
        let views = insist(cluster, "the coordinator is known", TOPIC, async |client| client.views(TRANSACTIONS).await);
        let full = broker(views.first().map_or(1, |view| view.leader));
        fill_disk(cluster, &full, 0);
        let pause = Duration::from_millis(20 + cluster.rng.below(600));
        cluster.run_for(pause);
        free_disk(cluster, &full);
        let pause = Duration::from_millis(300 + cluster.rng.below(1_000));
        cluster.run_for(pause);
    }
}

fn fill_disk(cluster: &Cluster<'_>, node: &str, room: u64) {
    let disk = cluster.disk(node);
    let space = disk.space(Path::new("/data")).expect("the disk works");
    cluster.note(format_args!("the disk of {node} has {room} bytes left"));
    disk.set_capacity(Some(space.total - space.available + room));
}

fn free_disk(cluster: &Cluster<'_>, node: &str) {
    cluster.note(format_args!("the disk of {node} has room again"));
    cluster.disk(node).set_capacity(None);
}

/// A producer retries a batch whose response the old leader held back, after it has sent many others to the new leader. That
/// leader must recognise the duplicate: after OUT_OF_ORDER_SEQUENCE_NUMBER the producer would retry the batch until it times out.
/// New records with the same sequence must be refused.
fn old_batches(cluster: &mut Cluster<'_>) {
    create_assigned(cluster, TOPIC, &[1, 2, 3], &[("min.insync.replicas", "2")]);
    let watcher = PartitionWatcher::start(cluster, TOPIC);
    let producer = insist(cluster, "a producer gets its id", TOPIC, async |client| client.init_producer().await);
    let timestamp: Timestamp = ask(cluster, "the time is read", |world| async move { world.timestamp() });
    let batch = move |sequence: i32, text: &str| BatchOptions {
        acks: -1,
        producer: Some((producer, sequence)),
        timestamp: Some(timestamp),
        records: vec![RecordToSend::of_value(format!("{text} {sequence}"))],
        ..Default::default()
    };
    let send_each = |cluster: &mut Cluster<'_>, sequences: std::ops::Range<i32>| {
        let hosts = cluster.bootstrap();
        ask(cluster, "batches are acknowledged", move |world| async move {
            let mut client = Client::new(world.clone(), hosts);
            for sequence in sequences {
                let sending = batch(sequence, "record");
                repeat(&world, &mut client, TOPIC, async |client| client.send(TOPIC, 0, &sending).await).await;
            }
        });
    };
    send_each(cluster, 0..5);
    let old = watcher.until_in_sync(cluster, 3).leader;
    cluster.kill(&broker(old), Crash::Process);
    watcher.until_led_by_another(cluster, &[old]);
    send_each(cluster, 5..14);
    let mut offset_of = |text: &'static str| {
        insist(cluster, "an old sequence is sent again", TOPIC, async move |client| {
            match client.send(TOPIC, 0, &batch(1, text)).await {
                Err(RequestFailure::Kafka(ErrorCode::OutOfOrderSequenceNumber)) => Ok(None),
                sent => sent.map(Some),
            }
        })
    };
    assert_eq!(offset_of("record"), Some(1), "liveness: a duplicate batch is refused, and its producer repeats it");
    assert_eq!(offset_of("another record"), None, "rule 1: a record is acknowledged, but not stored");
    cluster.restart(&broker(old));
}

/// A virus scanner or a backup locks the files of a partition for seconds, during operation and at a start. The partition
/// then serves all of its records again.
fn locked_log(cluster: &mut Cluster<'_>) {
    create_assigned(cluster, TOPIC, &[1], &[("internal.segment.bytes", "600"), ("min.insync.replicas", "1")]);
    let acknowledged = send(cluster, TOPIC, -1, 20);
    let disk = cluster.disk(&broker(1));
    for restarts in [false, true] {
        cluster.note("the files of the partition are locked");
        disk.set_fault(Some(Box::new(|operation, path| {
            let needs_permission = matches!(operation, Operation::Open | Operation::Create | Operation::Write { .. });
            let is_locked = needs_permission && path.starts_with("/data/story-0");
            is_locked.then(|| std::io::Error::from(std::io::ErrorKind::PermissionDenied))
        })));
        if restarts {
            cluster.kill(&broker(1), Crash::Process);
            cluster.restart(&broker(1));
        }
        let hosts = cluster.bootstrap();
        ask(cluster, "a record is refused", move |world| async move {
            let mut client = Client::new(world.clone(), hosts);
            let sending =
                BatchOptions { acks: -1, records: vec![RecordToSend::of_value("refused")], ..Default::default() };
            loop {
                let _ = client.refresh(TOPIC).await;
                if let Err(RequestFailure::Kafka(_)) = client.send(TOPIC, 0, &sending).await {
                    return;
                }
                world.sleep(RETRY_PAUSE).await;
            }
        });
        cluster.run_for(Duration::from_secs(3));
        cluster.note("the files of the partition are unlocked");
        disk.set_fault(None);
        liveness::check(cluster);
    }
    check_kept(cluster, TOPIC, &acknowledged);
}

/// Each controller in turn is cut off from the other controllers, and still answers brokers. Brokers have to move to a controller
/// with a quorum: they report new leaders while the fault lasts.
fn lonely_controller(cluster: &mut Cluster<'_>) {
    create(cluster, STORY);
    let controllers = cluster.node_names("controller-");
    for lonely in &controllers {
        let rest: Vec<&String> = controllers.iter().filter(|other| *other != lonely).collect();
        rest.iter().for_each(|other| cluster.part(lonely, other));
        let pause = Duration::from_millis(2_000 + cluster.rng.below(4_000));
        cluster.run_for(pause);
        let victim = broker(1 + cluster.rng.below(3) as i32);
        cluster.kill(&victim, Crash::Process);
        cluster.run_for(Duration::from_secs(4));
        cluster.restart(&victim);
        liveness::check(cluster);
        rest.iter().for_each(|other| cluster.heal(lonely, other));
        cluster.run_for(Duration::from_secs(3));
    }
}

/// A leader without space hands its partitions to a follower that has some, and returns to the ISR after an operator has
/// freed space.
fn full_leader(cluster: &mut Cluster<'_>) {
    create(cluster, STORY);
    two_groups(cluster);
    let full = broker(coordinator(cluster, "newer"));
    let room = cluster.rng.below(500);
    fill_disk(cluster, &full, room);
    liveness::check_served(cluster, "during a full disk");
    free_disk(cluster, &full);
}

/// A disk stalls and continues without an error. The broker's partitions recover without a restart.
fn stalled_disk(cluster: &mut Cluster<'_>) {
    create(cluster, STORY);
    two_groups(cluster);
    for _ in 0..2 {
        let victim = broker(1 + cluster.rng.below(3) as i32);
        let speed = cluster.disk_speed(&victim);
        cluster.note(format_args!("the disk of {victim} stalls"));
        speed.stall(Path::new("/"), None);
        let pause = Duration::from_millis(5_000 + cluster.rng.below(35_000));
        cluster.run_for(pause);
        cluster.note(format_args!("the disk of {victim} continues"));
        speed.recover();
        liveness::check(cluster);
    }
}

fn throttle(cluster: &mut Cluster<'_>, rate: &'static str) {
    for name in ["leader.replication.throttled.rate", "follower.replication.throttled.rate"] {
        insist(cluster, "a throttle is set", TOPIC, async move |client| client.set_broker_config("", name, rate).await);
    }
}

/// A throttle of 100 bytes a second delays a follower that lags. The follower catches up as soon as the throttle is raised.
fn raised_throttle(cluster: &mut Cluster<'_>) {
    create_assigned(cluster, TOPIC, &[1, 2, 3], &[("min.insync.replicas", "2")]);
    let watcher = PartitionWatcher::start(cluster, TOPIC);
    watcher.until_in_sync(cluster, 3);
    elect(cluster, TOPIC, false);
    watcher.until_led_by(cluster, 1);
    cluster.kill(&broker(3), Crash::Process);
    // More than a follower fetches at once.
    send_padded(cluster, TOPIC, -1, 100, 40_000);
    for name in ["leader.replication.throttled.replicas", "follower.replication.throttled.replicas"] {
        insist(cluster, "replicas are throttled", TOPIC, async move |client| client.set_config(TOPIC, name, "*").await);
    }
    throttle(cluster, "100");
    cluster.restart(&broker(3));
    let pause = Duration::from_millis(3_000 + cluster.rng.below(20_000));
    cluster.run_for(pause);
    throttle(cluster, "100000000");
}

/// A decommission moves replicas to a broker that dies, and ends before that broker is back.
fn dead_target(cluster: &mut Cluster<'_>) {
    const DECOMMISSION_MAX: Duration = Duration::from_secs(90);
    // Brokers 3 and 4 share the replicas of broker 5.
    for topic in [TOPIC, "story-2", "story-3", "story-4", "story-5", "story-6"] {
        create_assigned(cluster, topic, &[5, 1, 2], &[("min.insync.replicas", "2")]);
        send(cluster, topic, -1, 10);
    }
    cluster.history.leaving.lock().insert(broker(5));
    insist(cluster, "a decommission starts", TOPIC, async |client| {
        client.decommission(3, 5).await.map_err(|status| std::io::Error::other(status.to_string()).into())
    });
    let pause = Duration::from_millis(cluster.rng.below(4));
    cluster.run_for(pause);
    cluster.kill(&broker(4), Crash::Process);
    let has_left = cluster.wait_for(DECOMMISSION_MAX, |cluster| !cluster.is_up(&broker(5)));
    assert!(has_left, "liveness: a decommission does not end within {DECOMMISSION_MAX:?} after a target died");
    cluster.restart(&broker(4));
}
