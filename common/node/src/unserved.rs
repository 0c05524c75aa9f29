//! Describes logs that take disk space on a broker but are not replicas: those of deleted topics, and strays that were
//! set aside. They are sent as JSON in the tagged fields `own::UNSERVED_LOGS` and `own::REMOVE_STRAYS`.
//!
//! Fields may be added, so absent ones have defaults.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The logs in one log directory that take disk space but are not replicas.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UnservedLogs {
    /// The size in bytes of each deleted topic that can still be restored, keyed by topic ID.
    pub kept: BTreeMap<String, u64>,
    pub strays: Vec<StrayDescription>,
    /// The size of the old segment files that log repairs have kept beside the replicas.
    pub replaced_bytes: u64,
}

/// A stray: a log that the broker has set aside instead of deleting it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StrayDescription {
    pub path: String,
    /// The topic name from the directory's name, where a very long name is shortened.
    pub topic: String,
    /// The topic ID, or `None` if the log has none that can be read.
    pub topic_id: Option<String>,
    pub partition: i32,
    pub bytes: u64,
    /// The latest leader epoch in the log's `leader-epoch-checkpoint`, or -1 if it is unknown.
    pub last_epoch: i32,
    pub standing: StrayStanding,
    /// The name of the topic with this ID in the metadata, if there is one.
    pub known_as: Option<String>,
}

/// What the broker's metadata says about the partition of a stray (set-aside) log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StrayStanding {
    /// The partition still exists.
    Copy,
    /// The topic was deleted, and can be restored.
    Deleted,
    /// The topic was deleted permanently.
    Purged,
    /// Not a whole log, but records that were truncated from the end of one.
    Tail,
    #[default]
    #[serde(other)]
    Unknown,
}

/// The result of a request to delete stray logs.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StrayRemoval {
    /// True if the caller lacks ALTER on the cluster, in which case nothing was removed.
    pub is_denied: bool,
    /// The reason for each path that was not removed.
    pub failures: BTreeMap<String, String>,
}
