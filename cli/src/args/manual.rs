//! Arguments of `odradek manual`.

use clap::Args as ClapArgs;

#[derive(Debug, ClapArgs)]
pub struct ManualArgs {}
