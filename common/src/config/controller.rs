//! A controller's configuration.

use std::path::PathBuf;
use std::time::Duration;

use super::balance::BalanceConfig;
use super::group::GroupLimits;
use super::listener::{self, HostPort, Listener, Voter};
use super::logging::LoggingConfig;
use super::metrics::{OtlpConfig, otlp};
use super::node::{
    bootstrap_servers, check_role, controller_listener_names, log_dirs, metrics_listener, node_id, protocols, voters,
};
use super::properties::Properties;
use super::providers::ConfigProviders;
use super::reader::{ConfigErrors, ConfigReader, ConfigWarning, settings};
use super::remote::skip_store;
use super::sections::TopicCreationConfig;
use super::security::{QuotaSettings, SecurityConfig};
use super::topic::TopicDefaults;
use crate::security::{NodeKind, NodeName};
use crate::types::ControllerId;

/// A controller's properties.
#[derive(Clone, Debug, PartialEq)]
pub struct ControllerConfig {
    /// `node.id`.
    pub node_id: ControllerId,
    /// The listener for all gRPC traffic: the first of `controller.listener.names` (default `CONTROLLER`) that is in
    /// `listeners`. If `listeners` is not set, this controller's address in `controller.quorum.voters` is used.
    pub listener: Listener,
    /// The address that this controller advertises: its entry in `voters`, or else the address from
    /// `advertised.listeners` or `listener`. An empty host stands for this machine's host name.
    pub advertised: HostPort,
    /// The address set explicitly in `advertised.listeners`. If `listener` has changed since the previous start, this
    /// address is advertised instead of one derived from the new listener.
    pub stated_address: Option<HostPort>,
    /// `controller.quorum.voters`: the controllers that form a new quorum, with the addresses at which this machine
    /// reaches them.
    pub voters: Vec<Voter>,
    /// `controller.quorum.bootstrap.servers`: further addresses at which this controller looks for its quorum.
    pub bootstrap_servers: Vec<HostPort>,
    /// The directory for the Raft log, snapshots and `meta.properties`: `metadata.log.dir`, or else the first of
    /// `log.dirs`.
    pub metadata_log_dir: PathBuf,
    /// `odradek.metrics.listener`: where metrics are served over HTTP, if anywhere.
    pub metrics_listener: Option<HostPort>,
    pub otlp: OtlpConfig,
    pub logging: LoggingConfig,
    pub quorum: QuorumConfig,
    pub brokers: BrokersConfig,
    pub balance: BalanceConfig,
    pub topic_creation: TopicCreationConfig,
    /// True if `default.replication.factor` is set. Otherwise new topics get a replica for each broker, up to three.
    pub has_default_replication_factor: bool,
    /// Values for configs that a topic does not set, such as `min.insync.replicas`.
    pub topics: TopicDefaults,
    /// The minimum and maximum values allowed for per-group configs.
    pub groups: GroupLimits,
    pub security: SecurityConfig,
    pub quotas: QuotaSettings,
}

settings! {
    /// The settings of the Raft quorum and its log.
    pub struct QuorumConfig {
        /// The election timeout, which allows for about three attempts to elect a leader.
        election_timeout: Duration = "controller.quorum.election.timeout.ms",
        /// The time within which a follower that hears nothing from the leader starts an election. At least
        /// `election_timeout`, which is also the default.
        leader_timeout: Duration = "controller.quorum.fetch.timeout.ms",
        /// The minimum timeout for the response to a heartbeat or an append.
        request_timeout: Duration = "controller.quorum.request.timeout.ms",
        /// If true, a controller that does not start as a voter joins the voters once it has caught up.
        auto_join: bool = "controller.quorum.auto.join.enable",
        /// Interval between the leader's heartbeats. At most a fifth of `election_timeout`.
        heartbeat_interval: Duration = "odradek.quorum.heartbeat.interval.ms",
        /// Memory for the page cache of the `sled` log store.
        log_cache_bytes: u64 = "odradek.quorum.log.cache.bytes",
        /// The storage engine for the Raft log: `sled` or `segments`.
        log_store: String = "odradek.quorum.log.store",
        /// Bytes of new records after which a snapshot is made.
        snapshot_bytes_between_max: u64 = "metadata.log.max.record.bytes.between.snapshots",
        /// The time after which a snapshot is taken if there are new records. Zero disables time-based snapshots.
        snapshot_interval_max: Duration = "metadata.log.max.snapshot.interval.ms",
    }
}

