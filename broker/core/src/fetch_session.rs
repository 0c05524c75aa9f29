//! Incremental fetch sessions (KIP-227): a client lists its partitions once and afterwards sends only changes, and
//! responses contain only the partitions that have changed.
//!
//! [`FetchSessionCache`] is the broker's side, with Kafka's limits and eviction order (`FetchSession.scala`).
//! [`FetchSessionClient`] in [`client`] is a follower's side. A request with an unexpected session epoch is refused,
//! and the client starts a new session. **Invariant:** a session's copy of a partition's high watermark and log start
//! offset changes only with a response that contains them.
//!
//! The cost of a fetch depends on the partitions that it lists and those that have changed, not on the size of its
//! session. For this, the I/O layer keeps a *set* for each session, which tracks the changed partitions. This module
//! adds the partitions that must be read in any case:
//! - those that the request lists;
//! - those whose last read failed, because they have to be looked up again;
//! - all of them in the first incremental request, and after a request that was throttled or got no response, because
//!   it may have consumed changes from the set;
//! - all of them if the client's permissions may have changed, so that each is authorised again.
//!
//! [`ReadQueue`] is the order in which a set's partitions are read.
//!
//! Each session is stored in its own [`SessionCell`]. A request in an open session needs only that cell
//! ([`FetchContext`]), and accesses the shared cache only occasionally.

mod client;
mod context;
mod read_queue;
mod session;

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use odradek_common::rng::Rng;
use odradek_common::security::UserGroups;
use odradek_common::time::Instant;
use odradek_common::{ErrorCode, LeaderEpoch, Offset, Uuid};

use crate::PartitionList;
pub use client::{ClientPartition, ClientRequest, FetchSessionClient};
pub use context::FetchContext;
use context::FetchKind;
pub use read_queue::{ReadQueue, SessionSlot, SlotList};
pub use session::Session;

/// The session ID that means "no session", in requests and responses.
pub const SESSION_NONE: i32 = 0;
/// The session epoch of a request that opens a new session.
pub const EPOCH_INITIAL: i32 = 0;
/// The epoch of a request without a session. It closes the session that it names.
pub const EPOCH_FINAL: i32 = -1;
/// A special session epoch with which a follower ends its session's pending long poll, because it has partitions to
/// add. It is used only between Odradek brokers. No session ever has this epoch, so a leader that does not support it
/// refuses the request, and neither the session nor the poll is affected.
pub const EPOCH_END_POLL: i32 = -2;

/// The `HighWatermark` field of a fetcher that does not need a response when the high watermark advances. This is the
/// field's default (KIP-1166).
pub const HIGH_WATERMARK_UNWANTED: Offset = Offset(i64::MAX);

/// Kafka's `MIN_INCREMENTAL_FETCH_SESSION_EVICTION_MS`. Any new session can evict a session that has been idle for this
/// long, or whose connection is closed. An active session that is older than this can be evicted by a more valuable
/// one, and a younger client session only by a follower's.
pub const EVICTION_AGE: Duration = Duration::from_secs(120);

/// How often an active session updates its last-use time in the cache.
const LISTING_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the next session epoch. It wraps around to 1, because 0 requests a new session.
pub fn next_epoch(epoch: i32) -> i32 {
    match epoch {
        i32::MAX => 1,
        epoch if epoch < 0 => EPOCH_FINAL,
        epoch => epoch + 1,
    }
}

/// A topic as a fetch request names it: by id from version 13, by name before.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum TopicKey {
    Id(Uuid),
    Name(Arc<str>),
}

/// A partition of a session.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct PartitionKey {
    pub topic: TopicKey,
    pub partition: i32,
}

/// One partition of a fetch request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RequestedPartition {
    pub key: PartitionKey,
    /// If `key` has a topic ID, the name that the ID resolved to when the request arrived. It is `None` for an unknown
    /// ID and with [`EPOCH_FINAL`]. The session stores it, because the name of a deleted topic may since have been
    /// reused.
    pub topic_name: Option<Arc<str>>,
    pub fetch_offset: Offset,
    /// The follower's log start offset, or -1 for a consumer.
    pub log_start: Offset,
    pub current_leader_epoch: LeaderEpoch,
    pub last_fetched_epoch: LeaderEpoch,
    /// The high watermark that a follower knows, or [`HIGH_WATERMARK_UNWANTED`].
    pub known_high_watermark: Offset,
    pub bytes_max: i32,
}

