//! A segment of several parts and chunks in a real S3 server, read by librdkafka and by the Java client.

use anyhow::ensure;
use odradek_tests::client::NewTopic;
use odradek_tests::cluster::repository;
use odradek_tests::ensure_eq;
use odradek_tests::install::install;
use odradek_tests::kafka::KafkaTools;
use odradek_tests::seaweed::{BUCKET, SeaweedServer, WRITER};

use super::{TOPIC, VALUE_BYTES, configure, tiered, wait_all_remote};
use crate::monitoring::metrics::wait_value;
use crate::protocol::transactions::read;

/// 20 MB: three parts of an upload, and four chunks.
const RECORDS: usize = 2_000;

#[test]
fn a_large_segment_is_uploaded_in_parts_and_read_in_chunks() -> anyhow::Result<()> {
    if install("seaweedfs").is_none() {
        return Ok(());
    }
    let tools = KafkaTools::new();
    let server = SeaweedServer::start(&repository())?;
    let spec = tiered(1, &format!("s3://{BUCKET}/cluster"))
        .set("odradek.remote.endpoint", &server.endpoint)
        .set("odradek.remote.credentials", "keys")
        .set("odradek.remote.access.key.id", WRITER.0)
        .set("odradek.remote.secret.key", WRITER.1);
    spec.run(|cluster| {
        let mut client = cluster.client();
        client.create_topic(&NewTopic::new(TOPIC, 1, 1).config("remote.storage.enable", true))?;
        let values = crate::values("value", RECORDS, VALUE_BYTES);
        for batch in values.chunks(50) {
            client.produce(TOPIC, 0, batch)?;
        }
        configure(cluster, "local.retention.ms=1")?;
        wait_all_remote(cluster)?;
        let broker = cluster.broker(1);
        wait_value(broker, "kafka_server_brokertopicmetrics_remotelogmetadatacount", 1.0)?;

        let found = read(cluster, TOPIC, 0, "read_committed")?;
        ensure_eq!(found.len(), RECORDS);
        ensure!(found.iter().map(String::as_bytes).eq(&values), "librdkafka reads other values");
        wait_value(broker, "kafka_server_brokertopicmetrics_remotefetchrequests_total", 4.0)?;
        ensure!(!broker.log_text().contains(WRITER.1), "the log shows the secret");
        let verify = format!("remote verify --records --config {}", broker.config().display());
        cluster.cli().says(&verify, 0, "checked 1 partition with 1 segment")?;

        let Some(tools) = &tools else { return Ok(()) };
        // With an empty cache.
        broker.stop()?;
        broker.start()?;
        cluster.wait_served()?;
        let line = format!(
            "--bootstrap-server {} --topic {TOPIC} --partition 0 --offset earliest --max-messages {RECORDS}",
            cluster.bootstrap()
        );
        let output = tools.ok("org.apache.kafka.tools.consumer.ConsoleConsumer", &Vec::from_iter(line.split(' ')))?;
        let printed = output.lines().filter(|line| line.starts_with("value-"));
        ensure!(printed.map(str::as_bytes).eq(&values), "the Java client reads other values");
        Ok(())
    });
    Ok(())
}
