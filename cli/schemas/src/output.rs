//! Writes a decoder's JSON output within limits on its size and depth, and indents JSON for display.
//!
//! Every value adds at least one byte of output, so the size limit also bounds the CPU time, even for items that
//! consume no input.

use std::fmt::Display;
use std::io::Write;

use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;

use super::{Malformed, NESTING_MAX};

/// The maximum size of the JSON for one key or value.
pub const DECODED_BYTES_MAX: usize = 32 << 20;
/// The JSON may be this many times as long as its input, plus `BASE_BYTES`. The factor is large because field names
/// come from the schema and take no input.
const GROWTH_MAX: usize = 256;
const BASE_BYTES: usize = 64 << 10;
pub const TOO_LARGE: Malformed = "the data expands beyond the limit of its decoded size";
pub const TOO_DEEP: Malformed = "the data is nested too deeply";

pub type Written = Result<(), Malformed>;

pub struct JsonOutput {
    /// Invariant: UTF-8.
    text: Vec<u8>,
    bytes_max: usize,
    depth: usize,
}

impl JsonOutput {
    pub fn new(input_bytes: usize) -> Self {
        let bytes_max = input_bytes.saturating_mul(GROWTH_MAX).saturating_add(BASE_BYTES).min(DECODED_BYTES_MAX);
        Self { text: Vec::with_capacity(input_bytes.min(BASE_BYTES) * 4), ..Self::with_limit(bytes_max) }
    }

    pub fn with_limit(bytes_max: usize) -> Self {
        Self { text: Vec::new(), bytes_max, depth: 0 }
    }

    pub fn finish(self) -> String {
        String::from_utf8(self.text).expect("only text is written")
    }

    /// Writes a number, a literal, or other JSON.
    pub fn raw(&mut self, json: impl Display) -> Written {
        self.separate();
        let _ = write!(self.text, "{json}");
        self.check(0)
    }

    /// Writes a number, a boolean or a string. It is faster than `raw`.
    pub fn value(&mut self, value: impl Serialize) -> Written {
        self.separate();
        let _ = serde_json::to_writer(&mut self.text, &value);
        self.check(0)
    }

    pub fn null(&mut self) -> Written {
        self.value(())
    }

    pub fn string(&mut self, text: &str) -> Written {
        self.check(text.len())?;
        self.value(text)
    }

    pub fn utf8(&mut self, bytes: &[u8]) -> Written {
        self.string(std::str::from_utf8(bytes).map_err(|_| "a string is not UTF-8")?)
    }

    /// Writes `value` as a JSON string without escaping it, so its text must need no escapes.
    pub fn quoted(&mut self, value: impl Display) -> Written {
        self.raw(format_args!("\"{value}\""))
    }

    pub fn base64(&mut self, bytes: &[u8]) -> Written {
        self.check(bytes.len())?;
        self.quoted(Base64Display::new(bytes, &STANDARD))
    }

    /// Writes the shortest digits that parse back to the same number. NaN and infinities become strings, because JSON
    /// cannot represent them.
    pub fn float<F: Into<f64> + Copy + Serialize>(&mut self, number: F) -> Written {
        match number.into() {
            wide if wide.is_nan() => self.quoted("NaN"),
            f64::INFINITY => self.quoted("Infinity"),
            f64::NEG_INFINITY => self.quoted("-Infinity"),
            _ => self.value(number),
        }
    }

    /// Writes a time in UTC, or `otherwise` if the time is outside the range of four-digit years.
    pub fn time(&mut self, nanoseconds: i128, otherwise: impl Display) -> Written {
        match timestamp(nanoseconds) {
            Some(time) => self.quoted(time),
            None => self.raw(otherwise),
        }
    }

    pub fn name(&mut self, name: &str) -> Written {
        self.string(name)?;
        self.text.push(b':');
        Ok(())
    }

    /// Writes the value that `write` produces as a member name, quoting it if it is not a string.
    pub fn name_from(&mut self, write: impl FnOnce(&mut Self) -> Written) -> Written {
        self.separate();
        let start = self.text.len();
        write(self)?;
        if self.text[start..].starts_with(b"\"") {
            self.text.push(b':');
            return Ok(());
        }
        let name = self.text.split_off(start);
        self.name(&String::from_utf8_lossy(&name))
    }

    /// Begins an object or a list with its bracket.
    pub fn open(&mut self, bracket: char) -> Written {
        self.depth += 1;
        if self.depth > NESTING_MAX {
            return Err(TOO_DEEP);
        }
        self.separate();
        self.text.push(bracket as u8);
        self.check(0)
    }

    pub fn close(&mut self, bracket: char) -> Written {
        self.depth -= 1;
        self.text.push(bracket as u8);
        self.check(0)
    }

    fn separate(&mut self) {
        if !matches!(self.text.last(), None | Some(b'{' | b'[' | b':' | b',')) {
            self.text.push(b',');
        }
    }

    fn check(&self, more_bytes: usize) -> Written {
        if self.text.len() + more_bytes > self.bytes_max { Err(TOO_LARGE) } else { Ok(()) }
    }
}

pub fn timestamp(nanoseconds: i128) -> Option<jiff::Timestamp> {
    let seconds = i64::try_from(nanoseconds.div_euclid(1_000_000_000)).ok()?;
    jiff::Timestamp::new(seconds, nanoseconds.rem_euclid(1_000_000_000) as i32).ok()
}

/// Indents JSON, or a prefix of JSON, without changing its strings and numbers. Stops once the output reaches
/// `bytes_max`. The flag is true if the whole input was processed.
pub fn indented(json: &str, bytes_max: usize) -> (String, bool) {
    let mut out = String::new();
    let mut depth = 0_usize;
    let mut is_in_string = false;
    let mut is_escaped = false;
    let mut previous = ' ';
    for letter in json.chars() {
        if out.len() >= bytes_max {
            return (out, false);
        }

        if is_in_string {
            is_in_string = is_escaped || letter != '"';
            is_escaped = !is_escaped && letter == '\\';
            out.push(letter);
            continue;
        }
        if letter.is_ascii_whitespace() {
            continue;
        }

        let has_opened = matches!(previous, '{' | '[');
        let closes = matches!(letter, '}' | ']');
        depth = (depth + usize::from(has_opened)).saturating_sub(closes.into());
        if has_opened != closes || previous == ',' {
            out.push('\n');
            out.extend(std::iter::repeat_n("  ", depth.min(NESTING_MAX)));
        } else if previous == ':' {
            out.push(' ');
        }
        out.push(letter);
        (previous, is_in_string) = (letter, letter == '"');
    }
    (out, true)
}
