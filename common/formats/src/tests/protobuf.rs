use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost::Message;
use prost_reflect::prost_types::FileDescriptorProto;
use prost_reflect::prost_types::field_descriptor_proto::Type;

use super::{check_refusal, check_verdicts, valid};
use crate::SchemaLanguage::Protobuf;
use crate::{ParsedSchema, SchemaFrame, protobuf_imports};

const REFERENCES: &[(&str, &str)] = &[("to.proto", "syntax = 'proto3'; package geo; message To { string city = 1; }")];
const PROTO3: &str = r#"syntax = "proto3";
package shop.v1;

import "google/protobuf/struct.proto";
import "confluent/meta.proto";
import public "to.proto";

option java_package = "köln \"x\"\n";
option optimize_for = SPEED;

message Order {
  option deprecated = true;

  reserved 20;
  reserved 30 to max;
  reserved "old";

  optional string note = 9 [json_name = "Note"];
  message Line {
    repeated sint64 sizes = 1 [packed = false];
  }
  map<string, Line> lines_by_sku = 2;
  google.protobuf.Struct extra = 3;
  geo.To to = 4 [(confluent.field_meta) = { doc: "d", params: { key: "a", value: "1" }, params: { key: "b", value: "2" }, tags: "t" }];
  shop.v1.State outer = 5;

  oneof payment {
    string card = 7;
    State state = 6;
  }

  message Empty {}
  enum State {
    option allow_alias = true;

    OPEN = 0;
    PAID = 2 [deprecated = true];
    SETTLED = 2;
    LOST = -1;
  }
}
message First {}
enum State {
  NONE = 0;
}

service Orders {
  rpc Watch (.shop.v1.First) returns (stream .shop.v1.Order);
}
"#;
const PROTO2: &str = r#"syntax = "proto2";

message A {
  extensions 100 to 199;

  required bytes id = 1 [default = "\000\377"];
  optional double rate = 2 [default = -inf];
  optional E e = 3 [default = Y];
  map<int32, A> children = 4;

  oneof o {
    int32 n = 5;
  }
}
enum E {
  reserved 5 to 7;

  X = 2;
  Y = 1;
}

extend A {
  optional string tag = 100 [default = "é"];
}
"#;

fn proto(text: &str) -> ParsedSchema {
    valid(Protobuf, text, REFERENCES)
}

fn proto3(body: &str) -> ParsedSchema {
    proto(&format!("syntax = \"proto3\"; {body}"))
}

fn descriptor(schema: &ParsedSchema) -> FileDescriptorProto {
    FileDescriptorProto::decode(STANDARD.decode(schema.serialized().unwrap()).unwrap().as_slice()).unwrap()
}

#[test]
fn a_text_and_its_descriptor_find_each_other() {
    for text in [PROTO3, PROTO2] {
        let of_text = proto(&format!("\u{feff}/* a /* comment */ {}", text.replace(";\n", "; // it's one\r\n")));
        let of_descriptor = proto(&of_text.serialized().unwrap());
        assert_eq!(of_text.stored_text(false), text);
        assert_eq!(descriptor(&of_text).name(), "default");
        for normalize in [false, true] {
            let stored = of_descriptor.stored_text(normalize);
            assert_eq!(proto(&stored).stored_text(normalize), stored);
            assert_eq!(of_descriptor.equality_key(normalize), of_text.equality_key(normalize));
            assert_eq!(proto(&stored).equality_key(normalize), of_text.equality_key(normalize));
            assert_eq!(of_descriptor.other_stored_text(normalize).unwrap_or(stored), of_text.stored_text(normalize));
        }
    }
    assert_eq!(protobuf_imports(PROTO3), ["to.proto"]);
}

#[test]
fn messages_keep_their_positions() {
    let of_text = proto(PROTO3);
    let of_descriptor = proto(&of_text.serialized().unwrap());
    assert!(of_descriptor.stored_text(false).contains("option map_entry = true;"));
    for text in [of_text.stored_text(true), of_descriptor.stored_text(false), of_descriptor.stored_text(true)] {
        let name_at = |indexes: &[u8]| {
            proto(&text).record_name_in(SchemaFrame::in_prefix(&[&[0, 0, 0, 0, 1], indexes].concat())?)
        };
        let names =
            [&[0][..], &[2, 2], &[4, 0, 0], &[4, 0, 4], &[2, 4]].map(|indexes| name_at(indexes).unwrap_or_default());
        assert_eq!(names, ["shop.v1.Order", "shop.v1.First", "shop.v1.Order.Line", "shop.v1.Order.Empty", ""]);
    }
}

