//! Applies each metadata delta to the broker's components in a fixed order: schema validation rules, cache, configs,
//! replicas, coordinators, schema registry. Configs precede replicas, because a new partition's log is created with the
//! current defaults.
//!
//! No other code applies deltas. ACLs, credentials and quotas are read from the cache.

use std::sync::Arc;

use odradek_common::config::Authorization;
use odradek_metadata::{Delta, Image};
use odradek_node::World;
use odradek_node::world::BoxFuture;

use odradek_broker_replica::ReplicaManager;
use odradek_broker_services::coordinators::{GroupCoordinators, ShareStates, TransactionCoordinators};
use odradek_broker_services::metadata::{LiveConfig, MetadataCache, Publish};
use odradek_broker_services::schema_registry::SchemaRegistry;

pub struct Publisher {
    pub authorization: Authorization,
    pub cache: MetadataCache,
    pub config: LiveConfig,
    pub replicas: Arc<ReplicaManager>,
    pub groups: Arc<GroupCoordinators>,
    pub transactions: Arc<TransactionCoordinators>,
    pub share_states: Arc<ShareStates>,
    pub schema_registry: Arc<SchemaRegistry>,
}

impl Publisher {
    fn adopt_policy(&self, image: &Image) {
        let policy = image.enforced_policy_for_brokers();
        let is_enforced = policy.is_some();
        if self.cache.adopt_policy(policy) {
            tracing::warn!(
                event = "acl.adopted",
                is_enforced,
                remedy = "add authorizer.class.name and super.users to this broker's config, and restart it",
                "this broker has no authorizer, and follows the brokers that enforce ACLs for as long as they do"
            );
        }
    }
}

impl Publish for Publisher {
    fn prepare(&self, world: &World, delta: &Delta) -> BoxFuture<()> {
        self.config.prepare(world, delta)
    }

    fn publish(&self, delta: Delta) {
        let offset = delta.after.offset();
        self.schema_registry.publish_rules(&delta);
        if self.authorization == Authorization::Missing && (delta.acls || !delta.brokers.is_empty()) {
            self.adopt_policy(&delta.after);
        }
        self.cache.set_image(Arc::new(delta.after.clone()));
        if delta.touches_shared_configs() {
            let config = self.config.publish(&delta.after);
            self.replicas.set_dynamic_config(&config, &delta.after);
        }
        let is_deleted = |id| delta.after.kept_topic(id).is_some() || delta.after.is_removed_topic(id);
        for topic in delta.removed_topics.iter().filter(|topic| is_deleted(topic.id)) {
            tracing::info!(
                event = "topic.deleted", topic = %topic.name, id = %topic.id,
                "a topic was deleted; the active controller logs by whom"
            );
        }
        if !delta.is_empty() {
            self.replicas.publish(&Arc::new(delta.after.clone()), &delta);
            self.share_states.coordinators.publish(&delta);
            self.groups.publish(&delta);
            self.transactions.publish(&delta);
            self.schema_registry.publish(&delta);
        }
        self.cache.set_published(offset);
    }
}
