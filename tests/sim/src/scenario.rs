//! Scenarios: whole runs with a cluster, workloads, faults and checks. The scenario and the seed determine the run.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering;

use crate::bad_days;
use crate::cluster::{Cluster, Shape};
use crate::entropy::on_seeded_thread;
use crate::links::NodeLinks;
use crate::mixes;
use crate::oracle::balance::balancing_cluster;
use crate::oracle::{healthy, readings, replicas};
use crate::report::{Report, hash_lines};

/// A kind of run.
pub struct Scenario {
    pub name: &'static str,
    pub about: &'static str,
    brokers: usize,
    start: fn(u64, Shape, &[&str]) -> Cluster<'static>,
    run: fn(&mut Cluster<'_>),
}

/// All scenarios. `scripts::all` lists the scripted runs.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "produce",
        about: "producers of every acks, with and without identity",
        brokers: 3,
        start: Cluster::sometimes_caching,
        run: mixes::produce,
    },
    Scenario {
        name: "admin",
        about: "topics made, grown, configured, deleted, made again",
        brokers: 3,
        start: Cluster::of_shape,
        run: mixes::admin,
    },
    Scenario {
        name: "groups",
        about: "members of a group come, go and vanish",
        brokers: 3,
        start: Cluster::sometimes_caching,
        run: mixes::groups,
    },
    Scenario {
        name: "queues",
        about: "members of share groups accept, release, reject and vanish, with dead letters and delays",
        brokers: 3,
        start: Cluster::tiered,
        run: mixes::queues,
    },
    Scenario {
        name: "transactions",
        about: "transactional producers, and from topic to topic exactly once",
        brokers: 3,
        start: Cluster::sometimes_caching,
        run: mixes::transactions,
    },
    Scenario {
        name: "late-requests",
        about: "requests of every API arrive late, on connections that their senders have abandoned",
        brokers: 3,
        start: Cluster::tiered,
        run: mixes::late_requests,
    },
    Scenario {
        name: "power",
        about: "all nodes lose power at once, also during their start, under one kind of workload for each seed",
        brokers: 3,
        start: crate::registry::tiered_cluster,
        run: mixes::power,
    },
    Scenario {
        name: "storage",
        about: "compaction and retention of small segments, and brokers that stay away for long",
        brokers: 3,
        start: Cluster::sometimes_caching,
        run: mixes::storage,
    },
    Scenario {
        name: "repair",
        about: "closed files of any replicas are damaged during moves, compaction, uploads and repairs",
        brokers: 4,
        start: Cluster::tiered,
        run: mixes::repair,
    },
    Scenario {
        name: "moves",
        about: "reassignments, elections, a decommission",
        brokers: 4,
        start: Cluster::sometimes_caching,
        run: mixes::moves,
    },
    Scenario {
        name: "balance",
        about: "the balancer acts on all goals, with waits that are shorter than the faults",
        brokers: 4,
        start: balancing_cluster,
        run: mixes::balance,
    },
    Scenario {
        name: "people",
        about: "operators at work: topics made again, configs of every level, logs moved, and files changed by hand",
        brokers: 3,
        start: Cluster::sometimes_caching,
        run: mixes::people,
    },
    Scenario {
        name: "secure",
        about: "TLS, SASL, ACLs and a quota, while the certificates expire and are renewed",
        brokers: 3,
        start: Cluster::secured,
        run: mixes::secure,
    },
    Scenario {
        name: "quorum",
        about: "controllers are added, removed, replaced and moved, and get new disks",
        brokers: 3,
        start: Cluster::of_shape,
        run: mixes::quorum,
    },
    Scenario {
        name: "recovery",
        about: "the majority of the controllers is lost for good, and a new quorum grows from the survivor",
        brokers: 3,
        start: Cluster::of_shape,
        run: mixes::recovery,
    },
    Scenario {
        name: "history",
        about: "all controllers are put back or lose their disks, or an old majority returns during a recovery",
        brokers: 3,
        start: Cluster::of_shape,
        run: mixes::history,
    },
    Scenario {
        name: "restore",
        about: "a backup is restored piece by piece, and new backups are compared with it",
        brokers: 3,
        start: Cluster::of_shape,
        run: mixes::restore,
    },
    Scenario {
        name: "tiered",
        about: "tiered topics with transactions and retention, and a store that fails in every way",
        brokers: 3,
        start: Cluster::tiered,
        run: mixes::tiered,
    },
    Scenario {
        name: "all",
        about: "some of everything, as the seed draws it",
        brokers: 4,
        start: Cluster::sometimes_caching,
        run: mixes::all,
    },
    Scenario {
        name: "bad-days",
        about: "faults of all kinds, up to three at once, with and without write caching",
        brokers: 3,
        start: Cluster::of_shape,
        run: bad_days::run,
    },
    Scenario {
        name: "erring",
        about: "an operator combines snapshots, clones, emptied disks, unclean elections, moves and deletions with faults",
        brokers: 4,
        start: Cluster::of_shape,
        run: crate::erring::run,
    },
    Scenario {
        name: "erring-store",
        about: "the same with tiered topics, whose store is also unmounted, expired, copied and taken over",
        brokers: 4,
        start: crate::erring::tiered_cluster,
        run: crate::erring::run_with_store,
    },
    Scenario {
        name: "erring-balance",
        about: "the same while the balancer acts on all goals",
        brokers: 4,
        start: balancing_cluster,
        run: crate::erring::run_with_balancer,
    },
    Scenario {
        name: "erring-mirror",
        about: "an operator pauses mirrors, and promotes, fails over and reverses them topic by topic",
        brokers: 3,
        start: Cluster::of_shape,
        run: crate::erring::mirrors::run,
    },
    Scenario {
        name: "mirror",
        about: "two clusters: a mirror is promoted or fails over, is reversed, and takes the clients back",
        brokers: 3,
        start: Cluster::of_shape,
        run: crate::mirroring::run,
    },
    Scenario {
        name: "registry",
        about: "schemas are registered and deleted at all brokers, compacted, and restored from the store",
        brokers: 3,
        start: crate::registry::tiered_cluster,
        run: crate::registry::run,
    },
    Scenario {
        name: "registry-mirror",
        about: "the schema registry moves to a standby and back, by promotion or failover",
        brokers: 3,
        start: crate::registry::cluster,
        run: crate::registry::run_with_mirror,
    },
];

