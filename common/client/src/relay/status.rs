//! Failures of the admin API as gRPC statuses. The code selects the caller's reaction; `google.rpc.ErrorInfo` has the reason.

use std::collections::HashMap;
use std::time::Duration;

use odradek_common::ApiError;
use odradek_common::ErrorCode;
use odradek_common::config::InvalidConfig;
use odradek_proto::call::ERROR_TRAILER;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, FieldViolation, StatusExt};

/// The domain of every `ErrorInfo`.
pub const DOMAIN: &str = "odradek";
/// The reason of a call that no active controller has looked at.
pub const NOT_ACTIVE: &str = "NOT_ACTIVE";
/// The reason of a change that may or may not take effect.
pub const OUTCOME_UNKNOWN: &str = "OUTCOME_UNKNOWN";

/// A status travels in trailers, which common clients limit to 8 KiB. The message stands there up to three times: once
/// percent-encoded, and twice in base64.
const MESSAGE_BYTES_MAX: usize = 800;
const ELLIPSIS: &str = "...";

/// Cuts the middle out of a long text. The end stays, because a message ends with its remedy.
pub fn shortened(text: &str, bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        return text.to_owned();
    }
    let half = bytes_max.saturating_sub(ELLIPSIS.len()) / 2;
    let (head, _) = text.split_at(text.floor_char_boundary(half));
    let (_, tail) = text.split_at(text.ceil_char_boundary(text.len() - half));
    format!("{head}{ELLIPSIS}{tail}")
}

/// Adds the remedy to a text that Kafka's protocol must return as it is.
pub fn with_remedy(code: ErrorCode, message: &str) -> String {
    if code == ErrorCode::InvalidConfig && message == InvalidConfig::RemoteStorage.to_string() {
        return format!(
            "{message} Start all brokers with remote.log.storage.system.enable=true, and on Odradek with odradek.remote.url."
        );
    }
    message.to_owned()
}

/// The fields `error` and `message` of one item's outcome.
pub fn outcome<T>(result: &Result<T, ApiError>) -> (String, String) {
    match result {
        Ok(_) => Default::default(),
        Err(error) => {
            (error.code.name().to_owned(), shortened(&with_remedy(error.code, &error.message), MESSAGE_BYTES_MAX))
        }
    }
}

/// The outcome of an item that was carried out. A transient error fails the whole call: the item may have taken effect.
pub(crate) fn settled<T>(result: &Result<T, ApiError>) -> Result<(String, String), ApiError> {
    match result {
        Err(error) if is_transient(error.code) => Err(error.clone()),
        result => Ok(outcome(result)),
    }
}

/// Turns a broker's error code into a result.
pub(crate) fn checked(code: i16, subject: impl std::fmt::Display) -> Result<(), ApiError> {
    match ErrorCode::from_code(code) {
        ErrorCode::None => Ok(()),
        code => Err(ApiError::new(code, format!("{subject}: the broker returns {code}"))),
    }
}

/// The error for a response that lacks a requested item.
pub(crate) fn omitted(subject: impl std::fmt::Display) -> ApiError {
    ApiError::new(ErrorCode::UnknownServerError, format!("the broker's response omits {subject}"))
}

/// Whether the same call may succeed later by itself.
pub fn is_transient(code: ErrorCode) -> bool {
    grpc_code(code) == Code::Unavailable
}

