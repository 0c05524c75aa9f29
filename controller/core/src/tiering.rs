//! Checks that keep the configs of tiered topics consistent with their remote data and with the registered brokers.
//!
//! A topic counts as tiered while `remote.storage.enable` is on or it has records that may exist only in remote
//! storage, even if it is deleted but still restorable. Two invariants hold for such a topic:
//!
//! - Every registered broker has remote storage. One without it would treat its first local segment as the start of the
//!   log, and apply the total retention to its disk alone.
//! - The topic is not compacted. The cleaner would drop a tombstone while the object store still has an earlier value
//!   for that key.
//!
//! The rules among the configs of a single topic are in `odradek_common::config`.

use odradek_common::api_error::ApiError;
use odradek_common::config::{InvalidConfig, TopicConfig, check_remote_change};
use odradek_common::{BrokerId, ErrorCode};
use odradek_metadata::{ConfigResource, Configs, Image, Topic};

use crate::configs::invalid_config;
use crate::decider::Decider;

pub(crate) const REMOTE_STORAGE_ENABLE: &str = "remote.storage.enable";
pub(crate) const REMOTE_LOG_COPY_DISABLE: &str = "remote.log.copy.disable";
pub(crate) const LOG_CLEANUP_POLICY: &str = "log.cleanup.policy";
const CLEANUP_POLICY: &str = "cleanup.policy";
const SYSTEM_ENABLE: &str = "remote.log.storage.system.enable=true";

impl Decider {
    /// Checks that tiering allows a topic's configs to change from those in `image` (none for a new topic) to `after`.
    ///
    /// # Errors
    /// INVALID_CONFIG.
    pub(crate) fn check_tiering<'a>(
        &self,
        image: &'a Image,
        name: &str,
        after: impl Iterator<Item = (&'a str, &'a str)>,
    ) -> Result<(), ApiError> {
        let configs = image.resource_configs(&ConfigResource::topic(name));
        let before = configs.into_iter().flat_map(|configs| configs.iter()).map(|(name, value)| (&**name, &**value));
        let (before, compacted) = self.config_in_force(image, before);
        let (after, compacts) = self.config_in_force(image, after);
        let begins_tiering = after.remote_storage_enable && !before.remote_storage_enable;
        let begins_compaction = compacts && !compacted;

        if begins_tiering {
            self.check_may_tier(image, name)?;
        }
        check_remote_change(&before, &after).map_err(invalid_config)?;
        if after.remote_storage_enable && compacts && (begins_tiering || begins_compaction) {
            return Err(invalid_config(format!(
                "Topic {name} would be compacted by the brokers' {LOG_CLEANUP_POLICY}, and a compacted topic cannot be tiered. Set \
                 {CLEANUP_POLICY}=delete on it."
            )));
        }
        if begins_compaction && image.topic_by_name(name).is_some_and(|topic| topic.has_remote_records()) {
            return Err(invalid_config(format!(
                "Topic {name} has records in remote storage, which cannot be compacted. Set {REMOTE_STORAGE_ENABLE}=false and \
                 remote.log.delete.on.disable=true to delete them, and try again when they are gone."
            )));
        }
        Ok(())
    }

    /// Checks a new `log.cleanup.policy` for one broker or for the cluster. A `policy` of `None` resets it.
    ///
    /// # Errors
    /// INVALID_CONFIG if it would compact a tiered topic.
    pub(crate) fn check_default_policy(
        &self,
        image: &Image,
        resource: &ConfigResource,
        policy: Option<&str>,
    ) -> Result<(), ApiError> {
        let inherited =
            image.config(&ConfigResource::cluster(), LOG_CLEANUP_POLICY).filter(|_| !resource.name.is_empty());
        if !self.compacts(policy.or(inherited)) {
            return Ok(());
        }
        let has_own_policy = |configs: Option<&Configs>| configs.is_some_and(|own| own.contains_key(CLEANUP_POLICY));
        let Some((topic, _)) = tiered_topics(image).find(|(_, configs)| !has_own_policy(*configs)) else {
            return Ok(());
        };
        Err(invalid_config(format!(
            "This {LOG_CLEANUP_POLICY} would compact {}, which is tiered. Set {CLEANUP_POLICY}=delete on each tiered topic first.",
            label(image, topic)
        )))
    }

    /// Returns the effective topic config with these overrides, and whether the topic's own or inherited policy asks
    /// for compaction. The effective config alone does not show that, because a tiered topic ignores such a policy.
    fn config_in_force<'a>(
        &self,
        image: &'a Image,
        overrides: impl Iterator<Item = (&'a str, &'a str)>,
    ) -> (TopicConfig, bool) {
        let overrides = Vec::from_iter(overrides);
        let own = overrides.iter().find(|(name, _)| *name == CLEANUP_POLICY).map(|(_, policy)| *policy);
        let compacts = self.compacts(own.or_else(|| image.config(&ConfigResource::cluster(), LOG_CLEANUP_POLICY)));
        (self.settings.topics.effective_config(overrides).config, compacts)
    }

    /// Returns true if `policy` includes compaction. `None` stands for the default in this controller's file.
    fn compacts(&self, policy: Option<&str>) -> bool {
        self.settings
            .topics
            .effective_config(policy.map(|policy| (CLEANUP_POLICY, policy)))
            .config
            .cleanup_policy
            .compact
    }

    pub(crate) fn check_may_tier(&self, image: &Image, name: &str) -> Result<(), ApiError> {
        // If no broker has remote storage, return exactly Kafka's message.
        if !image.brokers().any(|broker| broker.has_remote_storage) {
            return Err(invalid_config(InvalidConfig::RemoteStorage));
        }
        let lacking = image.brokers().filter(|broker| !broker.has_remote_storage);
        let lacking = Vec::from_iter(lacking.map(|broker| broker.id.to_string()));
        if !lacking.is_empty() {
            return Err(invalid_config(format!(
                "{} These brokers have registered without it: {}. Restart them with {SYSTEM_ENABLE}, or unregister those that are gone.",
                InvalidConfig::RemoteStorage,
                lacking.join(", ")
            )));
        }
        if Topic::is_internal_name(name) {
            return Err(invalid_config(format!("{name} is an internal topic, and internal topics cannot be tiered.")));
        }
        Ok(())
    }
}

