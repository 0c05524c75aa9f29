//! An HTTP and HTTPS client over the sockets of the `World`, for services such as telemetry collectors, identity
//! providers, schema registries and webhooks.
//!
//! Each request uses a new connection, and has a timeout and a response size limit. The client neither follows
//! redirects nor retries. It honours the proxy environment variables (see `proxy`).

pub mod accept;
pub mod hosts;
mod proxy;
mod url;

use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::header::{AUTHORIZATION, HOST, PROXY_AUTHORIZATION, USER_AGENT};
use hyper::{HeaderMap, Method, Request};
use hyper_util::rt::TokioIo;
use odradek_common::config::{HostPort, TlsSettings};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;

use self::HttpErrorKind::{Connect, Disconnected, InvalidRequest, InvalidResponse, Proxy, Timeout, Tls};
pub use self::url::HttpUrl;
use crate::security::tls;
use crate::world::World;

const TIME_LIMIT: Duration = Duration::from_secs(10);
const BODY_LIMIT: usize = 1 << 20;

/// The reason why a URL is invalid or a request got no usable response. The text contains no path, query or password.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct HttpError {
    pub kind: HttpErrorKind,
    text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpErrorKind {
    /// The URL or a header is invalid.
    InvalidRequest,
    /// The connection to the server could not be opened.
    Connect(io::ErrorKind),
    /// The proxy environment variable is invalid, the proxy cannot be reached, or it does not answer CONNECT with HTTP.
    Proxy,
    /// The proxy refused the connection with this HTTP status.
    ProxyStatus(u16),
    Tls,
    /// The connection ended before the response was complete, or the body's chunked encoding is invalid.
    Disconnected,
    /// The response's head is not valid HTTP, or its body exceeds the size limit.
    InvalidResponse,
    Timeout,
}

impl HttpErrorKind {
    fn because(self, cause: impl fmt::Display) -> HttpError {
        HttpError { kind: self, text: cause.to_string() }
    }
}

/// An HTTP request. By default it times out after 10 s, and the response body is limited to 1 MiB.
#[derive(Clone)]
pub struct HttpRequest {
    method: Method,
    url: HttpUrl,
    headers: Vec<(String, String)>,
    body: Bytes,
    time_limit: Duration,
    body_limit: usize,
    is_direct: bool,
}

impl HttpRequest {
    pub fn get(url: &HttpUrl) -> Self {
        Self {
            method: Method::GET,
            url: url.clone(),
            headers: Vec::new(),
            body: Bytes::new(),
            time_limit: TIME_LIMIT,
            body_limit: BODY_LIMIT,
            is_direct: false,
        }
    }

    pub fn post(url: &HttpUrl, content_type: &str, body: impl Into<Bytes>) -> Self {
        Self { method: Method::POST, body: body.into(), ..Self::get(url) }.header("content-type", content_type)
    }

    pub fn patch(url: &HttpUrl, content_type: &str, body: impl Into<Bytes>) -> Self {
        Self { method: Method::PATCH, ..Self::post(url, content_type, body) }
    }

    pub fn put(url: &HttpUrl, content_type: &str, body: impl Into<Bytes>) -> Self {
        Self { method: Method::PUT, ..Self::post(url, content_type, body) }
    }

    pub fn delete(url: &HttpUrl, content_type: &str, body: impl Into<Bytes>) -> Self {
        Self { method: Method::DELETE, ..Self::post(url, content_type, body) }
    }

    /// Adds a header. A name or value that HTTP forbids fails the request before it connects.
    pub fn header(mut self, name: impl AsRef<str>, value: impl AsRef<str>) -> Self {
        self.headers.push((name.as_ref().to_owned(), value.as_ref().to_owned()));
        self
    }

    /// Sets the request's timeout, which runs from the DNS lookup to the last byte of the response.
    pub fn time_limit(self, time_limit: Duration) -> Self {
        Self { time_limit, ..self }
    }

    /// Sets the maximum size of the response body, in bytes.
    pub fn body_limit(self, body_limit: usize) -> Self {
        Self { body_limit, ..self }
    }

    /// Bypasses any proxy, for example to probe a process on this host.
    pub fn direct(self) -> Self {
        Self { is_direct: true, ..self }
    }

    /// Builds the HTTP message. `forwarder` is the proxy, if the message is sent to it directly instead of through a
    /// CONNECT tunnel.
    fn message(&self, forwarder: Option<&HttpUrl>) -> Result<Request<Full<Bytes>>, HttpError> {
        let origin = forwarder.map(|_| self.url.to_string()).unwrap_or_default();
        let mut message = Request::builder().method(&self.method).uri(origin + &self.url.target);

        let defaults = [
            (HOST, Some(self.url.authority.as_str())),
            (USER_AGENT, Some(concat!("odradek/", env!("CARGO_PKG_VERSION")))),
            (AUTHORIZATION, self.url.authorization.as_deref()),
            (PROXY_AUTHORIZATION, forwarder.and_then(|proxy| proxy.authorization.as_deref())),
        ];
        for (name, value) in defaults {
            let is_given = self.headers.iter().any(|(given, _)| given.eq_ignore_ascii_case(name.as_str()));
            if let Some(value) = value.filter(|_| !is_given) {
                message = message.header(name, value);
            }
        }

        // As text, a value that is not ASCII would be refused.
        for (name, value) in &self.headers {
            message = message.header(name, value.as_bytes());
        }
        message.body(Full::new(self.body.clone())).map_err(|error| InvalidRequest.because(error))
    }
}

