//! Paths that select fields of JSON values, as used in templates and conditions.
//!
//! A [`FieldSet`] finds all its paths in one pass over a value. A field is returned as its original text, so that
//! numeric IDs of any length are printed and compared exactly.

use std::ops::Range;

use jiter::{Jiter, JiterResult, Peek};
use smallvec::SmallVec;

pub use crate::escapes::unquoted;
use crate::escapes::without_lone_surrogates;

/// The size of a node's hash table, which is a power of two.
const BUCKETS: usize = 128;

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FieldError {
    #[error("the field's name is missing; write it as city, customer.city or items[0].price")]
    NoName,
}

/// The path of a JSON field, such as `customer.city` or `.items[0].price`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FieldPath(Vec<String>);

impl FieldPath {
    pub fn parse(text: &str) -> Result<Self, FieldError> {
        let steps: Vec<String> =
            text.trim().split(['.', '[', ']']).filter(|step| !step.is_empty()).map(str::to_owned).collect();
        if steps.is_empty() { Err(FieldError::NoName) } else { Ok(Self(steps)) }
    }

    /// Builds a path from member names and array indexes. An empty path selects the whole value.
    pub fn of_steps(steps: Vec<String>) -> Self {
        Self(steps)
    }

    pub fn steps(&self) -> &[String] {
        &self.0
    }
}

/// Identifies a path in the [`FieldSet`] to which it was added. The default is the whole value.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FieldSlot(usize);

/// Paths that are looked up together. They form a tree, in which each slot is a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FieldSet {
    nodes: Vec<PathNode>,
}

/// The next steps of the paths that lead to one place. Each step has the index of its own node.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct PathNode {
    /// The steps, in [`BUCKETS`] lists by their fingerprints. It is empty if no path continues here.
    members: Vec<Vec<PathStep>>,
    /// The steps that can also be positions in a list.
    items: Vec<(usize, usize)>,
    /// The distinct lengths of the names after which a path continues.
    inner_lengths: Vec<usize>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct PathStep {
    name: String,
    fingerprint: u32,
    node: usize,
}

/// The place of each node's field in the JSON text. It is empty if the field is missing. No record has 4 GiB.
type Spans = [Range<u32>];
type NodeList = SmallVec<usize, 2>;

/// The fields of one value.
pub struct FoundFields<'a> {
    json: &'a str,
    spans: SmallVec<Range<u32>, 8>,
}

impl<'a> FoundFields<'a> {
    /// Returns the field's JSON text exactly as it is written, or `None` if the value is not JSON or lacks the field.
    #[inline]
    pub fn json(&self, slot: FieldSlot) -> Option<&'a str> {
        let span = self.spans.get(slot.0)?;
        self.json.get(span.start as usize..span.end as usize).filter(|json| !json.is_empty())
    }
}

impl Default for FieldSet {
    fn default() -> Self {
        Self { nodes: vec![PathNode::default()] }
    }
}

impl FieldSet {
    pub fn add(&mut self, path: &FieldPath) -> FieldSlot {
        let mut index = 0;
        for (depth, step) in path.0.iter().enumerate() {
            let new = self.nodes.len();
            let node = &mut self.nodes[index];
            if depth + 1 < path.0.len() && !node.inner_lengths.contains(&step.len()) {
                node.inner_lengths.push(step.len());
            }
            index = node.member(step).unwrap_or(new);
            if index == new {
                let fingerprint = fingerprint(step);
                node.members.resize_with(BUCKETS, Vec::new);
                node.members[bucket_of(fingerprint)].push(PathStep { name: step.clone(), fingerprint, node: new });
                node.items.extend(step.parse().ok().map(|position: usize| (position, new)));
                self.nodes.push(PathNode::default());
            }
        }
        FieldSlot(index)
    }

