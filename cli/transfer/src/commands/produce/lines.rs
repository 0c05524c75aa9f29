//! Reads standard input in rounds, each with the lines that are currently available. Lines from a slow writer are thus
//! sent at once, and those of a file in large batches.
//!
//! With `--raw`, no input is text. Otherwise CSV and JSON are text, and so are plain lines that come from a Windows
//! file, which the first line shows, end with CR alone, or have a byte order mark or a named encoding. Text must be
//! valid UTF-8 after its conversion, and loses its byte order mark. If its first line ends with CR or CRLF, those line
//! endings are dropped too. All other input keeps its bytes.

use std::collections::VecDeque;
use std::fmt::Display;
use std::io::{self, BufRead, BufReader, Read};

use bytes::Bytes;
use encoding_rs::Encoding;
use odradek_node::World;
use odradek_node::world::DiskWork;
use odradek_terminal::output;
use tokio::sync::mpsc;

use super::BATCH_BYTES_MAX;
use super::charset::Utf8Reader;
use crate::args::{ProduceArgs, ProduceFormat};

/// The limit on the length of a line, including its ending.
const LINE_BYTES_MAX: usize = 64 << 20;

#[derive(Clone, Copy)]
pub struct TextOptions {
    format: ProduceFormat,
    encoding: Option<&'static Encoding>,
    is_raw: bool,
}

impl TextOptions {
    pub fn of(command: &ProduceArgs) -> Self {
        Self { format: command.format, encoding: command.charset, is_raw: command.raw }
    }
}

pub struct LineRounds {
    receiver: mpsc::Receiver<io::Result<Vec<Bytes>>>,
    /// Rounds that `look_ahead` has read, and that `recv` has not returned yet.
    ahead: VecDeque<io::Result<Vec<Bytes>>>,
}

impl LineRounds {
    /// Returns the next round of lines, or `None` at the end of the input. It is cancel-safe.
    pub async fn recv(&mut self) -> Option<io::Result<Vec<Bytes>>> {
        match self.ahead.pop_front() {
            Some(round) => Some(round),
            None => self.receiver.recv().await,
        }
    }

    /// Peeks at one more round, which [`Self::recv`] will still return. Returns `None` at the end of the input or on an
    /// error.
    pub async fn look_ahead(&mut self) -> Option<&[Bytes]> {
        let round = self.receiver.recv().await?;
        self.ahead.push_back(round);
        self.ahead.back()?.as_deref().ok()
    }
}

/// Starts reading standard input on the blocking pool. An error begins with its line number.
pub fn read_stdin(world: &World, options: TextOptions) -> LineRounds {
    let (sender, receiver) = mpsc::channel(2);
    let read = move || {
        let mut reader = match LineReader::open(io::stdin(), options) {
            Ok(reader) => reader,
            Err(error) => return drop(sender.blocking_send(Err(at_line(1, error)))),
        };
        loop {
            let mut lines = Vec::new();
            let outcome = reader.round(&mut lines);
            let is_over = lines.is_empty() || sender.blocking_send(Ok(lines)).is_err();
            match outcome {
                Err(error) => return drop(sender.blocking_send(Err(error))),
                Ok(()) if is_over => return,
                Ok(()) => {}
            }
        }
    };
    world.disk.execute(DiskWork::Request.into(), Box::new(read));
    LineRounds { receiver, ahead: VecDeque::new() }
}

fn at_line(number: u64, error: impl Display) -> io::Error {
    io::Error::other(format!("line {number}: {error}"))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum LineEnding {
    Lf,
    /// A line ends with LF, and a CR before it is dropped.
    CrLf,
    /// A line ends with CR, as Excel for the Mac writes it, or with either of the other endings.
    Cr,
}

struct LineReader<'a> {
    input: BufReader<Box<dyn Read + 'a>>,
    options: TextOptions,
    /// `None` until the first line, or the first row of CSV, has ended. With `--raw`, it is always `Lf`.
    ending: Option<LineEnding>,
    /// True if every line must be valid UTF-8.
    is_text: bool,
    /// True within a quoted cell of the first row of CSV.
    is_quoted: bool,
    /// True if the last line ended with CR, so that a following LF belongs to its ending.
    is_after_cr: bool,
    warns_of_encoding: bool,
    line_count: u64,
}

