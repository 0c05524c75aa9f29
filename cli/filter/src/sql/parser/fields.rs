//! Parses the predicates of `--where` and of the console's *JSON field* input, in which a bare name is a JSON field of
//! the value.
//!
//! ```text
//! predicate  FIELD (SIGN VALUE | [not] (in (VALUE, ...) | between VALUE and VALUE | [i]like 'TEXT') | is [not] null)
//! field      to.city, items[0].price, or any name between backticks
//! value      one word, 'a text', or a JSON string
//! ```
//!
//! `and`, `or`, `not`, parentheses and `value->'$.name'` work as in a full query.

use super::{Parsed, SIGNS, SqlParser, TEXT_QUOTES};
use crate::sql::expression::{Column, Comparison, Expression};
use crate::sql::list::LiteralList;
use crate::sql::scanner::error;
use crate::sql::{SqlError, SqlValue};
use crate::{FieldPath, number};

/// The characters that end an unquoted value, as whitespace does.
const VALUE_SIGNS: &str = "=<>(),&|;\"`‘’“”";

fn is_name_letter(letter: char) -> bool {
    letter.is_alphanumeric() || "_-.[]@$:/#".contains(letter)
}

pub fn is_value_letter(letter: char) -> bool {
    !letter.is_whitespace() && !VALUE_SIGNS.contains(letter)
}

impl SqlParser<'_> {
    pub(super) fn field_condition(&mut self) -> Parsed<Expression> {
        self.prefix("where");
        let condition = self.condition(true)?;
        if self.input.rest().is_empty() {
            return Ok(condition);
        }
        Err(self.input.error(
            "Join conditions with “and” or “or”, and put a value with spaces or signs in 'quotes'.",
            "请用“and”或“or”连接条件；含空格或符号的值请加 '引号'。",
        ))
    }

    /// Consumes `keyword` before a condition, unless it is the name of a field or the start of one, as in `not=1` or
    /// `not-before>5`.
    pub(super) fn prefix(&mut self, keyword: &str) -> bool {
        let after = &self.input.rest()[self.input.word().len()..];
        let is_name = after.starts_with(is_name_letter) || after.trim_start().starts_with(['=', '!', '<', '>']);
        !(self.names_are_fields && is_name) && self.input.keyword(keyword)
    }

    pub(super) fn field_predicate(&mut self) -> Parsed<Expression> {
        let start = self.input.position;
        let path = self.field()?;
        let compare =
            |comparison, value: String| Expression::FieldCompare(path.clone().into(), comparison, value.into());

        if let Some((_, comparison)) = SIGNS.iter().find(|(sign, _)| self.input.sign(sign)) {
            let value = self.field_value()?;
            // A number on the left would be read as an array index, but in `5 < n` the user has almost certainly
            // swapped the operands.
            let is_swapped = number::is_number(&path.steps().join(".")) && !number::is_number(&value);
            if is_swapped && !comparison.is_equality() {
                let english = "Write the field first, as in n > 5 or n between 5 and 8.";
                return Err(error(
                    self.input.since(start),
                    english,
                    "请把字段写在前面，例如 n > 5 或 n between 5 and 8。",
                ));
            }
            return Ok(compare(*comparison, value));
        }

        let of = Box::new(Expression::Column(Column::Value));
        let field = Box::new(Expression::Field { of, field: path.clone().into(), unquotes: true });
        let is_null_test = self.input.keyword("is");
        let is_negated = self.input.keyword("not");
        let ignores_case = self.input.word().eq_ignore_ascii_case("ilike");

        let predicate = if is_null_test {
            self.input.expect("null")?;
            Expression::IsNull(field)
        } else if self.input.keyword("in") {
            self.input.expect("(")?;
            let mut any = Vec::new();
            while any.is_empty() || self.input.sign(",") {
                any.push(SqlValue::Text(self.field_value()?.into()));
            }
            self.input.expect(")")?;
            Expression::FieldIn(path.clone().into(), Box::new(LiteralList::new(any)))
        } else if self.input.keyword("between") {
            let low = compare(Comparison::AtLeast, self.field_value()?);
            self.input.expect("and")?;
            Expression::All(vec![low, compare(Comparison::AtMost, self.field_value()?)])
        } else if self.input.keyword("like") || self.input.keyword("ilike") {
            Expression::Like(field, self.pattern(ignores_case)?)
        } else {
            let english = "a comparison such as total>=50 or state in (new, paid)";
            return Err(self.input.expected(english, "比较条件，例如 total>=50 或 state in (new, paid)"));
        };
        Ok(if is_negated { Expression::Not(Box::new(predicate)) } else { predicate })
    }

    fn field(&mut self) -> Parsed<FieldPath> {
        let missing = self.input.expected("a field such as to.city", "字段，例如 to.city");
        if let Some(name) = self.input.quoted(&['`', '"'])? {
            return Ok(FieldPath::of_steps(vec![name]));
        }
        let name = self.input.take_while(is_name_letter);
        // Reject `key->'$.id'`, which would otherwise be read as a `>` comparison of the field `key-`.
        if name.ends_with('-') && self.input.rest().starts_with('>') || name.ends_with('[') {
            return Err(self.only_fields_error());
        }
        FieldPath::parse(name.strip_prefix("$.").unwrap_or(name)).map_err(|_| missing)
    }

    pub(super) fn only_fields_error(&self) -> SqlError {
        self.input.error(
            "This condition sees only fields of the value, such as to.city. Keys and headers have filters of their own.",
            "此条件只能使用值中的字段，例如 to.city。键和消息头请使用各自的过滤条件。",
        )
    }

    fn field_value(&mut self) -> Parsed<String> {
        let mut strings = serde_json::Deserializer::from_str(self.input.rest()).into_iter::<String>();
        if let Some(Ok(text)) = strings.next() {
            self.input.take(strings.byte_offset());
            return Ok(text);
        }
        if let Some(text) = self.input.quoted(TEXT_QUOTES)? {
            return Ok(text);
        }
        // Reject `=~` and `=!`, which are operators in other languages, instead of reading them as the start of a
        // value.
        if !self.input.rest().starts_with(|letter| is_value_letter(letter) && !"~!".contains(letter)) {
            return Err(self.input.expected("a number, a word or a 'text'", "数字、单词或 '文本'"));
        }
        Ok(self.input.take_while(is_value_letter).to_owned())
    }
}
