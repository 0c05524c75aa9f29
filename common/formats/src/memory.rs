//! Bounds the memory that a schema takes, by counting its tokens before a tree is built.
//!
//! A tree takes tens to hundreds of times the size of its text. A registry refuses a new text with too many tokens, and reserves an
//! estimate before it parses any text. The estimate covers parsing, validating and printing. It assumes the longest names, which each
//! definition repeats, so ordinary schemas take a fraction of it. It leaves out Protobuf's built-in files, whose size is fixed.

use crate::json::{string_bytes, without_comments};
use crate::json_schema::{JsonSchema, RULES_MAX};
use crate::schema::SchemaModel;
use crate::{ParsedSchema, SchemaError, SchemaLanguage, SchemaSource, TEXT_BYTES_MAX, protobuf};

/// An ordinary text of the largest size has about 120,000 without any white space.
pub(crate) const JSON_VALUES_MAX: usize = 200_000;
/// An ordinary text of the largest size has up to 300,000.
pub(crate) const PROTOBUF_TOKENS_MAX: usize = 400_000;

/// The memory for each byte of a text, which is copied, escaped and printed.
const TEXT_FACTOR: usize = 32;
const JSON_VALUE_BYTES: usize = 1_024;
/// For each rule of a JSON Schema, in addition.
const RULE_BYTES: usize = 1_536;
/// The automata of a regular expression, in both directions.
const PATTERN_BYTES: usize = 512 << 10;
/// A comparison has no steps to compile more.
const PATTERNS_MAX: usize = 1_000;
const PROTOBUF_TOKEN_BYTES: usize = 3_072;

impl SchemaLanguage {
    /// The limits of a text that a client submits. They do not apply to stored schemas. This makes one copy of the text at most.
    pub fn check_limits(self, text: &str) -> Result<(), SchemaError> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(SchemaError::TooLarge);
        }
        let (what, limit) = match self {
            Self::Avro | Self::Json => ("JSON values", JSON_VALUES_MAX),
            Self::Protobuf => ("tokens", PROTOBUF_TOKENS_MAX),
        };
        if self.count_tokens(text) > limit { Err(SchemaError::TooMany { what, limit }) } else { Ok(()) }
    }

    fn count_tokens(self, text: &str) -> usize {
        match self {
            // Each value but the outermost follows a comma or an opening bracket.
            Self::Avro | Self::Json => 1 + count(text, &['"'], |token| matches!(token, b"," | b"[" | b"{").into()),
            Self::Protobuf => {
                // The library keeps an error for each invalid escape.
                let tokens = count(text, &['"', '\''], |token| token.split(|byte| *byte == b'\\').count());
                tokens.max(protobuf::descriptor_fields(text))
            }
        }
    }
}

impl ParsedSchema {
    /// As [`Self::parse`], but `admit` is asked first, with the bytes that the schema may take in all.
    pub fn parse_within<E: From<SchemaError>>(
        source: &SchemaSource,
        mut admit: impl FnMut(usize) -> Result<(), E>,
    ) -> Result<Self, E> {
        source.check_size()?;
        let language = source.language;
        let texts = source.references.iter().map(|(_, text)| text).chain([&source.text]);
        let text_bytes: usize = texts.clone().map(String::len).sum();
        let tokens: usize = texts.map(|text| language.count_tokens(text)).sum();
        let token_bytes = if language == SchemaLanguage::Protobuf { PROTOBUF_TOKEN_BYTES } else { JSON_VALUE_BYTES };
        let estimate = TEXT_FACTOR * text_bytes + token_bytes * tokens;
        if language != SchemaLanguage::Json {
            admit(estimate)?;
            return Ok(Self::parse(source)?);
        }
        // Few schemas have more rules than values, as only nested constants and `unevaluatedProperties` multiply them.
        let mut rules_max = tokens.min(RULES_MAX);
        loop {
            admit(estimate + RULE_BYTES * rules_max)?;
            match JsonSchema::parse(source, rules_max) {
                Err(SchemaError::TooMany { .. }) if rules_max < RULES_MAX => rules_max = RULES_MAX.min(4 * rules_max),
                Err(error) => return Err(error.into()),
                Ok(schema) => {
                    admit(
                        estimate + RULE_BYTES * rules_max + PATTERN_BYTES * schema.pattern_count().min(PATTERNS_MAX),
                    )?;
                    return Ok(Self(SchemaModel::Json(schema)));
                }
            }
        }
    }
}

/// Adds up the weights of the words, the strings and the other signs outside of comments.
fn count(text: &str, quotes: &[char], weight: impl Fn(&[u8]) -> usize) -> usize {
    let is_in_word = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    let text = without_comments(text, quotes);
    let mut rest = text.trim_ascii_start();
    let mut sum = 0;
    while let Some(first) = rest.chars().next() {
        let length = if quotes.contains(&first) {
            string_bytes(rest)
        } else if is_in_word(first) {
            rest.find(|letter| !is_in_word(letter)).unwrap_or(rest.len())
        } else {
            first.len_utf8()
        };
        let (token, after) = rest.split_at(length);
        sum += weight(token.as_bytes());
        rest = after.trim_ascii_start();
    }
    sum
}
