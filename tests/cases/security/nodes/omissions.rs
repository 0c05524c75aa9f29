//! One missing line lets nobody in: the node refuses to start, or a stranger gets nothing from any of its ports.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use odradek_common::config::{ClientConfig, Properties, SecurityProtocol};
use odradek_common::security::NodeKind;
use odradek_node::connection::Connection;
use odradek_tests::cli::CliOutput;
use odradek_tests::cluster::{Role, free_port};
use odradek_tests::process::Process;
use odradek_tests::registry::RegistryClient;
use odradek_tests::{Cli, ensure_eq, http};
use odradek_wire::DescribeClusterRequest;
use serde_json::Value;

use super::*;

/// The configs that identify a node or make the case fast. Every other line of its file is removed in turn.
const KEPT: [&str; 6] =
    ["node.id", "process.roles", "controller.quorum.voters", "log.dirs", "odradek.metrics.listener", "odradek.fence."];
const PROBE_LIMIT: Duration = Duration::from_secs(5);
const WAIVER: &str = "odradek.controller.plaintext.enable=true";

/// A node with the addresses of its HTTP ports.
struct ProbedNode<'a> {
    cluster: &'a Cluster,
    node: &'a Node,
    metrics: String,
    registry: String,
}

impl ProbedNode<'_> {
    /// Returns the services that answer a caller with these settings. Each request needs no permission but a login, or
    /// one that the case's ACLs give to all users.
    fn served(&self, security: &ClientSecurity) -> BTreeSet<&'static str> {
        let at = |address: &str| TestCaller {
            address: address.parse().expect("an address"),
            security: security.clone(),
            header: None,
        };
        let own = at(&self.node.address);
        let answers = match self.node.role {
            Role::Controller => vec![
                ("gRPC", own.ask_once(ListBrokersRequest::default()).is_ok()),
                ("Kafka", describes_cluster(&own, NodeKind::Controller)),
            ],
            Role::Broker => {
                let internal = at(&self.cluster.secured().address(self.node.id, SecurityProtocol::Ssl));
                vec![
                    ("clients", describes_cluster(&own, NodeKind::Broker)),
                    ("internal", describes_cluster(&internal, NodeKind::Broker)),
                ]
            }
        };
        answers.into_iter().filter_map(|(service, is_served)| is_served.then_some(service)).collect()
    }

    /// Returns the HTTP services that answer, with or without TLS.
    fn served_by_http(&self, login: Option<(&str, &str)>) -> anyhow::Result<BTreeSet<&'static str>> {
        let mut served = BTreeSet::new();
        for (address, path) in [(&self.metrics, "/metrics"), (&self.registry, "/subjects")] {
            let plaintext = RegistryClient::new(address);
            for client in [plaintext.clone().trusting(&self.cluster.secured().authority_file())?, plaintext] {
                let client = login.map_or(client.clone(), |(user, password)| client.with_password(user, password));
                if matches!(client.call("GET", path, Value::Null), Ok((200, _))) {
                    served.insert(path);
                }
            }
        }
        Ok(served)
    }

    fn ensure_closed(&self) -> anyhow::Result<()> {
        let authority = self.cluster.secured().authority_file();
        let trust = format!("ssl.truststore.type=PEM\nssl.truststore.location={}", authority.display());
        let unsigned = "sasl.mechanism=OAUTHBEARER\nsasl.oauthbearer.config=principal=admin";
        for text in [
            String::new(),
            format!("security.protocol=SSL\n{trust}"),
            format!("security.protocol=SASL_SSL\n{trust}\n{unsigned}"),
            format!("security.protocol=SASL_PLAINTEXT\n{unsigned}"),
        ] {
            let (stranger, _) = ClientConfig::from_properties(&Properties::parse(&text, "stranger")?)?;
            let served = self.served(&stranger.security);
            ensure!(served.is_empty(), "{served:?} serves a client with {text:?}");
        }
        let served = self.served_by_http(None)?;
        ensure!(served.is_empty(), "{served:?} needs no login");
        Ok(())
    }

    /// Restarts the node with this file, and returns false if it refuses to start.
    fn restart_with(&self, config: &str) -> anyhow::Result<bool> {
        if self.node.is_running() {
            self.node.stop()?;
        }
        fs::write(self.node.config(), config)?;
        self.node.start()?;
        wait_for("a ready or a refused node", LIMIT, || {
            if !self.node.is_running() {
                return Ok(Some(false));
            }
            Ok((http::get(&self.metrics, "/ready", &[])?.status == 200).then_some(true))
        })
    }

    /// Proves that the probes would notice an open port.
    fn ensure_open_to_admin(&self) -> anyhow::Result<()> {
        let mut served = self.served_by_http(Some(("metrics", "scrape-secret")))?;
        served.extend(self.served_by_http(Some(("admin", &password("admin"))))?);
        for login in [Login::scram("admin"), Login::certificate("admin")] {
            served.extend(self.served(&self.cluster.secured().client_security(&login)?));
        }
        let expected: &[&str] = match self.node.role {
            Role::Controller => &["/metrics", "Kafka", "gRPC"],
            Role::Broker => &["/metrics", "/subjects", "clients", "internal"],
        };
        ensure!(served.iter().eq(expected), "the administrator reaches only {served:?}");
        Ok(())
    }
}

