//! Avro, Protobuf, JSON Schema and MessagePack, with a registry, with files, and without either.
//! The bytes follow the specifications of the formats.

use anyhow::{Result, ensure};
use odradek_tests::Cluster;
use odradek_tests::console::{Console, url};
use serde_json::json;

use super::registry::MockRegistry;
use super::writing::preview;
use super::{TestRecord, create, keys, read, search, write};

const AVRO_PLACE: &str = r#"{"type":"record","name":"shop.Place","fields":[{"name":"city","type":"string"}]}"#;
const AVRO_ORDER: &str =
    r#"{"type":"record","name":"shop.Order","fields":[{"name":"id","type":"long"},{"name":"to","type":"Place"}]}"#;
const PROTO_PLACE: &str = r#"syntax = "proto3"; message Place { string city = 1; }"#;
const PROTO_ORDER: &str =
    r#"syntax = "proto3"; import "place.proto"; message Other {} message Order { int64 id = 1; Place to = 2; }"#;

/// Each is `{"id": 21, "to": {"city": "Ulm"}}`.
const AVRO: &[u8] = b"\x2a\x06Ulm";
const PROTOBUF: &[u8] = b"\x08\x15\x12\x05\x0a\x03Ulm";
const MESSAGE_PACK: &[u8] = b"\x82\xa2id\x15\xa2to\x81\xa4city\xa3Ulm";
const JSON: &str = r#"{"id":21,"to":{"city":"Ulm"}}"#;

fn framed(id: u8, parts: &[&[u8]]) -> Vec<u8> {
    [&[0, 0, 0, 0, id], &parts.concat()[..]].concat()
}

