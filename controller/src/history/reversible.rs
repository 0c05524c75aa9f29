//! Records the former values of changed configs and reset offsets, which `odradek undo` needs to revert a change.
//!
//! Unlike in `describe`, the values are not truncated. Secrets are never stored.

use std::collections::BTreeSet;

use odradek_client::backup::export::is_secret;
use odradek_client::relay::status::shortened;
use odradek_metadata::proto::Batch;
use odradek_metadata::proto::record::Kind;
use odradek_metadata::schema_registry::SCHEMA_REGISTRY_GENERATION;
use odradek_metadata::{ConfigResource, Image, ResourceType};
use odradek_proto::admin::{
    self as proto, ChangedConfig, ConfigStanding, GroupReset, PartitionReset, ResetOffset, ReversibleChange, TopicReset,
};
use prost::Message;

use super::describe::{TEXT_BYTES_MAX, author_of, reset_of};

/// The size limit of one reversible change. A larger one would push much of the history out, and exceed the size of a
/// response.
const CHANGE_BYTES_MAX: usize = 2 << 20;

/// Returns the part of a batch that can be undone, if any.
pub(super) fn of_batch(batch: &Batch, before: &Image, after: &Image) -> Option<ReversibleChange> {
    let configs = changed_configs(batch, before, after);
    let reset = reset_of(batch);
    if configs.is_empty() && reset.is_none() {
        return None;
    }
    let offset = after.offset();
    let timestamp_ms = batch.timestamp_ms;
    let author = author_of(batch);
    let change = ReversibleChange { offset, timestamp_ms, author, configs, reset, too_large: false };
    Some(match change.encoded_len() {
        0..=CHANGE_BYTES_MAX => change,
        _ => ReversibleChange { configs: Vec::new(), reset: None, too_large: true, ..change },
    })
}

fn changed_configs(batch: &Batch, before: &Image, after: &Image) -> Vec<ChangedConfig> {
    // A batch from version 0.1.0 has neither `author` nor `forwarded`, so treat it as requested unless it creates the
    // cluster.
    let is_requested = batch.author.is_some() || batch.forwarded.is_none() && !before.cluster_id().is_empty();
    let mut named = BTreeSet::new();
    for record in batch.records.iter().filter_map(|record| record.kind.as_ref()).filter(|_| is_requested) {
        match record {
            // The schema registry's generation cannot be undone, because no request brings skipped schema IDs back.
            Kind::Config(config) if config.name == SCHEMA_REGISTRY_GENERATION => {}
            Kind::Config(config) => named.extend(ResourceType::from_code(config.resource_type).map(|kind| {
                (ConfigResource { kind, name: config.resource_name.as_str().into() }, config.name.as_str())
            })),
            // Configs in such a batch belong to the new topic or the feature, and cannot be undone separately.
            Kind::Topic(_) | Kind::FeatureLevel(_) => return Vec::new(),
            _ => {}
        }
    }

    let changed = named.into_iter().filter_map(|(resource, name)| {
        let old = before.config(&resource, name);
        let new = after.config(&resource, name);
        let sensitive = old.into_iter().chain(new).any(|value| is_secret(resource.kind, name, value));
        let kept = |value: Option<&str>| value.filter(|_| !sensitive).map(str::to_owned);
        let topic_id = after.topic_id(&resource.name).filter(|_| resource.kind == ResourceType::Topic);
        (old != new).then(|| ChangedConfig {
            resource: Some(proto::ConfigResource {
                r#type: resource.kind.code().into(),
                name: Some(resource.name.to_string()),
            }),
            topic_id: topic_id.map(|id| id.to_string()).unwrap_or_default(),
            name: name.to_owned(),
            old_value: kept(old),
            new_value: kept(new),
            sensitive,
            ..Default::default()
        })
    });
    changed.collect()
}

/// Returns the old and new offsets of the partitions that a reset has changed, or `None` if it has changed none.
pub fn reset(group: String, offsets: &[ResetOffset], image: &Image) -> Option<GroupReset> {
    // If planning failed for any partition, no offset was committed.
    if offsets.iter().any(|offset| !offset.error.is_empty() && offset.new_offset < 0) {
        return None;
    }

    let partition = |offset: &ResetOffset| {
        let new_offset = Some(offset.new_offset).filter(|new| *new >= 0);
        (offset.error.is_empty() && new_offset != offset.old_offset).then(|| PartitionReset {
            partition: offset.partition,
            old_offset: offset.old_offset,
            new_offset,
            old_metadata: offset.old_metadata.clone(),
        })
    };

    let topics = offsets.chunk_by(|a, b| a.topic == b.topic).filter_map(|offsets| {
        let topic = offsets.first()?.topic.clone();
        let topic_id = image.topic_id(&topic)?.to_string();
        let partitions: Vec<_> = offsets.iter().filter_map(partition).collect();
        (!partitions.is_empty()).then_some(TopicReset { topic, topic_id, partitions, gone: false })
    });
    Some(GroupReset { group, topics: topics.collect(), is_share: false }).filter(|reset| !reset.topics.is_empty())
}

