//! What the partitions of a restored cluster got in their last restore, by its ledger of losses.

use std::collections::BTreeMap;
use std::ops::Range;

use odradek_client::Client;
use odradek_client::cluster::losses;
use odradek_common::{Offset, PartitionIndex, TopicIdPartition};

/// A partition got all records before `end`, except those that are `lost`.
#[derive(Clone, Debug, Default)]
pub struct RestoredOffsets {
    pub end: Offset,
    pub lost: Vec<Range<Offset>>,
}

impl RestoredOffsets {
    /// A partition is absent if the ledger has forgotten its restore, or cannot be read.
    pub async fn read(client: &Client, command: &str) -> BTreeMap<TopicIdPartition, Self> {
        let listed = async { losses::list(&mut client.controllers(command).await?, true).await };
        let mut restored = BTreeMap::<_, Self>::new();
        for loss in listed.await.unwrap_or_default().iter().rev() {
            let (Ok(topic_id), Some(from)) = (loss.topic_id.parse(), loss.from_offset.map(Offset)) else { continue };
            let at = TopicIdPartition { topic_id, partition: PartitionIndex(loss.partition) };
            match (loss.cause.as_str(), restored.get_mut(&at)) {
                ("restore", _) => drop(restored.insert(at, Self { end: from, lost: Vec::new() })),
                ("lost_object", Some(known)) => known.lost.push(from..Offset(loss.to_offset())),
                _ => {}
            }
        }
        restored
    }

    pub fn has_all(&self, offsets: &Range<Offset>) -> bool {
        offsets.end <= self.end && !self.lost.iter().any(|lost| lost.start < offsets.end && offsets.start < lost.end)
    }
}
