//! Resolves the escape sequences of JSON, so that a text is found and shown alike whichever library wrote it.
//!
//! Python's `json.dumps` writes `Köln` as `K\u00f6ln`, Go writes `&` as `\u0026`, and PHP writes `/` as `\/`.

use std::borrow::Cow;
use std::ops::Range;

use jiter::Jiter;
use regex::bytes::Regex;

/// The length of `\uXXXX`.
const UNIT_BYTES: usize = 6;

/// Returns the contents of a JSON string, or any other JSON unchanged.
#[inline]
pub fn unquoted(json: &str) -> Cow<'_, str> {
    let Some(contents) = json.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) else { return json.into() };
    if contents.bytes().any(|byte| byte == b'\\') { resolved(contents, |_| true) } else { contents.into() }
}

/// Returns JSON with the same meaning, in which only quotes, backslashes and control characters are escaped. Any other
/// text is returned unchanged.
pub fn readable_json(text: &str) -> Cow<'_, str> {
    match resolved(text, needs_no_escape) {
        Cow::Owned(readable) if is_json(&readable) => readable.into(),
        _ => text.into(),
    }
}

/// Returns true if `pattern` matches `content` as it is stored or, for JSON, as it is shown or without any escapes.
pub(crate) fn is_match(pattern: &Regex, content: &[u8]) -> bool {
    if pattern.is_match(content) {
        return true;
    }
    if !matches!(content.trim_ascii_start().first(), Some(b'{' | b'[' | b'"'))
        || memchr::memchr(b'\\', content).is_none()
    {
        return false;
    }
    let Ok(json) = simdutf8::basic::from_utf8(content) else { return false };
    let shown = resolved(json, needs_no_escape);
    shown.len() < json.len() && pattern.is_match(shown.as_bytes())
        || shown.contains('\\') && pattern.is_match(resolved(json, |_| true).as_bytes())
}

/// Replaces each half of a surrogate pair that lacks its other half with `\ufffd`, which has the same length. Returns
/// `None` if there is no such half. JavaScript and Python write one when a text is cut inside an emoji.
pub(crate) fn without_lone_surrogates(json: &str) -> Option<String> {
    let mut repaired = None;
    for (place, letter) in escapes(json) {
        if letter.is_none() {
            repaired.get_or_insert_with(|| json.to_owned()).replace_range(place, r"\ufffd");
        }
    }
    repaired
}

fn is_json(text: &str) -> bool {
    let mut parser = Jiter::new(text).with_allow_inf_nan();
    parser.next_skip().is_ok() && parser.finish().is_ok()
}

fn needs_no_escape(letter: char) -> bool {
    !matches!(letter, '"' | '\\') && !letter.is_control()
}

/// Replaces the escape sequences of the characters that `is_chosen` accepts.
fn resolved(json: &str, is_chosen: impl Fn(char) -> bool) -> Cow<'_, str> {
    let mut text = String::new();
    let mut copied = 0;
    for (place, letter) in escapes(json) {
        let letter = letter.unwrap_or(char::REPLACEMENT_CHARACTER);
        if is_chosen(letter) {
            text.reserve(json.len() - copied);
            text.push_str(&json[copied..place.start]);
            text.push(letter);
            copied = place.end;
        }
    }
    if copied == 0 { json.into() } else { (text + &json[copied..]).into() }
}

/// Iterates over the places of the valid escape sequences, each with its character, or `None` for a lone surrogate.
fn escapes(json: &str) -> impl Iterator<Item = (Range<usize>, Option<char>)> {
    let bytes = json.as_bytes();
    let mut position = 0;
    std::iter::from_fn(move || {
        loop {
            let start = position + memchr::memchr(b'\\', &bytes[position..])?;
            position = start + 1;
            if let Some((length, letter)) = escape(&bytes[start..]) {
                position = start + length;
                return Some((start..position, letter));
            }
        }
    })
}

/// Returns the length and the character of the escape sequence at the start of `bytes`.
fn escape(bytes: &[u8]) -> Option<(usize, Option<char>)> {
    let letter = match *bytes.get(1)? {
        sign @ (b'"' | b'\\' | b'/') => char::from(sign),
        b'b' => '\x08',
        b'f' => '\x0c',
        b'n' => '\n',
        b'r' => '\r',
        b't' => '\t',
        _ => {
            let units = std::iter::once(unit(bytes)?).chain(unit(&bytes[UNIT_BYTES..]));
            let letter = char::decode_utf16(units).next()?.ok();
            return Some((UNIT_BYTES * letter.map_or(1, char::len_utf16), letter));
        }
    };
    Some((2, Some(letter)))
}

fn unit(bytes: &[u8]) -> Option<u16> {
    let digits = bytes.strip_prefix(br"\u")?.get(..4)?;
    digits.iter().try_fold(0, |unit: u16, digit| Some((unit << 4) | char::from(*digit).to_digit(16)? as u16))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const STORED: &str = r#"{"a": "K\u00f6ln \ud83d\ude00 \"O\u0027B\" a\/b C:\\u00f6\n"}"#;

    #[test]
    fn json_is_shown_with_only_the_necessary_escapes() {
        assert_eq!(readable_json(STORED), r#"{"a": "Köln 😀 \"O'B\" a/b C:\\u00f6\n"}"#);
        assert_eq!(readable_json(r#"["\u0022\u001b\ud83d"]"#), "[\"\\u0022\\u001b\u{fffd}\"]");
        assert_eq!(readable_json(r"C:\u00f6"), r"C:\u00f6");
    }

    #[test]
    fn a_text_is_found_as_stored_as_shown_and_as_meant() {
        let finds =
            |text: &str, content: &str| is_match(&Regex::new(&regex::escape(text)).unwrap(), content.as_bytes());
        for text in [r"K\u00f6ln", "Köln 😀", r#"\"O'B\""#, r#"😀 "O'B" a/b"#, r"C:\u00f6"] {
            assert!(finds(text, STORED), "{text}");
        }
        assert!(!finds("C:ö", STORED) && !finds("Köln", r"K\u00f6ln"));
    }

    proptest! {
        #![proptest_config(crate::sql::tests::seeded(2000))]

        #[test]
        fn strings_mean_what_another_parser_reads(text in r#"(\\u(d83d|de00|00f6|0022|00)|\\[nu"\\/]|[aö\\]){0,6}"#) {
            let json = format!("\"{text}\"");
            let found = [unquoted(&json).into_owned(), unquoted(&readable_json(&json)).into_owned()];
            if let Ok(meant) = serde_json::from_str::<String>(&json) {
                prop_assert_eq!(found, [meant.clone(), meant]);
            }
        }
    }
}
