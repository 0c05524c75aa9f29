//! An operator who errs. The seed draws the mistakes, and combines them with each other and with faults: brokers stay down, copies
//! stay on the shelf, and clones keep retrying while the next mistakes are made.
//!
//! [`Conservation`] judges the records, and `commands` compares each preview with its command. `mirrors` is the same operator with two
//! clusters.

mod commands;
pub mod mirrors;
mod store;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use odradek_common::fs::write_file_atomically;
use odradek_common::meta_properties;
use odradek_common::rng::Rng;
use odradek_common::time::Timestamp;
use odradek_test_disks::{Crash, MemFs};

use crate::client::{BatchOptions, RecordToSend};
use crate::cluster::{Cluster, Shape};
use crate::faults::{self, Fault, HEALING_MAX};
use crate::oracle::balance::until_still;
use crate::oracle::conservation::Conservation;
use crate::workload::JobContext;

/// Each has one partition: its name, its first replicas, and its `min.insync.replicas`.
const TOPICS: [(&str, &[i32], &str); 5] = [
    ("strict", &[1, 2, 3], "2"),
    ("lax", &[2, 3, 4], "1"),
    ("pair", &[3, 4], "1"),
    ("single", &[1], "1"),
    ("other-single", &[4], "1"),
];

/// None of them destroys a record.
const FAULTS: &[Fault] = &[
    Fault::KillController,
    Fault::PowerOffController,
    Fault::LoseMajorityOfControllers,
    Fault::PartBrokerAndController,
    Fault::PartBrokers,
    Fault::PauseBroker,
    Fault::PauseController,
    Fault::LonelyController,
    Fault::HoldMessages,
    Fault::TwinController,
    Fault::OutdatedController,
];

type Mistake = fn(&mut ErringOperator, &mut Cluster<'_>);

/// With the weight of each.
const REPERTOIRE: &[(u64, &str, Mistake)] = &[
    (3, "snapshot of brokers", ErringOperator::take_snapshots),
    (4, "snapshot put back", ErringOperator::put_back),
    (2, "clone of a broker", ErringOperator::start_clone),
    (1, "emptied disk", ErringOperator::empty_disks),
    (1, "loss of power", |operator, cluster| operator.lose_page_caches(cluster, Crash::PowerTears)),
    (1, "remount", |operator, cluster| operator.lose_page_caches(cluster, Crash::Remount)),
    (2, "brokers stopped", ErringOperator::stop_some),
    (3, "brokers started", ErringOperator::start_some),
    (2, "unclean election", commands::elect_unclean),
    (1, "decommission", commands::decommission),
    (2, "move", commands::reassign),
    (1, "changed config", commands::change_config),
    (1, "deletion or restoration", commands::delete_or_restore),
    (1, "deleted records", commands::delete_records),
    (4, "fault", ErringOperator::meet_faults),
];

/// Added for tiered topics.
const STORE_REPERTOIRE: &[(u64, &str, Mistake)] = &[
    (4, "store unmounted or mounted", store::toggle_mount),
    (5, "objects expired", store::expire_objects),
    (2, "store copied", store::copy),
    (2, "store taken over", store::take_over),
];
const TIERED: &[(&str, &str)] = &[("remote.storage.enable", "true"), ("local.retention.ms", "4000")];

struct ErringOperator {
    records: Rc<Conservation>,
    snapshots: BTreeMap<String, MemFs>,
    /// By the original's name.
    clones: BTreeMap<String, String>,
}

pub fn run(cluster: &mut Cluster<'_>) {
    play(cluster, Rc::default(), REPERTOIRE, &[]);
}

pub fn run_with_balancer(cluster: &mut Cluster<'_>) {
    let records = Rc::<Conservation>::default();
    TOPICS.iter().for_each(|(topic, ..)| records.note_move(topic));
    play(cluster, records.clone(), REPERTOIRE, &[]);
    let done = crate::mixes::ask(cluster, |context| vec![Box::pin(until_still(context))]);
    cluster.run_until("the balancer rests", Duration::from_secs(200), |_| done.load(Ordering::Relaxed));
    records.check_disks(cluster);
}

/// Its deleted topics can be restored until the end.
pub fn tiered_cluster(seed: u64, shape: Shape, settings: &[&str]) -> Cluster<'static> {
    Cluster::tiered(seed, shape, &[settings, &["odradek.topic.undelete.ms=86400000"]].concat())
}

pub fn run_with_store(cluster: &mut Cluster<'_>) {
    play(cluster, Rc::default(), &[REPERTOIRE, STORE_REPERTOIRE].concat(), TIERED);
}

