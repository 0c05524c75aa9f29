//! The CSV reader and writer shared by all commands and the console.
//!
//! [`CsvReader`] takes already decoded lines, so its caller handles encodings and splits at line feeds.
//! [`SeparatorSearch`] parses the first lines with each common separator. It reports an ambiguity instead of guessing:
//! `A-17;12,50` has two cells with either the comma or the semicolon.

use std::ops::RangeInclusive;

use odradek_client::text::counted;

pub const SEPARATORS: [u8; 3] = *b",;\t";
const ROW_BYTES_MAX: usize = 64 << 20;
/// The number of rows after which separator detection gives up if several separators still fit.
const AMBIGUOUS_ROWS_MAX: usize = 1000;
/// The number of significant digits that a spreadsheet keeps of a number.
const EXACT_DIGITS_MAX: usize = 15;
const NUMERIC_SIGNS: [char; 13] = ['.', ',', '-', '+', '/', ':', '%', '(', ')', '$', '€', '£', '¥'];
const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];

pub type CsvRow = Vec<Vec<u8>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CsvError {
    #[error("text follows a closing quote; write a quote in a cell twice")]
    TextAfterQuote,
    #[error("the lines end with a carriage return alone; save the file as \"CSV UTF-8\"")]
    CarriageReturns,
    #[error("a quoted cell is longer than {ROW_BYTES_MAX} bytes")]
    TooLong,
    #[error("the row has {} by the separator {:?}", counted(*.cells, "cell"), char::from(*.separator))]
    Width { cells: usize, separator: u8 },
    #[error("the separator is ambiguous: both {:?} and {:?} fit the rows", char::from(*.one), char::from(*.other))]
    Ambiguous { one: u8, other: u8 },
}

/// Assembles lines into CSV rows. It skips empty rows, drops surplus empty cells at the end of a row, and honours
/// Excel's `sep=;` first line.
///
/// It does not use the parser of the `csv` crate, which accepts a missing quote and stores any number of cells.
#[derive(Default)]
pub struct CsvReader {
    separator: u8,
    cells_min: usize,
    cells_max: usize,
    /// The finished cells of the current row, up to `cells_max`. Further ones are only counted.
    row: CsvRow,
    cell: Vec<u8>,
    cell_count: usize,
    /// The number of cells up to the last one that is not blank.
    filled_count: usize,
    has_begun: bool,
    /// True if the last line ended inside a quoted cell.
    is_open: bool,
    /// True if an unquoted cell contained a quote. No spreadsheet writes that, so the separator is probably wrong.
    has_bare_quote: bool,
}

impl CsvReader {
    /// Creates a reader for rows whose number of cells lies in `columns`.
    pub fn new(separator: u8, columns: RangeInclusive<usize>) -> Self {
        Self { separator, cells_min: *columns.start(), cells_max: *columns.end(), ..Self::default() }
    }

    /// Adds a line, without its line feed. Returns the row that this line completes, unless that row is empty.
    pub fn push(&mut self, line: &[u8]) -> Result<Option<CsvRow>, CsvError> {
        let is_first = !std::mem::replace(&mut self.has_begun, true);
        if is_first && let Some(separator) = declared_separator(line) {
            self.separator = separator;
            return Ok(None);
        }

        // Excel ends rows with CRLF, and the lines within a cell with LF.
        let content = line.strip_suffix(b"\r").unwrap_or(line);
        if is_first
            && line.trim_ascii_end().split(|byte| *byte == b'"').step_by(2).any(|unquoted| unquoted.contains(&b'\r'))
        {
            return Err(CsvError::CarriageReturns);
        }

        if !self.is_open {
            self.row.clear();
            self.cell.clear();
            (self.cell_count, self.filled_count) = (0, 0);
        }
        self.add_cells(content)?;

        // Wait for the rest of a quoted cell, unless that cell is one too many.
        if self.is_open && self.cell_count < self.cells_max {
            self.cell.extend_from_slice(&line[content.len()..]);
            self.cell.push(b'\n');
            return if self.cell.len() > ROW_BYTES_MAX { Err(CsvError::TooLong) } else { Ok(None) };
        }
        if std::mem::take(&mut self.is_open) {
            self.filled_count = self.cell_count + 1;
        }

        let cells = self.filled_count.max(self.cell_count.min(self.cells_min));
        if self.filled_count == 0 {
            Ok(None)
        } else if (self.cells_min..=self.cells_max).contains(&cells) {
            self.row.truncate(cells);
            Ok(Some(std::mem::take(&mut self.row)))
        } else {
            Err(CsvError::Width { cells, separator: self.separator })
        }
    }

    /// Returns true if the last line ended inside a quoted cell, which is an error at the end of the input.
    pub fn is_open(&self) -> bool {
        self.is_open
    }

