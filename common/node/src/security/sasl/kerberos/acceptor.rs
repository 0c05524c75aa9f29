//! The server side of GSSAPI. It needs only the keytab, and never contacts the KDC.
//!
//! Each authentication reads the keytab, so a replaced file takes effect immediately. A task also reads it
//! periodically, to report an unusable one.

use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use odradek_common::config::KerberosService;
use odradek_common::security::KerberosRules;
use odradek_sasl::SaslError;
use tokio::sync::Semaphore;

use super::library::{CredentialUse, GssContext, GssCredential, GssLibrary, GssName, NameKind};
use super::{KerberosError, KerberosFailure, NO_LAYER, check_keytab, load, threads};
use crate::problems::ProblemKind;
use crate::report_problem;
use crate::world::World;

/// The most Kerberos authentications that one listener verifies concurrently. Others wait in their connections' tasks.
const RUNNING_MAX: usize = 2;
const KEYTAB_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Verifies GSSAPI authentications on one listener.
pub struct KerberosAcceptor {
    world: World,
    listener: String,
    library: &'static GssLibrary,
    settings: KerberosService,
    rules: KerberosRules,
    default_realm: String,
    /// The replay cache's file and its Kerberos name. It is in memory, as in Java, so that it needs no directory.
    /// `None` selects the library's default cache.
    replays: Option<(OwnedFd, String)>,
    running: Arc<Semaphore>,
    is_keytab_unusable: AtomicBool,
}

/// A GSSAPI authentication in progress on a server, after the client's ticket has been accepted.
pub struct KerberosExchange {
    context: GssContext,
    user: String,
    has_offered_layers: bool,
}

/// The outcome of processing one GSSAPI message from a client.
pub enum KerberosStep {
    Challenge(Box<KerberosExchange>, Vec<u8>),
    /// Authentication succeeded, with this user name.
    Accepted(String),
}

impl KerberosAcceptor {
    /// Creates the acceptor and starts watching its keytab. Fails if the Kerberos library is missing or the keytab has
    /// no key for the principal.
    pub async fn start(world: &World, listener: &str, settings: &KerberosService) -> anyhow::Result<Arc<Self>> {
        let rules = KerberosRules::parse(&settings.rules)?;
        let listener = listener.to_owned();
        let settings = settings.clone();
        let own = world.clone();
        let opened = threads::run(move || Self::open(own, listener, settings, rules)).await;
        let acceptor = Arc::new(opened.map_err(|error| anyhow::anyhow!(error.explained()))?);
        world.spawn("kerberos-keytab", watch_keytab(world.clone(), Arc::downgrade(&acceptor)));
        Ok(acceptor)
    }

    /// Processes the client's first message, and sets `principal` once its ticket has been verified.
    pub async fn begin(self: &Arc<Self>, message: &[u8], principal: &mut String) -> Result<KerberosStep, SaslError> {
        let permit = self.running.clone().acquire_owned().await;
        let acceptor = self.clone();
        let token = message.to_vec();
        let accepted = threads::run(move || {
            // The job owns the permit, because it keeps running if the client disconnects.
            let _permit = permit;
            let (context, principal, response) = acceptor.accept(&token)?;
            let user = acceptor.rules.user_of(&principal, &acceptor.default_realm);
            Ok((context, principal, user, response))
        });
        let (context, proved, user, response) = accepted.await?;

        *principal = proved;
        let user = user.map_err(|reason| KerberosFailure::Unmapped.with(reason.to_string()))?;
        let exchange = Box::new(KerberosExchange { context, user, has_offered_layers: false });
        if response.is_empty() { exchange.step(&[]) } else { Ok(KerberosStep::Challenge(exchange, response)) }
    }

    fn open(
        world: World,
        listener: String,
        settings: KerberosService,
        rules: KerberosRules,
    ) -> Result<Self, KerberosError> {
        let library = load(&settings.system)?;
        check_keytab(library, &settings.keytab)?;
        let replays = if settings.has_replay_file { None } else { threads::memory_file() };
        let mut acceptor = Self {
            world,
            listener,
            library,
            settings,
            rules,
            default_realm: library.default_realm()?,
            replays: replays.map(|(file, path)| (file, format!("file2:{path}"))),
            running: Arc::new(Semaphore::new(RUNNING_MAX)),
            is_keytab_unusable: AtomicBool::new(false),
        };

        // MIT Kerberos before 1.18 lacks the `file2` cache type, so fall back to the default replay cache.
        if acceptor.acquire().is_err() {
            acceptor.replays = None;
            acceptor.acquire()?;
        }
        Ok(acceptor)
    }

