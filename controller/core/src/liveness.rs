//! Broker failure detection. The active controller keeps this state in memory, and writes only the resulting fencing to
//! the metadata log.
//!
//! Each broker keeps one stream open to the active controller, and sends heartbeats on it. A broker counts as dead
//! after one of three signs, for which the times below are the defaults:
//! - **A lost connection** (reset or EOF). A dying process closes its sockets, so this is the fast and usual sign.
//!   Because a network may drop a single connection, the same process gets half a second to reconnect, plus twice the
//!   connection time that it has reported. It gets no grace period if its port now refuses connections after having
//!   accepted them.
//! - **Missed heartbeats.** The timeout adapts to the broker's usual heartbeat intervals, between 3 s and
//!   `broker.session.timeout.ms`, so that a loaded machine is not fenced for sending late. The last member of an ISR
//!   gets the whole session timeout, because no other replica could replace it.
//! - **A late heartbeat, confirmed by another broker** that reports stalled replication with it (see
//!   `silence_reports`). This does not apply to the last member of an ISR either.
//!
//! Time during which the controller itself was paused, or owed the broker a response, does not count against the
//! broker. A newly active controller restarts all timers. It waits the whole session timeout for brokers that it has
//! not heard from yet, unless another broker reports them.
//!
//! If most brokers fall silent together, the fault may be this controller's: a firewall that drops the packets to its
//! port lets it keep leading, because Raft uses its outgoing connections. It then fences nobody for silence until
//! another controller has reached it, and steps down if none does. It also steps down if it finds a silent broker running,
//! because the firewall may drop only the packets of brokers.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use odradek_common::time::{Instant, Now};
use odradek_common::{BrokerEpoch, BrokerId, Uuid};
use odradek_metadata::Image;

use crate::heartbeat::Heartbeat;
use crate::room::BrokerFullDirectories;
use crate::settings::Settings;
use crate::silence_reports::{HeartbeatPunctuality, REPORT_GAP_MAX, SilenceReports};

/// The interval between liveness checks while some broker is suspect, because its stream has closed or half of its
/// heartbeat timeout has passed.
pub const TICK_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum interval between liveness checks, while no broker is suspect. A pause of the controller within this
/// interval goes unnoticed but is harmless: it uses up at most half of a heartbeat timeout, and the queued heartbeats
/// are read before the other half has passed.
pub(crate) const TICK_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// A tick that is late by more than this means that the controller's process was paused.
const TICK_LATE: Duration = Duration::from_millis(150);
/// How many heartbeats a broker may miss, measured at its longest usual interval, before it counts as silent.
const MISSED_MESSAGES: u32 = 4;
/// The maximum number of competing processes remembered for one broker ID. A service manager that keeps restarting a
/// rejected process creates a new one each time.
const RIVALS_MAX: usize = 8;

/// Controllers call each other every four seconds. One that has missed two such rounds counts as unreachable.
const UNCALLED_MAX: Duration = Duration::from_secs(8);

/// The time that this controller gets to probe the silent brokers and step down, before it fences most of the brokers.
const PROBE_TIME: Duration = Duration::from_secs(1);

/// The id of one stream between a broker and this controller. Later streams have greater ids.
pub type StreamId = u64;

/// The reason why a broker was fenced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FenceReason {
    ConnectionLost,
    /// The broker's connection closed, and its port refuses new ones.
    ProcessGone,
    Silent {
        millis: u64,
    },
    /// The broker's heartbeat is late, and another broker reports that replication with it has stalled.
    ReportedSilent {
        millis: u64,
        reporter: BrokerId,
    },
    /// The broker sends heartbeats, but neither another broker nor this controller can reach its port.
    PortSilent,
    /// The broker sends heartbeats, but its replication with some other brokers has stalled.
    CutOff,
    Asked,
    Operator,
    ShutDown,
    /// All of the broker's log directories are offline.
    NoLogDirs,
}

impl fmt::Display for FenceReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ConnectionLost => write!(f, "its connection broke and it did not reconnect"),
            Self::ProcessGone => write!(f, "its connection broke and its port refuses new ones"),
            Self::Silent { millis } => write!(f, "no heartbeat for {millis} ms"),
            Self::ReportedSilent { millis, reporter } => {
                write!(f, "no heartbeat for {millis} ms, and its replication with broker {reporter} has stalled")
            }
            Self::PortSilent => write!(f, "its port accepts no connections, and its replication has stalled"),
            Self::CutOff => write!(f, "its replication with another broker has stalled, although both are running"),
            Self::Asked => write!(f, "the broker requested it"),
            Self::Operator => write!(f, "an operator requested it, and it stays fenced until `odradek broker unfence`"),
            Self::ShutDown => write!(f, "it has shut down"),
            Self::NoLogDirs => write!(f, "none of its log directories is online"),
        }
    }
}