fn describes_cluster(caller: &TestCaller, kind: NodeKind) -> bool {
    let request = message!(DescribeClusterRequest { endpoint_type: kind.endpoint_type() });
    block_on(async {
        let world = caller.world().await;
        let HostPort { host, port } = &caller.address;
        let call = async { Connection::open(&world, host, *port, "probe", PROBE_LIMIT).await?.call(1, &request).await };
        matches!(world.timeout(PROBE_LIMIT, call).await, Ok(Ok(response)) if response.error_code == 0)
    })
}

fn config_name(line: &str) -> &str {
    line.split('=').next().unwrap_or_default()
}

#[test]
fn no_single_missing_line_of_a_secure_node_admits_a_stranger() {
    let spec = Spec::new(1, 1)
        .secured(Security::closed())
        .set("listener.name.controller.ssl.client.auth", "requested")
        .set("odradek.metrics.ssl.enable", true)
        .set("odradek.metrics.password", "scrape-secret");
    spec.run(|cluster| {
        allow(cluster, [("*", Operation::Alter, Resource::Cluster), ("*", Operation::Describe, Resource::Topic("*"))])?;
        for node in cluster.nodes() {
            let [metrics, registry] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
            let mut complete = fs::read_to_string(node.config())? + &format!("odradek.metrics.listener={metrics}\n");
            if node.role == Role::Broker {
                complete += &format!("odradek.registry.listener={registry}\n");
            }
            let probed = ProbedNode { cluster, node, metrics, registry };

            let names = BTreeSet::from_iter(complete.lines().map(config_name));
            let is_kept = |name: &str| KEPT.iter().any(|kept| name.starts_with(kept)) || name.contains("linger");
            for name in names.into_iter().filter(|name| !is_kept(name)) {
                let rest = Vec::from_iter(complete.lines().filter(|line| config_name(line) != name)).join("\n");
                let checked =
                    probed.restart_with(&rest).and_then(|runs| if runs { probed.ensure_closed() } else { Ok(()) });
                checked.with_context(|| format!("{} without {name}", node.name))?;
            }

            ensure!(probed.restart_with(&complete)?, "{} does not start with its complete file", node.name);
            wait_for("the administrator's access", LIMIT, || probed.ensure_open_to_admin().map(Some))?;
        }
        Ok(())
    });
}

/// Runs a node that is expected to exit at its start, and checks its message.
fn ensure_refused(node: &Node, words: &str) -> anyhow::Result<()> {
    CliOutput::of(node.command())?.expect(1, words).map(drop)
}

fn append(node: &Node, lines: &str) -> anyhow::Result<()> {
    Ok(fs::write(node.config(), fs::read_to_string(node.config())? + lines + "\n")?)
}

#[test]
fn brokers_with_sasl_and_an_open_controller_do_not_run_together() {
    Spec::new(1, 1).run(|cluster| {
        let [controller, broker] = ["controller-1", "broker-1"].map(|name| cluster.node(name));
        let open = fs::read_to_string(controller.config())?;
        let mut format = Cli::default().command("storage format --ignore-formatted --cluster-id");
        format.args([&cluster.cluster_id, "--add-scram", "SCRAM-SHA-256=[name=a,password=b]", "--config"]);
        format.arg(controller.config());
        CliOutput::of(format)?.expect(1, "the cluster is to have users")?;

        // The broker's own file shows the danger, and then the controller sees it in the registration.
        broker.stop()?;
        append(
            broker,
            "listener.security.protocol.map=PLAINTEXT:SASL_PLAINTEXT\nsasl.enabled.mechanisms=PLAIN\n\
             sasl.mechanism.inter.broker.protocol=PLAIN\nlistener.name.plaintext.plain.sasl.jaas.config=\
             org.apache.kafka.common.security.plain.PlainLoginModule required username=a password=b user_a=b;",
        )?;
        ensure_refused(broker, "has no credentials for the controllers")?;
        append(broker, WAIVER)?;
        ensure_refused(broker, "broker 1 authenticates its clients")?;

        controller.stop()?;
        append(controller, WAIVER)?;
        cluster.start_all()?;
        wait_for("the broker's registration", LIMIT, || {
            let plaintext = ClientSecurity::default();
            let caller = TestCaller { address: controller.address.parse()?, security: plaintext, header: None };
            let brokers = caller.ask_once(ListBrokersRequest::default())?.brokers;
            Ok(brokers.iter().any(|broker| broker.endpoint_protocols == ["SASL_PLAINTEXT"]).then_some(()))
        })?;

        controller.stop()?;
        fs::write(controller.config(), open)?;
        ensure_refused(controller, &format!("write {WAIVER} on all brokers and controllers"))
    });
}

