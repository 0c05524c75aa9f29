//! The hosts of a large run: three controllers, an operator, and one host for each rack of light brokers.
//!
//! turmoil visits every link for every host in each step, so a host for each broker would be too slow. The hosts run in the order
//! in which they were added. The meter depends on that: the operator's host follows the controllers, and ends their last round.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{anyhow, bail, ensure};
use futures::FutureExt;
use futures::future::LocalBoxFuture;
use odradek_common::BrokerId;
use odradek_common::config::ControllerConfig;
use odradek_common::meta_properties::format_all;
use odradek_common::rng::{Rng, SplitMix64};
use odradek_controller::ControllerOptions;
use odradek_metadata::Image;
use odradek_node::{Shutdown, World, grpc};
use odradek_test_disks::{Crash, MemFs};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tonic::transport::Channel;

use super::broker::LightBroker;
use super::meter::{CostMeter, PhaseCost};
use super::operator::Operator;
use super::{LargeShape, OBSERVER};
use crate::cluster::{CLUSTER_ID, CONTROLLER_PORT, LATENCY_MAX, LATENCY_MIN, Site, voters};
use crate::world::NodeWorld;

pub const CONTROLLERS: usize = 3;
/// The limit of each wait, in simulated time.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The default of `metadata.log.max.record.bytes.between.snapshots`.
const SNAPSHOT_BYTES_DEFAULT: u64 = 20 << 20;

type OperatorJob = Box<dyn FnOnce(World) -> LocalBoxFuture<'static, ()>>;

/// See the module. Controllers are numbered from 0, brokers from 1.
pub struct LargeCluster {
    sim: turmoil::Sim<'static>,
    rng: SplitMix64,
    failure: Arc<Mutex<Option<String>>>,
    meter: CostMeter,
    /// Wakes the meter's probes before each step.
    steps: watch::Sender<()>,
    disks: Vec<MemFs>,
    brokers: Vec<Arc<LightBroker>>,
    late_streams: watch::Sender<bool>,
    jobs: mpsc::UnboundedSender<OperatorJob>,
}

fn controller_host(controller: usize) -> String {
    format!("controller-{}", controller + 1)
}

/// A channel to each controller, which connects on first use.
pub fn controller_channels(world: &World) -> Vec<Channel> {
    (0..CONTROLLERS).map(|controller| grpc::channel(world, &controller_host(controller), CONTROLLER_PORT)).collect()
}

impl LargeCluster {
    pub fn start(shape: LargeShape) -> anyhow::Result<Self> {
        let mut builder = turmoil::Builder::new();
        builder
            .rng_seed(shape.seed)
            .simulation_duration(Duration::from_secs(100_000))
            .tick_duration(Duration::from_millis(1))
            .min_message_latency(LATENCY_MIN)
            .max_message_latency(LATENCY_MAX)
            // Also the backlog of a port, which turmoil does not let overflow.
            .tcp_capacity(16_384);
        let (jobs, queue) = mpsc::unbounded_channel();
        let mut cluster = Self {
            sim: builder.build(),
            rng: SplitMix64::new(shape.seed),
            failure: Arc::default(),
            meter: CostMeter::default(),
            steps: watch::Sender::new(()),
            disks: (0..CONTROLLERS).map(|_| MemFs::new()).collect(),
            brokers: Vec::new(),
            late_streams: watch::Sender::new(false),
            jobs,
        };
        (0..CONTROLLERS).try_for_each(|controller| cluster.add_controller(controller, shape))?;
        cluster.add_operator(queue);
        cluster.add_brokers(shape);
        Ok(cluster)
    }

    fn node_world(&mut self, fs: MemFs) -> Arc<NodeWorld> {
        NodeWorld::new(|_| Arc::new(fs), self.rng.next_u64(), self.failure.clone())
    }

