//! Glob patterns for names: `*` matches any text, `?` matches one character, and every other character matches itself.

use std::collections::BTreeSet;
use std::ops::Bound;

use wildmatch::WildMatch;

/// A set of literal names and glob patterns. Literal names are matched by a single lookup, however many there are.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NamePatterns {
    names: BTreeSet<String>,
    patterns: BTreeSet<String>,
}

impl NamePatterns {
    pub fn new(texts: impl IntoIterator<Item = impl Into<String>>) -> Self {
        let (patterns, names) = texts.into_iter().map(Into::into).partition(|text: &String| is_pattern(text));
        Self { names, patterns }
    }

    pub fn matches(&self, name: &str) -> bool {
        self.has_name(name) || self.patterns.iter().any(|pattern| matches_pattern(pattern, name))
    }

    /// Returns true if a name that starts with `prefix` might match. False positives are possible, but false negatives
    /// are not.
    pub fn may_match_prefix(&self, prefix: &str) -> bool {
        let next = self.names.range::<str, _>((Bound::Included(prefix), Bound::Unbounded)).next();
        let mut heads = self.patterns.iter().filter_map(|pattern| pattern.split(['*', '?']).next());
        next.is_some_and(|name| name.starts_with(prefix))
            || heads.any(|head| head.starts_with(prefix) || prefix.starts_with(head))
    }

    /// Returns the prefix of each pattern that matches all names with that prefix, such as `shop-*`.
    pub fn prefixes(&self) -> impl Iterator<Item = &str> {
        self.patterns.iter().filter_map(|pattern| pattern.strip_suffix('*')).filter(|prefix| !is_pattern(prefix))
    }

    /// Whether the name is listed in full.
    pub fn has_name(&self, name: &str) -> bool {
        self.names.contains(name)
    }

    pub fn is_empty(&self) -> bool {
        self.names.is_empty() && self.patterns.is_empty()
    }

    /// Names and patterns, ascending.
    pub fn texts(&self) -> impl Iterator<Item = &String> {
        self.names.union(&self.patterns)
    }

    pub fn to_vec(&self) -> Vec<String> {
        self.texts().cloned().collect()
    }
}

pub fn is_pattern(text: &str) -> bool {
    text.contains(['*', '?'])
}

/// Returns true if the glob `pattern` matches the whole `name`.
pub fn matches_pattern(pattern: &str, name: &str) -> bool {
    WildMatch::new(pattern).matches(name)
}
