//! Reaches the plaintext controllers of secured brokers. The roll is what secures such a cluster, so it has to use two
//! security protocols, although the client settings have one.

use std::time::Duration;

use odradek_common::config::HostPort;
use odradek_common::security::NodeKind;
use odradek_node::security::sasl::Dialer;
use odradek_operations::cluster::discovery::NodeAddress;
use odradek_operations::cluster::identity::{configured_controllers, identify};

use super::configs::read_omissions;
use crate::commands::Context;

const PROBE_MAX: Duration = Duration::from_secs(3);

/// Returns a context that uses its credentials only for brokers, if no controller accepts them.
///
/// A broker has to confirm that the controllers are plaintext. Otherwise, whoever disturbs the TLS handshakes could
/// pose as the controllers.
pub async fn for_controllers(context: &Context) -> Option<Context> {
    let credentials = &context.world.dialers.brokers;
    if credentials.is_plaintext() {
        return None;
    }
    let mut controllers = context.target().ok()?.addresses.controllers;
    if controllers.is_empty() {
        controllers = configured_controllers(&mut context.brokers().await.ok()?).await.ok()??.addresses;
    }
    let limit = context.options.timeout.min(context.world.with_handshake(PROBE_MAX));
    if !identify(&context.world, NodeKind::Controller, &controllers, limit).await.is_empty() {
        return None;
    }

    let mut mixed = context.clone();
    mixed.client.world = context.world.dialing(credentials.clone(), Dialer::default());
    mixed.brokers().await.ok()?;
    let brokers: Vec<HostPort> = mixed.bootstrap().ok()?;
    let address = identify(&mixed.world, NodeKind::Broker, &brokers, limit).await.into_iter().next()?.address;
    let broker = read_omissions(&mixed, &NodeAddress { role: NodeKind::Broker, id: None, address }).await.ok()?;
    broker.has_plaintext_controllers.then_some(mixed)
}
