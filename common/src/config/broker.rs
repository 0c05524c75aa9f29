//! A broker's configuration.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use super::balance::BalanceConfig;
use super::dynamic::DynamicConfigs;
use super::group::GroupLimits;
use super::ignored::IgnoredConfig;
use super::invalid::InvalidConfig;
use super::listener::{self, HostPort, Listener, Voter};
use super::logging::LoggingConfig;
use super::memory::BrokerMemory;
use super::metrics::{MetricsConfig, OtlpConfig, otlp};
use super::node::{
    bootstrap_servers, check_role, confined, controller_listener_names, log_dirs, metrics_listener, node_id, protocols,
    voters,
};
use super::properties::Properties;
use super::providers::{ConfigProviders, LoginFile};
use super::reader::{ConfigError, ConfigErrors, ConfigReader, ConfigWarning};
use super::registry::RegistryListener;
use super::remote::{RemoteConfig, store_settings};
use super::sections::{
    CleanerConfig, GroupConfig, LifecycleConfig, ListenerLimits, LogManagerConfig, NetworkConfig, OffsetsConfig,
    ReplicationConfig, TopicCreationConfig, TransactionConfig,
};
use super::security::{QuotaSettings, SecurityConfig};
use super::share::ShareConfig;
use super::streams::StreamsConfig;
use super::topic::TopicDefaults;
use super::update_mode::listener_config;
use super::values::ConfigValues;
use super::warnings::stray_lines;
use crate::remote::StoreSettings;
use crate::security::Secret;
use crate::security::{NodeKind, NodeName};
use crate::types::BrokerId;

/// A broker's parsed configuration. Related configs are grouped into one struct for the module that uses them.
#[derive(Clone, Debug, PartialEq)]
pub struct BrokerConfig {
    /// `node.id` (or its old name, `broker.id`).
    pub node_id: BrokerId,
    /// `broker.rack`.
    pub rack: Option<String>,
    /// `listeners`, with the protocols from `listener.security.protocol.map`. Never empty. Port 0 lets the OS pick a
    /// free port.
    pub listeners: Vec<Listener>,
    /// `advertised.listeners`, defaulting to `listeners`. An empty host stands for this machine's host name, and port 0
    /// for the port that was actually bound.
    pub advertised_listeners: Vec<Listener>,
    /// `inter.broker.listener.name`, or the listener of `security.inter.broker.protocol`. Always one of `listeners`.
    pub inter_broker_listener: String,
    /// The controllers' addresses, from `controller.quorum.bootstrap.servers` or else from the voters. Never empty.
    pub controllers: Vec<HostPort>,
    /// The controllers listed in `controller.quorum.voters`. Empty if that config is not set.
    pub voters: Vec<Voter>,
    /// `log.dirs`, or else `log.dir`. Never empty, and free of duplicates.
    pub log_dirs: Vec<PathBuf>,
    /// `cordoned.log.dirs`. Each is spelt as in `log_dirs`.
    pub cordoned_dirs: Vec<PathBuf>,
    pub balance: BalanceConfig,
    /// `odradek.metrics.listener`: where metrics are served over HTTP, if anywhere.
    pub metrics_listener: Option<HostPort>,
    /// The listener of the built-in schema registry, or `None` if the schema registry is disabled.
    pub schema_registry: Option<RegistryListener>,
    pub metrics: MetricsConfig,
    pub otlp: OtlpConfig,
    pub logging: LoggingConfig,
    pub network: NetworkConfig,
    pub memory: BrokerMemory,
    /// Limits set with the prefix `listener.name.<name>.`, by listener name.
    pub listener_limits: BTreeMap<String, ListenerLimits>,
    pub log: LogManagerConfig,
    pub cleaner: CleanerConfig,
    pub replication: ReplicationConfig,
    /// `replica.fetch.max.bytes` and (in the next field) `replica.fetch.response.max.bytes`, if set explicitly. An
    /// explicit value is a fixed limit, whereas the default grows with the network latency to the leader.
    pub fetch_partition_ceiling: Option<u32>,
    pub fetch_response_ceiling: Option<u32>,
    pub remote: RemoteConfig,
    pub topic_creation: TopicCreationConfig,
    pub groups: GroupConfig,
    pub group_limits: GroupLimits,
    pub share: ShareConfig,
    pub streams: StreamsConfig,
    pub offsets: OffsetsConfig,
    pub transactions: TransactionConfig,
    /// Values for configs that a topic does not set.
    pub topics: TopicDefaults,
    pub lifecycle: LifecycleConfig,
    pub security: SecurityConfig,
    pub quotas: QuotaSettings,
    /// The static configs from the file and the command line, by name, for DescribeConfigs.
    pub written: ConfigValues,
    /// The static configs (`written`), overridden by the current dynamic configs.
    pub effective: ConfigValues,
    /// The dynamic configs that are part of `effective`.
    pub dynamic: DynamicConfigs,
    pub(super) store: Option<StoreSettings>,
    pub(super) jvm_options: super::jvm_options::JvmOptions,
    pub(super) providers: ConfigProviders,
    /// The dynamic values that contain config provider placeholders, each paired with its resolved value.
    pub(super) provided: Vec<(Secret, Secret)>,
    pub(super) login_file: Option<LoginFile>,
}

