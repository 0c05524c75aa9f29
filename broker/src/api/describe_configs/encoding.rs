//! Encodes a DescribeConfigs response for many resources within a memory budget.
//!
//! The configs of one topic take 2 KiB in a response, 10 KiB with their documentation, and more before they are encoded.
//! So each result is encoded as soon as it is built. Most topics have the same configs as others, and such results
//! share their bytes. A result that would still exceed the budget is replaced by an error.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::collections::BTreeSet;

use bytes::Bytes;
use odradek_common::ErrorCode;
use odradek_wire::describe_configs_response::{DescribeConfigsResponse, DescribeConfigsResult};
use odradek_wire::{Encoder, Message, Str};

use crate::api::counters::ErrorTally;
use crate::api::response::{Envelope, encode_around, encode_body};
use crate::api::{Part, RequestOutcome};

/// The limit for all configs of a response, including shared ones. The length of a frame must fit 31 bits.
const SENT_BYTES_MAX: usize = 1 << 30;
const TOO_LARGE: &str = "The response would take more memory than odradek.memory.request.bytes allows. Describe fewer \
                         resources or configs in one request.";

/// Returns `None` if a result cannot be encoded.
pub(super) fn encode_within(
    budget_bytes: usize,
    envelope: Envelope,
    results: impl ExactSizeIterator<Item = DescribeConfigsResult>,
) -> Option<RequestOutcome> {
    let version = envelope.version;
    let is_flexible = DescribeConfigsResponse::is_flexible(version);
    let mut parts = Vec::with_capacity(2 * results.len() + 2);
    parts.push(Part::Bytes(before_results(results.len(), is_flexible)?));

    let mut distinct = BTreeSet::<Bytes>::new();
    let mut held_bytes = 0;
    let mut sent_bytes = 0;
    let mut errors = ErrorTally::default();
    for mut result in results {
        let (mut head, mut configs) = split(&mut result, version)?;
        let is_over_budget = held_bytes + configs.len() > budget_bytes && !distinct.contains(&configs);
        if result.error_code == ErrorCode::None.code() && (is_over_budget || sent_bytes > SENT_BYTES_MAX) {
            result.error_code = ErrorCode::InvalidRequest.code();
            result.error_message = Some(Str::from_static(TOO_LARGE));
            (head, configs) = split(&mut result, version)?;
        }

        errors.add(result.error_code);
        sent_bytes += configs.len();
        parts.push(Part::Bytes(head));
        if let Some(known) = distinct.get(&configs) {
            parts.push(Part::Shared(known.clone()));
        } else {
            held_bytes += configs.len();
            distinct.insert(configs.clone());
            parts.push(Part::Bytes(configs));
        }
    }

    // The response ends with its count of tagged fields.
    parts.extend(is_flexible.then(|| Part::Bytes(Bytes::from_static(&[0]))));
    encode_around(envelope, parts, errors)
}

/// Encodes the throttle time and the length of the array of results.
fn before_results(count: usize, is_flexible: bool) -> Option<Bytes> {
    let mut start = Encoder::new();
    start.i32(0);
    if is_flexible {
        start.uvarint(u32::try_from(count + 1).ok()?);
    } else {
        start.i32(i32::try_from(count).ok()?);
    }
    start.into_bytes()
}

/// Takes the configs out of `result`, and returns its encoding in two parts.
///
/// ```text
/// | error code | error message | resource type | resource name | configs | tagged fields |
/// |<---------------------- the first ------------------------->|<----- the second ------>|
/// ```
fn split(result: &mut DescribeConfigsResult, version: i16) -> Option<(Bytes, Bytes)> {
    // The sizes of what precedes a single result, of what follows it, and of the second part without any config.
    let (before, after, empty) = if DescribeConfigsResponse::is_flexible(version) { (5, 1, 2) } else { (8, 0, 4) };
    let configs = std::mem::take(&mut result.configs);
    let bare = alone(result.clone(), version)?;
    let whole = alone(DescribeConfigsResult { configs, ..result.clone() }, version)?;

    // Slices would keep the spare capacity of the encoder's buffer.
    let middle = bare.len().checked_sub(empty + after)?;
    let first = Bytes::copy_from_slice(whole.get(before..middle)?);
    let second = Bytes::copy_from_slice(whole.get(middle..whole.len() - after)?);
    Some((first, second))
}

fn alone(result: DescribeConfigsResult, version: i16) -> Option<Bytes> {
    encode_body(&DescribeConfigsResponse { results: vec![result], ..Default::default() }, version)
}

#[cfg(test)]
mod tests {
    use odradek_wire::ApiKey;
    use odradek_wire::describe_configs_response::DescribeConfigsResourceResult;
    use odradek_wire::frame::{LENGTH_BYTES, ResponseFrame};

    use super::*;

    const BUDGET_BYTES: usize = 25_000;

    /// A topic whose one config takes 10,000 bytes.
    fn topic(number: usize, letter: &str) -> DescribeConfigsResult {
        let config = DescribeConfigsResourceResult { value: Some(letter.repeat(10_000).into()), ..Default::default() };
        DescribeConfigsResult {
            resource_name: format!("t{number}").into(),
            configs: vec![config],
            ..Default::default()
        }
    }

    /// Returns the results as a client receives them, and the memory that the response holds.
    fn sent(results: &[DescribeConfigsResult], version: i16) -> (Vec<DescribeConfigsResult>, usize) {
        let envelope = Envelope { api_key: ApiKey::DescribeConfigs, version, correlation_id: 7 };
        let outcome = encode_within(BUDGET_BYTES, envelope, results.iter().cloned()).expect("encoded");
        let RequestOutcome::Send(response) = &outcome else { panic!("no response") };
        let frame: Vec<u8> = response.parts.iter().filter_map(Part::as_bytes).flatten().copied().collect();
        let frame = ResponseFrame::parse(Bytes::from(frame).slice(LENGTH_BYTES..), envelope.api_key, version);
        let decoded: DescribeConfigsResponse = frame.expect("a header").decode(version).expect("a body");
        (decoded.results, outcome.bytes())
    }

    #[test]
    fn equal_configs_are_held_once() {
        let mut results = Vec::from_iter((0..200).map(|number| topic(number, if number % 2 == 0 { "a" } else { "b" })));
        results.push(DescribeConfigsResult { error_code: 3, ..Default::default() });
        for version in 1..=4 {
            let (received, held_bytes) = sent(&results, version);
            assert!(received == results, "version {version}");
            assert!(held_bytes < BUDGET_BYTES, "{held_bytes}");
        }
    }

    #[test]
    fn only_the_results_that_exceed_the_budget_are_refused() {
        let results =
            Vec::from_iter(["a", "b", "c", "a"].into_iter().enumerate().map(|(number, letter)| topic(number, letter)));
        let (received, _) = sent(&results, 4);
        let outcomes = received.iter().map(|one| (one.resource_name.as_str(), one.error_code, one.configs.len()));
        let refused = ErrorCode::InvalidRequest.code();
        assert_eq!(Vec::from_iter(outcomes), [("t0", 0, 1), ("t1", 0, 1), ("t2", refused, 0), ("t3", 0, 1)]);
        assert_eq!(received.get(2).and_then(|one| one.error_message.as_deref()), Some(TOO_LARGE));
    }
}
