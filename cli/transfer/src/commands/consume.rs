//! `odradek consume`: prints or counts the records of topics.
//!
//! `reader` returns the selected records with the help of `window`, `gaps`, `filter` and `tail`, and `topic copy` uses
//! it too. Each topic has its own reader, and `turns` interleaves their output. In a consumer group, `membership`
//! assigns the partitions. A member of a `share` group has no reader, because the brokers select its records. Standard
//! output carries only the records or their count, and `progress` reports to the user on standard error.

pub mod decoding;
pub mod filter;
pub mod gaps;
pub mod interrupt;
mod membership;
mod printer;
mod progress;
pub mod reader;
mod share;
mod tail;
mod turns;
pub mod window;

use odradek_client::error::{ClientError, ErrorKind};
use odradek_terminal::output;

use self::decoding::RecordDecoder;
use self::interrupt::Interrupt;
use self::membership::GroupMembership;
use self::printer::RecordPrinter;
use self::reader::TopicReader;
use self::turns::ReaderTurns;
use self::window::ReadWindow;
use super::Context;
use crate::args::{ConsumeArgs, StartPosition};

pub async fn execute(context: &Context, mut command: ConsumeArgs) -> Result<(), ClientError> {
    let topics = command.take_topics()?;
    if let Some(group) = &command.share {
        return share::run(context, &command, &topics, group).await;
    }

    if command.group.is_some() && !command.peek {
        check_member(&command)?;
    }
    let mut printer = RecordPrinter::new(context, &command, &topics, context.output, is_search(&command))?;
    let mut readers = open_readers(context, &topics, &command).await?;
    if !command.peek
        && let Some(group) = &command.group
    {
        super::unasked::note_if_new_group(context, group).await;
    }

    let mut membership = None;
    match &command.group {
        Some(group) if command.peek => membership::peek(&mut readers, group).await?,
        Some(group) => membership = Some(GroupMembership::new(&readers, group)),
        None => {}
    }

    let mut interrupt =
        if membership.is_some() || command.count || command.report_total || readers[0].progress.is_visible {
            Interrupt::catch()?
        } else {
            Interrupt::default()
        };
    let turns = ReaderTurns {
        printer: &mut printer,
        membership: membership.as_mut(),
        follows: window(&command).follows,
        records_left: command.selection.max_messages.unwrap_or(u64::MAX),
        idle_timeout: command.idle_timeout_ms.map(std::time::Duration::from_millis),
    };
    let printed = interrupt.or(turns.print_all(&mut readers)).await;
    readers.iter_mut().for_each(|reader| reader.progress.clear());

    // Commit and leave the group even after an error, unless the cluster is unreachable.
    let is_cut_off = matches!(&printed, Some(Err(error)) if error.kind == ErrorKind::Unreachable);
    let left = match membership.filter(|_| !is_cut_off) {
        Some(membership) => membership.leave().await,
        None => Ok(()),
    };

    let is_complete = printed.transpose()?.is_some();
    left?;
    printer.finish()?;
    if is_search(&command) {
        readers.iter_mut().for_each(|reader| reader.summarize(is_complete));
    }
    if command.report_total {
        let total: u64 = readers.iter().map(|reader| reader.progress.matches).sum();
        eprintln!("Processed a total of {total} messages");
    }
    interrupt.exit_if_caught();
    // A read that has found its `--max-messages` records lacks nothing. The newest records may be in any partition.
    let matches: u64 = readers.iter().map(|reader| reader.progress.matches).sum();
    if Some(matches) != command.selection.max_messages || command.selection.tail.is_some() {
        output::fail_with_all(readers.iter().filter_map(|reader| reader.check_gaps().err()).collect())?;
    }
    readers.iter().try_for_each(|reader| reader.consumer.check_complete())?;
    readers.iter().try_for_each(|reader| reader.filter.check_readable("add --decode"))?;
    decoding::check_all_decoded(readers.iter().filter_map(|reader| reader.decoder.as_ref()))
}

async fn open_readers(
    context: &Context,
    topics: &[String],
    command: &ConsumeArgs,
) -> Result<Vec<TopicReader>, ClientError> {
    let window = window(command);

    let mut readers = Vec::new();
    for topic in topics {
        let decoder = RecordDecoder::new(context, topic, &command.decoding, &command.selection.filter)?;
        let mut reader = TopicReader::open(context, topic, &command.selection, window).await?;
        reader.decoder = decoder;
        if topics.len() > 1 {
            reader.progress.label = format!("{topic}: ");
        }
        if topics.len() > 1 && window.follows || command.format.as_ref().is_some_and(|template| !template.ends_line()) {
            // The progress line would overwrite the records.
            reader.progress.stop_drawing();
        }
        readers.push(reader);
    }
    Ok(readers)
}

fn is_search(command: &ConsumeArgs) -> bool {
    let selection = &command.selection;
    !selection.filter.is_empty()
        || selection.tail.is_some()
        || selection.until.is_some()
        || command.count
        || command.peek
}

fn window(command: &ConsumeArgs) -> ReadWindow {
    let start = command.selection.start();
    let until = command.selection.until;
    let is_bounded = command.exit_at_end || is_search(command) && start != Some(StartPosition::Latest);
    let follows = command.follow || !is_bounded;
    let skips_current = follows && command.selection.tail.is_none();
    let default = if skips_current { StartPosition::Latest } else { StartPosition::Earliest };
    ReadWindow { from: start.unwrap_or(default), until, follows }
}

/// Rejects flags that a group member cannot use. A member commits its position, so the group would skip any records
/// that a filter kept from being printed.
fn check_member(command: &ConsumeArgs) -> Result<(), ClientError> {
    let problem = if !command.selection.partition.is_empty() {
        "a group assigns the partitions of its members, so --partition has no effect"
    } else if command.count || !command.selection.filter.is_empty() {
        "with a filter or --count, --group would commit records that were not printed"
    } else {
        return Ok(());
    };
    Err(ClientError::usage(format!("{problem}; add --peek to read from the group's offsets without changing them")))
}
