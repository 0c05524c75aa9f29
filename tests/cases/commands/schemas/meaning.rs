//! An export, an import and a copy keep the meaning of each record, or are refused.

use anyhow::Result;
use odradek_tests::{Cluster, Spec};
use serde_json::{Value, json};

use crate::commands::records::operator::Operator;

fn record(name: &str, fields: [&str; 2]) -> Value {
    json!({"type": "record", "name": name, "fields": fields.map(|name| json!({"name": name, "type": "long"}))})
}

fn same_values(operator: &Operator, left: &str, right: &str) -> Result<()> {
    let values = "-e --key-as hex --value-as hex -K :";
    let line = format!("odradek consume {left} {values} >left; odradek consume {right} {values} >right");
    operator.ok(&format!("{line}; test -s left; diff left right")).map(drop)
}

#[test]
fn records_keep_their_meaning() {
    let spec = || Spec::new(1, 1).small_internal_topics().with_registry();
    spec().run(|source| {
        let operator = Operator::new(source.bootstrap())?;
        an_export_names_the_branch_and_the_schema(source, &operator)?;
        slips_are_refused(&operator)?;
        keys_are_encoded_and_searched_like_values(source, &operator)?;
        a_rare_event_type_is_a_rival(source, &operator)?;
        any_number_of_schemas_is_decoded(source, &operator)?;
        spec().run_beside(source, |target| {
            a_copy_needs_the_same_schemas(target, &operator)?;
            a_pipe_needs_the_same_schemas(target, &operator)?;
            a_new_topic_keeps_its_records(target, &operator)
        })
    });
}

