//! Stories of the balancer (rule 20).

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::{Either, select};
use odradek_test_disks::Crash;

use super::plain::{check_kept, create_assigned, repeat, send};
use super::{Script, ask, broker};
use crate::client::{BatchOptions, Client, RecordToSend};
use crate::cluster::Cluster;
use crate::oracle::{balance, erasures};
use crate::workload::JobContext;

pub(super) const SCRIPTS: &[Script] = &[
    Script {
        name: "growth",
        about: "three brokers have all records, two have none, and the moves last for many rounds",
        controllers: 1,
        brokers: 5,
        settings: &[
            "odradek.balance.settle.ms=2000",
            "odradek.balance.floor.bytes=20000",
            "odradek.balance.bytes.per.second=40000",
            "replica.fetch.max.bytes=10000",
        ],
        play: growth,
    },
    Script {
        name: "mass-outage",
        about: "two of five brokers die, and then one of them returns",
        controllers: 1,
        brokers: 5,
        settings: &["odradek.balance.mode=repair", "odradek.balance.absence.ms=4000"],
        play: mass_outage,
    },
];

/// The topics and their brokers, as the first broker knows them.
async fn replicas(context: &JobContext, client: &mut Client) -> BTreeSet<(String, i32)> {
    let (host, port) = &context.bootstrap[0];
    let response = client.metadata_of(host, *port).await.expect("the first broker runs");
    let mut replicas = BTreeSet::new();
    for topic in &response.topics {
        let name = topic.name.as_deref().unwrap_or_default();
        replicas.extend(topic.partitions.iter().flat_map(|one| &one.replica_nodes).map(|id| (name.to_owned(), *id)));
    }
    replicas
}

/// Thirty equal replicas need twelve copies to be even on five brokers.
fn growth(cluster: &mut Cluster<'_>) {
    erasures::allow_all_moves();
    let bootstrap = cluster.bootstrap();
    let history = cluster.history.clone();
    let (copies, replicas) = ask(cluster, "the brokers are even", move |world| async move {
        let context = JobContext { world, bootstrap, history };
        let mut client = context.client();
        for number in 0..15 {
            let topic = format!("part-{number}");
            let brokers = [number % 3 + 1, (number + 1) % 3 + 1];
            while client.views(&topic).await.is_err() {
                let _ = client.create_assigned(&topic, &brokers, &[]).await;
                context.pause().await;
            }
            let records = vec![RecordToSend::of_value(vec![b'x'; 10_000])];
            let batch = BatchOptions { acks: -1, records, ..Default::default() };
            for _ in 0..20 {
                repeat(&context.world, &mut client, &topic, async |client| client.send(&topic, 0, &batch).await).await;
            }
        }
        // The last sizes are reported meanwhile.
        context.world.sleep(Duration::from_secs(5)).await;
        let mut last = replicas(&context, &mut client).await;
        let switched = client.set_broker_config_by_grpc(1, "", "odradek.balance.mode", "full").await;
        switched.expect("the mode is set");
        let mut still = Box::pin(balance::until_still(context.clone()));
        let mut copies = 0;
        let pause = || Box::pin(context.world.sleep(Duration::from_millis(50)));
        while let Either::Right(_) = select(&mut still, pause()).await {
            let now = replicas(&context, &mut client).await;
            copies += now.difference(&last).count();
            last = now;
        }
        (copies, last)
    });
    assert_eq!(copies, 12, "rule 20: the balancer has made {copies} copies where 12 suffice");
    let counts = [1, 2, 3, 4, 5].map(|id| replicas.iter().filter(|(_, broker)| *broker == id).count());
    assert_eq!(counts, [6; 5], "rule 20: the brokers are not even");
}

/// The brokers of the only topic, and the kinds of the balancer's problems.
fn look(cluster: &mut Cluster<'_>) -> (Vec<i32>, Vec<String>) {
    let bootstrap = cluster.bootstrap();
    let history = cluster.history.clone();
    ask(cluster, "the balancer is asked", move |world| async move {
        let context = JobContext { world, bootstrap, history };
        let mut client = context.client();
        let findings = balance::status(&mut client).await.expect("the controller runs").findings;
        let problems = findings.into_iter().filter(|one| one.level == "problem").map(|one| one.kind);
        (replicas(&context, &mut client).await.into_iter().map(|(_, id)| id).collect(), problems.collect())
    })
}

fn mass_outage(cluster: &mut Cluster<'_>) {
    erasures::allow_all_moves();
    create_assigned(cluster, "kept", &[1, 4, 5], &[]);
    let offsets = send(cluster, "kept", -1, 20);
    cluster.kill(&broker(4), Crash::Process);
    cluster.kill(&broker(5), Crash::Process);
    cluster.run_for(Duration::from_secs(20));
    let (brokers, problems) = look(cluster);
    assert_eq!(brokers, [1, 4, 5], "rule 20: replicas have moved while two of five brokers were silent");
    assert_eq!(problems, ["outage"], "rule 20: the balancer does not say why it waits");
    cluster.restart(&broker(5));
    cluster.run_for(Duration::from_secs(20));
    let (brokers, problems) = look(cluster);
    assert!(
        matches!(brokers[..], [1, 2 | 3, 5]),
        "liveness: one dead broker is not replaced: {brokers:?} {problems:?}"
    );
    check_kept(cluster, "kept", &offsets);
    cluster.restart(&broker(4));
}
