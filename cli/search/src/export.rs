//! Writes rows as CSV or JSON Lines.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use odradek_common::Offset;
use odradek_common::time::Timestamp;
use odradek_filter::readable_json;
use odradek_records::{Record, RecordHeader};
use odradek_schemas::{SchemaOrigin, append_json_line};
use odradek_terminal::csv::{CsvCell, is_long_integer, write_row};

use crate::sql::{Query, SqlValue};
use crate::{RecordView, RowWriter};

/// The initial capacity of a row, which saves most rows from growing.
const ROW_BYTES: usize = 96;

/// Returns the CSV header row, preceded by a byte order mark, without which Excel does not detect UTF-8.
pub fn csv_head(query: &Query) -> Vec<u8> {
    let row = write_row(query.column_names().iter().map(|name| CsvCell::Text(name)), "\r\n");
    format!("\u{feff}{row}").into_bytes()
}

/// The columns that have had an integer which is too long for a spreadsheet, and is therefore written as text. Their
/// other numbers become text too, because a sum of only those would look plausible.
pub struct TextColumns(Vec<AtomicBool>);

impl TextColumns {
    pub fn new(query: &Query) -> Self {
        Self(query.column_names().iter().map(|_| AtomicBool::new(false)).collect())
    }

    pub fn count(&self) -> usize {
        self.0.iter().filter(|is_text| is_text.load(Ordering::Relaxed)).count()
    }
}

pub fn csv_writer(query: Arc<Query>, text_columns: Arc<TextColumns>) -> RowWriter {
    Box::new(move |record| csv_line(query.row(record), &text_columns))
}

/// Writes the selected columns of each record as a JSON object.
pub fn json_writer(query: Arc<Query>) -> RowWriter {
    let names = query.column_names();
    Box::new(move |record| json_line(&names, query.row(record)))
}

/// Writes each record as a line of `odradek consume --output json`.
pub fn stored_writer(topic: String, origin: SchemaOrigin) -> RowWriter {
    Box::new(move |record| stored_line(&topic, &origin, &record.view))
}

/// Appends rows to a chunk of the file. The console would do this without optimisation.
pub fn append(chunk: &mut Vec<u8>, rows: Vec<Vec<u8>>) {
    rows.into_iter().for_each(|row| chunk.extend_from_slice(&row));
}

/// Formats a row whose cells have the types of their values: a JSON string is text, whatever it looks like.
fn csv_line<'a>(cells: impl Iterator<Item = SqlValue<'a>>, text_columns: &TextColumns) -> Vec<u8> {
    let mut line = String::with_capacity(ROW_BYTES);
    for (value, is_text) in cells.zip(&text_columns.0) {
        match &value {
            SqlValue::Null => {}
            SqlValue::Integer(_) | SqlValue::Number(_) => {
                let digits = value.text();
                if is_long_integer(&digits) {
                    is_text.store(true, Ordering::Relaxed);
                }
                let cell =
                    if is_text.load(Ordering::Relaxed) { CsvCell::Text(&digits) } else { CsvCell::Number(&digits) };
                cell.write(&mut line);
            }
            SqlValue::Json(json) => CsvCell::Text(&readable_json(json)).write(&mut line),
            _ => CsvCell::Text(&value.text()).write(&mut line),
        }
        line.push(',');
    }
    line.pop();
    (line + "\r\n").into_bytes()
}

/// Formats a row as one line with a JSON object. Bytes are written in hexadecimal under `NAME_hex`, as
/// `odradek produce --format json` expects for a binary key or value.
fn json_line<'a>(names: &[String], cells: impl Iterator<Item = SqlValue<'a>>) -> Vec<u8> {
    let string = |line: &mut Vec<u8>, text: &str| serde_json::to_writer(line, text).expect("memory can be written");
    let mut line = Vec::with_capacity(ROW_BYTES);
    for (name, value) in names.iter().zip(cells) {
        line.push(if line.is_empty() { b'{' } else { b',' });
        match value {
            SqlValue::Bytes(_) => string(&mut line, &format!("{name}_hex")),
            _ => string(&mut line, name),
        }
        line.push(b':');
        match &value {
            SqlValue::Bytes(bytes) => string(&mut line, &hex::encode(bytes)),
            SqlValue::Text(_) | SqlValue::Time(_) => string(&mut line, &value.text()),
            // Replacing line breaks is safe, because in valid JSON a raw line break is never inside a string.
            _ => line.extend(value.text().bytes().map(|byte| if matches!(byte, b'\n' | b'\r') { b' ' } else { byte })),
        }
    }
    line.extend_from_slice(b"}\n");
    line
}

fn stored_line(topic: &str, origin: &SchemaOrigin, view: &RecordView<'_>) -> Vec<u8> {
    let owned = |bytes: Option<&[u8]>| bytes.map(Bytes::copy_from_slice);
    let header = |(name, value)| RecordHeader { key: Bytes::copy_from_slice(name), value: owned(value) };
    let record = Record {
        offset: Offset(view.offset),
        timestamp: Timestamp(view.timestamp),
        sequence: -1,
        key: owned(view.key),
        value: owned(view.value),
        headers: view.headers.map(header).collect(),
    };
    let mut line = Vec::with_capacity(2 * ROW_BYTES + view.size());
    append_json_line(&mut line, topic, view.partition, &record, &origin.describe(&record));
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_keeps_digits_and_stays_on_one_line() {
        let names = ["a", "b\"", "key", "d"].map(str::to_owned);
        let cells = [
            SqlValue::Json("{\n\"id\": 123456789012345678901234567890.10}".into()),
            SqlValue::Text("x\ny".into()),
            SqlValue::Bytes(vec![0, 255].into()),
            SqlValue::Null,
        ];
        let expected = r#"{"a":{ "id": 123456789012345678901234567890.10},"b\"":"x\ny","key_hex":"00ff","d":null}"#;
        assert_eq!(json_line(&names, cells.into_iter()), format!("{expected}\n").as_bytes());
    }

    #[test]
    fn a_csv_cell_has_the_type_of_its_field() {
        let query =
            Query::parse("select value->>'text', value->>'number', value->'to', key from t", &|_| None).unwrap();
        let text_columns = Arc::new(TextColumns::new(&query));
        let write = csv_writer(Arc::new(query), text_columns);
        for amount in ["59.90", "81.32", "0.30000000000000004"] {
            let value = format!(r#"{{"text": "{amount}", "number": {amount}, "to": ["K\u00f6ln"]}}"#);
            let value = Some(odradek_schemas::Content::plain(value.as_bytes()));
            let line = write(&crate::DecodedRecord { value, ..Default::default() });
            assert_eq!(String::from_utf8(line).unwrap(), format!("\"'{amount}\",{amount},\"[\"\"Köln\"\"]\",\r\n"));
        }
    }
}
