//! Holds the TLS state of a listener or client, and reloads it when settings or files change, while connections stay
//! open.
//!
//! A watcher task compares the content of the files with the state in use. It reads them by path, so it also follows
//! the symbolic links that Kubernetes swaps. If new stores are unusable, the old state stays in place and the reload is
//! retried. `guard` rejects stores that would isolate the node from the others.

use std::fmt;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures::future::BoxFuture;
use odradek_common::config::{HostPort, TlsDuty, TlsSettings};
use odradek_common::fs::Fs;
use odradek_common::time::{Instant, Timestamp};
use odradek_tls::{Certificate, ClientTls, ServerTls, StoreFiles, Stores, TlsEnvironment, TlsError, utc_text};
use parking_lot::Mutex;

use super::revocation::{CertifiedPeers, RevocationSide};
use crate::metrics::Metric;
use crate::problems::ProblemKind;
use crate::report_problem;
use crate::world::{DiskWork, World};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long changed files must stay the same before they are loaded, unless `SETTLING_ROUNDS_MAX` rounds have passed. A
/// half-written PEM file can look valid if its first certificate is complete.
const SETTLING: Duration = Duration::from_millis(100);
const SETTLING_ROUNDS_MAX: usize = 10;

/// The interval at which unchanged but unusable files are retried, because their certificate may have become valid.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);

const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(20);

/// How long before a certificate's expiry the warning begins, but no earlier than the last fifth of its validity
/// period.
const WARNING_MS: i64 = 30 * 86_400_000;

/// The TLS configuration of a server or of a client, built from its key store and trust store.
pub trait TlsSide: RevocationSide + Send + Sync + Sized + 'static {
    fn build(stores: &Stores, settings: &TlsSettings, environment: &TlsEnvironment) -> Result<Self, TlsError>;
}

impl TlsSide for ServerTls {
    fn build(stores: &Stores, settings: &TlsSettings, environment: &TlsEnvironment) -> Result<Self, TlsError> {
        Self::new(stores, settings, environment)
    }
}

impl TlsSide for ClientTls {
    fn build(stores: &Stores, settings: &TlsSettings, environment: &TlsEnvironment) -> Result<Self, TlsError> {
        Self::new(stores, settings, environment)
    }
}

/// A handle to the reloadable TLS state of a listener or client. Clones share the state.
#[derive(Clone)]
pub struct TlsHolder<Side> {
    pub(super) shared: Arc<HolderState<Side>>,
    /// The ALPN protocol that a server confirms. Unused by clients.
    pub(super) alpn: Option<&'static str>,
    /// True if a client presents no certificate. Unused by servers.
    pub(super) is_anonymous: bool,
}

pub(super) struct HolderState<Side> {
    pub certified: CertifiedPeers,
    name: String,
    fs: Arc<dyn Fs>,
    pub environment: TlsEnvironment,
    /// The addresses of other nodes, against which a dialer tests suspicious stores. For a listener, they only indicate
    /// that other nodes connect to it.
    pub other_nodes: Mutex<Vec<HostPort>>,
    /// The dialers that must reload their stores before this listener loads changed files with unchanged settings.
    pub dialers: OnceLock<Vec<Arc<HolderState<ClientTls>>>>,
    current: Mutex<Arc<LoadedTls<Side>>>,
    /// Locked for a whole reload, so that an older one cannot overwrite a newer one. Handshakes never take this lock.
    target: tokio::sync::Mutex<ReloadTarget>,
}

pub(super) struct LoadedTls<Side> {
    pub side: Side,
    pub settings: TlsSettings,
    pub stores: Stores,
    digest: Vec<u8>,
}

/// The TLS settings that should be in use, which the watcher keeps trying to load.
struct ReloadTarget {
    settings: TlsSettings,
    /// The digest of the files that last failed to load, and the earliest time to retry them.
    failed: Option<(Vec<u8>, Instant)>,
}

/// When a certificate in a key store or trust store expires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreExpiry {
    /// The name of the listener or dialer that uses the store.
    pub listener: String,
    /// The kind of store: `key` or `trust`.
    pub store: &'static str,
    pub not_after: Timestamp,
}

