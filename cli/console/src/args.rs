//! The console's command-line arguments. The doc comments of the `clap` types are printed by `--help`, so they address
//! users.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use http::{HeaderName, Uri};
use odradek_client::error::ClientError;
use odradek_client::target::ClusterTarget;
use odradek_client::target::profiles::user_dirs;
use odradek_common::config::{HostPort, KeyStoreSettings, StoreFormat, TlsSettings};
use odradek_node::World;
use odradek_node::security::tls::TlsAcceptor;
use odradek_operations::Client;
use odradek_terminal::GlobalArgs;

/// Serves the web console of a cluster of Odradek or Apache Kafka.
#[derive(Parser)]
#[command(
    name = "odradek-console",
    version = odradek_node::version::text(),
    after_help = "\
The cluster is chosen as by `odradek`: flags, the environment, the profile in use, or the cluster of `deploy/cluster up`.
With a --command-config that has a password, users log in with their own cluster credentials, and have their own permissions.
If the file has odradek.login.issuer.url, they can also sign in at that identity provider.
Otherwise the console has no login: to share it, put it behind a proxy that authenticates.

Examples:
  odradek console -b kafka1:9092
  odradek console --profile prod --read-only --listen 0.0.0.0:9191 --allow-host ops-1.example.org
  odradek console --url https://ops.example.org/kafka --user-header X-Forwarded-User"
)]
pub struct ConsoleArgs {
    /// The cluster's name on pages and in alarms. Default: its profile, or its first address.
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub name: Option<String>,
    /// The directory for history and alarms. Default: one for each cluster in ~/.local/state/odradek/console.
    #[arg(long, global = true, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Refuse every change.
    #[arg(long)]
    pub read_only: bool,
    /// Write the log, with its audit lines, to this file instead of standard error. Five files of 10 MiB are kept.
    #[arg(long, value_name = "FILE")]
    pub log_file: Option<PathBuf>,
    #[command(flatten)]
    pub global: GlobalArgs,
    #[command(flatten)]
    pub web: WebArgs,
    #[command(flatten)]
    pub watch: crate::watch::WatchArgs,
    #[command(flatten)]
    pub history: crate::history::HistoryArgs,
    #[command(flatten)]
    pub messages: crate::pages::messages::MessagesArgs,
    #[command(subcommand)]
    pub command: Option<ConsoleCommand>,
}

#[derive(Subcommand)]
pub enum ConsoleCommand {
    /// Show and change the alarms of a console, whether it runs or not.
    #[command(subcommand, alias = "alarms")]
    Alarm(crate::alarms::AlarmCommand),
}

#[derive(clap::Args)]
#[command(next_help_heading = "Address and proxies")]
pub struct WebArgs {
    /// The address to listen on. Without a host, all of IPv4 and IPv6. Port 0 takes a free one.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:9191", value_parser = listen_address)]
    pub listen: HostPort,
    /// The address at which users open the console, if a proxy serves it. Allows its host, and sets the base path.
    #[arg(long, alias = "public-url", value_parser = public_url)]
    pub url: Option<PublicUrl>,
    /// The path below which all pages are, such as /kafka. A proxy may pass it on or remove it.
    #[arg(long, value_name = "PATH", value_parser = base_path)]
    base_path: Option<String>,
    /// A host name under which users reach the console, besides localhost and IP addresses. Can be repeated.
    #[arg(long, value_name = "HOST", value_delimiter = ',', value_parser = host_name)]
    pub allow_host: Vec<String>,
    /// The header in which a proxy names the user, for audit lines.
    #[arg(long, value_name = "HEADER")]
    pub user_header: Option<HeaderName>,
    /// The address of a proxy that may name the user, and the client's address in X-Forwarded-For. Can be repeated. Default: this
    /// machine's loopback addresses may name the user.
    #[arg(long, value_name = "IP", value_delimiter = ',')]
    pub trusted_proxy: Vec<IpAddr>,
    /// Serve HTTPS with the key and the certificates in this PEM file. A changed file is read again.
    #[arg(long, value_name = "FILE")]
    tls_store: Option<PathBuf>,
    /// Disable the login: every user has the permissions of --command-config.
    #[arg(long)]
    pub no_login: bool,
}

/// The URL at which users reach the console through a reverse proxy.
#[derive(Clone, Debug, PartialEq)]
pub struct PublicUrl {
    /// The scheme, host and any non-default port, such as `https://ops.example.org:8443`.
    pub origin: String,
    pub host: String,
    path: String,
}

impl ConsoleArgs {
    /// Parses the process's arguments. Exits on a usage error, and after `--help`.
    pub fn read() -> Self {
        let command = Self::command().mut_args(|arg| match arg.get_id().as_str() {
            "bootstrap" | "admin" | "profile" | "command_config" | "timeout" => arg.help_heading("Cluster"),
            "output" => arg.hide(true),
            _ => arg,
        });
        Self::from_arg_matches(&command.get_matches()).unwrap_or_else(|error| error.exit())
    }

