//! `odradek topic copy`.

use super::Context;
use crate::error::CliError;

#[derive(Debug, clap::Subcommand)]
pub enum CopyCommand {}

pub async fn execute(_: &Context, command: CopyCommand) -> Result<(), CliError> {
    match command {}
}
