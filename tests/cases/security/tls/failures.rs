//! Handshakes that fail or never end, and many idle connections: each is logged, bounded, and harmless to other clients.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;

use anyhow::{Context, ensure};
use odradek_common::config::{SecurityProtocol, TlsSettings};
use odradek_node::Connection;
use odradek_tests::client::NewTopic;
use odradek_tests::real::block_on;
use odradek_tests::secure::Security;
use odradek_tests::wire::{Batch, Writer};
use odradek_tests::{Cluster, Spec, ensure_eq, is_long};
use odradek_tls::{Authority, Holder, Issued, KeyKind, Validity, self_signed};
use odradek_wire::{FetchRequest, ProduceRequest, Records, fetch_request, produce_request};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::{LIMIT, client, connect, dialing, has_rights, now, outcome, wait_logged};
use crate::values;

const TOPIC: &str = "others";

/// The start of a ClientHello.
const STALLED: &[u8] = &[22, 3, 1, 2, 0, 1, 0, 1, 252, 3, 3];

#[test]
fn failed_handshakes_are_logged_and_do_not_disturb_others() {
    let hard = getrlimit(Resource::Nofile).maximum;
    // The broker inherits the limit.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: hard, maximum: hard });
    let wanted = if is_long() { 10_000 } else { 2_000 };
    let count = hard.map_or(wanted, |hard| (hard as usize / 2).min(wanted));
    // The broker's certificate does not name localhost.
    let prepare = |cluster: &Cluster| {
        cluster.secured().issue("broker-1", &Holder::server("broker-1", &["127.0.0.1"]))?;
        cluster.format()
    };
    // With the default of 50, a connect to a busy broker waits for the kernel's retry after a second.
    let spec = Spec::new(1, 1).secured(Security::beside_plaintext()).set_broker(1, "socket.listen.backlog.size", 4096);
    spec.run_prepared(prepare, |cluster| {
        let secured = cluster.secured();
        let broker = cluster.broker(1);
        let address = secured.address(1, SecurityProtocol::Ssl);
        let admin = client(&secured.authority_file(), Some(secured.key_store("admin")));
        cluster.client().create_topic(&NewTopic::new(TOPIC, 1, 1))?;
        ensure_eq!(outcome(&address, &admin), "super user");

        let mut abandoned = send(&address, STALLED)?;
        abandoned.shutdown(std::net::Shutdown::Write)?;
        abandoned.read_to_end(&mut Vec::new())?;

        let before = broker.resident()?;
        // Half of them send nothing.
        let half_open = (0..count).map(|number| send(&address, if number % 2 == 0 { STALLED } else { &[] }));
        let half_open = half_open.collect::<anyhow::Result<Vec<_>>>()?;
        ensure_eq!(outcome(&address, &admin), "super user", "a client is served behind the half-open ones");
        let each = broker.resident()?.saturating_sub(before) / count as u64;
        eprintln!("{count} half-open handshakes: {each} bytes each");
        ensure!(each < 16 << 10, "a half-open handshake takes {each} bytes");

        idle_connections_are_small(cluster, &address, &admin)?;
        bad_certificates_are_refused(cluster, &address)?;
        other_bytes_are_refused(cluster, &address)?;
        let log = broker.log_text();
        ensure!(!log.contains("closed the connection during"), "one abandoned handshake is no problem:\n{log}");
        block_on(async { exchange_records(&mut connect(&dialing(&admin).await?, &address).await?, 900_000).await })?;

        for mut stream in half_open {
            ensure_eq!(stream.read(&mut [0])?, 0, "the broker closes a stalled handshake");
        }
        wait_logged(broker, &[" tls.handshake_failed: ", "peer=127.0.0.1:", "did not finish within"])?;
        let lines = broker.log_text().matches(" tls.handshake_failed: ").count();
        ensure!(lines < 50, "{count} failures took {lines} lines");
        Ok(())
    });
}

#[test]
fn a_stranger_is_a_note_in_the_status() {
    Spec::new(1, 1).secured(Security::beside_plaintext()).run(|cluster| {
        let address = cluster.secured().address(1, SecurityProtocol::Ssl);
        let status =
            odradek_tests::wait_for("the status names the stranger", std::time::Duration::from_secs(60), || {
                let _ = send(&address, b"GET / HTTP/1.1\r\n\r\n")?.read_to_end(&mut Vec::new());
                let status = cluster.cli().run("status")?;
                Ok(status.text().contains("last from 127.0.0.1").then_some(status))
            })?;
        status.expect(0, "TLS handshakes fail").map(drop)
    });
}

fn send(address: &str, bytes: &[u8]) -> anyhow::Result<TcpStream> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(LIMIT))?;
    stream.write_all(bytes)?;
    Ok(stream)
}

