//! Logs rejected Produce requests. The messages are rate-limited per error code.

use odradek_broker_services::schema_registry::validation_remedy;
use odradek_common::ErrorCode;
use odradek_metadata::Image;
use odradek_node::problems::ProblemKind;
use odradek_node::{World, report_problem};
use odradek_wire::produce_response::TopicProduceResponse;

use super::RequestContext;
use crate::api::produce::only_requests_retry;

impl RequestContext {
    /// Logs the errors in the response to a produce request of this client.
    pub(in crate::api) fn log_refused_writes(&self, world: &World, image: &Image, topics: &[TopicProduceResponse]) {
        for topic in topics {
            for response in topic.partition_responses.iter().filter(|response| response.error_code != 0) {
                let error = ErrorCode::from_code(response.error_code);
                if only_requests_retry(error, response.error_message.as_deref()) {
                    continue;
                }
                let Some((grace_ms, remedy)) = grace_and_remedy(error) else { continue };
                let of_schemas = response.error_message.as_deref().and_then(|it| validation_remedy(error, it));
                let remedy = of_schemas.unwrap_or(remedy);

                let name = match image.topic(topic.topic_id) {
                    Some(known) => known.name.to_string(),
                    None if topic.name.is_empty() => topic.topic_id.to_string(),
                    None => topic.name.to_string(),
                };

                // The cause may be this broker's clock, and then all writes to its partitions fail.
                if error == ErrorCode::InvalidTimestamp {
                    report_problem!(
                        world,
                        WARN,
                        ProblemKind::ProduceTimestampRefused,
                        recurring = "",
                        [partition = format_args!("{name}-{}", response.index)],
                        peer = self.peer,
                        client_id = self.client_id,
                        remedy = "check the clocks of this broker and of the producers",
                        "writes fail with {error}, because their timestamps are too far from this broker's clock"
                    );
                    continue;
                }
                tracing::warn!(
                    event = "produce.refused", recurring = %error, grace_ms,
                    partition = format_args!("{name}-{}", response.index), peer = %self.peer,
                    client_id = %self.client_id, cause = response.error_message.as_deref(), remedy,
                    "writes fail with {error}"
                );
            }
        }
    }
}

/// Returns how many milliseconds `error` must persist before it is logged, and the advice for the operator. Returns
/// `None` for errors that are routine or logged elsewhere.
fn grace_and_remedy(error: ErrorCode) -> Option<(u64, &'static str)> {
    Some(match error {
        ErrorCode::NotLeaderOrFollower | ErrorCode::ConcurrentTransactions => return None,
        // The authorizer already writes its denials to the audit log.
        ErrorCode::TopicAuthorizationFailed | ErrorCode::TransactionalIdAuthorizationFailed => return None,
        // A client may know a new topic before this broker does.
        ErrorCode::UnknownTopicOrPartition | ErrorCode::UnknownTopicId => {
            (2_000, "create the topic or stop the client; the controllers log a deletion as metadata.changed")
        }
        ErrorCode::NotEnoughReplicas | ErrorCode::NotEnoughReplicasAfterAppend | ErrorCode::RequestTimedOut => {
            (0, "bring the other replicas back in sync; `odradek topic describe` shows them")
        }
        ErrorCode::KafkaStorageError => (0, "free or repair the disk; `odradek broker log-dirs` shows its state"),
        ErrorCode::MessageTooLarge => (0, "send smaller batches, or raise the topic's max.message.bytes"),
        ErrorCode::PolicyViolation => (0, "point this client at the mirror's source, or run `odradek mirror promote`"),
        _ => (0, "read the log of this client"),
    })
}
