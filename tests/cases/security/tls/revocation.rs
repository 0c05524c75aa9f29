//! Revocation lists on all ports of a running cluster, and the options of a JVM that ask for them.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use odradek_common::config::{SecurityProtocol, TlsSettings};
use odradek_node::World;
use odradek_node::security::tls::TlsConnector;
use odradek_node::world::Socket;
use odradek_tests::cli::{CliOutput, odradek};
use odradek_tests::cluster::{Node, program};
use odradek_tests::secure::{Login, Security};
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};
use odradek_tls::{Authority, KeyKind, RevocationDraft, Validity};
use tokio::io::AsyncReadExt;

use super::{LIMIT, client, connect, dialing, has_rights, host_and_port, now, outcome, wait_logged};

const CHECK_REVOCATION: &str = "-Dcom.sun.net.ssl.checkRevocation=true";

fn add_line(node: &Node, line: &str) -> anyhow::Result<()> {
    Ok(writeln!(fs::OpenOptions::new().append(true).open(node.config())?, "\n{line}")?)
}

/// Writes the cluster's authority as `odradek cert init` does, with an empty list. Returns the list's file.
fn prepare_authority(cluster: &Cluster) -> anyhow::Result<PathBuf> {
    let dir = cluster.scratch("authority")?;
    let authority = cluster.secured().authority();
    fs::write(dir.join("ca.pem"), authority.certificate_pem())?;
    fs::write(dir.join("ca.key"), authority.key_pem().expose())?;
    let list = dir.join("crl.pem");
    revoke(&list, "--refresh")?.expect(0, "Revoked 0 certificates")?;
    Ok(list)
}

fn revoke(list: &Path, words: &str) -> anyhow::Result<CliOutput> {
    let mut command = odradek(&format!("cert revoke {words} --dir"));
    command.arg(list.parent().context("a directory")?);
    CliOutput::of(command)
}

/// A connection that sends nothing after its handshake.
async fn idle(world: &World, address: &str, settings: &TlsSettings) -> anyhow::Result<Socket> {
    let (host, port) = host_and_port(address)?;
    let connector = TlsConnector::load(world, "test", settings)?;
    Ok(connector.connect(world, world.net.connect(host, port).await?, host, LIMIT).await?.0)
}

#[test]
fn a_revoked_certificate_loses_its_connections_on_every_port() {
    let spec = Spec::new(1, 1).secured(Security::closed()).set("odradek.metrics.listener", "127.0.0.1:0");
    let spec = spec.set("odradek.metrics.ssl.enable", true).set("odradek.metrics.ssl.client.auth", "required");
    let prepare = |cluster: &Cluster| {
        let list = prepare_authority(cluster)?;
        for node in cluster.nodes() {
            add_line(node, &format!("ssl.crl.location={}", list.display()))?;
            node.set_environment(vec![("KAFKA_OPTS", CHECK_REVOCATION.into())]);
        }
        cluster.format()
    };
    spec.run_prepared(prepare, |cluster| {
        let secured = cluster.secured();
        let list = cluster.scratch("authority")?.join("crl.pem");
        let broker = cluster.broker(1);
        let controller = cluster.node("controller-1");
        let [alice, admin] =
            ["alice", "admin"].map(|user| client(&secured.authority_file(), Some(secured.key_store(user))));
        let address = secured.address(1, SecurityProtocol::Ssl);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let world = runtime.block_on(dialing(&admin))?;
        let mut kept = runtime.block_on(connect(&world, &address))?;
        let mut sockets = Vec::new();
        for port in [&address, &controller.address, &broker.metrics_address()?] {
            sockets.push(runtime.block_on(idle(&world, port, &alice))?);
        }
        ensure_eq!(outcome(&address, &alice), "user");

        let of_alice = format!("--file {}", secured.key_store("alice").display());
        revoke(&list, &format!("{of_alice} --dry-run"))?.expect(0, "Would revoke 1 certificate")?;
        revoke(&list, &of_alice)?.expect(0, "Revoked 1 certificate")?;
        for (node, listener) in [(broker, "SSL"), (controller, "CONTROLLER"), (broker, "metrics")] {
            wait_logged(node, &[" tls.connection_revoked: ", &format!("listener={listener}"), "CN=alice is revoked"])?;
        }
        for mut socket in sockets {
            let _ = runtime.block_on(world.timeout(LIMIT, socket.read_to_end(&mut Vec::new())))?;
        }
        ensure!(outcome(&address, &alice).contains("refuses"));
        ensure!(runtime.block_on(has_rights(&mut kept))?, "other connections stay");

        bad_lists_admit_nobody_else(cluster, &list, &alice, &admin)?;
        ensure!(runtime.block_on(has_rights(&mut kept))?, "an outdated list ends no connection");

        // Those who dial a revoked server leave it.
        revoke(&list, &format!("--file {}", secured.key_store("controller-1").display()))?.expect(0, "Revoked 1")?;
        wait_logged(broker, &[" tls.connection_revoked: ", "listener=to-controllers", "CN=controller-101 is revoked"])?;
        revoke(&list, &format!("--file {}", secured.key_store("broker-1").display()))?.expect(0, "Revoked 1")?;
        let file = secured.client_properties(&Login::certificate("admin"))?;
        fs::write(&file, format!("{}\nssl.crl.location={}\n", fs::read_to_string(&file)?, list.display()))?;
        let refused = CliOutput::of(odradek(&format!("topic list --timeout 2 --command-config {}", file.display())))?;
        ensure!(refused.code != Some(0) && refused.err.contains("CN=broker-1 is revoked"), "{refused}");
        Ok(())
    });
}