    /// Verifies a client's first token. Returns the context, the client's principal and the response.
    ///
    /// Java accepts a ticket even if the matching key has another version number. The library does so only for a
    /// credential without a name, so that is tried second. Such a credential has the keys of all principals in the
    /// keytab, so the ticket's service is then compared with this listener's.
    fn accept(&self, token: &[u8]) -> Result<(GssContext, String, Vec<u8>), KerberosError> {
        let own = self.credential()?;
        let refusal = match own.accept(token) {
            Err(refusal) if refusal.kind == KerberosFailure::WrongService => refusal,
            accepted => return accepted,
        };
        match self.acquire_as(None)?.accept(token) {
            Ok((mut context, client, response)) => {
                if context.service()? == own.principal()? {
                    Ok((context, client, response))
                } else {
                    Err(refusal)
                }
            }
            Err(error) if error.kind == KerberosFailure::WrongService => Err(refusal),
            Err(error) => Err(error),
        }
    }

    fn acquire(&self) -> Result<GssCredential, KerberosError> {
        self.acquire_as(Some(&self.library.name(&self.settings.keytab.principal, NameKind::Principal)?))
    }

    fn acquire_as(&self, name: Option<&GssName>) -> Result<GssCredential, KerberosError> {
        let keytab = format!("FILE:{}", self.settings.keytab.path.display());
        let mut store = vec![(c"keytab", keytab.as_str())];
        store.extend(self.replays.as_ref().map(|(_, name)| (c"rcache", name.as_str())));
        self.library.acquire(name, CredentialUse::Accept, &store)
    }

    /// Acquires the server's credential from the keytab, and logs when the keytab becomes unusable or usable again.
    fn credential(&self) -> Result<GssCredential, KerberosError> {
        let acquired = self.acquire().map_err(|error| {
            check_keytab(self.library, &self.settings.keytab)
                .err()
                .unwrap_or(KerberosFailure::Keytab.with(error.detail))
        });

        let was_unusable = self.is_keytab_unusable.swap(acquired.is_err(), Ordering::Relaxed);
        let listener = self.listener.as_str();
        match &acquired {
            Err(error) => report_problem!(
                self.world, ERROR, ProblemKind::SaslKerberosKeytabUnusable, ongoing = listener, [listener],
                because reason = error.detail,
                remedy = error.kind.remedy(),
                "the listener {listener} rejects all Kerberos authentication: its keytab is unusable"
            ),
            Ok(_) if was_unusable => {
                self.world.problems.end(ProblemKind::SaslKerberosKeytabUnusable, listener, "the keytab is usable again")
            }
            Ok(_) => {}
        }
        acquired
    }
}

impl Drop for KerberosAcceptor {
    fn drop(&mut self) {
        if *self.is_keytab_unusable.get_mut() {
            self.world.problems.end(
                ProblemKind::SaslKerberosKeytabUnusable,
                &self.listener,
                "the listener has other settings",
            );
        }
    }
}

async fn watch_keytab(world: World, acceptor: Weak<KerberosAcceptor>) {
    loop {
        world.sleep(KEYTAB_CHECK_INTERVAL).await;
        let Some(acceptor) = acceptor.upgrade() else { return };
        let _ = threads::run(move || acceptor.credential().map(drop)).await;
    }
}

impl KerberosExchange {
    /// Processes a client message after the first. The final one proves that the client has the session key.
    pub fn step(mut self: Box<Self>, message: &[u8]) -> Result<KerberosStep, SaslError> {
        if !self.has_offered_layers {
            if !message.is_empty() {
                return Err(SaslError::hidden("the client's second message of GSSAPI is not empty"));
            }
            self.has_offered_layers = true;
            let offer = self.context.wrap(&NO_LAYER)?;
            return Ok(KerberosStep::Challenge(self, offer));
        }

        // An authorization ID follows the four bytes. It is ignored, as in Kafka; librdkafka sends `kafkaclient` by
        // default.
        match self.context.unwrap(message)?[..] {
            [layer, _, _, _, ..] if layer == NO_LAYER[0] => Ok(KerberosStep::Accepted(self.user)),
            _ => Err(SaslError::hidden("the client demands a security layer of GSSAPI, which is not offered")),
        }
    }
}

impl From<KerberosError> for SaslError {
    fn from(error: KerberosError) -> Self {
        let refusal = Self::hidden(error.to_string()).with_remedy(error.kind.remedy());
        // The Java client does not retry a failed authentication. Kafka lets it retry after a replay error, and a bad
        // keytab is not the client's fault either.
        if matches!(error.kind, KerberosFailure::Replay | KerberosFailure::Keytab) {
            refusal.transient()
        } else {
            refusal
        }
    }
}
