//! Sends requests to group and transaction coordinators, and retries while a coordinator is moving or loading.

use odradek_common::{ApiError, BrokerId, ErrorCode};
use odradek_proto::admin::BrokerFailure;
use odradek_wire::{ApiKey, Request};

pub use crate::kafka::coordinators::CoordinatorKey;
use crate::kafka::coordinators::CoordinatorLookup;
use crate::relay::client::{Peer, Relay, no_broker};
use crate::text::counted;

pub struct CoordinatorResponse<T> {
    pub coordinator: Peer,
    pub response: T,
}

impl Relay {
    /// Looks up the coordinator for `key`, without retrying.
    pub async fn coordinator(&self, key: CoordinatorKey<'_>) -> Result<Peer, ApiError> {
        let lookup = CoordinatorLookup::of(&[key]);
        lookup.found(&self.ask_any(lookup.version, &lookup.request).await?, key)
    }

    /// Sends a request to a coordinator, and retries while the coordinator is moving or loading. `code` extracts the
    /// error code from a response.
    ///
    /// # Errors
    ///
    /// Fails with a transient error (see [`is_passing`]) if there is no other response in time, and at once if the
    /// coordinator lookup has any other error.
    pub async fn ask_coordinator<R: Request>(
        &self,
        key: CoordinatorKey<'_>,
        version: i16,
        request: &R,
        code: impl Fn(&R::Response) -> ErrorCode,
    ) -> Result<CoordinatorResponse<R::Response>, ApiError> {
        loop {
            let trouble = match self.coordinator(key).await {
                Err(error) if !is_passing(error.code) => return Err(error),
                Err(error) => error,
                Ok(coordinator) => match self.ask_once(key, &coordinator, version, request).await {
                    Ok(response) => match code(&response) {
                        code if is_passing(code) => ApiError::new(
                            code,
                            format!(
                                "broker {} at {}, the coordinator of {key}, is not ready",
                                coordinator.id,
                                coordinator.address()
                            ),
                        ),
                        _ => return Ok(CoordinatorResponse { coordinator, response }),
                    },
                    Err(reason) => {
                        ApiError::new(ErrorCode::CoordinatorNotAvailable, format!("the coordinator of {key}: {reason}"))
                    }
                },
            };

            if !self.has_time() {
                return Err(trouble);
            }
            self.pause().await;
        }
    }

    /// Sends one copy of a request to `coordinator`, and returns the response or the reason why there is none.
    ///
    /// A slow coordinator of Kafka may execute a change after its retry has succeeded, and so undo what clients have
    /// done in between. The response is therefore awaited until the coordinator moves or the retry timeout expires.
    async fn ask_once<R: Request>(
        &self,
        key: CoordinatorKey<'_>,
        coordinator: &Peer,
        version: i16,
        request: &R,
    ) -> Result<R::Response, String> {
        if is_query(R::API_KEY) {
            return self.ask(coordinator, version, request).await.map_err(|silent| silent.message);
        }

        let timeout = self.last_attempt_timeout();
        let moved = async {
            self.client.world.sleep(self.client.timeout).await;
            while self.has_time() {
                if self.coordinator(key).await.is_ok_and(|current| current != *coordinator) {
                    return format!("broker {} has not answered, and is no longer the coordinator", coordinator.id);
                }
                self.pause().await;
            }
            std::future::pending().await
        };

        tokio::select! {
            biased;
            response = self.client.call_peer(coordinator, timeout, (0, version), request) => {
                response.map_err(|silent| silent.message)
            }
            reason = moved => Err(reason),
        }
    }

    /// Sends a request to all live brokers, to reach the coordinators that store their state in `topic`. If one fails,
    /// all are queried again while there is time, because its keys may have moved to another broker by then. An invalid
    /// regular expression fails at once.
    pub(crate) async fn ask_coordinators<R: Request>(
        &self,
        topic: &str,
        version: i16,
        request: &R,
        code: impl Fn(&R::Response) -> i16,
    ) -> Result<(Vec<(BrokerId, R::Response)>, Vec<BrokerFailure>), ApiError> {
        loop {
            let peers = self.brokers();
            let (responses, mut failures) = self.ask_all(&peers, version, request).await;
            for (broker, response) in &responses {
                let code = ErrorCode::from_code(code(response));
                let message = format!("broker {broker} cannot answer {}: {code}", R::API_KEY);
                match code {
                    ErrorCode::None => {}
                    ErrorCode::InvalidRegularExpression => {
                        return Err(ApiError::new(code, "the pattern must be a regular expression for the whole id"));
                    }
                    _ => failures.push(BrokerFailure { broker_id: broker.0, message }),
                }
            }

            failures.extend(self.without_coordinator(topic));
            if failures.is_empty() && !peers.is_empty() || !self.has_time() {
                return if peers.is_empty() { Err(no_broker()) } else { Ok((responses, failures)) };
            }
            self.pause().await;
        }
    }

    fn without_coordinator(&self, topic: &str) -> Option<BrokerFailure> {
        let image = self.image();
        let offline =
            image.topic_by_name(topic)?.partitions().filter(|(_, partition)| !image.is_alive(partition.leader)).count();
        let message =
            format!("{topic} has no leader for {}, so some IDs have no coordinator", counted(offline, "partition"));
        (offline > 0).then_some(BrokerFailure { broker_id: -1, message })
    }
}

/// Returns true for a request to a coordinator that changes nothing, so that a late copy is harmless.
fn is_query(key: ApiKey) -> bool {
    matches!(
        key,
        ApiKey::DescribeGroups | ApiKey::DescribeShareGroupOffsets | ApiKey::DescribeTransactions | ApiKey::OffsetFetch
    )
}

/// Returns the first error among a response's `codes`, in whichever position it is.
pub fn first_code(mut codes: impl Iterator<Item = i16>) -> ErrorCode {
    ErrorCode::from_code(codes.find(|code| *code != 0).unwrap_or_default())
}

/// Returns true for a transient error: the coordinator is moving, loading, or completing a transaction.
pub(crate) fn is_passing(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::CoordinatorNotAvailable
            | ErrorCode::CoordinatorLoadInProgress
            | ErrorCode::NotCoordinator
            | ErrorCode::ConcurrentTransactions
    )
}
