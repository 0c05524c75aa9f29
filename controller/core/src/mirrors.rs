//! Creation, modification and deletion of mirrors, which replicate topics from a source cluster.
//!
//! `topics`, `configs` and `access` bring this cluster in line with the source, `findings` persists what
//! partition leaders report, `readiness` checks whether a promotion can proceed, and `promotion` ends the mirroring of
//! topics. Each decision identifies its mirror by ID and checks the mirror's state again, because that may have changed
//! while the caller was reading from the source. The admin API checks permissions.
//!
//! **Invariants:** the leader epoch of a mirrored partition is above every epoch that its source is known to have. No
//! decision here deletes a topic.

mod access;
mod checks;
mod configs;
mod findings;
mod promotion;
pub mod readiness;
mod topics;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use odradek_common::api_error::ApiError;
use odradek_common::config::HostPort;
use odradek_common::remote::RemoteHeadKind;
use odradek_common::time::Timestamp;
use odradek_common::{ErrorCode, LeaderEpoch, PartitionIndex, TopicId, TopicIdPartition, Uuid};
use odradek_metadata::mirrors::{
    Mirror, MirrorEntry, MirrorId, MirrorStopKind, MirroredState, MirroredTopic, NamePatterns, PackedSettings,
    PermittedTruncation, producer_id_floor_record,
};
use odradek_metadata::proto::{RemoveMirrorRecord, record::Kind};
use odradek_metadata::{Image, Topic};

pub use self::access::SourceAccess;
pub use self::checks::check_mirror;
pub(crate) use self::checks::check_not_mirrored;
pub use self::configs::SourceGroupConfigs;
pub use self::findings::{MirrorFinding, MirrorFindingKind, UNPROTECTED};
pub use self::promotion::{MirrorPromotion, PROMOTION_EPOCH_GAP};
pub use self::topics::SourceTopic;
use crate::decider::{Context, Decider, Decision, Draft};

/// The range of the random distance by which creating a mirror advances this cluster's producer IDs. Randomness keeps
/// clusters that mirror each other, or the same source, from arriving at the same IDs.
const PRODUCER_ID_JUMPS: Range<u64> = 1 << 40..1 << 48;

/// An existing local topic that a new mirror adopts and continues, because the source has the same topic.
#[derive(Clone, Debug)]
pub struct TopicTakeOver {
    pub topic_id: TopicId,
    /// The highest leader epoch of the topic at the source.
    pub source_epoch: LeaderEpoch,
    pub truncations: Vec<(PartitionIndex, PermittedTruncation)>,
}

/// An operator's changes to a mirror. A field that is `None` stays as it is.
#[derive(Clone, Debug, Default)]
pub struct MirrorChange {
    /// `Some(false)` also resumes a mirror or topics that an error has stopped. A topic that was stopped because of
    /// compaction also needs a truncation.
    pub is_paused: Option<bool>,
    pub throttle_bytes_per_second: Option<u64>,
    /// The new topic patterns, which affect only topics that are not mirrored yet. A topic that was deleted locally is
    /// mirrored again if it is listed by its full name.
    pub topics: Option<NamePatterns>,
    pub excluded_topics: Option<NamePatterns>,
    pub groups: Option<NamePatterns>,
    pub copies_acls: Option<bool>,
    pub copies_quotas: Option<bool>,
    pub allows_unprotected: Option<bool>,
    pub source_addresses: Option<Vec<HostPort>>,
    pub source_settings: Option<PackedSettings>,
    pub truncations: Vec<(TopicIdPartition, PermittedTruncation)>,
}

/// A note for operators about something at the source that the mirror does not copy as it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MirrorNote {
    pub kind: MirrorNoteKind,
    /// The name of a topic or a group, the names of user groups, or a description of an ACL or a quota.
    pub subject: String,
    pub reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MirrorNoteKind {
    /// A different local topic already has the same name.
    Conflict,
    /// An operator has deleted the topic in this cluster.
    DeletedHere,
    /// The topic cannot be created or updated now.
    Topic,
    /// A config or the replication factor of a topic differs from the source.
    Config,
    /// A config of a group differs from the source, or names a topic that is missing here.
    GroupConfig,
    Acl,
    /// ACLs for user groups were copied. The groups may have different members in this cluster.
    CopiedGroups,
    Quota,
}