impl Scenario {
    /// The scenario of that name.
    pub fn named(name: &str) -> Option<&'static Scenario> {
        SCENARIOS.iter().find(|scenario| scenario.name == name)
    }

    /// Runs the scenario once in this process, and returns the report and the trace. A broken rule, a panic of any task
    /// or a failed node ends the run and is in the report.
    pub fn run(&'static self, seed: u64) -> (Report, Vec<String>) {
        let shape = Shape { brokers: self.brokers, ..Shape::drawn(seed) };
        let start = move || {
            let mut cluster = (self.start)(seed, shape, mixes::SETTINGS);
            cluster.set_links(NodeLinks::drawn(self.name, seed));
            cluster
        };
        run(self.name, seed, start, self.run)
    }
}

/// Like [`Scenario::run`], with a cluster that `start` creates and a run that `play` defines.
pub(crate) fn run(
    name: &'static str,
    seed: u64,
    start: impl FnOnce() -> Cluster<'static> + Send + 'static,
    play: impl FnOnce(&mut Cluster<'_>) + Send + 'static,
) -> (Report, Vec<String>) {
    // RUST_LOG=debug shows the logs of the nodes. Without it, there is only the trace.
    if std::env::var_os("RUST_LOG").is_some() {
        odradek_node::log::init();
    }
    on_seeded_thread(seed, move || {
        let _listener = healthy::start();
        let mut cluster = start();
        let history = cluster.history.clone();
        let outcome = catch_unwind(AssertUnwindSafe(|| {
            play(&mut cluster);
            for site in cluster.sites() {
                cluster.at(site, readings::check_all);
                cluster.at(site, replicas::check_intact);
            }
        }));
        let broken = outcome.err().map(|panic| {
            let text = panic.downcast_ref::<String>().cloned();
            text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned())).unwrap_or_default()
        });
        let trace = history.trace.lock().clone();
        let report = Report {
            scenario: name.to_owned(),
            seed,
            simulated_ms: cluster.elapsed().as_millis() as u64,
            faults: cluster.faults.clone(),
            acknowledged: history.acknowledged_count() as u64,
            checked: history.checked.load(Ordering::Relaxed),
            work: history.work.lock().clone(),
            events: trace.len() as u64,
            trace_hash: hash_lines(&trace),
            broken,
        };
        (report, trace)
    })
}
