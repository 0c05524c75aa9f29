//! Appending and reading.

use odradek_broker_storage::{LogConfig, Recovery};
use odradek_common::{LeaderEpoch, Offset};
use odradek_records::{BatchHeader, RecordBatchBuilder};

use crate::support::{Home, NOW, append, batch, fill, offsets, read_all};

#[test]
fn records_get_consecutive_offsets_and_are_read_back_across_segments() {
    let home = Home::real();
    let config = LogConfig { segment_bytes: 4000, index_interval_bytes: 100, ..LogConfig::default() };
    let mut log = home.open(&config, Recovery::NEW);
    for n in 0..100 {
        let info = append(&mut log, &batch(3, 20, NOW)).expect("appended");
        assert_eq!((info.first_offset, info.last_offset), (Offset(3 * n), Offset(3 * n + 2)));
    }
    assert!(log.segment_count() > 3);
    for from in [0, 1, 57, 150, 299, 300] {
        assert_eq!(offsets(&read_all(&log, Offset(from))), (from..300).collect::<Vec<_>>());
    }
    let slice = log.read(Offset(4), 10, log.log_end(), true).expect("readable");
    let header = BatchHeader::parse(&log.load(&slice).expect("loaded")).expect("a batch");
    assert_eq!((header.base_offset, header.leader_epoch), (Offset(3), LeaderEpoch(0)));
    log.close(NOW).expect("closed");
    drop(log);
    for recovery in
        [Recovery { recovery_point: Offset(300), ..Recovery::NEW }, Recovery { clean: false, ..Recovery::NEW }]
    {
        let log = home.open(&config, recovery);
        assert_eq!(log.log_end(), Offset(300));
        assert_eq!(offsets(&read_all(&log, Offset(0))), (0..300).collect::<Vec<_>>());
    }
}

/// KAFKA-17375: `segment.bytes` was lowered after the leader had accepted the batch.
#[test]
fn a_follower_takes_a_batch_that_is_larger_than_a_segment() {
    let home = Home::real();
    let mut log = home.open(&LogConfig { segment_bytes: 1000, ..LogConfig::default() }, Recovery::NEW);
    let batches = [10, 3000, 10].into_iter().zip(0..).map(|(bytes, offset)| {
        fill(RecordBatchBuilder::new().base_offset(Offset(offset)).leader_epoch(LeaderEpoch(0)), 1, bytes, NOW)
    });
    log.append_as_follower(&Vec::from_iter(batches).concat(), LeaderEpoch(0), NOW).expect("appended");
    assert_eq!((offsets(&read_all(&log, Offset::ZERO)), log.segment_count()), (vec![0, 1, 2], 3));
}
