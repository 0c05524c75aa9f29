//! Apache Kafka's command-line tools. The image has a link to `odradek` under the name of each.
//!
//! Only the usual calls are supported. Any other option is refused with exit code 2, because ignoring it could change
//! what the call means. Standard output and exit codes follow Kafka 4.4, but rows are sorted where Kafka prints them in
//! the order of a hash table. `tests/cases/packages/image/calls.txt` compares the two.

mod acls;
mod cluster;
mod configs;
mod console;
mod groups;
mod node;
mod topics;

use std::ffi::OsString;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Arg, Args, CommandFactory, Parser};
use odradek_client::ClusterOptions;
use odradek_client::error::ClientError;
use odradek_client::text::input::read_text;
use odradek_common::config::Properties;
use odradek_common::fs::RealFs;
use odradek_operations::Client;
use odradek_terminal::output;

use super::settings::FILE_BYTES_MAX;

/// The release of Kafka whose output is reproduced.
const KAFKA_VERSION: &str = "4.4.0";
/// Kafka's tools wait this long for a broker, and setup steps rely on that.
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Parser)]
#[command(multicall = true)]
enum Tool {
    KafkaTopics(Connected<topics::TopicsArgs>),
    KafkaConfigs(Connected<configs::ConfigsArgs>),
    KafkaAcls(Connected<acls::AclsArgs>),
    KafkaConsumerGroups(Connected<groups::GroupsArgs>),
    KafkaConsoleProducer(Connected<console::TopicLinesArgs>),
    KafkaConsoleConsumer(Connected<console::ConsumerArgs>),
    KafkaBrokerApiVersions(ConnectionArgs),
    #[command(mut_arg("command_config", as_config))]
    KafkaCluster(Connected<cluster::ClusterArgs>),
    KafkaMetadataQuorum(Connected<cluster::QuorumArgs>),
    #[command(alias = "ub", mut_arg("command_config", as_config))]
    Cub(Connected<cluster::ReadyArgs>),
    #[command(subcommand)]
    KafkaStorage(node::StorageCommand),
    KafkaServerStart(node::ServerStartArgs),
}

#[derive(Args)]
struct Connected<T: Args> {
    #[command(flatten)]
    to: ConnectionArgs,
    #[command(flatten)]
    args: T,
}

#[derive(Args)]
struct ConnectionArgs {
    #[arg(long, short, visible_alias = "broker-list")]
    bootstrap_server: Option<String>,
    #[arg(long, visible_aliases = ["producer.config", "consumer.config"])]
    command_config: Option<PathBuf>,
    #[arg(long, visible_alias = "authorizer-properties")]
    zookeeper: Option<String>,
}

fn as_config(command_config: Arg) -> Arg {
    command_config.visible_alias("config").short('c')
}

impl ConnectionArgs {
    /// Without an address, the client finds the node of this container.
    fn options(&self) -> ClusterOptions {
        if self.zookeeper.is_some() && !Path::new("/.odradek/env").exists() {
            refuse("there is no ZooKeeper, so give --bootstrap-server");
        }
        let addresses = |list: &str| join(list.split(',').filter_map(|address| address.rsplit("://").next()), ",");
        let bootstrap = self.bootstrap_server.as_deref().map(addresses);
        let command_config = self.command_config.clone();
        ClusterOptions { bootstrap, admin: None, profile: None, command_config, timeout: TIMEOUT }
    }

    async fn client(&self) -> Result<Client, ClientError> {
        Client::new(self.options()).with_credentials().await
    }
}

/// Returns true if `program` is the path of one of Kafka's tools, with or without `.sh`.
pub fn is_tool(program: &Path) -> bool {
    program.file_stem().is_some_and(|name| Tool::command().find_subcommand(name).is_some())
}

/// Runs the tool that `line` begins with. Returns the arguments of the `odradek` command that does the rest, if any.
pub async fn run(line: &[OsString]) -> Result<Option<Vec<String>>, ClientError> {
    if line.iter().any(|word| word == "--version") {
        return output::verbatim(&format!("{KAFKA_VERSION}\n")).map(|()| None);
    }
    let text = match Tool::try_parse_from(line).unwrap_or_else(|error| error.exit()) {
        Tool::KafkaTopics(tool) => topics::run(&tool.to.client().await?, &tool.args).await?,
        Tool::KafkaConfigs(tool) => configs::run(&tool.to.client().await?, &tool.args).await?,
        Tool::KafkaAcls(tool) => acls::run(&mut tool.to.client().await?.brokers().await?, &tool.args).await?,
        Tool::KafkaConsumerGroups(tool) => groups::run(&tool.to.client().await?, &tool.args).await?,
        Tool::KafkaConsoleProducer(tool) => match console::produce(tool.to.options(), &tool.args)? {},
        Tool::KafkaConsoleConsumer(tool) => return console::consume(&tool.to.client().await?, &tool.args).await,
        Tool::KafkaBrokerApiVersions(to) => cluster::api_versions(&mut to.client().await?.brokers().await?).await?,
        Tool::KafkaCluster(tool) => {
            format!("Cluster ID: {}\n", cluster::id(&mut tool.to.client().await?.brokers().await?).await?)
        }
        Tool::KafkaMetadataQuorum(tool) => tool.args.run(&mut tool.to.client().await?.brokers().await?).await?,
        Tool::Cub(tool) => return Ok(Some(tool.args.command(tool.to.options()))),
        Tool::KafkaStorage(command) => return node::storage(command),
        Tool::KafkaServerStart(args) => return Err(node::start(&args)?.into()),
    };
    output::verbatim(&text).map(|()| None)
}

