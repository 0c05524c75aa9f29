//! Checks a JSON text against the rules of a JSON Schema, as a serializer does before it writes a record.
//!
//! A value is valid only if that is certain. If the answer depends on an unresolved reference or an unusable pattern,
//! the check fails, even inside a `not`.

use std::collections::{BTreeMap, BTreeSet};

use fancy_regex::Regex;

use super::{
    ARRAY, FALSE, FRACTION, Facts, INTEGER, JsonSchema, Keyword, Kinds, LIMITS, LowerBound, NULL, OBJECT, POINT_ZERO,
    RULES_MAX, Rule, RuleId, STRING, TRUE, TYPES, VALUE_STYLE, ascii_pattern,
};
use crate::decimal::Decimal;
use crate::json::JsonMember;
use crate::{JsonValue, SchemaError, SchemaSource};

/// The maximum depth of the recursion through rules, which may have cycles that consume no data.
const DEPTH_MAX: usize = 300;
/// The number of rules that may be applied for each byte of the text, in addition to `BASE_STEPS`. Nested alternatives
/// would otherwise take exponential time.
const STEPS_PER_BYTE: usize = 64;
const BASE_STEPS: usize = 1 << 20;

pub struct JsonValidator {
    schema: JsonSchema,
    /// The schema's patterns, without those that do not compile.
    regexes: BTreeMap<String, Regex>,
}

/// The first rule that a value breaks.
#[derive(Debug, thiserror::Error)]
#[error("${path} {problem}")]
pub struct JsonViolation {
    /// The place within the value, such as `.items[0].price`.
    path: String,
    problem: String,
}

impl JsonViolation {
    fn new(problem: impl Into<String>) -> Self {
        Self { path: String::new(), problem: problem.into() }
    }

    fn in_member(self, name: &str) -> Self {
        Self { path: format!(".{name:.64}{}", self.path), ..self }
    }

    fn in_item(self, index: usize) -> Self {
        Self { path: format!("[{index}]{}", self.path), ..self }
    }
}

impl JsonValidator {
    pub fn compile(source: &SchemaSource) -> Result<Self, SchemaError> {
        let schema = JsonSchema::parse(source, RULES_MAX)?;
        let compile = |pattern: &String| Some((pattern.clone(), Regex::new(&ascii_pattern(pattern)).ok()?));
        let regexes = schema.patterns().into_iter().filter_map(compile).collect();
        Ok(Self { schema, regexes })
    }

    pub fn validate(&self, json: &str) -> Result<(), JsonViolation> {
        let value = JsonValue::parse(json).map_err(|error| JsonViolation::new(format!("cannot be read: {error}")))?;
        let steps_left = json.len().saturating_mul(STEPS_PER_BYTE).saturating_add(BASE_STEPS);
        let mut validation = Validation { validator: self, steps_left, depth: 0, obstacle: None };
        let outcome = validation.check(self.schema.root, &value);
        match validation.obstacle {
            Some(obstacle) => Err(JsonViolation::new(format!("cannot be checked against its schema, {obstacle}"))),
            None => outcome.map(drop),
        }
    }
}

/// For each member or item of a value, whether a rule has applied a subschema to it. The keywords
/// `unevaluatedProperties` and `unevaluatedItems` apply to the others.
type Evaluated = Vec<bool>;
type Checked = Result<(), JsonViolation>;

struct Validation<'a> {
    validator: &'a JsonValidator,
    steps_left: usize,
    depth: usize,
    /// The reason why the result is unknown.
    obstacle: Option<String>,
}

