//! The broker's effective configs: its config file, overlaid with the dynamic configs in the metadata (KIP-226), and
//! with the safer values that other brokers have for the configs that the cluster shares.
//!
//! The metadata publisher updates them. Between its deltas, they change only when config provider placeholders are
//! resolved again, because a secret was unreadable or unusable. Code that depends on a dynamic config reads it at each
//! use, or subscribes to changes.

use std::error::Error;
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use odradek_common::BrokerId;
use odradek_common::config::{BrokerConfig, DynamicConfigs, IgnoredConfig, Overrides, SecurityConfig, without_effect};
use odradek_metadata::{ConfigResource, Delta, Image};
use odradek_node::problems::ProblemKind;
use odradek_node::security::sasl::kerberos;
use odradek_node::world::BoxFuture;
use odradek_node::{Backoff, World, program, report_problem};
use odradek_tls::TlsError;
use parking_lot::Mutex;
use tokio::sync::watch;

const MIN_INSYNC_REPLICAS: &str = "min.insync.replicas";

/// How long a metadata update or a config change waits for config providers to read their files.
const PROVIDER_TIMEOUT: Duration = Duration::from_secs(5);

/// A callback that validates a change from the current to the proposed security configs, by loading their TLS stores.
pub type SecurityCheck =
    Arc<dyn Fn(SecurityConfig, SecurityConfig) -> BoxFuture<Result<(), UnusableTls>> + Send + Sync>;

/// The error for a config change that would leave a listener with unusable TLS settings.
#[derive(Debug, thiserror::Error)]
#[error("the listener {listener} cannot use these configs: {cause}")]
pub struct UnusableTls {
    pub listener: String,
    pub cause: Box<TlsError>,
}

/// The broker's current configs, including dynamic ones. Cheap to clone.
#[derive(Clone)]
pub struct LiveConfig {
    file: Arc<BrokerConfig>,
    /// `file`, together with the values that config providers have resolved for placeholders in dynamic configs.
    provided: Arc<Mutex<Arc<BrokerConfig>>>,
    /// The dynamic configs in the metadata, including ignored ones. `None` until they are first published, and while
    /// the publisher is changing them. Its lock is held for every change of `current`.
    published: Arc<Mutex<Option<Arc<DynamicConfigs>>>>,
    /// The safest values of the shared configs among all brokers, as of `published`.
    of_cluster: Arc<Mutex<Overrides>>,
    /// True if the last attempt to resolve a config provider placeholder failed.
    lacks_texts: Arc<watch::Sender<bool>>,
    security_check: Arc<OnceLock<SecurityCheck>>,
    current: Arc<watch::Sender<Arc<BrokerConfig>>>,
    logged: Arc<Mutex<LoggedConfigs>>,
}

impl fmt::Debug for LiveConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LiveConfig").field("current", &self.current()).finish_non_exhaustive()
    }
}

/// The config problems that have already been logged, so that only new ones are logged.
#[derive(Debug, Default)]
struct LoggedConfigs {
    ignored_configs: Vec<IgnoredConfig>,
    warnings: Vec<String>,
    replacements: Overrides,
}

/// All configs that the metadata holds for a resource.
pub fn overrides(image: &Image, resource: &ConfigResource) -> Overrides {
    let configs = image.resource_configs(resource).into_iter().flat_map(|configs| configs.iter());
    configs.map(|(name, value)| (name.to_string(), value.to_string())).collect()
}

impl LiveConfig {
    /// Starts without dynamic configs.
    pub fn new(file: Arc<BrokerConfig>) -> Self {
        let current = Arc::new(watch::Sender::new(file.clone()));
        let provided = Arc::new(Mutex::new(file.clone()));
        Self {
            file,
            provided,
            published: Arc::default(),
            of_cluster: Arc::default(),
            lacks_texts: Arc::default(),
            security_check: Arc::default(),
            current,
            logged: Arc::default(),
        }
    }

    /// Installs the validation of security config changes. Only the first call has an effect.
    pub fn set_security_check(&self, check: SecurityCheck) {
        self.security_check.get_or_init(|| check);
    }

    pub fn current(&self) -> Arc<BrokerConfig> {
        self.current.borrow().clone()
    }

    /// Returns the static configs from the config file.
    pub fn file(&self) -> &Arc<BrokerConfig> {
        &self.file
    }

    pub fn subscribe(&self) -> watch::Receiver<Arc<BrokerConfig>> {
        self.current.subscribe()
    }

    fn broker_id(&self) -> BrokerId {
        self.file.node_id
    }