settings! {
    /// The controller's settings for fencing brokers and for preferred leader election.
    pub struct BrokersConfig {
        heartbeat_interval: Duration = "broker.heartbeat.interval.ms",
        /// The maximum time without a heartbeat before a broker is fenced.
        session_timeout: Duration = "broker.session.timeout.ms",
        /// A broker whose connection to the controller has closed is fenced after this time plus an allowance for
        /// reconnecting, unless the same incarnation reconnects. It is fenced sooner if its process is known to be gone.
        disconnect_grace: Duration = "odradek.fence.disconnected.ms",
        /// The lower bound of the adaptive heartbeat timeout, capped at `session_timeout`. Another broker's report can get
        /// a broker fenced sooner.
        silence_min: Duration = "odradek.fence.silent.min.ms",
        /// The minimum time by which a broker's heartbeat must be overdue before another broker's report that it is
        /// unresponsive gets it fenced.
        reported_silence_delay: Duration = "odradek.fence.witnessed.ms",
        leader_rebalance_enable: bool = "auto.leader.rebalance.enable",
        leader_imbalance_check_interval: Duration = "leader.imbalance.check.interval.seconds",
    }
}

/// The minimum number of Raft heartbeats per election timeout, so that a few may be lost or late.
const HEARTBEATS_MIN: u32 = 5;

impl ControllerConfig {
    /// Parses the text of a properties file and the `NAME=VALUE` overrides from the command line. `source` is the file
    /// name to use in messages.
    pub fn load(text: &str, source: &str, sets: &[String]) -> Result<(Self, Vec<ConfigWarning>), ConfigErrors> {
        Self::from_properties(&Properties::load(text, source, sets)?)
    }

    pub fn from_properties(properties: &Properties) -> Result<(Self, Vec<ConfigWarning>), ConfigErrors> {
        let mut reader = ConfigReader::new(properties);
        check_role(&mut reader, "controller", "odradek-controller")?;
        let warnings = reader.check_all();

        let node_id = ControllerId(node_id(&mut reader));
        let voters = voters(&mut reader);
        let own = voters.iter().find(|voter| voter.id == node_id.0);
        let bootstrap_servers = bootstrap_servers(&mut reader);
        if reader.errors.is_empty() && own.is_none() && bootstrap_servers.is_empty() {
            let problem = if voters.is_empty() {
                "is missing: name all controllers, this one included, as 1@HOST:PORT,2@HOST:PORT,... (or \
                         set controller.quorum.bootstrap.servers=HOST:PORT,...)"
                    .to_owned()
            } else {
                format!("does not name this controller, node.id {node_id}")
            };
            reader.refuse("controller.quorum.voters", problem);
        }

        let listener = controller_listener(&mut reader, own);
        let advertised = own.map(|own| own.address.clone());
        let metadata_log_dir: Option<String> = reader.value("metadata.log.dir");
        let metadata_log_dir = match metadata_log_dir {
            Some(dir) => PathBuf::from(dir),
            None => log_dirs(&mut reader).into_iter().next().unwrap_or_default(),
        };
        let metrics_listener = metrics_listener(&mut reader);
        let otlp = otlp(&mut reader);
        let logging = LoggingConfig::read(&mut reader);

        let mut quorum = QuorumConfig::read(&mut reader);
        if quorum.heartbeat_interval * HEARTBEATS_MIN > quorum.election_timeout {
            if reader.get("odradek.quorum.heartbeat.interval.ms").is_some() {
                let problem = "must be at least five times odradek.quorum.heartbeat.interval.ms";
                reader.refuse("controller.quorum.election.timeout.ms", problem);
            }
            quorum.heartbeat_interval = (quorum.election_timeout / HEARTBEATS_MIN).max(Duration::from_millis(1));
        }
        if reader.get("controller.quorum.fetch.timeout.ms").is_none() || quorum.leader_timeout < quorum.election_timeout
        {
            quorum.leader_timeout = quorum.election_timeout;
        }

        let mut brokers = BrokersConfig::read(&mut reader);
        if reader.get("odradek.fence.silent.min.ms").is_some() && reader.get("odradek.fence.witnessed.ms").is_none() {
            brokers.reported_silence_delay = brokers.reported_silence_delay.max(brokers.silence_min);
        }

        let balance = BalanceConfig::read(&mut reader);
        let topic_creation = TopicCreationConfig::read(&mut reader);
        let topics = TopicDefaults::read(&mut reader);
        let groups = GroupLimits::read(&reader);
        let quotas = QuotaSettings::read(&mut reader);
        // The config providers are only validated here. `Properties::resolve` has already applied them.
        ConfigProviders::read(&mut reader);
        skip_store(&mut reader);

        let has_peers = voters.len().max(bootstrap_servers.len()) > 1;
        let node = NodeName { kind: NodeKind::Controller, id: node_id.0 };
        let advertised = advertised.or_else(|| Some(advertised_address(&mut reader, listener.as_ref()?)));
        let config = listener.zip(advertised).map(|(listener, advertised)| Self {
            security: SecurityConfig::of_controller(&mut reader, &listener, has_peers).with_duties(
                node,
                &advertised.host,
                has_peers,
            ),
            stated_address: stated_address(&reader, &listener),
            advertised,
            node_id,
            listener,
            voters,
            bootstrap_servers,
            metadata_log_dir,
            metrics_listener,
            otlp,
            logging,
            quorum,
            brokers,
            balance,
            topic_creation,
            has_default_replication_factor: reader.get("default.replication.factor").is_some(),
            topics,
            groups,
            quotas,
        });

        let (config, warnings) = reader.finish(config, warnings)?;
        Ok((config.ok_or(ConfigErrors(Vec::new()))?, warnings))
    }

