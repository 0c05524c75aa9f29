//! Converts records of internal topics to JSON for tools, with the names and formats of Kafka's own tools.

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use odradek_common::Uuid;
pub use serde_json::{Map, Value};

use crate::records::Records;
use crate::string::Str;

/// Conversion to JSON, implemented by the generated types other than requests and responses, and by their field types.
pub trait ToJson {
    /// Converts the fields of version `v`.
    fn to_json(&self, v: i16) -> Value;
}

macro_rules! plain {
    ($($ty:ty),*) => {$(
        impl ToJson for $ty {
            fn to_json(&self, _v: i16) -> Value {
                Value::from(*self)
            }
        }
    )*};
}

plain!(bool, i8, i16, u16, i32, u32, i64, f64);

impl ToJson for Uuid {
    fn to_json(&self, _v: i16) -> Value {
        Value::from(self.to_string())
    }
}

impl ToJson for Str {
    fn to_json(&self, _v: i16) -> Value {
        Value::from(self.as_str())
    }
}

impl ToJson for Bytes {
    fn to_json(&self, _v: i16) -> Value {
        Value::from(BASE64_STANDARD.encode(self))
    }
}

/// Always converts to null, since the records of internal topics never contain nested record batches.
impl ToJson for Records {
    fn to_json(&self, _v: i16) -> Value {
        Value::Null
    }
}

impl<T: ToJson> ToJson for Option<T> {
    fn to_json(&self, v: i16) -> Value {
        self.as_ref().map_or(Value::Null, |value| value.to_json(v))
    }
}

impl<T: ToJson> ToJson for Vec<T> {
    fn to_json(&self, v: i16) -> Value {
        self.iter().map(|value| value.to_json(v)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_shows_the_fields_that_it_has() {
        let value = crate::OffsetCommitValue { offset: 7, metadata: "m".into(), ..Default::default() };
        let keys = |v| value.to_json(v).as_object().map(|map| map.keys().cloned().collect::<Vec<_>>());
        assert_eq!(keys(0), Some(["commitTimestamp", "metadata", "offset"].map(str::to_owned).to_vec()));
        assert_eq!(value.to_json(3)["leaderEpoch"], -1);
        assert_eq!(value.to_json(4)["topicId"], "AAAAAAAAAAAAAAAAAAAAAA");
    }
}
