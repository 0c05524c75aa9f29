//! The client side of GSSAPI, including ticket renewal.
//!
//! From the first authentication on, a background task obtains the tickets and replaces them before they expire. While
//! they are valid, an authentication waits for the KDC only if it lacks a ticket for its server, and then only
//! authentications to the same host wait with it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use odradek_common::config::KerberosLogin;
use odradek_common::time::Instant;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::library::{GssContext, NameKind};
use super::tickets::TicketCache;
use super::{KerberosError, KerberosFailure, NO_LAYER, check_login, threads};
use crate::problems::{NodeProblems, ProblemKind};
use crate::report_problem;
use crate::world::{Backoff, TaskHandle, World};

/// The time after which the KDC is reported as unresponsive. The library keeps waiting, and a late result is still
/// used.
const KDC_TIMEOUT: Duration = Duration::from_secs(5);
/// The minimum time between two attempts to obtain a ticket.
const OBTAINING_INTERVAL_MIN: Duration = Duration::from_secs(1);
const RETRIES: Backoff = Backoff::new(OBTAINING_INTERVAL_MIN, Duration::from_secs(10));

/// The Kerberos credentials of one client, which start its GSSAPI authentications.
pub struct KerberosInitiator {
    keeper: Arc<TicketKeeper>,
    /// The task that obtains tickets, and the problems of the node that runs it.
    task: OnceLock<(TaskHandle, Arc<NodeProblems>)>,
    /// For each host, the kind of name under which the KDC knows that server. The inner lock serialises library calls
    /// for the host.
    servers: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<NameKind>>>>,
}

struct TicketKeeper {
    /// The dialer's name and the keytab's principal, if any, which identify this client in log lines.
    subject: String,
    settings: KerberosLogin,
    state: watch::Sender<TicketState>,
    /// Notified when a failed authentication suggests stale tickets, so that they are replaced early.
    doubted: Notify,
}

/// The current tickets with their expiry, and the latest failure to obtain new ones. Both are `None` until the first
/// attempt ends or times out.
#[derive(Default)]
struct TicketState {
    tickets: Option<(Arc<TicketCache>, Instant)>,
    failure: Option<KerberosError>,
}

/// A GSSAPI authentication in progress on a client, after its first message.
pub struct KerberosDialogue {
    context: GssContext,
    responses: usize,
}

impl KerberosInitiator {
    /// The timeout of [`Self::begin`].
    pub const TIMEOUT: Duration = KDC_TIMEOUT.saturating_add(Duration::from_secs(1));

    /// Creates the initiator without contacting the KDC. Unless the login is optional, fails if the Kerberos library is
    /// missing, or if the login uses no ticket cache and its keytab has no key for the principal.
    pub async fn open(name: &str, settings: &KerberosLogin) -> anyhow::Result<Self> {
        if !settings.is_optional {
            let checked = settings.clone();
            threads::run(move || check_login(&checked)).await.map_err(|error| anyhow::anyhow!(error.explained()))?;
        }
        let subject = settings.keytab.as_ref().map_or(name.to_owned(), |keytab| format!("{name} {}", keytab.principal));
        let state = watch::Sender::new(TicketState::default());
        let keeper = TicketKeeper { subject, settings: settings.clone(), state, doubted: Notify::new() };
        Ok(Self { keeper: Arc::new(keeper), task: OnceLock::new(), servers: Mutex::default() })
    }

    /// Starts authenticating to `host`. Returns the state of the exchange, and the first message to send.
    pub async fn begin(&self, world: &World, host: &str) -> Result<(KerberosDialogue, Vec<u8>), KerberosError> {
        // The `World`'s dialers own this initiator, so the task gets a `World` without them to avoid a reference cycle.
        let of_task = || World { dialers: Default::default(), ..world.clone() };
        self.task.get_or_init(|| {
            (world.spawn("kerberos-tickets", self.keeper.clone().run(of_task())), world.problems.clone())
        });

        let begun = world.timeout(Self::TIMEOUT, self.initiate(world, host)).await.unwrap_or_else(|_| Err(silence()));
        let (context, message) = begun.inspect_err(|error| {
            if error.kind != KerberosFailure::UnknownService {
                self.doubt();
            }
            report_problem!(
                world, WARN, ProblemKind::SaslKerberosDialFailed,
                recurring = format_args!("{} {:?}", self.keeper.subject, error.kind), [host], because reason = error,
                remedy = error.kind.remedy(),
                "cannot authenticate with Kerberos without a ticket for the server"
            );
        })?;
        Ok((KerberosDialogue { context, responses: 0 }, message))
    }

