//! The audit trails of brokers and controllers.

use std::fs;
use std::path::PathBuf;

use odradek_common::config::SaslMechanism;
use odradek_tests::ensure_eq;
use odradek_wire::DescribeClusterRequest;
use serde_json::{Value, json};

use super::*;
use crate::monitoring::metrics::scraped;

const HOSTILE: &str = "x\"}\n{\"event\":\"login\"";

fn trail(node: &Node) -> PathBuf {
    node.dir.join("trail/audit")
}

/// Waits for a line with these fields. Every line has to be JSON.
fn wait_audited(node: &Node, fields: Value) -> anyhow::Result<()> {
    let fields = fields.as_object().context("an object")?;
    wait_for(&format!("{fields:?} in the trail of {}", node.name), LIMIT, || {
        let lines =
            fs::read_to_string(trail(node))?.lines().map(serde_json::from_str).collect::<Result<Vec<Value>, _>>()?;
        Ok(lines.iter().any(|line| fields.iter().all(|(name, value)| line[name] == *value)).then_some(()))
    })
}

#[test]
fn the_trail_has_logins_denials_and_changes_and_its_failure_shows_in_the_status() {
    let prepare = |cluster: &Cluster| {
        for node in cluster.nodes() {
            fs::create_dir(node.dir.join("trail"))?;
            let line = format!("odradek.audit.file={}\n", trail(node).display());
            fs::write(node.config(), fs::read_to_string(node.config())? + &line)?;
        }
        cluster.format()
    };
    let spec = sessions::with_passwords(Spec::new(3, 1)).set("odradek.metrics.listener", "127.0.0.1:0");
    spec.run_prepared(prepare, |cluster| {
        let second = odradek_tests::process::run(cluster.broker(1).command(), LIMIT)?;
        ensure!(!second.status.success(), "{second:?}");
        ensure!(second.output.contains("another running node writes its audit log"), "{second:?}");
        logins(cluster)?;
        changes(cluster)?;
        for node in cluster.nodes() {
            let text = fs::read_to_string(trail(node))?;
            ensure!(!text.contains("-secret") && !text.contains("hunter2"), "{text}");
        }
        lost_lines(cluster)
    });
}

fn logins(cluster: &Cluster) -> anyhow::Result<()> {
    let broker = cluster.broker(1);
    let log_in = |login: &Login| cluster.secured().call(1, login, 0, &DescribeClusterRequest::default());
    for mechanism in [SaslMechanism::Plain, Login::scram("").mechanism.context("SCRAM")?, SaslMechanism::OAuthBearer] {
        let login = Login::sasl_ssl(mechanism, "alice");
        log_in(&login)?;
        ensure!(log_in(&login.with_password("hunter2")).is_err());
        let name = mechanism.name();
        wait_audited(broker, json!({"outcome": "accepted", "mechanism": name, "principal": "User:alice"}))?;
        wait_audited(
            broker,
            json!({"event": "login", "outcome": "refused", "mechanism": name, "listener": "SASL_SSL"}),
        )?;
    }
    log_in(&Login::certificate("bob"))?;
    wait_audited(
        broker,
        json!({"outcome": "accepted", "mechanism": "TLS", "principal": "User:bob", "address": "127.0.0.1"}),
    )?;
    let mut without_certificate = TestCaller::anonymous(cluster, broker);
    without_certificate.address = cluster.secured().address(1, Login::certificate("").protocol).parse()?;
    ensure!(without_certificate.ask_once(ListBrokersRequest::default()).is_err());
    wait_audited(broker, json!({"outcome": "refused", "mechanism": "TLS", "listener": "SSL"}))?;

    let controller = cluster.active_controller()?;
    let by_header = |user, password| TestCaller::anonymous(cluster, controller).with_password(user, password);
    by_header("alice", "alice-secret").ask(ListBrokersRequest::default())?;
    ensure_eq!(
        code_of(by_header("x\"}\n{\"event\"", "hunter2").ask(ListBrokersRequest::default())),
        Code::Unauthenticated
    );
    wait_audited(controller, json!({"outcome": "accepted", "mechanism": "Basic", "principal": "User:alice"}))?;
    wait_audited(controller, json!({"outcome": "refused", "mechanism": "Basic", "user": "x\"}\n{\"event\""}))
}

