//! What a broker requires of its clients, and whether another node would undercut that.
//!
//! A listener with TLS alone looks the same whether it is meant only to encrypt or has lost its `ssl.client.auth`. The
//! other brokers tell the two apart, so each broker registers its [`Admission`].

use std::collections::BTreeSet;

use super::broker::BrokerConfig;
use super::listener::{Listener, SecurityProtocol};
use super::omissions::{omission, open_controllers, requires_credentials};
use super::reader::ConfigError;
use super::security::{ListenerSecurity, SecurityConfig};

const CLIENT_AUTH: &str = "ssl.client.auth";

/// The credentials that a broker's listeners require.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Admission {
    /// True if the broker gives nothing to a client without credentials.
    pub is_closed: bool,
    /// The SSL listeners that require a client certificate.
    pub mutual: BTreeSet<String>,
    /// The SSL listeners on which anybody has permissions, because `ssl.client.auth` is not set.
    pub unguarded: BTreeSet<String>,
}

impl Admission {
    pub fn of_file(file: &BrokerConfig) -> Self {
        let is_set = |name: &str| file.written.get(name).is_some_and(|value| !value.is_empty());
        Self::read(&file.security, &file.advertised_listeners, &file.inter_broker_listener, is_set)
    }

    /// Returns what the protocols of a broker's endpoints prove: it is closed if one has SASL and none is plaintext.
    pub fn of_protocols(protocols: impl IntoIterator<Item = SecurityProtocol>) -> Self {
        let protocols = Vec::from_iter(protocols);
        let has_sasl = protocols.iter().any(|protocol| protocol.has_sasl());
        Self { is_closed: has_sasl && !protocols.contains(&SecurityProtocol::Plaintext), ..Self::default() }
    }

    pub(super) fn read(
        security: &SecurityConfig,
        advertised: &[Listener],
        inter_broker: &str,
        is_set: impl Fn(&str) -> bool,
    ) -> Self {
        let mut admission = Self::of_protocols(advertised.iter().map(|listener| listener.protocol));

        // A listener for brokers is no listener for clients, unless it has the default name PLAINTEXT. That one is open
        // for all to see, as it is while a cluster migrates to TLS.
        let is_closed = |listener: &ListenerSecurity| {
            requires_credentials(listener) || listener.name == inter_broker && inter_broker != "PLAINTEXT"
        };
        let has_logins = security.listeners.iter().any(requires_credentials);
        admission.is_closed |= has_logins && (!security.trusts_anonymous() || security.listeners.iter().all(is_closed));

        for listener in security.listeners.iter().filter(|listener| listener.protocol == SecurityProtocol::Ssl) {
            if requires_credentials(listener) {
                admission.mutual.insert(listener.name.clone());
            } else if security.trusts_anonymous() && !is_set(CLIENT_AUTH) && !is_set(&client_auth_of(&listener.name)) {
                admission.unguarded.insert(listener.name.clone());
            }
        }
        admission
    }

    /// Fails if a controller that [obeys anybody](SecurityConfig::is_open_controller) would undercut this broker `id`.
    pub fn check_open_controller(&self, id: i32) -> Result<(), ConfigError> {
        if !self.is_closed {
            return Ok(());
        }
        Err(open_controllers(&format!(
            "broker {id} authenticates its clients, but a controller serves callers without credentials"
        )))
    }

    /// Fails if this broker admits anybody on a listener on which the broker `id`, with the admission `other`, requires
    /// a certificate. That broker may be this one's previous registration.
    pub fn check_beside(&self, id: i32, other: &Self) -> Result<(), ConfigError> {
        let Some(listener) = self.unguarded.intersection(&other.mutual).next() else { return Ok(()) };
        Err(unguarded(listener, &format!("where broker {id} last required a certificate")))
    }

    /// Returns an error for each SSL listener that admits anybody although this broker authenticates its clients.
    pub fn open_listeners(&self) -> impl Iterator<Item = ConfigError> {
        let listeners = self.unguarded.iter().filter(|_| self.is_closed);
        listeners.map(|listener| unguarded(listener, "although its other listeners require credentials"))
    }
}

fn unguarded(listener: &str, contrast: &str) -> ConfigError {
    let name = client_auth_of(listener);
    let problem = format!(
        "is missing, so this broker would admit anybody on {listener}, {contrast}; write {name}=required, or \
         {name}=none to admit anybody on purpose"
    );
    omission(&name, problem)
}

fn client_auth_of(listener: &str) -> String {
    format!("listener.name.{}.{CLIENT_AUTH}", listener.to_ascii_lowercase())
}
