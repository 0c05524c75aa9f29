//! The HTTP server of the metrics listener: `/metrics`, and the probes `/live` and `/ready`.
//!
//! Any client may connect, so the number of connections and the size and duration of a request are limited. Each
//! connection serves one request. A probe never waits for a scrape: it uses no blocking thread, and at the connection
//! limit a new connection evicts the oldest one that is not being sent metrics. `guard` decides who may read the
//! metrics.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{
    ACCEPT, ACCEPT_ENCODING, ALLOW, AUTHORIZATION, CONTENT_ENCODING, CONTENT_TYPE, HeaderName, HeaderValue, VARY,
    WWW_AUTHENTICATE,
};
use hyper::http::request::Parts;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{HeaderMap, Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use odradek_common::time::Instant;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::exporter::{Readiness, ReadinessProbe};
use super::guard::{ScrapeGuard, ScraperProof};
use super::text::{TextFormat, render};
use super::{Metrics, gzip};
use crate::http::accept::{self, LastActivity};
use crate::http::hosts::{FOREIGN_HOST, KnownHosts};
use crate::world::{Listener, Socket, TaskHandle, World};

const CONNECTIONS_MAX: usize = 64;
/// The most scrape responses that may be in memory at once. Further scrapes wait.
const SCRAPES_MAX: usize = 8;
/// The size limit of a request, which is the lowest that hyper's parser accepts. A scrape request is a few hundred
/// bytes.
const REQUEST_BYTES_MAX: usize = 8 * 1024;
/// The timeout from accepting a connection to the end of its response.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(10);

const TEXT: &str = "text/plain; charset=utf-8";

/// Holds a connection's scrape permit once it has one. The slot is dropped when the connection closes.
struct ScrapeSlot {
    permit: OnceLock<OwnedSemaphorePermit>,
    activity: LastActivity,
}

struct MetricsServer {
    world: World,
    guard: ScrapeGuard,
    hosts: KnownHosts,
    metrics: Metrics,
    readiness: ReadinessProbe,
    scrapes: Arc<Semaphore>,
}

/// Spawns the metrics server, which runs until the returned task is aborted.
pub(super) fn serve(
    world: &World,
    listener: Box<dyn Listener>,
    guard: ScrapeGuard,
    hosts: KnownHosts,
    metrics: Metrics,
    readiness: ReadinessProbe,
) -> TaskHandle {
    let server = Arc::new(MetricsServer {
        world: world.clone(),
        guard,
        hosts,
        metrics,
        readiness,
        scrapes: Arc::new(Semaphore::new(SCRAPES_MAX)),
    });
    let converse = move |socket, activity| server.clone().converse(socket, activity);
    world.spawn("metrics", accept::serve(world.clone(), listener, "metrics", CONNECTIONS_MAX, converse))
}

impl MetricsServer {
    async fn converse(self: Arc<Self>, socket: Socket, activity: LastActivity) {
        let slot = ScrapeSlot { permit: OnceLock::new(), activity };
        let connection = async {
            let Some((socket, proof)) = self.guard.greet(&self.world, socket).await else { return Ok(()) };
            let peer = socket.peer;
            let service = service_fn(|request: Request<hyper::body::Incoming>| {
                // The request body is never read.
                let server = &self;
                let slot = &slot;
                let (head, _) = request.into_parts();
                async move { Ok::<_, Infallible>(server.respond(&head, slot, peer, proof).await) }
            });
            http1::Builder::new()
                .keep_alive(false)
                .max_buf_size(REQUEST_BYTES_MAX)
                .serve_connection(TokioIo::new(socket), service)
                .await
        };

        match self.world.timeout(REQUEST_TIME_MAX, connection).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::debug!(%error, "a request for metrics"),
            Err(elapsed) => tracing::debug!(error = %elapsed, "a request for metrics"),
        }
    }

    async fn respond(
        &self,
        head: &Parts,
        slot: &ScrapeSlot,
        peer: SocketAddr,
        proof: ScraperProof,
    ) -> Response<Full<Bytes>> {
        let is_read = head.method == Method::GET || head.method == Method::HEAD;
        match head.uri.path() {
            "/metrics" | "/live" | "/ready" if !is_read => {
                let mut refused = response(StatusCode::METHOD_NOT_ALLOWED, TEXT, "only GET is served\n");
                refused.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
                refused
            }
            "/metrics" if self.guard.is_open() && self.hosts.refuses_browser(&head.headers) => {
                response(StatusCode::FORBIDDEN, TEXT, format!("{FOREIGN_HOST}\n"))
            }
            "/metrics" => match self.guard.refusal(peer, proof, head.headers.get(AUTHORIZATION)) {
                None => self.scrape(&head.headers, slot).await,
                Some((status, reason)) => {
                    let mut refused = response(status, TEXT, format!("{reason}\n"));
                    if status == StatusCode::UNAUTHORIZED {
                        refused
                            .headers_mut()
                            .insert(WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"metrics\""));
                    }
                    refused
                }
            },
            "/live" => response(StatusCode::OK, TEXT, "live: this process runs\n"),
            "/ready" => match self.readiness.check() {
                Readiness::Ready(reason) => response(StatusCode::OK, TEXT, format!("ready: {reason}\n")),
                Readiness::NotReady(reason) => {
                    response(StatusCode::SERVICE_UNAVAILABLE, TEXT, format!("not ready: {reason}\n"))
                }
            },
            _ => response(StatusCode::NOT_FOUND, TEXT, "metrics are at /metrics, and probes at /live and /ready\n"),
        }
    }

    async fn scrape(&self, headers: &HeaderMap, slot: &ScrapeSlot) -> Response<Full<Bytes>> {
        // The semaphore is never closed.
        if let Ok(permit) = self.scrapes.clone().acquire_owned().await {
            let _ = slot.permit.set(permit);
            // A connection that is being sent metrics is evicted last.
            slot.activity.note(Instant(u64::MAX));
        }

        let format = format_for(headers);
        let is_gzip = quality(headers, ACCEPT_ENCODING, "gzip") > 0.0;
        let encode = move |metrics: Vec<_>| {
            let text = render(&metrics, format).into_bytes();
            if is_gzip { gzip(&text) } else { text }
        };

        let mut response =
            response(StatusCode::OK, format.content_type(), self.metrics.encode(&self.world, encode).await);
        response.headers_mut().insert(VARY, HeaderValue::from_static("accept, accept-encoding"));
        if is_gzip {
            response.headers_mut().insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        }
        response
    }
}

