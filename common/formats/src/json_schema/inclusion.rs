//! Decides whether every value that is valid under the writer's JSON Schema is also valid under the reader's.
//!
//! The writer's schema is split into cases, each with one kind of value and one branch of each alternative. Every
//! keyword of the reader must then follow from each case. A writer's keyword that is not understood only widens a case,
//! so "compatible" is always proved, and anything that cannot be proved is reported as incompatible.
//!
//! Two exceptions follow Confluent's registry, because class generators rely on them: the branches of a `oneOf` may
//! overlap, unless it replaces the writer's `anyOf`, and a required property with a default may be absent. Neither
//! applies inside `not` or `if`, where leniency would invert the result.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use regex::{Regex, RegexBuilder};

use super::{
    ALL_KINDS, ANY, ARRAY, FALSE, FRACTION, INTEGER, JsonSchema, Keyword, Kinds, LIMITS, Link, LowerBound, NOTHING,
    NULL, NUMBER, OBJECT, POINT_ZERO, Rule, RuleId, STRING, TRUE, TYPES, WHOLE, ascii_pattern, reachable,
};
use crate::compatibility::{Findings, Sides};
use crate::decimal::Decimal;

/// The maximum depth of the recursion through rules.
const DEPTH_MAX: usize = 200;
/// How many levels of nested properties are searched for one that tells two objects apart.
const DISCRIMINATOR_DEPTH_MAX: usize = 3;
const REGEX_BYTES_MAX: usize = 256 << 10;
const CHOICES: [Keyword; 3] = [Keyword::Enum, Keyword::OneOf, Keyword::AnyOf];

pub(crate) fn compare(reader: &JsonSchema, writer: &JsonSchema, findings: &mut Findings) {
    let conditions = reader.rules.iter().flat_map(|rule| [Keyword::Not, Keyword::If].map(|it| rule.one(it))).flatten();
    let mut inclusion = Inclusion {
        is_exact: reachable(&reader.rules, conditions),
        reader: &reader.rules,
        writer: &writer.rules,
        findings,
        same: BTreeMap::new(),
        assumed: BTreeSet::new(),
        assumed_order: Vec::new(),
        refuted: BTreeSet::new(),
        regexes: BTreeMap::new(),
        is_trial: false,
        depth: 0,
    };
    if !inclusion.includes(&[writer.root], reader.root, "$") && inclusion.findings.is_empty() {
        inclusion.undecided("$", "the changed part");
    }
}

/// One case of the writer's schema: the values of one kind that satisfy all of `rules`.
pub(super) struct Case {
    pub rules: Vec<RuleId>,
    pub kind: Kinds,
}

/// A claim to prove: that values which satisfy these writer's rules also satisfy this reader's rule.
type Question = (Vec<RuleId>, RuleId);

pub(super) struct Inclusion<'a> {
    pub reader: &'a [Rule],
    pub writer: &'a [Rule],
    pub findings: &'a mut Findings,
    /// For each of the reader's rules, whether it is inside a `not` or `if`, where no lenient exceptions apply.
    pub is_exact: Vec<bool>,
    /// Cached results of `is_same`, keyed by the writer's rule and the reader's rule.
    pub same: BTreeMap<(RuleId, RuleId), bool>,
    /// The claims that are proved or currently being proved. Assuming the latter to be true ends the recursion at a
    /// cycle.
    assumed: BTreeSet<Question>,
    assumed_order: Vec<Question>,
    /// The claims that failed, each with the value of `is_trial` at that time. A failure in a trial reported nothing,
    /// so it must be repeated outside one.
    refuted: BTreeSet<(Question, bool)>,
    regexes: BTreeMap<&'a str, Option<Regex>>,
    /// True while trying one of several alternatives. A failure is then not reported, because another alternative may
    /// hold.
    pub is_trial: bool,
    depth: usize,
}

