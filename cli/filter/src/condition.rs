//! The condition given to `--where` or in the console's *JSON field* input. It is parsed by the console's SQL parser.
//!
//! A single comparison may omit quotes that the parser would require, as in `city=New York`. This fallback is never
//! applied to text that looks like a malformed condition.

use crate::sql::expression::{Expression, RecordFields};
use crate::sql::parser::{SIGNS, is_value_letter, parse_fields};
use crate::sql::{QueryRecord, RecordNumbers, SqlError};
use crate::{FieldPath, number};

const JOINS: [&str; 2] = ["and", "or"];
const COMPARISONS: [&str; 5] = ["in", "is", "like", "ilike", "between"];
const QUOTES: [char; 7] = ['\'', '"', '`', '‘', '’', '“', '”'];

/// A condition on the JSON fields of a record's value, such as `city=Köln` or `total>=50 and state in ('new', 'paid')`.
#[derive(Clone, Debug)]
pub struct FieldCondition {
    expression: Expression,
    doubt: Option<String>,
}

impl FieldCondition {
    pub fn parse(text: &str) -> Result<Self, SqlError> {
        let parsed = parse_fields(text).map(|expression| Self { expression, doubt: None });
        parsed.or_else(|error| Self::unquoted(text).ok_or(error))
    }

    /// Returns an explanation of how an unquoted comparison was interpreted, if the user may have meant something else,
    /// as with `state=new or paid`.
    pub fn doubt(&self) -> Option<&str> {
        self.doubt.as_deref()
    }

    /// Parses a single unquoted comparison: the text before the first operator is the field, and everything after it is
    /// the value.
    fn unquoted(text: &str) -> Option<Self> {
        let (name, rest) = text.split_at(text.find(['=', '!', '<', '>'])?);
        let (value, comparison) = SIGNS.iter().find_map(|(sign, meant)| Some((rest.strip_prefix(sign)?, *meant)))?;
        let name = name.trim();
        let value = value.trim();

        let is_plain = value.chars().all(|letter| is_value_letter(letter) || letter == ' ');
        let has_join = has_word(value, &JOINS);
        let is_number_and_more = value.split_once(' ').is_some_and(|(first, _)| number::is_number(first));
        let is_bound = is_plain && !has_join && !is_number_and_more && !value.is_empty() && !number::is_number(name);
        let is_name = !name.contains(QUOTES)
            && !name.ends_with('-')
            && !name.starts_with('(')
            && !has_word(name, &["and", "or", "not", "where"]);
        if !is_name || is_broken_condition(value) || !(comparison.is_equality() || is_bound) {
            return None;
        }

        let is_clear = is_plain && !has_join && !value.is_empty() && !name.contains([' ', '(', '+', '*', '%']);
        let doubt = (!is_clear).then(|| format!("compares the field `{name}` with the text '{value}'"));
        let expression =
            Expression::FieldCompare(FieldPath::parse(name).ok()?.into(), comparison, value.to_owned().into());
        Some(Self { expression, doubt })
    }
}

/// Conditions that must all hold. A value is parsed once for all of them.
#[derive(Clone, Debug, Default)]
pub(crate) struct FieldConditions {
    expressions: Vec<Expression>,
    fields: RecordFields,
}

impl FieldConditions {
    pub fn new(conditions: &[FieldCondition]) -> Self {
        let mut expressions = Vec::from_iter(conditions.iter().map(|condition| condition.expression.clone()));
        Self { fields: RecordFields::of(&mut expressions), expressions }
    }

    /// Returns true if the JSON `value` satisfies the conditions. As in SQL, neither a comparison with a missing field
    /// nor its negation is satisfied.
    pub fn hold_for(&self, value: &[u8]) -> bool {
        self.fields.satisfy(&self.expressions, &BareValue(value))
    }
}

fn has_word(text: &str, words: &[&str]) -> bool {
    text.split_whitespace().any(|word| words.iter().any(|known| known.eq_ignore_ascii_case(word)))
}

