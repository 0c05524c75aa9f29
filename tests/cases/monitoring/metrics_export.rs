//! Probes, the controllers' metrics, pushes by OTLP, and client telemetry.

mod collector;
mod probes;
mod pushes;

use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_tests::cluster::Node;
use odradek_tests::{http, wait_for};

const LIMIT: Duration = Duration::from_secs(60);

/// Returns the status and the body of a path at the metrics port that the node has logged last.
fn get(node: &Node, path: &str) -> anyhow::Result<(u16, String)> {
    let response = http::get(&node.metrics_address()?, path, &[])?;
    Ok((response.status, response.text()?))
}

/// Returns the value of the first sample whose line begins with `series`: a name, or a name with its first labels.
fn value(node: &Node, series: &str) -> anyhow::Result<f64> {
    let (_, text) = get(node, "/metrics")?;
    let is_it = |line: &&str| line.strip_prefix(series).is_some_and(|rest| rest.starts_with([' ', '{', ',', '}']));
    let line = text.lines().find(is_it).with_context(|| format!("{} has no {series}", node.name))?;
    Ok(line.rsplit(' ').next().context("a value")?.parse()?)
}

fn wait_value(node: &Node, series: &str, is_expected: impl Fn(f64) -> bool) -> anyhow::Result<()> {
    wait_for(&format!("{series} of {}", node.name), LIMIT, || {
        let found = value(node, series)?;
        ensure!(is_expected(found), "it is {found}");
        Ok(Some(()))
    })
}
