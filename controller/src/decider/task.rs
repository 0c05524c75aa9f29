//! The decider's loop.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{FuturesOrdered, SelectAll};
use odradek_common::rng::SplitMix64;
use odradek_common::time::Instant;
use odradek_controller_core::access::Access;
use odradek_controller_core::balance::BalanceMemory;
use odradek_controller_core::handover::proposal_timing;
use odradek_controller_core::{Context, Decider, TICK_INTERVAL};
use odradek_metadata::{Image, batch};
use odradek_node::problems::ProblemKind;
use odradek_node::report_problem;
use odradek_node::{Shutdown, World};
use openraft::async_runtime::WatchReceiver;
use openraft::impls::ProgressResponder;
use openraft::{Instant as _, ServerState};
use prost::Message as _;
use tokio::sync::{mpsc, oneshot};

use super::DeciderOptions;
use super::handle::{BatchNotes, BrokerSignal, DecisionRequest, NotActive, PendingDecision};
use super::handover::{DecidedEntry, HandoverRoutes};
use super::isolation::IsolationWatcher;
use super::leadership::{EntryEvent, Leadership, Proposal, ProposalOutcome};
use super::membership::MembershipRequest;
use crate::raft::RaftNode;
use crate::raft::activity::election;
use crate::raft::network::MESSAGE_BYTES_MAX;
use crate::raft::types::{CommittedLeaderId, EncodedBatch, TypeConfig};

/// The maximum number of responses that wait for the quorum. At this limit the decider accepts no new requests, but
/// still checks the brokers' liveness.
const WAITING_MAX: usize = 4096;

/// The size limit of a request's records. The rest of a Raft message is for the entry's notes and the entries before it.
const RECORDS_BYTES_MAX: usize = MESSAGE_BYTES_MAX / 4 * 3;

/// An error after which this controller must stop.
#[derive(Debug, thiserror::Error)]
pub enum FatalError {
    #[error(transparent)]
    WrongCluster(#[from] odradek_controller_core::bootstrap::WrongCluster),
    #[error(
        "the entry that was decided as metadata offset {expected} got {found}; this controller's pending changes are discarded"
    )]
    OffsetMismatch { expected: i64, found: i64 },
    #[error("Raft has stopped: {0}")]
    RaftStopped(String),
}

/// The task that takes all decisions, and proposes them to Raft, while this controller is active.
pub struct DeciderTask {
    world: World,
    node: RaftNode,
    options: DeciderOptions,
    requests: mpsc::Receiver<DecisionRequest>,
    signals: mpsc::UnboundedReceiver<BrokerSignal>,
    changes: mpsc::Receiver<MembershipRequest>,
    handovers: HandoverRoutes,
    rng: SplitMix64,
    /// Proposals of former leaderships whose outcome is still open.
    unsettled: SelectAll<FuturesOrdered<Proposal>>,
    /// The Raft term and the balancer's state of the last leadership, which are resumed if the next one begins in the
    /// same term.
    balance_memory: Option<(u64, BalanceMemory)>,
    on_active: Option<oneshot::Sender<()>>,
    isolation: IsolationWatcher,
}

impl DeciderTask {
    pub(super) fn new(
        world: World,
        node: RaftNode,
        options: DeciderOptions,
        requests: mpsc::Receiver<DecisionRequest>,
        signals: mpsc::UnboundedReceiver<BrokerSignal>,
        changes: mpsc::Receiver<MembershipRequest>,
        handovers: HandoverRoutes,
    ) -> Self {
        let rng = world.rng();
        Self {
            world,
            node,
            options,
            requests,
            signals,
            changes,
            handovers,
            rng,
            unsettled: SelectAll::new(),
            balance_memory: None,
            on_active: None,
            isolation: IsolationWatcher::default(),
        }
    }

    /// Notifies `on_active` when the first leadership begins.
    pub fn notifying(self, on_active: oneshot::Sender<()>) -> Self {
        Self { on_active: Some(on_active), ..self }
    }