/// The session part of a fetch request.
#[derive(Clone, Debug)]
pub struct SessionRequest {
    pub session_id: i32,
    pub session_epoch: i32,
    /// True for Fetch version 13 or later.
    pub uses_topic_ids: bool,
    /// A follower's session is privileged: a client's session can evict it only after it has been idle for
    /// [`EVICTION_AGE`].
    pub is_follower: bool,
    /// Identifies the connection on which the request arrived.
    pub connection: u64,
    pub reader: SessionReader,
    pub partitions: PartitionList<RequestedPartition>,
    pub forgotten: Vec<PartitionKey>,
}

impl SessionRequest {
    /// Returns true for a full fetch, which lists all its partitions.
    pub fn is_full(&self) -> bool {
        self.session_epoch == EPOCH_INITIAL || self.session_epoch == EPOCH_FINAL
    }

    /// Whether the request neither uses, opens nor closes a session.
    pub fn is_sessionless(&self) -> bool {
        self.session_epoch == EPOCH_FINAL && self.session_id == SESSION_NONE
    }
}

/// The facts on which the permissions of a request depend.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SessionReader {
    /// The principal that owns the session. To other principals, the session appears not to exist.
    pub principal: Arc<str>,
    /// The user's groups, which may change on re-authentication.
    pub groups: UserGroups,
    pub address: IpAddr,
    /// A counter that changes whenever the ACLs change.
    pub acl_changes: u64,
}

/// The facts that decide whether an incremental response includes a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PartitionFacts {
    pub error: ErrorCode,
    pub has_records: bool,
    pub high_watermark: Offset,
    pub log_start: Offset,
    pub has_diverging_epoch: bool,
    pub has_preferred_replica: bool,
}

/// Shared storage for one session, implemented by the I/O layer. Clones refer to the same session. The cell is empty at
/// first, and again once the session is closed.
pub trait SessionCell: Clone + Default {
    /// The I/O layer's per-session state, which tracks the partitions that have changed.
    type Set: Clone + Default + std::fmt::Debug;

    fn with<R>(&self, work: impl FnOnce(&mut Option<Session<Self::Set>>) -> R) -> R;
}

/// The session part of a response.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SessionResponse {
    /// The top-level error. If it is set, the response has no partitions.
    pub error: ErrorCode,
    pub session_id: i32,
    /// The partitions to include in the response, each with its index in the list of [`PartitionFacts`].
    pub include: PartitionList<(usize, PartitionKey)>,
}

/// `(is_privileged, size, session ID)`. As in Kafka, clients' sessions are evicted before followers', and small ones
/// before large ones.
type EvictionKey = (bool, usize, i32);

/// A broker's fetch sessions, at most `max.incremental.fetch.session.cache.slots`. Each is stored in a [`SessionCell`]
/// of type `C`.
///
/// Unlike in Kafka, clients' sessions also share a memory budget, because a session may name any number of partitions,
/// even ones that do not exist. A client that finds no room fetches without a session.
#[derive(Debug)]
pub struct FetchSessionCache<C> {
    sessions_max: usize,
    /// The memory of all clients' sessions. Invariant: at most `client_bytes_max`.
    client_bytes: usize,
    client_bytes_max: usize,
    sessions: HashMap<i32, ListedSession<C>>,
    by_last_use: BTreeSet<(Instant, i32)>,
    evictable_by_all: BTreeSet<EvictionKey>,
    evictable_by_privileged: BTreeSet<EvictionKey>,
    /// Clients' sessions whose connection is closed. They are evicted first.
    deserted: BTreeSet<i32>,
    partition_count: usize,
    evictions: u64,
}

/// A cache entry: a session's cell, and the values under which the eviction orders list it.
#[derive(Debug)]
struct ListedSession<C> {
    cell: C,
    connection: u64,
    is_privileged: bool,
    created: Instant,
    last_used: Instant,
    size: usize,
    /// The session's part of `client_bytes`, which is 0 for a follower's.
    client_bytes: usize,
}

impl<C: SessionCell> FetchSessionCache<C> {
    pub fn new(sessions_max: usize, client_bytes_max: usize) -> Self {
        Self {
            sessions_max,
            client_bytes: 0,
            client_bytes_max,
            sessions: HashMap::new(),
            by_last_use: BTreeSet::new(),
            evictable_by_all: BTreeSet::new(),
            evictable_by_privileged: BTreeSet::new(),
            deserted: BTreeSet::new(),
            partition_count: 0,
            evictions: 0,
        }
    }

