//! `odradek mirror` manages the replication of topics from another cluster, and the cutover to the copies.
//!
//! The controller supplies the texts of problems, notes and obstacles, so that this command can also show those of a
//! newer version. JSON output is the controller's response.

mod create;
mod cutover;
mod json;
mod status;
mod verify;

use std::collections::BTreeMap;

use odradek_client::error::ClientError;
use odradek_operations::cluster::mirrors;
use odradek_proto::admin::{AlterMirrorRequest, DeleteMirrorRequest, MirrorPatterns, MirrorRemark};
use odradek_proto::call::AdminCall;
use odradek_terminal::output::{self, Page, bytes, counted, some_of};

pub use self::status::state_word;
use super::{Context, question};
use crate::args::LossFlags;
use crate::args::mirror::{MirrorAlterArgs, MirrorCommand};

/// The maximum number of notes or problems of one kind that text output shows.
const REMARKS_SHOWN: usize = 20;
const SEE_NOTES: &str = "the notes say what they need";

pub async fn execute(context: &Context, command: MirrorCommand) -> Result<(), ClientError> {
    let of = |name| AlterMirrorRequest { name, ..Default::default() };
    match command {
        MirrorCommand::Create { mirror, dry_run } => create::create(context, mirror, dry_run).await,
        MirrorCommand::List => status::list(context).await,
        MirrorCommand::Status { selection, partitions } => status::describe(context, selection, partitions).await,
        MirrorCommand::Pause { name } => {
            alter(context, AlterMirrorRequest { is_paused: Some(true), ..of(name) }, "is paused").await
        }
        MirrorCommand::Resume(args) if args.truncate => cutover::truncate(context, args.selection, args.mode).await,
        MirrorCommand::Resume(args) => {
            alter(context, AlterMirrorRequest { is_paused: Some(false), ..of(args.selection.name) }, "is resumed").await
        }
        MirrorCommand::Throttle { name, rate } => {
            let request = AlterMirrorRequest { throttle_bytes_per_second: Some(rate.0.unwrap_or(0)), ..of(name) };
            let limit = rate.0.map(|rate| format!("copies at most {}/s", bytes(rate)));
            alter(context, request, limit.as_deref().unwrap_or("has no throttle")).await
        }
        MirrorCommand::Alter(args) => alter(context, alteration(context, args)?, "is changed").await,
        MirrorCommand::Verify { selection, last } => verify::verify(context, selection, last).await,
        MirrorCommand::Promote(args) => cutover::promote(context, args).await,
        MirrorCommand::Failover { selection, mode } => cutover::fail_over(context, selection, mode).await,
        MirrorCommand::Reverse { mirror, mode } => cutover::reverse(context, mirror, mode).await,
        MirrorCommand::Delete { name, force, flags } => delete(context, &name, force, flags).await,
    }
}

fn alteration(context: &Context, args: MirrorAlterArgs) -> Result<AlterMirrorRequest, ClientError> {
    let source = create::SourceInput::read(context, args.source)?;
    if source.addresses.is_none() && source.bootstrap.is_some() {
        output::note("the mirror keeps its addresses; only --source changes them, and bootstrap.servers does not");
    }
    let list = |mut patterns: Vec<String>| {
        patterns.retain(|pattern| !pattern.is_empty());
        MirrorPatterns { patterns }
    };
    Ok(AlterMirrorRequest {
        name: args.name,
        topics: args.topics.map(list),
        excluded_topics: args.exclude_topics.map(list),
        groups: args.groups.or(args.no_groups.then(Vec::new)).map(list),
        copies_acls: (args.acls || args.no_acls).then_some(args.acls),
        copies_quotas: (args.quotas || args.no_quotas).then_some(args.quotas),
        allows_unprotected: args.allow_unprotected.then_some(true),
        source_addresses: source.addresses.unwrap_or_default(),
        source_settings: source.settings,
        ..Default::default()
    })
}

async fn alter(context: &Context, request: AlterMirrorRequest, outcome: &str) -> Result<(), ClientError> {
    let name = request.name.clone();
    let response = call(context, &name, request).await?;
    json::print::<AlterMirrorRequest>(context, &response, None, Page::of(format!("mirror {name} {outcome}")))?;
    check_skipped(&response.skipped_topics, &format!("`odradek mirror status {name}` says what they need"))
}

