//! Groups that only seem to have read everything, in `status`, `group why`, pages, alarms and metrics; and a real Alertmanager.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use odradek_tests::client::{FetchOptions, NewTopic};
use odradek_tests::cluster::free_port;
use odradek_tests::console::Console;
use odradek_tests::process::Process;
use odradek_tests::real::GroupMember;
use odradek_tests::wire::{Batch, now_ms};
use odradek_tests::{Cluster, Spec, ensure_eq, http, install, wait_for};
use rdkafka::consumer::Consumer;
use serde_json::{Value, json};

use super::receivers::MockReceiver;
use super::{LIMIT, picture};
use crate::commands::undo::{commit, consumer, member};
use crate::monitoring::metrics::scraped;
use crate::values;

const HOUR_MS: i64 = 3_600_000;

/// The observers of one cluster.
struct Observers<'a> {
    cluster: &'a Cluster,
    console: Console,
    hooks: MockReceiver,
}

impl Observers<'_> {
    /// The output, followed by the exit code.
    fn says(&self, line: &str, text: &str) -> Result<()> {
        wait_for(line, LIMIT, || {
            let said = self.console.run(&format!("odradek -b {} {line}; echo exit $?", self.cluster.bootstrap()))?;
            ensure!(said.contains(text), "no {text:?} in {said}");
            Ok(Some(()))
        })
    }

    fn alarm(&self, url: &str, line: &str) -> Result<String> {
        let directory = self.console.dir();
        self.console
            .run(&format!("ODRADEK_ALARM_URL={url} odradek console alarm {line} --dir '{}'", directory.display()))
    }

    fn metric(&self, name: &str, group: &str, holds: impl Fn(Option<f64>) -> bool) -> Result<()> {
        let series = format!("odradek_group_{name}{{group=\"{group}\"}} ");
        wait_for(&series, LIMIT, || {
            let scrape = scraped(self.cluster.broker(1))?;
            let value = scrape.lines().find_map(|line| line.strip_prefix(&series)?.parse().ok());
            ensure!(holds(value), "{value:?}");
            Ok(Some(()))
        })
    }

    /// Waits for the page of a group, which must not claim that all is read.
    fn page(&self, group: &str, text: &str) -> Result<String> {
        let path = format!("/groups/group?name={group}");
        let page = self.console.wait_for(&path, text)?.text();
        ensure!(!page.contains("has read everything"), "{page}");
        picture(&self.console, &path, &format!("group-{group}"))?;
        Ok(page)
    }

    /// Creates a topic with this many records in each partition.
    fn fill(&self, topic: &str, records: &[usize], timestamp_ms: i64) -> Result<()> {
        let mut client = self.cluster.client();
        client.create_topic(&NewTopic::new(topic, records.len() as i32, 1))?;
        for (partition, count) in (0..).zip(records) {
            let values = values("record", *count, 16);
            client.produce_batch(topic, partition, &Batch { timestamp_ms, ..Batch::of(&values) }.encode())?;
        }
        Ok(())
    }

    fn commit(&self, group: &str, topic: &str, offset: i64) -> Result<()> {
        commit(&consumer(self.cluster.bootstrap(), group, "test")?, topic, &[offset])
    }
}

#[test]
fn a_group_has_read_everything_only_with_evidence() {
    let spec = Spec::new(1, 1)
        .set("odradek.metrics.listener", "127.0.0.1:0")
        .set("odradek.group.lag.interval.ms", 200)
        .set("log.retention.check.interval.ms", 200)
        .set("offsets.topic.num.partitions", 1)
        .set("offsets.topic.replication.factor", 1)
        .set("group.initial.rebalance.delay.ms", 0);
    spec.run(|cluster| {
        let console = Console::start(cluster, &["--interval", "200ms", "--name", "shop"])?;
        let observers = Observers { cluster, console, hooks: MockReceiver::webhooks()? };
        observers.alarm(&format!("http://{}/json/", observers.hooks.address), "add-channel json --kind json")?;
        observers.alarm("", "add lag --kind lag --threshold 5m --for 0s")?;
        observers.alarm("", "add quick --kind lag --threshold 2s --for 0s --match skewed")?;
        a_clock_is_ahead(&observers).context("a clock")?;
        records_are_deleted_unread(&observers).context("a loss")?;
        consumers_use_assign(&observers).context("assign()")?;
        a_partition_has_no_commit(&observers).context("no commit")
    });
}

