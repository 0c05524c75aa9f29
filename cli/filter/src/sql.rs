//! A small SQL dialect for querying the records of one topic. `docs/guide/searching.md` is its reference.
//!
//! `parser` builds a [`Query`], `expression` evaluates it for a record, and `bounds` derives the partitions, offsets
//! and times that can match. Conditions use SQL's three-valued logic: a comparison with a missing field is neither true
//! nor false.

mod bounds;
pub(crate) mod expression;
mod list;
pub(crate) mod parser;
mod scanner;
mod screen;
#[cfg(test)]
pub(crate) mod tests;
mod value;

use std::ops::Range;

pub use self::bounds::QueryBounds;
use self::expression::{Column, Comparison, Expression, RecordFields};
pub use self::value::SqlValue;

/// The maximum length of a query's text.
pub const QUERY_BYTES_MAX: usize = 4096;
/// The maximum depth of a condition, where the top level, each parenthesis and each leading `not` count as one. It is
/// also the maximum number of steps in a JSON path after `->`.
pub const DEPTH_MAX: usize = 32;
/// The maximum number of columns in a result.
pub const COLUMNS_MAX: usize = 32;

/// Converts a time typed by the user to milliseconds since 1970.
pub type TimeParser<'a> = &'a dyn Fn(&str) -> Option<i64>;

/// The record that a query reads. Its key and value are decoded.
pub trait QueryRecord {
    fn numbers(&self) -> RecordNumbers;
    /// Returns the total size of the key, the value and the headers before decoding.
    fn stored_bytes(&self) -> usize;
    fn key(&self) -> Option<&[u8]>;
    fn value(&self) -> Option<&[u8]>;
    fn headers(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)>;

    /// Returns the key's bytes before decoding.
    fn stored_key(&self) -> Option<&[u8]> {
        self.key()
    }

    /// Returns the value's bytes before decoding.
    fn stored_value(&self) -> Option<&[u8]> {
        self.value()
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub struct RecordNumbers {
    pub partition: i32,
    pub offset: i64,
    /// Milliseconds since 1970.
    pub timestamp: i64,
}

/// A mistake in a query.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{english}")]
pub struct SqlError {
    /// The byte range of the mistake in the query's text. It is empty if the mistake is at the end of the query.
    pub span: Range<usize>,
    pub english: String,
    pub chinese: String,
}

#[derive(Clone, Debug, Default)]
pub struct Query {
    /// The topic after `from`, or `None` for a bare condition without `select`.
    pub topic: Option<String>,
    /// True if the query selects `count(*)`.
    pub counts: bool,
    /// The direction of `order by`, if there is one.
    pub is_descending: Option<bool>,
    /// True for `order by offset`.
    pub orders_by_offset: bool,
    pub limit: Option<u64>,
    /// The selected columns with their names. Empty for `*` and `count(*)`.
    columns: Vec<(String, Expression)>,
    condition: Option<Expression>,
    column_fields: RecordFields,
    condition_fields: RecordFields,
}

/// How the selected columns of a query use a record's key or value.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum ContentUse {
    Unused,
    /// It is a column of its own, which can show undecoded bytes too.
    #[default]
    Whole,
    /// A column is computed from it.
    Inspected,
}

/// A part of a SQL condition, expressed as the equivalent flag of `odradek consume`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ConsumeTerm {
    Key(String),
    /// The argument of `--header`, as NAME=VALUE.
    Header(String),
    /// The argument of `--where`.
    Field(String),
    /// A condition on partition, offset or timestamp, which [`Query::bounds`] covers.
    Bound,
}

impl Query {
    /// Returns true if the text in a search box looks like a SQL query rather than text to search for.
    pub fn is_meant(text: &str) -> bool {
        let text = text.trim_start_matches(['(', ' ']).to_ascii_lowercase();
        let words = || text.split(|letter: char| !letter.is_alphanumeric());
        let is_select = words().next() == Some("select") && (words().any(|word| word == "from") || text.contains('*'));
        is_select || ["where ", "value->", "key->", "headers->", "headers["].iter().any(|start| text.starts_with(start))
    }

    /// Parses a `select`, or a condition with or without `where`.
    pub fn parse(text: &str, parse_time: TimeParser<'_>) -> Result<Self, SqlError> {
        let mut query = parser::parse(text, parse_time)?;
        query.column_fields = RecordFields::of(query.columns.iter_mut().map(|(_, column)| column));
        query.condition_fields = RecordFields::of(&mut query.condition);
        Ok(query)
    }

    /// Returns a query that explicitly selects the columns that `*` stands for.
    pub fn all_columns() -> Self {
        let columns = Column::ALL.iter().filter(|(_, column)| *column != Column::Size);
        let columns = columns.map(|(name, column)| ((*name).to_owned(), Expression::Column(*column)));
        Self { columns: columns.collect(), ..Self::default() }
    }

    /// Returns a query whose columns need neither the key nor the value to be decoded.
    pub fn undecoded_columns() -> Self {
        let mut query = Self::all_columns();
        query.columns.retain(|(_, column)| !column.reads(Column::Key) && !column.reads(Column::Value));
        query
    }

    pub fn has_condition(&self) -> bool {
        self.condition.is_some()
    }

