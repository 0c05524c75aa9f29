//! Detects when a plan would remove permissions that its own caller needs to apply the same files again.
//!
//! The cluster's own lockout check covers only ALTER on the cluster. This module evaluates the ACLs locally, before and
//! after the plan.

use std::collections::BTreeSet;

use odradek_client::access::decision::UNNAMED_ADDRESS;
use odradek_client::access::rights::AccessRight;
use odradek_client::access::selection::applies_to_caller;
use odradek_client::error::ClientError;
use odradek_common::security::{AclBinding, Identity, ResourceKind};
use odradek_metadata::acls::{AclIndex, AclPolicy, Caller, Verdict, host_range};
use odradek_proto::admin::AccessRule;

use super::plan::ApplyPlan;
use crate::Client;
use crate::cluster::BrokerClient;
use crate::cluster::acls;

/// The caller's identity, and the authorizer settings that apply to it.
pub struct OwnAccess {
    pub identity: Identity,
    pub policy: AclPolicy,
    pub ignores_groups: bool,
    /// True if the cluster did not reveal its settings, so `policy` is based on the defaults.
    pub is_assumed: bool,
}

pub struct LostRight {
    pub right: AccessRight,
    /// The DENY ACL that causes the loss, or `None` if the right is merely no longer granted.
    pub denial: Option<AclBinding>,
    /// False if the loss depends on the caller's address, which is unknown, or on assumed settings.
    pub is_certain: bool,
}

impl OwnAccess {
    /// Reads the caller's identity and the authorizer's settings. Returns `None` if neither the cluster nor the client
    /// settings identify the caller.
    pub async fn read(client: &Client, brokers: &mut BrokerClient) -> Result<Option<Self>, ClientError> {
        let own = acls::own_principals(brokers).await?;
        let ignores_groups = own.is_none();
        let identity = own.or_else(|| client.user().map(Identity::of_user));
        let Some(identity) = identity else { return Ok(None) };

        let groups = Vec::from_iter(identity.groups.names().map(str::to_owned));
        let judged = acls::explain(brokers, &identity.principal, &groups, None, &acls::probes()).await?;
        let has = |rule: AccessRule| judged.outcome.decisions.iter().any(|decision| decision.rule() == rule);
        let policy = AclPolicy {
            super_users: BTreeSet::from_iter(has(AccessRule::SuperUser).then(|| identity.principal.to_string())),
            is_open_without_acls: has(AccessRule::OpenResource),
        };
        Ok(Some(Self { identity, policy, ignores_groups, is_assumed: judged.are_settings_assumed }))
    }

    /// Returns the `needed` rights that the caller has under the `present` ACLs, but would lack after the plan.
    pub fn losses(&self, present: &BTreeSet<AclBinding>, plan: &ApplyPlan, needed: &[AccessRight]) -> Vec<LostRight> {
        let mut before = AclIndex::default();
        before.ignores_groups = self.ignores_groups;
        present.iter().for_each(|acl| before.insert(acl));
        let mut after = before.clone();
        plan.removed_acls.iter().for_each(|acl| after.remove(acl));
        plan.added_acls.iter().for_each(|acl| after.insert(acl));

        // The caller's address is unknown, so try each address that its ACLs name, and one that stands for all others.
        let own = present.iter().chain(&plan.added_acls).filter(|acl| applies_to_caller(acl, &self.identity));
        let named = own.filter_map(|acl| Some(host_range(&acl.host)?.addr()));
        let addresses = BTreeSet::from_iter(named.chain([UNNAMED_ADDRESS]));

        let mut losses = Vec::new();
        for right @ (pattern, operation) in needed {
            let Some(target) = pattern.resource() else { continue };
            let mut verdicts = Vec::new();
            for address in &addresses {
                let caller = Caller { identity: &self.identity, address: *address };
                if self.policy.decide(&before, caller, *operation, target).is_allowed() {
                    verdicts.push(self.policy.decide(&after, caller, *operation, target));
                }
            }
            let Some(refusal) = verdicts.iter().find(|verdict| !verdict.is_allowed()) else { continue };
            let denial = if let Verdict::Acl(matched) = refusal { Some(matched.binding()) } else { None };
            let is_certain = !self.is_assumed && verdicts.iter().all(|verdict| !verdict.is_allowed());
            losses.push(LostRight { right: right.clone(), denial, is_certain });
        }
        losses
    }
}

impl LostRight {
    pub fn error(&self) -> ClientError {
        let (pattern, operation) = &self.right;
        let (place, key) = match pattern.kind {
            ResourceKind::Cluster => ("the cluster".to_owned(), "cluster: true".to_owned()),
            _ => (pattern.text(), format!("topics: [{}]", pattern.name)),
        };
        let remedy = match &self.denial {
            Some(denial) => {
                format!("a denial overrides every grant, so remove or narrow the one for {}", denial.principal)
            }
            None => {
                let word = operation.to_string().to_ascii_lowercase().replace('_', "-");
                format!(
                    "declare an ACL with `operations: [{word}]` and `{key}` for this user (see `odradek whoami`), and none that denies it"
                )
            }
        };
        ClientError::failed(format!(
            "this command's user would lose {operation} on {place}, which it needs to apply these files; {remedy}"
        ))
    }
}
