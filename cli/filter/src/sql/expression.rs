//! The expressions of a query, and their values for a record.

use std::borrow::Cow;
use std::cell::{Cell, OnceCell};
use std::cmp::Ordering;

use memchr::memmem::Finder;
use regex::bytes::Regex;

use super::list::LiteralList;
use super::screen::{FieldScreen, RecentMatches, can_screen, required_word};
use super::{QueryRecord, SqlValue};
use crate::field::{FoundFields, unquoted};
use crate::number::FixedPoint;
use crate::{FieldPath, FieldSet, FieldSlot, HeaderNumber, escapes, number};

/// Screening reads a value once for each use of a field. With more uses than this, parsing it is faster.
const SCREENED_USES_MAX: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Column {
    Timestamp,
    Partition,
    Offset,
    Key,
    Value,
    Headers,
    Size,
}

impl Column {
    pub const ALL: [(&str, Self); 7] = [
        ("timestamp", Self::Timestamp),
        ("partition", Self::Partition),
        ("offset", Self::Offset),
        ("key", Self::Key),
        ("value", Self::Value),
        ("headers", Self::Headers),
        ("size", Self::Size),
    ];
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Comparison {
    Equal,
    NotEqual,
    Less,
    AtMost,
    Greater,
    AtLeast,
}

impl Comparison {
    pub fn accepts(self, ordering: Ordering) -> bool {
        match self {
            Self::Equal => ordering.is_eq(),
            Self::NotEqual => ordering.is_ne(),
            Self::Less => ordering.is_lt(),
            Self::AtMost => ordering.is_le(),
            Self::Greater => ordering.is_gt(),
            Self::AtLeast => ordering.is_ge(),
        }
    }

    pub fn is_equality(self) -> bool {
        matches!(self, Self::Equal | Self::NotEqual)
    }

    /// Returns the equivalent comparison for swapped operands.
    pub fn mirrored(self) -> Self {
        match self {
            Self::Less => Self::Greater,
            Self::AtMost => Self::AtLeast,
            Self::Greater => Self::Less,
            Self::AtLeast => Self::AtMost,
            symmetric => symmetric,
        }
    }

    pub fn sign(self) -> &'static str {
        match self {
            Self::Equal => "=",
            Self::NotEqual => "!=",
            Self::Less => "<",
            Self::AtMost => "<=",
            Self::Greater => ">",
            Self::AtLeast => ">=",
        }
    }
}

#[derive(Clone, Debug)]
pub enum Expression {
    Column(Column),
    /// The value of the last header with this name.
    Header(String),
    Literal(SqlValue<'static>),
    /// A JSON field access: `->`, or `->>` if `unquotes` is true.
    Field {
        of: Box<Self>,
        field: JsonField,
        unquotes: bool,
    },
    /// A comparison. If only one operand is a literal, it is the right one.
    Compare(Box<Self>, Comparison, Box<Self>),
    /// Compares a JSON field of the value with untyped text, as in `zip=01067`. `compare_field` decides whether they
    /// are compared as numbers or as text.
    FieldCompare(JsonField, Comparison, FieldOperand),
    /// Like `FieldCompare` for equality, with any text of a list.
    FieldIn(JsonField, Box<LiteralList>),
    In(Box<Self>, Box<LiteralList>),
    Like(Box<Self>, Regex),
    IsNull(Box<Self>),
    Not(Box<Self>),
    All(Vec<Self>),
    Any(Vec<Self>),
}

/// A path in an expression, with the slot that [`RecordFields::of`] gives it.
#[derive(Clone, Debug)]
pub struct JsonField {
    pub path: FieldPath,
    slot: FieldSlot,
    screen: Option<FieldScreen>,
}

impl From<FieldPath> for JsonField {
    fn from(path: FieldPath) -> Self {
        Self { screen: FieldScreen::new(&path), path, slot: FieldSlot::default() }
    }
}

/// The untyped text with which a field is compared, and its value if it is a short number.
#[derive(Clone, Debug)]
pub struct FieldOperand {
    text: String,
    number: Option<FixedPoint>,
}

impl From<String> for FieldOperand {
    fn from(text: String) -> Self {
        Self { number: FixedPoint::parse(&text), text }
    }
}

/// The paths that some expressions look up in each part of a record.
#[derive(Clone, Debug, Default)]
pub struct RecordFields {
    key: FieldSet,
    value: FieldSet,
    headers: FieldSet,
    /// How often the expressions use a field of the value.
    value_uses: usize,
    tests_for_null: bool,
    /// The words that a value contains if all the expressions are true.
    required_words: Vec<Finder<'static>>,
    recent_matches: RecentMatches,
}

impl RecordFields {
    /// Collects the paths of `expressions`, which must from then on be evaluated with the result.
    pub fn of<'e>(expressions: impl IntoIterator<Item = &'e mut Expression>) -> Self {
        let mut fields = Self::default();
        for expression in expressions {
            fields.add(expression);
            fields.require(expression);
        }
        fields
    }