    /// Returns the names of the selected columns. The list is empty for `*` and `count(*)`.
    pub fn column_names(&self) -> Vec<String> {
        self.columns.iter().map(|(name, _)| name.clone()).collect()
    }

    /// Returns the values of the selected columns for `record`.
    pub fn row<'a>(&'a self, record: &'a impl QueryRecord) -> impl Iterator<Item = SqlValue<'a>> {
        let parsed = self.column_fields.in_record(record);
        self.columns.iter().map(move |(_, expression)| expression.value(&parsed))
    }

    pub fn matches(&self, record: &impl QueryRecord) -> bool {
        self.condition_fields.satisfy(self.condition.as_slice(), record)
    }

    pub fn key_use(&self) -> ContentUse {
        self.use_of(Column::Key)
    }

    pub fn value_use(&self) -> ContentUse {
        self.use_of(Column::Value)
    }

    fn use_of(&self, part: Column) -> ContentUse {
        let uses = self.columns.iter().map(|(_, column)| match column {
            _ if !column.reads(part) => ContentUse::Unused,
            Expression::Column(_) => ContentUse::Whole,
            _ => ContentUse::Inspected,
        });
        uses.max().unwrap_or_default()
    }

    /// Returns offset and time ranges that contain every match in `partition`, or `None` if no record there can match.
    pub fn bounds(&self, partition: i32) -> Option<QueryBounds> {
        self.condition.as_ref().map_or(Some(QueryBounds::ALL), |condition| bounds::of(condition, partition, false))
    }

    /// Returns the literal to which the condition requires the key to be equal.
    pub fn required_key(&self) -> Option<String> {
        required_key(self.condition.as_ref()?)
    }

    pub fn reads_key(&self) -> bool {
        self.condition.as_ref().is_some_and(|condition| condition.reads(Column::Key))
    }

    pub fn reads_value(&self) -> bool {
        self.condition.as_ref().is_some_and(|condition| condition.reads(Column::Value))
    }

    /// Splits the condition at `and`, and translates each part into a flag of `odradek consume`. A part without an
    /// equivalent flag is `None`, which follows the closest flag if there is one.
    pub fn consume_terms(&self) -> Vec<Option<ConsumeTerm>> {
        let mut terms = Vec::new();
        let mut open = Vec::from_iter(&self.condition);
        while let Some(expression) = open.pop() {
            match expression {
                Expression::All(parts) => open.extend(parts.iter().rev()),
                other => {
                    let term = consume_term(other);
                    // For `--where`, a field of another type is unequal. In SQL, it cannot be compared.
                    let is_wider = matches!(term, Some(ConsumeTerm::Field(_)))
                        && matches!(other, Expression::Compare(_, Comparison::NotEqual, _));
                    terms.push(term);
                    terms.extend(is_wider.then_some(None));
                }
            }
        }
        terms
    }
}

fn required_key(condition: &Expression) -> Option<String> {
    match condition {
        Expression::All(parts) => parts.iter().find_map(required_key),
        Expression::Compare(left, Comparison::Equal, right) => match (&**left, &**right) {
            (Expression::Column(Column::Key), Expression::Literal(literal)) => Some(literal.text().into_owned()),
            _ => None,
        },
        _ => None,
    }
}

fn consume_term(expression: &Expression) -> Option<ConsumeTerm> {
    let is_partition = |expression: &Expression| matches!(expression, Expression::Column(Column::Partition));
    let (left, comparison, literal) = match expression {
        Expression::In(operand, list) if is_partition(operand) => {
            return list.literals.iter().all(|item| item.integer().is_some()).then_some(ConsumeTerm::Bound);
        }
        Expression::Compare(left, comparison, right) => match &**right {
            Expression::Literal(literal) => (&**left, *comparison, literal),
            _ => return None,
        },
        _ => return None,
    };

    let text = literal.text();
    let is_plain_text = matches!(literal, SqlValue::Text(_));
    let is_equal_text = comparison == Comparison::Equal && is_plain_text;
    match left {
        Expression::Column(Column::Partition) => literal.integer().map(|_| ConsumeTerm::Bound),
        Expression::Column(Column::Offset | Column::Timestamp) if comparison != Comparison::NotEqual => {
            literal.integer().map(|_| ConsumeTerm::Bound)
        }
        Expression::Column(Column::Key) if is_equal_text => Some(ConsumeTerm::Key(text.into_owned())),
        Expression::Header(name) if is_equal_text && !name.contains('=') => {
            Some(ConsumeTerm::Header(format!("{name}={text}")))
        }
        Expression::Field { of, field, .. } if matches!(**of, Expression::Column(Column::Value)) => {
            let path = &field.path;
            let is_name = |step: &String| !step.is_empty() && step.chars().all(|c| c.is_alphanumeric() || c == '_');
            let operand = match literal {
                SqlValue::Integer(_) | SqlValue::Number(_) | SqlValue::Boolean(_) => text.into_owned(),
                SqlValue::Text(text) => serde_json::Value::from(&**text).to_string(),
                _ => return None,
            };
            let field = format!("{}{}{operand}", path.steps().join("."), comparison.sign());
            (!path.steps().is_empty() && path.steps().iter().all(is_name)).then_some(ConsumeTerm::Field(field))
        }
        _ => None,
    }
}
