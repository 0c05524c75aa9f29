//! The pages of groups: each reason for lag in both languages, and each action, verified by librdkafka.

use std::time::Duration;

use anyhow::ensure;
use odradek_tests::client::{Client, NewTopic};
use odradek_tests::console::{Console, WebPage, url};
use odradek_tests::kafka::{KafkaNode, KafkaTools};
use odradek_tests::real::GroupMember;
use odradek_tests::wire::{Batch, now_ms};
use odradek_tests::{Cluster, Spec, real, wait_for};
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};

use crate::commands::undo::{LIMIT, commit, committed, consumer, member};
use crate::values;

/// Looks like a flag, a path, markup and a formula, and turns the text around.
const HOSTILE: &str = "-../<script>=cmd|'\"?\u{202e}x";
const FLAGS: [&str; 2] = ["--interval", "300ms"];

fn page_of(group: &str) -> String {
    url("/groups/group", &[("name", group)])
}

/// Two partitions with 20 records each: ten of two hours ago, and ten of one hour ago.
fn fill(bootstrap: &str, topic: NewTopic) -> anyhow::Result<()> {
    let mut client = Client::new(bootstrap);
    let values = values("order", 10, 10);
    client.create_topic(&topic)?;
    for (partition, hours) in [(0, 2), (0, 1), (1, 2), (1, 1)] {
        let batch = Batch { timestamp_ms: now_ms() - hours * 3_600_000, ..Batch::of(&values) };
        client.produce_batch(&topic.name, partition, &batch.encode())?;
    }
    Ok(())
}

fn members(client: &BaseConsumer, group: &str) -> anyhow::Result<Option<Vec<String>>> {
    let listed = client.fetch_group_list(Some(group), LIMIT)?;
    let found = listed.groups().iter().find(|one| one.state() != "Dead");
    Ok(found.map(|one| one.members().iter().map(|member| member.id().to_owned()).collect()))
}

#[test]
fn groups_are_explained_and_changed() {
    let spec = Spec::new(1, 2).set("group.initial.rebalance.delay.ms", 0).set("broker.session.timeout.ms", 30_000);
    let spec = spec.set("offsets.topic.num.partitions", 1).set("offsets.topic.replication.factor", 2);
    let spec = spec.set("transaction.state.log.num.partitions", 1).set("transaction.state.log.replication.factor", 2);
    spec.set("transaction.state.log.min.isr", 1).run(|cluster| {
        let console = Console::start(cluster, &FLAGS)?;
        let bootstrap = cluster.bootstrap();
        console.wait_for("/groups", "There are no groups")?;
        assert_eq!(console.get(&page_of("nobody"))?.status, 404);
        fill(bootstrap, NewTopic::new("orders", 2, 2))?;
        let done = resets(&console, bootstrap)?;
        let undo = console.follow(&done, "Undo")?;
        console.confirm(undo.expect("rereads up to 15 records of the 2 hours since")?, "")?.expect("is undone")?;
        assert_eq!(committed(&consumer(bootstrap, HOSTILE, "test")?, "orders")?, [5, 20]);
        deletions(&console, bootstrap)?;
        slow_member(&console, bootstrap)?;
        rebalances_and_transaction(&console, bootstrap)?;
        list(&console)?;
        missing_leader(&console, cluster)?;
        let audit = console.audit()?;
        for action in ["reset_offsets", "delete_offsets", "delete", "remove_member"] {
            ensure!(audit.iter().any(|line| line.contains(&format!("action=group.{action} "))), "{action}: {audit:?}");
        }
        Ok(())
    });
}

