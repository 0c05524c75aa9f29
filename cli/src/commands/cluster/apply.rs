//! `odradek cluster apply` and `cluster export`.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::path::Path;

use odradek_client::error::ClientError;
use odradek_client::text::some_of;
use odradek_client::text::units::config_text;
use odradek_operations::cluster::backup::diff::{ItemChange, ItemKind};
use odradek_operations::cluster::declared::{self, ApplyMode, ApplyOptions, ApplyOutcome, Declarations, PlannedChange};
use odradek_terminal::output::{self, OutputFormat, Page, Table, counted};
use serde::Serialize;

use super::diff;
use crate::args::cluster::{ApplyArgs, ExportArgs};
use crate::commands::{Context, question};

#[derive(Serialize)]
struct ApplyReport<'a> {
    /// True if the cluster already matched the files, so that nothing needed to change.
    same: bool,
    cluster: String,
    #[serde(flatten)]
    outcome: &'a ApplyOutcome,
}

#[derive(Serialize)]
struct ExportReport {
    file: String,
    topics: usize,
}

pub async fn execute(context: &Context, args: ApplyArgs) -> Result<(), ClientError> {
    let mut declared = Declarations::read(&args.files).map_err(|error| error.report(output::note))?;
    declared.leave_out(&args.without);
    declared.notes.iter().for_each(|note| output::note(&format!("warning: {note}")));

    let mode = match args {
        ApplyArgs { dry_run: true, .. } => ApplyMode::Validate,
        ApplyArgs { check: true, .. } => ApplyMode::Compare,
        ApplyArgs { yes: true, .. } => ApplyMode::ChangeDespiteRisks,
        _ => ApplyMode::Change,
    };
    let options = ApplyOptions { mode, prune: args.prune, reduce_replicas: args.reduce_replicas };
    let outcome = declared::apply(context, &declared, &options).await.map_err(|error| error.report(output::note))?;
    outcome.notes.iter().for_each(|note| output::note(&format!("warning: {note}")));

    let same = outcome.changes.is_empty();
    let cluster = context.target()?.label();
    output::print_verdict(context.output, &ApplyReport { same, cluster, outcome: &outcome }, |report| {
        let counts = [(declared.topics.len(), "topic"), (declared.acls.len(), "ACL"), (declared.quotas.len(), "quota")];
        let counts = counts.map(|(count, noun)| counted(count, noun)).join(", ");
        let table = table(&outcome.changes, context.output);
        let page = Page::of(format!("cluster {} at {}", outcome.cluster_id, report.cluster));
        let page = page.table(table.if_empty(format!("the cluster agrees with the files: {counts}")));
        page.lines(lost_records(&outcome)).lines(summary(&outcome, mode))
    })?;

    match outcome.risks() {
        _ if args.check && !same => Err(output::reported()),
        Some(risks) if mode == ApplyMode::Change => {
            Err(ClientError::failed(format!("nothing is changed, because {risks}; add --yes if you mean that")))
        }
        _ => Ok(()),
    }
}

fn lost_records(outcome: &ApplyOutcome) -> Vec<String> {
    let Some(loss) = &outcome.loss else { return Vec::new() };
    if outcome.uncounted.is_empty() {
        return question::lost_records(loss);
    }
    let mut lines = if loss.is_nothing() { Vec::new() } else { question::lost_records(loss) };
    lines.push(format!("The changes of {} may delete records that are not counted here.", some_of(&outcome.uncounted)));
    lines
}

fn summary(outcome: &ApplyOutcome, mode: ApplyMode) -> Option<String> {
    let count = outcome.changes.len();
    let yes = if outcome.risks().is_some() { ", and with --yes" } else { "" };
    match mode {
        _ if count == 0 => None,
        _ if outcome.applied => Some(format!("applied {}", counted(count, "change"))),
        ApplyMode::Compare => Some(format!("{} between the cluster and the files", counted(count, "difference"))),
        ApplyMode::Validate => Some(format!("Nothing is changed yet. Repeat without --dry-run{yes}.")),
        ApplyMode::Change | ApplyMode::ChangeDespiteRisks => None,
    }
}

fn table(changes: &[PlannedChange], format: OutputFormat) -> Table {
    let row = |PlannedChange { difference, risk }: &PlannedChange| {
        let action = match difference.change {
            ItemChange::OnlyInFile if difference.field.is_none() => "create",
            ItemChange::OnlyInFile | ItemChange::Changed => "set",
            ItemChange::OnlyInCluster => "remove",
        };
        let [kind, name, field, file, cluster] = diff::row(difference);
        let has_units = format == OutputFormat::Text && difference.kind == ItemKind::Topic;
        let [file, cluster] =
            [file, cluster].map(|value| if has_units { config_text(&field, &value).unwrap_or(value) } else { value });
        [action.to_owned(), kind, name, field, cluster, file, output::number(risk.as_ref())]
    };
    Table::new(&["ACTION", "KIND", "NAME", "FIELD", "CLUSTER", "FILE", "RISK"], changes.iter().map(row))
        .alarms(changes.iter().map(|change| change.risk.is_some()))
}

pub async fn export(context: &Context, args: ExportArgs) -> Result<(), ClientError> {
    let exported = declared::export(context, &args.without).await?;
    exported.notes.iter().for_each(|note| output::note(&format!("warning: {note}")));
    let path = args.file.filter(|path| path != Path::new("-"));
    let has_json_name =
        path.as_ref().and_then(|path| path.extension()).is_some_and(|end| end.eq_ignore_ascii_case("json"));
    let text = if context.output == OutputFormat::Json || has_json_name {
        serde_json::to_string_pretty(&exported).map_err(|error| ClientError::failed(error.to_string()))? + "\n"
    } else {
        exported.yaml()?
    };
    if let Some(problem) = Declarations::problem_in("the export", &text) {
        output::note(&format!(
            "warning: `cluster apply` will refuse this file until it is split or corrected: {problem}"
        ));
    }

    let Some(path) = path else {
        return match context.output {
            OutputFormat::Json => output::print(context.output, &exported, |_| Page::default()),
            _ => output::verbatim(&text),
        };
    };

    let file = OpenOptions::new().write(true).create(true).truncate(true).create_new(!args.force).open(&path);
    file.and_then(|mut file| file.write_all(text.as_bytes())).map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => ClientError::of_path(&path, "the file exists; replace it with --force"),
        _ => ClientError::of_path(&path, error),
    })?;

    let report = ExportReport { file: path.display().to_string(), topics: exported.topics.len() };
    output::print(context.output, &report, |report| {
        Page::of(format!("wrote {} with {}", report.file, counted(report.topics, "topic")))
    })
}
