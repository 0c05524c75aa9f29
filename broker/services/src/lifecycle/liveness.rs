//! The liveness stream: a gRPC stream that carries this broker's heartbeats to the active controller (KIP-631).
//!
//! It runs on a dedicated thread that does no disk I/O, so that a broker under load does not look dead. No heartbeat is
//! sent while the broker's worker threads are stalled, because such a broker serves no client and should lose its
//! leaderships.
//!
//! The end of the stream is the controller's first sign of a crash, so an established stream that breaks is reopened at
//! once to the same controller. If that fails, the broker looks for the active one. The heartbeats report how long
//! connecting takes, and the controller waits accordingly.
//!
//! The heartbeats also report unresponsive leaders and followers, which gives the controller independent evidence that
//! a broker has hung. The controller also uses this stream to request a handover before a planned leader change.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::OptionFuture;
use odradek_broker_core::clock_check::{ClockCheck, ClockVerdict};
use odradek_broker_core::peer_silence::{PeerId, PeerSilence};
use odradek_common::config::HostPort;
use odradek_common::time::{Instant, Timestamp};
use odradek_common::{BrokerEpoch, BrokerId, ErrorCode, TopicIdPartition, Uuid};
use odradek_metadata::Image;
use odradek_node::diagnostics::standstill::{STANDSTILL, WorkerProbe};
use odradek_node::world::{BoxFuture, TaskHandle};
use odradek_node::{Backoff, World, grpc, log};
use odradek_proto::admin::GroupsClaim;
use odradek_proto::broker::broker_service_client::BrokerServiceClient;
use odradek_proto::broker::{LivenessRequest, LivenessResponse, SilentPeer, SoleCopy};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use super::pace::{HeartbeatPace, INTERVAL_MIN};
use super::{handover, marks, successor};
use crate::metadata::{
    ActiveController, ActiveControllerState, BrokerHistory, ControllerClient, ELECTION_BACKOFF, MetadataCache,
    jittered, log_if_other_history, log_if_refused, log_reached, log_same_history, log_unreachable,
};
use odradek_broker_replica::{LastReplicaCheck, LeaderHandovers, MarkedReplica, PeerContacts, ReplicaManager};

/// If a peer broker is unresponsive and the controller has not responded for this long either, the broker starts to
/// look for a newly elected controller.
const SEARCH_AFTER: Duration = Duration::from_millis(500);

/// If the controller does not respond for this long, the broker closes the stream and tries another one.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// The timeouts for opening the stream. The timeout doubles each time it expires, because all controllers may be far
/// away.
const OPEN_TIMEOUTS: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(4));

/// How often a broken stream is reopened to the same controller before another one is tried. This is cheap, because a
/// dead controller refuses the connection at once.
const REOPENINGS: u32 = 2;

/// The size limit of a message from the controller. A handover request takes about 30 bytes per partition.
const MESSAGE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The number of heartbeats that may be queued on a slow stream.
const OUTBOX: usize = 2;

/// This broker's state, as last reported by the active controller.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LifecycleStatus {
    pub is_caught_up: bool,
    pub is_fenced: bool,
    pub should_shut_down: bool,
    /// The controller's explanation if this process's registration is no longer valid, so that it must exit. Never
    /// reset.
    pub replaced: Option<String>,
}

impl Default for LifecycleStatus {
    fn default() -> Self {
        Self { is_caught_up: false, is_fenced: true, should_shut_down: false, replaced: None }
    }
}

/// The handle to the task that sends this broker's heartbeats.
pub struct Liveness {
    status: watch::Receiver<LifecycleStatus>,
    report: Arc<watch::Sender<HeartbeatReport>>,
    answered_at: watch::Receiver<Instant>,
    task: TaskHandle,
}

/// The part of a heartbeat that the rest of the broker sets.
#[derive(Clone, PartialEq, Debug, Default)]
struct HeartbeatReport {
    wants_shutdown: bool,
    /// The partitions in which only this broker may have acknowledged records. `None` until it has stopped leading
    /// during a shutdown.
    sole_copies: Option<Vec<TopicIdPartition>>,
    offline_log_dirs: Vec<Uuid>,
    full_log_dirs: Vec<Uuid>,
    groups_claims: Vec<GroupsClaim>,
}

