//! The task of a fetcher, which polls the leader for as long as the broker runs.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use odradek_broker_core::fetch_window::FetchWindow;
use odradek_broker_core::fetcher_load::FetcherLoad;
use odradek_common::time::Instant;
use odradek_common::{BrokerEpoch, BrokerId};
use odradek_node::security::sasl::DialRefusal;
use odradek_node::{Backoff, Connection};
use odradek_wire::fetch_request::{FetchRequest, FetchTopic};
use odradek_wire::fetch_response::FetchResponse;

use super::forks::COMPARED_PARTITIONS_MAX;
use super::mirroring::SourceLink;
use super::requests::{FETCH_VERSION, PollError, connect, fetch_request, round_trip};
use super::{Fetcher, FetcherContext, Fetchers};
use crate::contacts::PeerContact;
use crate::following::catch_up;
use crate::following::catch_up::CatchUpPause;
use crate::standing_timer::StandingTimer;
use crate::throttle::ReplicationSide;

/// An open poll may end by itself for this long, before a request ends it. Partitions that come together are then added
/// together.
const END_POLL_AFTER: Duration = Duration::from_millis(3);

/// The memory of a request with more partitions is freed.
const KEPT_PARTITIONS_MAX: usize = 16;

/// Runs for as long as the broker, or as its source.
pub(super) async fn run(fetcher: Arc<Fetcher>, fetchers: Arc<Fetchers>) {
    let context = fetchers.context.clone();
    let pauses = fetcher.id.is_catching_up.then(|| CatchUpPause::new(context.world.instant(), &context.recent_appends));
    let load = FetcherLoad::new(context.world.instant());
    let timer = StandingTimer::default();
    let mut task = FetcherTask {
        backoff: context.backoff(fetcher.id),
        fetcher,
        fetchers,
        context,
        connection: None,
        link: None,
        pauses,
        window: FetchWindow::default(),
        load,
        timer,
        contact: None,
        is_refused: false,
        sent_topics: Vec::new(),
    };
    while !task.fetcher.source.as_ref().is_some_and(|source| source.is_retired()) {
        task.step().await;
    }
}

/// Logs a leader that refuses this broker's certificate, login or permission, or whose certificate this broker refuses.
pub(super) fn log_refusal(leader: BrokerId, cause: impl std::fmt::Display) {
    tracing::error!(
        event = "leader.refused", recurring = %leader, %cause,
        remedy = "check the certificates, the credentials and CLUSTER_ACTION of the brokers on inter.broker.listener.name",
        "this broker is not authorized to fetch from broker {leader}: its replicas fall behind"
    );
}

/// A fetcher with its connection and its pauses.
pub(super) struct FetcherTask {
    pub(super) fetcher: Arc<Fetcher>,
    pub(super) fetchers: Arc<Fetchers>,
    pub(super) context: Arc<FetcherContext>,
    pub(super) connection: Option<Connection>,
    /// With each connection to a source.
    pub(super) link: Option<SourceLink>,
    /// For failures to reach the leader.
    pub(super) backoff: Backoff,
    /// Only in a fetcher for replicas that catch up.
    pub(super) pauses: Option<CatchUpPause>,
    window: FetchWindow,
    /// With the registration of the leader that the connection was opened to.
    contact: Option<PeerContact>,
    /// The leader's port has refused the last connection. The contact stays awaited, so a new active controller learns of the death.
    is_refused: bool,
    pub(super) load: FetcherLoad,
    /// For `replica.socket.timeout.ms`.
    timer: StandingTimer,
    /// The last request's, if they were few. The next one uses their memory.
    sent_topics: Vec<FetchTopic>,
}

impl FetcherTask {
    async fn step(&mut self) {
        let mut now = self.context.world.instant();
        let mut next = self.fetcher.resume(&self.context, now);
        if let Some(source) = self.fetcher.source.clone() {
            if self.prepare_source(&source).await {
                return;
            }
            now = self.context.world.instant();
            next = self.fetcher.followed.lock().next_check(now);
        } else {
            let unchecked = self.fetcher.followed.lock().unchecked(COMPARED_PARTITIONS_MAX);
            if !unchecked.is_empty() {
                if let Err(error) = self.find_forks(&unchecked).await {
                    return self.fail(&error).await;
                }
                // The poll does not wait, because further partitions may be left.
                now = self.context.world.instant();
                next = Some(now);
            }
        }
        let (is_idle, syncing) = {
            let followed = self.fetcher.followed.lock();
            (followed.session.is_idle(), followed.syncing())
        };
        if !syncing.is_empty() {
            return self.sync(syncing).await;
        }
        if self.context.registry.local_epoch() == BrokerEpoch::NONE {
            self.fetcher.changed.notified().await;
            return;
        }
        if is_idle {
            // Each retry of a paused partition would cost a source a handshake and a login.
            if self.link.is_none() || next.is_none() {
                self.disconnect();
            }
            self.wait_for_change(next).await;
            self.load = FetcherLoad::new(self.context.world.instant());
            return;
        }
        self.expect_response(now);
        let polled = self.poll(next, now).await;
        self.is_refused = polled.as_ref().is_err_and(PollError::is_refusal);
        if !self.is_refused {
            self.contact.iter().for_each(PeerContact::on_response);
        }
        match polled {
            Ok(response) => {
                self.backoff.reset();
                let received = self.context.world.instant();
                let bytes = self.apply_response(response).await;
                let applied = self.context.world.instant();
                self.balance(applied);
                if self.window.on_response(bytes, now, received)
                    && let Err(error) = self.measure_round_trip(applied).await
                {
                    return self.fail(&error.into()).await;
                }
                self.pause_after(bytes, now, applied).await;
            }
            Err(error) => self.fail(&error).await,
        }
    }

