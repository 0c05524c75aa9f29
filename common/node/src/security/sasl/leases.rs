//! Revokes SASL sessions whose credential has been deleted or changed.
//!
//! Each session holds a [`SessionLease`] with the credential that it authenticated with. Once a second, a task of the
//! listener compares the leases with the current credentials, skipping leases whose outcome cannot have changed.
//! Requests themselves check nothing.
//!
//! Credentials are compared by value, so restoring one within the grace period, or setting the same PLAIN password
//! again, revokes no session. A SCRAM password that is set again has a new salt, and cannot be distinguished from a new
//! password. A session that uses a delegation token depends on that token, not on its owner's credentials.
//!
//! Nodes also authenticate to each other. They must stay connected while their password is changed, because the new
//! password reaches a broker over those same connections.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use odradek_common::config::{SaslLogin, SaslServerSettings, SaslVerifier};
use odradek_common::security::{Identity, ScramCredential, ScramMechanism, Secret};
use odradek_common::time::{Instant, Timestamp};
use odradek_metadata::Image;
use odradek_sasl::scram;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::server::{MechanismOffer, SaslServer};
use crate::log::audit::AuditedLogin;
use crate::problems::ProblemKind;
use crate::report_problem;
use crate::world::World;

const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// How long a session survives after its credential has become invalid. A user who changes their own password needs
/// time to send one request per mechanism and receive the responses.
const GRACE: Duration = Duration::from_secs(2);
/// The grace period for sessions of the user that nodes authenticate as, counted from when this node has the new
/// password. It is long because the other nodes must receive that password too.
const NODE_GRACE: Duration = Duration::from_secs(300);

/// The credential with which a session authenticated.
#[derive(Clone, Debug)]
pub enum ProvedCredential {
    Plain(Secret),
    Scram(ScramMechanism, Arc<ScramCredential>),
    /// A delegation token, identified by its ID.
    Token(Arc<str>),
    /// A credential that the cluster does not store, such as a bearer token.
    External,
}

/// The reason why a session is revoked.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Revocation {
    #[error("the user was deleted")]
    UserDeleted,
    #[error("the password was changed")]
    PasswordChanged,
    #[error("the delegation token has expired")]
    TokenExpired,
    #[error("the listener no longer offers the mechanism")]
    MechanismRemoved,
}

/// An authenticated session, whose credential is checked for revocation until the last reference to the lease is
/// dropped.
pub struct SessionLease {
    pub(super) peer: SocketAddr,
    /// The name of a SASL mechanism, or [`AuditedLogin::BASIC`].
    pub(super) mechanism: &'static str,
    pub(super) identity: Identity,
    pub(super) credential: ProvedCredential,
    /// The revocation state. All leases of one SASL connection share it, because re-authentication creates a new lease,
    /// possibly with another credential.
    pub(super) end: Arc<Mutex<SessionEnd>>,
}

#[derive(Default)]
pub(super) struct SessionEnd {
    revocation: Option<Revocation>,
    handlers: Vec<Box<dyn FnOnce(Revocation) + Send>>,
    /// True if the connection's TLS certificate identifies a cluster node.
    has_node_certificate: bool,
}

impl SessionLease {
    /// Calls `handler` when the session is revoked, or immediately if it already has been.
    pub fn on_revoked(&self, handler: impl FnOnce(Revocation) + Send + 'static) {
        let mut end = self.end.lock();
        match end.revocation {
            Some(revocation) => {
                drop(end);
                handler(revocation);
            }
            None => end.handlers.push(Box::new(handler)),
        }
    }

    /// Returns a future that completes when the session is revoked. The future does not keep the lease alive.
    pub fn revoked(&self) -> impl Future<Output = Revocation> + Send + use<> {
        let (sender, receiver) = oneshot::channel();
        self.on_revoked(move |revocation| _ = sender.send(revocation));
        async move {
            match receiver.await {
                Ok(revocation) => revocation,
                Err(_) => std::future::pending().await,
            }
        }
    }

    /// Records that the connection's TLS certificate identifies a cluster node. The session is then never revoked,
    /// unless it uses a delegation token or HTTP basic authentication.
    pub fn mark_as_node(&self) {
        self.end.lock().has_node_certificate = true;
    }

    fn revocation(&self, settings: &SaslServerSettings, image: &Image, now: Timestamp) -> Option<Revocation> {
        let is_own = |verifier: &SaslVerifier| verifier.mechanism().name() == self.mechanism;
        if self.mechanism != AuditedLogin::BASIC && !settings.mechanisms.iter().any(|it| is_own(&it.verifier)) {
            return Some(Revocation::MechanismRemoved);
        }
        let user = self.identity.name();
        let is_same = match &self.credential {
            ProvedCredential::Plain(password) => plain_password(settings, user).map(|present| present == password),
            ProvedCredential::Scram(mechanism, credential) => {
                image.scram_credential(user, *mechanism).map(|present| present == credential)
            }
            ProvedCredential::Token(id) => {
                let is_valid = image.delegation_token(id).is_some_and(|token| now < token.expires_at);
                return (!is_valid).then_some(Revocation::TokenExpired);
            }
            ProvedCredential::External => return None,
        };
        is_same.map_or(Some(Revocation::UserDeleted), |is_same| (!is_same).then_some(Revocation::PasswordChanged))
    }

    fn revoke(&self, server: &SaslServer, revocation: Revocation) {
        let listener = server.listener.as_str();
        let Self { peer, mechanism, .. } = *self;
        tracing::info!(
            event = "sasl.session_revoked", listener, %peer, principal = &*self.identity.principal, reason = %revocation,
            "ended a session whose credential is no longer valid"
        );
        AuditedLogin { listener, peer, mechanism }.ended(&self.identity, revocation);
        let mut end = self.end.lock();
        end.revocation = Some(revocation);
        let handlers = std::mem::take(&mut end.handlers);
        drop(end);
        handlers.into_iter().for_each(|handler| handler(revocation));
    }
}

