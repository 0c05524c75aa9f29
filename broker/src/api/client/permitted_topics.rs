//! A per-connection cache of the topics that the client may read or write, which saves an authorizer call per request.
//!
//! Denials are not cached, so that the authorizer logs each one.

use std::collections::BTreeSet;

use odradek_common::Uuid;
use odradek_common::dead_letters::TOPIC_ENABLE_CONFIG;
use odradek_common::security::NodeKind;
use odradek_metadata::Topic;
use odradek_wire::ApiKey;

use super::Client;
use crate::api::{Api, Operation, Resource};

/// The maximum number of cached permissions per connection. Further topics are authorized on every request.
const TOPICS_MAX: usize = 1024;

#[derive(Default)]
pub(super) struct PermittedTopics {
    /// The ACL change counter at the time `topics` was created. The cache is cleared when the counter changes.
    acl_changes: u64,
    topics: BTreeSet<(Uuid, Operation)>,
}

impl Client {
    /// Authorises an operation on a topic for a request of this API.
    pub(in crate::api) fn may_use(&mut self, api: &Api, key: ApiKey, operation: Operation, topic: &Topic) -> bool {
        if !api.authorizer.is_enabled() {
            return true;
        }

        let acl_changes = api.cache.acl_changes();
        let permitted = self.permitted.get_or_insert_default();
        if permitted.acl_changes != acl_changes {
            **permitted = PermittedTopics { acl_changes, topics: BTreeSet::new() };
        }
        if permitted.topics.contains(&(topic.id, operation)) {
            return true;
        }

        let is_broker = self.context.identity.node.is_some_and(|node| node.kind == NodeKind::Broker);
        // Brokers may write to dead-letter topics. This is not cached, because it depends on the topic's config and not
        // on ACLs.
        if operation == Operation::Write && is_broker && takes_dead_letters(api, topic) {
            return true;
        }

        let is_allowed = api.authorize(&self.context, key, operation, Resource::Topic(&topic.name));
        if is_allowed && permitted.topics.len() < TOPICS_MAX {
            permitted.topics.insert((topic.id, operation));
        }
        is_allowed
    }
}

fn takes_dead_letters(api: &Api, topic: &Topic) -> bool {
    let image = api.cache.image();
    image.topic_config(&topic.name, TOPIC_ENABLE_CONFIG).is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
}