/// Builds the gauge of days until certificate expiry. The listeners and dialers of one process need distinct names,
/// which label its series.
pub fn expiry_metric(expiries: impl IntoIterator<Item = StoreExpiry>, now: Timestamp) -> Metric {
    let help = "Days until a certificate of the key store or trust store expires; negative afterwards.";
    let mut metric = Metric::gauge("odradek_tls_certificate_expiry_days", help);
    for StoreExpiry { listener, store, not_after } in expiries {
        let days = not_after.0.saturating_sub(now.0) as f64 / 86_400_000.0;
        metric.push(vec![("listener", listener), ("store", store.to_owned())], days);
    }
    metric
}

impl<Side: TlsSide> TlsHolder<Side> {
    /// Loads the stores on the blocking pool, and watches their files until the last clone is dropped.
    pub async fn open(world: &World, name: &str, settings: &TlsSettings) -> Result<Self, TlsError> {
        let own_world = world.clone();
        let name = name.to_owned();
        let settings = settings.clone();
        let holder = world.spawn_blocking(move || Self::load(&own_world, &name, &settings)).await?;
        world.spawn("tls-watch", watch(world.clone(), holder.shared.name.clone(), Arc::downgrade(&holder.shared)));
        Ok(holder)
    }

    /// Loads the stores on the calling thread, which blocks. Their files are not watched.
    pub fn load(world: &World, name: &str, settings: &TlsSettings) -> Result<Self, TlsError> {
        let clock = world.clock.clone();
        let environment = TlsEnvironment {
            clock: Arc::new(move || clock.now().wall),
            system_roots: || rustls_native_certs::load_native_certs().certs,
        };
        let loaded =
            StoreFiles::read(&*world.fs, settings).and_then(|files| LoadedTls::decode(&files, settings, &environment));
        let shared = HolderState {
            current: Mutex::new(Arc::new(
                loaded.map_err(|error| error.in_terms_of(settings).within(format_args!("TLS of {name}")))?,
            )),
            certified: CertifiedPeers::default(),
            name: name.to_owned(),
            fs: world.fs.clone(),
            environment,
            other_nodes: Mutex::default(),
            dialers: OnceLock::new(),
            target: ReloadTarget { settings: settings.clone(), failed: None }.into(),
        };
        Ok(Self { shared: Arc::new(shared), alpn: None, is_anonymous: false })
    }

    /// Fails a node's startup if the other nodes would reject its TLS stores. `peers` are their addresses. A problem
    /// that is only suspected does not fail it.
    pub async fn check_start(&self, world: &World, peers: &[HostPort]) -> Result<(), TlsError> {
        let name = &self.shared.name;
        let current = self.current();
        peers.iter().for_each(|peer| self.shared.remember(peer.clone()));
        let doubt = self.shared.guard_first(world, &current).await;
        let doubt = doubt.map_err(|error| error.within(format_args!("TLS of {name}")))?;
        if let (Some(reason), TlsDuty::Listening { .. }) = (doubt, &current.settings.duty) {
            tracing::warn!(
                event = "tls.own_certificate_untrusted", listener = %name, %reason,
                "this node's trust store refuses its own certificate: only nodes with another trust store can connect"
            );
        }
        Ok(())
    }

    /// Validates a dynamic config change to `settings`, without applying it.
    pub async fn check(&self, world: &World, settings: &TlsSettings) -> Result<(), TlsError> {
        let old = self.current();
        let previous = old.clone();
        let state = self.shared.clone();
        let next = settings.clone();
        let decode = move || {
            let new = LoadedTls::decode(&StoreFiles::read(&*state.fs, &next)?, &next, &state.environment)?;
            previous.check_successor(&new, (state.environment.clock)()).map(|()| Arc::new(new))
        };
        let checked = async { self.shared.guard_next(world, &old, &world.spawn_blocking(decode).await?).await };
        checked.await.map_err(|error| error.in_terms_of(settings).within(format_args!("TLS of {}", self.shared.name)))
    }

    /// Applies new settings, or reloads changed files. After an error, which is logged, the watcher task keeps
    /// retrying.
    pub async fn replace(&self, world: &World, settings: &TlsSettings) -> Result<(), TlsError> {
        let mut target = self.shared.target.lock().await;
        *target = ReloadTarget { settings: settings.clone(), failed: None };
        self.shared.reload(world, &mut target).await
    }

    /// Returns the key store's certificate that is currently in use, if any.
    pub fn certificate(&self) -> Option<Arc<Certificate>> {
        self.current().stores.chain.first().cloned().map(Arc::new)
    }

    pub fn expiry(&self) -> Vec<StoreExpiry> {
        let current = self.current();
        let listener = || self.shared.name.clone();
        let expiry = |(store, certificate): (_, &Certificate)| StoreExpiry {
            listener: listener(),
            store,
            not_after: certificate.not_after,
        };
        current.expiring().map(expiry).collect()
    }

