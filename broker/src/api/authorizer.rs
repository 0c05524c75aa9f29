//! Authorization of client requests.
//!
//! Handlers call [`Api::authorize`] for an operation that the client has requested, and [`Api::allows`] to filter a
//! list or to try an alternative. Only the first writes a denial to the audit log.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use odradek_common::config::BrokerConfig;
use odradek_common::security::{NodeName, UserGroups};
pub use odradek_common::security::{Operation, Resource};
use odradek_metadata::acls::{AclPolicy, Caller};
use odradek_node::metrics::Metric;
use odradek_node::security::authorizer::{Authorizer as NodeAuthorizer, resource_operations};
use odradek_wire::ApiKey;
use parking_lot::Mutex;

use super::{Api, RequestContext};
use odradek_broker_services::metadata::MetadataCache;

/// The audience number (see [`Authorizer::audience`]) that all super users share.
const UNRESTRICTED: u64 = 0;

/// The maximum number of callers whose audience number is cached. An evicted caller receives a new number.
const AUDIENCES_MAX: usize = 1024;

/// Kafka's `StandardAuthorizer`, on the broker's current metadata. Without `authorizer.class.name` it applies the policy
/// of the brokers that enforce ACLs. If there are none, it allows everything, and reads no metadata.
pub struct Authorizer {
    node: NodeAuthorizer,
    cache: MetadataCache,
    audiences: Mutex<Audiences>,
}

/// Assigns each caller a number that keys its cached responses. Numbers are never reused, so a cached response cannot
/// reach a caller with different permissions.
#[derive(Default)]
struct Audiences {
    numbers: BTreeMap<AudienceKey, u64>,
    last: u64,
}

/// Everything about a caller that affects authorization. The groups are included because two tokens of one user may
/// have different groups.
type AudienceKey = (Arc<str>, Option<NodeName>, IpAddr, UserGroups);

impl Authorizer {
    pub fn new(config: &BrokerConfig, cache: MetadataCache) -> Self {
        Self { node: NodeAuthorizer::new(config.security.authorizer.as_ref()), cache, audiences: Mutex::default() }
    }

    pub fn allows(&self, context: &RequestContext, operation: Operation, resource: Resource<'_>) -> bool {
        let node = self.of_node();
        !node.is_enabled() || node.allows(&self.cache.image(), caller(context), operation, resource)
    }

    /// Returns the authorized operations on the resource as the bit field of KIP-430.
    pub fn operations(&self, context: &RequestContext, resource: Resource<'_>) -> i32 {
        resource_operations(resource, |operation| self.allows(context, operation, resource))
    }

    pub fn may_write_some_topic(&self, context: &RequestContext) -> bool {
        let node = self.of_node();
        !node.is_enabled() || node.may_write_some_topic(&self.cache.image(), caller(context))
    }

    /// Returns true if the client is a super user. Without an authorizer, every client is.
    pub fn is_super_user(&self, context: &RequestContext) -> bool {
        self.of_node().is_super_user(&context.identity)
    }

    /// Returns the client's audience number. Clients with the same number have the same permissions for a given
    /// metadata image, so they may share cached responses.
    pub fn audience(&self, context: &RequestContext) -> u64 {
        if self.is_super_user(context) {
            return UNRESTRICTED;
        }

        let mut audiences = self.audiences.lock();
        let Audiences { numbers, last } = &mut *audiences;
        if numbers.len() >= AUDIENCES_MAX {
            numbers.clear();
        }
        let identity = &context.identity;
        let key = (identity.principal.clone(), identity.node, context.peer.ip(), identity.groups.clone());
        *numbers.entry(key).or_insert_with(|| {
            *last += 1;
            *last
        })
    }

    /// Returns the underlying authorizer, for callers that do not use a Kafka protocol connection.
    pub fn of_node(&self) -> Cow<'_, NodeAuthorizer> {
        match self.cache.adopted_policy() {
            Some(policy) => Cow::Owned(self.node.with_policy(policy)),
            None => Cow::Borrowed(&self.node),
        }
    }

    /// Returns false if every request is allowed.
    pub fn is_enabled(&self) -> bool {
        self.of_node().is_enabled()
    }

    pub fn policy(&self) -> Option<Arc<AclPolicy>> {
        self.of_node().policy().cloned()
    }

    pub fn metrics(&self) -> Vec<Metric> {
        self.node.metrics()
    }
}

fn caller(context: &RequestContext) -> Caller<'_> {
    Caller { identity: &context.identity, address: context.peer.ip() }
}

impl Api {
    /// Authorizes an operation that the client has requested. A denial is logged and counted.
    pub(super) fn authorize(
        &self,
        context: &RequestContext,
        api: ApiKey,
        operation: Operation,
        resource: Resource<'_>,
    ) -> bool {
        let node = self.authorizer.of_node();
        !node.is_enabled() || node.authorize(&self.cache.image(), caller(context), api.name(), operation, resource)
    }

    /// Returns the authorized operations on the cluster as a bit field. As in Kafka, it is 0 if the client lacks
    /// DESCRIBE.
    pub(super) fn cluster_operations(&self, context: &RequestContext) -> i32 {
        if self.allows(context, Operation::Describe, Resource::Cluster) {
            self.authorizer.operations(context, Resource::Cluster)
        } else {
            0
        }
    }
}
