//! The running nodes of a development cluster.

use anyhow::{Context as _, anyhow};
use odradek_broker::{BrokerOptions, ServingBroker};
use odradek_common::BrokerId;
use odradek_common::config::{BrokerConfig, ControllerConfig};
use odradek_controller::ControllerOptions;
use odradek_node::{Shutdown, World};
use tokio::sync::{mpsc, oneshot};

/// The result with which a node has exited.
struct NodeEnd {
    /// The broker that exited, or `None` for the controller.
    broker: Option<BrokerId>,
    result: anyhow::Result<()>,
}

/// A controller and its brokers, which run on their own Tokio runtime. The methods may be awaited on any runtime.
pub struct DevCluster {
    ids: Vec<BrokerId>,
    starting: Vec<oneshot::Receiver<ServingBroker>>,
    serving: Vec<ServingBroker>,
    /// Receives each node's result when it exits. The channel closes when all nodes have exited.
    ends: mpsc::UnboundedReceiver<NodeEnd>,
    shutdown: Shutdown,
    /// The lock on the data directory, or `None` if the cluster is in memory.
    lock: Option<Box<dyn Send + Sync>>,
}

impl DevCluster {
    pub(crate) fn start(
        world: &World,
        controller: ControllerConfig,
        brokers: Vec<BrokerConfig>,
        lock: Option<Box<dyn Send + Sync>>,
    ) -> Self {
        let shutdown = Shutdown::new();
        let (ended, ends) = mpsc::unbounded_channel();
        let (on_active, active) = oneshot::channel();
        let ids = brokers.iter().map(|config| config.node_id).collect();

        let mut starting = Vec::new();
        let mut runs = Vec::new();
        for config in brokers {
            let (on_serving, serving) = oneshot::channel();
            let options =
                BrokerOptions { is_for_development: true, on_serving: Some(on_serving), ..BrokerOptions::default() };
            runs.push((
                config.node_id,
                odradek_broker::run_with(world.for_another_node(), config, options, shutdown.clone()),
            ));
            starting.push(serving);
        }

        let options = ControllerOptions::default();
        let run = odradek_controller::run_notifying(world.clone(), controller, options, shutdown.clone(), on_active);
        let spawner = world.clone();
        let controller_ended = ended.clone();
        world.spawn("controller", async move {
            let _ = controller_ended.send(NodeEnd { broker: None, result: run.await });
        });

        world.spawn("start of brokers", async move {
            // Start the brokers only once the controller is active. An earlier registration would be rejected, and
            // retried after a backoff.
            if active.await.is_err() {
                return;
            }
            for (id, run) in runs {
                let ended = ended.clone();
                spawner.spawn("broker", async move {
                    let _ = ended.send(NodeEnd { broker: Some(id), result: run.await });
                });
            }
        });

        Self { ids, starting, serving: Vec::new(), ends, shutdown, lock }
    }

    /// Waits until every broker serves clients, and its metadata lists all brokers and `topics`.
    ///
    /// # Errors
    /// Fails if a node exits first.
    pub async fn ready(&mut self, topics: &[String]) -> anyhow::Result<()> {
        let listed = async {
            while let Some(starting) = self.starting.last_mut() {
                // The broker has failed to start. Wait for its error, which arrives through `ends`.
                let Ok(serving) = starting.await else { return std::future::pending().await };
                self.starting.pop();
                self.serving.push(serving);
            }
            for broker in &self.serving {
                broker.wait_until_listed(&self.ids, topics).await;
            }
        };
        tokio::select! {
            biased;
            end = self.ends.recv() => Err(cause(end)),
            () = listed => Ok(()),
        }
    }

    /// Waits until the controller or the last broker has exited, and returns the cause. If any other broker exits, for
    /// example after a decommission, the cluster keeps running.
    pub async fn failure(&mut self) -> anyhow::Error {
        loop {
            let end = self.ends.recv().await;
            let Some(id) = end.as_ref().and_then(|end| end.broker).filter(|_| self.ids.len() > 1) else {
                return cause(end);
            };
            self.ids.retain(|other| *other != id);
            if end.as_ref().is_some_and(|end| end.result.is_err()) {
                tracing::error!(event = "node.failed", "{:#}; the other brokers continue", cause(end));
            }
        }
    }

    /// Shuts down a cluster that has a data directory, so that its files are closed cleanly. An in-memory cluster has
    /// nothing to save, and simply ends with the process.
    pub async fn stop(mut self) -> anyhow::Result<()> {
        let mut result = Ok(());
        if self.lock.is_some() {
            self.shutdown.cancel();
            while let Some(end) = self.ends.recv().await {
                result = result.and(end.result.context("the cluster did not stop cleanly"));
            }
        }
        result
    }
}

fn cause(end: Option<NodeEnd>) -> anyhow::Error {
    let Some(NodeEnd { broker, result }) = end else { return anyhow!("all nodes have ended") };
    let node = broker.map_or_else(|| "the controller".to_owned(), |id| format!("broker {id}"));
    match result {
        Ok(()) => anyhow!("{node} has stopped"),
        Err(error) => error.context(format!("{node} has ended")),
    }
}
