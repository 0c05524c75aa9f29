//! `ssl.principal.mapping.rules`: from a certificate's subject to a user's name (KIP-371).
//!
//! Rules are separated by commas. Each is `DEFAULT`, or `RULE:pattern/replacement/` with an optional `L` or `U`. The first rule
//! whose pattern matches the whole subject applies. Patterns and replacements have Java's syntax.

use regex::{Captures, Regex};

use crate::TlsError;

/// The parsed rules.
#[derive(Clone, Debug)]
pub struct PrincipalRules(Vec<Option<MappingRule>>);

type CaseChange = fn(&str) -> String;

/// A rule other than `DEFAULT`.
#[derive(Clone, Debug)]
struct MappingRule {
    pattern: Regex,
    /// The pattern between anchors.
    whole: Regex,
    replacement: Vec<ReplacementPart>,
    change_case: Option<CaseChange>,
}

#[derive(Clone, Debug)]
enum ReplacementPart {
    Literal(char),
    Group(usize),
}

impl PrincipalRules {
    pub fn parse(text: &str) -> Result<Self, TlsError> {
        let (mut rules, mut rest) = (Vec::new(), text);
        loop {
            rest = rest.trim_start_matches(|c: char| c.is_whitespace() || c == ',');
            if rest.is_empty() {
                return Ok(Self(rules));
            }
            let place = format!("ssl.principal.mapping.rules, rule {}", rules.len() + 1);
            let (rule, after) = parse_rule(rest).map_err(|text| TlsError::new(text).within(place))?;
            rules.push(rule);
            rest = after;
        }
    }

    /// The user's name, or `None` if no rule matches.
    pub fn apply(&self, subject: &str) -> Option<String> {
        self.0
            .iter()
            .find_map(|rule| rule.as_ref().map_or_else(|| Some(subject.to_owned()), |rule| rule.apply(subject)))
    }
}

/// Returns the first rule and the text behind it.
fn parse_rule(text: &str) -> Result<(Option<MappingRule>, &str), String> {
    let malformed = || "write DEFAULT or RULE:pattern/replacement/ with an optional L or U, and commas between rules";
    let (rule, rest) = if let Some(rest) = text.strip_prefix("DEFAULT") {
        (None, rest)
    } else {
        let (pattern, rest) = text.strip_prefix("RULE:").and_then(split_at_slash).ok_or_else(malformed)?;
        let (replacement, rest) = split_at_slash(rest).ok_or_else(malformed)?;
        let (change_case, rest): (Option<CaseChange>, _) = match rest.split_at_checked(1) {
            Some(("L", rest)) => (Some(str::to_lowercase), rest),
            Some(("U", rest)) => (Some(str::to_uppercase), rest),
            _ => (None, rest),
        };
        let translated = translate(pattern);
        let (pattern, whole) = (compile(&translated)?, compile(&format!(r"\A(?:{translated})\z"))?);
        let replacement = parse_replacement(replacement, &pattern)?;
        (Some(MappingRule { pattern, whole, replacement, change_case }), rest)
    };
    if rest.trim_start().chars().next().is_some_and(|next| next != ',') {
        return Err(malformed().to_owned());
    }
    Ok((rule, rest))
}

/// Splits at the first slash without a backslash in front.
fn split_at_slash(text: &str) -> Option<(&str, &str)> {
    let mut characters = text.char_indices();
    while let Some((at, character)) = characters.next() {
        match character {
            '\\' => _ = characters.next(),
            '/' => return Some((&text[..at], &text[at + 1..])),
            _ => {}
        }
    }
    None
}

fn compile(pattern: &str) -> Result<Regex, String> {
    Regex::new(pattern).map_err(|error| {
        let error = error.to_string();
        let reason = error.lines().last().unwrap_or_default().trim_start_matches("error: ");
        format!("the pattern cannot be used: {reason}; correct it, or express it by several rules")
    })
}

