//! Computes a change to one partition's ISR, eligible leader replicas (ELR) and leader (Kafka's
//! `PartitionChangeBuilder`, KIP-497, KIP-704, KIP-966).
//!
//! The input is the partition's current state and the requested changes. The output is at most one record with the
//! differences. The steps and their order are Kafka's, because the fields depend on one another:
//!
//! 1. A reassignment whose new replicas are all in sync completes, unless a remaining replica may need a repair
//!    ([`crate::damage`]). If it removes more replicas than it adds, all remaining replicas must be in sync.
//! 2. If ELR is enabled, replicas that leave an ISR that is, or becomes, smaller than `min.insync.replicas` join the
//!    ELR, unless they may have lost records. The high watermark no longer advances, so they keep having every
//!    committed record.
//! 3. A leader is elected from the ISR. If that is empty, it comes from the ELR, preferring the last leader. If both
//!    are empty, the last known leader is elected, or the longest log if another replica may have more records
//!    ([`crate::unclean_recovery`]). Any other replica is elected only in an unclean election.
//! 4. If ELR is enabled and a partition loses its last ISR member, its leader is remembered until there is a new one.
//!    If a reassignment removes that replica meanwhile, or its log loses records, an ELR member is remembered instead.

use odradek_common::{BrokerId, TopicIdPartition, optional_assert};
use odradek_metadata::balance::Goal;
use odradek_metadata::{DirectoryId, LeaderRecoveryState, PartitionRegistration, Replicas, proto};

use crate::room::ReplicaRoom;

/// Which replicas an election may choose.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Election {
    /// Elects the preferred replica if it is in sync, can lead, has disk space and is undamaged. Otherwise behaves like
    /// `Online`.
    Preferred,
    /// Keeps the current leader if it is in sync and can lead, or else elects the first in-sync replica. Replicas with
    /// free disk space take precedence, and then undamaged ones. If the ISR is empty, the leader comes from the ELR. If
    /// that is empty too, the last known leader may be elected.
    Online,
    /// Like `Online`, but falls back to any replica if that finds no leader.
    Unclean,
}

/// The outcome of the leader election in a [`BuiltChange`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LeaderOutcome {
    /// The leader stays, or the partition stays without one.
    Unchanged,
    /// The leader comes from the ISR or the ELR, so it has all committed records.
    Clean(BrokerId),
    /// The ISR and ELR were empty, and the last known leader or the replica with the longest log was elected.
    LastKnown(BrokerId),
    /// A replica that was not in sync was elected, so committed records may be lost.
    Unclean(BrokerId),
    /// The partition loses its leader, and no other replica may be elected.
    NoLeader,
}

/// The metadata record of a partition change, and the outcome of its election.
#[derive(Clone, PartialEq, Debug)]
pub struct BuiltChange {
    pub record: proto::PartitionChangeRecord,
    pub elected: LeaderOutcome,
}

/// A builder that collects the requested changes to a partition. Fields that are not set keep their values.
pub struct PartitionChange<'a> {
    partition: &'a PartitionRegistration,
    at: TopicIdPartition,
    can_lead: &'a dyn Fn(BrokerId) -> bool,
    room: &'a dyn Fn(BrokerId) -> ReplicaRoom,
    is_undamaged: &'a dyn Fn(BrokerId) -> bool,
    must_keep_old_replicas: &'a dyn Fn(&[BrokerId], &[BrokerId]) -> bool,
    can_elect_last_known: &'a dyn Fn(BrokerId) -> bool,
    awaits_comparison: &'a dyn Fn(BrokerId) -> bool,
    min_insync_replicas: usize,
    elr_enabled: bool,
    election: Election,
    isr: Replicas,
    elr: Replicas,
    replicas: Replicas,
    removing: Replicas,
    adding: Replicas,
    balance_goal: Option<Goal>,
    is_factor_default: Option<bool>,
    recovery_state: LeaderRecoveryState,
    /// The broker that shut down uncleanly, and so must not join the ELR.
    unclean_shutdown: Option<BrokerId>,
    /// The broker whose log has lost records. This change must neither elect it nor remember it as the last leader.
    lost_records: Option<BrokerId>,
    nominee: Option<BrokerId>,
    directory: Option<(BrokerId, DirectoryId)>,
    default_directory: &'a dyn Fn(BrokerId) -> DirectoryId,
}

