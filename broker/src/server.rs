//! Builds a broker from its config, runs it and stops it. The submodules wire the broker's other modules together.
//!
//! Startup: load key stores -> identify log directories -> recover logs -> bind listeners -> register -> catch up with
//! the metadata to the registration -> serve.
//!
//! Shutdown: move leaderships away -> redirect clients -> close connections -> flush logs and mark them clean.

mod controller_requests;
mod linger;
mod listeners;
mod metrics;
mod process;
mod publisher;
mod readiness;
mod running;
mod security;
mod usage_reports;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use odradek_broker_storage::{IdentityError, LogDirs, LogDirsConfig, OpenFiles};
use odradek_common::config::{BrokerConfig, HostPort};
use odradek_common::remote::RemoteStore;
use odradek_common::security::NodeKind;
use odradek_common::{BrokerEpoch, Uuid};
use odradek_node::metrics::{Metrics, MetricsExporter};
use odradek_node::world::BoxFuture;
use odradek_node::{Shutdown, World};
use tokio::sync::oneshot;

use self::controller_requests::ControllerRequests;
use self::listeners::{bind_all, bind_schema_registry, endpoints};
pub use self::process::{LOGGERS, load, share_process};
use self::publisher::Publisher;
use self::readiness::BrokerProgress;
pub use self::readiness::ServingBroker;
use self::running::RunningBroker;
use self::security::BrokerSecurity;
use crate::api::{Api, ApiParts};
use crate::network::BoundListener;
use odradek_broker_replica::ReplicaManager;
use odradek_broker_services::coordinators::{
    GroupCoordinators, LagBoard, LagWatch, MarkerSender, MarkerWriter, Peers, ProducerIds, ShareStates,
    TransactionCoordinators,
};
use odradek_broker_services::dead_letters::{DeadLetterParts, DeadLetters};
use odradek_broker_services::lifecycle::{self, CurrentBrokerEpoch, HeartbeatPace, Incarnation, LastStop, Liveness};
use odradek_broker_services::metadata::{
    ActiveController, ActiveControllerState, ControllerClient, Follower, ImageFiles, LiveConfig, MetadataCache,
    TopicCreator, may_have_seen_schemas, stored_controllers, stored_position,
};
use odradek_broker_services::schema_registry::{SchemaRegistry, SchemaRegistryParts};
use odradek_broker_services::share::{ShareManager, ShareParts};

/// How long `run` waits at shutdown for aborted tasks to release the log directories, and how often it checks.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
const RELEASE_INTERVAL: Duration = Duration::from_millis(5);
/// How long a starting broker tries only the controllers in its config.
const CONFIGURED_CONTROLLERS_TIMEOUT: Duration = Duration::from_secs(1);

/// Options that are not in the config file, for a broker that runs in one process with the rest of its cluster.
#[derive(Default)]
pub struct BrokerOptions {
    /// Enables development mode, which skips delays that protect a real cluster. The broker reports changes to the
    /// controller at once, and a request that auto-creates a topic waits for it, so that the client need not retry.
    pub is_for_development: bool,
    /// Notified when the listeners start to accept clients.
    pub on_serving: Option<oneshot::Sender<ServingBroker>>,
    /// Replaces the store that `odradek.remote.url` names.
    pub remote_store: Option<Arc<dyn RemoteStore>>,
    /// The address of a combined node's controller, which the config need not list.
    pub own_controller: Option<HostPort>,
    /// The metrics of a combined node's controller, which the broker's listener serves too.
    pub controller_metrics: Metrics,
}

/// Runs a broker until `shutdown` is triggered or the broker is decommissioned, and then stops it cleanly.
///
/// The future is boxed, so that its code is generated only once, in this crate.
///
/// # Errors
///
/// Fails if the broker cannot start or continue. Causes include an unreadable key store, a log directory of another
/// node or cluster, a port in use, a node ID that another live process has, and controllers of another cluster.
pub fn run(world: World, config: BrokerConfig, shutdown: Shutdown) -> BoxFuture<anyhow::Result<()>> {
    run_with(world, config, BrokerOptions::default(), shutdown)
}

/// As [`run`], with options.
pub fn run_with(
    world: World,
    config: BrokerConfig,
    options: BrokerOptions,
    shutdown: Shutdown,
) -> BoxFuture<anyhow::Result<()>> {
    Box::pin(serve(world, config, options, shutdown))
}

