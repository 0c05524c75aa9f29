//! Decides which records that retention has taken from a group are a loss for the ledger.
//!
//! They are one if the group is in use. A group that nobody has used for long may be a throw-away one, and would keep the cluster
//! unhealthy for days. What it has missed becomes a loss only if it comes back.

use std::collections::BTreeMap;
use std::ops::Range;

use odradek_common::unread::{ABANDONED_MS, ReadPosition};

/// A group's place in one partition, at one look.
#[derive(Clone, Copy, Debug)]
pub struct GroupUse {
    pub position: ReadPosition,
    /// A member holds the partition.
    pub is_assigned: bool,
    /// The time since the commit. `None` for a share group.
    pub idle_ms: Option<i64>,
}

/// The offsets that each group was missing at the last look. `K` names a group with a partition.
#[derive(Debug)]
pub struct MissedRecords<K>(BTreeMap<K, Range<i64>>);

impl<K> Default for MissedRecords<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord + Clone> MissedRecords<K> {
    /// Takes in a look at all groups, with `None` where a leader did not respond. Returns the losses; those that last are repeated.
    pub fn look(&mut self, groups: impl Iterator<Item = (K, Option<GroupUse>)>) -> Vec<(K, Range<i64>)> {
        let mut earlier = std::mem::take(&mut self.0);
        let mut losses = Vec::new();
        for (key, group) in groups {
            let known = earlier.remove(&key);
            let Some(GroupUse { position, is_assigned, idle_ms }) = group else {
                self.0.extend(known.map(|known| (key, known)));
                continue;
            };
            let Some(committed) = position.committed else { continue };
            losses.extend(known.filter(|known| committed > known.start).map(|known| (key.clone(), known)));
            if position.lost() > 0 {
                let missed = committed..position.log_start;
                if is_assigned || idle_ms.is_some_and(|idle_ms| idle_ms < ABANDONED_MS) {
                    losses.push((key.clone(), missed.clone()));
                }
                self.0.insert(key, missed);
            }
        }
        losses
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_abandoned_group_loses_records_only_if_it_returns() {
        let at = |committed, is_assigned, idle_ms| {
            let position = ReadPosition { committed: Some(committed), log_start: 100, log_end: 200 };
            Some(GroupUse { position, is_assigned, idle_ms: Some(idle_ms) })
        };
        let abandoned = at(10, false, ABANDONED_MS);
        for (what, looks, expected) in [
            ("it keeps up", vec![at(100, true, 0), at(150, true, 0)], None),
            ("it has just stopped", vec![at(10, false, 60_000)], Some(10..100)),
            ("its member is stuck", vec![at(10, true, ABANDONED_MS)], Some(10..100)),
            ("it is thrown away", vec![abandoned, abandoned], None),
            ("it returns", vec![abandoned, None, at(200, true, 0)], Some(10..100)),
        ] {
            let mut missed = MissedRecords::default();
            let losses = looks.into_iter().flat_map(|look| missed.look([((), look)].into_iter())).collect::<Vec<_>>();
            assert_eq!(losses, Vec::from_iter(expected.map(|range| ((), range))), "{what}");
        }
    }
}
