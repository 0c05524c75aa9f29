//! Runs the loops that poll the cluster, and the loop that publishes snapshots.
//!
//! All loops share one thread. The metadata is read first, because all other parts need its list of brokers. In a
//! *round*, every part is read immediately. A round starts after a refresh request, an outage, or a change of the live
//! brokers. Between rounds, each part waits for a number of polling intervals. Except for the roll call and the quorum,
//! a larger part is read more slowly, which bounds the load on the brokers.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use odradek_client::error::{ClientError, Denial, ErrorKind};
use odradek_common::config::HostPort;
use odradek_node::{Backoff, World};
use odradek_operations::cluster::{BrokerClient, Image};
use odradek_operations::insight::evidence::ReadingTime;
use tokio::sync::{Notify, watch};

use super::assemble::ClusterReadings;
use super::configs::ConfigReader;
use super::coordinators::{GroupReader, TransactionReader};
use super::logs::{DiskReader, OffsetReader};
use super::metadata::{MetadataOutcome, MetadataReader};
use super::nodes::{QuorumReader, RollCallReader};
use super::traffic::TrafficReader;
use super::{CLUSTER_WIDE_PARTS, ClusterPart, ReadingGap, WatchChannels};

/// The maximum number of polling intervals between two reads of any part of the cluster's state.
const INTERVALS_MAX: f64 = 120.0;
/// The timeout for a request that any broker can serve.
const TIMEOUT: Duration = Duration::from_secs(4);
/// How long requests are retried during a round (an immediate read of everything). A round follows a change, so leaders
/// and coordinators may still be catching up.
const ROUND_RETRY_TIMEOUT: Duration = Duration::from_millis(500);
/// After building a snapshot, the publisher sleeps for this multiple of the time that it took, to bound its CPU use.
const PAUSE_FACTOR: u32 = 3;
/// The minimum pause between two refreshes, per partition in the cluster, up to `REFRESH_PAUSE_MAX` in total. It bounds
/// the load that pages can cause.
const REFRESH_PAUSE_PER_PARTITION: Duration = Duration::from_micros(150);
const REFRESH_PAUSE_MAX: Duration = Duration::from_secs(2);
const RESTART_PAUSE: Duration = Duration::from_secs(1);

/// Reads one part of the cluster into [`ClusterReadings`].
pub(super) trait PartReader: Default {
    const PART: ClusterPart;

    async fn read(&mut self, turn: &ReadingTurn<'_>) -> Result<PartOutcome, ClientError>;
}

pub(super) struct PartOutcome {
    /// The number of polling intervals to wait before the next read.
    pub intervals: f64,
    /// Why the reading is incomplete, or `None` if it is complete.
    pub gap: Option<String>,
}

/// Returns how many polling intervals to wait between reads of `items` items: one per `items_per_interval`, but at
/// least `min` and at most `INTERVALS_MAX`.
pub(super) fn intervals(min: u32, items: usize, items_per_interval: usize) -> f64 {
    (items as f64 / items_per_interval as f64).clamp(min.into(), INTERVALS_MAX)
}

/// The context that a `PartReader` needs for one read.
pub(super) struct ReadingTurn<'a> {
    pub channels: &'a WatchChannels,
    pub world: &'a World,
    pub readings: &'a RefCell<ClusterReadings>,
    pub image: Image,
    /// The brokers to connect to. Never empty.
    pub addresses: Vec<HostPort>,
    pub is_round: bool,
}

impl ReadingTurn<'_> {
    pub fn brokers(&self) -> BrokerClient {
        self.brokers_with(self.image.clone())
    }

    pub fn brokers_with(&self, image: Image) -> BrokerClient {
        let timeout = if self.is_round { ROUND_RETRY_TIMEOUT } else { Duration::ZERO };
        BrokerClient::new(self.world, self.addresses.clone(), self.world.with_handshake(TIMEOUT))
            .with_fixed_image(image, timeout)
    }
}

