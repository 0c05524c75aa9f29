//! Applies metadata changes to this broker's partitions: opens the logs of newly assigned ones, hands the logs of
//! removed ones to the [`LogRemover`], and updates the roles and configs of the others.
//!
//! Only the metadata publisher calls `apply`, with one delta at a time. The roles of open logs change before the
//! call returns. Opening a log needs disk I/O, which runs on the blocking pool in a few batches. Each partition then
//! takes whichever role the metadata assigns to it by the time its log is open.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use odradek_broker_core::log_fate::{self, LogFate};
use odradek_broker_core::log_source::Suspicion;
use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::{BrokerEpoch, BrokerId, TopicId, TopicIdPartition, TopicPartition};
use odradek_metadata::losses::LossCopy;
use odradek_metadata::{Delta, Image, PartitionRegistration, ResourceType, Topic};
use odradek_node::World;
use tokio::sync::watch;

use super::config::ReplicaConfigs;
use super::following::Fetchers;
use super::logs::{DepartedLog, FoundLogs, LogFlusher, LogRemover, ReplicaDirectories};
use super::maintenance::moves::LogMoves;
use super::opening::LogOpener;
use super::partition::Partition;
use super::partition_map::PartitionMap;
use super::throttle::Quotas;

pub(super) struct Assignments {
    pub world: World,
    pub partition_map: Arc<PartitionMap>,
    pub configs: Arc<ReplicaConfigs>,
    pub quotas: Arc<Quotas>,
    pub found: Arc<FoundLogs>,
    pub directories: Arc<ReplicaDirectories>,
    pub flusher: Arc<LogFlusher>,
    pub fetchers: Arc<Fetchers>,
    pub opener: Arc<LogOpener>,
    pub deletion: Arc<LogRemover>,
    pub moves: Arc<LogMoves>,
    /// The last metadata image that was applied completely, or `None` before the first.
    pub applied: watch::Sender<Option<Arc<Image>>>,
}

impl Assignments {
    /// Applies one change of metadata. `image` is the state after `delta`.
    pub fn apply(&self, image: &Arc<Image>, delta: &Delta) {
        self.partition_map.set_image(image.clone());
        self.deletion.kept.record_removals(delta);

        // Take removed partitions out of service.
        let mut departed = Vec::new();
        for topic in &delta.removed_topics {
            for (partition, _) in topic.partitions() {
                departed.extend(self.remove(TopicIdPartition { topic_id: topic.id, partition }, None, delta));
            }
        }
        if !delta.is_replayed {
            departed.extend(self.remove_unknown(delta));
        }

        self.apply_topic_configs(image, delta);
        self.apply_quotas(image, delta);
        let to_open = self.apply_partitions(image, delta, &mut departed);
        if !delta.brokers.is_empty() {
            self.apply_brokers(image, &delta.brokers);
            delta.brokers.iter().for_each(|broker| self.fetchers.on_broker_changed(*broker));
        }

        // Flag logs that should exist but may be missing, so that they are not silently created empty.
        let is_first = self.applied.borrow().is_none();
        if is_first {
            // This must precede the creation of new logs, because a stray may have the directory name of one.
            departed.extend(self.classify_found_logs(image));
            self.suspect_missing(&to_open);
        } else if !delta.is_replayed {
            self.suspect_returning(&to_open);
        }
        self.suspect_restored(&to_open, &delta.before);

        self.opener.open_all(to_open);
        self.deletion.delete(departed);
        self.fetchers.on_mirrors_changed(image, delta);

        self.applied.send_replace(Some(image.clone()));
        self.opener.held.on_change();
        if is_first || !delta.kept_topics.is_empty() {
            self.deletion.kept.notify();
        }
    }