    async fn fail(&mut self, error: &PollError) {
        if self.fetcher.id.is_extra { self.give_up(error) } else { self.on_failure(error).await }
    }

    async fn measure_round_trip(&mut self, now: Instant) -> io::Result<()> {
        let is_muted = self.link.as_ref().is_some_and(|link| link.muted_until > now);
        if let (Some(connection), false) = (&mut self.connection, is_muted) {
            self.window.on_round_trip(round_trip(&self.context, connection).await?, now);
        }
        Ok(())
    }

    /// The size of responses that the distance of the leader calls for. It is at most a second's worth of a throttle, and a quarter
    /// of the memory for requests.
    fn window_bytes(&self) -> u32 {
        let config = &self.context.config;
        let wanted = self.window.bytes(config.network.request_memory() / 4);
        if wanted <= catch_up::PIECE_BYTES {
            return 0;
        }
        let throttle = match (&self.link, &self.fetcher.source) {
            (Some(link), Some(source)) => source.rate().map(|rate| link.share_of(rate)),
            _ if self.pauses.is_some() => self.context.quotas.lock(ReplicationSide::Follower).rate(),
            _ => None,
        };
        let ceilings = [throttle.and_then(|rate| u32::try_from(rate).ok()), config.fetch_response_ceiling];
        ceilings.into_iter().flatten().fold(wanted, u32::min)
    }

    pub(super) fn disconnect(&mut self) {
        self.connection = None;
        self.link = None;
        self.window = FetchWindow::default();
        self.fetcher.followed.lock().on_disconnect();
    }

    /// Notes the start of a poll, so that the heartbeats report a leader that does not answer it.
    fn expect_response(&mut self, now: Instant) {
        if self.connection.is_none() {
            let image = self.context.registry.image();
            let leader = image.broker(self.fetcher.id.leader).map(|leader| (leader.id, leader.epoch));
            if self.is_refused && self.contact.as_ref().zip(leader).is_some_and(|(contact, peer)| contact.is_with(peer))
            {
                return;
            }
            self.contact = leader.map(|peer| self.context.contacts.open(peer));
        }
        if let Some(contact) = &self.contact {
            contact.on_fetch(self.context.config.replication.fetch_wait_max, now);
        }
    }

    /// Yields to other work, after the response to a request sent at `sent`.
    async fn pause_after(&mut self, bytes: usize, sent: Instant, now: Instant) {
        match &mut self.pauses {
            Some(pauses) => {
                // The round trip is no work, and the next one is a pause of its own.
                let round_trip = self.window.round_trip();
                let piece = now.saturating_since(sent).saturating_sub(round_trip);
                let pause = pauses.after(bytes, piece, now, &self.context.recent_appends).saturating_sub(round_trip);
                if !pause.is_zero() {
                    self.context.world.sleep(pause).await;
                }
            }
            None if bytes > 0 => self.context.recent_appends.note(now),
            None => {}
        }
    }

    pub(super) async fn wait_for_change(&self, until: Option<Instant>) {
        match until {
            Some(until) => tokio::select! {
                biased;
                () = self.fetcher.changed.notified() => {}
                () = self.context.world.clock.sleep_until(until) => {}
            },
            None => self.fetcher.changed.notified().await,
        }
    }

    pub(super) async fn on_failure(&mut self, error: &PollError) {
        if error.is_loss() && self.connection.is_some() && self.fetcher.source.is_none() {
            self.context.lost_leaders.note(self.fetcher.id.leader, self.context.world.instant());
        }
        self.disconnect();
        match &self.fetcher.source {
            Some(source) => self.on_source_failed(source, error),
            None => self.log_failure(error),
        }
        let until = self.context.world.instant() + self.backoff.next_pause();
        self.wait_for_change(Some(until)).await;
    }

