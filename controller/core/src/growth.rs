//! Adds replicas to partitions whose replication factor nobody chose, and to internal topics, as brokers join.
//!
//! Each new replica is an ordinary reassignment, whose target the planner chooses by rack and free disk space. This does
//! not depend on the balancer's mode. A partition gains one replica at a time, so it has a second copy as early as
//! possible. The third replica raises the default `min.insync.replicas` to 2, but only with the ISR change that admits
//! it. The ISR then has two members, so no `acks=all` write is refused.
//!
//! No replica that is in sync is removed here. A decommission does that, if no other broker is left to take it.

use std::collections::BTreeSet;

use odradek_common::time::Now;
use odradek_common::{BrokerId, TopicIdPartition, TopicPartition};
use odradek_metadata::balance::HoldSubject;
use odradek_metadata::plan::Layout;
use odradek_metadata::{Image, PartitionRegistration, Topic};

use crate::decider::{Decider, Draft, RECORDS_PER_REQUEST_MAX};
use crate::decommission::MOVES_AT_ONCE;
use crate::elections::can_lead;

/// Returns true if the partition's reassignment is one that this module has started. An operator's reassignment that
/// only adds replicas chooses the replication factor, so the partition then has no wanted one.
pub(crate) fn is_growing(image: &Image, topic: &Topic, partition: &PartitionRegistration) -> bool {
    !partition.adding.is_empty() && partition.removing.is_empty() && image.wanted_factor(topic, partition).is_some()
}

/// Returns true if the partition should have another replica, and an active broker has none of it.
fn lacks_replica(image: &Image, topic: &Topic, partition: &PartitionRegistration) -> bool {
    image.wanted_factor(topic, partition).is_some_and(|wanted| partition.replicas.len() < wanted.replicas_max())
        && image.brokers().any(|broker| broker.is_active() && !partition.replicas.contains(&broker.id))
}

impl Decider {
    /// Starts the next reassignments that add a replica, and cancels those that wait for a broker in vain.
    pub(crate) fn grow_partitions(&mut self, draft: &mut Draft, now: Now) {
        let offset = self.overlay.offset();
        if self.fully_grown_at == Some(offset) || self.awaits_reports(now.instant) {
            return;
        }
        let image = draft.image.clone();
        let unfinished = image.partitions().filter(|&(topic, _, partition)| {
            is_growing(&image, topic, partition) || lacks_replica(&image, topic, partition)
        });
        let mut unfinished = Vec::from_iter(unfinished);
        if unfinished.is_empty() {
            self.fully_grown_at = Some(offset);
            return;
        }

        let facts = draft.plan_facts();
        let is_open =
            |id: &BrokerId| !image.is_emptied(*id) && !facts.resting.contains(id) && !facts.is_cordoned(&image, *id);
        let serving = image.brokers().filter(|broker| broker.is_active() && !broker.decommissioning);
        let open = Vec::from_iter(serving.map(|broker| broker.id).filter(is_open));
        let has_target = |partition: &PartitionRegistration| open.iter().any(|id| !partition.replicas.contains(id));

        // A replica on a broker that is down keeps what it has copied, unless another broker can take its place now.
        let mut copying = 0;
        for &(topic, index, partition) in &unfinished {
            if !is_growing(&image, topic, partition) || draft.records.len() >= RECORDS_PER_REQUEST_MAX {
                continue;
            }
            if partition.adding.iter().all(|id| can_lead(&image, partition, *id)) {
                copying += usize::from(partition.has_leader());
            } else if has_target(partition) || partition.adding.iter().any(|id| self.is_gone(&image, *id, now)) {
                // The cancellation is refused if only the new replica has all records. The partition then waits for it.
                let _ = draft.cancel_reassignment(&TopicPartition::new(&*topic.name, index.0), &self.settings);
            }
        }

        let holds = image.balance_holds().filter(|(_, until)| *until > now.wall);
        let held = BTreeSet::from_iter(holds.map(|(subject, _)| subject));
        unfinished.retain(|&(_, _, partition)| {
            partition.has_leader() && !partition.is_reassigning() && has_target(partition)
        });
        // Sole copies go first. Among equals, internal topics do, because they are small and all clients need them.
        unfinished
            .sort_by_key(|&(topic, _, partition)| (partition.replicas.len(), !image.is_system_topic(&topic.name)));

        let mut layout = None;
        for (topic, index, _) in unfinished {
            if copying >= MOVES_AT_ONCE {
                break;
            }
            let at = TopicIdPartition { topic_id: topic.id, partition: index };
            if held.contains(&HoldSubject::Partition(at)) {
                continue;
            }
            let layout = layout.get_or_insert_with(|| Layout::for_decommission(&image, &facts));
            if let Some(target) = layout.begin_addition(at) {
                draft.reassign(&TopicPartition::new(&*topic.name, index.0), &target, None, &self.settings);
                copying += 1;
            }
        }
    }
}
