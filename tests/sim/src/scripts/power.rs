//! Power failures, and the ways in which the journal of a log directory could lose or change records.
//!
//! Most stories use a sole replica, because a second one would hide the loss. They cut the controller's power too, which
//! otherwise remembers the high watermarks. A simulated journal has two halves of 64 frames, and each record that is sent alone
//! takes one frame.

use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use odradek_broker_storage::verify::{self, Finding, VerifyOptions};
use odradek_common::fs::SECTOR_BYTES;
use odradek_common::rng::Rng;
use odradek_test_disks::{Crash, Operation};

use super::keys::{SMALL_SEGMENTS, TOPIC, begin, has, keyed};
use super::plain::{create_assigned, found, repeat, send_padded};
use super::{LONG, PartitionLoad, PartitionWatcher, Script, ask, broker, read_all, replicas_agree};
use crate::client::{BatchOptions, Client, FetchPosition};
use crate::cluster::Cluster;
use crate::faults::{self, Fault, flip_bit, interrupt_start};
use crate::mixes;
use crate::oracle::conservation::ledger;
use crate::oracle::visible::Visible;
use crate::workload::{self, Topic};

/// A stored high watermark would reveal a loss that the journal has to detect by itself.
const SETTINGS: &[&str] = &["replica.high.watermark.checkpoint.interval.ms=3600000"];

