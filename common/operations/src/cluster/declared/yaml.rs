//! Parses YAML into a tree that keeps the line number of each value and the original spelling of each scalar.
//!
//! YAML reads `no` as a boolean and `007` as a number, but as names they must stay unchanged. A scalar therefore keeps
//! its text, and its YAML interpretation is used only where a number or boolean is expected. The tree is built from the
//! parser's events, and an alias shares its anchor's nodes, because deserialising copies them at each level of nesting.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::rc::Rc;

use odradek_client::text::names::suggestion;
use serde_json::Value;
use serde_saphyr::granit_parser::{Event, Parser, StrInput};

/// The most values in a file, including those that aliases repeat. A large file may have one for every four bytes.
const NODES_MAX: usize = 500_000;
/// The most bytes of text that aliases may add to a file.
const REPEATED_BYTES_MAX: usize = 16 << 20;
/// An `f64` represents every integer below this value exactly.
const EXACT_FLOAT_MAX: f64 = (1u64 << 53) as f64;

#[derive(Debug, thiserror::Error)]
#[error("{problem}")]
pub struct LineMistake {
    pub line: u64,
    pub problem: String,
}

#[derive(Clone, Debug)]
pub struct YamlNode {
    /// The key of this value, or of the list that contains it.
    pub key: Rc<str>,
    pub line: u64,
    value: YamlValue,
}

#[derive(Clone, Debug)]
enum YamlValue {
    Null,
    /// A scalar without quotes, which may be a number or a boolean.
    Plain(Rc<str>),
    Text(Rc<str>),
    List(Rc<[YamlNode]>),
    Map(Rc<[YamlNode]>),
}

/// Parses the YAML documents in `source`, skipping empty ones.
pub fn documents(source: &str) -> Result<Vec<YamlNode>, LineMistake> {
    let parser = Parser::new_from_str(source);
    let mut builder = TreeBuilder { source, parser, anchors: BTreeMap::new(), nodes: 0, bytes: 0, merged: 0 };
    let key = Rc::from("a document");
    let mut documents = Vec::new();
    while let Some(root) = builder.next_node(&key)? {
        documents.extend((!matches!(root.value, YamlValue::Null)).then_some(root));
    }
    Ok(documents)
}

struct TreeBuilder<'a> {
    source: &'a str,
    parser: Parser<'a, StrInput<'a>>,
    /// The value of each anchor, with the `nodes` and `bytes` that each of its aliases adds.
    anchors: BTreeMap<usize, (YamlValue, usize, usize)>,
    /// The values so far, as if aliases were expanded. `bytes` is the length of their text.
    nodes: usize,
    bytes: usize,
    /// The entries that merge keys have copied.
    merged: usize,
}

impl TreeBuilder<'_> {
    /// Reads the next value. Returns `None` at the end of the enclosing list or mapping, or of the file.
    fn next_node(&mut self, key: &Rc<str>) -> Result<Option<YamlNode>, LineMistake> {
        let (event, line) = loop {
            match self.parser.next() {
                None | Some(Ok((Event::SequenceEnd { .. } | Event::MappingEnd { .. }, _))) => return Ok(None),
                Some(Ok((event, span))) if event.is_node() => break (event, span.start.line() as u64),
                Some(Ok(_)) => {}
                Some(Err(error)) => return Err(self.invalid(error.marker().line() as u64, &error.info())),
            }
        };
        if let Some(tag) = event.tag().filter(|tag| !tag.is_yaml_core_schema()) {
            return Err(self.invalid(line, &format!("unsupported tag {}", tag.original())));
        }

        let (nodes_before, bytes_before) = (self.nodes, self.bytes);
        self.nodes += 1;
        let value = if let Some(id) = event.alias_id() {
            let anchor = self.anchors.get(&id).cloned();
            let (value, nodes, bytes) =
                anchor.ok_or_else(|| self.invalid(line, "an alias is inside its own anchor"))?;
            self.nodes += nodes - 1;
            self.bytes += bytes;
            value
        } else if let Some((text, style)) = event.scalar() {
            self.bytes += text.len();
            match text {
                _ if !style.is_plain() || event.tag().is_some_and(|tag| tag.is_yaml_core_schema_tag("str")) => {
                    YamlValue::Text(text.into())
                }
                "" | "~" | "null" | "Null" | "NULL" => YamlValue::Null,
                _ => YamlValue::Plain(text.into()),
            }
        } else if matches!(event, Event::SequenceStart { .. }) {
            YamlValue::List(std::iter::from_fn(|| self.next_node(key).transpose()).collect::<Result<_, _>>()?)
        } else {
            YamlValue::Map(self.mapping(key)?.into())
        };

        let nodes_max = NODES_MAX.max(self.source.len() / 4);
        if self.nodes.max(self.merged) > nodes_max || self.bytes > self.source.len() + REPEATED_BYTES_MAX {
            let problem = "the file has too many values; split it, or use fewer aliases".to_owned();
            return Err(LineMistake { line, problem });
        }
        if let Some(id) = event.anchor_id() {
            self.anchors.insert(id, (value.clone(), self.nodes - nodes_before, self.bytes - bytes_before));
        }
        Ok(Some(YamlNode { key: key.clone(), line, value }))
    }

    /// Reads the entries of a mapping. Its own keys override those of a merge key, whose first mapping wins.
    fn mapping(&mut self, parent: &Rc<str>) -> Result<Vec<YamlNode>, LineMistake> {
        let mut entries = Vec::new();
        let mut merges = Vec::new();
        let mut keys = BTreeSet::new();
        while let Some(YamlNode { line, value: name, .. }) = self.next_node(parent)? {
            let (YamlValue::Plain(key) | YamlValue::Text(key)) = &name else {
                return Err(self.invalid(line, "a key must be a single word or text"));
            };
            let value = self.next_node(key)?.map_or(YamlValue::Null, |node| node.value);
            let entry = YamlNode { key: key.clone(), line, value };
            if &**key == "<<" && matches!(name, YamlValue::Plain(_)) {
                merges.push(entry);
            } else if keys.insert(key.clone()) {
                entries.push(entry);
            } else {
                return Err(self.invalid(line, &format!("duplicate key {key}")));
            }
        }

        for merge in &merges {
            for mapping in if merge.is_list() { merge.items()? } else { std::slice::from_ref(merge) } {
                self.merged += mapping.entries()?.len();
                entries.extend(mapping.entries()?.iter().filter(|entry| keys.insert(entry.key.clone())).cloned());
            }
        }
        Ok(entries)
    }

    fn invalid(&self, line: u64, cause: &str) -> LineMistake {
        let line = line.max(1);
        let text = self.source.lines().nth(line as usize - 1).unwrap_or_default();
        let has_star = text.contains(" *") || text.contains("[*");
        let hint = if has_star { "; a name that begins with * needs quotes" } else { "" };
        LineMistake { line, problem: format!("invalid YAML: {cause}{hint}") }
    }
}

