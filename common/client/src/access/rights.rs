//! Converts the roles, operations and names that a user writes into ACL operations and resource patterns, and back into
//! command-line flags.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use odradek_common::security::{AclBinding, AclPermission, Operation, PatternKind, Resource, ResourceKind, group_name};
use odradek_metadata::acls::{InvalidRange, check_range, host_text};

use crate::error::ClientError;
use crate::text::{ValueError, quote};

/// The permission for one operation on the resources that match a pattern.
pub type AccessRight = (ResourcePattern, Operation);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ResourcePattern {
    pub kind: ResourceKind,
    pub name: String,
    pub pattern: PatternKind,
}

/// Input that would create an ACL or quota without the intended effect. The messages refer to command-line flags.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AccessInputError {
    #[error("it takes a user's name")]
    NoPrincipal,
    #[error("it takes a group's name, as in Group:payments")]
    NoGroup,
    #[error("the name of a group has no wildcard; name each group, or use * for all users")]
    GroupWildcard,
    #[error("it takes {}", words(Operation::ALL))]
    UnknownOperation,
    #[error("it takes an address, a range such as 10.0.0.0/8, or *; ACLs do not match names")]
    HostName,
    #[error(transparent)]
    Range(#[from] InvalidRange),
    #[error(
        "--{} {text}: an ACL has one name, or a prefix with * at its end; repeat the flag for more, or add \
         --resource-pattern-type literal if this is the name",
        flag(*kind)
    )]
    Wildcard { kind: ResourceKind, text: String },
    #[error("name a role (--producer, --consumer, --transactional, --observer) or an --operation")]
    NoRight,
    #[error("--producer needs a --topic")]
    ProducerWithoutTopic,
    #[error("--consumer needs a --topic and a --group; for one of them alone, use --operation read")]
    IncompleteConsumer,
    #[error("--transactional needs a --transactional-id")]
    TransactionalWithoutId,
    #[error("name a resource: --topic, --group, --transactional-id or --cluster")]
    NoResource,
    #[error("{} needs one of {}", .0, flags_with(*.0))]
    UselessOperation(Operation),
    #[error("no given operation applies to --{}, which has {}", flag(*.0), words(.0.operations()))]
    UselessResource(ResourceKind),
    #[error(transparent)]
    Value(#[from] ValueError),
    #[error("a limit is a number above 0; `odradek quota remove` lifts one")]
    Limit,
    #[error("a quota has one exact name; --default-{0} limits each {0} without a quota of its own")]
    QuotaWildcard(&'static str),
    #[error("quotas apply to users, not to groups; set one for each user, or use --default-user")]
    QuotaOfGroup,
    #[error("--{0} takes a name")]
    NoQuotaName(&'static str),
}

impl From<AccessInputError> for ClientError {
    fn from(error: AccessInputError) -> Self {
        Self::usage(error.to_string())
    }
}

impl ResourcePattern {
    pub fn of(acl: &AclBinding) -> Self {
        Self { kind: acl.resource_kind, name: acl.resource_name.to_string(), pattern: acl.pattern }
    }

    pub fn single(resource: Resource<'_>) -> Self {
        Self { kind: resource.kind(), name: resource.name().to_owned(), pattern: PatternKind::Literal }
    }

    /// Parses a resource name. Unless a pattern type is `chosen` explicitly, a trailing `*` makes the name a prefix.
    pub fn parse(kind: ResourceKind, text: &str, chosen: Option<PatternKind>) -> Result<Self, AccessInputError> {
        let (name, pattern) = match (chosen, text.strip_suffix('*').filter(|prefix| !prefix.is_empty())) {
            (None, Some(prefix)) => (prefix, PatternKind::Prefixed),
            (chosen, _) => (text, chosen.unwrap_or(PatternKind::Literal)),
        };
        // Reject lists and other wildcards. The ACL would match only that literal text, which is dangerous for a DENY.
        let is_list = kind == ResourceKind::Topic && name.contains(',');
        if chosen.is_none() && (is_list || text != "*" && name.contains(['*', '?'])) {
            return Err(AccessInputError::Wildcard { kind, text: text.to_owned() });
        }
        Ok(Self { kind, name: name.to_owned(), pattern })
    }

    pub fn is_of(&self, acl: &AclBinding) -> bool {
        acl.resource_kind == self.kind && acl.pattern == self.pattern && *acl.resource_name == self.name
    }

    /// Whether an ACL applies to any resource of this pattern.
    pub fn overlaps(&self, acl: &AclBinding) -> bool {
        acl.resource_kind == self.kind
            && (covers(acl.pattern, &acl.resource_name, &self.name)
                || covers(self.pattern, &self.name, &acl.resource_name))
    }

    /// Returns the single resource that this pattern names, or `None` for a prefix or `*`.
    pub fn resource(&self) -> Option<Resource<'_>> {
        (self.pattern == PatternKind::Literal && self.name != "*").then(|| resource(self.kind, &self.name))
    }

    /// Formats the pattern for messages, as in `topic orders*`.
    pub fn text(&self) -> String {
        match (self.kind, self.pattern) {
            (ResourceKind::Cluster, PatternKind::Literal) => "cluster".to_owned(),
            (kind, PatternKind::Prefixed) => format!("{} {}*", flag(kind), self.name),
            (kind, _) if self.name.ends_with('*') && self.name != "*" => {
                format!("{} {} (literal)", flag(kind), self.name)
            }
            (kind, _) => format!("{} {}", flag(kind), self.name),
        }
    }

    /// Returns the `odradek acl` arguments that select this pattern, such as `--topic` and `orders*`. Any cluster
    /// pattern becomes `--cluster`.
    pub fn flag_words(&self) -> Vec<String> {
        let flag = format!("--{}", flag(self.kind));
        if self.kind == ResourceKind::Cluster {
            return vec![flag];
        }
        let short = if self.pattern == PatternKind::Prefixed { format!("{}*", self.name) } else { self.name.clone() };
        let is_short = Self::parse(self.kind, &short, None).as_ref() == Ok(self);
        let name = if is_short { short } else { self.name.clone() };
        let mut words = if name.starts_with('-') { vec![format!("{flag}={name}")] } else { vec![flag, name] };
        if !is_short {
            words.extend(["--resource-pattern-type".to_owned(), self.pattern.name().to_lowercase()]);
        }
        words
    }
}

/// Returns true if the resource pattern of type `pattern` and name `outer` matches the name `inner`.
pub(super) fn covers(pattern: PatternKind, outer: &str, inner: &str) -> bool {
    match pattern {
        PatternKind::Literal => outer == inner || outer == "*",
        PatternKind::Prefixed => inner.starts_with(outer),
    }
}

pub(super) fn resource(kind: ResourceKind, name: &str) -> Resource<'_> {
    match kind {
        ResourceKind::Cluster => Resource::Cluster,
        ResourceKind::Topic => Resource::Topic(name),
        ResourceKind::Group => Resource::Group(name),
        ResourceKind::TransactionalId => Resource::TransactionalId(name),
        ResourceKind::DelegationToken => Resource::DelegationToken(name),
        ResourceKind::User => Resource::User(name),
    }
}