const fn story(name: &'static str, about: &'static str, play: fn(&mut Cluster<'_>)) -> Script {
    Script { name, about, controllers: 1, brokers: 3, settings: SETTINGS, play }
}

pub(super) const SCRIPTS: &[Script] = &[
    Script { controllers: 3, settings: &[], ..story("power-cuts", "all nodes lose power under load", power_cuts) },
    Script { controllers: 3, settings: &[], ..story("power-cut-and-lost-disk", "one disk never returns", lost_disk) },
    story("torn-writes", "a power failure leaves intact batches after a torn one", torn_writes),
    story("entries-outlive-truncation", "a follower loses power after it has truncated its log", truncated_log),
    story("missing-journal-ignored", "a directory returns without its journal, or with an older one", missing_journal),
    story("former-lap-counts", "the power fails after the journal has been overwritten", reused_journal),
    story("journal-rot-ignored", "a bit flips in the middle of the journal", corrupt_journal),
    story("journaled-before-names", "the power fails right after a new partition or segment", new_files),
    story("replay-not-synced", "the power fails at each step of a start", interrupted_replay),
    story("replay-without-room", "a killed broker starts on a disk that cannot even overwrite a segment", full_disk),
    story("failed-checkpoint-frees", "a segment cannot be synced after its records were acknowledged", failed_sync),
    story("journal-hidden-from-tools", "a directory is verified after a power failure", offline_verification),
];

const REPLICATED: Topic =
    Topic { name: TOPIC, partitions: 1, replicas: 3, acks: -1, configs: &[("min.insync.replicas", "2")] };
/// A topic that only broker 1 has.
const SOLE: &str = "sole";
const JOURNAL: [&str; 2] = ["/data/journal.0", "/data/journal.1"];
const FRAMES_PER_HALF: u64 = 64;

/// Acknowledged records of one topic, each with its offset.
struct WrittenRecords {
    topic: &'static str,
    records: Vec<(i64, String)>,
}

impl WrittenRecords {
    fn create(
        cluster: &mut Cluster<'_>,
        topic: &'static str,
        replicas: &'static [i32],
        configs: &'static [(&'static str, &'static str)],
    ) -> Self {
        create_assigned(cluster, topic, replicas, configs);
        Self { topic, records: Vec::new() }
    }

    fn write(&mut self, cluster: &mut Cluster<'_>, count: u64) {
        let first = self.records.len() as u64;
        let values = Vec::from_iter((first..first + count).map(|number| format!("{}-{number:04}", self.topic)));
        let offsets = send_through(cluster, 1, self.topic, -1, values.clone());
        self.records.extend(offsets.into_iter().zip(values));
    }

    fn last_value(&self) -> &str {
        &self.records.last().expect("a record was written").1
    }

    /// Returns the offset of the first record that is gone or changed.
    fn first_lost(&self, cluster: &mut Cluster<'_>) -> Option<i64> {
        let found = found(cluster, self.topic);
        cluster.history.count_checked(self.records.len() as u64);
        let value_at = |offset| found.get(offset).and_then(|record| record.value.as_deref());
        self.records.iter().find(|(offset, value)| value_at(offset) != Some(value.as_bytes())).map(|record| record.0)
    }

    fn check_kept(&self, cluster: &mut Cluster<'_>) {
        assert_eq!(self.first_lost(cluster), None, "rule 1: the first lost offset of {}", self.topic);
        check_no_loss(cluster, self.topic);
    }

    fn check_loss_is_reported(&self, cluster: &mut Cluster<'_>) {
        let lost = self.first_lost(cluster).expect("the story needs a record that only the journal had");
        let is_reported = reported_losses(cluster, self.topic).iter().any(|from| from.is_some_and(|from| from <= lost));
        assert!(is_reported, "rule 18: the record at {}/{lost} is lost, and not in the ledger", self.topic);
    }
}

/// Sends the values one by one, to the leader that broker `id` knows. Returns their offsets.
fn send_through(cluster: &mut Cluster<'_>, id: i32, topic: &'static str, acks: i16, values: Vec<String>) -> Vec<i64> {
    let hosts = Vec::from_iter(cluster.bootstrap().into_iter().filter(|(host, _)| *host == broker(id)));
    ask(cluster, "records are acknowledged", move |world| async move {
        let mut client = Client::new(world.clone(), hosts);
        let mut offsets = Vec::new();
        for value in values {
            let batch = BatchOptions { acks, ..keyed("key", Some(&value)) };
            offsets.push(repeat(&world, &mut client, topic, async |client| client.send(topic, 0, &batch).await).await);
        }
        offsets
    })
}

/// Returns the first offset of each of the ledger's entries for a topic, after the brokers have had time to report.
fn reported_losses(cluster: &mut Cluster<'_>, topic: &str) -> Vec<Option<i64>> {
    cluster.run_for(Duration::from_secs(3));
    ledger(cluster).into_iter().filter(|loss| loss.topic == topic).map(|loss| loss.from_offset).collect()
}

fn check_no_loss(cluster: &mut Cluster<'_>, topic: &str) {
    let reported = reported_losses(cluster, topic);
    assert!(reported.is_empty(), "rule 18: {topic} has lost nothing, and the ledger has entries from {reported:?}");
}

fn cut_power(cluster: &mut Cluster<'_>, crash: Crash) {
    cluster.node_names("").iter().for_each(|node| cluster.kill(node, crash));
}

/// Starts all nodes that are down, except these brokers.
fn restart_except(cluster: &mut Cluster<'_>, absent: &[i32]) {
    for node in cluster.node_names("") {
        if !cluster.is_up(&node) && !absent.iter().any(|id| broker(*id) == node) {
            cluster.restart(&node);
        }
    }
}

fn cycle_power(cluster: &mut Cluster<'_>) {
    cut_power(cluster, Crash::PowerLosesAll);
    restart_except(cluster, &[]);
}

/// Starts producers on disks that take longer than the network, so that there are always unsynced records.
fn load_slow_disks(cluster: &mut Cluster<'_>) -> (PartitionLoad, PartitionWatcher) {
    let watcher = begin(cluster, &[1, 2, 3], REPLICATED.configs);
    for id in 1..=3 {
        let delay = Duration::from_millis(3 + cluster.rng.below(20));
        cluster.slow_disk(&broker(id), delay);
    }
    (PartitionLoad::start(cluster, REPLICATED, 4), watcher)
}

fn run_under_load(cluster: &mut Cluster<'_>, load: &PartitionLoad) {
    load.until_acknowledged(cluster, 50);
    let pause = Duration::from_millis(cluster.rng.below(1_000));
    cluster.run_for(pause);
}

fn power_cuts(cluster: &mut Cluster<'_>) {
    let (load, _) = load_slow_disks(cluster);
    let visible = Rc::new(Visible::new(TOPIC, false));
    let reader = visible.clone();
    mixes::ask(cluster, move |context| vec![Box::pin(async move { reader.follow(context, 0).await })]);
    for fault in Fault::OF_POWER {
        run_under_load(cluster, &load);
        faults::inject(cluster, &[fault]);
    }
    run_under_load(cluster, &load);
    load.finish(cluster);

    let done = mixes::ask(cluster, move |context| {
        vec![Box::pin(async move {
            let read = context.read_in_the_end(&mut context.client(), TOPIC, 0, FetchPosition::offset(0)).await;
            visible.compare(0, &read.unwrap_or_default(), &context.history);
        })]
    });
    cluster.run_until("the partition is read to its end", LONG, |_| done.load(Ordering::Relaxed));
    check_no_loss(cluster, TOPIC);
}

/// The seed selects the broker, which is the leader with seed 1. Its controller does not return either.
fn lost_disk(cluster: &mut Cluster<'_>) {
    let (load, watcher) = load_slow_disks(cluster);
    let id = 1 + ((cluster.seed() + 2) % 3) as i32;
    let controller = format!("controller-{id}");
    run_under_load(cluster, &load);
    cut_power(cluster, Crash::PowerTears);
    restart_except(cluster, &[id]);
    cluster.kill(&controller, Crash::Process);
    run_under_load(cluster, &load);
    check_no_loss(cluster, TOPIC);

    for node in [broker(id), controller] {
        cluster.replace_disk(&node);
        cluster.restart(&node);
    }
    watcher.until_in_sync(cluster, 3);
    load.finish(cluster);
    check_no_loss(cluster, TOPIC);
}

/// Each batch spans several sectors, so that one can keep its header and lose part of its records. Random tears seldom do that
/// to the first damaged batch, so the first round loses only one chosen sector.
fn torn_writes(cluster: &mut Cluster<'_>) {
    let mut sole = WrittenRecords::create(cluster, SOLE, &[1], &[]);
    let disk = cluster.disk(&broker(1));
    let segment = Path::new("/data/sole-0/00000000000000000000.log");
    for round in 0..4 {
        sole.write(cluster, 3);
        let durable_bytes = disk.content(segment).expect("the log is there").len();
        cluster.slow_disk(&broker(1), Duration::from_secs(1));
        send_padded(cluster, SOLE, 1, 10, 1_200);
        if round == 0 {
            let sector = (durable_bytes + 100).next_multiple_of(SECTOR_BYTES);
            disk.corrupt(segment, |bytes| bytes[sector..][..SECTOR_BYTES].fill(0)).expect("the log is there");
        }
        cut_power(cluster, Crash::PowerTears);
        cluster.slow_disk(&broker(1), Duration::ZERO);
        restart_except(cluster, &[]);
    }
    sole.check_kept(cluster);
}

/// The discarded records are as long as those that replace them, so a log with either looks intact.
fn truncated_log(cluster: &mut Cluster<'_>) {
    let values = |text: &str| vec![text.to_owned(); 4];
    let watcher = begin(cluster, &[1, 2, 3], REPLICATED.configs);
    send_through(cluster, 1, TOPIC, -1, values("everywhere"));
    let peers = [broker(2), broker(3), "controller-1".to_owned()];
    peers.iter().for_each(|peer| cluster.part(&broker(1), peer));
    send_through(cluster, 1, TOPIC, 1, values("discarded"));
    let leader = watcher.until_led_by_another(cluster, &[1]).leader;
    send_through(cluster, leader, TOPIC, -1, values("committed"));
    peers.iter().for_each(|peer| cluster.heal(&broker(1), peer));
    watcher.until_in_sync(cluster, 3);
    send_through(cluster, leader, TOPIC, -1, values("afterwards"));

    cycle_power(cluster);
    cluster.await_full_isr(LONG);
    assert!(!has(cluster, 1, "discarded"), "rule 2: records that were truncated are back after a power failure");
    replicas_agree(cluster, TOPIC, 0);
    check_no_loss(cluster, TOPIC);
}

/// Broker 1, whose journal is damaged, returns long before the others. It must wait for them where they have a replica, and
/// report the loss where they have none.
fn return_damaged(cluster: &mut Cluster<'_>, replicated: &WrittenRecords, sole: &WrittenRecords) {
    restart_except(cluster, &[2, 3]);
    cluster.run_for(Duration::from_secs(20));
    restart_except(cluster, &[]);
    cluster.await_full_isr(LONG);
    replicated.check_kept(cluster);
    sole.check_loss_is_reported(cluster);
}

/// Odd seeds remove the journal, and even ones restore that of the broker's previous run.
fn missing_journal(cluster: &mut Cluster<'_>) {
    let mut replicated = WrittenRecords::create(cluster, TOPIC, &[1, 2, 3], REPLICATED.configs);
    let mut sole = WrittenRecords::create(cluster, SOLE, &[1], &[]);
    let disk = cluster.disk(&broker(1));
    sole.write(cluster, 5);
    let older = JOURNAL.map(|path| disk.content(Path::new(path)).expect("the broker has a journal"));
    cycle_power(cluster);
    cluster.await_full_isr(LONG);

    replicated.write(cluster, 5);
    sole.write(cluster, 5);
    cut_power(cluster, Crash::PowerLosesAll);
    if cluster.seed() & 1 == 1 {
        cluster.remove_files(&broker(1), Path::new("/data"), |name| name.starts_with("journal."));
    } else {
        for (path, content) in JOURNAL.into_iter().zip(older) {
            disk.corrupt(Path::new(path), |bytes| *bytes = content).expect("the broker has a journal");
        }
    }
    return_damaged(cluster, &replicated, &sole);
}

/// The bits flip in the last entries of two logs, so that only the frames of a third one show that something is missing.
fn corrupt_journal(cluster: &mut Cluster<'_>) {
    let mut replicated = WrittenRecords::create(cluster, TOPIC, &[1, 2, 3], REPLICATED.configs);
    let mut sole = WrittenRecords::create(cluster, SOLE, &[1], &[]);
    let mut later = WrittenRecords::create(cluster, "later", &[1], &[]);
    [&mut replicated, &mut sole, &mut later].into_iter().for_each(|records| records.write(cluster, 5));
    cut_power(cluster, Crash::PowerLosesAll);

    let path = Path::new(JOURNAL[0]);
    let half = cluster.disk(&broker(1)).content(path).expect("the broker has a journal");
    for value in [replicated.last_value(), sole.last_value()] {
        let at = half.windows(value.len()).position(|window| window == value.as_bytes());
        flip_bit(cluster, &broker(1), path, at.expect("the story needs the record in the journal") as u64 * 8);
    }
    return_damaged(cluster, &replicated, &sole);
    assert_eq!(later.first_lost(cluster), None, "rule 1: the intact frames after a corrupt one are not replayed");
}

/// Each start begins a new journal. The power fails in its second, third and fourth half.
fn reused_journal(cluster: &mut Cluster<'_>) {
    let mut sole = WrittenRecords::create(cluster, SOLE, &[1], &[]);
    for full_halves in 1..=3 {
        let count = full_halves * FRAMES_PER_HALF + cluster.rng.below(FRAMES_PER_HALF);
        sole.write(cluster, count);
        cycle_power(cluster);
        sole.check_kept(cluster);
    }
}

/// A segment holds about ten records.
fn new_files(cluster: &mut Cluster<'_>) {
    let mut sole = WrittenRecords::create(cluster, SOLE, &[1], SMALL_SEGMENTS);
    for count_max in [3, 20, 20, 20] {
        let count = 1 + cluster.rng.below(count_max);
        sole.write(cluster, count);
        cycle_power(cluster);
        sole.check_kept(cluster);
    }
}

/// Even seeds tear the unsynced writes of each start.
fn interrupted_replay(cluster: &mut Cluster<'_>) {
    const STEPS_MAX: u64 = 80;
    let crash = if cluster.seed() & 1 == 1 { Crash::PowerLosesAll } else { Crash::PowerTears };
    let mut first = WrittenRecords::create(cluster, SOLE, &[1], &[]);
    let mut second = WrittenRecords::create(cluster, "second", &[1], SMALL_SEGMENTS);
    first.write(cluster, 15);
    second.write(cluster, 15);
    cut_power(cluster, crash);
    restart_except(cluster, &[1]);
    for steps in 0..STEPS_MAX {
        if !interrupt_start(cluster, &broker(1), steps, crash) {
            break;
        }
    }
    restart_except(cluster, &[]);
    first.check_kept(cluster);
    second.check_kept(cluster);
}

/// A file system with copy-on-write needs space to write the same bytes again.
fn full_disk(cluster: &mut Cluster<'_>) {
    let node = broker(1);
    let mut sole = WrittenRecords::create(cluster, SOLE, &[1], &[]);
    sole.write(cluster, 10);
    cluster.kill(&node, Crash::Process);
    cluster.disk(&node).set_fault(Some(Box::new(|operation, path| {
        let fails = matches!(operation, Operation::Write { .. }) && is_sole_segment(path);
        fails.then(|| io::ErrorKind::StorageFull.into())
    })));
    cluster.restart(&node);
    sole.check_kept(cluster);

    cluster.disk(&node).set_fault(None);
    cycle_power(cluster);
    sole.check_kept(cluster);
}

fn is_sole_segment(path: &Path) -> bool {
    path.starts_with("/data/sole-0") && path.extension().is_some_and(|end| end == "log")
}

/// The failed sync discards the segment's unsynced bytes, although the page cache still shows them. Even seeds restart the broker
/// once before the power fails.
fn failed_sync(cluster: &mut Cluster<'_>) {
    let node = broker(1);
    create_assigned(cluster, SOLE, &[1], &[]);
    let load = PartitionLoad::start(cluster, Topic { name: SOLE, replicas: 1, configs: &[], ..REPLICATED }, 1);
    load.until_acknowledged(cluster, 10);

    let mut has_failed = false;
    cluster.allow_stop(&node, true);
    cluster.disk(&node).set_fault(Some(Box::new(move |operation, path| {
        let fails = operation == Operation::Sync && is_sole_segment(path) && !std::mem::replace(&mut has_failed, true);
        fails.then(|| io::Error::other("input/output error"))
    })));
    let enough = 8 * FRAMES_PER_HALF as usize;
    cluster.run_until_so("the broker stops, or reuses its journal", |cluster| {
        !cluster.is_up(&node) || load.history.acknowledged_count() > enough
    });
    load.history.stop.store(true, Ordering::Relaxed);
    cluster.disk(&node).set_fault(None);
    cluster.allow_stop(&node, false);
    if cluster.seed() & 1 == 0 {
        cluster.kill(&node, Crash::Process);
        cluster.restart(&node);
        read_all(cluster, SOLE);
    }

    cycle_power(cluster);
    workload::check(0, &read_all(cluster, SOLE), &load.history);
    load.report_broken(cluster);
    check_no_loss(cluster, SOLE);
}

fn offline_verification(cluster: &mut Cluster<'_>) {
    let node = broker(1);
    let mut sole = WrittenRecords::create(cluster, SOLE, &[1], &[]);
    sole.write(cluster, 10);
    cut_power(cluster, Crash::PowerLosesAll);
    let (records, notes) = verify_offline(cluster, &node);
    assert!(records < 10, "the story needs a record that only the journal has");
    assert!(
        notes.iter().any(|file| file.starts_with("/data/sole-0")),
        "rule 18: `log verify` finds {records} of 10 acknowledged records, and does not mention the journal"
    );

    restart_except(cluster, &[]);
    sole.write(cluster, 10);
    cluster.shut_down(&node, LONG);
    cluster.kill(&node, Crash::PowerLosesAll);
    let (records, notes) = verify_offline(cluster, &node);
    assert!(records >= 20 && notes.is_empty(), "rule 1: a clean shutdown leaves {records} records, and {notes:?}");
    cluster.restart(&node);
    sole.check_kept(cluster);
}

/// Returns the number of records in a broker's segments, and the files whose notes mention the journal.
fn verify_offline(cluster: &Cluster<'_>, node: &str) -> (u64, Vec<PathBuf>) {
    let mut notes = Vec::new();
    let mut collect = |finding| {
        if let Finding::Note { file, what } = finding
            && what.contains("journal")
        {
            notes.push(file);
        }
    };
    let summary = verify::log_dir(&cluster.disk(node), Path::new("/data"), VerifyOptions::default(), &mut collect);
    (summary.expect("the disk works").records, notes)
}
