//! Operations on ACLs.
//!
//! [`page`], [`alter`] and [`explain`] go to Odradek's controllers if those respond, because the controllers know the
//! super users and the caller's address, and need not send all ACLs. Otherwise `odradek_client::access` evaluates the
//! ACLs locally, from what a broker reports through the Kafka protocol. It also does so if the controllers deny or do
//! not support the call, and for a change of more than [`CHANGED_MAX`] ACLs.

mod effects;

use std::collections::BTreeSet;
use std::net::IpAddr;

use odradek_client::access::change::{AclAuthor, AclChange};
use odradek_client::access::rights::{AccessRight, ResourcePattern};
use odradek_client::access::{decision, messages, no_authorizer, selection};
use odradek_client::admin::Admin;
use odradek_client::error::{ClientError, ErrorKind};
use odradek_client::kafka::relaying::refusal;
use odradek_common::ErrorCode;
use odradek_common::security::{
    AclBinding, AclPermission, GROUPS_MAX, Identity, Operation, PatternKind, Resource, ResourceKind, UserGroups,
    group_name,
};
use odradek_metadata::acls::{AclIndex, AclPolicy, Caller};
use odradek_node::diagnostics::NodeQuery;
use odradek_proto::admin::{
    AccessRule, AlterAclsRequest, AlterAclsResponse, ConfigResourceType, DescribeAccessRequest, DescribeAccessResponse,
    ListAclsRequest, ListAclsResponse,
};
use odradek_wire::create_acls_request::AclCreation;
use odradek_wire::delete_acls_request::DeleteAclsFilter;
use odradek_wire::{
    CreateAclsRequest, DeleteAclsRequest, DescribeAclsRequest, DescribeClusterRequest, Request, Str, own,
};

pub use self::effects::AccessEffects;
use super::{BrokerClient, DETOUR_MAX};
use crate::Client;
use crate::cluster::identity::at_controllers;

pub const SUPER_USERS: &str = "super.users";
pub const IS_OPEN: &str = "allow.everyone.if.no.acl.found";
/// The most ACLs that one request to the controllers may add and remove.
pub const CHANGED_MAX: usize = 10_000;
/// A resource name that no ACL is likely to match. The access decision for it reveals the authorizer's settings.
const PROBE: &str = "odradek-apply-probe";
const VERSIONS: (i16, i16) = (1, 3);
/// In a filter, this number matches every kind, pattern, operation or permission.
const ANY: i8 = 1;
/// The number of ACLs per CreateAcls or DeleteAcls request. A controller rejects a change with more than 10,000
/// records.
const ACLS_AT_ONCE: usize = 1_000;

/// An outcome that depends on the settings of the authorizer.
pub struct Judged<T> {
    pub outcome: T,
    /// True if the broker did not reveal [`SUPER_USERS`] and [`IS_OPEN`], so their defaults were assumed.
    pub are_settings_assumed: bool,
}

/// Returns the principals with which a broker has authenticated this client. Needs no permission. Returns `None` for
/// Apache Kafka.
pub async fn own_principals(brokers: &mut BrokerClient) -> Result<Option<Identity>, ClientError> {
    let question = own::texts_field(own::OWN_PRINCIPALS, []);
    let request = DescribeClusterRequest { unknown_tagged_fields: vec![question], ..Default::default() };
    let fields = brokers.call((0, 2), &request).await?.unknown_tagged_fields;
    let Some(field) = own::field(&fields, own::OWN_PRINCIPALS) else { return Ok(None) };
    let names = own::texts(field, 1 + GROUPS_MAX).unwrap_or_default();
    let (principal, groups) =
        names.split_first().ok_or_else(|| ClientError::failed("the broker's list of principals is malformed"))?;
    Ok(Some(Identity { groups: UserGroups::of_names(groups), ..Identity::of_principal(principal) }))
}

/// Returns a warning if any of `acls` names a user group and the cluster ignores such ACLs. Returns `None` if no broker
/// responds.
pub async fn dormant_groups_warning<'a>(
    brokers: &mut BrokerClient,
    acls: impl IntoIterator<Item = &'a AclBinding>,
) -> Option<String> {
    if acls.into_iter().all(|acl| group_name(&acl.principal).is_none()) {
        return None;
    }
    let is_kafka = own_principals(brokers).await.ok()?.is_none();
    is_kafka.then(|| "the ACLs of groups apply to nobody here: Apache Kafka needs a custom authorizer".to_owned())
}

