//! The decisions of tiered storage that destroy something, or that find out that something is gone. Each takes what the shell has just
//! read from the store or heard from the replicas.
//!
//! **Invariant:** a head says what should be in the store, and never that it is there.

use std::ops::Range;
use std::time::Duration;

use odradek_common::Offset;
use odradek_common::remote::RemoteHead;
use odradek_common::remote::keys::{BackupHorizon, BackupKey};

/// A failed upload is an alarm when its segment has waited for this long.
const FAILURE_GRACE: Duration = Duration::from_secs(5);

/// Whether a cluster may change its store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimStanding {
    Held,
    /// The store is another one, has lost its mount, or was taken over.
    Missing,
    /// The cluster was put back to a state before this backup. The store may have the only copy of all that came later.
    Outdated(BackupKey),
}

pub fn claim_standing(has_claim: bool, backups: &[BackupKey], horizon: BackupHorizon) -> ClaimStanding {
    match backups.iter().filter(|backup| backup.is_beyond(horizon)).max() {
        _ if !has_claim => ClaimStanding::Missing,
        Some(newest) => ClaimStanding::Outdated(*newest),
        None => ClaimStanding::Held,
    }
}

/// Whether a store with these backups is a copy that the cluster has left. `horizon` was read before they were listed. The backup before
/// the reserved one has been written.
pub fn is_stale_copy(backups: &[BackupKey], horizon: BackupHorizon) -> bool {
    backups.iter().map(|backup| backup.sequence).max().unwrap_or(0).saturating_add(1) < horizon.sequence
}

/// The parts of `wanted` that none of the `stored` ranges has. Those ascend.
pub fn missing(wanted: Range<Offset>, stored: impl IntoIterator<Item = Range<Offset>>) -> Vec<Range<Offset>> {
    let mut missing = Vec::new();
    let mut from = wanted.start;
    for range in stored {
        missing.push(from..range.start.min(wanted.end));
        from = from.max(range.end);
    }
    missing.push(from..wanted.end);
    missing.retain(|range| !range.is_empty());
    missing
}

/// The offset up to which a replica may give up the local records `wanted`.
pub fn stored_end(wanted: Range<Offset>, stored: impl IntoIterator<Item = Range<Offset>>) -> Offset {
    missing(wanted.clone(), stored).first().map_or(wanted.end, |first| first.start)
}

/// What a leader does about the records that its head promises and the store lacks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RepairPlan {
    /// Its log has them.
    pub uploads: Vec<Range<Offset>>,
    /// They enter the ledger. Their readers wait, because the objects may come back.
    pub lost: Vec<Range<Offset>>,
}

pub fn plan_repair(missing: &[Range<Offset>], local_start: Offset) -> RepairPlan {
    let uploads = missing.iter().map(|range| range.start.max(local_start)..range.end);
    let lost = missing.iter().map(|range| range.start..range.end.min(local_start));
    RepairPlan {
        uploads: uploads.filter(|range| !range.is_empty()).collect(),
        lost: lost.filter(|range| !range.is_empty()).collect(),
    }
}

/// An object of a partition that its head does not reach.
#[derive(Clone, Debug)]
pub struct OrphanFacts {
    /// `None`: it is of a cluster that was taken over, and nobody commits it.
    pub generation: Option<u32>,
    /// The records that it may have. Empty for a manifest or a page.
    pub offsets: Range<Offset>,
}

/// Whether a sweep deletes an orphan. The leader has fenced the commits of the generation after `head`. Later generations are those of
/// a successor, or of metadata that a recovery has given up.
pub fn is_garbage(orphan: &OrphanFacts, head: &RemoteHead, lost: &[Range<Offset>]) -> bool {
    let may_be_last_copy = lost.iter().any(|lost| lost.start < orphan.offsets.end && orphan.offsets.start < lost.end);
    !may_be_last_copy && orphan.generation.is_none_or(|generation| generation <= head.generation + 1)
}

/// The replicas of a partition whose topic has given up the store.
#[derive(Clone, Copy, Debug)]
pub struct SwitchOffFacts<'a> {
    pub leader_start: Offset,
    /// The first local offset of each follower. `None`: it has not fetched from this leader.
    pub follower_starts: &'a [Option<Offset>],
    /// The topic has a shorter local retention. The store keeps no record for longer than that.
    pub has_local_retention: bool,
    /// `follower.fetch.last.tiered.offset.enable`: a replica may never have had the uploaded records.
    pub skips_uploaded: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SwitchOff {
    /// Every replica has the records from this offset on. The store gives up all of its own.
    Complete(Offset),
    /// Some replica lacks records from this offset on, which the disks were to keep. The store keeps them.
    Wait(Offset),
}

