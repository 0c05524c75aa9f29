//! Listeners for IPv4 and IPv6 at once, and a cluster whose nodes have only IPv6 addresses.

use std::net::{TcpListener, TcpStream};

use anyhow::ensure;
use odradek_tests::Cli;
use odradek_tests::client::{Connection, NewTopic};
use odradek_tests::cluster::free_port;
use odradek_tests::wire::Reader;
use odradek_tests::{skip, wait_for};

use super::{LIMIT, configure, port};
use crate::monitoring::logs::with_groups;
use crate::values;

/// Joins a group through this address, and returns the group's description.
fn described_member(address: &str, group: &str) -> anyhow::Result<String> {
    let mut connection = Connection::open(address)?;
    wait_for("a member joins", LIMIT, || {
        let mut find_coordinator = connection.request(10, 0);
        find_coordinator.string(group);
        connection.call(find_coordinator)?;
        let mut join = connection.request(11, 0);
        join.string(group).i32(60_000).string("").string("test").i32(1).string("any").bytes(&[]);
        Ok((Reader(&connection.call(join)?).i16()? == 0).then_some(()))
    })?;
    // As in Kafka, a new group is described only once its first record is committed.
    wait_for("the group exists", LIMIT, || {
        let mut describe = connection.request(15, 0);
        describe.i32(1).string(group);
        let description = String::from_utf8_lossy(&connection.call(describe)?).into_owned();
        Ok(Some(description).filter(|description| !description.contains("Dead")))
    })
}

#[test]
fn wildcards_serve_both_families_and_nodes_reach_each_other_by_ipv6() {
    if TcpListener::bind("[::1]:0").is_err() {
        return skip("the loopback interface has no IPv6 address");
    }
    let metrics = free_port();
    with_groups().run_prepared(
        |cluster| {
            let broker = cluster.broker(1);
            let controller = cluster.node("controller-1");
            for node in cluster.nodes() {
                configure(node, &format!("controller.quorum.voters=101@[::1]:{}", port(controller)))?;
            }
            configure(controller, &format!("listeners=CONTROLLER://0.0.0.0:{}", port(controller)))?;
            configure(broker, &format!("listeners=PLAINTEXT://0.0.0.0:{}", port(broker)))?;
            configure(broker, &format!("advertised.listeners=PLAINTEXT://[::1]:{}", port(broker)))?;
            configure(broker, &format!("odradek.metrics.listener=:{metrics}"))?;
            configure(broker, "max.connections.per.ip=0\nmax.connections.per.ip.overrides=127.0.0.1:99,[::1]:99")?;
            cluster.format()
        },
        |cluster| {
            let [broker, controller] =
                [cluster.broker(1), cluster.node("controller-1")].map(|node| format!("[::1]:{}", port(node)));
            let mut client = cluster.client();
            client.create_topic(&NewTopic::new("orders", 1, 1))?;
            client.produce("orders", 0, &values("a", 3, 10))?;

            for (address, host) in [(cluster.bootstrap(), "/127.0.0.1"), (&broker, "/0:0:0:0:0:0:0:1")] {
                let description = described_member(address, &format!("group-{}", host.len()))?;
                ensure!(description.contains(host), "{description:?}");
            }
            for host in ["127.0.0.1", "::1"] {
                TcpStream::connect((host, metrics))?;
            }
            for (words, address) in [(["quorum", "status"], &controller), (["broker", "list"], &broker)] {
                let output = Cli::bootstrap(&broker).flag("--admin", &controller).ok(&words.join(" "))?;
                ensure!(output.contains(address), "{output}");
            }
            Ok(())
        },
    );
}
