//! Reads a chosen replica, as a consumer does that fetches from a follower (KIP-392).

use std::io;

use super::{Client, EARLIEST, EARLIEST_LOCAL, FetchPosition, FetchedRecord, LATEST, Leader, RequestFailure};

/// The replica id with which a follower, too, answers ListOffsets.
const DEBUGGER: i32 = -2;

/// What a consumer gets from one replica.
#[derive(Clone, Debug, Default)]
pub struct ReplicaReading {
    pub log_start: i64,
    /// The first offset on the broker's disk, at which `records` begin.
    pub local_start: i64,
    /// The high watermark, or the last stable offset.
    pub end: i64,
    pub records: Vec<FetchedRecord>,
}

impl Client {
    /// Reads the local log of one replica once, without retries. The client forgets the partition's leader.
    pub async fn read_replica(
        &mut self,
        broker: i32,
        (topic, partition): (&str, i32),
        committed_only: bool,
    ) -> Result<ReplicaReading, RequestFailure> {
        self.forget_leaders();
        self.leaders.insert(partition, Leader { broker, epoch: -1 });
        let log_end = self.list_offset(DEBUGGER, topic, partition, LATEST).await?;
        if log_end == 0 {
            return Ok(ReplicaReading::default());
        }
        let log_start = self.list_offset(DEBUGGER, topic, partition, EARLIEST).await?;
        let local_start = self.list_offset(DEBUGGER, topic, partition, EARLIEST_LOCAL).await?;
        let mut reading = ReplicaReading { log_start, local_start, end: log_end, records: Vec::new() };
        let mut from = FetchPosition { committed_only, ..FetchPosition::offset(local_start) };
        while from.offset < reading.end {
            let read = self.read(topic, partition, from).await?;
            reading.end = reading.end.min(if committed_only { read.last_stable } else { read.high_watermark });
            if read.next_offset == from.offset && from.offset < reading.end {
                return Err(io::Error::other(format!("a consumer gets no further than {}", from.offset)).into());
            }
            reading.records.extend(read.records);
            from.offset = read.next_offset;
        }
        Ok(reading)
    }
}