    /// Makes the background task replace the tickets soon, because a server rejects tickets for its former key.
    pub fn doubt(&self) {
        self.keeper.doubted.notify_one();
    }

    async fn initiate(&self, world: &World, host: &str) -> Result<(GssContext, Vec<u8>), KerberosError> {
        let tickets = self.keeper.tickets(world).await?;
        let server = {
            let mut servers = self.servers.lock();
            servers.entry(host.to_owned()).or_insert_with(|| Arc::new(NameKind::Principal.into())).clone()
        };
        let mut known = server.lock_owned().await;
        let service = self.keeper.settings.service.clone();
        let host = host.to_owned();
        threads::run(move || initiate(&tickets, &service, &host, &mut known)).await
    }
}

impl Drop for KerberosInitiator {
    fn drop(&mut self) {
        if let Some((task, problems)) = self.task.get() {
            task.abort();
            problems.end(ProblemKind::SaslKerberosNoTicket, &self.keeper.subject, "the login is no longer used");
        }
    }
}

/// Starts a GSSAPI context with `host`, and records in `known` which kind of service name worked.
///
/// Java requests a ticket for the host name as given, or for the reverse DNS name of an address. Other clients use the
/// canonical name and the realm from `krb5.conf`. Sites have principals for either, so both are tried.
fn initiate(
    tickets: &TicketCache,
    service: &str,
    host: &str,
    known: &mut NameKind,
) -> Result<(GssContext, Vec<u8>), KerberosError> {
    let attempt = |kind| match kind {
        NameKind::Service => tickets.initiate(&format!("{service}@{host}"), kind),
        NameKind::Principal => {
            let name = host.parse::<IpAddr>().ok().and_then(name_of).unwrap_or_else(|| host.to_owned());
            // An empty realm means the client's realm, or the one that the KDC refers it to.
            tickets.initiate(&format!("{service}/{}@", name.trim_end_matches('.').to_lowercase()), kind)
        }
    };

    match attempt(*known) {
        Err(error) if error.kind == KerberosFailure::UnknownService => {
            let other = if *known == NameKind::Principal { NameKind::Service } else { NameKind::Principal };
            let begun = attempt(other).map_err(|_| error)?;
            *known = other;
            Ok(begun)
        }
        outcome => outcome,
    }
}

/// Returns the reverse DNS name of `address`. As in Java, the name is accepted only if it resolves back to the address.
fn name_of(address: IpAddr) -> Option<String> {
    let name = dns_lookup::lookup_addr(&address).ok()?;
    dns_lookup::lookup_host(&name).ok()?.any(|found| found == address).then_some(name)
}

fn silence() -> KerberosError {
    KerberosFailure::Kdc.with(format!("no ticket has arrived within {KDC_TIMEOUT:?}"))
}

impl TicketKeeper {
    async fn tickets(&self, world: &World) -> Result<Arc<TicketCache>, KerberosError> {
        let mut states = self.state.subscribe();
        loop {
            match &*states.borrow_and_update() {
                TicketState { tickets: Some((tickets, end)), .. } if world.instant() < *end => {
                    return Ok(tickets.clone());
                }
                TicketState { failure: Some(failure), .. } => return Err(failure.clone()),
                TicketState { .. } => {}
            }
            // This cannot fail, because `self` owns the sender.
            let _ = states.changed().await;
        }
    }

