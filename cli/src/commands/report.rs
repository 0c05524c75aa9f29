//! `odradek report`.

use super::Context;
use crate::error::CliError;

#[derive(Debug, clap::Subcommand)]
pub enum ReportCommand {}

pub async fn execute(_: &Context, command: ReportCommand) -> Result<(), CliError> {
    match command {}
}