impl BrokerConfig {
    /// Parses the text of a properties file and the `NAME=VALUE` overrides from the command line. `source` is the file
    /// name to use in messages.
    pub fn load(text: &str, source: &str, sets: &[String]) -> Result<(Self, Vec<ConfigWarning>), ConfigErrors> {
        Self::from_properties(&Properties::load(text, source, sets)?)
    }

    pub fn from_properties(properties: &Properties) -> Result<(Self, Vec<ConfigWarning>), ConfigErrors> {
        let (config, warnings) = Self::read(properties)?;
        // A conflict between local and total retention is an error only in the static file. If dynamic configs cause
        // it, rejecting them could make a topic lose its retention settings.
        let mut conflicts = config.topics.config().conflicts_of_defaults().into_iter();
        match conflicts.find(|conflict| config.remote.system_enable && conflict.name.starts_with("log.local.")) {
            Some(IgnoredConfig { name, problem, .. }) => {
                let position = properties.get(&name).map(|entry| entry.position.clone());
                Err(ConfigError { name, position, problem: problem.to_string() }.into())
            }
            None => Ok((config, warnings)),
        }
    }

    /// Parses `properties`, which come from the config file and may have dynamic configs merged in.
    pub(super) fn read(properties: &Properties) -> Result<(Self, Vec<ConfigWarning>), ConfigErrors> {
        let mut reader = ConfigReader::new(properties);
        check_role(&mut reader, "broker", "odradek-broker")?;
        let warnings = reader.check_all();

        let node_id = BrokerId(node_id(&mut reader));
        let voters = voters(&mut reader);
        let (listeners, advertised_listeners, inter_broker_listener) = all_listeners(&mut reader);
        let advertised = advertised_listeners.iter().find(|listener| listener.name == inter_broker_listener);
        let host = advertised.map_or("", |listener| &listener.address.host);
        let node = NodeName { kind: NodeKind::Broker, id: node_id.0 };
        let log_dirs = log_dirs(&mut reader);

        let config = Self {
            node_id,
            rack: reader.value("broker.rack"),
            security: SecurityConfig::of_broker(&mut reader, &listeners, &inter_broker_listener)
                .with_duties(node, host, true),
            quotas: QuotaSettings::read(&mut reader),
            schema_registry: RegistryListener::read(&mut reader, &listeners, &inter_broker_listener),
            inter_broker_listener,
            listeners,
            advertised_listeners,
            controllers: controllers(&mut reader, &voters),
            voters: voters.clone(),
            store: store_settings(&mut reader, &log_dirs),
            cordoned_dirs: cordoned_dirs(&mut reader, &log_dirs),
            balance: BalanceConfig::read(&mut reader),
            log_dirs,
            metrics_listener: metrics_listener(&mut reader),
            metrics: MetricsConfig::read(&mut reader),
            otlp: otlp(&mut reader),
            logging: LoggingConfig::read(&mut reader),
            network: network(&mut reader),
            memory: BrokerMemory::default(),
            listener_limits: listener_limits(&reader),
            log: LogManagerConfig::read(&mut reader),
            cleaner: CleanerConfig::read(&mut reader),
            replication: ReplicationConfig::read(&mut reader),
            fetch_partition_ceiling: number_if_set(&reader, "replica.fetch.max.bytes"),
            fetch_response_ceiling: number_if_set(&reader, "replica.fetch.response.max.bytes"),
            remote: RemoteConfig::read(&mut reader),
            topic_creation: TopicCreationConfig::read(&mut reader),
            groups: GroupConfig::read(&mut reader),
            group_limits: GroupLimits::read(&reader),
            share: ShareConfig::read(&mut reader),
            streams: StreamsConfig::read(&mut reader),
            offsets: OffsetsConfig::read(&mut reader),
            transactions: TransactionConfig::read(&mut reader),
            topics: TopicDefaults::read(&mut reader),
            lifecycle: LifecycleConfig::read(&mut reader),
            written: written(properties),
            effective: written(properties),
            dynamic: DynamicConfigs::default(),
            jvm_options: properties.jvm_options.clone(),
            providers: ConfigProviders::read(&mut reader),
            provided: Vec::new(),
            login_file: properties.login_file.clone(),
        };

        if voters.iter().any(|voter| voter.id == config.node_id.0) {
            let problem = "a broker must not have the id of a controller, and controller.quorum.voters names it";
            reader.refuse("node.id", problem);
        }
        check_together(&mut reader, &config);
        reader.finish(config, warnings)
    }

