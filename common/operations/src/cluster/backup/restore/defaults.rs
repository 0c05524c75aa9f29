//! Preserves the retention of restored topics that relied on broker defaults. Those defaults were set in the brokers'
//! config files, which a restore does not bring back.

use std::collections::{BTreeMap, BTreeSet};

use odradek_client::backup::contents::{ClusterContents, ConfigEntry, ConfigEntryOwner, TopicEntry, enables_tiering};
use odradek_client::error::ClientError;
use odradek_client::text::{counted, some_of};
use odradek_common::config::{broker_synonym, topic_default};
use odradek_proto::admin::{BrokerDescription, ConfigResourceType};

use crate::cluster::configs::loss::{UNCLEAN, UNDELETE_MS};
use crate::cluster::configs::owner_of;
use crate::cluster::{BrokerClient, configs};

const POLICY: &str = "cleanup.policy";
const RETENTION_BYTES: &str = "retention.bytes";
const RETENTION_MS: &str = "retention.ms";
/// The topic configs that decide how long a topic keeps its records.
const RETAINING: &[&str] = &[
    POLICY,
    "delete.retention.ms",
    "local.retention.bytes",
    "local.retention.ms",
    "min.compaction.lag.ms",
    RETENTION_BYTES,
    RETENTION_MS,
];

/// Returns true if this broker config can make topics lose records through [`RETAINING`], unclean leader election or
/// the undelete period.
pub fn may_destroy(broker_config: &str) -> bool {
    let mut synonyms = RETAINING.iter().chain([&UNCLEAN]).flat_map(|name| broker_synonym(name));
    broker_config == UNDELETE_MS || synonyms.any(|synonym| synonym == broker_config)
}

/// The defaults that a cluster's brokers apply to topics, by topic config name. Each is a set, because brokers may
/// differ.
pub type BrokerDefaults = BTreeMap<&'static str, BTreeSet<String>>;

pub async fn read(brokers: &mut BrokerClient, registered: &[BrokerDescription]) -> Result<BrokerDefaults, ClientError> {
    let mut defaults = BrokerDefaults::new();
    for broker in registered.iter().filter(|broker| !broker.fenced) {
        let resource = (ConfigResourceType::Broker, broker.broker_id.to_string());
        let Some(mut owner) = owner_of(brokers, &resource).await? else { continue };
        for values in configs::effective(&mut owner, vec![resource], &[]).await?.values() {
            for name in odradek_common::config::TopicConfig::NAMES {
                let found = topic_default(name, |synonym| values.get(synonym).map(String::as_str));
                defaults.entry(name).or_default().extend(found.map(|(_, value)| value));
            }
        }
    }
    Ok(defaults)
}