/// Ends the process as clap does for an unknown option.
fn refuse(reason: &str) -> ! {
    output::note(&format!("{reason}; only the usual calls of Kafka's tools work, and `odradek --help` lists others"));
    std::process::exit(2)
}

/// Parses a name that Kafka's tools would read as a regular expression, or `odradek` as a wildcard.
fn plain_name(text: &str) -> Result<String, &'static str> {
    let is_pattern = text.is_empty() || text.contains(|letter| r"[]*?\^$|(){}+,".contains(letter));
    if is_pattern { Err("it takes one name here, and no pattern") } else { Ok(text.to_owned()) }
}

/// Parses `NAME=VALUE`.
fn assignment(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("it takes NAME=VALUE")?;
    Ok((name.trim().to_owned(), value.to_owned()))
}

/// Returns the arguments of an `odradek` command on this cluster.
fn command(options: &ClusterOptions, words: impl IntoIterator<Item = String>) -> Vec<String> {
    let bootstrap = options.bootstrap.iter().map(|list| format!("--bootstrap={list}"));
    let file = options.command_config.iter().map(|path| format!("--command-config={}", path.display()));
    bootstrap.chain(file).chain([format!("--timeout={}", options.timeout.as_secs())]).chain(words).collect()
}

fn read_properties(path: &Path) -> Result<Properties, ClientError> {
    Properties::parse(&read_text(&RealFs, path, FILE_BYTES_MAX)?, &path.display().to_string()).map_err(crate::failed)
}

fn join(items: impl IntoIterator<Item = impl Display>, separator: &str) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(separator)
}

/// Formats a table. Each column has a heading and a minimum width, and each cell is padded and followed by `separator`.
/// A minimum width of 0 marks a last column that has neither padding nor a separator.
fn table(columns: &[(&str, usize)], rows: Vec<Vec<String>>, separator: char) -> String {
    let headings = columns.iter().map(|(heading, _)| (*heading).to_owned()).collect();
    let rows: Vec<Vec<String>> = [headings].into_iter().chain(rows).collect();
    let widest = |index: usize| rows.iter().map(|row| row[index].chars().count()).max().unwrap_or(0);
    let widths: Vec<Option<usize>> =
        columns.iter().enumerate().map(|(index, (_, min))| (*min > 0).then(|| widest(index).max(*min))).collect();

    let mut text = String::new();
    for row in &rows {
        for (cell, width) in row.iter().zip(&widths) {
            text += cell;
            if let Some(width) = width {
                text += &" ".repeat(width - cell.chars().count());
                text.push(separator);
            }
        }
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parses(line: &str) -> bool {
        Tool::try_parse_from(line.split(' ')).is_ok()
    }

    #[test]
    fn a_tool_is_recognised_by_the_name_of_its_link() {
        Tool::command().debug_assert();
        let programs = ["/opt/kafka/bin/kafka-topics.sh", "kafka-storage", "ub", "/usr/bin/odradek", "kafka"];
        assert_eq!(programs.map(|program| is_tool(Path::new(program))), [true, true, true, false, false]);
    }

    #[test]
    fn the_usual_calls_are_accepted() {
        for line in [
            "kafka-topics.sh --zookeeper z --create --topic t --partitions -1 --config a=b,c --if-not-exists",
            "kafka-configs --alter --entity-type brokers --entity-default --add-config a=1",
            "kafka-acls --authorizer-properties a=b --list",
            "kafka-consumer-groups --reset-offsets --group g --topic a --topic b:1 --shift-by -2 --execute",
            "kafka-console-producer --broker-list h:1 --topic t --producer.config f",
            "kafka-console-consumer --topic t --partition 0 --offset earliest --max-messages -1",
            "kafka-cluster cluster-id -b h:1 --config f",
            "kafka-metadata-quorum --bootstrap-server h:1 describe --status",
            "ub kafka-ready -b h:1 -c f 3 120",
            "kafka-storage format --ignore-formatted -t -id -c f",
            "kafka-server-start f --override a=1 --override b=2",
        ] {
            assert!(parses(line), "{line}");
        }
    }

    #[test]
    fn an_option_that_would_be_ignored_is_refused() {
        for line in [
            "kafka-topics --delete --topic t --partitions 1",
            "kafka-topics --alter --topic t --partitions 2 --config a=b",
            "kafka-topics --list --create --topic t",
            "kafka-configs --describe --topic t --add-config a=1",
            "kafka-configs --describe --entity-type topic --entity-name t",
            "kafka-acls --list --operation Read",
            "kafka-consumer-groups --delete --all-groups",
            "kafka-consumer-groups --describe --group g --to-earliest",
            "kafka-consumer-groups --reset-offsets --group g --all-topics",
            "kafka-console-consumer --topic t --offset 3",
            "kafka-storage format -t id --add-scram x",
        ] {
            assert!(!parses(line), "{line}");
        }
    }
}
