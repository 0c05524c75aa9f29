//! Leader elections across many partitions: after a broker is fenced, unfenced, shut down or restarted uncleanly, and
//! periodically (Kafka's `generateLeaderAndIsrUpdates` and its callers).
//!
//! [`crate::partition_change`] chooses the leader of a single partition. This module applies that choice, and records
//! any data loss that it may cause in the [ledger](crate::ledger).
//!
//! Callers must push the broker's new state into the draft first, because the draft's image determines which brokers
//! can lead.

use std::time::Duration;

use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::time::Instant;
use odradek_common::{BrokerId, PartitionIndex, TopicId, TopicIdPartition};
use odradek_metadata::proto::record::Kind;
use odradek_metadata::{DirectoryId, Image, PartitionRegistration};

use crate::decider::{Context, Decider, Draft, Event};
use crate::effective::{TopicSettings, TopicSettingsCache};
use crate::last_leader::is_last_in_isr_with_elr;
use crate::liveness::Liveness;
use crate::partition_change::{BuiltChange, Election, LeaderOutcome, PartitionChange};
use crate::recovery::OFFSET_GAP;
use crate::settings::Settings;
use crate::topics::default_directory;
use crate::unclean_recovery::can_stay_in_elr;

/// The maximum number of periodic preferred leader elections in one Raft entry, as in Kafka. The rest follow with the
/// next tick.
pub const ELECTIONS_PER_BALANCE_MAX: usize = 1000;

/// The interval at which partitions without a leader are checked again, because a config may allow an unclean election
/// meanwhile (the default of Kafka's `unclean.leader.election.interval.ms`).
pub const UNCLEAN_ELECTION_INTERVAL: Duration = Duration::from_secs(300);

/// Why a broker leaves the ISRs, which determines how far its logs can still be trusted.
#[derive(Clone, Copy, Debug)]
pub(crate) enum IsrDeparture {
    /// No broker leaves. The partitions are only checked for a due election.
    None,
    /// Nothing suggests that the broker's logs have lost records, so it may join the ELR.
    Clean(BrokerId),
    /// The broker's process died, but the new one has the same files and page cache. No record is lost, unless a volume
    /// was rolled back while mounted.
    Crashed(BrokerId),
    /// The broker's machine went down, or its directories are a copy, so its last records may be lost. That
    /// excludes the logs that have survived a [power failure](crate::power_failure).
    Unclean(BrokerId),
    /// The broker's logs are, or may be, an older copy. It must not even be remembered as the last known leader.
    Restored(BrokerId),
    /// The broker is not expected to return, and nothing is known about its logs.
    Unregistered(BrokerId),
}

impl Draft {
    /// Removes a fenced broker from the ISRs, and elects new leaders for the partitions that it led. Without ELR, the
    /// last member of an ISR stays in it.
    pub(crate) fn leave_isrs(&mut self, broker: BrokerId, settings: &Settings) {
        let affected = self.select_partitions_on(broker, |partition| partition.isr.contains(&broker));
        self.apply_departure_to_all(affected, IsrDeparture::Clean(broker), settings);
    }

    /// As [`Draft::leave_isrs`], for the broker's partitions in these directories.
    pub(crate) fn leave_isrs_in(&mut self, broker: BrokerId, directories: &[DirectoryId], settings: &Settings) {
        let affected = self.select_partitions_on(broker, |partition| {
            partition.isr.contains(&broker) && partition.directory(broker).is_some_and(|id| directories.contains(&id))
        });
        self.apply_departure_to_all(affected, IsrDeparture::Clean(broker), settings);
    }

