//! Decodes hand-edited text files, whose encoding may vary.

use encoding_rs::{Encoding, UTF_8, mem};

/// A file is not text.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the file is binary, and a text file is expected")]
pub struct NoText;

/// Decodes a file as UTF-8, as UTF-16 if it has a byte order mark, or else as Latin-1, the encoding in which Java reads
/// `.properties` files.
///
/// # Errors
///
/// Fails if the file is binary.
pub fn decode(bytes: &[u8]) -> Result<String, NoText> {
    let (encoding, mark_bytes) = Encoding::for_bom(bytes).unwrap_or((UTF_8, 0));
    let (_, bytes) = bytes.split_at(mark_bytes);
    let text = encoding.decode_without_bom_handling_and_without_replacement(bytes);
    let text = text.unwrap_or_else(|| mem::decode_latin1(bytes));
    if text.contains('\0') { Err(NoText) } else { Ok(text.into_owned()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_common_encodings_are_read() {
        let text = "broker.rack=Zürich";
        let utf16 = |mark: [u8; 2], bytes: fn(u16) -> [u8; 2]| {
            mark.into_iter().chain(text.encode_utf16().flat_map(bytes)).collect::<Vec<u8>>()
        };
        for (encoding, bytes) in [
            ("UTF-8", text.as_bytes().to_vec()),
            ("UTF-8 with a mark", [b"\xef\xbb\xbf", text.as_bytes()].concat()),
            ("Latin-1", b"broker.rack=Z\xfcrich".to_vec()),
            ("UTF-16LE", utf16([0xff, 0xfe], u16::to_le_bytes)),
            ("UTF-16BE", utf16([0xfe, 0xff], u16::to_be_bytes)),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{encoding}");
        }
        assert_eq!(decode(b"\x7fELF\x02\x01\x01\0\0"), Err(NoText));
    }
}
