//! The broker configs for consumer groups (`group.consumer.*`).

use super::Assignor;

/// `group.consumer.migration.policy`: the directions in which a group with members may switch between the classic and
/// consumer protocols.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum MigrationPolicy {
    #[default]
    Bidirectional,
    /// From classic to consumer.
    Upgrade,
    /// From consumer to classic.
    Downgrade,
    Disabled,
}

impl MigrationPolicy {
    pub fn upgrades(self) -> bool {
        matches!(self, Self::Bidirectional | Self::Upgrade)
    }

    pub fn downgrades(self) -> bool {
        matches!(self, Self::Bidirectional | Self::Downgrade)
    }
}

/// Settings of all consumer groups that a broker coordinates.
#[derive(Clone, Debug)]
pub struct ConsumerConfig {
    /// `group.consumer.assignors`. The list is never empty, and its first entry is the default.
    pub assignors: Vec<Assignor>,
    pub size_max: usize,
    pub migration: MigrationPolicy,
    /// How often regex subscriptions are resolved again, even if no topic is known to have changed.
    pub regex_refresh_interval_ms: i64,
}
