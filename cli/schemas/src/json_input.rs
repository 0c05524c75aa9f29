//! Splits JSON into its members and items for the encoders. Values stay text, so numbers keep all their digits, and
//! members keep their order.

use std::borrow::Cow;
use std::fmt;

use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

/// The name of an object's member, and the JSON of its value.
pub type Member<'a> = (Cow<'a, str>, &'a str);

/// Returns `None` unless `json` is a valid object.
pub fn members(json: &str) -> Option<Vec<Member<'_>>> {
    let mut parser = serde_json::Deserializer::from_str(json);
    let members = parser.deserialize_map(MemberVisitor).ok()?;
    parser.end().ok()?;
    Some(members)
}

/// Returns `None` unless `json` is a valid list.
pub fn items(json: &str) -> Option<Vec<&RawValue>> {
    serde_json::from_str(json).ok()
}

/// Returns the text of `json`, which must be valid JSON. Returns `None` unless it is a string of whole characters.
#[inline]
pub fn string(json: &str) -> Option<Cow<'_, str>> {
    let inner = json.strip_prefix('"')?.strip_suffix('"')?;
    if inner.bytes().any(|byte| byte == b'\\') {
        serde_json::from_str(json).ok().map(Cow::Owned)
    } else {
        Some(inner.into())
    }
}

#[derive(Deserialize)]
struct MemberName<'a>(#[serde(borrow)] Cow<'a, str>);

struct MemberVisitor;

impl<'de> Visitor<'de> for MemberVisitor {
    type Value = Vec<Member<'de>>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Self::Value, A::Error> {
        let mut members = Vec::with_capacity(16);
        while let Some((MemberName(name), value)) = object.next_entry::<_, &'de RawValue>()? {
            members.push((name, value.get()));
        }
        Ok(members)
    }
}