    /// Updates a broker's partitions after its registration was replaced or removed.
    ///
    /// Unless it shut down cleanly, the broker leaves the ISRs and ELRs. Otherwise it could be elected with a log that
    /// has lost committed records, and the other replicas would truncate theirs to match (KIP-966). Without ELR, the
    /// last member of an ISR may stay, and so may an ELR member after a power failure (see [`Draft::apply_departure`]).
    pub(crate) fn handle_ended_registration(&mut self, departure: IsrDeparture, settings: &Settings) {
        let broker = match departure {
            IsrDeparture::None => return,
            // The broker stays in each ISR for which `is_last_in_isr_with_elr` holds, and those partitions wait until
            // it is unfenced.
            IsrDeparture::Clean(broker) => return self.leave_isrs_except_sole_copies(broker, |_| true, settings),
            IsrDeparture::Crashed(broker) => broker,
            IsrDeparture::Unclean(broker) | IsrDeparture::Restored(broker) | IsrDeparture::Unregistered(broker) => {
                let stays = |(at, id): &(_, BrokerId)| *id != broker || self.has_survived_power_failure(*at, broker);
                self.intact = self.intact.iter().copied().filter(stays).collect();
                broker
            }
        };

        let affected = self.select_partitions_on(broker, |partition| {
            let is_named =
                [&partition.isr, &partition.elr, &partition.last_known_elr].iter().any(|ids| ids.contains(&broker));
            // A reassignment may have been keeping this broker's replica as the source for a repair, and can complete
            // without it now.
            is_named || partition.is_contested() || partition.removing.contains(&broker)
        });
        self.apply_departure_to_all(affected, departure, settings);

        if !matches!(departure, IsrDeparture::Crashed(_)) {
            self.revoke_complete_replica(broker, None);
        }
        self.note_unclean_kept_replicas(broker, matches!(departure, IsrDeparture::Crashed(_)));
    }

    /// Elects leaders for the leaderless partitions of a broker that can lead again.
    pub(crate) fn elect_after_return(&mut self, broker: BrokerId, settings: &Settings) {
        let affected = self.select_partitions_on(broker, |partition| !partition.has_leader());
        self.apply_departure_to_all(affected, IsrDeparture::None, settings);
    }

    /// Elects leaders for all partitions without one, because a config may allow an unclean election.
    pub(crate) fn elect_for_leaderless(&mut self, settings: &Settings) {
        let affected = self.select_partitions(|partition| !partition.has_leader());
        self.apply_departure_to_all(affected, IsrDeparture::None, settings);
    }

    /// Re-evaluates all ELRs after a change of `min.insync.replicas`. Where the ISR is large enough for the new value,
    /// the high watermark advances without the ELR members, so they must lose their eligibility. For the same reason,
    /// no replica outside the ELR counts as intact any more.
    pub(crate) fn review_elr(&mut self, settings: &Settings) {
        let is_in_elr = |(at, id): &(TopicIdPartition, BrokerId)| {
            self.image.partition(at.topic_id, at.partition).is_some_and(|partition| partition.elr.contains(id))
        };
        self.intact = self.intact.iter().copied().filter(is_in_elr).collect();
        let affected = self.select_partitions(|partition| !partition.elr.is_empty());
        self.apply_departure_to_all(affected, IsrDeparture::None, settings);
    }

    /// Returns the partitions with a replica on `broker` that satisfy `wanted`.
    pub(crate) fn select_partitions_on(
        &self,
        broker: BrokerId,
        wanted: impl Fn(&PartitionRegistration) -> bool,
    ) -> Vec<TopicIdPartition> {
        let partitions = self.held(broker).filter(|(_, _, partition)| wanted(partition));
        partitions.map(|(topic, index, _)| TopicIdPartition { topic_id: topic.id, partition: index }).collect()
    }

    /// Whether the broker leads any partition.
    pub(crate) fn leads_any(&self, broker: BrokerId) -> bool {
        self.held(broker).any(|(_, _, partition)| partition.leader == broker)
    }

    /// Whether the broker is the only member of some ISR, so that its fencing may take a partition offline.
    pub(crate) fn is_last_in_some_isr(&self, broker: BrokerId) -> bool {
        self.held(broker).any(|(_, _, partition)| partition.isr.as_slice() == [broker])
    }

