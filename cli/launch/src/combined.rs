//! Runs a combined node, with both roles in one process, like Kafka's `process.roles=broker,controller`.

use std::process::ExitCode;

use anyhow::Context as _;
use odradek_broker::BrokerOptions;
use odradek_common::config::{BrokerConfig, ControllerConfig, HostPort, Properties, joint_warnings};
use odradek_common::fs::RealFs;
use odradek_controller::ControllerOptions;
use odradek_node::metrics::Metrics;
use odradek_node::program::{self, NodeProgram};
use odradek_node::runtime::NodeRuntime;
use odradek_node::{Shutdown, World, diagnostics, log};

/// The config that names the object store for tiered storage. Only brokers read it.
pub const STORE_URL: &str = "odradek.remote.url";
pub const REGISTRY_LISTENER: &str = "odradek.registry.listener";
/// The default port of Confluent's Schema Registry.
pub const REGISTRY_PORT: u16 = 8081;

/// Runs a controller and a broker until SIGTERM or SIGINT, or until one of them fails. Their directories must be
/// formatted.
///
/// The process logs as `odradek-broker` does, with the broker's settings, and logs its own failure.
pub fn run(controller: &Properties, broker: &Properties) -> ExitCode {
    program::run(load(controller, broker), serve)
}

/// Returns the address that the controller with this config advertises when it runs on this machine.
pub fn controller_address(world: &World, config: &ControllerConfig) -> HostPort {
    let mut address = config.advertised.clone();
    if address.host.is_empty() {
        address.host = world.host_name();
    }
    address
}

fn load(
    controller: &Properties,
    broker: &Properties,
) -> anyhow::Result<(NodeProgram, (ControllerConfig, BrokerConfig))> {
    let (mut of_controller, controller) = odradek_controller::load(controller)?;
    let (mut of_broker, broker) = odradek_broker::load(broker)?;
    of_broker.warnings = joint_warnings(std::mem::take(&mut of_controller.warnings), of_broker.warnings);
    diagnostics::declare_nodes(vec![of_controller]);
    Ok((of_broker, (controller, broker)))
}

fn serve((controller, mut broker): (ControllerConfig, BrokerConfig)) -> anyhow::Result<()> {
    log::declare_loggers(crate::LOGGERS);
    // Keep new files private, because the Raft log and the snapshots contain credentials.
    RealFs::keep_new_files_private();
    let threads = odradek_broker::share_process(std::slice::from_mut(&mut broker));
    NodeRuntime::start_for_brokers("node", threads)?
        .serve(|world, stop| Box::pin(run_both(world, controller, broker, stop)))
}

/// Runs both roles, and stops the controller only after the broker, which needs it to transfer its partition
/// leaderships.
async fn run_both(
    world: World,
    controller: ControllerConfig,
    broker: BrokerConfig,
    stop: Shutdown,
) -> anyhow::Result<()> {
    let own_controller = Some(controller_address(&world, &controller));
    let stop_controller = Shutdown::new();
    let controller_metrics = Metrics::default();
    let shared_metrics = broker.metrics_listener.is_some().then(|| controller_metrics.clone());
    let controller = async {
        let options = ControllerOptions { shared_metrics, ..ControllerOptions::default() };
        let result =
            odradek_controller::run(world.for_another_node(), controller, options, stop_controller.clone()).await;
        stop.cancel();
        result.context("the controller")
    };

    let broker = async {
        let options = BrokerOptions { own_controller, controller_metrics, ..BrokerOptions::default() };
        let result = odradek_broker::run_with(world.clone(), broker, options, stop.clone()).await;
        if result.is_ok() {
            // A decommission stops only the broker. Keep the controller running, because the quorum still depends on
            // it.
            stop.cancelled().await;
        }
        stop_controller.cancel();
        result.context("the broker")
    };

    let (controller, broker) = tokio::join!(controller, broker);
    controller.and(broker)
}
