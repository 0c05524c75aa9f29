//! Snapshot files: the golden one, and every way to damage it.

use std::path::Path;

use odradek_common::Uuid;
use odradek_common::time::Timestamp;
use odradek_metadata::snapshot::{self, Position, SnapshotError};
use odradek_metadata::{Image, batch, proto};

use crate::generator::{broker, config, id, partition, record, topic};

const POSITION: Position = Position { last_offset: 12, last_term: 3, timestamp_ms: 1_700_000_000_000 };

fn image() -> Image {
    let cluster = proto::ClusterRecord { cluster_id: "MkU3OEVBNTcwNTJENDM2Qg".to_owned() };
    let records = [
        record(proto::record::Kind::Cluster(cluster)),
        broker(1, 10),
        broker(2, 11),
        topic(1),
        partition(1, 0, &[1, 2]),
        partition(1, 1, &[2, 1]),
        config(2, "topic-1", "retention.ms", Some("7")),
    ];
    let mut image = Image::new();
    image.apply_records(&records, POSITION.last_offset).expect("valid");
    image
}

fn written() -> Vec<u8> {
    let mut bytes = Vec::new();
    snapshot::write(&image(), POSITION, &mut bytes).expect("memory");
    bytes
}

/// Compares bytes with their golden file.
pub fn check_golden(name: &str, written: &[u8]) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(name);
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        std::fs::write(&path, written).expect("written");
    }
    assert_eq!(written, std::fs::read(&path).expect("the golden file"), "{name} changed: that takes a new version");
}

#[test]
fn format_version_1_stays_readable() {
    check_golden("snapshot-v1.bin", &written());
    assert_eq!(snapshot::read(&mut written().as_slice()).expect("readable"), (POSITION, image()));
}

#[test]
fn records_of_level_2_stay_readable_in_a_batch_and_in_a_snapshot() {
    use proto::record::Kind;
    let keep = |number| {
        let deleted_timestamp_ms = 1_700_000_000_000;
        let deleted_offset = 13;
        let period_ms = 86_400_000;
        Kind::KeepTopic(proto::KeepTopicRecord {
            topic_id: id(number),
            deleted_timestamp_ms,
            deleted_offset,
            period_ms,
        })
    };
    let controller = |controller_id| {
        Kind::RegisterController(proto::RegisterControllerRecord {
            controller_id,
            host: "a".to_owned(),
            port: 9093,
            has_moved: true,
        })
    };
    let kinds = [
        keep(1),
        Kind::KeptReplicas(proto::KeptReplicasRecord {
            is_doubtful: false,
            topic_id: id(1),
            broker_id: 2,
            is_unclean: true,
            lost_partitions: vec![1],
        }),
        keep(2),
        Kind::RestoreTopic(proto::RestoreTopicRecord { topic_id: id(2), name: "again".to_owned(), leader_epoch: 4 }),
        keep(3),
        Kind::PurgeTopic(proto::PurgeTopicRecord { topic_id: id(3) }),
        controller(101),
        controller(102),
        Kind::UnregisterController(proto::UnregisterControllerRecord { controller_id: 101 }),
    ];
    let topics = [topic(2), partition(2, 0, &[1]), topic(3), partition(3, 0, &[2])];
    let decision = batch::new(topics.into_iter().chain(kinds.map(record)).collect(), Timestamp(POSITION.timestamp_ms));
    check_golden("batch-v1-level-2.bin", &batch::encode(&decision));

    let mut image = image();
    let mut written = Vec::new();
    image.apply(&batch::decode(&batch::encode(&decision)).expect("readable"), 13).expect("valid");
    assert_eq!((image.kept_topics().count(), image.controllers().count()), (1, 1));
    assert!(image.topic_id("again").is_some());
    let position = Position { last_offset: 13, ..POSITION };
    snapshot::write(&image, position, &mut written).expect("memory");
    check_golden("snapshot-v1-removed-topic.bin", &written);
    // Version 0.2.0 has written the same image without the id of the purged topic.
    let (_, released) =
        snapshot::read(&mut &include_bytes!("../golden/snapshot-v1-level-2.bin")[..]).expect("readable");
    assert!(released.topics().eq(image.topics()) && released.kept_topics().eq(image.kept_topics()));
    let purged = Uuid(id(3).try_into().expect("16 bytes"));
    assert_eq!([&released, &image].map(|image| image.is_removed_topic(purged)), [false, true]);
    assert_eq!(snapshot::read(&mut written.as_slice()).expect("readable"), (position, image));
}

#[test]
fn every_truncation_is_damage() {
    let whole = written();
    for length in 0..whole.len() {
        let error = snapshot::read(&mut &whole[..length]).expect_err("cut");
        assert!(matches!(error, SnapshotError::Damaged { .. } | SnapshotError::NotASnapshot), "{length}: {error}");
    }
    let longer = [whole, vec![0]].concat();
    assert!(matches!(snapshot::read(&mut longer.as_slice()), Err(SnapshotError::Damaged { .. })));
}

#[test]
fn every_flipped_bit_is_found() {
    let whole = written();
    for bit in 0..whole.len() * 8 {
        let mut damaged = whole.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        assert!(snapshot::read(&mut damaged.as_slice()).is_err(), "bit {bit}");
    }
}

#[test]
fn another_version_is_refused_by_its_number() {
    let mut newer = written();
    newer[19] = 9;
    let error = snapshot::read(&mut newer.as_slice()).expect_err("unknown");
    assert!(matches!(error, SnapshotError::UnknownFormat { found: 9 }));
    assert!(error.to_string().contains("format 9 is unknown"));
}

#[test]
fn a_bootstrap_file_is_written_and_read_and_damage_to_it_refused() {
    use odradek_common::fs::Fs;
    use odradek_metadata::bootstrap;
    let fs = odradek_test_disks::MemFs::new();
    let dir = Path::new("/controller");
    fs.create_dir_all(dir).expect("made");
    assert_eq!(bootstrap::read(&fs, dir).expect("nothing is there"), None);
    let bytes = bootstrap::encode(&image(), 7).expect("encoded");
    bootstrap::write(&fs, dir, &bytes).expect("written");
    let found = bootstrap::read(&fs, dir).expect("readable").expect("there");
    assert!(found.to_records().eq(image().to_records()), "it says the same");
    bootstrap::write(&fs, dir, &bytes[..bytes.len() - 1]).expect("written");
    let error = bootstrap::read(&fs, dir).expect_err("cut off").to_string();
    assert!(error.contains("/controller/bootstrap.metadata cannot be used"), "{error}");
}
