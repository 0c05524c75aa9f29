//! Decides which logs of a broker have survived the loss of its page cache, as after a power failure or a remount.
//!
//! A replica of a *durable* topic counts a record as replicated only once it has synced it, so it keeps every committed
//! record. The replica is then intact (see [`crate::unclean_recovery`]), provided that the broker returns on its own
//! directories and they show no sign of a copy or a rollback.
//!
//! A topic is durable if `odradek.write.caching` is false or `flush.messages` is 1. What counts is the behaviour of the
//! process that crashed, and the new one may have another release or config file.

use odradek_common::{BrokerId, TopicIdPartition};
use odradek_metadata::{BrokerRegistration, ConfigResource, Configs, Image};

use crate::brokers::RegisterBroker;
use crate::decider::Draft;
use crate::effective::{BROKER_FLUSH_MESSAGES, FLUSH_MESSAGES, WRITE_CACHING};

/// A broker that has lost its page cache, but has everything that its last process had synced.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PowerFailure {
    broker: BrokerId,
    /// False if the last process belonged to a release that ignores `odradek.write.caching`, and always caches writes.
    knew_write_caching: bool,
    had_durable_default: bool,
}

impl PowerFailure {
    /// Returns `None` if the directories of the registering process may be an older copy, or may have been written
    /// under another flush policy than today's.
    pub(crate) fn of(existing: &BrokerRegistration, request: &RegisterBroker) -> Option<Self> {
        let is_trusted = request.has_disks_of(existing) && request.stored_offset >= existing.past.flush_changed_offset;
        is_trusted.then(|| Self {
            broker: existing.id,
            // A broker that supports the config registers a feature with the same name.
            knew_write_caching: existing.has_feature(WRITE_CACHING),
            had_durable_default: request.had_durable_default,
        })
    }

    /// Returns true if the last process synced every record of a topic with these configs. A `flush.messages=1` in the
    /// broker's file does not count, because the controller does not know of it.
    fn has_synced(self, topic: Option<&Configs>, image: &Image) -> bool {
        let dynamic = |topic_name: &str, broker_name: &str| {
            let own = topic.and_then(|configs| configs.get(topic_name)).map(|value| &**value);
            own.or_else(|| image.config(&ConfigResource::broker(self.broker), broker_name))
                .or_else(|| image.config(&ConfigResource::cluster(), broker_name))
                .map(str::trim)
        };
        let is_uncached = match dynamic(WRITE_CACHING, WRITE_CACHING) {
            Some(value) => self.knew_write_caching && value.eq_ignore_ascii_case("false"),
            None => self.had_durable_default,
        };
        is_uncached || dynamic(FLUSH_MESSAGES, BROKER_FLUSH_MESSAGES) == Some("1")
    }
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
        failure.has_synced(configs.map(|configs| &**configs), &self.image)
    }
}
