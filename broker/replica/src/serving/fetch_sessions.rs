//! A broker's fetch sessions, each with its own lock.
//!
//! A connection keeps a reference to the session that it used last, so its requests need not lock the cache of all
//! sessions. They lock it to open, look up or close a session, and to update the eviction order. A request without a
//! session takes no lock.
//!
//! Lock order: the cache, then one session.

use std::sync::Arc;

use crossbeam_utils::CachePadded;
use odradek_broker_core::fetch_session::{
    FetchContext, FetchSessionCache, PartitionFacts, Session, SessionCell, SessionRequest, SessionResponse, SessionSlot,
};
use odradek_common::ErrorCode;
use odradek_common::time::Instant;
use odradek_node::World;
use parking_lot::{Mutex, MutexGuard};

use super::FetchSet;

/// A fetch session, shared by the cache and the connections that use it. It holds `None` once the session is closed.
#[derive(Clone, Debug, Default)]
pub struct SharedSession(Arc<Mutex<Option<Session<FetchSet>>>>);

impl SessionCell for SharedSession {
    type Set = FetchSet;

    fn with<R>(&self, work: impl FnOnce(&mut Option<Session<FetchSet>>) -> R) -> R {
        work(&mut self.0.lock())
    }
}

/// The fetch session state that a connection keeps from one fetch to the next.
#[derive(Default)]
pub struct HeldSession {
    /// The session that the connection used last, with its ID.
    session: Option<(i32, SharedSession)>,
    topic_name: Option<Arc<str>>,
}

impl HeldSession {
    /// Returns this connection's own copy of a topic name. Cloning the metadata's `Arc` instead would make all threads
    /// contend for its reference count.
    pub fn copy_name(&mut self, name: &str) -> Arc<str> {
        self.topic_name.take_if(|last| **last != *name);
        self.topic_name.get_or_insert_with(|| name.into()).clone()
    }
}

pub struct FetchSessions {
    cache: CachePadded<Mutex<FetchSessionCache<SharedSession>>>,
}

impl FetchSessions {
    /// `client_bytes_max` is the memory budget of all sessions except those of followers.
    pub fn new(sessions_max: usize, client_bytes_max: u64) -> Self {
        let budget = usize::try_from(client_bytes_max).unwrap_or(usize::MAX);
        Self { cache: Mutex::new(FetchSessionCache::new(sessions_max, budget)).into() }
    }

    /// Locks the cache of all sessions.
    pub fn cache(&self) -> MutexGuard<'_, FetchSessionCache<SharedSession>> {
        self.cache.lock()
    }

    /// Like [`FetchSessionCache::resolve`], but an incremental fetch in the session that the connection holds locks the
    /// cache only to update the eviction order.
    pub fn resolve(
        &self,
        held: &mut HeldSession,
        request: SessionRequest,
        now: Instant,
    ) -> Result<FetchContext<SharedSession>, ErrorCode> {
        if request.is_sessionless() {
            return Ok(FetchContext::of_full(request));
        }
        if request.is_full() {
            return self.cache().resolve(request, now);
        }

        let id = request.session_id;
        let session = match held.session.take() {
            Some((held_id, session)) if held_id == id => session,
            _ => self.cache().cell(id).ok_or(ErrorCode::FetchSessionIdNotFound)?,
        };
        let context = FetchContext::of_session(&session, request, now)?;
        held.session = Some((id, session));
        if context.needs_listing() {
            self.cache().list(id, now);
        }
        Ok(context)
    }

    /// Like [`FetchSessionCache::respond`], but locks the cache only if necessary.
    pub fn respond(
        &self,
        context: &FetchContext<SharedSession>,
        facts: &[(SessionSlot, PartitionFacts)],
        world: &World,
    ) -> SessionResponse {
        context
            .respond(facts)
            .unwrap_or_else(|| self.cache().respond(context, facts, &mut world.rng(), world.instant()))
    }
}
