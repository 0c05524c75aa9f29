//! Compares a backup with its target, and finds the items that the target lacks. No I/O.
//!
//! A restore leaves no marker in the cluster. Instead, the cluster counts as empty if all its topics and offsets match
//! the backup and it has received no records, so an interrupted restore can be resumed from any machine.

use std::collections::{BTreeMap, BTreeSet};

use odradek_client::admin::PAGE;
use odradek_client::backup::BackupPart;
use odradek_client::backup::contents::{
    AclEntry, ClusterContents, ConfigEntry, ConfigEntryOwner, OffsetEntry, OffsetsEntry, TopicEntry, UserEntry,
    enables_tiering,
};
use odradek_client::error::{ClientError, ErrorKind};
use odradek_client::text::{counted, ids, quote, some_of};
use odradek_common::config::is_security_config;
use odradek_common::security::AclPermission;
use odradek_metadata::acls::matches_no_client;
use odradek_metadata::schema_registry::{SCHEMA_REGISTRY_GENERATION, parse_generation};
use odradek_proto::admin::{BrokerDescription, ExportedTopic, ReplicaAssignment};

use super::{RestoreOptions, defaults};
use crate::cluster::unserved::StrayHolders;

/// The approximate limit on the size of the topic configs in one call. A request holds at most 16 MiB.
const CONFIG_BYTES_MAX: usize = 1 << 20;

#[derive(Default)]
pub struct RestorePlan {
    /// The items to write. A topic that already exists is listed if it lacks partitions, and with only those.
    pub missing: ClusterContents,
    /// The topics to create, as one batch per call, in the order of the calls.
    pub batches: Vec<Vec<TopicPiece>>,
    /// The topics that adopt stray logs from the brokers, by topic ID, each with the last leader epoch in those logs.
    pub stray_epochs: BTreeMap<String, i32>,
    /// The groups that were to be rewound, but have committed other offsets since they were restored.
    pub moved_groups: BTreeSet<String>,
    pub notes: Vec<String>,
}

/// Up to [`PAGE`] partitions of a topic.
pub struct TopicPiece {
    pub topic: ExportedTopic,
    /// True if this piece extends an earlier piece of the topic. A dry run cannot validate it, because the earlier
    /// piece must exist.
    pub continues: bool,
}

/// Describes the first topics or offsets in the cluster that do not match the backup. Returns `None` if the cluster is
/// empty or its topics and offsets are a subset of the backup's.
pub fn foreign_item(saved: &ClusterContents, present: &ClusterContents) -> Option<String> {
    let topics: BTreeMap<_, _> = saved.topics.iter().map(|topic| (&topic.id, topic)).collect();
    let is_foreign = |topic: &&TopicEntry| {
        !topics.get(&topic.id).is_some_and(|saved| {
            (&saved.name, &saved.configs) == (&topic.name, &topic.configs)
                && saved.replicas.len() >= topic.replicas.len()
        })
    };
    let foreign: Vec<_> = present.topics.iter().filter(is_foreign).map(|topic| &topic.name).collect();
    if !foreign.is_empty() {
        return Some(format!(
            "the file has different or no entries for {} ({})",
            counted(foreign.len(), "topic"),
            some_of(foreign)
        ));
    }

    let offsets = offsets_by_partition(saved);
    let is_restored =
        |key, offset| offsets.get(key).is_some_and(|saved| saved.offset == offset || saved.safe_offset == Some(offset));
    let present = offsets_by_partition(present);
    let (key, _) = present.iter().find(|(key, one)| !is_restored(*key, one.offset))?;
    Some(format!("group {} has offsets that the file lacks", key.0))
}

pub fn offsets_by_partition(contents: &ClusterContents) -> BTreeMap<(&str, &str, i32), &OffsetEntry> {
    let offsets = contents.offsets.iter().flat_map(|entry| {
        entry.partitions.iter().map(|one| ((entry.group.as_str(), entry.topic_id.as_str(), one.partition), one))
    });
    offsets.collect()
}

/// Returns the broker and the listener that a TLS or SASL config belongs to, or `None` for any other config.
fn secured_listener(config: &ConfigEntry) -> Option<(&str, &str)> {
    let (listener, _) = config.name.strip_prefix("listener.name.")?.split_once('.')?;
    is_security_config(&config.name).then_some((config.owner_name.as_str(), listener))
}