/// An HTTP response. Its status may be an error.
#[derive(Clone, Debug)]
pub struct HttpResponse {
    pub status: u16,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl HttpResponse {
    /// Returns the first header of this name, if its value is ASCII.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }
}

/// An HTTP and HTTPS client. It is cheap to clone.
#[derive(Clone)]
pub struct HttpClient {
    world: World,
    tls: Option<Arc<ClientConfig>>,
    connector: Option<tls::TlsConnector>,
}

impl HttpClient {
    /// Creates a client that trusts the system's CA certificates, or those in `SSL_CERT_FILE` and `SSL_CERT_DIR`.
    pub fn new(world: &World) -> Self {
        Self { world: world.clone(), tls: None, connector: None }
    }

    pub fn trusting(self, tls: Arc<ClientConfig>) -> Self {
        Self { tls: Some(tls), ..self }
    }

    /// Makes the client use the key store and trust store of `connector`. Takes precedence over [`Self::trusting`].
    pub fn connecting_by(self, connector: tls::TlsConnector) -> Self {
        Self { connector: Some(connector), ..self }
    }

    /// Returns true if a proxy environment variable applies to `url`, even if its value is invalid.
    pub fn is_proxied(url: &HttpUrl) -> bool {
        proxy::of(url).is_some()
    }

    pub async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let outcome = self.world.timeout(request.time_limit, Box::pin(self.connect_and_send(&request))).await;
        let outcome = outcome.unwrap_or_else(|elapsed| Err(Timeout.because(elapsed)));
        outcome.map_err(|error| error.kind.because(format_args!("{}: {error}", request.url)))
    }

    async fn connect_and_send(&self, request: &HttpRequest) -> Result<HttpResponse, HttpError> {
        let url = &request.url;
        let proxy = if request.is_direct { None } else { proxy::of(url).transpose()? };
        let proxy = proxy.as_ref();
        let message = request.message(proxy.filter(|_| !url.is_https()))?;

        let peer = proxy.unwrap_or(url);
        let mut socket = self.world.net.connect(&peer.host, peer.port).await.map_err(|error| match proxy {
            Some(proxy) => Proxy.because(format_args!("the proxy {proxy}: {error}")),
            None => Connect(error.kind()).because(error),
        })?;

        if !url.is_https() {
            let response = exchange(&mut socket, message, request.body_limit).await?;
            return match proxy {
                Some(proxy) if response.status == 407 => Err(proxy::refusal(proxy, response.status)),
                _ => Ok(response),
            };
        }

        if let Some(proxy) = proxy {
            open_tunnel(&mut socket, proxy, url).await?;
        }

        if let Some(connector) = &self.connector {
            let connected = connector.connect(&self.world, socket, &url.host, request.time_limit).await;
            let (mut socket, _) = connected.map_err(|error| Tls.because(error))?;
            return exchange(&mut socket, message, request.body_limit).await;
        }

        let tls = match &self.tls {
            Some(tls) => tls.clone(),
            None => {
                let world = self.world.clone();
                self.world.spawn_blocking(move || system_trust(&world)).await?
            }
        };
        let name = ServerName::try_from(url.host.clone()).map_err(|error| InvalidRequest.because(error))?;
        let mut stream = TlsConnector::from(tls).connect(name, socket).await.map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => match error.downcast::<rustls::Error>() {
                Ok(error) => Tls.because(tls::HandshakeError::from(error)),
                Err(error) => Tls.because(error),
            },
            _ => Disconnected.because(error),
        })?;
        exchange(&mut stream, message, request.body_limit).await
    }
}

trait HttpStream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> HttpStream for T {}

/// Asks the proxy at the other end of `socket` for a tunnel to the server of `url` (RFC 9110, 9.3.6).
async fn open_tunnel(socket: &mut dyn HttpStream, proxy: &HttpUrl, url: &HttpUrl) -> Result<(), HttpError> {
    let server = HostPort { host: url.host.clone(), port: url.port }.to_string();
    let mut message = Request::connect(&server).header(HOST, &server);
    if let Some(login) = &proxy.authorization {
        message = message.header(PROXY_AUTHORIZATION, login);
    }
    let message = message.body(Full::default()).map_err(|error| InvalidRequest.because(error))?;
    match exchange(socket, message, BODY_LIMIT).await.map(|response| response.status) {
        Ok(200..=299) => Ok(()),
        Ok(status) => Err(proxy::refusal(proxy, status)),
        Err(error) => Err(Proxy.because(format_args!("the proxy {proxy}: {error}"))),
    }
}

