//! Feature levels: what controllers and brokers of this version support (KIP-584, KIP-1022).
//!
//! A finalized level is a promise to clients: a producer that sees `transaction.version` 2 speaks the second transaction
//! protocol, and a consumer that sees `group.version` 1 may use the new groups. A level is therefore supported only when the
//! whole server behind it exists. A new cluster starts at the highest supported levels. Features missing from [`SUPPORTED`]
//! are at level 0.

use crate::Image;
use crate::types::FeatureRange;

pub const METADATA_VERSION: &str = "metadata.version";
pub const ELIGIBLE_LEADER_REPLICAS: &str = "eligible.leader.replicas.version";
pub const GROUP_VERSION: &str = "group.version";
/// Level 1: the set of controllers can change (KIP-853).
pub const KRAFT_VERSION: &str = "kraft.version";
pub const TRANSACTION_VERSION: &str = "transaction.version";

/// The range under which a broker registers the levels of metadata records that it reads. No level of it is ever finalized, so
/// controllers of every version accept and store it, and clients never see it.
pub const RECORDS: &str = "odradek.metadata.records";
/// The level that adds ACLs, SCRAM credentials, delegation tokens and quotas.
pub const SECURITY_RECORD_LEVEL: i16 = 1;
/// The level that adds deleted topics which can be restored. Controllers that read it also support `kraft.version` 1.
pub const UNDELETE_RECORD_LEVEL: i16 = 2;
/// The highest level of records that this version reads.
pub const RECORD_LEVEL: i16 = UNDELETE_RECORD_LEVEL;

/// A feature as this version knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SupportedFeature {
    pub name: &'static str,
    pub min_level: i16,
    pub max_level: i16,
}

/// The features above level 0.
///
/// `metadata.version` has the levels of Kafka 4.4 (3.3-IV3 to 4.4-IV2), because Kafka's tools compare them. No format of our
/// own depends on it. `share.version` and `streams.version` are missing until share groups and streams groups are served.
pub const SUPPORTED: &[SupportedFeature] = &[
    SupportedFeature { name: ELIGIBLE_LEADER_REPLICAS, min_level: 0, max_level: 1 },
    SupportedFeature { name: GROUP_VERSION, min_level: 0, max_level: 1 },
    SupportedFeature { name: METADATA_VERSION, min_level: 7, max_level: 33 },
    SupportedFeature { name: TRANSACTION_VERSION, min_level: 0, max_level: 2 },
];

/// The levels of `metadata.version` from which Kafka accepts SCRAM credentials (3.5-IV2), delegation tokens (3.6-IV2) and ranges of
/// addresses in ACLs (4.4-IV1).
pub const SCRAM_LEVEL: i16 = 11;
pub const DELEGATION_TOKEN_LEVEL: i16 = 14;
pub const ACL_RANGE_LEVEL: i16 = 32;

/// The levels of `metadata.version` that changed Kafka's metadata records. Kafka refuses a downgrade across one of them.
const METADATA_CHANGES: &[i16] = &[7, 8, 11, 13, 14, 15, 17, 23, 30, 32, 33];

impl Image {
    /// The highest level of records that may be written. Every node of the cluster reads it.
    pub fn record_level(&self) -> i16 {
        let in_use = if self.has_security_records() { SECURITY_RECORD_LEVEL } else { 0 };
        self.feature_level(RECORDS).max(in_use)
    }
}

/// The feature of this name; `None` when this version does not support it.
pub fn supported(name: &str) -> Option<&'static SupportedFeature> {
    SUPPORTED.iter().find(|feature| feature.name == name)
}

/// The ranges that a broker of this version registers with.
pub fn supported_ranges() -> Vec<FeatureRange> {
    let ranges = SUPPORTED.iter().map(|feature| FeatureRange {
        name: feature.name.to_owned(),
        min_level: feature.min_level,
        max_level: feature.max_level,
    });
    ranges.chain([FeatureRange { name: RECORDS.to_owned(), min_level: 0, max_level: RECORD_LEVEL }]).collect()
}

/// The highest level of records that a broker with these ranges reads.
pub fn record_level(ranges: &[FeatureRange]) -> i16 {
    ranges.iter().find(|range| range.name == RECORDS).map_or(0, |range| range.max_level)
}

/// The level of `metadata.version` that a feature's level depends on in Kafka; `None` where it depends on none.
pub fn required_metadata_version(name: &str, level: i16) -> Option<i16> {
    (name == ELIGIBLE_LEADER_REPLICAS && level > 0).then_some(23)
}

/// Whether Kafka's metadata records changed above level `low` of `metadata.version`, up to and including level `high`.
pub fn metadata_changed_between(low: i16, high: i16) -> bool {
    METADATA_CHANGES.iter().any(|level| low < *level && *level <= high)
}
