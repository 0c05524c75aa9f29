//! Decides what enters the ledger of losses ([`odradek_metadata::losses`]).
//!
//! The controller enters a loss in the same entry of the log as the decision that causes it. So a replica knows of an unclean
//! election before it cuts its log. Brokers add what only they can see: the offsets, the tails that they keep, damaged files, and the
//! records that groups have missed. They repeat their reports, so a known one changes nothing.
//!
//! An unclean election is only a doubt. Its *witnesses* are the replicas that had every committed record. The first one that is in
//! sync again without a cut resolves the entry, and a tail that any replica reports later opens it again. The same holds for the
//! reboot of the last complete replica of a topic that syncs each record.

use odradek_common::api_error::ApiError;
use odradek_common::remote::RemoteHeadKind;
use odradek_common::{BrokerEpoch, BrokerId, ErrorCode, LeaderEpoch, TopicIdPartition};
use odradek_metadata::losses::{LOSSES_MAX, Loss, LossCause, LossCopy, READER_BYTES_MAX};
use odradek_metadata::{Image, PartitionRegistration};

use crate::decider::{Context, Decider, Decision, Draft, Event};
use crate::effective::is_durable;
use crate::losses::LogEnd;

/// Of one entry. The tails of further ones stay on their brokers, and `odradek broker strays` lists them.
const COPIES_MAX: usize = 8;

impl Decider {
    /// Takes in a broker's findings. Those of unknown partitions are ignored.
    ///
    /// # Errors
    /// STALE_BROKER_EPOCH; UNSUPPORTED_VERSION below the record level of the ledger.
    pub fn report_losses(
        &mut self,
        context: &mut Context<'_>,
        broker: BrokerId,
        epoch: BrokerEpoch,
        losses: Vec<Loss>,
    ) -> Decision<Result<(), ApiError>> {
        if let Err(error) = self.check_broker_epoch(broker, epoch).and_then(|()| check_level(&self.overlay)) {
            return self.answer(Err(error));
        }
        let mut draft = self.draft(context);
        for loss in losses {
            draft.take_report(broker, Loss { is_acknowledged: false, ..loss });
        }
        self.decide(draft, Ok(()))
    }

    /// Acknowledges all of these losses or none. Returns those that were open.
    ///
    /// # Errors
    /// RESOURCE_NOT_FOUND.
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

/// # Errors
/// UNSUPPORTED_VERSION with the remedy, if a node may be too old for the ledger.
pub fn check_level(image: &Image) -> Result<(), ApiError> {
    if image.records_losses() {
        return Ok(());
    }
    let message =
        "This cluster records no losses yet. Run `odradek quorum features upgrade` when all nodes are upgraded.";
    Err(ApiError::new(ErrorCode::UnsupportedVersion, message))
}

/// The loss of a partition that goes on without the replicas that were complete. `before` is its state until now.
pub(crate) fn of_election(cause: LossCause, at: TopicIdPartition, before: &PartitionRegistration) -> Loss {
    Loss { leader_epoch: LeaderEpoch(before.leader_epoch.0.saturating_add(1)), ..Loss::new(cause, at) }
}

/// The logs of these brokers, as places where records may still be.
pub(crate) fn logs_of(brokers: impl Iterator<Item = BrokerId>) -> Vec<LossCopy> {
    brokers.map(|id| LossCopy { broker_id: id.0, path: String::new() }).collect()
}

impl Draft {
    fn take_report(&mut self, broker: BrokerId, mut loss: Loss) {
        let at = loss.partition;
        let Some(topic) = self.image.existing_or_kept_topic(at.topic_id) else { return };
        let Some(partition) = topic.partition(at.partition) else { return };
        match loss.cause {
            _ if !loss.witnesses.is_empty() => return self.resolve(loss.id, broker),
            LossCause::Cut | LossCause::UncleanElection | LossCause::LostReplicas => {
                if let Some(known) = self.election_behind(&loss) {
                    let mut completed = completed(known.clone(), &loss);
                    completed.is_acknowledged &= !known.is_resolved() || completed.is_resolved();
                    return self.write_loss(completed);
                }
                if loss.cause != LossCause::Cut {
                    return;
                }
                // A follower keeps uploaded records that it could not find in the store. Only the leader tells whether they are lost.
                if partition
                    .remote
                    .as_ref()
                    .is_some_and(|head| head.kind == RemoteHeadKind::Tier && loss.to <= Some(head.end))
                {
                    let overlaps =
                        |one: &&Loss| one.cause == LossCause::LostObject && one.from < loss.to && loss.from < one.to;
                    let Some(known) = self.image.losses().of_partition(at).rfind(overlaps).cloned() else { return };
                    return self.write_loss(completed(known, &Loss { from: None, to: None, ..loss }));
                }
                // A mirrored log is cut with an operator's permission, or is copied again from its source.
                loss.is_acknowledged = topic.mirrored().is_some();
            }
            LossCause::DamagedSegment => {
                loss.copies.extend(logs_of(partition.isr.iter().copied().filter(|id| *id != broker)))
            }
            // Retention has removed the object.
            LossCause::LostObject if partition.remote.as_ref().is_none_or(|head| Some(head.start) >= loss.to) => return,
            LossCause::LostObject | LossCause::Unread => {}
            LossCause::Overflow | LossCause::Restore | LossCause::Failover | LossCause::Uncopied => return,
        }
        self.note_loss(loss);
    }

