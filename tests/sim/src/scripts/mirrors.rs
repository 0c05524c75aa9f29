//! Mirrors whose two sides part ways: the source loses records, deletes them too early, or goes on after a failover (rule 17).

use odradek_client::admin::Admin;
use odradek_operations::cluster::mirrors;
use odradek_proto::admin::{MirrorCut, TruncateMirrorRequest};

use super::plain::{create_assigned, found, insist, send, send_each};
use super::{LONG, Script, broker};
use crate::client::{BatchOptions, EARLIEST, LATEST, RecordToSend, RequestFailure, Transactional};
use crate::cluster::Cluster;
use crate::cluster::Site::Standby;
use crate::faults::part_sites;
use crate::mirroring::operator::{self, MIRROR, RunningCommand};
use crate::mixes::{compare_replicas, topic};
use crate::oracle::{mirrored, restore::read};
use crate::workload::Topic;

const SETTINGS: &[&str] = &[
    "offsets.topic.num.partitions=1",
    "offsets.topic.replication.factor=2",
    "transaction.state.log.num.partitions=1",
    "transaction.state.log.replication.factor=2",
    "transaction.abort.timed.out.transaction.cleanup.interval.ms=1000",
    "replica.socket.timeout.ms=3000",
    "log.cleaner.backoff.ms=200",
];

const fn script(name: &'static str, about: &'static str, play: fn(&mut Cluster<'_>)) -> Script {
    Script { name, about, controllers: 1, brokers: 2, settings: SETTINGS, play }
}

pub(super) const SCRIPTS: &[Script] = &[
    script("diverged-source", "an unclean election at the source replaces records that a mirror has copied", diverged),
    script("overtaken-mirror", "the source deletes records, first copied ones and then others", overtaken),
    script("failover-and-back", "a source with open transactions goes on after a failover, and is reversed", failover),
];

const EVENTS: Topic = Topic { partitions: 1, replicas: 2, ..topic("events", -1, &[]) };
const STATES: Topic = Topic {
    name: "states",
    configs: &[("cleanup.policy", "compact"), ("internal.segment.bytes", "1500"), ("min.cleanable.dirty.ratio", "0.1")],
    ..EVENTS
};

fn start_mirror(cluster: &mut Cluster<'_>, topics: &[Topic]) {
    cluster.add_standby();
    topics.iter().for_each(|topic| create_assigned(cluster, topic.name, &[1, 2], topic.configs));
    cluster.at(Standby, |cluster| operator::create(cluster).finish(cluster));
}

/// Waits until the other site has the start or the end that this one has.
fn await_copied(cluster: &mut Cluster<'_>, topic: Topic, which: i64) -> i64 {
    let name = topic.name;
    let expected =
        insist(cluster, "an offset is known", name, async move |client| client.offset_of(name, 0, which).await);
    cluster.at(cluster.site().other(), |cluster| {
        insist(cluster, &format!("the copy of {name} reaches {expected}"), name, async move |client| {
            let offset = client.offset_of(name, 0, which).await?;
            if offset == expected { Ok(offset) } else { Err(RequestFailure::Io(std::io::ErrorKind::WouldBlock.into())) }
        })
    })
}

fn cut_of(topic: Topic, from_offset: i64, end_offset: i64) -> (String, i64, i64) {
    (topic.name.to_owned(), from_offset, end_offset)
}

fn outline(cuts: Vec<MirrorCut>) -> Vec<(String, i64, i64)> {
    cuts.into_iter().map(|cut| (cut.topic, cut.from_offset, cut.end_offset)).collect()
}

/// The mirror has the only copy of some records, and keeps them until an operator discards them. A replica that is down at that
/// time discards them later. The source's new log is longer than the copy with odd seeds, and shorter with even ones.
fn diverged(cluster: &mut Cluster<'_>) {
    start_mirror(cluster, &[EVENTS]);
    send(cluster, EVENTS.name, -1, 5);
    cluster.shut_down(&broker(2), LONG);
    let first_lost = send(cluster, EVENTS.name, -1, 10)[0];
    let end = await_copied(cluster, EVENTS, LATEST);
    let copied = found(cluster, EVENTS.name);

    let cut = part_sites(cluster);
    cluster.shut_down(&broker(1), LONG);
    cluster.restart(&broker(2));
    insist(cluster, "an unclean election", EVENTS.name, async |client| client.elect(EVENTS.name, 0, true).await);
    let count = if cluster.seed() % 2 == 1 { 20 } else { 3 };
    let written = send(cluster, EVENTS.name, -1, count);
    assert_eq!(written[0], first_lost, "the source has lost records");
    cluster.restart(&broker(1));
    cut.end(cluster);

    cluster.at(Standby, |cluster| {
        let source_end = written.last().map(|last| last + 1);
        operator::await_status(cluster, "mirror meets the new log", move |status| {
            let mut partitions = status.topics.iter().flat_map(|topic| &topic.partitions);
            operator::is_stopped(status) || partitions.any(|partition| partition.high_watermark == source_end)
        });
        cluster.shut_down(&Standby.broker(1), LONG);
        assert!(found(cluster, EVENTS.name) == copied, "rule 17: the mirror has discarded records without permission");
        let request = TruncateMirrorRequest { name: MIRROR.to_owned(), ..Default::default() };
        let truncate = async move |admin: &mut Admin| mirrors::call(admin, MIRROR, request.clone()).await;
        let cuts = RunningCommand::start(cluster, "mirror truncated", truncate).finish(cluster).cuts;
        assert_eq!(outline(cuts), [cut_of(EVENTS, first_lost, end)], "rule 17: the records that the source has lost");
        operator::await_following(cluster, 1);
        cluster.restart(&Standby.broker(1));
        operator::promote(cluster).finish(cluster);
        mirrored::check_equal(cluster, &[EVENTS]);
    });
}

/// The copy's start follows the source's. Offsets that the mirror has missed are named, and it goes on behind them by itself.
fn overtaken(cluster: &mut Cluster<'_>) {
    let delete_below = |cluster: &mut Cluster<'_>, offset| {
        let name = EVENTS.name;
        insist(cluster, "records are deleted", name, async move |client| client.delete_records(name, 0, offset).await)
    };
    start_mirror(cluster, &[EVENTS]);
    send(cluster, EVENTS.name, -1, 12);
    let end = await_copied(cluster, EVENTS, LATEST);
    delete_below(cluster, 5);
    await_copied(cluster, EVENTS, EARLIEST);

    let cut = part_sites(cluster);
    send(cluster, EVENTS.name, -1, 20);
    delete_below(cluster, end + 15);
    cluster.shut_down(&Standby.broker(1), LONG);
    cut.end(cluster);
    await_copied(cluster, EVENTS, LATEST);
    let retained = found(cluster, EVENTS.name);
    cluster.at(Standby, |cluster| {
        operator::await_status(cluster, "mirror names a gap", move |status| {
            status.notes.iter().any(|note| note.kind == "gap" && note.message.contains(&end.to_string()))
        });
        cluster.restart(&Standby.broker(1));
        cluster.await_full_isr(LONG);
        compare_replicas(cluster, &[EVENTS]);
        cluster.shut_down(&Standby.broker(2), LONG);
        assert_eq!(found(cluster, EVENTS.name), retained, "rule 17: the replica that has missed the gap");
        cluster.restart(&Standby.broker(2));
    });
}

