//! The partition with its replicas, the faults that befall it, and the rules.

use std::collections::BTreeSet;
use std::fmt::{self, Write};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use odradek_broker_core::Brokers;
use odradek_broker_core::partition::{LeaderState, LogEnds};
use odradek_broker_core::reconcile::Upstream;
use odradek_common::remote::RemoteHead;
use odradek_common::time::Instant;
use odradek_common::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, PartitionEpoch};
use odradek_metadata::losses::{Loss, LossCause};
use odradek_metadata::mirrors::MirroredPartition;
use odradek_metadata::proto::Record;
use odradek_metadata::replication::MinIsr;
use odradek_metadata::{Image, PartitionRegistration, RECOVERY_EPOCH_GAP};
use odradek_models::Model;

use super::log::{AT, ModelLog, ModelRecord, RecordKind, table_of};

pub const REPLICAS: usize = 3;
/// More than any replica needs to get in sync.
pub const ROUNDS_MAX: usize = 24;
/// A mirror's own epochs are above those of its source.
const MIRROR_EPOCH: i32 = 1_000;

#[derive(Clone, Copy, Debug)]
pub struct Safeguards {
    /// A follower heeds the offset before which its leader has forgotten deletions.
    pub heeds_forgotten: bool,
    /// The cleaner keeps each epoch's first batch. Otherwise it is that of an earlier release.
    pub keeps_first_batches: bool,
    /// A replica that receives a gap adopts its leader's compaction horizon.
    pub notes_holes: bool,
    /// The leader's cleaner waits for the followers that it vouches for.
    pub awaits_copies: bool,
    /// A compacted log that loses committed records is copied again.
    pub copies_cut_logs: bool,
    pub stores_start: bool,
    /// A follower consults the ledger before it follows its leader's start.
    pub keeps_lost: bool,
}

/// How often each event may still happen.
#[derive(Clone, Copy, Debug, Hash)]
pub struct Scope {
    pub kinds: &'static [RecordKind],
    pub writes: u8,
    pub stops: u8,
    pub elections: u8,
    pub unclean_elections: u8,
    pub wipes: u8,
    pub cleanings: u8,
    /// Otherwise only leaders do.
    pub followers_clean: bool,
    pub expiries: u8,
    pub lost_files: u8,
    pub uploads: u8,
    pub forks: u8,
    pub source_losses: u8,
}

#[derive(Clone, Copy, Debug)]
pub enum PartitionStep {
    /// The ISR replicates it.
    Write(RecordKind),
    WriteAndDie(RecordKind),
    Stop(usize),
    Start(usize),
    /// By a replica outside the ISR.
    Fetch(usize),
    Elect(usize),
    /// All in-sync replicas stop, and this one leads.
    ElectUncleanly(usize),
    /// The last replica starts with an empty disk, as a new replica does.
    Wipe(usize),
    Clean(usize),
    /// A cleaning after `delete.retention.ms`.
    Forget(usize),
    /// Retention or DeleteRecords moves the leader's start.
    Expire(i64),
    LoseFile(usize),
    /// All replicas crash, and this one has the longest log.
    ElectLongest(usize),
    /// The leader uploads the committed records, and deletes them up to this offset.
    Upload(i64),
    /// Restored controllers give the present epoch to this replica, too. The others refuse to follow them.
    Fork(usize),
    Recover(usize),
    SourceLoses,
    /// An operator lets the mirror discard what its source has lost.
    PermitCut,
}

#[derive(Clone, Debug, Default, Hash)]
pub struct ModelReplica {
    pub log: ModelLog,
    pub is_down: bool,
    pub is_in_sync: bool,
    pub broker_epoch: i64,
    /// As in a fetcher.
    pub is_checked: bool,
    pub is_below_compaction_horizon: bool,
}

/// The broker epoch of each replica that runs.
#[derive(Clone, Copy)]
pub struct RunningBrokers([Option<i64>; REPLICAS]);

impl Brokers for RunningBrokers {
    fn epoch(&self, broker: BrokerId) -> Option<BrokerEpoch> {
        self.0[broker.0 as usize].map(BrokerEpoch)
    }

