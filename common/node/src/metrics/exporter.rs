//! Starts and stops a node's metrics listener and OTLP push, according to its config.

use std::sync::Arc;

use anyhow::Context as _;
use odradek_common::config::{HostPort, MetricsSecurity, OtlpConfig};
use odradek_common::security::NodeKind;
use odradek_common::time::Timestamp;
use parking_lot::Mutex;

use super::guard::ScrapeGuard;
use super::otlp::OtlpTarget;
use super::{Metrics, process, server};
use crate::http::hosts::KnownHosts;
use crate::log;
use crate::security::tls::expiry_metric;
use crate::world::{TaskHandle, World};

/// The result of the `/ready` probe, with a human-readable reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Readiness {
    Ready(String),
    NotReady(String),
}

type ReadinessCheck = Arc<dyn Fn() -> Readiness + Send + Sync>;

/// Holds the callback that currently decides a node's readiness. Cheap to clone.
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

/// Serves and pushes a node's metrics until it is dropped. Starts no task if neither a listener nor an OTLP endpoint is
/// configured.
pub struct MetricsExporter {
    world: World,
    metrics: Metrics,
    /// The metrics of a combined node's other role. The listener serves them, but that role pushes them itself.
    of_other_role: Metrics,
    readiness: ReadinessProbe,
    start: Timestamp,
    /// The OTLP collector, if one is configured. `push_as` takes it when pushing starts.
    otlp: Option<OtlpTarget>,
    tasks: Vec<TaskHandle>,
}

impl MetricsExporter {
    /// Serves `/metrics`, `/live` and `/ready` at `listener`. Call this early in startup, so that probes get a response
    /// during recovery.
    ///
    /// # Errors
    ///
    /// Fails if the address cannot be bound, a TLS key store or trust store cannot be loaded, or the OTLP configs are
    /// invalid.
    pub async fn start_secured(
        world: &World,
        listener: Option<&HostPort>,
        security: &MetricsSecurity,
        otlp: &OtlpConfig,
    ) -> anyhow::Result<Self> {
        let metrics = Metrics::default();
        let of_other_role = Metrics::default();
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
            let hosts = KnownHosts::new([address.host, world.host_name()]);
            tasks.push(server::serve(world, listener, guard, hosts, metrics.joined(&of_other_role), readiness.clone()));
        }

        Ok(Self { world: world.clone(), metrics, of_other_role, readiness, start, otlp, tasks })
    }

    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// Adds the metrics of a combined node's other role to those that the listener serves.
    pub fn serve_also(&self, other: Metrics) {
        self.of_other_role.register(move || other.collect());
    }

    /// Sets the callback that decides the response to `/ready`. It runs on a worker thread for each request, and must
    /// not block.
    pub fn set_readiness(&self, check: impl Fn() -> Readiness + Send + Sync + 'static) {
        *self.readiness.0.lock() = Arc::new(check);
    }

    /// Starts pushing metrics, if an OTLP endpoint is configured. The arguments identify this node to the collector.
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
