//! Converts properties to typed fields. Errors are collected, so that a single failed startup reports them together.
//!
//! `settings!` declares a struct of configs, with Kafka's name of each in its field's documentation.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use super::definition::{ConfigDefinition, ConfigType, broker_definition, items, list, parse_double};
use super::invalid::ValueProblem;
use super::jvm_options::JvmOptions;
use super::properties::{Properties, Property, PropertyPosition};
use super::providers::{LoginFile, is_of_providers, placeholders};
use super::security::names::security_definition;
use super::support::{Support, broker_support};
use super::update_mode::listener_config;
use super::warnings;
use crate::security::Secret;

/// A config error that prevents startup.
#[derive(Clone, Debug, Default, PartialEq, Eq, thiserror::Error)]
pub struct ConfigError {
    pub name: String,
    pub position: Option<PropertyPosition>,
    /// A description of the problem, and of the valid values.
    pub problem: String,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(position) = &self.position {
            write!(f, "{position}: ")?;
        }
        // Kafka's "Invalid value" message already contains the config's name.
        if self.problem.starts_with("Invalid value ") {
            f.write_str(&self.problem)
        } else {
            write!(f, "{}: {}", self.name, self.problem)
        }
    }
}

/// All errors found in a configuration, displayed one per line.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct ConfigErrors(pub Vec<ConfigError>);

impl fmt::Display for ConfigErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, error) in self.0.iter().enumerate() {
            if at > 0 {
                f.write_str("\n")?;
            }
            write!(f, "{error}")?;
        }
        Ok(())
    }
}

impl From<ConfigError> for ConfigErrors {
    fn from(error: ConfigError) -> Self {
        Self(vec![error])
    }
}

/// A warning about a property that has no effect or is unsafe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigWarning {
    pub name: String,
    pub position: PropertyPosition,
    pub problem: String,
    /// True if the property does take effect, but is unsafe, for example because it weakens security.
    pub is_unsafe: bool,
}

impl ConfigWarning {
    pub(super) fn of(entry: &Property, problem: impl Into<String>) -> Self {
        Self { name: entry.name.clone(), position: entry.position.clone(), problem: problem.into(), is_unsafe: false }
    }
}

impl fmt::Display for ConfigWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}: {}", self.position, self.name, self.problem)
    }
}

/// Reads config values by name, and collects errors and warnings.
pub(super) struct ConfigReader<'a> {
    properties: &'a Properties,
    pub errors: Vec<ConfigError>,
    /// Errors in the JVM options. They are kept apart from `errors` so that `attempt` cannot suppress them.
    pub jvm_errors: Vec<ConfigError>,
    /// Problems with secret configs that supplying the secret would not fix. They remain errors even when missing
    /// secrets are tolerated.
    pub problems_beside_secrets: Vec<String>,
    /// The names of those `errors` that are about a missing line without which the node would be unsafe.
    pub omitted: BTreeSet<String>,
    pub warnings: Vec<ConfigWarning>,
    /// The security configs that have been read. Any other security config has no effect.
    used: BTreeSet<&'a str>,
    /// The configs that this node does not use, whose placeholders may therefore stay unresolved.
    skipped: BTreeSet<&'static str>,
    /// True when reading a client's properties, in which case configs that are not in `used` are ignored.
    is_of_client: bool,
}

impl<'a> ConfigReader<'a> {
    pub fn new(properties: &'a Properties) -> Self {
        Self {
            properties,
            errors: Vec::new(),
            jvm_errors: Vec::new(),
            problems_beside_secrets: Vec::new(),
            omitted: BTreeSet::new(),
            warnings: Vec::new(),
            used: BTreeSet::new(),
            skipped: BTreeSet::new(),
            is_of_client: false,
        }
    }

    pub fn of_client(properties: &'a Properties) -> Self {
        Self { is_of_client: true, ..Self::new(properties) }
    }