/// Identifies one run of a broker process.
#[derive(Clone, Copy, Debug)]
pub struct Incarnation {
    pub broker_id: BrokerId,
    pub broker_epoch: BrokerEpoch,
    pub incarnation: Uuid,
}

impl Liveness {
    pub fn start(
        world: &World,
        controller: &ControllerClient,
        incarnation: Incarnation,
        pace: HeartbeatPace,
        cache: &MetadataCache,
        controller_state: ActiveControllerState,
        replicas: &ReplicaManager,
    ) -> Self {
        let (status_sender, status) = watch::channel(LifecycleStatus::default());
        let report = Arc::new(watch::Sender::new(HeartbeatReport::default()));
        let (answered_sender, answered_at) = watch::channel(world.instant());
        let stream = LivenessStream {
            world: world.clone(),
            active: controller.active().clone(),
            history: controller.history.clone(),
            incarnation,
            pace,
            cache: cache.clone(),
            contacts: replicas.contacts.clone(),
            handovers: replicas.handovers.clone(),
            peers: PeerSilence::default(),
            clock_check: ClockCheck::default(),
            interval: Duration::ZERO,
            published: cache.subscribe_published(),
            report: report.subscribe(),
            marked: replicas.marked_replicas(),
            last_replicas: replicas.last_replicas(),
            status: status_sender,
            answered_at: answered_sender,
            controller_state,
            workers: WorkerProbe::new(world),
            are_workers_stalled: false,
            standbys: BTreeMap::new(),
            opening_time: None,
            has_answered: false,
        };
        let task = world.spawn_isolated("liveness", stream.run());
        Self { status, report, answered_at, task }
    }

    /// Sets the token claims from which this broker reads user groups. The next regular heartbeat carries them, so that
    /// the controller can compare them with those of other nodes.
    pub fn set_groups_claims(&self, claims: Vec<GroupsClaim>) {
        self.report.send_if_modified(|report| {
            report.groups_claims = claims;
            false
        });
    }

    pub fn status(&self) -> watch::Receiver<LifecycleStatus> {
        self.status.clone()
    }

    /// Completes when no active controller has answered a heartbeat for `timeout`.
    pub async fn until_unanswered_for(&self, world: &World, timeout: Duration) {
        loop {
            let deadline = *self.answered_at.borrow() + timeout;
            if world.instant() >= deadline {
                return;
            }
            world.clock.sleep_until(deadline).await;
        }
    }

    /// Asks the controller to move this broker's leaderships away and to permit its shutdown.
    pub fn ask_for_shutdown(&self) {
        self.update_report(|report| report.wants_shutdown = true);
    }

    /// Reports the partitions in which only this broker may have acknowledged records. The controller may delay the
    /// shutdown for them.
    pub fn set_sole_copies(&self, partitions: Vec<TopicIdPartition>) {
        self.update_report(|report| report.sole_copies = Some(partitions));
    }

    pub fn set_offline_log_dirs(&self, directories: Vec<Uuid>) {
        self.update_report(|report| report.offline_log_dirs = directories);
    }

    /// Reports the log directories that currently reject produced records, so that the controller moves their
    /// leaderships.
    pub fn set_full_log_dirs(&self, directories: Vec<Uuid>) {
        self.update_report(|report| report.full_log_dirs = directories);
    }

    /// Applies `change` to the report, and triggers an early heartbeat only if that changed it.
    fn update_report(&self, change: impl FnOnce(&mut HeartbeatReport)) {
        self.report.send_if_modified(|report| {
            let before = report.clone();
            change(report);
            *report != before
        });
    }

    /// Closes the stream, which tells the controller that this broker has stopped.
    pub fn stop(&self) {
        self.task.abort();
    }
}