/// Starts a producer, and a transaction with one record.
fn transact(cluster: &mut Cluster<'_>, id: &'static str, value: &'static str) -> Transactional {
    let producer =
        insist(cluster, "a producer starts", EVENTS.name, async move |client| client.init_transactional(id).await);
    let batch = BatchOptions {
        acks: -1,
        producer: Some((producer, 0)),
        transactional_id: Some(id.to_owned()),
        joins: true,
        records: vec![RecordToSend::of_value(value)],
        ..Default::default()
    };
    send_each(cluster, EVENTS.name, vec![batch]);
    Transactional { id: id.to_owned(), producer, is_second_version: true }
}

fn commit(cluster: &mut Cluster<'_>, who: Transactional) {
    insist(cluster, "a transaction commits", EVENTS.name, async move |client| client.end_transaction(&who, true).await);
}

fn set_state(cluster: &mut Cluster<'_>, value: &str, times: usize) {
    let records = vec![RecordToSend { key: Some(b"key".to_vec()), value: Some(value.into()) }];
    send_each(cluster, STATES.name, vec![BatchOptions { acks: -1, records, ..Default::default() }; times]);
}

/// The former source commits a transaction that the failover aborts, and its cleaner removes a value that is the latest one at the
/// other site. Both are undone by the reverse. A transaction that is open at that time does not block its producer for ever.
fn failover(cluster: &mut Cluster<'_>) {
    const TOPICS: &[Topic] = &[EVENTS, STATES];
    start_mirror(cluster, TOPICS);
    set_state(cluster, "kept", 1);
    await_copied(cluster, STATES, LATEST);
    let interrupted = transact(cluster, "writer", "aborted");
    let common_end = await_copied(cluster, EVENTS, LATEST);

    let cut = part_sites(cluster);
    commit(cluster, interrupted);
    set_state(cluster, "discarded", 40);
    cluster.run_until_so("the first value is cleaned away", |cluster| {
        (1..=2).all(|id| !cluster.log_bytes(&broker(id), STATES.name, 0).windows(4).any(|bytes| bytes == b"kept"))
    });
    cluster.at(Standby, |cluster| {
        operator::fail_over(cluster).finish(cluster);
        mirrored::check_failed_over(cluster, TOPICS);
        let writer = transact(cluster, "writer", "standby");
        commit(cluster, writer);
    });
    cut.end(cluster);

    transact(cluster, "writer", "open");
    let expected = [cut_of(EVENTS, common_end, common_end + 2), cut_of(STATES, 1, 41)];
    assert_eq!(outline(operator::preview_reverse(cluster)), expected, "rule 17: the preview of the reverse");
    // With odd seeds, one replica misses the cuts.
    let is_one_down = cluster.seed() % 2 == 1;
    if is_one_down {
        cluster.shut_down(&broker(2), LONG);
    }
    operator::reverse(cluster).finish(cluster);
    operator::await_following(cluster, TOPICS.len());
    if is_one_down {
        cluster.restart(&broker(2));
    }
    insist(cluster, "the open transaction ends", EVENTS.name, async |client| client.init_transactional("writer").await);
    operator::promote(cluster).finish(cluster);
    mirrored::check_equal(cluster, TOPICS);
    let writer = transact(cluster, "writer", "back");
    commit(cluster, writer);
    // The next transaction begins after the last one's marker.
    let writer = transact(cluster, "writer", "unfinished");
    let values = Vec::from_iter(read(cluster, EVENTS.name, 0, true).into_iter().filter_map(|record| record.value));
    assert_eq!(values, ["standby", "back"], "rule 7: the committed records");
    commit(cluster, writer);
}
