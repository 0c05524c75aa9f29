//! Checks the object store after the last fault. It has one claim, two backups at most, one manifest for each partition with remote records, and exactly the
//! objects that these manifests reach. That a manifest is the one of its partition's head shows when clients read all records.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use odradek_remote::{BackupKey, Manifest, ManifestPage, OWNERS, ObjectKey, ObjectKind, is_heritage};

use crate::cluster::Cluster;
use crate::store::SimStore;

/// Covers the longest pause after failed uploads, and the sweep that follows.
const TIDY_MAX: Duration = Duration::from_secs(90);

/// Waits until the store lacks nothing, and has no orphan but those that are left to the daily sweep.
pub fn until_tidy(cluster: &mut Cluster<'_>) {
    let end = cluster.elapsed() + TIDY_MAX;
    while let Some(disorder) = disorder(&cluster.store) {
        if cluster.elapsed() >= end {
            cluster.fail(&format!("store: {disorder}"));
        }
        cluster.run_for(Duration::from_millis(250));
    }
    cluster.history.count_work_by("object in the store", cluster.store.keys().len() as u64);
}

fn disorder(store: &SimStore) -> Option<String> {
    if store.has_late_writes() {
        return Some("a write is on its way".to_owned());
    }
    let (claims, others): (Vec<_>, Vec<_>) = store.keys().into_iter().partition(|key| key.starts_with(OWNERS));
    if claims.len() != 1 {
        return Some(format!("the claims are {claims:?}"));
    }
    let (backups, others): (Vec<_>, Vec<_>) = others.into_iter().partition(|key| BackupKey::parse(key).is_some());
    if !(1..=2).contains(&backups.len()) {
        return Some(format!("the backups are {backups:?}"));
    }
    let stored: BTreeSet<String> = others.into_iter().filter(|key| !key.contains("/inherited/")).collect();
    // Keys ascend by generation, so the newest manifest of each partition stays.
    let manifests: BTreeMap<_, _> = (stored.iter().filter_map(|key| ObjectKey::parse(key)))
        .filter(|key| key.kind == ObjectKind::Manifest)
        .map(|key| (key.partition, key))
        .collect();
    let mut reached = BTreeSet::new();
    for manifest in manifests.into_values() {
        let Some(keys) = reached_from(store, manifest) else {
            return Some(format!("{manifest} or one of its pages cannot be read"));
        };
        if keys.iter().any(|key| key.id.incarnation != manifest.id.incarnation) {
            let own = stored.iter().filter_map(|key| ObjectKey::parse(key));
            let mut own =
                own.filter(|key| (key.partition, key.id.incarnation) == (manifest.partition, manifest.id.incarnation));
            let Some(page) = own.find(is_heritage) else {
                return Some(format!("{manifest} has no page of its heritage"));
            };
            reached.insert(page.to_string());
        }
        reached.extend(keys.iter().map(ToString::to_string));
    }
    let missing = reached.difference(&stored).next().map(|key| format!("{key} is missing"));
    let orphan = stored.difference(&reached).find(|key| !store.is_overdue(key));
    missing.or_else(|| orphan.map(|key| format!("{key} is an orphan")))
}

fn reached_from(store: &SimStore, root: ObjectKey) -> Option<Vec<ObjectKey>> {
    let Manifest { start, pages, mut segments } = Manifest::decode(&store.object(&root.to_string())?).ok()?;
    let mut keys = vec![root];
    for page in pages {
        let key = ObjectKind::Page.key(root.partition, page.id);
        segments.extend(ManifestPage::decode(&store.object(&key.to_string())?).ok()?.segments);
        keys.push(key);
    }
    let live = segments.iter().filter(|segment| segment.end > start);
    keys.extend(live.map(|segment| ObjectKind::Segment.key(root.partition, segment.id)));
    Some(keys)
}
