//! Removes the process-wide values of verification guards from the description of a state.

use std::fmt::Write;

/// Guards are distinct within the process; what counts is which are the same.
pub(super) fn with_numbered_guards(text: &str) -> String {
    const NAME: &str = "VerificationGuard(";
    let mut known: Vec<&str> = Vec::new();
    let mut out = String::with_capacity(text.len());
    let mut parts = text.split(NAME);
    out.push_str(parts.next().unwrap_or_default());
    for part in parts {
        let (guard, rest) = part.split_once(')').unwrap_or((part, ""));
        let number = known.iter().position(|other| *other == guard).unwrap_or_else(|| {
            known.push(guard);
            known.len() - 1
        });
        let _ = write!(out, "{NAME}{number}){rest}");
    }
    out
}
