//! The batches with which a mirror's source answers a fetch, and the settings with which nodes connect to it.

use std::path::Path;
use std::sync::Arc;

use odradek_broker_core::mirror_source::{BatchLimits, usable_batches};
use odradek_broker_storage::{Log, LogConfig, LogDir, LogLocation, ProducerStateConfig, Recovery, ReplicatedBatches};
use odradek_client::mirror_source::SourceSettings;
use odradek_common::fs::Fs as _;
use odradek_common::time::Timestamp;
use odradek_common::{LeaderEpoch, Offset, TopicPartition, Uuid};
use odradek_records::{old_formats, slices};
use odradek_test_disks::MemFs;

use crate::wire;

const NOW: Timestamp = Timestamp(1_700_000_000_000);
const OWN_EPOCH: LeaderEpoch = LeaderEpoch(1 << 20);
const LIMITS: BatchLimits = BatchLimits {
    fetch_offset: Offset::ZERO,
    high_watermark: Offset(i64::MAX),
    leader_epoch: LeaderEpoch(1_000),
    checks_crcs: true,
    is_first_whole: true,
    last_epoch: LeaderEpoch::NONE,
};
/// Positions in a batch. The checksum covers all bytes behind it.
const EPOCH_AT: usize = 12;
const CRC_AT: usize = 17;

/// The response is checked as it is. Then each batch gets a valid checksum, and is offered to a mirrored log. The log has exactly
/// the batches that it has accepted, also after a recovery.
pub fn source_batches(data: &[u8]) {
    if let Ok(usable) = usable_batches(data, LIMITS) {
        assert!(ReplicatedBatches::check(&data[..usable.bytes]).is_ok(), "the log refuses usable batches");
    }
    if let Ok(converted) = old_formats::convert(data, LeaderEpoch(0)) {
        assert!(slices(&converted).all(|batch| batch.is_ok()), "a conversion has made an invalid batch");
    }
    copy(data);
}

fn copy(data: &[u8]) -> Vec<u8> {
    let fs = MemFs::new();
    let mut log = open(&fs);
    let mut accepted = Vec::new();
    for batch in slices(data).map_while(Result::ok) {
        // Recovery cannot tell the gap before a batch on this border from lost records. It drops the batch, which is fetched again.
        let border = Offset(log.log_end().0.saturating_add(1 << 31));
        if (batch.header.base_offset..=batch.header.last_offset()).contains(&border) {
            continue;
        }
        let (before, covered) = batch.bytes.split_at(CRC_AT + 4);
        let bytes = [&before[..CRC_AT], &crc32c::crc32c(covered).to_be_bytes(), covered].concat();
        if usable_batches(&bytes, BatchLimits { fetch_offset: log.log_end(), ..LIMITS }).is_err() {
            continue;
        }
        let checked = ReplicatedBatches::check(&bytes).and_then(ReplicatedBatches::check_copied);
        if checked.and_then(|batches| log.append_replicated(&batches, None, OWN_EPOCH, NOW)).is_ok() {
            accepted.extend(bytes);
        }
    }
    assert!(read_all(log) == accepted, "the log differs from the accepted batches");
    assert!(read_all(open(&fs)) == accepted, "the recovered log differs from the accepted batches");
    accepted
}

fn open(fs: &MemFs) -> Log {
    fs.create_dir_all(Path::new("/logs/topic-0")).expect("made");
    let location = LogLocation {
        fs: Arc::new(fs.clone()),
        log_dir: LogDir::new(Path::new("/logs"), Uuid([1; 16])),
        partition: TopicPartition::new("topic", 0),
    };
    let config = Arc::new(LogConfig { segment_bytes: 500, cleanup_compact: true, ..LogConfig::default() });
    let recovery = Recovery { clean: false, ..Recovery::NEW };
    let log = Log::open(location, Uuid([7; 16]), config, ProducerStateConfig::default(), recovery, NOW);
    let mut log = log.expect("no source makes a log unusable");
    log.set_first_own_epoch(Log::NO_OWN_EPOCH);
    log
}

fn read_all(mut log: Log) -> Vec<u8> {
    log.set_high_watermark(log.log_end());
    let _ = log.offset_for_timestamp(NOW);
    let mut all = Vec::new();
    let mut next = log.log_start();
    while next < log.log_end() {
        let slice = log.read(next, 1 << 20, log.log_end(), true).expect("the log is readable");
        let _ = log.aborted_transactions(&slice);
        let bytes = log.load(&slice).expect("the log is readable");
        next = slices(&bytes).map_while(Result::ok).last().expect("a batch").header.next_offset();
        all.extend_from_slice(&bytes);
    }
    all
}

/// Small batches of every kind, with rising epochs and with gaps between their offsets.
pub fn source_batches_seeds() -> Vec<Vec<u8>> {
    let small = wire::record_batches_seeds().into_iter().filter(|bytes| bytes.len() < 1_000);
    let placed = Vec::from_iter(small.zip(0i32..).map(|(mut bytes, number)| {
        bytes[..8].copy_from_slice(&(i64::from(number) * 25).to_be_bytes());
        bytes[EPOCH_AT..][..4].copy_from_slice(&number.to_be_bytes());
        bytes
    }));
    let distant = [&placed[0], &(1i64 << 40).to_be_bytes()[..], &placed[1][8..]].concat();
    (0..placed.len()).map(|first| placed[first..].concat()).chain([distant]).collect()
}

/// The settings of a source, which every node reads from the metadata.
pub fn source_settings(data: &[u8]) {
    let _ = SourceSettings::decode(data).map(|settings| settings.summary()).map_err(|error| error.to_string());
}

pub fn source_settings_seeds() -> Vec<Vec<u8>> {
    let with_password = "security.protocol=SASL_SSL\nsasl.mechanism=SCRAM-SHA-512\n\
        sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required username=\"a\" password=\"b\";\n\
        ssl.truststore.type=PEM\nssl.truststore.location=/ca.pem\nfile./ca.pem=AAAA\n";
    let with_keytab = "security.protocol=SASL_PLAINTEXT\nsasl.kerberos.service.name=kafka\n\
        sasl.jaas.config=com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true keyTab=\"/k\" principal=\"a@B\";\n\
        file./k=BQI=\n";
    let valid = |text: &str| SourceSettings::decode(text.as_bytes()).map(|_| text.into()).expect("valid settings");
    [with_password, with_keytab].map(valid).into()
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_seeds_are_copied_whole() {
        super::source_batches_seeds().iter().for_each(|seed| assert_eq!(&super::copy(seed), seed));
    }
}
