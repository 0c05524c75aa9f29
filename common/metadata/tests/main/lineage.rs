//! Whether a position belongs to a history of the metadata.

use odradek_metadata::{Kinship, Lineage, LogPosition, proto};

const SPANS_MAX: usize = 1024;

/// Continues a lineage. A digit elects a leader with that term, `.` is an entry without a decision, and a letter is a decision
/// at a time of its own.
fn after(mut lineage: Lineage, entries: &str) -> Lineage {
    for entry in entries.chars() {
        let LogPosition { offset, term, .. } = lineage.position();
        let term = entry.to_digit(10).map_or(term, u64::from);
        lineage.advance(offset + 1, term, entry.is_alphabetic().then_some((entry as i64, &[][..])));
    }
    lineage
}

fn log(entries: &str) -> Lineage {
    after(Lineage::default(), entries)
}

#[test]
fn a_position_is_contained_only_in_its_own_history() {
    for (controller, broker, expected) in [
        (".1abc", ".1ab", Kinship::Contained),
        (".1ab.c2d", ".1ab.", Kinship::Contained),
        (".1ab23cd", ".1ab2", Kinship::Contained),
        (".1ab", "", Kinship::Contained),
        (".1ab", ".1abc", Kinship::Ahead),
        (".1ab2xy", ".1abc", Kinship::Foreign),
        (".1ab2xy", ".1ab2c", Kinship::Foreign),
        (".1ab2xy", ".1ab23", Kinship::Foreign),
        (".1ab234", ".1ab2c", Kinship::Foreign),
        (".1xyz", ".1ab", Kinship::Foreign),
    ] {
        assert_eq!(log(controller).kinship(log(broker).position()), expected, "{controller} and {broker}");
    }
}

#[test]
fn the_part_of_an_older_version_contradicts_nothing() {
    let upgraded = after(Lineage::unknown(3, 1), "c2de");
    for (broker, expected) in [
        (".1xy", Kinship::Contained),
        (".1abc", Kinship::Contained),
        (".1abc2d", Kinship::Contained),
        (".1abcd", Kinship::Foreign),
        (".1abc2x", Kinship::Foreign),
    ] {
        assert_eq!(upgraded.kinship(log(broker).position()), expected, "{broker}");
    }
    assert_eq!(log(".1abc2def").kinship(upgraded.position()), Kinship::Contained);
    assert_eq!(log(".1abc").kinship(LogPosition::unknown(3)), Kinship::Contained);
}

#[test]
fn a_broker_that_switches_between_versions_stays_in_the_history() {
    const ENTRIES: &str = ".1ab.c23de.4f5";
    let whole = |length| log(ENTRIES.get(..length).expect("in range"));
    for switches in 0..3_usize.pow(8) {
        let mut broker = Lineage::default();
        for length in 1..=ENTRIES.len() {
            let upgraded = ENTRIES.get(4..length).map(|rest| after(Lineage::unknown(3, 1), rest).position());
            let older = LogPosition::unknown(length as i64 - 1);
            broker.follow(match switches / 3_usize.pow(length as u32 % 8) % 3 {
                0 => whole(length).position(),
                1 => upgraded.unwrap_or(older),
                _ => older,
            });
            assert_eq!(log(ENTRIES).kinship(broker.position()), Kinship::Contained, "{broker:?}");
            assert_eq!(broker.kinship(whole(length - 1).position()), Kinship::Contained, "{broker:?}");
        }
    }
}

#[test]
fn two_recoveries_of_one_log_are_two_histories() {
    let [first, second] = [7, 8].map(|generation| {
        let mut lineage = log(".1ab");
        lineage.recover(1_000, 101, generation, true);
        lineage
    });
    assert_eq!(first.kinship(second.position()), Kinship::Foreign);
    assert_eq!(first.kinship(log(".1ab2").position()), Kinship::Contained, "an election alone changes nothing");
    assert_eq!(first.kinship(log(".1ab2c").position()), Kinship::Foreign);
    assert_eq!(Lineage::of_image(Some((&first).into()), 1_000, 101), first);
}

#[test]
fn the_oldest_terms_become_unknown() {
    let mut lineage = log(".1ab");
    for term in 2..2 * SPANS_MAX as u64 {
        lineage.advance(lineage.position().offset + 1, term, Some((0, &[])));
    }
    assert_eq!(proto::Lineage::from(&lineage).former.len(), SPANS_MAX);
    assert_eq!(lineage.kinship(log(".1ab").position()), Kinship::Contained);
}