struct LivenessStream {
    world: World,
    active: ActiveController,
    history: BrokerHistory,
    incarnation: Incarnation,
    pace: HeartbeatPace,
    cache: MetadataCache,
    contacts: PeerContacts,
    handovers: Arc<LeaderHandovers>,
    /// The unresponsive peers, as of the last check of `contacts`.
    peers: PeerSilence,
    clock_check: ClockCheck,
    /// The time until the next heartbeat, as announced in the last one.
    interval: Duration,
    published: watch::Receiver<i64>,
    report: watch::Receiver<HeartbeatReport>,
    marked: watch::Receiver<BTreeMap<TopicIdPartition, MarkedReplica>>,
    last_replicas: watch::Receiver<BTreeMap<TopicIdPartition, LastReplicaCheck>>,
    status: watch::Sender<LifecycleStatus>,
    answered_at: watch::Sender<Instant>,
    controller_state: ActiveControllerState,
    workers: WorkerProbe,
    /// True if the worker threads were stalled at the last check.
    are_workers_stalled: bool,
    /// Cached connections to controllers that were not active at the last attempt, each with its connection setup time.
    /// During an election every broker retries ten times a second, and new connections would load the controllers that
    /// must elect.
    standbys: BTreeMap<HostPort, (Channel, Option<Duration>)>,
    /// The time from the first use of the current channel to its first response, including the handshakes.
    opening_time: Option<Duration>,
    /// Whether the controller has answered a heartbeat of the present stream.
    has_answered: bool,
}

/// Why a liveness stream ended.
#[derive(Debug, thiserror::Error)]
enum LivenessStreamEnd {
    #[error("{}", grpc::cause(.0))]
    Status(#[from] Status),
    #[error("the controller closed the stream")]
    Closed,
    #[error("no stream within {0:?}")]
    NotOpened(Duration),
    #[error("nothing was heard for {SILENCE_MAX:?}")]
    Silent,
    #[error("it does not answer, and {0} is active")]
    Succeeded(HostPort),
    #[error("{code}: {message}")]
    Refused { code: ErrorCode, message: String },
}

impl LivenessStream {
    async fn run(mut self) {
        let mut backoff = ELECTION_BACKOFF;
        let mut timeouts = OPEN_TIMEOUTS;
        let mut timeout = timeouts.next_pause();
        let mut reopenings = 0;
        // The controller to reconnect to. It is kept here because a failed call on another connection may have cleared
        // `active`.
        let mut same = None;
        loop {
            if !self.may_send() {
                self.world.sleep(self.pace.interval(&PeerSilence::default(), false)).await;
                continue;
            }

            let controller = same.take().unwrap_or_else(|| self.active.candidate());
            let opened_at = self.world.instant();
            // The controller client's connection cannot be reused, because it belongs to another runtime.
            let new_channel = || (self.history.channel(&self.world, &controller), None);
            let (channel, opening_time) = self.standbys.remove(&controller).unwrap_or_else(new_channel);
            self.opening_time = opening_time;
            let end = match self.serve(&controller, channel.clone(), timeout).await {
                Ok(never) => match never {},
                Err(end) => end,
            };

            let lasted = self.world.instant().saturating_since(opened_at);
            if std::mem::take(&mut self.has_answered) && lasted > INTERVAL_MIN {
                reopenings = REOPENINGS;
                timeouts.reset();
                timeout = timeouts.next_pause();
            } else if matches!(end, LivenessStreamEnd::NotOpened(_)) {
                timeout = timeouts.next_pause();
            }

            let attempts_left = std::mem::take(&mut reopenings);
            let at_once = match &end {
                LivenessStreamEnd::Refused { code: ErrorCode::StaleBrokerEpoch, message } => {
                    let message = message.clone();
                    self.status.send_modify(|status| status.replaced = Some(message));
                    return;
                }
                LivenessStreamEnd::Status(status) if status.code() == tonic::Code::FailedPrecondition => {
                    if !self.active.is_misdirected(&controller, status) {
                        self.standbys.insert(controller.clone(), (channel, self.opening_time));
                    }
                    self.active.follow(&controller, status)
                }
                LivenessStreamEnd::Succeeded(successor) => {
                    drop(channel);
                    self.active.set(successor.clone());
                    self.controller_state.urge(successor);
                    true
                }
                LivenessStreamEnd::Status(_) | LivenessStreamEnd::Closed if attempts_left > 0 => {
                    drop(channel);
                    reopenings = attempts_left - 1;
                    same = Some(controller.clone());
                    true
                }
                _ => {
                    drop(channel);
                    self.active.clear(&controller);
                    false
                }
            };

            log_unreachable(format_args!("{controller}: {end}"));
            if let LivenessStreamEnd::Status(status) = &end {
                log_if_refused(&controller, status);
                log_if_other_history(&controller, status);
            }
            if matches!(end, LivenessStreamEnd::Silent) {
                self.controller_state.fell_silent();
            }
            tracing::debug!(%controller, %end, "the liveness stream ended");
            if lasted > SILENCE_MAX {
                tracing::info!(event = "controller.lost", %controller, %end, "lost the active controller");
                backoff.reset();
            }

            if !at_once {
                self.world.sleep(jittered(&self.world, &mut backoff)).await;
            }
        }
    }

