//! Lists and decommissions brokers. Decommissioning requires Odradek's controllers.

use odradek_client::admin::Admin;
use odradek_client::error::ClientError;
use odradek_common::config::{HostPort, SecurityProtocol};
use odradek_node::World;
use odradek_proto::admin::{
    BrokerDescription, DecommissionBrokerRequest, DecommissionStatus, DescribeDecommissionRequest, ListBrokersRequest,
    RecommissionBrokerRequest, RecommissionBrokerResponse,
};

use super::ClusterAdmin;
use super::partitions::moves;
use super::partitions::throttle::{PartitionCopy, ThrottleReach};
use crate::Client;

/// Returns the registered brokers, sorted by ID.
pub async fn list(admin: &mut ClusterAdmin) -> Result<Vec<BrokerDescription>, ClientError> {
    let mut brokers = admin.call("brokers", ListBrokersRequest::default()).await?.brokers;
    brokers.sort_by_key(|broker| broker.broker_id);
    Ok(brokers)
}

/// Returns the security protocol that this process uses to connect to brokers.
pub fn dialed_protocol(world: &World) -> SecurityProtocol {
    let dialer = &world.dialers.brokers;
    SecurityProtocol::with(dialer.has_tls(), dialer.has_login())
}

/// Returns true if a client that uses the protocol `dialed` should connect to a listener with the protocol `own`, on a
/// node whose listeners have the protocols `all`.
///
/// A listener with another protocol would reject the client and report that as a problem. Such a listener is tried only
/// if none matches, because a proxy may terminate TLS.
pub fn is_dialed<'a>(dialed: SecurityProtocol, own: Option<&str>, mut all: impl Iterator<Item = &'a str>) -> bool {
    own == Some(dialed.name()) || !all.any(|protocol| protocol == dialed.name())
}

/// Returns the addresses of all listeners of a broker.
pub fn addresses(broker: &BrokerDescription) -> Vec<HostPort> {
    broker.endpoints.iter().filter_map(|endpoint| address_of(endpoint)).collect()
}

/// Returns the broker's listener addresses that a client with the security protocol `dialed` should connect to.
pub fn addresses_for(broker: &BrokerDescription, dialed: SecurityProtocol) -> Vec<HostPort> {
    let protocols = || broker.endpoint_protocols.iter().map(String::as_str);
    let chosen =
        broker.endpoints.iter().enumerate().filter(|(at, _)| is_dialed(dialed, protocols().nth(*at), protocols()));
    chosen.filter_map(|(_, endpoint)| address_of(endpoint)).collect()
}

/// Parses the address from an endpoint of the form `NAME://HOST:PORT`.
pub fn address_of(endpoint: &str) -> Option<HostPort> {
    endpoint.split_once("://")?.1.parse().ok()
}

/// Starts a decommission and returns its status. Returns `None` if an earlier attempt, whose response was lost, has
/// already removed the broker.
pub async fn decommission(
    admin: &mut Admin,
    id: i32,
    validate_only: bool,
) -> Result<Option<DecommissionStatus>, ClientError> {
    let request = DecommissionBrokerRequest { broker_id: Some(id), validate_only, ..Default::default() };
    match admin.call("decommission", request).await {
        Err(_) if admin.in_doubt && !validate_only && !is_registered(admin, id).await? => Ok(None),
        status => status.map(Some),
    }
}

/// Returns the status of a decommission, or `None` once the broker is unregistered, which completes it.
pub async fn decommission_status(admin: &mut Admin, id: i32) -> Result<Option<DecommissionStatus>, ClientError> {
    admin.renew();
    match admin.call("decommission", DescribeDecommissionRequest { broker_id: Some(id), ..Default::default() }).await {
        Err(_) if !is_registered(admin, id).await? => Ok(None),
        status => status.map(Some),
    }
}

async fn is_registered(admin: &mut Admin, id: i32) -> Result<bool, ClientError> {
    Ok(admin.call("brokers", ListBrokersRequest::default()).await?.brokers.iter().any(|one| one.broker_id == id))
}

/// Returns the brokers that a decommission waits for, although they are down. The result is empty if that is unknown.
pub async fn awaited_absentees(admin: &mut Admin, status: &DecommissionStatus) -> Vec<i32> {
    if status.partitions.iter().all(|partition| partition.waits_for.is_empty()) {
        return Vec::new();
    }
    admin.renew();
    let listed = admin.call("brokers", ListBrokersRequest::default()).await.map(|list| list.brokers);
    let down = listed.unwrap_or_default().into_iter().filter(|broker| broker.fenced).map(|broker| broker.broker_id);
    down.filter(|id| status.partitions.iter().any(|partition| partition.waits_for.contains(id))).collect()
}

/// Returns the bytes that other brokers must still copy before the decommissioned broker is empty, or `None` if that
/// broker does not report its replica sizes.
pub async fn bytes_left(client: &Client, status: &DecommissionStatus) -> Option<u64> {
    let sizes = moves::sizes(client, &status.partitions).await;
    let left = status.partitions.iter().filter(|partition| !partition.shrinks).map(|partition| {
        let size = |id: &i32| sizes.replica(*id, &partition.topic, partition.partition);
        let copied = partition.waits_for.iter().filter_map(size).max().unwrap_or(0);
        Some(size(&status.broker_id)?.saturating_sub(copied))
    });
    left.sum()
}

/// Returns the throttle that can slow the moves of a decommission.
pub async fn throttle(client: &Client, status: &DecommissionStatus) -> Option<ThrottleReach> {
    let copied = status.partitions.iter().filter(|one| !one.shrinks);
    let copies = copied.map(|one| PartitionCopy { topic: &one.topic, partition: one.partition, targets: None });
    ThrottleReach::inherited(client, &Vec::from_iter(copies)).await
}

/// Stops a decommission, and lets an emptied broker receive replicas again.
pub async fn recommission(client: &Client, id: i32) -> Result<RecommissionBrokerResponse, ClientError> {
    let request = RecommissionBrokerRequest { broker_id: Some(id), ..Default::default() };
    client.controllers("broker recommission").await?.call("recommission", request).await
}

/// Returns the leaderless partitions that block a decommission, as `TOPIC:PARTITION`.
pub fn offline_partitions(status: &DecommissionStatus) -> Vec<String> {
    let offline = status.partitions.iter().filter(|partition| partition.offline);
    offline.map(|partition| format!("{}:{}", partition.topic, partition.partition)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_dials_the_listeners_of_its_protocol_or_else_all() {
        let ports = |protocols: &[&str], dialed: &str| {
            let broker = BrokerDescription {
                endpoints: ["INNER://a:1", "OUTER://[::1]:2", "OTHER://a:3"].map(str::to_owned).into(),
                endpoint_protocols: protocols.iter().map(|&name| name.to_owned()).collect(),
                ..Default::default()
            };
            Vec::from_iter(addresses_for(&broker, dialed.parse().unwrap()).iter().map(|address| address.port))
        };
        let protocols = ["SSL", "SASL_SSL", "SASL_SSL"];
        assert_eq!(ports(&protocols, "SSL"), [1]);
        assert_eq!(ports(&protocols, "SASL_SSL"), [2, 3]);
        assert_eq!(ports(&protocols, "PLAINTEXT"), [1, 2, 3]);
        assert_eq!(ports(&[], "SSL"), [1, 2, 3]);
    }
}
