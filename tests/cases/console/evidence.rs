//! What the console and the command line say about groups and throttles is checked against what real clients did.

use anyhow::{Result, ensure};
use odradek_tests::client::NewTopic;
use odradek_tests::console::Console;
use odradek_tests::wire::{Batch, now_ms};
use odradek_tests::{Cluster, Spec, ensure_eq, real, wait_for};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};

use crate::commands::undo::{LIMIT, commit, consumer, member};
use crate::values;

const FLAGS: [&str; 2] = ["--interval", "500ms"];

#[test]
fn groups_are_judged_by_evidence() {
    let spec = Spec::new(1, 1).set("group.initial.rebalance.delay.ms", 0).set("offsets.topic.num.partitions", 1);
    spec.set("transaction.state.log.num.partitions", 1).run(|cluster| {
        let console = Console::start(cluster, &FLAGS)?;
        let mut client = cluster.client();
        client.create_topic(&NewTopic::new("orders", 2, 1))?;
        let values = values("order", 10, 10);
        let batch = Batch { timestamp_ms: now_ms() - 96 * 60_000, ..Batch::of(&values) };
        (0..2).try_for_each(|partition| client.produce_batch("orders", partition, &batch.encode()).map(drop))?;

        a_stopped_group_stays_late_after_a_restart(&console, cluster)?;
        a_reset_warns_of_a_job(&console, cluster)?;
        a_reader_waits_after_aborted_records(&console, cluster)
    });
}

fn a_stopped_group_stays_late_after_a_restart(console: &Console, cluster: &Cluster) -> Result<()> {
    let cli = cluster.cli();
    commit(&consumer(cluster.bootstrap(), "billing", "test")?, "orders", &[7])?;
    let removed = member(cluster.bootstrap(), "billing", "stuck", "orders")?;
    let page = console.wait_for("/groups/group?name=billing", "Remove")?;
    console.confirm(&console.follow(&page, "Remove")?, "")?;
    console.wait_for("/groups/group?name=billing", "stuck was removed")?;
    drop(removed);
    for path in ["/groups/group?name=billing", "/timeline?subject=billing"] {
        console.get(path)?.expect("Not listed: deletions of records, groups and offsets")?;
    }

    cluster.broker(1).stop()?;
    cluster.broker(1).start()?;
    wait_for("the group is late", LIMIT, || cli.says("status", 1, "behind on orders: no members since").map(Some))?;
    console.restart()?;
    console.wait_for("/groups", "behind because it has no members")?;

    // The group has read 7 of the 10 records in one partition, and has no offset in the other.
    cli.says("topic delete orders --dry-run", 0, "Group billing loses up to 13 unread records")?;
    cli.says("topic delete orders --dry-run", 0, "The counts include any transaction markers")?;
    let preview = console.get("/topics/empty?name=orders")?;
    preview.expect("Up to 13 records")?.expect("Up to 20 records are deleted")?.expect("keeps its disk space")?;
    ensure!(!preview.text().contains("frees"), "{preview}");
    Ok(())
}

fn a_reset_warns_of_a_job(console: &Console, cluster: &Cluster) -> Result<()> {
    let warning = "client that is no member committed offsets";
    let reset = |group: &str, offset: i64| {
        cluster.cli().ok(&format!("group reset-offsets {group} --topic orders --to-offset {offset} --execute"))
    };
    // Neither the commits of former members nor an earlier reset look like a job.
    for said in [reset("billing", 1)?, reset("billing", 2)?] {
        ensure!(!said.contains(warning), "{said}");
    }

    commit(&consumer(cluster.bootstrap(), "billing", "flink")?, "orders", &[5, 5])?;
    let form = console.get("/groups/reset?name=billing")?;
    console.submit(&form, "Preview", &[("to", "earliest")])?.expect(warning)?;
    let said = reset("billing", 0)?;
    ensure!(said.contains(warning), "{said}");

    // The job repeats its commit in one partition, after a reset of only the other one.
    cluster.cli().ok("group reset-offsets billing --topic orders:1 --to-offset 3 --execute")?;
    std::thread::sleep(std::time::Duration::from_millis(1_100));
    commit(&consumer(cluster.bootstrap(), "billing", "flink")?, "orders", &[0])?;
    let said = reset("billing", 0)?;
    ensure!(said.contains(warning), "{said}");
    Ok(())
}

fn a_reader_waits_after_aborted_records(console: &Console, cluster: &Cluster) -> Result<()> {
    let bootstrap = cluster.bootstrap();
    let producer: BaseProducer = real::config(bootstrap).set("transactional.id", "payments").create()?;
    producer.init_transactions(LIMIT)?;
    let write = || {
        producer.begin_transaction()?;
        let record = BaseRecord::<(), _>::to("orders").partition(0).payload("paid");
        producer.send(record).map_err(|(error, _)| error)?;
        anyhow::Ok(producer.flush(LIMIT)?)
    };
    // Offset 10 is committed, 12 is aborted, and 14 is open. The markers are 11 and 13.
    write()?;
    producer.commit_transaction(LIMIT)?;
    write()?;
    producer.abort_transaction(LIMIT)?;
    write()?;

    commit(&consumer(bootstrap, "waiting", "test")?, "orders", &[11, 10])?;
    commit(&consumer(bootstrap, "elsewhere", "test")?, "orders", &[11, 0])?;
    commit(&consumer(bootstrap, "reading", "test")?, "orders", &[10, 10])?;
    cluster.cli().says("group lag waiting", 0, "open transaction of payments")?;
    cluster.cli().says("group lag reading", 0, "no members")?;
    console.wait_for("/groups", "reading")?;
    console.wait_for("/transactions/transaction?id=payments", "2 groups")?;

    // A new topic begins with the open transaction, so its reader has nothing to commit.
    cluster.client().create_topic(&NewTopic::new("refunds", 1, 1))?;
    producer.send(BaseRecord::<(), _>::to("refunds").payload("due")).map_err(|(error, _)| error)?;
    producer.flush(LIMIT)?;
    let _reader = member(bootstrap, "newcomer", "test", "refunds")?;
    cluster.cli().says("group lag newcomer", 0, "open transaction of payments")?;
    console.wait_for("/transactions", "newcomer")?;
    console.wait_for("/groups/group?name=newcomer", "may be lagging, at an open transaction")?;
    console.wait_for("/transactions/transaction?id=payments", "may hold up 3 groups").map(drop)
}