impl RestorePlan {
    pub fn new(
        options: &RestoreOptions,
        saved: &ClusterContents,
        present: &ClusterContents,
        brokers: &[BrokerDescription],
        strays: &BTreeMap<String, StrayHolders>,
    ) -> Result<Self, ClientError> {
        let mut plan = Self::default();
        plan.add_topics(options, saved, present, brokers, strays)?;
        plan.add_configs(options, saved, present, brokers);
        plan.add_users(saved, present);
        check_group_types(saved, present)?;
        plan.add_offsets(options, saved, present);

        let acls: BTreeSet<_> = present.acls.iter().collect();
        plan.missing.acls = saved.acls.iter().filter(|acl| !acls.contains(acl)).cloned().collect();
        let denies_nothing = |acl: &mut AclEntry| {
            acl.binding().is_some_and(|acl| acl.permission == AclPermission::Deny && matches_no_client(&acl.host))
        };
        plan.notes.extend(plan.missing.acls.extract_if(.., denies_nothing).map(|acl| {
            format!("A denial for {} is left out, because its host {:?} matches no client.", acl.principal, acl.host)
        }));
        let quotas: BTreeMap<_, _> = present.quotas.iter().map(|one| ((&one.entity, &one.key), &one.value)).collect();
        let quotas =
            saved.quotas.iter().filter(|one| is_due(options, quotas.get(&(&one.entity, &one.key)), &&one.value));
        plan.missing.quotas = quotas.cloned().collect();
        Ok(plan)
    }

    fn add_topics(
        &mut self,
        options: &RestoreOptions,
        saved: &ClusterContents,
        present: &ClusterContents,
        brokers: &[BrokerDescription],
        strays: &BTreeMap<String, StrayHolders>,
    ) -> Result<(), ClientError> {
        let usable: BTreeSet<i32> =
            brokers.iter().filter(|one| !one.decommissioning).map(|one| one.broker_id).collect();
        let by_name: BTreeMap<_, _> = present.topics.iter().map(|topic| (&topic.name, topic)).collect();
        let keeps_placement = !saved.header.without.contains(&BackupPart::Placement);

        let mut pieces = Vec::new();
        let mut absent = BTreeSet::new();
        let mut placed = 0;
        let mut reduced = Vec::new();
        for topic in &saved.topics {
            let existing = match by_name.get(&topic.name) {
                Some(other) if other.id != topic.id => {
                    let message =
                        format!("topic {} exists with another id; delete it, or remove it from the file", topic.name);
                    return Err(ClientError::new(ErrorKind::Exists, message));
                }
                Some(same) if same.replicas.len() >= topic.replicas.len() => continue,
                same => same.map_or(0, |same| same.replicas.len()),
            };

            if let Some(holders) = strays.get(&topic.id) {
                let adopted = on_holders(topic, holders, |id| keeps_placement && usable.contains(id));
                pieces.extend(pieces_of(&adopted, existing, None));
                self.stray_epochs.insert(topic.id.clone(), holders.last_epoch);
                self.missing.topics.push(TopicEntry { replicas: adopted.replicas[existing..].to_vec(), ..adopted });
                continue;
            }

            let lacking: Vec<i32> =
                topic.replicas.iter().flatten().copied().filter(|id| !usable.contains(id)).collect();
            let factor = (!keeps_placement || !lacking.is_empty())
                .then(|| topic.replicas.iter().map(Vec::len).max().unwrap_or(1));
            // A topic whose replication factor nobody chose regains its replicas as brokers join.
            if !topic.is_factor_default && factor.is_some_and(|factor| factor > usable.len()) {
                reduced.push(&topic.name);
            }
            placed += usize::from(factor.is_some());
            absent.extend(lacking);
            pieces.extend(pieces_of(topic, existing, factor.map(|factor| factor.min(usable.len()))));
            self.missing.topics.push(TopicEntry { replicas: topic.replicas[existing..].to_vec(), ..topic.clone() });
        }

        if usable.is_empty() {
            return Err(ClientError::failed("the cluster has no broker; start the brokers before the restore"));
        }
        // A broker that has missed the deletion of a topic would mistake its old log for that of the restored topic.
        if let Some(BrokerDescription { broker_id: id, .. }) =
            brokers.iter().find(|one| one.fenced && !pieces.is_empty())
        {
            return Err(ClientError::failed(format!(
                "broker {id} is not serving; start it, or `odradek broker unregister {id}`"
            )));
        }

        let topics = counted(reduced.len(), "topic");
        let brokers = counted(usable.len(), "broker");
        if !reduced.is_empty() && !options.reduce_replicas {
            return Err(ClientError::failed(format!(
                "the cluster has {brokers}, too few for the replicas of {topics} ({}); start more brokers, or add --reduce-replicas",
                some_of(reduced)
            )));
        }

        if placed > 0 && keeps_placement {
            let placed = counted(placed, "topic");
            let absent = ids(&Vec::from_iter(absent));
            self.notes.push(format!(
                "The cluster lacks broker {absent}, so the controller places the replicas of {placed} again."
            ));
        }
        if !reduced.is_empty() {
            self.notes.push(format!("The replicas of {topics} are reduced to {}.", usable.len()));
        }
        if !self.stray_epochs.is_empty() {
            let adopted = counted(self.stray_epochs.len(), "topic");
            self.notes
                .push(format!("Brokers have set logs of {adopted} aside, and take them back with their records."));
        }
        if options.source.is_none() {
            self.notes.extend(tiering_note(&self.missing.topics));
        }

        self.batches = batches(pieces);
        Ok(())
    }

