//! `odradek manual`.

use super::Context;
use crate::args::manual::ManualArgs;
use crate::error::CliError;

pub async fn execute(_context: &Context, _args: ManualArgs) -> Result<(), CliError> {
    Err(CliError::failed("this build lacks `odradek manual`"))
}
