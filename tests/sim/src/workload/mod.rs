//! Clients that use a cluster during faults, one module per workload, and the code that they share. Each workload records
//! what the cluster acknowledged, and gives its verdict when the faults are over.
//!
//! - `produce`: idempotent producers with acks=all, and readers: rules 1 to 4 of `docs/RELIABILITY.md`.
//! - `plain`: producers without identity, with every acks.
//! - `groups`: members of a classic group. `consumers`: members of a group of the newer protocol (KIP-848).
//! - `queues`: members of a share group, with dead letters and delays. `handovers`: changes leaders often.
//! - `transactions`: transactional producers. `pipeline`: transactions that read one topic and write another.
//! - `admin`: creates, grows, configures and deletes topics. `recreated`: produces to topics that are deleted and created
//!   again. `early`: pipelines batches into partitions while they are created.
//! - `lives`: produces and commits to a topic that is created again at once. `settings`: changes configs of every level,
//!   beside a topic whose records are kept for ever.
//! - `epochs`: raises the epochs of coordinators. `steady`: creates topics beside many idle ones. `greedy`: floods
//!   brokers with fetches.
//! - `keyed`: compaction. `aging`: retention. `moves`: reassignments and elections. `relocations`: moves between log
//!   directories.
//! - `store_faults`: makes the object store fail in one way after the other.
//! - `restores`: restores a backup, and takes new ones.
//! - `schemas`: clients of the schema registry.
//! - `access`: an allowed user, a denied one, and one with a quota.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use odradek_common::rng::Rng;
use odradek_node::World;
use parking_lot::Mutex;

use crate::client::{Client, FetchPosition, FetchedRecord, Producer};

pub mod access;
pub mod admin;
pub mod aging;
pub mod consumers;
pub mod early;
pub mod epochs;
pub mod greedy;
pub mod groups;
pub mod handovers;
pub mod keyed;
pub mod lives;
pub mod moves;
pub mod pipeline;
pub mod plain;
pub mod produce;
pub mod queues;
pub mod recreated;
pub mod relocations;
pub mod restores;
pub mod schemas;
pub mod settings;
pub mod steady;
pub mod store_faults;
pub mod transactions;

pub use produce::{check, create_topic, lost, produce, read_all, watch};

/// A task of a client.
pub type Job = Pin<Box<dyn Future<Output = ()>>>;

/// The surroundings of a job: its host, the brokers' addresses, and the run's history.
#[derive(Clone)]
pub struct JobContext {
    pub world: World,
    pub bootstrap: Vec<(String, u16)>,
    pub history: Arc<History>,
}

impl JobContext {
    pub fn client(&self) -> Client {
        Client::new(self.world.clone(), self.bootstrap.clone())
    }

    pub async fn pause(&self) {
        self.world.sleep(RETRY_PAUSE).await;
    }

    /// Requests an id for an idempotent producer until it gets one. `None`: the run ended first.
    pub async fn producer(&self, client: &mut Client) -> Option<Producer> {
        while !self.history.stops() {
            if let Ok(producer) = client.init_producer().await {
                return Some(producer);
            }
            self.pause().await;
        }
        None
    }

    /// Reads a whole partition after the last fault. A partition that cannot be read breaks a rule.
    pub async fn read_in_the_end(
        &self,
        client: &mut Client,
        topic: &str,
        partition: i32,
        from: FetchPosition,
    ) -> Option<Vec<FetchedRecord>> {
        let records = client.read_to_end(topic, partition, from, END_TIMEOUT).await;
        if records.is_none() {
            self.history.broken(format!("liveness: {topic}-{partition} cannot be read in the end"));
        }
        records
    }

    /// A random number below `limit`, which must not be 0.
    pub fn below(&self, limit: u64) -> u64 {
        self.world.rng().below(limit)
    }
}

/// A workload, or an oracle that watches the whole run.
pub trait Workload {
    /// The jobs. All of them end after [`History::stop`] is set.
    fn jobs(self: Rc<Self>, context: &JobContext) -> Vec<Job>;

    /// The final checks, when the faults are over, the jobs have ended and the cluster serves everything again.
    fn verdict(self: Rc<Self>, context: JobContext) -> Job;
}

