//! The values of expressions, and their comparison.

use std::borrow::Cow;
use std::cmp::Ordering;

use crate::field::unquoted;
use crate::number::{self, FixedPoint, NumberKey};

#[derive(Clone, PartialEq, Debug)]
pub enum SqlValue<'a> {
    Null,
    Boolean(bool),
    Integer(i64),
    /// Milliseconds since 1970.
    Time(i64),
    /// The digits of a JSON number.
    Number(Cow<'a, str>),
    Text(Cow<'a, str>),
    /// An object, a list, or a string with its quotes.
    Json(Cow<'a, str>),
    /// Bytes that are not UTF-8, or those of a literal such as `x'2a'`.
    Bytes(Cow<'a, [u8]>),
}

impl<'a> SqlValue<'a> {
    pub fn of_bytes(bytes: Option<&'a [u8]>) -> Self {
        let value =
            |bytes| std::str::from_utf8(bytes).map_or(Self::Bytes(bytes.into()), |text| Self::Text(text.into()));
        bytes.map_or(Self::Null, value)
    }

    /// Converts `json`, which must be valid. If `unquotes` is true, a JSON string becomes text without its quotes.
    #[inline]
    pub(super) fn of_json(json: &'a str, unquotes: bool) -> Self {
        match json.as_bytes().first() {
            None | Some(b'n') => Self::Null,
            Some(b't' | b'f') => Self::Boolean(json == "true"),
            Some(b'"') if unquotes => Self::Text(unquoted(json)),
            Some(b'"' | b'{' | b'[') => Self::Json(json.into()),
            // `NaN`, `Infinity` and `-Infinity` are not numbers in JSON.
            Some(_) if json.ends_with(['N', 'y']) => Self::Text(json.into()),
            Some(_) => Self::Number(json.into()),
        }
    }

    /// Formats the value for display: a time in UTC unless it is negative or out of range, and bytes in hexadecimal
    /// with the prefix `0x`.
    #[inline]
    pub fn text(&self) -> Cow<'_, str> {
        match self {
            Self::Null => "null".into(),
            Self::Boolean(truth) => if *truth { "true" } else { "false" }.into(),
            Self::Integer(number) => number.to_string().into(),
            Self::Time(milliseconds) => match jiff::Timestamp::from_millisecond(*milliseconds) {
                Ok(time) if *milliseconds >= 0 => format!("{time:.3}").into(),
                _ => milliseconds.to_string().into(),
            },
            Self::Number(text) | Self::Text(text) | Self::Json(text) => Cow::Borrowed(text),
            Self::Bytes(bytes) => format!("0x{}", hex::encode(bytes)).into(),
        }
    }

    #[inline]
    pub(super) fn borrowed(&self) -> SqlValue<'_> {
        match self {
            Self::Number(text) => SqlValue::Number(Cow::Borrowed(text)),
            Self::Text(text) => SqlValue::Text(Cow::Borrowed(text)),
            Self::Json(text) => SqlValue::Json(Cow::Borrowed(text)),
            Self::Bytes(bytes) => SqlValue::Bytes(Cow::Borrowed(bytes)),
            other => other.clone(),
        }
    }

    pub(super) fn into_owned(self) -> SqlValue<'static> {
        match self {
            Self::Null => SqlValue::Null,
            Self::Boolean(truth) => SqlValue::Boolean(truth),
            Self::Integer(number) => SqlValue::Integer(number),
            Self::Time(milliseconds) => SqlValue::Time(milliseconds),
            Self::Number(text) => SqlValue::Number(text.into_owned().into()),
            Self::Text(text) => SqlValue::Text(text.into_owned().into()),
            Self::Json(text) => SqlValue::Json(text.into_owned().into()),
            Self::Bytes(bytes) => SqlValue::Bytes(bytes.into_owned().into()),
        }
    }

    pub(super) fn integer(&self) -> Option<i64> {
        match self {
            Self::Integer(number) | Self::Time(number) => Some(*number),
            _ => None,
        }
    }

    /// Returns the bytes that comparisons and `like` operate on. A JSON string is unquoted, so `->` and `->>` compare
    /// alike.
    #[inline]
    pub(super) fn comparable(&self) -> Option<Cow<'_, [u8]>> {
        let text = match self {
            Self::Null => return None,
            Self::Bytes(bytes) => return Some(Cow::Borrowed(bytes)),
            Self::Json(json) => unquoted(json),
            other => other.text(),
        };
        Some(match text {
            Cow::Borrowed(text) => text.as_bytes().into(),
            Cow::Owned(text) => text.into_bytes().into(),
        })
    }

    /// Compares as numbers if either side is a number, and otherwise byte by byte. Returns `None` if either side is
    /// null, or if a number is compared with something that is not numeric.
    pub(super) fn compare(&self, other: &SqlValue<'_>) -> Option<Ordering> {
        if let Some((left, right)) = self.integer().zip(other.integer()) {
            return Some(left.cmp(&right));
        }
        if !self.is_number() && !other.is_number() {
            return Some(self.comparable()?.cmp(&other.comparable()?));
        }
        if let (Self::Number(digits), Some(right)) = (self, other.integer())
            && let Some(left) = FixedPoint::parse(digits)
        {
            return Some(left.cmp(&FixedPoint::new(right, 0)));
        }
        number::compare(&self.digits()?, &other.digits()?)
    }

    pub(super) fn number_key(&self) -> Option<NumberKey> {
        NumberKey::of(&self.digits()?)
    }

    pub(super) fn is_number(&self) -> bool {
        matches!(self, Self::Integer(_) | Self::Time(_) | Self::Number(_))
    }

    fn digits(&self) -> Option<Cow<'_, str>> {
        match self {
            Self::Integer(number) | Self::Time(number) => Some(number.to_string().into()),
            Self::Number(text) | Self::Text(text) => Some(Cow::Borrowed(text)),
            Self::Json(json) => Some(unquoted(json)),
            _ => None,
        }
    }
}