    /// Returns all partitions that satisfy `wanted`.
    fn select_partitions(&self, wanted: impl Fn(&PartitionRegistration) -> bool) -> Vec<TopicIdPartition> {
        let partitions = self.image.partitions().filter(|(_, _, partition)| wanted(partition));
        partitions.map(|(topic, index, _)| TopicIdPartition { topic_id: topic.id, partition: index }).collect()
    }

    /// Updates ISR and leader of these partitions after `departure`.
    pub(crate) fn apply_departure_to_all(
        &mut self,
        partitions: Vec<TopicIdPartition>,
        departure: IsrDeparture,
        settings: &Settings,
    ) {
        let mut cache = TopicSettingsCache::default();
        for at in partitions {
            let Some(topic_settings) = cache.get(at, &self.image, settings) else { continue };
            self.apply_departure(at, topic_settings, departure);
        }
    }

    /// Updates one partition's ISR, ELR and leader after `departure`. For an `Unclean` or `Restored` departure, this
    /// records a possible data loss unless a remaining replica is known to have all committed records.
    pub(crate) fn apply_departure(
        &mut self,
        at: TopicIdPartition,
        settings: TopicSettings,
        mut departure: IsrDeparture,
    ) {
        let Some(before) = self.image.partition(at.topic_id, at.partition).cloned() else { return };
        let mut stays_eligible = false;
        match departure {
            IsrDeparture::Crashed(broker) => self.mark_intact(at, &before, broker, settings),
            IsrDeparture::Unclean(broker) if self.has_survived_power_failure(at, broker) => {
                self.mark_intact(at, &before, broker, settings);
                stays_eligible = can_stay_in_elr(&before, settings, &self.image);
            }
            IsrDeparture::Unclean(broker) | IsrDeparture::Restored(broker) => {
                self.record_possible_loss(at, &before, broker)
            }
            IsrDeparture::None | IsrDeparture::Clean(_) | IsrDeparture::Unregistered(_) => {}
        }

        if let IsrDeparture::Crashed(broker) | IsrDeparture::Unclean(broker) = departure
            && !settings.elr_enabled
            && before.isr.as_slice() == [broker]
        {
            // Without ELR, the last ISR member stays in the ISR and is re-elected unchecked. If another replica may
            // have a longer log, empty the ISR instead, so that the replicas' log ends are compared.
            if self.can_elect_without_log_reports(at, &before, broker) {
                self.guard_schema_ids_on_possible_loss(at);
            } else {
                departure = IsrDeparture::Restored(broker);
            }
        }

        // If the last leader leaves cleanly with its directory online, it is not known to have records that only it
        // holds, so ending the wait for it is not recorded as a loss.
        let is_last_leader_released =
            matches!(departure, IsrDeparture::Clean(id) if is_last_in_isr_with_elr(&self.image, &before, id));
        self.change_and_record_loss(at, settings, is_last_leader_released, |change| {
            let change = change.election(settings.election());
            match departure {
                IsrDeparture::None => change,
                IsrDeparture::Clean(broker) => change.isr_without(broker),
                IsrDeparture::Unclean(broker) if stays_eligible => change.isr_without(broker),
                IsrDeparture::Crashed(broker) | IsrDeparture::Unclean(broker) | IsrDeparture::Unregistered(broker) => {
                    change.unclean_shutdown(broker)
                }
                IsrDeparture::Restored(broker) => change.lost_records(broker),
            }
        });
    }

