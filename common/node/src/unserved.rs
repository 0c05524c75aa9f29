//! The logs that take space on a broker and are no replicas, as JSON in the tagged fields `own::UNSERVED_LOGS` and
//! `own::REMOVE_STRAYS`.
//!
//! Fields may be added, so absent ones have defaults.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Those of one log directory.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UnservedLogs {
    /// The bytes of each deleted topic that can be restored, by its id.
    pub kept: BTreeMap<String, u64>,
    pub strays: Vec<StrayDescription>,
    /// The size of the former segment files that repairs keep beside the replicas. `None` from releases up to 0.5.0.
    pub replaced_bytes: Option<u64>,
}

/// A log that was set aside.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StrayDescription {
    pub path: String,
    /// From the directory's name, in which a very long one is shortened.
    pub topic: String,
    /// `None`: the log has no id that can be read.
    pub topic_id: Option<String>,
    pub partition: i32,
    pub bytes: u64,
    /// The leader epoch of the last record; -1 if it is unknown.
    pub last_epoch: i32,
    pub standing: StrayStanding,
    /// The name that the metadata has for the id.
    pub known_as: Option<String>,
}

/// What the broker's metadata says of a stray log's partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StrayStanding {
    /// The partition exists, with other logs.
    Copy,
    /// The topic was deleted, and can be restored.
    Deleted,
    /// The topic was deleted for good.
    Purged,
    /// No whole log, but records that a cut has taken out of one.
    Tail,
    #[default]
    #[serde(other)]
    Unknown,
}

/// The outcome of a removal.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StrayRemoval {
    /// The caller lacks ALTER on the cluster. Nothing was removed.
    pub is_denied: bool,
    /// The reason for each path that was not removed.
    pub failures: BTreeMap<String, String>,
}
