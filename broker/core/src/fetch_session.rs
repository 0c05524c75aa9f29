//! Incremental fetch sessions (KIP-227): a client names its partitions once and afterwards only changes, and responses
//! contain the partitions that have changed.
//!
//! [`FetchSessionCache`] is the broker's side, with Kafka's limits and order of eviction (`FetchSession.scala`);
//! [`FetchSessionClient`] in [`client`] is a follower's side. Epochs are strict: a request out of turn is refused, and
//! the client starts over. **Invariant:** the high watermark and log start that a session remembers of a partition
//! change only with a response that contains them.
//!
//! A fetch costs by the partitions that it names and by those with something new, not by the size of its session. So
//! the shell keeps a *set* for each session, which knows the partitions with something new. This module adds the
//! partitions that are read in any case: those that the request names, those whose last read failed (they have to be
//! looked up again), and all of them after a request without a response, which may have taken changes from the set.
//! All of them are read, too, when the permissions of the client may have changed, because the shell authorises only those.
//! [`ReadQueue`] is the order in which a set's partitions are read.
//!
//! Each session lives in a [`SessionCell`] of the shell. A request of an open session needs only that cell ([`FetchContext`]), and
//! the cache only now and then.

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

/// "No session", in requests and responses.
pub const SESSION_NONE: i32 = 0;
/// The epoch of a request that asks for a new session.
pub const EPOCH_INITIAL: i32 = 0;
/// The epoch of a request without a session. It closes the session that it names.
pub const EPOCH_FINAL: i32 = -1;
/// The epoch of a follower's request to end the open poll of its session, because it has partitions to add. Used only
/// between Odradek's brokers. No session is ever in this epoch, so a leader that does not know it refuses the request,
/// and neither session nor poll change.
pub const EPOCH_END_POLL: i32 = -2;

/// The known high watermark of a reader that needs no response for a higher one. It is the default of the field (KIP-1166).
pub const HIGH_WATERMARK_UNWANTED: Offset = Offset(i64::MAX);

/// Kafka's `MIN_INCREMENTAL_FETCH_SESSION_EVICTION_MS`: a session younger or more recently used than this is only
/// evicted by one that is worth more.
pub const EVICTION_AGE: Duration = Duration::from_secs(120);

/// A session that is in use updates its last use in the cache at this interval.
const LISTING_INTERVAL: Duration = Duration::from_secs(1);

/// The epoch after this one; it wraps to 1, since 0 asks for a new session.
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
    /// The topic's name where `key` has its id, if the id was known when the request came. A session keeps it: the name
    /// of a deleted topic may be that of another one by now.
    pub topic_name: Option<Arc<str>>,
    pub fetch_offset: Offset,
    /// The follower's log start; -1 from a client.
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
    /// Version 13 or later.
    pub uses_topic_ids: bool,
    /// A follower's session is privileged: clients cannot evict it while it is young.
    pub is_follower: bool,
    /// Names the connection that the request came by.
    pub connection: u64,
    pub reader: SessionReader,
    pub partitions: PartitionList<RequestedPartition>,
    pub forgotten: Vec<PartitionKey>,
}

impl SessionRequest {
    /// Whether the request names all its partitions.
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
    /// A session does not exist for other principals.
    pub principal: Arc<str>,
    /// A re-authentication may change them.
    pub groups: UserGroups,
    pub address: IpAddr,
    /// Differs after each change of the ACLs.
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

/// The shell's place for one session. Clones share it. It is empty at first, and again once the session is closed.
pub trait SessionCell: Clone + Default {
    /// The session's set.
    type Set: Clone + Default + std::fmt::Debug;

    fn with<R>(&self, work: impl FnOnce(&mut Option<Session<Self::Set>>) -> R) -> R;
}

/// The session part of a response.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SessionResponse {
    /// The error of the whole response, which then has no partitions.
    pub error: ErrorCode,
    pub session_id: i32,
    /// The partitions to include, as indexes into the facts.
    pub include: PartitionList<(usize, PartitionKey)>,
}