    /// Reads `value` once, and returns the fields of all paths. Of two members with the same name, the last one counts.
    /// `NaN` and `Infinity` are accepted, because Python writes them, and so is .NET's byte order mark.
    pub fn find<'a>(&self, value: &'a [u8]) -> FoundFields<'a> {
        let json = simdutf8::basic::from_utf8(value).unwrap_or_default().trim_start_matches('\u{feff}');
        let mut found = FoundFields { json, spans: SmallVec::new() };
        found.spans.resize(self.nodes.len(), 0..0);
        if self.read(json, &mut found.spans).is_err()
            && without_lone_surrogates(json).is_none_or(|repaired| self.read(&repaired, &mut found.spans).is_err())
        {
            found.spans.clear();
        }
        found
    }

    fn read(&self, json: &str, spans: &mut Spans) -> JiterResult<()> {
        let mut parser = Jiter::new(json).with_allow_inf_nan();
        self.read_field(&mut parser, 0, spans)?;
        parser.finish()
    }

    /// Reads the parser's next value as the field of the node `index`.
    #[inline(always)]
    fn read_field(&self, parser: &mut Jiter<'_>, index: usize, spans: &mut Spans) -> JiterResult<()> {
        let node = &self.nodes[index];
        if !spans[index].is_empty() {
            self.forget(index, spans);
        }
        let kind = parser.peek()?;
        let start = parser.current_index();
        match kind {
            Peek::Object if !node.members.is_empty() => self.read_members(parser, node, spans)?,
            Peek::Array if !node.items.is_empty() => self.read_items(parser, node, spans)?,
            _ => skip(parser, kind)?,
        }
        spans[index] = start as u32..parser.current_index() as u32;
        Ok(())
    }

    fn read_members(&self, parser: &mut Jiter<'_>, node: &PathNode, spans: &mut Spans) -> JiterResult<()> {
        let mut next = parser.known_object()?;
        while let Some(name) = next {
            let child = node.member(name);
            if node.dots(name).next().is_some() {
                let mut aliases = NodeList::new();
                self.add_aliases(node, name, &mut aliases);
                self.read_aliases(parser, &aliases, spans)?;
            }
            match child {
                Some(child) => self.read_field(parser, child, spans)?,
                None => parser.peek().and_then(|kind| skip(parser, kind))?,
            }
            next = parser.next_key()?;
        }
        Ok(())
    }

    #[inline(never)]
    fn read_items(&self, parser: &mut Jiter<'_>, node: &PathNode, spans: &mut Spans) -> JiterResult<()> {
        let mut next = parser.known_array()?;
        let mut position = 0;
        while let Some(kind) = next {
            // Several steps can mean one position, as `1` and `01` do.
            let children: NodeList = node.items.iter().filter(|item| item.0 == position).map(|item| item.1).collect();
            match children.split_first() {
                Some((child, aliases)) => {
                    self.read_aliases(parser, aliases, spans)?;
                    self.read_field(parser, *child, spans)?;
                }
                None => parser.known_skip(kind)?,
            }
            position += 1;
            next = parser.array_step()?;
        }
        Ok(())
    }

    /// Adds the nodes that a member's name reaches in several steps, as `log.level` does.
    fn add_aliases(&self, node: &PathNode, name: &str, aliases: &mut NodeList) {
        for dot in node.dots(name) {
            let Some(child) = node.member(&name[..dot]) else { continue };
            aliases.extend(self.nodes[child].member(&name[dot + 1..]));
            self.add_aliases(&self.nodes[child], &name[dot + 1..], aliases);
        }
    }

    /// Reads the parser's next value for each of the nodes that has no field yet, without advancing the parser.
    #[inline(never)]
    fn read_aliases(&self, parser: &Jiter<'_>, aliases: &[usize], spans: &mut Spans) -> JiterResult<()> {
        for alias in aliases {
            if spans[*alias].is_empty() {
                self.read_field(&mut parser.clone(), *alias, spans)?;
            }
        }
        Ok(())
    }

    fn forget(&self, index: usize, spans: &mut Spans) {
        spans[index] = 0..0;
        for step in self.nodes[index].members.iter().flatten() {
            self.forget(step.node, spans);
        }
    }
}

impl PathNode {
    #[inline]
    fn member(&self, name: &str) -> Option<usize> {
        let wanted = fingerprint(name);
        let bucket = self.members.get(bucket_of(wanted))?;
        bucket.iter().find(|step| step.fingerprint == wanted && step.name == name).map(|step| step.node)
    }

    /// Iterates over the dots in `name` that may end a step after which a path continues.
    #[inline]
    fn dots(&self, name: &str) -> impl Iterator<Item = usize> {
        self.inner_lengths.iter().copied().filter(|length| name.as_bytes().get(*length) == Some(&b'.'))
    }
}

