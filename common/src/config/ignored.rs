//! Configs in the metadata that cannot be used.
//!
//! Each change is checked, but a value can become invalid later: another version of Kafka or Odradek wrote it, it contradicts
//! a broker's file, or another config has changed since. Such a value is ignored, and all others stay in force: with the
//! defaults in their place, records could be deleted that the configs preserve.

use std::fmt;

use super::invalid::InvalidConfig;

pub(super) const MIN_COMPACTION_LAG: &str = "min.compaction.lag.ms";
pub(super) const MAX_COMPACTION_LAG: &str = "max.compaction.lag.ms";

/// Topics' configs that determine which records are deleted, each with the value that deletes none. This value replaces an
/// invalid one.
pub(super) const KEEPING: &[(&str, &str)] = &[
    ("cleanup.policy", ""),
    ("delete.retention.ms", "9223372036854775807"),
    (MIN_COMPACTION_LAG, "9223372036854775807"),
    ("retention.bytes", "-1"),
    ("retention.ms", "-1"),
];

/// A config that is ignored.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IgnoredConfig {
    pub name: String,
    /// The reason for which such a change is refused.
    pub problem: InvalidConfig,
    /// The value in force instead; `None` for an unknown config.
    pub in_force: Option<String>,
}

impl IgnoredConfig {
    pub(super) fn new(name: &str, problem: InvalidConfig, in_force: Option<&str>) -> Self {
        Self { name: name.to_owned(), problem, in_force: in_force.map(str::to_owned) }
    }
}

impl fmt::Display for IgnoredConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is left out: {}", self.name, self.problem)?;
        match self.in_force.as_deref() {
            Some("") => f.write_str("; an empty value is used instead"),
            Some(value) => write!(f, "; {value} is used instead"),
            None => Ok(()),
        }
    }
}
