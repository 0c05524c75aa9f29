//! The error codes in one response, for Kafka's `ErrorsPerSec`.

use odradek_common::ErrorCode;
use odradek_wire::Message;

/// How often a response contains each error code. A response without errors needs no allocation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ErrorTally {
    successes: u64,
    failures: Vec<(ErrorCode, u64)>,
}

impl ErrorTally {
    /// Counts the top-level error code and those of all nested entries. A response without any error code counts as one
    /// success.
    pub fn of(response: &impl Message, version: i16) -> Self {
        let mut tally = Self::default();
        response.visit_error_codes(version, &mut |code| tally.add(code));
        tally.successes = tally.successes.max(tally.failures.is_empty().into());
        tally
    }

    pub fn add(&mut self, code: i16) {
        match code {
            0 => self.successes += 1,
            _ => self.add_failure(ErrorCode::from_code(code)),
        }
    }

    fn add_failure(&mut self, error: ErrorCode) {
        match self.failures.iter_mut().find(|(known, _)| *known == error) {
            Some((_, count)) => *count += 1,
            None => self.failures.push((error, 1)),
        }
    }

    /// Returns each error code that occurs, with its count. Successes are reported as `ErrorCode::None`.
    pub fn counts(&self) -> impl Iterator<Item = (ErrorCode, u64)> {
        let successes = (self.successes > 0).then_some((ErrorCode::None, self.successes));
        successes.into_iter().chain(self.failures.iter().copied())
    }
}

#[cfg(test)]
mod tests {
    use odradek_wire::fetch_response::{FetchResponse, FetchableTopicResponse, PartitionData};

    use super::*;

    #[test]
    fn the_codes_of_all_levels_count_as_far_as_the_version_has_them() {
        let partitions = [0, 1, 6, 1].map(|error_code| PartitionData { error_code, ..Default::default() }).into();
        let responses = vec![FetchableTopicResponse { partitions, ..Default::default() }];
        let response = FetchResponse { responses, ..Default::default() };
        let counts = |response: &FetchResponse, version| ErrorTally::of(response, version).counts().collect::<Vec<_>>();
        let range = (ErrorCode::OffsetOutOfRange, 2);
        let leader = (ErrorCode::NotLeaderOrFollower, 1);
        assert_eq!(counts(&response, 4), [(ErrorCode::None, 1), range, leader]);
        assert_eq!(counts(&response, 7), [(ErrorCode::None, 2), range, leader]);
        assert_eq!(counts(&FetchResponse::default(), 4), [(ErrorCode::None, 1)]);
    }
}