pub(super) fn plain_password<'a>(settings: &'a SaslServerSettings, user: &str) -> Option<&'a Secret> {
    settings.mechanisms.iter().find_map(|mechanism| match &mechanism.verifier {
        SaslVerifier::Plain { users } => users.get(user),
        _ => None,
    })
}

/// Periodically revokes a listener's sessions whose credentials are no longer valid, until its `SaslServer` is dropped.
pub(super) async fn sweep(world: World, server: Weak<SaslServer>) {
    let mut sweeper = LeaseSweeper::default();
    loop {
        world.sleep(SWEEP_INTERVAL).await;
        let Some(server) = server.upgrade() else { return };
        sweeper.sweep(&server).await;
    }
}

/// What a lease's validity depends on: the listener's mechanisms, the metadata with the credentials, and this node's
/// own logins.
type SweepInputs = (Arc<MechanismOffer>, Arc<Image>, Arc<[SaslLogin]>);

#[derive(Default)]
pub(super) struct LeaseSweeper {
    /// The mechanisms and credentials that the previous sweep saw.
    known: Option<SweepInputs>,
    /// The leases that need no further check until `known` changes.
    settled: Vec<Weak<SessionLease>>,
    /// The length of `settled` after dropped leases were last pruned from it.
    settled_before: usize,
    /// The leases that every sweep checks, each with the start of its grace period if that has begun.
    watched: Vec<(Weak<SessionLease>, Option<Instant>)>,
    /// The users that this node authenticates as, but whose configured password the listener would now reject.
    outdated_users: Vec<String>,
}

impl LeaseSweeper {
    pub async fn sweep(&mut self, server: &SaslServer) {
        // Take the new leases before reading the credentials, so that no lease is compared with credentials older than
        // itself.
        let new_leases = std::mem::take(&mut *server.new_leases.lock());
        self.watched.extend(new_leases.into_iter().map(|lease| (lease, None)));

        let offer = server.offer();
        let image = server.image();
        let own_logins = server.own_logins.lock().clone();
        let is_unchanged = self.known.as_ref().is_some_and(|known| {
            Arc::ptr_eq(&known.0, &offer) && known.1.has_same_credentials(&image) && known.2 == own_logins
        });
        if !is_unchanged {
            self.watched.extend(self.settled.drain(..).map(|lease| (lease, None)));
            self.outdated_users = outdated_users(&server.world, &own_logins, &offer.settings, &image).await;
        }

        if self.settled.len() > 2 * self.settled_before {
            self.settled.retain(|lease| lease.strong_count() > 0);
            self.settled_before = self.settled.len();
        }

        let now = server.world.now();
        let mut spared_user = None;
        for (weak, doubted_since) in std::mem::take(&mut self.watched) {
            let Some(lease) = weak.upgrade() else { continue };
            let Some(revocation) = lease.revocation(&offer.settings, &image, now.wall) else {
                match lease.credential {
                    ProvedCredential::Token(_) => self.watched.push((weak, None)),
                    _ => self.settled.push(weak),
                }
                continue;
            };

            let user = lease.identity.name();
            // A session that uses HTTP basic authentication or a delegation token is never treated as a node's.
            let may_be_node = lease.mechanism != AuditedLogin::BASIC && !lease.identity.is_by_token;
            let is_own = |login: &SaslLogin| login.user() == Some(user) && login.mechanism().name() == lease.mechanism;
            let is_of_nodes = may_be_node && own_logins.iter().any(is_own);

            let since = doubted_since.unwrap_or(now.instant);
            if is_of_nodes && self.outdated_users.iter().any(|outdated| outdated == user) {
                spared_user = Some(user.to_owned());
                self.watched.push((weak, None));
            } else if may_be_node && lease.end.lock().has_node_certificate {
                self.settled.push(weak);
            } else if now.instant < since + if is_of_nodes { NODE_GRACE } else { GRACE } {
                self.watched.push((weak, Some(since)));
            } else {
                lease.revoke(server, revocation);
            }
        }

        report_spared(&server.world, &server.listener, spared_user.as_deref());
        self.known = Some((offer, image, own_logins));
    }
}

async fn outdated_users(
    world: &World,
    own_logins: &[SaslLogin],
    settings: &SaslServerSettings,
    image: &Image,
) -> Vec<String> {
    let mut users = Vec::new();
    for login in own_logins {
        let is_accepted = match login.clone() {
            SaslLogin::Plain { user, password } => plain_password(settings, &user) == Some(&password),
            SaslLogin::Scram { mechanism, user, password, is_token: false } => {
                let credential = image.scram_credential(&user, mechanism).cloned();
                let check =
                    move || credential.is_some_and(|it| scram::is_password_of(mechanism, &it, password.expose()));
                world.spawn_blocking(check).await
            }
            _ => true,
        };
        users.extend(login.user().filter(|_| !is_accepted).map(str::to_owned));
    }
    users
}

fn report_spared(world: &World, listener: &str, user: Option<&str>) {
    match user {
        Some(user) => report_problem!(
            world,
            WARN,
            ProblemKind::SaslOwnPasswordOutdated,
            ongoing = listener,
            [listener],
            remedy = "give every node a valid user and password in its JAAS line; until then no node can open a new connection",
            "this node authenticates as {user} with a password that is no longer valid, so the old sessions of that user stay open"
        ),
        None => world.problems.end(
            ProblemKind::SaslOwnPasswordOutdated,
            listener,
            "no session is kept for this node's former password",
        ),
    }
}
