//! Measures what schemas allocate, and compares it with the limits and the estimates.

#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::valid;
use crate::SchemaLanguage::{self, Avro, Json, Protobuf};
use crate::{CompatibilityLevel, ParsedSchema, SchemaError, SchemaSource, TEXT_BYTES_MAX};

struct CountingAllocator;

thread_local! {
    /// What this thread holds, and the most that it has held.
    static USAGE: Cell<(isize, isize)> = const { Cell::new((0, 0)) };
}

fn note(change: isize) {
    let (held, peak) = USAGE.get();
    USAGE.set((held + change, peak.max(held + change)));
}

// SAFETY: each call is passed on unchanged.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        note(layout.size() as isize);
        // SAFETY: the caller has the same duties towards the system's allocator.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        note(-(layout.size() as isize));
        // SAFETY: the pointer comes from `alloc` above.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

fn peak_bytes(work: impl FnOnce()) -> usize {
    USAGE.set((0, 0));
    work();
    USAGE.get().1.unsigned_abs()
}

/// Repeats the part of `pattern` between two `|` until the text has nearly `bytes`. Each `@` there becomes the repetition's number.
fn filled(pattern: &str, bytes: usize) -> String {
    let [start, item, end] = Vec::from_iter(pattern.split('|'))[..] else { panic!("no three parts in {pattern}") };
    let mut text = start.to_owned();
    for number in 20_000.. {
        let next = item.replace('@', &number.to_string());
        if text.len() + next.len() + end.len() > bytes {
            break;
        }
        text.push_str(&next);
    }
    text + end
}

fn descriptor_of(field: &[u8], bytes: usize) -> String {
    STANDARD.encode(field.repeat(bytes / 4 * 3 / field.len()))
}