/// The liveness of one registered broker.
#[derive(Clone, Debug)]
pub(crate) struct BrokerLiveness {
    pub(crate) epoch: BrokerEpoch,
    pub(crate) stream: Option<StreamId>,
    /// When the broker's last stream closed, and that stream's ID. `None` once it has reconnected.
    lost: Option<(Instant, StreamId)>,
    /// The stream that has closed most recently, even if no heartbeat has arrived on it yet.
    last_closed: Option<StreamId>,
    /// The time that the broker reports it needs to open a new connection.
    pub(crate) reconnect_time: Duration,
    /// True if the broker's port has refused a connection since its last stream closed.
    refused: bool,
    pub(crate) last_heard: Instant,
    /// True if this controller, since becoming active, has received a heartbeat of the broker's current registration.
    pub(crate) heard: bool,
    /// The mean time between two heartbeats. It and `gap_deviation` are estimated like TCP's round-trip time (RFC
    /// 6298).
    gap_mean: Duration,
    gap_deviation: Duration,
    punctuality: HeartbeatPunctuality,
    /// This broker's reports of unresponsive peers.
    reports: SilenceReports,
    /// The other broker whose report has confirmed that this one is unresponsive.
    reported_by: Option<BrokerId>,
    /// When another broker last repeated a lasting report of this one, whether or not its heartbeats arrive.
    reported_at: Option<Instant>,
    pub(crate) metadata_offset: i64,
    /// The metadata offset at which the broker's leaderships were moved away for a controlled shutdown.
    pub(crate) shutdown_offset: Option<i64>,
    /// The metadata offset that must be applied before the response to the broker's last heartbeat is sent.
    pub(crate) response_offset: i64,
    pub(crate) full: BrokerFullDirectories,
    /// The broker's system clock in its last heartbeat, with the time at which that arrived.
    pub(crate) clock: Option<Now>,
    /// When the broker's last heartbeat arrived. Unlike `last_heard`, it is never advanced to excuse a delay.
    last_message: Instant,
    /// The other processes that have tried to register with this broker's ID, each with the time of its first attempt.
    rivals: Vec<(Uuid, Instant)>,
}

impl BrokerLiveness {
    fn new(epoch: BrokerEpoch, now: Instant) -> Self {
        Self {
            epoch,
            stream: None,
            lost: None,
            last_closed: None,
            reconnect_time: Duration::ZERO,
            refused: false,
            last_heard: now,
            heard: false,
            gap_mean: Duration::ZERO,
            gap_deviation: Duration::ZERO,
            punctuality: HeartbeatPunctuality::default(),
            reports: SilenceReports::default(),
            reported_by: None,
            reported_at: None,
            metadata_offset: -1,
            shutdown_offset: None,
            response_offset: -1,
            full: BrokerFullDirectories::default(),
            clock: None,
            last_message: now,
            rivals: Vec::new(),
        }
    }

    /// Records a heartbeat that arrived on `stream`.
    pub(crate) fn heard(&mut self, stream: StreamId, metadata_offset: i64, now: Instant) {
        if self.heard && self.stream == Some(stream) {
            let gap = now.saturating_since(self.last_heard);
            if self.gap_mean.is_zero() {
                (self.gap_mean, self.gap_deviation) = (gap, gap / 2);
            } else {
                let deviation = gap.abs_diff(self.gap_mean);
                self.gap_deviation = (self.gap_deviation * 3 + deviation) / 4;
                self.gap_mean = (self.gap_mean * 7 + gap) / 8;
            }
        }

        // A late message on an older stream does not replace the current one.
        self.stream = self.stream.max(Some(stream));
        // The report that a stream has closed can overtake a queued heartbeat, which must not reopen the stream.
        self.lost = self.stream.take_if(|current| self.last_closed == Some(*current)).map(|closed| (now, closed));
        self.refused &= self.lost.is_some();

        self.reported_by = None;
        self.last_heard = self.last_heard.max(now);
        self.last_message = now;
        self.heard = true;
        self.metadata_offset = metadata_offset;
    }

