//! Generated searches in the command line and the console, compared with a plain scan of the generated records.
//!
//! The timestamps are out of order, each key is in several partitions, and half of the JSON has escapes.

use anyhow::{Result, ensure};
use odradek_common::rng::{Rng, SplitMix64};
use odradek_tests::console::{Console, url};
use odradek_tests::{Cluster, Spec};
use rdkafka::producer::Producer;

use super::{TestRecord, WAIT_MAX, create, producer, search};

const TOPIC: &str = "mixed";
const PARTITIONS: u64 = 3;
const RECORDS: u64 = 300;
const SEARCHES: usize = 25;
/// 2026-01-31, 00:00 UTC.
const START_MS: i64 = 1_769_817_600_000;
const MINUTE_MS: i64 = 60_000;
/// Each city as it is typed, and as another library writes it.
const CITIES: [(&str, &str); 3] = [("Köln", r"K\u00f6ln"), ("北京", r"\u5317\u4eac"), ("A/B", r"A\/B")];

struct Order {
    id: u64,
    partition: u64,
    timestamp: i64,
    key: String,
    city: &'static str,
}

/// A random choice of conditions, in all three notations, and the orders that meet them.
struct Selection<'a> {
    flags: Vec<String>,
    form: Vec<(&'static str, String)>,
    sql: Vec<String>,
    orders: Vec<&'a Order>,
}

#[test]
fn searches_find_what_a_plain_scan_finds() {
    Spec::new(1, 1).run(|cluster| {
        let console = Console::start(cluster, &[])?;
        let mut rng = SplitMix64::new(1);
        let orders = write_orders(cluster, &mut rng)?;
        for _ in 0..SEARCHES {
            let selection = select(&orders, &mut rng);
            compare_command(cluster, &console, &selection)?;
            compare_console(&console, &selection)?;
        }

        let page = search(&console, "", &[("q", "select offset from mixed order by offset desc limit 500")])?;
        let offsets: Vec<i64> = page.rows().iter().map(|row| row[0].parse()).collect::<Result<_, _>>()?;
        ensure!(offsets.len() == orders.len() && offsets.iter().rev().is_sorted(), "{offsets:?}");
        let shown = search(&console, TOPIC, &[("rows", "500")])?.text();
        ensure!(CITIES.iter().all(|(typed, escaped)| shown.contains(typed) && !shown.contains(escaped)), "{shown}");
        Ok(())
    });
}

fn write_orders(cluster: &Cluster, rng: &mut SplitMix64) -> Result<Vec<Order>> {
    create(cluster, TOPIC, PARTITIONS as i32)?;
    let producer = producer(cluster, &[("batch.num.messages", "7")])?;
    let mut orders = Vec::new();
    for id in 0..RECORDS {
        // One clock in ten is wrong by up to five hours.
        let minute = if rng.below(10) == 0 { rng.below(RECORDS) } else { id };
        let (city, escaped) = CITIES[rng.below(CITIES.len() as u64) as usize];
        let order = Order {
            id,
            partition: rng.below(PARTITIONS),
            timestamp: START_MS + minute as i64 * MINUTE_MS,
            key: format!("k{}", rng.below(4)),
            city,
        };
        let value = format!(r#"{{"id": {id}, "city": "{}"}}"#, if rng.below(2) == 0 { city } else { escaped });
        TestRecord::new(&order.key, value).send(&producer, TOPIC, order.partition as i32, Some(order.timestamp))?;
        orders.push(order);
    }
    producer.flush(WAIT_MAX)?;
    Ok(orders)
}

fn select<'a>(orders: &'a [Order], rng: &mut SplitMix64) -> Selection<'a> {
    let from = START_MS + rng.below(RECORDS) as i64 * MINUTE_MS;
    let until = from + rng.below(RECORDS / 2) as i64 * MINUTE_MS;
    let key = format!("k{}", rng.below(4));
    let city = CITIES[rng.below(CITIES.len() as u64) as usize].0;
    let ids = Vec::from_iter((0..RECORDS).filter(|_| rng.below(2) == 0));
    let list = Vec::from_iter(ids.iter().map(u64::to_string)).join(",");

    let form = vec![("topic", TOPIC.to_owned())];
    let mut selection =
        Selection { flags: vec![], form, sql: vec!["true".to_owned()], orders: orders.iter().collect() };
    let mut maybe = |flag: String, field: (&'static str, String), sql: String, holds: &dyn Fn(&Order) -> bool| {
        if rng.below(2) == 0 {
            selection.flags.push(flag);
            selection.form.extend((field.0 == "at").then(|| ("from", "time".to_owned())));
            selection.form.push(field);
            selection.sql.push(sql);
            selection.orders.retain(|order| holds(order));
        }
    };
    let is_recent = |order: &Order| order.timestamp >= from;
    maybe(format!("--from @{from}"), ("at", from.to_string()), format!("timestamp >= {from}"), &is_recent);
    let is_early = |order: &Order| order.timestamp < until;
    maybe(format!("--until @{until}"), ("until", until.to_string()), format!("timestamp < {until}"), &is_early);
    maybe(format!("--key {key}"), ("key", key.clone()), format!("key = '{key}'"), &|order| order.key == key);
    maybe(format!("--grep {city}"), ("q", city.to_owned()), format!("value like '%{city}%'"), &|order| {
        order.city == city
    });
    let condition = format!("id in ({list})");
    let is_listed = |order: &Order| ids.contains(&order.id);
    maybe(format!("--where '{condition}'"), ("field", condition), format!("value->'id' in ({list})"), &is_listed);
    selection
}