/// Sets the old cluster's retention defaults as explicit configs on the topics in `saved`, wherever the new brokers
/// have different defaults. Returns notes for the user.
pub fn pin(
    saved: &mut ClusterContents,
    present: &ClusterContents,
    defaults: &BrokerDefaults,
    merges: bool,
    now_ms: i64,
) -> Vec<String> {
    let of_all = saved.configs.iter().filter(|one| one.owner == ConfigEntryOwner::Broker && one.owner_name.is_empty());
    let of_all = BTreeMap::from_iter(of_all.filter_map(|one| Some((one.name.as_str(), one.value.as_deref()?))));
    let is_restored = |name: &str| !merges && topic_default(name, |synonym| of_all.get(synonym).copied()).is_some();
    let differs = |name: &str, former: &String| {
        !is_restored(name) && defaults.get(name).is_some_and(|values| values.iter().any(|value| value != former))
    };

    let mut former = saved.header.topic_defaults.clone();
    let is_unknown = former.is_empty();
    if merges {
        add_withheld(&mut former, &saved.configs, present, defaults);
    }
    let (changed, others): (Vec<_>, Vec<_>) = former
        .iter()
        .filter(|(name, value)| differs(name, value))
        .partition(|(name, _)| RETAINING.contains(&name.as_str()));

    // The defaults that will apply after the restore, except those that the restore sets back to their old values.
    let new_values =
        |name: &str| defaults.get(name).into_iter().flatten().filter(|_| !is_restored(name)).cloned().collect();
    let new = NewRetention {
        policies: new_values(POLICY),
        ms: new_values(RETENTION_MS),
        bytes: new_values(RETENTION_BYTES),
        now_ms,
    };

    let existing = BTreeMap::from_iter(present.topics.iter().map(|topic| (&topic.id, &topic.configs)));
    let mut pinned = Vec::new();
    let mut spared = Vec::new();
    for topic in &mut saved.topics {
        if let Some(configs) = existing.get(&topic.id) {
            // The topic exists, so keep the retention configs that an earlier run of this restore has added.
            for (name, value) in configs.iter().filter(|(name, _)| RETAINING.contains(&name.as_str())) {
                topic.configs.entry(name.clone()).or_insert_with(|| value.clone());
            }
            continue;
        }

        let count = topic.configs.len();
        let is_tiered = enables_tiering(&topic.configs);
        for (name, value) in changed.iter().filter(|(name, _)| is_tiered || !name.starts_with("local.")) {
            topic.configs.entry((*name).clone()).or_insert_with(|| (*value).clone());
        }
        if topic.configs.len() > count {
            pinned.push(topic.name.clone());
        }

        if is_unknown && new.spare(topic) {
            spared.push(topic.name.clone());
        }
    }

    let listed = |configs: &[(&String, &String)]| {
        Vec::from_iter(configs.iter().map(|(name, value)| format!("{name}={value}"))).join(", ")
    };
    let mut notes = Vec::new();
    if !pinned.is_empty() {
        notes.push(format!(
            "The former brokers had other defaults: {}. They become configs of {} that relied on them: {}.",
            listed(&changed),
            counted(pinned.len(), "topic"),
            some_of(pinned)
        ));
    }
    if !spared.is_empty() {
        notes.push(format!(
            "The backup lacks the former brokers' defaults, and those of the new ones could delete records at once. So the restore \
             lifts the limits of {}, until `odradek config set` changes their {POLICY}, {RETENTION_MS} or {RETENTION_BYTES}: {}.",
            counted(spared.len(), "topic"),
            some_of(spared)
        ));
    }
    if !others.is_empty() {
        notes.push(format!("These defaults of the former brokers for topics are not restored: {}.", listed(&others)));
    }
    notes
}

/// Adds the backup's dynamic broker configs to the `former` defaults where they retain more records. A merge does not
/// restore such broker configs, so they must be set on the topics instead.
fn add_withheld(
    former: &mut BTreeMap<String, String>,
    configs: &[ConfigEntry],
    present: &ClusterContents,
    defaults: &BrokerDefaults,
) {
    for config in configs.iter().filter(|one| one.owner == ConfigEntryOwner::Broker) {
        for name in RETAINING {
            let found =
                topic_default(name, |synonym| if synonym == config.name { config.value.as_deref() } else { None });
            let Some((_, value)) = found else { continue };
            let otherwise = former.get(*name).or_else(|| defaults.get(name)?.iter().min_by_key(|it| limit_of(it)));
            let is_longer = otherwise.is_some_and(|other| limit_of(other) < limit_of(&value));
            // Compaction also removes records, so it does not override a cleanup policy that this cluster has
            // configured.
            let is_chosen_here = present.configs.iter().any(|own| own.name == config.name);
            if is_longer || *name == POLICY && !value.contains("delete") && !is_chosen_here {
                former.insert((*name).to_owned(), value);
            }
        }
    }
}

/// Parses a retention limit. A negative value means unlimited, and becomes `u64::MAX`.
fn limit_of(value: &str) -> u64 {
    value.parse().unwrap_or(u64::MAX)
}

struct NewRetention {
    policies: Vec<String>,
    ms: Vec<String>,
    bytes: Vec<String>,
    now_ms: i64,
}

impl NewRetention {
    /// Adds configs that protect a topic's restored records from the new brokers' retention, for when the old defaults
    /// are unknown. Returns true if any config was added.
    fn spare(&self, topic: &mut TopicEntry) -> bool {
        let heads = Vec::from_iter(topic.logs.iter().filter_map(|log| log.head.as_ref()));
        let count = topic.configs.len();
        if heads.iter().any(|head| head.is_backup) && self.policies.iter().any(|policy| policy.contains("delete")) {
            topic.configs.entry(POLICY.to_owned()).or_insert_with(|| "compact".to_owned());
        }

        if topic.configs.get(POLICY).is_none_or(|policy| policy.contains("delete")) {
            let limit = |values: &[String]| {
                values.iter().filter_map(|value| value.parse::<i64>().ok()).filter(|it| *it >= 0).min()
            };
            let stored = || heads.iter().filter(|head| head.start < head.end);
            // The remote metadata (head) of a compacted log does not record the age of its records, so assume that they
            // are old.
            let is_old =
                |ms| stored().any(|head| head.is_backup || head.oldest_timestamp < self.now_ms.saturating_sub(ms));
            let is_large = |bytes| stored().any(|head| head.bytes > bytes);

            let endangered = [
                (RETENTION_MS, limit(&self.ms).is_some_and(is_old)),
                (RETENTION_BYTES, limit(&self.bytes).is_some_and(is_large)),
            ];
            for (name, _) in endangered.into_iter().filter(|(_, is_endangered)| *is_endangered) {
                topic.configs.entry(name.to_owned()).or_insert_with(|| "-1".to_owned());
            }
        }

        topic.configs.len() > count
    }
}

