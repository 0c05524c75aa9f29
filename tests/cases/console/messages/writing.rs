//! Produces records and sends them again, with hostile texts and a value of 5 MB.

use anyhow::{Result, ensure};
use odradek_tests::client::NewTopic;
use odradek_tests::console::{Console, WebPage, url};
use odradek_tests::{Cluster, ensure_eq};

use super::{HOSTILE, LARGE_BYTES, TestRecord, create, read, search, write};

pub fn preview(console: &Console, topic: &str, fields: &[(&str, &str)]) -> Result<WebPage> {
    console.submit(&console.get(&url("/messages/produce", &[("topic", topic)]))?, "Preview", fields)
}

fn check_harmless(page: &WebPage) -> Result<()> {
    ensure!(!page.body.contains("<script>alert") && page.expect("<script>alert")?.status == 200, "{page}");
    ensure!(!page.body.contains('\u{202e}'), "a mark reverses the text of {page}");
    Ok(())
}

pub fn users_text_stays_text(cluster: &Cluster, console: &Console) -> Result<()> {
    create(cluster, "notes", 2)?;
    let value = format!("{HOSTILE}\r\nline");
    let header = format!("<b>={HOSTILE}");
    let shown =
        preview(console, "notes", &[("key", HOSTILE), ("value", &value), ("headers", &header), ("partition", "1")])?;
    check_harmless(&shown)?;
    console.confirm(&shown, "")?.expect("The record is in partition 1")?;
    console.run(&shown.command()?)?;
    let expected = TestRecord::new(HOSTILE, format!("{HOSTILE}\nline")).header("<b>", HOSTILE);
    assert_eq!(read(cluster, "notes", 1)?, [expected.clone(), expected]);
    let list = search(console, "notes", &[("key", HOSTILE)])?;
    ensure!(list.rows().len() == 2 && list.body.matches("<script").count() <= 2, "{list}");
    check_harmless(&console.follow(&list, "Open")?)?;
    assert_eq!(console.run(&format!("{} --print offset 2>/dev/null", list.command()?))?, "Offset:0\nOffset:1\n");
    let csv = console.follow(&list, "CSV")?.body;
    ensure!(csv.matches(",\"'=cmd|").count() == 4 && !csv.contains(",\"=") && csv.contains("北京"), "{csv}");

    // Bytes that no form could carry keep their order and their nulls.
    let mut binary = TestRecord::new([0xff, 0], b"\xc1\r\n\0").header("h", [0x80]).header("h", "");
    binary.headers.push(("absent".to_owned(), None));
    write(cluster, "notes", 0, std::slice::from_ref(&binary))?;
    let form = console.follow(search(console, "notes", &[("partition", "0")])?.expect("0xc10d0a00")?, "Send again")?;
    let shown = console.submit(&form, "Preview", &[])?;
    console.confirm(shown.expect("a second time")?, "")?;
    console.run(&shown.command()?)?;
    assert_eq!(read(cluster, "notes", 0)?, vec![binary; 3]);
    ensure_eq!(console.submit(&form, "Preview", &[("to", "absent")])?.expect("no topic")?.status, 400);
    let audit = console.audit()?.join("\n");
    ensure!(
        audit.contains("record.produce") && audit.contains("record.send_again") && !audit.contains("calc"),
        "{audit}"
    );
    Ok(())
}

pub fn a_large_value_is_cut_and_downloadable(cluster: &Cluster, console: &Console) -> Result<()> {
    cluster.client().create_topic(&NewTopic::new("large", 1, 1).config("max.message.bytes", 6_000_000))?;
    let value = format!("<html>{HOSTILE}{}needle", "x".repeat(LARGE_BYTES));
    console.confirm(&preview(console, "large", &[("key", "big"), ("value", &value)])?, "")?;
    let list = search(console, "large", &[("q", "needle")])?;
    let page = console.follow(list.expect("only the start is shown")?, "Open")?;
    ensure!(list.body.len() < 50_000 && page.body.len() < 150_000);
    check_harmless(&page)?;
    let download = console.follow(&page, "Download value")?;
    ensure_eq!(download.bytes, value.as_bytes());
    ensure_eq!(download.header("content-type"), Some("application/octet-stream"));
    ensure!(download.header("content-disposition").is_some_and(|header| header.starts_with("attachment")));

    // The record fits into a topic with the default limit only when it is compressed.
    create(cluster, "small", 1)?;
    let shown = console.submit(&console.follow(&page, "Send again")?, "Preview", &[("to", "small")])?;
    console.confirm(shown.expect("compressed with zstd")?, "")?;
    for topic in ["large", "small"] {
        ensure_eq!(read(cluster, topic, 0)?, [TestRecord::new("big", &value)], "{topic} has other records");
    }
    Ok(())
}

