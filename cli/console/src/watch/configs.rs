//! Reads topic configs in batches, because a broker's response takes about 2 KiB per topic.

use std::collections::HashMap;

use odradek_client::error::ClientError;
use odradek_common::time::Instant;
use odradek_common::{ErrorCode, TopicId};
use odradek_operations::cluster::configs;
use odradek_operations::cluster::facts::{self, MinIsr};
use odradek_operations::insight::disks::TopicRetention;
use odradek_proto::admin::{ConfigResourceType, ConfigSource};
use odradek_wire::describe_configs_response::DescribeConfigsResult;

use super::ClusterPart;
use super::schedule::{PartOutcome, PartReader, ReadingTurn, intervals};

const TOPICS_AT_ONCE: usize = 500;
const TOPICS_PER_INTERVAL: usize = 40;
/// The minimum number of polling intervals for which a topic's configs are cached, unless a round reads them earlier.
/// It applies in a small cluster, and to any topic that lacks replicas, whose health depends on its configs.
const INTERVALS_MIN: u32 = 12;

#[derive(Default)]
pub(super) struct TopicConfigs {
    pub retention: Option<TopicRetention>,
    pub min_isr: Option<MinIsr>,
    pub own: Vec<(String, String)>,
    /// When the configs were read, or `None` if they are known to have changed since.
    read_at: Option<Instant>,
}

impl TopicConfigs {
    fn of(result: &DescribeConfigsResult, now: Instant) -> Self {
        let value = |name: &str| result.configs.iter().find(|config| config.name == *name)?.value.as_deref();
        let own = result.configs.iter().filter(|config| config.config_source == ConfigSource::DynamicTopicConfig as i8);
        let mut own: Vec<_> = own
            .map(|config| (config.name.to_string(), config.value.as_deref().unwrap_or("[hidden]").to_owned()))
            .collect();
        own.sort();
        Self {
            retention: (result.error_code == 0).then(|| TopicRetention::of(value)),
            min_isr: facts::min_isr_of(result),
            own,
            read_at: Some(now),
        }
    }
}

pub(super) type ConfigReading = HashMap<TopicId, TopicConfigs>;

#[derive(Default)]
pub(super) struct ConfigReader;

impl PartReader for ConfigReader {
    const PART: ClusterPart = ClusterPart::Configs;

    async fn read(&mut self, turn: &ReadingTurn<'_>) -> Result<PartOutcome, ClientError> {
        let due = due_topics(turn);
        let has_more_unread = due.get(TOPICS_AT_ONCE).is_some_and(|(read_at, _)| read_at.is_none());
        let batch = due.into_iter().take(TOPICS_AT_ONCE).map(|(_, name)| (ConfigResourceType::Topic, name));
        let results = configs::describe(&mut turn.brokers(), &Vec::from_iter(batch), &[]).await?;

        let known = &mut turn.readings.borrow_mut().configs;
        let mut has_progress = false;
        // Skip topics that the broker does not know yet, so that the next read requests them again.
        for result in results.iter().filter(|result| result.error_code != ErrorCode::UnknownTopicOrPartition.code()) {
            let id = turn.image.topic_id(&result.resource_name);
            known.extend(id.map(|id| (id, TopicConfigs::of(result, turn.world.instant()))));
            has_progress = true;
        }
        Ok(PartOutcome { intervals: if has_more_unread && has_progress { 0.02 } else { 1.0 }, gap: None })
    }
}

/// Returns the topics whose configs should be read, each with the time of its last read. Unread and changed topics come
/// first, and then the least recently read.
fn due_topics(turn: &ReadingTurn<'_>) -> Vec<(Option<Instant>, String)> {
    let image = &turn.image;
    let interval = turn.channels.args.interval;
    let now = turn.world.instant();
    let known = &mut turn.readings.borrow_mut().configs;
    known.retain(|id, _| image.topic(*id).is_some());

    // An action registers its changed topics before it requests a refresh, so they are all known when the resulting
    // round starts.
    if turn.is_round {
        let changed = std::mem::take(&mut *turn.channels.changed_topics.lock());
        for id in changed.iter().filter_map(|name| image.topic_id(name)) {
            known.entry(id).and_modify(|configs| configs.read_at = None);
        }
    }

    let period = interval.mul_f64(intervals(INTERVALS_MIN, image.topic_count(), TOPICS_PER_INTERVAL));
    let due = image.topics().filter_map(|topic| {
        let read_at = known.get(&topic.id).and_then(|configs| configs.read_at);
        let is_older = |age| read_at.is_none_or(|read_at| now >= read_at + age);
        let is_due =
            turn.is_round || is_older(period) || is_older(interval * INTERVALS_MIN) && facts::lacks_replicas(topic);
        is_due.then(|| (read_at, topic.name.to_string()))
    });
    let mut due: Vec<_> = due.collect();
    due.sort_unstable();
    due
}
