//! The work beside a container's node: it publishes the node's address, creates the first topics, and announces the start.
//!
//! It reaches the node as any client does, and no failure here ends the node.

use std::io::{self, Read, Write};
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
use super::{ContainerSources, health, log};

/// Commands look for this file in their directory and above it. In the image it is a link into the container's /dev/shm.
const ADDRESS_FILE: &str = "/.odradek/env";
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);
/// A topic may need brokers that start later.
const CREATION_INTERVAL: Duration = Duration::from_secs(2);
const CREATION_TIMEOUT: Duration = Duration::from_secs(600);

/// Lets `odradek` find this node from anywhere in the container. Does nothing outside the image.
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
        // Without /dev/shm, commands ask for an address as they do elsewhere.
        let _ =
            std::fs::write(ADDRESS_FILE, ClusterAddresses { brokers, controllers, command_config: None }.file_text());
    }
}

/// Prefers a listener that needs no client settings, and then that of the brokers, whose advertised address a container reaches.
fn own_address(config: &BrokerConfig) -> Option<HostPort> {
    let listener = config.listeners.iter().min_by_key(|listener| {
        (listener.protocol.has_tls() || listener.protocol.has_sasl(), listener.name != config.inter_broker_listener)
    });
    listener.map(|listener| dialed(listener.address.clone()))
}

/// Returns when all is done, which is never if the broker does not become ready.
pub async fn run(world: &World, sources: &ContainerSources, broker: &Properties) {
    let Ok((config, _)) = BrokerConfig::from_properties(broker) else { return };
    let Some(address) = own_address(&config) else { return };
    let began = world.instant();
    while !health::is_ready(world, broker).await {
        world.sleep((world.instant().saturating_since(began) / 10).clamp(POLL_INTERVAL, POLL_INTERVAL_MAX)).await;
    }
    let mut missing = create_all(world, &address, topics::read(sources).0).await;
    announce(config.node_id.0);
    for (topic, reason) in &missing {
        let message = format!("topic {} of {} is not created yet: {reason}", topic.name, topics::TOPICS);
        log(&line(Level::WARN, "container.topic_missing", &message));
    }
    let deadline = world.instant() + CREATION_TIMEOUT;
    while !missing.is_empty() && world.instant() < deadline {
        world.sleep(CREATION_INTERVAL).await;
        missing = create_all(world, &address, missing.into_iter().map(|(topic, _)| topic).collect()).await;
    }
    for (topic, reason) in &missing {
        let message = format!("topic {} of {} cannot be created: {reason}", topic.name, topics::TOPICS);
        log(&line(Level::ERROR, "container.topic_missing", &message));
    }
}

/// Testcontainers' modules await one of these phrases. Some read only standard output, where Kafka logs, and no level hides it.
fn announce(node_id: i32) {
    let message = format!(
        "the broker is ready; in Kafka's words: Transitioning from RECOVERY to RUNNING, [KafkaServer id={node_id}] started \
         (kafka.server.KafkaServer), Kafka Server started"
    );
    let _ = io::stdout().write_all(line(Level::INFO, "container.ready", &message).as_bytes());
}

/// Returns the topics that are still missing, each with the reason.
async fn create_all(world: &World, address: &HostPort, topics: Vec<FirstTopic>) -> Vec<(FirstTopic, String)> {
    let mut missing = Vec::new();
    for topic in topics {
        match create(world, address, &topic).await {
            Ok(()) => {
                let message = format!("topic {} of {} exists", topic.name, topics::TOPICS);
                log(&line(Level::INFO, "container.topic_ready", &message));
            }
            Err(error) => missing.push((topic, error.to_string())),
        }
    }
    missing
}

/// Runs the command, which reads `ODRADEK_COMMAND_CONFIG` for a secured listener.
async fn create(world: &World, address: &HostPort, topic: &FirstTopic) -> io::Result<()> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["topic", "create", "--if-not-exists", "--timeout=10", "--bootstrap"]).arg(address.to_string());
    if let Some(settings) = std::env::var_os("ODRADEK_COMMAND_CONFIG").filter(|path| !path.is_empty()) {
        command.arg("--command-config").arg(settings);
    }
    command.args(&topic.flags).arg("--").arg(&topic.name).env_remove("RUST_LOG");
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
    let status = loop {
        match child.try_wait()? {
            Some(status) => break status,
            None => world.sleep(POLL_INTERVAL).await,
        }
    };
    if status.success() {
        return Ok(());
    }
    let mut reason = String::new();
    if let Some(mut stderr) = child.stderr.take() {
        stderr.read_to_string(&mut reason)?;
    }
    Err(io::Error::other(reason.trim().replace("odradek: ", "").replace('\n', "; ")))
}
