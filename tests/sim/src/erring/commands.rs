//! The commands of the operator who errs. One that has a dry run must do what that has said, unless the metadata changed in between.

use std::fmt::Debug;
use std::time::Duration;

use odradek_common::rng::Rng;
use odradek_proto::admin::{
    DecommissionBrokerRequest, DescribeTopicRequest, ElectLeadersRequest, ElectionType, ListBrokersRequest,
    ListLossesRequest, PartitionName, UndeleteTopicRequest,
};
use tonic::{Code, Status};

use super::{ErringOperator, TOPICS, brokers, draw};
use crate::client::{Admin, Client, LATEST};
use crate::cluster::Cluster;
use crate::oracle::erasures;
use crate::scripts::ask;

/// Asks all controllers.
const ALL: usize = usize::MAX;

fn with_client<T: 'static>(cluster: &mut Cluster<'_>, work: impl AsyncFnOnce(&mut Client) -> T + 'static) -> T {
    let bootstrap = cluster.bootstrap();
    ask(cluster, "a command ends", move |world| async move { work(&mut Client::new(world, bootstrap)).await })
}

fn draw_topic(cluster: &mut Cluster<'_>) -> &'static str {
    draw(cluster, &TOPICS).0
}

fn id_of(broker: &str) -> i32 {
    broker.trim_start_matches("broker-").parse().expect("a broker's name")
}

fn is_unanswered(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::Unavailable | Code::DeadlineExceeded | Code::Unknown | Code::Cancelled | Code::Internal
    )
}

async fn metadata_offset(client: &mut Client) -> Option<i64> {
    let list = |mut admin: Admin| async move { admin.list_losses(ListLossesRequest::default()).await };
    Some(client.ask_controller(ALL, list).await.ok()?.get_ref().metadata_offset)
}

/// Runs `command` as a dry run, and then for real. Returns the real outcome.
fn previewed<T, F>(
    cluster: &mut Cluster<'_>,
    name: &str,
    command: impl Fn(Admin, bool) -> F + 'static,
) -> Result<T, Status>
where
    T: Debug + PartialEq + 'static,
    F: Future<Output = Result<T, Status>>,
{
    let (preview, outcome, entries) = with_client(cluster, async move |client| {
        let before = metadata_offset(client).await;
        let preview = client.ask_controller(ALL, |admin| command(admin, true)).await;
        let outcome = client.ask_controller(ALL, |admin| command(admin, false)).await;
        (preview, outcome, metadata_offset(client).await.zip(before).map(|(after, before)| after - before))
    });
    let shown = [&preview, &outcome].map(|answer| answer.as_ref().map_err(|status| status.message()));
    cluster.note(format_args!("{name}: {:?}", shown[1]));
    let is_answered = [&preview, &outcome].iter().all(|answer| !answer.as_ref().is_err_and(is_unanswered));
    if is_answered && entries.is_some_and(|entries| entries <= i64::from(outcome.is_ok())) {
        cluster.history.count_work("previews compared");
        if shown[0] != shown[1] {
            cluster
                .fail(&format!("rule 19: the preview of {name} said {:?}, and the command {:?}", shown[0], shown[1]));
        }
    }
    outcome
}

pub(super) fn create_topics(cluster: &mut Cluster<'_>, more: &'static [(&str, &str)]) {
    with_client(cluster, async move |client| {
        for (topic, replicas, min_isr) in TOPICS {
            let configs = [&[("min.insync.replicas", min_isr), ("internal.segment.bytes", "4000")], more].concat();
            while client.views(topic).await.is_err() {
                let _ = client.create_assigned(topic, replicas, &configs).await;
                client.world.sleep(Duration::from_millis(100)).await;
            }
        }
    });
}

/// Whether the broker's present process is registered and serves.
pub(super) fn settle_as_serving(cluster: &mut Cluster<'_>, broker: &str) -> bool {
    // A process with new disks registers only after the session of the last one.
    cluster.run_for(Duration::from_secs(15));
    let id = id_of(broker);
    let listed = with_client(cluster, async |client| {
        let list = |mut admin: Admin| async move { admin.list_brokers(ListBrokersRequest::default()).await };
        client.ask_controller(ALL, list).await.map(|listed| listed.into_inner().brokers).unwrap_or_default()
    });
    cluster.is_up(broker) && listed.iter().any(|one| one.broker_id == id && !one.fenced && !one.decommissioning)
}

pub(super) fn elect_unclean(operator: &mut ErringOperator, cluster: &mut Cluster<'_>) {
    for (topic, ..) in TOPICS {
        let request = ElectLeadersRequest {
            election_type: Some(ElectionType::Unclean.into()),
            partitions: vec![PartitionName { topic: topic.to_owned(), partition: Some(0) }],
            confirms_loss: cluster.rng.below(2) == 0,
            ..Default::default()
        };
        let outcome = previewed(cluster, "an unclean election", move |mut admin, validate_only| {
            let request = ElectLeadersRequest { validate_only, ..request.clone() };
            async move {
                let response = admin.elect_leaders(request).await?.into_inner();
                let losses = response.losses.into_iter().map(|loss| (loss.cause, loss.from_offset, loss.copies));
                Ok((Vec::from_iter(response.partitions.into_iter().map(|one| one.error)), Vec::from_iter(losses)))
            }
        });
        if outcome.map_or(true, |(errors, _)| errors.iter().all(String::is_empty)) {
            operator.records.give_up(topic);
        }
    }
}

