//! Asks a controller that runs on this machine for the state of its quorum, with the credentials in its own config.

use std::time::Duration;

use odradek_client::admin::Admin;
use odradek_common::config::ControllerConfig;
use odradek_doctor::QuorumFacts;
use odradek_launch::combined::controller_address;
use odradek_node::World;
use odradek_node::security::sasl::Dialer;
use odradek_operations::insight::quorum::{QuorumHealth, add_command};
use odradek_proto::admin::QuorumStatusRequest;

/// The longest wait for a controller. It is short, because the controller is known to run on this machine.
const ANSWER_MAX: Duration = Duration::from_secs(5);

pub async fn ask(world: &World, config: &ControllerConfig, timeout: Duration) -> QuorumFacts {
    let timeout = timeout.min(ANSWER_MAX);
    let dialer =
        match world.timeout(timeout, Dialer::named(world, "to-controllers", &config.security.to_controllers)).await {
            Ok(Ok(dialer)) => dialer,
            Ok(Err(error)) => return QuorumFacts::Unknown(format!("{error:#}")),
            Err(elapsed) => return QuorumFacts::Unknown(elapsed.to_string()),
        };

    let world = world.dialing(dialer.clone(), dialer);
    let mut admin = Admin::new(&world, vec![controller_address(&world, config)], timeout);
    match admin.call("quorum", QuorumStatusRequest::default()).await {
        Ok(status) => {
            let missing = QuorumHealth::of(&status).missing_voters();
            QuorumFacts::MissingVoters(missing.into_iter().map(|id| (id, add_command(id))).collect())
        }
        Err(error) => QuorumFacts::Unknown(error.message),
    }
}