    /// Returns true if another broker's reports, repeated without a break for the duration `series`, confirm that this
    /// broker is dead.
    fn is_confirmed_by(&self, series: Duration, limits: &SilenceLimits, now: Instant) -> bool {
        if !self.heard {
            // The broker may still be looking for this controller, so the reports alone must span the whole delay.
            return series >= limits.reported_silence_delay;
        }
        // A broker whose stream has closed gets its grace period to reconnect instead.
        let limit = self.punctuality.silence_max(limits.reported_silence_delay, now).filter(|_| self.stream.is_some());
        limit.is_some_and(|limit| now.saturating_since(self.last_heard) >= limit)
    }

    /// Returns the adaptive heartbeat timeout, which applies unless the broker is the last member of an ISR.
    fn silence_max(&self, limits: &SilenceLimits) -> Duration {
        if self.gap_mean.is_zero() {
            return limits.session_timeout;
        }
        let pace = self.gap_mean.saturating_add(self.gap_deviation.saturating_mul(4));
        pace.saturating_mul(MISSED_MESSAGES).clamp(limits.silence_min, limits.session_timeout)
    }
}

/// The failure detector's assessment of a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Alive,
    ConnectionLost,
    ProcessGone,
    /// No heartbeat for longer than the broker's adaptive timeout, but not yet for the session timeout.
    Silent(Duration),
    /// No heartbeat for longer than the session timeout.
    Dead(Duration),
}

/// The timeouts after which a broker counts as dead.
#[derive(Clone, Copy, Debug)]
struct SilenceLimits {
    disconnect_grace: Duration,
    reported_silence_delay: Duration,
    /// Invariant: at most `session_timeout`.
    silence_min: Duration,
    session_timeout: Duration,
}

/// The liveness of all registered brokers.
#[derive(Clone, Debug)]
pub(crate) struct Liveness {
    limits: SilenceLimits,
    pub(crate) brokers: BTreeMap<BrokerId, BrokerLiveness>,
    /// The time of the next check.
    pub(crate) tick_due: Instant,
    active_since: Instant,
    /// When another controller last reached this one, or `None` if there is no other voter.
    pub(crate) called_at: Option<Instant>,
}

impl Liveness {
    pub(crate) fn new(settings: &Settings, image: &Image, now: Instant) -> Self {
        let brokers = image.brokers().map(|broker| (broker.id, BrokerLiveness::new(broker.epoch, now))).collect();
        let limits = SilenceLimits {
            disconnect_grace: settings.disconnect_grace,
            reported_silence_delay: settings.reported_silence_delay,
            silence_min: settings.silence_min.min(settings.session_timeout),
            session_timeout: settings.session_timeout,
        };
        Self { limits, brokers, tick_due: now, active_since: now, called_at: None }
    }

    /// Resets a broker's liveness state for a new registration.
    pub(crate) fn register(&mut self, id: BrokerId, epoch: BrokerEpoch, now: Instant) {
        self.brokers.insert(id, BrokerLiveness::new(epoch, now));
    }

    pub(crate) fn remove(&mut self, id: BrokerId) {
        self.brokers.remove(&id);
    }

    pub(crate) fn entry(&mut self, id: BrokerId, epoch: BrokerEpoch, now: Instant) -> &mut BrokerLiveness {
        let broker = self.brokers.entry(id).or_insert_with(|| BrokerLiveness::new(epoch, now));
        if broker.epoch != epoch {
            *broker = BrokerLiveness::new(epoch, now);
        }
        broker
    }

    /// Records a heartbeat's announced interval and its reports of unresponsive peers. Must be called before
    /// [`BrokerLiveness::heard`]. Only reports from unfenced brokers count, and only about the current registrations of
    /// other unfenced brokers.
    pub(crate) fn note_reports(&mut self, message: &Heartbeat, image: &Image, now: Instant) {
        let limits = self.limits;
        let reporter = message.broker_id;
        let serves = |id, epoch| image.broker(id).is_some_and(|broker| broker.epoch == epoch && !broker.fenced);
        let may_report = serves(reporter, message.broker_epoch);
        let peers = message.silent_peers.iter().copied();
        let peers = peers.filter(|(id, epoch)| may_report && *id != reporter && serves(*id, *epoch));

        let own = self.entry(reporter, message.broker_epoch, now);
        let silence = now.saturating_since(own.last_heard);
        own.punctuality.record(silence, message.next_heartbeat, limits.reported_silence_delay, now);

        for (id, series) in own.reports.record(peers, now) {
            let Some(peer) = self.brokers.get_mut(&id) else { continue };
            if series >= limits.reported_silence_delay {
                peer.reported_at = Some(now);
            }
            if peer.reported_by.is_none() && peer.is_confirmed_by(series, &limits, now) {
                peer.reported_by = Some(reporter);
                self.tick_due = self.tick_due.min(now);
            }
        }
    }

