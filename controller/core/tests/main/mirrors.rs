//! Mirrors and their topics: what follows the source, and what never does.

use std::sync::Arc;

use odradek_common::time::Timestamp;
use odradek_common::{ErrorCode, LeaderEpoch, Offset, PartitionIndex, TopicId, TopicIdPartition, Uuid};
use odradek_controller_core::ApiError;
use odradek_controller_core::configs::{ConfigChange, ConfigOperation};
use odradek_controller_core::create_partitions::NewPartitions;
use odradek_controller_core::mirrors::{
    MirrorChange, MirrorFinding, MirrorFindingKind, MirrorNoteKind, MirrorPromotion, SourceTopic, TopicTakeOver,
};
use odradek_controller_core::topics::{TopicRef, TopicRestoration};
use odradek_metadata::mirrors::{
    FormerDeleteRetention, Mirror, MirrorId, MirrorStopKind, NamePatterns, PackedSettings, PermittedTruncation,
};
use odradek_metadata::{ConfigResource, Topic};

use crate::cluster::{CLUSTER_ID, Cluster, code};

pub const ORDERS: TopicId = Uuid([9; 16]);
const FIRST: PartitionIndex = PartitionIndex(0);
const CUT: PermittedTruncation = PermittedTruncation { from: Offset(4), epoch_max: LeaderEpoch(7) };

pub fn wanted() -> Mirror {
    Mirror {
        name: "m".into(),
        source_addresses: vec!["source:9092".parse().expect("an address")],
        source_cluster_id: "source".into(),
        source_settings: PackedSettings::new(b"secret"),
        topics: NamePatterns::new(["o*"]),
        groups: NamePatterns::new(["billing"]),
        copies_acls: true,
        copies_quotas: true,
        ..Mirror::default()
    }
}

fn orders(configs: &[(&str, &str)]) -> SourceTopic {
    SourceTopic {
        name: "orders".to_owned(),
        id: Some(ORDERS),
        partitions: 2,
        replication_factor: 2,
        leader_epoch: LeaderEpoch(7),
        configs: Some(configs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()),
    }
}

pub fn named(name: &str) -> SourceTopic {
    SourceTopic { name: name.to_owned(), id: None, ..orders(&[]) }
}

fn resume() -> MirrorChange {
    MirrorChange { is_paused: Some(false), ..Default::default() }
}

/// Two brokers, and a mirror that has the topic `orders`.
pub struct MirroringCluster {
    pub cluster: Cluster,
    pub id: MirrorId,
}

impl MirroringCluster {
    pub fn new() -> Self {
        let (mut cluster, _) = Cluster::with_brokers(2);
        let id = cluster.run(|decider, context| decider.create_mirror(context, wanted(), &[])).expect("created");
        let mut site = Self { cluster, id };
        assert_eq!(site.follow(&[orders(&[])]), []);
        site
    }

    pub fn follow(&mut self, topics: &[SourceTopic]) -> Vec<MirrorNoteKind> {
        let notes = self.cluster.run(|decider, context| decider.follow_source_topics(context, self.id, topics));
        notes.expect("a mirror").into_iter().map(|note| note.kind).collect()
    }

    pub fn alter(&mut self, change: MirrorChange) -> Result<(), ApiError> {
        self.cluster.run(|decider, context| decider.alter_mirror(context, self.id, change))
    }

    /// The leader of the first partition reports in this epoch.
    fn report(&mut self, epoch: i32, kind: MirrorFindingKind) {
        let finding = MirrorFinding { topic_id: ORDERS, reporter: Some((FIRST, LeaderEpoch(epoch))), kind };
        self.cluster
            .run(|decider, context| decider.note_mirror_findings(context, self.id, &[finding]))
            .expect("a mirror");
    }

    /// Promotes `orders` with the ends of two partitions.
    pub fn promote(&mut self, request: MirrorPromotion) -> Result<(), ApiError> {
        let request = MirrorPromotion { topics: vec![(ORDERS, vec![Offset(5); 2])], ..request };
        self.cluster.run(|decider, context| decider.promote_mirror(context, self.id, &request))
    }