    fn add_configs(
        &mut self,
        options: &RestoreOptions,
        saved: &ClusterContents,
        present: &ClusterContents,
        brokers: &[BrokerDescription],
    ) {
        let key = |config: &ConfigEntry| (config.owner, config.owner_name.clone(), config.name.clone());
        let values: BTreeMap<_, _> = present.configs.iter().map(|config| (key(config), &config.value)).collect();

        // A keystore without its password, or a SASL mechanism without its JAAS config, would break the listener.
        let omitted = saved.configs.iter().filter(|config| config.value.is_none());
        let incomplete = BTreeSet::from_iter(omitted.filter_map(secured_listener));

        let mut ownerless = BTreeSet::new();
        let mut unknown = Vec::new();
        let mut destroying = Vec::new();
        for config in saved.configs.iter().filter(|config| is_due(options, values.get(&key(config)), &&config.value)) {
            let is_of_one_broker = config.owner == ConfigEntryOwner::Broker && !config.owner_name.is_empty();
            let number = |value: &Option<String>| parse_generation(value.as_deref()?);
            let held = || values.get(&key(config)).and_then(|value| number(value));
            if config.name == SCHEMA_REGISTRY_GENERATION && held() > number(&config.value) {
                self.notes.push(format!("{SCHEMA_REGISTRY_GENERATION} keeps the cluster's value, which is higher."));
            } else if is_of_one_broker && brokers.iter().all(|broker| broker.broker_id.to_string() != config.owner_name)
            {
                ownerless.insert(&config.owner_name);
            } else if config.value.is_none() || secured_listener(config).is_some_and(|one| incomplete.contains(&one)) {
                unknown.push(format!("{} of {}", config.name, config.owner_text()));
            } else if options.merge && config.owner == ConfigEntryOwner::Broker && defaults::may_destroy(&config.name) {
                destroying.push(format!(
                    "{}={} of {}",
                    config.name,
                    config.value.as_deref().unwrap_or_default(),
                    config.owner_text()
                ));
            } else {
                self.missing.configs.push(config.clone());
            }
        }

        if !destroying.is_empty() {
            self.notes.push(format!(
                "These configs are left out, because they could delete records of the cluster's own topics: {}. `odradek config set` \
                 shows their effect, and sets them.",
                destroying.join(", ")
            ));
        }
        if !ownerless.is_empty() {
            self.notes.push(format!(
                "The configs of broker {} are left out, because the cluster lacks it.",
                some_of(ownerless)
            ));
        }
        if !unknown.is_empty() {
            self.notes.push(format!(
                "The backup lacks the values of secret configs, so they are left out, with the other security configs of \
                 their listeners: {}. `odradek config set` sets them.",
                unknown.join(", ")
            ));
        }
    }

