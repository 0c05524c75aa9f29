//! Follows the metadata log over a stream from any controller: a snapshot if the broker lags far behind, and then
//! deltas. If that controller fails, the stream resumes at the next offset from another.
//!
//! Nothing is published until the metadata includes this broker's own registration. Controllers that have just started
//! may know only an early part of their log to be committed, and a broker that acted on that part would mistake its own
//! logs for those of unknown topics. A controller whose metadata log has diverged sends nothing (`history`).
//!
//! The follower stops before the registration of another process with this broker's ID, because later records are meant
//! for that process and its logs.

use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, Stream, StreamExt};
use odradek_common::config::HostPort;
use odradek_common::{BrokerEpoch, BrokerId};
use odradek_metadata::{Delta, DeltaTracker, Image, Lineage, MetadataCopy, ReplayError, broker_copy, registered_epoch};
use odradek_node::world::BoxFuture;
use odradek_node::{Backoff, World};
use odradek_proto::broker::metadata_update::Kind;
use odradek_proto::broker::{MetadataRequest, MetadataUpdate};
use odradek_proto::metadata::{Record, record};
use tonic::{Code, Status};

use super::history::is_other_history;
use super::stream_lag::{ActiveControllerState, StreamLag};
use super::{ControllerClient, ImageFiles, jittered, log_if_refused};

/// Time for a controller to open the stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);

/// The pause after a failed stream. It does not grow, because the next attempt goes to another controller and leader
/// changes wait for it.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(40), Duration::from_millis(40));

/// The maximum number of already received updates that are published as one delta, so that a broker that catches up
/// skips most intermediate states.
const COALESCE_MAX: usize = 1000;

/// Applies metadata deltas to the broker, one at a time and in order.
pub trait Publish: Send + Sync {
    /// Reads the files that a delta refers to, before `publish`.
    fn prepare(&self, world: &World, delta: &Delta) -> BoxFuture<()>;

    /// Applies a delta, and returns once every component of the broker has processed it.
    fn publish(&self, delta: Delta);
}

/// The task that replays the controllers' metadata stream and publishes it to the broker, for as long as the broker
/// runs.
pub struct Follower {
    world: World,
    client: ControllerClient,
    publisher: Arc<dyn Publish>,
    broker_id: BrokerId,
    cluster_id: String,
    files: ImageFiles,
    tracker: DeltaTracker,
    /// The Raft terms and fingerprints that identify the metadata log from which `tracker`'s image was built.
    lineage: Lineage,
    /// The log entries replayed since the last publication, or `None` before the first one and if the tracker has been
    /// reset since, as by a snapshot.
    entries: Option<Vec<Arc<MetadataUpdate>>>,
    /// The epoch of this broker's registration: the metadata offset of the record.
    registered: BrokerEpoch,
    /// The partly received snapshot, if any.
    snapshot: Option<Image>,
    active: ActiveControllerState,
    lag: StreamLag,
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
    #[error("another process has registered with this broker's id")]
    Replaced,
    #[error("the active controller stopped responding")]
    ActiveSilent,
    #[error("it is behind the active controller while another broker is silent")]
    Urged,
    #[error("it has brought offset {brought}, and the active controller has applied {applied} for a while")]
    Behind { brought: i64, applied: i64 },
}

impl Follower {
    pub fn new(
        world: World,
        client: ControllerClient,
        publisher: Arc<dyn Publish>,
        files: ImageFiles,
        (broker_id, registered): (BrokerId, BrokerEpoch),
        cluster_id: String,
        active: ActiveControllerState,
    ) -> Self {
        Self {
            world,
            client,
            publisher,
            broker_id,
            cluster_id,
            files,
            tracker: DeltaTracker::default(),
            lineage: Lineage::default(),
            entries: None,
            registered,
            snapshot: None,
            active,
            lag: StreamLag::default(),
        }
    }

    pub async fn run(mut self) {
        let mut backoff = BACKOFF;
        let mut last_failed: Option<HostPort> = None;
        loop {
            let mut controller = self.client.active().candidate();
            if last_failed.as_ref() == Some(&controller) {
                // Try a different controller. If this is the only one, `candidate` returns it again.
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
                    "the metadata stream is unusable; reloading all metadata"
                );
                self.start_over(MetadataCopy::default());
                self.client.stream_counters.replay_errors.increment();
            } else if matches!(&end, MetadataStreamEnd::Status(status) if is_other_history(status)) {
                // If the active controller has diverged too, the liveness stream logs the error.
                tracing::debug!(%controller, %end, "a controller's metadata log has diverged");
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
            self.world.sleep(jittered(&self.world, &mut backoff)).await;
        }
    }

