//! Nodes push their metrics by OTLP, and clients push theirs to a broker (KIP-714).

use anyhow::{Context, ensure};
use odradek_common::{ErrorCode, Uuid};
use odradek_node::{Connection, World};
use odradek_records::Codec;
use odradek_records::compression::compress;
use odradek_tests::client::NewTopic;
use odradek_tests::cluster::Node;
use odradek_tests::wire::Reader;
use odradek_tests::{Cluster, Spec, ensure_eq, real, wait_for};
use odradek_wire::describe_configs_request::DescribeConfigsResource;
use odradek_wire::{ApiKey, DescribeConfigsRequest, GetTelemetrySubscriptionsRequest, PushTelemetryRequest};
use prost::Message;
use rdkafka::producer::{BaseProducer, Producer};

use super::collector::{
    CUMULATIVE, Collector, DELTA, Metric, MetricsData, NumberPoint, ResourceMetrics, ScopeMetrics, Sum, attribute,
};
use super::{LIMIT, get, value, wait_value};

const SECRET: &str = "s3cr3t";
const PUSH_BYTES_MAX: usize = 10_000;
const BROKER: i8 = 4;
const CLIENT_METRICS: i8 = 16;
/// Exported text must not end at the quote or at the line break.
const CLIENT_ID: &str = "wire\"} 1\n# EOF";

#[test]
fn nodes_push_by_otlp_and_clients_push_to_brokers() -> anyhow::Result<()> {
    let collector = Collector::start()?;
    let spec = Spec::new(1, 2)
        .set("odradek.metrics.listener", "127.0.0.1:0")
        .set("odradek.metrics.otlp.endpoint", format!("http://{}", collector.address))
        .set("odradek.metrics.otlp.headers", format!("Authorization=Bearer%20{SECRET}"))
        .set("odradek.metrics.otlp.resource.attributes", "deployment.environment.name=test")
        .set("odradek.metrics.otlp.interval.ms", 500)
        .set("telemetry.max.bytes", PUSH_BYTES_MAX)
        .set_broker(2, "odradek.metrics.listener", "")
        .set_broker(2, "odradek.metrics.otlp.endpoint", "");
    spec.run(|cluster| {
        check_offer(cluster, 1, false)?;
        let broker = cluster.broker(1);
        subscribe(cluster, "wire", &[("metrics", "app."), ("match", "client_id=(?s)wire.*")])?;
        let of_librdkafka = [("metrics", "*"), ("interval.ms", "200"), ("match", "client_software_name=librdkafka")];
        subscribe(cluster, "real", &of_librdkafka)?;
        wait_for("the subscriptions", LIMIT, || Ok(real::block_on(subscription(broker))?.1.map(drop)))?;
        check_offer(cluster, 1, true)?;
        check_offer(cluster, 2, false)?;
        real::block_on(push_by_hand(broker))?;
        outlast_an_outage(cluster, &collector)?;
        check_pushes(cluster, &collector)?;
        push_with_librdkafka(cluster, &collector)?;
        real::block_on(check_secrecy(cluster))
    });
    Ok(())
}

/// A broker offers the APIs if it exports metrics and a subscription exists.
fn check_offer(cluster: &Cluster, broker: i32, expected: bool) -> anyhow::Result<()> {
    let apis = cluster.client().connection(&cluster.broker(broker).address)?.api_versions()?;
    for key in [ApiKey::GetTelemetrySubscriptions, ApiKey::PushTelemetry] {
        let is_offered = apis.contains(&(key.code(), 0, 0));
        ensure!(is_offered == expected, "broker {broker} offers {key}: {is_offered}");
    }
    Ok(())
}

fn subscribe(cluster: &Cluster, name: &str, configs: &[(&str, &str)]) -> anyhow::Result<()> {
    let mut client = cluster.client();
    let connection = client.connection(&cluster.broker(1).address)?;
    let mut request = connection.request(ApiKey::IncrementalAlterConfigs.code(), 0);
    request.i32(1).i8(CLIENT_METRICS).string(name).i32(configs.len().try_into()?);
    for (config, value) in configs {
        request.string(config).i8(0).string(value);
    }
    request.i8(0);
    let body = connection.call(request)?;
    let mut response = Reader(&body);
    response.take(8)?;
    let code = response.i16()?;
    let message = response.string()?;
    ensure!(code == 0, "{name}: error {code} {message}");
    Ok(())
}

async fn connect(broker: &Node) -> anyhow::Result<Connection> {
    let (host, port) = broker.address.split_once(':').context("HOST:PORT")?;
    Ok(Connection::open(&World::real(), host, port.parse()?, CLIENT_ID, LIMIT).await?)
}

