//! `odradek acl` lists, creates and deletes ACLs. The `check` module explains authorization decisions.

mod check;

use std::collections::BTreeSet;

use odradek_client::access::rights::{self, AclRights, ResourcePattern};
use odradek_client::access::selection::{AclSelection, applies_to};
use odradek_client::access::{decision, messages};
use odradek_client::error::{ClientError, ErrorKind};
use odradek_common::security::{AclBinding, AclPermission, Operation, Resource};
use odradek_metadata::acls::is_same_host;
use odradek_operations::cluster::{BrokerClient, acls, users};
use odradek_proto::admin::{AccessLoss, AlterAclsResponse};
use odradek_terminal::denials::word_for;
use odradek_terminal::output::{self, OutputFormat, Page, Table, counted};
use serde::Serialize;

use super::Context;
use crate::args::{AclChangeArgs, AclCommand, AclListArgs, AclRevokeArgs};

/// The maximum number of lost permissions that a preview prints in text output.
const LOSSES_SHOWN: usize = 20;

#[derive(Serialize)]
struct AclsReport {
    acls: Vec<AclEntry>,
}

#[derive(Serialize)]
struct AclChangeReport {
    executed: bool,
    acls: Vec<AclEntry>,
    /// For a revocation: the ACLs that remain, and still allow (or deny) operations to this principal on the same
    /// resources.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    remaining: Vec<AclEntry>,
    /// The operations that are allowed before the change and denied after it.
    losses: Vec<LossEntry>,
    more_losses: bool,
    /// The operations that become allowed for all users, or because a denial is removed.
    gains: Vec<LossEntry>,
    more_gains: bool,
    /// True if the change takes ALTER on the cluster away from the user who runs this command.
    locks_out_caller: bool,
    #[serde(skip)]
    yields_to_cluster: bool,
}

#[derive(Serialize)]
struct LossEntry {
    principal: String,
    /// A group, if only those who also belong to it are affected.
    #[serde(skip_serializing_if = "String::is_empty")]
    member_of: String,
    operations: Vec<String>,
    resource: String,
    host: String,
}

impl AclChangeReport {
    fn new(executed: bool, acls: &BTreeSet<AclBinding>, outcome: AlterAclsResponse) -> Self {
        let entry = |loss: AccessLoss| LossEntry {
            resource: messages::lost_pattern(&loss).map(|pattern| pattern.text()).unwrap_or_default(),
            principal: loss.principal,
            member_of: loss.member_of,
            operations: loss.operations,
            host: loss.host,
        };
        let yields_to_cluster = decision::yields_to_cluster(&outcome);
        let gains = outcome.gains.unwrap_or_default();
        Self {
            executed,
            acls: AclEntry::sorted(acls),
            remaining: Vec::new(),
            losses: outcome.losses.into_iter().map(entry).collect(),
            more_losses: outcome.more_losses,
            gains: gains.gains.into_iter().map(entry).collect(),
            more_gains: gains.more,
            locks_out_caller: outcome.locks_out_caller,
            yields_to_cluster,
        }
    }

    /// Renders the table of ACLs. A preview in text output also lists the permissions that would be lost and gained.
    fn page(&self, format: OutputFormat) -> Page {
        let page = Page::from(table(&self.acls));
        if self.executed || format != OutputFormat::Text {
            return page;
        }
        let own = "This command's user would lose ALTER on the cluster, so the change needs --force.";
        let page = with_effects(page, &["PRINCIPAL", "LOSES", "RESOURCE", "HOST"], &self.losses, self.more_losses);
        let stays = "A user with CREATE or DELETE on the cluster can still create or delete these topics.";
        self.with_gains(page)
            .lines(self.yields_to_cluster.then(|| stays.to_owned()))
            .lines(self.locks_out_caller.then(|| own.to_owned()))
    }

    fn with_gains(&self, page: Page) -> Page {
        with_effects(page, &["PRINCIPAL", "GAINS", "RESOURCE", "HOST"], &self.gains, self.more_gains)
    }
}

