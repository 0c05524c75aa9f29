//! The quorum: openraft over our own log, state machine and network.
//!
//! [`start`] opens the files and joins the quorum. openraft spawns its tasks on the thread that calls it. In production
//! that is a dedicated thread, so that the load on the worker threads does not delay a heartbeat.
//! [`view::MetadataView`] has the applied metadata. Disk I/O runs on the blocking pool.

pub mod activity;
pub mod convert;
pub mod directory;
pub mod durable_end;
pub mod formation;
pub mod identity;
pub mod log_store;
pub mod majority;
pub mod network;
pub mod receipt;
pub mod recovery;
pub mod roster;
mod runtime;
pub mod segment_store;
mod sled_copy;
mod sled_panics;
pub mod sled_store;
mod sled_sync;
mod sled_watcher;
pub mod snapshot;
pub mod stale_copy;
pub mod starts_file;
mod startup_check;
pub mod state_machine;
pub mod store_choice;
mod survey;
pub mod tick_control;
pub mod types;
pub mod view;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use anyhow::Context;
use odradek_common::config::HostPort;
use odradek_controller_core::campaign::{CampaignTimer, leader_lease};
use odradek_node::diagnostics::standstill::WorkProgress;
use odradek_node::{Shutdown, World};
use openraft::type_config::TypeConfigExt;
use openraft::{Config, SnapshotPolicy};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

use durable_end::DurableEndFile;
use formation::Formation;
use identity::QuorumIdentity;
use log_store::{RaftLog, Recovered};
use roster::QuorumRoster;
use stale_copy::StaleCopyDetector;
use startup_check::CheckedDirectory;
use state_machine::StateMachine;
use types::{NodeId, ServerMetrics, TypeConfig, Vote, WatchReceiver};
use view::MetadataView;

pub type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// The timeout for the final sync at shutdown, so that a hung disk cannot block it.
const LAST_SYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// The disk format of the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum LogStoreKind {
    #[default]
    Sled,
    Segments,
}

/// The configuration of one node of the quorum.
#[derive(Clone, Debug)]
pub struct RaftOptions {
    pub node_id: NodeId,
    pub cluster_id: Arc<str>,
    /// The configured advertised address. This controller announces it, unless only the listener's address has changed.
    pub address: HostPort,
    pub listener: HostPort,
    /// An explicitly configured address to announce, instead of one derived from the listener.
    pub stated_address: Option<HostPort>,
    /// The voters in `controller.quorum.voters`. They form the quorum if none exists, unless the directory was
    /// formatted with other initial controllers or with `--no-initial-controllers`.
    pub voters: BTreeMap<NodeId, HostPort>,
    /// Further addresses at which this controller looks for its quorum.
    pub bootstrap_servers: Vec<HostPort>,
    /// True if this controller has bootstrap metadata that was adopted from an existing cluster.
    pub has_bootstrap: bool,
    /// True if the bootstrap metadata is not adopted, but holds the first users of a new cluster.
    pub has_first_users: bool,
    /// The formatted metadata directory, which holds `snapshots/` and the log (`raft-log/` or `raft-segments/`).
    pub dir: PathBuf,
    /// The kind of store for a new log. An existing log keeps its format.
    pub store: LogStoreKind,
    /// The size of sled's page cache.
    pub cache_bytes: u64,
    pub heartbeat_interval_ms: u64,
    /// About three attempts to elect a leader fit into this time.
    pub election_timeout_ms: u64,
    /// A follower starts an election after about this long without a message from the leader. The exact time is
    /// randomised.
    pub leader_timeout_ms: u64,
    /// The minimum timeout for the response to a heartbeat or an append.
    pub request_timeout_ms: u64,
    /// A snapshot is taken after this many entries.
    pub snapshot_interval_entries: u64,
}