impl Validation<'_> {
    fn check(&mut self, id: RuleId, value: &JsonValue) -> Result<Evaluated, JsonViolation> {
        let validator = self.validator;
        let rule = &validator.schema.rules[id];
        let children = value.as_array().map(<[_]>::len).or(value.as_object().map(<[_]>::len)).unwrap_or(0);
        self.steps_left = self.steps_left.saturating_sub(1 + children / 64);
        if self.steps_left == 0 || self.depth == DEPTH_MAX {
            self.obstacle = Some("which has too many nested alternatives or references".to_owned());
        }
        if let Some(uri) = rule.facts.unresolved.as_ref().filter(|uri| !uri.contains("://json-schema.org/")) {
            self.obstacle = Some(format!("whose $ref {uri:.200} leads to no schema"));
        }
        if self.obstacle.is_some() {
            return Err(JsonViolation::new(""));
        }

        let mut evaluated = vec![false; children];
        self.depth += 1;
        let outcome = self.apply(rule, value, &mut evaluated);
        self.depth -= 1;
        outcome.map(|()| evaluated)
    }

    fn apply(&mut self, rule: &Rule, value: &JsonValue, evaluated: &mut Evaluated) -> Checked {
        self.facts(&rule.facts, value)?;
        self.combinations(rule, value, evaluated)?;
        match value {
            JsonValue::Array(items) => self.items(rule, items, evaluated),
            JsonValue::Object(members) => self.members(rule, members, evaluated),
            _ => Ok(()),
        }
    }

    fn facts(&mut self, facts: &Facts, value: &JsonValue) -> Checked {
        let kind = kind_of(value);
        require(facts.kinds != 0, || "is not allowed".to_owned())?;
        require(facts.kinds & kind != 0, || {
            let names = TYPES.iter().filter(|(name, kinds)| match *name {
                "number" => facts.kinds & FRACTION != 0,
                "integer" => facts.kinds & (INTEGER | FRACTION) == INTEGER,
                _ => facts.kinds & kinds != 0,
            });
            format!("must have the type {}", Vec::from_iter(names.map(|(name, _)| *name)).join(" or "))
        })?;

        let size = match value {
            JsonValue::Number(text) => return check_number(facts, Decimal::parse(text)),
            JsonValue::String(text) => {
                if let Some(pattern) = &facts.pattern {
                    require(self.matches(pattern, text), || format!("must match the pattern {pattern:.200}"))?;
                }
                text.chars().count()
            }
            JsonValue::Array(items) => {
                let distinct = || BTreeSet::from_iter(items.iter().map(|item| item.text(VALUE_STYLE))).len();
                require(!facts.is_unique || distinct() == items.len(), || "must not have an item twice".to_owned())?;
                items.len()
            }
            JsonValue::Object(members) => {
                if let Some(name) = facts.required.iter().find(|name| value.get(name).is_none()) {
                    return Err(JsonViolation::new("is missing").in_member(name));
                }
                members.len()
            }
            JsonValue::Null | JsonValue::Bool(_) => return Ok(()),
        };
        let mut limits = LIMITS.iter().zip(facts.limits).filter(|((kinds, _), _)| *kinds == kind);
        limits.try_for_each(|((_, [lower, upper]), [least, most])| {
            require(size as f64 >= least, || format!("has the size {size}, and its {lower} is {least}"))?;
            require(size as f64 <= most, || format!("has the size {size}, and its {upper} is {most}"))
        })
    }

    /// Applies the keywords whose subschemas describe the value itself.
    fn combinations(&mut self, rule: &Rule, value: &JsonValue, evaluated: &mut Evaluated) -> Checked {
        let listed = rule.all(Keyword::Enum);
        require(listed.is_empty() || rule.named(Keyword::Enum, &value.text(VALUE_STYLE)).is_some(), || {
            let values = Vec::from_iter(listed.iter().take(20).map(|link| link.name.as_str()));
            format!("must be one of {:.400}", values.join(", "))
        })?;

        let dependencies = rule.all(Keyword::Dependencies).iter().filter(|link| value.get(&link.name).is_some());
        for link in rule.all(Keyword::AllOf).iter().chain(rule.all(Keyword::DynamicRef)).chain(dependencies) {
            merge(evaluated, self.check(link.target, value))?;
        }

        for (keyword, name, matches_max) in [(Keyword::AnyOf, "anyOf", usize::MAX), (Keyword::OneOf, "oneOf", 1)] {
            let choices = rule.all(keyword);
            let count = choices.iter().filter(|link| merge(evaluated, self.check(link.target, value)).is_ok()).count();
            let holds = choices.is_empty() || (1..=matches_max).contains(&count);
            require(holds, || format!("matches {count} of the {} schemas of its {name}", choices.len()))?;
        }

        if let Some(forbidden) = rule.one(Keyword::Not) {
            require(self.check(forbidden, value).is_err(), || "matches a schema that \"not\" forbids".to_owned())?;
        }
        let Some(condition) = rule.one(Keyword::If) else { return Ok(()) };
        let holds = merge(evaluated, self.check(condition, value)).is_ok();
        let consequence = rule.one(if holds { Keyword::Then } else { Keyword::Else });
        consequence.map_or(Ok(()), |target| merge(evaluated, self.check(target, value)))
    }

    fn items(&mut self, rule: &Rule, items: &[JsonValue], evaluated: &mut Evaluated) -> Checked {
        if let Some(wanted) = rule.one(Keyword::Contains) {
            let found = Vec::from_iter(items.iter().map(|item| self.check(wanted, item).is_ok()));
            let count = found.iter().filter(|is_found| **is_found).count() as f64;
            let [least, most] = rule.facts.contains;
            require((least..=most).contains(&count), || format!("has {count} items that match its \"contains\""))?;
            merge(evaluated, Ok(found))?;
        }

        for (index, item) in items.iter().enumerate() {
            let own = rule.all(Keyword::PrefixItems).get(index).map(|link| link.target).or(rule.one(Keyword::Items));
            let rest = if evaluated[index] { None } else { rule.one(Keyword::UnevaluatedItems) };
            if let Some(target) = own.or(rest) {
                self.check(target, item).map_err(|violation| violation.in_item(index))?;
                evaluated[index] = true;
            }
        }
        Ok(())
    }

    fn members(&mut self, rule: &Rule, members: &[JsonMember], evaluated: &mut Evaluated) -> Checked {
        for (JsonMember { name, value, .. }, is_evaluated) in members.iter().zip(evaluated) {
            if let Some(of_names) = rule.one(Keyword::PropertyNames) {
                let is_allowed = self.check(of_names, &JsonValue::String(name.clone())).is_ok();
                require(is_allowed, || format!("has the name {name:.64}, which its propertyNames forbids"))?;
            }

            let by_pattern = rule.all(Keyword::PatternProperties).iter().filter(|link| self.matches(&link.name, name));
            let mut targets = Vec::from_iter(by_pattern.map(|link| link.target));
            targets.extend(rule.named(Keyword::Properties, name));
            if targets.is_empty() {
                let rest = if *is_evaluated { None } else { rule.one(Keyword::UnevaluatedProperties) };
                targets.extend(rule.one(Keyword::AdditionalProperties).or(rest));
            }
            for target in targets {
                self.check(target, value).map_err(|violation| violation.in_member(name))?;
                *is_evaluated = true;
            }
        }
        Ok(())
    }

    fn matches(&mut self, pattern: &str, text: &str) -> bool {
        let found = self.validator.regexes.get(pattern).and_then(|regex| regex.is_match(text).ok());
        if found.is_none() {
            self.obstacle = Some(format!("whose pattern {pattern:.200} is invalid or takes too long"));
        }
        found.unwrap_or_default()
    }
}

