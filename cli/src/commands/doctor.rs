//! `odradek doctor`.

use super::Context;
use crate::args::doctor::DoctorArgs;
use crate::error::CliError;

pub async fn execute(_context: &Context, _args: DoctorArgs) -> Result<(), CliError> {
    Err(CliError::failed("this build lacks `odradek doctor`"))
}
