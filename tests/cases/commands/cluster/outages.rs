//! The commands and console pages that only read, during outages: each shows what it can, and names what it cannot.

use anyhow::{Context, Result, ensure};
use odradek_common::dead_letters::{GROUP_HEADER, OFFSET_HEADER, PARTITION_HEADER, TOPIC_HEADER};
use odradek_tests::Cluster;
use odradek_tests::client::NewTopic;
use odradek_tests::console::Console;
use serde_json::json;

use super::{Operator, spec};

const NO_LEADER: &str = "lone-2 has no leader";
const UNCONFIRMED: &str = "the newest records of pair-0 cannot be read until enough replicas are in sync";

/// The commands that no outage in this file keeps from giving a complete answer.
const UNAFFECTED: [(&str, i32, &str); 18] = [
    ("topic list", 0, "lone"),
    ("topic describe pair", 0, "ISR"),
    ("consume orders --count", 0, "4"),
    ("group members billing", 0, "no members"),
    ("config list", 0, "topic/pair"),
    ("config get topic/lone retention.ms", 0, "default"),
    ("changes", 0, "lone"),
    ("loss list", 0, "no unacknowledged"),
    ("dlq list", 0, "No group"),
    ("broker list", 0, "serving"),
    ("broker describe 3", 0, "state"),
    ("broker strays", 0, "no running broker"),
    ("quorum features", 0, "metadata.version"),
    ("reassign list", 0, "no partition is being reassigned"),
    ("cluster export", 0, "name: lone"),
    ("user list", 0, "no users"),
    ("quota list", 0, "no quotas"),
    ("mirror list", 0, "no mirror"),
];

const PAGES: [&str; 20] = [
    "/",
    "/topics",
    "/topics/topic?name=lone",
    "/topics/topic?name=pair",
    "/topics/deleted",
    "/messages?topic=lone",
    "/messages?topic=pair&from=time&at=-1h",
    "/messages/record?topic=pair&partition=0&offset=1",
    "/groups",
    "/groups/group?name=billing",
    "/transactions",
    "/transactions/hanging",
    "/transactions/producers?topic=lone",
    "/cluster",
    "/cluster/broker?id=3",
    "/cluster/moves",
    "/cluster/losses",
    "/alarms",
    "/timeline",
    "/mirrors",
];

