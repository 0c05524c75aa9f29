//! Bugs that the simulation must find. Each breaks a rule of `docs/RELIABILITY.md` at the place that enforces the rule. A
//! bug is active only if the program was built with the feature `seeded-bugs` and the process has enabled it. Without the
//! feature [`active`] is `false` at compile time, and the code of the bugs is removed.
//!
//! Only `odradek-sim` enables the feature, and `tests/sim/run --bugs` shows that each bug is found. A new bug needs an entry
//! here, a line where its rule is enforced, and a scripted run (`odradek_sim::scripts`) that finds it, unless one does
//! already.

macro_rules! bugs {
    ($($(#[$doc:meta])* $bug:ident = $name:literal, noticed by $story:literal;)*) => {
        /// A plausible mistake.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Bug {
            $($(#[$doc])* $bug,)*
        }

        #[cfg(feature = "seeded-bugs")]
        impl Bug {
            pub const ALL: &[Bug] = &[$(Bug::$bug,)*];

            /// Name for the command line.
            pub fn name(self) -> &'static str {
                match self {
                    $(Bug::$bug => $name,)*
                }
            }

            /// The scripted run that must find the bug.
            pub fn story(self) -> &'static str {
                match self {
                    $(Bug::$bug => $story,)*
                }
            }
        }
    };
}

bugs! {
    /// The high watermark is one beyond the least log end of the ISR.
    HighWatermarkTooHigh = "high-watermark-too-high", noticed by "unheard-leader";
    /// A follower takes records of a later leader epoch than the one it follows (KAFKA-18723).
    AppendWithoutEpochCheck = "append-without-epoch-check", noticed by "replaced-log";
    /// A follower joins the ISR before it has reached the high watermark.
    IsrAdmittedTooEarly = "isr-admitted-too-early", noticed by "rejoin";
    /// A controller acknowledges a vote before it is on its disk.
    VoteNotSynced = "vote-not-synced", noticed by "votes";
    /// A new follower truncates its log to its high watermark (as before KIP-101).
    TruncationToHighWatermark = "truncation-to-high-watermark", noticed by "fast-failovers";
    /// A duplicate batch is appended again.
    DuplicateSequenceAccepted = "duplicate-sequence-accepted", noticed by "produce";
    /// A heartbeat of an older incarnation is accepted.
    StaleHeartbeatAccepted = "stale-heartbeat-accepted", noticed by "twins";
    /// A snapshot of the metadata lacks its last record.
    SnapshotMissesRecord = "snapshot-misses-record", noticed by "snapshots";
    /// A duplicate marker ends the producer's next transaction (KIP-890).
    MarkerAppliedTwice = "marker-applied-twice", noticed by "late-markers";
    /// The last stable offset passes the first record of an open transaction.
    LastStableOffsetTooHigh = "last-stable-offset-too-high", noticed by "open-transactions";
    /// A transaction's batch is accepted in a partition that its coordinator does not know (KIP-890).
    PartitionNotVerified = "partition-not-verified", noticed by "hanging-transactions";
    /// A member of a consumer group may commit with any older epoch, also for partitions that it has lost since (KIP-848).
    StaleMemberEpochAccepted = "stale-member-epoch-accepted", noticed by "groups";
    /// A partition is assigned to a member of a consumer group before its previous owner has released it (KIP-848).
    PartitionHandedOverTooEarly = "partition-handed-over-too-early", noticed by "groups";
    /// The log of a recreated topic starts with the offsets that the checkpoints have for the old one.
    OldCheckpointLinesStay = "old-checkpoint-lines-stay", noticed by "old-checkpoints";
    /// A log is erased because the metadata lacks its topic.
    AbsenceIsDeletion = "absence-is-deletion", noticed by "lost-majority-cold";
    /// A log is compacted while it is copied to another log directory.
    CompactedWhileMoved = "compacted-while-moved", noticed by "cleaned-while-moved";
    /// A leader does not tell a returning follower that its cleaner has dropped tombstones and markers which that follower lacks.
    ForgottenDeletionsIgnored = "forgotten-deletions-ignored", noticed by "forgotten-deletions-ignored";
    /// A copy of a compacted log takes the first batch that it has of a leader epoch for that epoch's start.
    CompactionHidesEpochs = "compaction-hides-epochs", noticed by "compaction-hides-epochs";
    /// A log starts at its first file, so that followers repeat the loss of a file as a deletion.
    FirstFileIsStart = "first-file-is-start", noticed by "first-file-is-start";
    /// A leader's cleaner drops a tombstone that a follower has yet to copy.
    CleanerOvertakesCopy = "cleaner-overtakes-copy", noticed by "cleaner-overtakes-copy";
    /// A compacted log that loses committed records stays without the earlier values that those had replaced.
    CompactedLogCutInPlace = "compacted-log-cut-in-place", noticed by "compacted-log-cut-in-place";
    /// A follower behind its leader's log start erases records that the ledger counts as lost.
    LostRecordsErased = "lost-records-erased", noticed by "lost-records-erased";
    /// A replica that is marked as corrupt stays the leader, although another member of the ISR is whole.
    MarkedLeaderStays = "marked-leader-stays", noticed by "marked-leader-stays";
    /// A reassignment removes replicas while one that remains is marked as corrupt.
    MoveEndsDespiteDamage = "move-ends-despite-damage", noticed by "move-ends-despite-damage";
    /// A replica leaves the ISR for its repair, although the partition cannot spare it.
    RepairLeavesSmallIsr = "repair-leaves-small-isr", noticed by "repair-leaves-small-isr";
    /// A leader that leads again uses its followers' offsets from its previous term.
    FormerFollowersCount = "former-followers-count", noticed by "missed-leader";
    /// A group is lost if the record of its first JoinGroup is committed too late.
    LateJoinTakesGroup = "late-join-takes-group", noticed by "first-join";
    /// Offsets of a consumer group expire by the time of their commit instead of the time when the group became empty
    /// (KIP-211).
    OffsetsAgeFromCommit = "offsets-age-from-commit", noticed by "quiet-partition";
    /// Controllers without data form a quorum while one that may have data is down.
    QuorumOfTheEmpty = "quorum-of-the-empty", noticed by "second-quorum";
    /// One dynamic config that contradicts a broker's file disables all others.
    IgnoredConfigTakesAll = "ignored-config-takes-all", noticed by "ignored-config-with-a-file";
    /// The topic of committed offsets gets additional partitions, so that groups are looked up in the wrong one.
    OffsetsTopicGrows = "offsets-topic-grows", noticed by "grown-offsets";
    /// A replica whose log is missing starts with an empty one and may become leader.
    MissingLogIsNew = "missing-log-is-new", noticed by "missing-log";
    /// A log whose files were inaccessible for a while stays closed until the broker restarts.
    ClosedLogStaysClosed = "closed-log-stays-closed", noticed by "locked-log";
    /// If two directories have a log of one partition, the first is used, whatever the metadata says.
    FirstDirectoryCounts = "first-directory-counts", noticed by "two-directories";
    /// A leader with a full disk remains leader although another replica has room.
    FullLeaderStays = "full-leader-stays", noticed by "full-leader";
    /// A planned change of leaders does not wait for the former leader, so records with acks=1 are lost (KAFKA-20554).
    HandoverSkipped = "handover-skipped", noticed by "planned-changes";
    /// A coordinator that was replaced during a pause refuses requests because of its outdated state, and the client gives
    /// up.
    StaleCoordinatorRefuses = "stale-coordinator-refuses", noticed by "paused-coordinator";
    /// The coordinator does not try again to write the completion of a transaction after a failed append.
    CompletionNotRepeated = "completion-not-repeated", noticed by "refused-completion";
    /// The retry of a batch from before a leader change is refused as out of sequence once five others follow it.
    ForgottenBatchIsGap = "forgotten-batch-is-gap", noticed by "old-batches";
    /// A producer that a partition does not know may begin with any sequence, so that its second batch overtakes a refused
    /// first one (KAFKA-15591).
    FirstBatchOvertaken = "first-batch-overtaken", noticed by "early-batches";
    /// A coordinator's timer is lost if its records cannot be appended: a failed member keeps its partitions.
    RefusedTimerIsSpent = "refused-timer-is-spent", noticed by "silent-member";
    /// The members of a group that returns to the classic protocol get no request to rejoin.
    DowngradedGroupUnled = "downgraded-group-unled", noticed by "downgraded-group";
    /// Brokers apply metadata of a controller that has lost its quorum.
    LonelyControllerFollowed = "lonely-controller-followed", noticed by "lonely-controller";
    /// A broker follows a controller whose directory was put back from a copy.
    OtherHistoryFollowed = "other-history-followed", noticed by "controller-put-back";
    /// A decommission waits forever for a broker that failed before it had copied the replicas.
    DeadTargetAwaited = "dead-target-awaited", noticed by "dead-target";
    /// A follower continues to wait as its former replication quota required.
    FormerQuotaHolds = "former-quota-holds", noticed by "raised-throttle";
    /// A new disk stands for election with a membership from the start of the log, whose majority the quorum has left.
    FormerMembershipCampaigns = "former-membership-campaigns", noticed by "former-majority";
    /// A controller with a new disk votes in the place of its lost one, before it has caught up.
    NewDiskVotes = "new-disk-votes", noticed by "forgetful-voter";
    /// A process on a copy of a controller's directory votes and counts as that controller.
    CopyVotes = "copy-votes", noticed by "twin-controllers";
    /// A removed controller that has taken over the address of a voter votes in that one's place.
    RemovedMemberVotes = "removed-member-votes", noticed by "taken-address";
    /// The controller accepts the remote head of a leader that has been replaced.
    UnfencedRemoteCommit = "unfenced-remote-commit", noticed by "late-upload";
    /// Local retention deletes segments whose upload is not committed.
    EarlyLocalDeletion = "early-local-deletion", noticed by "store-outage";
    /// Local retention believes that the store has what the head says.
    HeadProvesObjects = "head-proves-objects", noticed by "erring-store";
    /// A new leader takes the start of its local log for the start of a tiered partition (KAFKA-15351).
    RemoteStartReset = "remote-start-reset", noticed by "tiered-failover";
    /// A tiered segment lacks the aborted transactions whose markers are in later segments (KAFKA-17801).
    RemoteAbortMissing = "remote-abort-missing", noticed by "tiered-aborts";
    /// Batches that come from the disk are sent without a check.
    UncheckedBytesServed = "unchecked-bytes-served", noticed by "unchecked-bytes-served";
    /// A repair takes batches from a replica that is not in sync, whatever their history.
    StaleReplicaRepairs = "stale-replica-repairs", noticed by "stale-replica-repairs";
    /// A repair copies batches that are damaged on its source too.
    DamagedSourceCopied = "damaged-source-copied", noticed by "damaged-source-copied";
    /// A damaged compacted replica gives up its log before its leader has checked its own.
    CopyFromUncheckedLeader = "copy-from-unchecked-leader", noticed by "copy-from-unchecked-leader";
    /// A replica with damage anywhere counts as lacking all records.
    MarkedPeerDenies = "marked-peer-denies", noticed by "marked-peer-denies";
    /// A repair puts another replica's batches into a compacted log.
    CompactedLogSpliced = "compacted-log-spliced", noticed by "compacted-log-spliced";
    /// A repair asks for offsets that an in-sync replica has already deleted.
    RepairUndoesDeletion = "repair-undoes-deletion", noticed by "repair-undoes-deletion";
    /// A replica that does not answer counts as lacking the records.
    SilenceIsDenial = "silence-is-denial", noticed by "silence-is-denial";
    /// Damaged offsets that no replica has are given up without an entry in the ledger.
    SkippedBeforeLedger = "skipped-before-ledger", noticed by "skipped-before-ledger";
    /// A repaired segment replaces the damaged one before it is durable.
    RepairNotSynced = "repair-not-synced", noticed by "repair-not-synced";
    /// A repaired segment is put into a log that was cut meanwhile, or whose retention has removed the segment.
    RepairOfChangedLog = "repair-of-changed-log", noticed by "repair-of-changed-log";
    /// A broker repairs any number of partitions of one directory in a day.
    RepairsUnlimited = "repairs-unlimited", noticed by "repairs-unlimited";
    /// A repair begins on a disk that has no room for the new segment.
    RepairWithoutRoom = "repair-without-room", noticed by "repair-without-room";
    /// An acknowledgement of a share group is answered before its state is committed.
    AcceptanceAnsweredEarly = "acceptance-answered-early", noticed by "queues";
    /// The start offset of a share partition passes a record whose delivery is not finished.
    ShareStartPassesUnfinished = "share-start-passes-unfinished", noticed by "queues";
    /// A snapshot of a share partition's state lacks a range.
    ShareSnapshotDropsRange = "share-snapshot-drops-range", noticed by "queues";
    /// A share partition finishes deleted records without a word to the ledger.
    DeletedJobsForgotten = "deleted-jobs-forgotten", noticed by "queues";
    /// The leader of a mirrored partition truncates its log to a diverged source's, as a follower would, without permission.
    MirrorCutsUnasked = "mirror-cuts-unasked", noticed by "diverged-source";
    /// The transactions that were open at the source stay open after a failover, and block `read_committed` forever.
    FailoverLeavesTransactions = "failover-leaves-transactions", noticed by "failover-and-back";
    /// The last known leader leads after an unclean stop, whatever the other replicas have, and they cut their logs to its end.
    NameProvesLog = "name-proves-log", noticed by "erring";
    /// A process with the directory id of a registered broker proves that broker's end.
    DirectoryIdProvesEnd = "directory-id-proves-end", noticed by "erring";
    /// The planner counts a replica that is moving at the broker that it leaves, so that it moves too many, and then moves them back.
    MovesUnderWayUncounted = "moves-under-way-uncounted", noticed by "growth";
    /// The balancer replaces the replicas of silent brokers, however many they are.
    OutageIsRepaired = "outage-is-repaired", noticed by "mass-outage";
    /// The schema registry forgets an id with its permanent deletion, and gives it to another schema.
    DeletedIdReused = "deleted-id-reused", noticed by "registry";
    /// A broker answers that a schema does not exist before it has caught up with the registry's log.
    StaleRegistryAnswers = "stale-registry-answers", noticed by "registry";
}

#[cfg(not(feature = "seeded-bugs"))]
pub const fn active(_: Bug) -> bool {
    false
}

#[cfg(feature = "seeded-bugs")]
mod switch {
    use std::sync::OnceLock;

    use super::Bug;

    static ACTIVE: OnceLock<Bug> = OnceLock::new();

    /// Enables a bug for the rest of the process's life. Only the first call has an effect.
    pub fn switch_on(bug: Bug) {
        let _ = ACTIVE.set(bug);
    }

    pub fn active(bug: Bug) -> bool {
        ACTIVE.get() == Some(&bug)
    }
}

#[cfg(feature = "seeded-bugs")]
pub use switch::{active, switch_on};
