//! A broker returns with a log that compaction, retention or a person has made wrong, and leads later.
//!
//! Each case ends with the other brokers stopped, and reads what that replica gives a consumer.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use bytes::Bytes;
use odradek_common::time::Timestamp;
use odradek_records::{Batch, Batches, RecordBatchBuilder};
use odradek_tests::client::{Client, NewTopic};
use odradek_tests::cluster::Node;
use odradek_tests::wire::now_ms;
use odradek_tests::{Cluster, Spec, ensure_eq, real, wait_for};
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::KafkaError;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::{Message, Offset, TopicPartitionList};

const LIMIT: Duration = Duration::from_secs(60);
const TOPIC: &str = "t";
const PARTITION: &str = "t-0";
/// The key that is overwritten to keep the cleaner at work.
const FILLER: &str = "filler";
const COPIED_AGAIN: &str = "log.copied_again";

fn spec(brokers: u16) -> Spec {
    let spec = Spec::new(1, brokers).small_internal_topics().set("log.cleaner.backoff.ms", 50);
    spec.set("transaction.state.log.replication.factor", brokers).set("log.retention.check.interval.ms", 100)
}

/// Nearly each batch has a segment of its own, and tombstones expire at the second cleaning.
fn compacted(replicas: &[i32]) -> NewTopic {
    let topic = NewTopic::assigned(TOPIC, &[replicas]).config("cleanup.policy", "compact").config("segment.ms", 1);
    topic.config("min.cleanable.dirty.ratio", 0).config("delete.retention.ms", 1).config("file.delete.delay.ms", 0)
}

fn create(cluster: &Cluster, topic: &NewTopic) -> anyhow::Result<Client> {
    let mut client = cluster.client();
    client.limit = LIMIT;
    client.create_topic(topic)?;
    Ok(client)
}

fn batch(key: &str, value: Option<&str>) -> anyhow::Result<Bytes> {
    let mut builder = RecordBatchBuilder::new();
    builder.append(Timestamp(now_ms()), Some(key.as_bytes()), value.map(str::as_bytes));
    Ok(builder.build()?)
}

fn write(client: &mut Client, key: &str, value: Option<&str>) -> anyhow::Result<i64> {
    client.produce_batch(TOPIC, 0, &batch(key, value)?)
}

/// Oldest first.
fn segments(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut files: Vec<_> = fs::read_dir(dir)?.filter_map(|entry| Some(entry.ok()?.path())).collect();
    files.retain(|path| path.extension().is_some_and(|extension| extension == "log"));
    files.sort();
    Ok(files)
}

/// The offsets of the records and markers in a directory.
fn stored_offsets(dir: &Path) -> anyhow::Result<Vec<i64>> {
    let mut offsets = Vec::new();
    for file in segments(dir)? {
        let batches: Vec<Batch> = Batches::new(fs::read(&file)?.into()).map_while(Result::ok).collect();
        for batch in batches {
            for record in batch.records(1 << 20)? {
                offsets.push(record?.offset.0);
            }
        }
    }
    Ok(offsets)
}

/// Writes until the cleaners of these brokers have dropped the records at `offsets`.
fn compact_away(cluster: &Cluster, client: &mut Client, brokers: &[i32], offsets: &[i64]) -> anyhow::Result<()> {
    let mut clean_looks = 0;
    wait_for(&format!("offsets {offsets:?} are compacted away"), LIMIT, || {
        write(client, FILLER, Some("x"))?;
        // A listing in the middle of a swap lacks files, so one look is not enough.
        let before = std::mem::take(&mut clean_looks);
        for broker in brokers {
            let stored = stored_offsets(&cluster.broker(*broker).partition_dir(PARTITION))?;
            ensure!(!offsets.iter().any(|offset| stored.contains(offset)), "broker {broker} has {stored:?}");
        }
        clean_looks = before + 1;
        Ok((clean_looks == 3).then_some(()))
    })
}

fn strays(broker: &Node, kind: &str) -> anyhow::Result<Vec<PathBuf>> {
    let paths = fs::read_dir(broker.data())?.filter_map(|entry| Some(entry.ok()?.path()));
    let is_wanted = |name: &str| name.contains(kind) && name.ends_with("-stray");
    Ok(paths.filter(|path| path.file_name().is_some_and(|name| is_wanted(&name.to_string_lossy()))).collect())
}

