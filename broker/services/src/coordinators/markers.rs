//! Sends the markers of committed and aborted transactions to the partition leaders, until every partition has its
//! marker.
//!
//! Markers are queued per leader. A queue has a few requests in flight and collects further markers meanwhile, so
//! requests are large under load and immediate otherwise. Markers for this broker's own partitions take the same path,
//! without the network. A failed marker is resent to the then current leader until its coordinator stops, unless the
//! partition rejects it for good. Each marker identifies its decision and the leader epoch that it is meant for, so
//! that late duplicates are recognised ([`own`]).

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use odradek_broker_core::transaction::{Markers, NamedPartition, TransactionRequest, TransactionShard};
use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::time::Instant;
use odradek_common::{BrokerId, ErrorCode, LeaderEpoch, PartitionIndex};
use odradek_metadata::Image;
use odradek_node::problems::ProblemKind;
use odradek_node::{Backoff, World, report_problem};
use odradek_wire::write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic};
use odradek_wire::write_txn_markers_response::WritableTxnMarkerResult;
use odradek_wire::{Str, WriteTxnMarkersRequest, own};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::driver::Driver;
use super::marker_writer::MarkerWriter;
use super::peers::Peers;
use crate::metadata::MetadataCache;
use odradek_broker_replica::Outcome;

const VERSION: i16 = 2;

/// The most markers in one request.
const REQUEST_MARKERS_MAX: usize = 500;

/// The maximum number of WriteTxnMarkers requests in flight to one broker.
const IN_FLIGHT_MAX: usize = 4;

/// The additional wait for a response, beyond the `request.timeout.ms` for which the leader waits for its followers.
const TIMEOUT_MARGIN: Duration = Duration::from_secs(5);

/// The upper limit on a request's timeout, unless one of its markers has gone unanswered before. A silently dropped
/// connection would otherwise block `read_committed` consumers for the full timeout.
const FIRST_TIMEOUT_MAX: Duration = Duration::from_secs(10);

/// A transaction that is not complete this long after its decision is reported for `odradek status`.
const STALLED_AFTER: Duration = Duration::from_secs(30);

/// How often that report is repeated during one request. A report ends by itself after ten seconds.
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The markers of one transaction, for all partitions or those of one leader.
#[derive(Clone)]
struct MarkerTask {
    coordinator: Weak<Driver<TransactionShard>>,
    epoch: LeaderEpoch,
    markers: Markers,
    partitions: Vec<NamedPartition>,
    /// The leader epoch of each partition, once its leader is known.
    leader_epochs: Vec<LeaderEpoch>,
    backoff: Backoff,
    /// True if an earlier attempt got no response. The leader may just be slow, so retries use the full timeout.
    was_unanswered: bool,
    began: Instant,
}

#[derive(Default)]
struct MarkerQueue {
    tasks: Vec<MarkerTask>,
    in_flight: usize,
}

/// Sends the markers of [`TransactionCoordinators`](super::TransactionCoordinators).
pub struct MarkerSender {
    world: World,
    local: BrokerId,
    cache: MetadataCache,
    writer: Arc<MarkerWriter>,
    peers: Arc<Peers>,
    /// `request.timeout.ms`.
    timeout: Duration,
    queues: Mutex<BTreeMap<BrokerId, MarkerQueue>>,
    has_stopped: watch::Sender<bool>,
}

/// The destination of a partition's marker.
enum MarkerDestination {
    Leader(BrokerId, LeaderEpoch),
    /// The partition has no leader that can be reached.
    Unavailable,
    /// The partition was deleted and needs no marker.
    Deleted,
}

impl MarkerSender {
    pub fn new(
        world: World,
        local: BrokerId,
        cache: MetadataCache,
        writer: Arc<MarkerWriter>,
        peers: Arc<Peers>,
        timeout: Duration,
    ) -> Self {
        Self {
            world,
            local,
            cache,
            writer,
            peers,
            timeout,
            queues: Mutex::default(),
            has_stopped: watch::Sender::new(false),
        }
    }

    /// Stops all sending tasks at broker shutdown. The coordinators that take over will send the markers again.
    pub fn stop(&self) {
        self.has_stopped.send_replace(true);
    }

