//! Charts and alarms, which the console's own user records for all topics.

use super::*;

const GROUP: &str = "/groups/group?name=billing";

pub fn has_no_hidden_topic(cli: &Cli, console: &Console) -> Result<()> {
    for (topic, records) in [("orders", 3), ("salaries", 770)] {
        cli.ok(&format!("topic create {topic} --replication-factor 1"))?;
        cli.ok(&format!("perf produce {topic} --records {records} --record-bytes 10"))?;
        cli.ok(&format!("group reset-offsets billing --topic {topic} --to-earliest --execute"))?;
    }
    cli.ok("acl grant alice --consumer --topic orders --group billing")?;
    cli.ok("acl grant bob --observer --cluster --topic orders --group billing")?;
    for words in [
        "add size --kind topic-size --threshold 1B --for 0s",
        "add of-pay --kind topic-size --threshold 1B --for 0s --match salaries",
        "add behind --kind lag --threshold 1s --for 0s",
        "silence --rule of-pay --match salaries --for 1h --reason growing",
    ] {
        console.run(&format!("odradek console alarm {words} --dir '{}'", console.dir().display()))?;
    }
    let wait_for_chart = |description: &str| {
        wait_for(description, LIMIT, || {
            let page = console.get(GROUP)?;
            ensure!(page.body.contains(description), "{}", page.body);
            Ok(Some(page))
        })
    };
    log_in(console, "/", "admin", &password("admin"))?;
    wait_for_chart("to 773, last 773.")?;
    for name in ["salaries", "billing"] {
        console.wait_for("/alarms/history", name)?;
    }

    // The recorded lag in `orders` stays in the chart after it has ended.
    cli.ok("group reset-offsets billing --topic orders --shift-by 1 --execute")?;
    for user in ["alice", "bob"] {
        log_in(console, "/", user, &password(user))?;
        let page = wait_for_chart(", last 2.")?;
        ensure!(page.body.contains("Lag in records: 2 to 3, last 2."), "{user} sees {}", page.body);
    }
    console.wait_for("/alarms/rule?name=size", "orders")?;
    for path in [
        "/",
        "/alarms",
        "/alarms/history",
        "/alarms/rule?name=size",
        "/alarms/rule?name=behind",
        "/cluster/broker?id=1",
    ] {
        let page = console.get(path)?;
        ensure!(
            page.status == 200 && !page.body.contains("salaries") && !page.text().contains("Group billing"),
            "{page}"
        );
        ensure!(!page.body.contains("Size of all replicas") && !page.body.contains("Written:"), "{page}");
    }
    console.get("/alarms")?.expect("are hidden")?;
    console.get("/")?.expect("DESCRIBE on all topics")?;
    ensure_eq!(console.get("/alarms/rule?name=of-pay")?.status, 404);
    Ok(())
}

/// The console has read the topic and the group as alice, and must not go on showing them from its caches.
pub fn forgets_what_is_revoked(cli: &Cli, console: &Console) -> Result<()> {
    cli.ok("topic create bonuses --replication-factor 1")?;
    cli.ok("group reset-offsets bonuses-reader --topic bonuses --to-earliest --execute")?;
    cli.ok("acl grant alice --consumer --topic bonuses --group bonuses-reader")?;
    log_in(console, "/", "alice", &password("alice"))?;
    let paths = ["/timeline", "/topics", "/groups"];
    for path in paths {
        console.wait_for(path, "bonuses")?;
    }

    cli.ok("acl revoke alice --topic bonuses --group bonuses-reader --execute")?;
    for path in paths.into_iter().chain(["/", "/go?q=bonu"]) {
        wait_for(path, LIMIT, || {
            let page = console.get(path)?;
            ensure!(page.status == 200 && !page.body.contains("bonuses"), "{page}");
            Ok(Some(()))
        })?;
    }
    console.wait_for("/timeline", "orders")?;
    cli.ok("group delete bonuses-reader --yes")?;
    cli.ok("topic delete bonuses --purge --yes").map(drop)
}
