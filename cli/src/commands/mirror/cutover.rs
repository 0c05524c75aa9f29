//! The commands `odradek mirror promote`, `failover`, `reverse` and `resume --truncate`, which are irreversible.
//!
//! Each only shows a preview unless `--execute` is given.

use std::io::IsTerminal;

use odradek_client::error::ClientError;
use odradek_client::text::units;
use odradek_operations::cluster::mirrors;
use odradek_proto::admin::{
    MirrorCut, MirrorCuts, MirrorUncommitted, PromoteMirrorRequest, PromoteMirrorResponse, ReverseMirrorRequest,
    TruncateMirrorRequest,
};
use odradek_terminal::output::{self, Page, Table, counted, some_of};

use super::{Context, SEE_NOTES, call, check_skipped, create, extent, json, remarks};
use crate::args::mirror::{ExecuteFlags, MirrorPromoteArgs, MirrorSelection, NewMirrorArgs};

const STRANDED_GROUPS: &str = "Reset each group that the mirror does not copy, if it has read these records: it would skip new records at their offsets.";

pub async fn promote(context: &Context, args: MirrorPromoteArgs) -> Result<(), ClientError> {
    let MirrorPromoteArgs { selection, quiet_for, wait, accept_differences, mode } = args;
    let request = PromoteMirrorRequest {
        quiet_ms: Some(quiet_for.as_millis() as u32),
        accepts_differences: accept_differences,
        ..promotion(selection, mode)
    };
    let mut admin = context.controllers("mirror").await?;
    let outcome = mirrors::promote(&context.world, &mut admin, request.clone(), wait, show_wait).await?;
    print_promotion(context, &request, &outcome, mode)?;
    if mode.execute && !outcome.is_promoted {
        let waited = if wait.is_zero() { "one attempt".to_owned() } else { units::span(wait) };
        return Err(ClientError::failed(format!(
            "nothing is promoted after {waited} (--wait); remove the obstacles and repeat the command, or use \
             `odradek mirror failover` if the source is gone"
        )));
    }
    Ok(())
}

pub async fn fail_over(context: &Context, selection: MirrorSelection, mode: ExecuteFlags) -> Result<(), ClientError> {
    let request = PromoteMirrorRequest { is_failover: true, ..promotion(selection, mode) };
    let outcome = call(context, &request.name, request.clone()).await?;
    print_promotion(context, &request, &outcome, mode)?;
    if mode.execute && !outcome.is_promoted { Err(output::reported()) } else { Ok(()) }
}

fn promotion(MirrorSelection { name, topics }: MirrorSelection, mode: ExecuteFlags) -> PromoteMirrorRequest {
    PromoteMirrorRequest { name, topics, validate_only: !mode.execute, ..Default::default() }
}

fn show_wait(outcome: &PromoteMirrorResponse) {
    if std::io::stderr().is_terminal()
        && let Some((first, others)) = outcome.obstacles.split_first()
    {
        let more = if others.is_empty() { String::new() } else { format!(" (and {} more)", others.len()) };
        output::note(&format!("waiting: {}{more}", first.message));
    }
}

fn print_promotion(
    context: &Context,
    request: &PromoteMirrorRequest,
    outcome: &PromoteMirrorResponse,
    mode: ExecuteFlags,
) -> Result<(), ClientError> {
    let state = match (outcome.is_promoted, request.is_failover) {
        (true, true) if mode.execute => "has failed over",
        (true, _) => "has promoted",
        (false, _) if !outcome.obstacles.is_empty() => "cannot yet promote",
        (false, true) => "would fail over",
        (false, false) => "is ready to promote",
    };

    let topics = extent(outcome.topics.len(), outcome.partition_count);
    // A count of 0 is not shown, because it may also mean that the source cluster was unreachable.
    let groups = match outcome.group_count {
        0 => String::new(),
        count => format!(" with the offsets of {}", counted(count as usize, "group")),
    };
    let next = if outcome.is_promoted {
        Some("The topics are writable. Start their clients on this cluster.".to_owned())
    } else {
        hint(mode)
    };

    let page = Page::of(format!("mirror {} {state} {topics}{groups}", request.name))
        .fields([("topics", output::dash(&some_of(&outcome.topics)))])
        .fields(outcome.obstacles.iter().map(|one| ("obstacle", one.message.clone())))
        .fields(outcome.warnings.iter().map(|one| ("warning", one.message.clone())))
        .lines(next);
    json::print::<PromoteMirrorRequest>(context, outcome, Some(mode.execute && outcome.is_promoted), page)
}

