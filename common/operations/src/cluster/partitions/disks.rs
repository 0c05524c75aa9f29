//! Moves replicas between the log directories of their brokers (KIP-113).
//!
//! Only the replica's own broker knows about such a move. It lists the copy as a future replica until the copy replaces
//! the current one.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use odradek_client::error::{ClientError, ErrorKind};
use odradek_common::ErrorCode;
use odradek_proto::admin::{AlterReplicaLogDirsRequest, PartitionName, PartitionOutcome};
use serde::Serialize;

use crate::Client;
use crate::cluster::{BrokerClient, usage};

/// A replica, and the log directory that it should move to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct DiskMove {
    pub topic: String,
    pub partition: i32,
    pub broker: i32,
    pub directory: String,
}

#[derive(Clone, Debug, Serialize)]
pub struct RunningDiskMove {
    #[serde(flatten)]
    pub to: DiskMove,
    pub from: String,
    /// Invariant: at most `bytes_total`.
    pub bytes_done: u64,
    pub bytes_total: u64,
}

/// The log directory of each current and future replica, as reported by the brokers.
#[derive(Default)]
pub struct ReplicaPlaces {
    /// The directory and size in bytes of each current replica, by topic, partition and broker.
    current: BTreeMap<(String, i32, i32), (String, u64)>,
    future: BTreeMap<(String, i32, i32), (String, u64)>,
    /// The error of each broker that did not report.
    pub gaps: Vec<ClientError>,
}

impl ReplicaPlaces {
    /// Reads the log directories of the brokers `ids`, or of all live brokers if `ids` is empty.
    pub async fn read(brokers: &mut BrokerClient, ids: Vec<i32>) -> Result<Self, ClientError> {
        let (dirs, gaps) = usage::log_dirs(brokers, ids).await?;
        let mut places = Self { gaps, ..Self::default() };
        for dir in dirs {
            for one in dir.replicas {
                let map = if one.future { &mut places.future } else { &mut places.current };
                let place = (dir.path.clone(), one.size_bytes.max(0).unsigned_abs());
                map.insert((one.topic, one.partition, dir.broker_id), place);
            }
        }
        Ok(places)
    }

    pub fn running(&self) -> Vec<RunningDiskMove> {
        let copies = self.future.iter().map(|((topic, partition, broker), (directory, _))| DiskMove {
            topic: topic.clone(),
            partition: *partition,
            broker: *broker,
            directory: directory.clone(),
        });
        copies.filter_map(|to| self.progress(&to)).collect()
    }

    /// Returns the progress of a move, or `None` if the broker is not copying the replica to that directory.
    pub fn progress(&self, to: &DiskMove) -> Option<RunningDiskMove> {
        let (_, done) = self.future.get(&to.replica()).filter(|(directory, _)| *directory == to.directory)?;
        let (from, bytes_total) = self.current.get(&to.replica())?.clone();
        Some(RunningDiskMove { to: to.clone(), from, bytes_done: bytes_total.min(*done), bytes_total })
    }

    pub fn has_arrived(&self, to: &DiskMove) -> bool {
        self.current.get(&to.replica()).is_some_and(|(directory, _)| *directory == to.directory)
    }
}

impl DiskMove {
    fn replica(&self) -> (String, i32, i32) {
        (self.topic.clone(), self.partition, self.broker)
    }
}

pub fn brokers_of(moves: &[DiskMove]) -> Vec<i32> {
    Vec::from_iter(BTreeSet::from_iter(moves.iter().map(|one| one.broker)))
}

/// Fails unless each target directory is online on its broker. Also normalises each path to the broker's spelling, such
/// as without a trailing slash.
pub async fn check_directories(client: &Client, moves: &mut [DiskMove]) -> Result<(), ClientError> {
    if moves.is_empty() {
        return Ok(());
    }

    let (dirs, mut gaps) = usage::log_dirs(&mut client.brokers().await?, brokers_of(moves)).await?;
    if let Some(gap) = gaps.pop() {
        return Err(gap);
    }

    for DiskMove { broker, directory, .. } in moves {
        let of_broker = || dirs.iter().filter(|dir| dir.broker_id == *broker);
        let usable = || of_broker().filter(|dir| dir.error.is_empty());
        let Some(found) = usable().find(|dir| Path::new(&dir.path) == Path::new(directory)) else {
            let is_offline = of_broker().any(|dir| Path::new(&dir.path) == Path::new(directory));
            return Err(ClientError::failed(format!(
                "{directory} is {} log directory of broker {broker}, so nothing is moved; choose one of {}",
                if is_offline { "an offline" } else { "not a" },
                Vec::from_iter(usable().map(|dir| dir.path.as_str())).join(", ")
            )));
        };
        directory.clone_from(&found.path);
    }
    Ok(())
}

