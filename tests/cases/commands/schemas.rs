//! `odradek schema`, and the registry in `produce`, `consume` and the console. The guide's page has the ordinary way.

mod meaning;
mod migration;

use anyhow::{Result, ensure};
use odradek_tests::console::{Console, url};
use odradek_tests::secure::{Login, Security, password};
use odradek_tests::{Cluster, Spec, ensure_eq};
use serde_json::{Value, json};

use super::records::operator::Operator;
use crate::console::messages::registry::MockRegistry;

const USER: &str = r#"{"type":"record","name":"User","fields":[{"name":"name","type":"string"}]}"#;
const AGED: &str =
    r#"{"type":"record","name":"User","fields":[{"name":"name","type":"string"},{"name":"age","type":"int"}]}"#;
const PLACE: &str = r#"{"type":"record","name":"shop.Place","fields":[{"name":"city","type":"string"}]}"#;
const TRIP: &str = r#"{"type":"record","name":"Trip","fields":[{"name":"to","type":"shop.Place"}]}"#;
const ADA: &str = r#"echo '{"name": "Ada"}' | odradek produce"#;

fn with_files(bootstrap: &str) -> Result<Operator> {
    let operator = Operator::new(bootstrap)?;
    std::fs::create_dir(operator.home().join("shop"))?;
    for (name, text) in [
        ("user.avsc", format!("\u{feff}{USER}\r\n").as_str()),
        ("aged.avsc", AGED),
        ("place.avsc", PLACE),
        ("trip.avsc", TRIP),
        ("shop/money.proto", r#"syntax = "proto3"; message Money { int64 cents = 1; }"#),
        ("shop/bill.proto", r#"syntax = "proto3"; import "shop/money.proto"; message Bill { Money sum = 1; }"#),
    ] {
        std::fs::write(operator.home().join(name), text)?;
    }
    Ok(operator)
}

#[test]
fn schemas_are_registered_checked_used_and_deleted() {
    Spec::new(1, 1).small_internal_topics().with_registry().run(|cluster| {
        let operator = with_files(cluster.bootstrap())?;
        a_file_gets_an_id_only_where_consumers_expect_one(cluster, &operator)?;
        refusals_name_the_field(&operator)?;
        references_are_registered_first(&operator)?;
        the_console_shows_versions_and_references(cluster)?;
        a_permanent_deletion_warns_of_records(&operator)?;
        mistakes_name_their_remedy(cluster, &operator)
    });
}

fn a_file_gets_an_id_only_where_consumers_expect_one(cluster: &Cluster, operator: &Operator) -> Result<()> {
    let registry = cluster.registry_urls();
    for topic in ["users", "plain"] {
        operator.create(topic, 1)?;
    }
    let registered = "version 1 of users-value is registered, with id 1";
    operator.mentions(&format!("{ADA} users --schema user.avsc --schema-registry {registry}"), 0, registered)?;
    operator.ok(&format!("{ADA} users --schema user.avsc"))?;
    operator.prints("odradek consume users -e --value-as hex", "000000000106416461 000000000106416461")?;
    operator.prints("odradek consume users -e -n 1 --decode", r#"{"name":"Ada"}"#)?;
    operator.mentions(&format!("{ADA} users --schema aged.avsc"), 1, "incompatible")?;

    operator.mentions(&format!("{ADA} plain --schema user.avsc"), 0, "the values get no schema id")?;
    for variable in ["SCHEMA_REGISTRY", "ODRADEK_SCHEMA_REGISTRY"] {
        operator.ok(&format!("export {variable}={registry}; {ADA} plain --schema user.avsc"))?;
    }
    let stopped = MockRegistry::start(Vec::<(String, Value)>::new())?.url();
    operator.ok(&format!("export SCHEMA_REGISTRY={stopped}; {ADA} plain --schema user.avsc"))?;
    operator.create("empty", 1)?;
    let unknown = format!("export SCHEMA_REGISTRY={stopped}; {ADA} empty --schema user.avsc");
    operator.mentions(&unknown, 1, "may exist, and its consumers then need schema ids")?;
    operator.prints("odradek consume plain -e --value-as hex", &["06416461"; 4].join(" "))
}

fn refusals_name_the_field(operator: &Operator) -> Result<()> {
    operator.prints("odradek schema check users-value user.avsc", "user.avsc is version 1 of users-value already")?;
    for verb in ["check", "register"] {
        operator.mentions(&format!("odradek schema {verb} users-value aged.avsc"), 1, "  User.age: ")?;
    }
    let verdict: Value =
        serde_json::from_str(&operator.ok("odradek schema check users-value aged.avsc -o json || true")?)?;
    ensure_eq!([&verdict["compatible"], &verdict["findings"][0]["field"]], [&json!(false), &json!("User.age")]);
    operator.mentions("odradek schema diff users-value aged.avsc", 0, r#"+    {"name": "age", "type": "int"}"#)?;
    operator.mentions("odradek schema config users-value --level forward --mode readonly", 0, "FORWARD")?;
    operator.mentions("odradek schema register users-value aged.avsc", 1, "read-only mode")?;
    operator.mentions("odradek schema check users-value aged.avsc", 0, "its mode is READONLY")?;
    operator.ok("odradek schema config users-value --mode default")?;
    operator.prints("odradek schema register users-value aged.avsc -o tsv", "users-value\t2\t2")
}

fn references_are_registered_first(operator: &Operator) -> Result<()> {
    operator.mentions("odradek schema check bills-value shop/bill.proto", 2, "--proto-path")?;
    operator.mentions("odradek schema check bills-value shop/bill.proto -I .", 0, "would be the first version")?;
    operator.prints("odradek schema list -o tsv | cut -f 1", "users-value")?;
    operator.prints(
        "odradek schema register bills-value shop/bill.proto -I . -o tsv | cut -f 1",
        "shop/money.proto bills-value",
    )?;
    operator.mentions("odradek schema diff bills-value shop/bill.proto -I .", 0, "have the same text")?;
    operator.ok("sed -i s/int64/string/ shop/money.proto")?;
    operator.mentions("odradek schema diff bills-value shop/bill.proto -I .", 0, "+  string cents = 1;")?;
    operator.mentions(
        "odradek schema register bills-value shop/bill.proto -I .",
        1,
        "the import shop/money.proto is incompatible",
    )?;
    operator.mentions("odradek schema delete shop/money.proto", 1, "is needed by bills-value version 1")?;

    operator.ok("odradek schema register place place.avsc")?;
    operator.ok("odradek schema register trips-value trip.avsc --reference shop.Place=place")?;
    operator.create("trips", 1)?;
    operator.ok(r#"echo '{"to": {"city": "Ulm"}}' | odradek produce trips --encode"#)?;
    operator.ok("odradek schema delete trips-value && odradek schema delete place")?;
    operator.mentions("odradek schema delete place --permanent --dry-run", 1, "is needed by trips-value version 1")?;
    operator.prints("odradek schema list --deleted -o tsv | cut -f 1", "place trips-value")?;
    operator.prints("odradek consume trips -e --decode", r#"{"to":{"city":"Ulm"}}"#)
}

fn the_console_shows_versions_and_references(cluster: &Cluster) -> Result<()> {
    let hostile = "<script>a/b?c";
    cluster
        .registry(1)
        .register("%3Cscript%3Ea%2Fb%3Fc", r#"{"type":"enum","name":"E","symbols":["A"],"doc":"<script>"}"#)?;
    let console = Console::start(cluster, &[])?;
    let list = console.get("/schemas")?;
    list.expect("4 subjects have schemas")?;
    let page = console.follow(&list, "users-value")?;
    page.expect("is at version 2")?.expect("Version 2 cannot read all data of version 1")?.expect("FORWARD")?;
    ensure!(console.run(&page.command()?)?.contains(r#"{"name": "age", "type": "int"}"#));
    console.follow(&console.follow(&list, "bills-value")?, "shop/money.proto")?.expect("Needed by")?;
    console.get("/schemas?subject=place")?.expect("is soft-deleted")?;
    console.get("/schemas?id=1")?.expect("Version 1 of users-value has a successor")?;
    let page = console.get(&url("/schemas", &[("subject", hostile)]))?;
    ensure!(!page.expect(hostile)?.body.contains("<script>"), "{page}");
    for query in ["subject=none", "subject=users-value&version=9", "id=99"] {
        ensure_eq!(console.get(&format!("/schemas?{query}"))?.status, 404);
    }
    Ok(())
}

fn a_permanent_deletion_warns_of_records(operator: &Operator) -> Result<()> {
    let delete = "odradek schema delete users-value --permanent";
    operator.mentions(&format!("{delete} --version 1"), 1, "users has 2 recent records with id 1")?;
    operator.mentions(&format!("{delete} --dry-run"), 0, "The subject loses its level FORWARD")?;
    if operator.has("script") {
        let mut asking = operator.start_at_terminal(200, delete)?;
        asking.shows("This cannot be undone. Delete? [y/N]")?;
        asking.type_in("n\n")?;
        asking.ends_with(1)?;
    }
    operator.prints(&format!("{delete} --version latest"), "version 2 of users-value is deleted permanently")?;
    operator.mentions(&format!("{delete} --yes"), 0, "subject users-value is deleted permanently")?;
    operator.mentions("odradek schema show --id 1", 4, "has no schema 1")
}

fn mistakes_name_their_remedy(cluster: &Cluster, operator: &Operator) -> Result<()> {
    // A registry that was stopped refuses connections.
    let stopped = MockRegistry::start(Vec::<(String, Value)>::new())?.url();
    for (line, code, words) in [
        ("show bill-value".to_owned(), 4, "did you mean bills-value?"),
        ("show bills-value --version 7".to_owned(), 4, "has no version 7; it has 1"),
        ("show place".to_owned(), 4, "is soft-deleted"),
        ("delete place".to_owned(), 4, "--permanent"),
        ("diff bills-value".to_owned(), 1, "has only one version"),
        ("check other trip.avsc".to_owned(), 1, "trip.avsc: Invalid schema"),
        ("register other absent.avsc".to_owned(), 2, "absent.avsc"),
        ("register user.avsc other".to_owned(), 2, "the subject comes first"),
        ("check other - --type avro <trip.avsc".to_owned(), 1, "Invalid schema"),
        ("config --mode import".to_owned(), 1, "add --force"),
        ("config '' --level none".to_owned(), 2, "it takes a subject"),
        ("list --schema-registry no-scheme".to_owned(), 2, "not a URL"),
        (format!("list --schema-registry {stopped}"), 3, "no schema registry responds"),
        (format!("list --schema-registry {stopped},{}", cluster.registry_urls()), 0, "bills-value"),
    ] {
        operator.mentions(&format!("odradek schema {line}"), code, words)?;
    }
    // The variable belongs to the cluster of BOOTSTRAP.
    let other = format!("SCHEMA_REGISTRY={stopped} BOOTSTRAP=other.invalid:9092");
    operator.mentions(&format!("{other} odradek schema list -b {}", cluster.bootstrap()), 0, "bills-value")?;
    operator.mentions(
        &format!("BOOTSTRAP= SCHEMA_REGISTRY={} odradek schema list", cluster.registry_urls()),
        0,
        "bills-value",
    )
}

#[test]
fn an_import_keeps_ids_and_can_be_repeated() {
    Spec::new(1, 1).small_internal_topics().with_registry().run(|cluster| {
        let operator = with_files(cluster.bootstrap())?;
        let spaced = PLACE.replace(',', ", ");
        let reference = json!([{"name": "shop.Place", "subject": "place", "version": 3}]);
        let source = |id_of_trip: u32, id_of_place: u32| {
            MockRegistry::start([
                ("/registry/subjects", json!(["a-trip", "place"])),
                ("/registry/subjects/a-trip/versions", json!([1])),
                (
                    "/registry/subjects/a-trip/versions/1",
                    json!({"id": id_of_trip, "schema": TRIP, "references": reference}),
                ),
                ("/registry/subjects/place/versions", json!([3])),
                (
                    "/registry/subjects/place/versions/3",
                    json!({"id": id_of_place, "schema": spaced, "references": null}),
                ),
                ("/registry/config", json!({"compatibilityLevel": "FULL", "normalize": true, "alias": "x"})),
                ("/registry/contexts", json!(["."])),
                ("/registry/config/place", json!({"compatibilityLevel": "NONE"})),
                ("/registry/mode/place", json!({"mode": "READONLY"})),
            ])
        };
        operator.ok("odradek schema register tried user.avsc && odradek schema delete tried --permanent --yes")?;
        let retired = source(9, 1)?;
        operator.mentions(&format!("odradek schema import {}", retired.url()), 1, "Nothing is imported")?;
        let old = source(9, 70)?;
        let import = format!("echo {} | odradek schema import -", old.url());
        operator.mentions(&format!("{import} --dry-run"), 0, "not copied: the configs alias")?;
        let registry = cluster.registry(1);
        ensure_eq!(registry.get("/subjects")?, json!([]));
        operator.mentions(&import, 0, "Verified")?;
        // As after a killed import.
        operator.ok("odradek schema config a-trip --mode import --force")?;
        operator.mentions(&import, 0, "level or mode set: 1 subject\n")?;
        ensure_eq!(registry.get("/subjects?deleted=true")?, json!(["a-trip", "place"]));
        ensure_eq!(registry.get("/schemas/ids/70")?["schema"], json!(spaced));
        ensure_eq!(registry.get("/subjects/a-trip/versions/1")?["id"], json!(9));
        operator.prints("odradek schema config place -o tsv | cut -f 2", "place NONE READONLY")?;
        operator.prints("odradek schema config -o tsv | tail -n 2 | cut -f 2", "FULL READWRITE")?;
        ensure_eq!(registry.get("/config")?["normalize"], json!(true));
        ensure_eq!(registry.register("a-trip-key", USER)?, 200_001);

        operator.ok("odradek schema delete a-trip")?;
        operator.mentions(&import, 1, "only in this registry: version 1 of a-trip-key")?;
        operator.mentions(&import, 1, "version 1 of a-trip is soft-deleted only here")?;
        operator.ok("odradek schema delete a-trip --permanent --yes")?;
        operator.mentions(&import, 0, "Verified")?;

        let other = source(200_001, 70)?;
        operator.mentions(
            &format!("odradek schema import {}", other.url()),
            1,
            "id 200001 is version 1 of a-trip there",
        )
    });
}

fn an_import_needs_a_permission_only_to_change(operator: &Operator, admin: &str, alice: &str) -> Result<()> {
    operator.ok(&format!("{admin} topic create bills && {admin} acl grant alice --producer --topic bills"))?;
    let produce = r#"echo '{"sum": {"cents": 5}}' | "#.to_owned() + alice + " produce bills";
    let register = "schema register bills-value shop/bill.proto -I .";
    let advice = "`odradek acl grant alice --operation write --topic shop/money.proto`";
    operator.mentions(&format!("{alice} {register}"), 1, advice)?;
    operator.ok(&format!("{admin} {register}"))?;
    operator.mentions(&format!("{alice} {register}"), 0, "shop/money.proto has this schema already")?;
    operator.ok(&format!("{produce} --encode"))?;
    operator.ok(&format!("{admin} acl grant alice --consumer --topic bills --group g"))?;
    operator.prints(&format!("{alice} consume bills -e --decode"), r#"{"sum":{"cents":5}}"#)?;
    operator.ok("sed -i 's/= 1;/& string unit = 2;/' shop/money.proto && cp shop/bill.proto .")?;
    operator.mentions(&format!("{alice} {register}"), 1, advice)?;
    operator.mentions(&format!("{produce} --schema bill.proto"), 1, advice)
}

#[test]
fn the_login_goes_only_to_the_registry_of_the_cluster() {
    Spec::new(1, 1).small_internal_topics().secured(Security::closed()).with_registry().run(|cluster| {
        let operator = with_files(cluster.bootstrap())?;
        let settings = |user: &str| {
            Ok::<_, anyhow::Error>(cluster.secured().client_properties(&Login::scram(user))?.display().to_string())
        };
        let admin = format!("odradek --command-config {}", settings("admin")?);
        let alice = format!("odradek --command-config {}", settings("alice")?);
        operator.ok(&format!("{admin} schema register salaries-value place.avsc"))?;
        let register = format!("{alice} schema register users-value user.avsc");
        operator.mentions(&register, 1, "`odradek acl grant alice --operation write --topic users`")?;
        operator.ok(&format!("{admin} acl grant alice --operation write --topic users && {register}"))?;
        let own = cluster.registry_urls().replace("http://", "https://");
        operator.prints(&format!("{alice} schema list --schema-registry {own} -o tsv | cut -f 1"), "users-value")?;

        an_import_needs_a_permission_only_to_change(&operator, &admin, &alice)?;

        let foreign = MockRegistry::start(Vec::<(String, Value)>::new())?;
        let anonymous = foreign.url().replace("reader:secret@", "");
        for command in ["list --schema-registry", "import"] {
            operator.mentions(
                &format!("{alice} schema {command} {anonymous}"),
                1,
                "put USER:PASSWORD@ into its URL",
            )?;
        }
        ensure_eq!(foreign.logins(), 0);

        let console = Console::start_at(cluster.bootstrap(), &["--command-config", &settings("admin")?])?;
        let list = console.submit(
            &console.get("/schemas")?,
            "Log in",
            &[("user", "alice"), ("password", &password("alice"))],
        )?;
        ensure!(!list.expect("users-value")?.body.contains("salaries"), "{list}");
        for query in ["subject=salaries-value", "id=1"] {
            let page = console.get(&format!("/schemas?{query}"))?;
            ensure!(page.status >= 400 && !page.body.contains("city"), "{page}");
        }
        Ok(())
    });
}
