//! `kafka-acls --add` and `--list`.
//!
//! `odradek acl grant` cannot stand in for `--add`, because it leaves out the ACLs that others imply. Scripts compare
//! the list with what Kafka would have stored.

use std::collections::BTreeSet;

use odradek_client::error::ClientError;
use odradek_client::kafka::BrokerClient;
use odradek_common::security::{AclBinding, AclPermission, Operation, PatternKind, Resource, ResourceKind};
use odradek_operations::cluster::{acls, kafka_tools};

use super::join;

#[derive(Debug, clap::Args)]
struct AclResourceArgs {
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
pub struct AclsArgs {
    #[arg(long, required_unless_present = "list")]
    add: bool,
    #[arg(long, conflicts_with_all = ONLY_TO_ADD)]
    list: bool,
    #[arg(long)]
    force: bool,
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
    #[arg(long, value_parser = operation)]
    operation: Vec<Operation>,
    #[arg(long)]
    producer: bool,
    #[arg(long)]
    consumer: bool,
    #[arg(long)]
    idempotent: bool,
}

const ONLY_TO_ADD: [&str; 9] = [
    "add",
    "allow_principal",
    "deny_principal",
    "allow_host",
    "deny_host",
    "operation",
    "producer",
    "consumer",
    "idempotent",
];

fn principal(text: &str) -> Result<String, &'static str> {
    if text.contains(':') { Ok(text.trim().to_owned()) } else { Err("it takes a type and a name, such as User:alice") }
}

/// Parses an operation such as `DescribeConfigs`, in any case.
fn operation(text: &str) -> Result<Operation, &'static str> {
    let found = Operation::ALL.iter().find(|known| known.name().replace('_', "").eq_ignore_ascii_case(text.trim()));
    found.copied().ok_or("it takes an operation such as Read, Write or DescribeConfigs")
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
        named.chain((self.cluster && pattern == PatternKind::Literal).then_some(CLUSTER)).collect()
    }
}

impl AclsArgs {
    /// Returns the operations that the flags select for a resource of this kind.
    fn operations(&self, kind: ResourceKind) -> Vec<Operation> {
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
        of_roles.chain(&self.operation).copied().collect()
    }

    /// Returns the first violation of `kafka-acls`' rules for combining operations, roles and resources, if any.
    fn problem(&self) -> Option<&'static str> {
        let AclResourceArgs { topic, group, transactional_id, cluster, .. } = &self.resources;
        let has_role = self.producer || self.consumer;
        let only_consumes = self.consumer && !self.producer;
        let applies = |operation: &Operation, kind: ResourceKind| {
            *operation == Operation::All || kind.operations().contains(operation)
        };
        let suits_all = |operation| self.resources.patterns().iter().all(|(kind, ..)| applies(operation, *kind));

        let rules = [
            (!self.operation.iter().all(suits_all), "each --operation must apply to all of the resources"),
            (self.idempotent && !self.producer, "--idempotent needs --producer"),
            (has_role && topic.is_empty(), "--producer and --consumer need --topic"),
            (self.consumer && group.is_empty(), "--consumer needs --group"),
            (
                has_role && !(self.operation.is_empty() && self.deny_principal.is_empty()),
                "--producer and --consumer cannot be used with --operation or --deny-principal",
            ),
            (
                only_consumes && (*cluster || !transactional_id.is_empty()),
                "--consumer cannot be used with --cluster or --transactional-id",
            ),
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
                entries.extend(hosts.iter().map(|host| (permission, principal.as_str(), host.trim())));
            }
        }

        let mut bindings = BTreeSet::new();
        let patterns = self.resources.patterns().into_iter().chain(self.idempotent.then_some(CLUSTER));
        for (resource_kind, name, pattern) in patterns {
            for operation in self.operations(resource_kind) {
                bindings.extend(entries.iter().map(|(permission, principal, host)| AclBinding {
                    resource_kind,
                    resource_name: name.into(),
                    pattern,
                    principal: (*principal).into(),
                    host: (*host).into(),
                    operation,
                    permission: *permission,
                }));
            }
        }
        bindings
    }
}

pub async fn run(brokers: &mut BrokerClient, args: &AclsArgs) -> Result<String, ClientError> {
    if args.add { add(brokers, args).await } else { list(brokers, &args.resources).await }
}

async fn list(brokers: &mut BrokerClient, args: &AclResourceArgs) -> Result<String, ClientError> {
    let patterns = args.patterns();
    let mut listed = Vec::from_iter(acls::list(brokers).await?);
    listed.retain(|acl| patterns.is_empty() || patterns.contains(&pattern_of(acl)));
    Ok(by_resource(&listed, |pattern| format!("Current ACLs for resource `{pattern}`:\n")))
}

async fn add(brokers: &mut BrokerClient, args: &AclsArgs) -> Result<String, ClientError> {
    if let Some(problem) = args.problem() {
        return Err(ClientError::failed(problem));
    }
    let wanted = args.bindings();
    if wanted.is_empty() {
        return Err(ClientError::failed("name a principal and a resource"));
    }

    let stored = acls::list(brokers).await?;
    let (existing, new): (Vec<_>, Vec<_>) = wanted.into_iter().partition(|acl| stored.contains(acl));
    // A grant can lock the caller out too, but that is how setup scripts close a cluster that starts without ACLs.
    if !args.force && !args.deny_principal.is_empty() {
        acls::check_lockout(brokers, &new).await?;
    }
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
