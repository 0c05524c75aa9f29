//! The first requests to a cluster: while its broker starts, and while it has too few brokers for its internal topics.

use std::time::Duration;

use anyhow::ensure;
use odradek_tests::client::{Connection, NewTopic};
use odradek_tests::wire::{Reader, error};
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};

use crate::monitoring::logs::wait_line_after;

const LIMIT: Duration = Duration::from_secs(60);
const ROUNDS: i32 = 3;

/// Restarts the only broker, and returns a connection that was opened as soon as its port was bound.
fn restart(cluster: &Cluster) -> anyhow::Result<Connection> {
    let broker = cluster.broker(1);
    broker.stop()?;
    broker.start()?;
    wait_for("the port is bound", LIMIT, || Connection::open(&broker.address).map(Some))
}

/// CreatePartitions v0: the error code.
fn grow(connection: &mut Connection, topic: &str, count: i32) -> anyhow::Result<i16> {
    let mut request = connection.request(37, 0);
    request.i32(1).string(topic).i32(count).i32(-1).i32(10_000).i8(0);
    let body = connection.call(request)?;
    let mut response = Reader(&body);
    response.take(8)?;
    response.string()?;
    response.i16()
}

fn find_coordinator(address: &str, key_type: i8) -> anyhow::Result<()> {
    let mut connection = Connection::open(address)?;
    let mut request = connection.request(10, 1);
    request.string("any").i8(key_type);
    connection.call(request).map(drop)
}

#[test]
fn a_starting_broker_holds_creations_until_it_serves() {
    Spec::new(1, 1).set("odradek.controlled.shutdown.linger.ms", 0).run(|cluster| {
        for round in 0..ROUNDS {
            let name = format!("created-{round}");
            let (code, message) = restart(cluster)?.create_topic(&NewTopic::new(&name, 1, 1))?;
            ensure_eq!(code, error::NONE, "{message}");
            ensure_eq!(grow(&mut restart(cluster)?, &name, 2)?, error::NONE);

            // Nobody repeats this request.
            let name = format!("automatic-{round}");
            restart(cluster)?.metadata(Some(&[name.as_str()][..]), true)?;
            wait_for(&name, LIMIT, || cluster.cli().ok(&format!("topic describe {name}")).map(Some))?;

            let broker = cluster.broker(1);
            broker.stop()?;
            let mark = broker.log_text().len();
            broker.start()?;
            wait_line_after(broker, mark, "broker.registered", &[])?;
            cluster.cli().ok(&format!("topic create by-grpc-{round} --replication-factor 1"))?;
        }
        Ok(())
    });
}

#[test]
fn status_names_an_internal_topic_that_lacks_brokers_until_its_config_is_lowered() {
    let spec = Spec::new(1, 1).set("offsets.topic.replication.factor", 3);
    spec.set("transaction.state.log.replication.factor", 3).run(|cluster| {
        let broker = cluster.broker(1);
        let cli = cluster.cli();
        find_coordinator(&broker.address, 0)?;
        find_coordinator(&broker.address, 1)?;
        for words in [
            "__consumer_offsets cannot be created: offsets.topic.replication.factor is 3, and the cluster has 1 broker",
            "__transaction_state cannot be created: transaction.state.log.replication.factor is 3",
            "start more brokers, or remove this config",
        ] {
            wait_for(words, LIMIT, || {
                let status = cli.run("status")?;
                let text = Vec::from_iter(status.out.split_whitespace()).join(" ");
                ensure!(status.code != Some(0) && text.contains(words), "{status}");
                Ok(Some(()))
            })?;
        }

        broker.stop()?;
        let config = std::fs::read_to_string(broker.config())?;
        std::fs::write(broker.config(), format!("{config}\noffsets.topic.replication.factor=1\n"))?;
        broker.start()?;
        cluster.wait_served()?;
        find_coordinator(&broker.address, 0)?;
        wait_for("the topic exists", LIMIT, || cli.ok("topic describe __consumer_offsets").map(Some))?;
        wait_for("no problem is left", LIMIT, || cli.ok("status").map(Some)).map(drop)
    });
}

#[test]
fn a_broker_that_is_down_does_not_block_an_internal_topic() {
    Spec::new(1, 3).set("offsets.topic.num.partitions", 1).run(|cluster| {
        cluster.broker(3).stop()?;
        let broker = cluster.broker(1);
        find_coordinator(&broker.address, 0)?;
        wait_for("the topic exists", LIMIT, || cluster.cli().ok("topic describe __consumer_offsets").map(Some))?;
        ensure!(!broker.log_text().contains("cannot be created"), "{}", broker.log_text());
        Ok(())
    });
}