    fn log_failure(&self, error: &PollError) {
        let leader = self.fetcher.id.leader;
        let image = self.context.registry.image();
        let listener = &self.context.config.inter_broker_listener;
        let address = image.broker(leader).and_then(|broker| broker.endpoint(listener)).map(ToString::to_string);
        if let PollError::Io(error) = error
            && let Some(refusal) = DialRefusal::of(error)
        {
            return log_refusal(leader, refusal);
        }
        // A dead leader is replaced within the grace time.
        tracing::warn!(
            event = "leader.unreachable", recurring = %leader, grace_ms = 3_000, address, %error,
            remedy = "check that broker, its advertised.listeners and the network to it",
            "this broker cannot fetch from broker {leader}: its replicas fall behind"
        );
    }

    /// Sends one fetch and waits for its response. A partition that is added meanwhile ends the wait, except at a source.
    async fn poll(&mut self, next: Option<Instant>, now: Instant) -> Result<FetchResponse, PollError> {
        let window_bytes = self.window_bytes();
        let connection = match &mut self.connection {
            Some(connection) => connection,
            // A connection to a source begins with a comparison of the logs.
            None if self.fetcher.source.is_some() => return Err(PollError::Io(io::ErrorKind::NotConnected.into())),
            none => none.insert(connect(&self.fetcher.id, &self.context).await?),
        };
        let replication = &self.context.config.replication;
        let wait_max = replication.fetch_wait_max;
        let wait_max = next.map_or(wait_max, |next| wait_max.min(next.saturating_since(now)));
        let partition_bytes_max = replication.fetch_partition_bytes_max.max(window_bytes);
        let partition_bytes_max = self.context.config.fetch_partition_ceiling.unwrap_or(partition_bytes_max);
        let session = {
            let mut followed = self.fetcher.followed.lock();
            followed.bytes_max = i32::try_from(partition_bytes_max).unwrap_or(i32::MAX);
            followed.session.request()
        };
        let wait_max = if session.may_wait { wait_max } else { Duration::ZERO };
        let response_bytes_max = match &self.pauses {
            Some(_) if self.context.recent_appends.is_busy(now) => {
                replication.fetch_response_bytes_max.min(catch_up::PIECE_BYTES)
            }
            _ => replication.fetch_response_bytes_max,
        };
        let (version, request) = match self.link.as_ref().zip(self.fetcher.source.as_ref()) {
            Some((link, source)) => {
                (link.fetch_version, link.fetch_request(&self.context, session, wait_max, source.rate(), window_bytes))
            }
            None => {
                let bytes_max = response_bytes_max.max(window_bytes);
                let topics = std::mem::take(&mut self.sent_topics);
                (FETCH_VERSION, fetch_request(&self.context, session, wait_max, bytes_max, topics))
            }
        };
        let world = &self.context.world;
        let (requests, responses) = connection.halves();
        let time_limit = replication.socket_timeout;
        let began = world.instant();
        let sent = self.timer.timeout(world, began, time_limit, requests.send(version, &request)).await;
        let correlation_id = sent.map_err(io::Error::from)??;
        if request.topics.iter().map(|topic| topic.partitions.len()).sum::<usize>() <= KEPT_PARTITIONS_MAX {
            self.sent_topics = request.topics;
        }
        let mut ending = None;
        let mut response = {
            let received = responses.receive::<FetchRequest>(version, correlation_id);
            let received = self.timer.timeout(world, began, time_limit, received);
            tokio::pin!(received);
            loop {
                tokio::select! {
                    biased;
                    response = &mut received => break response.map_err(io::Error::from)??,
                    () = self.fetcher.changed.notified(), if ending.is_none() && self.link.is_none() => {}
                }
                self.fetcher.resume(&self.context, world.instant());
                let end_poll = {
                    let followed = self.fetcher.followed.lock();
                    if followed.needs_request() { followed.session.end_poll() } else { None }
                };
                let Some(end_poll) = end_poll else { continue };
                if let Ok(response) = world.timeout(END_POLL_AFTER, &mut received).await {
                    break response.map_err(io::Error::from)??;
                }
                let request = fetch_request(&self.context, end_poll, Duration::ZERO, 0, Vec::new());
                let sent = world.timeout(time_limit, requests.send(FETCH_VERSION, &request)).await;
                ending = Some(sent.map_err(io::Error::from)??);
            }
        };
        if let Some(ending) = ending {
            // Its content is ignored: a leader that does not know such requests has let the poll run its full time.
            let response = responses.receive::<FetchRequest>(FETCH_VERSION, ending);
            world.timeout(time_limit, response).await.map_err(io::Error::from)??;
        }
        if let Some(link) = &mut self.link {
            link.receive(&mut response)?;
        }
        Ok(response)
    }
}
