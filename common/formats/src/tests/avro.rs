use apache_avro::schema_compatibility::{Compatibility, SchemaCompatibility};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::{check_refusal, check_verdicts, parse, valid};
use crate::SchemaLanguage::Avro;
use crate::{CompatibilityLevel, ParsedSchema};

fn record(fields: &str) -> String {
    format!(r#"{{"type": "record", "name": "R", "fields": [{fields}]}}"#)
}

fn avro(text: &str) -> ParsedSchema {
    valid(Avro, text, &[])
}

#[test]
fn the_stored_text_is_that_of_the_java_library() {
    for (text, expected) in [
        ("\u{feff}{\"type\":\r\n \"string\"} // a comment", r#""string""#),
        (
            r#"{"z": 1.50, "type": "long", "a": {"y": 1e3, "x": "\u00e9"}}"#,
            r#"{"type":"long","z":1.50,"a":{"y":1e3,"x":"é"}}"#,
        ),
        (
            r#"{"aliases": ["a.Old", "b.Old"], "p": 1, "fields": [
                {"q": 2, "default": "A", "doc": "", "order": "ascending", "name": "e", "type":
                    {"default": "A", "symbols": ["A"], "type": "enum", "namespace": "a", "name": "E"}},
                {"name": "f", "type": ["null", {"type": "a.E"}, {"type": "fixed", "size": 1, "name": "F", "namespace": ""}]}
            ], "doc": "d", "name": "a.R", "type": "record"}"#,
            concat!(
                r#"{"type":"record","name":"R","namespace":"a","doc":"d","fields":[{"name":"e","type":{"type":"enum","#,
                r#""name":"E","symbols":["A"],"default":"A"},"doc":"","default":"A","q":2},{"name":"f","type":["null","#,
                r#""E",{"type":"fixed","name":"F","namespace":"","size":1}]}],"p":1,"aliases":["Old","b.Old"]}"#
            ),
        ),
    ] {
        assert_eq!(avro(text).stored_text(false), expected);
        assert_eq!(avro(expected).stored_text(false), expected);
        apache_avro::Schema::parse_str(expected).expect("the library parses it");
    }
}