/// Each connection has received and sent a large record before it idles.
fn idle_connections_are_small(cluster: &Cluster, address: &str, admin: &TlsSettings) -> anyhow::Result<()> {
    const WARM_UP: usize = 50;
    const COUNT: usize = 300;
    block_on(async {
        let world = dialing(admin).await?;
        let mut open = Vec::new();
        let mut before = 0;
        for number in 0..WARM_UP + COUNT {
            if number == WARM_UP {
                before = cluster.broker(1).resident()?;
            }
            let mut connection = connect(&world, address).await?;
            exchange_records(&mut connection, 40_000).await?;
            open.push(connection);
        }
        let each = cluster.broker(1).resident()?.saturating_sub(before) / COUNT as u64;
        eprintln!("{COUNT} idle TLS connections: {each} bytes each");
        ensure!(each < 32 << 10, "an idle connection takes {each} bytes");
        ensure!(has_rights(&mut open[0]).await?);
        Ok(())
    })
}

/// Produces a record of this size, and fetches it.
async fn exchange_records(connection: &mut Connection, bytes: usize) -> anyhow::Result<()> {
    let batch = Batch::of(&values("value", 1, bytes)).encode();
    let partition = produce_request::PartitionProduceData {
        records: Some(Records::Bytes(batch.clone().into())),
        ..Default::default()
    };
    let topic =
        produce_request::TopicProduceData { name: TOPIC.into(), partition_data: vec![partition], ..Default::default() };
    let request = ProduceRequest { acks: -1, timeout_ms: 60_000, topic_data: vec![topic], ..Default::default() };
    let response = connection.call(8, &request).await?;
    let produced = &response.responses[0].partition_responses[0];
    ensure!(produced.error_code == 0, "{produced:?}");

    let partition = fetch_request::FetchPartition {
        fetch_offset: produced.base_offset,
        partition_max_bytes: 1 << 20,
        ..Default::default()
    };
    let topic = fetch_request::FetchTopic { topic: TOPIC.into(), partitions: vec![partition], ..Default::default() };
    let response = connection.call(11, &FetchRequest { topics: vec![topic], ..Default::default() }).await?;
    let records = response.responses[0].partitions[0].records.as_ref().and_then(|records| records.as_bytes());
    // The broker sets the offset and the leader's epoch, which end at byte 16.
    ensure_eq!(records.context("records")?.get(16..), batch.get(16..), "the fetched batch differs");
    Ok(())
}

fn bad_certificates_are_refused(cluster: &Cluster, address: &str) -> anyhow::Result<()> {
    let secured = cluster.secured();
    let broker = cluster.broker(1);
    let dir = cluster.scratch("bad")?;
    let admin = Holder::user("admin");
    let valid = Validity::days(now(), 1);
    let foreign = Authority::create("foreign", KeyKind::EcdsaP256, valid)?;
    let with = |issued: Issued| {
        fs::write(dir.join("key.pem"), issued.store_pem().expose())?;
        anyhow::Ok(client(&secured.authority_file(), Some(dir.join("key.pem"))))
    };
    for (issued, reason) in [
        (secured.authority().issue(&admin, Validity::expired(now()))?, "CN=admin expired on"),
        (self_signed(&admin, KeyKind::EcdsaP256, valid)?, "CN=admin is self-signed"),
        (foreign.issue(&admin, valid)?, "CN=admin has an unknown issuer"),
    ] {
        let found = outcome(address, &with(issued)?);
        ensure!(found.contains("refuses this side's certificate"), "{reason}: {found}");
        wait_logged(broker, &[" tls.handshake_failed: ", "listener=SSL", "peer=127.0.0.1:", reason])?;
    }
    let found = outcome(address, &client(&secured.authority_file(), None));
    ensure!(found.contains("requires a client certificate"), "{found}");
    wait_logged(broker, &[" tls.handshake_failed: ", "peer=127.0.0.1:", "sent no certificate"])?;

    let other_host = address.replace("127.0.0.1", "localhost");
    let good = with(secured.authority().issue(&admin, valid)?)?;
    let found = outcome(&other_host, &good);
    ensure!(found.contains("is not valid for the host"), "{found}");
    wait_logged(broker, &[" tls.handshake_failed: ", "peer=127.0.0.1:", "refuses this side's certificate"])?;
    let lax = TlsSettings { verifies_host: false, ..good };
    ensure_eq!(outcome(&other_host, &lax), "super user", "an empty algorithm turns the check of the host off");
    fs::write(dir.join("foreign.pem"), foreign.certificate_pem())?;
    let found =
        outcome(address, &TlsSettings { trust_store: client(&dir.join("foreign.pem"), None).trust_store, ..lax });
    ensure!(found.contains("unknown issuer"), "and no other check: {found}");
    Ok(())
}

fn other_bytes_are_refused(cluster: &Cluster, address: &str) -> anyhow::Result<()> {
    for (bytes, reason) in [
        (Writer::request(18, 0, 1).frame(), "does not speak TLS"),
        ([&[22, 3, 1, 0, 100, 1, 0, 0, 96][..], &[0xff; 96]].concat(), "violates TLS"),
    ] {
        let mut stream = send(address, &bytes)?;
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer)?;
        ensure!(answer.len() == 7 && answer[0] == 21, "{reason}: an alert, not {answer:?}");
        let peer = format!("peer={}", stream.local_addr()?);
        drop(stream);
        wait_logged(cluster.broker(1), &[" tls.handshake_failed: ", &peer, reason])?;
    }
    Ok(())
}
