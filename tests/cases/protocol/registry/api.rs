//! The routes, parameters and error codes of the HTTP API, as one conversation with an empty registry.

use std::collections::BTreeMap;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use odradek_tests::registry::RegistryClient;
use odradek_tests::{Cluster, apicurio, ensure_eq, http};
use serde_json::{Value, json};

use super::{LIMIT, code_of, one_broker, record};

/// A line is `METHOD PATH [BODY] => ANSWER`. An answer has at least the fields that are given; a number from 400 up is an error code.
/// `$name` is a schema of [`schemas`]. `!` marks the lines on which Apicurio 2.3 answers otherwise.
const COMMON: &str = r#"
    GET /subjects => []
    ! GET /config => {"compatibilityLevel":"BACKWARD"}
    PUT /config {"compatibility":"BACKWARD"} => {"compatibility":"BACKWARD"}
    GET /subjects/users/versions => 40401
    GET /schemas/ids/1 => 40403
    POST /subjects/users/versions {"schema":$first} => {"id":1}
    POST /subjects/users/versions {"schema":$first} => {"id":1}
    ! POST /subjects/users/versions {"schema":$breaking} => 409
    POST /subjects/users/versions {"schema":"{"} => 42201
    POST /compatibility/subjects/users/versions/latest {"schema":$breaking} => {"is_compatible":false}
    POST /compatibility/subjects/users/versions/1 {"schema":$second} => {"is_compatible":true}
    POST /subjects/users/versions {"schema":$second} => {"id":2}
    POST /subjects/copies/versions {"schema":$first} => {"id":1}
    ! GET /subjects => ["copies","users"]
    GET /subjects/users/versions => [1,2]
    GET /subjects/users/versions/latest => {"subject":"users","version":2,"id":2,"schema":$second}
    ! GET /subjects/users/versions/-1 => {"version":2}
    GET /subjects/users/versions/1/schema => {"type":"record","name":"User"}
    GET /subjects/users/versions/3 => 40402
    ! GET /subjects/users/versions/first => 42202
    GET /schemas/ids/1 => {"schema":$first}
    GET /schemas/ids/2/versions => [{"subject":"users","version":2}]
    POST /subjects/users {"schema":$first} => {"subject":"users","version":1,"id":1}
    ! POST /subjects/users {"schema":$breaking} => 40403
    POST /subjects/nobody {"schema":$first} => 40401
    ! GET /config/users => 40408
    ! PUT /config/users {"compatibility":"SIDEWAYS"} => 42203
    PUT /config/users {"compatibility":"FORWARD"} => {"compatibility":"FORWARD"}
    GET /config/users => {"compatibilityLevel":"FORWARD"}
    POST /subjects/users/versions {"schema":$breaking} => {"id":3}
    DELETE /subjects/users/versions/3 => 3
    GET /subjects/users/versions => [1,2]
    ! GET /schemas/ids/3 => {"schema":$breaking}
    DELETE /subjects/copies => [1]
    GET /subjects => ["users"]
"#;

