//! The reasons for lag, with real consumers and a real transaction.

use std::time::Duration;

use odradek_tests::real::GroupMember;
use odradek_tests::wire::now_ms;
use odradek_tests::{real, wait_for};
use rdkafka::consumer::BaseConsumer;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};

use super::{LIMIT, Operator};

pub fn reasons(operator: &Operator, is_kafka: bool) -> anyhow::Result<()> {
    let bootstrap = operator.ok("odradek brokers -o tsv | cut -f3 | cut -d/ -f3 | paste -sd,")?;
    operator.ok("odradek topic create work -p 2 -r 1")?;
    for days in [3, 2, 1] {
        let record = format!(r#"{{"value": "v", "partition": 0, "timestamp_ms": {}}}"#, now_ms() - days * 86_400_000);
        operator.ok(&format!("echo '{record}' | odradek produce work --format json"))?;
    }
    for (group, offset) in [("team", 0), ("nightly", 2), ("prompt", 3)] {
        operator.ok(&format!("odradek group reset-offsets {group} --topic work --to-offset {offset} --execute"))?;
    }
    // Kafka does not tell a deletion on request from one by retention.
    let cause = if is_kafka { "" } else { ", on request" };
    operator.sees(&[
        ("group lag | xargs", 0, "WHY team 3 d 3 0 no members; consumers that use assign() may run nightly 1 d 1 0 no"),
        ("group lag | xargs", 0, "may run 1 more group is less than"),
        ("group lag -o tsv", 0, "\nprompt\t0\t0\t0\tcaught up\n"),
        ("group why teams", 4, "did you mean team?"),
        ("records delete work --partition 0 --before -60h", 0, ""),
        ("group why team --sample 100ms", 0, "behind       2 d\n"),
        ("group lag team", 0, &format!("  1 record of work was deleted unread{cause}; no members; consumers")),
        ("group reset-offsets team --topic work:0 --to-earliest --execute", 0, ""),
    ])?;
    slow_and_new_members(operator, bootstrap.trim())?;
    an_open_transaction(operator, bootstrap.trim())
}

fn slow_and_new_members(operator: &Operator, bootstrap: &str) -> anyhow::Result<()> {
    let mut members = Vec::new();
    // The range assignor gives partition 0 to the first name.
    for (group, name) in [("team", "team-a"), ("team", "team-b"), ("fresh", "fresh-a")] {
        let mut config = real::config(bootstrap);
        config.set("group.id", group).set("client.id", name).set("enable.auto.commit", "false");
        let member: BaseConsumer = config.set("heartbeat.interval.ms", "200").create()?;
        members.push(GroupMember::subscribe(member, &["work"])?);
    }
    wait_for("both groups are stable", LIMIT, || {
        members.iter().for_each(|member| drop(member.poll(Duration::from_millis(20))));
        operator
            .types(&[
                ("group lag team", 0, "one member lags: team-a (1 partition)\n"),
                ("group members fresh", 0, "work:0,1"),
            ])
            .map(Some)
    })?;
    operator.sees(&[
        ("group why team --sample 100ms", 0, "one member lags: team-a (1 partition, 0 records/s, others 0)"),
        ("status", 1, "team is 2 d behind on work: one member lags: team-a (1 partition)  "),
        ("status", 1, "  odradek group why team\n"),
        // Its offsets were committed a moment ago, so it is not abandoned, however old its unread records are.
        ("status", 1, "nightly is 1 d behind on work"),
        ("status --late 3d", 0, "all data is safe"),
        ("group describe fresh", 0, "lag          unknown\nbehind       unknown\n"),
        ("group describe fresh -o json", 0, r#""members":1,"lag":null,"lag_seconds":null"#),
        ("group lag fresh -o tsv", 0, "fresh\t-\t-\t1\tno committed offsets"),
    ])
}

fn an_open_transaction(operator: &Operator, bootstrap: &str) -> anyhow::Result<()> {
    operator.sees(&[("txn describe payments-3", 4, "no such transactional id")])?;
    let producer: BaseProducer = real::config(bootstrap).set("transactional.id", "payments-3").create()?;
    producer.init_transactions(LIMIT)?;
    producer.begin_transaction()?;
    producer.send(BaseRecord::<str, str>::to("work").partition(0).payload("open")).map_err(|(error, _)| error)?;
    producer.flush(LIMIT)?;
    operator.sees(&[
        ("group lag prompt", 0, "open transaction of payments-3 for "),
        ("group why prompt", 0, "odradek txn describe payments-3"),
        ("txn describe payments-3", 0, "Ongoing"),
    ])?;
    producer.commit_transaction(LIMIT)?;
    operator.ok("odradek group reset-offsets prompt --topic work:0 --to-offset 4 --execute")?;
    // Only the marker is unread.
    operator.sees(&[("group lag prompt -o tsv", 0, "prompt\t0\t1\t0\tcaught up")])
}
