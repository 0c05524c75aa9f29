//! Checks that the listeners of all nodes read a caller's groups from the same OAuth token claim.
//!
//! A node with a different claim, or with none, sees different groups for the same caller. It then denies what other
//! nodes allow, or overlooks a DENY rule. Only a controller receives reports from all nodes, so it raises these
//! conditions on their behalf.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use odradek_common::security::{NodeKind, NodeName};
use odradek_common::time::{Instant, Timestamp};
use odradek_node::problems::ProblemKind;
use odradek_proto::admin::{GroupsClaim, NodeCondition};
use parking_lot::Mutex;

use super::REPORT_AGE_MAX;

const DIFFERS_EVENT: &str = ProblemKind::SecurityGroupsClaimDiffers.event();
const CONFIG: &str = "sasl.oauthbearer.groups.claim.name";
const LISTENERS_MAX: usize = 32;

#[derive(Debug, Default)]
pub struct ReportedClaims {
    /// The groups claims that this controller's own listeners use.
    pub own: Mutex<Vec<GroupsClaim>>,
    reports: Mutex<BTreeMap<NodeName, ClaimsReport>>,
}

#[derive(Debug)]
struct ClaimsReport {
    claims: Vec<GroupsClaim>,
    /// When the node first reported these claims. `at` is the time of its latest report.
    since: Timestamp,
    at: Instant,
}

/// One listener with OAUTHBEARER.
struct TokenListener<'a> {
    node: NodeName,
    name: &'a str,
    claim: &'a str,
    since: Timestamp,
}

impl ReportedClaims {
    pub fn report(&self, node: NodeName, mut claims: Vec<GroupsClaim>, at: Instant, wall: Timestamp) {
        claims.truncate(LISTENERS_MAX);
        let mut reports = self.reports.lock();
        let since = reports.remove(&node).filter(|former| former.claims == claims).map_or(wall, |former| former.since);
        if !claims.is_empty() {
            reports.insert(node, ClaimsReport { claims, since, at });
        }
    }

    /// Returns true if `condition` was raised by a controller's comparison of claims, and not reported by the node that
    /// it names.
    pub fn is_source_of(condition: &NodeCondition) -> bool {
        condition.event == DIFFERS_EVENT
    }

    pub fn conditions(&self, own_id: i32, now: Instant, wall: Timestamp) -> Vec<NodeCondition> {
        let own = self.own.lock().clone();
        self.report(NodeName { kind: NodeKind::Controller, id: own_id }, own, now, wall);
        let mut reports = self.reports.lock();
        reports.retain(|_, report| now.saturating_since(report.at) < REPORT_AGE_MAX);

        let mut listeners = Vec::new();
        for (node, ClaimsReport { claims, since, .. }) in reports.iter() {
            for GroupsClaim { listener, claim } in claims {
                listeners.push(TokenListener { node: *node, name: listener, claim, since: *since });
            }
        }

        differing(&listeners)
    }
}

/// Returns a condition for each listener whose groups claim differs from the usual one.
///
/// Brokers must agree per listener name, as different listeners may use different identity providers. A controller must
/// use the claim of one of the brokers' listeners.
fn differing(listeners: &[TokenListener<'_>]) -> Vec<NodeCondition> {
    let of_brokers = usual(listeners, NodeKind::Broker);
    let of_controllers = usual(listeners, NodeKind::Controller);
    let odd = listeners.iter().filter_map(|listener| {
        let other = match listener.node.kind {
            NodeKind::Broker => of_brokers.get(listener.name)?,
            NodeKind::Controller if of_brokers.is_empty() => of_controllers.get(listener.name)?,
            NodeKind::Controller if of_brokers.values().any(|other| other.claim == listener.claim) => return None,
            NodeKind::Controller => of_brokers.values().max_by_key(|other| !other.claim.is_empty())?,
        };
        let message = format!(
            "listener {} reads {}, but {} {} reads {}, so they decide differently for the same token",
            listener.name,
            listener.source(),
            other.node.kind,
            other.node.id,
            other.source()
        );
        let remedy = format!("set the same {CONFIG} in the files of all brokers and controllers, and restart them");
        (other.claim != listener.claim).then(|| listener.condition(message, &remedy))
    });
    odd.collect()
}

/// Returns, for each listener name, the first listener with the most common claim. In a tie, a configured claim wins
/// over none.
fn usual<'a>(listeners: &'a [TokenListener<'a>], kind: NodeKind) -> BTreeMap<&'a str, &'a TokenListener<'a>> {
    let mut counts = BTreeMap::<(&str, &str), (usize, &TokenListener<'_>)>::new();
    for listener in listeners.iter().filter(|listener| listener.node.kind == kind) {
        counts.entry((listener.name, listener.claim)).or_insert((0, listener)).0 += 1;
    }
    let mut ranked = Vec::from_iter(counts.into_values());
    ranked.sort_by_key(|(count, listener)| (Reverse(*count), listener.claim.is_empty(), listener.node));
    let mut usual = BTreeMap::new();
    for (_, listener) in ranked {
        usual.entry(listener.name).or_insert(listener);
    }
    usual
}

impl TokenListener<'_> {
    fn source(&self) -> String {
        if self.claim.is_empty() {
            "no groups".to_owned()
        } else {
            format!("groups from the claim {:.255}", self.claim)
        }
    }

    fn condition(&self, message: String, remedy: &str) -> NodeCondition {
        NodeCondition {
            node: self.node.to_string(),
            event: DIFFERS_EVENT.to_owned(),
            subject: self.name.to_owned(),
            message,
            remedy: remedy.to_owned(),
            since_ms: self.since.0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each node is `NODE=LISTENER/CLAIM,...`.
    fn named(nodes: &str, now: Instant) -> String {
        let reported = ReportedClaims::default();
        for (node, listeners) in nodes.split(' ').filter_map(|node| node.split_once('=')) {
            let claims = listeners.split(',').filter_map(|listener| listener.split_once('/'));
            let claims = claims.map(|(listener, claim)| GroupsClaim { listener: listener.into(), claim: claim.into() });
            reported.report(node.parse().expect("a node"), claims.collect(), Instant(0), Timestamp(0));
        }
        let conditions = reported.conditions(101, now, Timestamp(0));
        Vec::from_iter(conditions.into_iter().map(|condition| condition.node)).join(" ")
    }

    #[test]
    fn the_nodes_with_an_unusual_claim_are_named_until_their_reports_expire() {
        for (nodes, expected) in [
            ("broker:1=A/g,B/r broker:2=A/g,B/r controller:102=C/r", ""),
            ("broker:1=A/ broker:2=A/g", "broker:1"),
            ("broker:1=A/g broker:2=A/ broker:3=A/", "broker:1"),
            ("broker:1=A/g controller:102=C/ controller:103=C/", "controller:102 controller:103"),
            ("broker:1=A/ controller:102=C/g", "controller:102"),
            ("controller:102=C/g controller:103=C/r", "controller:103"),
        ] {
            assert_eq!(named(nodes, Instant(0)), expected, "{nodes}");
            assert_eq!(named(nodes, Instant(0) + REPORT_AGE_MAX), "", "{nodes}");
        }
    }
}
