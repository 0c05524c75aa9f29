//! Feature levels: what controllers and brokers of this version support (KIP-584, KIP-1022).
//!
//! A finalized level is a promise to clients: a producer that sees `transaction.version` 2 uses the second transaction
//! protocol, and a consumer that sees `group.version` 1 may use the new group protocol. A level is therefore supported
//! only once the server implements all of it. A new cluster starts at the highest supported levels. Features missing
//! from [`SUPPORTED`] are at level 0.

use crate::types::FeatureRange;

pub const METADATA_VERSION: &str = "metadata.version";
pub const ELIGIBLE_LEADER_REPLICAS: &str = "eligible.leader.replicas.version";
pub const GROUP_VERSION: &str = "group.version";
/// Level 1: the set of controllers can change (KIP-853).
pub const KRAFT_VERSION: &str = "kraft.version";
/// Level 1: share groups (KIP-932). Level 2: their dead letters (KIP-1191).
pub const SHARE_VERSION: &str = "share.version";
/// Level 1: streams groups (KIP-1071).
pub const STREAMS_VERSION: &str = "streams.version";
pub const TRANSACTION_VERSION: &str = "transaction.version";

/// The feature whose level, the *record level*, determines which types of metadata records may be written. A node stops
/// at a record type that it does not know, so each new type needs a new level. Kafka's clients and tools do not see
/// this feature.
pub const RECORDS: &str = "odradek.metadata.records";
/// The only record level at which a cluster runs. The active controller raises the level of older metadata to it.
pub const RECORD_LEVEL: i16 = 5;

/// A feature as this version knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SupportedFeature {
    pub name: &'static str,
    pub min_level: i16,
    pub max_level: i16,
}

/// The features that this version supports at a level above 0.
///
/// `metadata.version` has the levels of Kafka 4.4 (3.3-IV3 to 4.4-IV2), because Kafka's tools compare them. No format
/// of our own depends on it.
pub const SUPPORTED: &[SupportedFeature] = &[
    SupportedFeature { name: ELIGIBLE_LEADER_REPLICAS, min_level: 0, max_level: 1 },
    SupportedFeature { name: GROUP_VERSION, min_level: 0, max_level: 1 },
    SupportedFeature { name: KRAFT_VERSION, min_level: 0, max_level: 1 },
    SupportedFeature { name: METADATA_VERSION, min_level: 7, max_level: 33 },
    SupportedFeature { name: RECORDS, min_level: RECORD_LEVEL, max_level: RECORD_LEVEL },
    SupportedFeature { name: SHARE_VERSION, min_level: 0, max_level: 2 },
    SupportedFeature { name: STREAMS_VERSION, min_level: 0, max_level: 1 },
    SupportedFeature { name: TRANSACTION_VERSION, min_level: 0, max_level: 2 },
];

/// The levels of `metadata.version` from which Kafka accepts SCRAM credentials (3.5-IV2), delegation tokens (3.6-IV2)
/// and ranges of addresses in ACLs (4.4-IV1).
pub const SCRAM_LEVEL: i16 = 11;
pub const DELEGATION_TOKEN_LEVEL: i16 = 14;
pub const ACL_RANGE_LEVEL: i16 = 32;

/// The levels of `metadata.version` that changed Kafka's metadata records. Kafka refuses a downgrade across one of
/// them.
const METADATA_CHANGES: &[i16] = &[7, 8, 11, 13, 14, 15, 17, 23, 30, 32, 33];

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
    ranges.collect()
}

/// Returns true if the feature changes the format of the metadata log. Its level can never be lowered.
pub fn changes_log(name: &str) -> bool {
    name == RECORDS || name == KRAFT_VERSION
}

/// The level of `metadata.version` that a feature's level depends on in Kafka; `None` where it depends on none.
pub fn required_metadata_version(name: &str, level: i16) -> Option<i16> {
    (name == ELIGIBLE_LEADER_REPLICAS && level > 0).then_some(23)
}

/// Returns true if the format of Kafka's metadata records changed at a `metadata.version` in the range `(low, high]`.
pub fn metadata_changed_between(low: i16, high: i16) -> bool {
    METADATA_CHANGES.iter().any(|level| low < *level && *level <= high)
}