fn bad_lists_admit_nobody_else(
    cluster: &Cluster,
    list: &Path,
    revoked: &TlsSettings,
    good: &TlsSettings,
) -> anyhow::Result<()> {
    let broker = cluster.broker(1);
    let address = cluster.secured().address(1, SecurityProtocol::Ssl);
    let genuine = fs::read(list)?;
    let namesake = Authority::create("test authority", KeyKind::EcdsaP256, Validity::days(now(), 1))?;
    fs::write(list, RevocationDraft::new(&namesake, None, &[])?.sign(Validity::days(now(), 1))?)?;
    wait_logged(broker, &[" tls.store_unusable: ", "listener=SSL", "is not signed by the trusted CA"])?;
    ensure!(outcome(&address, revoked).contains("refuses"), "the former list stays");
    ensure_eq!(outcome(&address, good), "super user");

    let outdated = RevocationDraft::new(cluster.secured().authority(), Some(&genuine), &[])?;
    fs::write(list, outdated.sign(Validity::expired(now()))?)?;
    wait_logged(broker, &[" tls.revocation_list: ", "listener=SSL", "is outdated"])?;
    ensure!(outcome(&address, good).contains("refuses"), "nobody can be checked");
    let admin = cluster.secured().cli(&Login::scram("admin"))?;
    wait_for("the finding", LIMIT, || {
        admin.run("status -o json")?.expect(1, "revocation cannot be checked").map(Some)
    })?;
    revoke(list, "--refresh")?.expect(0, "Revoked 0 certificates")?;
    wait_for("a fresh list admits the others", LIMIT, || Ok((outcome(&address, good) == "super user").then_some(())))?;
    ensure!(outcome(&address, revoked).contains("refuses"));
    wait_logged(broker, &[" tls.revocation_list: ", "state=ended"])
}

#[test]
fn the_options_of_a_jvm_are_honoured_or_stop_each_program() {
    let prepare = |cluster: &Cluster| {
        cluster.format()?;
        let broker = cluster.broker(1);
        let text = fs::read_to_string(broker.config())?;
        let lines: Vec<&str> = text.lines().filter(|line| !line.starts_with("ssl.truststore.")).collect();
        fs::write(broker.config(), lines.join("\n"))?;
        let trust = format!("-Djavax.net.ssl.trustStore={}", cluster.secured().authority_file().display());
        broker.set_environment(vec![("JAVA_TOOL_OPTIONS", trust.into())]);
        Ok(())
    };
    Spec::new(1, 1).secured(Security::beside_plaintext()).run_prepared(prepare, |cluster| {
        let secured = cluster.secured();
        let broker = cluster.broker(1);
        let file = broker.config().display().to_string();
        let mut of_container = program("odradek");
        of_container.args(["container", "--config", &file, "config"]);
        let of_client = secured.client_properties(&Login::certificate("admin"))?;
        let of_controller = cluster.node("controller-1").config();
        let commands: [Command; 5] = [
            broker.command(),
            of_container,
            odradek(&format!("adopt --dry-run --broker {file} --controller {}", of_controller.display())),
            odradek(&format!("doctor --config {file}")),
            odradek(&format!("topic list --command-config {}", of_client.display())),
        ];
        for mut command in commands {
            command.env("KAFKA_OPTS", format!("-Xmx1g {CHECK_REVOCATION}"));
            let ended = CliOutput::of(command)?;
            let words = ended.text().split_whitespace().collect::<Vec<_>>().join(" ");
            ensure!(ended.code != Some(0) && words.contains("checkRevocation needs the revocation lists"), "{ended}");
        }
        let admin = client(&secured.authority_file(), Some(secured.key_store("admin")));
        ensure_eq!(outcome(&secured.address(1, SecurityProtocol::Ssl), &admin), "super user");
        Ok(())
    });
}

#[test]
fn cert_revoke_keeps_its_entries_and_refuses_mistakes() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let run = |line: &str| {
        let mut command = odradek(&format!("cert {line}"));
        command.current_dir(&dir);
        CliOutput::of(command)
    };
    for (line, code, words) in [
        ("init --dir c", 0, ""),
        ("init --dir other", 0, ""),
        ("issue user:alice broker:1 --host h --dir c", 0, ""),
        ("issue user:eve --dir other", 0, ""),
        ("revoke --dir c", 2, "--refresh"),
        ("revoke user:bob --dir c", 4, "name it with --file or --serial"),
        ("revoke --file other/user-eve.pem --dir c", 1, "has not issued"),
        ("revoke --file c/ca.pem --dir c", 1, "has not issued"),
        ("revoke --serial xyz --dir c", 2, "in hex"),
        ("revoke user:alice --serial 00:FF:0a --dir c", 0, "Revoked 2 certificates"),
        ("revoke user:alice --serial ff0a --dir c", 0, "Revoked 0 certificates"),
        ("revoke broker:1 --dir c", 0, "`odradek cert renew broker:1`"),
        ("revoke --refresh --days 7 --dir c", 0, "user:alice"),
    ] {
        run(line)?.expect(code, words)?;
    }
    fs::copy(dir.path().join("c/crl.pem"), dir.path().join("other/crl.pem"))?;
    run("revoke user:eve --dir other")?.expect(1, "not signed by this CA").map(drop)
}
