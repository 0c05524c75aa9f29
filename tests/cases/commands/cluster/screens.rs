//! Output at narrow and wide terminals, in pipes, with odd names, and with many topics.

use anyhow::ensure;
use odradek_node::{Connection, World};
use odradek_tests::ensure_eq;
use odradek_tests::real::block_on;
use odradek_wire::CreateTopicsRequest;
use odradek_wire::create_topics_request::CreatableTopic;

use super::{LIMIT, Operator, spec};

const TOPIC: &str = "shop.orders.enriched-with-customers.v2";

#[test]
fn output_fits_terminals_and_names_stay_text() {
    spec(1, 1).run(|cluster| {
        let operator = Operator::new(cluster.bootstrap())?;
        let typed = r"$'a\e[2J\n\tb'";
        let shown = r"a\u{1b}[2J\n\tb";
        operator.create(TOPIC, 2)?;
        operator.ok(&format!("seq 3 | odradek produce {TOPIC}"))?;
        operator.types(&[
            (&format!("group reset-offsets {typed} --topic {TOPIC} --to-earliest --execute"), 0, shown),
            (&format!("group members {typed}"), 0, shown),
            (&format!("group members {typed}c"), 4, &format!("no group {shown}c; did you mean {shown}?")),
            (&format!("group why --sample 100ms {typed} | sed -n 's/^next //p' | bash"), 0, "lag          3"),
            ("groups -o tsv", 0, &format!("{shown}\tclassic\t")),
            ("version", 0, "odradek 0."),
            ("help topic delete", 0, "--execute"),
        ])?;
        if !operator.has("script") {
            return Ok(());
        }
        let at = |columns, line: &str| {
            anyhow::Ok(operator.start_at_terminal(columns, line)?.ends_with(0)?.replace('\r', ""))
        };
        for (line, name) in [
            ("topics", TOPIC),
            ("topics --sort growth", TOPIC),
            (r"topic describe s\*", TOPIC),
            ("config list", TOPIC),
            ("changes", TOPIC),
            ("groups", shown),
            ("group lag --all", shown),
            ("group describe --all-groups", TOPIC),
            ("brokers", cluster.bootstrap()),
            ("quorum status", "LAST HEARD"),
            ("status", "safe"),
            ("group --help", "reset-offsets"),
            (&format!("topic offsets {TOPIC} --at 2024-12-18T15:00"), "15:00:00 CET (14:00:00 UTC)"),
        ] {
            for columns in [60, 200] {
                let text = at(columns, &format!("env NO_COLOR=1 odradek {line}"))?;
                let fits = text.lines().all(|line| line.chars().count() <= columns);
                ensure!(fits && text.contains(name) && !text.contains('\x1b'), "{line} at {columns}:\n{text}");
            }
        }
        let bold = operator.ok("odradek topics")?.replace(TOPIC, &format!("\x1b[1m{TOPIC}\x1b[0m"));
        ensure_eq!(at(200, "odradek topics")?, bold, "a wide terminal differs from a pipe only by bold names");
        let deleted = at(200, &format!("odradek records delete {TOPIC} --before latest --yes"))?;
        ensure!(deleted.starts_with(&format!("odradek: on cluster {}\n", cluster.bootstrap())), "{deleted}");
        Ok(())
    });
}

#[test]
#[ignore = "long: large input"]
fn ten_thousand_topics_are_listed_changed_and_deleted() {
    spec(1, 1).run(|cluster| {
        let topics = (0..10_000).map(|number| CreatableTopic {
            name: format!("test-{number:04}").into(),
            num_partitions: 1,
            replication_factor: 1,
            ..Default::default()
        });
        let address: std::net::SocketAddr = cluster.bootstrap().parse()?;
        block_on(async {
            let mut connection = Connection::open(&World::real(), "127.0.0.1", address.port(), "tests", LIMIT).await?;
            for topics in topics.collect::<Vec<_>>().chunks(2_000) {
                connection.call(7, &CreateTopicsRequest { topics: topics.to_vec(), ..Default::default() }).await?;
            }
            anyhow::Ok(())
        })?;
        let operator = Operator::new(cluster.bootstrap())?;
        let admin = cluster.admin();
        operator.sees(&[
            ("status", 0, "10,000 topics"),
            ("topics -o tsv | cut -f1 | diff - <(seq -f test-%04g 0 9999)", 0, ""),
            (&format!("topics | diff - <(odradek topics --admin {admin})"), 0, ""),
            ("topics | head -2", 0, "test-0000"),
            ("topic delete 'test-*' --dry-run", 0, "10,000 topics, 0 B, on "),
        ])?;
        operator.types(&[
            ("config set 'topic/test-1*' retention.ms=7d --timeout 1m", 0, "of 1,000 topics"),
            (&format!("topic delete 'test-2*' --execute --timeout 1m --admin {admin}"), 0, "Deleted 1,000 topics."),
        ])?;
        operator.sees(&[("topics -o tsv | wc -l", 0, "9000"), ("config list -o tsv | grep -c 604800000", 0, "1000")])
    });
}
