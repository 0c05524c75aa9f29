//! The steps shared by requests for ACLs, credentials and quotas: authorization, size limits, and the check that all
//! nodes can read the resulting records.

use odradek_common::ErrorCode;
use odradek_common::api_error::ApiError;
use odradek_common::security::{Operation, Resource};
use odradek_metadata::features::METADATA_VERSION;

use crate::decider::{Context, Decider, Decision, Draft};

/// The limit of records in one request (Kafka's `MAX_RECORDS_PER_USER_OP`).
pub(super) const RECORDS_MAX: usize = 10_000;
/// The maximum length of a name, principal, host or salt. It ensures that the records of one request fit into a Raft
/// entry.
pub(super) const TEXT_BYTES_MAX: usize = 2_048;

impl Decider {
    /// Authorizes `operation` on the cluster, and runs `decide`. All its records are written if it succeeds and all
    /// nodes can read them, and none otherwise.
    pub(super) fn alter_security<R>(
        &mut self,
        context: &mut Context<'_>,
        operation: Operation,
        decide: impl FnOnce(&mut Draft, &mut Context<'_>) -> Result<R, ApiError>,
    ) -> Decision<Result<R, ApiError>> {
        let mut draft = self.draft(context);
        let allowed = context.access.authorize(&self.overlay, operation, Resource::Cluster);
        let decided = allowed.and_then(|()| decide(&mut draft, context));
        match decided {
            Ok(response) => self.decide(draft, Ok(response)),
            Err(error) => self.answer(Err(error)),
        }
    }
}

impl Draft {
    /// # Errors
    /// POLICY_VIOLATION if the request has more than [`RECORDS_MAX`] records by now, or they are too large.
    pub(super) fn check_size(&self) -> Result<(), ApiError> {
        if self.records.len() <= RECORDS_MAX {
            return if self.has_room_for(0) { Ok(()) } else { Err(crate::topics::too_large()) };
        }
        let message = format!(
            "Unable to perform excessively large batch operation. Send at most {RECORDS_MAX} changes at a time."
        );
        Err(ApiError::new(ErrorCode::PolicyViolation, message))
    }

    pub(super) fn has_metadata_version(&self, level: i16) -> bool {
        self.image.feature_level(METADATA_VERSION) >= level
    }
}

pub(super) fn invalid(message: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::InvalidRequest, message)
}

/// Returns an error with `code` if `bytes` exceeds [`TEXT_BYTES_MAX`].
pub(super) fn check_length(field: &str, bytes: usize, code: ErrorCode) -> Result<(), ApiError> {
    match bytes {
        0..=TEXT_BYTES_MAX => Ok(()),
        _ => Err(ApiError::new(code, format!("The {field} has {bytes} bytes; the limit is {TEXT_BYTES_MAX}."))),
    }
}