fn grpc_code(code: ErrorCode) -> Code {
    use ErrorCode as Kafka;
    match code {
        Kafka::UnknownTopicOrPartition
        | Kafka::UnknownTopicId
        | Kafka::BrokerIdNotRegistered
        | Kafka::GroupIdNotFound
        | Kafka::TransactionalIdNotFound
        | Kafka::LogDirNotFound
        | Kafka::ResourceNotFound => Code::NotFound,
        Kafka::TopicAlreadyExists => Code::AlreadyExists,
        // A replication factor that is wrong in itself never reaches a decision: this one exceeds the number of brokers.
        Kafka::InvalidReplicationFactor
        | Kafka::InvalidPartitions
        | Kafka::NonEmptyGroup
        | Kafka::GroupSubscribedToTopic
        | Kafka::TopicDeletionDisabled
        | Kafka::ReassignmentInProgress
        | Kafka::InvalidTxnState
        | Kafka::InvalidProducerEpoch
        | Kafka::TransactionCoordinatorFenced
        | Kafka::KafkaStorageError => Code::FailedPrecondition,
        Kafka::ClusterAuthorizationFailed
        | Kafka::TopicAuthorizationFailed
        | Kafka::GroupAuthorizationFailed
        | Kafka::TransactionalIdAuthorizationFailed
        | Kafka::DelegationTokenAuthorizationFailed => Code::PermissionDenied,
        Kafka::SaslAuthenticationFailed => Code::Unauthenticated,
        Kafka::ThrottlingQuotaExceeded => Code::ResourceExhausted,
        Kafka::UnknownServerError => Code::Internal,
        Kafka::NotController | Kafka::BrokerNotAvailable => Code::Unavailable,
        code if code.is_retriable() => Code::Unavailable,
        _ => Code::InvalidArgument,
    }
}

/// Kafka's error with the nearest code.
pub fn status(error: &ApiError) -> Status {
    status_with(grpc_code(error.code), error, Vec::new())
}

/// As [`status`]. A caller's mistake names this field.
pub fn status_at(field: &str, error: &ApiError) -> Status {
    let code = grpc_code(error.code);
    let violation = FieldViolation::new(field, shortened(&error.message, MESSAGE_BYTES_MAX));
    status_with(code, error, (code == Code::InvalidArgument).then_some(violation).into_iter().collect())
}

/// As [`status`], for a request without a wrong field: the cluster's state causes the refusal.
pub fn status_of_state(error: &ApiError) -> Status {
    match grpc_code(error.code) {
        Code::InvalidArgument => status_with(Code::FailedPrecondition, error, Vec::new()),
        _ => status(error),
    }
}

/// Kafka's error with a chosen code, and the wrong fields.
pub fn status_with(code: Code, error: &ApiError, violations: Vec<FieldViolation>) -> Status {
    let mut details = ErrorDetails::with_error_info(error.code.name(), DOMAIN, HashMap::new());
    if !violations.is_empty() {
        details.set_bad_request(violations);
    }
    with_details(code, error, details)
}

/// The refusal of a caller who has exceeded a quota, with the time until the quota allows the call.
pub fn throttled(delay: Duration) -> Status {
    let message =
        format!("the quota controller_mutation_rate is exceeded; repeat the call in {} ms", delay.as_millis());
    let error = ApiError::new(ErrorCode::ThrottlingQuotaExceeded, message);
    let mut details = ErrorDetails::with_error_info(error.code.name(), DOMAIN, HashMap::new());
    details.set_retry_info(Some(delay));
    with_details(Code::ResourceExhausted, &error, details)
}

fn with_details(code: Code, error: &ApiError, details: ErrorDetails) -> Status {
    let message = shortened(&with_remedy(error.code, &error.message), MESSAGE_BYTES_MAX);
    let mut status = Status::with_error_details(code, message, details);
    status.metadata_mut().insert(ERROR_TRAILER, MetadataValue::from_static(error.code.name()));
    status
}

/// A change may or may not take effect.
pub fn outcome_unknown(cause: &str) -> Status {
    let message =
        format!("the outcome is unknown: {cause}; repeat the call with the same request_id, or read the state");
    let details = ErrorDetails::with_error_info(OUTCOME_UNKNOWN, DOMAIN, HashMap::new());
    Status::with_error_details(Code::Unknown, shortened(&message, MESSAGE_BYTES_MAX), details)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_text_keeps_both_ends_and_whole_characters() {
        assert_eq!(shortened("abcdefghi", 9), "abcdefghi");
        assert_eq!(shortened("abcdefghij", 9), "abc...hij");
        assert_eq!(shortened("äöüäöüäöü", 9), "ä...ü");
    }
}
