//! Arguments of `odradek doctor`.

use clap::Args as ClapArgs;

#[derive(Debug, ClapArgs)]
pub struct DoctorArgs {}
