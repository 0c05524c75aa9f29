//! Fields of values that are JSON: paths for templates, and conditions for `--where`.
//!
//! Fields keep the text of the record, so that ids of any length are printed and compared exactly.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::BTreeMap;

use serde_json::value::RawValue;

/// `customer.city` or `.items[0].price`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FieldPath(Vec<String>);

impl FieldPath {
    pub fn parse(text: &str) -> Result<Self, String> {
        let steps: Vec<String> =
            text.trim().split(['.', '[', ']']).filter(|step| !step.is_empty()).map(str::to_owned).collect();
        match steps.is_empty() {
            true => Err("the field's name is missing; write it as city, customer.city or items[0].price".to_owned()),
            false => Ok(Self(steps)),
        }
    }

    /// The contents of a string, or the JSON of another field. `None` if the value is not JSON or lacks the field.
    pub fn text_in<'a>(&self, value: &'a [u8]) -> Option<Cow<'a, str>> {
        self.json_in(value).map(unquoted)
    }

    fn json_in<'a>(&self, value: &'a [u8]) -> Option<&'a str> {
        let (mut json, mut steps) = (std::str::from_utf8(value).ok()?.trim_start(), self.0.as_slice());
        while let Some(step) = steps.first() {
            let (child, used) = if json.starts_with('[') {
                (*serde_json::from_str::<Vec<&RawValue>>(json).ok()?.get(step.parse::<usize>().ok()?)?, 1)
            } else {
                let fields: BTreeMap<String, &RawValue> = serde_json::from_str(json).ok()?;
                // A name may contain dots itself, as `log.level` does.
                (1..=steps.len()).find_map(|used| Some((*fields.get(&steps[..used].join("."))?, used)))?
            };
            (json, steps) = (child.get(), &steps[used..]);
        }
        Some(json)
    }
}

fn unquoted(json: &str) -> Cow<'_, str> {
    let string = json.starts_with('"').then(|| serde_json::from_str(json).ok()).flatten();
    string.map_or(Cow::Borrowed(json), Cow::Owned)
}

/// `city=Köln`, `state!=paid` or `total>=50`.
#[derive(Clone, Debug)]
pub struct FieldCondition {
    path: FieldPath,
    /// The results of a comparison of the field with the operand that fulfil the condition.
    accepted: &'static [Ordering],
    operand: String,
}

impl FieldCondition {
    pub fn parse(text: &str) -> Result<Self, String> {
        use Ordering::{Equal, Greater, Less};
        const OPERATORS: [(&str, &[Ordering]); 7] = [
            ("==", &[Equal]),
            ("!=", &[Less, Greater]),
            ("<=", &[Less, Equal]),
            (">=", &[Equal, Greater]),
            ("=", &[Equal]),
            ("<", &[Less]),
            (">", &[Greater]),
        ];
        let (path, rest) = text.split_at(text.find(['=', '!', '<', '>']).unwrap_or(text.len()));
        let found = OPERATORS.iter().find_map(|(sign, accepted)| Some((rest.strip_prefix(sign)?, *accepted)));
        let (operand, accepted) =
            found.ok_or("it takes FIELD=VALUE, or a comparison in quotes such as 'total>=50' or 'state!=paid'")?;
        Ok(Self { path: FieldPath::parse(path)?, accepted, operand: unquoted(operand.trim()).into_owned() })
    }

    /// A value without the field fulfils no condition.
    pub fn holds_for(&self, value: &[u8]) -> bool {
        let Some(json) = self.path.json_in(value) else { return false };
        let is_equality = self.accepted.contains(&Ordering::Less) == self.accepted.contains(&Ordering::Greater);
        let field = unquoted(json);
        let as_text = (*field).cmp(&self.operand);
        let ordering = match compare_numbers(&field, &self.operand) {
            // The postcode "01067" is not 1067, but the price "59.90" is above 50.
            _ if is_equality && json.starts_with('"') => as_text,
            Some(ordering) => ordering,
            None if !is_equality && number(&self.operand).is_some() => return false,
            None => as_text,
        };
        self.accepted.contains(&ordering)
    }
}

fn number(text: &str) -> Option<f64> {
    text.parse().ok().filter(|number: &f64| number.is_finite())
}

fn compare_numbers(left: &str, right: &str) -> Option<Ordering> {
    fn magnitude(text: &str) -> Option<(usize, &str)> {
        let digits = text.trim_start_matches(['-', '0']);
        digits.bytes().all(|byte| byte.is_ascii_digit()).then_some((digits.len(), digits))
    }
    let rounded = number(left)?.partial_cmp(&number(right)?)?;
    // Long integers that round to the same float differ in their digits.
    let by_digits = magnitude(left).zip(magnitude(right)).map_or(Ordering::Equal, |(left, right)| left.cmp(&right));
    Some(rounded.then(if left.starts_with('-') { by_digits.reverse() } else { by_digits }))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORDER: &str = r#"{"id": 123456789012345678901234567890, "total": "59.90", "zip": "01067", "note": null,
        "to": {"city": "K\u00f6ln"}, "items": [{"price": 1.10}], "log.level": "warn", "day": "2026-01-31"}"#;

    #[test]
    fn fields_keep_their_text() {
        let field = |path: &str| FieldPath::parse(path).expect(path).text_in(ORDER.as_bytes());
        for (path, text) in [(".to.city", "Köln"), ("items[0].price", "1.10"), ("log.level", "warn")] {
            assert_eq!(field(path).as_deref(), Some(text));
        }
        assert_eq!(["city", "items.1", "id.x"].map(field), [None, None, None]);
    }

    #[test]
    fn conditions_compare_numbers_as_numbers() {
        for (condition, holds) in [
            ("to.city=Köln", true),
            (r#".to.city == "Köln""#, true),
            ("to.city!=Köln", false),
            ("id=123456789012345678901234567890", true),
            ("id=123456789012345678901234567891", false),
            ("items.0.price=1.1", true),
            ("total>9", true),
            ("total<=59.9", true),
            ("zip=1067", false),
            ("note=null", true),
            ("note>5", false),
            ("day>=2026-01-01", true),
            ("absent!=1", false),
        ] {
            let parsed = FieldCondition::parse(condition).expect(condition);
            assert_eq!((parsed.holds_for(ORDER.as_bytes()), parsed.holds_for(b"{\xff")), (holds, false), "{condition}");
        }
        assert!(["total", "=5", "a!b"].iter().all(|text| FieldCondition::parse(text).is_err()));
    }
}
