//! `odradek container`.

use super::Context;
use crate::args::container::ContainerArgs;
use crate::error::CliError;

pub async fn execute(_context: &Context, _args: ContainerArgs) -> Result<(), CliError> {
    Err(CliError::failed("this build lacks `odradek container`"))
}
