//! Faults that hit a cluster under load. Each kind has a name, under which the report counts it. The seed draws its victims
//! and duration ([`inject`], [`overlap`]), or a script sets them ([`on`], [`start`]).
//!
//! A fault begins and ends in separate steps, so that several can overlap. Its cost ([`FaultCost`]) determines when it is
//! allowed, because the oracles never relax their rules: two faults that each take one replica's unsynced records must not
//! overlap, and one that takes those of all replicas needs topics without write caching.

mod clock;
mod copies;
mod crash;
mod damage;
mod disk;
mod hands;
mod identity;
mod network;
mod segments;

use std::time::Duration;

use odradek_common::rng::Rng;

pub(crate) use crash::interrupt_start;
pub use damage::flip_bit;
pub use network::{between_sites, part_sites};

use crate::cluster::Cluster;

/// Upper bound for the duration of most random faults, in milliseconds.
const FAULT_MS_MAX: u64 = 8_200;

/// Upper bound for recovery, such as the end of a broker's session or a new copy of a log.
pub const HEALING_MAX: Duration = Duration::from_secs(120);

/// The acknowledged records that a fault may remove.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FaultCost {
    /// None: the nodes keep their page caches and disks.
    Nothing,
    /// The records of one broker, or those that it had not synced. `min.insync.replicas=2` guarantees that another broker
    /// has them. All other replicas must therefore be in sync before the fault, and no second broker may lose anything
    /// until they are again.
    OneReplica,
    /// The unsynced records of all brokers. Only a topic with write caching can lose committed records.
    AllUnsynced,
}

/// Defines the kinds of fault, each with its name in reports.
macro_rules! faults {
    ($($fault:ident = $name:literal,)*) => {
        /// A kind of fault.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum Fault {
            $($fault,)*
        }

        use Fault::*;

        impl Fault {
            pub const ALL: &[Fault] = &[$($fault,)*];

            /// The name in reports.
            pub fn name(self) -> &'static str {
                match self {
                    $($fault => $name,)*
                }
            }
        }
    };
}

faults! {
    KillBroker = "kill broker",
    LoseUnsyncedOfBroker = "lose all unsynced of broker",
    PowerOffBroker = "power off broker",
    RemountBroker = "file system of broker mounted again",
    LongAbsence = "broker away beyond delete.retention.ms",
    KillController = "kill controller",
    LoseUnsyncedOfController = "lose all unsynced of controller",
    PowerOffController = "power off controller",
    KillAllBrokers = "kill all brokers",
    PowerOffAllBrokers = "power off all brokers",
    RemountAllBrokers = "file systems of all brokers mounted again",
    KillAllNodes = "kill all nodes",
    PowerOffAllNodes = "power off all nodes",
    PowerOffDuringStart = "power off all nodes, and again during their start",
    LoseMinorityOfControllers = "lose minority of controllers",
    LoseMajorityOfControllers = "lose majority of controllers",
    RestartAllInTurn = "restart all in turn",
    DamageLog = "flip bit in log",
    DamageRunningBroker = "flip bit in log of running broker",
    DamageAllReplicas = "flip bits in all replicas",
    DamageDuringRepair = "flip bit and power off during repair",
    ZeroedBlock = "block of segment zeroed",
    ShortSegment = "end of segment cut off",
    DamageAbortIndex = "flip bit in index of aborted transactions",
    DamageIndex = "flip bit in index",
    DamageTimeIndex = "flip bit in time index",
    DamageCheckpoint = "flip bit in checkpoint",
    DamageProducerSnapshot = "flip bit in producer snapshot",
    DamageJournal = "power off broker and flip bit in journal",
    DamageControllerSnapshot = "flip bit in controller snapshot",
    DamageRaftLog = "flip bit in Raft log",
    FullDisk = "full disk",
    FailedReads = "failed reads",
    FailedWrites = "failed writes",
    FailedSync = "failed sync",
    SlowDisk = "slow disk",
    SlowCalls = "slow calls to a log directory",
    StalledDirectory = "stalled log directory",
    ReadOnlyDisk = "read-only disk",
    FailedLogDir = "failed log directory",
    LoseMessages = "lose messages",
    LongDelays = "long delays",
    SlowLink = "slow link",
    PartBrokerAndController = "part broker and controller",
    PartBrokers = "part brokers",
    PartControllers = "part controllers",
    LonelyController = "controller cut off from the other controllers",
    PartOneWay = "part one way",
    IsolateNode = "isolate node",
    PartHalves = "part halves",
    HoldMessages = "hold and release messages",
    ClockForward = "clock jumps forward",
    ClockBackward = "clock jumps backward",
    ClockDrift = "clock drifts",
    PauseBroker = "pause broker",
    PauseController = "pause controller",
    DuplicateBroker = "duplicate broker beside a live one",
    ReplaceByDuplicate = "duplicate broker takes over",
    WipeBroker = "wipe broker",
    WipeController = "wipe controller",
    TwinController = "controller's directory copied and started twice",
    OutdatedController = "one controller put back from a copy",
    OlderFiles = "files of an older version",
    NewerFiles = "files of a newer version",
    CopiedDirectory = "partition directory copied",
    OldCopy = "old copy in another log directory",
    MovedDirectory = "partition directory moved",
    MissingDirectory = "partition directory removed",
    EmptiedDirectory = "partition directory emptied",
    MissingSegment = "segment removed",
    MissingOldestSegment = "oldest segment removed",
    MissingIndexes = "indexes removed",
    OldCheckpoints = "checkpoints of some time ago",
    EditedFile = "configuration file edited",
    FullAtStart = "disk full at a step of the start",
    ClosedPort = "port accepts nothing",
    StaleName = "name leads to another node",
    NoDescriptors = "no free descriptor",
}

