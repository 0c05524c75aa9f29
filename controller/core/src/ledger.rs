//! Decides what is written to the data loss ledger. See [`odradek_metadata::losses`] for what an entry means.
//!
//! Entries have two sources:
//!
//! - **The controller** records a loss in the same Raft entry as the decision that causes it. A replica therefore
//!   learns of an unclean election before it truncates its log, and can keep the truncated records on disk as a *tail*.
//! - **Brokers** report what only they can see: the affected offsets, their tails, corrupt segments, missing remote
//!   objects, and records that were deleted before a group read them. They repeat their reports, so a duplicate must
//!   not add an entry.
//!
//! An unclean election is only a *possible* loss, because the new leader may have every committed record after all. The
//! entry lists the *complete replicas*, which are known to have had them all, and waits for evidence:
//!
//! ```text
//! offset      7    8    9    10
//! broker 2    e1   e1              elected uncleanly in epoch 2     entry: from = 9, to = unknown
//!
//! broker 1    e1   e1              (a) rejoins without truncating   resolved: from = to = 9
//! broker 1    e1   e1   e1   e1    (b) truncates 9 and 10           confirmed: from = 9, to = 11
//! ```
//!
//! Broker 1 is the complete replica, and was down during the election. In case (a), the entry is acknowledged
//! automatically, and is reopened if any replica reports a tail later. In case (b), it stays open until an operator
//! acknowledges it. A replica that may have lost data since the election no longer counts as complete, because its
//! shorter log would prove nothing.

use odradek_common::api_error::ApiError;
use odradek_common::remote::RemoteHeadKind;
use odradek_common::{BrokerEpoch, BrokerId, ErrorCode, LeaderEpoch, TopicIdPartition};
use odradek_metadata::PartitionRegistration;
use odradek_metadata::losses::{LOSSES_MAX, Loss, LossCause, LossCopy, READER_BYTES_MAX};

use crate::decider::{Context, Decider, Decision, Draft, Event};
use crate::unclean_recovery::LogEnd;

/// The maximum number of surviving copies that one ledger entry lists. Further truncated tails stay on their brokers,
/// where `odradek broker strays` lists them.
const COPIES_MAX: usize = 8;

impl Decider {
    /// Merges a broker's data loss reports into the ledger. Reports for unknown partitions are ignored.
    ///
    /// # Errors
    /// STALE_BROKER_EPOCH.
    pub fn report_losses(
        &mut self,
        context: &mut Context<'_>,
        broker: BrokerId,
        epoch: BrokerEpoch,
        losses: Vec<Loss>,
    ) -> Decision<Result<(), ApiError>> {
        if let Err(error) = self.check_broker_epoch(broker, epoch) {
            return self.answer(Err(error));
        }
        let mut draft = self.draft(context);
        for loss in losses {
            draft.apply_loss_report(broker, Loss { is_acknowledged: false, ..loss });
        }
        self.decide(draft, Ok(()))
    }

    /// Acknowledges the ledger entries with these IDs atomically. Returns the IDs of those that were not acknowledged
    /// before.
    ///
    /// # Errors
    /// RESOURCE_NOT_FOUND if an ID does not exist.
    pub fn acknowledge_losses(
        &mut self,
        context: &mut Context<'_>,
        ids: &[i64],
    ) -> Decision<Result<Vec<i64>, ApiError>> {
        let mut draft = self.draft(context);
        let mut acknowledged = Vec::new();
        for id in ids {
            let Some(loss) = draft.image.losses().get(*id) else {
                let message = format!("There is no loss {id}; `odradek loss list --all` shows the ledger.");
                return self.answer(Err(ApiError::new(ErrorCode::ResourceNotFound, message)));
            };
            if !loss.is_acknowledged {
                draft.push(Loss { is_acknowledged: true, ..loss.clone() }.record());
                acknowledged.push(*id);
            }
        }
        self.decide(draft, Ok(acknowledged))
    }
}

/// Creates the ledger entry, still without offsets, for a partition that continues without any replica known to be
/// complete. `before` is the partition's state before the change. The entry carries the next leader epoch, so that it
/// covers records of all earlier epochs.
pub(crate) fn election_loss(cause: LossCause, at: TopicIdPartition, before: &PartitionRegistration) -> Loss {
    Loss { leader_epoch: LeaderEpoch(before.leader_epoch.0.saturating_add(1)), ..Loss::new(cause, at) }
}

/// Returns a [`LossCopy`] for the log of each broker, as a place where the lost records may still exist.
pub(crate) fn copies_in_logs_of(brokers: impl Iterator<Item = BrokerId>) -> Vec<LossCopy> {
    brokers.map(|id| LossCopy { broker_id: id.0, path: String::new() }).collect()
}

