//! Deleted topics that return.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_node::{Connection, World};
use odradek_tests::client::NewTopic;
use odradek_tests::commits;
use odradek_tests::disk::SmallDisk;
use odradek_tests::wire::Batch;
use odradek_tests::{Cluster, Spec, ensure_eq, real, wait_for};
use odradek_wire::{OffsetCommitRequest, OffsetFetchRequest};
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::producer::Producer;
use rdkafka::{Message, Offset, TopicPartitionList};
use serde_json::{Value, json};

use crate::faults::disks::restart_on;
use crate::placement::reassignment::ok;
use crate::protocol::transactions::{LIMIT, producer, read, send};
use crate::values;

pub(crate) fn read_values(cluster: &Cluster, topic: &str, partition: i32, from: i64) -> anyhow::Result<Vec<Vec<u8>>> {
    Ok(cluster.client().read_all(topic, partition, from)?.into_iter().map(|record| record.value).collect())
}

/// The names of the kept logs in a directory, without their ids.
fn kept_in(dir: &Path) -> anyhow::Result<Vec<String>> {
    let names = fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    let names = names.collect::<anyhow::Result<Vec<_>>>()?;
    let mut kept = Vec::from_iter(
        names.iter().filter_map(|name| Some(name.strip_suffix("-kept")?.rsplit_once('.')?.0.to_owned())),
    );
    kept.sort();
    Ok(kept)
}

fn wait_kept(cluster: &Cluster, broker: i32, expected: &[&str]) -> anyhow::Result<()> {
    let dir = cluster.broker(broker).data();
    wait_for(&format!("broker {broker} keeps {expected:?}"), LIMIT, || Ok((kept_in(&dir)? == expected).then_some(())))
}

/// The listed deleted topics, each as its name and its lost partitions.
fn listed(cluster: &Cluster) -> anyhow::Result<Value> {
    let report = ok(cluster, "topic list --deleted")?;
    let topics = report["topics"].as_array().context("topics")?.iter();
    Ok(topics.map(|topic| json!([topic["topic"], topic["lost_partitions"]])).collect())
}

#[test]
fn a_topic_returns_whole_although_brokers_and_controllers_were_down() {
    let spec = Spec::new(1, 3).set("min.insync.replicas", 2).set("offsets.topic.num.partitions", 1);
    spec.run(|cluster| {
        let mut client = cluster.client();
        client.create_topic(&NewTopic::assigned("t", &[&[1, 2, 3], &[3, 2, 1]]).config("retention.ms", -1))?;
        let written = values("first", 40, 100);
        for partition in 0..2 {
            client.wait_isr("t", partition, &[1, 2, 3])?;
            client.produce("t", partition, &written)?;
        }
        ok(cluster, "records delete t --before 10")?;
        ok(cluster, "group reset-offsets readers --topic t --to-offset 25 --execute")?;
        let before = ok(cluster, "topic describe t")?;

        // Broker 3 misses the deletion, and broker 2 the restoration.
        cluster.broker(3).kill()?;
        client.wait_isr("t", 1, &[1, 2])?;
        ensure_eq!(client.connection(cluster.broker(1).advertised())?.delete_topic("t")?, 0);
        wait_kept(cluster, 2, &["t-0", "t-1"])?;
        ensure_eq!(ok(cluster, "topic list")?["topics"], json!([]));
        ensure_eq!(listed(cluster)?, json!([["t", []]]));
        let offsets = ok(cluster, "group describe readers")?;
        ensure!(!offsets.to_string().contains("\"t\""), "the offsets of a deleted topic show: {offsets}");
        cluster.broker(3).start()?;
        wait_kept(cluster, 3, &["t-0", "t-1"])?;
        for node in cluster.brokers().chain(cluster.controllers()) {
            node.stop()?;
        }
        cluster.start_all()?;
        cluster.wait_served()?;
        cluster.broker(2).stop()?;
        ok(cluster, "topic undelete t")?;
        cluster.broker(2).start()?;

        let mut client = cluster.client();
        for partition in 0..2 {
            client.wait_isr("t", partition, &[1, 2, 3])?;
            ensure_eq!(read_values(cluster, "t", partition, 10)?, written[10..]);
            ensure_eq!(client.produce("t", partition, &values("more", 1, 10))?, 40);
        }
        let after = ok(cluster, "topic describe t")?;
        ensure!(after["topic_id"] == before["topic_id"] && after["configs"] == before["configs"], "{after}");
        ensure!(after["partitions"][0]["leader_epoch"].as_i64() > before["partitions"][0]["leader_epoch"].as_i64());
        let ends = ok(cluster, "topic offsets t")?;
        ensure!(ends["partitions"][0]["earliest"] == 10, "deleted records have returned: {ends}");
        let offsets = ok(cluster, "group describe readers")?;
        ensure!(offsets.to_string().contains(":25"), "the committed offsets are lost: {offsets}");
        for broker in cluster.brokers() {
            let log = broker.log_text();
            ensure!(kept_in(&broker.data())?.is_empty() && !log.contains("log.stray"), "{log}");
        }
        Ok(())
    });
}