    /// Applies the partition changes in `delta`, and adds the logs of removed replicas to `departed`. Returns the new
    /// partitions, whose logs must be opened.
    fn apply_partitions(
        &self,
        image: &Arc<Image>,
        delta: &Delta,
        departed: &mut Vec<DepartedLog>,
    ) -> Vec<Arc<Partition>> {
        let mut to_open = Vec::new();
        let mut elected = 0_usize;
        let local = self.partition_map.local();

        for (topic_id, changed) in &delta.topics {
            let Some(topic) = image.topic(*topic_id) else { continue };
            let mut config = None;
            for index in &changed.partitions {
                let Some(registration) = topic.partition(*index) else { continue };
                let id = TopicIdPartition { topic_id: *topic_id, partition: *index };
                if !registration.replicas.contains(&local) {
                    departed.extend(self.remove(id, Some(registration), delta));
                    continue;
                }

                self.opener.held.set_leaderless(id, !registration.has_leader());
                if let Some(partition) = self.partition_map.get(id) {
                    let was_leader = || delta.before.partition(*topic_id, *index).is_some_and(|it| it.leader == local);
                    elected += usize::from(registration.leader == local && !was_leader());
                    let effects = partition.on_metadata(registration, self.partition_map.context(image));
                    self.fetchers.on_role_changed(&partition, effects);
                    if let Some(directory) = partition.saved_dir() {
                        self.directories.report(id, directory.id);
                    }
                } else {
                    let config = config.get_or_insert_with(|| self.configs.for_topic(&topic.name, image));
                    let name = TopicPartition::new(&*topic.name, index.0);
                    let traffic = self.partition_map.traffic.lock().register(*topic_id, &self.partition_map.counters);
                    let lists = self.partition_map.passes.clone();
                    let partition =
                        Arc::new(Partition::new(id, name, registration.clone(), config.clone(), traffic, image, lists));
                    self.partition_map.insert(partition.clone());
                    to_open.push(partition);
                }
            }
        }

        if elected > 0 {
            tracing::info!(event = "leaders.elected", partitions = elected, "this broker leads further partitions");
        }
        to_open
    }

    /// Sets the broker epoch after registration, for use in fetches and ISR changes. Nothing is fetched before that,
    /// because a leader could not distinguish the fetch from one by this broker's previous incarnation (KIP-903).
    pub fn set_broker_epoch(&self, epoch: BrokerEpoch) {
        self.partition_map.set_local_epoch(epoch);
        self.apply_brokers(&self.partition_map.image(), &BTreeSet::from([self.partition_map.local()]));
        self.fetchers.wake_all();
    }

    fn apply_brokers(&self, image: &Image, changed: &BTreeSet<BrokerId>) {
        let context = self.partition_map.context(image);
        for partition in self.partition_map.all().iter().filter(|partition| partition.has_replica_among(changed)) {
            let effects = partition.on_brokers_changed(context);
            self.flusher.carry_out(partition, effects);
        }
    }

    // ---- configs ----

    /// Applies the broker configs that throttle replication and moves between log directories.
    fn apply_quotas(&self, image: &Arc<Image>, delta: &Delta) {
        if delta.configs.iter().any(|resource| resource.kind == ResourceType::Broker) {
            self.quotas.publish(self.partition_map.local(), image, self.world.instant());
            // Wake the fetchers, so that throttled replicas continue at the new rate.
            if !active(Bug::FormerQuotaHolds) {
                self.fetchers.wake_all();
            }
        }
    }

    fn apply_topic_configs(&self, image: &Arc<Image>, delta: &Delta) {
        for resource in delta.configs.iter().filter(|resource| resource.kind == ResourceType::Topic) {
            let Some(topic) = image.topic_by_name(&resource.name) else { continue };
            let config = self.configs.for_topic(&topic.name, image);
            for (index, _) in topic.partitions() {
                let id = TopicIdPartition { topic_id: topic.id, partition: index };
                if let Some(partition) = self.partition_map.get(id) {
                    let effects = partition.set_config(config.clone(), self.partition_map.context(image));
                    // The fetch position may change too, because a follower of a durable topic reports only what it has
                    // flushed.
                    self.fetchers.on_role_changed(&partition, effects);
                }
            }
        }
    }

    /// Applies changed broker-level defaults to all partitions. `configured` is the metadata with the matching topic
    /// configs, which has not been published to the partitions yet.
    pub fn apply_topic_defaults(&self, configured: &Image) {
        let image = self.partition_map.image();
        let mut by_topic = HashMap::new();
        for partition in self.partition_map.all().iter() {
            let topic = partition.name.topic.clone();
            let config = by_topic.entry(topic).or_insert_with_key(|topic| self.configs.for_topic(topic, configured));
            let effects = partition.set_config(config.clone(), self.partition_map.context(&image));
            self.fetchers.on_role_changed(partition, effects);
        }
    }

    // ---- partitions that are no longer assigned to this broker ----

    /// Takes out of service the partitions that are missing from a newly loaded metadata snapshot.
    fn remove_unknown(&self, delta: &Delta) -> Vec<DepartedLog> {
        let all = self.partition_map.all();
        let unknown = all.iter().filter(|one| delta.after.partition(one.id.topic_id, one.id.partition).is_none());
        unknown.filter_map(|partition| self.remove(partition.id, None, delta)).collect()
    }