/// Rewrites the escapes whose meaning differs from Java's. Java's classes hold only ASCII, so a rule must not match more here.
fn translate(pattern: &str) -> String {
    const CLASSES: [&str; 9] = ["Alpha", "Alnum", "Digit", "XDigit", "Lower", "Upper", "Punct", "Space", "Blank"];
    let (mut translated, mut rest) = (String::new(), pattern);
    while let Some((plain, escape)) = rest.split_once('\\') {
        translated.push_str(plain);
        let mut characters = escape.chars();
        let Some(escaped) = characters.next() else { return translated + "\\" };
        rest = characters.as_str();
        let negation = if escaped.is_uppercase() { "^" } else { "" };
        let class = |name: &str| format!("[[:{negation}{}:]]", name.to_lowercase());
        let named = rest.strip_prefix('{').and_then(|rest| rest.split_once('}'));
        translated.push_str(&match (escaped, named) {
            ('w' | 'W', _) => class("word"),
            ('d' | 'D', _) => class("digit"),
            ('s' | 'S', _) => class("space"),
            ('p' | 'P', Some((name, after))) if CLASSES.contains(&name) => {
                rest = after;
                class(name)
            }
            ('Q', _) => {
                let (quoted, after) = rest.split_once("\\E").unwrap_or((rest, ""));
                rest = after;
                regex::escape(quoted)
            }
            _ if escaped.is_ascii_alphanumeric() => format!("\\{escaped}"),
            _ => regex::escape(&escaped.to_string()),
        });
    }
    translated + rest
}

fn parse_replacement(text: &str, pattern: &Regex) -> Result<Vec<ReplacementPart>, String> {
    let no_group = || "a $ in the replacement names no group of the pattern; write \\$ for the sign".to_owned();
    let (mut parts, mut characters) = (Vec::new(), text.chars().peekable());
    let digit_of = |digit: &char| digit.to_digit(10).map(|digit| digit as usize);
    while let Some(character) = characters.next() {
        parts.push(match (character, characters.peek().and_then(digit_of)) {
            ('\\', _) => ReplacementPart::Literal(characters.next().unwrap_or('\\')),
            ('$', Some(mut group)) if group < pattern.captures_len() => {
                characters.next();
                // Further digits count as long as they name a group.
                while let Some(longer) = characters.peek().and_then(digit_of).map(|digit| group * 10 + digit)
                    && longer < pattern.captures_len()
                {
                    group = longer;
                    characters.next();
                }
                ReplacementPart::Group(group)
            }
            // Kafka keeps a reference beyond the last group as text.
            ('$', Some(_)) if pattern.captures_len() > 1 => ReplacementPart::Literal('$'),
            ('$', _) => {
                characters.next_if_eq(&'{').ok_or_else(no_group)?;
                let name: String = characters.by_ref().take_while(|character| *character != '}').collect();
                ReplacementPart::Group(
                    pattern.capture_names().position(|known| known == Some(&name)).ok_or_else(no_group)?,
                )
            }
            _ => ReplacementPart::Literal(character),
        });
    }
    Ok(parts)
}

impl MappingRule {
    /// Replaces every match as Java's `replaceAll` does, which also finds an empty match behind another one.
    fn apply(&self, subject: &str) -> Option<String> {
        if !self.whole.is_match(subject) {
            return None;
        }
        let (mut name, mut copied, mut from) = (String::new(), 0, 0);
        while from <= subject.len()
            && let Some(groups) = self.pattern.captures_at(subject, from)
            && let Some(found) = groups.get(0)
        {
            name.push_str(&subject[copied..found.start()]);
            self.expand(&groups, &mut name);
            copied = found.end();
            let step = subject[copied..].chars().next().map_or(1, char::len_utf8);
            from = if found.is_empty() { copied + step } else { copied };
        }
        name.push_str(&subject[copied..]);
        Some(self.change_case.map_or_else(|| name.clone(), |change| change(&name)))
    }

    fn expand(&self, groups: &Captures<'_>, name: &mut String) {
        for part in &self.replacement {
            match *part {
                ReplacementPart::Literal(character) => name.push(character),
                ReplacementPart::Group(group) => name.push_str(groups.get(group).map_or("", |text| text.as_str())),
            }
        }
    }
}
