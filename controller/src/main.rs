//! `odradek-controller --config FILE`: one controller of a quorum, until SIGTERM or SIGINT.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use odradek_common::config::ControllerConfig;
use odradek_common::fs::RealFs;
use odradek_controller::{ControllerOptions, run};
use odradek_node::diagnostics::NodeRole;
use odradek_node::program::{self, NodeProgram};
use odradek_node::world::DiskThreads;
use odradek_node::{World, version};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runtime workers beside the thread of Raft and gRPC: the decider, and the Raft log's writer.
const WORKERS: usize = 2;
/// Several times the size of the deepest stack, which is a decision's.
const STACK_BYTES: usize = 512 * 1024;

/// One controller of an Odradek cluster. Its directory is made by `odradek storage format`.
#[derive(Parser)]
#[command(name = "odradek-controller", version = version::text())]
struct Arguments {
    /// The configuration, in Kafka's .properties format and with Kafka's names.
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Overrides one name of the file. May be given more than once.
    #[arg(long = "set", value_name = "NAME=VALUE")]
    sets: Vec<String>,
}

fn main() -> ExitCode {
    version::set_commit(odradek_commit::commit!());
    program::run(load(&Arguments::parse()), serve)
}

fn load(arguments: &Arguments) -> anyhow::Result<(NodeProgram, ControllerConfig)> {
    let properties = program::load_properties(&RealFs, &arguments.config, &arguments.sets)?;
    let (config, warnings) = ControllerConfig::from_properties(&properties)?;
    let program = NodeProgram {
        role: NodeRole::Controller,
        node_id: config.node_id.0,
        settings: properties.public_changes(),
        warnings,
        logging: config.logging.clone(),
        data_dirs: vec![config.metadata_log_dir.clone()],
    };
    Ok((program, config))
}

fn serve(config: ControllerConfig) -> anyhow::Result<()> {
    // The Raft log and the snapshots hold credentials.
    RealFs::keep_new_files_private();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(WORKERS)
        .max_blocking_threads(DiskThreads::default().max())
        .thread_stack_size(STACK_BYTES)
        .thread_name("worker")
        .enable_all()
        .build()?;
    let result = runtime.block_on(async {
        let world = World::real();
        let stop = program::handle_signals(&world).await?;
        run(world, config, ControllerOptions::default(), stop).await
    });
    // A disk that hangs must not keep the process from ending.
    runtime.shutdown_background();
    result
}