#[test]
fn normalising_sorts_fields_and_no_messages() {
    let [first, second] =
        ["int32 a = 1; map<int32, bool> b = 2; message N {}", "message N {} map<int32, bool> b = 2; int32 a = 1;"]
            .map(|body| proto3(&format!("message M {{ {body} }}")));
    assert_eq!([false, true].map(|normalize| first.finds(&second, normalize)), [false, true]);
    // The records of a descriptor name N by another index in each.
    let of_descriptor = proto(&first.serialized().unwrap());
    assert_eq!([&first, &second].map(|stored| of_descriptor.finds(stored, true)), [true, false]);
    assert_ne!(
        proto3("message A {} message B {}").equality_key(true),
        proto3("message B {} message A {}").equality_key(true)
    );
}

#[test]
fn what_cannot_be_printed_is_stored_as_it_came() {
    let text = "message A { optional group G = 1 { optional int32 n = 2; } }";
    let serialized = proto(text).serialized().unwrap();
    assert_eq!([proto(text).stored_text(false), proto(&serialized).stored_text(false)], [text, &serialized]);
    assert_eq!(proto(text).equality_key(false), proto(&serialized).equality_key(false));
}

#[test]
fn an_invalid_file_is_refused_with_its_place() {
    for (text, problem) in [
        ("syntax = 'proto3';\nmessage A {\n  B b = 1;\n}", "(schema):3:3: name 'B' is not defined"),
        ("syntax = 'proto3';\nmessage A { int32 a = 1 }", "(schema):2:25: expected"),
        ("syntax = 'proto3';\nmessage A {\n  B b = 1 [(undeclared) = 1];\n}", "(schema):3:3: name 'B' is not defined"),
        ("syntax = 'proto3'; message A { int32 a = 1; int32 a = 2; }", "conflicts with field 'a'"),
        (
            "import 'other.proto'; message A { optional Other o = 1; }",
            "it imports other.proto, which is not among its references",
        ),
        ("edition = \"2023\";", "editions are not supported"),
        (" // nothing", "the schema defines no message"),
        ("message A { option map_entry = true; }", "A: a map's entry must have a key"),
        ("package google.protobuf; message FileOptions { optional int32 java_package = 1; }", "differs from Google's"),
    ] {
        check_refusal(Protobuf, text, problem);
    }
    let file = descriptor(&proto(PROTO2));
    for (changed, problem) in [
        (FileDescriptorProto { syntax: Some("editions".into()), ..file.clone() }, "editions are not supported"),
        (FileDescriptorProto { package: Some("a;b".into()), ..file }, "this is not a valid name"),
    ] {
        check_refusal(Protobuf, &STANDARD.encode(changed.encode_to_vec()), problem);
    }
}

#[test]
fn a_descriptor_with_a_map_of_the_type_of_a_group_is_refused() {
    let file = descriptor(&proto("message A { map<string, A> children = 1; }"));
    let mut as_map = file.clone();
    as_map.message_type[0].field[0].set_type(Type::Group);
    let mut as_value = file;
    as_value.message_type[0].nested_type[0].field[1].set_type(Type::Group);
    for changed in [as_map, as_value] {
        let text = STANDARD.encode(changed.encode_to_vec());
        check_refusal(Protobuf, &text, "cannot have the type of a group");
        assert!(super::parse(Protobuf, &text, &[]).is_ok(), "a stored schema stays readable");
    }
}

/// A table's row in the layout of Connect's converter. `confluent/meta.proto` is not imported.
const ROW: &str = r#"syntax = "proto3";
package db.shop.orders;

import "confluent/type/decimal.proto";

message Value {
  optional int32 id = 1;
  string _id = 2;
  confluent.type.Decimal price = 3 [(confluent.field_meta) = {
    doc: "Größe, {in} €",
    params: [
      {
        value: "10",
        key: "precision"
      },
      {
        value: "2",
        key: "scale"
      }
    ]
  }];
  bool deleted = 4 [deprecated = true];
  string __deleted = 5;
}
"#;