    async fn serve(
        &mut self,
        controller: &HostPort,
        channel: Channel,
        timeout: Duration,
    ) -> Result<std::convert::Infallible, LivenessStreamEnd> {
        let (outbox, messages) = mpsc::channel(OUTBOX);
        self.look_at_peers();
        let _ = outbox.try_send(self.message());
        let mut client = BrokerServiceClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let timeout = timeout + self.world.dialers.controllers.extra_time();
        let began = self.world.instant();
        let opened = self.world.timeout(timeout, client.liveness(ReceiverStream::new(messages))).await;
        self.opening_time.get_or_insert(self.world.instant().saturating_since(began));
        let responses = opened.map_err(|_| LivenessStreamEnd::NotOpened(timeout))??.into_inner();
        self.exchange(controller, outbox, responses).await
    }

    async fn exchange(
        &mut self,
        controller: &HostPort,
        outbox: mpsc::Sender<LivenessRequest>,
        mut responses: Streaming<LivenessResponse>,
    ) -> Result<std::convert::Infallible, LivenessStreamEnd> {
        let mut sent_at = self.world.instant();
        let mut heard_at = sent_at;
        let mut looked_at = sent_at;
        let mut has_changed = false;
        // The controller's metadata offset in its last response.
        let mut applied = 0;
        let mut search: Option<BoxFuture<HostPort>> = None;
        loop {
            let next = sent_at + if has_changed { self.pace.after_change.min(self.interval) } else { self.interval };
            // An idle broker checks its peers only before a heartbeat. A busy one also does so when a peer becomes
            // overdue.
            let look = self.peers.next_overdue.filter(|_| self.peers.is_busy);
            let look = look.map_or(next, |overdue| overdue.max(looked_at + INTERVAL_MIN));
            let wake = self.world.clock.sleep_until(next.min(look).min(heard_at + SILENCE_MAX));

            tokio::select! {
                biased;
                response = responses.message() => {
                    let mut response = response?.ok_or(LivenessStreamEnd::Closed)?;
                    if let Some(request) = response.handover.take() {
                        let broker = self.incarnation.broker_id;
                        // Run it on another thread, because a partition's lock may be held during disk I/O.
                        let task = handover::run(self.handovers.clone(), request, broker, outbox.downgrade());
                        self.world.spawn("handover", task);
                        continue;
                    }

                    // A response that has waited through a pause of this process tells a time that is long past.
                    if self.world.instant().saturating_since(heard_at) < SILENCE_MAX {
                        self.check_clock(response.cluster_time_ms.map(Timestamp));
                    }
                    heard_at = self.world.instant();
                    self.standbys.clear();
                    search = None;
                    if !self.peers.silent.is_empty() && self.cache.published_offset() < applied {
                        self.controller_state.urge(controller);
                    }
                    applied = response.metadata_offset;
                    self.on_response(controller, response)?;
                    self.has_answered = true;
                    continue;
                }
                changed = self.report.changed(), if !has_changed => {
                    // The sender lives as long as the broker.
                    changed.map_err(|_| LivenessStreamEnd::Closed)?;
                    has_changed = true;
                    continue;
                }
                Ok(()) = self.marked.changed(), if !has_changed => {
                    has_changed = true;
                    continue;
                }
                Ok(()) = self.last_replicas.changed(), if !has_changed => {
                    has_changed = true;
                    continue;
                }
                changed = self.published.changed(), if !has_changed => {
                    changed.map_err(|_| LivenessStreamEnd::Closed)?;
                    has_changed = true;
                    continue;
                }
                Some(successor) = OptionFuture::from(search.as_mut()) => {
                    return Err(LivenessStreamEnd::Succeeded(successor));
                }
                () = wake => {}
            }

            let now = self.world.instant();
            if now.saturating_since(heard_at) >= SILENCE_MAX {
                return Err(LivenessStreamEnd::Silent);
            }

            looked_at = now;
            has_changed |= self.look_at_peers();
            if search.is_none() && !self.peers.silent.is_empty() && now.saturating_since(heard_at) >= SEARCH_AFTER {
                let others = self.active.others(controller);
                search =
                    Some(successor::find(self.world.clone(), self.history.clone(), self.incarnation, others).boxed());
            }

            if now >= next {
                if self.may_send() {
                    // If the outbox is full, the heartbeat is dropped. A later one carries the same information.
                    let _ = outbox.try_send(self.message());
                } else {
                    // The controller only responds to heartbeats, so its silence means nothing while none is sent.
                    heard_at = now;
                }
                sent_at = now;
                has_changed = false;
            }
        }
    }