async fn serve(world: World, config: BrokerConfig, options: BrokerOptions, shutdown: Shutdown) -> anyhow::Result<()> {
    let config = Arc::new(config);
    let cache = MetadataCache::default();
    let security = BrokerSecurity::open(&world, &config, &cache).await?;
    let world = security.world.clone();

    let broker_epoch = CurrentBrokerEpoch::default();
    let start = usize::try_from(config.node_id.0).unwrap_or(0);
    let active = ActiveController::new(config.controllers.clone(), &config.voters, start);
    let controller = ControllerClient::new(world.clone(), active);

    let mut exporter = MetricsExporter::start_secured(
        &world,
        config.metrics_listener.as_ref(),
        &config.security.metrics,
        &config.otlp,
    )
    .await?;
    exporter.serve_also(options.controller_metrics);
    metrics::register_security(exporter.metrics(), &security);
    let progress = BrokerProgress::start(&exporter, config.node_id, shutdown.clone(), options.on_serving);

    let store = match (config.remote_store(), options.remote_store) {
        (Some(settings), None) => Some(world.spawn_blocking(move || odradek_stores::open(&settings)).await?),
        (settings, replacement) => settings.and(replacement),
    };
    let opened = open_logs(&world, &config, &controller, &broker_epoch, store, &mut exporter).await?;
    progress.on_recovered();
    let replicas = opened.replicas.clone();
    let dirs = Arc::downgrade(&opened.dirs);
    let health = replicas.watch_health();

    let lag = config.has_metrics().then(LagBoard::default);
    metrics::register_logs(exporter.metrics(), &world, &replicas, lag.clone().unwrap_or_default());

    let previous_broker_epoch = opened.previous.epoch.filter(|_| !opened.previous.has_lost);
    let is_for_development = options.is_for_development;
    let own_controller = options.own_controller;
    let parts = JoinParts { security, cache, controller, own_controller, broker_epoch, lag, is_for_development };
    let joined = join(parts, &config, opened, &progress, &shutdown).await;
    let (epoch, ended) = match joined {
        Ok(Some((running, listeners))) => {
            progress.on_registered();
            metrics::register_running(exporter.metrics(), &running);
            (Some(running.epoch), running.serve_until_stopped(listeners, &progress, &shutdown).await)
        }
        Ok(None) => (previous_broker_epoch, Ok(())),
        Err(error) => (previous_broker_epoch, Err(error)),
    };

    drop(health);
    // Closing the logs cleanly avoids recovery at the next start. The broker epoch in the clean shutdown marker proves
    // that they are complete.
    replicas.shut_down(epoch).await;
    drop(exporter);
    drop(replicas);

    // The last task to drop its reference releases the locks of the directories.
    let deadline = world.instant() + RELEASE_TIMEOUT;
    while dirs.strong_count() > 0 && world.instant() < deadline {
        world.sleep(RELEASE_INTERVAL).await;
    }

    if ended.is_ok() {
        tracing::info!(event = "broker.stopped", broker = %config.node_id, "stopped");
    }
    ended
}

/// The parts of a broker that exist before its registration.
struct JoinParts {
    security: Arc<BrokerSecurity>,
    cache: MetadataCache,
    controller: ControllerClient,
    own_controller: Option<HostPort>,
    broker_epoch: CurrentBrokerEpoch,
    lag: Option<LagBoard>,
    is_for_development: bool,
}

/// Lets a registration that takes long also try the node's own controller, and those that the broker knew when it last
/// ran. The config may name only controllers that have been lost or replaced since.
async fn add_unlisted_controllers(
    world: &World,
    dirs: &Arc<LogDirs>,
    active: &ActiveController,
    own: Option<HostPort>,
) -> Infallible {
    world.sleep(CONFIGURED_CONTROLLERS_TIMEOUT).await;
    active.add(own);
    let stored = stored_controllers(world, dirs).await;
    active.add(stored.iter().map(|controller| active.address_of(controller)));
    std::future::pending().await
}

