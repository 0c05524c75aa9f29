//! Puts the records of one batch into words. The changes of partitions are counted, because one dead broker causes thousands.

use std::collections::{BTreeMap, BTreeSet};

use odradek_common::config::{ConfigType, dynamic_definition};
use odradek_common::{BrokerId, PartitionIndex, Uuid};
use odradek_metadata::proto::record::Kind;
use odradek_metadata::proto::{Author, Batch, BrokerRegistrationChangeRecord, ConfigRecord, PartitionChangeRecord};
use odradek_metadata::{ConfigResource, Image, ResourceType, Topic};
use odradek_proto::admin::{Change, ChangeAuthor, ChangeKind};
use odradek_relay::status::shortened;

const TOPICS_PER_CHANGE: usize = 1_000;
const VALUE_BYTES_MAX: usize = 1_024;
/// The limit of a user's text in a summary or an author.
const TEXT_BYTES_MAX: usize = 128;

/// The sender of a request. The sender chooses most of these texts, so they are cut.
pub fn author(user: &str, client_id: &str, address: &str, tool: &str) -> Author {
    let [user, client_id, address, tool] = [user, client_id, address, tool].map(|text| shortened(text, TEXT_BYTES_MAX));
    Author { user, client_id, address, tool }
}

/// A config's value, or `[hidden]` for a secret. An unknown config of a broker may be one.
pub fn shown_value<'a>(kind: ResourceType, name: &str, value: &'a str) -> &'a str {
    let name = name.rsplit_once("listener.name.").map_or(name, |(_, rest)| rest);
    let is_secret =
        kind == ResourceType::Broker && dynamic_definition(name).is_none_or(|known| known.kind == ConfigType::Password);
    if is_secret { "[hidden]" } else { value }
}

/// The changes of the batch that led from `before` to `after`.
pub fn changes(batch: &Batch, before: &Image, after: &Image) -> Vec<Change> {
    let records = || batch.records.iter().filter_map(|record| record.kind.as_ref());
    let mut changes: Vec<Change> = records().filter_map(|record| of_record(record, before, after)).collect();
    let mut partitions = BTreeMap::<&str, Vec<&PartitionChangeRecord>>::new();
    for record in records() {
        if let Kind::PartitionChange(record) = record
            && let Some(topic) = topic(after, &record.topic_id)
        {
            partitions.entry(&topic.name).or_default().push(record);
        }
    }
    changes.extend(
        Vec::from_iter(partitions).chunks(TOPICS_PER_CHANGE).map(|topics| of_partitions(topics, before, after)),
    );
    let author = batch.author.clone().map(|Author { user, client_id, address, tool }| ChangeAuthor {
        user,
        client_id,
        address,
        tool,
    });
    for change in &mut changes {
        (change.offset, change.timestamp_ms, change.author) = (after.offset(), batch.timestamp_ms, author.clone());
    }
    changes
}

fn topic<'a>(image: &'a Image, id: &[u8]) -> Option<&'a Topic> {
    image.topic(Uuid(id.try_into().ok()?)).map(|topic| &**topic)
}

fn change(kind: ChangeKind, resource: String, summary: String) -> Change {
    Change { kind: kind.into(), resource, summary, ..Change::default() }
}

fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

fn of_record(record: &Kind, before: &Image, after: &Image) -> Option<Change> {
    let of_topic = |kind, verb: &str, topic: &Topic| {
        let summary = format!("{verb} topic {} ({})", topic.name, counted(topic.partitions().len(), "partition"));
        Change { topic_id: topic.id.to_string(), ..change(kind, format!("topic/{}", topic.name), summary) }
    };
    let of_broker = |kind, id: i32, words: &str| change(kind, format!("broker/{id}"), format!("broker {id} {words}"));
    Some(match record {
        Kind::Topic(record) => of_topic(ChangeKind::TopicCreated, "created", topic(after, &record.topic_id)?),
        Kind::RemoveTopic(record) => of_topic(ChangeKind::TopicDeleted, "deleted", topic(before, &record.topic_id)?),
        // The first new partition stands for all.
        Kind::Partition(record) => {
            let old = topic(before, &record.topic_id).filter(|old| old.partition_count() == record.partition)?;
            let new = topic(after, &record.topic_id)?;
            let added = counted(new.partitions().len() - old.partitions().len(), "partition");
            of_topic(ChangeKind::PartitionsAdded, &format!("added {added} to"), new)
        }
        Kind::Config(record) => of_config(record, before, after)?,
        Kind::RegisterBroker(record) => of_broker(ChangeKind::BrokerRegistered, record.broker_id, "registered"),
        Kind::UnregisterBroker(record) => {
            of_broker(ChangeKind::BrokerUnregistered, record.broker_id, "was unregistered")
        }
        Kind::BrokerRegistrationChange(record) => {
            of_broker(ChangeKind::BrokerChanged, record.broker_id, &broker_words(record))
        }
        Kind::FeatureLevel(record) => {
            let summary = format!(
                "set feature {} to level {} (was {})",
                record.name,
                record.level,
                before.feature_level(&record.name)
            );
            change(ChangeKind::FeatureChanged, format!("feature/{}", record.name), summary)
        }
        Kind::PartitionChange(_) | Kind::ProducerIds(_) | Kind::Cluster(_) | Kind::RegisterController(_) => {
            return None;
        }
    })
}

