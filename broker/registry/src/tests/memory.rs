//! The limit of a submitted text, and the memory that a decision asks for.

use serde_json::{Value, json};

use super::{TestRegistry, order};
use crate::{DecisionContext, ParsingMemory, RegistryRequest, TopicCondition};

/// A schema with this many JSON values, and a few more.
fn padded(kind: &str, values: usize) -> Value {
    json!({ "schema": format!(r#"{{"type":"{kind}","x":[{}0]}}"#, "0,".repeat(values)) })
}

/// Runs a request as the shell does. Returns the grant that has sufficed.
fn sufficient_grant(it: &TestRegistry, line: &str, body: &Value) -> usize {
    let (method, target) = line.split_once(' ').expect("a method");
    let request = RegistryRequest::parse(method, target, body.to_string().into()).expect("a route");
    let mut grant = 0;
    for _ in 0..3 {
        let memory = &ParsingMemory::new(grant);
        let topic = TopicCondition::Writable;
        let context = DecisionContext { allows: &|_, _| true, topic, origin: "", losses: &[], random: 0, memory };
        let decided = it.state.decide(&request, context);
        let Some(needed) = memory.shortage() else {
            assert_eq!(decided.err(), None);
            return grant;
        };
        grant = needed;
    }
    panic!("{grant} bytes do not suffice for {line}")
}

#[test]
fn a_decision_asks_for_the_memory_of_the_stored_schemas_too() {
    let it = &mut TestRegistry::default();
    let large = padded("int", 10_000);
    assert_eq!(it.register("large", &large), 1);
    assert_eq!(sufficient_grant(it, "POST /subjects/large/versions", &large), 0);
    assert!((1..100_000).contains(&sufficient_grant(it, "POST /subjects/small/versions", &order(&["x"]))));
    let tree_bytes = 10_000 * 32;
    assert!(sufficient_grant(it, "POST /subjects/other/versions", &padded("long", 10_000)) > tree_bytes);
    assert!(sufficient_grant(it, "POST /compatibility/subjects/large/versions", &padded("long", 0)) > tree_bytes);
}

#[test]
fn a_submitted_schema_beyond_the_brokers_memory_is_refused_and_a_stored_one_is_not() {
    let it = &mut TestRegistry::default();
    assert_eq!(it.register("a", &padded("int", 10_000)), 1);
    let mut memory = ParsingMemory::new(usize::MAX);
    memory.submitted_bytes_max = 1 << 20;
    let topic = TopicCondition::Writable;
    let context = DecisionContext { allows: &|_, _| true, topic, origin: "", losses: &[], random: 0, memory: &memory };
    let [large, small] = [10_000, 0].map(|values| {
        let body = padded("long", values).to_string().into();
        it.state.decide(&RegistryRequest::parse("POST", "/subjects/a/versions", body).expect("a route"), context)
    });
    let refusal = large.expect_err("too large");
    assert_eq!(refusal.problem.code(), 42209);
    assert!(refusal.message.contains("this broker's memory allows 1 MiB"), "{refusal}");
    assert_eq!((small.err(), memory.shortage()), (None, None));
}

#[test]
fn only_a_new_text_is_refused_for_its_number_of_values() {
    let it = &mut TestRegistry::default();
    let dense = padded("int", 200_000);
    assert_eq!(it.register("a", &dense), 42209);
    assert_eq!(it.call("POST /compatibility/subjects/a/versions", &dense), 42209);
    let stored = json!({ "subject": "a", "version": 1, "id": 1, "schema": dense["schema"] });
    it.write(r#"{"keytype":"SCHEMA","subject":"a","version":1,"magic":1}"#, Some(&stored.to_string()));
    it.index();
    assert_eq!(it.register("a", &dense), 1);
    assert_eq!(it.call("POST /subjects/a", &dense)["id"], 1);
    assert_eq!(it.register("a", &padded("string", 0)), 409);
    assert_eq!(it.call("POST /subjects/a/versions", &padded("long", 0))["version"], 2);
    it.call("PUT /mode/b?force=true", &json!({ "mode": "IMPORT" }));
    assert_eq!(it.register("b", &json!({ "id": 1, "schema": dense["schema"] })), 1);
}
