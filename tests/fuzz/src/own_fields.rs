//! Odradek's own tagged fields. The seeds are their golden bytes from `tests/compat`.
//!
//! The decoders of repair queries and of the schema registry's calls are private, so their own crates feed them damaged input.

use bytes::Bytes;
use odradek_broker_core::share_state::settled_of_fields;
use odradek_common::unread::HarmlessDeletions;
use odradek_node::diagnostics::{NodeIdentity, NodeQuery, decode_log_page};
use odradek_node::traffic::TrafficReport;
use odradek_node::unserved::{StrayRemoval, UnservedLogs};
use odradek_proto::admin::{
    ExpectedConfigs, GroupHistory, ListReassignmentsResponse, LogDirIntegrity, QuorumStatusResponse, TopicNameClaims,
};
use odradek_proto::broker::{LogReport, MirrorReports, RecordsToGiveUp};
use odradek_wire::{DescribeClusterRequest, RawTaggedField, own};
use prost::Message as _;

const EXCHANGED: &str = include_str!("../../compat/own-fields-exchanged.txt");
const STORED: &str = include_str!("../../compat/own-fields-stored.txt");

/// Passes the content of one field to the decoder of every layout.
pub fn own_fields(data: &[u8]) {
    let bytes = Bytes::copy_from_slice(data);
    let field = |tag| RawTaggedField { tag, data: bytes.clone() };

    let numbers = Vec::from_iter(own::numbers(&bytes));
    assert!(data.starts_with(&own::numbers_field(0, numbers.clone()).data));
    let _ = numbers.first().map(|answer| own::age_ms(*answer, 1_700_000_000_000));
    let _ = HarmlessDeletions::of_numbers(&numbers);
    settled_of_fields(&[own::SHARE_FINISHED, own::SHARE_HELD].map(field));

    let _ = own::on_behalf(data);
    assert!(own::texts(data, 100).is_none_or(|texts| own::texts_field(0, texts).data == data));
    assert!(data.starts_with(&own::share_delays_field(own::share_delays(data)).data));

    let unknown_tagged_fields = vec![field(own::DIAGNOSTICS)];
    let _ = NodeQuery::of(&DescribeClusterRequest { unknown_tagged_fields, ..Default::default() });
    let _ = decode_log_page(data);
    let _ = serde_json::from_slice::<NodeIdentity>(data);
    let _ = serde_json::from_slice::<TrafficReport>(data);
    let _ = serde_json::from_slice::<UnservedLogs>(data);
    let _ = serde_json::from_slice::<StrayRemoval>(data);

    let _ = ExpectedConfigs::decode(data);
    let _ = GroupHistory::decode(data);
    let _ = ListReassignmentsResponse::decode(data);
    let _ = LogDirIntegrity::decode(data);
    let _ = LogReport::decode(data);
    let _ = TopicNameClaims::decode(data);
    let _ = QuorumStatusResponse::decode(data);
    let _ = MirrorReports::decode(data);
    let _ = RecordsToGiveUp::decode(data);
}

pub fn own_fields_seeds() -> Vec<Vec<u8>> {
    let lines = EXCHANGED.lines().chain(STORED.lines());
    lines.filter(|line| !line.starts_with('#') && !line.contains("error-code")).filter_map(content).collect()
}

/// The bytes of a line `TAG KIND CONTENT`, with some value for each placeholder.
fn content(line: &str) -> Option<Vec<u8>> {
    let content = line.splitn(3, ' ').nth(2)?;
    if content.starts_with('\'') {
        return Some(content.trim_matches('\'').replace("\\n", "\n").replace(":N", ":1").into_bytes());
    }
    let digits = content.replace("TOPIC_ID", &"07".repeat(16)).replace(' ', "");
    (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok()).collect()
}

