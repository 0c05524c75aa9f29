//! Arguments of `odradek acl`.

use std::net::IpAddr;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args as ClapArgs, Subcommand, ValueEnum};
use odradek_client::access::rights::{
    AccessInputError, AclRights, ResourcePattern, group, host, principal, stored_principal,
};
use odradek_common::security::{PatternKind, Resource, ResourceKind};

#[derive(Debug, Subcommand)]
pub enum AclCommand {
    /// List all ACLs, or those that apply to a user or to resources.
    #[command(visible_alias = "ls", aliases = ["describe", "show"], after_help = "\
Examples:
  odradek acl list alice                  includes the ACLs for all users
  odradek acl list --topic orders         includes those for its prefixes and for all topics")]
    List(AclListArgs),
    /// Allow a role or individual operations.
    #[command(aliases = ["allow", "add", "create"], after_help = "\
Examples:
  odradek acl grant alice --producer --topic orders
  odradek acl grant bob --consumer --topic 'orders*' --group billing
  odradek acl grant Group:payments --producer --topic 'payments.*'
  odradek acl grant alice --transactional --topic orders --transactional-id 'shop-*'
  odradek acl grant alice --operation create,delete --topic 'test-*' --host 10.0.0.0/8

A final * makes a name a prefix, and * alone means all. READ, WRITE, DELETE and ALTER include DESCRIBE, and ALTER_CONFIGS includes
DESCRIBE_CONFIGS. Unlike kafka-acls, --producer does not allow the creation of topics. Group:NAME stands for the users
whose OAuth token names that group, whereas --group is a consumer group.")]
    Grant(AclChangeArgs),
    /// Deny a role or individual operations, overriding any ACL that allows them. Super users are not affected.
    #[command(after_help = "\
Example:
  odradek acl deny '*' --operation delete --topic 'prod-*'")]
    Deny(AclChangeArgs),
    /// Remove grants or denials. Shows them first.
    #[command(aliases = ["remove", "rm", "delete"], after_help = "\
Examples:
  odradek acl revoke alice                                        shows all her grants
  odradek acl revoke alice --producer --topic orders --execute
  odradek acl revoke '*' --denied --topic 'prod-*' --execute      lifts a denial

Only ACLs with exactly these names are removed. The exit code is 4 if there is none.")]
    Revoke(AclRevokeArgs),
    /// Check whether a user is authorized for an operation, and show the deciding ACL.
    #[command(aliases = ["why", "can", "explain"], after_help = "\
Examples:
  odradek acl check alice --producer --topic orders
  odradek acl check alice --member-of payments --producer --topic payments.orders
  odradek acl check bob --operation delete --group billing --host 10.1.2.3

The cluster stores no members, so only the groups of --member-of count. Without that flag, a check of your own user counts the
groups in your token. The exit code is 0 if everything is allowed, and 1 if not.")]
    Check(AclCheckArgs),
}

#[derive(Debug, ClapArgs)]
pub struct AclListArgs {
    /// A user's name, or a principal such as User:CN=alice or Group:payments.
    #[arg(value_name = "USER", value_parser = stored_principal)]
    pub principal: Option<String>,
    #[command(flatten)]
    pub resources: AclResources,
}

#[derive(Debug, ClapArgs)]
pub struct AclChangeArgs {
    /// A user's name, a principal such as User:CN=alice or Group:payments, or * for all users.
    #[arg(value_name = "USER", value_parser = principal)]
    pub principal: String,
    /// Only from this address, or from a range such as 10.0.0.0/8. Can be repeated.
    #[arg(long, aliases = ["allow-host", "deny-host"], value_name = "ADDRESS", default_value = "*", value_parser = host)]
    pub host: Vec<String>,
    /// Show the ACLs, and who would lose access, without creating them.
    #[arg(long, alias = "validate-only")]
    pub dry_run: bool,
    /// Proceed even if this command's own user loses ALTER on the cluster.
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub rights: AclRights,
    #[command(flatten)]
    pub resources: AclResources,
}

#[derive(Debug, ClapArgs)]
pub struct AclRevokeArgs {
    /// A user's name, a principal such as User:CN=alice or Group:payments, or * for the ACLs that name all users.
    #[arg(value_name = "USER", value_parser = stored_principal)]
    pub principal: String,
    /// Only the ACLs for this address or range. Can be repeated.
    #[arg(long, value_name = "ADDRESS", value_parser = host)]
    pub host: Vec<String>,
    /// Remove denials instead of grants.
    #[arg(long, alias = "deny")]
    pub denied: bool,
    /// Remove the ACLs.
    #[arg(long)]
    pub execute: bool,
    /// Only show them, which is the default.
    #[arg(long, alias = "validate-only", conflicts_with = "execute")]
    pub dry_run: bool,
    /// Proceed even if this command's own user loses ALTER on the cluster.
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub rights: AclRights,
    #[command(flatten)]
    pub resources: AclResources,
}