/// Returns the connection of a new client instance, and its empty push once it has the subscription.
async fn subscription(broker: &Node) -> anyhow::Result<(Connection, Option<PushTelemetryRequest>)> {
    let mut connection = connect(broker).await?;
    let found = connection.call(0, &GetTelemetrySubscriptionsRequest::default()).await?;
    ensure!(found.error_code == 0 && !found.client_instance_id.is_zero() && found.delta_temporality, "{found:?}");
    ensure!(found.accepted_compression_types == [4, 3, 1, 2] && found.push_interval_ms == 300_000, "{found:?}");
    ensure_eq!(usize::try_from(found.telemetry_max_bytes)?, PUSH_BYTES_MAX, "{found:?}");
    let push = PushTelemetryRequest {
        client_instance_id: found.client_instance_id,
        subscription_id: found.subscription_id,
        ..Default::default()
    };
    Ok((connection, (found.requested_metrics == ["app."]).then_some(push)))
}

/// Adds 2 to a subscribed counter and to another one.
fn payload() -> Vec<u8> {
    let point = NumberPoint { value: Some(2.0), ..Default::default() };
    let sum = Some(Sum { points: vec![point], temporality: DELTA, is_monotonic: true });
    let metrics =
        ["app.sent", "other.sent"].map(|name| Metric { name: name.into(), sum: sum.clone(), ..Default::default() });
    let scopes = vec![ScopeMetrics { metrics: metrics.into() }];
    MetricsData { resources: vec![ResourceMetrics { scopes, ..Default::default() }] }.encode_to_vec()
}

fn with_payload(push: &PushTelemetryRequest, codec: Codec, payload: &[u8]) -> PushTelemetryRequest {
    let mut metrics = Vec::new();
    compress(codec.into(), payload, &mut metrics).expect("compressed");
    PushTelemetryRequest { compression_type: codec.id().cast_signed(), metrics: metrics.into(), ..push.clone() }
}

async fn expect(connection: &mut Connection, push: &PushTelemetryRequest, expected: ErrorCode) -> anyhow::Result<()> {
    let found = ErrorCode::from_code(connection.call(0, push).await?.error_code);
    ensure!(found == expected, "{found}, not {expected}");
    Ok(())
}

async fn push_by_hand(broker: &Node) -> anyhow::Result<()> {
    // Kafka's commit 787c2b4: a reserved ID gets no subscription either.
    let reserved = GetTelemetrySubscriptionsRequest { client_instance_id: Uuid::ONE, ..Default::default() };
    let refused = connect(broker).await?.call(0, &reserved).await?;
    ensure_eq!(ErrorCode::from_code(refused.error_code), ErrorCode::InvalidRequest);

    type PushChange = fn(PushTelemetryRequest) -> PushTelemetryRequest;
    let refusals: [(PushChange, ErrorCode); 7] = [
        (|push| PushTelemetryRequest { client_instance_id: Uuid::ONE, ..push }, ErrorCode::InvalidRequest),
        (
            |push| PushTelemetryRequest { subscription_id: !push.subscription_id, ..push },
            ErrorCode::UnknownSubscriptionId,
        ),
        (|push| PushTelemetryRequest { compression_type: -1, ..push }, ErrorCode::UnsupportedCompressionType),
        (|push| with_payload(&push, Codec::None, &[0; PUSH_BYTES_MAX + 1]), ErrorCode::TelemetryTooLarge),
        (|push| with_payload(&push, Codec::Zstd, &[0; PUSH_BYTES_MAX + 1]), ErrorCode::TelemetryTooLarge),
        (|push| with_payload(&push, Codec::Gzip, b"no protobuf"), ErrorCode::InvalidRecord),
        (
            |push| PushTelemetryRequest { compression_type: 4, metrics: payload().into(), ..push },
            ErrorCode::InvalidRecord,
        ),
    ];
    for (spoil, expected) in refusals {
        let (mut connection, push) = subscription(broker).await?;
        expect(&mut connection, &spoil(push.context("subscribed")?), expected).await?;
    }
    for codec in Codec::ALL {
        let (mut connection, push) = subscription(broker).await?;
        let push = with_payload(&push.context("subscribed")?, codec, &payload());
        let last = PushTelemetryRequest { terminating: true, ..push.clone() };
        expect(&mut connection, &push, ErrorCode::None).await?;
        expect(&mut connection, &push, ErrorCode::ThrottlingQuotaExceeded).await?;
        expect(&mut connection, &last, ErrorCode::None).await?;
        expect(&mut connection, &last, ErrorCode::InvalidRequest).await?;
        let labels =
            format!("client_id=\"wire\\\"}} 1\u{fffd}# EOF\",client_instance_id=\"{}\"", push.client_instance_id);
        ensure_eq!(value(broker, &format!("kafka_client_app_sent_total{{{labels}"))?, 4.0, "{codec:?}");
    }
    ensure!(!get(broker, "/metrics")?.1.contains("other_sent"), "a metric without a subscription");
    for (name, expected) in [("throttle", 5.0), ("plugin_export", 10.0), ("plugin_error", 3.0)] {
        ensure_eq!(value(broker, &format!("kafka_server_client_metrics_{name}_count"))?, expected, "{name}");
    }
    Ok(())
}