/// Registers the broker with the controller and builds its remaining components. Returns `None` if shutdown is
/// triggered before the registration completes.
async fn join(
    JoinParts { security, cache, controller, own_controller, broker_epoch, lag, is_for_development }: JoinParts,
    config: &Arc<BrokerConfig>,
    opened: OpenedLogs,
    progress: &BrokerProgress,
    shutdown: &Shutdown,
) -> anyhow::Result<Option<(RunningBroker, Vec<BoundListener>)>> {
    let OpenedLogs { dirs, replicas, cluster_id, directory_ids, previous } = opened;
    let world = &security.world;
    let listeners = bind_all(world, config, &security).await?;
    let registry_listener = bind_schema_registry(world, config, &security).await?;
    let endpoints = endpoints(world, config, &listeners)?;
    progress.on_bound();

    let incarnation = world.random_uuid();
    let request = lifecycle::request(config, &cluster_id, incarnation, endpoints, &directory_ids, previous);
    let epoch = tokio::select! {
        biased;
        registered = lifecycle::register(world, &controller, config, &dirs, request) => registered?,
        () = shutdown.cancelled() => return Ok(None),
        never = add_unlisted_controllers(world, &dirs, controller.active(), own_controller) => match never {},
    };
    broker_epoch.set(epoch);
    replicas.set_broker_epoch(epoch);
    tracing::info!(event = "broker.registered", broker = %config.node_id, %epoch, cluster = cluster_id, "registered");

    let live = LiveConfig::new(config.clone());
    security.check_changes(&live);
    let controller_state = ActiveControllerState::default();
    let topic_creator =
        TopicCreator::new(world.clone(), config.clone(), cache.clone(), controller.clone(), is_for_development);
    let share_states = ShareStates::new(world.clone(), config, cache.clone(), replicas.clone(), topic_creator.clone());
    let groups = Arc::new(GroupCoordinators::new(world.clone(), config, replicas.clone(), share_states.clone()));

    let timeout = config.network.request_timeout;
    let markers = Arc::new(MarkerWriter::new(
        world.clone(),
        config.node_id,
        cache.clone(),
        replicas.clone(),
        groups.clone(),
        timeout,
    ));
    let listener = config.inter_broker_listener.clone();
    let peers = Arc::new(Peers::new(world.clone(), cache.clone(), listener, config.node_id));
    let sender =
        MarkerSender::new(world.clone(), config.node_id, cache.clone(), markers.clone(), peers.clone(), timeout);
    let blocks = ControllerRequests::new(controller.clone(), config.node_id, broker_epoch.clone());
    let producer_ids = Arc::new(ProducerIds::new(world.clone(), cache.clone(), Arc::new(blocks)));
    let transactions =
        TransactionCoordinators::new(world.clone(), config, replicas.clone(), producer_ids.clone(), Arc::new(sender));

    let dead_letters = DeadLetters::new(DeadLetterParts {
        world: world.clone(),
        live: live.clone(),
        cache: cache.clone(),
        replicas: replicas.clone(),
        // Dead letters get their own connections, because a write that waits for replication would delay the
        // coordinators' responses.
        peers: Arc::new(Peers::new(world.clone(), cache.clone(), config.inter_broker_listener.clone(), config.node_id)),
        topics: topic_creator.clone(),
    });

    let shares = ShareManager::new(ShareParts {
        world: world.clone(),
        config: config.clone(),
        cache: cache.clone(),
        replicas: replicas.clone(),
        states: share_states.clone(),
        dead_letters,
    });
    let registry = SchemaRegistry::new(SchemaRegistryParts {
        world: world.clone(),
        live: live.clone(),
        cache: cache.clone(),
        replicas: replicas.clone(),
        topics: topic_creator.clone(),
    });

    let publisher = Publisher {
        authorization: config.security.authorization(),
        schema_registry: registry.clone(),
        cache: cache.clone(),
        config: live.clone(),
        replicas: replicas.clone(),
        groups: groups.clone(),
        transactions: transactions.clone(),
        share_states: share_states.clone(),
    };

    let (files, image_writers) = ImageFiles::start(world, &dirs);
    let follower = Follower::new(
        world.clone(),
        controller.clone(),
        Arc::new(publisher),
        files,
        (config.node_id, epoch),
        cluster_id.clone(),
        controller_state.clone(),
    );
    let follower = world.spawn("metadata follower", follower.run());

    let incarnation = Incarnation { broker_id: config.node_id, broker_epoch: epoch, incarnation };
    let pace = HeartbeatPace::new(config.lifecycle.heartbeat_interval, is_for_development);
    let liveness = Liveness::start(world, &controller, incarnation, pace, &cache, controller_state, &replicas);
    liveness.set_groups_claims(odradek_node::security::authorizer::groups_claims(&config.security));

    let lag_interval = config.groups.lag_interval;
    let lag = (!lag_interval.is_zero()).then(|| {
        let watch = LagWatch {
            world: world.clone(),
            config: config.clone(),
            share_states: share_states.clone(),
            cache: cache.clone(),
            replicas: replicas.clone(),
            groups: groups.clone(),
            peers: peers.clone(),
            board: lag,
            series_max: config.groups.lag_metrics_max,
        };
        world.spawn("lag of groups", watch.run(lag_interval))
    });

    let api = Api::new(ApiParts {
        world: world.clone(),
        config: config.clone(),
        live,
        cluster_id,
        cache: cache.clone(),
        controller: controller.clone(),
        replicas: replicas.clone(),
        groups: groups.clone(),
        transactions: transactions.clone(),
        markers,
        peers,
        producer_ids,
        topic_creator,
        shares,
        share_states,
        schema_registry: registry,
        registry_port: registry_listener.as_ref().map(|listener| listener.port),
    });

    let world = world.clone();
    let config = config.clone();
    let running = RunningBroker {
        world,
        config,
        epoch,
        cache,
        controller,
        follower,
        image_writers,
        liveness,
        api,
        groups,
        transactions,
        replicas,
        dirs,
        lag,
        security,
        schema_registry_listener: registry_listener,
    };
    Ok(Some((running, listeners)))
}