    /// Runs until the node stops.
    ///
    /// # Errors
    /// [`FatalError`]: the process has to end.
    pub async fn run(mut self, shutdown: Shutdown) -> Result<(), FatalError> {
        let mut server_state = self.node.server_state.clone();
        let mut progress = self.node.view.subscribe();
        let mut leadership: Option<Leadership> = None;
        let mut last_tick = self.world.instant();
        // The number of queued requests to serve before the next tick. Back-to-back ticks would otherwise starve
        // heartbeats, and their brokers would appear unresponsive.
        let mut requests_first = 0usize;
        // The term and time at which the last leadership began, to rate-limit restarts. Raft rejects every proposal
        // during a leadership transfer, so the loop would otherwise spin, beginning and ending leaderships.
        let mut last_begin = None;

        loop {
            let term = self.leading_term();
            if leadership.as_ref().is_some_and(|leadership| Some(leadership.term) != term) {
                self.end(&mut leadership);
            }
            if let (None, Some(term)) = (&leadership, term)
                && self.has_applied_all_of(term)
                && self.has_lease()
                && last_begin.is_none_or(|(begun, at)| begun != term || self.world.instant() >= at + TICK_INTERVAL)
            {
                last_begin = Some((term, self.world.instant()));
                leadership = Some(self.begin(term).await?);
                if let Some(on_active) = self.on_active.take() {
                    let _ = on_active.send(());
                }
            }

            // While a caller is waiting, or this node is not yet active, wake up at short intervals to check for a lost
            // quorum.
            let soon = last_tick + TICK_INTERVAL;
            let due = match &leadership {
                Some(leadership) if leadership.changes_membership => soon,
                Some(leadership) if leadership.waiting() == 0 => leadership.decider.tick_due(),
                Some(leadership) => leadership.decider.tick_due().min(soon),
                None => soon,
            };

            let accepts = leadership
                .as_ref()
                .is_none_or(|leadership| leadership.waiting() < WAITING_MAX && !leadership.changes_membership);
            // A change of the membership would take the offset of a held entry.
            let holds_entries = leadership.as_ref().is_some_and(|leadership| leadership.held.first_offset().is_some());
            let waits_for_offset = leadership.is_none() && term.is_some();
            let may_tick = (leadership.is_some() || self.node.raft.is_leader()) && (requests_first == 0 || !accepts);

            tokio::select! {
                // The order matters: a late tick reveals that this process has stalled. It must run before the signals
                // that queued up during the stall, or they would be blamed on the brokers.
                biased;
                () = shutdown.cancelled() => {
                    if let Some(last) = leadership.take() {
                        drop(last.end(&self.node));
                    }
                    return Ok(());
                }
                changed = server_state.changed() => {
                    if changed.is_err() {
                        return if shutdown.is_cancelled() { Ok(()) } else { Err(self.raft_stopped()) };
                    }
                }
                _ = self.unsettled.next(), if !self.unsettled.is_empty() => {}
                Some(event) = Leadership::next_event(&mut leadership) => {
                    self.on_entry_event(&mut leadership, event).await?;
                }
                () = self.world.clock.sleep_until(due), if may_tick => {
                    last_tick = self.world.instant();
                    if let Some(leadership) = leadership.as_mut().filter(|leadership| !leadership.changes_membership) {
                        self.tick(leadership).await?;
                        if leadership.decider.tick_due() <= self.world.instant() {
                            tokio::task::yield_now().await;
                            requests_first = self.requests.len();
                        }
                    }
                }
                _ = progress.changed(), if waits_for_offset => {}
                Some(signal) = self.signals.recv() => {
                    let now = self.world.now();
                    match (&mut leadership, signal) {
                        (Some(leadership), BrokerSignal::StreamClosed(broker, stream)) => {
                            leadership.decider.stream_closed(broker, stream, now);
                        }
                        (Some(leadership), BrokerSignal::ProcessGone(broker, stream)) => {
                            leadership.decider.process_gone(broker, stream, now);
                        }
                        (None, _) => {}
                    }
                }
                Some(request) = self.changes.recv(), if accepts && !holds_entries => {
                    if let Some(leadership) = &mut leadership {
                        leadership.proposed_membership(request.propose(self.node.raft.clone(), leadership.term));
                    }
                }
                Some(request) = self.requests.recv(), if accepts => {
                    requests_first = requests_first.saturating_sub(1);
                    match &mut leadership {
                        Some(current) if self.leading_term() == Some(current.term) => {
                            if !self.decide(current, request).await? {
                                self.end(&mut leadership);
                            }
                        }
                        // The leadership ends at the top of the loop.
                        _ => drop(request.refuse.send(NotActive::of(&self.node))),
                    }
                }
            }
        }
    }