    /// Adds the cells in `rest` to the current row. The last one stays unfinished if it lacks its closing quote.
    fn add_cells(&mut self, mut rest: &[u8]) -> Result<(), CsvError> {
        loop {
            // Skip a run of surplus empty cells at once. A spreadsheet may pad every row to its full width.
            if !self.is_open && self.row.len() == self.cells_max {
                let empty = rest.iter().take_while(|byte| **byte == self.separator).count();
                self.cell_count += empty;
                rest = &rest[empty..];
            }

            if !self.is_open
                && let Some(quoted) = rest.strip_prefix(b"\"")
            {
                self.is_open = true;
                rest = quoted;
            }
            if self.is_open {
                let Some(after) = unquote(rest, &mut self.cell) else { return Ok(()) };
                self.is_open = false;
                rest = after;
            } else {
                let length = rest.iter().position(|byte| *byte == self.separator).unwrap_or(rest.len());
                self.cell.extend_from_slice(&rest[..length]);
                self.has_bare_quote |= self.cell.contains(&b'"');
                rest = &rest[length..];
            }

            self.cell_count += 1;
            if !self.cell.trim_ascii().is_empty() {
                self.filled_count = self.cell_count;
            }
            if self.row.len() < self.cells_max {
                self.row.push(std::mem::take(&mut self.cell));
            }
            self.cell.clear();

            match rest.split_first() {
                None => return Ok(()),
                Some((next, after)) if *next == self.separator => rest = after,
                Some(_) => return Err(CsvError::TextAfterQuote),
            }
        }
    }
}

/// Returns the separator that a line such as `sep=;` declares.
pub fn declared_separator(line: &[u8]) -> Option<u8> {
    match line.strip_suffix(b"\r").unwrap_or(line) {
        [b's', b'e', b'p', b'=', separator] | [b'"', b's', b'e', b'p', b'=', separator, b'"'] => Some(*separator),
        _ => None,
    }
}

/// Appends the contents of a quoted cell at the start of `text` to `cell`. Returns the text after the closing quote, or
/// `None` if there is no such quote.
fn unquote<'a>(mut text: &'a [u8], cell: &mut Vec<u8>) -> Option<&'a [u8]> {
    while let Some(at) = text.iter().position(|byte| *byte == b'"') {
        cell.extend_from_slice(&text[..at]);
        let after = &text[at + 1..];
        let Some(rest) = after.strip_prefix(b"\"") else { return Some(after) };
        cell.push(b'"');
        text = rest;
    }
    cell.extend_from_slice(text);
    None
}

/// Detects the separator of a file: whichever of comma, semicolon and tab is the only one to fit its first rows.
pub struct SeparatorSearch {
    /// One parse for each separator that still fits.
    readings: Vec<SeparatorReading>,
    fits: fn(&[Vec<u8>]) -> bool,
    bytes: usize,
}

struct SeparatorReading {
    reader: CsvReader,
    rows: usize,
}

impl SeparatorSearch {
    /// Starts a search for rows with `columns` cells. `fits` validates the contents of a row that has the right number
    /// of cells.
    pub fn new(columns: RangeInclusive<usize>, fits: fn(&[Vec<u8>]) -> bool) -> Self {
        let reading = |separator| SeparatorReading { reader: CsvReader::new(separator, columns.clone()), rows: 0 };
        Self { readings: SEPARATORS.map(reading).into(), fits, bytes: 0 }
    }

    /// Adds a line, and returns the separator once it is known. If no separator fits, returns the most frequent one in
    /// the line, so that a reader using it reports the faulty row. It fails instead if the earlier rows were ambiguous.
    pub fn push(&mut self, line: &[u8]) -> Result<Option<u8>, CsvError> {
        if self.bytes == 0
            && let Some(separator) = declared_separator(line)
        {
            return Ok(Some(separator));
        }

        self.bytes += line.len() + 1;
        let so_far = self.finish();
        let fits = self.fits;
        self.readings.retain_mut(|reading| match reading.reader.push(line) {
            Ok(Some(row)) => {
                reading.rows += 1;
                fits(&row)
            }
            Ok(None) => true,
            Err(_) => false,
        });

        if self.readings.iter().any(|reading| reading.is_complete() && !reading.reader.has_bare_quote) {
            self.readings.retain(|reading| !reading.reader.has_bare_quote);
        }

        match self.readings.as_slice() {
            [] => {
                let count = |separator: &u8| line.iter().filter(|byte| *byte == separator).count();
                so_far.map(|_| SEPARATORS.into_iter().rev().max_by_key(count))
            }
            [only] => Ok(Some(only.reader.separator)),
            [first, ..] if first.rows > AMBIGUOUS_ROWS_MAX || self.bytes > ROW_BYTES_MAX => self.finish().map(Some),
            _ => Ok(None),
        }
    }