impl MirrorNoteKind {
    fn note(self, subject: impl Into<String>, reason: impl Into<String>) -> MirrorNote {
        MirrorNote { kind: self, subject: subject.into(), reason: reason.into() }
    }
}

impl Decider {
    /// Creates a mirror with a new ID. A mirror that adopts existing topics also adopts the local ACLs and quotas that
    /// it would have copied, except those that an unpromoted mirror of another source manages.
    ///
    /// # Errors
    /// Fails as [`Decider::check_new_mirror`] does, if the source has no cluster ID, if too few producer IDs are left,
    /// or if a topic cannot be adopted.
    pub fn create_mirror(
        &mut self,
        context: &mut Context<'_>,
        wanted: Mirror,
        taken_over: &[TopicTakeOver],
    ) -> Decision<Result<MirrorId, ApiError>> {
        let mut draft = self.draft(context);
        let mirror = Mirror { id: Uuid::from_random(context.rng.bytes16()), created_at: context.now.wall, ..wanted };
        let created = self.check_new_mirror(&mirror).and_then(|()| {
            if mirror.source_cluster_id.is_empty() {
                return Err(invalid("The source names no cluster id, so a mirror could not recognise it."));
            }

            let jump = PRODUCER_ID_JUMPS.start + context.rng.below(PRODUCER_ID_JUMPS.end - PRODUCER_ID_JUMPS.start);
            let floor = draft.image.next_producer_id().saturating_add_unsigned(jump);
            if floor > i64::MAX / 2 {
                return Err(refused("This cluster has too few producer ids left for another mirror."));
            }

            draft.push(mirror.record());
            draft.push(producer_id_floor_record(floor));
            checks::check_topic_count(taken_over.len())?;
            taken_over.iter().try_for_each(|topic| draft.take_over(&mirror, topic))?;
            if !taken_over.is_empty() {
                draft.take_over_access(&mirror);
            }
            Ok(mirror.id)
        });

        if created.is_ok() { self.decide(draft, created) } else { self.answer(created) }
    }

    /// Applies an operator's changes to a mirror.
    ///
    /// # Errors
    /// RESOURCE_NOT_FOUND or UNKNOWN_TOPIC_ID. INVALID_REQUEST as from [`check_mirror`], or if the mirror has source
    /// settings and new addresses come without them. POLICY_VIOLATION for a change of `is_paused` or `topics` of a
    /// promoted mirror, or for a truncation of a topic that the mirror does not write. Also as [`check_truncation`].
    pub fn alter_mirror(
        &mut self,
        context: &mut Context<'_>,
        id: MirrorId,
        change: MirrorChange,
    ) -> Decision<Result<(), ApiError>> {
        self.decide_on_mirror(context, id, |_, draft, context, mirror| {
            let changed = change.applied_to(mirror)?;
            if changed != *mirror {
                draft.push(changed.record());
            }
            let named = change.topics.iter().flat_map(NamePatterns::texts);
            for name in named.filter(|name| mirror.entries.deleted_topics.contains(name.as_str())) {
                draft.push(MirrorEntry::DeletedTopic(name).removal(id));
            }
            draft.restart_topics(id, &change, context.now.wall)
        })
    }

    /// Deletes a mirror, and keeps its topics, ACLs and quotas. Returns the names of the unpromoted topics that `force`
    /// has failed over.
    ///
    /// # Errors
    /// RESOURCE_NOT_FOUND; POLICY_VIOLATION without `force` while a topic is not promoted.
    pub fn delete_mirror(
        &mut self,
        context: &mut Context<'_>,
        id: MirrorId,
        force: bool,
    ) -> Decision<Result<Vec<String>, ApiError>> {
        self.decide_on_mirror(context, id, |_, draft, context, mirror| {
            let topics = unpromoted_topics(&draft.image, id);
            if let Some(first) = topics.first().filter(|_| !force) {
                return Err(refused(format!(
                    "Mirror {} has topics that are not promoted, such as {}. Promote or delete them first. --force (`force` \
                     in the API) makes them writable as they are.",
                    mirror.name,
                    first.name
                )));
            }
            topics.iter().for_each(|topic| draft.fail_over(topic, id, context.now.wall));
            draft.push(Kind::RemoveMirror(RemoveMirrorRecord { mirror_id: id.0.to_vec() }));
            Ok(topics.iter().map(|topic| topic.name.to_string()).collect())
        })
    }

