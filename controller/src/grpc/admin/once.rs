//! Carries out a change as a dry run, or at most once for each request ID that the bounded history still remembers.
//!
//! A decision's batch carries the call's request ID and outcome, so both are committed together, and any controller can
//! respond to a retry. A change that is relayed to brokers logs its plan first and its outcome afterwards. If only the
//! plan is logged, a retry carries out the same plan again, once brokers refuse what earlier attempts have sent. On one
//! controller, attempts with the same ID run one at a time: the second finds the outcome of the first in the applied
//! history.
//!
//! Request IDs are scoped to the principal. A call that is denied or throttled and changes nothing is not logged: an
//! unauthorized caller must not be able to fill the log, and a retry may succeed.

use std::collections::BTreeSet;
use std::sync::Arc;

use odradek_client::kafka::CHANGE_VALIDITY;
use odradek_client::relay::status::{outcome_unknown, status, status_at, throttled};
use odradek_client::relay::{RelayedChange, carry_out};
use odradek_common::ErrorCode;
use odradek_common::security::ANONYMOUS;
use odradek_controller_core::{ApiError, Context, Decider, Decision};
use odradek_metadata::proto::CallOutcome;
use odradek_metadata::proto::call_outcome::Result as LoggedResult;
use odradek_proto::call::{AdminCall, AdminMessage, AdminRequest, ERROR_TRAILER};
use prost::Message;
use siphasher::sip::SipHasher13;
use tokio::sync::watch;
use tonic::{Code, Status};
use tonic_types::StatusExt;

use super::call::{Call, expired, not_active};
use crate::decider::BatchNotes;
use crate::raft::view::MetadataView;

/// The size limit for a response that is stored in the metadata log for retries. A larger response is left out.
const LOGGED_BYTES_MAX: usize = 1 << 20;

/// A callback that adds a change relayed to brokers to the history. It receives the response and the offset of its
/// batch, and returns the value for `Batch::reset`.
pub type HistoryNote<T> = Box<dyn FnOnce(&mut T, i64) -> Option<Vec<u8>> + Send>;

/// The request IDs of the calls that are in progress on this controller.
#[derive(Clone, Default)]
pub struct RunningRequests(watch::Sender<BTreeSet<String>>);

/// An exclusive lock on a request ID. A decision holds the ticket until its batch is applied, even if the caller has
/// disconnected.
struct RequestTicket {
    id: String,
    fingerprint: u64,
    running: RunningRequests,
    view: Arc<MetadataView>,
}

impl Drop for RequestTicket {
    fn drop(&mut self) {
        self.running.0.send_if_modified(|ids| ids.remove(&self.id));
    }
}

/// The stage that a request has reached.
enum RequestStage<T> {
    Planned(T),
    /// An earlier attempt has logged this plan, and may have sent its requests.
    Resumed(T),
    Done(Result<T, Status>),
}

impl RequestTicket {
    /// Returns the logged stage of an earlier attempt with this request ID, or `None` if the history has none.
    fn recall<T: AdminMessage>(&self) -> Option<RequestStage<T>> {
        let earlier = self.view.call_outcome(&self.id)?;
        Some(RequestStage::Done(match &earlier.result {
            _ if earlier.fingerprint != self.fingerprint => {
                Err(wrong_id("was used for another request; give each request its own id"))
            }
            Some(LoggedResult::Plan(plan)) => match T::decoded(plan) {
                Ok(plan) => return Some(RequestStage::Resumed(plan)),
                failure => failure,
            },
            Some(LoggedResult::Response(response)) => T::decoded(response),
            Some(LoggedResult::Refusal(refusal)) => Err(restored(refusal)),
            None => Err(Status::already_exists(
                "this request was carried out, and its response was too long to keep; read the state",
            )),
        }))
    }

    /// Returns `stage` in the form that the metadata log stores, or `None` for a failure that a retry may overcome.
    fn logged<T: AdminMessage + Message>(&self, stage: &RequestStage<T>) -> Option<CallOutcome> {
        let result = match stage {
            RequestStage::Planned(plan) | RequestStage::Resumed(plan) => Some(LoggedResult::Plan(plan.encoded())),
            RequestStage::Done(Ok(response)) => {
                (response.encoded_len() <= LOGGED_BYTES_MAX).then(|| LoggedResult::Response(response.encoded()))
            }
            RequestStage::Done(Err(status)) => match status.code() {
                Code::InvalidArgument | Code::FailedPrecondition | Code::NotFound | Code::AlreadyExists => {
                    Some(LoggedResult::Refusal(status.details().to_vec()))
                }
                _ => return None,
            },
        };
        Some(CallOutcome { request_id: self.id.clone(), fingerprint: self.fingerprint, result })
    }
}

impl<T> RequestStage<T> {
    fn into_result(self) -> Result<T, Status> {
        match self {
            Self::Planned(_) | Self::Resumed(_) => Err(outcome_unknown("the change has begun")),
            Self::Done(result) => result,
        }
    }
}

