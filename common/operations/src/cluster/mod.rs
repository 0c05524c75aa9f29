//! Makes the calls of the admin API on any cluster, with any of its addresses.
//!
//! A call goes to the controllers if the user named them. Otherwise it becomes requests of Kafka's protocol, which work on Apache
//! Kafka too, and behind a firewall that admits only the brokers' ports.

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

use std::time::Duration;

use odradek_client::admin::Admin;
use odradek_client::error::ClientError;
pub use odradek_client::kafka::BrokerClient;
pub use odradek_metadata::Image;
use odradek_proto::call::AdminCall;

use crate::cluster::identity::at_controllers;

/// The longest search for controllers that a call can do without. A firewall may drop packets without an answer.
const DETOUR_MAX: Duration = Duration::from_millis(500);

/// A call with a counterpart in Kafka's protocol.
#[allow(async_fn_in_trait, reason = "no caller needs a future that is `Send`")]
pub trait ClusterCall: AdminCall {
    /// Whether Odradek's controllers know more than that counterpart reports, such as epochs.
    const PREFERS_CONTROLLERS: bool = false;

    /// Lists are returned in one page.
    async fn through_brokers(self, brokers: &mut BrokerClient) -> Result<Self::Response, ClientError>;
}

pub enum ClusterAdmin {
    Controllers(Box<Admin>),
    Brokers(Box<BrokerClient>),
}

impl ClusterAdmin {
    /// Repeats a call until the cluster responds, for at most `--timeout`. `subject` names the call's topic or group in errors.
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

    /// Whether an attempt of the last call may have taken effect although its response was lost.
    pub fn in_doubt(&self) -> bool {
        match self {
            Self::Controllers(admin) => admin.in_doubt,
            Self::Brokers(brokers) => brokers.in_doubt,
        }
    }
}