#[cfg(test)]
mod tests {
    use odradek_proto::admin::RemoteRecords;

    use super::*;
    use odradek_client::backup::logs::LogEntry;

    #[test]
    fn merged_topics_keep_the_retention_that_the_former_brokers_gave_them() {
        let config = |broker: &str, value: &str| ConfigEntry {
            owner: ConfigEntryOwner::Broker,
            owner_name: broker.to_owned(),
            name: "log.retention.ms".to_owned(),
            value: Some(value.to_owned()),
            secret: false,
        };
        let topic = TopicEntry {
            is_factor_default: false,
            name: String::new(),
            id: String::new(),
            replicas: vec![vec![1]],
            configs: BTreeMap::new(),
            logs: Vec::new(),
        };
        let defaults = [(RETENTION_MS, BTreeSet::from(["100".to_owned()]))].into();
        for (merges, broker, value, expected) in [
            (false, "", "-1", None),
            (true, "", "-1", Some("-1")),
            (true, "1", "-1", Some("-1")),
            (true, "1", "5", None),
            (true, "", "5", None),
        ] {
            let mut saved = ClusterContents {
                topics: vec![topic.clone()],
                configs: vec![config(broker, value)],
                ..Default::default()
            };
            pin(&mut saved, &ClusterContents::default(), &defaults, merges, 0);
            assert_eq!(saved.topics[0].configs.get(RETENTION_MS).map(String::as_str), expected);
        }
    }

    #[test]
    fn a_merge_compacts_no_topic_against_the_policy_of_the_cluster() {
        let policy = |value: &str| ConfigEntry {
            owner: ConfigEntryOwner::Broker,
            owner_name: String::new(),
            name: "log.cleanup.policy".to_owned(),
            value: Some(value.to_owned()),
            secret: false,
        };
        for (configs, expected) in [(Vec::new(), Some("compact")), (vec![policy("delete")], None)] {
            let mut former = BTreeMap::new();
            let present = ClusterContents { configs, ..Default::default() };
            add_withheld(&mut former, &[policy("compact")], &present, &BrokerDefaults::new());
            assert_eq!(former.get(POLICY).map(String::as_str), expected);
        }
    }

    #[test]
    fn a_backup_without_defaults_loses_no_record_to_the_new_ones() {
        let topic = |is_backup, oldest_timestamp_ms, bytes, policy: Option<&str>| {
            let head = RemoteRecords { end_offset: 1, is_backup, oldest_timestamp_ms, bytes, ..Default::default() };
            TopicEntry {
                is_factor_default: false,
                name: String::new(),
                id: String::new(),
                replicas: vec![vec![1]],
                configs: policy.map(|policy| (POLICY.to_owned(), policy.to_owned())).into_iter().collect(),
                logs: vec![LogEntry { head: Some(head.into()), ..Default::default() }],
            }
        };
        let topics = vec![
            topic(false, 950, 10, None),
            topic(false, 0, 500, None),
            topic(true, 950, 500, None),
            topic(true, 950, 10, Some("compact,delete")),
        ];
        let mut saved = ClusterContents { topics, ..Default::default() };
        let defaults = [(POLICY, "delete"), (RETENTION_MS, "100"), (RETENTION_BYTES, "100")];
        let defaults = defaults.map(|(name, value)| (name, BTreeSet::from([value.to_owned()]))).into();
        assert_eq!(pin(&mut saved, &ClusterContents::default(), &defaults, false, 1_000).len(), 1);
        let configs = |topic: &TopicEntry| {
            Vec::from_iter(topic.configs.iter().map(|(name, value)| format!("{name}={value}"))).join(" ")
        };
        assert_eq!(
            Vec::from_iter(saved.topics.iter().map(configs)),
            [
                "",
                "retention.bytes=-1 retention.ms=-1",
                "cleanup.policy=compact",
                "cleanup.policy=compact,delete retention.ms=-1"
            ]
        );
    }
}
