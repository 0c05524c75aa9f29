//! Certificates that other nodes would refuse, and the key store for dialing.

use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use odradek_common::config::{HostPort, SecurityProtocol};
use odradek_node::World;
use odradek_node::security::tls::TlsConnector;
use odradek_tests::cluster::Node;
use odradek_tests::real::block_on;
use odradek_tests::secure::{Login, Security};
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};
use odradek_tls::{Authority, Holder, Issued, KeyKind, Validity};

use super::{LIMIT, client, now, wait_logged};
use crate::commands::records::operator::Operator;
use crate::monitoring::metrics::scraped;

const DIALING_STORE: &str = "ssl.client.keystore.location";

fn holder(node: &str) -> anyhow::Result<Holder> {
    Ok(Holder::node(node.parse().map_err(anyhow::Error::msg)?, &["127.0.0.1", "localhost"]))
}

fn for_server(cluster: &Cluster, node: &str) -> anyhow::Result<Issued> {
    Ok(cluster.secured().authority().issue_for_server(&holder(node)?, Validity::days(now(), 90))?)
}

fn write(path: &Path, issued: &Issued) -> anyhow::Result<()> {
    Ok(fs::write(path, issued.store_pem().expose())?)
}

/// The days that the certificate at this address has left.
fn presented_days(cluster: &Cluster, address: &str) -> anyhow::Result<f64> {
    let secured = cluster.secured();
    let address: HostPort = address.parse().map_err(anyhow::Error::msg)?;
    block_on(async {
        let world = World::real();
        let settings = client(&secured.authority_file(), Some(secured.key_store("admin")));
        let peer = TlsConnector::load(&world, "test", &settings)?.probe(&world, &address, LIMIT).await?;
        Ok(peer.certificate.context("a certificate")?.days_left(now()).round())
    })
}

fn ensure_no_start(node: &Node, reason: &str) -> anyhow::Result<()> {
    node.start()?;
    ensure!(!node.wait_exit(LIMIT)?.success(), "{} has started, although: {reason}", node.name);
    let log = node.log_text();
    let failure = log.lines().rfind(|line| line.contains(" node.failed: ")).context("a failure")?;
    ensure!(failure.contains(reason), "{failure}");
    Ok(())
}

/// A shell whose `odradek` is the super user.
fn admin(cluster: &Cluster) -> anyhow::Result<Operator> {
    let operator = Operator::new("")?;
    let brokers = cluster.secured().bootstrap(SecurityProtocol::SaslSsl);
    let file = cluster.secured().client_properties(&Login::scram("admin"))?;
    operator.ok(&format!("odradek profile set own -b {brokers} --command-config '{}'", file.display()))?;
    operator.ok("odradek profile use own")?;
    Ok(operator)
}

#[test]
fn a_certificate_that_other_nodes_refuse_is_never_used() {
    let spec = Spec::new(1, 2).secured(Security::closed()).set("odradek.metrics.listener", "127.0.0.1:0");
    spec.set("listener.name.controller.ssl.client.auth", "requested").run(|cluster| {
        let operator = admin(cluster)?;
        reloads_keep_the_old_one(cluster, &operator).context("reload")?;
        starts_fail(cluster).context("start")?;
        a_second_store_dials(cluster, &operator).context("the key store for outgoing connections")
    });
}

fn reloads_keep_the_old_one(cluster: &Cluster, operator: &Operator) -> anyhow::Result<()> {
    let secured = cluster.secured();
    let controller = cluster.node("controller-1");
    let broker = cluster.broker(1);
    let good = fs::read(secured.key_store(&controller.name))?;
    for (node, name, listener, address) in [
        (broker, "broker:1", "listener=SSL", secured.address(1, SecurityProtocol::Ssl)),
        (controller, "controller:101", "listener=CONTROLLER", controller.address.clone()),
    ] {
        write(&secured.key_store(&node.name), &for_server(cluster, name)?)?;
        wait_logged(node, &[" tls.store_unusable: ", listener, "clientAuth", DIALING_STORE])?;
        ensure_eq!(presented_days(cluster, &address)?, 365.0);
    }
    for node in ["broker 1", "controller 101"] {
        wait_for(&format!("a finding of {node}"), LIMIT, || {
            operator.ok(&format!("{{ odradek status -o json || true; }} | grep -i '{node}.*clientAuth'")).map(Some)
        })?;
    }
    let file = cluster.scratch("set")?.join("next.pem");
    write(&file, &for_server(cluster, "broker:2")?)?;
    for listener in ["ssl", "controller"] {
        let change = format!("listener.name.{listener}.ssl.keystore.location={}", file.display());
        operator.mentions(&format!("odradek config set broker/2 {change}"), 1, DIALING_STORE)?;
    }

    controller.stop()?;
    ensure_no_start(controller, DIALING_STORE)?;
    fs::write(secured.key_store(&controller.name), good)?;
    controller.start()?;
    // Broker 1 has to reach the restarted controller for this.
    let first = secured.address(1, SecurityProtocol::SaslSsl);
    operator.ok(&format!("odradek topic create orders --replication-factor 2 -b {first} --timeout 50")).map(drop)
}