/// Continues [`COMMON`] with what Apicurio 2.3 lacks.
const FURTHER: &str = r#"
    GET /subjects?deleted=true => ["copies","users"]
    GET /subjects?deleted=true&offset=1&limit=1 => ["users"]
    GET /subjects?deleted=true&subjectPrefix=co => ["copies"]
    GET /subjects/users/versions/3?deleted=true => {"id":3}
    GET /schemas?latestOnly=true => [{"subject":"users","version":2}]
    GET /schemas/ids/1/subjects?deleted=true => ["copies","users"]
    GET /schemas/ids/2/schema => {"name":"User"}
    DELETE /subjects/copies => 40404
    DELETE /subjects/users?permanent=true => 40405
    DELETE /subjects/users/versions/3 => 40406
    DELETE /subjects/users/versions/2?permanent=true => 40407
    DELETE /subjects/users/versions/3?permanent=true => 3
    GET /schemas/ids/3 => 40403
    DELETE /config/users => {}
    GET /config/users?defaultToGlobal=true => {"compatibilityLevel":"BACKWARD"}
    POST /subjects/a%2Fb/versions {"schema":"{\"type\":\"string\"}","metadata":null,"ruleSet":null} => {"id":4}
    GET /subjects/a%2Fb/versions/1 => {"subject":"a/b","schema":"\"string\""}
    POST /subjects/a%00b/versions {"schema":$first} => 42208
    POST /subjects/teams/versions {"schema":$team,"references":[{"name":"User","subject":"users","version":9}]} => 42201
    POST /subjects/teams/versions {"schema":$team,"references":[{"name":"User","subject":"users","version":1}]} => {"id":5}
    GET /subjects/users/versions/1/referencedby => [5]
    DELETE /subjects/users => 42206
    GET /mode => {"mode":"READWRITE"}
    GET /mode/users => 40409
    PUT /mode/users {"mode":"SIDEWAYS"} => 42204
    PUT /mode {"mode":"IMPORT"} => 42205
    POST /subjects/moved/versions {"schema":$breaking,"id":70,"version":4} => 42205
    PUT /mode?force=true {"mode":"IMPORT"} => {"mode":"IMPORT"}
    POST /subjects/moved/versions {"schema":"{ \"type\": \"int\" }","id":70,"version":4} => {"id":70}
    POST /subjects/moved/versions {"schema":"{ \"type\": \"int\" }","id":70,"version":4} => {"id":70}
    POST /subjects/moved/versions {"schema":"\"bytes\"","id":70,"version":5} => 42205
    POST /subjects/moved/versions {"schema":"\"bytes\"","id":3,"version":5} => 42205
    GET /schemas/ids/70 => {"schema":"{ \"type\": \"int\" }"}
    PUT /mode {"mode":"READONLY"} => {"mode":"READONLY"}
    DELETE /subjects/moved => 42205
    PUT /mode {"mode":"READWRITE"} => {"mode":"READWRITE"}
    POST /subjects/moved {"schema":"\"int\""} => {"id":70,"version":4}
    POST /subjects/moved/versions {"schema":"\"long\""} => {"id":71,"version":5}
    GET /schemas/ids/1?fetchMaxId=true => {"maxId":71}
    GET /contexts => ["."]
    GET /v1/metadata/version => {"version":"7.9.0"}
    DELETE /config/moved => 40401
    GET /associations/resources/-/orders => 404
"#;