impl<'a> PartitionChange<'a> {
    /// Starts a change to `partition`. `can_lead` returns true if a broker is active and its directory for this
    /// partition is online.
    pub fn new(
        partition: &'a PartitionRegistration,
        at: TopicIdPartition,
        can_lead: &'a dyn Fn(BrokerId) -> bool,
        min_insync_replicas: usize,
        elr_enabled: bool,
    ) -> Self {
        Self {
            partition,
            at,
            can_lead,
            room: &|_| ReplicaRoom::Enough,
            is_undamaged: &|_| true,
            must_keep_old_replicas: &|_, _| false,
            can_elect_last_known: &|_| true,
            awaits_comparison: &|_| false,
            min_insync_replicas,
            elr_enabled,
            election: Election::Online,
            isr: partition.isr.clone(),
            elr: partition.elr.clone(),
            replicas: partition.replicas.clone(),
            removing: partition.removing.clone(),
            adding: partition.adding.clone(),
            balance_goal: partition.balance_goal,
            is_factor_default: partition.is_factor_default,
            recovery_state: partition.leader_recovery_state,
            unclean_shutdown: None,
            lost_records: None,
            nominee: None,
            directory: None,
            default_directory: &|_| odradek_metadata::directory::UNASSIGNED,
        }
    }

    /// Sets the check for whether a broker has disk space for this partition. In-sync replicas with space are elected
    /// before those without.
    pub fn room(mut self, room: &'a dyn Fn(BrokerId) -> ReplicaRoom) -> Self {
        self.room = room;
        self
    }

    /// Sets the check for whether a replica is free of known corruption.
    pub fn is_undamaged(mut self, is_whole: &'a dyn Fn(BrokerId) -> bool) -> Self {
        self.is_undamaged = is_whole;
        self
    }

    /// Sets the check that delays the completion of a reassignment. Given the remaining and the leaving replicas, it
    /// returns true if the leaving ones may still be needed for a repair.
    pub fn must_keep_old_replicas(mut self, holds: &'a dyn Fn(&[BrokerId], &[BrokerId]) -> bool) -> Self {
        self.must_keep_old_replicas = holds;
        self
    }

    /// Sets the check for whether the last known leader may be elected, which requires that no other replica can have
    /// records that it lacks.
    pub fn can_elect_last_known(mut self, is_furthest: &'a dyn Fn(BrokerId) -> bool) -> Self {
        self.can_elect_last_known = is_furthest;
        self
    }

    /// Sets the check for whether an ELR member has restarted after a power failure. Only an unclean election may choose
    /// such a member before its log has been compared with the others ([`crate::unclean_recovery`]).
    pub fn awaits_comparison(mut self, awaits: &'a dyn Fn(BrokerId) -> bool) -> Self {
        self.awaits_comparison = awaits;
        self
    }

    /// Sets the function that chooses the log directory of a new replica, as far as the controller can know it
    /// (KIP-858).
    pub fn default_directory(mut self, directory: &'a dyn Fn(BrokerId) -> DirectoryId) -> Self {
        self.default_directory = directory;
        self
    }

    pub fn election(mut self, election: Election) -> Self {
        self.election = election;
        self
    }

    pub fn isr(mut self, isr: Replicas) -> Self {
        self.isr = isr;
        self
    }

    /// Removes one broker from the ISR.
    pub fn isr_without(mut self, broker: BrokerId) -> Self {
        self.isr.retain(|id| *id != broker);
        self
    }

    /// Removes a broker from the ISR and ELR, because it shut down uncleanly and may have lost records.
    pub fn unclean_shutdown(mut self, broker: BrokerId) -> Self {
        self.isr.retain(|id| *id != broker);
        self.unclean_shutdown = Some(broker);
        self
    }

    /// Removes a broker whose log has lost records from the ISR and ELR, and stops remembering it as the last leader.
    /// The ISR may become empty even if ELR is disabled, because the replica would otherwise be elected again.
    pub fn lost_records(mut self, broker: BrokerId) -> Self {
        self.lost_records = Some(broker);
        self.unclean_shutdown(broker)
    }

    /// Makes this broker the last known leader of a partition without ISR and ELR, or the first choice of an unclean
    /// election.
    pub fn nominate(mut self, broker: BrokerId) -> Self {
        self.nominee = Some(broker);
        self
    }

    /// Adds a replica to the ELR of a partition with an empty ISR. The caller must know that it has every committed
    /// record.
    pub fn add_to_elr(mut self, broker: BrokerId) -> Self {
        assert!(self.elr_enabled && self.isr.is_empty(), "only a partition without an ISR gains an eligible replica");
        self.elr.retain(|id| *id != broker);
        self.elr.push(broker);
        self
    }

