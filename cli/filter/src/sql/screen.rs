//! Rules out most records without parsing them.
//!
//! If a field's name is followed by a colon at just one place of a JSON text, then the field is the *candidate* there,
//! or it is missing. A condition without `is null` cannot become true because a field is missing. So a record that fails
//! such a condition with the candidates cannot match, and only the others must be parsed. Before that, a record must
//! contain the words to which the condition requires a field to be equal.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use jiter::Jiter;
use memchr::memmem::Finder;

use crate::{FieldPath, number};

/// The outcomes of the last 16 records, one bit each. Screening only adds to the cost of a record that matches.
#[derive(Clone, Debug, Default)]
pub struct RecentMatches(Arc<AtomicU16>);

impl RecentMatches {
    #[inline]
    pub fn are_few(&self) -> bool {
        self.0.load(Ordering::Relaxed).count_ones() <= u16::BITS / 2
    }

    #[inline]
    pub fn note(&self, matches: bool) {
        self.0.store((self.0.load(Ordering::Relaxed) << 1) | u16::from(matches), Ordering::Relaxed);
    }
}

/// Returns false if an escape sequence in `json` may hide a name or a word from the search.
#[inline]
pub fn can_screen(json: &[u8]) -> bool {
    !memchr::memchr_iter(b'\\', json).any(|place| matches!(json[place..], [_, b'u', b'0', b'0', b'2'..=b'7', ..]))
}

/// Returns a search for a word that occurs in every JSON field that equals `text`. A number has many spellings, and
/// writers differ in how they escape other characters than ASCII letters and digits.
pub fn required_word(text: &str) -> Option<Finder<'static>> {
    let word = text.split(|letter: char| !letter.is_ascii_alphanumeric()).max_by_key(|word| word.len())?;
    (!number::is_number(text)).then(|| Finder::new(word).into_owned())
}

/// Searches for the last name of a path, with its closing quote.
#[derive(Clone, Debug)]
pub struct FieldScreen(Box<Finder<'static>>);

impl FieldScreen {
    /// Returns `None` if the last step may be a position in a list, or has characters that writers escape.
    pub fn new(path: &FieldPath) -> Option<Self> {
        let name = path.steps().last()?;
        let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
        let is_name = name.contains(|letter: char| letter.is_ascii_alphabetic());
        (is_plain && is_name).then(|| Self(Box::new(Finder::new(&format!("{name}\"")).into_owned())))
    }

    /// Returns the JSON text of the candidate, which is empty if the field is certainly missing. Returns `None` if only
    /// parsing can tell. [`can_screen`] must hold for `json`.
    pub fn candidate<'a>(&self, json: &'a [u8]) -> Option<&'a str> {
        let mut candidate = None;
        let mut position = 0;
        while let Some(skipped) = self.0.find(&json[position..]) {
            // A name such as `log.level` is the last step too.
            let is_whole = matches!(json[..position + skipped].last(), Some(b'"' | b'.'));
            position += skipped + self.0.needle().len();
            if is_whole
                && let Some(after) = json[position..].trim_ascii_start().strip_prefix(b":")
                && candidate.replace(after.trim_ascii_start()).is_some()
            {
                return None;
            }
        }

        let Some(rest) = candidate else { return Some("") };
        Some(Jiter::new(rest).with_allow_inf_nan().next_raw().ok()?.get())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::FieldSet;

    fn objects() -> impl Strategy<Value = String> {
        let leaf = prop::sample::select(vec!["1", "2", "NaN", r#""b""#, r#""\"b\":3""#, r#""\ud83d""#]);
        leaf.prop_map(str::to_owned).prop_recursive(3, 12, 3, |inner| {
            let member = (r#""(a|b|ab|a\.b|\\u0062|\\"b)" ?: ?"#, inner).prop_map(|(name, value)| name + &value);
            prop::collection::vec(member, 0..3).prop_map(|members| format!("{{{}}}", members.join(",")))
        })
    }

    proptest! {
        #![proptest_config(crate::sql::tests::seeded(3000))]

        #[test]
        fn a_field_is_its_candidate_or_missing(json in objects(), path in r"(\.[ab]){1,2}") {
            let path = FieldPath::parse(&path).unwrap();
            let mut fields = FieldSet::default();
            let slot = fields.add(&path);
            let candidate = FieldScreen::new(&path).unwrap().candidate(json.as_bytes());
            if can_screen(json.as_bytes())
                && let Some((field, candidate)) = fields.find(json.as_bytes()).json(slot).zip(candidate)
            {
                prop_assert_eq!(field, candidate);
            }
        }
    }
}
