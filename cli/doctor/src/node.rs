//! Loads a node's config as the node itself would, and gives uniform access to the parts that brokers and controllers
//! share.

use std::path::PathBuf;

use odradek_common::config::{
    BrokerConfig, ConfigError, ConfigErrors, ConfigWarning, ControllerConfig, HostPort, LoggingConfig, Omissions,
    Properties, SecurityConfig, TopicConfig, Voter, joint_warnings,
};
use odradek_common::security::{NodeKind, NodeName};

/// The config file of one node. A combined node is represented by two values with the same path: first its controller,
/// then its broker.
#[derive(Debug)]
pub struct NodeFile {
    pub path: PathBuf,
    /// The node's role and its resolved properties, or the reason why the file cannot be read.
    pub content: Result<(NodeKind, Properties), Box<dyn std::error::Error>>,
}

/// The outcome of loading a file.
#[derive(Clone, Debug, Default)]
pub struct LoadedFile {
    pub path: PathBuf,
    pub unreadable: Option<String>,
    pub errors: Vec<ConfigError>,
    /// Errors caused by secrets that config providers could not supply. The node's own environment may still provide
    /// them.
    pub unfilled: Vec<ConfigError>,
    pub warnings: Vec<ConfigWarning>,
}

#[derive(Clone, Debug)]
pub enum NodeConfig {
    Broker(Box<BrokerConfig>),
    Controller(Box<ControllerConfig>),
}

#[derive(Clone, Debug)]
pub struct Node {
    pub path: PathBuf,
    pub properties: Properties,
    pub config: NodeConfig,
    pub omissions: Omissions,
    /// False if the config could be loaded only by ignoring its secrets, in which case its key stores cannot be opened.
    pub has_secrets: bool,
}

impl NodeFile {
    /// Loads the config, and returns its errors and warnings together with the node. There is no node if the file is
    /// unreadable or has errors that do not concern secrets.
    pub(crate) fn load(self) -> (LoadedFile, Option<Node>) {
        let mut loaded = LoadedFile { path: self.path.clone(), ..LoadedFile::default() };
        let (kind, properties) = match self.content {
            Ok(content) => content,
            Err(error) => {
                return (LoadedFile { unreadable: Some(error.to_string().replace('\n', "; ")), ..loaded }, None);
            }
        };

        // If loading fails, try again without the secrets, so that the remaining checks can still run.
        let mut result = NodeConfig::read(kind, &properties);
        let has_secrets = result.is_ok();
        if let Err(ConfigErrors(errors)) = result {
            result = NodeConfig::read(kind, &properties.clone().without_need_of_secrets());
            let is_provided = |error: &ConfigError| {
                result.is_ok() && properties.get(&error.name).is_some_and(|entry| entry.value.contains("${"))
            };
            (loaded.unfilled, loaded.errors) = errors.into_iter().partition(is_provided);
        }
        let omissions = Omissions::read(kind, &properties);
        let further = Vec::from_iter(omissions.refusals.iter().filter(|error| !loaded.errors.contains(error)).cloned());
        loaded.errors.extend(further);
        let Ok((config, warnings)) = result else { return (loaded, None) };

        let is_reported = |name: &String| {
            loaded
                .errors
                .iter()
                .chain(&loaded.unfilled)
                .chain(&omissions.closed_metrics)
                .any(|error| error.name == *name)
        };
        loaded.warnings = warnings.into_iter().filter(|warning| !is_reported(&warning.name)).collect();
        (loaded, Some(Node { path: self.path, properties, config, omissions, has_secrets }))
    }
}

impl LoadedFile {
    /// Merges the controller's and the broker's results for each combined node's file, so that every problem is
    /// reported once.
    pub(crate) fn joined(files: Vec<Self>) -> Vec<Self> {
        let mut joined: Vec<Self> = Vec::new();
        for file in files {
            let Some(first) = joined.last_mut().filter(|first| first.path == file.path) else {
                joined.push(file);
                continue;
            };
            first.warnings = joint_warnings(std::mem::take(&mut first.warnings), file.warnings);
            for (all, more) in [(&mut first.errors, file.errors), (&mut first.unfilled, file.unfilled)] {
                let known: Vec<String> = all.iter().map(ToString::to_string).collect();
                all.extend(more.into_iter().filter(|error| !known.contains(&error.to_string())));
            }
        }
        joined
    }
}

impl NodeConfig {
    fn read(kind: NodeKind, properties: &Properties) -> Result<(Self, Vec<ConfigWarning>), ConfigErrors> {
        match kind {
            NodeKind::Broker => BrokerConfig::from_properties(properties)
                .map(|(config, warnings)| (Self::Broker(Box::new(config)), warnings)),
            NodeKind::Controller => ControllerConfig::from_properties(properties)
                .map(|(config, warnings)| (Self::Controller(Box::new(config)), warnings)),
        }
    }
}

