//! The messages on a broker's liveness stream, and the decisions that follow from them or from their absence (Kafka's
//! `BrokerHeartbeatManager` and `processBrokerHeartbeat`, KIP-631, KIP-866).
//!
//! A broker is fenced, unfenced, or in controlled shutdown. It is unfenced once it has caught up with its own registration. When a
//! broker wants to shut down, one decision moves its leaders and removes it from every ISR. Once every active broker has applied that
//! decision, the broker is fenced and may stop. A broker that an operator has fenced stays fenced ([`crate::fencing`]).

use std::collections::BTreeSet;
use std::time::Duration;

use odradek_common::api_error::ApiError;
use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::time::{Instant, Now};
use odradek_common::{BrokerEpoch, BrokerId, ErrorCode, TopicIdPartition, Uuid, optional_assert};
use odradek_metadata::proto::{self, record::Kind};
use odradek_metadata::{BrokerRegistration, DirectoryId};

use crate::damage::BrokerMarks;
use crate::decider::{Context, Decider, Decision, Draft, Event, RECORDS_PER_REQUEST_MAX};
use crate::liveness::{FenceReason, StreamId, TICK_INTERVAL, TICK_INTERVAL_MAX, Verdict};
use crate::settings::Settings;

/// One message of a broker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Heartbeat {
    pub broker_id: BrokerId,
    pub broker_epoch: BrokerEpoch,
    pub incarnation: Uuid,
    /// The last metadata offset that the broker has applied.
    pub metadata_offset: i64,
    pub want_fence: bool,
    pub want_shutdown: bool,
    /// The broker may still acknowledge records, so it cannot name its sole copies yet.
    pub is_resigning: bool,
    /// The partitions in which only this broker may have records with `acks=1`. They wait for it after its shutdown.
    pub sole_copies: BTreeSet<TopicIdPartition>,
    pub offline_log_dirs: Vec<DirectoryId>,
    /// Online directories without room for clients' records.
    pub full_log_dirs: Vec<DirectoryId>,
    /// The replicas that are marked as corrupt.
    pub marks: BrokerMarks,
    /// The longest pause before the next message. `None` from a broker of a released version.
    pub next_heartbeat: Option<Duration>,
    /// The time that the sender needs to open a stream on a new connection.
    pub reconnect_time: Duration,
    /// The brokers whose fetches or fetch responses are overdue at the sender.
    pub silent_peers: Vec<(BrokerId, BrokerEpoch)>,
}

/// The response to a heartbeat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HeartbeatReply {
    pub is_caught_up: bool,
    pub is_fenced: bool,
    pub should_shut_down: bool,
}

impl Decider {
    /// Handles a message on a liveness stream.
    ///
    /// # Errors
    /// STALE_BROKER_EPOCH: the broker is not registered, or another incarnation is. The shell sends the error and ends the stream.
    pub fn heartbeat(
        &mut self,
        context: &mut Context<'_>,
        stream: StreamId,
        message: &Heartbeat,
    ) -> Decision<Result<HeartbeatReply, ApiError>> {
        let id = message.broker_id;
        let now = context.now.instant;
        let broker = match self.check_incarnation(message) {
            Ok(broker) => broker,
            Err(error) => return self.answer(Err(error)),
        };
        let caught_up = message.metadata_offset >= broker.epoch.0;
        self.liveness.note_reports(message, &self.overlay, now);
        let liveness = self.liveness.entry(id, broker.epoch, now);
        liveness.heard(stream, message.metadata_offset, now);
        liveness.reconnect_time = message.reconnect_time;
        let shutdown_offset = liveness.shutdown_offset;
        let has_new_marks = self.marks.heard(id, &message.marks);
        if liveness.full.heard(&message.full_log_dirs, now) || has_new_marks {
            self.liveness.tick_due = self.liveness.tick_due.min(now);
        }

        let mut draft = self.draft(context);
        draft.take_log_dirs_offline(&broker, &message.offline_log_dirs, &self.settings);
        let mut reply = HeartbeatReply { is_caught_up: caught_up, ..HeartbeatReply::default() };
        if broker.fenced {
            let log_dir_online = message.offline_log_dirs.is_empty() || !broker.log_dirs.is_empty();
            if message.want_shutdown {
                reply.should_shut_down = true;
            } else if !message.want_fence && !broker.fenced_by_operator && caught_up && log_dir_online {
                draft.unfence(&broker, &self.settings);
                self.continue_decommissions(&mut draft, context.now);
            }
        } else if draft.image.broker(id).is_some_and(|broker| broker.fenced) {
            // It was fenced above, because its last directory went offline.
        } else if broker.in_controlled_shutdown {
            let others = draft.image.brokers().filter(|other| other.is_active()).map(|other| other.id);
            let lowest = self.liveness.lowest_offset(others);
            // Unknown after a change of controller. A broker that has applied the current offset has applied the shutdown, too.
            let moved_at = shutdown_offset.unwrap_or(self.overlay.offset());
            self.liveness.entry(id, broker.epoch, now).shutdown_offset = Some(moved_at);
            let awaits_sole_copies = message.is_resigning && draft.is_awaited_as_last_leader(id);
            if moved_at <= lowest && !draft.leads_any(id) && !awaits_sole_copies {
                draft.mark_fenced(&broker, FenceReason::ShutDown);
                draft.leave_isrs_except_sole_copies(id, |at| message.sole_copies.contains(&at), &self.settings);
                reply.should_shut_down = true;
            }
        } else if message.want_fence {
            let reason = if message.want_shutdown { FenceReason::ShutDown } else { FenceReason::Asked };
            draft.fence(&broker, reason, &self.settings);
            reply.should_shut_down = message.want_shutdown;
        } else if message.want_shutdown {
            if draft.leads_any(id) {
                draft.begin_controlled_shutdown(&broker, message, &self.settings);
                self.liveness.entry(id, broker.epoch, now).shutdown_offset = Some(draft.offset);
            } else {
                draft.fence(&broker, FenceReason::ShutDown, &self.settings);
                reply.should_shut_down = true;
            }
        }
        reply.is_fenced = draft.image.broker(id).is_none_or(|broker| broker.fenced);
        assert!(reply.is_fenced || !reply.should_shut_down, "only a fenced broker may stop");
        let mut decision = self.decide(draft, Ok(reply));
        if let Some(held) = self.first_held
            && decision.records.is_empty()
            && !reply.is_fenced
        {
            // The next heartbeat is read after this response. If it waited for a handover, a frozen broker would be noticed later.
            decision.offset = held - 1;
        }
        if let Some(liveness) = self.liveness.brokers.get_mut(&id) {
            liveness.response_offset = decision.offset;
        }
        decision
    }

