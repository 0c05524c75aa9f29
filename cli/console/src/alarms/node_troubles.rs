//! Supplies the values for the alarm rules on problems that nodes report (security, the object store, queues), and the
//! explanation that their notifications include.
//!
//! A node is named as `broker:1` or `controller:101`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use odradek_common::security::{NodeKind, NodeName};
use odradek_node::problems::ProblemKind;
use odradek_operations::insight::evidence::HealthVerdict;
use odradek_operations::insight::node_troubles::NodeTrouble;

use super::rule::{RuleKind, word};
use crate::watch::ClusterSnapshot;

/// Returns each node's number of problems of this kind. The value is `None` for a node that cannot report and has no
/// known problem, so that its silence does not resolve an alarm.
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

/// Returns the causes of the problems of this kind, keyed by the name of the affected node or mirror.
pub fn causes(snapshot: &ClusterSnapshot, kind: RuleKind) -> BTreeMap<String, Vec<String>> {
    let mut causes = BTreeMap::<_, Vec<_>>::new();
    for trouble in troubles(snapshot, kind) {
        causes.entry(owner(&trouble)).or_default().extend(trouble.causes);
    }
    causes
}

/// Returns the newest problem of the named node or mirror, with the remedy that the node reported.
pub fn reason(snapshot: &ClusterSnapshot, kind: RuleKind, name: &str) -> Option<String> {
    let trouble = troubles(snapshot, kind).filter(|one| owner(one) == name).min_by_key(|one| Reverse(one.since_ms))?;
    Some(format!("{}. Remedy: {}.", trouble.text(), trouble.remedy))
}

fn owner(trouble: &NodeTrouble) -> String {
    trouble.mirror.clone().unwrap_or_else(|| trouble.node.to_string())
}

fn troubles(snapshot: &ClusterSnapshot, kind: RuleKind) -> impl Iterator<Item = NodeTrouble> {
    let area = word(&kind);
    // The schema registry has no rule of its own. A foreign writer to its topic bypasses its permissions, so that
    // counts as a security problem.
    let includes_writers = kind == RuleKind::Security;
    snapshot.node_troubles().into_iter().filter(move |trouble| {
        trouble.area().name() == area || includes_writers && trouble.kind == Some(ProblemKind::RegistryForeignWriter)
    })
}