#[test]
fn a_consumer_that_uses_assign_loses_records_when_its_fetch_is_rejected() {
    let spec = Spec::new(1, 1)
        .set("odradek.group.lag.interval.ms", 200)
        .set("log.retention.check.interval.ms", 200)
        .set("offsets.topic.num.partitions", 1)
        .set("offsets.topic.replication.factor", 1);
    spec.run(|cluster| {
        let cli = cluster.cli();
        let mut client = cluster.client();
        client.create_topic(&NewTopic::new("clicks", 1, 1))?;
        client.produce("clicks", 0, &values("click", 100, 16))?;
        commit(&consumer(cluster.bootstrap(), "peek", "peek")?, "clicks", &[5])?;
        let job = consumer(cluster.bootstrap(), "flink", "flink")?;
        commit(&job, "clicks", &[10])?;
        cli.ok("config set topic/clicks retention.ms=1")?;
        wait_for("the records are deleted", LIMIT, || {
            cli.says("status", 0, "retention has passed 2 stopped groups").map(Some)
        })?;
        let mut assigned = rdkafka::TopicPartitionList::new();
        assigned.add_partition_offset("clicks", 0, rdkafka::Offset::Stored)?;
        job.assign(&assigned)?;
        // It continues at the log's end, where it has nothing to commit.
        wait_for("the ledger has the loss", LIMIT, || {
            drop(job.poll(Duration::from_millis(20)));
            let listed = cli.json("loss list --all")?;
            let losses = listed["losses"].as_array().context("losses")?.iter();
            let brief = losses.map(|loss| json!([loss["reader"], loss["from_offset"], loss["to_offset"]]));
            ensure_eq!(Vec::from_iter(brief), [json!(["flink", 10, 100])]);
            Ok(Some(()))
        })?;
        cli.says("status", 1, "before group flink had read them")?;
        cli.ok("loss ack --all")?;
        cli.says("status", 0, "all data is safe")
    });
}

#[test]
fn a_consumer_that_uses_assign_and_commits_late_loses_only_what_it_has_not_read() {
    let spec = Spec::new(1, 1).small_internal_topics().set("odradek.group.lag.interval.ms", 200);
    spec.set("log.retention.check.interval.ms", 200).run(|cluster| {
        let cli = cluster.cli();
        let mut client = cluster.client();
        let job = consumer(cluster.bootstrap(), "flink", "flink")?;
        for topic in ["read", "unread"] {
            client.create_topic(&NewTopic::new(topic, 1, 1))?;
            client.produce(topic, 0, &values(topic, 300, 16))?;
            commit(&job, topic, &[100])?;
            cli.ok(&format!("consume {topic} --group peek --from earliest -n 120"))?;
            cli.ok(&format!("config set topic/{topic} retention.ms=1"))?;
        }
        let leader = client.connection(&cluster.broker(1).address)?;
        for topic in ["read", "unread"] {
            wait_for("the records are deleted", LIMIT, || {
                Ok((leader.list_offset(topic, 0, -2)?.2 == 300).then_some(()))
            })?;
        }
        // The coordinator sees the old commits in several samples.
        std::thread::sleep(Duration::from_secs(1));
        commit(&job, "read", &[300])?;
        leader.fetch("unread", 0, 150, FetchOptions::default())?;
        let await_loss = || {
            wait_for("the ledger has the loss", LIMIT, || {
                let listed = cli.json("loss list --all")?;
                let losses = listed["losses"].as_array().context("losses")?.iter();
                let brief =
                    losses.map(|loss| json!([loss["reader"], loss["topic"], loss["from_offset"], loss["to_offset"]]));
                ensure_eq!(Vec::from_iter(brief), [json!(["flink", "unread", 150, 300])]);
                Ok(Some(()))
            })
        };
        await_loss()?;
        cli.says("status", 1, "before group flink had read them")?;
        commit(&job, "unread", &[300])?;
        std::thread::sleep(Duration::from_secs(2));
        await_loss()
    });
}

