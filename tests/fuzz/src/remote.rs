//! The objects of tiered storage, and the keys that a store lists.

use std::fmt::Debug;

use odradek_broker_storage::{AbortedTxn, ChunkEntry};
use odradek_common::remote::RemoteObjectId;
use odradek_common::time::Timestamp;
use odradek_common::{LeaderEpoch, Offset, PartitionIndex, ProducerId, TopicIdPartition, Uuid};
use odradek_remote::{
    BackupKey, FRAME_BYTES, FormatError, Manifest, ManifestPage, ObjectKey, ObjectKind, PageEntry, SegmentEntry,
    SegmentFooter, inherited_incarnation, inherited_key, owner_incarnation, owner_key,
};

const INCARNATION: Uuid = Uuid([1; 16]);
const ID: RemoteObjectId =
    RemoteObjectId { incarnation: INCARNATION, generation: 3, leader_epoch: LeaderEpoch(7), random: 0xabc };

/// A manifest, a page or a footer: as it is, and with the length and checksum that let it pass its frame.
pub fn objects(data: &[u8]) {
    read_object(data);
    let Some((body, frame)) = data.split_last_chunk::<FRAME_BYTES>() else { return };
    let length = (body.len() as u32).to_be_bytes();
    read_object(&[body, &length, &crc32c::crc32c(body).to_be_bytes(), &frame[8..]].concat());
}

fn read_object(bytes: &[u8]) {
    if let Some(mut manifest) = round_trip(bytes, Manifest::decode, Manifest::encode) {
        manifest.expire(Offset(15));
    }
    for segment in round_trip(bytes, ManifestPage::decode, ManifestPage::encode).unwrap_or_default().segments {
        assert!(segment.snapshot_range().start <= segment.footer_range().end);
    }
    if let Some(footer) = round_trip(bytes, SegmentFooter::decode, SegmentFooter::encode) {
        for chunk in footer.chunks_from(Offset(15)) {
            footer.aborted_in(chunk.start..chunk.end);
        }
    }
}

fn round_trip<T: PartialEq + Debug>(
    bytes: &[u8],
    decode: fn(&[u8]) -> Result<T, FormatError>,
    encode: fn(&T) -> Vec<u8>,
) -> Option<T> {
    let object = decode(bytes).ok()?;
    assert_eq!(decode(&encode(&object)).as_ref(), Ok(&object));
    Some(object)
}

pub fn objects_seeds() -> Vec<Vec<u8>> {
    let start = Offset(10);
    let end = Offset(20);
    let max_timestamp = Timestamp(5);
    let segment = SegmentEntry {
        id: ID,
        start,
        end,
        max_timestamp,
        retention_timestamp: max_timestamp,
        record_bytes: 100,
        snapshot_bytes: 10,
        footer_bytes: 70,
    };
    let page = PageEntry { id: ID, end: start, max_timestamp };
    let chunk =
        ChunkEntry { position: 0, bytes: 100, crc: 9, start, end, first_timestamp: Timestamp(1), max_timestamp };
    let aborted =
        AbortedTxn { producer_id: ProducerId(3), first_offset: start, last_offset: end, last_stable_offset: end };
    vec![
        Manifest { start: Offset::ZERO, pages: vec![page], segments: vec![segment] }.encode(),
        ManifestPage { segments: vec![segment; 2] }.encode(),
        SegmentFooter { chunks: vec![chunk; 2], aborted: vec![aborted] }.encode(),
    ]
}

/// A key has one spelling, so that no foreign object is taken for ours and deleted.
pub fn keys(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let spellings = [
        ObjectKey::parse(&text).map(|key| key.to_string()),
        BackupKey::parse(&text).map(|key| key.to_string()),
        owner_incarnation(&text).map(owner_key),
        inherited_incarnation(INCARNATION, &text).map(|former| inherited_key(INCARNATION, former)),
    ];
    for spelling in spellings.into_iter().flatten() {
        assert_eq!(spelling, text);
    }
}

pub fn keys_seeds() -> Vec<Vec<u8>> {
    let other = Uuid([0xfe; 16]);
    let segment = ObjectKind::Segment.key(TopicIdPartition { topic_id: other, partition: PartitionIndex(12) }, ID);
    let backup = BackupKey { incarnation: INCARNATION, sequence: 4, metadata_offset: 90, random: 0xabc };
    [segment.to_string(), backup.to_string(), owner_key(other), inherited_key(INCARNATION, other)]
        .map(String::into_bytes)
        .into()
}