    async fn follow(&mut self, controller: &HostPort) -> Result<std::convert::Infallible, MetadataStreamEnd> {
        let next_offset = self.tracker.image().offset() + 1;
        let request = MetadataRequest { broker_id: self.broker_id.0, cluster_id: self.cluster_id.clone(), next_offset };
        let mut client = self.client.client(controller);
        let opened = self.world.timeout(OPEN_TIMEOUT, client.metadata(self.client.history.request(request))).await;
        let mut stream = opened.map_err(|_| MetadataStreamEnd::TimedOut)??.into_inner();
        tracing::debug!(%controller, next_offset, "following the metadata");

        let active = self.active.clone();
        let mut applied = self.active.offset();
        loop {
            let brought = self.tracker.image().offset();
            let waits_since = self.world.instant();
            let timeout = self.lag.timeout(brought, *applied.borrow_and_update());
            let update = tokio::select! {
                biased;
                update = stream.message() => update?.ok_or(MetadataStreamEnd::Closed)?,
                () = active.silence() => return Err(MetadataStreamEnd::ActiveSilent),
                () = active.urge_to_leave(controller) => return Err(MetadataStreamEnd::Urged),
                () = self.world.sleep(timeout.unwrap_or_default()), if timeout.is_some() => {
                    self.lag.on_given_up();
                    return Err(MetadataStreamEnd::Behind { brought, applied: *applied.borrow() });
                }
                // The sender lives as long as `active`.
                _ = applied.changed(), if timeout.is_none() => continue,
            };

            self.lag.waited(self.world.instant().saturating_since(waits_since));
            let replayed = arrived(update, &mut stream).try_for_each(|update| self.replay(update));
            // Publish what was replayed even after an error. The entries before a gap are valid, and the next stream
            // resumes after them.
            if self.tracker.image().offset() > brought
                && let Some(delta) = self.due()
            {
                self.publish(delta).await;
            }
            replayed?;
        }
    }

    async fn publish(&mut self, delta: Delta) {
        let copy = MetadataCopy { image: delta.after.clone(), lineage: self.lineage.clone() };
        let is_first = self.client.history.published().image.offset() < self.registered.0;
        self.files.store(&copy, self.entries.replace(Vec::new()).as_deref());
        if is_first {
            // The broker must not serve before its registration is on disk. After a power failure, the controller would
            // otherwise mistake the directories for a snapshot from before this start.
            self.files.await_first_write(&self.world).await;
        }
        self.client.history.on_published(copy);
        if delta.controllers {
            self.client.active().set_members(delta.after.controllers());
        }
        self.publisher.prepare(&self.world, &delta).await;
        self.publisher.publish(delta);
    }

    /// Returns the delta to publish. Returns `None` while the replayed metadata lacks this broker's registration, or is
    /// older than what is already published.
    fn due(&mut self) -> Option<Delta> {
        if self.entries.is_some() {
            return Some(self.tracker.publish());
        }
        let published = self.client.history.published().image;
        let image = self.tracker.image();
        if image.offset() < self.registered.0.max(published.offset()) {
            return None;
        }
        let delta = Delta::between(&published, image);
        self.tracker = DeltaTracker::new(delta.after.clone());
        Some(delta)
    }

    /// Resets the tracker to `copy`, such as a snapshot, which does not follow from the published metadata by log
    /// entries.
    fn start_over(&mut self, copy: MetadataCopy) {
        self.tracker = DeltaTracker::new(copy.image);
        self.lineage = copy.lineage;
        self.entries = None;
    }

    /// Replays one message.
    fn replay(&mut self, update: MetadataUpdate) -> Result<(), MetadataStreamEnd> {
        match &update.kind {
            None => {}
            Some(Kind::Delta(delta)) => {
                let expected = self.tracker.image().offset() + 1;
                if delta.offset > expected {
                    return Err(MetadataStreamEnd::Gap { expected, got: delta.offset });
                }
                if delta.offset == expected {
                    self.check_not_replaced(&delta.records, delta.offset)?;
                    self.tracker.apply_records(&delta.records, delta.offset)?;
                    self.lineage.follow(broker_copy::position_after(&update, delta.offset));
                    if let Some(entries) = &mut self.entries {
                        entries.push(Arc::new(update));
                    }
                }
            }
            Some(Kind::Snapshot(chunk)) => {
                self.check_not_replaced(&chunk.records, chunk.last_offset)?;
                let mut image = self.snapshot.take().unwrap_or_default();
                replay_all(&mut image, &chunk.records, chunk.last_offset)?;
                if !chunk.is_last {
                    self.snapshot = Some(image);
                    self.lag.on_snapshot_part();
                    return Ok(());
                }

                image.set_offset(chunk.last_offset);
                // Ignore a snapshot that is not newer, because the broker's metadata must never go back.
                if image.offset() > self.tracker.image().offset() {
                    self.client.stream_counters.snapshots.increment();
                    let lineage = Lineage::of_image(update.lineage, image.offset(), 0);
                    self.start_over(MetadataCopy { image, lineage });
                }
            }
        }
        Ok(())
    }

    /// Fails if `records` register a newer process with this broker's ID. The controller also reports that at the next
    /// heartbeat, but the metadata may arrive first.
    fn check_not_replaced(&self, records: &[Record], offset: i64) -> Result<(), MetadataStreamEnd> {
        let replaces = |record: &Record| match &record.kind {
            Some(record::Kind::RegisterBroker(new)) if new.broker_id == self.broker_id.0 => {
                // Also compare the offset, because an earlier registration that was adopted from Kafka can have a
                // higher epoch.
                offset.min(registered_epoch(new, offset).0) > self.registered.0
            }
            _ => false,
        };
        if records.iter().any(replaces) { Err(MetadataStreamEnd::Replaced) } else { Ok(()) }
    }
}

fn replay_all(image: &mut Image, records: &[Record], offset: i64) -> Result<(), ReplayError> {
    records.iter().try_for_each(|record| image.replay(record, offset))
}

/// Returns `first` and the messages that are already available after it, at most [`COALESCE_MAX`] in total. The caller
/// notices the end of the stream at its next wait.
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
