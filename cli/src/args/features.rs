//! Arguments of `odradek quorum features`.

use clap::{Args, Subcommand};

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  odradek quorum features
  odradek quorum features upgrade
  odradek quorum features --set eligible.leader.replicas.version=0 --downgrade --validate-only")]
pub struct FeaturesArgs {
    #[command(subcommand)]
    pub command: Option<FeaturesCommand>,
    /// A feature and its new level. 0 disables it.
    #[arg(long, value_name = "NAME=LEVEL", value_parser = super::config::feature_level)]
    pub set: Option<(String, i32)>,
    /// Allow a lower level than the current one.
    #[arg(long, requires = "set")]
    pub downgrade: bool,
    /// Check the request without changing the feature.
    #[arg(long, visible_alias = "dry-run", requires = "set")]
    pub validate_only: bool,
}

#[derive(Debug, Subcommand)]
pub enum FeaturesCommand {
    /// Finalize an upgrade of all nodes by enabling features that older versions cannot read. This cannot be undone.
    #[command(after_help = "\
Examples:
  odradek quorum features upgrade
  odradek quorum features upgrade --execute

Without --execute, the command only shows what each level enables.")]
    Upgrade(FeaturesUpgradeArgs),
}

#[derive(Debug, Args)]
pub struct FeaturesUpgradeArgs {
    /// Raise the levels.
    #[arg(long)]
    pub execute: bool,
    /// Only show the change; the default.
    #[arg(long, alias = "validate-only", conflicts_with = "execute")]
    pub dry_run: bool,
}

impl FeaturesArgs {
    /// Returns true if the command only shows the feature levels and changes nothing.
    pub fn is_read(&self) -> bool {
        self.set.is_none() && self.command.is_none()
    }
}
