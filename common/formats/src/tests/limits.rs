use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost::encoding::bytes;

use super::{check_refusal, parse, valid};
use crate::SchemaLanguage::{self, Avro, Json, Protobuf};
use crate::{CompatibilityLevel, REFERENCES_MAX, STACK_BYTES, TEXT_BYTES_MAX};

const OPTION: &str = "import 'google/protobuf/descriptor.proto'; message O { optional O o = 1; }
    extend google.protobuf.FileOptions { optional O o = 1000; }";

fn on_small_stack(test: fn()) {
    let name = std::thread::current().name().unwrap_or_default().to_owned();
    std::thread::Builder::new().name(name).stack_size(STACK_BYTES).spawn(test).unwrap().join().unwrap();
}

fn nested(start: &str, middle: &str, end: &str, depth: usize) -> String {
    [&start.repeat(depth), middle, &end.repeat(depth)].concat()
}

fn listed(count: usize, item: impl Fn(usize) -> String) -> String {
    Vec::from_iter((0..count).map(item)).join(",")
}

/// Compares a schema with itself after a replacement, and returns the first finding.
fn changed(language: SchemaLanguage, text: &str, from: &str, to: &str) -> String {
    let [earlier, new] = [text, &text.replace(from, to)].map(|text| valid(language, text, &[]));
    assert_ne!(earlier.equality_key(true), new.equality_key(true));
    CompatibilityLevel::Backward.check(&new, &earlier).first().map(ToString::to_string).unwrap_or_default()
}

/// A descriptor with messages within each other at these field numbers, from the outermost on.
fn nested_fields(numbers: impl DoubleEndedIterator<Item = u32>) -> Vec<u8> {
    numbers.rev().fold(Vec::new(), |inner, number| {
        let mut outer = Vec::new();
        bytes::encode(number, &inner, &mut outer);
        outer
    })
}