fn play(
    cluster: &mut Cluster<'_>,
    records: Rc<Conservation>,
    repertoire: &[(u64, &str, Mistake)],
    configs: &'static [(&str, &str)],
) {
    let mut operator = ErringOperator { records, snapshots: BTreeMap::new(), clones: BTreeMap::new() };
    commands::create_topics(cluster, configs);
    for (topic, ..) in TOPICS {
        let bootstrap = cluster.bootstrap();
        let history = cluster.history.clone();
        let records = operator.records.clone();
        cluster.client(move |world| produce(JobContext { world, bootstrap, history }, topic, records));
    }
    cluster.run_for(Duration::from_secs(2));
    for _ in 0..6 + cluster.rng.below(12) {
        draw_turn(cluster, repertoire)(&mut operator, cluster);
        let pause = if cluster.rng.below(4) == 0 { 200 } else { 6_000 };
        let pause = Duration::from_millis(cluster.rng.below(pause));
        cluster.run_for(pause);
        operator.restart_clones(cluster);
    }
    operator.repair(cluster);
    operator.records.judge(cluster, TOPICS.map(|(topic, ..)| topic));
}

/// Each entry has its weight and its name.
fn draw_turn<T: Copy>(cluster: &mut Cluster<'_>, repertoire: &[(u64, &str, T)]) -> T {
    let turns = repertoire.iter().flat_map(|entry| std::iter::repeat_n(entry, entry.0 as usize));
    let (_, name, turn) = *draw(cluster, &Vec::from_iter(turns));
    cluster.note(format_args!("the operator's turn: {name}"));
    cluster.count_fault(name);
    turn
}

fn draw<T: Clone>(cluster: &mut Cluster<'_>, choices: &[T]) -> T {
    choices[cluster.rng.below(choices.len() as u64) as usize].clone()
}

/// One, some or all of `all`.
fn draw_some(cluster: &mut Cluster<'_>, mut all: Vec<String>) -> Vec<String> {
    match cluster.rng.below(4) {
        _ if all.is_empty() => {}
        0 => {}
        1 => all.retain(|_| cluster.rng.below(2) == 0),
        _ => all = vec![draw(cluster, &all)],
    }
    all
}

fn brokers(cluster: &Cluster<'_>) -> Vec<String> {
    cluster.original_node_names("broker-")
}

fn stop(cluster: &mut Cluster<'_>, names: &[String]) {
    let is_planned = cluster.rng.below(3) == 0;
    for name in Vec::from_iter(names.iter().filter(|name| cluster.is_up(name))) {
        if is_planned {
            cluster.shut_down(name, Duration::from_secs(10));
        } else {
            cluster.kill(name, Crash::Process);
        }
    }
}

/// Starts those that are down, at once or one by one.
fn start(cluster: &mut Cluster<'_>, mut names: Vec<String>) {
    names.retain(|name| !cluster.is_up(name));
    let gap_ms = draw(cluster, &[1, 1, 3_000]);
    while !names.is_empty() {
        let next = cluster.rng.below(names.len() as u64) as usize;
        cluster.restart(&names.swap_remove(next));
        let gap = Duration::from_millis(cluster.rng.below(gap_ms));
        cluster.run_for(gap);
    }
}

/// Gives each `meta.properties` a new modification time, as `cp -r` does. The node installs its own clock when it starts.
fn renew_format_times(disk: &MemFs, now: Duration) {
    disk.set_clock(move || Some(Timestamp(now.as_millis() as i64)));
    for path in disk.files().iter().filter(|path| path.ends_with(meta_properties::FILE_NAME)) {
        let content = disk.content(path).expect("the file is listed");
        write_file_atomically(disk, path, &content).expect("the disk works");
    }
}

impl ErringOperator {
    fn take_snapshots(&mut self, cluster: &mut Cluster<'_>) {
        let names = draw_some(cluster, brokers(cluster));
        let stops_them = cluster.rng.below(3) == 0;
        if stops_them {
            stop(cluster, &names);
        }
        cluster.note(format_args!("{names:?} are copied"));
        self.snapshots.extend(names.iter().map(|name| (name.clone(), cluster.disk(name).copy())));
        if stops_them {
            start(cluster, names);
        }
    }

    fn put_back(&mut self, cluster: &mut Cluster<'_>) {
        if self.snapshots.is_empty() {
            return self.take_snapshots(cluster);
        }
        let names = draw_some(cluster, self.snapshots.keys().cloned().collect());
        let is_volume = cluster.rng.below(2) == 0;
        self.harm(cluster, &names, |this, cluster, name| {
            if is_volume {
                cluster.note(format_args!("{name} is rolled back to a snapshot of its volume"));
                this.records.note_rollback(name, &cluster.disk(name), &this.snapshots[name]);
                cluster.disk(name).put_back(&this.snapshots[name]);
            } else {
                cluster.note(format_args!("{name} is put back from a copy of its files"));
                cluster.disk(name).put_back(&this.snapshots[name]);
                renew_format_times(&cluster.disk(name), cluster.elapsed());
            }
        });
    }

