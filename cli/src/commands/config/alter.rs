//! `odradek config set` and `unset`, for one resource or for all topics or groups that match a pattern.

use odradek_client::error::ClientError;
use odradek_operations::cluster::configs::changes::ConfigAlteration;
use odradek_operations::cluster::configs::effect::ineffective;
use odradek_operations::cluster::configs::loss::{ConfigEdits, ConfigLoss};
use odradek_proto::admin::ConfigChange;
use odradek_terminal::output::{self, OutputFormat, Page, counted, some_of};
use serde::Serialize;

use super::owner_text;
use crate::args::{ConfigChangeFlags, ConfigOwner, ConfigOwnerKind};
use crate::commands::{Context, question};

#[derive(Serialize)]
struct ConfigChangeReport {
    resource: String,
    /// The names of the resources that `resource`, which may be a pattern, has matched.
    matched: Vec<String>,
    configs: Vec<String>,
    changed: bool,
    /// The names in `configs` that the cluster stores but ignores.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    without_effect: Vec<String>,
    /// The records that the change would delete. Only present in a dry run.
    #[serde(skip_serializing_if = "Option::is_none")]
    loss: Option<ConfigLoss>,
}

pub async fn alter(
    context: &Context,
    of: &ConfigOwner,
    changes: Vec<ConfigChange>,
    ConfigChangeFlags { validate_only, yes, force }: ConfigChangeFlags,
) -> Result<(), ClientError> {
    let mut admin = context.admin()?;
    let matched = super::owner_names(&mut admin, of).await?;
    let is_single = matched == [of.name.as_str()];
    let alteration =
        |validate_only| ConfigAlteration { kind: of.kind, owners: &matched, changes: &changes, validate_only, force };

    // Validate the change and estimate its data loss first, for a dry run or for the confirmation prompt.
    let mut loss = None;
    let edits = ConfigEdits { kind: of.kind, owners: &matched, changes: &changes };
    let mut warnings = Vec::new();
    if validate_only || question::is_due(yes) {
        alteration(true).send(&mut admin).await?;
        loss = Some(ConfigLoss::preview(context, edits).await);
    } else if !yes && changes.iter().any(may_stop_producers) {
        // A script cannot be asked, and scripts of earlier releases must keep working, so it only gets a warning.
        let found = ConfigLoss::preview(context, edits).await;
        warnings = loss_lines(&ConfigLoss { unwritable: found.unwritable, ..ConfigLoss::default() });
    }

    if !validate_only {
        let loss = loss.take().unwrap_or_default();
        if !loss.is_nothing() || loss.harms_writes() {
            let question =
                if loss.is_nothing() { "Change it?" } else { "Deleted records cannot be restored. Change it?" };
            question::confirm(Page::default().lines(loss_lines(&loss)), question)?;
        }
        alteration(false).send_as_previewed(&mut admin, &loss.reached).await?;
    }

    for warning in warnings {
        output::note(&format!("warning: {warning}"));
    }
    let mut without_effect = Vec::new();
    for config in ineffective(of.kind, &changes) {
        output::note(&format!("warning: {config}"));
        without_effect.push(config.name);
    }

    let configs: Vec<String> = changes.into_iter().map(|change| change.name).collect();
    let cluster = context.target()?.label();
    let verb = if validate_only { "could change" } else { "changed" };
    let done = ConfigChangeReport {
        resource: owner_text(of),
        matched,
        configs,
        changed: !validate_only,
        without_effect,
        loss,
    };

    output::print(context.output, &done, |done| {
        let line = format!("{}: {verb} {}", done.resource, done.configs.join(", "));
        let owners = counted(done.matched.len(), if of.kind == ConfigOwnerKind::Group { "group" } else { "topic" });
        let page = Page::of(if is_single {
            line
        } else {
            format!("{line} of {owners} on {cluster}: {}", some_of(&done.matched))
        });
        match &done.loss {
            Some(loss) if context.output == OutputFormat::Text => page.lines(loss_lines(loss)),
            _ => page,
        }
    })
}

/// Returns true for the changes that most often stop producers. A return to the default size limit is not among them.
fn may_stop_producers(change: &ConfigChange) -> bool {
    let is_size_limit = ["max.message.bytes", "message.max.bytes"].contains(&change.name.as_str());
    change.name == "min.insync.replicas" || (is_size_limit && change.value.is_some())
}

fn loss_lines(loss: &ConfigLoss) -> Vec<String> {
    let mut lines = loss.shown_retention().map(question::lost_records).unwrap_or_default();
    if loss.reached.len() > 1
        && let Some(records) = &loss.retention
        && !records.topics.is_empty()
    {
        lines.push(format!("The records are in {}.", some_of(&records.topics)));
    }

    for (topics, effect) in [
        (&loss.compacted, "Compaction deletes all records of a key but the last in"),
        (&loss.sooner_compacted, "Compaction deletes old values or tombstones sooner in"),
        (&loss.unwritable, "Writes will fail, because too few replicas are in sync or a limit is too low, in"),
        (&loss.single_copy, "An acknowledged record may have only one copy in"),
        (&loss.untiered, "The records that only the object store has are deleted in"),
        (&loss.purged, "These deleted topics can no longer be restored:"),
    ] {
        if !topics.is_empty() {
            lines.push(format!("{effect} {}.", some_of(topics)));
        }
    }

    if loss.unclean_partitions > 0 {
        let partitions = counted(loss.unclean_partitions, "leaderless partition");
        lines.push(format!(
            "{partitions} may lose acknowledged records at once; `odradek elect unclean --all --dry-run` shows which."
        ));
    }
    if loss.is_partial {
        lines.push("The effect on records is not fully known: a default or a topic cannot be read.".to_owned());
    }
    lines
}