fn change(protocol: &str, api: &str, subject: &str, outcome: &str) -> Value {
    json!({"event": "change", "protocol": protocol, "api": api, "subjects": [subject], "outcome": outcome})
}

fn changes(cluster: &Cluster) -> anyhow::Result<()> {
    let broker = cluster.broker(1);
    let controller = cluster.active_controller()?;
    let admin = cluster.secured().cli(&Login::scram("admin"))?;
    admin.ok("user create carol --generate")?;
    wait_audited(broker, change("kafka", "AlterUserScramCredentials", "user=carol", "done"))?;
    let mut set = admin.command("config set broker/1");
    let module = SaslMechanism::Plain.login_module();
    set.arg(format!("listener.name.sasl_ssl.plain.sasl.jaas.config={module} required user_a=\"hunter2\";"));
    odradek_tests::process::run_ok(set, LIMIT)?;
    let request = message!(odradek_wire::DeleteGroupsRequest { groups_names: vec![HOSTILE.into()] });
    cluster.secured().call(1, &Login::scram("bob"), 2, &request)?;
    wait_audited(broker, change("kafka", "DeleteGroups", &format!("group={HOSTILE}"), "failed"))?;
    let resource = format!("GROUP:{HOSTILE}");
    wait_audited(
        broker,
        json!({"event": "denial", "principal": "User:bob", "operation": "DELETE", "resource": resource}),
    )?;

    let create = |user, name: &str, validate_only: bool| {
        TestCaller::certified(cluster, controller, user).ask(message!(CreateTopicRequest { name, validate_only }))
    };
    create("admin", "only-tried", true)?;
    create("admin", "orders", false)?;
    ensure_eq!(code_of(create("bob", "of-bob", false)), Code::PermissionDenied);
    let topics = vec![message!(DeleteTopicRequest { name: "missing" })];
    TestCaller::certified(cluster, controller, "admin").ask(message!(BatchDeleteTopicsRequest { topics }))?;
    wait_audited(controller, change("grpc", "CreateTopic", "name=orders", "done"))?;
    wait_audited(controller, json!({"principal": "User:bob", "errors": ["TOPIC_AUTHORIZATION_FAILED"]}))?;
    wait_audited(controller, json!({"event": "denial", "api": "CreateTopic", "resource": "TOPIC:of-bob"}))?;
    wait_audited(controller, change("grpc", "BatchDeleteTopics", "name=missing", "failed"))?;
    ensure!(!fs::read_to_string(trail(controller))?.contains("only-tried"));
    for node in cluster.controllers() {
        for resource in ["user/carol", "broker/1", "topic/orders"] {
            wait_audited(node, json!({"event": "applied", "principal": "User:admin", "resource": resource}))?;
        }
    }
    Ok(())
}

/// The trail of a controller that is not the active one loses its directory.
fn lost_lines(cluster: &Cluster) -> anyhow::Result<()> {
    let active = cluster.active_controller()?.id;
    let standby = cluster.controllers().find(|node| node.id != active).context("a standby")?;
    let admin = cluster.secured().cli(&Login::scram("admin"))?;
    fs::remove_dir_all(standby.dir.join("trail"))?;
    admin.ok("user delete carol")?;
    let finding = format!("controller {}: {}: the audit log cannot be written", standby.id, trail(standby).display());
    wait_for("the finding", LIMIT, || admin.says("status", 1, &finding).map(Some))?;
    let metrics = scraped(standby)?;
    let dropped =
        metrics.lines().find_map(|line| line.strip_prefix("odradek_audit_lines_dropped_total{cause=\"disk\"} "));
    ensure!(dropped.context("the metric")?.parse::<f64>()? >= 2.0, "{dropped:?}");
    fs::create_dir(standby.dir.join("trail"))?;
    wait_audited(standby, json!({"event": "dropped", "cause": "disk"}))?;
    wait_for("the end of the finding", LIMIT, || admin.ok("status").map(Some)).map(drop)
}
