//! Answers another replica's question about its damaged offsets. Each answer comes from a fresh reading, and not from the marks,
//! because "I lack them" may become a loss.

use std::sync::Arc;
use std::time::Duration;

use odradek_broker_core::repair::{LogCheck, PeerAnswer};
use odradek_broker_storage::{CheckScope, IntactBatches, LogError};
use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::time::Instant;
use odradek_common::{BrokerId, ErrorCode, LeaderEpoch, Offset, TopicIdPartition};
use odradek_node::world::DiskWork;
use odradek_records::BatchHeader;
use odradek_wire::fetch_request::FetchRequest;
use odradek_wire::fetch_response::FetchResponse;

use super::Repairs;
use super::query::{RepairQuery, RepairResponse};
use crate::partition::{Partition, ReplicaView};

/// The batches of one response, unless the first one is larger.
pub(super) const BATCHES_BYTES_MAX: usize = 1 << 20;
/// How long a check of the whole log vouches for it. A follower that needs it asks more often than that.
const WHOLE_CHECK_LASTS: Duration = Duration::from_secs(30);

/// A leader's check of its whole log, for a follower that would copy it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WholeCheck {
    Wanted,
    Passed { at: Instant, leader_epoch: LeaderEpoch },
}

/// The broker that a request claims to be from, if it is a question about damaged offsets. It needs a follower's permission.
pub fn is_repair_query(request: &FetchRequest) -> Option<BrokerId> {
    RepairQuery::decode(request).map(|query| query.from_broker)
}

impl Repairs {
    pub async fn answer(self: Arc<Self>, request: FetchRequest) -> FetchResponse {
        RepairResponse::encode(match RepairQuery::decode(&request) {
            Some(query) => self.answer_query(query).await,
            None => Err(ErrorCode::InvalidRequest),
        })
    }

    async fn answer_query(&self, query: RepairQuery) -> Result<RepairResponse, ErrorCode> {
        let registry = &self.context.registry;
        let partition = registry.required(query.partition).map_err(|error| error.code)?;
        let replica = partition.replica_view(query.leader_epoch).map_err(|error| error.code)?;
        // A broker with a stray log asks only for the facts.
        if query.bytes_max > 0 && !replica.registration.replicas.contains(&query.from_broker) {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        if query.is_refusal {
            partition.suspect(query.offsets.start);
        }
        let read = {
            let replica = replica.clone();
            let query = query.clone();
            self.context.world.on_lane(partition.lane(DiskWork::Request), move || read(&replica, &query)).await
        };
        // Files that compaction or a truncation has replaced look damaged.
        let (found, neighbours) =
            read.ok().filter(|_| partition.is_unchanged_since(&replica.log)).ok_or(ErrorCode::KafkaStorageError)?;
        let is_leader = replica.registration.leader == registry.local();
        let check = if !replica.marks.is_empty() {
            LogCheck::Marked
        } else if query.wants_whole_check && is_leader && self.has_passed_whole_check(&replica, query.partition) {
            LogCheck::Whole
        } else {
            LogCheck::Unchecked
        };
        let answer = PeerAnswer {
            is_in_sync: replica.registration.isr.contains(&registry.local()),
            was_compacted: replica.was_compacted,
            check,
            log_start: replica.offsets.start,
            high_watermark: replica.high_watermark,
            lacks_to: found.lacks_to,
            is_damaged: found.is_damaged,
            is_unreadable: found.is_unreadable,
        };
        Ok(RepairResponse { answer, batches: found.records.into(), neighbours })
    }

    /// Has the log checked if it has not.
    fn has_passed_whole_check(&self, replica: &ReplicaView, id: TopicIdPartition) -> bool {
        let now = self.context.world.instant();
        let mut checks = self.whole_checks.lock();
        checks.retain(|_, check| match check {
            WholeCheck::Wanted => true,
            WholeCheck::Passed { at, .. } => now.saturating_since(*at) < WHOLE_CHECK_LASTS,
        });
        if matches!(checks.get(&id), Some(WholeCheck::Passed { leader_epoch, .. }) if *leader_epoch == replica.leader_epoch)
        {
            return true;
        }
        checks.insert(id, WholeCheck::Wanted);
        drop(checks);
        self.request(id, replica.dir.id, None);
        false
    }

    /// Checks the whole log if a follower has asked for that.
    pub(super) async fn check_whole_if_wanted(self: &Arc<Self>, partition: &Arc<Partition>, replica: &ReplicaView) {
        if self.whole_checks.lock().get(&partition.id) != Some(&WholeCheck::Wanted) {
            return;
        }
        let is_complete = self.check_whole(partition, replica).await;
        let mut checks = self.whole_checks.lock();
        checks.remove(&partition.id);
        if is_complete {
            let at = self.context.world.instant();
            checks.insert(partition.id, WholeCheck::Passed { at, leader_epoch: replica.leader_epoch });
        }
    }

    /// Returns whether every segment was checked. What is damaged is then marked.
    pub(super) async fn check_whole(self: &Arc<Self>, partition: &Arc<Partition>, replica: &ReplicaView) -> bool {
        let mut next = Some(replica.offsets.start);
        while let Some(offset) = next.filter(|offset| *offset <= replica.offsets.end) {
            match self.check(partition, offset, CheckScope::Disk, DiskWork::Scan, |_| Duration::ZERO).await {
                Ok(checked) => next = checked.next,
                Err(_) => return false,
            }
        }
        true
    }
}

/// The batches, and their neighbours.
fn read(replica: &ReplicaView, query: &RepairQuery) -> Result<(IntactBatches, Vec<BatchHeader>), LogError> {
    let upper = if active(Bug::StaleReplicaRepairs) { Offset(i64::MAX) } else { replica.high_watermark };
    let found = replica.log.intact_batches(query.offsets.clone(), upper, query.bytes_max.min(BATCHES_BYTES_MAX))?;
    let neighbours = if found.records.is_empty() { Vec::new() } else { replica.log.neighbours(&query.offsets)? };
    Ok((found, neighbours))
}
