//! Prints results as human-readable text, as tab-separated values, or as JSON.
//!
//! Commands return a [`Page`] of lines and tables. The page escapes its text, and on a terminal it adds colour and fits
//! the width.

mod page;
mod table;

use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;

use clap::ValueEnum;
use odradek_client::error::ClientError;
pub use odradek_client::text::{bytes, counted, escape, ids, quote, some_of};
use serde::Serialize;
use unicode_width::UnicodeWidthStr;

pub use self::page::Page;
pub use self::table::Table;

/// `--output`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, ValueEnum)]
pub enum OutputFormat {
    /// Human-readable; the format may change.
    #[default]
    Text,
    /// Machine-readable; fields may be added, but are never changed or removed.
    Json,
    /// For cut and awk: the rows of a table, separated by tabs, without a header.
    Tsv,
}

impl OutputFormat {
    /// Formats a size for a table: rounded in text output, and exact otherwise.
    pub fn bytes(self, count: u64) -> String {
        if self == Self::Text { bytes(count) } else { count.to_string() }
    }

    /// Formats a time for a table: in local time and UTC in text output, and as RFC 3339 otherwise.
    pub fn time(self, milliseconds: i64) -> String {
        if self == Self::Text {
            odradek_client::text::time::both(milliseconds)
        } else {
            odradek_client::text::time::format(milliseconds)
        }
    }
}

/// The width and colour support of standard output. The default describes a pipe.
#[derive(Clone, Copy, Debug, Default)]
struct Screen {
    width: Option<usize>,
    has_colour: bool,
}

/// A text style, whose value is the parameter of the terminal's SGR escape sequence.
#[derive(Clone, Copy)]
enum Emphasis {
    /// Bold, for a name that the user may type into another command.
    Name = 1,
    /// Red, for a state that needs an operator's attention.
    Alarm = 31,
}

impl Screen {
    fn of_stdout() -> Self {
        let is_plain = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty())
            || std::env::var_os("TERM").is_some_and(|name| name == "dumb");
        Self { width: terminal_width(), has_colour: io::stdout().is_terminal() && !is_plain }
    }

    fn paint(self, text: &str, emphasis: Option<Emphasis>) -> String {
        match emphasis {
            Some(emphasis) if self.has_colour && !text.is_empty() => format!("\x1b[{}m{text}\x1b[0m", emphasis as u8),
            _ => text.to_owned(),
        }
    }
}

/// Returns the width in columns of the terminal on standard output, or `None` if that is not a terminal or reports no
/// width.
pub fn terminal_width() -> Option<usize> {
    let size = rustix::termios::tcgetwinsize(io::stdout()).ok()?;
    (size.ws_col > 0).then_some(usize::from(size.ws_col))
}

/// Overwrites the progress line on standard error, if that is a terminal. An empty `line` erases it.
pub fn progress(line: &str) {
    if let Ok(size) = rustix::termios::tcgetwinsize(io::stderr()) {
        // A line that wraps could not be erased.
        let width = usize::from(size.ws_col).checked_sub(1).unwrap_or(79);
        let _ = write!(io::stderr(), "\r{line:.width$}\x1b[K");
    }
}

/// Prints `value` as one line of JSON or, for the other formats, as the page that `page` builds from it.
pub fn print<T: Serialize, P: Into<Page>>(
    format: OutputFormat,
    value: &T,
    page: impl FnOnce(&T) -> P,
) -> Result<(), ClientError> {
    verbatim(&match format {
        OutputFormat::Json => {
            serde_json::to_string(value).map_err(|error| ClientError::failed(error.to_string()))? + "\n"
        }
        OutputFormat::Text => page(value).into().text(Screen::of_stdout()),
        OutputFormat::Tsv => page(value).into().tsv(),
    })
}

/// Like [`print`], but ignores a broken pipe, as with `| head -1`. Use it where the exit code or the remaining work
/// still matters.
pub fn print_verdict<T: Serialize>(
    format: OutputFormat,
    value: &T,
    page: impl FnOnce(&T) -> Page,
) -> Result<(), ClientError> {
    print(format, value, page).or_else(|error| if error.is_broken_pipe() { Ok(()) } else { Err(error) })
}

