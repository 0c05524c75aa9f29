//! Deleting topics, by name or by id (Kafka's `ControllerApis.deleteTopics`).
//!
//! Unless it has DELETE on the cluster, a caller that may neither describe nor delete a topic does not learn whether
//! its name exists, or which name belongs to its ID.

use std::collections::{BTreeMap, BTreeSet};

use odradek_common::api_error::ApiError;
use odradek_common::security::{Operation, Resource};
use odradek_common::{ErrorCode, TopicId};
use odradek_metadata::Image;
use odradek_metadata::proto::{self, record::Kind};

use crate::access::Access;
use crate::decider::{Context, Decider, Decision, Draft};
use crate::schema_registry;

/// How a request names a topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TopicRef {
    Name(String),
    Id(TopicId),
}

/// The outcome of deleting one topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeletedTopic {
    /// The topic's name, or `None` if the request gave an ID that was not resolved or whose name must not be revealed.
    pub name: Option<String>,
    pub id: TopicId,
    pub result: Result<(), ApiError>,
}

impl Decider {
    /// Deletes topics. They can be restored for `odradek.topic.undelete.ms`, except for
    /// internal topics, which brokers recreate.
    ///
    /// # Errors
    /// By topic: TOPIC_AUTHORIZATION_FAILED, UNKNOWN_TOPIC_OR_PARTITION by name, UNKNOWN_TOPIC_ID by id,
    /// TOPIC_DELETION_DISABLED, THROTTLING_QUOTA_EXCEEDED, INVALID_REQUEST for a topic that is named twice, which has
    /// one outcome.
    pub fn delete_topics(&mut self, context: &mut Context<'_>, topics: &[TopicRef]) -> Decision<Vec<DeletedTopic>> {
        self.delete_or_purge_topics(context, topics, &BTreeSet::new())
    }

    /// Deletes topics like [`Decider::delete_topics`], but those that are also in `purged` cannot be restored. An ID
    /// that is in both lists may refer to a topic that is already deleted, which is then purged.
    pub fn delete_or_purge_topics(
        &mut self,
        context: &mut Context<'_>,
        topics: &[TopicRef],
        purged: &BTreeSet<TopicRef>,
    ) -> Decision<Vec<DeletedTopic>> {
        let mut draft = self.draft(context);
        let mut times = BTreeMap::<&TopicRef, usize>::new();
        for topic in topics {
            *times.entry(topic).or_default() += 1;
        }

        let mut outcomes = Vec::with_capacity(times.len());
        // Names sort before IDs, so this set is complete before the first ID is handled.
        let mut named_too = BTreeSet::new();
        for (topic, count) in &times {
            let invalid = |message: &str| Err(ApiError::new(ErrorCode::InvalidRequest, message));
            let outcome = match topic {
                TopicRef::Name(_) if *count > 1 => topic.outcome(invalid("Duplicate topic name.")),
                TopicRef::Id(_) if *count > 1 => topic.outcome(invalid("Duplicate topic id.")),
                TopicRef::Id(id) if named_too.contains(id) => continue,
                TopicRef::Id(id) if purged.contains(topic) && self.overlay.kept_topic(*id).is_some() => {
                    self.purge_kept_topic(&mut draft, &mut context.access, *id)
                }
                _ => match (self.refusal_to_delete(&mut context.access, topic), self.id_of_name(topic)) {
                    (Some(refusal), _) => refusal,
                    (None, Some(id)) if times.contains_key(&TopicRef::Id(id)) => {
                        named_too.insert(id);
                        let result = invalid("The provided topic name maps to an ID that was already supplied.");
                        DeletedTopic { id, ..topic.outcome(result) }
                    }
                    (None, _) => self.delete_topic(&mut draft, context, topic, purged.contains(topic)),
                },
            };
            outcomes.push(outcome);
        }
        self.decide(draft, outcomes)
    }

    fn id_of_name(&self, topic: &TopicRef) -> Option<TopicId> {
        match topic {
            TopicRef::Name(name) => self.overlay.topic_id(name),
            TopicRef::Id(_) => None,
        }
    }

