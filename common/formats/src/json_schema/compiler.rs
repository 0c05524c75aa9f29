//! Compiles the JSON of a schema into rules. A constraint with an invalid value is ignored, and recorded as a flaw
//! unless it is in a referenced schema.

use std::collections::{BTreeMap, BTreeSet};

use super::references::{Documents, Located};
use super::{
    ALL_KINDS, ANY, ARRAY, FALSE, FRACTION, Facts, JsonSchema, Keyword, Kinds, LIMITS, LowerBound, NOTHING, NULL,
    OBJECT, POINT_ZERO, Rule, RuleId, STRING, TRUE, TYPES, VALUE_STYLE, WHOLE, reachable,
};
use crate::compatibility::path_to;
use crate::decimal::Decimal;
use crate::json::JsonValue;
use crate::schema::SchemaFlaws;
use crate::{SchemaError, SchemaSource};

impl JsonSchema {
    /// Parses and compiles a schema. Fails as soon as it has more than `size_max` rules.
    pub fn parse(source: &SchemaSource, size_max: usize) -> Result<Self, SchemaError> {
        source.check_size()?;
        let json = JsonValue::parse(&source.text)?;
        let mut referenced = Vec::new();
        for (name, text) in &source.references {
            referenced.push((name.as_str(), JsonValue::parse(text).map_err(|error| error.of_reference(name))?));
        }

        let mut compiler = RuleCompiler {
            documents: Documents::new(&json, &referenced),
            rules: [ALL_KINDS, 0, STRING].map(Rule::of).into(),
            ids: BTreeMap::new(),
            open: Vec::new(),
            size: 0,
            size_max,
            flaws: SchemaFlaws::default(),
            dangling: Vec::new(),
            rule: ANY,
            document: 0,
            place: "#".to_owned(),
        };

        let root = compiler.schema(&json, "");
        while compiler.size <= size_max
            && let Some((id, located, place)) = compiler.open.pop()
        {
            compiler.document = located.document;
            compiler.place = place;
            compiler.rule = id;
            compiler.rules[id] = compiler.rule(located.json).sorted();
        }

        (0..compiler.rules.len()).for_each(|id| compiler.close(id));
        if compiler.size > size_max {
            return Err(SchemaError::TooMany { what: "subschemas and values", limit: size_max });
        }

        // An unresolved `$ref` is tolerated if no path from the root leads to it.
        let RuleCompiler { mut rules, mut flaws, dangling, .. } = compiler;
        rules.shrink_to_fit();
        let is_used = reachable(&rules, [root]);
        for (id, place, uri) in dangling {
            let remedy = "correct it, or register that schema and list it among the references under this name";
            let note = if is_used[id] { SchemaFlaws::note } else { SchemaFlaws::tolerate };
            note(&mut flaws, &place, format_args!("the $ref {uri:.200} leads to no schema; {remedy}"));
        }
        Ok(Self { json, flaws, rules, root })
    }
}

struct RuleCompiler<'a> {
    documents: Documents<'a>,
    rules: Vec<Rule>,
    ids: BTreeMap<*const JsonValue, RuleId>,
    /// The rules that have an ID but are not compiled yet, each with its JSON and its path for messages.
    open: Vec<(RuleId, Located<'a>, String)>,
    /// The number of rules so far, plus other work converted to that unit. No rule is added once it exceeds `size_max`.
    size: usize,
    size_max: usize,
    flaws: SchemaFlaws,
    /// The main schema's rules with an unresolved reference, other than to a meta-schema, each with its path and the
    /// reference's URI.
    dangling: Vec<(RuleId, String, String)>,
    /// The rule that is being compiled. `document` and `place` say where it is defined.
    rule: RuleId,
    document: usize,
    place: String,
}

impl<'a> RuleCompiler<'a> {
    fn add(&mut self, rule: Rule) -> RuleId {
        self.size += 1;
        if self.size > self.size_max {
            return ANY;
        }
        self.rules.push(rule.sorted());
        self.rules.len() - 1
    }

    fn schema(&mut self, json: &'a JsonValue, step: &str) -> RuleId {
        let place = path_to(&self.place, if step.is_empty() { "" } else { "/" }, step);
        self.located(Located { document: self.document, json }, place)
    }

