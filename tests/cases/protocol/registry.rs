//! The schema registry in the brokers. `clients::registry` has the real serializers.

mod access;
mod api;
mod moves;
mod storage;
mod validation;

use std::time::Duration;

use anyhow::{Result, ensure};
use odradek_tests::registry::RegistryClient;
use odradek_tests::{Spec, ensure_eq, wait_for};
use serde_json::{Value, json};

const LIMIT: Duration = Duration::from_secs(60);
const SCHEMAS: &str = "_schemas";

fn one_broker() -> Spec {
    Spec::new(1, 1).small_internal_topics().with_registry()
}

/// An Avro record in the form in which a registry stores it. Its fields have defaults, so all of one name are compatible.
fn record(name: &str, fields: &[&str]) -> String {
    let fields = fields.iter().map(|field| format!(r#"{{"name":"{field}","type":"long","default":0}}"#));
    format!(r#"{{"type":"record","name":"{name}","fields":[{}]}}"#, Vec::from_iter(fields).join(","))
}

fn text_of(registry: &RegistryClient, id: u32) -> Result<Value> {
    Ok(registry.get(&format!("/schemas/ids/{id}"))?["schema"].take())
}

/// The error code of a call, or 200. The status must be the code's beginning.
fn code_of(registry: &RegistryClient, method: &str, path: &str, body: Value) -> Result<u64> {
    let (status, answer) = registry.call(method, path, body)?;
    let code = answer["error_code"].as_u64().unwrap_or(200);
    ensure!(code.to_string().starts_with(&status.to_string()), "{method} {path}: {status} {answer}");
    Ok(code)
}

fn delete_for_good(registry: &RegistryClient, subject: &str) -> Result<()> {
    for query in ["", "?permanent=true"] {
        registry.ok("DELETE", &format!("/subjects/{subject}{query}"), Value::Null)?;
    }
    Ok(())
}

#[test]
fn every_broker_knows_each_answer_and_the_leader_may_die() {
    Spec::new(1, 3).with_registry().run(|cluster| {
        let registries = [1, 2, 3].map(|broker| cluster.registry(broker));
        let mut known = Vec::new();
        for number in 0..30 {
            let text = record("Order", &[&format!("f{number}")]);
            let id = registries[number % 3].register("orders-value", &text)?;
            ensure_eq!(registries[(number + 1) % 3].get("/subjects/orders-value/versions/latest")?["id"], json!(id));
            ensure_eq!(text_of(&registries[(number + 2) % 3], id)?, json!(text));
            known.push((id, text));
        }
        let raced = record("Raced", &[]);
        let ids = std::thread::scope(|scope| {
            let threads = registries.each_ref().map(|registry| scope.spawn(|| registry.register("raced", &raced)));
            threads.map(|thread| thread.join().expect("it does not panic")).into_iter().collect::<Result<Vec<_>>>()
        })?;
        ensure_eq!(ids, [31; 3]);
        ensure_eq!(registries[0].get("/subjects/raced/versions")?, json!([1]));
        delete_for_good(&registries[1], "raced")?;
        ensure_eq!(registries[2].get("/subjects?deleted=true")?, json!(["orders-value"]));

        let leader = cluster.client().wait_isr(SCHEMAS, 0, &[1, 2, 3])?.leader;
        cluster.broker(leader).kill()?;
        let survivor = cluster.registry(leader % 3 + 1);
        let text = record("Later", &[]);
        let id = wait_for("a registration", LIMIT, || survivor.register("later", &text).map(Some))?;
        ensure_eq!(id, 32);
        known.push((id, text));
        cluster.broker(leader).start()?;
        // The first answer of the former leader already has what it has missed.
        let first = wait_for("an answer", LIMIT, || {
            let (status, _) = cluster.registry(leader).call("GET", "/subjects/later/versions/1", Value::Null)?;
            Ok((status != 503).then_some(status))
        })?;
        ensure_eq!(first, 200);
        for registry in &registries {
            for (id, text) in &known {
                ensure_eq!(text_of(registry, *id)?, json!(text));
            }
        }
        Ok(())
    });
}