    pub fn delete(&mut self, force: bool) -> Result<Vec<String>, ApiError> {
        self.cluster.run(|decider, context| decider.delete_mirror(context, self.id, force))
    }

    fn topic(&self) -> &Arc<Topic> {
        self.cluster.image.topic(ORDERS).expect("the topic")
    }

    fn is_fetched(&self) -> bool {
        self.cluster.image.running_mirror_of(self.topic()).is_some()
    }

    fn epochs(&self) -> Vec<i32> {
        self.topic().partitions().map(|(_, partition)| partition.leader_epoch.0).collect()
    }

    fn configs(&self) -> Vec<String> {
        let configs =
            self.cluster.image.resource_configs(&ConfigResource::topic("orders")).cloned().unwrap_or_default();
        configs.iter().map(|(name, value)| format!("{name}={value}")).collect()
    }

    fn change_retention(&mut self, operation: ConfigOperation) {
        self.change_config("retention.ms", operation);
    }

    fn change_config(&mut self, name: &str, operation: ConfigOperation) {
        let operations = vec![(name.to_owned(), operation)];
        let change = ConfigChange { resource: ConfigResource::topic("orders"), operations };
        let outcomes =
            self.cluster.run(|decider, context| decider.incremental_alter_configs(context, &[change], false));
        assert_eq!(outcomes[0].result, Ok(()));
    }

    fn grow(&mut self) -> Result<(), ApiError> {
        let wanted = NewPartitions { topic: "orders".to_owned(), count: 3, assignments: None };
        self.cluster.run(|decider, context| decider.create_partitions(context, &[wanted], false)).remove(0).result
    }

    fn delete_topic(&mut self) {
        let outcomes = self.cluster.run(|decider, context| decider.delete_topics(context, &[TopicRef::Id(ORDERS)]));
        assert_eq!(outcomes[0].result, Ok(()));
    }

    fn undelete_as(&mut self, name: &str) {
        let request =
            TopicRestoration { name: "orders".to_owned(), new_name: Some(name.to_owned()), ..Default::default() };
        self.cluster.run(|decider, context| decider.restore_topic(context, &request)).expect("restored");
    }
}

#[test]
fn a_mirror_that_cannot_work_is_refused_with_its_reason() {
    let mut site = MirroringCluster::new();
    let other = || Mirror { name: "other".into(), ..wanted() };
    let with_topics = |text: &str| Mirror { topics: NamePatterns::new([text]), ..other() };
    for (mirror, words) in [
        (wanted(), "already exists"),
        (Mirror { name: "--force".into(), ..other() }, "starts with a letter"),
        (Mirror { source_addresses: vec![Default::default()], ..other() }, "a host and a port"),
        (Mirror { source_cluster_id: CLUSTER_ID.into(), ..other() }, "the id of this cluster"),
        (Mirror { source_cluster_id: "".into(), ..other() }, "no cluster id"),
        (Mirror { topics: NamePatterns::default(), ..other() }, "needs topics"),
        (Mirror { groups: NamePatterns::new((0..101).map(|number| format!("{number}*"))), ..other() }, "100 patterns"),
        (with_topics(".*"), "not regular expressions"),
        (with_topics("a|b"), "can match no topic"),
        (with_topics("__consumer_offsets"), "never mirrored"),
    ] {
        let error = site.cluster.run(|decider, context| decider.create_mirror(context, mirror, &[])).expect_err(words);
        assert!(error.message.contains(words) && site.cluster.records.is_empty(), "{error:?}");
    }
}

#[test]
fn the_stored_settings_never_go_to_other_addresses() {
    let mut site = MirroringCluster::new();
    let source_addresses = Some(vec!["elsewhere:1".parse().expect("an address")]);
    let moved = MirrorChange { source_addresses, ..Default::default() };
    assert_eq!(code(site.alter(moved.clone())), ErrorCode::InvalidRequest);
    assert_eq!(site.alter(MirrorChange { source_settings: Some(PackedSettings::default()), ..moved }), Ok(()));
}

