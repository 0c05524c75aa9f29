//! One admin call: the caller's identity and deadline, and the wait for the metadata that the response must reflect.

use std::collections::HashMap;
use std::time::Duration;

use odradek_client::relay::Relay;
use odradek_client::relay::status::{DOMAIN, NOT_ACTIVE, status, status_of_state};
use odradek_common::ErrorCode;
use odradek_common::security::{Operation, Resource};
use odradek_common::time::Instant;
use odradek_controller_core::ApiError;
use odradek_metadata::Image;
use odradek_metadata::proto::Author;
use odradek_proto::call::{CLIENT_ID_HEADER, CLUSTER_ID_HEADER};
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};

use super::AdminApi;
use crate::decider::NotActive;
use crate::grpc::access_control::CallGrant;
use crate::history;

/// A call is ended this long before its deadline, but by at most a fifth of its timeout. At the deadline itself, tonic
/// would return CANCELLED.
const DEADLINE_MARGIN: Duration = Duration::from_millis(20);
/// How long a call waits for this controller to reach a metadata offset.
const OFFSET_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for requests to brokers, including retries. It is shortened for a call with a near deadline, so that the
/// caller receives the error that names the unresponsive broker.
pub(super) const RELAY_TIMEOUT: Duration = Duration::from_secs(4);

/// How long a call waits for a broker that is starting. `START_INTERVAL` is the polling interval.
const START_TIMEOUT: Duration = Duration::from_secs(30);
const START_INTERVAL: Duration = Duration::from_millis(25);

/// One call in progress.
pub struct Call {
    pub api: AdminApi,
    pub grant: CallGrant,
    pub author: Author,
    pub deadline: Option<Instant>,
    /// The metadata image from which a read is served.
    pub image: Image,
    /// True if requests to brokers need not wait until those brokers have caught up with the metadata.
    accepts_stale: bool,
}

