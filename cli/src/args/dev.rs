//! Arguments of `odradek dev`.

use clap::Args as ClapArgs;

#[derive(Debug, ClapArgs)]
pub struct DevArgs {}