impl Draft {
    /// Applies one report from `broker` to the ledger.
    fn apply_loss_report(&mut self, broker: BrokerId, mut loss: Loss) {
        let at = loss.partition;
        let Some(topic) = self.image.existing_or_kept_topic(at.topic_id) else { return };
        let Some(partition) = topic.partition(at.partition) else { return };
        match loss.cause {
            // A report that lists a complete replica states that nothing was lost.
            _ if !loss.complete_replicas.is_empty() => return self.resolve_as_no_loss(loss.id, broker),
            LossCause::Cut | LossCause::UncleanElection | LossCause::LostReplicas => {
                // Add the offsets and the tail to the entry that explains them. New evidence of a loss reopens a
                // resolved entry, but not one that an operator has acknowledged.
                if let Some(known) = self.find_entry_for_report(&loss) {
                    let mut completed = merge_losses(known.clone(), &loss);
                    completed.is_acknowledged &= !known.is_resolved() || completed.is_resolved();
                    return self.write_loss(completed);
                }

                // Only the controller creates entries for elections.
                if loss.cause != LossCause::Cut {
                    return;
                }

                // A follower keeps a tail of uploaded records if it cannot find them in the object store. That is a
                // loss only if the leader has reported those objects as lost, and the tail is then added to that entry.
                if partition
                    .remote
                    .as_ref()
                    .is_some_and(|head| head.kind == RemoteHeadKind::Tier && loss.to <= Some(head.end))
                {
                    let overlaps =
                        |one: &&Loss| one.cause == LossCause::LostObject && one.from < loss.to && loss.from < one.to;
                    let Some(known) = self.image.losses().of_partition(at).rfind(overlaps).cloned() else { return };
                    return self.write_loss(merge_losses(known, &Loss { from: None, to: None, ..loss }));
                }

                // Truncation of a mirrored log needs no acknowledgement: an operator has permitted it, or the records
                // are fetched again from the source cluster.
                loss.is_acknowledged = topic.mirrored().is_some();
            }
            LossCause::DamagedSegment => {
                loss.copies.extend(copies_in_logs_of(partition.isr.iter().copied().filter(|id| *id != broker)))
            }
            // The object is no longer needed, because retention has removed its offsets.
            LossCause::LostObject if partition.remote.as_ref().is_none_or(|head| Some(head.start) >= loss.to) => return,
            LossCause::LostObject | LossCause::Unread => {}

            // Only the controller records these causes.
            LossCause::Overflow | LossCause::Restore | LossCause::Failover | LossCause::Uncopied => return,
        }
        self.record_loss(loss);
    }

    /// Closes entry `id` as having lost nothing, because the complete replica on this broker has rejoined the ISR
    /// without truncating. Does nothing if the broker no longer counts as complete, if the entry is acknowledged or
    /// lacks its first offset, or if it has an end offset, which is evidence of a real loss.
    fn resolve_as_no_loss(&mut self, id: i64, replica: BrokerId) {
        let Some(known) = self.image.losses().get(id).cloned() else { return };
        if known.complete_replicas.contains(&replica)
            && !known.is_acknowledged
            && known.from.is_some()
            && known.to.is_none()
        {
            let complete_replicas = Vec::new();
            self.write_loss(Loss {
                to: known.from,
                is_acknowledged: true,
                copies: Vec::new(),
                complete_replicas,
                ..known
            });
        }
    }

    /// Stops counting the broker as a complete replica in the ledger entries of partition `only`, or of all partitions.
    ///
    /// Called when its log may have lost records since the election. Such a replica could rejoin without truncating
    /// anything, and would then wrongly resolve a real loss. A log that has survived a power failure still counts.
    pub(crate) fn revoke_complete_replica(&mut self, broker: BrokerId, only: Option<TopicIdPartition>) {
        let ledger = self.image.losses();
        let is_named = |loss: &&Loss| {
            loss.complete_replicas.contains(&broker) && !self.has_survived_power_failure(loss.partition, broker)
        };
        let named: Vec<Loss> = match only {
            Some(at) => ledger.of_partition(at).filter(is_named).cloned().collect(),
            None => ledger.all().filter(is_named).cloned().collect(),
        };
        for mut loss in named {
            loss.complete_replicas.retain(|id| *id != broker);
            self.write_loss(loss);
        }
    }

    /// Returns the ledger entry that a report belongs to: that of the first election after the reported records were
    /// written, or that of another replica's truncation at the same offset and epoch.
    fn find_entry_for_report(&self, report: &Loss) -> Option<&Loss> {
        self.image.losses().of_partition(report.partition).find(|known| {
            let is_same_truncation = known.cause == LossCause::Cut && known.from == report.from;
            is_same_truncation && known.leader_epoch == report.leader_epoch
                || known.is_caused_by_election() && known.leader_epoch >= report.leader_epoch
        })
    }

