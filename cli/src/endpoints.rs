//! Chooses the cluster of a command.
//!
//! The sources are, in this order: flags, `ODRADEK_*` in the environment, `BOOTSTRAP` and `ADMIN` there, the profile in use, and the
//! file that `deploy/cluster` writes. The first source with an address supplies all addresses. Brokers from one source are never
//! combined with controllers from another, because they may belong to two clusters.

use std::path::Path;

use odradek_common::config::HostPort;
use odradek_common::fs::Fs;

use crate::args::GlobalArgs;
use crate::error::CliError;
use crate::input::read_text;
use crate::profiles::ProfileStore;

/// The file that `deploy/cluster` writes, relative to the repository.
const ENV_FILE: &str = ".odradek/env";
pub const FILE_BYTES_MAX: u64 = 64 * 1024;
/// The names of the brokers' and the controllers' addresses in files.
const SHORT_NAMES: [&str; 2] = ["BOOTSTRAP", "ADMIN"];

/// Invariant: at least one list has an address.
#[derive(Clone, Debug)]
pub struct ClusterAddresses {
    pub brokers: Vec<HostPort>,
    pub controllers: Vec<HostPort>,
}

/// The chosen cluster.
#[derive(Clone, Debug)]
pub struct ClusterTarget {
    pub addresses: ClusterAddresses,
    pub profile: Option<String>,
    /// The origin of the addresses, for messages.
    pub source: String,
}

impl ClusterAddresses {
    pub fn of_flags(global: &GlobalArgs) -> Result<Option<Self>, CliError> {
        Self::parse(["--bootstrap", "--admin"], [global.bootstrap.clone(), global.admin.clone()])
    }

    pub fn read(fs: &dyn Fs, path: &Path) -> Result<Self, CliError> {
        let text = read_text(fs, path, FILE_BYTES_MAX)?;
        let value = |name| {
            let value = text.lines().find_map(|line| line.trim().strip_prefix(name)?.trim_start().strip_prefix('='))?;
            Some(value.trim().trim_matches(['"', '\'']).to_owned()).filter(|value| !value.is_empty())
        };
        let path = path.display().to_string();
        Self::parse([&path; 2].map(String::as_str), SHORT_NAMES.map(value))?
            .ok_or_else(|| CliError::usage(format!("{path} has no address; add a line BOOTSTRAP=HOST:PORT")))
    }

    pub fn file_text(&self) -> String {
        format!("BOOTSTRAP={}\nADMIN={}\n", joined(&self.brokers), joined(&self.controllers))
    }

    fn parse(sources: [&str; 2], [brokers, controllers]: [Option<String>; 2]) -> Result<Option<Self>, CliError> {
        if brokers.is_none() && controllers.is_none() {
            return Ok(None);
        }
        let list = |text: Option<String>, source| text.map_or(Ok(Vec::new()), |text| parse(&text, source));
        Ok(Some(Self { brokers: list(brokers, sources[0])?, controllers: list(controllers, sources[1])? }))
    }
}