fn a_clock_is_ahead(observers: &Observers<'_>) -> Result<()> {
    observers.fill("sensors", &[500], now_ms() + HOUR_MS / 2)?;
    observers.commit("skewed", "sensors", 0)?;
    observers.says("group lag skewed -o json", r#""verdict":"unknown""#)?;
    observers.says("status", "skewed may be lagging: the timestamps of sensors:0 are ")?;
    observers.page("skewed", "check the producer's clock")?;
    // The console and the broker see the records wait.
    observers.hooks.wait_for("/json", "[WARNING] Odradek shop: quick, 1 group")?;
    observers.metric("lag_max_seconds", "skewed", |seconds| seconds > Some(1.0))?;
    observers.metric("lag_uncertain_partitions", "skewed", |count| count == Some(1.0))?;
    observers.commit("skewed", "sensors", 500)?;
    observers.hooks.wait_for("/json", "[RESOLVED] Odradek shop: quick")?;
    observers.says("status", "exit 0")
}

fn records_are_deleted_unread(observers: &Observers<'_>) -> Result<()> {
    let Observers { console, hooks, .. } = observers;
    // The first unread record is dated 100 ms after the batch's first one, and the alarm rounds down to minutes.
    observers.fill("orders", &[10_000], now_ms() - HOUR_MS / 2 - 5_000)?;
    observers.commit("billing", "orders", 100)?;
    let late: Value =
        serde_json::from_str(&hooks.wait_for("/json", "Group billing is 30 min behind\\nWhy: It has no")?)?;
    let link = format!("http://{}/groups/group?name=billing", console.address);
    ensure_eq!(late["subjects"][0]["url"], link);
    observers.metric("lag_max_seconds", "billing", |seconds| seconds >= Some(1800.0))?;

    let stuck = member(observers.cluster.bootstrap(), "billing", "billing-1", "orders")?;
    observers.says("config set topic/orders retention.ms=1m", "exit 0")?;
    hooks.wait_for("/json", "Group billing has lost up to 9,900 records unread")?;
    observers.says("group why billing", "up to 9,900 records of orders were deleted unread")?;
    observers
        .says("status", "orders:0 lost offsets 100 to 9999: they were deleted before group billing had read them")?;
    observers.says("status", "billing: up to 9,900 records of orders were deleted unread")?;
    observers.page("billing", "billing has lost up to 9,900 records that it had not read")?;
    console.wait_for("/", "1 group has lost records")?;
    picture(console, "/", "overview-lost")?;
    observers.metric("lost_records", "billing", |records| records == Some(9_900.0))?;
    observers.metric("lag_max_seconds", "billing", |seconds| seconds >= Some(1800.0))?;
    ensure!(!hooks.accepted("/json").concat().contains("[RESOLVED] Odradek shop: lag"), "the deletion ended the alarm");

    let manager = Alertmanager::start(observers)?;
    if let Some(manager) = &manager {
        let alerts = manager.wait_for(&["OdradekConsoleHeartbeat", "OdradekConsoleTest", "lag", "lost", "lost"])?;
        // The other one is that of the ledger.
        let lost =
            alerts[3..].iter().find(|alert| alert["labels"]["group"] == "billing").context("the group's alert")?;
        let labels =
            json!({"alertname": "lost", "kind": "lost", "severity": "critical", "cluster": "shop", "group": "billing"});
        ensure_eq!((&lost["labels"], &lost["generatorURL"]), (&labels, &json!(link)));
        ensure!(lost["annotations"]["description"].to_string().contains("9,900 records of orders"), "{alerts:?}");
    }
    observers.says("loss ack --all", "exit 0")?;
    let status = console.run(&format!("odradek -b {} status", observers.cluster.bootstrap()))?;
    ensure!(status.contains("all data is safe") && !status.contains("unread"), "{status}");
    hooks.wait_for("/json", "[RESOLVED] Odradek shop: lost")?;
    observers.metric("lost_records", "billing", |records| records == Some(0.0))?;
    picture(console, "/groups/group?name=billing", "group-acknowledged")?;
    drop(stuck);
    observers.says("group reset-offsets billing --topic orders --to-earliest --execute", "exit 0")?;
    hooks.wait_for("/json", "[RESOLVED] Odradek shop: lag")?;
    if let Some(manager) = &manager {
        manager.wait_for(&["OdradekConsoleHeartbeat", "OdradekConsoleTest"])?;
        observers.alarm("", "delete-channel pager")?;
    }
    observers.says("loss list", "there is no unacknowledged data loss")
}

fn consumers_use_assign(observers: &Observers<'_>) -> Result<()> {
    observers.fill("clicks", &[9_000], now_ms() - 3 * HOUR_MS)?;
    // A consumer that has not subscribed commits as one that uses `assign()`.
    let job = consumer(observers.cluster.bootstrap(), "flink", "test")?;
    commit(&job, "clicks", &[1])?;
    observers.says("group lag flink", "consumers that use assign() may run")?;
    std::thread::scope(|scope| {
        let asking = scope.spawn(|| observers.says("group why flink --sample 1s", "commits without members"));
        for offset in (2..9_000).take_while(|_| !asking.is_finished()) {
            commit(&job, "clicks", &[offset])?;
            std::thread::sleep(Duration::from_millis(100));
        }
        asking.join().expect("the command has not panicked")
    })?;
    let page = observers.page("flink", "flink is 3 hours behind, and reads without members")?;
    ensure!(!page.contains("Start the consumers"), "{page}");
    commit(&job, "clicks", &[9_000])
}

fn a_partition_has_no_commit(observers: &Observers<'_>) -> Result<()> {
    observers.fill("returns", &[5, 700], now_ms() - HOUR_MS)?;
    observers.commit("refunds", "returns", 5)?;
    let member =
        GroupMember::subscribe(consumer(observers.cluster.bootstrap(), "refunds", "refunds-1")?, &["returns"])?;
    wait_for("the member has its partitions", LIMIT, || {
        drop(member.poll(Duration::from_millis(20)));
        Ok((member.assignment()?.count() == 2).then_some(()))
    })?;
    observers.says("status", "refunds may be lagging: returns:1 has 700 records and no commit")?;
    observers.page("refunds", "refunds may be lagging because a partition has no commit")?;
    picture(&observers.console, "/groups", "groups-unknown")?;
    observers.says("group describe refunds -o json", r#""members":1,"lag":700,"#)?;
    observers.says("group lag refunds -o tsv", "\t700\t1\t")?;
    observers.metric("lag_sum_records", "refunds", |records| records == Some(700.0))?;
    observers.metric("lag_uncertain_partitions", "refunds", |count| count == Some(1.0))?;
    observers.metric("lag_max_seconds", "refunds", |seconds| seconds.is_none())
}

/// An Alertmanager without peers and receivers, which is the console's channel `pager`.
struct Alertmanager {
    address: String,
    _process: Process,
    _directory: tempfile::TempDir,
}

impl Alertmanager {
    /// `None`, reported as skipped, on a machine that cannot install it.
    fn start(observers: &Observers<'_>) -> Result<Option<Self>> {
        let Some(program) = install::tool("prometheus-alertmanager") else { return Ok(None) };
        let directory = tempfile::tempdir()?;
        let address = format!("127.0.0.1:{}", free_port());
        std::fs::write(
            directory.path().join("alertmanager.yml"),
            "route: {receiver: none}\nreceivers: [{name: none}]",
        )?;
        let mut command = Command::new(program);
        command.current_dir(&directory).args(["--config.file=alertmanager.yml", "--storage.path=data"]);
        command.args(["--cluster.listen-address=", "--web.listen-address", &address]);
        let process = Process::start(command, &directory.path().join("log"))?;
        let manager = Self { address, _process: process, _directory: directory };
        manager.wait_for(&[])?;
        observers
            .alarm(&format!("http://{}", manager.address), "add-channel pager --kind alertmanager --heartbeat 5s")?;
        observers.alarm("", "test-channel pager")?;
        Ok(Some(manager))
    }

    /// Waits until exactly these alerts are active, and returns them in the order of their names.
    fn wait_for(&self, names: &[&str]) -> Result<Vec<Value>> {
        wait_for("Alertmanager has its alerts", LIMIT, || {
            let mut alerts: Vec<Value> =
                serde_json::from_str(&http::get(&self.address, "/api/v2/alerts", &[])?.text()?)?;
            alerts.sort_by_key(|alert| alert["labels"]["alertname"].to_string());
            ensure_eq!(Vec::from_iter(alerts.iter().filter_map(|alert| alert["labels"]["alertname"].as_str())), names);
            Ok(Some(alerts))
        })
    }
}