    /// Whether a delta may change this broker's dynamic configs.
    fn is_touched(&self, delta: &Delta) -> bool {
        let own = ConfigResource::broker(self.broker_id());
        delta.configs.iter().any(|resource| *resource == own || *resource == ConfigResource::cluster())
    }

    /// Resolves the config provider placeholders in this broker's dynamic configs, if `delta` may change them. Call it
    /// before `publish`.
    pub fn prepare(&self, world: &World, delta: &Delta) -> BoxFuture<()> {
        let own = self.is_touched(delta).then(|| overrides(&delta.after, &ConfigResource::broker(self.broker_id())));
        let live = self.clone();
        let world = world.clone();
        Box::pin(async move {
            let Some(own) = own else { return };
            *live.published.lock() = None;
            let (provided, lacks_texts) = live.provide(&world, own).await;
            *live.provided.lock() = provided;
            live.lacks_texts.send_replace(lacks_texts);
        })
    }

    /// Retries resolving config provider placeholders while one is unresolved or a security config is unusable. Never
    /// returns.
    pub async fn keep_providing(&self, world: &World, mut backoff: Backoff) {
        let mut configs = self.subscribe();
        let mut lacks_texts = self.lacks_texts.subscribe();
        loop {
            let has_unusable = !configs.borrow_and_update().security.unusable.is_empty();
            let is_lacking = *lacks_texts.borrow_and_update();
            report_outdated_texts(world, is_lacking && !has_unusable);
            // `changed` cannot fail, because `self` owns the senders.
            tokio::select! {
                biased;
                () = world.back_off(&mut backoff), if is_lacking || has_unusable => self.provide_again(world).await,
                _ = configs.changed() => backoff.reset(),
                _ = lacks_texts.changed() => {}
            }
        }
    }

    async fn provide_again(&self, world: &World) {
        let dynamic = self.published.lock().clone();
        let Some(dynamic) = dynamic.filter(|dynamic| self.file.has_placeholders(&dynamic.own)) else { return };
        // There is no timeout, so that a hanging file read blocks only one thread instead of one per retry.
        let (provided, lacks_texts) = self.read_texts(world, dynamic.own.clone()).await;
        let published = self.published.lock();
        if published.as_ref().is_some_and(|published| Arc::ptr_eq(published, &dynamic)) {
            *self.provided.lock() = provided;
            self.put_in_force(&dynamic);
            self.lacks_texts.send_replace(lacks_texts);
        }
    }

    fn provided(&self) -> Arc<BrokerConfig> {
        self.provided.lock().clone()
    }

    /// Resolves the placeholders in `own`, with a timeout. Returns the config with their values, and true if any could
    /// not be read.
    async fn provide(&self, world: &World, own: Overrides) -> (Arc<BrokerConfig>, bool) {
        if !self.file.has_placeholders(&own) {
            return (self.file.clone(), false);
        }
        world.timeout(PROVIDER_TIMEOUT, self.read_texts(world, own)).await.unwrap_or_else(|elapsed| {
            log_not_provided(format_args!("a config provider's file cannot be read: {elapsed}"));
            (self.provided(), true)
        })
    }

    async fn read_texts(&self, world: &World, own: Overrides) -> (Arc<BrokerConfig>, bool) {
        let before = self.provided();
        let fs = world.fs.clone();
        let (provided, problems) =
            world.spawn_blocking(move || before.provide(&own, &program::config_sources(&*fs))).await;
        problems.iter().for_each(log_not_provided);
        (Arc::new(provided), !problems.is_empty())
    }

    /// Validates a config change before it is made. `proposed` is the complete new set of dynamic configs for this
    /// broker or, if `is_cluster`, for all brokers.
    ///
    /// # Errors
    ///
    /// Fails if the configs are invalid, or their Kerberos settings or TLS stores are unusable. The error's text is the
    /// message for INVALID_REQUEST.
    pub async fn check_change(
        &self,
        world: &World,
        proposed: &Overrides,
        before: &DynamicConfigs,
        is_cluster: bool,
    ) -> Result<(), Box<dyn Error + Send + Sync>> {
        let (cluster, own) = if is_cluster { (proposed, &before.own) } else { (&before.cluster, proposed) };
        let (file, _) = self.provide(world, own.clone()).await;
        let current = self.current();
        file.check_change(proposed, before, is_cluster, &current).map_err(|error| error.to_string())?;
        let security = file.with_dynamic(cluster, own).0.security;
        kerberos::check_change(&current.security, &security).await.map_err(|error| error.explained())?;
        match self.security_check.get() {
            Some(check) if security != current.security => Ok(check(current.security.clone(), security).await?),
            _ => Ok(()),
        }
    }

