//! Raises alerts for tiered storage work that is not finishing: stalled uploads, and a disablement of tiering that
//! waits for a replica.

use std::collections::VecDeque;
use std::time::Duration;

use odradek_broker_core::tiering::evidence;
use odradek_common::time::Instant;
use odradek_common::{Offset, TopicPartition};
use odradek_node::problems::ProblemKind;
use odradek_node::{World, report_problem};

use crate::partition::LedTiers;

/// What one partition's tiered storage work is waiting for.
#[derive(Debug, Default)]
pub(super) struct PartitionWaits {
    /// For each scan that found newly closed segments that are not uploaded yet, their end offset and the time of the
    /// scan, oldest first.
    closed: VecDeque<(Offset, Instant)>,
    pub upload_failure: Option<String>,
    pub awaits_replicas: bool,
}

/// Aggregates the waits of all partitions in one scan.
#[derive(Default)]
pub(super) struct WaitSurvey {
    /// How long the oldest segment that is not uploaded yet has been waiting. A partition whose uploads are delayed by
    /// `remote.copy.lag.*` counts only while they fail.
    pub longest: Duration,
    /// The longest wait that warrants an alert, with its description.
    stalled: Option<(Duration, String)>,
    unfinished: Option<TopicPartition>,
}

impl WaitSurvey {
    pub fn add(
        &mut self,
        name: &TopicPartition,
        waits: &mut PartitionWaits,
        tiers: &LedTiers,
        now: Instant,
        limit: Duration,
    ) {
        if waits.awaits_replicas {
            self.unfinished.get_or_insert_with(|| name.clone());
        }

        let is_waiting = tiers.copies_at_once() || (tiers.copies() && waits.upload_failure.is_some());
        waits.closed.retain(|(end, _)| is_waiting && *end > tiers.upload_start());
        if is_waiting && tiers.pending.count > 0 && waits.closed.back().is_none_or(|(end, _)| *end < tiers.active_base)
        {
            waits.closed.push_back((tiers.active_base, now));
        }

        let Some((_, since)) = waits.closed.front() else { return };
        let waited = now.saturating_since(*since);
        self.longest = self.longest.max(waited);
        let is_stalled = evidence::is_stalled(waited, waits.upload_failure.is_some(), limit);
        if is_stalled && self.stalled.as_ref().is_none_or(|(longest, _)| waited > *longest) {
            let cause = match &waits.upload_failure {
                Some(failure) => failure,
                None if tiers.has_pending_upload() => "the uploads are too slow",
                None => "a transaction is open in it",
            };
            self.stalled = Some((waited, format!("a segment of {name} waits for {} s: {cause}", waited.as_secs())));
        }
    }

    pub fn report(&self, world: &World) {
        match &self.stalled {
            Some((_, cause)) => report_problem!(
                world, ERROR, ProblemKind::RemoteUploadsStalled, ongoing = "", because cause = cause,
                remedy = "`odradek doctor --config FILE` tests the object store; also check the link to it, and \
                          remote.log.manager.copy.max.bytes.per.second",
                "segments do not reach the object store: the local disks fill up, and a restore would lose more data"
            ),
            None => world.problems.end(ProblemKind::RemoteUploadsStalled, "", "segments reach the object store again"),
        }
        match &self.unfinished {
            Some(name) => report_problem!(
                world, WARN, ProblemKind::RemoteStillNeeded, ongoing = "", grace_ms = 60_000, because cause = name,
                remedy = "start the replicas that are down, and move away the one that lacks the records, or wait for \
                          the retention; `odradek records delete` deletes them",
                "tiering is switched off, and the object store keeps records that a replica lacks"
            ),
            None => world.problems.end(
                ProblemKind::RemoteStillNeeded,
                "",
                "no partition without tiering needs the store any more",
            ),
        }
    }
}