/// Kafka's order of worth: unprivileged before privileged, small before large.
type EvictionKey = (bool, usize, i32);

/// All sessions of a broker, at most `max.incremental.fetch.session.cache.slots`, each in a cell `C` of the shell.
#[derive(Debug)]
pub struct FetchSessionCache<C> {
    sessions_max: usize,
    sessions: HashMap<i32, ListedSession<C>>,
    by_last_use: BTreeSet<(Instant, i32)>,
    evictable_by_all: BTreeSet<EvictionKey>,
    evictable_by_privileged: BTreeSet<EvictionKey>,
    /// Clients' sessions whose connection is closed. They are evicted first.
    deserted: BTreeSet<i32>,
    partition_count: usize,
    evictions: u64,
}

/// A session with the facts by which the cache has sorted it.
#[derive(Debug)]
struct ListedSession<C> {
    cell: C,
    connection: u64,
    is_privileged: bool,
    created: Instant,
    last_used: Instant,
    size: usize,
}

impl<C: SessionCell> FetchSessionCache<C> {
    pub fn new(sessions_max: usize) -> Self {
        Self {
            sessions_max,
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

    /// Over all sessions.
    pub fn partition_count(&self) -> usize {
        self.partition_count
    }

    pub fn evictions(&self) -> u64 {
        self.evictions
    }

    pub fn cell(&self, session_id: i32) -> Option<C> {
        Some(self.sessions.get(&session_id)?.cell.clone())
    }

    /// The session's set.
    pub fn set(&self, session_id: i32) -> Option<C::Set> {
        self.sessions.get(&session_id)?.cell.with(|session| Some(session.as_ref()?.set.clone()))
    }

    /// Whether the session exists, and belongs to this principal.
    pub fn is_of(&self, session_id: i32, principal: &str) -> bool {
        let is_own = |session: &Session<C::Set>| *session.reader.principal == *principal;
        self.sessions.get(&session_id).is_some_and(|listed| listed.cell.with(|it| it.as_ref().is_some_and(is_own)))
    }

    /// A connection is closed. A follower opens a new session with its next connection, so the old one is removed; a
    /// client may come back to its session.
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

    /// As [`FetchContext::respond`], also for a request that asks for a new session.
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
        let has_room = self.sessions.len() < self.sessions_max || self.evict_for((is_privileged, size, 0), now);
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
        let listed = ListedSession { cell, connection, is_privileged, created: now, last_used: now, size: 0 };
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

    /// Makes room for a session of this worth by evicting one that is worth less, or has long been unused.
    fn evict_for(&mut self, newcomer: EvictionKey, now: Instant) -> bool {
        if let Some(id) = self.deserted.first().copied() {
            return self.evict(id);
        }
        let Some((used, id)) = self.by_last_use.first().copied() else { return false };
        if now.saturating_since(used) > EVICTION_AGE {
            return self.evict(id);
        }
        let order = if newcomer.0 { &self.evictable_by_privileged } else { &self.evictable_by_all };
        match order.first().copied() {
            Some(least) if newcomer >= least => self.evict(least.2),
            _ => false,
        }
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
        assert!(!self.sessions.is_empty() || self.partition_count == 0, "only sessions have partitions");
    }

    /// Updates the session's position in the orders of eviction, or removes it if a request has closed it.
    pub fn list(&mut self, id: i32, now: Instant) {
        let Some(session) = self.sessions.get_mut(&id) else { return };
        let found = session.cell.with(|open| {
            let open = open.as_mut()?;
            open.listed_at = now;
            Some((open.connection, open.partitions.len()))
        });
        let Some((connection, size)) = found else { return self.remove(id) };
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

        let new = (session.is_privileged, session.size, id);
        let is_old = now.saturating_since(session.created) > EVICTION_AGE;
        if !session.is_privileged || is_old {
            self.evictable_by_privileged.insert(new);
        }
        if is_old {
            self.evictable_by_all.insert(new);
        }
    }
}

#[cfg(test)]
mod tests;
