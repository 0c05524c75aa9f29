//! Share sessions: the partitions that a member fetches from this broker, and the epoch of its next request (KIP-932).
//!
//! A session is never evicted. It ends when the member closes or reopens it, or when the connection that opened it
//! closes. No other connection can use it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use odradek_common::{ErrorCode, TopicIdPartition};

pub const SHARE_EPOCH_OPEN: i32 = 0;
pub const SHARE_EPOCH_CLOSE: i32 = -1;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ShareMemberKey {
    pub group: Arc<str>,
    pub member: Arc<str>,
}

#[derive(Debug)]
pub struct ShareSession<S> {
    connection: u64,
    next_epoch: i32,
    fetches: usize,
    /// The session's partitions. The flag is true if a partition is new or its last fetch failed, so that the next
    /// response includes it even without records.
    partitions: BTreeMap<TopicIdPartition, bool>,
    /// Per-member state of the I/O layer. It is kept when the member reopens its session.
    pub shell: S,
}

impl<S> ShareSession<S> {
    pub fn add(&mut self, partition: TopicIdPartition) {
        self.partitions.entry(partition).or_insert(true);
    }

    pub fn forget(&mut self, partition: TopicIdPartition) {
        self.partitions.remove(&partition);
    }

    pub fn on_failed(&mut self, partition: TopicIdPartition) {
        self.partitions.entry(partition).and_modify(|is_new| *is_new = true);
    }

    /// Returns the partitions to fetch, each with a flag that is true if it is new or its last fetch failed. The order
    /// rotates with every fetch, so that no partition starves.
    pub fn begin_fetch(&mut self) -> Vec<(TopicIdPartition, bool)> {
        let mut partitions: Vec<_> =
            self.partitions.iter_mut().map(|(id, is_new)| (*id, std::mem::take(is_new))).collect();
        partitions.rotate_left(self.fetches % self.partitions.len().max(1));
        self.fetches = self.fetches.wrapping_add(1);
        partitions
    }

    pub fn partition_count(&self) -> usize {
        self.partitions.len()
    }
}

#[derive(Debug)]
pub struct ShareSessions<S> {
    sessions_max: usize,
    sessions: BTreeMap<ShareMemberKey, ShareSession<S>>,
    by_connection: BTreeMap<u64, BTreeSet<ShareMemberKey>>,
}

impl<S: Default> ShareSessions<S> {
    pub fn new(sessions_max: usize) -> Self {
        Self { sessions_max, sessions: BTreeMap::new(), by_connection: BTreeMap::new() }
    }

    /// Opens a session for the member, replacing any existing one. The member keeps its acquisition locks.
    pub fn open(&mut self, key: &ShareMemberKey, connection: u64) -> Result<&mut ShareSession<S>, ErrorCode> {
        let shell = self.close(key).unwrap_or_default();
        if self.sessions.len() >= self.sessions_max {
            return Err(ErrorCode::ShareSessionLimitReached);
        }
        self.by_connection.entry(connection).or_default().insert(key.clone());
        let session = ShareSession { connection, next_epoch: 1, fetches: 0, partitions: BTreeMap::new(), shell };
        Ok(self.sessions.entry(key.clone()).or_insert(session))
    }

    /// Validates the epoch of a request that continues or closes a session, advances the epoch, and returns the
    /// session. Any reader of a group can learn its member IDs, so only the session's own connection finds it.
    pub fn resume(
        &mut self,
        key: &ShareMemberKey,
        connection: u64,
        epoch: i32,
    ) -> Result<&mut ShareSession<S>, ErrorCode> {
        if epoch == SHARE_EPOCH_OPEN {
            return Err(ErrorCode::InvalidShareSessionEpoch);
        }
        let own = self.sessions.get_mut(key).filter(|session| session.connection == connection);
        let session = own.ok_or(ErrorCode::ShareSessionNotFound)?;
        if epoch != SHARE_EPOCH_CLOSE && epoch != session.next_epoch {
            return Err(ErrorCode::InvalidShareSessionEpoch);
        }
        session.next_epoch = session.next_epoch.checked_add(1).unwrap_or(1);
        Ok(session)
    }

    pub fn close(&mut self, key: &ShareMemberKey) -> Option<S> {
        let session = self.sessions.remove(key)?;
        if let Some(keys) = self.by_connection.get_mut(&session.connection) {
            keys.remove(key);
            if keys.is_empty() {
                self.by_connection.remove(&session.connection);
            }
        }
        Some(session.shell)
    }

    pub fn get_mut(&mut self, key: &ShareMemberKey) -> Option<&mut ShareSession<S>> {
        self.sessions.get_mut(key)
    }

    pub fn opened_by(&self, connection: u64) -> BTreeSet<ShareMemberKey> {
        self.by_connection.get(&connection).cloned().unwrap_or_default()
    }

    pub fn has_group(&self, group: &Arc<str>) -> bool {
        let lowest = ShareMemberKey { group: group.clone(), member: Arc::default() };
        self.sessions.range(lowest..).next().is_some_and(|(key, _)| key.group == *group)
    }

    pub fn iter(&self) -> impl Iterator<Item = &ShareSession<S>> {
        self.sessions.values()
    }
}