#[derive(Debug, Default, PartialEq, clap::Args)]
#[command(next_help_heading = "Roles and operations")]
pub struct AclRights {
    /// WRITE on the topics, which includes idempotence.
    #[arg(long)]
    pub producer: bool,
    /// READ on the topics and the groups, which may be share groups.
    #[arg(long)]
    pub consumer: bool,
    /// WRITE on the transactional ids and the topics.
    #[arg(long)]
    pub transactional: bool,
    /// DESCRIBE and DESCRIBE_CONFIGS on the resources: read-only access without access to records.
    #[arg(long)]
    pub observer: bool,
    /// Single operations, as read, describe-configs or all. Each applies to the resources that have it.
    #[arg(long, value_name = "OPERATION,...", value_delimiter = ',', value_parser = operation)]
    pub operation: Vec<Operation>,
}

impl AclRights {
    /// Returns the operations that these roles and operations grant on a resource type.
    pub fn operations(&self, kind: ResourceKind) -> impl Iterator<Item = Operation> {
        use ResourceKind::{Group, Topic, TransactionalId};
        let of_roles = [
            (self.producer && kind == Topic, Operation::Write),
            (self.consumer && matches!(kind, Topic | Group), Operation::Read),
            (self.transactional && matches!(kind, Topic | TransactionalId), Operation::Write),
            (self.observer, Operation::Describe),
            (self.observer, Operation::DescribeConfigs),
        ];
        let of_roles = of_roles.into_iter().filter_map(|(is_given, operation)| is_given.then_some(operation));
        of_roles.chain(self.operation.iter().copied()).filter(move |operation| has_operation(kind, *operation))
    }