/// Waits until all replicas are in sync and `leader` has removed the log that it has replaced, if any. Then stops the other brokers.
fn leave_alone(cluster: &Cluster, client: &mut Client, leader: i32) -> anyhow::Result<()> {
    let all = Vec::from_iter(1..=cluster.brokers().count() as i32);
    client.wait_isr(TOPIC, 0, &all)?;
    wait_for("the replaced log is removed", LIMIT, || {
        Ok(strays(cluster.broker(leader), "-replaced-")?.is_empty().then_some(()))
    })?;
    for other in all.into_iter().filter(|broker| *broker != leader) {
        cluster.broker(other).stop()?;
    }
    client.wait_isr(TOPIC, 0, &[leader]).map(drop)
}

/// The latest value of each key but the filler, for a consumer with librdkafka's defaults, which read committed records.
fn table(leader: &Node) -> anyhow::Result<Vec<String>> {
    let mut config = real::config(&leader.address);
    config.set("group.id", "readers").set("enable.auto.commit", "false").set("enable.partition.eof", "true");
    let consumer: BaseConsumer = config.create()?;
    let mut partitions = TopicPartitionList::new();
    partitions.add_partition_offset(TOPIC, 0, Offset::Beginning)?;
    consumer.assign(&partitions)?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let mut values = BTreeMap::new();
    let began = Instant::now();
    loop {
        ensure!(began.elapsed() < LIMIT, "the consumer does not reach the end; it has {values:?}");
        match consumer.poll(Duration::from_millis(100)) {
            Some(Ok(message)) => _ = values.insert(text(message.key().context("a key")?), message.payload().map(text)),
            Some(Err(KafkaError::PartitionEOF(_))) => break,
            Some(Err(_)) | None => {}
        }
    }
    values.remove(FILLER);
    Ok(values.into_iter().filter_map(|(key, value)| Some(format!("{key}={}", value?))).collect())
}

fn ensure_empty_ledger(cluster: &Cluster) -> anyhow::Result<()> {
    ensure_eq!(&cluster.cli().json("loss list --all")?["losses"], &serde_json::json!([]));
    Ok(())
}

fn send(producer: &BaseProducer, key: &str, value: &str) -> anyhow::Result<()> {
    producer.begin_transaction()?;
    producer.send(BaseRecord::to(TOPIC).key(key).payload(value)).map_err(|(error, _)| error)?;
    Ok(producer.flush(LIMIT)?)
}

#[test]
fn deleted_keys_and_aborted_records_stay_away_after_a_long_absence() {
    for restarts_others in [false, true] {
        spec(3).run(|cluster| {
            let mut client = create(cluster, &compacted(&[1, 2, 3]))?;
            write(&mut client, "kept", Some("1"))?;
            write(&mut client, "deleted", Some("1"))?;
            let producer: BaseProducer = real::config(cluster.bootstrap()).set("transactional.id", "app").create()?;
            producer.init_transactions(LIMIT)?;
            send(&producer, "aborted", "1")?;
            client.wait_isr(TOPIC, 0, &[1, 2, 3])?;
            cluster.broker(3).stop()?;

            let tombstone = write(&mut client, "deleted", None)?;
            producer.abort_transaction(LIMIT)?;
            send(&producer, "committed", "1")?;
            producer.commit_transaction(LIMIT)?;
            drop(producer);
            compact_away(cluster, &mut client, &[1, 2], &[tombstone, tombstone + 1])?;
            for broker in [1, 2].into_iter().filter(|_| restarts_others) {
                cluster.broker(broker).kill()?;
                cluster.broker(broker).start()?;
                write(&mut client, FILLER, Some("x"))?;
                client.wait_isr(TOPIC, 0, &[1, 2])?;
            }

            cluster.broker(3).start()?;
            leave_alone(cluster, &mut client, 3)?;
            ensure_eq!(table(cluster.broker(3))?, ["committed=1", "kept=1"]);
            ensure!(cluster.broker(3).log_text().contains(COPIED_AGAIN), "the log says why it is copied");
            ensure_empty_ledger(cluster)
        });
    }
}