    fn require(&mut self, condition: &Expression) {
        match condition {
            Expression::All(parts) => parts.iter().for_each(|part| self.require(part)),
            Expression::FieldCompare(_, Comparison::Equal, operand) => {
                self.required_words.extend(required_word(&operand.text))
            }
            Expression::Compare(left, Comparison::Equal, right) => {
                if let Expression::Field { of, .. } = &**left
                    && let Expression::Column(Column::Value) = **of
                    && let Expression::Literal(SqlValue::Text(text)) = &**right
                {
                    self.required_words.extend(required_word(text));
                }
            }
            _ => {}
        }
    }

    fn add(&mut self, expression: &mut Expression) {
        self.tests_for_null |= matches!(expression, Expression::IsNull(_));
        match expression {
            Expression::Column(_) | Expression::Header(_) | Expression::Literal(_) => {}
            Expression::Field { of, field, .. } => {
                field.slot = match **of {
                    Expression::Column(Column::Key) => self.key.add(&field.path),
                    Expression::Column(Column::Value) => self.add_to_value(&field.path),
                    _ => self.headers.add(&field.path),
                }
            }
            Expression::FieldCompare(field, ..) | Expression::FieldIn(field, _) => {
                field.slot = self.add_to_value(&field.path)
            }
            Expression::Compare(left, _, right) => {
                self.add(left);
                self.add(right);
            }
            Expression::In(of, _) | Expression::Like(of, _) | Expression::IsNull(of) | Expression::Not(of) => {
                self.add(of)
            }
            Expression::All(parts) | Expression::Any(parts) => parts.iter_mut().for_each(|part| self.add(part)),
        }
    }

    fn add_to_value(&mut self, path: &FieldPath) -> FieldSlot {
        self.value_uses += 1;
        self.value.add(path)
    }

    /// Returns true if all `conditions` are true for `record`. It is screened first, if that is possible and pays.
    #[inline]
    pub fn satisfy(&self, conditions: &[Expression], record: &impl QueryRecord) -> bool {
        let parsed = self.in_record(record);
        let hold = |is_screening: bool| {
            parsed.is_screening.set(is_screening);
            conditions.iter().all(|condition| condition.truth(&parsed) == Some(true))
        };
        let uses_candidates = !self.tests_for_null && self.value_uses <= SCREENED_USES_MAX;
        let is_ruled_out = |value: &[u8]| {
            can_screen(value)
                && (self.required_words.iter().any(|word| word.find(value).is_none()) || uses_candidates && !hold(true))
        };
        let fails = self.value_uses > 0 && self.recent_matches.are_few() && record.value().is_some_and(is_ruled_out);
        let matches = !fails && hold(false);
        self.recent_matches.note(matches);
        matches
    }

    #[inline]
    pub fn in_record<'a, R: QueryRecord>(&'a self, record: &'a R) -> ParsedRecord<'a, R> {
        ParsedRecord {
            record,
            fields: self,
            key: OnceCell::new(),
            value: OnceCell::new(),
            is_screening: Cell::new(false),
        }
    }
}

/// A record whose key and value are each parsed once, when an expression first needs one of their fields.
pub struct ParsedRecord<'a, R> {
    record: &'a R,
    fields: &'a RecordFields,
    key: OnceCell<FoundFields<'a>>,
    value: OnceCell<FoundFields<'a>>,
    /// True while the candidates of [`FieldScreen`] stand in for the fields of the value.
    is_screening: Cell<bool>,
}