    pub fn leader_recovery_state(mut self, state: LeaderRecoveryState) -> Self {
        self.recovery_state = state;
        self
    }

    /// Sets the replica lists of a reassignment. `replicas` includes those being removed (Kafka's
    /// `PartitionReassignmentReplicas`).
    pub fn reassign(mut self, replicas: Replicas, removing: Replicas, adding: Replicas) -> Self {
        (self.replicas, self.removing, self.adding) = (replicas, removing, adding);
        self
    }

    /// Tags the reassignment with the balancer's goal, or with `None` if the balancer did not start it.
    pub fn balance_goal(mut self, goal: Option<Goal>) -> Self {
        self.balance_goal = goal;
        self
    }

    /// Records that somebody has chosen the replication factor, so that it no longer follows the cluster.
    pub fn choose_factor(mut self) -> Self {
        self.is_factor_default = Some(false);
        self
    }

    pub fn directory(mut self, broker: BrokerId, directory: DirectoryId) -> Self {
        self.directory = Some((broker, directory));
        self
    }

    /// Computes the change and its metadata record. Returns `None` if nothing changes.
    pub fn build(mut self) -> Option<BuiltChange> {
        let mut record = proto::PartitionChangeRecord::default();
        self.give_up_last_leader();
        self.complete_reassignment();
        self.populate_elr();
        let elected = self.elect(&mut record);

        self.raise_epoch_for_removed_replicas(&mut record);
        self.write_elr(&mut record, elected);
        optional_assert!(!self.elr.iter().any(|id| self.isr.contains(id)), "ISR and ELR have no member in common");

        // Without ELR an empty ISR is not written: its last member stays and becomes the next leader, unless it has
        // lost records.
        let writable = !self.isr.is_empty() || self.elr_enabled || self.lost_records.is_some();
        if record.isr.is_none() && writable && self.isr != self.partition.isr {
            record.isr = Some(ids(&self.isr));
        }

        self.write_last_known_leader(&mut record);
        self.write_assignment(&mut record);
        if self.recovery_state != self.partition.leader_recovery_state {
            record.leader_recovery_state = Some(proto::LeaderRecoveryState::from(self.recovery_state).into());
        }

        if record == proto::PartitionChangeRecord::default() {
            return None;
        }
        (record.topic_id, record.partition) = (self.at.topic_id.0.to_vec(), self.at.partition.0);
        Some(BuiltChange { record, elected })
    }

    /// Lets an unclean election end the wait for the last leader ([`crate::last_leader`]) by emptying the ISR, if an
    /// ELR member can lead. The ELR is ignored while the ISR has a member, so the election could otherwise choose a
    /// replica that lacks committed records.
    fn give_up_last_leader(&mut self) {
        let has_leader_among = |ids: &Replicas| ids.iter().any(|id| (self.can_lead)(*id));
        if self.election == Election::Unclean && !has_leader_among(&self.isr) && has_leader_among(&self.elr) {
            self.isr.clear();
        }
    }

    /// Completes a reassignment once the added replicas are in sync. The other remaining replicas may be offline
    /// (KAFKA-19975). If more replicas are removed than added, however, all remaining replicas must be in sync. The
    /// check `must_keep_old_replicas` can delay it further.
    fn complete_reassignment(&mut self) {
        if self.removing.is_empty() && self.adding.is_empty() {
            return;
        }

        let stays = |id: &&BrokerId| !self.removing.contains(id);
        let isr: Replicas = self.isr.iter().filter(stays).copied().collect();
        let replicas: Replicas = self.replicas.iter().filter(stays).copied().collect();
        // A replica that a replaced reassignment was adding, and that the new target omits, is in both `adding` and
        // `removing`.
        let adding: Replicas = self.adding.iter().filter(stays).copied().collect();

        let awaited = if adding.len() < self.removing.len() { &replicas } else { &adding };
        if isr.is_empty() || replicas.is_empty() || !awaited.iter().all(|id| isr.contains(id)) {
            return;
        }
        if (self.must_keep_old_replicas)(&replicas, &self.removing) {
            return;
        }

        (self.isr, self.replicas) = (isr, replicas);
        self.removing.clear();
        self.adding.clear();
    }