#[test]
fn too_much_is_refused() {
    for language in SchemaLanguage::ALL {
        assert!(parse(language, &" ".repeat(TEXT_BYTES_MAX + 1), &[]).is_err_and(|error| error.is_too_large()));
        assert!(parse(language, "", &[("a", ""); REFERENCES_MAX + 1]).is_err_and(|error| error.is_too_large()));
    }
    let name = "a".repeat(500_000);
    check_refusal(Avro, &format!(r#"{{"type": "fixed", "name": "{name}", "size": 1}}"#), "is longer than 512 bytes");
    check_refusal(Json, &format!(r#"{{"anyOf": [{}{{}}]}}"#, "{},".repeat(100_000)), "more than 100000 subschemas");
    on_small_stack(|| {
        check_refusal(Protobuf, &format!("message {} {{}}", "a".repeat(100_000)), "is longer than 512 bytes");
        valid(Protobuf, &format!("option java_package = '{0}'; /* {0} */ // {0}", "é\\n".repeat(20_000)), &[]);
        check_refusal(Protobuf, &format!("# {0}\n{0}", "é".repeat(50_000)), "(schema):1:1");
    });
}

#[test]
fn deep_json_fits_the_stack_or_is_refused() {
    on_small_stack(|| {
        for language in [Avro, Json] {
            check_refusal(language, &nested("[", "", "]", 100_000), "nested more than 128 levels");
        }
        let arrays = nested(r#"{"type": "array", "items": "#, r#""long""#, "}", 128);
        assert!(changed(Avro, &arrays, "long", "int").contains("reads int"));
        let default = nested(r#"{"a": "#, "1", "}", 124);
        let field = format!(r#"{{"name": "a", "type": ["long", "R"], "default": {default}}}"#);
        valid(Avro, &format!(r#"{{"type": "record", "name": "R", "fields": [{field}]}}"#), &[]);
        let leaf = r#"{"maximum": 2}"#;
        assert!(changed(Json, &nested(r#"{"properties": {"a": "#, leaf, "}}", 63), "2", "1").contains("maximum"));
        assert_eq!(changed(Json, &nested(r#"{"properties": {"a": "#, leaf, "}}", 63), "2", "3"), "");
        assert!(!changed(Json, &nested(r#"{"additionalProperties": "#, leaf, "}", 127), "2", "1").is_empty());
        assert!(!changed(Json, &nested(r#"{"not": "#, leaf, "}", 126), "2", "1").is_empty());
        assert!(
            !changed(Json, &format!(r#"{{"const": {}}}"#, nested(r#"{"a": "#, "2", "}", 127)), "2", "1").is_empty()
        );
    });
}

#[test]
fn deep_protobuf_fits_the_stack_or_is_refused() {
    on_small_stack(|| {
        let messages = nested("message M { ", "optional int32 a = 1;", "}", 31);
        assert!(changed(Protobuf, &messages, "int32", "double").contains("as double"));
        valid(Protobuf, &valid(Protobuf, &messages, &[]).serialized().unwrap(), &[]);
        check_refusal(Protobuf, &nested("message M { ", "", "}", 10_000), "nested");
        check_refusal(
            Protobuf,
            &format!("message M {{ {} }}", nested("optional group G = 1 { ", "", "}", 10_000)),
            "nested",
        );
        valid(Protobuf, &format!("{OPTION} option (o) = {{ {} }};", nested("o { ", "", "}", 31)), &[]);
        check_refusal(Protobuf, &format!("{OPTION} option (o) = {{ {} }};", nested("o < ", "", ">", 10_000)), "nested");
        check_refusal(Protobuf, &format!("{OPTION} option (o){} = {{}};", ".o".repeat(10_000)), "nested");
        valid(Protobuf, &format!("option (undeclared) = {{ {} }};", "a < b > ".repeat(10_000)), &[]);
        let head = STANDARD.decode(valid(Protobuf, OPTION, &[]).serialized().unwrap()).unwrap();
        for depth in [40, 95, 1000] {
            let messages = nested_fields([4].into_iter().chain(vec![3; depth]));
            check_refusal(Protobuf, &STANDARD.encode(messages), "nested");
            let options = nested_fields([8, 1000].into_iter().chain(vec![1; depth]));
            check_refusal(Protobuf, &STANDARD.encode([&head[..], &options].concat()), "nested");
        }
        let texts = Vec::from_iter((0..REFERENCES_MAX).map(|index| match index {
            0 => (index.to_string(), messages.clone()),
            _ => (index.to_string(), format!("import '{}';", index - 1)),
        }));
        let references = Vec::from_iter(texts.iter().map(|(name, text)| (name.as_str(), text.as_str())));
        valid(Protobuf, &format!("import '{}';", REFERENCES_MAX - 1), &references);
    });
}

#[test]
fn long_chains_of_names_fit_the_stack() {
    on_small_stack(|| {
        let records = listed(300, |index| {
            let inner = index.checked_sub(1).map_or("long".to_owned(), |before| format!("R{before}"));
            format!(r#"{{"type": "record", "name": "R{index}", "fields": [{{"name": "a", "type": "{inner}"}}]}}"#)
        });
        assert!(changed(Avro, &format!("[{records}]"), "long", "int").contains("reads int"));
        let last = valid(Avro, r#""R299""#, &[("R299", &format!("[{records}]"))]);
        assert!(last.resolved().unwrap().is_err_and(|error| error.to_string().contains("nested")));
        for link in [
            r#"{"properties": {"a": @}}"#,
            r#"{"allOf": [@, {"minimum": 0}]}"#,
            r#"{"additionalProperties": @}"#,
            r#"{"if": {}, "then": @}"#,
            "@",
        ] {
            let links = listed(300, |index| {
                format!(r#""{index}": {}"#, link.replace('@', &format!(r##"{{"$ref": "#/$defs/{}"}}"##, index + 1)))
            });
            let text = format!(r##"{{"$ref": "#/$defs/0", "$defs": {{{links}, "300": {{"type": "number"}}}}}}"##);
            assert!(!changed(Json, &text, "number", "integer").is_empty(), "{link}");
        }
    });
}

#[test]
fn exponential_work_ends_with_the_budget() {
    let choices =
        listed(40, |index| format!(r#"{{"anyOf": [{{"required": ["a{index}"]}}, {{"maxLength": {index}}}]}}"#));
    let finding = changed(Json, &format!(r#"{{"allOf": [{choices}], "maxItems": 777}}"#), "777", "778");
    assert!(finding.contains("too many alternatives"), "{finding}");
    let record =
        |name| format!(r#"{{"type": "record", "name": "{name}", "fields": [{{"name": "a", "type": ["A", "B"]}}]}}"#);
    let default = nested(r#"{"a": "#, "1", "}", 100);
    let text = format!(
        r#"{{"type": "record", "name": "R", "fields": [{{"name": "a", "type": ["A", "B"], "default": {default}}}]}}"#
    );
    let schema = parse(Avro, &text, &[("A", &record("A")), ("B", &record("B"))]).unwrap();
    assert!(schema.flaw().is_some_and(|error| error.is_too_large()));
}
