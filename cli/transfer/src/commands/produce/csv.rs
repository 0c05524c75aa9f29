//! Reads keys and values from the lines of a CSV file. A quoted cell may span lines.

use bytes::Bytes;
use odradek_client::error::ClientError;

use super::lines::LINE_BYTES_MAX;

/// Excel writes this line first, with the separator.
const SEPARATOR_LINE: &[u8] = b"sep=";

pub struct CsvRows {
    separator: u8,
    is_first: bool,
    /// The cells of the row so far.
    cells: Vec<Vec<u8>>,
    place: CellPlace,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum CellPlace {
    Start,
    Plain,
    Quoted,
    /// After a quote in a quoted cell: it ends the cell, unless another one follows.
    Quote,
}

impl CsvRows {
    pub fn new(separator: Option<&[u8]>) -> Result<Self, ClientError> {
        match separator.unwrap_or(b",") {
            &[separator] => Ok(Self { separator, is_first: true, cells: Vec::new(), place: CellPlace::Start }),
            _ => Err(ClientError::usage("the separator of --format csv is one character, such as ';'")),
        }
    }

    /// Returns the key and the value if the line ends a row that is not empty.
    pub fn push(&mut self, line: &[u8]) -> Result<Option<(Bytes, Bytes)>, ClientError> {
        if std::mem::take(&mut self.is_first)
            && let Some(&[separator]) = line.strip_prefix(SEPARATOR_LINE)
        {
            self.separator = separator;
            return Ok(None);
        }
        let mut cell = self.cells.pop().unwrap_or_default();
        for &byte in line {
            self.place = match (self.place, byte) {
                (CellPlace::Start, b'"') => CellPlace::Quoted,
                (CellPlace::Quoted, b'"') => CellPlace::Quote,
                (CellPlace::Quoted, _) | (CellPlace::Quote, b'"') => {
                    cell.push(byte);
                    CellPlace::Quoted
                }
                _ if byte == self.separator => {
                    self.cells.push(std::mem::take(&mut cell));
                    CellPlace::Start
                }
                (CellPlace::Quote, _) => {
                    return Err(ClientError::failed("text follows a closing quote; write a quote in a cell twice"));
                }
                _ => {
                    cell.push(byte);
                    CellPlace::Plain
                }
            };
        }
        if self.place == CellPlace::Quoted {
            if cell.len() >= LINE_BYTES_MAX {
                return Err(ClientError::failed(format!("a quoted cell is longer than {LINE_BYTES_MAX} bytes")));
            }
            cell.push(b'\n');
            self.cells.push(cell);
            return Ok(None);
        }
        self.cells.push(cell);
        self.place = CellPlace::Start;
        let mut cells = std::mem::take(&mut self.cells);
        if cells.iter().all(|cell| cell.trim_ascii().is_empty()) {
            return Ok(None);
        }
        while cells.len() > 2 && cells.pop_if(|last| last.is_empty()).is_some() {}
        match <[Vec<u8>; 2]>::try_from(cells) {
            Ok([key, value]) => Ok(Some((key.into(), value.into()))),
            Err(cells) => Err(ClientError::failed(format!(
                "a row has a key and a value, and this one has {} by the separator {:?}; --key-separator names another one",
                odradek_client::text::counted(cells.len(), "cell"),
                char::from(self.separator)
            ))),
        }
    }

    /// Call it at the end of the input.
    pub fn finish(&self) -> Result<(), ClientError> {
        if self.place == CellPlace::Quoted {
            return Err(ClientError::failed("standard input ends in a quoted cell; its row was not written"));
        }
        Ok(())
    }
}

/// Whether a line that is split at this separator seems to come from a CSV file.
pub fn is_suspected(line: &[u8], separator: &[u8]) -> bool {
    matches!(separator, b"," | b";" | b"\t")
        && (line.starts_with(b"\"") || line.strip_prefix(SEPARATOR_LINE) == Some(separator))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Vec<String>, ClientError> {
        let mut rows = CsvRows::new(None)?;
        let mut found = Vec::new();
        for line in text.lines() {
            let row = rows.push(line.as_bytes())?;
            found.extend(row.map(|(key, value)| format!("{}={}", key.escape_ascii(), value.escape_ascii())));
        }
        rows.finish().map(|()| found)
    }

    #[test]
    fn rows_are_read_as_spreadsheets_write_them() {
        for (text, expected) in [
            ("a,1\n\n,\nb,,,", &["a=1", "b="][..]),
            ("\"Doe, J\",\"say \"\"hi\"\"\"", &[r#"Doe, J=say \"hi\""#]),
            ("sep=;\na,b;\"1\n\n2\"\nc;5\" disk", &[r"a,b=1\n\n2", r#"c=5\" disk"#]),
        ] {
            assert_eq!(read(text).expect(text), expected);
        }
        for text in ["a;1", "a,1,2", "a,\"1", "\"a\"b,1"] {
            assert!(read(text).is_err(), "{text}");
        }
    }
}
