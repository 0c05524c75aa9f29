//! No job leaves a queue without a word: losses, drops, misread delays, and the previews of actions that discard jobs.

use odradek_tests::share::{ACCEPT, ShareMember};

use super::*;

const DAY_MS: i64 = 86_400_000;

#[test]
fn a_deleted_backlog_is_in_the_ledger_before_the_group_forgets_it() {
    Spec::new(1, 1).small_internal_topics().set("odradek.group.lag.interval.ms", 0).run(|cluster| {
        let cli = cluster.cli();
        cli.ok("topic create jobs")?;
        cli.ok("config set group/g share.auto.offset.reset=earliest")?;
        produce(&cli, "jobs", jobs(1_002))?;
        let mut member = ShareMember::join(cluster.bootstrap(), "g", "slow", "jobs")?;
        member.take(1)?;
        member.acknowledge(0, 0, ACCEPT)?;
        cli.says("records delete jobs --before 1001 --dry-run", 0, "Share group g loses 1,000 unfinished records.")?;
        cli.ok("records delete jobs --before 1001 --yes")?;
        ensure_eq!(member.take(1)?[0].offset, 1_001);
        member.acknowledge(1_001, 1_001, ACCEPT)?;
        wait_said(&cli, "group why g", 0, "caught up; 1,000 unfinished records deleted")?;
        cli.says("status", 1, "jobs:0 lost offsets 1 to 1000: they were deleted before group g had read them")
    });
}

#[test]
fn the_backlog_of_a_group_whose_workers_have_just_left_is_in_the_ledger() {
    Spec::new(1, 1).small_internal_topics().set("odradek.group.lag.interval.ms", 200).run(|cluster| {
        let cli = cluster.cli();
        cli.ok("topic create jobs")?;
        cli.ok("config set group/g share.auto.offset.reset=earliest")?;
        produce(&cli, "jobs", jobs(10))?;
        cli.ok("consume jobs --share g -n 1")?;
        cluster.broker(1).stop()?;
        cluster.broker(1).start()?;
        cluster.wait_served()?;
        cli.ok("records delete jobs --before 10 --yes")?;
        wait_said(&cli, "status", 1, "jobs:0 lost offsets 1 to 9")
    });
}

#[test]
fn records_that_are_dropped_at_the_delivery_limit_are_a_finding() {
    Spec::new(1, 1).small_internal_topics().run(|cluster| {
        let cli = cluster.cli();
        cli.ok("topic create jobs")?;
        cli.ok("config set group/g share.auto.offset.reset=earliest share.delivery.count.limit=2")?;
        produce(&cli, "jobs", jobs(6))?;
        cli.ok("consume jobs --share g -n 1")?;
        cli.ok("consume jobs --share g -n 10 --ack release")?;
        wait_said(&cli, "status", 1, "group g has dropped 5 records of jobs-0 at the delivery limit")?;
        cli.says("group lag", 0, "5 records dropped without a dead letter")?;
        let reset = "group reset-offsets g --topic jobs:0 --to-offset 1";
        cli.says("status", 1, reset)?;
        cli.ok(&format!("{reset} --execute"))?;
        configure(&cli, "g", "dlq.jobs", "")?;
        ensure_eq!(cli.ok("consume jobs --share g -n 5")?, "1\n2\n3\n4\n5\n");
        wait_for("the end of the finding", LIMIT, || cli.ok("status").map(Some)).map(drop)
    });
}

#[test]
fn a_topic_that_is_created_under_a_member_delivers_its_first_records() {
    Spec::new(1, 1).small_internal_topics().run(|cluster| {
        let cli = cluster.cli();
        cli.ok("topic create jobs")?;
        let _member = ShareMember::join(cluster.bootstrap(), "g", "early", "jobs")?;
        cli.ok("topic delete jobs")?;
        cli.ok("topic create jobs")?;
        produce(&cli, "jobs", jobs(2))?;
        ensure_eq!(ShareMember::join(cluster.bootstrap(), "g", "late", "jobs")?.take(2)?[0].offset, 0);
        Ok(())
    });
}

#[test]
fn delayed_records_are_read_in_every_unit_listed_and_counted_in_previews() {
    Spec::new(1, 1).small_internal_topics().run(|cluster| {
        let cli = cluster.cli();
        cli.ok("topic create jobs")?;
        cli.ok("config set group/g odradek.share.delay.enable=true")?;
        cli.says("group reset-offsets g --topic jobs --to-earliest", 0, "as a share group")?;
        cli.ok("group reset-offsets g --topic jobs --to-earliest --execute")?;
        let due = now_ms() + DAY_MS;
        let records = [
            delayed("micros", (due + 3_000) * 1_000),
            delayed("unclear", 60_000),
            delayed("seconds", due / 1_000 + 2),
            delayed("decimals", format!("{due}.5")),
            json!({"value": "plain"}),
        ];
        produce(&cli, "jobs", records)?;
        // No leader has read them yet.
        cli.says("group delete g --dry-run", 0, "g would forget 5 unfinished records (3 delayed)")?;
        ensure_eq!(cli.ok("consume jobs --share g -n 1")?, "unclear\n");
        wait_said(&cli, "status", 1, "because of a malformed delay header (the last one is at offset 1)")?;
        ensure!(!cli.run("status")?.text().contains("retention"), "a day is within the retention");

        let listed = cli.json("group delayed g -n 2")?;
        ensure_eq!(
            [&listed["delayed"], &listed["records"][0]["due_ms"], &listed["records"][1]["value"]],
            [&json!(3), &json!(due + 1), &json!("seconds")]
        );
        cli.says("records delete jobs --before 3 --dry-run", 0, "g loses 2 unfinished records (2 delayed).")?;
        cli.says("group reset-offsets g --all-topics --to-latest", 0, "skips 4 unfinished records (3 delayed).")?;

        let console = Console::start(cluster, &["--interval", "200ms"])?;
        let page = console.wait_for("/groups/group?name=g", "jobs-0@3")?;
        console.follow(&page, "Delete group…")?.expect("4 unfinished records")?.expect("Delayed: 3.")?;
        console.wait_for("/topics/empty?name=jobs", "Delayed: 3.").map(drop)
    });
}
