//! The runs with a schema registry (rule 21). `workload::schemas` has their clients and checks each answer. This module brings
//! about the events after which a registry could give an id a second time: compaction with a restart, a restore, and a failover.

use std::rc::Rc;
use std::time::Duration;

use odradek_common::rng::Rng;
use odradek_test_disks::Crash;
use serde_json::json;

use crate::client::{Client, LATEST};
use crate::cluster::{Cluster, Shape, Site};
use crate::faults::{self, Fault, HEALING_MAX};
use crate::mirroring::{SiteClients, operator, perform};
use crate::mixes::{self, compare_replicas, topic};
use crate::oracle::restore;
use crate::scripts::repeat;
use crate::store;
use crate::workload::schemas::{LISTENER, RegistryCall, Schemas};
use crate::workload::{JobContext, Topic};

pub const SCHEMAS: Topic = Topic { partitions: 1, ..topic("_schemas", -1, &[("cleanup.policy", "compact")]) };
const QUICK_COMPACTION: [(&str, &str); 2] = [("internal.segment.bytes", "3000"), ("min.cleanable.dirty.ratio", "0.01")];
/// Not for a mirror's source: a copy that a fault keeps away for longer has to stop, as it may have missed a tombstone.
const BRIEF_TOMBSTONES: (&str, &str) = ("delete.retention.ms", "3000");

pub fn cluster(seed: u64, shape: Shape, settings: &[&str]) -> Cluster<'static> {
    Cluster::of_shape(seed, shape, &[settings, &[LISTENER]].concat())
}

pub fn tiered_cluster(seed: u64, shape: Shape, settings: &[&str]) -> Cluster<'static> {
    Cluster::tiered(seed, shape, &[settings, &[LISTENER]].concat())
}

pub fn run(cluster: &mut Cluster<'_>) {
    let schemas = begin(cluster, Some(BRIEF_TOMBSTONES));
    mixes::beside_producer(cluster, schemas.clone());
    compare_replicas(cluster, &[SCHEMAS]);
    forget_the_highest_id(cluster, &schemas);

    cluster.run_for(store::LOSS_MAX);
    let saved = schemas.kept_count();
    add_subjects(cluster, &schemas);
    restore::lose_and_restore(cluster);
    schemas.expect_only(saved);
    add_subjects(cluster, &schemas);
}

/// The seed decides for each move between a promotion and a failover, and whether anybody registers at the standby. Seed 1 has a
/// failover, registrations, and a promotion.
pub fn run_with_mirror(cluster: &mut Cluster<'_>) {
    cluster.add_standby();
    let schemas = begin(cluster, None);
    let seed = cluster.seed();
    let is_standby_used = seed & 4 == 0;
    cluster.at(Site::Standby, |cluster| {
        operator::create(cluster).finish(cluster);
        copy_under_load(cluster, &schemas);
        take_over(cluster, &schemas, seed & 1 != 0, true);
        if is_standby_used {
            add_subjects(cluster, &schemas);
        }
    });
    operator::reverse(cluster).finish(cluster);
    if is_standby_used {
        copy_under_load(cluster, &schemas);
    }
    take_over(cluster, &schemas, seed & 2 != 0, is_standby_used);
    add_subjects(cluster, &schemas);
}

/// Runs a client of the present site to its end, also after the workloads have stopped.
fn operate<T: 'static>(
    cluster: &mut Cluster<'_>,
    schemas: &Rc<Schemas>,
    what: &str,
    job: impl AsyncFnOnce(&Schemas, &JobContext) -> T + 'static,
) -> T {
    let history = cluster.branch_history();
    let schemas = schemas.clone();
    perform(
        cluster,
        cluster.site(),
        what,
        |context| async move { job(&schemas, &JobContext { history, ..context }).await },
    )
}

/// Registers the first subject, and gives the topic small segments.
fn begin(cluster: &mut Cluster<'_>, config: Option<(&'static str, &'static str)>) -> Rc<Schemas> {
    let schemas = Rc::default();
    operate(cluster, &schemas, "the registry has its topic", async move |schemas, context| {
        schemas.add_subject(context).await;
        for (name, value) in QUICK_COMPACTION.into_iter().chain(config) {
            while context.client().set_config(SCHEMAS.name, name, value).await.is_err() {
                context.pause().await;
            }
        }
    });
    cluster.await_full_isr(HEALING_MAX);
    schemas
}

