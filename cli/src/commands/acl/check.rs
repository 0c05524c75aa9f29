//! `odradek acl check`: makes the brokers' decision here, from their ACLs and settings, and names its reason.

use std::net::{IpAddr, Ipv6Addr};

use odradek_common::security::{AclBinding, Identity, Operation};
use odradek_metadata::acls::{AclIndex, AclPolicy, Caller, Verdict};
use serde::Serialize;

use super::rights::{self, ResourcePattern};
use super::{AclEntry, applies_to, word_for};
use crate::args::AclCheckArgs;
use crate::cluster::{BrokerClient, acls};
use crate::commands::Context;
use crate::error::CliError;
use crate::output::{self, Page, Table};

const SUPER_USERS: &str = "super.users";
const IS_OPEN: &str = "allow.everyone.if.no.acl.found";
/// From the block that RFC 6666 reserves for discarded traffic, so no client has it.
const UNNAMED_ADDRESS: IpAddr = IpAddr::V6(Ipv6Addr::new(0x100, 0, 0, 0, 0, 0, 0, 1));

#[derive(Serialize)]
struct AclCheckReport {
    principal: String,
    allowed: bool,
    decisions: Vec<AclDecision>,
    /// Facts that may change a decision, and that this command does not know.
    caveats: Vec<String>,
}

#[derive(Serialize)]
struct AclDecision {
    operation: &'static str,
    resource: String,
    allowed: bool,
    reason: String,
    acl: Option<AclEntry>,
    /// The flags of the grant that is missing.
    #[serde(skip)]
    grant: Option<String>,
}

pub async fn execute(context: &Context, brokers: &mut BrokerClient, command: AclCheckArgs) -> Result<(), CliError> {
    let wanted = rights::expand(&command.rights, &command.resources)?;
    let (all, mut index, mut caveats) = (acls::list(brokers).await?, AclIndex::default(), Vec::new());
    all.iter().for_each(|acl| index.insert(acl));
    let policy = policy(brokers).await.unwrap_or_else(|| {
        caveats.push(format!("The broker does not reveal {SUPER_USERS} and {IS_OPEN}; their defaults are assumed."));
        AclPolicy::default()
    });
    let is_by_host = |acl: &AclBinding| {
        *acl.host != *"*"
            && applies_to(acl, &command.principal)
            && wanted.iter().any(|(pattern, _)| pattern.overlaps(acl))
    };
    if command.host.is_none() && all.iter().any(is_by_host) {
        caveats.push("Some ACLs apply only to certain addresses; --host ADDRESS includes them.".to_owned());
    }
    let identity = Identity::of_principal(&command.principal);
    let caller = Caller { identity: &identity, address: command.host.unwrap_or(UNNAMED_ADDRESS) };
    let mut decisions = Vec::new();
    for (pattern, operation) in &wanted {
        let single = || CliError::usage(format!("{}: a check takes single names", pattern.text()));
        let resource = pattern.resource().ok_or_else(single)?;
        let operations =
            if *operation == Operation::All { pattern.kind.operations() } else { std::slice::from_ref(operation) };
        decisions.extend(
            operations.iter().map(|one| decision(pattern, *one, policy.decide(&index, caller, *one, resource))),
        );
    }
    let allowed = decisions.iter().all(|decision| decision.allowed);
    let report = AclCheckReport { principal: command.principal, allowed, decisions, caveats };
    output::print_verdict(context.global.output, &report, page)?;
    if allowed { Ok(()) } else { Err(CliError::reported()) }
}

/// Apache Kafka hides both settings.
async fn policy(brokers: &mut BrokerClient) -> Option<AclPolicy> {
    let (_, configs) =
        brokers.own_configs(&[SUPER_USERS, IS_OPEN]).await.ok().filter(|(_, configs)| !configs.is_empty())?;
    let users = configs.get(SUPER_USERS).into_iter().flat_map(|list| list.split(';'));
    Some(AclPolicy {
        super_users: users.map(|user| user.trim().to_owned()).collect(),
        is_open_without_acls: configs.get(IS_OPEN).is_some_and(|value| value.trim().eq_ignore_ascii_case("true")),
    })
}

fn decision(pattern: &ResourcePattern, operation: Operation, verdict: Verdict<'_>) -> AclDecision {
    let (reason, acl) = match verdict {
        Verdict::SuperUser => (format!("the user is in {SUPER_USERS}"), None),
        Verdict::Broker => ("the certificate names a broker".to_owned(), None),
        Verdict::Open => (format!("the resource has no ACL, and {IS_OPEN} is true"), None),
        Verdict::Closed => ("no ACL allows it".to_owned(), None),
        Verdict::Acl(matched) => {
            let acl = AclEntry::of(&matched.binding());
            let from = if acl.host == "*" { String::new() } else { format!(" from {}", acl.host) };
            (format!("{} {} on {} to {}{from}", acl.permission, acl.operation, acl.resource, acl.principal), Some(acl))
        }
    };
    let grant =
        (verdict == Verdict::Closed).then(|| format!("--operation {} {}", rights::word(operation), pattern.flag()));
    AclDecision {
        operation: operation.name(),
        resource: pattern.text(),
        allowed: verdict.is_allowed(),
        reason,
        acl,
        grant,
    }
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
