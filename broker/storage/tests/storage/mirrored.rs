//! Logs with batches of another cluster, whose producers have the same ids as local ones.

use bytes::Bytes;
use odradek_broker_storage::{AppendOrigin, Log, LogConfig, Recovery, ReplicatedBatches};
use odradek_common::{ErrorCode, LeaderEpoch, Offset, ProducerEpoch, ProducerId};
use odradek_records::{BatchHeader, EndTxnMarker, HEADER_BYTES, RecordBatchBuilder};
use odradek_test_disks::MemFs;

use crate::support::{EVER, Home, NOW, batch, fill, idempotent};

const PROMOTED: LeaderEpoch = LeaderEpoch(100);

fn transactional(producer: i64, epoch: i16) -> Bytes {
    fill(
        RecordBatchBuilder::new().producer(ProducerId(producer), ProducerEpoch(epoch), 0).transactional(true),
        1,
        10,
        NOW,
    )
}

fn abort(producer: i64, epoch: i16, coordinator_epoch: i32) -> Bytes {
    EndTxnMarker { is_commit: false, coordinator_epoch }.batch(ProducerId(producer), ProducerEpoch(epoch), NOW)
}

fn placed(batch: &[u8], base_offset: Offset, epoch: i32) -> Vec<u8> {
    let header = BatchHeader::parse(batch).expect("a batch");
    [&BatchHeader { base_offset, leader_epoch: LeaderEpoch(epoch), ..header }.encode(), &batch[HEADER_BYTES..]].concat()
}

/// Returns whether the batch was new.
fn write(log: &mut Log, batch: &[u8]) -> bool {
    let is_marker = BatchHeader::parse(batch).expect("a batch").attributes.is_control();
    let origin = if is_marker { AppendOrigin::Marker { bumped: false, decision: None } } else { AppendOrigin::Client };
    !log.append_as_leader(batch, PROMOTED, origin, NOW).expect("accepted").duplicate
}

#[test]
fn a_sources_producers_never_fence_local_ones_wherever_a_crash_falls() {
    // Producer 1 would be deduplicated, and 2 fenced. 3 has a later coordinator, and 4 an open transaction.
    let copied =
        [idempotent(1, 0, 0, 1), idempotent(1, 0, 1, 1), idempotent(2, 9, 0, 1), abort(3, 0, 7), transactional(4, 9)];
    let local = [
        abort(4, 9, 0),
        idempotent(1, 0, 0, 1),
        idempotent(1, 0, 1, 1),
        idempotent(2, 0, 0, 1),
        transactional(3, 0),
        abort(3, 0, 0),
        transactional(4, 0),
    ];
    for segment_bytes in [200, 1 << 20] {
        for crash_at in 0..=copied.len() + local.len() {
            let config = LogConfig { segment_bytes, ..LogConfig::default() };
            let home = Home::memory(&MemFs::new());
            let mut log = home.open(&config, Recovery::NEW);
            for (step, batch) in copied.iter().chain(&local).enumerate() {
                let is_promoted = step >= copied.len();
                let own = if is_promoted { PROMOTED } else { Log::NO_OWN_EPOCH };
                if step == crash_at {
                    home.reopen_after_crash(&config).recover_first_own_epoch(own, NOW).expect("recovered");
                    // The second recovery starts from the snapshots that the first one has left.
                    log = home.open(&config, Recovery { clean: false, recovery_point: log.log_end(), ..Recovery::NEW });
                }
                log.recover_first_own_epoch(own, NOW).expect("recovered");
                assert_eq!(log.has_copied_transaction(ProducerId(4)), step == copied.len(), "{step}, {crash_at}");
                if is_promoted {
                    assert!(write(&mut log, batch), "step {step} is a duplicate after a crash at {crash_at}");
                } else {
                    log.append_as_follower(&placed(batch, log.log_end(), 3), EVER, NOW).expect("copied");
                }
            }
            assert!(!write(&mut log, &local[2]), "a crash at {crash_at} has lost a local producer");
            log.set_high_watermark(log.log_end());
            assert_eq!(log.last_stable_offset(), log.log_end().plus(-1));
        }
    }
}

#[test]
fn a_log_that_is_taken_over_drops_its_announced_epoch_and_lists_the_last_producers() {
    let home = Home::memory(&MemFs::new());
    let mut log = home.open(&LogConfig::default(), Recovery::NEW);
    write(&mut log, &idempotent(1, 0, 0, 1));
    log.assign_epoch_start(LeaderEpoch(500), log.log_end());
    log.set_first_own_epoch(Log::NO_OWN_EPOCH);
    assert_eq!(log.latest_epoch(), Some(PROMOTED));
    for producer in [2, 3, 4, 5, 6, 7, 4] {
        log.append_as_follower(&placed(&idempotent(producer, 0, 0, 1), log.log_end(), 200), EVER, NOW).expect("copied");
    }
    assert_eq!(Vec::from_iter(log.copied_producers().iter().map(|producer| producer.producer_id.0)), [4, 7, 6, 5, 3]);
    assert_eq!(log.producer_count(), 0);
}

#[test]
fn a_sources_batch_needs_a_leader_epoch_and_may_follow_a_gap() {
    let gap_before = |offset, epoch| {
        let bytes = placed(&batch(1, 10, NOW), Offset(offset), epoch);
        let checked = ReplicatedBatches::check(&bytes).and_then(ReplicatedBatches::check_copied);
        checked.map(|batches| batches.first_gap(Offset(10))).map_err(|error| error.code())
    };
    assert_eq!(gap_before(10, 0), Ok(None));
    assert_eq!(gap_before(50, 0), Ok(Some(Offset(10)..Offset(50))));
    assert_eq!(gap_before(10, -1), Err(ErrorCode::InvalidRecord));
}
