//! Applies dynamic config changes to the broker's TLS stores and SASL credentials.
//!
//! An unusable config never falls back to the config file's value or to its previous value, because either may admit a
//! user whom the operator has locked out. Authentication that depends on it is rejected, and the broker does not use it
//! to connect to other brokers. It is retried until it works, and is meanwhile logged as an ongoing problem, which
//! `odradek status` shows.
//!
//! The credentials for the controllers are the exception. Configs arrive over that connection, so the old credentials
//! stay in use until the new ones are usable.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use odradek_common::config::{
    ClientSecurity, DependentLogins, ListenerSecurity, SaslLogin, SecurityConfig, UnusableSecurityConfig,
};
use odradek_node::problems::ProblemKind;
use odradek_node::security::sasl::Dialer;
use odradek_node::{Backoff, World, report_problem};

use super::BrokerSecurity;
use crate::network::ListenerAuthenticator;
use odradek_broker_services::metadata::LiveConfig;

/// The backoff between attempts to apply a config that failed. It is short because clients are rejected meanwhile.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));

pub struct SecurityFollower {
    security: Arc<BrokerSecurity>,
    live: LiveConfig,
    /// The settings last applied to each listener and, in the next two fields, to outgoing connections. `None` after a
    /// failure, which may have applied them in part.
    of_listeners: Vec<Option<ListenerSecurity>>,
    to_brokers: Option<ClientSecurity>,
    to_controllers: Option<ClientSecurity>,
    /// The subjects of the problems that are currently logged as ongoing.
    reported: BTreeSet<String>,
}

/// A security config that could not be applied.
struct SecurityProblem {
    subject: String,
    effect: String,
    cause: String,
    /// The resource that holds the config, as an argument of `odradek config set`.
    owner: String,
}

impl SecurityFollower {
    /// Applies the current dynamic configs. Call this before the listeners accept clients.
    pub async fn start(security: Arc<BrokerSecurity>, live: LiveConfig) -> Self {
        let file = &live.file().security;
        let mut follower = Self {
            of_listeners: security
                .authenticators
                .iter()
                .map(|authenticator| file.listener(&authenticator.name).cloned())
                .collect(),
            to_brokers: Some(file.to_brokers.clone()),
            to_controllers: Some(file.to_controllers.clone()),
            reported: BTreeSet::new(),
            security,
            live: live.clone(),
        };
        follower.apply(&live.current().security).await;
        follower
    }

    /// Applies each change of the configs. Never returns.
    pub async fn run(mut self) {
        let world = self.security.world.clone();
        let live = self.live.clone();
        let follow = async {
            let mut configs = live.subscribe();
            let mut backoff = BACKOFF;
            loop {
                let config = configs.borrow_and_update().clone();
                self.apply(&config.security).await;
                // `changed` cannot fail, because `live` owns the sender.
                tokio::select! {
                    biased;
                    _ = configs.changed() => backoff.reset(),
                    () = world.back_off(&mut backoff), if !self.reported.is_empty() => {}
                }
            }
        };
        let _: ((), ()) = futures::join!(follow, live.keep_providing(&world, BACKOFF));
    }

    /// Applies `wanted` to the outgoing connections and to every listener. A failure in one does not block the others.
    async fn apply(&mut self, wanted: &SecurityConfig) {
        let BrokerSecurity { world, authenticators, inter_broker_listener, is_dialing_withheld } = &*self.security;
        let own = format!("broker/{}", self.live.file().node_id);
        let mut problems = Vec::from_iter(wanted.unusable.iter().map(|config| of_unusable(config, wanted, &own)));
        let mut note = |subject: &str, effect: String, outcome: anyhow::Result<()>| {
            let Err(error) = outcome else { return };
            problems.push(SecurityProblem {
                subject: subject.into(),
                effect,
                cause: format!("{error:#}"),
                owner: own.clone(),
            });
        };

        let stops_dialing = |logins: DependentLogins| match logins {
            DependentLogins::None => false,
            DependentLogins::Mechanism(one) => wanted.to_brokers.sasl.as_ref().map(SaslLogin::mechanism) == Some(one),
            DependentLogins::All => true,
        };
        let of_brokers = wanted.listener(inter_broker_listener);
        let mut is_withheld = of_brokers.is_some_and(|listener| dependent(wanted, listener).any(stops_dialing));
        if !is_withheld {
            let outcome =
                apply_to_dialer(world, &world.dialers.brokers, &wanted.to_brokers, &mut self.to_brokers).await;
            is_withheld = outcome.is_err();
            note("to-brokers", "this broker opens no connection to other brokers".into(), outcome);
        }
        is_dialing_withheld.send_replace(is_withheld);

        for (authenticator, applied) in authenticators.iter().zip(&mut self.of_listeners) {
            let outcome = apply_to_listener(world, authenticator, wanted, applied).await;
            note(
                &authenticator.name,
                format!("the listener {} rejects all authentication", authenticator.name),
                outcome,
            );
        }

        // An unusable config that belongs to none of this broker's listeners may be for the controllers' listener, so
        // the old credentials are kept in that case.
        if wanted.unusable.iter().all(|config| wanted.listeners.iter().any(|listener| config.is_of(listener))) {
            let dialer = &world.dialers.controllers;
            let outcome = apply_to_dialer(world, dialer, &wanted.to_controllers, &mut self.to_controllers).await;
            note(
                "to-controllers",
                "this broker connects to the controllers with its former credentials".into(),
                outcome,
            );
        }
        self.report(problems);
    }

