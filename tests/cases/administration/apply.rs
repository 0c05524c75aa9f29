//! `odradek cluster apply` and `cluster export`.

mod generated;
mod guards;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use odradek_tests::cluster::{Permit, bin_dir};
use odradek_tests::process::run;
use odradek_tests::secure::{Login, Security};
use odradek_tests::{Spec, ensure_eq};

use crate::backups::backup::OperatorShell;
use crate::protocol::transactions::LIMIT;

const ORDERS: &str =
    "topics:\n- name: shop.orders\n  partitions: 2\n  replication-factor: 1\n  configs:\n    retention.ms: 7d\n";
const ACCESS: &str = "\
acls:
- {principal: carol, operations: [create, alter, alter-configs], topics: shop.*}
- {principal: dave, operations: [alter, describe-configs], cluster: true}
quotas:
- {user: carol, producer_byte_rate: 1MiB/s}
- {ip: 10.0.0.1, connection_creation_rate: 20}
";

#[test]
fn files_change_a_cluster_only_when_nothing_speaks_against_it() {
    Spec::new(1, 2).secured(Security::closed()).run(|cluster| {
        let dir = cluster.scratch("files")?;
        let shell = |user| OperatorShell::logged_in(cluster, &dir, &Login::certificate(user));
        let admin = shell("admin")?;
        let write = |name: &str, text: &str| fs::write(dir.join(name), text);
        fs::create_dir_all(dir.join("all/shop"))?;
        let utf16 = format!("\u{feff}{}", ORDERS.replace('\n', "\r\n"));
        fs::write(dir.join("all/shop/orders.yml"), Vec::from_iter(utf16.encode_utf16().flat_map(u16::to_le_bytes)))?;
        write("all/access.yaml", ACCESS)?;
        write("all/README.md", "Our topics.")?;

        // Only the cluster knows these mistakes.
        write("bad", "topics:\n- {name: wide, partitions: 1, replication-factor: 3}\nquotas:\n- {ip: 10.0.0.2, request_percentage: 1}")?;
        admin.says("cluster apply all bad", 1, &["bad:2: topic wide: ", "bad:4: ", "2 problems; nothing is changed"])?;
        admin.says("cluster apply all --dry-run", 0, &["create topic shop.orders", "Nothing is changed yet"])?;
        admin.says("cluster apply all --check", 1, &["8 differences"])?;
        admin.says("cluster apply all", 0, &["applied 8 changes"])?;
        admin.says("cluster apply all all/access.yaml --check", 0, &["agrees with the files: 1 topic, 5 ACLs, 2 quotas"])?;

        // A team has permissions only on its own topics.
        let carol = shell("carol")?;
        admin.ok(&["topic create hidden -p 1 -r 1", "perf produce shop.orders --records 30 --record-bytes 10"])?;
        write("foreign", "topics:\n- {name: shop.new, partitions: 1, replication-factor: 1}\n- {name: hidden, partitions: 1}")?;
        carol.says("cluster apply foreign", 1, &["foreign:3: ", "1 problem", "--operation describe --topic hidden"])?;
        write("less", &ORDERS.replace("7d", "0").replace("partitions: 2", "partitions: 3"))?;
        carol.says("cluster apply less", 1, &["moves keys", "deletes up to 30 records", "add --yes"])?;
        write("fewer", &ORDERS.replace("partitions: 2", "partitions: 1"))?;
        carol.says("cluster apply fewer --yes", 1, &["fewer:2: ", "cannot be reduced"])?;
        write("copied", &ORDERS.replace("factor: 1", "factor: 2").replace("7d", "30d"))?;
        carol.says("cluster apply copied", 1, &["copied:2: ", "needs ALTER on the cluster"])?;
        carol.says("cluster apply all/shop", 0, &["agrees"])?;
        ensure!(!admin.says("topic list", 0, &[])?.contains("shop.new"));
        admin.says("cluster apply copied", 0, &["applied 2 changes"])?;
        admin.says("cluster apply copied", 0, &["agrees"])?;
        write("bare", "topics: [{name: shop.orders, partitions: 3}]")?;
        admin.says("cluster apply bare --prune configs", 1, &["remove topic shop.orders retention.ms 30d - deletes older"])?;
        admin.says("cluster apply bare --prune configs --yes", 0, &["applied 2 changes"])?;

        // Pruning spares the caller.
        write("carol", "acls: [{principal: carol, operations: [create], topics: shop.*}]")?;
        shell("dave")?.says("cluster apply carol --prune acls --yes", 1, &["would lose ALTER on the cluster"])?;
        write("blind", "acls: [{principal: dave, permission: deny, operations: [describe], cluster: true}]")?;
        shell("dave")?.says("cluster apply blind --yes", 1, &["blind:1: ", "would lose DESCRIBE on the cluster"])?;
        admin.says("cluster apply bare --prune acls --yes", 2, &["the files have none"])?;
        admin.says("cluster apply carol --prune acls", 1, &["takes access", "add --yes"])?;
        admin.says("cluster apply all/access.yaml", 0, &["agrees"])?;

        admin.ok(&["config set topic/hidden segment.bytes=16MiB", "acl deny * --operation read --group g* --host 10.0.0.0/8"])?;
        admin.says("cluster export exported", 0, &["2 topics"])?;
        admin.says("cluster export exported", 1, &["--force"])?;
        admin.says("cluster apply exported --prune configs,acls,quotas", 0, &["agrees with the files: 2 topics, 6 ACLs"])?;
        admin.says("cluster apply carol --prune acls --yes", 0, &["applied 5 changes"])?;
        admin.says("cluster apply exported", 0, &["applied 5 changes"])?;
        for (flags, file) in [("-o json", "chosen"), ("", "named.json")] {
            admin.says(format!("cluster export {file} {flags}").trim_end(), 0, &[])?;
            let json: serde_json::Value = serde_json::from_slice(&fs::read(dir.join(file))?)?;
            ensure_eq!(json["topics"][0]["name"].as_str(), Some("hidden"));
            admin.says(&format!("cluster apply {file} --check --prune configs,acls,quotas"), 0, &["agrees"])?;
        }
        admin.says("cluster export again", 0, &[])?;
        ensure_eq!(fs::read_to_string(dir.join("again"))?, fs::read_to_string(dir.join("exported"))?);

        // The first topic exceeds the quota, and the second one exceeds it again.
        write("slow", "quotas: [{user: carol, controller_mutation_rate: 1}]")?;
        admin.says("cluster apply slow", 0, &["applied 1 change"])?;
        let topics = [("shop.a", 13), ("shop.b", 2), ("shop.orders", 4)];
        let topics = topics.map(|(name, count)| format!("- {{name: {name}, partitions: {count}, replication-factor: 2}}\n"));
        write("many", &format!("topics:\n{}", topics.concat()))?;
        carol.says("cluster apply many --yes", 0, &["applied 3 changes"])?;
        Ok(())
    });
}