impl<'a, R: QueryRecord> ParsedRecord<'a, R> {
    fn key_field(&self, field: &JsonField) -> Option<&'a str> {
        self.key.get_or_init(|| self.fields.key.find(self.record.key().unwrap_or_default())).json(field.slot)
    }

    #[inline]
    fn value_field(&self, field: &JsonField) -> Option<&'a str> {
        let value = self.record.value()?;
        if self.is_screening.get()
            && let Some(candidate) = field.screen.as_ref().and_then(|screen| screen.candidate(value))
        {
            return Some(candidate).filter(|json| !json.is_empty());
        }
        self.value.get_or_init(|| self.fields.value.find(value)).json(field.slot)
    }
}

impl Expression {
    pub fn value<'a>(&'a self, parsed: &ParsedRecord<'a, impl QueryRecord>) -> SqlValue<'a> {
        let record = parsed.record;
        match self {
            Self::Column(Column::Timestamp) => SqlValue::Time(record.numbers().timestamp),
            Self::Column(Column::Partition) => SqlValue::Integer(record.numbers().partition.into()),
            Self::Column(Column::Offset) => SqlValue::Integer(record.numbers().offset),
            Self::Column(Column::Size) => SqlValue::Integer(record.stored_bytes() as i64),
            Self::Column(Column::Headers) => SqlValue::Json(headers_json(record).into()),
            Self::Column(Column::Key | Column::Value) => SqlValue::of_bytes(self.bytes(record)),
            Self::Header(name) => header_value(name.as_bytes(), self.bytes(record)),
            Self::Literal(literal) => literal.borrowed(),
            Self::Field { of, field, unquotes } => {
                let headers = &parsed.fields.headers;
                let json = match **of {
                    Self::Column(Column::Value) => parsed.value_field(field),
                    Self::Column(Column::Key) => parsed.key_field(field),
                    Self::Column(Column::Headers) => {
                        let all = headers_json(record);
                        let json = headers.find(all.as_bytes()).json(field.slot);
                        return SqlValue::of_json(json.unwrap_or_default(), *unquotes).into_owned();
                    }
                    _ => headers.find(of.bytes(record).unwrap_or_default()).json(field.slot),
                };
                SqlValue::of_json(json.unwrap_or_default(), *unquotes)
            }
            _ => self.truth(parsed).map_or(SqlValue::Null, SqlValue::Boolean),
        }
    }

