//! The configs of a node's log output, and the view of its settings that logs and reports may show.

use std::collections::BTreeMap;

use super::definition::{ConfigDefinition, ConfigType, broker_definition};
use super::properties::Properties;
use super::reader::settings;
use super::update_mode::listener_config;

/// Replaces a secret.
const HIDDEN: &str = "[hidden]";

settings! {
    /// The log output of a broker or controller.
    pub struct LoggingConfig {
        /// `text` or `json`.
        format: String = "odradek.logging.format",
        /// `None`: standard error.
        file: Option<String> = "odradek.logging.file",
        file_bytes_max: u64 = "odradek.logging.file.bytes.max",
        /// Includes the current file.
        files_max: u32 = "odradek.logging.files.max",
    }
}

impl Properties {
    /// Returns the settings that differ from their defaults, without secrets.
    ///
    /// Unknown names are omitted: a misspelt name may have a password as its value, and a stray line of a key is read as a name.
    pub fn public_changes(&self) -> BTreeMap<String, String> {
        let last: BTreeMap<_, _> = self.entries().iter().map(|entry| (&entry.name, entry.value.trim())).collect();
        let changes = last.into_iter().filter_map(|(name, value)| {
            let definition = broker_definition(listener_config(name).map_or(name.as_str(), |(_, name)| name))?;
            let shown = if is_secret(definition, value) { HIDDEN } else { value };
            (definition.default != Some(value)).then(|| (name.clone(), shown.to_owned()))
        });
        changes.collect()
    }
}

/// A URL may carry credentials before its host or in its query.
fn is_secret(definition: &ConfigDefinition, value: &str) -> bool {
    definition.kind == ConfigType::Password || (value.contains("://") && value.contains(['@', '?']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn public_changes_omit_defaults_and_secrets() {
        let text = "num.partitions=7\nnode.id=4\nssl.key.password=s1\nssl.key.pasword=s2\ns3\n\
                    listener.name.a.ssl.keystore.password=s4\nsasl.oauthbearer.jwks.endpoint.url=https://u:s5@h\n\
                    controller.quorum.voters=1@h:1";
        let properties = Properties::load(text, "file", &["num.partitions=1".to_owned()]).expect("valid");
        let lines: Vec<_> = properties.public_changes().iter().map(|(name, value)| format!("{name}={value}")).collect();
        let expected = [
            "controller.quorum.voters=1@h:1",
            "node.id=4",
            "sasl.oauthbearer.jwks.endpoint.url=[hidden]",
            "ssl.key.password=[hidden]",
        ];
        assert_eq!(lines, expected);
    }
}
