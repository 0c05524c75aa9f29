//! Selects the cluster that a command operates on.
//!
//! The sources are, in order of precedence: flags, the `ODRADEK_*` environment variables, the `BOOTSTRAP` and `ADMIN`
//! variables, the current profile, the file that `deploy/cluster` writes, and a running `odradek dev`. The first source
//! with an address supplies all addresses. Brokers from one source are never combined with controllers from another,
//! because they may belong to different clusters.
//!
//! Client settings named by a flag apply to the selected cluster. So do those named by `ODRADEK_COMMAND_CONFIG`, unless
//! flags select a cluster that has its own settings or that they are not meant for. Their `bootstrap.servers` ranks
//! last among the flags, or among the `ODRADEK_*` variables, depending on how they were named. Settings that belong to
//! another source apply only if that source has all the selected addresses, so that their password is not sent to
//! another cluster.

pub mod credentials;
pub mod dev_socket;
pub mod ownership;
pub mod profiles;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use odradek_common::config::HostPort;
use odradek_common::fs::Fs;

use crate::error::ClientError;
use crate::target::credentials::ClientSettings;
use crate::target::dev_socket::DevSocket;
use crate::target::profiles::ProfileStore;
use crate::text::input::read_text;

pub const FILE_BYTES_MAX: u64 = 64 * 1024;
/// The keys for the broker and controller addresses in profile files, which also work as environment variables.
const SHORT_NAMES: [&str; 2] = ["BOOTSTRAP", "ADMIN"];
/// The key for the path of the client settings in profile files.
const SETTINGS_NAME: &str = "COMMAND_CONFIG";

// The doc comments of the fields are the help texts of both binaries.
#[derive(Clone, Debug, clap::Args)]
pub struct ClusterOptions {
    /// Addresses of brokers. One is enough to find the whole cluster.
    #[arg(long, short, global = true, visible_alias = "bootstrap-server", aliases = ["bootstrap-servers", "broker-list"], value_name = "HOST:PORT,...")]
    pub bootstrap: Option<String>,
    /// Addresses of controllers, which answer even while no broker runs.
    #[arg(long, global = true, alias = "bootstrap-controller", value_name = "HOST:PORT,...")]
    pub admin: Option<String>,
    /// The cluster of this profile, instead of the one in use.
    #[arg(long, global = true, value_name = "PROFILE")]
    pub profile: Option<String>,
    /// A client.properties with the settings for TLS and SASL, in Java's or librdkafka's names.
    #[arg(long, global = true, aliases = ["producer.config", "consumer.config"], value_name = "FILE")]
    pub command_config: Option<PathBuf>,
    /// How long to wait for the cluster to respond: seconds, or a duration such as 2m.
    #[arg(long, global = true, value_name = "SECONDS", default_value = "15", value_parser = crate::text::units::seconds)]
    pub timeout: Duration,
}

impl ClusterOptions {
    /// Returns true if `--bootstrap`, `--admin` or `--profile` is given.
    pub fn names_cluster(&self) -> bool {
        self.admin.is_some() || self.bootstrap.is_some() || self.profile.is_some()
    }
}

/// The addresses of a cluster's brokers and controllers. Invariant: at least one list is not empty.
#[derive(Clone, Debug)]
pub struct ClusterAddresses {
    pub brokers: Vec<HostPort>,
    pub controllers: Vec<HostPort>,
    /// The path of the client settings that came with these addresses.
    pub command_config: Option<PathBuf>,
}

/// The cluster that a command operates on, with its client settings.
#[derive(Clone, Debug)]
pub struct ClusterTarget {
    pub addresses: ClusterAddresses,
    pub profile: Option<String>,
    /// A description of where the addresses came from, for messages.
    pub source: String,
    pub settings: Option<Arc<ClientSettings>>,
}

/// The sources other than flags from which a cluster can be selected.
struct ClusterSources<'a> {
    environment: &'a dyn Fn(&str) -> Option<String>,
    profiles: &'a ProfileStore<'a>,
    from: &'a Path,
}