fn with_effects(page: Page, header: &'static [&'static str; 4], effects: &[LossEntry], has_more: bool) -> Page {
    if effects.is_empty() {
        return page;
    }
    let row = |one: &LossEntry| {
        let member = if one.member_of.is_empty() { String::new() } else { format!(", if in {}", one.member_of) };
        [format!("{}{member}", one.principal), one.operations.join(","), one.resource.clone(), one.host.clone()]
    };
    page.line("")
        .table(Table::new(header, effects.iter().take(LOSSES_SHOWN).map(row)))
        .lines((has_more || effects.len() > LOSSES_SHOWN).then(|| "There are more (--output json).".to_owned()))
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct AclEntry {
    principal: String,
    resource_type: &'static str,
    resource_name: String,
    pattern_type: &'static str,
    operation: &'static str,
    permission: &'static str,
    host: String,
    #[serde(skip)]
    resource: String,
}

impl AclEntry {
    fn of(acl: &AclBinding) -> Self {
        Self {
            principal: acl.principal.to_string(),
            resource_type: acl.resource_kind.name(),
            resource_name: acl.resource_name.to_string(),
            pattern_type: acl.pattern.name(),
            operation: acl.operation.name(),
            permission: acl.permission.name(),
            host: acl.host.to_string(),
            resource: ResourcePattern::of(acl).text(),
        }
    }

    pub fn sorted<'a>(acls: impl IntoIterator<Item = &'a AclBinding>) -> Vec<Self> {
        let mut entries: Vec<_> = acls.into_iter().map(Self::of).collect();
        entries.sort();
        entries
    }
}

pub fn table(acls: &[AclEntry]) -> Table {
    let row =
        |one: &AclEntry| [&one.principal, one.permission, one.operation, &one.resource, &one.host].map(str::to_owned);
    Table::new(&["PRINCIPAL", "PERMISSION", "OPERATION", "RESOURCE", "HOST"], acls.iter().map(row))
}

pub async fn execute(context: &Context, command: AclCommand) -> Result<(), ClientError> {
    let brokers = &mut context.brokers().await?;
    match command {
        AclCommand::List(command) => list(context, brokers, command).await,
        AclCommand::Grant(command) => create(context, brokers, command, AclPermission::Allow).await,
        AclCommand::Deny(command) => create(context, brokers, command, AclPermission::Deny).await,
        AclCommand::Revoke(command) => revoke(context, brokers, command).await,
        AclCommand::Check(command) => check::execute(context, brokers, command).await,
    }
}

async fn list(context: &Context, brokers: &mut BrokerClient, command: AclListArgs) -> Result<(), ClientError> {
    let patterns = command.resources.patterns()?;
    let principal = command.principal.as_deref().unwrap_or_default();
    let selection = AclSelection { principal, patterns: &patterns, ..Default::default() };
    let all = acls::list(brokers).await?;
    let chosen = all.iter().filter(|acl| selection.matches(acl));
    let if_empty = if all.is_empty() { "there are no ACLs; `odradek acl grant` makes one" } else { "no ACL applies" };
    output::print(context.output, &AclsReport { acls: AclEntry::sorted(chosen) }, |report| {
        table(&report.acls).if_empty(if_empty)
    })
}

/// Adds and removes ACLs, or previews the change.
///
/// A change that takes ALTER on the cluster away from the caller needs `--force`. A preview shows the lockout instead.
async fn alter(
    context: &Context,
    add: &BTreeSet<AclBinding>,
    remove: &BTreeSet<AclBinding>,
    force: bool,
    is_preview: bool,
) -> Result<AlterAclsResponse, ClientError> {
    let outcome = acls::alter(context, add, remove, force || is_preview, is_preview).await?.outcome;
    acls::mirror_warnings(&outcome).for_each(|warning| output::note(&format!("warning: {warning}")));
    Ok(outcome)
}

