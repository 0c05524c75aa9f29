//! Compares `docs/METRICS.md` with the scrapes of real nodes: names, types and labels, in both directions.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use odradek_tests::cluster::{Node, repository};

use super::scrape::Scrape;

/// The type and the labels of each family.
type Families = BTreeMap<String, (String, BTreeSet<String>)>;

/// `a_{b,c}` stands for `a_b` and `a_c`.
fn alternatives(name: &str) -> Vec<String> {
    let parts: Vec<_> = name.split(['{', '}']).collect();
    let [start, choices, end] = parts[..] else { return vec![name.to_owned()] };
    choices.split(',').map(|choice| format!("{start}{choice}{end}")).collect()
}

/// The families in the tables below these headings of the second level.
fn documented(page: &str, headings: &[&str]) -> Families {
    let sections = page.split("\n## ").filter(|section| headings.iter().any(|heading| section.starts_with(heading)));
    let mut families = Families::new();
    let mut prefix = "";
    for line in sections.flat_map(str::lines).filter(|line| line.starts_with("| `")) {
        let cells: Vec<_> = line.split('|').map(|cell| cell.trim().trim_matches('`')).collect();
        let [_, name, kind, labels, ..] = cells[..] else { continue };
        // The head of a table names the prefix of its rows.
        if kind == "type" {
            prefix = name.trim_end_matches('…');
            continue;
        }
        let mut add = |name: String, kind: &str, more: &str| {
            let labels = labels.split(", ").chain([more]).filter(|label| !label.is_empty()).map(str::to_owned);
            families.insert(name, (kind.to_owned(), labels.collect()));
        };
        for name in alternatives(&format!("{prefix}{name}")) {
            match kind {
                "timer" => add(format!("{}_seconds", name.strip_suffix("ms").unwrap_or(&name)), "histogram", ""),
                "sizes" => add(format!("{name}_sum"), "counter", ""),
                _ => {
                    add(name, kind, "");
                    continue;
                }
            }
            add(format!("{name}_count"), "counter", "");
            add(name, "gauge", "quantile");
        }
    }
    families
}

fn exposed(scrapes: &[Scrape]) -> Families {
    let mut families = Families::new();
    for scrape in scrapes {
        let labels = scrape.label_names();
        for (name, kind) in scrape.types() {
            let series = if kind == "histogram" { format!("{name}_sum") } else { name.to_owned() };
            let family = families.entry(name.to_owned()).or_insert_with(|| (kind.to_owned(), BTreeSet::new()));
            family.1.extend(labels.get(series.as_str()).into_iter().flatten().map(|label| (*label).to_owned()));
        }
    }
    families
}

pub(super) fn check(brokers: &[Scrape], controllers: &[Scrape]) -> anyhow::Result<()> {
    let page = std::fs::read_to_string(repository().join("docs/METRICS.md"))?;
    let mut problems = Vec::new();
    let of_brokers = &["Brokers", "Schema registry", "All nodes"][..];
    for (headings, scrapes) in [(of_brokers, brokers), (&["Controllers", "All nodes"], controllers)] {
        let heading = headings[0];
        let documented = documented(&page, headings);
        let exposed = exposed(scrapes);
        for name in documented.keys().chain(exposed.keys()).collect::<BTreeSet<_>>() {
            let on_page = documented.get(name);
            let in_scrape = exposed.get(name);
            if on_page != in_scrape {
                problems.push(format!("{heading}: {name} is {on_page:?} on the page, and {in_scrape:?} in a scrape"));
            }
        }
    }
    ensure!(problems.is_empty(), "docs/METRICS.md differs from the nodes:\n{}", problems.join("\n"));
    Ok(())
}

/// Each family of a broker with secured listeners and quotas is on the page. Such a broker may have done little other work.
pub(crate) fn check_secured(broker: &Node) -> anyhow::Result<()> {
    let page = std::fs::read_to_string(repository().join("docs/METRICS.md"))?;
    let common = documented(&page, &["Brokers", "All nodes"]);
    let security = documented(&page, &["Security"]);
    let mut exposed = exposed(&[Scrape::of(broker)?]);
    exposed.retain(|name, _| !common.contains_key(name));
    let undocumented: Vec<_> = exposed.iter().filter(|(name, family)| security.get(*name) != Some(family)).collect();
    ensure!(!exposed.is_empty() && undocumented.is_empty(), "docs/METRICS.md lacks {undocumented:?}");
    Ok(())
}
