//! Pushes a node's metrics to an OpenTelemetry collector (OTLP/HTTP with Protobuf).
//!
//! As the specification requires, a request is retried after a connection failure and after the statuses 429, 502, 503
//! and 504, with exponential backoff or after the collector's `Retry-After`. Values are cumulative, so the next
//! interval's request replaces one that is still undelivered: at most one request is in memory, and no count is lost.

pub(super) mod messages;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use bytes::Bytes;
use hyper::header::{HeaderName, HeaderValue};
use odradek_common::config::OtlpConfig;
use odradek_common::rng::Rng;
use odradek_common::security::NodeKind;
use odradek_common::time::{Instant, Timestamp};
use odradek_proto::otlp::{ExportResponse, FailureStatus};
use percent_encoding::percent_decode_str;
use prost::Message;

use self::messages::PointTimes;
use super::{Counter, Metric, Metrics, gzip};
use crate::http::{HttpClient, HttpError, HttpRequest, HttpResponse, HttpUrl};
use crate::log;
use crate::world::{Backoff, World};

/// The path that is used if the endpoint URL has none.
const DEFAULT_PATH: &str = "/v1/metrics";
/// The headers that describe the body and its destination. The config cannot set them.
const OWN_HEADERS: [&str; 5] = ["content-type", "content-encoding", "content-length", "transfer-encoding", "host"];

/// The cap on a collector's `Retry-After`, so that one wrong response cannot stop the pushes.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(600);
/// The delay of the first push, unless the push interval is shorter. It is short so that a wrong endpoint is logged
/// soon after startup.
const FIRST_PUSH: Duration = Duration::from_secs(5);

/// The validated configuration of the OTLP push.
pub(super) struct OtlpTarget {
    url: HttpUrl,
    headers: Vec<(String, String)>,
    attributes: Vec<(String, String)>,
    interval: Duration,
    timeout: Duration,
    is_gzip: bool,
}

impl OtlpTarget {
    /// Validates `config`, or returns `None` if it has no endpoint. Errors never quote a header's value or the URL,
    /// which may contain secrets.
    pub fn of(config: &OtlpConfig) -> anyhow::Result<Option<Self>> {
        let Some(endpoint) = &config.endpoint else { return Ok(None) };
        let url =
            endpoint.parse().and_then(|url: HttpUrl| if url.path() == "/" { url.join(DEFAULT_PATH) } else { Ok(url) });
        let url = url.context("odradek.metrics.otlp.endpoint")?;
        Ok(Some(Self {
            url,
            headers: pairs(&config.headers).and_then(check_headers).context("odradek.metrics.otlp.headers")?,
            attributes: pairs(&config.resource_attributes).context("odradek.metrics.otlp.resource.attributes")?,
            interval: config.interval,
            timeout: config.timeout,
            is_gzip: config.compression == "gzip",
        }))
    }

    pub fn pusher(
        self,
        world: &World,
        metrics: &Metrics,
        start: Timestamp,
        role: NodeKind,
        node_id: i32,
        cluster_id: &str,
    ) -> OtlpPusher {
        let own = [
            ("service.name", format!("odradek-{role}")),
            ("service.version", env!("CARGO_PKG_VERSION").to_owned()),
            ("service.instance.id", format!("{cluster_id}-{node_id}")),
            ("kafka.cluster.id", cluster_id.to_owned()),
            ("kafka.node.id", node_id.to_string()),
        ];
        let mut resource = BTreeMap::from(own.map(|(key, value)| (key.to_owned(), value)));
        resource.extend(self.attributes.iter().cloned());
        let counts = Arc::new(RequestCounts::default());
        let collected = counts.clone();
        metrics.register(move || vec![collected.metric()]);
        let resource = resource.into_iter().collect();
        OtlpPusher { target: self, world: world.clone(), metrics: metrics.clone(), resource, start, counts }
    }
}

