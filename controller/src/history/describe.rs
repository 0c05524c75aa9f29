//! Turns the records of one metadata batch into readable change descriptions. Partition changes are summarised as
//! counts, because one broker failure causes thousands.

use std::collections::{BTreeMap, BTreeSet};

use odradek_client::backup::export::is_secret;
use odradek_client::relay::status::shortened;
use odradek_common::{BrokerId, PartitionIndex, Uuid};
use odradek_metadata::balance::{Goal, HoldSubject};
use odradek_metadata::proto::record::Kind;
use odradek_metadata::proto::{
    Author, BalanceHoldRecord, Batch, BrokerRegistrationChangeRecord, ConfigRecord, PartitionChangeRecord,
};
use odradek_metadata::{ConfigResource, Image, ResourceType, Topic};
use odradek_proto::admin::{BrokerEvent, Change, ChangeAuthor, ChangeKind, GroupReset, PartitionEffects};
use prost::Message;

const TOPICS_PER_CHANGE: usize = 1_000;
const VALUE_BYTES_MAX: usize = 1_024;
/// The length to which config values, group IDs and similar free text are shortened in a change's summary or author.
pub(super) const TEXT_BYTES_MAX: usize = 128;

/// Returns the author of a request. The client chooses most of these strings, so they are truncated.
pub fn author(user: &str, client_id: &str, address: &str, tool: &str) -> Author {
    let [user, client_id, address, tool] = [user, client_id, address, tool].map(|text| shortened(text, TEXT_BYTES_MAX));
    Author { user, client_id, address, tool }
}

/// Returns a config's value, or `[hidden]` if it is a secret.
pub fn shown_value<'a>(kind: ResourceType, name: &str, value: &'a str) -> &'a str {
    if is_secret(kind, name, value) { "[hidden]" } else { value }
}

pub(super) fn author_of(batch: &Batch) -> Option<ChangeAuthor> {
    let Author { user, client_id, address, tool } = batch.author.clone()?;
    Some(ChangeAuthor { user, client_id, address, tool })
}

pub(super) fn reset_of(batch: &Batch) -> Option<GroupReset> {
    GroupReset::decode(batch.reset.as_deref()?).ok()
}

/// Describes the changes that `batch` made, given the images `before` and `after` it.
pub fn changes(batch: &Batch, before: &Image, after: &Image) -> Vec<Change> {
    let records = || batch.records.iter().filter_map(|record| record.kind.as_ref());
    let mut changes: Vec<Change> = records().filter_map(|record| of_record(record, before, after)).collect();

    let (begun, changed): (Vec<&PartitionChangeRecord>, Vec<_>) = (records())
        .filter_map(|record| if let Kind::PartitionChange(record) = record { Some(record) } else { None })
        // Log starts move constantly, and would displace all other changes.
        .filter(|record| record.log_start.is_none())
        .partition(|record| record.balance_goal() > 0);
    for goal in Goal::ALL {
        let own =
            Vec::from_iter(begun.iter().copied().filter(|record| record.balance_goal() == Goal::number(Some(goal))));
        changes.extend(of_balancer(&own, after, |partitions| format!("moves {partitions} {}", goal.purpose())));
    }

    // A cancelled move without an author is the balancer's own withdrawal. An operator's cancellation has an author.
    let (withdrawn, changed): (Vec<_>, Vec<_>) =
        changed.into_iter().partition(|record| batch.author.is_none() && is_withdrawal(record, before));
    changes.extend(of_balancer(&withdrawn, after, |partitions| {
        format!("takes back new replicas of {partitions}: their brokers are gone, closed or full, the lost replicas have returned, or repairs go first")
    }));
    changes.extend(records().filter_map(|record| match record {
        Kind::BalanceHold(record) => of_hold(record, batch.timestamp_ms, before),
        _ => None,
    }));

    let mut partitions = BTreeMap::<&str, Vec<&PartitionChangeRecord>>::new();
    for of_one_topic in changed.chunk_by(|a, b| a.topic_id == b.topic_id) {
        // Skip the elections in a topic that this batch undeletes, as they are part of its restoration.
        let existed = of_one_topic.first().filter(|record| kept_topic(before, &record.topic_id).is_none());
        if let Some(topic) = existed.and_then(|record| topic(after, &record.topic_id)) {
            partitions.entry(&topic.name).or_default().extend(of_one_topic);
        }
    }
    changes.extend(
        Vec::from_iter(partitions).chunks(TOPICS_PER_CHANGE).map(|topics| of_partitions(topics, before, after)),
    );

    changes.extend(reset_of(batch).map(of_reset));
    let author = author_of(batch);
    for change in &mut changes {
        (change.offset, change.timestamp_ms, change.author) = (after.offset(), batch.timestamp_ms, author.clone());
    }
    changes
}