#[test]
fn a_cluster_with_only_client_certificates_refuses_a_node_that_does_not_require_them() {
    let security = Security::closed().without_node_certificates().without_authorizer();
    Spec::new(1, 1).secured(security).run(|cluster| {
        // Leave the broker only its SSL listener, so that its endpoints do not show that it authenticates.
        let [controller, broker] = ["controller-1", "broker-1"].map(|name| cluster.node(name));
        let listener = format!("SSL://{}", cluster.secured().address(1, SecurityProtocol::Ssl));
        broker.stop()?;
        append(broker, &format!("listeners={listener}\nadvertised.listeners={listener}"))?;
        broker.start()?;
        wait_for("the broker's registration", LIMIT, || {
            let caller = TestCaller::certified(cluster, controller, "admin");
            let brokers = caller.ask_once(ListBrokersRequest::default())?.brokers;
            Ok(brokers.iter().any(|broker| broker.endpoint_protocols == ["SSL"] && !broker.fenced).then_some(()))
        })?;

        for (node, words) in [
            (broker, "write listener.name.ssl.ssl.client.auth=required"),
            (controller, "broker 1 authenticates its clients"),
        ] {
            node.stop()?;
            let complete = fs::read_to_string(node.config())?;
            let rest = Vec::from_iter(complete.lines().filter(|line| !line.contains("ssl.client.auth")));
            fs::write(node.config(), rest.join("\n"))?;
            ensure_refused(node, words)?;
            if node.role == Role::Broker {
                Cli::default().says(&format!("doctor --config {}", node.config().display()), 1, words)?;
            }
        }
        Ok(())
    });
}

/// Adds the files and directories below `dir` that other users may read or enter.
fn find_public(dir: &Path, found: &mut Vec<String>) -> anyhow::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        if metadata.permissions().mode() & 0o077 != 0 {
            found.push(entry.file_name().to_string_lossy().into_owned());
        }
        if metadata.is_dir() {
            find_public(&entry.path(), found)?;
        }
    }
    Ok(())
}

#[test]
fn a_broker_that_is_started_by_hand_has_a_directory_and_private_files() {
    Spec::new(1, 1).run(|cluster| {
        let broker = cluster.broker(1);
        let store = cluster.scratch("store")?;
        broker.stop()?;
        append(
            broker,
            &format!("remote.log.storage.system.enable=true\nodradek.remote.url=file://{}", store.display()),
        )?;
        fs::set_permissions(broker.data(), fs::Permissions::from_mode(0o755))?;

        let mut by_hand = Command::new("sh");
        let own = broker.command();
        by_hand.args(["-c", r#"umask 022 && exec "$@""#, "sh"]).arg(own.get_program()).args(own.get_args());
        let _process = Process::start(by_hand, &broker.dir.join("log"))?;
        wait_for("the topic", LIMIT, || cluster.cli().ok("topic create orders --if-not-exists").map(Some))?;
        wait_for("a log and an object", LIMIT, || {
            let has_object = fs::read_dir(store.join("owners"))?.next().is_some();
            Ok((has_object && fs::read_dir(broker.partition_dir("orders-0"))?.next().is_some()).then_some(()))
        })?;

        ensure_eq!(fs::metadata(broker.data())?.permissions().mode() & 0o777, 0o750);
        let mut public = Vec::new();
        find_public(&broker.partition_dir("orders-0"), &mut public)?;
        find_public(&store, &mut public)?;
        ensure!(public.is_empty(), "other users can read {public:?}");

        // A machine on which Kafka has run has the default directory already.
        if !Path::new("/tmp/kafka-logs").exists() {
            fs::write(broker.config(), fs::read_to_string(broker.config())?.replace("log.dirs=", "logs.dirs="))?;
            ensure_refused(broker, "log.dirs: is missing or misspelt")?;
            let format =
                format!("storage format --cluster-id {} --config {}", cluster.cluster_id, broker.config().display());
            Cli::default().says(&format, 1, "log.dirs: is missing or misspelt")?;
        }
        Ok(())
    });
}
