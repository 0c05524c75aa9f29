//! Operator requests about logs that back no replica: those of deleted topics, and strays (logs that were set aside).

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use odradek_broker_storage::StrayLog;
use odradek_common::TopicIdPartition;
use odradek_metadata::Image;
use odradek_node::unserved::{StrayDescription, StrayStanding, UnservedLogs};

use crate::ReplicaManager;
use crate::ledger::absolute;

/// The longest wait for logs that are being renamed. A limit is needed because a failing rename is retried forever.
const DEPARTURES_TIMEOUT: Duration = Duration::from_secs(10);
const DEPARTURES_INTERVAL: Duration = Duration::from_millis(20);

impl ReplicaManager {
    /// Waits until logs that have left service have been renamed as kept logs or strays, so that a listing right after
    /// startup includes them.
    pub async fn wait_for_departures(&self) {
        let deadline = self.world.instant() + DEPARTURES_TIMEOUT;
        while self.opener.store.deletion.has_departures() && self.world.instant() < deadline {
            self.world.sleep(DEPARTURES_INTERVAL).await;
        }
    }

    /// Describes the logs that back no replica, by the path of their log directory. Every online directory has an
    /// entry. Blocks on disk I/O.
    pub fn describe_unserved(&self) -> BTreeMap<PathBuf, UnservedLogs> {
        let kept = &self.opener.store.kept;
        let mut described = BTreeMap::<PathBuf, UnservedLogs>::new();
        for dir in self.dirs.online() {
            kept.measure(dir.id, usize::MAX);
            let topics = kept.bytes_by_topic(dir.id).into_iter().map(|(id, bytes)| (id.to_string(), bytes));
            let logs = UnservedLogs { kept: topics.collect(), strays: Vec::new(), replaced_bytes: 0 };
            described.insert(dir.path.clone(), logs);
        }

        for partition in self.partition_map.all().iter() {
            if let Some(dir) = partition.saved_dir()
                && let Some(UnservedLogs { replaced_bytes: bytes, .. }) = described.get_mut(&dir.path)
            {
                *bytes += partition.view().map_or(0, |log| log.replaced_bytes());
            }
        }

        self.dirs.find_strays();
        let image = self.partition_map.image();
        for stray in self.dirs.strays() {
            described.entry(stray.place.dir.path.clone()).or_default().strays.push(description(&stray, &image));
        }
        described
    }

    /// Deletes the strays with these paths, and never any other file. Returns an error message for each path that was
    /// not deleted. Blocks on disk I/O.
    pub fn remove_strays(&self, paths: Vec<String>, principal: &str) -> BTreeMap<String, String> {
        let strays: BTreeMap<_, _> =
            self.dirs.strays().into_iter().map(|stray| (absolute(&stray.place.path), stray)).collect();
        let failure = |path: String| {
            let Some(stray) = strays.get(&path).filter(|stray| self.dirs.claim_stray(stray)) else {
                return Some((path, "the broker has no such stray log, or is just taking it back".to_owned()));
            };
            let removed = self.dirs.remove_stray(&stray.place);
            self.dirs.release_stray(&stray.place);
            if removed.is_ok() {
                tracing::info!(
                    event = "log.deleted", %path, bytes = stray.bytes, user = principal,
                    "a stray log is removed on request"
                );
            }
            removed.err().map(|error| (path, error.to_string()))
        };
        paths.into_iter().filter_map(failure).collect()
    }
}

fn description(stray: &StrayLog, image: &Image) -> StrayDescription {
    let topic_id = stray.replaced.map_or(stray.place.id.topic_id, |facts| facts.topic_id);
    let id = TopicIdPartition { topic_id, ..stray.place.id };
    let standing = if stray.tail.is_some() {
        StrayStanding::Tail
    } else if image.partition(id.topic_id, id.partition).is_some() {
        StrayStanding::Copy
    } else if image.kept_topic(id.topic_id).is_some() {
        StrayStanding::Deleted
    } else if image.is_removed_topic(id.topic_id) {
        StrayStanding::Purged
    } else {
        StrayStanding::Unknown
    };

    StrayDescription {
        path: absolute(&stray.place.path),
        topic: stray.topic.clone(),
        topic_id: (!id.topic_id.is_zero()).then(|| id.topic_id.to_string()),
        partition: id.partition.0,
        bytes: stray.bytes,
        last_epoch: stray.last_epoch.0,
        standing,
        known_as: image.existing_or_kept_topic(id.topic_id).map(|topic| topic.name.to_string()),
    }
}