    /// Evaluates the expression as a condition. `None` is SQL's UNKNOWN.
    pub fn truth<'a>(&'a self, parsed: &ParsedRecord<'a, impl QueryRecord>) -> Option<bool> {
        let record = parsed.record;
        match self {
            Self::Compare(left, comparison, right) => {
                let right = right.value(parsed);
                let stored = if matches!(right, SqlValue::Bytes(_)) { left.stored(record) } else { None };
                let ordering = stored.unwrap_or_else(|| left.value(parsed)).compare(&right);
                ordering.map(|ordering| comparison.accepts(ordering))
            }
            Self::FieldCompare(field, comparison, operand) => {
                let json = parsed.value_field(field)?;
                if let Some(right) = operand.number
                    && let Some(left) = FixedPoint::parse(json)
                {
                    return Some(comparison.accepts(left.cmp(&right)));
                }
                compare_field(json, *comparison, &operand.text)
            }
            Self::FieldIn(field, list) => {
                let json = parsed.value_field(field)?;
                let is_listed = list.has_field(json);
                (is_listed || json != "null").then_some(is_listed)
            }
            Self::In(operand, list) => {
                let value = operand.value(parsed);
                let stored = if list.has_byte_strings() { operand.stored(record) } else { None };
                decided_by(true, list.truths(&value, stored.as_ref().unwrap_or(&value)).into_iter())
            }
            Self::Like(operand, pattern) => match operand.bytes(record) {
                Some(bytes) => Some(escapes::is_match(pattern, bytes)),
                None => Some(escapes::is_match(pattern, &operand.value(parsed).comparable()?)),
            },
            Self::IsNull(operand) => Some(matches!(operand.value(parsed), SqlValue::Null)),
            Self::Not(operand) => operand.truth(parsed).map(|truth| !truth),
            Self::All(parts) => decided_by(false, parts.iter().map(|part| part.truth(parsed))),
            Self::Any(parts) => decided_by(true, parts.iter().map(|part| part.truth(parsed))),
            Self::Column(_) | Self::Header(_) | Self::Literal(_) | Self::Field { .. } => match self.value(parsed) {
                SqlValue::Boolean(truth) => Some(truth),
                _ => None,
            },
        }
    }

    pub fn reads(&self, column: Column) -> bool {
        match self {
            Self::Column(own) => *own == column,
            Self::Header(_) | Self::Literal(_) => false,
            Self::FieldCompare(..) | Self::FieldIn(..) => column == Column::Value,
            Self::Compare(left, _, right) => left.reads(column) || right.reads(column),
            Self::Field { of, .. } | Self::In(of, _) | Self::Like(of, _) | Self::IsNull(of) | Self::Not(of) => {
                of.reads(column)
            }
            Self::All(parts) | Self::Any(parts) => parts.iter().any(|part| part.reads(column)),
        }
    }

    /// Returns the undecoded bytes of a key, value or header. A byte string is compared with these, so that
    /// `key = x'0000002a'` also matches a key that is decoded for display.
    fn stored<'a>(&self, record: &'a impl QueryRecord) -> Option<SqlValue<'a>> {
        match self {
            Self::Column(Column::Key) => Some(SqlValue::of_bytes(record.stored_key())),
            Self::Column(Column::Value) => Some(SqlValue::of_bytes(record.stored_value())),
            Self::Header(_) => Some(SqlValue::of_bytes(self.bytes(record))),
            _ => None,
        }
    }

    /// Returns the bytes of the key, value or header that this expression names, and `None` for any other expression.
    fn bytes<'a>(&self, record: &'a impl QueryRecord) -> Option<&'a [u8]> {
        match self {
            Self::Column(Column::Key) => record.key(),
            Self::Column(Column::Value) => record.value(),
            Self::Header(wanted) => record.headers().filter(|(name, _)| *name == wanted.as_bytes()).last()?.1,
            _ => None,
        }
    }
}

/// Compares a JSON field with untyped text. Returns `None` for an ordering comparison between a number and text, and
/// for a null field unless the comparison asks for null.
fn compare_field(json: &str, comparison: Comparison, operand: &str) -> Option<bool> {
    if json == "null" && !(comparison.is_equality() && operand == "null") {
        return None;
    }
    let field = unquoted(json);
    // Strings are tested for equality as text but ordered as numbers: the postcode "01067" is not 1067, but the price
    // "59.90" is above 50.
    if comparison.is_equality() && json.starts_with('"') {
        return Some((field == operand) == (comparison == Comparison::Equal));
    }
    let ordering = match number::compare(&field, operand) {
        Some(ordering) => ordering,
        None if !comparison.is_equality() && (number::is_number(operand) || number::is_number(json)) => return None,
        None => (*field).cmp(operand),
    };
    Some(comparison.accepts(ordering))
}

/// Combines truth values in three-valued logic: with `or` if `deciding` is true, and with `and` otherwise.
fn decided_by(deciding: bool, truths: impl Iterator<Item = Option<bool>>) -> Option<bool> {
    let mut result = Some(!deciding);
    for truth in truths {
        if truth == Some(deciding) {
            return truth;
        }
        result = result.and(truth);
    }
    result
}

fn header_value<'a>(name: &[u8], value: Option<&'a [u8]>) -> SqlValue<'a> {
    match value.and_then(|value| HeaderNumber::of(name, value)) {
        Some(number) => SqlValue::Integer(number.value()),
        None => SqlValue::of_bytes(value),
    }
}

fn headers_json(record: &impl QueryRecord) -> String {
    let string = |text: Cow<'_, str>| serde_json::Value::from(text).to_string();
    let member = |(name, value): (&[u8], Option<&[u8]>)| {
        let value = value.map_or_else(|| "null".to_owned(), |value| string(header_value(name, Some(value)).text()));
        format!("{}:{value}", string(String::from_utf8_lossy(name)))
    };
    format!("{{{}}}", record.headers().map(member).collect::<Vec<_>>().join(","))
}
