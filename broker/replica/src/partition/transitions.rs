//! Applies metadata changes to a replica, which makes it a leader or a follower.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use odradek_broker_core::partition::{LeaderState, LogEnds};
use odradek_broker_core::reconcile::Upstream;
use odradek_broker_storage::Log;
use odradek_common::{BrokerId, ErrorCode, LeaderEpoch, Offset, TopicPartition};
use odradek_metadata::PartitionRegistration;

use crate::partition::state::log_end::LogEnd;
use crate::partition::state::role::{FollowerState, LeaderRole, Role};
use crate::partition::state::subscribers::PartitionEvent;
use crate::partition::state::upstream::Following;
use crate::partition::state::waiters::Wake;
use crate::partition::{Partition, PartitionContext, PartitionEffects, PartitionState};

impl Partition {
    /// Applies a new registration of the partition, unless it is older than the current one.
    pub fn on_metadata(
        &self,
        registration: &Arc<PartitionRegistration>,
        context: PartitionContext<'_>,
    ) -> PartitionEffects {
        let mut inner = self.inner.lock();
        if registration.partition_epoch < inner.registration.partition_epoch {
            return PartitionEffects::default();
        }

        if registration.leader == context.local {
            self.count_isr_change(&inner.registration, registration);
        }

        inner.note_mirror(self.id.topic_id, registration, context.image);
        if registration.balance_goal.is_none() || registration.leader != inner.registration.leader {
            inner.move_credit = None;
        }
        self.is_throttled.store(inner.config.has_throttle() || registration.balance_goal.is_some(), Ordering::Relaxed);
        inner.review_sole_holder(context.local);

        inner.registration = registration.clone();
        if inner.pause.take_if(|pause| pause.leader_epoch < registration.leader_epoch).is_some() {
            inner.acknowledged.on_handed_over();
        }

        if let LogEnd::Truncating { has_new_metadata } = &mut inner.end {
            // The truncation will return `Superseded`, and its caller then applies the metadata again.
            *has_new_metadata = true;
            return PartitionEffects::default();
        }

        match inner.role {
            Role::Leader(_) | Role::Follower(_) => {
                let log_start = inner.log.as_ref().map(Log::log_start);
                let mut effects = inner.assume_role(&self.name, context);
                if let Some(log) = inner.log.as_ref().filter(|log| Some(log.log_start()) != log_start) {
                    self.cache_checkpoint(log);
                    effects.has_new_start = true;
                }
                // A DeleteRecords request may have waited for this start, or for a replica that was removed.
                inner.complete_deletions(context, &mut effects);
                inner.notify_quietly();
                effects
            }
            Role::Opening | Role::Offline(_) | Role::Gone { .. } => PartitionEffects::default(),
        }
    }

    /// Returns true if the metadata lists the broker `local` in the ISR.
    pub fn is_in_sync(&self, local: BrokerId) -> bool {
        self.inner.lock().registration.isr.contains(&local)
    }

    /// Returns the high watermark if this replica is online and in the ISR.
    pub fn in_sync_to(&self, local: BrokerId) -> Option<Offset> {
        let inner = self.inner.lock();
        let (_, log) = inner.replica(LeaderEpoch::NONE).ok()?;
        inner.registration.isr.contains(&local).then(|| log.high_watermark())
    }

    /// Returns true if any of `brokers` is assigned a replica of this partition.
    pub fn has_replica_among(&self, brokers: &BTreeSet<BrokerId>) -> bool {
        self.inner.lock().registration.replicas.iter().any(|replica| brokers.contains(replica))
    }
}

impl PartitionState {
    /// Makes this replica the leader or a follower, as the current registration says.
    pub(super) fn assume_role(&mut self, name: &TopicPartition, context: PartitionContext<'_>) -> PartitionEffects {
        if let (Some(mirror), Some(log)) = (&self.mirror, &mut self.log) {
            log.set_first_own_epoch(mirror.first_own_epoch());
        }

        self.skip_evicted_segments();
        let continues_head = self.continues_head();
        if continues_head {
            self.follow_head_start();
        }

        // An elected replica that lags behind the object store first acts as a follower of the store.
        let is_elected = self.registration.leader == context.local;
        let is_behind_head = !continues_head || (is_elected && self.lacks_outcomes());
        if is_elected && !is_behind_head {
            self.become_leader(name, context)
        } else {
            PartitionEffects { wake: self.become_follower(context), is_behind_head, ..PartitionEffects::default() }
        }
    }

