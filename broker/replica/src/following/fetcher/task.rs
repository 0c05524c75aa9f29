//! The task of one fetcher, which polls its leader.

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
use crate::standing_timer::ReusableTimer;
use crate::throttle::ReplicationSide;

/// How long to wait for an open poll to return by itself before a request ends it early. Partitions that are added at
/// about the same time then join the session together.
const END_POLL_AFTER: Duration = Duration::from_millis(3);

/// A poll whose partitions have all left is given up for new ones if it has outlasted its maximum wait by this much.
const ABANDON_POLL_AFTER: Duration = Duration::from_secs(1);

/// A request's buffers are reused only if it had at most this many partitions.
const KEPT_PARTITIONS_MAX: usize = 16;

/// Runs a fetcher until the broker shuts down or, for a mirror, until its source is retired.
pub(super) async fn run(fetcher: Arc<Fetcher>, fetchers: Arc<Fetchers>) {
    let context = fetchers.context.clone();
    let pauses = fetcher.id.is_catching_up.then(|| CatchUpPause::new(context.world.instant(), &context.recent_appends));
    let load = FetcherLoad::new(context.world.instant());
    let timer = ReusableTimer::default();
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
        sync_timer: ReusableTimer::default(),
        contact: None,
        is_unreachable: false,
        sent_topics: Vec::new(),
    };
    while !task.fetcher.source.as_ref().is_some_and(|source| source.is_retired()) {
        task.step().await;
    }
}

/// Logs an authentication or authorization failure between this broker and a leader, including a certificate that
/// either side rejects.
pub(super) fn log_refusal(leader: BrokerId, cause: impl std::fmt::Display) {
    tracing::error!(
        event = "leader.refused", recurring = %leader, %cause,
        remedy = "check the certificates, the credentials and CLUSTER_ACTION of the brokers on inter.broker.listener.name",
        "this broker is not authorized to fetch from broker {leader}: its replicas fall behind"
    );
}

/// The state that a fetcher's task owns, such as its connection and backoff.
pub(super) struct FetcherTask {
    pub(super) fetcher: Arc<Fetcher>,
    pub(super) fetchers: Arc<Fetchers>,
    pub(super) context: Arc<FetcherContext>,
    pub(super) connection: Option<Connection>,
    /// Set while the fetcher is connected to a broker of a mirror's source cluster.
    pub(super) link: Option<SourceLink>,
    /// The backoff after failures to reach the leader.
    pub(super) backoff: Backoff,
    /// Paces the fetches. Set only in a fetcher for out-of-sync replicas.
    pub(super) pauses: Option<CatchUpPause>,
    window: FetchWindow,
    /// Tracks whether the leader responds. It is tied to the broker epoch that the leader had when the connection was
    /// opened.
    contact: Option<PeerContact>,
    /// True if the last connection attempt was refused or timed out. `contact` then keeps counting the silence, so that
    /// the controller learns of the leader's death, or of a cut link.
    is_unreachable: bool,
    pub(super) load: FetcherLoad,
    /// The timer that enforces `replica.socket.timeout.ms`.
    timer: ReusableTimer,
    pub(super) sync_timer: ReusableTimer,
    /// The topic list of the last request, if it was small, reused to avoid allocations.
    sent_topics: Vec<FetchTopic>,
}