impl ClusterAddresses {
    pub fn of_flags(options: &ClusterOptions) -> Result<Option<Self>, ClientError> {
        Self::parse(["--bootstrap", "--admin"], [options.bootstrap.clone(), options.admin.clone()])
    }

    /// Returns the addresses in the `bootstrap.servers` of client settings, if there are any.
    pub fn of_settings(settings: &ClientSettings) -> Result<Option<Self>, ClientError> {
        let source = format!("bootstrap.servers in {}", settings.path.display());
        Self::parse([&source; 2].map(String::as_str), [settings.bootstrap.clone(), None])
    }

    pub fn read(fs: &dyn Fs, path: &Path) -> Result<Self, ClientError> {
        Self::of_text(&read_text(fs, path, FILE_BYTES_MAX)?, path)
    }

    /// Parses `text`, the contents of the profile or env file at `path`.
    fn of_text(text: &str, path: &Path) -> Result<Self, ClientError> {
        let value = |name| {
            let value = text.lines().find_map(|line| line.trim().strip_prefix(name)?.trim_start().strip_prefix('='))?;
            let quoted = value.trim().strip_prefix('\'').and_then(|rest| rest.strip_suffix('\''));
            let value = quoted.unwrap_or_else(|| value.trim().trim_matches(['"', '\''])).replace(r"'\''", "'");
            Some(value).filter(|value| !value.is_empty())
        };
        let command_config = value(SETTINGS_NAME).map(|name| path.with_file_name("").join(name));
        let path = path.display().to_string();
        let addresses = Self::parse([&path; 2].map(String::as_str), SHORT_NAMES.map(value))?
            .ok_or_else(|| ClientError::usage(format!("{path} has no address; add a line BOOTSTRAP=HOST:PORT")))?;
        Ok(Self { command_config, ..addresses })
    }

    pub fn file_text(&self) -> String {
        let settings = self.command_config.as_ref().map(|path| crate::text::quote(&path.to_string_lossy()));
        let settings = settings.map(|path| format!("{SETTINGS_NAME}={path}\n")).unwrap_or_default();
        format!("BOOTSTRAP={}\nADMIN={}\n{settings}", joined(&self.brokers), joined(&self.controllers))
    }

    fn parse(sources: [&str; 2], [brokers, controllers]: [Option<String>; 2]) -> Result<Option<Self>, ClientError> {
        if brokers.is_none() && controllers.is_none() {
            return Ok(None);
        }
        let list = |text: Option<String>, source| text.map_or(Ok(Vec::new()), |text| parse(&text, source));
        let brokers = list(brokers, sources[0])?;
        let controllers = list(controllers, sources[1])?;
        Ok(Some(Self { brokers, controllers, command_config: None }))
    }

    fn includes(&self, other: &Self) -> bool {
        other.brokers.iter().all(|address| self.brokers.contains(address))
            && other.controllers.iter().all(|address| self.controllers.contains(address))
    }
}

