//! Asks a broker to check segments of its replicas for corruption ([`own::CHECK_REPLICA`]).

use std::ops::Range;
use std::time::Duration;

use odradek_common::ErrorCode;
use odradek_wire::describe_log_dirs_request::{DescribableLogDirTopic, DescribeLogDirsRequest};
use odradek_wire::{RawTaggedField, own};

use super::{AttemptFailure, BrokerClient};

/// The DescribeLogDirs versions that support tagged fields.
const DESCRIBE_LOG_DIRS: (i16, i16) = (2, 4);
/// The time allowed for the check on top of the client's timeout. A busy disk may need this long for a 1 GiB segment.
const READING_TIME_MAX: Duration = Duration::from_secs(120);

/// The most segments that one request may name.
pub const CHECKS_MAX: usize = 1_000;

/// The result of checking one log segment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SegmentCheck {
    /// The first offset of the next segment. `None` after the last one.
    pub next: Option<i64>,
    pub read_bytes: u64,
    /// True if the log may have been compacted, so that offset gaps do not indicate corruption.
    pub may_be_compacted: bool,
    /// The offset ranges in which the replica is known to be corrupt, in any of its segments.
    pub corrupt: Vec<Range<i64>>,
}

impl SegmentCheck {
    /// Encodes the outcome of a check as a tagged field for the response.
    pub fn field(outcome: Result<Self, ErrorCode>) -> RawTaggedField {
        let (code, check) = outcome.map_or_else(|code| (code, Self::default()), |check| (ErrorCode::None, check));
        let head =
            [code.code().into(), check.next.unwrap_or(-1), check.read_bytes as i64, check.may_be_compacted.into()];
        let ranges = check.corrupt.into_iter().flat_map(|range| [range.start, range.end]);
        own::numbers_field(own::CHECK_REPLICA, head.into_iter().chain(ranges))
    }

    fn of(fields: &[RawTaggedField]) -> Option<Result<Self, ErrorCode>> {
        let numbers = Vec::from_iter(own::numbers(own::field(fields, own::CHECK_REPLICA)?));
        let ([code, next, read_bytes, may_be_compacted], ranges) = numbers.split_first_chunk()?;
        if *code != 0 {
            return Some(Err(i16::try_from(*code).map_or(ErrorCode::UnknownServerError, ErrorCode::from_code)));
        }
        Some(Ok(Self {
            next: (*next >= 0).then_some(*next),
            read_bytes: read_bytes.unsigned_abs(),
            may_be_compacted: *may_be_compacted != 0,
            corrupt: ranges.as_chunks::<2>().0.iter().map(|[start, end]| *start..*end).collect(),
        }))
    }
}

impl BrokerClient {
    /// Makes a broker check the segment that contains `offset`. The broker marks any corruption that it finds, and
    /// repairs it if it can. Returns `None` if the broker does not support checks, like Apache Kafka.
    pub async fn check_segment(
        &self,
        broker: i32,
        topic: &str,
        partition: i32,
        offset: i64,
    ) -> Result<Option<SegmentCheck>, AttemptFailure> {
        let mut checks = self.check_segments(broker, &[(topic, partition, offset)]).await?;
        checks.pop().unwrap_or(Ok(None)).map_err(AttemptFailure::Refused)
    }

    /// Like [`Self::check_segment`], for up to [`CHECKS_MAX`] topics, partitions and offsets. The result is in their
    /// order. It is empty if the broker checks only one segment at a time.
    pub async fn check_segments(
        &self,
        broker: i32,
        segments: &[(&str, i32, i64)],
    ) -> Result<Vec<Result<Option<SegmentCheck>, ErrorCode>>, AttemptFailure> {
        let topics = segments.iter().map(|(topic, partition, _)| DescribableLogDirTopic {
            topic: (*topic).into(),
            partitions: vec![*partition],
            ..Default::default()
        });
        let offsets = own::numbers_field(own::CHECK_REPLICA, segments.iter().map(|(_, _, offset)| *offset));
        let request = DescribeLogDirsRequest { topics: Some(topics.collect()), unknown_tagged_fields: vec![offsets] };
        let response = self.call_broker(broker, self.timeout + READING_TIME_MAX, DESCRIBE_LOG_DIRS, &request).await?;

        let each = response.results.iter().map_while(|result| SegmentCheck::of(&result.unknown_tagged_fields));
        let each = Vec::from_iter(each.map(|outcome| outcome.map(Some)));
        Ok(match SegmentCheck::of(&response.unknown_tagged_fields) {
            Some(only) if segments.len() == 1 => vec![only.map(Some)],
            None if each.is_empty() => vec![Ok(None); segments.len()],
            _ => each,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_round_trips() {
        let check = SegmentCheck { next: Some(9), read_bytes: 70, may_be_compacted: true, corrupt: vec![1..3, 5..6] };
        for outcome in [Ok(check), Ok(SegmentCheck::default()), Err(ErrorCode::NotLeaderOrFollower)] {
            assert_eq!(SegmentCheck::of(&[SegmentCheck::field(outcome.clone())]), Some(outcome));
        }
        assert_eq!(SegmentCheck::of(&[own::numbers_field(own::CHECK_REPLICA, [0])]), None);
    }
}