    /// Expands the rights to each combination of resource and operation. Fails if any part would have no effect.
    pub fn expand(&self, patterns: &[ResourcePattern]) -> Result<BTreeSet<AccessRight>, AccessInputError> {
        use AccessInputError::*;
        let lacks = |kind| patterns.iter().all(|pattern| pattern.kind != kind);
        let problems = [
            (*self == Self::default(), NoRight),
            (self.producer && lacks(ResourceKind::Topic), ProducerWithoutTopic),
            (self.consumer && (lacks(ResourceKind::Topic) || lacks(ResourceKind::Group)), IncompleteConsumer),
            (self.transactional && lacks(ResourceKind::TransactionalId), TransactionalWithoutId),
            (patterns.is_empty(), NoResource),
        ];
        if let Some((_, problem)) = problems.into_iter().find(|(applies, _)| *applies) {
            return Err(problem);
        }

        let is_useless = |one: &&Operation| !patterns.iter().any(|pattern| has_operation(pattern.kind, **one));
        if let Some(operation) = self.operation.iter().find(is_useless) {
            return Err(UselessOperation(*operation));
        }
        if let Some(pattern) = patterns.iter().find(|pattern| self.operations(pattern.kind).next().is_none()) {
            return Err(UselessResource(pattern.kind));
        }

        let rights =
            patterns.iter().flat_map(|pattern| self.operations(pattern.kind).map(|one| (pattern.clone(), one)));
        Ok(rights.collect())
    }
}

/// Returns the ACLs that allow or deny these rights to a principal, one for each right and host.
pub fn bindings(
    rights: &BTreeSet<AccessRight>,
    principal: &str,
    hosts: &[String],
    permission: AclPermission,
) -> BTreeSet<AclBinding> {
    // The ACLs share their texts, because there is one for every combination.
    let principal = Arc::<str>::from(principal);
    let hosts = Vec::from_iter(hosts.iter().map(|host| Arc::<str>::from(host.as_str())));
    let mut acls = BTreeSet::new();
    for (pattern, operation) in rights {
        let name = Arc::<str>::from(pattern.name.as_str());
        acls.extend(hosts.iter().map(|host| AclBinding {
            resource_kind: pattern.kind,
            resource_name: name.clone(),
            pattern: pattern.pattern,
            principal: principal.clone(),
            host: host.clone(),
            operation: *operation,
            permission,
        }));
    }
    acls
}

/// Returns the `odradek acl grant` arguments for exactly these rights, as one list per command. Resources with
/// different operations need separate commands.
pub fn flag_words<'a>(rights: impl IntoIterator<Item = &'a AccessRight>) -> Vec<Vec<String>> {
    let mut by_pattern = BTreeMap::<&ResourcePattern, BTreeSet<Operation>>::new();
    for (pattern, operation) in rights {
        by_pattern.entry(pattern).or_default().insert(*operation);
    }
    let mut commands = BTreeMap::<_, Vec<String>>::new();
    for (pattern, operations) in by_pattern {
        let words = pattern.flag_words();
        // A pattern that needs `--resource-pattern-type` gets its own command, because that flag would apply to the
        // other resources too.
        let alone = (words.len() > 2).then_some(pattern);
        let operations = Vec::from_iter(operations.into_iter().map(word)).join(",");
        let start = || vec!["--operation".to_owned(), operations.clone()];
        commands.entry((operations.clone(), alone)).or_insert_with(start).extend(words);
    }
    commands.into_values().collect()
}

/// Like [`flag_words`], but returns each command's arguments as one shell-quoted line.
pub fn grant_flags<'a>(rights: impl IntoIterator<Item = &'a AccessRight>) -> Vec<String> {
    let line = |words: Vec<String>| Vec::from_iter(words.iter().map(|word| quote(word))).join(" ");
    flag_words(rights).into_iter().map(line).collect()
}

