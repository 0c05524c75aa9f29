//! Access control for `/metrics`, by TLS, a password or a client certificate.
//!
//! Kubernetes' probes have neither a password nor a certificate. The handshake therefore never requires a certificate,
//! the listener also serves plain HTTP, and only `/metrics` demands credentials.

use std::net::SocketAddr;

use hyper::StatusCode;
use hyper::header::HeaderValue;
use odradek_common::config::{ClientAuth, MetricsSecurity, TlsSettings};
use odradek_common::security::Secret;
use odradek_sasl::are_equal;
use tokio::io::AsyncReadExt;

use crate::log::audit::AuditedLogin;
use crate::problems::ProblemKind;
use crate::report_problem;
use crate::security::sasl::decode_basic;
use crate::security::tls::{HANDSHAKE_BYTE, HANDSHAKE_TIMEOUT, TlsAcceptor};
use crate::world::{Socket, World};

/// The listener's name in log lines and in the metric of expiry.
const LISTENER: &str = "metrics";

/// The security that a scraper's connection has established: none, TLS, or TLS with a client certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ScraperProof {
    None,
    Tls,
    Certificate,
}

/// Access control for `/metrics`. The default allows every client.
#[derive(Default)]
pub(super) struct ScrapeGuard {
    pub tls: Option<TlsAcceptor>,
    rule: ScrapeRule,
}

#[derive(Default)]
struct ScrapeRule {
    /// The client certificate policy, or `None` if TLS is not configured.
    client_auth: Option<ClientAuth>,
    /// The credentials expected in basic authentication, as `USER:PASSWORD`.
    login: Option<Secret>,
    /// True if a scraper needs a client certificate when there is no `login`.
    refuses_anonymous: bool,
}

impl ScrapeGuard {
    pub async fn open(world: &World, security: &MetricsSecurity) -> anyhow::Result<Self> {
        let mut guard = Self::default();
        if let Some(settings) = &security.tls {
            let client_auth =
                if settings.client_auth == ClientAuth::None { ClientAuth::None } else { ClientAuth::Requested };
            guard.tls =
                Some(TlsAcceptor::open(world, LISTENER, &TlsSettings { client_auth, ..settings.clone() }).await?);
            guard.rule.client_auth = Some(settings.client_auth);
        }
        guard.rule.login =
            security.login.as_ref().map(|(user, password)| Secret::new(format!("{user}:{}", password.expose())));
        guard.rule.refuses_anonymous = security.refuses_anonymous;
        Ok(guard)
    }

    /// Returns true if a scraper needs neither TLS nor a password, either of which would stop DNS rebinding.
    pub fn is_open(&self) -> bool {
        self.tls.is_none() && self.rule.login.is_none()
    }

    /// Performs the TLS handshake if TLS is configured and the client starts one. Returns the socket with its security
    /// level, or `None` if the connection closed or the handshake failed.
    pub async fn greet(&self, world: &World, mut socket: Socket) -> Option<(Socket, ScraperProof)> {
        let Some(tls) = &self.tls else { return Some((socket, ScraperProof::None)) };
        let first = socket.read_u8().await.ok()?;
        let peer = socket.peer;
        let socket = socket.unread(vec![first]);
        if first != HANDSHAKE_BYTE {
            return Some((socket, ScraperProof::None));
        }
        match Box::pin(tls.accept(world, socket, HANDSHAKE_TIMEOUT)).await {
            Ok((socket, peer)) if peer.principal.is_some() => Some((socket, ScraperProof::Certificate)),
            Ok((socket, _)) => Some((socket, ScraperProof::Tls)),
            Err(error) => {
                report_problem!(
                    world, WARN, ProblemKind::TlsHandshakeFailed, recurring = error.cause(),
                    grace_ms = error.grace_ms(), [listener = LISTENER], peer = peer, because reason = error,
                    remedy = error.remedy(),
                    "a TLS handshake failed"
                );
                AuditedLogin { listener: LISTENER, peer, mechanism: AuditedLogin::CERTIFICATE }.refused("", error);
                None
            }
        }
    }