impl<'a> Inclusion<'a> {
    /// Returns true if every value that satisfies all the `written` rules also satisfies the rule `read`.
    pub fn includes(&mut self, written: &[RuleId], read: RuleId, path: &str) -> bool {
        if read == ANY || written.iter().any(|id| self.is_same(*id, read)) {
            return true;
        }

        let written = &Vec::from_iter(written.iter().map(|id| referent(self.writer, *id)));
        let read = referent(self.reader, read);
        let question = (written.clone(), read);
        if self.assumed.contains(&question) {
            return true;
        }
        if !self.findings.spend(8 + written.len()) || self.refuted.contains(&(question.clone(), self.is_trial)) {
            return false;
        }

        let mark = self.assumed_order.len();
        self.assumed.insert(question.clone());
        self.assumed_order.push(question.clone());
        let cases = self.cases(written);
        let holds = self.each(&cases, |this, case| this.fits(case, read, path));
        if !holds {
            // Retract everything proved since this claim was assumed, because it may depend on that assumption.
            for later in self.assumed_order.split_off(mark) {
                self.assumed.remove(&later);
            }
            self.refuted.insert((question, self.is_trial));
        }
        holds
    }

    pub fn cases(&mut self, written: &[RuleId]) -> Vec<Case> {
        let writer = self.writer;
        let mut cases = Vec::new();
        // Each entry holds the rules collected so far, the rules still to add, and the number of choice slots already
        // decided.
        let mut open = vec![(Vec::new(), written.to_vec(), 0)];
        while let Some((mut rules, mut added, decided)) = open.pop() {
            while let Some(id) = added.pop() {
                if !self.findings.spend(4 + rules.len()) {
                    return Vec::new();
                }
                if !rules.contains(&id) {
                    rules.push(id);
                    added.extend(writer[id].all(Keyword::AllOf).iter().map(|link| link.target));
                }
            }

            let kinds = rules.iter().fold(ALL_KINDS, |kinds, id| kinds & writer[*id].facts.kinds);
            let mut literals = rules.iter().filter_map(|id| writer[*id].facts.literal.as_ref());
            if kinds == 0 || literals.next().is_some_and(|first| literals.any(|other| other != first)) {
                continue;
            }

            // Branch on the next `enum`, `oneOf` or `anyOf`. If none is left, emit one case per kind of value.
            let branches = |slot: usize| writer[rules[slot / CHOICES.len()]].all(CHOICES[slot % CHOICES.len()]);
            match (decided..rules.len() * CHOICES.len()).find(|slot| !branches(*slot).is_empty()) {
                Some(slot) if self.findings.spend(branches(slot).len() * rules.len()) => {
                    open.extend(branches(slot).iter().rev().map(|link| (rules.clone(), vec![link.target], slot + 1)));
                }
                Some(_) => return Vec::new(),
                None => {
                    self.findings.spend(kinds.count_ones() as usize * rules.len());
                    let each = (0..Kinds::BITS).map(|bit| 1 << bit).filter(|kind| kinds & kind != 0);
                    cases.extend(each.map(|kind| Case { rules: rules.clone(), kind }));
                }
            }
        }
        cases
    }

    fn fits(&mut self, case: &Case, read: RuleId, path: &str) -> bool {
        let Sides { reader, writer } = self.findings.sides;
        if !self.findings.spend(2 + case.rules.len()) || self.depth == DEPTH_MAX {
            return self.undecided(path, "a nesting of this depth");
        }
        if case.rules.iter().any(|id| self.is_same(*id, read)) {
            return true;
        }

        let rule = &self.reader[read];
        if case.kind == POINT_ZERO && rule.facts.kinds & WHOLE == INTEGER {
            let problem =
                format_args!("{reader} is of draft 4, where 1.0 is no integer, and {writer} allows such values");
            return self.fail(path, problem, "keep the type, and the draft under \"$schema\"");
        }
        if rule.facts.kinds & case.kind == 0 {
            let remedy = self.findings.remedy("keep the type, or list both under \"type\"", "keep the type");
            let found = type_name(case.kind);
            return self.fail(path, format_args!("{reader} refuses the type {found}, which {writer} allows"), remedy);
        }

        self.depth += 1;
        let checks = [Self::values, Self::limits, Self::content, Self::alternatives, Self::conditions];
        let holds = self.each(rule.all(Keyword::AllOf), |this, link| this.fits(case, link.target, path))
            & self.each(checks, |this, check| check(this, case, rule, path));
        self.depth -= 1;
        holds
    }

