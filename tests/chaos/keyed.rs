//! A compacted topic whose keys are written, deleted and written again while it is cleaned and its replicas move. A reader
//! must get the last value of each key.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use bytes::Bytes;
use odradek_common::time::Timestamp;
use odradek_records::{Batches, RecordBatchBuilder};
use odradek_tests::client::{FetchOptions, NewTopic};
use odradek_tests::wire::{error, now_ms};
use odradek_tests::{Client, Cluster};
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use crate::history::{History, Registers};
use crate::{KEYED, KEYED_PARTITIONS, LIVE_LIMIT};

const KEYS: u32 = 60;
/// Stands for a key without a value.
const GONE: i64 = -1;
/// A slower reader may miss the deletion of a key, as in Kafka.
const TOMBSTONES_KEPT: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_millis(5);

pub fn topic() -> NewTopic {
    NewTopic::new(KEYED, KEYED_PARTITIONS, 3)
        .config("cleanup.policy", "compact")
        .config("min.cleanable.dirty.ratio", "0.01")
        .config("delete.retention.ms", TOMBSTONES_KEPT.as_millis())
        .config("segment.bytes", 1 << 20)
        .config("segment.ms", 3_000)
        .config("min.insync.replicas", 2)
}

#[derive(Default)]
pub struct KeyedRegisters(Registers<(i32, u32)>);

impl KeyedRegisters {
    pub fn write(&self, cluster: &Cluster, history: &History, seed: u64) -> anyhow::Result<()> {
        let mut random = SmallRng::seed_from_u64(seed);
        let mut client = cluster.client();
        client.limit = LIVE_LIMIT;
        for version in 0i64.. {
            if history.stops() {
                break;
            }
            let partition = random.random_range(0..KEYED_PARTITIONS);
            let key = random.random_range(0..KEYS);
            let value = if random.random_bool(0.2) { GONE } else { version };
            let text = format!("{value:0200}");
            let mut batch = RecordBatchBuilder::new();
            let written = (value != GONE).then_some(text.as_bytes());
            batch.append(Timestamp(now_ms()), Some(key.to_string().as_bytes()), written);
            let batch = batch.build().context("a batch")?;
            // An attempt without a response may take effect at any later time.
            let mut number = 0;
            let key = (partition, key);
            let (code, _) = client.at_leader(KEYED, partition, |connection| {
                number = self.0.begin(&key, value);
                let answer = connection.produce(KEYED, partition, &batch, -1)?;
                Ok((answer.error, ()))
            })?;
            ensure!(code == error::NONE, "{KEYED}-{partition}: error {code}");
            self.0.acknowledge(&key, number);
            history.count("keys written and deleted", 1);
            std::thread::sleep(PAUSE);
        }
        Ok(())
    }

    pub fn check(&self, client: &mut Client, history: &History) -> anyhow::Result<()> {
        for partition in 0..KEYED_PARTITIONS {
            let began = Instant::now();
            let latest = read_latest(client, partition)?;
            if began.elapsed() > TOMBSTONES_KEPT / 2 {
                history.note(format_args!("{KEYED}-{partition} was read too slowly to be compared"));
                continue;
            }
            for key in self.0.keys().into_iter().filter(|(of, _)| *of == partition) {
                let read = latest.get(&key.1).copied().unwrap_or(GONE);
                if self.0.is_acknowledged(&key)
                    && let Err(problem) = self.0.check(&key, Some(read), began)
                {
                    history.broken(format_args!("rule 10: key {} of {KEYED}-{partition}: {problem}", key.1));
                }
                history.count("keys checked", 1);
            }
        }
        Ok(())
    }
}

/// Reads the partition from its start, and returns the last value of each key.
fn read_latest(client: &mut Client, partition: i32) -> anyhow::Result<BTreeMap<u32, i64>> {
    let end = client.end_offset(KEYED, partition)?;
    let mut next = 0;
    let mut latest = BTreeMap::new();
    while next < end {
        let (code, fetched) = client.at_leader(KEYED, partition, |connection| {
            let fetched = connection.fetch(KEYED, partition, next, FetchOptions::default())?;
            Ok((fetched.error, fetched))
        })?;
        ensure!(code == error::NONE, "fetch {KEYED}-{partition} from {next}: error {code}");
        for batch in Batches::new(Bytes::from(fetched.data)) {
            // The last batch may be incomplete.
            let Ok(batch) = batch else { break };
            for record in batch.records(1 << 20)? {
                let record = record?;
                let number = |bytes: &[u8]| -> anyhow::Result<i64> { Ok(std::str::from_utf8(bytes)?.parse()?) };
                let key = number(&record.key.context("every record has a key")?)?;
                latest.insert(u32::try_from(key)?, record.value.map_or(Ok(GONE), |value| number(&value))?);
            }
            next = batch.header.next_offset().0;
        }
    }
    Ok(latest)
}