    fn located(&mut self, located: Located<'a>, place: String) -> RuleId {
        match (located.json, self.ids.get(&std::ptr::from_ref(located.json))) {
            (JsonValue::Bool(false), _) => NOTHING,
            (JsonValue::Bool(true), _) => ANY,
            (JsonValue::Object(_), Some(id)) => *id,
            (JsonValue::Object(_), None) => {
                let id = self.add(Rule::of(ALL_KINDS));
                if id != ANY {
                    self.ids.insert(located.json, id);
                    self.open.push((id, located, place));
                }
                id
            }
            (other, _) => {
                if self.document == 0 {
                    self.flaws
                        .note(&place, format_args!("{other:.60} is not a schema; write an object, true or false"));
                }
                ANY
            }
        }
    }

    /// Returns the value of `keyword`, unless it is listed below for other drafts than the document's. If no known
    /// draft is declared, the keywords of all drafts apply.
    fn get(&self, json: &'a JsonValue, keyword: &str) -> Option<&'a JsonValue> {
        let value = json.get(keyword)?;
        let drafts = match keyword {
            "dependencies" => 4..=7,
            "const" | "contains" | "propertyNames" => 6..=2020,
            "if" | "then" | "else" => 7..=2020,
            "dependentRequired" | "dependentSchemas" | "minContains" | "maxContains" => 2019..=2020,
            "unevaluatedProperties" | "unevaluatedItems" => 2019..=2020,
            "$recursiveRef" => 2019..=2019,
            "prefixItems" | "$dynamicRef" => 2020..=2020,
            _ => return Some(value),
        };
        self.documents.draft(self.document).is_none_or(|draft| drafts.contains(&draft)).then_some(value)
    }

    /// Returns the value of `keyword` as converted by `read`. If `read` rejects it, the main schema gets a flaw saying
    /// what was `expected`.
    fn read<T>(
        &mut self,
        json: &'a JsonValue,
        keyword: &str,
        expected: &str,
        read: impl FnOnce(&'a JsonValue) -> Option<T>,
    ) -> Option<T> {
        let value = read(self.get(json, keyword)?);
        if value.is_none() && self.document == 0 {
            self.flaws.note(&self.place, format_args!("\"{keyword}\" must be {expected}, not {:.60}", json[keyword]));
        }
        value
    }

    fn rule(&mut self, json: &'a JsonValue) -> Rule {
        let mut rule = Rule { has_default: json.get("default").is_some(), ..Rule::of(ALL_KINDS) };
        for keyword in ["definitions", "$defs"] {
            self.members(json, keyword);
        }
        self.references(json, &mut rule);
        // Up to draft 7, keywords next to a `$ref` are ignored.
        if json.get("$ref").is_none() || self.documents.draft(self.document).is_none_or(|draft| draft > 7) {
            self.facts(json, &mut rule.facts);
            self.values(json, &mut rule);
            self.subschemas(json, &mut rule);
            self.dependencies(json, &mut rule);
        }
        rule
    }

    fn references(&mut self, json: &'a JsonValue, rule: &mut Rule) {
        for keyword in ["$ref", "$dynamicRef", "$recursiveRef"] {
            let Some(uri) = self.read(json, keyword, "a string", JsonValue::as_str) else { continue };
            if let Some(target) = self.documents.resolve(Located { document: self.document, json }, uri) {
                let is_static = keyword == "$ref" || self.documents.is_single();
                let target = self.located(target, path_to("", "", uri));
                rule.link(if is_static { Keyword::AllOf } else { Keyword::DynamicRef }, "", target);
                continue;
            }
            rule.facts.unresolved = Some(uri.to_owned());
            // References to the drafts' meta-schemas are fine, because validators have those built in.
            if self.document == 0 && !uri.contains("://json-schema.org/") {
                self.dangling.push((self.rule, self.place.clone(), uri.to_owned()));
            }
        }
    }

    fn facts(&mut self, json: &'a JsonValue, facts: &mut Facts) {
        let expected = "null, boolean, integer, number, string, array, object or a list of these";
        facts.kinds = self.read(json, "type", expected, kinds_of).unwrap_or(ALL_KINDS);
        if facts.kinds & FRACTION == 0 && self.documents.draft(self.document) == Some(4) {
            facts.kinds &= !POINT_ZERO;
        }

        let count = |json: &JsonValue| json.as_f64().filter(|number| *number >= 0.0 && number.fract() == 0.0);
        for (limits, (_, keywords)) in facts.limits.iter_mut().zip(LIMITS) {
            *limits = [0, 1].map(|end| self.read(json, keywords[end], "a count", count).unwrap_or(limits[end]));
        }
        for (limit, keyword) in facts.contains.iter_mut().zip(["minContains", "maxContains"]) {
            *limit = self.read(json, keyword, "a count", count).unwrap_or(*limit);
        }

        facts.bounds = [
            self.bound(json, "minimum", "exclusiveMinimum", |number| number),
            self.bound(json, "maximum", "exclusiveMaximum", |number| -number),
        ];
        facts.multiple_of = self.read(json, "multipleOf", "above 0", |it| it.as_decimal().filter(Decimal::is_positive));
        if facts.multiple_of.as_ref().is_some_and(Decimal::is_integer) {
            facts.kinds &= !FRACTION;
        }

        facts.pattern = self.read(json, "pattern", "a string", JsonValue::as_str).map(str::to_owned);
        let truth = |json: &JsonValue| if let JsonValue::Bool(truth) = json { Some(*truth) } else { None };
        facts.is_unique = self.read(json, "uniqueItems", "true or false", truth).unwrap_or_default();
        let required = self.read(json, "required", "a list of the names of properties", JsonValue::as_strings);
        facts.required = required.into_iter().flatten().map(str::to_owned).collect();
    }

    /// Reads a numeric bound, and converts it to a lower bound by applying `signed`. In draft 4, the `exclusive`
    /// keyword is a boolean flag rather than a number.
    fn bound(
        &mut self,
        json: &'a JsonValue,
        inclusive: &str,
        exclusive: &str,
        signed: fn(Decimal) -> Decimal,
    ) -> Option<LowerBound> {
        let mut read = |keyword: &str, is_exclusive| {
            let value = self.read(json, keyword, "a number", JsonValue::as_decimal)?;
            Some(LowerBound { value: signed(value), is_exclusive })
        };
        match json[exclusive] {
            JsonValue::Bool(is_exclusive) => read(inclusive, is_exclusive),
            _ => read(inclusive, false).max(read(exclusive, true)),
        }
    }

    fn values(&mut self, json: &'a JsonValue, rule: &mut Rule) {
        let listed = self.read(json, "enum", "a list", JsonValue::as_array);
        let only = self.get(json, "const");
        let Some(values) = listed.or(only.map(std::slice::from_ref)) else { return };
        let mut values: BTreeMap<_, _> = values.iter().map(|value| (value.text(VALUE_STYLE), value)).collect();
        if let Some(only) = only.map(|only| only.text(VALUE_STYLE)) {
            values.retain(|text, _| *text == only);
        }
        if values.is_empty() {
            rule.facts.kinds = 0;
        }
        for (text, value) in values {
            rule.link(Keyword::Enum, &text, self.literal(value));
        }
    }

    fn literal(&mut self, value: &JsonValue) -> RuleId {
        if self.size > self.size_max {
            return ANY;
        }

        let mut rule = Rule::of(0);
        let (kinds, size) = match value {
            JsonValue::Null => (NULL, 0.0),
            JsonValue::Bool(truth) => (if *truth { TRUE } else { FALSE }, 0.0),
            JsonValue::Number(text) => {
                let number = Decimal::parse(text);
                let kinds = if number.is_integer() { WHOLE } else { FRACTION };
                rule.facts.bounds = [number.clone(), -number.clone()].map(|value| Some(LowerBound::at(value)));
                rule.facts.multiple_of = Some(number);
                (kinds, 0.0)
            }
            JsonValue::String(text) => (STRING, text.chars().count() as f64),
            JsonValue::Array(items) => {
                items.iter().for_each(|item| rule.link(Keyword::PrefixItems, "", self.literal(item)));
                let distinct: BTreeSet<_> = items.iter().map(|item| item.text(VALUE_STYLE)).collect();
                rule.facts.is_unique = distinct.len() == items.len();
                (ARRAY, items.len() as f64)
            }
            JsonValue::Object(members) => {
                members.iter().for_each(|it| rule.link(Keyword::Properties, &it.name, self.literal(&it.value)));
                rule.link(Keyword::AdditionalProperties, "", NOTHING);
                rule.facts.required = members.iter().map(|member| member.name.clone()).collect();
                (OBJECT, members.len() as f64)
            }
        };

        let text = value.text(VALUE_STYLE);
        self.size += text.len() / 256;
        rule.facts = Facts { kinds, limits: [[size; 2]; 3], literal: Some(text), ..rule.facts };
        self.add(rule)
    }

    fn subschemas(&mut self, json: &'a JsonValue, rule: &mut Rule) {
        let is_tuple = json["items"].as_array().is_some();
        let [prefix, rest] = if is_tuple { ["items", "additionalItems"] } else { ["prefixItems", "items"] };
        for (keyword, name) in [
            (Keyword::AllOf, "allOf"),
            (Keyword::AnyOf, "anyOf"),
            (Keyword::OneOf, "oneOf"),
            (Keyword::PrefixItems, prefix),
        ] {
            let list = |json: &'a JsonValue| json.as_array().filter(|items| !items.is_empty() || name == prefix);
            for (index, item) in self.read(json, name, "a list of schemas", list).into_iter().flatten().enumerate() {
                rule.link(keyword, "", self.schema(item, &format!("{name}/{index}")));
            }
        }

        for (keyword, name) in [
            (Keyword::Not, "not"),
            (Keyword::If, "if"),
            (Keyword::Then, "then"),
            (Keyword::Else, "else"),
            (Keyword::Items, rest),
            (Keyword::Contains, "contains"),
            (Keyword::AdditionalProperties, "additionalProperties"),
            (Keyword::PropertyNames, "propertyNames"),
            (Keyword::UnevaluatedProperties, "unevaluatedProperties"),
            (Keyword::UnevaluatedItems, "unevaluatedItems"),
        ] {
            if let Some(inner) = self.get(json, name) {
                rule.link(keyword, "", self.schema(inner, name));
            }
        }

        for (keyword, name) in [(Keyword::Properties, "properties"), (Keyword::PatternProperties, "patternProperties")]
        {
            self.members(json, name).into_iter().for_each(|(name, target)| rule.link(keyword, name, target));
        }
    }

    fn members(&mut self, json: &'a JsonValue, keyword: &str) -> Vec<(&'a str, RuleId)> {
        let members = self.read(json, keyword, "an object", JsonValue::as_object).unwrap_or_default();
        members.iter().map(|it| (it.name.as_str(), self.schema(&it.value, &path_to(keyword, "/", &it.name)))).collect()
    }

    fn dependencies(&mut self, json: &'a JsonValue, rule: &mut Rule) {
        for keyword in ["dependencies", "dependentRequired", "dependentSchemas"] {
            for member in self.read(json, keyword, "an object", JsonValue::as_object).unwrap_or_default() {
                let target = match member.value.as_strings() {
                    Some(names) => {
                        let mut requirement = Rule::of(ALL_KINDS);
                        requirement.facts.required = names.into_iter().map(str::to_owned).collect();
                        self.add(requirement)
                    }
                    None => self.schema(&member.value, &path_to(keyword, "/", &member.name)),
                };
                rule.link(Keyword::Dependencies, &member.name, target);
            }
        }
    }

    /// Rewrites `unevaluatedProperties` as `additionalProperties`, unless the set of evaluated properties depends on a
    /// condition, an alternative or a reference whose target is unknown. The keyword is dropped if all properties are
    /// evaluated anyway.
    fn close(&mut self, id: RuleId) {
        use Keyword::{AdditionalProperties, AnyOf, Dependencies, DynamicRef, If, OneOf, UnevaluatedProperties};
        let Some(rest) = self.rules[id].one(UnevaluatedProperties) else { return };

        // Collect the properties that this rule and its `allOf` parts evaluate.
        let mut evaluated = BTreeSet::new();
        let mut is_rest_evaluated = false;
        let mut seen = BTreeSet::from([id]);
        let mut open = vec![id];
        while let Some(part) = open.pop() {
            let rule = &self.rules[part];
            self.size += 1 + rule.links.iter().map(|link| 64 + link.name.len()).sum::<usize>() / 256;
            let is_conditional = [AnyOf, OneOf, If, Dependencies, DynamicRef].iter().any(|it| rule.one(*it).is_some());
            if is_conditional || rule.facts.unresolved.is_some() || self.size > self.size_max {
                return;
            }
            is_rest_evaluated |= rule.one(AdditionalProperties).is_some();
            is_rest_evaluated |= part != id && rule.one(UnevaluatedProperties).is_some();
            for link in [Keyword::Properties, Keyword::PatternProperties].iter().flat_map(|it| rule.all(*it)) {
                evaluated.insert((link.keyword, link.name.clone()));
            }
            open.extend(rule.all(Keyword::AllOf).iter().map(|link| link.target).filter(|target| seen.insert(*target)));
        }

        let mut closed = self.rules[id].clone();
        closed.links.retain(|link| link.keyword != UnevaluatedProperties);
        if !is_rest_evaluated {
            evaluated.retain(|(keyword, name)| closed.named(*keyword, name).is_none());
            evaluated.iter().for_each(|(keyword, name)| closed.link(*keyword, name, ANY));
            closed.link(AdditionalProperties, "", rest);
        }
        self.rules[id] = closed.sorted();
    }
}

fn kinds_of(json: &JsonValue) -> Option<Kinds> {
    let names = json.as_strings().or_else(|| Some(vec![json.as_str()?]))?;
    names.iter().try_fold(0, |all, name| Some(all | TYPES.iter().find(|(known, _)| known == name)?.1))
}
