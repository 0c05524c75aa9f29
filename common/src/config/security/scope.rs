//! Reads security configs for one user of them: a listener, a mechanism of a listener, or a client.
//!
//! The name with the longest prefix counts. A value is checked only when it is read, so unused lines never prevent a start.

use super::names::{LISTENER_PREFIX, security_definition};
use super::sasl::SaslMechanism;
use crate::config::properties::Property;
use crate::config::reader::{ConfigReader, ConfigValue};
use crate::security::Secret;

pub(super) struct ConfigScope<'r, 'a> {
    pub reader: &'r mut ConfigReader<'a>,
    /// In order of precedence. The last is empty.
    prefixes: Vec<String>,
}

impl<'r, 'a> ConfigScope<'r, 'a> {
    pub fn unprefixed(reader: &'r mut ConfigReader<'a>) -> Self {
        Self { reader, prefixes: vec![String::new()] }
    }

    pub fn prefixed(reader: &'r mut ConfigReader<'a>, prefix: &str) -> Self {
        Self { reader, prefixes: vec![prefix.to_owned(), String::new()] }
    }

    pub fn of_listener(reader: &'r mut ConfigReader<'a>, listener: &str) -> Self {
        Self::prefixed(reader, &format!("{LISTENER_PREFIX}{}.", listener.to_ascii_lowercase()))
    }

    pub fn of_mechanism(&mut self, mechanism: SaslMechanism) -> ConfigScope<'_, 'a> {
        let mut prefixes = self.prefixes.clone();
        prefixes.insert(0, self.own_name(&format!("{}.", mechanism.name().to_ascii_lowercase())));
        ConfigScope { reader: self.reader, prefixes }
    }

    /// The name of a config with the longest prefix.
    pub fn own_name(&self, base: &str) -> String {
        format!("{}{base}", self.prefixes.first().map_or("", String::as_str))
    }

    /// Kafka ignores a prefix in upper case. Here it counts, because a line that requires something must not be ignored.
    fn lookup(&self, prefix: &str, base: &str) -> Option<&'a Property> {
        let name = format!("{prefix}{base}");
        let in_any_case = || self.reader.entries().iter().rfind(|entry| entry.name.eq_ignore_ascii_case(&name));
        self.reader.get(&name).or_else(|| if prefix.is_empty() { None } else { in_any_case() })
    }

    fn entry(&self, base: &str) -> Option<&'a Property> {
        self.prefixes.iter().find_map(|prefix| self.lookup(prefix, base))
    }

    /// Whether a config is set with the longest prefix.
    pub fn has_own(&self, base: &str) -> bool {
        self.prefixes.first().and_then(|prefix| self.lookup(prefix, base)).is_some()
    }

    /// Whether a config has a value. This does not count as a use of its line.
    pub fn is_set(&self, base: &str) -> bool {
        self.entry(base).is_some_and(|entry| !entry.value.trim().is_empty())
    }

    /// The trimmed value, which may be empty.
    pub fn written(&mut self, base: &str) -> Option<&'a str> {
        let entry = self.entry(base)?;
        self.reader.mark_used(entry);
        Some(entry.value.trim())
    }

    /// An empty value counts as none, so that a listener can remove a setting of the node.
    pub fn text(&mut self, base: &str) -> Option<&'a str> {
        self.written(base).filter(|text| !text.is_empty())
    }

    pub fn string(&mut self, base: &str) -> Option<String> {
        self.text(base).map(str::to_owned)
    }

    pub fn secret(&mut self, base: &str) -> Option<Secret> {
        self.text(base).map(Secret::new)
    }

    /// The checked value, or the default.
    pub fn value<T: ConfigValue>(&mut self, base: &'static str) -> T {
        let Some(definition) = security_definition(base) else { return self.reader.value(base) };
        let text = self.written(base);
        let checked = text.map_or(Ok(()), |text| definition.check(text));
        checked.and_then(|()| T::read(definition, text.or(definition.default))).unwrap_or_else(|problem| {
            let invalid = definition.invalid(text.unwrap_or_default(), problem);
            self.refuse(base, format!("{invalid}. Allowed: {}.", definition.allowed()));
            T::read(definition, definition.default).unwrap_or_default()
        })
    }

    /// Returns the simple name of a configured Java class, if it is one of `known`. `known` has names below `package`.
    pub fn class(&mut self, base: &str, package: &str, known: &[&'static str], instead: &str) -> Option<&'static str> {
        let class = self.text(base)?;
        let found = known.iter().find(|name| class.strip_prefix(package) == Some(name));
        if found.is_none() {
            self.refuse(base, format!("{class} is not supported, because Java classes cannot be loaded; {instead}"));
        }
        found.and_then(|name| name.rsplit('.').next())
    }

    /// The name of the line that counts, or else the name with the longest prefix.
    pub fn name(&self, base: &str) -> String {
        self.entry(base).map_or_else(|| self.own_name(base), |entry| entry.name.clone())
    }

    /// Several listeners may read one line, which is reported once.
    pub fn refuse(&mut self, base: &str, problem: impl std::fmt::Display) {
        let name = self.name(base);
        if !self.reader.errors.iter().any(|error| error.name == name) {
            self.reader.refuse(&name, problem);
        }
    }

    /// Refuses a config that holds secrets, also for a command that needs none of them.
    pub fn refuse_beside_secrets(&mut self, base: &str, problem: String) {
        self.refuse(base, &problem);
        self.reader.problems_beside_secrets.push(problem);
    }

    pub fn warn(&mut self, base: &str, problem: impl Into<String>) {
        let name = self.name(base);
        self.reader.warn(&name, problem, false);
    }

    pub fn warn_unsafe(&mut self, base: &str, problem: impl Into<String>) {
        let name = self.name(base);
        self.reader.warn(&name, problem, true);
    }
}