    /// Notes how far the log is applied. Called before each [`Decider::tick`].
    ///
    /// The response to a heartbeat waits for the decisions before it, and the broker's next heartbeat is read only after that. The
    /// wait is therefore no silence of the broker.
    pub fn excuse_waiting_brokers(&mut self, applied: i64, now: Instant) {
        self.liveness.excuse_waiting(applied, now);
    }

    /// Notes that a liveness stream has ended. A later [`Decider::tick`] decides on the consequences.
    pub fn stream_closed(&mut self, broker: BrokerId, stream: StreamId, now: Now) {
        self.liveness.closed(broker, stream, now.instant);
    }

    /// Notes that the broker's port refused a connection after the end of that stream. The process is gone, and the next
    /// [`Decider::tick`], which is due now, fences the broker.
    pub fn process_gone(&mut self, broker: BrokerId, stream: StreamId, now: Now) {
        self.liveness.refused(broker, stream, now.instant);
    }

    /// The time of the next [`Decider::tick`]. Any input may make it earlier.
    pub fn tick_due(&self) -> Instant {
        self.liveness.tick_due
    }

    /// Fences dead brokers, runs due elections and removes expired tokens and deleted topics. Called at [`Decider::tick_due`],
    /// before any other input that has waited as long, so that a stall of this process is detected first and not counted as the
    /// brokers' silence.
    ///
    /// One broker is always fenced in one entry. Further dead brokers wait for the next tick once the entry is large, because the
    /// death of many brokers would exceed the largest entry that Raft can send. That tick is due at once.
    pub fn tick(&mut self, context: &mut Context<'_>) -> Decision<()> {
        let now = context.now.instant;
        let mut draft = self.draft(context);
        if let Some(stalled) = self.liveness.tick(now) {
            draft.event(Event::ControllerStalled { millis: millis(stalled) });
        }
        let unfenced: Vec<_> = self.overlay.alive_brokers().cloned().collect();
        for broker in unfenced {
            let reason = match self.liveness.verdict(broker.id, now) {
                Verdict::Alive => match self.liveness.witness_of(broker.id) {
                    Some(witness) if !draft.is_last_in_some_isr(broker.id) => {
                        FenceReason::Witnessed { millis: millis(self.liveness.silence(broker.id, now)), witness }
                    }
                    _ => continue,
                },
                Verdict::ConnectionLost => FenceReason::ConnectionLost,
                Verdict::ProcessGone => FenceReason::ProcessGone,
                Verdict::Dead(silence) => FenceReason::Silent { millis: millis(silence) },
                Verdict::Silent(_) if draft.is_last_in_some_isr(broker.id) => continue,
                Verdict::Silent(silence) => FenceReason::Silent { millis: millis(silence) },
            };
            if draft.records.len() >= RECORDS_PER_REQUEST_MAX {
                self.liveness.tick_due = now;
                return self.decide(draft, ());
            }
            draft.fence(&broker, reason, &self.settings);
        }
        self.move_leaders_to_room(&mut draft, now);
        self.review_marks(&mut draft);
        self.run_due_elections(context, &mut draft);
        self.continue_decommissions(&mut draft, context.now);
        self.remove_expired_tokens(&mut draft, context.now);
        self.purge_expired_topics(&mut draft, context.now);
        let checks = draft.image.alive_brokers().map(|broker| self.liveness.next_check(broker.id, now));
        let check = checks.min().unwrap_or(now + TICK_INTERVAL_MAX).min(now + TICK_INTERVAL_MAX);
        self.liveness.tick_due = check.min(self.elections_due().max(now + TICK_INTERVAL));
        optional_assert!(self.liveness.tick_due > now, "a complete tick is not due again at once");
        self.decide(draft, ())
    }