#[test]
fn throttles_are_shown_as_they_are_in_force() {
    Spec::new(1, 3).set("min.insync.replicas", 1).run(|cluster| {
        let console = Console::start(cluster, &FLAGS)?;
        let cli = cluster.broker_cli();
        let mut client = cluster.client();
        client.create_topic(&NewTopic::assigned("large", &[&[1, 2]]))?;
        client.create_topic(&NewTopic::assigned("free", &[&[1]]))?;
        (0..8).try_for_each(|_| client.produce("large", 0, &values("large", 1, 500_000)).map(drop))?;

        cli.ok("reassign run large:0=3,2 --throttle 1KiB/s")?;
        a_second_move_keeps_the_rate_of_the_first(&console, cluster)?;
        cli.ok("reassign cancel large:0")?;
        wait_for("the preferred leader is as before", LIMIT, || {
            let metadata = client.metadata(Some(&["large"]))?;
            Ok(metadata.partition("large", 0).is_some_and(|partition| partition.replicas == [1, 2]).then_some(()))
        })?;

        let in_force = "throttle of 1 KiB/s is in force for 1 partition";
        cli.says("reassign run large:0=3,2 --dry-run", 0, "is in force for 1 partition")?;
        cli.says("topic alter large --replication-factor 3 --dry-run", 0, "is in force for 1 partition")?;
        cli.says("broker decommission 1 --dry-run", 0, "is in force for 1 partition")?;
        console.wait_for("/cluster/decommission?id=1", in_force)?;
        console.post("/cluster/moves/partition?name=large&partition=0", &[("replicas", "3, 2")])?.expect(in_force)?;

        // This move waits for a broker that is down, and its topic lists no throttled replica.
        cluster.broker(3).stop()?;
        let said = cli.ok("reassign run free:0=1,3")?;
        ensure!(!said.contains("throttle"), "{said}");
        let page = console.wait_for("/cluster/moves", "1 partition is moving")?;
        page.expect("It limits no running move")?;

        console.confirm(&console.follow(&page, "Remove the throttle")?, "")?.expect("Removed the throttle")?;
        cluster.broker(3).start()?;
        client.wait_isr("free", 0, &[1, 3])?;
        let configs = cluster.cli().ok("config list")?;
        ensure!(!configs.contains("throttled"), "{configs}");
        a_decommission_does_what_its_dry_run_says(&console, cluster)
    });
}

fn a_second_move_keeps_the_rate_of_the_first(console: &Console, cluster: &Cluster) -> Result<()> {
    let cli = cluster.broker_cli();
    let refusal =
        "--throttle 1KiB/s, or first change the rate of the running moves with `odradek reassign throttle 50MiB/s`";
    cli.says("reassign run free:0=1,2 --throttle 50MiB/s", 1, refusal)?;
    cluster.cli().says("reassign run free:0=1,2 --throttle 50MiB/s --dry-run", 1, refusal)?;
    let form = console.get("/cluster/moves/partition?name=free&partition=0")?;
    let preview = console.submit(&form, "Preview", &[("replicas", "1, 2"), ("throttle", "50MiB/s")])?;
    preview.expect("A running move is throttled to 1 KiB/s on broker 1")?;
    cli.says("config get broker/1", 0, "1024")?;

    cluster.cli().says("reassign run free:0=1,2 --throttle 1KiB/s --dry-run", 0, "would begin")?;
    cluster.cli().says("reassign run large:0=3,2 --throttle 2KiB/s --dry-run", 0, "would begin")
}

fn a_decommission_does_what_its_dry_run_says(console: &Console, cluster: &Cluster) -> Result<()> {
    let cli = cluster.cli();
    cli.ok("topic create everywhere --partitions 2")?;
    let preview = cli.ok("broker decommission 3 --dry-run")?;
    ensure!(preview.contains("decommissioned: 1 partition,"), "{preview}");
    ensure!(preview.contains("2 partitions with the default replication factor would lose a replica"), "{preview}");
    console.wait_for("/cluster/decommission?id=3", "2 partitions lose a replica")?.expect("1 replica moves")?;

    cli.ok("broker decommission 3")?;
    let metadata = cluster.client().metadata(Some(&["everywhere", "free"]))?;
    let factor = |topic, index| metadata.partition(topic, index).map(|partition| partition.replicas.len());
    ensure_eq!([factor("everywhere", 0), factor("everywhere", 1), factor("free", 0)], [Some(2); 3], "replicas");
    Ok(())
}