/// Returns the page after a reset of `HOSTILE` from 5 and 20 to the end, 20 and 20.
fn resets(console: &Console, bootstrap: &str) -> anyhow::Result<WebPage> {
    let reader = consumer(bootstrap, HOSTILE, "test")?;
    commit(&reader, "orders", &[5, 20])?;
    let page = console.wait_for(&page_of(HOSTILE), "is 2 hours behind, and ")?;
    ensure!(!page.body.contains("<script>") && !page.body.contains('\u{202e}'), "{}", page.body);
    let form = console.follow(&page, "Reset offsets")?;
    let preview = |fields: &[(&str, &str)]| console.submit(&form, "Preview", fields);
    preview(&[("to", "offset"), ("value", "x")])?.expect("Give an offset")?;
    preview(&[("topic", "orders"), ("partitions", "7")])?.expect("no partition 7")?;

    preview(&[("to", "time"), ("value", "2099-01-31 12:00")])?.expect("This time is in the future")?;
    let by_time = preview(&[("to", "time"), ("value", "-90m")])?;
    by_time.expect("never reads up to 5 records of the")?;
    console.run(&by_time.expect("rereads up to 10 records of the last")?.command()?)?;
    assert_eq!(committed(&reader, "orders")?, [10, 10]);
    console.confirm(&by_time, HOSTILE)?.expect("the cluster's state has changed")?;
    console.confirm(&preview(&[("to", "shift"), ("value", "-99")])?, HOSTILE)?.expect("are reset in 2 partitions")?;
    assert_eq!(committed(&reader, "orders")?, [0, 0]);

    commit(&reader, "orders", &[5, 20])?;
    let to_end = preview(&[("topic", "orders"), ("to", "latest")])?;
    to_end.expect("never reads up to 15 records of the last 2 hours")?.expect("Skip up to 15 records")?;
    let again = console.confirm(&to_end, "another name")?;
    assert_eq!(committed(&reader, "orders")?, [5, 20]);
    // This record is behind the previewed end, and is not skipped.
    Client::new(bootstrap).produce("orders", 0, &values("late", 1, 10))?;
    ensure!(again.status != 200);
    let done = console.confirm(&to_end, HOSTILE)?;
    assert_eq!(committed(&reader, "orders")?, [20, 20]);
    Ok(done)
}

fn deletions(console: &Console, bootstrap: &str) -> anyhow::Result<()> {
    fill(bootstrap, NewTopic::new("returns", 2, 1))?;
    let reader = consumer(bootstrap, HOSTILE, "test")?;
    for by_command in [false, true] {
        commit(&reader, "returns", &[1, 2])?;
        commit(&reader, "orders", &[5, 20])?;
        let carry_out = |preview: &WebPage| {
            if by_command {
                console.run(&preview.command()?).map(drop)
            } else {
                console.confirm(preview, HOSTILE)?.expect("deleted").map(drop)
            }
        };
        let form = console.follow(&console.get(&page_of(HOSTILE))?, "Delete offsets")?;
        carry_out(console.submit(&form, "Preview", &[("topic", "returns")])?.expect("skips up to 37 unread records")?)?;
        assert_eq!([committed(&reader, "returns")?, committed(&reader, "orders")?], [[-1, -1], [5, 20]]);
        carry_out(&console.follow(&console.get(&page_of(HOSTILE))?, "Delete group")?)?;
        assert_eq!(committed(&reader, "orders")?, [-1, -1]);
    }
    Ok(())
}

fn slow_member(console: &Console, bootstrap: &str) -> anyhow::Result<()> {
    let reader = consumer(bootstrap, "billing", "test")?;
    commit(&reader, "returns", &[0, 20])?;
    let join = |client_id| GroupMember::subscribe(consumer(bootstrap, "billing", client_id)?, &["returns"]);
    let both = [join("billing-1")?, join("billing-2")?];
    let poll = || both.iter().for_each(|one| drop(one.poll(Duration::from_millis(20))));
    wait_for("each member has a partition", LIMIT, || {
        poll();
        Ok(both.iter().all(|one| one.assignment().is_ok_and(|own| own.count() == 1)).then_some(()))
    })?;
    let page = console.wait_for(&page_of("billing"), "billing is 2 hours behind on the partitions of one member")?;
    page.expect("billing-1 ")?;
    let form = console.follow(&page, "Reset offsets")?;
    let refused = console.submit(&form, "Preview", &[("to", "latest")])?;
    ensure!(
        console
            .confirm(refused.expect("never reads up to 20 records")?.expect("2 active members")?, "billing")
            .is_err()
    );
    let text = refused.text();
    ensure!(text.find("2 active members") < text.find("never reads"), "the refusal comes first: {refused}");
    console.follow(&page, "Delete group")?.expect("Stop its consumers first")?;

    for by_command in [false, true] {
        let preview = wait_for("both members have joined", LIMIT, || {
            poll();
            let page = console.get(&page_of("billing"))?;
            Ok(Some(console.follow(&page, "Remove")?.expect("1 partition with")?.expect("to 1 other member")?.clone()))
        })?;
        let command = preview.command()?;
        let id = members(&reader, "billing")?.into_iter().flatten().find(|id| command.contains(id));
        ensure!(id.is_some(), "{command}");
        if by_command {
            drop(console.run(&command)?);
        } else {
            console.confirm(&preview, "")?.expect("The member is removed")?;
        }
        ensure!(!members(&reader, "billing")?.into_iter().flatten().any(|other| Some(other) == id));
    }
    Ok(())
}

