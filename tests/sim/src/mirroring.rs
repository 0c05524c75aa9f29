//! The run with two clusters: the clients move from the primary to the standby, and back through the reversed mirror. The seed
//! decides for each move between a promotion and a failover, so four seeds in a row have all combinations.
//!
//! Faults hit both sites and the network between them while the mirror is created, while it copies, and while it is promoted. After
//! a promotion, the workloads give their usual verdicts at the other site. `operator` gives the commands, and `clients` has the
//! workloads of this run alone.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use odradek_common::rng::Rng;

use self::clients::{CopyReaders, MisdirectedProducer, MovingConsumer};
use self::operator::RunningCommand;
use crate::cluster::{Cluster, Site};
use crate::faults::{self, Fault, HEALING_MAX};
use crate::mixes::{admissible, ask, compare_replicas, topic};
use crate::oracle::metadata::Metadata;
use crate::oracle::{liveness, mirrored, replicas};
use crate::workload::handovers::Handovers;
use crate::workload::keyed::Keyed;
use crate::workload::produce::{Produce, produce_at};
use crate::workload::transactions::Transactions;
use crate::workload::{History, Job, JobContext, Topic, Workload, create_topic};

mod clients;
pub mod operator;

const SMALL_SEGMENTS: (&str, &str) = ("internal.segment.bytes", "6000");
const EVENTS: Topic = topic("events", -1, &[SMALL_SEGMENTS]);
const WHOLE: Topic = topic("whole", -1, &[SMALL_SEGMENTS]);
const KEYED_CONFIGS: &[(&str, &str)] =
    &[SMALL_SEGMENTS, ("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "0.1")];
const KEYED: Topic = Topic { partitions: 1, ..topic("keyed", -1, KEYED_CONFIGS) };
const TOPICS: [Topic; 3] = [EVENTS, WHOLE, KEYED];
const SITES: [Site; 2] = [Site::Primary, Site::Standby];
const PACE: Duration = Duration::from_millis(150);

pub fn run(cluster: &mut Cluster<'_>) {
    cluster.add_standby();
    let run = MirrorRun { metadata: SITES.map(|_| Metadata::new()), consumer: MovingConsumer::new(EVENTS.name) };
    let oracles = SITES.map(|site| SiteClients::start(cluster, site, vec![run.metadata[site as usize].clone()]));
    perform(cluster, Site::Primary, "the topics are there", async |context| {
        for topic in TOPICS {
            create_topic(context.world.clone(), context.bootstrap.clone(), topic, context.history.clone()).await;
        }
    });
    let early = perform(cluster, Site::Standby, "producers have their ids", clients::early_producers);
    cluster.at(Site::Standby, |cluster| run.move_here(cluster, 0, operator::create));
    perform(cluster, Site::Standby, "early producers write", |context| clients::write_as(context, early, EVENTS));
    run.move_here(cluster, 1, operator::reverse);

    let load = run.start_load(cluster, Site::Primary, 2);
    SITES.into_iter().for_each(|site| cluster.at(site, liveness::check));
    load.stop(cluster);
    load.judge(cluster, Site::Primary);
    for (site, oracle) in SITES.into_iter().zip(oracles) {
        oracle.stop(cluster);
        oracle.judge(cluster, site);
        cluster.at(site, |cluster| compare_replicas(cluster, &TOPICS));
    }
}

struct MirrorRun {
    /// By site.
    metadata: [Rc<Metadata>; 2],
    consumer: Rc<MovingConsumer>,
}

impl MirrorRun {
    /// Starts clients at the other site, mirrors it, and makes this site the writable one. `stage` counts the earlier moves.
    fn move_here(&self, cluster: &mut Cluster<'_>, stage: usize, begin: fn(&mut Cluster<'_>) -> RunningCommand<()>) {
        let here = cluster.site();
        let source = here.other();
        let load = self.start_load(cluster, source, stage);
        let handovers = SITES.map(|site| SiteClients::start(cluster, site, vec![Rc::new(Handovers(TOPICS.into()))]));
        self.under_faults(cluster, 1, begin).finish(cluster);
        operator::await_following(cluster, TOPICS.len());

        let readers =
            SiteClients::start(cluster, here, vec![CopyReaders::new(EVENTS, false), CopyReaders::new(WHOLE, true)]);
        let misdirected = SiteClients::start(cluster, here, vec![Rc::new(MisdirectedProducer(EVENTS))]);
        self.under_faults(cluster, 2, |cluster| {
            let fault = faults::between_sites(cluster);
            pause(cluster);
            fault.end(cluster);
        });
        operator::await_following(cluster, TOPICS.len());
        let consumer = self.consumer.clone();
        perform(cluster, here, "an offset is copied", move |context| consumer.await_copied_offset(context));
        misdirected.stop(cluster);

        // The copy lags when the move begins.
        let is_failover = (cluster.seed() >> stage) & 1 == 1;
        let cut = if is_failover { faults::part_sites(cluster) } else { faults::between_sites(cluster) };
        pause(cluster);
        handovers[source as usize].stop(cluster);
        load.stop(cluster);
        if is_failover {
            self.under_faults(cluster, 1, operator::fail_over).finish(cluster);
            cut.end(cluster);
        } else {
            let promotion = operator::promote(cluster);
            self.under_faults(cluster, 1, |cluster| cut.end(cluster));
            promotion.finish(cluster);
        }
        handovers[here as usize].stop(cluster);
        readers.stop(cluster);

        readers.judge(cluster, here);
        load.judge(cluster, if is_failover { source } else { here });
        let consumer = self.consumer.clone();
        perform(cluster, here, "the consumer arrives", move |context| consumer.arrive(context, is_failover));
        if is_failover {
            mirrored::check_failed_over(cluster, &TOPICS);
        } else {
            mirrored::check_equal(cluster, &TOPICS);
        }
        operator::verify(cluster);
    }

    fn start_load(&self, cluster: &mut Cluster<'_>, site: Site, stage: usize) -> SiteClients {
        let parts: Vec<Rc<dyn Workload>> = vec![
            Rc::new(StageProducers(stage)),
            Transactions::from_number(WHOLE, 2, stage as u64 * 1_000_000),
            Keyed::new(KEYED, 12, PACE),
            self.consumer.clone(),
        ];
        let load = SiteClients::start(cluster, site, parts);
        cluster.run_until("all producers work", HEALING_MAX, |_| {
            load.history.acknowledged_count() >= 30 && load.history.progress.lock().values().all(|at| !at.is_zero())
        });
        load
    }

    /// Calls `meanwhile` during up to `count` faults at each site. Returns when all replicas are in sync again.
    fn under_faults<T>(
        &self,
        cluster: &mut Cluster<'_>,
        count: usize,
        meanwhile: impl FnOnce(&mut Cluster<'_>) -> T,
    ) -> T {
        let here = cluster.site();
        let kinds =
            if count == 1 && cluster.rng.below(2) == 0 { Fault::BRIEF.into() } else { admissible(cluster, &TOPICS) };
        let first = SITES[cluster.rng.below(2) as usize];
        let inner =
            |cluster: &mut Cluster<'_>| faults::overlap_with(cluster, &kinds, count, |it| it.at(here, meanwhile)).1;
        self.await_in_sync(cluster);
        let (_, result) =
            cluster.at(first, |it| faults::overlap_with(it, &kinds, count, |it| it.at(first.other(), inner)));
        self.await_in_sync(cluster);
        result
    }

    fn await_in_sync(&self, cluster: &mut Cluster<'_>) {
        SITES.into_iter().for_each(|site| cluster.at(site, replicas::await_repairs));
        let contexts =
            SITES.map(|site| cluster.at(site, |cluster| cluster.bootstrap())).into_iter().zip(self.metadata.clone());
        perform(cluster, cluster.site(), "all replicas are in sync", |context| {
            join_all(contexts.map(|(bootstrap, oracle)| oracle.in_sync(JobContext { bootstrap, ..context.clone() })))
        });
    }
}

fn pause(cluster: &mut Cluster<'_>) {
    let pause = Duration::from_millis(cluster.rng.below(4_000));
    cluster.run_for(pause);
}

/// Runs a client of a site to its end.
pub fn perform<T: 'static, F: Future<Output = T> + 'static>(
    cluster: &mut Cluster<'_>,
    site: Site,
    what: &str,
    job: impl FnOnce(JobContext) -> F + 'static,
) -> T {
    let bootstrap = cluster.at(site, |cluster| cluster.bootstrap());
    let history = cluster.history.clone();
    crate::scripts::ask(cluster, what, |world| job(JobContext { world, bootstrap, history }))
}

/// Workloads that start and stop together.
pub(crate) struct SiteClients {
    parts: Vec<Rc<dyn Workload>>,
    history: Arc<History>,
    has_ended: Arc<AtomicBool>,
}

impl SiteClients {
    pub(crate) fn start(cluster: &mut Cluster<'_>, site: Site, parts: Vec<Rc<dyn Workload>>) -> Self {
        let history = cluster.branch_history();
        let branch = history.clone();
        let working = parts.clone();
        let jobs = move |context| {
            let context = JobContext { history: branch, ..context };
            working.into_iter().flat_map(|part| part.jobs(&context)).collect()
        };
        Self { parts, history, has_ended: cluster.at(site, |cluster| ask(cluster, jobs)) }
    }

    pub(crate) fn stop(&self, cluster: &mut Cluster<'_>) {
        self.history.stop.store(true, Ordering::Relaxed);
        cluster.run_until("the clients end", HEALING_MAX, |_| self.has_ended.load(Ordering::Relaxed));
    }

    /// Gives the verdicts with the records of a site, which need not be the one at which the clients worked.
    fn judge(self, cluster: &mut Cluster<'_>, site: Site) {
        cluster.history.acknowledged.lock().extend(self.history.acknowledged.lock().iter().cloned());
        perform(cluster, site, "the verdicts", |context| {
            let context = JobContext { history: self.history, ..context };
            join_all(self.parts.into_iter().map(|part| part.verdict(context.clone())))
        });
    }
}

/// An idempotent producer for each partition. Their numbers differ from those of the other stages.
struct StageProducers(usize);

impl Workload for StageProducers {
    fn jobs(self: Rc<Self>, context: &JobContext) -> Vec<Job> {
        let job = |partition| -> Job {
            let JobContext { world, bootstrap, history } = context.clone();
            Box::pin(produce_at(world, bootstrap, EVENTS, partition, 10 * self.0 + partition as usize, history, PACE))
        };
        (0..EVENTS.partitions).map(job).collect()
    }

    fn verdict(self: Rc<Self>, context: JobContext) -> Job {
        Rc::new(Produce { topic: EVENTS, producers: 0, pace: PACE }).verdict(context)
    }
}
