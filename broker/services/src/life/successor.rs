//! The search for the successor of an active controller that does not answer, while the stream to that controller stays open.
//!
//! A machine that freezes may take a broker and the active controller with it. The other controllers elect a successor within a
//! second, which can fence that broker only when a witness has found it. But a controller with a slow disk does not answer either,
//! and would take the end of the stream for a sign of this broker's death. So the broker leaves only when another one has answered.

use std::time::Duration;

use futures::future::select_all;
use odradek_common::config::HostPort;
use odradek_node::{World, grpc};
use odradek_proto::broker::AlterPartitionRequest;
use odradek_proto::broker::broker_service_client::BrokerServiceClient;

use super::Incarnation;
use crate::metadata::{BrokerHistory, ELECTION_BACKOFF, jittered};

/// Time for one question to one controller.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Asks all `others` until one of them is active, and returns it.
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
    let mut client = BrokerServiceClient::new(grpc::channel(world, &other.host, other.port));
    let mut backoff = ELECTION_BACKOFF;
    loop {
        // In every release only the active controller answers this request, which changes nothing.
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
