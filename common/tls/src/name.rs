//! Distinguished names as Java's `X500Principal.getName()` prints them (RFC 2253). ACLs and mapping rules depend on
//! this text.

use x509_parser::asn1_rs::{Any, Tag, ToDer};
use x509_parser::x509::{AttributeTypeAndValue, X509Name};

/// The attributes that have a keyword in RFC 2253. Others are printed as their OID, with the value's encoding in hex.
const KEYWORDS: [(&str, &[u64]); 9] = [
    ("CN", &[2, 5, 4, 3]),
    ("C", &[2, 5, 4, 6]),
    ("L", &[2, 5, 4, 7]),
    ("ST", &[2, 5, 4, 8]),
    ("STREET", &[2, 5, 4, 9]),
    ("O", &[2, 5, 4, 10]),
    ("OU", &[2, 5, 4, 11]),
    ("UID", &[0, 9, 2342, 19_200_300, 100, 1, 1]),
    ("DC", &[0, 9, 2342, 19_200_300, 100, 1, 25]),
];

/// A distinguished name, normalised for comparison as in Java: UTF-8 and printable strings of attributes with a keyword
/// are in lower case without repeated spaces, and the most general part comes first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ComparableName(Vec<Vec<(Vec<u8>, ComparableValue)>>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ComparableValue {
    Text(String),
    Encoded(u32, Vec<u8>),
}

impl ComparableName {
    pub fn of(name: &X509Name<'_>) -> Self {
        let comparable = |attribute: &AttributeTypeAndValue<'_>| {
            let value = attribute.attr_value();
            let is_text = matches!(value.tag(), Tag::Utf8String | Tag::PrintableString) && keyword(attribute).is_some();
            let words = |text: String| text.split(' ').filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ");
            let value = match text(value).filter(|_| is_text) {
                Some(text) => ComparableValue::Text(words(text).to_lowercase()),
                None => ComparableValue::Encoded(value.tag().0, value.data.to_vec()),
            };
            (attribute.attr_type().as_bytes().to_vec(), value)
        };
        let mut parts: Vec<Vec<_>> = name.iter().map(|part| part.iter().map(comparable).collect()).collect();
        parts.iter_mut().for_each(|part| part.sort());
        Self(parts)
    }

    pub fn is_within(&self, base: &Self) -> bool {
        self.0.starts_with(&base.0)
    }
}

pub fn number_of(keyword: &str) -> Option<&'static [u64]> {
    KEYWORDS.iter().find(|(known, _)| known.eq_ignore_ascii_case(keyword)).map(|(_, number)| *number)
}

/// Formats a distinguished name by RFC 2253: the most specific part comes first, which is the reverse of the encoding.
pub fn rfc_2253(name: &X509Name<'_>) -> String {
    let parts = name.iter().map(|part| part.iter().map(attribute_text).collect::<Vec<_>>().join("+"));
    let mut parts: Vec<String> = parts.collect();
    parts.reverse();
    parts.join(",")
}

/// Returns the attributes that have a keyword and a text value, unescaped, the most specific first.
pub fn attributes(name: &X509Name<'_>) -> Vec<(String, String)> {
    let known = |attribute| Some((keyword(attribute)?.to_owned(), text(attribute.attr_value())?));
    let mut attributes: Vec<_> = name.iter_attributes().filter_map(known).collect();
    attributes.reverse();
    attributes
}

fn keyword(attribute: &AttributeTypeAndValue<'_>) -> Option<&'static str> {
    let number: Vec<u64> = attribute.attr_type().iter()?.collect();
    KEYWORDS.iter().find(|(_, known)| **known == *number).map(|(keyword, _)| *keyword)
}

fn attribute_text(attribute: &AttributeTypeAndValue<'_>) -> String {
    let value = attribute.attr_value();
    let encoded = || hex::encode(value.to_der_vec().unwrap_or_default());
    match (keyword(attribute), text(value)) {
        (Some(keyword), Some(text)) => format!("{keyword}={}", escaped(&text)),
        (Some(keyword), None) => format!("{keyword}=#{}", encoded()),
        (None, _) => format!("{}=#{}", attribute.attr_type().to_id_string(), encoded()),
    }
}

fn text(value: &Any<'_>) -> Option<String> {
    let utf8 = || String::from_utf8(value.data.to_vec()).ok();
    match value.tag() {
        Tag::Utf8String | Tag::PrintableString | Tag::Ia5String | Tag::GeneralString => utf8(),
        Tag::T61String => utf8().or_else(|| Some(value.data.iter().copied().map(char::from).collect())),
        Tag::BmpString => {
            let (units, odd) = value.data.as_chunks::<2>();
            let units = units.iter().copied().map(u16::from_be_bytes);
            char::decode_utf16(units).collect::<Result<String, _>>().ok().filter(|_| odd.is_empty())
        }
        _ => None,
    }
}

fn escaped(value: &str) -> String {
    let blanks = [' ', '\r'];
    let inner = value.len() - value.trim_start_matches(blanks).len()..value.trim_end_matches(blanks).len();
    let mut text = String::with_capacity(value.len());
    for (at, character) in value.char_indices() {
        if character == '\0' {
            text.push_str("\\00");
            continue;
        }
        if ",=+<>#;\"\\".contains(character) || !inner.contains(&at) {
            text.push('\\');
        }
        text.push(character);
    }
    text
}
