//! An uneventful month raises no alarm. Retention that empties every partition stands for the end of a week.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use odradek_tests::client::NewTopic;
use odradek_tests::console::Console;
use odradek_tests::real::{self, GroupMember};
use odradek_tests::{Cli, Cluster, Spec, ensure_eq, wait_for};
use rdkafka::Message;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use serde_json::json;

use super::LIMIT;
use super::receivers::MockReceiver;
use crate::administration::roll::roll_brokers;
use crate::commands::undo::{commit, consumer, member};
use crate::monitoring::metrics::scraped;
use crate::values;

/// Each has one partition.
const TOPICS: [&str; 5] = ["orders", "payments", "closings", "former", "scratch"];

struct Shop<'a> {
    cluster: &'a Cluster,
    cli: Cli,
    hooks: MockReceiver,
    payer: BaseProducer,
}

#[test]
#[ignore = "long: takes minutes"]
fn an_uneventful_month_leaves_the_ledger_empty_and_a_true_loss_still_raises_the_alarm() {
    let spec = Spec::new(1, 4)
        .set("odradek.metrics.listener", "127.0.0.1:0")
        .set("odradek.group.lag.interval.ms", 300)
        .set("log.retention.check.interval.ms", 200)
        .set("offsets.topic.num.partitions", 2)
        .set("transaction.state.log.num.partitions", 1)
        .set("group.initial.rebalance.delay.ms", 0)
        .set("odradek.controlled.shutdown.linger.ms", 0)
        .set("odradek.balance.mode", "full")
        .set("odradek.balance.settle.ms", 0)
        // The brokers share the disk of the machine, which may be well filled.
        .set("odradek.balance.disk.percent", 100);
    spec.run(|cluster| {
        let cli = cluster.cli();
        // The fourth broker is bought later.
        cluster.broker(4).stop()?;
        wait_for("broker 4 is gone", LIMIT, || cli.ok("broker unregister 4").map(Some))?;
        TOPICS.iter().try_for_each(|topic| cluster.client().create_topic(&NewTopic::new(topic, 1, 3)))?;
        let console = Console::start(cluster, &["--interval", "300ms"])?;
        let hooks = MockReceiver::webhooks()?;
        console.run(&format!(
            "ODRADEK_ALARM_URL=http://{}/json/ odradek console alarm add-channel json --kind json --dir '{}'",
            hooks.address,
            console.dir().display()
        ))?;
        let payer: BaseProducer = real::config(cluster.bootstrap()).set("transactional.id", "payer").create()?;
        payer.init_transactions(LIMIT)?;
        let shop = Shop { cluster, cli, hooks, payer };

        let idle = shop.start_idle_groups().context("the idle groups")?;
        for week in 0..4 {
            shop.work(week).with_context(|| format!("the work of week {week}"))?;
            match week {
                0 | 3 => roll_brokers(cluster)?,
                1 => shop.grow()?,
                _ => shop.shrink()?,
            }
            shop.check_quiet().with_context(|| format!("the end of week {week}"))?;
        }
        shop.a_stopped_group_returns_too_late().context("the true loss")?;
        drop(idle);
        Ok(())
    });
}

