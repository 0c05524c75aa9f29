//! Finds the ids that a registry serves although none of its listed versions has them.
//!
//! Confluent's registry before 5.5 ignores `deleted=true`, and a proxy may drop it. Records still name the ids of the soft-deleted
//! versions. No route lists ids, and they may have gaps of millions, so only those near a listed one are tried.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, TryStreamExt, stream};

use super::{Outcome, RegistryContents, is_same_schema};
use crate::SchemaId;
use crate::registry::{CONCURRENCY, RegistryClient, RegistryFailure, SchemaVersion, if_present};

/// The greatest distance from a listed id.
const DISTANCE_MAX: u32 = 100;

impl RegistryContents {
    /// The unlisted ids of the `source`, whose contents these are, that the `copy` lacks or uses for another schema.
    pub async fn unlisted_ids(&self, source: &RegistryClient, copy: &Self) -> Outcome<Vec<u32>> {
        // A registry with contexts also serves their ids, which an import leaves out on purpose.
        if self.has_contexts || self.subjects.values().any(|subject| !subject.deleted.is_empty()) {
            return Ok(Vec::new());
        }
        let listed = BTreeSet::from_iter(self.versions().map(|one| one.id));
        let around = |id: u32| id.saturating_sub(DISTANCE_MAX).max(1)..=id.saturating_add(DISTANCE_MAX);
        let mut near = BTreeSet::<u32>::new();
        near.extend(listed.iter().copied().chain([0]).flat_map(around));
        near.retain(|id| !listed.contains(id) && i32::try_from(*id).is_ok());
        let each = stream::iter(near).map(|id| async move {
            let found = if_present(source.by_id(SchemaId::Number(id)).await)?;
            Ok::<_, RegistryFailure>(Vec::from_iter(found))
        });
        let served: Vec<SchemaVersion> = each.buffered(CONCURRENCY).try_concat().await?;
        let copied = BTreeMap::from_iter(copy.versions().map(|one| (one.id, &one.text)));
        let is_copied = |one: &SchemaVersion| {
            copied.get(&one.id).is_some_and(|text| is_same_schema((self, &one.text), (copy, *text)))
        };
        Ok(served.iter().filter(|one| !is_copied(one)).map(|one| one.id).collect())
    }
}