    fn active_epoch(&self, broker: BrokerId) -> Option<BrokerEpoch> {
        self.epoch(broker)
    }

    fn is_online(&self, _: BrokerId, _: odradek_common::Uuid) -> bool {
        true
    }
}

#[derive(Clone)]
pub struct ReplicatedPartition {
    pub safeguards: Safeguards,
    left: Scope,
    pub is_compacted: bool,
    pub replicas: [ModelReplica; REPLICAS],
    pub leader: usize,
    pub epoch: i32,
    pub leading: LeaderState,
    partition_epoch: i32,
    seconds: u64,
    /// Only its ledger counts.
    pub image: Arc<Image>,
    pub store: Vec<ModelRecord>,
    /// A mirror's source, with its leader epoch.
    pub source: Option<(ModelLog, i32)>,
    pub decided: MirroredPartition,
    is_forked: bool,
    committed: BTreeSet<ModelRecord>,
    /// The records that retention or a cleaner has removed from some replica.
    released: BTreeSet<ModelRecord>,
    /// Rule 1 does not hold: a replica with a hole has led, or a compacted log was only partly copied when committed records were lost.
    may_differ: bool,
}

impl ReplicatedPartition {
    pub fn new(scope: Scope, safeguards: Safeguards) -> Self {
        let is_mirrored = scope.source_losses > 0;
        let ends = LogEnds { log_end: Offset::ZERO, high_watermark: Offset::ZERO };
        let nobody = PartitionRegistration::default();
        let mut source = ModelLog::default();
        source.begin_epoch(0, 0);
        let mut partition = Self {
            safeguards,
            left: scope,
            is_compacted: scope.cleanings > 0,
            replicas: std::array::from_fn(|_| ModelReplica { is_in_sync: true, ..ModelReplica::default() }),
            leader: 0,
            epoch: 0,
            leading: LeaderState::new(
                BrokerId(0),
                BrokerEpoch(0),
                &nobody,
                ends,
                MinIsr::Set(1),
                Duration::ZERO,
                Instant(0),
            ),
            partition_epoch: 0,
            seconds: 0,
            image: Arc::new(Image::new()),
            store: Vec::new(),
            source: is_mirrored.then_some((source, 0)),
            decided: MirroredPartition::default(),
            is_forked: false,
            committed: BTreeSet::new(),
            released: BTreeSet::new(),
            may_differ: false,
        };
        partition.elect(0, if is_mirrored { MIRROR_EPOCH } else { 0 });
        partition
    }

    /// Each call is later than `replica.lag.time.max.ms`, so that no time is part of the state.
    pub fn now(&mut self) -> Instant {
        self.seconds += 1;
        Instant(0) + Duration::from_secs(self.seconds)
    }

    pub fn brokers(&self) -> RunningBrokers {
        RunningBrokers(self.replicas.each_ref().map(|replica| (!replica.is_down).then_some(replica.broker_epoch)))
    }

    pub fn head(&self) -> Option<RemoteHead> {
        let last = self.store.last()?;
        let empty = RemoteHead::empty(1, Offset::ZERO);
        Some(RemoteHead { end: Offset(last.offset + 1), last_epoch: LeaderEpoch(last.epoch), ..empty })
    }

    fn registration(&mut self) -> PartitionRegistration {
        self.partition_epoch += 1;
        let id = |replica: usize| BrokerId(replica as i32);
        PartitionRegistration {
            replicas: (0..REPLICAS).map(id).collect(),
            isr: (0..REPLICAS).filter(|replica| self.replicas[*replica].is_in_sync).map(id).collect(),
            leader: id(self.leader),
            leader_epoch: LeaderEpoch(self.epoch),
            partition_epoch: PartitionEpoch(self.partition_epoch),
            ..PartitionRegistration::default()
        }
    }

    pub fn set_in_sync(&mut self, replica: usize, is_in_sync: bool) {
        self.replicas[replica].is_in_sync = is_in_sync;
        let registration = self.registration();
        let now = self.now();
        let _ = self.leading.on_metadata(&registration, &self.brokers(), now);
        self.commit();
    }

