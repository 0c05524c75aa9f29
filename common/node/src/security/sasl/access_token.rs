//! Obtains a client's OAUTHBEARER token: from a file, from an identity provider (RFC 6749, RFC 7523), or as an
//! unsecured JWT.
//!
//! A provider's token is shared by all connections, and refreshed by the first login after its refresh time. If the
//! refresh fails, the previous token is used until shortly before its expiry.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use odradek_common::config::{LoginRefresh, OAuthGrant, OAuthLogin, TokenSource};
use odradek_common::security::Secret;
use odradek_common::time::Instant;
use odradek_sasl::ClientLogin;
use odradek_sasl::bearer::{self, Jwt};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use tokio::sync::Mutex;

use super::assertion::make_assertion;
use super::provider::{ProviderEndpoint, read_text};
use super::session::LIFETIME_MAX;
use crate::http::HttpRequest;
use crate::problems::ProblemKind;
use crate::report_problem;
use crate::world::World;

/// How long a token request is retried. It is short because an authentication is waiting, and its caller retries later
/// anyway.
const RETRY_PERIOD_MAX: Duration = Duration::from_secs(1);
/// The minimum time between two attempts to obtain a token, each of which may include retries.
const REQUEST_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The minimum time between two replacements of a rejected token. A server may reject every token, and some providers
/// charge for each.
const DISCARD_INTERVAL_MIN: Duration = Duration::from_secs(60);
/// The lifetime assumed for a token that states no expiry.
const LIFETIME_ASSUMED: Duration = Duration::from_secs(60);
const FORM_ESCAPES: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'*');

pub(super) struct AccessTokens {
    settings: OAuthLogin,
    endpoint: Option<ProviderEndpoint>,
    latest: Mutex<Option<LatestToken>>,
}

struct LatestToken {
    /// The token and its expiry, or the reason why none is valid.
    outcome: Result<(Secret, Instant), Arc<anyhow::Error>>,
    replaced_at: Instant,
    /// The time from which a server's rejection causes an early replacement.
    discardable_at: Instant,
}

impl AccessTokens {
    pub async fn open(world: &World, name: &str, settings: &OAuthLogin) -> anyhow::Result<Self> {
        for (name, value) in &settings.extensions {
            ensure!(
                bearer::is_extension(name, value),
                "the SASL extension {name:?} needs a name of letters other than `auth`, and a value in ASCII"
            );
        }

        let endpoint = match &settings.source {
            TokenSource::Endpoint { url, http, .. } => {
                let endpoint = ProviderEndpoint::open(world, &format!("{name} token endpoint"), url, http).await;
                Some(endpoint.context("sasl.oauthbearer.token.endpoint.url")?)
            }
            TokenSource::File(_) | TokenSource::SignIn | TokenSource::Unsecured { .. } => None,
        };
        Ok(Self { settings: settings.clone(), endpoint, latest: Mutex::default() })
    }

    pub fn time_limit(&self) -> Duration {
        self.endpoint.as_ref().map_or(Duration::ZERO, |endpoint| endpoint.time_limit().saturating_add(RETRY_PERIOD_MAX))
    }

    pub async fn login(&self, world: &World) -> anyhow::Result<ClientLogin> {
        let token = match &self.settings.source {
            TokenSource::File(path) => Secret::new(read_text(world, path).await?),
            TokenSource::SignIn => bail!("this connection cannot use the login of `odradek login`"),
            TokenSource::Endpoint { grant, scope, .. } => self.of_provider(world, grant, scope.as_deref()).await?,
            TokenSource::Unsecured { strings, numbers, lists, lifetime, .. } => {
                let claims = strings.iter().map(|(name, text)| (name.clone(), Value::from(text.as_str())));
                let claims = claims.chain(numbers.iter().map(|(name, number)| (name.clone(), Value::from(*number))));
                let claims = claims.chain(lists.iter().map(|(name, list)| (name.clone(), Value::from(list.clone()))));
                bearer::unsecured_token(claims.collect(), world.timestamp(), *lifetime)
            }
        };

        ensure!(
            bearer::is_token(token.expose()),
            "the token is empty, or has characters that a bearer token must not have"
        );
        Ok(ClientLogin::Bearer { token, extensions: self.settings.extensions.clone().into_iter().collect() })
    }

    /// Makes the next login request a new token, if the rejected `token` is still the current one, but at most once per
    /// `DISCARD_INTERVAL_MIN`. Returns true if the next login may use another token from the identity provider.
    pub async fn discard(&self, world: &World, token: &Secret) -> bool {
        let mut latest = self.latest.lock().await;
        let Some(latest) = latest.as_mut() else { return false };
        if !latest.outcome.as_ref().is_ok_and(|(current, _)| current.expose() == token.expose()) {
            return true;
        }

        let now = world.instant();
        if now >= latest.discardable_at {
            latest.replaced_at = now;
            latest.discardable_at = now + DISCARD_INTERVAL_MIN;
        }
        now >= latest.replaced_at
    }

