//! Failures that the console observes itself, because the controllers' history of metadata changes cannot contain them:
//! a controller failover changes no metadata, nothing is recorded without an active controller, and Apache Kafka keeps
//! no such history.
//!
//! One task compares each cluster snapshot with the previous one. The newest incidents are stored in `incidents.json`.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;

use odradek_common::fs::{read_file, write_file_atomically};
use odradek_operations::insight::evidence::{BrokerState, MetadataDoubt};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::state::Site;
use crate::watch::{ClusterPart, ClusterSnapshot, ClusterWatcher};

const FILE: &str = "incidents.json";
const FILE_BYTES_MAX: u64 = 1 << 20;
const INCIDENTS_MAX: usize = 500;
/// How long there must be no active controller before the quorum counts as lost. A shorter gap is just an election or a
/// slow response.
const QUORUM_LOSS_MS_MIN: i64 = 3_000;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Incident {
    /// When the console noticed the incident.
    pub at_ms: i64,
    pub kind: IncidentKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum IncidentKind {
    Failover {
        from: i32,
        to: i32,
    },
    QuorumLost,
    /// The quorum has recovered, with the same active controller as before it was lost.
    QuorumReturned(i32),
    BrokerLost(i32),
    NoResponse,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct StoredIncidents {
    cluster_id: Option<String>,
    /// The recorded incidents, newest first.
    incidents: VecDeque<Incident>,
}

/// A shared handle to the recorded incidents. Cheap to clone.
#[derive(Clone)]
pub struct IncidentLog(Arc<Mutex<StoredIncidents>>);

impl IncidentLog {
    pub fn start(site: &Site, watcher: &ClusterWatcher) -> Self {
        let stored = match read_file(&*site.world.fs, &site.dir.join(FILE), FILE_BYTES_MAX) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(StoredIncidents::default()),
            bytes => bytes.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)),
        };
        let log = Self(Arc::new(Mutex::new(stored.inspect_err(warn).unwrap_or_default())));

        let shared = log.clone();
        let own_site = site.clone();
        let watcher = watcher.clone();
        site.spawn("incidents", async move || {
            tokio::select! {
                biased;
                () = own_site.shutdown.cancelled() => {}
                () = shared.follow(&own_site, &watcher) => {}
            }
        });
        log
    }

    pub fn newest_first(&self) -> Vec<Incident> {
        self.0.lock().incidents.iter().copied().collect()
    }

    async fn follow(&self, site: &Site, watcher: &ClusterWatcher) {
        let mut snapshots = watcher.subscribe();
        let mut witness = IncidentObserver::default();
        while snapshots.changed().await.is_ok() {
            let snapshot = snapshots.borrow_and_update().clone();
            if snapshot.cluster_id.is_some() && snapshot.cluster_id != self.0.lock().cluster_id {
                *self.0.lock() = StoredIncidents { cluster_id: snapshot.cluster_id.clone(), ..Default::default() };
                witness = IncidentObserver::default();
            }

            let seen = witness.observe(&snapshot);
            if seen.is_empty() {
                continue;
            }

            let stored = {
                let mut stored = self.0.lock();
                seen.into_iter()
                    .for_each(|kind| stored.incidents.push_front(Incident { at_ms: snapshot.taken_ms, kind }));
                stored.incidents.truncate(INCIDENTS_MAX);
                stored.clone()
            };

            // Blocking I/O is acceptable here, because this task has its own thread.
            let bytes = serde_json::to_vec(&stored).map_err(io::Error::from);
            if let Err(error) =
                bytes.and_then(|bytes| write_file_atomically(&*site.world.fs, &site.dir.join(FILE), &bytes))
            {
                warn(&error);
            }
        }
    }
}

fn warn(error: &io::Error) {
    tracing::warn!(event = "console.incident_file", %error, "{FILE} cannot be used; charts may lack earlier failovers");
}

/// Detects incidents by comparing successive snapshots. It reports a failure only after it has seen the healthy state,
/// so a console that starts during an outage does not record a wrong start time.
#[derive(Default)]
struct IncidentObserver {
    was_reachable: bool,
    /// The ID of the controller that was last seen active.
    active: Option<i32>,
    inactive_since_ms: Option<i64>,
    is_quorum_lost: bool,
    /// The brokers that were seen responding, and have not been found lost since.
    brokers: BTreeSet<i32>,
}