/// Parses `NAME=VALUE,NAME=VALUE` with percent-encoded values, as in `OTEL_EXPORTER_OTLP_HEADERS`.
fn pairs(text: &str) -> anyhow::Result<Vec<(String, String)>> {
    let mut pairs = Vec::new();
    for (index, item) in text.split(',').enumerate().filter(|(_, item)| !item.trim().is_empty()) {
        let pair = item.split_once('=').filter(|(name, _)| !name.trim().is_empty());
        let pair =
            pair.and_then(|(name, value)| Some((name.trim(), percent_decode_str(value.trim()).decode_utf8().ok()?)));
        let Some((name, value)) = pair else {
            bail!("entry {} is not NAME=VALUE; write a comma in a value as %2C", index + 1);
        };
        pairs.push((name.to_owned(), value.into_owned()));
    }
    Ok(pairs)
}

fn check_headers(headers: Vec<(String, String)>) -> anyhow::Result<Vec<(String, String)>> {
    for (index, (name, value)) in headers.iter().enumerate() {
        match (HeaderName::try_from(name), HeaderValue::from_bytes(value.as_bytes())) {
            (Ok(name), _) if OWN_HEADERS.contains(&name.as_str()) => bail!("the node sets {name} itself; remove it"),
            (Ok(_), Ok(_)) => {}
            _ => bail!("entry {} has a character that HTTP forbids; write it as NAME=VALUE", index + 1),
        }
    }
    Ok(headers)
}

#[derive(Default)]
struct RequestCounts {
    accepted: Counter,
    failed: Counter,
}

impl RequestCounts {
    fn metric(&self) -> Metric {
        Metric::counter("odradek_otlp_requests_total", "Requests to the OTLP collector, retries included.")
            .with(vec![("outcome", "accepted".to_owned())], self.accepted.get() as f64)
            .with(vec![("outcome", "failed".to_owned())], self.failed.get() as f64)
    }
}

/// Why the collector did not accept all of a request, and whether to retry it.
#[derive(Debug, PartialEq, Eq)]
struct PushFailure {
    cause: String,
    retry: Retry,
}

#[derive(Debug, PartialEq, Eq)]
enum Retry {
    Never,
    WithBackoff,
    After(Duration),
}

/// The task that periodically pushes metrics to the OTLP collector.
pub(super) struct OtlpPusher {
    target: OtlpTarget,
    world: World,
    metrics: Metrics,
    resource: Arc<[(String, String)]>,
    start: Timestamp,
    counts: Arc<RequestCounts>,
}

impl OtlpPusher {
    pub async fn run(self) {
        let OtlpTarget { url, interval, .. } = &self.target;
        tracing::info!(event = "metrics.pushing", collector = %url, ?interval, "metrics are pushed by OTLP");
        let mut due = self.world.instant() + FIRST_PUSH.min(*interval);
        loop {
            self.world.clock.sleep_until(due).await;
            let next = self.world.instant() + *interval;
            due = self.deliver(self.body().await, next).await;
        }
    }

    async fn body(&self) -> Bytes {
        let world = self.world.clone();
        let resource = self.resource.clone();
        let start = self.start;
        let is_gzip = self.target.is_gzip;
        let encode = move |metrics| {
            let body = messages::encode(&resource, metrics, PointTimes { start, now: world.timestamp() });
            if is_gzip { gzip(&body) } else { body }
        };
        self.metrics.encode(&self.world, encode).await.into()
    }

    /// Sends `body`, and retries until it is accepted or permanently rejected, or the push due at `next` would
    /// supersede it. Returns the time of the next push, which `Retry-After` may postpone.
    async fn deliver(&self, body: Bytes, next: Instant) -> Instant {
        let client = HttpClient::new(&self.world);
        let request = self.request(body);
        let mut backoff = Backoff::RESOURCE;

        loop {
            let response = client.send(request.clone()).await;
            let Err(failure) = judge(response, self.world.timestamp()) else {
                self.counts.accepted.increment();
                log::ended("metrics.push_failed", "", "the OTLP collector accepts metrics again");
                return next;
            };

            self.counts.failed.increment();
            tracing::warn!(
                event = "metrics.push_failed", ongoing = "", collector = %self.target.url, cause = failure.cause,
                remedy = "check the collector, odradek.metrics.otlp.endpoint and odradek.metrics.otlp.headers",
                "metrics do not reach the OTLP collector; counters catch up with the next accepted push"
            );

            // Jitter keeps the nodes from retrying at the same time.
            let half = backoff.next_pause() / 2;
            let jittered = half + Duration::from_nanos(self.world.rng().below(half.as_nanos() as u64));
            let (least, pause) = match failure.retry {
                Retry::Never => return next,
                Retry::WithBackoff => (Duration::ZERO, jittered),
                Retry::After(asked) => (asked, asked.max(jittered)),
            };

            let now = self.world.instant();
            if now + pause >= next {
                return next.max(now + least);
            }
            self.world.sleep(pause).await;
        }
    }

