//! Serializers and clients of schema registries, unmodified, against the brokers' registry.

use std::process::Command;
use std::time::Duration;

use anyhow::ensure;
use odradek_tests::cluster::repository;
use odradek_tests::install::install;
use odradek_tests::process::run_ok;
use odradek_tests::scripts::python;
use odradek_tests::{Spec, go, java};

const TIMEOUT: Duration = Duration::from_secs(240);

/// The program's last argument is the list of URLs. Two brokers, so that one of them forwards changes.
fn is_served(mut program: Command, needs_bootstrap: bool) {
    Spec::new(1, 2).small_internal_topics().with_registry().run(|cluster| {
        program.args(needs_bootstrap.then(|| cluster.bootstrap())).arg(cluster.registry_urls());
        let said = run_ok(program, TIMEOUT)?;
        ensure!(said.lines().any(|line| line == "OK"), "{said}");
        Ok(())
    });
}

#[test]
fn confluents_serializers_for_python_write_to_validated_topics() {
    let Some(program) = python("with_registry.py", &[]) else { return };
    is_served(program, true);
}

#[test]
fn confluents_java_client_finds_its_canonical_forms() {
    let Some(class_path) = java::class_path("java-registry") else { return };
    is_served(java::java(&class_path, "interop.WithRegistry", &[]), false);
}

#[test]
fn franz_go_makes_each_call() {
    let Some(mut program) = go::program().map(Command::new) else { return };
    program.args(["franz-go", "registry"]);
    is_served(program, false);
}

#[test]
#[ignore = "long: further clients and frameworks"]
fn confluents_serializers_for_javascript_are_served() {
    let Some(project) = install("node-registry") else { return };
    let mut program = Command::new("node");
    program.env("NODE_PATH", repository().join("target/interop/node-registry/node_modules"));
    program.arg(project.join("with_registry.js"));
    is_served(program, false);
}