#[test]
fn deleted_topics_of_one_name_return_under_other_names_or_are_removed() {
    Spec::new(1, 1).run(|cluster| {
        let mut client = cluster.client();
        let mut ids = Vec::new();
        for generation in ["first", "second", "third", "fourth"] {
            ok(cluster, "topic delete t --if-exists")?;
            ids.push(ok(cluster, "topic create t")?["topic_id"].as_str().context("an id")?.to_owned());
            client.produce("t", 0, &values(generation, 3, 20))?;
        }
        cluster.broker_cli().says("topic undelete t", 5, "--as")?;
        cluster.broker_cli().says("topic undelete u", 4, "no deleted topic u is kept")?;
        cluster.broker_cli().says("topic undelete t --id 7", 2, "not a topic id")?;
        cluster.broker_cli().says("topic undelete t --as a/b", 1, "Topic name is invalid")?;
        ok(cluster, "topic undelete t --as last --dry-run")?;
        ok(cluster, "topic undelete t --as last")?;
        // The broker learns of this one only when it starts.
        cluster.broker(1).stop()?;
        ok(cluster, &format!("topic undelete t --id {} --as oldest", ids[0]))?;
        ok(cluster, "topic delete t")?;
        ok(cluster, "topic undelete t --as newest")?;
        cluster.broker(1).start()?;
        for (topic, generation) in [("oldest", "first"), ("last", "third"), ("newest", "fourth")] {
            ensure_eq!(read_values(cluster, topic, 0, 0)?, values(generation, 3, 20), "{topic}");
        }

        ok(cluster, "topic create t")?;
        ok(cluster, "topic delete last --purge")?;
        ok(cluster, "topic delete oldest")?;
        ensure_eq!(listed(cluster)?, json!([["oldest", []], ["t", []]]));
        ok(cluster, "topic delete t --deleted")?;
        ok(cluster, "topic describe t")?;
        wait_kept(cluster, 1, &["oldest-0"])?;
        ok(cluster, "config set brokers odradek.topic.undelete.ms=500")?;
        wait_kept(cluster, 1, &[])?;
        ensure_eq!(listed(cluster)?, json!([]));
        let changes = ok(cluster, "changes")?.to_string();
        for summary in ["restored topic t as last (1 partition)", "removed the records of deleted topic oldest"] {
            ensure!(changes.contains(summary), "{changes}");
        }
        Ok(())
    });
}

/// The offsets that OffsetFetch lists for a group, as `topic=offset`.
fn listed_offsets(cluster: &Cluster, group: &str) -> anyhow::Result<Vec<String>> {
    let (host, port) = cluster.broker(1).advertised().split_once(':').context("HOST:PORT")?;
    let request = OffsetFetchRequest { group_id: group.into(), topics: None, ..OffsetFetchRequest::default() };
    wait_for("the coordinator answers", LIMIT, || {
        let response = real::block_on(async {
            let mut connection = Connection::open(&World::real(), host, port.parse()?, "odradek-tests", LIMIT).await?;
            anyhow::Ok(connection.call(7, &request).await?)
        })?;
        ensure!(response.error_code == 0, "error {}", response.error_code);
        let offsets = response.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|partition| format!("{}={}", topic.name, partition.committed_offset))
        });
        Ok(Some(offsets.collect()))
    })
}

#[test]
fn an_offset_that_was_stored_without_its_topics_id_returns_too() {
    Spec::new(1, 1).small_internal_topics().run(|cluster| {
        ok(cluster, "topic create t")?;
        ok(cluster, "group reset-offsets readers --topic t --to-earliest --execute")?;
        // The format of an offset with a retention of its own has no topic id.
        let commit = OffsetCommitRequest { retention_time_ms: 86_400_000, ..commits::commit("readers", "t", [0], 33) };
        let (host, port) = cluster.broker(1).advertised().split_once(':').context("HOST:PORT")?;
        real::block_on(async {
            let mut connection = Connection::open(&World::real(), host, port.parse()?, "odradek-tests", LIMIT).await?;
            anyhow::Ok(connection.call(2, &commit).await?)
        })?;
        cluster.broker(1).kill()?;
        cluster.broker(1).start()?;
        ensure_eq!(listed_offsets(cluster, "readers")?, ["t=33"]);
        ok(cluster, "topic delete t")?;
        wait_for("the offset is hidden", LIMIT, || Ok(listed_offsets(cluster, "readers")?.is_empty().then_some(())))?;
        ok(cluster, "topic undelete t")?;
        cluster.client().end_offset("t", 0)?;
        ensure_eq!(listed_offsets(cluster, "readers")?, ["t=33"]);
        Ok(())
    });
}