    fn values(&mut self, case: &Case, rule: &'a Rule, path: &str) -> bool {
        let Sides { reader, writer } = self.findings.sides;
        let literal = self.literal(case);
        if rule.one(Keyword::Enum).is_none() || literal.is_some_and(|text| rule.named(Keyword::Enum, text).is_some()) {
            return true;
        }
        let remedy = self.findings.remedy("keep all values that were allowed", "allow no new values");
        match literal {
            Some(text) => {
                self.fail(path, format_args!("{reader} refuses the value {text:.80}, which {writer} allows"), remedy)
            }
            None => {
                self.fail(path, format_args!("{reader} allows only listed values, and {writer} allows others"), remedy)
            }
        }
    }

    fn limits(&mut self, case: &Case, rule: &'a Rule, path: &str) -> bool {
        if case.kind & NUMBER != 0 {
            let [least, greatest] = self.bounds(case);
            let [low, high] = &rule.facts.bounds;
            return (least >= *low || self.stricter(path, "minimum"))
                & (greatest >= *high || self.stricter(path, "maximum"));
        }
        let Some(index) = LIMITS.iter().position(|(kinds, _)| kinds & case.kind != 0) else { return true };
        let [least, greatest] = self.sizes(case, index);
        let [low, high] = rule.facts.limits[index];
        let [minimum, maximum] = LIMITS[index].1;
        (least >= low || self.stricter(path, minimum)) & (greatest <= high || self.stricter(path, maximum))
    }

    fn content(&mut self, case: &Case, rule: &'a Rule, path: &str) -> bool {
        let mut written = self.rules(case).map(|rule| &rule.facts);
        match (case.kind, &rule.facts.multiple_of, &rule.facts.pattern) {
            (INTEGER | POINT_ZERO | FRACTION, Some(factor), _) => {
                let one = (case.kind != FRACTION).then(|| Decimal::of(1));
                let mut known = written.filter_map(|it| it.multiple_of.as_ref()).chain(&one);
                known.any(|number| number.is_multiple_of(factor)) || self.stricter(path, "multipleOf")
            }
            (STRING, _, Some(pattern)) => {
                written.any(|facts| facts.pattern.as_ref() == Some(pattern))
                    || self.literal_matches(case, pattern) == Some(true)
                    || self.undecided(path, "a new or changed \"pattern\"")
            }
            (ARRAY, ..) => self.array(case, rule, path),
            (OBJECT, ..) => self.object(case, rule, path),
            _ => true,
        }
    }

    fn alternatives(&mut self, case: &Case, rule: &'a Rule, path: &str) -> bool {
        let Sides { reader, writer } = self.findings.sides;
        self.each([Keyword::AnyOf, Keyword::OneOf], |this, keyword| {
            let branches = rule.all(keyword);
            let Some(chosen) = branches.iter().position(|it| this.trial(|this| this.fits(case, it.target, path))) else {
                return branches.is_empty() || this.no_branch(case, branches, path);
            };
            if keyword == Keyword::AnyOf || !this.is_exact[branches[chosen].target] && !this.may_overlap(case) {
                return true;
            }
            let mut others = branches.iter().enumerate().filter(|(index, _)| *index != chosen);
            match others.find(|(_, it)| !this.excludes(case, it.target, 0)) {
                Some((other, _)) => this.fail(
                    path,
                    format_args!("a value of {writer} may match both branch {chosen} and branch {other} of the \"oneOf\" of {reader}, which then refuses it"),
                    "use \"anyOf\", or give each branch a required property with a \"const\" of its own",
                ),
                None => true,
            }
        })
    }

