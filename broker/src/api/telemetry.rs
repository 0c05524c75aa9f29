//! GetTelemetrySubscriptions and PushTelemetry (KIP-714): clients fetch the list of metrics that operators have
//! subscribed to, and push them.
//!
//! `subscriptions` selects the metrics for a client, and `instances` validates its requests. Accepted metrics are
//! exported with the broker's own (`odradek_node::metrics::clients`), which replaces Kafka's receiver plugin. Metrics
//! without a subscription are discarded, so a client cannot create time series that no operator has requested.

mod instances;
mod subscriptions;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use odradek_common::config::BrokerConfig;
use odradek_common::time::Instant;
use odradek_common::{ErrorCode, Uuid};
use odradek_metadata::Image;
use odradek_node::World;
use odradek_node::metrics::clients::{ClientMetrics, PushedMetrics, PushingClient};
use odradek_node::metrics::{Histogram, Metric};
use odradek_records::compression::decompress;
use odradek_records::{Codec, CompressionError};
use odradek_wire::{
    ApiKey, GetTelemetrySubscriptionsRequest, GetTelemetrySubscriptionsResponse, PushTelemetryRequest,
    PushTelemetryResponse, Str,
};
use parking_lot::Mutex;

use self::instances::ClientInstances;
use self::subscriptions::{ClientSubscriptions, Subscriptions, property};
use super::dispatch::ClientRequest;
use super::{Api, HandlerOutcome, RequestContext};

/// The compression codecs that clients may use for pushed metrics, in Kafka's order of preference.
const CODECS: [Codec; 4] = [Codec::Zstd, Codec::Lz4, Codec::Gzip, Codec::Snappy];
/// The longest time for which the metrics of a departed client are still exported, so that a scrape or OTLP push at the
/// default interval sees them.
const LINGER: Duration = Duration::from_secs(90);

/// The broker's state for client telemetry (KIP-714).
pub struct ClientTelemetry {
    bytes_max: usize,
    /// The cached subscriptions, with the metadata offset up to which they are current.
    subscriptions: Mutex<(i64, Arc<Subscriptions>)>,
    instances: Mutex<ClientInstances>,
    pushed: ClientMetrics,
    /// This histogram and the next two only provide counts and rates, so they always record 0.
    unknown_subscriptions: Histogram,
    throttles: Histogram,
    export_errors: Histogram,
    export_times: Histogram,
}

/// A PushTelemetry request that has been validated against its client instance.
struct AcceptedPush {
    codec: Codec,
    subscriptions: ClientSubscriptions,
    client: PushingClient,
}

impl Api {
    /// Returns true if ApiVersions should omit this KIP-714 API because no subscription exists. Kafka advertises these
    /// APIs only once a receiver is configured, and librdkafka logs a line whenever they are advertised. They are still
    /// served, because a connection may predate the deletion of the last subscription.
    pub(super) fn hides_telemetry(&self, key: ApiKey) -> bool {
        matches!(key, ApiKey::GetTelemetrySubscriptions | ApiKey::PushTelemetry)
            && self.config.has_client_telemetry()
            && self.telemetry.subscriptions(&self.cache.image()).is_empty()
    }

    pub(super) fn get_telemetry_subscriptions(
        self: &Arc<Self>,
        client_request: ClientRequest<GetTelemetrySubscriptionsRequest>,
    ) -> HandlerOutcome<GetTelemetrySubscriptionsResponse> {
        let ClientRequest { context, body: request, .. } = client_request;
        let id =
            if request.client_instance_id.is_zero() { self.world.random_uuid() } else { request.client_instance_id };
        let subscriptions = self.telemetry.subscriptions(&self.cache.image());
        let response = self.telemetry.subscribe(id, &context, &subscriptions, self.world.instant());
        HandlerOutcome::Done(response.unwrap_or_else(|error| GetTelemetrySubscriptionsResponse {
            error_code: error.code(),
            ..GetTelemetrySubscriptionsResponse::default()
        }))
    }

