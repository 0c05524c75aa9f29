//! Keeps a mirror's topics in line with the source: their existence, partitions, configs and leader epochs.
//!
//! Configs for replication throttles and tiered storage, and those that this cluster rejects, are not copied. A topic
//! that the source does not list is left unchanged.

use std::collections::BTreeMap;
use std::sync::Arc;

use odradek_common::api_error::ApiError;
use odradek_common::config::validate_topic_config;
use odradek_common::{LeaderEpoch, PartitionIndex, TopicId};
use odradek_metadata::mirrors::{
    FormerDeleteRetention, Mirror, MirrorId, MirrorStopKind, MirroredState, MirroredTopic,
};
use odradek_metadata::proto::{TopicRecord, record::Kind};
use odradek_metadata::{
    ConfigResource, Configs, Image, KeptTopic, PartitionRegistration, ResourceType, Topic, partition_record,
};

use super::checks::check_topic_count;
use super::findings::stop;
use super::{MirrorNote, MirrorNoteKind, refused, written_by};
use crate::decider::{Context, Decider, Decision, Draft};
use crate::tiering::LOG_CLEANUP_POLICY;
use crate::topic_name;
use crate::topics::place;

/// How far a mirrored partition's leader epoch is kept above the source's. The gap is restored when half of it is used
/// up, so leaders can follow hundreds of elections at the source without involving the controller.
const EPOCH_HEADROOM: i32 = 1_000;
/// The highest accepted leader epoch at a source. It leaves room below `i32::MAX` for promotions and elections.
const SOURCE_EPOCH_MAX: i32 = 2_000_000_000;
const PARTITIONS_MAX: i32 = 10_000;
/// An upper bound on the metadata records that one topic needs besides those of its partitions.
const RECORDS_PER_TOPIC: usize = 100;
/// Kafka's default for `delete.retention.ms`. It is assumed because a controller does not know its brokers' defaults.
const DELETE_RETENTION_MS_DEFAULT: i64 = 86_400_000;

/// A topic as the source describes it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceTopic {
    pub name: String,
    /// The topic's ID at the source, or `None` if the source is too old to have topic IDs.
    pub id: Option<TopicId>,
    pub partitions: i32,
    pub replication_factor: i16,
    /// The highest leader epoch of the topic's partitions.
    pub leader_epoch: LeaderEpoch,
    /// The topic's configs, or `None` if they could not be read. The topic is then not created, because this cluster's
    /// default retention might delete its records.
    pub configs: Option<BTreeMap<String, String>>,
}

impl Decider {
    /// Creates and updates the mirror's topics to match the source, and returns notes on what is not copied. Does
    /// nothing unless the mirror is running. Changes that do not fit into one Raft entry are left for the next call.
    ///
    /// # Errors
    /// RESOURCE_NOT_FOUND.
    pub fn follow_source_topics(
        &mut self,
        context: &mut Context<'_>,
        id: MirrorId,
        topics: &[SourceTopic],
    ) -> Decision<Result<Vec<MirrorNote>, ApiError>> {
        self.decide_on_mirror(context, id, |decider, draft, context, mirror| {
            let mut round =
                TopicRound { decider, draft, mirror, topic_count: None, last_deleted: None, notes: Vec::new() };
            for source in topics.iter().filter(|_| mirror.is_running()) {
                if let Err(error) = round.follow(context, source) {
                    round.note(MirrorNoteKind::Topic, source, error.message);
                }
            }
            round.draft.elect_by_changed_configs(&decider.settings);
            Ok(round.notes)
        })
    }
}

fn last_deleted_by_name(image: &Image) -> BTreeMap<String, Arc<KeptTopic>> {
    let mut deleted = Vec::from_iter(image.kept_topics());
    deleted.sort_by_key(|kept| kept.order());
    let mut last = BTreeMap::new();
    for kept in deleted {
        last.insert(kept.topic.name.to_string(), kept.clone());
    }
    last
}

/// The state of one pass that reconciles a mirror's topics with the source.
struct TopicRound<'a> {
    decider: &'a Decider,
    draft: &'a mut Draft,
    mirror: &'a Mirror,
    /// The number of topics in the mirror, counted lazily when the first one is created.
    topic_count: Option<usize>,
    /// The most recently deleted topic of each name, collected lazily when the first topic is created.
    last_deleted: Option<BTreeMap<String, Arc<KeptTopic>>>,
    notes: Vec<MirrorNote>,
}