    /// Returns true if the reader's `oneOf` replaces a writer's `anyOf` that has several branches for the case's kind
    /// of value.
    fn may_overlap(&self, case: &Case) -> bool {
        let has_kind = |link: &&Link| self.writer[referent(self.writer, link.target)].facts.kinds & case.kind != 0;
        self.rules(case).any(|rule| rule.all(Keyword::AnyOf).iter().filter(has_kind).nth(1).is_some())
            && self.rules(case).all(|rule| rule.one(Keyword::OneOf).is_none())
    }

    /// Reports that no branch accepts the case, and returns false. If only one branch could apply, reports that
    /// branch's detailed findings instead.
    fn no_branch(&mut self, case: &Case, branches: &[Link], path: &str) -> bool {
        let Sides { reader, writer } = self.findings.sides;
        if self.is_trial {
            return false;
        }
        let near: Vec<_> = branches.iter().filter(|link| !self.excludes(case, link.target, 0)).collect();
        if let [only] = near.as_slice() {
            return self.fits(case, only.target, path);
        }
        let remedy = self.findings.remedy("keep a branch for each earlier one", "add no branch, and widen none");
        let found = type_name(case.kind);
        self.fail(path, format_args!("no branch of {reader} accepts every {found} that {writer} allows"), remedy)
    }

    fn conditions(&mut self, case: &Case, rule: &'a Rule, path: &str) -> bool {
        let unevaluated = match case.kind {
            OBJECT => rule.one(Keyword::UnevaluatedProperties),
            ARRAY => rule.one(Keyword::UnevaluatedItems),
            _ => None,
        };
        if unevaluated.is_some_and(|id| id != ANY) {
            return self.undecided(path, "a change beside \"unevaluatedProperties\" or \"unevaluatedItems\"");
        }
        if rule.facts.unresolved.is_some() || rule.one(Keyword::DynamicRef).is_some() {
            return self.undecided(path, "a change at a reference whose target is unknown");
        }
        if rule.one(Keyword::Not).is_some_and(|refused| !self.excludes(case, refused, 0)) {
            return self.undecided(path, "a new or changed \"not\"");
        }

        let Some(condition) = rule.one(Keyword::If) else { return true };
        let twin = self.rules(case).find(|it| it.one(Keyword::If).is_some_and(|id| self.is_same(id, condition)));
        self.each([Keyword::Then, Keyword::Else], |this, keyword| {
            let Some(consequence) = rule.one(keyword) else { return true };
            let is_irrelevant = match keyword {
                Keyword::Then => this.excludes(case, condition, 0),
                _ => this.trial(|this| this.fits(case, condition, path)),
            };
            is_irrelevant || this.fits_with(case, twin.and_then(|twin| twin.one(keyword)), consequence, path)
        })
    }

    /// Returns true if `case` fits the rule `read` when the writer's rules `more` also hold.
    pub fn fits_with(&mut self, case: &Case, more: impl IntoIterator<Item = RuleId>, read: RuleId, path: &str) -> bool {
        let more: Vec<_> = more.into_iter().collect();
        let narrowed = self.cases(&more).into_iter().filter(|other| other.kind == case.kind);
        self.each(narrowed, |this, other| {
            this.fits(&Case { rules: [&case.rules[..], &other.rules].concat(), kind: case.kind }, read, path)
        })
    }