    /// Runs `decide` on the mirror with this ID. All its records are written if it succeeds, and none otherwise.
    fn decide_on_mirror<R>(
        &mut self,
        context: &mut Context<'_>,
        id: MirrorId,
        decide: impl FnOnce(&Self, &mut Draft, &mut Context<'_>, &Mirror) -> Result<R, ApiError>,
    ) -> Decision<Result<R, ApiError>> {
        let mut draft = self.draft(context);
        let decided = match self.overlay.mirror(id) {
            Some(mirror) => decide(self, &mut draft, context, mirror),
            None => Err(ApiError::new(ErrorCode::ResourceNotFound, "The mirror has been deleted.")),
        };
        if decided.is_ok() { self.decide(draft, decided) } else { self.answer(decided) }
    }
}

impl MirrorChange {
    fn resumes(&self) -> bool {
        self.is_paused == Some(false)
    }

    fn applied_to(&self, mirror: &Mirror) -> Result<Mirror, ApiError> {
        let old = mirror.clone();
        let moves = self.source_addresses.as_ref().is_some_and(|new| *new != old.source_addresses);
        // New addresses require the credentials to be given again. Otherwise a caller could have the stored password
        // sent to its own server.
        if moves && self.source_settings.is_none() && !old.source_settings.expose().is_empty() {
            return Err(invalid(
                "Other addresses need the source's settings again. Add --source-config (`source_settings` in the API).",
            ));
        }
        if old.is_promoted && (self.is_paused.is_some() || self.topics.is_some()) {
            return Err(refused(format!(
                "Mirror {} is promoted, and copies nothing any more. Create another one.",
                old.name
            )));
        }

        let change = self.clone();
        let new = Mirror {
            is_paused: change.is_paused.unwrap_or(old.is_paused),
            stop: old.stop.filter(|_| !self.resumes()),
            throttle_bytes_per_second: change.throttle_bytes_per_second.unwrap_or(old.throttle_bytes_per_second),
            topics: change.topics.unwrap_or(old.topics),
            excluded_topics: change.excluded_topics.unwrap_or(old.excluded_topics),
            groups: change.groups.unwrap_or(old.groups),
            copies_acls: change.copies_acls.unwrap_or(old.copies_acls),
            copies_quotas: change.copies_quotas.unwrap_or(old.copies_quotas),
            allows_unprotected: change.allows_unprotected.unwrap_or(old.allows_unprotected),
            source_addresses: change.source_addresses.unwrap_or(old.source_addresses),
            source_settings: change.source_settings.unwrap_or(old.source_settings),
            ..old
        };
        check_mirror(&new).map(|()| new)
    }
}

impl Draft {
    fn take_over(&mut self, mirror: &Mirror, wanted: &TopicTakeOver) -> Result<(), ApiError> {
        let topic = existing_topic(&self.image, wanted.topic_id)?;
        if topic.is_internal() || topic.mirrored().is_some() {
            return Err(refused(format!("Topic {} is internal, or a mirror writes it already.", topic.name)));
        }
        let mut mirrored = MirroredTopic {
            mirror_id: mirror.id,
            source_topic_id: Some(topic.id),
            since: mirror.created_at,
            copied_configs: topics::followed_configs(&self.image, &topic),
            ..MirroredTopic::default()
        };
        permit_truncations(&mut mirrored, &topic, &wanted.truncations)?;
        let epoch = topics::epoch_above(wanted.source_epoch)?.max(epoch_after(&topic, 1));
        self.push(mirrored.record(topic.id, Some(epoch)));
        Ok(())
    }

    /// Resumes stopped topics and permits truncations. Raising the leader epoch makes leaders compare their logs with
    /// the source again, and invalidates their earlier reports.
    fn restart_topics(&mut self, id: MirrorId, change: &MirrorChange, now: Timestamp) -> Result<(), ApiError> {
        let mut topics = BTreeMap::<TopicId, Vec<_>>::new();
        if change.resumes() {
            // A topic that was stopped because of compaction needs a truncation. If it were merely resumed with
            // different configs, its leader would no longer detect the problem.
            let is_lifted = |it: &MirroredTopic| it.stop().is_some_and(|stop| stop.kind() != MirrorStopKind::Compacted);
            let stopped = self.image.topics_of_mirror(id).filter(|(_, mirrored)| is_lifted(mirrored));
            topics.extend(stopped.map(|(topic, _)| (topic.id, Vec::new())));
        }

        for (at, truncation) in &change.truncations {
            topics.entry(at.topic_id).or_default().push((at.partition, *truncation));
        }

        for (topic_id, truncations) in topics {
            let topic = existing_topic(&self.image, topic_id)?;
            let mut mirrored = written_by(&topic, id).ok_or_else(|| not_of_mirror(&topic))?;
            if change.resumes() {
                mirrored.state = MirroredState::Mirroring;
            }
            permit_truncations(&mut mirrored, &topic, &truncations)?;
            if topic
                .partitions()
                .all(|(index, _)| mirrored.permitted_truncation(index) == Some(PermittedTruncation::WHOLE))
            {
                mirrored.emptied_at = Some(now);
            }
            self.push(mirrored.record(topic_id, Some(epoch_after(&topic, 1))));
        }
        Ok(())
    }