    /// Applies the change that `describe` specifies to one partition. Returns the outcome of the election, or `None` if
    /// nothing changes.
    pub(crate) fn change_partition(
        &mut self,
        at: TopicIdPartition,
        settings: TopicSettings,
        describe: impl FnOnce(PartitionChange<'_>) -> PartitionChange<'_>,
    ) -> Option<LeaderOutcome> {
        self.change_and_record_loss(at, settings, false, describe)
    }

    /// Applies a change to one partition, and records any data loss that it may cause.
    ///
    /// `is_last_leader_released` means that the last leader is not known to have unreplicated records, so that ending
    /// the wait for it (see [`crate::last_leader`]) is not recorded as a loss.
    fn change_and_record_loss(
        &mut self,
        at: TopicIdPartition,
        settings: TopicSettings,
        is_last_leader_released: bool,
        describe: impl FnOnce(PartitionChange<'_>) -> PartitionChange<'_>,
    ) -> Option<LeaderOutcome> {
        let before = self.image.partition(at.topic_id, at.partition)?.clone();
        let elected = self.push_change(at, &before, settings, describe)?;
        let after = self.image.partition(at.topic_id, at.partition)?.clone();

        if let LeaderOutcome::Unclean(leader) = elected {
            self.high_watermarks.remove(&at);
            self.record_unclean_election(at, &before, leader);
        } else if !is_last_leader_released {
            self.record_loss_if_last_leader_skipped(at, &before);
        }
        if matches!(elected, LeaderOutcome::LastKnown(_) | LeaderOutcome::Unclean(_)) {
            self.guard_schema_ids_on_possible_loss(at);
        }

        if after.isr.len() >= settings.min_in_sync_of(&after, &self.image) && after.has_leader() {
            // The high watermark can now advance, so replicas outside the ISR no longer have every committed record.
            self.clear_intact(at);
        }
        if !before.has_leader() && after.has_leader() && after.is_reassigning() {
            // The new leader may be the last replica that the reassignment has waited for.
            self.push_change(at, &after, settings, |change| change);
        }
        Some(elected)
    }

    fn push_change(
        &mut self,
        at: TopicIdPartition,
        partition: &PartitionRegistration,
        settings: TopicSettings,
        describe: impl FnOnce(PartitionChange<'_>) -> PartitionChange<'_>,
    ) -> Option<LeaderOutcome> {
        let image = &self.image;
        let can_lead = |id: BrokerId| can_lead(image, partition, id);
        let room = |id: BrokerId| self.full.room(image, partition, id);
        let is_whole = |id: BrokerId| !self.marks.is_damaged(at, partition, id) || active(Bug::MarkedLeaderStays);
        let holds_move = |remaining: &[BrokerId], removing: &[BrokerId]| {
            self.marks.must_keep_old_replicas(image, at, partition, remaining, removing)
        };
        let is_furthest = |id: BrokerId| self.can_elect_without_log_reports(at, partition, id);
        let awaits_comparison = |id: BrokerId| self.intact.contains(&(at, id));
        let default_directory = |id: BrokerId| default_directory(image, id);

        let change = PartitionChange::new(
            partition,
            at,
            &can_lead,
            settings.min_in_sync_of(partition, image),
            settings.elr_enabled,
        )
        .room(&room)
        .is_undamaged(&is_whole)
        .must_keep_old_replicas(&holds_move)
        .can_elect_last_known(&is_furthest)
        .awaits_comparison(&awaits_comparison)
        .default_directory(&default_directory);
        let BuiltChange { record, elected } = describe(change).build()?;

        // A removed replica's log will be deleted, so it can no longer prove that nothing was lost.
        if let Some(replicas) = &record.replicas {
            for removed in partition.replicas.iter().filter(|id| !replicas.ids.contains(&id.0)) {
                self.intact.remove(&(at, *removed));
            }
        }

        self.emit_election_event(at, elected);
        let replicas = record.replicas.clone();
        self.push(Kind::PartitionChange(record));
        let is_removed = |id: &&BrokerId| replicas.as_ref().is_some_and(|replicas| !replicas.ids.contains(&id.0));
        partition.replicas.iter().filter(is_removed).for_each(|id| self.revoke_complete_replica(*id, Some(at)));
        Some(elected)
    }

    fn emit_election_event(&mut self, at: TopicIdPartition, elected: LeaderOutcome) {
        if matches!(elected, LeaderOutcome::Unchanged | LeaderOutcome::Clean(_)) {
            return;
        }
        let Some(topic) = self.image.topic(at.topic_id) else { return };
        let topic = topic.name.to_string();
        let partition = at.partition;
        match elected {
            LeaderOutcome::Unchanged | LeaderOutcome::Clean(_) => {}
            LeaderOutcome::LastKnown(leader) => self.event(Event::LastKnownLeaderElected { topic, partition, leader }),
            LeaderOutcome::Unclean(leader) => self.event(Event::UncleanElection { topic, partition, leader }),
            LeaderOutcome::NoLeader => self.event(Event::PartitionOffline { topic, partition }),
        }
    }
}

/// Whether `id` is active and has its directory of this partition online.
pub(crate) fn can_lead(image: &Image, partition: &PartitionRegistration, id: BrokerId) -> bool {
    image.broker(id).is_some_and(|broker| {
        broker.is_active() && partition.directory(id).is_none_or(|directory| broker.has_online_directory(directory))
    })
}

/// Returns true if an in-sync replica may still be using metadata from before a quorum recovery. Preferred elections
/// must wait for it, because writes that were accepted under the old metadata would be lost if the new leader lacks
/// them.
pub(crate) fn awaits_recovered_metadata(image: &Image, partition: &PartitionRegistration, liveness: &Liveness) -> bool {
    partition.has_leader() && liveness.lowest_offset(partition.isr.iter().copied()) < image.offset() - OFFSET_GAP / 2
}

impl Decider {
    /// Runs the periodic elections that are due: moves leadership back to preferred replicas, and retries leaderless
    /// partitions.
    pub(crate) fn run_due_elections(&mut self, context: &Context<'_>, draft: &mut Draft) {
        let now = context.now.instant;
        self.log_ends.retain_leaderless(&draft.image);
        if now >= self.unclean_due {
            self.unclean_due = now + UNCLEAN_ELECTION_INTERVAL;
            draft.elect_for_leaderless(&self.settings);
        }
        if self.settings.leader_rebalance_enable && now >= self.balance_due {
            self.balance_from = balance_leaders(draft, self.balance_from, &self.liveness, &self.settings);
            let more = self.balance_from.is_some();
            // If the limit of elections was reached, the next tick continues immediately.
            let wait = if more { Duration::ZERO } else { self.settings.leader_imbalance_check_interval };
            self.balance_due = now + wait;
        }
    }

    /// Returns the time of the next periodic election.
    pub(crate) fn elections_due(&self) -> Instant {
        if self.settings.leader_rebalance_enable { self.balance_due.min(self.unclean_due) } else { self.unclean_due }
    }
}

/// Moves leadership back to the preferred replicas, starting at partition `from`. Returns the partition at which to
/// continue if the limit for one entry was reached. As in Kafka with KRaft, `leader.imbalance.per.broker.percentage`
/// has no effect.
fn balance_leaders(
    draft: &mut Draft,
    from: Option<TopicIdPartition>,
    liveness: &Liveness,
    settings: &Settings,
) -> Option<TopicIdPartition> {
    let from = from.unwrap_or(TopicIdPartition { topic_id: TopicId::ZERO, partition: PartitionIndex(0) });
    let image = draft.image.clone();
    let mut cache = TopicSettingsCache::default();
    let mut elections = 0;

    for topic in image.topics_from(from.topic_id) {
        for (index, partition) in topic.partitions() {
            let at = TopicIdPartition { topic_id: topic.id, partition: index };
            if !partition.has_leader()
                || partition.has_preferred_leader()
                || at < from
                || awaits_recovered_metadata(&image, partition, liveness)
            {
                continue;
            }
            if elections == ELECTIONS_PER_BALANCE_MAX {
                return Some(at);
            }

            let Some(topic_settings) = cache.get(at, &draft.image, settings) else { continue };
            let change = draft.change_partition(at, topic_settings, |change| change.election(Election::Preferred));
            elections += usize::from(change.is_some());
        }
    }
    None
}