fn require(holds: bool, problem: impl FnOnce() -> String) -> Checked {
    if holds { Ok(()) } else { Err(JsonViolation::new(problem())) }
}

fn merge(evaluated: &mut Evaluated, outcome: Result<Evaluated, JsonViolation>) -> Checked {
    evaluated.iter_mut().zip(outcome?).for_each(|(own, other)| *own |= other);
    Ok(())
}

fn check_number(facts: &Facts, number: Decimal) -> Checked {
    let is_multiple = facts.multiple_of.as_ref().is_none_or(|factor| number.is_multiple_of(factor));
    require(is_multiple, || "is not a multiple of its multipleOf".to_owned())?;
    let [lower, upper] = &facts.bounds;
    let satisfies = |number, bound: &Option<LowerBound>| Some(&LowerBound::at(number)) >= bound.as_ref();
    require(satisfies(number.clone(), lower), || "is too small for its minimum".to_owned())?;
    require(satisfies(-number, upper), || "is too large for its maximum".to_owned())
}

fn kind_of(value: &JsonValue) -> Kinds {
    match value {
        JsonValue::Null => NULL,
        JsonValue::Bool(false) => FALSE,
        JsonValue::Bool(true) => TRUE,
        JsonValue::Number(text) if !text.contains(['.', 'e', 'E']) => INTEGER,
        JsonValue::Number(text) if Decimal::parse(text).is_integer() => POINT_ZERO,
        JsonValue::Number(_) => FRACTION,
        JsonValue::String(_) => STRING,
        JsonValue::Array(_) => ARRAY,
        JsonValue::Object(_) => OBJECT,
    }
}