    /// Prevents a mirror from recreating a topic that is being deleted locally. If the source has deleted the topic
    /// too, the name stays free for its next topic.
    pub(crate) fn note_deletion_for_mirror(&mut self, topic: &Topic) {
        let Some(mirrored) = &topic.mirror else { return };
        let stop = mirrored.stop().map(|stop| stop.kind());
        let is_gone_at_source = matches!(stop, Some(MirrorStopKind::TopicDeleted | MirrorStopKind::TopicRecreated));
        if !is_gone_at_source && self.image.mirror(mirrored.mirror_id).is_some() {
            self.push(MirrorEntry::DeletedTopic(&topic.name).addition(mirrored.mirror_id));
        }
    }
}

fn permit_truncations(
    mirrored: &mut MirroredTopic,
    topic: &Topic,
    truncations: &[(PartitionIndex, PermittedTruncation)],
) -> Result<(), ApiError> {
    for (index, truncation) in truncations {
        check_truncation(topic, *index, *truncation)?;
        // A pending full resync is never narrowed, because some replicas may already be empty.
        if mirrored.permitted_truncation(*index) != Some(PermittedTruncation::WHOLE) {
            mirrored.partitions.entry(*index).or_default().permitted_truncation = Some(*truncation);
        }
    }
    Ok(())
}

/// Checks that a mirrored partition can be truncated at the permitted offset.
///
/// # Errors
/// INVALID_REQUEST for an unknown partition or a negative offset. POLICY_VIOLATION if it would remove records in tiered
/// storage.
pub fn check_truncation(topic: &Topic, index: PartitionIndex, truncation: PermittedTruncation) -> Result<(), ApiError> {
    let (Some(partition), 0..) = (topic.partition(index), truncation.from.0) else {
        return Err(invalid(format!("Topic {} has no offset {} in a partition {index}.", topic.name, truncation.from)));
    };
    match partition.remote.as_ref().filter(|head| head.kind != RemoteHeadKind::Backup && head.end > truncation.from) {
        Some(head) => Err(refused(format!(
            "{}-{index} cannot be truncated at offset {}, because it is tiered up to offset {}",
            topic.name, truncation.from, head.end
        ))),
        None => Ok(()),
    }
}

/// Returns a copy of the topic's mirroring state, or `None` unless mirror `id` currently writes the topic.
fn written_by(topic: &Topic, id: MirrorId) -> Option<MirroredTopic> {
    topic.mirrored().filter(|mirrored| mirrored.mirror_id == id).map(|mirrored| MirroredTopic::clone(mirrored))
}

fn unpromoted_topics(image: &Image, id: MirrorId) -> Vec<Arc<Topic>> {
    image.topics_of_mirror(id).map(|(topic, _)| topic).filter(|topic| topic.mirrored().is_some()).cloned().collect()
}

/// Returns the highest leader epoch of the topic's partitions plus `distance`.
fn epoch_after(topic: &Topic, distance: i32) -> LeaderEpoch {
    let last = topic.partitions().map(|(_, partition)| partition.leader_epoch.0).max();
    LeaderEpoch(last.unwrap_or(0).saturating_add(distance))
}

fn existing_topic(image: &Image, id: TopicId) -> Result<Arc<Topic>, ApiError> {
    let gone = || ApiError::new(ErrorCode::UnknownTopicId, format!("The topic with the id {id} has been deleted."));
    image.topic(id).cloned().ok_or_else(gone)
}

fn not_of_mirror(topic: &Topic) -> ApiError {
    refused(format!("This mirror does not write topic {}.", topic.name))
}

fn invalid(message: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::InvalidRequest, message)
}

fn refused(message: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::PolicyViolation, message)
}
