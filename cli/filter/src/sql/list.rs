//! The literals of `in (...)`, in hash sets, so that a test takes the same time for a list of any length.

use foldhash::HashSet;

use super::SqlValue;
use crate::field::unquoted;
use crate::number::NumberKey;

#[derive(Clone, Debug, Default)]
pub struct LiteralList {
    pub literals: Vec<SqlValue<'static>>,
    /// The literals that are numbers.
    numbers: NumberSet,
    /// The texts and Booleans, and what they are when they are compared with a number.
    texts: HashSet<Vec<u8>>,
    texts_as_numbers: NumberSet,
    byte_strings: HashSet<Vec<u8>>,
}

#[derive(Clone, Debug, Default)]
struct NumberSet {
    keys: HashSet<NumberKey>,
    /// True if one of the literals is not a number, so that its comparison with a number is unknown.
    has_others: bool,
}

impl NumberSet {
    fn add(&mut self, literal: &SqlValue<'_>) {
        let key = literal.number_key();
        self.has_others |= key.is_none();
        self.keys.extend(key);
    }

    fn contains(&self, value: &SqlValue<'_>) -> Option<bool> {
        if self.keys.is_empty() && !self.has_others {
            return Some(false);
        }
        let is_found = self.keys.contains(&value.number_key()?);
        (is_found || !self.has_others).then_some(is_found)
    }
}

impl LiteralList {
    pub fn new(literals: Vec<SqlValue<'static>>) -> Self {
        let mut list = Self::default();
        for literal in &literals {
            match literal {
                SqlValue::Bytes(bytes) => list.byte_strings.extend([bytes.to_vec()]),
                number if number.is_number() => list.numbers.add(number),
                text => {
                    list.texts.extend(text.comparable().map(Vec::from));
                    list.texts_as_numbers.add(text);
                }
            }
        }
        Self { literals, ..list }
    }

    pub fn has_byte_strings(&self) -> bool {
        !self.byte_strings.is_empty()
    }

    /// Compares `value` with the numbers and the texts, and `stored` with the byte strings. Each of the three results
    /// is that of `=` with all these literals, joined by `or`.
    pub fn truths(&self, value: &SqlValue<'_>, stored: &SqlValue<'_>) -> [Option<bool>; 3] {
        let of_texts = if value.is_number() { self.texts_as_numbers.contains(value) } else { has(&self.texts, value) };
        [self.numbers.contains(value), of_texts, has(&self.byte_strings, stored)]
    }

    /// Returns true if a JSON field equals one of the texts, which have no type: a number is compared as a number, and
    /// anything else as text.
    pub fn has_field(&self, json: &str) -> bool {
        match NumberKey::of(json) {
            Some(key) => self.texts_as_numbers.keys.contains(&key),
            None => self.texts.contains(unquoted(json).as_bytes()),
        }
    }
}

fn has(set: &HashSet<Vec<u8>>, value: &SqlValue<'_>) -> Option<bool> {
    if set.is_empty() {
        return Some(false);
    }
    if value.is_number() { None } else { Some(set.contains(&*value.comparable()?)) }
}
