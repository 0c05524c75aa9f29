//! `kafka-acls --add` and `--list`.
//!
//! `odradek acl grant` cannot stand in for `--add`, because it leaves out the ACLs that others imply. Scripts compare
//! the list with what Kafka would have stored. Calls that Kafka's tool rejects, but that release 0.5.0 accepted, keep
//! the meaning that they had there.

use std::collections::BTreeSet;

use odradek_client::access::rights::{self, AccessInputError};
use odradek_client::error::ClientError;
use odradek_client::kafka::BrokerClient;
use odradek_common::security::{AclBinding, AclPermission, Operation, PatternKind, Resource, ResourceKind};
use odradek_operations::cluster::{acls, kafka_tools};

use super::join;

#[derive(Debug, clap::Args)]
pub struct AclResourceArgs {
    #[arg(long)]
    topic: Vec<String>,
    #[arg(long)]
    group: Vec<String>,
    #[arg(long)]
    transactional_id: Vec<String>,
    #[arg(long)]
    cluster: bool,
    #[arg(long, value_enum, ignore_case = true, default_value = "literal")]
    resource_pattern_type: PatternFilter,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum PatternFilter {
    Literal,
    Prefixed,
}

#[derive(Debug, clap::Args)]
pub struct AddAclsArgs {
    #[command(flatten)]
    resources: AclResourceArgs,
    #[arg(long, value_parser = principal)]
    allow_principal: Vec<String>,
    #[arg(long, value_parser = principal)]
    deny_principal: Vec<String>,
    #[arg(long, default_value = "*")]
    allow_host: Vec<String>,
    #[arg(long, default_value = "*")]
    deny_host: Vec<String>,
    #[arg(long, value_delimiter = ',', value_parser = operation)]
    operation: Vec<Operation>,
    #[arg(long)]
    producer: bool,
    #[arg(long)]
    consumer: bool,
    #[arg(long)]
    idempotent: bool,
}

fn principal(text: &str) -> Result<String, AccessInputError> {
    rights::stored_principal(text.trim())
}

fn operation(text: &str) -> Result<Operation, AccessInputError> {
    rights::operation(text.trim())
}

/// Spells an address so that it matches its client. Any other host is stored as it is, as in Kafka.
fn host(text: &str) -> String {
    rights::host(text.trim()).unwrap_or_else(|_| text.trim().to_owned())
}

type ResourcePattern<'a> = (ResourceKind, &'a str, PatternKind);

const CLUSTER: ResourcePattern<'static> = (ResourceKind::Cluster, Resource::CLUSTER_NAME, PatternKind::Literal);

impl AclResourceArgs {
    fn patterns(&self) -> Vec<ResourcePattern<'_>> {
        let pattern = match self.resource_pattern_type {
            PatternFilter::Literal => PatternKind::Literal,
            PatternFilter::Prefixed => PatternKind::Prefixed,
        };
        let named = [
            (ResourceKind::Topic, &self.topic),
            (ResourceKind::Group, &self.group),
            (ResourceKind::TransactionalId, &self.transactional_id),
        ];
        let named =
            named.into_iter().flat_map(|(kind, names)| names.iter().map(move |name| (kind, name.trim(), pattern)));
        let mut patterns = Vec::from_iter(named);
        // Kafka's tool ignores `--cluster` beside prefixes.
        if self.cluster && (pattern == PatternKind::Literal || patterns.is_empty()) {
            patterns.push(CLUSTER);
        }
        patterns
    }
}