impl ClusterSources<'_> {
    fn variable(&self, name: &str) -> Option<String> {
        (self.environment)(name).filter(|text| !text.trim().is_empty())
    }

    fn settings(&self, path: &Path) -> Result<Arc<ClientSettings>, ClientError> {
        ClientSettings::read(self.profiles.fs, path, self.environment).map(Arc::new)
    }

    fn profile(&self, name: String) -> Result<ClusterTarget, ClientError> {
        let target = ClusterTarget::unnamed(self.profiles.read(&name)?, &format!("profile {name}"));
        Ok(ClusterTarget { profile: Some(name), ..target })
    }

    fn of_flags(&self, options: &ClusterOptions) -> Result<Option<ClusterTarget>, ClientError> {
        match (ClusterAddresses::of_flags(options)?, options.profile.clone()) {
            (Some(_), Some(_)) => {
                Err(ClientError::usage("--profile names a cluster already; leave out --bootstrap and --admin"))
            }
            (Some(addresses), None) => Ok(Some(ClusterTarget::unnamed(addresses, "the command line"))),
            (None, name) => name.map(|name| self.profile(name)).transpose(),
        }
    }

    fn of_variables(&self) -> Result<Option<ClusterTarget>, ClientError> {
        let names = ["ODRADEK_BOOTSTRAP", "ODRADEK_ADMIN"];
        match (ClusterAddresses::parse(names, names.map(|name| self.variable(name)))?, self.variable("ODRADEK_PROFILE"))
        {
            (Some(_), Some(_)) => Err(ClientError::usage(
                "ODRADEK_PROFILE and ODRADEK_BOOTSTRAP or ODRADEK_ADMIN each name a cluster; unset one",
            )),
            (Some(addresses), None) => {
                Ok(Some(ClusterTarget::unnamed(addresses, "ODRADEK_BOOTSTRAP or ODRADEK_ADMIN")))
            }
            (None, name) => name.map(|name| self.profile(name)).transpose(),
        }
    }

    fn of_short_variables(&self) -> Result<Option<ClusterTarget>, ClientError> {
        let values = SHORT_NAMES.map(|name| self.variable(name).filter(|text| resembles_address(text)));
        let command_config = self.variable(SETTINGS_NAME).map(PathBuf::from);
        let addresses = ClusterAddresses::parse(SHORT_NAMES, values)?;
        Ok(addresses
            .map(|found| ClusterTarget::unnamed(ClusterAddresses { command_config, ..found }, "BOOTSTRAP or ADMIN")))
    }

    fn of_current_profile(&self) -> Result<Option<ClusterTarget>, ClientError> {
        self.profiles.current()?.map(|name| self.profile(name)).transpose()
    }

    fn of_directory(&self, on_foreign: fn(&Path)) -> Result<Option<ClusterTarget>, ClientError> {
        let Some(file) = ownership::nearest(self.from, "env", on_foreign) else { return Ok(None) };
        Ok(Some(ClusterTarget::unnamed(ClusterAddresses::read(self.profiles.fs, &file)?, &file.display().to_string())))
    }

    /// Returns the clusters of the `BOOTSTRAP` and `ADMIN` variables, the current profile and `.odradek/env`, in that
    /// order. `on_foreign` receives an `.odradek/env` that is skipped because another user owns it.
    fn standing(&self, on_foreign: fn(&Path)) -> impl Iterator<Item = Result<ClusterTarget, ClientError>> {
        let sources = [Self::of_short_variables, Self::of_current_profile];
        let of_directory = std::iter::once_with(move || self.of_directory(on_foreign));
        sources.into_iter().map(move |source| source(self)).chain(of_directory).filter_map(Result::transpose)
    }

    /// Selects the cluster when no flag names one, and attaches the explicitly named client `settings` to it.
    fn of_environment(&self, settings: Option<Arc<ClientSettings>>) -> Result<Option<ClusterTarget>, ClientError> {
        let mut target = self.of_variables()?;
        if let (None, Some(settings)) = (&target, &settings) {
            target = ClusterTarget::of_settings(settings)?;
        }
        let target = target.map(Ok).or_else(|| self.standing(ownership::warn_of_foreign).next()).transpose()?;
        let target =
            target.or_else(|| Some(ClusterTarget::unnamed(DevSocket::of(self.profiles).find()?, "`odradek dev`")));
        Ok(target.map(|target| ClusterTarget { settings, ..target }))
    }

    fn settings_of_variable(&self) -> Result<Option<Arc<ClientSettings>>, ClientError> {
        self.variable("ODRADEK_COMMAND_CONFIG").map(|path| self.settings(Path::new(&path))).transpose()
    }

    /// Returns the client settings from the environment if they are meant for the addresses `of`, which came from
    /// flags. Settings that are not tied to any cluster apply to all.
    fn settings_of_environment(&self, of: &ClusterAddresses) -> Result<Option<Arc<ClientSettings>>, ClientError> {
        let settings = self.settings_of_variable()?;
        let variables = self.of_variables().ok().flatten();
        let Some(settings) = settings else {
            let path =
                variables.filter(|known| known.addresses.includes(of)).and_then(|known| known.addresses.command_config);
            return path.map(|path| self.settings(&path)).transpose();
        };
        let own = ClusterAddresses::of_settings(&settings)?;
        let clusters: Vec<_> = own.into_iter().chain(variables.map(|known| known.addresses)).collect();
        Ok((clusters.is_empty() || clusters.iter().any(|known| known.includes(of))).then_some(settings))
    }

    /// Returns the client settings of the target's own source, or else of another source that includes its addresses.
    fn settings_for(&self, target: &ClusterTarget) -> Result<Option<Arc<ClientSettings>>, ClientError> {
        // A command that names its cluster has no use for a warning about a file that it would not have chosen.
        let same = self
            .standing(|_| {})
            .flatten()
            .map(|known| known.addresses)
            .filter(|known| known.includes(&target.addresses));
        let path =
            target.addresses.command_config.clone().or_else(|| same.filter_map(|known| known.command_config).next());
        path.map(|path| self.settings(&path)).transpose()
    }
}