/// Fails if a command that has taken effect left out some of its topics, so that no script takes the copy for complete.
fn check_skipped(topics: &[String], advice: &str) -> Result<(), ClientError> {
    if topics.is_empty() {
        return Ok(());
    }
    let count = counted(topics.len(), "topic");
    Err(ClientError::failed(format!(
        "the change is made, but the mirror skips {count} ({}); {advice}",
        some_of(topics)
    )))
}

async fn delete(context: &Context, name: &str, force: bool, flags: LossFlags) -> Result<(), ClientError> {
    let request = DeleteMirrorRequest { name: name.to_owned(), force, ..Default::default() };
    if flags.dry_run || question::is_due(flags.yes) {
        let planned = call(context, name, DeleteMirrorRequest { validate_only: true, ..request.clone() }).await?;
        let topics = &planned.failed_over_topics;
        let forced =
            format!("It fails over {}, which may lack records: {}", counted(topics.len(), "topic"), some_of(topics));
        let preview = Page::of(format!("This deletes mirror {name} with its secrets; its topics stay."));
        let preview = preview.lines((!topics.is_empty()).then_some(forced));

        if flags.dry_run {
            return json::print::<DeleteMirrorRequest>(
                context,
                &planned,
                Some(false),
                preview.line(question::NOT_DONE),
            );
        }
        question::confirm(preview, "This cannot be undone. Delete it?")?;
    }

    let response = call(context, name, request).await?;
    let topics = &response.failed_over_topics;
    let forced = format!("Failed over {}, which may lack records: {}", counted(topics.len(), "topic"), some_of(topics));
    let page = Page::of(format!("mirror {name} is deleted; its topics stay"));
    json::print::<DeleteMirrorRequest>(context, &response, None, page.lines((!topics.is_empty()).then_some(forced)))
}

async fn call<R: AdminCall>(context: &Context, name: &str, request: R) -> Result<R::Response, ClientError> {
    mirrors::call(&mut context.controllers("mirror").await?, name, request).await
}

/// Formats a mirror's notes or problems, each followed by its remedy. The limit `REMARKS_SHOWN` applies to each kind
/// separately, so that a frequent kind cannot hide the others.
fn remarks(label: &'static str, all: &[MirrorRemark]) -> Vec<(&'static str, String)> {
    let mut counts = BTreeMap::<&str, usize>::new();
    let mut fields = Vec::new();
    for MirrorRemark { kind, message, remedy, .. } in all {
        let count = counts.entry(kind).or_default();
        *count += 1;
        if *count <= REMARKS_SHOWN {
            let remedy = ("remedy", remedy.to_owned());
            // Consecutive remarks with the same remedy show it only once, after the last of them.
            fields.pop_if(|last| *last == remedy);
            fields.push((label, message.to_owned()));
            fields.extend(Some(remedy).filter(|(_, text)| !text.is_empty()));
        }
    }

    let hidden: usize = counts.values().map(|count| count.saturating_sub(REMARKS_SHOWN)).sum();
    fields.extend((hidden > 0).then(|| (label, format!("{hidden} more of these kinds, which --output json lists"))));
    fields
}

/// Formats the numbers of topics and partitions, as in `2 topics (6 partitions)`.
fn extent(topics: usize, partitions: i32) -> String {
    format!("{} ({})", counted(topics, "topic"), counted(partitions as usize, "partition"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frequent_kind_hides_no_other() {
        let all = std::iter::repeat_n(["lag", "behind", "wait"], 25).chain([["transaction", "open", ""]]);
        let all = all.map(|texts| texts.map(String::from));
        let all = all.map(|[kind, message, remedy]| MirrorRemark { kind, message, remedy, ..Default::default() });
        let texts = Vec::from_iter(remarks("problem", &Vec::from_iter(all)).into_iter().map(|(_, text)| text));
        assert_eq!(texts[19..], ["behind", "wait", "open", "5 more of these kinds, which --output json lists"]);
    }
}
