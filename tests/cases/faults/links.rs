//! Nodes that half work, and the wrong node at a known address.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::ensure;
use odradek_tests::client::NewTopic;
use odradek_tests::cluster::Node;
use odradek_tests::disk::SmallDisk;
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};
use rdkafka::producer::Producer;

use super::disks::restart_on;
use crate::protocol::transactions::{producer, read, send};
use crate::values;

const LIMIT: Duration = Duration::from_secs(30);
/// How long names lead to the wrong nodes.
const STALE_FOR: Duration = Duration::from_secs(2);

/// Makes new connections to each of `nodes` reach the one `by` places after it. Zero corrects the addresses.
fn rotate_addresses(cluster: &Cluster, nodes: &[&Node], by: usize) {
    for (node, reached) in nodes.iter().zip(nodes.iter().cycle().skip(by)) {
        cluster.network().redirect(cluster.link_end(node), &reached.address);
    }
}

#[test]
fn links_to_the_wrong_node_are_dropped() {
    Spec::new(3, 3).small_internal_topics().proxied().run(|cluster| {
        markers_arrive_after_brokers_had_each_others_addresses(cluster)?;
        a_leader_is_found_after_controllers_had_each_others_addresses(cluster)
    });
}

fn markers_arrive_after_brokers_had_each_others_addresses(cluster: &Cluster) -> anyhow::Result<()> {
    cluster.client().create_topic(&NewTopic::assigned("t", &[&[1], &[2], &[3]]))?;
    let writer = producer(cluster, "id")?;
    writer.begin_transaction()?;
    (0..3).try_for_each(|partition| send(&writer, "t", partition, "value"))?;
    writer.flush(LIMIT)?;

    let brokers = Vec::from_iter(cluster.brokers());
    rotate_addresses(cluster, &brokers, 1);
    for (one, other) in [(1, 2), (2, 3), (3, 1)] {
        cluster.network().reset(cluster.link_end(cluster.broker(one)), cluster.link_end(cluster.broker(other)));
    }
    writer.commit_transaction(LIMIT)?;
    std::thread::sleep(STALE_FOR);
    rotate_addresses(cluster, &brokers, 0);

    (0..3).try_for_each(|partition| {
        wait_for("the record is committed", LIMIT, || {
            Ok((read(cluster, "t", partition, "read_committed")? == ["value"]).then_some(()))
        })
    })
}

fn a_leader_is_found_after_controllers_had_each_others_addresses(cluster: &Cluster) -> anyhow::Result<()> {
    let controllers = Vec::from_iter(cluster.controllers());
    cluster.controllers().try_for_each(Node::kill)?;
    rotate_addresses(cluster, &controllers, 1);
    cluster.controllers().try_for_each(Node::start)?;
    wait_for("the wrong nodes are noticed", LIMIT, || {
        Ok((cluster.controllers_logged("listener.wrong_node") > 0).then_some(()))
    })?;
    rotate_addresses(cluster, &controllers, 0);

    cluster.active_controller()?;
    cluster.client().create_topic(&NewTopic::new("after", 1, 3))?;
    cluster.client().wait_isr("after", 0, &[1, 2, 3]).map(drop)
}

#[test]
fn an_active_controller_that_nobody_reaches_steps_down_and_fences_nobody() {
    Spec::new(3, 2).proxied().run(|cluster| {
        let mut client = cluster.client();
        client.create_topic(&NewTopic::assigned("t", &[&[1, 2]]))?;
        let former = cluster.active_controller()?;
        cluster.network().close_port(cluster.link_end(former));

        wait_for("it steps down", LIMIT, || Ok(former.log_text().contains("controller.unreachable").then_some(())))?;
        client.produce("t", 0, &values("meanwhile", 1, 10))?;
        client.create_topic(&NewTopic::new("after", 1, 2))?;
        // The former leader cannot hear its successor, and names itself until its lease has ended.
        wait_for("another one is active", LIMIT, || Ok((cluster.active_controller()?.id != former.id).then_some(())))?;
        ensure_eq!(cluster.controllers_logged("broker.fenced"), 0);
        Ok(())
    });
}

/// Writes with `acks=all` to the partitions that broker 3 has `lost`, for two seconds. No write may wait for
/// `replica.lag.time.max.ms`, which is 30 s.
fn writes_do_not_wait(cluster: &Cluster, topic: &str, lost: &[i32]) -> anyhow::Result<()> {
    let mut client = cluster.client();
    let began = Instant::now();
    for _ in 0..20 {
        for partition in lost {
            client.produce(topic, *partition, &values("after", 4, 64 << 10))?;
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    ensure!(began.elapsed() < Duration::from_secs(15), "the writes took {:?}", began.elapsed());
    lost.iter().try_for_each(|partition| client.wait_isr(topic, *partition, &[1, 2]).map(drop))
}

#[test]
fn a_follower_with_a_failed_or_full_disk_delays_no_write() {
    Spec::new(1, 3).run(|cluster| {
        let mut client = cluster.client();
        let first = cluster.broker(3).data();
        let second = cluster.scratch("second")?;
        restart_on(cluster, 3, &[&first, &second])?;
        client.create_topic(&NewTopic::assigned("failed", &[&[1, 2, 3], &[1, 2, 3]]))?;
        for partition in 0..2 {
            client.produce("failed", partition, &values("before", 1, 10))?;
        }
        let lost = Vec::from_iter((0..2).filter(|index| second.join(format!("failed-{index}")).exists()));
        ensure_eq!(lost.len(), 1, "partitions in the second directory");
        fs::rename(&second, second.with_extension("away"))?;
        fs::write(&second, "no directory")?;
        client.wait_isr("failed", lost[0], &[1, 2])?;
        writes_do_not_wait(cluster, "failed", &lost)?;

        if !SmallDisk::is_available() {
            return Ok(());
        }
        let disk = SmallDisk::mount(cluster.scratch("disk")?, 48)?;
        let data = disk.path().join("data");
        // A broker formats a new directory only beside one that it has.
        restart_on(cluster, 3, &[&data, &first])?;
        restart_on(cluster, 3, &[&data])?;
        client.create_topic(&NewTopic::assigned("full", &[&[1, 2, 3]]))?;
        client.produce("full", 0, &values("before", 1, 10))?;
        disk.fill()?;
        writes_do_not_wait(cluster, "full", &[0])?;
        disk.clear()?;
        client.wait_isr("full", 0, &[1, 2, 3])?;
        cluster.broker(3).kill()
    });
}
