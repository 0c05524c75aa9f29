//! Calls each listener of each broker, so that a roll does not spread a wrong address.
//!
//! The machine of the roll need not reach all listeners. So a listener counts only if it is expected to respond from here.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use odradek_common::config::HostPort;
use odradek_node::World;
use odradek_operations::cluster::{BrokerClient, brokers, evidence};

use super::survey::ClusterSurvey;

const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// The listeners of the serving brokers, by the broker's id and the listener's name.
#[derive(Default)]
pub struct ListenerCall(BTreeMap<(i32, String), CalledListener>);

struct CalledListener {
    address: HostPort,
    responds: bool,
}

/// The listeners that must respond.
#[derive(Default)]
pub struct ExpectedListeners(BTreeSet<(i32, String)>);

impl ListenerCall {
    /// Calls the listeners for which `is_called` holds.
    pub async fn make(world: &World, survey: &ClusterSurvey, is_called: impl Fn(&(i32, String)) -> bool) -> Self {
        let mut listeners = Vec::new();
        let mut owners = BTreeMap::<HostPort, usize>::new();
        for broker in survey.brokers.values().filter(|broker| survey.is_serving(broker.broker_id)) {
            let dialed = brokers::addresses_for(broker, brokers::dialed_protocol(world));
            for endpoint in &broker.endpoints {
                let (Some((name, _)), Some(address)) = (endpoint.split_once("://"), brokers::address_of(endpoint))
                else {
                    continue;
                };
                *owners.entry(address.clone()).or_default() += 1;
                listeners.push(((broker.broker_id, name.to_owned()), dialed.contains(&address), address));
            }
        }
        let owners = &owners;
        let calls =
            listeners.into_iter().filter(|(key, ..)| is_called(key)).map(|(key, is_dialed, address)| async move {
                // An address of two brokers leads to the wrong one for either.
                let responds = owners.get(&address) == Some(&1) && responds(world, &address, is_dialed).await;
                (key, CalledListener { address, responds })
            });
        Self(join_all(calls).await.into_iter().collect())
    }

    /// Names the silent listeners that respond on another broker. An earlier restart may have given them a wrong address.
    pub fn doubts(&self) -> Vec<String> {
        let responding = BTreeSet::from_iter(self.0.iter().filter(|(_, one)| one.responds).map(|((_, name), _)| name));
        let silent = self.0.iter().filter(|((_, name), one)| !one.responds && responding.contains(name));
        silent.map(|(key, one)| unreached(key, &one.address)).collect()
    }

    /// The listeners that have responded. The `unproven` brokers are down, or an earlier run has restarted them: each must have what
    /// another broker has.
    pub fn into_expected(self, unproven: impl Iterator<Item = i32>) -> ExpectedListeners {
        let mut expected = BTreeSet::from_iter(self.0.into_iter().filter(|(_, one)| one.responds).map(|(key, _)| key));
        let names = BTreeSet::from_iter(expected.iter().map(|(_, name)| name.clone()));
        expected.extend(unproven.flat_map(|id| names.iter().map(move |name| (id, name.clone()))));
        ExpectedListeners(expected)
    }
}

impl ExpectedListeners {
    /// Names the first one that does not respond. A listener that its broker no longer has does not count.
    pub async fn silence(
        &self,
        world: &World,
        survey: &ClusterSurvey,
        of_broker: impl Fn(i32) -> bool,
    ) -> Option<String> {
        let call = ListenerCall::make(world, survey, |key| of_broker(key.0) && self.0.contains(key)).await;
        let (key, silent) = call.0.iter().find(|(_, one)| !one.responds)?;
        Some(unreached(key, &silent.address))
    }
}

fn unreached((id, name): &(i32, String), address: &HostPort) -> String {
    format!("clients do not reach broker {id} at {address}, which it advertises for {name}; check advertised.listeners")
}

/// A listener of another protocol gets only a connection, as from a load balancer.
async fn responds(world: &World, address: &HostPort, is_dialed: bool) -> bool {
    let timeout = world.with_handshake(CALL_TIMEOUT);
    if is_dialed {
        let mut client = BrokerClient::new(world, Vec::new(), timeout);
        evidence::roll_call(&mut client, [(0, address.clone())].into()).await.get(&0) == Some(&true)
    } else {
        matches!(world.timeout(timeout, world.net.connect(&address.host, address.port)).await, Ok(Ok(_)))
    }
}
