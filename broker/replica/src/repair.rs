//! Finds damage in this broker's replicas, and repairs it from the other replicas
//! (`docs/decisions/0042-replica-repair.md`). The decisions are made by `odradek_broker_core::repair`, whose overview
//! lists the rules.
//!
//! A repair goes through these steps:
//!
//! 1. `checking` verifies a segment, after a read error (a *suspicion*), for the background `scrub`, before a
//!    reassignment completes (`last_replicas`), or for an operator. It *marks* damaged offsets. Reads of them then
//!    fail, and the controller prefers another leader.
//! 2. `job` queries the other replicas about the marked offsets. `query` defines that request, and `answering` responds
//!    to it.
//! 3. `job` carries out the core's decision. Usually `splicing` rewrites the segment with fetched batches, or `copying`
//!    fetches a compacted log again. Offsets that no replica has are reported to the data loss ledger before they are
//!    skipped, unless the ledger is full.
//!
//! Each log directory has three tasks, which sleep while nothing is suspected or due.

mod answering;
mod checking;
mod copying;
mod job;
mod last_replicas;
mod query;
mod scrub;
mod splicing;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use odradek_broker_core::repair::{RepairState, is_within_a_day};
use odradek_broker_storage::{DamageKind, DamageMark, LogDir, LogDirs, ScrubCheckpoint};
use odradek_common::time::Timestamp;
use odradek_common::{ErrorCode, Offset, TopicIdPartition, Uuid};
use odradek_node::World;
use odradek_node::metrics::Counter;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

pub use self::answering::repair_query_sender;
pub use self::checking::CheckedSegment;
pub use self::last_replicas::LastReplicaCheck;
pub use self::scrub::ScrubDescription;
use crate::background::BackgroundTasks;
use crate::config::ReplicaConfigs;
use crate::controller::ControllerChannel;
use crate::following::Fetchers;
use crate::logs::{DirectoryCheckpoints, LogFlusher};
use crate::maintenance::cleaner::LogCleaner;
use crate::opening::UnreadableLogs;
use crate::partition::Partition;
use crate::partition_map::PartitionMap;
use crate::remote::RemoteTier;

/// A disk on which replicas are marked as damaged this many times within a day counts as failing.
const FINDINGS_OF_A_FAILING_DISK: usize = 20;

/// A replica that has damaged offsets, or is copying its log again because it had some.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MarkedReplica {
    pub directory: Uuid,
    pub offsets: Vec<Range<Offset>>,
    pub since: Timestamp,
    pub state: RepairState,
}

/// The parts of the broker that repairs use.
pub struct RepairContext {
    pub world: World,
    pub dirs: Arc<LogDirs>,
    pub partition_map: Arc<PartitionMap>,
    pub configs: Arc<ReplicaConfigs>,
    pub flusher: Arc<LogFlusher>,
    pub fetchers: Arc<Fetchers>,
    pub checkpoints: Arc<DirectoryCheckpoints>,
    pub cleaner: Arc<LogCleaner>,
    pub remote: Option<Arc<RemoteTier>>,
}

pub struct Repairs {
    context: RepairContext,
    marked: watch::Sender<BTreeMap<TopicIdPartition, MarkedReplica>>,
    last_replicas: watch::Sender<BTreeMap<TopicIdPartition, LastReplicaCheck>>,
    by_dir: BTreeMap<Uuid, Arc<DirRepairs>>,
    whole_checks: Mutex<BTreeMap<TopicIdPartition, answering::FullCheck>>,
    /// The unreadable offsets that operators have allowed to be given up. A restart revokes the permission, because the
    /// disk may work again.
    permitted_losses: Mutex<BTreeMap<TopicIdPartition, Range<Offset>>>,
}

/// The state that the repair tasks of one log directory share.
struct DirRepairs {
    dir: Arc<LogDir>,
    has_suspicions: Notify,
    /// The partitions that need a repair job, each with the offsets whose segments the job must check first.
    requests: Mutex<BTreeMap<TopicIdPartition, BTreeSet<Offset>>>,
    has_requests: Notify,
    checkpoint: Mutex<ScrubCheckpoint>,
    /// Held while the scrub checkpoint is written.
    writing: tokio::sync::Mutex<()>,
    configs_changed: Notify,
    scrubbed_bytes: Counter,
    found: Counter,
    /// When the most recent replicas were marked as damaged, oldest first.
    found_at: Mutex<VecDeque<Timestamp>>,

    repaired: Counter,
    fetched_bytes: Counter,
}

impl DirRepairs {
    fn note_finding(&self, now: Timestamp) {
        self.found.increment();
        let mut found_at = self.found_at.lock();
        if found_at.len() == FINDINGS_OF_A_FAILING_DISK {
            found_at.pop_front();
        }
        found_at.push_back(now);
    }

    /// Returns true if damage keeps being found on this disk. The daily repair limit counts partitions, so it would
    /// never flag a disk that damages the same few again and again.
    fn keeps_failing(&self, now: Timestamp) -> bool {
        let found_at = self.found_at.lock();
        found_at.iter().filter(|at| is_within_a_day(**at, now)).count() == FINDINGS_OF_A_FAILING_DISK
    }
}