    /// Plans the missing SCRAM credentials. An existing credential is never replaced, because the operator and the
    /// nodes of the new cluster may authenticate with it.
    fn add_users(&mut self, saved: &ClusterContents, present: &ClusterContents) {
        let existing: BTreeMap<_, _> = present.users.iter().map(|user| ((&user.name, &user.mechanism), user)).collect();

        // A credential that is not in the backup was set in the new cluster. Its user gets no other credentials
        // restored, or an old password would work too.
        let in_file: BTreeMap<_, _> =
            saved.users.iter().map(|user| ((&user.name, &user.mechanism), &user.keys)).collect();
        let differs = |(key, user): &(&(&String, &String), &&UserEntry)| in_file.get(*key) != Some(&&user.keys);
        let own: BTreeSet<&String> = existing.iter().filter(differs).map(|(key, _)| key.0).collect();

        let names: BTreeSet<&String> = present.users.iter().map(|user| &user.name).collect();
        let mut kept = BTreeSet::new();
        let mut keyless = BTreeSet::new();
        for user in &saved.users {
            if own.contains(&user.name) {
                kept.insert(&user.name);
            } else if existing.contains_key(&(&user.name, &user.mechanism)) {
                continue;
            } else if user.keys.is_some() {
                self.missing.users.push(user.clone());
            } else if !names.contains(&user.name) {
                keyless.insert(quote(&user.name));
            }
        }

        if !kept.is_empty() {
            self.notes.push(format!("Users that exist keep their present passwords: {}.", some_of(kept)));
        }
        if !keyless.is_empty() {
            self.notes.push(format!(
                "The backup has no passwords, so these users cannot log in yet: {}. `odradek user create NAME` adds one \
                 again, and `odradek cluster restore FILE --merge` adds all from a file of `odradek cluster backup`.",
                Vec::from_iter(keyless).join(", ")
            ));
        }
    }

    fn add_offsets(&mut self, options: &RestoreOptions, saved: &ClusterContents, present: &ClusterContents) {
        let existing = offsets_by_partition(present);
        for entry in &saved.offsets {
            let rewinds = options.rewinds(&entry.group);
            let partitions = entry.partitions.iter().filter_map(|one| {
                let wanted = if rewinds { one.safe() } else { one.clone() };
                let Some(present) = existing.get(&(&entry.group, &entry.topic_id, one.partition)) else {
                    return Some(wanted);
                };
                if !rewinds || one.safe_offset.is_none() {
                    return None;
                }

                // Do not rewind a group that has committed other offsets since an earlier run of this restore.
                if present.is_ahead_of(one) || ![wanted.offset, one.offset].contains(&present.offset) {
                    self.moved_groups.insert(entry.group.clone());
                    return None;
                }
                present.is_ahead_of(&wanted).then_some(wanted)
            });
            let partitions = Vec::from_iter(partitions);
            if !partitions.is_empty() {
                self.missing.offsets.push(OffsetsEntry { partitions, ..entry.clone() });
            }
        }

        let has_finished = |entry: &&OffsetsEntry| entry.partitions.iter().any(|one| !one.finished.is_empty());
        let finishing = BTreeSet::from_iter(self.missing.offsets.iter().filter(has_finished).map(|entry| &entry.group));
        if !finishing.is_empty() && options.source.is_none() {
            self.notes.push(format!(
                "A share group keeps its finished records only as far as the logs reach now: {}. It receives those again that are \
                 copied later.",
                some_of(finishing)
            ));
        }

        let is_adopted = |entry: &OffsetsEntry| self.stray_epochs.contains_key(&entry.topic_id);
        if options.dry_run && !options.keep_offsets && self.missing.offsets.iter().any(is_adopted) {
            self.notes
                .push("An offset beyond the end of a log that is taken back will be lowered to that end.".to_owned());
        }
    }
}

/// Fails if a group of the backup has offsets of another type in the cluster, because a share group and a consumer
/// group cannot have the same name.
fn check_group_types(saved: &ClusterContents, present: &ClusterContents) -> Result<(), ClientError> {
    let types: BTreeMap<_, _> = present.offsets.iter().map(|entry| (&entry.group, entry.is_share)).collect();
    let other = saved.offsets.iter().find(|entry| types.get(&entry.group) == Some(&!entry.is_share));
    other.map_or(Ok(()), |OffsetsEntry { group, .. }| {
        let message = format!("group {group} exists with another type; delete it, or remove it from the file");
        Err(ClientError::new(ErrorKind::Exists, message))
    })
}

/// Returns a note if any of `topics` is tiered. A backup file has no metadata about remote segments, so a topic
/// restored from it does not find its tiered records.
fn tiering_note(topics: &[TopicEntry]) -> Option<String> {
    let tiered = Vec::from_iter(topics.iter().filter(|topic| enables_tiering(&topic.configs)).map(|topic| &topic.name));
    let count = counted(tiered.len(), "tiered topic");
    (!tiered.is_empty()).then(|| {
        format!(
            "A file has no tiered records. The restore leaves out those of {count}: {}. --from-bucket restores them.",
            some_of(tiered)
        )
    })
}