    /// Returns the separator, assuming that the input ends here. Fails if several still fit.
    pub fn finish(&self) -> Result<u8, CsvError> {
        let mut complete = self.readings.iter().filter(|reading| reading.is_complete());
        match (complete.next(), complete.next()) {
            (Some(one), Some(other)) => {
                Err(CsvError::Ambiguous { one: one.reader.separator, other: other.reader.separator })
            }
            (only, _) => Ok(only.or(self.readings.first()).map_or(b',', |reading| reading.reader.separator)),
        }
    }
}

impl SeparatorReading {
    fn is_complete(&self) -> bool {
        self.rows > 0 && !self.reader.is_open
    }
}

/// A cell to write.
pub enum CsvCell<'a> {
    /// An empty cell, without even quotes.
    Null,
    /// Text for a program to read. It is quoted only if it is empty or contains a comma, a quote or a line break.
    Exact(&'a str),
    /// A JSON number for a spreadsheet. An integer whose last digits a spreadsheet would lose, such as an ID, is prefixed
    /// with an apostrophe.
    Number(&'a str),
    /// Text for a spreadsheet. It is quoted, because spreadsheets in many locales also split at semicolons. Quotes do
    /// not keep a spreadsheet from evaluating or converting it, so text that is at risk is prefixed with an apostrophe.
    /// That includes harmless digits such as `81.32`: as a number among texts such as `59.90`, they would give their
    /// column a wrong sum.
    Text(&'a str),
}

impl CsvCell<'_> {
    /// Appends the cell according to RFC 4180.
    pub fn write(self, out: &mut String) {
        match self {
            Self::Null => {}
            Self::Exact(text) if text.is_empty() || text.contains([',', '"', '\r', '\n']) => quote(out, "", text),
            Self::Number(digits) if is_long_integer(digits) => quote(out, "'", digits),
            Self::Exact(text) | Self::Number(text) => out.push_str(text),
            Self::Text(text) if is_formula(text) || is_convertible(text) => quote(out, "'", text),
            Self::Text(text) => quote(out, "", text),
        }
    }
}

/// Formats one row, with commas and the given line ending.
pub fn write_row<'a>(cells: impl IntoIterator<Item = CsvCell<'a>>, ending: &str) -> String {
    let mut row = String::new();
    for (index, cell) in cells.into_iter().enumerate() {
        row.extend((index > 0).then_some(','));
        cell.write(&mut row);
    }
    row + ending
}

fn quote(out: &mut String, prefix: &str, text: &str) {
    out.push('"');
    out.push_str(prefix);
    for piece in text.split_inclusive('"') {
        out.push_str(piece);
        out.extend(piece.ends_with('"').then_some('"'));
    }
    out.push('"');
}

/// Returns true if a spreadsheet would lose the last digits of this JSON number.
pub fn is_long_integer(number: &str) -> bool {
    let digits = number.trim_start_matches('-');
    digits.len() > EXACT_DIGITS_MAX && digits.bytes().all(|byte| byte.is_ascii_digit())
}

/// Returns true if a spreadsheet in some locale may take `text` for a number, an amount, a date, a time or a Boolean.
/// Only English words are recognized.
fn is_convertible(text: &str) -> bool {
    let is_numeric =
        |letter: char| letter.is_ascii_digit() || letter.is_whitespace() || NUMERIC_SIGNS.contains(&letter);
    ["true", "false"].iter().any(|word| text.eq_ignore_ascii_case(word))
        || text.bytes().any(|byte| byte.is_ascii_digit()) && text.split(is_numeric).all(is_date_word)
}

fn is_date_word(word: &str) -> bool {
    let begins = |month: &&str| month.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word));
    ["", "e", "am", "pm"].iter().any(|known| known.eq_ignore_ascii_case(word))
        || word.len() >= 3 && MONTHS.iter().any(begins)
}