    /// Returns the current term if this node is the Raft leader, and is alone or has recently heard from a majority.
    fn leading_term(&self) -> Option<u64> {
        let metrics = self.node.raft.server_metrics();
        let term = {
            let metrics = metrics.borrow_watched();
            if metrics.state != ServerState::Leader || !metrics.vote.is_committed() {
                return None;
            }
            metrics.vote.leader_id.term
        };
        (self.node.roster.is_alone() || self.quorum_silence()? <= self.options.quorum_silence_max).then_some(term)
    }

    /// Returns the time since a majority last acknowledged this leader, or zero if none has yet. Returns `None` if this
    /// node is not the leader.
    fn quorum_silence(&self) -> Option<Duration> {
        let leader = self.node.raft.as_leader().ok()?;
        Some(leader.last_quorum_acked().map_or(Duration::ZERO, |acked| acked.elapsed()))
    }

    /// Returns true if this node is alone, or [`Self::quorum_silence`] is at most 0.6 of the leader timeout, which is
    /// half of `quorum_silence_max`. Raft accepts proposals for 0.65 of that timeout after a majority's
    /// acknowledgement.
    fn has_lease(&self) -> bool {
        self.node.roster.is_alone()
            || self.quorum_silence().is_some_and(|silence| silence <= self.options.quorum_silence_max * 3 / 10)
    }

    /// Whether the first entry of the term is applied, and the outcome of all earlier proposals of this node is known.
    fn has_applied_all_of(&self, term: u64) -> bool {
        self.unsettled.is_empty() && self.node.view.progress().term == term
    }

    fn raft_stopped(&self) -> FatalError {
        let metrics = self.node.raft.metrics();
        let state = metrics.borrow_watched().running_state.clone();
        FatalError::RaftStopped(
            state.err().map_or_else(|| "for an unknown reason".to_owned(), |error| error.to_string()),
        )
    }

    async fn begin(&mut self, term: u64) -> Result<Leadership, FatalError> {
        let (image, request_outcomes) = self.node.view.image_and_request_outcomes();
        let offset = image.offset();
        let mut decider = Decider::new(self.options.settings.clone(), image, self.world.instant())
            .with_request_outcomes(request_outcomes);
        if let Some((_, memory)) = self.balance_memory.take().filter(|(former, _)| *former == term) {
            decider.resume_balancer(memory);
        }
        let mut leadership = Leadership::new(term, decider, offset);
        tracing::info!(event = "controller.active", term, offset, "this is the active controller");

        let cluster_id = self.options.cluster_id.clone();
        let controllers = self.node.roster.registrations();
        if !leadership.decider.image().cluster_id().is_empty() {
            // The bootstrap metadata is needed only while the quorum's log is empty, so release its memory.
            self.options.bootstrap = None;
        }

        let bootstrap = self.options.bootstrap.clone();
        let before = leadership.decider.image().clone();
        let decision = self.with_context(&mut leadership, |decider, context| {
            decider.begin(context, &cluster_id, &controllers, bootstrap.as_ref())
        });
        let (decision, begun) = PendingDecision::without_caller(decision);
        begun?;
        self.commit(&mut leadership, &before, decision).await?;
        Ok(leadership)
    }

