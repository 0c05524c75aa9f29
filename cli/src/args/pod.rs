//! Arguments of `odradek pod`.

use clap::Args as ClapArgs;

#[derive(Debug, ClapArgs)]
pub struct PodArgs {}
