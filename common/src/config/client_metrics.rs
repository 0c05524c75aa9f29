//! The config `match` of a subscription to clients' metrics (KIP-714). Controllers check it, and brokers apply it.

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
    /// The property, and the pattern in Java's dialect. `None`: the item has another form.
    pub condition: Option<(&'a str, &'a str)>,
}

/// The items of a value of `match`. As in Kafka, a pattern cannot contain `=`, and those at its end are dropped.
pub fn client_matches(value: &str) -> impl Iterator<Item = ClientMatch<'_>> {
    items(value).map(|item| {
        let parts = item.trim_end_matches('=').split_once('=');
        let condition = parts.map(|(property, pattern)| (property.trim(), pattern.trim()));
        let condition = condition.filter(|(property, pattern)| PROPERTIES.contains(property) && !pattern.contains('='));
        ClientMatch { item, condition }
    })
}