    fn empty_disks(&mut self, cluster: &mut Cluster<'_>) {
        let names = draw_some(cluster, brokers(cluster));
        self.harm(cluster, &names, |_, cluster, name| cluster.replace_disk(name));
    }

    fn lose_page_caches(&mut self, cluster: &mut Cluster<'_>, crash: Crash) {
        let mut names = draw_some(cluster, brokers(cluster));
        names.retain(|name| cluster.is_up(name));
        self.records.check_disks(cluster);
        names.iter().for_each(|name| cluster.kill(name, crash));
        self.records.note_destruction(cluster, &names);
        start(cluster, names);
        // They recover their logs before the next act.
        cluster.run_for(Duration::from_secs(1));
    }

    /// Stops these brokers, or all brokers, or all nodes. Then changes the disks of these, and starts most of what is down.
    fn harm(&mut self, cluster: &mut Cluster<'_>, names: &[String], change: impl Fn(&Self, &mut Cluster<'_>, &str)) {
        let stopped = match cluster.rng.below(3) {
            0 => names.to_vec(),
            1 => brokers(cluster),
            _ => [brokers(cluster), cluster.original_node_names("controller-")].concat(),
        };
        stop(cluster, &stopped);
        self.records.check_disks(cluster);
        names.iter().for_each(|name| change(self, cluster, name));
        self.records.note_destruction(cluster, &[]);
        start(cluster, cluster.original_node_names("controller-"));
        let started = stopped.into_iter().filter(|_| cluster.rng.below(8) != 0).collect();
        start(cluster, started);
    }

    /// A clone that starts while its original is down cannot be told from a broker that has moved.
    fn start_clone(&mut self, cluster: &mut Cluster<'_>) {
        let original = draw(cluster, &brokers(cluster));
        if self.clones.contains_key(&original) || !commands::settle_as_serving(cluster, &original) {
            return;
        }
        let clone = cluster.start_twin(&original, None);
        self.clones.insert(original, clone);
        cluster.run_for(Duration::from_secs(8));
    }

    /// As a service manager does.
    fn restart_clones(&self, cluster: &mut Cluster<'_>) {
        let ended = Vec::from_iter(self.clones.values().filter(|clone| !cluster.is_up(clone)));
        ended.into_iter().for_each(|clone| cluster.restart(clone));
    }

    fn end_clone_of(&mut self, cluster: &mut Cluster<'_>, original: &str) {
        self.clones.remove(original).inspect(|clone| cluster.kill(clone, Crash::Process));
    }

    fn stop_some(&mut self, cluster: &mut Cluster<'_>) {
        let names = draw_some(cluster, brokers(cluster));
        stop(cluster, &names);
    }

    fn start_some(&mut self, cluster: &mut Cluster<'_>) {
        let mut down = brokers(cluster);
        down.retain(|name| !cluster.is_up(name) && cluster.rng.below(3) != 0);
        start(cluster, down);
    }

    fn meet_faults(&mut self, cluster: &mut Cluster<'_>) {
        let count = 1 + cluster.rng.below(2) as usize;
        faults::overlap(cluster, FAULTS, count);
    }

    /// Starts everything and takes back what can be taken back. The cluster has to do the rest.
    fn repair(&mut self, cluster: &mut Cluster<'_>) {
        cluster.note("the operator stops erring");
        cluster.store.set_mounted(true);
        brokers(cluster).iter().for_each(|name| self.end_clone_of(cluster, name));
        commands::recommission_all(cluster);
        cluster.run_for(Duration::from_secs(5));
        start(cluster, brokers(cluster));
        cluster.run_for(Duration::from_secs(5));
        commands::restore_all(self, cluster);
        cluster.await_full_isr(HEALING_MAX);
        for (topic, ..) in TOPICS {
            let before = self.records.count_of(topic);
            let what = format!("{topic} takes records again");
            cluster.run_until(&what, HEALING_MAX, |_| self.records.count_of(topic) > before);
        }
        cluster.history.stop.store(true, Ordering::Relaxed);
        cluster.run_for(Duration::from_secs(10));
    }
}

async fn produce(context: JobContext, topic: &'static str, records: Rc<Conservation>) {
    let mut client = context.client();
    while !context.history.stops() {
        let (number, value) = records.next_value();
        let batch = BatchOptions { acks: -1, records: vec![RecordToSend::of_value(value)], ..Default::default() };
        let sent_ms = context.world.timestamp().0;
        match client.send(topic, 0, &batch).await {
            Ok(offset) => records.acknowledge(&context.history, topic, offset, (number, sent_ms)),
            Err(_) => drop(client.refresh(topic).await),
        }
        context.world.sleep(Duration::from_millis(50 + context.below(150))).await;
    }
}