impl IncidentObserver {
    fn observe(&mut self, snapshot: &ClusterSnapshot) -> Vec<IncidentKind> {
        let was_reachable = std::mem::replace(&mut self.was_reachable, snapshot.outage().is_none());
        // Nodes that refuse the console's login have not failed.
        if !self.was_reachable || snapshot.is_refused(ClusterPart::Quorum) {
            self.inactive_since_ms = None;
            let is_silent = snapshot.outage().is_some_and(|outage| !outage.is_refusal);
            return Vec::from_iter((was_reachable && is_silent).then_some(IncidentKind::NoResponse));
        }

        let nodes = &snapshot.nodes;
        let mut seen = Vec::new();
        if let Some(to) = nodes.quorum.as_ref().and_then(|quorum| quorum.active) {
            self.inactive_since_ms = None;
            let from = self.active.replace(to).filter(|from| *from != to);
            let has_returned = std::mem::take(&mut self.is_quorum_lost).then_some(IncidentKind::QuorumReturned(to));
            seen.extend(from.map(|from| IncidentKind::Failover { from, to }).or(has_returned));
        } else if self.active.is_some() && !self.is_quorum_lost {
            let since_ms = *self.inactive_since_ms.get_or_insert(snapshot.taken_ms);
            self.is_quorum_lost = snapshot.taken_ms - since_ms >= QUORUM_LOSS_MS_MIN;
            seen.extend(self.is_quorum_lost.then_some(IncidentKind::QuorumLost));
        }

        // Report a lost broker only if the controllers' history cannot record it: while the metadata is frozen, or on
        // Apache Kafka.
        for (id, state) in &nodes.brokers {
            let is_unrecorded = match state {
                BrokerState::Responding => {
                    self.brokers.insert(*id);
                    continue;
                }
                BrokerState::Silent if nodes.doubt == Some(MetadataDoubt::Frozen) => true,
                BrokerState::Down => snapshot.is_kafka(),
                _ => continue,
            };
            seen.extend((self.brokers.remove(id) && is_unrecorded).then_some(IncidentKind::BrokerLost(*id)));
        }
        seen
    }
}

#[cfg(test)]
mod tests {
    use odradek_operations::insight::evidence::NodeStates;
    use odradek_operations::insight::quorum::QuorumHealth;

    use super::IncidentKind::*;
    use super::*;

    #[test]
    fn each_failure_that_the_history_lacks_is_reported_once() {
        use BrokerState::*;
        let mut witness = IncidentObserver::default();
        for (step, (active, silent, broker, expected)) in [
            (None, 2, Silent, vec![]),
            (Some(101), 0, Responding, vec![]),
            (None, 1, Responding, vec![]),
            (Some(102), 1, Silent, vec![Failover { from: 101, to: 102 }]),
            (Some(102), 1, Down, vec![]),
            (Some(102), 1, Responding, vec![]),
            (None, 2, Silent, vec![BrokerLost(1)]),
            (None, 2, Silent, vec![QuorumLost]),
            (None, 2, Silent, vec![]),
            (Some(102), 0, Down, vec![QuorumReturned(102)]),
        ]
        .into_iter()
        .enumerate()
        {
            let quorum = Some(QuorumHealth { voters: 3, active, silent: vec![0; silent], ..Default::default() });
            let doubt = active.is_none().then_some(MetadataDoubt::Frozen);
            let nodes = NodeStates { brokers: [(1, broker)].into(), quorum, doubt };
            let snapshot = ClusterSnapshot { nodes, taken_ms: step as i64 * 5_000, ..Default::default() };
            assert_eq!(witness.observe(&snapshot), expected, "step {step}");
        }

        for (taken_ms, part) in
            [(60_000, ClusterPart::Quorum), (70_000, ClusterPart::Quorum), (80_000, ClusterPart::Metadata)]
        {
            let gaps = vec![crate::watch::ReadingGap { part, is_refusal: true, ..Default::default() }];
            assert_eq!(
                witness.observe(&ClusterSnapshot { gaps, taken_ms, ..Default::default() }),
                [],
                "a refused login"
            );
        }
    }
}
