//! Tracks the share partitions that *hold* records because their dead letters cannot be written, and logs an alarm for
//! them.
//!
//! A broker logs a single ongoing error, however many groups are affected. It names the oldest write that needs an
//! operator, and its remedy.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use odradek_client::text::{counted, quote};
use odradek_common::dead_letters::{GROUP_TOPIC_CONFIG, TOPIC_ENABLE_CONFIG};
use odradek_common::time::Instant;
use odradek_common::{ApiError, ErrorCode};
use odradek_node::problems::ProblemKind;
use odradek_node::{World, report_problem};
use parking_lot::Mutex;

use super::pending::LetterFormat;

/// How long a possibly transient failure must last before it is logged, so that a leader change raises no alarm.
const GRACE: Duration = Duration::from_secs(10);

/// Why an attempt to write dead letters failed. The message is meant to follow the name of the dead-letter topic.
#[derive(Debug, thiserror::Error)]
pub(super) enum DeadLetterError {
    #[error("does not exist")]
    NoTopic,
    #[error("cannot be created: {}", .0.message)]
    NotCreated(ApiError),
    #[error("does not accept dead letters")]
    NotEnabled,
    #[error("is a read-only mirror")]
    Mirrored,
    #[error("has a name that is reserved for internal topics")]
    InternalName,
    #[error("does not begin with {0:?}, as errors.deadletterqueue.topic.name.prefix demands")]
    WrongPrefix(String),
    #[error("cannot be written: {0}")]
    Refused(ErrorCode),
    #[error("needs a copy of a record that cannot be read: {0}")]
    Unreadable(ErrorCode),
}

#[derive(Default)]
pub(super) struct LetterHolds {
    handles: AtomicU64,
    /// The failing writes, keyed by `HoldHandle` ID. The partition is no unique key, because a former leadership's
    /// write may still be running when the next one's begins.
    held: Mutex<BTreeMap<u64, LetterHold>>,
}

struct LetterHold {
    group: Arc<str>,
    partition: String,
    topic: String,
    error: DeadLetterError,
    since: Instant,
}

/// Records whether one dead-letter write is currently failing. Dropping it clears the record.
pub(super) struct HoldHandle<'a> {
    holds: &'a LetterHolds,
    id: u64,
}

impl LetterHolds {
    pub fn handle(&self) -> HoldHandle<'_> {
        HoldHandle { holds: self, id: self.handles.fetch_add(1, Ordering::Relaxed) }
    }

    pub fn count(&self) -> usize {
        self.held.lock().len()
    }

    pub fn report(&self, world: &World) {
        let now = world.instant();
        let held = self.held.lock();
        let mut lasting = held.values().filter(|hold| hold.needs_operator(now));
        let Some(oldest) = lasting.next() else {
            return world.problems.end(
                ProblemKind::QueueRecordsHeld,
                "",
                "no records wait for their dead letters any more",
            );
        };
        let others = match lasting.count() {
            0 => String::new(),
            count => format!(", as in {},", counted(count, "more share partition")),
        };
        let LetterHold { group, partition, topic, error, .. } = oldest;
        report_problem!(
            world, ERROR, ProblemKind::QueueRecordsHeld, ongoing = "", because reason = format!("{topic} {error}"),
            remedy = oldest.remedy(),
            "group {group} holds records in {partition}{others} until their dead letters are written"
        );
    }
}

impl HoldHandle<'_> {
    pub fn note(&self, format: &LetterFormat<'_>, topic: String, error: DeadLetterError, now: Instant) {
        let partition = format!("{}-{}", format.source, format.key.partition.partition.0);
        let mut held = self.holds.held.lock();
        let since = held.get(&self.id).map_or(now, |hold| hold.since);
        held.insert(self.id, LetterHold { group: format.key.group.clone(), partition, topic, error, since });
    }

    pub fn end(&self) {
        self.holds.held.lock().remove(&self.id);
    }
}

impl Drop for HoldHandle<'_> {
    fn drop(&mut self) {
        self.end();
    }
}

impl LetterHold {
    fn needs_operator(&self, now: Instant) -> bool {
        let may_pass = match self.error {
            DeadLetterError::Refused(code) => code.is_retriable(),
            DeadLetterError::NotCreated(_) | DeadLetterError::Unreadable(_) => true,
            _ => false,
        };
        !may_pass || now >= self.since + GRACE
    }

    fn remedy(&self) -> String {
        let topic = quote(&self.topic);
        let set_for_group = format!("odradek config set group/{}", quote(&self.group));
        match &self.error {
            DeadLetterError::NoTopic | DeadLetterError::NotCreated(_) => {
                format!("odradek topic create {topic} --config {TOPIC_ENABLE_CONFIG}=true")
            }
            DeadLetterError::NotEnabled => format!("odradek config set topic/{topic} {TOPIC_ENABLE_CONFIG}=true"),
            DeadLetterError::InternalName | DeadLetterError::Mirrored => {
                format!("{set_for_group} {GROUP_TOPIC_CONFIG}=TOPIC")
            }
            DeadLetterError::WrongPrefix(prefix) => {
                format!("{set_for_group} {GROUP_TOPIC_CONFIG}={}", quote(&format!("{prefix}{}", self.topic)))
            }
            DeadLetterError::Refused(ErrorCode::TopicAuthorizationFailed) => {
                format!("allow it for the brokers' user: odradek acl grant USER --operation write --topic {topic}")
            }
            DeadLetterError::Refused(ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge) => {
                format!("raise max.message.bytes of {topic}")
            }
            DeadLetterError::Refused(ErrorCode::InvalidRecord) => {
                format!(
                    "a compacted topic refuses letters without a key: odradek config set topic/{topic} cleanup.policy=delete"
                )
            }
            DeadLetterError::Refused(_) => format!("check its leaders and replicas: odradek topic describe {topic}"),
            DeadLetterError::Unreadable(_) => format!(
                "repair the disk or the object store, or do without copies: {set_for_group} errors.deadletterqueue.copy.record.enable=false"
            ),
        }
    }
}
