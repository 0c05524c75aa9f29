//! Apache Kafka itself, as Maven delivers it: its command-line tools, and nodes whose answers are compared with ours.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_common::security::{NodeKind, NodeName};
use rustix::process::Signal;

use crate::cluster::{format_storage, free_port, random_uuid};
use crate::java::{class_path, java};
use crate::process::{Process, ProcessOutput, run, run_ok};
use crate::secure::{Secured, Security};
use crate::{Client, wait_for};

/// How long a tool may take. It is a Java program that starts cold.
const TOOL_LIMIT: Duration = Duration::from_secs(60);
/// A node that was killed also waits for the end of its former session.
const START_LIMIT: Duration = Duration::from_secs(120);
const STOP_LIMIT: Duration = Duration::from_secs(60);
const SINGLE_BROKER: &str = "offsets.topic.replication.factor=1\noffsets.topic.num.partitions=3\n\
    group.initial.rebalance.delay.ms=0\ntransaction.state.log.replication.factor=1\ntransaction.state.log.min.isr=1\n";

/// The Java property with the URLs from which Kafka may read the keys and tokens of OAUTHBEARER.
pub const ALLOWED_URLS: &str = "org.apache.kafka.sasl.oauthbearer.allowed.urls";

/// Kafka's tools, run as its scripts run them.
#[derive(Debug)]
pub struct KafkaTools {
    class_path: String,
    /// Of the virtual machine.
    option: Option<String>,
    /// As `1G`. `None`: a small one.
    pub heap: Option<&'static str>,
}

impl KafkaTools {
    /// `None`, reported as skipped, on a machine without Java.
    pub fn new() -> Option<Self> {
        class_path("kafka").map(|class_path| Self { class_path, option: None, heap: None })
    }

    /// As [`Self::new`], of a release in `interop/kafka-old`.
    pub fn of_release(release: &str) -> Option<Self> {
        class_path(&format!("kafka-old/{release}")).map(|class_path| Self { class_path, option: None, heap: None })
    }

    /// Adds an option of the virtual machine, as `KAFKA_OPTS` does for Kafka's scripts.
    pub fn with_option(self, option: &str) -> Self {
        Self { option: Some(option.to_owned()), ..self }
    }

    /// The command behind one of Kafka's scripts, as `org.apache.kafka.tools.TopicCommand` is behind `kafka-topics.sh`.
    pub fn command(&self, class: &str, arguments: &[&str]) -> Command {
        let mut command = java(&self.class_path, class, arguments);
        // Only this variable overrides the command line.
        command.envs(self.heap.map(|heap| ("_JAVA_OPTIONS", format!("-Xmx{heap}"))));
        command.envs(self.option.iter().map(|option| ("JAVA_TOOL_OPTIONS", option)));
        command
    }

    /// Runs it and fails unless it succeeds. What it printed.
    pub fn ok(&self, class: &str, arguments: &[&str]) -> anyhow::Result<String> {
        run_ok(self.command(class, arguments), TOOL_LIMIT)
    }

    /// Runs it to its end, successful or not.
    pub fn run(&self, class: &str, arguments: &[&str]) -> anyhow::Result<ProcessOutput> {
        run(self.command(class, arguments), TOOL_LIMIT)
    }

    /// Runs it with `input` on its standard input.
    pub fn ok_with_input(&self, class: &str, arguments: &[&str], input: &str) -> anyhow::Result<String> {
        let file = tempfile::NamedTempFile::new()?;
        fs::write(file.path(), input)?;
        // Through a shell, as the harness gives its children no standard input.
        let inner = self.command(class, arguments);
        let mut command = Command::new("sh");
        command.args(["-c", "exec \"$@\" < \"$0\""]).arg(file.path()).arg(inner.get_program()).args(inner.get_args());
        run_ok(command, TOOL_LIMIT)
    }
}

/// A node of Apache Kafka, broker and controller in one, to compare answers with.
#[derive(Debug)]
pub struct KafkaNode {
    process: Process,
    _zookeeper: Option<Process>,
    pub bootstrap: String,
    dir: tempfile::TempDir,
    pub cluster_id: String,
    controller: u16,
    secured: Option<Secured>,
}

impl KafkaNode {
    /// Starts a fresh one; `properties` are added to its `server.properties`.
    ///
    /// # Errors
    /// When it does not serve in time; its log is in the text.
    pub fn start(tools: &KafkaTools, properties: &[(&str, &str)]) -> anyhow::Result<Self> {
        Self::start_with(tools, None, properties, false)
    }

    /// Starts one that was formatted with `--standalone`, so that its quorum can change.
    ///
    /// # Errors
    /// When it does not serve in time; its log is in the text.
    pub fn start_standalone(tools: &KafkaTools) -> anyhow::Result<Self> {
        Self::start_with(tools, None, &[], true)
    }

