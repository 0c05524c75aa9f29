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
fn only_a_deleted_job_that_nobody_holds_is_a_loss_even_if_it_is_the_only_one() {
    Spec::new(1, 1).small_internal_topics().set("odradek.group.lag.interval.ms", 100).run(|cluster| {
        let cli = cluster.cli();
        cli.ok("topic create jobs")?;
        cli.ok("config set group/g share.auto.offset.reset=earliest")?;
        produce(&cli, "jobs", jobs(3))?;
        let mut member = ShareMember::join(cluster.bootstrap(), "g", "slow", "jobs")?;
        member.take(3)?;
        cli.ok("records delete jobs --before 3 --yes")?;
        std::thread::sleep(Duration::from_millis(500));
        member.acknowledge(0, 2, ACCEPT)?;
        member.leave()?;
        cluster.broker(1).stop()?;
        cluster.broker(1).start()?;
        cluster.wait_served()?;
        produce(&cli, "jobs", jobs(1))?;
        cli.ok("records delete jobs --before 4 --yes")?;
        wait_for("the entry", LIMIT, || {
            let listed: Value = serde_json::from_str(&cli.run("loss list --output json")?.out)?;
            let losses = listed["losses"].as_array().context("a list")?;
            ensure_eq!(
                Vec::from_iter(losses.iter().map(|it| json!([it["from_offset"], it["to_offset"]]))),
                [json!([3, 4])]
            );
            Ok(Some(()))
        })
    });
}

#[test]
fn new_jobs_at_the_offsets_of_lost_ones_are_delivered_unless_the_group_was_reset() {
    Spec::new(1, 1).small_internal_topics().run(|cluster| {
        let cli = cluster.cli();
        cli.ok("topic create jobs")?;
        produce(&cli, "jobs", jobs(4))?;
        for group in ["g", "reset"] {
            cli.ok(&format!("config set group/{group} share.auto.offset.reset=earliest"))?;
            cli.ok(&format!("consume jobs --share {group} -n 4"))?;
        }
        cluster.broker(1).stop()?;
        std::fs::remove_dir_all(cluster.broker(1).partition_dir("jobs-0"))?;
        cluster.broker(1).start()?;
        wait_said(&cli, "status", 1, "jobs:0 may have lost records from offset 0 on")?;
        produce(&cli, "jobs", jobs(6))?;
        cli.ok("group reset-offsets reset --topic jobs:0 --to-offset 5 --execute")?;
        ensure_eq!(cli.ok("consume jobs --share g -n 2")?, "0\n1\n");
        ensure_eq!(cli.ok("consume jobs --share reset -n 1")?, "5\n");
        cluster.broker(1).stop()?;
        cluster.broker(1).start()?;
        cluster.wait_served()?;
        ensure_eq!(cli.ok("consume jobs --share g -n 1")?, "2\n");
        Ok(())
    });
}

#[test]
fn a_group_goes_back_after_a_lost_log_without_a_member() {
    Spec::new(1, 1).small_internal_topics().set("odradek.group.lag.interval.ms", 100).run(|cluster| {
        let cli = cluster.cli();
        cli.ok("topic create jobs")?;
        produce(&cli, "jobs", jobs(4))?;
        cli.ok("config set group/g share.auto.offset.reset=earliest")?;
        cli.ok("consume jobs --share g -n 4")?;
        cluster.broker(1).stop()?;
        std::fs::remove_dir_all(cluster.broker(1).partition_dir("jobs-0"))?;
        cluster.broker(1).start()?;
        wait_said(&cli, "status", 1, "jobs:0 may have lost records from offset 0 on")?;
        produce(&cli, "jobs", jobs(6))?;
        wait_for("all new jobs count", LIMIT, || {
            let described = cli.ok("group describe g")?;
            ensure!(described.split_whitespace().collect::<Vec<_>>().join(" ").contains("jobs 0 0 6 6"), "{described}");
            Ok(Some(()))
        })
    });
}

#[test]
fn a_topic_that_replaces_a_purged_one_delivers_its_first_records() {
    Spec::new(1, 1).small_internal_topics().run(|cluster| {
        let cli = cluster.cli();
        cli.ok("topic create jobs")?;
        cli.ok("config set group/g share.auto.offset.reset=earliest")?;
        produce(&cli, "jobs", jobs(1))?;
        cli.ok("consume jobs --share g -n 1")?;
        cli.ok("config unset group/g share.auto.offset.reset")?;
        cli.ok("topic delete jobs --purge")?;
        cli.ok("topic create jobs")?;
        produce(&cli, "jobs", jobs(2))?;
        ensure_eq!(cli.ok("consume jobs --share g -n 2")?, "0\n1\n");
        Ok(())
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