    /// Records a loss in the ledger, merging it into an existing entry if it repeats one.
    pub(crate) fn record_loss(&mut self, mut loss: Loss) {
        let Some(topic) = self.image.existing_or_kept_topic(loss.partition.topic_id) else { return };
        loss.topic = topic.name.to_string();
        loss.reader.truncate(loss.reader.floor_char_boundary(READER_BYTES_MAX));

        let ledger = self.image.losses();
        if loss.is_caused_by_election() {
            // Merge with an earlier election whose offsets are still unknown. An open entry is not merged across a
            // leader in between, which may have written records, so that the new loss begins at another offset.
            let is_same = |known: &&Loss| known.is_acknowledged || loss.leader_epoch.0 - known.leader_epoch.0 <= 1;
            if let Some(known) = self.election_loss_without_offset(loss.partition).filter(is_same) {
                let is_acknowledged = known.is_acknowledged || loss.is_acknowledged;
                let leader_epoch = known.leader_epoch.max(loss.leader_epoch);

                // A replica can prove that nothing was lost only if it was complete both times.
                let complete_replicas =
                    known.complete_replicas.iter().copied().filter(|id| loss.complete_replicas.contains(id)).collect();
                let merged = Loss {
                    cause: loss.cause,
                    complete_replicas,
                    is_acknowledged,
                    leader_epoch,
                    last_at: self.time,
                    ..merge_losses(known.clone(), &loss)
                };
                return self.write_loss(merged);
            }
        } else if loss.cause != LossCause::Cut && loss.to.is_some() {
            let alike = ledger.of_partition(loss.partition);
            let alike = alike.filter(|known| known.cause == loss.cause && known.reader == loss.reader);
            for known in Vec::from_iter(alike.cloned()) {
                if known.from <= loss.from && loss.to <= known.to {
                    // The range is already recorded. Only a path can be new, because a broker reports the damaged file
                    // once it has replaced it.
                    loss.copies.retain(|copy| !copy.path.is_empty());
                    return self.write_loss(merge_losses(known, &Loss { from: None, to: None, ..loss }));
                }

                // Extend an open entry. Also extend an acknowledged one for a group that has not advanced since, which
                // needs no second acknowledgement.
                if !known.is_acknowledged || loss.cause == LossCause::Unread && known.from == loss.from {
                    let count = known.count.saturating_add(1);
                    let merged = Loss { count, last_at: self.time, ..merge_losses(known, &loss) };
                    return self.write_loss(merged);
                }

                // Leave out the offsets that the acknowledged entry already covers.
                if known.from <= loss.from {
                    loss.from = loss.from.max(known.to);
                }
            }
        }

        self.add_loss(loss);
    }

    /// Adds a new entry to the ledger without merging. If the ledger is full of unacknowledged entries, an
    /// unacknowledged loss is only counted in the overflow entry, and an acknowledged one is dropped.
    pub(crate) fn add_loss(&mut self, mut loss: Loss) {
        let ledger = self.image.losses();
        let event = Event::LossRecorded { topic: loss.topic.clone(), partition: loss.partition.partition };
        let is_open = !loss.is_acknowledged;

        // The last slot is reserved for the overflow entry.
        if ledger.open_count() + 1 >= LOSSES_MAX {
            if !is_open {
                return;
            }
            loss = match ledger.overflow() {
                Some(known) => Loss { count: known.count.saturating_add(1), last_at: self.time, ..known.clone() },
                None => Loss::new(LossCause::Overflow, Loss::NO_PARTITION),
            };
        }

        if loss.cause != LossCause::Overflow || loss.id == 0 {
            loss = Loss { id: ledger.next_id(), first_at: self.time, last_at: self.time, count: 1, ..loss };
        }
        self.write_loss(loss);
        if is_open {
            self.event(event);
        }
    }

    fn write_loss(&mut self, mut loss: Loss) {
        loss.copies.truncate(COPIES_MAX);
        if self.image.losses().get(loss.id) != Some(&loss) {
            self.push(loss.record());
        }
    }

    /// Returns the partition's latest ledger entry for an election whose first lost offset is not known yet.
    pub(crate) fn election_loss_without_offset(&self, at: TopicIdPartition) -> Option<&Loss> {
        self.image.losses().of_partition(at).rfind(|known| known.is_caused_by_election() && known.from.is_none())
    }

    /// Fills in the first lost offset of the partition's pending election entry, now that the new leader's log is known
    /// to end at `end`.
    pub(crate) fn set_first_lost_offset(&mut self, at: TopicIdPartition, end: LogEnd) {
        let from = match end.last_epoch {
            LeaderEpoch::NONE => end.log_end,
            last_epoch => self.image.losses().first_lost_offset(at, last_epoch, end.log_end),
        };
        if let Some(known) = self.election_loss_without_offset(at).cloned() {
            let located = Loss { from: Some(from), ..Loss::new(known.cause, at) };
            self.write_loss(merge_losses(known, &located));
        }
    }
}

/// Returns `known` with its offset range widened to cover `news`, and with the copies of `news` added. A copy with a
/// path replaces the same broker's copy without one.
fn merge_losses(mut known: Loss, news: &Loss) -> Loss {
    known.from = known.from.into_iter().chain(news.from).min();
    known.to = known.to.max(news.to);

    for copy in &news.copies {
        let is_known = |old: &LossCopy| old == copy || old.broker_id == copy.broker_id && copy.path.is_empty();
        if !known.copies.iter().any(is_known) {
            known.copies.retain(|old| old.broker_id != copy.broker_id || !old.path.is_empty());
            known.copies.push(copy.clone());
        }
    }
    known
}