    fn run(&self, task: impl Future<Output = ()> + Send + 'static) {
        let mut has_stopped = self.has_stopped.subscribe();
        self.world.spawn_serving("transaction markers", async move {
            tokio::select! {
                biased;
                _ = has_stopped.wait_for(|has_stopped| *has_stopped) => {}
                () = task => {}
            }
        });
    }

    /// Sends a transaction's markers, after its coordinator, in `epoch`, has durably stored the decision to commit or
    /// abort.
    pub fn send(self: &Arc<Self>, coordinator: &Arc<Driver<TransactionShard>>, epoch: LeaderEpoch, markers: Markers) {
        let partitions: Vec<_> = markers.partitions.iter().cloned().collect();
        let coordinator = Arc::downgrade(coordinator);
        let task = MarkerTask {
            coordinator,
            epoch,
            markers,
            partitions,
            leader_epochs: Vec::new(),
            backoff: Backoff::PEER,
            was_unanswered: false,
            began: self.world.instant(),
        };
        if task.partitions.is_empty() {
            return self.marked(task, Vec::new());
        }
        self.queue(task);
    }

    fn destination(&self, image: &Image, (topic, index): &NamedPartition) -> MarkerDestination {
        let Some(topic) = image.topic_by_name(topic) else { return MarkerDestination::Deleted };
        let Some(registration) = topic.partition(PartitionIndex(*index)) else { return MarkerDestination::Deleted };
        let leader = registration.leader;
        let is_reachable = leader == self.local || image.is_alive(leader);
        if is_reachable {
            MarkerDestination::Leader(leader, registration.leader_epoch)
        } else {
            MarkerDestination::Unavailable
        }
    }

    /// Splits a task by partition leader and queues the parts. Deleted partitions count as done, and those without a
    /// reachable leader are retried later.
    fn queue(self: &Arc<Self>, task: MarkerTask) {
        let image = self.cache.image();
        let mut by_leader = BTreeMap::<BrokerId, (Vec<_>, Vec<_>)>::new();
        let mut deleted = Vec::new();
        let mut unavailable = Vec::new();
        for partition in &task.partitions {
            match self.destination(&image, partition) {
                MarkerDestination::Leader(leader, epoch) => {
                    let (partitions, leader_epochs) = by_leader.entry(leader).or_default();
                    partitions.push(partition.clone());
                    leader_epochs.push(epoch);
                }
                MarkerDestination::Unavailable => unavailable.push(partition.clone()),
                MarkerDestination::Deleted => deleted.push(partition.clone()),
            }
        }

        if !deleted.is_empty() {
            tracing::info!(
                event = "transaction.marker_skipped",
                id = &*task.markers.id,
                ?deleted,
                "partitions of a transaction were deleted; they get no marker"
            );
            self.marked(task.clone(), deleted);
        }
        if !unavailable.is_empty() {
            self.later(MarkerTask { partitions: unavailable, ..task.clone() });
        }

        for (leader, (partitions, leader_epochs)) in by_leader {
            let mut queues = self.queues.lock();
            let queue = queues.entry(leader).or_default();
            queue.tasks.push(MarkerTask { partitions, leader_epochs, ..task.clone() });
            if queue.in_flight >= IN_FLIGHT_MAX {
                continue;
            }
            queue.in_flight += 1;
            drop(queues);
            self.run(self.clone().deliver(leader));
        }
    }

    /// Queues a task again after a backoff, unless its coordinator has stopped by then.
    fn later(self: &Arc<Self>, mut task: MarkerTask) {
        let sender = self.clone();
        self.run(async move {
            sender.world.back_off(&mut task.backoff).await;
            let Some(coordinator) = task.coordinator.upgrade().filter(|coordinator| !coordinator.has_ended()) else {
                return;
            };
            sender.report_if_stalled(&task);
            sender.queue(MarkerTask { epoch: coordinator.epoch(), ..task });
        });
    }

