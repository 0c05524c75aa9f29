//! Handles the heartbeats on a broker's liveness stream, and the lack of them (Kafka's `BrokerHeartbeatManager` and
//! `processBrokerHeartbeat`, KIP-631, KIP-866).
//!
//! A broker is fenced, unfenced, or in controlled shutdown. It is unfenced at its request, once its metadata has
//! caught up with its own registration. When a broker requests a shutdown, one decision moves its leaderships away and
//! removes it from the ISRs, except as [`crate::last_leader`] describes. Once every active broker has applied that
//! decision, and no partition waits for its report of sole copies, the broker is fenced and may stop. A broker that
//! leads no partition is fenced at once. A broker that an operator has fenced stays fenced ([`crate::fencing`]).

use std::collections::BTreeSet;
use std::time::Duration;

use odradek_common::api_error::ApiError;
use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::time::{Instant, Now, Timestamp};
use odradek_common::{BrokerEpoch, BrokerId, ErrorCode, TopicIdPartition, Uuid, optional_assert};
use odradek_metadata::proto::{self, record::Kind};
use odradek_metadata::{BrokerRegistration, DirectoryId};

use crate::clock::wall_at;
use crate::damage::DamageReport;
use crate::decider::{Context, Decider, Decision, Draft, Event};
use crate::elections::{IsrDeparture, can_lead};
use crate::liveness::{FenceReason, StreamId, TICK_INTERVAL, TICK_INTERVAL_MAX, Verdict};
use crate::settings::Settings;

/// A heartbeat that a broker sends on its liveness stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Heartbeat {
    pub broker_id: BrokerId,
    pub broker_epoch: BrokerEpoch,
    pub incarnation: Uuid,
    /// The last metadata offset that the broker has applied.
    pub metadata_offset: i64,
    pub want_fence: bool,
    pub want_shutdown: bool,
    /// True while a broker that is shutting down may still acknowledge writes, so that `sole_copies` is not final yet.
    pub is_resigning: bool,
    /// The partitions in which this broker may have `acks=1` records that no other replica has. Those without a
    /// successor wait for it after its shutdown (see [`crate::last_leader`]).
    pub sole_copies: BTreeSet<TopicIdPartition>,
    pub offline_log_dirs: Vec<DirectoryId>,
    /// The online log directories that are too full to accept produce requests.
    pub full_log_dirs: Vec<DirectoryId>,
    /// The replicas that are marked as corrupt.
    pub marks: DamageReport,
    /// The maximum time until the next heartbeat. `None` if the broker runs an older release, which does not send it.
    pub next_heartbeat: Option<Duration>,
    /// The time that the sender needs to open a stream on a new connection.
    pub reconnect_time: Duration,
    /// The brokers whose fetch requests or fetch responses the sender has been waiting too long for.
    pub silent_peers: Vec<(BrokerId, BrokerEpoch)>,
    /// The sender's system clock. `None` if the broker runs an older release.
    pub clock: Option<Timestamp>,
}

/// The response to a heartbeat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HeartbeatReply {
    pub is_caught_up: bool,
    pub is_fenced: bool,
    pub should_shut_down: bool,
    /// True if another broker reports this one as unresponsive. The caller then probes its port, and calls
    /// [`Decider::port_silent`] if that accepts no connection.
    pub is_reported: bool,
    /// The time on which the clocks of most brokers agree, if they do.
    pub cluster_time: Option<Timestamp>,
}

impl Decider {
    /// Handles a broker's heartbeat.
    ///
    /// # Errors
    /// STALE_BROKER_EPOCH if the broker is not registered, or another process has registered with its ID. The caller
    /// then sends the error and closes the stream.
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
        liveness.clock = message.clock.map(|wall| Now { instant: now, wall });
        let shutdown_offset = liveness.shutdown_offset;
        let has_new_marks = self.marks.update(id, &message.marks);
        if liveness.full.heard(&message.full_log_dirs, now) || has_new_marks {
            self.liveness.tick_due = self.liveness.tick_due.min(now);
        }

