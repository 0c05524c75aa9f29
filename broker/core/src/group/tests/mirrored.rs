//! The guard of the offsets that a mirror copies.

use odradek_common::{PartitionIndex, TopicIdPartition};
use odradek_metadata::Image;
use odradek_metadata::mirrors::{Mirror, MirrorId, MirroredState, MirroredTopic, TopicPromotion};
use odradek_metadata::proto::{self, record::Kind};
use odradek_wire::ShareGroupHeartbeatRequest;

use super::*;

const MIRROR: MirrorId = Uuid([7; 16]);
const TOPIC: TopicId = Uuid([1; 16]);
/// One second after the start of a bench.
const SINCE: Timestamp = Timestamp(1_001_000);

fn image_with(state: MirroredState) -> Arc<Image> {
    let records = [
        Mirror { id: MIRROR, name: "m".into(), ..Mirror::default() }.record(),
        Kind::Topic(proto::TopicRecord { name: "t".to_owned(), topic_id: TOPIC.0.to_vec() }),
        MirroredTopic { mirror_id: MIRROR, state, since: SINCE, ..MirroredTopic::default() }.record(TOPIC, None),
    ];
    let mut image = Image::new();
    image.apply_records(&records.map(|kind| proto::Record { kind: Some(kind) }), 1).expect("good records");
    Arc::new(image)
}

impl Bench {
    fn copy(&mut self, offset: i64) -> ErrorCode {
        self.copy_as(MIRROR, MirroredState::Mirroring, offset)
    }

    fn copy_as(&mut self, mirror: MirrorId, state: MirroredState, offset: i64) -> ErrorCode {
        let GroupRequest::Commit(_, mut request) = commit_request("g", "", -1, &[("t", 0, offset)]) else { panic!() };
        request.topics[0].topic_id = TOPIC;
        match self.ask(GroupRequest::CommitMirrored(mirror, image_with(state), request)) {
            Ok(GroupResponse::Commit(response)) => ErrorCode::from_code(response.topics[0].partitions[0].error_code),
            other => other.expect_err("a refusal"),
        }
    }
}

#[test]
fn a_copy_replaces_only_copies_and_offsets_from_before_the_mirror() {
    let mut bench = Bench::new(config());
    assert_eq!(bench.commit("", -1, 90), Ok(ErrorCode::None));
    bench.pass(2_000);
    assert_eq!((bench.copy(5), bench.committed()), (ErrorCode::None, 5));
    let mut bench = bench.failover();
    assert_eq!((bench.copy(3), bench.committed()), (ErrorCode::None, 3));
    assert_eq!(bench.commit("", -1, 4), Ok(ErrorCode::None));
    let mut bench = bench.failover();
    assert_eq!((bench.copy(8), bench.committed()), (ErrorCode::GroupSubscribedToTopic, 4));
}

#[test]
fn members_a_promotion_and_another_mirror_refuse_a_copy() {
    let mut bench = Bench::new(config());
    let promotion = TopicPromotion { is_failover: false, at: SINCE, leader_epoch: LeaderEpoch(9), ends: Vec::new() };
    assert_eq!(bench.copy_as(MIRROR, MirroredState::Promoted(promotion), 5), ErrorCode::PolicyViolation);
    assert_eq!(bench.copy_as(Uuid([8; 16]), MirroredState::Mirroring, 5), ErrorCode::PolicyViolation);
    bench.stable(1);
    assert_eq!((bench.copy(5), bench.committed()), (ErrorCode::GroupSubscribedToTopic, -1));
}

#[test]
fn a_member_that_reads_another_topic_hinders_no_copy() {
    let mut bench = Bench::new(config());
    let join = bench.join_with("", None, &[("range", &["moved"])], 3);
    bench.pass_until(join);
    assert_eq!(joined(bench.answer(join)).0, ErrorCode::None);
    for offset in [10, 90] {
        assert_eq!((bench.copy(offset), bench.committed()), (ErrorCode::None, offset));
    }
}

#[test]
fn an_unchanged_copy_is_written_only_to_outlast_the_retention() {
    let mut bench = Bench::new(config());
    bench.copy(5);
    let end = bench.log.end;
    assert_eq!((bench.copy(5), bench.log.end), (ErrorCode::None, end));
    for _ in 0..30 {
        bench.pass(100_000);
        assert_eq!((bench.committed(), bench.copy(5)), (5, ErrorCode::None));
    }
}

#[test]
fn a_share_group_that_has_had_members_keeps_its_start_offsets() {
    let refusal = |bench: &mut Bench, request| match bench
        .ask(GroupRequest::Share("g".into(), image_with(MirroredState::Mirroring), request))
        .expect("an answer")
    {
        GroupResponse::Refused(refusal) => refusal.code,
        _ => ErrorCode::None,
    };
    let copy = || {
        ShareRequest::AlterMirrored(MIRROR, vec![TopicIdPartition { topic_id: TOPIC, partition: PartitionIndex(0) }])
    };
    let mut bench = Bench::new(config());
    bench.pass(2_000);
    assert_eq!(refusal(&mut bench, copy()), ErrorCode::None);
    assert_eq!(refusal(&mut bench.failover(), copy()), ErrorCode::None);
    for member_epoch in [0, -1] {
        let subscribed_topic_names = Some(vec!["t".into()]);
        let heartbeat = ShareGroupHeartbeatRequest {
            group_id: "g".into(),
            member_id: "a".into(),
            member_epoch,
            subscribed_topic_names,
            ..Default::default()
        };
        assert_eq!(refusal(&mut bench, ShareRequest::Heartbeat(GroupClient::default(), heartbeat)), ErrorCode::None);
    }
    assert_eq!(refusal(&mut bench.failover(), copy()), ErrorCode::NonEmptyGroup);
}
