//! Decides which records that retention has taken from a group are a loss for the ledger.
//!
//! They are one if the group is in use. A group that nobody has used for long may be a throw-away one, and would keep the cluster
//! unhealthy for days. What it has missed becomes a loss only if it comes back.
//!
//! A group may skip deleted records and commit between two looks. Its commits then look as if it had read them in time. Only the
//! leader knows that it has refused a read there.

use std::collections::BTreeMap;
use std::ops::Range;

use odradek_common::unread::{ABANDONED_MS, ReadPosition};

/// For each partition.
const REFUSED_READS_MAX: usize = 16;

/// A group's place in one partition, at one look.
#[derive(Clone, Copy, Debug)]
pub struct GroupUse {
    pub position: ReadPosition,
    /// A member holds the partition.
    pub is_assigned: bool,
    /// The time since the commit. `None` if a mirror has made it.
    pub idle_ms: Option<i64>,
}

/// The last offsets before its log's start that clients have asked a leader for.
#[derive(Debug, Default)]
pub struct RefusedReads(Vec<i64>);

impl RefusedReads {
    pub fn note(&mut self, offset: i64) {
        self.0.retain(|known| *known != offset);
        if self.0.len() == REFUSED_READS_MAX {
            self.0.remove(0);
        }
        self.0.push(offset);
    }

    pub fn first_from(&self, offset: i64) -> Option<i64> {
        self.0.iter().copied().filter(|refused| *refused >= offset).min()
    }
}

/// Each group's commit at the last look, up to the end of the offsets that it was missing. `K` names a group with a partition.
#[derive(Debug)]
pub struct MissedRecords<K>(BTreeMap<K, Range<i64>>);

impl<K> Default for MissedRecords<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord + Clone> MissedRecords<K> {
    /// The group's commit at the last look, if the group and the log's start have both passed it since. Ask the leader for its first
    /// refused read from there on.
    pub fn passed_commit(&self, key: &K, group: GroupUse) -> Option<i64> {
        let earlier = self.0.get(key)?.start;
        let passed = group.position.committed?.min(group.position.log_start);
        (group.idle_ms.is_some() && earlier < passed).then_some(earlier)
    }

    /// Takes in a look at all groups, with `None` where a leader did not respond. `refused` has the leaders' answers for
    /// [`Self::passed_commit`]. Returns the losses; those that last are repeated.
    pub fn look(
        &mut self,
        groups: impl Iterator<Item = (K, Option<GroupUse>)>,
        refused: &BTreeMap<K, i64>,
    ) -> Vec<(K, Range<i64>)> {
        let mut earlier = std::mem::take(&mut self.0);
        let mut losses = Vec::new();
        for (key, group) in groups {
            let known = earlier.remove(&key);
            let Some(GroupUse { position, is_assigned, idle_ms }) = group else {
                self.0.extend(known.map(|known| (key, known)));
                continue;
            };
            let Some(committed) = position.committed else { continue };
            if let Some(known) = known.filter(|known| !known.is_empty() && committed > known.start) {
                losses.push((key.clone(), known));
            }
            if let Some(&from) = refused.get(&key) {
                let to = committed.min(position.log_start);
                if (ReadPosition { committed: Some(from), log_start: to, ..position }).lost() > 0 {
                    losses.push((key.clone(), from..to));
                }
            }
            let missed = committed..committed + position.lost();
            if !missed.is_empty() && (is_assigned || idle_ms.is_some_and(|idle_ms| idle_ms < ABANDONED_MS)) {
                losses.push((key.clone(), missed.clone()));
            }
            self.0.insert(key, missed);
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
            let losses = looks
                .into_iter()
                .flat_map(|look| missed.look([((), look)].into_iter(), &BTreeMap::new()))
                .collect::<Vec<_>>();
            assert_eq!(losses, Vec::from_iter(expected.map(|range| ((), range))), "{what}");
        }
    }

    #[test]
    fn a_group_that_passes_the_start_between_two_looks_has_lost_what_the_leader_has_refused() {
        let at = |committed, log_start| {
            let position = ReadPosition { committed: Some(committed), log_start, log_end: 200 };
            GroupUse { position, is_assigned: true, idle_ms: Some(0) }
        };
        for (what, asked, expected) in [
            ("it has read them in time", vec![], None),
            ("another reader was further behind", vec![5], None),
            ("another reader was ahead", vec![150], None),
            ("only a marker is gone", vec![99], None),
            ("it was refused", vec![5, 40, 60], Some(40..100)),
        ] {
            let mut reads = RefusedReads::default();
            asked.into_iter().for_each(|offset| reads.note(offset));
            let mut missed = MissedRecords::default();
            assert_eq!(missed.look([((), Some(at(10, 0)))].into_iter(), &BTreeMap::new()), []);
            assert_eq!(missed.passed_commit(&(), at(120, 10)), None);
            let refused = missed.passed_commit(&(), at(120, 100)).and_then(|from| reads.first_from(from));
            let refused = BTreeMap::from_iter(refused.map(|offset| ((), offset)));
            let losses = missed.look([((), Some(at(120, 100)))].into_iter(), &refused);
            assert_eq!(losses, Vec::from_iter(expected.map(|range| ((), range))), "{what}");
        }
    }
}