pub fn switch_off(head: &RemoteHead, facts: SwitchOffFacts<'_>) -> SwitchOff {
    let known = facts.follower_starts.iter().flatten().copied();
    let latest = known.clone().fold(facts.leader_start, Offset::max).max(head.start);
    if head.is_empty() {
        return SwitchOff::Complete(facts.leader_start.max(head.start));
    }
    if facts.follower_starts.contains(&None) {
        return SwitchOff::Wait(head.start);
    }
    // A replica that has all records shows that no local retention has made the leader start later.
    let earliest = known.fold(facts.leader_start, Offset::min);
    let first = if facts.skips_uploaded {
        // The last replica that had the records may have moved away.
        head.start
    } else if facts.has_local_retention || earliest <= head.start {
        earliest
    } else {
        facts.leader_start
    };
    let start = first.max(head.start);
    if latest <= start || start >= head.end { SwitchOff::Complete(start) } else { SwitchOff::Wait(start) }
}

/// Whether the oldest closed segment that the store lacks is an alarm. A request that succeeds proves nothing: a store may take
/// small writes and refuse parts.
pub fn is_stalled(waited: Duration, has_failed: bool, wait_max: Duration) -> bool {
    (has_failed && waited >= FAILURE_GRACE) || waited >= wait_max
}

#[cfg(test)]
mod tests {
    use odradek_common::remote::RemoteObjectId;
    use odradek_common::{LeaderEpoch, Uuid};

    use super::*;

    fn ranges<const N: usize>(pairs: [(i64, i64); N]) -> Vec<Range<Offset>> {
        pairs.map(|(start, end)| Offset(start)..Offset(end)).into()
    }

    fn head() -> RemoteHead {
        let id = RemoteObjectId { incarnation: Uuid::ONE, generation: 4, leader_epoch: LeaderEpoch(0), random: 0 };
        RemoteHead { end: Offset(500), manifest: Some(id), ..RemoteHead::empty(4, Offset(0)) }
    }

    #[test]
    fn a_replica_keeps_all_from_the_first_missing_object_on() {
        let stored = ranges([(0, 10), (20, 30), (30, 50)]);
        assert_eq!(missing(Offset(5)..Offset(60), stored.clone()), ranges([(10, 20), (50, 60)]));
        assert_eq!(stored_end(Offset(5)..Offset(40), stored.clone()), Offset(10));
        assert_eq!(stored_end(Offset(20)..Offset(40), stored), Offset(40));
        let plan = plan_repair(&ranges([(10, 20), (50, 60)]), Offset(15));
        assert_eq!(plan, RepairPlan { uploads: ranges([(15, 20), (50, 60)]), lost: ranges([(10, 15)]) });
    }

    #[test]
    fn a_backup_beyond_the_metadata_ends_the_claim() {
        let backup = BackupKey { incarnation: Uuid::ONE, sequence: 7, metadata_offset: 100, random: 0 };
        let check =
            |sequence, metadata_offset| claim_standing(true, &[backup], BackupHorizon { sequence, metadata_offset });
        assert_eq!([check(7, 100), check(8, 200), check(0, 100)], [ClaimStanding::Held; 3]);
        // The offset of a cluster that was put back grows again.
        assert_eq!([check(6, 200), check(0, 99)], [ClaimStanding::Outdated(backup); 2]);
        let is_stale = |sequence| is_stale_copy(&[backup], BackupHorizon { sequence, metadata_offset: 100 });
        assert_eq!([0, 7, 8, 9].map(is_stale), [false, false, false, true]);
    }

    #[test]
    fn a_switch_off_takes_no_record_that_the_disks_were_to_keep() {
        use SwitchOff::{Complete, Wait};
        for (leader, followers, has_local_retention, skips_uploaded, expected) in [
            (0, [Some(0), Some(0)], false, false, Complete(Offset(0))),
            (0, [Some(0), Some(500)], false, false, Wait(Offset(0))),
            (0, [Some(0), None], false, false, Wait(Offset(0))),
            (500, [Some(0), Some(0)], false, false, Wait(Offset(0))),
            (500, [Some(300), Some(300)], true, false, Wait(Offset(300))),
            (500, [Some(500), Some(500)], true, true, Wait(Offset(0))),
            (300, [Some(300), Some(500)], true, false, Wait(Offset(300))),
            (0, [Some(0), Some(500)], true, false, Wait(Offset(0))),
            (500, [Some(500), Some(500)], false, true, Wait(Offset(0))),
            (0, [Some(0), Some(0)], false, true, Complete(Offset(0))),
            (500, [Some(500), Some(500)], true, false, Complete(Offset(500))),
            (500, [Some(400), Some(400)], false, false, Complete(Offset(500))),
        ] {
            let follower_starts = &followers.map(|start| start.map(Offset));
            let facts =
                SwitchOffFacts { leader_start: Offset(leader), follower_starts, has_local_retention, skips_uploaded };
            assert_eq!(switch_off(&head(), facts), expected, "{facts:?}");
        }
    }

    #[test]
    fn an_upload_is_judged_by_its_wait() {
        let check =
            |seconds, has_failed| is_stalled(Duration::from_secs(seconds), has_failed, Duration::from_secs(600));
        assert_eq!([check(5, true), check(600, false), check(4, true), check(599, false)], [true, true, false, false]);
    }
}