#[test]
fn an_absence_without_a_forgotten_deletion_copies_nothing() {
    spec(3).run(|cluster| {
        let mut client = create(cluster, &compacted(&[1, 2, 3]))?;
        write(&mut client, "deleted", Some("1"))?;
        let tombstone = write(&mut client, "deleted", None)?;
        compact_away(cluster, &mut client, &[1, 2, 3], &[tombstone])?;

        // The leader drops values that the follower has never had.
        cluster.broker(3).stop()?;
        let replaced = write(&mut client, "key", Some("1"))?;
        write(&mut client, "key", Some("2"))?;
        compact_away(cluster, &mut client, &[1], &[replaced])?;
        cluster.broker(3).start()?;
        client.wait_isr(TOPIC, 0, &[1, 2, 3])?;

        // A leader that has restarted knows less about its log, but it has all that the follower lacks.
        cluster.cli().ok("config set topic/t min.compaction.lag.ms=3600000")?;
        cluster.broker(3).stop()?;
        write(&mut client, "later", Some("1"))?;
        for broker in [1, 2] {
            cluster.broker(broker).stop()?;
            cluster.broker(broker).start()?;
            client.wait_isr(TOPIC, 0, &[1, 2])?;
        }
        cluster.broker(3).start()?;
        leave_alone(cluster, &mut client, 3)?;
        ensure_eq!(table(cluster.broker(3))?, ["key=2", "later=1"]);
        ensure!(!cluster.brokers().any(|broker| broker.log_text().contains(COPIED_AGAIN)), "a log was copied again");
        Ok(())
    });
}

#[test]
fn an_uncommitted_value_does_not_survive_under_a_leader_that_was_copied_after_compaction() {
    spec(3).run(|cluster| {
        let mut client = create(cluster, &compacted(&[1, 2, 3]).config("min.insync.replicas", 2))?;
        client.wait_isr(TOPIC, 0, &[1, 2, 3])?;
        write(&mut client, "balance", Some("committed"))?;
        cluster.broker(2).pause()?;
        cluster.broker(3).pause()?;
        let leader = client.connection(&cluster.broker(1).address)?;
        // The fetches that wait at the leader take the first of these along.
        leader.produce(TOPIC, 0, &batch(FILLER, Some("x"))?, 1)?;
        std::thread::sleep(Duration::from_millis(100));
        let uncommitted = leader.produce(TOPIC, 0, &batch("balance", Some("uncommitted"))?, 1)?;
        ensure_eq!(uncommitted.error, 0);
        cluster.broker(1).kill()?;
        cluster.broker(2).resume()?;
        cluster.broker(3).resume()?;

        client.wait_isr(TOPIC, 0, &[2, 3])?;
        let first = write(&mut client, FILLER, Some("x"))?;
        ensure!(first <= uncommitted.base_offset, "the followers have got the uncommitted record");
        compact_away(cluster, &mut client, &[2, 3], &[first, first + 1, first + 2])?;
        cluster.broker(3).stop()?;
        fs::remove_dir_all(cluster.broker(3).partition_dir(PARTITION))?;
        cluster.broker(3).start()?;
        client.wait_isr(TOPIC, 0, &[2, 3])?;
        cluster.broker(2).stop()?;
        cluster.broker(1).start()?;
        client.wait_isr(TOPIC, 0, &[1, 3])?;
        cluster.broker(2).start()?;
        leave_alone(cluster, &mut client, 1)?;
        ensure_eq!(table(cluster.broker(1))?, ["balance=committed"]);
        Ok(())
    });
}

/// Forty keys in forty segments. Returns the table.
fn write_keys(client: &mut Client) -> anyhow::Result<Vec<String>> {
    let keys = Vec::from_iter((0..40).map(|number| format!("key-{number:02}")));
    for key in &keys {
        write(client, key, Some("1"))?;
        std::thread::sleep(Duration::from_millis(3));
    }
    Ok(keys.iter().map(|key| format!("{key}=1")).collect())
}

fn remove_first_segment(broker: &Node) -> anyhow::Result<()> {
    let dir = broker.partition_dir(PARTITION);
    ensure!(segments(&dir)?.len() > 1, "the log has a closed segment");
    for entry in fs::read_dir(&dir)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with("00000000000000000000.") {
            fs::remove_file(entry.path())?;
        }
    }
    ensure!(!stored_offsets(&dir)?.contains(&0), "the first record is gone");
    Ok(())
}

