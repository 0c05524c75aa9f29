//! Looks for a newly elected controller while the active one is unresponsive, without closing the stream to it.
//!
//! A machine that hangs may take down both a broker and the active controller. The other controllers elect a successor
//! within a second, but it can fence that broker early only if a peer reports it, so the peers must find the successor
//! quickly. A controller with a slow disk is unresponsive too, however, and would take the end of the stream as a sign
//! that this broker has died. Until the stream times out, the broker therefore switches only after another controller
//! has responded as the active one.

use std::time::Duration;

use futures::future::select_all;
use odradek_common::config::HostPort;
use odradek_node::World;
use odradek_proto::broker::AlterPartitionRequest;
use odradek_proto::broker::broker_service_client::BrokerServiceClient;

use super::Incarnation;
use crate::metadata::{BrokerHistory, ELECTION_BACKOFF, jittered};

/// The timeout of one probe request to one controller.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Probes all `others` concurrently until one of them is the active controller, and returns its address.
pub(super) async fn find(
    world: World,
    history: BrokerHistory,
    incarnation: Incarnation,
    others: Vec<HostPort>,
) -> HostPort {
    if others.is_empty() {
        return std::future::pending().await;
    }
    let asking = others.into_iter().map(|other| Box::pin(until_active(&world, &history, incarnation, other)));
    select_all(asking).await.0
}

async fn until_active(world: &World, history: &BrokerHistory, incarnation: Incarnation, other: HostPort) -> HostPort {
    let mut client = BrokerServiceClient::new(history.channel(world, &other));
    let mut backoff = ELECTION_BACKOFF;
    loop {
        // An empty AlterPartition request changes nothing, and in every release only the active controller accepts it.
        let request = AlterPartitionRequest {
            broker_id: incarnation.broker_id.0,
            broker_epoch: incarnation.broker_epoch.0,
            partitions: Vec::new(),
        };
        if let Ok(Ok(_)) = world.timeout(TIMEOUT, client.alter_partition(history.request(request))).await {
            return other;
        }
        world.sleep(jittered(world, &mut backoff)).await;
    }
}
