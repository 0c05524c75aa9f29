//! Selects names by patterns, and suggests names for a near miss.

pub use odradek_metadata::mirrors::is_pattern;
use odradek_metadata::mirrors::matches_pattern;

use crate::error::ClientError;

/// The longest pattern, and the longest name that is compared for a suggestion. A topic's name has at most 249 bytes.
const NAME_BYTES_MAX: usize = 255;

/// A pattern as in a shell: `*` matches any text, `?` one character, and every other character itself.
pub struct NamePattern(String);

impl NamePattern {
    /// `None` for a plain name.
    pub fn parse(text: &str) -> Result<Option<Self>, ClientError> {
        if !is_pattern(text) {
            return Ok(None);
        }
        if text.len() > NAME_BYTES_MAX {
            return Err(ClientError::usage(format!("a pattern has at most {NAME_BYTES_MAX} bytes")));
        }
        Ok(Some(Self(text.to_owned())))
    }

    pub fn matches(&self, name: &str) -> bool {
        matches_pattern(&self.0, name)
    }
}

/// `did you mean orders, orders-dlq?`, with the nearest names first. `None` if no name is near.
pub fn suggestion(typed: &str, names: impl IntoIterator<Item = impl AsRef<str>>) -> Option<String> {
    let near = near_misses(typed, names);
    (!near.is_empty()).then(|| format!("did you mean {}?", near.join(", ")))
}

/// Up to three names that are near the typed one, the nearest first.
pub fn near_misses(typed: &str, names: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<String> {
    let wanted = typed.to_lowercase();
    let edits_max = (wanted.len() / 3).min(2);
    let ranked = |name: &str| {
        let lower = name.to_lowercase();
        let difference = lower.len().abs_diff(wanted.len());
        let edits = if wanted.len() >= 3 && lower.contains(&wanted) {
            difference
        } else if difference > edits_max || wanted.len() > NAME_BYTES_MAX {
            return None;
        } else {
            Some(strsim::osa_distance(&wanted, &lower)).filter(|edits| *edits <= edits_max)?
        };
        (name != typed).then(|| (edits, name.to_owned()))
    };
    let mut near: Vec<(usize, String)> = names.into_iter().filter_map(|name| ranked(name.as_ref())).collect();
    near.sort();
    near.into_iter().take(3).map(|(_, name)| name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_stars_and_question_marks_are_special() {
        for (pattern, name, expected) in [
            ("test-*", "test-", true),
            ("test-*", "a-test-1", false),
            ("svc.*", "svc.a", true),
            ("svc.*", "svc-a", false),
            ("a?", "aö", true),
            ("a?", "abc", false),
            (r"[(\*", "[(\\\n", true),
        ] {
            let parsed = NamePattern::parse(pattern).expect("valid").expect("a pattern");
            assert_eq!(parsed.matches(name), expected, "{pattern} {name}");
        }
        assert!(NamePattern::parse(&"*".repeat(256)).is_err());
    }

    #[test]
    fn near_names_are_suggested() {
        let near = |typed| suggestion(typed, ["orders-dlq", "orders", "payments", "a"]);
        assert_eq!(near("order").as_deref(), Some("did you mean orders, orders-dlq?"));
        assert_eq!(near("Paymnets").as_deref(), Some("did you mean payments?"));
        assert_eq!((near("clicks"), near("b")), (None, None));
    }
}