fn starts_fail(cluster: &Cluster) -> anyhow::Result<()> {
    let broker = cluster.broker(1);
    let own = cluster.secured().authority();
    let valid = Validity::days(now(), 1);
    let foreign = Authority::create("foreign", KeyKind::EcdsaP256, valid)?;
    let elsewhere = Holder { hosts: vec!["elsewhere.test".to_owned()], ..holder("broker:1")? };
    broker.stop()?;
    for (issued, reason) in [
        (for_server(cluster, "broker:1")?, DIALING_STORE),
        (own.issue(&holder("broker:2")?, valid)?, "does not name broker:1"),
        (foreign.issue(&holder("broker:1")?, valid)?, "the trust store lacks CN=foreign"),
        (own.issue(&elsewhere, valid)?, "is not valid for the host 127.0.0.1"),
    ] {
        write(&cluster.secured().key_store(&broker.name), &issued)?;
        ensure_no_start(broker, reason)?;
    }
    Ok(())
}

fn a_second_store_dials(cluster: &Cluster, operator: &Operator) -> anyhow::Result<()> {
    let secured = cluster.secured();
    let broker = cluster.broker(1);
    let dir = cluster.scratch("dialing")?;
    let issue = |file: &str, days| {
        let holder = Holder { hosts: Vec::new(), ..holder("broker:1")? };
        write(&dir.join(file), &secured.authority().issue(&holder, Validity::days(now(), days))?)
    };
    let wait_days = |dialer: &str, days: f64| {
        let labels = format!("odradek_tls_certificate_expiry_days{{listener=\"{dialer}\",store=\"key\"}} ");
        wait_for(&format!("{days} days for {dialer}"), LIMIT, || {
            let text = scraped(broker)?;
            let found: f64 = text.lines().find_map(|line| line.strip_prefix(&labels)).context("the metric")?.parse()?;
            Ok((found.round() == days).then_some(()))
        })
    };
    write(&secured.key_store(&broker.name), &for_server(cluster, "broker:1")?)?;
    let doctor = format!("odradek doctor --config '{}' -o json", broker.config().display());
    operator.mentions(&doctor, 1, "certificate.wrong_purpose")?;
    let line = format!("{DIALING_STORE}={}\n", dir.join("first.pem").display());
    fs::write(broker.config(), fs::read_to_string(broker.config())? + &line)?;
    operator.mentions(&doctor, 1, &format!("{DIALING_STORE}="))?;
    issue("first.pem", 40)?;
    operator.ok(&format!("{doctor} >found || true; grep -q findings found; ! grep '\"certificate\\.' found"))?;

    broker.start()?;
    operator.ok("odradek wait --in-sync --timeout 50 && echo paid | odradek produce orders")?;
    ensure_eq!(presented_days(cluster, &secured.address(1, SecurityProtocol::Ssl))?, 90.0);
    wait_days("to-controllers", 40.0)?;
    issue("first.pem", 50)?;
    wait_days("to-controllers", 50.0)?;
    issue("second.pem", 60)?;
    let set = |file: &Path| format!("odradek config set broker/1 listener.name.ssl.{DIALING_STORE}={}", file.display());
    operator.mentions(&set(&secured.key_store(&broker.name)), 1, "clientAuth")?;
    operator.ok(&set(&dir.join("second.pem")))?;
    wait_days("to-brokers", 60.0)
}
