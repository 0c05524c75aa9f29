//! The requests that wait behind a pause: how many a broker collects, and what becomes of them when their client leaves.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use anyhow::ensure;
use odradek_tests::client::NewTopic;
use odradek_tests::real::{self, block_on};
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};
use odradek_wire::frame::encode_request;
use odradek_wire::{ApiVersionsRequest, MessagePart, Request};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};

use super::LIMIT;
use super::requests::{Entity, PRODUCE_VERSION, TOPIC, alter, produce_request};

const CLIENT_ID: &str = "throttled";

fn frame<R: Request>(version: i16, request: &R) -> anyhow::Result<Vec<u8>> {
    let mut frame = Vec::new();
    for part in encode_request(version, 1, Some(CLIENT_ID.into()), request)? {
        let MessagePart::Bytes(bytes) = part else { panic!("a request has its records in memory") };
        frame.extend_from_slice(&bytes);
    }
    Ok(frame)
}

fn produce_frame(value_bytes: usize, acks: i16) -> anyhow::Result<Vec<u8>> {
    frame(PRODUCE_VERSION, &produce_request(value_bytes, acks))
}

fn read_response(stream: &mut TcpStream) -> anyhow::Result<()> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let mut response = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut response)?;
    ensure!(response.starts_with(&1_i32.to_be_bytes()), "another correlation id: {response:?}");
    Ok(())
}

fn set_quota(cluster: &Cluster, rate: Option<f64>) -> anyhow::Result<()> {
    block_on(alter(cluster.bootstrap(), &[(Entity::client(Some(CLIENT_ID)), "producer_byte_rate", rate)]))
}

fn wait_for_end(cluster: &Cluster, least: i64) -> anyhow::Result<i64> {
    wait_for("the records", LIMIT, || Ok(Some(cluster.client().end_offset(TOPIC, 0)?).filter(|end| *end >= least)))
}

#[test]
fn records_behind_a_pause_are_dropped_only_if_their_client_has_left_and_expects_a_response() {
    Spec::new(1, 1).run(|cluster| {
        cluster.client().create_topic(&NewTopic::new(TOPIC, 1, 1))?;
        for (acks, closed, stored) in [(1, Shutdown::Both, 0), (1, Shutdown::Write, 5), (0, Shutdown::Both, 5)] {
            set_quota(cluster, Some(1.0))?;
            let before = cluster.client().end_offset(TOPIC, 0)?;
            let mut stream = TcpStream::connect(cluster.bootstrap())?;
            // The first request begins a pause of hours. The last one takes effect in any case, and marks the end.
            let frames = [produce_frame(50_000, acks)?, produce_frame(1, acks)?.repeat(5), produce_frame(1, 0)?];
            stream.write_all(&frames.concat())?;
            ensure_eq!(wait_for_end(cluster, before + 1)?, before + 1);
            if acks != 0 {
                // A close with an unread response resets the connection.
                stream.peek(&mut [0])?;
            }
            stream.shutdown(closed)?;
            let _half_closed = (closed == Shutdown::Write).then_some(stream);
            set_quota(cluster, None)?;
            let expected = before + 1 + stored + 1;
            wait_for_end(cluster, expected)?;
            let records = cluster.client().read_all(TOPIC, 0, before)?;
            ensure_eq!(before + records.len() as i64, expected, "acks={acks}, {closed:?}");
        }
        Ok(())
    });
}