    async fn run(self: Arc<Self>, world: World) {
        let mut backoff = RETRIES;
        loop {
            let keeper = self.clone();
            let previous = self.state.borrow().tickets.as_ref().map(|(tickets, _)| tickets.clone());
            let mut obtaining = pin!(threads::run(move || TicketCache::obtain(&keeper.settings, previous.as_deref())));
            let obtained = match world.timeout(KDC_TIMEOUT, &mut obtaining).await {
                Ok(obtained) => obtained,
                Err(_) => {
                    self.fail(&world, silence());
                    obtaining.await
                }
            };

            match obtained {
                Ok(tickets) => {
                    backoff.reset();
                    self.keep(&world, tickets).await;
                }
                Err(error) => {
                    self.fail(&world, error);
                    world.back_off(&mut backoff).await;
                }
            }
        }
    }

    /// Publishes new tickets, and then waits until they are due for replacement.
    async fn keep(&self, world: &World, tickets: TicketCache) {
        let jitter = world.entropy.next_u64() as f64 / u64::MAX as f64;
        let delay = renewal_delay(&self.settings, tickets.lifetime, jitter);
        let end = world.instant() + tickets.lifetime;
        tracing::debug!(subject = self.subject, lifetime = ?tickets.lifetime, ?delay, "obtained a Kerberos ticket");

        self.state.send_replace(TicketState { tickets: Some((Arc::new(tickets), end)), failure: None });
        world.problems.end(ProblemKind::SaslKerberosNoTicket, &self.subject, "a new ticket is obtained");

        world.sleep(OBTAINING_INTERVAL_MIN).await;
        let _ = world.timeout(delay.saturating_sub(OBTAINING_INTERVAL_MIN), self.doubted.notified()).await;
    }

    fn fail(&self, world: &World, error: KerberosError) {
        report_problem!(
            world, ERROR, ProblemKind::SaslKerberosNoTicket, ongoing = self.subject, [login = self.subject],
            because reason = error,
            remedy = error.kind.remedy(),
            "cannot obtain a Kerberos ticket: new connections fail unless an earlier ticket is still valid"
        );
        self.state.send_modify(|state| state.failure = Some(error));
    }
}

/// Returns how long to wait before renewing a ticket, by Kafka's rule for `sasl.kerberos.ticket.renew.*`. `jitter` is
/// between 0 and 1.
fn renewal_delay(settings: &KerberosLogin, lifetime: Duration, jitter: f64) -> Duration {
    // The cap of 95% leaves time to renew even if the factor is 1 or more. `max` also turns a NaN factor into 0.
    let latest = lifetime.mul_f64(0.95);
    let factor = (settings.renew_factor + settings.renew_jitter * jitter).max(0.0);
    let delay = lifetime.mul_f64(factor.min(0.95));
    if settings.renew_interval_min < latest { delay.max(settings.renew_interval_min) } else { delay }
}

impl KerberosDialogue {
    /// Processes the server's response. Returns the next message to send, or `None` once authentication is complete.
    pub fn step(&mut self, response: &[u8]) -> Result<Option<Vec<u8>>, KerberosError> {
        self.responses += 1;
        match self.responses {
            1 => self.context.confirm(response).map(|()| Some(Vec::new())),
            2 => match self.context.unwrap(response)?[..] {
                [layers, _, _, _] if layers & NO_LAYER[0] != 0 => self.context.wrap(&NO_LAYER).map(Some),
                _ => Err(KerberosFailure::Other.with("the server demands a security layer of GSSAPI")),
            },
            _ => Ok(None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ticket_is_replaced_late_in_its_life_and_before_its_end() {
        for (factor, lifetime, expected) in
            [(0.5, 1000, 525), (0.01, 1000, 60), (0.5, 40, 21), (2.0, 1000, 950), (-1.0, 1000, 60), (f64::NAN, 40, 0)]
        {
            let settings = KerberosLogin {
                system: Default::default(),
                service: String::new(),
                cache: None,
                keytab: None,
                renew_factor: factor,
                renew_jitter: 0.05,
                renew_interval_min: Duration::from_secs(60),
                is_optional: false,
            };
            let delay = renewal_delay(&settings, Duration::from_secs(lifetime), 0.5);
            assert_eq!(delay.as_secs_f64().round() as u64, expected, "{factor} {lifetime}");
        }
    }
}
