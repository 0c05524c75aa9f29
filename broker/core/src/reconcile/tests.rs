//! One table for each reason of a cut.

use odradek_common::{LeaderEpoch, PartitionIndex, TopicIdPartition, Uuid};
use odradek_metadata::proto::Record;
use odradek_metadata::{Image, RECOVERY_EPOCH_GAP};

use super::*;

const AT: TopicIdPartition = TopicIdPartition { topic_id: Uuid([7; 16]), partition: PartitionIndex(0) };
const LEADER: Upstream = Upstream::Leader(BrokerId(2));
const ELECTED: PartitionHistory = PartitionHistory::Own { first: LeaderEpoch(0), current: LeaderEpoch(5) };
const RECOVERED: PartitionHistory =
    PartitionHistory::Own { first: LeaderEpoch(0), current: LeaderEpoch(RECOVERY_EPOCH_GAP) };

/// The offsets 10 to 119, of epoch 4, and committed up to 100.
fn log() -> LocalLog<'static> {
    LocalLog {
        id: AT,
        start: Offset(10),
        high_watermark: Offset(100),
        end: Offset(120),
        epochs: vec![EpochStart { epoch: LeaderEpoch(4), start: Offset(10) }],
        is_compacted: false,
        cleaned_to: None,
        mirror: None,
    }
}

fn election(epoch: i32, from: Option<i64>) -> Option<Loss> {
    Some(Loss { leader_epoch: LeaderEpoch(epoch), from: from.map(Offset), ..Loss::new(LossCause::UncleanElection, AT) })
}

fn ledger(loss: Option<Loss>) -> LossLedger {
    let mut image = Image::new();
    image.apply_records(&Vec::from_iter(loss.map(|loss| Record { kind: Some(loss.record()) })), 1).expect("it fits");
    image.losses().clone()
}

fn tail(reason: CutReason, history: PartitionHistory, loss: Option<Loss>) -> Option<Range<i64>> {
    let plan = reconcile(&log(), LEADER, reason, history, &ledger(loss)).expect("nothing holds it")?;
    plan.tail().map(|tail| tail.start.0..tail.end.0)
}

#[test]
fn a_truncation_keeps_the_records_that_may_be_committed() {
    for (what, history, loss, to, is_kept) in [
        ("an ordinary failover", ELECTED, None, 100, false),
        ("below the high watermark", ELECTED, None, 99, true),
        ("after an unclean election", ELECTED, election(5, Some(110)), 110, true),
        ("whose leader has not reported", ELECTED, election(5, None), 110, true),
        ("whose leader had all", ELECTED, election(5, Some(120)), 120, false),
        ("long after one", ELECTED, election(4, Some(10)), 110, false),
        ("beside a damaged replica", ELECTED, Some(Loss::new(LossCause::DamagedSegment, AT)), 110, false),
        ("beside a full ledger", ELECTED, Some(Loss::new(LossCause::Overflow, Loss::NO_PARTITION)), 110, true),
        ("after a recovery", RECOVERED, None, 110, true),
        ("in a mirror", PartitionHistory::Foreign, None, 110, false),
    ] {
        assert_eq!(tail(CutReason::EndsAt(Offset(to)), history, loss), is_kept.then_some(to..120), "{what}");
    }
}

#[test]
fn a_start_at_the_head_keeps_what_the_store_lacks_or_has_replaced() {
    for (what, history, loss, head_end, head_epoch, unstored, expected) in [
        ("behind", ELECTED, None, 200, 5, None, None),
        ("behind, without the store", ELECTED, None, 200, 5, Some(50), Some(50..120)),
        ("an outdated head", ELECTED, None, 110, 4, Some(50), Some(50..120)),
        ("uncommitted records", ELECTED, None, 110, 5, None, None),
        ("those without the store", ELECTED, None, 110, 5, Some(50), Some(50..110)),
        ("below the high watermark", ELECTED, None, 100, 5, None, Some(10..120)),
        ("an unclean election", ELECTED, election(5, Some(90)), 110, 5, None, Some(90..120)),
        ("long after it", ELECTED, election(5, Some(90)), 200, 5, None, Some(90..120)),
        ("whose leader had all", ELECTED, election(5, Some(120)), 200, 5, None, None),
        ("whose leader has not reported", ELECTED, election(5, None), 200, 5, None, Some(10..120)),
        ("after the upload", ELECTED, election(5, None), 200, 4, None, None),
        ("a recovery", RECOVERED, None, 200, RECOVERY_EPOCH_GAP, None, Some(10..120)),
    ] {
        let head = RemoteHead {
            end: Offset(head_end),
            last_epoch: LeaderEpoch(head_epoch),
            ..RemoteHead::empty(1, Offset(10))
        };
        let store = StoreEvidence { head, restart: head.end, unstored: unstored.map(Offset), is_refused: true };
        assert_eq!(tail(CutReason::Stored(store), history, loss), expected, "{what}");
    }
}