    pub fn jvm_options(&self) -> &'a JvmOptions {
        &self.properties.jvm_options
    }

    pub fn login_file(&self) -> Option<&'a LoginFile> {
        self.properties.login_file.as_ref()
    }

    pub fn mark_used(&mut self, entry: &'a Property) {
        self.used.insert(&entry.name);
    }

    pub fn skip(&mut self, name: &'static str) {
        self.skipped.insert(name);
    }

    /// Runs `read`, and returns its errors instead of recording them.
    pub fn attempt<T>(&mut self, read: impl FnOnce(&mut Self) -> T) -> (T, Vec<ConfigError>) {
        let before = std::mem::take(&mut self.errors);
        let value = read(self);
        (value, std::mem::replace(&mut self.errors, before))
    }

    /// Records a warning about a config, if it is set.
    pub fn warn(&mut self, name: &str, problem: impl Into<String>, is_unsafe: bool) {
        let warning = self.get(name).map(|entry| ConfigWarning { is_unsafe, ..ConfigWarning::of(entry, problem) });
        if let Some(warning) = warning.filter(|warning| !self.warnings.contains(warning)) {
            self.warnings.push(warning);
        }
    }

    pub fn get(&self, name: &str) -> Option<&'a Property> {
        self.properties.get(name)
    }

    pub fn entries(&self) -> &'a [Property] {
        self.properties.entries()
    }

    /// Records an error for an invalid or missing config.
    pub fn refuse(&mut self, name: &str, problem: impl fmt::Display) {
        let position = self.get(name).map(|entry| entry.position.clone());
        let error = ConfigError { name: name.to_owned(), position, problem: problem.to_string() };
        if !self.errors.contains(&error) {
            self.errors.push(error);
        }
    }

    /// Returns the trimmed value of a config, or its default. Validation is left to `check_all`.
    pub fn text(&self, name: &str) -> Option<&'a str> {
        match self.get(name) {
            Some(entry) => Some(entry.value.trim()),
            None => broker_definition(name).and_then(|definition| definition.default),
        }
    }

    /// Returns the typed value of a config. An invalid value, which `check_all` reports, is replaced by the default.
    pub fn value<T: ConfigValue>(&mut self, name: &'static str) -> T {
        let Some(definition) = broker_definition(name) else {
            self.refuse(name, "is not a config: the program asks for a name that it does not define");
            return T::default();
        };
        let valid = self.text(name).filter(|text| definition.check(text).is_ok());
        match T::read(definition, valid.or(definition.default)) {
            Ok(value) => value,
            Err(problem) => {
                self.refuse(name, definition.invalid(valid.unwrap_or_default(), problem));
                T::default()
            }
        }
    }

    /// Returns the numeric value of a config if it is set explicitly. Defaults are not considered.
    pub fn number(&self, name: &str) -> Option<usize> {
        self.get(name)?.value.trim().parse().ok()
    }

    /// Checks the properties against their definitions, except for the values of security configs. Returns warnings,
    /// such as for properties that are unknown or without effect.
    pub fn check_all(&mut self) -> Vec<ConfigWarning> {
        let mut warnings = Vec::new();
        let mut strays = warnings::stray_lines(self.properties).peekable();
        for entry in self.properties.entries() {
            if strays.next_if(|stray| std::ptr::eq(*stray, entry)).is_some() {
                warnings.push(warnings::stray(entry));
                continue;
            }

            warnings.extend(warnings::exposed(entry));
            let counts = self.get(&entry.name).is_some_and(|last| std::ptr::eq(last, entry));
            if !counts {
                warnings.extend(self.overwritten(entry));
                continue;
            }

            let warn = |problem: String| ConfigWarning::of(entry, problem);
            let name = listener_config(&entry.name).map_or(entry.name.as_str(), |(_, name)| name);
            let Some(definition) = broker_definition(name).or_else(|| security_definition(name)) else {
                warnings.extend((!is_of_providers(name)).then(|| warn(warnings::unknown(name))));
                continue;
            };

            // Security configs are validated later, when a listener reads them.
            let is_of_security = security_definition(name).is_some();
            let name = definition.name;
            if let Some(problem) = definition.check(&entry.value).err().filter(|_| !is_of_security) {
                let allowed = definition.allowed();
                let invalid = definition.invalid(entry.value.trim(), problem);
                self.refuse(&entry.name, format!("{invalid}. Allowed: {allowed}."));
                continue;
            }

            if definition.kind == ConfigType::List && list(&entry.value).any(str::is_empty) {
                warnings.push(warn("has an empty entry, which is ignored".to_owned()));
            }
            let is_default = definition.is_default(&entry.value);
            match broker_support(name) {
                Support::Honoured => {}
                Support::WithoutEffect(why) if !is_default => warnings.push(warn(format!("has no effect: {why}"))),
                Support::Refused(why) if !is_default => {
                    self.refuse(&entry.name, format!("is not supported: {why}"));
                }
                Support::WithoutEffect(_) | Support::Refused(_) => {}
            }
        }
        warnings
    }

    /// Warns about a name that occurs twice in one file, which is probably a mistake. The command line may override the
    /// file.
    fn overwritten(&self, entry: &Property) -> Option<ConfigWarning> {
        let last = self.get(&entry.name)?;
        (last.position.source == entry.position.source)
            .then(|| ConfigWarning::of(entry, format!("is set again at {}, and the last value is used", last.position)))
    }

    /// Runs the final checks, and returns `config` with all warnings, or else all errors. `warnings` is the result of
    /// `check_all`.
    pub fn finish<T>(
        mut self,
        config: T,
        mut warnings: Vec<ConfigWarning>,
    ) -> Result<(T, Vec<ConfigWarning>), ConfigErrors> {
        warnings.append(&mut self.warnings);
        for entry in self.properties.counting() {
            match security_definition(&entry.name) {
                _ if self.used.contains(entry.name.as_str()) => self.check_filled(entry),
                _ if self.is_of_client || self.skipped.contains(entry.name.as_str()) => {}
                Some(definition) => warnings.extend(unused(entry, definition)),
                None if broker_support(&entry.name) == Support::Honoured => self.check_filled(entry),
                None => {}
            }
        }

        if self.properties.may_lack_secrets {
            let beside_secrets = &self.problems_beside_secrets;
            self.errors.retain(|error| !warnings::is_password(&error.name) || beside_secrets.contains(&error.problem));
        }

        for error in self.jvm_options().general_errors().into_iter().chain(self.jvm_errors) {
            if !self.errors.contains(&error) {
                self.errors.push(error);
            }
        }

        if self.errors.is_empty() { Ok((config, warnings)) } else { Err(ConfigErrors(self.errors)) }
    }

    /// Records an error if the value of `entry` has an unresolved placeholder. That error replaces the entry's other
    /// errors, since it is their cause. If the value was resolved, the resolved text is removed from its error
    /// messages.
    fn check_filled(&mut self, entry: &Property) {
        let value = entry.value.trim();
        if entry.template.is_some() {
            let errors = self.errors.iter_mut().filter(|error| error.name == entry.name && !value.is_empty());
            errors.for_each(|error| error.problem = without_word(&error.problem, value, entry.as_written()));
            return;
        }

        let of_provider = placeholders(value).next().map(|(_, placeholder)| placeholder.text);
        // Principal mapping rules use the `${NAME}` syntax for named regex groups.
        let has_rules = [".principal.mapping.rules", ".to.local.rules"].iter().any(|end| entry.name.ends_with(end));
        let of_shell = placeholder(value).filter(|_| !has_rules);
        let shown = |text| if super::is_secret_config(&entry.name) { "a part of the value" } else { text };
        let problem = match (&entry.unfilled, of_provider, of_shell) {
            (Some(problem), ..) => problem.clone(),
            (None, Some(text), _) => {
                format!("{} is a placeholder, and config.providers does not name its provider", shown(text))
            }
            (None, None, Some(text)) => format!(
                "{} is a placeholder, and nothing has filled it in: write the value itself, take it from a config provider \
                 (config.providers), or pass the file through `envsubst` first",
                shown(text)
            ),
            (None, None, None) => return,
        };

        self.errors.retain(|error| error.name != entry.name);
        self.refuse(&entry.name, problem);
    }
}

