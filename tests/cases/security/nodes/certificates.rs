//! Three controllers with mutual TLS and node certificates.

use std::net::TcpStream;
use std::process::Command;

use odradek_common::security::{NodeKind, NodeName};
use odradek_node::Connection;
use odradek_proto::broker::broker_service_client::BrokerServiceClient;
use odradek_proto::raft::raft_service_client::RaftServiceClient;
use odradek_proto::{broker, raft};
use odradek_tests::cluster::repository;
use odradek_tests::ensure_eq;
use odradek_tests::install::install;
use odradek_tests::process::run_ok;
use odradek_tls::Holder;
use odradek_wire::describe_configs_request::DescribeConfigsResource;
use odradek_wire::incremental_alter_configs_request::AlterConfigsResource;
use odradek_wire::{DescribeClusterRequest, IncrementalAlterConfigsRequest};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::codegen::tokio_stream;

use super::*;

#[test]
fn nodes_speak_only_for_themselves_and_operators_log_in() {
    let spec = Spec::new(3, 1)
        .secured(Security::closed())
        .set("listener.name.controller.ssl.client.auth", "requested")
        .set("odradek.metrics.listener", "127.0.0.1:0")
        .set("odradek.metrics.ssl.enable", true)
        .set("odradek.metrics.ssl.client.auth", "requested")
        .set("odradek.metrics.password", "scrape-secret");
    spec.run(|cluster| {
        allow(
            cluster,
            [("alice", Operation::Describe, Resource::Cluster), ("bob", Operation::ClusterAction, Resource::Cluster)],
        )?;
        let active = cluster.active_controller()?;
        a_broker_speaks_only_for_itself(cluster, active)?;
        only_nodes_call_as_nodes(cluster, active)?;
        a_broker_is_no_controller(cluster)?;
        a_caller_needs_a_certificate_or_a_password(cluster, active)?;
        kafka_requests_are_authorised(cluster, active)?;
        python_logs_in(cluster)?;
        for node in [active, cluster.broker(1)] {
            metrics_need_a_proof_and_probes_none(cluster, node)?;
        }
        let standby = cluster.controllers().find(|node| node.id != active.id).context("a standby")?;
        a_renewed_certificate_needs_no_restart(cluster, standby)?;
        the_quorum_fails_over_beside_silent_connections(cluster, active, standby)
    });
}

/// The outcome of each call of the broker service in the name of this broker.
fn broker_calls(caller: &TestCaller, cluster_id: &str, id: i32) -> [Code; 9] {
    caller.on_channel(async |channel| {
        let mut client = BrokerServiceClient::new(channel);
        let heartbeat = message!(broker::LivenessRequest { broker_id: id });
        [
            code_of(client.register_broker(message!(broker::RegisterBrokerRequest { broker_id: id })).await),
            code_of(
                async { client.liveness(tokio_stream::iter([heartbeat])).await?.into_inner().message().await }.await,
            ),
            code_of(client.metadata(message!(broker::MetadataRequest { broker_id: id, cluster_id })).await),
            code_of(client.alter_partition(message!(broker::AlterPartitionRequest { broker_id: id })).await),
            code_of(client.assign_directories(message!(broker::AssignDirectoriesRequest { broker_id: id })).await),
            code_of(client.report_logs(message!(broker::ReportLogsRequest { broker_id: id })).await),
            code_of(client.commit_remote(message!(broker::CommitRemoteRequest { broker_id: id })).await),
            code_of(client.allocate_producer_ids(message!(broker::AllocateProducerIdsRequest { broker_id: id })).await),
            code_of(client.forward(message!(broker::ForwardRequest { broker_id: id })).await),
        ]
    })
}