/// Returns the key under which a call's outcome is stored: its request ID, scoped to the principal. Anonymous callers
/// keep the unscoped keys of older releases.
fn outcome_key(principal: &str, request_id: String) -> String {
    if principal == ANONYMOUS && !request_id.starts_with('\n') {
        request_id
    } else {
        format!("\n{}:{principal}{request_id}", principal.len())
    }
}

/// Returns true if a decision has changed nothing, and has rejected items because of the caller's permissions or quota.
fn is_turned_away<T>(decision: &Decision<T>, context: &Context<'_>) -> bool {
    decision.records.is_empty() && (!context.access.denials().is_empty() || !context.access.throttle_time().is_zero())
}

fn wrong_id(problem: &str) -> Status {
    status_at("request_id", &ApiError::new(ErrorCode::InvalidRequest, format!("request_id {problem}")))
}

/// Rebuilds a logged error from its details, which are an encoded `google.rpc.Status`.
fn restored(details: &[u8]) -> Status {
    let Ok(decoded) = tonic_types::Status::decode(details) else {
        return Status::internal("the logged refusal is corrupt");
    };
    let mut status = Status::with_details(decoded.code.into(), decoded.message, details.to_vec().into());
    if let Some(name) = status.get_details_error_info().and_then(|info| info.reason.parse().ok()) {
        status.metadata_mut().insert(ERROR_TRAILER, name);
    }
    status
}

impl Call {
    /// Takes the request ID out of `request` and locks it, waiting for other attempts to finish. Returns `None` if
    /// there is no ID, and for a dry run.
    async fn ticket(&self, request: &mut dyn AdminRequest) -> Option<Arc<RequestTicket>> {
        let id = std::mem::take(request.request_id_mut()?);
        if id.is_empty() || request.is_dry_run() {
            return None;
        }

        let id = outcome_key(&self.grant.rights.identity.principal, id);
        // `min_metadata_offset` may differ between attempts, so leave it out of the fingerprint.
        request.min_offset_mut().map(Option::take);
        let fingerprint = SipHasher13::new().hash(&[request.method().as_bytes(), &request.encoded()].concat());

        let running = self.api.running.clone();
        while !running.0.send_if_modified(|ids| ids.insert(id.clone())) {
            drop(running.0.subscribe().wait_for(|ids| !ids.contains(&id)).await);
        }
        Some(Arc::new(RequestTicket { id, fingerprint, running, view: self.api.node.view.clone() }))
    }

