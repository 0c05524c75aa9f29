//! The console's pages of the cluster: each action is made over HTTP, and verified with a Kafka client.

use anyhow::{Context, Result, ensure};
use odradek_node::{Connection, World};
use odradek_tests::client::{Client, NewTopic};
use odradek_tests::console::Console;
use odradek_tests::{Cluster, Spec, ensure_eq, real, wait_for};
use odradek_wire::ApiVersionsRequest;
use rdkafka::admin::ResourceSpecifier;

use super::topics::{LIMIT, await_config, previewed, row_of};
use crate::values;

const SECRET: &str = "hunter2-secret";

#[test]
fn brokers_are_configured_balanced_and_retired() {
    Spec::new(1, 3).set("auto.leader.rebalance.enable", false).set("min.insync.replicas", 1).run(|cluster| {
        // Without the controllers' addresses, the console has to find them.
        let console = Console::start_at(cluster.bootstrap(), &["--interval", "500ms"])?;
        let page = console.wait_for("/cluster", "3 brokers serve, and controller")?;
        ensure!(page.rows().iter().any(|row| row[1] == "active" && row[4] != "unknown"), "{page}");
        manages_brokers(&console, cluster.bootstrap())?;
        stops_a_decommission(&console, &mut cluster.client())?;
        elects_unclean(&console, cluster)?;
        decommissions(&console, cluster)
    });
}

/// The actions that Apache Kafka has too. They need the brokers 1 and 2.
pub fn manages_brokers(console: &Console, bootstrap: &str) -> Result<()> {
    let mut client = Client::new(bootstrap);
    changes_configs(console, bootstrap)?;
    hides_secrets(console)?;
    updates_a_feature(console, bootstrap)?;
    throttles_and_cancels_a_move(console, &mut client, bootstrap)?;
    elects_the_preferred_leader(console, &mut client)
}

fn changes_configs(console: &Console, bootstrap: &str) -> Result<()> {
    let broker = ResourceSpecifier::Broker(1);
    let name = "message.max.bytes";
    let form = console.get("/cluster/settings?config=message.max.bytes")?;
    let preview = previewed(console, &form, &[("value", "2MiB")], "has accepted a dry run")?;
    await_config(bootstrap, broker, name, Some("1048588"))?;
    console.confirm(&preview, "")?.expect("Changed message.max.bytes of all brokers")?;
    await_config(bootstrap, broker, name, Some("2097152"))?;

    let form = console.get("/cluster/settings?id=1&config=message.max.bytes")?;
    console.run(&previewed(console, &form, &[("value", "3MiB")], "From 2MiB to 3MiB")?.command()?)?;
    await_config(bootstrap, broker, name, Some("3145728"))?;
    let row = row_of(&console.get("/cluster/broker?id=1")?, name)?;
    ensure!(row[1..4] == ["3MiB", "2MiB", "the broker"], "{row:?}");
    console.confirm(&console.get("/cluster/settings?id=1&config=message.max.bytes&reset=yes")?, "")?;
    await_config(bootstrap, broker, name, Some("2097152"))?;

    // A topic's name for a config is accepted, as it could be a plugin's.
    let form = console.get("/cluster/settings?id=1&config=retention.ms")?;
    let preview = previewed(console, &form, &[("value", "-1")], "Did you mean log.retention.ms?")?;
    console.confirm(&preview, "")?.expect("but it has no effect")?;
    console.wait_for("/cluster/broker?id=1", "Brokers have no such config")?;

    let fixed = console.post("/cluster/settings?id=1&config=node.id", &[("value", "7")])?;
    fixed.expect("Cannot update these configs dynamically").map(drop)
}

fn hides_secrets(console: &Console) -> Result<()> {
    let form = console.get("/cluster/settings?id=1&config=plugin.token")?;
    let preview = previewed(console, &form, &[("value", SECRET)], "plugin.token=SECRET")?;
    let done = console.confirm(&preview, "")?;
    let page = console.wait_for("/cluster/broker?id=1", "hidden")?;
    ensure_eq!(row_of(&page, "plugin.token")?[1], "hidden", "{page}");
    let refused = console.post("/cluster/settings?config=ssl.key.password", &[("value", SECRET)])?;
    ensure!(refused.status == 400, "{refused}");
    for text in [preview.body, done.body, page.body, refused.body, console.log_text()] {
        ensure!(!text.contains(SECRET), "{text}");
    }
    Ok(())
}

