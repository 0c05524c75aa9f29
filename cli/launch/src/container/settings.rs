//! Merges a container's configs into one list, from the mounted file, the environment variables, the secret files and
//! the defaults.

use std::fmt;
use std::path::Path;

use odradek_client::error::ClientError;
use odradek_client::text::input::read_text;
use odradek_common::config::{HostPort, Properties, PropertyPosition, Voter, property_line};
use odradek_common::fs::{Fs, RealFs};

use super::bitnami::{self, FirstUser};
use super::variables::{self, PASSWORD_FILES, STORE_FILES, VariableEffect};
use super::{ContainerSources, mounts, roles, zookeeper};

/// The paths at which Apache's and Bitnami's images expect a mounted config. The first file that exists is read.
const MOUNTED_FILES: [&str; 3] = [
    "/mnt/shared/config/server.properties",
    "/bitnami/kafka/config/server.properties",
    "/opt/bitnami/kafka/config/server.properties",
];
/// The default metrics address, which the health check needs. It is loopback, so that other hosts can read the metrics
/// only if the user chooses another address.
const METRICS_ADDRESS: &str = "127.0.0.1:9404";
const OPEN_LISTENER: &str = "PLAINTEXT://:9092";
pub const FILE_BYTES_MAX: u64 = 1 << 20;

pub const ROLES: &str = "process.roles";
pub const LISTENERS: &str = "listeners";
pub const ADVERTISED: &str = "advertised.listeners";
pub const PROTOCOL_MAP: &str = "listener.security.protocol.map";
pub const VOTERS: &str = "controller.quorum.voters";
pub const BOOTSTRAP_SERVERS: &str = "controller.quorum.bootstrap.servers";
pub const METRICS_LISTENER: &str = "odradek.metrics.listener";

#[derive(Clone)]
pub enum SettingOrigin {
    Container,
    File(PropertyPosition),
    Variable(String),
}

#[derive(Clone)]
pub struct Setting {
    pub name: String,
    pub value: String,
    pub origin: SettingOrigin,
}

impl fmt::Display for Setting {
    /// Writes where the setting comes from: its environment variable, or its position in the file.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.origin {
            SettingOrigin::Container => f.write_str(&variables::variable_name(&self.name)),
            SettingOrigin::File(position) => position.fmt(f),
            SettingOrigin::Variable(variable) => f.write_str(variable),
        }
    }
}

#[derive(Clone, Default)]
pub struct ContainerSettings {
    /// The settings in the file's order, which the node's warnings about stray lines depend on. If a name repeats, the
    /// last entry wins.
    pub entries: Vec<Setting>,
    /// Warnings to log at startup, mostly about variables that have no effect.
    pub warnings: Vec<String>,
    pub first_users: Vec<FirstUser>,
    /// True if neither roles nor controllers are configured, so that the node forms a cluster on its own.
    pub is_single: bool,
    /// True if the node forms a cluster on its own although it is configured for a ZooKeeper, which other brokers may
    /// share.
    pub is_for_zookeeper: bool,
    /// The name of the controller listener that was added on loopback for a secured single node, and that only this
    /// container can reach.
    pub private_listener: Option<String>,
}

impl ContainerSettings {
    pub fn read(sources: &ContainerSources) -> Result<Self, ClientError> {
        let mut settings = Self::default();
        settings.add_file(sources.config.as_deref())?;
        settings.add_variables(sources)?;
        zookeeper::add_listeners(&mut settings, sources);
        settings.add_secret_files(sources)?;
        bitnami::translate(&mut settings, sources)?;
        sources.overrides.iter().for_each(|(name, value)| settings.set(name, value));

        let mut names = sources.variables.keys().filter_map(|variable| variables::config_name(variable));
        let names_zookeeper =
            settings.get(zookeeper::CONNECT).is_some() || names.any(|name| name == zookeeper::CONNECT);
        if names_zookeeper {
            zookeeper::remove_unused_voter(&mut settings);
        }
        settings.add_defaults(sources);
        // Outside a container, all users of the machine reach its loopback interface.
        if sources.is_image {
            roles::close_single_controller(&mut settings);
        }

        if settings.get("log.dirs").or(settings.get("log.dir")).is_none() {
            let formatted = mounts::formatted_dirs();
            let (dir, warning) = mounts::log_dir(&mounts::table(), names_zookeeper, &formatted)?;
            // Outside the image, a new node has no default directory.
            if sources.is_image || formatted.iter().any(|other| other == dir) {
                settings.set("log.dirs", dir);
                settings.warnings.extend(warning);
            }
        }

        settings.is_for_zookeeper = settings.is_single && names_zookeeper;
        if settings.is_for_zookeeper {
            let warning = "this node is a cluster of its own; several brokers form one only with KAFKA_PROCESS_ROLES and \
                           KAFKA_CONTROLLER_QUORUM_VOTERS";
            settings.warnings.push(warning.to_owned());
        }
        Ok(settings)
    }