    /// Returns true if it is certain that no value of `case` satisfies the reader's rule `read`.
    fn excludes(&mut self, case: &Case, read: RuleId, level: usize) -> bool {
        let rule = &self.reader[read];
        if rule.facts.kinds & case.kind == 0 {
            return true;
        }
        if !self.findings.spend(2 + case.rules.len()) || self.depth == DEPTH_MAX {
            return false;
        }

        self.depth += 1;
        let is_excluded = self.contradicts(case, rule)
            || rule.all(Keyword::AllOf).iter().any(|link| self.excludes(case, link.target, level))
            || [Keyword::AnyOf, Keyword::OneOf].map(|keyword| rule.all(keyword)).iter().any(|branches| {
                !branches.is_empty() && branches.iter().all(|link| self.excludes(case, link.target, level))
            })
            || (case.kind == OBJECT && level < DISCRIMINATOR_DEPTH_MAX && self.is_told_apart(case, rule, level))
            || rule.one(Keyword::Not).is_some_and(|refused| self.trial(|this| this.fits(case, refused, "")))
            || self.rules(case).any(|written| {
                let others = written.all(Keyword::OneOf).iter().filter(|link| !case.rules.contains(&link.target));
                others.chain(written.all(Keyword::Not)).any(|link| self.is_same(link.target, read))
            });
        self.depth -= 1;
        is_excluded
    }

    fn contradicts(&mut self, case: &Case, rule: &'a Rule) -> bool {
        let values = rule.all(Keyword::Enum);
        self.findings.spend(values.len() / 16);
        let is_unlisted = match self.literal(case) {
            Some(text) => rule.named(Keyword::Enum, text).is_none(),
            None => values.iter().all(|link| self.reader[link.target].facts.kinds & case.kind == 0),
        };
        let is_out_of_bounds = case.kind & NUMBER != 0 && {
            let own = self.bounds(case);
            let mut opposed = own.iter().zip(rule.facts.bounds.iter().rev());
            opposed.any(|pair| matches!(pair, (Some(one), Some(other)) if one.excludes(other)))
        };
        (is_unlisted && !values.is_empty())
            || is_out_of_bounds
            || LIMITS.iter().position(|(kinds, _)| kinds & case.kind != 0).is_some_and(|index| {
                let [least, greatest] = self.sizes(case, index);
                let [low, high] = rule.facts.limits[index];
                greatest < low || least > high
            })
            || rule.facts.pattern.as_ref().is_some_and(|pattern| self.literal_matches(case, pattern) == Some(false))
    }

    /// Returns true if either side requires a property for which no value is valid on both sides.
    fn is_told_apart(&mut self, case: &Case, rule: &'a Rule, level: usize) -> bool {
        let required = self.rules(case).chain([rule]).flat_map(|rule| &rule.facts.required);
        required.into_iter().any(|name| {
            let written = self.written_property(case, name);
            let read = self.property(rule, name).certain;
            self.findings.spend(1)
                && self.cases(&written).iter().all(|inner| read.iter().any(|id| self.excludes(inner, *id, level + 1)))
        })
    }