    fn resolve(&mut self, id: i64, witness: BrokerId) {
        let Some(known) = self.image.losses().get(id).cloned() else { return };
        if known.witnesses.contains(&witness) && !known.is_acknowledged && known.from.is_some() && known.to.is_none() {
            let witnesses = Vec::new();
            self.write_loss(Loss { to: known.from, is_acknowledged: true, copies: Vec::new(), witnesses, ..known });
        }
    }

    /// Whether the broker is registering after a reboot that has cost this log no committed record, as far as its directories show.
    pub(crate) fn has_synced_log(&self, at: TopicIdPartition, broker: BrokerId) -> bool {
        self.rebooted == Some(broker) && is_durable(at.topic_id, broker, &self.image)
    }

    /// The broker's log of this partition, or all its logs, may no longer have what they had at an election.
    pub(crate) fn dismiss_witness(&mut self, broker: BrokerId, only: Option<TopicIdPartition>) {
        let ledger = self.image.losses();
        let is_spared =
            |loss: &Loss| loss.cause == LossCause::LostReplicas && self.has_synced_log(loss.partition, broker);
        let is_named = |loss: &&Loss| loss.witnesses.contains(&broker) && !is_spared(loss);
        let named: Vec<Loss> = match only {
            Some(at) => ledger.of_partition(at).filter(is_named).cloned().collect(),
            None => ledger.all().filter(is_named).cloned().collect(),
        };
        for mut loss in named {
            loss.witnesses.retain(|id| *id != broker);
            self.write_loss(loss);
        }
    }

    /// The entry of the first election after the reported records, or of another replica's cut at the same offset.
    fn election_behind(&self, report: &Loss) -> Option<&Loss> {
        self.image.losses().of_partition(report.partition).find(|known| {
            let is_same_cut = known.cause == LossCause::Cut && known.from == report.from;
            is_same_cut && known.leader_epoch == report.leader_epoch
                || known.is_of_election() && known.leader_epoch >= report.leader_epoch
        })
    }

    /// Enters a loss, or merges it into an earlier entry that it repeats.
    pub(crate) fn note_loss(&mut self, mut loss: Loss) {
        let Some(topic) = self.image.existing_or_kept_topic(loss.partition.topic_id) else { return };
        if !self.image.records_losses() {
            return;
        }
        loss.topic = topic.name.to_string();
        loss.reader.truncate(loss.reader.floor_char_boundary(READER_BYTES_MAX));
        let ledger = self.image.losses();
        if loss.is_of_election() {
            // A leader that has come and gone since may have written records, so its loss begins at another offset.
            let is_same = |known: &&Loss| known.is_acknowledged || loss.leader_epoch.0 - known.leader_epoch.0 <= 1;
            if let Some(known) = self.unlocated_loss(loss.partition).filter(is_same) {
                let is_acknowledged = known.is_acknowledged || loss.is_acknowledged;
                let leader_epoch = known.leader_epoch.max(loss.leader_epoch);
                let witnesses = known.witnesses.iter().copied().filter(|id| loss.witnesses.contains(id)).collect();
                let merged = Loss {
                    cause: loss.cause,
                    witnesses,
                    is_acknowledged,
                    leader_epoch,
                    last_at: self.time,
                    ..completed(known.clone(), &loss)
                };
                return self.write_loss(merged);
            }
        } else if loss.cause != LossCause::Cut && loss.to.is_some() {
            let alike = ledger.of_partition(loss.partition);
            let alike = alike.filter(|known| known.cause == loss.cause && known.reader == loss.reader);
            for known in Vec::from_iter(alike.cloned()) {
                if known.from <= loss.from && loss.to <= known.to {
                    // A broker names the damaged file once it has replaced it.
                    loss.copies.retain(|copy| !copy.path.is_empty());
                    return self.write_loss(completed(known, &Loss { from: None, to: None, ..loss }));
                }
                // A group that has not moved since the acknowledgement needs nobody again.
                if !known.is_acknowledged || loss.cause == LossCause::Unread && known.from == loss.from {
                    let count = known.count.saturating_add(1);
                    let merged = Loss { count, last_at: self.time, ..completed(known, &loss) };
                    return self.write_loss(merged);
                }
                if known.from <= loss.from {
                    loss.from = loss.from.max(known.to);
                }
            }
        }
        self.add_loss(loss);
    }

    pub(crate) fn add_loss(&mut self, mut loss: Loss) {
        let ledger = self.image.losses();
        let event = Event::LossRecorded { topic: loss.topic.clone(), partition: loss.partition.partition };
        let is_open = !loss.is_acknowledged;
        // The last place is that of the overflow.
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

    /// The last election whose first lost offset is unknown.
    pub(crate) fn unlocated_loss(&self, at: TopicIdPartition) -> Option<&Loss> {
        self.image.losses().of_partition(at).rfind(|known| known.is_of_election() && known.from.is_none())
    }

    /// The partition has a leader again, whose log ends at `end`.
    pub(crate) fn locate_loss(&mut self, at: TopicIdPartition, end: LogEnd) {
        let from = match end.last_epoch {
            LeaderEpoch::NONE => end.log_end,
            last_epoch => self.image.losses().first_lost(at, last_epoch, end.log_end),
        };
        if let Some(known) = self.unlocated_loss(at).cloned() {
            let located = Loss { from: Some(from), ..Loss::new(known.cause, at) };
            self.write_loss(completed(known, &located));
        }
    }
}

/// `known`, with the offsets and the copies of `news`.
fn completed(mut known: Loss, news: &Loss) -> Loss {
    // An end without a start is a reported high watermark. A log that reaches it gives no evidence of a loss.
    if known.from.is_none() && known.to <= news.from {
        known.to = None;
    }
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
