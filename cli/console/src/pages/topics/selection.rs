//! The topics that a request names, read live from the cluster.
//!
//! IDs, leaders and replicas come from a broker. Sizes, rates and groups come from the cluster watcher's snapshot,
//! matched by topic ID, so a recreated topic never shows its predecessor's figures.

use std::collections::BTreeSet;
use std::sync::Arc;

use odradek_client::text::names::{NamePattern, is_pattern, suggestion};
use odradek_operations::cluster::BrokerClient;
use odradek_wire::metadata_response::MetadataResponseTopic;

use crate::prelude::*;
use crate::watch::{ClusterSnapshot, PartitionSummary, TopicSummary};

pub const NAME_BYTES_MAX: usize = odradek_common::topic_name::LENGTH_MAX;

pub struct TopicSelection {
    /// The selected topics, sorted by name and without duplicates.
    pub topics: Vec<TopicSummary>,
    pub client: Client,
    pub brokers: BrokerClient,
    pub snapshot: Arc<ClusterSnapshot>,
}

impl TopicSelection {
    /// Reads the topics that match the names and patterns in `typed`, or all topics if it is empty. Patterns never
    /// match internal topics.
    pub async fn read(v: &Visit, typed: &[&str]) -> PageResult<Self> {
        Self::with(v, typed, v.console.watcher.ready().await).await
    }

    /// Like [`Self::read`], but first refreshes the snapshot, because previews need current sizes, rates and groups.
    pub async fn with_usage(v: &Visit, typed: &[&str]) -> PageResult<Self> {
        Self::with(v, typed, v.console.watcher.refresh().await).await
    }

    async fn with(v: &Visit, typed: &[&str], snapshot: Arc<ClusterSnapshot>) -> PageResult<Self> {
        if let Some(name) = typed.iter().find(|name| name.len() > NAME_BYTES_MAX) {
            return Err(missing(v, name, &snapshot));
        }
        let patterns = typed.iter().filter_map(|text| NamePattern::parse(text).transpose());
        let patterns = patterns.collect::<Result<Vec<_>, _>>()?;
        let names: BTreeSet<&str> = typed.iter().copied().filter(|text| !is_pattern(text)).collect();

        let client = v.cluster().await?;
        let mut brokers = client.brokers().await?;
        let asked = Vec::from_iter(names.iter().copied());
        let metadata = brokers.metadata((patterns.is_empty() && !typed.is_empty()).then_some(&asked)).await?;

        let is_chosen = |topic: &MetadataResponseTopic| {
            let name = topic.name.as_deref().unwrap_or_default();
            let matches = || !topic.is_internal && patterns.iter().any(|pattern| pattern.matches(name));
            !topic.partitions.is_empty() && (typed.is_empty() || names.contains(name) || matches())
        };
        let chosen = metadata.topics.into_iter().filter(is_chosen);
        let mut topics: Vec<_> = chosen.map(|topic| merged(topic, &snapshot)).collect();
        topics.sort_by(|a, b| a.name.cmp(&b.name));

        let selection = Self { topics, client, brokers, snapshot };
        let unknown = names.iter().find(|name| selection.topic(name).is_none());
        match unknown.or(typed.first().filter(|_| selection.topics.is_empty())) {
            Some(name) => Err(missing(v, name, &selection.snapshot)),
            None => Ok(selection),
        }
    }

    pub fn topic(&self, name: &str) -> Option<&TopicSummary> {
        self.topics.get(self.topics.binary_search_by(|topic| topic.name.as_str().cmp(name)).ok()?)
    }

    pub fn partition(&self, topic: &str, index: i32) -> Option<&PartitionSummary> {
        self.topic(topic)?.partitions.get(usize::try_from(index).ok()?)
    }

    /// Returns the only selected topic. Fails unless there is exactly one.
    pub fn only(&self, v: &Visit) -> PageResult<TopicSummary> {
        match &self.topics[..] {
            [topic] => Ok(topic.clone()),
            _ => Err(PageError::invalid(v.t("This page takes the name of one topic.", "此页面只接受一个主题名。"))),
        }
    }

    pub fn names(&self) -> Vec<String> {
        self.topics.iter().map(|topic| topic.name.clone()).collect()
    }

    /// Returns the name and the ID of each topic.
    pub fn identities(&self) -> Vec<(String, String)> {
        self.topics.iter().map(|topic| (topic.name.clone(), topic.id.to_string())).collect()
    }

    /// Renders the topic's name if there is only one, and otherwise the number of topics.
    pub fn label(&self, v: &Reader) -> Html {
        label(v, &self.names())
    }

    /// Returns the text that the user must type to confirm a destructive action.
    pub fn confirmation(&self) -> String {
        match &self.topics[..] {
            [topic] => topic.name.clone(),
            topics => format!("{} topics", topics.len()),
        }
    }

    /// Returns the page to go back to: the topic's own if there is only one, and otherwise the topic list.
    pub fn home(&self) -> Url {
        match &self.topics[..] {
            [topic] => links::topic(&topic.name),
            _ => links::topics(),
        }
    }
}

/// Returns the topic names and patterns in the request's `name` parameters. Fails if there are none.
pub fn typed(v: &Visit) -> PageResult<Vec<&str>> {
    let mut names = v.params("name");
    names.retain(|name| !name.is_empty());
    if names.is_empty() {
        Err(PageError::invalid(v.t("Select at least one topic in the list.", "请先在列表中选择至少一个主题。")))
    } else {
        Ok(names)
    }
}

/// Renders the name if there is only one, and otherwise the number of topics.
pub fn label(v: &Reader, names: &[String]) -> Html {
    match names {
        [name] => ui::name(name),
        names => html! { (v.counted(names.len(), "topic", "个主题")) },
    }
}

fn merged(mut topic: MetadataResponseTopic, snapshot: &ClusterSnapshot) -> TopicSummary {
    let name = String::from(topic.name.unwrap_or_default());
    let known = snapshot.topic(&name).filter(|known| known.id == topic.topic_id).cloned().unwrap_or_default();
    topic.partitions.sort_by_key(|partition| partition.partition_index);
    let partitions = topic.partitions.into_iter().enumerate().map(|(index, partition)| PartitionSummary {
        leader: Some(partition.leader_id).filter(|leader| *leader >= 0),
        replicas: partition.replica_nodes,
        isr: partition.isr_nodes,
        ..known.partitions.get(index).cloned().unwrap_or_default()
    });
    TopicSummary { name, id: topic.topic_id, is_internal: topic.is_internal, partitions: partitions.collect(), ..known }
}

fn missing(v: &Reader, typed: &str, snapshot: &ClusterSnapshot) -> PageError {
    let name = ui::plain(typed);
    PageError::not_found(match suggestion(typed, snapshot.topics.iter().map(|topic| &topic.name)) {
        _ if is_pattern(typed) => tr!(v, "No topic matches {name}.", "没有与 {name} 匹配的主题。"),
        Some(hint) => tr!(v, "There is no topic {name}; {hint}", "主题 {name} 不存在；{hint}"),
        None => tr!(v, "There is no topic {name}.", "主题 {name} 不存在。"),
    })
}
