//! Follows the metadata log over a stream from any controller: a snapshot if the broker is far behind, then deltas. After the
//! loss of one controller the stream resumes at the next offset from another.
//!
//! The follower publishes nothing before the metadata holds this broker's own registration. Controllers that have just
//! started know at most an early part of their log as committed, and serve that part: a broker that acted on it would take
//! its own logs for those of deleted topics.

use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, Stream, StreamExt};
use odradek_common::config::HostPort;
use odradek_common::rng::Rng;
use odradek_common::{BrokerEpoch, BrokerId};
use odradek_metadata::{Delta, DeltaTracker, Image, ReplayError};
use odradek_node::World;
use odradek_node::world::BoxFuture;
use odradek_proto::broker::metadata_update::Kind;
use odradek_proto::broker::{MetadataRequest, MetadataUpdate};
use odradek_proto::metadata::Record;
use tonic::{Code, Status};

use super::stream_lag::{ActiveControllerState, StreamLag};
use super::{ControllerClient, log_if_refused};

/// Time for a controller to open the stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);

/// The pause after a stream that failed, with jitter; the next attempt is at another controller.
const PAUSE: Duration = Duration::from_millis(40);

/// Deltas that have arrived are published together, up to this many, so a broker that catches up skips most old states.
const COALESCE_MAX: usize = 1000;

/// Receives the metadata, one delta after another.
pub trait Publish: Send + Sync {
    /// Reads the files that a delta refers to, before `publish`.
    fn prepare(&self, world: &World, delta: &Delta) -> BoxFuture<()>;

    /// Returns when every part of the broker has acted on the delta.
    fn publish(&self, delta: Delta);
}

/// Runs for the life of the process.
pub struct Follower {
    world: World,
    client: ControllerClient,
    publisher: Arc<dyn Publish>,
    broker_id: BrokerId,
    cluster_id: String,
    tracker: DeltaTracker,
    registered: BrokerEpoch,
    /// The offset of this broker's registration, until metadata up to it is published.
    held_until: Option<i64>,
    /// The snapshot that is arriving.
    snapshot: Option<Image>,
    /// The replayed metadata is unusable, so the next stream begins with a snapshot.
    start_over: bool,
    active: ActiveControllerState,
    lag: StreamLag,
}

/// The effect of one message.
enum UpdateOutcome {
    Nothing,
    Replayed,
    StartedOver(Box<Delta>),
}