fn schemas() -> [(&'static str, String); 4] {
    let user = |field: &str| format!(r#"{{"type":"record","name":"User","fields":[{field}]}}"#);
    [
        ("$first", record("User", &["a"])),
        ("$second", record("User", &["a", "b"])),
        ("$breaking", user(r#"{"name":"email","type":"string"}"#)),
        ("$team", r#"{"type":"record","name":"Team","fields":[{"name":"lead","type":"User"}]}"#.to_owned()),
    ]
}

fn contains(found: &Value, expected: &Value) -> bool {
    match (found, expected) {
        (Value::Object(found), Value::Object(expected)) => {
            expected.iter().all(|(name, value)| found.get(name).is_some_and(|found| contains(found, value)))
        }
        (Value::Array(found), Value::Array(expected)) => {
            found.len() == expected.len() && found.iter().zip(expected).all(|(found, value)| contains(found, value))
        }
        _ => found == expected,
    }
}

/// Returns the lines whose answers differ, each with the answer.
fn differences(registry: &RegistryClient, script: &str) -> Result<Vec<String>> {
    let mut different = Vec::new();
    for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let filled =
            schemas().iter().fold(line.to_owned(), |line, (name, text)| line.replace(name, &json!(text).to_string()));
        let (request, expected) = filled.trim_start_matches("! ").split_once(" => ").expect("an answer");
        let mut words = request.splitn(3, ' ');
        let [method, path, body] = [(); 3].map(|()| words.next().unwrap_or_default());
        let (status, answer) = registry.call_with_bytes(method, path, body.as_bytes())?;
        let expected: Value = serde_json::from_str(expected)?;
        let is_expected = match expected.as_u64() {
            Some(code @ 400..) => {
                let has_status = code.to_string().starts_with(&status.to_string());
                has_status && answer["error_code"] == code && answer["message"].is_string()
            }
            _ => status == 200 && contains(&answer, &expected),
        };
        if !is_expected {
            different.push(format!("{line}, but {status} {:.300}", answer.to_string()));
        }
    }
    Ok(different)
}

#[test]
fn each_route_answers_as_documented_and_bad_input_is_refused() {
    one_broker().run(|cluster| {
        let registry = cluster.registry(1);
        let different = differences(&registry, &[COMMON, FURTHER].concat())?;
        ensure!(different.is_empty(), "{}", different.join("\n"));
        let scope = registry.get("/v1/metadata/id")?["scope"].take();
        ensure_eq!(scope["clusters"]["kafka-cluster"], json!(cluster.cluster_id));
        headers_tell_browsers_and_old_clients(cluster)?;
        large_requests_take_little_memory(cluster)?;
        bad_input(&registry)
    });
}

fn headers_tell_browsers_and_old_clients(cluster: &Cluster) -> Result<()> {
    let address = cluster.registry_urls().replace("http://", "");
    let register = |more: &[(&str, &str)]| {
        let headers =
            [("host", address.as_str()), ("content-type", "text/plain")].into_iter().chain(more.iter().copied());
        let headers = BTreeMap::from_iter(headers.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let response =
            http::send(&address, "POST", "/subjects/posted/versions", &headers, br#"{"schema":"\"float\""}"#)?;
        anyhow::Ok(serde_json::from_str::<Value>(&response.text()?)?)
    };
    ensure_eq!(register(&[("origin", "https://other.example")])?["error_code"], json!(40301));
    ensure_eq!(code_of(&cluster.registry(1), "GET", "/subjects/posted/versions", Value::Null)?, 40401);
    let status = |method: &str, more: &[(&str, &str)]| {
        let headers = [("host", "foreign.example")].iter().chain(more);
        let headers = BTreeMap::from_iter(headers.map(|(name, value)| ((*name).to_owned(), (*value).to_owned())));
        anyhow::Ok(http::send(&address, method, "/subjects/posted/versions/1", &headers, b"")?.status)
    };
    // A page that has pointed its own name at the registry is refused. Other clients may use any name.
    let page = [("accept-language", "en"), ("origin", "http://foreign.example")];
    ensure_eq!([status("GET", &page[..1])?, status("DELETE", &page)?, status("GET", &[])?], [403, 403, 404]);
    let java = ("user-agent", "Java/1.8.0_402");
    ensure_eq!(register(&[java])?, json!({"id": 72}));
    for headers in [&[java, ("confluent-accept-unknown-properties", "true")][..], &[]] {
        ensure!(register(headers)?["guid"].is_string(), "{headers:?}");
    }
    Ok(())
}

fn large_requests_take_little_memory(cluster: &Cluster) -> Result<()> {
    let status = format!("/proc/{}/status", cluster.broker(1).pid().context("a broker")?);
    let peak = || {
        let text = std::fs::read_to_string(&status)?;
        let kibibytes = text.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next());
        anyhow::Ok(kibibytes.context("VmHWM")?.parse::<usize>()? << 10)
    };
    let before = peak()?;
    let body = format!(r#"{{"schema":"\"int\"","metadata":[{}1]}}"#, r#"{"a":1},"#.repeat(1_000_000));
    let path = "/compatibility/subjects/users/versions";
    let (_, answer) = cluster.registry(1).call_with_bytes("POST", path, body.as_bytes())?;
    ensure_eq!(answer["error_code"], json!(42209));
    let growth = peak()?.saturating_sub(before);
    ensure!(growth <= 4 * body.len(), "the refusal of {} bytes has taken {growth}", body.len());
    Ok(())
}

#[test]
fn large_schemas_wait_for_memory_and_dense_ones_are_refused() {
    one_broker().set_broker(1, "odradek.memory.request.bytes", 16 << 20).run(|cluster| {
        let registry = cluster.registry(1);
        registry.register("first", r#""int""#)?;
        let listed = |item: &str| String::from_iter((20_000..24_000).map(|it| item.replace('@', &it.to_string())));
        let avro = format!(r#"{{"type":"enum","name":"E","symbols":[{}"Z"]}}"#, listed(r#""S@","#));
        let json_schema = format!(r#"{{"properties":{{{}"z":{{}}}}}}"#, listed(r#""p@":{"type":"string"},"#));
        let protobuf = format!("syntax = 'proto3'; message M {{ {} }}", listed("int32 f@ = @;"));
        let numbers = format!(r#"{{"type":"string","x":[{}0]}}"#, "0,".repeat(500_000));
        let register = |language: &str, text: &str| {
            let body = json!({"schemaType": language, "schema": text});
            registry.call("POST", &format!("/subjects/{language}/versions"), body)
        };
        // Each of them needs the whole budget.
        std::thread::scope(|scope| {
            let calls = [("AVRO", &avro), ("JSON", &json_schema), ("PROTOBUF", &protobuf)]
                .map(|(language, text)| scope.spawn(move || register(language, text)));
            for call in calls {
                let (status, answer) = call.join().expect("no panic")?;
                ensure!(status == 200, "{status} {answer}");
            }
            anyhow::Ok(())
        })?;
        for (language, text) in [("AVRO", &numbers), ("JSON", &numbers), ("PROTOBUF", &"enum A{}".repeat(120_000))] {
            let (_, answer) = register(language, text)?;
            ensure_eq!(answer["error_code"], json!(42209), "{language}");
        }
        Ok(())
    });
}

fn bad_input(registry: &RegistryClient) -> Result<()> {
    let path = "/subjects/bad/versions";
    let began = Instant::now();
    let nested = |open: &str, inner: &str, close: &str| [&open.repeat(20_000), inner, &close.repeat(20_000)].concat();
    for (language, text, code) in [
        ("AVRO", nested(r#"{"type":"array","items":"#, r#""int""#, "}"), 42201),
        ("JSON", nested(r#"{"not":"#, "{}", "}"), 42201),
        ("PROTOBUF", nested("message M {", "", "}"), 42201),
        ("AVRO", json!({"type": "int", "doc": "x".repeat(2 << 20)}).to_string(), 42209),
        ("THRIFT", "struct A {}".to_owned(), 42201),
    ] {
        let body = json!({"schemaType": language, "schema": text});
        ensure_eq!(code_of(registry, "POST", path, body)?, code, "{language} {text:.40}");
    }
    ensure!(began.elapsed() < LIMIT, "the refusals took {:?}", began.elapsed());
    let rules = json!({"schema": "\"int\"", "ruleSet": {"domainRules": [{"name": "a", "kind": "CONDITION"}]}});
    for body in ["", "[]", "{", r#"{"schema":7}"#, &rules.to_string()] {
        let (status, answer) = registry.call_with_bytes("POST", path, body.as_bytes())?;
        ensure!([400, 422].contains(&status) && answer["message"].is_string(), "{body}: {status} {answer}");
    }
    ensure_eq!(code_of(registry, "GET", path, Value::Null)?, 40401);
    Ok(())
}

#[test]
#[ignore = "long: servers of other projects"]
fn apicurio_gives_the_same_answers_except_the_marked_ones() -> Result<()> {
    let Some(server) = apicurio::ApicurioServer::start()? else { return Ok(()) };
    let different = differences(&RegistryClient::new(&server.url), COMMON)?;
    let is_as_marked =
        different.iter().all(|line| line.starts_with('!')) && different.len() == COMMON.matches("! ").count();
    ensure!(is_as_marked, "{}", different.join("\n"));
    Ok(())
}
