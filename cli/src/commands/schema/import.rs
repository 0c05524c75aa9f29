//! `odradek schema import`: reads both registries, writes what this one lacks, and reads it again to verify the copy.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal};
use std::path::Path;

use odradek_client::error::ClientError;
use odradek_client::target::FILE_BYTES_MAX;
use odradek_client::text::input::read_stream;
use odradek_schemas::import::{ImportPlan, RegistryContents};
use odradek_schemas::registry::{RegistryClient, parse_urls};
use odradek_terminal::output::{self, Page, counted};
use serde::Serialize;

use crate::commands::consume::interrupt::Interrupt;
use crate::commands::{Context, question};

/// JSON has all.
const PROBLEMS_SHOWN_MAX: usize = 10;

#[derive(Serialize)]
struct ImportReport {
    source: String,
    dry_run: bool,
    /// These three count what the source has.
    subjects: usize,
    versions: usize,
    ids: usize,
    /// These four are the plan.
    added_versions: usize,
    deleted_versions: usize,
    changed_subjects: usize,
    level: Option<String>,
    verified: bool,
    conflicts: Vec<String>,
    /// What still differs after the import.
    differences: Vec<String>,
    /// What the source has, and no import copies.
    omissions: Vec<String>,
}

pub async fn execute(context: &Context, target: &RegistryClient, url: &str, dry_run: bool) -> Result<(), ClientError> {
    let url = if url == "-" { read_stream(Path::new(url), FILE_BYTES_MAX)? } else { url.to_owned() };
    let urls = parse_urls(&url).map_err(|error| ClientError::usage(format!("the registry to import: {error}")))?;
    let source = RegistryClient::foreign(context, urls);
    progress(&format!("reading {source}"));
    let wanted = RegistryContents::read(&source, [].iter()).await;
    let wanted = wanted.map_err(|failure| {
        ClientError::from(failure).reworded(|message| format!("the registry to import: {message}"))
    })?;
    let present = RegistryContents::read(target, wanted.subjects.keys()).await?;
    let plan = ImportPlan::between(&wanted, &present);
    let mut report = ImportReport {
        source: source.to_string(),
        dry_run,
        subjects: wanted.subjects.len(),
        versions: wanted.versions().count(),
        ids: BTreeSet::from_iter(wanted.versions().map(|one| one.id)).len(),
        added_versions: plan.additions.len(),
        deleted_versions: plan.deletions.len(),
        changed_subjects: plan.settings.len(),
        level: plan.level.map(str::to_owned),
        verified: plan.is_empty() && plan.conflicts.is_empty(),
        conflicts: plan.conflicts.clone(),
        differences: Vec::new(),
        omissions: wanted.omissions.clone(),
    };
    if wanted.mode != present.mode
        && let Some(mode) = &wanted.mode
    {
        report.omissions.push(format!("the mode {mode} of the whole registry"));
    }
    if !dry_run && !plan.is_empty() && plan.conflicts.is_empty() {
        progress(&format!("writing {} to {target}", counted(plan.additions.len(), "version")));
        let refusals = carry_out(&plan, target).await.map_err(|error| {
            if error.lacks_permission() {
                error
            } else {
                error.with_remedy("repeat the command to complete the import")
            }
        })?;
        let rest = ImportPlan::between(&wanted, &RegistryContents::read(target, wanted.subjects.keys()).await?);
        report.verified = rest.is_empty() && rest.conflicts.is_empty();
        if !report.verified {
            report.differences = if refusals.is_empty() { differences(rest) } else { refusals };
        }
    }
    output::print_verdict(context.output, &report, page)?;
    if report.conflicts.is_empty() && report.differences.is_empty() { Ok(()) } else { Err(output::reported()) }
}

/// Restores the modes also after a failure or a signal.
async fn carry_out(plan: &ImportPlan<'_>, target: &RegistryClient) -> Result<Vec<String>, ClientError> {
    let mut interrupt = Interrupt::catch()?;
    let copied = interrupt.or(Box::pin(plan.copy_versions(target))).await;
    if copied.is_none() {
        output::note("restoring the modes; repeat the command to complete the import");
    }
    let settled = plan.settle(target).await;
    interrupt.exit_if_caught();
    let refusals = copied.transpose()?.unwrap_or_default();
    settled?;
    Ok(refusals)
}

fn progress(text: &str) {
    if io::stderr().is_terminal() {
        output::note(text);
    }
}

fn differences(rest: ImportPlan<'_>) -> Vec<String> {
    let missing = rest.additions.iter().map(|one| format!("version {} of {} is missing", one.version, one.subject));
    let live =
        rest.deletions.iter().map(|one| format!("version {} of {} is not soft-deleted", one.version, one.subject));
    let settings = rest.settings.iter().map(|subject| format!("{subject} has another level or mode"));
    let level = rest.level.map(|level| format!("the registry's level is not {level}"));
    rest.conflicts.into_iter().chain(missing).chain(live).chain(settings).chain(level).collect()
}

fn page(report: &ImportReport) -> Page {
    let ImportReport { source, conflicts, differences, .. } = report;
    let contents = [(report.subjects, "subject"), (report.versions, "version"), (report.ids, "id")];
    let page = Page::of(format!("{source} has {}", contents.map(|(count, noun)| counted(count, noun)).join(", ")));
    if !conflicts.is_empty() {
        return page
            .line(format!("Nothing is imported, because of {} with this registry:", counted(conflicts.len(), "conflict")))
            .lines(first_of(conflicts))
            .line("Records would be read with the wrong schema. Import into a registry in which nobody has registered yet.");
    }
    let steps = [
        ("added", report.added_versions, "version"),
        ("soft-deleted", report.deleted_versions, "version"),
        ("level or mode set", report.changed_subjects, "subject"),
    ];
    let steps = steps
        .into_iter()
        .filter(|(_, count, _)| *count > 0)
        .map(|(step, count, noun)| format!("  {step}: {}", counted(count, noun)));
    let page = page
        .lines(steps)
        .lines(report.level.iter().map(|level| format!("  the registry's level: {level}")))
        .lines(report.omissions.iter().map(|omission| format!("  not copied: {omission}")));
    if report.verified {
        page.line("Verified: this registry has all of them, with the same ids.")
    } else if report.dry_run {
        page.line(question::NOT_DONE)
    } else {
        page.line(format!("The copy is incomplete, with {}:", counted(differences.len(), "difference")))
            .lines(first_of(differences))
    }
}

fn first_of(problems: &[String]) -> impl Iterator<Item = String> {
    let more = problems.len().saturating_sub(PROBLEMS_SHOWN_MAX);
    let rest = (more > 0).then(|| format!("  and {more} more, which --output json lists"));
    problems.iter().take(PROBLEMS_SHOWN_MAX).map(|problem| format!("  {problem}")).chain(rest)
}