    /// Returns the absolute path of the console's data directory.
    pub fn data_dir(&self, client: &Client) -> Result<PathBuf, ClientError> {
        if let Some(dir) = &self.dir {
            return Ok(std::path::absolute(dir)?);
        }
        let state = user_dirs().get_state_home();
        let state =
            state.ok_or_else(|| ClientError::usage("the console needs a directory; give --dir, or set HOME"))?;
        let name = default_name(&client.target()?);
        let name = name.replace(|letter: char| !letter.is_alphanumeric() && !"._-".contains(letter), "_");
        Ok(state.join("console").join(name))
    }
}

impl WebArgs {
    /// Returns true if browsers connect over HTTPS, either to the console or to its proxy.
    pub fn is_https(&self) -> bool {
        self.url.as_ref().map_or(self.tls_store.is_some(), |url| url.origin.starts_with("https:"))
    }

    pub async fn tls(&self, world: &World) -> Result<Option<TlsAcceptor>, ClientError> {
        let Some(path) = &self.tls_store else { return Ok(None) };
        let store =
            KeyStoreSettings::File { path: path.clone(), format: StoreFormat::Pem, password: None, key_password: None };
        let settings = TlsSettings { key_store: Some(store), ..Default::default() };
        let opened = TlsAcceptor::open(world, "console", &settings).await;
        opened.map(Some).map_err(|error| ClientError::usage(format!("--tls-store cannot be used: {error}")))
    }

    /// Returns the path prefix of all pages: either empty, or with a leading slash and no trailing slash. Fails if
    /// `--url` and `--base-path` disagree.
    pub fn base_path(&self) -> Result<String, ClientError> {
        let of_url = self.url.as_ref().map(|url| &url.path).filter(|path| !path.is_empty());
        match (of_url, &self.base_path) {
            (Some(one), Some(other)) if one != other => {
                Err(ClientError::usage(format!("--url has the path {one} already; leave out --base-path")))
            }
            (one, other) => Ok(one.or(other.as_ref()).cloned().unwrap_or_default()),
        }
    }
}

/// Returns the cluster's default name, which also names the data directory: the profile's name, or else the
/// lexicographically first address, so that the order of the addresses does not matter.
pub fn default_name(target: &ClusterTarget) -> String {
    let least = |addresses: &[HostPort]| addresses.iter().map(HostPort::to_string).min();
    let address = least(&target.addresses.brokers).or_else(|| least(&target.addresses.controllers));
    target.profile.clone().or(address).unwrap_or_default()
}

fn listen_address(text: &str) -> Result<HostPort, &'static str> {
    text.parse().map_err(|_| "it takes HOST:PORT: 127.0.0.1:9191 for this machine, or :9191 for all")
}

fn base_path(text: &str) -> Result<String, &'static str> {
    let is_plain = |part: &str| part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~@".contains(&byte));
    let parts = text.split('/').filter(|part| !part.is_empty());
    if parts.clone().all(|part| is_plain(part) && part != "." && part != "..") {
        Ok(parts.flat_map(|part| ["/", part]).collect())
    } else {
        Err("a path takes letters, digits and -._~@ between slashes, as /ops/kafka")
    }
}

fn public_url(text: &str) -> Result<PublicUrl, &'static str> {
    let problem = "it takes an address without user, query or fragment, as https://ops.example.org/kafka";
    let uri: Uri = text.parse().map_err(|_| problem)?;
    let (Some(scheme @ ("http" | "https")), Some(authority)) = (uri.scheme_str(), uri.authority()) else {
        return Err(problem);
    };
    if text.contains(['?', '#']) || authority.as_str().contains('@') || authority.host().is_empty() {
        return Err(problem);
    }
    let origin = format!("{scheme}://{authority}").to_ascii_lowercase();
    let origin = origin.strip_suffix(if scheme == "https" { ":443" } else { ":80" }).unwrap_or(&origin).to_owned();
    Ok(PublicUrl { origin, host: authority.host().to_ascii_lowercase(), path: base_path(uri.path())? })
}

fn host_name(text: &str) -> Result<String, &'static str> {
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte)) {
        Ok(text.to_ascii_lowercase())
    } else {
        Err("it takes a host name without scheme or port, as ops.example.org")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_flags_of_all_parts_fit_together() {
        ConsoleArgs::command().debug_assert();
    }

    #[test]
    fn the_base_path_comes_from_either_flag() {
        let base = |flags: &str| {
            let args = ConsoleArgs::try_parse_from(format!("console {flags}").split_whitespace()).ok()?;
            args.web.base_path().ok()
        };
        for (flags, expected) in [
            ("", Some("")),
            ("--base-path /", Some("")),
            ("--base-path kafka/", Some("/kafka")),
            ("--base-path //a//b", Some("/a/b")),
            ("--url https://Ops.example.org:443/a/", Some("/a")),
            ("--url http://h --base-path /a", Some("/a")),
            ("--url http://h/b --base-path /a", None),
            ("--url ops.example.org", None),
            ("--url http://user@h/", None),
            ("--base-path /a/../b", None),
            ("--base-path /a;b", None),
        ] {
            assert_eq!(base(flags).as_deref(), expected, "{flags}");
        }
        let origin = public_url("https://Ops.example.org:443/a").map(|url| url.origin);
        assert_eq!(origin.as_deref(), Ok("https://ops.example.org"));
    }
}
