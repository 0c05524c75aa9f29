//! The topics whose creation a broker's end has interrupted. Only their logs may be missing without a fault of a disk.

use std::collections::BTreeMap;

use anyhow::Result;
use odradek_tests::Cluster;
use odradek_tests::cluster::Node;
use odradek_wire::Uuid;
use parking_lot::Mutex;

/// `None` if a broker is down.
type BrokerPids = Option<Vec<u32>>;

#[derive(Default)]
pub struct TopicCreations(Mutex<CreationsState>);

#[derive(Default)]
struct CreationsState {
    /// The brokers' processes at the start of each creation that is under way.
    running: BTreeMap<String, BrokerPids>,
    /// Whether each finished creation was interrupted. A name that is used only once has no id here.
    finished: BTreeMap<(String, Option<Uuid>), bool>,
}

impl TopicCreations {
    /// Runs `create`, which creates partitions of a topic and writes to each of them. No other topic may have that name.
    pub fn watch<T>(&self, cluster: &Cluster, name: &str, create: impl FnOnce() -> Result<T>) -> Result<T> {
        self.watch_with_id(cluster, name, create, |_| None)
    }

    /// As `watch`, for a name that is used again.
    pub fn watch_with_id<T>(
        &self,
        cluster: &Cluster,
        name: &str,
        create: impl FnOnce() -> Result<T>,
        id: fn(&T) -> Option<Uuid>,
    ) -> Result<T> {
        let before = broker_pids(cluster);
        self.0.lock().running.insert(name.to_owned(), before.clone());
        let created = create()?;
        let was_interrupted = is_interrupted(&before, &broker_pids(cluster));
        let mut state = self.0.lock();
        state.running.remove(name);
        state.finished.insert((name.to_owned(), id(&created)), was_interrupted);
        Ok(created)
    }

    /// Whether a broker may have ended before it had created a log of this topic.
    pub fn may_lack_log(&self, cluster: &Cluster, name: &str, id: Uuid) -> bool {
        let now = broker_pids(cluster);
        self.0.lock().may_lack_log(name, id, &now)
    }
}

impl CreationsState {
    fn may_lack_log(&self, name: &str, id: Uuid, now: &BrokerPids) -> bool {
        let finished = [Some(id), None].into_iter().find_map(|id| self.finished.get(&(name.to_owned(), id)).copied());
        finished.unwrap_or_else(|| self.running.get(name).is_some_and(|before| is_interrupted(before, now)))
    }
}

fn broker_pids(cluster: &Cluster) -> BrokerPids {
    cluster.brokers().map(Node::pid).collect()
}

fn is_interrupted(before: &BrokerPids, now: &BrokerPids) -> bool {
    before.is_none() || before != now
}

#[test]
fn an_interrupted_creation_excuses_only_its_own_topic() {
    let ids = [1, 2, 3].map(|byte| Uuid([byte; 16]));
    let mut state = CreationsState::default();
    state.finished.insert(("reused".to_owned(), Some(ids[0])), true);
    state.finished.insert(("reused".to_owned(), Some(ids[1])), false);
    state.running.insert("reused".to_owned(), Some(vec![7]));
    state.finished.insert(("once".to_owned(), None), true);
    assert_eq!(ids.map(|id| state.may_lack_log("reused", id, &Some(vec![7]))), [true, false, false]);
    assert_eq!(ids.map(|id| state.may_lack_log("reused", id, &Some(vec![8]))), [true, false, true]);
    assert_eq!(["once", "other"].map(|name| state.may_lack_log(name, ids[0], &None)), [true, false]);
}