/// Returns true if a saved config or quota should be written. A missing value always is, and a different value is
/// overwritten unless this is a merge.
fn is_due<T: PartialEq>(options: &RestoreOptions, present: Option<&T>, saved: &T) -> bool {
    present.is_none_or(|present| present != saved && !options.merge)
}

/// Returns `topic` with its replicas assigned to the brokers that hold its stray logs, filled up from those brokers in
/// the backup that `fits` accepts.
fn on_holders(topic: &TopicEntry, holders: &StrayHolders, fits: impl Fn(&i32) -> bool) -> TopicEntry {
    let replicas = topic.replicas.iter().enumerate();
    let replicas =
        replicas.map(|(index, saved)| holders.replicas(index, &Vec::from_iter(saved.iter().copied().filter(&fits))));
    let mut adopted = TopicEntry { replicas: replicas.collect(), ..topic.clone() };
    // The stray logs of a compacted topic are newer than its backup in the object store, so that backup is not used.
    adopted.logs.iter_mut().for_each(|log| drop(log.head.take_if(|head| head.is_backup)));
    adopted
}

/// Splits the partitions from index `existing` on into pieces. With a replication `factor`, the controller assigns the
/// replicas. Otherwise the assignment in `topic` is used.
fn pieces_of(topic: &TopicEntry, existing: usize, factor: Option<usize>) -> impl Iterator<Item = TopicPiece> {
    // A partition's remote metadata (head) takes a second metadata record, so only half as many partitions fit.
    let size = if topic.logs.is_empty() { PAGE } else { PAGE / 2 };
    let last_leader_epoch = topic.logs.iter().map(|log| log.leader_epoch).max().unwrap_or(0);
    (existing..topic.replicas.len()).step_by(size).map(move |first| {
        let end = topic.replicas.len().min(first + size);
        let heads = (first..end).filter_map(|index| Some((index as i32, topic.logs.get(index)?.head.clone()?.into())));
        let assignments = (first..end).filter(|_| factor.is_none());
        let assignments = assignments
            .map(|index| ReplicaAssignment { partition: Some(index as i32), brokers: topic.replicas[index].clone() });
        let topic = ExportedTopic {
            name: topic.name.clone(),
            topic_id: topic.id.clone(),
            partitions: end as i32,
            replication_factor: factor.unwrap_or(0) as i32,
            is_factor_default: topic.is_factor_default,
            assignments: assignments.collect(),
            configs: topic.configs.clone(),
            remote: heads.collect(),
            last_leader_epoch,
        };
        TopicPiece { topic, continues: first > existing }
    })
}

