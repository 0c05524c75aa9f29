//! Starts and stops a node's ways out for metrics, as its config selects them.

use std::sync::Arc;

use anyhow::Context as _;
use odradek_common::config::{HostPort, MetricsSecurity, OtlpConfig};
use odradek_common::security::NodeKind;
use odradek_common::time::Timestamp;
use parking_lot::Mutex;

use super::guard::ScrapeGuard;
use super::otlp::OtlpTarget;
use super::{Metrics, process, server};
use crate::log;
use crate::security::tls::expiry_metric;
use crate::world::{TaskHandle, World};

/// The answer of `/ready`, with its reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Readiness {
    Ready(String),
    NotReady(String),
}

type ReadinessCheck = Arc<dyn Fn() -> Readiness + Send + Sync>;

/// The current check of a node's readiness. Cheap to clone.
#[derive(Clone)]
pub(super) struct ReadinessProbe(Arc<Mutex<ReadinessCheck>>);

impl Default for ReadinessProbe {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(Arc::new(|| Readiness::NotReady("this node is starting".to_owned())))))
    }
}

impl ReadinessProbe {
    pub fn check(&self) -> Readiness {
        let check = self.0.lock().clone();
        check()
    }
}

/// Serves and pushes a node's metrics until it is dropped. Without a listener and an endpoint, it starts no task.
pub struct MetricsExporter {
    world: World,
    metrics: Metrics,
    readiness: ReadinessProbe,
    start: Timestamp,
    /// Until the push begins.
    otlp: Option<OtlpTarget>,
    tasks: Vec<TaskHandle>,
}

impl MetricsExporter {
    /// Serves `/metrics`, `/live` and `/ready` at `listener`. Call this first, so that probes are answered during a recovery.
    ///
    /// # Errors
    /// The address cannot be bound, a store of TLS cannot be loaded, or the configs of OTLP do not form a request.
    pub async fn start_secured(
        world: &World,
        listener: Option<&HostPort>,
        security: &MetricsSecurity,
        otlp: &OtlpConfig,
    ) -> anyhow::Result<Self> {
        let metrics = Metrics::default();
        let readiness = ReadinessProbe::default();
        let start = world.timestamp();
        let otlp = OtlpTarget::of(otlp)?;
        metrics.register(move || process::metrics(start));
        metrics.register(log::metrics);
        metrics.register(log::audit::metrics);
        let mut tasks = Vec::new();
        if let Some(address) = listener {
            let guard = ScrapeGuard::open(world, security).await.context("the metrics listener cannot use TLS")?;
            if let Some(tls) = guard.tls.clone() {
                let world = world.clone();
                metrics.register(move || vec![expiry_metric(tls.expiry(), world.timestamp())]);
            }
            let listener = world.net.bind(&address.host, address.port).await;
            let listener =
                listener.with_context(|| format!("cannot listen on {address} (odradek.metrics.listener)"))?;
            let port = listener.local_addr().map_or(address.port, |bound| bound.port());
            let address = HostPort { host: address.host.clone(), port };
            tracing::info!(event = "metrics.listening", %address, "metrics are served at /metrics");
            tasks.push(server::serve(world, listener, guard, metrics.clone(), readiness.clone()));
        }
        Ok(Self { world: world.clone(), metrics, readiness, start, otlp, tasks })
    }

    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// Replaces the answer of `/ready`. `check` runs on a worker for each request, and must not block.
    pub fn set_readiness(&self, check: impl Fn() -> Readiness + Send + Sync + 'static) {
        *self.readiness.0.lock() = Arc::new(check);
    }

    /// Begins the pushes, if an endpoint is configured. The arguments identify this node at the collector.
    pub fn push_as(&mut self, role: NodeKind, node_id: i32, cluster_id: &str) {
        if let Some(target) = self.otlp.take() {
            let pusher = target.pusher(&self.world, &self.metrics, self.start, role, node_id, cluster_id);
            self.tasks.push(self.world.spawn("metrics push", pusher.run()));
        }
    }
}

impl Drop for MetricsExporter {
    fn drop(&mut self) {
        self.tasks.iter().for_each(TaskHandle::abort);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_error_names_a_port_in_use() {
        let world = World::real();
        let taken = world.net.bind("127.0.0.1", 0).await.expect("bound");
        let address = HostPort { host: "127.0.0.1".to_owned(), port: taken.local_addr().expect("bound").port() };
        let started =
            MetricsExporter::start_secured(&world, Some(&address), &MetricsSecurity::default(), &OtlpConfig::default())
                .await;
        let error = started.err().expect("taken").to_string();
        assert!(error.contains("odradek.metrics.listener") && error.contains(&address.to_string()), "{error}");
    }
}