    /// Checks a request for `/metrics`. Returns the HTTP status and text with which to reject it, or `None` if it is
    /// allowed.
    pub fn refusal(
        &self,
        peer: SocketAddr,
        proof: ScraperProof,
        authorization: Option<&HeaderValue>,
    ) -> Option<(StatusCode, &'static str)> {
        let (status, reason) = self.rule.refusal(proof, authorization.map(HeaderValue::as_bytes))?;
        tracing::warn!(
            event = "metrics.refused", recurring = reason, %peer, reason, remedy = "correct the scraper's configuration",
            "refused a request for metrics"
        );
        // A browser's first request has no password, so only requests with credentials are audited.
        if authorization.is_some() {
            AuditedLogin { listener: LISTENER, peer, mechanism: AuditedLogin::BASIC }.refused("", reason);
        }
        Some((status, reason))
    }
}

impl ScrapeRule {
    /// Returns why a scrape is rejected, or `None` if it is allowed. With `ClientAuth::Required`, a certificate is
    /// needed in addition to the password. With `Requested`, a certificate replaces the password.
    fn refusal(&self, proof: ScraperProof, authorization: Option<&[u8]>) -> Option<(StatusCode, &'static str)> {
        match (self.client_auth, proof) {
            (Some(_), ScraperProof::None) => {
                return Some((StatusCode::FORBIDDEN, "metrics are served only over HTTPS"));
            }
            (Some(ClientAuth::Required), ScraperProof::Tls) => {
                return Some((StatusCode::FORBIDDEN, "metrics need a client certificate"));
            }
            (Some(ClientAuth::Requested), ScraperProof::Certificate) => return None,
            _ => {}
        }
        if self.refuses_anonymous && self.login.is_none() && proof != ScraperProof::Certificate {
            let reason = "a secured node serves no anonymous metrics; set odradek.metrics.password on the node";
            return Some((StatusCode::FORBIDDEN, reason));
        }
        let expected = self.login.as_ref()?.expose().as_bytes();
        match authorization.map(decode_basic) {
            None => Some((StatusCode::UNAUTHORIZED, "metrics need a password")),
            Some(Some(login)) if are_equal(&login, expected) => None,
            Some(_) => Some((StatusCode::UNAUTHORIZED, "the user name or the password is wrong")),
        }
    }
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;

    use super::*;

    #[test]
    fn each_setting_needs_its_proof() {
        use ClientAuth::{Requested, Required};
        use ScraperProof::{Certificate, Tls};
        let [right, wrong] = ["metrics:a:b", "metrics:a:"].map(|login| format!("basic {}", STANDARD.encode(login)));
        for (client_auth, has_password, proof, header, expected) in [
            (None, false, ScraperProof::None, Some(wrong.as_str()), 200),
            (None, true, ScraperProof::None, Some(&right), 200),
            (None, true, ScraperProof::None, Some(&wrong), 401),
            (None, true, ScraperProof::None, Some("Basic !"), 401),
            (None, true, ScraperProof::None, None, 401),
            (Some(ClientAuth::None), true, ScraperProof::None, Some(&right), 403),
            (Some(ClientAuth::None), false, Tls, None, 200),
            (Some(Requested), true, Certificate, None, 200),
            (Some(Requested), true, Tls, None, 401),
            (Some(Requested), true, Tls, Some(&right), 200),
            (Some(Required), true, Tls, Some(&right), 403),
            (Some(Required), true, Certificate, None, 401),
            (Some(Required), false, Certificate, None, 200),
        ] {
            let login = has_password.then(|| Secret::new("metrics:a:b"));
            let rule = ScrapeRule { client_auth, login, refuses_anonymous: has_password };
            let status = rule.refusal(proof, header.map(str::as_bytes)).map_or(200, |(status, _)| status.as_u16());
            assert_eq!(status, expected, "{client_auth:?} {has_password} {proof:?} {header:?}");
        }
    }

    #[test]
    fn a_secured_node_without_a_password_admits_only_certificates() {
        for (client_auth, proof, is_refused) in [
            (None, ScraperProof::None, true),
            (Some(ClientAuth::None), ScraperProof::Tls, true),
            (Some(ClientAuth::Requested), ScraperProof::Tls, true),
            (Some(ClientAuth::Requested), ScraperProof::Certificate, false),
            (Some(ClientAuth::Required), ScraperProof::Certificate, false),
        ] {
            let rule = ScrapeRule { client_auth, login: None, refuses_anonymous: true };
            assert_eq!(rule.refusal(proof, None).is_some(), is_refused, "{client_auth:?} {proof:?}");
        }
    }
}
