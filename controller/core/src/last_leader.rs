//! The wait for a partition's last leader after all replicas were stopped gracefully.
//!
//! A leader acknowledges `acks=1` even below `min.insync.replicas`, and the last one to stop has no successor to hand over to. If it has
//! such records, it stays in the ISR of the offline partition. The eligible leader replicas count only when the ISR is empty, so the
//! partition waits for that broker. The wait needs no timer and no new kind of record, and it outlasts the controllers.
//!
//! 1. The broker asks to shut down and says that it is *resigning*. It loses its leaderships, but stays in those ISRs.
//! 2. Once it has applied that change, it acknowledges nothing more. It names the partitions with such records, its *sole copies*.
//! 3. It is fenced, and leaves all other ISRs.
//!
//! A broker that stops without a controller cannot name its sole copies, and remains the leader in the metadata. If it registers again
//! before it is fenced, it stays in the ISRs wherever it is the last member, and leads again a moment later.
//!
//! Any sign of a failure removes the broker from the ISR as usual: a crash before step 3, a registration after an unclean shutdown,
//! a lost log or directory, or its unregistration. An unclean election also ends the wait. The ledger of losses gets an entry
//! in these cases, except for a crash before step 3, when no sole copy is known yet.

use odradek_common::{BrokerId, TopicIdPartition};
use odradek_metadata::losses::{Loss, LossCause};
use odradek_metadata::{Image, PartitionRegistration};

use crate::decider::{Draft, Event};
use crate::effective::TopicSettingsCache;
use crate::elections::{IsrDeparture, can_lead};
use crate::ledger;
use crate::settings::Settings;

/// Whether the partition has eligible leader replicas, and its only in-sync replica is this broker, with its directory online.
pub(crate) fn is_last_before_elr(image: &Image, partition: &PartitionRegistration, id: BrokerId) -> bool {
    let is_online = |directory| image.broker(id).is_some_and(|broker| broker.has_online_directory(directory));
    partition.isr.as_slice() == [id] && !partition.elr.is_empty() && partition.directory(id).is_none_or(is_online)
}

impl Draft {
    /// As [`Draft::leave_isrs`] for a graceful stop or start. The broker stays where it may have a sole copy and has no successor.
    pub(crate) fn leave_isrs_except_sole_copies(
        &mut self,
        broker: BrokerId,
        may_be_sole_copy: impl Fn(TopicIdPartition) -> bool,
        settings: &Settings,
    ) {
        let is_running = self.image.broker(broker).is_some_and(|registration| registration.in_controlled_shutdown);
        let mut cache = TopicSettingsCache::default();
        for at in self.select_held(broker, |partition| partition.isr.contains(&broker)) {
            let image = &self.image;
            let Some(topic_settings) = cache.get(at, image, settings) else { continue };
            let stays = image.partition(at.topic_id, at.partition).is_some_and(|partition| {
                // A running leader hands over to a running member of the ELR.
                let has_successor = is_running
                    && partition.has_leader()
                    && partition.elr.iter().any(|id| can_lead(image, partition, *id));
                is_last_before_elr(image, partition, broker) && !has_successor && may_be_sole_copy(at)
            });
            self.depart(at, topic_settings, if stays { IsrDeparture::None } else { IsrDeparture::Clean(broker) });
        }
    }

    /// Enters a loss if a partition has stopped waiting for its last leader, although that broker does not lead it.
    pub(crate) fn note_abandoned_last_leader(&mut self, at: TopicIdPartition, before: &PartitionRegistration) {
        let &[last] = before.isr.as_slice() else { return };
        let Some(after) = self.image.partition(at.topic_id, at.partition) else { return };
        if before.has_leader() || before.elr.is_empty() || after.isr.contains(&last) {
            return;
        }
        // The members of the ELR lack the records in question, so they are no witnesses.
        let loss = Loss {
            witnesses: Vec::from_iter(after.replicas.contains(&last).then_some(last)),
            copies: ledger::logs_of([last].into_iter()),
            is_acknowledged: self.confirms_loss,
            ..ledger::of_election(LossCause::UncleanElection, at, before)
        };
        self.note_loss(loss);
    }

    /// Whether some partition without a leader waits for this broker.
    pub(crate) fn is_awaited_as_last_leader(&self, broker: BrokerId) -> bool {
        self.held(broker)
            .any(|(_, _, partition)| !partition.has_leader() && is_last_before_elr(&self.image, partition, broker))
    }

    /// Reports the partitions that this broker could lead, if they did not wait for their last leader.
    pub(crate) fn note_last_leader_waits(&mut self, candidate: BrokerId) {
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
