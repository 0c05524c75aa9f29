//! A real S3 server behind a link that is slow, or that refuses the parts of uploads.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::time::Duration;

use anyhow::ensure;
use odradek_tests::client::NewTopic;
use odradek_tests::cluster::repository;
use odradek_tests::install::install;
use odradek_tests::seaweed::{BUCKET, SeaweedServer, WRITER};
use odradek_tests::{Cluster, Spec};

use super::evidence::wait_status;
use super::{TOPIC, VALUE_BYTES, configure, tiered, wait_all_remote};
use crate::monitoring::metrics::{scraped, wait_value};

/// Looks at each piece on its way to the server. `false` resets the connection.
type PieceFilter = fn(&[u8]) -> bool;

fn forward(client: TcpStream, target: &str, filter: PieceFilter) -> io::Result<()> {
    let server = TcpStream::connect(target)?;
    std::thread::scope(|scope| {
        scope.spawn(|| io::copy(&mut &server, &mut &client));
        let mut piece = [0; 16 << 10];
        while let Ok(length @ 1..) = (&client).read(&mut piece) {
            if !filter(&piece[..length]) || (&server).write_all(&piece[..length]).is_err() {
                break;
            }
        }
        let _ = client.shutdown(Shutdown::Both);
        server.shutdown(Shutdown::Both)
    })
}

fn behind(server: &SeaweedServer, filter: PieceFilter) -> io::Result<Spec> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    // As on a real link, the receiver holds little.
    rustix::net::sockopt::set_socket_recv_buffer_size(&listener, 64 << 10)?;
    let endpoint = format!("http://{}", listener.local_addr()?);
    let target = server.endpoint.trim_start_matches("http://").to_owned();
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let target = target.clone();
            std::thread::spawn(move || forward(client, &target, filter));
        }
    });
    Ok(tiered(1, &format!("s3://{BUCKET}/cluster"))
        .set("odradek.remote.endpoint", endpoint)
        .set("odradek.remote.access.key.id", WRITER.0)
        .set("odradek.remote.secret.key", WRITER.1))
}

/// Closes a segment of two parts.
fn write_segment(cluster: &Cluster) -> anyhow::Result<()> {
    let mut client = cluster.client();
    client.create_topic(&NewTopic::new(TOPIC, 1, 1))?;
    for batch in crate::values("value", 900, VALUE_BYTES).chunks(50) {
        client.produce(TOPIC, 0, batch)?;
    }
    configure(cluster, "remote.storage.enable=true local.retention.ms=1")
}

#[test]
fn a_part_that_takes_several_timeouts_arrives() -> anyhow::Result<()> {
    if install("seaweedfs").is_none() {
        return Ok(());
    }
    let server = SeaweedServer::start(&repository())?;
    // A part takes at least 8 s.
    let slowly = |piece: &[u8]| {
        std::thread::sleep(Duration::from_micros(piece.len() as u64));
        true
    };
    behind(&server, slowly)?.set("odradek.remote.request.timeout.ms", 3_000).run(|cluster| {
        write_segment(cluster)?;
        wait_all_remote(cluster)?;
        wait_value(cluster.broker(1), "kafka_server_brokertopicmetrics_remotecopyerrors_total", 0.0)
    });
    Ok(())
}

#[test]
fn a_store_that_takes_small_writes_and_refuses_parts_is_an_alarm() -> anyhow::Result<()> {
    if install("seaweedfs").is_none() {
        return Ok(());
    }
    let server = SeaweedServer::start(&repository())?;
    let without_parts = |piece: &[u8]| !String::from_utf8_lossy(piece).contains("partNumber=");
    behind(&server, without_parts)?.run(|cluster| {
        write_segment(cluster)?;
        wait_status(cluster, 1, "a segment of archive-0 waits for")?;
        let metrics = scraped(cluster.broker(1))?;
        let waited =
            metrics.lines().find_map(|line| line.strip_prefix("odradek_remote_upload_wait_seconds ")?.parse().ok());
        ensure!(waited.is_some_and(|seconds: f64| seconds >= 5.0), "the metric is {waited:?}");
        Ok(())
    });
    Ok(())
}
