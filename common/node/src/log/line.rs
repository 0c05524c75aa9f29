//! A log line, and its text and JSON formats.
//!
//! ```text
//! 2026-03-01T03:12:45.120042Z  WARN disk.full: the message free_bytes=512 remedy="two words"
//! {"time":"2026-03-01T03:12:45.120042Z","level":"WARN","event":"disk.full","logger":"…","message":"…","free_bytes":512}
//! ```
//!
//! Any text may come from a client. Each value is therefore truncated to a limit, and characters that break a line,
//! control a terminal or reorder text are escaped as in JSON.

use std::fmt::{self, Write};
use std::str::FromStr;
use std::time::Duration;

use tracing::field::{Field, Visit};
use tracing::{Event, Level};

use super::conditions::ConditionReport;

/// The size limits of a line's message and of each field value, measured after escaping.
pub(crate) const MESSAGE_BYTES_MAX: usize = 2048;
pub(crate) const FIELD_BYTES_MAX: usize = 512;
/// The larger limit for `node.*` events, which carry settings and backtraces.
const NODE_BYTES_MAX: usize = 16 * 1024;

/// The event name given to lines at INFO or a more severe level that have none, which are those of libraries.
const LIBRARY_EVENT: &str = "library.message";

/// The format of all lines of a process.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum LogFormat {
    #[default]
    Text,
    Json,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a log format; use text or json")]
pub struct UnknownLogFormat(String);

impl FromStr for LogFormat {
    type Err = UnknownLogFormat;