    /// Passes the leader's high watermark on to its log.
    pub fn commit(&mut self) {
        let log = &mut self.replicas[self.leader].log;
        let offsets = log.high_watermark..self.leading.high_watermark().0;
        let is_new = |record: &&ModelRecord| offsets.contains(&record.offset) && record.kind != RecordKind::Empty;
        self.committed.extend(log.records.iter().filter(is_new));
        log.high_watermark = log.high_watermark.max(offsets.end);
    }

    fn elect(&mut self, leader: usize, epoch: i32) {
        self.leader = leader;
        self.epoch = epoch;
        self.replicas[leader].is_in_sync = true;
        for replica in &mut self.replicas {
            replica.is_checked = false;
            replica.is_below_compaction_horizon = false;
        }
        self.restart_at_head(leader, Upstream::Store, None);
        let registration = self.registration();
        let now = self.now();
        let ModelReplica { log, broker_epoch, .. } = &mut self.replicas[leader];
        if self.source.is_none() {
            log.begin_epoch(epoch, log.end);
        }
        self.may_differ |= log.missing_to > log.start;
        let ends = LogEnds { log_end: Offset(log.end), high_watermark: Offset(log.high_watermark) };
        let local = BrokerId(leader as i32);
        self.leading = LeaderState::new(
            local,
            BrokerEpoch(*broker_epoch),
            &registration,
            ends,
            MinIsr::Set(1),
            Duration::ZERO,
            now,
        );
        let _ = self.leading.start(&self.brokers(), now);
        self.commit();
        self.replicate();
        self.copy_source();
    }

    /// The followers in the ISR fetch until all records are committed. They may not learn that they are.
    pub fn replicate(&mut self) {
        for replica in 0..REPLICAS {
            for _ in 0..ROUNDS_MAX {
                let end = Offset(self.replicas[self.leader].log.end);
                let has_all = self.leading.follower_log_end(BrokerId(replica as i32)) == Some(end);
                if replica == self.leader || !self.replicas[replica].is_in_sync || has_all {
                    break;
                }
                self.fetch(replica);
            }
        }
    }

    pub fn append(&mut self, record: ModelRecord) {
        self.replicas[self.leader].log.append(record);
        let now = self.now();
        let _ = self.leading.on_appended(Offset(record.offset + 1), &self.brokers(), now);
    }

    fn write(&mut self, kind: RecordKind) {
        self.left.writes -= 1;
        match &mut self.source {
            Some((source, epoch)) => source.append(ModelRecord { offset: source.end, epoch: *epoch, author: 0, kind }),
            None => {
                let offset = self.replicas[self.leader].log.end;
                self.append(ModelRecord { offset, epoch: self.epoch, author: self.leader as u8, kind });
            }
        }
    }

    fn stop(&mut self, replica: usize) {
        self.left.stops -= 1;
        self.replicas[replica].is_down = true;
        if replica != self.leader {
            return self.set_in_sync(replica, false);
        }
        self.replicas[replica].is_in_sync = false;
        let next = self.replicas.iter().position(|replica| replica.is_in_sync).expect("another replica is in sync");
        self.elect(next, self.epoch + 1);
    }

    fn start(&mut self, replica: usize) {
        let replica = &mut self.replicas[replica];
        replica.is_down = false;
        replica.broker_epoch += 1;
        replica.is_checked = false;
        replica.is_below_compaction_horizon = false;
        // An earlier release stores no horizon.
        if self.is_compacted && !self.safeguards.keeps_first_batches {
            replica.log.compaction_horizon = replica.log.end;
        }
    }

    /// The replica leads alone, and those that were in sync are down.
    fn elect_alone(&mut self, leader: usize, epoch: i32) {
        for replica in &mut self.replicas {
            replica.is_down |= std::mem::take(&mut replica.is_in_sync);
        }
        if self.replicas[leader].is_down {
            self.start(leader);
        }
        self.elect(leader, epoch);
    }

    fn excuse_partial_copies(&mut self) {
        self.may_differ |= self.replicas.iter().any(|replica| replica.log.thinned_by > replica.log.end);
    }

