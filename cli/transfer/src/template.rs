//! Templates that format records for `consume --format` and `--print`.

use std::cell::LazyCell;
use std::io;
use std::io::Write;

use clap::ValueEnum;
use odradek_client::text::time;
use odradek_filter::field::unquoted;
use odradek_filter::{FieldPath, FieldSet, FieldSlot, HeaderNumber, readable_json};
use odradek_records::{Record, RecordHeader};

/// Fields for `--print`, in the order in which they are printed, which is that of Kafka's console consumer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, ValueEnum)]
pub enum RecordField {
    Timestamp,
    Partition,
    Offset,
    Headers,
    Key,
    Value,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum TemplatePart {
    Text(Vec<u8>),
    Topic,
    Partition,
    Offset,
    /// The record's timestamp in milliseconds since 1970 UTC.
    Timestamp,
    /// The record's timestamp in RFC 3339 format.
    Time,
    LocalTime,
    Key,
    KeyBytes,
    Value,
    ValueBytes,
    /// The value's size as four big-endian bytes, or -1 for a null value.
    ValueLengthPrefix,
    Field(FieldSlot),
    /// The value of the last header with this name.
    Header(String),
    /// All headers, with `between` separating each name from its value: `:` for `--print`, and `=` in a template.
    Headers {
        between: u8,
    },
}

/// The sequence of parts that is printed for each record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Template {
    parts: Vec<TemplatePart>,
    fields: FieldSet,
}

/// The reason why a text is not a valid template.
#[derive(Debug, thiserror::Error)]
pub enum TemplateError {
    #[error("use --output json; --format takes a template such as '%k %v\\n'")]
    Json,
    #[error("the template ends with %; use %% to print one")]
    OpenPercent,
    #[error("a %{{ lacks its }}")]
    OpenBrace,
    #[error(
        "%{0} is unknown; use %t topic, %p partition, %o offset, %k key, %v value, %h headers, %T timestamp, %D date, \
         %L local time, %K and %V sizes, %{{.FIELD}}, %{{header:NAME}}, %%"
    )]
    UnknownDirective(char),
    #[error("a \\ must be followed by n, t, r, 0, \\ or xNN")]
    UnknownEscape,
    #[error("\\x{digits} is not a byte; it takes two hexadecimal digits")]
    NoByte { digits: String },
    #[error(transparent)]
    FieldPath(Box<dyn std::error::Error + Send + Sync>),
}

/// How a template prints keys, values and headers.
#[derive(Clone, Debug)]
pub struct ContentStyle {
    /// The text printed for a null or absent key, value or header.
    pub null: String,
    /// True if the output is a terminal. Control characters other than LF and tab are then escaped, because the
    /// terminal would interpret them, and JSON is shown without needless escapes.
    pub is_terminal: bool,
}

impl ContentStyle {
    /// Writes a header's value. On a terminal, a known binary number is shown in decimal.
    fn write_header(&self, out: &mut impl Write, name: &[u8], value: Option<&[u8]>) -> io::Result<()> {
        match value.and_then(|value| HeaderNumber::of(name, value)) {
            Some(number) if self.is_terminal => write!(out, "{number}"),
            _ => self.write(out, value),
        }
    }

    fn write(&self, out: &mut impl Write, content: Option<&[u8]>) -> io::Result<()> {
        let Some(content) = content else { return out.write_all(self.null.as_bytes()) };
        if !self.is_terminal {
            return out.write_all(content);
        }
        for chunk in content.utf8_chunks() {
            for character in readable_json(chunk.valid()).chars() {
                let mut buffer = [0; 4];
                let bytes = character.encode_utf8(&mut buffer).as_bytes();
                if character.is_control() && !matches!(character, '\n' | '\t') {
                    write!(out, "{}", bytes.escape_ascii())?
                } else {
                    out.write_all(bytes)?
                }
            }
            write!(out, "{}", chunk.invalid().escape_ascii())?;
        }
        Ok(())
    }
}

impl Template {
    /// Returns the template for human-readable search results: local time, partition and offset, key and value.
    pub fn search_result(names_topic: bool) -> Self {
        Self::parse(if names_topic { "%L  %t  %p:%o  %k  %v\n" } else { "%L  %p:%o  %k  %v\n" })
            .expect("the template is valid")
    }