    /// Returns the other broker whose report has confirmed that broker `id` is unresponsive, if any.
    pub(crate) fn reporter_of(&self, id: BrokerId) -> Option<BrokerId> {
        self.brokers.get(&id)?.reported_by
    }

    /// Returns true if another broker is reporting that its replication with broker `id` has stalled.
    pub(crate) fn is_reported(&self, id: BrokerId, now: Instant) -> bool {
        let reported_at = self.brokers.get(&id).and_then(|broker| broker.reported_at);
        reported_at.is_some_and(|at| now.saturating_since(at) <= REPORT_GAP_MAX)
    }

    /// Returns the current reports of unresponsive peers: the reporter, the peer, and how long the report has lasted.
    pub(crate) fn reports(&self, now: Instant) -> impl Iterator<Item = (BrokerId, BrokerId, Duration)> {
        let brokers = self.brokers.iter();
        brokers.flat_map(move |(id, broker)| broker.reports.current(now).map(|(peer, series)| (*id, peer, series)))
    }

    /// Records that `follower` has fetched from `leader`, which refutes its reports so far of that broker's silence.
    pub(crate) fn fetched(&mut self, follower: BrokerId, leader: BrokerId) {
        if let Some(broker) = self.brokers.get_mut(&follower) {
            broker.reports.forget(leader);
        }
    }

    /// Records that a stream has closed. Older streams are ignored, because after a reconnect the new stream may open
    /// before the old one closes.
    pub(crate) fn closed(&mut self, id: BrokerId, stream: StreamId, now: Instant) {
        let Some(broker) = self.brokers.get_mut(&id) else { return };
        broker.last_closed = Some(stream);
        if broker.stream == Some(stream) {
            broker.stream = None;
            broker.lost = Some((now, stream));
            self.tick_due = self.tick_due.min(now + TICK_INTERVAL);
        }
    }

    /// Records that the broker's port, which used to accept connections, refused one after `stream` closed. Ignored if
    /// the broker has sent a heartbeat since.
    pub(crate) fn refused(&mut self, id: BrokerId, stream: StreamId, now: Instant) {
        if let Some(broker) = self.brokers.get_mut(&id)
            && broker.lost.is_some_and(|(_, lost)| lost == stream)
        {
            broker.refused = true;
            self.tick_due = self.tick_due.min(now);
        }
    }

    /// Detects a pause of this process, and extends all brokers' timeouts by its duration. Returns the duration, or
    /// `None` if there was no pause.
    pub(crate) fn tick(&mut self, now: Instant) -> Option<Duration> {
        let stalled = now.saturating_since(self.tick_due);
        if stalled <= TICK_LATE {
            return None;
        }
        for broker in self.brokers.values_mut() {
            broker.last_heard = (broker.last_heard + stalled).min(now);
            broker.reported_by = None;
            broker.lost = broker.lost.map(|(at, stream)| ((at + stalled).min(now), stream));
        }
        Some(stalled)
    }

    /// Resets the heartbeat timers of the brokers whose last response is still waiting for an offset after `applied`.
    pub(crate) fn excuse_waiting(&mut self, applied: i64, now: Instant) {
        for broker in self.brokers.values_mut().filter(|broker| broker.response_offset > applied) {
            broker.reported_by = None;
            broker.last_heard = broker.last_heard.max(now);
        }
    }

    /// The time of this broker's next check.
    pub(crate) fn next_check(&self, id: BrokerId, now: Instant) -> Instant {
        let Some(broker) = self.brokers.get(&id) else { return now + TICK_INTERVAL_MAX };
        let doubtful = broker.last_heard + broker.silence_max(&self.limits) / 2;
        if broker.lost.is_some() || doubtful <= now { now + TICK_INTERVAL } else { doubtful }
    }