const ORDINARY: [(SchemaLanguage, &str); 7] = [
    (
        Avro,
        r#"{"type":"record","name":"R","fields":[|{"name":"f@","type":["null","int"],"default":null},|{"name":"z","type":"int"}]}"#,
    ),
    (Avro, r#"{"type":"enum","name":"E","symbols":[|"S@",|"Z"]}"#),
    (Json, r#"{"type":"object","properties":{|"p@":{"type":["string","null"]},|"z":{}}}"#),
    (Json, r#"{"enum":[|"VALUE_@",|"Z"]}"#),
    (Protobuf, "syntax = 'proto3'; message M { |int32 f@ = @;| }"),
    (Protobuf, "syntax = 'proto3'; enum E { Z = 0; |V@ = @;| }"),
    (
        Protobuf,
        "message M { |optional int32 f@ = @ [(confluent.field_meta) = { params: [{ key: 'connect.type', value: 'int16' }] }];| }",
    ),
];

#[test]
fn a_text_of_tiny_parts_is_refused_without_a_tree() {
    for (language, text) in [
        (Avro, filled(r#"{"type":"int","x":[|0,|0]}"#, TEXT_BYTES_MAX)),
        (Avro, filled(r#"/* " */ [|[],|0]"#, TEXT_BYTES_MAX)),
        (Json, filled(r#"{"examples":[|{"":0},|0]}"#, TEXT_BYTES_MAX)),
        (Protobuf, filled("|enum A{}|", TEXT_BYTES_MAX)),
        (Protobuf, filled("enum E {|A=1;|}", TEXT_BYTES_MAX)),
        (Protobuf, descriptor_of(b"\x22\x00", TEXT_BYTES_MAX)),
        (Protobuf, filled(r"option a = '|\q|';", TEXT_BYTES_MAX)),
    ] {
        let peak =
            peak_bytes(|| assert!(language.check_limits(&text).is_err_and(|it| it.is_too_large()), "{text:.40}"));
        assert!(peak <= 2 * text.len(), "{peak} bytes for {text:.40}");
    }
}

#[test]
fn ordinary_schemas_of_the_largest_size_are_within_the_limits() {
    for (language, pattern) in ORDINARY {
        assert_eq!(
            language.check_limits(&filled(pattern, TEXT_BYTES_MAX)).map_err(|it| it.to_string()),
            Ok(()),
            "{pattern}"
        );
    }
    let comments = filled("message M {} // |a, b; |", TEXT_BYTES_MAX);
    assert!(Protobuf.check_limits(&comments).is_ok());
    let descriptor = valid(Protobuf, &filled(ORDINARY[4].1, 16 << 10), &[]).serialized().unwrap();
    let descriptors = descriptor_of(&STANDARD.decode(descriptor).unwrap(), TEXT_BYTES_MAX);
    assert!(Protobuf.check_limits(&descriptors).is_ok());
}

#[test]
fn the_patterns_of_a_comparison_are_asked_for() {
    let text = filled(r#"{"anyOf":[|{"pattern":"^@.{100}"},|false]}"#, 1 << 10);
    let mut asked = 0;
    let admit = |bytes: usize| {
        asked = bytes;
        Ok::<_, SchemaError>(())
    };
    let source = SchemaSource { language: Json, text, references: Vec::new() };
    let new = ParsedSchema::parse_within(&source, admit).unwrap();
    let earlier = valid(Json, r#"{"const":"a"}"#, &[]);
    let peak = peak_bytes(|| assert!(!CompatibilityLevel::Backward.check(&new, &earlier).is_empty()));
    assert!(((1 << 20)..=asked).contains(&peak), "{peak} of {asked} bytes");
}

#[test]
fn no_schema_takes_more_than_it_has_asked_for() {
    const BYTES: usize = 24 << 10;
    let long = "n".repeat(480);
    let dense = [
        (Avro, r#"{"type":"int","x":[|0,|0]}"#),
        (Avro, r#"{"type":"record","name":"LONG.R","fields":[{"name":"a","type":[|"A@",|"int"]}]}"#),
        (
            Avro,
            r#"{"type":"record","name":"LONG.R","fields":[{"name":"a","type":[|{"type":"fixed","name":"A@","size":1},|"int"]}]}"#,
        ),
        (Json, r#"{"properties":{"LONG":{"properties":{"LONG":{"anyOf":[|{},|{}]}}}}}"#),
        (Json, r#"{"enum":[|@,|0]}"#),
        (Json, r#"{"$id":"http://LONG/LONG/","anyOf":[|{"$id":"@"},|{}]}"#),
        (Protobuf, "package LONG; |message A@{}|"),
        (Protobuf, "syntax='proto3'; package LONG; message M{|M f@=@;|}"),
        (Protobuf, "syntax='proto3'; package LONG; message M{|map<bool,M>f@=@;|}"),
        (Protobuf, "syntax='proto3'; package LONG; message M{|optional M f@=@;|}"),
        (Protobuf, "package LONG; message M{|optional Undefined f@=@;|}"),
        (Protobuf, "package LONG; enum E{|A@=@;|}"),
        (Protobuf, "enum E{|A=1;|}"),
        (Protobuf, "|enum;|"),
        (Protobuf, "option java_package='|é|';"),
    ];
    let patterns = ORDINARY.into_iter().chain(dense);
    let mut texts =
        Vec::from_iter(patterns.map(|(language, it)| (language, filled(&it.replace("LONG", &long), BYTES))));
    let base = filled(r#"{|"p@":true,|"z":true}"#, BYTES / 8);
    let closed = r##"|{"$ref":"#/$defs/a","unevaluatedProperties":false},|{}]}"##;
    texts.extend([
        (Json, filled(&format!(r#"{{"$defs":{{"a":{{"properties":{base}}}}},"anyOf":[{closed}"#), BYTES)),
        (Json, filled(&format!(r#"{{"const":{}"|x|"{}}}"#, "[".repeat(120), "]".repeat(120)), BYTES)),
        (Protobuf, valid(Protobuf, &filled(ORDINARY[4].1, BYTES), &[]).serialized().unwrap()),
        (Protobuf, descriptor_of(b"\x22\x00", BYTES)),
        (Protobuf, descriptor_of(b"\x22\x03\x0a\x01A", BYTES)),
    ]);
    let mut excesses = Vec::new();
    for (language, text) in texts {
        let source = SchemaSource { language, text, references: Vec::new() };
        let declined =
            peak_bytes(|| assert!(ParsedSchema::parse_within(&source, |_| Err(SchemaError::TooLarge)).is_err()));
        assert!(declined <= 2 * source.text.len(), "{declined} bytes to decline {:.60}", source.text);
        let mut asked = 0;
        let peak = peak_bytes(|| {
            let admit = |bytes: usize| {
                asked = bytes;
                Ok::<_, SchemaError>(())
            };
            if let Ok(schema) = ParsedSchema::parse_within(&source, admit) {
                let texts = (schema.stored_text(false), schema.other_stored_text(false), schema.equality_key(false));
                drop((texts, schema.validate(), schema.serialized()));
            }
        });
        let line = format!("{peak} of {asked} bytes for {:.120}", source.text.replace(&long, "LONG"));
        println!("{line}");
        excesses.extend((peak > asked).then_some(line));
    }
    assert!(excesses.is_empty(), "{}", excesses.join("\n"));
}