/// Selects OpenMetrics, unless the `Accept` header prefers plain text.
fn format_for(headers: &HeaderMap) -> TextFormat {
    if quality(headers, ACCEPT, "text/plain") > quality(headers, ACCEPT, "application/openmetrics-text") {
        TextFormat::Prometheus
    } else {
        TextFormat::OpenMetrics
    }
}

/// Returns the highest `q` weight that `header` gives to `choice` (RFC 9110, 12.4.2), or 0 if it does not list that
/// choice.
fn quality(headers: &HeaderMap, header: HeaderName, choice: &str) -> f32 {
    let items =
        headers.get_all(header).iter().filter_map(|value| value.to_str().ok()).flat_map(|value| value.split(','));
    let weights = items.filter_map(|item| {
        let mut parts = item.split(';').map(str::trim);
        let is_choice = parts.next()?.eq_ignore_ascii_case(choice);
        is_choice.then(|| parts.find_map(|part| part.strip_prefix("q=")?.parse().ok()).unwrap_or(1.0))
    });
    weights.fold(0.0, f32::max)
}

fn response(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::super::Gauge;
    use super::*;

    /// Returns the port. The server ends with the test's runtime.
    async fn start(source: impl Fn() + Send + Sync + 'static) -> u16 {
        let world = World::real();
        let metrics = Metrics::default();
        metrics.register(move || {
            source();
            vec![Gauge::count("odradek_one", "One number.", 3)]
        });
        let listener = world.net.bind("127.0.0.1", 0).await.expect("bound");
        let port = listener.local_addr().expect("bound").port();
        serve(&world, listener, ScrapeGuard::default(), KnownHosts::default(), metrics, ReadinessProbe::default());
        port
    }

    async fn send(port: u16, request: &[u8]) -> Socket {
        let mut socket = World::real().net.connect("127.0.0.1", port).await.expect("connected");
        socket.write_all(request).await.expect("sent");
        socket
    }

    async fn ask(port: u16, request: &[u8]) -> Vec<u8> {
        let mut answer = Vec::new();
        // A refused connection may end with a reset.
        let _ = send(port, request).await.read_to_end(&mut answer).await;
        answer
    }

    #[tokio::test]
    async fn every_request_is_served_refused_or_closed() {
        let port = start(|| ()).await;
        let long = [b"GET /".to_vec(), vec![b'x'; 3 * REQUEST_BYTES_MAX], b" HTTP/1.1\r\n\r\n".to_vec()].concat();
        let many: Vec<u8> = (0..3000).flat_map(|n| format!("a{n}: b\r\n").into_bytes()).collect();
        let many = [b"GET /metrics HTTP/1.1\r\n".to_vec(), many, b"\r\n".to_vec()].concat();
        let cases: [(&[u8], &str); 11] = [
            (b"GET /metrics HTTP/1.1\r\nhost: a\r\naccept-language: en\r\n\r\n", "HTTP/1.1 403 Forbidden"),
            (b"GET /metrics HTTP/1.1\r\nhost: localhost\r\naccept-language: en\r\n\r\n", "HTTP/1.1 200 OK"),
            (b"GET /metrics HTTP/1.1\r\nhost: a\r\n\r\n", "HTTP/1.1 200 OK"),
            (b"GET /metrics?x=1 HTTP/1.0\r\n\r\n", "HTTP/1.0 200 OK"),
            (b"GET / HTTP/1.1\r\nhost: a\r\n\r\n", "HTTP/1.1 404 Not Found"),
            (b"GET /ready HTTP/1.1\r\nhost: a\r\n\r\n", "HTTP/1.1 503 Service Unavailable"),
            (b"POST /metrics HTTP/1.1\r\nhost: a\r\ncontent-length: 0\r\n\r\n", "HTTP/1.1 405 Method Not Allowed"),
            (b"\x00\x00\x00\x10\x00\x12\x00\x03garbage\r\n\r\n", "HTTP/1.1 400 Bad Request"),
            (b"GET /metrics HTTP/1.1\r\nhost: a\r\ncontent-length: -1\r\n\r\n", "HTTP/1.1 400 Bad Request"),
            (&long, "HTTP/1.1 4"),
            (&many, "HTTP/1.1 4"),
        ];
        for (request, expected) in cases {
            let answer = String::from_utf8_lossy(&ask(port, request).await).into_owned();
            let shown = String::from_utf8_lossy(&request[..60.min(request.len())]);
            // A request that is too long may be refused by a reset, which can discard the response.
            assert!(answer.starts_with(expected) || (request.len() > 1000 && answer.is_empty()), "{shown}: {answer}");
            assert_eq!(answer.contains("odradek_one 3.0"), expected.ends_with("200 OK"), "{shown}: {answer}");
        }
    }

    #[tokio::test]
    async fn probes_are_answered_while_scrapes_hang_and_connections_are_silent() {
        let (release, released) = std::sync::mpsc::channel::<()>();
        let released = parking_lot::Mutex::new(released);
        let port = start(move || released.lock().recv().unwrap_or_default()).await;
        let mut others = Vec::new();
        for _ in 0..CONNECTIONS_MAX {
            others.push(send(port, b"GET /metrics HTTP/1.0\r\n\r\n").await);
            others.push(send(port, b"").await);
        }
        assert!(ask(port, b"GET /live HTTP/1.0\r\n\r\n").await.starts_with(b"HTTP/1.0 200 OK"));
        assert!(ask(port, b"GET /ready HTTP/1.0\r\n\r\n").await.ends_with(b"not ready: this node is starting\n"));
        drop((release, others));
        assert!(ask(port, b"GET /metrics HTTP/1.0\r\n\r\n").await.ends_with(b"# EOF\n"));
    }

    #[tokio::test]
    async fn the_response_is_compressed_on_request() {
        let port = start(|| ()).await;
        let answer =
            ask(port, b"GET /metrics HTTP/1.0\r\naccept-encoding: br, GZIP\r\naccept: text/plain\r\n\r\n").await;
        let (head, body) = answer.split_at(answer.windows(4).position(|end| end == b"\r\n\r\n").expect("a head") + 4);
        let head = String::from_utf8_lossy(head);
        let mut text = String::new();
        assert!(head.contains("content-encoding: gzip") && head.contains("version=0.0.4"), "{head}");
        flate2::read::GzDecoder::new(body).read_to_string(&mut text).expect("gzip");
        assert!(text.ends_with("odradek_one 3.0\n"), "{text}");
        assert!(ask(port, b"GET /metrics HTTP/1.0\r\naccept-encoding: gzip;q=0\r\n\r\n").await.ends_with(b"# EOF\n"));
    }

    #[test]
    fn the_weights_of_accept_select_the_format() {
        for (accept, expected) in [
            ("*/*", TextFormat::OpenMetrics),
            (
                "application/openmetrics-text;version=1.0.0;q=0.5,text/plain;version=0.0.4;q=0.3",
                TextFormat::OpenMetrics,
            ),
            ("text/plain; version=0.0.4, application/openmetrics-text; q=0.9", TextFormat::Prometheus),
        ] {
            assert_eq!(format_for(&HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static(accept))])), expected);
        }
    }
}
