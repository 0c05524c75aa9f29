//! Drives the leader's state machine, which maintains the ISR and the high watermark, and carries out its decisions.

use odradek_broker_core::partition::{Effects, FollowerFetch, IsrCommitted, IsrProposal, LeaderState};
use odradek_common::ErrorCode;

use crate::partition::state::role::Role;
use crate::partition::{Partition, PartitionContext, PartitionEffects, PartitionState};

impl Partition {
    /// Returns true if [`Partition::tick`] may have work to do even if the partition does not change.
    pub fn needs_ticks(&self) -> bool {
        let inner = self.inner.lock();
        matches!(&inner.role, Role::Leader(leader) if !leader.state.is_at_rest() || leader.restored_epoch.is_some())
    }

    /// Runs the leader's periodic checks: proposes to remove lagging followers from the ISR, and retries ending
    /// interrupted transactions.
    pub fn tick(&self, context: PartitionContext<'_>) -> PartitionEffects {
        let mut inner = self.inner.lock();
        let mut effects = inner.step_leader(|leader| leader.on_tick(context.image, context.now.instant));
        inner.end_interrupted_transactions(context, &mut effects);
        effects
    }

    pub fn on_brokers_changed(&self, context: PartitionContext<'_>) -> PartitionEffects {
        let mut inner = self.inner.lock();
        let mut effects = inner.step_leader(|leader| {
            leader.set_local_broker_epoch(context.local_epoch);
            leader.on_brokers_changed(context.image, context.now.instant)
        });
        inner.complete_deletions(context, &mut effects);
        inner.notify_quietly();
        effects
    }

    /// Applies the controller's response to an AlterPartition request. The returned flag is true if the request must be
    /// retried.
    pub fn on_alter_partition(
        &self,
        proposal: &IsrProposal,
        result: Result<&IsrCommitted, ErrorCode>,
        context: PartitionContext<'_>,
    ) -> (PartitionEffects, bool) {
        let mut retry = false;
        let mut inner = self.inner.lock();
        let effects = inner.step_leader(|leader| {
            let outcome = leader.on_alter_partition(proposal, result, context.image, context.now.instant);
            retry = outcome.retry;
            outcome.effects
        });
        inner.notify_quietly();
        (effects, retry)
    }

    pub fn leads_under_min_isr(&self) -> bool {
        matches!(&self.inner.lock().role, Role::Leader(leader) if leader.state.is_under_min_isr())
    }
}

impl PartitionState {
    /// Runs `step` on the leader's state machine and applies its effects. Does nothing unless this replica leads.
    pub fn step_leader(&mut self, step: impl FnOnce(&mut LeaderState) -> Effects) -> PartitionEffects {
        let Role::Leader(leader) = &mut self.role else { return PartitionEffects::default() };
        let effects = step(&mut leader.state);
        self.apply_effects(effects)
    }

    /// Carries out the leader's decision. A new high watermark completes produce requests and wakes readers.
    pub fn apply_effects(&mut self, decided: Effects) -> PartitionEffects {
        let mut effects = PartitionEffects { proposal: decided.proposal, ..PartitionEffects::default() };
        let (Some(high_watermark), Role::Leader(leader)) = (decided.high_watermark, &self.role) else { return effects };

        let error = match leader.state.acknowledged(high_watermark) {
            Some(Err(_)) => ErrorCode::NotEnoughReplicasAfterAppend,
            _ => ErrorCode::None,
        };
        effects.wake.produces.extend(self.produces.reached(high_watermark).into_iter().map(|waiter| (waiter, error)));

        self.advance_high_watermark(high_watermark, &mut effects.wake);
        self.follow_source_start();
        self.follow_committed_start();
        if let Role::Leader(leader) = &self.role
            && let Some(commits) = &leader.commits
        {
            commits.send_replace(high_watermark);
        }
        effects
    }

    pub fn on_follower_fetch(&mut self, fetch: &FollowerFetch, context: PartitionContext<'_>) -> PartitionEffects {
        // The fetch was validated before the read, under the same lock, so this step cannot fail.
        let mut effects = self.step_leader(|leader| {
            leader.on_follower_fetch(fetch, context.image, context.now.instant).unwrap_or_default()
        });
        self.complete_deletions(context, &mut effects);
        effects
    }
}