/// Returns a warning for each mirror that will recreate the removed ACLs.
pub fn mirror_warnings(outcome: &AlterAclsResponse) -> impl Iterator<Item = String> {
    outcome.restoring_mirrors.iter().map(|mirror| {
        format!(
            "mirror {mirror} creates the ACLs that it has copied again; revoke them at its source, or first run `odradek mirror \
             alter {mirror} --no-acls`"
        )
    })
}

/// Returns one page of the ACLs that match `request`.
pub async fn page(brokers: &mut BrokerClient, request: &ListAclsRequest) -> Result<ListAclsResponse, ClientError> {
    match at_controllers(brokers, "ACLs", request, DETOUR_MAX).await? {
        Some(page) => Ok(page),
        None => Ok(selection::page(list(brokers).await?.iter(), request)),
    }
}

/// Adds and removes ACLs. Without `force`, it refuses a change that would cost the caller the ALTER permission on the
/// cluster, provided that the caller's identity is known.
pub async fn alter(
    client: &Client,
    additions: &BTreeSet<AclBinding>,
    removals: &BTreeSet<AclBinding>,
    force: bool,
    validate_only: bool,
) -> Result<Judged<AlterAclsResponse>, ClientError> {
    let mut brokers = client.brokers().await?;
    let [add, remove] = [additions, removals].map(|acls| Vec::from_iter(acls.iter().map(messages::of_acl)));
    let request = AlterAclsRequest { add, remove, force, validate_only, ..Default::default() };
    let is_small = additions.len() + removals.len() <= CHANGED_MAX;
    let decided = if is_small { at_controllers(&mut brokers, "ACLs", &request, DETOUR_MAX).await? } else { None };

    let judged = match decided {
        Some(mut outcome) => {
            // The brokers authorize reads and writes, so their setting counts too if the controller has another.
            if validate_only && is_open_differently(&mut brokers).await {
                let rules = BrokerRules::read(&mut brokers).await?;
                let author = rules.caller.clone().map(|identity| AclAuthor { identity, address: None });
                let exists = |acl: &AclBinding| rules.all.contains(acl);
                let change = AclChange::new(&rules.policy, &rules.index, exists, additions, removals);
                rules.add_effects(&change, author.as_ref(), &mut outcome);
            }
            Judged { outcome, are_settings_assumed: false }
        }
        None => {
            let lack = |error: ClientError| error.for_lack_of([on_cluster(Operation::Alter)]);
            let rules = BrokerRules::read(&mut brokers).await.map_err(lack)?;
            let identity = rules.caller.clone().or_else(|| assumed_identity(client));
            let author = identity.map(|identity| AclAuthor { identity, address: None });

            let open = AclPolicy { is_open_without_acls: true, ..AclPolicy::default() };
            let under =
                |policy| AclChange::new(policy, &rules.index, |acl| rules.all.contains(acl), additions, removals);
            let change = under(&rules.policy);
            let mut outcome = change.outcome(author.as_ref(), force).map_err(|error| refusal("ACLs", &error))?;
            rules.add_effects(&change, author.as_ref(), &mut outcome);
            if rules.is_assumed && rules.may_be_open(&mut brokers).await {
                rules.add_effects(&under(&open), author.as_ref(), &mut outcome);
            }

            if !validate_only {
                // This broker's ACL list may be stale, so send all requested changes, even those that seem redundant.
                create(&mut brokers, &Vec::from_iter(additions.iter().cloned())).await.map_err(lack)?;
                delete(&mut brokers, &Vec::from_iter(removals.difference(additions).cloned())).await.map_err(lack)?;
            }
            Judged { outcome, are_settings_assumed: rules.is_assumed }
        }
    };

    if !validate_only {
        client.connected_brokers().await.await_metadata().await;
    }
    Ok(judged)
}

/// Fails if creating `additions` would cost the caller ALTER on the cluster, as [`alter`] does without `force`. This is
/// for callers that create ACLs exactly as they are given, over the Kafka protocol.
pub async fn check_lockout(brokers: &mut BrokerClient, additions: &[AclBinding]) -> Result<(), ClientError> {
    if additions.iter().all(|acl| acl.resource_kind != ResourceKind::Cluster) {
        return Ok(());
    }
    let rules = BrokerRules::read(brokers).await?;
    let author = rules.caller.clone().map(|identity| AclAuthor { identity, address: None });
    let additions = BTreeSet::from_iter(additions.iter().cloned());
    let exists = |acl: &AclBinding| rules.all.contains(acl);
    let change = AclChange::new(&rules.policy, &rules.index, exists, &additions, &BTreeSet::new());
    change.outcome(author.as_ref(), false).map(drop).map_err(|error| refusal("ACLs", &error))
}