/// librdkafka has read all responses when it times out, so its close does not reset the connection.
#[test]
fn a_client_that_has_closed_without_a_reset_gets_no_waiting_record_stored() {
    Spec::new(1, 1).run(|cluster| {
        cluster.client().create_topic(&NewTopic::new(TOPIC, 1, 1))?;
        for (stays, stored) in [(false, 0), (true, 3)] {
            set_quota(cluster, Some(1.0))?;
            let before = cluster.client().end_offset(TOPIC, 0)?;
            let mut stream = TcpStream::connect(cluster.bootstrap())?;
            stream.set_read_timeout(Some(LIMIT))?;
            stream.write_all(&produce_frame(50_000, 1)?)?;
            read_response(&mut stream)?;
            // The last request takes effect in any case, and marks the end.
            stream.write_all(&[produce_frame(10_000, 1)?.repeat(3), produce_frame(1, 0)?].concat())?;
            let stream = stays.then_some(stream);
            set_quota(cluster, None)?;
            if let Some(mut stream) = stream {
                (0..stored).try_for_each(|_| read_response(&mut stream))?;
            }
            let records = wait_for("the last record", LIMIT, || {
                let records = cluster.client().read_all(TOPIC, 0, before + 1)?;
                Ok(records.last().is_some_and(|record| record.value.len() == 1).then_some(records))
            })?;
            ensure_eq!(records.len(), stored + 1, "the client stays: {stays}");
        }
        Ok(())
    });
}

#[test]
fn a_muted_connection_collects_no_more_bytes_than_in_kafka() {
    Spec::new(1, 1).run(|cluster| {
        cluster.client().create_topic(&NewTopic::new(TOPIC, 1, 1))?;
        // Without a quota the kernel grows the buffer.
        let mut stream = TcpStream::connect(cluster.bootstrap())?;
        rustix::net::sockopt::set_socket_send_buffer_size(&stream, 100 * 1024)?;
        stream.write_all(&produce_frame(1_000_000, 1)?.repeat(20))?;
        wait_for_end(cluster, 20)?;
        set_quota(cluster, Some(1_000.0))?;
        stream.write_all(&frame(0, &ApiVersionsRequest::default())?)?;
        stream.write_all(&produce_frame(1, 1)?)?;
        wait_for_end(cluster, 21)?;
        stream.write_all(&produce_frame(900_000, 1)?)?;
        wait_for_end(cluster, 22)?;

        stream.set_write_timeout(Some(Duration::from_millis(500)))?;
        let backlog = produce_frame(900_000, 1)?.repeat(10);
        let mut sent = 0;
        while let Ok(bytes @ 1..) = stream.write(&backlog[sent..]) {
            sent += bytes;
        }
        ensure!(sent < 600_000, "the two kernel buffers hold {sent} bytes");
        Ok(())
    });
}

#[test]
#[ignore = "long: 25 MB take four minutes at this quota"]
fn librdkafka_at_its_defaults_stores_each_record_once_under_a_low_quota() {
    check_librdkafka(100_000.0, 25_000, &[]);
}

/// The requests that fit into the socket buffers need several timeouts at this quota.
#[test]
#[ignore = "long: the client has to time out repeatedly"]
fn librdkafka_stores_each_record_once_although_its_requests_time_out() {
    check_librdkafka(20_000.0, 900, &[("socket.timeout.ms", "5000"), ("batch.size", "150000")]);
}

fn check_librdkafka(rate: f64, count: usize, configs: &[(&str, &str)]) {
    Spec::new(1, 1).run(|cluster| {
        cluster.client().create_topic(&NewTopic::new(TOPIC, 1, 1))?;
        set_quota(cluster, Some(rate))?;
        let mut config = real::config(cluster.bootstrap());
        for (name, value) in configs {
            config.set(*name, *value);
        }
        let producer: BaseProducer = config.set("client.id", CLIENT_ID).create()?;
        for number in 0..count {
            let value = format!("{number:01000}");
            producer.send(BaseRecord::<(), _>::to(TOPIC).payload(&value)).map_err(|(error, _)| error)?;
        }
        producer.flush(Duration::from_secs(400))?;
        let records = cluster.client().read_all(TOPIC, 0, 0)?;
        ensure_eq!(records.len(), count);
        for (number, record) in records.iter().enumerate() {
            ensure_eq!(str::from_utf8(&record.value)?.parse::<usize>()?, number);
        }
        Ok(())
    });
}
