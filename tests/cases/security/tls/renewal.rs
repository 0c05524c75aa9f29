//! Certificates that change while a broker serves: by their file, and by IncrementalAlterConfigs.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use anyhow::{Context, ensure};
use odradek_common::config::SecurityProtocol;
use odradek_common::time::Timestamp;
use odradek_node::World;
use odradek_node::security::tls::TlsConnector;
use odradek_tests::real::block_on;
use odradek_tests::secure::Security;
use odradek_tests::wire::resource::BROKER;
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};
use odradek_tls::{Holder, Validity};

use super::{LIMIT, client, connect, dialing, has_rights, host_and_port, now, outcome, wait_logged};
use crate::monitoring::metrics::scraped;

const DAY_MS: i64 = 86_400_000;

/// The days that the certificate of the listener SSL has left, as a client sees it.
fn served_days(cluster: &Cluster) -> anyhow::Result<f64> {
    let secured = cluster.secured();
    let address = secured.address(1, SecurityProtocol::Ssl);
    let (host, port) = host_and_port(&address)?;
    block_on(async {
        let world = World::real();
        let connector =
            TlsConnector::load(&world, "test", &client(&secured.authority_file(), Some(secured.key_store("alice"))))?;
        let (_, peer) = connector.connect(&world, world.net.connect(host, port).await?, host, LIMIT).await?;
        Ok(peer.certificate.context("a certificate")?.days_left(now()).round())
    })
}

fn wait_served(cluster: &Cluster, days: f64) -> anyhow::Result<()> {
    wait_for(&format!("a certificate for {days} days"), LIMIT, || Ok((served_days(cluster)? == days).then_some(())))
}

fn days_in_metrics(cluster: &Cluster, store: &str) -> anyhow::Result<f64> {
    let labels = format!("odradek_tls_certificate_expiry_days{{listener=\"SSL\",store=\"{store}\"}} ");
    let text = scraped(cluster.broker(1))?;
    Ok(text.lines().find_map(|line| line.strip_prefix(&labels)).context(labels)?.parse::<f64>()?.round())
}

/// A key store whose certificate was issued 100 days ago.
fn key_store(cluster: &Cluster, holder: &Holder, days_left: i64) -> anyhow::Result<String> {
    let validity =
        Validity { not_before: Timestamp(now().0 - 100 * DAY_MS), not_after: Timestamp(now().0 + days_left * DAY_MS) };
    Ok(cluster.secured().authority().issue(holder, validity)?.store_pem().expose().to_owned())
}

fn broker_names() -> anyhow::Result<Holder> {
    Ok(Holder::node("broker:1".parse().map_err(anyhow::Error::msg)?, &["127.0.0.1", "localhost"]))
}

/// Sets a config of the listener SSL. Returns the error code and the message.
fn set(cluster: &Cluster, name: &str, value: &Path) -> anyhow::Result<(i16, String)> {
    let name = format!("listener.name.ssl.{name}");
    cluster.client().connection(&cluster.broker(1).address)?.alter_config(
        (BROKER, "1"),
        (&name, &value.to_string_lossy()),
        false,
    )
}

#[test]
fn certificates_change_without_a_restart_and_open_connections_stay() {
    let spec = Spec::new(1, 1).secured(Security::beside_plaintext()).set("odradek.metrics.listener", "127.0.0.1:0");
    spec.run(|cluster| {
        let secured = cluster.secured();
        let admin = client(&secured.authority_file(), Some(secured.key_store("admin")));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let address = secured.address(1, SecurityProtocol::Ssl);
        let mut old = runtime.block_on(async { connect(&dialing(&admin).await?, &address).await })?;
        ensure_eq!((days_in_metrics(cluster, "key")?, days_in_metrics(cluster, "trust")?), (365.0, 3650.0));
        by_file(cluster)?;
        by_configs(cluster)?;
        ensure!(runtime.block_on(has_rights(&mut old))?, "the first connection still serves its user");
        ensure!(outcome(&address, &admin).contains("refuses"), "new connections pass the new trust store");

        cluster.broker(1).stop()?;
        cluster.broker(1).start()?;
        wait_for("the configs apply after a restart", LIMIT, || {
            Ok(outcome(&address, &admin).contains("refuses").then_some(()))
        })
    });
}

fn by_file(cluster: &Cluster) -> anyhow::Result<()> {
    let file = cluster.secured().key_store("broker-1");
    let broker = cluster.broker(1);
    let renewed = key_store(cluster, &broker_names()?, 10)?;
    fs::write(&file, &renewed[..renewed.len() - 200])?;
    wait_logged(broker, &[" tls.store_unusable: ", "listener=SSL", "broker-1.pem", "incomplete"])?;
    ensure_eq!(served_days(cluster)?, 365.0, "a half-written file changes nothing");
    fs::write(&file, renewed)?;
    wait_served(cluster, 10.0)?;
    wait_logged(broker, &[" tls.reloaded: ", "listener=SSL"])?;
    wait_logged(broker, &[" tls.certificate_expiring: ", "listener=SSL", "expires in 10.0 days"])?;
    ensure_eq!(days_in_metrics(cluster, "key")?, 10.0);

    // Kubernetes points a link at a new directory.
    let mount = cluster.scratch("mount")?;
    let swap = |link: &Path, target: &Path| {
        symlink(target, mount.join("new")).and_then(|()| fs::rename(mount.join("new"), link))
    };
    for (version, days) in [("first", 200), ("second", 300)] {
        fs::create_dir(mount.join(version))?;
        fs::write(mount.join(version).join("tls.pem"), key_store(cluster, &broker_names()?, days)?)?;
        swap(&mount.join("..data"), Path::new(version))?;
        if !file.is_symlink() {
            swap(&file, &mount.join("..data/tls.pem"))?;
        }
        wait_served(cluster, days as f64)?;
    }
    wait_logged(broker, &[" tls.certificate_expiring: ", "state=ended"])
}

fn by_configs(cluster: &Cluster) -> anyhow::Result<()> {
    let file = cluster.scratch("configs")?.join("next.pem");
    let one_host = Holder { hosts: vec!["127.0.0.1".to_owned()], ..broker_names()? };
    for (store, reason) in [
        (None, "cannot be read"),
        (Some(key_store(cluster, &Holder::server("other", &["127.0.0.1"]), 400)?), "ssl.allow.dn.changes"),
        (Some(key_store(cluster, &one_host, 400)?), "ssl.allow.san.changes"),
    ] {
        store.map(|store| fs::write(&file, store)).transpose()?;
        let (error, message) = set(cluster, "ssl.keystore.location", &file)?;
        ensure!(error == 42 && message.contains(reason), "INVALID_REQUEST with `{reason}`, not {error} {message}");
    }
    ensure_eq!(served_days(cluster)?, 300.0, "a refused change changes nothing");
    fs::write(&file, key_store(cluster, &broker_names()?, 400)?)?;
    ensure_eq!(set(cluster, "ssl.keystore.location", &file)?.0, 0);
    wait_served(cluster, 400.0)?;

    // The new trust store holds only alice's certificate.
    let trust = file.with_file_name("trust.pem");
    fs::copy(cluster.secured().key_store("alice"), &trust)?;
    ensure_eq!(set(cluster, "ssl.truststore.location", &trust)?.0, 0);
    wait_for("the new trust store", LIMIT, || Ok((days_in_metrics(cluster, "trust")? == 365.0).then_some(())))
}