    /// Sends the markers queued for a broker until the queue is empty.
    async fn deliver(self: Arc<Self>, broker: BrokerId) {
        loop {
            let tasks: Vec<MarkerTask> = {
                let mut queues = self.queues.lock();
                let queue = queues.entry(broker).or_default();
                let count = queue.tasks.len().min(REQUEST_MARKERS_MAX);
                if count == 0 {
                    queue.in_flight -= 1;
                    return;
                }
                queue.tasks.drain(..count).collect()
            };

            let markers = tasks.iter().map(wire_marker).collect::<Vec<_>>();
            let mut timeout = self.timeout + TIMEOUT_MARGIN;
            if !tasks.iter().any(|task| task.was_unanswered) {
                timeout = timeout.min(FIRST_TIMEOUT_MAX);
            }
            let results = tokio::select! {
                biased;
                results = self.write(broker, markers, timeout) => results,
                () = self.until_moved(broker, &tasks) => {
                    tracing::info!(
                        event = "transaction.marker_retried", %broker,
                        "transaction markers are sent again: a partition has another leader"
                    );
                    Vec::new()
                }
                never = self.watch_for_stall(&tasks) => match never {},
            };

            for (n, task) in tasks.into_iter().enumerate() {
                self.settle(task, results.get(n));
            }
        }
    }

    async fn watch_for_stall(&self, tasks: &[MarkerTask]) -> std::convert::Infallible {
        loop {
            self.world.sleep(STALL_CHECK_INTERVAL).await;
            tasks.iter().for_each(|task| self.report_if_stalled(task));
        }
    }

    fn report_if_stalled(&self, task: &MarkerTask) {
        if self.world.instant().saturating_since(task.began) >= STALLED_AFTER {
            report_problem!(
                self.world, WARN, ProblemKind::TransactionStalled, recurring = "",
                [id = &*task.markers.id, partition = ?task.partitions.first()],
                remedy = "see `odradek txn list`, and check the leaders of its partitions and the network to them",
                "a transaction has been in PrepareCommit or PrepareAbort for over {STALLED_AFTER:?}, which blocks \
                 read_committed consumers"
            );
        }
    }

    /// Writes markers on `broker`, which may be this one. Returns no results if it cannot be reached.
    async fn write(
        &self,
        broker: BrokerId,
        markers: Vec<WritableTxnMarker>,
        timeout: Duration,
    ) -> Vec<WritableTxnMarkerResult> {
        if broker == self.local {
            return self.writer.write(&markers).await;
        }
        let request = WriteTxnMarkersRequest { markers, ..WriteTxnMarkersRequest::default() };
        match self.peers.call(broker, VERSION, &request, timeout).await {
            Ok(response) => response.markers,
            Err(error) => {
                tracing::info!(
                    event = "transaction.marker_retried", recurring = %broker, %broker, %error,
                    "transaction markers are sent again"
                );
                Vec::new()
            }
        }
    }

    /// Waits until `broker` no longer leads one of the tasks' partitions in the epoch that its marker was sent for. A
    /// hung broker would otherwise block the transaction until the request times out, although the new leader could
    /// complete it.
    async fn until_moved(&self, broker: BrokerId, tasks: &[MarkerTask]) {
        let mut images = self.cache.subscribe();
        let has_moved = |image: &Arc<Image>| {
            let mut sent = tasks.iter().flat_map(|task| task.partitions.iter().zip(&task.leader_epochs));
            sent.any(|(partition, epoch)| match self.destination(image, partition) {
                MarkerDestination::Leader(leader, current) => (leader, current) != (broker, *epoch),
                MarkerDestination::Unavailable | MarkerDestination::Deleted => true,
            })
        };
        if images.wait_for(has_moved).await.is_err() {
            // The broker is stopping, so no further image will arrive.
            std::future::pending::<()>().await;
        }
    }