async fn create(
    context: &Context,
    brokers: &mut BrokerClient,
    command: AclChangeArgs,
    permission: AclPermission,
) -> Result<(), ClientError> {
    let wanted = command.rights.expand(&command.resources.patterns()?)?;
    let acls = rights::bindings(&wanted, &command.principal, &command.host, permission);
    let outcome = alter(context, &acls, &BTreeSet::new(), command.force, command.dry_run).await?;

    if !rights::can_match(&command.principal) {
        let principal = &command.principal;
        output::note(&format!(
            "warning: every authenticated principal has the type User or Group, so {principal} applies to nobody"
        ));
    }
    if let Some(warning) = acls::dormant_groups_warning(brokers, &acls).await {
        output::note(&format!("warning: {warning}"));
    }
    if let Some(near) = users::near(brokers, &command.principal).await {
        let name = command.principal.trim_start_matches("User:");
        output::note(&format!("warning: there is no user {name} with a password; did you mean {}?", near.join(", ")));
    }

    // That an ACL takes access from those whom it does not deny is unexpected, so it is reported without a preview too.
    let is_denied = |loss: &AccessLoss| {
        permission == AclPermission::Deny && (loss.principal != "User:*" || command.principal == "User:*")
    };
    if !command.dry_run && !outcome.losses.iter().all(is_denied) {
        output::note(
            "warning: other users have lost access, because allow.everyone.if.no.acl.found applies only to resources \
             without ACLs; grant it to them, or revoke this ACL",
        );
    }

    output::print(context.output, &AclChangeReport::new(!command.dry_run, &acls, outcome), |report| {
        report
            .page(context.output)
            .lines(command.dry_run.then(|| "Nothing is changed. Repeat without --dry-run.".to_owned()))
    })
}

async fn revoke(context: &Context, brokers: &mut BrokerClient, command: AclRevokeArgs) -> Result<(), ClientError> {
    let AclRevokeArgs { principal, host, rights: given, .. } = &command;
    let patterns = command.resources.patterns()?;
    let is_any_right = *given == AclRights::default();
    let permission = if command.denied { AclPermission::Deny } else { AclPermission::Allow };
    let needed = [(ResourcePattern::single(Resource::Cluster), Operation::Alter)];

    let all = acls::list(brokers).await.map_err(|error| error.for_lack_of(needed))?;
    let all = all.into_iter().filter(|acl| acl.permission == permission);
    let (chosen, others): (BTreeSet<_>, BTreeSet<_>) = all.partition(|acl| {
        *acl.principal == **principal
            && (patterns.is_empty() || patterns.iter().any(|pattern| pattern.is_of(acl)))
            && (is_any_right || given.operations(acl.resource_kind).any(|one| one == acl.operation))
            && (host.is_empty() || host.iter().any(|host| is_same_host(host, &acl.host)))
    });
    if chosen.is_empty() {
        let noun = if command.denied { "denial" } else { "grant" };
        let list = format!("odradek acl list {}", word_for(principal));
        return Err(ClientError::new(
            ErrorKind::NotFound,
            format!("{principal} has no such {noun}; `{list}` shows all that apply"),
        ));
    }

    let outcome = alter(context, &BTreeSet::new(), &chosen, command.force, !command.execute).await?;
    let mut revoked: Vec<_> = chosen.iter().map(ResourcePattern::of).collect();
    revoked.dedup();
    let remaining =
        others.iter().filter(|acl| applies_to(acl, principal) && revoked.iter().any(|pattern| pattern.overlaps(acl)));
    let report = AclChangeReport {
        remaining: AclEntry::sorted(remaining),
        ..AclChangeReport::new(command.execute, &chosen, outcome)
    };

    output::print(context.output, &report, |report| {
        let mut page = report.page(context.output).line(if report.executed {
            format!("Deleted {}.", counted(chosen.len(), "ACL"))
        } else {
            output::preview_hint(command.dry_run)
        });
        // That a revocation gives access is unexpected, so it is reported even without a preview.
        if report.executed && context.output == OutputFormat::Text {
            page = report.with_gains(page);
        }
        if !report.remaining.is_empty() && context.output == OutputFormat::Text {
            page = page.line("").line("These stay, and apply to the same resources:").table(table(&report.remaining));
        }
        page
    })
}