impl TopicRound<'_> {
    fn follow(&mut self, context: &mut Context<'_>, source: &SourceTopic) -> Result<(), ApiError> {
        let id = self.mirror.id;
        match self.draft.image.topic_by_name(&source.name).cloned() {
            Some(topic) if topic.mirror.as_ref().is_some_and(|mirrored| mirrored.mirror_id == id) => {
                if let Some(mirrored) = written_by(&topic, id).filter(|mirrored| mirrored.stop().is_none()) {
                    self.update(context, source, &topic, mirrored)?;
                }
            }
            _ if !self.mirror.selects_topic(&source.name) => {}
            Some(_) if self.draft.image.is_schema_registry_topic(&source.name) => {
                let reason = "the registry here has created its own; to get the source's schemas, restart all brokers \
                              without odradek.registry.listener and delete this topic, or run `odradek schema import`";
                // This is not reported as a conflict, because the advice for those is to exclude the topic.
                self.note(MirrorNoteKind::Topic, source, reason);
            }
            Some(_) => {
                let reason = "another topic has this name here; delete that one, or exclude the name from the mirror";
                self.note(MirrorNoteKind::Conflict, source, reason);
            }
            None if self.mirror.entries.deleted_topics.contains(source.name.as_str()) => {
                let reason =
                    "it was deleted here; undelete it, or set the mirror's topics with its full name to copy it anew";
                self.note(MirrorNoteKind::DeletedHere, source, reason);
            }
            None => self.create(context, source)?,
        }
        Ok(())
    }

    /// Creates the local copy of a source topic. Names that collide in metrics are allowed, because the source has
    /// accepted them.
    fn create(&mut self, context: &mut Context<'_>, source: &SourceTopic) -> Result<(), ApiError> {
        topic_name::check(&source.name)?;
        if source.configs.is_none() {
            return Err(refused("The source does not show its configs. Grant DESCRIBE_CONFIGS on the topic there."));
        }

        let image = &self.draft.image;
        let count = *self.topic_count.get_or_insert_with(|| image.topics_of_mirror(self.mirror.id).count());
        check_topic_count(count + 1)?;

        let brokers = image.brokers().filter(|broker| !broker.decommissioning).count();
        let default_factor = self.decider.settings.default_replication_factor;
        let wanted =
            source.replication_factor.max(default_factor.unwrap_or_else(|| self.draft.takers().default_factor()));
        let replication_factor = wanted.min(i16::try_from(brokers).unwrap_or(i16::MAX)).max(1);
        let partitions = self.missing_partitions(context, source, 0, replication_factor)?;
        let id = source.id.filter(|id| is_unused(image, *id)).unwrap_or_else(|| self.decider.new_topic_id(context));
        self.topic_count = Some(count + 1);

        self.draft.push(Kind::Topic(TopicRecord { name: source.name.clone(), topic_id: id.0.to_vec() }));
        let mut mirrored = MirroredTopic {
            mirror_id: self.mirror.id,
            source_topic_id: source.id,
            since: context.now.wall,
            emptied_at: Some(context.now.wall),
            ..MirroredTopic::default()
        };
        self.follow_configs(source, &mut mirrored.copied_configs);
        self.push_partitions(id, 0, partitions, default_factor.is_none());
        self.draft.push(mirrored.record(id, None));

        self.note_fewer_replicas(source, replication_factor);
        self.keep_tiering(source);
        Ok(())
    }

    /// Copies the tiered storage configs from a deleted local topic of the same name, if that is still kept, so that a
    /// topic that was deleted to be mirrored afresh stays tiered. These configs are never copied from the source.
    fn keep_tiering(&mut self, source: &SourceTopic) {
        let last_deleted = self.last_deleted.get_or_insert_with(|| last_deleted_by_name(&self.draft.image));
        let Some(former) = last_deleted.get(&source.name) else { return };
        let configs = former.configs.iter().filter(|(name, _)| is_of_tiering(name));
        let configs = BTreeMap::from_iter(configs.map(|(name, value)| (name.to_string(), Some(value.to_string()))));
        if !configs.is_empty()
            && let Err(error) = self.decider.write_configs(self.draft, &ConfigResource::topic(&*source.name), configs)
        {
            let reason =
                format!("the deleted topic of this name was tiered, and the copy is not: {:.400}", error.message);
            self.note(MirrorNoteKind::Config, source, reason);
        }
    }

    fn update(
        &mut self,
        context: &mut Context<'_>,
        source: &SourceTopic,
        topic: &Topic,
        mut mirrored: MirroredTopic,
    ) -> Result<(), ApiError> {
        self.check_room(0)?;
        if let Some((old, new)) = mirrored.source_topic_id.zip(source.id).filter(|(old, new)| old != new) {
            let detail = format!("the source has created the topic again: its id was {old}, and is {new}");
            mirrored.state = MirroredState::Stopped(stop(MirrorStopKind::TopicRecreated, &detail, context.now.wall));
            self.draft.update_mirrored(topic, &mirrored, None);
            return Ok(());
        }

        let epoch = epoch_above(source.leader_epoch)?;
        // A source without topic IDs gains them when it is upgraded.
        mirrored.source_topic_id = mirrored.source_topic_id.or(source.id);
        let former_ms = self.delete_retention_ms(source);
        self.follow_configs(source, &mut mirrored.copied_configs);
        if former_ms < self.delete_retention_ms(source) {
            mirrored.former_retention =
                Some(FormerDeleteRetention::after_raise(mirrored.former_retention, former_ms, context.now.wall));
        }
        mirrored.is_compacted_alone |= self.is_compacted_alone(source);
        self.draft.update_mirrored(topic, &mirrored, Some(epoch));

        let replicas = topic.partition(PartitionIndex(0)).map_or(1, |first| first.target_replicas().len() as i16);
        self.note_fewer_replicas(source, replicas);
        if source.partitions > topic.partition_count() {
            let partitions = self.missing_partitions(context, source, topic.partition_count(), replicas)?;
            let is_factor_default = self.draft.image.has_default_factor(topic);
            self.push_partitions(topic.id, topic.partition_count(), partitions, is_factor_default);
        }
        Ok(())
    }

    fn delete_retention_ms(&self, source: &SourceTopic) -> i64 {
        let own = self.draft.image.topic_config(&source.name, "delete.retention.ms");
        own.and_then(|text| text.parse().ok()).unwrap_or(DELETE_RETENTION_MS_DEFAULT)
    }

    fn is_compacted_alone(&self, source: &SourceTopic) -> bool {
        let Some(configs) = &source.configs else { return false };
        is_compacted(&self.draft.image, &source.name) && !compacts(configs.get("cleanup.policy").map(String::as_str))
    }

    fn missing_partitions(
        &self,
        context: &mut Context<'_>,
        source: &SourceTopic,
        existing: i32,
        replication_factor: i16,
    ) -> Result<Vec<PartitionRegistration>, ApiError> {
        if !(1..=PARTITIONS_MAX).contains(&source.partitions) {
            let found = source.partitions;
            return Err(refused(format!("It has {found} partitions, and a mirrored topic has 1 to {PARTITIONS_MAX}.")));
        }
        let count = source.partitions - existing;
        self.check_room(count as usize)?;
        let leader_epoch = epoch_above(source.leader_epoch)?;
        let placed = place(self.draft, count, replication_factor, context)?;
        Ok(placed.into_iter().map(|partition| PartitionRegistration { leader_epoch, ..partition }).collect())
    }

    fn push_partitions(
        &mut self,
        id: TopicId,
        first: i32,
        partitions: Vec<PartitionRegistration>,
        is_factor_default: bool,
    ) {
        for (index, partition) in (first..).zip(partitions) {
            let partition = PartitionRegistration { is_factor_default: is_factor_default.then_some(true), ..partition };
            self.draft.push(Kind::Partition(partition_record(id, PartitionIndex(index), &partition)));
        }
    }

    fn check_room(&self, partitions: usize) -> Result<(), ApiError> {
        if !self.draft.has_room_for(RECORDS_PER_TOPIC + partitions) {
            return Err(refused("It follows after the topics before it."));
        }
        Ok(())
    }

    fn follow_configs(&mut self, source: &SourceTopic, copied: &mut Configs) {
        let Some(configs) = &source.configs else { return };
        let resource = ConfigResource::topic(&*source.name);
        for reason in self.decider.follow_configs(self.draft, &resource, configs, copied, config_obstacle) {
            self.note(MirrorNoteKind::Config, source, reason);
        }
    }

    fn note_fewer_replicas(&mut self, source: &SourceTopic, here: i16) {
        if here < source.replication_factor {
            let reason =
                format!("the replication factor is {here} here, and {} at the source", source.replication_factor);
            self.note(MirrorNoteKind::Config, source, reason);
        }
    }

    fn note(&mut self, kind: MirrorNoteKind, source: &SourceTopic, reason: impl Into<String>) {
        self.notes.push(kind.note(&source.name, reason));
    }
}

