//! Reads and writes offsets in the CSV format of Kafka's `kafka-consumer-groups`: `topic,partition,offset`, or
//! `group,topic,partition,offset` for several groups. Names that contain a comma or a quote are quoted.
//!
//! Files exported from spreadsheets are accepted too. They may use semicolons or tabs as separators, and may have a
//! `sep=` line, empty rows and trailing empty cells. Below a header row, the columns may be in any order, and other
//! columns are ignored.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use odradek_terminal::csv::{CsvCell, CsvReader, SEPARATORS, SeparatorSearch, declared_separator, write_row};

/// The number of columns in a file without a header row.
const COLUMNS: RangeInclusive<usize> = 3..=4;
const HEADER_COLUMNS_MAX: usize = 256;
/// The number of lines that are searched for a header row.
const HEADER_LINES_MAX: usize = 20;

/// One row of an offsets CSV file, without its group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OffsetRow {
    pub topic: String,
    pub partition: i32,
    pub offset: i64,
}

/// A header row, with the position of each column that is read.
struct HeaderRow {
    line_number: usize,
    separator: u8,
    width: usize,
    group: Option<usize>,
    /// The topic, the partition and the offset.
    required: [usize; 3],
}

/// Parses the rows of `group` and skips those of other groups. Rows without a group column are only valid if `is_only`
/// says that `group` is the only selected group.
///
/// # Errors
///
/// Returns a message with the first invalid line and its number.
pub fn read(text: &str, group: &str, is_only: bool) -> Result<Vec<OffsetRow>, String> {
    // Excel for the Mac ends lines with a carriage return alone.
    let text = if has_cr_endings(text) { text.replace('\r', "\n").into() } else { Cow::Borrowed(text) };
    let header = find_header(&text)?;
    let mut reader = match &header {
        Some(header) => CsvReader::new(header.separator, header.columns()),
        None => {
            let mut search = SeparatorSearch::new(COLUMNS, |cells| parse(cells).is_some());
            let found = text.lines().find_map(|line| search.push(line.as_bytes()).transpose());
            CsvReader::new(found.unwrap_or_else(|| search.finish()).map_err(|error| error.to_string())?, COLUMNS)
        }
    };
    let wrong = |(number, line): (usize, &str)| {
        let problem = match &header {
            Some(header) if is_only || header.group.is_some() => {
                "needs a topic, and whole numbers as partition and offset, in the columns of the header row"
            }
            _ if is_only => {
                "is not TOPIC,PARTITION,OFFSET or GROUP,TOPIC,PARTITION,OFFSET, and no header row has these names"
            }
            _ => "is not GROUP,TOPIC,PARTITION,OFFSET, which several groups require",
        };
        format!("line {number} {problem}: {line:.200}")
    };

    let mut rows = Vec::new();
    // The line number and text at which the current row starts, for error messages. A quoted cell can span several
    // lines.
    let mut start = (1_usize, "");
    for (number, line) in (1..).zip(text.lines()).skip(header.as_ref().map_or(0, |header| header.line_number)) {
        if !reader.is_open() {
            start = (number, line);
        }
        let Some(mut cells) = reader.push(line.as_bytes()).map_err(|_| wrong(start))? else { continue };
        if let Some(header) = &header {
            header.check_ignored_cells(&cells, group).map_err(|problem| format!("line {} {problem}", start.0))?;
            cells = header.positions().map(|at| std::mem::take(&mut cells[at])).collect();
        }
        match parse(&cells) {
            Some((None, row)) if is_only => rows.push(row),
            Some((Some(of_group), row)) if is_group(of_group, group) => rows.push(row),
            // A spreadsheet exports merged cells this way. Skipping the row would reset only a part of the group.
            Some((Some(of_group), _)) if of_group.trim_ascii().is_empty() => {
                return Err(format!("line {} names no group; fill in the group in every row", start.0));
            }
            Some((Some(_), _)) => {}
            _ => return Err(wrong(start)),
        }
    }

    if reader.is_open() {
        return Err(wrong(start));
    }
    if header.is_some_and(|header| header.width > header.positions().count()) {
        check_unambiguous(&rows)?;
    }
    Ok(rows)
}

/// Returns true if the first line ending outside quotes is a carriage return alone.
fn has_cr_endings(text: &str) -> bool {
    let mut unquoted = text.split('"').step_by(2);
    let ending = unquoted.find_map(|part| part.find(['\r', '\n']).map(|at| &part[at..]));
    ending.is_some_and(|rest| !rest.trim_start_matches('\r').starts_with('\n'))
}

fn is_group(cell: &[u8], group: &str) -> bool {
    [cell, cell.trim_ascii()].contains(&group.as_bytes())
}

