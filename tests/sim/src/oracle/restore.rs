//! Loses all disks of a cluster, and restores it from the store with the code of `odradek cluster restore --from-bucket`. The result
//! must be that of the preview.

use std::sync::Arc;
use std::time::Duration;

use odradek_client::ClusterOptions;
use odradek_client::error::ClientError;
use odradek_common::remote::StoreLocation;
use odradek_node::World;
use odradek_operations::Client as OperatorClient;
use odradek_operations::cluster::backup::restore::{RestoreOptions, restore};
use odradek_proto::admin::QuorumStatusRequest;
use odradek_remote::{HeirFacts, PartitionLoss, RestoreSurvey, StoreClient, uuid};
use odradek_test_disks::Crash;

use crate::client::{Client, EARLIEST, FetchPosition, FetchedRecord, LATEST};
use crate::cluster::Cluster;
use crate::scripts::ask;
use crate::workload::{RETRY_PAUSE, Topic};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Checks topics that nobody writes to any more, and whose records stay: all of them come back.
pub fn check(cluster: &mut Cluster<'_>, topics: &[Topic]) {
    let partitions = topics.iter().flat_map(|topic| (0..topic.partitions).map(|partition| (topic.name, partition)));
    let read_all = |cluster: &mut Cluster<'_>| {
        Vec::from_iter(partitions.clone().map(|(topic, partition)| read(cluster, topic, partition, true)))
    };
    let before = read_all(cluster);
    cluster.run_for(crate::store::LOSS_MAX);
    let preview = lose_and_restore(cluster);
    for loss in preview.partitions.iter().filter(|loss| topics.iter().any(|topic| topic.name == loss.topic)) {
        assert_eq!(loss.lost_offsets, Some(0), "restore: {loss:?}");
        check_offsets(cluster, loss, 0);
    }
    assert!(read_all(cluster) == before, "restore: the committed records differ");
    cluster.history.count_checked(before.iter().map(|records| records.len() as u64).sum());
    take_over(cluster);
}

/// Returns the preview.
pub fn lose_and_restore(cluster: &mut Cluster<'_>) -> RestoreSurvey {
    super::healthy::note_foreign_gaps();
    cluster.node_names("").iter().for_each(|name| cluster.kill(name, Crash::Process));
    // A second process with a node's id is left over from a fault, and is no part of the new cluster.
    let nodes = cluster.original_node_names("");
    cluster.begin_other_history();
    nodes.iter().for_each(|name| cluster.replace_disk(name));
    nodes.iter().for_each(|name| cluster.restart(name));
    cluster.await_full_isr(TIMEOUT);
    let preview = operate(cluster, "the restore is previewed", async |client, store| run(client, store, true).await);
    operate(cluster, "the cluster is restored", async |client, store| run(client, store, false).await);
    cluster.history.count_work("cluster restored from the store");
    preview
}

async fn run(client: &OperatorClient, store: &StoreClient, dry_run: bool) -> Result<RestoreSurvey, ClientError> {
    let status = client.controllers("restore").await?.call("quorum", QuorumStatusRequest::default()).await?;
    let survey = store.survey(uuid(&status.remote_ancestor), uuid(&status.remote_incarnation)).await?;
    let options = RestoreOptions { source: Some(survey.incarnation), dry_run, ..Default::default() };
    if !dry_run {
        store.write_rebuilt(&survey).await?;
    }
    restore(client, survey.contents.clone(), &options, |_| ()).await?;
    Ok(survey)
}

/// Does the work of `odradek remote take-over --execute`, as soon as that is allowed.
pub fn take_over(cluster: &mut Cluster<'_>) {
    operate(cluster, "the former cluster is taken over", async |client, store| {
        let status = client.controllers("take-over").await?.call("quorum", QuorumStatusRequest::default()).await?;
        let own = uuid(&status.remote_incarnation).ok_or_else(|| ClientError::failed("no claim yet"))?;
        let ancestor = uuid(&status.remote_ancestor).ok_or_else(|| ClientError::failed("no ancestor"))?;
        let facts = HeirFacts { incarnation: own, ancestor, ..Default::default() };
        store.take_over(&store.plan_take_over(facts).await?, true).await
    });
}

/// Repeats an operator's command until it succeeds.
fn operate<T: 'static>(
    cluster: &mut Cluster<'_>,
    what: &str,
    command: impl AsyncFn(&OperatorClient, &StoreClient) -> Result<T, ClientError> + 'static,
) -> T {
    let list =
        |hosts: Vec<(String, u16)>| Vec::from_iter(hosts.iter().map(|(host, port)| format!("{host}:{port}"))).join(",");
    let bootstrap = Some(list(cluster.bootstrap()));
    let admin = Some(list(crate::addresses::controllers(cluster.site())));
    let options = ClusterOptions { bootstrap, admin, profile: None, command_config: None, timeout: TIMEOUT };
    let store = Arc::new(cluster.store.clone());
    let history = cluster.history.clone();
    ask(cluster, what, move |world: World| async move {
        let client = OperatorClient::in_world(world.clone(), options);
        let location = StoreLocation::Directory("/bucket".into());
        let store = StoreClient { world: world.clone(), store, location, timeout: TIMEOUT };
        loop {
            match command(&client, &store).await {
                Ok(result) => return result,
                Err(error) => history.note(format_args!("the command fails: {error}")),
            }
            world.sleep(Duration::from_secs(1)).await;
        }
    })
}

/// The partition has the offsets of its preview, and up to `aborts` markers behind them.
pub fn check_offsets(cluster: &mut Cluster<'_>, loss: &PartitionLoss, aborts: i64) {
    let hosts = cluster.bootstrap();
    let PartitionLoss { topic, partition, start_offset, end_offset, .. } = loss.clone();
    let (start, end) = ask(cluster, "a restored partition is served", move |world| async move {
        let mut client = Client::new(world.clone(), hosts);
        loop {
            let _ = client.refresh(&topic).await;
            let start = client.offset_of(&topic, partition, EARLIEST).await;
            if let (Ok(start), Ok(end)) = (start, client.offset_of(&topic, partition, LATEST).await) {
                return (start, end);
            }
            world.sleep(RETRY_PAUSE).await;
        }
    });
    let is_previewed = start == start_offset && (end_offset..=end_offset + aborts).contains(&end);
    assert!(
        is_previewed,
        "restore: the partition has the offsets from {start} up to {end}, and the preview was {loss:?}"
    );
}

/// All records of a partition.
pub fn read(cluster: &mut Cluster<'_>, topic: &'static str, partition: i32, is_committed: bool) -> Vec<FetchedRecord> {
    let hosts = cluster.bootstrap();
    let from = if is_committed { FetchPosition::committed(0) } else { FetchPosition::offset(0) };
    let read = ask(cluster, "a partition is read", move |world| async move {
        Client::new(world, hosts).read_to_end(topic, partition, from, 3 * TIMEOUT).await
    });
    read.unwrap_or_else(|| cluster.fail(&format!("liveness: {topic}-{partition} is not served")))
}