    pub(super) fn current(&self) -> Arc<LoadedTls<Side>> {
        self.shared.current()
    }
}

impl<Side> fmt::Debug for TlsHolder<Side> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TLS of {}", self.shared.name)
    }
}

async fn watch<Side: TlsSide>(world: World, name: String, state: Weak<HolderState<Side>>) {
    let mut next_check = world.instant();
    while let Some(state) = state.upgrade() {
        if world.instant() >= next_check {
            state.report_expiry(&world);
            next_check = world.instant() + EXPIRY_CHECK_INTERVAL;
        }
        // `reload` has logged the error.
        let _ = state.reload(&world, &mut *state.target.lock().await).await;
        state.certified.review(&world, &state.name, state.current().side.revoking()).await;
        drop(state);
        world.sleep(POLL_INTERVAL).await;
    }

    for store in ["key", "trust"] {
        world.problems.end(
            ProblemKind::TlsCertificateExpiring,
            format!("{name} {store}"),
            "the certificate is no longer used",
        );
    }
}

impl<Side: TlsSide> HolderState<Side> {
    fn current(&self) -> Arc<LoadedTls<Side>> {
        self.current.lock().clone()
    }

    async fn reload(self: &Arc<Self>, world: &World, target: &mut ReloadTarget) -> Result<(), TlsError> {
        let result = self.try_reload(world, target).await.map_err(|error| error.in_terms_of(&target.settings));
        let remedy = if target.settings.duty == TlsDuty::None {
            "fix the key store or trust store; the node tries again automatically"
        } else {
            "correct the store, or name a key store for outgoing connections in ssl.client.keystore.location if the \
             certificate lacks clientAuth; the node tries again automatically"
        };
        match &result {
            Ok(()) if target.failed.is_none() => {
                world.problems.end(ProblemKind::TlsStoreUnusable, &self.name, "the configured stores are in use")
            }
            Ok(()) => {}
            Err(error) => report_problem!(
                world, WARN, ProblemKind::TlsStoreUnusable, ongoing = self.name, [listener = %self.name],
                because reason = error,
                remedy = remedy,
                "a changed TLS store cannot be used: the previous certificates stay in use"
            ),
        }
        result.map_err(|error| error.within(format_args!("TLS of {}", self.name)))
    }

    async fn try_reload(self: &Arc<Self>, world: &World, target: &mut ReloadTarget) -> Result<(), TlsError> {
        let old = self.current();
        let settings = target.settings.clone();
        let has_new_settings = old.settings != settings;
        let (mut digest, mut files) = self.read(world, &settings).await?;
        if !has_new_settings && digest == old.digest {
            target.failed = None;
            return Ok(());
        }
        if target.failed.as_ref().is_some_and(|(failed, retry_at)| *failed == digest && world.instant() < *retry_at) {
            return Ok(());
        }

        // Wait a limited time for the files to stop changing, so that a half-written store is not loaded.
        for _ in 0..SETTLING_ROUNDS_MAX {
            world.sleep(SETTLING).await;
            let earlier = digest;
            (digest, files) = self.read(world, &settings).await?;
            if digest == earlier {
                break;
            }
        }

        target.failed = Some((digest, world.instant() + RECHECK_INTERVAL));
        let state = self.clone();
        let previous = old.clone();
        let decode = move || {
            let new = LoadedTls::decode(&files, &settings, &state.environment)?;
            // New settings skip this check, because they are already in the metadata, and a restarted node must be able
            // to apply them. `check` validates a proposed change.
            if !has_new_settings {
                previous.check_successor(&new, (state.environment.clock)())?;
            }
            Ok::<_, TlsError>(Arc::new(new))
        };
        let new = world.spawn_blocking_on(DiskWork::Maintenance, decode).await?;

        if has_new_settings {
            self.guard_first(world, &new).await?;
        } else {
            for dialer in self.dialers.get().into_iter().flatten() {
                dialer.precede(world, &new.settings, old.loses_trust_to(&new)).await?;
            }
            self.guard_next(world, &old, &new).await?;
        }

        target.failed = None;
        self.install(world, new);
        Ok(())
    }

