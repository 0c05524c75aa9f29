//! A broker from its registration to its shutdown.

use std::sync::Arc;
use std::time::Duration;

use odradek_broker_storage::LogDirs;
use odradek_common::BrokerEpoch;
use odradek_common::config::BrokerConfig;
use odradek_node::world::TaskHandle;
use odradek_node::{Shutdown, World, program};

use super::readiness::BrokerProgress;
use super::security::{BrokerSecurity, SecurityFollower};
use crate::api::Api;
use crate::network::{BoundListener, Network};
use odradek_broker_replica::ReplicaManager;
use odradek_broker_services::coordinators::{GroupCoordinators, TransactionCoordinators};
use odradek_broker_services::lifecycle::Liveness;
use odradek_broker_services::metadata::{ControllerClient, ImageWriters, MetadataCache};

/// How long the broker waits for the metadata to show why the controller has ended its registration.
const EXPLANATION_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a stalled disk may delay the start of a controlled shutdown.
const MARK_TIMEOUT: Duration = Duration::from_secs(1);

/// A stopping broker abandons the controlled shutdown if no active controller has responded for this long. The time
/// covers a controller election, and leaves half of Docker's default grace period for closing the logs.
const CONTROLLER_SILENCE_MAX: Duration = Duration::from_secs(5);

/// A registered broker with all its parts.
pub struct RunningBroker {
    pub world: World,
    pub config: Arc<BrokerConfig>,
    pub epoch: BrokerEpoch,
    pub cache: MetadataCache,
    pub controller: ControllerClient,
    pub follower: TaskHandle,
    pub image_writers: ImageWriters,
    pub liveness: Liveness,
    pub api: Arc<Api>,
    pub groups: Arc<GroupCoordinators>,
    pub transactions: Arc<TransactionCoordinators>,
    pub replicas: Arc<ReplicaManager>,
    pub dirs: Arc<LogDirs>,
    /// The task that measures the lag of groups.
    pub lag: Option<TaskHandle>,
    pub security: Arc<BrokerSecurity>,
    /// The schema registry's listener, if configured, until `serve_until_stopped` takes it.
    pub schema_registry_listener: Option<BoundListener>,
}

impl RunningBroker {
    /// Serves clients until shutdown, decommissioning or a fatal error, and then stops the broker's components. The
    /// caller closes the logs.
    pub async fn serve_until_stopped(
        mut self,
        listeners: Vec<BoundListener>,
        progress: &BrokerProgress,
        shutdown: &Shutdown,
    ) -> anyhow::Result<()> {
        let mut published = self.cache.subscribe_published();
        let of_registry = self.schema_registry_listener.take();
        // Wait until the metadata includes this broker's registration. Before that, it may lack ACLs and credentials,
        // and the first responses would be empty.
        let (listeners, of_registry) = tokio::select! {
            biased;
            _ = published.wait_for(|offset| *offset >= self.epoch.0) => (listeners, of_registry),
            () = shutdown.cancelled() => (Vec::new(), None),
        };

        let security = SecurityFollower::start(self.security.clone(), self.api.live.clone()).await;
        let security = self.world.spawn("security configs", security.run());
        let failure = match self.security.check_start(self.config.node_id, &self.cache.image()).await {
            Ok(()) => self.serve(listeners, of_registry, progress, shutdown).await,
            Err(error) => Some(format!("{error:#}")),
        };

        security.abort();
        self.follower.abort();
        self.lag.iter().for_each(TaskHandle::abort);
        self.transactions.stop();
        self.groups.stop();
        self.api.shares.stop();
        self.api.schema_registry.stop();
        self.api.share_states.coordinators.stop();
        self.liveness.stop();
        self.image_writers.close().await;

        match failure {
            None => Ok(()),
            Some(cause) => anyhow::bail!("broker {} cannot continue: {cause}", self.config.node_id),
        }
    }

    /// Serves clients until shutdown or decommissioning, which return `None`, or until a fatal error, which returns its
    /// description.
    async fn serve(
        &self,
        listeners: Vec<BoundListener>,
        of_registry: Option<BoundListener>,
        progress: &BrokerProgress,
        shutdown: &Shutdown,
    ) -> Option<String> {
        let mut status = self.liveness.status();
        let mut network = Network::serve(&self.world, &self.api, listeners);
        if let Some(listener) = of_registry {
            let url = self.api.schema_registry_url(&listener.name).unwrap_or_default();
            tracing::info!(event = "registry.serving", broker = %self.config.node_id, %url, "serving the schema registry");
            network.serve_schema_registry(&self.api, listener);
        }

        progress.on_serving(self.liveness.status(), self.cache.clone());
        tracing::info!(event = "broker.serving", broker = %self.config.node_id, "serving");
        let failure = tokio::select! {
            biased;
            () = shutdown.cancelled() => None,
            status = status.wait_for(|status| status.replaced.is_some()) => {
                // A restart would re-register a broker that an operator has removed.
                program::refuse_restart();
                status.ok().and_then(|status| status.replaced.clone())
            }
            never = self.report_offline_dirs() => match never {},
            never = self.report_full_dirs() => match never {},
            never = self.report_usage() => match never {},
            never = self.report_memory() => match never {},
            never = self.api.topic_creator.report_blocked() => match never {},
            first = self.replicas.failed() => Some(format!("no log directory is usable any more; {first}")),
        };

        let is_replaced = status.borrow().replaced.is_some();
        if is_replaced && failure.is_some() {
            network.stop();
            if !self.is_decommissioned().await {
                return failure;
            }
            tracing::info!(
                event = "broker.decommissioned", broker = %self.config.node_id,
                "this broker has no replicas left and is unregistered, so it stops"
            );
            return None;
        }

        if failure.is_none() {
            let deadline = self.world.instant() + self.config.lifecycle.controlled_shutdown_timeout;
            self.replicas.handovers.begin_shutdown();
            self.move_leaders_away().await;
            self.replicas.handovers.drain().await;
            self.linger(&network, deadline).await;
        }
        network.stop();
        failure
    }

