//! Judges the problems that nodes report of their security settings, disks, twins, the object store, queues and mirrors.
//!
//! A node words the problem and the remedy itself, so a later version's conditions are shown too. One cause often strikes several
//! parts of a node, such as a store that two listeners use; those are one trouble.

use std::collections::BTreeMap;

use odradek_client::text::some_of;
use odradek_common::security::{NodeKind, NodeName};
use odradek_node::log::is_peer_failure;
use odradek_proto::admin::NodeCondition;

/// One problem of one node.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeTrouble {
    pub node: NodeName,
    /// The name of the condition in the node's log.
    pub event: String,
    /// The name of the mirror that it concerns. It stays the same when another controller takes the mirror over.
    pub mirror: Option<String>,
    /// The listeners, stores or configs that the message does not name itself.
    pub subjects: Vec<String>,
    /// The event with each of its subjects. Unlike the message, these stay the same while the problem lasts.
    pub causes: Vec<String>,
    pub message: String,
    pub remedy: String,
    pub since_ms: i64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TroubleArea {
    Security,
    Store,
    Queue,
    Mirror,
    Registry,
    /// Partitions of a broker refuse writes, or wait for a disk or for memory, or an internal topic cannot be created.
    Writes,
    /// A second process wants a broker's id.
    Twin,
}

impl TroubleArea {
    fn of(event: &str) -> Self {
        match event.split('.').next() {
            Some("remote") => Self::Store,
            Some("queue") => Self::Queue,
            Some("mirror") => Self::Mirror,
            Some("registry") => Self::Registry,
            Some("disk" | "memory" | "replica" | "topic") => Self::Writes,
            Some("broker") => Self::Twin,
            _ => Self::Security,
        }
    }

    /// The kind of the finding, and of the console's alarm.
    pub fn name(self) -> &'static str {
        match self {
            Self::Security => "security",
            Self::Store => "store",
            Self::Queue => "queue",
            Self::Mirror => "mirror",
            Self::Registry => "registry",
            Self::Writes => "writes",
            Self::Twin => "twin",
        }
    }
}

impl NodeTrouble {
    /// Ordered by node, after those of mirrors.
    pub fn all_of(conditions: &[NodeCondition]) -> Vec<Self> {
        Self::chosen(conditions, |event| !is_peer_failure(event))
    }

    /// The logins, handshakes and API versions that nodes have refused lately. They are no problem of those nodes.
    pub fn of_peers(conditions: &[NodeCondition]) -> Vec<Self> {
        Self::chosen(conditions, is_peer_failure)
    }

    fn chosen(conditions: &[NodeCondition], is_chosen: fn(&str) -> bool) -> Vec<Self> {
        let mut troubles = BTreeMap::new();
        for NodeCondition { node, event, subject, message, remedy, since_ms } in conditions {
            if !is_chosen(event) {
                continue;
            }
            // The former store is not in use where the node refuses logins for the lack of the new one.
            let is_graver = |other: &NodeCondition| {
                other.event == "security.not_applied" && other.node == *node && other.subject == *subject
            };
            if event == "tls.store_unusable" && conditions.iter().any(is_graver) {
                continue;
            }
            let Ok(node) = node.parse::<NodeName>() else { continue };
            // Nodes in one process share their conditions.
            if matches!(
                (TroubleArea::of(event), node.kind),
                (TroubleArea::Writes | TroubleArea::Registry, NodeKind::Controller)
                    | (TroubleArea::Twin, NodeKind::Broker)
            ) {
                continue;
            }
            let mirror = Some(subject).filter(|name| event.starts_with("mirror.") && !name.is_empty());
            // A broker in the controller's process reports the conditions of mirrors too.
            let owner = mirror.is_none().then_some(node);
            let trouble = troubles.entry((owner, mirror, event, message, remedy)).or_insert_with(|| Self {
                node,
                event: event.clone(),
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

    pub fn area(&self) -> TroubleArea {
        TroubleArea::of(&self.event)
    }

    /// The problem without its node.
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
        let events = Vec::from_iter(NodeTrouble::all_of(&of_one_store).into_iter().map(|one| one.event));
        assert_eq!(events, ["security.not_applied"]);
    }
}