#[test]
fn docs_and_defaults_make_another_schema_and_spellings_do_not() {
    let key = |rest: &str, normalize| {
        avro(&record(&format!(r#"{{"name": "a", "type": "double", {rest}}}"#))).equality_key(normalize)
    };
    assert_eq!(key(r#""default": 0"#, false), key(r#""default": 0.0"#, false));
    assert_ne!(key(r#""default": 0"#, true), key(r#""default": 1"#, true));
    assert_ne!(key(r#""doc": "a""#, true), key(r#""doc": "b""#, true));
    assert_eq!(key(r#""x": 1, "y": 2"#, false), key(r#""y": 2, "x": 1"#, false));
}

#[test]
fn an_invalid_schema_loads_and_is_not_registered() {
    let kind = r#"{"type": "enum", "name": "E", "symbols": ["A"]}"#;
    for (fields, problem) in [
        (r#"{"name": "a-b", "type": "int"}"#, r#"R: "a-b" is not a valid name for a field"#),
        (r#"{"name": "a", "type": "int"}, {"name": "a", "type": "int"}"#, "R: it has the field a twice"),
        (
            r#"{"name": "a", "type": ["int", {"type": "int", "logicalType": "date"}]}"#,
            "int: a union has this type twice",
        ),
        (r#"{"name": "a", "type": "int"}, {"name": "b", "aliases": ["a"], "type": "int"}"#, "R: the alias a is"),
        (r#"{"name": "a", "type": {"type": "fixed", "name": "F", "size": "4"}}"#, "F: \"size\" must be a number"),
        (r#"{"name": "a", "type": "int", "order": "up"}"#, "a: \"order\" must be"),
        (
            &format!(r#"{{"name": "a", "type": {kind}}}, {{"name": "b", "type": {kind}}}"#),
            "E: the type is defined twice",
        ),
        (&format!(r#"{{"name": "a", "type": "E"}}, {{"name": "b", "type": {kind}}}"#), "used before its definition"),
    ] {
        let earlier = parse(Avro, &record(fields), &[]).expect("it loads");
        check_refusal(Avro, &record(fields), problem);
        let validate = |name: &str| {
            let next = parse(Avro, &record(&format!(r#"{fields}, {{"name": "{name}", "type": "int"}}"#)), &[]);
            next.expect("it loads").validate_after(Some(&earlier)).is_ok()
        };
        assert_eq!([validate("more"), validate("new flaw")], [true, false], "{fields}");
    }
    check_refusal(Avro, "{\n\"type\": }", "it is not JSON: expected value at line 2");
}

#[test]
fn a_wrong_default_and_an_odd_namespace_are_named_and_pass() {
    for (fields, problem) in [
        (
            r#"{"name": "a", "type": ["null", "int"], "default": "null"}"#,
            r#"R.a: the default "null" is no union [null, int]"#,
        ),
        (r#"{"name": "a", "type": "string", "default": null}"#, "R.a: the default null is no string; to allow null"),
        (r#"{"name": "a", "type": "int", "default": 3000000000}"#, "R.a: the default 3000000000 is no int"),
        (r#"{"name": "a", "type": "bytes", "default": "€"}"#, "R.a: the default \"€\" is no bytes"),
        (
            r#"{"name": "a", "type": {"type": "enum", "name": "E", "symbols": ["A"]}, "default": "B"}"#,
            "R.a: the default \"B\" is no enum E",
        ),
        (
            r#"{"name": "a", "type": {"type": "fixed", "name": "F", "namespace": "db:5432/shop", "size": 1}}"#,
            "db:5432/shop.F: this is not a valid namespace",
        ),
    ] {
        let flaw = avro(&record(fields)).flaw().map(|flaw| flaw.to_string()).unwrap_or_default();
        assert!(flaw.starts_with(problem), "{flaw:?} for {fields}");
    }
}

#[test]
fn only_the_same_invalid_default_is_inherited() {
    let field = |name: &str| format!(r#"{{"name": "{name}", "type": "int", "default": null}}"#);
    let [one, both] = [field("a"), [field("a"), field("b")].join(",")].map(|fields| avro(&record(&fields)));
    assert!(one.invalid_default(None).is_some() && one.invalid_default(Some(&both)).is_none());
    let new = both.invalid_default(Some(&one)).expect("a new flaw").to_string();
    assert!(new.starts_with("R.b: the default null is no int"), "{new}");
}

#[test]
fn a_resolved_text_defines_each_type_at_its_first_use() {
    let money = r#"{"type": "record", "name": "pay.Money", "fields": [
        {"name": "unit", "type": {"type": "enum", "name": "Unit", "symbols": ["EUR"]}}, {"name": "rest", "type": ["null", "Money"]}]}"#;
    let text = record(
        r#"{"name": "a", "type": "pay.Unit"}, {"name": "b", "type": {"type": "array", "items": "pay.Money"}},
        {"name": "c", "type": "pay.Money"}"#,
    );
    let resolved = valid(Avro, &text, &[("pay.Money", money)]).resolved().unwrap().unwrap();
    let expected = concat!(
        r#"{"type":"record","name":"R","fields":[{"name":"a","type":{"type":"enum","name":"Unit","namespace":"pay","#,
        r#""symbols":["EUR"]}},{"name":"b","type":{"type":"array","items":{"type":"record","name":"Money","namespace":"pay","#,
        r#""fields":[{"name":"unit","type":"Unit"},{"name":"rest","type":["null","Money"]}]}}},{"name":"c","type":"pay.Money"}]}"#
    );
    assert_eq!(resolved, expected);
    apache_avro::Schema::parse_str(&resolved).expect("the library parses it");
}

#[test]
fn verdicts_follow_the_rules_of_resolution() {
    let field = |schema: &str| record(&format!(r#"{{"name": "a", "type": {schema}}}"#));
    let decimal = |digits, scale| {
        format!(r#"{{"type": "bytes", "logicalType": "decimal", "precision": {digits}, "scale": {scale}}}"#)
    };
    let list =
        |id: &str| record(&format!(r#"{{"name": "next", "type": ["null", "R"]}}, {{"name": "id", "type": "{id}"}}"#));
    let named = |rest: &str| format!(r#"{{"type": "fixed", "size": 2, {rest}}}"#);
    let symbols = |rest: &str| format!(r#"{{"type": "enum", "name": "E", "symbols": {rest}}}"#);
    for (earlier, new, expected) in [
        (
            record(""),
            field(r#""int""#),
            [
                "R.a: the new schema has this field without a default, and data of the earlier schema lacks it; give the field a default",
                "",
            ],
        ),
        (record(""), field(r#"["null", "int"], "default": null"#), ["", ""]),
        (
            field(r#""int""#),
            record(r#"{"name": "b", "aliases": ["a"], "type": "long"}"#),
            ["", "R.a: the earlier schema has"],
        ),
        (
            field(r#""string""#),
            field(r#"["null", "bytes"]"#),
            ["", "R.a: the earlier schema reads string, and the new schema can write null"],
        ),
        (
            field(r#""int""#),
            record(r#"{"name": "c", "aliases": ["a"], "type": "int"}, {"name": "b", "aliases": ["a"], "type": "int"}"#),
            ["R.b: the aliases of the new schema match the fields of the earlier schema in two ways", "R.a: "],
        ),
        (
            record(r#"{"name": "a", "type": "int"}, {"name": "b", "type": "string"}"#),
            record(r#"{"name": "b", "aliases": ["a"], "type": "string"}"#),
            ["R.b: the aliases", "R.a: "],
        ),
        (list("int"), list("double"), ["", "R.id: the earlier schema reads int"]),
        (symbols(r#"["A", "B"]"#), symbols(r#"["A"]"#), ["E: the enum of the new schema lacks B", ""]),
        (
            symbols(r#"["A", "B"]"#),
            symbols(r#"["A", "C"], "default": "C""#),
            ["", "E: the enum of the earlier schema lacks C"],
        ),
        (named(r#""name": "a.F""#), named(r#""name": "b.F""#), ["", ""]),
        (
            named(r#""name": "a.F""#),
            named(r#""name": "a.G", "aliases": ["F"]"#),
            ["", "F: the earlier schema reads fixed a.F"],
        ),
        (named(r#""name": "a.F""#), named(r#""name": "b.G", "aliases": ["a.F"]"#), ["", "F: "]),
        (named(r#""name": "a.F""#), named(r#""name": "b.G", "aliases": ["F"]"#), ["G: ", "F: "]),
        (decimal(8, 2), decimal(9, 2), ["", "$: the earlier schema reads decimal(8, 2)"]),
        (decimal(8, 2), decimal(8, 3), ["$: ", "$: "]),
    ] {
        check_verdicts(&avro(&earlier), &avro(&new), expected);
    }
}

#[test]
fn one_logical_type_is_not_read_as_another() {
    let logical = |kind: &str, name: &str| avro(&json!(["null", {"type": kind, "logicalType": name}]).to_string());
    let millis = logical("long", "timestamp-millis");
    let expected = ["$: the new schema reads timestamp-micros, and the earlier schema writes timestamp-millis", "$: "];
    check_verdicts(&millis, &logical("long", "timestamp-micros"), expected);
    for [earlier, new] in [
        [("long", "timestamp-millis"), ("long", "local-timestamp-millis")],
        [("long", "local-timestamp-micros"), ("long", "local-timestamp-nanos")],
        [("int", "time-millis"), ("long", "time-micros")],
        [("int", "date"), ("long", "timestamp-millis")],
        [("string", "uuid"), ("bytes", "uuid")],
    ] {
        check_verdicts(&logical(earlier.0, earlier.1), &logical(new.0, new.1), ["$: the new schema reads", "$: "]);
    }
    check_verdicts(&millis, &logical("long", "timestamp-millis"), ["", ""]);
    check_verdicts(&avro(r#"["null", "long"]"#), &millis, ["", ""]);
}

#[test]
fn a_change_in_a_reference_is_found() {
    let root = r#"["a.Paid", "a.Sent"]"#;
    let [earlier, new] = ["long", "int"].map(|id| {
        let paid = format!(r#"{{"type": "record", "name": "a.Paid", "fields": [{{"name": "id", "type": "{id}"}}]}}"#);
        let sent = r#"{"type": "record", "name": "a.Sent", "fields": [{"name": "after", "type": "Paid"}]}"#;
        valid(Avro, root, &[("a.Sent", sent), ("a.Paid", &paid)])
    });
    check_verdicts(&earlier, &new, ["$.id: the new schema reads int", ""]);
    assert_eq!(new.record_names(), ["a.Paid", "a.Sent"]);
}

#[test]
fn references_must_agree_on_a_type() {
    let holder = |name, symbols| {
        let kind = format!(r#"{{"type": "enum", "name": "E", "symbols": {symbols}}}"#);
        format!(r#"{{"type": "record", "name": "{name}", "fields": [{{"name": "e", "type": {kind}}}]}}"#)
    };
    let validate = |symbols| {
        parse(Avro, r#"["X", "Y"]"#, &[("X", &holder("X", r#"["A"]"#)), ("Y", &holder("Y", symbols))])
            .unwrap()
            .validate()
            .map_err(|error| error.to_string())
    };
    assert_eq!(validate(r#"["A"]"#), Ok(()));
    assert!(
        validate(r#"["B", "A"]"#).unwrap_err().starts_with("E: the schema and its references define this type in two")
    );
}

/// Draws a schema from `shape`, and changes a few of the draws by `noise`.
struct Generator {
    noise: SmallRng,
    changes: f64,
}

impl Generator {
    fn draw(&mut self, shape: &mut SmallRng, count: usize) -> usize {
        let drawn = shape.random_range(0..count);
        if self.noise.random_bool(self.changes) { self.noise.random_range(0..count) } else { drawn }
    }

    /// Each definition has a name of its own, because the library compares the uses of a name only by that name.
    fn schema(&mut self, seed: u64, name: &str, is_branch: bool) -> Value {
        let shape = &mut SmallRng::seed_from_u64(seed);
        let [first, second, third]: [u64; 3] = shape.random();
        let inner = |this: &mut Self, seed, step: &str| this.schema(seed, &format!("{name}{step}"), false);
        match self.draw(shape, if name.len() > 3 { 11 } else { 20 }) {
            kind @ 0..7 => json!(["boolean", "int", "long", "float", "double", "string", "bytes"][kind]),
            7 => json!({"type": "int", "logicalType": "date"}),
            8 => json!({"type": "long", "logicalType": (["timestamp-millis", "time-micros"][self.draw(shape, 2)])}),
            9 => json!({"type": "fixed", "name": name, "size": 1 + self.draw(shape, 2)}),
            10 => {
                let mut schema =
                    json!({"type": "enum", "name": name, "symbols": (["A", "B", "C"][..=self.draw(shape, 3)])});
                if self.draw(shape, 3) == 0 {
                    schema["default"] = json!("A");
                }
                schema
            }
            11 => json!({"type": "array", "items": inner(self, first, "i")}),
            12 => json!({"type": "map", "values": inner(self, first, "v")}),
            13..16 if !is_branch => {
                let branch = self.schema(first, name, true);
                let other = json!({"type": "fixed", "name": format!("{name}_"), "size": 9});
                json!([branch, json!("null"), other][..=self.draw(shape, 3)])
            }
            _ => {
                let mut fields = Vec::new();
                for (step, seed) in [("a", first), ("b", second), ("c", third)] {
                    let schema = inner(self, seed, step);
                    fields.extend(match self.draw(shape, 6) {
                        0 => None,
                        1 => Some(json!({"name": step, "type": ["null", "long"], "default": null})),
                        2 => Some(json!({"name": step.repeat(2), "aliases": [step], "type": schema})),
                        _ => Some(json!({"name": step, "type": schema})),
                    });
                }
                json!({"type": "record", "name": name, "fields": fields})
            }
        }
    }
}

#[test]
fn apaches_library_gives_the_same_verdicts() {
    let mut counts = [0; 2];
    for seed in 0..2500 {
        let texts = [0.0, 0.2].map(|changes| {
            Generator { noise: SmallRng::seed_from_u64(!seed), changes }.schema(seed, "N", false).to_string()
        });
        let ours = texts.each_ref().map(|text| avro(text));
        let theirs = texts.each_ref().map(|text| apache_avro::Schema::parse_str(text).expect("the library parses it"));
        for (reader, writer) in [(0, 1), (1, 0)] {
            let mut found = CompatibilityLevel::Backward.check(&ours[reader], &ours[writer]);
            // The library ignores logical types.
            found.retain(|finding| !finding.remedy.starts_with("keep the logical type"));
            let judged = SchemaCompatibility::can_read(&theirs[writer], &theirs[reader]);
            assert_eq!(
                found.is_empty(),
                matches!(judged, Ok(Compatibility::Full)),
                "{found:?}, {judged:?}: {texts:#?}"
            );
            counts[usize::from(found.is_empty())] += usize::from(texts[0] != texts[1]);
        }
    }
    assert!(counts.iter().all(|count| *count > 200), "{counts:?} of different schemas are refused and accepted");
}