impl Fault {
    /// Faults that end by themselves within seconds. One at a time, they cost no records of a topic with three replicas,
    /// `min.insync.replicas=2` and write caching.
    pub const BRIEF: [Fault; 14] = [
        KillBroker,
        PowerOffBroker,
        KillController,
        PowerOffController,
        PartBrokerAndController,
        PartBrokers,
        PartControllers,
        PartOneWay,
        SlowDisk,
        StalledDirectory,
        LonelyController,
        LongDelays,
        HoldMessages,
        PauseBroker,
    ];

    /// Faults that take the page caches of all brokers.
    pub const OF_POWER: [Fault; 4] = [PowerOffAllBrokers, RemountAllBrokers, PowerOffAllNodes, PowerOffDuringStart];

    /// Faults after which a broker returns to logs that were compacted or cut at their start.
    pub const OF_ABSENCE: [Fault; 3] = [LongAbsence, PauseBroker, MissingOldestSegment];

    /// Damage to the closed files of partitions.
    pub const OF_DAMAGE: [Fault; 13] = [
        DamageLog,
        DamageRunningBroker,
        DamageAllReplicas,
        DamageDuringRepair,
        ZeroedBlock,
        ShortSegment,
        MissingSegment,
        MissingOldestSegment,
        DamageAbortIndex,
        DamageIndex,
        DamageTimeIndex,
        DamageCheckpoint,
        DamageProducerSnapshot,
    ];

    /// Faults that disturb the controllers most.
    pub const OF_QUORUM: [Fault; 16] = [
        KillController,
        PowerOffController,
        LoseUnsyncedOfController,
        LoseMinorityOfControllers,
        LoseMajorityOfControllers,
        WipeController,
        TwinController,
        OutdatedController,
        PauseController,
        PartControllers,
        LonelyController,
        PartOneWay,
        PartHalves,
        LoseMessages,
        LongDelays,
        HoldMessages,
    ];

    /// Manual changes to the directories and the configuration file of a broker.
    pub const BY_HAND: [Fault; 11] = [
        CopiedDirectory,
        OldCopy,
        MovedDirectory,
        MissingDirectory,
        EmptiedDirectory,
        MissingSegment,
        MissingOldestSegment,
        MissingIndexes,
        OldCheckpoints,
        EditedFile,
        FullAtStart,
    ];

    pub fn cost(self) -> FaultCost {
        match self {
            _ if Self::OF_POWER.contains(&self) => FaultCost::AllUnsynced,
            // A failed write or sync takes the broker's directory offline, with all records in it.
            LoseUnsyncedOfBroker
            | PowerOffBroker
            | RemountBroker
            | DamageLog
            | DamageRunningBroker
            | DamageAllReplicas
            | DamageDuringRepair
            | ZeroedBlock
            | ShortSegment
            | DamageAbortIndex
            | DamageIndex
            | DamageTimeIndex
            | DamageCheckpoint
            | DamageProducerSnapshot
            | DamageJournal
            | FailedReads
            | FailedWrites
            | FailedSync
            | ReadOnlyDisk
            | FailedLogDir
            | DuplicateBroker
            | ReplaceByDuplicate
            | WipeBroker
            | OlderFiles
            | NewerFiles
            | OldCopy
            | MovedDirectory
            | MissingDirectory
            | EmptiedDirectory
            | MissingSegment
            | MissingOldestSegment => FaultCost::OneReplica,
            _ => FaultCost::Nothing,
        }
    }

