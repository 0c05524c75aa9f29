//! The states of `sat grow` that producers leave behind: producer IDs, transactional IDs, aborted transactions and
//! small compressed batches.

use std::ops::Range;
use std::time::{Duration, Instant};

use bytes::Bytes;
use odradek_common::time::Timestamp;
use odradek_common::{ProducerEpoch, ProducerId};
use odradek_records::{BatchHeader, Codec, HEADER_BYTES, RecordBatchBuilder};
use odradek_wire::fetch_request::{FetchPartition, FetchTopic};
use odradek_wire::fetch_response::PartitionData;
use odradek_wire::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use odradek_wire::{EndTxnRequest, FetchRequest, IncrementalAlterConfigsRequest, InitProducerIdRequest, Records, Str};

use super::client::{Client, TRANSACTION};
use super::{State, unknown_load};
use crate::{Res, filler, now_ms, packed, seal};

const TOPIC: &str = "growth";

struct Producer {
    transactional_id: Option<Str>,
    id: i64,
    epoch: i16,
    sequence: i32,
}

impl Producer {
    fn new(client: &mut Client, transactional_id: Option<Str>) -> Res<Self> {
        let request = InitProducerIdRequest {
            transactional_id: transactional_id.clone(),
            transaction_timeout_ms: 60_000,
            ..Default::default()
        };
        let conn = match &transactional_id {
            Some(id) => client.coordinator(TRANSACTION, id)?,
            None => &mut client.conn,
        };
        let response = conn.request(4, &request, |response| response.error_code)?;
        Ok(Self { transactional_id, id: response.producer_id, epoch: response.producer_epoch, sequence: 0 })
    }

    fn transactional(client: &mut Client, number: usize) -> Res<Self> {
        Self::new(client, Some(format!("transactional-{number}").into()))
    }

    /// Sends one record, and returns its offset.
    fn produce(&mut self, client: &mut Client) -> Res<i64> {
        let builder = RecordBatchBuilder::new().producer(ProducerId(self.id), ProducerEpoch(self.epoch), self.sequence);
        let mut builder = builder.transactional(self.transactional_id.is_some());
        builder.append(Timestamp(now_ms()), None, Some(&filler(100, 1)));
        self.sequence += 1;
        client.conn.produce(TOPIC, 0, self.transactional_id.clone(), builder.build()?)
    }

    /// Runs a transaction of one record by the protocol of KIP-890, and returns the record's offset.
    fn transact(&mut self, client: &mut Client, committed: bool) -> Res<i64> {
        let offset = self.produce(client)?;
        let transactional_id = self.transactional_id.clone().unwrap_or_default();
        let conn = client.coordinator(TRANSACTION, &transactional_id)?;
        let request = EndTxnRequest {
            transactional_id,
            producer_id: self.id,
            producer_epoch: self.epoch,
            committed,
            ..Default::default()
        };
        let response = conn.request(5, &request, |response| response.error_code)?;
        self.id = response.producer_id;
        self.epoch = response.producer_epoch;
        self.sequence = 0;
        Ok(offset)
    }
}

/// Idempotent producers of one partition, which take turns to send a record.
pub struct Producers(Vec<Producer>);

impl Producers {
    pub fn new(client: &mut Client) -> Res<Self> {
        client.create_topics(&[TOPIC.into()], 1, &[])?;
        Ok(Self(Vec::new()))
    }
}

impl State for Producers {
    fn grow(&mut self, client: &mut Client, numbers: Range<usize>) -> Res<()> {
        for _ in numbers {
            let mut producer = Producer::new(client, None)?;
            producer.produce(client)?;
            self.0.push(producer);
        }
        Ok(())
    }

    fn step(&mut self, client: &mut Client, load: &str, turn: usize, size: usize) -> Res<usize> {
        let "produce" = load else { return unknown_load(load) };
        self.0.get_mut(turn % size).ok_or("grow first")?.produce(client)?;
        Ok(1)
    }
}

/// Returns producers that between them have waited for all transaction coordinators to load.
fn first_transactional_producers(client: &mut Client) -> Res<Vec<Producer>> {
    client.create_topics(&[TOPIC.into()], 1, &[])?;
    (0..200).map(|number| Producer::transactional(client, usize::MAX - number)).collect()
}

/// Transactional producers, which take turns to commit a record.
pub struct Transactions(Vec<Producer>);

impl Transactions {
    pub fn new(client: &mut Client) -> Res<Self> {
        first_transactional_producers(client)?;
        Ok(Self(Vec::new()))
    }
}

impl State for Transactions {
    fn grow(&mut self, client: &mut Client, numbers: Range<usize>) -> Res<()> {
        for number in numbers {
            let mut producer = Producer::transactional(client, number)?;
            producer.transact(client, true)?;
            self.0.push(producer);
        }
        Ok(())
    }

    fn step(&mut self, client: &mut Client, load: &str, turn: usize, size: usize) -> Res<usize> {
        let "commit" = load else { return unknown_load(load) };
        self.0.get_mut(turn % size).ok_or("grow first")?.transact(client, true)?;
        Ok(1)
    }
}

/// Fetches up to 1 KiB as a `read_committed` consumer.
fn fetch(client: &mut Client, topic: &str, fetch_offset: i64) -> Res<PartitionData> {
    let partitions = vec![FetchPartition { fetch_offset, partition_max_bytes: 1_024, ..Default::default() }];
    let topics = vec![FetchTopic { topic: topic.into(), partitions, ..Default::default() }];
    let request = FetchRequest { max_wait_ms: 5_000, min_bytes: 1, isolation_level: 1, topics, ..Default::default() };
    let mut response = client.conn.request(12, &request, |response| response.responses[0].partitions[0].error_code)?;
    Ok(response.responses.remove(0).partitions.remove(0))
}

