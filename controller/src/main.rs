//! `odradek-controller --config FILE`: one controller of a quorum, until SIGTERM or SIGINT.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use odradek_common::config::ControllerConfig;
use odradek_common::fs::RealFs;
use odradek_node::program::NodeProgram;
use odradek_node::{program, version};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// One controller of an Odradek cluster. Its directory is made by `odradek storage format`.
#[derive(Parser)]
#[command(name = "odradek-controller", version = version::text())]
struct Arguments {
    /// The configuration, in Kafka's .properties format and with Kafka's names.
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Overrides one config of the file. May be given more than once.
    #[arg(long = "set", value_name = "NAME=VALUE")]
    sets: Vec<String>,
}

fn main() -> ExitCode {
    version::set_commit(odradek_commit::commit!());
    odradek_node::security::sasl::kerberos::apply_java_options();
    program::run(load(&Arguments::parse()), odradek_controller::serve)
}

fn load(arguments: &Arguments) -> anyhow::Result<(NodeProgram, ControllerConfig)> {
    Ok(odradek_controller::load(&program::load_properties(&RealFs, &arguments.config, &arguments.sets)?)?)
}