fn await_first_record(broker: &Node) -> anyhow::Result<()> {
    wait_for(&format!("{} has the first record", broker.name), LIMIT, || {
        Ok(stored_offsets(&broker.partition_dir(PARTITION))?.contains(&0).then_some(()))
    })
}

#[test]
fn a_replica_gets_its_removed_first_segment_back() {
    let plain = || NewTopic::assigned(TOPIC, &[&[1, 2, 3]]).config("segment.ms", 1);
    for (topic, is_killed, loses_checkpoint) in
        [(plain(), true, false), (plain(), false, true), (compacted(&[1, 2, 3]), true, true)]
    {
        spec(3).run(|cluster| {
            let mut client = create(cluster, &topic)?;
            let expected = write_keys(&mut client)?;
            client.wait_isr(TOPIC, 0, &[1, 2, 3])?;
            if is_killed {
                cluster.broker(1).kill()?
            } else {
                cluster.broker(1).stop().map(drop)?
            }
            remove_first_segment(cluster.broker(1))?;
            if loses_checkpoint {
                fs::remove_file(cluster.broker(1).data().join("log-start-offset-checkpoint"))?;
            }
            client.wait_isr(TOPIC, 0, &[2, 3])?;
            cluster.broker(1).start()?;
            await_first_record(cluster.broker(1))?;
            leave_alone(cluster, &mut client, 1)?;
            ensure_eq!(table(cluster.broker(1))?, expected);
            [2, 3].into_iter().try_for_each(|broker| await_first_record(cluster.broker(broker)))
        });
    }
}

#[test]
fn followers_keep_the_segment_that_their_leader_has_lost_with_its_stored_start() {
    spec(3).run(|cluster| {
        let topic = NewTopic::assigned(TOPIC, &[&[1, 2, 3]]).config("segment.ms", 1).config("min.insync.replicas", 1);
        let mut client = create(cluster, &topic)?;
        let mut expected = write_keys(&mut client)?;
        for broker in [3, 2] {
            cluster.broker(broker).stop()?;
        }
        // Its log is the longest, so it has to lead.
        write(&mut client, "last", Some("1"))?;
        expected.push("last=1".to_owned());
        cluster.broker(1).kill()?;
        remove_first_segment(cluster.broker(1))?;
        fs::remove_file(cluster.broker(1).data().join("log-start-offset-checkpoint"))?;
        cluster.brokers().try_for_each(Node::start)?;
        client.wait_isr(TOPIC, 0, &[1, 2, 3])?;
        write(&mut client, FILLER, Some("x"))?;
        leave_alone(cluster, &mut client, 2)?;
        ensure_eq!(table(cluster.broker(2))?, expected);
        Ok(())
    });
}

#[test]
fn neither_retention_nor_a_deletion_is_undone_or_taken_for_damage_by_a_crash() {
    spec(1).run(|cluster| {
        let topic = NewTopic::assigned(TOPIC, &[&[1]]).config("segment.ms", 1).config("file.delete.delay.ms", 0);
        let mut client = create(cluster, &topic)?;
        let expected = write_keys(&mut client)?;
        let broker = cluster.broker(1);
        cluster.cli().ok("records delete t --before 10")?;
        broker.kill()?;
        fs::remove_file(broker.data().join("log-start-offset-checkpoint"))?;
        broker.start()?;
        cluster.wait_served()?;
        ensure_eq!(table(broker)?, expected[10..]);

        cluster.cli().ok("config set topic/t retention.bytes=500")?;
        wait_for("retention", LIMIT, || {
            Ok((!stored_offsets(&broker.partition_dir(PARTITION))?.contains(&20)).then_some(()))
        })?;
        broker.kill()?;
        let first = stored_offsets(&broker.partition_dir(PARTITION))?[0];
        let starts = fs::read_to_string(broker.data().join("log-start-offset-checkpoint"))?;
        let stored: i64 = starts.lines().find_map(|line| line.strip_prefix("t 0 ")).context("a line")?.parse()?;
        ensure!(stored >= first, "the files begin at {first}, and the stored start is {stored}");
        broker.start()?;
        cluster.wait_served()?;
        ensure!(expected.ends_with(&table(broker)?), "the last records are readable");
        ensure_empty_ledger(cluster)
    });
}

