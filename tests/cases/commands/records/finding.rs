//! `odradek consume` selects records by transaction, time and content.

use anyhow::ensure;
use odradek_tests::real;
use rdkafka::producer::{BaseProducer, Producer};

use super::operator::{LIMIT, Operator};
use crate::protocol::transactions::send;

pub fn only_committed_transactions_are_read(operator: &Operator) -> anyhow::Result<()> {
    operator.create("ledger", 1)?;
    let producer: BaseProducer = real::config(&operator.bootstrap)
        .set("transactional.id", "ledger")
        .set("transaction.timeout.ms", "600000")
        .create()?;
    producer.init_transactions(LIMIT)?;
    for (value, count, commits) in
        [("a", 1, Some(true)), ("x", 2, Some(false)), ("b", 1, Some(true)), ("y", 40, Some(false)), ("open", 1, None)]
    {
        producer.begin_transaction()?;
        (0..count).try_for_each(|_| send(&producer, "ledger", 0, value))?;
        producer.flush(LIMIT)?;
        if value == "x" {
            operator.ok("echo plain | odradek produce ledger")?;
        }
        match commits {
            Some(true) => producer.commit_transaction(LIMIT)?,
            Some(false) => producer.abort_transaction(LIMIT)?,
            None => {}
        }
    }
    for (flags, expected) in [
        ("-e", "a plain b"),
        ("-e --from 3", "plain b"),
        ("--tail 2", "plain b"),
        ("--count", "3"),
        ("--count --isolation-level read_uncommitted", "46"),
    ] {
        operator.prints(&format!("odradek consume ledger {flags} 2>/dev/null"), expected)?;
    }
    operator.mentions("odradek consume ledger -e", 0, "an open transaction hides the newest records of ledger-0")?;
    operator.mentions("odradek topic copy ledger ledger-copy", 0, "copied 3 records")?;

    // Now the transaction also hides a committed record.
    operator.ok("echo late | odradek produce ledger")?;
    for command in ["consume ledger -e", "consume ledger --grep late", "topic copy ledger ledger-cut"] {
        operator.mentions(&format!("odradek {command} --timeout 2"), 1, "hides other records of ledger-0")?;
    }
    operator.prints("odradek consume ledger --until 1", "a")?;
    let mut waiting = operator.start("odradek consume ledger -e --timeout 60")?;
    waiting.shows("plain\nb\n")?;
    operator.ok("echo later | odradek produce ledger")?;
    producer.commit_transaction(LIMIT)?;
    ensure!(waiting.ends_with(0)?.ends_with("b\nopen\nlate\n"), "{}", waiting.output());
    Ok(())
}

