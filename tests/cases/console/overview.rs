//! The overview with the watcher and the history behind it, and every page of the navigation on Apache Kafka.

use std::time::Duration;

use anyhow::{Result, ensure};
use odradek_common::time::Timestamp;
use odradek_records::RecordBatchBuilder;
use odradek_tests::client::NewTopic;
use odradek_tests::console::{Console, WebPage};
use odradek_tests::kafka::{KafkaNode, KafkaTools};
use odradek_tests::wire::now_ms;
use odradek_tests::{Client, Cluster, Spec, wait_for};

const LIMIT: Duration = Duration::from_secs(60);
const FAST: [&str; 2] = ["--interval", "200ms"];
const HEALTHY: &str = "All data is safe. Nothing needs you.";
const COPIES: &str = "Under-replicated partitions";
/// More than one request to a coordinator holds.
const GROUPS: usize = 260;

/// Creates `orders`, whose partition 0 has a record from 20 minutes ago and one from now.
fn create_orders(client: &mut Client, topic: &NewTopic) -> Result<()> {
    client.create_topic(topic)?;
    for (age_ms, value) in [(20 * 60_000, "first-order"), (0, "second-order")] {
        let mut batch = RecordBatchBuilder::new();
        batch.append(Timestamp(now_ms() - age_ms), None, Some(value.as_bytes()));
        client.produce_batch("orders", 0, &batch.build()?)?;
    }
    Ok(())
}

/// Commits an offset of partition 0 of `orders`, by FindCoordinator v0 and OffsetCommit v2. Broker 1 must be the coordinator.
fn commit(client: &mut Client, address: &str, group: &str, offset: i64) -> Result<()> {
    wait_for("the commit succeeds", LIMIT, || {
        let connection = client.connection(address)?;
        let mut find = connection.request(10, 0);
        find.string(group);
        connection.call(find)?;
        let mut request = connection.request(8, 2);
        request.string(group).i32(-1).string("").i64(-1).i32(1).string("orders").i32(1).i32(0).i64(offset).string("");
        Ok(connection.call(request)?.ends_with(&[0, 0]).then_some(()))
    })
}

/// The highest value of a chart, from its description for screen readers.
pub fn highest(page: &WebPage, title: &str) -> Option<f64> {
    let description = page.body.split_once(&format!("aria-label=\"{title}: "))?.1.split_once('"')?.0;
    description.split_once(" to ")?.1.split([' ', '/']).next()?.replace(',', "").parse().ok()
}

/// Produces until a chart shows traffic.
fn await_traffic(console: &Console, client: &mut Client, title: &str) -> Result<()> {
    wait_for("the chart shows traffic", LIMIT, || {
        client.produce("orders", 1, &[vec![b'x'; 1_000]])?;
        Ok(highest(&console.get("/?range=1h")?, title).filter(|rate| *rate > 0.0).map(drop))
    })
}

fn row(page: &WebPage, part: &str) -> Vec<String> {
    page.rows().into_iter().find(|row| row.iter().any(|cell| cell.contains(part))).unwrap_or_default()
}

#[test]
fn the_overview_follows_lag_failures_and_an_outage_and_keeps_its_history() {
    Spec::new(1, 2).run(|cluster| {
        let mut client = cluster.client();
        let first = cluster.broker(1);
        let second = cluster.broker(2);
        client.create_topic(&NewTopic::assigned("__consumer_offsets", &[&[1, 2]]))?;
        let orders = NewTopic::assigned("orders", &[&[2, 1], &[1, 2]]).config("min.insync.replicas", 1);
        create_orders(&mut client, &orders)?;
        // The console knows only the broker that fails later.
        let console = Console::start_at(second.advertised(), &FAST)?;
        let page = console.wait_for("/", HEALTHY)?;
        page.expect("1 topic with 2 partitions on 2 brokers")?.expect("Leaders are spread evenly")?;
        assert_eq!([first, second].map(|broker| row(&page, broker.advertised())[1].clone()), ["2", "1"], "leaders");
        await_traffic(&console, &mut client, "Written")?;

        groups_are_late_by_their_own_offsets(cluster, &console)?;

        second.kill()?;
        console.wait_for("/", "3 partitions have replicas out of sync")?;
        let page = console.wait_for("/", "Some data is under-replicated. One broker is down.")?;
        page.expect("Broker 2 is down")?.expect("3 replicas are missing")?;
        console.set_header("Accept-Language", "zh");
        console.get("/")?.expect("部分数据的副本不足。1 个 Broker 已离线。")?;
        console.set_header("Accept-Language", "en");

        // Without a broker, the charts can only come from the files.
        first.kill()?;
        console.wait_for("/", "These are the last known values")?;
        console.kill();
        console.restart()?;
        for range in ["1h", "24h", "14d"] {
            let page = console.wait_for(&format!("/?range={range}"), "No broker responds")?;
            ensure!(highest(&page, COPIES) == Some(3.0) && highest(&page, "Written") > Some(0.0), "{}", page.body);
        }
        first.start().and_then(|()| second.start())?;
        console.wait_for("/", HEALTHY).map(drop)
    });
}