/// Creates three topics with two records in each partition. Without broker 3, `orders` is under-replicated, `pair-0` is
/// below its minimum ISR, and `lone-2` is offline.
fn prepare(cluster: &Cluster) -> Result<(Operator, Console)> {
    let operator = Operator::new(cluster.broker(2).advertised())?;
    let offsets = NewTopic::assigned("__consumer_offsets", &[&[2]]).config("min.insync.replicas", 1);
    cluster.client().create_topic(&offsets)?;
    operator.ok("
        odradek topic create orders --assignment 2:1:3,2:3:1
        odradek topic create pair --assignment 1:3,2:1 -c min.insync.replicas=2
        odradek topic create lone --assignment 2,2,3
        odradek topic create letters --assignment 2,3
        for at in orders:0 orders:1 pair:0 pair:1 lone:0 lone:1 lone:2; do
            printf '%s\\n' $at-a $at-b | odradek produce ${at%:*} -p ${at#*:} -k key
        done
        odradek group reset-offsets billing --topic pair --to-offset 1 --execute
        odradek group reset-offsets audit --topic lone --to-offset 1 --execute")?;
    for partition in ["0", "2"] {
        let headers =
            json!({GROUP_HEADER: "jobs", TOPIC_HEADER: "lone", PARTITION_HEADER: partition, OFFSET_HEADER: "1"});
        let letter = json!({"value": null, "headers": headers});
        operator.ok(&format!("echo '{letter}' | odradek produce letters -p 0 --format json"))?;
    }
    let console = Console::start_at(cluster.broker(2).advertised(), &["--interval", "500ms", "--timeout", "2s"])?;
    console.wait_for("/topics", "lone")?;
    Ok((operator, console))
}

impl Operator {
    /// Like `sees`, with a short `--timeout`, for which most of these commands wait.
    fn sees_soon(&self, lines: &[(&str, i32, &str)]) -> Result<()> {
        std::thread::scope(|scope| {
            let run =
                |(line, exit, words): &(&str, i32, &str)| self.sees(&[(&format!("--timeout 2 {line}"), *exit, words)]);
            let threads = lines.chunks(4).map(|lines| scope.spawn(move || lines.iter().try_for_each(run)));
            Vec::from_iter(threads).into_iter().try_for_each(|thread| thread.join().expect("no check panics"))
        })
    }
}

fn all_pages_load(console: &Console) -> Result<()> {
    for path in PAGES {
        let page = console.get(path)?;
        ensure!(page.status == 200, "{path}: {page}");
    }
    Ok(())
}

#[test]
fn reads_continue_beside_an_offline_partition_and_below_the_minimum_isr() {
    spec(1, 3).run(|cluster| {
        let (operator, console) = prepare(cluster)?;
        cluster.broker(3).stop()?;
        // The leader of `pair-0` begins a new epoch with a record above its high watermark.
        operator.ok("echo pair:0-c | odradek produce pair -p 0 --acks 1")?;
        cluster.broker(1).stop()?;
        cluster.broker(1).start()?;
        operator.sees_soon(&[("topic offsets pair", 1, UNCONFIRMED)])?;
        cluster.client().wait_isr("pair", 1, &[1, 2])?;

        operator.sees_soon(&UNAFFECTED)?;
        commands_name_their_gaps(&operator)?;
        pages_name_their_gaps(&console)?;
        readers_continue_when_the_broker_returns(cluster, &operator)
    });
}

fn commands_name_their_gaps(operator: &Operator) -> Result<()> {
    operator.sees_soon(&[
        ("status", 1, "no leader for 2 partitions"),
        ("consume pair -e", 1, UNCONFIRMED),
        ("consume pair -e 2>/dev/null | sort | xargs", 1, "pair:0-a pair:0-b pair:1-a pair:1-b"),
        ("consume pair --from -1h --until 2 --count", 0, "4"),
        ("consume pair --from 3 -p 0 -e", 1, UNCONFIRMED),
        ("consume pair --key key 2>/dev/null | grep -c pair:0", 1, "2"),
        ("consume lone -e", 1, NO_LEADER),
        ("consume lone --count 2>/dev/null", 1, "4"),
        ("consume lone --tail 1 2>/dev/null", 1, "lone:1-b"),
        ("consume lone --from earliest -n 4", 0, "lone:1-b"),
        ("consume lone --group audit --peek 2>/dev/null | sort | xargs", 1, "lone:0-b lone:1-b"),
        ("topic offsets lone -o tsv 2>/dev/null | xargs", 1, "0 0 2 2 1 0 2 2 2 - - -"),
        ("topic offsets pair --at earliest -o tsv 2>/dev/null | xargs", 0, "0 0 1 0"),
        ("topic producers lone", 3, NO_LEADER),
        ("topic producers lone -o tsv 2>/dev/null | cut -f1 | xargs", 3, "0 1"),
        ("topic list --sort size", 0, "the sizes are too small: broker 3 is not serving"),
        ("top --once", 0, "broker 3 is not serving"),
        ("topic verify lone", 1, "broker 3 is not serving"),
        ("broker log-dirs", 0, "log directories are missing: broker 3 is not serving"),
        ("txn find-hanging", 3, "no hanging transactions in the partitions that could be read"),
        ("group lag", 0, "the end of pair:0 is unknown until enough replicas are in sync"),
        ("group lag", 0, "lone:2 cannot be read"),
        ("dlq list jobs --dlq-topic letters", 1, "letters-1 has no leader"),
        ("dlq list jobs --dlq-topic letters -p 0", 1, NO_LEADER),
        (
            "dlq list jobs --dlq-topic letters -p 0 2>/dev/null | grep -o 'lone:0-b\\|unreadable' | xargs",
            1,
            "-b unread",
        ),
        // Commands that write must not take a part for the whole.
        ("dlq replay jobs --dlq-topic letters --execute", 1, "letters-1 has no leader"),
        ("topic copy lone copied", 1, NO_LEADER),
    ])?;
    operator.types(&[("topic describe copied", 4, "no topic copied")])
}

fn pages_name_their_gaps(console: &Console) -> Result<()> {
    all_pages_load(console)?;
    let page = console.get("/messages?topic=pair")?;
    page.expect("pair:0-b")?.expect("pair:1-b")?.expect("The newest records of partition 0 cannot be read")?;
    console.get("/messages?topic=lone")?.expect("lone:1-b")?.expect("without a leader are left out: 2")?;
    console.get("/messages/record?topic=pair&partition=0&offset=2")?.expect(UNCONFIRMED)?;
    console.get("/messages/export?topic=pair&as=csv")?.expect("Partition 0 cannot be read completely")?;
    console.wait_for("/groups/group?name=billing", "has an unknown lag because too few replicas are in sync")?;
    console.wait_for("/groups", "The lag of 2 groups is unknown")?;
    console
        .wait_for("/", "4 topics with 9 partitions")?
        .expect("With 1 internal topic, the cluster has 10 partitions")?;
    Ok(())
}

fn readers_continue_when_the_broker_returns(cluster: &Cluster, operator: &Operator) -> Result<()> {
    let mut bounded = operator.start("odradek consume pair -e --timeout 120")?;
    let mut to_latest = operator.start("odradek consume pair --from earliest --follow --until latest")?;
    let mut member = operator.start("odradek consume lone --group audit -e --timeout 120")?;
    let follower = operator.start("odradek consume lone")?;
    bounded.shows("pair:0-b")?;
    to_latest.shows("pair:0-b")?;
    member.shows("lone:1-b")?;
    follower.shows(NO_LEADER)?;

    cluster.broker(3).start()?;
    for (command, prefix, expected) in [
        (&mut bounded, "pair:", "0-a 0-b 0-c 1-a 1-b"),
        (&mut to_latest, "pair:", "0-a 0-b 0-c 1-a 1-b"),
        (&mut member, "lone:", "0-b 1-b 2-b"),
    ] {
        let output = command.ends_with(0)?;
        let mut values = Vec::from_iter(output.lines().filter_map(|line| line.strip_prefix(prefix)));
        values.sort_unstable();
        ensure!(values.join(" ") == expected, "{output}");
    }
    operator.ok("echo lone:2-c | odradek produce lone -p 2")?;
    let output = follower.shows("lone:2-c")?;
    ensure!(!output.contains("lone:2-b"), "a record from before the command: {output}");
    Ok(())
}

#[test]
fn reads_continue_without_a_controller_quorum() {
    spec(3, 3).run(|cluster| {
        let (operator, console) = prepare(cluster)?;
        let active = cluster.active_controller()?;
        cluster.controllers().find(|node| node.id != active.id).context("a follower")?.kill()?;
        active.kill()?;
        operator.sees_soon(&[("status", 1, "no majority")])?;

        operator.sees_soon(&UNAFFECTED)?;
        operator.sees_soon(&[
            ("topic describe lone", 0, "no active controller was found, so this may be out of date"),
            ("topic list --unhealthy", 0, "no active controller was found"),
            ("broker list", 0, "no active controller was found"),
            ("cluster export", 0, "the export may lack the latest changes"),
            ("balance status", 3, "this needs an active controller"),
            ("cluster backup backup.jsonl", 3, "this needs an active controller"),
            ("group lag billing", 0, "billing"),
        ])?;
        all_pages_load(&console)?;

        // No controller fences this broker, so the metadata keeps it as a leader.
        cluster.broker(3).kill()?;
        operator.sees_soon(&[
            ("consume lone -e", 1, "lone-2 cannot be read (broker 3 at"),
            ("consume lone --count 2>/dev/null", 1, "4"),
            ("topic offsets lone -o tsv 2>/dev/null | xargs", 1, "0 0 2 2 1 0 2 2 2 - - -"),
            ("broker log-dirs", 3, "broker 3 at"),
            ("broker log-dirs -o tsv 2>/dev/null | cut -f1 | uniq | xargs", 3, "1 2"),
            ("txn list", 3, "no transactions at the coordinators that respond"),
        ])?;
        console.get("/messages?topic=lone")?.expect("lone:1-b")?.expect("leader cannot be read are left out: 2")?;

        // Without any controller, only a broker itself can report its configs.
        cluster.controllers().filter(|node| node.is_running()).try_for_each(|node| node.kill())?;
        operator.sees_soon(&[
            ("config list", 3, "broker 3 at"),
            ("config list 2>/dev/null", 3, "topic/pair"),
            ("config list --type topic", 0, "topic/pair"),
        ])
    });
}
