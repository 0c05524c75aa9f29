//! `deploy/monitoring`: the tests of the alert rules pass, and every expression parses and selects series that nodes expose.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_tests::cluster::repository;
use odradek_tests::process::run_ok;
use odradek_tests::{ensure_eq, install};
use serde_json::{Value, json};

use super::scrape::Scrape;

const LIMIT: Duration = Duration::from_secs(300);
/// The exit code of `promtool check metrics` for text that parses, and has names that it dislikes, such as Kafka's.
const LINT_ONLY: i32 = 3;
const OF_STORE: [&str; 2] = ["odradek_remote_upload_wait_seconds", "odradek_remote_backup_age_seconds"];
/// The labels that Prometheus adds, with `prometheus.yml`.
const TARGET_LABELS: [&str; 3] = ["job", "instance", "role"];

fn folder() -> PathBuf {
    repository().join("deploy/monitoring")
}

fn promtool(tool: &Path, arguments: &[&str]) -> anyhow::Result<()> {
    let mut command = Command::new(tool);
    command.args(arguments).current_dir(folder());
    run_ok(command, LIMIT).map(drop)
}

/// The text of each rule, from its name on.
fn alerts() -> anyhow::Result<Vec<String>> {
    Ok(fs::read_to_string(folder().join("alerts.yml"))?.split("- alert: ").skip(1).map(str::to_owned).collect())
}

/// The expressions of all rules, panels and variables.
fn expressions() -> anyhow::Result<Vec<String>> {
    let mut found = Vec::new();
    for alert in alerts()? {
        let expression = alert.split_once("expr:").and_then(|(_, rest)| rest.split_once("  for:"));
        found.push(expression.with_context(|| format!("no expr before for: {alert}"))?.0.replacen(">-", "", 1));
    }
    for file in fs::read_dir(folder().join("dashboards"))? {
        let path = file?.path();
        let dashboard: Value = serde_json::from_str(&fs::read_to_string(&path)?)?;
        for panel in dashboard["panels"].as_array().context("panels")? {
            ensure!(panel["datasource"]["uid"] == "${datasource}", "{}: {}", path.display(), panel["title"]);
            for target in panel["targets"].as_array().context("targets")? {
                found.push(target["expr"].as_str().context("expr")?.replace("$__rate_interval", "5m"));
            }
        }
        let variables = dashboard["templating"]["list"].as_array().context("variables")?.iter();
        let queries = variables.filter_map(|variable| variable["query"].as_str()?.strip_prefix("label_values("));
        found.extend(queries.filter_map(|query| Some(query.rsplit_once(',')?.0.to_owned())));
    }
    Ok(found)
}

/// The metrics in an expression, each with the labels that it is selected by. Metrics and functions have an underscore.
fn selectors(expression: &str) -> Vec<(String, Vec<String>)> {
    let unquoted: String = expression.split('"').step_by(2).collect();
    let is_name = |character: char| character.is_ascii_alphanumeric() || character == '_';
    let mut found = Vec::new();
    let mut rest = unquoted.as_str();
    while let Some(start) = rest.find(is_name) {
        let (name, after) = rest[start..].split_at(rest[start..].find(|c| !is_name(c)).unwrap_or(rest.len() - start));
        let (labels, after) = after.strip_prefix('{').and_then(|inside| inside.split_once('}')).unwrap_or(("", after));
        if name.contains('_') && !after.starts_with('(') {
            let labels = labels.split(|c| !is_name(c)).filter(|label| !label.is_empty());
            found.push((name.to_owned(), labels.map(str::to_owned).collect()));
        }
        rest = after;
    }
    found
}

pub(super) fn check(scrapes: &[&Scrape]) -> anyhow::Result<()> {
    let mut exposed = BTreeMap::<_, BTreeSet<_>>::new();
    for (name, labels) in scrapes.iter().flat_map(|scrape| scrape.label_names()) {
        exposed.entry(name).or_default().extend(labels.into_iter().chain(TARGET_LABELS));
    }
    for expression in expressions()? {
        // Prometheus itself provides `up`, which has no underscore.
        // These nodes have no store. The cases of tiered storage find both of its metrics.
        for (name, labels) in selectors(&expression).into_iter().filter(|(name, _)| !OF_STORE.contains(&name.as_str()))
        {
            let known = exposed.get(name.as_str()).with_context(|| format!("no node has {name}: {expression}"))?;
            ensure!(labels.iter().all(|label| known.contains(label.as_str())), "{name} has {known:?}: {expression}");
        }
    }
    Ok(())
}

pub(super) fn check_syntax(tool: &Path, scrapes: &[Scrape], scratch: &Path) -> anyhow::Result<()> {
    for scrape in scrapes {
        let path = scratch.join("scrape");
        fs::write(&path, &scrape.text)?;
        let checked = Command::new(tool).args(["check", "metrics"]).stdin(fs::File::open(&path)?).output()?;
        let output = String::from_utf8_lossy(&checked.stderr);
        ensure!(matches!(checked.status.code(), Some(0 | LINT_ONLY)), "a scrape does not parse: {output}");
    }
    Ok(())
}

#[test]
fn each_alert_has_a_remedy_and_a_test() -> anyhow::Result<()> {
    let tests = fs::read_to_string(folder().join("alerts_test.yml"))?;
    for alert in alerts()? {
        let name = alert.lines().next().unwrap_or_default();
        ensure!(alert.contains("summary:") && alert.contains("action:"), "{name} does not say what to do");
        let test = tests.split("- name: ").find(|test| test.lines().next() == Some(name));
        let test = test.with_context(|| format!("{name} has no test"))?;
        let parts = [&format!("alertname=\"{name}\""), "job=\"odradek-sick\"", "job=\"odradek-well\""];
        ensure!(parts.iter().all(|part| test.contains(part)), "the test of {name} lacks one of {parts:?}");
    }
    Ok(())
}

#[test]
fn each_alert_fires_only_when_it_should() -> anyhow::Result<()> {
    let Some(tool) = install::tool("promtool") else { return Ok(()) };
    promtool(&tool, &["test", "rules", "alerts_test.yml"])?;
    promtool(&tool, &["check", "config", "prometheus.yml"])
}

#[test]
fn every_expression_parses() -> anyhow::Result<()> {
    let found = selectors(r#"sum by (le) (label_replace(a_b{c="d_e}", f!~"g"}[5m])) / h_i"#);
    ensure_eq!(found, [("a_b".to_owned(), vec!["c".to_owned(), "f".to_owned()]), ("h_i".to_owned(), Vec::new())]);
    let Some(tool) = install::tool("promtool") else { return Ok(()) };
    // JSON is YAML, and promtool parses the expressions of recording rules.
    let rules = expressions()?.into_iter().enumerate();
    let rules: Vec<_> = rules.map(|(index, expr)| json!({ "record": format!("rule{index}"), "expr": expr })).collect();
    let file = tempfile::NamedTempFile::new()?;
    fs::write(&file, json!({ "groups": [{ "name": "all", "rules": rules }] }).to_string())?;
    promtool(&tool, &["check", "rules", &file.path().to_string_lossy()])
}
