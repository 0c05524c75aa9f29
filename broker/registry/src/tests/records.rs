use odradek_common::time::Timestamp;
use odradek_common::{ProducerEpoch, ProducerId};
use odradek_records::{EndTxnMarker, RecordBatchBuilder};
use serde_json::json;

use super::{TestRegistry, order, order_text};

fn key(subject: &str, version: i32) -> String {
    format!(r#"{{"keytype":"SCHEMA","subject":"{subject}","version":{version},"magic":1}}"#)
}

fn value(id: i32, text: &str) -> String {
    json!({ "id": id, "schema": text, "deleted": false }).to_string()
}

#[test]
fn records_have_the_form_of_other_registries() {
    let it = &mut TestRegistry::default();
    it.register("a", &json!({ "schema": "\"int\"" }));
    it.call("PUT /config", &json!({ "compatibility": "FULL" }));
    it.call("PUT /mode/b", &json!({ "mode": "IMPORT" }));
    let text = |bytes: &Option<bytes::Bytes>| String::from_utf8_lossy(bytes.as_deref().expect("set")).into_owned();
    let written = Vec::from_iter(it.log.iter().map(|record| format!("{} {}", text(&record.key), text(&record.value))));
    let mark = r#"{"keytype":"NOOP","subject":"odradek:ids","magic":0} {"highestId":1,"origin":"","losses":[]}"#;
    let expected = [
        r#"{"keytype":"SCHEMA","subject":"a","version":1,"magic":1} {"subject":"a","version":1,"id":1,"schema":"\"int\"","deleted":false}"#,
        mark,
        r#"{"keytype":"CONFIG","subject":null,"magic":0} {"compatibilityLevel":"FULL"}"#,
        mark,
        r#"{"keytype":"MODE","subject":"b","magic":0} {"mode":"IMPORT"}"#,
        mark,
    ];
    assert_eq!(written, expected);
}

#[test]
fn a_deletion_covers_every_spelling_of_a_key() {
    let it = &mut TestRegistry::default();
    it.write(r#"{"subject":"a","version":1,"magic":1,"keytype":"SCHEMA"}"#, Some(&value(1, "\"int\"")));
    it.write(r#"{"subject": "a", "version": 1, "magic": 0, "keytype": "SCHEMA"}"#, Some(&value(1, "\"int\"")));
    it.write(r#"{"subject":"a","magic":0,"keytype":"CONFIG"}"#, Some(r#"{"compatibilityLevel":"NONE"}"#));
    assert_eq!(it.ask("GET /config/a"), json!({ "compatibilityLevel": "NONE" }));
    it.ask("DELETE /subjects/a");
    it.ask("DELETE /subjects/a?permanent=true");
    it.compact();
    it.reload();
    assert_eq!([it.ask("GET /subjects?deleted=true"), it.ask("GET /config/a")], [json!([]), json!(40408)]);
}

#[test]
fn the_texts_of_another_registry_are_kept_and_found() {
    let it = &mut TestRegistry::default();
    let spaced = order_text(&["x"]).replace(',', ", ");
    let rules = json!({ "domainRules": [{ "name": "r" }] });
    it.write(r#"{"keytype":"NOOP","magic":0}"#, None);
    it.write(r#"{"keytype":"CONTEXT","tenant":"default","context":"c","magic":0}"#, Some("{}"));
    it.write(&key("a", 1), Some(&value(7, &spaced)));
    it.write(&key("invalid", 1), Some(&value(8, "{")));
    it.write(&key("ruled", 1), Some(&json!({ "id": 9, "schema": "\"int\"", "ruleSet": rules }).to_string()));
    it.write(&key(":.c:a", 1), Some(&value(7, "\"long\"")));
    assert_eq!(it.call("POST /subjects/a", &order(&["x"]))["schema"], spaced);
    assert_eq!(it.register("b", &order(&["x"])), 7);
    assert_eq!(it.register("invalid", &json!({ "schema": "{" })), 8);
    assert_eq!(it.register("invalid", &order(&["x"])), 409);
    assert_eq!(it.register("ruled", &json!({ "schema": "\"int\"" })), 9);
    assert_eq!(it.ask("GET /schemas/ids/9")["ruleSet"], rules);
    assert_eq!(it.ask("GET /schemas/ids/7/schema?subject=:.c:"), "long");
    assert_eq!(it.state.unreadable().len(), 0);
}

#[test]
fn a_cleared_subject_loses_only_its_deleted_versions() {
    let it = &mut TestRegistry::default();
    it.write(&key("a", 1), Some(&value(1, "\"int\"")));
    it.write(&key("a", 2), Some(&value(2, "\"long\"")));
    it.write(r#"{"keytype":"DELETE_SUBJECT","subject":"a","magic":0}"#, Some(r#"{"subject":"a","version":1}"#));
    it.write(r#"{"keytype":"CLEAR_SUBJECT","subject":"a","magic":0}"#, Some(r#"{"subject":"a"}"#));
    assert_eq!(it.ask("GET /subjects/a/versions?deleted=true"), json!([2]));
}

#[test]
fn an_unreadable_record_is_reported_until_it_is_replaced_and_keeps_its_id() {
    let it = &mut TestRegistry::default();
    it.write("garbage", Some("x"));
    it.write(&key("a", 1), Some(&value(1, "\"int\"")));
    it.write(&key("b", 1), Some(&value(1, "\"long\"")));
    it.write(&key("c", 1), Some(r#"{"id": 20, "schema": 5}"#));
    let offsets = |it: &TestRegistry| Vec::from_iter(it.state.unreadable().map(|(_, record)| record.offset.0));
    assert_eq!(offsets(it), [0, 2, 3]);
    assert_eq!(it.ask("GET /schemas/ids/1/schema"), "int");
    assert_eq!(it.register("d", &order(&["x"])), 21);
    it.write("garbage", None);
    assert_eq!(offsets(it), [2, 3]);
}

#[test]
fn an_id_that_another_registry_has_deleted_is_not_used_again() {
    let it = &mut TestRegistry::default();
    it.write(&key("a", 1), Some(&value(1, "\"int\"")));
    it.write(&key("b", 1), Some(&value(2, "\"long\"")));
    it.write(&key("b", 1), None);
    it.compact();
    it.reload();
    assert!(it.register("c", &order(&["x"])) > 1_000_000);
}

#[test]
fn a_second_meaning_stays_out_when_compaction_moves_it_to_the_front() {
    let it = &mut TestRegistry::default();
    it.register("a", &json!({ "schema": "\"int\"" }));
    it.write(&key("b", 1), Some(&value(1, "\"long\"")));
    for (deletion, expected) in [("", json!("int")), ("?permanent=true", json!(40403))] {
        it.ask(&format!("DELETE /subjects/a/versions/1{deletion}"));
        it.compact();
        it.reload();
        assert_eq!(it.ask("GET /schemas/ids/1/schema"), expected);
        assert_eq!(it.state.unreadable().len(), 1);
    }
}

#[test]
fn the_highest_id_survives_what_others_write() {
    for replacement in [None, Some("oops")] {
        let it = &mut TestRegistry::default();
        it.register("a", &order(&["x"]));
        it.write("order-1", Some(r#"{"id": 2147483647}"#));
        assert_eq!(it.register("b", &order(&["y"])), 2);
        it.write(&key("a", 1), Some(&value(1, "\"long\"")));
        assert_eq!(it.ask("GET /schemas/ids/1")["schema"], order_text(&["x"]));
        it.write(&key("b", 1), replacement);
        it.compact();
        it.reload();
        assert!(it.register("c", &order(&["z"])) > 2, "{replacement:?}");
    }
}

#[test]
fn missing_records_after_the_last_mark_and_another_cluster_make_a_skip() {
    let mut whole = TestRegistry::default();
    whole.register("a", &order(&["x"]));
    whole.register("b", &order(&["y"]));
    let next_id = |kept: std::ops::Range<usize>, origin| {
        let mut it = TestRegistry { log: whole.log[kept].to_vec(), origin, ..whole.clone() };
        it.reload();
        it.register("c", &order(&["z"]))
    };
    assert_eq!([next_id(0..4, ""), next_id(3..4, "")], [3, 3]);
    assert_eq!([next_id(0..2, ""), next_id(0..0, ""), next_id(0..4, "copy")], [1_000_002, 1_000_001, 1_000_003]);
}

#[test]
fn an_overwritten_version_is_written_again() {
    for foreign in [value(1, "\"long\""), value(2, "\"long\""), "oops".to_owned()] {
        let it = &mut TestRegistry::default();
        it.register("a", &json!({ "schema": "\"int\"" }));
        it.write(&key("a", 1), Some(&foreign));
        assert!(it.state.needs_repair(), "{foreign}");
        it.commit(|state, context| state.repair(context)).expect("it is writable");
        // Compaction may stop before the repair.
        it.log.remove(0);
        for _ in 0..2 {
            it.reload();
            assert_eq!(it.ask("GET /subjects/a/versions/1")["id"], 1, "{foreign}");
            assert_eq!(it.ask("GET /schemas/ids/1/schema"), "int", "{foreign}");
            assert_eq!((it.state.needs_repair(), it.state.unreadable().len()), (false, 0), "{foreign}");
            it.compact();
        }
    }
}

#[test]
fn the_records_of_a_transaction_count_from_its_commit_on() {
    let append = |it: &mut TestRegistry, mut batch: Vec<u8>| {
        batch[..8].copy_from_slice(&it.end.0.to_be_bytes());
        it.end = it.end.plus(1);
        it.state.replay(&batch, it.end);
    };
    for (is_commit, expected) in [(true, json!("long")), (false, json!(40403))] {
        let it = &mut TestRegistry::default();
        let mut open = RecordBatchBuilder::new().producer(ProducerId(7), ProducerEpoch(0), 0).transactional(true);
        open.append(Timestamp(1), Some(key("a", 1).as_bytes()), Some(value(50, "\"long\"").as_bytes()));
        append(it, open.build().expect("a batch").to_vec());
        assert_eq!(it.register("b", &order(&["x"])), 51);
        let marker = |is_commit, producer| {
            EndTxnMarker { is_commit, coordinator_epoch: 0 }.batch(ProducerId(producer), ProducerEpoch(0), Timestamp(1))
        };
        append(it, marker(true, 8).to_vec());
        assert_eq!(it.ask("GET /schemas/ids/50/schema"), 40403);
        append(it, marker(is_commit, 7).to_vec());
        append(it, marker(true, 7).to_vec());
        assert_eq!(it.ask("GET /schemas/ids/50/schema"), expected);
    }
}

fn repair(it: &mut TestRegistry) {
    it.commit(|state, context| state.repair(context)).expect("it is writable");
    assert!(!it.state.needs_repair());
}

#[test]
fn a_writer_that_never_stops_uses_up_no_ids() {
    let mark = r#"{"keytype":"NOOP","subject":"odradek:ids","magic":0}"#;
    let unknown = json!({ "id": 1, "schemaType": "XML", "schema": "<a/>" }).to_string();
    for foreign in [Some(value(1, "\"long\"")), Some(unknown), Some("oops".to_owned()), None] {
        let it = &mut TestRegistry::default();
        it.register("a", &json!({ "schema": "\"int\"" }));
        for id in 2..6 {
            for key in [key("other", 1).as_str(), mark, key("a", 1).as_str()] {
                it.write(key, foreign.as_deref());
            }
            repair(it);
            assert_eq!(it.register(&format!("s{id}"), &order(&[&format!("f{id}")])), id, "{foreign:?}");
            it.compact();
            it.reload();
        }
    }
}

#[test]
fn a_repair_leaves_a_skip_to_the_next_change() {
    let it = &mut TestRegistry::default();
    it.register("a", &json!({ "schema": "\"int\"" }));
    for _ in 0..3 {
        it.write(&key("a", 1), Some("oops"));
        it.write(&key("a", 1), Some("oops"));
        it.log.remove(it.log.len() - 2);
        it.reload();
        repair(it);
    }
    it.compact();
    it.reload();
    assert_eq!(it.register("b", &order(&["x"])), 1_000_002);
}

#[test]
fn another_writer_cannot_give_a_deleted_id_to_another_schema() {
    for is_own_deletion in [true, false] {
        let it = &mut TestRegistry::default();
        it.register("a", &json!({ "schema": "\"int\"" }));
        if is_own_deletion {
            it.ask("DELETE /subjects/a");
            it.ask("DELETE /subjects/a?permanent=true");
        } else {
            it.write(&key("a", 1), None);
        }
        it.write(&key("b", 1), Some(&value(1, "\"long\"")));
        assert_eq!(it.state.needs_repair(), !is_own_deletion);
        repair(it);
        for _ in 0..2 {
            assert_eq!((it.ask("GET /schemas/ids/1/schema"), it.state.unreadable().len()), (json!(40403), 1));
            it.compact();
            it.reload();
        }
        for text in ["\"int\"", "\"long\""] {
            it.write(&key("c", 1), Some(&value(1, text)));
            assert_eq!(it.ask("GET /schemas/ids/1/schema"), "int");
        }
    }
}

#[test]
fn a_version_that_another_writer_has_soft_deleted_keeps_its_meaning() {
    let it = &mut TestRegistry::default();
    it.register("a", &json!({ "schema": "\"int\"" }));
    it.write(&key("a", 1), Some(&json!({ "id": 1, "schema": "\"int\"", "deleted": true }).to_string()));
    repair(it);
    it.compact();
    it.reload();
    assert_eq!(it.ask("GET /subjects"), json!([]));
    it.write(&key("a", 1), Some(&value(1, "\"long\"")));
    assert_eq!(it.ask("GET /schemas/ids/1/schema"), "int");
}

#[test]
fn an_id_that_only_another_registry_has_used_keeps_its_latest_meaning() {
    let it = &mut TestRegistry::default();
    it.write(&key("a", 1), Some(&value(1, "\"int\"")));
    it.write(&key("a", 1), None);
    it.write(&key("b", 1), Some(&value(1, "\"long\"")));
    assert_eq!((it.ask("GET /schemas/ids/1/schema"), it.state.needs_repair()), (json!("long"), false));
}

#[test]
fn a_json_schema_without_its_hash_is_found_in_any_order() {
    let it = &mut TestRegistry::default();
    let body = |text: &str| json!({ "schemaType": "JSON", "schema": text });
    it.register("a", &body(r#"{"type":"null","title":"T"}"#));
    it.log[0].headers[0].value = Some("canonical".into());
    it.reload();
    assert_eq!(it.call("POST /subjects/a", &body(r#"{"title":"T","type":"null"}"#))["id"], 1);
}