/// Replaces `word` in `text` with `instead`, ignoring case, except where it is part of a longer word.
fn without_word(text: &str, word: &str, instead: &str) -> String {
    let mut replaced = String::new();
    let mut from = 0;
    for (start, _) in text.to_ascii_lowercase().match_indices(&word.to_ascii_lowercase()) {
        let before = text.get(..start).unwrap_or_default();
        let after = text.get(start + word.len()..).unwrap_or_default();
        if !before.ends_with(char::is_alphanumeric) && !after.starts_with(char::is_alphanumeric) {
            replaced.extend([text.get(from..start).unwrap_or_default(), instead]);
            from = start + word.len();
        }
    }
    replaced + text.get(from..).unwrap_or_default()
}

/// Returns a warning for a security config that is set but was never read, unless it has its default value or is not
/// supported anyway.
fn unused(entry: &Property, definition: &ConfigDefinition) -> Option<ConfigWarning> {
    let problem = match definition.name {
        name if broker_support(name) != Support::Honoured => return None,
        _ if definition.default == Some(entry.value.trim()) => return None,
        "super.users" | "allow.everyone.if.no.acl.found" => "authorizer.class.name is not set",
        "ssl.client.auth" if entry.name == definition.name => {
            "it applies to SSL listeners only; for SASL_SSL, write listener.name.<listener>.ssl.client.auth"
        }
        name if name == "sasl.jaas.config" || name.ends_with("callback.handler.class") => {
            "a node reads it with the prefix listener.name.<listener>.<mechanism>. of an enabled mechanism"
        }
        _ => "no listener or connection of this node uses it",
    };
    Some(ConfigWarning::of(entry, format!("has no effect: {problem}")))
}

