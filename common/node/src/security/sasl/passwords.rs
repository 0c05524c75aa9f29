//! Checks a cleartext password from an `Authorization: Basic` header (RFC 7617) against a listener's PLAIN and SCRAM
//! users.
//!
//! Checking against a SCRAM credential needs PBKDF2, which runs on the blocking pool for a few callers at a time. A
//! success is cached for a minute, and only while the credential is unchanged.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use odradek_common::config::{SaslMechanism, SaslVerifier};
use odradek_common::security::{Identity, ScramCredential, ScramMechanism};
use odradek_common::time::Instant;
use odradek_sasl::{are_equal, fingerprint, random_bytes, scram};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::leases::{ProvedCredential, SessionLease, plain_password};
use super::session::LIFETIME_MAX;
use super::{HeaderLogin, SaslServer};
use crate::log::audit::AuditedLogin;
use crate::problems::ProblemKind;
use crate::report_problem;

const RUNNING_MAX: usize = 2;
const WAITING_MAX: usize = 64;
const REMEMBERED_FOR: Duration = Duration::from_secs(60);
const FAILURE_DELAY: Duration = Duration::from_millis(100);
const HEADER_BYTES_MAX: usize = 8 << 10;

/// The reason why a password was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PasswordRefusal {
    #[error("the header `authorization` is neither `Basic` with USER:PASSWORD in base64, nor `Bearer` with a token")]
    Malformed,
    #[error("the user name or the password is wrong")]
    Wrong,
    #[error("too many passwords are being checked; try again")]
    Busy,
}

pub struct PasswordChecker {
    server: Arc<SaslServer>,
    running: Arc<Semaphore>,
    waiting: Semaphore,
    /// The random key for the password fingerprints in `accepted`.
    key: [u8; 32],
    /// The cache of recently verified passwords, keyed by user. Wrong passwords are never added.
    accepted: Mutex<BTreeMap<String, AcceptedPassword>>,
}

type UserCredentials = [Option<Arc<ScramCredential>>; 2];

struct AcceptedPassword {
    fingerprint: Vec<u8>,
    credentials: UserCredentials,
    proved: ProvedCredential,
    until: Instant,
}

impl PasswordChecker {
    /// Creates a checker that accepts the PLAIN users of `server`. If `server` offers any SCRAM mechanism, it also
    /// accepts the users of both SCRAM mechanisms.
    pub fn new(server: Arc<SaslServer>) -> Arc<Self> {
        Arc::new(Self {
            server,
            running: Arc::new(Semaphore::new(RUNNING_MAX)),
            waiting: Semaphore::new(WAITING_MAX),
            key: random_bytes(),
            accepted: Mutex::default(),
        })
    }

    /// Checks the user name and password in the value of an `Authorization: Basic` header.
    pub async fn check_basic(&self, header_value: &[u8], peer: SocketAddr) -> Result<HeaderLogin, PasswordRefusal> {
        let login = Some(header_value).filter(|value| value.len() <= HEADER_BYTES_MAX).and_then(decode_basic);
        match login.as_deref().and_then(|login| std::str::from_utf8(login).ok()?.split_once(':')) {
            Some((user, password)) => self.check(user, password, peer).await,
            None => Err(self.refuse(PasswordRefusal::Malformed, None, peer).await),
        }
    }

    /// Checks a user's password against PLAIN and then SCRAM. A failure is logged, and returned after a delay.
    pub async fn check(&self, user: &str, password: &str, peer: SocketAddr) -> Result<HeaderLogin, PasswordRefusal> {
        let offer = self.server.offer();
        let plain = plain_password(&offer.settings, user).cloned().unwrap_or_default();
        let outcome = if password.is_empty() {
            Err(PasswordRefusal::Wrong)
        } else if are_equal(plain.expose().as_bytes(), password.as_bytes()) {
            Ok(ProvedCredential::Plain(plain))
        } else {
            self.check_scram(user, password).await
        };
        let credential = match outcome {
            Ok(credential) => credential,
            Err(refusal) => return Err(self.refuse(refusal, Some(user), peer).await),
        };

        // The header names no mechanism, so a SCRAM user gets the shortest session limit of the SCRAM mechanisms.
        let is_of_credential = |mechanism| match credential {
            ProvedCredential::Plain(_) => mechanism == SaslMechanism::Plain,
            _ => matches!(mechanism, SaslMechanism::Scram(_)),
        };
        let mechanisms = offer.settings.mechanisms.iter().filter(|it| is_of_credential(it.verifier.mechanism()));
        let lifetime = mechanisms.filter_map(|mechanism| mechanism.reauth_max).min();
        let expires_at = lifetime.map(|lifetime| self.server.world.instant() + lifetime.min(LIFETIME_MAX));

        let identity = Identity::of_user(user);
        let mechanism = AuditedLogin::BASIC;
        let lease = SessionLease { peer, mechanism, identity: identity.clone(), credential, end: Arc::default() };
        Ok(HeaderLogin { identity, lease: self.server.watch(lease), expires_at, token_expires_at: None })
    }

