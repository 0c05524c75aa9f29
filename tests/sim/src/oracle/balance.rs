//! Rule 20: no move of the balancer leaves fewer replicas in sync, and its moves end after the faults do.

use std::rc::Rc;
use std::time::Duration;

use odradek_metadata::Image;
use odradek_proto::admin::{BalanceStatus, DescribeBalanceRequest};

use super::erasures;
use crate::client::{Admin, Client};
use crate::cluster::{Cluster, Shape};
use crate::workload::{Job, JobContext, Workload};

/// The balancer acts on all goals, and its waits are shorter than most faults.
const SETTINGS: &[&str] = &[
    "odradek.balance.mode=full",
    "odradek.balance.absence.ms=3000",
    "odradek.balance.settle.ms=2000",
    "odradek.balance.floor.bytes=20000",
    "odradek.balance.bytes.per.second=200000",
];
const ENDING_MAX: Duration = Duration::from_secs(90);
/// Longer than the waits of [`SETTINGS`] and the pause between two reports of sizes.
const STILLNESS: Duration = Duration::from_secs(8);
const POLL_PAUSE: Duration = Duration::from_millis(200);

pub(crate) fn balancing_cluster(seed: u64, shape: Shape, settings: &[&str]) -> Cluster<'static> {
    let cluster = Cluster::of_shape(seed, shape, &[settings, SETTINGS].concat());
    erasures::allow_all_moves();
    cluster
}

/// Judges one entry of the metadata.
pub(crate) fn check_entry(context: &JobContext, before: &Image, after: &Image) {
    for (topic, index, old) in before.partitions() {
        let Some(new) = after.partition(topic.id, index) else { continue };
        let Some(goal) = old.balance_goal.or(new.balance_goal) else { continue };
        if new.replicas == old.replicas {
            continue;
        }
        if old.balance_goal.is_none() {
            context.history.count_work(&format!("balancer's move for {}", goal.name()));
        }
        if new.isr.len() < old.isr.iter().filter(|id| !old.adding.contains(id)).count() {
            let name = &topic.name;
            context.history.broken(format!("rule 20: a move of {name}-{index} leaves fewer in sync: {old:?}, {new:?}"));
        }
    }
}

pub(crate) async fn status(client: &mut Client) -> Option<BalanceStatus> {
    let describe = |mut admin: Admin| async move { admin.describe_balance(DescribeBalanceRequest::default()).await };
    Some(client.ask_controller(usize::MAX, describe).await.ok()?.into_inner())
}

/// Waits until the balancer has had no move, under way or planned, for [`STILLNESS`].
pub(crate) async fn until_still(context: JobContext) {
    let mut client = context.client();
    let limit = context.world.instant() + ENDING_MAX;
    let mut still_since = context.world.instant();
    while context.world.instant() < still_since + STILLNESS {
        let status = status(&mut client).await;
        if status.as_ref().is_none_or(|status| !status.goals.is_empty()) {
            still_since = context.world.instant();
        }
        if still_since > limit {
            return context.history.broken(format!("rule 20: the moves do not end: {status:?}"));
        }
        context.world.sleep(POLL_PAUSE).await;
    }
    context.history.count_work("balancer at rest");
}

/// Gives the verdict of [`until_still`].
pub(crate) struct Stillness;

impl Workload for Stillness {
    fn jobs(self: Rc<Self>, _: &JobContext) -> Vec<Job> {
        Vec::new()
    }

    fn verdict(self: Rc<Self>, context: JobContext) -> Job {
        Box::pin(until_still(context))
    }
}
