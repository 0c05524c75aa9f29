//! The records of groups and transactions, which a coordinator reads from its log.

use bytes::Bytes;
use odradek_broker_core::coordinator::Shard;
use odradek_broker_core::group::GroupShard;
use odradek_broker_core::transaction::TransactionShard;
use odradek_wire::filler::MESSAGES;

/// Key and value, the key's length (16 bits) in front; a value that is empty stands for none.
pub fn halves(data: &[u8]) -> Option<(Bytes, Option<Bytes>)> {
    let (length, rest) = data.split_first_chunk()?;
    let (key, value) = rest.split_at(usize::from(u16::from_be_bytes(*length)).min(rest.len()));
    Some((Bytes::copy_from_slice(key), (!value.is_empty()).then(|| Bytes::copy_from_slice(value))))
}

/// A key and a value for each record's name and type, each with its version in front, as the log has them.
pub fn seeds(records: &[(&str, i16)]) -> Vec<Vec<u8>> {
    let mut out = Vec::new();
    for (record, key_type) in records {
        let message = |name: &str| MESSAGES.iter().find(|message| message.name == name).expect("a message");
        let key = message(&format!("{record}Key"));
        let value = message(&format!("{record}Value"));
        let Ok(filled) = (key.encode_filled)(1, key.min_version) else { continue };
        let key = [key_type.to_be_bytes().as_slice(), &filled].concat();
        for version in value.min_version..=value.max_version {
            let Ok(filled) = (value.encode_filled)(2, version) else { continue };
            let length = (key.len() as u16).to_be_bytes();
            out.push([length.as_slice(), &key, &version.to_be_bytes(), &filled].concat());
        }
    }
    out
}

pub fn group_records(data: &[u8]) {
    let Some((key, value)) = halves(data) else { return };
    let _ = GroupShard::decode(Some(key.clone()), value.clone());
    let _ = GroupShard::decode(value, Some(key));
}

pub fn group_records_seeds() -> Vec<Vec<u8>> {
    seeds(&[
        ("OffsetCommit", 1),
        ("GroupMetadata", 2),
        ("ConsumerGroupMetadata", 3),
        ("ConsumerGroupPartitionMetadata", 4),
        ("ConsumerGroupMemberMetadata", 5),
        ("ConsumerGroupTargetAssignmentMetadata", 6),
        ("ConsumerGroupTargetAssignmentMember", 7),
        ("ConsumerGroupCurrentMemberAssignment", 8),
        ("ShareGroupMemberMetadata", 10),
        ("ShareGroupMetadata", 11),
        ("ShareGroupTargetAssignmentMetadata", 12),
        ("ShareGroupTargetAssignmentMember", 13),
        ("ShareGroupCurrentMemberAssignment", 14),
        ("ShareGroupStatePartitionMetadata", 15),
        ("ConsumerGroupRegularExpression", 16),
        ("StreamsGroupMetadata", 17),
        ("StreamsGroupMemberMetadata", 19),
        ("StreamsGroupTargetAssignmentMetadata", 20),
        ("StreamsGroupTargetAssignmentMember", 21),
        ("StreamsGroupCurrentMemberAssignment", 22),
        ("StreamsGroupTopology", 23),
    ])
}

pub fn transaction_records(data: &[u8]) {
    let Some((key, value)) = halves(data) else { return };
    let _ = TransactionShard::decode(Some(key), value);
}

pub fn transaction_records_seeds() -> Vec<Vec<u8>> {
    seeds(&[("TransactionLog", 0)])
}
