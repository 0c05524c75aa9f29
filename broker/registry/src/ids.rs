//! Hands out ids, and never one that records may name already.
//!
//! Each change ends with a mark that has the highest id, so that id survives deletions and compaction. After a loss of records the
//! highest id is unknown, and the next one lies far ahead. Its distance is random: two restores of one backup, or both sides of a
//! promotion, know the same state and nothing of each other.

use odradek_common::seeded_bugs::{Bug, active};
use odradek_formats::SchemaLanguage;

use crate::parsing::content_guid;
use crate::records::{IdMark, RecordKey, RegistryRecord, RetiredSchema, SchemaReference};
use crate::subject::SchemaKey;
use crate::{Decision, DecisionContext, Problem, RegistryError, RegistryState, subject};

/// More ids than a registry hands out between a backup and its restore.
const SKIPPED_IDS_MIN: i32 = 1_000_000;
/// A skip also takes up to this fraction of the ids that are left. About 130 skips are possible before they get shorter.
const SKIPPED_FRACTION: i32 = 16;
/// The same after a crash, which is frequent, and leaves no second cluster that goes on counting. It allows about 1,400 skips.
const SKIPPED_FRACTION_AFTER_CRASH: i32 = 2_048;
/// Begins the name of the loss that the controllers note for a crash.
const GENERATION: &str = "generation ";
/// The controllers raise the generation by one for each crash. From this step on, an operator or a recovery has raised it.
const GENERATION_STEP_BY_HAND: i64 = 1_000;
/// An import or another registry cannot move the count beyond this id, so ids are left for all other subjects.
pub(crate) const ORDINARY_ID_MAX: i32 = i32::MAX - (1 << 28);
/// Beyond that, the count follows only an id that is this near.
const FOLLOWED_IDS_MAX: i32 = 1_000;
/// The gap of an import moves the count up to this id.
pub(crate) const GAP_END_MAX: i32 = i32::MAX - (1 << 26);
/// With fewer ids, about 25 skips are left before they get shorter than a million.
const FEW_IDS: i32 = 50_000_000;

fn generation(losses: &[String]) -> i64 {
    losses.iter().find_map(|loss| loss.strip_prefix(GENERATION)?.trim().parse().ok()).unwrap_or(0)
}

/// The highest id that counts, once `id` is in use.
pub(crate) fn highest_with(highest: i32, id: i32) -> i32 {
    highest.max(if id <= highest.saturating_add(FOLLOWED_IDS_MAX) { id } else { id.min(ORDINARY_ID_MAX) })
}

impl RegistryState {
    /// The number of ids above the count, if they are few.
    pub fn few_ids_left(&self) -> Option<i32> {
        Some(i32::MAX - self.highest_id).filter(|left| *left < FEW_IDS)
    }

    /// Call it when the names of the losses have changed. A generation that goes back may equal the mark's again, and hide a crash.
    pub fn note_changed_losses(&mut self, former: &[String], current: &[String]) {
        self.has_hole |= generation(current) < generation(former);
    }

    /// Whether the log may lack ids that were handed out, here or in the cluster that it was copied from.
    pub(crate) fn needs_skip(&self, context: DecisionContext<'_>) -> bool {
        self.skipped_fraction(context).is_some()
    }

    /// `None` without a skip.
    fn skipped_fraction(&self, context: DecisionContext<'_>) -> Option<i32> {
        let Some(mark) = &self.mark else {
            return (self.has_hole || !context.losses.is_empty()).then_some(SKIPPED_FRACTION);
        };
        let mut news = context.losses.iter().filter(|loss| !mark.losses.contains(loss));
        if self.has_hole || mark.origin != context.origin || news.clone().any(|loss| !loss.starts_with(GENERATION)) {
            return Some(SKIPPED_FRACTION);
        }
        match generation(context.losses).saturating_sub(generation(&mark.losses)) {
            0 => news.next().map(|_| SKIPPED_FRACTION),
            1..GENERATION_STEP_BY_HAND => Some(SKIPPED_FRACTION_AFTER_CRASH),
            _ => Some(SKIPPED_FRACTION),
        }
    }

    /// No id above this one can be in use, but for single ones above [`ORDINARY_ID_MAX`].
    pub(crate) fn id_ceiling(&self, context: DecisionContext<'_>) -> i32 {
        if active(Bug::DeletedIdReused) {
            return self.schemas.keys().map(|key| key.id).max().unwrap_or(0);
        }
        let Some(fraction) = self.skipped_fraction(context) else { return self.highest_id };
        let part = |fraction: i32| ((i32::MAX - self.highest_id) / fraction).max(1);
        let random = (context.random % u64::from(part(fraction).unsigned_abs())) as i32;
        self.highest_id.saturating_add(SKIPPED_IDS_MIN.min(part(SKIPPED_FRACTION)) + random)
    }

    pub(crate) fn new_id(&self, context: DecisionContext<'_>) -> Result<i32, RegistryError> {
        let message = "The highest possible id is taken, so new schemas can only be imported with free ids.";
        let is_taken = |id: &i32| self.schemas.contains_key(&SchemaKey::new(*id)) || self.retired.contains_key(id);
        let mut later = (self.id_ceiling(context)..=i32::MAX).skip(1);
        later.find(|id| *id <= ORDINARY_ID_MAX || !is_taken(id)).ok_or_else(|| Problem::StoreFailed.because(message))
    }

    /// The last record of a change. Compaction never removes the newest one, so an offset that is missing after it is a loss.
    pub(crate) fn next_mark(&self, decision: &Decision, context: DecisionContext<'_>) -> RegistryRecord {
        RecordKey::IdMark.with(&IdMark {
            highest_id: highest_with(self.id_ceiling(context), decision.added_id).max(decision.gap_end),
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
