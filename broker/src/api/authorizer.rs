//! Permissions of clients.
//!
//! Handlers call [`Api::authorize`] for an operation that the client has requested, and [`Api::allows`] to filter a list or
//! to try an alternative. Only the first writes a denial to the audit log.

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

/// The audience of the clients that may do everything.
const UNRESTRICTED: u64 = 0;

/// The callers whose audience is remembered. A forgotten one receives a new number.
const AUDIENCES_MAX: usize = 1024;

/// Kafka's `StandardAuthorizer`, on the broker's current metadata. Without `authorizer.class.name` it allows everything, and
/// reads no metadata.
pub struct Authorizer {
    node: NodeAuthorizer,
    cache: MetadataCache,
    audiences: Mutex<Audiences>,
}

/// A number for each caller. No number is used twice, so a response never reaches a caller with other rights.
#[derive(Default)]
struct Audiences {
    numbers: BTreeMap<AudienceKey, u64>,
    last: u64,
}

/// All that a decision knows about a caller. Two tokens of one user may have different groups.
type AudienceKey = (Arc<str>, Option<NodeName>, IpAddr, UserGroups);

impl Authorizer {
    pub fn new(config: &BrokerConfig, cache: MetadataCache) -> Self {
        Self { node: NodeAuthorizer::new(config.security.authorizer.as_ref()), cache, audiences: Mutex::default() }
    }

    pub fn allows(&self, context: &RequestContext, operation: Operation, resource: Resource<'_>) -> bool {
        !self.node.is_enabled() || self.node.allows(&self.cache.image(), caller(context), operation, resource)
    }

    /// The allowed operations, one bit each, as responses carry them (KIP-430).
    pub fn operations(&self, context: &RequestContext, resource: Resource<'_>) -> i32 {
        resource_operations(resource, |operation| self.allows(context, operation, resource))
    }

    pub fn may_write_some_topic(&self, context: &RequestContext) -> bool {
        !self.node.is_enabled() || self.node.may_write_some_topic(&self.cache.image(), caller(context))
    }

    /// Without an authorizer, everybody is one.
    pub fn is_super_user(&self, context: &RequestContext) -> bool {
        self.node.is_super_user(&context.identity)
    }

    /// A number for the clients that have the same permissions as this one at the same metadata, and so may share its
    /// responses.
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

    /// For callers that have no connection in Kafka's protocol.
    pub fn of_node(&self) -> &NodeAuthorizer {
        &self.node
    }

    /// `None` without `authorizer.class.name`.
    pub fn policy(&self) -> Option<&AclPolicy> {
        self.node.policy().map(|policy| &**policy)
    }

    pub fn metrics(&self) -> Vec<Metric> {
        self.node.metrics()
    }
}

fn caller(context: &RequestContext) -> Caller<'_> {
    Caller { identity: &context.identity, address: context.peer.ip() }
}

impl Api {
    /// Decides on an operation that the client has requested. A denial is logged and counted.
    pub(super) fn authorize(
        &self,
        context: &RequestContext,
        api: ApiKey,
        operation: Operation,
        resource: Resource<'_>,
    ) -> bool {
        let Authorizer { node, cache, .. } = &*self.authorizer;
        !node.is_enabled() || node.authorize(&cache.image(), caller(context), api.name(), operation, resource)
    }

    /// The allowed operations on the cluster. Without DESCRIBE, Kafka reports none.
    pub(super) fn cluster_operations(&self, context: &RequestContext) -> i32 {
        if self.allows(context, Operation::Describe, Resource::Cluster) {
            self.authorizer.operations(context, Resource::Cluster)
        } else {
            0
        }
    }
}