    /// Returns the settings for connecting to the object store, or `None` unless `remote.log.storage.system.enable` is
    /// true.
    pub fn remote_store(&self) -> Option<StoreSettings> {
        self.store.clone()
    }

    /// Returns true if this broker exports metrics, through the HTTP listener or by OTLP.
    pub fn has_metrics(&self) -> bool {
        self.metrics_listener.is_some() || self.otlp.endpoint.is_some()
    }

    /// Returns true if clients may push their metrics (KIP-714). Kafka enables this when a metrics reporter can receive
    /// them.
    pub fn has_client_telemetry(&self) -> bool {
        self.has_metrics() && self.metrics.client_series_max > 0
    }

    /// Validates a single value, independently of the broker's config file and its other configs. A config outside the
    /// sections that are read here always passes.
    pub(super) fn check_alone(name: &str, value: &str) -> Result<(), InvalidConfig> {
        let properties = Properties::from_pairs(&BTreeMap::from([(name.to_owned(), value.to_owned())]), "dynamic");
        let mut reader = ConfigReader::new(&properties);
        NetworkConfig::read(&mut reader);
        LogManagerConfig::read(&mut reader);
        CleanerConfig::read(&mut reader);
        ReplicationConfig::read(&mut reader);
        TopicCreationConfig::read(&mut reader);
        GroupConfig::read(&mut reader);
        TransactionConfig::read(&mut reader);
        TopicDefaults::read(&mut reader);
        let error = reader.errors.into_iter().find(|error| error.name == name);
        error.map_or(Ok(()), |error| Err(InvalidConfig::OfFile(ConfigError { position: None, ..error })))
    }

    /// The configs that a broker reads other than through a nested struct of `BrokerConfig`.
    #[cfg(test)]
    pub(super) const NAMES: &'static [&'static str] = &[
        "advertised.listeners",
        "broker.id",
        "broker.rack",
        "controller.listener.names",
        "controller.quorum.bootstrap.servers",
        "controller.quorum.voters",
        "cordoned.log.dirs",
        "inter.broker.listener.name",
        "listener.security.protocol.map",
        "listeners",
        "log.dir",
        "log.dirs",
        "node.id",
        "num.io.threads",
        "odradek.metrics.listener",
        // The schema registry reads this config from the cluster metadata.
        "odradek.registry.generation",
        "odradek.registry.listener",
        "process.roles",
        "security.inter.broker.protocol",
    ];
}

/// The server-side assignors.
const CONSUMER_ASSIGNORS: [&str; 2] = ["uniform", "range"];

fn network(reader: &mut ConfigReader<'_>) -> NetworkConfig {
    let config = NetworkConfig::read(reader);
    // 0 means no limit, as -1 does.
    let queued_request_bytes_max = config.queued_request_bytes_max.filter(|bytes| *bytes > 0);
    NetworkConfig { queued_request_bytes_max, ..config }
}

fn cordoned_dirs(reader: &mut ConfigReader<'_>, log_dirs: &[PathBuf]) -> Vec<PathBuf> {
    let name = "cordoned.log.dirs";
    let named: Vec<String> = reader.value(name);
    if named == ["*"] {
        return log_dirs.to_vec();
    }
    let mut cordoned = Vec::new();
    for path in named.into_iter().map(PathBuf::from) {
        // DescribeLogDirs shows a relative directory with its absolute path.
        match log_dirs.iter().find(|dir| **dir == path || std::path::absolute(dir).is_ok_and(|dir| dir == path)) {
            Some(dir) => cordoned.push(dir.clone()),
            None => {
                reader.refuse(name, format!("{} is not in log.dirs; name some of those, or only *", path.display()))
            }
        }
    }
    cordoned
}

