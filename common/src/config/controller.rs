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
    /// The listener for all gRPC: the first of `controller.listener.names` (default `CONTROLLER`) that is in `listeners`.
    /// Without `listeners`, this controller's address in `controller.quorum.voters`.
    pub listener: Listener,
    /// The address that this controller announces: its own in `voters`, or else that of `advertised.listeners` or `listener`. An
    /// empty host stands for this machine's name.
    pub advertised: HostPort,
    /// The address in `advertised.listeners`. It is announced instead of one that would follow a change of `listener`.
    pub stated_address: Option<HostPort>,
    /// `controller.quorum.voters`: the controllers that form a new quorum, and their addresses from this machine.
    pub voters: Vec<Voter>,
    /// `controller.quorum.bootstrap.servers`: further addresses at which this controller looks for its quorum.
    pub bootstrap_servers: Vec<HostPort>,
    /// `metadata.log.dir`, or the first of `log.dirs`: the Raft log, snapshots and `meta.properties`.
    pub metadata_log_dir: PathBuf,
    /// `odradek.metrics.listener`: where metrics are served over HTTP, if anywhere.
    pub metrics_listener: Option<HostPort>,
    pub otlp: OtlpConfig,
    pub logging: LoggingConfig,
    pub quorum: QuorumConfig,
    pub brokers: BrokersConfig,
    pub balance: BalanceConfig,
    pub topic_creation: TopicCreationConfig,
    /// Values for configs that a topic does not set, such as `min.insync.replicas`.
    pub topics: TopicDefaults,
    /// Bounds for the configs of groups.
    pub groups: GroupLimits,
    pub security: SecurityConfig,
    pub quotas: QuotaSettings,
}

settings! {
    /// The Raft quorum and its log.
    pub struct QuorumConfig {
        /// About three attempts to elect a leader fit into this time.
        election_timeout: Duration = "controller.quorum.election.timeout.ms",
        /// The silence after which a follower gives up its leader: at least `election_timeout`, and just that unless it is set.
        leader_timeout: Duration = "controller.quorum.fetch.timeout.ms",
        /// The least time for a response to a heartbeat or an append.
        request_timeout: Duration = "controller.quorum.request.timeout.ms",
        /// A controller that is no voter at its start becomes one when it has caught up.
        auto_join: bool = "controller.quorum.auto.join.enable",
        /// Interval between the leader's heartbeats. At most a fifth of `election_timeout`.
        heartbeat_interval: Duration = "odradek.quorum.heartbeat.interval.ms",
        /// Memory for the cache of the Raft log's store.
        log_cache_bytes: u64 = "odradek.quorum.log.cache.bytes",
        /// `sled` or `segments`.
        log_store: String = "odradek.quorum.log.store",
        /// Bytes of new records after which a snapshot is made.
        snapshot_bytes_between_max: u64 = "metadata.log.max.record.bytes.between.snapshots",
        /// Time after which a snapshot is made if there are new records; zero: no limit.
        snapshot_interval_max: Duration = "metadata.log.max.snapshot.interval.ms",
    }
}

settings! {
    /// Liveness of brokers and preferred leaders.
    pub struct BrokersConfig {
        heartbeat_interval: Duration = "broker.heartbeat.interval.ms",
        /// A silent broker is fenced no later than after this time.
        session_timeout: Duration = "broker.session.timeout.ms",
        /// A broker whose connection has ended is fenced after this time, unless the same incarnation connects again.
        disconnect_grace: Duration = "odradek.fence.disconnected.ms",
        /// Minimum silence on an open connection before the broker is fenced.
        silence_min: Duration = "odradek.fence.silent.min.ms",
        /// The delay of a heartbeat after which a broker is fenced if another broker misses it, too.
        witnessed_delay: Duration = "odradek.fence.witnessed.ms",
        leader_rebalance_enable: bool = "auto.leader.rebalance.enable",
        leader_imbalance_check_interval: Duration = "leader.imbalance.check.interval.seconds",
    }
}

/// Heartbeats per election timeout, so that a few may be lost or late.
const HEARTBEATS_MIN: u32 = 5;

impl ControllerConfig {
    /// Reads a file's text and the `NAME=VALUE`s of the command line; `source` is the file's name in messages.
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
            brokers.witnessed_delay = brokers.witnessed_delay.max(brokers.silence_min);
        }
        let balance = BalanceConfig::read(&mut reader);
        let topic_creation = TopicCreationConfig::read(&mut reader);
        let topics = TopicDefaults::read(&mut reader);
        let groups = GroupLimits::read(&reader);
        let quotas = QuotaSettings::read(&mut reader);
        // Only checked: `Properties::resolve` has used them.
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
            topics,
            groups,
            quotas,
        });
        let (config, warnings) = reader.finish(config, warnings)?;
        Ok((config.ok_or(ConfigErrors(Vec::new()))?, warnings))
    }

    /// Names that are read into fields outside the groups.
    #[cfg(test)]
    pub(super) const NAMES: &'static [&'static str] = &["metadata.log.dir"];
}

/// The address of a controller that `controller.quorum.voters` does not name.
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

/// A controller that `controller.quorum.voters` names has always accepted any text here.
fn stated_address(reader: &ConfigReader<'_>, own: &Listener) -> Option<HostPort> {
    let listed = listener::listeners(reader.text("advertised.listeners")?, true, |_| Ok(own.protocol)).ok()?;
    let address = listed.into_iter().find(|listener| listener.name == own.name)?.address;
    (address.port != 0 && !address.host.is_empty() && !address.is_unspecified()).then_some(address)
}

/// Returns `None` after a refusal.
fn controller_listener(reader: &mut ConfigReader<'_>, own: Option<&Voter>) -> Option<Listener> {
    let protocol_of = protocols(reader);
    let names = controller_listener_names(reader);
    let Some(entry) = reader.get("listeners") else {
        if own.is_none() && reader.errors.is_empty() {
            reader.refuse("listeners", "is missing: give this controller's address, as CONTROLLER://HOST:9093");
        }
        let name = names.into_iter().next()?;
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
        let delay_ms = |more| load(more).expect("valid").brokers.witnessed_delay.as_millis();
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