/// Returns the file's header row, if it has one. Only lines of fewer than three cells, such as a `sep=` line or a
/// title, may precede it.
fn find_header(text: &str) -> Result<Option<HeaderRow>, String> {
    let declared = text.lines().next().and_then(|line| declared_separator(line.as_bytes()));
    let separators = declared.map_or(SEPARATORS.to_vec(), |separator| vec![separator]);
    for (line_number, line) in (1..=HEADER_LINES_MAX).zip(text.lines()) {
        let mut is_row = false;
        for separator in separators.iter().copied() {
            let row = CsvReader::new(separator, 1..=HEADER_COLUMNS_MAX).push(line.as_bytes());
            let cells = row.ok().flatten().unwrap_or_default();
            if let Some(header) = HeaderRow::parse(line_number, separator, &cells)? {
                return Ok(Some(header));
            }
            is_row |= cells.len() >= *COLUMNS.start();
        }
        if is_row {
            break;
        }
    }
    Ok(None)
}

impl HeaderRow {
    /// Returns `None` unless the cells include `topic`, `partition` and `offset`.
    fn parse(line_number: usize, separator: u8, cells: &[Vec<u8>]) -> Result<Option<Self>, String> {
        let names = Vec::from_iter(cells.iter().map(|cell| String::from_utf8_lossy(cell).trim().to_lowercase()));
        let named = |wanted: &str| Vec::from_iter((0..names.len()).filter(|at| names[*at] == wanted));
        let found = ["topic", "partition", "offset"].map(named);
        if found.iter().any(Vec::is_empty) {
            return Ok(None);
        }

        let mut groups = named("group");
        if groups.is_empty() {
            groups.extend((0..names.len()).filter(|at| names[*at].contains("group")));
        }

        // Beside a column such as "new offset", it is unclear which offsets are meant.
        let is_rival = |at: &usize| names[*at].contains("offset") && !is_log_bound(&names[*at]);
        let offsets = Vec::from_iter((0..names.len()).filter(is_rival));
        if let Some(repeated) = found.iter().chain([&groups, &offsets]).find(|columns| columns.len() > 1) {
            let [first, second] = [0, 1].map(|at| &names[repeated[at]]);
            return Err(format!("line {line_number} has the columns {first:?} and {second:?}; remove one of them"));
        }

        // In Kafka's column order, the first of four columns is the group, whatever its name.
        let required = found.map(|columns| columns[0]);
        let group = groups.first().copied().or((names.len() == 4 && required == [1, 2, 3]).then_some(0));
        Ok(Some(Self { line_number, separator, width: names.len(), group, required }))
    }

    /// Fails if the file has no known group column, but an ignored cell holds the name of `group`. Rows of other groups
    /// would otherwise be applied to it.
    fn check_ignored_cells(&self, cells: &[Vec<u8>], group: &str) -> Result<(), String> {
        let names_group = |at: &usize| !self.required.contains(at) && is_group(&cells[*at], group);
        match (0..cells.len()).find(names_group) {
            Some(at) if self.group.is_none() => {
                Err(format!("has the group's name in column {}; name that column \"group\", or remove it", at + 1))
            }
            _ => Ok(()),
        }
    }

    /// Returns the positions of the columns that are read, in Kafka's order.
    fn positions(&self) -> impl Iterator<Item = usize> {
        self.group.into_iter().chain(self.required)
    }

    fn columns(&self) -> RangeInclusive<usize> {
        self.positions().max().map_or(0, |last| last + 1)..=self.width
    }
}

/// Returns true if a column's name contains `log` or `end`, as `LOG-END-OFFSET` does. It is then taken for the start or
/// the end of the log.
fn is_log_bound(name: &str) -> bool {
    name.contains("log") || name.contains("end")
}

/// Fails if a partition has two offsets, which an ignored column, such as a date, may have told apart.
fn check_unambiguous(rows: &[OffsetRow]) -> Result<(), String> {
    let mut offsets = BTreeMap::new();
    for OffsetRow { topic, partition, offset } in rows {
        if let Some(other) = offsets.insert((topic, partition), offset).filter(|other| *other != offset) {
            return Err(format!("{topic}:{partition} has the offsets {other} and {offset}; remove one of the rows"));
        }
    }
    Ok(())
}

/// Parses a row's cells into its group, if it has that column, and its offset. Returns `None` if the row is invalid.
fn parse(cells: &[Vec<u8>]) -> Option<(Option<&[u8]>, OffsetRow)> {
    let [group @ .., topic, partition, offset] = cells else { return None };
    let row = OffsetRow {
        topic: String::from_utf8_lossy(topic).trim().to_owned(),
        partition: whole_number(partition)?.try_into().ok()?,
        offset: whole_number(offset)?,
    };
    let is_valid = !row.topic.is_empty() && row.partition >= 0 && row.offset >= 0;
    is_valid.then_some((group.first().map(Vec::as_slice), row))
}

/// Parses an integer, which pandas writes as `5.0` if its column has an empty cell.
fn whole_number(cell: &[u8]) -> Option<i64> {
    let text = std::str::from_utf8(cell).ok()?.trim();
    text.strip_suffix(".0").unwrap_or(text).parse().ok()
}

