//! The schema registry in the metadata: which brokers have it, and whether its topic may have lost records.
//!
//! A broker states its facts as ranges of features in its registration, which controllers of all releases store. No level of them
//! is ever finalized.

use odradek_common::{BrokerId, PartitionIndex, TopicIdPartition};

use crate::losses::{Loss, LossCause};
use crate::{BrokerRegistration, ConfigResource, Image, Topic};

/// Only its first partition counts.
pub const SCHEMAS_TOPIC: &str = "_schemas";
/// The broker can lead the registry, and validates records.
pub const REGISTRY_FEATURE: &str = "odradek.registry";
/// The broker has `odradek.registry.listener`.
pub const REGISTRY_LISTENER_FEATURE: &str = "odradek.registry.listener";
/// When the broker started, its log directories showed that the topic has existed.
pub const REGISTRY_LOG_FEATURE: &str = "odradek.registry.log";
/// The dynamic config of all brokers that counts the deletions of the topic and its unclean restarts. Removed topics leave no name in the metadata.
pub const REGISTRY_GENERATION: &str = "odradek.registry.generation";

/// Reads a value of [`REGISTRY_GENERATION`].
pub fn parse_generation(text: &str) -> Option<i64> {
    text.trim().parse().ok()
}

impl BrokerRegistration {
    pub fn has_feature(&self, name: &str) -> bool {
        self.features.iter().any(|range| range.name == name)
    }
}

impl Image {
    /// Whether a registered broker has the registry's listener. One that is down counts.
    pub fn has_registry(&self) -> bool {
        self.brokers().any(|broker| broker.has_feature(REGISTRY_LISTENER_FEATURE))
    }

    /// Whether a topic of this name holds the schemas of a registry that is on.
    pub fn is_registry_topic(&self, name: &str) -> bool {
        name == SCHEMAS_TOPIC && self.has_registry()
    }

    /// A registered broker of a release without the registry.
    pub fn broker_before_registry(&self) -> Option<BrokerId> {
        self.brokers().find(|broker| !broker.has_feature(REGISTRY_FEATURE)).map(|broker| broker.id)
    }

    /// Names each event after which the topic may lack ids that were handed out. A name lasts as long as the metadata knows of its
    /// event, and changes if the event is repeated.
    pub fn registry_losses(&self, topic: &Topic) -> Vec<String> {
        let at = TopicIdPartition { topic_id: topic.id, partition: PartitionIndex(0) };
        let entries = self.losses().of_partition(at).filter(|loss| loss.cause != LossCause::Unread);
        let name = |loss: &Loss| format!("loss {} {} {} {}", loss.id, loss.first_at.0, loss.leader_epoch, loss.count);
        let generation = self.config(&ConfigResource::cluster(), REGISTRY_GENERATION);
        let others = [
            generation.map(|generation| format!("generation {generation}")),
            // The source may go on handing out ids, also after a planned promotion.
            topic.promotion().map(|promotion| format!("promotion {}", promotion.at.0)),
            // Mirrored records name the ids of their source, whose schemas may have stayed there.
            (self.producer_id_floor() > 0).then(|| "mirror".to_owned()),
            topic.restored_epoch.map(|epoch| format!("restoration {epoch}")),
            self.remote_ancestor().map(|ancestor| format!("restore {ancestor} {}", self.cluster_id())),
            self.losses().overflow().map(|overflow| format!("overflow {}", overflow.first_at.0)),
        ];
        entries.map(name).chain(others.into_iter().flatten()).collect()
    }
}