#[test]
fn partitions_follow_with_epochs_above_those_of_the_source() {
    let mut site = MirroringCluster::new();
    assert!(site.cluster.image.next_producer_id() >= 1 << 40);
    site.follow(&[SourceTopic { leader_epoch: LeaderEpoch(500), ..orders(&[]) }]);
    assert_eq!((site.epochs(), site.cluster.records.len()), (vec![1_007; 2], 0));
    assert_eq!(code(site.grow()), ErrorCode::PolicyViolation);
    site.follow(&[SourceTopic { leader_epoch: LeaderEpoch(600), partitions: 3, ..orders(&[]) }]);
    assert_eq!(site.epochs(), [1_600; 3]);
    site.report(1_600, MirrorFindingKind::SourceEpoch(LeaderEpoch(5_000)));
    assert_eq!(site.epochs(), [6_000; 3]);
}

#[test]
fn a_topic_that_cannot_be_copied_is_named_and_changes_nothing() {
    use MirrorNoteKind::{Conflict, Topic};
    let mut site = MirroringCluster::new();
    site.cluster.create_on("own", &[1]);
    for (source, expected) in [
        (named("unselected"), None),
        (named("own"), Some(Conflict)),
        (named("o/.."), Some(Topic)),
        (SourceTopic { configs: None, ..named("o") }, Some(Topic)),
        (SourceTopic { partitions: 0, ..named("o") }, Some(Topic)),
        (SourceTopic { partitions: i32::MAX, ..orders(&[]) }, Some(Topic)),
        (SourceTopic { leader_epoch: LeaderEpoch(i32::MAX), ..orders(&[]) }, Some(Topic)),
        (SourceTopic { partitions: 1, id: None, ..orders(&[]) }, None),
    ] {
        assert_eq!(
            (site.follow(std::slice::from_ref(&source)).pop(), site.cluster.records.len()),
            (expected, 0),
            "{source:?}"
        );
    }
}

#[test]
fn a_large_source_takes_several_entries_and_a_taken_id_is_replaced() {
    let mut site = MirroringCluster::new();
    let topics = ["o1", "o2"].map(|name| SourceTopic { partitions: 6_000, id: Some(ORDERS), ..named(name) });
    assert_eq!([site.follow(&topics), site.follow(&topics)], [vec![MirrorNoteKind::Topic], vec![]]);
    assert_eq!(site.cluster.image.partition_count(), 12_002);
}

#[test]
fn configs_follow_unless_an_operator_has_set_them() {
    let mut site = MirroringCluster::new();
    let unfit = [("message.format.version", "2.4"), ("remote.storage.enable", "true"), ("segment.bytes", "1")];
    let notes = site.follow(&[orders(&[&unfit[..], &[("retention.ms", "5"), ("segment.ms", "6")]].concat())]);
    assert_eq!(notes, [MirrorNoteKind::Config; 3]);
    site.follow(&[SourceTopic { configs: None, ..orders(&[]) }]);
    assert_eq!(site.configs(), ["retention.ms=5", "segment.ms=6"]);

    site.change_retention(ConfigOperation::Set("9".to_owned()));
    for source in [orders(&[("retention.ms", "9")]), orders(&[("retention.ms", "1")]), orders(&[])] {
        site.follow(&[source]);
        assert_eq!(site.configs(), ["retention.ms=9"]);
    }
    site.change_retention(ConfigOperation::Delete);
    let contradicting = [("max.compaction.lag.ms", "1"), ("min.compaction.lag.ms", "2"), ("retention.ms", "1")];
    assert_eq!(site.follow(&[orders(&contradicting)]), [MirrorNoteKind::Config]);
    assert_eq!(site.configs(), ["max.compaction.lag.ms=1", "retention.ms=1"]);
}

