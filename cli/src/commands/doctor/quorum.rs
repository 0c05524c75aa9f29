//! Asks a controller that runs on this machine for the state of its quorum, with the credentials in its own config.

use std::time::Duration;

use odradek_client::admin::Admin;
use odradek_client::error::ClientError;
use odradek_common::config::ControllerConfig;
use odradek_doctor::QuorumFacts;
use odradek_launch::combined::controller_address;
use odradek_node::World;
use odradek_node::security::sasl::Dialer;
use odradek_operations::insight::quorum::{QuorumHealth, add_command};
use odradek_proto::admin::QuorumStatusRequest;

/// The longest wait for a controller. It is short, because the controller is known to run on this machine.
pub const ANSWER_MAX: Duration = Duration::from_secs(5);

pub async fn ask(world: &World, config: &ControllerConfig, timeout: Duration) -> QuorumFacts {
    let timeout = timeout.min(ANSWER_MAX);
    let world = match as_controller(world, config, timeout).await {
        Ok(world) => world,
        Err(error) => return QuorumFacts::Unknown(error.message),
    };
    let mut admin = Admin::new(&world, vec![controller_address(&world, config)], timeout);
    match admin.call("quorum", QuorumStatusRequest::default()).await {
        Ok(status) => {
            let missing = QuorumHealth::of(&status).missing_voters();
            QuorumFacts::MissingVoters(missing.into_iter().map(|id| (id, add_command(id))).collect())
        }
        Err(error) => QuorumFacts::Unknown(error.message),
    }
}

/// Returns a `World` that connects with the credentials in a controller's config.
pub async fn as_controller(world: &World, config: &ControllerConfig, timeout: Duration) -> Result<World, ClientError> {
    let opened = world.timeout(timeout, Dialer::named(world, "to-controllers", &config.security.to_controllers)).await;
    let dialer = opened.map_err(|elapsed| ClientError::failed(elapsed.to_string()))?;
    let dialer = dialer.map_err(|error| ClientError::failed(format!("{error:#}")))?;
    Ok(world.dialing(dialer.clone(), dialer))
}