        let mut draft = self.draft(context);
        draft.take_log_dirs_offline(&broker, &message.offline_log_dirs, &self.settings);
        let mut reply = HeartbeatReply { is_caught_up: caught_up, ..HeartbeatReply::default() };
        if broker.fenced {
            let log_dir_online = draft.image.broker(id).is_some_and(|broker| !broker.log_dirs.is_empty());
            if message.want_shutdown {
                reply.should_shut_down = true;
            } else if !message.want_fence && !broker.fenced_by_operator && caught_up && log_dir_online {
                draft.unfence(&broker, &self.settings);
                self.continue_decommissions(&mut draft, context.now);
            }
        } else if draft.image.broker(id).is_some_and(|broker| broker.fenced) {
            // The broker was just fenced above, because its last directory went offline.
        } else if broker.in_controlled_shutdown {
            let others = draft.image.brokers().filter(|other| other.is_active()).map(|other| other.id);
            let lowest = self.liveness.lowest_offset(others);
            // The offset of the shutdown is unknown after a controller failover. The current offset is a safe
            // substitute, because it is not earlier.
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
        reply.cluster_time = self.cluster_time.map(|reading| wall_at(reading, now));
        reply.is_reported = self.liveness.is_reported(id, now);
        assert!(reply.is_fenced || !reply.should_shut_down, "only a fenced broker may stop");

        let mut decision = self.decide(draft, Ok(reply));
        if let Some(held) = self.first_held
            && decision.records.is_empty()
            && !reply.is_fenced
        {
            // Do not let the response wait for a leader handover. The next heartbeat is read only after this response
            // is sent, so a frozen broker would be detected late.
            decision.offset = held - 1;
        }
        if let Some(liveness) = self.liveness.brokers.get_mut(&id) {
            liveness.response_offset = decision.offset;
        }
        decision
    }

    /// Resets the heartbeat timers of brokers whose last response is still waiting for an offset after `applied`.
    /// Called before each [`Decider::tick`].
    ///
    /// A heartbeat response waits until the earlier decisions are applied, and the broker's next heartbeat is read only
    /// after that. The broker must not be blamed for that delay.
    pub fn excuse_waiting_brokers(&mut self, applied: i64, now: Instant) {
        self.liveness.excuse_waiting(applied, now);
    }

    /// Records that a broker's liveness stream has closed. A later [`Decider::tick`] decides whether to fence the
    /// broker.
    pub fn stream_closed(&mut self, broker: BrokerId, stream: StreamId, now: Now) {
        self.liveness.closed(broker, stream, now.instant);
    }

    /// Records that the broker's port refused a connection after `stream` closed, which means that its process has
    /// died. The next [`Decider::tick`] becomes due immediately, and fences the broker. Does nothing if the broker has
    /// sent a heartbeat on another stream since.
    pub fn process_gone(&mut self, broker: BrokerId, stream: StreamId, now: Now) {
        self.liveness.refused(broker, stream, now.instant);
    }

    /// Lets others lead the partitions of a broker whose port accepts no connections, if another broker still reports it.
    pub fn port_silent(&mut self, context: &mut Context<'_>, id: BrokerId, epoch: BrokerEpoch) -> Decision<()> {
        let mut draft = self.draft(context);
        if let Some(broker) = self.overlay.broker(id).filter(|broker| broker.epoch == epoch && !broker.fenced)
            && self.liveness.is_reported(id, context.now.instant)
        {
            draft.replace_unreachable_leader(broker, &self.settings);
        }
        self.decide(draft, ())
    }

    /// Records when another controller last reached this one. `None` means that there is no other voter.
    pub fn set_called_at(&mut self, at: Option<Instant>) {
        self.liveness.called_at = at;
    }

    /// Returns true if neither the other controllers nor most brokers reach this controller, so that it must step down.
    pub fn is_unreachable(&self, now: Instant) -> bool {
        self.liveness.is_uncalled(now) && self.liveness.misses_most_brokers(&self.overlay, now)
    }

    /// Returns the brokers that are about to be fenced for silence, if most brokers are late and another controller could
    /// take over. If one of them is running, the fault is probably this controller's, and it should step down.
    pub fn missed_brokers(&self, now: Instant) -> Vec<&BrokerRegistration> {
        if self.liveness.called_at.is_none() || !self.liveness.misses_most_brokers(&self.overlay, now) {
            return Vec::new();
        }
        let is_silent = |id| matches!(self.liveness.verdict(id, now), Verdict::Silent(_) | Verdict::Dead(_));
        self.overlay.alive_brokers().filter(|broker| is_silent(broker.id)).map(|broker| &**broker).collect()
    }

