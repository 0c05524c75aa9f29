//! The reasons for which an argument's value is refused. clap prints them after the flag and the value.

use odradek_client::access::rights::AccessInputError;
use odradek_client::text::{ValueError, time};
use odradek_common::security::QuotaKey;

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ArgError {
    /// Has the valid forms.
    #[error("it takes {0}")]
    Expected(&'static str),
    /// Has the rule that the value breaks.
    #[error("{0}")]
    Rule(&'static str),
    #[error(transparent)]
    Value(#[from] ValueError),
    /// The value is not the flag's special word either.
    #[error("{problem}, or {word}")]
    NoAlternative { problem: Box<Self>, word: &'static str },
    #[error("it takes {min} to {max} bytes")]
    SizeOutOfRange { min: u32, max: u32 },
    /// Has the valid forms other than a time.
    #[error("it takes {0}, or a time such as {times}", times = time::EXAMPLES)]
    NoPosition(&'static str),
    #[error("use --tail {0} for the last records, or a unit for a time, as in -{0}m")]
    NegativeOffset(u64),
    #[error("this is not a topic id; `odradek {lister}` shows the ids")]
    NoTopicId { lister: &'static str },
    #[error("the quotas are {}", QuotaKey::ALL.map(QuotaKey::name).join(", "))]
    UnknownQuota,
    #[error(transparent)]
    Access(#[from] AccessInputError),
    /// Has the place and the mistake of `--where`.
    #[error("{0}")]
    Condition(String),
    /// A flag of other tools, with its counterpart.
    #[error("use {0} instead")]
    Replaced(&'static str),
}

impl ArgError {
    pub fn or(self, word: &'static str) -> Self {
        Self::NoAlternative { problem: Box::new(self), word }
    }
}