/// Runs the watcher until all handles are dropped. Starts afresh if the addresses lead to a different cluster.
pub(super) async fn run(channels: &WatchChannels) {
    let world = &channels.client.world;
    let watching = async {
        loop {
            let schedule = ReadingSchedule::new(channels);
            // Restart after a panic, or pages and alarms would show the last snapshot forever.
            if AssertUnwindSafe(schedule.run()).catch_unwind().await.is_err() {
                tracing::error!(event = "console.watcher_panicked", "reading the cluster panicked; it starts again");
                world.sleep(RESTART_PAUSE).await;
            }
        }
    };
    tokio::select! {
        biased;
        () = channels.snapshots.closed() => {}
        () = watching => {}
    }
}

/// The polling loops and their state, for one cluster ID.
struct ReadingSchedule<'a> {
    channels: &'a WatchChannels,
    world: &'a World,
    readings: RefCell<ClusterReadings>,
    /// Sending a value makes all parts but the metadata be read immediately. The value is the sequence number of the
    /// refresh that this round serves.
    rounds: watch::Sender<u64>,
    /// For each part, the sequence number of the latest refresh that it has completed.
    served: RefCell<BTreeMap<ClusterPart, u64>>,
    has_news: Notify,
}

impl<'a> ReadingSchedule<'a> {
    fn new(channels: &'a WatchChannels) -> Self {
        Self {
            channels,
            world: &channels.client.world,
            readings: RefCell::default(),
            rounds: watch::Sender::new(0),
            served: RefCell::default(),
            has_news: Notify::new(),
        }
    }

    /// Runs all loops. Returns if the configured addresses lead to a different cluster.
    async fn run(&self) {
        let others = async {
            tokio::join!(
                Box::pin(self.follow::<RollCallReader>()),
                Box::pin(self.follow::<QuorumReader>()),
                Box::pin(self.follow::<TrafficReader>()),
                Box::pin(self.follow::<DiskReader>()),
                Box::pin(self.follow::<OffsetReader>()),
                Box::pin(self.follow::<GroupReader>()),
                Box::pin(self.follow::<TransactionReader>()),
                Box::pin(self.follow::<ConfigReader>()),
                self.publish(),
            )
        };
        // Poll the other loops before the metadata loop, so that they subscribe before it starts the first round.
        tokio::select! {
            biased;
            _ = others => {}
            () = Box::pin(self.follow_metadata()) => {}
        }
    }

    async fn follow_metadata(&self) {
        let mut reader = MetadataReader::new(&self.channels.client);
        let mut requests = self.channels.requested.subscribe();
        loop {
            let refresh = *requests.borrow_and_update();
            let is_refresh = refresh != *self.rounds.borrow();
            let outcome = reader.read(&self.readings, self.channels.args.interval, is_refresh).await;
            let starts_round = match &outcome {
                Ok(MetadataOutcome::OtherCluster) => return,
                Ok(MetadataOutcome::OtherBrokers) => true,
                Ok(MetadataOutcome::Read | MetadataOutcome::Unchanged) | Err(_) => is_refresh,
            };

            if !matches!(outcome, Ok(MetadataOutcome::Unchanged)) {
                self.has_news.notify_one();
            }
            self.note(ClusterPart::Metadata, outcome.is_ok(), outcome.err());

            if starts_round {
                self.rounds.send_replace(refresh);
            }
            if is_refresh {
                // Pause, so that the refreshes that pages request in the meantime are combined into one round.
                let partitions = self.readings.borrow().metadata.as_ref().map(|known| known.image.partitions().count());
                let pause = REFRESH_PAUSE_PER_PARTITION * partitions.unwrap_or(0).try_into().unwrap_or(u32::MAX);
                self.world.sleep(pause.min(REFRESH_PAUSE_MAX)).await;
            }
            let _ = self.world.timeout(self.channels.args.interval, requests.changed()).await;
        }
    }

