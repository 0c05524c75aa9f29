//! A node's metrics, and the two ways to export them: Prometheus scrapes (`server`, `text`) and OTLP pushes (`otlp`).
//!
//! Each component registers a callback that is called at every collection, so a gauge costs nothing in between. Events
//! are counted in a [`Counter`] or a [`Histogram`], which take no lock. `clients` holds the metrics that clients push
//! (KIP-714).
//!
//! A metric that Kafka also has takes the name that Prometheus' JMX exporter gives it, in lower case:
//! `kafka.server:type=ReplicaManager,name=LeaderCount` is `kafka_server_replicamanager_leadercount`. Both export
//! formats use these names unchanged.

pub mod clients;
mod exporter;
mod family;
mod guard;
mod otlp;
mod process;
mod recorders;
mod server;
mod text;

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::fmt;
use std::sync::Arc;

pub use self::exporter::{MetricsExporter, Readiness};
use self::family::MetricKind;
pub use self::family::{Distribution, Gauge, Labels, Metric};
pub use self::recorders::{Counter, Histogram, Recent, Writers};
use parking_lot::Mutex;

use crate::world::World;

type MetricSource = Arc<dyn Fn() -> Vec<Metric> + Send + Sync>;

/// All metrics of a node. Cheap to clone.
#[derive(Clone, Default)]
pub struct Metrics {
    sources: Arc<Mutex<Vec<MetricSource>>>,
    /// The lock that serialises collections, so that a metric source that hangs blocks only one thread.
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl Metrics {
    /// Registers a function that is called for each scrape and each push, on a thread where it may block. These calls
    /// do not overlap.
    pub fn register<M: Into<Metric>>(&self, source: impl Fn() -> Vec<M> + Send + Sync + 'static) {
        self.sources.lock().push(Arc::new(move || source().into_iter().map(Into::into).collect()));
    }

    /// Collects the metrics from all sources. Families with the same name are merged, and those without series are
    /// omitted.
    pub fn collect(&self) -> Vec<Metric> {
        let sources = self.sources.lock().clone();
        let mut families = Vec::<Metric>::new();
        let mut positions = HashMap::<_, usize>::new();
        for metric in sources.iter().flat_map(|source| source()).filter(|metric| !metric.series.is_empty()) {
            match positions.entry(metric.name.clone()) {
                Entry::Occupied(position) => families[*position.get()].series.extend(metric.series),
                Entry::Vacant(position) => {
                    position.insert(families.len());
                    families.push(metric);
                }
            }
        }
        families
    }

    /// Returns the metrics of both roles of a combined node. Of a series that both have, the counts are added, and a
    /// gauge keeps the value in `self`.
    fn joined(&self, other: &Self) -> Self {
        let joined = Self { sources: Arc::default(), turn: self.turn.clone() };
        let own = self.clone();
        let other = other.clone();
        joined.register(move || {
            let mut families = own.collect();
            for added in other.collect() {
                let Some(family) = families.iter_mut().find(|family| family.name == added.name) else {
                    families.push(added);
                    continue;
                };
                for series in added.series {
                    match family.series.iter_mut().find(|known| known.labels == series.labels) {
                        Some(known) if family.kind == MetricKind::Counter => known.value += series.value,
                        Some(_) => {}
                        None => family.series.push(series),
                    }
                }
            }
            families
        });
        joined
    }

    /// Collects and encodes the metrics on a thread that may block.
    async fn encode<T: Send + 'static>(
        &self,
        world: &World,
        encode: impl FnOnce(Vec<Metric>) -> T + Send + 'static,
    ) -> T {
        let turn = self.turn.clone().lock_owned().await;
        let metrics = self.clone();
        // The blocking job owns the lock guard, because it keeps running if the caller is cancelled.
        world
            .spawn_blocking(move || {
                let _turn = turn;
                encode(metrics.collect())
            })
            .await
    }
}

impl fmt::Debug for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Metrics").finish_non_exhaustive()
    }
}

/// Compresses at the fastest level, which already reduces metrics to about a tenth.
fn gzip(bytes: &[u8]) -> Vec<u8> {
    use std::io::Write;
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).and_then(|()| encoder.finish()).expect("a write to memory cannot fail")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_series_of_a_combined_node_occurs_twice() {
        let role = |listener: &'static str, value| {
            let metrics = Metrics::default();
            metrics.register(move || {
                let logins = Metric::counter("logins", "Logins.").with(vec![("listener", listener.to_owned())], value);
                vec![
                    Metric::counter("denials", "Denials.").of(value),
                    Metric::gauge("version", "Version.").of(value),
                    logins,
                ]
            });
            metrics
        };
        let collected = role("a", 1.0).joined(&role("b", 2.0)).collect();
        let values = collected.iter().map(|metric| Vec::from_iter(metric.series.iter().map(|series| series.value)));
        assert_eq!(Vec::from_iter(values), [vec![3.0], vec![1.0], vec![1.0, 2.0]]);
    }

    #[test]
    fn families_of_one_name_are_merged_and_empty_ones_left_out() {
        let metrics = Metrics::default();
        for topic in ["a", "b"] {
            let one = Metric::gauge("one", "One.").with(vec![("topic", topic.to_owned())], 1.0);
            metrics.register(move || vec![Metric::gauge("empty", "Empty."), one.clone()]);
        }
        let collected = metrics.collect();
        let found: Vec<_> = collected.iter().map(|metric| (metric.name(), metric.series.len())).collect();
        assert_eq!(found, [("one", 2)]);
    }
}
