//! Authorization of the caller of one controller decision (as in Kafka's `ControllerApis`).
//!
//! ACLs are read from the overlay (the metadata including uncommitted changes), so a decision sees every ACL that was
//! decided before it. Denials are collected here, and the controller's I/O layer writes them to the audit log.
//!
//! During a rolling change, or by mistake, brokers may have an authorizer while the controller has none. The controller
//! then uses the authorizer settings that the broker forwards with the request, so that such a cluster is not left
//! unprotected.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use odradek_common::ErrorCode;
use odradek_common::api_error::ApiError;
use odradek_common::dead_letters::GROUP_TOPIC_CONFIG;
use odradek_common::security::{Identity, Operation, Resource, ResourceKind, UserGroups};
use odradek_metadata::acls::{AclPolicy, Caller, Denial, ForwardedSender, Verdict};
use odradek_metadata::schema_registry::SCHEMAS_TOPIC;
use odradek_metadata::{Image, ResourceType};
use odradek_wire::ApiKey;

/// The internal topics that a broker may create on its own behalf. It may also create dead-letter topics.
const COORDINATOR_TOPICS: [&str; 4] =
    ["__consumer_offsets", "__share_group_state", "__transaction_state", SCHEMAS_TOPIC];

/// The identity and permissions of a decision's caller. The default value stands for the controller itself, which has
/// no ACL checks and no quota.
#[derive(Clone, Debug, Default)]
pub struct Access {
    client: Option<AccessClient>,
    rights: AccessRights,
    denials: Vec<Denial>,
    /// True if the request's version cannot report THROTTLING_QUOTA_EXCEEDED. Mutations over the quota are then
    /// accepted, and the client is throttled instead.
    pub(crate) is_quota_permissive: bool,
    pub(crate) throttle_time: Duration,
}

#[derive(Clone, Debug)]
struct AccessClient {
    identity: Identity,
    address: IpAddr,
    client_id: Arc<str>,
    is_authenticated: bool,
}

#[derive(Clone, Debug, Default)]
enum AccessRights {
    #[default]
    All,
    ByAcls(Arc<AclPolicy>),
    /// A broker acting on its own behalf. It may only create `COORDINATOR_TOPICS` and dead-letter topics.
    CoordinatorTopics,
}

impl Access {
    /// Creates the access of a caller on the controller's own listener. Without a `policy`, every operation is allowed.
    pub fn new(policy: Option<Arc<AclPolicy>>, identity: Identity, address: IpAddr) -> Self {
        let is_authenticated = !identity.is_anonymous();
        Self {
            client: Some(AccessClient { identity, address, client_id: "".into(), is_authenticated }),
            rights: policy.map_or(AccessRights::All, AccessRights::ByAcls),
            ..Self::default()
        }
    }

    /// Sets the client ID, which selects the mutation quota.
    pub fn with_client_id(mut self, client_id: &str) -> Self {
        if let Some(client) = &mut self.client {
            client.client_id = client_id.into();
        }
        self
    }

    /// Creates the access of a client whose request a broker has forwarded. The caller must have verified that the
    /// forwarding node is a broker.
    pub fn forwarded(policy: Option<Arc<AclPolicy>>, sender: Option<&ForwardedSender>) -> Self {
        let unknown = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
        let Some(sender) = sender else { return Self::new(policy, Identity::anonymous(), unknown) };
        let identity = Identity {
            principal: sender.principal.as_str().into(),
            groups: UserGroups::of_names(&sender.groups),
            node: sender.node.parse().ok(),
            is_by_token: sender.is_by_token,
        };

        let of_broker = || {
            let settings = sender.broker_policy.as_ref()?;
            let super_users = settings.is_super_user.then(|| sender.principal.clone()).into_iter().collect();
            Some(Arc::new(AclPolicy { super_users, is_open_without_acls: settings.is_open_without_acls }))
        };
        let rights = if sender.is_for_broker {
            AccessRights::CoordinatorTopics
        } else {
            policy.or_else(of_broker).map_or(AccessRights::All, AccessRights::ByAcls)
        };

        let client = AccessClient {
            identity,
            address: sender.client_address.parse().unwrap_or(unknown),
            client_id: sender.client_id.as_str().into(),
            is_authenticated: sender.is_authenticated,
        };
        Self { client: Some(client), rights, ..Self::default() }
    }

    /// Chooses the kind of mutation quota by the version of a forwarded request (KIP-599).
    pub(crate) fn note_request(&mut self, api_key: ApiKey, version: i16) {
        self.is_quota_permissive = match api_key {
            ApiKey::CreateTopics => version < 6,
            ApiKey::DeleteTopics => version < 5,
            ApiKey::CreatePartitions => version < 3,
            _ => false,
        };
    }