fn compacts(policy: Option<&str>) -> bool {
    policy.is_some_and(|policy| policy.contains("compact"))
}

/// Returns true if the topic is compacted according to its own config or, if it has none, to any broker's dynamic
/// default.
fn is_compacted(image: &Image, topic: &str) -> bool {
    match image.topic_config(topic, "cleanup.policy") {
        None => image.brokers().any(|broker| compacts(image.broker_config(broker.id, LOG_CLEANUP_POLICY))),
        own => compacts(own),
    }
}

impl Draft {
    /// Sets `is_compacted_alone` on mirrored topics that an operator's config change makes compacted only in this
    /// cluster. It is done here because no reconciliation with the source would notice the change while the mirror is
    /// paused.
    pub(crate) fn note_own_compaction(&mut self, changed: &ConfigResource) {
        let topics = match changed.kind {
            ResourceType::Topic => Vec::from_iter(self.image.topic_by_name(&changed.name).cloned()),
            ResourceType::Broker => {
                self.image.topics_by_name().filter(|topic| topic.mirrored().is_some()).cloned().collect()
            }
            _ => return,
        };
        for topic in topics {
            let Some(mirrored) = topic.mirrored() else { continue };
            let copied = mirrored.copied_configs.get("cleanup.policy").map(|policy| &**policy);
            if is_compacted(&self.image, &topic.name) && !compacts(copied) {
                let marked = MirroredTopic { is_compacted_alone: true, ..MirroredTopic::clone(mirrored) };
                self.update_mirrored(&topic, &marked, None);
            }
        }
    }