pub async fn reverse(context: &Context, args: NewMirrorArgs, mode: ExecuteFlags) -> Result<(), ClientError> {
    let name = args.name.clone();
    let mirror = Some(create::request(context, args)?);
    let request = ReverseMirrorRequest { mirror, validate_only: !mode.execute, ..Default::default() };
    let cuts = call(context, &name, request).await?;
    let verb = if mode.execute { "takes over" } else { "would take over" };
    json::print::<ReverseMirrorRequest>(context, &cuts, Some(mode.execute), cuts_page(&name, verb, &cuts, mode))?;
    if mode.execute { check_skipped(&cuts.skipped_topics, SEE_NOTES) } else { Ok(()) }
}

pub async fn truncate(context: &Context, selection: MirrorSelection, mode: ExecuteFlags) -> Result<(), ClientError> {
    let MirrorSelection { name, topics } = selection;
    let request =
        TruncateMirrorRequest { name: name.clone(), topics, validate_only: !mode.execute, ..Default::default() };
    let cuts = call(context, &name, request).await?;
    let verb = if mode.execute { "resumes" } else { "would resume" };
    json::print::<TruncateMirrorRequest>(context, &cuts, Some(mode.execute), cuts_page(&name, verb, &cuts, mode))?;
    if mode.execute { check_skipped(&cuts.skipped_topics, SEE_NOTES) } else { Ok(()) }
}

/// Renders a truncation plan, with one row for each range of offsets whose records consumers can no longer read
/// afterwards.
fn cuts_page(name: &str, verb: &str, plan: &MirrorCuts, mode: ExecuteFlags) -> Page {
    let MirrorCuts { topics, cuts, uncommitted, starts, notes, .. } = plan;
    let of_cut = |cut: &MirrorCut, fate: &str| (cut.clone(), fate.to_owned());
    let mut lost = Vec::from_iter(starts.iter().map(|cut| of_cut(cut, "deleted, as at the source")));
    lost.extend(uncommitted.iter().map(undone));
    lost.extend(cuts.iter().map(|cut| of_cut(cut, "discarded")));
    lost.sort_by(|(one, _), (other, _)| (&one.topic, one.partition).cmp(&(&other.topic, other.partition)));

    let length = |cut: &MirrorCut| cut.end_offset - cut.from_offset;
    let rows = lost.iter().map(|(cut, fate)| {
        let numbers = [cut.partition.into(), cut.from_offset, cut.end_offset - 1, length(cut)];
        let [partition, first, last, count] = numbers.map(|number: i64| number.to_string());
        [cut.topic.clone(), partition, first, last, count, fate.clone()]
    });
    let table = Table::new(&["TOPIC", "PARTITION", "FIRST", "LAST", "OFFSETS", "FATE"], rows);

    let discarded = counted(cuts.iter().chain(starts).map(length).sum::<i64>() as usize, "offset");
    let aborted = match uncommitted.iter().map(|it| it.records).sum::<Option<i64>>() {
        _ if uncommitted.is_empty() => String::new(),
        Some(records) => format!(", and the commit of {} before them", counted(records as usize, "record")),
        None => format!(", and the commit of up to {} before them", counted(uncommitted.len(), "transaction")),
    };
    let loss = if mode.execute {
        format!("This cluster discards the records at {discarded}{aborted}:")
    } else {
        format!("This cluster would discard the records at {discarded}{aborted}; `odradek consume` can save them:")
    };

    Page::of(format!("mirror {name} {verb} {}: {}", counted(topics.len(), "topic"), output::dash(&some_of(topics))))
        .lines((!lost.is_empty()).then_some(loss))
        .table(table.alarms(vec![true; lost.len()]).if_empty("No record is discarded."))
        .lines(cuts.first().map(|_| "A compacted partition among these is copied again from its start.".to_owned()))
        .lines(cuts.first().map(|_| STRANDED_GROUPS.to_owned()))
        .fields(remarks("note", notes))
        .lines(hint(mode))
}

fn undone(transaction: &MirrorUncommitted) -> (MirrorCut, String) {
    let MirrorUncommitted { topic, partition, producer_id, from_offset, end_offset, records } = transaction.clone();
    let fate = match records {
        Some(records) => {
            format!("aborted: {} of producer {producer_id}", counted(records as usize, "committed record"))
        }
        None => format!("aborted: a transaction of producer {producer_id}, perhaps committed"),
    };
    (MirrorCut { topic, partition, from_offset, end_offset }, fate)
}

/// Returns the hint about `--execute` that ends a preview, or `None` if the command was executed.
fn hint(mode: ExecuteFlags) -> Option<String> {
    let replaced = if mode.dry_run { " instead of --dry-run" } else { "" };
    (!mode.execute).then(|| format!("Nothing is changed yet. Repeat with --execute{replaced}."))
}
