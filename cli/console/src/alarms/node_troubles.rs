//! The values of the rules on security, the store and queues, and the reason that their messages add.
//!
//! A node is named as `broker:1` or `controller:101`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use odradek_common::security::{NodeKind, NodeName};
use odradek_operations::insight::evidence::HealthVerdict;
use odradek_operations::insight::node_troubles::NodeTrouble;

use super::rule::{RuleKind, word};
use crate::watch::ClusterSnapshot;

/// The number of problems of each node. `None` for a node that cannot report: its silence must not resolve an alarm.
pub fn values(snapshot: &ClusterSnapshot, kind: RuleKind) -> BTreeMap<NodeName, Option<f64>> {
    let brokers = snapshot.nodes.brokers.keys().map(|id| {
        (NodeName { kind: NodeKind::Broker, id: *id }, snapshot.nodes.verdict_of_broker(*id) == HealthVerdict::Good)
    });
    let controllers = snapshot.quorum.iter().filter(|_| kind == RuleKind::Security).flat_map(|quorum| {
        let ids = quorum.status.controllers.iter().map(|one| one.controller_id);
        ids.map(|id| (NodeName { kind: NodeKind::Controller, id }, !quorum.health.silent.contains(&id)))
    });
    let mut values: BTreeMap<_, _> =
        brokers.chain(controllers).map(|(node, reports)| (node, reports.then_some(0.0))).collect();
    for trouble in troubles(snapshot, kind) {
        *values.entry(trouble.node).or_default().get_or_insert(0.0) += 1.0;
    }
    values
}

/// The causes of the problems, by their node or mirror.
pub fn causes(snapshot: &ClusterSnapshot, kind: RuleKind) -> BTreeMap<String, Vec<String>> {
    let mut causes = BTreeMap::<_, Vec<_>>::new();
    for trouble in troubles(snapshot, kind) {
        causes.entry(owner(&trouble)).or_default().extend(trouble.causes);
    }
    causes
}

/// The newest problem of a node or a mirror with its remedy, in the node's words.
pub fn reason(snapshot: &ClusterSnapshot, kind: RuleKind, name: &str) -> Option<String> {
    let trouble = troubles(snapshot, kind).filter(|one| owner(one) == name).min_by_key(|one| Reverse(one.since_ms))?;
    Some(format!("{}. Remedy: {}.", trouble.text(), trouble.remedy))
}

fn owner(trouble: &NodeTrouble) -> String {
    trouble.mirror.clone().unwrap_or_else(|| trouble.node.to_string())
}

fn troubles(snapshot: &ClusterSnapshot, kind: RuleKind) -> impl Iterator<Item = NodeTrouble> {
    let area = word(&kind);
    // The registry has no rule of its own, and a second writer bypasses its permissions.
    let includes_writers = kind == RuleKind::Security;
    snapshot.node_troubles().into_iter().filter(move |trouble| {
        trouble.area().name() == area || includes_writers && trouble.event == "registry.foreign_writer"
    })
}