    fn elect_uncleanly(&mut self, leader: usize) {
        self.left.unclean_elections -= 1;
        self.excuse_partial_copies();
        let log = &self.replicas[leader].log;
        let from = self.image.losses().first_lost_offset(AT, log.last_epoch(), Offset(log.end));
        // A leader that contradicts the head loses its own records too.
        let from = self
            .head()
            .map_or(from, |head| if log.last_epoch() < head.last_epoch { head.end } else { from.max(head.end) });
        let loss = Loss {
            id: self.image.losses().next_id(),
            leader_epoch: LeaderEpoch(self.epoch + 1),
            from: Some(from),
            ..Loss::new(LossCause::UncleanElection, AT)
        };
        let offset = self.image.offset() + 1;
        Arc::make_mut(&mut self.image).apply_records(&[Record { kind: Some(loss.record()) }], offset).expect("it fits");
        self.elect_alone(leader, self.epoch + 1);
    }

    fn clean(&mut self, replica: usize, forgets: bool) {
        self.left.cleanings -= 1;
        let awaits = replica == self.leader && self.safeguards.awaits_copies;
        let awaited = if awaits { self.leading.tombstone_removal_limit(&self.brokers()) } else { None };
        let forgettable_to = if forgets { awaited.map_or(i64::MAX, |offset| offset.0) } else { 0 };
        let dropped = self.replicas[replica].log.clean(forgettable_to, self.safeguards.keeps_first_batches);
        for record in dropped {
            self.released.insert(record);
            let is_deletion = matches!(record.kind, RecordKind::Delete(_) | RecordKind::Abort);
            if awaits && is_deletion && record.offset < forgettable_to {
                self.leading.on_tombstones_removed(Offset(record.offset + 1));
            }
        }
    }

    fn expire(&mut self, start: i64) {
        self.left.expiries -= 1;
        let log = &mut self.replicas[self.leader].log;
        // That includes the records of a file that this leader has lost.
        let is_expired = |record: &ModelRecord| {
            record.offset < start && (record.offset < log.missing_to || log.records.contains(record))
        };
        self.released.extend(self.committed.iter().filter(|record| is_expired(record)));
        log.move_start(start);
        for replica in 0..REPLICAS {
            if replica != self.leader && self.replicas[replica].is_in_sync {
                self.fetch(replica);
            }
        }
    }

    fn lose_file(&mut self, replica: usize) {
        self.left.lost_files -= 1;
        let log = &mut self.replicas[replica].log;
        let first = log.start + 1;
        if self.safeguards.stores_start {
            log.remove_before(first);
            log.missing_to = first;
        } else {
            log.move_start(first);
        }
    }

    fn exists(&self, record: &ModelRecord) -> bool {
        let has = |log: &ModelLog| {
            log.records.contains(record)
                || log.tails.contains(record)
                || log.replaced.iter().any(|replaced| replaced.records.contains(record))
        };
        let is_given_up = self
            .decided
            .permitted_truncation
            .is_some_and(|cut| record.offset >= cut.from.0 && record.epoch <= cut.epoch_max.0);
        self.replicas.iter().any(|replica| has(&replica.log))
            || self.store.contains(record)
            || self.source.as_ref().is_some_and(|(source, _)| has(source))
            || is_given_up
    }

    fn check_records(&self) -> Result<(), String> {
        match self.committed.difference(&self.released).find(|record| !self.exists(record)) {
            Some(record) => Err(format!("rule 2: {record:?} is on no disk: {:?}", self.replicas)),
            None => Ok(()),
        }
    }

    fn check_readers(&self) -> Result<(), String> {
        let from = self.replicas.iter().map(|replica| replica.log.start).max().filter(|_| self.store.is_empty());
        let read = |log: &ModelLog| {
            let remote = self.store.iter().filter(|record| record.offset < log.start);
            Vec::from_iter(remote.chain(&log.records).filter(|record| Some(record.offset) >= from).copied())
        };
        let expected = self.source.as_ref().map_or(&self.replicas[self.leader].log, |(source, _)| source);
        let differs = |log: &ModelLog| {
            if self.is_compacted { table_of(log) != table_of(expected) } else { read(log) != read(expected) }
        };
        let contradicts_store = !read(expected).starts_with(&self.store);
        if !self.may_differ && (contradicts_store || self.replicas.iter().any(|replica| differs(&replica.log))) {
            return Err(format!("rule 1: in-sync replicas differ: {:?}", self.replicas));
        }
        Ok(())
    }

