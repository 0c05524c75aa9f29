//! Reads keys and values from the lines of a CSV file. A quoted cell may span lines.

use bytes::Bytes;
use odradek_client::error::ClientError;
use odradek_terminal::csv::{CsvError, CsvReader, SeparatorSearch, declared_separator};
use odradek_terminal::output;

use super::lines::LineRounds;

/// The number of lines to examine for decimal commas. If all of them look that way, the file is rejected.
const DECIMAL_LINES_MAX: usize = 1000;
/// The most columns that a spreadsheet has. A longer row is not examined for decimal commas, to save memory.
const COLUMNS_MAX: usize = 16_384;

pub struct CsvRows {
    reader: CsvReader,
    is_separator_given: bool,
}

impl CsvRows {
    pub fn new(separator: Option<&[u8]>) -> Result<Self, ClientError> {
        match separator.unwrap_or(b",") {
            &[byte] => Ok(Self { reader: CsvReader::new(byte, 2..=2), is_separator_given: separator.is_some() }),
            _ => Err(ClientError::usage("the separator of --format csv is one character, such as ';'")),
        }
    }

    /// Detects the separator, unless it was given. It reads ahead, so that a failure comes before any record is
    /// written.
    pub async fn find_separator(&mut self, rounds: &mut LineRounds) -> Result<(), ClientError> {
        if self.is_separator_given {
            return Ok(());
        }

        let mut search = SeparatorSearch::new(2..=2, |_| true);
        let mut are_commas_likely = true;
        let mut decimals = DecimalCommas::default();
        let found = loop {
            let Some(lines) = rounds.look_ahead().await else { break search.finish() };
            are_commas_likely &= lines.iter().all(|line| begins_as_comma_row(line));
            decimals.push(lines);
            if let Some(found) = lines.iter().find_map(|line| search.push(line).transpose()) {
                break found;
            }
        };

        let separator = match found {
            Ok(separator) => separator,
            Err(error @ CsvError::Ambiguous { one: b',', .. }) if are_commas_likely => {
                output::note(&format!("warning: {error}; the comma is used, and --key-separator names another one"));
                b','
            }
            Err(error) => {
                let message = format!("standard input: {error}; name one with --key-separator. Nothing was written");
                return Err(ClientError::failed(message));
            }
        };

        // The comma may only seem to fit because it is the decimal mark in rows with another separator.
        if separator == b',' {
            while decimals.is_undecided() {
                let Some(lines) = rounds.look_ahead().await else { break };
                decimals.push(lines);
            }
            decimals.check()?;
        }

        self.reader = CsvReader::new(separator, 2..=2);
        Ok(())
    }

    /// Adds a line, and returns the key and the value if it completes a non-empty row.
    pub fn push(&mut self, line: &[u8]) -> Result<Option<(Bytes, Bytes)>, ClientError> {
        let row = self.reader.push(line).map_err(|error| match error {
            CsvError::Width { .. } => ClientError::failed(format!(
                "{error}, instead of a key and a value; --key-separator names another separator"
            )),
            _ => ClientError::failed(error.to_string()),
        })?;
        let pair = row.and_then(|cells| <[Vec<u8>; 2]>::try_from(cells).ok());
        Ok(pair.map(|[key, value]| (key.into(), value.into())))
    }

    /// Checks that the input did not end inside a quoted cell. Call it at the end of the input.
    pub fn finish(&self) -> Result<(), ClientError> {
        if self.reader.is_open() {
            return Err(ClientError::failed("standard input ends in a quoted cell; its row was not written"));
        }
        Ok(())
    }
}

/// Detects rows such as `A-17;12,50;EUR`, where only the comma yields two cells although it is a decimal mark and not
/// the separator.
#[derive(Default)]
struct DecimalCommas {
    /// The other separators that split all rows with a comma so far into the same number of cells, and leave commas
    /// only inside numbers. Each comes with that number and its reader.
    readings: Vec<(u8, usize, CsvReader)>,
    lines: usize,
    has_comma: bool,
}

impl DecimalCommas {
    fn push(&mut self, lines: &[Bytes]) {
        for line in lines.iter().filter(|line| !line.trim_ascii().is_empty()) {
            if !self.is_undecided() {
                return;
            }

            if self.lines == 0 {
                for separator in *b";\t|" {
                    let unquoted = line.split(|byte| *byte == b'"').step_by(2).flatten();
                    let cells = unquoted.filter(|byte| **byte == separator).count() + 1;
                    if (2..=COLUMNS_MAX).contains(&cells) {
                        self.readings.push((separator, cells, CsvReader::new(separator, cells..=cells)));
                    }
                }
            }

            self.lines += 1;
            let has_comma = line.contains(&b',');
            self.has_comma |= has_comma;
            self.readings.retain_mut(|(_, _, reader)| match reader.push(line) {
                Ok(row) => row.iter().flatten().all(|cell| !cell.contains(&b',') || is_decimal(cell)),
                // A line that does not fit but has no comma, such as `total`, is no evidence for the comma.
                Err(_) => !has_comma,
            });
        }
    }

    fn is_undecided(&self) -> bool {
        self.lines == 0 || (!self.readings.is_empty() && self.lines < DECIMAL_LINES_MAX)
    }

    fn check(&self) -> Result<(), ClientError> {
        match self.readings.first() {
            Some((separator, cells, _)) if self.has_comma => Err(ClientError::failed(format!(
                "standard input: the rows have {cells} cells by {:?}, and their commas look like decimal marks; \
                 name the separator between key and value with --key-separator. Nothing was written",
                char::from(*separator)
            ))),
            _ => Ok(()),
        }
    }
}

/// Returns true if a cell is a number with a decimal comma, such as `12,50`, `-1.200,5 kg` or `1,5E+03`.
fn is_decimal(cell: &[u8]) -> bool {
    // The replacement character stands for a currency sign in an encoding other than UTF-8.
    const SIGNS: [char; 7] = [' ', '\u{a0}', '%', '$', '€', '£', char::REPLACEMENT_CHARACTER];
    let text = String::from_utf8_lossy(cell);
    let number = text.trim_start_matches(|letter: char| SIGNS.contains(&letter) || matches!(letter, '+' | '-'));
    let Some((whole, fraction)) = number.split_once(',') else { return false };
    let unit = fraction.trim_start_matches(|letter: char| letter.is_ascii_digit());
    whole.ends_with(|letter: char| letter.is_ascii_digit())
        && whole.chars().all(|letter| letter.is_ascii_digit() || matches!(letter, '.' | ' ' | '\u{a0}' | '\u{202f}'))
        && unit.len() < fraction.len()
        && (unit.is_empty() || unit.starts_with(SIGNS) || unit.starts_with("E+") || unit.starts_with("E-"))
}

/// Returns true if a line has no separator, or if its first one is a comma that looks like neither `12,50` nor
/// `Doe, J`.
fn begins_as_comma_row(line: &[u8]) -> bool {
    let Some(at) = line.iter().position(|byte| b",;\t".contains(byte)) else { return true };
    match line.split_at(at) {
        ([.., b'0'..=b'9'], [b',', b'0'..=b'9', ..]) | (_, [b',', b' ', ..]) => false,
        (_, rest) => rest.starts_with(b","),
    }
}

/// Returns true if a line that is to be split at `separator` appears to come from a CSV file.
pub fn is_suspected(line: &[u8], separator: &[u8]) -> bool {
    matches!(separator, b"," | b";" | b"\t")
        && (line.starts_with(b"\"") || declared_separator(line) == separator.first().copied())
}
