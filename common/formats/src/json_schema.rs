//! A JSON Schema of drafts 4 to 2020-12, compiled to a graph of rules.
//!
//! The drafts' different keywords are unified, annotations are dropped except for the presence of a `default`, and a
//! `$ref` becomes a link, so the graph may have cycles. Each value of an `enum` becomes a rule that only this value
//! satisfies. `format` is treated as an annotation, as in the drafts since 2019.

mod compiler;
mod inclusion;
mod references;
mod sameness;
mod structures;
mod validation;

use std::collections::BTreeSet;

pub(crate) use self::inclusion::compare;
pub use self::validation::{JsonValidator, JsonViolation};
use crate::JsonValue;
use crate::decimal::Decimal;
use crate::json::JsonStyle;
use crate::schema::SchemaFlaws;

pub(crate) const RULES_MAX: usize = 100_000;
/// The style that gives equal JSON values equal texts, except for numbers that `number_key` cannot normalise.
const VALUE_STYLE: JsonStyle = JsonStyle { is_sorted: true, is_key: true };

type RuleId = usize;
/// The IDs of the built-in rules for the schemas `true`, `false` and `{"type": "string"}`.
const ANY: RuleId = 0;
const NOTHING: RuleId = 1;
const ANY_STRING: RuleId = 2;

/// A bit set of the kinds of JSON values. Each value has exactly one kind.
type Kinds = u16;
const NULL: Kinds = 1;
const FALSE: Kinds = 2;
const TRUE: Kinds = 4;
const INTEGER: Kinds = 8;
const FRACTION: Kinds = 16;
const STRING: Kinds = 32;
const ARRAY: Kinds = 64;
const OBJECT: Kinds = 128;
/// An integer written with a fraction, such as `1.0`. Draft 4 counts it as a number but not as an integer.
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
    /// `allOf`, and also `$ref`.
    AllOf,
    AnyOf,
    OneOf,
    /// `enum`, and also `const`. The link's name is the value's JSON text.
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
    /// The rule that an object must satisfy if it has the property that the link names.
    Dependencies,
    UnevaluatedProperties,
    UnevaluatedItems,
    /// A `$dynamicRef` or `$recursiveRef` whose actual target may differ from the linked rule.
    DynamicRef,
}

#[derive(Clone)]
struct Link {
    keyword: Keyword,
    name: String,
    target: RuleId,
}

/// A lower bound on a number. In this type's ordering, the greater bound is the stricter one.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct LowerBound {
    value: Decimal,
    is_exclusive: bool,
}

impl LowerBound {
    fn at(value: Decimal) -> Self {
        Self { value, is_exclusive: false }
    }

    /// Returns the equivalent inclusive bound for integers. A bound with too many digits is left unchanged, which only
    /// allows more values.
    fn of_integers(self) -> Self {
        let is_above = self.is_exclusive || !self.value.is_integer();
        self.value.floor().map_or(self, |floor| Self::at(Decimal::of(floor + i128::from(is_above))))
    }

    /// Returns true if no number can satisfy both this lower bound and `other`, which is a lower bound on the number's
    /// negative.
    fn excludes(&self, other: &Self) -> bool {
        let greatest = -other.value.clone();
        self.value > greatest || (self.value == greatest && (self.is_exclusive || other.is_exclusive))
    }
}

/// The constraints of a rule that do not involve other rules.
#[derive(Clone, PartialEq)]
struct Facts {
    kinds: Kinds,
    /// The minimum and maximum size for each entry of `LIMITS`.
    limits: [[f64; 2]; 3],
    /// The lower bounds on the number and on its negative. The second one represents the maximum.
    bounds: [Option<LowerBound>; 2],
    multiple_of: Option<Decimal>,
    pattern: Option<String>,
    is_unique: bool,
    contains: [f64; 2],
    required: BTreeSet<String>,
    /// The value as JSON, if this rule was generated for a value of `enum` or `const`, or for a part of one.
    literal: Option<String>,
    /// The URI of a `$ref` that could not be resolved.
    unresolved: Option<String>,
}

#[derive(Clone)]
struct Rule {
    facts: Facts,
    /// The links to other rules. Invariant: sorted by keyword and name. The links for a list of schemas have no name,
    /// and keep their order.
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

/// Returns, for each rule, whether it can be reached through links from one of `starts`.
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
    /// Returns the number of distinct regular expressions, each of which a compatibility check may have to compile.
    pub fn pattern_count(&self) -> usize {
        self.patterns().len()
    }

    fn patterns(&self) -> BTreeSet<&String> {
        let of_names = self.rules.iter().flat_map(|rule| rule.all(Keyword::PatternProperties)).map(|link| &link.name);
        let of_values = self.rules.iter().filter_map(|rule| rule.facts.pattern.as_ref());
        BTreeSet::from_iter(of_names.chain(of_values))
    }
}

/// Rewrites `\d` and `\w`, which match only ASCII in ECMAScript. Replacing them also keeps the automaton small.
fn ascii_pattern(pattern: &str) -> String {
    pattern.replace(r"\\", r"\x5c").replace(r"\d", "[0-9]").replace(r"\w", "[0-9A-Za-z_]")
}