    pub fn rules<'c>(&self, case: &'c Case) -> impl Iterator<Item = &'a Rule> + use<'a, 'c> {
        let writer = self.writer;
        case.rules.iter().map(move |id| &writer[*id])
    }

    /// Returns the JSON text of the case's value, if its kind, an `enum` or a `const` fixes it.
    fn literal(&self, case: &Case) -> Option<&'a str> {
        match case.kind {
            NULL => Some("null"),
            FALSE => Some("false"),
            TRUE => Some("true"),
            _ => self.rules(case).find_map(|rule| rule.facts.literal.as_deref()),
        }
    }

    /// Returns the lower bounds on the case's numbers and on their negatives.
    fn bounds(&self, case: &Case) -> [Option<LowerBound>; 2] {
        [0, 1].map(|end| {
            let strictest = self.rules(case).filter_map(|rule| rule.facts.bounds[end].as_ref()).max()?.clone();
            Some(if case.kind == FRACTION { strictest } else { strictest.of_integers() })
        })
    }

    /// Returns the minimum and maximum size of the case's values, for the entry `index` of `LIMITS`.
    pub fn sizes(&self, case: &Case, index: usize) -> [f64; 2] {
        let mut least = 0.0_f64;
        let mut greatest = f64::INFINITY;
        for rule in self.rules(case) {
            least = least.max(rule.facts.limits[index][0]);
            greatest = greatest.min(rule.facts.limits[index][1]);
            let (listed, rest) = match case.kind {
                ARRAY => (Keyword::PrefixItems, Keyword::Items),
                OBJECT if rule.one(Keyword::PatternProperties).is_none() => {
                    (Keyword::Properties, Keyword::AdditionalProperties)
                }
                _ => continue,
            };
            if rule.one(rest) == Some(NOTHING) {
                greatest = greatest.min(rule.all(listed).len() as f64);
            }
            if case.kind == OBJECT {
                least = least.max(rule.facts.required.len() as f64);
            }
        }
        [least, greatest]
    }

    fn literal_matches(&mut self, case: &Case, pattern: &'a str) -> Option<bool> {
        let text: String = serde_json::from_str(self.literal(case)?).ok()?;
        self.matches(pattern, &text)
    }

    /// Tests `text` against the regular expression `pattern`. Returns `None` if the pattern is invalid, is too large or
    /// needs backtracking, or if the step budget is exhausted.
    pub fn matches(&mut self, pattern: &'a str, text: &str) -> Option<bool> {
        let compiling = if self.regexes.contains_key(pattern) { 0 } else { 2000 + 16 * pattern.len() };
        if !self.findings.spend(1 + compiling + text.len() * (1 + pattern.len() / 16)) {
            return None;
        }
        let compile =
            || RegexBuilder::new(&ascii_pattern(pattern)).size_limit(REGEX_BYTES_MAX).nest_limit(32).build().ok();
        self.regexes.entry(pattern).or_insert_with(compile).as_ref().map(|regex| regex.is_match(text))
    }

    /// Returns true if `check` holds for all items. Outside a trial it continues after a failure, to collect further
    /// findings.
    pub fn each<T>(&mut self, items: impl IntoIterator<Item = T>, mut check: impl FnMut(&mut Self, T) -> bool) -> bool {
        let mut holds = true;
        for item in items {
            holds &= check(self, item);
            if !self.findings.spend(1) || (self.is_trial && !holds) {
                return false;
            }
        }
        holds
    }

    pub fn trial(&mut self, check: impl FnOnce(&mut Self) -> bool) -> bool {
        let was_trial = std::mem::replace(&mut self.is_trial, true);
        let holds = check(self);
        self.is_trial = was_trial;
        holds
    }

    /// Reports a finding unless this is a trial, and returns `false`.
    pub fn fail(&mut self, path: &str, problem: fmt::Arguments<'_>, remedy: &str) -> bool {
        if !self.is_trial {
            self.findings.add(path, problem, remedy);
        }
        false
    }

    pub fn stricter(&mut self, path: &str, keyword: &str) -> bool {
        let Sides { reader, writer } = self.findings.sides;
        let remedy =
            self.findings.remedy("keep the earlier limit, or widen it", "keep the earlier limit, or narrow it");
        self.fail(path, format_args!("the \"{keyword}\" of {reader} refuses values that {writer} allows"), remedy)
    }

    pub fn undecided(&mut self, path: &str, what: &str) -> bool {
        let Sides { reader, writer } = self.findings.sides;
        let problem = format_args!("{reader} may refuse values that {writer} allows, as {what} cannot be compared");
        self.fail(
            path,
            problem,
            "leave this part as it was, or compare it yourself and set the subject's level to NONE",
        )
    }
}

/// Follows rules that consist only of a `$ref`, so that a definition is compared once for all its uses.
fn referent(rules: &[Rule], id: RuleId) -> RuleId {
    let target = |id: &RuleId| match rules[*id].links.as_slice() {
        [link] if link.keyword == Keyword::AllOf && rules[*id].facts == rules[ANY].facts => Some(link.target),
        _ => None,
    };
    std::iter::successors(Some(id), target).take(8).last().unwrap_or(id)
}

fn type_name(kind: Kinds) -> &'static str {
    TYPES.iter().find(|(_, kinds)| kinds & kind != 0).map_or("", |(name, _)| name)
}
