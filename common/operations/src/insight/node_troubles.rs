//! Evaluates the problems that nodes report, such as those of their security settings, disks, duplicate broker IDs, the
//! object store, share groups and mirrors.
//!
//! Each node supplies the text of the problem and of its remedy, so problems that only a newer version knows are shown
//! too. One cause often affects several parts of a node, such as a keystore that two listeners use, and is then merged
//! into one [`NodeTrouble`].

use std::collections::BTreeMap;

use odradek_client::text::some_of;
use odradek_common::security::{NodeKind, NodeName};
use odradek_node::problems::ProblemKind;
pub use odradek_node::problems::TroubleArea;
use odradek_proto::admin::NodeCondition;

/// One problem of one node.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeTrouble {
    pub node: NodeName,
    /// `None` for a problem that only a newer release knows.
    pub kind: Option<ProblemKind>,
    /// The name of the affected mirror, if any. Unlike `node`, it does not change when another controller takes the
    /// mirror over.
    pub mirror: Option<String>,
    /// The affected listeners, stores or configs, unless the message already names them.
    pub subjects: Vec<String>,
    /// The event name combined with each of its subjects. Unlike the message, these stay the same while the problem
    /// lasts.
    pub causes: Vec<String>,
    pub message: String,
    pub remedy: String,
    pub since_ms: i64,
}

impl NodeTrouble {
    /// Returns the nodes' own problems: those of mirrors first, and then the others sorted by node.
    pub fn all_of(conditions: &[NodeCondition]) -> Vec<Self> {
        Self::chosen(conditions, |kind| !kind.is_some_and(ProblemKind::is_of_peers))
    }

    /// Returns the logins, expired sessions, TLS handshakes and API versions that nodes have recently rejected, and the
    /// `client.rack` values that they could not use. These are problems of their peers, not of the nodes.
    pub fn of_peers(conditions: &[NodeCondition]) -> Vec<Self> {
        Self::chosen(conditions, |kind| kind.is_some_and(ProblemKind::is_of_peers))
    }

    fn chosen(conditions: &[NodeCondition], is_chosen: fn(Option<ProblemKind>) -> bool) -> Vec<Self> {
        let mut troubles = BTreeMap::new();
        for NodeCondition { node, event, subject, message, remedy, since_ms } in conditions {
            let kind = ProblemKind::of_event(event);
            if !is_chosen(kind) {
                continue;
            }

            // Drop `tls.store_unusable`, which means that the previous keystore is still in use, if the node rejects
            // logins for lack of the new one.
            let is_graver = |other: &NodeCondition| {
                other.event == ProblemKind::SecurityNotApplied.event()
                    && other.node == *node
                    && other.subject == *subject
            };
            if kind == Some(ProblemKind::TlsStoreUnusable) && conditions.iter().any(is_graver) {
                continue;
            }

            let Ok(node) = node.parse::<NodeName>() else { continue };
            let area = kind.and_then(ProblemKind::area);
            // In release 0.6.0, a broker and a controller in one process report the same conditions, so keep each only
            // for the role that it concerns.
            if matches!(
                (area, node.kind),
                (Some(TroubleArea::Writes | TroubleArea::Registry), NodeKind::Controller)
                    | (Some(TroubleArea::Twin), NodeKind::Broker)
            ) {
                continue;
            }

            let mirror = Some(subject).filter(|name| area == Some(TroubleArea::Mirror) && !name.is_empty());
            // Key a mirror's problem by the mirror alone, because two nodes may report it.
            let owner = mirror.is_none().then_some(node);
            let trouble = troubles.entry((owner, mirror, event, message, remedy)).or_insert_with(|| Self {
                node,
                kind,
                mirror: mirror.cloned(),
                subjects: Vec::new(),
                causes: Vec::new(),
                message: message.clone(),
                remedy: remedy.clone(),
                since_ms: *since_ms,
            });
            trouble.causes.push(format!("{event} {subject}"));
            trouble.since_ms = trouble.since_ms.min(*since_ms);
            trouble
                .subjects
                .extend(Some(subject.clone()).filter(|subject| mirror.is_none() && !message.contains(subject)));
        }
        troubles.into_values().collect()
    }

    /// Returns the area of the problem. One of an unknown kind counts as a security problem.
    pub fn area(&self) -> TroubleArea {
        self.kind.and_then(ProblemKind::area).unwrap_or(TroubleArea::Security)
    }

    /// Returns the problem's message with its subjects, without naming the node.
    pub fn text(&self) -> String {
        if self.subjects.is_empty() {
            self.message.clone()
        } else {
            format!("{}: {}", some_of(&self.subjects), self.message)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_cause_is_one_trouble_of_each_node() {
        let conditions = [
            ("controller:101", "A", "broken"),
            ("broker:1", "A", "broken"),
            ("broker:1", "B", "broken"),
            ("broker:1", "C", "C is closed"),
        ]
        .map(|(node, subject, message)| NodeCondition {
            node: node.into(),
            subject: subject.into(),
            message: message.into(),
            ..Default::default()
        });
        let texts =
            Vec::from_iter(NodeTrouble::all_of(&conditions).iter().map(|one| format!("{} {}", one.node, one.text())));
        assert_eq!(texts, ["broker:1 C is closed", "broker:1 A, B: broken", "controller:101 A: broken"]);
        let causes = NodeTrouble::all_of(&conditions[1..]).into_iter().flat_map(|one| one.causes);
        assert_eq!(Vec::from_iter(causes), [" C", " A", " B"]);
        let of_one_store = ["tls.store_unusable", "security.not_applied"]
            .map(|event| NodeCondition { event: event.into(), ..conditions[1].clone() });
        let kinds = Vec::from_iter(NodeTrouble::all_of(&of_one_store).into_iter().map(|one| one.kind));
        assert_eq!(kinds, [Some(ProblemKind::SecurityNotApplied)]);
    }
}
