//! Authorizes operations by the ACLs in the metadata, and logs denials.
//!
//! As in Kafka, a check has two uses. When a client *requests* an operation ([`Authorizer::authorize`]), a denial is
//! audited. When a server *filters* a list or tries an alternative permission ([`Authorizer::allows`]), a denial is
//! normal and is not logged.
//!
//! The logging layer rate-limits the lines and reports how many it suppressed. The metric counts every audited denial.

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
    /// The ACL policy. It is `None` if `authorizer.class.name` is not set, and then everything is allowed.
    policy: Option<Arc<AclPolicy>>,
    /// The number of denials per resource type, in the order of `ResourceKind::ALL`.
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

    /// Returns an authorizer that applies `policy`, and shares this one's counters.
    pub fn with_policy(&self, policy: Arc<AclPolicy>) -> Self {
        Self { policy: Some(policy), denials: self.denials.clone() }
    }

    pub fn is_enabled(&self) -> bool {
        self.policy.is_some()
    }

    pub fn policy(&self) -> Option<&Arc<AclPolicy>> {
        self.policy.as_ref()
    }

    /// Returns true if `identity` is a super user. If authorization is disabled, every identity is.
    pub fn is_super_user(&self, identity: &Identity) -> bool {
        self.policy.as_ref().is_none_or(|policy| policy.is_super_user(identity))
    }

    /// Returns true if the caller may perform the operation that it requested, and audits a denial. `api` is the name
    /// of the Kafka API or gRPC method.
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

    /// Returns true if the operation is allowed, without auditing a denial. Use this to filter results.
    pub fn allows(&self, image: &Image, caller: Caller<'_>, operation: Operation, resource: Resource<'_>) -> bool {
        self.decide(image, caller, operation, resource).is_none_or(|verdict| verdict.is_allowed())
    }

    /// Returns true if the caller may write to at least one topic.
    pub fn may_write_some_topic(&self, image: &Image, caller: Caller<'_>) -> bool {
        self.policy.as_ref().is_none_or(|policy| policy.may_write_some_topic(image.acl_index(), caller))
    }

    /// Logs, audits and counts `denials`. The controller also calls this for denials that its decision logic has
    /// collected.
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

    /// Returns the denial counts by resource type, or no metrics if authorization is disabled and nothing has been
    /// denied.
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

/// Returns the name of the JWT claim that holds groups for each OAUTHBEARER listener, so that it can be compared across
/// nodes.
pub fn groups_claims(config: &SecurityConfig) -> Vec<GroupsClaim> {
    let claims = config.listeners.iter().filter_map(|listener| {
        let mut verifiers = listener.sasl.as_ref()?.mechanisms.iter().map(|mechanism| &mechanism.verifier);
        let claim = verifiers.find(|verifier| verifier.mechanism() == SaslMechanism::OAuthBearer)?.groups_claim();
        Some(GroupsClaim { listener: listener.name.clone(), claim: claim.unwrap_or_default().to_owned() })
    });
    claims.collect()
}

/// Returns a bit field of the operations on `resource` that `is_allowed` accepts, as in Kafka's `authorized_operations`
/// fields.
pub fn resource_operations(resource: Resource<'_>, is_allowed: impl Fn(Operation) -> bool) -> i32 {
    let allowed = resource.kind().operations().iter().filter(|operation| is_allowed(**operation));
    allowed.fold(0, |bits, operation| bits | 1 << operation.code())
}