fn a_broker_speaks_only_for_itself(cluster: &Cluster, controller: &Node) -> anyhow::Result<()> {
    cluster.secured().issue("stolen", &Holder::node(NodeName { kind: NodeKind::Broker, id: 7 }, &["127.0.0.1"]))?;
    let stolen = TestCaller::certified(cluster, controller, "stolen");
    assert_eq!(broker_calls(&stolen, &cluster.cluster_id, 1), [Code::PermissionDenied; 9]);
    let own = broker_calls(&stolen, &cluster.cluster_id, 7);
    ensure!(!own.contains(&Code::PermissionDenied) && own.contains(&Code::Ok), "{own:?}");
    ensure_eq!(code_of(stolen.ask(message!(FenceBrokerRequest { broker_id: 1, force: true }))), Code::PermissionDenied);
    wait_logged(controller, &["node.wrong_certificate", "certificate of broker 1", "broker:7", "peer=127.0.0.1"])
}

fn only_nodes_call_as_nodes(cluster: &Cluster, controller: &Node) -> anyhow::Result<()> {
    // Neither a super user nor CLUSTER_ACTION replaces a certificate.
    for user in ["admin", "bob"] {
        let calls = broker_calls(&TestCaller::certified(cluster, controller, user), &cluster.cluster_id, 1);
        assert_eq!(calls, [Code::PermissionDenied; 9], "{user}");
    }
    for (name, is_refused) in [("broker-1", true), ("admin", true), ("controller-1", false)] {
        let codes = TestCaller::certified(cluster, controller, name).on_channel(async |channel| {
            let mut client = RaftServiceClient::new(channel);
            let id = cluster.cluster_id.as_str();
            [
                code_of(client.append_entries(message!(raft::AppendEntriesRequest { cluster_id: id })).await),
                code_of(client.vote(message!(raft::VoteRequest { cluster_id: id })).await),
                code_of(client.install_snapshot(tokio_stream::empty()).await),
                code_of(client.transfer_leader(message!(raft::TransferLeaderRequest { cluster_id: id })).await),
            ]
        });
        assert_eq!(codes, [if is_refused { Code::PermissionDenied } else { Code::InvalidArgument }; 4], "{name}");
    }
    Ok(())
}

/// A controller whose voters name a broker's port finds a valid certificate there, of the wrong kind.
fn a_broker_is_no_controller(cluster: &Cluster) -> anyhow::Result<()> {
    let model = cluster.node("controller-1");
    let dir = cluster.scratch("misled")?;
    let own = format!("127.0.0.1:{}", odradek_tests::cluster::free_port());
    let impostor = cluster.secured().address(1, odradek_common::config::SecurityProtocol::Ssl);
    let lines = format!(
        "controller.quorum.voters=101@{own},102@{impostor}\nlisteners=CONTROLLER://{own}\nlog.dirs={}/data\n",
        dir.display()
    );
    let file = dir.join("server.properties");
    std::fs::write(&file, std::fs::read_to_string(model.config())? + &lines)?;
    odradek_tests::cluster::format_storage(&cluster.cluster_id, &file)?;
    let mut command = odradek_tests::cluster::program("odradek-controller");
    command.arg("--config").arg(&file);
    let misled = odradek_tests::process::Process::start(command, &dir.join("log"))?;
    wait_for("the refusal of the broker's certificate", LIMIT, || {
        let log = std::fs::read_to_string(misled.log())?;
        ensure!(
            log.lines().any(|line| line.contains("quorum.not_trusted") && line.contains("names no controller")),
            "{log}"
        );
        Ok(Some(()))
    })
}

