//! Decides by the ACLs of the metadata, and logs denials.
//!
//! Kafka distinguishes two uses of a decision. A client *requests* an operation ([`Authorizer::authorize`]): a denial is a
//! line of the audit log. A server *filters* a list, or tries an alternative ([`Authorizer::allows`]): a denial is ordinary.
//!
//! The log layer bounds the lines, and writes the number of those that it leaves out. The metric counts every denial.

use std::fmt::Display;
use std::sync::Arc;

use odradek_common::config::{AuthorizerSettings, SaslMechanism, SecurityConfig};
use odradek_common::security::{Identity, Operation, Resource, ResourceKind};
use odradek_metadata::Image;
use odradek_metadata::acls::{AclPolicy, Verdict, host_text};
pub use odradek_metadata::acls::{Caller, Denial};
use odradek_proto::admin::GroupsClaim;

use crate::log::audit;
use crate::metrics::{Counter, Metric};

/// The authorizer of a process. Clones share their counters.
#[derive(Clone, Default)]
pub struct Authorizer {
    /// `None` without `authorizer.class.name`: everything is allowed.
    policy: Option<Arc<AclPolicy>>,
    /// In the order of `ResourceKind::ALL`.
    denials: Arc<[Counter; ResourceKind::ALL.len()]>,
}

impl Authorizer {
    pub fn new(settings: Option<&AuthorizerSettings>) -> Self {
        let policy = settings.map(|settings| AclPolicy {
            super_users: settings.super_users.iter().cloned().collect(),
            is_open_without_acls: settings.allows_if_no_acl,
        });
        Self { policy: policy.map(Arc::new), ..Self::default() }
    }

    pub fn is_enabled(&self) -> bool {
        self.policy.is_some()
    }

    pub fn policy(&self) -> Option<&Arc<AclPolicy>> {
        self.policy.as_ref()
    }

    /// Without an authorizer, everybody is one.
    pub fn is_super_user(&self, identity: &Identity) -> bool {
        self.policy.as_ref().is_none_or(|policy| policy.is_super_user(identity))
    }

    /// Decides on an operation that the caller has requested. `api` is Kafka's name of the API, or the gRPC method.
    pub fn authorize(
        &self,
        image: &Image,
        caller: Caller<'_>,
        api: &str,
        operation: Operation,
        resource: Resource<'_>,
    ) -> bool {
        let Some(verdict) = self.decide(image, caller, operation, resource) else { return true };
        if let Some(denial) = verdict.denial(operation, resource) {
            self.audit(caller, api, &[denial]);
            return false;
        }
        tracing::debug!(
            principal = %caller.identity.principal, host = %host_text(caller.address), api, %operation,
            resource = %format_args!("{}:{}", resource.kind(), resource.name()), "an operation is allowed"
        );
        true
    }

    /// Decides for a filter, without the audit log.
    pub fn allows(&self, image: &Image, caller: Caller<'_>, operation: Operation, resource: Resource<'_>) -> bool {
        self.decide(image, caller, operation, resource).is_none_or(|verdict| verdict.is_allowed())
    }

    /// Whether the caller may write to any topic.
    pub fn may_write_some_topic(&self, image: &Image, caller: Caller<'_>) -> bool {
        self.policy.as_ref().is_none_or(|policy| policy.may_write_some_topic(image.acl_index(), caller))
    }

    /// Logs and counts denials, also those that a decision of the controller has collected.
    pub fn audit(&self, caller: Caller<'_>, api: &str, denials: &[Denial]) {
        for denial in denials {
            let Denial { operation, resource_kind, resource_name, .. } = denial;
            if let Some(index) = ResourceKind::ALL.iter().position(|kind| kind == resource_kind) {
                self.denials[index].increment();
            }
            tracing::info!(
                event = "acl.denied", principal = %caller.identity.principal, host = %host_text(caller.address), api,
                %operation, resource = %format_args!("{resource_kind}:{resource_name}"), rule = %denial.rule(),
                "an operation is denied"
            );
            let resource = format_args!("{resource_kind}:{resource_name}");
            let rule = denial.rule();
            let facts: [(_, &dyn Display); 3] = [("operation", operation), ("resource", &resource), ("rule", &rule)];
            audit::denied(caller.identity, caller.address, api, &facts);
        }
    }

    /// Empty while there is neither an authorizer nor a denial.
    pub fn metrics(&self) -> Vec<Metric> {
        if !self.is_enabled() && self.denials.iter().all(|count| count.get() == 0) {
            return Vec::new();
        }
        let mut metric = Metric::counter("odradek_authorizer_denials_total", "Requested operations that were denied.");
        for (kind, count) in ResourceKind::ALL.iter().zip(self.denials.iter()) {
            metric.push(vec![("resource_type", kind.name().to_ascii_lowercase())], count.get() as f64);
        }
        vec![metric]
    }

    fn decide<'a>(
        &self,
        image: &'a Image,
        caller: Caller<'_>,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Option<Verdict<'a>> {
        Some(self.policy.as_ref()?.decide(image.acl_index(), caller, operation, resource))
    }
}

/// The claim for groups of each listener with OAUTHBEARER, for the comparison with other nodes.
pub fn groups_claims(config: &SecurityConfig) -> Vec<GroupsClaim> {
    let claims = config.listeners.iter().filter_map(|listener| {
        let mut verifiers = listener.sasl.as_ref()?.mechanisms.iter().map(|mechanism| &mechanism.verifier);
        let claim = verifiers.find(|verifier| verifier.mechanism() == SaslMechanism::OAuthBearer)?.groups_claim();
        Some(GroupsClaim { listener: listener.name.clone(), claim: claim.unwrap_or_default().to_owned() })
    });
    claims.collect()
}

/// The operations of a resource's kind that `is_allowed` accepts, one bit each.
pub fn resource_operations(resource: Resource<'_>, is_allowed: impl Fn(Operation) -> bool) -> i32 {
    let allowed = resource.kind().operations().iter().filter(|operation| is_allowed(**operation));
    allowed.fold(0, |bits, operation| bits | 1 << operation.code())
}