#[test]
fn a_recreated_topic_stops_before_its_retention_is_copied() {
    let mut site = MirroringCluster::new();
    for _ in 0..2 {
        site.follow(&[SourceTopic { id: Some(Uuid([8; 16])), partitions: 3, ..orders(&[("retention.ms", "1")]) }]);
        assert_eq!((site.is_fetched(), site.configs().len(), site.epochs().len()), (false, 0, 2));
    }
    assert_eq!(code(site.promote(MirrorPromotion::default())), ErrorCode::PolicyViolation);
    site.delete_topic();
    site.follow(&[SourceTopic { id: Some(Uuid([8; 16])), ..orders(&[]) }]);
    assert_eq!(site.cluster.image.topic_id("orders"), Some(Uuid([8; 16])));
}

#[test]
fn a_report_from_before_a_resumption_is_stale() {
    let mut site = MirroringCluster::new();
    let diverged = MirrorFindingKind::Stop(MirrorStopKind::Diverged, "at 4".to_owned());
    site.report(1_007, diverged.clone());
    assert!(!site.is_fetched());
    let cuts = vec![(TopicIdPartition { topic_id: ORDERS, partition: FIRST }, CUT)];
    assert_eq!(site.alter(MirrorChange { truncations: cuts, ..resume() }), Ok(()));
    for (epoch, kind, cut) in [
        (1_007, diverged, Some(CUT)),
        (1_007, MirrorFindingKind::TruncationDone(FIRST), Some(CUT)),
        (1_008, MirrorFindingKind::TruncationDone(FIRST), None),
    ] {
        site.report(epoch, kind);
        assert_eq!(
            (site.is_fetched(), site.topic().mirrored().expect("mirrored").permitted_truncation(FIRST)),
            (true, cut)
        );
    }
}

#[test]
fn a_topic_that_may_lack_tombstones_is_emptied_before_it_is_copied_or_promoted() {
    let mut site = MirroringCluster::new();
    site.report(1_007, MirrorFindingKind::Stop(MirrorStopKind::Compacted, String::new()));
    assert_eq!(site.alter(resume()), Ok(()));
    let state = |site: &MirroringCluster| site.topic().mirrored().expect("mirrored").clone();
    assert_eq!(state(&site).stop().map(|stop| stop.kind()), Some(MirrorStopKind::Compacted));
    for cut in [PermittedTruncation::WHOLE, CUT] {
        let cuts = vec![(TopicIdPartition { topic_id: ORDERS, partition: FIRST }, cut)];
        assert_eq!(site.alter(MirrorChange { truncations: cuts, ..resume() }), Ok(()));
        assert_eq!(state(&site).permitted_truncation(FIRST), Some(PermittedTruncation::WHOLE));
    }
    assert_eq!(code(site.promote(MirrorPromotion::default())), ErrorCode::PolicyViolation);
    site.report(1_009, MirrorFindingKind::TruncationDone(FIRST));
    assert_eq!(site.promote(MirrorPromotion::default()), Ok(()));
}

#[test]
fn gaps_merge_and_only_the_latest_are_kept() {
    let mut site = MirroringCluster::new();
    for (start, end) in [(1, 2), (3, 4), (3, 6), (6, 7), (8, 9), (10, 11), (4, 5), (12, 13)] {
        site.report(1_007, MirrorFindingKind::Gap(FIRST, Offset(start)..Offset(end)));
    }
    let gaps = site.topic().mirrored().expect("mirrored").gaps(FIRST).iter().map(|gap| gap.start.0..gap.end.0);
    assert_eq!(Vec::from_iter(gaps), [3..7, 8..9, 10..11, 12..13]);
}

#[test]
fn a_planned_promotion_that_has_missed_something_is_refused_and_a_failover_is_not() {
    for late in [named("other"), SourceTopic { partitions: 3, ..orders(&[]) }] {
        let mut site = MirroringCluster::new();
        site.follow(&[late]);
        let whole = MirrorPromotion { is_whole: true, ..Default::default() };
        assert_eq!((code(site.promote(whole.clone())), site.is_fetched()), (ErrorCode::PolicyViolation, true));
        assert_eq!(site.promote(MirrorPromotion { is_failover: true, ..whole }), Ok(()));
        site.follow(&[named("one-more")]);
        assert!(site.cluster.image.topics().all(|topic| topic.promotion().is_some()));
        for is_paused in [Some(true), Some(false)] {
            assert_eq!(code(site.alter(MirrorChange { is_paused, ..Default::default() })), ErrorCode::PolicyViolation);
        }
    }
}

