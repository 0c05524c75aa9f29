//! `odradek acl check` shows whether the authorizer allows an operation, and why.

use odradek_client::access::{messages, rights};
use odradek_client::error::ClientError;
use odradek_common::security::{Operation, group_name};
use odradek_operations::cluster::BrokerClient;
use odradek_operations::cluster::acls::{self, IS_OPEN, Judged, SUPER_USERS};
use odradek_operations::sign_in;
use odradek_proto::admin::{AccessDecision, AccessRule};
use odradek_terminal::output::{self, Page, Table};
use serde::Serialize;

use super::{AclEntry, word_for};
use crate::args::AclCheckArgs;
use crate::commands::Context;

#[derive(Serialize)]
struct AclCheckReport {
    principal: String,
    /// The names of the user's groups that the authorizer took into account.
    member_of: Vec<String>,
    allowed: bool,
    decisions: Vec<AclDecision>,
    /// Warnings about anything that could change a decision but is unknown to this command, such as the client's
    /// address.
    caveats: Vec<String>,
}

#[derive(Serialize)]
struct AclDecision {
    operation: &'static str,
    resource: String,
    allowed: bool,
    reason: String,
    acl: Option<AclEntry>,
    /// The flags for `odradek acl grant` that would allow the operation, if it is denied because no ACL allows it.
    #[serde(skip)]
    grant: Option<String>,
}

pub async fn execute(context: &Context, brokers: &mut BrokerClient, command: AclCheckArgs) -> Result<(), ClientError> {
    let wanted = Vec::from_iter(command.rights.expand(&command.resources.patterns()?)?);
    let mut caveats = Vec::new();
    let mut member_of = command.member_of;
    // A group name may contain commas, as an LDAP distinguished name does, so the value is not split.
    if let Some(name) = member_of.iter().find(|name| name.contains(',')) {
        caveats.push(format!("{} counts as one group; repeat --member-of for each group.", output::quote(name)));
    }
    if member_of.is_empty() {
        member_of = sign_in::known_groups(brokers, &command.principal).await?;
    }

    let Judged { outcome, are_settings_assumed } =
        acls::explain(brokers, &command.principal, &member_of, command.host, &wanted).await?;
    if are_settings_assumed {
        caveats.push(format!("The broker does not reveal {SUPER_USERS} and {IS_OPEN}; their defaults are assumed."));
    }
    let has_groups = !member_of.is_empty() || group_name(&command.principal).is_some();
    if has_groups && outcome.member_of.is_empty() {
        caveats.push("No group is counted. Apache Kafka needs a custom authorizer for groups.".to_owned());
    }
    if outcome.depends_on_groups {
        caveats.push(
            "Groups have ACLs on these resources; --member-of NAME includes those of the user's groups.".to_owned(),
        );
    }
    if outcome.depends_on_host {
        caveats.push("Some ACLs apply only to certain addresses; --host ADDRESS includes them.".to_owned());
    }

    let decisions = Vec::from_iter(outcome.decisions.iter().filter_map(decision));
    let allowed = decisions.iter().all(|decision| decision.allowed);
    let report =
        AclCheckReport { principal: command.principal, member_of: outcome.member_of, allowed, decisions, caveats };
    output::print_verdict(context.output, &report, page)?;
    if allowed { Ok(()) } else { Err(output::reported()) }
}

fn decision(decided: &AccessDecision) -> Option<AclDecision> {
    let right = messages::right(decided.check.as_ref()?)?;
    let acl = decided.acl.as_ref().and_then(messages::acl).map(|acl| AclEntry::of(&acl));
    let reason = match (decided.rule(), &acl) {
        (_, Some(acl)) => {
            let from = if acl.host == "*" { String::new() } else { format!(" from {}", acl.host) };
            format!("{} {} on {} to {}{from}", acl.permission, acl.operation, acl.resource, acl.principal)
        }
        (AccessRule::SuperUser, _) => format!("the user is in {SUPER_USERS}"),
        (AccessRule::BrokerCertificate, _) => "the certificate names a broker".to_owned(),
        (AccessRule::OpenResource, _) => format!("the resource has no ACL, and {IS_OPEN} is true"),
        (AccessRule::WritableTopic, _) => "the user may write to a topic".to_owned(),
        (AccessRule::NoAcl, _) => "no ACL allows it".to_owned(),
        (AccessRule::MatchingAcl | AccessRule::Unspecified, _) => "a rule that this command does not know".to_owned(),
    };

    let deciding = messages::deciding_right(decided)?;
    let reason = match (decided.allowed, deciding.1) {
        _ if deciding == right => reason,
        (true, Operation::Delete) => format!("DELETE on the cluster deletes topics, but not records: {reason}"),
        (true, other) => format!("{other} on the cluster is enough: {reason}"),
        (false, other) => format!("a client also needs {other}: {reason}"),
    };

    let grant = if decided.rule() == AccessRule::NoAcl { rights::grant_flags([&deciding]).pop() } else { None };
    let (pattern, operation) = right;
    Some(AclDecision {
        operation: operation.name(),
        resource: pattern.text(),
        allowed: decided.allowed,
        reason,
        acl,
        grant,
    })
}

fn page(report: &AclCheckReport) -> Page {
    let row = |one: &AclDecision| {
        let verdict = if one.allowed { "allowed" } else { "denied" };
        [one.operation, &one.resource, verdict, &one.reason].map(str::to_owned)
    };
    let table = Table::new(&["OPERATION", "RESOURCE", "DECISION", "BECAUSE"], report.decisions.iter().map(row));
    let grants = report.decisions.iter().filter_map(|one| one.grant.as_ref());
    Page::from(table.alarms(report.decisions.iter().map(|one| !one.allowed)))
        .lines(report.caveats.iter().cloned())
        .lines(grants.map(|flags| format!("To allow it: `odradek acl grant {} {flags}`", word_for(&report.principal))))
}
