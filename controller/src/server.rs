//! Starts and runs one controller: its directory, Raft, the decider and the listener.
//!
//! Raft and the gRPC services run on a dedicated thread and runtime (`World::spawn_isolated`), so that the load on the
//! worker threads does not delay a heartbeat. The decider runs as an ordinary task on the worker threads.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use odradek_common::config::{ConfigErrors, ControllerConfig, Omissions, Properties};
use odradek_common::control_groups::memory_of_process;
use odradek_common::fs::RealFs;
use odradek_common::security::NodeKind;
use odradek_controller_core::Settings;
use odradek_metadata::Image;
use odradek_node::metrics::{Metrics, MetricsExporter};
use odradek_node::program::{self, NodeProgram};
use odradek_node::world::BoxFuture;
use odradek_node::{Shutdown, World};
use tokio::sync::oneshot;
use tonic::service::Routes;
use tonic::transport::Server;

use crate::balance::BalancerTask;
use crate::decider::{DeciderHandle, DeciderOptions, DeciderTask, decider};
use crate::grpc::access_control::AccessControl;
use crate::grpc::admin::AdminApi;
use crate::grpc::membership_service::MembershipApi;
use crate::grpc::misdirection::AddresseeCheck;
use crate::grpc::{broker_service, raft_service};
use crate::listener::ControllerListener;
use crate::membership::{QuorumAnnouncer, QuorumManager};
use crate::mirrors::MirrorManager;
use crate::patient_fs::PatientFs;
pub use crate::raft::directory::ControllerOptions;
use crate::raft::directory::open_directory;
use crate::raft::{RaftNode, RaftOptions};
use crate::security::{self, ControllerSecurity};

/// The controller's modules, for `log::declare_loggers`.
pub const LOGGERS: &str = include_str!(concat!(env!("OUT_DIR"), "/loggers.txt"));

/// The HTTP/2 keepalive interval. A dead peer's connection is closed after this plus `KEEPALIVE_TIMEOUT`. The detection
/// of dead brokers does not wait for that.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);
/// The size limit of a request's headers. It is generous because a bearer token with many groups is large.
const HEADERS_BYTES_MAX: u32 = 64 * 1024;
/// How often the controller checks whether a snapshot is due.
const SNAPSHOT_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Reads a controller's config, and describes the controller for its log and for reports.
pub fn load(properties: &Properties) -> Result<(NodeProgram, ControllerConfig), ConfigErrors> {
    let (mut config, mut warnings) = ControllerConfig::from_properties(properties)?;
    let dirs = std::slice::from_ref(&config.metadata_log_dir);
    Omissions::read(NodeKind::Controller, properties).check_start(&RealFs, dirs)?;
    warnings.extend(config.follow_memory(properties, memory_of_process()));
    let program = NodeProgram {
        role: NodeKind::Controller,
        node_id: config.node_id.0,
        settings: properties.public_changes(),
        warnings,
        logging: config.logging.clone(),
        data_dirs: vec![config.metadata_log_dir.clone()],
    };
    Ok((program, config))
}

/// Checks and locks the directory, joins the quorum and serves until `shutdown`. A leader transfers its leadership
/// before it stops.
///
/// The future is boxed, so that its code is generated only once, in this crate.
///
/// # Errors
/// Fails if the directory belongs to another node, is in use or is corrupt, if the port is taken, or if Raft or its
/// disk fails.
pub fn run(
    world: World,
    config: ControllerConfig,
    options: ControllerOptions,
    shutdown: Shutdown,
) -> BoxFuture<anyhow::Result<()>> {
    run_notifying(world, config, options, shutdown, oneshot::channel().0)
}

/// Like [`run`], but notifies `on_active` when this controller first becomes active.
pub fn run_notifying(
    world: World,
    config: ControllerConfig,
    options: ControllerOptions,
    shutdown: Shutdown,
    on_active: oneshot::Sender<()>,
) -> BoxFuture<anyhow::Result<()>> {
    Box::pin(serve(world, config, options, shutdown, on_active))
}