/// The fields that no conversation with a broker shows. They are tested here because this crate links the coordinators.
#[cfg(test)]
mod tests {
    use odradek_broker_core::coordinator::Shard;
    use odradek_broker_core::group::{GroupRecord, GroupShard, StreamsRecord};
    use odradek_broker_core::share_state::{DeliveryState, ShareStateShard, settled_fields};
    use odradek_broker_core::transaction::TransactionShard;
    use odradek_common::{Offset, ProducerEpoch};
    use odradek_wire::{self as wire, Message, TypedRecord, decode_versioned, encode_versioned, encode_with_prefix};

    use super::*;

    fn golden(tags: &[u32]) -> Vec<RawTaggedField> {
        let field = |tag: &u32| {
            let line = STORED.lines().find(|line| line.starts_with(&format!("{tag} "))).expect("a golden line");
            RawTaggedField { tag: *tag, data: content(line).expect("valid bytes").into() }
        };
        tags.iter().map(field).collect()
    }

    /// Decodes a record with this value, and checks that encoding it gives the same bytes.
    fn round_trip<S: Shard, K: TypedRecord + Default>(value: &impl Message, version: i16) -> S::Record {
        let key = encode_with_prefix(&K::default(), K::RECORD_TYPE, 0).expect("a key");
        let value = encode_versioned(value, version).expect("a value");
        let record = S::decode(Some(key), Some(value.clone())).expect("decoded");
        assert_eq!(S::encode(&record).expect("encoded").1, Some(value));
        record
    }

    #[test]
    fn a_committed_offset_has_its_golden_fields() {
        let unknown_tagged_fields = golden(&[own::OFFSET_COPIED_FROM, own::OFFSET_MIRRORED, own::OFFSET_FIRST_DUE]);
        let value = wire::OffsetCommitValue { unknown_tagged_fields, ..Default::default() };
        let record = round_trip::<GroupShard, wire::OffsetCommitKey>(&value, 4);
        let GroupRecord::Offset(_, Some(offset)) = record else { panic!("{record:?}") };
        assert_eq!((offset.copied_from, offset.is_mirrored, offset.first_due), (Some(Offset(258)), true, Some(259)));
    }

    #[test]
    fn a_transaction_has_its_golden_field() {
        let unknown_tagged_fields = golden(&[own::TRANSACTION_LAST_EPOCH]);
        let value =
            wire::TransactionLogValue { transaction_partitions: None, unknown_tagged_fields, ..Default::default() };
        let record = round_trip::<TransactionShard, wire::TransactionLogKey>(&value, 1);
        assert_eq!(record.transaction.map(|transaction| transaction.last_epoch), Some(ProducerEpoch(7)));
    }

    #[test]
    fn a_topology_has_its_golden_field() {
        let unknown_tagged_fields = golden(&[own::TOPOLOGY_DESCRIPTION]);
        let value = wire::StreamsGroupTopologyValue { unknown_tagged_fields, ..Default::default() };
        let record = round_trip::<GroupShard, wire::StreamsGroupTopologyKey>(&value, 0);
        let GroupRecord::Streams(_, StreamsRecord::Topology(Some(topology))) = record else { panic!("{record:?}") };
        let description = topology.description.clone().expect("a description");
        assert_eq!(
            decode_versioned(description),
            Ok((0, wire::StreamsGroupTopologyDescriptionUpdateRequest::default()))
        );
    }

    #[test]
    fn a_share_state_has_its_golden_fields() {
        let unknown_tagged_fields = golden(&[own::SHARE_SNAPSHOT_PARTS]);
        let value = wire::ShareSnapshotValue { unknown_tagged_fields, ..Default::default() };
        let record = round_trip::<ShareStateShard, wire::ShareSnapshotKey>(&value, 0);
        assert_eq!(record.value.and_then(|value| value.parts_left), Some(2));

        let fields = golden(&[own::SHARE_HELD]);
        let settled = settled_of_fields(&fields);
        let ranges = Vec::from_iter(settled.iter().map(|range| (range.first.0, range.last.0, range.state)));
        assert_eq!(ranges, [(4, 5, DeliveryState::Archiving)]);
        assert_eq!(settled_fields(&settled), fields);
    }
}
