//! Moves work off a broken link between brokers that both reach the controller.
//!
//! A follower that cannot fetch stalls `acks=all` writes for `replica.lag.time.max.ms`, and a transaction coordinator
//! cannot send its markers over that link at all. So one of the two brokers gives up its leaderships, and with them its
//! coordinators, and leaves the ISRs of the other's partitions. It goes on following the leaders that it reaches.
//!
//! Only a follower's report counts, that its leader has answered no fetch. A leader's report may mean no more than a
//! follower with a slow disk. Nothing is done unless one broker is part of all broken links, because a congested
//! network would otherwise shrink every ISR. No ISR is taken below its minimum.

use std::collections::BTreeSet;
use std::time::Duration;

use odradek_common::time::Instant;
use odradek_common::{BrokerId, TopicIdPartition};
use odradek_metadata::PartitionRegistration;

use crate::decider::{Decider, Draft, Event};
use crate::effective::TopicSettingsCache;
use crate::elections::{IsrDeparture, can_lead};
use crate::liveness::FenceReason;

/// How long a broker must report a peer whose heartbeats arrive, before the link between them counts as broken.
/// `odradek.fence.silent.min.ms` extends it, for clusters that expect longer pauses.
const BROKEN_AFTER: Duration = Duration::from_secs(4);

impl Decider {
    pub(crate) fn route_around_cut_links(&self, draft: &mut Draft, now: Instant) {
        let reports = Vec::from_iter(self.liveness.reports(now));
        let broken_after = BROKEN_AFTER.max(self.settings.silence_min);
        let lasting = reports.iter().filter(|(_, _, series)| *series >= broken_after);
        let links = Vec::from_iter(lasting.map(|(reporter, peer, _)| [*reporter, *peer]));
        let is_stalled = |[follower, leader]: &[BrokerId; 2]| {
            let waits = |partition: &PartitionRegistration| partition.leader == *leader;
            !self.liveness.is_overdue(*leader, now) && !self.dispensable_in(draft, *follower, waits).is_empty()
        };
        if !links.iter().any(is_stalled) || !draft.has_room_for(1) {
            return;
        }

        // Of the two ends of a single link, prefer the one that is reported, and then the one with less to move.
        let suspects = links[0].into_iter().filter(|id| reports.iter().all(|(one, other, _)| id == one || id == other));
        let Some(broker) = suspects.min_by_key(|id| {
            let leaderships = draft.held(*id).filter(|(_, _, partition)| partition.leader == *id).count();
            (!reports.iter().any(|(_, peer, _)| peer == id), leaderships, *id)
        }) else {
            return;
        };

        // The reports of one fault begin at different times.
        let ends = BTreeSet::from_iter(reports.iter().flat_map(|(reporter, peer, _)| [*reporter, *peer]));
        let stalled = self.dispensable_in(draft, broker, |partition| ends.contains(&partition.leader));
        if !stalled.is_empty() {
            draft.event(Event::BrokerLeavesIsrs { broker, partitions: stalled.len(), reason: FenceReason::CutOff });
            draft.apply_departure_to_all(stalled, IsrDeparture::Clean(broker), &self.settings);
        }
    }

    /// Returns the `wanted` partitions whose ISR has the broker, and which accept `acks=all` writes without it.
    fn dispensable_in(
        &self,
        draft: &Draft,
        broker: BrokerId,
        wanted: impl Fn(&PartitionRegistration) -> bool,
    ) -> Vec<TopicIdPartition> {
        let image = &draft.image;
        let mut cache = TopicSettingsCache::default();
        let mut found = Vec::new();
        for (topic, index, partition) in draft.held(broker) {
            let at = TopicIdPartition { topic_id: topic.id, partition: index };
            if wanted(partition)
                && partition.isr.contains(&broker)
                && partition.isr.iter().any(|other| *other != broker && can_lead(image, partition, *other))
                && let Some(settings) = cache.get(at, image, &self.settings)
                && partition.isr.len() > settings.min_in_sync_of(partition, image)
            {
                found.push(at);
            }
        }
        found
    }
}
