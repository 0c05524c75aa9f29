//! A broker's copy of the metadata, with its appended entries.

use odradek_metadata::proto::{ClusterRecord, Record, TopicRecord, record::Kind};
use odradek_metadata::{MetadataCopy, broker_copy};
use odradek_proto::broker::{Delta, MetadataUpdate, metadata_update};

/// A file with one entry in its snapshot and three behind it. Also returns each state, with the length of the file at that time.
fn written() -> (Vec<u8>, Vec<(usize, MetadataCopy)>) {
    let topic = |id: u8| Kind::Topic(TopicRecord { name: format!("topic-{id}"), topic_id: vec![id; 16] });
    let cluster = Kind::Cluster(ClusterRecord { cluster_id: "ours".to_owned() });
    let mut copy = MetadataCopy::default();
    let mut file = Vec::new();
    let mut states = Vec::new();
    for (offset, (term, kind)) in (0..).zip([(1, cluster), (1, topic(1)), (2, topic(2)), (2, topic(3))]) {
        let records = vec![Record { kind: Some(kind) }];
        copy.image.apply_records(&records, offset).expect("it fits");
        copy.lineage.advance(offset, term, Some((offset, &[])));
        let kind = Some(metadata_update::Kind::Delta(Delta { offset, records }));
        let entry = MetadataUpdate { kind, position: Some(copy.lineage.position().into()), ..Default::default() };
        match offset {
            0 => broker_copy::write(&copy, 1_798_275_600_000, &mut file),
            _ => broker_copy::append(&entry, &mut file),
        }
        .expect("memory");
        states.push((file.len(), copy.clone()));
    }
    (file, states)
}

#[test]
fn version_1_is_read_and_written_unchanged() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/metadata.image");
    let (file, states) = written();
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        std::fs::write(path, &file).expect("written");
    }
    let golden = std::fs::read(path).expect("the golden file");
    assert_eq!(file, golden);
    assert_eq!(broker_copy::read(&mut &golden[..]).ok().as_ref(), states.last().map(|(_, copy)| copy));
    assert_eq!(broker_copy::read_position(&mut &golden[..], "another").expect("sound"), None);
}

#[test]
fn a_copy_ends_before_its_first_torn_or_damaged_entry() {
    let (file, states) = written();
    for at in 0..file.len() {
        let expected = states.iter().rev().find(|(length, _)| *length <= at).map(|(_, copy)| copy);
        let mut flipped = file.clone();
        flipped[at] ^= 0x10;
        for bytes in [&file[..at], &flipped[..]] {
            assert_eq!(broker_copy::read(&mut &*bytes).ok().as_ref(), expected, "at byte {at}");
            let position = broker_copy::read_position(&mut &*bytes, "ours").ok().flatten();
            assert_eq!(position, expected.map(|copy| copy.lineage.position()), "at byte {at}");
        }
    }
}