fn number_if_set(reader: &ConfigReader<'_>, name: &str) -> Option<u32> {
    reader.get(name)?;
    u32::try_from(reader.number(name)?).ok()
}

fn listener_limits(reader: &ConfigReader<'_>) -> BTreeMap<String, ListenerLimits> {
    let mut out: BTreeMap<String, ListenerLimits> = BTreeMap::new();
    for entry in reader.entries() {
        let Some((listener, name)) = listener_config(&entry.name) else { continue };
        // `check_all` has already rejected values that are not numbers.
        let number = reader.number(&entry.name);
        let limits = out.entry(listener.to_ascii_uppercase()).or_default();
        match name {
            "max.connections" => limits.connections_max = number,
            _ => limits.connections_per_second_max = number.and_then(|number| u32::try_from(number).ok()),
        }
    }
    out
}

/// The valid values of `offsets.topic.compression.codec`, which are Kafka's compression type IDs.
const OFFSETS_CODECS: std::ops::RangeInclusive<i32> = 0..=4;

/// Each cleaner thread must get more than this many bytes of `log.cleaner.dedupe.buffer.size`.
const DEDUPE_BUFFER_BYTES_MIN: u64 = 1024 * 1024;

const AUTHENTICATION_DELAY: &str = "connection.failed.authentication.delay.ms";

/// Checks the constraints that involve several configs, most of which are Kafka's.
fn check_together(reader: &mut ConfigReader<'_>, config: &BrokerConfig) {
    let replication = &config.replication;
    if replication.fetch_wait_max > replication.socket_timeout {
        reader.refuse("replica.fetch.wait.max.ms", "must not be longer than replica.socket.timeout.ms");
    }
    if replication.fetch_wait_max > replication.lag_time_max {
        let problem = "must not be longer than replica.lag.time.max.ms, or followers leave the ISR while they wait";
        reader.refuse("replica.fetch.wait.max.ms", problem);
    }

    let network = &config.network;
    if network.connection_idle_max.is_some_and(|idle| idle <= config.security.failed_authentication_delay) {
        let problem = format!("must be more than {AUTHENTICATION_DELAY}, or -1 to keep idle connections");
        reader.refuse("connections.max.idle.ms", problem);
    }

    if !OFFSETS_CODECS.contains(&config.offsets.topic_compression_codec) {
        reader.refuse("offsets.topic.compression.codec", "must be 0 (none), 1 (gzip), 2 (snappy), 3 (lz4) or 4 (zstd)");
    }

    if network.queued_request_bytes_max.is_some_and(|bytes| bytes < network.request_bytes_max as u64) {
        let problem = "must not be less than socket.request.max.bytes, or the largest request would wait forever";
        reader.refuse("queued.max.request.bytes", problem);
    }
    if (1..1 << 20).contains(&network.request_memory_bytes) {
        reader.refuse("odradek.memory.request.bytes", "must be at least 1048576, or 0 to follow the machine's memory");
    }
    if network.connections_per_ip_max == 0 && network.connections_per_ip_overrides.is_empty() {
        let problem = "can be 0 only when max.connections.per.ip.overrides allows some addresses more";
        reader.refuse("max.connections.per.ip", problem);
    }

    let cleaner = &config.cleaner;
    match cleaner.dedupe_buffer_bytes.checked_div(cleaner.threads as u64) {
        None => {
            reader.refuse("log.cleaner.threads", "Value must be at least 1; log.cleaner.enable=false cleans nothing")
        }
        Some(0..=DEDUPE_BUFFER_BYTES_MIN) => {
            reader.refuse(
                "log.cleaner.dedupe.buffer.size",
                "must be more than 1048576 bytes for each of log.cleaner.threads",
            );
        }
        Some(_) => {}
    }

    let log = &config.log;
    if log.free_hard_bytes > log.free_soft_bytes {
        reader.refuse("odradek.disk.free.hard.bytes", "must not be more than odradek.disk.free.soft.bytes");
    }
    if log.free_hard_percent > log.free_soft_percent {
        reader.refuse("odradek.disk.free.hard.percent", "must not be more than odradek.disk.free.soft.percent");
    }

    let groups = &config.groups;
    if groups.consumer_heartbeat_interval >= groups.consumer_session_timeout {
        reader.refuse("group.consumer.heartbeat.interval.ms", "must be shorter than group.consumer.session.timeout.ms");
    }
    if let Some(unknown) = groups.assignor_names().find(|name| !CONSUMER_ASSIGNORS.contains(name)) {
        let problem = format!("{unknown} is not known; there are {}", CONSUMER_ASSIGNORS.join(" and "));
        reader.refuse("group.consumer.assignors", problem);
    }
    if groups.consumer_assignors.is_empty() {
        reader.refuse("group.consumer.assignors", "must name at least one");
    }

    let within = |value: Duration, min: Duration, max: Duration| min <= value && value <= max;
    for (name, value, min, max) in [
        (
            "group.consumer.session.timeout.ms",
            groups.consumer_session_timeout,
            groups.consumer_session_timeout_min,
            groups.consumer_session_timeout_max,
        ),
        (
            "group.consumer.heartbeat.interval.ms",
            groups.consumer_heartbeat_interval,
            groups.consumer_heartbeat_interval_min,
            groups.consumer_heartbeat_interval_max,
        ),
        (
            "group.consumer.assignment.interval.ms",
            groups.consumer_assignment_interval,
            groups.consumer_assignment_interval_min,
            groups.consumer_assignment_interval_max,
        ),
    ] {
        if !within(value, min, max) {
            reader.refuse(name, "must lie between its group.consumer.min and group.consumer.max");
        }
    }

    if groups.session_timeout_min > groups.session_timeout_max {
        reader.refuse("group.min.session.timeout.ms", "must not be longer than group.max.session.timeout.ms");
    }
}

