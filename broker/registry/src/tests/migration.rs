//! Producers and tools go on as they did with the registry from which their schemas were imported.

use serde_json::{Value, json};

use super::routes::{check, referring};
use super::{TestRegistry, order, order_text};

fn import(it: &mut TestRegistry, subject: &str, id: i64, body: &Value) {
    let mut body = body.clone();
    body["id"] = id.into();
    it.call(&format!("PUT /mode/{subject}?force=true"), &json!({ "mode": "IMPORT" }));
    assert_eq!(it.register(subject, &body), id);
    it.ask(&format!("DELETE /mode/{subject}"));
}

fn proto(body: &str) -> Value {
    json!({ "schemaType": "PROTOBUF", "schema": format!("syntax = \"proto3\"; {body}") })
}

#[test]
fn a_file_with_undeclared_options_is_found_in_any_layout() {
    let it = &mut TestRegistry::default();
    let row = |blank: &str, scale: i32| {
        proto(&format!(
            "message Row {{{blank}int32 id = 1; int32 _id = 2 [(confluent.field_meta) = {{ scale: {scale} }}]; }}"
        ))
    };
    assert_eq!([it.register("a", &row("", 2)), it.register("a", &row("\n  ", 2))], [1, 1]);
    it.reload();
    assert_eq!([it.register("b", &row(" ", 2)), it.register("a", &row("", 3))], [1, 2]);
    assert_eq!(it.ask("GET /schemas/ids/1")["schema"], row("", 2)["schema"]);
}

#[test]
fn a_producer_finds_the_text_that_the_other_registry_has_made_of_its_schema() {
    let it = &mut TestRegistry::default();
    let rules =
        "import \"google/protobuf/descriptor.proto\"; extend google.protobuf.FieldOptions { int32 least = 1000; }";
    it.register("rules", &proto(rules));
    let file = |body: &str| {
        let mut file = proto(&format!("import \"rules.proto\"; message M {{ {body} }}"));
        file["references"] = json!([{ "name": "rules.proto", "subject": "rules", "version": 1 }]);
        file
    };
    let own = file("message N {} map<int32, N> m = 1; int32 a = 2 [(least) = 1];");
    let mut descriptor = own.clone();
    let id = it.register("elsewhere", &own);
    descriptor["schema"] = it.ask(&format!("GET /schemas/ids/{id}?format=serialized"))["schema"].take();
    import(it, "a", 50, &file("map<int32, N> m = 1; int32 a = 2; message N {}"));
    for sent in [descriptor, file("message N {} map<int32, N> m = 1; int32 a = 2;")] {
        for query in ["", "?normalize=true"] {
            assert_eq!(it.call(&format!("POST /subjects/a{query}"), &sent)["id"], 50, "{query} {sent}");
        }
        assert_eq!(it.register("a", &sent), 50);
    }
    // In a text, a new option is a change.
    assert_eq!(it.register("a", &own), id);
}