/// Runs a line of the shell in `dir`, and returns its output.
fn typed(dir: &Path, line: &str, status: i32) -> anyhow::Result<String> {
    let mut shell = Command::new("sh");
    shell.args(["-c", line]).current_dir(dir).env_clear().env("HOME", dir);
    shell.env("PATH", format!("{}:/usr/bin:/bin", bin_dir().display()));
    let ended = run(shell, LIMIT)?;
    ensure!(ended.status.code() == Some(status), "{line}: {}: {}", ended.status, ended.output);
    Ok(ended.output)
}

#[test]
fn dev_names_the_command_that_confirms_a_risky_file() -> anyhow::Result<()> {
    let _permit = Permit::take();
    let scratch = tempfile::tempdir()?;
    let dir = scratch.path();
    let start = "odradek dev --dir data --apply 'my shop.yaml' -- true";
    let production = format!("{}{ACCESS}", ORDERS.replace("factor: 1", "factor: 3"));
    fs::write(dir.join("my shop.yaml"), &production)?;
    typed(dir, start, 0)?;
    fs::write(dir.join("my shop.yaml"), production.replace("7d", "1d"))?;
    let refusal = typed(dir, start, 1)?;
    typed(dir, refusal.split('`').find(|part| part.starts_with("odradek dev")).context("a remedy")?, 0)?;
    typed(dir, start, 0).map(drop)
}

