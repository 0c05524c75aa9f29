//! The names of deleted topics: of those that could be restored when the broker started, and of those deleted since.
//!
//! A producer that writes to a name continues its sequence in the next topic of that name. Only such a topic lets it.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use odradek_metadata::Delta;

/// The oldest names are forgotten beyond this number, which takes 3 MiB at most.
const NAMES_MAX: usize = 10_000;

#[derive(Clone, Debug, Default)]
pub struct DeletedNames {
    names: BTreeSet<Arc<str>>,
    /// The same names, oldest first.
    order: VecDeque<Arc<str>>,
}

impl DeletedNames {
    pub fn note(&mut self, delta: &Delta) {
        let kept = delta.kept_topics.iter().filter_map(|id| Some(&delta.after.kept_topic(*id)?.topic));
        for topic in kept.chain(&delta.removed_topics) {
            if self.names.insert(topic.name.clone()) {
                self.order.push_back(topic.name.clone());
            }
            if self.order.len() > NAMES_MAX
                && let Some(oldest) = self.order.pop_front()
            {
                self.names.remove(&oldest);
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    pub fn contains(&self, name: &str) -> bool {
        self.names.contains(name)
    }
}
