//! `odradek top`.

use super::Context;
use crate::error::CliError;

#[derive(Debug, clap::Subcommand)]
pub enum TopCommand {}

pub async fn execute(_: &Context, command: TopCommand) -> Result<(), CliError> {
    match command {}
}
