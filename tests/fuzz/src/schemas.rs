//! The schemas that clients register: their parsers, their stored texts and their comparison.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use odradek_formats::{CompatibilityLevel, ParsedSchema, SchemaLanguage, SchemaSource};

const AVRO: &str = r#"{"type":"record","name":"a.R","aliases":["Q"],"fields":[{"name":"n","type":["null","R"],"default":null},
{"name":"e","type":{"type":"enum","name":"E","symbols":["A","B"],"default":"A"},"aliases":["f"],"order":"ignore"},
{"name":"m","type":{"type":"map","values":{"type":"array","items":"long"}},"default":{"k":[1]}},
{"name":"d","type":{"type":"fixed","name":"b.F","size":4,"logicalType":"decimal","precision":6,"scale":2}}]} // c"#;
const PROTOBUF: &str = r#"syntax="proto3";package a;import "google/protobuf/struct.proto";option java_package="j";
message M{reserved 9 to 11;map<string,N> m=1;message N{optional E e=1[deprecated=true];}oneof o{int32 a=2;M b=3;}
repeated google.protobuf.Value v=4;}enum E{X=0;Y=1;}service S{rpc R(M)returns(stream M);}"#;
const PROTO2: &str = r#"import "google/protobuf/descriptor.proto";extend google.protobuf.FieldOptions{optional M x=1000;}
message M{required bytes a=1[default="\1",(x)={a:"b" m:{key:1 value:2}}];map<int32,float> m=2;extensions 5 to 7;}"#;
const JSON: &str = r##"{"$id":"http://a/b","properties":{"a":{"$ref":"#/$defs/d"},"b":{"enum":[1,"x",{"a":[]}]}},"required":["a"],
"patternProperties":{"^c":{"multipleOf":0.5}},"unevaluatedProperties":false,"$defs":{"d":{"oneOf":[{"type":"null"},
{"type":"array","items":[{"$ref":"#"}],"maxItems":3}],"if":{"minimum":1},"then":{"not":{"pattern":"a+"}}}}}"##;

pub fn avro(data: &[u8]) {
    check(SchemaLanguage::Avro, String::from_utf8_lossy(data).into_owned(), AVRO);
}

pub fn avro_seeds() -> Vec<Vec<u8>> {
    vec![AVRO.into()]
}

/// The input is a text, and the bytes of a descriptor.
pub fn protobuf(data: &[u8]) {
    check(SchemaLanguage::Protobuf, String::from_utf8_lossy(data).into_owned(), PROTOBUF);
    check(SchemaLanguage::Protobuf, STANDARD.encode(data), PROTOBUF);
}

pub fn protobuf_seeds() -> Vec<Vec<u8>> {
    let descriptor = |text: &str| STANDARD.decode(parse(SchemaLanguage::Protobuf, text.into())?.serialized()?).ok();
    [PROTOBUF, PROTO2].into_iter().flat_map(|text| [text.into(), descriptor(text).expect("a valid schema")]).collect()
}

pub fn json(data: &[u8]) {
    check(SchemaLanguage::Json, String::from_utf8_lossy(data).into_owned(), JSON);
}

pub fn json_seeds() -> Vec<Vec<u8>> {
    vec![JSON.into()]
}

fn parse(language: SchemaLanguage, text: String) -> Option<ParsedSchema> {
    ParsedSchema::parse(&SchemaSource { language, text, references: Vec::new() })
        .map_err(|error| error.to_string())
        .ok()
}

/// What is stored must load again, and be the same schema.
fn check(language: SchemaLanguage, text: String, earlier: &str) {
    let Some(schema) = parse(language, text) else { return };
    CompatibilityLevel::Full.check(&schema, &parse(language, earlier.into()).expect("a valid schema"));
    schema.record_names();
    let texts = [false, true].map(|normalize| (normalize, schema.stored_text(normalize)));
    if schema.validate().map_err(|error| error.to_string()).is_err() {
        return;
    }
    for (normalize, text) in texts {
        let stored = parse(language, text.clone()).unwrap_or_else(|| panic!("{text} does not load"));
        assert_eq!(stored.stored_text(normalize), text);
        assert_eq!(CompatibilityLevel::Full.check(&stored, &schema), [], "{text}");
    }
}
