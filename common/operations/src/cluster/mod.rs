//! Runs admin API calls against any Kafka cluster, through either its controllers or its brokers.
//!
//! A call goes to the controllers if the user gave their addresses. Otherwise it is translated into Kafka protocol
//! requests, which also work on Apache Kafka, and behind a firewall that admits only the broker ports. Some calls first
//! look for the controllers (see [`ClusterCall::PREFERS_CONTROLLERS`]).

pub mod acls;
pub mod backup;
pub mod balance;
pub mod brokers;
pub mod configs;
pub mod declared;
pub mod discovery;
pub mod evidence;
pub mod facts;
pub mod groups;
pub mod identity;
pub mod kafka_tools;
pub mod lag;
pub mod losses;
pub mod mirrors;
mod nodes;
pub mod partitions;
pub mod quorum;
pub mod quotas;
pub mod readiness;
pub mod record_loss;
pub mod registry;
pub mod sample;
pub mod selection;
pub mod separate;
pub mod strays;
#[cfg(test)]
mod tests;
pub mod tokens;
pub mod topics;
pub mod transactions;
pub mod unserved;
pub mod usage;
pub mod users;
pub mod young_topics;

use std::time::Duration;

use odradek_client::admin::Admin;
use odradek_client::error::ClientError;
pub use odradek_client::kafka::BrokerClient;
pub use odradek_metadata::Image;
use odradek_node::World;
use odradek_proto::call::AdminCall;

use crate::cluster::identity::at_controllers;

/// How long to look for controllers when a call could also go through the brokers. It is short because a firewall may
/// drop packets silently.
const DETOUR_MAX: Duration = Duration::from_millis(500);

/// The most topics or groups that one request names.
const NAMES_AT_ONCE: usize = 1_000;

/// An admin API call that can also be made through the Kafka protocol.
#[allow(async_fn_in_trait, reason = "no caller needs a future that is `Send`")]
pub trait ClusterCall: AdminCall {
    /// True if Odradek's controllers should be tried first, because they report more than the Kafka protocol does, such
    /// as epochs.
    const PREFERS_CONTROLLERS: bool = false;

    /// Makes the call through the brokers, normally with Kafka protocol requests. Lists are returned as a single page.
    async fn through_brokers(self, brokers: &mut BrokerClient) -> Result<Self::Response, ClientError>;
}

pub enum ClusterAdmin {
    Controllers(Box<Admin>),
    Brokers(Box<BrokerClient>),
}

impl ClusterAdmin {
    /// Makes a call, retrying until the cluster responds or `--timeout` expires. `subject` names the call's topic or
    /// group in error messages.
    pub async fn call<R: ClusterCall>(&mut self, subject: &str, request: R) -> Result<R::Response, ClientError> {
        match self {
            Self::Controllers(admin) => {
                admin.renew();
                admin.call(subject, request).await
            }
            Self::Brokers(brokers) => {
                if R::PREFERS_CONTROLLERS
                    && let Some(response) = at_controllers(brokers, subject, &request, DETOUR_MAX).await?
                {
                    return Ok(response);
                }
                request.through_brokers(brokers).await
            }
        }
    }

    /// Returns a warning if the last call to the controllers reached an inactive one, and did not succeed at the active
    /// one in time.
    pub fn stale_warning(&self) -> Option<&'static str> {
        let is_stale = match self {
            Self::Controllers(admin) => admin.lacks_active,
            Self::Brokers(brokers) => brokers.known.lacks_active_controller,
        };
        is_stale.then_some("warning: no active controller was found, so this may be out of date")
    }

    fn world(&self) -> &World {
        match self {
            Self::Controllers(admin) => &admin.world,
            Self::Brokers(brokers) => &brokers.world,
        }
    }

    /// Returns true if an attempt of the last call may have taken effect although its response was lost.
    pub fn in_doubt(&self) -> bool {
        match self {
            Self::Controllers(admin) => admin.in_doubt,
            Self::Brokers(brokers) => brokers.in_doubt,
        }
    }
}
