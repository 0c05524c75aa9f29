//! Makes a partition wait for its last leader after all its replicas were shut down gracefully.
//!
//! A leader acknowledges `acks=1` writes even below `min.insync.replicas`, and the last replica to stop has no
//! successor to hand them to. Electing an ELR member that restarts first would lose those records:
//!
//! ```text
//! offset     7    8    9
//! broker 1   e1              stopped first, and is in the ELR: has every committed record
//! broker 2   e1   e1   e1    stopped last: acknowledged 8 and 9 with acks=1
//! ```
//!
//! Broker 2 therefore stays in the ISR of the offline partition. The ELR is used only when the ISR is empty, so the
//! partition waits for that broker. This needs no timer and no new record type, and survives controller restarts.
//!
//! 1. The broker requests a shutdown and says that it is *resigning*. It loses its leaderships, but stays in the ISRs
//!    in which it is the last member and has no successor.
//! 2. Once it has applied that change, it acknowledges no more writes. It reports the partitions with records that only
//!    it has, its *sole copies*.
//! 3. It is fenced, and leaves the ISRs of all other partitions.
//!
//! A broker that stops while no controller is reachable cannot report its sole copies, and remains the leader in the
//! metadata. If it registers again before it is fenced, it leads again a moment later, except where an in-sync follower
//! is known to be running. Followers that also stopped without a controller leave the ISR instead.
//!
//! Any sign of a failure removes the broker from the ISR as usual: a crash before step 3, a registration after an
//! unclean shutdown, a lost log or directory, or its unregistration. An unclean election also ends the wait. Each
//! of these is recorded in the data loss ledger, except for a crash before step 3, when no sole
//! copy is known yet.

use std::time::Duration;

use odradek_common::time::Instant;
use odradek_common::{BrokerId, TopicIdPartition};
use odradek_metadata::losses::{Loss, LossCause};
use odradek_metadata::{Image, PartitionRegistration, Replicas};

use crate::decider::{Draft, Event};
use crate::effective::TopicSettingsCache;
use crate::elections::{IsrDeparture, can_lead};
use crate::ledger;
use crate::liveness::Liveness;
use crate::settings::Settings;

/// How long a running broker may need to send its first heartbeat to a new active controller.
const FIRST_HEARTBEAT_DELAY_MAX: Duration = Duration::from_secs(1);

/// Returns true if `leader` leads a partition with in-sync followers, of which the controller has not heard any.
fn has_only_unheard_followers(partition: &PartitionRegistration, leader: BrokerId, liveness: &Liveness) -> bool {
    let is_running_follower = |id: &BrokerId| *id != leader && liveness.has_heard(*id);
    partition.leader == leader && partition.isr.len() > 1 && !partition.isr.iter().any(is_running_follower)
}

/// Returns true if broker `id` is the partition's only in-sync replica, its directory is online, and the ELR is not
/// empty. Removing it from the ISR would then let an ELR member lead, which may lack its last `acks=1` records.
pub(crate) fn is_last_in_isr_with_elr(image: &Image, partition: &PartitionRegistration, id: BrokerId) -> bool {
    let is_online = |directory| image.broker(id).is_some_and(|broker| broker.has_online_directory(directory));
    partition.isr.as_slice() == [id] && !partition.elr.is_empty() && partition.directory(id).is_none_or(is_online)
}

impl Draft {
    /// Removes a broker from its ISRs on a graceful shutdown or restart, like [`Draft::leave_isrs`]. It stays in the
    /// ISR of each partition for which [`is_last_in_isr_with_elr`] holds, if it may have the only copy of `acks=1`
    /// records and no successor can take them over.
    pub(crate) fn leave_isrs_except_sole_copies(
        &mut self,
        broker: BrokerId,
        may_be_sole_copy: impl Fn(TopicIdPartition) -> bool,
        settings: &Settings,
    ) {
        let is_running = self.image.broker(broker).is_some_and(|registration| registration.in_controlled_shutdown);
        let mut cache = TopicSettingsCache::default();
        for at in self.select_partitions_on(broker, |partition| partition.isr.contains(&broker)) {
            let image = &self.image;
            let Some(topic_settings) = cache.get(at, image, settings) else { continue };
            let stays = image.partition(at.topic_id, at.partition).is_some_and(|partition| {
                // A leader that is still running can hand its last records over to a running ELR member.
                let has_successor = is_running
                    && partition.has_leader()
                    && partition.elr.iter().any(|id| can_lead(image, partition, *id));
                is_last_in_isr_with_elr(image, partition, broker) && !has_successor && may_be_sole_copy(at)
            });
            self.apply_departure(
                at,
                topic_settings,
                if stays { IsrDeparture::None } else { IsrDeparture::Clean(broker) },
            );
        }
    }

