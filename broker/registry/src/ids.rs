//! Hands out ids, and never one that records may name already.
//!
//! Each change ends with a mark that has the highest id, so that id survives deletions and compaction. After a loss of records the
//! highest id is unknown, and the next one lies far ahead. Its distance is random: two restores of one backup, or both sides of a
//! promotion, know the same state and nothing of each other.

use odradek_common::seeded_bugs::{Bug, active};
use odradek_formats::SchemaLanguage;

use crate::parsing::content_guid;
use crate::records::{IdMark, RecordKey, RegistryRecord, RetiredSchema, SchemaReference};
use crate::{DecisionContext, Problem, RegistryError, RegistryState, subject};

/// More ids than a registry hands out between a backup and its restore.
const SKIPPED_IDS_MIN: i32 = 1_000_000;
/// A skip also takes up to this fraction of the ids that are left. About 130 skips are possible before they get shorter.
const SKIPPED_FRACTION: i32 = 16;
/// An import that raises the highest id above this one leaves few ids for all other subjects.
pub(crate) const ORDINARY_ID_MAX: i32 = i32::MAX - (1 << 28);

impl RegistryState {
    /// Whether the log may lack ids that were handed out, here or in the cluster that it was copied from.
    pub(crate) fn needs_skip(&self, context: DecisionContext<'_>) -> bool {
        let is_known = |loss: &String| self.mark.as_ref().is_some_and(|mark| mark.losses.contains(loss));
        let is_copy = self.mark.as_ref().is_some_and(|mark| mark.origin != context.origin);
        self.has_hole || is_copy || !context.losses.iter().all(is_known)
    }

    /// No id above this one can be in use.
    pub(crate) fn id_ceiling(&self, context: DecisionContext<'_>) -> i32 {
        if active(Bug::DeletedIdReused) {
            return self.schemas.keys().map(|key| key.id).max().unwrap_or(0);
        }
        if !self.needs_skip(context) {
            return self.highest_id;
        }
        let span = ((i32::MAX - self.highest_id) / SKIPPED_FRACTION).max(1);
        let random = (context.random % u64::from(span.unsigned_abs())) as i32;
        self.highest_id.saturating_add(SKIPPED_IDS_MIN.min(span) + random)
    }

    pub(crate) fn new_id(&self, context: DecisionContext<'_>) -> Result<i32, RegistryError> {
        let message = "The highest possible id is taken, so new schemas can only be imported with free ids.";
        self.id_ceiling(context).checked_add(1).ok_or_else(|| Problem::StoreFailed.because(message))
    }

    /// The last record of a change. Compaction never removes the newest one, so an offset that is missing after it is a loss.
    pub(crate) fn next_mark(&self, added_id: i32, context: DecisionContext<'_>) -> RegistryRecord {
        RecordKey::IdMark.with(&IdMark {
            highest_id: self.id_ceiling(context).max(added_id),
            origin: context.origin.to_owned(),
            losses: context.losses.to_vec(),
        })
    }

    /// What an id means. The numbers of versions return after a permanent deletion, so references count by their ids.
    pub(crate) fn meaning(
        &self,
        language: SchemaLanguage,
        text: &str,
        references: &[SchemaReference],
    ) -> RetiredSchema {
        let ids = references.iter().filter_map(|it| self.version(subject::unqualified(&it.subject), it.version));
        let mut reference_ids = Vec::from_iter(ids.map(|version| version.id));
        reference_ids.sort_unstable();
        let hash = content_guid(&format!("{}{text}", language.name()), references).simple().to_string();
        RetiredSchema { hash, reference_ids }
    }
}