fn groups_are_late_by_their_own_offsets(cluster: &Cluster, console: &Console) -> Result<()> {
    let mut client = cluster.client();
    let coordinator = cluster.broker(1).advertised();
    for number in 1..GROUPS {
        commit(&mut client, coordinator, &format!("current-{number}"), 1 + number as i64 % 2)?;
    }
    commit(&mut client, coordinator, "late <script>", 0)?;
    let page = console.wait_for("/", "All data is safe. One group is falling behind.")?;
    page.expect(&format!("{GROUPS} groups"))?.expect("late <script> is 2")?.expect(" minutes behind on orders")?;
    ensure!(!page.body.contains("late <script>"));
    let lags = console.run(&format!("odradek group lag -o tsv -b {coordinator}"))?;
    let with_lag = |records| lags.lines().filter(|line| line.split('\t').nth(2) == Some(records)).count();
    assert_eq!(["0", "1", "2"].map(with_lag), [GROUPS / 2, GROUPS / 2 - 1, 1], "{lags}");
    commit(&mut client, coordinator, "late <script>", 2)?;
    console.wait_for("/", HEALTHY).map(drop)
}

#[test]
#[ignore = "long: waits for timeouts"]
fn the_overview_leaves_a_broker_that_is_cut_off_or_frozen() {
    Spec::new(1, 3).proxied().run(|cluster| {
        cluster.client().create_topic(&NewTopic::new("orders", 3, 3))?;
        let console = Console::start_at(&cluster.broker(1).address, &FAST)?;
        console.wait_for("/", HEALTHY)?;
        cluster.isolate(1);
        console.wait_for("/", "Broker 1 is down")?;
        cluster.network().heal(true);
        console.wait_for("/", HEALTHY)?;
        cluster.broker(2).pause()?;
        console.wait_for("/", "Broker 2 is down")?;
        cluster.broker(2).resume()?;
        console.wait_for("/", HEALTHY).map(drop)
    });
}

#[test]
#[ignore = "long: Apache Kafka"]
fn every_page_shows_the_facts_of_apache_kafka() -> Result<()> {
    let Some(tools) = KafkaTools::new() else { return Ok(()) };
    let _permit = odradek_tests::cluster::Permit::take();
    let kafka = KafkaNode::start(&tools, &[])?;
    let mut client = Client::new(&kafka.bootstrap);
    create_orders(&mut client, &NewTopic::new("orders", 2, 1).config("retention.ms", 3 * 86_400_000))?;
    commit(&mut client, &kafka.bootstrap, "billing", 0)?;
    let console = Console::start_at(&kafka.bootstrap, &FAST)?;

    let overview = console.wait_for("/", "All data is safe. One group is falling behind.")?;
    overview.expect("Apache Kafka: 1 topic with 2 partitions on 1 broker")?.expect("billing is 2")?;
    assert_eq!(row(&overview, "active").first().map(|name| name.starts_with("1 ")), Some(true), "the controller");
    await_traffic(&console, &mut client, "Written (estimate)")?;

    let open = |entry: &str| -> Result<WebPage> {
        let page = console.follow(&overview, entry)?;
        ensure!(page.status == 200, "{entry}: {}", page.text());
        Ok(page)
    };
    let topics = open("Topics")?;
    ensure!(row(&topics, "orders").iter().any(|cell| cell.contains("billing")), "{}", topics.text());
    console.follow(&topics, "orders")?.expect("retention.ms")?.expect("3 days")?;
    open("Messages")?;
    console.wait_for("/messages?topic=orders&from=oldest&q=-order&wait=1", "first-order")?.expect("second-order")?;
    let groups = open("Groups")?;
    ensure!(row(&groups, "billing").iter().any(|cell| cell == "2"), "{}", groups.text());
    console.follow(&groups, "billing")?.expect("minutes behind")?;
    open("Transactions")?.expect("No coordinator has an open transaction")?;
    open("Cluster")?.expect(&kafka.bootstrap)?.expect("metadata.version")?;
    open("Mirrors")?.expect("Apache Kafka has no mirrors")?;
    open("Alarms")?.expect("checked every")?;
    open("Timeline")?.expect("Apache Kafka").map(drop)
}