fn broker_words(record: &BrokerRegistrationChangeRecord) -> String {
    let flags = [
        (record.fenced_by_operator, "was taken out of service", "may serve again"),
        (record.fenced, "was fenced", "was unfenced"),
        (record.in_controlled_shutdown, "began to shut down", "ended its shutdown"),
        (record.decommissioning, "began its decommission", "was recommissioned"),
    ];
    let words = flags.into_iter().filter_map(|(flag, set, cleared)| Some(if flag? { set } else { cleared }));
    Vec::from_iter(words.chain(record.log_dirs.as_ref().map(|_| "changed its online log directories"))).join(", ")
}

fn of_config(record: &ConfigRecord, before: &Image, after: &Image) -> Option<Change> {
    let (kind, name) = (ResourceType::from_code(record.resource_type)?, record.resource_name.as_str());
    let resource = match kind {
        ResourceType::Topic => format!("topic/{name}"),
        ResourceType::Broker if name.is_empty() => "brokers".to_owned(),
        ResourceType::Broker => format!("broker/{name}"),
        ResourceType::ClientMetrics => format!("client-metrics/{name}"),
        ResourceType::Group => format!("group/{name}"),
    };
    let shown = |value| shortened(shown_value(kind, &record.name, value), VALUE_BYTES_MAX);
    let old_value = before.config(&ConfigResource { kind, name: name.into() }, &record.name).map(shown);
    let new_value = record.value.as_deref().map(shown);
    let short = |text: &str| shortened(text, TEXT_BYTES_MAX);
    let was = old_value.as_deref().map(|old| format!(" (was {})", short(old))).unwrap_or_default();
    let summary = match &new_value {
        Some(new) => format!("set {}={} on {}{was}", short(&record.name), short(new), short(&resource)),
        None => format!("unset {} on {}{was}", short(&record.name), short(&resource)),
    };
    let topic_id =
        after.topic_id(name).filter(|_| kind == ResourceType::Topic).map(|id| id.to_string()).unwrap_or_default();
    Some(Change {
        topic_id,
        config: record.name.clone(),
        old_value,
        new_value,
        ..change(ChangeKind::ConfigChanged, resource, summary)
    })
}

fn of_partitions(topics: &[(&str, Vec<&PartitionChangeRecord>)], before: &Image, after: &Image) -> Change {
    const EFFECTS: [&str; 6] = [
        "lost the leader",
        "changed the leader",
        "shrank the ISR",
        "grew the ISR",
        "changed replicas",
        "changed a directory",
    ];
    let (mut total, mut counts) = (0, [0; EFFECTS.len()]);
    for (name, records) in topics {
        for index in BTreeSet::from_iter(records.iter().map(|record| PartitionIndex(record.partition))) {
            let Some((old, new)) = before.partition_by_name(name, index).zip(after.partition_by_name(name, index))
            else {
                continue;
            };
            let effects = [
                old.leader != new.leader && new.leader == BrokerId::NONE,
                old.leader != new.leader && new.leader != BrokerId::NONE,
                new.isr.len() < old.isr.len(),
                new.isr.len() > old.isr.len(),
                old.replicas != new.replicas,
                old.replicas == new.replicas && old.directories != new.directories,
            ];
            total += 1;
            counts.iter_mut().zip(effects).for_each(|(count, happened)| *count += usize::from(happened));
        }
    }
    let effects =
        counts.iter().zip(EFFECTS).filter(|(count, _)| **count > 0).map(|(count, words)| format!("{count} {words}"));
    let effects = Some(Vec::from_iter(effects).join(", ")).filter(|words| !words.is_empty());
    let owner = match topics {
        [(name, _)] => format!("topic {name}"),
        _ => counted(topics.len(), "topic"),
    };
    let summary = format!("{} of {owner}: {}", counted(total, "partition"), effects.as_deref().unwrap_or("new epoch"));
    let topics = topics.iter().map(|(name, _)| (*name).to_owned()).collect();
    Change { topics, ..change(ChangeKind::PartitionsChanged, String::new(), summary) }
}