fn topic<'a>(image: &'a Image, id: &[u8]) -> Option<&'a Topic> {
    image.topic(Uuid(id.try_into().ok()?)).map(|topic| &**topic)
}

fn kept_topic<'a>(image: &'a Image, id: &[u8]) -> Option<&'a Topic> {
    image.kept_topic(Uuid(id.try_into().ok()?)).map(|kept| &*kept.topic)
}

/// Builds a change of a deleted topic. The partition count is left unset, so that clients show `summary` instead of
/// their own wording for `kind`.
fn of_kept(kind: ChangeKind, topic: &Topic, summary: String) -> Change {
    Change { topic_id: topic.id.to_string(), ..change(kind, format!("topic/{}", topic.name), summary) }
}

pub(super) fn change(kind: ChangeKind, resource: String, summary: String) -> Change {
    Change { kind: kind.into(), resource, summary, ..Change::default() }
}

fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

fn of_record(record: &Kind, before: &Image, after: &Image) -> Option<Change> {
    let of_topic = |kind, verb: &str, topic: &Topic| {
        let summary = format!("{verb} topic {} ({})", topic.name, counted(topic.partitions().len(), "partition"));
        let topic_id = topic.id.to_string();
        let partitions = topic.partition_count();
        Change { topic_id, partitions, ..change(kind, format!("topic/{}", topic.name), summary) }
    };
    let of_broker = |kind, id: i32, words: &str| change(kind, format!("broker/{id}"), format!("broker {id} {words}"));
    Some(match record {
        Kind::Topic(record) => of_topic(ChangeKind::TopicCreated, "created", topic(after, &record.topic_id)?),
        Kind::RemoveTopic(record) => of_topic(ChangeKind::TopicDeleted, "deleted", topic(before, &record.topic_id)?),
        Kind::KeepTopic(record) => of_topic(ChangeKind::TopicDeleted, "deleted", topic(before, &record.topic_id)?),
        Kind::RestoreTopic(record) => {
            let old = kept_topic(before, &record.topic_id)?;
            let new = topic(after, &record.topic_id)?;
            let renamed = if old.name == new.name { String::new() } else { format!(" as {}", new.name) };
            let partitions = counted(old.partitions().len(), "partition");
            of_kept(ChangeKind::TopicCreated, new, format!("restored topic {}{renamed} ({partitions})", old.name))
        }
        Kind::PurgeTopic(record) => {
            let topic = kept_topic(before, &record.topic_id)?;
            of_kept(ChangeKind::TopicDeleted, topic, format!("removed the records of deleted topic {}", topic.name))
        }
        Kind::KeptReplicas(record) if !record.lost_partitions.is_empty() => {
            let topic = kept_topic(before, &record.topic_id)?;
            let lost = counted(record.lost_partitions.len(), "partition");
            let summary = format!("broker {} no longer has {lost} of deleted topic {}", record.broker_id, topic.name);
            of_kept(ChangeKind::TopicDeleted, topic, summary)
        }
        // When partitions are added to a topic, only the record of the first new one yields a change, which covers them
        // all.
        Kind::Partition(record) => {
            let old = topic(before, &record.topic_id).filter(|old| old.partition_count() == record.partition)?;
            let new = topic(after, &record.topic_id)?;
            let added = new.partitions().len() - old.partitions().len();
            let verb = format!("added {} to", counted(added, "partition"));
            Change { added_partitions: added as i32, ..of_topic(ChangeKind::PartitionsAdded, &verb, new) }
        }
        Kind::Config(record) => of_config(record, before, after)?,
        // The controller has amended the current registration.
        Kind::RegisterBroker(record)
            if before.broker(BrokerId(record.broker_id)).is_some_and(|old| old.epoch.0 == record.broker_epoch) =>
        {
            return None;
        }
        Kind::RegisterBroker(record) => of_broker(ChangeKind::BrokerRegistered, record.broker_id, "registered"),
        Kind::UnregisterBroker(record) => {
            of_broker(ChangeKind::BrokerUnregistered, record.broker_id, "was unregistered")
        }
        // Omit the registration attempts of a second process with the same broker ID. Each is logged, and shown by
        // `odradek status`.
        Kind::BrokerRegistrationChange(record) if record.twin.is_some() => return None,
        // The config record in the same batch describes the change.
        Kind::BrokerRegistrationChange(record) if record.flush_changed => return None,
        Kind::BrokerRegistrationChange(record) => {
            let (broker_events, words): (_, Vec<_>) =
                broker_events(record).map(|(event, words)| (i32::from(event), words)).unzip();
            Change { broker_events, ..of_broker(ChangeKind::BrokerChanged, record.broker_id, &words.join(", ")) }
        }
        Kind::FeatureLevel(record) => {
            let name = &record.name;
            let old = before.feature_level(&record.name);
            let new = record.level;
            let summary = format!("set feature {name} to level {new} (was {old})");
            let old_value = Some(old.to_string());
            let new_value = Some(new.to_string());
            Change { old_value, new_value, ..change(ChangeKind::FeatureChanged, format!("feature/{name}"), summary) }
        }
        // Each upload to tiered storage writes such a record, so they would push all other changes out of the history.
        Kind::RemoteHead(_) => return None,
        Kind::Mirror(_) | Kind::RemoveMirror(_) | Kind::MirroredTopic(_) => {
            super::mirrors::of_record(record, before, after)?
        }
        other => super::security::of_record(other, before, after)?,
    })
}

