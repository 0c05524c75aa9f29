//! Ends the sessions whose credential was deleted or replaced.
//!
//! Each session holds a [`SessionLease`] with the credential that it has proved. Once a second, one task of the listener compares
//! the leases with the present credentials, if these have changed. Requests check nothing.
//!
//! Credentials are compared by value, so a restored one, or a repeated password of PLAIN, ends no session. A SCRAM password that
//! is set again has another salt, and cannot be told from a new one. A token's sessions depend on the token alone, as its logins do.
//!
//! Nodes log in at each other too. They must stay connected while their password is changed, because the new one reaches a broker
//! over these very connections.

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
use crate::log::ended;
use crate::world::World;

const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// The time for which a session outlives its credential. A user who changes the own password needs a request for each mechanism,
/// and the responses.
const GRACE: Duration = Duration::from_secs(2);
/// The same for the user of the nodes, from the time at which this node has the new password. The others need it too.
const NODE_GRACE: Duration = Duration::from_secs(300);

/// The credential that a login has proved.
#[derive(Clone, Debug)]
pub enum ProvedCredential {
    Plain(Secret),
    Scram(ScramMechanism, Arc<ScramCredential>),
    /// By its id.
    Token(Arc<str>),
    /// One that the cluster does not hold, such as a bearer token.
    External,
}

/// The reason why a session ends.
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

/// One login. It is watched until the last reference is dropped.
pub struct SessionLease {
    pub(super) peer: SocketAddr,
    /// The name of a SASL mechanism, or [`AuditedLogin::BASIC`].
    pub(super) mechanism: &'static str,
    pub(super) identity: Identity,
    pub(super) credential: ProvedCredential,
    /// The leases of one connection share it, because a re-authentication may prove another credential.
    pub(super) end: Arc<Mutex<SessionEnd>>,
}

#[derive(Default)]
pub(super) struct SessionEnd {
    revocation: Option<Revocation>,
    handlers: Vec<Box<dyn FnOnce(Revocation) + Send>>,
    /// The connection's certificate names a node.
    has_node_certificate: bool,
}

impl SessionLease {
    /// Calls `handler` when the session is revoked, or at once if it is.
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

    /// Completes when the session is revoked. The future does not keep the lease.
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

    /// Declares that the connection's certificate names a node. A change of its password then leaves the session alone.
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

/// Sweeps the leases of a listener until its server is dropped.
pub(super) async fn sweep(world: World, server: Weak<SaslServer>) {
    let mut sweeper = LeaseSweeper::default();
    loop {
        world.sleep(SWEEP_INTERVAL).await;
        let Some(server) = server.upgrade() else { return };
        sweeper.sweep(&server).await;
    }
}

/// The mechanisms, the credentials, and this node's own logins.
type SweepInputs = (Arc<MechanismOffer>, Arc<Image>, Arc<[SaslLogin]>);

#[derive(Default)]
pub(super) struct LeaseSweeper {
    /// Those of the last sweep.
    known: Option<SweepInputs>,
    /// The leases that are valid while `known` lasts.
    settled: Vec<Weak<SessionLease>>,
    /// The length of `settled` after the last removal of dropped leases.
    settled_before: usize,
    /// The leases that each sweep checks, each with the beginning of its grace time.
    watched: Vec<(Weak<SessionLease>, Option<Instant>)>,
    /// The users of this node's own logins that the listener would refuse.
    outdated_users: Vec<String>,
}

impl LeaseSweeper {
    pub async fn sweep(&mut self, server: &SaslServer) {
        // Taken first, so that no lease is newer than the credentials that it is compared with.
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
            // Nodes log in neither by a header nor by a token.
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
        log_spared(&server.listener, spared_user.as_deref());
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
                world.on_disk(check).await
            }
            _ => true,
        };
        users.extend(login.user().filter(|_| !is_accepted).map(str::to_owned));
    }
    users
}

fn log_spared(listener: &str, user: Option<&str>) {
    match user {
        Some(user) => tracing::warn!(
            event = "sasl.own_password_outdated",
            ongoing = listener,
            listener,
            remedy = "give every node a valid user and password in its JAAS line; until then no node can open a new connection",
            "this node authenticates as {user} with a password that is no longer valid, so the old sessions of that user stay open"
        ),
        None => ended("sasl.own_password_outdated", listener, "no session is kept for this node's former password"),
    }
}