impl AddAclsArgs {
    /// Returns the operations that the flags select for a resource of this kind.
    fn operations(&self, kind: ResourceKind, permission: AclPermission) -> Vec<Operation> {
        use Operation::*;
        use ResourceKind::{Cluster, Group, Topic, TransactionalId};
        let of_roles: [(bool, &[Operation]); 6] = [
            (self.producer && kind == Topic, &[Write, Describe, Create]),
            (self.producer && kind == TransactionalId, &[Write, Describe]),
            (self.idempotent && kind == Cluster, &[IdempotentWrite]),
            (self.consumer && kind == Topic, &[Read, Describe]),
            (self.consumer && kind == Group, &[Read]),
            (!self.producer && !self.consumer && self.operation.is_empty(), &[All]),
        ];
        let of_roles = of_roles.into_iter().filter(|(applies, _)| *applies).flat_map(|(_, operations)| operations);

        // The denial of one role must leave DESCRIBE to the other.
        let of_roles = of_roles.filter(|operation| permission == AclPermission::Allow || **operation != Describe);
        let named = self.operation.iter().filter(|operation| rights::has_operation(kind, **operation));
        of_roles.chain(named).copied().collect()
    }

    /// Returns the first reason, if any, why a part of the call would have no effect.
    fn problem(&self) -> Option<&'static str> {
        let kinds = Vec::from_iter(self.resources.patterns().into_iter().map(|(kind, ..)| kind));
        let has_resource = |operation: &Operation| kinds.iter().any(|kind| rights::has_operation(*kind, *operation));
        let has_operation = |kind: &ResourceKind| !self.operations(*kind, AclPermission::Allow).is_empty();

        let rules = [
            (!self.operation.iter().all(has_resource), "each --operation must apply to one of the resources"),
            (self.idempotent && !self.producer, "--idempotent needs --producer"),
            (self.producer && self.resources.topic.is_empty(), "--producer needs --topic"),
            // With `--producer`, Kafka's tool ignores the resources that a producer does not use.
            (!self.producer && !kinds.iter().all(has_operation), "each resource needs an operation that applies to it"),
        ];
        rules.into_iter().find(|(is_broken, _)| *is_broken).map(|(_, problem)| problem)
    }

    fn bindings(&self) -> BTreeSet<AclBinding> {
        let sides = [
            (AclPermission::Allow, &self.allow_principal, &self.allow_host),
            (AclPermission::Deny, &self.deny_principal, &self.deny_host),
        ];
        let mut entries = Vec::new();
        for (permission, principals, hosts) in sides {
            for principal in principals {
                entries.extend(hosts.iter().map(|text| (permission, principal.as_str(), host(text))));
            }
        }

        let mut bindings = BTreeSet::new();
        let patterns = self.resources.patterns().into_iter().chain(self.idempotent.then_some(CLUSTER));
        for (resource_kind, name, pattern) in patterns {
            for (permission, principal, host) in &entries {
                bindings.extend(self.operations(resource_kind, *permission).into_iter().map(|operation| AclBinding {
                    resource_kind,
                    resource_name: name.into(),
                    pattern,
                    principal: (*principal).into(),
                    host: host.as_str().into(),
                    operation,
                    permission: *permission,
                }));
            }
        }
        bindings
    }
}

pub async fn list(brokers: &mut BrokerClient, args: &AclResourceArgs) -> Result<String, ClientError> {
    let patterns = args.patterns();
    let mut listed = Vec::from_iter(acls::list(brokers).await?);
    listed.retain(|acl| patterns.is_empty() || patterns.contains(&pattern_of(acl)));
    Ok(by_resource(&listed, |pattern| format!("Current ACLs for resource `{pattern}`:\n")))
}

pub async fn add(brokers: &mut BrokerClient, args: &AddAclsArgs) -> Result<String, ClientError> {
    if let Some(problem) = args.problem() {
        return Err(ClientError::failed(problem));
    }
    let wanted = args.bindings();
    if wanted.is_empty() {
        return Err(ClientError::failed("name a principal and a resource"));
    }

    let stored = acls::list(brokers).await?;
    let (existing, new): (Vec<_>, Vec<_>) = wanted.into_iter().partition(|acl| stored.contains(acl));
    if !new.is_empty() {
        kafka_tools::create_acls(brokers, &new).await?;
    }

    let existing = existing
        .iter()
        .map(|acl| format!("Acl (pattern={}, entry={}) already exists.\n", pattern_text(acl), entry_text(acl)));
    Ok(join(existing, "") + &by_resource(&new, |pattern| format!("Adding ACLs for resource `{pattern}`: \n ")))
}

