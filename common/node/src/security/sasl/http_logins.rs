//! Authenticates an HTTP `Authorization` header with the SASL mechanisms of a listener.
//!
//! `Basic` carries the password of a PLAIN or SCRAM user, or a delegation token with its HMAC. `Bearer` (RFC 6750)
//! carries a token that the listener's OAUTHBEARER accepts. Failed authentications are logged, audited and delayed,
//! except for [`HttpLoginRefusal::Withheld`].

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use odradek_common::config::SaslMechanism;
use odradek_common::security::Identity;
use odradek_common::time::Instant;
use odradek_sasl::bearer;

use super::passwords::decode_basic;
use super::session::LIFETIME_MAX;
use super::verifier::{Caller, Verifier};
use super::{PasswordChecker, PasswordRefusal, SaslServer, SessionLease};
use crate::log::audit::AuditedLogin;
use crate::problems::ProblemKind;
use crate::report_problem;

const BEARER: &str = "Bearer";

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum HttpLoginRefusal {
    #[error(transparent)]
    Password(#[from] PasswordRefusal),
    #[error("the token is not valid, or this listener has no OAUTHBEARER")]
    Token,
    #[error("{0}; try again")]
    Withheld(&'static str),
}

impl HttpLoginRefusal {
    /// Returns true if a retry with the same header may succeed.
    pub fn is_transient(self) -> bool {
        matches!(self, Self::Password(PasswordRefusal::Busy) | Self::Withheld(_))
    }
}

/// A successful authentication of one call, by a password or token in its `Authorization` header.
pub struct HeaderLogin {
    pub identity: Identity,
    pub lease: Arc<SessionLease>,
    /// When the call must end because of `connections.max.reauth.ms`, if that is set.
    pub expires_at: Option<Instant>,
    /// When the bearer token expires, or `None` for a password.
    pub token_expires_at: Option<Instant>,
}

pub struct HttpLogins {
    server: Arc<SaslServer>,
    passwords: Arc<PasswordChecker>,
}

impl HttpLogins {
    pub fn new(server: Arc<SaslServer>) -> Self {
        Self { passwords: PasswordChecker::new(server.clone()), server }
    }

    /// Authenticates an `Authorization` header. Returns the caller's identity, and the HTTP scheme for the audit log.
    pub async fn check(&self, header: &[u8], peer: SocketAddr) -> Result<(Identity, &'static str), HttpLoginRefusal> {
        if let Some(token) = bearer_token(header) {
            return Ok((self.check_token(token, peer).await?.0.identity, BEARER));
        }

        let takes_passwords =
            |mechanism: &SaslMechanism| matches!(mechanism, SaslMechanism::Plain | SaslMechanism::Scram(_));
        let mut mechanisms = SaslMechanism::ALL.into_iter().filter(takes_passwords);
        if let Some(reason) = mechanisms.find_map(|mechanism| self.server.why_withheld(mechanism.name())) {
            return Err(HttpLoginRefusal::Withheld(reason));
        }

        let identity = match self.owner_of_delegation_token(header) {
            Some(owner) => owner,
            None => self.passwords.check_basic(header, peer).await?.identity,
        };
        Ok((identity, AuditedLogin::BASIC))
    }

    /// Like [`Self::check`], for a long-running call that may outlive its credential. Delegation tokens are not
    /// accepted, and a password is checked even if its mechanism is withheld.
    pub async fn check_call(&self, header: &[u8], peer: SocketAddr) -> Result<HeaderLogin, HttpLoginRefusal> {
        let Some(token) = bearer_token(header) else { return Ok(self.passwords.check_basic(header, peer).await?) };
        let (Caller { identity, credential_expires_at, credential }, session_max) =
            self.check_token(token, peer).await?;

        let now = self.server.world.now();
        let after = |lifetime: Duration| now.instant + lifetime.min(LIFETIME_MAX);
        let valid_ms = credential_expires_at.map(|end| end.0.saturating_sub(now.wall.0).max(0).unsigned_abs());
        let mechanism = bearer::MECHANISM;
        let lease = SessionLease { peer, mechanism, identity: identity.clone(), credential, end: Arc::default() };
        Ok(HeaderLogin {
            identity,
            lease: self.server.watch(lease),
            expires_at: session_max.map(after),
            token_expires_at: valid_ms.map(Duration::from_millis).map(after),
        })
    }

    /// Returns the authentication scheme of a header, `Bearer` or `Basic`, for the audit log.
    pub fn scheme(header: &[u8]) -> &'static str {
        if bearer_token(header).is_some() { BEARER } else { AuditedLogin::BASIC }
    }

    fn owner_of_delegation_token(&self, header: &[u8]) -> Option<Identity> {
        let login = String::from_utf8(decode_basic(header)?).ok()?;
        let (id, hmac) = login.split_once(':')?;
        let caller = Caller::of_token(&self.server, id).ok()?;
        let has_scram = self.server.offer().mechanisms.iter().any(|it| matches!(it.verifier, Verifier::Scram(_)));
        (has_scram && self.server.is_hmac_of_token(id, hmac)).then_some(caller.identity)
    }

    /// Verifies a bearer token. Returns the caller, and the listener's maximum session lifetime for OAUTHBEARER.
    async fn check_token(&self, token: &str, peer: SocketAddr) -> Result<(Caller, Option<Duration>), HttpLoginRefusal> {
        if let Some(reason) = self.server.why_withheld(bearer::MECHANISM) {
            return Err(HttpLoginRefusal::Withheld(reason));
        }

        let offer = self.server.offer();
        let mechanism = offer.mechanisms.iter().find(|mechanism| mechanism.name == bearer::MECHANISM);
        let reason = match mechanism {
            None => "OAUTHBEARER is not in sasl.enabled.mechanisms".to_owned(),
            Some(_) if !bearer::is_token(token) => "the token is malformed".to_owned(),
            Some(mechanism) => match mechanism.verifier.check_token(&self.server.world, token).await {
                Ok(caller) => return Ok((caller, mechanism.session_max)),
                Err(refusal) => refusal.to_string(),
            },
        };

        let listener = self.server.listener.as_str();
        report_problem!(
            self.server.world, WARN, ProblemKind::SaslLoginFailed, recurring = format_args!("{listener} {BEARER}"),
            [listener, mechanism = BEARER], peer = peer, because reason = reason,
            remedy = "correct this client's token",
            "refused a login"
        );
        AuditedLogin { listener, peer, mechanism: BEARER }.refused("", reason);
        self.server.world.sleep(self.server.failure_delay).await;
        Err(HttpLoginRefusal::Token)
    }
}

fn bearer_token(header: &[u8]) -> Option<&str> {
    let (scheme, token) = str::from_utf8(header).ok()?.trim().split_once(' ')?;
    scheme.eq_ignore_ascii_case(BEARER).then_some(token.trim())
}