impl YamlNode {
    pub fn mistake(&self, problem: impl fmt::Display) -> LineMistake {
        LineMistake { line: self.line, problem: problem.to_string() }
    }

    pub fn get(&self, key: &str) -> Option<&Self> {
        self.entries().ok()?.iter().find(|entry| *entry.key == *key)
    }

    pub fn require(&self, key: &str) -> Result<&Self, LineMistake> {
        self.get(key).ok_or_else(|| self.mistake(format!("the key {key} is missing")))
    }

    /// Returns the entries of a mapping. A null value counts as an empty mapping.
    pub fn entries(&self) -> Result<&[Self], LineMistake> {
        match &self.value {
            YamlValue::Map(entries) => Ok(entries),
            YamlValue::Null => Ok(&[]),
            _ => Err(self.mistake(format!("{}: expected lines of the form `KEY: VALUE`", self.key))),
        }
    }

    /// Fails if this mapping has a key that is not in `known`.
    pub fn check_keys(&self, known: &[&str]) -> Result<(), LineMistake> {
        self.entries()?.iter().try_for_each(|entry| entry.check_key(known))
    }

    pub fn check_key(&self, known: &[&str]) -> Result<(), LineMistake> {
        if known.contains(&&*self.key) { Ok(()) } else { Err(self.unknown("key", &self.key, known)) }
    }

    pub fn unknown(&self, noun: &str, word: &str, known: &[&str]) -> LineMistake {
        let hint = suggestion(word, known).unwrap_or_else(|| format!("expected one of {}", known.join(", ")));
        self.mistake(format!("unknown {noun} {word}; {hint}"))
    }

    /// Returns the items of a list. A single scalar counts as a list of one item.
    pub fn items(&self) -> Result<&[Self], LineMistake> {
        match &self.value {
            YamlValue::List(items) => Ok(items),
            YamlValue::Null => Ok(&[]),
            YamlValue::Plain(_) | YamlValue::Text(_) => Ok(std::slice::from_ref(self)),
            YamlValue::Map(_) => Err(self.mistake(format!("{}: expected a list; begin each item with `- `", self.key))),
        }
    }

    pub fn is_list(&self) -> bool {
        matches!(self.value, YamlValue::List(_))
    }

    /// Returns the text of a scalar, without interpreting it as a number or a boolean.
    pub fn text(&self) -> Result<&str, LineMistake> {
        match &self.value {
            YamlValue::Plain(text) | YamlValue::Text(text) => Ok(text),
            YamlValue::Null => Err(self.mistake(format!("{} has no value", self.key))),
            _ => Err(self.mistake(format!("{}: expected a single value", self.key))),
        }
    }

    /// Like [`Self::text`], but returns the canonical form of a boolean or integer, such as `true` for `yes`.
    pub fn meaning(&self) -> Result<String, LineMistake> {
        let text = self.text()?;
        // Do not interpret ambiguous numbers: to some readers, `010` is eight and `1.000` is a thousand.
        let is_typed = matches!(self.value, YamlValue::Plain(_)) && text.parse::<i64>().is_err();
        let typed = if is_typed { serde_saphyr::from_str::<Value>(text).unwrap_or_default() } else { Value::Null };
        // Helm templates print 604800000 as 6.048e+08.
        let is_whole = |float: &f64| text.contains(['e', 'E']) && float.fract() == 0.0 && float.abs() < EXACT_FLOAT_MAX;
        if typed.is_boolean() || typed.is_i64() || typed.is_u64() {
            return Ok(typed.to_string());
        }
        Ok(typed.as_f64().filter(is_whole).map_or_else(|| text.to_owned(), |float| float.to_string()))
    }

    pub fn count(&self, max: i32) -> Result<i32, LineMistake> {
        let count = self.meaning()?.parse().ok().filter(|count| (1..=max).contains(count));
        count.ok_or_else(|| self.mistake(format!("{}: expected a whole number from 1 to {max}", self.key)))
    }

    /// Returns true if this mapping has `key` with the value true.
    pub fn is_on(&self, key: &str) -> Result<bool, LineMistake> {
        let Some(flag) = self.get(key) else { return Ok(false) };
        flag.meaning()?.parse().map_err(|_| flag.mistake(format!("{key}: expected true or false")))
    }
}
