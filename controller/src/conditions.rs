//! The ongoing problems (conditions) that nodes report, for `odradek status`.
//!
//! Brokers report their conditions in each heartbeat, and controllers when they poll each other for the quorum's state.
//! Reporting therefore also works for a broker whose listeners reject all authentication. Nothing is persisted: a
//! report is valid until the node's next report, or until it expires.

mod claims;
mod shared_configs;

use std::collections::BTreeMap;
use std::time::Duration;

use odradek_common::security::{NodeKind, NodeName};
use odradek_common::time::Instant;
use odradek_node::problems::{NodeProblems, PROBLEMS_MAX};
use odradek_proto::admin::NodeCondition;
use parking_lot::Mutex;

pub use self::claims::ReportedClaims;
pub use self::shared_configs::SharedConfigConditions;

/// The age at which a node's report expires. Controllers report every 4 s, and brokers more often.
const REPORT_AGE_MAX: Duration = Duration::from_secs(10);

/// The latest report of each node that has conditions.
#[derive(Debug, Default)]
pub struct ReportedConditions(Mutex<BTreeMap<NodeName, (Instant, Vec<NodeCondition>)>>);

impl ReportedConditions {
    /// Replaces the conditions of `node`. Each is relabelled with `node`, so that a node cannot report on behalf of
    /// another.
    pub fn report(&self, node: NodeName, conditions: impl IntoIterator<Item = NodeCondition>, now: Instant) {
        let named = |condition| NodeCondition { node: node.to_string(), ..condition };
        let conditions = Vec::from_iter(conditions.into_iter().take(PROBLEMS_MAX).map(named));
        let mut reports = self.0.lock();
        if conditions.is_empty() {
            reports.remove(&node);
        } else {
            reports.insert(node, (now, conditions));
        }
    }

    /// Returns the unexpired conditions of all nodes, including this controller's current ones.
    pub fn all(&self, own_id: i32, own: &NodeProblems, now: Instant) -> Vec<NodeCondition> {
        self.report(NodeName { kind: NodeKind::Controller, id: own_id }, own.list(now), now);
        let mut reports = self.0.lock();
        reports.retain(|_, (at, _)| now.saturating_since(*at) < REPORT_AGE_MAX);
        reports.values().flat_map(|(_, conditions)| conditions).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_names_its_sender_and_lasts_until_the_next_one_or_its_expiry() {
        let reported = ReportedConditions::default();
        let broker = |id| NodeName { kind: NodeKind::Broker, id };
        let forged = NodeCondition { node: "broker:9".to_owned(), ..Default::default() };
        let own = NodeProblems::default();
        let nodes_at = |now| Vec::from_iter(reported.all(101, &own, now).into_iter().map(|condition| condition.node));
        (1..=2).for_each(|id| reported.report(broker(id), [forged.clone()], Instant(0)));
        assert_eq!(nodes_at(Instant(0)), ["broker:1", "broker:2"]);
        reported.report(broker(1), [], Instant(0));
        assert_eq!(nodes_at(Instant(0)), ["broker:2"]);
        assert_eq!(nodes_at(Instant(0) + REPORT_AGE_MAX), [""; 0]);
    }
}