    /// Applies the dynamic and shared configs in `image`, and returns the new effective config. Invalid configs are ignored and
    /// logged.
    pub fn publish(&self, image: &Image) -> Arc<BrokerConfig> {
        let cluster = overrides(image, &ConfigResource::cluster());
        let own = overrides(image, &ConfigResource::broker(self.broker_id()));
        let mut published = self.published.lock();
        *self.of_cluster.lock() = image.safest_configs();
        self.put_in_force(published.insert(Arc::new(DynamicConfigs { cluster, own })))
    }

    fn put_in_force(&self, DynamicConfigs { cluster, own }: &DynamicConfigs) -> Arc<BrokerConfig> {
        let (mut config, mut ignored_configs) = self.provided().with_dynamic(cluster, own);
        let replacements = config.apply_shared(&self.of_cluster.lock());
        self.log_replacements(replacements);
        // Unusable security configs do not fall back to another value, and are logged separately with their own remedy.
        ignored_configs.retain(|ignored| config.security.unusable.iter().all(|unusable| unusable.name != ignored.name));
        self.log_ignored_configs(ignored_configs, own);
        self.log_warnings(cluster, own, &config);

        let config = Arc::new(config);
        let before = self.current();
        if *before != *config {
            let is_new = |name: &&String| before.effective.get(*name) != config.effective.get(*name);
            let names = config.effective.keys().chain(before.effective.keys());
            let changed: std::collections::BTreeSet<&String> = names.filter(is_new).collect();
            if !changed.is_empty() {
                tracing::info!(event = "config.changed", ?changed, "configs have changed");
            }
            self.current.send_replace(config.clone());
        }
        config
    }

    fn log_replacements(&self, replacements: Overrides) {
        let mut logged = self.logged.lock();
        if logged.replacements != replacements {
            tracing::info!(
                event = "config.shared",
                ?replacements,
                "the values that replace this broker's own, because other brokers differ, have changed"
            );
            logged.replacements = replacements;
        }
    }

    fn log_ignored_configs(&self, ignored_configs: Vec<IgnoredConfig>, own: &Overrides) {
        let mut logged = self.logged.lock();
        for ignored in ignored_configs.iter().filter(|ignored| !logged.ignored_configs.contains(ignored)) {
            let of = if own.contains_key(&ignored.name) {
                format!("broker/{}", self.broker_id())
            } else {
                "brokers".to_owned()
            };
            tracing::error!(
                event = "config.ignored",
                "the dynamic config {ignored}; `odradek config unset {of} {}` removes it",
                ignored.name
            );
        }
        logged.ignored_configs = ignored_configs;
    }

    /// Logs new warnings about configs that have no effect. These are dynamic configs, and a `min.insync.replicas` in
    /// the config file that differs from the value in the metadata.
    fn log_warnings(&self, cluster: &Overrides, own: &Overrides, config: &BrokerConfig) {
        let own_name = format!("broker/{}", self.broker_id());
        let of_metadata = without_effect(cluster, "brokers").into_iter().chain(without_effect(own, &own_name));
        let mut warnings: Vec<String> = of_metadata.map(|warning| format!("the dynamic config of {warning}")).collect();

        let value = |config: &BrokerConfig| config.effective.get(MIN_INSYNC_REPLICAS).cloned();
        if let (Some(written), Some(in_force)) = (value(&self.file), value(config))
            && written != in_force
        {
            warnings.push(format!(
                "{MIN_INSYNC_REPLICAS}={written} in the file has no effect: the cluster has its own value, {in_force}; `odradek \
                 config set brokers {MIN_INSYNC_REPLICAS}={written}` changes it"
            ));
        }

        let mut logged = self.logged.lock();
        for warning in warnings.iter().filter(|warning| !logged.warnings.contains(warning)) {
            tracing::warn!(event = "config.ignored", "{warning}");
        }
        logged.warnings = warnings;
    }
}

fn log_not_provided(problem: impl fmt::Display) {
    tracing::warn!(event = "config.not_provided", recurring = "", "a dynamic config lacks its text: {problem}");
}

fn report_outdated_texts(world: &World, is_lasting: bool) {
    if is_lasting {
        report_problem!(
            world,
            WARN,
            ProblemKind::SecuritySecretUnreadable,
            ongoing = "",
            remedy = "repair the file that config.not_provided names in the broker's log; the broker reads it again automatically",
            "the secret of a dynamic config cannot be read again: the text that was read before stays in use"
        );
    } else {
        world.problems.end(ProblemKind::SecuritySecretUnreadable, "", "the secrets of the dynamic configs are read");
    }
}
