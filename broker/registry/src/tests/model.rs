//! Random changes with compactions, reloads and losses. No id gets a second meaning, and no reload changes an answer.

use std::collections::BTreeMap;

use odradek_common::rng::{Rng, SplitMix64};
use serde_json::{Value, json};

use super::{TestRegistry, order};

fn answers(it: &mut TestRegistry) -> Vec<Value> {
    let settings =
        ["config", "mode"].into_iter().flat_map(|it| (0..3).map(move |subject| format!("GET /{it}/s{subject}")));
    settings.chain(["GET /schemas?deleted=true".to_owned()]).map(|line| it.ask(&line)).collect()
}

fn run(seed: u64) -> usize {
    let rng = &mut SplitMix64::new(seed);
    let mut it = TestRegistry::default();
    it.call("PUT /config", &json!({ "compatibility": "NONE" }));
    let mut backup = it.clone();
    let mut meanings = BTreeMap::new();
    let mut has_lost = false;
    for step in 0..200 {
        let subject = format!("s{}", rng.below(3));
        let version = 1 + rng.below(4);
        let permanent = rng.below(2) == 0;
        let mut schema = order(&[&format!("f{}", rng.below(12))]);
        it.random = rng.next_u64();
        match rng.below(16) {
            0..=5 => _ = it.register(&subject, &schema),
            6..=8 => _ = it.ask(&format!("DELETE /subjects/{subject}/versions/{version}?permanent={permanent}")),
            9 | 10 => _ = it.ask(&format!("DELETE /subjects/{subject}?permanent={permanent}")),
            // An import may name a lost id, of which the registry knows nothing.
            11 if !has_lost => {
                schema["id"] = (1 + rng.below(15)).into();
                schema["version"] = version.into();
                it.call(&format!("PUT /mode/{subject}?force=true"), &json!({ "mode": "IMPORT" }));
                it.register(&subject, &schema);
                it.ask(&format!("DELETE /mode/{subject}"));
            }
            12 => _ = it.call(&format!("PUT /config/{subject}"), &json!({ "compatibility": "NONE" })),
            13 if step % 2 == 0 => backup = it.clone(),
            13 if step > 100 => {
                has_lost = true;
                it = TestRegistry { losses: vec![format!("loss {step}")], ..backup.clone() };
            }
            _ => {
                let before = answers(&mut it);
                it.compact();
                it.reload();
                assert_eq!(answers(&mut it), before, "seed {seed}, step {step}");
            }
        }
        for entry in it.ask("GET /schemas?deleted=true").as_array().expect("a list") {
            let first = meanings.entry(entry["id"].as_i64()).or_insert_with(|| entry["schema"].clone());
            assert_eq!(*first, entry["schema"], "seed {seed}, step {step}: id {}", entry["id"]);
        }
    }
    meanings.len()
}

#[test]
fn no_history_gives_an_id_a_second_meaning() {
    let ids: usize = (0..30).map(run).sum();
    assert!(ids > 30 * 12, "deleted schemas must return with new ids, and there were only {ids}");
}