    pub fn len(&self) -> usize {
        self.sessions.len()
    }

    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    /// Returns the total number of partitions in all sessions.
    pub fn partition_count(&self) -> usize {
        self.partition_count
    }

    pub fn evictions(&self) -> u64 {
        self.evictions
    }

    pub fn cell(&self, session_id: i32) -> Option<C> {
        Some(self.sessions.get(&session_id)?.cell.clone())
    }

    /// Returns the session's [`SessionCell::Set`], or `None` if the session does not exist.
    pub fn set(&self, session_id: i32) -> Option<C::Set> {
        self.sessions.get(&session_id)?.cell.with(|session| Some(session.as_ref()?.set.clone()))
    }

    /// Whether the session exists, and belongs to this principal.
    pub fn is_of(&self, session_id: i32, principal: &str) -> bool {
        let is_own = |session: &Session<C::Set>| *session.reader.principal == *principal;
        self.sessions.get(&session_id).is_some_and(|listed| listed.cell.with(|it| it.as_ref().is_some_and(is_own)))
    }

    /// Handles a closed connection. A follower's session is removed, because the follower opens a new one when it
    /// reconnects. A client may resume its session, so that is only marked to be evicted first.
    pub fn on_disconnect(&mut self, connection: u64) {
        let sessions = self.by_last_use.iter().filter_map(|(_, id)| Some((*id, self.sessions.get(id)?)));
        let left = sessions.filter(|(_, session)| session.connection == connection);
        let left: Vec<(i32, bool)> = left.map(|(id, session)| (id, session.is_privileged)).collect();
        for (id, is_privileged) in left {
            if is_privileged {
                self.remove(id);
            } else {
                self.deserted.insert(id);
            }
        }
    }

    /// Resolves the session of a request.
    ///
    /// # Errors
    /// FETCH_SESSION_ID_NOT_FOUND, INVALID_FETCH_SESSION_EPOCH or FETCH_SESSION_TOPIC_ID_ERROR, for the whole response.
    pub fn resolve(&mut self, request: SessionRequest, now: Instant) -> Result<FetchContext<C>, ErrorCode> {
        let id = request.session_id;
        if request.is_full() {
            // A full request closes the session that it names.
            if self.is_of(id, &request.reader.principal) {
                self.remove(id);
            }
            return Ok(FetchContext::of_full(request));
        }

        let cell = self.cell(id).ok_or(ErrorCode::FetchSessionIdNotFound)?;
        let context = FetchContext::of_session(&cell, request, now)?;
        if context.needs_listing() {
            self.list(id, now);
        }
        Ok(context)
    }

    /// Builds the response like [`FetchContext::respond`], and also creates the session if the request opens one.
    pub fn respond(
        &mut self,
        context: &FetchContext<C>,
        facts: &[(SessionSlot, PartitionFacts)],
        rng: &mut dyn Rng,
        now: Instant,
    ) -> SessionResponse {
        context.respond(facts).unwrap_or_else(|| {
            let session_id = self.create(context, facts, rng, now);
            context.full_response(session_id, facts.len())
        })
    }

    fn create(
        &mut self,
        context: &FetchContext<C>,
        facts: &[(SessionSlot, PartitionFacts)],
        rng: &mut dyn Rng,
        now: Instant,
    ) -> i32 {
        let FetchKind::Full { uses_topic_ids, is_follower: is_privileged, connection, ref reader } = context.kind
        else {
            return SESSION_NONE;
        };

        let size = context.partitions.len();
        let bytes: usize = context.partitions.iter().map(|(_, requested)| session::bytes_of(&requested.key)).sum();
        let has_room = (is_privileged || self.free_client_bytes(bytes, now))
            && (self.sessions.len() < self.sessions_max || self.evict_for((is_privileged, size, 0), now));
        if !has_room {
            return SESSION_NONE;
        }

        let mut session = Session::new(is_privileged, uses_topic_ids, connection, reader.clone(), now);
        for ((_, requested), (_, facts)) in context.partitions.iter().zip(facts) {
            // As in an incremental response: a partition with an error is included again when it has recovered.
            let high_watermark = if facts.error.is_error() { Offset::NONE } else { facts.high_watermark };
            if !session.slots.contains_key(&requested.key) {
                session.put(requested.clone(), high_watermark, facts.log_start);
            }
        }

        let cell = C::default();
        cell.with(|empty| *empty = Some(session));
        let id = self.unused_id(rng);
        self.by_last_use.insert((now, id));
        let listed =
            ListedSession { cell, connection, is_privileged, created: now, last_used: now, size: 0, client_bytes: 0 };
        self.sessions.insert(id, listed);
        assert!(self.sessions.len() <= self.sessions_max, "the cache keeps to its slots");
        self.list(id, now);
        id
    }

