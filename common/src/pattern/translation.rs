//! The expression for Rust's libraries, as a parser writes it, and the limit of the work on it.
//!
//! Three bytes of a user's text can stand for a set of 700 ranges. So every set that is built, folded or written counts against
//! one budget.

use std::fmt::Write as _;
use std::sync::LazyLock;

use super::PatternError;
use super::sets::{self, CharacterSet};

/// Ranges and folded characters of one expression. It allows for a hundred large classes, and lasts some milliseconds.
const STEPS_MAX: usize = 300_000;

/// A class without characters.
pub(super) const NOTHING: &str = r"[^\x{0}-\x{10ffff}]";

static CASED: LazyLock<CharacterSet> = LazyLock::new(|| sets::known(r"\p{Cased}"));
static ASCII: LazyLock<CharacterSet> = LazyLock::new(|| sets::range(0, 0x7f));

/// The characters that a text can have, or whose case is ignored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Alphabet {
    Ascii,
    Unicode,
}

impl Alphabet {
    fn restrict(self, set: CharacterSet) -> CharacterSet {
        if self == Self::Ascii { sets::intersection(set, &ASCII) } else { set }
    }
}

pub(super) struct Translation {
    pub text: String,
    alphabet: Alphabet,
    steps_left: usize,
}

impl Translation {
    pub fn new(alphabet: Alphabet) -> Self {
        Self { text: String::new(), alphabet, steps_left: STEPS_MAX }
    }

    /// Writes a class that matches one character of the set.
    pub fn write_set(&mut self, set: CharacterSet) -> Result<(), PatternError> {
        let set = self.counted(self.alphabet.restrict(set))?;
        match set.ranges() {
            [] => self.text.push_str(NOTHING),
            [only] if only.start() == only.end() => _ = write!(self.text, r"\x{{{:x}}}", u32::from(only.start())),
            ranges => {
                self.text.push('[');
                for range in ranges {
                    _ = write!(self.text, r"\x{{{:x}}}-\x{{{:x}}}", u32::from(range.start()), u32::from(range.end()));
                }
                self.text.push(']');
            }
        }
        Ok(())
    }

    pub fn write_bounds(&mut self, min: u32, max: Option<u32>) {
        _ = match max {
            Some(max) => write!(self.text, "{{{min},{max}}}"),
            None => write!(self.text, "{{{min},}}"),
        };
    }

    /// Adds the other cases of the set's letters, within an alphabet. `None`: case counts.
    pub fn folded(&mut self, set: CharacterSet, within: Option<Alphabet>) -> Result<CharacterSet, PatternError> {
        let Some(alphabet) = within else { return Ok(set) };
        // The library visits every character of a range, and few have a case.
        let mut letters = alphabet.restrict(sets::intersection(set.clone(), &CASED));
        self.spend(letters.iter().map(|range| range.len()).sum())?;
        letters.case_fold_simple();
        Ok(sets::union(&[set, alphabet.restrict(letters)]))
    }

    /// Counts a set that a parser has built.
    pub fn counted(&mut self, set: CharacterSet) -> Result<CharacterSet, PatternError> {
        self.spend(set.ranges().len()).map(|()| set)
    }

    fn spend(&mut self, steps: usize) -> Result<(), PatternError> {
        self.steps_left = self.steps_left.checked_sub(steps).ok_or(PatternError::TooLarge)?;
        Ok(())
    }
}
