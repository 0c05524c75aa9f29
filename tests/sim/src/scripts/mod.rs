//! Scripted runs. Each plays one story: a known data loss of another system, or a situation that a rule of
//! `docs/RELIABILITY.md` must withstand. The script fixes the events and their victims, and the seed decides their exact
//! times.
//!
//! The oracles check the same rules as in all other runs, so a script passes on a sound build. `tests/sim/run --bugs` shows
//! that each seeded bug breaks a rule in its script.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use odradek_node::World;
use parking_lot::Mutex;

pub(crate) use self::plain::repeat;
use crate::client::{Client, PartitionView};
use crate::cluster::Cluster;
use crate::report::Report;
use crate::workload::{self, History, Topic};

mod again;
mod balancer;
mod commits;
mod configs;
mod controllers;
mod directories;
mod files;
mod frozen;
mod handovers;
mod healthy;
mod keys;
mod leaders;
mod leadership;
mod liveness;
mod losses;
mod members;
mod membership;
mod mirrors;
mod plain;
mod power;
mod problems;
mod progress;
mod quorums;
mod recoveries;
mod repairs;
mod replication;
mod restores;
mod returns;
mod tiers;
mod transactions;
mod twins;

/// A scripted run.
pub struct Script {
    pub name: &'static str,
    pub about: &'static str,
    controllers: usize,
    brokers: usize,
    settings: &'static [&'static str],
    play: fn(&mut Cluster<'_>),
}

/// All scripts.
pub fn all() -> impl Iterator<Item = &'static Script> {
    let known = [replication::SCRIPTS, losses::SCRIPTS, controllers::SCRIPTS, transactions::SCRIPTS];
    let people = [
        again::SCRIPTS,
        commits::SCRIPTS,
        configs::SCRIPTS,
        directories::SCRIPTS,
        files::SCRIPTS,
        frozen::SCRIPTS,
        handovers::SCRIPTS,
        leaders::SCRIPTS,
        quorums::SCRIPTS,
        liveness::SCRIPTS,
    ];
    let quorum = [membership::SCRIPTS, twins::SCRIPTS, leadership::SCRIPTS, recoveries::SCRIPTS];
    known
        .into_iter()
        .chain(people)
        .chain(quorum)
        .chain([
            tiers::SCRIPTS,
            restores::SCRIPTS,
            mirrors::SCRIPTS,
            balancer::SCRIPTS,
            returns::SCRIPTS,
            repairs::SCRIPTS,
            healthy::SCRIPTS,
            power::SCRIPTS,
            problems::SCRIPTS,
            progress::SCRIPTS,
        ])
        .flatten()
}

impl Script {
    pub fn named(name: &str) -> Option<&'static Script> {
        all().find(|script| script.name == name)
    }

    /// Runs the script once in this process, as [`crate::scenario::Scenario::run`] does.
    pub fn run(&'static self, seed: u64) -> (Report, Vec<String>) {
        // Many stories need a leader that commits records alone. A script or its topic can set a higher minimum.
        let settings = [&["min.insync.replicas=1"][..], self.settings].concat();
        let start = move || Cluster::start(seed, self.controllers, self.brokers, &settings);
        crate::scenario::run(self.name, seed, start, move |cluster| {
            (self.play)(cluster);
            crate::oracle::liveness::check(cluster);
            cluster.history.stop.store(true, Ordering::Relaxed);
        })
    }
}

const LONG: Duration = Duration::from_secs(120);

fn broker(id: i32) -> String {
    format!("broker-{id}")
}

/// Tracks partition 0 of a topic through the metadata of all brokers. A broker that starts or is cut off has outdated
/// metadata. A leader is therefore accepted only with a higher epoch, and a new ISR of the same epoch only from the
/// leader's own broker.
struct PartitionWatcher(Arc<Mutex<Option<PartitionView>>>);

impl PartitionWatcher {
    fn start(cluster: &mut Cluster<'_>, topic: &'static str) -> Self {
        let view = Arc::new(Mutex::new(None::<PartitionView>));
        for host in cluster.bootstrap() {
            let shared = view.clone();
            let history = cluster.history.clone();
            let name = host.0.clone();
            cluster.client(move |world| async move {
                let mut client = Client::new(world.clone(), vec![host]);
                while !history.stops() {
                    let views = client.views(topic).await.unwrap_or_default();
                    if let Some(seen) = views.into_iter().find(|seen| seen.partition == 0) {
                        let mut known = shared.lock();
                        let is_news = known.as_ref().is_none_or(|known| {
                            known.epoch < seen.epoch
                                || (known.epoch == seen.epoch && known.isr != seen.isr && broker(seen.leader) == name)
                        });
                        if is_news {
                            let PartitionView { leader, epoch, isr, .. } = &seen;
                            history.note(format_args!("{topic}-0 is led by {leader} in epoch {epoch}, isr {isr:?}"));
                            *known = Some(seen);
                        }
                    }
                    world.sleep(Duration::from_millis(5)).await;
                }
            });
        }
        Self(view)
    }

    fn view(&self) -> Option<PartitionView> {
        self.0.lock().clone()
    }

    /// Waits until the partition fulfils a condition.
    fn until(&self, cluster: &mut Cluster<'_>, what: &str, is_so: impl Fn(&PartitionView) -> bool) -> PartitionView {
        cluster.run_until(what, LONG, |_| self.view().is_some_and(|view| is_so(&view)));
        self.view().expect("it was seen")
    }