    async fn of_provider(&self, world: &World, grant: &OAuthGrant, scope: Option<&str>) -> anyhow::Result<Secret> {
        let mut latest = self.latest.lock().await;
        let latest = match &mut *latest {
            Some(latest) if world.instant() < latest.replaced_at => latest,
            latest => {
                let fetched = self.fetch(world, grant, scope).await;
                let next = self.after(world, latest.take(), fetched);
                latest.insert(next)
            }
        };
        latest.outcome.clone().map(|(token, _)| token).map_err(|error| anyhow!("{error:#}"))
    }

    fn after(
        &self,
        world: &World,
        previous: Option<LatestToken>,
        fetched: anyhow::Result<(Secret, Duration)>,
    ) -> LatestToken {
        let now = world.instant();
        let earliest = now + REQUEST_INTERVAL_MIN;
        let discardable_at = previous.as_ref().map_or(earliest, |previous| previous.discardable_at.max(earliest));
        match fetched {
            Ok((token, lifetime)) => {
                world.problems.end(ProblemKind::SaslTokenRefreshFailed, "", "a new token is obtained");
                let jitter = world.entropy.next_u64() as f64 / u64::MAX as f64;
                let delay = refresh_delay(&self.settings.refresh, lifetime, jitter).max(REQUEST_INTERVAL_MIN);
                LatestToken { outcome: Ok((token, now + lifetime)), replaced_at: now + delay, discardable_at }
            }

            Err(error) => {
                let valid = previous.and_then(|previous| previous.outcome.ok()).filter(|(_, end)| earliest < *end);
                if valid.is_some() {
                    report_problem!(
                        world, WARN, ProblemKind::SaslTokenRefreshFailed, ongoing = "",
                        because error = format!("{error:#}"),
                        remedy = "check the identity provider and this client's credentials for it",
                        "cannot obtain a new token: the previous one is used until it expires"
                    );
                }
                LatestToken { outcome: valid.ok_or(Arc::new(error)), replaced_at: earliest, discardable_at }
            }
        }
    }

    /// Requests a new token from the identity provider, and returns it with its remaining lifetime.
    async fn fetch(
        &self,
        world: &World,
        grant: &OAuthGrant,
        scope: Option<&str>,
    ) -> anyhow::Result<(Secret, Duration)> {
        let endpoint = self.endpoint.as_ref().context("the login has no token endpoint")?;
        let request = token_request(world, endpoint, grant, scope).await?;
        let body = endpoint.send(world, request, endpoint.retry_period().min(RETRY_PERIOD_MAX)).await?;

        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        let token = ["access_token", "id_token"].into_iter().find_map(|field| body[field].as_str());
        let token = token.with_context(|| format!("the response of {} has no `access_token`", endpoint.url))?.trim();

        let lifetime = match Jwt::parse(token).ok().and_then(|jwt| jwt.expires_at()) {
            Some(end) => Duration::from_millis(end.0.saturating_sub(world.timestamp().0).max(0).unsigned_abs()),
            None => body["expires_in"].as_u64().map_or(LIFETIME_ASSUMED, Duration::from_secs),
        };
        Ok((Secret::new(token), lifetime.min(LIFETIME_MAX)))
    }
}

async fn token_request(
    world: &World,
    endpoint: &ProviderEndpoint,
    grant: &OAuthGrant,
    scope: Option<&str>,
) -> anyhow::Result<HttpRequest> {
    let escape = |text: &str| utf8_percent_encode(text, FORM_ESCAPES).to_string();
    let mut form = String::new();
    let mut authorization = None;
    let mut add = |name: &str, value: &str| form.push_str(&format!("&{name}={}", escape(value)));

    match grant {
        OAuthGrant::ClientSecret { id, secret, is_url_encoded } => {
            add("grant_type", "client_credentials");
            let login =
                [id.as_str(), secret.expose()].map(|part| if *is_url_encoded { escape(part) } else { part.into() });
            authorization = Some(format!("Basic {}", STANDARD.encode(login.join(":"))));
        }
        OAuthGrant::ClientAssertion { id, assertion } => {
            add("grant_type", "client_credentials");
            add("client_assertion_type", "urn:ietf:params:oauth:client-assertion-type:jwt-bearer");
            add("client_assertion", make_assertion(world, assertion).await?.expose());
            if let Some(id) = id {
                add("client_id", id);
            }
        }
        OAuthGrant::JwtBearer(assertion) => {
            add("grant_type", "urn:ietf:params:oauth:grant-type:jwt-bearer");
            add("assertion", make_assertion(world, assertion).await?.expose());
        }
    }

    if let Some(scope) = scope {
        add("scope", scope);
    }

    let request = HttpRequest::post(&endpoint.url, "application/x-www-form-urlencoded", form.split_off(1));
    Ok(authorization.into_iter().fold(request, |request, value| request.header("authorization", value)))
}

/// Returns how long to wait before refreshing a token, by Kafka's rule for `sasl.login.refresh.*`. `jitter` is between
/// 0 and 1.
pub(super) fn refresh_delay(refresh: &LoginRefresh, lifetime: Duration, jitter: f64) -> Duration {
    let delay = lifetime.mul_f64((refresh.window_factor + refresh.window_jitter * jitter).clamp(0.0, 1.0));
    match lifetime.checked_sub(refresh.buffer).filter(|latest| *latest >= refresh.period_min) {
        Some(latest) => delay.clamp(refresh.period_min, latest),
        None => delay,
    }
}