/// Returns true if the text after an operator looks like more condition syntax rather than a plain value.
fn is_broken_condition(value: &str) -> bool {
    let later_words = || value.split_whitespace().skip(1);
    let mut from_join = later_words().skip_while(|word| !has_word(word, &JOINS));
    value.starts_with(QUOTES)
        || value.starts_with(['=', '<', '>', '~', '!'])
        || value.contains("&&")
        || value.contains("||")
        || later_words().any(|word| word.contains(['=', '<', '>']))
        || later_words().last().is_some_and(|word| has_word(word, &JOINS))
        || from_join.any(|word| has_word(word, &COMPARISONS))
}

/// A record that has only a value, which is the only column that the parser allows in a [`FieldCondition`].
struct BareValue<'a>(&'a [u8]);

impl QueryRecord for BareValue<'_> {
    fn numbers(&self) -> RecordNumbers {
        RecordNumbers::default()
    }

    fn stored_bytes(&self) -> usize {
        self.0.len()
    }

    fn key(&self) -> Option<&[u8]> {
        None
    }

    fn value(&self) -> Option<&[u8]> {
        Some(self.0)
    }

    fn headers(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        std::iter::empty()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const ORDER: &str = r#"{"id": 123456789012345678901234567890, "total": "59.90", "zip": "01067", "note": null, "n": 6,
        "to": {"city": "K\u00f6ln"}, "items": [{"price": 1.10}], "log.level": "warn", "day": "2026-01-31", "state": "paid",
        "shop": "New York", "by": "O'Brien", "url": "/a?b=c&d", "team": "salt and pepper", "first name": "A\"B", "empty": "",
        "key": "k", "not-before": 5, "not": true, "region": "OR", "@at": "2026-01-31 12:00", "price (usd)": 3}"#;

    impl FieldCondition {
        fn holds_for(&self, value: &[u8]) -> bool {
            FieldConditions::new(std::slice::from_ref(self)).hold_for(value)
        }
    }

    fn check(cases: &[(&str, bool)]) {
        for (condition, holds) in cases {
            let parsed = FieldCondition::parse(condition).expect(condition);
            assert_eq!((parsed.holds_for(ORDER.as_bytes()), parsed.doubt()), (*holds, None), "{condition}");
        }
    }

    #[test]
    fn single_comparisons_need_no_quotes() {
        check(&[
            ("to.city=Köln", true),
            (r#".to.city == "K\u00f6ln""#, true),
            ("to.city!=Köln", false),
            ("id=123456789012345678901234567890", true),
            ("id=123456789012345678901234567891", false),
            ("items.0.price=1.1", true),
            ("total>9", true),
            ("total<=59.9", true),
            ("zip=1067", false),
            ("zip=01067", true),
            ("note=null", true),
            ("note!=paid", false),
            ("note>=2026-01-31", false),
            ("state!=null", true),
            ("note>5", false),
            ("n>5k", false),
            ("day>=2026-01-01", true),
            ("@at>2026-01-31 11:00", true),
            ("absent!=1", false),
            ("log.level=warn", true),
            ("shop=New York", true),
            ("by=O'Brien", true),
            ("key=k", true),
            ("not-before<6", true),
            ("not = true", true),
            ("region=OR", true),
        ]);
        assert!(!FieldCondition::parse("n!=1").expect("valid").holds_for(b"{\xff"));
        assert!(FieldCondition::parse("n=1").expect("valid").holds_for(b"\xef\xbb\xbf{\"n\": 1}"));
    }

    #[test]
    fn conditions_are_joined_as_in_sql() {
        check(&[
            ("n>5 and n<8", true),
            ("n>5 AND n<6", false),
            ("where n<5 or state='paid'", true),
            ("state<>'paid'", false),
            ("n=1 and n=2 or n=6", true),
            ("n=1 and (n=2 or n=6)", false),
            ("not (n=1 or state=new)", true),
            ("not absent=1", false),
            ("state in (new, 'paid') and zip not in (1067)", true),
            ("n in (1, 6.0) and note in (null) and to.city in (Köln) and not total in (59.9)", true),
            ("absent not in (1)", false),
            ("note not in (paid) or not note=paid", false),
            ("city=Köln or price=1.1", false),
            ("city is null and not price is not null", true),
            ("$.n between 6 and 7 and total not between 1 and 9", true),
            ("to.city ilike 'kö%' and shop not like 'York'", true),
            ("absent is null and note is null and n is not null", true),
            (r#"by='O''Brien' and `first name`="A\"B""#, true),
            ("value->'$.items[0].price' < 2 and n=6", true),
        ]);
    }

    #[test]
    fn an_ambiguous_comparison_holds_as_one_text_and_says_so() {
        for condition in ["team=salt and pepper", "url=/a?b=c&d", "empty=", "price (usd)>2", r#"first name=A"B"#] {
            let parsed = FieldCondition::parse(condition).expect(condition);
            assert!(parsed.holds_for(ORDER.as_bytes()) && parsed.doubt().is_some(), "{condition}: {parsed:?}");
        }
    }

    #[test]
    fn broken_conditions_are_refused_at_their_place() {
        for (condition, place, words) in [
            ("total", "", "total>=50"),
            ("=5", "=", "a field"),
            ("a!b", "!", "a comparison"),
            ("n>", "", "a number"),
            ("n=>5", ">", "a number"),
            ("n=~5", "~", "a number"),
            ("n>5 && n<8", "&", "“and”"),
            ("n=5||n=8", "|", "“and”"),
            ("n>5, n<8", ",", "“and”"),
            ("n=5 adn m=8", "adn", "“and”"),
            ("n>5 limit 3", "limit", "“and”"),
            ("n=5 and", "", "a field"),
            ("n>5 and 8", "", "a comparison"),
            ("a=x and b is nul", "nul", "“null”"),
            ("5<n<8", "5<n", "field first"),
            ("(n>5", "", "“)”"),
            ("state='paid", "'paid", "closing '"),
            ("state=‘paid’", "‘", "Type quotes"),
            ("headers['a']='b'", "'", "only fields"),
            ("key->'$.a'=1", ">", "only fields"),
            ("value->a", "a", "a path"),
            ("value->'a' = offset", "offset", "only fields"),
        ] {
            let error = FieldCondition::parse(condition).expect_err(condition);
            assert!(&condition[error.span.clone()] == place && error.english.contains(words), "{condition}: {error:?}");
        }
    }

    proptest! {
        #![proptest_config(crate::sql::tests::seeded(2000))]

        #[test]
        fn any_text_is_a_condition_or_has_an_error_inside_it(text in r#"(not|and|in|value->|n|5|[ =<>!(),'"`.中‘]){0,12}"#) {
            match FieldCondition::parse(&text) {
                Ok(condition) => _ = condition.holds_for(ORDER.as_bytes()),
                Err(error) => prop_assert!(text.get(error.span).is_some()),
            }
        }

        #[test]
        fn screening_hides_no_match(
            terms in prop::collection::vec(
                r"(not )?([ab] ?[=>](xy|null)|(a|b|value->'a') [=>] ('xy'|'x/ö'|'10'|10|true))", 1..6,
            ),
            join in " (and|or) ",
            values in prop::collection::vec(
                r#"\{("[ab]":("xy"|"\\u0078y"|"x\\/\\u00f6"|1e1|"10"|true|null|\{"a":"xy"\}),){0,3}"c":0\}"#, 1..40,
            ),
        ) {
            let conditions = FieldConditions::new(&[FieldCondition::parse(&terms.join(&join)).unwrap()]);
            for value in &values {
                let record = BareValue(value.as_bytes());
                let unscreened = conditions.expressions[0].truth(&conditions.fields.in_record(&record));
                prop_assert_eq!(conditions.hold_for(value.as_bytes()), unscreened == Some(true), "{}", value);
            }
        }
    }
}