impl<'a> LineReader<'a> {
    /// Waits for the first bytes of `input`, which may declare its encoding.
    fn open(input: impl Read + 'a, options: TextOptions) -> io::Result<Self> {
        let mut input = BufReader::with_capacity(BATCH_BYTES_MAX, input);
        let start = input.fill_buf()?;
        let declared = Encoding::for_bom(start).map(|(encoding, _)| encoding);
        let encoding = if options.is_raw { None } else { declared.or(options.encoding) };
        let input: Box<dyn Read + 'a> = match encoding {
            // At a terminal, reading again after the end of the input would block.
            _ if start.is_empty() => Box::new(io::empty()),
            Some(encoding) => Box::new(Utf8Reader::new(input, encoding)),
            None => Box::new(input),
        };
        Ok(Self {
            input: BufReader::with_capacity(BATCH_BYTES_MAX, input),
            options,
            ending: options.is_raw.then_some(LineEnding::Lf),
            is_text: !options.is_raw && (encoding.is_some() || options.format != ProduceFormat::Lines),
            is_quoted: false,
            is_after_cr: false,
            warns_of_encoding: !options.is_raw,
            line_count: 0,
        })
    }

    /// Waits for one line, and adds it to `lines` together with the lines that are already buffered. Adds nothing at
    /// the end of the input.
    fn round(&mut self, lines: &mut Vec<Bytes>) -> io::Result<()> {
        let is_first = self.line_count == 0;
        let mut bytes = 0;
        while lines.is_empty() || bytes < BATCH_BYTES_MAX && self.has_buffered_line() {
            let line = match self.line() {
                Ok(Some(line)) => line,
                Ok(None) => break,
                // Refuse the first round as a whole, so that the corrected command writes no record twice.
                Err(error) if is_first => {
                    lines.clear();
                    return Err(at_line(self.line_count + 1, format_args!("{error}. Nothing was written")));
                }
                Err(error) => return Err(at_line(self.line_count + 1, error)),
            };
            // Allow for each record's overhead in a batch.
            bytes += line.len() + 16;
            self.line_count += 1;
            lines.push(line.into());
        }
        Ok(())
    }

    fn has_buffered_line(&self) -> bool {
        let buffer = self.input.buffer();
        if self.ending != Some(LineEnding::Cr) {
            return buffer.contains(&b'\n');
        }
        let next = if self.is_after_cr { buffer.strip_prefix(b"\n").unwrap_or(buffer) } else { buffer };
        memchr::memchr2(b'\r', b'\n', next).is_some()
    }

    /// Returns the next line without its ending, or `None` at the end of the input.
    fn line(&mut self) -> io::Result<Option<Vec<u8>>> {
        if std::mem::take(&mut self.is_after_cr) {
            self.skip_lf()?;
        }

        let mut line = Vec::new();
        match self.ending {
            Some(ending) => self.read_to_ending(&mut line, ending == LineEnding::Cr)?,
            None if self.options.format == ProduceFormat::Lines => self.read_first_plain_line(&mut line)?,
            None => self.read_first_row(&mut line)?,
        }
        if line.is_empty() {
            return Ok(None);
        }
        self.check_encoding(&line)?;

        let has_lf = line.pop_if(|last| *last == b'\n').is_some();
        match self.ending {
            Some(LineEnding::CrLf) if has_lf => drop(line.pop_if(|last| *last == b'\r')),
            Some(LineEnding::Cr) if !has_lf => self.is_after_cr = line.pop_if(|last| *last == b'\r').is_some(),
            _ => {}
        }
        Ok(Some(line))
    }

    /// Appends the input to `line`, up to and including the next LF, or also CR if `ends_at_cr` is true.
    fn read_to_ending(&mut self, line: &mut Vec<u8>, ends_at_cr: bool) -> io::Result<()> {
        loop {
            let buffer = self.input.fill_buf()?;
            let found = memchr::memchr2(b'\n', if ends_at_cr { b'\r' } else { b'\n' }, buffer);
            let length = found.map_or(buffer.len(), |at| at + 1);
            if line.len() + length >= LINE_BYTES_MAX {
                return Err(io::Error::other(format!("the line is longer than {LINE_BYTES_MAX} bytes")));
            }
            line.extend_from_slice(&buffer[..length]);
            self.input.consume(length);
            if found.is_some() || length == 0 {
                return Ok(());
            }
        }
    }

    /// Consumes the next byte if it is LF, and returns true in that case.
    fn skip_lf(&mut self) -> io::Result<bool> {
        let is_lf = self.input.fill_buf()?.starts_with(b"\n");
        self.input.consume(is_lf.into());
        Ok(is_lf)
    }

    /// Reads the first line of `--format lines`, which shows whether the input is a text file from Windows or an old
    /// Mac.
    fn read_first_plain_line(&mut self, line: &mut Vec<u8>) -> io::Result<()> {
        self.read_to_ending(line, false)?;

        // Only a file without any LF has CR endings. In other input, a CR is part of its line.
        if !line.ends_with(b"\n") && line.contains(&b'\r') && is_printable(line) {
            self.input = BufReader::with_capacity(BATCH_BYTES_MAX, Box::new(io::Cursor::new(std::mem::take(line))));
            self.is_text = true;
            self.ending = Some(LineEnding::Cr);
            return self.read_to_ending(line, true);
        }

        let is_utf8 = !line.contains(&0) && std::str::from_utf8(line).is_ok();
        let is_windows = line.ends_with(b"\r\n") && (is_utf8 || is_printable(line));
        self.is_text |= is_windows;
        self.ending = Some(if is_windows { LineEnding::CrLf } else { LineEnding::Lf });
        Ok(())
    }

    /// Reads a line of the first row of CSV or JSON. The first line ending outside quotes is that of the whole input.
    fn read_first_row(&mut self, line: &mut Vec<u8>) -> io::Result<()> {
        loop {
            let start = line.len();
            self.read_to_ending(line, true)?;
            if self.options.format == ProduceFormat::Csv {
                for at in memchr::memchr_iter(b'"', &line[start..]).map(|at| start + at) {
                    // A quote within a word, as in `5" disk`, opens no cell.
                    self.is_quoted = !self.is_quoted && !line[..at].last().is_some_and(u8::is_ascii_alphanumeric);
                }
            }

            match line[start..].last() {
                Some(b'\r') if self.is_quoted => continue,
                Some(b'\r') if self.skip_lf()? => {
                    line.push(b'\n');
                    self.ending = Some(LineEnding::CrLf);
                }
                Some(b'\r') => self.ending = Some(LineEnding::Cr),
                Some(b'\n') if !self.is_quoted => self.ending = Some(LineEnding::Lf),
                _ => {}
            }
            return Ok(());
        }
    }

    fn check_encoding(&mut self, line: &[u8]) -> io::Result<()> {
        if self.is_text {
            // UTF-16 without a byte order mark can be valid UTF-8, with a zero beside each letter.
            let is_wide = self.line_count == 0 && self.options.encoding.is_none() && line.contains(&0);
            let example = if is_wide { "utf-16le" } else { "windows-1252 or --encoding gbk" };
            if is_wide || std::str::from_utf8(line).is_err() {
                return Err(io::Error::other(format!(
                    "the text is not UTF-8; name its encoding, as in --encoding {example}, or keep its bytes with --raw"
                )));
            }
        } else if self.warns_of_encoding && std::str::from_utf8(line).is_err() {
            // Only the first such line is judged, because some line of binary input is bound to look like text.
            self.warns_of_encoding = false;
            if is_printable(line) && line.iter().any(u8::is_ascii_alphanumeric) {
                output::note(&format!(
                    "warning: line {} is not UTF-8, and its bytes are stored; --encoding converts text, and --raw ends this \
                     warning",
                    self.line_count + 1
                ));
            }
        }
        Ok(())
    }
}

