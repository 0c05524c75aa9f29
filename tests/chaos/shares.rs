//! A share group on one tiered partition. It must receive every record, and none again after its acceptance was confirmed.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::ensure;
use odradek_tests::Cluster;
use odradek_tests::share::{ACCEPT, ShareMember, configure_group};

use crate::history::History;
use crate::{ALL, LIVE_LIMIT, has_feature};

const GROUP: &str = "workers";
const PAUSE: Duration = Duration::from_millis(100);

/// `None` if `Shares` is left out or a second version runs.
pub fn join(cluster: &Cluster, history: &History) -> anyhow::Result<Option<ShareMember>> {
    if !has_feature(history, "Shares") {
        return Ok(None);
    }
    configure_group(cluster.bootstrap(), GROUP, &[("share.auto.offset.reset", "earliest")])?;
    ShareMember::join(cluster.bootstrap(), GROUP, "worker", ALL).map(Some)
}

pub fn consume(mut member: ShareMember, history: &History) -> anyhow::Result<()> {
    let mut delivered = BTreeSet::new();
    let mut accepted = BTreeSet::new();
    let mut producers_ended = None;
    loop {
        let fetched = member.fetch(500);
        let offsets = Vec::from_iter(fetched.iter().flatten().map(|record| record.offset));
        let repeated = offsets.iter().find(|offset| accepted.contains(*offset));
        ensure!(repeated.is_none(), "offset {repeated:?} of {ALL}-0 is delivered after its acceptance");
        delivered.extend(offsets.iter().copied());
        for run in offsets.chunk_by(|one, next| one + 1 == *next) {
            if member.acknowledge(run[0], run[run.len() - 1], ACCEPT).is_ok() {
                accepted.extend(run.iter().copied());
            }
        }
        let end = history.ends.lock().as_ref().map(|ends| ends.get(&0).copied().unwrap_or(0));
        if let Some(end) = end {
            let Some(missing) = (0..end).find(|offset| !delivered.contains(offset)) else { break };
            let waited = producers_ended.get_or_insert_with(Instant::now).elapsed();
            ensure!(waited < LIVE_LIMIT, "offset {missing} of {ALL}-0 is never delivered: {:?}", fetched.err());
        }
        std::thread::sleep(PAUSE);
    }
    history.count("records delivered to a share group, none after its acceptance", delivered.len() as u64);
    Ok(())
}