/// Why a metadata stream ended.
#[derive(Debug, thiserror::Error)]
enum MetadataStreamEnd {
    #[error("{}", odradek_node::grpc::cause(.0))]
    Status(#[from] Status),
    #[error("the stream ended")]
    Closed,
    #[error("no stream within {OPEN_TIMEOUT:?}")]
    TimedOut,
    #[error("the records do not fit: {0}")]
    Replay(#[from] ReplayError),
    #[error("a gap: offset {got} came where {expected} was due")]
    Gap { expected: i64, got: i64 },
    #[error("the active controller fell silent")]
    ActiveSilent,
    #[error("it has brought offset {brought}, and the active controller has applied {applied} for a while")]
    Behind { brought: i64, applied: i64 },
}

impl Follower {
    /// `registered` is the epoch of this broker's registration: the metadata offset of the record.
    pub fn new(
        world: World,
        client: ControllerClient,
        publisher: Arc<dyn Publish>,
        broker_id: BrokerId,
        registered: BrokerEpoch,
        cluster_id: String,
        active: ActiveControllerState,
    ) -> Self {
        Self {
            world,
            client,
            publisher,
            broker_id,
            cluster_id,
            tracker: DeltaTracker::default(),
            registered,
            held_until: Some(registered.0),
            snapshot: None,
            start_over: false,
            active,
            lag: StreamLag::default(),
        }
    }

    pub async fn run(mut self) {
        let mut last_failed: Option<HostPort> = None;
        loop {
            let mut controller = self.client.active().candidate();
            if last_failed.as_ref() == Some(&controller) {
                // If it is the only one, `candidate` returns it again.
                self.client.active().clear(&controller);
                controller = self.client.active().candidate();
            }
            let end = match self.follow(&controller).await {
                Ok(never) => match never {},
                Err(end) => end,
            };
            if let MetadataStreamEnd::Replay(_) = end {
                tracing::error!(
                    event = "metadata.stream_unusable", recurring = "", %controller, %end,
                    "the metadata stream is unusable; starting over from a snapshot"
                );
                self.start_over = true;
                self.client.stream_counters.replay_errors.increment();
            } else if let MetadataStreamEnd::Status(status) = &end
                && status.code() == Code::FailedPrecondition
            {
                tracing::error!(
                    event = "metadata.stream_refused", recurring = "",
                    remedy = "check controller.quorum.voters", %controller, %end,
                    "a controller refuses its metadata"
                );
            } else if !matches!(&end, MetadataStreamEnd::Status(status) if log_if_refused(&controller, status)) {
                tracing::info!(
                    event = "metadata.stream_ended", recurring = "", %controller, %end,
                    "the metadata stream ended; trying the next controller"
                );
            }
            self.snapshot = None;
            last_failed = Some(controller);
            let jitter = self.world.rng().below(PAUSE.as_nanos() as u64);
            self.world.sleep(PAUSE / 2 + Duration::from_nanos(jitter)).await;
        }
    }

    async fn follow(&mut self, controller: &HostPort) -> Result<std::convert::Infallible, MetadataStreamEnd> {
        let next_offset = if self.start_over { 0 } else { self.tracker.image().offset() + 1 };
        let request = MetadataRequest { broker_id: self.broker_id.0, cluster_id: self.cluster_id.clone(), next_offset };
        let mut client = self.client.client(controller);
        let opened = self.world.timeout(OPEN_TIMEOUT, client.metadata(request)).await;
        let mut stream = opened.map_err(|_| MetadataStreamEnd::TimedOut)??.into_inner();
        tracing::debug!(%controller, next_offset, "following the metadata");
        let (active, mut applied) = (self.active.clone(), self.active.offset());
        loop {
            let (brought, waits_since) = (self.tracker.image().offset(), self.world.instant());
            let patience = self.lag.patience(brought, *applied.borrow_and_update());
            let update = tokio::select! {
                biased;
                update = stream.message() => update?.ok_or(MetadataStreamEnd::Closed)?,
                () = active.silence() => return Err(MetadataStreamEnd::ActiveSilent),
                () = self.world.sleep(patience.unwrap_or_default()), if patience.is_some() => {
                    self.lag.on_given_up();
                    return Err(MetadataStreamEnd::Behind { brought, applied: *applied.borrow() });
                }
                // The sender lives as long as `active`.
                _ = applied.changed(), if patience.is_none() => continue,
            };
            self.lag.waited(self.world.instant().saturating_since(waits_since));
            let mut replayed = false;
            for update in arrived(update, &mut stream) {
                match self.replay(update)? {
                    UpdateOutcome::Nothing => {}
                    UpdateOutcome::Replayed => replayed = true,
                    // The first publication covers the whole image anyway.
                    UpdateOutcome::StartedOver(_) if self.held_until.is_some() => replayed = true,
                    UpdateOutcome::StartedOver(delta) => {
                        self.publish(*delta).await;
                        replayed = false;
                    }
                }
            }
            if replayed && let Some(delta) = self.due() {
                self.publish(delta).await;
            }
        }
    }

    async fn publish(&self, delta: Delta) {
        if delta.controllers {
            self.client.active().set_members(delta.after.controllers());
        }
        self.publisher.prepare(&self.world, &delta).await;
        self.publisher.publish(delta);
    }

    /// The delta to publish; `None` while the metadata lacks this broker's registration.
    fn due(&mut self) -> Option<Delta> {
        let Some(registered) = self.held_until else { return Some(self.tracker.publish()) };
        let image = self.tracker.image();
        if image.offset() < registered {
            return None;
        }
        self.held_until = None;
        let delta = Delta::between(&Image::default(), image);
        self.tracker = DeltaTracker::new(delta.after.clone());
        Some(delta)
    }

    /// Replays one message.
    fn replay(&mut self, update: MetadataUpdate) -> Result<UpdateOutcome, MetadataStreamEnd> {
        match update.kind {
            None => Ok(UpdateOutcome::Nothing),
            Some(Kind::Delta(delta)) => {
                let expected = self.tracker.image().offset() + 1;
                if self.start_over || delta.offset > expected {
                    return Err(MetadataStreamEnd::Gap { expected, got: delta.offset });
                }
                if delta.offset < expected {
                    return Ok(UpdateOutcome::Nothing);
                }
                self.tracker.apply_records(&delta.records, delta.offset)?;
                Ok(UpdateOutcome::Replayed)
            }
            Some(Kind::Snapshot(chunk)) => {
                let mut image = self.snapshot.take().unwrap_or_default();
                replay_all(&mut image, &chunk.records, chunk.last_offset)?;
                if !chunk.is_last {
                    self.snapshot = Some(image);
                    self.lag.on_snapshot_part();
                    return Ok(UpdateOutcome::Nothing);
                }
                image.set_offset(chunk.last_offset);
                if !self.start_over && image.offset() < self.tracker.image().offset() {
                    // The controller knows less than this broker, whose state must not go back.
                    return Ok(UpdateOutcome::Nothing);
                }
                if image.broker(self.broker_id).is_some_and(|own| own.epoch > self.registered) {
                    // This process is replaced and about to end. After a recovery of the quorum, the snapshot may lack topics
                    // whose logs this broker would delete.
                    return Ok(UpdateOutcome::Nothing);
                }
                self.start_over = false;
                self.client.stream_counters.snapshots.increment();
                Ok(UpdateOutcome::StartedOver(Box::new(self.tracker.reset(image))))
            }
        }
    }
}

fn replay_all(image: &mut Image, records: &[Record], offset: i64) -> Result<(), ReplayError> {
    records.iter().try_for_each(|record| image.replay(record, offset))
}

/// `first`, and the messages that have arrived behind it, up to [`COALESCE_MAX`]. The end of the stream shows at the next wait.
fn arrived<T>(first: T, stream: &mut (impl Stream<Item = Result<T, Status>> + Unpin)) -> impl Iterator<Item = T> {
    let later = std::iter::from_fn(move || stream.next().now_or_never()??.ok());
    std::iter::once(first).chain(later).take(COALESCE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_message_behind_a_full_publication_stays_in_the_stream() {
        let mut stream = futures::stream::iter((1..2 * COALESCE_MAX).map(Ok));
        assert!(arrived(0, &mut stream).eq(0..COALESCE_MAX));
        assert_eq!(arrived(0, &mut stream).nth(1), Some(COALESCE_MAX));
    }
}
