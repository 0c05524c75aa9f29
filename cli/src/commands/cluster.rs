//! `odradek cluster`: the commands that concern all of a cluster.

mod roll;

use super::Context;
use crate::args::cluster::ClusterCommand;
use crate::error::CliError;

pub async fn execute(context: &Context, command: ClusterCommand) -> Result<(), CliError> {
    match command {
        ClusterCommand::Roll(args) => roll::execute(context, args).await,
    }
}