    async fn follow<R: PartReader>(&self) {
        if !self.channels.may_describe_cluster && CLUSTER_WIDE_PARTS.contains(&R::PART) {
            return;
        }
        let mut reader = R::default();
        let mut rounds = self.rounds.subscribe();
        let interval = self.channels.args.interval;
        let mut pause = interval;
        let mut backoff = Backoff::new(interval, interval.mul_f64(INTERVALS_MAX));
        self.served.borrow_mut().insert(R::PART, 0);

        loop {
            let is_round = self.world.timeout(pause, rounds.changed()).await.is_ok();
            let refresh = *rounds.borrow();
            if let Some(turn) = self.turn(is_round) {
                let outcome = reader.read(&turn).await;
                let is_read = outcome.is_ok();
                let (intervals, gap) = match outcome {
                    Ok(PartOutcome { intervals, gap }) => (intervals, gap.map(ClientError::failed)),
                    Err(error) => (12.0, Some(error)),
                };

                pause = interval.mul_f64(intervals);
                // Retry an incomplete read early, because most failures are brief, but back off so that a lasting one
                // does not multiply the load on the brokers.
                match gap {
                    Some(_) => pause = pause.min(backoff.next_pause()),
                    None => backoff.reset(),
                }

                if is_read {
                    self.readings.borrow_mut().times.insert(R::PART, ReadingTime::new(self.world.timestamp().0, pause));
                }
                self.note(R::PART, is_read, gap);
            }
            if is_round {
                self.served.borrow_mut().insert(R::PART, refresh);
                self.has_news.notify_one();
            }
        }
    }

    /// Returns the context for one read, or `None` while the metadata is unavailable.
    fn turn(&self, is_round: bool) -> Option<ReadingTurn<'_>> {
        let readings = self.readings.borrow();
        let metadata = readings.metadata.as_ref().filter(|_| !readings.gaps.contains_key(&ClusterPart::Metadata))?;
        Some(ReadingTurn {
            channels: self.channels,
            world: self.world,
            readings: &self.readings,
            image: metadata.image.clone(),
            addresses: metadata.addresses.clone(),
            is_round,
        })
    }

    /// Records whether a part was read, and why it is incomplete if so. An ongoing failure keeps its original start
    /// time.
    fn note(&self, part: ClusterPart, is_read: bool, gap: Option<ClientError>) {
        let mut readings = self.readings.borrow_mut();
        readings.read_parts.extend(is_read.then_some(part));
        let earlier = readings.gaps.remove(&part);
        if part == ClusterPart::Metadata {
            if gap.is_some() {
                readings.ending_outage = None;
            } else if let Some(outage) = &earlier {
                let quorum = self.channels.may_describe_cluster.then_some(ClusterPart::Quorum);
                readings.ending_outage =
                    Some((outage.clone(), quorum.into_iter().chain([ClusterPart::Brokers]).collect()));
            }
            match (&earlier, &gap) {
                (None, Some(error)) => {
                    tracing::warn!(event = "console.cluster_lost", %error, "the console cannot read the cluster")
                }
                (Some(_), None) => {
                    tracing::info!(event = "console.cluster_found", "the console can read the cluster again")
                }
                _ => {}
            }
        } else if let Some((_, unread)) = &mut readings.ending_outage {
            unread.remove(&part);
        }
        if let Some(ClientError { kind, message, .. }) = gap {
            let is_refusal = kind == ErrorKind::Denied(Denial::Login);
            let since_ms = earlier.map_or_else(|| self.world.timestamp().0, |earlier| earlier.since_ms);
            readings.gaps.insert(part, ReadingGap { part, since_ms, message, is_refusal });
        }
    }

    async fn publish(&self) {
        let late_ms = i64::try_from(self.channels.args.late.as_millis()).unwrap_or(i64::MAX);
        self.has_news.notified().await;
        loop {
            let began = self.world.now();
            let snapshot = self.readings.borrow().snapshot(began.wall.0, late_ms, !self.channels.may_describe_cluster);
            self.channels.snapshots.send_replace(Arc::new(snapshot));
            let served = self.served.borrow().values().copied().min().unwrap_or(0);
            self.channels.served.send_modify(|latest| *latest = served.max(*latest));
            self.world.sleep(self.world.instant().saturating_since(began.instant) * PAUSE_FACTOR).await;
            let left = (began.instant + self.channels.args.interval).saturating_since(self.world.instant());
            let _ = self.world.timeout(left, self.has_news.notified()).await;
        }
    }
}

/// Returns the IDs of the live brokers.
pub(super) fn alive_ids(image: &Image) -> BTreeSet<i32> {
    image.alive_brokers().map(|broker| broker.id.0).collect()
}
