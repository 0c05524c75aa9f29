//! Regular expressions in the two dialects that Kafka accepts.
//!
//! Kafka uses RE2/J for the expressions that any client can send: subscriptions (KIP-848) and transactional ID filters
//! (KIP-1152). It uses `java.util.regex` for those in configs. Rust's libraries have a third dialect, in which `\w` is
//! Unicode, `[\w-.]` is an error and `[a--b]` is a set difference. The modules `re2` and `java` therefore parse the
//! user's expression, and translate it into one that spells out its character ranges.
//!
//! `tests/cases/protocol/leniency/patterns.rs` compares both dialects with Java's libraries on generated expressions.

#![cfg_attr(not(test), deny(clippy::unwrap_used))]

mod cursor;
mod java;
mod java_properties;
mod re2;
mod replacement;
mod sets;
#[cfg(test)]
mod tests;
mod translation;

use std::collections::BTreeMap;

use thiserror::Error;

pub use self::replacement::{JavaReplacement, ReplacementError};
use self::translation::Alphabet;

/// The size limit of a compiled regular expression. Over all of Unicode, each repetition of a class such as `\pL` takes
/// about 45 KB.
const COMPILED_BYTES_MAX: usize = 10 << 20;
/// The size limit of a compiled topic subscription pattern. It is lower because the coordinator's groups wait while it
/// matches the pattern.
const COMPILED_BYTES_MAX_FOR_TOPICS: usize = 2 << 20;

/// Why a regular expression is rejected.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum PatternError {
    #[error("a `(` is not closed")]
    UnclosedGroup,
    #[error("a `)` has no `(`")]
    UnopenedGroup,
    #[error("a `[` is not closed")]
    UnclosedClass,
    #[error("a range of characters is invalid")]
    InvalidRange,
    #[error("`{0}` names no class of characters")]
    UnknownClass(String),
    #[error("`\\{0}` is an invalid or incomplete escape")]
    InvalidEscape(char),
    #[error("it ends with a backslash")]
    TrailingBackslash,
    #[error("`{0}` has nothing to repeat")]
    NothingToRepeat(char),
    #[error("the bounds of a repetition are invalid")]
    InvalidBounds,
    #[error("unknown flags follow `(?`")]
    InvalidFlags,
    #[error("the name of a group is invalid or used twice")]
    InvalidGroupName,
    #[error("{0} is not supported")]
    Unsupported(&'static str),
    #[error("it is too large or too deeply nested; use fewer or shorter repetitions")]
    TooLarge,
}

/// A backtracking expression, such as one with look-around or backreferences, exceeded its step limit, so it is unknown
/// whether it matches.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error("the regular expression takes too many steps")]
pub struct MatchLimitError;

/// A regular expression in the dialect of RE2/J. Matching takes time linear in the length of the text.
#[derive(Clone, Debug)]
pub struct Re2Pattern(regex::Regex);

impl Re2Pattern {
    pub fn new(text: &str) -> Result<Self, PatternError> {
        Self::compile(text, Alphabet::Unicode, COMPILED_BYTES_MAX)
    }

    /// Compiles an expression for matching topic names. These are always ASCII, which keeps every character class
    /// small.
    pub fn for_topics(text: &str) -> Result<Self, PatternError> {
        Self::compile(text, Alphabet::Ascii, COMPILED_BYTES_MAX_FOR_TOPICS)
    }

    /// Returns true if the whole of `text` matches.
    pub fn matches(&self, text: &str) -> bool {
        self.0.is_match(text)
    }

    fn compile(text: &str, alphabet: Alphabet, bytes_max: usize) -> Result<Self, PatternError> {
        let translated = anchored(&re2::translate(text, alphabet)?);
        let compiled = regex::RegexBuilder::new(&translated).size_limit(bytes_max).build();
        compiled.map(Self).map_err(|_| PatternError::TooLarge)
    }
}

/// A regular expression in the dialect of `java.util.regex`. It backtracks only if it needs to, as for look-around,
/// backreferences, possessive quantifiers, atomic groups and some anchors.
#[derive(Clone, Debug)]
pub struct JavaPattern {
    whole: fancy_regex::Regex,
    anywhere: fancy_regex::Regex,
    group_numbers: BTreeMap<String, usize>,
}

impl JavaPattern {
    pub fn new(text: &str) -> Result<Self, PatternError> {
        use fancy_regex::{CompileError, Error, RegexBuilder};
        let compile = |translated: &str| {
            RegexBuilder::new(translated).delegate_size_limit(COMPILED_BYTES_MAX).build().map_err(|error| match error {
                Error::CompileError(error) if !matches!(*error, CompileError::InnerError(_)) => {
                    PatternError::Unsupported("this form of look-behind")
                }
                _ => PatternError::TooLarge,
            })
        };
        let (translated, group_numbers) = java::translate(text)?;
        Ok(Self { whole: compile(&anchored(&translated))?, anywhere: compile(&translated)?, group_numbers })
    }

    /// Returns true if the whole of `text` matches.
    pub fn matches(&self, text: &str) -> Result<bool, MatchLimitError> {
        self.whole.is_match(text).map_err(|_| MatchLimitError)
    }

    /// Returns the number of capturing groups, not counting group 0 (the whole match).
    pub fn group_count(&self) -> usize {
        self.anywhere.captures_len() - 1
    }

    pub fn group_number(&self, name: &str) -> Option<usize> {
        self.group_numbers.get(name).copied()
    }

    /// Returns the text of each group by number if the whole of `text` matches, like Java's `Matcher.matches`. A group
    /// that took no part in the match is empty.
    pub fn groups<'a>(&self, text: &'a str) -> Result<Option<Vec<&'a str>>, MatchLimitError> {
        let groups = self.whole.captures(text).map_err(|_| MatchLimitError)?;
        Ok(groups.map(|groups| groups.iter().map(|group| group.map_or("", |group| group.as_str())).collect()))
    }

    /// Replaces the first `count` matches like Java's `replaceAll`, which also finds an empty match directly after
    /// another match. The callback `replacement` receives the text of each group, indexed by group number.
    pub fn replace(
        &self,
        text: &str,
        mut count: usize,
        replacement: impl Fn(&[&str]) -> String,
    ) -> Result<String, MatchLimitError> {
        let mut replaced = String::new();
        let mut copied = 0;
        let mut from = 0;

        while count > 0
            && from <= text.len()
            && let Some(groups) = self.anywhere.captures_from_pos(text, from).map_err(|_| MatchLimitError)?
            && let Some(found) = groups.get(0)
        {
            let groups: Vec<&str> = groups.iter().map(|group| group.map_or("", |group| group.as_str())).collect();
            replaced.push_str(&text[copied..found.start()]);
            replaced.push_str(&replacement(&groups));
            copied = found.end();
            count -= 1;

            let step = text[copied..].chars().next().map_or(1, char::len_utf8);
            from = if found.range().is_empty() { copied + step } else { copied };
        }
        Ok(replaced + &text[copied..])
    }
}

fn anchored(translated: &str) -> String {
    format!(r"\A(?:{translated})\z")
}