    /// Writes a topic's mirroring state if it has changed. Also raises the leader epochs to `epoch` if one of them is
    /// more than half of `EPOCH_HEADROOM` below it.
    pub(super) fn update_mirrored(&mut self, topic: &Topic, mirrored: &MirroredTopic, epoch: Option<LeaderEpoch>) {
        let lowest = topic.partitions().map(|(_, partition)| partition.leader_epoch.0).min().unwrap_or(0);
        let raised = epoch.filter(|epoch| lowest < epoch.0 - EPOCH_HEADROOM / 2);
        if raised.is_some() || topic.mirror.as_deref() != Some(mirrored) {
            self.push(mirrored.record(topic.id, raised));
        }
    }
}

/// Returns the local leader epoch for a partition whose epoch at the source is `source`.
pub(super) fn epoch_above(source: LeaderEpoch) -> Result<LeaderEpoch, ApiError> {
    if source.0 > SOURCE_EPOCH_MAX {
        return Err(refused(format!("The source's leader epoch {source} is above the limit of {SOURCE_EPOCH_MAX}.")));
    }
    Ok(LeaderEpoch(source.0.max(0) + EPOCH_HEADROOM))
}

/// Returns the configs of an existing local topic that will follow the source once a mirror adopts the topic.
pub(super) fn followed_configs(image: &Image, topic: &Topic) -> Configs {
    let configs = image.resource_configs(&ConfigResource::topic(topic.name.clone())).cloned().unwrap_or_default();
    Arc::unwrap_or_clone(configs).into_iter().filter(|(name, _)| !is_of_cluster(name)).collect()
}

/// Returns why a topic config cannot take the source's value, or `None` if it can.
fn config_obstacle(name: &str, wanted: Option<&str>) -> Option<String> {
    if is_of_cluster(name) {
        return Some("it depends on the brokers or the object store of its cluster".to_owned());
    }
    validate_topic_config(name, wanted?).err().map(|problem| problem.to_string())
}

/// Whether a config names brokers, or is about tiered storage.
fn is_of_cluster(name: &str) -> bool {
    name.ends_with(".throttled.replicas") || is_of_tiering(name)
}

fn is_of_tiering(name: &str) -> bool {
    name.starts_with("remote.") || name.starts_with("local.retention.")
}

/// Returns true if the topic ID is not reserved, and the metadata knows of no topic that has or had it. A deleted
/// topic's ID must not be reused, because a broker that was down would mistake its old logs for the new topic's.
fn is_unused(image: &Image, id: TopicId) -> bool {
    let was_used =
        image.existing_or_kept_topic(id).is_some() || image.is_removed_topic(id) || image.has_remote_purge(id);
    !was_used && ![TopicId::ZERO, TopicId::ONE].contains(&id)
}
