//! Writes rows as JSON Lines.

use crate::sql::SqlValue;

/// Formats a row as one line with a JSON object. Bytes are written in hexadecimal under `NAME_hex`, as
/// `odradek produce --format json` expects for a binary key or value.
pub fn json_line(names: &[String], cells: &[SqlValue<'_>]) -> Vec<u8> {
    let string = |text: &str| serde_json::Value::from(text).to_string();
    let member = |(name, value): (&String, &SqlValue<'_>)| match value {
        SqlValue::Bytes(bytes) => format!("{}:\"{}\"", string(&format!("{name}_hex")), hex::encode(bytes)),
        SqlValue::Text(_) | SqlValue::Time(_) => format!("{}:{}", string(name), string(&value.text())),
        // Replacing line breaks is safe, because in valid JSON a raw line break is never inside a string.
        _ => format!("{}:{}", string(name), value.text().replace(['\n', '\r'], " ")),
    };
    format!("{{{}}}\n", names.iter().zip(cells).map(member).collect::<Vec<_>>().join(",")).into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_keeps_digits_and_stays_on_one_line() {
        let names = ["a", "b\"", "key", "d"].map(str::to_owned);
        let cells = [
            SqlValue::Json("{\n\"id\": 123456789012345678901234567890.10}".into()),
            SqlValue::Text("x\ny".into()),
            SqlValue::Bytes(vec![0, 255].into()),
            SqlValue::Null,
        ];
        let expected = r#"{"a":{ "id": 123456789012345678901234567890.10},"b\"":"x\ny","key_hex":"00ff","d":null}"#;
        assert_eq!(json_line(&names, &cells), format!("{expected}\n").as_bytes());
    }
}