    /// Updates the ELR. While the ISR is below `min.insync.replicas`, the high watermark cannot advance, so replicas
    /// that leave it stay eligible unless they may have lost records. Once the ISR is large enough again, the ELR is
    /// cleared.
    fn populate_elr(&mut self) {
        if !self.elr_enabled {
            return;
        }
        if self.isr.len() >= self.min_insync_replicas {
            self.elr.clear();
            return;
        }
        let candidates = self.replicas.iter().filter(|id| self.elr.contains(id) || self.partition.isr.contains(id));
        let eligible = candidates.filter(|id| !self.isr.contains(id) && self.unclean_shutdown != Some(**id));
        self.elr = eligible.copied().collect();
    }

    /// Elects a leader, and writes any change of leader to `record`. A leader from outside the ISR becomes its only
    /// member.
    fn elect(&mut self, record: &mut proto::PartitionChangeRecord) -> LeaderOutcome {
        let (leader, elected) = self.find_leader();
        if leader == self.partition.leader {
            return LeaderOutcome::Unchanged;
        }
        record.leader = Some(leader.0);
        assert!(elected == LeaderOutcome::NoLeader || self.replicas.contains(&leader), "a new leader is a replica");

        if self.elr.contains(&leader) {
            self.isr = Replicas::from([leader]);
            self.elr.retain(|id| *id != leader);
        }
        assert!(elected != LeaderOutcome::Clean(leader) || self.isr.contains(&leader), "a clean leader is in the ISR");

        if let LeaderOutcome::LastKnown(_) | LeaderOutcome::Unclean(_) = elected {
            record.isr = Some(proto::Ids { ids: vec![leader.0] });
            if self.partition.leader_recovery_state != LeaderRecoveryState::Recovering {
                record.leader_recovery_state = Some(proto::LeaderRecoveryState::Recovering.into());
            }
        }
        elected
    }

    fn find_leader(&self) -> (BrokerId, LeaderOutcome) {
        if let Some(leader) = self.eligible_last_leader()
            && (self.can_lead)(leader)
        {
            return (leader, LeaderOutcome::Clean(leader));
        }

        // A leader with a full disk blocks all producers, whereas a corrupt one blocks only some consumers, so disk
        // space matters more. Among equals, the current leader stays, except in a preferred election.
        let flaws = |id: &BrokerId| ((self.room)(*id), !(self.is_undamaged)(*id));
        let is_wanted =
            |id: &&BrokerId| self.election == Election::Preferred && flaws(id) == (ReplicaRoom::Enough, false);
        let preferred = self.replicas.first().filter(is_wanted).copied();
        let candidates = preferred.into_iter().chain([self.partition.leader]).chain(self.replicas.iter().copied());
        let able = candidates.filter(|id| self.is_clean_candidate(*id) && (self.can_lead)(*id));
        if let Some(leader) =
            able.clone().find(|id| flaws(id) == (ReplicaRoom::Enough, false)).or_else(|| able.min_by_key(flaws))
        {
            return (leader, LeaderOutcome::Clean(leader));
        }

        // No replica that is known to be complete can lead.
        if let Some(leader) = self.last_known_leader() {
            return (leader, LeaderOutcome::LastKnown(leader));
        }
        if self.election == Election::Unclean {
            let candidates = self.nominee.iter().chain(&self.partition.last_known_elr).chain(&self.replicas);
            let is_able =
                |id: &BrokerId| self.replicas.contains(id) && (self.can_lead)(*id) && self.lost_records != Some(*id);
            if let Some(leader) = candidates.copied().find(is_able) {
                return (leader, LeaderOutcome::Unclean(leader));
            }
        }
        (BrokerId::NONE, LeaderOutcome::NoLeader)
    }

    /// Returns the last leader of an offline partition if it is in the ELR. It is preferred because it may have
    /// `acks=1` records that the other ELR members lack.
    fn eligible_last_leader(&self) -> Option<BrokerId> {
        let [last] = self.partition.last_known_elr.as_slice() else { return None };
        (!self.partition.has_leader() && self.isr.is_empty() && self.is_clean_candidate(*last)).then_some(*last)
    }

    /// Returns true if the replica can be elected cleanly. ELR members qualify only when the ISR is empty, because the
    /// ISR may have newer records.
    fn is_clean_candidate(&self, id: BrokerId) -> bool {
        let is_trusted = || self.election == Election::Unclean || !(self.awaits_comparison)(id);
        self.isr.contains(&id) || (self.isr.is_empty() && self.elr.contains(&id) && is_trusted())
    }