fn updates_a_feature(console: &Console, bootstrap: &str) -> Result<()> {
    let form = console.get("/cluster/feature?name=transaction.version")?;
    console.submit(&form, "Preview", &[("level", "9")])?.expect("INVALID_UPDATE_VERSION")?;
    console.confirm(&previewed(console, &form, &[("level", "1")], "from level 2 to 1")?, "transaction.version")?;
    await_transaction_version(bootstrap, 1)?;
    console.run(&previewed(console, &form, &[("level", "2")], "from level 1 to 2")?.command()?)?;
    await_transaction_version(bootstrap, 2)
}

fn throttles_and_cancels_a_move(console: &Console, client: &mut Client, bootstrap: &str) -> Result<()> {
    let moved = ResourceSpecifier::Topic("moved");
    let list = "follower.replication.throttled.replicas";
    create_large(client, "moved", 1)?;
    let form = console.follow(&console.get("/cluster/moves")?, "Plan a reassignment")?;
    console.submit(&form, "Show the plan", &[("throttle", "0")])?.expect("Enter a rate above 0")?;
    let fields = [("topics", "mov*"), ("brokers", "2"), ("throttle", "1KiB/s")];
    let preview = previewed(console, &form, &fields, "1 new replica copies 3.8 MiB")?;
    preview.expect("replication takes about 65 minutes")?.expect("1 partition changes its leader")?;
    console.confirm(&preview, "")?;
    await_replicas(client, "moved", &[2, 1])?;
    await_config(bootstrap, moved, list, Some("0:2"))?;
    let page = console.wait_for("/cluster/moves", "of 3.8 MiB copied")?;
    page.expect("1 partition is moving, for about")?.expect("1 KiB/s is in force for 1 partition")?;

    let cancellation = console.follow(&page, "Cancel all")?;
    console.confirm(&cancellation, "")?.expect("Cancelled 1 move")?;
    await_replicas(client, "moved", &[1])?;
    console.run(&cancellation.command()?)?;
    console.run(&preview.command()?)?;
    await_replicas(client, "moved", &[2, 1])?;
    let form = console.follow(&console.get("/cluster/moves")?, "Throttle")?;
    console.confirm(&previewed(console, &form, &[("throttle", "1GiB/s")], "1 running move")?, "")?;
    await_replicas(client, "moved", &[2])?;
    ensure_eq!(client.read_all("moved", 0, 0)?.len(), 8, "all records have moved");

    let page = console.wait_for("/cluster/moves", "A throttle of 1 GiB/s remains")?;
    let removal = console.follow(&page, "Remove the throttle")?;
    console.confirm(&removal, "")?.expect("Removed the throttle")?;
    await_config(bootstrap, moved, list, Some(""))?;
    console.run(&removal.command()?).map(drop)
}

fn elects_the_preferred_leader(console: &Console, client: &mut Client) -> Result<()> {
    let form = console.follow(&console.get("/topics/topic?name=moved")?, "Move…")?;
    console.submit(&form, "Preview", &[("replicas", "9")])?.expect("Enter running brokers")?;
    console.confirm(&previewed(console, &form, &[("replicas", "1, 2")], "1 new replica")?, "")?;
    ensure_eq!(client.wait_isr("moved", 0, &[1, 2])?.leader, 2, "a move keeps the leader");
    let preview = console.wait_for("/cluster/elect?name=moved", "broker 1: +1, broker 2: -1")?;
    console.confirm(&preview, "")?.expect("Elected 1 leader")?;
    wait_for("broker 1 leads", LIMIT, || Ok((client.leader("moved", 0)?.0 == 1).then_some(())))?;
    console.run(&preview.command()?).map(drop)
}

