//! The operator's mistakes with the object store.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use odradek_common::remote::StoreLocation;
use odradek_common::rng::Rng;
use odradek_remote::{OWNERS, ObjectKey, StoreClient};

use super::{ErringOperator, draw};
use crate::cluster::Cluster;
use crate::scripts::ask;
use crate::store::{SimStore, StoreFault};

/// Requests that are on their way end within this time, and so does the deletion that follows a read.
const SETTLING: Duration = Duration::from_millis(300);

pub(super) fn toggle_mount(_: &mut ErringOperator, cluster: &mut Cluster<'_>) {
    // An empty directory before the first claim is a store like any other.
    if cluster.store.own_objects().keys().any(|key| ObjectKey::parse(key).is_some()) {
        cluster.store.set_mounted(!cluster.store.is_mounted());
    }
}

/// As a lifecycle rule or a careless command does. No broker can know of a loss between its read and its deletion, so none is there.
pub(super) fn expire_objects(operator: &mut ErringOperator, cluster: &mut Cluster<'_>) {
    cluster.store.set_mounted(true);
    cluster.store.set_fault(Some(StoreFault::Outage));
    cluster.run_for(SETTLING);
    operator.records.check_disks(cluster);
    let suffix = draw(cluster, &[".segment", ".segment", ".manifest", ""]);
    let one_in = draw(cluster, &[1, 3, 10]);
    for key in cluster.store.keys().into_iter().filter(|key| ObjectKey::parse(key).is_some() && key.ends_with(suffix)) {
        if cluster.rng.below(one_in) == 0 {
            cluster.note(format_args!("{key} expires"));
            operator.records.note_expiry(&cluster.store.object(&key).unwrap_or_default());
            cluster.store.set_object(&key, None);
        }
    }
    operator.records.note_destruction(cluster, &[]);
    cluster.store.set_fault(None);
}

/// Copies the live store as `rsync` does, and previews the restore of the copy. Exactly the offsets that it promises can be read.
pub(super) fn copy(_: &mut ErringOperator, cluster: &mut Cluster<'_>) {
    let copy = SimStore::new(cluster.rng.next_u64());
    let directory = |key: &str| key[..=key.rfind('/').unwrap_or_default()].to_owned();
    let mut directories = Vec::from_iter(BTreeSet::from_iter(cluster.store.keys().iter().map(|key| directory(key))));
    while !directories.is_empty() {
        let next = directories.swap_remove(cluster.rng.below(directories.len() as u64) as usize);
        let listed = Vec::from_iter(cluster.store.keys().into_iter().filter(|key| directory(key) == next));
        let pause = Duration::from_millis(cluster.rng.below(1_500));
        cluster.run_for(pause);
        listed.iter().for_each(|key| copy.set_object(key, cluster.store.object(key)));
    }
    let history = cluster.history.clone();
    ask(cluster, "a copy is surveyed", move |world| async move {
        let location = StoreLocation::Directory("/copy".into());
        let store = StoreClient { world, store: Arc::new(copy), location, timeout: Duration::from_secs(30) };
        // The copy may have no backup.
        let Ok(survey) = store.survey(None, None).await else { return };
        store.write_rebuilt(&survey).await.expect("the copy has no faults");
        let logs = survey.contents.topics.iter().flat_map(|topic| &topic.logs);
        for (log, loss) in logs.zip(&survey.partitions) {
            let Some(root) = log.head.as_ref().and_then(|head| ObjectKey::parse(&head.manifest)) else { continue };
            let check = store.check(root, loss.start_offset..loss.end_offset, true).await.expect("no faults");
            let unreadable = BTreeSet::from_iter(check.faults.iter().flat_map(|one| one.start_offset..one.end_offset));
            let named = BTreeSet::from_iter(loss.missing.iter().flat_map(|(start, end)| *start..*end));
            if unreadable != named {
                history
                    .broken(format!("rule 19: a copy lacks the offsets {unreadable:?}, and its preview is {loss:?}"));
            }
            history.count_work("previews compared");
        }
    });
}

/// Another cluster holds the store for a while. This one deletes nothing there.
pub(super) fn take_over(_: &mut ErringOperator, cluster: &mut Cluster<'_>) {
    cluster.store.set_mounted(true);
    let claims = cluster.store.own_objects().into_iter().filter(|(key, _)| key.starts_with(OWNERS));
    let claims = Vec::from_iter(claims);
    if !cluster.store.keys().iter().any(|key| ObjectKey::parse(key).is_some()) {
        return;
    }
    claims.iter().for_each(|(key, _)| cluster.store.set_object(key, None));
    cluster.run_for(SETTLING);
    let inherited = cluster.store.keys();
    let pause = Duration::from_millis(2_000 + cluster.rng.below(6_000));
    cluster.run_for(pause);
    if let Some(key) = inherited.iter().find(|key| cluster.store.object(key).is_none()) {
        cluster.fail(&format!("rule 18: {key} is deleted from a store that was taken over"));
    }
    claims.into_iter().for_each(|(key, body)| cluster.store.set_object(&key, Some(body)));
}