/// A handle to this controller's running Raft node, and the state around it. Cheap to clone.
#[derive(Clone)]
pub struct RaftNode {
    pub raft: Raft,
    pub view: Arc<MetadataView>,
    /// When the last message from the leader arrived.
    pub leader_contact: Arc<tick_control::LeaderContact>,
    /// The `Instant` at which another controller last called this one, which proves that its port is reachable.
    pub called_at: Arc<AtomicU64>,
    /// The decision that is being taken. A controller gives up its leadership if one does not end.
    pub decisions: WorkProgress,
    /// Changes with the vote, the role, the leader or the membership, and closes when Raft stops. openraft's own
    /// channel would wake its receivers for every message from the leader.
    pub server_state: watch::Receiver<ServerMetrics>,
    pub campaigns: Arc<Mutex<CampaignTimer>>,
    pub formation: Arc<Formation>,
    pub identity: Arc<QuorumIdentity>,
    pub roster: Arc<QuorumRoster>,
    pub stale_copy_detector: Arc<StaleCopyDetector>,
    /// After this long without a message, contact with the majority counts as lost.
    pub silence_max: Duration,
    /// Triggered before Raft is stopped, to end the calls into it. Raft would log an error for each call that is
    /// pending or arrives later.
    pub stopping: Shutdown,
    end_file: DurableEndFile,
}

impl RaftNode {
    /// Stops Raft and closes the log. An error from Raft is ignored, because it has already stopped the decider.
    pub async fn stop(&self, world: &World) {
        self.stopping.cancel();
        let _ = self.raft.shutdown().await;

        // If the sync fails, the `durable-end` file still holds a valid lower bound.
        let end_file = self.end_file.clone();
        let _ = world.timeout(LAST_SYNC_TIMEOUT, world.spawn_blocking(move || end_file.sync())).await;
    }
}

fn config(options: &RaftOptions) -> anyhow::Result<Config> {
    // `tick_control` times the elections, so openraft's two election timeouts only set the leader's lease and the
    // timeout of a vote request.
    let lease = leader_lease(Duration::from_millis(options.leader_timeout_ms));
    let election_timeout_max = u64::try_from(lease.as_millis()).unwrap_or(u64::MAX).max(2);
    let election_timeout_min = election_timeout_max - 1;
    #[allow(clippy::needless_update)]
    let config = Config {
        cluster_name: options.cluster_id.to_string(),
        heartbeat_interval: options.heartbeat_interval_ms,
        election_timeout_min,
        election_timeout_max,
        install_snapshot_timeout: 60_000,
        max_payload_entries: 256,
        max_append_entries: Some(256),
        replication_lag_threshold: options.snapshot_interval_entries * 2,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(options.snapshot_interval_entries),
        max_in_snapshot_log_to_keep: options.snapshot_interval_entries / 4,
        purge_batch_size: 1,
        enable_pre_vote: Some(true),
        // `tick_control` replaces openraft's tick and election timers.
        enable_tick: false,
        enable_elect: false,
        // A controller with a new disk returns without its log, under the same id. The leader must then send the log
        // from the start, instead of assuming that the follower still has the entries that it acknowledged.
        allow_log_reversion: Some(true),
        ..Config::default()
    };
    config.validate().context(
        "the election timeout must be at least five times the heartbeat interval \
         (`controller.quorum.election.timeout.ms`, `odradek.quorum.heartbeat.interval.ms`)",
    )
}