    /// Returns a template that prints the value on a line, preceded by the key if there is a separator.
    pub fn line(key_separator: Option<&[u8]>) -> Self {
        let mut parts = Vec::new();
        if let Some(separator) = key_separator {
            parts.extend([TemplatePart::Key, text(separator)]);
        }
        parts.extend([TemplatePart::Value, text("\n")]);
        Self { parts, fields: FieldSet::default() }
    }

    /// Returns a template that prints `fields` on one line, with the labels and separators of Kafka's console consumer.
    pub fn fields(fields: &[RecordField], key_separator: Option<&[u8]>) -> Self {
        let mut fields = fields.to_vec();
        fields.sort_unstable();
        fields.dedup();
        let separator = text(key_separator.unwrap_or(b"\t"));

        let mut parts = Vec::new();
        for field in fields {
            if !parts.is_empty() {
                parts.push(separator.clone());
            }
            match field {
                RecordField::Timestamp => parts.extend([text("CreateTime:"), TemplatePart::Timestamp]),
                RecordField::Partition => parts.extend([text("Partition:"), TemplatePart::Partition]),
                RecordField::Offset => parts.extend([text("Offset:"), TemplatePart::Offset]),
                RecordField::Headers => parts.push(TemplatePart::Headers { between: b':' }),
                RecordField::Key => parts.push(TemplatePart::Key),
                RecordField::Value => parts.push(TemplatePart::Value),
            }
        }

        parts.push(text("\n"));
        Self { parts, fields: FieldSet::default() }
    }

    /// Parses a template such as `%k: %v\n`.
    pub fn parse(format: &str) -> Result<Self, TemplateError> {
        let mut parts = Vec::new();
        let mut fields = FieldSet::default();
        let mut plain = Vec::new();
        let mut rest = format.chars();

        while let Some(first) = rest.next() {
            let part = match first {
                '\\' => {
                    plain.push(escape(&mut rest)?);
                    continue;
                }
                '%' => match rest.next() {
                    Some('%') => {
                        plain.push(b'%');
                        continue;
                    }
                    Some('{') => named_part(&mut rest, &mut fields)?,
                    Some(letter) => directive(letter)?,
                    None => return Err(TemplateError::OpenPercent),
                },
                other => {
                    plain.extend_from_slice(other.encode_utf8(&mut [0; 4]).as_bytes());
                    continue;
                }
            };

            if !plain.is_empty() {
                parts.push(TemplatePart::Text(std::mem::take(&mut plain)));
            }
            parts.push(part);
        }

        if !plain.is_empty() {
            parts.push(TemplatePart::Text(plain));
        }
        Ok(Self { parts, fields })
    }

    pub fn ends_line(&self) -> bool {
        matches!(self.parts.last(), Some(TemplatePart::Text(text)) if text.ends_with(b"\n"))
    }

    /// Writes `record`. `place` is its topic and partition.
    pub fn write(
        &self,
        out: &mut impl Write,
        place: (&str, i32),
        record: &Record,
        style: &ContentStyle,
    ) -> io::Result<()> {
        let len = |bytes: &Option<bytes::Bytes>| bytes.as_ref().map_or(-1, |bytes| bytes.len() as i64);
        let found = LazyCell::new(|| self.fields.find(record.value.as_deref().unwrap_or_default()));
        for part in &self.parts {
            match part {
                TemplatePart::Text(text) => out.write_all(text)?,
                TemplatePart::Topic => out.write_all(place.0.as_bytes())?,
                TemplatePart::Partition => write!(out, "{}", place.1)?,
                TemplatePart::Offset => write!(out, "{}", record.offset.0)?,
                TemplatePart::Timestamp => write!(out, "{}", record.timestamp.0)?,
                TemplatePart::Time => out.write_all(time::format(record.timestamp.0).as_bytes())?,
                TemplatePart::LocalTime => write!(out, "{}", time::local_as(record.timestamp.0, "%F %T%.3f"))?,
                TemplatePart::Key => style.write(out, record.key.as_deref())?,
                TemplatePart::KeyBytes => write!(out, "{}", len(&record.key))?,
                TemplatePart::Value => style.write(out, record.value.as_deref())?,
                TemplatePart::ValueBytes => write!(out, "{}", len(&record.value))?,
                TemplatePart::ValueLengthPrefix => out.write_all(&(len(&record.value) as i32).to_be_bytes())?,
                TemplatePart::Field(slot) => {
                    let field = found.json(*slot).map(unquoted);
                    style.write(out, field.as_deref().map(str::as_bytes))?;
                }
                TemplatePart::Header(name) => {
                    let header = record.headers.iter().rfind(|header| header.key == *name);
                    style.write_header(out, name.as_bytes(), header.and_then(|header| header.value.as_deref()))?;
                }
                TemplatePart::Headers { between } => write_headers(out, &record.headers, *between, style)?,
            }
        }
        Ok(())
    }
}

