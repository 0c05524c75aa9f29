//! The process `odradek-broker`: reads its config file and runs a broker until SIGTERM or SIGINT.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context as _;
use clap::Parser;
use odradek_common::config::BrokerConfig;
use odradek_common::fs::RealFs;
use odradek_node::diagnostics::NodeRole;
use odradek_node::program::{self, NodeProgram};
use odradek_node::world::DiskThreads;
use odradek_node::{World, version};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Threads that serve sockets. On the measured machines more of them only handed work over to each other.
const WORKERS: usize = 2;

/// Logs may use one part in this many of the process's file descriptors; the others are for connections.
const LOGS_SHARE: usize = 2;

/// Enough for handlers, whose buffers are on the heap: the largest object on a stack is a receive buffer of 16 KiB.
const STACK_BYTES: usize = 512 * 1024;

/// An Odradek broker: serves the Kafka protocol and keeps partition logs.
#[derive(Parser)]
#[command(version = version::text(), about)]
struct Arguments {
    /// A .properties file with Kafka's names (node.id, listeners, controller.quorum.voters, log.dirs, ...)
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Sets a config and overrides the file; may be repeated
    #[arg(long, value_name = "NAME=VALUE")]
    set: Vec<String>,
}

fn main() -> ExitCode {
    version::set_commit(odradek_commit::commit!());
    program::run(load(&Arguments::parse()), serve)
}

fn load(arguments: &Arguments) -> anyhow::Result<(NodeProgram, BrokerConfig)> {
    let properties = program::load_properties(&RealFs, &arguments.config, &arguments.set)?;
    let (config, warnings) = BrokerConfig::from_properties(&properties)?;
    let program = NodeProgram {
        role: NodeRole::Broker,
        node_id: config.node_id.0,
        settings: properties.public_changes(),
        warnings,
        logging: config.logging.clone(),
        data_dirs: config.log_dirs.clone(),
    };
    Ok((program, config))
}

fn serve(mut config: BrokerConfig) -> anyhow::Result<()> {
    let descriptors = raise_descriptor_limit();
    if config.log.open_files_max == 0 {
        config.log.open_files_max = descriptors / LOGS_SHARE;
    }
    let threads = DiskThreads::new(config.log_dirs.len(), config.log.recovery_threads_per_dir);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(WORKERS)
        .max_blocking_threads(threads.max())
        .thread_stack_size(STACK_BYTES)
        .thread_name("broker")
        .enable_all()
        .build()
        .context("the runtime could not be started")?;
    let result = runtime.block_on(async {
        let world = World::real_with(threads);
        let stop = program::handle_signals(&world).await?;
        odradek_broker::run(world, config, stop).await
    });
    // A hanging disk or a long deletion must not keep the process alive.
    runtime.shutdown_background();
    result
}

/// Raises the limit of file descriptors to what the system allows, because each connection and each open file needs one.
/// Returns the limit.
fn raise_descriptor_limit() -> usize {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let mut limit = getrlimit(Resource::Nofile);
    let before = limit.current;
    limit.current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::warn!(event = "descriptors.limit_kept", %error, "the limit of open files could not be raised");
        limit.current = before;
    }
    // `None` stands for no limit.
    limit.current.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(usize::MAX))
}
