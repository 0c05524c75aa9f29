//! Finds the ids that a registry serves although none of its listed versions has them.
//!
//! Confluent's registry before 5.5 ignores `deleted=true`, and a proxy may drop it on some routes. Records still name the ids of the soft-deleted
//! versions. No route lists ids, and they may have gaps of millions, so only those near a listed one are tried.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, stream};

use super::contents::has_context;
use super::{Outcome, RegistryContents, is_same_schema};
use crate::SchemaId;
use crate::registry::{CONCURRENCY, RegistryClient, RegistryFailure, SchemaVersion, if_present};

/// The greatest distance from a listed id.
const DISTANCE_MAX: u32 = 100;

#[derive(Default)]
pub struct UnlistedIds {
    /// The source serves them, and the copy lacks them or uses them for other schemas.
    pub missing: Vec<u32>,
    /// The source has neither served them nor said that it lacks them.
    pub unknown: Vec<(u32, RegistryFailure)>,
}

impl RegistryContents {
    /// Asks the `source`, whose contents these are.
    pub async fn unlisted_ids(&self, source: &RegistryClient, copy: &Self) -> Outcome<UnlistedIds> {
        let mut unlisted = UnlistedIds::default();
        let listed = BTreeSet::from_iter(self.versions().map(|one| one.id));
        let around = |id: u32| id.saturating_sub(DISTANCE_MAX).max(1)..=id.saturating_add(DISTANCE_MAX);
        let mut near = BTreeSet::<u32>::new();
        near.extend(listed.iter().copied().chain([0]).flat_map(around));
        near.retain(|id| !listed.contains(id) && i32::try_from(*id).is_ok());
        let copied = BTreeMap::from_iter(copy.versions().map(|one| (one.id, &one.text)));
        let is_copied = |one: &SchemaVersion| {
            copied.get(&one.id).is_some_and(|text| is_same_schema((self, &one.text), (copy, *text)))
        };
        let each = stream::iter(near).map(|id| async move { (id, self.served(source, id).await) });
        let mut answers = each.buffered(CONCURRENCY);
        while let Some((id, answer)) = answers.next().await {
            match answer {
                Ok(Some(one)) if !is_copied(&one) => unlisted.missing.push(id),
                Ok(_) => {}
                Err(failure) if failure.is_general() => return Err(failure),
                Err(failure) => unlisted.unknown.push((id, failure)),
            }
        }
        Ok(unlisted)
    }

    /// A registry with contexts also serves their ids, which an import leaves out on purpose.
    async fn served(&self, source: &RegistryClient, id: u32) -> Outcome<Option<SchemaVersion>> {
        let found = if_present(source.by_id(SchemaId::Number(id)).await)?;
        if found.is_some() && self.has_contexts {
            let versions = source.versions_of_id(id).await?;
            if !versions.is_empty() && versions.iter().all(|version| has_context(&version.subject)) {
                return Ok(None);
            }
        }
        Ok(found)
    }
}