    fn add_controller(&mut self, controller: usize, shape: LargeShape) -> anyhow::Result<()> {
        self.replace_disk(controller)?;
        // The death and return of a rack write more than this, so that a second snapshot is due at every size.
        let dying_replicas = 3 * u64::from(shape.partitions) * shape.dying() as u64 / shape.brokers as u64;
        let snapshot_bytes = (dying_replicas * 30).clamp(1, SNAPSHOT_BYTES_DEFAULT);
        let host = controller_host(controller);
        let id = 101 + controller;
        let text = format!(
            "{}\nprocess.roles=controller\nnode.id={id}\nlisteners=CONTROLLER://{host}:{CONTROLLER_PORT}\n\
             controller.listener.names=CONTROLLER\nlog.dirs=/data\nodradek.quorum.log.store=segments\n\
             metadata.log.max.record.bytes.between.snapshots={snapshot_bytes}\n",
            voters(Site::Primary, CONTROLLERS)
        );
        let (config, _) = ControllerConfig::load(&text, "simulated", &[])?;
        let node = self.node_world(self.disks[controller].clone());
        let meter = self.meter.clone();
        let steps = self.steps.subscribe();
        self.sim.host(host, move || {
            let world = meter.measured(node.boot());
            let running = odradek_controller::run(world, config.clone(), ControllerOptions::default(), Shutdown::new());
            let meter = meter.clone();
            let steps = steps.clone();
            async move {
                tokio::select! {
                    biased;
                    () = meter.probe(controller, steps) => Ok(()),
                    ended = running => Err(format!("controller {id} has stopped: {ended:?}").into()),
                }
            }
        });
        Ok(())
    }

    fn add_operator(&mut self, mut jobs: mpsc::UnboundedReceiver<OperatorJob>) {
        let node = self.node_world(MemFs::new());
        let meter = self.meter.clone();
        let mut steps = self.steps.subscribe();
        self.sim.client("operator", async move {
            let world = node.boot();
            loop {
                tokio::select! {
                    biased;
                    Ok(()) = steps.changed() => drop(meter.begin_round(None)),
                    Some(job) = jobs.recv() => drop(tokio::task::spawn_local(job(world.clone()))),
                    else => return Ok(()),
                }
            }
        });
    }

    fn add_brokers(&mut self, shape: LargeShape) {
        let racks = shape.racks();
        let broker = |id: i32| LightBroker {
            id,
            rack: format!("rack-{}", id % racks),
            image: (id <= OBSERVER).then(Mutex::default),
            late_stream: (id > shape.full_streams).then(|| self.late_streams.subscribe()),
            is_running: watch::Sender::new(true),
            liveness: watch::Sender::new(None),
            offset: watch::Sender::new(-1),
            snapshots_for_changes: 0.into(),
        };
        self.brokers = (1..=shape.brokers).map(broker).map(Arc::new).collect();
        for first in 1..=racks {
            let brokers: Vec<_> = shape.rack(first).map(|id| self.broker(id).clone()).collect();
            let node = self.node_world(MemFs::new());
            self.sim.client(self.broker(first).rack.clone(), async move {
                let world = node.boot();
                let lives = brokers.into_iter().map(|broker| tokio::task::spawn_local(broker.run(world.clone())));
                let Err(error) = futures::future::select_all(lives).await.0?;
                Err(format!("{error:#}").into())
            });
        }
    }

    /// Runs `play`, and returns its cost with its outcome.
    pub fn measure<T>(&mut self, name: &'static str, play: impl FnOnce(&mut Self) -> T) -> (PhaseCost, T) {
        let began = self.sim.elapsed();
        let _earlier = self.meter.take();
        let outcome = play(self);
        (PhaseCost { name, simulated: self.sim.elapsed() - began, ..self.meter.take() }, outcome)
    }

    pub fn run_for(&mut self, duration: Duration) -> anyhow::Result<()> {
        let end = self.sim.elapsed() + duration;
        self.run_until("time passes", |cluster| cluster.sim.elapsed() >= end)
    }

    pub fn run_until(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) -> anyhow::Result<()> {
        let end = self.sim.elapsed() + TIMEOUT;
        while !is_done(self) {
            ensure!(self.sim.elapsed() < end, "not within {TIMEOUT:?}: {what}");
            self.steps.send_replace(());
            self.sim.step().map_err(|error| anyhow!("{error}"))?;
            if let Some(failure) = self.failure.lock().take() {
                bail!(failure);
            }
        }
        Ok(())
    }