    /// Returns true if this broker has been unregistered and has no replicas left. Waits briefly for the metadata to
    /// show that.
    async fn is_decommissioned(&self) -> bool {
        let id = self.config.node_id;
        let mut published = self.cache.subscribe_published();
        let has_ended = |_: &i64| self.cache.image().broker(id).is_none_or(|broker| broker.epoch != self.epoch);
        drop(self.world.timeout(EXPLANATION_TIMEOUT, published.wait_for(has_ended)).await);
        let image = self.cache.image();
        image.broker(id).is_none() && image.partitions().all(|(.., partition)| !partition.replicas.contains(&id))
    }

    /// Reports failed log directories to the controller, which then moves their leaderships (KIP-858).
    async fn report_offline_dirs(&self) -> std::convert::Infallible {
        let mut failures = self.replicas.directory_failures();
        loop {
            let offline = self.dirs.dirs().filter(|dir| dir.failure().is_some()).map(|dir| dir.id).collect();
            self.liveness.set_offline_log_dirs(offline);
            if failures.changed().await.is_err() {
                std::future::pending::<!>().await;
            }
        }
    }

    /// Checks the memory budgets after each change of the dynamic configs.
    async fn report_memory(&self) -> std::convert::Infallible {
        let mut configs = self.api.live.subscribe();
        loop {
            super::process::report_memory(&self.api.live.current());
            if configs.changed().await.is_err() {
                std::future::pending::<!>().await;
            }
        }
    }

    /// Reports full log directories to the controller, which then moves their leaderships.
    async fn report_full_dirs(&self) -> std::convert::Infallible {
        let mut full = self.replicas.full_directories();
        loop {
            let directories = full.borrow_and_update().clone();
            self.liveness.set_full_log_dirs(directories);
            if full.changed().await.is_err() {
                std::future::pending::<!>().await;
            }
        }
    }

    /// Once the metadata shows this broker as no longer active, reports to the controller the partitions that must wait
    /// for its return, because it may hold the only copy of records acknowledged with `acks=1`.
    async fn report_sole_copies(&self) -> std::convert::Infallible {
        let mut images = self.cache.subscribe();
        let resigned = images.wait_for(|image| !image.is_active(self.config.node_id)).await.map(|image| image.offset());
        if let Ok(offset) = resigned
            && self.cache.wait_for_offset(&self.world, offset, self.config.lifecycle.controlled_shutdown_timeout).await
        {
            self.liveness.set_sole_copies(self.replicas.handovers.sole_copies());
        }
        std::future::pending().await
    }

    /// Waits until the controller has moved this broker's leaderships, for at most
    /// `odradek.controlled.shutdown.timeout.ms`, and only while there is an active controller. Returns at once if
    /// controlled shutdown is disabled.
    async fn move_leaders_away(&self) {
        if !self.config.lifecycle.controlled_shutdown_enable {
            return;
        }

        tracing::info!(event = "broker.stopping", broker = %self.config.node_id, "controlled shutdown");
        let dirs = self.dirs.clone();
        let _ = self.world.timeout(MARK_TIMEOUT, self.world.spawn_blocking(move || dirs.record_leaving())).await;
        self.liveness.ask_for_shutdown();
        let mut status = self.liveness.status();
        let is_permitted = status.wait_for(|status| status.should_shut_down || status.replaced.is_some());
        let is_permitted = async {
            tokio::select! {
                biased;
                _ = is_permitted => {}
                () = self.liveness.until_unanswered_for(&self.world, CONTROLLER_SILENCE_MAX) => tracing::warn!(
                    event = "broker.stop_timed_out",
                    "there is no active controller to move the leaders away; stopping anyway"
                ),
                never = self.report_sole_copies() => match never {},
            }
        };

        if self.world.timeout(self.config.lifecycle.controlled_shutdown_timeout, is_permitted).await.is_err() {
            tracing::warn!(
                event = "broker.stop_timed_out",
                "the controller did not move every leader away in time; stopping anyway"
            );
        }
    }
}