pub fn a_wrong_clock_hides_no_record(operator: &Operator) -> anyhow::Result<()> {
    operator.create("skewed", 1)?;
    operator.ok(r#"printf '{"value": "%s", "timestamp": "2024-12-18T14:%s:00Z"}\n' a 01 fast 31 b 02 slow 00 c 03 |
        odradek produce skewed --format json"#)?;
    let range = "--from 2024-12-18T14:01Z --until 2024-12-18T14:10Z";
    operator.prints(&format!("odradek consume skewed {range}"), "a b c")?;
    operator.prints(&format!("odradek consume skewed {range} --tail 2"), "b c")?;
    operator.mentions(&format!("odradek topic copy skewed unskewed {range}"), 0, "copied 3 records")?;
    // A member commits its position, so it must not pass a record.
    operator.prints(&format!("odradek consume skewed {range} --group timely 2>/dev/null"), "a")?;
    operator.mentions(&format!("odradek consume skewed {range} --group timely"), 0, "has stopped in skewed-0")?;
    operator.prints(&format!("odradek consume skewed {range} --group timely --peek 2>/dev/null"), "b slow c")?;
    operator.prints("odradek consume skewed --group timely --peek", "fast b slow c")
}

pub fn every_form_of_a_time_means_that_time(operator: &Operator) -> anyhow::Result<()> {
    operator.create("timed", 1)?;
    operator.ok(
        r#"(printf '{"value": %s, "timestamp": "2024-12-18T%s:00:00Z"}\n' 13 13 14 14 15 15; echo '{"value": "now"}') |
        odradek produce timed --format json"#,
    )?;
    // The operator's zone is an hour ahead of UTC.
    for time in ["@1734530400", "@1734530400000", "@2024-12-18 14:00:00", "2024-12-18 15:00", "2024-12-18T09:00-05:00"]
    {
        operator.prints(&format!("odradek consume timed -e --from '{time}'"), "14 15 now")?;
        operator.prints(&format!("odradek consume timed --until '{time}'"), "13")?;
        operator.mentions(&format!("odradek topic offsets timed --at '{time}' -o json"), 0, r#""offset":1"#)?;
    }
    for flags in ["--from -1h", "--since 1h", "--from 'yesterday 14:00'", "--from '2 days ago' --until +1h"] {
        operator.prints(&format!("odradek consume timed -e {flags}"), "now")?;
    }
    operator.prints("odradek consume timed --from 1 --until 3", "14 15")?;
    operator.prints("odradek consume timed --until -1h --tail 1 --format %L", "2024-12-18 16:00:00.000")?;
    operator.mentions("odradek perf consume timed --from -1h --fetch-bytes 1MiB", 0, "1 record in")?;
    operator.mentions("odradek records delete timed --before @1734530400", 0, "15:00:00 CET (14:00:00 UTC)")?;
    operator.prints("odradek consume timed -e", "14 15 now")
}

pub fn filters_and_tails_find_records(operator: &Operator) -> anyhow::Result<()> {
    operator.create("orders", 4)?;
    let line = |id: usize| {
        let value = serde_json::json!({"id": id, "to": {"city": if id % 100 == 7 { "Köln" } else { "Bonn" }}});
        let key = format!("user{}", id % 50);
        let headers = serde_json::json!({"trace": format!("t-{id}")});
        serde_json::json!({"key": key, "value": value, "headers": headers, "timestamp": 1000 + id}).to_string() + "\n"
    };
    std::fs::write(operator.home().join("orders"), (0..300).map(line).collect::<String>())?;
    operator.ok("odradek produce orders --format json -z lz4 <orders")?;
    for (flags, ids) in [
        ("--key user7", "7 57 107 157 207 257"),
        ("--key-hex 7573657237 -n 2", "7 57"),
        ("--key user7 --tail 1", "257"),
        ("--grep Köln", "7 107 207"),
        ("--grep KÖLN -i --grep '^t-1'", "107"),
        ("--grep '{\"id\":12,' -F", "12"),
        ("--grep Köln --tail 2", "107 207"),
        ("--header trace=t-42", "42"),
        ("--header absent", ""),
        ("--where to.city=Köln --where 'id>=100'", "107 207"),
        ("--where 'id>5 and id<7'", "6"),
        ("--where \"to.city='Köln' and not (id in (7, 8) or id > 200)\"", "107"),
        ("--tail 5", "295 296 297 298 299"),
        ("--tail 0", ""),
    ] {
        operator.prints(&format!(r"odradek consume orders {flags} --format '%{{.id}}\n'"), ids)?;
    }
    operator.mentions("odradek topic copy orders few --where 'id>5 and id<8'", 0, "copied 2 records")?;
    operator.mentions("odradek consume orders --where 'to.city=Köln or Bonn'", 0, "with the text 'Köln or Bonn'")?;
    operator.prints("odradek consume orders --header trace --tail 1000 --count", "300")?;
    operator.mentions("odradek consume orders --grep Bonn --count -o json", 0, r#""records":297"#)?;
    operator.prints(r"odradek consume orders -e --partition 0,1 --format '%p\n' | sort -u", "0 1")?;
    // Producers with different partitioners put a key into different partitions.
    operator.ok(r"for p in 0 1 2 3; do printf 'a\tb' | odradek produce orders -k spread -p $p; done")?;
    operator.prints("odradek consume orders --key spread -p 2 -o tsv | cut -f4,5", "spread\ta\\tb")?;
    operator.prints("odradek consume orders --key spread --count", "4")?;
    operator.prints("odradek consume orders --key spread --all-partitions --count", "4")
}

pub fn a_key_is_found_in_a_topic_that_has_grown(operator: &Operator) -> anyhow::Result<()> {
    operator.create("grown", 1)?;
    operator.ok("echo before | odradek produce grown -k carol")?;
    super::following::grow(operator, "grown", 3)?;
    operator.mentions("echo after | odradek produce grown -k carol", 0, "partition 2")?;
    operator.prints("odradek consume grown --key carol | sort", "after before")
}

pub fn mistakes_name_the_flag_to_use(operator: &Operator) -> anyhow::Result<()> {
    operator.create("t", 1)?;
    for (line, exit, words) in [
        ("consume t --from -5", 2, "--tail 5"),
        ("consume t --from 1797602400", 1, "@1797602400"),
        ("consume t --from today --until yesterday", 2, "swap them"),
        ("consume t --from yesterday 14:00", 2, "needs quotes"),
        ("consume t --timeout-ms 5000", 2, "--exit-at-end"),
        ("produce t hello", 2, "standard input"),
        ("consume t --count 5", 2, "-n 5"),
        ("consume t --format json", 2, "--output json"),
        ("consume t --grep '(a'", 2, "unclosed group; add -F"),
        ("consume t --where total", 2, "in quotes"),
        ("topic copy t u --where 'n>5 && n<8'", 2, "at `&& n<8`: Join conditions"),
        ("topic trim-prefix t", 2, "`odradek records delete TOPIC --before OFFSET`"),
        ("consume t --partition 0-3", 2, "0,1,2"),
        ("consume t --partition 0,7", 4, "and no 7"),
        ("consume t --property print.key=true", 2, "--print key,value"),
        ("consume t -f -e", 2, "--exit-at-end"),
        ("consume t absent", 4, "absent"),
        ("consume t --group g --grep x", 2, "--peek"),
        ("consume t --group unknown --peek", 4, "has no offsets"),
        ("produce t --partition 0,1", 2, "one partition"),
        ("produce t --property parse.key=true", 2, "--key-separator"),
        ("topic copy t t", 2, "both source and target"),
        ("topic copy t u --rate 10k", 2, "10MiB/s"),
        ("topic copy absent u", 4, "absent"),
        ("top --topic absent", 4, "absent"),
    ] {
        operator.mentions(&format!("odradek {line}"), exit, words)?;
    }
    Ok(())
}

#[test]
fn a_terminal_shows_places_times_and_waiting() {
    super::on_odradek(|operator| {
        if !operator.has("script") {
            return Ok(());
        }
        operator.create("t", 1)?;
        operator.ok(r#"echo '{"key": "k", "value": "Köln\u001b[2J", "timestamp": 1734530400000}' | odradek produce t --format json"#)?;
        let search = "odradek consume t --grep Köln --from @1734530400";
        operator.prints(search, "Köln\x1b[2J")?;
        let shown = operator.start_at_terminal(200, search)?.ends_with(0)?;
        for words in ["15:00:00 CET (14:00:00 UTC)", r"2024-12-18 15:00:00.000  0:0  k  Köln\x1b[2J", "1 found, 1 read"]
        {
            ensure!(shown.contains(words), "{words}: {shown:?}");
        }
        let mut follower = operator.start_at_terminal(60, "odradek consume t --grep never --follow")?;
        follower.shows("waiting for new records in t")?;
        operator.ok("seq 2000 | odradek produce t")?;
        follower.shows("\r0 found, 2,000 read")?;
        follower.type_in("\x03")?;
        ensure!(follower.ends_with(130)?.contains("odradek: 0 found, 2,000 read"), "{:?}", follower.output());
        Ok(())
    });
}