impl ClusterTarget {
    /// Selects the cluster from the flags and all other sources. `.odradek/env` is searched for in `from` and its
    /// parent directories.
    pub fn choose(
        options: &ClusterOptions,
        environment: impl Fn(&str) -> Option<String>,
        profiles: &ProfileStore<'_>,
        from: &Path,
    ) -> Result<Self, ClientError> {
        let sources = ClusterSources { environment: &environment, profiles, from };
        let given = options.command_config.as_deref().map(|path| sources.settings(path)).transpose()?;
        let target = match (sources.of_flags(options)?, given) {
            (Some(target), None) if target.addresses.command_config.is_none() => {
                Some(Self { settings: sources.settings_of_environment(&target.addresses)?, ..target })
            }
            (Some(target), settings) => Some(Self { settings, ..target }),
            (None, Some(settings)) if settings.bootstrap.is_some() => Self::of_settings(&settings)?,
            (None, Some(settings)) => sources.of_environment(Some(settings))?,
            (None, None) => sources.of_environment(sources.settings_of_variable()?)?,
        };

        let target = target.ok_or_else(|| {
            ClientError::usage(
                "which cluster? Give the address of a broker (-b 127.0.0.1:9092), set ODRADEK_BOOTSTRAP, choose a profile \
                 with `odradek profile use NAME`, or start a cluster with `odradek dev` or `deploy/cluster up`",
            )
        })?;
        match target.settings {
            Some(_) => Ok(target),
            None => Ok(Self { settings: sources.settings_for(&target)?, ..target }),
        }
    }

    fn unnamed(addresses: ClusterAddresses, source: &str) -> Self {
        Self { addresses, profile: None, source: source.to_owned(), settings: None }
    }

    fn of_settings(settings: &Arc<ClientSettings>) -> Result<Option<Self>, ClientError> {
        let target = ClusterAddresses::of_settings(settings)?
            .map(|found| Self::unnamed(found, &settings.path.display().to_string()));
        Ok(target.map(|target| Self { settings: Some(settings.clone()), ..target }))
    }

    /// Returns a label such as `prod (kafka-1:9092)`, or just the address if there is no profile.
    pub fn label(&self) -> String {
        let first = self.addresses.brokers.first().or(self.addresses.controllers.first());
        let first = first.map(HostPort::to_string).unwrap_or_default();
        match &self.profile {
            Some(name) => format!("{name} ({first})"),
            None => first,
        }
    }
}

/// Returns true if the value of `BOOTSTRAP` or `ADMIN` looks like an address, since other programs use those variables
/// too, as in `ADMIN=alice`. A mistyped address still counts if a digit follows a colon and it does not start with
/// `http`. It causes an error, because skipping it would select another cluster.
fn resembles_address(text: &str) -> bool {
    let has_port = text.split(':').skip(1).any(|port| port.starts_with(|first: char| first.is_ascii_digit()));
    has_port && !text.starts_with("http") || parse(text, "").is_ok()
}

