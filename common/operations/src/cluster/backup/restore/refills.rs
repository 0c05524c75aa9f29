//! Finds the logs whose offsets may hold other records than when a backup file was written. Timestamps cannot tell old
//! records from new ones, because producers choose them.

use std::collections::BTreeSet;

use odradek_client::admin::Admin;
use odradek_client::backup::contents::BackupHeader;
use odradek_client::error::ClientError;
use odradek_client::text::time;
use odradek_proto::admin::{ChangeKind, ListChangesRequest};

use crate::cluster::losses;

/// The causes of losses after which a log continues at a lower offset.
const TRUNCATIONS: [&str; 3] = ["cut", "unclean_election", "lost_replicas"];

pub enum RefilledLogs {
    /// The cluster is not the backup's, or no longer knows all that has happened since.
    All,
    Some {
        /// The IDs of the topics that were created after the backup.
        created: BTreeSet<String>,
        /// The topic IDs and indexes of the partitions that have lost their end after the backup.
        truncated: BTreeSet<(String, i32)>,
    },
}

impl RefilledLogs {
    pub async fn read(admin: &mut Admin, saved: &BackupHeader, present: &BackupHeader) -> Result<Self, ClientError> {
        if is_another_cluster(saved, present) {
            return Ok(Self::All);
        }
        let since_ms = time::parse(&saved.created).unwrap_or(0);

        let mut created = BTreeSet::new();
        let mut next = Some(saved.metadata_offset.max(0));
        while let Some(after_offset) = next {
            admin.renew();
            let page = admin.call("changes", ListChangesRequest { after_offset, ..Default::default() }).await?;
            if page.complete_since_ms > since_ms {
                return Ok(Self::All);
            }
            next = if page.more { page.changes.last().map(|last| last.offset) } else { None };
            let creations = page.changes.into_iter().filter(|change| change.kind() == ChangeKind::TopicCreated);
            created.extend(creations.map(|change| change.topic_id));
        }

        let mut truncated = BTreeSet::new();
        for loss in losses::list(admin, true).await?.into_iter().filter(|loss| loss.last_timestamp_ms >= since_ms) {
            if loss.cause == "overflow" {
                return Ok(Self::All);
            }
            let is_resolved = loss.to_offset.is_some() && loss.to_offset == loss.from_offset;
            if TRUNCATIONS.contains(&loss.cause.as_str()) && !is_resolved {
                truncated.insert((loss.topic_id, loss.partition));
            }
        }
        Ok(Self::Some { created, truncated })
    }

    pub fn contains(&self, topic_id: &str, partition: i32) -> bool {
        match self {
            Self::All => true,
            Self::Some { created, truncated } => {
                created.contains(topic_id) || truncated.contains(&(topic_id.to_owned(), partition))
            }
        }
    }
}

/// Returns true if the cluster has another ID than the backup's, or has been formatted again since the backup.
fn is_another_cluster(saved: &BackupHeader, present: &BackupHeader) -> bool {
    // Backups in the object store have no origin. A file without one predates every cluster that knows its own.
    let are_comparable = !present.origin.is_empty() && saved.interval_ms.is_none();
    saved.cluster_id != present.cluster_id || are_comparable && saved.origin != present.origin
}