#[derive(Debug, ClapArgs)]
pub struct AclCheckArgs {
    /// A user's name, a principal such as User:CN=alice, or Group:NAME for a member of that group.
    #[arg(value_name = "USER", value_parser = stored_principal)]
    pub principal: String,
    /// A group that the user's OAuth token names. Repeat the flag for each group; a comma is part of the name.
    #[arg(long, value_name = "NAME", value_parser = group)]
    pub member_of: Vec<String>,
    /// The client's address. Default: one that no ACL names.
    #[arg(long, value_name = "ADDRESS")]
    pub host: Option<IpAddr>,
    #[command(flatten)]
    pub rights: AclRights,
    #[command(flatten)]
    pub resources: AclResources,
}

#[derive(Debug, Default, ClapArgs)]
#[command(next_help_heading = "Resources (each can be repeated)")]
pub struct AclResources {
    /// A topic, a prefix such as 'orders*', or '*'.
    #[arg(long, value_name = "TOPIC", value_parser = NonEmptyStringValueParser::new())]
    pub topic: Vec<String>,
    /// A group, a prefix, or '*'.
    #[arg(long, value_name = "GROUP", value_parser = NonEmptyStringValueParser::new())]
    pub group: Vec<String>,
    /// A transactional id, a prefix, or '*'.
    #[arg(long, value_name = "TRANSACTIONAL-ID", value_parser = NonEmptyStringValueParser::new())]
    pub transactional_id: Vec<String>,
    /// The cluster itself.
    #[arg(long)]
    pub cluster: bool,
    /// A delegation token, by its id.
    #[arg(long, alias = "token", value_name = "TOKEN", value_parser = NonEmptyStringValueParser::new())]
    pub delegation_token: Vec<String>,
    /// A user, as the owner of tokens.
    #[arg(long, value_name = "USER", value_parser = owner)]
    pub user_principal: Vec<String>,
    /// Treat all names as literals, even with a *, or all as prefixes.
    #[arg(long, value_enum, ignore_case = true, value_name = "KIND")]
    pub resource_pattern_type: Option<AclPatternChoice>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum AclPatternChoice {
    Literal,
    Prefixed,
}

impl AclResources {
    pub fn patterns(&self) -> Result<Vec<ResourcePattern>, AccessInputError> {
        let named = [
            (ResourceKind::Topic, &self.topic),
            (ResourceKind::Group, &self.group),
            (ResourceKind::TransactionalId, &self.transactional_id),
            (ResourceKind::DelegationToken, &self.delegation_token),
            (ResourceKind::User, &self.user_principal),
        ];
        let chosen = self.resource_pattern_type.map(|choice| match choice {
            AclPatternChoice::Literal => PatternKind::Literal,
            AclPatternChoice::Prefixed => PatternKind::Prefixed,
        });
        let parsed = named
            .into_iter()
            .flat_map(|(kind, names)| names.iter().map(move |name| ResourcePattern::parse(kind, name, chosen)));
        parsed.chain(self.cluster.then(|| Ok(ResourcePattern::single(Resource::Cluster)))).collect()
    }
}

fn owner(text: &str) -> Result<String, AccessInputError> {
    if text == "*" { Ok(text.to_owned()) } else { principal(text) }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use crate::args::{AclCommand, Args, Command};

    fn expanded(flags: &str) -> String {
        let Command::Acl(AclCommand::Grant(grant)) =
            Args::parse_from(format!("odradek acl grant a {flags}").split(' ')).command
        else {
            panic!("no grant")
        };
        match grant.resources.patterns().and_then(|patterns| grant.rights.expand(&patterns)) {
            Ok(pairs) => pairs.iter().map(|(pattern, operation)| format!("{operation} {};", pattern.text())).collect(),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn roles_become_their_smallest_sets_of_acls() {
        for (flags, expected) in [
            ("--producer --topic a --topic b*", "WRITE topic a;WRITE topic b*;"),
            ("--consumer --topic * --group g", "READ topic *;READ group g;"),
            ("--transactional --topic a --transactional-id t", "WRITE topic a;WRITE transactional-id t;"),
            (
                "--observer --cluster --transactional-id t",
                "DESCRIBE cluster;DESCRIBE_CONFIGS cluster;DESCRIBE transactional-id t;",
            ),
            ("--operation read,alter --group g --cluster", "READ group g;ALTER cluster;"),
            ("--operation all --group g* --resource-pattern-type literal", "ALL group g* (literal);"),
            ("--operation all --group g --resource-pattern-type PREFIXED", "ALL group g*;"),
        ] {
            assert_eq!(expanded(flags), expected, "{flags}");
        }
    }

    #[test]
    fn a_flag_without_an_effect_is_refused() {
        for (flags, words) in [
            ("--topic a", "name a role"),
            ("--observer", "name a resource"),
            ("--consumer --topic a", "needs a --topic and a --group"),
            ("--producer --topic a --group g", "no given operation applies to --group"),
            ("--operation read,write --group g", "WRITE needs one of --topic, --transactional-id"),
            ("--producer --topic *-prod", "a prefix with * at its end"),
            ("--producer --topic a,b", "repeat the flag"),
        ] {
            assert!(expanded(flags).contains(words), "{flags}: {}", expanded(flags));
        }
    }
}