    pub(super) fn push_telemetry(
        self: &Arc<Self>,
        client_request: ClientRequest<PushTelemetryRequest>,
    ) -> HandlerOutcome<PushTelemetryResponse> {
        let ClientRequest { context, body: request, permit, .. } = client_request;
        let response = |error: Option<ErrorCode>| PushTelemetryResponse {
            error_code: error.map_or(0, ErrorCode::code),
            ..PushTelemetryResponse::default()
        };

        let subscriptions = self.telemetry.subscriptions(&self.cache.image());
        let accepted = match self.telemetry.accept(&request, &context, &subscriptions, self.world.instant()) {
            Ok(accepted) => accepted,
            Err(error) => return HandlerOutcome::Done(response(Some(error))),
        };

        // Decoding a megabyte takes milliseconds, so it runs on the blocking pool to avoid stalling other connections.
        let telemetry = self.telemetry.clone();
        let world = self.world.clone();
        let pool = self.world.clone();
        let export = move || {
            let _permit = permit;
            telemetry.export(&world, &request, accepted)
        };
        HandlerOutcome::waiting(async move { response(pool.spawn_blocking(export).await.err()) })
    }
}

impl ClientTelemetry {
    pub fn new(config: &BrokerConfig) -> Self {
        Self {
            bytes_max: usize::try_from(config.metrics.telemetry_bytes_max).unwrap_or(0),
            subscriptions: Mutex::new((i64::MIN, Arc::default())),
            instances: Mutex::default(),
            pushed: ClientMetrics::new(config.metrics.client_series_max),
            unknown_subscriptions: Histogram::new(),
            throttles: Histogram::new(),
            export_errors: Histogram::new(),
            export_times: Histogram::new(),
        }
    }

    pub(super) fn on_disconnect(&self, connection: u64, world: &World) {
        let id = self.instances.lock().on_disconnect(connection);
        if let Some(id) = id {
            self.pushed.on_leave(id, world.instant() + LINGER);
        }
    }

    /// Returns the metrics that clients have pushed, and Kafka's `client-metrics` group summed over all client
    /// instances.
    pub fn metrics(&self, now: Instant) -> Vec<Metric> {
        let name = |end: &str| format!("kafka_server_client_metrics_{end}");
        let instances = self.instances.lock().count(now);
        let times = self.export_times.recent(now);
        let mut metrics = vec![
            Metric::gauge(name("instance_count"), "Client instances that this broker knows.").of(instances as f64),
            Metric::gauge(name("plugin_export_time_avg"), "The mean time to read a push, in ms.")
                .of(times.mean() / 1e3),
            Metric::gauge(name("plugin_export_time_max"), "The longest time to read a push, in ms.")
                .of(times.max() / 1e3),
        ];

        for (meter, help, events) in [
            ("unknown_subscription_request", "Pushes with an outdated subscription id.", &self.unknown_subscriptions),
            ("throttle", "Requests of telemetry that came before their time.", &self.throttles),
            ("plugin_export", "Pushes that were read.", &self.export_times),
            ("plugin_error", "Pushes that could not be read.", &self.export_errors),
        ] {
            metrics.push(Metric::counter(name(&format!("{meter}_count")), help).of(events.count() as f64));
            metrics.push(Metric::gauge(name(&format!("{meter}_rate")), help).of(events.recent(now).rate()));
        }
        metrics.extend(self.pushed.metrics(now));
        metrics
    }

    fn subscriptions(&self, image: &Image) -> Arc<Subscriptions> {
        let (offset, current) = &mut *self.subscriptions.lock();
        if *offset < image.offset() {
            *offset = image.offset();
            if let Some(changed) = current.changed(image) {
                *current = Arc::new(changed);
            }
        }
        current.clone()
    }

    fn subscribe(
        &self,
        id: Uuid,
        context: &RequestContext,
        subscriptions: &Subscriptions,
        now: Instant,
    ) -> Result<GetTelemetrySubscriptionsResponse, ErrorCode> {
        check_instance_id(id)?;
        let mut instances = self.instances.lock();
        let instance = instances.touch(id, context, subscriptions, now);
        instance.on_fetch(now).inspect_err(|error| self.count_refusal(*error))?;
        Ok(GetTelemetrySubscriptionsResponse {
            client_instance_id: id,
            subscription_id: instance.subscription_id,
            accepted_compression_types: CODECS.iter().map(|codec| codec.id().cast_signed()).collect(),
            push_interval_ms: i32::try_from(instance.subscriptions.interval().as_millis()).unwrap_or(i32::MAX),
            telemetry_max_bytes: i32::try_from(self.bytes_max).unwrap_or(i32::MAX),
            delta_temporality: true,
            requested_metrics: instance.subscriptions.prefixes().into_iter().map(Str::from).collect(),
            ..GetTelemetrySubscriptionsResponse::default()
        })
    }

