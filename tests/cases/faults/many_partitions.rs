//! Many partitions on one broker, with fewer open files than partitions, through stops and crashes.

use std::fs;
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_tests::client::{Connection, NewTopic};
use odradek_tests::cluster::Node;
use odradek_tests::wire::Batch;
use odradek_tests::{Cluster, Spec, ensure_eq, real, wait_for};
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::{Offset, TopicPartitionList};

use crate::values;

const PARTITIONS: i32 = 600;
const OPEN_FILES_MAX: usize = 40;
/// For sockets, directories, locks, the runtime.
const OTHERS_MAX: usize = 60;
const NOTICE_LIMIT: Duration = Duration::from_secs(30);

/// What the broker has open: all of it, and of that the files of partitions.
fn descriptors(cluster: &Cluster) -> anyhow::Result<(usize, usize)> {
    let broker = cluster.broker(1);
    let pid = broker.pid().context("it runs")?;
    let data = broker.data();
    let open: Vec<_> =
        fs::read_dir(format!("/proc/{pid}/fd"))?.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok()).collect();
    let of_logs = open.iter().filter(|path| path.parent().is_some_and(|dir| dir != data && dir.starts_with(&data)));
    Ok((open.len(), of_logs.count()))
}

/// From here on the node cannot open more.
fn limit_descriptors(node: &Node, count: usize) -> anyhow::Result<()> {
    use rustix::process::{Pid, Resource, Rlimit, prlimit};
    let pid = node.pid().and_then(|pid| Pid::from_raw(pid as i32)).context("it runs")?;
    let limit = Some(count as u64);
    prlimit(Some(pid), Resource::Nofile, Rlimit { current: limit, maximum: limit })?;
    Ok(())
}

/// Opens `count` idle connections, or as many as the node and its listener's backlog take.
fn leak_connections(node: &Node, count: usize) -> anyhow::Result<Vec<TcpStream>> {
    let address: std::net::SocketAddr = node.address.parse()?;
    Ok((0..count).map_while(|_| TcpStream::connect_timeout(&address, Duration::from_secs(5)).ok()).collect())
}

fn check_descriptors(cluster: &Cluster) -> anyhow::Result<()> {
    let (_, of_logs) = descriptors(cluster)?;
    ensure!(of_logs <= OPEN_FILES_MAX, "{of_logs} files of logs are open");
    // A busy broker notices a moment later that connections were closed.
    wait_for("few descriptors", NOTICE_LIMIT, || {
        let (all, _) = descriptors(cluster)?;
        ensure!(all <= OPEN_FILES_MAX + OTHERS_MAX, "{all} descriptors");
        Ok(Some(()))
    })
}

#[test]
fn leaked_connections_leave_the_descriptors_that_logs_need() {
    const WIDE: i32 = 30;
    const LIMIT: usize = 320;
    Spec::new(1, 1).run(|cluster| {
        let broker = cluster.broker(1);
        cluster.client().create_topic(&NewTopic::new("wide", WIDE, 1))?;
        let mut writer = Connection::open(&broker.address)?;
        writer.api_versions()?;
        limit_descriptors(broker, LIMIT)?;
        let leaked = leak_connections(broker, LIMIT)?;
        wait_for("clients wait", NOTICE_LIMIT, || Ok(broker.log_text().contains("connections.full").then_some(())))?;

        for partition in 0..WIDE {
            ensure_eq!(writer.produce("wide", partition, &Batch::of(&values("v", 1, 10)).encode(), 1)?.error, 0);
        }
        let (all, of_logs) = descriptors(cluster)?;
        ensure!(of_logs >= WIDE as usize && all < LIMIT - LIMIT / 16, "{all} descriptors, {of_logs} of logs");
        ensure!(!broker.log_text().contains("descriptors.exhausted"), "the broker has run out of descriptors");
        drop(leaked);
        cluster.client().produce("wide", 0, &values("after", 1, 10)).map(drop)
    });
}

#[test]
fn a_leader_without_descriptors_hands_over_and_delays_no_write() {
    use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};
    Spec::new(1, 3).run(|cluster| {
        // Broker 1 follows nothing, so it has no connection to the next leader.
        let mut client = cluster.client();
        client.create_topic(&NewTopic::assigned("t", &[&[1, 2, 3]]))?;
        client.produce("t", 0, &values("before", 1, 10))?;
        let pid = cluster.broker(1).pid().and_then(|pid| Pid::from_raw(pid as i32)).context("it runs")?;
        let before = prlimit(Some(pid), Resource::Nofile, Rlimit { current: Some(3), ..getrlimit(Resource::Nofile) })?;

        let mut other = Connection::open(&cluster.broker(2).address)?;
        wait_for("broker 1 neither leads nor is waited for", Duration::from_secs(10), || {
            let metadata = other.metadata(Some(&["t"]), false)?;
            let partition = metadata.partition("t", 0).context("the partition")?;
            Ok((partition.leader == 2 && !partition.isr.contains(&1)).then_some(()))
        })?;
        ensure_eq!(other.produce("t", 0, &Batch::of(&values("meanwhile", 1, 10)).encode(), -1)?.error, 0);

        prlimit(Some(pid), Resource::Nofile, before)?;
        cluster.client().wait_isr("t", 0, &[1, 2, 3])?;
        ensure_eq!(cluster.client().read_all("t", 0, 0)?.len(), 2);
        Ok(())
    });
}