/// Returns the first `${NAME}` in `value`.
fn placeholder(value: &str) -> Option<&str> {
    let start = value.find("${")?;
    let rest = value.get(start..)?;
    rest.get(..=rest.find('}')?)
}

/// A type that can be parsed from a config value. Its `Default` stands in for an invalid value, so that parsing can
/// continue and report further errors.
pub(super) trait ConfigValue: Default {
    /// Parses `text`, which has passed `ConfigDefinition::check`. `text` is `None` if the config is unset and has no
    /// default.
    fn read(definition: &ConfigDefinition, text: Option<&str>) -> Result<Self, ValueProblem>;
}

fn given(text: Option<&str>) -> Result<&str, ValueProblem> {
    text.ok_or(ValueProblem::Missing)
}

macro_rules! number_settings {
    ($($type:ty),*) => {$(
        impl ConfigValue for $type {
            fn read(definition: &ConfigDefinition, text: Option<&str>) -> Result<Self, ValueProblem> {
                let text = given(text)?;
                // Unsigned types reject `-0`, so the text is normalised with `printed` before it is parsed.
                let is_negative = text.trim().starts_with('-');
                let problem = if is_negative { ValueProblem::Below(0) } else { ValueProblem::NotNumber(definition.kind) };
                definition.printed(text).parse().or(Err(problem))
            }
        }
    )*};
}

number_settings!(i16, i32, i64, u32, u64, usize);

impl ConfigValue for f64 {
    fn read(_: &ConfigDefinition, text: Option<&str>) -> Result<Self, ValueProblem> {
        parse_double(given(text)?).ok_or(ValueProblem::NotNumber(ConfigType::Double))
    }
}

impl ConfigValue for bool {
    fn read(_: &ConfigDefinition, text: Option<&str>) -> Result<Self, ValueProblem> {
        Ok(given(text)?.trim().eq_ignore_ascii_case("true"))
    }
}

impl ConfigValue for String {
    fn read(_: &ConfigDefinition, text: Option<&str>) -> Result<Self, ValueProblem> {
        Ok(given(text)?.trim().to_owned())
    }
}

impl ConfigValue for Secret {
    fn read(_: &ConfigDefinition, text: Option<&str>) -> Result<Self, ValueProblem> {
        Ok(Secret::new(given(text)?.trim()))
    }
}

