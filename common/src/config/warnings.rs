//! The texts of warnings about lines that have no effect, or that expose a secret.

use super::definition::{ConfigType, broker_definitions};
use super::properties::{COMMAND_LINE, Properties, Property};
use super::reader::ConfigWarning;
use super::update_mode::dynamic_definition;
use super::values::HIDDEN;

pub(super) fn is_password(name: &str) -> bool {
    dynamic_definition(name).is_some_and(|definition| definition.kind == ConfigType::Password)
}

/// The lines that probably continue a secret value whose backslash is missing. Their names are parts of that secret.
pub(super) fn stray_lines(properties: &Properties) -> impl Iterator<Item = &Property> {
    let mut follows_secret = false;
    properties.entries().iter().filter(move |entry| {
        let is_name = entry.name.contains('.') && !entry.name.contains(['"', '\'', ';']);
        let is_known = || dynamic_definition(&entry.name).is_some();
        let is_stray = follows_secret && !is_name && !is_known() && entry.position.line.is_some();
        follows_secret = is_stray || is_password(&entry.name);
        is_stray
    })
}

pub(super) fn stray(entry: &Property) -> ConfigWarning {
    let problem = "is unknown and ignored; does the line before it lack a backslash at its end?";
    ConfigWarning { name: HIDDEN.to_owned(), ..ConfigWarning::of(entry, problem) }
}

/// Warns about a secret on the command line.
pub(super) fn exposed(entry: &Property) -> Option<ConfigWarning> {
    let is_literal = entry.template.is_none() && entry.unfilled.is_none() && !entry.value.is_empty();
    let problem = "is visible to all users of this machine in `ps`; write it into the file, or pass a placeholder of a config \
                   provider (config.providers), as '${env:NAME}' or '${file:PATH:KEY}'";
    (*entry.position.source == *COMMAND_LINE && is_literal && is_password(&entry.name))
        .then(|| ConfigWarning { is_unsafe: true, ..ConfigWarning::of(entry, problem) })
}

pub(super) fn unknown(name: &str) -> String {
    if name.starts_with("zookeeper.") {
        return "is unknown and ignored: there is no ZooKeeper; the controllers are named by controller.quorum.voters"
            .to_owned();
    }
    if name.starts_with("listener.name.") {
        return "has no effect: as per-listener configs, only ssl.*, sasl.*, connections.max.reauth.ms, max.connections \
                and max.connection.creation.rate are read"
            .to_owned();
    }
    match nearest(name) {
        Some(near) => format!("is unknown and ignored; did you mean {near}?"),
        None => "is unknown and ignored".to_owned(),
    }
}

/// The most similar known name, if it is similar enough to suggest a typing error.
fn nearest(name: &str) -> Option<&'static str> {
    let limit = (name.len() / 5).clamp(1, 4);
    let candidates = broker_definitions().iter().map(|definition| (edits(name, definition.name), definition.name));
    candidates.min().filter(|(edits, _)| *edits <= limit).map(|(_, near)| near)
}

/// Levenshtein distance, computed row by row.
fn edits(a: &str, b: &str) -> usize {
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, x) in a.bytes().enumerate() {
        let mut left = i + 1;
        let mut diagonal = i;
        for (y, above) in b.bytes().zip(row.iter_mut().skip(1)) {
            let cost = (diagonal + usize::from(x != y)).min(left + 1).min(*above + 1);
            diagonal = std::mem::replace(above, cost);
            left = cost;
        }
        if let Some(first) = row.first_mut() {
            *first = i + 1;
        }
    }
    row.last().copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn edits_is_the_levenshtein_distance() {
        for (a, b, expected) in [("", "", 0), ("abc", "abc", 0), ("abc", "", 3), ("kitten", "sitting", 3)] {
            assert_eq!(edits(a, b), expected, "{a} {b}");
        }
    }
}