    /// Runs `decide` as a metadata change, at most once per request ID. `decide` need not check `validate_only`: in a
    /// dry run it receives a copy of the decider.
    pub async fn decide<R: AdminCall>(
        &self,
        mut request: R,
        decide: impl FnOnce(&mut Decider, &mut Context<'_>, R) -> Decision<Result<R::Response, Status>> + Send + 'static,
    ) -> Result<R::Response, Status> {
        let ticket = self.ticket(&mut request).await;
        if let Some(earlier) = ticket.as_ref().and_then(|ticket| ticket.recall()) {
            return earlier.into_result();
        }

        let deadline = self.deadline;
        let is_logged = ticket.is_some();
        let grant = self.grant.clone();
        let access = self.grant.access().with_client_id(&self.author.client_id);
        let stage = self.advance(ticket, false, None, move |decider, context| {
            context.access = access;
            let mut decision = if deadline.is_some_and(|deadline| context.now.instant >= deadline) {
                decider.answer(Err(expired()))
            } else if let Err(denial) = grant.check(decider.image()) {
                decider.answer(Err(denial))
            } else if request.is_dry_run() {
                decider.dry_run(|copy| decide(copy, context, request))
            } else {
                decide(decider, context, request)
            };

            grant.rights.authorizer.audit(grant.rights.caller(), R::METHOD, context.access.denials());
            let is_logged = is_logged && !is_turned_away(&decision, context);
            match &mut decision.response {
                Ok(response) => {
                    *R::offset_mut(response) = if is_logged { context.next_offset } else { decision.offset }
                }
                Err(refusal) if refusal.code() == Code::ResourceExhausted => {
                    *refusal = throttled(context.access.throttle_time());
                }
                Err(_) => {}
            }
            decision.map(RequestStage::Done)
        });
        stage.await?.into_result()
    }

    /// Runs an idempotent `change` that is not a single decision, and then logs its outcome under the request ID.
    pub async fn log_outcome<R: AdminCall>(
        &self,
        mut request: R,
        change: impl Future<Output = Result<R::Response, Status>>,
    ) -> Result<R::Response, Status> {
        let ticket = self.ticket(&mut request).await;
        if let Some(earlier) = ticket.as_ref().and_then(|ticket| ticket.recall()) {
            return earlier.into_result();
        }

        let mut result = change.await;
        if let Ok(response) = &mut result {
            *R::offset_mut(response) = self.api.node.view.progress().offset;
        }

        let done = RequestStage::Done(result.clone());
        if ticket.as_ref().is_some_and(|ticket| ticket.logged(&done).is_some()) {
            // A failure to log is harmless: a retry then repeats the change, and finds nothing left to do.
            drop(self.advance(ticket, false, None, |decider, _| decider.answer(done)).await);
        }
        result
    }

    /// Relays a change to the brokers that hold the affected state.
    pub async fn relay_change<R: RelayedChange>(self, request: R) -> Result<R::Response, Status> {
        self.relay_noted(request, None).await
    }

    /// Like [`Self::relay_change`], but `note` also adds the change to the history.
    pub async fn relay_noted<R: RelayedChange>(
        self,
        mut request: R,
        note: Option<HistoryNote<R::Response>>,
    ) -> Result<R::Response, Status> {
        let ticket = self.ticket(&mut request).await;
        let mut relay = self.relay();
        let mut stage = match ticket.as_ref().and_then(|ticket| ticket.recall()) {
            Some(RequestStage::Done(result)) => return result,
            Some(planned) => planned,
            None => match request.plan(&relay).await {
                Ok(plan) if request.is_dry_run() => return Ok(plan),
                plan if !relay.is_authorized() => return plan.map_err(|error| status(&error)),
                Ok(plan) if ticket.is_some() && plan.encoded_len() > LOGGED_BYTES_MAX => {
                    return Err(wrong_id("allows a response of at most 1 MiB; name fewer items in each call"));
                }
                Ok(mut plan) => {
                    *R::offset_mut(&mut plan) = self.image.offset();
                    RequestStage::Planned(plan)
                }
                Err(error) => RequestStage::Done(Err(status(&error))),
            },
        };

        if ticket.is_some() {
            stage = self.advance(ticket.clone(), false, None, |decider, _| decider.answer(stage)).await?;
        }
        let plan = match stage {
            RequestStage::Planned(plan) => plan,
            RequestStage::Resumed(plan) => {
                self.api.world.sleep(CHANGE_VALIDITY).await;
                relay = self.relay();
                plan
            }
            RequestStage::Done(result) => return result,
        };

        let author = &self.author;
        tracing::info!(
            event = "admin.relayed", request = %request.summary(), user = %author.user, client_id = %author.client_id,
            address = %author.address, tool = %author.tool, "a caller changes state that brokers hold"
        );
        let result = carry_out(&relay, &request, plan).await;

        let has_id = ticket.is_some();
        let has_note = note.is_some() && result.is_ok();
        if !has_id && !has_note {
            return result;
        }
        let done = RequestStage::Done(result.clone());
        // If this append fails, the log still holds the plan of a request with an ID, and a retry carries it out again.
        match self.advance(ticket, true, note, |decider, _| decider.answer(done)).await {
            Ok(logged) if has_note => logged.into_result(),
            Err(_) if has_note && has_id => Err(outcome_unknown("the change is made, and the history lacks it")),
            _ => result,
        }
    }

    /// Decides and logs the next stage of a request, unless an earlier attempt has done so.
    async fn advance<T: AdminMessage + Message>(
        &self,
        ticket: Option<Arc<RequestTicket>>,
        ends_plan: bool,
        note: Option<HistoryNote<T>>,
        decide: impl FnOnce(&mut Decider, &mut Context<'_>) -> Decision<RequestStage<T>> + Send + 'static,
    ) -> Result<RequestStage<T>, Status> {
        let author = Some(self.author.clone());
        let decided = self.api.decider.decide_noted(move |decider, context| {
            // Check for an earlier attempt again: only the active controller is sure to have applied all batches of
            // former leaders.
            let earlier = ticket.as_ref().and_then(|ticket| ticket.recall());
            let (decision, call, reset) =
                match earlier.filter(|stage| !(ends_plan && matches!(stage, RequestStage::Resumed(_)))) {
                    Some(earlier) => (decider.answer(earlier), None, None),
                    None => {
                        let mut decision = decide(decider, context);
                        let reset = match (&mut decision.response, note) {
                            (RequestStage::Done(Ok(response)), Some(note)) => note(response, context.next_offset),
                            _ => None,
                        };
                        let ticket = ticket.as_ref().filter(|_| !is_turned_away(&decision, context));
                        let call = ticket.and_then(|ticket| ticket.logged(&decision.response));
                        (decision, call, reset)
                    }
                };
            (decision.map(|stage| (stage, ticket)), BatchNotes { author, call, reset })
        });

        match decided.await {
            Ok(((stage, _ticket), _)) => Ok(stage),
            Err(refusal) if refusal.in_doubt => {
                Err(outcome_unknown("this controller lost its leadership after it had proposed the change"))
            }
            Err(refusal) => Err(not_active(refusal)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_caller_can_choose_the_key_of_another() {
        let of_alice = outcome_key("User:alice", "1".to_owned());
        for (principal, id) in [(ANONYMOUS, of_alice.as_str()), ("User:alic", "e1"), ("User:bob", "1")] {
            assert_ne!(outcome_key(principal, id.to_owned()), of_alice, "{principal}");
        }
        assert_eq!(outcome_key(ANONYMOUS, "1".to_owned()), "1");
    }
}
