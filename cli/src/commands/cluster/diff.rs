//! `odradek cluster diff`.

use odradek_client::backup::file;
use odradek_client::error::ClientError;
use odradek_operations::cluster::backup::diff::{self, ItemChange, ItemDifference, ItemKind};
use odradek_terminal::output::{self, Page, Table, counted};
use serde::Serialize;

use crate::args::cluster::{BackupPart, BackupSource};
use crate::commands::Context;

#[derive(Serialize)]
struct DiffReport {
    same: bool,
    without: Vec<BackupPart>,
    differences: Vec<ItemDifference>,
}

pub async fn execute(context: &Context, source: BackupSource) -> Result<(), ClientError> {
    let saved = file::read(&source.file, source.edited, &source.without)?;
    let differences = diff::compare(context, &saved).await?;
    let report = DiffReport { same: differences.is_empty(), without: saved.header.without.clone(), differences };
    output::print_verdict(context.output, &report, |report| {
        let backup = format!("{} of {}", file::name(&source.file), saved.header.created);
        let names: Vec<_> = report.without.iter().map(|part| part.name()).collect();
        let unread = (!names.is_empty()).then(|| format!("Not compared: {}.", names.join(", ")));
        let page = Page::from(
            table(&report.differences).if_empty(format!("the cluster agrees with {backup}: {}", saved.counts())),
        );
        let count = counted(report.differences.len(), "difference");
        page.lines((!report.same).then(|| format!("{count} between the cluster and {backup}"))).lines(unread)
    })?;
    if report.same { Ok(()) } else { Err(output::reported()) }
}

fn table(differences: &[ItemDifference]) -> Table {
    Table::new(&["KIND", "NAME", "FIELD", "FILE", "CLUSTER"], differences.iter().map(row))
}

pub(super) fn row(one: &ItemDifference) -> [String; 5] {
    let kind = match one.kind {
        ItemKind::Topic => "topic",
        ItemKind::Config => "config",
        ItemKind::User => "user",
        ItemKind::Acl => "acl",
        ItemKind::Quota => "quota",
        ItemKind::Offsets => "offsets",
    };
    let side = |value: &Option<String>, own: ItemChange| match value {
        Some(value) => value.clone(),
        None if one.change == own => "exists".to_owned(),
        None => "-".to_owned(),
    };
    let file = side(&one.file, ItemChange::OnlyInFile);
    let cluster = side(&one.cluster, ItemChange::OnlyInCluster);
    [kind.to_owned(), one.name.clone(), output::number(one.field.as_ref()), file, cluster]
}
