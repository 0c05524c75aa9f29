//! Shows what a destructive command would delete, and prompts for confirmation. The previews themselves are computed by
//! the crate `odradek-operations`.

mod terminal;

use std::io::{self, BufRead, BufReader, IsTerminal, Read, Write};
use std::time::Duration;

use odradek_client::error::ClientError;
use odradek_client::text::units::span;
use odradek_operations::cluster::groups::OffsetLoss;
use odradek_operations::cluster::record_loss::RecordLoss;
use odradek_terminal::output::{self, OutputFormat, Page, counted, some_of};

use self::terminal::Terminal;

/// The last line of a dry run's output, for commands that apply their change by default.
pub const NOT_DONE: &str = "Nothing is changed yet. Repeat without --dry-run.";
/// The maximum number of consumer groups whose loss is described on a line of its own. The rest are only named.
const GROUPS_SHOWN_MAX: usize = 5;
const ANSWER_BYTES_MAX: u64 = 1024;

/// Returns true if the user should be prompted for confirmation: `--yes` was not given, and the command runs in the
/// foreground of a terminal, wherever its input and output are redirected.
pub fn is_due(yes: bool) -> bool {
    !yes && Terminal::open().is_some()
}

/// Shows the preview at the terminal and prompts with `question`. Fails unless the user answers yes.
pub fn confirm(preview: Page, question: &str) -> Result<(), ClientError> {
    let unasked =
        || ClientError::failed("nothing is changed, because the command has left the terminal before it could ask");
    let opened = Terminal::open().ok_or_else(unasked)?;
    let mut terminal = &opened.file;
    if io::stdout().is_terminal() {
        output::print(OutputFormat::Text, &(), |()| preview)?;
    } else {
        writeln!(terminal, "{}", preview.plain())?;
    }
    write!(terminal, "{question} [y/N] ")?;

    let mut answer = Vec::new();
    BufReader::new(terminal).take(ANSWER_BYTES_MAX).read_until(b'\n', &mut answer)?;
    match answer.trim_ascii().to_ascii_lowercase().as_slice() {
        b"y" | b"yes" => Ok(()),
        _ => Err(ClientError::failed("nothing is changed")),
    }
}

/// Says why a count is an upper bound. An exact one would need a scan of the log.
pub const COUNTS_NOTE: &str = "The counts include any transaction markers, and aborted or compacted records.";

/// Describes the records that a change would delete, and the groups that have not read them yet.
pub fn lost_records(loss: &RecordLoss) -> Vec<String> {
    let size = loss.bytes.map(|bytes| format!(", {} on all replicas", output::bytes(bytes))).unwrap_or_default();
    let mut lines = Vec::new();
    if loss.records > 0 {
        lines.push(format!("This deletes up to {}{size}.", counted(loss.records as usize, "record")));
        lines.push(COUNTS_NOTE.to_owned());
    } else if loss.is_nothing() {
        lines.push("This deletes no existing records.".to_owned());
    }
    if loss.unknown_partitions > 0 {
        lines
            .push("Further records may be deleted: the offsets or sizes of some partitions cannot be read.".to_owned());
    }
    lines.extend(losing_groups(loss));
    lines
}

pub fn losing_groups(loss: &RecordLoss) -> Vec<String> {
    let (shown, others) = loss.unread.split_at(loss.unread.len().min(GROUPS_SHOWN_MAX));
    let mut lines = Vec::new();
    for unread in shown {
        let time = unread.span_ms.filter(|ms| *ms >= 2000).map(|ms| span(Duration::from_millis(ms)));
        let time = time.map(|time| format!(", written within {time}")).unwrap_or_default();
        lines.push(format!(
            "Group {} loses up to {}{time}.",
            unread.group,
            counted(unread.records as usize, "unread record")
        ));
    }
    if !others.is_empty() {
        lines.push(format!("Further groups lose unread records: {}", some_of(others.iter().map(|one| &one.group))));
    }
    for (group, counts) in &loss.unfinished {
        lines.extend(counts.text().map(|text| format!("Share group {group} loses {text}.")));
    }
    if loss.has_unknown_groups {
        lines.push("Only the groups that this user can read were checked, and only if their coordinators are available. Others may lose unread records.".to_owned());
    }
    lines
}

/// Describes the committed offsets that `group` would lose. `loss` is `None` if its offsets could not be read.
pub fn lost_offsets(group: &str, loss: Option<&OffsetLoss>) -> String {
    let Some(loss) = loss else { return format!("The offsets of group {group} cannot be read.") };
    let unread = loss.unread.filter(|records| *records > 0).map(|records| counted(records as usize, "unread record"));
    let skipped =
        unread.map(|records| format!(", and skips up to {records} if it then starts at the end")).unwrap_or_default();
    format!("Group {group} loses its committed offsets in {}{skipped}.", counted(loss.partitions, "partition"))
}
