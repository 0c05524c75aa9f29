//! Parses the `match` config of a client metrics subscription (KIP-714). Controllers validate it, and brokers apply it.

use super::definition::items;

/// The properties by which a subscription can select clients.
const PROPERTIES: &[&str] = &[
    "client_instance_id",
    "client_id",
    "client_software_name",
    "client_software_version",
    "client_source_address",
    "client_source_port",
];

/// One item of `match`: `PROPERTY=PATTERN`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClientMatch<'a> {
    pub item: &'a str,
    /// The property name and its Java regular expression, or `None` if the item is malformed or names an unknown
    /// property.
    pub condition: Option<(&'a str, &'a str)>,
}

/// Parses the items of a `match` value. The pattern is everything after an item's first `=`.
pub fn client_matches(value: &str) -> impl Iterator<Item = ClientMatch<'_>> {
    items(value).map(|item| {
        let parts = item.split_once('=');
        let condition = parts.map(|(property, pattern)| (property.trim(), pattern.trim()));
        let condition = condition.filter(|(property, _)| PROPERTIES.contains(property));
        ClientMatch { item, condition }
    })
}
