//! The judge of a planned promotion: each fact that is not as it should be, and its obstacle.

use odradek_common::TopicPartition;
use odradek_controller_core::mirrors::MirrorChange;
use odradek_controller_core::mirrors::readiness::{
    CopyDifference, GroupFacts, KeptOffset, LeaderFacts, PartitionFacts, PartitionObstacle, PromotionObstacle,
    PromotionScope, PromotionVerdict, PromotionWarning, SharedHistory, SourceFacts, TopicFacts,
};
use odradek_metadata::mirrors::NamePatterns;

use crate::mirrors::{MirroringCluster, named};

fn first() -> TopicPartition {
    TopicPartition::new("orders", 0)
}

fn complete() -> PartitionFacts {
    PartitionFacts {
        first_source_end: Some(600),
        source_end: 600,
        last_source_end: 600,
        source_start: 0,
        source_stable: 600,
        local: 0..600,
        is_missing_expired: false,
        history: SharedHistory::Whole,
        leader: Some(LeaderFacts { agrees: true, ..Default::default() }),
    }
}

/// The second partition is complete.
fn facts(first: PartitionFacts, group: GroupFacts) -> SourceFacts {
    let topic =
        TopicFacts { source_partition_count: 2, partitions: vec![Ok(first), Ok(complete())], ..Default::default() };
    SourceFacts {
        topics: [("orders".to_owned(), Ok(topic))].into(),
        groups: [("billing".to_owned(), group)].into(),
        ..Default::default()
    }
}

fn judge(site: &MirroringCluster, source: Result<&SourceFacts, &str>, accepts_differences: bool) -> PromotionVerdict {
    let image = &site.cluster.image;
    let mirror = image.mirror(site.id).expect("a mirror");
    PromotionScope { image, mirror, selection: &NamePatterns::default(), accepts_differences }.judge(source)
}

#[test]
fn a_partition_is_ready_only_if_it_is_quiet_complete_and_decided() {
    use PartitionObstacle::*;
    let site = MirroringCluster::new();
    let led = |leader| PartitionFacts { leader: Some(leader), ..complete() };
    let open = || LeaderFacts { oldest_transaction: Some((7, 42)), ..Default::default() };
    let no_epochs = |facts| PartitionFacts { history: SharedHistory::NoEpochs, ..facts };
    let unknown = SharedHistory::Unknown("silent".to_owned());
    for (partition, expected) in [
        (complete(), None),
        (PartitionFacts { first_source_end: Some(590), ..complete() }, Some(Written { records: 10 })),
        (PartitionFacts { last_source_end: 601, local: 0..601, ..complete() }, Some(Written { records: 1 })),
        (PartitionFacts { first_source_end: None, ..complete() }, Some(Unwatched)),
        (PartitionFacts { last_source_end: 599, ..complete() }, Some(Unwatched)),
        (PartitionFacts { local: 0..598, ..complete() }, Some(Lag { records: 2, cause: None })),
        (PartitionFacts { local: 0..601, ..complete() }, Some(Longer { source_end: 600 })),
        (PartitionFacts { leader: None, ..complete() }, Some(NoReport)),
        (led(LeaderFacts { has_diverged: true, ..Default::default() }), Some(Diverged { cause: String::new() })),
        (PartitionFacts { history: SharedHistory::Until(5), ..complete() }, Some(OtherHistory { from: 5 })),
        (PartitionFacts { history: unknown.clone(), ..complete() }, Some(Unread { reason: "silent".to_owned() })),
        (PartitionFacts { history: unknown, source_start: 600, local: 600..600, ..complete() }, None),
        (no_epochs(complete()), None),
        (no_epochs(led(LeaderFacts::default())), Some(NoReport)),
        (PartitionFacts { source_stable: 7, ..led(open()) }, Some(OpenTransaction { from: 7, producer: Some(42) })),
        (led(open()), Some(MissingMarker { from: 7 })),
    ] {
        // No flag accepts any of these.
        let verdict = judge(&site, Ok(&facts(partition.clone(), GroupFacts::default())), true);
        let obstacles = Vec::from_iter(expected.map(|obstacle| PromotionObstacle::Partition(first(), obstacle)));
        assert_eq!(verdict, PromotionVerdict { obstacles, warnings: Vec::new() }, "{partition:?}");
    }
}

#[test]
fn a_difference_is_an_obstacle_until_it_is_accepted() {
    let site = MirroringCluster::new();
    let kept = |here| KeptOffset { at: first(), here, at_source: 90 };
    let of_group = |here| facts(complete(), GroupFacts { kept: vec![kept(here)], ..Default::default() });
    let behind =
        |here| CopyDifference::GroupBehind { group: "billing".to_owned(), is_share: false, offset: kept(here) };
    let shortened = |is_missing_expired| {
        facts(PartitionFacts { local: 570..600, is_missing_expired, ..complete() }, Default::default())
    };
    let cleaned = LeaderFacts { agrees: true, is_cleaned: true, ..Default::default() };
    let mut compacted = facts(PartitionFacts { leader: Some(cleaned), ..complete() }, Default::default());
    for (facts, difference) in [
        (compacted.clone(), CopyDifference::CompactedHere { topic: "orders".to_owned() }),
        (shortened(false), CopyDifference::OnlyAtSource(first(), 0..570)),
        (of_group(Some(10)), behind(Some(10))),
        (of_group(None), behind(None)),
    ] {
        let refused =
            PromotionVerdict { obstacles: vec![PromotionObstacle::Difference(difference.clone())], warnings: vec![] };
        let accepted = PromotionVerdict { obstacles: vec![], warnings: vec![PromotionWarning::Accepted(difference)] };
        assert_eq!([false, true].map(|accepts| judge(&site, Ok(&facts), accepts)), [refused, accepted]);
    }
    compacted.topics.values_mut().flatten().for_each(|topic| topic.compaction.source = true);
    assert_eq!(judge(&site, Ok(&compacted), false), PromotionVerdict::default());
    for (facts, warning) in [
        (shortened(true), PromotionWarning::Expired(first(), 0..570)),
        (of_group(Some(90)), PromotionWarning::LocalGroup { group: "billing".to_owned(), furthest: kept(Some(90)) }),
    ] {
        assert_eq!(judge(&site, Ok(&facts), false), PromotionVerdict { obstacles: vec![], warnings: vec![warning] });
    }
}

#[test]
fn whatever_was_not_read_is_an_obstacle() {
    use PromotionObstacle::*;
    let mut site = MirroringCluster::new();
    let ready = facts(complete(), GroupFacts::default());
    let obstacles = |site: &MirroringCluster, source| judge(site, source, true).obstacles;
    assert_eq!(obstacles(&site, Err("silent")), [SourceUnread { reason: "silent".to_owned() }]);
    let committing = facts(complete(), GroupFacts { is_committing: true, ..Default::default() });
    assert_eq!(obstacles(&site, Ok(&committing)), [Commits { group: "billing".to_owned() }]);
    let mut grown = ready.clone();
    grown.topics.values_mut().flatten().for_each(|topic| topic.source_partition_count = 3);
    assert_eq!(obstacles(&site, Ok(&grown)), [NewPartitions { topic: "orders".to_owned() }]);
    site.follow(&[named("other")]);
    assert_eq!(obstacles(&site, Ok(&ready)), [NewPartitions { topic: "other".to_owned() }]);
    site.alter(MirrorChange { is_paused: Some(true), ..Default::default() }).expect("paused");
    assert_eq!(obstacles(&site, Ok(&ready)), [Paused]);
}