#[test]
fn dev_applies_acls_with_only_an_authorizer_set() -> anyhow::Result<()> {
    let _permit = Permit::take();
    let scratch = tempfile::tempdir()?;
    fs::write(scratch.path().join("shop.yaml"), format!("{ORDERS}{ACCESS}"))?;
    let authorizer = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    let line = format!("odradek dev --set {authorizer} --apply shop.yaml -- odradek cluster apply shop.yaml --check");
    let output = typed(scratch.path(), &line, 0)?;
    ensure!(output.contains("a super user") && output.contains("1 topic, 5 ACLs"), "{output}");
    Ok(())
}

#[test]
fn dev_refuses_a_topic_flag_that_the_file_contradicts() -> anyhow::Result<()> {
    let _permit = Permit::take();
    let scratch = tempfile::tempdir()?;
    fs::write(scratch.path().join("shop.yaml"), ORDERS)?;
    let start = |count: i32| format!("odradek dev --apply shop.yaml --topic shop.orders:{count} -- true");
    let refusal = typed(scratch.path(), &start(6), 2)?;
    ensure!(refusal.contains("differs from the topic at shop.yaml:2"), "{refusal}");
    typed(scratch.path(), &start(2), 0).map(drop)
}

#[test]
fn dev_ignores_a_pinned_cluster_and_confirms_acls_itself() -> anyhow::Result<()> {
    let _permit = Permit::take();
    let scratch = tempfile::tempdir()?;
    let public = "cluster-id: production\nacls: [{principal: '*', operations: read, topics: news}]";
    fs::write(scratch.path().join("shop.yaml"), public)?;
    let authorizer = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    let check = "odradek acl check anyone --operation read --topic news";
    typed(scratch.path(), &format!("odradek dev --set {authorizer} --apply shop.yaml -- {check}"), 0).map(drop)
}

#[test]
fn a_long_kubectl_list_and_contrived_files_are_read_in_little_memory() -> anyhow::Result<()> {
    let item = |number| {
        let labels = BTreeMap::from_iter((0..20).map(|label| (format!("example.com/label-{label}"), "value")));
        let metadata = serde_json::json!({"name": format!("topic-{number}"), "labels": labels});
        serde_json::json!({"kind": "KafkaTopic", "metadata": metadata, "spec": {"partitions": 1, "replicas": 1}})
    };
    let list = serde_json::json!({"kind": "List", "items": Vec::from_iter((0..10_000).map(item))});
    let exported = |number| format!("- name: t{number}\n  partitions: 1\n  replication-factor: 3\n");
    let many = ["a"; 480_000].join(",");
    let topics = Vec::from_iter((0..10_000).map(|number| format!("t{number}"))).join(",");

    let scratch = tempfile::tempdir()?;
    // The mistake in the second file ends the command before it needs a cluster.
    fs::write(scratch.path().join("last"), "topic:")?;
    let unused = std::net::TcpListener::bind("127.0.0.1:0")?;
    let line = format!("ulimit -d 200000; odradek -b {} cluster apply first last", unused.local_addr()?);
    for text in [
        serde_json::to_string_pretty(&list)?,
        format!("topics:\n{}", String::from_iter((0..80_000).map(exported))),
        format!("x-{}: [{many}]", "k".repeat(1_000)),
        format!("x-a: {}{{a: [{many}]}}{}", "{<<: ".repeat(50), "}".repeat(50)),
        format!("acls: [{{principal: {}, operations: read, topics: [{topics}]}}]", "p".repeat(30_000)),
        format!("acls: [{{principal: p, operations: [{}], topics: [{topics}]}}]", ["read"; 2_000].join(",")),
    ] {
        fs::write(scratch.path().join("first"), text)?;
        let said = typed(scratch.path(), &line, 2)?;
        ensure!(said.contains("last:1: unknown key") && said.contains("1 problem;"), "{said}");
    }
    Ok(())
}