/// Formats sorted ACLs as one paragraph for each resource pattern.
fn by_resource(acls: &[AclBinding], heading: impl Fn(String) -> String) -> String {
    let paragraphs = acls.chunk_by(|one, next| pattern_of(one) == pattern_of(next)).map(|acls| {
        let entries = acls.iter().map(|acl| format!("\t{}\n", entry_text(acl)));
        format!("{}{}\n", heading(pattern_text(&acls[0])), join(entries, ""))
    });
    paragraphs.collect()
}

fn pattern_of(acl: &AclBinding) -> ResourcePattern<'_> {
    (acl.resource_kind, &acl.resource_name, acl.pattern)
}

fn pattern_text(acl: &AclBinding) -> String {
    let (kind, name, pattern) = pattern_of(acl);
    format!("ResourcePattern(resourceType={kind}, name={name}, patternType={pattern})")
}

fn entry_text(AclBinding { principal, host, operation, permission, .. }: &AclBinding) -> String {
    format!("(principal={principal}, host={host}, operation={operation}, permissionType={permission})")
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command, FromArgMatches};

    use super::*;

    /// Returns the ACLs that a call adds, sorted, or `None` if it is refused.
    fn added(call: &str) -> Option<Vec<String>> {
        let command = AddAclsArgs::augment_args(Command::new("add-acls").no_binary_name(true));
        let args = AddAclsArgs::from_arg_matches(&command.try_get_matches_from(call.split(' ')).ok()?).ok()?;
        let mut acls = Vec::from_iter(args.bindings().iter().map(|acl| {
            format!("{} {} {} {} {}", acl.permission, acl.principal, acl.operation, acl.resource_name, acl.host)
        }));
        acls.sort();
        args.problem().is_none().then_some(acls)
    }

    #[test]
    fn calls_that_only_earlier_releases_accepted_keep_their_meaning() {
        for (call, expected) in [
            ("--allow-principal a --topic t", "ALLOW User:a ALL t *"),
            ("--allow-principal * --topic t", "ALLOW User:* ALL t *"),
            ("--deny-principal user:a --topic t", "DENY User:a ALL t *"),
            ("--deny-principal group:a --topic t --deny-host ::1", "DENY Group:a ALL t 0:0:0:0:0:0:0:1"),
            ("--allow-principal a --topic t --operation ALTER_CONFIGS", "ALLOW User:a ALTER_CONFIGS t *"),
            (
                "--allow-principal a --topic t --group g --operation Read,Write",
                "ALLOW User:a READ g *; ALLOW User:a READ t *; ALLOW User:a WRITE t *",
            ),
            ("--allow-principal a --topic t --consumer", "ALLOW User:a DESCRIBE t *; ALLOW User:a READ t *"),
            ("--allow-principal a --group g --consumer", "ALLOW User:a READ g *"),
            (
                "--deny-principal a --topic t --producer --operation Delete",
                "DENY User:a CREATE t *; DENY User:a DELETE t *; DENY User:a WRITE t *",
            ),
            ("--allow-principal a --cluster --resource-pattern-type prefixed", "ALLOW User:a ALL kafka-cluster *"),
        ] {
            assert_eq!(added(call).map(|acls| acls.join("; ")).as_deref(), Some(expected), "{call}");
        }
    }

    #[test]
    fn a_call_with_a_useless_part_is_refused() {
        for rest in [
            "--topic t --group g --operation Write",
            "--group g --operation Read,Write",
            "--topic t --group g --consumer --cluster",
            "--transactional-id i --producer",
            "--topic t --idempotent",
        ] {
            assert_eq!(added(&format!("--allow-principal User:a {rest}")), None, "{rest}");
        }
    }
}