#[test]
fn committed_offsets_return_although_the_group_has_committed_in_the_next_topic_of_the_name() {
    let spec = Spec::new(1, 1).set("offsets.topic.num.partitions", 1).set("offsets.topic.replication.factor", 1);
    let spec = spec.set("transaction.state.log.replication.factor", 1).set("transaction.state.log.min.isr", 1);
    spec.set("transaction.state.log.num.partitions", 1).set("log.cleaner.backoff.ms", 100).run(|cluster| {
        let create = || {
            let id = ok(cluster, "topic create t")?["topic_id"].as_str().context("an id")?.to_owned();
            cluster.client().produce("t", 0, &values("v", 30, 10))?;
            anyhow::Ok(id)
        };
        let commit = |group: &str, offset: i64| {
            ok(cluster, &format!("group reset-offsets {group} --topic t --to-offset {offset} --execute")).map(drop)
        };
        let first = create()?;
        commit("readers", 20)?;
        // This transaction is still open when the group commits in the next topic.
        let consumer: BaseConsumer = real::config(cluster.bootstrap()).set("group.id", "readers").create()?;
        let mut offsets = TopicPartitionList::new();
        offsets.add_partition_offset("t", 0, Offset::Offset(25))?;
        let transactional = producer(cluster, "late")?;
        transactional.begin_transaction()?;
        transactional.send_offsets_to_transaction(&offsets, &consumer.group_metadata().context("a group")?, LIMIT)?;
        ok(cluster, "topic delete t")?;
        let second = create()?;
        commit("readers", 3)?;
        transactional.commit_transaction(LIMIT)?;
        assert_eq!(listed_offsets(cluster, "readers")?, ["t=3"]);

        // The next coordinator loads a log in which every key has one record.
        ok(cluster, "config set topic/__consumer_offsets segment.ms=1 min.cleanable.dirty.ratio=0")?;
        wait_for("the first commit is compacted away", LIMIT, || {
            commit("others", 1)?;
            let records = cluster.client().read_all("__consumer_offsets", 0, 0)?;
            Ok(records.first().filter(|record| record.offset > 1).map(drop))
        })?;
        cluster.broker(1).kill()?;
        cluster.broker(1).start()?;
        cluster.wait_served()?;

        ok(cluster, "topic delete t")?;
        ok(cluster, &format!("topic undelete t --id {first}"))?;
        ok(cluster, &format!("topic undelete t --id {second} --as u"))?;
        cluster.client().end_offset("u", 0)?;
        assert_eq!(listed_offsets(cluster, "readers")?, ["t=25", "u=3"]);
        offsets.add_partition("u", 0);
        let committed = consumer.committed_offsets(offsets, LIMIT)?;
        let committed = Vec::from_iter(committed.elements().iter().map(|element| element.offset()));
        assert_eq!(committed, [Offset::Offset(25), Offset::Offset(3)]);

        commit("readers", 26)?;
        assert_eq!(listed_offsets(cluster, "readers")?, ["t=26", "u=3"]);
        ok(cluster, "group delete-offsets readers --topic t")?;
        assert_eq!(listed_offsets(cluster, "readers")?, ["u=3"]);
        Ok(())
    });
}

#[test]
fn a_replica_whose_files_are_gone_never_leads_as_if_it_had_them() {
    Spec::new(1, 2).run(|cluster| {
        let mut client = cluster.client();
        client.create_topic(&NewTopic::assigned("t", &[&[1, 2]]))?;
        client.wait_isr("t", 0, &[1, 2])?;
        let written = values("kept", 20, 100);
        client.produce("t", 0, &written)?;
        ok(cluster, "topic delete t")?;
        wait_kept(cluster, 1, &["t-0"])?;
        // The controller does not know of the loss when it makes broker 1 eligible to lead.
        cluster.broker(2).stop()?;
        cluster.broker(1).stop()?;
        for entry in fs::read_dir(cluster.broker(1).data())? {
            let path = entry?.path();
            if path.to_string_lossy().ends_with("-kept") {
                fs::remove_dir_all(path)?;
            }
        }
        ok(cluster, "topic undelete t")?;
        cluster.broker(1).start()?;
        let controller = cluster.active_controller()?;
        wait_for("the loss is reported", LIMIT, || {
            Ok(controller.log_text().contains("replica.records_lost").then_some(()))
        })?;
        cluster.broker(2).start()?;
        cluster.client().wait_isr("t", 0, &[1, 2])?;
        ensure_eq!(read_values(cluster, "t", 0, 0)?, written);
        Ok(())
    });
}