/// Shortens a principal for use as an argument of `odradek acl`, by dropping `User:` where that is unambiguous.
pub fn short_principal(principal: &str) -> &str {
    principal.strip_prefix("User:").filter(|name| !name.contains(':') && !name.starts_with('-')).unwrap_or(principal)
}

pub fn has_operation(kind: ResourceKind, operation: Operation) -> bool {
    operation == Operation::All || kind.operations().contains(&operation)
}

fn flag(kind: ResourceKind) -> &'static str {
    match kind {
        ResourceKind::Topic => "topic",
        ResourceKind::Group => "group",
        ResourceKind::Cluster => "cluster",
        ResourceKind::TransactionalId => "transactional-id",
        ResourceKind::DelegationToken => "delegation-token",
        ResourceKind::User => "user-principal",
    }
}

fn flags_with(operation: Operation) -> String {
    let kinds = ResourceKind::ALL.iter().filter(|kind| has_operation(**kind, operation));
    Vec::from_iter(kinds.map(|kind| format!("--{}", flag(*kind)))).join(", ")
}

/// Returns an operation's name as `--operation` accepts it.
pub fn word(operation: Operation) -> String {
    operation.name().to_lowercase().replace('_', "-")
}

fn words(operations: &[Operation]) -> String {
    Vec::from_iter(operations.iter().copied().map(word)).join(", ")
}

/// Parses the principal of a new ACL. A group name that ends in `*` is rejected, because it would be matched literally,
/// which is dangerous for a DENY.
pub fn principal(text: &str) -> Result<String, AccessInputError> {
    let principal = stored_principal(text)?;
    let has_wildcard = group_name(&principal).is_some_and(|name| name.ends_with('*'));
    if has_wildcard { Err(AccessInputError::GroupWildcard) } else { Ok(principal) }
}

/// Parses the name of a user group, which may have the prefix `Group:`.
pub fn group(text: &str) -> Result<String, AccessInputError> {
    let name = group_name(text).unwrap_or(text);
    if name.is_empty() { Err(AccessInputError::NoGroup) } else { Ok(name.to_owned()) }
}

/// Normalises a principal to `Type:name`. A name without a type is a user. Types other than `User` and `Group` must be
/// capitalised, so that `system:serviceaccount:a` stays a user name.
pub fn stored_principal(text: &str) -> Result<String, AccessInputError> {
    let is_type = |word: &str| word.starts_with(char::is_uppercase) && word.chars().all(char::is_alphabetic);
    let (kind, name) = match text.split_once(':') {
        Some((kind, name)) if kind.eq_ignore_ascii_case("user") => ("User", name),
        Some((kind, "")) if kind.eq_ignore_ascii_case("group") => return Err(AccessInputError::NoGroup),
        Some((kind, name)) if kind.eq_ignore_ascii_case("group") => ("Group", name),
        Some((kind, name)) if is_type(kind) => (kind, name),
        _ => ("User", text),
    };
    if name.is_empty() { Err(AccessInputError::NoPrincipal) } else { Ok(format!("{kind}:{name}")) }
}

/// Returns true if an authenticated client can have this principal. Other types, such as `Role`, need a custom
/// authorizer on Apache Kafka.
pub fn can_match(principal: &str) -> bool {
    principal.starts_with("User:") || group_name(principal).is_some()
}

pub fn operation(text: &str) -> Result<Operation, AccessInputError> {
    let letters = |name: &str| name.replace(['-', '_'], "").to_ascii_lowercase();
    let known = Operation::ALL.iter().copied().find(|known| letters(known.name()) == letters(text));
    known.ok_or(AccessInputError::UnknownOperation)
}

/// Validates and normalises the host of an ACL. An address gets Java's spelling, the only one that matches in Apache
/// Kafka. A host name would never match.
pub fn host(text: &str) -> Result<String, AccessInputError> {
    match text.parse() {
        Ok(address) => Ok(host_text(address)),
        Err(_) if text == "*" => Ok(text.to_owned()),
        Err(_) if text.contains('/') => Ok(check_range(text).map(|()| text.to_owned())?),
        Err(_) => Err(AccessInputError::HostName),
    }
}
