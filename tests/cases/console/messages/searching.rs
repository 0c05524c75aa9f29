//! Ranges, filters, SQL, exports, the live tail and the budgets, on a topic of 120 orders in three partitions.

use std::io::BufRead;

use anyhow::{Context, Result, ensure};
use odradek_tests::console::{Console, url};
use odradek_tests::{Cluster, real, wait_for};
use rdkafka::producer::Producer;

use super::{TestRecord, WAIT_MAX, create, keys, producer, read, search, write};

type FormFields<'a> = &'a [(&'a str, &'a str)];

const ORDERS: i64 = 120;
/// 2026-01-30, 23:00 UTC. Order N is N minutes younger, so the first 60 are from the 30th.
const START_MS: i64 = 1_769_814_000_000;

fn order(number: i64) -> TestRecord {
    let city = if number % 10 == 0 { "Köln" } else { "北京" };
    let value = format!(r#"{{"id":90071992547409{number:03},"city":"{city}","total":{number}.50}}"#);
    TestRecord::new(format!("k{number}"), value).header("source", if number % 40 == 0 { "web" } else { "app" })
}

fn named(numbers: impl IntoIterator<Item = i64>) -> Vec<String> {
    numbers.into_iter().map(|number| format!("k{number}")).collect()
}

/// Order N is in partition N % 3. One partition is compressed, and batches are small.
pub fn write_orders(cluster: &Cluster) -> Result<()> {
    create(cluster, "orders", 3)?;
    for (codec, partitions) in [("none", 0..2), ("zstd", 2..3)] {
        let producer = producer(cluster, &[("compression.type", codec), ("batch.num.messages", "7")])?;
        for number in (0..ORDERS).filter(|number| partitions.contains(&(number % 3))) {
            order(number).send(&producer, "orders", number as i32 % 3, Some(START_MS + number * 60_000))?;
        }
        producer.flush(WAIT_MAX)?;
    }
    Ok(())
}

pub fn pages_start_anywhere_and_lose_nothing(console: &Console) -> Result<()> {
    for (from, link, mut expected) in
        [("newest", "Older records", named((0..ORDERS).rev())), ("oldest", "Newer records", named(0..ORDERS))]
    {
        let mut page = search(console, "orders", &[("from", from)])?;
        for _ in 0..2 {
            assert_eq!(keys(&page), expected.drain(..50).collect::<Vec<_>>());
            page = console.get(&format!("{}&wait=1", page.link(link)?))?;
        }
        assert_eq!((keys(&page), page.link(link).ok()), (expected, None));
    }
    let page = search(console, "orders", &[("from", "offset"), ("at", "38"), ("partition", "0,2")])?;
    assert_eq!(keys(&page), named([114, 116, 117, 119]));
    let window = [("from", "time"), ("at", "2026-01-31T00:00:00Z"), ("until", "2026-01-31T00:04:00Z")];
    assert_eq!(keys(&search(console, "orders", &window)?), named(60..64));
    // The form reaches the same page as its address.
    let found = console.submit(&console.get("/messages")?, "Search", &[("topic", "orders"), ("key", "k7")])?;
    let found = console.get(&format!("{}&wait=1", found.path))?;
    assert_eq!((found.headline(), keys(&found)), ("1 record of orders matches".to_owned(), named([7])));
    Ok(())
}

pub fn filters_and_queries_select_what_their_commands_select(console: &Console) -> Result<()> {
    let query = "select * from orders where value->'$.total' > 100 and partition = 1 and offset between 30 and 35";
    let cases: [(FormFields<'_>, &[i64]); 9] = [
        (&[("q", "KÖLN"), ("rows", "3")], &[110, 100, 90]),
        (&[("q", "KÖLN"), ("match", "exact")], &[]),
        (&[("q", r#"total":1[01]9\."#), ("match", "regex")], &[119, 109]),
        (&[("key", "k11")], &[11]),
        (&[("header", "source=web"), ("from", "oldest")], &[0, 40, 80]),
        (&[("field", "id=90071992547409001")], &[1]),
        (&[("from", "offset"), ("at", "39"), ("partition", "1-2")], &[118, 119]),
        (&[("q", query)], &[106, 103, 100]),
        (&[("q", "where headers['source'] = 'web' and timestamp >= '2026-01-31'")], &[80]),
    ];
    for (parameters, numbers) in cases {
        let page = search(console, "orders", parameters)?;
        let mut expected = named(numbers.iter().copied());
        ensure!(keys(&page) == expected && !page.text().contains("may select other"), "{page}");
        let printed = console.run(&format!("{} --print key 2>/dev/null", page.command()?))?;
        let mut printed: Vec<&str> = printed.lines().collect();
        printed.sort_unstable();
        expected.sort_unstable();
        assert_eq!(printed, expected, "{}", page.command()?);
    }
    let query =
        "select key, value->'$.city' from orders where `partition` in (0,1) and timestamp > '2026-01-31' limit 10";
    let page = search(console, "", &[("q", query), ("from", "oldest")])?;
    let rows: Vec<String> = page.rows().iter().map(|row| row[..2].join(" ")).collect();
    ensure!(rows.len() == 10 && rows[0] == "k61 \"北京\"" && rows[6] == "k70 \"Köln\"", "{page}");
    let count = search(console, "", &[("q", "select count(*) from orders where value like '%Köln%'")])?;
    assert_eq!(count.expect("may select other records")?.headline(), "12 records of orders match");
    Ok(())
}

pub fn a_link_keeps_its_time_zone(console: &Console) -> Result<()> {
    // The visitor's own zone is UTC, and Berlin is an hour ahead.
    let query = "where timestamp >= '2026-01-31 01:00' and timestamp < '2026-01-31 01:04'";
    let form = [("from", "time"), ("at", "2026-01-31 01:00"), ("until", "2026-01-31 01:04")];
    for fields in [&form[..], &[("q", query), ("from", "oldest")]] {
        let page = search(console, "orders", &[fields, &[("zone", "Europe/Berlin"), ("rows", "3")]].concat())?;
        let next = console.get(&format!("{}&wait=1", page.link("Newer records")?))?;
        assert_eq!([keys(&page), keys(&next)].concat(), named(60..64));
        ensure!(console.submit(&page, "Search", &[])?.path.contains("Berlin"));
    }
    let own = console.submit(&console.get("/messages")?, "Search", &[("topic", "orders"), ("until", "-1h")])?;
    ensure!(own.path.contains("zone=UTC"), "{}", own.path);
    Ok(())
}

pub fn mistakes_are_explained(console: &Console) -> Result<()> {
    for (name, value, status, words) in [
        ("q", "select city from orders", 400, "value->'$.city'"),
        ("q", "select * from `<script>`", 422, "a topic's name"),
        ("q", "select * from absent", 404, "no topic “absent”"),
        ("partition", "3", 400, "0 to 2"),
        ("field", "total", 400, "total>=50"),
        ("until", "soon", 400, "2026-01-31"),
        ("zone", "Mars", 400, "Europe/Berlin"),
        ("rest", "damaged", 400, "rest"),
        ("key", &"k".repeat(5000), 400, "at most"),
    ] {
        let page = search(console, "orders", &[(name, value)])?;
        ensure!(page.expect(words)?.status == status && !page.body.contains("<script>"), "{page}");
    }
    ensure!(search(console, "", &[("q", "select city from orders")])?.body.contains("<mark>city</mark>"));
    Ok(())
}

pub fn exports_are_complete(cluster: &Cluster, console: &Console) -> Result<()> {
    let export = console.follow(&search(console, "orders", &[])?, "JSON Lines")?;
    let file = cluster.scratch("export")?.join("orders.jsonl");
    std::fs::write(&file, &export.bytes)?;
    create(cluster, "copy", 3)?;
    console.run(&format!("odradek produce copy --format json -b {} < {}", cluster.bootstrap(), file.display()))?;
    for partition in 0..3 {
        let expected: Vec<_> = (0..ORDERS).filter(|number| number % 3 == i64::from(partition)).map(order).collect();
        assert_eq!(read(cluster, "copy", partition)?, expected);
    }
    let query = "select value->'$.id' as id, value->>'$.city' city, value->'$.total' total from orders limit 1";
    let page = search(console, "", &[("q", query)])?;
    let csv = "\u{feff}\"id\",\"city\",\"total\"\r\n\"'90071992547409119\",\"北京\",119.50\r\n";
    assert_eq!(console.follow(&page, "CSV")?.body, csv);
    assert_eq!(
        console.follow(&page, "JSON Lines")?.body,
        "{\"id\":90071992547409119,\"city\":\"北京\",\"total\":119.50}\n"
    );

    // One integer that a spreadsheet would round makes its whole column text.
    create(cluster, "amounts", 1)?;
    let amounts =
        ["7", "1000000000000000", "8"].map(|wei| TestRecord::new("k", format!(r#"{{"wei": {wei}, "n": 1}}"#)));
    write(cluster, "amounts", 0, &amounts)?;
    let query = "select value->'wei' wei, value->'n' n from amounts";
    let csv = console.get(&url("/messages/export", &[("q", query), ("as", "csv")]))?.body;
    assert_eq!(csv, "\u{feff}\"wei\",\"n\"\r\n\"'7\",1\r\n\"'1000000000000000\",1\r\n\"'8\",1\r\n");
    Ok(())
}

pub fn only_committed_records_are_read(cluster: &Cluster, console: &Console) -> Result<()> {
    create(cluster, "payments", 1)?;
    let producer = producer(cluster, &[("transactional.id", "payer")])?;
    producer.init_transactions(WAIT_MAX)?;
    for key in ["aborted", "committed", "open"] {
        producer.begin_transaction()?;
        TestRecord::new(key, "").send(&producer, "payments", 0, None)?;
        producer.flush(WAIT_MAX)?;
        match key {
            "aborted" => producer.abort_transaction(WAIT_MAX)?,
            "committed" => producer.commit_transaction(WAIT_MAX)?,
            _ => {}
        }
    }
    let page = search(console, "payments", &[])?;
    assert_eq!(keys(page.expect("An open transaction hides")?), ["committed"]);
    // The open transaction hides only its own record.
    assert_eq!(console.follow(&page, "JSON Lines")?.body.lines().count(), 1);
    let all = console.get(&format!("{}&wait=1", page.link("Show them")?))?;
    assert_eq!(keys(&all), ["open", "committed", "aborted"]);
    Ok(producer.abort_transaction(WAIT_MAX)?)
}

pub fn an_export_waits_for_hidden_records_or_fails(cluster: &Cluster, console: &Console) -> Result<()> {
    create(cluster, "hidden", 1)?;
    let producer = producer(cluster, &[("transactional.id", "hider"), ("transaction.timeout.ms", "600000")])?;
    producer.init_transactions(WAIT_MAX)?;
    write(cluster, "hidden", 0, &[TestRecord::new("before", "")])?;
    producer.begin_transaction()?;
    TestRecord::new("open", "").send(&producer, "hidden", 0, None)?;
    producer.flush(WAIT_MAX)?;
    write(cluster, "hidden", 0, &[TestRecord::new("after", "")])?;

    let page = search(console, "hidden", &[("key", "after")])?;
    ensure!(page.headline().contains("is incomplete"), "{page}");
    let export = url("/messages/export", &[("topic", "hidden"), ("as", "jsonl")]);
    ensure!(console.get(&export)?.expect("An open transaction hides other records")?.status == 422);
    assert_eq!(console.get(&format!("{export}&q=where+offset+%3C+1"))?.body.lines().count(), 1);

    // The markers are written after the answer, so the export may have to wait for them.
    producer.commit_transaction(WAIT_MAX)?;
    assert_eq!(console.get(&export)?.body.lines().count(), 3);
    Ok(())
}

/// The address from which the page's script continues.
fn stream_of(html: &str) -> Result<String> {
    let attribute = html.split("data-stream=\"").nth(1).and_then(|rest| rest.split('"').next());
    Ok(attribute.context("no stream")?.replace("&amp;", "&"))
}

/// Reads a stream until it has sent a row with this key. Returns all rows, and the address that continues after them.
fn rows_until(stream: &mut impl BufRead, key: &str) -> Result<(String, String)> {
    let mut rows = String::new();
    for line in stream.lines() {
        let update: serde_json::Value = serde_json::from_str(&line?)?;
        ensure!(update["problem"] == "", "{update}");
        rows += update["rows"].as_str().context("no rows")?;
        if rows.contains(key) {
            return Ok((rows, stream_of(update["progress"].as_str().context("no progress")?)?));
        }
    }
    anyhow::bail!("the stream ended without {key}")
}

pub fn a_tail_follows_and_ends_with_its_reader(cluster: &Cluster, console: &Console) -> Result<()> {
    create(cluster, "live", 2)?;
    write(cluster, "live", 0, &[TestRecord::new("key-old", "alarm")])?;
    let page = console.submit(&search(console, "live", &[])?, "Follow", &[("q", "alarm")])?;
    assert_eq!(page.headline(), "No new record in live yet");
    let mut stream = console.open(&stream_of(&page.body)?)?;
    write(cluster, "live", 1, &[TestRecord::new("key-quiet", "fine"), TestRecord::new("key-first", "alarm")])?;
    let (rows, rest) = rows_until(&mut stream, "key-first")?;
    ensure!(!rows.contains("key-old") && !rows.contains("key-quiet"), "{rows}");
    // The only slot for tails is taken, and the one for searches is free.
    assert_eq!(console.get(&page.path)?.expect("--searches 1")?.status, 429);
    assert_eq!(keys(&search(console, "live", &[("q", "fine")])?), ["key-quiet"]);
    drop(stream);
    write(cluster, "live", 0, &[TestRecord::new("key-second", "alarm")])?;
    let resumed = || Ok(Some(rows_until(&mut console.open(&rest)?, "key-second")?.0));
    ensure!(!wait_for("the tail continues", WAIT_MAX, resumed)?.contains("key-first"));
    Ok(())
}

pub fn a_search_ends_at_its_budget_and_continues(cluster: &Cluster) -> Result<()> {
    let console = Console::start(cluster, &["--search-bytes", "2KiB"])?;
    for from in ["newest", "oldest"] {
        let mut page = search(&console, "orders", &[("q", "Köln"), ("from", from)])?;
        let mut found = keys(page.expect("is used up")?);
        while let Ok(next) = page.link("Continue") {
            page = console.get(&next)?;
            found.extend(keys(&page));
        }
        found.sort_by_key(|key| key[1..].parse::<i64>().ok());
        assert_eq!((found, page.headline().as_str()), (named((0..ORDERS).step_by(10)), "12 records of orders match"));
    }
    // A slow machine has begun the download, and can only abort it.
    let export = console.get(&url("/messages/export", &[("topic", "orders")]));
    ensure!(!export.is_ok_and(|page| page.status == 200), "a cut export looks complete");
    Ok(())
}

pub fn links_do_not_lead_into_a_new_topic(cluster: &Cluster, console: &Console) -> Result<()> {
    let page = search(console, "copy", &[])?;
    real::delete_topic(cluster.bootstrap(), "copy")?;
    create(cluster, "copy", 3)?;
    for link in ["Older records", "Open", "Send again"] {
        console.wait_for(&page.link(link)?, "deleted and created again")?;
    }
    Ok(())
}