    /// Makes this replica a follower. If its upstream or leader epoch changes, returns the waiting requests to fail.
    fn become_follower(&mut self, context: PartitionContext<'_>) -> Wake {
        let registration = &self.registration;
        let upstream = match registration.leader {
            BrokerId::NONE => Upstream::Nobody,
            leader if leader == context.local => Upstream::Store,
            leader => Upstream::Leader(leader),
        };
        let following = Following { upstream, epoch: registration.leader_epoch };
        let is_electable = registration.isr.contains(&context.local) || registration.elr.contains(&context.local);

        let mut wake = Wake::default();
        match &mut self.role {
            Role::Follower(follower) if follower.following == following => follower.is_electable = is_electable,
            _ => {
                wake = self.fail_waiters(ErrorCode::NotLeaderOrFollower);
                self.role = Role::Follower(FollowerState {
                    following,
                    is_electable,
                    leader_high_watermark: Offset::ZERO,
                    leader_log_bytes: None,
                });
            }
        }
        self.truncate_as_before_epochs(context.now.wall);
        wake
    }

    /// Makes this replica the leader, or applies the registration to its existing leadership.
    fn become_leader(&mut self, name: &TopicPartition, context: PartitionContext<'_>) -> PartitionEffects {
        let registration = self.registration.clone();
        let is_mirrored = self.is_mirrored();
        let Some(log) = &mut self.log else { return PartitionEffects::default() };
        let now = context.now.instant;

        let (effects, is_new_epoch) = match &mut self.role {
            Role::Leader(leader) => {
                let before = leader.state.leader_epoch();
                let effects = leader.state.on_metadata(&registration, context.image, now);
                (effects, leader.state.leader_epoch() > before)
            }
            _ => {
                let mut state = LeaderState::new(
                    context.local,
                    context.local_epoch,
                    &registration,
                    LogEnds { log_end: self.config.acknowledged_end(log), high_watermark: log.high_watermark() },
                    self.config.min_insync_replicas,
                    context.lag_max,
                    now,
                );
                let effects = state.start(context.image, now);
                self.role = Role::Leader(Box::new(LeaderRole {
                    state,
                    commits: None,
                    restored_epoch: None,
                    requested_start: Offset::ZERO,
                }));
                (effects, true)
            }
        };

        if is_new_epoch && let Role::Leader(leader) = &mut self.role {
            let epoch = registration.leader_epoch;
            let start = log.log_end();
            leader.state.set_epoch_start(start);
            tracing::debug!(partition = %name, %epoch, %start, "leading");
            if is_mirrored {
                // A mirror may discard the log, after which the offsets of an earlier request belong to other records.
                leader.requested_start = Offset::ZERO;
            } else {
                log.assign_epoch_start(epoch, start);
            }

            // The log may have been restarted from tiered storage or copied from a mirror's source, with transactions
            // open.
            let may_miss_markers = registration.remote.is_some() || self.mirror.is_some();
            let restored = context.image.topic(log.topic_id()).and_then(|topic| topic.restored_epoch);
            leader.restored_epoch =
                if is_mirrored { None } else { restored.or(may_miss_markers.then_some(LeaderEpoch::NONE)) };
        }

        // In a durable topic, records that this replica had not flushed as a follower would hold back the high
        // watermark until the next append.
        let flush = self.config.is_durable() && log.durable_end() < log.log_end();
        let mut effects = PartitionEffects { flush, ..self.apply_effects(effects) };
        self.follow_committed_start();
        if is_new_epoch {
            // Wake the fetches that wait with the previous epoch, so that they learn the new one. The high watermark
            // cannot advance before the followers in the ISR have fetched in the new epoch.
            effects.wake.fetches.extend(self.notify(PartitionEvent::Role));
        }
        self.end_interrupted_transactions(context, &mut effects);
        effects
    }
}
