//! The broker's lifecycle phase, for the `/ready` endpoint and Kafka's `BrokerState` metric.
//!
//! A broker that loses contact with the controllers stays ready. It still serves its partitions, and a quorum outage
//! must not remove all brokers from a load balancer.

use std::sync::{Arc, OnceLock};

use odradek_common::BrokerId;
use odradek_common::security::NodeKind;
use odradek_node::metrics::{Gauge, MetricsExporter, Readiness};
use odradek_node::{Shutdown, program};
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use odradek_broker_services::lifecycle::LifecycleStatus;
use odradek_broker_services::metadata::MetadataCache;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BrokerPhase {
    Recovering,
    Registering,
    CatchingUp,
    Fenced,
    Serving,
    Stopping,
}

/// Tracks a broker's progress through startup, from which its readiness is derived. Cheap to clone.
#[derive(Clone)]
pub struct BrokerProgress(Arc<ProgressState>);

struct ProgressState {
    broker_id: BrokerId,
    shutdown: Shutdown,
    recovered: OnceLock<()>,
    registered: OnceLock<()>,
    /// Set when the listeners start to accept clients.
    serving: OnceLock<(watch::Receiver<LifecycleStatus>, MetadataCache)>,
    on_serving: Mutex<Option<oneshot::Sender<ServingBroker>>>,
}

/// A handle to a broker that accepts clients, for the process that embeds it.
pub struct ServingBroker(MetadataCache);

impl ServingBroker {
    /// Waits until this broker's Metadata responses list all of `topics` and `brokers`. Brokers that an operator has
    /// fenced are not waited for.
    pub async fn wait_until_listed(&self, brokers: &[BrokerId], topics: &[String]) {
        let mut published = self.0.subscribe_published();
        loop {
            let offset = *published.borrow_and_update();
            let image = self.0.image();
            let is_settled = |id: &BrokerId| image.broker(*id).is_some_and(|it| !it.fenced || it.fenced_by_operator);
            let has_topics = topics.iter().all(|name| image.topic_by_name(name).is_some());
            if offset >= image.offset() && has_topics && brokers.iter().all(is_settled) {
                return;
            }
            // This cannot fail, because the cache owns the sender.
            let _ = published.changed().await;
        }
    }
}

impl BrokerProgress {
    /// Starts tracking, and registers the `/ready` check and the `BrokerState` metric with `exporter`.
    pub fn start(
        exporter: &MetricsExporter,
        broker_id: BrokerId,
        shutdown: Shutdown,
        on_serving: Option<oneshot::Sender<ServingBroker>>,
    ) -> Self {
        let on_serving = Mutex::new(on_serving);
        let (recovered, registered, serving) = Default::default();
        let progress =
            Self(Arc::new(ProgressState { broker_id, shutdown, recovered, registered, serving, on_serving }));
        let probed = progress.clone();
        let collected = progress.clone();
        exporter.set_readiness(move || probed.phase().readiness());
        exporter.metrics().register(move || {
            let help = "1: starts, 2: recovers, 3: runs, 6: shuts down.";
            vec![Gauge::of("kafka_server_kafkaserver_brokerstate", help, collected.phase().kafkas_state())]
        });
        progress
    }

    pub fn on_recovered(&self) {
        let _ = self.0.recovered.set(());
    }

    /// Reports to the process that local startup is complete: the listeners are bound, and the broker now only waits
    /// for other nodes.
    pub fn on_bound(&self) {
        let probed = self.clone();
        program::on_started(NodeKind::Broker, move || probed.phase().readiness());
    }

    pub fn on_registered(&self) {
        let _ = self.0.registered.set(());
    }

    pub fn on_serving(&self, status: watch::Receiver<LifecycleStatus>, cache: MetadataCache) {
        let _ = self.0.serving.set((status, cache.clone()));
        if let Some(on_serving) = self.0.on_serving.lock().take() {
            let _ = on_serving.send(ServingBroker(cache));
        }
    }

    fn phase(&self) -> BrokerPhase {
        let state = &self.0;
        match state.serving.get() {
            _ if state.shutdown.is_cancelled() => BrokerPhase::Stopping,
            // The heartbeat task drops its sender when the broker cannot continue.
            Some((status, _)) if status.has_changed().is_err() => BrokerPhase::Stopping,
            Some((status, cache)) => BrokerPhase::of(&status.borrow(), cache.image().is_alive(state.broker_id)),
            None if state.registered.get().is_some() => BrokerPhase::CatchingUp,
            None if state.recovered.get().is_some() => BrokerPhase::Registering,
            None => BrokerPhase::Recovering,
        }
    }
}

impl BrokerPhase {
    /// Derives the phase of a registered broker. `is_listed` is true if its own metadata shows it as unfenced, so that
    /// its responses list it.
    fn of(status: &LifecycleStatus, is_listed: bool) -> Self {
        match status {
            LifecycleStatus { replaced: Some(_), .. } | LifecycleStatus { should_shut_down: true, .. } => {
                Self::Stopping
            }
            LifecycleStatus { is_fenced: false, .. } if is_listed => Self::Serving,
            LifecycleStatus { is_fenced: true, is_caught_up: true, .. } => Self::Fenced,
            _ => Self::CatchingUp,
        }
    }

    fn readiness(self) -> Readiness {
        let reason = match self {
            Self::Serving => return Readiness::Ready("this broker has caught up and is not fenced".to_owned()),
            Self::Recovering => "this broker is opening and recovering its logs",
            Self::Registering => "this broker is waiting to register with the active controller",
            Self::CatchingUp => "this broker is catching up with the metadata",
            Self::Fenced => "this broker is fenced",
            Self::Stopping => "this broker is shutting down",
        };
        Readiness::NotReady(reason.to_owned())
    }

    /// Returns the value of Kafka's `BrokerState`. A fenced broker that has caught up counts as RUNNING, as one that is
    /// fenced after startup does in Kafka.
    fn kafkas_state(self) -> u8 {
        match self {
            Self::Registering | Self::CatchingUp => 1,
            Self::Recovering => 2,
            Self::Serving | Self::Fenced => 3,
            Self::Stopping => 6,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_serves_only_when_the_controller_and_its_own_metadata_agree() {
        for (is_caught_up, is_fenced, is_listed, expected) in [
            (false, true, false, BrokerPhase::CatchingUp),
            (true, true, true, BrokerPhase::Fenced),
            (true, false, false, BrokerPhase::CatchingUp),
            (true, false, true, BrokerPhase::Serving),
        ] {
            let status = LifecycleStatus { is_caught_up, is_fenced, ..LifecycleStatus::default() };
            assert_eq!(BrokerPhase::of(&status, is_listed), expected, "{status:?}");
            let replaced = LifecycleStatus { replaced: Some(String::new()), ..status };
            assert_eq!(BrokerPhase::of(&replaced, is_listed), BrokerPhase::Stopping);
        }
    }
}