    /// Reads the store files, and returns their digest and their content.
    async fn read(&self, world: &World, settings: &TlsSettings) -> Result<(Vec<u8>, StoreFiles), TlsError> {
        let has_files = !settings.files().is_empty();
        let fs = self.fs.clone();
        let settings = settings.clone();
        let read = move || StoreFiles::read(&*fs, &settings).map(|files| (files.digest(), files));
        if has_files { world.spawn_blocking_on(DiskWork::Maintenance, read).await } else { read() }
    }

    fn install(&self, world: &World, new: Arc<LoadedTls<Side>>) {
        let own = new.stores.chain.first();
        tracing::info!(
            event = "tls.reloaded", listener = %self.name,
            subject = own.map(|own| own.subject.as_str()), serial = own.map(|own| own.serial.as_str()),
            expires = own.map(|own| utc_text(own.not_after)), trusted = new.stores.trusted.len(),
            "new connections use the changed TLS stores"
        );
        *self.current.lock() = new;
        self.report_expiry(world);
    }

    fn report_expiry(&self, world: &World) {
        let now = (self.environment.clock)();
        for (store, certificate) in self.current().expiring() {
            let Certificate { subject, not_before, not_after, .. } = certificate;
            let listener = &self.name;
            let which = format!("{} {store}", self.name);
            let expires = utc_text(*not_after);
            let left_ms = not_after.0.saturating_sub(now.0);
            if left_ms < 0 {
                report_problem!(
                    world, ERROR, ProblemKind::TlsCertificateExpiring, ongoing = which,
                    [%listener, store, %subject, %expires],
                    remedy = "replace the store's file with a renewed certificate; no restart is needed",
                    "a TLS certificate has expired: peers may refuse new connections"
                );
            } else if left_ms < WARNING_MS.min(not_after.0.saturating_sub(not_before.0) / 5) {
                report_problem!(
                    world, WARN, ProblemKind::TlsCertificateExpiring, ongoing = which,
                    [%listener, store, %subject, %expires],
                    remedy = "replace the store's file with a renewed certificate; no restart is needed",
                    "a TLS certificate expires in {:.1} days", certificate.days_left(now)
                );
            } else {
                world.problems.end(ProblemKind::TlsCertificateExpiring, which, "the certificate is renewed");
            }
        }
    }
}

impl HolderState<ClientTls> {
    /// Reloads this dialer before a listener reloads. A failure blocks the listener's reload only if both share the key
    /// store, or if they share the trust store and it `loses_trust`. The future is boxed because the call is recursive.
    fn precede<'a>(
        self: &'a Arc<Self>,
        world: &'a World,
        listener: &'a TlsSettings,
        loses_trust: bool,
    ) -> BoxFuture<'a, Result<(), TlsError>> {
        Box::pin(async move {
            let mut target = self.target.lock().await;
            target.failed = None;
            let is_shared = target.settings.key_store == listener.key_store
                || loses_trust && target.settings.trust_store == listener.trust_store;
            self.reload(world, &mut target).await.or_else(|error| if is_shared { Err(error) } else { Ok(()) })
        })
    }
}

impl<Side: TlsSide> LoadedTls<Side> {
    fn decode(files: &StoreFiles, settings: &TlsSettings, environment: &TlsEnvironment) -> Result<Self, TlsError> {
        let stores = Stores::decode(files, settings)?;
        Ok(Self {
            side: Side::build(&stores, settings, environment)?,
            settings: settings.clone(),
            stores,
            digest: files.digest(),
        })
    }

    fn expiring(&self) -> impl Iterator<Item = (&'static str, &Certificate)> {
        let stores = [("key", self.stores.expiring_own()), ("trust", self.stores.expiring_trusted())];
        stores.into_iter().filter_map(|(store, certificate)| Some((store, certificate?)))
    }

    pub fn is_valid_at(&self, now: Timestamp) -> bool {
        self.stores.chain.first().is_none_or(|own| own.is_valid_at(now))
    }

    /// Checks that `next` may replace these stores, by the rules of `Stores::check_successor`. It also rejects
    /// replacing a valid certificate by one that is expired or not yet valid.
    fn check_successor(&self, next: &Self, now: Timestamp) -> Result<(), TlsError> {
        self.stores.check_successor(&next.stores, &next.settings)?;
        match next.stores.chain.first() {
            Some(own) if self.is_valid_at(now) && !own.is_valid_at(now) => Err(TlsError::new(format!(
                "the new certificate is valid only from {} to {}; install one that is valid now",
                utc_text(own.not_before),
                utc_text(own.not_after)
            ))),
            _ => Ok(()),
        }
    }
}