    fn from_str(name: &str) -> Result<Self, UnknownLogFormat> {
        match name.to_ascii_lowercase().as_str() {
            "text" => Ok(Self::Text),
            "json" => Ok(Self::Json),
            _ => Err(UnknownLogFormat(name.to_owned())),
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct LogLine {
    pub level: Level,
    pub logger: &'static str,
    /// The source file and line of the logging call.
    pub site: &'static str,
    /// The stable event name. It can be empty only at DEBUG and TRACE.
    pub event: String,
    pub message: String,
    pub fields: Vec<LogField>,
    pub condition: Option<ConditionReport>,
    /// True if the line's logger is set to DEBUG or TRACE.
    pub is_verbose: bool,
}

#[derive(Clone, Debug, Hash)]
pub(super) struct LogField {
    pub name: &'static str,
    pub value: String,
    /// True for a number or a boolean, which JSON does not quote.
    is_literal: bool,
}

impl LogLine {
    pub fn new(level: Level, event: &str, message: &str) -> Self {
        let event = event.to_owned();
        let message = message.to_owned();
        let fields = Vec::new();
        let mut line = Self {
            level,
            logger: "odradek_node",
            site: "",
            event,
            message,
            fields,
            condition: None,
            is_verbose: level > Level::INFO,
        };
        line.cut();
        line
    }

    pub fn of(event: &Event<'_>) -> Self {
        let metadata = event.metadata();
        let mut line = Self {
            logger: super::levels::logger_of(metadata.target()),
            site: metadata.name(),
            ..Self::new(*metadata.level(), "", "")
        };
        event.record(&mut line);
        line.message = line.take("message").unwrap_or_default();
        if line.logger.starts_with("odradek") {
            line.event = line.take("event").unwrap_or_default();
            line.condition = line.take_condition();
        }
        if line.event.is_empty() && line.level <= Level::INFO {
            line.event = LIBRARY_EVENT.to_owned();
        }
        line.cut();
        line
    }

    pub fn is_about_node(&self) -> bool {
        self.event.starts_with("node.")
    }

    pub fn field(&self, name: &str) -> Option<&str> {
        self.fields.iter().find(|field| field.name == name).map(|field| field.value.as_str())
    }

    /// Adds a field, unless the line has one of this name.
    pub fn add_text(&mut self, name: &'static str, value: impl fmt::Display) {
        self.add(name, value, false);
    }

    pub fn add_number(&mut self, name: &'static str, value: u64) {
        self.add(name, value, true);
    }

    /// Removes a field and returns its value.
    pub fn take(&mut self, name: &str) -> Option<String> {
        let index = self.fields.iter().position(|field| field.name == name)?;
        Some(self.fields.remove(index).value)
    }

    /// Returns the size of the message and the field values after escaping.
    pub fn bytes(&self) -> usize {
        let texts = self.fields.iter().map(|field| &field.value).chain([&self.message]);
        texts.flat_map(|text| text.chars()).map(escaped_bytes).sum()
    }

    /// Formats the line, including its trailing newline.
    pub fn render(&self, format: LogFormat, time: jiff::Timestamp) -> String {
        let mut out = String::with_capacity(256);
        // Writing to a string cannot fail.
        let _ = match format {
            LogFormat::Text => self.write_text(&mut out, time),
            LogFormat::Json => self.write_json(&mut out, time),
        };
        out + "\n"
    }

    fn write_text(&self, out: &mut String, time: jiff::Timestamp) -> fmt::Result {
        let name = if self.event.is_empty() { self.logger } else { &self.event };
        write!(out, "{time:.6} {:>5} {name}: ", self.level.as_str())?;
        self.message.chars().try_for_each(|character| escape(out, character))?;
        if self.event == LIBRARY_EVENT {
            write!(out, " logger={}", self.logger)?;
        }
        let (remedy, facts): (Vec<_>, Vec<_>) = self.fields.iter().partition(|field| field.name == "remedy");
        for LogField { name, value, .. } in facts.into_iter().chain(remedy) {
            if !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_graphic() && !b"\"\\=".contains(&byte)) {
                write!(out, " {name}={value}")?;
            } else {
                write!(out, " {name}={}", Quoted(value))?;
            }
        }
        Ok(())
    }

    fn write_json(&self, out: &mut String, time: jiff::Timestamp) -> fmt::Result {
        write!(out, r#"{{"time":"{time:.6}","level":"{}""#, self.level)?;
        if !self.event.is_empty() {
            write!(out, r#","event":{}"#, Quoted(&self.event))?;
        }
        write!(out, r#","logger":{},"message":{}"#, Quoted(self.logger), Quoted(&self.message))?;
        for LogField { name, value, is_literal } in &self.fields {
            match *name {
                "time" | "level" | "event" | "logger" => write!(out, r#","field_{name}":"#)?,
                name => write!(out, ",{}:", Quoted(name))?,
            }
            if *is_literal { out.write_str(value) } else { write!(out, "{}", Quoted(value)) }?;
        }
        out.write_char('}')
    }

    fn add(&mut self, name: &'static str, value: impl fmt::Display, is_literal: bool) {
        if self.field(name).is_none() {
            self.fields.push(LogField { name, value: value.to_string(), is_literal });
        }
    }

    fn take_condition(&mut self) -> Option<ConditionReport> {
        let recurring = self.take("recurring");
        let is_recurring = recurring.is_some();
        let subject = recurring.or_else(|| self.take("ongoing"))?;
        let grace_ms = self.take("grace_ms").and_then(|text| text.parse().ok()).unwrap_or(0);
        Some(ConditionReport { subject, is_recurring, grace: Duration::from_millis(grace_ms) })
    }

    fn cut(&mut self) {
        let (message_max, field_max) =
            if self.is_about_node() { (NODE_BYTES_MAX, NODE_BYTES_MAX) } else { (MESSAGE_BYTES_MAX, FIELD_BYTES_MAX) };
        cut(&mut self.message, message_max);
        self.fields.iter_mut().for_each(|field| cut(&mut field.value, field_max));
    }
}

impl Visit for LogLine {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.add_text(field.name(), format_args!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.add_text(field.name(), value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field.name(), value, true);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field.name(), value, true);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.add(field.name(), value, value.is_finite());
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field.name(), value, true);
    }
}

/// Displays a string as a quoted and escaped JSON string.
pub(crate) struct Quoted<'a>(pub &'a str);

impl fmt::Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_char('"')?;
        for character in self.0.chars() {
            if character == '"' { f.write_str("\\\"") } else { escape(f, character) }?;
        }
        f.write_char('"')
    }
}

fn escape(out: &mut impl Write, character: char) -> fmt::Result {
    match character {
        '\\' => out.write_str("\\\\"),
        '\n' => out.write_str("\\n"),
        '\r' => out.write_str("\\r"),
        '\t' => out.write_str("\\t"),
        _ if is_invisible(character) => write!(out, "\\u{:04x}", u32::from(character)),
        _ => out.write_char(character),
    }
}

fn escaped_bytes(character: char) -> usize {
    match character {
        '\\' | '\n' | '\r' | '\t' | '"' => 2,
        _ if is_invisible(character) => 6,
        _ => character.len_utf8(),
    }
}

/// Returns true for control characters, Unicode line separators, bidirectional marks and zero-width characters.
fn is_invisible(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}')
}

/// Shortens `text` if its escaped form exceeds `bytes_max`. It removes the middle, because an error chain ends with its
/// root cause.
pub(crate) fn cut(text: &mut String, bytes_max: usize) {
    if fitting(text.chars(), bytes_max) == text.len() {
        return;
    }
    let from = fitting(text.chars(), bytes_max / 2);
    let to = text.len() - fitting(text.chars().rev(), bytes_max / 4);
    *text = format!("{}[{} bytes cut]{}", &text[..from], to - from, &text[to..]);
}

/// Returns the UTF-8 length of the longest prefix of `characters` that takes at most `bytes_max` when escaped.
fn fitting(characters: impl Iterator<Item = char>, bytes_max: usize) -> usize {
    let mut bytes = 0;
    let fits = |character: &char| {
        bytes += escaped_bytes(*character);
        bytes <= bytes_max
    };
    characters.take_while(fits).map(char::len_utf8).sum()
}