    /// Whether the fault excludes all others, because it is a sequence of steps or needs healthy nodes.
    pub(crate) fn is_alone(self) -> bool {
        matches!(
            self,
            RestartAllInTurn
                | DamageRaftLog
                | DamageControllerSnapshot
                | DuplicateBroker
                | ReplaceByDuplicate
                | NewerFiles
                | KillAllNodes
                | PowerOffAllNodes
                | PowerOffDuringStart
        )
    }

    /// Whether a fault may begin while another one is under way.
    fn goes_with(self, other: Fault) -> bool {
        let is_costly = |fault: Fault| fault.cost() != FaultCost::Nothing;
        // A fault of all brokers leaves no victim for another one.
        let is_group = |fault: Fault| matches!(fault, KillAllBrokers | PowerOffAllBrokers | RemountAllBrokers);
        let is_apart = |fault: Fault| fault.is_alone() || is_group(fault);
        let is_too_costly = is_costly(self) && is_costly(other);
        !(is_apart(self) || is_apart(other) || is_too_costly)
    }
}

type FaultUndo = Box<dyn for<'c> FnOnce(&mut Cluster<'c>)>;

/// A fault that has begun.
pub struct ActiveFault {
    victims: Vec<String>,
    undo: FaultUndo,
}

impl ActiveFault {
    fn new(victims: Vec<String>, undo: impl for<'c> FnOnce(&mut Cluster<'c>) + 'static) -> Self {
        Self { victims, undo: Box::new(undo) }
    }

    /// Ends the fault: restarts killed nodes, and replaces lost disks.
    pub fn end(self, cluster: &mut Cluster<'_>) {
        (self.undo)(cluster);
        self.victims.iter().for_each(|victim| cluster.set_busy(victim, false));
    }
}

/// Begins a fault, on `victim` if the kind needs one and it is given. `None`: the fault has no possible victim, or
/// would cost records before the last damage is repaired.
pub fn start(cluster: &mut Cluster<'_>, fault: Fault, victim: Option<&str>) -> Option<ActiveFault> {
    if fault.cost() != FaultCost::Nothing && !cluster.damaged_partitions().is_empty() {
        return None;
    }
    let begun = match fault {
        KillBroker
        | LoseUnsyncedOfBroker
        | PowerOffBroker
        | RemountBroker
        | LongAbsence
        | RemountAllBrokers
        | KillController
        | LoseUnsyncedOfController
        | PowerOffController
        | KillAllBrokers
        | PowerOffAllBrokers
        | KillAllNodes
        | PowerOffAllNodes
        | PowerOffDuringStart
        | LoseMinorityOfControllers
        | LoseMajorityOfControllers
        | RestartAllInTurn => crash::start(cluster, fault, victim),
        DamageLog | DamageRunningBroker | DamageAllReplicas | DamageDuringRepair | ZeroedBlock | ShortSegment
        | MissingSegment | MissingOldestSegment => segments::start(cluster, fault, victim),
        DamageAbortIndex
        | DamageIndex
        | DamageTimeIndex
        | DamageCheckpoint
        | DamageProducerSnapshot
        | DamageJournal
        | DamageControllerSnapshot
        | DamageRaftLog => damage::start(cluster, fault, victim),
        FullDisk | FailedReads | FailedWrites | FailedSync | SlowDisk | SlowCalls | StalledDirectory | ReadOnlyDisk
        | FailedLogDir | NoDescriptors => disk::start(cluster, fault, victim),
        LoseMessages
        | LongDelays
        | SlowLink
        | PartBrokerAndController
        | PartBrokers
        | PartControllers
        | LonelyController
        | PartOneWay
        | IsolateNode
        | PartHalves
        | HoldMessages
        | ClosedPort
        | StaleName => network::start(cluster, fault, victim),
        ClockForward | ClockBackward | ClockDrift | PauseBroker | PauseController => {
            clock::start(cluster, fault, victim)
        }
        DuplicateBroker | ReplaceByDuplicate | WipeBroker | WipeController | OlderFiles | NewerFiles => {
            identity::start(cluster, fault, victim)
        }
        TwinController | OutdatedController => copies::start(cluster, fault, victim),
        CopiedDirectory | OldCopy | MovedDirectory | MissingDirectory | EmptiedDirectory | MissingIndexes
        | OldCheckpoints | EditedFile | FullAtStart => hands::start(cluster, fault, victim),
    }?;
    cluster.count_fault(fault.name());
    begun.victims.iter().for_each(|victim| cluster.set_busy(victim, true));
    Some(begun)
}