/// Checks that a broker without remote storage may register.
///
/// # Errors
/// INVALID_REGISTRATION if any topic is tiered.
pub(crate) fn check_broker_without_store(image: &Image, id: BrokerId) -> Result<(), ApiError> {
    let Some((topic, _)) = tiered_topics(image).next() else { return Ok(()) };
    let message = format!(
        "Broker {id} has no remote storage, but {} is tiered. The broker would delete and serve the wrong records of it. Start the \
         broker with {SYSTEM_ENABLE} and the odradek.remote.url of the other brokers.",
        label(image, topic)
    );
    Err(ApiError::new(ErrorCode::InvalidRegistration, message))
}

/// Returns true if a topic's boolean config is set to true. Broker defaults are not consulted, because the tiering
/// configs have none.
pub(crate) fn is_on(configs: Option<&Configs>, name: &str) -> bool {
    configs.and_then(|configs| configs.get(name)).is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
}

/// Returns the tiered topics with their configs: first the existing ones, then the deleted ones that can be restored.
fn tiered_topics(image: &Image) -> impl Iterator<Item = (&Topic, Option<&Configs>)> {
    let existing =
        image.topics().map(|topic| (topic, image.resource_configs(&ConfigResource::topic(topic.name.clone()))));
    let kept = image.kept_topics().map(|kept| (&kept.topic, Some(&kept.configs)));
    // No partition has remote data before an object store is claimed, so a cluster without one skips the scan of
    // partitions.
    let is_claimed = image.remote_incarnation().or(image.remote_ancestor()).is_some();
    let topics = existing.chain(kept).map(|(topic, configs)| (&**topic, configs.map(|configs| &**configs)));
    topics.filter(move |(topic, configs)| {
        is_on(*configs, REMOTE_STORAGE_ENABLE) || is_claimed && topic.has_remote_records()
    })
}

fn label(image: &Image, topic: &Topic) -> String {
    let kind = if image.kept_topic(topic.id).is_some() { "the restorable deleted topic" } else { "topic" };
    format!("{kind} {}", topic.name)
}