#[test]
fn a_generated_class_finds_the_schema_that_has_its_types_as_references() {
    let it = &mut TestRegistry::default();
    let cart =
        |order: &str| format!(r#"{{"type":"record","name":"Cart","fields":[{{"name":"order","type":{order}}}]}}"#);
    it.register("order", &order(&["x"]));
    it.register("cart", &referring(&cart(r#""shop.Order""#), &[("shop.Order", "order", 1)]));
    let whole = cart(&order_text(&["x"]));
    for route in ["schemas/ids/2", "subjects/cart/versions/latest"] {
        assert_eq!(it.ask(&format!("GET /{route}?format=resolved"))["schema"], whole);
    }
    assert_eq!(it.call("POST /subjects/cart", &json!({ "schema": whole }))["id"], 2);
    assert_eq!(it.call("POST /subjects/cart", &json!({ "schema": cart(&order_text(&["y"])) })), 40403);
}

#[test]
fn a_flaw_passes_where_it_is_inherited() {
    let it = &mut TestRegistry::default();
    let wrong_default = order_text(&["x?"]).replace(r#""int","default":0"#, r#"["null","int"],"default":"null""#);
    assert_eq!(it.register("new", &json!({ "schema": wrong_default })), 1);
    assert_eq!(it.register("a", &order(&["x-y"])), 42201);
    import(it, "a", 50, &order(&["x-y"]));
    assert_eq!(it.call("POST /compatibility/subjects/a/versions", &order(&["x-y", "z?"]))["is_compatible"], true);
    assert_eq!([it.register("a", &order(&["x-y", "z?"])), it.register("b", &order(&["x-y"]))], [51, 50]);
    assert_eq!([it.register("a", &order(&["x-y", "z-z?"])), it.register("c", &order(&["x-y", "w"]))], [42201; 2]);
}

#[test]
fn a_new_schema_may_refer_to_a_soft_deleted_version() {
    let it = &mut TestRegistry::default();
    it.register("order", &order(&["x"]));
    it.ask("DELETE /subjects/order");
    assert_eq!(it.register("list", &referring(r#"["shop.Order"]"#, &[("shop.Order", "order", 1)])), 2);
    assert_eq!(it.ask("DELETE /subjects/order?permanent=true"), 42206);
}

#[test]
fn a_new_version_inherits_rules_and_metadata() {
    let it = &mut TestRegistry::default();
    let rules = json!({ "domainRules": [{ "name": "mask", "kind": "TRANSFORM" }] });
    let metadata = |version: &str| json!({ "properties": { "owner": "sales", "confluent:version": version } });
    let with = |fields: &[&str], metadata: Value, rules: Value| json!({ "schema": order_text(fields), "metadata": metadata, "ruleSet": rules });
    import(it, "a", 50, &with(&["x"], metadata("1"), rules.clone()));
    let other = json!({ "properties": { "owner": "billing" } });
    for (body, id, expected) in [
        (order(&["x", "y?"]), 51, [metadata("2"), rules.clone()]),
        (with(&["x", "y?"], Value::Null, Value::Null), 51, [metadata("2"), rules.clone()]),
        (with(&["x", "z?"], other.clone(), rules.clone()), 52, [other.clone(), rules.clone()]),
        (with(&["x", "w?"], Value::Null, json!({})), 53, [other, Value::Null]),
    ] {
        let response = it.call("POST /subjects/a/versions", &body);
        assert_eq!(response["id"], id, "{body}");
        it.reload();
        for mut shown in [response, it.ask("GET /subjects/a/versions/latest")] {
            assert_eq!([shown["metadata"].take(), shown["ruleSet"].take()], expected, "{body}");
        }
    }
    assert_eq!(it.register("a", &with(&["x", "v?"], Value::Null, rules)), 42201);
    // The rules of one subject do not reach another by a shared id.
    assert_eq!(it.register("b", &order(&["x", "y?"])), 54);
}

#[test]
fn a_new_client_without_the_header_gets_each_guid_or_can_compute_it() {
    let it = &mut TestRegistry::default();
    it.setting.may_be_old_client = true;
    it.register("plain", &order(&["x"]));
    let computed = crate::records::guid_of(&order_text(&["x"]), &[]).to_string();
    for path in [
        "/schemas/ids/1?fetchMaxId=false&subject=plain",
        "/schemas/ids/1?fetchMaxId=false&subject=",
        "/subjects/plain/versions/1?deleted=false&format=resolved",
        format!("/schemas/guids/{computed}").as_str(),
    ] {
        assert_eq!(it.ask(&format!("GET {path}"))["guid"], computed, "{path}");
    }
    it.register("owned", &json!({ "schema": "\"int\"", "metadata": { "properties": { "owner": "sales" } } }));
    for path in ["/subjects/owned/versions/1?deleted=false", "/subjects/owned/versions/latest"] {
        assert!(it.ask(&format!("GET {path}"))["guid"].is_string(), "{path}");
    }
    let foreign = "00000000-0000-0000-0000-000000000007";
    import(it, "moved", 7, &json!({ "schema": "\"long\"", "guid": foreign }));
    assert_eq!(it.ask("GET /subjects/moved/versions/latest")["guid"], foreign);
    // An old deserializer reads a reference so, and no serializer takes a GUID from it.
    assert_eq!(it.ask("GET /subjects/moved/versions/1?deleted=true").get("guid"), None);
}

#[test]
fn an_old_client_gets_only_the_fields_that_it_knows() {
    let it = &mut TestRegistry::default();
    it.setting.may_be_old_client = true;
    let text = order_text(&["x"]);
    let version = json!({ "subject": "a", "version": 1, "id": 1, "schema": text });
    for _ in 0..2 {
        assert_eq!(it.call("POST /subjects/a/versions", &order(&["x"])), json!({ "id": 1 }));
    }
    assert_eq!(it.call("POST /subjects/a?deleted=false", &order(&["x"])), version);
    assert!(it.call("POST /subjects/a/versions?normalize=false", &order(&["x"]))["guid"].is_string());
    assert_eq!(it.ask("GET /subjects/a/versions/latest"), version);
    it.register("b", &proto("message M {}"));
    assert_eq!(it.ask("GET /schemas/ids/2")["schemaType"], "PROTOBUF");
    it.ask("DELETE /subjects/a");
    check(
        it,
        &[
            ("GET /schemas/ids/1?fetchMaxId=false", json!({ "schema": text })),
            ("GET /schemas/ids/1?fetchMaxId=true", json!({ "schema": text, "maxId": 2 })),
            ("GET /subjects/a/versions/1?deleted=true", version.clone()),
            ("GET /schemas?deleted=true&limit=1", json!([version])),
        ],
    );
}

#[test]
fn tools_learn_the_contexts_and_the_server() {
    let it = &mut TestRegistry::default();
    it.setting.cluster_id = "east".to_owned();
    assert_eq!(it.ask("GET /contexts"), json!(["."]));
    let key = r#"{"keytype":"SCHEMA","subject":":.dev:x","version":1,"magic":1}"#;
    it.write(key, Some(r#"{"id":1,"schema":"\"int\""}"#));
    assert_eq!(it.ask("GET /contexts"), json!([".", ".dev"]));
    assert_eq!(it.ask("GET /v1/metadata/id")["scope"]["clusters"]["kafka-cluster"], "east");
    assert_eq!(it.ask("GET /v1/metadata/version")["version"], "7.9.0");
}
