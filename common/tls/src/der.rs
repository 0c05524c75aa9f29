//! Splits and joins elements of ASN.1's DER, for the few structures that the libraries do not expose.

pub const INTEGER: u8 = 0x02;
pub const BIT_STRING: u8 = 0x03;
pub const OCTET_STRING: u8 = 0x04;
pub const OID: u8 = 0x06;
pub const SEQUENCE: u8 = 0x30;
/// The explicit tag `[0]`.
pub const FIELD_0: u8 = 0xa0;
pub const FIELD_1: u8 = 0xa1;

#[derive(Clone, Copy, Debug)]
pub struct DerElement<'a> {
    pub tag: u8,
    pub content: &'a [u8],
    /// The element's complete encoding, including its tag and length.
    pub whole: &'a [u8],
}

/// Parses the first DER element of `bytes`. Returns `None` if it is incomplete, or if its length is indefinite or takes
/// more than four bytes.
pub fn first(bytes: &[u8]) -> Option<DerElement<'_>> {
    let (&[tag, short], rest) = bytes.split_first_chunk()?;
    let (len, rest) = match short {
        0..=0x7f => (usize::from(short), rest),
        0x81..=0x84 => {
            let (digits, rest) = rest.split_at_checked(usize::from(short & 0x7f))?;
            (digits.iter().fold(0, |len, digit| len << 8 | usize::from(*digit)), rest)
        }
        _ => return None,
    };
    let content = rest.get(..len)?;
    Some(DerElement { tag, content, whole: bytes.get(..bytes.len() - rest.len() + len)? })
}

/// Iterates over consecutive DER elements, stopping at the first malformed one.
pub fn elements(mut bytes: &[u8]) -> impl Iterator<Item = DerElement<'_>> {
    std::iter::from_fn(move || {
        let element = first(bytes)?;
        bytes = bytes.get(element.whole.len()..)?;
        Some(element)
    })
}

/// Parses consecutive DER elements. Returns `None` unless they cover all of `bytes`.
pub fn all_elements(bytes: &[u8]) -> Option<Vec<DerElement<'_>>> {
    let all: Vec<_> = elements(bytes).collect();
    (all.iter().map(|element| element.whole.len()).sum::<usize>() == bytes.len()).then_some(all)
}

/// Returns the first `N` fields of the DER sequence at the start of `bytes`.
pub fn fields<const N: usize>(bytes: &[u8]) -> Option<[DerElement<'_>; N]> {
    let sequence = first(bytes).filter(|element| element.tag == SEQUENCE)?;
    elements(sequence.content).take(N).collect::<Vec<_>>().try_into().ok()
}

/// Returns the content of a BIT STRING, or `None` if `element` has another type or has unused bits.
pub fn bits(element: DerElement<'_>) -> Option<&[u8]> {
    element.content.strip_prefix(&[0]).filter(|_| element.tag == BIT_STRING)
}

/// Encodes a DER element whose content is the concatenation of `parts`.
pub fn join(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let digits: Vec<u8> = content.len().to_be_bytes().into_iter().skip_while(|digit| *digit == 0).collect();
    let head = match u8::try_from(content.len()) {
        Ok(short @ 0..0x80) => vec![tag, short],
        _ => [&[tag, 0x80 | digits.len() as u8], &digits[..]].concat(),
    };
    [head, content].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joined_elements_split_again_and_truncated_ones_do_not() {
        for len in [0, 1, 127, 128, 255, 256, 70_000] {
            let content = vec![7; len];
            let joined = join(OCTET_STRING, &[&content]);
            assert_eq!(first(&joined).map(|element| element.content), Some(&content[..]), "{len}");
            assert!(first(&joined[..joined.len() - 1]).is_none(), "{len}");
        }
        assert!(first(&[SEQUENCE, 0x80, 0, 0]).is_none());
    }
}
