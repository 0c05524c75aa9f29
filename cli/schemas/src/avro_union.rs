//! Chooses the branch of an Avro union for a JSON value.
//!
//! A value can name its branch in two ways:
//!
//! ```text
//! {"@type": "shop.Paid", "cents": 5}    {"@type": "bytes", "value": "YQ=="}    as the decoder writes it
//! {"shop.Paid": {"cents": 5}}           {"bytes": "a"}                         Avro's own JSON encoding
//! ```
//!
//! Without a name, exactly one branch must accept the value. Plain numbers are the exception, because they mean the
//! same in each branch: a number takes the first one that does not round it.

use odradek_formats::avro::{AvroSchema, AvroType};

use super::avro_encoder::{AvroEncoder, Encoded, description};
use super::input::write_zigzag;
use super::{EncodeError, json_input};

pub const TYPE_MEMBER: &str = "@type";
pub const VALUE_MEMBER: &str = "value";

/// Returns true if the union has several branches besides null. Only then can `TYPE_MEMBER` name one.
pub fn has_choice(branches: &[AvroType]) -> bool {
    branches.iter().filter(|branch| !matches!(branch, AvroType::Null)).nth(1).is_some()
}

/// Returns the index of the branch that `json` takes without a name, or `None` if it would be refused.
pub fn plain_branch(schema: &AvroSchema, branches: &[AvroType], json: &str) -> Option<usize> {
    AvroEncoder::new(schema, json, &mut Vec::new()).unnamed_branch(branches, json, 0).ok()
}

impl AvroEncoder<'_> {
    pub(super) fn union(&mut self, branches: &[AvroType], json: &str, depth: usize) -> Encoded {
        if json.starts_with('{')
            && has_choice(branches)
            && let Some(outcome) = self.typed_branch(branches, json, depth)
        {
            return outcome;
        }

        let problem = match self.unnamed_branch(branches, json, depth) {
            Ok(_) => return Ok(()),
            Err(problem) if is_final(&problem) => return Err(problem),
            Err(problem) => problem,
        };
        let members = json_input::members(json).unwrap_or_default();
        let [(name, inner)] = members.as_slice() else { return Err(problem) };
        let index = self.branch_named(branches, name).ok_or(problem)?;
        write_zigzag(self.out, index as i64);
        self.native(&branches[index], inner, depth)
    }

    /// Encodes an object whose `TYPE_MEMBER` names a branch. Returns `None` for any other object.
    fn typed_branch(&mut self, branches: &[AvroType], json: &str, depth: usize) -> Option<Encoded> {
        let schema = self.schema;
        let mut members = json_input::members(json)?;
        let (_, name) = members.remove(members.iter().position(|(name, _)| name == TYPE_MEMBER)?);
        let Some(index) = json_input::string(name).and_then(|name| self.branch_named(branches, &name)) else {
            let names = Vec::from_iter(branches.iter().map(|branch| schema.name(branch)));
            let error = EncodeError::mismatch(format!("one of {}", names.join(", "))).in_member(TYPE_MEMBER);
            return (!names.contains(&"map")).then_some(Err(error));
        };

        write_zigzag(self.out, index as i64);
        Some(match (schema.resolve(&branches[index]), members.as_slice()) {
            (AvroType::Record(record), _) => self.record(record, members, depth),
            (branch, [(name, inner)]) if name == VALUE_MEMBER => self.value(branch, inner, depth),
            _ => Err(EncodeError::mismatch(format!("an object with \"{TYPE_MEMBER}\" and \"{VALUE_MEMBER}\" alone"))),
        })
    }

    /// Finds a branch by its full name, or by a name without namespace that only one branch has.
    fn branch_named(&self, branches: &[AvroType], name: &str) -> Option<usize> {
        let names = || branches.iter().map(|branch| self.schema.name(branch));
        names().position(|full_name| full_name == name).or_else(|| {
            let mut found = names().enumerate().filter(|(_, full_name)| full_name.rsplit('.').next() == Some(name));
            let (index, _) = found.next()?;
            found.next().is_none().then_some(index)
        })
    }

    /// Encodes a value that does not name its branch, and returns the index of that branch.
    fn unnamed_branch(&mut self, branches: &[AvroType], json: &str, depth: usize) -> Result<usize, EncodeError> {
        let schema = self.schema;
        let mut candidates = (0..branches.len()).filter(|index| may_take(schema.resolve(&branches[*index]), json));
        let Some(first) = candidates.next() else {
            let last = branches.iter().rfind(|branch| !matches!(branch, AvroType::Null)).unwrap_or(&AvroType::Null);
            return Err(EncodeError::mismatch(description(schema.resolve(last))));
        };
        let Some(second) = candidates.next() else {
            return self.try_branch(branches, first, json, depth).map(|()| first);
        };

        let ranked = [first, second].into_iter().chain(candidates);
        let mut ranked = Vec::from_iter(ranked.map(|index| (rank(schema.resolve(&branches[index]), json), index)));
        ranked.sort_unstable();
        let mut ranked = ranked.into_iter();
        let (best, chosen) = loop {
            let (rank, index) = ranked.next().expect("the last candidate ends the loop");
            match self.try_branch(branches, index, json, depth) {
                Ok(()) => break (rank, index),
                Err(problem) if is_final(&problem) || ranked.as_slice().is_empty() => return Err(problem),
                Err(_) => {}
            }
        };

        // The specification gives a default to the first branch that accepts it.
        if self.is_in_default {
            return Ok(chosen);
        }
        let is_number = !json.starts_with(['{', '[', '"']);
        let is_plain_number = |index: usize| is_number && !is_time(&branches[index]);
        let end = self.out.len();
        for (_, other) in ranked.take_while(|(rank, _)| *rank == best) {
            if is_plain_number(chosen) && is_plain_number(other) {
                continue;
            }
            match self.try_branch(branches, other, json, depth) {
                Ok(()) => return Err(ambiguity(schema, &branches[chosen], &branches[other])),
                Err(problem) if is_final(&problem) => return Err(problem),
                Err(_) => self.out.truncate(end),
            }
        }
        Ok(chosen)
    }

    /// Encodes `json` in one branch, or leaves the output as it was.
    fn try_branch(&mut self, branches: &[AvroType], index: usize, json: &str, depth: usize) -> Encoded {
        let start = self.out.len();
        write_zigzag(self.out, index as i64);
        self.value(&branches[index], json, depth).inspect_err(|_| self.out.truncate(start))
    }
}

