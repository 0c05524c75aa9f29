//! The metrics of the schema registry, and the ongoing problems that `odradek status` shows for it.

use std::time::Duration;

use odradek_client::text::counted;
use odradek_common::time::Instant;
use odradek_metadata::schema_registry::SCHEMAS_TOPIC;
use odradek_node::metrics::{Counter, Metric};
use odradek_node::problems::ProblemKind;
use odradek_node::report_problem;
use odradek_registry::TopicCondition;
use parking_lot::Mutex;

use super::SchemaRegistry;

/// How long a record in `_schemas` from another schema registry keeps the warning active. It is long because a registry
/// writes rarely.
const FOREIGN_WRITER_LASTS: Duration = Duration::from_secs(600);
/// How long the replay must keep failing before a warning is logged, so that a leader change raises none.
const FAILURE_GRACE: Duration = Duration::from_secs(15);
const STATUS_CLASSES: [&str; 3] = ["2xx", "4xx", "5xx"];

#[derive(Default)]
pub(super) struct SchemaRegistryHealth {
    /// In the order of [`STATUS_CLASSES`].
    responses: [Counter; 3],
    pub refused_batches: Counter,
    foreign_records: Counter,
    last_foreign_record: Mutex<Option<Instant>>,
}

impl SchemaRegistry {
    pub fn count_response(&self, status: u16) {
        let [succeeded, refused, failed] = &self.health.responses;
        match status {
            ..400 => succeeded.increment(),
            400..500 => refused.increment(),
            _ => failed.increment(),
        }
    }

    /// Counts records in `_schemas` that another schema registry has written. They are ignored if no broker serves the
    /// built-in one, because the other may then own the topic.
    pub(super) fn note_foreign_records(&self, count: u64) {
        if count > 0 && self.parts.cache.image().has_schema_registry() {
            self.health.foreign_records.add(count);
            *self.health.last_foreign_record.lock() = Some(self.parts.world.instant());
        }
    }

    /// Returns the schema registry's metrics, or none if this broker does not replay `_schemas`.
    pub fn metrics(&self) -> Vec<Metric> {
        if !self.follower.is_running() {
            return Vec::new();
        }

        let followed = self.follower.current();
        let state = &followed.state;
        let mut requests = Metric::counter("odradek_registry_requests_total", "Requests to the schema registry.");
        for (class, count) in STATUS_CLASSES.into_iter().zip(&self.health.responses) {
            requests.push(vec![("status", class.to_owned())], count.get() as f64);
        }
        vec![
            requests,
            Metric::gauge("odradek_registry_subjects", "Subjects, with soft-deleted ones.")
                .of(state.subject_count() as f64),
            Metric::gauge("odradek_registry_schemas", "Ids that can be read.").of(state.schema_count() as f64),
            Metric::gauge("odradek_registry_next_offset", "The offset of _schemas up to which this broker has read.")
                .of(state.progress.next.0 as f64),
            Metric::gauge("odradek_registry_unreadable_records", "Records of _schemas that are left out.")
                .of(state.unreadable().len() as f64),
            Metric::counter("odradek_registry_foreign_records_total", "New records of _schemas from another registry.")
                .of(self.health.foreign_records.get() as f64),
            Metric::counter(
                "odradek_registry_refused_batches_total",
                "Batches that the validation of schemas refused.",
            )
            .of(self.health.refused_batches.get() as f64),
        ]
    }

    pub(super) fn report_conditions(&self) {
        let world = &self.parts.world;
        let now = world.instant();
        let followed = self.follower.current();
        match self.follower.failure().filter(|(_, since)| now.saturating_since(*since) >= FAILURE_GRACE) {
            Some((error, _)) => report_problem!(
                world, WARN, ProblemKind::RegistryUnavailable, ongoing = "", because reason = error,
                remedy = "check its leader and replicas: odradek topic describe _schemas",
                "this broker cannot follow {SCHEMAS_TOPIC}, and serves only the ids that it has"
            ),
            None => world.problems.end(ProblemKind::RegistryUnavailable, "", "this broker follows _schemas again"),
        }

        let last_foreign = *self.health.last_foreign_record.lock();
        if last_foreign.is_some_and(|last| now.saturating_since(last) < FOREIGN_WRITER_LASTS) {
            report_problem!(
                world,
                WARN,
                ProblemKind::RegistryForeignWriter,
                ongoing = "",
                remedy = "stop the other registry; this finding ends ten minutes after its last record",
                "another registry writes to {SCHEMAS_TOPIC}, so two schemas may get one id"
            );
        } else {
            world.problems.end(
                ProblemKind::RegistryForeignWriter,
                "",
                "no other registry has written to _schemas for ten minutes",
            );
        }

        match followed.state.unreadable().next() {
            Some((key, record)) => report_problem!(
                world, WARN, ProblemKind::RegistryUnreadableRecords, ongoing = "",
                [key = %String::from_utf8_lossy(key)],
                because reason = format!("offset {}: {}", record.offset, record.reason),
                remedy = "write a valid record or a tombstone to _schemas, with the key that this broker's log names",
                "the registry skips {} of {SCHEMAS_TOPIC}", counted(followed.state.unreadable().len(), "record")
            ),
            None => world.problems.end(
                ProblemKind::RegistryUnreadableRecords,
                "",
                "the registry reads all records of _schemas",
            ),
        }

        match followed.state.few_ids_left() {
            Some(left) => report_problem!(
                world,
                WARN,
                ProblemKind::RegistryFewIds,
                ongoing = "",
                [left],
                remedy = "copy the schemas into a new cluster with `odradek schema import`",
                "the schema registry has few ids left, and each loss or crash of {SCHEMAS_TOPIC} skips some"
            ),
            None => world.problems.end(ProblemKind::RegistryFewIds, "", "the schema registry has enough ids"),
        }

        if followed.condition == TopicCondition::NotCompacted && self.parts.cache.image().has_schema_registry() {
            report_problem!(
                world,
                WARN,
                ProblemKind::RegistryTopicNotCompacted,
                ongoing = "",
                remedy = "odradek config set topic/_schemas cleanup.policy=compact",
                "retention may delete the records of {SCHEMAS_TOPIC}, so the registry takes no changes"
            );
        } else {
            world.problems.end(ProblemKind::RegistryTopicNotCompacted, "", "_schemas is compacted");
        }
    }
}
