//! The admin API's ACL calls. `odradek_client::access` computes whether a change is safe, which rights it removes, and
//! why access is allowed or denied.
//!
//! These calls share a thread with Raft, so each scan of all ACLs runs on the blocking pool.

use std::collections::BTreeSet;
use std::sync::Arc;

use odradek_client::access::change::{AclAuthor, AclChange};
use odradek_client::access::decision::{self, UNNAMED_ADDRESS};
use odradek_client::access::{messages, no_authorizer, rights, selection};
use odradek_client::relay::status::{status_at, status_of_state};
use odradek_common::ErrorCode;
use odradek_common::security::{AclBinding, Operation, Resource};
use odradek_metadata::Image;
use odradek_metadata::acls::{AclPolicy, Caller};
use odradek_proto::admin as proto;
use tonic::Status;

use super::Call;

fn policy(call: &Call) -> Result<Arc<AclPolicy>, Status> {
    call.grant.rights.authorizer.policy().cloned().ok_or_else(|| status_of_state(&no_authorizer()))
}

fn all(image: &Image) -> impl Iterator<Item = &AclBinding> {
    image.acls().map(|(_, acl)| acl)
}

pub async fn list(call: Call, request: proto::ListAclsRequest) -> Result<proto::ListAclsResponse, Status> {
    policy(&call)?;
    let image = call.image.clone();
    Ok(call.api.world.spawn_blocking(move || selection::page(all(&image), &request)).await)
}

/// The ACLs of a request, and its caller.
struct RequestedAcls {
    additions: BTreeSet<AclBinding>,
    removals: BTreeSet<AclBinding>,
    policy: Arc<AclPolicy>,
    author: AclAuthor,
}

impl RequestedAcls {
    fn change_of(&self, image: &Image) -> AclChange {
        let exists = |acl: &AclBinding| image.acl_id(acl).is_some();
        AclChange::new(&self.policy, image.acl_index(), exists, &self.additions, &self.removals)
    }
}

pub async fn alter(call: Call, request: proto::AlterAclsRequest) -> Result<proto::AlterAclsResponse, Status> {
    // Normalise hosts, so that one address has one ACL. The fields have already been validated.
    let spelt = |acl: AclBinding| Some(AclBinding { host: rights::host(&acl.host).ok()?.into(), ..acl });
    let caller = &call.grant.rights;
    let requested = Arc::new(RequestedAcls {
        additions: request.add.iter().filter_map(messages::acl).filter_map(spelt).collect(),
        removals: request.remove.iter().filter_map(messages::acl).collect(),
        policy: policy(&call)?,
        author: AclAuthor { identity: caller.identity.clone(), address: Some(caller.address) },
    });

    // The lists of lost and gained rights are only informational, so the applied metadata is recent enough. The safety
    // check below uses the decider's image.
    let image = call.image.clone();
    let shared = requested.clone();
    let find_effects = move || {
        let change = shared.change_of(&image);
        (change.losses(all(&image), Some(&shared.author)), Some(change.gains(all(&image))))
    };
    let ((losses, more_losses), gains) = call.api.world.spawn_blocking(find_effects).await;

    let decided = call.decide(request, move |decider, context, request| {
        let change = requested.change_of(decider.image());
        let restoring_mirrors = restoring_mirrors(decider.image(), &requested.removals);
        let outcome = match change.outcome(Some(&requested.author), request.force) {
            Ok(outcome) => proto::AlterAclsResponse { losses, more_losses, gains, restoring_mirrors, ..outcome },
            Err(refusal) => return decider.answer(Err(status_of_state(&refusal))),
        };
        decider.alter_acls(context, &change.added, &change.removed).map(|result| match result {
            Ok(()) => Ok(outcome),
            Err(error) if error.code == ErrorCode::InvalidRequest => Err(status_at("add", &error)),
            Err(error) => Err(status_of_state(&error)),
        })
    });
    decided.await
}

fn restoring_mirrors(image: &Image, removals: &BTreeSet<AclBinding>) -> Vec<String> {
    let ids = Vec::from_iter(removals.iter().filter_map(|acl| image.acl_id(acl)));
    let following = image.mirrors().filter(|mirror| mirror.copies_acls && !mirror.is_promoted);
    let restoring = following.filter(|mirror| ids.iter().any(|id| mirror.entries.acls.contains(id)));
    restoring.map(|mirror| mirror.name.to_string()).collect()
}

/// Returns whether a principal may perform the given operations. A caller without DESCRIBE on the cluster can only
/// check itself, and is not shown the matching ACLs.
pub async fn describe_access(
    call: Call,
    request: proto::DescribeAccessRequest,
) -> Result<proto::DescribeAccessResponse, Status> {
    let policy = policy(&call)?;
    let (identity, address) = if request.principal.is_empty() {
        (call.grant.rights.identity.clone(), Some(call.grant.rights.address))
    } else {
        call.authorize(Operation::Describe, Resource::Cluster)?;
        (decision::subject(&request.principal, &request.member_of), request.host.parse().ok())
    };

    let sees_acls = call.allows(Operation::Describe, Resource::Cluster);
    let image = call.image.clone();
    let decide = move || {
        let wanted = Vec::from_iter(request.checks.iter().filter_map(messages::right));
        let caller = Caller { identity: &identity, address: address.unwrap_or(UNNAMED_ADDRESS) };
        let mut decisions = decision::decide(&policy, image.acl_index(), caller, &wanted);
        if !sees_acls {
            decisions.iter_mut().for_each(|decision| decision.acl = None);
        }
        let is_own = request.principal.is_empty();
        proto::DescribeAccessResponse {
            depends_on_groups: !is_own
                && decision::depends_on_groups(all(&image), image.acl_index(), &identity, &wanted),
            principal: if is_own { identity.principal.to_string() } else { request.principal },
            member_of: decision::counted_groups(image.acl_index(), &identity),
            decisions,
            depends_on_host: address.is_none() && decision::depends_on_host(all(&image), &identity, &wanted),
            ..Default::default()
        }
    };
    Ok(call.api.world.spawn_blocking(decide).await)
}
