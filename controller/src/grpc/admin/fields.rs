//! Validates the fields of requests, as far as that is possible without the cluster's state, and names invalid fields
//! by their paths.

mod rules;

use odradek_client::relay::status::status_with;
use odradek_common::ErrorCode;
use odradek_common::config::HostPort;
use odradek_controller_core::ApiError;
use odradek_proto::call::AdminRequest;
use tonic::{Code, Status};
use tonic_types::FieldViolation;

/// The limit of a string in Kafka's protocol.
const TEXT_BYTES_MAX: usize = i16::MAX as usize;
const REQUEST_ID_BYTES_MAX: usize = 128;
/// The maximum length of a list that `FieldChecker::limited` checks.
const ITEMS_MAX: usize = 10_000;
/// The maximum number of invalid fields in an error. More would not fit into the gRPC trailers.
const VIOLATIONS_MAX: usize = 8;

/// A message with rules for its fields.
pub trait CheckedFields {
    fn check(&self, fields: &mut FieldChecker);
}

pub trait CheckedRequest: AdminRequest + CheckedFields {}

impl<R: AdminRequest + CheckedFields> CheckedRequest for R {}

/// Validates the fields of `request`.
///
/// # Errors
/// INVALID_ARGUMENT with `google.rpc.BadRequest`.
pub fn check(request: &mut dyn CheckedRequest) -> Result<(), Status> {
    let mut fields = FieldChecker { path: String::new(), violations: Vec::new() };
    let is_id_short = request.request_id_mut().is_none_or(|id| id.len() <= REQUEST_ID_BYTES_MAX);
    fields.ensure("request_id", is_id_short, "is longer than 128 bytes");
    fields.at_least("min_metadata_offset", request.min_offset_mut().and_then(|offset| *offset), 0);
    request.check(&mut fields);
    fields.finish()
}

/// Collects the invalid fields of one request.
pub struct FieldChecker {
    /// The path of the nested message that is being checked, such as `topics[2].`.
    path: String,
    violations: Vec<FieldViolation>,
}

impl FieldChecker {
    fn finish(self) -> Result<(), Status> {
        if self.violations.is_empty() {
            return Ok(());
        }
        let problems: Vec<_> = self.violations.iter().map(|one| format!("{} {}", one.field, one.description)).collect();
        Err(status_with(
            Code::InvalidArgument,
            &ApiError::new(ErrorCode::InvalidRequest, problems.join("; ")),
            self.violations,
        ))
    }

    fn ensure(&mut self, field: &str, holds: bool, problem: &str) -> &mut Self {
        if !holds && self.violations.len() < VIOLATIONS_MAX {
            self.violations.push(FieldViolation::new(format!("{}{field}", self.path).trim_end_matches('.'), problem));
        }
        self
    }

    fn required(&mut self, field: &str, is_set: bool) -> &mut Self {
        self.ensure(field, is_set, "is required")
    }

    /// Checks that an optional number, if present, is at least `least`.
    fn at_least(&mut self, field: &str, number: Option<impl Into<i64>>, least: i64) -> &mut Self {
        match number.map(Into::into) {
            Some(number) if number < least => {
                self.ensure(field, false, &format!("is {number}, and must be at least {least}"))
            }
            _ => self,
        }
    }

    /// Checks that an ID, index or offset is present and not negative.
    fn number(&mut self, field: &str, number: Option<impl Into<i64>>) -> &mut Self {
        self.required(field, number.is_some()).at_least(field, number, 0)
    }

    fn short(&mut self, field: &str, text: &str) -> &mut Self {
        self.ensure(field, text.len() <= TEXT_BYTES_MAX, "is longer than 32,767 bytes")
    }

    /// Checks that a string is present and not too long. It may be empty.
    fn text(&mut self, field: &str, text: &Option<String>) -> &mut Self {
        self.required(field, text.is_some()).short(field, text.as_deref().unwrap_or_default())
    }

    /// Checks that a string is neither empty nor too long.
    fn name(&mut self, field: &str, name: &str) -> &mut Self {
        self.required(field, !name.is_empty()).short(field, name)
    }

    fn addresses(&mut self, field: &str, texts: &[String]) -> &mut Self {
        self.ensure(field, texts.iter().all(|text| text.parse::<HostPort>().is_ok()), "must each be HOST:PORT")
    }

    fn known<E: TryFrom<i32>>(&mut self, field: &str, number: i32) -> &mut Self {
        self.ensure(field, E::try_from(number).is_ok(), "is not a value of its enum")
    }

    /// Checks that `text` is the name of one of the values in `all`.
    fn one_of(&mut self, field: &str, text: &str, all: &[impl std::fmt::Display]) -> &mut Self {
        if all.iter().any(|known| known.to_string() == text) {
            return self;
        }
        let names = Vec::from_iter(all.iter().map(ToString::to_string));
        self.ensure(field, false, &format!("must be one of {}", names.join(", ")))
    }

    fn within(&mut self, field: &str, check: impl FnOnce(&mut Self)) -> &mut Self {
        let length = self.path.len();
        self.path.extend([field, "."]);
        check(self);
        self.path.truncate(length);
        self
    }

    /// Checks each item of a list that may be empty.
    fn each(&mut self, field: &str, items: &[impl CheckedFields]) -> &mut Self {
        for (index, item) in items.iter().enumerate() {
            if self.violations.len() == VIOLATIONS_MAX {
                break;
            }
            self.within(&format!("{field}[{index}]"), |fields| item.check(fields));
        }
        self
    }

    /// Checks that a list is not empty, and checks each item.
    fn list(&mut self, field: &str, items: &[impl CheckedFields]) -> &mut Self {
        self.required(field, !items.is_empty()).each(field, items)
    }

    /// Like `list`, but also limits the length, because each item costs a decision or a request to a broker.
    fn limited(&mut self, field: &str, items: &[impl CheckedFields]) -> &mut Self {
        match items.len() {
            0..=ITEMS_MAX => self.list(field, items),
            _ => self.ensure(field, false, "has more than 10,000 items; send them in several calls"),
        }
    }

    /// Rejects `validate_only` and `request_id` on an item of a batch, as they apply only to the whole batch. Ignoring
    /// `validate_only` would turn a dry run into a real change.
    fn not_in_batch(&mut self, validate_only: bool, request_id: &str) -> &mut Self {
        let is_top = self.path.is_empty();
        let problem = "belongs to the batch's own request";
        self.ensure("validate_only", is_top || !validate_only, problem).ensure(
            "request_id",
            is_top || request_id.is_empty(),
            problem,
        )
    }
}
