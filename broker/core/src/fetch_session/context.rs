//! One fetch request and its session. Nothing here needs the cache of all sessions.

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
    /// Requests a session, which is created with the answer.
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

/// A fetch request whose session was found.
#[derive(Clone, Debug)]
pub struct FetchContext<C: SessionCell> {
    pub(super) kind: FetchKind<C>,
    needs_listing: bool,
    /// In reading order. Without a session these are all partitions; with one, those that are read in any case.
    pub partitions: PartitionList<(SessionSlot, RequestedPartition)>,
    /// Partitions that were removed from the session.
    pub forgotten: Vec<SessionSlot>,
    /// The session's set, if there is a session already.
    pub set: Option<C::Set>,
}

impl<C: SessionCell> FetchContext<C> {
    /// The context of a full request. Only the cache can close the session that it names.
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
            let before = (session.connection, session.partitions.len());
            session.connection = request.connection;
            if session.reader != request.reader || session.is_privileged != request.is_follower {
                session.is_set_complete = false;
            }
            // Also an equal one: the next request then shares its groups, which spares their comparison.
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
            let needs_listing = before != (session.connection, session.partitions.len())
                || now.saturating_since(session.listed_at) >= LISTING_INTERVAL;
            session.epoch = next_epoch(session.epoch);
            let kind =
                FetchKind::Incremental { session_id: request.session_id, epoch: session.epoch, cell: cell.clone() };
            let partitions = session.to_read(named);
            session.is_set_complete = false;
            Ok(Self { kind, needs_listing, partitions, forgotten, set: Some(session.set.clone()) })
        })
    }

    /// Whether [`FetchSessionCache::list`](super::FetchSessionCache::list) must follow this request: the session has another size
    /// or connection, or was last listed a while ago.
    pub fn needs_listing(&self) -> bool {
        self.needs_listing
    }

    /// Decides which partitions the response includes. `facts` are those of the partitions that were read; without a session these
    /// are all of the context, in its order. `None`: the request asks for a new session, which only the cache can create.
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

    /// The session part of a response that a quota has emptied. No session is created, and the next request of an existing one
    /// reads all its partitions, as after a request without a response.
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

/// Keeps each partition once: in its first place, with the fields of its last one, as Kafka does.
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