/// Adds a path to an I/O error, because the operating system reports a full or failing disk without one.
fn with_path(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Triggers a snapshot for each message on `requests`. Ends with Raft, whose network layer owns the senders.
async fn take_requested_snapshots(raft: Raft, mut requests: mpsc::Receiver<()>) {
    while requests.recv().await.is_some() && raft.trigger().snapshot().await.is_ok() {}
}

/// Opens the log and the snapshots, and joins the quorum. A controller without a log first finds out whether a quorum
/// exists ([`formation`]). That runs in a separate task, because the controller must respond to the others meanwhile.
///
/// # Errors
/// Fails if a file is corrupt or of an unknown format, if the options contradict each other, or if they list other
/// voters than those of a static quorum.
pub async fn start(world: World, options: RaftOptions) -> anyhow::Result<RaftNode> {
    runtime::seed(world.entropy.next_u64() ^ options.node_id);
    let config = Arc::new(config(&options)?);
    let mut directory = CheckedDirectory::check(&world, &options).await?;
    directory.check_identity().await?;
    let (store, recovered, machine) = directory.open().await?;
    let end_file = store.end_file();

    let identity = Arc::new(QuorumIdentity::open(&world, &options, recovered.is_empty()).await?);
    recovery::take_effect(&world, &options, &identity).await?;
    let roster = Arc::new(QuorumRoster::new(options.node_id, options.voters.clone()));

    let opened = recovered.promise();
    // Present the stored vote as uncommitted. Otherwise openraft would renew the former leader's lease, and a restarted
    // quorum would wait for it to expire. The former leader itself would campaign immediately, without a pre-vote. This
    // is safe: no read relies on the lease, and the next vote that openraft saves is at least the stored one, because a
    // term has only one leader.
    let vote = recovered.vote.map(|vote| Vote { committed: false, ..vote });
    let log = RaftLog::new(world.clone(), Arc::new(store), Recovered { vote, ..recovered });
    let stale_copy_detector =
        Arc::new(StaleCopyDetector::start(&world, &options, identity.clone(), roster.clone(), &log, opened).await?);
    let writes = log.writes();
    let view = machine.view();

    let election_timeout = Duration::from_millis(options.election_timeout_ms);
    let leader_timeout = Duration::from_millis(options.leader_timeout_ms);
    let new_timer = || CampaignTimer::new(election_timeout, leader_timeout, world.rng(), world.instant());
    let campaigns = Arc::new(Mutex::new(new_timer()));
    let (network, snapshot_requests) = network::Network::new(
        &world,
        &options,
        identity.clone(),
        roster.clone(),
        stale_copy_detector.clone(),
        campaigns.clone(),
    );
    let raft = Raft::new(options.node_id, config, network, log, machine).await.context("Raft does not start")?;
    roster.attach(&raft);

    let formation = Arc::new(Formation::new(&options, identity.clone(), view.clone()));
    let mut is_elected_alone = false;
    match formation.check_stored(&raft).await {
        // The only voter has no leader to wait for.
        Ok(true) if roster.is_alone() && identity.may_campaign(&roster.membership()) => {
            raft.trigger().elect(false).await.context("Raft does not start")?;
            is_elected_alone = true;
        }
        Ok(true) => {}
        Ok(false) => drop(TypeConfig::spawn(formation.clone().run(world.clone(), raft.clone()))),
        Err(refused) => {
            // Shut Raft down to close the log.
            let _ = raft.shutdown().await;
            return Err(refused);
        }
    }

    // Restart the election timer, so that the time spent loading the log does not count as silence from the leader.
    *campaigns.lock() = new_timer();
    let leader_contact = Arc::new(tick_control::LeaderContact::default());
    let (server_state_sender, server_state) = watch::channel(raft.server_metrics().borrow_watched().clone());
    let decisions = WorkProgress::default();
    let tick_control = tick_control::TickControl {
        standstill: tick_control::StandstillWatcher::new(&world, writes, decisions.clone(), options.dir.clone()),
        world,
        raft: raft.clone(),
        identity: identity.clone(),
        roster: roster.clone(),
        leader_contact: leader_contact.clone(),
        server_state: server_state_sender,
        heartbeat_interval: Duration::from_millis(options.heartbeat_interval_ms),
        campaigns: campaigns.clone(),
        is_elected_alone,
    };
    // Spawn these on the same thread as Raft's own tasks.
    drop(TypeConfig::spawn(tick_control.run()));
    drop(TypeConfig::spawn(take_requested_snapshots(raft.clone(), snapshot_requests)));

    let silence_max = leader_timeout * 2;
    Ok(RaftNode {
        raft,
        view,
        leader_contact,
        called_at: Arc::default(),
        decisions,
        server_state,
        campaigns,
        formation,
        identity,
        roster,
        stale_copy_detector,
        silence_max,
        stopping: Shutdown::new(),
        end_file,
    })
}