#[test]
fn the_oldest_deleted_topic_gives_way_before_a_producer_is_refused() {
    const MIB: usize = 1 << 20;
    if !SmallDisk::is_available() {
        return;
    }
    Spec::new(1, 1).set("odradek.disk.free.soft.percent", 10).run(|cluster| {
        let disk = SmallDisk::mount(cluster.scratch("small")?, 40)?;
        cluster.broker(1).stop()?;
        fs::copy(cluster.broker(1).data().join("meta.properties"), disk.path().join("meta.properties"))?;
        cluster.broker(1).start()?;
        restart_on(cluster, 1, &[disk.path()])?;
        let mut client = cluster.client();
        let mut fill = |topic: &str, mebibytes: usize| {
            client.create_topic(&NewTopic::new(topic, 1, 1))?;
            client.produce(topic, 0, &values("first", 1, 10))?;
            let batch = Batch::of(&values(topic, 4, MIB / 16)).encode();
            for _ in 0..4 * mebibytes {
                let produced = client.connection(cluster.broker(1).advertised())?.produce(topic, 0, &batch, -1)?;
                ensure!(produced.error == 0, "a producer of {topic} is refused with {}", produced.error);
                std::thread::sleep(Duration::from_millis(20));
            }
            anyhow::Ok(())
        };
        for (topic, mebibytes) in [("older", 20), ("newer", 4)] {
            fill(topic, mebibytes)?;
            ok(cluster, &format!("topic delete {topic}"))?;
        }
        fill("growing", 18)?;
        ensure_eq!(kept_in(disk.path())?, ["newer-0"]);
        ensure!(cluster.broker(1).log_text().contains("topic.records_removed"));
        let expected = json!([["newer", []], ["older", [0]]]);
        wait_for("the loss is listed", LIMIT, || Ok((listed(cluster)? == expected).then_some(())))?;

        cluster.broker_cli().says("topic undelete older", 1, "--force")?;
        ok(cluster, "topic undelete older --force")?;
        ok(cluster, "topic undelete newer")?;
        ensure_eq!(cluster.client().produce("older", 0, &values("again", 1, 10))?, 0);
        ensure_eq!(read_values(cluster, "newer", 0, 0)?.len(), 1 + 4 * 4 * 4);
        Ok(())
    });
}

#[test]
fn a_deleted_topic_shows_its_size_and_gives_way_before_the_disk_alarms() {
    const MIB: u64 = 1 << 20;
    if !SmallDisk::is_available() {
        return;
    }
    Spec::new(1, 1).run(|cluster| {
        let disk = SmallDisk::mount(cluster.scratch("small")?, 40)?;
        fs::copy(cluster.broker(1).data().join("meta.properties"), disk.path().join("meta.properties"))?;
        restart_on(cluster, 1, &[disk.path()])?;
        let mut client = cluster.client();
        let mut fill = |topic: &str, mebibytes: u64| {
            client.create_topic(&NewTopic::new(topic, 1, 1))?;
            for _ in 0..2 * mebibytes {
                client.produce(topic, 0, &values(topic, 8, 1 << 16))?;
                // A faster writer would make the broker enlarge its reserve.
                std::thread::sleep(Duration::from_millis(50));
            }
            anyhow::Ok(())
        };
        fill("large", 10)?;
        ok(cluster, "topic delete large")?;
        let kept = || anyhow::Ok(ok(cluster, "broker log-dirs")?["directories"][0]["kept_bytes"].as_u64());
        let bytes = wait_for("the kept bytes show", LIMIT, || Ok(kept()?.filter(|bytes| *bytes > 0)))?;
        ensure!((10 * MIB..11 * MIB).contains(&bytes), "{bytes}");
        let listed = ok(cluster, "topic list --deleted --sort size")?;
        ensure!(listed["topics"][0]["bytes"] == bytes, "{listed}");

        // The disk is 82 % full, and far from its soft limit.
        fill("growing", 23)?;
        wait_for("the deleted topic gives way", LIMIT, || Ok((kept()? == Some(0)).then_some(())))?;
        ensure!(kept_in(disk.path())?.is_empty());
        Ok(())
    });
}