    fn request(&self, body: Bytes) -> HttpRequest {
        let target = &self.target;
        let request = HttpRequest::post(&target.url, "application/x-protobuf", body).time_limit(target.timeout);
        let request = if target.is_gzip { request.header("content-encoding", "gzip") } else { request };
        target.headers.iter().fold(request, |request, (name, value)| request.header(name, value))
    }
}

fn judge(response: Result<HttpResponse, HttpError>, now: Timestamp) -> Result<(), PushFailure> {
    let response = response.map_err(|error| PushFailure { cause: error.to_string(), retry: Retry::WithBackoff })?;
    let retry = match response.status {
        200..=299 => return check_partial_success(&response.body),
        429 | 502 | 503 | 504 => {
            let asked = response.header("retry-after").and_then(|text| retry_after(text, now));
            asked.map_or(Retry::WithBackoff, |asked| Retry::After(asked.min(RETRY_AFTER_MAX)))
        }
        _ => Retry::Never,
    };
    let status = FailureStatus::decode(&response.body[..]).ok().filter(|status| !status.message.is_empty());
    let detail = status.map(|status| format!(": {}", status.message)).unwrap_or_default();
    Err(PushFailure { cause: format!("HTTP status {}{detail}", response.status), retry })
}

fn check_partial_success(body: &[u8]) -> Result<(), PushFailure> {
    match ExportResponse::decode(body).ok().and_then(|response| response.partial_success) {
        Some(partial) if partial.rejected_data_points > 0 => Err(PushFailure {
            cause: format!("{} points were rejected: {}", partial.rejected_data_points, partial.error_message),
            retry: Retry::Never,
        }),
        _ => Ok(()),
    }
}

/// Parses a `Retry-After` header, which is a number of seconds or a date, into a delay.
fn retry_after(text: &str, now: Timestamp) -> Option<Duration> {
    text.trim().parse().ok().map(Duration::from_secs).or_else(|| {
        let date = jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(text).ok()?;
        Some(Duration::from_millis(date.as_millisecond().saturating_sub(now.0).try_into().unwrap_or(0)))
    })
}

#[cfg(test)]
mod tests {
    use hyper::HeaderMap;
    use odradek_proto::otlp::PartialSuccess;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    fn target(endpoint: &str, headers: &str) -> anyhow::Result<OtlpTarget> {
        let config =
            OtlpConfig { endpoint: Some(endpoint.to_owned()), headers: headers.to_owned(), ..Default::default() };
        OtlpTarget::of(&config).map(|target| target.expect("an endpoint"))
    }

    fn judged(status: u16, retry_after: &'static str, body: Vec<u8>) -> Result<(), PushFailure> {
        let headers = HeaderMap::from_iter([(hyper::header::RETRY_AFTER, HeaderValue::from_static(retry_after))]);
        judge(Ok(HttpResponse { status, headers, body: body.into() }), Timestamp(10_000))
    }

