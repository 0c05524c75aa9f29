//! One module for each noun of the command line.

mod adopt;
mod broker;
mod completions;
mod config;
mod consume;
pub mod copy;
mod decommission;
mod elect;
mod group;
mod log;
mod log_dirs;
mod pace;
mod perf;
mod produce;
mod profile;
mod quorum;
mod reassign;
mod records;
pub mod report;
mod storage;
pub mod top;
mod topic;
mod txn;

use std::path::PathBuf;

use odradek_common::config::HostPort;
use odradek_node::World;

use crate::admin::Admin;
use crate::args::{Args, Command, GlobalArgs};
use crate::endpoints::ClusterTarget;
use crate::error::CliError;

/// The input of every command.
pub struct Context {
    pub world: World,
    pub global: GlobalArgs,
}

impl Context {
    pub fn new(global: GlobalArgs) -> Self {
        Self { world: World::real(), global }
    }

    pub fn admin(&self) -> Result<Admin, CliError> {
        let controllers = self.target()?.addresses.controllers;
        if controllers.is_empty() {
            return Err(CliError::usage("which controllers? Give --admin HOST:PORT"));
        }
        Ok(Admin::new(&self.world, controllers, self.global.timeout))
    }

    pub fn bootstrap(&self) -> Result<Vec<HostPort>, CliError> {
        Ok(self.target()?.addresses.brokers)
    }

    pub fn target(&self) -> Result<ClusterTarget, CliError> {
        let profiles = crate::profiles::ProfileStore::of_user(&*self.world.fs);
        let from = std::env::current_dir().unwrap_or_else(|_| PathBuf::from("."));
        ClusterTarget::choose(&self.global, |name| std::env::var(name).ok(), &profiles, &from)
    }
}

pub async fn execute(args: Args) -> Result<(), CliError> {
    let context = Context::new(args.global);
    match args.command {
        Command::Topic(command) => topic::execute(&context, command).await,
        Command::Config(command) => config::execute(&context, command).await,
        Command::Broker(command) => broker::execute(&context, command).await,
        Command::Group(command) => group::execute(&context, command).await,
        Command::Txn(command) => txn::execute(&context, command).await,
        Command::Elect(command) => elect::execute(&context, command).await,
        Command::Reassign(command) => reassign::execute(&context, command).await,
        Command::Records(command) => records::execute(&context, command).await,
        Command::Quorum(command) => quorum::execute(&context, command).await,
        Command::Profile(command) => profile::execute(&context, command),
        Command::Storage(command) => storage::execute(&context, command),
        Command::Adopt(command) => adopt::execute(&context, &command),
        Command::Log(command) => log::execute(&context, command),
        Command::Produce(command) => produce::execute(&context, command).await,
        Command::Consume(command) => consume::execute(&context, command).await,
        Command::Perf(command) => perf::execute(&context, command).await,
        Command::Top(command) => top::execute(&context, command).await,
        Command::Report(command) => report::execute(&context, command).await,
        Command::Completions { shell } => completions::execute(shell),
    }
}