/// Returns true if the change drops a replica that the balancer was adding, and adds no other.
fn is_withdrawal(record: &PartitionChangeRecord, before: &Image) -> bool {
    let Some(replicas) = &record.replicas else { return false };
    let old = topic(before, &record.topic_id).and_then(|topic| topic.partition(PartitionIndex(record.partition)));
    old.is_some_and(|old| {
        let drops = old.adding.iter().any(|id| !replicas.ids.contains(&id.0));
        old.balance_goal.is_some() && drops && replicas.ids.iter().all(|id| old.replicas.contains(&BrokerId(*id)))
    })
}

/// Summarises the partition changes in `own` as one action of the balancer, which `deed` phrases. Returns `None` if
/// there are none.
fn of_balancer(own: &[&PartitionChangeRecord], after: &Image, deed: impl Fn(&str) -> String) -> Option<Change> {
    let names: BTreeSet<&str> = own.iter().filter_map(|record| Some(&*topic(after, &record.topic_id)?.name)).collect();
    let owner = match names.len() {
        1 => format!("topic {}", names.first()?),
        count => counted(count, "topic"),
    };
    let summary = format!("the balancer {}", deed(&format!("{} of {owner}", counted(own.len(), "partition"))));
    (!own.is_empty()).then(|| Change {
        topics: names.into_iter().take(TOPICS_PER_CHANGE).map(str::to_owned).collect(),
        partitions: own.len() as i32,
        ..change(ChangeKind::PartitionsChanged, "balancer".to_owned(), summary)
    })
}

