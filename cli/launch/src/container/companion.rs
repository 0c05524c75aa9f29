//! Tasks that run alongside a container's node: publishing its address, applying the `ODRADEK_APPLY` file, creating the
//! initial topics, and announcing the start.
//!
//! They connect to the node as any client does, and their failure never stops the node.

use std::io::{self, Seek, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use odradek_client::target::ClusterAddresses;
use odradek_common::config::{BrokerConfig, ControllerConfig, HostPort, Properties};
use odradek_node::World;
use odradek_node::log::line;
use tracing::Level;

use super::settings::dialed;
use super::topics::{self, FirstTopic};
use super::{ContainerSources, file_in_memory, health, log};

/// The file from which `odradek` commands learn the node's address. They search their working directory and its
/// ancestors for it. In the image it is a symlink into the container's /dev/shm.
const ADDRESS_FILE: &str = "/.odradek/env";
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);
/// The interval between retries of a failed start step. Creating a topic may need brokers that start later.
const CREATION_INTERVAL: Duration = Duration::from_secs(2);
const CREATION_TIMEOUT: Duration = Duration::from_secs(600);
const NOT_APPLIED_EVENT: &str = "container.not_applied";
const TOPIC_MISSING_EVENT: &str = "container.topic_missing";

/// Writes the node's address to [`ADDRESS_FILE`], so that `odradek` commands find it from anywhere in the container.
/// Does nothing outside the image.
pub fn publish_address(controller: Option<&Properties>, broker: Option<&Properties>) {
    if !Path::new(ADDRESS_FILE).is_symlink() {
        return;
    }
    let broker = broker.and_then(|file| BrokerConfig::from_properties(file).ok());
    let brokers: Vec<HostPort> = broker.and_then(|(config, _)| own_address(&config)).into_iter().collect();
    let controller =
        controller.filter(|_| brokers.is_empty()).and_then(|file| ControllerConfig::from_properties(file).ok());
    let controllers: Vec<HostPort> =
        controller.map(|(config, _)| dialed(config.listener.address)).into_iter().collect();
    if !(brokers.is_empty() && controllers.is_empty()) {
        // Ignore a failure, such as a missing /dev/shm. Commands then need an explicit address, as they do outside a
        // container.
        let _ =
            std::fs::write(ADDRESS_FILE, ClusterAddresses { brokers, controllers, command_config: None }.file_text());
    }
}

/// Returns the address at which to reach this broker from inside its container. Prefers a listener without TLS or SASL,
/// and then the inter-broker listener, whose advertised address is reachable from a container.
fn own_address(config: &BrokerConfig) -> Option<HostPort> {
    let listener = config.listeners.iter().min_by_key(|listener| {
        (listener.protocol.has_tls() || listener.protocol.has_sasl(), listener.name != config.inter_broker_listener)
    });
    listener.map(|listener| dialed(listener.address.clone()))
}

/// Waits until the broker is ready, and then runs the start steps, retrying those that fail until a timeout. The wait
/// for the broker has no time limit.
pub async fn run(world: &World, sources: &ContainerSources, broker: &Properties) {
    let Ok((config, _)) = BrokerConfig::from_properties(broker) else { return };
    let Some(address) = own_address(&config) else { return };

    let began = world.instant();
    while !health::is_ready(world, broker).await {
        world.sleep((world.instant().saturating_since(began) / 10).clamp(POLL_INTERVAL, POLL_INTERVAL_MAX)).await;
    }

    let steps =
        StartStep::of_file(sources).into_iter().chain(topics::read(sources).0.into_iter().map(StartStep::of_topic));
    let mut failed = run_all(world, &address, steps.collect()).await;
    announce(config.node_id.0);
    for (step, reason) in &failed {
        step.report(Level::WARN, &format!("is not {} yet: {reason}", step.participle()));
    }

    let deadline = world.instant() + CREATION_TIMEOUT;
    while !failed.is_empty() && world.instant() < deadline {
        world.sleep(CREATION_INTERVAL).await;
        failed = run_all(world, &address, failed.into_iter().map(|(step, _)| step).collect()).await;
    }
    for (step, reason) in &failed {
        step.report(Level::ERROR, &format!("cannot be {}: {reason}", step.participle()));
    }
}

