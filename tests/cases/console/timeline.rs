//! The timeline shows the changes of other tools and of the cluster itself, and takes a setting back.

use anyhow::ensure;
use odradek_tests::client::NewTopic;
use odradek_tests::console::{Console, url};

use crate::commands::undo::{replace_configs, spec, wait_for_configs};

#[test]
fn changes_are_listed_filtered_and_taken_back() {
    spec(1).run(|cluster| {
        let console = Console::start(cluster, &[])?;
        let bootstrap = cluster.bootstrap();
        cluster.client().create_topic(&NewTopic::new("orders", 2, 1).config("retention.ms", 86_400_000))?;
        console.wait_for("/timeline", "Topic orders was created with 2 partitions")?;
        ensure!(!console.get("/timeline")?.text().contains("Undo…"), "a new topic's configs are no change");
        taking_back(&console, bootstrap)?;

        console.run(&format!("odradek -b {bootstrap} config set 'group/<b>=cmd|' consumer.session.timeout.ms=50s"))?;
        console.run(&format!("odradek -b {bootstrap} broker fence 1 --force"))?;
        let all = console.wait_for("/timeline", "2 partitions of orders: 2 lost the leader")?;
        all.expect("Broker 1 was taken out of service")?.expect("of group <b>=cmd| was set to 50s")?;
        ensure!(!all.body.contains("<b>=cmd"), "{}", all.body);
        let filtered = |fields: &[(&str, &str)]| Ok::<_, anyhow::Error>(console.submit(&all, "Filter", fields)?.text());
        for (fields, shown, hidden) in [
            (&[("kind", "settings")][..], "retention.ms", "was created"),
            (&[("kind", "brokers")], "Broker 1", "lost the leader"),
            (&[("subject", "ord*")], "lost the leader", "Broker 1"),
            (&[("since", "-1h"), ("subject", "broker/1")], "Broker 1", "retention.ms"),
            (&[("until", "-1h")], "No change matches", "Broker 1"),
            (&[("since", "soon")], "The filter is not valid", "Broker 1"),
        ] {
            let text = filtered(fields)?;
            ensure!(text.contains(shown) && !text.contains(hidden), "{fields:?}: {text}");
        }
        console.set_header("Accept-Language", "zh");
        console.get("/timeline")?.expect("2 个失去了 leader")?;
        console.get("/timeline?kind=topics")?.expect("创建了主题 orders，共 2 个分区")?;
        console.set_header("Accept-Language", "en");

        cluster.active_controller()?.kill()?;
        console.wait_for("/timeline", "The newest changes cannot be read")?.expect("lost the leader")?;
        Ok(())
    });
}

fn taking_back(console: &Console, bootstrap: &str) -> anyhow::Result<()> {
    let retention = |value| wait_for_configs(bootstrap, "orders", &[("retention.ms", value)]);
    replace_configs(bootstrap, "orders", &[("retention.ms", "3600000")])?;
    let page = console.wait_for("/timeline", "retention.ms of topic orders changed from 1d to 1h")?;
    let first = page.expect("rdkafka · 127.0.0.1 · librdkafka/")?.link("Undo")?;
    let preview = console.get(&first)?;
    preview.expect("returns from 1h to 1d")?.expect("has deleted cannot be restored")?;
    retention("3600000")?;
    let done = console.confirm(&preview, "")?;
    done.expect("is undone")?.expect("changed from 1h to 1d")?.expect("odradek-console/")?;
    retention("86400000")?;
    ensure!(console.audit()?.iter().any(|line| line.contains("action=change.undo outcome=done")));
    console.get(&first)?.expect("already in effect again")?;

    // Taking the undo back shortens the retention, and so asks for the name.
    let again = console.follow(&done, "Undo")?;
    console.confirm(again.expect("deletes the records that exceed it")?, "")?.expect("The name does not match")?;
    console.run(&again.command()?)?;
    retention("3600000")?;

    // More changes than a page shows.
    for hours in 2..55 {
        replace_configs(bootstrap, "orders", &[("retention.ms", &(hours * 3_600_000).to_string())])?;
    }
    let newest = console.wait_for(&url("/timeline", &[("subject", "topic/orders")]), "from 53h to 54h")?;
    ensure!(!newest.text().contains("from 3h to 4h"));
    console.follow(newest.expect("from 4h to 5h")?, "Older")?.expect("from 3h to 4h")?.expect("was created")?;

    let refused = console.get(&first)?;
    ensure!(console.confirm(refused.expect("has replaced retention.ms of topic/orders")?, "orders").is_err());
    console.confirm(&console.follow(&refused, "anyway")?, "orders")?.expect("is undone")?;
    retention("86400000")
}