fn explains(console: &Console, group: &str, english: [&str; 2], chinese: &str) -> anyhow::Result<()> {
    console.wait_for(&page_of(group), english[0])?.expect(english[1])?;
    console.set_header("Accept-Language", "zh");
    console.wait_for(&page_of(group), chinese)?;
    console.set_header("Accept-Language", "en");
    Ok(())
}

fn rebalances_and_transaction(console: &Console, bootstrap: &str) -> anyhow::Result<()> {
    commit(&consumer(bootstrap, "mailer", "test")?, "orders", &[0, 0])?;
    (0..3).try_for_each(|_| member(bootstrap, "mailer", "flaky", "orders").map(drop))?;
    let returned = member(bootstrap, "mailer", "flaky", "orders")?;
    explains(console, "mailer", ["times in the last 20 minutes", "Show the rebalances"], "内再均衡了")?;
    console.get(&page_of("mailer"))?.expect("flaky left; no member remained")?;
    drop(returned);

    let producer: BaseProducer = real::config(bootstrap).set("transactional.id", "payments-3").create()?;
    producer.init_transactions(LIMIT)?;
    producer.begin_transaction()?;
    let record = BaseRecord::<(), _>::to("orders").partition(1).payload("open").timestamp(now_ms() - 600_000);
    producer.send(record).map_err(|(error, _)| error)?;
    producer.flush(LIMIT)?;
    commit(&consumer(bootstrap, "fraud", "test")?, "orders", &[21, 20])?;
    explains(console, "fraud", ["at an open transaction", "a transaction of payments-3"], "payments-3 的事务从此处开始")
}

fn missing_leader(console: &Console, cluster: &Cluster) -> anyhow::Result<()> {
    let bootstrap = cluster.bootstrap();
    fill(bootstrap, NewTopic::assigned("alone", &[&[1], &[2]]))?;
    commit(&consumer(bootstrap, "archive", "test")?, "alone", &[20, 20])?;
    console.run(&format!("odradek -b {bootstrap} broker fence 2 --force"))?;
    explains(console, "archive", ["because a partition has no leader", "Partition 1 of alone"], "有分区没有 leader")
}

fn list(console: &Console) -> anyhow::Result<()> {
    let names = |query: &[(&str, &str)]| {
        let rows = console.get(&url("/groups", query))?.rows();
        anyhow::Ok(Vec::from_iter(rows.into_iter().map(|mut row| row.remove(0))))
    };
    console.wait_for("/groups", "a transaction of payments-3")?;
    assert_eq!(names(&[("sort", "name")])?, ["billing", "fraud", "mailer"]);
    assert_eq!(names(&[("q", "ORDERS")])?, ["mailer", "fraud"], "by topic, the worst first");
    Ok(())
}

#[test]
#[ignore = "long: Apache Kafka"]
fn groups_of_apache_kafka_are_reset_without_journal_and_undo() -> anyhow::Result<()> {
    let Some(tools) = KafkaTools::new() else { return Ok(()) };
    let _permit = odradek_tests::cluster::Permit::take();
    let kafka = KafkaNode::start(&tools, &[])?;
    let console = Console::start_at(&kafka.bootstrap, &FLAGS)?;
    fill(&kafka.bootstrap, NewTopic::new("orders", 2, 1))?;
    resets(&console, &kafka.bootstrap)?.expect("No controller has kept")?.expect("Only Odradek brokers keep")?;
    deletions(&console, &kafka.bootstrap)?;
    slow_member(&console, &kafka.bootstrap)?;
    console.wait_for("/timeline", "Apache Kafka keeps no history")?;
    console.get("/timeline/undo?change=1")?.expect("keeps no former values")?;
    Ok(())
}