#[test]
fn the_files_of_connectors_are_stored_as_they_came_and_evolve() {
    let row = proto(ROW);
    assert_eq!([row.stored_text(false), row.stored_text(true)], [ROW, ROW]);
    let finds =
        |from: &str, to: &str| [false, true].map(|normalize| proto(&ROW.replace(from, to)).finds(&row, normalize));
    assert_eq!(finds(",\n", " // a comment\n"), [true; 2]);
    assert_eq!(finds("value: \"2\",\n        key: \"scale\"", "key: 'scale' value: '2'"), [true; 2]);
    assert_eq!(finds("\"2\"", "\"3\""), [false; 2]);
    assert_eq!(finds("__deleted = 5", "_deleted = 5"), [false; 2]);
    let names = Vec::from_iter(descriptor(&row).message_type[0].field.iter().map(|field| field.name().to_owned()));
    assert_eq!(names, ["id", "_id", "price", "deleted", "__deleted"]);
    // The descriptor lacks the scale, so it would find a version with any scale.
    assert!(!proto(&row.serialized().unwrap()).finds_reprinted(&row, false));
    let small =
        r#"= 5; int32 count = 6 [(confluent.field_meta) = { params: [{ key: "connect.type", value: "int16" }] }];"#;
    check_verdicts(&row, &proto(&ROW.replace("= 5;", small)), ["", ""]);
    let finding = "Value._id: the new schema reads field 2 as double";
    check_verdicts(&row, &proto(&ROW.replace("string _id", "double _id")), [finding, "Value._id: "]);
}

#[test]
fn what_confluent_accepts_beyond_protoc_is_accepted() {
    for body in [
        "option (a.b).c = -1; option php_generic_services = true; message M { option (m) = 'x'; oneof o { option (o) = A; int32 a = 1; } }",
        "enum E { option (e) = 1.5; A = 0 [(v) = { x: [] [a.b]: -1 y < z: 1 > }]; }",
        "message M {} service S { option (s) = true; rpc R (M) returns (M) { option (google.api.http) = { get: '/m' }; } }",
        "import 'confluent/meta.proto'; message M { int32 a = 1 [(confluent.field_meta) = { later: 1 }]; }",
        "import 'absent.proto'; message M { int32 a = 1 [(absent.rule).min = 1]; }",
        "import 'to.proto'; import 'to.proto'; message M { geo.To to = 1; }",
        "message M { int32 foo_bar = 1; int32 fooBar = 2; map<string, int32> FOOBAR = 3; }",
    ] {
        let schema = proto3(body);
        assert!(schema.keeps_its_layout(), "{body}");
        let has_options = body.contains('(');
        assert_eq!(proto(&schema.serialized().unwrap()).finds_reprinted(&schema, false), !has_options, "{body}");
        check_verdicts(&schema, &schema, ["", ""]);
    }
    let imported = [("row.proto", ROW)];
    valid(Protobuf, "import 'row.proto'; message M { optional db.shop.orders.Value after = 1; }", &imported);
}

#[test]
fn maps_with_similar_names_keep_their_own_types() {
    let file = |more: &str| proto3(&format!("message M {{ map<string, string> tags = 1; {more} }}"));
    let both = file("map<string, int32> _tags = 2;");
    assert_eq!(proto(&both.serialized().unwrap()).record_names(), ["M"]);
    check_verdicts(&file(""), &both, ["", ""]);
    check_verdicts(&file("map<string, int32> other = 2;"), &both, ["", ""]);
    check_verdicts(&both, &file("map<string, string> _tags = 2;"), ["M.TagsEntry_2.value: "; 2]);
}

#[test]
fn a_serializer_finds_the_text_that_confluent_has_made_of_its_file() {
    let rules = "import 'google/protobuf/descriptor.proto'; extend google.protobuf.FieldOptions { optional int32 least = 1000; }";
    let file = |body: &str| {
        valid(
            Protobuf,
            &format!("syntax = 'proto3'; import 'rules.proto'; message M {{ {body} }}"),
            &[("rules.proto", rules)],
        )
    };
    let as_descriptor = |body| valid(Protobuf, &file(body).serialized().unwrap(), &[("rules.proto", rules)]);
    let spelled = "repeated MEntry m = 1; message MEntry { option map_entry = true; int32 key = 1; bool value = 2; } message N {}";
    for (sent, stored, of_text, of_descriptor) in [
        ("int32 a = 1 [(least) = 1];", "int32 a = 1;", false, true),
        ("int32 a = 1 [(least) = 1];", "int32 a = 1 [(least) = 2];", false, false),
        ("int32 a = 1 [deprecated = true];", "int32 a = 1;", false, false),
        ("message N {} map<int32, bool> m = 1;", "map<int32, bool> m = 1; message N {}", true, true),
        ("map<int32, bool> m = 1 [(least) = 1]; message N {}", spelled, false, true),
        // Its records would name N by the index of the entry.
        ("message N {} map<int32, bool> m = 1;", spelled, false, false),
        ("message N {} message O {}", "message O {} message N {}", false, false),
    ] {
        let found = [file(sent), as_descriptor(sent)].map(|wanted| wanted.finds_reprinted(&file(stored), false));
        assert_eq!(found, [of_text, of_descriptor], "{sent} and {stored}");
    }
}

