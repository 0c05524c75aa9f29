//! Lets the readers of all topics take turns at the printer.
//!
//! A read with an end takes its topics one after another. One that follows reads them at once, so an idle topic delays no other.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use odradek_client::error::{ClientError, ErrorKind};

use super::membership::GroupMembership;
use super::printer::RecordPrinter;
use super::reader::TopicReader;

/// Output that blocks this long, as that to a pager does, can use up the timeout of another topic's fetch.
const STALL_MIN: Duration = Duration::from_secs(1);

pub struct ReaderTurns<'a> {
    pub printer: &'a mut RecordPrinter,
    pub membership: Option<&'a mut GroupMembership>,
    pub follows: bool,
    /// The remainder of `--max-messages`, for all topics together.
    pub records_left: u64,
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
        while self.records_left > 0 {
            while reads.len() < reads_max
                && let Some(reader) = waiting.pop_front()
            {
                reads.push(async move { (reader.next_unlimited().await, reader, stalls) });
            }
            let Some((found, reader, stalls_before)) = reads.next().await else { break };
            let found = match found {
                Err(error) if error.kind == ErrorKind::Unreachable && stalls != stalls_before => Some(Vec::new()),
                found => found?,
            };
            let Some(found) = found else {
                reader.progress.clear();
                continue;
            };
            let found = reader.limit_to(&mut self.records_left, found);
            if self.printer.writes_records() && found.iter().any(|fetched| !fetched.records.is_empty()) {
                reader.progress.yield_to_output();
            }
            let began = Instant::now();
            self.printer.print(reader.topic(), &found)?;
            stalls += u64::from(began.elapsed() >= STALL_MIN);
            if let Some(membership) = &mut self.membership {
                membership.note_printed(reader.topic(), &found);
                if self.records_left > 0 && !membership.is_current().await? {
                    // The other reads end by themselves, and their records are read again after the rebalance.
                    while reads.next().await.is_some() {}
                    return Ok(TurnEnd::MustRejoin);
                }
            }
            waiting.push_front(reader);
        }
        Ok(TurnEnd::Finished)
    }
}

#[derive(PartialEq, Eq)]
enum TurnEnd {
    Finished,
    /// The member's group rebalances.
    MustRejoin,
}
