//! The caller of one decision, with its rights (Kafka's `ControllerApis`).
//!
//! A decision checks the ACLs of the overlay, so it sees every ACL that was decided before it. Denials are collected here,
//! and the shell writes them to the audit log.
//!
//! A controller without an authorizer may stand behind brokers with one, during a rolling change or by mistake. It then decides
//! by the settings that the broker sends along, so that such a cluster is not open to everybody.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use odradek_common::ErrorCode;
use odradek_common::api_error::ApiError;
use odradek_common::dead_letters::GROUP_TOPIC_CONFIG;
use odradek_common::security::{Identity, Operation, Resource, ResourceKind, UserGroups};
use odradek_metadata::acls::{AclPolicy, Caller, Denial, ForwardedSender, Verdict};
use odradek_metadata::registry::SCHEMAS_TOPIC;
use odradek_metadata::{Image, ResourceType};
use odradek_wire::ApiKey;

/// The topics that a broker creates with its own rights, besides those for dead letters.
const COORDINATOR_TOPICS: [&str; 4] =
    ["__consumer_offsets", "__share_group_state", "__transaction_state", SCHEMAS_TOPIC];

/// The rights of a decision's caller. The default is the controller itself, without checks or quota.
#[derive(Clone, Debug, Default)]
pub struct Access {
    client: Option<AccessClient>,
    rights: AccessRights,
    denials: Vec<Denial>,
    /// The request's version cannot report THROTTLING_QUOTA_EXCEEDED: its mutations are admitted, and its client waits.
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
    /// A broker creates the topics of its coordinators and of the schema registry, and may do nothing else.
    CoordinatorTopics,
}

impl Access {
    /// A caller of the controller's own listener. Without a `policy` it may do everything.
    pub fn new(policy: Option<Arc<AclPolicy>>, identity: Identity, address: IpAddr) -> Self {
        let is_authenticated = !identity.is_anonymous();
        Self {
            client: Some(AccessClient { identity, address, client_id: "".into(), is_authenticated }),
            rights: policy.map_or(AccessRights::All, AccessRights::ByAcls),
            ..Self::default()
        }
    }

    /// The client id selects the mutation quota.
    pub fn with_client_id(mut self, client_id: &str) -> Self {
        if let Some(client) = &mut self.client {
            client.client_id = client_id.into();
        }
        self
    }

    /// The client of a broker. The shell has checked that the sender of the call is a broker.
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

    /// `None` for the controller itself.
    pub fn identity(&self) -> Option<&Identity> {
        self.client.as_ref().map(|client| &client.identity)
    }

    pub fn caller(&self) -> Option<Caller<'_>> {
        self.client.as_ref().map(|client| Caller { identity: &client.identity, address: client.address })
    }

    /// Whether the caller has proved its identity, by SASL or by a certificate.
    pub fn is_authenticated(&self) -> bool {
        self.client.as_ref().is_some_and(|client| client.is_authenticated)
    }

    /// Whether this controller, or the forwarding broker, has an authorizer.
    pub fn has_authorizer(&self) -> bool {
        matches!(self.rights, AccessRights::ByAcls(_))
    }

    /// The user and the client id whose mutation quota applies.
    pub(crate) fn quota_holder(&self) -> Option<(&str, &Arc<str>)> {
        let client = self.client.as_ref().filter(|_| !matches!(self.rights, AccessRights::CoordinatorTopics))?;
        Some((client.identity.name(), &client.client_id))
    }

    /// For filters and for alternatives: a denial is not logged.
    pub fn allows(&self, image: &Image, operation: Operation, resource: Resource<'_>) -> bool {
        self.denial(image, operation, resource).is_none()
    }

    /// Checks an operation that the caller has requested.
    ///
    /// # Errors
    /// The authorisation error of the resource's kind.
    pub fn authorize(&mut self, image: &Image, operation: Operation, resource: Resource<'_>) -> Result<(), ApiError> {
        let Some(denial) = self.denial(image, operation, resource) else { return Ok(()) };
        self.denials.push(denial);
        Err(authorization_error(resource.kind()))
    }

    /// The refusals of [`Self::authorize`], for the audit log.
    pub fn denials(&self) -> &[Denial] {
        &self.denials
    }

    /// The time that the caller has to wait for `controller_mutation_rate`.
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

/// Kafka's error and message for a refused operation on this kind of resource.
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
