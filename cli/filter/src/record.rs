//! Decides whether a record matches `--key`, `--header`, `--grep` and `--where`. A filter borrows the record's bytes.

use regex::bytes::{Regex, RegexBuilder};

use crate::condition::FieldConditions;
use crate::{FieldCondition, HeaderNumber, escapes};

/// The terms of a filter, which must all match.
#[derive(Clone, Debug, Default)]
pub struct FilterTerms {
    pub key: Option<Vec<u8>>,
    /// The required headers, each written as NAME or NAME=VALUE.
    pub headers: Vec<String>,
    /// Patterns that must each occur in the key, the value or a header's value. JSON is also searched without its
    /// escape sequences.
    pub patterns: Vec<String>,
    /// True if the patterns are plain text rather than regular expressions.
    pub is_literal: bool,
    pub ignores_case: bool,
    pub conditions: Vec<FieldCondition>,
}

/// A pattern is not a regular expression, or is too large.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{pattern}: {reason}")]
pub struct PatternError {
    pub pattern: String,
    pub reason: String,
}

#[derive(Clone, Debug, Default)]
pub struct RecordFilter {
    terms: FilterTerms,
    patterns: Vec<Regex>,
    conditions: FieldConditions,
}

impl RecordFilter {
    pub fn new(terms: FilterTerms) -> Result<Self, PatternError> {
        let compile = |typed: &String| {
            let pattern = if terms.is_literal { regex::escape(typed) } else { typed.clone() };
            RegexBuilder::new(&pattern).case_insensitive(terms.ignores_case).build().map_err(|error| {
                // Keep only the last line of the error. The earlier lines repeat the pattern with a marker under it.
                let error = error.to_string();
                let reason = error.lines().last().unwrap_or_default().trim_start_matches("error: ");
                PatternError { pattern: typed.clone(), reason: reason.to_owned() }
            })
        };
        let patterns = terms.patterns.iter().map(compile).collect::<Result<_, _>>()?;
        Ok(Self { patterns, conditions: FieldConditions::new(&terms.conditions), terms })
    }

    pub fn terms(&self) -> &FilterTerms {
        &self.terms
    }

    pub fn reads_key(&self) -> bool {
        self.terms.key.is_some() || !self.patterns.is_empty()
    }

    pub fn reads_value(&self) -> bool {
        !self.terms.conditions.is_empty() || !self.patterns.is_empty()
    }

    /// Returns true if the record matches every term. The cheapest tests run first.
    pub fn matches<'a>(
        &self,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)> + Clone,
    ) -> bool {
        let has_header = |wanted: &String| {
            headers.clone().any(|(name, value)| match wanted.split_once('=') {
                Some(wanted) => {
                    name == wanted.0.as_bytes() && value.is_some_and(|value| is_value(name, value, wanted.1))
                }
                None => name == wanted.as_bytes(),
            })
        };
        let contains = |pattern: &Regex| {
            let is_in = |content: Option<&[u8]>| content.is_some_and(|content| escapes::is_match(pattern, content));
            is_in(value) || is_in(key) || headers.clone().any(|(_, value)| is_in(value))
        };
        self.terms.key.as_deref().is_none_or(|wanted| key == Some(wanted))
            && self.terms.headers.iter().all(has_header)
            && self.patterns.iter().all(contains)
            && (self.terms.conditions.is_empty() || self.conditions.hold_for(value.unwrap_or_default()))
    }
}

/// Returns true if the header's value is the text `wanted`, or a binary number (see [`HeaderNumber`]) that prints as
/// `wanted`.
fn is_value(name: &[u8], value: &[u8], wanted: &str) -> bool {
    value == wanted.as_bytes() || HeaderNumber::of(name, value).is_some_and(|number| number.to_string() == wanted)
}
