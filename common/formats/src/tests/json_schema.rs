use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::{check_refusal, check_verdicts, parse, valid};
use crate::SchemaLanguage::Json;
use crate::{CompatibilityLevel, JsonValidator, ParsedSchema, SchemaSource};

fn schema(json: &Value) -> ParsedSchema {
    valid(Json, &json.to_string(), &[])
}

#[test]
fn the_stored_text_keeps_the_order_unless_it_is_normalised() {
    let schema = valid(Json, "{\"title\": \"Order\",\r\n \"maximum\": 1.50, \"enum\": [2, 1]}", &[]);
    assert_eq!(schema.stored_text(false), r#"{"title":"Order","maximum":1.50,"enum":[2,1]}"#);
    assert_eq!(schema.stored_text(true), r#"{"enum":[2,1],"maximum":1.50,"title":"Order"}"#);
    assert_eq!(schema.equality_key(false), valid(Json, &schema.stored_text(true), &[]).equality_key(false));
    assert_eq!(schema.record_name().as_deref(), Some("Order"));
}

#[test]
fn data_is_validated() {
    let either = json!([{"properties": {"a": true}, "required": ["a"]}, {"required": ["b"]}]);
    for (schema, good, bad, problem) in [
        (json!({"type": ["integer", "null"]}), "1.0", "1.5", "$ must have the type null or integer"),
        (json!({"required": ["a"]}), "5", "{}", "$.a is missing"),
        (
            json!({"properties": {"a": {"items": {"minimum": 0}}}}),
            r#"{"a":[0]}"#,
            r#"{"a":[1,-1]}"#,
            "$.a[1] is too small",
        ),
        (json!({"exclusiveMaximum": 9007199254740993_u64}), "9007199254740992", "9007199254740993", "$ is too large"),
        (json!({"multipleOf": 0.01}), "59.90", "59.901", "$ is not a multiple"),
        (json!({"maxLength": 4}), r#""K\u00f6ln""#, r#""Essen""#, "$ has the size 5, and its maxLength is 4"),
        (json!({"pattern": r"^(?!0)\d+$"}), r#""10""#, r#""01""#, "$ must match the pattern"),
        (json!({"enum": [1, "a"]}), "1.0", "2", r#"$ must be one of "a", 1"#),
        (json!({"uniqueItems": true}), "[1,2]", "[1,1.0]", "$ must not have an item twice"),
        (
            json!({"patternProperties": {"^x": true}, "additionalProperties": false}),
            r#"{"x":1}"#,
            r#"{"y":1}"#,
            "$.y is not",
        ),
        (json!({"oneOf": [{"minimum": 0}, {"maximum": 0}]}), "1", "0", "$ matches 2 of the 2 schemas of its oneOf"),
        (json!({"not": {"const": 0}}), "1", "0", "$ matches a schema that"),
        (json!({"if": {"type": "string"}, "else": {"minimum": 1}}), r#""""#, "0", "$ is too small"),
        (json!({"dependentRequired": {"a": ["b"]}}), r#"{"b":1}"#, r#"{"a":1}"#, "$.b is missing"),
        (json!({"propertyNames": {"maxLength": 1}}), r#"{"a":1}"#, r#"{"ab":1}"#, "$ has the name ab"),
        (
            json!({"prefixItems": [true], "contains": {"const": 2}, "unevaluatedItems": false}),
            "[1,2]",
            "[1,2,3]",
            "$[2] is not",
        ),
        (json!({"anyOf": either, "unevaluatedProperties": false}), r#"{"a":1}"#, r#"{"b":1}"#, "$.b is not allowed"),
        (json!({"items": {"$ref": "#"}, "type": "array"}), "[[[]]]", "[[1]]", "$[0][0] must have the type array"),
        (json!({"items": {"not": {"$ref": "other.json"}}}), "[]", "[1]", "$ cannot be checked"),
        (json!({"if": {"type": "null"}, "then": {"$ref": "#"}}), "1", "null", "$ cannot be checked"),
    ] {
        let source = SchemaSource { language: Json, text: schema.to_string(), references: Vec::new() };
        let validator = JsonValidator::compile(&source).expect("it compiles");
        let found = |json| validator.validate(json).err().map(|violation| violation.to_string());
        assert_eq!(found(good), None, "{schema}");
        assert!(found(bad).is_some_and(|found| found.starts_with(problem)), "{schema}: {:?}", found(bad));
    }
}

#[test]
fn an_invalid_schema_loads_and_is_not_registered() {
    for (text, problem) in [
        (r#"{"type": "record"}"#, r#"#: "type" must be null, boolean"#),
        (r#"{"properties": {"a": {"required": true}}}"#, r#"#/properties/a: "required" must be a list"#),
        (r#"{"properties": {"a": "string"}}"#, r#"#/properties/a: "string" is not a schema"#),
        (r#"{"minLength": -1}"#, r#""minLength" must be a count, not -1"#),
        (r#"{"$ref": "https://example.com/a.json"}"#, "the $ref https://example.com/a.json leads to no schema"),
        (r##"{"items": {"$ref": "#/$defs/b"}}"##, "#/items: the $ref #/$defs/b leads to no schema"),
    ] {
        let loaded = parse(Json, text, &[]).expect("it loads");
        check_verdicts(&loaded, &loaded, ["", ""]);
        check_refusal(Json, text, problem);
        let next = parse(Json, &text.replacen('{', r#"{"title": "Next", "#, 1), &[]).expect("it loads");
        next.validate_after(Some(&loaded)).expect("it inherits the flaw");
    }
    let unused = schema(&json!({"$defs": {"a": {"$ref": "#/$defs/b"}}})).flaw().expect("a flaw").to_string();
    assert!(unused.starts_with("#/$defs/a: the $ref #/$defs/b leads to no schema"), "{unused}");
}

#[test]
fn a_property_is_added_to_a_closed_object_and_removed_from_an_open_one() {
    let open = "$.b: the new schema restricts this property, and the object of the earlier schema is open, so its data can have \
        any value there; a property can be added only to an object that had \"additionalProperties\": false";
    let closed = "$.b: the new schema has this property, and the closed object of the earlier schema refuses it";
    for (rest, expected) in [
        (json!({}), [open, ""]),
        (json!({"additionalProperties": {}}), [open, ""]),
        (json!({"additionalProperties": false}), ["", closed]),
        (json!({"unevaluatedProperties": false, "allOf": [{"properties": {"c": {}}}]}), ["", closed]),
        (json!({"additionalProperties": {"type": "string"}}), ["", ""]),
        (
            json!({"additionalProperties": {"type": "integer"}}),
            ["$.b: the new schema refuses the type integer", "$.b: "],
        ),
        (json!({"additionalProperties": false, "patternProperties": {"^b\\d*$": {"type": "string"}}}), ["", ""]),
    ] {
        let mut object = rest;
        object["properties"] = json!({"a": {"type": "integer"}});
        let earlier = schema(&object);
        object["properties"]["b"] = json!({"type": "string"});
        check_verdicts(&earlier, &schema(&object), expected);
    }
}

#[test]
fn a_wider_schema_reads_a_narrower_one() {
    let tree = |kind| json!({"$ref": "#/$defs/a%20b", "$defs": {"a b": {"properties": {"id": {"type": kind}, "children": {"items": {"$ref": "#"}}}}}});
    let event = |name, kind| json!({"type": "object", "required": ["is"], "properties": {"is": {"const": name}, "n": {"type": kind}}});
    let patterns = |patterns| json!({"additionalProperties": false, "patternProperties": patterns});
    let conditional = |names| json!({"if": {"required": ["a"]}, "then": {"required": names}});
    for (narrow, wide, finding) in [
        (json!({"type": "integer"}), json!({"type": "number"}), "$: the earlier schema refuses the type number"),
        (
            json!({"type": "string"}),
            json!({"oneOf": [{"type": "null"}, {"type": "string"}]}),
            "$: the earlier schema refuses the type null",
        ),
        (json!({"required": ["a"]}), json!({}), "$.a: the earlier schema requires this property"),
        (json!({"enum": ["a", 1.0]}), json!({"enum": [1, "b", "a"]}), "$: the earlier schema refuses the value \"b\""),
        (
            json!({"const": "ab"}),
            json!({"type": "string", "pattern": "^a", "maxLength": 2}),
            "$: the earlier schema allows only",
        ),
        (
            json!({"minimum": 0, "exclusiveMinimum": true}),
            json!({"minimum": 0}),
            "$: the \"minimum\" of the earlier schema",
        ),
        (json!({"type": "integer", "exclusiveMaximum": 5}), json!({"maximum": 4}), "$: "),
        (json!({"multipleOf": 0.3}), json!({"multipleOf": 0.1}), "$: the \"multipleOf\""),
        (json!({"pattern": "^a"}), json!({"format": "email"}), "$: the earlier schema may refuse values"),
        (
            json!({"items": [{"type": "null"}], "additionalItems": false}),
            json!({"prefixItems": [{}], "items": {"type": "string"}}),
            "$[0]: ",
        ),
        (json!({"uniqueItems": true}), json!({}), "$: the \"uniqueItems\""),
        (tree("integer"), tree("number"), "$.id: "),
        (
            json!({"oneOf": [event("a", "integer")]}),
            json!({"oneOf": [event("b", "null"), event("a", "number")]}),
            "$: no branch",
        ),
        (
            json!({"oneOf": [event("a", "integer"), event("b", "null")]}),
            json!({"oneOf": [event("b", "null"), event("a", "number")]}),
            "$.n: ",
        ),
        (
            patterns(json!({"^s_": {"type": "string"}})),
            patterns(json!({"^s_": {"type": "string"}, "^i_": {"type": "integer"}})),
            "$.*: ",
        ),
        (json!({"dependencies": {"a": ["b", "c"]}}), json!({"dependentRequired": {"a": ["b"]}}), "$.c: "),
        (conditional(json!(["b", "c"])), conditional(json!(["b"])), "$.c: "),
        (
            json!({"not": {"pattern": "a"}, "maxItems": 1}),
            json!({"not": {"pattern": "a"}, "title": "t"}),
            "$: the \"maxItems\"",
        ),
    ] {
        check_verdicts(&schema(&narrow), &schema(&wide), ["", finding]);
    }
}

#[test]
fn numbers_are_compared_exactly() {
    let huge = |last| format!(r#"{{"minimum":-1{}{last}}}"#, "0".repeat(76));
    let draft = |number| format!(r#"{{"$schema":"http://json-schema.org/draft-0{number}/schema#","type":"integer"}}"#);
    for (narrow, wide, finding) in [
        (r#"{"maximum":9007199254740992}"#, r#"{"maximum":9007199254740993}"#, r#"$: the "maximum""#),
        (r#"{"exclusiveMaximum":9007199254740993}"#, r#"{"maximum":9.007199254740993e15}"#, r#"$: the "maximum""#),
        (r#"{"type":"integer","exclusiveMinimum":-1e18}"#, r#"{"minimum":-999999999999999999}"#, "$: "),
        (r#"{"type":"integer","minimum":-2.5,"maximum":-0.5}"#, r#"{"minimum":-2,"maximum":-1}"#, "$: "),
        (huge(1).as_str(), huge(2).as_str(), r#"$: the "minimum""#),
        (r#"{"multipleOf":18014398509481986}"#, r#"{"multipleOf":9007199254740993}"#, r#"$: the "multipleOf""#),
        (r#"{"multipleOf":0.3}"#, r#"{"multipleOf":0.025}"#, r#"$: the "multipleOf""#),
        (r#"{"const":9007199254740993.0}"#, r#"{"enum":[9007199254740992,9007199254740993]}"#, "$: "),
        (draft(4).as_str(), draft(7).as_str(), "$: the earlier schema is of draft 4"),
    ] {
        check_verdicts(&valid(Json, narrow, &[]), &valid(Json, wide, &[]), ["", finding]);
    }
}

#[test]
fn a_keyword_counts_only_in_its_drafts() {
    let drafts = ["draft-04", "draft-06", "draft-07", "draft/2019-09", "draft/2020-12"];
    for (keyword, value, expected) in [
        ("const", json!(1), [false, true, true, true, true]),
        ("dependencies", json!({"a": ["b"]}), [true, true, true, false, false]),
        ("dependentRequired", json!({"a": ["b"]}), [false, false, false, true, true]),
        ("unevaluatedProperties", json!(false), [false, false, false, true, true]),
        ("prefixItems", json!([false]), [false, false, false, false, true]),
    ] {
        let restricts = drafts.map(|draft| {
            let new = schema(&json!({"$schema": format!("http://json-schema.org/{draft}/schema#"), keyword: value}));
            !CompatibilityLevel::Backward.check(&new, &schema(&json!({}))).is_empty()
        });
        assert_eq!(restricts, expected, "{keyword}");
    }
}

#[test]
fn a_one_of_may_gain_a_member_and_a_member_may_grow() {
    // As classes generate it: the tag has a default, so it is not required, and an empty object matches each member.
    let pet = |tag: &str, fields: &[&str]| {
        let mut pet = json!({"type": "object", "additionalProperties": false, "properties": {"is": {"const": tag, "default": tag}}});
        fields.iter().for_each(|field| pet["properties"][field] = json!({"type": "string"}));
        pet
    };
    let union = |keyword: &str, pets: &[Value]| schema(&json!({"properties": {"pet": {keyword: pets}}}));
    let two = [pet("cat", &[]), pet("dog", &[])];
    let earlier = union("oneOf", &two);
    check_verdicts(&earlier, &union("oneOf", &[pet("cat", &[]), pet("dog", &[]), pet("eel", &[])]), ["", "$.pet"]);
    check_verdicts(&earlier, &union("oneOf", &[pet("dog", &["bark"]), pet("cat", &[])]), ["", "$.pet"]);
    let optional = |inner: Value| union("anyOf", &[inner, json!({"type": "null"})]);
    check_verdicts(&optional(pet("cat", &[])), &optional(json!({"oneOf": two})), ["", "$.pet"]);
    check_verdicts(&union("anyOf", &two), &earlier, ["$.pet: a value of the earlier schema may match both branch", ""]);
    let nested = |keyword: &str| {
        let member = json!({"type": "object", "properties": {"a": {keyword: two}}});
        union("oneOf", &[json!({"type": "null"}), member])
    };
    check_verdicts(&nested("anyOf"), &nested("oneOf"), ["$.pet.a: a value of the earlier schema may match both", ""]);
}

#[test]
fn a_required_property_with_a_default_is_added_to_a_closed_object() {
    let object = |is_open: bool, more: Option<Value>| {
        let mut object = json!({"additionalProperties": is_open, "properties": {"a": {"type": "string"}}});
        if let Some(more) = more {
            object["properties"]["b"] = more;
            object["required"] = json!(["b"]);
        }
        schema(&object)
    };
    for (is_open, more, finding) in [
        (false, json!({"type": "integer", "default": 1}), ""),
        (false, json!({"type": ["null", "integer"], "default": null}), ""),
        (false, json!({"type": "integer"}), "$.b: the new schema requires this property"),
        (true, json!({"type": "integer", "default": 1}), "$.b: the new schema restricts this property"),
    ] {
        let forward = if is_open { "" } else { "$.b: the new schema has this property" };
        check_verdicts(&object(is_open, None), &object(is_open, Some(more)), [finding, forward]);
    }
}

#[test]
fn a_change_in_a_reference_is_found() {
    for (id, uri, name) in [
        ("", "to.json#/definitions/city", "to.json"),
        ("https://example.com/a/order.json", "../b/to.json#town", "https://example.com/b/to.json"),
        ("https://example.com/order.json", "to.json#/definitions/city", "to.json"),
        ("", "urn:to#town", "any name"),
    ] {
        let root = json!({"$id": id, "properties": {"city": {"$ref": uri}}}).to_string();
        let [earlier, new] = [10, 20].map(|length| {
            let mut to = json!({"definitions": {"city": {"$anchor": "town", "maxLength": length}}});
            if uri.starts_with("urn") {
                to["$id"] = json!("urn:to");
            }
            valid(Json, &root, &[(name, &to.to_string())])
        });
        check_verdicts(&earlier, &new, ["", "$.city: the \"maxLength\""]);
    }
}

/// Draws a schema from its seed, and changes a few of the draws by `noise`.
fn generated(seed: u64, noise: &mut SmallRng, changes: f64, depth: usize) -> Value {
    let mut shape = SmallRng::seed_from_u64(seed);
    let mut schema = json!({});
    for _ in 0..shape.random_range(1..4) {
        let [first, second] = shape.random::<[u64; 2]>().map(|seed| match depth {
            0 => json!(seed % 2 == 0),
            _ => generated(seed, noise, changes, depth - 1),
        });
        let [keyword, choice] = [22, 3].map(|count| {
            let drawn = shape.random_range(0..count);
            if noise.random_bool(changes) { noise.random_range(0..count) } else { drawn }
        });
        let name = ["a", "b", "c"][choice];
        let (keyword, value) = match keyword {
            0 => ("type", json!(["integer", "number", "string"][choice])),
            1 => ("type", json!([(["null", "array", "boolean"][choice]), "object"])),
            2 => ("enum", json!([json!(1), json!("a"), json!({"a": 1}), json!([1])][choice..])),
            3..9 => (
                ["minimum", "exclusiveMaximum", "maxLength", "minItems", "maxItems", "maxProperties"][keyword - 3],
                json!(choice),
            ),
            9 => ("required", json!([name])),
            10 | 11 => ("properties", json!({name: first})),
            12 => ("patternProperties", json!({format!("^{name}"): first})),
            13 => ("dependentSchemas", json!({name: first})),
            14..18 => (["allOf", "anyOf", "oneOf", "prefixItems"][keyword - 14], json!([first, second])),
            18 => {
                schema[["then", "else", "then"][choice]] = second;
                ("if", first)
            }
            _ => {
                (["not", "items", "additionalProperties"][keyword - 19], if choice == 0 { json!(false) } else { first })
            }
        };
        schema[keyword] = value;
    }
    schema
}

/// A validator for the keywords of `generated`. With `may_overlap`, a `oneOf` outside conditions takes a value that matches several branches.
fn accepts(schema: &Value, value: &Value, may_overlap: bool) -> bool {
    let holds = |schema: &Value, value: &Value| accepts(schema, value, false);
    let accepts = |schema: &Value, value: &Value| accepts(schema, value, may_overlap);
    let Value::Object(keywords) = schema else { return *schema != json!(false) };
    let items = || value.as_array().into_iter().flatten();
    let members = || value.as_object().into_iter().flatten();
    let pattern = |name| &schema["patternProperties"][format!("^{name}")];
    keywords.iter().all(|(keyword, rule)| {
        let list = rule.as_array().map_or(std::slice::from_ref(rule), Vec::as_slice);
        let matching = || list.iter().filter(|branch| accepts(branch, value)).count();
        let count = rule.as_u64().unwrap_or_default() as usize;
        match keyword.as_str() {
            "type" => list.iter().any(|name| match value {
                Value::Number(number) => name == "number" || (name == "integer" && number.is_i64()),
                Value::Null => name == "null",
                Value::Bool(_) => name == "boolean",
                Value::String(_) => name == "string",
                Value::Array(_) => name == "array",
                Value::Object(_) => name == "object",
            }),
            "enum" => list.contains(value),
            "minimum" => value.as_f64().is_none_or(|number| number >= count as f64),
            "exclusiveMaximum" => value.as_f64().is_none_or(|number| number < count as f64),
            "maxLength" => value.as_str().is_none_or(|text| text.len() <= count),
            "minItems" => !value.is_array() || items().count() >= count,
            "maxItems" => items().count() <= count,
            "maxProperties" => members().count() <= count,
            "required" => !value.is_object() || members().any(|(name, _)| list[0] == *name),
            "properties" => members().all(|(name, member)| accepts(&rule[name], member)),
            "patternProperties" => members().all(|(name, member)| accepts(pattern(name), member)),
            "additionalProperties" => members().all(|(name, member)| {
                !schema["properties"][name].is_null() || !pattern(name).is_null() || accepts(rule, member)
            }),
            "dependentSchemas" => members().all(|(name, _)| accepts(&rule[name], value)),
            "prefixItems" => items().zip(list).all(|(item, rule)| accepts(rule, item)),
            "items" => {
                items().skip(schema["prefixItems"].as_array().map_or(0, Vec::len)).all(|item| accepts(rule, item))
            }
            "allOf" => matching() == list.len(),
            "anyOf" => matching() > 0,
            "oneOf" => matching() == 1 || may_overlap && matching() > 1,
            "not" => !holds(rule, value),
            "if" => accepts(&schema[if holds(rule, value) { "then" } else { "else" }], value),
            _ => true,
        }
    })
}

#[test]
fn no_value_refutes_a_verdict_of_compatible() {
    let simple = json!([null, true, -1, 0, 0.5, 1, 2, "", "a", "abc", [], [1], {}, {"a": 1}]);
    let mut values = Vec::new();
    for it in simple.as_array().unwrap() {
        let around = json!([it, [it], [1, it], [it, "a", it], {"a": it}, {"b": it}, {"c": it, "a": 1}, {"d": it}, {"a": it, "b": it, "c": it}]);
        values.extend_from_slice(around.as_array().unwrap());
    }
    let mut accepted = 0;
    for seed in 0..1500 {
        let pair =
            [0.0, 0.1].map(|changes| generated(seed, &mut SmallRng::seed_from_u64(!seed), changes, seed as usize % 3));
        let parsed = pair.each_ref().map(schema);
        for (reader, writer) in [(0, 1), (1, 0)] {
            if pair[0] != pair[1] && CompatibilityLevel::Backward.check(&parsed[reader], &parsed[writer]).is_empty() {
                let refused =
                    values.iter().find(|it| accepts(&pair[writer], it, false) && !accepts(&pair[reader], it, true));
                assert_eq!(refused, None, "{} does not read {}", pair[reader], pair[writer]);
                accepted += 1;
            }
        }
    }
    assert!(accepted > 300, "only {accepted} pairs of different schemas are compatible");
}