impl Node {
    pub fn broker(&self) -> Option<&BrokerConfig> {
        match &self.config {
            NodeConfig::Broker(config) => Some(config),
            NodeConfig::Controller(_) => None,
        }
    }

    pub fn controller(&self) -> Option<&ControllerConfig> {
        match &self.config {
            NodeConfig::Broker(_) => None,
            NodeConfig::Controller(config) => Some(config),
        }
    }

    pub fn identity(&self) -> NodeName {
        match &self.config {
            NodeConfig::Broker(config) => NodeName { kind: NodeKind::Broker, id: config.node_id.0 },
            NodeConfig::Controller(config) => NodeName { kind: NodeKind::Controller, id: config.node_id.0 },
        }
    }

    /// Returns true if `self` and `other` are the two roles of one combined node.
    pub fn shares_process(&self, other: &Self) -> bool {
        self.path == other.path && self.identity().kind != other.identity().kind
    }

    /// Returns the node's role and ID, such as `broker 1`.
    pub fn name(&self) -> String {
        format!("{} {}", self.role(), self.identity().id)
    }

    pub fn role(&self) -> &'static str {
        self.identity().kind.name()
    }

    pub fn dirs(&self) -> &[PathBuf] {
        match &self.config {
            NodeConfig::Broker(config) => &config.log_dirs,
            NodeConfig::Controller(config) => std::slice::from_ref(&config.metadata_log_dir),
        }
    }

    /// Returns the addresses that the node binds, each with the name of its listener. The schema registry's is not
    /// included.
    pub fn bound(&self) -> Vec<(&str, &HostPort)> {
        let (listeners, metrics) = match &self.config {
            NodeConfig::Broker(config) => (config.listeners.as_slice(), &config.metrics_listener),
            NodeConfig::Controller(config) => (std::slice::from_ref(&config.listener), &config.metrics_listener),
        };
        let listeners = listeners.iter().map(|listener| (listener.name.as_str(), &listener.address));
        listeners.chain(metrics.iter().map(|address| ("odradek.metrics.listener", address))).collect()
    }

    /// Like [`Self::bound`], but with the hosts that are actually passed to `bind`: a configured `0.0.0.0` usually
    /// means both IPv4 and IPv6.
    pub fn sockets(&self) -> Vec<(&str, HostPort)> {
        let listeners = self.broker().map_or(&[][..], |config| &config.listeners);
        let own = self.controller().map(|config| &config.listener);
        let socket = |name: &str| {
            let listener = listeners.iter().chain(own).find(|listener| listener.name == name)?;
            Some(listener.bind_address(listeners))
        };
        self.bound()
            .into_iter()
            .map(|(name, address)| (name, socket(name).unwrap_or_else(|| address.clone())))
            .collect()
    }

    /// Returns the node's advertised addresses, each with the name of its listener. An empty host means this machine's
    /// name.
    pub fn advertised(&self) -> Vec<(&str, &HostPort)> {
        match &self.config {
            NodeConfig::Broker(config) => {
                config.advertised_listeners.iter().map(|listener| (listener.name.as_str(), &listener.address)).collect()
            }
            NodeConfig::Controller(config) => vec![(config.listener.name.as_str(), &config.advertised)],
        }
    }

    /// Returns `controller.quorum.voters`. It is empty if the node lists its controllers only by address, without IDs.
    pub fn voters(&self) -> &[Voter] {
        match &self.config {
            NodeConfig::Broker(config) => &config.voters,
            NodeConfig::Controller(config) => &config.voters,
        }
    }

    /// Returns true if `controller.quorum.voters` names this controller, which then takes part in forming a new quorum.
    pub fn is_founder(&self) -> bool {
        self.controller().is_some_and(|config| config.voters.iter().any(|voter| voter.id == config.node_id.0))
    }

    pub fn controllers(&self) -> Vec<&HostPort> {
        match &self.config {
            NodeConfig::Broker(config) => config.controllers.iter().collect(),
            NodeConfig::Controller(config) => {
                let mut all: Vec<_> = config.voters.iter().map(|voter| &voter.address).collect();
                all.extend(
                    config
                        .bootstrap_servers
                        .iter()
                        .filter(|server| !config.voters.iter().any(|voter| voter.address == **server)),
                );
                all
            }
        }
    }

    pub fn security(&self) -> &SecurityConfig {
        match &self.config {
            NodeConfig::Broker(config) => &config.security,
            NodeConfig::Controller(config) => &config.security,
        }
    }

    pub fn logging(&self) -> &LoggingConfig {
        match &self.config {
            NodeConfig::Broker(config) => &config.logging,
            NodeConfig::Controller(config) => &config.logging,
        }
    }

    pub fn topic_defaults(&self) -> &TopicConfig {
        match &self.config {
            NodeConfig::Broker(config) => config.topics.config(),
            NodeConfig::Controller(config) => config.topics.config(),
        }
    }

    /// Returns true if the file or the command line sets the config `name`.
    pub fn sets(&self, name: &str) -> bool {
        self.properties.get(name).is_some()
    }
}