/// Groups the pieces into batches of about [`PAGE`] metadata records, or [`CONFIG_BYTES_MAX`] of configs.
fn batches(pieces: Vec<TopicPiece>) -> Vec<Vec<TopicPiece>> {
    let mut batches = Vec::<Vec<TopicPiece>>::new();
    let mut records = 0;
    let mut bytes = 0;
    for piece in pieces {
        let ExportedTopic { partitions, configs, remote, .. } = &piece.topic;
        let full = records >= PAGE || bytes >= CONFIG_BYTES_MAX;
        (records, bytes) = if full { (0, 0) } else { (records, bytes) };
        records += 1 + configs.len() + remote.len() + PAGE.min(*partitions as usize);
        bytes += configs.values().map(String::len).sum::<usize>();
        match batches.last_mut() {
            Some(batch) if !full => batch.push(piece),
            _ => batches.push(vec![piece]),
        }
    }
    batches
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_merge_gives_the_brokers_no_config_that_deletes_records() {
        let names = ["log.retention.ms", "log.cleanup.policy", "odradek.topic.undelete.ms", "log.segment.bytes"];
        let configs = names.map(|name| ConfigEntry {
            owner: ConfigEntryOwner::Broker,
            owner_name: String::new(),
            name: name.to_owned(),
            value: Some("1".to_owned()),
            secret: false,
        });
        let saved = ClusterContents { configs: configs.into(), ..Default::default() };
        let brokers = [BrokerDescription { broker_id: 1, ..Default::default() }];
        for (merge, restored, notes) in [(false, &names[..], 0), (true, &names[3..], 1)] {
            let options = RestoreOptions { merge, ..Default::default() };
            let plan = RestorePlan::new(&options, &saved, &ClusterContents::default(), &brokers, &BTreeMap::new())
                .expect("a plan");
            assert_eq!(Vec::from_iter(plan.missing.configs.iter().map(|config| config.name.as_str())), restored);
            assert_eq!(plan.notes.len(), notes);
        }
    }

    #[test]
    fn a_listener_whose_secret_is_missing_gets_none_of_its_security_configs() {
        let names = [
            "listener.name.a.ssl.keystore.password",
            "listener.name.a.ssl.keystore.location",
            "listener.name.a.max.connections",
            "listener.name.b.ssl.keystore.location",
        ];
        let configs = names.map(|name| ConfigEntry {
            owner: ConfigEntryOwner::Broker,
            owner_name: "1".to_owned(),
            name: name.to_owned(),
            value: (name != names[0]).then(|| "1".to_owned()),
            secret: name == names[0],
        });
        let saved = ClusterContents { configs: configs.into(), ..Default::default() };
        let brokers = [BrokerDescription { broker_id: 1, ..Default::default() }];
        let options = RestoreOptions::default();
        let plan = RestorePlan::new(&options, &saved, &ClusterContents::default(), &brokers, &BTreeMap::new())
            .expect("a plan");
        assert_eq!(Vec::from_iter(plan.missing.configs.iter().map(|config| config.name.as_str())), &names[2..]);
        assert_eq!(plan.notes.len(), 1);
    }

    #[test]
    fn every_user_that_still_lacks_a_password_is_named() {
        let user =
            |name: String| UserEntry { name, mechanism: "SCRAM-SHA-512".to_owned(), iterations: 4096, keys: None };
        let users = (0..20).map(|number| user(format!("user-{number}"))).collect();
        let saved = ClusterContents { users, ..Default::default() };
        let present = ClusterContents { users: vec![user("user-0".to_owned())], ..Default::default() };
        let mut plan = RestorePlan::default();
        plan.add_users(&saved, &present);

        let notes = plan.notes.concat();
        let named = Vec::from_iter((0..20).filter(|number| notes.contains(&format!("user-{number}"))));
        assert_eq!(named, Vec::from_iter(1..20), "{notes}");
        assert!(plan.missing.users.is_empty());
    }

    #[test]
    fn the_higher_generation_of_the_registry_stays() {
        let contents = |value: &str| {
            let generation = ConfigEntry {
                owner: ConfigEntryOwner::Broker,
                owner_name: String::new(),
                name: SCHEMA_REGISTRY_GENERATION.to_owned(),
                value: Some(value.to_owned()),
                secret: false,
            };
            ClusterContents { configs: vec![generation], ..Default::default() }
        };
        let brokers = [BrokerDescription { broker_id: 1, ..Default::default() }];
        for (saved, present, written) in [("9", "10", 0), ("10", "9", 1)] {
            let options = RestoreOptions::default();
            let plan = RestorePlan::new(&options, &contents(saved), &contents(present), &brokers, &BTreeMap::new())
                .expect("a plan");
            assert_eq!((plan.missing.configs.len(), plan.notes.len()), (written, 1 - written));
        }
    }

    #[test]
    fn the_preview_names_the_topics_whose_tiered_records_are_left_out() {
        let topic = |name: &str, enable: &str| TopicEntry {
            is_factor_default: false,
            name: name.to_owned(),
            id: name.to_owned(),
            replicas: vec![vec![1]],
            configs: [("remote.storage.enable".to_owned(), enable.to_owned())].into(),
            logs: Vec::new(),
        };
        let notes = |topics| {
            let options = RestoreOptions { dry_run: true, ..Default::default() };
            let saved = ClusterContents { topics, ..Default::default() };
            let brokers = [BrokerDescription { broker_id: 1, ..Default::default() }];
            RestorePlan::new(&options, &saved, &ClusterContents::default(), &brokers, &BTreeMap::new())
                .expect("a plan")
                .notes
        };
        assert_eq!(notes(vec![topic("local", "false")]), [""; 0]);
        assert_eq!(
            notes(vec![topic("local", "false"), topic("years", "true")]),
            [
                "A file has no tiered records. The restore leaves out those of 1 tiered topic: years. --from-bucket restores them."
            ]
        );
    }
}
