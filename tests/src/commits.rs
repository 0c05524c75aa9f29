//! Assembles OffsetCommit for all cases. A case changes the fields that it is about.

use odradek_wire::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use odradek_wire::{OffsetCommitRequest, Str, Uuid};

/// A commit of one offset in these partitions, by a consumer that is no member.
pub fn commit(group: &str, topic: &str, partitions: impl IntoIterator<Item = i32>, offset: i64) -> OffsetCommitRequest {
    let offsets = Vec::from_iter(partitions.into_iter().map(|index| (index, offset, Some(""))));
    let topics = vec![commit_of(topic, Uuid::ZERO, &offsets)];
    OffsetCommitRequest { group_id: group.into(), topics, ..Default::default() }
}

/// Offsets to commit: by partition, with their metadata.
pub fn commit_of(topic: &str, id: Uuid, partitions: &[(i32, i64, Option<&str>)]) -> OffsetCommitRequestTopic {
    let partitions = partitions.iter().map(|(index, offset, metadata)| OffsetCommitRequestPartition {
        partition_index: *index,
        committed_offset: *offset,
        committed_leader_epoch: -1,
        committed_metadata: metadata.map(Str::from),
        ..Default::default()
    });
    OffsetCommitRequestTopic {
        name: topic.into(),
        topic_id: id,
        partitions: partitions.collect(),
        ..Default::default()
    }
}