    /// Waits for a leader that is not in `old`.
    fn until_led_by_another(&self, cluster: &mut Cluster<'_>, old: &[i32]) -> PartitionView {
        self.until(cluster, "another broker leads", |view| view.leader >= 0 && !old.contains(&view.leader))
    }

    fn until_led_by(&self, cluster: &mut Cluster<'_>, leader: i32) -> PartitionView {
        self.until(cluster, "the broker leads", |view| view.leader == leader)
    }

    fn until_in_sync(&self, cluster: &mut Cluster<'_>, replicas: usize) -> PartitionView {
        self.until(cluster, "every replica is in sync", |view| view.leader >= 0 && view.isr.len() == replicas)
    }
}

/// Idempotent producers of one partition, with the records that were acknowledged to them.
struct PartitionLoad {
    topic: Topic,
    history: Arc<History>,
}

impl PartitionLoad {
    fn start(cluster: &mut Cluster<'_>, topic: Topic, producers: usize) -> Self {
        Self::start_as(cluster, topic, 0..producers)
    }

    /// The producers' numbers must be unique in the run.
    fn start_as(cluster: &mut Cluster<'_>, topic: Topic, producers: std::ops::Range<usize>) -> Self {
        let history = Arc::new(History::default());
        let hosts = cluster.bootstrap();
        let shared = history.clone();
        cluster.client(move |world| workload::create_topic(world, hosts, topic, shared));
        for producer in producers {
            let hosts = cluster.bootstrap();
            let shared = history.clone();
            cluster.client(move |world| workload::produce(world, hosts, topic, 0, producer, shared));
        }
        Self { topic, history }
    }

    /// Waits until this number of further records is acknowledged.
    fn until_acknowledged(&self, cluster: &mut Cluster<'_>, more: usize) {
        let before = self.history.acknowledged_count();
        let what = format!("{more} more records of {} are acknowledged", self.topic.name);
        cluster.run_until(&what, LONG, |_| {
            self.history.acknowledged_count() >= before + more || !self.broken().is_empty()
        });
        self.report_broken(cluster);
    }

    fn broken(&self) -> Vec<String> {
        self.history.broken.lock().clone()
    }

    fn report_broken(&self, cluster: &mut Cluster<'_>) {
        self.broken().into_iter().for_each(|rule| cluster.history.broken(rule));
        cluster.run_for(Duration::from_millis(2));
    }

    /// Stops the producers. Then checks rule 1 with the partition's records, and rule 2 with its replicas.
    fn finish(self, cluster: &mut Cluster<'_>) {
        self.history.stop.store(true, Ordering::Relaxed);
        cluster.run_for(Duration::from_secs(10));
        let records = read_all(cluster, self.topic.name);
        workload::check(0, &records, &self.history);
        self.report_broken(cluster);
        replicas_agree(cluster, self.topic.name, 0);
        let mut acknowledged = std::mem::take(&mut *self.history.acknowledged.lock());
        let checked = self.history.checked.load(Ordering::Relaxed);
        cluster.history.checked.fetch_add(checked, Ordering::Relaxed);
        cluster.history.acknowledged.lock().append(&mut acknowledged);
        cluster.history.stop.store(true, Ordering::Relaxed);
    }
}

/// Reads partition 0 to its end.
fn read_all(cluster: &mut Cluster<'_>, topic: &'static str) -> Vec<(i64, Vec<u8>)> {
    let hosts = cluster.bootstrap();
    let read = ask(cluster, "the partition is read to its end", move |world| async move {
        workload::read_all(&world, hosts, topic, 0, Duration::from_secs(90)).await
    });
    read.unwrap_or_else(|| panic!("liveness: {topic}-0 cannot be read in the end"))
}

/// Checks rule 2 within a bound: a connection that has lost a message is given up after `replica.socket.timeout.ms`.
fn replicas_agree(cluster: &mut Cluster<'_>, topic: &str, log_start: i64) {
    let mut seconds = 0;
    while !cluster.replicas_agree(topic, 0, log_start) {
        assert!(seconds < 60, "rule 2: the replicas of {topic}-0 differ");
        cluster.run_for(Duration::from_secs(1));
        seconds += 1;
    }
}

/// Runs a client to its end, and returns its result.
pub(crate) fn ask<T: 'static, F>(cluster: &mut Cluster<'_>, what: &str, client: impl FnOnce(World) -> F + 'static) -> T
where
    F: Future<Output = T> + 'static,
{
    let answer = Arc::new(Mutex::new(None));
    let done = Arc::new(AtomicBool::new(false));
    let slot = answer.clone();
    let finished = done.clone();
    cluster.client(move |world| async move {
        let answer = client(world).await;
        *slot.lock() = Some(answer);
        finished.store(true, Ordering::Relaxed);
    });
    cluster.run_until(what, LONG, |_| done.load(Ordering::Relaxed));
    let answer = answer.lock().take();
    answer.expect("the client has answered")
}

/// All of `ids` except `but`.
fn others(ids: impl IntoIterator<Item = i32>, but: &[i32]) -> Vec<i32> {
    ids.into_iter().filter(|id| !but.contains(id)).collect()
}

/// Descriptions by name.
type Table = BTreeMap<String, String>;
