//! `odradek dev`.

use super::Context;
use crate::args::dev::DevArgs;
use crate::error::CliError;

pub async fn execute(_context: &Context, _args: DevArgs) -> Result<(), CliError> {
    Err(CliError::failed("this build lacks `odradek dev`"))
}
