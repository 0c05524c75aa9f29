//! Interleaves the readers of all topics, and passes their records to the printer.
//!
//! A bounded read handles its topics one after another. A read that follows polls them concurrently, so that an idle
//! topic does not delay the others.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use odradek_client::error::{ClientError, ErrorKind};

use super::membership::GroupMembership;
use super::printer::RecordPrinter;
use super::reader::TopicReader;

/// Printing counts as a stall if it blocks this long, as it can with a pager. A stall may cause another topic's fetch
/// to time out, and that timeout is then ignored.
const STALL_MIN: Duration = Duration::from_secs(1);

pub struct ReaderTurns<'a> {
    pub printer: &'a mut RecordPrinter,
    pub membership: Option<&'a mut GroupMembership>,
    pub follows: bool,
    /// The number of records that `--max-messages` still allows, across all topics.
    pub records_left: u64,
    /// The read ends after this long without a record. Joining a group and printing do not count.
    pub idle_timeout: Option<Duration>,
}

impl ReaderTurns<'_> {
    pub async fn print_all(mut self, readers: &mut [TopicReader]) -> Result<(), ClientError> {
        loop {
            if let Some(membership) = &mut self.membership {
                membership.join(readers).await?;
            }
            if self.print_assigned(readers).await? == TurnEnd::Finished {
                return Ok(());
            }
        }
    }

    async fn print_assigned(&mut self, readers: &mut [TopicReader]) -> Result<TurnEnd, ClientError> {
        let reads_max = if self.follows { readers.len() } else { 1 };
        let mut waiting: VecDeque<_> = readers.iter_mut().collect();
        let mut reads = FuturesUnordered::new();
        let mut stalls = 0_u64;
        let mut idle_since = Instant::now();

        while self.records_left > 0 {
            while reads.len() < reads_max
                && let Some(reader) = waiting.pop_front()
            {
                reads.push(async move { (reader.next_unlimited().await, reader, stalls) });
            }

            let next = match self.idle_timeout.map(|timeout| timeout.saturating_sub(idle_since.elapsed())) {
                Some(left) => tokio::time::timeout(left, reads.next()).await.ok().flatten(),
                None => reads.next().await,
            };
            let Some((found, reader, stalls_before)) = next else { break };
            let found = match found {
                Err(error) if error.kind == ErrorKind::Unreachable && stalls != stalls_before => Some(Vec::new()),
                found => found?,
            };
            let Some(found) = found else {
                reader.progress.clear();
                continue;
            };

            let mut found = reader.limit_to(&mut self.records_left, found);
            let has_records = found.iter().any(|fetched| !fetched.records.is_empty());
            if self.printer.writes_records() && has_records {
                reader.progress.yield_to_output();
            }
            let began = Instant::now();
            let topic = &reader.consumer.cluster.topic;
            self.printer.print(topic, &mut found, reader.decoder.as_mut()).await?;
            stalls += u64::from(began.elapsed() >= STALL_MIN);

            if let Some(membership) = &mut self.membership {
                membership.note_printed(reader.topic(), &found);
                if self.records_left > 0 && !membership.is_current().await? {
                    // Let the other fetches finish, and drop their records, which are read again after the rebalance.
                    while reads.next().await.is_some() {}
                    return Ok(TurnEnd::MustRejoin);
                }
            }
            if has_records {
                idle_since = Instant::now();
            }
            waiting.push_front(reader);
        }
        Ok(TurnEnd::Finished)
    }
}

#[derive(PartialEq, Eq)]
enum TurnEnd {
    Finished,
    /// The consumer group is rebalancing, so the member must join again.
    MustRejoin,
}
