//! The commands beside other registries: what an import verifies, and answers that must not be taken for "nothing there".

use odradek_tests::wait_for;

use super::*;

const ROW: &str = r#"syntax = "proto3";
message Row {
  int32 id = 1;
  string _id = 2;
  int32 count = 3 [(confluent.field_meta) = { params: [{ key: "connect.type", value: "int16" }] }];
}"#;

fn old_registry(versions: &[(&str, Value)], more: &[(&str, Value)]) -> Result<MockRegistry> {
    let names = Vec::from_iter(versions.iter().map(|(subject, _)| subject));
    let mut responses = vec![("/registry/subjects".to_owned(), json!(names))];
    for (subject, version) in versions.iter().filter(|(_, version)| !version.is_null()) {
        responses.push((format!("/registry/subjects/{subject}/versions"), json!([1])));
        responses.push((format!("/registry/subjects/{subject}/versions/1"), version.clone()));
    }
    responses.extend(more.iter().map(|(path, json)| (format!("/registry{path}"), json.clone())));
    MockRegistry::start(responses)
}

#[test]
fn an_import_verifies_what_producers_will_do() {
    Spec::new(1, 1).small_internal_topics().with_registry().run(|cluster| {
        let operator = with_files(cluster.bootstrap())?;
        let registry = cluster.registry(1);
        let flawed = USER.replace(r#""string""#, r#"["null","int"],"default":"null""#);
        let mut versions = vec![
            (":.dev:users-value", json!({"id": 1, "schema": PLACE})),
            ("users-value", json!({"id": 1, "schema": flawed})),
            ("rows-value", json!({"id": 2, "schemaType": "PROTOBUF", "schema": ROW})),
        ];
        let more = [("/contexts", json!([".", ".dev"])), ("/config/rows-value", json!({"normalize": true}))];
        let import = |versions: &[(&str, Value)], code, words: &[&str]| {
            let old = old_registry(versions, &more)?;
            let said = cluster.cli().run(&format!("schema import {}", old.url()))?;
            words.iter().try_for_each(|words| said.expect(code, words).map(drop))
        };
        let named = "version 1 of users-value: User.name: the default \"null\" is no union";
        import(&versions, 0, &["Verified", "not copied: the subjects in contexts :.dev:users-value", named])?;
        import(&versions, 0, &["Verified"])?;
        ensure_eq!(registry.get("/config/rows-value")?["normalize"], json!(true));
        let next = flawed.replace("}]}", r#"},{"name":"age","type":"int","default":0}]}"#);
        std::fs::write(operator.home().join("next.avsc"), next)?;
        operator.mentions("odradek schema check users-value next.avsc", 0, "has a flaw: User.name")?;
        operator.ok("odradek schema register users-value next.avsc")?;
        let worse = flawed.replace("}]}", r#"},{"name":"size","type":"int","default":null}]}"#);
        std::fs::write(operator.home().join("worse.avsc"), worse)?;
        operator.mentions(
            "odradek schema check users-value worse.avsc",
            1,
            "  User.size: the default null is no int",
        )?;
        operator.mentions("odradek schema check first-value next.avsc", 1, "has an invalid default")?;
        operator.ok("odradek schema register users-value worse.avsc")?;
        operator.create("rows", 1)?;
        operator.ok(r#"echo '{"id": 7, "_id": "a"}' | odradek produce rows --encode"#)?;
        operator.prints("odradek consume rows -e --decode", r#"{"id":7,"_id":"a","count":0}"#)?;

        versions.push(("broken-value", json!({"id": 3, "schema": r#""Undefined""#})));
        import(&versions, 1, &["version 1 of broken-value: Invalid schema", "Not verified"])?;
        ensure_eq!(registry.get("/schemas/ids/3")?["schema"], json!(r#""Undefined""#));
        versions.pop();
        versions.extend([("__GLOBAL", json!({"id": 4, "schema": AGED})), ("hollow", Value::Null)]);
        versions.push(("place", json!({"id": 5, "schema": PLACE})));
        import(&versions, 1, &["this name is reserved", "lists the subject hollow, and shows none"])?;
        ensure_eq!(registry.get("/subjects/place/versions/1")?["id"], json!(5));
        ensure_eq!(registry.call("GET", "/mode/place", Value::Null)?.0, 404);
        Ok(())
    });
}

#[test]
fn an_import_names_the_ids_that_the_source_serves_and_does_not_list() {
    Spec::new(1, 1).small_internal_topics().with_registry().run(|cluster| {
        let hidden = [("/schemas/ids/1001", json!({"schema": PLACE})), ("/schemas/ids/1003", json!({"schema": AGED}))];
        let old = old_registry(&[("users-value", json!({"id": 1002, "schema": USER}))], &hidden)?;
        let import = || cluster.cli().run(&format!("schema import {}", old.url()));
        let said = import()?;
        for words in ["serves id 1001, and lists no version", "serves id 1003", "with 2 differences"] {
            said.expect(1, words)?;
        }
        let registry = cluster.registry(1);
        ensure_eq!(registry.call("PUT", "/mode/retired?force=true", json!({"mode": "IMPORT"}))?.0, 200);
        for (id, schema) in [(1001, PLACE), (1003, AGED)] {
            let body = json!({"id": id, "version": id, "schema": schema});
            ensure_eq!(registry.call("POST", "/subjects/retired/versions", body)?.0, 200);
        }
        import()?.expect(0, "Verified")?;
        Ok(())
    });
}

#[test]
fn an_import_is_not_verified_while_the_source_may_hide_ids() {
    Spec::new(1, 1).small_internal_topics().with_registry().run(|cluster| {
        let import = |more: &[(&str, Value)]| {
            let old = old_registry(&[("users-value", json!({"id": 1, "schema": USER}))], more)?;
            cluster.cli().run(&format!("schema import {}", old.url()))
        };
        let paths = Vec::from_iter((2..=101).map(|id| format!("/schemas/ids/{id}")));
        let no_route = json!({"error_code": 404, "message": "Not Found"});
        let mut generic = Vec::from_iter(paths.iter().map(|path| (path.as_str(), no_route.clone())));
        let said = import(&generic)?;
        for words in ["no clear answer for 100 unlisted ids, such as 2", "Not verified. Repeat the command with"] {
            said.expect(1, words)?;
        }
        ensure_eq!(cluster.registry(1).get("/subjects/users-value/versions/1")?["id"], json!(1));
        generic[5].1 = json!({"schema": PLACE});
        import(&generic)?.expect(1, "serves id 7, and lists no version")?;

        with_hidden_subject(cluster)?;

        let with_context = |versions: Value| {
            let served = ("/schemas/ids/7", json!({"schema": PLACE}));
            import(&[("/contexts", json!([".", ".dev"])), served, ("/schemas/ids/7/versions", versions)])
        };
        with_context(json!([]))?.expect(1, "serves id 7, and lists no version")?;
        with_context(json!([{"subject": ":.dev:place", "version": 1}]))?.expect(0, "Verified")?;
        Ok(())
    });
}

/// A soft-deleted version is listed, and a soft-deleted subject is not.
fn with_hidden_subject(cluster: &odradek_tests::Cluster) -> Result<()> {
    let old = MockRegistry::start([
        ("/registry/subjects", json!(["users-value"])),
        ("/registry/subjects/users-value/versions", json!([1])),
        ("/registry/subjects/users-value/versions?deleted=true", json!([1, 2])),
        ("/registry/subjects/users-value/versions/1", json!({"id": 1, "schema": USER})),
        ("/registry/subjects/users-value/versions/2", json!({"id": 2, "schema": AGED})),
        ("/registry/schemas/ids/3", json!({"schema": PLACE})),
    ])?;
    let said = cluster.cli().run(&format!("schema import {}", old.url()))?;
    ["soft-deleted: 1 version", "serves id 3, and lists no version"]
        .iter()
        .try_for_each(|words| said.expect(1, words).map(drop))
}

#[test]
fn a_missing_route_is_no_missing_schema() {
    Spec::new(1, 1).small_internal_topics().with_registry().run(|cluster| {
        let operator = with_files(cluster.bootstrap())?;
        operator.create("users", 1)?;
        let no_route = json!({"error_code": 404, "message": "Not Found"});
        let checking_versions = |is_compatible: bool| {
            let more = [
                ("/compatibility/subjects/users-value/versions", no_route.clone()),
                ("/compatibility/subjects/users-value/versions/1", json!({"is_compatible": is_compatible})),
                ("/subjects/users-value/versions/1/referencedby", no_route.clone()),
                ("/mode/users-value", no_route.clone()),
            ];
            old_registry(&[("users-value", json!({"id": 1, "version": 1, "schema": USER}))], &more)
        };
        let [refusing, accepting] = [checking_versions(false)?, checking_versions(true)?];
        let at = |command: &str, url: &str| format!("odradek schema {command} --schema-registry {url}");
        operator.mentions(&at("check users-value aged.avsc", &refusing.url()), 1, "  User.age: ")?;
        operator.mentions(&at("check users-value aged.avsc", &accepting.url()), 0, "can follow version 1")?;
        operator.mentions(&at("show users-value --version 1", &refusing.url()), 0, "does not tell which schemas")?;

        for wrong in [refusing.url().replace("/registry", "/wrong"), format!("{}/wrong", cluster.registry_urls())] {
            for command in [
                "check users-value aged.avsc",
                "register users-value aged.avsc",
                "show users-value",
                "show --id 1",
                "diff users-value aged.avsc",
                "list",
                "config",
                "config users-value --level default",
                "config users-value --mode default",
                "delete users-value",
            ] {
                operator.mentions(&at(command, &wrong), 1, "has no route")?;
            }
            operator.mentions(&format!("odradek schema import {wrong}"), 1, "has no route")?;
            operator.mentions(&format!("{ADA} users --encode --schema-registry {wrong}"), 1, "has no route")?;
        }
        Ok(())
    });
}

#[test]
fn dead_letters_are_decoded_and_replayed_with_their_stored_bytes() {
    Spec::new(1, 1).small_internal_topics().with_registry().run(|cluster| {
        let operator = with_files(cluster.bootstrap())?;
        operator.create("users", 1)?;
        operator.ok("odradek topic create dlq.users -c errors.deadletterqueue.group.enable=true")?;
        operator.ok(
            "odradek config set group/g share.auto.offset.reset=earliest errors.deadletterqueue.topic.name=dlq.users",
        )?;
        operator.ok("odradek schema register users-value user.avsc")?;
        operator.ok(r#"printf '{"name": "Ada"}\n{"name": "Bob"}\n' | odradek produce users --encode"#)?;
        operator.ok("odradek consume users --share g -n 2 --ack reject --value-as hex")?;
        let values = "odradek dlq list g --decode -o tsv | cut -f 7";
        wait_for("the dead letters", std::time::Duration::from_secs(60), || {
            operator.prints(values, r#"{"name":"Ada"} {"name":"Bob"}"#).map(Some)
        })?;
        operator.mentions("odradek dlq show g --decode --where name=Bob", 0, r#"{"name":"Bob"}"#)?;
        operator.mentions("odradek dlq list g --schema-registry ''", 1, "2 records were not decoded")?;
        operator.ok("odradek dlq replay g --decode --where name=Ada --execute")?;
        operator.prints("odradek consume users --from 2 -e --value-as hex", "000000000106416461")
    });
}
