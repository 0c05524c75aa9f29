//! Confluent's Python serializers write the records that the command line and the console decode, and read those that they encode.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use odradek_tests::apicurio::ApicurioServer;
use odradek_tests::cluster::repository;
use odradek_tests::console::{Console, url};
use odradek_tests::process::run_ok;
use odradek_tests::scripts::python;
use odradek_tests::{Cluster, Spec, ensure_eq};
use serde_json::{Map, Value};

use super::registry::MockRegistry;
use super::writing::preview;
use super::{create, search};
use crate::commands::records::operator::Operator;

const TIMEOUT: Duration = Duration::from_secs(240);
const INVOICE: &str = r#"{"total":{"currency_code":"EUR","units":12,"nanos":0},"due":{"year":2026,"month":1,"day":31},"rate":{"value":"Ew==","precision":0,"scale":2}}"#;
/// Each topic with the value that the serializers write.
const VALUES: [(&str, &str); 8] = [
    ("payments", r#"{"paid_by":"Ada"}"#),
    ("invoices", INVOICE),
    ("users", r#"{"name":"Ada"}"#),
    ("rows", r#"{"order_id":7,"größe":"XL"}"#),
    ("notes", r#"{"text":"hi"}"#),
    ("events", r#"{"name":"Eve"}"#),
    ("blobs", "cGFpZA=="),
    ("refunds", r#"{"event":{"@type":"Refunded","cents":5,"tags":{"z":"","a":"Köln"}}}"#),
];

/// The registry serves what the serializers have registered with their client in memory.
#[test]
fn records_of_confluents_serializers_are_decoded_and_encoded() {
    if python("with_schemas.py", &[]).is_none() {
        return;
    }
    Spec::new(1, 1).run(|cluster| {
        let responses: Map<String, Value> = serde_json::from_str(&fill(cluster, "mock://")?)?;
        let registry =
            MockRegistry::start(responses.into_iter().map(|(path, json)| (format!("/registry{path}"), json)))?;
        let operator = Operator::new(cluster.bootstrap())?;
        let console = Console::start(cluster, &["--schema-registry", &registry.url()])?;
        decode(&operator, &console, &registry.url())?;
        exports_are_imported_exactly(&operator, &registry.url())?;
        ids_in_headers(cluster, &operator, &console, &registry.url())?;
        encode(cluster, &operator, &console, &registry.url())?;
        mistakes_are_refused(&operator, &registry.url())?;
        the_console_warns_without_a_registry(cluster)
    });
}

#[test]
#[ignore = "long: servers of other projects"]
fn apicurio_serves_the_schemas() -> Result<()> {
    if python("with_schemas.py", &[]).is_none() {
        return Ok(());
    }
    let Some(server) = ApicurioServer::start()? else { return Ok(()) };
    let registry = &server.url;
    Spec::new(1, 1).run(|cluster| {
        fill(cluster, registry)?;
        let operator = Operator::new(cluster.bootstrap())?;
        let console = Console::start(cluster, &["--schema-registry", registry])?;
        decode(&operator, &console, registry)?;
        encode(cluster, &operator, &console, registry)
    });
    Ok(())
}

fn script(arguments: &[&str]) -> Result<String> {
    run_ok(python("with_schemas.py", arguments).context("it was there before")?, TIMEOUT)
}

fn fill(cluster: &Cluster, registry: &str) -> Result<String> {
    for topic in VALUES.map(|(topic, _)| topic).into_iter().chain(["headed", "headed-payments", "plain"]) {
        create(cluster, topic, 1)?;
    }
    Ok(script(&["write", cluster.bootstrap(), registry])?.lines().last().unwrap_or_default().to_owned())
}

fn decode(operator: &Operator, console: &Console, registry: &str) -> Result<()> {
    let topics = VALUES.map(|(topic, _)| topic).join(" ");
    let consume = format!("odradek consume --schema-registry {registry}");
    operator.prints(&format!("{consume} {topics} -e"), &VALUES.map(|(_, value)| value).join(" "))?;
    operator
        .prints(&format!("{consume} {topics} --where name=Ada --key 42 --format '%t %k %{{.name}}'"), "users 42 Ada")?;
    // The variable alone changes no output.
    let with_variable = format!("ODRADEK_SCHEMA_REGISTRY={registry} odradek consume users -e --format '%K %V'");
    operator.prints(&with_variable, "4 9")?;
    operator.prints(&format!("{with_variable} --decode"), "2 14")?;
    let file = repository().join("tests/interop/python/schemas/shop.proto");
    let with_file = format!("odradek consume payments invoices -e --schema '{}'", file.display());
    operator.prints(&with_file, &format!("{} {INVOICE}", VALUES[0].1))?;
    for (topic, value) in VALUES {
        let page = search(console, topic, &[])?;
        ensure!(page.rows()[0][4].starts_with(value), "{page}");
    }
    for query in ["where key = 42", "where key in (x'0000002a')"] {
        ensure_eq!(super::keys(&search(console, "users", &[("q", query)])?), ["42"]);
    }
    let command = search(console, "users", &[("field", "name=Ada")])?.command()?;
    ensure_eq!(console.run(&format!("{command} --schema-registry {registry}"))?.trim(), VALUES[2].1);
    Ok(())
}

fn exports_are_imported_exactly(operator: &Operator, registry: &str) -> Result<()> {
    let topics = VALUES.map(|(topic, _)| topic).join(" ");
    let flag = format!("--schema-registry {registry}");
    operator.create("imported", 1)?;
    operator
        .ok(&format!("odradek consume {topics} -e {flag} -o json | odradek produce imported --format json {flag}"))?;
    let stored = |topics: &str| operator.ok(&format!("odradek consume {topics} -e --key-as hex --value-as hex -K :"));
    ensure_eq!(stored("imported")?, stored(&topics)?);
    Ok(())
}

fn ids_in_headers(cluster: &Cluster, operator: &Operator, console: &Console, registry: &str) -> Result<()> {
    let consume = format!("odradek consume --schema-registry {registry} -e");
    operator
        .prints(&format!("{consume} headed headed-payments -K :"), r#"b:{"name":"Roberta"} null:{"paid_by":"Bob"}"#)?;
    ensure_eq!(super::keys(&search(console, "headed", &[("field", "name=Roberta")])?), ["b"]);
    // The copy has its ids in front of the data, so it must lose the headers.
    operator
        .ok(&format!("{consume} headed -o json | odradek produce headed --format json --schema-registry {registry}"))?;
    operator.prints(&format!("{consume} headed --from 1 --print headers,key"), "NO_HEADERS\tb")?;
    ensure_eq!(
        script(&["read", cluster.bootstrap(), registry, "headed"])?,
        "[null,{\"name\":\"Roberta\"}]\n".repeat(2)
    );
    Ok(())
}

fn encode(cluster: &Cluster, operator: &Operator, console: &Console, registry: &str) -> Result<()> {
    let produce = format!("odradek produce --schema-registry {registry}");
    operator.ok(&format!(r#"printf '%s\n\n' '7:{{"name": "Cy"}}' | {produce} users -K :"#))?;
    operator.ok(&format!(r#"echo '{{"paid_by": "Cy"}}' | {produce} payments"#))?;
    operator.ok(&format!(r#"echo '{{"order_id": 8}}' | {produce} rows"#))?;
    operator.ok(&format!(r#"echo '{{"text": "Cy"}}' | {produce} notes"#))?;
    operator.ok(&format!(r#"echo '{{"name": "Cy"}}' | {produce} events"#))?;
    operator.ok(&format!("echo c2VudA== | {produce} blobs"))?;
    ensure_eq!(script(&["read", cluster.bootstrap(), registry, "blobs"])?, "[null,\"paid\"]\n[null,\"sent\"]\n");
    operator.mentions(&format!("echo '{{}}' | {produce} notes"), 1, "$.text is missing")?;
    preview(console, "notes", &[("value", "{}")])?.expect("$.text is missing")?;
    // Nothing is chosen in the form.
    console.confirm(&preview(console, "users", &[("key", "8"), ("value", r#"{"name": "Di"}"#)])?, "")?;
    console.confirm(&preview(console, "payments", &[("value", r#"{"paid_by": "Di"}"#)])?, "")?;
    let read = script(&["read", cluster.bootstrap(), registry, "users", "payments", "rows", "notes", "events"])?;
    let expected = [
        r#"[42,{"name":"Ada"}] [7,{"name":"Cy"}] [8,{"name":"Di"}]"#,
        r#"[null,{"paidBy":"Ada"}] [null,{"paidBy":"Cy"}] [null,{"paidBy":"Di"}]"#,
        r#"[null,{"order_id":7,"größe":"XL"}] [null,{"order_id":8,"größe":null}]"#,
        r#"[null,{"text":"hi"}] [null,{"text":"Cy"}] [null,{"name":"Eve"}] [null,{"name":"Cy"}]"#,
    ];
    ensure_eq!(read.trim().replace('\n', " "), expected.join(" "));
    preview(console, "users", &[("value", "{}"), ("value_as", "text")])?.expect("This one is not")?;
    let again = console.follow(&search(console, "payments", &[])?, "Send again")?;
    ensure!(!console.submit(&again, "Preview", &[])?.text().contains("This one is not"));
    console.submit(&again, "Preview", &[("to", "users")])?.expect("This one is not")?;
    ensure!(!preview(console, "plain", &[("value", "text")])?.text().contains("schema"));
    Ok(())
}

fn mistakes_are_refused(operator: &Operator, registry: &str) -> Result<()> {
    let flag = format!("--schema-registry {registry}");
    let locked = flag.replace("secret", "wrong");
    for (line, code, words) in [
        (
            format!(r#"echo '{{"nmae": "x"}}' | odradek produce users {flag}"#),
            1,
            "line 1: the value cannot be encoded: $.nmae",
        ),
        (format!(r#"echo 'x:{{"name": "x"}}' | odradek produce users -K : {flag}"#), 1, "not an integer of 32 bits"),
        (format!("echo '{{}}' | odradek produce plain {flag}"), 1, "no schema is known for plain-value"),
        (format!("echo '{{}}' | odradek produce payments {flag} --message Oder"), 1, "its messages are Order, Invoice"),
        (format!("echo '{{}}' | odradek produce users {locked}"), 1, "rejects the credentials"),
        ("echo '{}' | odradek produce users --encode".to_owned(), 1, "no --schema-registry is given"),
        (format!("odradek consume users -e {locked}"), 1, "the schema registry is unavailable"),
        ("odradek consume users -e --decode >/dev/null".to_owned(), 1, "3 records were not decoded"),
        ("odradek consume users -e --schema absent.avsc".to_owned(), 2, "--schema absent.avsc"),
    ] {
        operator.mentions(&line, code, words)?;
    }
    operator.mentions(
        "odradek produce typo --schema absent.avsc </dev/null || odradek consume typo -e",
        4,
        "no topic typo",
    )?;
    operator.prints("odradek consume users plain --count", "3")
}

fn the_console_warns_without_a_registry(cluster: &Cluster) -> Result<()> {
    let console = Console::start(cluster, &[])?;
    console.get(&url("/messages/produce", &[("topic", "rows")]))?.expect("would stop their consumers")?;
    preview(&console, "rows", &[("value", "{}")])?.expect("would stop their consumers")?;
    Ok(())
}
