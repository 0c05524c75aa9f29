//! The names of subjects.
//!
//! `:.NAME:` in front of a subject is a context, which has ids of its own. Contexts in an adopted topic can be read and deleted,
//! and get no new schemas.

use md5::{Digest, Md5};

use crate::{Problem, RegistryError};

const BYTES_MAX: usize = 1_024;

/// The topic whose ACLs a subject follows.
pub(crate) fn topic_of(subject: &str) -> &str {
    let topic = subject.strip_suffix("-value").or_else(|| subject.strip_suffix("-key"));
    topic.filter(|topic| !topic.is_empty()).unwrap_or(subject)
}

/// Without the name of the default context, however often it stands there. So a record's key names the subject of its request.
pub(crate) fn unqualified(subject: &str) -> &str {
    subject.trim_start_matches(":.:")
}

/// As `.NAME`. `None` in the default context.
pub(crate) fn context_of(subject: &str) -> Option<&str> {
    let rest = subject.strip_prefix(':').filter(|rest| rest.starts_with('.'))?;
    rest.split(':').next().filter(|context| *context != ".")
}

/// A reference without a context means that of the schema which has it.
pub(crate) fn referenced(by: &str, subject: &str) -> String {
    match context_of(by) {
        Some(context) if !subject.starts_with(":.") => format!(":{context}:{subject}"),
        _ => unqualified(subject).to_owned(),
    }
}

/// An id with its context.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct SchemaKey {
    /// 0, or a hash of the context's name.
    context: u32,
    pub id: i32,
}

impl SchemaKey {
    pub const MIN: Self = Self { context: 0, id: i32::MIN };

    pub fn new(id: i32) -> Self {
        Self { context: 0, id }
    }

    pub fn in_context_of(subject: &str, id: i32) -> Self {
        let hash = |name: &str| Md5::digest(name.as_bytes()).iter().fold(0, |hash, byte| hash << 8 | u32::from(*byte));
        Self { context: context_of(subject).map_or(0, |name| hash(name) | 1), id }
    }

    pub fn has_context(self) -> bool {
        self.context != 0
    }
}

/// Checks a subject that gets a schema or a setting.
pub(crate) fn check_new(subject: &str) -> Result<(), RegistryError> {
    let reason = if context_of(subject).is_some() {
        "this registry has no contexts, so remove the prefix :.NAME:".to_owned()
    } else if subject.is_empty() || subject.len() > BYTES_MAX {
        format!("a subject has 1 to {BYTES_MAX} bytes")
    } else if subject.chars().any(char::is_control) {
        "a subject has no control characters".to_owned()
    } else if ["__GLOBAL", "__EMPTY", ".", ".."].contains(&subject) {
        "this name is reserved".to_owned()
    } else {
        return Ok(());
    };
    Err(Problem::InvalidSubject.because(format!("The subject '{subject:.100}' is not valid: {reason}.")))
}