    /// The configs that are read directly into fields of `ControllerConfig`, except those in `BrokerConfig::NAMES`.
    #[cfg(test)]
    pub(super) const NAMES: &'static [&'static str] = &["metadata.log.dir"];
}

/// Returns the address to advertise for a controller that is not listed in `controller.quorum.voters`.
fn advertised_address(reader: &mut ConfigReader<'_>, own: &Listener) -> HostPort {
    let name = "advertised.listeners";
    let listed = listener::listeners(reader.text(name).unwrap_or_default(), true, |_| Ok(own.protocol));
    let listed = listed.unwrap_or_else(|problem| {
        reader.refuse(name, problem);
        Vec::new()
    });
    let mut address = listed.iter().find(|listener| listener.name == own.name).unwrap_or(own).address.clone();
    if address.is_unspecified() {
        address.host.clear();
    }
    if address.port == 0 {
        reader.refuse("listeners", "needs a port other than 0, at which the other nodes find this controller");
    }
    address
}

/// Returns this controller's address in `advertised.listeners`, if it has a concrete host and port. An invalid value is
/// ignored for compatibility, because controllers listed in `controller.quorum.voters` have always accepted any text
/// there.
fn stated_address(reader: &ConfigReader<'_>, own: &Listener) -> Option<HostPort> {
    let listed = listener::listeners(reader.text("advertised.listeners")?, true, |_| Ok(own.protocol)).ok()?;
    let address = listed.into_iter().find(|listener| listener.name == own.name)?.address;
    (address.port != 0 && !address.host.is_empty() && !address.is_unspecified()).then_some(address)
}