async fn serve(
    world: World,
    config: ControllerConfig,
    options: ControllerOptions,
    shutdown: Shutdown,
    on_active: oneshot::Sender<()>,
) -> anyhow::Result<()> {
    let world = World { fs: Arc::new(PatientFs(world.fs.clone())), ..world };
    let (raft_options, bootstrap, lock) = open_directory(&world, &config, &options).await?;
    let world = security::dialing(&world, &config).await?;
    let (ended, end) = oneshot::channel();
    let shared_metrics = options.shared_metrics;
    let front = Front { world: world.clone(), config, options: raft_options, bootstrap, shared_metrics, shutdown };
    world.spawn_isolated("controller", async move {
        let _ = ended.send(front.run(on_active).await);
    });
    let result = end.await.context("the controller's thread ended")?;
    drop(lock);
    result
}

/// The part of the controller that runs on Raft's dedicated thread.
struct Front {
    world: World,
    config: ControllerConfig,
    options: RaftOptions,
    bootstrap: Option<Image>,
    shared_metrics: Option<Metrics>,
    shutdown: Shutdown,
}

impl Front {
    async fn run(self, on_active: oneshot::Sender<()>) -> anyhow::Result<()> {
        let tls = ControllerSecurity::open_tls(&self.world, &self.config).await?;
        let address = self.config.listener.bind_address(&[]);
        let listener = self.world.net.bind(&address.host, address.port).await;
        let listener = listener.with_context(|| format!("cannot listen on {}", self.config.listener))?;

        let ControllerConfig { metrics_listener, security, otlp, .. } = &self.config;
        let mut exporter =
            MetricsExporter::start_secured(&self.world, metrics_listener.as_ref(), &security.metrics, otlp).await?;
        exporter.push_as(NodeKind::Controller, self.config.node_id.0, &self.options.cluster_id);

        let node = crate::raft::start(self.world.clone(), self.options.clone()).await?;
        let security =
            ControllerSecurity::start(&self.world, security, tls, node.view.clone(), self.bootstrap.clone()).await?;
        if metrics_listener.is_some() || otlp.endpoint.is_some() || self.shared_metrics.is_some() {
            let own = self.shared_metrics.clone().unwrap_or_default();
            crate::metrics::register(&exporter, &own, &self.world, &node, &self.config, &self.shutdown);
            let world = self.world.clone();
            let measured = security.clone();
            own.register(move || measured.metrics(&world));
            exporter.metrics().register(move || own.collect());
        }

        let (handle, task) = self.decider(&node);
        let (failed, failure) = oneshot::channel();
        let stop_decider = Shutdown::new();
        let stop = stop_decider.clone();
        let deciding = self.world.spawn("decider", async move {
            if let Err(fatal) = task.notifying(on_active).run(stop).await {
                let _ = failed.send(fatal);
            }
        });

        tracing::info!(
            event = "controller.started", controller = self.options.node_id, cluster = %self.options.cluster_id,
            listener = %self.config.listener,
            "controller started"
        );
        let world = self.world.clone();
        let probed = node.clone();
        let shutdown = self.shutdown.clone();
        program::on_started(NodeKind::Controller, move || {
            crate::metrics::readiness(&probed, world.instant(), &shutdown)
        });
        let health = crate::health::watch(self.world.clone(), node.clone(), Settings::from(&self.config));

        let manager = Arc::new(QuorumManager::new(self.world.clone(), node.clone(), handle.clone()));
        let announcer = QuorumAnnouncer::new(manager.clone(), &self.options, self.config.quorum.auto_join);
        let port = ControllerListener::new(
            &self.world,
            &self.config,
            &self.options.cluster_id,
            manager.clone(),
            security.clone(),
        );
        let (accepting, incoming) = port.serve(listener);
        let mirrors = MirrorManager::new(
            self.world.clone(),
            node.clone(),
            handle.clone(),
            security.route.clone(),
            security.authorization,
        );
        let balancer = BalancerTask { world: self.world.clone(), node: node.clone(), decider: handle.clone() };
        let admin = AdminApi::new(
            self.world.clone(),
            node.clone(),
            handle.clone(),
            manager.clone(),
            mirrors.clone(),
            &self.options,
        );

        let routes = self.routes(&manager, &handle, &admin)?;
        let addressees = AddresseeCheck::new(&self.world, &node, self.options.cluster_id.clone());
        let serving = Server::builder()
            .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
            .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
            .http2_max_header_list_size(HEADERS_BYTES_MAX)
            .serve_with_incoming(
                AccessControl::new(routes, security.clone(), node.stale_copy_detector.clone(), addressees),
                incoming,
            );

        let result = tokio::select! {
            biased;
            missing = security.refused(&node) => Err(missing.into()),
            () = accepting => Err(anyhow::anyhow!("the thread of handshakes ended")),
            served = serving => served.context("the gRPC server failed"),
            Ok(fatal) = failure => Err(fatal.into()),
            wrong = node.formation.refused() => Err(wrong.into()),
            replaced = node.identity.replaced() => Err(replaced.into()),
            failure = node.stale_copy_detector.run() => Err(failure),
            failure = announcer.run() => Err(failure.into()),
            () = manager.run() => Ok(()),
            () = mirrors.run() => Ok(()),
            () = balancer.run() => Ok(()),
            () = admin.run() => Ok(()),
            () = self.take_snapshots(&node) => Ok(()),
            () = async {
                self.shutdown.cancelled().await;
                node.hand_over(&self.world).await;
            } => Ok(()),
        };

        drop(health);
        stop_decider.cancel();
        node.stop(&self.world).await;
        deciding.abort();
        drop(exporter);
        tracing::info!(event = "controller.stopped", controller = self.options.node_id, "controller stopped");
        result
    }