    fn end(&mut self, leadership: &mut Option<Leadership>) {
        if let Some(former) = leadership.take() {
            tracing::info!(
                event = "controller.inactive",
                term = former.term,
                "this controller is no longer the active one"
            );
            self.balance_memory = Some((former.term, former.decider.balance_memory(self.world.instant())));
            self.unsettled.push(former.end(&self.node));
        }
    }

    fn with_context<R>(
        &mut self,
        leadership: &mut Leadership,
        decide: impl FnOnce(&mut Decider, &mut Context<'_>) -> R,
    ) -> R {
        let now = leadership.decider.corrected(self.world.now());
        let next_offset = leadership.next_offset;
        let mut context = Context { now, next_offset, rng: &mut self.rng, access: Access::default() };
        self.node.decisions.begin();
        let decided = decide(&mut leadership.decider, &mut context);
        self.node.decisions.end();
        decided
    }

    async fn tick(&mut self, leadership: &mut Leadership) -> Result<(), FatalError> {
        let start = self.world.instant();
        let own = self.world.now();
        let corrected = leadership.decider.corrected(own);
        if corrected != own {
            self.world.report_wrong_clock(corrected.wall);
        } else if let Some(dispute) = leadership.decider.clock_dispute(own) {
            report_problem!(
                self.world,
                WARN,
                ProblemKind::ClockDiffers,
                recurring = "",
                grace_ms = 3_000,
                remedy = "synchronise the clocks of all nodes",
                "{dispute}"
            );
        }
        leadership.decider.excuse_waiting_brokers(leadership.applied, start);
        let called_at = Instant(self.node.called_at.load(Ordering::Relaxed));
        leadership.decider.set_called_at((!self.node.roster.is_alone()).then_some(called_at));
        let before = leadership.decider.image().clone();
        let decision = self.with_context(leadership, |decider, context| decider.tick(context));
        self.commit(leadership, &before, PendingDecision::without_caller(decision).0).await?;
        self.count_processing(start);
        self.isolation.check(&self.world, &self.node, &leadership.decider, start);
        Ok(())
    }

    /// Returns false if the decision is too large for Raft to replicate, which would block every later entry. The
    /// decider has already applied it, so the leadership must then begin again. The core limits bulk requests, so this
    /// takes a single huge item.
    async fn decide(&mut self, leadership: &mut Leadership, request: DecisionRequest) -> Result<bool, FatalError> {
        let start = self.world.instant();
        let activity = self.node.view.activity();
        activity.queue_times.record_duration(start.saturating_since(request.queued_at));
        activity.abandoned_requests.add(request.refuse.is_closed().into());
        let before = leadership.decider.image().clone();
        let decision = self.with_context(leadership, request.decide);
        let bytes: usize = decision.records.iter().map(|record| record.encoded_len()).sum();
        if bytes > RECORDS_BYTES_MAX {
            tracing::error!(
                event = "controller.change_too_large",
                recurring = "",
                bytes,
                remedy = "split the request",
                "a metadata change is too large to be replicated, and is dropped"
            );
            (decision.respond)(Err(NotActive::of(&self.node)));
            return Ok(false);
        }
        self.commit(leadership, &before, decision).await?;
        self.count_processing(start);
        Ok(true)
    }

    fn count_processing(&self, start: Instant) {
        self.node.view.activity().processing_times.record_duration(self.world.instant().saturating_since(start));
    }

    /// Queues the decision's response, and proposes its records unless they must wait for a handover. `before` is the
    /// decider's image before the decision.
    async fn commit(
        &mut self,
        leadership: &mut Leadership,
        before: &Image,
        decision: PendingDecision,
    ) -> Result<(), FatalError> {
        let PendingDecision { records, offset, events, forwarded, notes, respond } = decision;
        if records.is_empty() && !notes.need_batch() {
            crate::health::log_decision(&self.world, &events);
            leadership.respond_at(offset, respond);
            return Ok(());
        }

        let timing = proposal_timing(before, leadership.decider.image(), &records, &events);
        let elects = records.iter().any(|record| election(record).is_some());
        self.node.view.activity().proposed_records.record(records.len() as u64);
        let mut batch = batch::new(records, self.world.timestamp());
        batch.offset = leadership.next_offset;
        // Always set this field: its absence marks a batch from a controller that does not log the outcomes of
        // forwarded requests.
        batch.forwarded = Some(forwarded.unwrap_or_default());
        let BatchNotes { author, call, reset } = notes;
        (batch.author, batch.call, batch.reset) = (author, call, reset);
        let batch = EncodedBatch(Bytes::from(batch::encode(&batch)));

        let entry = DecidedEntry { offset: leadership.next_offset, batch, events, elects };
        leadership.next_offset += 1;
        leadership.respond_at(offset, respond);
        for entry in leadership.held.push(entry, timing, &self.handovers) {
            self.propose(leadership, entry).await?;
        }
        leadership.decider.set_first_held(leadership.held.first_offset());
        Ok(())
    }

    async fn propose(&mut self, leadership: &mut Leadership, entry: DecidedEntry) -> Result<(), FatalError> {
        let DecidedEntry { batch, events, elects, .. } = entry;
        let view = self.node.view.clone();
        let world = self.world.clone();
        let proposed_at = self.world.instant();
        let (responder, result) = ProgressResponder::complete_only();
        let proposal = self.node.raft.write(batch).responder(responder);
        if proposal.with_leader(CommittedLeaderId::new(leadership.term)).await.is_err() {
            return Err(self.raft_stopped());
        }

        leadership.proposed(Box::pin(async move {
            match result.await {
                Ok(Ok(written)) => {
                    let written: openraft::raft::ClientWriteResponse<TypeConfig> = written;
                    crate::health::log_decision(&world, &events);
                    let time = world.instant().saturating_since(proposed_at);
                    view.activity().commit_times.record_duration(time);
                    if elects {
                        view.activity().partition_election_times.record_duration(time);
                    }
                    ProposalOutcome::Applied(written.data.offset)
                }
                Ok(Err(_)) | Err(_) => ProposalOutcome::Lost,
            }
        }));
        Ok(())
    }

    async fn on_entry_event(
        &mut self,
        leadership: &mut Option<Leadership>,
        event: EntryEvent,
    ) -> Result<(), FatalError> {
        match (event, leadership.as_mut()) {
            (EntryEvent::Settled(outcome), _) => self.settle(leadership, outcome),
            (EntryEvent::Released(entry), Some(current)) => {
                current.decider.set_first_held(current.held.first_offset());
                self.propose(current, entry).await
            }
            (EntryEvent::Released(_), None) => Ok(()),
        }
    }

    /// Handles the outcome of the oldest outstanding proposal.
    fn settle(&mut self, leadership: &mut Option<Leadership>, outcome: ProposalOutcome) -> Result<(), FatalError> {
        let Some(current) = leadership.as_mut() else { return Ok(()) };
        match outcome {
            ProposalOutcome::Applied(offset) | ProposalOutcome::MembershipChanged(offset) => {
                let expected = current.applied + 1;
                if offset != expected {
                    return Err(FatalError::OffsetMismatch { expected, found: offset });
                }
                if let ProposalOutcome::MembershipChanged(_) = outcome {
                    (current.changes_membership, current.next_offset) = (false, offset + 1);
                    current.decider.skip(offset);
                }
                current.advance(offset);
                current.decider.share_image(self.node.view.image());
            }
            ProposalOutcome::MembershipRefused => current.changes_membership = false,
            // The term has ended or is about to end, or the leader has not heard from a majority for a while.
            ProposalOutcome::Lost => self.end(leadership),
        }
        Ok(())
    }
}
