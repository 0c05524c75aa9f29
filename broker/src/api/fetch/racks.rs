//! Reports consumers whose `client.rack` has no effect (KIP-392). Such a consumer works, but reads from leaders in
//! other racks, and nothing else tells the operator who pays for that traffic.

use std::time::Duration;

use odradek_common::BrokerId;
use odradek_common::config::ReplicaSelector;
use odradek_metadata::Image;
use odradek_node::problems::ProblemKind;
use odradek_node::{World, report_problem};

use crate::api::{Client, RequestContext};

/// How often a connection's rack is checked. A report must be repeated within 10 s to count as ongoing.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The client chooses its rack's name, so only this many characters are logged.
const RACK_CHARS_MAX: usize = 64;

/// Logs a warning if the rack in a consumer's fetch is unknown, or if this broker is in another rack and ignores it.
pub(super) fn check(
    world: &World,
    client: &mut Client,
    rack: &str,
    own_id: BrokerId,
    selector: ReplicaSelector,
    image: &Image,
) {
    if rack.is_empty() || client.request_began < client.next_rack_check {
        return;
    }
    client.next_rack_check = client.request_began + CHECK_INTERVAL;

    let RequestContext { peer, client_id, .. } = &*client.context;
    let in_rack = || image.brokers().filter(|broker| broker.rack.as_deref() == Some(rack));
    if in_rack().next().is_none() {
        let rack: String = rack.chars().take(RACK_CHARS_MAX).collect();
        report_problem!(
            world,
            WARN,
            ProblemKind::RequestRackUnused,
            recurring = "unknown",
            peer = *peer,
            client_id = client_id,
            remedy = "spell client.rack exactly as the broker.rack of a broker",
            "consumers read from leaders, because no broker is in their client.rack, such as {rack:?}"
        );
    } else if selector != ReplicaSelector::RackAware && in_rack().all(|broker| broker.id != own_id) {
        report_problem!(
            world,
            WARN,
            ProblemKind::RequestRackUnused,
            recurring = "ignored",
            peer = *peer,
            client_id = client_id,
            remedy = "set replica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector in the \
                      config file of each broker, and restart it",
            "consumers read from leaders, because their client.rack is ignored by brokers without a replica selector, \
             such as broker {own_id}"
        );
    }
}
