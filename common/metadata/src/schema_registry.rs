//! Metadata queries for the schema registry: which brokers support it, and whether its topic may have lost records.
//!
//! A broker advertises these facts as feature ranges in its registration, because controllers of all releases store
//! those. The features are never finalized.

use odradek_common::{PartitionIndex, TopicIdPartition};

use crate::losses::{Loss, LossCause};
use crate::{BrokerRegistration, ConfigResource, Image, Topic};

/// The schema registry's topic. Only its first partition is used.
pub const SCHEMAS_TOPIC: &str = "_schemas";
/// The feature that a broker advertises if it can lead the schema registry and validate records.
pub const SCHEMA_REGISTRY_FEATURE: &str = "odradek.registry";
/// The feature that a broker advertises if `odradek.registry.listener` is configured.
pub const SCHEMA_REGISTRY_LISTENER_FEATURE: &str = "odradek.registry.listener";
/// The feature that a broker advertises if, at startup, its log directories showed that `_schemas` has existed, or one
/// of them could not be read.
pub const SCHEMA_REGISTRY_LOG_FEATURE: &str = "odradek.registry.log";
/// The cluster-wide config that is raised when `_schemas` is deleted, or may have lost records while it is not
/// mirrored, so that schema IDs are not reused. It is needed because a deleted topic leaves no trace of its name in the
/// metadata.
pub const SCHEMA_REGISTRY_GENERATION: &str = "odradek.registry.generation";

/// Reads a value of [`SCHEMA_REGISTRY_GENERATION`].
pub fn parse_generation(text: &str) -> Option<i64> {
    text.trim().parse().ok()
}

impl BrokerRegistration {
    pub fn has_feature(&self, name: &str) -> bool {
        self.features.iter().any(|range| range.name == name)
    }
}

impl Image {
    /// Returns true if any registered broker, even one that is down, has a schema registry listener.
    pub fn has_schema_registry(&self) -> bool {
        self.brokers().any(|broker| broker.has_feature(SCHEMA_REGISTRY_LISTENER_FEATURE))
    }

    /// Returns true if `name` is the schema registry's topic, and the schema registry is enabled.
    pub fn is_schema_registry_topic(&self, name: &str) -> bool {
        name == SCHEMAS_TOPIC && self.has_schema_registry()
    }

    /// Returns a label for each event after which the schema registry's topic may lack schema IDs that were assigned. A
    /// label stays the same as long as the metadata knows of its event. Most labels change if the event recurs, but not
    /// those for a further mirror or a further overflow of the ledger.
    pub fn schema_registry_losses(&self, topic: &Topic) -> Vec<String> {
        let at = TopicIdPartition { topic_id: topic.id, partition: PartitionIndex(0) };
        let entries = self.losses().of_partition(at).filter(|loss| loss.cause != LossCause::Unread);
        let name = |loss: &Loss| format!("loss {} {} {} {}", loss.id, loss.first_at.0, loss.leader_epoch, loss.count);
        let generation = self.config(&ConfigResource::cluster(), SCHEMA_REGISTRY_GENERATION);
        let others = [
            generation.map(|generation| format!("generation {generation}")),
            // The source may keep assigning schema IDs, even after a planned promotion.
            topic.promotion().map(|promotion| format!("promotion {}", promotion.at.0)),
            // Mirrored records refer to the source's schema IDs, whose schemas may not have been copied.
            (self.producer_id_floor() > 0).then(|| "mirror".to_owned()),
            topic.restored_epoch.map(|epoch| format!("restoration {epoch}")),
            self.remote_ancestor().map(|ancestor| format!("restore {ancestor} {}", self.cluster_id())),
            self.losses().overflow().map(|overflow| format!("overflow {}", overflow.first_at.0)),
        ];
        entries.map(name).chain(others.into_iter().flatten()).collect()
    }
}