impl Shop<'_> {
    /// They stay where they are for the whole month, while their leaders and coordinators restart and move.
    fn start_idle_groups(&self) -> Result<[GroupMember; 3]> {
        let bootstrap = self.cluster.bootstrap();
        self.pay("closings")?;
        let audit = self.deploy("audit", "closings", 4)?;

        self.produce("former", 20)?;
        commit(&consumer(bootstrap, "moved", "moved")?, "former", &[5])?;
        self.commit_no_position("moved", "orders")?;
        let moved = member(bootstrap, "moved", "moved", "closings")?;

        self.produce("scratch", 20)?;
        let tester = member(bootstrap, "tester", "tester", "scratch")?;
        commit(&tester, "scratch", &[5])?;
        self.cli.ok("records delete scratch --before latest")?;
        Ok([audit, moved, tester])
    }

    fn work(&self, week: usize) -> Result<()> {
        self.produce("orders", 50)?;
        self.pay("payments")?;
        let running = [self.deploy("billing", "orders", 50)?, self.deploy("books", "payments", 4)?];
        self.cli.ok(&format!("consume orders --group peek-{week} --from earliest -n 5"))?;
        self.expire(&TOPICS)?;
        self.check_quiet()?;
        drop(running);
        Ok(())
    }

    fn grow(&self) -> Result<()> {
        self.produce("former", 20)?;
        self.cluster.broker(4).start()?;
        wait_for("the new broker has its share", LIMIT, || {
            let report = self.cli.json("balance")?;
            ensure!(report["state"] == "balanced", "{report}");
            Ok(self.cli.ok("broker log-dirs 4 -o json")?.contains("partition").then_some(()))
        })
    }

    fn shrink(&self) -> Result<()> {
        self.cli.says("broker decommission 2", 0, "is decommissioned")?;
        self.cluster.broker(2).wait_exit(LIMIT).map(drop)
    }

    fn produce(&self, topic: &str, count: usize) -> Result<()> {
        self.cluster.client().produce(topic, 0, &values(topic, count, 20)).map(drop)
    }

    /// Two committed transactions of two records each, and then an aborted one.
    fn pay(&self, topic: &str) -> Result<()> {
        for is_committed in [true, true, false] {
            self.payer.begin_transaction()?;
            for _ in 0..2 {
                self.payer.send(BaseRecord::<str, str>::to(topic).payload("payment")).map_err(|(error, _)| error)?;
                self.payer.flush(LIMIT)?;
            }
            if is_committed { self.payer.commit_transaction(LIMIT)? } else { self.payer.abort_transaction(LIMIT)? }
        }
        Ok(())
    }

    /// Starts a new version of a consumer, which reads so many records and commits the offset after the last one.
    fn deploy(&self, group: &str, topic: &str, records: usize) -> Result<GroupMember> {
        let mut config = real::config(self.cluster.bootstrap());
        config.set("group.id", group).set("enable.auto.commit", "false").set("auto.offset.reset", "earliest");
        let consumer: BaseConsumer = config.set("fetch.wait.max.ms", "100").create()?;
        let member = GroupMember::subscribe(consumer, &[topic])?;
        let mut offsets = Vec::new();
        wait_for(&format!("{group} has read {topic}"), LIMIT, || {
            while let Some(record) = member.poll(Duration::from_millis(20)) {
                offsets.push(record?.offset());
            }
            ensure_eq!(offsets.len(), records);
            Ok(Some(()))
        })?;
        commit(&member, topic, &[offsets[records - 1] + 1])?;
        ensure_eq!(member.assignment()?.count(), 1);
        Ok(member)
    }

    /// librdkafka leaves such an offset out of its request.
    fn commit_no_position(&self, group: &str, topic: &str) -> Result<()> {
        let mut client = self.cluster.client();
        wait_for("-1 is committed", LIMIT, || {
            for broker in self.cluster.brokers().filter(|broker| broker.is_running()) {
                let connection = client.connection(&broker.address)?;
                // OffsetCommit 2: the group, no generation, no member, the broker's retention, and one partition.
                let mut request = connection.request(8, 2);
                request.string(group).i32(-1).string("").i64(-1);
                request.i32(1).string(topic).i32(1).i32(0).i64(-1).string("");
                if connection.call(request)?.ends_with(&[0, 0]) {
                    return Ok(Some(()));
                }
            }
            Ok(None)
        })
    }

    fn expire(&self, topics: &[&str]) -> Result<()> {
        let mut client = self.cluster.client();
        for topic in topics {
            self.cli.ok(&format!("config set topic/{topic} retention.ms=1"))?;
        }
        for topic in topics {
            wait_for(&format!("{topic} is empty"), LIMIT, || {
                let leader = client.leader(topic, 0)?.1;
                let (_, _, start, _) = client.connection(&leader)?.list_offset(topic, 0, -2)?;
                ensure_eq!(start, client.end_offset(topic, 0)?);
                Ok(Some(()))
            })?;
            self.cli.ok(&format!("config set topic/{topic} retention.ms=7d"))?;
        }
        Ok(())
    }

    /// Waits for the end of a broker's next measurement of the lag, and returns its metrics.
    fn next_measurement(&self, broker: i32) -> Result<String> {
        let since = Instant::now();
        wait_for("a measurement of the lag", LIMIT, || {
            let elapsed = since.elapsed().as_secs_f64();
            let scrape = scraped(self.cluster.broker(broker))?;
            let age = scrape.lines().find_map(|line| line.strip_prefix("odradek_group_lag_age_seconds ")?.parse().ok());
            Ok(age.is_some_and(|age: f64| age < elapsed).then_some(scrape))
        })
    }

    /// The first measurement may have begun earlier, and a member has lost records from the second one on that shows it.
    fn check_quiet(&self) -> Result<()> {
        let running = Vec::from_iter(self.cluster.brokers().filter(|broker| broker.is_running()));
        std::thread::scope(|scope| {
            let watch = |id| {
                for _ in 0..3 {
                    let scrape = self.next_measurement(id)?;
                    let mut lost = scrape.lines().filter(|line| line.starts_with("odradek_group_lost_records{"));
                    ensure_eq!(lost.find(|line| !line.ends_with(" 0.0")), None::<&str>);
                }
                anyhow::Ok(())
            };
            let watches = Vec::from_iter(running.iter().map(|broker| scope.spawn(move || watch(broker.id))));
            watches.into_iter().try_for_each(|watch| watch.join().expect("no panic"))
        })?;
        let status = wait_for("the cluster is healthy", LIMIT, || {
            let status = self.cli.run("status")?;
            // A verdict of loss must not even be brief.
            Ok(Some(if status.out.contains("records are lost") {
                status.text()
            } else {
                status.expect(0, "all data is safe")?
            }))
        })?;
        ensure!(status.contains("all data is safe"), "{status}");
        for group in ["audit", "books", "billing"] {
            self.cli.says(&format!("group lag {group}"), 0, "caught up")?;
        }
        ensure_eq!(self.cli.json("loss list --all")?["losses"], json!([]));
        ensure_eq!(self.hooks.accepted("/json").iter().find(|message| message.contains("CRITICAL")), None::<&String>);
        Ok(())
    }

    fn a_stopped_group_returns_too_late(&self) -> Result<()> {
        self.pay("payments")?;
        self.expire(&["payments"])?;
        self.cli.says("group lag books", 0, "records of payments were deleted unread")?;
        self.cli.says("status", 0, "retention has passed 5 stopped groups")?;
        for broker in self.cluster.brokers().filter(|broker| broker.is_running()) {
            (0..2).try_for_each(|_| self.next_measurement(broker.id).map(drop))?;
        }
        self.pay("payments")?;
        let _member = self.deploy("books", "payments", 4)?;
        self.hooks.wait_for("/json", "CRITICAL")?;
        // Each call of `pay` takes 9 offsets, and its last record is the fifth.
        self.cli.says(
            "status",
            1,
            "payments:0 lost offsets 36 to 40: they were deleted before group books had read them",
        )?;
        self.cli.ok("loss ack --all")?;
        self.hooks.wait_for("/json", "RESOLVED")?;
        self.cli.says("status", 0, "all data is safe")
    }
}