    /// Returns the caller's identity, or `None` if the caller is the controller itself.
    pub fn identity(&self) -> Option<&Identity> {
        self.client.as_ref().map(|client| &client.identity)
    }

    pub fn caller(&self) -> Option<Caller<'_>> {
        self.client.as_ref().map(|client| Caller { identity: &client.identity, address: client.address })
    }

    /// Whether the caller has proved its identity, for example by SASL or by a certificate.
    pub fn is_authenticated(&self) -> bool {
        self.client.as_ref().is_some_and(|client| client.is_authenticated)
    }

    /// Returns true if the caller is subject to ACLs, by the authorizer of this controller or of the forwarding broker.
    pub fn has_authorizer(&self) -> bool {
        matches!(self.rights, AccessRights::ByAcls(_))
    }

    /// Returns true if the caller is a broker that acts on its own behalf.
    pub(crate) fn is_broker(&self) -> bool {
        matches!(self.rights, AccessRights::CoordinatorTopics)
    }

    /// Returns the user and client ID whose mutation quota applies, or `None` if the caller is exempt.
    pub(crate) fn quota_holder(&self) -> Option<(&str, &Arc<str>)> {
        let client = self.client.as_ref().filter(|_| !matches!(self.rights, AccessRights::CoordinatorTopics))?;
        Some((client.identity.name(), &client.client_id))
    }

    /// Returns true if the operation is allowed. Unlike [`Self::authorize`], it records no denial, so it suits
    /// filtering results and trying alternative permissions.
    pub fn allows(&self, image: &Image, operation: Operation, resource: Resource<'_>) -> bool {
        self.denial(image, operation, resource).is_none()
    }

    /// Authorizes an operation that the caller has requested, and records a denial for the audit log.
    ///
    /// # Errors
    /// Returns Kafka's authorization error for the resource type.
    pub fn authorize(&mut self, image: &Image, operation: Operation, resource: Resource<'_>) -> Result<(), ApiError> {
        let Some(denial) = self.denial(image, operation, resource) else { return Ok(()) };
        self.denials.push(denial);
        Err(authorization_error(resource.kind()))
    }

    /// Returns the denials that [`Self::authorize`] has recorded for the audit log.
    pub fn denials(&self) -> &[Denial] {
        &self.denials
    }

    /// Returns how long the caller is throttled by its `controller_mutation_rate` quota.
    pub fn throttle_time(&self) -> Duration {
        self.throttle_time
    }

    pub(crate) fn throttle_time_ms(&self) -> i32 {
        i32::try_from(self.throttle_time.as_millis()).unwrap_or(i32::MAX)
    }

    fn denial(&self, image: &Image, operation: Operation, resource: Resource<'_>) -> Option<Denial> {
        let verdict = match (&self.rights, self.caller(), operation, resource) {
            (AccessRights::All, ..) => return None,
            (AccessRights::CoordinatorTopics, _, Operation::Create, Resource::Topic(name))
                if COORDINATOR_TOPICS.contains(&name) || is_dead_letter_topic(image, name) =>
            {
                return None;
            }
            (AccessRights::ByAcls(policy), Some(caller), ..) => {
                policy.decide(image.acl_index(), caller, operation, resource)
            }
            _ => Verdict::Closed,
        };
        verdict.denial(operation, resource)
    }
}

fn is_dead_letter_topic(image: &Image, topic: &str) -> bool {
    let mut groups = image.configs().filter(|(resource, _)| resource.kind == ResourceType::Group);
    groups.any(|(group, _)| image.config(group, GROUP_TOPIC_CONFIG).map(str::trim) == Some(topic))
}

/// Returns Kafka's error code and message for a denied operation on this kind of resource.
pub fn authorization_error(kind: ResourceKind) -> ApiError {
    match kind {
        ResourceKind::Topic => ApiError::new(ErrorCode::TopicAuthorizationFailed, "Topic authorization failed."),
        ResourceKind::Group => ApiError::new(ErrorCode::GroupAuthorizationFailed, "Group authorization failed."),
        ResourceKind::Cluster => ApiError::new(ErrorCode::ClusterAuthorizationFailed, "Cluster authorization failed."),
        ResourceKind::TransactionalId => {
            ApiError::new(ErrorCode::TransactionalIdAuthorizationFailed, "Transactional Id authorization failed.")
        }
        ResourceKind::DelegationToken | ResourceKind::User => {
            ApiError::new(ErrorCode::DelegationTokenAuthorizationFailed, "Delegation Token authorization failed.")
        }
    }
}