    /// Returns the replica to elect when the ISR and ELR are both empty: the nominee, or else the last known leader.
    /// Returns `None` if an unclean election has a nominee. If `last_known_elr` has several entries, they are former
    /// ELR members, and none is known to have led last.
    fn last_known_leader(&self) -> Option<BrokerId> {
        let last = match (self.nominee, self.partition.last_known_elr.as_slice()) {
            (Some(nominee), _) if self.election != Election::Unclean => nominee,
            (None, [last]) if self.elr_enabled && (self.can_elect_last_known)(*last) => *last,
            _ => return None,
        };
        let is_able = self.lost_records != Some(last) && self.replicas.contains(&last) && (self.can_lead)(last);
        (is_able && self.isr.is_empty() && self.elr.is_empty()).then_some(last)
    }

    /// Bumps the leader epoch if a replica is removed, so that it cannot keep fetching at the old epoch. Writing the
    /// unchanged leader to the record has that effect.
    fn raise_epoch_for_removed_replicas(&self, record: &mut proto::PartitionChangeRecord) {
        let removed = self.partition.replicas.iter().any(|id| !self.replicas.contains(id));
        if removed && record.leader.is_none() {
            record.leader = Some(self.partition.leader.0);
        }
    }

    fn write_elr(&mut self, record: &mut proto::PartitionChangeRecord, elected: LeaderOutcome) {
        let unclean = matches!(elected, LeaderOutcome::LastKnown(_) | LeaderOutcome::Unclean(_));
        // A leader from the ELR meets a minimum of 1 alone. It then commits records that the other members lack.
        if unclean || !self.elr_enabled || self.isr.len() >= self.min_insync_replicas {
            self.elr.clear();
        }
        if self.elr != self.partition.elr {
            record.elr = Some(ids(&self.elr));
        }
    }

    /// Remembers the last leader in `last_known_elr` when the partition goes offline with no other replica in the ISR,
    /// and clears it when there is a leader again. Does nothing if ELR is disabled.
    fn write_last_known_leader(&self, record: &mut proto::PartitionChangeRecord) {
        if !self.elr_enabled {
            return;
        }

        let old = &self.partition.last_known_elr;
        let leader = record.leader.map_or(self.partition.leader, BrokerId);
        let isr_becomes_empty = record.isr.as_ref().is_some_and(|isr| isr.ids.is_empty());
        let is_out = |id: &BrokerId| !self.replicas.contains(id) || self.lost_records == Some(*id);

        // If the last leader is removed or has lost records, remember an ELR member instead, which has all committed
        // records. Otherwise the partition would stay offline if that member crashed too.
        let successor = || self.replicas.iter().find(|id| self.elr.contains(id)).copied().into_iter().collect();
        let is_leader_awaited = leader == BrokerId::NONE && self.isr.as_slice() == [self.partition.leader];

        let wanted: Replicas = if (isr_becomes_empty || is_leader_awaited) && self.partition.has_leader() {
            if self.lost_records == Some(self.partition.leader) {
                successor()
            } else {
                Replicas::from([self.partition.leader])
            }
        } else if leader != BrokerId::NONE {
            Replicas::new()
        } else if let Some(nominee) = self.nominee
            && self.election != Election::Unclean
        {
            Replicas::from([nominee])
        } else if old.iter().any(is_out) {
            successor()
        } else {
            return;
        };

        if wanted != *old {
            record.last_known_elr = Some(ids(&wanted));
        }
    }

    fn write_assignment(&self, record: &mut proto::PartitionChangeRecord) {
        let directory = |id: &BrokerId| match self.directory {
            Some((broker, directory)) if broker == *id => directory,
            _ => self.partition.directory(*id).unwrap_or_else(|| (self.default_directory)(*id)),
        };
        let directories = self.replicas.iter().map(directory);
        if directories.clone().ne(self.partition.directories.iter().copied()) {
            let ids = directories.map(|id| id.0.to_vec()).collect();
            record.directories = Some(proto::Directories { ids });
        }

        if self.replicas != self.partition.replicas {
            record.replicas = Some(ids(&self.replicas));
        }
        if self.removing != self.partition.removing {
            record.removing_replicas = Some(ids(&self.removing));
        }
        if self.adding != self.partition.adding {
            record.adding_replicas = Some(ids(&self.adding));
        }
        if self.balance_goal != self.partition.balance_goal {
            record.balance_goal = Some(Goal::number(self.balance_goal));
        }
        if self.is_factor_default != self.partition.is_factor_default {
            record.is_factor_default = self.is_factor_default;
        }
    }
}

fn ids(replicas: &Replicas) -> proto::Ids {
    proto::Ids { ids: replicas.iter().map(|id| id.0).collect() }
}
