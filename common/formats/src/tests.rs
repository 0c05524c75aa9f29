//! Tables of texts, errors and verdicts for each language, judges for generated pairs, and input at the limits.

mod avro;
mod json_schema;
mod limits;
mod memory;
mod protobuf;

use crate::{CompatibilityLevel, Direction, ParsedSchema, SchemaError, SchemaLanguage, SchemaSource};

fn parse(language: SchemaLanguage, text: &str, references: &[(&str, &str)]) -> Result<ParsedSchema, SchemaError> {
    let references = references.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned())).collect();
    ParsedSchema::parse(&SchemaSource { language, text: text.to_owned(), references })
}

#[track_caller]
fn valid(language: SchemaLanguage, text: &str, references: &[(&str, &str)]) -> ParsedSchema {
    let schema = parse(language, text, references).and_then(|schema| schema.validate().map(|()| schema));
    schema.unwrap_or_else(|error| panic!("{error} in {text:.2000}"))
}

/// Expects the start of the first finding in each direction, or "" where the schemas are compatible.
#[track_caller]
fn check_verdicts(earlier: &ParsedSchema, new: &ParsedSchema, expected: [&str; 2]) {
    for (level, expected) in [CompatibilityLevel::Backward, CompatibilityLevel::Forward].into_iter().zip(expected) {
        let found = level.check(new, earlier).first().map(ToString::to_string).unwrap_or_default();
        let is_expected = found.starts_with(expected) && found.is_empty() == expected.is_empty();
        assert!(is_expected, "{level}: {found:?} from\n{}\nto\n{}", earlier.stored_text(false), new.stored_text(false));
    }
}

#[track_caller]
fn check_refusal(language: SchemaLanguage, text: &str, expected: &str) {
    let found = parse(language, text, &[]).and_then(|schema| schema.validate()).err().map(|error| error.to_string());
    assert!(found.as_ref().is_some_and(|found| found.contains(expected)), "{found:?} for {text:.300}");
}

#[test]
fn a_level_checks_its_directions() {
    let [string, int] = [r#""string""#, r#""int""#].map(|text| valid(SchemaLanguage::Avro, text, &[]));
    for level in CompatibilityLevel::ALL {
        let name = level.name();
        assert_eq!(CompatibilityLevel::from_name(&name.to_lowercase().replace('_', "-")), Some(level));
        assert_eq!(level.is_transitive(), name.ends_with("TRANSITIVE"));
        let expected = match &name[..4] {
            "BACK" => vec![Direction::Backward],
            "FORW" => vec![Direction::Forward],
            "FULL" => vec![Direction::Backward, Direction::Forward],
            _ => Vec::new(),
        };
        assert_eq!(Vec::from_iter(level.check(&string, &int).iter().map(|found| found.direction)), expected);
    }
    let other = "$: the new schema is JSON Schema, and the earlier one is Avro";
    check_verdicts(&string, &valid(SchemaLanguage::Json, "{}", &[]), [other, other]);
}

#[test]
fn the_language_of_json_follows_from_its_content() {
    for (text, language) in [
        (r#"{"type": "string"}"#, SchemaLanguage::Avro),
        (r#"{"type": "record", "name": "R", "fields": [], "properties": {}}"#, SchemaLanguage::Avro),
        (r#"{"type": "string", "maxLength": 3}"#, SchemaLanguage::Json),
        (r#"{"type": ["string", "null"]}"#, SchemaLanguage::Json),
        (r#"{"type": "array", "items": {"type": "string"}, "minItems": 1}"#, SchemaLanguage::Json),
        (r#"{"type": "array", "items": "int"}"#, SchemaLanguage::Avro),
        (r#"{"type": "array", "items": {"type": "object"}}"#, SchemaLanguage::Json),
        ("\u{feff}{\"$schema\": \"\", \"type\": \"string\"}", SchemaLanguage::Json),
    ] {
        assert_eq!(SchemaLanguage::of_json(text), language, "{text}");
    }
}