/// Starts moving existing replicas to other log directories. Returns the outcome of each move.
pub async fn start(client: &Client, moves: &[DiskMove]) -> Result<Vec<PartitionOutcome>, ClientError> {
    alter(client, moves.iter(), false).await
}

/// Returns the disk moves of the partitions whose reassignment succeeded in `outcomes`.
pub fn due_after(moves: &[DiskMove], outcomes: &[PartitionOutcome]) -> Vec<DiskMove> {
    let begun = outcomes.iter().filter(|one| one.error.is_empty());
    let begun: BTreeSet<_> = begun.map(|one| (&one.topic, one.partition)).collect();
    moves.iter().filter(|one| begun.contains(&(&one.topic, one.partition))).cloned().collect()
}

/// Starts the disk moves that [`due_after`] selects, and merges their errors into `outcomes`.
///
/// Retries until the replicas that the reassignment adds exist, or the timeout expires.
pub async fn start_after(
    client: &Client,
    moves: &[DiskMove],
    outcomes: &mut Vec<PartitionOutcome>,
) -> Result<(), ClientError> {
    let due = due_after(moves, outcomes);
    let remedy = "the moves between brokers have begun, and the same command starts those between disks";
    let of_disks = alter(client, due.iter(), true).await.map_err(|error| error.with_remedy(remedy))?;
    merge(outcomes, of_disks);
    Ok(())
}

/// Cancels moves by requesting each replica's current directory, which makes the broker drop the future replica.
pub async fn cancel(
    client: &Client,
    moves: impl Iterator<Item = &RunningDiskMove>,
) -> Result<Vec<PartitionOutcome>, ClientError> {
    let back: Vec<_> = moves.map(|one| DiskMove { directory: one.from.clone(), ..one.to.clone() }).collect();
    start(client, &back).await
}

/// Merges `more` into `outcomes`, keeping one outcome per partition: its first error, if it has any.
pub fn merge(outcomes: &mut Vec<PartitionOutcome>, more: Vec<PartitionOutcome>) {
    let key = |one: &PartitionOutcome| (one.topic.clone(), one.partition);
    let mut positions: BTreeMap<_, _> = outcomes.iter().map(key).zip(0..).collect();
    for one in more {
        let position = *positions.entry(key(&one)).or_insert(outcomes.len());
        match outcomes.get_mut(position) {
            Some(known) if known.error.is_empty() => *known = one,
            Some(_) => {}
            None => outcomes.push(one),
        }
    }
}

async fn alter(
    client: &Client,
    moves: impl Iterator<Item = &DiskMove>,
    awaits_replicas: bool,
) -> Result<Vec<PartitionOutcome>, ClientError> {
    let mut by_directory = BTreeMap::<_, Vec<_>>::new();
    for one in moves {
        let name = PartitionName { topic: one.topic.clone(), partition: Some(one.partition) };
        by_directory.entry((one.broker, one.directory.clone())).or_default().push(name);
    }
    let mut outcomes = Vec::new();
    if by_directory.is_empty() {
        return Ok(outcomes);
    }
    let mut brokers = client.brokers().await?;
    for ((broker, path), partitions) in by_directory {
        let request = AlterReplicaLogDirsRequest { broker_id: Some(broker), path, partitions, ..Default::default() };
        outcomes.extend(alter_until_settled(&mut brokers, &request, awaits_replicas).await?);
    }
    Ok(outcomes)
}

/// Sends the request, and retries while the broker is unreachable or, with `awaits_replicas`, lacks a replica. Retrying
/// is safe, because it does not affect moves that have already started.
async fn alter_until_settled(
    brokers: &mut BrokerClient,
    request: &AlterReplicaLogDirsRequest,
    awaits_replicas: bool,
) -> Result<Vec<PartitionOutcome>, ClientError> {
    let retries = brokers.retries();
    loop {
        let result = brokers.relayed_change("log directories", request).await.map(|response| response.partitions);
        let is_early = |one: &PartitionOutcome| one.error == ErrorCode::ReplicaNotAvailable.name();
        let may_pass = match &result {
            Ok(outcomes) => awaits_replicas && outcomes.iter().any(is_early),
            Err(error) => error.kind == ErrorKind::Unreachable,
        };
        if !may_pass || retries.is_over() {
            return result;
        }
        retries.pause().await;
    }
}