fn an_export_names_the_branch_and_the_schema(cluster: &Cluster, operator: &Operator) -> Result<()> {
    let registry = cluster.registry(1);
    let amounts = |name| record(name, ["cents", "customer"]);
    registry.register("bills-value", &amounts("Bill").to_string())?;
    registry.register("payments-value", &json!([amounts("Paid"), amounts("Refunded")]).to_string())?;
    registry.register("Shipped", &amounts("Shipped").to_string())?;
    registry.register("Cancelled", &amounts("Cancelled").to_string())?;
    for topic in ["bills", "payments", "payments-again", "events", "events-again"] {
        operator.create(topic, 1)?;
    }

    let plain = r#"echo '{"cents": 1999, "customer": 42}' | odradek produce"#;
    operator.mentions(&format!("{plain} bills"), 1, "add --encode, or --value-as text")?;
    operator.ok(&format!("{plain} bills --encode"))?;
    operator.mentions(&format!("{plain} payments --encode"), 1, "$ fits both Paid and Refunded")?;
    operator.ok(r#"echo '{"Refunded": {"cents": 5, "customer": 1}}' | odradek produce payments --encode"#)?;
    operator.prints(
        "odradek consume payments -e --decode --where cents=5",
        r#"{"@type":"Refunded","cents":5,"customer":1}"#,
    )?;
    for subject in ["Cancelled", "Shipped"] {
        operator.ok(&format!("{plain} events --subject {subject} -k 7 --key-as int32"))?;
    }
    operator.mentions(&format!("{plain} events --encode"), 1, "it fits both Shipped and Cancelled")?;

    for topic in ["payments", "events"] {
        operator.ok(&format!("odradek consume {topic} -e --decode -o json >{topic}.jsonl"))?;
        operator.ok(&format!("odradek produce {topic}-again --format json --encode <{topic}.jsonl"))?;
        same_values(operator, topic, &format!("{topic}-again"))?;
    }
    let one_schema = "odradek produce events --format json --subject Shipped <events.jsonl";
    operator.mentions(one_schema, 1, "it was exported as Cancelled, and the chosen schema is Shipped")
}

fn slips_are_refused(operator: &Operator) -> Result<()> {
    let import = "odradek produce payments --format json";
    operator.mentions(&format!("{import} <payments.jsonl"), 1, "it was decoded from Avro; add --encode")?;
    operator.mentions(r#"echo '{"cents": 5}' | odradek produce payments"#, 1, "this one is JSON text")?;
    let edited = format!(r#"sed 's/"timestamp":"20../"timestamp":"2020/' payments.jsonl | {import} --encode"#);
    operator.mentions(&edited, 1, "remove the one that is not meant")?;
    let undecoded = format!("odradek consume payments -e -o json | {import} --encode");
    operator.mentions(&undecoded, 1, "it begins with a schema id already")?;
    if operator.has("jq") {
        let picked = format!("odradek consume bills -e -o json | jq -c '{{key, value, headers}}' | {import}");
        operator.mentions(&picked, 1, "the line has lost value_hex")?;
    }
    operator.prints("odradek consume payments --count", "1")?;
    operator.ok(r#"echo '{"cents": 5}' | odradek produce payments-again --value-as text"#).map(drop)
}

fn keys_are_encoded_and_searched_like_values(cluster: &Cluster, operator: &Operator) -> Result<()> {
    let registry = cluster.registry(1);
    for topic in ["users", "users-again"] {
        operator.create(topic, 1)?;
        registry.register(&format!("{topic}-key"), r#""string""#)?;
        registry.register(&format!("{topic}-value"), r#""string""#)?;
    }
    operator.ok(r"printf 'user%s:paid\n' 1 2 3 | odradek produce users -K : --encode")?;
    let tombstone = "echo user1:NULL | odradek produce users -K : --null-value NULL";
    operator.mentions(tombstone, 1, "the keys of users have a schema, and this one is text; add --encode")?;
    let value = r#"echo '{"value": "paid"}' | odradek produce users --format json"#;
    operator.mentions(value, 1, "the values of users have a schema")?;

    operator.mentions("odradek consume users --key user1", 1, "could not read 3 encoded records; add --decode")?;
    operator.mentions("odradek consume bills --where cents=1999 --count", 1, "add --decode")?;
    operator.mentions("odradek topic copy bills none --where cents=1999", 1, "could not read 1 encoded record")?;
    operator.mentions("odradek consume none -e", 4, "no topic none")?;

    // Stray records keep their bytes.
    operator.ok(&format!("{tombstone} --key-as text && {value} --value-as text"))?;
    operator.ok("odradek consume users -e --decode -o json | odradek produce users-again --format json --encode")?;
    same_values(operator, "users", "users-again")?;

    // The last key is also a bill with the schema id 1.
    operator.create("numbered", 1)?;
    operator.ok(r"printf '%s:v\n' 5 90000000 25166082 | odradek produce numbered -K : --key-as int64")?;
    operator.prints("odradek consume numbered -e --decode --print key", "5 90000000 25166082")?;
    operator.mentions("odradek consume numbered --key 5", 1, "add --decode")?;
    operator.mentions("echo 5:v | odradek produce numbered -K :", 1, "the keys of numbered are binary")?;

    // All of these keys are also bills.
    operator.create("lookalikes", 1)?;
    operator.ok(r"printf '%s:v\n' 25166082 25166084 | odradek produce lookalikes -K : --key-as int64")?;
    operator.prints("odradek consume lookalikes --decode --key 25166084 --print key", "25166084")
}

fn a_rare_event_type_is_a_rival(cluster: &Cluster, operator: &Operator) -> Result<()> {
    for name in ["Sent", "Lost"] {
        cluster.registry(1).register(&format!("parcels-{name}"), &record(name, ["a", "b"]).to_string())?;
    }
    operator.create("parcels", 1)?;
    let produce = r#"echo '{"a": 1, "b": 2}' | odradek produce parcels"#;
    operator.ok(&format!("{produce} --subject parcels-Sent"))?;
    operator.mentions(&format!("{produce} --encode"), 1, "it fits both Sent and Lost")?;

    // The topic began with one type.
    for (subject, name) in [("letters-value", "Posted"), ("letters-Returned", "Returned")] {
        cluster.registry(1).register(subject, &record(name, ["a", "b"]).to_string())?;
    }
    operator.create("letters", 1)?;
    let produce = produce.replace("parcels", "letters");
    operator.ok(&format!("{produce} --subject letters-value"))?;
    operator.mentions(&format!("{produce} --encode"), 1, "it fits both Posted and Returned")?;

    // The subjects are named after the records alone.
    let registry = cluster.registry(1);
    for name in ["shop.Opened", "shop.Closed"] {
        registry.register(name, &record(name, ["door", "time"]).to_string())?;
    }
    operator.create("doors", 1)?;
    let produce = r#"echo '{"door": 1, "time": 2}' | odradek produce doors"#;
    operator.ok(&format!("{produce} --subject shop.Opened"))?;
    operator.mentions(&format!("{produce} --encode"), 1, "it fits both shop.Opened and shop.Closed")?;

    // The types are versions of one subject, or messages of one file.
    let file = |name: &str, text: &str| std::fs::write(operator.home().join(name), text);
    operator.ok("odradek schema config locks-value --level none")?;
    for name in ["old.Locked", "Unlocked", "new.Locked"] {
        registry.register("locks-value", &record(name, ["door", "time"]).to_string())?;
    }
    operator.create("locks", 1)?;
    let produce = produce.replace("doors", "locks");
    operator.mentions(&format!("{produce} --encode"), 1, "it fits both new.Locked and Unlocked")?;
    operator.ok(&format!("{produce} --subject locks-value"))?;

    let messages =
        "message On { int64 id = 1; Lamp lamp = 2; } message Lamp { int64 id = 1; } message Off { int64 id = 1; }";
    file("lamps.proto", &format!(r#"syntax = "proto3"; {messages}"#))?;
    operator.create("lamps", 1)?;
    operator.ok("for name in value Off; do odradek schema register lamps-$name lamps.proto; done")?;
    let produce = r#"echo '{"id": 1}' | odradek produce lamps"#;
    operator.ok(&format!("{produce} --message On"))?;
    operator.mentions(&format!("{produce} --encode"), 1, "it fits both On and Off")?;
    operator.mentions(&format!("{produce} --subject lamps-value"), 1, "it fits both On and Off")?;
    operator.ok(r#"echo '{"id": 1, "lamp": {}}' | odradek produce lamps --encode"#)?;
    operator.ok(&format!("{produce} --subject lamps-Off"))?;
    operator.mentions("odradek consume lamps --tail 1 --decode -o json", 0, r#""name":"Off""#)
}

fn any_number_of_schemas_is_decoded(cluster: &Cluster, operator: &Operator) -> Result<()> {
    let registry = cluster.registry(1);
    let mut lines = String::new();
    for number in 0..300 {
        let id = registry.register(&format!("kind{number}"), &record(&format!("K{number}"), ["a", "b"]).to_string())?;
        lines += &format!("00{id:08x}0204\n");
    }
    std::fs::write(operator.home().join("kinds"), lines)?;
    operator.create("kinds", 1)?;
    operator.ok("odradek produce kinds --value-as hex <kinds")?;
    operator.prints("odradek consume kinds --decode --where b=2 --count", "300")
}

fn a_copy_needs_the_same_schemas(target: &Cluster, operator: &Operator) -> Result<()> {
    let there = format!("-b {}", target.bootstrap());
    let copy = format!("odradek topic copy bills bills --to-bootstrap {}", target.bootstrap());
    operator.mentions(&format!("{copy} --dry-run"), 1, "names schema 1, which the target cluster lacks")?;
    let unknown = format!("{copy} --schema-registry ''");
    operator.mentions(&unknown, 1, "whose meaning in the source cluster is unknown; name the registry")?;
    operator.mentions(&format!("odradek consume {there} bills -e"), 4, "no topic bills")?;
    let numbered = format!("odradek topic copy numbered numbered --to-bootstrap {}", target.bootstrap());
    operator.mentions(&numbered, 0, "copied 3 records")?;
    let registry = target.registry(1);
    registry.register("other", &record("Bill", ["customer", "cents"]).to_string())?;
    operator.mentions(&copy, 1, "names schema 1, which is another schema in the target's registry")?;

    // An import finds the schema under its new id.
    operator.ok(&format!("odradek topic create bills {there}"))?;
    let import =
        format!("odradek consume bills -e --decode -o json | odradek produce {there} bills --format json --encode");
    operator.mentions(&import, 1, "this registry has it neither under that id nor in bills-value")?;
    registry.register("bills-value", &record("Bill", ["cents", "customer"]).to_string())?;
    operator.ok(&import)?;
    operator.prints(&format!("odradek consume {there} bills -e --decode"), r#"{"cents":1999,"customer":42}"#)?;

    // The third schema is the same in both.
    registry.register("Shipped", &record("Shipped", ["cents", "customer"]).to_string())?;
    let events = format!("odradek topic copy events events --to-bootstrap {}", target.bootstrap());
    operator.mentions(&format!("{events} --from 1"), 0, "copied 1 record")?;
    operator.mentions(&format!("{events} --to-schema-registry ''"), 0, "copied 2 records")
}

fn a_pipe_needs_the_same_schemas(target: &Cluster, operator: &Operator) -> Result<()> {
    let there = format!("-b {}", target.bootstrap());
    operator.ok(&format!("odradek topic create piped {there}"))?;
    let import = format!("odradek produce piped --format json {there}");
    let pipe = |source: &str| format!("odradek consume {source} -e -o json | {import}");
    operator.mentions(
        &pipe("bills"),
        1,
        "the value names schema 1, which is another schema in the target's registry",
    )?;
    operator.mentions(&pipe("users"), 1, "the key names schema 5, which the target cluster lacks")?;
    let unknown = format!("ODRADEK_SCHEMA_REGISTRY=http://{} {}", target.bootstrap(), pipe("bills"));
    operator.mentions(&unknown, 1, "whose meaning in the source cluster is unknown")?;
    // Most of these records have no schema.
    operator.create("mixed", 1)?;
    operator.ok(r"printf '%s\n' 00000000019e1f54 7b7d 7b7d | odradek produce mixed --value-as hex")?;
    operator.mentions(&unknown.replace("bills", "mixed"), 1, "whose meaning in the source cluster is unknown")?;
    operator.prints(&format!("odradek consume piped --count {there}"), "0")?;

    // These have the same schema, say nothing of their origin, or only begin like a schema id.
    operator.ok(&pipe("events --from 1"))?;
    operator.ok(&format!("{} --value-as text", pipe("bills")))?;
    operator.ok(&format!(r#"echo '{{"key": null, "value_hex": "00000000019e1f54"}}' | {import}"#))?;
    operator.create("binary", 1)?;
    operator.ok(r"printf '%s\n' 0000000001ff 0000ffffff0204 | odradek produce binary --value-as hex")?;
    operator.ok(&pipe("binary"))?;
    operator.ok(&pipe("numbered").replace("piped", "numbered"))?;
    operator.prints(&format!("odradek consume piped --count {there}"), "5")?;

    // The last value is also a bill with the schema id 1.
    operator.create("counters", 1)?;
    operator.ok(r"printf '%s\n' 5 33554431 25166082 | odradek produce counters --value-as int64")?;
    let copy = format!("odradek topic copy counters counters --to-bootstrap {}", target.bootstrap());
    operator.mentions(&copy, 0, "copied 3 records")?;
    operator.ok(&pipe("counters").replace("piped", "counters"))?;
    // The source has no schema registry, or one that does not answer.
    operator.mentions(&format!("{copy} --schema-registry ''"), 0, "copied 3 records")?;
    operator.ok(&unknown.replace("bills", "counters").replace("piped", "counters"))?;

    // Within a cluster, the ids keep their meaning.
    operator.create("bills-again", 1)?;
    operator.ok("odradek consume bills -e -o json | odradek produce bills-again --format json")?;
    same_values(operator, "bills", "bills-again")
}

fn a_new_topic_keeps_its_records(target: &Cluster, operator: &Operator) -> Result<()> {
    let there = format!("-b {}", target.bootstrap());
    operator.ok("odradek config set brokers log.retention.ms=-1 && odradek topic create old")?;
    operator.ok(&format!("odradek config set brokers log.message.timestamp.type=LogAppendTime {there}"))?;
    operator.ok(r#"echo '{"value": "v", "timestamp": "2020-01-01"}' | odradek produce old --format json"#)?;
    operator.ok(&format!("odradek topic copy old old --to-bootstrap {}", target.bootstrap()))?;
    operator.prints(&format!("odradek consume {there} old -e -o tsv | cut -f 1"), "1577836800000")?;
    operator.mentions(&format!("odradek config get topic/old retention.ms {there}"), 0, "-1")
}