/// An `odradek` command that runs after the broker has started, and is retried until it succeeds or times out.
struct StartStep {
    subject: String,
    is_file: bool,
    arguments: Vec<String>,
}

impl StartStep {
    fn of_topic(FirstTopic { name, flags }: FirstTopic) -> Self {
        let words = ["topic", "create", "--if-not-exists", "--yes"].map(str::to_owned);
        let subject = format!("topic {name} of {}", topics::TOPICS);
        Self {
            subject,
            is_file: false,
            arguments: words.into_iter().chain(flags).chain(["--".to_owned(), name]).collect(),
        }
    }

    fn of_file(sources: &ContainerSources) -> Option<Self> {
        let file = sources.variable("ODRADEK_APPLY")?;
        let flags = sources.variable("ODRADEK_APPLY_FLAGS").unwrap_or_default().split_whitespace();
        let arguments = ["cluster", "apply"].into_iter().chain(flags).chain(["--", file]).map(str::to_owned).collect();
        Some(Self { subject: format!("{file} of ODRADEK_APPLY"), is_file: true, arguments })
    }

    fn participle(&self) -> &'static str {
        if self.is_file { "applied" } else { "created" }
    }

    fn report(&self, level: Level, state: &str) {
        let message = format!("{} {state}", self.subject);
        log(&match (self.is_file, level) {
            (true, Level::INFO) => line(Level::INFO, "container.applied", &message),
            (true, _) => line(level, NOT_APPLIED_EVENT, &message),
            (false, Level::INFO) => line(Level::INFO, "container.topic_ready", &message),
            (false, _) => line(level, TOPIC_MISSING_EVENT, &message),
        });
    }
}

/// Prints the phrases that Testcontainers' Kafka modules wait for. They go to standard output regardless of the log
/// level, because Kafka logs there and some modules read nothing else.
fn announce(node_id: i32) {
    let message = format!(
        "the broker is ready; in Kafka's words: Transitioning from RECOVERY to RUNNING, [KafkaServer id={node_id}] started \
         (kafka.server.KafkaServer), Kafka Server started"
    );
    let _ = io::stdout().write_all(line(Level::INFO, "container.ready", &message).as_bytes());
}

/// Runs each step once, and returns those that failed, each with the reason.
async fn run_all(world: &World, address: &HostPort, steps: Vec<StartStep>) -> Vec<(StartStep, String)> {
    let mut failed = Vec::new();
    for step in steps {
        match run_step(world, address, &step).await {
            Ok(()) => step.report(Level::INFO, if step.is_file { "is applied" } else { "exists" }),
            Err(error) => failed.push((step, error.to_string())),
        }
    }
    failed
}

/// Runs the step as a child process, passing it the client settings in `ODRADEK_COMMAND_CONFIG` for a secured listener.
async fn run_step(world: &World, address: &HostPort, step: &StartStep) -> io::Result<()> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["--timeout=10", "--bootstrap"]).arg(address.to_string());
    if let Some(settings) = std::env::var_os("ODRADEK_COMMAND_CONFIG").filter(|path| !path.is_empty()) {
        command.arg("--command-config").arg(settings);
    }
    command.args(&step.arguments).env_remove("RUST_LOG");

    // Collect standard error in an in-memory file. A pipe would fill up and block the child, because it is not read
    // until the end.
    let mut errors = file_in_memory("")?;
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(errors.try_clone()?).spawn()?;
    let status = loop {
        match child.try_wait()? {
            Some(status) => break status,
            None => world.sleep(POLL_INTERVAL).await,
        }
    };

    if status.success() {
        return Ok(());
    }
    errors.rewind()?;
    Err(io::Error::other(io::read_to_string(errors)?.trim().replace("odradek: ", "").replace('\n', "; ")))
}