fn a_caller_needs_a_certificate_or_a_password(cluster: &Cluster, controller: &Node) -> anyhow::Result<()> {
    let anonymous = || TestCaller::anonymous(cluster, controller);
    let quorum = |caller: TestCaller| caller.ask(QuorumStatusRequest::default());
    for (caller, expected) in [
        (anonymous(), Code::Unauthenticated),
        (anonymous().with_password("alice", &password("alice")), Code::Ok),
        (anonymous().with_password("alice", &password("bob")), Code::Unauthenticated),
        (anonymous().with_password("nobody", ""), Code::Unauthenticated),
        (TestCaller { header: Some("Bearer a".to_owned()), ..anonymous() }, Code::Unauthenticated),
        (TestCaller::new(cluster, controller, &Login::scram("alice")), Code::Ok),
        (TestCaller::certified(cluster, controller, "alice"), Code::Ok),
        (TestCaller::certified(cluster, controller, "carol"), Code::PermissionDenied),
        // A wrong password does not fall back on the certificate.
        (TestCaller::certified(cluster, controller, "admin").with_password("admin", "wrong"), Code::Unauthenticated),
    ] {
        let header = caller.header.clone();
        assert_eq!(code_of(quorum(caller)), expected, "{header:?}");
    }
    let wrong = quorum(TestCaller::new(cluster, controller, &Login::scram("alice").with_password("wrong")));
    ensure!(wrong.as_ref().err().and_then(grpc::refusal).is_some(), "{wrong:?}");

    let validity = odradek_tls::Validity::days(block_on(async { World::real().timestamp() }), 1);
    let forged = Holder::node(NodeName { kind: NodeKind::Controller, id: 101 }, &["127.0.0.1"]);
    let forged = odradek_tls::self_signed(&forged, odradek_tls::KeyKind::EcdsaP256, validity)?;
    std::fs::write(cluster.secured().key_store("forged"), forged.store_pem().expose())?;
    let forged = quorum(TestCaller::certified(cluster, controller, "forged"));
    ensure!(forged.as_ref().err().and_then(grpc::refusal).is_some(), "{forged:?}");
    wait_logged(controller, &["tls.handshake_failed", "peer=127.0.0.1:"])?;

    let plaintext = TestCaller { security: ClientSecurity::default(), ..anonymous() };
    ensure!(plaintext.ask_once(DescribeFeaturesRequest::default()).is_err());
    ensure!(!controller.log_text().contains("-secret"), "a password is in the log");
    Ok(())
}

fn kafka_requests_are_authorised(cluster: &Cluster, controller: &Node) -> anyhow::Result<()> {
    let codes = |caller: TestCaller| {
        block_on(async {
            let HostPort { host, port } = &caller.address;
            let id = controller.id.to_string();
            let mut connection = Connection::open(&caller.world().await, host, *port, "test", LIMIT).await?;
            let described = vec![message!(DescribeConfigsResource { resource_type: 8i8, resource_name: id.as_str() })];
            let described = message!(odradek_wire::DescribeConfigsRequest { resources: described });
            let altered = vec![message!(AlterConfigsResource { resource_type: 8i8, resource_name: id.as_str() })];
            let altered = message!(IncrementalAlterConfigsRequest { resources: altered });
            std::io::Result::Ok([
                connection.call(1, &message!(DescribeClusterRequest { endpoint_type: 2i8 })).await?.error_code,
                connection.call(4, &described).await?.results[0].error_code,
                connection.call(1, &altered).await?.responses[0].error_code,
            ])
        })
    };
    assert_eq!(codes(TestCaller::new(cluster, controller, &Login::scram("admin")))?, [0, 0, 0]);
    assert_eq!(codes(TestCaller::certified(cluster, controller, "alice"))?, [31, 31, 31]);
    assert_eq!(codes(TestCaller::certified(cluster, controller, "bob"))?, [31, 31, 0]);
    ensure!(codes(TestCaller::anonymous(cluster, controller)).is_err());
    wait_logged(controller, &["listener.unauthenticated", "without authenticating", "peer=127.0.0.1:"])
}

fn python_logs_in(cluster: &Cluster) -> anyhow::Result<()> {
    let Some(programs) = install("grpc") else { return Ok(()) };
    let installed = repository().join("target/interop/grpc");
    let mut python = Command::new(installed.join("bin/python"));
    python.arg(programs.join("with_password.py")).env("PYTHONPATH", installed.join("present"));
    python.arg(cluster.secured().authority_file()).args(cluster.controllers().map(|node| &node.address));
    run_ok(python, LIMIT * 2).map(drop)
}

