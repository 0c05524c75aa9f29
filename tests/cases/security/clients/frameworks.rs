//! Spring, Kafka Streams and Flink on a cluster that denies by default, each with the smallest set of ACLs that the guide lists.
//!
//! The application is a user of its own; `admin` creates its topics and checks its results. A set is sufficient if the application
//! succeeds without a denial. A long run also shows that each ACL is necessary.

use std::fs;
use std::process::Command;

use anyhow::{Context, ensure};
use odradek_common::config::SecurityProtocol;
use odradek_common::security::Operation::{Create, Delete, Read, Write};
use odradek_common::security::ResourceKind::{Group, Topic, TransactionalId};
use odradek_tests::process::{Process, run_ok};
use odradek_tests::secure::Login;
use odradek_tests::{Cluster, java, wait_for};

use super::{Grant, LIMIT, closed_cluster, grant};

/// Reads orders and receipts in groups, and writes both.
const SPRING: &[Grant] = &[(Read, Topic, "spring-"), (Write, Topic, "spring-"), (Read, Group, "spring-clerks-")];

/// As Spring. The source joins no group, but commits its offsets to one.
/// WRITE has two ACLs, because Flink without any retries InitProducerId for minutes, which names no topic.
const FLINK: &[Grant] = &[
    (Read, Topic, "flink-"),
    (Write, Topic, "flink-orders-"),
    (Write, Topic, "flink-receipts-"),
    (Read, Group, "flink-clerks-"),
];

/// Counts from `lines` to `counts` exactly once, with the `application.id` `word-count`.
const STREAMS: &[Grant] = &[
    (Read, Topic, "lines"),
    (Write, Topic, "counts"),
    (Read, Group, "word-count"),
    (Create, Topic, "word-count-"),
    (Read, Topic, "word-count-"),
    (Write, Topic, "word-count-"),
    (Delete, Topic, "word-count-"),
    (Write, TransactionalId, "word-count-"),
];

/// The application, with the login of `alice`.
fn application(cluster: &Cluster, framework: &str) -> anyhow::Result<Command> {
    let secured = cluster.secured();
    let own = secured.client_properties(&Login::scram("alice"))?;
    let admin = secured.client_properties(&Login::scram("admin"))?;
    if framework == "streams" {
        let mut command = java::java(&java::class_path(framework).context("installed")?, "interop.Main", &["secured"]);
        command.args([own, admin, cluster.scratch("state")?]);
        return Ok(command);
    }
    let mut command = java::example(framework).context("installed")?;
    command.args([
        "--bootstrap-server",
        &secured.bootstrap(SecurityProtocol::SaslSsl),
        "--records",
        "200",
        "--seconds",
        "0",
    ]);
    command.arg("--command-config").arg(own).arg("--admin-config").arg(admin);
    Ok(command)
}

fn denials(cluster: &Cluster) -> Vec<String> {
    let logs: String = cluster.nodes().iter().map(|node| node.log_text()).collect();
    logs.lines().filter(|line| line.contains("acl.denied")).map(str::to_owned).collect()
}

fn check(framework: &str, grants: &[Grant]) {
    if java::class_path(framework).is_none() {
        return;
    }
    closed_cluster().run(|cluster| {
        grant(cluster, "alice", grants)?;
        let printed = run_ok(application(cluster, framework)?, LIMIT).with_context(|| denials(cluster).join("\n"))?;
        ensure!(printed.lines().any(|line| line == "OK"), "{printed}");
        ensure!(denials(cluster).is_empty(), "{:#?}", denials(cluster));
        Ok(())
    });
}

fn check_that_each_is_necessary(framework: &str, grants: &[Grant]) {
    if java::class_path(framework).is_none() {
        return;
    }
    for missing in grants {
        closed_cluster().run(|cluster| {
            grant(cluster, "alice", &grants.iter().filter(|grant| *grant != missing).copied().collect::<Vec<_>>())?;
            let log = cluster.scratch("application")?.join("log");
            let mut application = Process::start(application(cluster, framework)?, &log)?;
            let (_, kind, name) = missing;
            let denied = wait_for(&format!("a denial without {missing:?}"), LIMIT, || {
                // A producer without any WRITE fails at InitProducerId, which names no topic.
                let has_failed = application.exited().is_some_and(|status| !status.success());
                let is_denied = denials(cluster).iter().any(|line| line.contains(&format!("{kind}:{name}")));
                Ok((has_failed || is_denied).then_some(()))
            });
            denied.with_context(|| fs::read_to_string(&log).unwrap_or_default())
        });
    }
}

#[test]
#[ignore = "long: further clients and frameworks"]
fn spring_needs_only_its_topics_and_groups() {
    check("spring", SPRING);
    check_that_each_is_necessary("spring", SPRING);
}

#[test]
#[ignore = "long: further clients and frameworks"]
fn kafka_streams_needs_only_its_topics_and_the_prefix_of_its_id() {
    check("streams", STREAMS);
}

#[test]
#[ignore = "long: further clients and frameworks"]
fn kafka_streams_needs_each_of_its_acls() {
    check_that_each_is_necessary("streams", STREAMS);
}

#[test]
#[ignore = "long: further clients and frameworks"]
fn flink_needs_only_its_topics_and_groups() {
    check("flink", FLINK);
    check_that_each_is_necessary("flink", FLINK);
}