    fn decider(&self, node: &RaftNode) -> (DeciderHandle, DeciderTask) {
        let options = DeciderOptions {
            settings: Settings::from(&self.config),
            cluster_id: self.options.cluster_id.clone(),
            bootstrap: self.bootstrap.clone(),
            quorum_silence_max: node.silence_max,
        };
        decider(self.world.clone(), node.clone(), options)
    }

    fn routes(&self, manager: &Arc<QuorumManager>, handle: &DeciderHandle, admin: &AdminApi) -> anyhow::Result<Routes> {
        let node = &manager.node;
        let cluster_id = self.options.cluster_id.clone();
        let membership = MembershipApi::new(manager.clone(), cluster_id.clone());
        let raft = raft_service::RaftApi::new(
            self.world.clone(),
            node,
            cluster_id.clone(),
            self.options.dir.join("snapshots"),
        );
        Ok(admin.routes()?.add_service(raft).add_service(membership).add_service(broker_service::BrokerApi::new(
            self.world.clone(),
            node.clone(),
            handle.clone(),
            manager.clone(),
            cluster_id,
            &self.config.listener.name,
        )))
    }

    /// Takes snapshots by size and by time, as Kafka's configs define it. Never returns.
    async fn take_snapshots(&self, node: &RaftNode) {
        let quorum = &self.config.quorum;
        let mut last = node.view.progress().offset;
        let mut taken_at = self.world.instant();
        let mut bytes = node.view.bytes_applied();
        loop {
            self.world.sleep_aligned(SNAPSHOT_CHECK_INTERVAL).await;
            let offset = node.view.progress().offset;
            let applied = node.view.bytes_applied();
            let elapsed = self.world.instant().saturating_since(taken_at);
            let by_time = !quorum.snapshot_interval_max.is_zero() && elapsed >= quorum.snapshot_interval_max;
            let by_size = applied - bytes >= quorum.snapshot_bytes_between_max;
            if !(by_size || by_time && offset > last) {
                continue;
            }

            let mut triggered = node.raft.trigger().snapshot().await;
            // Raft retains a fixed number of entries before a snapshot, whatever their size. If they are large, purge
            // those up to the previous snapshot.
            if by_size && let Ok(last) = u64::try_from(last) {
                triggered = triggered.and(node.raft.trigger().purge_log(last).await);
            }
            if triggered.is_err() {
                // Raft has stopped, which the decider reports.
                return std::future::pending().await;
            }

            (last, taken_at, bytes) = (offset, self.world.instant(), applied);
        }
    }
}
