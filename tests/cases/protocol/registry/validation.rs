//! Brokers check the schema ids of records, in topics that ask for it.

use anyhow::{Context, Result, ensure};
use odradek_common::time::Timestamp;
use odradek_records::RecordBatchBuilder;
use odradek_tests::client::NewTopic;
use odradek_tests::wire::{Reader, error, now_ms};
use odradek_tests::{Client, Spec, ensure_eq, wait_for};

use super::{LIMIT, delete_for_good, one_broker, record};

const TOPIC: &str = "orders";

/// The key and the value.
type Parts<'a> = (Option<&'a [u8]>, Option<&'a [u8]>);

fn framed(id: u32) -> Vec<u8> {
    [&[0][..], &id.to_be_bytes()].concat()
}

/// Produces one batch. Returns the error code, and the index and the reason of each refused record.
fn produce(client: &mut Client, topic: &str, records: &[Parts<'_>]) -> Result<(i16, Vec<(i32, String)>)> {
    let mut builder = RecordBatchBuilder::new();
    records.iter().for_each(|(key, value)| builder.append(Timestamp(now_ms()), *key, *value));
    let batch = builder.build()?;
    client.at_leader(topic, 0, |connection| {
        connection.send_produce(topic, 0, &batch, -1)?;
        let (_, body) = connection.receive()?;
        let mut answer = Reader(&body);
        // One topic with its name, and one partition with its index.
        answer.take(4 + 2 + topic.len() + 4 + 4)?;
        let code = answer.i16()?;
        // The base offset, the time of the append, and the start of the log.
        answer.take(3 * 8)?;
        Ok((code, answer.list(|refused| Ok((refused.i32()?, refused.string()?)))?))
    })
}

#[test]
fn a_record_must_name_a_schema_of_its_subject() {
    one_broker().run(|cluster| {
        let registry = cluster.registry(1);
        let client = &mut cluster.client();
        client.create_topic(&NewTopic::new(TOPIC, 1, 1).config("confluent.value.schema.validation", true))?;
        client.create_topic(&NewTopic::new("unchecked", 1, 1))?;
        ensure_eq!(produce(client, TOPIC, &[(None, Some(&framed(1)))])?.0, error::INVALID_RECORD, "without schemas");
        let order = framed(registry.register("orders-value", &record("Order", &[]))?);
        let key = framed(registry.register("orders-key", r#""long""#)?);
        let text = b"plain text";
        ensure_eq!(produce(client, TOPIC, &[(Some(text), Some(&order)), (None, None)])?.0, error::NONE);
        ensure_eq!(produce(client, "unchecked", &[(None, Some(text))])?.0, error::NONE);
        for wrong in [&text[..], &key, &framed(99), &[], &[0, 0]] {
            let (code, refused) = produce(client, TOPIC, &[(None, Some(&order)), (None, Some(wrong))])?;
            let (index, reason) = refused.first().with_context(|| format!("{wrong:?} gets error {code}"))?;
            ensure_eq!((code, *index), (error::INVALID_RECORD, 1), "{wrong:?}");
            ensure!(reason.contains("schema"), "{wrong:?}: {reason}");
        }
        ensure_eq!(client.end_offset(TOPIC, 0)?, 2, "a refused batch leaves no record");
        wait_for("the remedy in the log", LIMIT, || {
            produce(client, TOPIC, &[(None, Some(text))])?;
            let log = cluster.broker(1).log_text();
            Ok(log
                .lines()
                .any(|line| line.contains("produce.refused") && line.contains("a serializer that uses this"))
                .then_some(()))
        })?;
        cluster.cli().ok("topic copy orders copied")?;
        ensure_eq!(client.end_offset("copied", 0)?, 2, "a copy has no subject, so it is not checked");

        cluster.cli().ok("config set topic/orders confluent.key.schema.validation=true")?;
        cluster.cli().says(
            "config set topic/orders confluent.key.subject.name.strategy=Other",
            1,
            "TopicNameStrategy",
        )?;
        wait_for("keys are checked", LIMIT, || {
            Ok((produce(client, TOPIC, &[(Some(text), None)])?.0 == error::INVALID_RECORD).then_some(()))
        })?;

        // A broker that is loading must not refuse a good record for good.
        cluster.broker(1).kill()?;
        cluster.broker(1).start()?;
        ensure_eq!(produce(client, TOPIC, &[(Some(&key), Some(&order))])?.0, error::NONE);
        delete_for_good(&registry, "orders-value")?;
        ensure_eq!(produce(client, TOPIC, &[(None, Some(&order))])?.0, error::INVALID_RECORD);
        Ok(())
    });
}

#[test]
fn a_broker_without_the_registry_asks_for_a_retry_and_names_the_cause() {
    Spec::new(1, 2).with_registry().set("offsets.topic.replication.factor", 1).run(|cluster| {
        cluster.registry(1).register("orders-value", &record("Order", &[]))?;
        let [holder, other] = if cluster.broker(1).data().join("_schemas-0").exists() { [1, 2] } else { [2, 1] };
        cluster
            .cli()
            .ok(&format!("topic create {TOPIC} --assignment {other} -c confluent.value.schema.validation=true"))?;
        let client = &mut cluster.client();
        wait_for("the health check", LIMIT, || cluster.registry(other).get("/ready").map(Some))?;
        cluster.broker(holder).kill()?;
        let mut builder = RecordBatchBuilder::new();
        builder.append(Timestamp(now_ms()), None, Some(&framed(99)));
        let batch = builder.build()?;
        let line = wait_for("the refusal in the log", LIMIT, || {
            // The client would repeat the batch after this error.
            client.at_leader(TOPIC, 0, |connection| {
                connection.send_produce(TOPIC, 0, &batch, -1)?;
                Ok((error::NONE, connection.receive()?))
            })?;
            Ok(cluster
                .broker(other)
                .log_text()
                .lines()
                .find(|line| line.contains("produce.refused"))
                .map(str::to_owned))
        })?;
        ensure!(line.contains("NOT_ENOUGH_REPLICAS") && line.contains("topic describe _schemas"), "{line}");
        cluster.registry(other).get("/ready").map(drop)
    });
}
