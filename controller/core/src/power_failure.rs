//! Decides which logs of a broker have survived the loss of its page cache, as after a power failure or a remount.
//!
//! A replica of a *durable* topic counts a record as replicated only once it has synced it, so it keeps every committed
//! record. The replica is then intact (see [`crate::unclean_recovery`]), provided that the broker returns on its own
//! directories and they show no sign of a copy or a rollback.
//!
//! A topic is durable if `odradek.write.caching` is false or `flush.messages` is 1. What counts is the behaviour of the
//! process that crashed, and the new one may have another release or config file.
//!
//! A broker may not have applied a config change that it has not stored. Such a change casts doubt on the topics that
//! may have cached their writes before it.

use odradek_common::{BrokerId, TopicId, TopicIdPartition};
use odradek_metadata::proto::{ConfigRecord, record::Kind};
use odradek_metadata::{BrokerRegistration, ConfigResource, Configs, Image, ResourceType};

use crate::brokers::RegisterBroker;
use crate::decider::Draft;
use crate::effective::{BROKER_FLUSH_MESSAGES, FLUSH_MESSAGES, WRITE_CACHING};
use crate::heartbeat::change_of;

/// A broker that has lost its page cache, but has everything that its last process had synced.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PowerFailure {
    broker: BrokerId,
    stored_offset: i64,
    /// False if the last process belonged to a release that ignores `odradek.write.caching`, and always caches writes.
    knew_write_caching: bool,
    had_durable_default: bool,
    /// False if a controller of release 0.6.0 made the last flush change, and so has not recorded its topic.
    is_change_attributed: bool,
}

impl PowerFailure {
    /// Returns `None` if the directories of the registering process may be an older copy.
    pub(crate) fn of(existing: &BrokerRegistration, request: &RegisterBroker) -> Option<Self> {
        let past = &existing.past;
        request.has_disks_of(existing).then(|| Self {
            broker: existing.id,
            stored_offset: request.stored_offset,
            // A broker that supports the config registers a feature with the same name.
            knew_write_caching: existing.has_feature(WRITE_CACHING),
            had_durable_default: request.had_durable_default,
            is_change_attributed: past
                .flush_changes
                .values()
                .any(|change| change.changed_offset == past.flush_changed_offset),
        })
    }

    /// Returns true if the last process synced every record of a topic with these configs. A `flush.messages=1` in the
    /// broker's file does not count, because the controller does not know of it.
    fn has_synced(self, topic_id: TopicId, configs: Option<&Configs>, image: &Image) -> bool {
        let Some(past) = image.broker(self.broker).map(|broker| &broker.past) else { return false };
        let own = |name: &str| configs.and_then(|configs| configs.get(name)).map(|value| &**value);
        let disables_caching = |value: &str| self.knew_write_caching && is(value, "false");
        let caching = own(WRITE_CACHING).or_else(|| image.broker_config(self.broker, WRITE_CACHING));
        let is_uncached = caching.map_or(self.had_durable_default, disables_caching);
        let flush_messages = own(FLUSH_MESSAGES).or_else(|| image.broker_config(self.broker, BROKER_FLUSH_MESSAGES));
        let is_durable = is_uncached || flush_messages.is_some_and(|value| is(value, "1"));
        let is_durable_by_itself =
            own(WRITE_CACHING).is_some_and(disables_caching) || own(FLUSH_MESSAGES).is_some_and(|value| is(value, "1"));

        let [topic, defaults] =
            [topic_id, TopicId::ZERO].map(|id| past.flush_changes.get(&id).copied().unwrap_or_default());
        let is_stored = |offset: i64| offset <= self.stored_offset;
        let is_unchanged = is_stored(past.flush_changed_offset)
            || self.is_change_attributed
                && is_stored(topic.changed_offset)
                && (is_durable_by_itself || is_stored(defaults.changed_offset));
        let has_never_cached =
            self.had_durable_default && is_uncached && is_stored(topic.uncached_offset.max(defaults.uncached_offset));
        is_durable && is_unchanged || has_never_cached
    }
}

fn is(value: &str, wanted: &str) -> bool {
    value.trim().eq_ignore_ascii_case(wanted)
}

fn is_of_topic(config: &ConfigRecord) -> bool {
    ResourceType::from_code(config.resource_type) == Some(ResourceType::Topic)
}

/// Returns true if the change may make an existing topic durable. A new topic had no earlier policy.
fn may_end_caching(config: &ConfigRecord, before: &Image) -> bool {
    let flush_messages = if is_of_topic(config) { FLUSH_MESSAGES } else { BROKER_FLUSH_MESSAGES };
    // A deleted config may uncover a stricter default.
    let may_be = |strict: &str| config.value.as_ref().is_none_or(|value| is(value, strict));
    let is_stricter = config.name == WRITE_CACHING && may_be("false") || config.name == flush_messages && may_be("1");
    is_stricter && (!is_of_topic(config) || before.topic_id(&config.resource_name).is_some())
}

/// If the change applies to `broker`, returns the ID of its topic, or the zero ID for a default, and whether it
/// overrides a dynamic config that enabled write caching.
fn scope(config: &ConfigRecord, broker: BrokerId, before: &Image) -> Option<(TopicId, bool)> {
    let default = before.broker_config(broker, WRITE_CACHING);
    let name = config.resource_name.as_str();
    let (id, caching) = if is_of_topic(config) {
        (before.topic_id(name)?, before.topic_config(name, WRITE_CACHING).or(default))
    } else if name.is_empty() || name.parse() == Ok(broker.0) {
        (TopicId::ZERO, default)
    } else {
        return None;
    };
    Some((id, config.name == WRITE_CACHING && caching.is_some_and(|value| is(value, "true"))))
}

impl Draft {
    /// Returns true if the broker is registering after a power failure that has cost this log no committed record.
    pub(crate) fn has_survived_power_failure(&self, at: TopicIdPartition, broker: BrokerId) -> bool {
        let Some(failure) = self.power_failure.filter(|failure| failure.broker == broker) else { return false };
        let configs = match (self.image.topic(at.topic_id), self.image.kept_topic(at.topic_id)) {
            (Some(topic), _) => self.image.resource_configs(&ConfigResource::topic(&*topic.name)),
            (None, Some(kept)) => Some(&kept.configs),
            (None, None) => return false,
        };
        failure.has_synced(at.topic_id, configs.map(|configs| &**configs), &self.image)
    }

    /// Records in each broker's registration that this draft may make topics durable, if it does. A broker that has
    /// stopped before it may return under another active controller.
    pub(crate) fn record_flush_changes(&mut self, before: &Image) {
        let stricter = Vec::from_iter(self.records.iter().filter_map(|record| match &record.kind {
            Some(Kind::Config(config)) if may_end_caching(config, before) => Some(config.clone()),
            _ => None,
        }));
        if stricter.is_empty() {
            return;
        }
        for mut change in Vec::from_iter(self.image.brokers().map(|broker| change_of(broker))) {
            let broker = BrokerId(change.broker_id);
            for (id, was_caching) in stricter.iter().filter_map(|config| scope(config, broker, before)) {
                change.flush_changed = true;
                change.flush_changed_topics.push(id.0.to_vec());
                change.uncached_topics.extend(was_caching.then(|| id.0.to_vec()));
            }
            if change.flush_changed {
                self.push(Kind::BrokerRegistrationChange(change));
            }
        }
    }
}
