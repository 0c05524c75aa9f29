//! Reads keys and values from the lines of a CSV file. A quoted cell may span lines.

use bytes::Bytes;
use odradek_client::error::ClientError;
use odradek_terminal::csv::{CsvError, CsvReader, SeparatorSearch, declared_separator};
use odradek_terminal::output;

use super::lines::LineRounds;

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

    /// Reads ahead until the separator is certain, so that no record is written by a wrong one.
    pub async fn find_separator(&mut self, rounds: &mut LineRounds) -> Result<(), ClientError> {
        if self.is_separator_given {
            return Ok(());
        }
        let mut search = SeparatorSearch::new(2..=2, |_| true);
        let mut are_commas_likely = true;
        let found = loop {
            let Some(lines) = rounds.look_ahead().await else { break search.finish() };
            are_commas_likely &= lines.iter().all(|line| begins_as_comma_row(line));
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
        self.reader = CsvReader::new(separator, 2..=2);
        Ok(())
    }

    /// Returns the key and the value if the line ends a row that is not empty.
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

    /// Call it at the end of the input.
    pub fn finish(&self) -> Result<(), ClientError> {
        if self.reader.is_open() {
            return Err(ClientError::failed("standard input ends in a quoted cell; its row was not written"));
        }
        Ok(())
    }
}

/// Whether the first separator of a line, if it has any, is a comma that is neither that of `12,50` nor that of `Doe, J`.
fn begins_as_comma_row(line: &[u8]) -> bool {
    let Some(at) = line.iter().position(|byte| b",;\t".contains(byte)) else { return true };
    match line.split_at(at) {
        ([.., b'0'..=b'9'], [b',', b'0'..=b'9', ..]) | (_, [b',', b' ', ..]) => false,
        (_, rest) => rest.starts_with(b","),
    }
}

/// Whether a line that is split at this separator seems to come from a CSV file.
pub fn is_suspected(line: &[u8], separator: &[u8]) -> bool {
    matches!(separator, b"," | b";" | b"\t")
        && (line.starts_with(b"\"") || declared_separator(line) == separator.first().copied())
}