#[test]
fn a_corrupt_time_index_or_stored_start_on_one_replica_deletes_nothing() {
    spec(2).run(|cluster| {
        let mut client = create(cluster, &NewTopic::assigned(TOPIC, &[&[1, 2]]).config("segment.ms", 1))?;
        let expected = write_keys(&mut client)?;
        let broker = cluster.broker(2);
        broker.stop()?;
        let index = segments(&broker.partition_dir(PARTITION))?[0].with_extension("timeindex");
        fs::write(&index, [0; 12])?;
        let starts = broker.data().join("log-start-offset-checkpoint");
        let text = fs::read_to_string(&starts)?;
        ensure!(text.contains("\nt 0 0\n"), "the start is stored: {text}");
        fs::write(&starts, text.replace("\nt 0 0\n", "\nt 0 8\n"))?;
        broker.start()?;
        wait_for("retention looks at the index", LIMIT, || {
            Ok(broker.log_text().contains("index.damaged").then_some(()))
        })?;
        leave_alone(cluster, &mut client, 2)?;
        ensure_eq!(table(broker)?, expected);
        Ok(())
    });
}

/// Broker 2 has only the first two records, and is elected uncleanly after broker 1 has stopped.
fn lose_later_records(
    cluster: &Cluster,
    topic: NewTopic,
    later: impl FnOnce(&mut Client) -> anyhow::Result<()>,
) -> anyhow::Result<Client> {
    let mut client = create(cluster, &topic.config("unclean.leader.election.enable", true))?;
    client.wait_isr(TOPIC, 0, &[1, 2])?;
    write(&mut client, "other", Some("1"))?;
    write(&mut client, "key", Some("earlier"))?;
    cluster.broker(2).stop()?;
    later(&mut client)?;
    cluster.broker(1).stop()?;
    cluster.broker(2).start()?;
    client.wait_isr(TOPIC, 0, &[2])?;
    Ok(client)
}

#[test]
fn a_compacted_replica_gets_the_values_back_that_lost_records_had_replaced() {
    spec(2).run(|cluster| {
        let mut client = lose_later_records(cluster, compacted(&[1, 2]), |client| {
            write(client, "key", Some("lost"))?;
            compact_away(cluster, client, &[1], &[1])
        })?;
        cluster.broker(1).start()?;
        client.wait_isr(TOPIC, 0, &[1, 2])?;
        ensure_eq!(strays(cluster.broker(1), "-replaced-")?.len(), 1, "the old log stays while the entry is open");
        cluster.cli().ok("loss ack 1")?;
        leave_alone(cluster, &mut client, 1)?;
        ensure_eq!(table(cluster.broker(1))?, ["key=earlier", "other=1"]);
        let tail = strays(cluster.broker(1), "-tail-")?.pop().context("the lost records are kept")?;
        ensure!(stored_offsets(&tail)?.contains(&2), "the lost value is in {}", tail.display());
        Ok(())
    });
}

#[test]
fn a_replica_behind_its_leaders_start_keeps_the_records_that_the_ledger_misses() {
    // The returning log ends at offset 6: before the leader's start, at it, and after it.
    for start in [9, 6, 4] {
        spec(2).run(|cluster| {
            let write_many =
                |client: &mut Client, count| (0..count).try_for_each(|_| write(client, "key", Some("x")).map(drop));
            let mut client =
                lose_later_records(cluster, NewTopic::assigned(TOPIC, &[&[1, 2]]), |client| write_many(client, 4))?;
            write_many(&mut client, 10)?;
            let entry = || Ok::<_, anyhow::Error>(cluster.cli().json("loss list")?["losses"][0].clone());
            wait_for("the ledger has the first lost offset", LIMIT, || {
                Ok((entry()?["from_offset"] == 2).then_some(()))
            })?;
            cluster.cli().ok(&format!("records delete t --before {start}"))?;
            cluster.broker(1).start()?;
            client.wait_isr(TOPIC, 0, &[1, 2])?;
            let mut kept = Vec::new();
            for tail in strays(cluster.broker(1), "-tail-")? {
                kept.extend(stored_offsets(&tail)?);
            }
            kept.sort_unstable();
            ensure_eq!(kept, [2, 3, 4, 5]);
            wait_for("the ledger names them", LIMIT, || Ok(entry()?.to_string().contains("-tail-").then_some(())))
        });
    }
}
