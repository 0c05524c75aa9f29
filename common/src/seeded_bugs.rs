//! Deliberate bugs that check whether the simulation detects real ones. Each breaks a rule of `docs/RELIABILITY.md` at
//! the place that enforces the rule.
//!
//! A bug is active only if the binary was built with the feature `seeded-bugs` and the process has enabled it. Without
//! the feature, [`active`] is constantly `false` and the compiler removes the buggy code.
//!
//! Only `odradek-sim` enables the feature, and `tests/sim/run --bugs` shows that each bug is found. A new bug needs an
//! entry here, a line where its rule is enforced, and a scripted run (`odradek_sim::scripts`) that finds it, unless one
//! already does.

macro_rules! bugs {
    ($($(#[$doc:meta])* $bug:ident = $name:literal, noticed by $story:literal;)*) => {
        /// A deliberate bug that can be switched on to check that the simulation detects it.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Bug {
            $($(#[$doc])* $bug,)*
        }

        #[cfg(feature = "seeded-bugs")]
        impl Bug {
            pub const ALL: &[Bug] = &[$(Bug::$bug,)*];

            /// Returns the bug's name on the command line.
            pub fn name(self) -> &'static str {
                match self {
                    $(Bug::$bug => $name,)*
                }
            }

            /// Returns the name of the scripted simulation run that must detect the bug.
            pub fn story(self) -> &'static str {
                match self {
                    $(Bug::$bug => $story,)*
                }
            }
        }
    };
}

bugs! {
    /// The high watermark is one higher than the lowest log end offset in the ISR.
    HighWatermarkTooHigh = "high-watermark-too-high", noticed by "unheard-leader";
    /// A follower appends records from a later leader epoch than the one that it is following (KAFKA-18723).
    AppendWithoutEpochCheck = "append-without-epoch-check", noticed by "replaced-log";
    /// A follower joins the ISR before it has reached the high watermark.
    IsrAdmittedTooEarly = "isr-admitted-too-early", noticed by "rejoin";
    /// A controller acknowledges a Raft vote before it is synced to disk.
    VoteNotSynced = "vote-not-synced", noticed by "votes";
    /// A new follower truncates its log to its high watermark (as before KIP-101).
    TruncationToHighWatermark = "truncation-to-high-watermark", noticed by "fast-failovers";
    /// A duplicate batch is appended again.
    DuplicateSequenceAccepted = "duplicate-sequence-accepted", noticed by "produce";
    /// The controller accepts a heartbeat from an older incarnation of a broker.
    StaleHeartbeatAccepted = "stale-heartbeat-accepted", noticed by "twins";
    /// A snapshot of the metadata lacks its last record.
    SnapshotMissesRecord = "snapshot-misses-record", noticed by "snapshots";
    /// A duplicate transaction marker ends the producer's next transaction (KIP-890).
    MarkerAppliedTwice = "marker-applied-twice", noticed by "late-markers";
    /// The last stable offset passes the first record of an open transaction.
    LastStableOffsetTooHigh = "last-stable-offset-too-high", noticed by "open-transactions";
    /// A transactional batch is accepted for a partition that has not been added to the transaction (KIP-890).
    PartitionNotVerified = "partition-not-verified", noticed by "hanging-transactions";
    /// A member of a consumer group may commit with any older epoch, also for partitions that it has lost since
    /// (KIP-848).
    StaleMemberEpochAccepted = "stale-member-epoch-accepted", noticed by "groups";
    /// A partition is assigned to a member of a consumer group before its previous owner has released it (KIP-848).
    PartitionHandedOverTooEarly = "partition-handed-over-too-early", noticed by "groups";
    /// The log of a recreated topic starts with the checkpointed offsets of the deleted topic.
    OldCheckpointLinesStay = "old-checkpoint-lines-stay", noticed by "old-checkpoints";
    /// A log is deleted merely because its topic is missing from the metadata.
    AbsenceIsDeletion = "absence-is-deletion", noticed by "lost-majority-cold";
    /// A log is compacted while it is copied to another log directory.
    CompactedWhileMoved = "compacted-while-moved", noticed by "cleaned-while-moved";
    /// A leader does not notify a returning follower that compaction has dropped tombstones and markers which the
    /// follower never fetched.
    ForgottenDeletionsIgnored = "forgotten-deletions-ignored", noticed by "forgotten-deletions-ignored";
    /// A replica of a compacted log mistakes its first remaining batch of a leader epoch for the start of that epoch.
    CompactionHidesEpochs = "compaction-hides-epochs", noticed by "compaction-hides-epochs";
    /// The log start offset is taken from the first segment file, so followers replicate the loss of a file as a
    /// deletion.
    FirstFileIsStart = "first-file-is-start", noticed by "first-file-is-start";
    /// Compaction on the leader drops a tombstone that a follower has not fetched yet.
    CleanerOvertakesCopy = "cleaner-overtakes-copy", noticed by "cleaner-overtakes-copy";
    /// A compacted log that loses committed records is simply truncated, so the older values that those records had
    /// replaced stay missing.
    CompactedLogCutInPlace = "compacted-log-cut-in-place", noticed by "compacted-log-cut-in-place";
    /// A follower whose log ends before the leader's log start offset deletes records that the data loss ledger lists
    /// as lost.
    LostRecordsErased = "lost-records-erased", noticed by "lost-records-erased";
    /// A replica that is marked as corrupt stays the leader, although another ISR member is intact.
    MarkedLeaderStays = "marked-leader-stays", noticed by "marked-leader-stays";
    /// A reassignment removes replicas while one that remains is marked as corrupt.
    MoveEndsDespiteDamage = "move-ends-despite-damage", noticed by "move-ends-despite-damage";
    /// A corrupt replica leaves the ISR to be repaired, although that shrinks the ISR too far.
    RepairLeavesSmallIsr = "repair-leaves-small-isr", noticed by "repair-leaves-small-isr";
    /// A re-elected leader uses its followers' offsets from its previous leader epoch.
    FormerFollowersCount = "former-followers-count", noticed by "missed-leader";
    /// A group is lost if the record of its first JoinGroup is committed too late.
    LateJoinTakesGroup = "late-join-takes-group", noticed by "first-join";
    /// Offsets of a consumer group expire by the time of their commit instead of the time when the group became empty
    /// (KIP-211).
    OffsetsAgeFromCommit = "offsets-age-from-commit", noticed by "quiet-partition";
    /// Empty controllers form a new quorum while a controller that may have data is down.
    QuorumOfTheEmpty = "quorum-of-the-empty", noticed by "second-quorum";
    /// One dynamic config that conflicts with a broker's file causes all dynamic configs to be ignored.
    IgnoredConfigTakesAll = "ignored-config-takes-all", noticed by "ignored-config-with-a-file";
    /// Partitions can be added to `__consumer_offsets`, so that groups are looked up in the wrong partition.
    OffsetsTopicGrows = "offsets-topic-grows", noticed by "grown-offsets";
    /// A replica whose log is missing starts with an empty one and may become leader.
    MissingLogIsNew = "missing-log-is-new", noticed by "missing-log";
    /// A log whose files were inaccessible for a while stays closed until the broker restarts.
    ClosedLogStaysClosed = "closed-log-stays-closed", noticed by "locked-log";
    /// If two directories have a log of one partition, the first is used, whatever the metadata says.
    FirstDirectoryCounts = "first-directory-counts", noticed by "two-directories";
    /// A leader with a full disk remains the leader although another replica has free space.
    FullLeaderStays = "full-leader-stays", noticed by "full-leader";
    /// A planned leader change does not wait for the old leader's last records to be replicated, so records written
    /// with acks=1 are lost (KAFKA-20554).
    HandoverSkipped = "handover-skipped", noticed by "planned-changes";
    /// A coordinator that was replaced while it was paused rejects requests based on its stale state, and the client
    /// does not retry.
    StaleCoordinatorRefuses = "stale-coordinator-refuses", noticed by "paused-coordinator";
    /// The transaction coordinator does not retry writing a transaction's completion after a failed append.
    CompletionNotRepeated = "completion-not-repeated", noticed by "refused-completion";
    /// The retry of a batch from before a leader change is rejected as out of sequence once five later batches have
    /// been appended.
    ForgottenBatchIsGap = "forgotten-batch-is-gap", noticed by "old-batches";
    /// A producer that is unknown to a partition may start at any sequence number, so its second batch can overtake a
    /// rejected first one (KAFKA-15591).
    FirstBatchOvertaken = "first-batch-overtaken", noticed by "early-batches";
    /// A coordinator's timer is not rearmed if its records cannot be appended, so a failed member keeps its partitions.
    RefusedTimerIsSpent = "refused-timer-is-spent", noticed by "silent-member";
    /// A group that is downgraded to the classic protocol is not rebalanced afterwards.
    DowngradedGroupUnled = "downgraded-group-unled", noticed by "downgraded-group";
    /// Brokers keep following a controller that has lost its quorum, and so miss newer metadata.
    LonelyControllerFollowed = "lonely-controller-followed", noticed by "lonely-controller";
    /// A broker accepts metadata from a controller whose directory was restored from an old copy.
    OtherHistoryFollowed = "other-history-followed", noticed by "controller-put-back";
    /// A decommission waits forever for a target broker that failed before it had copied the replicas.
    DeadTargetAwaited = "dead-target-awaited", noticed by "dead-target";
    /// A throttled follower keeps waiting according to the old replication quota after the quota has changed.
    FormerQuotaHolds = "former-quota-holds", noticed by "raised-throttle";
    /// A controller with a replacement disk starts an election based on an outdated voter set from the start of the
    /// log.
    FormerMembershipCampaigns = "former-membership-campaigns", noticed by "former-majority";
    /// A controller with a replacement disk votes in place of its predecessor before it has caught up.
    NewDiskVotes = "new-disk-votes", noticed by "forgetful-voter";
    /// A process on a copy of a controller's directory votes and counts as that controller.
    CopyVotes = "copy-votes", noticed by "twin-controllers";
    /// A removed controller that has taken over a voter's address votes in place of that voter.
    RemovedMemberVotes = "removed-member-votes", noticed by "taken-address";
    /// The controller accepts a commit of remote segments from a leader that has been replaced.
    UnfencedRemoteCommit = "unfenced-remote-commit", noticed by "late-upload";
    /// Local retention deletes segments whose upload is not committed.
    EarlyLocalDeletion = "early-local-deletion", noticed by "store-outage";
    /// Local retention trusts the metadata's list of uploaded records, without checking that the objects exist in the
    /// store.
    HeadProvesObjects = "head-proves-objects", noticed by "erring-store";
    /// A new leader of a tiered partition mistakes its local log start offset for the partition's log start offset
    /// (KAFKA-15351).
    RemoteStartReset = "remote-start-reset", noticed by "tiered-failover";
    /// A tiered segment lacks the aborted transactions whose markers are in later segments (KAFKA-17801).
    RemoteAbortMissing = "remote-abort-missing", noticed by "tiered-aborts";
    /// Batches read from the disk are sent without being checked for corruption.
    UncheckedBytesServed = "unchecked-bytes-served", noticed by "unchecked-bytes-served";
    /// A repair copies batches from an out-of-sync replica, even if its log has diverged.
    StaleReplicaRepairs = "stale-replica-repairs", noticed by "stale-replica-repairs";
    /// A repair copies batches that are damaged on its source too.
    DamagedSourceCopied = "damaged-source-copied", noticed by "damaged-source-copied";
    /// A corrupt compacted replica discards its log to fetch it again, before the leader has verified its own log.
    CopyFromUncheckedLeader = "copy-from-unchecked-leader", noticed by "copy-from-unchecked-leader";
    /// During a repair, a replica with corruption anywhere in its log is assumed to have none of the needed records.
    MarkedPeerDenies = "marked-peer-denies", noticed by "marked-peer-denies";
    /// A repair puts another replica's batches into a compacted log.
    CompactedLogSpliced = "compacted-log-spliced", noticed by "compacted-log-spliced";
    /// A repair fetches offsets that an in-sync replica has already deleted, which undoes the deletion.
    RepairUndoesDeletion = "repair-undoes-deletion", noticed by "repair-undoes-deletion";
    /// During a repair, a replica that does not respond is assumed not to have the needed records.
    SilenceIsDenial = "silence-is-denial", noticed by "silence-is-denial";
    /// Corrupt records that no replica has are skipped without an entry in the data loss ledger.
    SkippedBeforeLedger = "skipped-before-ledger", noticed by "skipped-before-ledger";
    /// A repaired segment replaces the damaged one before it is durable.
    RepairNotSynced = "repair-not-synced", noticed by "repair-not-synced";
    /// A repaired segment is installed although the log has been truncated in the meantime, or retention has deleted
    /// the segment.
    RepairOfChangedLog = "repair-of-changed-log", noticed by "repair-of-changed-log";
    /// A broker ignores the daily limit on the number of partitions that it repairs per log directory.
    RepairsUnlimited = "repairs-unlimited", noticed by "repairs-unlimited";
    /// A repair begins on a disk that has no room for the new segment.
    RepairWithoutRoom = "repair-without-room", noticed by "repair-without-room";
    /// A share group acknowledgement gets its response before the state change is committed.
    AcceptanceAnsweredEarly = "acceptance-answered-early", noticed by "queues";
    /// The start offset of a share partition passes a record whose delivery is not finished.
    ShareStartPassesUnfinished = "share-start-passes-unfinished", noticed by "queues";
    /// A snapshot of a share partition's state lacks a range.
    ShareSnapshotDropsRange = "share-snapshot-drops-range", noticed by "queues";
    /// A share partition skips records that were deleted before delivery, without an entry in the data loss ledger.
    DeletedJobsForgotten = "deleted-jobs-forgotten", noticed by "queues";
    /// The leader of a mirrored partition truncates its log to match a diverged source, as a follower would, without
    /// the operator's permission.
    MirrorCutsUnasked = "mirror-cuts-unasked", noticed by "diverged-source";
    /// The transactions that were open at the source stay open after a failover, and block `read_committed` forever.
    FailoverLeavesTransactions = "failover-leaves-transactions", noticed by "failover-and-back";
    /// After an unclean shutdown, the last known leader is elected even if other replicas have more records, and they
    /// truncate their logs to match it.
    NameProvesLog = "name-proves-log", noticed by "erring";
    /// A process that registers with the directory ID of a running broker, as a cloned machine would, is taken as proof
    /// that the broker has stopped.
    DirectoryIdProvesEnd = "directory-id-proves-end", noticed by "erring";
    /// The reassignment planner counts a moving replica at its source broker, so it moves too many replicas and then
    /// moves them back.
    MovesUnderWayUncounted = "moves-under-way-uncounted", noticed by "growth";
    /// The balancer replaces the replicas of unreachable brokers, even in a mass outage.
    OutageIsRepaired = "outage-is-repaired", noticed by "mass-outage";
    /// The schema registry reuses the ID of a permanently deleted schema.
    DeletedIdReused = "deleted-id-reused", noticed by "registry";
    /// A broker responds that a schema does not exist before it has caught up with the schema registry's log.
    StaleRegistryAnswers = "stale-registry-answers", noticed by "registry";
    /// A replica counts as having a record before it is on its disk.
    AcknowledgedBeforeSync = "acknowledged-before-sync", noticed by "power-cuts";
    /// A log's journal entries stay valid when it is truncated, and their replay overwrites the records that follow.
    EntriesOutliveTruncation = "entries-outlive-truncation", noticed by "entries-outlive-truncation";
    /// A log counts as complete although the journal that had its last records is missing, or is another run's.
    MissingJournalIgnored = "missing-journal-ignored", noticed by "missing-journal-ignored";
    /// The journal's last frame by position is taken for its newest, although it remains from an earlier lap.
    FormerLapCounts = "former-lap-counts", noticed by "former-lap-counts";
    /// A corrupt frame in the middle of the journal is taken for a torn write.
    JournalRotIgnored = "journal-rot-ignored", noticed by "journal-rot-ignored";
    /// A segment is journaled before its name and its journal link are durable.
    JournaledBeforeNames = "journaled-before-names", noticed by "journaled-before-names";
    /// A replay removes the journal links before the segments are synced.
    ReplayNotSynced = "replay-not-synced", noticed by "replay-not-synced";
    /// A checkpoint frees a half of the journal although a segment could not be synced.
    FailedCheckpointFrees = "failed-checkpoint-frees", noticed by "failed-checkpoint-frees";
    /// `log verify` does not mention that the last records of a crashed directory may be only in the journal.
    JournalHiddenFromTools = "journal-hidden-from-tools", noticed by "journal-hidden-from-tools";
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

    /// Enables `bug` until the process exits. Only the first call has an effect.
    pub fn switch_on(bug: Bug) {
        let _ = ACTIVE.set(bug);
    }

    pub fn active(bug: Bug) -> bool {
        ACTIVE.get() == Some(&bug)
    }
}

#[cfg(feature = "seeded-bugs")]
pub use switch::{active, switch_on};