    /// Runs until exactly the running brokers are unfenced, and each of them has received that state.
    pub fn settle(&mut self) -> anyhow::Result<()> {
        self.run_until("exactly the running brokers are unfenced", |cluster| {
            let image = cluster.image();
            cluster.brokers.iter().all(|broker| image.is_alive(BrokerId(broker.id)) == *broker.is_running.borrow())
        })?;
        let offset = self.image().offset();
        self.run_until("every running broker has the metadata", |cluster| {
            let mut running = cluster.brokers.iter().filter(|broker| *broker.is_running.borrow());
            running.all(|broker| {
                *broker.offset.borrow() >= offset && broker.liveness.borrow().is_some_and(|state| !state.is_fenced)
            })
        })
    }

    /// Runs a job on the operator's host to its end.
    pub fn operate<T: 'static, F>(&mut self, job: impl FnOnce(Operator) -> F + 'static) -> anyhow::Result<T>
    where
        F: Future<Output = anyhow::Result<T>> + 'static,
    {
        let outcome = Rc::new(RefCell::new(None));
        let active = self.active_controller();
        let slot = outcome.clone();
        let job: OperatorJob = Box::new(move |world| {
            let operator = Operator { channels: controller_channels(&world), world, active };
            job(operator).map(move |outcome| *slot.borrow_mut() = Some(outcome)).boxed_local()
        });
        ensure!(self.jobs.send(job).is_ok(), "the operator's host has ended");
        self.run_until("the operator's calls end", |_| outcome.borrow().is_some())?;
        outcome.take().expect("the job has ended")
    }

    fn broker(&self, id: i32) -> &Arc<LightBroker> {
        &self.brokers[id as usize - 1]
    }

    /// Kills or starts these brokers.
    pub fn set_running(&self, brokers: &BTreeSet<i32>, is_running: bool) {
        for id in brokers {
            self.broker(*id).is_running.send_replace(is_running);
        }
    }

    /// From now on every broker has a metadata stream.
    pub fn open_all_streams(&self) {
        self.late_streams.send_replace(true);
    }

    /// The image of the broker that never dies.
    pub fn image(&self) -> Image {
        self.image_of(OBSERVER)
    }

    pub fn image_of(&self, id: i32) -> Image {
        self.broker(id).image.as_ref().expect("a replaying broker").lock().clone()
    }

    pub fn snapshots_for_changes(&self) -> u32 {
        self.brokers.iter().map(|broker| broker.snapshots_for_changes.load(Ordering::Relaxed)).sum()
    }

    pub fn active_controller(&self) -> usize {
        self.broker(OBSERVER).liveness.borrow().expect("the brokers have registered").controller
    }

    /// Whether the last response to any broker's heartbeat came from this controller.
    pub fn is_followed(&self, controller: usize) -> bool {
        self.brokers.iter().any(|broker| broker.liveness.borrow().is_some_and(|state| state.controller == controller))
    }

    pub fn kill_controller(&mut self, controller: usize) {
        self.sim.crash(controller_host(controller));
        self.disks[controller].crash(Crash::Process, &mut self.rng);
    }

    pub fn restart_controller(&mut self, controller: usize) {
        self.sim.bounce(controller_host(controller));
    }

    /// Gives a stopped controller an empty, formatted disk.
    pub fn replace_disk(&mut self, controller: usize) -> anyhow::Result<()> {
        let fs = &self.disks[controller];
        let id = 101 + controller as i32;
        fs.wipe();
        format_all(fs, &[PathBuf::from("/data")], CLUSTER_ID, id, false, &mut self.rng)?;
        Ok(())
    }

    pub fn has_snapshot(&self, controller: usize) -> bool {
        self.disks[controller].files().iter().any(|path| path.extension().is_some_and(|end| end == "snapshot"))
    }
}