/// A topic of a run, and the acks of its producers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Topic {
    pub name: &'static str,
    pub partitions: i32,
    pub replicas: i16,
    pub acks: i16,
    pub configs: &'static [(&'static str, &'static str)],
}

/// One acknowledged record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AcknowledgedRecord {
    pub producer: usize,
    /// Counts the producer's records from 0.
    pub number: u64,
    pub partition: i32,
    pub offset: i64,
}

/// The state that all clients of a run share.
#[derive(Default)]
pub struct History {
    /// The controllers have another history than the brokers, so their metadata proves nothing.
    pub has_other_history: AtomicBool,
    pub acknowledged: Mutex<Vec<AcknowledgedRecord>>,
    /// The broken rules, in the order of their detection.
    pub broken: Mutex<Vec<String>>,
    /// One line per event, with its simulated time. Equal seeds have equal traces.
    pub trace: Mutex<Vec<String>>,
    pub stop: AtomicBool,
    /// The last fault is over: workloads stop moving partitions and members around.
    pub calm: AtomicBool,
    /// The time of the last success of each client, by the client's name.
    pub progress: Mutex<BTreeMap<String, Duration>>,
    /// Brokers that an operator decommissions. Such a broker stops by itself when it is unregistered.
    pub leaving: Mutex<BTreeSet<String>>,
    /// Brokers of `leaving` that have stopped, until they are started again.
    pub left: Mutex<BTreeSet<String>>,
    /// Topics of the workloads that are never compacted.
    pub plain_topics: Mutex<BTreeSet<&'static str>>,
    /// Records that an oracle compared.
    pub checked: AtomicU64,
    /// Number of operations of the workloads and oracles, by name.
    pub work: Mutex<BTreeMap<String, u64>>,
}

impl History {
    pub fn note(&self, event: impl std::fmt::Display) {
        self.note_at(turmoil::sim_elapsed().unwrap_or_default(), event);
    }

    /// Like `note`, from outside of every host.
    pub fn note_at(&self, at: Duration, event: impl std::fmt::Display) {
        self.trace.lock().push(format!("{:>9.3} {event}", at.as_secs_f64()));
    }

    pub fn broken(&self, rule: impl Into<String>) {
        let rule = rule.into();
        self.note(format_args!("BROKEN {rule}"));
        self.broken.lock().push(rule);
    }

    pub fn count_work(&self, name: &str) {
        *self.work.lock().entry(name.to_owned()).or_default() += 1;
    }

    pub fn count_work_by(&self, name: &str, count: u64) {
        if count > 0 {
            *self.work.lock().entry(name.to_owned()).or_default() += count;
        }
    }

    /// Adds to the number of records that an oracle compared.
    pub fn count_checked(&self, count: u64) {
        self.checked.fetch_add(count, Ordering::Relaxed);
    }

    /// Takes the events, counts and broken rules out of another history.
    pub(crate) fn absorb(&self, branch: &History) {
        self.trace.lock().append(&mut branch.trace.lock());
        self.broken.lock().append(&mut branch.broken.lock());
        self.count_checked(branch.checked.swap(0, Ordering::Relaxed));
        while let Some((name, count)) = branch.work.lock().pop_first() {
            self.count_work_by(&name, count);
        }
    }

    pub fn stops(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// Whether workloads have to stop moving partitions and members around.
    pub fn is_calm(&self) -> bool {
        self.calm.load(Ordering::Relaxed) || self.stops()
    }

    /// Registers a client that has to make progress after the last fault.
    pub fn expects(&self, who: impl Into<String>) {
        self.progress.lock().entry(who.into()).or_default();
    }

    /// Records a success of a client.
    pub fn progressed(&self, who: impl Into<String>) {
        self.progress.lock().insert(who.into(), turmoil::sim_elapsed().unwrap_or_default());
    }

    pub fn acknowledged_count(&self) -> usize {
        self.acknowledged.lock().len()
    }
}

/// Time limit for reading a whole partition when the faults are over.
const END_TIMEOUT: Duration = Duration::from_secs(60);

/// The number that a value begins with.
fn leading_number(value: Option<&[u8]>) -> Option<u64> {
    std::str::from_utf8(value?).ok()?.split(' ').next()?.parse().ok()
}

/// Pause before a request is sent again.
pub const RETRY_PAUSE: Duration = Duration::from_millis(50);