    #[test]
    fn configs_form_a_request_or_an_error_without_secrets() {
        let found = target("http://h:4318", " a = b%2Cc=, Authorization=Bearer x,").expect("valid");
        assert_eq!(found.url.path(), DEFAULT_PATH);
        assert_eq!(found.headers, [("a", "b,c="), ("Authorization", "Bearer x")].map(|(a, b)| (a.into(), b.into())));
        assert_eq!(target("http://h", "team=Z%C3%BCrich").expect("valid").headers[0].1, "Zürich");
        assert_eq!(target("https://h/otlp/v1/metrics", "").expect("valid").url.path(), "/otlp/v1/metrics");
        for (endpoint, headers, expected) in [
            ("h:4318/secret", "", "endpoint: not a URL"),
            ("http://h", "a=b,secret", "headers: entry 2 is not NAME=VALUE"),
            ("http://h", "Authorization: Basic secret=", "headers: entry 1 has a character"),
            ("http://h", "a=secret%0D%0Ab: c", "headers: entry 1 has a character"),
            ("http://h", "Content-Length=1", "sets content-length itself"),
        ] {
            let error = format!("{:#}", target(endpoint, headers).err().expect(expected));
            assert!(error.contains(expected) && !error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn only_the_statuses_of_the_specification_are_retried() {
        let after = |seconds| Some(Retry::After(Duration::from_secs(seconds)));
        for (status, header, expected) in [
            (200, "", None),
            (204, "", None),
            (307, "", Some(Retry::Never)),
            (400, "5", Some(Retry::Never)),
            (500, "", Some(Retry::Never)),
            (502, "", Some(Retry::WithBackoff)),
            (504, "soon", Some(Retry::WithBackoff)),
            (429, "7", after(7)),
            (503, "Thu, 01 Jan 1970 00:00:30 GMT", after(20)),
            (503, "Thu, 01 Jan 1970 00:00:01 GMT", after(0)),
            (503, "18446744073709551615", after(600)),
        ] {
            assert_eq!(
                judged(status, header, Vec::new()).err().map(|failure| failure.retry),
                expected,
                "{status} {header}"
            );
        }
    }

    /// Delivers a body to a collector with these responses. Returns the time of the next push.
    async fn delivered(world: &World, responses: &[&str], next: Instant) -> Instant {
        let listener = world.net.bind("127.0.0.1", 0).await.expect("bound");
        let target = target(&format!("http://{}", listener.local_addr().expect("bound")), "").expect("valid");
        let pusher = target.pusher(world, &Metrics::default(), Timestamp(0), NodeKind::Broker, 1, "cluster");
        let collector = async {
            for response in responses {
                let mut socket = listener.accept().await.expect("a request");
                let mut request = Vec::new();
                while !request.ends_with(b"\r\n\r\nbody") {
                    request.push(socket.read_u8().await.expect("a whole request"));
                }
                socket.write_all(response.as_bytes()).await.expect("sent");
            }
        };
        let both = futures::future::join(pusher.deliver("body".into(), next), collector);
        world.timeout(Duration::from_secs(60), both).await.expect("one request for each response").0
    }

    #[tokio::test]
    async fn a_body_is_repeated_until_it_is_accepted_refused_or_outdated() {
        let world = World::real();
        let next = world.instant() + Duration::from_secs(300);
        assert_eq!(delivered(&world, &["", "HTTP/1.0 200 OK\r\n\r\n"], next).await, next);
        assert_eq!(delivered(&world, &["HTTP/1.0 400 No\r\n\r\n"], next).await, next);
        let throttled = delivered(&world, &["HTTP/1.0 429 Wait\r\nretry-after: 400\r\n\r\n"], next).await;
        assert!(throttled >= next + Duration::from_secs(100));
    }

    #[test]
    fn the_collectors_reason_is_reported() {
        let partial = |rejected_data_points| {
            let partial_success = Some(PartialSuccess { rejected_data_points, error_message: "too old".to_owned() });
            judged(200, "", ExportResponse { partial_success }.encode_to_vec())
        };
        assert_eq!(partial(0), Ok(()));
        assert_eq!(
            partial(2),
            Err(PushFailure { cause: "2 points were rejected: too old".to_owned(), retry: Retry::Never })
        );
        let refused = judged(401, "", FailureStatus { message: "no token".to_owned() }.encode_to_vec());
        assert_eq!(refused.expect_err("refused").cause, "HTTP status 401: no token");
    }
}