    /// Handles a leader's response for one task: reports the finished partitions to the coordinator, and retries the
    /// others.
    fn settle(self: &Arc<Self>, task: MarkerTask, result: Option<&WritableTxnMarkerResult>) {
        let result = result.filter(|result| result.producer_id == task.markers.producer.id.0);
        let error_of = |(topic, index): &NamedPartition| {
            let mut topics = result?.topics.iter().filter(|result| result.name == **topic);
            let partition = topics.find_map(|topic| topic.partitions.iter().find(|it| it.partition_index == *index))?;
            Some(ErrorCode::from_code(partition.error_code))
        };

        let mut done = Vec::new();
        let mut again = Vec::new();
        for partition in &task.partitions {
            match error_of(partition) {
                Some(ErrorCode::None | ErrorCode::UnsupportedForMessageFormat) => done.push(partition.clone()),
                Some(error @ (ErrorCode::InvalidProducerEpoch | ErrorCode::PolicyViolation)) => {
                    // Either a later producer epoch has written to the partition, so this transaction has already ended
                    // there, or the partition is now mirrored and receives the marker from the mirror's source.
                    let id = &*task.markers.id;
                    let producer = task.markers.producer;
                    tracing::warn!(
                        event = "transaction.marker_refused", id, ?producer, ?partition, %error,
                        "a partition rejects a transaction marker"
                    );
                    done.push(partition.clone());
                }
                Some(ErrorCode::TransactionCoordinatorFenced) => {
                    // Usually another coordinator has taken over, and a metadata update will stop this one. Otherwise a
                    // tool has written a marker with a later coordinator epoch, which this coordinator will eventually
                    // reach.
                    tracing::info!(
                        event = "transaction.marker_skipped",
                        id = &*task.markers.id,
                        ?partition,
                        "a partition knows a later coordinator"
                    );
                    again.push(partition.clone());
                }
                Some(error) => {
                    tracing::debug!(id = &*task.markers.id, ?partition, %error, "a marker is sent again");
                    again.push(partition.clone());
                }
                None => again.push(partition.clone()),
            }
        }

        if !again.is_empty() {
            let was_unanswered = task.was_unanswered || result.is_none();
            self.later(MarkerTask { partitions: again, was_unanswered, ..task.clone() });
        }
        if !done.is_empty() {
            self.marked(task, done);
        }
    }

    /// Notifies the coordinator that `partitions` have their markers. If it cannot append the result, the notification
    /// is retried.
    fn marked(self: &Arc<Self>, mut task: MarkerTask, partitions: Vec<NamedPartition>) {
        let Some(coordinator) = task.coordinator.upgrade() else { return };
        let id = task.markers.id.clone();
        let producer = task.markers.producer;
        let request = TransactionRequest::Marked { id, producer, partitions };
        match coordinator.request(request) {
            // The coordinator that takes over will send all markers again.
            Outcome::Done(Err(_)) if coordinator.has_ended() || active(Bug::CompletionNotRepeated) => {}
            Outcome::Done(Err(error)) => {
                tracing::warn!(
                    event = "transaction.end_delayed", recurring = "", id = &*task.markers.id, %error,
                    "the end of a transaction is written later"
                );
                self.report_if_stalled(&task);
                let sender = self.clone();
                self.run(async move {
                    sender.world.back_off(&mut task.backoff).await;
                    sender.marked(task, Vec::new());
                });
            }
            // Any resulting record is in the log. If it is not committed, the next coordinator sends the markers again.
            Outcome::Done(Ok(_)) | Outcome::Waiting(_) => {}
        }
    }
}

fn wire_marker(task: &MarkerTask) -> WritableTxnMarker {
    let partitions: Vec<_> = task.partitions.iter().zip(&task.leader_epochs).collect();
    // Partitions are sorted by topic.
    let topics = partitions.chunk_by(|((topic, _), _), ((next, _), _)| topic == next).filter_map(|partitions| {
        let ((topic, _), _) = partitions.first()?;
        let epochs = partitions.iter().map(|(_, epoch)| i64::from(epoch.0));
        Some(WritableTxnMarkerTopic {
            name: Str::from(&**topic),
            partition_indexes: partitions.iter().map(|((_, index), _)| *index).collect(),
            unknown_tagged_fields: vec![own::numbers_field(own::MARKER_LEADER_EPOCHS, epochs)],
        })
    });
    let topics = topics.collect();
    let markers = &task.markers;
    WritableTxnMarker {
        producer_id: markers.producer.id.0,
        producer_epoch: markers.producer.epoch.0,
        transaction_result: markers.is_commit,
        topics,
        coordinator_epoch: task.epoch.0,
        transaction_version: i8::try_from(markers.version.0).unwrap_or(i8::MAX),
        unknown_tagged_fields: vec![own::numbers_field(own::MARKER_DECISION, [markers.decided.0])],
    }
}