impl ClusterTarget {
    /// Reads the sources. `.odradek/env` is searched in `from` and above.
    pub fn choose(
        global: &GlobalArgs,
        environment: impl Fn(&str) -> Option<String>,
        profiles: &ProfileStore<'_>,
        from: &Path,
    ) -> Result<Self, CliError> {
        let variable = |name: &str| environment(name).filter(|text| !text.trim().is_empty());
        let unnamed = |addresses, source: &str| Ok(Self { addresses, profile: None, source: source.to_owned() });
        let named = |name: String| {
            Ok(Self { addresses: profiles.read(&name)?, source: format!("profile {name}"), profile: Some(name) })
        };
        match (ClusterAddresses::of_flags(global)?, global.profile.clone()) {
            (Some(_), Some(_)) => {
                return Err(CliError::usage("--profile names a cluster already; leave out --bootstrap and --admin"));
            }
            (Some(addresses), None) => return unnamed(addresses, "the command line"),
            (None, Some(name)) => return named(name),
            (None, None) => {}
        }
        let names = ["ODRADEK_BOOTSTRAP", "ODRADEK_ADMIN"];
        match (ClusterAddresses::parse(names, names.map(variable))?, variable("ODRADEK_PROFILE")) {
            (Some(_), Some(_)) => {
                let problem = "ODRADEK_PROFILE and ODRADEK_BOOTSTRAP or ODRADEK_ADMIN each name a cluster; unset one";
                return Err(CliError::usage(problem));
            }
            (Some(addresses), None) => return unnamed(addresses, "ODRADEK_BOOTSTRAP or ODRADEK_ADMIN"),
            (None, Some(name)) => return named(name),
            (None, None) => {}
        }
        let values = SHORT_NAMES.map(|name| variable(name).filter(|text| resembles_address(text)));
        if let Some(addresses) = ClusterAddresses::parse(SHORT_NAMES, values)? {
            return unnamed(addresses, "BOOTSTRAP or ADMIN");
        }
        if let Some(name) = profiles.current()? {
            return named(name);
        }
        let mut files = from.ancestors().map(|dir| dir.join(ENV_FILE));
        match files.find(|file| profiles.fs.exists(file).unwrap_or(false)) {
            Some(file) => unnamed(ClusterAddresses::read(profiles.fs, &file)?, &file.display().to_string()),
            None => Err(CliError::usage(
                "which cluster? Give the address of a broker (-b 127.0.0.1:9092), set ODRADEK_BOOTSTRAP, choose a profile \
                 with `odradek profile use NAME`, or start a cluster with `deploy/cluster up`",
            )),
        }
    }

    /// `prod (kafka-1:9092)`, or the address alone without a profile.
    pub fn label(&self) -> String {
        let first = self.addresses.brokers.first().or(self.addresses.controllers.first());
        let first = first.map(HostPort::to_string).unwrap_or_default();
        match &self.profile {
            Some(name) => format!("{name} ({first})"),
            None => first,
        }
    }
}

/// Other programs use the short names too, as in `ADMIN=alice`. A mistyped address is still an error: skipping it would choose
/// another cluster.
fn resembles_address(text: &str) -> bool {
    let has_port = text.split(':').skip(1).any(|port| port.starts_with(|first: char| first.is_ascii_digit()));
    has_port && !text.starts_with("http") || parse(text, "").is_ok()
}

pub fn joined(addresses: &[HostPort]) -> String {
    addresses.iter().map(HostPort::to_string).collect::<Vec<_>>().join(",")
}

fn parse(text: &str, source: &str) -> Result<Vec<HostPort>, CliError> {
    let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
    let parsed: Result<Vec<HostPort>, String> =
        items.map(|item| item.trim_start_matches("PLAINTEXT://").parse()).collect();
    match parsed {
        Ok(addresses) if addresses.is_empty() => Err(CliError::usage(format!("{source}: no HOST:PORT is given"))),
        Ok(addresses) => match addresses.iter().find(|address| address.host.is_empty() || address.port == 0) {
            Some(address) => Err(CliError::usage(format!("{source}: `{address}` is not HOST:PORT"))),
            None => Ok(addresses),
        },
        Err(problem) => Err(CliError::usage(format!("{source}: {problem}"))),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use odradek_common::fs::RealFs;

    use super::*;
    use crate::args::Args;

    #[test]
    fn the_first_source_supplies_all_addresses() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let profiles = ProfileStore { fs: &RealFs, dir: Some(dir.path().join("config")) };
        let chosen = |flags: &str, variables: &str| {
            let args = Args::parse_from(format!("odradek topic list {flags}").split_whitespace());
            let variable = |name: &str| {
                variables.split(' ').find_map(|pair| Some(pair.strip_prefix(name)?.strip_prefix('=')?.to_owned()))
            };
            match ClusterTarget::choose(&args.global, variable, &profiles, &dir.path().join("a/b")) {
                Ok(target) => {
                    format!("{}|{}", joined(&target.addresses.brokers), joined(&target.addresses.controllers))
                }
                Err(error) => error.message,
            }
        };
        assert!(chosen("", "").contains("deploy/cluster up"));
        std::fs::create_dir(dir.path().join(".odradek")).expect("made");
        std::fs::write(dir.path().join(ENV_FILE), "\u{feff}BOOTSTRAP=x:1\r\nADMIN=c:1,d:2\r\n").expect("written");
        assert_eq!(chosen("", ""), "x:1|c:1,d:2");
        let prod = ClusterAddresses { brokers: parse("p:1", "").expect("valid"), controllers: Vec::new() };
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
}
