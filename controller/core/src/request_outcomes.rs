//! Deduplication of forwarded requests, so that a retry gets the response of the first attempt.
//!
//! A broker retries a client's request if the controller times out or loses its leadership. The first attempt may have
//! succeeded by then, and executing it again would fail, for example because the topic now exists. A request therefore
//! carries an ID, and the resulting metadata batch stores that ID with the response. Each controller remembers both
//! when it applies the batch, so a newly active controller knows them too.
//!
//! The memory is bounded, and a controller that started from a snapshot knows nothing from before it.
//! [`RequestOutcomes`] therefore tracks the metadata offset from which it is complete. A retry whose first attempt may
//! be older than that is not executed, and gets [`Recollection::Unknown`].

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use odradek_common::Uuid;
use odradek_metadata::Lineage;
use odradek_metadata::proto::ForwardedOutcome;

use crate::recovery::OFFSET_GAP;

/// The maximum number of request outcomes that are remembered. Retries arrive within 30 seconds.
const OUTCOMES_MAX: usize = 1_000;
/// The maximum total size of the remembered responses.
const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// The maximum size of a response that is stored in the metadata log. A longer one would double an already large entry,
/// so only the controller that executed the request can return it to a retry.
const LOGGED_RESPONSE_BYTES_MAX: usize = 256 << 10;

/// Identifies a forwarded request across all its attempts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Attempt {
    pub request_id: Uuid,
    /// Set on a retry: a metadata offset that was already applied when the request was first sent. If an earlier
    /// attempt was executed, its offset is higher.
    pub first_sent_after: Option<i64>,
}

/// What is known of the earlier attempts of a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Recollection {
    /// No earlier attempt has changed the metadata.
    Undecided,
    Decided(Bytes),
    /// An earlier attempt may have been executed, and its response is not available.
    Unknown,
}

#[derive(Clone, Debug)]
struct RequestOutcome {
    offset: i64,
    response: Option<Bytes>,
}

/// A bounded cache of the responses to recent forwarded requests, used to answer retries.
#[derive(Clone, Debug)]
pub struct RequestOutcomes {
    by_id: BTreeMap<Uuid, RequestOutcome>,
    /// The request IDs, oldest first.
    ids: VecDeque<Uuid>,
    response_bytes: usize,
    /// Every request that was decided above this metadata offset is remembered.
    complete_above: i64,
}

impl RequestOutcomes {
    /// Creates an empty cache that knows nothing about requests executed up to `offset`.
    pub fn starting_after(offset: i64) -> Self {
        Self { by_id: BTreeMap::new(), ids: VecDeque::new(), response_bytes: 0, complete_above: offset }
    }

    /// Creates the cache of a controller that starts from the snapshot at `offset`.
    ///
    /// No request was executed at the offsets that a quorum recovery skips. A request that has been waiting for the
    /// recovered controller can therefore still be executed.
    pub fn of_snapshot(offset: i64, lineage: &Lineage) -> Self {
        let before_recovery = lineage.end_of_previous_term().filter(|end| offset - end >= OFFSET_GAP);
        Self::starting_after(before_recovery.unwrap_or(offset))
    }

    /// Records the outcome stored in the applied batch at `offset`. A batch without one comes from a controller that
    /// does not store outcomes, and may have executed any request, so the cache is reset.
    pub fn replay(&mut self, forwarded: Option<ForwardedOutcome>, offset: i64) {
        match forwarded {
            None => *self = Self::starting_after(offset),
            Some(outcome) => {
                if let Ok(request_id) = <[u8; 16]>::try_from(&*outcome.request_id) {
                    self.remember(Uuid(request_id), outcome.response, offset);
                }
            }
        }
    }

    /// Remembers a request that was decided at `offset`.
    pub fn remember(&mut self, request_id: Uuid, response: Option<Bytes>, offset: i64) {
        self.response_bytes += response.as_ref().map_or(0, Bytes::len);
        if let Some(replaced) = self.by_id.insert(request_id, RequestOutcome { offset, response }) {
            self.response_bytes -= replaced.response.map_or(0, |response| response.len());
            self.ids.retain(|id| *id != request_id);
        }
        self.ids.push_back(request_id);
        assert_eq!(self.ids.len(), self.by_id.len(), "each outcome is queued once");
        while self.ids.len() > OUTCOMES_MAX || self.response_bytes > RESPONSE_BYTES_MAX {
            let Some(outcome) = self.ids.pop_front().and_then(|oldest| self.by_id.remove(&oldest)) else { break };
            self.response_bytes -= outcome.response.map_or(0, |response| response.len());
            self.complete_above = outcome.offset;
        }
    }

    pub fn recall(&self, attempt: &Attempt) -> Recollection {
        match (self.by_id.get(&attempt.request_id), attempt.first_sent_after) {
            (Some(RequestOutcome { response: Some(response), .. }), _) => Recollection::Decided(response.clone()),
            (Some(_), _) => Recollection::Unknown,
            (None, Some(offset)) if offset < self.complete_above => Recollection::Unknown,
            (None, _) => Recollection::Undecided,
        }
    }
}

/// Returns the outcome to store in a request's metadata batch. An overly long response is left out.
pub(crate) fn logged(request_id: Uuid, response: &Bytes) -> ForwardedOutcome {
    let response = (response.len() <= LOGGED_RESPONSE_BYTES_MAX).then(|| response.clone());
    ForwardedOutcome { request_id: request_id.0.to_vec().into(), response }
}
