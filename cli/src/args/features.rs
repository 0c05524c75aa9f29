//! `odradek quorum features`.

use clap::Args;

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  odradek quorum features
  odradek quorum features --set eligible.leader.replicas.version=0 --downgrade --validate-only")]
pub struct FeaturesArgs {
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

impl FeaturesArgs {
    /// Whether the command only shows the levels.
    pub fn is_read(&self) -> bool {
        self.set.is_none()
    }
}