pub fn joined(addresses: &[HostPort]) -> String {
    addresses.iter().map(HostPort::to_string).collect::<Vec<_>>().join(",")
}

/// Strips a security protocol prefix such as `SSL://`, which Kafka's clients ignore too.
fn without_protocol(address: &str) -> &str {
    let is_protocol =
        |name: &str| ["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"].contains(&&*name.to_ascii_uppercase());
    address.split_once("://").filter(|(name, _)| is_protocol(name)).map_or(address, |(_, rest)| rest)
}

/// Parses a comma-separated list of addresses. `source` names the flag or file in error messages.
pub fn parse(text: &str, source: &str) -> Result<Vec<HostPort>, ClientError> {
    let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
    let parsed: Result<Vec<HostPort>, _> = items.map(|item| without_protocol(item).parse()).collect();
    match parsed {
        Ok(addresses) if addresses.is_empty() => Err(ClientError::usage(format!("{source}: no HOST:PORT is given"))),
        Ok(addresses) => match addresses.iter().find(|address| address.host.is_empty() || address.port == 0) {
            Some(address) => Err(ClientError::usage(format!("{source}: `{address}` is not HOST:PORT"))),
            None => Ok(addresses),
        },
        Err(problem) => Err(ClientError::usage(format!("{source}: {problem}"))),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use odradek_common::fs::RealFs;

    use super::*;

    const ENV_FILE: &str = ".odradek/env";

    #[derive(Parser)]
    struct Args {
        #[command(flatten)]
        options: ClusterOptions,
    }

    #[test]
    fn the_first_source_supplies_all_addresses() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let profiles = ProfileStore { fs: &RealFs, dir: Some(dir.path().join("config")) };
        let chosen = |flags: &str, variables: &str| {
            let args = Args::parse_from(format!("odradek {flags}").split_whitespace());
            let variable = |name: &str| {
                variables.split(' ').find_map(|pair| Some(pair.strip_prefix(name)?.strip_prefix('=')?.to_owned()))
            };
            match ClusterTarget::choose(&args.options, variable, &profiles, &dir.path().join("a/b")) {
                Ok(target) => {
                    format!("{}|{}", joined(&target.addresses.brokers), joined(&target.addresses.controllers))
                }
                Err(error) => error.message,
            }
        };
        assert!(chosen("", "").contains("deploy/cluster up"));
        let dev = ClusterAddresses::of_text("BOOTSTRAP=v:1\nADMIN=v:2", dir.path()).expect("valid");
        DevSocket::of(&profiles).announce(&dev).expect("announced");
        assert_eq!(chosen("", ""), "v:1|v:2");
        std::fs::create_dir(dir.path().join(".odradek")).expect("made");
        std::fs::write(dir.path().join(ENV_FILE), "\u{feff}BOOTSTRAP=x:1\r\nADMIN=c:1,d:2\r\n").expect("written");
        assert_eq!(chosen("", ""), "x:1|c:1,d:2");
        let prod = ClusterAddresses {
            brokers: parse("p:1", "").expect("valid"),
            controllers: Vec::new(),
            command_config: None,
        };
        profiles.write("prod", &prod).and_then(|()| profiles.set_current(Some("prod"))).expect("written");
        for (flags, variables, expected) in [
            ("", "", "p:1|"),
            ("", "ADMIN=alice BOOTSTRAP=1", "p:1|"),
            ("", "ADMIN=e:3", "|e:3"),
            ("", "ADMIN=e:3x", "ADMIN: `e:3x` has no port from 0 to 65535"),
            ("", "ADMIN=e:3 ODRADEK_BOOTSTRAP=n:1", "n:1|"),
            ("", "ADMIN=e:3 ODRADEK_PROFILE=prod", "p:1|"),
            ("", "ODRADEK_ADMIN=alice", "ODRADEK_ADMIN: `alice` is not HOST:PORT"),
            ("-b PLAINTEXT://f:4", "ADMIN=e:3 ODRADEK_ADMIN=e:3", "f:4|"),
            ("--admin f:4", "BOOTSTRAP=e:3", "|f:4"),
            ("--profile prod", "ODRADEK_ADMIN=e:3", "p:1|"),
            ("--profile prdo", "", "there is no profile prdo; did you mean prod?"),
            ("--admin :4", "", "--admin: `:4` is not HOST:PORT"),
            ("--admin ,", "", "--admin: no HOST:PORT is given"),
        ] {
            assert_eq!(chosen(flags, variables), expected, "{variables} {flags}");
        }
        profiles.delete("prod").expect("deleted");
        assert_eq!(chosen("", ""), "x:1|c:1,d:2");
    }

    #[test]
    fn credentials_go_only_to_their_own_cluster() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let profiles = ProfileStore { fs: &RealFs, dir: Some(dir.path().join("config")) };
        std::fs::create_dir(dir.path().join(".odradek")).expect("made");
        for (name, text) in [
            (ENV_FILE, "BOOTSTRAP=x:1,x:2\nADMIN=c:1\nCOMMAND_CONFIG=local\n"),
            (".odradek/local", "bootstrap.servers=x:1"),
            ("it's prod", ""),
            ("bound", "bootstrap.servers=SASL_SSL://b:1"),
            ("free", ""),
        ] {
            std::fs::write(dir.path().join(name), text).expect("written");
        }
        let brokers = parse("p:1", "").expect("valid");
        let prod =
            ClusterAddresses { brokers, controllers: Vec::new(), command_config: Some(dir.path().join("it's prod")) };
        profiles.write("prod", &prod).expect("written");
        for (flags, variables, expected) in [
            ("", "", "x:1,x:2 local"),
            ("-b x:2", "", "x:2 local"),
            ("-b x:2,y:1", "", "x:2,y:1 -"),
            ("-b x:2 --admin y:1", "", "x:2 -"),
            ("", "BOOTSTRAP=y:1", "y:1 -"),
            ("", "BOOTSTRAP=y:1 COMMAND_CONFIG=~free", "y:1 free"),
            ("--profile prod", "ODRADEK_COMMAND_CONFIG=~free", "p:1 it's prod"),
            ("-b y:1", "ODRADEK_PROFILE=prod", "y:1 -"),
            ("-b p:1", "ODRADEK_PROFILE=prod", "p:1 it's prod"),
            ("--command-config ~free", "", "x:1,x:2 free"),
            ("--command-config ~bound", "ODRADEK_BOOTSTRAP=y:1", "b:1 bound"),
            ("--command-config ~bound -b y:1", "", "y:1 bound"),
            ("", "ODRADEK_COMMAND_CONFIG=~bound", "b:1 bound"),
            ("-b y:1", "ODRADEK_COMMAND_CONFIG=~bound", "y:1 -"),
            ("-b y:1", "ODRADEK_COMMAND_CONFIG=~free", "y:1 free"),
            ("-b y:1", "ODRADEK_COMMAND_CONFIG=~free ODRADEK_BOOTSTRAP=z:1", "y:1 -"),
        ] {
            let placed = |word: &str| word.replace('~', &format!("{}/", dir.path().display()));
            let args = Args::parse_from(format!("odradek {flags}").split_whitespace().map(placed));
            let variable = |name: &str| {
                variables.split(' ').find_map(|pair| Some(placed(pair.strip_prefix(name)?.strip_prefix('=')?)))
            };
            let target = ClusterTarget::choose(&args.options, variable, &profiles, dir.path()).expect(flags);
            let file = target.settings.as_ref().and_then(|settings| settings.path.file_name()?.to_str());
            let chosen = format!("{} {}", joined(&target.addresses.brokers), file.unwrap_or("-"));
            assert_eq!(chosen, expected, "{variables} {flags}");
        }
    }
}