/// Registers new schemas, and asks every broker for all that are kept.
fn add_subjects(cluster: &mut Cluster<'_>, schemas: &Rc<Schemas>) {
    operate(cluster, schemas, "schemas are registered", async |schemas, context| {
        for _ in 0..4 {
            schemas.add_subject(context).await;
        }
        schemas.check_all(context).await;
    });
}

/// Deletes the schema with the highest id for good, and restarts all brokers when compaction has removed its records.
fn forget_the_highest_id(cluster: &mut Cluster<'_>, schemas: &Rc<Schemas>) {
    let deleted = operate(cluster, schemas, "the newest schema is deleted", async |schemas, context| {
        schemas.add_and_delete(context, true).await.expect("nothing stops this client")
    });
    let brokers = cluster.original_node_names("broker-");
    let limit = cluster.elapsed() + HEALING_MAX;
    while brokers.iter().any(|name| deleted.is_in(&cluster.log_bytes(name, SCHEMAS.name, 0))) {
        assert!(cluster.elapsed() < limit, "liveness: compaction leaves {deleted:?}");
        // Levels fill the active segment, and take no id.
        operate(cluster, schemas, "levels are set", async |_, context| {
            for level in ["FULL", "NONE"].repeat(10) {
                RegistryCall::Put("/config/filler".to_owned(), json!({"compatibility": level})).anywhere(context).await;
            }
        });
        cluster.run_for(Duration::from_secs(1));
    }
    for name in &brokers {
        // After a crash of all replicas the ids skip. After a clean stop, only the log tells the highest one.
        if cluster.seed() & 1 == 0 {
            cluster.kill(name, Crash::Process);
        } else {
            cluster.shut_down(name, HEALING_MAX);
        }
    }
    brokers.iter().for_each(|name| cluster.restart(name));
    add_subjects(cluster, schemas);
    cluster.await_full_isr(HEALING_MAX);
}

/// Clients work at the other site, while a fault hits one of the two.
fn copy_under_load(cluster: &mut Cluster<'_>, schemas: &Rc<Schemas>) {
    let source = cluster.site().other();
    operator::await_following(cluster, 1);
    let clients = SiteClients::start(cluster, source, vec![schemas.clone()]);
    let victim = if cluster.rng.below(2) == 0 { source } else { cluster.site() };
    cluster.at(victim, |cluster| {
        faults::inject(cluster, &Fault::BRIEF);
        cluster.await_full_isr(HEALING_MAX);
    });
    clients.stop(cluster);
}

/// Makes this site the writable one. A source that is used then registers schemas that the mirror never copies.
fn take_over(cluster: &mut Cluster<'_>, schemas: &Rc<Schemas>, is_failover: bool, is_source_used: bool) {
    operator::await_following(cluster, 1);
    await_copy(cluster, schemas);
    let copied = schemas.kept_count();
    let cut = is_failover.then(|| faults::part_sites(cluster));
    let command = if is_failover { operator::fail_over(cluster) } else { operator::promote(cluster) };
    command.finish(cluster);
    if is_source_used {
        cluster.at(cluster.site().other(), |cluster| add_subjects(cluster, schemas));
    }
    if let Some(cut) = cut {
        cut.end(cluster);
    }
    schemas.expect_only(copied);
}

/// The copy serves all schemas of its source, and registers none.
fn await_copy(cluster: &mut Cluster<'_>, schemas: &Rc<Schemas>) {
    let end = |cluster: &mut Cluster<'_>| {
        operate(cluster, schemas, "the end of the log is read", async |_, context| {
            let mut client = context.client();
            let end = async |client: &mut Client| client.offset_of(SCHEMAS.name, 0, LATEST).await;
            repeat(&context.world, &mut client, SCHEMAS.name, end).await
        })
    };
    let source_end = cluster.at(cluster.site().other(), end);
    let limit = cluster.elapsed() + HEALING_MAX;
    while end(cluster) < source_end {
        assert!(cluster.elapsed() < limit, "liveness: the mirror does not copy {}", SCHEMAS.name);
        cluster.run_for(Duration::from_millis(200));
    }
    operate(cluster, schemas, "the copy is read", async |schemas, context| {
        schemas.check_all(context).await;
        let answer = RegistryCall::registration("misdirected", r#""string""#).anywhere(context).await;
        if answer.as_ref().is_none_or(|(_, body)| body["error_code"] != 42205) {
            context.history.broken(format!("rule 21: a mirrored registry answers a registration with {answer:?}"));
        }
    });
}
