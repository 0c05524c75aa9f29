//! The error of settings, stores and certificates that cannot be used.

use std::fmt::Display;

/// The text names the config, the file and the remedy. It quotes no password and no content of a file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TlsError(String);

impl TlsError {
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// Puts the config, file or listener in front of the text.
    pub fn within(self, place: impl Display) -> Self {
        Self(format!("{place}: {}", self.0))
    }
}