    pub fn controller_address(&self) -> String {
        format!("127.0.0.1:{}", self.controller)
    }

    /// As [`Self::start`], with the listeners and users of a `Security::beside_plaintext`.
    ///
    /// # Errors
    /// When it does not serve in time; its log is in the text.
    pub fn start_secured(tools: &KafkaTools, security: Security, properties: &[(&str, &str)]) -> anyhow::Result<Self> {
        Self::start_with(tools, Some(security), properties, false)
    }

    /// # Panics
    /// If the node was not started by [`Self::start_secured`].
    pub fn secured(&self) -> &Secured {
        self.secured.as_ref().expect("the node was started with KafkaNode::start_secured")
    }

    fn start_with(
        tools: &KafkaTools,
        security: Option<Security>,
        properties: &[(&str, &str)],
        is_standalone: bool,
    ) -> anyhow::Result<Self> {
        let dir = tempfile::Builder::new().prefix("apache-kafka-").tempdir()?;
        let port = free_port();
        let controller = free_port();
        let quorum = if is_standalone { "bootstrap.servers=" } else { "voters=1@" };
        let mut text = format!(
            "process.roles=broker,controller\nnode.id=1\ncontroller.quorum.{quorum}127.0.0.1:{controller}\n\
             controller.listener.names=CONTROLLER\n\
             listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT\n\
             listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller}\n\
             advertised.listeners=PLAINTEXT://127.0.0.1:{port}\nlog.dirs={}\n{SINGLE_BROKER}\
             share.coordinator.state.topic.replication.factor=1\nshare.coordinator.state.topic.min.isr=1\n",
            dir.path().join("data").display()
        );
        let bootstrap = format!("127.0.0.1:{port}");
        let mut secured =
            security.map(|security| Secured::create(security, &dir.path().join("security"))).transpose()?;
        if let Some(secured) = &mut secured {
            secured.add("broker-1", NodeName { kind: NodeKind::Broker, id: 1 }, &bootstrap, &bootstrap)?;
            let [bound, advertised] = secured.listeners(1);
            text +=
                &format!("listeners={bound},CONTROLLER://127.0.0.1:{controller}\nadvertised.listeners={advertised}\n");
            text += &secured.properties("broker-1", NodeKind::Broker);
        }
        for (name, value) in properties {
            text.push_str(&format!("{name}={value}\n"));
        }
        let config = dir.path().join("server.properties");
        fs::write(&config, text)?;
        let config = config.to_str().context("a path of UTF-8")?;
        let cluster_id = random_uuid()?;
        let users = secured.as_ref().map(Secured::format_arguments).unwrap_or_default();
        let mut arguments = vec!["format", "-t", &cluster_id, "-c", config];
        arguments.extend(users.iter().map(String::as_str));
        arguments.extend(is_standalone.then_some("--standalone"));
        tools.ok("kafka.tools.StorageTool", &arguments)?;
        let process = serve(tools, dir.path(), &bootstrap)?;
        Ok(Self { process, _zookeeper: None, bootstrap, dir, cluster_id, controller, secured })
    }

    /// Starts a broker of a release before 4.0, and its ZooKeeper.
    ///
    /// # Errors
    /// When it does not serve in time; its log is in the text.
    pub fn start_with_zookeeper(tools: &KafkaTools, properties: &[(&str, &str)]) -> anyhow::Result<Self> {
        let dir = tempfile::Builder::new().prefix("apache-kafka-").tempdir()?;
        let path = dir.path().display();
        let port = free_port();
        let config = format!("{path}/zookeeper.properties");
        let text = format!("dataDir={path}/zookeeper\nclientPortAddress=127.0.0.1\nclientPort={port}\n");
        fs::write(&config, text + "admin.enableServer=false\nforceSync=no\n")?;
        let command = tools.command("org.apache.zookeeper.server.ZooKeeperServerMain", &[&config]);
        let zookeeper = Process::start(command, &dir.path().join("zookeeper.log"))?;
        let bootstrap = format!("127.0.0.1:{}", free_port());
        let mut text = format!(
            "broker.id=1\nzookeeper.connect=127.0.0.1:{port}\nzookeeper.session.timeout.ms=60000\n\
             listeners=PLAINTEXT://{bootstrap}\nlog.dirs={path}/data\n{SINGLE_BROKER}"
        );
        text.extend(properties.iter().map(|(name, value)| format!("{name}={value}\n")));
        fs::write(dir.path().join("server.properties"), text)?;
        let process = serve(tools, dir.path(), &bootstrap)?;
        let cluster_id = Client::new(&bootstrap).metadata(None)?.cluster_id;
        Ok(Self { process, _zookeeper: Some(zookeeper), bootstrap, dir, cluster_id, controller: port, secured: None })
    }