    pub(crate) fn verdict(&self, id: BrokerId, now: Instant) -> Verdict {
        let Some(broker) = self.brokers.get(&id) else { return Verdict::Alive };
        assert!(broker.lost.is_none() || broker.stream.is_none(), "a broker that has lost its stream has none");
        assert!(broker.lost.is_some() || !broker.refused, "a refused connection counts only after a lost stream");

        if broker.refused {
            return Verdict::ProcessGone;
        }
        let grace = self.limits.disconnect_grace.saturating_add(broker.reconnect_time.saturating_mul(2));
        if broker.lost.is_some_and(|(at, _)| now.saturating_since(at) >= grace) {
            return Verdict::ConnectionLost;
        }

        let silence = now.saturating_since(broker.last_heard);
        let reconnecting = if broker.lost.is_some() { broker.reconnect_time.saturating_mul(2) } else { Duration::ZERO };
        if silence > self.limits.session_timeout {
            Verdict::Dead(silence)
        } else if silence.saturating_sub(reconnecting) > broker.silence_max(&self.limits) {
            Verdict::Silent(silence)
        } else {
            Verdict::Alive
        }
    }

    /// Returns true if there are no unfenced brokers, or the heartbeats of more than half of them are late. A single
    /// broker proves little, because it may run on this controller's machine.
    pub(crate) fn misses_most_brokers(&self, image: &Image, now: Instant) -> bool {
        let is_late = |id| self.silence(id, now) > self.limits.silence_min / 2;
        let late = image.alive_brokers().filter(|broker| is_late(broker.id)).count();
        let all = image.alive_brokers().count();
        all == 0 || 2 * late > all
    }

    /// Returns true until another controller has reached this one since the broker's heartbeat became late, and this one
    /// has had the time to probe the broker.
    pub(crate) fn may_be_cut_off_from(&self, id: BrokerId, now: Instant) -> bool {
        let (Some(broker), Some(called_at)) = (self.brokers.get(&id), self.called_at) else { return false };
        let timeout = broker.silence_max(&self.limits);
        called_at < broker.last_heard + timeout / 2 || now < broker.last_heard + timeout + PROBE_TIME
    }

    /// Returns true if the other controllers have not reached this one for too long.
    pub(crate) fn is_uncalled(&self, now: Instant) -> bool {
        self.called_at.is_some_and(|at| now.saturating_since(at.max(self.active_since)) > UNCALLED_MAX)
    }

    /// Whether the broker holds its stream and is not silent.
    pub(crate) fn is_connected(&self, id: BrokerId, now: Instant) -> bool {
        self.brokers.get(&id).is_some_and(|broker| broker.stream.is_some()) && self.verdict(id, now) == Verdict::Alive
    }

    /// Records that the process `rival` is trying to register with this broker's ID. Returns how long the registered
    /// broker has kept sending heartbeats since the rival's first attempt.
    pub(crate) fn overlap(&mut self, id: BrokerId, rival: Uuid, now: Instant) -> Duration {
        let Some(broker) = self.brokers.get_mut(&id) else { return Duration::ZERO };
        if let Some((_, since)) = broker.rivals.iter().find(|(known, _)| *known == rival) {
            return broker.last_message.saturating_since(*since);
        }
        broker.rivals.insert(0, (rival, now));
        broker.rivals.truncate(RIVALS_MAX);
        Duration::ZERO
    }

    /// Returns true if the broker has sent no heartbeat for longer than the minimum heartbeat timeout.
    pub(crate) fn is_overdue(&self, id: BrokerId, now: Instant) -> bool {
        self.silence(id, now) > self.limits.silence_min
    }

    /// Returns true if this controller, since becoming active, has received a heartbeat of the broker's current
    /// registration.
    pub(crate) fn has_heard(&self, id: BrokerId) -> bool {
        self.brokers.get(&id).is_some_and(|broker| broker.heard)
    }

    /// Returns the time since the broker's last heartbeat, or since this controller began to track it, not counting
    /// excused delays. Returns `Duration::MAX` for an unknown broker.
    pub(crate) fn silence(&self, id: BrokerId, now: Instant) -> Duration {
        self.brokers.get(&id).map_or(Duration::MAX, |broker| now.saturating_since(broker.last_heard))
    }

    /// Returns the lowest metadata offset that any of `brokers` has applied, or `i64::MAX` if there are no brokers.
    pub(crate) fn lowest_offset(&self, brokers: impl Iterator<Item = BrokerId>) -> i64 {
        let offsets = brokers.map(|id| self.brokers.get(&id).map_or(-1, |broker| broker.metadata_offset));
        offsets.min().unwrap_or(i64::MAX)
    }
}
