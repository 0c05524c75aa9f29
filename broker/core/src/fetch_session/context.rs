//! The handling of one fetch request within its session. It needs no access to the cache of all sessions.

use std::collections::HashMap;

use odradek_common::ErrorCode;
use odradek_common::time::Instant;

use super::{
    EPOCH_FINAL, LISTING_INTERVAL, PartitionFacts, RequestedPartition, SESSION_NONE, SessionCell, SessionReader,
    SessionRequest, SessionResponse, SessionSlot, next_epoch,
};
use crate::{PartitionList, has_repeats};

#[derive(Clone, Debug)]
pub(super) enum FetchKind<C> {
    Sessionless,
    /// A full fetch that requests a session. The session is created together with the response.
    Full {
        uses_topic_ids: bool,
        is_follower: bool,
        connection: u64,
        reader: SessionReader,
    },
    Incremental {
        session_id: i32,
        /// The session's epoch after this request.
        epoch: i32,
        cell: C,
    },
}

/// A fetch request and the session that it uses or opens, if any.
#[derive(Clone, Debug)]
pub struct FetchContext<C: SessionCell> {
    pub(super) kind: FetchKind<C>,
    needs_listing: bool,
    /// The partitions to read, in order. For a full fetch, these are all requested partitions. For an incremental
    /// fetch, they are those that must be read even if they have not changed.
    pub partitions: PartitionList<(SessionSlot, RequestedPartition)>,
    /// Partitions that were removed from the session.
    pub forgotten: Vec<SessionSlot>,
    /// The session's [`SessionCell::Set`], which tracks its changed partitions. `None` unless the session already
    /// exists.
    pub set: Option<C::Set>,
}

impl<C: SessionCell> FetchContext<C> {
    /// Creates the context of a full fetch. If the request names an existing session, the cache has to close that
    /// separately.
    pub fn of_full(request: SessionRequest) -> Self {
        let SessionRequest { uses_topic_ids, is_follower, connection, reader, .. } = request;
        let kind = match request.session_epoch {
            EPOCH_FINAL => FetchKind::Sessionless,
            _ => FetchKind::Full { uses_topic_ids, is_follower, connection, reader },
        };
        let partitions = (0..).map(SessionSlot).zip(each_once(request.partitions)).collect();
        Self { kind, needs_listing: false, partitions, forgotten: Vec::new(), set: None }
    }

    /// Applies an incremental request to the session in `cell`.
    ///
    /// # Errors
    /// FETCH_SESSION_ID_NOT_FOUND, INVALID_FETCH_SESSION_EPOCH or FETCH_SESSION_TOPIC_ID_ERROR, for the whole response.
    pub fn of_session(cell: &C, request: SessionRequest, now: Instant) -> Result<Self, ErrorCode> {
        cell.with(|open| {
            let own = open.as_mut().filter(|session| session.reader.principal == request.reader.principal);
            let session = own.ok_or(ErrorCode::FetchSessionIdNotFound)?;
            if session.epoch != request.session_epoch {
                return Err(ErrorCode::InvalidFetchSessionEpoch);
            }
            if session.uses_topic_ids != request.uses_topic_ids {
                return Err(ErrorCode::FetchSessionTopicIdError);
            }

            let before = (session.connection, session.partitions.len(), session.bytes);
            session.connection = request.connection;
            if session.reader != request.reader || session.is_privileged != request.is_follower {
                session.is_set_complete = false;
            }
            // Store the reader even if it is equal. The next request then shares the same list of groups, which makes
            // the comparison cheap.
            session.reader = request.reader;

            let (named, forgotten) = session.update(each_once(request.partitions), &request.forgotten);
            if session.partitions.is_empty() {
                *open = None;
                let kind = FetchKind::Sessionless;
                return Ok(Self {
                    kind,
                    needs_listing: true,
                    partitions: PartitionList::new(),
                    forgotten: Vec::new(),
                    set: None,
                });
            }

            let needs_listing = before != (session.connection, session.partitions.len(), session.bytes)
                || now.saturating_since(session.listed_at) >= LISTING_INTERVAL;
            session.epoch = next_epoch(session.epoch);
            let kind =
                FetchKind::Incremental { session_id: request.session_id, epoch: session.epoch, cell: cell.clone() };
            let partitions = session.to_read(named);
            session.is_set_complete = false;
            Ok(Self { kind, needs_listing, partitions, forgotten, set: Some(session.set.clone()) })
        })
    }

    /// Returns true if the caller must now call [`FetchSessionCache::list`](super::FetchSessionCache::list), because
    /// the session's size or connection has changed, or its last-use time in the cache is stale.
    pub fn needs_listing(&self) -> bool {
        self.needs_listing
    }

    /// Decides which partitions the response includes. `facts` describes the partitions that were read. For a full
    /// fetch, it must cover all of `self.partitions`, in order. Returns `None` if the request opens a new session,
    /// which only the cache can create.
    pub fn respond(&self, facts: &[(SessionSlot, PartitionFacts)]) -> Option<SessionResponse> {
        match self.kind {
            FetchKind::Sessionless => Some(self.full_response(SESSION_NONE, facts.len())),
            FetchKind::Full { .. } => None,
            FetchKind::Incremental { session_id, epoch, ref cell } => Some(cell.with(|open| {
                let Some(session) = open.as_mut().filter(|session| session.epoch == epoch) else {
                    let error = ErrorCode::InvalidFetchSessionEpoch;
                    return SessionResponse { error, session_id, include: PartitionList::new() };
                };
                session.is_set_complete = true;
                let include = facts
                    .iter()
                    .enumerate()
                    .filter_map(|(at, (slot, facts))| Some((at, session.include(*slot, facts)?)));
                SessionResponse { error: ErrorCode::None, session_id, include: include.collect() }
            })),
        }
    }

    pub(super) fn full_response(&self, session_id: i32, count: usize) -> SessionResponse {
        let all = self.partitions.iter().enumerate().map(|(at, (_, requested))| (at, requested.key.clone()));
        SessionResponse { error: ErrorCode::None, session_id, include: all.take(count).collect() }
    }

    /// Returns the session fields of a response that is empty because the client is throttled. No session is created.
    /// The next request in an existing session reads all its partitions, so that no change is missed.
    pub fn respond_throttled(&self) -> SessionResponse {
        let (error, session_id) = match self.kind {
            FetchKind::Sessionless | FetchKind::Full { .. } => (ErrorCode::None, SESSION_NONE),
            FetchKind::Incremental { session_id, epoch, ref cell } => {
                let is_current = cell.with(|open| open.as_ref().is_some_and(|session| session.epoch == epoch));
                (if is_current { ErrorCode::None } else { ErrorCode::InvalidFetchSessionEpoch }, session_id)
            }
        };
        SessionResponse { error, session_id, include: PartitionList::new() }
    }
}

/// Removes duplicate partitions. As in Kafka, a partition keeps the position of its first occurrence and the fields of
/// its last.
fn each_once(partitions: PartitionList<RequestedPartition>) -> PartitionList<RequestedPartition> {
    if !has_repeats(partitions.iter().map(|partition| &partition.key)) {
        return partitions;
    }
    let mut places = HashMap::with_capacity(partitions.len());
    let mut kept: PartitionList<RequestedPartition> = PartitionList::with_capacity(partitions.len());
    for partition in partitions {
        match places.get(&partition.key).and_then(|place: &usize| kept.get_mut(*place)) {
            Some(former) => *former = partition,
            None => {
                places.insert(partition.key.clone(), kept.len());
                kept.push(partition);
            }
        }
    }
    kept
}
