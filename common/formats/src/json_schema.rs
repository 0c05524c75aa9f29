//! A JSON Schema of the drafts 4 to 2020-12, as a graph of rules.
//!
//! The drafts' spellings become one, annotations vanish, and a `$ref` becomes a link, so the graph may have cycles. Each value of
//! an `enum` becomes a rule that only this value satisfies. `format` is an annotation, as the drafts since 2019 define it.

mod compiler;
mod inclusion;
mod references;
mod sameness;
mod structures;

use std::collections::BTreeSet;

pub(crate) use self::inclusion::compare;
use crate::JsonValue;
use crate::decimal::Decimal;
use crate::schema::SchemaFlaws;

pub(crate) const RULES_MAX: usize = 100_000;

type RuleId = usize;
/// The schemas `true`, `false` and `{"type": "string"}`.
const ANY: RuleId = 0;
const NOTHING: RuleId = 1;
const ANY_STRING: RuleId = 2;

/// A set of the kinds of values. Each value has one kind.
type Kinds = u16;
const NULL: Kinds = 1;
const FALSE: Kinds = 2;
const TRUE: Kinds = 4;
const INTEGER: Kinds = 8;
const FRACTION: Kinds = 16;
const STRING: Kinds = 32;
const ARRAY: Kinds = 64;
const OBJECT: Kinds = 128;
/// An integer that is written as `1.0`. Draft 4 takes it only for a number.
const POINT_ZERO: Kinds = 256;
const WHOLE: Kinds = INTEGER | POINT_ZERO;
const NUMBER: Kinds = WHOLE | FRACTION;
const ALL_KINDS: Kinds = 511;
const TYPES: [(&str, Kinds); 7] = [
    ("null", NULL),
    ("boolean", FALSE | TRUE),
    ("integer", WHOLE),
    ("number", NUMBER),
    ("string", STRING),
    ("array", ARRAY),
    ("object", OBJECT),
];
/// The keywords that limit the size of a value, with the kinds that they apply to.
const LIMITS: [(Kinds, [&str; 2]); 3] = [
    (STRING, ["minLength", "maxLength"]),
    (ARRAY, ["minItems", "maxItems"]),
    (OBJECT, ["minProperties", "maxProperties"]),
];
const UNLIMITED: [f64; 2] = [f64::NEG_INFINITY, f64::INFINITY];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Keyword {
    /// Also `$ref`.
    AllOf,
    AnyOf,
    OneOf,
    /// Also `const`. The link's name is the value's text.
    Enum,
    Not,
    If,
    Then,
    Else,
    PrefixItems,
    Items,
    Contains,
    Properties,
    PatternProperties,
    AdditionalProperties,
    PropertyNames,
    /// The rule for an object that has the property of the link's name.
    Dependencies,
    UnevaluatedProperties,
    UnevaluatedItems,
    /// A `$dynamicRef` that may lead to another rule than this one.
    DynamicRef,
}

#[derive(Clone)]
struct Link {
    keyword: Keyword,
    name: String,
    target: RuleId,
}

/// The least value of a number. The greater bound is the stricter one.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct LowerBound {
    value: Decimal,
    is_exclusive: bool,
}

impl LowerBound {
    fn at(value: Decimal) -> Self {
        Self { value, is_exclusive: false }
    }

    /// The same bound among integers. One with too many digits stays, and only allows more.
    fn of_integers(self) -> Self {
        let is_above = self.is_exclusive || !self.value.is_integer();
        self.value.floor().map_or(self, |floor| Self::at(Decimal::of(floor + i128::from(is_above))))
    }

    /// Whether no number satisfies this bound, and `other` with its negative.
    fn excludes(&self, other: &Self) -> bool {
        let greatest = -other.value.clone();
        self.value > greatest || (self.value == greatest && (self.is_exclusive || other.is_exclusive))
    }
}

/// What a rule says without other rules.
#[derive(Clone, PartialEq)]
struct Facts {
    kinds: Kinds,
    /// The least and the greatest size for each of `LIMITS`.
    limits: [[f64; 2]; 3],
    /// Those of a number and of its negative.
    bounds: [Option<LowerBound>; 2],
    multiple_of: Option<Decimal>,
    pattern: Option<String>,
    is_unique: bool,
    contains: [f64; 2],
    required: BTreeSet<String>,
    /// The JSON of the only value that satisfies the rule.
    literal: Option<String>,
    /// A `$ref` that leads to no document.
    unresolved: Option<String>,
}

#[derive(Clone)]
struct Rule {
    facts: Facts,
    /// Invariant: sorted by keyword and name. The items of a list have no name, and keep their order.
    links: Vec<Link>,
    has_default: bool,
}

impl Rule {
    fn of(kinds: Kinds) -> Self {
        let facts = Facts {
            kinds,
            limits: [UNLIMITED; 3],
            bounds: [None, None],
            multiple_of: None,
            pattern: None,
            is_unique: false,
            contains: [1.0, f64::INFINITY],
            required: BTreeSet::new(),
            literal: None,
            unresolved: None,
        };
        Self { facts, links: Vec::new(), has_default: false }
    }

    fn all(&self, keyword: Keyword) -> &[Link] {
        let start = self.links.partition_point(|link| link.keyword < keyword);
        &self.links[start..self.links.partition_point(|link| link.keyword <= keyword)]
    }

    fn named(&self, keyword: Keyword, name: &str) -> Option<RuleId> {
        let links = self.all(keyword);
        links.binary_search_by(|link| link.name.as_str().cmp(name)).ok().map(|index| links[index].target)
    }

    fn one(&self, keyword: Keyword) -> Option<RuleId> {
        self.all(keyword).first().map(|link| link.target)
    }

    fn link(&mut self, keyword: Keyword, name: &str, target: RuleId) {
        self.links.push(Link { keyword, name: name.to_owned(), target });
    }

    fn sorted(mut self) -> Self {
        self.links.sort_by(|a, b| (a.keyword, &a.name).cmp(&(b.keyword, &b.name)));
        self.links.shrink_to_fit();
        self
    }
}

/// For each rule, whether the links lead to it from one of `starts`.
fn reachable(rules: &[Rule], starts: impl IntoIterator<Item = RuleId>) -> Vec<bool> {
    let mut is_reached = vec![false; rules.len()];
    let mut open = Vec::from_iter(starts);
    while let Some(id) = open.pop() {
        if !std::mem::replace(&mut is_reached[id], true) {
            open.extend(rules[id].links.iter().map(|link| link.target));
        }
    }
    is_reached
}

pub(crate) struct JsonSchema {
    pub json: JsonValue,
    pub flaws: SchemaFlaws,
    rules: Vec<Rule>,
    root: RuleId,
}

impl JsonSchema {
    /// The distinct regular expressions, which a comparison may compile.
    pub fn pattern_count(&self) -> usize {
        let of_names = self.rules.iter().flat_map(|rule| rule.all(Keyword::PatternProperties)).map(|link| &link.name);
        let of_values = self.rules.iter().filter_map(|rule| rule.facts.pattern.as_ref());
        BTreeSet::from_iter(of_names.chain(of_values)).len()
    }
}