/// Returns the configs set in `properties`, except for [`stray_lines`]. If a name occurs more than once, its last value
/// wins.
fn written(properties: &Properties) -> ConfigValues {
    let values = properties.entries().iter().map(|entry| (entry.name.clone(), entry.value.trim().to_owned()));
    let mut values: BTreeMap<String, String> = values.collect();
    for stray in stray_lines(properties) {
        values.remove(&stray.name);
    }
    ConfigValues(values)
}

fn controllers(reader: &mut ConfigReader<'_>, voters: &[Voter]) -> Vec<HostPort> {
    let mut controllers = bootstrap_servers(reader);
    if controllers.is_empty() {
        controllers = voters.iter().map(|voter| voter.address.clone()).collect();
    }
    if controllers.is_empty() && reader.errors.is_empty() {
        let problem = "names no controller: write controller.quorum.voters=1@HOST:PORT,... (or \
                       controller.quorum.bootstrap.servers=HOST:PORT,...)";
        reader.refuse("controller.quorum.voters", problem);
    }
    controllers
}

/// Returns the listeners, the advertised listeners, and the name of the inter-broker listener.
pub(super) fn all_listeners(reader: &mut ConfigReader<'_>) -> (Vec<Listener>, Vec<Listener>, String) {
    let mut listeners = broker_listeners(reader);
    for listener in &mut listeners {
        listener.address = confined(reader, listener.address.clone());
    }
    let advertised = advertised_listeners(reader, &listeners);
    let inter_broker = inter_broker_listener(reader, &advertised);
    (listeners, advertised, inter_broker)
}

fn broker_listeners(reader: &mut ConfigReader<'_>) -> Vec<Listener> {
    let protocol_of = protocols(reader);
    let of_controllers = controller_listener_names(reader);
    let parsed = listener::listeners(reader.text("listeners").unwrap_or_default(), false, protocol_of);
    let problem = match parsed {
        Err(problem) => problem.to_string(),
        Ok(listeners) if listeners.is_empty() => "must not be empty, as PLAINTEXT://:9092".to_owned(),
        Ok(listeners) => match listeners.iter().find(|listener| of_controllers.contains(&listener.name)) {
            None => return listeners,
            Some(listener) => format!("{listener} is one of controller.listener.names; a broker does not listen there"),
        },
    };
    reader.refuse("listeners", problem);
    Vec::new()
}