/// Skips the next value. Strings and integers have shorter ways through the parser than `known_skip`.
#[inline(always)]
fn skip(parser: &mut Jiter<'_>, kind: Peek) -> JiterResult<()> {
    match kind {
        Peek::String => parser.known_bytes().map(drop),
        _ if kind.is_num() && parser.known_short_int().is_some() => Ok(()),
        _ => parser.known_skip(kind),
    }
}

/// Combines the length of a name with three of its bytes. That tells most names apart, and is much cheaper than a hash.
#[inline]
fn fingerprint(name: &str) -> u32 {
    let byte = |place: usize| name.as_bytes().get(place).copied().unwrap_or(0);
    u32::from_le_bytes([name.len() as u8, byte(0), byte(name.len().wrapping_sub(2)), byte(name.len().wrapping_sub(1))])
}

#[inline]
fn bucket_of(fingerprint: u32) -> usize {
    (fingerprint.wrapping_mul(0x9e37_79b1) >> (u32::BITS - BUCKETS.ilog2())) as usize
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::Value;

    use super::*;

    /// Looks up all `paths` together.
    fn fields<'a>(json: &'a str, paths: &[&str]) -> Vec<Option<&'a str>> {
        let mut set = FieldSet::default();
        let slots = Vec::from_iter(paths.iter().map(|path| set.add(&FieldPath::parse(path).expect(path))));
        let found = set.find(json.as_bytes());
        slots.into_iter().map(|slot| found.json(slot)).collect()
    }

    #[test]
    fn fields_keep_their_text() {
        let order =
            r#"{"id": 123456789012345678901234567890, "to": {"city": "K\u00f6ln"}, "items": [{"price": 1.10}]}"#;
        assert_eq!(
            fields(order, &[".to.city", "items[0].price", "items.00", "id", "city", "items.1", "id.x"]),
            [r#""K\u00f6ln""#, "1.10", r#"{"price": 1.10}"#, "123456789012345678901234567890", "", "", ""]
                .map(|json| Some(json).filter(|json| !json.is_empty()))
        );
    }

    #[test]
    fn unusual_json_keeps_its_fields() {
        for (json, expected) in [
            (r#"{"a.b": {"c": 1}}"#, Some("1")),
            (r#"{"a": {"b.c": 1}}"#, Some("1")),
            (r#"{"a": {}, "a.b.c": 1}"#, Some("1")),
            (r#"{"a.b.c": 2, "a": {"b": {"c": 1}}, "a.b": {"c": 3}}"#, Some("1")),
            (r#"{"\u0061": {"b": {"c": 2, "c": 1}}}"#, Some("1")),
            (r#"{"a": {"b": {"c": 1}}, "a": {}}"#, None),
            (r#"{"x": NaN, "y": -Infinity, "a.b.c": 1}"#, Some("1")),
            (r#"{"x": "cut \ud83d", "a.b.c": "\ude00"}"#, Some(r#""\ude00""#)),
            (r#"{"a.b.c": 1} x"#, None),
            (r#"{"a.b.c": 1, "#, None),
        ] {
            assert_eq!(fields(json, &["a.b.c"]), [expected], "{json}");
        }
    }

    fn values() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![any::<i64>().prop_map(Value::from), "[aö\"\n]{0,2}".prop_map(Value::from)];
        leaf.prop_recursive(4, 32, 3, |inner| {
            let members = prop::collection::vec(("[ab01]", inner.clone()), 0..4);
            let objects = members.prop_map(|members| Value::Object(members.into_iter().collect()));
            prop_oneof![objects, prop::collection::vec(inner, 0..3).prop_map(Value::Array)]
        })
    }

    proptest! {
        #![proptest_config(crate::sql::tests::seeded(1000))]

        #[test]
        fn one_pass_finds_what_a_tree_holds(
            value in values(), paths in prop::collection::vec(r"(\.[ab01]){1,3}", 1..12),
        ) {
            let json = format!("{value:#}");
            let found = fields(&json, &Vec::from_iter(paths.iter().map(String::as_str)));
            for (path, found) in paths.iter().zip(found) {
                let found = found.map(|json| serde_json::from_str::<Value>(json).unwrap());
                prop_assert_eq!(found.as_ref(), value.pointer(&path.replace('.', "/")));
            }
        }
    }
}
