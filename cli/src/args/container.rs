//! Arguments of `odradek container`.

use clap::Args as ClapArgs;

#[derive(Debug, ClapArgs)]
pub struct ContainerArgs {}