    fn unused_id(&self, rng: &mut dyn Rng) -> i32 {
        loop {
            let id = 1 + i32::try_from(rng.below(i32::MAX as u64)).unwrap_or(0);
            if id > SESSION_NONE && !self.sessions.contains_key(&id) {
                return id;
            }
        }
    }

    /// Tries to make room for `newcomer` by evicting a session that is disconnected, has long been idle, or is less
    /// valuable. Returns true if it evicted one.
    fn evict_for(&mut self, newcomer: EvictionKey, now: Instant) -> bool {
        if let Some(id) = self.abandoned(now) {
            return self.evict(id);
        }
        let order = if newcomer.0 { &self.evictable_by_privileged } else { &self.evictable_by_all };
        match order.first().copied() {
            Some(least) if newcomer >= least => self.evict(least.2),
            _ => false,
        }
    }

    /// Evicts abandoned sessions until clients' sessions can grow by `bytes`. Returns false if that is not possible.
    fn free_client_bytes(&mut self, bytes: usize, now: Instant) -> bool {
        let Some(allowed) = self.client_bytes_max.checked_sub(bytes) else { return false };
        while self.client_bytes > allowed {
            let Some(id) = self.abandoned(now) else { return false };
            self.evict(id);
        }
        true
    }

    /// Returns a session that is disconnected or has long been idle.
    fn abandoned(&self, now: Instant) -> Option<i32> {
        let idle = self.by_last_use.first().filter(|(used, _)| now.saturating_since(*used) > EVICTION_AGE);
        self.deserted.first().copied().or(idle.map(|(_, id)| *id))
    }

    fn evict(&mut self, id: i32) -> bool {
        assert!(self.sessions.contains_key(&id), "the orders of eviction list only sessions that exist");
        self.evictions += 1;
        self.remove(id);
        true
    }

    fn remove(&mut self, id: i32) {
        let Some(session) = self.sessions.remove(&id) else { return };
        // Connections may still hold the cell. They must neither use the session nor keep its partitions.
        drop(session.cell.with(Option::take));
        self.deserted.remove(&id);
        assert!(self.by_last_use.remove(&(session.last_used, id)), "each session is listed by its last use");
        let key = (session.is_privileged, session.size, id);
        self.evictable_by_all.remove(&key);
        self.evictable_by_privileged.remove(&key);
        self.partition_count -= session.size;
        self.client_bytes -= session.client_bytes;
        assert!(!self.sessions.is_empty() || self.partition_count == 0, "only sessions have partitions");
    }

    /// Updates the session's position in the eviction orders, or removes it from the cache if a request has closed it or
    /// has enlarged it beyond the budget.
    pub fn list(&mut self, id: i32, now: Instant) {
        let Some(session) = self.sessions.get_mut(&id) else { return };
        let found = session.cell.with(|open| {
            let open = open.as_mut()?;
            open.listed_at = now;
            Some((open.connection, open.partitions.len(), open.bytes))
        });
        let Some((connection, size, bytes)) = found else { return self.remove(id) };

        session.connection = connection;
        self.deserted.remove(&id);
        assert!(self.by_last_use.remove(&(session.last_used, id)), "each session is listed by its last use");
        session.last_used = now;
        self.by_last_use.insert((now, id));

        let old = (session.is_privileged, session.size, id);
        self.evictable_by_all.remove(&old);
        self.evictable_by_privileged.remove(&old);
        self.partition_count -= session.size;
        session.size = size;
        self.partition_count += session.size;
        if !session.is_privileged {
            self.client_bytes = self.client_bytes - session.client_bytes + bytes;
            session.client_bytes = bytes;
        }

        let new = (session.is_privileged, session.size, id);
        let is_old = now.saturating_since(session.created) > EVICTION_AGE;
        if !session.is_privileged || is_old {
            self.evictable_by_privileged.insert(new);
        }
        if is_old {
            self.evictable_by_all.insert(new);
        }

        if !self.free_client_bytes(0, now) {
            self.evict(id);
        }
    }
}

#[cfg(test)]
mod tests;
