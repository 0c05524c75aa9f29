//! A controller's metrics, with the same names as Kafka's, and its `/ready` check.
//!
//! `metadata` describes this controller's image and snapshots, `quorum` its part in Raft, and `balance` its balancer.
//! This file adds the work of the decider.

mod balance;
mod metadata;
mod quorum;

use std::sync::Arc;

use odradek_common::config::ControllerConfig;
use odradek_common::time::Instant;
use odradek_node::metrics::{Distribution, Labels, Metric, Metrics, MetricsExporter, Readiness};
use odradek_node::{Shutdown, World};

use self::quorum::QuorumMetrics;
use crate::raft::RaftNode;
use crate::raft::activity::ControllerActivity;
use crate::raft::types::WatchReceiver;

/// Registers this controller's metrics with `own`, and its `/ready` check with the exporter. Call this on the thread
/// that runs Raft.
pub fn register(
    exporter: &MetricsExporter,
    own: &Metrics,
    world: &World,
    node: &RaftNode,
    config: &ControllerConfig,
    shutdown: &Shutdown,
) {
    let clock = world.clone();
    let probed = node.clone();
    let shutdown = shutdown.clone();
    exporter.set_readiness(move || readiness(&probed, clock.instant(), &shutdown));

    let quorum = QuorumMetrics::start(world, node, config.brokers.session_timeout);
    let world = world.clone();
    let view = Arc::clone(&node.view);
    own.register(move || {
        let now = world.now();
        let image = view.image();
        let mut metrics = quorum.metrics(&image, now);
        metrics.extend(metadata::of_image(&image));
        metrics.extend(metadata::of_backups(&image, now.wall));
        metrics.extend(metadata::of_loading(view.activity(), now.instant));
        metrics.extend(of_decider(view.activity(), now.instant));
        metrics.extend(balance::metrics(view.activity()));
        metrics
    });
}

pub fn readiness(node: &RaftNode, now: Instant, shutdown: &Shutdown) -> Readiness {
    let leader = node.raft.server_metrics().borrow_watched().current_leader;
    let reason = match leader {
        _ if shutdown.is_cancelled() => "this controller is shutting down",
        None => "the quorum has no leader",
        // A controller that has lost contact with the quorum still reports its last known leader.
        Some(_) if !node.hears_majority(now) => "this controller cannot reach a majority of the quorum",
        Some(leader) => return Readiness::Ready(format!("controller {leader} leads the quorum")),
    };
    Readiness::NotReady(reason.to_owned())
}

/// Returns the name of a metric of Kafka's `KafkaController`.
fn controller_name(name: &str) -> String {
    format!("kafka_controller_kafkacontroller_{name}")
}

fn of_decider(activity: &ControllerActivity, now: Instant) -> Vec<Metric> {
    let counts = [
        ("eventqueueoperationsstartedcount", "Decisions and ticks of the decider.", activity.processing_times.count()),
        (
            "eventqueueoperationstimedoutcount",
            "Requests whose caller gave up while they waited for the decider.",
            activity.abandoned_requests.get(),
        ),
        (
            "timedoutbrokerheartbeatcount",
            "Heartbeats of brokers that were not answered in time.",
            activity.late_heartbeats.get(),
        ),
    ];

    let times = [
        (
            "kafka_controller_controllereventmanager_eventqueuetimems",
            "The time that a request waits for the decider.",
            &activity.queue_times,
        ),
        (
            "kafka_controller_controllereventmanager_eventqueueprocessingtimems",
            "The time of a decision, without its commit.",
            &activity.processing_times,
        ),
        (
            "kafka_controller_controllerstats_leaderelectionrateandtimems",
            "The time to commit a decision that elects leaders of partitions.",
            &activity.partition_election_times,
        ),
    ];

    let idle =
        Metric::gauge("kafka_controller_controllereventmanager_avgidleratio", "The decider's idle share of the time.");
    let mut metrics = vec![idle.of(idle_ratio(activity.processing_times.recent(now).sum_rate()))];
    metrics.extend(counts.map(|(name, help, count)| Metric::counter(controller_name(name), help).of(count as f64)));
    for (name, help, histogram) in times {
        metrics.extend(Distribution::of_times(name, help).with(Labels::new(), histogram, now).into_metrics());
    }
    metrics
}

fn idle_ratio(busy_micros_per_second: f64) -> f64 {
    (1.0 - busy_micros_per_second / 1e6).max(0.0)
}