fn advertised_listeners(reader: &mut ConfigReader<'_>, listeners: &[Listener]) -> Vec<Listener> {
    let name = "advertised.listeners";
    let text = reader.text(name).unwrap_or_default();
    let protocol_of = protocols(reader);
    let advertised = match listener::listeners(text, true, protocol_of) {
        Ok(advertised) if advertised.is_empty() => listeners.to_vec(),
        Ok(advertised) => advertised,
        Err(problem) => {
            reader.refuse(name, problem);
            return Vec::new();
        }
    };

    for listener in &advertised {
        if listener.address.is_unspecified() {
            let problem = format!("{listener}: clients cannot connect to that address; advertise a name or a real one");
            reader.refuse(name, problem);
        }
        if !listeners.is_empty() && !listeners.iter().any(|other| other.name == listener.name) {
            reader.refuse(name, format!("{} is not one of `listeners`", listener.name));
        }
    }
    advertised
}

fn inter_broker_listener(reader: &mut ConfigReader<'_>, advertised: &[Listener]) -> String {
    let chosen: Option<String> = reader.value("inter.broker.listener.name");
    let chosen = chosen.map(|name| name.to_ascii_uppercase());
    if advertised.is_empty() {
        return chosen.unwrap_or_default();
    }

    match chosen {
        Some(name) if advertised.iter().any(|listener| listener.name == name) => {
            let asked = reader.get("security.inter.broker.protocol").map(|entry| entry.value.trim());
            if !advertised.iter().any(|listener| listener.name == name && Some(listener.protocol.name()) == asked) {
                let problem = "has no effect: inter.broker.listener.name selects the listener and its protocol";
                reader.warn("security.inter.broker.protocol", problem, false);
            }
            name
        }
        Some(name) => {
            reader.refuse("inter.broker.listener.name", format!("{name} is not one of the advertised listeners"));
            name
        }
        None => {
            let name: String = reader.value("security.inter.broker.protocol");
            if !advertised.iter().any(|listener| listener.name == name) {
                let problem = format!("must say which of the listeners brokers use, because none is named {name}");
                reader.refuse("inter.broker.listener.name", problem);
            }
            name
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEAST: &str = "node.id=1\ncontroller.quorum.voters=101@localhost:9192\n";

    fn load(more: &str) -> Result<BrokerConfig, String> {
        BrokerConfig::load(&format!("{LEAST}{more}"), "f", &[]).map(|loaded| loaded.0).map_err(|e| e.to_string())
    }

    #[test]
    fn a_minimal_file_has_the_defaults() {
        let config = load("").expect("valid");
        assert_eq!(config.node_id, BrokerId(1));
        assert_eq!(config.listeners.first().map(Listener::to_string).as_deref(), Some("PLAINTEXT://127.0.0.1:9092"));
        assert_eq!(config.advertised_listeners, config.listeners);
        assert_eq!(config.inter_broker_listener, "PLAINTEXT");
        assert_eq!(config.controllers, ["localhost:9192".parse().expect("valid")]);
        assert_eq!(config.log_dirs, [PathBuf::from("/tmp/kafka-logs")]);
        assert_eq!(config.network.connection_idle_max, Some(Duration::from_secs(600)));
        assert_eq!(config.network.queued_request_bytes_max, None);
        assert_eq!(config.offsets.retention, Duration::from_secs(7 * 24 * 3600));
        assert_eq!(config.replication, ReplicationConfig::default());
    }

    #[test]
    fn the_error_for_combined_roles_explains_how_to_split_them() {
        let error = load("process.roles=broker,controller").unwrap_err();
        assert!(
            error.starts_with(
                "f:3: process.roles: this binary runs only one role. To run a broker and a \
            controller from this file, use `odradek container --config FILE`"
            ),
            "{error}"
        );
        assert!(load("process.roles=controller").unwrap_err().contains("odradek-controller --config"));
        assert!(load("process.roles=broker").is_ok());
        assert!(load("process.roles=zebra").is_err());
    }

    #[test]
    fn several_listeners_are_distinguished() {
        let config = load(
            "listeners=INTERNAL://10.0.0.1:9092,EXTERNAL://:9093\n\
             advertised.listeners=INTERNAL://10.0.0.1:9092,EXTERNAL://kafka.example.com:19093\n\
             listener.security.protocol.map=INTERNAL:PLAINTEXT,EXTERNAL:PLAINTEXT\n\
             inter.broker.listener.name=internal\n",
        )
        .expect("valid");
        assert_eq!(config.inter_broker_listener, "INTERNAL");
        assert_eq!(config.advertised_listeners.len(), 2);
    }

    #[test]
    fn invalid_values_are_refused() {
        for (text, expected) in [
            ("listeners=SSL://:9093", "listener.name.ssl.ssl.keystore.location: is missing"),
            ("listeners=NEW://:9093", "no protocol is known for listener NEW"),
            ("listeners=CONTROLLER://:9093", "a broker does not listen there"),
            ("listeners=PLAINTEXT://0.0.0.0:9092", "clients cannot connect"),
            ("listeners=PLAINTEXT://[0:0:0:0:0:0:0:0]:9092", "clients cannot connect"),
            ("advertised.listeners=SASL_SSL://h:1", "SASL_SSL is not one of `listeners`"),
            ("inter.broker.listener.name=X", "X is not one of the advertised listeners"),
            ("controller.quorum.voters=1@localhost:9093", "must not have the id of a controller"),
            ("controller.quorum.voters=2@a:1,2@b:1", "shares its id"),
            ("controller.quorum.voters=", "names no controller"),
            ("log.dirs=/a,/a/", "appears twice"),
            ("log.cleaner.threads=0", "log.cleaner.enable=false"),
            ("log.cleaner.dedupe.buffer.size=1048576", "more than 1048576 bytes"),
            ("log.cleaner.threads=128", "for each of log.cleaner.threads"),
            ("replica.fetch.wait.max.ms=40000", "must not be longer than replica.lag.time.max.ms"),
            ("odradek.metrics.listener=9292", "`9292` is not HOST:PORT"),
            ("odradek.disk.free.hard.bytes=2000000000", "must not be more than odradek.disk.free.soft.bytes"),
            ("odradek.metrics.otlp.endpoint=collector:4317", "f:3: odradek.metrics.otlp.endpoint: is not a URL"),
            ("odradek.metrics.otlp.endpoint=https://a:b@collector", "put credentials into"),
            ("broker.id=7", "write only node.id"),
            ("socket.request.max.bytes=0", "Value must be at least 1"),
            ("replica.lag.time.max.ms=-5", "Value must be at least 0"),
            ("connections.max.idle.ms=0", "-1 to keep idle connections"),
            ("connections.max.idle.ms=100", "must be more than connection.failed.authentication.delay.ms"),
            ("offsets.topic.compression.codec=5", "4 (zstd)"),
            (
                "advertised.listeners=PLAINTEXT://${HOSTNAME}:9092",
                "f:3: advertised.listeners: ${HOSTNAME} is a placeholder",
            ),
            ("advertised.listeners=PLAINTEXT://$HOSTNAME:9092", "`$HOSTNAME` is not a valid host"),
        ] {
            let error = load(text).expect_err(text);
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn values_that_kafka_accepts_are_accepted() {
        for text in [
            "max.connections=0",
            "max.connection.creation.rate=0",
            "connections.max.idle.ms=101",
            "connections.max.idle.ms=-1",
            "broker.heartbeat.interval.ms=20000",
            "controller.quorum.election.timeout.ms=500",
        ] {
            load(text).expect(text);
        }
        assert_eq!(load("queued.max.request.bytes=0").expect("valid").network.queued_request_bytes_max, None);
        assert_eq!(load("controller.quorum.bootstrap.servers=").expect("valid").controllers.len(), 1);
        let text = format!("{LEAST}log.dirs=data-a, data-b,\nlisteners=PLAINTEXT://:9092,\n");
        let (config, warnings) = BrokerConfig::load(&text, "f", &[]).expect("valid");
        assert_eq!(config.log_dirs, [PathBuf::from("data-a"), PathBuf::from("data-b")]);
        let warnings: Vec<String> = warnings.iter().map(ConfigWarning::to_string).collect();
        let expected =
            ["f:3: log.dirs", "f:4: listeners"].map(|of| format!("{of}: has an empty entry, which is ignored"));
        assert_eq!(warnings, expected);
    }

    #[test]
    fn all_errors_are_reported_together() {
        let error = BrokerConfig::load("num.partitions=x\nnum.io.threads=0\n", "f", &[]).unwrap_err();
        let names: Vec<&str> = error.0.iter().map(|error| error.name.as_str()).collect();
        assert_eq!(names, ["num.partitions", "num.io.threads", "node.id"]);
    }
}
