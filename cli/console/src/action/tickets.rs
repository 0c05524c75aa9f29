//! Tickets, which store an action's preview until it is confirmed, and then its result for repeated submissions. The
//! oldest tickets are evicted when the store is full.

use std::any::Any;
use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

use super::preview::PreviewTerms;
use crate::prelude::*;
use crate::web::{FormInput, random_token};

const AGE_MAX: Duration = Duration::from_secs(15 * 60);
const TICKETS_MAX: usize = 256;
/// The limit on the form input, the facts and the records of all tickets together.
const BYTES_MAX: usize = 32 << 20;

#[derive(Default)]
pub struct TicketStore(Mutex<VecDeque<Arc<Ticket>>>);

pub(super) struct Ticket {
    pub id: String,
    /// The action's path.
    pub path: String,
    /// The token of the only session that may use the ticket.
    session: String,
    issued: Instant,
    bytes: usize,
    /// Locked while a confirmation is processed, so that a duplicate submission waits for the result.
    pub state: tokio::sync::Mutex<TicketState>,
    result: OnceLock<PageResult<Done>>,
}

pub(super) enum TicketState {
    Pending(PendingPlan),
    Used,
}

pub(super) struct PendingPlan {
    pub plan: Box<dyn Any + Send>,
    pub terms: PreviewTerms,
    pub input: Arc<FormInput>,
}

impl TicketStore {
    pub(super) fn issue(&self, v: &Visit, pending: PendingPlan) -> Arc<Ticket> {
        let pairs = pending.input.fields.iter().chain(pending.input.url.query());
        let input_bytes: usize =
            pairs.map(|(name, value)| name.len() + value.len() + size_of::<(String, String)>()).sum();
        self.keep(Ticket {
            id: random_token(),
            path: v.input().url.path().to_owned(),
            session: v.token().to_owned(),
            issued: Instant::now(),
            bytes: input_bytes + pending.terms.facts.len() + pending.terms.record_bytes,
            state: tokio::sync::Mutex::new(TicketState::Pending(pending)),
            result: OnceLock::new(),
        })
    }

    pub(super) fn find(&self, v: &Visit, id: &str) -> Option<Arc<Ticket>> {
        self.current().iter().find(|ticket| ticket.id == id && ticket.session == v.token()).cloned()
    }

    /// Returns the message to show after the action of ticket `id`, or `None` if the ticket is unknown, unfinished or
    /// failed.
    pub fn flash(&self, v: &Visit, id: &str) -> Option<Html> {
        Some(self.find(v, id)?.result.get()?.as_ref().ok()?.flash())
    }

    fn keep(&self, ticket: Ticket) -> Arc<Ticket> {
        let mut tickets = self.current();
        let mut bytes = ticket.bytes + tickets.iter().map(|known| known.bytes).sum::<usize>();
        while (tickets.len() >= TICKETS_MAX || bytes > BYTES_MAX)
            && let Some(oldest) = tickets.pop_front()
        {
            bytes -= oldest.bytes;
        }
        let ticket = Arc::new(ticket);
        tickets.push_back(ticket.clone());
        ticket
    }

    fn current(&self) -> MutexGuard<'_, VecDeque<Arc<Ticket>>> {
        let mut tickets = self.0.lock();
        tickets.retain(|ticket| ticket.issued.elapsed() < AGE_MAX);
        tickets
    }
}

impl Ticket {
    /// Stores the action's result, and returns the reply for it.
    pub fn finish(&self, result: PageResult<Done>) -> PageResult<Reply> {
        self.reply_to(self.result.get_or_init(|| result))
    }

    /// Returns the reply for the action's stored result, or `None` if the action has not finished.
    pub fn reply(&self) -> Option<PageResult<Reply>> {
        Some(self.reply_to(self.result.get()?))
    }

    fn reply_to(&self, result: &PageResult<Done>) -> PageResult<Reply> {
        result.as_ref().map(|done| Reply::flash(done.next.clone(), &self.id)).map_err(PageError::clone)
    }
}