    fn check_incarnation(&self, message: &Heartbeat) -> Result<std::sync::Arc<BrokerRegistration>, ApiError> {
        if let (true, Some(broker)) = (active(Bug::StaleHeartbeatAccepted), self.overlay.broker(message.broker_id)) {
            return Ok(broker.clone());
        }
        self.check_broker_epoch(message.broker_id, message.broker_epoch)?;
        match self.overlay.broker(message.broker_id) {
            Some(broker) if broker.incarnation == message.incarnation => Ok(broker.clone()),
            _ => {
                let message = format!("Broker {} is registered as another incarnation.", message.broker_id);
                Err(ApiError::new(ErrorCode::StaleBrokerEpoch, message))
            }
        }
    }
}

impl Draft {
    pub(crate) fn fence(&mut self, broker: &BrokerRegistration, reason: FenceReason, settings: &Settings) {
        self.mark_fenced(broker, reason);
        self.leave_isrs(broker.id, settings);
    }

    fn mark_fenced(&mut self, broker: &BrokerRegistration, reason: FenceReason) {
        self.push(Kind::BrokerRegistrationChange(proto::BrokerRegistrationChangeRecord {
            fenced: Some(true),
            ..change_of(broker)
        }));
        self.event(Event::BrokerFenced { broker: broker.id, reason });
    }

    fn unfence(&mut self, broker: &BrokerRegistration, settings: &Settings) {
        assert!(!broker.fenced_by_operator, "no heartbeat ends the fencing by an operator");
        self.push(Kind::BrokerRegistrationChange(proto::BrokerRegistrationChangeRecord {
            fenced: Some(false),
            ..change_of(broker)
        }));
        self.event(Event::BrokerUnfenced { broker: broker.id });
        self.elect_after_return(broker.id, settings);
        self.note_last_leader_waits(broker.id);
    }

    fn begin_controlled_shutdown(&mut self, broker: &BrokerRegistration, message: &Heartbeat, settings: &Settings) {
        self.push(Kind::BrokerRegistrationChange(proto::BrokerRegistrationChangeRecord {
            in_controlled_shutdown: Some(true),
            ..change_of(broker)
        }));
        self.event(Event::ControlledShutdown { broker: broker.id });
        self.leave_isrs_except_sole_copies(
            broker.id,
            |at| message.is_resigning || message.sole_copies.contains(&at),
            settings,
        );
    }

    /// Handles directories that went offline: their partitions leave the ISRs (KIP-858). A broker without any online directory is
    /// fenced.
    fn take_log_dirs_offline(&mut self, broker: &BrokerRegistration, offline: &[DirectoryId], settings: &Settings) {
        let lost: Vec<DirectoryId> = broker.log_dirs.iter().filter(|id| offline.contains(id)).copied().collect();
        if lost.is_empty() {
            return;
        }
        let remaining = broker.log_dirs.iter().filter(|id| !lost.contains(id)).map(|id| id.0.to_vec()).collect();
        self.push(Kind::BrokerRegistrationChange(proto::BrokerRegistrationChangeRecord {
            log_dirs: Some(proto::Directories { ids: remaining }),
            ..change_of(broker)
        }));
        if lost.len() < broker.log_dirs.len() {
            self.leave_isrs_in(broker.id, &lost, settings);
        } else if !broker.fenced {
            self.fence(broker, FenceReason::NoLogDirs, settings);
        }
    }
}

pub(crate) fn change_of(broker: &BrokerRegistration) -> proto::BrokerRegistrationChangeRecord {
    proto::BrokerRegistrationChangeRecord {
        broker_id: broker.id.0,
        broker_epoch: broker.epoch.0,
        ..proto::BrokerRegistrationChangeRecord::default()
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
