//! `odradek pod`.

use super::Context;
use crate::args::pod::PodArgs;
use crate::error::CliError;

pub async fn execute(_context: &Context, _args: PodArgs) -> Result<(), CliError> {
    Err(CliError::failed("this build lacks `odradek pod`"))
}
