//! Filters for the controllers' history of metadata changes, and a cache of that history for programs that read it
//! often.

use std::collections::VecDeque;

use bytes::Bytes;
use odradek_proto::admin::{Change, ChangeKind, ListChangesResponse};
use prost::Message;

/// The size limit of each of the cache's two lists (requested and automatic changes). It is somewhat more than the
/// controllers keep of each kind.
const LIST_BYTES_MAX: usize = 4 << 20;

/// Returns true if `is_named` accepts a resource that the change concerns, with its kind (`topic/orders`) or without
/// (`orders`). A user is also offered as a principal (`User:alice`).
pub fn concerns(change: &Change, is_named: impl Fn(&str) -> bool) -> bool {
    let topics = change.topics.iter().map(|topic| format!("topic/{topic}"));
    let mut resources = topics.chain(change.subjects.iter().chain([&change.resource]).cloned());
    resources.any(|resource| {
        let (kind, name) = resource.split_once('/').unwrap_or(("", &resource));
        is_named(&resource) || is_named(name) || kind == "user" && is_named(&format!("User:{name}"))
    })
}

/// Returns true for an automatic change of partitions, such as of leaders or ISRs, of which one broker restart causes
/// dozens. The balancer's reassignments do not count.
pub fn is_churn(change: &Change) -> bool {
    change.author.is_none() && change.kind() == ChangeKind::PartitionsChanged && change.resource.is_empty()
}

/// Returns the name of the authenticated user, or the client ID if there is none.
pub fn author_name<'a>(user: &'a str, client_id: &'a str) -> &'a str {
    user.strip_prefix("User:").filter(|user| *user != "ANONYMOUS").unwrap_or(client_id)
}

/// A metadata change, kept in encoded form because that takes a quarter of the memory.
#[derive(Clone, Debug)]
pub struct CachedChange {
    pub offset: i64,
    pub timestamp_ms: i64,
    encoded: Bytes,
}

impl CachedChange {
    pub fn decode(&self) -> Change {
        Change::decode(&*self.encoded).unwrap_or_default()
    }

    /// Returns false if no string in the change contains `text`. This is much cheaper than [`Self::decode`], but can
    /// give false positives.
    pub fn may_mention(&self, text: &str) -> bool {
        memchr::memmem::find(&self.encoded, text.as_bytes()).is_some()
    }

    fn bytes(&self) -> usize {
        size_of::<Self>() + self.encoded.len()
    }
}

#[derive(Clone, Debug, Default)]
struct CachedList {
    /// The oldest first.
    changes: VecDeque<CachedChange>,
    bytes: usize,
}

/// A size-limited cache of one cluster's history of metadata changes. As in the controllers, automatic changes are kept
/// in a list of their own, so they never evict changes that a user requested.
#[derive(Clone, Debug, Default)]
pub struct ChangeCache {
    requested: CachedList,
    automatic: CachedList,
    /// The next page starts after this metadata offset.
    pub last_offset: i64,
    /// Changes up to this time may be missing from the cache. 0 means that none are missing.
    pub complete_since_ms: i64,
    /// The timestamp of the newest change that the cache has received.
    newest_ms: i64,
}

impl ChangeCache {
    /// Appends a page of the changes that follow `last_offset`, and evicts the oldest changes if a list grows too
    /// large.
    pub fn append(&mut self, page: ListChangesResponse) {
        // Changes that the controllers have dropped only leave a gap if the cache has not received them yet.
        if page.complete_since_ms >= self.newest_ms {
            self.complete_since_ms = self.complete_since_ms.max(page.complete_since_ms);
        }
        self.last_offset = self.last_offset.max(page.metadata_offset);

        for change in page.changes {
            let list = if change.author.is_some() { &mut self.requested } else { &mut self.automatic };
            let Change { offset, timestamp_ms, .. } = change;
            let cached = CachedChange { offset, timestamp_ms, encoded: change.encode_to_vec().into() };
            self.newest_ms = self.newest_ms.max(timestamp_ms);
            list.bytes += cached.bytes();
            list.changes.push_back(cached);
            while list.bytes > LIST_BYTES_MAX
                && let Some(oldest) = list.changes.pop_front()
            {
                list.bytes -= oldest.bytes();
                self.complete_since_ms = self.complete_since_ms.max(oldest.timestamp_ms);
            }
        }
    }

    /// Returns all cached changes, newest first.
    pub fn newest_first(&self) -> impl Iterator<Item = &CachedChange> {
        let [mut requested, mut automatic] =
            [&self.requested, &self.automatic].map(|list| list.changes.iter().rev().peekable());
        std::iter::from_fn(move || {
            let [a, b] = [requested.peek(), automatic.peek()].map(|next| next.map(|change| change.offset));
            if a >= b { requested.next() } else { automatic.next() }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Changes with an odd offset have an author.
    fn page(offsets: impl IntoIterator<Item = i64>, bytes: usize, complete_since_ms: i64) -> ListChangesResponse {
        let change = |offset: i64| Change {
            offset,
            timestamp_ms: offset * 10,
            summary: "x".repeat(bytes),
            author: (offset % 2 == 1).then(Default::default),
            ..Default::default()
        };
        let changes: Vec<_> = offsets.into_iter().map(change).collect();
        let metadata_offset = changes.last().map_or(0, |last| last.offset);
        ListChangesResponse { changes, metadata_offset, complete_since_ms, more: false }
    }

    fn offsets(cache: &ChangeCache) -> Vec<i64> {
        cache.newest_first().map(|change| change.decode().offset).collect()
    }

    #[test]
    fn a_gap_is_reported_only_if_the_copy_lacks_changes() {
        let mut cache = ChangeCache::default();
        cache.append(page([2, 3, 4], 1, 10));
        cache.append(page([5], 1, 30));
        assert_eq!((offsets(&cache), cache.complete_since_ms, cache.last_offset), (vec![5, 4, 3, 2], 10, 5));
        cache.append(page([9], 1, 80));
        assert_eq!(cache.complete_since_ms, 80);
    }

    #[test]
    fn the_clusters_own_changes_displace_only_each_other() {
        let mut cache = ChangeCache::default();
        cache.append(page([1, 2, 4, 6], LIST_BYTES_MAX / 3, 0));
        assert_eq!((offsets(&cache), cache.complete_since_ms), (vec![6, 4, 1], 20));
    }
}
