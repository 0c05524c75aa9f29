//! The problems that nodes report for `odradek status`.

use std::io::{Error, ErrorKind};
use std::path::Path;

use odradek_broker_core::transaction::TRANSACTIONS_TOPIC;
use odradek_common::ErrorCode;
use odradek_common::fs::Fs as _;
use odradek_node::problems::ProblemKind;
use odradek_proto::admin::QuorumStatusRequest;
use odradek_test_disks::{Crash, Operation};

use super::keys::TOPIC;
use super::plain::{create_assigned, insist, send};
use super::{Script, ask, broker};
use crate::client::{Admin, BatchOptions, Client, RecordToSend, RequestFailure, Transactional};
use crate::cluster::Cluster;
use crate::workload::RETRY_PAUSE;

pub(super) const SCRIPTS: &[Script] = &[
    Script {
        name: "reported-problems",
        about: "one broker's disk is full, and another broker cannot open a log",
        controllers: 3,
        brokers: 3,
        settings: &[],
        play: reported_problems,
    },
    Script {
        name: "stalled-transaction",
        about: "a coordinator cannot reach a partition's leader, and no other replica can take over from either",
        controllers: 3,
        brokers: 3,
        settings: &[
            "transaction.state.log.num.partitions=1",
            "transaction.state.log.replication.factor=1",
            "transaction.state.log.min.isr=1",
        ],
        play: stalled_transaction,
    },
    Script {
        name: "slow-clock",
        about: "a leader's clock is two hours behind, so that it refuses records until it has the cluster's time",
        controllers: 3,
        brokers: 3,
        settings: &[],
        play: slow_clock,
    },
];

/// A task finds the full disk, and a periodic check finds the offline replica.
fn reported_problems(cluster: &mut Cluster<'_>) {
    create_assigned(cluster, TOPIC, &[1], &[("min.insync.replicas", "1")]);
    send(cluster, TOPIC, -1, 5);

    let locked = cluster.disk(&broker(1));
    locked.set_fault(Some(Box::new(|operation, path| {
        let needs_permission = matches!(operation, Operation::Open | Operation::Create | Operation::Write { .. });
        (needs_permission && path.starts_with("/data/story-0")).then(|| Error::from(ErrorKind::PermissionDenied))
    })));
    cluster.kill(&broker(1), Crash::Process);
    cluster.restart(&broker(1));
    let full = cluster.disk(&broker(2));
    let space = full.space(Path::new("/data")).expect("the broker has a log directory");
    full.set_capacity(Some(space.total - space.available));
    until_reported(cluster, &[("broker:1", ProblemKind::ReplicaOffline), ("broker:2", ProblemKind::DiskFull)]);

    locked.set_fault(None);
    full.set_capacity(None);
    until_reported(cluster, &[]);
}

/// The coordinator's partition keeps two replicas in sync, so the decision is committed, and only the marker is stuck.
fn stalled_transaction(cluster: &mut Cluster<'_>) {
    let coordinator = insist(cluster, "the coordinator is known", TRANSACTIONS_TOPIC, async |client| {
        client.init_transactional("stalled").await?;
        client.refresh(TRANSACTIONS_TOPIC).await?;
        client.leaders.get(&0).map(|leader| leader.broker).ok_or(Error::from(ErrorKind::NotFound).into())
    });
    let (replicas, expected): (&[i32], &[_]) = match coordinator {
        1 => (&[2], &[("broker:1", ProblemKind::TransactionStalled)]),
        2 => (&[1], &[("broker:2", ProblemKind::TransactionStalled)]),
        _ => (&[1], &[("broker:3", ProblemKind::TransactionStalled)]),
    };
    create_assigned(cluster, TOPIC, replicas, &[("min.insync.replicas", "1")]);
    let who = insist(cluster, "a transaction is open", TOPIC, async |client| {
        let producer = client.init_transactional("stalled").await?;
        let batch = BatchOptions {
            acks: -1,
            producer: Some((producer, 0)),
            transactional_id: Some("stalled".to_owned()),
            joins: true,
            records: vec![RecordToSend::of_value("stalled")],
            ..Default::default()
        };
        client.send(TOPIC, 0, &batch).await?;
        Ok(Transactional { id: "stalled".to_owned(), producer, is_second_version: true })
    });

    let [from, to] = [coordinator, replicas[0]].map(broker);
    cluster.hold(&from, &to);
    let hosts = cluster.bootstrap();
    cluster.client(move |world| async move { drop(Client::new(world, hosts).end_transaction(&who, true).await) });
    until_reported(cluster, expected);
    cluster.release(&from, &to);
    until_reported(cluster, &[]);
}

fn slow_clock(cluster: &mut Cluster<'_>) {
    create_assigned(cluster, TOPIC, &[1], &[("min.insync.replicas", "1")]);
    cluster.skew(&broker(1), -2 * 3_600_000);
    insist(cluster, "a record is refused", TOPIC, async |client| {
        let batch = BatchOptions { acks: -1, records: vec![RecordToSend::of_value("early")], ..Default::default() };
        match client.send(TOPIC, 0, &batch).await {
            Err(RequestFailure::Kafka(ErrorCode::InvalidTimestamp)) => Ok(()),
            Err(failure) => Err(failure),
            Ok(offset) => panic!("a record from the future is accepted at offset {offset}"),
        }
    });
    until_reported(
        cluster,
        &[("broker:1", ProblemKind::ClockDiffers), ("broker:1", ProblemKind::ProduceTimestampRefused)],
    );
    send(cluster, TOPIC, -1, 1);
    cluster.skew(&broker(1), 0);
}

/// Waits until the quorum's status lists exactly these problems, each with its node.
fn until_reported(cluster: &mut Cluster<'_>, expected: &'static [(&'static str, ProblemKind)]) {
    let hosts = cluster.bootstrap();
    ask(cluster, &format!("the nodes report {expected:?}"), move |world| async move {
        let mut client = Client::new(world.clone(), hosts);
        let describe = |mut admin: Admin| async move { admin.quorum_status(QuorumStatusRequest::default()).await };
        loop {
            if let Ok(status) = client.ask_controller(usize::MAX, describe).await {
                let found = status.get_ref().node_conditions.iter().map(|it| (it.node.as_str(), it.event.as_str()));
                if found.eq(expected.iter().map(|(node, kind)| (*node, kind.event()))) {
                    return;
                }
            }
            world.sleep(RETRY_PAUSE).await;
        }
    });
}