/// Returns true if `problem` does not show that the value belongs to another branch.
fn is_final(problem: &EncodeError) -> bool {
    matches!(problem, EncodeError::AmbiguousBranch { .. } | EncodeError::WrongTimeUnit { .. } | EncodeError::TooLarge)
}

fn is_time(branch: &AvroType) -> bool {
    matches!(branch, AvroType::Time(..) | AvroType::TimeMillis | AvroType::TimeMicros)
}

/// Returns false if the first character of `json` shows that `branch` cannot accept it.
fn may_take(branch: &AvroType, json: &str) -> bool {
    let first = json.bytes().next().unwrap_or_default();
    let is_number = matches!(first, b'-' | b'0'..=b'9');
    match branch {
        AvroType::Null => first == b'n',
        AvroType::Boolean => matches!(first, b't' | b'f'),
        AvroType::Array(_) => first == b'[',
        AvroType::Record(_) | AvroType::Map(_) => first == b'{',
        AvroType::Int | AvroType::Long | AvroType::TimeMillis | AvroType::TimeMicros => is_number,
        AvroType::String | AvroType::Bytes(_) | AvroType::Enum(_) | AvroType::UuidText | AvroType::Uuid(_) => {
            first == b'"'
        }
        _ => is_number || first == b'"',
    }
}

/// Ranks how well `branch` suits `json`. The best rank is 0. A double that rounds the number, or a decimal for a
/// string, has 1, and a float that rounds it has 2.
fn rank(branch: &AvroType, json: &str) -> u8 {
    let digits = |text: &str| {
        text.split(['e', 'E']).next().unwrap_or_default().replace(['-', '.'], "").trim_matches('0').to_owned()
    };
    match branch {
        AvroType::Float if json.parse::<f32>().is_ok_and(|it| digits(&format!("{it:e}")) != digits(json)) => 2,
        AvroType::Double if json.parse::<f64>().is_ok_and(|it| digits(&format!("{it:e}")) != digits(json)) => 1,
        AvroType::Decimal { .. } | AvroType::BigDecimal if json.starts_with('"') => 1,
        _ => 0,
    }
}

fn ambiguity(schema: &AvroSchema, one: &AvroType, other: &AvroType) -> EncodeError {
    let [first, second] = [one, other].map(|branch| schema.name(branch).to_owned());
    let rest = if matches!(schema.resolve(one), AvroType::Record(_)) { "…" } else { "\"value\": …" };
    let example = format!("{{\"{TYPE_MEMBER}\": \"{first}\", {rest}}}");
    EncodeError::AmbiguousBranch { path: String::new(), first, second, example }
}