/// The number of transactions, evenly spread, at which `replay` fetches. A broker verifies batches unless it has just
/// done so. If the load visited all transactions, it would repeat less often at the larger size, and verify more.
const REPLAYED_ABORTS: usize = 100;

/// Aborted transactions in one segment. `fetch` reads the committed record after them, and `replay` the aborted ones.
pub struct Aborts {
    producers: Vec<Producer>,
    aborted_offsets: Vec<i64>,
    committed_offset: i64,
}

impl Aborts {
    pub fn new(client: &mut Client) -> Res<Self> {
        Ok(Self { producers: first_transactional_producers(client)?, aborted_offsets: Vec::new(), committed_offset: 0 })
    }
}

impl State for Aborts {
    fn grow(&mut self, client: &mut Client, numbers: Range<usize>) -> Res<()> {
        let count = self.producers.len();
        for number in numbers {
            self.aborted_offsets.push(self.producers[number % count].transact(client, false)?);
        }
        self.committed_offset = self.producers[0].transact(client, true)?;
        Ok(())
    }

    fn step(&mut self, client: &mut Client, load: &str, turn: usize, size: usize) -> Res<usize> {
        let is_expected = match load {
            "fetch" => fetch(client, TOPIC, self.committed_offset)?.records.is_some_and(|records| !records.is_empty()),
            "replay" => {
                let number = turn % REPLAYED_ABORTS * size / REPLAYED_ABORTS;
                let offset = *self.aborted_offsets.get(number).ok_or("grow first")?;
                fetch(client, TOPIC, offset)?
                    .aborted_transactions
                    .iter()
                    .flatten()
                    .any(|txn| txn.first_offset == offset)
            }
            _ => return unknown_load(load),
        };
        if is_expected { Ok(1) } else { Err("a fetch lacks its records or their aborted transaction".into()) }
    }
}

/// Compressed batches of ten records and 1 KiB. In `compact`, a unit of work is one batch that loses half its records.
pub struct SmallBatches {
    codec: Codec,
    /// The number of topics that have been prepared for compaction.
    compacted_topics: usize,
}

const BATCH_RECORDS: usize = 10;
const SEGMENT_MS: i64 = 600_000;

impl SmallBatches {
    pub fn new(client: &mut Client, codec: Codec) -> Res<Self> {
        client.create_topics(&[TOPIC.into()], 1, &[])?;
        Ok(Self { codec, compacted_topics: 0 })
    }

    /// Every second key occurs in all batches. The lz4 frame allows blocks of 4 MiB, as those of Go clients do.
    fn batch(&self, number: usize, timestamp_ms: i64) -> Res<Bytes> {
        let mut builder = RecordBatchBuilder::new().compression(self.codec);
        for record in 0..BATCH_RECORDS {
            let key = format!("{record}-{}", if record % 2 == 0 { 0 } else { number });
            let value = packed::value(90, (number * BATCH_RECORDS + record) as u64);
            builder.append(Timestamp(timestamp_ms), Some(key.as_bytes()), Some(&value));
        }
        let mut batch = builder.build()?.to_vec();
        if self.codec == Codec::Lz4 {
            // The frame's block size, and the checksum of its header.
            batch[HEADER_BYTES + 5..][..2].copy_from_slice(&[0x70, 0x73]);
            seal(&mut batch);
        }
        Ok(batch.into())
    }

    fn compacted_topic(&self) -> String {
        format!("{TOPIC}-{}", self.compacted_topics)
    }

    /// Enables compaction, and waits until the topic's only closed segment has been replaced.
    fn compact(&self, client: &mut Client) -> Res<()> {
        const TOPIC_RESOURCE: i8 = 2;
        let topic = self.compacted_topic();
        let configs = vec![AlterableConfig {
            name: "cleanup.policy".into(),
            value: Some("compact".into()),
            ..Default::default()
        }];
        let resource = AlterConfigsResource {
            resource_type: TOPIC_RESOURCE,
            resource_name: (&topic).into(),
            configs,
            ..Default::default()
        };
        let request = IncrementalAlterConfigsRequest { resources: vec![resource], ..Default::default() };
        client.conn.request(1, &request, |response| response.responses[0].error_code)?;

        let deadline = Instant::now() + Duration::from_secs(300);
        while Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(100));
            let records = fetch(client, &topic, 0)?.records.and_then(Records::into_bytes).unwrap_or_default();
            if BatchHeader::parse(&records)?.record_count < BATCH_RECORDS as i32 {
                return Ok(());
            }
        }
        Err(format!("{topic} has not been compacted").into())
    }
}

impl State for SmallBatches {
    fn grow(&mut self, _: &mut Client, _: Range<usize>) -> Res<()> {
        Ok(())
    }

    fn prepare(&mut self, client: &mut Client, load: &str, size: usize) -> Res<()> {
        if load != "compact" {
            return Ok(());
        }
        self.compacted_topics += 1;
        let topic = self.compacted_topic();
        client.create_topics(&[(&topic).into()], 1, &[("segment.ms", &SEGMENT_MS.to_string())])?;
        let begun_ms = now_ms();
        for number in 0..=size {
            // The last batch is so much later that it closes the segment.
            let timestamp_ms = if number == size { begun_ms + 2 * SEGMENT_MS } else { begun_ms };
            client.conn.produce(&topic, 0, None, self.batch(number, timestamp_ms)?)?;
        }
        Ok(())
    }

    fn step(&mut self, client: &mut Client, load: &str, turn: usize, size: usize) -> Res<usize> {
        match load {
            "produce" => client.conn.produce(TOPIC, 0, None, self.batch(turn, now_ms())?).map(|_| 1),
            "compact" => self.compact(client).map(|()| size),
            _ => unknown_load(load),
        }
    }
}