    pub fn find(&self, name: &str) -> Option<&Setting> {
        self.entries.iter().rfind(|setting| setting.name == name)
    }

    /// Returns the trimmed value of a config, or `None` if it is unset or empty.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.find(name).map(|setting| setting.value.trim()).filter(|value| !value.is_empty())
    }

    pub fn set(&mut self, name: &str, value: &str) {
        let origin = self.find(name).map_or(SettingOrigin::Container, |setting| setting.origin.clone());
        self.put(Setting { name: name.to_owned(), value: value.to_owned(), origin });
    }

    /// Sets the config `name` and records `variable` as its origin, unless the config is already set.
    pub fn derive(&mut self, variable: &str, name: &str, value: &str) {
        if self.get(name).is_none() {
            let origin = SettingOrigin::Variable(variable.to_owned());
            self.put(Setting { name: name.to_owned(), value: value.to_owned(), origin });
        }
    }

    pub fn remove(&mut self, name: &str) {
        self.entries.retain(|setting| setting.name != name);
    }

    /// Returns the settings as the text of a properties file.
    pub fn text(&self) -> String {
        self.entries.iter().map(|setting| property_line(&setting.name, &setting.value)).collect()
    }

    /// Like [`Self::text`], but keeps each entry from the mounted file on its original line number.
    pub fn text_on_own_lines(&self) -> String {
        let mut text = String::new();
        for setting in &self.entries {
            if let SettingOrigin::File(PropertyPosition { line: Some(line), .. }) = &setting.origin {
                text += &"\n".repeat((*line as usize).saturating_sub(text.lines().count() + 1));
            }
            text += &property_line(&setting.name, &setting.value);
        }
        text
    }

    pub fn has_role(&self, role: &str) -> bool {
        items(self.get(ROLES)).any(|other| other == role)
    }

    /// Returns true if `listener`, an item of `listeners` or `advertised.listeners`, is a controller listener.
    pub fn is_of_controllers(&self, listener: &str) -> bool {
        self.controller_listener_names().any(|name| name.eq_ignore_ascii_case(listener_name(listener)))
    }

    fn controller_listener_names(&self) -> impl Iterator<Item = &str> {
        items(self.get("controller.listener.names").or(Some("CONTROLLER")))
    }

    pub fn node_id(&self) -> Option<&str> {
        self.get("node.id").or(self.get("broker.id"))
    }

    fn put(&mut self, setting: Setting) {
        match self.entries.iter_mut().rfind(|other| other.name == setting.name) {
            Some(other) => *other = setting,
            None => self.entries.push(setting),
        }
    }

    pub fn set_if_unset(&mut self, name: &str, value: &str) {
        if self.get(name).is_none() {
            self.set(name, value);
        }
    }

    fn add_file(&mut self, given: Option<&Path>) -> Result<(), ClientError> {
        // If a path cannot be checked, assume that the file exists, so that reading it fails. Otherwise the node would
        // start without its config.
        let mounted = || MOUNTED_FILES.into_iter().map(Path::new).find(|path| RealFs.exists(path).unwrap_or(true));
        let Some(path) = given.or_else(mounted) else { return Ok(()) };
        let properties = Properties::parse(&read_text(&RealFs, path, FILE_BYTES_MAX)?, &path.display().to_string());
        let properties = properties.map_err(|error| ClientError::failed(error.to_string()))?;

        if properties.entries().is_empty() && path != Path::new("/dev/null") {
            if !path.is_file() {
                return Err(ClientError::of_path(
                    path,
                    "the config is empty, so the node would start standalone without authentication; check the \
                     command that writes it, and `docker run -i`",
                ));
            }
            self.warnings.push(format!(
                "{} is empty: unless variables configure the node, it is standalone and has no authentication",
                path.display()
            ));
        }

        for entry in properties.entries() {
            let origin = SettingOrigin::File(entry.position.clone());
            self.entries.push(Setting { name: entry.name.clone(), value: entry.value.clone(), origin });
        }
        Ok(())
    }

    fn add_variables(&mut self, sources: &ContainerSources) -> Result<(), ClientError> {
        let mut needed = Vec::new();
        for (variable, value) in &sources.variables {
            match variables::effect(variable, &sources.variables) {
                VariableEffect::Config(name) => {
                    let value = variables::unescaped(value);
                    let value = value.map_err(|problem| ClientError::failed(format!("{variable} {problem}")))?;
                    self.put(Setting { name, value, origin: SettingOrigin::Variable(variable.clone()) });
                }
                VariableEffect::Ignored(warning) => self.warnings.push(warning),
                VariableEffect::Needs { config, reason } => needed.push((variable, config, reason)),
                VariableEffect::None => {}
            }
        }

        for (variable, config, reason) in needed {
            if self.get(&config).or(self.node_id().filter(|_| config.ends_with(".id"))).is_none() {
                let instead = variables::variable_name(&config);
                return Err(ClientError::failed(format!(
                    "{variable} cannot be used: {reason}; write {instead} instead"
                )));
            }
            self.warnings.push(format!("{variable} is ignored: {reason}"));
        }

        // If `listeners` is not set, Kafka's image listens on the advertised ports on all interfaces.
        if let Some(SettingOrigin::Variable(variable)) = self.find(ADVERTISED).map(|setting| setting.origin.clone()) {
            let listeners = items(self.get(ADVERTISED)).map(|item| match listener_address(item) {
                Some(address) => format!("{}://:{}", listener_name(item), address.port),
                None => item.to_owned(),
            });
            let value = listeners.collect::<Vec<_>>().join(",");
            if !value.is_empty() {
                self.derive(&variable, LISTENERS, &value);
            }
        }
        Ok(())
    }

    fn add_secret_files(&mut self, sources: &ContainerSources) -> Result<(), ClientError> {
        let has_tls = self.has_tls();
        for (variable, config) in STORE_FILES.into_iter().chain(PASSWORD_FILES) {
            let Some(file) = sources.variable(variable) else { continue };
            let path = sources.secrets.join(file);
            let value = if PASSWORD_FILES.contains(&(variable, config)) {
                read_text(&RealFs, &path, FILE_BYTES_MAX).map(|text| text.trim().to_owned()).ok()
            } else {
                RealFs.exists(&path).unwrap_or(false).then(|| path.display().to_string())
            };
            // The message omits the file name, because users mistakenly put the password itself into *_CREDENTIALS.
            let problem = format!("names no file in {} that user {} can read", sources.secrets.display(), user_id());
            let origin = SettingOrigin::Variable(variable.to_owned());
            match value {
                Some(value) => self.put(Setting { name: config.to_owned(), value, origin }),
                None if has_tls => return Err(ClientError::failed(format!("{variable} {problem}"))),
                None => self.warnings.push(format!("{variable} is ignored: it {problem}")),
            }
        }
        Ok(())
    }

    /// Returns the names of this node's listeners and of the controller listeners, in lower case.
    pub fn listener_names(&self) -> Vec<String> {
        let names = items(self.get(LISTENERS)).map(listener_name).chain(self.controller_listener_names());
        names.map(str::to_ascii_lowercase).collect()
    }

    /// Returns the security protocol of `listener` in upper case. For a listener that is not in the protocol map, that
    /// is its own name.
    pub fn protocol_of(&self, listener: &str) -> String {
        let mut map = items(self.get(PROTOCOL_MAP)).filter_map(|item| item.split_once(':'));
        let mapped = map.find(|(name, _)| name.trim().eq_ignore_ascii_case(listener));
        mapped.map_or(listener, |(_, protocol)| protocol.trim()).to_ascii_uppercase()
    }

    pub fn has_tls(&self) -> bool {
        self.listener_names().iter().any(|name| self.protocol_of(name).ends_with("SSL"))
    }

    fn add_defaults(&mut self, sources: &ContainerSources) {
        if self.find(METRICS_LISTENER).is_none() {
            self.set(METRICS_LISTENER, METRICS_ADDRESS);
        }
        // The image is open, as Kafka's is. Elsewhere each role keeps its own default, which is loopback.
        let is_open = sources.is_image || self.get(LISTENERS).or(self.get(ADVERTISED)).is_some();
        if [ROLES, VOTERS, BOOTSTRAP_SERVERS].iter().all(|name| self.get(name).is_none()) {
            self.add_single_node(is_open);
        }
        if is_open {
            self.add_listeners();
        }
        zookeeper::replace_authorizer(self);
    }

    /// Adds the settings that make this node a single-node cluster. Kafka's image does that only if it is given no
    /// config at all.
    fn add_single_node(&mut self, is_open: bool) {
        self.is_single = true;
        self.set(ROLES, "broker,controller");
        if self.node_id().is_none() {
            self.set("node.id", "1");
        }
        if !is_open {
            return self.set(VOTERS, &format!("{}@127.0.0.1:9093", self.node_id().unwrap_or_default()));
        }
        if self.get(LISTENERS).is_none() {
            self.set(LISTENERS, OPEN_LISTENER);
            self.set_if_unset(ADVERTISED, "PLAINTEXT://localhost:9092");
        }
        let own = items(self.get(LISTENERS)).find(|item| self.is_of_controllers(item)).and_then(listener_address);
        let address = dialed(own.unwrap_or_else(|| self.add_listener_of_single_controller()));
        self.set(VOTERS, &format!("{}@{address}", self.node_id().unwrap_or_default()));
    }

    /// Adds a controller listener on the first unused port from 9093, and returns its address. It has no
    /// authentication, so it binds to loopback if any other listener is secured.
    fn add_listener_of_single_controller(&mut self) -> HostPort {
        let listeners = self.get(LISTENERS).unwrap_or_default().to_owned();
        let taken: Vec<u16> =
            items(Some(&listeners)).filter_map(listener_address).map(|address| address.port).collect();
        let is_secured = items(Some(&listeners)).any(|item| self.protocol_of(listener_name(item)) != "PLAINTEXT");
        let host = if is_secured { "127.0.0.1" } else { "" };
        let port = (9093..u16::MAX).find(|port| !taken.contains(port)).unwrap_or_default();
        let address = HostPort { host: host.to_owned(), port };
        let name = self.controller_listener_names().next().unwrap_or_default().to_owned();
        self.set(LISTENERS, &format!("{listeners},{name}://{address}"));
        self.private_listener = is_secured.then_some(name);
        address
    }

    /// Adds the listener of each role that has none. A controller's has the port of this node's entry in the voters.
    fn add_listeners(&mut self) {
        if self.has_role("broker") {
            self.set_if_unset(LISTENERS, OPEN_LISTENER);
        }
        let mut listeners = Vec::from_iter(items(self.get(LISTENERS)).map(str::to_owned));
        if !self.has_role("controller") || listeners.iter().any(|item| self.is_of_controllers(item)) {
            return;
        }
        let Some(own) = self.own_voter() else { return };
        let name = self.controller_listener_names().next().unwrap_or_default();
        // A dedicated controller without listeners binds its own address, also outside the image.
        let host = if self.has_role("broker") { String::new() } else { own.address.host };
        listeners.push(format!("{name}://{}", HostPort::text(&host, own.address.port)));
        self.set(LISTENERS, &listeners.join(","));
    }

    /// Returns this node's entry in `controller.quorum.voters`.
    pub fn own_voter(&self) -> Option<Voter> {
        let is_own = |voter: &Voter| Some(voter.id.to_string().as_str()) == self.node_id();
        items(self.get(VOTERS)).filter_map(|item| item.parse().ok()).find(is_own)
    }
}

/// Splits a comma-separated list into its trimmed, non-empty items.
pub fn items(list: Option<&str>) -> impl Iterator<Item = &str> {
    list.unwrap_or_default().split(',').map(str::trim).filter(|item| !item.is_empty())
}

pub fn listener_name(listener: &str) -> &str {
    listener.split_once("://").map_or(listener, |(name, _)| name)
}

pub fn listener_address(listener: &str) -> Option<HostPort> {
    listener.split_once("://")?.1.parse().ok()
}

/// Returns the address at which this container reaches one of its own listeners: a wildcard host becomes loopback.
pub fn dialed(address: HostPort) -> HostPort {
    let host = match address.host.as_str() {
        "" | "0.0.0.0" => "127.0.0.1",
        "::" => "::1",
        host => host,
    };
    HostPort { host: host.to_owned(), port: address.port }
}

pub fn user_id() -> u32 {
    rustix::process::geteuid().as_raw()
}