fn metrics_need_a_proof_and_probes_none(cluster: &Cluster, node: &Node) -> anyhow::Result<()> {
    let log = node.log_text();
    let line = log.lines().rfind(|line| line.contains("metrics.listening")).context("a line of the log")?;
    let address = line.split_whitespace().find_map(|word| word.strip_prefix("address=")).context("an address")?;
    let address: HostPort = address.parse().map_err(anyhow::Error::msg)?;
    let get = |caller: &TestCaller, path: &str| {
        block_on(async {
            let world = caller.world().await;
            let mut socket = world.dialers.brokers.dial(&world, &address.host, address.port).await?.socket;
            let header = caller.header.as_ref().map(|value| format!("authorization: {value}\r\n")).unwrap_or_default();
            socket.write_all(format!("GET {path} HTTP/1.1\r\nhost: test\r\n{header}\r\n").as_bytes()).await?;
            let mut response = String::new();
            socket.read_to_string(&mut response).await?;
            anyhow::Ok(response)
        })
    };
    let tls = TestCaller::anonymous(cluster, node);
    let plaintext = TestCaller { security: ClientSecurity::default(), ..tls.clone() };
    for (caller, path, status) in [
        (tls.clone().with_password("metrics", "scrape-secret"), "/metrics", 200),
        (TestCaller::certified(cluster, node, "alice"), "/metrics", 200),
        (tls.clone().with_password("metrics", "scrape-secreT"), "/metrics", 401),
        (tls.clone(), "/metrics", 401),
        (plaintext.clone().with_password("metrics", "scrape-secret"), "/metrics", 403),
        (tls, "/live", 200),
        (plaintext, "/ready", 200),
    ] {
        let response = get(&caller, path)?;
        ensure!(response.starts_with(&format!("HTTP/1.1 {status}")), "{path} of {}: {response}", node.name);
        let listener = if node.id > 100 { "CONTROLLER" } else { "metrics" };
        let expiry = format!("odradek_tls_certificate_expiry_days{{listener=\"{listener}\",store=\"key\"}} 36");
        assert_eq!(response.contains(&expiry), path == "/metrics" && status == 200, "{response}");
    }
    Ok(())
}

/// A standby's table of unauthenticated connections is full when the other nodes have to connect to it.
fn the_quorum_fails_over_beside_silent_connections(
    cluster: &Cluster,
    active: &Node,
    standby: &Node,
) -> anyhow::Result<()> {
    let silent = (0..600).map(|_| TcpStream::connect(&standby.address)).collect::<Result<Vec<_>, _>>()?;
    wait_logged(standby, &["listener.unauthenticated", "too many connections"])?;
    active.kill()?;
    create_topic(cluster, |node| TestCaller::certified(cluster, node, "admin"), "after-failover")?;
    drop(silent);
    Ok(())
}

fn a_renewed_certificate_needs_no_restart(cluster: &Cluster, controller: &Node) -> anyhow::Result<()> {
    let caller = TestCaller::anonymous(cluster, controller);
    let serial = || {
        block_on(async {
            let world = caller.world().await;
            let HostPort { host, port } = &caller.address;
            let tls = world.dialers.controllers.tls().context("TLS")?;
            let socket = world.net.connect(host, *port).await?;
            let (_, peer) = tls.connect(&world, socket, host, LIMIT).await?;
            anyhow::Ok(peer.certificate.context("a certificate")?.serial.clone())
        })
    };
    let former = serial()?;
    let node = NodeName { kind: NodeKind::Controller, id: controller.id };
    cluster.secured().issue(&controller.name, &Holder::node(node, &["127.0.0.1", "localhost"]))?;
    wait_for("the new certificate", LIMIT, || Ok((serial()? != former).then_some(())))
}
