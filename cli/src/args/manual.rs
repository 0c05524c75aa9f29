//! Arguments of `odradek manual`.

use std::path::PathBuf;

use clap::Args as ClapArgs;

#[derive(Debug, ClapArgs)]
#[command(after_help = "\
Each command has a page in section 1, such as odradek-topic-create.1. The binaries odradek-broker and odradek-controller have
theirs in section 8. Earlier pages of the same names are replaced. The packages contain these pages already.

Examples:
  odradek manual pages && man -l pages/odradek-topic-create.1")]
pub struct ManualArgs {
    /// The directory for the pages. It is created if it does not exist.
    #[arg(value_name = "DIR")]
    pub dir: PathBuf,
}