    /// Starts a further broker with the properties and the security of this node, and waits for it.
    ///
    /// # Errors
    /// When it does not serve in time; its log is in the text.
    pub fn join_secured(&mut self, tools: &KafkaTools, id: i32) -> anyhow::Result<Self> {
        let dir = tempfile::Builder::new().prefix("apache-kafka-").tempdir()?;
        let bootstrap = format!("127.0.0.1:{}", free_port());
        let name = format!("broker-{id}");
        let secured = self.secured.as_mut().context("the node is not secured")?;
        secured.add(&name, NodeName { kind: NodeKind::Broker, id }, &bootstrap, &bootstrap)?;
        let [bound, advertised] = secured.listeners(id);
        let text = format!(
            "{}{}process.roles=broker\nnode.id={id}\nlisteners={bound}\nadvertised.listeners={advertised}\nlog.dirs={}\n",
            fs::read_to_string(self.dir.path().join("server.properties"))?,
            secured.properties(&name, NodeKind::Broker),
            dir.path().join("data").display()
        );
        let config = dir.path().join("server.properties");
        fs::write(&config, text)?;
        format_storage(&self.cluster_id, &config)?;
        let process = serve(tools, dir.path(), &bootstrap)?;
        let cluster_id = self.cluster_id.clone();
        Ok(Self { process, _zookeeper: None, bootstrap, dir, cluster_id, controller: self.controller, secured: None })
    }

    /// Starts a further broker of this node's cluster, with an id of its own, and does not wait for it.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn join(&self, tools: &KafkaTools, id: i32) -> anyhow::Result<Self> {
        let dir = tempfile::Builder::new().prefix("apache-kafka-").tempdir()?;
        let port = free_port();
        let controller = self.controller;
        let text = format!(
            "process.roles=broker\nnode.id={id}\ncontroller.quorum.voters=1@127.0.0.1:{controller}\n\
             controller.listener.names=CONTROLLER\n\
             listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT\n\
             listeners=PLAINTEXT://127.0.0.1:{port}\nadvertised.listeners=PLAINTEXT://127.0.0.1:{port}\n\
             log.dirs={}\n",
            dir.path().join("data").display()
        );
        let config = dir.path().join("server.properties");
        fs::write(&config, text)?;
        // As `odradek storage format` writes Kafka's layout, it spares a start of Java.
        format_storage(&self.cluster_id, &config)?;
        let mut command = tools.command("kafka.Kafka", &[config.to_str().context("a path of UTF-8")?]);
        command.stdin(Stdio::null());
        let process = Process::start(command, &dir.path().join("log"))?;
        let bootstrap = format!("127.0.0.1:{port}");
        let cluster_id = self.cluster_id.clone();
        Ok(Self { process, _zookeeper: None, bootstrap, dir, cluster_id, controller, secured: None })
    }

    /// Stops it in an orderly way: its leaderships go to others first.
    ///
    /// # Errors
    /// When it has not ended after a minute.
    pub fn stop(&mut self) -> anyhow::Result<()> {
        self.process.signal(Signal::TERM)?;
        self.process.wait(STOP_LIMIT)?;
        Ok(())
    }

    pub fn kill(&mut self) {
        self.process.kill();
    }

    /// Kills it if it runs, and starts it again.
    ///
    /// # Errors
    /// When it does not serve in time; its log is in the text.
    pub fn restart(&mut self, tools: &KafkaTools) -> anyhow::Result<()> {
        self.kill();
        self.process = serve(tools, self.dir.path(), &self.bootstrap)?;
        Ok(())
    }

    /// Its `log.dirs`.
    pub fn data(&self) -> std::path::PathBuf {
        self.dir.path().join("data")
    }

    pub fn log(&self) -> &Path {
        self.process.log()
    }
}

/// Starts the node of a directory, and waits until it serves.
fn serve(tools: &KafkaTools, dir: &Path, bootstrap: &str) -> anyhow::Result<Process> {
    let config = dir.join("server.properties");
    let mut command = tools.command("kafka.Kafka", &[config.to_str().context("a path of UTF-8")?]);
    let text = fs::read_to_string(&config)?;
    if let Some(url) = text.lines().find_map(|line| line.strip_prefix("sasl.oauthbearer.jwks.endpoint.url=")) {
        command.env("JAVA_TOOL_OPTIONS", format!("-D{ALLOWED_URLS}={url}"));
    }
    let mut process = Process::start(command, &dir.join("log"))?;
    let served = wait_for("Apache Kafka serves", START_LIMIT, || {
        ensure!(process.exited().is_none(), "it has ended");
        let known = Client::new(bootstrap).metadata(None);
        Ok(known.is_ok_and(|known| !known.brokers.is_empty()).then_some(()))
    });
    served.with_context(|| fs::read_to_string(dir.join("log")).unwrap_or_default())?;
    Ok(process)
}