    /// Takes a partition out of service, and returns its log. `moved` is its registration after a reassignment, or
    /// `None` if the metadata no longer contains the partition.
    fn remove(
        &self,
        id: TopicIdPartition,
        moved: Option<&Arc<PartitionRegistration>>,
        delta: &Delta,
    ) -> Option<DepartedLog> {
        let partition = self.partition_map.take(id)?;
        self.fetchers.remove(id);
        self.opener.held.set_leaderless(id, false);

        // A leader that is reassigned away never truncates, so it must report here the acknowledged records that its
        // successor lacks. Its log is then set aside instead of deleted.
        let lost = moved.and_then(|registration| partition.lost_in_handover(registration.leader));
        let (log, was_opening, wake) = partition.close(moved, delta.is_replayed && lost.is_none());
        if let Some(mut loss) = lost {
            loss.copies.push(LossCopy { broker_id: self.partition_map.local().0, path: String::new() });
            self.partition_map.losses.add(loss);
        }

        wake.fire();
        self.moves.cancel_move(&partition);
        self.deletion.reserve_name(&partition);
        // If the log is still being opened, the opener will find the partition closed, and hand the log over for
        // removal.
        (!was_opening).then(|| self.deletion.depart(&partition, log.map(Box::new)))
    }

    /// Sets aside the logs found at startup that the first metadata does not assign to this broker: their topics are
    /// unknown, they were reassigned while the broker was down, or their directories were copied by hand.
    ///
    /// Returns the logs of topics that were deleted in the meantime, or restored under another name.
    fn classify_found_logs(&self, image: &Image) -> Vec<DepartedLog> {
        self.moves.discard_unassigned_copies();

        let local = self.partition_map.local();
        let is_ours = |name: &TopicPartition, id: Option<TopicId>| {
            let topic = image.topic_by_name(&name.topic).filter(|topic| id.is_none_or(|id| id == topic.id));
            let registration = topic.and_then(|topic| topic.partition(name.partition));
            registration.is_some_and(|found| found.replicas.contains(&local))
        };
        let was_deleted = |name: &TopicPartition, topic_id: TopicId| {
            // Only restoring a deleted topic can rename it. Any other log with a mismatched name is a copy.
            let is_original = |topic: &Arc<Topic>| topic.restored_epoch.is_some() || *topic.name == *name.topic;
            let fate = log_fate::decide(TopicIdPartition { topic_id, partition: name.partition }, local, image, false);
            fate != LogFate::SetAside && image.existing_or_kept_topic(topic_id).is_none_or(is_original)
        };
        let is_claimed = |name: &TopicPartition, id| is_ours(name, id) || id.is_some_and(|id| was_deleted(name, id));

        self.deletion.set_aside_all(self.found.take_strays(is_claimed));
        let departed = self.found.identities().into_iter().filter(|(name, id)| !is_ours(name, Some(*id)));
        departed.map(|(name, id)| self.deletion.depart_found(name, id)).collect()
    }

    /// Flags the logs of restored topics as possibly missing until they are open, because they may have been deleted to
    /// free disk space.
    fn suspect_restored(&self, partitions: &[Arc<Partition>], before: &Image) {
        for id in partitions.iter().map(|partition| partition.id) {
            let kept = before.kept_topic(id.topic_id);
            let was_replica =
                before.existing_or_kept_topic(id.topic_id).and_then(|topic| topic.partition(id.partition));
            if kept.is_some_and(|kept| kept.is_lost(self.partition_map.local(), id.partition)) {
                self.found.suspect(id, Suspicion::Reported);
            } else if was_replica.is_some_and(|found| found.replicas.contains(&self.partition_map.local())) {
                self.found.suspect_missing(id);
            }
        }
    }

    /// Flags as possibly missing the logs of partitions that a metadata snapshot assigns again after an earlier one
    /// removed them. The list of found logs is no evidence here, because it includes a log until its removal has
    /// finished.
    fn suspect_returning(&self, partitions: &[Arc<Partition>]) {
        for id in partitions.iter().map(|partition| partition.id) {
            // The order of the checks avoids a race: a log is listed as a stray before its removal finishes.
            if self.deletion.is_departing(id) || self.opener.store.dirs.longest_stray(id).is_some() {
                self.found.suspect_missing(id);
            }
        }
    }

    /// Flags as missing the logs that the first metadata assigns to this broker, but that no log directory contains.
    fn suspect_missing(&self, partitions: &[Arc<Partition>]) {
        let used = self.found.used_before_power_failure.get();
        for partition in partitions.iter().filter(|partition| !self.found.has(partition)) {
            if used.is_none_or(|used| used.contains(&partition.name)) {
                self.found.suspect_missing(partition.id);
            }
        }
    }
}
