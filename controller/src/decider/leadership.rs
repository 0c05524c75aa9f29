//! One term in which this controller decides: its decisions on their way through Raft.

use std::collections::VecDeque;

use futures::StreamExt;
use futures::stream::FuturesOrdered;
use odradek_controller_core::Decider;

use super::handle::{NotActive, Responder};
use super::handover::{DecidedEntry, HeldEntries};
use crate::raft::RaftNode;

pub(super) type Proposal = futures::future::BoxFuture<'static, ProposalOutcome>;

pub(super) enum ProposalOutcome {
    /// A decision was applied at this offset.
    Applied(i64),
    MembershipChanged(i64),
    /// The log got no entry.
    MembershipRefused,
    /// Raft has refused or discarded the entry, because this node does not lead or lacks its majority.
    Lost,
}

/// A step of an entry that was decided earlier.
pub(super) enum EntryEvent {
    /// The oldest open proposal has ended.
    Settled(ProposalOutcome),
    /// The oldest held entry is to be proposed.
    Released(DecidedEntry),
}

/// The state of one leadership.
pub(super) struct Leadership {
    pub term: u64,
    pub decider: Decider,
    /// The metadata offset of the next entry.
    pub next_offset: i64,
    /// The highest offset of this leadership that is applied.
    pub applied: i64,
    /// A change of the membership is proposed, so the offset of the next entry is not known.
    pub changes_membership: bool,
    pub held: HeldEntries,
    /// Responses that wait for an offset to be applied. Ascending by offset.
    waiting: VecDeque<(i64, Responder)>,
    proposals: FuturesOrdered<Proposal>,
}

impl Leadership {
    /// `applied`: the last offset that the decider's image contains.
    pub fn new(term: u64, decider: Decider, applied: i64) -> Self {
        let waiting = VecDeque::new();
        let proposals = FuturesOrdered::new();
        let held = HeldEntries::default();
        Self { term, decider, next_offset: applied + 1, applied, changes_membership: false, held, waiting, proposals }
    }

    /// Responses that wait.
    pub fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Notes that a decided entry was proposed.
    pub fn proposed(&mut self, proposal: Proposal) {
        self.proposals.push_back(proposal);
    }

    /// Notes that a change of the membership was proposed.
    pub fn proposed_membership(&mut self, proposal: Proposal) {
        self.proposals.push_back(proposal);
        self.changes_membership = true;
    }

    /// Responds once `offset` is applied.
    pub fn respond_at(&mut self, offset: i64, respond: Responder) {
        // The response to a heartbeat may pass those that wait for held entries.
        let place = self.waiting.partition_point(|(earlier, _)| *earlier <= offset);
        self.waiting.insert(place, (offset, respond));
        self.respond_to_applied();
    }

    /// Everything up to `offset` is applied.
    pub fn advance(&mut self, offset: i64) {
        self.applied = offset;
        self.respond_to_applied();
    }

    fn respond_to_applied(&mut self) {
        while self.waiting.front().is_some_and(|(offset, _)| *offset <= self.applied) {
            if let Some((_, respond)) = self.waiting.pop_front() {
                respond(Ok(self.applied));
            }
        }
    }

    /// Refuses every waiting caller. Returns the proposals whose outcome is still open.
    pub fn end(self, node: &RaftNode) -> FuturesOrdered<Proposal> {
        for (_, respond) in self.waiting {
            respond(Err(NotActive::of(node)));
        }
        self.proposals
    }

    /// `None` at once if no entry is held or proposed.
    pub async fn next_event(leadership: &mut Option<Self>) -> Option<EntryEvent> {
        let Self { proposals, held, .. } = leadership.as_mut()?;
        tokio::select! {
            biased;
            Some(outcome) = proposals.next() => Some(EntryEvent::Settled(outcome)),
            Some(entry) = held.next() => Some(EntryEvent::Released(entry)),
            else => None,
        }
    }
}