impl ConfigValue for Vec<String> {
    fn read(_: &ConfigDefinition, text: Option<&str>) -> Result<Self, ValueProblem> {
        Ok(items(text.unwrap_or_default()).map(str::to_owned).collect())
    }
}

/// The unit is the last word of the config's name, such as `ms` or `hours`.
impl ConfigValue for Duration {
    fn read(definition: &ConfigDefinition, text: Option<&str>) -> Result<Self, ValueProblem> {
        let number = u64::read(definition, text)?;
        let seconds = match definition.name.rsplit('.').next() {
            Some("ms") => return Ok(Duration::from_millis(number)),
            Some("seconds") => 1,
            Some("minutes") => 60,
            Some("hours") => 3600,
            _ => return Err(ValueProblem::NoUnit),
        };
        Ok(Duration::from_secs(number.saturating_mul(seconds)))
    }
}

/// Yields `None` for a missing or empty value, and for negative numbers, which mean "none" or "no limit" in Kafka.
impl<T: ConfigValue> ConfigValue for Option<T> {
    fn read(definition: &ConfigDefinition, text: Option<&str>) -> Result<Self, ValueProblem> {
        let is_number =
            matches!(definition.kind, ConfigType::Int | ConfigType::Short | ConfigType::Long | ConfigType::Double);
        match text.map(str::trim) {
            None | Some("") => Ok(None),
            Some(text) if is_number && text.starts_with('-') => Ok(None),
            Some(text) => T::read(definition, Some(text)).map(Some),
        }
    }
}

/// Declares a struct of configs: `field: Type = "kafka.name"`. Each field's documentation names the config.
macro_rules! settings {
    ($(#[$doc:meta])* pub struct $struct:ident { $($(#[$field_doc:meta])* $field:ident: $type:ty = $name:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq)]
        pub struct $struct {
            $(
                #[doc = concat!("`", $name, "`.")]
                $(#[$field_doc])*
                pub $field: $type,
            )*
        }

        impl $struct {
            /// Names of the configs in these fields.
            pub const NAMES: &'static [&'static str] = &[$($name),*];

            pub(in $crate::config) fn read(reader: &mut $crate::config::reader::ConfigReader<'_>) -> Self {
                Self { $($field: reader.value($name),)* }
            }
        }

        impl Default for $struct {
            /// The default values of the configs.
            fn default() -> Self {
                let properties = $crate::config::Properties::default();
                Self::read(&mut $crate::config::reader::ConfigReader::new(&properties))
            }
        }
    };
}
pub(super) use settings;

#[cfg(test)]
mod tests {
    use super::*;

    fn warnings(text: &str) -> Vec<String> {
        let properties = Properties::parse(text, "f").expect("parsed");
        ConfigReader::new(&properties).check_all().iter().map(ConfigWarning::to_string).collect()
    }

    #[test]
    fn the_warning_for_an_unknown_name_suggests_the_nearest() {
        assert_eq!(
            warnings("num.io.thread=8"),
            ["f:1: num.io.thread: is unknown and ignored; did you mean num.io.threads?"]
        );
        assert_eq!(warnings("frobnicate=8"), ["f:1: frobnicate: is unknown and ignored"]);
        assert!(warnings("zookeeper.connect=h:2181").concat().contains("no ZooKeeper"));
    }

    #[test]
    fn a_name_set_twice_in_one_file_causes_a_warning() {
        assert_eq!(
            warnings("num.partitions=1\nnum.partitions=2"),
            ["f:1: num.partitions: is set again at f:2, and the last value is used"]
        );
    }

    #[test]
    fn errors_name_the_config_its_position_and_the_valid_values() {
        let properties = Properties::load("a=b\n", "s.properties", &["num.partitions=0".to_owned()]).expect("parsed");
        let mut reader = ConfigReader::new(&properties);
        reader.check_all();
        assert_eq!(
            ConfigErrors(reader.errors).to_string(),
            "--set: Invalid value 0 for configuration num.partitions: Value must be at least 1. Allowed: INT, [1,...]."
        );
    }
}