#[test]
fn a_carriage_return_ends_a_comment() {
    let schema = proto("syntax = 'proto3';\rmessage A {} // one\rmessage B {}\r");
    assert_eq!(schema.record_names(), ["A", "B"]);
}

#[test]
fn googles_own_files_can_be_registered() {
    for file in prost_reflect::DescriptorPool::global().files() {
        let schema = proto(&STANDARD.encode(file.encode_to_vec()));
        assert_eq!(
            proto(&schema.stored_text(false)).equality_key(false),
            schema.equality_key(false),
            "{}",
            file.name()
        );
    }
}

#[test]
fn verdicts_follow_the_wire_format() {
    for (earlier, new, expected) in [
        ("int32 a = 1; string b = 2;", "bool renamed = 1; bytes b = 2; double c = 3;", ["", ""]),
        ("int32 a = 1;", "enum E { X = 0; } optional E a = 1;", ["", ""]),
        (
            "int32 a = 1;",
            "sint32 a = 1;",
            ["M.a: the new schema reads field 1 as sint32, and the earlier schema writes int32; keep", "M.a: "],
        ),
        ("float a = 1;", "double a = 1;", ["M.a: ", "M.a: "]),
        ("string a = 1; M b = 2;", "repeated string a = 1; repeated M b = 2;", ["", ""]),
        ("int32 a = 1;", "repeated int32 a = 1;", ["M.a: the new schema reads field 1 as repeated int32", "M.a: "]),
        ("bytes a = 1;", "M a = 1;", ["M.a: ", "M.a: "]),
        ("message N {} N a = 1;", "message N {} M a = 1;", ["M.a: ", "M.a: "]),
        ("map<string, int32> a = 1;", "map<string, int64> b = 1;", ["", ""]),
        ("map<string, int32> a = 1;", "map<string, string> a = 1;", ["M.AEntry.value: ", "M.AEntry.value: "]),
        ("map<string, int32> a = 1;", "", ["", ""]),
        ("message N {}", "", ["M.N: the new schema lacks this message", ""]),
        ("message N {} message O {}", "message O {} message N {}", ["", ""]),
        ("int32 a = 1;", "oneof o { int32 a = 1; int32 b = 2; }", ["", ""]),
        (
            "int32 a = 1; int32 b = 2;",
            "oneof o { int32 a = 1; int32 b = 2; }",
            ["M.b: the new schema has this field in the oneof o with a", ""],
        ),
        ("oneof o { int32 a = 1; } int32 b = 2;", "oneof o { int32 a = 1; int32 b = 2; }", ["M.b: ", ""]),
        (
            "oneof o { int32 a = 1; int32 b = 2; }",
            "oneof o { int32 a = 1; }",
            ["M.b: the new schema lacks this field", ""],
        ),
    ] {
        let [earlier, new] = [earlier, new].map(|body| proto3(&format!("message M {{ {body} }}")));
        check_verdicts(&earlier, &new, expected);
    }
    let [optional, required] =
        ["optional", "required"].map(|label| proto(&format!("message M {{ {label} int32 a = 1; }}")));
    check_verdicts(&optional, &required, ["M.a: the new schema requires this field", ""]);
    let closed = |label, values| format!("message M {{ {label} E a = 1; }} enum E {{ A = 0; {values} }}");
    let extended = |kind| format!("message M {{ extensions 5; }} extend M {{ optional {kind} x = 5; }}");
    for (earlier, new, expected) in [
        (closed("required", "B = 1;"), closed("required", ""), ["M.a: the enum of the new schema lacks values", ""]),
        (closed("optional", "B = 1;"), closed("optional", ""), ["", ""]),
        (extended("string"), extended("M"), ["M.x: the new schema reads field 5 as M", "M.x: "]),
        (extended("string"), "message M { optional M y = 5; }".to_owned(), ["M.y: ", "M.x: "]),
        (extended("string"), "message M { optional bytes y = 5; }".to_owned(), ["", ""]),
    ] {
        check_verdicts(&proto(&earlier), &proto(&new), expected);
    }
    check_verdicts(&proto3("package a; message M {}"), &proto3("package b; message M {}"), ["package: ", "package: "]);
    let text = "syntax = 'proto3'; import 'to.proto'; message M { geo.To to = 1; }";
    let changed = valid(Protobuf, text, &[("to.proto", &REFERENCES[0].1.replace("string", "int32"))]);
    check_verdicts(&proto(text), &changed, ["To.city: ", "To.city: "]);
}