fn stops_a_decommission(console: &Console, client: &mut Client) -> Result<()> {
    create_large(client, "leaving", 3)?;
    for (path, value) in [
        ("/topics/settings?name=leaving&config=follower.replication.throttled.replicas", "*"),
        ("/cluster/settings?config=follower.replication.throttled.rate", "1KiB/s"),
    ] {
        console.confirm(&console.post(path, &[("value", value)])?, "")?.expect("Changed")?;
    }
    let preview = console.wait_for("/cluster/decommission?id=3", "1 replica moves to other brokers, 3.8 MiB")?;
    let page = console.confirm(&preview, "broker 3")?;
    page.expect("Broker 3 is being decommissioned")?.expect("1 replica to go")?;
    wait_for("the replica moves", LIMIT, || Ok((replicas(client, "leaving")?.len() == 2).then_some(())))?;
    let reversal = console.follow(&page, "Keep the broker")?;
    console.confirm(&reversal, "")?.expect("Broker 3 stays")?;
    await_replicas(client, "leaving", &[3])?;
    console.run(&reversal.command()?)?;
    console.confirm(&console.get("/cluster/moves/throttle?off=yes")?, "").map(drop)
}

fn elects_unclean(console: &Console, cluster: &Cluster) -> Result<()> {
    let mut client = cluster.client();
    client.create_topic(&NewTopic::assigned("risky", &[&[1, 2]]))?;
    client.produce("risky", 0, &values("both", 20, 10))?;
    cluster.broker(2).stop()?;
    client.wait_isr("risky", 0, &[1])?;
    let form = console.get("/topics/settings?name=risky&config=min.insync.replicas")?;
    previewed(console, &form, &[("value", "2")], "1 partition falls below min.insync.replicas")?;
    client.produce("risky", 0, &values("one", 30, 10))?;
    // This preview makes the console read the ends.
    console.wait_for("/topics/delete?name=risky", "50 records are deleted, about")?;
    cluster.broker(1).stop()?;
    cluster.broker(2).start()?;
    console.wait_for("/topics/topic?name=risky", "has 1 partition without a leader")?;
    let preview = console.wait_for("/cluster/elect/unclean?name=risky", "At least 30 acknowledged records are lost")?;
    console.confirm(&preview, "risky")?.expect("Elected 1 leader")?;
    ensure_eq!(cluster.client().read_all("risky", 0, 0)?.len(), 20, "the records of broker 2 remain");
    console.run(&preview.command()?).map(drop)
}

fn decommissions(console: &Console, cluster: &Cluster) -> Result<()> {
    console.run(&console.get("/cluster/decommission?id=3")?.command()?)?;
    console.wait_for("/cluster/broker?id=3", "Broker 3 is not registered")?;
    cluster.broker(3).wait_exit(LIMIT)?;
    ensure_eq!(cluster.client().read_all("leaving", 0, 0)?.len(), 8, "all records have moved");
    console.get("/cluster/decommission?id=2")?.expect("no other broker serves").map(drop)
}

/// A topic of 4 MB on one broker. A throttle lets only the first fetch through.
fn create_large(client: &mut Client, topic: &str, broker: i32) -> Result<()> {
    client.create_topic(&NewTopic::assigned(topic, &[&[broker]]))?;
    (0..8).try_for_each(|_| client.produce(topic, 0, &values("large", 1, 500_000)).map(drop))
}

fn replicas(client: &mut Client, topic: &str) -> Result<Vec<i32>> {
    Ok(client.metadata(Some(&[topic]))?.partition(topic, 0).context("the partition")?.replicas.clone())
}

fn await_replicas(client: &mut Client, topic: &str, expected: &[i32]) -> Result<()> {
    wait_for(&format!("{topic} is on {expected:?}"), LIMIT, || {
        let found = replicas(client, topic)?;
        ensure!(found == expected, "it is on {found:?}");
        Ok(Some(()))
    })
}

fn await_transaction_version(bootstrap: &str, level: i16) -> Result<()> {
    let (host, port) = bootstrap.split(',').next().and_then(|address| address.split_once(':')).context("HOST:PORT")?;
    let request = ApiVersionsRequest {
        client_software_name: "tests".into(),
        client_software_version: "1".into(),
        ..Default::default()
    };
    wait_for(&format!("transaction.version is {level}"), LIMIT, || {
        real::block_on(async {
            let mut connection = Connection::open(&World::real(), host, port.parse()?, "tests", LIMIT).await?;
            let mut features = connection.call(3, &request).await?.finalized_features.into_iter();
            Ok(features.any(|one| one.name == "transaction.version" && one.max_version_level == level).then_some(()))
        })
    })
}
