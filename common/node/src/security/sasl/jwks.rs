//! Loads and refreshes an identity provider's JSON Web Key Set (JWKS), from a file or a URL.
//!
//! The keys are reloaded periodically, and when a token names an unknown key. After a failure, the last good keys stay
//! in use. A node starts even if the URL is unreachable, because an outage of the provider would otherwise take down
//! the controller quorum too. It then does not offer OAUTHBEARER, and keeps retrying.

use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::{Context, anyhow};
use odradek_common::config::{JwtSettings, OAuthHttp, OAuthUrl};
use odradek_common::time::Instant;
use odradek_sasl::bearer::KeySet;
use parking_lot::Mutex;

use super::provider::{ProviderEndpoint, read_text};
use crate::http::HttpRequest;
use crate::problems::ProblemKind;
use crate::report_problem;
use crate::world::World;

/// The minimum time between JWKS reloads that tokens with an unknown key ID trigger, because any client can send such a
/// token.
const UNKNOWN_KEY_INTERVAL: Duration = Duration::from_secs(5);
const REFRESH_MIN: Duration = Duration::from_millis(100);
/// The longest refresh interval for a JWKS file, and for any source after a failed refresh.
const REFRESH_SOON: Duration = Duration::from_secs(30);
/// The retry interval while no keys have been loaded yet.
const MISSING_INTERVAL: Duration = Duration::from_secs(2);
/// How long an unresponsive identity provider may delay the start of a listener.
const START_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct ProviderKeys {
    world: World,
    listener: String,
    source: KeySource,
    /// The settings from which `source` and the refresh interval were derived, kept to detect config changes.
    origin: (OAuthUrl, OAuthHttp, Duration),
    /// The current keys, and when the request that returned them began, or finished for those loaded at the start.
    /// `None` until the first successful load.
    latest: Mutex<Option<(Arc<KeySet>, Instant)>>,
    /// When the latest reload for an unknown key ID finished. Authentications with an unknown key wait on this lock.
    asked_at: tokio::sync::Mutex<Option<Instant>>,
}

enum KeySource {
    File(PathBuf),
    Endpoint(Box<ProviderEndpoint>),
}

impl KeySource {
    async fn load(&self, world: &World, may_retry: bool) -> anyhow::Result<Arc<KeySet>> {
        let keys = match self {
            Self::File(path) => {
                KeySet::parse(read_text(world, path).await?.as_bytes()).with_context(|| path.display().to_string())
            }
            Self::Endpoint(endpoint) => {
                let retry_period = if may_retry { endpoint.retry_period() } else { Duration::ZERO };
                let body = endpoint.send(world, HttpRequest::get(&endpoint.url), retry_period).await?;
                KeySet::parse(&body).with_context(|| endpoint.url.to_string())
            }
        };
        keys.map(Arc::new)
    }
}

impl ProviderKeys {
    /// Loads the keys, and spawns a task that refreshes them until the result is dropped. Fails only on a problem with
    /// local files or settings, not if the provider is unreachable.
    pub async fn start(world: &World, listener: &str, settings: &JwtSettings) -> anyhow::Result<Arc<Self>> {
        let (source, interval) = match &settings.jwks {
            OAuthUrl::File(path) => (KeySource::File(path.clone()), settings.refresh.min(REFRESH_SOON)),
            OAuthUrl::Http(url) => {
                let endpoint = ProviderEndpoint::open(world, &format!("{listener} JWKS"), url, &settings.http).await?;
                (KeySource::Endpoint(Box::new(endpoint)), settings.refresh)
            }
        };

        let first = match &source {
            KeySource::File(_) => Ok(source.load(world, false).await?),
            KeySource::Endpoint(endpoint) => {
                let loaded = world.timeout(START_TIMEOUT, Box::pin(source.load(world, false))).await;
                loaded.unwrap_or_else(|_| Err(anyhow!("{} has not responded yet", endpoint.url)))
            }
        };
        let first = first.inspect_err(|error| report_missing(world, listener, error)).ok();

        let keys = Arc::new(Self {
            world: world.clone(),
            listener: listener.into(),
            source,
            origin: origin_of(settings),
            latest: Mutex::new(first.map(|keys| (keys, world.instant()))),
            asked_at: None.into(),
        });
        world.spawn("refresh of a JWKS", keep_fresh(world.clone(), Arc::downgrade(&keys), interval.max(REFRESH_MIN)));
        Ok(keys)
    }