    fn accept(
        &self,
        request: &PushTelemetryRequest,
        context: &RequestContext,
        subscriptions: &Subscriptions,
        now: Instant,
    ) -> Result<AcceptedPush, ErrorCode> {
        let instance_id = request.client_instance_id;
        check_instance_id(instance_id)?;

        let (codec, subscriptions, expires_at) = {
            let mut instances = self.instances.lock();
            let instance = instances.touch(instance_id, context, subscriptions, now);
            let codec =
                instance.on_push(request, self.bytes_max, now).inspect_err(|error| self.count_refusal(*error))?;
            (codec, instance.subscriptions.clone(), instance.expires_at)
        };

        let details = ["client_software_name", "client_software_version", "client_source_address"].into_iter();
        let details = details.filter_map(|name| Some((name, property(name, instance_id, context)?)));
        let details = details.chain([("principal", context.identity.principal.to_string())]).collect();
        let client =
            PushingClient { instance_id, client_id: context.client_id.as_str().to_owned(), details, expires_at };
        Ok(AcceptedPush { codec, subscriptions, client })
    }

    /// Decodes the payload of a push, and replaces the client's exported metrics with it. An empty payload keeps them.
    fn export(&self, world: &World, request: &PushTelemetryRequest, push: AcceptedPush) -> Result<(), ErrorCode> {
        let start = world.now();
        if !request.metrics.is_empty() {
            let client_id = push.client.client_id.clone();
            let pushed = self.read(&request.metrics, &push).map_err(|(error, cause)| {
                self.export_errors.record(0);
                tracing::warn!(
                    event = "client_metrics.refused", recurring = %error, %client_id, %cause,
                    remedy = "subscribe to fewer metrics or raise telemetry.max.bytes; for other causes, check the client",
                    "metrics that clients push cannot be read"
                );
                error
            })?;

            if self.pushed.update(push.client, pushed, start) > 0 {
                tracing::warn!(
                    event = "client_metrics.dropped", recurring = "", %client_id,
                    remedy = "subscribe to fewer metrics or clients, or raise odradek.metrics.client.series.max",
                    "some metrics that clients push are not exported"
                );
            }
            self.export_times.record_duration(world.instant().saturating_since(start.instant));
        }

        if request.terminating {
            self.pushed.on_leave(request.client_instance_id, start.instant + LINGER);
        }
        Ok(())
    }

    fn read(&self, payload: &[u8], push: &AcceptedPush) -> Result<PushedMetrics, (ErrorCode, String)> {
        let payload = decompress(push.codec, payload, self.bytes_max).map_err(|error| match error {
            CompressionError::TooLarge { bytes_max } => {
                (ErrorCode::TelemetryTooLarge, format!("the payload decompresses to more than {bytes_max} bytes"))
            }
            _ => (ErrorCode::InvalidRecord, format!("the payload is not valid {}", push.codec.name())),
        })?;
        let pushed = PushedMetrics::decode(&payload, |name| push.subscriptions.includes(name));
        pushed.map_err(|error| (ErrorCode::InvalidRecord, error.to_string()))
    }

    fn count_refusal(&self, error: ErrorCode) {
        match error {
            ErrorCode::ThrottlingQuotaExceeded => self.throttles.record(0),
            ErrorCode::UnknownSubscriptionId => self.unknown_subscriptions.record(0),
            _ => {}
        }
    }
}

/// Refuses the UUIDs that Kafka reserves.
fn check_instance_id(id: Uuid) -> Result<(), ErrorCode> {
    if [Uuid::ZERO, Uuid::ONE].contains(&id) { Err(ErrorCode::InvalidRequest) } else { Ok(()) }
}