    /// Returns the error outcome if the caller is not authorized to delete this topic, or `None` to proceed. While
    /// deletion is disabled, a caller without DELETE on the cluster gets TOPIC_DELETION_DISABLED.
    fn refusal_to_delete(&self, access: &mut Access, topic: &TopicRef) -> Option<DeletedTopic> {
        let image = &self.overlay;
        if access.allows(image, Operation::Delete, Resource::Cluster) {
            return None;
        }
        if !self.settings.delete_topic_enable {
            return Some(topic.outcome(Err(deletion_disabled())));
        }
        match topic {
            TopicRef::Name(name) => {
                let mut result = access.authorize(image, Operation::Describe, Resource::Topic(name));
                if result.is_ok() && image.topic_id(name).is_some() {
                    result = access.authorize(image, Operation::Delete, Resource::Topic(name));
                }
                result.is_err().then(|| topic.outcome(result))
            }
            TopicRef::Id(id) => {
                let name = &*image.topic(*id)?.name;
                let error = access.authorize(image, Operation::Delete, Resource::Topic(name)).err()?;
                let name = access.allows(image, Operation::Describe, Resource::Topic(name)).then(|| name.to_owned());
                Some(DeletedTopic { name, ..topic.outcome(Err(error)) })
            }
        }
    }

    fn delete_topic(
        &mut self,
        draft: &mut Draft,
        context: &mut Context<'_>,
        topic: &TopicRef,
        purge: bool,
    ) -> DeletedTopic {
        let (found, unknown, message) = match topic {
            TopicRef::Name(name) => (
                self.overlay.topic_by_name(name),
                ErrorCode::UnknownTopicOrPartition,
                "This server does not host this topic-partition.",
            ),
            TopicRef::Id(id) => {
                (self.overlay.topic(*id), ErrorCode::UnknownTopicId, "This server does not host this topic ID.")
            }
        };

        let result = match found {
            _ if !self.settings.delete_topic_enable => Err(deletion_disabled()),
            None => Err(ApiError::new(unknown, message)),
            Some(found) => schema_registry::check_deletion(&self.overlay, found)
                .and_then(|()| self.mutations.charge(&self.overlay, context, found.partition_count() as usize)),
        };
        let Some(found) = found else { return topic.outcome(result) };

        if result.is_ok() {
            let topic_id = found.id.0.to_vec();
            let is_kept = !purge && !found.is_internal() && self.check_keeps_topics().is_ok();
            draft.push(if is_kept {
                Kind::KeepTopic(proto::KeepTopicRecord {
                    topic_id,
                    deleted_timestamp_ms: context.now.wall.0,
                    deleted_offset: draft.offset,
                    period_ms: i64::try_from(self.settings.undelete_period.as_millis()).unwrap_or(i64::MAX),
                })
            } else {
                Kind::RemoveTopic(proto::RemoveTopicRecord { topic_id })
            });
            draft.note_deletion_for_mirror(found);
            draft.guard_schema_ids_on_deletion(found);
        }
        DeletedTopic { name: Some(found.name.to_string()), id: found.id, result }
    }

    fn purge_kept_topic(&self, draft: &mut Draft, access: &mut Access, id: TopicId) -> DeletedTopic {
        let name = self.overlay.kept_topic(id).map_or("", |kept| &kept.topic.name);
        let result = if self.settings.delete_topic_enable {
            authorize_deletion(&self.overlay, access, name)
        } else {
            Err(deletion_disabled())
        };
        if result.is_ok() {
            draft.push(Kind::PurgeTopic(proto::PurgeTopicRecord { topic_id: id.0.to_vec() }));
        }
        DeletedTopic { name: result.is_ok().then(|| name.to_owned()), id, result }
    }
}

impl TopicRef {
    /// Returns an outcome that identifies the topic only by what the request gave.
    fn outcome(&self, result: Result<(), ApiError>) -> DeletedTopic {
        match self {
            Self::Name(name) => DeletedTopic { name: Some(name.clone()), id: TopicId::ZERO, result },
            Self::Id(id) => DeletedTopic { name: None, id: *id, result },
        }
    }
}

/// Checks that the caller has the DELETE permission on the topic or on the cluster.
///
/// # Errors
/// TOPIC_AUTHORIZATION_FAILED if it has neither.
pub(super) fn authorize_deletion(image: &Image, access: &mut Access, name: &str) -> Result<(), ApiError> {
    if access.allows(image, Operation::Delete, Resource::Cluster) {
        Ok(())
    } else {
        access.authorize(image, Operation::Delete, Resource::Topic(name))
    }
}

fn deletion_disabled() -> ApiError {
    ApiError::new(ErrorCode::TopicDeletionDisabled, "Topic deletion is disabled: delete.topic.enable is false.")
}