    fn report(&mut self, problems: Vec<SecurityProblem>) {
        let mut over = std::mem::take(&mut self.reported);
        for SecurityProblem { subject, effect, cause, owner } in problems {
            let remedy = format!(
                "provide the secret or repair the file, and the broker recovers automatically; or replace the value \
                 with `odradek config set {owner}`. Removing the config would bring back the value of the broker's file"
            );
            report_problem!(
                self.security.world, ERROR, ProblemKind::SecurityNotApplied, ongoing = subject, because cause = cause,
                remedy = remedy,
                "a dynamic security config is not applied: {effect}"
            );
            over.remove(&subject);
            self.reported.insert(subject);
        }
        for subject in over {
            self.security.world.problems.end(
                ProblemKind::SecurityNotApplied,
                &subject,
                format_args!("the security configs of {subject} are applied"),
            );
        }
    }
}

fn dependent(wanted: &SecurityConfig, listener: &ListenerSecurity) -> impl Iterator<Item = DependentLogins> {
    wanted.unusable.iter().map(|config| config.dependent_logins(listener))
}

fn of_unusable(config: &UnusableSecurityConfig, wanted: &SecurityConfig, own: &str) -> SecurityProblem {
    let effects = wanted.listeners.iter().filter_map(|listener| match config.dependent_logins(listener) {
        DependentLogins::None => None,
        DependentLogins::Mechanism(one) => Some(format!("the listener {} refuses {}", listener.name, one.name())),
        DependentLogins::All => Some(format!("the listener {} rejects all authentication", listener.name)),
    });
    let effect = effects.reduce(|first, second| format!("{first}, {second}"));
    SecurityProblem {
        subject: config.name.clone(),
        effect: effect.unwrap_or_else(|| "no listener of this broker depends on it".to_owned()),
        cause: config.problem.clone(),
        owner: if config.is_of_cluster { "brokers" } else { own }.to_owned(),
    }
}

async fn apply_to_listener(
    world: &World,
    authenticator: &ListenerAuthenticator,
    wanted: &SecurityConfig,
    applied: &mut Option<ListenerSecurity>,
) -> anyhow::Result<()> {
    let Some(listener) = wanted.listener(&authenticator.name) else { return Ok(()) };
    let mut withheld = Vec::new();
    for logins in dependent(wanted, listener) {
        match logins {
            DependentLogins::None => {}
            DependentLogins::Mechanism(mechanism) => withheld.push(mechanism),
            DependentLogins::All => {
                authenticator.close();
                return Ok(());
            }
        }
    }

    // For mechanisms with an unusable config, `listener` holds the config file's settings, which must not be applied.
    let mut usable = listener.clone();
    if let Some((sasl, settings)) =
        authenticator.sasl.as_ref().zip(usable.sasl.as_mut()).filter(|_| !withheld.is_empty())
    {
        settings.mechanisms.retain(|mechanism| !withheld.contains(&mechanism.verifier.mechanism()));
        sasl.withhold(withheld.clone());
    }
    if let Some(sasl) =
        authenticator.sasl.as_ref().filter(|_| wanted.broker_listener.as_deref() == Some(&*authenticator.name))
    {
        sasl.set_own_logins(&wanted.to_brokers.sasl);
    }

    let former = applied.take();
    replace_settings(world, authenticator, former.as_ref(), &usable).await.inspect_err(|_| authenticator.close())?;
    *applied = Some(usable);
    authenticator.open_except(withheld);
    Ok(())
}

/// Replaces a listener's SASL and TLS settings. TLS stores whose settings equal those in `former` are not reloaded, so
/// that a file that was damaged after loading does not lock clients out.
async fn replace_settings(
    world: &World,
    authenticator: &ListenerAuthenticator,
    former: Option<&ListenerSecurity>,
    next: &ListenerSecurity,
) -> anyhow::Result<()> {
    if let (Some(sasl), Some(settings)) = (&authenticator.sasl, &next.sasl) {
        sasl.replace(settings).await?;
    }
    if let (Some(tls), Some(settings)) = (&authenticator.tls, next.handshake_settings())
        && former.is_none_or(|former| former.tls != next.tls)
    {
        tls.replace(world, &settings).await?;
    }
    Ok(())
}

async fn apply_to_dialer(
    world: &World,
    dialer: &Dialer,
    wanted: &ClientSecurity,
    applied: &mut Option<ClientSecurity>,
) -> anyhow::Result<()> {
    if applied.take().as_ref() != Some(wanted) {
        dialer.replace(world, wanted).await?;
    }
    *applied = Some(wanted.clone());
    Ok(())
}