impl Call {
    pub(super) fn new(api: &AdminApi, headers: &MetadataMap, extensions: &tonic::Extensions) -> Result<Self, Status> {
        let header = |name| headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()));
        if let Some(wanted) = header(CLUSTER_ID_HEADER).filter(|wanted| **wanted != *api.cluster_id) {
            let message = format!(
                "this controller belongs to cluster {}, and the call is for cluster {wanted}; check the address",
                api.cluster_id
            );
            return Err(status_of_state(&ApiError::new(ErrorCode::InconsistentClusterId, message)));
        }

        let grant = CallGrant::of(extensions)?;
        let [client_id, tool] = [CLIENT_ID_HEADER, "user-agent"].map(|name| header(name).unwrap_or_default());
        let timeout = header("grpc-timeout").and_then(|text| timeout(&text));
        Ok(Self {
            api: api.clone(),
            author: history::author(
                &grant.rights.identity.principal,
                &client_id,
                &grant.rights.address.to_string(),
                &tool,
            ),
            grant,
            deadline: timeout
                .map(|timeout| api.world.instant() + timeout.saturating_sub(DEADLINE_MARGIN.min(timeout / 5))),
            image: api.node.view.image(),
            accepts_stale: true,
        })
    }

    /// Returns true if the caller may perform `operation` on `resource`. Used where a denial is not an error, as in
    /// filtering a list.
    pub fn allows(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.grant.rights.allows(&self.image, operation, resource)
    }

    /// Fails unless the caller may perform `operation` on `resource`.
    pub fn authorize(&self, operation: Operation, resource: Resource<'_>) -> Result<(), Status> {
        self.grant.rights.authorize(&self.image, operation, resource).map_err(|denial| status(&denial))
    }

    /// Returns a future that yields DEADLINE_EXCEEDED at the call's deadline, and never completes if there is none.
    pub(super) fn expiry(&self) -> impl Future<Output = Status> + use<> {
        let sleep = self.deadline.map(|deadline| self.api.world.clock.sleep_until(deadline));
        async move {
            match sleep {
                Some(sleep) => sleep.await,
                None => std::future::pending().await,
            }
            expired()
        }
    }

    /// Waits until this controller has applied `min_offset`, by default the active controller's offset, and refreshes
    /// `image`.
    pub async fn catch_up(&mut self, min_offset: Option<i64>) -> Result<(), Status> {
        let AdminApi { world, node, decider, peers, .. } = &self.api;
        let applied = async {
            let wanted = match min_offset {
                Some(offset) => offset,
                None => match decider.decide(|decider, _| decider.answer(())).await {
                    Ok(()) => return Ok(()),
                    Err(refusal) => peers.offset_of_leader(&refusal).await.ok_or_else(|| not_active(refusal))?,
                },
            };
            let mut progress = node.view.subscribe();
            let reached = progress.wait_for(|progress| progress.offset >= wanted).await;
            reached.map(drop).map_err(|_| Status::unavailable("this controller is stopping"))
        };

        world.timeout(OFFSET_TIMEOUT, applied).await.map_err(|_| {
            if let Some(reason) = peers.reason_not_joined() {
                return Status::unavailable(reason);
            }
            let wanted = min_offset.map_or("the active controller's".to_owned(), |offset| offset.to_string());
            let applied = node.view.progress().offset;
            Status::unavailable(format!(
                "this controller is at metadata offset {applied}, and has not reached {wanted}; try another controller"
            ))
        })??;

        self.accepts_stale = min_offset == Some(0);
        self.image = node.view.image();
        Ok(())
    }

    /// If no broker can take new partitions yet but one is starting, waits for it. Gives up early enough to return an
    /// error before the call's deadline.
    pub async fn await_broker(&self) {
        let AdminApi { world, node, decider, .. } = &self.api;
        if node.view.image().brokers().any(|broker| broker.is_active()) {
            return;
        }
        let began = world.instant();
        let left = self.deadline.map(|deadline| deadline.saturating_since(began));
        let until = began + left.map_or(START_TIMEOUT, |left| START_TIMEOUT.min(left * 4 / 5));
        while world.instant() < until
            && decider.decide(|decider, context| decider.answer(decider.awaits_broker(context.now.instant))).await
                == Ok(true)
        {
            world.sleep(START_INTERVAL).await;
        }
    }

    /// Returns a client for requests to brokers, with the caller's permissions. It stops retrying early enough to
    /// return the underlying error before the call's deadline.
    pub fn relay(&self) -> Relay {
        let left = self.deadline.map(|deadline| deadline.saturating_since(self.api.world.instant()));
        let timeout = left.map_or(RELAY_TIMEOUT, |left| RELAY_TIMEOUT.min(left * 4 / 5));
        let view = self.api.node.view.clone();
        Relay::new(&self.api.world, move || view.image(), timeout)
            .awaiting_metadata(!self.accepts_stale)
            .acting_for(self.grant.rights.clone(), self.grant.security.route.clone())
    }
}

pub fn expired() -> Status {
    Status::deadline_exceeded("the call's deadline has passed")
}

/// Returns the UNAVAILABLE status that redirects a caller to the active controller. It ignores `refusal.in_doubt`, so
/// it does not say that a change may still take effect.
pub fn not_active(refusal: NotActive) -> Status {
    let leader = refusal
        .leader
        .iter()
        .flat_map(|(id, peer)| [("leader_id", id.to_string()), ("leader_address", peer.to_string())]);
    let facts: HashMap<String, String> = leader.map(|(name, value)| (name.to_owned(), value)).collect();
    let details = ErrorDetails::with_error_info(NOT_ACTIVE, DOMAIN, facts);
    let plain = Status::from(refusal);
    Status::with_error_details_and_metadata(Code::Unavailable, plain.message(), details, plain.metadata().clone())
}

/// Parses the `grpc-timeout` header, a number followed by a unit. Returns `None` if it is invalid, or a year or longer.
fn timeout(text: &str) -> Option<Duration> {
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit = match unit {
        "H" => Duration::from_secs(3_600),
        "M" => Duration::from_secs(60),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    unit.checked_mul(number.parse().ok()?).filter(|timeout| timeout.as_secs() < 365 * 86_400)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_are_read_in_every_unit() {
        for (text, micros) in
            [("2H", 7_200_000_000), ("1M", 60_000_000), ("3S", 3_000_000), ("5m", 5_000), ("7u", 7), ("9000n", 9)]
        {
            assert_eq!(timeout(text), Some(Duration::from_micros(micros)), "{text}");
        }
        for text in ["", "S", "5", "-5S", "5ä", "99999999H"] {
            assert_eq!(timeout(text), None, "{text}");
        }
    }
}
