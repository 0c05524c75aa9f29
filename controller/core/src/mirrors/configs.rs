//! Keeps the configs of mirrored topics and groups in line with the source.
//!
//! A config follows the source as long as it is unset locally or still has the value that the mirror set. Any other
//! value was set by an operator, and is kept.

use std::collections::{BTreeMap, BTreeSet};

use odradek_common::api_error::ApiError;
use odradek_metadata::mirrors::{Mirror, MirrorId};
use odradek_metadata::{ConfigResource, Configs};

use super::{MirrorNote, MirrorNoteKind};
use crate::decider::{Context, Decider, Decision, Draft};

/// The number of records after which a round leaves further groups to the next one.
const RECORDS_MAX: usize = 4_000;
/// The size limit of a mirror's group configs, because the mirror's record lists all of them.
const GROUP_BYTES_MAX: usize = 2 << 20;
const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";

/// The configs that are set on groups at the source, by group. A group that is absent is unknown, and stays as it is.
pub type SourceGroupConfigs = BTreeMap<String, BTreeMap<String, String>>;

impl Decider {
    /// Sets and removes the configs of the mirror's groups to match the source, and returns notes on those that are not
    /// copied. Changes that do not fit into one Raft entry are left for the next call. Does nothing unless the mirror
    /// is running.
    ///
    /// # Errors
    /// RESOURCE_NOT_FOUND.
    pub fn follow_source_groups(
        &mut self,
        context: &mut Context<'_>,
        id: MirrorId,
        groups: &SourceGroupConfigs,
    ) -> Decision<Result<Vec<MirrorNote>, ApiError>> {
        self.decide_on_mirror(context, id, |decider, draft, _, mirror| {
            let mut notes = Vec::new();
            let mut all_copied = mirror.group_configs.clone();
            let mut bytes: usize = all_copied.iter().map(|(group, configs)| size(group, configs)).sum();
            let has_promoted = draft.image.topics_of_mirror(id).any(|(topic, _)| topic.promotion().is_some());

            for (group, configs) in
                groups.iter().filter(|(group, _)| mirror.is_running() && mirror.groups.matches(group))
            {
                if draft.records.len() >= RECORDS_MAX {
                    break;
                }
                let note = |reason: String| MirrorNoteKind::GroupConfig.note(group, reason);
                let former_bytes = all_copied.get(group.as_str()).map_or(0, |copied| size(group, copied));
                if bytes - former_bytes + size(group, configs) > GROUP_BYTES_MAX {
                    notes.push(note(format!(
                        "its configs are not copied: a mirror has at most {GROUP_BYTES_MAX} bytes of them"
                    )));
                    continue;
                }

                // Values that both clusters have are adopted, so that they also follow after a reversal.
                let resource = ConfigResource::group(group.as_str());
                let local = draft.image.resource_configs(&resource).cloned().unwrap_or_default();
                let equal = local
                    .iter()
                    .filter(|(name, value)| configs.get(&***name).is_some_and(|it| it.as_str() == &***value));
                let mut copied = all_copied.remove(group.as_str()).unwrap_or_default();
                copied.extend(equal.map(|(name, value)| (name.clone(), value.clone())));

                // Operators clean up the source after a migration, which must not end a queue's dead-lettering here.
                let obstacle = |_: &str, wanted: Option<&str>| {
                    let reason = "the source has removed it, but it stays for the clients of promoted topics";
                    (has_promoted && wanted.is_none()).then(|| reason.to_owned())
                };
                notes.extend(
                    decider.follow_configs(draft, &resource, configs, &mut copied, obstacle).into_iter().map(note),
                );

                if let Some(topic) = configs.get(DEAD_LETTER_TOPIC)
                    && !topic.is_empty()
                    && draft.image.topic_id(topic).is_none()
                    && !mirror.selects_topic(topic)
                {
                    notes.push(note(format!(
                        "its dead-letter topic {topic:.255} is missing here; mirror it, or create it"
                    )));
                }

                bytes = bytes - former_bytes + size(group, &copied);
                if !copied.is_empty() {
                    all_copied.insert(group.as_str().into(), copied);
                }
            }

            if all_copied != mirror.group_configs {
                draft.push(Mirror { group_configs: all_copied, ..mirror.clone() }.record());
            }
            Ok(notes)
        })
    }

    /// Makes the configs of `resource` follow `configs`, and updates `copied`, the values that the mirror has set.
    /// `obstacle` tells why a config must not be set to a value, or removed. Returns a sentence for each config that
    /// does not follow.
    pub(super) fn follow_configs(
        &self,
        draft: &mut Draft,
        resource: &ConfigResource,
        configs: &BTreeMap<String, String>,
        copied: &mut Configs,
        obstacle: impl Fn(&str, Option<&str>) -> Option<String>,
    ) -> Vec<String> {
        let mut notes = Vec::new();
        let mut note = |name: &str, reason: &str| notes.push(format!("{name:.100} is not copied: {reason:.400}"));
        let local = draft.image.resource_configs(resource).cloned().unwrap_or_default();
        copied.retain(|name, value| local.get(name) == Some(value));

        let mut changes = BTreeMap::new();
        for name in BTreeSet::from_iter(configs.keys().map(String::as_str).chain(copied.keys().map(|name| &**name))) {
            let wanted = configs.get(name).map(String::as_str);
            let present = local.get(name).map(|value| &**value);
            if wanted == present {
                continue;
            } else if let Some(reason) = obstacle(name, wanted) {
                note(name, &reason);
            } else if present.is_some() && !copied.contains_key(name) {
                note(name, "it has another value here; unset that to follow the source");
            } else {
                changes.insert(name.to_owned(), wanted.map(str::to_owned));
            }
        }

        // Some configs are valid only in combination, so try all of them together first. If that fails, apply them one
        // by one, so that a rejected config does not block the others.
        if !changes.is_empty() && self.write_configs(draft, resource, changes.clone()).is_err() {
            changes.retain(|name, value| {
                let written = self.write_configs(draft, resource, [(name.clone(), value.clone())].into());
                written.inspect_err(|error| note(name, &error.message)).is_ok()
            });
        }

        for (name, value) in changes {
            match value {
                Some(value) => copied.insert(name.into(), value.into()),
                None => copied.remove(name.as_str()),
            };
        }
        notes
    }
}

/// Returns the bytes that a group's configs take in the mirror's record.
fn size<T: AsRef<str>>(group: &str, configs: &BTreeMap<T, T>) -> usize {
    configs.iter().map(|(name, value)| group.len() + name.as_ref().len() + value.as_ref().len()).sum()
}
