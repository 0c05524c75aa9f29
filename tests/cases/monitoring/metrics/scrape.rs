//! Reads a node's metrics, and finds series by name and labels.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, ensure};
use odradek_tests::cluster::Node;
use odradek_tests::http;
use odradek_tests::wait_for;

use super::LIMIT;

/// Requests the metrics in a media type.
fn get(node: &Node, media_type: &str) -> anyhow::Result<String> {
    let response = http::get(&node.metrics_address()?, "/metrics", &[("accept", media_type)])?;
    let is_of_type = response.header("content-type").is_some_and(|found| found.contains(media_type));
    ensure!(response.status == 200 && is_of_type, "{} {:?}", response.status, response.headers);
    response.text()
}

/// The metrics as OpenMetrics text.
pub(crate) fn scraped(node: &Node) -> anyhow::Result<String> {
    let text = get(node, "application/openmetrics-text")?;
    ensure!(text.ends_with("# EOF\n"), "{text}");
    Ok(text)
}

/// Waits until the series that `selector` matches have this sum.
pub(crate) fn wait_value(node: &Node, selector: &str, expected: f64) -> anyhow::Result<()> {
    wait_values(node, &[(selector, expected)]).map(drop)
}

/// Waits for a scrape that has all these values.
pub(super) fn wait_values(node: &Node, expected: &[(&str, f64)]) -> anyhow::Result<Scrape> {
    wait_for(&format!("the metrics of {}", node.name), LIMIT, || {
        let scrape = Scrape::of(node)?;
        for (selector, expected) in expected {
            let found = scrape.sum(selector)?;
            ensure!(found == *expected, "{selector} is {found}, not {expected}");
        }
        Ok(Some(scrape))
    })
}

pub(crate) struct Sample {
    pub name: String,
    pub labels: BTreeMap<String, String>,
    pub value: f64,
}

/// One scrape in Prometheus' text format, which names the type of every family.
pub(crate) struct Scrape {
    pub text: String,
    pub samples: Vec<Sample>,
}

/// Splits `name{label="value",...}`. The cases use no label values with quotes or commas.
fn parse_series(series: &str) -> (String, BTreeMap<String, String>) {
    let (name, labels) = series.split_once('{').unwrap_or((series, ""));
    let labels = labels.trim_end_matches('}').split(',').filter_map(|label| label.split_once('='));
    (name.to_owned(), labels.map(|(name, value)| (name.to_owned(), value.trim_matches('"').to_owned())).collect())
}

impl Scrape {
    /// Fails if a series occurs twice.
    pub fn of(node: &Node) -> anyhow::Result<Self> {
        let text = get(node, "text/plain")?;
        let mut samples = Vec::new();
        let mut seen = BTreeSet::new();
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let (series, value) = line.rsplit_once(' ').with_context(|| line.to_owned())?;
            ensure!(seen.insert(series), "{series} occurs twice");
            let (name, labels) = parse_series(series);
            samples.push(Sample { name, labels, value: value.parse().with_context(|| line.to_owned())? });
        }
        Ok(Self { text, samples })
    }

    /// The series that match `name{label=value,...}`. As in PromQL, an empty value matches a series without the label.
    pub fn select(&self, selector: &str) -> impl Iterator<Item = &Sample> {
        let (name, wanted) = parse_series(selector);
        self.samples.iter().filter(move |sample| {
            let has = |(label, value): (&String, &String)| sample.labels.get(label).map_or("", String::as_str) == value;
            sample.name == name && wanted.iter().all(has)
        })
    }

    /// Fails if no series matches.
    pub fn sum(&self, selector: &str) -> anyhow::Result<f64> {
        let values = self.select(selector).map(|sample| sample.value);
        values.reduce(|sum, value| sum + value).with_context(|| format!("no {selector}"))
    }

    /// The name and the type of each family.
    pub fn types(&self) -> impl Iterator<Item = (&str, &str)> {
        self.text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '))
    }

    /// The names of the labels that occur with each name of a series.
    pub fn label_names(&self) -> BTreeMap<&str, BTreeSet<&str>> {
        let mut names = BTreeMap::<_, BTreeSet<_>>::new();
        for sample in &self.samples {
            names.entry(sample.name.as_str()).or_default().extend(sample.labels.keys().map(String::as_str));
        }
        names
    }
}
