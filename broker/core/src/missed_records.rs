//! Decides which offsets that were deleted before a group's commit are a loss for the ledger.
//!
//! Markers, aborted records and deletions on request are none. Only the replica that deletes them knows which those are, and only
//! until it stops, so the coordinator stores what it learns beside the commit.
//!
//! Deleted records are a loss once the group needs them: a member holds the partition and does not get past them, or the group
//! returns and skips them. Until then it may be a throw-away group, or may have left the topic for good.
//!
//! A member's commit trails what it has read. If the log's start passes the commit only briefly, or between two looks, the member may
//! have read the records in time. Only the leader knows whether it has refused a read there.

use std::collections::BTreeMap;
use std::ops::Range;

use odradek_common::unread::HarmlessDeletions;

/// For each partition.
const REFUSED_READS_MAX: usize = 16;

/// A group's place in one partition, at one look.
#[derive(Clone, Copy, Debug)]
pub struct GroupUse {
    pub committed: i64,
    /// Stored beside the commit, or else the commit itself.
    pub first_due: i64,
    pub log_start: i64,
    pub harmless: HarmlessDeletions,
    /// A member holds the partition.
    pub is_assigned: bool,
    /// A mirror has made the commit, for a group that reads in another cluster.
    pub is_mirrored: bool,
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

/// What the last look has found.
#[derive(Debug)]
struct GroupSighting {
    committed: i64,
    /// Starts at the first offset that is due, also if it is empty.
    missed: Range<i64>,
    /// No member can have read those records in time.
    is_certain: bool,
}

/// The last look at each group. `K` names a group with a partition.
#[derive(Debug)]
pub struct MissedRecords<K>(BTreeMap<K, GroupSighting>);

impl<K> Default for MissedRecords<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord + Clone> MissedRecords<K> {
    /// The offset that was due at the last look, if the group and the log's start have both passed it since. Ask the leader for its
    /// first refused read from there on.
    pub fn passed_commit(&self, key: &K, group: GroupUse) -> Option<i64> {
        let earlier = self.0.get(key)?.missed.start;
        (!group.is_mirrored && earlier < group.committed.min(group.log_start)).then_some(earlier)
    }

    /// The first offset whose deletion the group may miss, according to the last look.
    pub fn first_due(&self, key: &K) -> Option<i64> {
        self.0.get(key).map(|known| known.missed.start)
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
            let Some(group) = group else {
                self.0.extend(known.map(|known| (key, known)));
                continue;
            };
            let sighting = group.sighting(known.as_ref());
            let passed = known.filter(|known| known.is_certain && group.committed > known.missed.start);
            let passed =
                passed.filter(|known| group.harmless.first_due(known.missed.start, group.log_start) < known.missed.end);
            let skipped =
                refused.get(&key).map(|from| group.harmless.missed(*from, group.committed.min(group.log_start)));
            let held = (group.is_assigned && sighting.is_certain).then(|| sighting.missed.clone());
            let found = [passed.map(|known| known.missed), skipped, held].into_iter().flatten();
            losses.extend(found.filter(|offsets| !offsets.is_empty()).map(|offsets| (key.clone(), offsets)));
            self.0.insert(key, sighting);
        }
        losses
    }
}

impl GroupUse {
    fn sighting(self, earlier: Option<&GroupSighting>) -> GroupSighting {
        let unmoved = earlier.filter(|earlier| earlier.committed == self.committed);
        let from = unmoved.map_or(self.first_due, |earlier| earlier.missed.start.max(self.first_due));
        let missed = self.harmless.missed(from, self.log_start);
        let is_stuck = unmoved.is_some_and(|earlier| !earlier.missed.is_empty());
        let is_certain =
            !missed.is_empty() && (is_stuck || !self.is_assigned) && (self.is_assigned || !self.is_mirrored);
        GroupSighting { committed: self.committed, missed, is_certain }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In a log that starts at 100.
    fn stopped(committed: i64) -> GroupUse {
        let harmless = HarmlessDeletions::default();
        GroupUse { committed, first_due: committed, log_start: 100, harmless, is_assigned: false, is_mirrored: false }
    }

    fn running(committed: i64) -> GroupUse {
        GroupUse { is_assigned: true, ..stopped(committed) }
    }

    /// Before the last look, clients have asked the leader for the deleted offsets `asked`.
    fn losses(looks: &[Option<GroupUse>], asked: &[i64]) -> Vec<(i64, i64)> {
        let mut reads = RefusedReads::default();
        asked.iter().for_each(|offset| reads.note(*offset));
        let mut missed = MissedRecords::default();
        let mut found = Vec::new();
        for (index, look) in looks.iter().enumerate() {
            let passed = look.and_then(|group| missed.passed_commit(&(), group)).filter(|_| index + 1 == looks.len());
            let refused =
                BTreeMap::from_iter(passed.and_then(|from| reads.first_from(from)).map(|offset| ((), offset)));
            found
                .extend(missed.look([((), *look)].into_iter(), &refused).into_iter().map(|(_, it)| (it.start, it.end)));
        }
        found.dedup();
        found
    }

    #[test]
    fn deleted_records_are_a_loss_once_the_group_needs_them() {
        let mirrored = |committed| Some(GroupUse { is_mirrored: true, ..stopped(committed) });
        for (what, looks, expected) in [
            ("it keeps up", vec![Some(running(100)), Some(running(150))], None),
            ("its commit trails its reads", vec![Some(running(10)), Some(running(150))], None),
            ("its member is stuck", vec![Some(running(10)), None, Some(running(10))], Some((10, 100))),
            ("it is thrown away, or has left the topic", vec![Some(stopped(10)); 3], None),
            ("it returns", vec![Some(stopped(10)), None, Some(running(200))], Some((10, 100))),
            ("it returns, and commits nothing", vec![Some(stopped(10)), Some(running(10))], Some((10, 100))),
            ("it is rewound", vec![Some(stopped(10)), Some(stopped(5))], None),
            ("it reads in the source of a mirror", vec![mirrored(10), mirrored(10), mirrored(200)], None),
        ] {
            assert_eq!(losses(&looks, &[]), Vec::from_iter(expected), "{what}");
        }
    }

    #[test]
    fn a_harmless_deletion_stays_harmless_after_the_leader_has_forgotten_it() {
        let mut markers = HarmlessDeletions::default();
        markers.note_empty(10..100);
        let mut requested = HarmlessDeletions::default();
        requested.note_request(100);
        let told = |harmless| GroupUse { harmless, ..running(10) };
        for first in [told(markers), told(requested), GroupUse { first_due: 100, ..running(10) }] {
            // The consumer restarts, is refused at its commit, and continues at the log's start.
            let looks = [first, running(10), running(10), running(120)].map(Some);
            assert_eq!(losses(&looks, &[10]), [], "{first:?}");
            let later = Some(GroupUse { log_start: 150, ..running(10) });
            assert_eq!(losses(&[Some(first), later, later], &[]), [(100, 150)], "{first:?}");
        }
    }

    #[test]
    fn a_group_that_passes_the_start_between_two_looks_has_lost_what_the_leader_has_refused() {
        for (what, asked, expected) in [
            ("it has read them in time", vec![], None),
            ("another reader was further behind", vec![5], None),
            ("another reader was ahead", vec![150], None),
            ("only a marker is gone", vec![99], None),
            ("it was refused", vec![5, 40, 60], Some((40, 100))),
        ] {
            let looks = [GroupUse { log_start: 0, ..running(10) }, running(120)].map(Some);
            assert_eq!(losses(&looks, &asked), Vec::from_iter(expected), "{what}");
        }
    }
}