impl FetcherTask {
    /// Does one round of work: compares logs, syncs them, waits, or fetches once and applies the response.
    async fn step(&mut self) {
        let mut now = self.context.world.instant();
        let mut next = self.fetcher.resume(&self.context, now);

        // Logs that may diverge unnoticed are compared with the leader's before they are fetched.
        if let Some(source) = self.fetcher.source.clone() {
            if self.prepare_source(&source).await {
                return;
            }
            now = self.context.world.instant();
            next = self.fetcher.followed.lock().next_check(now);
        } else {
            let unchecked = self.fetcher.followed.lock().unchecked(COMPARED_PARTITIONS_MAX);
            if !unchecked.is_empty() {
                if let Err(error) = self.check_divergence(&unchecked).await {
                    return self.fail(&error).await;
                }
                // The next poll must not block, because more partitions may be waiting for a comparison.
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

        if self.context.partition_map.local_epoch() == BrokerEpoch::NONE {
            self.fetcher.changed.notified().await;
            return;
        }
        if is_idle {
            // Stay connected to a mirror's source while a retry is pending, to spare it a handshake and authentication
            // each time.
            if self.link.is_none() || next.is_none() {
                self.disconnect();
            }
            self.wait_for_change(next).await;
            self.load = FetcherLoad::new(self.context.world.instant());
            return;
        }

        let polled = self.poll(next, now).await;
        if !self.is_unreachable {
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
        if self.fetcher.id.is_extra { self.dissolve_after_failure(error) } else { self.on_failure(error).await }
    }

    async fn measure_round_trip(&mut self, now: Instant) -> io::Result<()> {
        let is_muted = self.link.as_ref().is_some_and(|link| link.muted_until > now);
        if let (Some(connection), false) = (&mut self.connection, is_muted) {
            self.window.on_round_trip(round_trip(&self.context, connection).await?, now);
        }
        Ok(())
    }

    /// Returns the response size that the round-trip time to a distant leader calls for, or 0 for a nearby one. The
    /// size is at most a quarter of the request memory, and one second's worth of the mirror's throttle or, in a
    /// catch-up fetcher, of the follower throttle.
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

    /// Opens a connection to the leader, unless one is open. A poll passes its start. The controller is notified if the
    /// leader accepts no connection, or does not respond to the poll.
    pub(super) async fn connect_to_leader(&mut self, poll_start: Option<Instant>) -> Result<(), PollError> {
        if self.connection.is_some() {
            poll_start.into_iter().for_each(|start| self.await_leader(start));
            return Ok(());
        }

        self.renew_contact();
        let connected = connect(&self.fetcher.id, &self.context).await;
        let is_unreachable = connected.as_ref().is_err_and(PollError::is_unreachable);
        if std::mem::replace(&mut self.is_unreachable, is_unreachable) && connected.is_ok() {
            self.renew_contact();
        }
        if poll_start.is_none() && !is_unreachable {
            self.contact.iter().for_each(PeerContact::on_response);
        }
        self.connection = Some(connected?);
        Ok(())
    }

    fn await_leader(&self, since: Instant) {
        if let Some(contact) = &self.contact {
            contact.on_fetch(self.context.config.replication.fetch_wait_max, since);
        }
    }

    /// Starts to wait for the leader in its current broker epoch, because it may have restarted. The former wait goes
    /// on if the same process was unreachable at the last attempt, unless it has become too old to be reported.
    fn renew_contact(&mut self) {
        let now = self.context.world.instant();
        let image = self.context.partition_map.image();
        let leader = image.broker(self.fetcher.id.leader).map(|leader| (leader.id, leader.epoch));
        let former = self.contact.as_ref().zip(leader);
        self.is_unreachable &= former.is_some_and(|(contact, peer)| contact.is_with(peer) && !contact.is_expired(now));
        if !self.is_unreachable {
            self.contact = leader.map(|peer| self.context.contacts.open(peer));
            self.await_leader(now);
        }
    }

    /// Pauses a catch-up fetcher after the response to a request that was sent at `sent`. Any other fetcher records
    /// that the broker is busy, if the response had records.
    async fn pause_after(&mut self, bytes: usize, sent: Instant, now: Instant) {
        match &mut self.pauses {
            Some(pauses) => {
                // The network round trip is not work, and the next one already acts as a pause.
                let round_trip = self.window.round_trip();
                let piece = now.saturating_since(sent).saturating_sub(round_trip);
                let pause =
                    pauses.pause_after(bytes, piece, now, &self.context.recent_appends).saturating_sub(round_trip);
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
        if error.is_connection_lost() && self.connection.is_some() && self.fetcher.source.is_none() {
            self.context.lost_leaders.record(self.fetcher.id.leader, self.context.world.instant());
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
        let image = self.context.partition_map.image();
        let listener = &self.context.config.inter_broker_listener;
        let address = image.broker(leader).and_then(|broker| broker.endpoint(listener)).map(ToString::to_string);
        if let PollError::Io(error) = error
            && let Some(refusal) = DialRefusal::of(error)
        {
            return log_refusal(leader, refusal);
        }
        // No warning is logged if a dead leader is replaced within the grace period.
        tracing::warn!(
            event = "leader.unreachable", recurring = %leader, grace_ms = 3_000, address, %error,
            remedy = "check that broker, its advertised.listeners and the network to it",
            "this broker cannot fetch from broker {leader}: its replicas fall behind"
        );
    }

    /// Sends one Fetch and waits for its response. A partition that is added in the meantime ends the wait early,
    /// except at a mirror's source or without a fetch session.
    async fn poll(&mut self, next: Option<Instant>, now: Instant) -> Result<FetchResponse, PollError> {
        let window_bytes = self.window_bytes();
        // Only the comparison of the logs may open a connection to a mirror's source.
        if self.fetcher.source.is_none() {
            self.connect_to_leader(Some(now)).await?;
        }
        let Some(connection) = &mut self.connection else {
            return Err(PollError::Io(io::ErrorKind::NotConnected.into()));
        };

        // Build the request.
        let replication = &self.context.config.replication;
        let wait_max = replication.fetch_wait_max;
        let wait_max = next.map_or(wait_max, |next| wait_max.min(next.saturating_since(now)));
        let partition_bytes_max = replication.fetch_partition_bytes_max.max(window_bytes);
        let partition_bytes_max = self.context.config.fetch_partition_ceiling.unwrap_or(partition_bytes_max);
        let session = {
            let mut followed = self.fetcher.followed.lock();
            followed.bytes_max = i32::try_from(partition_bytes_max).unwrap_or(i32::MAX);
            followed.was_emptied = false;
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

        // Wait for the response. If a partition must be fetched, synced or compared in the meantime, send a second
        // request that ends the poll.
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
                    // After a network partition, replicas catch up through another fetcher and then return to this one.
                    // They are in the ISR by then, so `acks=all` writes would wait for this connection's timeout.
                    if followed.was_emptied && world.instant() > began + wait_max + ABANDON_POLL_AFTER {
                        return Err(PollError::Io(io::ErrorKind::TimedOut.into()));
                    }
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
            // The content of the second response is ignored. A leader that does not support such requests has simply
            // let the poll time out.
            let response = responses.receive::<FetchRequest>(FETCH_VERSION, ending);
            world.timeout(time_limit, response).await.map_err(io::Error::from)??;
        }

        if let Some(link) = &mut self.link {
            link.receive(&mut response)?;
        }
        Ok(response)
    }
}