fn text(text: impl AsRef<[u8]>) -> TemplatePart {
    TemplatePart::Text(text.as_ref().to_vec())
}

/// Parses the rest of `%{.FIELD}` or `%{header:NAME}`.
fn named_part(rest: &mut std::str::Chars<'_>, fields: &mut FieldSet) -> Result<TemplatePart, TemplateError> {
    let (name, after) = rest.as_str().split_once('}').ok_or(TemplateError::OpenBrace)?;
    *rest = after.chars();
    match name.strip_prefix("header:") {
        Some(header) => Ok(TemplatePart::Header(header.to_owned())),
        None => {
            let path = FieldPath::parse(name).map_err(|error| TemplateError::FieldPath(error.into()))?;
            Ok(TemplatePart::Field(fields.add(&path)))
        }
    }
}

fn directive(letter: char) -> Result<TemplatePart, TemplateError> {
    Ok(match letter {
        't' => TemplatePart::Topic,
        'p' => TemplatePart::Partition,
        'o' => TemplatePart::Offset,
        'T' => TemplatePart::Timestamp,
        'D' => TemplatePart::Time,
        'L' => TemplatePart::LocalTime,
        'R' => TemplatePart::ValueLengthPrefix,
        'k' => TemplatePart::Key,
        'K' => TemplatePart::KeyBytes,
        'v' | 's' => TemplatePart::Value,
        'V' | 'S' => TemplatePart::ValueBytes,
        'h' => TemplatePart::Headers { between: b'=' },
        other => return Err(TemplateError::UnknownDirective(other)),
    })
}

/// Interprets the escape sequences in a separator. A backslash that starts no valid sequence is kept literally.
pub fn unescape(text: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut rest = text;
    while let Some((plain, after)) = rest.split_once('\\') {
        let mut characters = after.chars();
        let (byte, after) = escape(&mut characters).map_or((b'\\', after), |byte| (byte, characters.as_str()));
        bytes.extend(plain.bytes().chain([byte]));
        rest = after;
    }
    bytes.extend(rest.bytes());
    bytes
}

fn escape(rest: &mut std::str::Chars<'_>) -> Result<u8, TemplateError> {
    match rest.next() {
        Some('n') => Ok(b'\n'),
        Some('t') => Ok(b'\t'),
        Some('r') => Ok(b'\r'),
        Some('0') => Ok(0),
        Some('\\') => Ok(b'\\'),
        Some('x') => {
            let digits: String = rest.by_ref().take(2).collect();
            let byte = if digits.len() == 2 { u8::from_str_radix(&digits, 16).ok() } else { None };
            byte.ok_or(TemplateError::NoByte { digits })
        }
        _ => Err(TemplateError::UnknownEscape),
    }
}