/// Returns the controller's listener, or `None` if the configs are invalid, in which case `reader` holds the error.
pub(super) fn controller_listener(reader: &mut ConfigReader<'_>, own: Option<&Voter>) -> Option<Listener> {
    let protocol_of = protocols(reader);
    let names = controller_listener_names(reader);
    let Some(name) = names.first().cloned() else {
        reader.refuse("controller.listener.names", "must not be empty: name this controller's listener, as CONTROLLER");
        return None;
    };

    let Some(entry) = reader.get("listeners") else {
        if own.is_none() && reader.errors.is_empty() {
            reader.refuse("listeners", "is missing: give this controller's address, as CONTROLLER://HOST:9093");
        }
        let own = own?;
        return match protocol_of(&name) {
            Ok(protocol) => Some(Listener { name, address: own.address.clone(), protocol }),
            Err(problem) => {
                reader.refuse("controller.listener.names", problem);
                None
            }
        };
    };

    let problem = match listener::listeners(&entry.value, false, protocol_of) {
        Err(problem) => problem.to_string(),
        Ok(listeners) => match listeners.iter().find(|listener| !names.contains(&listener.name)) {
            Some(other) => format!(
                "{other} is not one of controller.listener.names ({}), and a controller listens nowhere else",
                names.join(",")
            ),
            None => match names.iter().find_map(|name| listeners.iter().find(|listener| listener.name == *name)) {
                Some(listener) => return Some(listener.clone()),
                None => "must not be empty, as CONTROLLER://:9093".to_owned(),
            },
        },
    };
    reader.refuse("listeners", problem);
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(more: &str) -> Result<ControllerConfig, String> {
        let text = format!("node.id=2\ncontroller.quorum.voters=1@a:9093,2@b:9093\n{more}");
        ControllerConfig::load(&text, "f", &[]).map(|loaded| loaded.0).map_err(|error| error.to_string())
    }

    #[test]
    fn a_minimal_file_takes_its_listener_from_the_voters() {
        let config = load("").expect("valid");
        assert_eq!(config.listener.to_string(), "CONTROLLER://b:9093");
        assert_eq!(config.metadata_log_dir, PathBuf::from("/tmp/kafka-logs"));
        assert_eq!(config.quorum.election_timeout, Duration::from_secs(1));
        assert_eq!(config.quorum.heartbeat_interval, Duration::from_millis(200));
        let quorum = load("controller.quorum.election.timeout.ms=500").expect("valid").quorum;
        assert_eq!(quorum.heartbeat_interval, Duration::from_millis(100));
        assert_eq!(config.brokers.session_timeout, Duration::from_secs(9));
    }

    #[test]
    fn a_written_minimum_of_silence_also_binds_witnesses() {
        let delay_ms = |more| load(more).expect("valid").brokers.reported_silence_delay.as_millis();
        assert_eq!(delay_ms(""), 500);
        assert_eq!(delay_ms("odradek.fence.silent.min.ms=3000"), 3_000);
        assert_eq!(delay_ms("odradek.fence.silent.min.ms=5000\nodradek.fence.witnessed.ms=800"), 800);
    }

    #[test]
    fn kafkas_controller_file_is_read() {
        let config = load(
            "process.roles=controller\nlisteners=QUORUM://:9093\ncontroller.listener.names=QUORUM\n\
             log.dirs=/var/a,/var/b\nmetadata.log.dir=/var/m\nunclean.leader.election.enable=true",
        )
        .expect("valid");
        assert_eq!(config.listener.to_string(), "QUORUM://:9093");
        assert_eq!(config.metadata_log_dir, PathBuf::from("/var/m"));
        assert!(config.topics.config().unclean_leader_election_enable);
    }

    #[test]
    fn a_controller_without_voters_advertises_its_listener() {
        let load = |more: &str| {
            let text = format!("node.id=2\ncontroller.quorum.bootstrap.servers=a:9093\n{more}");
            let loaded = ControllerConfig::load(&text, "f", &[]);
            loaded.map_or_else(|error| error.to_string(), |(config, _)| config.advertised.to_string())
        };
        assert_eq!(load("listeners=CONTROLLER://b:9093"), "b:9093");
        assert_eq!(load("listeners=CONTROLLER://0.0.0.0:9093"), ":9093");
        assert_eq!(load("listeners=CONTROLLER://:9093\nadvertised.listeners=CONTROLLER://c:1"), "c:1");
        assert!(load("").contains("listeners: is missing"));
        assert!(load("listeners=CONTROLLER://b:0").contains("a port other than 0"));
    }

    #[test]
    fn invalid_values_are_refused_by_name() {
        for (text, expected) in [
            ("process.roles=broker", "odradek-broker --config"),
            ("node.id=3", "does not name this controller, node.id 3"),
            ("controller.quorum.voters=2@b", "`b` is not HOST:PORT"),
            ("listeners=PLAINTEXT://:9092", "a controller listens nowhere else"),
            ("controller.listener.names=", "controller.listener.names: must not be empty"),
            ("controller.listener.names=\nlisteners=CONTROLLER://:1", "controller.listener.names: must not be empty"),
            ("listeners=CONTROLLER://:1\nlistener.security.protocol.map=CONTROLLER:SSL", "TLS needs a key"),
            (
                "controller.quorum.election.timeout.ms=200\nodradek.quorum.heartbeat.interval.ms=100",
                "five times odradek.quorum.heartbeat",
            ),
            ("metadata.log.dir=/data/${HOSTNAME}", "f:3: metadata.log.dir: ${HOSTNAME} is a placeholder"),
        ] {
            let error = load(text).expect_err(text);
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