/// Returns true if `line` may be text in an encoding that extends ASCII.
fn is_printable(line: &[u8]) -> bool {
    line.iter().all(|byte| !byte.is_ascii_control() || byte.is_ascii_whitespace())
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINES: TextOptions = TextOptions { format: ProduceFormat::Lines, encoding: None, is_raw: false };
    const CSV: TextOptions = TextOptions { format: ProduceFormat::Csv, ..LINES };
    const RAW: TextOptions = TextOptions { is_raw: true, ..LINES };

    fn rounds(input: impl Read, options: TextOptions) -> io::Result<Vec<Vec<Bytes>>> {
        let mut reader = LineReader::open(input, options)?;
        let round = || {
            let mut lines = Vec::new();
            reader.round(&mut lines).map(|()| (!lines.is_empty()).then_some(lines)).transpose()
        };
        std::iter::from_fn(round).collect()
    }

    fn lines(input: &[u8], options: TextOptions) -> Vec<Bytes> {
        rounds(input, options).expect("read").concat()
    }

    #[test]
    fn a_round_has_all_buffered_lines() {
        assert_eq!(rounds(&b"a\n\nb\nlast"[..], LINES).expect("read"), [vec!["a", "", "b"], vec!["last"]]);
        assert_eq!(rounds(&b"a\r\rb\r\nlast"[..], CSV).expect("read"), [vec!["a", "", "b"], vec!["last"]]);
    }

    #[test]
    fn files_from_windows_have_the_same_records() {
        let text = "\u{feff}Köln\r\n\r\n\u{10a}😀\r\nlast";
        let utf16 = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
        for input in [text.as_bytes().to_vec(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            assert_eq!(lines(&input, LINES), ["Köln", "", "\u{10a}😀", "last"]);
            assert_eq!(lines(&input, RAW).join(&b'\n'), input);
        }
    }

    #[test]
    fn plain_lines_may_end_with_cr_alone() {
        for input in ["a:1\rb:2\r", "a:1\rb:2"] {
            assert_eq!(lines(input.as_bytes(), LINES), ["a:1", "b:2"]);
            assert_eq!(lines(input.as_bytes(), RAW), [input]);
        }
        assert_eq!(lines(b"10%\r20%\ndone", LINES), ["10%\r20%", "done"]);
    }

    #[test]
    fn other_input_keeps_its_bytes() {
        for input in [&b"\xff\x00\x01\nx"[..], b"\x80\x01\r\nx", b"a\nb\r\nc\rd"] {
            assert_eq!(lines(input, LINES).join(&b'\n'), input);
        }
    }

    #[test]
    fn binary_input_that_begins_like_a_byte_order_mark_needs_raw() {
        let input = b"\xff\xfe\x01";
        let error = rounds(&input[..], LINES).expect_err("half a character");
        assert!(error.to_string().contains("--raw keeps its bytes"), "{error}");
        assert_eq!(lines(input, RAW), [&input[..]]);
    }

    #[test]
    fn the_first_row_decides_the_line_ending_wherever_the_input_is_divided() {
        for (input, expected) in [
            ("a,1\rb,2\r", &["a,1", "b,2"][..]),
            ("a,\"1\n2\"\rb,2\r\nc,3", &["a,\"1", "2\"", "b,2", "c,3"]),
            ("a,5\" disk\rb,2", &["a,5\" disk", "b,2"]),
            ("a,\"1\"\"\r2\"\nb,\r2", &["a,\"1\"\"\r2\"", "b,\r2"]),
            ("a,1\r\nb,\"1\r2\"\r\n", &["a,1", "b,\"1\r2\""]),
        ] {
            for at in 0..input.len() {
                let (head, tail) = input.as_bytes().split_at(at);
                assert_eq!(rounds(head.chain(tail), CSV).expect(input).concat(), expected, "{input:?} at {at}");
            }
        }
    }

    #[test]
    fn a_character_may_span_two_reads() {
        let gbk = TextOptions { encoding: Some(encoding_rs::GBK), ..CSV };
        assert_eq!(rounds(b"a,\xb1".chain(&b"\xb1\r\n"[..]), gbk).expect("read").concat(), ["a,北"]);
        let error = rounds(&b"a,1\nb,\xb1"[..], gbk).expect_err("half a character");
        assert!(error.to_string().starts_with("line 2: the text is not GBK"), "{error}");
    }
}
