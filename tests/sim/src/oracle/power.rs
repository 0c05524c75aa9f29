//! Checks that a power failure of all brokers adds no entry to the data loss ledger. Without write caching it loses no committed
//! record, so an entry would be a false alarm.

use std::collections::BTreeSet;

use odradek_proto::admin::{ListLossesRequest, Loss};

use crate::client::{Admin, Client};
use crate::cluster::Cluster;
use crate::faults::Fault;
use crate::scripts::ask;
use crate::workload::RETRY_PAUSE;

/// Watches one round of faults.
pub struct PowerCutOracle {
    power_cuts: u64,
    known: BTreeSet<i64>,
}

impl PowerCutOracle {
    /// Call it while the cluster is healthy.
    pub fn begin(cluster: &mut Cluster<'_>) -> Self {
        let known = await_ledger(cluster).iter().map(|loss| loss.id).collect();
        Self { power_cuts: count_power_cuts(cluster), known }
    }

    /// Call it when the cluster has recovered. The topics in `expendable` allow unclean elections.
    pub fn check(self, cluster: &mut Cluster<'_>, expendable: &[&str]) {
        if count_power_cuts(cluster) == self.power_cuts {
            return;
        }
        for loss in await_ledger(cluster) {
            // Retention may overtake a consumer during any outage.
            let is_explained = loss.cause == "unread" || expendable.contains(&&*loss.topic);
            if !is_explained && !self.known.contains(&loss.id) {
                cluster.fail(&format!("rule 18: a power failure is reported as data loss: {}", loss.summary));
            }
        }
        cluster.history.count_work("power failure without a reported loss");
    }
}

/// The brokers can be in sync while the controllers are still electing their leader.
fn await_ledger(cluster: &mut Cluster<'_>) -> Vec<Loss> {
    let bootstrap = cluster.bootstrap();
    ask(cluster, "the ledger is read", move |world| async move {
        let mut client = Client::new(world.clone(), bootstrap);
        let request = ListLossesRequest { include_acknowledged: true, ..Default::default() };
        let list = |mut admin: Admin| async move { admin.list_losses(request).await };
        loop {
            match client.ask_controller(usize::MAX, list).await {
                Ok(response) => return response.into_inner().losses,
                Err(_) => world.sleep(RETRY_PAUSE).await,
            }
        }
    })
}

fn count_power_cuts(cluster: &Cluster<'_>) -> u64 {
    Fault::OF_POWER.iter().filter_map(|fault| cluster.faults.get(fault.name())).sum()
}