/// Returns true if the connected broker appears to have another value of [`IS_OPEN`] than the active controller.
async fn is_open_differently(brokers: &mut BrokerClient) -> bool {
    let Some(of_broker) = policy(brokers).await else { return false };
    let Ok(judged) = explain(brokers, &format!("User:{PROBE}"), &[], None, &probes()).await else { return false };
    let is_open = judged.outcome.decisions.iter().any(|decision| decision.rule() == AccessRule::OpenResource);
    is_open != of_broker.is_open_without_acls
}

/// Returns rights on several kinds of resource with the name [`PROBE`], because a wildcard ACL may cover some kinds.
pub(super) fn probes() -> [AccessRight; 3] {
    let probes = [Resource::Topic(PROBE), Resource::TransactionalId(PROBE), Resource::DelegationToken(PROBE)];
    probes.map(|probe| (ResourcePattern::single(probe), Operation::Describe))
}

/// Infers the caller's identity from the client settings, for a broker that does not report it. Returns `None` if the
/// client has credentials but no user name, as with a certificate, a token or Kerberos.
fn assumed_identity(client: &Client) -> Option<Identity> {
    let is_anonymous = client.client_settings().is_none_or(|settings| !settings.security.has_identity());
    client.user().map(Identity::of_user).or(is_anonymous.then(Identity::anonymous))
}

/// Evaluates whether `principal`, as a member of the user groups `member_of`, has each of the `wanted` rights, and
/// returns the reasons.
pub async fn explain(
    brokers: &mut BrokerClient,
    principal: &str,
    member_of: &[String],
    host: Option<IpAddr>,
    wanted: &[AccessRight],
) -> Result<Judged<DescribeAccessResponse>, ClientError> {
    if let Some((pattern, _)) = wanted.iter().find(|(pattern, _)| pattern.resource().is_none()) {
        return Err(ClientError::usage(format!("{}: a check takes single names", pattern.text())));
    }

    let request = DescribeAccessRequest {
        principal: principal.to_owned(),
        member_of: member_of.to_vec(),
        host: host.map(|host| host.to_string()).unwrap_or_default(),
        checks: wanted.iter().map(messages::of_right).collect(),
        ..Default::default()
    };
    if let Some(outcome) = at_controllers(brokers, "ACLs", &request, DETOUR_MAX).await? {
        return Ok(Judged { outcome, are_settings_assumed: false });
    }

    let rules = BrokerRules::read(brokers).await?;
    let identity = decision::subject(principal, member_of);
    let caller = Caller { identity: &identity, address: host.unwrap_or(decision::UNNAMED_ADDRESS) };
    let outcome = DescribeAccessResponse {
        principal: request.principal,
        member_of: decision::counted_groups(&rules.index, &identity),
        decisions: decision::decide(&rules.policy, &rules.index, caller, wanted),
        depends_on_groups: decision::depends_on_groups(rules.all.iter(), &rules.index, &identity, wanted),
        depends_on_host: host.is_none() && decision::depends_on_host(rules.all.iter(), &identity, wanted),
        ..Default::default()
    };
    Ok(Judged { outcome, are_settings_assumed: rules.is_assumed })
}

/// Adds to a permission error which of the `needed` rights the caller lacks, or all of them if that cannot be found
/// out. Other errors are returned unchanged.
pub(crate) async fn with_missing(admin: &mut Admin, error: ClientError, needed: Vec<AccessRight>) -> ClientError {
    if !error.lacks_permission() {
        return error;
    }

    let checks = needed.iter().map(messages::of_right).collect();
    admin.renew();
    let Ok(own) = admin.call("permissions", DescribeAccessRequest { checks, ..Default::default() }).await else {
        return error.for_lack_of(needed);
    };

    let refusals = own.decisions.iter().filter(|decision| !decision.allowed);
    let missing = Vec::from_iter(refusals.filter_map(|decision| Some((messages::deciding_right(decision)?, decision))));

    let error = match missing.iter().find(|(_, decision)| decision.rule() == AccessRule::MatchingAcl) {
        Some(((pattern, operation), _)) => {
            error.with_remedy(&format!("an ACL denies {operation} on {}, and must be revoked first", pattern.text()))
        }
        None => error,
    };
    error.for_lack_of(missing.into_iter().map(|(right, _)| right))
}

