//! Sends HTTP requests to an identity provider, with limits on time, size and retries, and reads the local files that
//! can be used instead.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, anyhow};
use bytes::Bytes;
use odradek_common::config::OAuthHttp;
use odradek_common::fs::read_file;

use crate::http::{HttpClient, HttpRequest, HttpResponse, HttpUrl};
use crate::security::tls::TlsConnector;
use crate::world::{Backoff, World};

const BYTES_MAX: usize = 1 << 20;
const ATTEMPTS_MAX: u32 = 10;
/// The default connect timeout, and also the default read timeout.
const TIMEOUT: Duration = Duration::from_secs(5);

/// An HTTP endpoint of an identity provider, such as its token or JWKS URL.
pub(super) struct ProviderEndpoint {
    pub url: HttpUrl,
    client: HttpClient,
    settings: OAuthHttp,
}

impl ProviderEndpoint {
    pub async fn open(world: &World, name: &str, url: &str, settings: &OAuthHttp) -> anyhow::Result<Self> {
        let client = match &settings.tls {
            Some(tls) => HttpClient::new(world).connecting_by(TlsConnector::open(world, name, tls).await?),
            None => HttpClient::new(world),
        };
        Ok(Self { url: url.parse()?, client, settings: settings.clone() })
    }

    /// Returns the timeout of one attempt, which is the connect timeout plus the read timeout.
    pub fn time_limit(&self) -> Duration {
        self.settings.connect_timeout.unwrap_or(TIMEOUT).saturating_add(self.settings.read_timeout.unwrap_or(TIMEOUT))
    }

    /// Returns how long a failed request is retried. As in Kafka, this is the configured maximum backoff.
    pub fn retry_period(&self) -> Duration {
        self.settings.retry_backoff_max
    }

    /// Sends `request`, and returns the body of a successful response. Transient failures are retried for up to
    /// `retry_period`, with at most `ATTEMPTS_MAX` attempts.
    pub async fn send(&self, world: &World, request: HttpRequest, retry_period: Duration) -> anyhow::Result<Bytes> {
        let request = request.header("accept", "application/json").time_limit(self.time_limit()).body_limit(BYTES_MAX);
        let start = world.instant();
        let mut backoff = Backoff::new(self.settings.retry_backoff, retry_period);
        let mut attempts = 0;

        loop {
            let error = match self.client.send(request.clone()).await {
                Ok(response) if (200..300).contains(&response.status) => return Ok(response.body),
                Ok(response) if matches!(response.status, 408 | 429 | 500..) => self.failure(&response),
                Ok(response) => return Err(self.failure(&response)),
                Err(error) => error.into(),
            };

            attempts += 1;
            let pause = backoff.next_pause();
            if attempts == ATTEMPTS_MAX || world.instant().saturating_since(start).saturating_add(pause) >= retry_period
            {
                return Err(error);
            }
            world.sleep(pause).await;
        }
    }

    /// Builds the error for a failed response. It quotes only the RFC 6749 error code, because the rest of the body may
    /// echo the request's secret.
    fn failure(&self, response: &HttpResponse) -> anyhow::Error {
        let body: serde_json::Value = serde_json::from_slice(&response.body).unwrap_or_default();
        let is_code =
            |code: &&str| code.len() <= 40 && code.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_');
        let code = body["error"].as_str().filter(is_code).map(|code| format!(" ({code})"));
        anyhow!("{} responded with status {}{}", self.url, response.status, code.unwrap_or_default())
    }
}

/// Reads a file with a key, a token or a template, without surrounding whitespace.
pub(super) async fn read_text(world: &World, path: &Path) -> anyhow::Result<String> {
    let fs = world.fs.clone();
    let file = path.to_owned();
    let bytes = world.spawn_blocking(move || read_file(&*fs, &file, BYTES_MAX as u64)).await;
    let bytes = bytes.with_context(|| format!("cannot read {}", path.display()))?;
    let text = odradek_common::text::decode(&bytes).with_context(|| format!("cannot read {}", path.display()))?;
    Ok(text.trim().to_owned())
}