    fn check_clock(&mut self, cluster_time: Option<Timestamp>) {
        let system = self.world.clock.now();
        match self.clock_check.judge(system, cluster_time) {
            ClockVerdict::Right => self.world.clock_correction.clear(),
            ClockVerdict::Unknown => {}
            ClockVerdict::Wrong(time) => {
                self.world.clock_correction.set(system, time);
                self.world.report_wrong_clock(time);
            }
        }
    }

    /// Refreshes `self.peers`. Returns true if some peer is unresponsive now and none was before.
    fn look_at_peers(&mut self) -> bool {
        let mut peers = self.contacts.silence(self.world.instant());
        if !peers.silent.is_empty() {
            let image = self.cache.image();
            peers.silent.retain(|peer| self.is_awaited(*peer, &image));
        }
        let before = std::mem::replace(&mut self.peers, peers);
        before.silent.is_empty() && !self.peers.silent.is_empty()
    }

    /// Returns true if an unresponsive peer should be reported to the controller: it is unfenced in that broker epoch,
    /// and has not just disconnected for a good reason.
    fn is_awaited(&self, peer: PeerId, image: &Image) -> bool {
        let (id, epoch) = peer;
        if !image.broker(id).is_some_and(|broker| broker.epoch == epoch && !broker.fenced) {
            return false;
        }
        // A follower also disconnects when it no longer replicates any partition from this leader.
        let local = self.incarnation.broker_id;
        if self.contacts.is_disconnected(peer)
            && !image.partitions().any(|(_, _, partition)| partition.leader == local && partition.isr.contains(&id))
        {
            self.contacts.forget_disconnected(peer);
            return false;
        }
        true
    }

    /// Returns true if heartbeats may be sent, which is unless the worker threads are stalled. Logs each change.
    fn may_send(&mut self) -> bool {
        let are_stalled = self.workers.stand_still();
        if are_stalled != self.are_workers_stalled {
            self.are_workers_stalled = are_stalled;
            if are_stalled {
                tracing::error!(
                    event = "broker.stalled",
                    ongoing = "",
                    remedy = "look for disk.stalled in this log, and check the load of the machine",
                    "this broker's workers have been stalled for {STANDSTILL:?}: no heartbeats are sent until they resume"
                );
            } else {
                log::ended("broker.stalled", "", "this broker's workers and heartbeats have resumed");
            }
        }
        !are_stalled
    }