async fn exchange(
    stream: &mut dyn HttpStream,
    message: Request<Full<Bytes>>,
    body_limit: usize,
) -> Result<HttpResponse, HttpError> {
    let failed = |error: hyper::Error| if error.is_parse() { InvalidResponse } else { Disconnected }.because(error);
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(failed)?;

    let response = async {
        let (head, body) = sender.send_request(message).await.map_err(failed)?.into_parts();
        match Limited::new(body, body_limit).collect().await {
            Ok(body) => Ok(HttpResponse { status: head.status.as_u16(), headers: head.headers, body: body.to_bytes() }),
            Err(error) if error.is::<LengthLimitError>() => {
                Err(InvalidResponse.because(format!("the response is longer than {body_limit} bytes")))
            }
            Err(error) => Err(Disconnected.because(error)),
        }
    };

    tokio::pin!(response);
    tokio::select! {
        biased;
        outcome = &mut response => return outcome,
        _ = connection => {}
    }
    // The connection has ended, so it has already delivered its last bytes or its error to `response`.
    response.await
}

/// Returns a TLS config that trusts the system's CA certificates. Only success is cached, so the next request retries a
/// failure.
fn system_trust(world: &World) -> Result<Arc<ClientConfig>, HttpError> {
    static TRUST: OnceLock<Arc<ClientConfig>> = OnceLock::new();
    if let Some(trust) = TRUST.get() {
        return Ok(trust.clone());
    }
    let connector = tls::TlsConnector::load(world, "https", &TlsSettings::default())
        .map_err(|_| Tls.because("this machine trusts no CA: install ca-certificates, or set SSL_CERT_FILE"))?;
    Ok(TRUST.get_or_init(|| connector.rustls_config()).clone())
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    async fn read_head(socket: &mut dyn HttpStream) -> String {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(socket.read_u8().await.unwrap());
        }
        String::from_utf8(head).unwrap()
    }

    /// Returns the outcome of a request to a server with this response, and the head that the server received.
    async fn served(response: &str) -> (Result<HttpResponse, HttpError>, String) {
        let world = World::real();
        let listener = world.net.bind("127.0.0.1", 0).await.unwrap();
        let url = format!("http://a:b%40c@{}/hook?key=secret", listener.local_addr().unwrap()).parse().unwrap();
        let server = async {
            let mut socket = listener.accept().await.unwrap();
            let head = read_head(&mut socket).await;
            socket.write_all(response.as_bytes()).await.unwrap();
            head
        };
        futures::future::join(HttpClient::new(&world).send(HttpRequest::get(&url).body_limit(4)), server).await
    }

    #[tokio::test]
    async fn a_redirect_is_returned_with_its_body() {
        let (outcome, head) = served("HTTP/1.0 302 Found\r\nlocation: /other\r\n\r\ngone").await;
        let response = outcome.unwrap();
        assert_eq!((response.status, &response.body[..]), (302, &b"gone"[..]));
        assert_eq!(response.header("Location"), Some("/other"));
        assert!(head.starts_with("GET /hook?key=secret ") && head.contains("Basic YTpiQGM="), "{head}");
    }

    #[tokio::test]
    async fn long_cut_and_missing_responses_fail_without_the_query() {
        for (response, kind) in [
            ("HTTP/1.0 200 OK\r\n\r\n12345", InvalidResponse),
            ("HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\n1", Disconnected),
            ("", Disconnected),
            ("?\r\n", InvalidResponse),
        ] {
            let error = served(response).await.0.unwrap_err();
            assert_eq!(error.kind, kind, "{error}");
            let error = error.to_string();
            assert!(error.starts_with("http://127.0.0.1:") && !error.contains("secret"), "{error}");
        }
    }

    #[tokio::test]
    async fn a_tunnel_stays_open_for_the_handshake() {
        let (mut near, mut far) = tokio::io::duplex(1024);
        let proxy = "http://a:b%40c@proxy:3128".parse().unwrap();
        let client = async {
            open_tunnel(&mut near, &proxy, &"https://[fd00::1]".parse().unwrap()).await.unwrap();
            near.write_u8(22).await.unwrap();
        };
        let server = async {
            let head = read_head(&mut far).await;
            assert!(head.starts_with("CONNECT [fd00::1]:443 ") && head.contains("Basic YTpiQGM="), "{head}");
            far.write_all(b"HTTP/1.0 200 Connection established\r\n\r\n").await.unwrap();
            assert_eq!(far.read_u8().await.unwrap(), 22);
        };
        futures::future::join(client, server).await;
    }

    #[test]
    fn a_header_value_is_sent_as_utf_8() {
        let request = HttpRequest::get(&"http://localhost".parse().unwrap()).header("team", "Zürich");
        assert_eq!(request.message(None).unwrap().headers()["team"].as_bytes(), "Zürich".as_bytes());
    }

    #[test]
    fn a_header_cannot_begin_another() {
        assert!(HttpRequest::get(&"http://localhost".parse().unwrap()).header("a", "b\r\nc: d").message(None).is_err());
    }
}