    /// Returns true if it is too early for [`Draft::remove_unheard_followers`], which might remove a running follower.
    /// The partition would then depend on the leader alone, although that follower has all its records.
    pub(crate) fn awaits_first_heartbeats(&self, leader: BrokerId, liveness: &Liveness, now: Instant) -> bool {
        let may_be_searching = |id: &BrokerId| *id != leader && liveness.silence(*id, now) < FIRST_HEARTBEAT_DELAY_MAX;
        self.held(leader).any(|(_, _, partition)| {
            has_only_unheard_followers(partition, leader, liveness) && partition.isr.iter().any(may_be_searching)
        })
    }

    /// Makes a leader that registers after a clean shutdown the last member of its ISRs, unless one of its in-sync
    /// followers is known to be running.
    ///
    /// The broker is still the leader only if it stopped without a controller. A running follower has received its last
    /// records during that shutdown. One that stopped earlier has not, and must not take over.
    pub(crate) fn remove_unheard_followers(&mut self, leader: BrokerId, liveness: &Liveness, settings: &Settings) {
        let affected =
            self.select_partitions_on(leader, |partition| has_only_unheard_followers(partition, leader, liveness));

        let mut cache = TopicSettingsCache::default();
        for at in affected {
            let Some(topic_settings) = cache.get(at, &self.image, settings) else { continue };
            self.change_partition(at, topic_settings, |change| change.isr(Replicas::from([leader])));
        }
    }

    /// Records a possible data loss if a change has ended an offline partition's wait for its last leader without
    /// electing that broker. The `acks=1` records that only it had may then be lost.
    pub(crate) fn record_loss_if_last_leader_skipped(&mut self, at: TopicIdPartition, before: &PartitionRegistration) {
        let &[last] = before.isr.as_slice() else { return };
        let Some(after) = self.image.partition(at.topic_id, at.partition) else { return };
        if before.has_leader() || before.elr.is_empty() || after.isr.contains(&last) {
            return;
        }

        // Only the last leader counts as complete. The ELR members lack the records in question, so they cannot prove
        // that nothing was lost.
        let loss = Loss {
            complete_replicas: Vec::from_iter(after.replicas.contains(&last).then_some(last)),
            copies: ledger::copies_in_logs_of([last].into_iter()),
            is_acknowledged: self.confirms_loss,
            ..ledger::election_loss(LossCause::UncleanElection, at, before)
        };
        self.record_loss(loss);
    }

    /// Whether some partition without a leader waits for this broker.
    pub(crate) fn is_awaited_as_last_leader(&self, broker: BrokerId) -> bool {
        self.held(broker)
            .any(|(_, _, partition)| !partition.has_leader() && is_last_in_isr_with_elr(&self.image, partition, broker))
    }

    /// Emits events for the offline partitions that `candidate` could lead as an ELR member, but that are waiting for
    /// their last leader.
    pub(crate) fn emit_last_leader_waits(&mut self, candidate: BrokerId) {
        let waiting = self.held(candidate).filter(|(_, _, partition)| {
            !partition.has_leader() && !partition.isr.is_empty() && partition.elr.contains(&candidate)
        });
        let mut awaited: Vec<BrokerId> =
            waiting.filter_map(|(_, _, partition)| partition.isr.first().copied()).collect();
        awaited.sort_unstable();
        for same in awaited.chunk_by(|a, b| a == b) {
            self.event(Event::LastLeaderAwaited { broker: same[0], partitions: same.len() });
        }
    }
}