/// Formats rows of topic, partition and offset as the CSV that [`read`] parses, with `group` as the first column if it
/// is given.
pub fn write<'a>(group: Option<&str>, rows: impl Iterator<Item = (&'a str, i32, i64)>) -> String {
    let mut text = String::new();
    for (topic, partition, offset) in rows {
        let numbers = [partition.to_string(), offset.to_string()];
        let cells = group.into_iter().chain([topic]).chain(numbers.iter().map(String::as_str));
        text.push_str(&write_row(cells.map(CsvCell::Exact), "\n"));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(topic: &str, partition: i32, offset: i64) -> OffsetRow {
        OffsetRow { topic: topic.to_owned(), partition, offset }
    }

    #[test]
    fn both_forms_are_read_and_one_is_written() {
        let text = "orders,0,5\r\n\n\"a-topic-with-quite-a-long-name\",1,70\n";
        let rows = read(text, "g", true).expect("valid");
        assert_eq!(rows, [row("orders", 0, 5), row("a-topic-with-quite-a-long-name", 1, 70)]);
        let fields = || rows.iter().map(|row| (row.topic.as_str(), row.partition, row.offset));
        let written = write(None, fields());
        assert_eq!(written, "orders,0,5\na-topic-with-quite-a-long-name,1,70\n");
        assert_eq!(read(&written, "g", true).as_ref(), Ok(&rows));
        assert!(read(&written, "g", false).is_err_and(|error| error.contains("line 1")));
        for group in ["g", "the \"g\", or so", "a;b;c", "=g", "two\nlines"] {
            let written = write(Some(group), fields());
            assert_eq!((read(&written, group, false).as_ref(), read(&written, "x", false)), (Ok(&rows), Ok(vec![])));
        }
        let of_many = "g,orders,0,5\nother,orders,0,9\n\"g\",orders,1,6\n\"the \"\"g\"\", or so\",orders,2,7\n";
        assert_eq!(read(of_many, "g", true), Ok(vec![row("orders", 0, 5), row("orders", 1, 6)]));
        assert_eq!(read(of_many, "the \"g\", or so", false), Ok(vec![row("orders", 2, 7)]));
    }

    #[test]
    fn files_from_spreadsheets_are_read() {
        let expected = Ok(vec![row("orders", 0, 5), row("orders", 1, 6)]);
        for text in [
            "orders;0;5\r\norders;1;6\r\n",
            "sep=;\r\norders;0;5\r\norders;1;6\r\n",
            "orders\t0\t5\norders\t1\t6\n",
            "Topic,Partition,Offset\norders,0,5\norders,1,6\n",
            "orders,0,5\norders,1,6\n,,\n\n",
            ";;;\norders;0;5;\n\"\";\"\"\n orders ; 1 ; 6;;\n",
            "topic,partition,offset,\norders,0,5,\norders,1,6,\n",
            "group;topic;partition;offset\ng;orders;0;5\ng;orders;1;6\n",
            "orders,0,5\rorders,1,6\r",
            "topic,partition,offset,note\rorders,0,5,\"a\nb\"\rorders,1,6\r",
            "group,topic,partition,offset,log-end-offset\ng ,orders,0,5,9\ng,orders,1,6,9\n",
            "orders,0.0,5.0\norders,1.0,6.0\n",
            "Offset,Topic,Partition\r5,orders,0\r6,orders,1",
            "Gruppe;topic;partition;offset\ng;orders;0;5\nh;orders;0;9\ng;orders;1;6\n",
            "topic,partition,offset,note\norders,0,5,\"a, b\nc\"\norders,1,6\n",
            "Offsets of Monday;;\n\npartition;lag;Group ID;offset;topic\n0;1,5;g;5;orders\n0;;h;9;orders\n1;;g;6;orders\n",
        ] {
            assert_eq!(read(text, "g", true), expected, "{text}");
        }
        // Offsets of a topic that is called topic.
        assert_eq!(read("topic,0,5", "g", true), Ok(vec![row("topic", 0, 5)]));
    }

    #[test]
    fn errors_name_the_line() {
        for (text, told) in [
            ("orders,0,5\norders;1;6", "line 2"),
            ("orders,0", "line 1"),
            ("orders,x,5", "line 1"),
            (",,\norders,0,", "line 2"),
            ("g,orders,0,", "line 1"),
            ("orders,0,-5", "line 1"),
            ("orders,-1,5", "line 1"),
            (",0,5", "line 1"),
            ("\"orders,0,5", "line 1"),
            ("\"orders\"x,0,5", "line 1"),
            ("a,b,c,d,e", "line 1"),
            ("orders,0,5,note", "no header row has these names"),
            ("orders,0,5\ntopic,partition,offset", "line 2"),
            ("offset,topic,partition\n5,orders,0,7", "line 2 needs a topic"),
            ("topic,partition,offset,offset\norders,0,5,6", "remove one of them"),
            ("topic,partition,offset,new offset\norders,0,5,6", "remove one of them"),
            ("consumer,topic,partition,offset,note\ng,orders,0,5,x\nh,orders,1,9,y", "name that column"),
            ("group,topic,partition,offset\ng,orders,0,5\n,orders,1,6", "line 3 names no group"),
            ("topic,partition,offset,day\norders,0,5,Mon\norders,0,9,Tue", "orders:0 has the offsets 5 and 9"),
        ] {
            let error = read(text, "g", true).expect_err(text);
            assert!(error.contains(told), "{text}: {error}");
        }
    }
}
