//! The reasons why a text cannot be encoded.

use odradek_formats::JsonViolation;

/// A `path` has the form `.items[0].price`. It grows while the error returns through the enclosing values, so that
/// encoding a valid value builds no path.
#[derive(Debug, thiserror::Error)]
pub enum EncodeError {
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error(transparent)]
    Violation(#[from] JsonViolation),
    #[error("the schema is invalid: {reason}")]
    InvalidSchema { reason: String },
    #[error("the text is not UTF-8")]
    NoText,
    #[error("{text:?} is not an integer of {bits} bits")]
    NoInteger { text: String, bits: u32 },
    #[error("{0} is imported, and a record can only name a message of the schema itself")]
    ImportedMessage(String),
    #[error("the value is too large or nested too deeply")]
    TooLarge,
    #[error("${path} must be {expected}")]
    Mismatch { path: String, expected: String },
    #[error("${path} is not a field of {record}")]
    UnknownField { path: String, record: String },
    #[error("${path} is missing")]
    MissingField { path: String },
    #[error("${path} fits both {first} and {second}; name its branch, as in {example}")]
    AmbiguousBranch { path: String, first: String, second: String, example: String },
    #[error(
        "it fits both {first} and {second}, which are both event types of the topic; name its schema with --subject, \
         --message or a schema file"
    )]
    AmbiguousSchema { first: String, second: String },
    #[error(
        "${path} counts {unit}, so {number} is a time in 1970; if it counts {likely_unit}, multiply it by {factor}, \
         and if that time is meant, write it as \"{time}\""
    )]
    WrongTimeUnit {
        path: String,
        number: i64,
        unit: &'static str,
        likely_unit: &'static str,
        factor: i64,
        time: String,
    },
}

impl EncodeError {
    pub(crate) fn mismatch(expected: impl Into<String>) -> Self {
        Self::Mismatch { path: String::new(), expected: expected.into() }
    }

    pub(crate) fn unknown_field(name: &str, record: &str) -> Self {
        Self::UnknownField { path: String::new(), record: record.to_owned() }.in_member(name)
    }

    pub(crate) fn missing_field(name: &str) -> Self {
        Self::MissingField { path: String::new() }.in_member(name)
    }

    pub(crate) fn in_member(self, name: &str) -> Self {
        self.within(&format!(".{name:.64}"))
    }

    pub(crate) fn in_item(self, index: usize) -> Self {
        self.within(&format!("[{index}]"))
    }

    fn within(mut self, step: &str) -> Self {
        if let Self::Mismatch { path, .. }
        | Self::UnknownField { path, .. }
        | Self::MissingField { path }
        | Self::AmbiguousBranch { path, .. }
        | Self::WrongTimeUnit { path, .. } = &mut self
        {
            path.insert_str(0, step);
        }
        self
    }
}