#[test]
fn a_promoted_topic_follows_nothing_and_grows_at_its_epoch() {
    let mut site = MirroringCluster::new();
    assert_eq!(code(site.delete(false)), ErrorCode::PolicyViolation);
    for _ in 0..2 {
        assert_eq!(site.promote(MirrorPromotion::default()), Ok(()));
    }
    site.follow(&[orders(&[("retention.ms", "1")])]);
    site.report(1_001_007, MirrorFindingKind::Stop(MirrorStopKind::TopicDeleted, String::new()));
    assert_eq!((site.delete(false), site.grow()), (Ok(vec![]), Ok(())));
    assert_eq!((site.epochs(), site.configs()), (vec![1_001_007; 3], vec![]));
    assert_eq!(code(site.alter(resume())), ErrorCode::ResourceNotFound);
}

#[test]
fn a_topic_that_was_deleted_here_returns_only_on_request() {
    let mut site = MirroringCluster::new();
    site.delete_topic();
    site.undelete_as("orders");
    assert!(site.is_fetched());
    site.delete_topic();
    assert_eq!(site.follow(&[orders(&[])]), [MirrorNoteKind::DeletedHere]);
    site.alter(MirrorChange { topics: Some(NamePatterns::new(["orders"])), ..Default::default() }).expect("changed");
    assert_eq!(site.follow(&[orders(&[])]), []);
    site.undelete_as("former");
    assert!(site.topic().promotion().is_some());
    assert_eq!(site.delete(true), Ok(vec!["orders".to_owned()]));
}

#[test]
fn a_topic_that_is_restored_without_its_mirror_is_writable() {
    let mut site = MirroringCluster::new();
    site.delete_topic();
    assert_eq!(site.delete(false), Ok(vec![]));
    site.undelete_as("orders");
    assert_eq!(site.topic().promotion().map(|promotion| promotion.leader_epoch.0), Some(site.epochs()[0]));
}

#[test]
fn a_reversal_takes_over_only_a_writable_topic() {
    let mut site = MirroringCluster::new();
    let taken =
        [TopicTakeOver { topic_id: ORDERS, source_epoch: LeaderEpoch(3_000_000), truncations: vec![(FIRST, CUT)] }];
    let reverse = |cluster: &mut Cluster| {
        cluster
            .run(|decider, context| decider.create_mirror(context, Mirror { name: "back".into(), ..wanted() }, &taken))
    };
    assert_eq!(code(reverse(&mut site.cluster)), ErrorCode::PolicyViolation);
    site.promote(MirrorPromotion::default()).expect("promoted");
    site.change_retention(ConfigOperation::Set("9".to_owned()));
    site.id = reverse(&mut site.cluster).expect("reversed");
    assert_eq!(
        (site.epochs(), site.topic().mirrored().expect("mirrored").permitted_truncation(FIRST)),
        (vec![3_001_000; 2], Some(CUT))
    );
    site.follow(&[orders(&[("retention.ms", "10")])]);
    assert_eq!(site.configs(), ["retention.ms=10"]);
}

#[test]
fn compaction_that_an_operator_sets_between_two_rounds_is_remembered() {
    for (at_source, expected) in [("delete", true), ("compact", false)] {
        let mut site = MirroringCluster::new();
        site.follow(&[orders(&[("cleanup.policy", at_source)])]);
        site.change_config("cleanup.policy", ConfigOperation::Set("compact".to_owned()));
        site.change_config("cleanup.policy", ConfigOperation::Delete);
        assert_eq!(site.topic().mirrored().expect("mirrored").is_compacted_alone, expected);
    }
}