impl Repairs {
    pub fn new(context: RepairContext) -> Self {
        let of_dir = |dir: &Arc<LogDir>| DirRepairs {
            dir: dir.clone(),
            has_suspicions: Notify::new(),
            requests: Mutex::default(),
            has_requests: Notify::new(),
            checkpoint: Mutex::default(),
            writing: tokio::sync::Mutex::default(),
            configs_changed: Notify::new(),
            scrubbed_bytes: Counter::default(),
            found: Counter::default(),
            found_at: Mutex::default(),
            repaired: Counter::default(),
            fetched_bytes: Counter::default(),
        };
        let by_dir: BTreeMap<_, _> = context.dirs.dirs().map(|dir| (dir.id, Arc::new(of_dir(dir)))).collect();
        for repairs in by_dir.values() {
            let woken = Arc::downgrade(repairs);
            repairs
                .dir
                .findings
                .on_suspicion(move || woken.upgrade().iter().for_each(|it| it.has_suspicions.notify_one()));
        }
        Self {
            context,
            marked: watch::Sender::default(),
            last_replicas: watch::Sender::default(),
            by_dir,
            whole_checks: Mutex::default(),
            permitted_losses: Mutex::default(),
        }
    }

    pub async fn start(self: &Arc<Self>, tasks: &BackgroundTasks, controller: &Arc<dyn ControllerChannel>) {
        for dir in self.by_dir.values() {
            self.read_checkpoint(dir).await;
            tasks.spawn("suspected damage", self.clone().check_suspicions(dir.clone()));
            tasks.spawn("log repair", self.clone().run_jobs(dir.clone(), controller.clone()));
            tasks.spawn("log scrub", self.clone().scrub(dir.clone()));
        }
        tasks.spawn("refused batches", self.clone().report_refusals());
        tasks.spawn("last replicas", self.clone().check_last_replicas());
    }

    pub fn marked(&self) -> watch::Receiver<BTreeMap<TopicIdPartition, MarkedReplica>> {
        self.marked.subscribe()
    }

    pub fn on_configs_changed(&self) {
        self.by_dir.values().for_each(|dir| dir.configs_changed.notify_one());
    }

    /// Publishes a replica's damage marks, and requests a repair job if it has any.
    pub fn on_marks(&self, id: TopicIdPartition, directory: Uuid, marks: &[DamageMark]) {
        self.publish(id, directory, marks);
        if !marks.is_empty() {
            self.request_job(id, directory, None);
        }
    }

    /// Records an operator's permission to give up those of `offsets` that no replica can read.
    ///
    /// # Errors
    ///
    /// Returns INVALID_REQUEST unless the replica is waiting for that decision, and `offsets` spans exactly its damage
    /// marks.
    pub fn permit_loss(&self, id: TopicIdPartition, offsets: Range<Offset>) -> Result<(), ErrorCode> {
        let waits = |replica: &MarkedReplica| {
            let extent = replica.offsets.first().zip(replica.offsets.last()).map(|(first, last)| first.start..last.end);
            replica.state == RepairState::AwaitsOperator && extent.as_ref() == Some(&offsets)
        };
        if !self.marked.borrow().get(&id).is_some_and(waits) {
            return Err(ErrorCode::InvalidRequest);
        }
        self.permitted_losses.lock().insert(id, offsets);
        Ok(())
    }

    /// Publishes a partition's marks, and requests its repair job. A check outside a job must call this or request the
    /// job itself, because readers raise no suspicion at marked offsets, so nothing else would start the job.
    fn on_marks_of(&self, partition: &Partition) {
        if let Some((directory, marks)) = partition.marks() {
            self.on_marks(partition.id, directory, &marks);
        }
    }

    fn publish(&self, id: TopicIdPartition, directory: Uuid, marks: &[DamageMark]) {
        let offsets = Vec::from_iter(marks.iter().map(|mark| mark.offsets.clone()));
        self.marked.send_if_modified(|marked| match marked.get_mut(&id) {
            Some(known) if offsets.is_empty() => {
                known.state != RepairState::CopyingAnew && marked.remove(&id).is_some()
            }
            Some(known) => {
                let is_changed = known.directory != directory || known.offsets != offsets;
                known.directory = directory;
                known.offsets = offsets;
                is_changed
            }
            None if offsets.is_empty() => false,
            None => {
                let since = self.context.world.timestamp();
                marked.insert(id, MarkedReplica { directory, offsets, since, state: RepairState::Repairing });
                self.by_dir.get(&directory).iter().for_each(|dir| dir.note_finding(since));
                true
            }
        });
    }

    fn publish_marks_of(&self, partition: &Partition) {
        if let Some((directory, marks)) = partition.marks() {
            self.publish(partition.id, directory, &marks);
        }
    }

    /// Sets the repair state of a marked replica. Returns true if the replica is marked and its state has changed.
    fn set_state(&self, id: TopicIdPartition, state: RepairState) -> bool {
        self.marked.send_if_modified(|marked| {
            marked.get_mut(&id).is_some_and(|known| std::mem::replace(&mut known.state, state) != state)
        })
    }

    fn unmark(&self, id: TopicIdPartition) {
        self.marked.send_if_modified(|marked| marked.remove(&id).is_some());
        self.permitted_losses.lock().remove(&id);
    }

    /// Requests a repair job for the partition. If `offset` is given, the job first checks the segment that contains
    /// it.
    fn request_job(&self, id: TopicIdPartition, directory: Uuid, offset: Option<Offset>) {
        if let Some(dir) = self.by_dir.get(&directory) {
            dir.requests.lock().entry(id).or_default().extend(offset);
            dir.has_requests.notify_one();
        }
    }
}

impl UnreadableLogs for Repairs {
    fn report_unreadable_log(&self, id: TopicIdPartition, directory: Uuid, offsets: Range<Offset>, state: RepairState) {
        self.on_marks(id, directory, &[DamageMark { offsets, kind: DamageKind::Inaccessible }]);
        self.set_state(id, state);
    }

    fn is_loss_permitted(&self, id: TopicIdPartition, offsets: &Range<Offset>) -> bool {
        let covers = |permitted: &Range<Offset>| permitted.start <= offsets.start && offsets.end <= permitted.end;
        self.permitted_losses.lock().get(&id).is_some_and(covers)
    }
}