/// Returns the last line of a deletion's preview, which says how to carry the deletion out.
pub fn preview_hint(is_dry_run: bool) -> String {
    format!("Nothing is deleted yet. Repeat with --execute{}.", if is_dry_run { " instead of --dry-run" } else { "" })
}

/// Prints text without escaping it, for formats that have their own escaping, such as CSV.
pub fn verbatim(text: &str) -> Result<(), ClientError> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes())?;
    Ok(out.flush()?)
}

/// Wraps the lines of a help text that are wider than the terminal. Returns `None` if all fit. Example commands are not
/// wrapped, so that they can be copied.
pub fn narrowed_help(help: &str) -> Option<String> {
    let width = terminal_width().filter(|width| help.lines().any(|line| line.len() > *width))?;
    let lines = help.lines().map(|line| {
        // Indent a wrapped description to its own column, if that leaves it at least half of the width.
        let column = line.match_indices("  ").map(|(at, _)| line.len() - line[at..].trim_start().len());
        let (start, text) = line.split_at(column.take_while(|column| *column <= width / 2).last().unwrap_or(0));
        let room =
            if text.starts_with("odradek ") || text.contains("| odradek ") { usize::MAX } else { width - start.len() };
        format!("{start}{}\n", flow(text.split(' '), " ", room).join(&format!("\n{}", " ".repeat(start.len()))))
    });
    Some(lines.collect())
}

/// Joins `pieces` with `gap` into lines of at most `width` columns. A longer piece is not split, so that it can be
/// copied.
fn flow<'a>(pieces: impl IntoIterator<Item = &'a str>, gap: &str, width: usize) -> Vec<String> {
    let mut lines = Vec::<String>::new();
    let mut used = 0;
    for piece in pieces {
        used += gap.len() + piece.width();
        match lines.last_mut() {
            Some(line) if used <= width => line.extend([gap, piece]),
            _ => {
                lines.push(piece.to_owned());
                used = piece.width();
            }
        }
    }
    lines
}

/// Returns an error without a message, for a failure that the command's output has already described.
pub fn reported() -> ClientError {
    ClientError::failed("")
}

/// Prints all failures except the last, which is returned. Its kind becomes `Failed` if the kinds differ, unless it is
/// a missing permission, whose remedy depends on the kind.
pub fn fail_with_all(mut failures: Vec<ClientError>) -> Result<(), ClientError> {
    let Some(mut last) = failures.pop() else { return Ok(()) };
    for failure in failures {
        note(&failure.message);
        if failure.kind != last.kind && !last.lacks_permission() {
            last.kind = odradek_client::error::ErrorKind::Failed;
        }
    }
    Err(last)
}

/// Prints one line on standard error.
pub fn note(text: &str) {
    // A closed standard error must not end the command.
    let _ = writeln!(io::stderr(), "odradek: {}", escape(text));
}

/// Formats a value, or `-` if it is unknown.
pub fn number(number: Option<impl ToString>) -> String {
    number.map_or_else(|| "-".to_owned(), |number| number.to_string())
}

/// Returns `text`, or `-` if it is empty.
pub fn dash(text: &str) -> String {
    if text.is_empty() { "-".to_owned() } else { text.to_owned() }
}

/// Formats an ID, or `-` if it is negative.
pub fn id(id: i32) -> String {
    if id < 0 { "-".to_owned() } else { id.to_string() }
}

/// Flushes standard output at the end of the process and reports a failure, such as a full disk.
pub fn finish(code: ExitCode) -> ExitCode {
    match io::stdout().flush() {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            eprintln!("odradek: standard output: {error}");
            ExitCode::FAILURE
        }
        _ => code,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(head: &[&str], rows: &[Vec<String>]) -> String {
        Table::new(head, rows).plain()
    }

    #[test]
    fn columns_are_aligned_and_numbers_to_the_right() {
        let rows = [vec!["orders".to_owned(), "12".to_owned()], vec!["a".to_owned(), "3".to_owned()]];
        assert_eq!(table(&["TOPIC", "N"], &rows), "TOPIC    N\norders  12\na        3\n");
        assert_eq!(table(&["TOPIC", "N"], &[]), "TOPIC  N\n");
        assert_eq!((ids(&[]), ids(&[1, 2]), id(-1)), ("-".to_owned(), "1,2".to_owned(), "-".to_owned()));
    }
}