    fn message(&mut self) -> LivenessRequest {
        let Incarnation { broker_id, broker_epoch, incarnation } = self.incarnation;
        let report = self.report.borrow_and_update();
        self.interval = self.pace.interval(&self.peers, report.wants_shutdown);
        let peers = self.peers.silent.iter();
        let ids = |directories: &[Uuid]| directories.iter().map(|id| id.0.to_vec()).collect();
        let whole_last_replicas = marks::whole(&self.last_replicas.borrow_and_update());
        let (marked_replicas, marked_log_dirs) = marks::report(&self.marked.borrow_and_update());

        LivenessRequest {
            broker_id: broker_id.0,
            broker_epoch: broker_epoch.0,
            incarnation_id: incarnation.0.to_vec(),
            metadata_offset: *self.published.borrow_and_update(),
            want_fence: false,
            want_shutdown: report.wants_shutdown,
            is_resigning: report.wants_shutdown && report.sole_copies.is_none(),
            sole_copies: report.sole_copies.iter().flatten().map(sole_copy).collect(),
            offline_log_dirs: ids(&report.offline_log_dirs),
            full_log_dirs: ids(&report.full_log_dirs),
            marked_replicas,
            marked_log_dirs: ids(&marked_log_dirs),
            checks_last_replicas: true,
            whole_last_replicas,
            position: self.history.position().map(Into::into),
            node_conditions: self.world.problems.list(self.world.instant()),
            groups_claims: report.groups_claims.clone(),
            next_heartbeat_ms: u32::try_from(self.interval.as_millis()).unwrap_or(u32::MAX),
            reconnect_ms: self.opening_time.map_or(0, |time| u32::try_from(time.as_millis()).unwrap_or(u32::MAX)),
            silent_peers: peers.map(|(id, epoch)| SilentPeer { broker_id: id.0, broker_epoch: epoch.0 }).collect(),
            clock_ms: Some(self.world.clock.now().wall.0),
            can_hand_over: true,
            handed_over: 0,
        }
    }

    fn log_fencing(&self, response: &LivenessResponse) {
        let id = self.incarnation.broker_id;
        if !response.is_fenced {
            log::ended("broker.down", id, "this broker is serving again");
        } else if !self.report.borrow().wants_shutdown {
            tracing::warn!(
                event = "broker.down", ongoing = %id, grace_ms = 5_000, is_caught_up = response.is_caught_up,
                remedy = "the active controller logs the reason as broker.fenced",
                "this broker is fenced and not serving clients"
            );
        }
    }

    fn on_response(&self, controller: &HostPort, response: LivenessResponse) -> Result<(), LivenessStreamEnd> {
        let code = i16::try_from(response.error_code).map_or(ErrorCode::UnknownServerError, ErrorCode::from_code);
        if code.is_error() {
            return Err(LivenessStreamEnd::Refused { code, message: response.error_message });
        }

        self.answered_at.send_replace(self.world.instant());
        self.active.set(controller.clone());
        log_reached(controller);
        log_same_history();
        self.log_fencing(&response);
        self.controller_state.has_applied(response.metadata_offset);

        self.status.send_if_modified(|status| {
            let next = LifecycleStatus {
                is_caught_up: response.is_caught_up,
                is_fenced: response.is_fenced,
                should_shut_down: status.should_shut_down || response.should_shut_down,
                replaced: None,
            };
            if *status == next {
                return false;
            }
            match (status.is_fenced, next.is_fenced) {
                (false, true) => tracing::info!(event = "broker.fenced", "this broker is fenced"),
                (true, false) => tracing::info!(event = "broker.unfenced", "this broker is unfenced"),
                _ => {}
            }
            *status = next;
            true
        });
        Ok(())
    }
}

fn sole_copy(id: &TopicIdPartition) -> SoleCopy {
    SoleCopy { topic_id: id.topic_id.0.to_vec(), partition: id.partition.0 }
}