#[test]
fn compaction_by_a_default_of_the_brokers_is_remembered() {
    let mut site = MirroringCluster::new();
    let operations = vec![("log.cleanup.policy".to_owned(), ConfigOperation::Set("compact".to_owned()))];
    let change = ConfigChange { resource: ConfigResource::cluster(), operations };
    site.cluster.run(|decider, context| decider.incremental_alter_configs(context, &[change], false));
    assert!(site.topic().mirrored().expect("mirrored").is_compacted_alone);
}

#[test]
fn an_early_raise_of_the_delete_retention_is_forgotten_when_the_next_one_covers_it() {
    let mut site = MirroringCluster::new();
    let mut former = None;
    for (retention_ms, expected) in [("10", None), ("5000", Some(10)), ("6000", Some(10))] {
        site.follow(&[orders(&[("delete.retention.ms", retention_ms)])]);
        former = site.topic().mirrored().expect("mirrored").former_retention;
        assert_eq!(former.map(|former| former.ms), expected);
    }
    let lowest_at =
        [5_999, 6_000].map(|now_ms| FormerDeleteRetention::after_raise(former, 6_000, Timestamp(now_ms)).ms);
    assert_eq!(lowest_at, [10, 6_000]);
}

const DEAD_LETTERS: &str = "errors.deadletterqueue.topic.name";

/// Gives two groups this dead-letter topic at the source. Returns that of `billing` here, and the number of notes.
fn follow_dead_letters(site: &mut MirroringCluster, topic: Option<&str>) -> (Option<String>, usize) {
    let configs = || topic.map(|topic| (DEAD_LETTERS.to_owned(), topic.to_owned())).into_iter().collect();
    let groups = [("billing".to_owned(), configs()), ("unselected".to_owned(), configs())].into();
    let notes = site.cluster.run(|decider, context| decider.follow_source_groups(context, site.id, &groups));
    let of =
        |group: &str| site.cluster.image.resource_configs(&ConfigResource::group(group))?.get(DEAD_LETTERS).cloned();
    assert_eq!(of("unselected"), None);
    (of("billing").map(|topic| topic.to_string()), notes.expect("a mirror").len())
}

#[test]
fn a_groups_configs_follow_until_an_operator_sets_them_or_its_clients_move() {
    let mut site = MirroringCluster::new();
    site.alter(MirrorChange { topics: Some(NamePatterns::new(["o*", "dlq.o*"])), ..Default::default() })
        .expect("changed");
    let set = |topic: &str, notes: usize| (Some(topic.to_owned()), notes);
    assert_eq!(follow_dead_letters(&mut site, Some("dlq.orders")), set("dlq.orders", 0));
    assert_eq!(follow_dead_letters(&mut site, Some("dlq.orders")), set("dlq.orders", 0));
    assert_eq!(site.cluster.records, []);
    assert_eq!(follow_dead_letters(&mut site, Some("dlq.unselected")), set("dlq.unselected", 1));
    assert_eq!(follow_dead_letters(&mut site, None), (None, 0));

    let operations = vec![(DEAD_LETTERS.to_owned(), ConfigOperation::Set("dlq.own".to_owned()))];
    let change = ConfigChange { resource: ConfigResource::group("billing"), operations };
    site.cluster.run(|decider, context| decider.incremental_alter_configs(context, &[change], false));
    assert_eq!(follow_dead_letters(&mut site, Some("dlq.orders")), set("dlq.own", 1));
    assert_eq!(follow_dead_letters(&mut site, None), set("dlq.own", 0));

    // The value follows again once both clusters have it, but is not removed after a promotion.
    follow_dead_letters(&mut site, Some("dlq.own"));
    assert_eq!(follow_dead_letters(&mut site, Some("dlq.orders")), set("dlq.orders", 0));
    site.promote(MirrorPromotion::default()).expect("promoted");
    assert_eq!(follow_dead_letters(&mut site, None), set("dlq.orders", 1));
}
