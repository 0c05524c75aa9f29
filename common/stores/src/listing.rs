//! Removes the entries from a listing's XML whose keys `object_store` refuses, such as `a//b`. It would fail the whole page for one of
//! them. No broker writes such a key.

use http::Uri;

/// The elements of an entry and of its key: in S3 and Google Cloud Storage, and in Azure.
const ELEMENTS: [[&str; 4]; 2] =
    [["<Contents>", "</Contents>", "<Key>", "</Key>"], ["<Blob>", "</Blob>", "<Name>", "</Name>"]];

pub fn is_listing(uri: &Uri) -> bool {
    uri.query().unwrap_or_default().split('&').any(|parameter| matches!(parameter, "list-type=2" | "comp=list"))
}

pub fn without_foreign_keys(mut xml: &str) -> String {
    let mut kept = String::with_capacity(xml.len());
    for [open, close, open_key, close_key] in ELEMENTS {
        while let Some((before, rest)) = xml.split_once(open)
            && let Some((entry, after)) = rest.split_once(close)
        {
            kept.push_str(before);
            let key = entry.split_once(open_key).and_then(|(_, rest)| rest.split_once(close_key));
            if key.is_some_and(|(key, _)| is_plain(key)) {
                kept.extend([open, entry, close]);
            }
            xml = after;
        }
    }
    kept + xml
}

/// XML has control characters as numeric references. Some servers write quotes so too.
fn is_plain(key: &str) -> bool {
    let has_control = key.split("&#").skip(1).filter_map(|rest| rest.split_once(';')).any(|(number, _)| {
        let code = number.strip_prefix('x').map_or_else(|| number.parse(), |digits| u32::from_str_radix(digits, 16));
        code.ok().and_then(char::from_u32).is_none_or(char::is_control)
    });
    !has_control && object_store::path::Path::parse(key).is_ok()
}