/// The opened log directories and their logs, with the cluster ID and the details of the last shutdown that they
/// record.
struct OpenedLogs {
    dirs: Arc<LogDirs>,
    replicas: Arc<ReplicaManager>,
    cluster_id: String,
    directory_ids: Vec<Uuid>,
    previous: LastStop,
}

async fn open_logs(
    world: &World,
    config: &Arc<BrokerConfig>,
    controller: &ControllerClient,
    broker_epoch: &CurrentBrokerEpoch,
    store: Option<Arc<dyn RemoteStore>>,
    exporter: &mut MetricsExporter,
) -> anyhow::Result<OpenedLogs> {
    let open_files_max = match config.log.open_files_max {
        0 => OpenFiles::COUNT_DEFAULT,
        count => count,
    };
    let dirs = config.log_dirs.clone();
    let wanted = LogDirsConfig { dirs, node_id: config.node_id, cluster_id: None, open_files_max };
    let fs = world.fs.clone();
    let mut rng = world.rng();
    let dirs = world.spawn_blocking(move || LogDirs::open(fs, &wanted, &mut rng)).await;
    // Unwrap the cause, because the exit code depends on its type, which a transparent error hides.
    let dirs = dirs.map_err(|error| match error {
        IdentityError::MetaProperties(cause) => anyhow::Error::from(cause),
        other => other.into(),
    })?;

    let cluster_id = dirs.cluster_id().to_owned();
    controller.history.set_cluster_id(&cluster_id);
    exporter.push_as(NodeKind::Broker, config.node_id.0, &cluster_id);
    let directory_ids = dirs.online().map(|dir| dir.id).collect();
    let requests = ControllerRequests::new(controller.clone(), config.node_id, broker_epoch.clone());
    let dirs = Arc::new(dirs);
    metrics::register_recovery(exporter.metrics(), config.node_id, &dirs);

    let on_disk = dirs.clone();
    let files = move || {
        on_disk.sync_copied_files();
        if on_disk.epoch_of_last_stop().is_some() {
            on_disk.accept_copied_files();
        }
        let is_copy = on_disk.has_copied_files(odradek_metadata::broker_copy::FILE_NAME);
        let may_lack_writes = is_copy || !on_disk.has_kept_page_cache();
        let last_run = if is_copy { None } else { on_disk.last_run() };
        (on_disk.files_id(), on_disk.refused_files_id(), may_lack_writes, last_run)
    };
    let (files_id, refused_files_id, may_lack_writes, last_run) = world.spawn_blocking(files).await;

    let replicas = ReplicaManager::start(world.clone(), config.clone(), dirs.clone(), Arc::new(requests), store);
    let (position, replicas) = futures::join!(stored_position(world, &dirs), replicas);
    controller.history.start_at(position);

    let epoch = dirs.epoch_of_last_stop().map(BrokerEpoch);
    let stored_offset = position.map_or(0, |position| position.offset);
    let on_disk = dirs.clone();
    let has_schemas = world.spawn_blocking(move || may_have_seen_schemas(&on_disk)).await;
    let previous = LastStop {
        epoch,
        has_lost: dirs.has_lost(),
        has_schemas,
        files_id,
        refused_files_id,
        may_lack_writes,
        has_synced_writes: last_run.is_some(),
        had_durable_default: last_run.is_some_and(|run| run.had_durable_default),
        was_leaving: last_run.is_some_and(|run| run.was_leaving),
        stored_offset,
    };
    Ok(OpenedLogs { dirs, replicas, cluster_id, directory_ids, previous })
}