/// Prefers a dead broker.
pub(super) fn decommission(operator: &mut ErringOperator, cluster: &mut Cluster<'_>) {
    let all = brokers(cluster);
    let dead = all.iter().find(|name| !cluster.is_up(name)).cloned();
    let broker = dead.unwrap_or_else(|| draw(cluster, &all));
    // An unregistered id is free for the clone.
    operator.end_clone_of(cluster, &broker);
    cluster.allow_stop(&broker, true);
    erasures::allow_all_moves();
    TOPICS.iter().for_each(|(topic, ..)| operator.records.note_move(topic));
    let broker_id = Some(id_of(&broker));
    let _ = previewed(cluster, &format!("the decommission of {broker}"), move |mut admin, validate_only| async move {
        let request = DecommissionBrokerRequest { broker_id, validate_only, ..Default::default() };
        let left = admin.decommission_broker(request).await?.into_inner().partitions;
        Ok(Vec::from_iter(left.into_iter().map(|one| (one.topic, one.offline))))
    });
}

pub(super) fn recommission_all(cluster: &mut Cluster<'_>) {
    for id in brokers(cluster).iter().map(|name| id_of(name)) {
        with_client(cluster, async move |client| {
            while client.recommission(ALL, id).await.is_err_and(|status| is_unanswered(&status)) {
                client.world.sleep(Duration::from_millis(200)).await;
            }
        });
    }
}

pub(super) fn reassign(operator: &mut ErringOperator, cluster: &mut Cluster<'_>) {
    let (topic, first, _) = draw(cluster, &TOPICS);
    operator.records.note_move(topic);
    let mut ids = Vec::from_iter(brokers(cluster).iter().map(|name| id_of(name)));
    let target = Vec::from_iter(first.iter().map(|_| ids.swap_remove(cluster.rng.below(ids.len() as u64) as usize)));
    let target = (cluster.rng.below(5) != 0).then_some(target);
    cluster.note(format_args!("{topic} is to move to {target:?}"));
    with_client(cluster, async move |client| drop(client.reassign(topic, 0, target).await));
}

pub(super) fn change_config(operator: &mut ErringOperator, cluster: &mut Cluster<'_>) {
    let topic = draw_topic(cluster);
    let changes =
        [("min.insync.replicas", "1"), ("min.insync.replicas", "2"), ("unclean.leader.election.enable", "true")];
    let (name, value) = draw(cluster, &changes);
    if value == "true" {
        operator.records.give_up_always(topic);
    }
    cluster.note(format_args!("{topic} gets {name}={value}"));
    with_client(cluster, async move |client| drop(client.set_config(topic, name, value).await));
}

pub(super) fn delete_records(operator: &mut ErringOperator, cluster: &mut Cluster<'_>) {
    let topic = draw_topic(cluster);
    let records = operator.records.clone();
    with_client(cluster, async move |client| {
        let _ = client.refresh(topic).await;
        if let Ok(end) = client.offset_of(topic, 0, LATEST).await {
            records.release(topic, end / 2);
            let _ = client.delete_records(topic, 0, end / 2).await;
        }
    });
}

/// `None`: no controller tells.
fn exists(cluster: &mut Cluster<'_>, topic: &'static str) -> Option<bool> {
    let described = with_client(cluster, async move |client| {
        let request = move || DescribeTopicRequest { name: topic.to_owned(), ..Default::default() };
        client.ask_controller(ALL, |mut admin| async move { admin.describe_topic(request()).await }).await
    });
    described.map_or_else(|status| (status.code() == Code::NotFound).then_some(false), |_| Some(true))
}

pub(super) fn delete_or_restore(operator: &mut ErringOperator, cluster: &mut Cluster<'_>) {
    let deleted = TOPICS.into_iter().find(|(topic, ..)| exists(cluster, topic) == Some(false));
    if let Some((topic, ..)) = deleted {
        return restore(operator, cluster, topic);
    }
    let topic = draw_topic(cluster);
    cluster.note(format_args!("{topic} is deleted"));
    with_client(cluster, async move |client| drop(client.delete(topic).await));
}

/// Forces the restoration if it is refused.
fn restore(operator: &mut ErringOperator, cluster: &mut Cluster<'_>, topic: &'static str) {
    for force in [false, true] {
        if force {
            operator.records.give_up(topic);
        }
        let name = format!("the restoration of {topic}, force {force}");
        let outcome = previewed(cluster, &name, move |mut admin, validate_only| async move {
            let request = UndeleteTopicRequest { name: topic.to_owned(), force, validate_only, ..Default::default() };
            Ok(admin.undelete_topic(request).await?.into_inner().topic.map(|topic| topic.topic_id))
        });
        if !outcome.is_err_and(|status| !is_unanswered(&status)) {
            return;
        }
    }
}

pub(super) fn restore_all(operator: &mut ErringOperator, cluster: &mut Cluster<'_>) {
    for (topic, ..) in TOPICS {
        let mut attempts = 0;
        while exists(cluster, topic) != Some(true) {
            attempts += 1;
            if attempts > 10 {
                cluster.fail(&format!("liveness: {topic} cannot be restored"));
            }
            restore(operator, cluster, topic);
            cluster.run_for(Duration::from_secs(1));
        }
    }
}
