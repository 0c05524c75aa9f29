//! Limits how often one request gets the description of the same thing.
//!
//! A name takes a few bytes of a request, and the description of a large group takes megabytes. Kafka answers every
//! repetition, so a small request could fill the broker's memory. The first few are answered as in Kafka, and the others
//! are left out of the response.

use std::collections::BTreeMap;

const ANSWERS_MAX: usize = 4;

/// Counts the names of one request.
pub(super) struct RepeatLimit<K>(BTreeMap<K, usize>);

impl<K: Ord> RepeatLimit<K> {
    pub fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// Counts `name`, and returns true if it should be answered.
    pub fn admits(&mut self, name: K) -> bool {
        let count = self.0.entry(name).or_default();
        *count += 1;
        *count <= ANSWERS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_repetitions_of_each_name_are_answered() {
        let mut repeats = RepeatLimit::new();
        assert_eq!(String::from_iter("abaaaaabc".chars().filter(|name| repeats.admits(*name))), "abaaabc");
    }
}