    fn steps_of(&self, at: usize, steps: &mut Vec<PartitionStep>) {
        let left = self.left;
        let ModelReplica { log, is_down, is_in_sync, .. } = &self.replicas[at];
        let leader = &self.replicas[self.leader].log;
        let is_follower = at != self.leader;
        let may_clean = left.cleanings > 0 && (left.followers_clean || !is_follower);
        let is_cleanable = may_clean && !is_down && log.high_watermark > 0;
        let has_deletion = log.records.iter().any(|it| matches!(it.kind, RecordKind::Delete(_) | RecordKind::Abort));
        let has_lost_file = self.replicas.iter().any(|replica| replica.log.start.max(replica.log.missing_to) > 0);
        let is_longest = (log.last_epoch(), log.end) == (leader.last_epoch(), leader.end);
        let all = [
            (left.stops > 0 && !is_down && (is_follower || self.has_successor()), PartitionStep::Stop(at)),
            (*is_down, PartitionStep::Start(at)),
            (!is_down && !is_in_sync, PartitionStep::Fetch(at)),
            (left.elections > 0 && is_follower && *is_in_sync, PartitionStep::Elect(at)),
            (left.elections > 0 && has_lost_file && *is_down && is_longest, PartitionStep::ElectLongest(at)),
            (left.unclean_elections > 0 && !is_in_sync, PartitionStep::ElectUncleanly(at)),
            (left.wipes > 0 && at == REPLICAS - 1 && is_follower && log.end > 0, PartitionStep::Wipe(at)),
            (is_cleanable, PartitionStep::Clean(at)),
            (is_cleanable && has_deletion, PartitionStep::Forget(at)),
            (left.lost_files > 0 && *is_down && log.records.len() > 1, PartitionStep::LoseFile(at)),
            (left.forks > 0 && is_follower && log.last_epoch().0 < self.epoch, PartitionStep::Fork(at)),
        ];
        steps.extend(all.into_iter().filter_map(|(is_possible, step)| is_possible.then_some(step)));
    }

    fn has_successor(&self) -> bool {
        self.replicas.iter().filter(|replica| replica.is_in_sync).count() > 1
    }
}

impl Model for ReplicatedPartition {
    type Step = PartitionStep;

    fn steps(&self) -> Vec<PartitionStep> {
        let mut steps = Vec::new();
        let log = &self.replicas[self.leader].log;
        let is_open = log.open_transaction(log.end).is_some();
        for kind in
            self.left.kinds.iter().filter(|kind| self.left.writes > 0 && (**kind != RecordKind::Abort || is_open))
        {
            steps.push(PartitionStep::Write(*kind));
            if self.left.stops > 0 && self.has_successor() && self.source.is_none() {
                steps.push(PartitionStep::WriteAndDie(*kind));
            }
        }
        if self.is_forked {
            steps.extend((0..REPLICAS).map(PartitionStep::Recover));
            return steps;
        }
        (0..REPLICAS).for_each(|replica| self.steps_of(replica, &mut steps));
        for offset in log.start + 1..=log.high_watermark {
            steps.extend((self.left.expiries > 0).then_some(PartitionStep::Expire(offset)));
            steps.extend((self.left.uploads > 0).then_some(PartitionStep::Upload(offset)));
        }
        let has_source_records = self.source.as_ref().is_some_and(|(source, _)| source.end > 0);
        steps.extend((self.left.source_losses > 0 && has_source_records).then_some(PartitionStep::SourceLoses));
        steps.extend(self.needed_permission().map(|_| PartitionStep::PermitCut));
        steps
    }

