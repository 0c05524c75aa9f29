//! The gaps that a log has when Kafka hands it over are no damage. Any later one is.

use odradek_broker_storage::{LogConfig, Recovery};
use odradek_common::Offset;
use odradek_common::fs::Fs;
use odradek_records::BatchHeader;

use super::{ALL_FILES, CLOSED, Replica, clean, scrub, served, small};

const GAPS_FILE: &str = "log-gaps.tmp";

/// Kafka's cleaner has written a checkpoint.
const CLEANED: Recovery = Recovery { cleaned_to: Some(Offset::ZERO), ..CLOSED };

/// A log of Kafka whose cleaner has removed the segments 1 and 4.
fn of_kafka() -> Replica {
    let replica = Replica::new();
    replica.fs.corrupt(&replica.home.file("partition.metadata"), |bytes| _ = bytes.pop()).expect("it exists");
    replica.remove(1, ALL_FILES);
    replica.remove(4, ALL_FILES);
    replica
}

#[test]
fn the_gaps_of_kafka_are_no_damage_under_any_policy() {
    for config in [small(), LogConfig { cleanup_compact: true, ..small() }] {
        let replica = of_kafka();
        let mut log = replica.open_as(&config, CLEANED);
        assert_eq!((served(&log), scrub(&mut log)), ((replica.bytes(), true), vec![]));
        assert!(log.was_compacted(), "such a log is never spliced");
        let all = Offset::ZERO..log.log_end();
        assert_eq!(log.view().inherited_gaps(&all), [replica.offsets(1..2), replica.offsets(4..5)]);

        let mut log = replica.open_as(&config, Recovery { clean: false, recovery_point: Offset::ZERO, ..CLEANED });
        assert_eq!((served(&log), scrub(&mut log)), ((replica.bytes(), true), vec![]), "after a crash");
        assert_eq!(log.log_end(), all.end);
    }
}

#[test]
fn the_cleaner_passes_the_gaps_of_kafka() {
    let mut log = of_kafka().open_as(&LogConfig { cleanup_compact: true, ..small() }, CLEANED);
    clean(&mut log).expect("cleaned");
    assert_eq!((served(&log).1, scrub(&mut log)), (true, vec![]));
}

#[test]
fn a_segment_that_is_lost_after_the_first_start_is_damage() {
    let replica = of_kafka();
    drop(replica.open_as(&small(), CLEANED));
    replica.remove(2, ALL_FILES);
    let mut log = replica.open();
    assert_eq!((served(&log).1, scrub(&mut log)), (false, vec![replica.offsets(1..3)]));
}

#[test]
fn a_segment_whose_index_remains_is_damage_at_the_first_start_too() {
    let replica = of_kafka();
    replica.remove(6, &[".log"]);
    assert_eq!(scrub(&mut replica.open_as(&small(), CLEANED)), [replica.offsets(6..7)]);
}

#[test]
fn a_corrupt_or_missing_file_of_the_gaps_is_written_again() {
    let replica = of_kafka();
    let mut log = replica.open_as(&small(), CLEANED);
    let path = replica.home.file(GAPS_FILE);
    let stored = replica.fs.content(&path).expect("it exists");

    replica.fs.corrupt(&path, |bytes| bytes[12] ^= 1).expect("it exists");
    assert_eq!((scrub(&mut log), replica.fs.content(&path).expect("it exists")), (vec![], stored.clone()));

    replica.fs.remove_file(&path).expect("removed");
    assert_eq!(
        (scrub(&mut replica.open_as(&small(), CLEANED)), replica.fs.content(&path).expect("it exists")),
        (vec![], stored)
    );
}

#[test]
fn a_missing_segment_of_a_log_that_kafka_has_never_compacted_is_damage() {
    for config in [small(), LogConfig { cleanup_compact: true, ..small() }] {
        let replica = of_kafka();
        let mut log = replica.open_as(&config, CLOSED);
        assert_eq!((served(&log).1, scrub(&mut log)), (false, vec![replica.offsets(1..2), replica.offsets(4..5)]));
        assert_eq!(log.view().inherited_gaps(&(Offset::ZERO..log.log_end())), []);
    }
}

#[test]
fn a_gap_inside_a_segment_shows_compaction_without_a_checkpoint() {
    let replica = of_kafka();
    let path = replica.home.file(&format!("{:020}.log", replica.offsets(3..4).start.0));
    let remove_first_batch = |bytes: &mut Vec<u8>| {
        let size = BatchHeader::parse(bytes).expect("a batch").size;
        bytes.drain(..size);
    };
    replica.fs.corrupt(&path, remove_first_batch).expect("it exists");

    let log = replica.open();
    assert_eq!(
        log.view().inherited_gaps(&(Offset::ZERO..log.log_end())),
        [replica.offsets(1..2), replica.offsets(4..5)]
    );
}