/// `plain` has no registry.
pub fn a_registry_decodes_and_encodes(cluster: &Cluster, plain: &Console) -> Result<()> {
    let avro =
        json!({"id": 1, "schema": AVRO_ORDER, "references": [{"name": "shop.Place", "subject": "a/b", "version": 2}]});
    let references = json!([{"name": "place.proto", "subject": "place", "version": 1}]);
    let registry = MockRegistry::start(vec![
        ("/registry/schemas/ids/1", avro.clone()),
        ("/registry/subjects/mixed-value/versions/latest", avro),
        ("/registry/subjects/a%2Fb/versions/2", json!({"schema": AVRO_PLACE})),
        ("/registry/schemas/ids/2", json!({"schemaType": "PROTOBUF", "schema": PROTO_ORDER, "references": references})),
        ("/registry/subjects/place/versions/1", json!({"schemaType": "PROTOBUF", "schema": PROTO_PLACE})),
        ("/registry/schemas/ids/3", json!({"schemaType": "JSON", "schema": "{}"})),
    ])?;
    let console = Console::start(cluster, &["--schema-registry", &registry.url()])?;
    create(cluster, "mixed", 1)?;
    let records = [
        TestRecord::new("avro", framed(1, &[AVRO])),
        TestRecord::new("protobuf", framed(2, &[b"\x02\x02", PROTOBUF])),
        TestRecord::new("json", framed(3, &[JSON.as_bytes()])),
        TestRecord::new("pack", MESSAGE_PACK),
        TestRecord::new("unknown", framed(9, &[AVRO])),
        TestRecord::new("cut", framed(1, &[&AVRO[..3]])),
    ];
    // The form is used first, because the JSON fits several of the schemas that follow.
    preview(&console, "mixed", &[("value", r#"{"id": "x"}"#), ("value_as", "schema")])?.expect("$.id must be")?;
    console.confirm(&preview(&console, "mixed", &[("key", "avro"), ("value", JSON), ("value_as", "schema")])?, "")?;
    assert_eq!(read(cluster, "mixed", 0)?.last(), records.first());

    write(cluster, "mixed", 0, &records[1..])?;
    let found =
        search(&console, "mixed", &[("from", "oldest"), ("q", "value->'$.to.city' = 'Ulm' and value->'$.id' = 21")])?;
    assert_eq!(keys(found.expect("2 records were not decoded")?), ["avro", "protobuf", "json", "pack"]);
    ensure!(found.rows().iter().all(|row| row[4].starts_with(JSON)), "{found}");
    preview(&console, "mixed", &[("value", JSON), ("value_as", "schema")])?.expect("Give the subject")?;
    let chosen = [("value", JSON), ("value_as", "schema"), ("subject", "mixed-value")];
    console.confirm(&preview(&console, "mixed", &chosen)?, "")?;
    search(&console, "mixed", &[])?.expect("Schema 9 is unavailable")?.expect("cannot be read as Avro")?;
    let record = console.follow(&found, "Open")?;
    assert_eq!(console.follow(record.expect("schema 1")?, "Download decoded")?.body, JSON);
    assert_eq!(registry.requests_of("/registry/schemas/ids/1"), 1);
    search(plain, "mixed", &[("key", "avro")])?.expect("0x00000000012a06556c6d")?.expect("--schema-registry URL")?;

    let anonymous = Console::start(cluster, &["--schema-registry", &registry.url().replace("secret", "wrong-secret")])?;
    let page = search(&anonymous, "mixed", &[("key", "avro")])?;
    ensure!(
        !page.expect("rejects the credentials")?.body.contains("secret") && !anonymous.log_text().contains("secret")
    );
    Ok(())
}

pub fn a_failing_registry_hides_nothing_silently(cluster: &Cluster) -> Result<()> {
    let registry = MockRegistry::start([
        ("/registry/schemas/ids/1", json!({"error_code": 500, "message": "broken"})),
        ("/registry/schemas/ids/2", json!({"error_code": 40301, "message": "broken permissions"})),
    ])?;
    let console = Console::start(cluster, &["--schema-registry", &registry.url()])?;
    // The short keys have eight bytes, as an integer has.
    for (topic, key, id) in [("by-name", "Grace", 1), ("by-id", "u1", 1), ("denied", "u1", 2)] {
        create(cluster, topic, 1)?;
        let stored = framed(id, &[&[2 * key.len() as u8], key.as_bytes()]);
        write(cluster, topic, 0, &[TestRecord::new(stored, "plain")])?;
        let page = search(&console, topic, &[("key", key)])?;
        ensure!(page.expect(&format!("Schema {id} is unavailable"))?.headline().contains("is incomplete"), "{page}");
        ensure!(console.follow(&page, "JSON Lines")?.expect("would be incomplete")?.status == 422);
        let consume = format!("odradek consume {topic} --key {key} --schema-registry {}", registry.url());
        let printed = console.run(&format!("{consume} -b {} 2>&1 || echo failed", cluster.bootstrap()))?;
        ensure!(printed.contains("broken") && printed.contains("failed"), "{printed}");
    }

    let proxy = registry.url().replace("/registry", "/proxy");
    let consume = format!("odradek consume by-id --key u1 --schema-registry {proxy} -b {}", cluster.bootstrap());
    let printed = console.run(&format!("{consume} 2>&1 || echo failed"))?;
    ensure!(printed.contains("has no route") && printed.contains("failed"), "{printed}");

    // One UUID in 512 begins like a schema id.
    create(cluster, "by-uuid", 1)?;
    let uuids = [[0x80; 5], [0, 0, 0, 0, 1], [0x81; 5]].map(|start| [&start[..], &[0xfe; 11]].concat());
    write(cluster, "by-uuid", 0, &uuids.map(|key| TestRecord::new(key, "plain")))?;
    assert_eq!(console.get(&url("/messages/export", &[("topic", "by-uuid"), ("as", "csv")]))?.status, 200);

    create(cluster, "unread", 1)?;
    write(cluster, "unread", 0, &[TestRecord::new("k", framed(1, &[AVRO]))])?;
    let export = |query: &str, format: &str, values: &str| {
        console.get(&url("/messages/export", &[("q", query), ("as", format), ("values", values)]))
    };
    for query in
        ["select value->'id' from unread", "select * from unread", "select key from unread where value->'id' = 21"]
    {
        ensure!(export(query, "csv", "auto")?.expect("Schema 1 is unavailable")?.status == 422, "{query}");
    }
    // These need no schema.
    assert_eq!(export("select key from unread", "jsonl", "auto")?.body, "{\"key\":\"k\"}\n");
    let stored = export("select * from unread", "jsonl", "auto")?;
    ensure!(stored.status == 200 && stored.body.contains(r#""value_encoding":{"format":"raw","cluster":"#), "{stored}");
    assert_eq!(export("select * from unread", "csv", "bytes")?.status, 200);
    Ok(())
}

pub fn files_decode_in_a_read_only_console(cluster: &Cluster) -> Result<()> {
    let dir = cluster.scratch("schemas")?;
    std::fs::write(dir.join("order.proto"), format!("\u{feff}{PROTO_ORDER}\r\n"))?;
    std::fs::write(dir.join("place.proto"), PROTO_PLACE)?;
    std::fs::write(dir.join("place.avsc"), AVRO_PLACE)?;
    let values = format!("filed={}/order.proto#Order", dir.display());
    let keys = format!("filed={}/place.avsc", dir.display());
    let console = Console::start(cluster, &["--schema", &values, "--key-schema", &keys, "--read-only"])?;
    create(cluster, "filed", 1)?;
    write(cluster, "filed", 0, &[TestRecord::new(b"\x08Bonn", PROTOBUF)])?;
    let page = search(&console, "", &[("q", "select key->>'city', value->'id', value->'to'->>'city' from filed")])?;
    assert_eq!(page.rows()[0][..3], ["Bonn", "21", "Ulm"]);
    ensure!(page.link("Produce").is_err() && search(&console, "filed", &[])?.link("Send again").is_err());
    assert_eq!(console.post(&url("/messages/produce", &[("topic", "filed")]), &[("value", "x")])?.status, 403);
    let refusal =
        Console::start(cluster, &["--schema", &values.replace("#Order", "#Oder")]).err().map(|error| error.to_string());
    ensure!(refusal.as_ref().is_some_and(|text| text.contains("its messages are Other, Order")), "{refusal:?}");
    Ok(())
}
