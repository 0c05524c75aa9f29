//! Checks HTTP's header `authorization` against the users of a listener.
//!
//! `Basic` carries the password of a user of PLAIN or SCRAM, or a delegation token with its HMAC. `Bearer` (RFC 6750) carries a token
//! that the listener's OAUTHBEARER accepts. Each refusal is logged, audited and delayed.

use std::net::SocketAddr;
use std::sync::Arc;

use odradek_common::config::SaslMechanism;
use odradek_common::security::Identity;
use odradek_sasl::bearer;

use super::passwords::decode_basic;
use super::verifier::{Caller, Verdict, Verifier};
use super::{PasswordChecker, PasswordRefusal, SaslServer};
use crate::log::audit::AuditedLogin;

const BEARER: &str = "Bearer";

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum HttpLoginRefusal {
    #[error(transparent)]
    Password(#[from] PasswordRefusal),
    #[error("the token is not valid, or this listener has no OAUTHBEARER")]
    Token,
    #[error("the listener's authentication settings are not applied; try again")]
    Withheld,
}

impl HttpLoginRefusal {
    /// Whether the same header may be accepted later.
    pub fn is_transient(self) -> bool {
        matches!(self, Self::Password(PasswordRefusal::Busy) | Self::Withheld)
    }
}

pub struct HttpLogins {
    server: Arc<SaslServer>,
    passwords: Arc<PasswordChecker>,
}

impl HttpLogins {
    pub fn new(server: Arc<SaslServer>) -> Self {
        Self { passwords: PasswordChecker::new(server.clone()), server }
    }

    /// Returns the caller, and the scheme for the audit trail.
    pub async fn check(&self, header: &[u8], peer: SocketAddr) -> Result<(Identity, &'static str), HttpLoginRefusal> {
        let parts = str::from_utf8(header).ok().and_then(|text| text.trim().split_once(' '));
        let token = parts.filter(|(scheme, _)| scheme.eq_ignore_ascii_case(BEARER)).map(|(_, token)| token.trim());
        let is_used = |mechanism: &SaslMechanism| match mechanism {
            SaslMechanism::Plain | SaslMechanism::Scram(_) => token.is_none(),
            SaslMechanism::OAuthBearer => token.is_some(),
            SaslMechanism::Gssapi => false,
        };
        if SaslMechanism::ALL.into_iter().filter(is_used).any(|mechanism| self.server.is_withheld(mechanism.name())) {
            return Err(HttpLoginRefusal::Withheld);
        }
        if let Some(token) = token {
            return Ok((self.check_token(token, peer).await?, BEARER));
        }
        let identity = match self.owner_of_delegation_token(header) {
            Some(owner) => owner,
            None => self.passwords.check_basic(header, peer).await?.identity,
        };
        Ok((identity, AuditedLogin::BASIC))
    }

    fn owner_of_delegation_token(&self, header: &[u8]) -> Option<Identity> {
        let login = String::from_utf8(decode_basic(header)?).ok()?;
        let (id, hmac) = login.split_once(':')?;
        let caller = Caller::of_token(&self.server, id).ok()?;
        let has_scram = self.server.offer().mechanisms.iter().any(|it| matches!(it.verifier, Verifier::Scram(_)));
        (has_scram && self.server.is_hmac_of_token(id, hmac)).then_some(caller.identity)
    }

    async fn check_token(&self, token: &str, peer: SocketAddr) -> Result<Identity, HttpLoginRefusal> {
        let offer = self.server.offer();
        let mechanism = offer.mechanisms.iter().find(|mechanism| mechanism.name == bearer::MECHANISM);
        let mut user = String::new();
        let reason = match mechanism {
            None => "OAUTHBEARER is not in sasl.enabled.mechanisms".to_owned(),
            Some(_) if !bearer::is_token(token) => "the token is malformed".to_owned(),
            Some(mechanism) => {
                let message = format!("n,,\x01auth=Bearer {token}\x01\x01");
                match mechanism.verifier.begin(&self.server, message.as_bytes(), &mut user).await {
                    Ok(Verdict::Accepted(caller, _)) => return Ok(caller.identity),
                    Ok(Verdict::TokenRefused(refusal)) => refusal.to_string(),
                    Ok(_) => "the token is not accepted".to_owned(),
                    Err(error) => error.to_string(),
                }
            }
        };
        let listener = self.server.listener.as_str();
        tracing::warn!(
            event = "sasl.login_failed", recurring = %format_args!("{listener} {BEARER}"), listener, %peer,
            mechanism = BEARER, reason, remedy = "correct this client's token", "refused a login"
        );
        AuditedLogin { listener, peer, mechanism: BEARER }.refused(&user, reason);
        self.server.world.sleep(self.server.failure_delay).await;
        Err(HttpLoginRefusal::Token)
    }
}