/// Fills in the fields that compare a change with the present metadata.
pub fn compared(mut change: ReversibleChange, image: &Image) -> ReversibleChange {
    let is_gone = |name: &str, id: &str| image.topic_id(name).is_none_or(|present| present.to_string() != id);
    for topic in change.reset.iter_mut().flat_map(|reset| &mut reset.topics) {
        topic.gone = is_gone(&topic.topic, &topic.topic_id);
    }
    for config in change.configs.iter_mut().filter(|config| !config.sensitive) {
        let owner = config.resource.clone().unwrap_or_default();
        let Some(kind) = ResourceType::from_code(owner.r#type) else { continue };
        let present = image.config(&ConfigResource { kind, name: owner.name().into() }, &config.name);
        let standing = if kind == ResourceType::Topic && is_gone(owner.name(), &config.topic_id) {
            ConfigStanding::TopicGone
        } else if present == config.new_value.as_deref() {
            ConfigStanding::InForce
        } else if present == config.old_value.as_deref() {
            ConfigStanding::Restored
        } else {
            config.present_value = present.map(|value| shortened(value, TEXT_BYTES_MAX));
            ConfigStanding::Replaced
        };
        config.set_standing(standing);
    }
    change
}

#[cfg(test)]
mod tests {
    use odradek_metadata::proto::{ConfigRecord, Record, RemoveTopicRecord, TopicRecord};

    use super::*;

    fn topic(id: u8) -> Kind {
        Kind::Topic(TopicRecord { name: "orders".to_owned(), topic_id: vec![id; 16] })
    }

    fn config(kind: ResourceType, owner: &str, name: &str, value: Option<&str>) -> Kind {
        Kind::Config(ConfigRecord {
            resource_type: kind.code().into(),
            resource_name: owner.to_owned(),
            name: name.to_owned(),
            value: value.map(str::to_owned),
        })
    }

    fn retention(value: Option<&str>) -> Kind {
        config(ResourceType::Topic, "orders", "retention.ms", value)
    }

    fn apply(image: &mut Image, records: impl IntoIterator<Item = Kind>) -> Option<ReversibleChange> {
        let records = records.into_iter().map(|kind| Record { kind: Some(kind) }).collect();
        let batch = Batch { records, author: Some(Default::default()), ..Batch::default() };
        let before = image.clone();
        image.apply(&batch, before.offset() + 1).expect("fits");
        of_batch(&batch, &before, image)
    }

    #[test]
    fn a_change_is_compared_with_the_present_value_of_the_same_topic() {
        let mut image = Image::new();
        let long = "1".repeat(30_000);
        assert_eq!(apply(&mut image, [topic(1), retention(Some(&long))]), None, "part of the new topic");
        let change = apply(&mut image, [retention(Some("5"))]).expect("reversible");
        assert_eq!(change.configs[0].old_value.as_ref(), Some(&long));
        let removal = Kind::RemoveTopic(RemoveTopicRecord { topic_id: vec![1; 16] });
        for (records, expected) in [
            (vec![], ConfigStanding::InForce),
            (vec![retention(None)], ConfigStanding::Replaced),
            (vec![retention(Some(&long))], ConfigStanding::Restored),
            (vec![removal], ConfigStanding::TopicGone),
            (vec![topic(2), retention(Some("5"))], ConfigStanding::TopicGone),
        ] {
            apply(&mut image, records);
            assert_eq!(compared(change.clone(), &image).configs[0].standing(), expected);
        }
    }

    #[test]
    fn the_generation_of_the_registry_is_not_offered() {
        assert_eq!(
            apply(&mut Image::new(), [config(ResourceType::Broker, "", SCHEMA_REGISTRY_GENERATION, Some("1"))]),
            None
        );
    }

    #[test]
    fn secrets_and_oversized_changes_keep_no_values() {
        let mut image = Image::new();
        let secret = |value| config(ResourceType::Broker, "1", "listener.name.a.ssl.key.password", Some(value));
        apply(&mut image, [secret("first")]);
        let kept = compared(apply(&mut image, [secret("second")]).expect("listed"), &image).configs.remove(0);
        assert_eq!((kept.sensitive, kept.old_value, kept.new_value, kept.present_value), (true, None, None, None));
        assert_eq!(apply(&mut image, [secret("second")]), None, "a reload changes nothing");

        let long = "x".repeat(30_000);
        let many = (0..100).map(|id| config(ResourceType::Group, &id.to_string(), "a", Some(&long)));
        let change = apply(&mut image, many).expect("listed");
        assert!(change.too_large && change.configs.is_empty());
    }

    #[test]
    fn a_reset_keeps_only_the_offsets_that_changed() {
        let mut image = Image::new();
        apply(&mut image, [topic(1)]);
        let row = |partition, old_offset, new_offset, error: &str| ResetOffset {
            topic: "orders".to_owned(),
            partition,
            old_offset,
            new_offset,
            error: error.to_owned(),
            ..Default::default()
        };
        let kept = |rows: &[ResetOffset]| {
            let partitions = reset("g".to_owned(), rows, &image).into_iter().flat_map(|reset| reset.topics);
            Vec::from_iter(partitions.flat_map(|topic| topic.partitions).map(|one| (one.old_offset, one.new_offset)))
        };
        let rows =
            [row(0, Some(1), 1, ""), row(1, None, 2, ""), row(2, Some(3), -1, ""), row(3, Some(4), 5, "REFUSED")];
        assert_eq!(kept(&rows), [(None, Some(2)), (Some(3), None)]);
        assert_eq!(kept(&[row(0, Some(1), 2, ""), row(1, Some(1), -1, "LEADER_NOT_AVAILABLE")]), []);
    }
}