fn is_formula(text: &str) -> bool {
    let visible = text.trim_start_matches(|letter: char| letter.is_whitespace() || letter.is_control());
    text.starts_with(['\t', '\r', '\n']) || visible.starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠'])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rows of two cells, as `KEY=VALUE`.
    fn read(text: &str) -> Result<Vec<String>, CsvError> {
        let mut search = SeparatorSearch::new(2..=2, |_| true);
        let found = text.split('\n').find_map(|line| search.push(line.as_bytes()).transpose());
        let mut reader = CsvReader::new(found.unwrap_or_else(|| search.finish())?, 2..=2);
        let mut rows = Vec::new();
        for line in text.split('\n') {
            rows.extend(reader.push(line.as_bytes())?.map(|row| String::from_utf8(row.join(&b'=')).unwrap()));
        }
        rows.extend(reader.is_open().then(|| "open".to_owned()));
        Ok(rows)
    }

    #[test]
    fn rows_are_read_as_spreadsheets_write_them() {
        for (text, expected) in [
            ("", &[][..]),
            ("a,1\n\n,\nb,,,", &["a=1", "b="]),
            ("\"Doe, J\",\"say \"\"hi\"\"\"", &["Doe, J=say \"hi\""]),
            ("sep=;\na,b;\"1\n\n\"\"2\"\"\n\"\nc;5\" disk", &["a,b=1\n\n\"2\"\n", "c=5\" disk"]),
            ("\"sep=|\"\r\na;b|1,5\r\n", &["a;b=1,5"]),
            ("sku;price\nA-17;12,50", &["sku=price", "A-17=12,50"]),
            ("A-17;12,50\nA-18;13", &["A-17=12,50", "A-18=13"]),
            ("A-17\t12,50\nA-18\t13", &["A-17=12,50", "A-18=13"]),
            ("a,x;y\nb,z", &["a=x;y", "b=z"]),
            ("A-17;\"12,50\"", &["A-17=12,50"]),
            ("a,\"1", &["open"]),
            ("a,\"1\r2\"\r", &["a=1\r2"]),
            ("a,\"x;\"", &["a=x;"]),
            ("a;\"x,y\nz\"\r\nb;2\r\n", &["a=x,y\nz", "b=2"]),
            ("a,1\n\u{feff}b,\"\"", &["a=1", "\u{feff}b="]),
        ] {
            assert_eq!(read(text).expect(text), expected, "{text}");
        }
    }

    #[test]
    fn doubtful_rows_are_refused() {
        let ambiguous = CsvError::Ambiguous { one: b',', other: b';' };
        let long = "A-17;12,50\n".repeat(AMBIGUOUS_ROWS_MAX + 1) + "A-18;13";
        for (text, expected) in [
            ("A-17;12,50", ambiguous),
            ("A-17;12,50\nA-18;13,00\n", ambiguous),
            ("A-17;12,50\ntotal", ambiguous),
            (long.as_str(), ambiguous),
            ("a\t1,5", CsvError::Ambiguous { one: b',', other: b'\t' }),
            ("a", CsvError::Width { cells: 1, separator: b',' }),
            ("a;1;2", CsvError::Width { cells: 3, separator: b';' }),
            ("a,1\nb;2", CsvError::Width { cells: 1, separator: b',' }),
            ("a,1,\"x\ny", CsvError::Width { cells: 3, separator: b',' }),
            ("a;1,5\rb;2\r", CsvError::CarriageReturns),
            ("\"a\"b,1", CsvError::TextAfterQuote),
            ("a,\"1\nb,\"2\"", CsvError::TextAfterQuote),
        ] {
            assert_eq!(read(text), Err(expected), "{text}");
        }
    }

    #[test]
    fn a_spreadsheet_keeps_every_digit() {
        for text in [
            "007",
            "12345678901234567890",
            "400638133393",
            "12E3",
            "1.10",
            "1-2",
            "10:30",
            "1,000",
            " 7",
            "-0",
            "\u{a0}007",
            "Jan 5",
            "SEPT2",
            "10:30 AM",
            "true",
        ] {
            assert_eq!(write_row([CsvCell::Text(text)], ""), format!("\"'{text}\""));
        }
        let numbers = ["-12.50", "1e3", "1797602400000", "9007199254740993"].map(CsvCell::Number);
        assert_eq!(write_row(numbers, ""), "-12.50,1e3,1797602400000,\"'9007199254740993\"");
    }

    #[test]
    fn the_digits_of_a_cell_do_not_change_its_type() {
        let amounts = ["59.90", "81.32", "7", "-0.30000000000000004"];
        assert_eq!(write_row(amounts.map(CsvCell::Number), ""), amounts.join(","));
        assert_eq!(write_row(amounts.map(CsvCell::Text), ""), amounts.map(|text| format!("\"'{text}\"")).join(","));
    }

    #[test]
    fn a_spreadsheet_reads_text_and_no_formula() {
        for (text, expected) in [
            ("=cmd|' /C calc'!A0", "'=cmd|' /C calc'!A0"),
            ("  @SUM(1)", "'  @SUM(1)"),
            ("-1+1", "'-1+1"),
            ("+49", "'+49"),
            ("\tx", "'\tx"),
            ("＝1", "'＝1"),
            ("北京, \"a\";=b\nc", "北京, \"a\";=b\nc"),
        ] {
            let row = write_row([CsvCell::Exact("-12.50"), CsvCell::Text(text)], "\r\n");
            assert_eq!(read(&row), Ok(vec![format!("-12.50={expected}")]));
        }
        let cells = [CsvCell::Null, CsvCell::Text(""), CsvCell::Text("a"), CsvCell::Exact("=,")];
        assert_eq!(write_row(cells, "\n"), ",\"\",\"a\",\"=,\"\n");
    }
}
