//! Stories of a tiered partition and its object store.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use odradek_common::ErrorCode;
use odradek_common::time::Timestamp;
use odradek_remote::{OWNERS, ObjectKey, owner_text};
use odradek_test_disks::Crash;

use super::plain::{create_assigned, elect, found, insist, send_each};
use super::{LONG, PartitionWatcher, Script, ask, broker};
use crate::client::{
    BatchOptions, Client, EARLIEST, EARLIEST_LOCAL, EARLIEST_PENDING_UPLOAD, FetchPosition, LATEST, LATEST_TIERED,
    MAX_TIMESTAMP, Producer, RecordToSend, RequestFailure, Transactional,
};
use crate::cluster::Cluster;
use crate::oracle::conservation::ledger;
use crate::oracle::store::until_tidy;
use crate::store::{SETTINGS, StoreFault};
use crate::workload::RETRY_PAUSE;
use crate::world::EPOCH_MS;

const fn script(name: &'static str, about: &'static str, play: fn(&mut Cluster<'_>)) -> Script {
    Script { name, about, controllers: 1, brokers: 3, settings: SETTINGS, play }
}

pub(super) const SCRIPTS: &[Script] = &[
    script("late-upload", "a leader finishes an upload after it has been replaced", late_upload),
    script("store-outage", "the store is down for longer than the local retention", store_outage),
    script("tiered-failover", "KAFKA-15351: leaders change while the first records are only in the store", failover),
    script("tiered-aborts", "KAFKA-17801: the marker of an abort is several segments behind its records", aborts),
    Script {
        settings: &SKIPS_UPLOADED,
        ..script(
            "tiered-new-disk",
            "a replica with an empty disk copies what the store lacks, and then leads",
            new_disk,
        )
    },
    script("rebuild-in-outage", "a replica with an empty disk is rebuilt while the store is down", rebuild_in_outage),
    script(
        "tail-in-outage",
        "a former leader returns with uncommitted records while the store is down",
        tail_in_outage,
    ),
    Script {
        settings: &TWO_DIRS,
        ..script("tiered-move", "a log moves to another directory while all records are in the store", moved)
    },
    script("tiered-unclean", "a replica that is shorter than the store leads, and then all disks are lost", unclean),
    script("tiered-last-copy", "an unclean leader uploads other records at the offsets of the lost ones", last_copy),
    script("tiered-retention", "retention by size and by time, and tiering turned off and on again", retention),
    script("tiered-deletion", "a tiered topic is deleted, restored, deleted again and purged", deletion),
    script("tiered-pause", "Redpanda 24871: records are deleted while the uploads are paused", pause),
    script("tiered-gaps", "KAFKA-15388: a topic that was compacted is tiered", gaps),
    script(
        "distant-store",
        "Aiven's plugin 404, KAFKA-16780: each download takes longer than a fetch waits",
        distant_store,
    ),
    script("lost-object", "a person deletes one object and damages another, and puts both back", lost_object),
    script("foreign-bucket", "the store has the claim of another cluster, and later lacks this one's", foreign_bucket),
    script(
        "abandoned-claim",
        "a broker is killed after it has written a claim that loses to another one",
        abandoned_claim,
    ),
];

const fn settings_with(line: &'static str) -> [&'static str; SETTINGS.len() + 1] {
    let mut settings = [line; SETTINGS.len() + 1];
    settings.split_at_mut(1).1.copy_from_slice(SETTINGS);
    settings
}

const TWO_DIRS: [&str; SETTINGS.len() + 1] = settings_with("log.dirs=/data,/data-2");
const SKIPS_UPLOADED: [&str; SETTINGS.len() + 1] = settings_with("follower.fetch.last.tiered.offset.enable=true");

const TOPIC: &str = "story";
const CONTROLLER: &str = "controller-1";
const CONFIGS: &[(&str, &str)] =
    &[("remote.storage.enable", "true"), ("local.retention.ms", "500"), ("internal.segment.bytes", "2000")];
/// Fills about four segments.
const RECORDS: usize = 30;
/// Several rounds of uploads and of local retention.
const ROUNDS: Duration = Duration::from_secs(3);

/// The partition of a story, with an idempotent producer and the records that were acknowledged to it.
struct TieredLog {
    producer: Producer,
    sequence: i32,
    /// The values by offset.
    written: BTreeMap<i64, Bytes>,
}

impl TieredLog {
    /// Broker 1 leads.
    fn create(cluster: &mut Cluster<'_>) -> (Self, PartitionWatcher) {
        create_assigned(cluster, TOPIC, &[1, 2, 3], CONFIGS);
        let watcher = PartitionWatcher::start(cluster, TOPIC);
        watcher.until_in_sync(cluster, 3);
        elect(cluster, TOPIC, false);
        watcher.until_led_by(cluster, 1);
        (Self { producer: new_producer(cluster), sequence: 0, written: BTreeMap::new() }, watcher)
    }

    /// Returns the offset after the last record.
    fn write(&mut self, cluster: &mut Cluster<'_>, count: usize) -> i64 {
        let sequences = self.sequence..self.sequence + count as i32;
        self.sequence = sequences.end;
        let producer = self.producer;
        let hosts = cluster.bootstrap();
        let written = ask(cluster, "records are acknowledged", move |world| async move {
            let mut client = Client::new(world.clone(), hosts);
            let mut written = Vec::new();
            for sequence in sequences {
                let offset = loop {
                    if let Ok(offset) = client.send(TOPIC, 0, &batch(producer, sequence)).await {
                        break offset;
                    }
                    world.sleep(RETRY_PAUSE).await;
                    let _ = client.refresh(TOPIC).await;
                };
                written.push((offset, Bytes::from(value(producer, sequence))));
            }
            written
        });
        self.written.extend(written);
        self.written.keys().next_back().map_or(0, |last| last + 1)
    }

    /// As `write`, and waits until the records have left the leader's disk.
    fn write_remote(&mut self, cluster: &mut Cluster<'_>, count: usize) -> i64 {
        let end = self.write(cluster, count);
        until_offset(cluster, "the records are only in the store", EARLIEST_LOCAL, end);
        end
    }

    /// Checks rule 1: the log starts at `start`, and has exactly the acknowledged records from there on.
    fn check(&self, cluster: &mut Cluster<'_>, start: i64) {
        assert_eq!(offset(cluster, EARLIEST), start, "rule 1: the start of the log");
        let found = found(cluster, TOPIC).into_iter().map(|(at, record)| (at, record.value.unwrap_or_default()));
        self.compare(cluster, start, &found.collect());
    }

    fn compare(&self, cluster: &Cluster<'_>, start: i64, found: &BTreeMap<i64, Bytes>) {
        cluster.history.count_checked(found.len() as u64);
        assert!(
            found.iter().eq(self.written.range(start..)),
            "rule 1: from {start} on, the records {:?} were read, and others are expected: {:?}",
            found.keys(),
            self.written.range(start..).map(|(offset, _)| offset).collect::<Vec<_>>(),
        );
    }

    /// As `check`, when the store has no orphans any more.
    fn finish(&self, cluster: &mut Cluster<'_>, start: i64) {
        cluster.history.stop.store(true, std::sync::atomic::Ordering::Relaxed);
        until_tidy(cluster);
        self.check(cluster, start);
    }
}

fn value(producer: Producer, sequence: i32) -> String {
    format!("{} {sequence:>200}", producer.id)
}

fn batch(producer: Producer, sequence: i32) -> BatchOptions {
    let records = vec![RecordToSend::of_value(value(producer, sequence))];
    BatchOptions { acks: -1, producer: Some((producer, sequence)), records, ..Default::default() }
}

/// A first batch that keeps its timestamp, by which a broker recognises its retry when the records have left the disk.
fn repeatable_batch(producer: Producer) -> BatchOptions {
    BatchOptions { timestamp: Some(Timestamp(EPOCH_MS)), ..batch(producer, 0) }
}

fn new_producer(cluster: &mut Cluster<'_>) -> Producer {
    insist(cluster, "a producer has an id", TOPIC, async |client| client.init_producer().await)
}

fn send(cluster: &mut Cluster<'_>, batch: BatchOptions) -> i64 {
    insist(cluster, "a batch is acknowledged", TOPIC, async move |client| client.send(TOPIC, 0, &batch).await)
}

fn offset(cluster: &mut Cluster<'_>, which: i64) -> i64 {
    insist(cluster, "an offset is listed", TOPIC, async move |client| client.offset_of(TOPIC, 0, which).await)
}

/// Waits until an offset has reached `least`, and returns it.
fn until_offset(cluster: &mut Cluster<'_>, what: &str, which: i64, least: i64) -> i64 {
    insist(cluster, what, TOPIC, async move |client| {
        let offset = client.offset_of(TOPIC, 0, which).await?;
        if offset >= least { Ok(offset) } else { Err(RequestFailure::Kafka(ErrorCode::OffsetNotAvailable)) }
    })
}

fn set_config(cluster: &mut Cluster<'_>, name: &'static str, value: &'static str) {
    insist(cluster, "a config is set", TOPIC, async move |client| client.set_config(TOPIC, name, value).await);
}

/// Makes the first replica the preferred one.
fn reorder(cluster: &mut Cluster<'_>, replicas: [i32; 3]) {
    insist(cluster, "the replicas are reordered", TOPIC, async move |client| {
        client.reassign(TOPIC, 0, Some(replicas.to_vec())).await
    });
}

fn segments(cluster: &Cluster<'_>) -> Vec<String> {
    cluster.store.keys().into_iter().filter(|key| key.ends_with(".segment")).collect()
}

/// Broker 1 does not hear that 2 has replaced it, and commits its upload. The uploads of 2 wait, so only that commit could move the
/// head. Its objects are orphans, which 2 removes.
fn late_upload(cluster: &mut Cluster<'_>) {
    let (mut log, watcher) = TieredLog::create(cluster);
    let uploaded = log.write_remote(cluster, RECORDS);
    reorder(cluster, [2, 1, 3]);
    cluster.store.hold(&[".manifest"]);
    log.write(cluster, 10);
    cluster.run_until_so("1 writes a manifest", |cluster| cluster.store.has_held());
    cluster.store.hold(&[".manifest", ".segment"]);
    cluster.block_sending(CONTROLLER, &broker(1));
    let hosts = cluster.bootstrap().split_off(1);
    let elected =
        ask(cluster, "2 is elected", |world| async { Client::new(world, hosts).elect(TOPIC, 0, false).await });
    elected.expect("2 is in sync");
    watcher.until_led_by(cluster, 2);
    cluster.store.hold(&[".segment"]);
    cluster.run_for(Duration::from_millis(500));
    cluster.unblock_sending(CONTROLLER, &broker(1));
    cluster.run_for(Duration::from_secs(1));
    assert_eq!(offset(cluster, EARLIEST_PENDING_UPLOAD), uploaded, "rule 4: a replaced leader has moved the head");
    cluster.store.hold(&[]);
    log.write_remote(cluster, RECORDS);
    log.finish(cluster, 0);
}

/// Producers and followers go on, and the disks keep what the store lacks. (Rule 1.)
fn store_outage(cluster: &mut Cluster<'_>) {
    let (mut log, watcher) = TieredLog::create(cluster);
    let uploaded = log.write_remote(cluster, RECORDS);
    for fault in [StoreFault::Outage, StoreFault::Silence, StoreFault::ExpiredKeys] {
        cluster.store.set_fault(Some(fault));
        cluster.shut_down(&broker(3), LONG);
        log.write(cluster, RECORDS);
        cluster.restart(&broker(3));
        cluster.run_for(ROUNDS);
        watcher.until_in_sync(cluster, 3);
        assert_eq!(offset(cluster, EARLIEST_LOCAL), uploaded, "rule 1: records left the disk before their upload");
    }
    cluster.store.set_fault(None);
    log.write_remote(cluster, RECORDS);
    log.finish(cluster, 0);
}

/// Only DeleteRecords moves the start of the log, and every leader lists the same offsets. (Rule 1.)
fn failover(cluster: &mut Cluster<'_>) {
    let (mut log, watcher) = TieredLog::create(cluster);
    log.write_remote(cluster, RECORDS);
    let middle_ms = EPOCH_MS + cluster.elapsed().as_millis() as i64;
    let middle = offset(cluster, LATEST);
    let mut start = 0;
    for next_start in [3, 12] {
        let leader = watcher.until_in_sync(cluster, 3).leader;
        cluster.run_for(Duration::from_secs(1));
        cluster.kill(&broker(leader), Crash::Process);
        watcher.until_led_by_another(cluster, &[leader]);
        cluster.restart(&broker(leader));
        let end = log.write_remote(cluster, RECORDS);
        log.check(cluster, start);
        let listed = [0, middle_ms, MAX_TIMESTAMP, LATEST_TIERED, EARLIEST_PENDING_UPLOAD];
        assert_eq!(listed.map(|which| offset(cluster, which)), [start, middle, end - 1, end - 1, end], "{listed:?}");
        start = insist(cluster, "records are deleted", TOPIC, async move |client| {
            client.delete_records(TOPIC, 0, next_start).await
        });
        assert_eq!(start, next_start, "the start after DeleteRecords");
    }
    (1..=3).for_each(|id| cluster.kill(&broker(id), Crash::Process));
    (1..=3).for_each(|id| cluster.restart(&broker(id)));
    cluster.await_full_isr(LONG);
    log.finish(cluster, start);
}

/// A reader of committed records gets none of an aborted transaction, wherever it begins to read.
fn aborts(cluster: &mut Cluster<'_>) {
    const ID: &str = "writer";
    let (mut log, _) = TieredLog::create(cluster);
    let mut starts = vec![0];
    for commits in [false, true, false] {
        let producer = insist(cluster, "a producer starts", TOPIC, async |client| client.init_transactional(ID).await);
        let who = Transactional { id: ID.to_owned(), producer, is_second_version: false };
        let joining = who.clone();
        insist(cluster, "a transaction begins", TOPIC, async move |client| {
            client.add_partitions(&joining, TOPIC, &[0]).await
        });
        for sequence in 0..2 {
            let at = send(cluster, BatchOptions { transactional_id: Some(ID.to_owned()), ..batch(producer, sequence) });
            starts.push(at);
            if commits {
                log.written.insert(at, value(producer, sequence).into());
            }
            log.write(cluster, RECORDS / 2);
        }
        cluster.run_for(Duration::from_secs(1));
        let open = starts[starts.len() - 2];
        assert!(offset(cluster, LATEST_TIERED) < open, "an open transaction is in the store");
        insist(cluster, "a transaction ends", TOPIC, async move |client| client.end_transaction(&who, commits).await);
    }
    log.write_remote(cluster, RECORDS);
    for start in starts {
        let hosts = cluster.bootstrap();
        let read = ask(cluster, "committed records are read", move |world| async move {
            Client::new(world, hosts).read_to_end(TOPIC, 0, FetchPosition::committed(start), LONG / 2).await
        });
        let records = read.expect("liveness: the committed records are served").into_iter();
        log.compare(cluster, start, &records.map(|record| (record.offset, record.value.unwrap_or_default())).collect());
    }
    until_tidy(cluster);
}

/// The new replica knows a producer whose batches are all in the store. (Rule 1.)
fn new_disk(cluster: &mut Cluster<'_>) {
    let (mut log, watcher) = TieredLog::create(cluster);
    let early = new_producer(cluster);
    let first = send(cluster, repeatable_batch(early));
    log.written.insert(first, value(early, 0).into());
    let uploaded = log.write_remote(cluster, RECORDS);
    set_config(cluster, "local.retention.ms", "600000");
    cluster.shut_down(&broker(2), LONG);
    cluster.replace_disk(&broker(2));
    log.write(cluster, RECORDS);
    cluster.restart(&broker(2));
    cluster.await_full_isr(LONG);
    let bytes = cluster.log_bytes(&broker(2), TOPIC, 0);
    let copied = odradek_records::slices(&bytes).flatten().next().map(|slice| slice.header.base_offset.0);
    assert!(copied >= Some(uploaded), "2 has copied from {copied:?} on, and the store had all below {uploaded}");
    reorder(cluster, [2, 1, 3]);
    elect(cluster, TOPIC, false);
    watcher.until_led_by(cluster, 2);
    assert_eq!(send(cluster, repeatable_batch(early)), first, "rule 1: a repeated batch is stored again");
    log.write(cluster, RECORDS);
    log.finish(cluster, 0);
}

/// The leader tells the new replica of a producer whose batches are all in the store. (Rule 1.)
fn rebuild_in_outage(cluster: &mut Cluster<'_>) {
    let (mut log, watcher) = TieredLog::create(cluster);
    let early = new_producer(cluster);
    let first = send(cluster, repeatable_batch(early));
    log.written.insert(first, value(early, 0).into());
    log.write_remote(cluster, RECORDS);
    cluster.store.set_fault(Some(StoreFault::Silence));
    cluster.shut_down(&broker(2), LONG);
    cluster.replace_disk(&broker(2));
    log.write(cluster, RECORDS);
    cluster.restart(&broker(2));
    watcher.until_in_sync(cluster, 3);
    reorder(cluster, [2, 1, 3]);
    elect(cluster, TOPIC, false);
    watcher.until_led_by(cluster, 2);
    assert_eq!(send(cluster, repeatable_batch(early)), first, "rule 1: a repeated batch is stored again");
    cluster.store.set_fault(None);
    log.write_remote(cluster, RECORDS);
    log.finish(cluster, 0);
}

/// The former leader keeps the records that it cannot find in the store. Those after the head are no loss.
fn tail_in_outage(cluster: &mut Cluster<'_>) {
    let (mut log, watcher) = TieredLog::create(cluster);
    log.write(cluster, 5);
    [2, 3].into_iter().for_each(|id| cluster.block_sending(&broker(1), &broker(id)));
    let records = (0..2 * RECORDS).map(|number| RecordToSend::of_value(number.to_string())).collect();
    send(cluster, BatchOptions { acks: 1, records, ..Default::default() });
    cluster.kill(&broker(1), Crash::Process);
    watcher.until_led_by(cluster, 2);
    assert_eq!(log.write_remote(cluster, RECORDS), 5 + RECORDS as i64, "the batch has reached no follower");
    [2, 3].into_iter().for_each(|id| cluster.unblock_sending(&broker(1), &broker(id)));
    cluster.store.set_fault(Some(StoreFault::Silence));
    cluster.restart(&broker(1));
    watcher.until_in_sync(cluster, 3);
    cluster.store.set_fault(None);
    cluster.run_for(ROUNDS);
    let files = cluster.disk(&broker(1)).files();
    assert!(files.iter().any(|path| path.to_string_lossy().contains("-tail-")), "nothing was kept: {files:?}");
    assert_eq!(ledger(cluster), [], "nothing committed was lost");
    log.finish(cluster, 0);
}

/// The copy knows a producer whose batches are all in the store. (Rule 1.)
fn moved(cluster: &mut Cluster<'_>) {
    let (mut log, _) = TieredLog::create(cluster);
    let early = new_producer(cluster);
    let first = send(cluster, repeatable_batch(early));
    log.written.insert(first, value(early, 0).into());
    log.write_remote(cluster, RECORDS);
    for dir in ["/data-2", "/data"] {
        insist(cluster, "the log is moved", TOPIC, async move |client| client.move_log(1, TOPIC, 0, dir).await);
        cluster.run_for(ROUNDS);
    }
    assert_eq!(send(cluster, repeatable_batch(early)), first, "rule 1: a repeated batch is stored again");
    log.finish(cluster, 0);
}

/// The records in the store are final: a leader that lacks them goes on behind them.
fn unclean(cluster: &mut Cluster<'_>) {
    let (mut log, watcher) = TieredLog::create(cluster);
    log.write(cluster, 5);
    cluster.shut_down(&broker(3), LONG);
    let end = log.write_remote(cluster, RECORDS);
    set_config(cluster, "unclean.leader.election.enable", "true");
    cluster.shut_down(&broker(2), LONG);
    cluster.shut_down(&broker(1), LONG);
    cluster.restart(&broker(3));
    watcher.until_led_by(cluster, 3);
    assert_eq!(log.write(cluster, 1), end + 1, "the unclean leader goes on at the head");
    cluster.restart(&broker(1));
    cluster.restart(&broker(2));
    cluster.await_full_isr(LONG);
    let end = log.write_remote(cluster, RECORDS);
    log.check(cluster, 0);
    for name in cluster.node_names("broker-") {
        cluster.kill(&name, Crash::Process);
        cluster.replace_disk(&name);
    }
    (1..=3).for_each(|id| cluster.restart(&broker(id)));
    assert_eq!(log.write(cluster, 1), end + 1, "a leader with an empty disk goes on at the head");
    cluster.await_full_isr(LONG);
    log.finish(cluster, 0);
}

/// The former leader keeps the only copy of its records, although the store has their offsets. (Rule 18.)
fn last_copy(cluster: &mut Cluster<'_>) {
    let (mut log, watcher) = TieredLog::create(cluster);
    set_config(cluster, "min.insync.replicas", "1");
    set_config(cluster, "unclean.leader.election.enable", "true");
    let end = log.write_remote(cluster, RECORDS);
    cluster.store.hold(&[".segment"]);
    cluster.shut_down(&broker(2), LONG);
    cluster.shut_down(&broker(3), LONG);
    let producer = new_producer(cluster);
    send(cluster, batch(producer, 0));
    cluster.kill(&broker(1), Crash::Process);
    cluster.store.hold(&[]);
    cluster.restart(&broker(2));
    watcher.until_led_by(cluster, 2);
    log.write_remote(cluster, RECORDS);
    cluster.restart(&broker(1));
    cluster.restart(&broker(3));
    cluster.await_full_isr(LONG);
    cluster.run_for(2 * ROUNDS);
    let [loss] = &ledger(cluster)[..] else { panic!("the ledger has not one entry") };
    assert_eq!(loss.from_offset()..loss.to_offset(), end..end + 1, "{loss:?}");
    let copy = loss.copies.iter().find(|copy| copy.path.ends_with("-stray")).expect("rule 18: a copy is kept");
    let disk = cluster.disk(&broker(1));
    let files = disk.files().into_iter().filter(|path| path.starts_with(&copy.path));
    let bytes: Vec<u8> = files.flat_map(|path| disk.content(&path).expect("it is there")).collect();
    assert!(String::from_utf8_lossy(&bytes).contains(&value(producer, 0)), "rule 18: the copy has the record");
    log.finish(cluster, 0);
}

/// Each limit removes its records and their objects, and no others.
fn retention(cluster: &mut Cluster<'_>) {
    const BATCH_BYTES_MAX: i64 = 280;
    let (mut log, _) = TieredLog::create(cluster);
    let end = log.write_remote(cluster, 2 * RECORDS);
    set_config(cluster, "retention.bytes", "8000");
    until_offset(cluster, "retention.bytes removes records", EARLIEST, 1);
    cluster.run_for(ROUNDS);
    let start = offset(cluster, EARLIEST);
    let kept_bytes = (end - start) * BATCH_BYTES_MAX;
    assert!((8_000..10_500).contains(&kept_bytes), "retention: {kept_bytes} bytes are kept, from {start} on");
    until_tidy(cluster);
    log.check(cluster, start);

    set_config(cluster, "retention.bytes", "-1");
    set_config(cluster, "remote.log.delete.on.disable", "true");
    set_config(cluster, "remote.storage.enable", "false");
    until_offset(cluster, "the log starts on the disk", EARLIEST, end);
    cluster.run_until_so("the objects are deleted", |cluster| segments(cluster).is_empty());
    assert_eq!(offset(cluster, LATEST_TIERED), -1, "the last offset in the store");
    log.write(cluster, RECORDS);
    set_config(cluster, "remote.storage.enable", "true");
    let old_end = log.write_remote(cluster, RECORDS);
    log.check(cluster, end);

    // The newest record lies in the future, so its segment stays.
    let timestamp = Some(Timestamp(EPOCH_MS + 600_000));
    let producer = new_producer(cluster);
    let last = send(cluster, BatchOptions { timestamp, ..batch(producer, 0) });
    log.written.insert(last, value(producer, 0).into());
    set_config(cluster, "retention.ms", "1000");
    until_offset(cluster, "retention.ms removes records", EARLIEST, old_end);
    log.finish(cluster, old_end);
}

/// A deleted topic keeps its objects until it is purged.
fn deletion(cluster: &mut Cluster<'_>) {
    let (mut log, _) = TieredLog::create(cluster);
    log.write_remote(cluster, RECORDS);
    let uploaded = segments(cluster);
    insist(cluster, "the topic is deleted", TOPIC, async |client| client.delete(TOPIC).await);
    cluster.run_for(ROUNDS);
    assert_eq!(segments(cluster), uploaded, "rule 15: the objects of a topic that can be restored");
    let hosts = cluster.bootstrap();
    let restored = ask(cluster, "the topic is restored", |world| async {
        Client::new(world, hosts).undelete(1, (TOPIC, TOPIC), "once").await
    });
    restored.expect("the topic can still be restored");
    log.write_remote(cluster, RECORDS);
    log.check(cluster, 0);
    insist(cluster, "the topic is deleted again", TOPIC, async |client| client.delete(TOPIC).await);
    cluster.run_until_so("the topic is purged", |cluster| {
        cluster.store.keys().iter().all(|key| ObjectKey::parse(key).is_none())
    });
}

/// The uploads go on behind the gap.
fn pause(cluster: &mut Cluster<'_>) {
    let (mut log, _) = TieredLog::create(cluster);
    let uploaded = log.write_remote(cluster, RECORDS);
    set_config(cluster, "local.retention.ms", "-2");
    set_config(cluster, "remote.log.copy.disable", "true");
    let start = log.write(cluster, 2 * RECORDS) - 5;
    cluster.run_for(ROUNDS);
    assert_eq!(offset(cluster, EARLIEST_PENDING_UPLOAD), uploaded, "the uploads are paused");
    insist(cluster, "records are deleted", TOPIC, async move |client| client.delete_records(TOPIC, 0, start).await);
    set_config(cluster, "remote.log.copy.disable", "false");
    set_config(cluster, "local.retention.ms", "500");
    log.write_remote(cluster, RECORDS);
    log.finish(cluster, start);
}

/// A reader passes the offsets that compaction has removed, also those at the end of a segment.
fn gaps(cluster: &mut Cluster<'_>) {
    const COMPACTED: &[(&str, &str)] =
        &[("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "0.01"), ("internal.segment.bytes", "2000")];
    create_assigned(cluster, TOPIC, &[1, 2, 3], COMPACTED);
    let batches = (0..2 * RECORDS).map(|number| {
        let key = if number % 7 == 0 { number } else { 1 };
        let record = RecordToSend { key: Some(key.to_string().into()), ..RecordToSend::of_value([b'x'; 200]) };
        BatchOptions { acks: -1, records: vec![record], ..Default::default() }
    });
    send_each(cluster, TOPIC, batches.collect());
    cluster.run_for(4 * ROUNDS);
    set_config(cluster, "cleanup.policy", "delete");
    cluster.run_for(ROUNDS);
    let compacted = found(cluster, TOPIC);
    assert!(compacted.len() < RECORDS, "the log was not compacted");
    set_config(cluster, "remote.storage.enable", "true");
    set_config(cluster, "local.retention.ms", "500");
    until_offset(cluster, "the records are only in the store", EARLIEST_LOCAL, 2 * RECORDS as i64);
    assert_eq!(found(cluster, TOPIC), compacted, "rule 1: the records in the store");
    until_tidy(cluster);
}

/// A download outlives its fetch, and a read of committed records needs no later segment for its aborts.
fn distant_store(cluster: &mut Cluster<'_>) {
    let (mut log, _) = TieredLog::create(cluster);
    log.write_remote(cluster, 4 * RECORDS);
    until_tidy(cluster);
    cluster.store.take_reads();
    cluster.store.set_fault(Some(StoreFault::Distance));
    insist(cluster, "the first records are read", TOPIC, async |client| {
        let read = client.read(TOPIC, 0, FetchPosition::committed(0)).await?;
        if read.records.is_empty() { Err(RequestFailure::Kafka(ErrorCode::OffsetNotAvailable)) } else { Ok(()) }
    });
    let reads = cluster.store.take_reads();
    let objects = segments(cluster);
    let count = |key: &String| reads.iter().filter(|read| *read == key).count();
    assert!(count(&objects[0]) <= 2, "a footer and a chunk took the reads {reads:?}");
    assert_eq!(objects.last().map(count), Some(0), "the reads of the last segment");
    cluster.store.set_fault(None);
    log.finish(cluster, 0);
}

/// A reader is told to try again, and not to skip the records. (Rule 1.)
fn lost_object(cluster: &mut Cluster<'_>) {
    let (mut log, _) = TieredLog::create(cluster);
    log.write_remote(cluster, RECORDS);
    let key = segments(cluster).remove(0);
    let body = cluster.store.object(&key).expect("it is listed");
    let mut damaged = body.to_vec();
    damaged[100] ^= 1;
    for replacement in [None, Some(damaged.into()), Some(body.slice(..body.len() / 2))] {
        cluster.store.set_object(&key, replacement);
        let code = insist(cluster, "a read is refused", TOPIC, async |client| {
            match client.read(TOPIC, 0, FetchPosition::offset(0)).await {
                Ok(read) if read.next_offset == 0 => Err(RequestFailure::Kafka(ErrorCode::OffsetNotAvailable)),
                Ok(_) => Ok(ErrorCode::None),
                Err(RequestFailure::Kafka(code)) => Ok(code),
                Err(RequestFailure::Io(error)) => panic!("rule 1: a read of a lost object: {error}"),
            }
        });
        assert_eq!(code, ErrorCode::KafkaStorageError, "rule 1: the answer to a read of a lost object");
        log.write_remote(cluster, 10);
    }
    cluster.store.set_object(&key, Some(body));
    log.finish(cluster, 0);
}

/// Brokers change nothing in a store that is not theirs, and keep the records on their disks.
fn foreign_bucket(cluster: &mut Cluster<'_>) {
    let foreign = format!("{OWNERS}{:032x}", 1);
    cluster.store.set_object(&foreign, Some(owner_text("another-cluster").into()));
    let (mut log, _) = TieredLog::create(cluster);
    log.write(cluster, RECORDS);
    cluster.run_for(ROUNDS);
    assert_eq!(cluster.store.keys(), [foreign.as_str()], "the objects in another cluster's store");
    log.check(cluster, 0);
    cluster.store.set_object(&foreign, None);
    let uploaded = log.write_remote(cluster, RECORDS);

    (1..=3).for_each(|id| cluster.kill(&broker(id), Crash::Process));
    let own: Vec<_> = cluster.store.keys().into_iter().map(|key| (cluster.store.object(&key), key)).collect();
    own.iter().for_each(|(_, key)| cluster.store.set_object(key, None));
    (1..=3).for_each(|id| cluster.restart(&broker(id)));
    log.write(cluster, RECORDS);
    cluster.run_for(ROUNDS);
    assert_eq!(cluster.store.keys(), [""; 0], "the objects in the wrong store");
    // A follower that had not deleted its segments yet may lead now, and keeps them too.
    assert!(offset(cluster, EARLIEST_LOCAL) <= uploaded, "rule 1: records left the disk before their upload");
    own.into_iter().for_each(|(body, key)| cluster.store.set_object(&key, body));
    log.write_remote(cluster, RECORDS);
    log.finish(cluster, 0);
}

/// Broker 1 writes its claim, but does not reach the controller, and is killed before it learns which claim has won. It deletes its own
/// after the restart.
fn abandoned_claim(cluster: &mut Cluster<'_>) {
    let claims = |cluster: &Cluster<'_>| cluster.store.keys().iter().filter(|key| key.starts_with(OWNERS)).count();
    cluster.store.hold(&[""]);
    let (mut log, watcher) = TieredLog::create(cluster);
    log.write(cluster, RECORDS);
    cluster.run_until_so("1 writes its claim", |cluster| cluster.store.has_held());
    cluster.block_sending(&broker(1), CONTROLLER);
    cluster.block_sending(CONTROLLER, &broker(1));
    cluster.store.hold(&[]);
    cluster.run_for(Duration::from_millis(200));
    cluster.kill(&broker(1), Crash::Process);

    watcher.until_led_by(cluster, 2);
    log.write_remote(cluster, RECORDS);
    assert_eq!(claims(cluster), 2, "the claims while 1 is down");
    cluster.unblock_sending(&broker(1), CONTROLLER);
    cluster.unblock_sending(CONTROLLER, &broker(1));
    cluster.restart(&broker(1));
    watcher.until_in_sync(cluster, 3);
    log.finish(cluster, 0);
}
