//! The records of mirrors, and their patterns.

use odradek_common::security::{QuotaEntity, QuotaKey, QuotaName};
use odradek_common::time::Timestamp;
use odradek_common::{LeaderEpoch, Offset, PartitionIndex, Uuid};
use odradek_metadata::mirrors::{
    Mirror, MirrorEntry, MirrorStop, MirrorStopKind, MirroredPartition, MirroredState, MirroredTopic, NamePatterns,
    PackedSettings, PermittedTruncation, TopicPromotion, matches_pattern, producer_id_floor_record,
};
use odradek_metadata::proto::{RemoveMirrorRecord, record::Kind};
use odradek_metadata::{Image, batch};

use crate::generator::{partition, record, topic};
use crate::snapshots::check_golden;

const MIRROR: Uuid = Uuid([3; 16]);
/// The choices of [`next`].
const CHOICES: u32 = 12;

fn stop() -> MirrorStop {
    MirrorStop {
        kind: MirrorStopKind::Diverged.into(),
        detail: "at offset 7".to_owned(),
        timestamp_ms: 5,
        is_unprotected: false,
    }
}

fn mirror() -> Mirror {
    Mirror {
        id: MIRROR,
        name: "m".into(),
        source_addresses: vec!["[::1]:9092".parse().expect("an address")],
        source_cluster_id: "source".into(),
        source_settings: PackedSettings::new(&[231; 4]),
        topics: NamePatterns::new(["*", "__chosen"]),
        excluded_topics: NamePatterns::new(["test-*"]),
        groups: NamePatterns::new(["billing"]),
        group_configs: Default::default(),
        allows_unprotected: false,
        copies_acls: true,
        copies_quotas: true,
        throttle_bytes_per_second: 9,
        is_paused: true,
        is_promoted: true,
        stop: Some(stop()),
        created_at: Timestamp(4),
        entries: Default::default(),
    }
}

fn mirrored(state: MirroredState) -> MirroredTopic {
    let cut = Some(PermittedTruncation { from: Offset(9), epoch_max: LeaderEpoch(2) });
    let gaps = vec![Offset(1)..Offset(3), Offset(5)..Offset(6)];
    MirroredTopic {
        mirror_id: MIRROR,
        source_topic_id: Some(Uuid([4; 16])),
        state,
        since: Timestamp(6),
        emptied_at: None,
        former_retention: None,
        is_compacted_alone: false,
        copied_configs: [("retention.ms".into(), "7".into())].into(),
        partitions: [(PartitionIndex(1), MirroredPartition { gaps, permitted_truncation: cut })].into(),
    }
}

fn promoted() -> MirroredState {
    let ends = vec![Offset(8), Offset::NONE];
    MirroredState::Promoted(TopicPromotion { is_failover: true, at: Timestamp(7), leader_epoch: LeaderEpoch(5), ends })
}

/// One valid record for `image`, chosen by `number`.
pub fn next(image: &Image, number: u32) -> Kind {
    let topic = image.topics().nth((number / CHOICES) as usize % image.topic_count().max(1));
    let Some(topic) = topic.filter(|_| image.has_mirrors()) else { return mirror().record() };
    let user = QuotaEntity::User(QuotaName::Default);
    let entries = [
        MirrorEntry::Acl(Uuid([5; 16])),
        MirrorEntry::Quota(&user, QuotaKey::ProducerByteRate, 8.0),
        MirrorEntry::DeletedTopic("gone"),
    ];
    match number % CHOICES {
        0 => Mirror { is_paused: false, ..mirror() }.record(),
        1..=3 => entries[number as usize % 3].addition(MIRROR),
        4 => mirrored(MirroredState::Mirroring).record(topic.id, None),
        5 => mirrored(MirroredState::Stopped(stop())).record(topic.id, None),
        6 => mirrored(promoted()).record(topic.id, Some(LeaderEpoch(5))),
        7 => producer_id_floor_record(image.next_producer_id() + (1 << 40)),
        8..=10 => entries[number as usize % 3].removal(MIRROR),
        _ => Kind::RemoveMirror(RemoveMirrorRecord { mirror_id: MIRROR.0.to_vec() }),
    }
}

#[test]
fn the_records_of_mirrors_stay_readable_and_a_promotion_outlives_its_mirror() {
    let mut records = vec![topic(1), partition(1, 0, &[1]), partition(1, 1, &[1])];
    let mut image = Image::new();
    image.apply_records(&records, 1).expect("valid");
    for number in 0..CHOICES {
        assert!(number != CHOICES - 1 || image.mirror(MIRROR).is_some_and(|found| **found == mirror()));
        let next = record(next(&image, number));
        image.replay(&next, 1).expect("valid");
        records.push(next);
    }
    check_golden("batch-v1-mirrors.bin", &batch::encode(&batch::new(records, Timestamp(1))));
    let topic = image.topic_by_name("topic-1").expect("a topic");
    assert_eq!((topic.mirror.as_deref(), topic.mirrored()), (Some(&mirrored(promoted())), None));
    assert_eq!(
        Vec::from_iter(topic.partitions().map(|(_, it)| (it.leader_epoch.0, it.partition_epoch.0))),
        [(5, 1); 2]
    );
    assert_eq!((image.has_mirrors(), image.producer_id_floor(), image.next_producer_id()), (false, 1 << 40, 1 << 40));
}

#[test]
fn a_mirror_keeps_its_group_configs_and_its_waiver() {
    let configs = [("share.auto.offset.reset".into(), "earliest".into())].into();
    let stored = Mirror { group_configs: [("billing".into(), configs)].into(), allows_unprotected: true, ..mirror() };
    let mut image = Image::new();
    image.replay(&record(stored.record()), 1).expect("valid");
    assert_eq!(image.mirror(MIRROR).map(|it| &**it), Some(&stored));
}

#[test]
fn debug_output_omits_the_settings() {
    let printed = format!("{:?} {:?}", mirror(), mirror().record());
    assert!(printed.contains("billing") && !printed.contains("231"), "{printed}");
}

#[test]
fn only_a_full_name_selects_a_topic_of_the_brokers() {
    let names = ["orders", "_schemas", "__chosen", "__canary", "__consumer_offsets", "test-1"];
    assert_eq!(names.map(|name| mirror().selects_topic(name)), [true, true, true, false, false, false]);
}

#[test]
fn all_short_patterns_match_as_their_definition() {
    fn by_definition(pattern: &[char], name: &[char]) -> bool {
        match (pattern, name) {
            (['*', rest @ ..], _) => (0..=name.len()).any(|taken| by_definition(rest, &name[taken..])),
            ([first, rest @ ..], [letter, tail @ ..]) => [*letter, '?'].contains(first) && by_definition(rest, tail),
            _ => pattern.is_empty() && name.is_empty(),
        }
    }
    let word = |length: usize, number: usize| {
        Vec::from_iter((0..length).map(|at| ['a', 'ö', '*', '?'][(number >> (2 * at)) & 3]))
    };
    let words =
        Vec::from_iter((0..=4).flat_map(|length| (0..1 << (2 * length)).map(move |number| word(length, number))));
    for pattern in &words {
        let text = String::from_iter(pattern);
        let list = NamePatterns::new([&text]);
        for name in &words {
            let expected = by_definition(pattern, name);
            assert_eq!(matches_pattern(&text, &String::from_iter(name)), expected, "{text} {name:?}");
            let prefix = String::from_iter(name.iter().take(2));
            assert!(!expected || list.may_match_prefix(&prefix), "{text} {prefix}");
        }
    }
}