    /// Returns true if these keys were loaded with the same JWKS settings.
    pub fn are_of(&self, settings: &JwtSettings) -> bool {
        self.origin == origin_of(settings)
    }

    pub fn are_missing(&self) -> bool {
        self.latest.lock().is_none()
    }

    /// Returns the keys with which to verify a token whose `kid` is `id`, or `None` if none have been loaded yet. An
    /// unknown ID first triggers a rate-limited reload.
    pub async fn for_key(&self, id: Option<&str>) -> Option<Arc<KeySet>> {
        let is_unknown = || id.zip(self.keys()).is_some_and(|(id, keys)| !keys.has_key(id));
        if is_unknown() {
            let mut asked_at = self.asked_at.lock().await;
            let now = self.world.instant();
            if is_unknown() && asked_at.is_none_or(|at| now >= at + UNKNOWN_KEY_INTERVAL) {
                // Set the time before the reload too, because this future may be cancelled.
                *asked_at = Some(now);
                self.refresh(false).await;
                *asked_at = Some(self.world.instant());
            }
        }
        self.keys()
    }

    fn keys(&self) -> Option<Arc<KeySet>> {
        self.latest.lock().as_ref().map(|(keys, _)| keys.clone())
    }

    /// Reloads the keys, and returns true on success.
    async fn refresh(&self, may_retry: bool) -> bool {
        let listener = self.listener.as_str();
        let start = self.world.instant();

        let keys = match Box::pin(self.source.load(&self.world, may_retry)).await {
            Ok(keys) => keys,
            Err(error) if self.are_missing() => {
                report_missing(&self.world, listener, &error);
                return false;
            }
            Err(error) => {
                report_problem!(
                    self.world, WARN, ProblemKind::SaslJwksFailed, ongoing = listener, [listener],
                    because error = format_args!("{error:#}"),
                    remedy = "check the identity provider and sasl.oauthbearer.jwks.endpoint.url",
                    "cannot load the identity provider's keys: the previous ones stay in use"
                );
                return false;
            }
        };
        self.world.problems.end(ProblemKind::SaslJwksFailed, listener, "the identity provider's keys are loaded again");
        self.world.problems.end(
            ProblemKind::SaslJwksMissing,
            listener,
            "the identity provider's keys are loaded: tokens are accepted",
        );

        let mut latest = self.latest.lock();
        // A slow response must not overwrite the keys from a later request.
        if latest.as_ref().is_none_or(|(_, at)| start >= *at) {
            if latest.as_ref().is_some_and(|(former, _)| keys != *former) {
                tracing::info!(
                    event = "sasl.jwks_changed",
                    listener,
                    keys = keys.count(),
                    "the identity provider has new keys"
                );
            }
            *latest = Some((keys, start));
        }
        true
    }
}

impl Drop for ProviderKeys {
    fn drop(&mut self) {
        let kind = if self.are_missing() { ProblemKind::SaslJwksMissing } else { ProblemKind::SaslJwksFailed };
        self.world.problems.end(kind, &self.listener, "the listener no longer uses these keys");
    }
}

fn origin_of(settings: &JwtSettings) -> (OAuthUrl, OAuthHttp, Duration) {
    (settings.jwks.clone(), settings.http.clone(), settings.refresh)
}

fn report_missing(world: &World, listener: &str, error: &anyhow::Error) {
    report_problem!(
        world, ERROR, ProblemKind::SaslJwksMissing, ongoing = listener, [listener],
        because error = format_args!("{error:#}"),
        remedy = "check the identity provider and sasl.oauthbearer.jwks.endpoint.url; the node retries by itself",
        "cannot load the identity provider's keys: the listener {listener} accepts no OAuth tokens"
    );
}

async fn keep_fresh(world: World, keys: Weak<ProviderKeys>, interval: Duration) {
    let mut is_fresh = true;
    loop {
        let are_missing = keys.upgrade().is_some_and(|keys| keys.are_missing());
        let limit = match (are_missing, is_fresh) {
            (true, _) => MISSING_INTERVAL,
            (false, false) => REFRESH_SOON,
            (false, true) => interval,
        };
        world.sleep(interval.min(limit)).await;
        let Some(keys) = keys.upgrade() else { return };
        is_fresh = keys.refresh(!are_missing).await;
    }
}