pub(super) fn on_cluster(operation: Operation) -> AccessRight {
    (ResourcePattern::single(Resource::Cluster), operation)
}

/// The ACLs and authorizer settings of a broker, for evaluating access locally.
struct BrokerRules {
    all: BTreeSet<AclBinding>,
    index: AclIndex,
    policy: AclPolicy,
    is_assumed: bool,
    /// The caller's identity, or `None` if the broker does not report it.
    caller: Option<Identity>,
}

impl BrokerRules {
    async fn read(brokers: &mut BrokerClient) -> Result<Self, ClientError> {
        let all = list(brokers).await?;
        let mut index = AclIndex::default();
        all.iter().for_each(|acl| index.insert(acl));
        let caller = match own_principals(brokers).await {
            // Kafka before 2.8 has no DescribeCluster.
            Err(error) if error.kind != ErrorKind::Unreachable => None,
            own => own?,
        };
        index.ignores_groups = caller.is_none();
        let policy = policy(brokers).await;
        Ok(Self { all, index, is_assumed: policy.is_none(), policy: policy.unwrap_or_default(), caller })
    }

    /// Adds the access that `change` takes and gives to `outcome`, except what that lists already.
    fn add_effects(&self, change: &AclChange, author: Option<&AclAuthor>, outcome: &mut AlterAclsResponse) {
        let (mut losses, more_losses) = change.losses(self.all.iter(), author);
        losses.retain(|loss| !outcome.losses.contains(loss));
        outcome.losses.append(&mut losses);
        outcome.more_losses |= more_losses;

        let mut found = change.gains(self.all.iter());
        let listed = outcome.gains.get_or_insert_default();
        found.gains.retain(|gain| !listed.gains.contains(gain));
        listed.gains.append(&mut found.gains);
        listed.more |= found.more;
    }

    /// Returns false if a broker that hides the value of [`IS_OPEN`] shows in another way that it is off: Apache Kafka
    /// lists the config only if it is set, and a topic without ACLs is never refused if it is on.
    async fn may_be_open(&self, brokers: &mut BrokerClient) -> bool {
        let Ok(metadata) = brokers.metadata(Some(&[PROBE])).await else { return true };
        let probe = ResourcePattern::single(Resource::Topic(PROBE));
        let is_refused = metadata.topics.iter().any(|one| one.error_code == ErrorCode::TopicAuthorizationFailed.code());
        if is_refused && !self.all.iter().any(|acl| probe.overlaps(acl)) {
            return false;
        }

        // Only the connected broker describes itself, and its ID is unknown.
        let ids = metadata.brokers.iter().map(|broker| (ConfigResourceType::Broker, broker.node_id.to_string()));
        let results = super::configs::describe(brokers, &Vec::from_iter(ids), &[IS_OPEN]).await.unwrap_or_default();
        !results.iter().any(|result| result.error_code == 0 && result.configs.is_empty())
    }
}

/// Reads [`SUPER_USERS`] and [`IS_OPEN`]. DescribeConfigs hides both settings, so they come from the diagnostics of an
/// Odradek broker, which require ALTER on the cluster.
async fn policy(brokers: &mut BrokerClient) -> Option<AclPolicy> {
    let request =
        DescribeClusterRequest { unknown_tagged_fields: vec![NodeQuery::Settings.field()], ..Default::default() };
    let response = brokers.call((0, 2), &request).await.ok()?;
    let settings = std::str::from_utf8(own::field(&response.unknown_tagged_fields, own::DIAGNOSTICS)?).ok()?;
    let value = |name| settings.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('=')).unwrap_or_default();
    let super_users = value(SUPER_USERS);
    let is_open = value(IS_OPEN);
    // The diagnostics escape quotes and backslashes.
    let unescaped = |user: &str| Vec::from_iter(user.trim().split(r"\\").map(|part| part.replace('\\', ""))).join(r"\");
    // A value from a config provider appears only as its placeholder, so the policy is unknown.
    (!super_users.contains("${") && !is_open.contains("${")).then(|| AclPolicy {
        super_users: super_users.split(';').map(unescaped).collect(),
        is_open_without_acls: is_open.trim().eq_ignore_ascii_case("true"),
    })
}