    /// Returns when [`Decider::tick`] should next be called. Any other operation may bring this time forward.
    pub fn tick_due(&self) -> Instant {
        self.liveness.tick_due
    }

    /// Does the periodic work: fences dead brokers, moves leadership off full or damaged replicas, runs due elections,
    /// continues decommissions, adds replicas, and removes expired tokens and deleted topics.
    ///
    /// Call it at [`Decider::tick_due`], before any other input that has waited as long. A pause of this process is
    /// then detected first, and not mistaken for missed heartbeats.
    ///
    /// Each broker is fenced within a single Raft entry. Once the entry is large, further dead brokers are left to the
    /// next tick, which is due immediately. Otherwise the failure of many brokers could exceed Raft's maximum entry
    /// size.
    pub fn tick(&mut self, context: &mut Context<'_>) -> Decision<()> {
        let now = context.now.instant;
        let mut draft = self.draft(context);
        if let Some(stalled) = self.liveness.tick(now) {
            draft.event(Event::ControllerStalled { millis: millis(stalled) });
        }

        let misses_most = self.liveness.misses_most_brokers(&self.overlay, now);
        let unfenced: Vec<_> = self.overlay.alive_brokers().cloned().collect();
        for broker in unfenced {
            let reason = match self.liveness.verdict(broker.id, now) {
                Verdict::Alive => match self.liveness.reporter_of(broker.id) {
                    Some(reporter) if !draft.is_last_in_some_isr(broker.id) => {
                        FenceReason::ReportedSilent { millis: millis(self.liveness.silence(broker.id, now)), reporter }
                    }
                    _ => continue,
                },
                Verdict::ConnectionLost => FenceReason::ConnectionLost,
                Verdict::ProcessGone => FenceReason::ProcessGone,
                Verdict::Dead(_) | Verdict::Silent(_)
                    if misses_most && self.liveness.may_be_cut_off_from(broker.id, now) =>
                {
                    continue;
                }
                Verdict::Dead(silence) => FenceReason::Silent { millis: millis(silence) },
                Verdict::Silent(_) if draft.is_last_in_some_isr(broker.id) => continue,
                Verdict::Silent(silence) => FenceReason::Silent { millis: millis(silence) },
            };

            if !draft.has_room_for(1) {
                self.liveness.tick_due = now;
                return self.decide(draft, ());
            }
            draft.fence(&broker, reason, &self.settings);
        }

        self.route_around_cut_links(&mut draft, now);
        self.move_leaders_to_room(&mut draft, now);
        self.review_damage(&mut draft);
        self.run_due_elections(context, &mut draft);
        self.continue_decommissions(&mut draft, context.now);
        self.grow_partitions(&mut draft, context.now);
        self.compare_clocks(context.now);
        let corrected = self.corrected(context.now);
        self.remove_expired_tokens(&mut draft, corrected);
        self.purge_expired_topics(&mut draft, corrected);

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

    /// Takes a broker whose port is silent out of the ISRs of the partitions that it leads, where another member can
    /// lead. It is fenced until its next heartbeat, unless that would take a partition offline.
    fn replace_unreachable_leader(&mut self, broker: &BrokerRegistration, settings: &Settings) {
        let id = broker.id;
        let reason = FenceReason::PortSilent;
        let stalled = self.select_partitions_on(id, |partition| {
            let can_take_over = |other: &BrokerId| *other != id && can_lead(&self.image, partition, *other);
            partition.leader == id && partition.isr.iter().any(can_take_over)
        });
        if stalled.is_empty() {
            return;
        }
        if self.is_last_in_some_isr(id) {
            self.event(Event::BrokerLeavesIsrs { broker: id, partitions: stalled.len(), reason });
            self.apply_departure_to_all(stalled, IsrDeparture::Clean(id), settings);
        } else {
            self.fence(broker, reason, settings);
        }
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
        self.emit_last_leader_waits(broker.id);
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

    /// Removes the broker's replicas in newly failed log directories from their ISRs (KIP-858). Fences the broker if it
    /// has no online directory left.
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
