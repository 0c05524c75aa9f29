//! Converts standard input from another character encoding to UTF-8.
//!
//! The encoding comes from a byte order mark or from `--encoding`. It is never guessed, because most bytes are valid in
//! several encodings. An invalid character is an error, and is never replaced.

use std::io::{self, BufRead, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding};

/// Reads `input` as UTF-8, without its byte order mark. It returns all text before an invalid character, and then an
/// error.
pub struct Utf8Reader<R> {
    input: R,
    decoder: Decoder,
    is_invalid: bool,
    has_ended: bool,
}

impl<R> Utf8Reader<R> {
    pub fn new(input: R, encoding: &'static Encoding) -> Self {
        Self { input, decoder: encoding.new_decoder(), is_invalid: false, has_ended: false }
    }
}

impl<R: BufRead> Read for Utf8Reader<R> {
    /// `buffer` must have room for one character.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while !self.is_invalid && !self.has_ended {
            let source = self.input.fill_buf()?;
            self.has_ended = source.is_empty();
            let (result, read, written) =
                self.decoder.decode_to_utf8_without_replacement(source, buffer, self.has_ended);
            self.input.consume(read);
            self.is_invalid = matches!(result, DecoderResult::Malformed(..));
            if written > 0 {
                return Ok(written);
            }
        }
        if !self.is_invalid {
            return Ok(0);
        }
        let name = self.decoder.encoding().name();
        Err(io::Error::other(format!(
            "the text is not {name}; --encoding names its encoding, and --raw keeps its bytes"
        )))
    }
}