/// Many failed pushes are one condition in the log, with a first line and a last one.
fn outlast_an_outage(cluster: &Cluster, collector: &Collector) -> anyhow::Result<()> {
    let broker = cluster.broker(1);
    wait_value(broker, "odradek_otlp_requests_total{outcome=\"failed\"", |count| count >= 3.0)?;
    collector.accept();
    wait_for("the end of the condition", LIMIT, || {
        Ok(broker.log_text().contains("accepts metrics again").then_some(()))
    })?;
    let log = broker.log_text();
    let lines: Vec<&str> = log.lines().filter(|line| line.contains("metrics.push_failed")).collect();
    ensure!(lines.len() == 2 && lines[0].contains("HTTP status 503"), "{lines:#?}");
    Ok(())
}

fn check_pushes(cluster: &Cluster, collector: &Collector) -> anyhow::Result<()> {
    let (push, sent) = collector.wait_metric("odradek-broker", "kafka_client_app_sent_total")?;
    for line in
        ["post /v1/metrics ", "content-type: application/x-protobuf", &format!("authorization: bearer {SECRET}")]
    {
        ensure!(push.head.contains(line), "{line} in {}", push.head);
    }
    let attributes =
        [("kafka.node.id", "1"), ("kafka.cluster.id", &cluster.cluster_id), ("deployment.environment.name", "test")];
    for (key, expected) in attributes {
        ensure_eq!(attribute(&push.resource, key), Some(expected), "{key} in {:?}", push.resource);
    }
    let sent = sent.sum.context("a sum")?;
    let is_whole = |point: &NumberPoint| point.value == Some(4.0) && 0 < point.start && point.start <= point.time;
    ensure!(sent.temporality == CUMULATIVE && sent.is_monotonic && sent.points.iter().all(is_whole), "{sent:?}");

    let (_, brokers) =
        collector.wait_metric("odradek-controller", "kafka_controller_kafkacontroller_activebrokercount")?;
    ensure_eq!(brokers.gauge.context("a gauge")?.points[0].value, Some(2.0));
    let name = "kafka_controller_controllereventmanager_eventqueuetime_seconds";
    let times = collector.wait_metric("odradek-controller", name)?.1.histogram.context("a histogram")?;
    let point = &times.points[0];
    ensure!(times.temporality == CUMULATIVE && point.buckets.len() == point.bounds.len() + 1, "{times:?}");
    ensure!(point.count > 0 && point.buckets.iter().sum::<u64>() == point.count, "{times:?}");
    Ok(())
}

fn push_with_librdkafka(cluster: &Cluster, collector: &Collector) -> anyhow::Result<()> {
    let broker = cluster.broker(1);
    cluster.client().create_topic(&NewTopic::assigned("real", &[&[1]]))?;
    let producer: BaseProducer = real::config(&broker.address).set("client.id", "real").create()?;
    wait_for("the latency that librdkafka has measured", LIMIT, || {
        // The request keeps a connection to the only broker that takes telemetry.
        producer.client().fetch_watermarks("real", 0, LIMIT)?;
        let (_, text) = get(broker, "/metrics")?;
        let mut latencies =
            text.lines().filter(|line| line.starts_with("org_apache_kafka_producer_node_request_latency_max{"));
        Ok(latencies.any(|line| line.contains("node_id=\"1\"") && !line.ends_with(" 0.0")).then_some(()))
    })?;
    let name = "org_apache_kafka_producer_connection_creation_total";
    let (_, text) = get(broker, "/metrics")?;
    let is_info =
        |line: &str| line.starts_with("odradek_client_info{client_id=\"real\"") && line.contains("\"librdkafka\"");
    ensure!(text.lines().any(is_info), "{text}");
    let sum = collector.wait_metric("odradek-broker", name)?.1.sum.context("a sum")?;
    ensure_eq!(attribute(&sum.points[0].attributes, "client_id"), Some("real"), "{sum:?}");
    Ok(())
}

async fn check_secrecy(cluster: &Cluster) -> anyhow::Result<()> {
    let resource = DescribeConfigsResource {
        resource_type: BROKER,
        resource_name: "1".into(),
        configuration_keys: None,
        ..Default::default()
    };
    let request = DescribeConfigsRequest { resources: vec![resource], include_synonyms: true, ..Default::default() };
    let described = format!("{:?}", connect(cluster.broker(1)).await?.call(4, &request).await?);
    for text in [described, cluster.broker(1).log_text()] {
        ensure!(text.contains("odradek.metrics.otlp.headers") && !text.contains(SECRET), "{text}");
    }
    Ok(())
}