    fn step(&mut self, step: PartitionStep) -> Result<(), String> {
        match step {
            PartitionStep::Write(kind) => {
                self.write(kind);
                self.copy_source();
                self.commit();
                self.replicate();
            }
            PartitionStep::WriteAndDie(kind) => {
                self.write(kind);
                self.stop(self.leader);
            }
            PartitionStep::Stop(replica) => self.stop(replica),
            PartitionStep::Start(replica) => self.start(replica),
            PartitionStep::Fetch(replica) => self.fetch(replica),
            PartitionStep::Elect(replica) => {
                self.left.elections -= 1;
                self.elect(replica, self.epoch + 1);
            }
            PartitionStep::ElectLongest(replica) => {
                self.left.elections -= 1;
                self.elect_alone(replica, self.epoch + 1);
            }
            PartitionStep::ElectUncleanly(replica) => self.elect_uncleanly(replica),
            PartitionStep::Wipe(replica) => {
                self.left.wipes -= 1;
                self.replicas[replica].log = ModelLog::default();
                self.start(replica);
                self.set_in_sync(replica, false);
            }
            PartitionStep::Clean(replica) => self.clean(replica, false),
            PartitionStep::Forget(replica) => self.clean(replica, true),
            PartitionStep::Expire(start) => self.expire(start),
            PartitionStep::LoseFile(replica) => self.lose_file(replica),
            PartitionStep::Upload(start) => {
                self.left.uploads -= 1;
                let log = &mut self.replicas[self.leader].log;
                self.store.extend(log.records.iter().filter(|record| record.offset < log.high_watermark));
                log.move_start(start);
            }
            PartitionStep::Fork(replica) => {
                self.left.forks -= 1;
                self.is_forked = true;
                self.elect_alone(replica, self.epoch);
            }
            PartitionStep::Recover(replica) => {
                self.is_forked = false;
                self.elect_alone(replica, self.epoch + RECOVERY_EPOCH_GAP);
            }
            PartitionStep::SourceLoses => {
                self.left.source_losses -= 1;
                let (source, epoch) = self.source.as_mut().expect("a mirror");
                source.truncate(source.end - 1);
                *epoch += 1;
                source.begin_epoch(*epoch, source.end);
            }
            PartitionStep::PermitCut => {
                self.excuse_partial_copies();
                self.decided.permitted_truncation = self.needed_permission();
                self.copy_source();
            }
        }
        self.check_records()
    }

    fn settle(mut self) -> Result<(), String> {
        if self.is_forked {
            self.step(PartitionStep::Recover(self.leader))?;
        }
        if self.needed_permission().is_some() {
            self.step(PartitionStep::PermitCut)?;
        }
        for replica in 0..REPLICAS {
            if self.replicas[replica].is_down {
                self.start(replica);
            }
            for _ in 0..ROUNDS_MAX {
                if !self.replicas[replica].is_in_sync {
                    self.fetch(replica);
                }
            }
        }
        self.replicate();
        self.check_records()?;
        let end = self.replicas[self.leader].log.end;
        if !self.replicas.iter().all(|replica| replica.is_in_sync && replica.log.end == end) {
            return Err(format!("rule 3: a replica does not get in sync: {:?}", self.replicas));
        }
        self.check_readers()
    }

    fn describe(&self, out: &mut dyn Write) -> fmt::Result {
        let mut hasher = DefaultHasher::new();
        (
            self.left,
            &self.replicas,
            self.leader,
            self.epoch,
            &self.store,
            &self.source,
            &self.committed,
            &self.released,
        )
            .hash(&mut hasher);
        (self.is_forked, self.may_differ, self.decided.permitted_truncation.map(|cut| (cut.from.0, cut.epoch_max.0)))
            .hash(&mut hasher);
        self.image
            .losses()
            .all()
            .for_each(|loss| (loss.leader_epoch.0, loss.from.map(|from| from.0)).hash(&mut hasher));
        self.leading.epoch_start().0.hash(&mut hasher);
        for replica in 0..REPLICAS {
            // The end of a follower that the leader vouches for, in its present incarnation.
            let alone =
                RunningBrokers(std::array::from_fn(|at| (at == replica).then_some(self.replicas[at].broker_epoch)));
            let ends =
                [self.leading.follower_log_end(BrokerId(replica as i32)), self.leading.tombstone_removal_limit(&alone)];
            ends.map(|end| end.map(|end| end.0)).hash(&mut hasher);
        }
        write!(out, "{:x}", hasher.finish())
    }
}
