//! Reads security configs for a listener, for one SASL mechanism of a listener, or for a client.
//!
//! The config with the most specific prefix wins. A value is validated only when it is read, so an invalid value that
//! nothing reads does not prevent startup.

use super::names::{LISTENER_PREFIX, security_definition};
use super::sasl::SaslMechanism;
use crate::config::properties::Property;
use crate::config::reader::{ConfigReader, ConfigValue};
use crate::security::Secret;

pub(super) struct ConfigScope<'r, 'a> {
    pub reader: &'r mut ConfigReader<'a>,
    /// The config name prefixes to try, most specific first. The last one is empty.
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

    /// Returns the config name `base` with this scope's most specific prefix.
    pub fn own_name(&self, base: &str) -> String {
        format!("{}{base}", self.prefixes.first().map_or("", String::as_str))
    }

    /// Looks up the config `prefix` + `base`. Unlike in Kafka, a prefixed name also matches in the wrong case, so that
    /// a line that tightens security is never silently ignored.
    fn lookup(&self, prefix: &str, base: &str) -> Option<&'a Property> {
        let name = format!("{prefix}{base}");
        let in_any_case = || self.reader.entries().iter().rfind(|entry| entry.name.eq_ignore_ascii_case(&name));
        self.reader.get(&name).or_else(|| if prefix.is_empty() { None } else { in_any_case() })
    }

    fn entry(&self, base: &str) -> Option<&'a Property> {
        self.prefixes.iter().find_map(|prefix| self.lookup(prefix, base))
    }

    /// Returns true if `base` is set with this scope's most specific prefix.
    pub fn has_own(&self, base: &str) -> bool {
        self.prefixes.first().and_then(|prefix| self.lookup(prefix, base)).is_some()
    }

    /// Returns the trimmed value of `base`, which may be empty, and marks the config as used.
    pub fn written(&mut self, base: &str) -> Option<&'a str> {
        let entry = self.entry(base)?;
        self.reader.mark_used(entry);
        Some(entry.value.trim())
    }

    /// Returns the value of `base`. An empty value counts as unset, so that a listener can clear a node-wide setting.
    pub fn text(&mut self, base: &str) -> Option<&'a str> {
        self.written(base).filter(|text| !text.is_empty())
    }

    pub fn string(&mut self, base: &str) -> Option<String> {
        self.text(base).map(str::to_owned)
    }

    pub fn secret(&mut self, base: &str) -> Option<Secret> {
        self.text(base).map(Secret::new)
    }

    /// Returns the typed value of `base`, or its default if it is unset. An invalid value records an error and also
    /// yields the default.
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

    /// Returns the simple name of the Java class configured in `base`, if it is one of `known`, which are relative to
    /// `package`. Any other class records an error with the advice `instead`.
    pub fn class(&mut self, base: &str, package: &str, known: &[&'static str], instead: &str) -> Option<&'static str> {
        let class = self.text(base)?;
        let found = known.iter().find(|name| class.strip_prefix(package) == Some(name));
        if found.is_none() {
            self.refuse(base, format!("{class} is not supported, because Java classes cannot be loaded; {instead}"));
        }
        found.and_then(|name| name.rsplit('.').next())
    }

    /// Returns the full name under which `base` is set, or the name with the most specific prefix if it is not set.
    pub fn name(&self, base: &str) -> String {
        self.entry(base).map_or_else(|| self.own_name(base), |entry| entry.name.clone())
    }

    /// Records an error for `base`, unless that config already has one. Several listeners may read the same line.
    pub fn refuse(&mut self, base: &str, problem: impl std::fmt::Display) {
        let name = self.name(base);
        if !self.reader.errors.iter().any(|error| error.name == name) {
            self.reader.refuse(&name, problem);
        }
    }

    /// Records an error for the missing config `base`, without which the node would admit strangers.
    pub fn refuse_omission(&mut self, base: &str, problem: impl std::fmt::Display) {
        let name = self.name(base);
        self.reader.omitted.insert(name);
        self.refuse(base, problem);
    }

    /// Records an error for a secret config that is reported even by commands that tolerate missing secrets.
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
