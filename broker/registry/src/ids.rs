//! Hands out ids, and never one that records may name already.
//!
//! A permanent deletion leaves a record of its id, so the highest id survives compaction. After a loss of records the highest id
//! is unknown, and the next one lies far ahead. Its distance is random: two restores of one backup, or both sides of a failover,
//! know the same state and nothing of each other.

use odradek_common::seeded_bugs::{Bug, active};

use crate::parsing::content_guid;
use crate::records::{IdMark, RecordKey, RegistryRecord, RetiredValue};
use crate::state::StoredSchema;
use crate::{DecisionContext, Problem, RegistryError, RegistryState};

/// More ids than a registry hands out between a backup and its restore.
const SKIPPED_IDS_MIN: i64 = 1_000_000;
/// A skip also takes up to this fraction of the ids that are left. About 130 skips are possible before they get shorter.
const SKIPPED_FRACTION: i64 = 16;

pub(crate) struct NewId {
    pub id: i32,
    /// Precedes the schema's record.
    pub mark: Option<RegistryRecord>,
    pub is_skip: bool,
}

impl RegistryState {
    pub(crate) fn new_id(&self, context: DecisionContext<'_>) -> Result<NewId, RegistryError> {
        let mut highest = i64::from(self.highest_id);
        if active(Bug::DeletedIdReused) {
            highest = self.schemas.keys().map(|key| key.id.into()).max().unwrap_or(0);
        }
        // Another registry leaves no trace of the ids that compaction has removed. Each of them had an offset.
        if self.mark.is_none() {
            highest = highest.saturating_add(self.removed_offsets.min(SKIPPED_IDS_MIN));
        }
        let damage = self.damaged_at.map(|offset| format!("damage {offset}"));
        let losses = Vec::from_iter(context.losses.iter().cloned().chain(damage));
        let is_skip = losses.iter().any(|loss| self.mark.as_ref().is_none_or(|mark| !mark.losses.contains(loss)));
        if is_skip {
            let span = ((i64::from(i32::MAX) - highest) / SKIPPED_FRACTION).max(1);
            highest += SKIPPED_IDS_MIN.min(span) + (context.random % span.unsigned_abs()) as i64;
        }
        let exhausted = |_| {
            let message = "The highest possible id is taken, so new schemas can only be imported with free ids.";
            Problem::StoreFailed.because(message)
        };
        let id = i32::try_from(highest + 1).map_err(exhausted)?;
        let mark = (is_skip || self.mark.is_none()).then(|| RecordKey::IdMark.with(&IdMark { highest_id: id, losses }));
        Ok(NewId { id, mark, is_skip })
    }
}

/// Precedes the tombstone of an id's last version.
pub(crate) fn retirement(id: i32, schema: &StoredSchema) -> RegistryRecord {
    RecordKey::RetiredId(id).with(&RetiredValue { guid: content_guid(&schema.text, schema.references()).to_string() })
}