#[test]
#[ignore = "long: takes minutes"]
fn many_partitions_are_served_with_few_descriptors_through_stops_and_crashes() {
    Spec::new(1, 1).set("odradek.log.open.files.max", OPEN_FILES_MAX).run(|cluster| {
        let mut client = cluster.client();
        client.create_topic(&NewTopic::new("many", PARTITIONS, 1))?;
        ensure_eq!(descriptors(cluster)?.1, 0, "a partition that nobody uses has nothing open");
        for round in 0..3 {
            let mut client = cluster.client();
            for partition in 0..PARTITIONS {
                let offset = client.produce("many", partition, &values("many", 2, 100))?;
                ensure!(offset == 2 * round, "partition {partition}, round {round}: offset {offset}");
            }
            check_descriptors(cluster)?;
            limit_descriptors(cluster.broker(1), OPEN_FILES_MAX + OTHERS_MAX)?;
            let broker = cluster.broker(1);
            if round == 1 {
                broker.kill()?;
            } else {
                ensure!(broker.stop()?.success(), "the broker stops in order");
            }
            broker.start()?;
            cluster.wait_served()?;
            let mut client = cluster.client();
            for partition in (0..PARTITIONS).step_by(7) {
                let found = client.read_all("many", partition, 0)?.len() as i64;
                ensure!(found == 2 * (round + 1), "partition {partition}, round {round}: {found} records");
            }
            check_descriptors(cluster)?;
        }
        let log = cluster.broker(1).log_text();
        ensure!(!log.contains("rebuilding the indexes"), "no index was missed");
        ensure!(log.contains("opened the logs"), "the start says what it did");
        ensure!(!log.contains("replica.failed"), "the files were as the summaries of the clean stops say");
        ensure!(!log.contains("not closed cleanly") && !log.contains("is full"), "few descriptors are enough to stop");
        Ok(())
    });
}

#[test]
#[ignore = "long: 2,000 partitions"]
fn neither_a_fetch_of_2000_partitions_nor_a_crowd_of_clients_takes_the_descriptors_of_files() {
    const WIDE: i32 = 2_000;
    let spec = Spec::new(1, 1).small_internal_topics().set("odradek.log.open.files.max", 512);
    spec.run(|cluster| {
        let broker = cluster.broker(1);
        limit_descriptors(broker, 1_024)?;
        cluster.client().create_topic(&NewTopic::new("wide", WIDE, 1))?;
        let producer: BaseProducer = real::config(cluster.bootstrap()).set("acks", "1").create()?;
        let write = || -> anyhow::Result<()> {
            for partition in 0..WIDE {
                let record = BaseRecord::<(), str>::to("wide").partition(partition).payload("record");
                producer.send(record).map_err(|(error, _)| error)?;
            }
            Ok(())
        };
        write()?;
        producer.flush(2 * NOTICE_LIMIT)?;

        let consumer: BaseConsumer = real::config(cluster.bootstrap()).set("group.id", "reader").create()?;
        let mut all = TopicPartitionList::new();
        (0..WIDE).try_for_each(|partition| all.add_partition_offset("wide", partition, Offset::Offset(0)))?;
        consumer.assign(&all)?;
        write()?;
        for _ in 0..2 * WIDE {
            consumer.poll(2 * NOTICE_LIMIT).context("no record")??;
        }
        ensure!(!broker.log_text().contains("ulimit -n"), "the broker has run out of descriptors");

        // More clients connect than the broker may have descriptors. It can still open the file of any partition.
        let mut client = cluster.client();
        client.produce("wide", 0, &values("late", 1, 10))?;
        limit_descriptors(broker, descriptors(cluster)?.0 + 100)?;
        let crowd = leak_connections(broker, 120)?;
        wait_for("a client that is not served", NOTICE_LIMIT, || {
            let log = broker.log_text();
            Ok((log.contains("descriptors.exhausted") || log.contains("connections.full")).then_some(()))
        })?;
        for partition in (1..WIDE).step_by(100) {
            ensure_eq!(client.produce("wide", partition, &values("late", 1, 10))?, 2);
        }
        drop(crowd);
        let log = broker.log_text();
        ensure!(!log.contains("disk.offline") && !log.contains("replica.failed"), "{log}");
        Ok(())
    });
}
