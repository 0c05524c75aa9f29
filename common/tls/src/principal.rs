//! `ssl.principal.mapping.rules`, which maps a certificate's subject to a user name (KIP-371).
//!
//! Rules are separated by commas. Each is `DEFAULT`, or `RULE:pattern/replacement/` with an optional `L` or `U`. The
//! first rule whose pattern matches the whole subject applies. Patterns and replacements have Java's syntax.
//!
//! The name is the replacement alone, with the groups of that whole match. Kafka 4.4 searches the subject again, and
//! keeps the text that a lazy group then leaves over: `CN=(.*?),OU=(.*?)/$1/` would turn `CN=ann,OU=ex` into `annex`.

use odradek_common::pattern::{JavaPattern, JavaReplacement, MatchLimitError};

use crate::TlsError;

/// The parsed `ssl.principal.mapping.rules`, in order. `None` stands for `DEFAULT`.
#[derive(Clone, Debug)]
pub struct PrincipalRules(Vec<Option<MappingRule>>);

type CaseChange = fn(&str) -> String;

/// A rule other than `DEFAULT`.
#[derive(Clone, Debug)]
struct MappingRule {
    pattern: JavaPattern,
    replacement: JavaReplacement,
    change_case: Option<CaseChange>,
}

impl PrincipalRules {
    pub fn parse(text: &str) -> Result<Self, TlsError> {
        let mut rules = Vec::new();
        let mut rest = text;
        loop {
            rest = rest.trim_start_matches(|c: char| c.is_whitespace() || c == ',');
            if rest.is_empty() {
                return Ok(Self(rules));
            }
            let place = format!("ssl.principal.mapping.rules, rule {}", rules.len() + 1);
            let (rule, after) = parse_rule(rest).map_err(|error| error.within(place))?;
            rules.push(rule);
            rest = after;
        }
    }

    /// Returns the user name for `subject`, or `None` if no rule matches. A pattern that exceeds the matching limit is
    /// an error, because skipping to a later rule might map the subject to another user.
    pub fn apply(&self, subject: &str) -> Result<Option<String>, MatchLimitError> {
        for rule in &self.0 {
            let Some(rule) = rule else { return Ok(Some(subject.to_owned())) };
            if let Some(groups) = rule.pattern.groups(subject)? {
                let name = rule.replacement.expand(&groups);
                return Ok(Some(rule.change_case.map_or_else(|| name.clone(), |change| change(&name))));
            }
        }
        Ok(None)
    }
}

/// Parses the first rule, and returns it with the remaining text.
fn parse_rule(text: &str) -> Result<(Option<MappingRule>, &str), TlsError> {
    let malformed = || {
        TlsError::new("write DEFAULT or RULE:pattern/replacement/ with an optional L or U, and commas between rules")
    };

    let (rule, rest) = if let Some(rest) = text.strip_prefix("DEFAULT") {
        (None, rest)
    } else {
        let (pattern, rest) = text.strip_prefix("RULE:").and_then(split_at_slash).ok_or_else(malformed)?;
        let (replacement, rest) = split_at_slash(rest).ok_or_else(malformed)?;
        let (change_case, rest): (Option<CaseChange>, _) = match rest.split_at_checked(1) {
            Some(("L", rest)) => (Some(str::to_lowercase), rest),
            Some(("U", rest)) => (Some(str::to_uppercase), rest),
            _ => (None, rest),
        };

        let pattern =
            JavaPattern::new(pattern).map_err(|error| TlsError::new(format!("the pattern cannot be used: {error}")))?;
        let replacement = JavaReplacement::parse_leniently(replacement, &pattern)
            .map_err(|error| TlsError::new(error.to_string()))?;
        (Some(MappingRule { pattern, replacement, change_case }), rest)
    };

    if rest.trim_start().chars().next().is_some_and(|next| next != ',') {
        return Err(malformed());
    }
    Ok((rule, rest))
}

/// Splits `text` at the first slash that is not escaped by a backslash.
fn split_at_slash(text: &str) -> Option<(&str, &str)> {
    let mut characters = text.char_indices();
    while let Some((at, character)) = characters.next() {
        match character {
            '\\' => _ = characters.next(),
            '/' => return Some((&text[..at], &text[at + 1..])),
            _ => {}
        }
    }
    None
}