    async fn check_scram(&self, user: &str, password: &str) -> Result<ProvedCredential, PasswordRefusal> {
        let fingerprint = fingerprint(&self.key, password);
        if let Some(proved) = self.remembered(user, &fingerprint) {
            return Ok(proved);
        }

        let _waiting = self.waiting.try_acquire().map_err(|_| PasswordRefusal::Busy)?;
        let running = self.running.clone().acquire_owned().await.map_err(|_| PasswordRefusal::Busy)?;
        if let Some(proved) = self.remembered(user, &fingerprint) {
            return Ok(proved);
        }

        let credentials = self.credentials(user);
        let checked = credentials.clone();
        let password = password.to_owned();
        // The job owns the permit, because it keeps running if the caller is cancelled.
        let job = move || (credential_with(&checked, &password), drop(running)).0;
        let proved = self.server.world.spawn_blocking(job).await.ok_or(PasswordRefusal::Wrong)?;

        let now = self.server.world.instant();
        let until = now + REMEMBERED_FOR;
        let mut accepted = self.accepted.lock();
        accepted.retain(|_, known| now < known.until);
        accepted.insert(user.to_owned(), AcceptedPassword { fingerprint, credentials, proved: proved.clone(), until });
        Ok(proved)
    }

    fn credentials(&self, user: &str) -> UserCredentials {
        let offer = self.server.offer();
        let has_scram = offer.settings.mechanisms.iter().any(|it| matches!(it.verifier, SaslVerifier::Scram(_)));
        let image = self.server.image();
        ScramMechanism::ALL.map(|mechanism| image.scram_credential(user, mechanism).filter(|_| has_scram).cloned())
    }

    fn remembered(&self, user: &str, fingerprint: &[u8]) -> Option<ProvedCredential> {
        let credentials = self.credentials(user);
        let now = self.server.world.instant();
        let accepted = self.accepted.lock();
        let known = accepted.get(user).filter(|known| now < known.until && known.credentials == credentials)?;
        are_equal(&known.fingerprint, fingerprint).then(|| known.proved.clone())
    }

    async fn refuse(&self, refusal: PasswordRefusal, user: Option<&str>, peer: SocketAddr) -> PasswordRefusal {
        report_problem!(
            self.server.world, WARN, ProblemKind::SaslPasswordRefused, recurring = format_args!("{refusal:?}"), [user],
            peer = peer, because reason = refusal,
            remedy = "correct this caller's user name and password",
            "refused a caller's password"
        );
        let login = AuditedLogin { listener: &self.server.listener, peer, mechanism: AuditedLogin::BASIC };
        login.refused(user.unwrap_or_default(), refusal);
        self.server.world.sleep(FAILURE_DELAY).await;
        refusal
    }
}

/// Returns the SCRAM credential that `password` matches, if any. A missing credential costs as much time as one with
/// the minimum iteration count, so that timing does not distinguish such users from unknown ones.
fn credential_with(credentials: &UserCredentials, password: &str) -> Option<ProvedCredential> {
    ScramMechanism::ALL.into_iter().zip(credentials).find_map(|(mechanism, credential)| match credential {
        Some(credential) => scram::is_password_of(mechanism, credential, password)
            .then(|| ProvedCredential::Scram(mechanism, credential.clone())),
        None => {
            std::hint::black_box(scram::salt_password(mechanism, password, &[], scram::ITERATIONS_MIN));
            None
        }
    })
}

/// Decodes the `USER:PASSWORD` in the value of an `Authorization: Basic` header.
pub(crate) fn decode_basic(header_value: &[u8]) -> Option<Vec<u8>> {
    let text = std::str::from_utf8(header_value).ok()?;
    let (_, login) = text.trim().split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))?;
    STANDARD.decode(login.trim_start()).ok()
}