/// Applies a fault to a node for `duration`. Returns false if the fault is not possible there.
pub fn on(cluster: &mut Cluster<'_>, fault: Fault, victim: &str, duration: Duration) -> bool {
    let Some(begun) = start(cluster, fault, Some(victim)) else { return false };
    cluster.run_for(duration);
    begun.end(cluster);
    true
}

/// Draws a fault and its duration, and applies it. Returns the kind.
pub fn inject(cluster: &mut Cluster<'_>, faults: &[Fault]) -> Option<Fault> {
    let fault = draw(cluster, faults)?;
    let pause = draw_pause(cluster, fault);
    let begun = start(cluster, fault, None)?;
    cluster.run_for(pause);
    begun.end(cluster);
    Some(fault)
}

/// Draws up to `count` faults that may overlap, begins them one after another, and ends them in random order. Returns their
/// kinds.
pub fn overlap(cluster: &mut Cluster<'_>, faults: &[Fault], count: usize) -> Vec<Fault> {
    overlap_with(cluster, faults, count, |_| ()).0
}

/// As [`overlap`], and calls `meanwhile` when all have begun.
pub fn overlap_with<T>(
    cluster: &mut Cluster<'_>,
    faults: &[Fault],
    count: usize,
    meanwhile: impl FnOnce(&mut Cluster<'_>) -> T,
) -> (Vec<Fault>, T) {
    let mut done: Vec<Fault> = Vec::new();
    let mut ongoing = Vec::new();
    for _ in 0..count {
        let fitting: Vec<Fault> =
            faults.iter().copied().filter(|fault| done.iter().all(|other| fault.goes_with(*other))).collect();
        let Some(fault) = draw(cluster, &fitting) else { break };
        let pause = draw_pause(cluster, fault);
        if let Some(begun) = start(cluster, fault, None) {
            ongoing.push(begun);
            done.push(fault);
        }
        cluster.run_for(pause / 2);
    }
    let outcome = meanwhile(cluster);
    while !ongoing.is_empty() {
        let pause = cluster.rng.below(2_000);
        cluster.run_for(Duration::from_millis(pause));
        let next = cluster.rng.below(ongoing.len() as u64) as usize;
        ongoing.swap_remove(next).end(cluster);
    }
    (done, outcome)
}

fn draw(cluster: &mut Cluster<'_>, faults: &[Fault]) -> Option<Fault> {
    if faults.is_empty() { None } else { Some(faults[cluster.rng.below(faults.len() as u64) as usize]) }
}

/// Draws the duration of a fault. Some take effect only after a timeout.
fn draw_pause(cluster: &mut Cluster<'_>, fault: Fault) -> Duration {
    let brief = 200 + cluster.rng.below(FAULT_MS_MAX - 200);
    Duration::from_millis(match fault {
        // Longer than the timeouts of sessions, connections and requests.
        PauseBroker | PauseController | StalledDirectory if cluster.rng.below(2) == 0 => {
            35_000 + cluster.rng.below(20_000)
        }
        // The second process can register only after the session of the first has ended.
        ReplaceByDuplicate => 25_000 + cluster.rng.below(5_000),
        // Longer than `delete.retention.ms` of the compacted topics, and the two cleanings that remove a tombstone.
        LongAbsence => 15_000 + brief,
        _ => brief,
    })
}

/// The nodes with this prefix that no fault has reserved.
fn free(cluster: &Cluster<'_>, prefix: &str) -> Vec<String> {
    let mut names = cluster.original_node_names(prefix);
    names.retain(|name| !cluster.is_busy(name));
    names
}

/// `victim`, or a random free node with this prefix.
pub(crate) fn pick(cluster: &mut Cluster<'_>, prefix: &str, victim: Option<&str>) -> Option<String> {
    if let Some(victim) = victim {
        return Some(victim.to_owned());
    }
    let names = free(cluster, prefix);
    if names.is_empty() { None } else { Some(names[cluster.rng.below(names.len() as u64) as usize].clone()) }
}

/// As `pick`, but never returns `but`.
fn pick_other(cluster: &mut Cluster<'_>, prefix: &str, but: &str) -> Option<String> {
    let mut names = free(cluster, prefix);
    names.retain(|name| name != but);
    if names.is_empty() { None } else { Some(names[cluster.rng.below(names.len() as u64) as usize].clone()) }
}

/// Starts a node unless it runs.
fn revive(cluster: &mut Cluster<'_>, name: &str) {
    if !cluster.is_up(name) {
        cluster.restart(name);
    }
}