fn write_headers(out: &mut impl Write, headers: &[RecordHeader], between: u8, style: &ContentStyle) -> io::Result<()> {
    if headers.is_empty() && between == b':' {
        return out.write_all(b"NO_HEADERS");
    }
    for (index, header) in headers.iter().enumerate() {
        if index > 0 {
            out.write_all(b",")?;
        }
        style.write(out, Some(&header.key))?;
        out.write_all(&[between])?;
        style.write_header(out, &header.key, header.value.as_deref())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use odradek_common::Offset;
    use odradek_common::time::Timestamp;

    use super::*;

    fn printed(template: &Template, record: &Record) -> String {
        let mut out = Vec::new();
        template
            .write(&mut out, ("t", 3), record, &ContentStyle { null: "null".to_owned(), is_terminal: false })
            .expect("written");
        String::from_utf8_lossy(&out).into_owned()
    }

    #[test]
    fn separators_have_escapes() {
        for (typed, meant) in [(r"\t", "\t"), (r"a\x1fb", "a\x1fb"), (r"\\t", r"\t"), (r"\", r"\"), (r"\|", r"\|")] {
            assert_eq!(unescape(typed), meant.as_bytes(), "{typed}");
        }
    }

    #[test]
    fn records_are_printed_as_the_template_says() {
        let header = |key: &str, value: Option<&str>| RecordHeader {
            key: key.to_owned().into(),
            value: value.map(|value| value.to_owned().into()),
        };
        let full = Record {
            offset: Offset(7),
            timestamp: Timestamp(1_763_793_600_250),
            sequence: -1,
            key: Some("k".into()),
            value: Some("värde".into()),
            headers: vec![header("a", Some("1")), header("b", None)],
        };
        let bare = Record { key: None, value: None, headers: Vec::new(), ..full.clone() };
        for (format, of_full, of_bare) in [
            ("%k=%v\\n", "k=värde\n", "null=null\n"),
            ("%t-%p@%o %T", "t-3@7 1763793600250", "t-3@7 1763793600250"),
            ("%D", "2025-11-22T06:40:00.250Z", "2025-11-22T06:40:00.250Z"),
            ("%K %V|%h|", "1 6|a=1,b=null|", "-1 -1||"),
            ("100%% \\t\\\\\\x41ö", "100% \t\\Aö", "100% \t\\Aö"),
            ("%R%s", "\0\0\0\x06värde", "\u{fffd}\u{fffd}\u{fffd}\u{fffd}null"),
            ("%{header:a} %{.a}", "1 null", "null null"),
            ("", "", ""),
        ] {
            let template = Template::parse(format).expect(format);
            assert_eq!(
                (printed(&template, &full), printed(&template, &bare)),
                (of_full.to_owned(), of_bare.to_owned())
            );
        }
        for wrong in ["%", "%z", "%{.a", "%{}", "\\", "\\q", "\\x4", "\\xzz"] {
            assert!(Template::parse(wrong).is_err(), "{wrong}");
        }
        let all = [
            RecordField::Value,
            RecordField::Key,
            RecordField::Headers,
            RecordField::Offset,
            RecordField::Partition,
            RecordField::Timestamp,
        ];
        let labelled = Template::fields(&all, None);
        assert_eq!(
            printed(&labelled, &full),
            "CreateTime:1763793600250\tPartition:3\tOffset:7\ta:1,b:null\tk\tvärde\n"
        );
        assert_eq!(
            printed(&labelled, &bare),
            "CreateTime:1763793600250\tPartition:3\tOffset:7\tNO_HEADERS\tnull\tnull\n"
        );
        assert_eq!(printed(&Template::line(Some(b":")), &full), "k:värde\n");
        assert_eq!(printed(&Template::line(None), &full), "värde\n");
    }

    #[test]
    fn only_a_terminal_shows_escaped_json_as_letters() {
        let stored = r#"{"city": "K\u00f6ln"}"#;
        for (is_terminal, expected) in [(true, r#"{"city": "Köln"}"#), (false, stored)] {
            let mut out: Vec<u8> = Vec::new();
            let style = ContentStyle { null: String::new(), is_terminal };
            style.write(&mut out, Some(stored.as_bytes())).expect("written");
            assert_eq!(out, expected.as_bytes());
        }
    }

    #[test]
    fn only_a_terminal_shows_a_binary_header_as_a_number() {
        let bytes = 4711_i64.to_be_bytes();
        for (is_terminal, expected) in [(true, &b"4711"[..]), (false, &bytes[..])] {
            let mut out: Vec<u8> = Vec::new();
            let style = ContentStyle { null: String::new(), is_terminal };
            style.write_header(&mut out, b"kafka_dlt-original-offset", Some(&bytes[..])).expect("written");
            assert_eq!(out, expected);
        }
    }
}