/// Describes the start or end of a balancer hold, such as a pause or a broker's maintenance. Returns `None` for a
/// cancelled move, which appears as a partition change, for the end of a `Relieved` hold, and for ending a hold that
/// had already expired.
fn of_hold(record: &BalanceHoldRecord, now_ms: i64, before: &Image) -> Option<Change> {
    let subject = HoldSubject::of(record).ok()?;
    let is_end = record.until_timestamp_ms == HoldSubject::ENDED.0;
    if is_end && !before.balance_holds().any(|(held, until)| held == subject && until.0 > now_ms) {
        return None;
    }

    // Round to whole seconds, because the batch is timestamped slightly after the decision.
    let seconds = record.until_timestamp_ms.saturating_sub(now_ms).saturating_add(500) / 1_000;
    let length = odradek_operations::insight::span(seconds.saturating_mul(1_000));
    let (resource, summary) = match subject {
        HoldSubject::Cluster if is_end => ("brokers".to_owned(), "resumed the balancer".to_owned()),
        HoldSubject::Cluster if record.until_timestamp_ms == HoldSubject::FOR_EVER.0 => {
            ("brokers".to_owned(), "paused the balancer".to_owned())
        }
        HoldSubject::Cluster => ("brokers".to_owned(), format!("paused the balancer for {length}")),
        HoldSubject::Broker(id) if is_end => (format!("broker/{id}"), format!("broker {id} ended its maintenance")),
        HoldSubject::Broker(id) => (format!("broker/{id}"), format!("broker {id} is in maintenance for {length}")),
        HoldSubject::Emptied(id) if is_end => (format!("broker/{id}"), format!("broker {id} is no longer kept empty")),
        HoldSubject::Emptied(id) => (format!("broker/{id}"), format!("broker {id} is emptied, and kept empty")),
        HoldSubject::Relieved(id, _) if !is_end => {
            ("balancer".to_owned(), format!("broker {id} has been too full, so the balancer spares it for {length}"))
        }
        HoldSubject::Relieved(..) | HoldSubject::Partition(_) => return None,
    };
    Some(change(ChangeKind::BrokerChanged, resource, summary))
}

fn broker_events(record: &BrokerRegistrationChangeRecord) -> impl Iterator<Item = (BrokerEvent, &'static str)> {
    use BrokerEvent::*;
    let flags = [
        (
            record.fenced_by_operator,
            (TakenOutOfService, "was taken out of service"),
            (ReturnedToService, "may serve again"),
        ),
        (record.fenced, (Fenced, "was fenced"), (Unfenced, "was unfenced")),
        (record.in_controlled_shutdown, (ShutdownBegan, "began to shut down"), (ShutdownEnded, "ended its shutdown")),
        (record.decommissioning, (DecommissionBegan, "began its decommission"), (Recommissioned, "was recommissioned")),
    ];
    let events = flags.into_iter().filter_map(|(flag, set, cleared)| Some(if flag? { set } else { cleared }));
    events.chain(record.log_dirs.as_ref().map(|_| (LogDirsChanged, "changed its online log directories")))
}

fn of_reset(GroupReset { group, topics, .. }: GroupReset) -> Change {
    let partitions: usize = topics.iter().map(|topic| topic.partitions.len()).sum();
    let owner = match &topics[..] {
        [only] => format!("topic {}", only.topic),
        _ => counted(topics.len(), "topic"),
    };
    let name = shortened(&group, TEXT_BYTES_MAX);
    let summary = format!("reset offsets of group {name} in {} of {owner}", counted(partitions, "partition"));
    Change {
        partitions: partitions as i32,
        topics: topics.into_iter().take(TOPICS_PER_CHANGE).map(|topic| topic.topic).collect(),
        ..change(ChangeKind::OffsetsReset, format!("group/{group}"), summary)
    }
}

fn of_config(record: &ConfigRecord, before: &Image, after: &Image) -> Option<Change> {
    let kind = ResourceType::from_code(record.resource_type)?;
    let name = record.resource_name.as_str();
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

    let mut total = 0;
    let mut counts = [0; EFFECTS.len()];
    for (name, records) in topics {
        let Some((before, after)) = before.topic_by_name(name).zip(after.topic_by_name(name)) else { continue };
        for index in BTreeSet::from_iter(records.iter().map(|record| PartitionIndex(record.partition))) {
            let Some((old, new)) = before.partition(index).zip(after.partition(index)) else { continue };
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
    let [lost_leader, changed_leader, shrank_isr, grew_isr, changed_replicas, changed_directory] =
        counts.map(|count| count as i32);
    let effects = Some(PartitionEffects {
        lost_leader,
        changed_leader,
        shrank_isr,
        grew_isr,
        changed_replicas,
        changed_directory,
    });
    Change {
        topics,
        partitions: total as i32,
        effects,
        ..change(ChangeKind::PartitionsChanged, String::new(), summary)
    }
}