fn compare_command(cluster: &Cluster, console: &Console, selection: &Selection<'_>) -> Result<()> {
    let consume = |more: &str| {
        let flags = selection.flags.join(" ");
        let command =
            format!(r"odradek consume {TOPIC} -b {} {flags} {more} --format '%{{.id}}\n'", cluster.bootstrap());
        anyhow::Ok(console.run(&command)?.lines().map(str::parse).collect::<Result<Vec<u64>, _>>()?)
    };
    assert_eq!(sorted(consume("-e")?), selection.ids(), "{:?}", selection.flags);

    // Each of the newest timestamps stands for the last record that is left in its partition.
    let mut left = selection.orders.clone();
    let mut places = Vec::from_iter(left.iter().map(|order| (order.timestamp, order.partition)));
    places.sort_unstable();
    let mut newest = Vec::new();
    for (_, partition) in places.into_iter().rev().take(5) {
        let last = left.iter().rposition(|order| order.partition == partition).expect("it has a place");
        newest.insert(0, left.remove(last).id);
    }
    assert_eq!(consume("--tail 5")?, newest, "{:?}", selection.flags);
    Ok(())
}

fn compare_console(console: &Console, selection: &Selection<'_>) -> Result<()> {
    let form = Vec::from_iter(selection.form.iter().map(|(name, value)| (*name, value.as_str())));
    let mut found = Vec::new();
    let mut next = Ok(url("/messages", &form));
    while let Ok(path) = next {
        let page = console.get(&format!("{path}&wait=1"))?;
        found.extend(page.rows().iter().map(|row| first_number(&row[4])));
        next = page.link("Older records").or_else(|_| page.link("Newer records"));
    }
    assert_eq!(sorted(found), selection.ids(), "{form:?}");

    let query = format!("select value->'id' from {TOPIC} where {}", selection.sql.join(" and "));
    let export = console.get(&url("/messages/export", &[("q", query.as_str()), ("as", "csv")]))?;
    assert_eq!(sorted(export.body.lines().skip(1).map(first_number).collect()), selection.ids(), "{query}");
    ensure!(export.status == 200, "{export}");
    Ok(())
}

impl Selection<'_> {
    fn ids(&self) -> Vec<u64> {
        self.orders.iter().map(|order| order.id).collect()
    }
}

fn first_number(text: &str) -> u64 {
    text.split(|letter: char| !letter.is_ascii_digit()).find_map(|digits| digits.parse().ok()).expect(text)
}

fn sorted(mut ids: Vec<u64>) -> Vec<u64> {
    ids.sort_unstable();
    ids
}