#[test]
fn a_purge_reaches_a_stopped_broker() {
    Spec::new(1, 2).set("log.segment.delete.delay.ms", 100).run(|cluster| {
        let mut client = cluster.client();
        for topic in ["gone-at-once", "gone-later", "gone-kept"] {
            client.create_topic(&NewTopic::assigned(topic, &[&[1, 2]]))?;
            client.produce(topic, 0, &values(topic, 3, 20))?;
        }
        ok(cluster, "topic delete gone-kept")?;
        wait_kept(cluster, 2, &["gone-kept-0"])?;
        cluster.broker(2).stop()?;
        ok(cluster, "topic delete gone-at-once --purge")?;
        ok(cluster, "topic delete gone-later")?;
        ok(cluster, "topic delete gone-later gone-kept --deleted")?;
        cluster.broker(2).start()?;
        wait_for("the records are gone", LIMIT, || {
            let names = fs::read_dir(cluster.broker(2).data())?.flatten().map(|entry| entry.file_name());
            let left = Vec::from_iter(names.filter(|name| name.to_string_lossy().starts_with("gone")));
            ensure!(left.is_empty(), "{left:?} are left");
            Ok(Some(()))
        })
    });
}

#[test]
fn a_transaction_that_the_deletion_interrupted_neither_hangs_nor_shows() {
    let spec = Spec::new(1, 1).set("transaction.state.log.num.partitions", 1);
    spec.set("transaction.state.log.replication.factor", 1).set("transaction.state.log.min.isr", 1).run(|cluster| {
        cluster.client().create_topic(&NewTopic::new("t", 1, 1))?;
        let interrupted = producer(cluster, "interrupted")?;
        interrupted.begin_transaction()?;
        send(&interrupted, "t", 0, "committed")?;
        interrupted.commit_transaction(LIMIT)?;
        interrupted.begin_transaction()?;
        send(&interrupted, "t", 0, "aborted")?;
        interrupted.flush(LIMIT)?;
        cluster.client().produce("t", 0, &[b"plain".to_vec()])?;
        ok(cluster, "topic delete t")?;
        wait_kept(cluster, 1, &["t-0"])?;
        drop(interrupted);
        // The successor aborts the transaction, and the deleted partition gets no marker.
        let successor = producer(cluster, "interrupted")?;
        ensure!(cluster.broker(1).log_text().contains("transaction.marker_skipped"));

        ok(cluster, "topic undelete t")?;
        cluster.client().wait_isr("t", 0, &[1])?;
        successor.begin_transaction()?;
        send(&successor, "t", 0, "later")?;
        successor.commit_transaction(LIMIT)?;
        wait_for("the last commit is readable", LIMIT, || {
            Ok((read(cluster, "t", 0, "read_committed")? == ["committed", "plain", "later"]).then_some(()))
        })
    });
}

#[test]
fn a_deletion_leaves_no_offset_under_the_topics_name_in_the_log() {
    Spec::new(1, 1).small_internal_topics().run(|cluster| {
        cluster.client().create_topic(&NewTopic::new("orders", 1, 1))?;
        let reader: BaseConsumer = real::config(cluster.bootstrap()).set("group.id", "readers").create()?;
        let mut position = TopicPartitionList::new();
        position.add_partition_offset("orders", 0, Offset::Offset(25))?;
        wait_for("the commit", LIMIT, || Ok(Some(reader.commit(&position, rdkafka::consumer::CommitMode::Sync)?)))?;
        real::delete_topic(cluster.bootstrap(), "orders")?;
        let monitor: BaseConsumer = real::config(cluster.bootstrap()).set("group.id", "monitor").create()?;
        let mut log = TopicPartitionList::new();
        log.add_partition_offset("__consumer_offsets", 0, Offset::Beginning)?;
        monitor.assign(&log)?;
        wait_for("the tombstone", LIMIT, || {
            let Some(record) = monitor.poll(Duration::from_millis(100)).transpose()? else { return Ok(None) };
            let is_of_topic = record.key().is_some_and(|key| key.windows(6).any(|part| part == b"orders"));
            Ok((is_of_topic && record.payload().is_none()).then_some(()))
        })?;
        ok(cluster, "topic undelete orders")?;
        wait_for("the restored offset", LIMIT, || {
            let committed = reader.committed_offsets(position.clone(), LIMIT)?;
            ensure_eq!(committed.elements()[0].offset(), Offset::Offset(25));
            Ok(Some(()))
        })
    });
}
