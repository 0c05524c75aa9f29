use serde_json::{Value, json};

use super::{TestRegistry, order, order_text};
use crate::TopicCondition;

#[track_caller]
pub(super) fn check(registry: &mut TestRegistry, steps: &[(&str, Value)]) {
    for (line, expected) in steps {
        assert_eq!(registry.ask(line), *expected, "{line}");
    }
}

fn imported(id: i32, version: i32, text: &str) -> Value {
    json!({ "schema": text, "id": id, "version": version })
}

#[test]
fn equal_schemas_share_one_id() {
    let it = &mut TestRegistry::default();
    assert_eq!(it.register("a", &json!({ "schema": r#"{"type": "string"}"#, "metadata": null, "ruleSet": null })), 1);
    assert_eq!(it.register("a", &json!({ "schema": "\"string\"", "references": [], "id": -1 })), 1);
    assert_eq!(it.register("b%2Fc", &json!({ "schema": " \"string\" ", "schemaType": "AVRO" })), 1);
    assert_eq!(it.register("d", &order(&["x"])), 2);
    assert_eq!(it.call("POST /subjects/a", &json!({ "schema": r#"{"type":"string"}"# }))["version"], 1);
    assert_eq!(it.call("POST /subjects/a", &order(&["x"])), 40403);
    assert_eq!(it.call("POST /subjects/z", &order(&["x"])), 40401);
    // The MD5 of `"string"`.
    assert_eq!(it.ask("GET /schemas/guids/095d71cf-1255-6b9d-5e33-0ad575b3df5d")["id"], 1);
    check(
        it,
        &[
            ("GET /subjects", json!(["a", "b/c", "d"])),
            ("GET /subjects/?subjectPrefix=b", json!(["b/c"])),
            ("GET /subjects?offset=1&limit=1", json!(["b/c"])),
            ("GET /subjects/a/versions?limit=-1", json!([1])),
            ("GET /subjects/a/versions/-1/schema", json!("string")),
            ("GET /schemas/ids/1/subjects", json!(["a", "b/c"])),
            ("GET /schemas/ids/2/versions", json!([{ "subject": "d", "version": 1 }])),
        ],
    );
}

#[test]
fn wrong_requests_get_their_codes() {
    let it = &mut TestRegistry::default();
    it.register("a", &order(&["x"]));
    check(
        it,
        &[
            ("GET /associations/resources/x", json!(404)),
            ("PATCH /subjects", json!(405)),
            ("GET /subjects?deleted=perhaps", json!(400)),
            ("GET /subjects/b/versions", json!(40401)),
            ("GET /subjects/a/versions/2", json!(40402)),
            ("GET /subjects/a/versions/0", json!(42202)),
            ("GET /schemas/ids/2", json!(40403)),
            ("GET /schemas/ids/x", json!(40403)),
            ("GET /subjects/%ff/versions", json!(42208)),
            ("POST /subjects/a/versions", json!(400)),
            ("GET /config/a", json!(40408)),
            ("GET /mode/a", json!(40409)),
            ("DELETE /config/a", json!(40401)),
            ("DELETE /mode/a", json!(40401)),
        ],
    );
    let rules = json!({ "domainRules": [{ "name": "r" }] });
    for (subject, body, code) in [
        ("b", json!({}), 42201),
        ("b", json!({ "schema": "{" }), 42201),
        ("b", json!({ "schema": "\"int\"", "schemaType": "XML" }), 42201),
        ("b", json!({ "schema": "\"int\"", "ruleSet": rules }), 42201),
        ("b", json!({ "schema": "\"int\"", "id": 7 }), 42205),
        ("b", json!({ "schema": format!("\"int\"{}", " ".repeat(2 << 20)) }), 42209),
        (":.other:b", json!({ "schema": "\"int\"" }), 42208),
        ("b%0A", json!({ "schema": "\"int\"" }), 42208),
    ] {
        assert_eq!(it.register(subject, &body), code, "{subject} {:.80}", body.to_string());
    }
    assert_eq!(it.call("PUT /config", &json!({ "compatibility": "SIDEWAYS" })), 42203);
    assert_eq!(it.call("PUT /config", &json!({ "compatibility": "NONE", "alias": "x" })), 42203);
    assert_eq!(it.call("PUT /mode", &json!({ "mode": "WRITE" })), 42204);
}

#[test]
fn the_level_chooses_the_versions_to_compare() {
    let it = &mut TestRegistry::default();
    it.register("a", &order(&["x"]));
    let refusal = it.try_call("POST /subjects/a/versions", &order(&["x", "y"])).expect_err("no default").message;
    assert!(refusal.starts_with("Schema being registered is incompatible with an earlier schema"), "{refusal}");
    assert!(refusal.contains("Order.y"), "{refusal}");
    assert_eq!(it.register("a", &order(&["x", "y?"])), 2);
    let verdict = |it: &mut TestRegistry, path: &str| {
        it.call(&format!("POST /compatibility/subjects/{path}"), &order(&["x", "y"]))["is_compatible"].clone()
    };
    assert_eq!([verdict(it, "a/versions"), verdict(it, "a/versions/1")], [true, false]);
    assert_eq!(verdict(it, "new/versions/latest"), true);
    let level = json!({ "compatibility": "BACKWARD_TRANSITIVE" });
    assert_eq!(it.call("PUT /config/a", &level), level);
    assert_eq!([verdict(it, "a/versions"), verdict(it, "a/versions/latest")], [false, true]);
    assert_eq!(it.register("a", &order(&["x", "y"])), 409);
    check(
        it,
        &[
            ("DELETE /config/a", json!({ "compatibilityLevel": "BACKWARD_TRANSITIVE" })),
            ("GET /config/a?defaultToGlobal=true", json!({ "compatibilityLevel": "BACKWARD" })),
        ],
    );
    assert_eq!(it.register("a", &order(&["x", "y"])), 3);
}

#[test]
fn deletion_is_soft_first() {
    let it = &mut TestRegistry::default();
    it.register("a", &order(&["x"]));
    it.register("a", &order(&["x", "y?"]));
    check(
        it,
        &[
            ("DELETE /subjects/a/versions/2?permanent=true", json!(40407)),
            ("DELETE /subjects/a/versions/latest", json!(2)),
            ("DELETE /subjects/a/versions/2", json!(40406)),
            ("GET /subjects/a/versions/2", json!(40402)),
            ("GET /subjects/a/versions?deleted=true", json!([1, 2])),
            ("DELETE /subjects/a?permanent=true", json!(40405)),
            ("DELETE /subjects/a", json!([1])),
            ("DELETE /subjects/a", json!(40404)),
            ("GET /subjects", json!([])),
            ("GET /subjects?deleted=true", json!(["a"])),
        ],
    );
    assert_eq!(it.ask("GET /schemas/ids/2")["schema"], order_text(&["x", "y?"]));
    assert_eq!(it.call("POST /subjects/a/versions", &order(&["x"]))["version"], 3);
    check(
        it,
        &[
            ("DELETE /subjects/a", json!([3])),
            ("DELETE /subjects/a?permanent=true", json!([1, 2, 3])),
            ("GET /schemas/ids/2", json!(40403)),
        ],
    );
    it.compact();
    it.reload();
    assert_eq!(it.register("a", &order(&["z"])), 3);
    assert_eq!(it.ask("GET /subjects/a/versions"), json!([1]));
}

#[test]
fn a_referenced_version_stays() {
    let it = &mut TestRegistry::default();
    let text = r#"{"type":"record","name":"Cart","fields":[{"name":"order","type":"shop.Order"}]}"#;
    let cart = json!({ "schema": text, "references": [{ "name": "shop.Order", "subject": "order", "version": -1 }] });
    assert_eq!(it.register("cart", &cart), 42201);
    it.register("order", &order(&["x"]));
    assert_eq!(it.register("cart", &cart), 2);
    assert_eq!(it.ask("GET /schemas/ids/2")["references"][0]["version"], 1);
    check(
        it,
        &[
            ("GET /subjects/order/versions/1/referencedby", json!([2])),
            ("DELETE /subjects/order", json!(42206)),
            ("DELETE /subjects/cart", json!([1])),
            ("DELETE /subjects/order", json!([1])),
            ("DELETE /subjects/order?permanent=true", json!(42206)),
            ("DELETE /subjects/cart?permanent=true", json!([1])),
            ("DELETE /subjects/order?permanent=true", json!([1])),
        ],
    );
}

#[test]
fn protobuf_text_and_descriptor_find_each_other() {
    let it = &mut TestRegistry::default();
    let text = "syntax = \"proto3\"; message M { map<string, int32> m = 1; } // a comment";
    assert_eq!(it.register("a", &json!({ "schemaType": "PROTOBUF", "schema": text })), 1);
    let descriptor = it.ask("GET /schemas/ids/1?format=serialized")["schema"].clone();
    assert!(!descriptor.as_str().expect("Base64").contains(' '), "{descriptor}");
    let body = json!({ "schemaType": "PROTOBUF", "schema": descriptor });
    assert_eq!(it.call("POST /subjects/a", &body)["id"], 1);
    assert_eq!(it.register("b", &body), 1);
}

#[test]
fn an_import_keeps_ids_and_texts_and_gives_none_a_second_meaning() {
    let it = &mut TestRegistry::default();
    let import = json!({ "mode": "IMPORT" });
    it.register("old", &order(&["x"]));
    assert_eq!(it.call("PUT /mode", &import), 42205);
    assert_eq!(it.call("PUT /mode?force=true", &import), import);
    let spaced = r#"{ "type": "long" }"#;
    for (subject, body, expected) in [
        ("a", imported(50, 3, spaced), 50),
        ("a", imported(50, 3, spaced), 50),
        ("a", imported(40, 1, "\"string\""), 40),
        ("a", imported(51, 3, "\"int\""), 42205),
        ("b", imported(50, 1, "\"int\""), 42205),
        ("b", json!({ "schema": "\"int\"" }), 42205),
    ] {
        assert_eq!(it.register(subject, &body), expected, "{subject} {body}");
    }
    assert_eq!(it.ask("GET /subjects/a/versions/latest")["schema"], spaced);
    it.ask("DELETE /subjects/a/versions/1");
    it.ask("DELETE /subjects/a/versions/1?permanent=true");
    it.compact();
    it.reload();
    assert_eq!(it.register("b", &imported(40, 1, "\"int\"")), 42205);
    assert_eq!(it.register("b", &imported(40, 1, "\"string\"")), 40);
    it.ask("DELETE /mode");
    assert_eq!(it.register("c", &json!({ "schema": "\"long\"" })), 50);
    assert_eq!(it.register("d", &json!({ "schema": "\"int\"" })), 51);
}

#[test]
fn a_read_only_registry_still_finds_its_schemas() {
    let it = &mut TestRegistry::default();
    it.register("a", &order(&["x"]));
    for (condition, code) in [(TopicCondition::Mirrored, 42205), (TopicCondition::NotCompacted, 50001)] {
        it.topic = condition;
        assert_eq!([it.register("a", &order(&["x"])), it.register("b", &order(&["x"]))], [1, code]);
    }
    it.topic = TopicCondition::Writable;
    it.call("PUT /mode", &json!({ "mode": "READONLY" }));
    assert_eq!([it.register("a", &order(&["x"])), it.register("b", &order(&["x"]))], [1, 42205]);
    assert_eq!(it.ask("DELETE /subjects/a"), 42205);
    it.call("PUT /mode/b", &json!({ "mode": "READWRITE" }));
    assert_eq!(it.register("b", &order(&["x"])), 1);
}

#[test]
fn a_caller_sees_only_the_subjects_of_its_topics() {
    let it = &mut TestRegistry::default();
    it.register("open-value", &order(&["x"]));
    it.register("secret-key", &order(&["x"]));
    it.register("secret-value", &order(&["y"]));
    it.hidden = vec!["secret"];
    check(
        it,
        &[
            ("GET /subjects", json!(["open-value"])),
            ("GET /schemas/ids/1/subjects", json!(["open-value"])),
            ("GET /schemas/ids/2", json!(40301)),
            ("GET /subjects/secret-value/versions", json!(40301)),
            ("DELETE /subjects/secret-key", json!(40301)),
        ],
    );
    assert_eq!(it.ask("GET /schemas").as_array().map(Vec::len), Some(1));
    let references = json!([{ "name": "shop.Order", "subject": "secret-value", "version": 1 }]);
    assert_eq!(it.register("open-key", &json!({ "schema": "\"shop.Order\"", "references": references })), 40301);
}

#[test]
fn whoever_may_read_a_schema_may_read_what_it_refers_to() {
    let it = &mut TestRegistry::default();
    let cart = r#"{"type":"record","name":"Cart","fields":[{"name":"order","type":"shop.Order"}]}"#;
    let cart = referring(cart, &[("shop.Order", "order", 1)]);
    it.register("order", &order(&["x"]));
    it.register("order", &order(&["x", "y?"]));
    it.register("cart", &cart);
    it.register("open-value", &referring(r#"["null","Cart"]"#, &[("Cart", "cart", 1)]));
    it.hidden = vec!["order", "cart"];
    for line in ["GET /subjects/order/versions/1?deleted=true", "GET /schemas/ids/1"] {
        assert_eq!(it.ask(line)["schema"], order_text(&["x"]), "{line}");
    }
    // A serializer registers each import again, and then looks it up.
    assert_eq!([it.register("order", &order(&["x"])), it.register("cart", &cart)], [1, 3]);
    assert_eq!(it.call("POST /subjects/cart", &cart)["version"], 1);
    let list = |version| referring(r#"{"type":"array","items":"shop.Order"}"#, &[("shop.Order", "order", version)]);
    assert_eq!([2, -1, 1].map(|version| it.register("open-key", &list(version))), [40301, 40301, 5]);
    for fields in [&["x", "y?"][..], &["x", "z?"]] {
        assert_eq!(it.register("order", &order(fields)), 40301);
        assert_eq!(it.call("POST /subjects/order", &order(fields)), 40301);
    }
    for rest in ["", "/2", "/3", "/latest", "/1/referencedby"] {
        assert_eq!(it.ask(&format!("GET /subjects/order/versions{rest}")), 40301, "{rest}");
    }
    check(it, &[("GET /schemas/ids/2", json!(40301)), ("DELETE /subjects/order/versions/1", json!(40301))]);
    it.hidden.push("open");
    assert_eq!(it.ask("GET /subjects/order/versions/1"), 40301);
}

#[test]
fn sizes_are_checked_before_anything_is_built() {
    let it = &mut TestRegistry::default();
    let many = json!(vec![json!({ "a": 1 }); 6_000]);
    for field in ["schema", "metadata", "ruleSet", "references", "unknown"] {
        let mut body = order(&["x"]);
        body[field] = many.clone();
        for line in ["POST /compatibility/subjects/a/versions", "POST /subjects/a", "PUT /config", "PUT /mode"] {
            assert_eq!(it.call(line, &body), 42209, "{line} {field}");
        }
    }
    assert_eq!(it.register("a", &json!({ "schema": "\"int\"", "guid": "x".repeat(2 << 20) })), 42209);
    // The brackets and quotes within a schema do not count.
    assert_eq!(it.register("a", &json!({ "schema": json!({ "type": "int", "many": many }).to_string() })), 1);
    it.register("b", &order(&["x"]));
    let whole = it.try_call("GET /schemas", &Value::Null).expect("a list").len();
    it.setting.list_bytes_max = Some(whole - 1);
    assert_eq!(it.ask("GET /schemas"), 42209);
    assert_eq!(it.ask("GET /schemas?offset=1")[0]["subject"], "b");
}

#[test]
fn each_loss_makes_one_skip() {
    let it = &mut TestRegistry::default();
    it.register("a", &order(&["x"]));
    it.losses = vec!["restore".to_owned()];
    let mut twin = TestRegistry { random: 77_777, ..it.clone() };
    let id = it.register("b", &order(&["y"]));
    assert!(id > 1_000_000, "{id}");
    assert_eq!(twin.register("b", &order(&["z"])), id + 77_777);
    it.compact();
    it.reload();
    assert_eq!(it.register("c", &order(&["z"])), id + 1);
}

#[test]
fn the_name_of_the_default_context_changes_no_subject() {
    let it = &mut TestRegistry::default();
    it.register("a", &order(&["x"]));
    assert_eq!(it.register(":.::.:a", &order(&["y"])), 409);
    it.hidden = vec!["a"];
    assert_eq!(it.register(":.::.:a", &order(&["x"])), 40301);
}

pub(super) fn referring(text: &str, references: &[(&str, &str, i32)]) -> Value {
    let references = references.iter().map(|it| json!({ "name": it.0, "subject": it.1, "version": it.2 }));
    json!({ "schema": text, "references": Vec::from_iter(references) })
}

#[test]
fn references_must_agree_on_each_name() {
    let it = &mut TestRegistry::default();
    it.register("order", &order(&["x"]));
    it.register("order", &order(&["x", "y?"]));
    for (name, version) in [("A", 1), ("B", 2)] {
        let text = format!(r#"{{"type":"record","name":"{name}","fields":[{{"name":"o","type":"shop.Order"}}]}}"#);
        it.register(name, &referring(&text, &[("shop.Order", "order", version)]));
    }
    let both = referring(r#"["A","B"]"#, &[("A", "A", 1), ("B", "B", 1)]);
    let refusal = it.try_call("POST /subjects/both/versions", &both).expect_err("two orders").message;
    assert!(refusal.contains("version 1 of subject order and to version 2"), "{refusal}");
}

#[test]
fn a_deleted_id_returns_only_with_its_format_and_the_ids_of_its_references() {
    let it = &mut TestRegistry::default();
    let mut list = referring(r#"{"type":"array","items":"shop.Order"}"#, &[("shop.Order", "order", 1)]);
    let text = r#"{"type":"string"}"#;
    it.register("order", &order(&["x"]));
    it.register("list", &list);
    it.register("json", &json!({ "schemaType": "JSON", "schema": text }));
    for subject in ["list", "order", "json"] {
        it.ask(&format!("DELETE /subjects/{subject}"));
        assert_eq!(it.ask(&format!("DELETE /subjects/{subject}?permanent=true")), json!([1]));
    }
    it.register("order", &order(&["y"]));
    it.call("PUT /mode?force=true", &json!({ "mode": "IMPORT" }));
    list["id"] = 2.into();
    assert_eq!([it.register("list", &list), it.register("json", &imported(3, 1, text))], [42205, 42205]);
    assert_eq!([(); 2].map(|()| it.register("invalid", &imported(9, 1, "{"))), [9, 9]);
}

#[test]
fn a_crash_makes_a_short_skip() {
    let it = &mut TestRegistry { random: 100_000_000, ..TestRegistry::default() };
    it.register("a", &order(&["x"]));
    it.losses = vec!["generation 1".to_owned()];
    let id = it.register("b", &order(&["y"]));
    assert!((1_000_000..2_100_000).contains(&id), "{id}");
    assert_eq!(it.register("c", &order(&["z"])), id + 1);
}

#[test]
fn the_highest_ids_end_no_registration() {
    let first = crate::ids::ORDINARY_ID_MAX + 1;
    let it = &mut TestRegistry::default();
    it.call("PUT /mode/a", &json!({ "mode": "IMPORT" }));
    for (version, id) in [(1, first), (2, i32::MAX), (3, i32::MAX - 5)] {
        assert_eq!(it.register("a", &imported(id, version, "\"int\"")), i64::from(id));
    }
    it.ask("DELETE /subjects/a");
    it.ask("DELETE /subjects/a?permanent=true");
    for (name, step) in [("b", 1), ("c", 2)] {
        assert_eq!(it.register(name, &order(&[name])), i64::from(first + step));
        it.compact();
        it.reload();
    }
}

#[test]
fn a_json_schema_is_found_by_the_index_in_any_order() {
    let it = &mut TestRegistry::default();
    let body = |text: &str| json!({ "schemaType": "JSON", "schema": text });
    assert_eq!(it.register("a", &body(r#"{"type":"number","maximum":1.0}"#)), 1);
    it.state = crate::RegistryState::default();
    it.state.replay(&Vec::from_iter(it.log.iter().flat_map(super::batch_of)), it.end);
    assert!(!it.state.has_unindexed());
    it.call("PUT /mode/b", &json!({ "mode": "IMPORT" }));
    it.register("b", &json!({ "schemaType": "JSON", "schema": r#"{"type": "null", "title": "T"}"#, "id": 9 }));
    for (subject, text, id) in [
        ("a", r#"{"maximum":1,"type":"number"}"#, 1),
        ("c", r#"{"maximum":1,"type":"number"}"#, 1),
        ("d", r#"{"title":"T","type":"null"}"#, 9),
    ] {
        assert_eq!(it.register(subject, &body(text)), id, "{subject}");
    }
    assert_eq!(it.ask("GET /subjects/a/versions"), json!([1]));
    let numbers = ["0", "-0", "-0.0", "-10", "-1e1"];
    let ids = numbers.map(|number| it.register(&format!("n{number}"), &body(&format!(r#"{{"const":{number}}}"#))));
    assert_eq!(ids, [10, 10, 10, 11, 11]);
}

#[test]
fn a_generation_that_is_set_by_hand_makes_a_long_skip() {
    let losses = |generation: i32| vec![format!("generation {generation}")];
    for steps in [&[1_005][..], &[4], &[6, 5]] {
        let it = &mut TestRegistry { losses: losses(5), ..TestRegistry::default() };
        it.register("a", &order(&["x"]));
        for step in steps {
            it.state.note_changed_losses(&it.losses, &losses(*step));
            it.losses = losses(*step);
        }
        it.random = 100_000_000;
        assert_eq!([it.register("b", &order(&["y"])), it.register("c", &order(&["z"]))], [102_000_002, 102_000_003]);
    }
}

#[test]
fn the_gap_of_an_import_moves_the_count_among_the_highest_ids() {
    for (id, expected) in [(2_000_100_000, 2_000_100_000), (i32::MAX, crate::ids::GAP_END_MAX)] {
        let it = &mut TestRegistry::default();
        let mut gap = imported(id, 1, "\"int\"");
        gap["endsGap"] = true.into();
        it.call("PUT /mode/gap", &json!({ "mode": "IMPORT" }));
        it.register("gap", &gap);
        it.ask("DELETE /subjects/gap");
        it.ask("DELETE /subjects/gap?permanent=true");
        it.compact();
        it.reload();
        assert_eq!(it.ask("GET /odradek/highest-id"), json!({ "id": expected }));
        assert_eq!(it.register("a", &order(&["x"])), i64::from(expected) + 1);
        assert_eq!(it.state.few_ids_left(), None);
        it.state.highest_id = i32::MAX - 7;
        assert_eq!(it.state.few_ids_left(), Some(7));
    }
}