/// Returns all ACLs, except those with an operation, permission, pattern type or resource type that this binary does
/// not know.
pub async fn list(brokers: &mut BrokerClient) -> Result<BTreeSet<AclBinding>, ClientError> {
    describe(brokers, None).await
}

/// Returns the ACLs for exactly this `principal`, or all ACLs if it is `None`.
pub async fn describe(
    brokers: &mut BrokerClient,
    principal: Option<&str>,
) -> Result<BTreeSet<AclBinding>, ClientError> {
    let request = DescribeAclsRequest {
        resource_type_filter: ANY,
        resource_name_filter: None,
        pattern_type_filter: ANY,
        principal_filter: principal.map(Str::from),
        host_filter: None,
        operation: ANY,
        permission_type: ANY,
        ..Default::default()
    };

    let response = brokers.call(VERSIONS, &request).await?;
    check(&request, response.error_code, response.error_message)
        .map_err(|error| error.for_lack_of([on_cluster(Operation::Describe)]))?;

    let acls = response.resources.iter().flat_map(|resource| {
        resource.acls.iter().filter_map(move |acl| {
            Some(AclBinding {
                resource_kind: ResourceKind::from_code(resource.resource_type)?,
                resource_name: resource.resource_name.as_str().into(),
                pattern: PatternKind::from_code(resource.pattern_type)?,
                principal: acl.principal.as_str().into(),
                host: acl.host.as_str().into(),
                operation: Operation::from_code(acl.operation)?,
                permission: AclPermission::from_code(acl.permission_type)?,
            })
        })
    });
    Ok(acls.collect())
}

/// Creates ACLs. It is not an error if one already exists.
pub(super) async fn create(brokers: &mut BrokerClient, acls: &[AclBinding]) -> Result<(), ClientError> {
    for chunk in acls.chunks(ACLS_AT_ONCE) {
        let creations = chunk.iter().map(|acl| AclCreation {
            resource_type: acl.resource_kind.code(),
            resource_name: Str::from(&*acl.resource_name),
            resource_pattern_type: acl.pattern.code(),
            principal: Str::from(&*acl.principal),
            host: Str::from(&*acl.host),
            operation: acl.operation.code(),
            permission_type: acl.permission.code(),
            ..Default::default()
        });
        let request = CreateAclsRequest { creations: creations.collect(), ..Default::default() };
        let results = brokers.call(VERSIONS, &request).await?.results;
        results.into_iter().try_for_each(|result| check(&request, result.error_code, result.error_message))?;
    }
    Ok(())
}

/// Deletes these ACLs. A filter also matches the other spellings of its host, so those that were not meant are created
/// again.
async fn delete(brokers: &mut BrokerClient, acls: &[AclBinding]) -> Result<(), ClientError> {
    let meant = BTreeSet::from_iter(acls);
    for chunk in acls.chunks(ACLS_AT_ONCE) {
        let filters = chunk.iter().map(|acl| DeleteAclsFilter {
            resource_type_filter: acl.resource_kind.code(),
            resource_name_filter: Some(Str::from(&*acl.resource_name)),
            pattern_type_filter: acl.pattern.code(),
            principal_filter: Some(Str::from(&*acl.principal)),
            host_filter: Some(Str::from(&*acl.host)),
            operation: acl.operation.code(),
            permission_type: acl.permission.code(),
            ..Default::default()
        });
        let request = DeleteAclsRequest { filters: filters.collect(), ..Default::default() };
        let mut others = Vec::new();
        for (acl, result) in chunk.iter().zip(brokers.call(VERSIONS, &request).await?.filter_results) {
            check(&request, result.error_code, result.error_message)?;
            for matched in result.matching_acls {
                check(&request, matched.error_code, matched.error_message)?;
                let deleted = AclBinding { host: matched.host.as_str().into(), ..acl.clone() };
                others.extend((!meant.contains(&deleted)).then_some(deleted));
            }
        }
        create(brokers, &others).await?;
    }
    Ok(())
}

fn check(request: &impl Request, code: i16, message: Option<Str>) -> Result<(), ClientError> {
    let message = match ErrorCode::from_code(code) {
        ErrorCode::SecurityDisabled => Some(no_authorizer().message.into()),
        _ => message,
    };
    odradek_client::kafka::relaying::check_outcome(request, "ACLs", code, message)
}