pub fn tombstones_and_refusals(cluster: &Cluster, console: &Console) -> Result<()> {
    let topic = NewTopic::new("-users", 1, 1).config("cleanup.policy", "compact").config("max.message.bytes", 100);
    cluster.client().create_topic(&topic)?;
    let noise: String = (1..300_u32).map(|number| format!("{:x}", number.wrapping_mul(2_654_435_761))).collect();
    let refused: [(&[(&str, &str)], &str); 6] = [
        (&[("value", "no key")], "needs a key"),
        (&[("key", "a"), ("value", &noise)], "max.message.bytes"),
        (&[("key", "a"), ("value", "0g"), ("value_as", "hex")], "two hexadecimal digits"),
        (&[("key", "a"), ("value", "kept"), ("value_as", "null")], "has no value"),
        (&[("key", "a"), ("headers", "bare")], "NAME=VALUE"),
        (&[("key", "a"), ("partition", "1")], "0 to 0"),
    ];
    for (fields, words) in refused {
        ensure!(console.confirm(preview(console, "-users", fields)?.expect(words)?, "").is_err(), "{words}");
    }
    let shown = preview(console, "-users", &[("key", "00 ff"), ("key_as", "hex"), ("value_as", "null")])?;
    console.confirm(shown.expect("will be deleted")?, "another")?.expect("Nothing was done")?;
    console.confirm(&shown, "-users")?;
    console.run(&shown.command()?)?;
    assert_eq!(read(cluster, "-users", 0)?, vec![TestRecord { key: Some(vec![0, 0xff]), ..Default::default() }; 2]);
    search(console, "-users", &[])?.expect("tombstone")?;
    Ok(())
}

pub fn keys_follow_the_producers(cluster: &Cluster, console: &Console) -> Result<()> {
    create(cluster, "placed", 3)?;
    let records = Vec::from_iter((0..30).map(|number| TestRecord::new(format!("key-{number}"), "v")));
    // For partition -1, librdkafka chooses by its own partitioner.
    write(cluster, "placed", -1, &records)?;
    for partition in 0..3 {
        for record in read(cluster, "placed", partition)?.into_iter().take(2) {
            let key = String::from_utf8(record.key.unwrap_or_default())?;
            let shown = preview(console, "placed", &[("key", key.as_str()), ("value_as", "null")])?;
            shown.expect("placed by crc32")?.expect(&format!("go to partition {partition}."))?;
        }
    }
    for partition in 0..3 {
        write(cluster, "placed", partition, &records[..1])?;
    }
    preview(console, "placed", &[("key", "key-0"), ("value", "v")])?.expect("place keys in different ways")?;
    Ok(())
}

pub fn headers_of_spring_are_readable(cluster: &Cluster, console: &Console) -> Result<()> {
    create(cluster, "jobs-dlt", 1)?;
    let trace = format!("java.lang.Error{}\nCaused by: the end", "\n\tat jobs.Worker.run(Worker.java:1)".repeat(100));
    let letter = TestRecord::new("k", "v")
        .header("kafka_dlt-original-offset", 471_108_i64.to_be_bytes())
        .header("kafka_dlt-exception-stacktrace", &trace);
    write(cluster, "jobs-dlt", 0, &[letter, TestRecord::new("other", "v")])?;
    for filter in [
        ("header", "kafka_dlt-original-offset=471108"),
        ("q", "where headers['kafka_dlt-original-offset'] > 471107"),
        ("q", "where headers['kafka_dlt-original-offset'] = x'0000000000073044'"),
    ] {
        let list = search(console, "jobs-dlt", &[filter])?;
        ensure!(list.rows().len() == 1 && list.body.contains("=471108<"), "{list}");
        let page = console.follow(&list, "Open")?;
        ensure!(page.body.contains(&trace) && page.body.contains(">471108<"), "{page}");
    }
    Ok(())
}
